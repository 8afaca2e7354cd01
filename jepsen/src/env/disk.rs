//! A node's private disk: an ext4 image mounted through a loop device.
//!
//! A power cut kills the node, shuts the file system down without flushing even its journal, and
//! remounts it. Unsynced writes are lost, as in a real power failure; synced ones went through the
//! real page cache and journal. Disk caches that ignore flushes and torn sectors are not modelled.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::rngs::StdRng;
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};
use serde::{Deserialize, Serialize};

use crate::env::system::{
    CleanupLedger, FSFREEZE, HostResourceToCleanUp, MKFS, MOUNT, UMOUNT, path_to_str, remove_mount_point, run_blocking,
};
use crate::env::{TestEnvironmentError, env_error};

/// The size of a disk's image file, which is sparse.
const IMAGE_BYTES: u64 = 1 << 30;
/// The unit compared across a power cut, and the alignment of log batches.
const BLOCK_BYTES: usize = 4096;
/// What the harness itself writes just before a power cut and does not sync, in bytes.
const CANARY_BYTES: usize = 128 << 10;
/// The file for the harness's unsynced bytes, and the file that the harness fills a disk with.
const CANARY_FILE: &str = "canary";
const BALLAST_FILE: &str = "ballast";

#[derive(Clone, Debug)]
pub(crate) struct LoopbackTestDisk {
    pub(crate) mount_point: PathBuf,
    image: PathBuf,
    /// Seconds between two commits of its journal; `None`: as the system does.
    journal_commit_s: Option<u32>,
}

/// How many written bytes a simulated power cut has lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct PowerCutLostByteCounts {
    /// Bytes that the node had written and that are gone or as they were before.
    pub(crate) node_bytes: u64,
    /// Bytes that the harness wrote just before the power cut, and that were lost.
    pub(crate) canary_bytes: u64,
}

impl LoopbackTestDisk {
    /// Makes a disk's image file, its file system and its mount.
    pub(crate) async fn create(
        folder: &Path,
        node: u32,
        journal_commit_s: Option<u32>,
        ledger: &mut CleanupLedger,
    ) -> Result<Self, TestEnvironmentError> {
        let mount_point = folder.join(format!("disk{node}"));
        let image = folder.join(format!("disk{node}.ext4"));
        let made = File::create_new(&image).and_then(|file| file.set_len(IMAGE_BYTES));
        made.map_err(|error| env_error(&format!("{} cannot be made", image.display()), error))?;
        MKFS.run(&["-q", "-F", "-m", "0", path_to_str(&image)]).await?;
        ledger
            .record(&HostResourceToCleanUp::Mount { at: mount_point.clone(), image: image.clone() })
            .map_err(|error| env_error("the ledger cannot be written", error))?;
        let disk = Self { mount_point, image, journal_commit_s };
        disk.mount().await?;
        Ok(disk)
    }

    async fn mount(&self) -> Result<(), TestEnvironmentError> {
        fs::create_dir(&self.mount_point)
            .map_err(|error| env_error(&format!("{} cannot be made", self.mount_point.display()), error))?;
        let commit = self.journal_commit_s.map_or_else(String::new, |s| format!(",commit={s}"));
        let options = format!("loop{commit}");
        MOUNT.run(&["-o", &options, path_to_str(&self.image), path_to_str(&self.mount_point)]).await?;
        Ok(())
    }

    pub(crate) fn remove_image(&self) -> io::Result<()> {
        fs::remove_file(&self.image)
    }

    /// Writes a file without syncing it. The next simulated power cut should lose it, which shows that the cut works.
    pub(crate) fn write_unsynced_canary_file(&self) -> io::Result<()> {
        // New contents each time, so a surviving old canary cannot pass for this one.
        let bytes = rand::random::<[u8; 8]>().repeat(CANARY_BYTES / 8);
        File::create(self.mount_point.join(CANARY_FILE))?.write_all(&bytes)
    }

    /// Cuts the power of a disk whose node was just killed, and switches it on again.
    pub(crate) async fn cut_power(&self) -> Result<PowerCutLostByteCounts, TestEnvironmentError> {
        let before = self.hash_contents().await;
        let at = self.mount_point.clone();
        run_blocking(move || shut_down_ext4(&at))
            .await
            .map_err(|error| env_error(&format!("{} is not shut down", self.mount_point.display()), error))?;
        UMOUNT.run(&[path_to_str(&self.mount_point)]).await?;
        remove_mount_point(&self.mount_point)
            .map_err(|error| env_error(&format!("{} stays", self.mount_point.display()), error))?;
        self.mount().await?;
        Ok(before.lost_compared_to(&self.hash_contents().await))
    }

    async fn hash_contents(&self) -> DiskBlockHashes {
        let at = self.mount_point.clone();
        run_blocking(move || DiskBlockHashes::from_dir(&at)).await
    }

    /// Blocks all writeback, including data that is already buffered.
    pub(crate) async fn freeze(&self) -> Result<(), TestEnvironmentError> {
        FSFREEZE.run(&["--freeze", path_to_str(&self.mount_point)]).await?;
        Ok(())
    }

    pub(crate) fn thaw(&self) -> Result<(), TestEnvironmentError> {
        FSFREEZE.run_sync(&["--unfreeze", path_to_str(&self.mount_point)])?;
        Ok(())
    }

    /// Fills the disk with a ballast file, and returns how many bytes the file took.
    pub(crate) async fn fill_up(&self) -> Result<u64, TestEnvironmentError> {
        let path = self.mount_point.join(BALLAST_FILE);
        let filled = run_blocking(move || fill_filesystem(&path)).await;
        filled.map_err(|error| env_error(&format!("{} cannot be filled", self.mount_point.display()), error))
    }

    pub(crate) fn remove_ballast(&self) -> io::Result<()> {
        fs::remove_file(self.mount_point.join(BALLAST_FILE))
    }
}

/// Allocates space until the disk is full.
fn fill_filesystem(path: &Path) -> io::Result<u64> {
    let file = File::create(path)?;
    let (mut filled, mut step) = (0, IMAGE_BYTES);
    while BLOCK_BYTES as u64 <= step {
        let flags = rustix::fs::FallocateFlags::empty();
        match rustix::fs::fallocate(&file, flags, filled, step) {
            Ok(()) => filled += step,
            Err(rustix::io::Errno::NOSPC) => step /= 2,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(filled)
}

#[derive(Debug, Default, PartialEq, Eq)]
struct DiskBlockHashes(BTreeMap<PathBuf, Vec<u64>>);

impl DiskBlockHashes {
    /// Hashes the blocks of all files under `root`. A file that cannot be read counts as empty.
    fn from_dir(root: &Path) -> Self {
        let (mut files, mut folders) = (BTreeMap::new(), vec![root.to_owned()]);
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let path = entry.path();
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    folders.push(path);
                } else {
                    let blocks = hash_file_blocks(&path).unwrap_or_default();
                    files.insert(path, blocks);
                }
            }
        }
        Self(files)
    }

    fn lost_compared_to(&self, after: &Self) -> PowerCutLostByteCounts {
        let mut lost = PowerCutLostByteCounts::default();
        for (path, before) in &self.0 {
            let now = after.0.get(path).map_or(&[][..], Vec::as_slice);
            let gone = before.iter().enumerate().filter(|(i, hash)| now.get(*i) != Some(*hash));
            let bytes = (gone.count() * BLOCK_BYTES) as u64;
            if path.ends_with(CANARY_FILE) {
                lost.canary_bytes += bytes;
            } else {
                lost.node_bytes += bytes;
            }
        }
        lost
    }
}

fn hash_file_blocks(path: &Path) -> io::Result<Vec<u64>> {
    let mut file = File::open(path)?;
    let (mut hashes, mut block) = (Vec::new(), vec![0; BLOCK_BYTES]);
    loop {
        let mut filled = 0;
        while filled < BLOCK_BYTES {
            match file.read(&mut block[filled..])? {
                0 => break,
                read => filled += read,
            }
        }
        if filled == 0 {
            return Ok(hashes);
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(&block[..filled]);
        hashes.push(hasher.finish());
    }
}

/// `_IOR('X', 125, __u32)`.
const EXT4_IOC_SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: not even the journal is written.
const NO_LOG_FLUSH: u32 = 2;

/// Makes the ext4 file system mounted at `at` lose all unsynced data.
pub(super) fn shut_down_ext4(at: &Path) -> io::Result<()> {
    let folder = File::open(at)?;
    #[expect(unsafe_code, reason = "a system call that takes a number by its address")]
    // SAFETY: the call reads a `u32` behind the pointer that it is given, which `Setter` points at
    // the value that it holds, and keeps no pointer.
    unsafe {
        ioctl(&folder, Setter::<EXT4_IOC_SHUTDOWN, u32>::new(NO_LOG_FLUSH))?;
    }
    Ok(())
}

const BATCH_MAGIC: &[u8; 7] = b"sfwal\r\n";
const BATCH_HEADER_BYTES: u64 = 88;
/// Where the header of a log batch has the batch's sequence number, and the length of its payload.
const SEQUENCE_FIELD: std::ops::Range<usize> = 48..56;
const LENGTH_FIELD: std::ops::Range<usize> = 76..80;

/// What is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum CorruptionTarget {
    /// The header of a batch in the middle of the log.
    Header,
    /// The payload of a batch in the middle of the log.
    Middle,
    /// The payload of the last batch that has a payload.
    Tail,
    /// The newest snapshot.
    Snapshot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum CorruptionMethod {
    Flip,
    Truncate,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct InjectedCorruption {
    /// The file, within the node's directory.
    pub(crate) file: PathBuf,
    /// The offset of the first damaged byte.
    pub(crate) offset: u64,
    /// How many bytes are not what they were.
    pub(crate) bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct WalBatchLocation {
    sequence: u64,
    file: PathBuf,
    offset: u64,
    payload_bytes: u64,
}

/// Damages what a node has on its disk while it is down: its log, by the parts of a batch, or its newest
/// snapshot.
///
/// ```text
///   data/log/*                    segments; a batch begins at a multiple of 4096 bytes (docs/internals/formats.md)
///   data/snapshots/GROUP/ENTRY/   a database, its file `db` first of all
/// ```
///
/// `data` is the node's data directory. `None`: it has no such `part` to damage.
pub(crate) fn corrupt_data_dir(
    data: &Path,
    part: CorruptionTarget,
    how: CorruptionMethod,
    random: &mut StdRng,
) -> io::Result<Option<InjectedCorruption>> {
    let Some((file, range)) = pick_file_range_to_corrupt(data, part, random)? else { return Ok(None) };
    if range.is_empty() {
        return Ok(None);
    }
    let mut open = File::options().read(true).write(true).open(&file)?;
    let (offset, bytes) = match how {
        CorruptionMethod::Flip => {
            let offset = random.random_range(range);
            let mut byte = [0];
            open.seek(SeekFrom::Start(offset))?;
            open.read_exact(&mut byte)?;
            byte[0] ^= 1 << random.random_range(0..8);
            open.seek(SeekFrom::Start(offset))?;
            open.write_all(&byte)?;
            (offset, 1)
        }
        CorruptionMethod::Truncate => {
            let offset = range.start + (range.end - range.start) / 2;
            let length = open.metadata()?.len();
            open.set_len(offset)?;
            (offset, length - offset)
        }
    };
    open.sync_all()?;
    let file = file.strip_prefix(data).map(Path::to_owned).unwrap_or(file);
    Ok(Some(InjectedCorruption { file, offset, bytes }))
}

/// Returns a file to corrupt, and the range of its bytes to choose from.
fn pick_file_range_to_corrupt(
    data: &Path,
    part: CorruptionTarget,
    random: &mut StdRng,
) -> io::Result<Option<(PathBuf, std::ops::Range<u64>)>> {
    if part == CorruptionTarget::Snapshot {
        let Some(newest) = newest_snapshot(&data.join("snapshots"))? else { return Ok(None) };
        let length = newest.metadata()?.len();
        return Ok(Some((newest, 0..length)));
    }
    let mut batches = find_wal_batches(&data.join("log"))?;
    batches.retain(|batch| 0 < batch.payload_bytes);
    // The first is the segment header, which identifies the file.
    let middle = 1..batches.len().saturating_sub(1);
    let chosen = match part {
        CorruptionTarget::Tail => batches.pop(),
        CorruptionTarget::Header | CorruptionTarget::Middle | CorruptionTarget::Snapshot if middle.is_empty() => None,
        CorruptionTarget::Header | CorruptionTarget::Middle | CorruptionTarget::Snapshot => {
            Some(batches.swap_remove(random.random_range(middle)))
        }
    };
    Ok(chosen.map(|batch| {
        let payload = batch.offset + BATCH_HEADER_BYTES;
        let range = match part {
            CorruptionTarget::Header => batch.offset..payload,
            CorruptionTarget::Middle | CorruptionTarget::Tail | CorruptionTarget::Snapshot => {
                payload..payload + batch.payload_bytes
            }
        };
        (batch.file, range)
    }))
}

/// Returns everything in a log that looks like a batch, in the order of writing.
fn find_wal_batches(log: &Path) -> io::Result<Vec<WalBatchLocation>> {
    let mut batches = Vec::new();
    for entry in fs::read_dir(log)? {
        let file = entry?.path();
        let bytes = fs::read(&file)?;
        for (number, block) in bytes.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
            if block.starts_with(BATCH_MAGIC) {
                let sequence = block[SEQUENCE_FIELD].try_into().expect("it has eight bytes");
                let length = block[LENGTH_FIELD].try_into().expect("it has four bytes");
                batches.push(WalBatchLocation {
                    sequence: u64::from_le_bytes(sequence),
                    file: file.clone(),
                    offset: (number * BLOCK_BYTES) as u64,
                    payload_bytes: u32::from_le_bytes(length).into(),
                });
            }
        }
    }
    batches.sort_unstable_by_key(|batch| batch.sequence);
    Ok(batches)
}

/// Returns the database of the snapshot that was changed last.
fn newest_snapshot(snapshots: &Path) -> io::Result<Option<PathBuf>> {
    let mut newest: Option<((i64, i64), PathBuf)> = None;
    for group in fs::read_dir(snapshots).into_iter().flatten() {
        for entry in fs::read_dir(group?.path())? {
            let file = entry?.path().join("db");
            // One that is still being written has another name, and may be gone by now.
            let Ok(found) = file.metadata() else { continue };
            newest = newest.max(Some(((found.mtime(), found.mtime_nsec()), file)));
        }
    }
    Ok(newest.map(|(_, file)| file))
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn power_cut_loss_is_counted_from_changed_disk_blocks() {
        let file = |name: &str, blocks: &[u64]| (PathBuf::from(name), blocks.to_vec());
        let before = DiskBlockHashes([file("a", &[1, 2, 3]), file("x/canary", &[4, 5])].into());
        let after = DiskBlockHashes([file("a", &[1, 9]), file("b", &[7])].into());
        let lost = PowerCutLostByteCounts { node_bytes: 2 * 4096, canary_bytes: 2 * 4096 };
        assert_eq!(before.lost_compared_to(&after), lost);
        assert_eq!(before.lost_compared_to(&before), PowerCutLostByteCounts::default());
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_disk_is_cut_and_released_although_another_mount_namespace_has_a_copy() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let mut ledger = CleanupLedger::create(&root.path().join("ledger"), "run").expect("a ledger");
        let disk = LoopbackTestDisk::create(root.path(), 1, None, &mut ledger).await.expect("a disk");
        // Each ends when its input is dropped, and echoes only once it has its namespace.
        let copy_mounts = || {
            let mut holder = std::process::Command::new("unshare");
            holder.args(["--mount", "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut holder = holder.spawn().expect("unshare runs");
            holder.stdin.as_mut().expect("a pipe").write_all(b"x").expect("it reads");
            holder.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it echoes");
            holder
        };
        let first = copy_mounts();
        disk.write_unsynced_canary_file().expect("it has room");
        let lost = disk.cut_power().await.expect("it is mounted again");
        let is_writable = disk.write_unsynced_canary_file().is_ok();
        let second = copy_mounts();
        let left = ledger.undo_all_and_list_leftovers();
        for mut holder in [first, second] {
            holder.wait().expect("it is a child of ours");
        }
        assert_eq!((lost.canary_bytes, is_writable, left), (CANARY_BYTES as u64, true, vec![]));
    }

    /// A directory with one segment: a head, three batches and an empty one.
    fn sample_data_dir() -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a temporary directory");
        let (log, snapshot) = (root.path().join("log"), root.path().join("snapshots/1/7"));
        fs::create_dir_all(&log).expect("a directory");
        fs::create_dir_all(&snapshot).expect("a directory");
        let mut bytes = vec![0; 8 * BLOCK_BYTES];
        for (i, length) in [(0_u8, 50_u32), (1, 60), (2, 5000), (4, 70), (5, 0)] {
            let block = &mut bytes[usize::from(i) * BLOCK_BYTES..];
            block[..7].copy_from_slice(BATCH_MAGIC);
            block[SEQUENCE_FIELD].copy_from_slice(&u64::from(i).to_le_bytes());
            block[LENGTH_FIELD].copy_from_slice(&length.to_le_bytes());
        }
        fs::write(log.join("1.log"), bytes).expect("a file");
        fs::write(snapshot.join("db"), [7; 100]).expect("a file");
        root
    }

    /// Returns the corruption, and the offsets that changed.
    fn corrupt_and_diff(part: CorruptionTarget, how: CorruptionMethod, seed: u64) -> (InjectedCorruption, Vec<usize>) {
        let root = sample_data_dir();
        let files = [root.path().join("log/1.log"), root.path().join("snapshots/1/7/db")];
        let before = files.clone().map(|file| fs::read(file).expect("it is there"));
        let mut random = StdRng::seed_from_u64(seed);
        let done = corrupt_data_dir(root.path(), part, how, &mut random).expect("it can be written");
        let done = done.expect("there is something");
        let i = usize::from(part == CorruptionTarget::Snapshot);
        assert_eq!(root.path().join(&done.file), files[i]);
        let after = files.map(|file| fs::read(file).expect("it is there"));
        assert_eq!(before[1 - i], after[1 - i]);
        let differs = |&at: &usize| after[i].get(at) != Some(&before[i][at]);
        (done, (0..before[i].len()).filter(differs).collect())
    }

    #[test]
    fn corruption_fault_flips_one_bit_in_the_chosen_part_of_a_file() {
        let blocks = |from: usize, bytes: usize| from * BLOCK_BYTES + 88..from * BLOCK_BYTES + 88 + bytes;
        for seed in 0..50 {
            let at = |part| {
                let (done, differs) = corrupt_and_diff(part, CorruptionMethod::Flip, seed);
                assert_eq!((differs.len(), done.bytes), (1, 1), "{seed}");
                assert_eq!(differs[0] as u64, done.offset, "{seed}");
                differs[0]
            };
            let header = at(CorruptionTarget::Header);
            assert!([1, 2].contains(&(header / BLOCK_BYTES)) && header % BLOCK_BYTES < 88, "{seed}");
            let middle = at(CorruptionTarget::Middle);
            assert!(blocks(1, 60).contains(&middle) || blocks(2, 5000).contains(&middle), "{seed}");
            assert!(blocks(4, 70).contains(&at(CorruptionTarget::Tail)), "{seed}");
            assert!(at(CorruptionTarget::Snapshot) < 100, "{seed}");
        }
    }

    #[test]
    fn truncation_fault_cuts_the_file_in_the_chosen_part() {
        let (done, differs) = corrupt_and_diff(CorruptionTarget::Tail, CorruptionMethod::Truncate, 1);
        let offset = 4 * BLOCK_BYTES + 88 + 35;
        assert_eq!((done.offset, differs.first()), (offset as u64, Some(&offset)));
        assert_eq!(done.bytes, (8 * BLOCK_BYTES - offset) as u64);
        assert_eq!(
            corrupt_and_diff(CorruptionTarget::Snapshot, CorruptionMethod::Truncate, 1).1,
            (50..100).collect::<Vec<_>>()
        );
    }

    #[test]
    fn corrupting_an_empty_directory_does_nothing() {
        let root = tempfile::tempdir().expect("a temporary directory");
        fs::create_dir(root.path().join("log")).expect("a directory");
        let mut random = StdRng::seed_from_u64(1);
        for part in
            [CorruptionTarget::Header, CorruptionTarget::Middle, CorruptionTarget::Tail, CorruptionTarget::Snapshot]
        {
            let done = corrupt_data_dir(root.path(), part, CorruptionMethod::Flip, &mut random).expect("it is read");
            assert_eq!(done, None);
        }
    }
}
