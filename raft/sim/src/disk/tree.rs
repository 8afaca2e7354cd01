//! The names of simulated files: which are durable, and which a power cut may undo.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Component, Path};
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::TornWriteMode;
use super::content::SimFileContent;

/// A file, shared by its names (old, new, durable) and its handles.
pub(super) type SimFileRef = Arc<Mutex<SimFileContent>>;
pub(super) type SimDirectoryRef = Arc<Mutex<SimDirectory>>;

#[derive(Clone, Debug)]
pub(super) enum SimDirEntry {
    File(SimFileRef),
    Directory(SimDirectoryRef),
}

#[derive(Debug)]
pub(super) enum SimDirectoryChange {
    Put(OsString, SimDirEntry),
    Remove(OsString),
    Rename(OsString, OsString),
}

impl SimDirectoryChange {
    fn apply(&self, names: &mut BTreeMap<OsString, SimDirEntry>) {
        match self {
            Self::Put(name, node) => {
                names.insert(name.clone(), node.clone());
            }
            Self::Remove(name) => {
                names.remove(name);
            }
            Self::Rename(from, to) => {
                let node = names.remove(from).expect("the change that made the name came before");
                names.insert(to.clone(), node);
            }
        }
    }

    fn affected_names(&self) -> Vec<&OsStr> {
        match self {
            Self::Put(name, _) | Self::Remove(name) => vec![name],
            Self::Rename(from, to) => vec![from, to],
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct SimDirectory {
    live: BTreeMap<OsString, SimDirEntry>,
    durable: BTreeMap<OsString, SimDirEntry>,
    /// The changes that lead from `durable` to `live`, oldest first.
    unsynced: Vec<SimDirectoryChange>,
}

impl SimDirectory {
    pub(super) fn get(&self, name: &OsStr) -> Option<SimDirEntry> {
        self.live.get(name).cloned()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &OsString> {
        self.live.keys()
    }

    pub(super) fn apply_change(&mut self, change: SimDirectoryChange) {
        change.apply(&mut self.live);
        self.unsynced.push(change);
    }

    pub(super) fn sync(&mut self) {
        self.unsynced.clear();
        self.durable = self.live.clone();
    }

    /// Removes all names in and below this directory.
    pub(super) fn clear(&mut self) {
        for (name, node) in self.live.clone() {
            if let SimDirEntry::Directory(folder) = node {
                folder.lock().clear();
            }
            self.apply_change(SimDirectoryChange::Remove(name));
        }
    }

    /// Returns the bytes of all files in and below this directory.
    pub(super) fn total_bytes(&self) -> u64 {
        let bytes = |node: &SimDirEntry| match node {
            SimDirEntry::File(file) => file.lock().len_bytes(),
            SimDirEntry::Directory(folder) => folder.lock().total_bytes(),
        };
        self.live.values().map(bytes).sum()
    }

    /// Undoes some of the unsynced changes, in and below this directory, and some of the unsynced bytes of the
    /// remaining files.
    pub(super) fn power_cut(&mut self, rng: &mut Xoshiro256PlusPlus, tearing: TornWriteMode, unit: u64) {
        let odds = [0.0, 0.5, 0.9, 1.0][rng.random_range(0..4)];
        self.persist_some_changes(|| rng.random_bool(odds));
        for node in self.live.values() {
            match node {
                SimDirEntry::File(file) => file.lock().power_cut(rng, tearing, unit),
                SimDirEntry::Directory(folder) => folder.lock().power_cut(rng, tearing, unit),
            }
        }
    }

    /// Keeps the unsynced changes that `keep` chooses, but none that builds on one that is lost: two changes that share
    /// a name reach the disk in order.
    fn persist_some_changes(&mut self, mut keep: impl FnMut() -> bool) {
        let changes = std::mem::take(&mut self.unsynced);
        let mut lost: BTreeSet<&OsStr> = BTreeSet::new();
        for change in &changes {
            let names = change.affected_names();
            if names.iter().any(|name| lost.contains(name)) || !keep() {
                lost.extend(names);
            } else {
                change.apply(&mut self.durable);
            }
        }
        self.live = self.durable.clone();
    }
}

pub(super) fn find_directory(root: &SimDirectoryRef, path: &Path) -> io::Result<SimDirectoryRef> {
    let mut folder = Arc::clone(root);
    for name in path_components(path) {
        let node = folder.lock().get(name).ok_or(io::ErrorKind::NotFound)?;
        folder = match node {
            SimDirEntry::Directory(folder) => folder,
            SimDirEntry::File(_) => return Err(io::ErrorKind::NotADirectory.into()),
        };
    }
    Ok(folder)
}

/// Finds the directory that holds `path`, and the name of `path` in it.
pub(super) fn find_parent<'a>(root: &SimDirectoryRef, path: &'a Path) -> io::Result<(SimDirectoryRef, &'a OsStr)> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    Ok((find_directory(root, path.parent().unwrap_or(Path::new("")))?, name))
}

pub(super) fn find_file(root: &SimDirectoryRef, path: &Path) -> io::Result<SimFileRef> {
    let (folder, name) = find_parent(root, path)?;
    let node = folder.lock().get(name).ok_or(io::ErrorKind::NotFound)?;
    match node {
        SimDirEntry::File(file) => Ok(file),
        SimDirEntry::Directory(_) => Err(io::ErrorKind::IsADirectory.into()),
    }
}

pub(super) fn create_dir_all(root: &SimDirectoryRef, path: &Path) -> io::Result<()> {
    let mut folder = Arc::clone(root);
    for name in path_components(path) {
        let node = folder.lock().get(name);
        folder = match node {
            Some(SimDirEntry::Directory(folder)) => folder,
            Some(SimDirEntry::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
            None => {
                let new = SimDirectoryRef::default();
                let node = SimDirEntry::Directory(Arc::clone(&new));
                folder.lock().apply_change(SimDirectoryChange::Put(name.to_owned(), node));
                new
            }
        };
    }
    Ok(())
}

/// Returns the names on the way to `path`. There is one root, and no working directory.
fn path_components(path: &Path) -> impl Iterator<Item = &OsStr> {
    path.components().filter_map(|component| match component {
        Component::Normal(name) => Some(name),
        Component::RootDir | Component::CurDir => None,
        Component::ParentDir | Component::Prefix(_) => {
            panic!("the simulated disk has no links, so no {component:?}")
        }
    })
}
