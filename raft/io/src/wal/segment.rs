//! The files of the log.
//!
//! A file is filled with zeros and made durable before its first use, so that later writes change no metadata and
//! fdatasync has only bytes to flush. Files that are no longer needed are reused once they have no readers. One is
//! always ready, or being prepared, as the reserve (invariant 8).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use steadfast_codec::limits;
use steadfast_sys::disk::{Disk, DiskFile, DiskSpace, is_disk_full, is_disk_full_or_out_of_fds};
use tokio::time::Instant;

use super::batch::{BLOCK_BYTES, MAGIC};
use super::secret::ChecksumSeed;
use super::{WalError, WalHome};

/// The number in a file's name is padded to this length.
const NAME_DIGITS: usize = 8;

#[derive(Debug)]
pub(super) struct SegmentFile {
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn DiskFile>,
    pub(super) bytes: u64,
}

#[derive(Debug)]
struct PreallocatingFile {
    path: PathBuf,
    file: Box<dyn DiskFile>,
    filled: u64,
}

/// The log's spare files, and the creation of new ones.
#[derive(Debug)]
pub(super) struct SegmentFilePool {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    segment_bytes: u64,
    free: Vec<SegmentFile>,
    /// How many spare files are kept.
    free_max: usize,
    /// Segments that are no longer needed, but may still have readers.
    retired: Vec<Arc<LiveWalSegment>>,
    filling: Option<PreallocatingFile>,
    /// The disk's cached free space, and when it was measured: measuring costs a system call, and a busy log asks a
    /// thousand times a second.
    pub(super) space: DiskSpace,
    measured_at: Option<Instant>,
    /// When creating a file last failed despite free space: the disk may be out of inodes, or the user out of quota,
    /// and neither shows before an attempt.
    create_failed_at: Option<Instant>,
    /// The next file gets a name with this number, or a later one.
    name_next: u64,
    /// Whether no file may be reused with the bytes that it has.
    is_erasing: bool,
}

impl SegmentFilePool {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: &Path, segment_bytes: u64) -> Self {
        Self {
            disk,
            directory: directory.to_owned(),
            segment_bytes,
            free: Vec::new(),
            free_max: limits::SEGMENTS_FREE_MAX,
            retired: Vec::new(),
            filling: None,
            space: DiskSpace::default(),
            measured_at: None,
            create_failed_at: None,
            name_next: 1,
            is_erasing: false,
        }
    }

    /// Erases the spare files, and all that are retired from now on.
    pub(super) fn begin_erasing(&mut self) -> io::Result<()> {
        self.is_erasing = true;
        std::mem::take(&mut self.free).into_iter().try_for_each(|file| self.recycle_or_delete(file))
    }

    /// Stops erasing if no file of the pool has old bytes, even after a power cut. Returns whether it has.
    pub(super) fn try_end_erasing(&mut self) -> io::Result<bool> {
        if self.retired.is_empty() && self.filling.is_none() {
            match self.disk.sync_dir(&self.directory) {
                Ok(()) => self.is_erasing = false,
                Err(error) if is_disk_full_or_out_of_fds(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(!self.is_erasing)
    }

    /// Returns how many segments could be begun without making a file.
    pub(super) fn ready_count(&self) -> u64 {
        self.free.len() as u64
    }

    /// Returns the bytes of the pool's files: spare, retired, or being prepared.
    pub(super) fn non_live_file_bytes(&self) -> u64 {
        let lent = self.retired.iter().map(|live| live.file.bytes);
        let free = self.free.iter().map(|file| file.bytes);
        lent.chain(free).sum::<u64>() + self.zero_filled_bytes()
    }

    /// Returns how many bytes of the file that is being prepared are filled with zeros.
    pub(super) fn zero_filled_bytes(&self) -> u64 {
        self.filling.as_ref().map_or(0, |file| file.filled)
    }

    /// Returns how many more files fit on the disk, by a recent measurement.
    pub(super) fn creatable_count(&mut self) -> io::Result<u64> {
        if self.measured_at.is_none_or(|at| limits::DISK_SPACE_AGE_MAX <= at.elapsed()) {
            self.space = self.disk.disk_space(&self.directory)?;
            self.measured_at = Some(Instant::now());
        }
        if self.create_failed_at.is_some_and(|at| at.elapsed() < limits::SEGMENT_RETRY_INTERVAL) {
            return Ok(0);
        }
        Ok(self.space.free_bytes.saturating_add(self.zero_filled_bytes()) / self.segment_bytes)
    }

    pub(super) fn invalidate_cached_free_space(&mut self) {
        self.measured_at = None;
    }

    /// Takes a durable file for a segment: a ready one, or else a new one. If there is neither a file nor space, the
    /// call may be retried.
    pub(super) fn take_file(&mut self) -> io::Result<SegmentFile> {
        loop {
            self.recycle_unreferenced_retired()?;
            match self.free.pop() {
                Some(file) => return Ok(file),
                None => self.zero_fill_or_discard_if_full()?,
            }
        }
    }

    /// Reclaims unneeded segments' files, given the number of `live` segments. Only the `oldest_needed` of a synced
    /// batch's header decides which are unneeded (invariant 4).
    pub(super) fn retire_segments(&mut self, unneeded: Vec<Arc<LiveWalSegment>>, live: usize) -> io::Result<()> {
        self.free_max = limits::SEGMENTS_FREE_MAX.max(live / limits::SEGMENTS_FREE_DIVISOR);
        self.retired.extend(unneeded);
        self.recycle_unreferenced_retired()
    }

    /// Recycles the files of retired segments that no longer have readers.
    fn recycle_unreferenced_retired(&mut self) -> io::Result<()> {
        for live in std::mem::take(&mut self.retired) {
            match Arc::try_unwrap(live) {
                Ok(live) => self.recycle_or_delete(live.file)?,
                Err(live) => self.retired.push(live),
            }
        }
        Ok(())
    }

    /// Keeps a durable file for reuse, or deletes it. If a power cut brings it back, it is just another spare file.
    pub(super) fn recycle_or_delete(&mut self, file: SegmentFile) -> io::Result<()> {
        let fits = file.bytes == self.segment_bytes;
        if fits && !self.is_erasing && self.free.len() < self.free_max {
            self.free.push(file);
        } else if fits && self.free.is_empty() && self.filling.is_none() {
            // The reserve is overwritten in place, since others could take the space of a deleted file.
            self.filling = Some(PreallocatingFile { path: file.path, file: file.file, filled: 0 });
        } else {
            self.delete_file(&file.path)?;
        }
        Ok(())
    }

    /// Deletes an unneeded file. If that fails for now, the next start finds it.
    fn delete_file(&self, path: &Path) -> io::Result<()> {
        match self.disk.remove_file(path) {
            Err(error) if !is_disk_full_or_out_of_fds(&error) => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Does one write's worth of work on the spare file that the log keeps in reserve. Returns whether there is more to
    /// do. A full disk is no error here: it shows in [`SegmentFilePool::creatable_count`], and entries are refused.
    pub(super) fn preallocate_step(&mut self) -> io::Result<bool> {
        self.recycle_unreferenced_retired()?;
        let has_reserve = !self.free.is_empty() && !(self.is_erasing && self.filling.is_some());
        if has_reserve || self.filling.is_none() && self.creatable_count()? == 0 {
            return Ok(false);
        }
        match self.zero_fill_or_discard_if_full() {
            Ok(()) => Ok(self.filling.is_some()),
            Err(error) if is_disk_full_or_out_of_fds(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Fills the next part of a new file with zeros. A file that is complete is ready.
    fn zero_fill_or_discard_if_full(&mut self) -> io::Result<()> {
        self.invalidate_cached_free_space();
        let filled = self.zero_fill_next_chunk();
        if filled.as_ref().is_err_and(is_disk_full) {
            self.create_failed_at = Some(Instant::now());
            self.discard_partial_file()?;
        }
        filled
    }

    fn zero_fill_next_chunk(&mut self) -> io::Result<()> {
        let filling = match self.filling.take() {
            Some(filling) => filling,
            None => self.create_file()?,
        };
        let PreallocatingFile { file, filled, .. } = self.filling.insert(filling);
        let part = (self.segment_bytes - *filled).min(limits::SEGMENT_FILL_BYTES as u64);
        static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; limits::SEGMENT_FILL_BYTES]);
        file.write_at(&ZEROS[..usize::try_from(part).expect("a part fits in memory")], *filled)?;
        // Part by part, so that no single sync takes long, and the page cache holds one part at a time.
        file.sync_all()?;
        *filled += part;
        if *filled < self.segment_bytes {
            return Ok(());
        }
        self.disk.sync_dir(&self.directory)?;
        let ready = self.filling.take().expect("it was being filled");
        self.free.push(SegmentFile { path: ready.path, file: ready.file, bytes: ready.filled });
        Ok(())
    }

    fn create_file(&mut self) -> io::Result<PreallocatingFile> {
        loop {
            let path = self.directory.join(format!("{:0NAME_DIGITS$}.log", self.name_next));
            self.name_next += 1;
            match self.disk.create(&path) {
                Ok(file) => return Ok(PreallocatingFile { path, file, filled: 0 }),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Deletes a file that could not be filled.
    fn discard_partial_file(&mut self) -> io::Result<()> {
        self.filling.take().map_or(Ok(()), |filling| self.delete_file(&filling.path))
    }
}

#[derive(Debug)]
pub(super) struct LiveWalSegment {
    pub(super) file: SegmentFile,
    pub(super) secret: ChecksumSeed,
}

pub(super) fn map_io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> WalError {
    let path = path.to_owned();
    move |source| WalError::Io { action, path, source }
}

/// Whether a log has made the file that begins with `start`. A damaged one is known only by its name.
fn is_segment_file(path: &Path, start: &[u8]) -> bool {
    let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log")).unwrap_or_default();
    let has_segment_name = NAME_DIGITS <= number.len() && number.bytes().all(|byte| byte.is_ascii_digit());
    // The log counts its files from 1, while people name theirs by the date.
    let may_be_spare = !start.is_empty() && start.iter().all(|byte| *byte == 0);
    start.starts_with(&MAGIC) || has_segment_name && (number.starts_with('0') || may_be_spare)
}

/// Opens a file of the log's directory, and reads its first block. `None`: it is a folder, or somebody else's file.
pub(super) fn open_if_segment(place: &WalHome, path: PathBuf) -> Result<Option<(SegmentFile, Vec<u8>)>, WalError> {
    // Only root may look into it.
    if path.ends_with("lost+found") {
        return Ok(None);
    }
    let opened = open_segment_file(place, path).and_then(|file| {
        let mut start = vec![0; BLOCK_BYTES];
        let len = file.file.read_at(&mut start, 0).map_err(map_io_error("read", &file.path))?;
        start.truncate(len);
        Ok(is_segment_file(&file.path, &start).then_some((file, start)))
    });
    match opened {
        Err(WalError::Io { source, .. }) if source.kind() == io::ErrorKind::IsADirectory => Ok(None),
        opened => opened,
    }
}

fn open_segment_file(place: &WalHome, path: PathBuf) -> Result<SegmentFile, WalError> {
    let file = place.disk.open(&path).map_err(map_io_error("open", &path))?;
    let bytes = file.len_bytes().map_err(map_io_error("examine", &path))?;
    Ok(SegmentFile { path, file, bytes })
}
