//! Snapshot directories, and their life cycle from temporary to published to removed.
//!
//! The parent module has the guarantees. A name consists of fixed-width numbers and is recognised only
//! in exactly that form; a name with a suffix is a leftover to be cleaned up.

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{GroupId, LeaderTerm, LogPosition, ReplicaId};
use steadfast_sys::disk::Disk;

use super::SnapshotReadFailure;

#[derive(Clone, Debug)]
pub(super) struct SnapshotDirectory {
    disk: Arc<dyn Disk>,
    root: PathBuf,
}

impl SnapshotDirectory {
    /// Opens the snapshot directory at `root`, and creates it, durably, if it is not there.
    ///
    /// A process that was killed between a rename and its fsync has left a name that a power cut may still undo, so all
    /// names are synced before they are read.
    pub(super) fn open(disk: Arc<dyn Disk>, root: &Path) -> io::Result<Self> {
        disk.create_dir_all(root)?;
        if let Some(parent) = root.parent() {
            disk.sync_dir(parent)?;
        }
        let directory = Self { disk, root: root.to_owned() };
        for group in directory.group_dirs()? {
            directory.disk.sync_dir(&group)?;
        }
        Ok(directory)
    }

    /// Returns the snapshot directory at `root` as it is, without creating or syncing anything.
    pub(super) fn open_read_only(disk: Arc<dyn Disk>, root: &Path) -> Self {
        Self { disk, root: root.to_owned() }
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub(super) fn remove_unpublished(&self) -> io::Result<()> {
        for group in self.group_dirs()? {
            for path in self.disk.list(&group)? {
                if is_unpublished_leftover(&path) {
                    self.disk.remove_dir_all(&path)?;
                }
            }
            // Release 0.4 has left these, and so may a crash.
            if self.disk.list(&group)?.is_empty() {
                self.disk.remove_dir_all(&group)?;
            }
        }
        Ok(())
    }

    /// Returns the positions of the published snapshots of `group`, newest first.
    pub(super) fn list(&self, group: GroupId) -> io::Result<Vec<LogPosition>> {
        let paths = none_if_not_found(self.disk.list(&self.group_dir(group)))?.unwrap_or_default();
        let mut positions: Vec<_> = paths.iter().filter_map(|path| position_from_path(path)).collect();
        positions.sort_unstable_by(|a, b| b.cmp(a));
        Ok(positions)
    }

    pub(super) fn groups(&self) -> io::Result<Vec<GroupId>> {
        let names = self.group_dirs()?.into_iter().filter_map(|path| parse_dir_name(&path));
        Ok(names.map(|[bits]| GroupId::from_bits(bits)).collect())
    }

    pub(super) fn published_paths(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for group in self.group_dirs()? {
            paths.extend(self.disk.list(&group)?);
        }
        paths.retain(|path| position_from_path(path).is_some());
        Ok(paths)
    }

    pub(super) fn snapshot_path(&self, group: GroupId, position: LogPosition) -> PathBuf {
        let LogPosition { term, index } = position;
        self.group_dir(group).join(format_dir_name([term.number, term.leader.0, index]))
    }

    pub(super) fn find_published(&self, group: GroupId, position: LogPosition) -> io::Result<PathBuf> {
        if !self.list(group)?.contains(&position) {
            let what = format!("there is no snapshot of {group} at {position}");
            return Err(io::Error::new(io::ErrorKind::NotFound, what));
        }
        Ok(self.snapshot_path(group, position))
    }

    /// Returns an empty directory for the files of a snapshot that is not published yet.
    pub(super) fn create_unpublished_dir(&self, group: GroupId, position: LogPosition) -> io::Result<PathBuf> {
        if self.list(group)?.contains(&position) {
            let what = format!("the snapshot of {group} at {position} is already published");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, what));
        }
        let begun = with_extension(&self.snapshot_path(group, position), "tmp");
        none_if_not_found(self.disk.remove_dir_all(&begun))?;
        self.disk.create_dir_all(&begun)?;
        self.disk.sync_dir(&self.root)?;
        Ok(begun)
    }

    /// Publishes the unpublished snapshot of `group` at `position`. Its files and their directories are durable
    /// already.
    pub(super) fn publish(&self, group: GroupId, position: LogPosition) -> io::Result<()> {
        let path = self.snapshot_path(group, position);
        self.disk.rename(&with_extension(&path, "tmp"), &path)?;
        self.disk.sync_dir(&self.group_dir(group))
    }

    /// Removes a snapshot, published or not.
    pub(super) fn remove(&self, group: GroupId, position: LogPosition) -> io::Result<()> {
        let path = self.snapshot_path(group, position);
        let removed = with_extension(&path, "gone");
        none_if_not_found(self.disk.remove_dir_all(&removed))?;
        // Rename first: a partly deleted snapshot must never have its published name, not even after a power cut.
        if none_if_not_found(self.disk.rename(&path, &removed))?.is_some() {
            self.disk.sync_dir(&self.group_dir(group))?;
            self.disk.remove_dir_all(&removed)?;
        }
        none_if_not_found(self.disk.remove_dir_all(&with_extension(&path, "tmp")))?;
        Ok(())
    }

    pub(super) fn remove_group(&self, group: GroupId) -> io::Result<()> {
        self.list(group)?.into_iter().try_for_each(|position| self.remove(group, position))?;
        none_if_not_found(self.disk.remove_dir_all(&self.group_dir(group))).map(drop)
    }

    fn group_dirs(&self) -> io::Result<Vec<PathBuf>> {
        let mut groups = self.disk.list(&self.root)?;
        groups.retain(|path| parse_dir_name::<1>(path).is_some());
        Ok(groups)
    }

    fn group_dir(&self, group: GroupId) -> PathBuf {
        self.root.join(format_dir_name([group.to_bits()]))
    }
}

/// Reads a file of a published snapshot. A missing or oversized file counts as damage.
pub(super) fn read_snapshot_file(disk: &dyn Disk, path: &Path, bytes_max: usize) -> Result<Bytes, SnapshotReadFailure> {
    let damaged = |what| SnapshotReadFailure::Damaged(format!("{} {what}", path.display()));
    let file = match disk.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(damaged("is missing")),
        opened => Ok(opened?),
    }?;
    let mut bytes = match usize::try_from(file.len_bytes()?) {
        Ok(len_bytes) if len_bytes <= bytes_max => vec![0; len_bytes],
        Ok(_) | Err(_) => return Err(damaged("is too large")),
    };
    if file.read_at(&mut bytes, 0)? != bytes.len() {
        return Err(damaged("has changed"));
    }
    Ok(bytes.into())
}

fn none_if_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns `path` with the extension `suffix`, which marks a snapshot's directory as unpublished.
pub(super) fn with_extension(path: &Path, suffix: &str) -> PathBuf {
    path.with_extension(suffix)
}

fn is_unpublished_leftover(path: &Path) -> bool {
    path.extension().is_some() && position_from_path(&path.with_extension("")).is_some()
}

fn position_from_path(path: &Path) -> Option<LogPosition> {
    let [number, leader, index] = parse_dir_name(path)?;
    Some(LogPosition { term: LeaderTerm { number, leader: ReplicaId(leader) }, index })
}

/// Returns `numbers` in hexadecimal: `00000000000000a0-0000000000000007`.
fn format_dir_name<const N: usize>(numbers: [u64; N]) -> String {
    let mut name = String::new();
    for (index, number) in numbers.iter().enumerate() {
        let dash = if index == 0 { "" } else { "-" };
        write!(name, "{dash}{number:016x}").expect("a string takes all that is written");
    }
    name
}

/// Reads what [`format_dir_name`] returned, and nothing else.
fn parse_dir_name<const N: usize>(path: &Path) -> Option<[u64; N]> {
    let text = path.file_name()?.to_str()?;
    let numbers: Result<Vec<_>, _> = text.split('-').map(|part| u64::from_str_radix(part, 16)).collect();
    let numbers: [u64; N] = numbers.ok()?.try_into().ok()?;
    (format_dir_name(numbers) == text).then_some(numbers)
}
