//! Whose logs this directory holds: one small file, `holdings`.
//!
//! The log and the snapshots of a group are found by the group's name. That is not enough once a
//! replica can leave a node and another one of the same group can come: the map that a node knows at
//! its start may be older than its log, and would have it open, close or erase the wrong one.
//!
//! ```text
//!   map, as this start knows it     the log here is of    then
//!   n4/1                            n4/1                  open it
//!   n4/2                            n4/1                  erase it, note n4/2, open that one
//!   n4/1                            n4/2                  wait: the map is older than the log
//!   none                            n4/1                  note that it is over, and erase it, once the
//!                                                         map is known to be new
//!   n4/1                            n4/1, which is over   wait: the map is older than that
//! ```
//!
//! # Invariants
//!
//! 1. A replica is noted, durably, before anything is written under its name.
//! 2. What the one before it had is gone, durably, before that.
//! 3. A replica that is over never opens again. It had promised not to elect who lacks what it had, and
//!    with its log erased it would.
//!
//! The file is a [`Record`]: `count u16 | (group u64 | replica u64 | over u8) ...`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use steadfast_codec::types::{GroupId, ReplicaId};
use steadfast_codec::{Decode, Encode, layout};

use super::Replicas;
use crate::node::directory::record::{Record, RecordError};
use crate::sys::disk::Disk;

const RECORD: Record = Record { name: "holdings", magic: *b"stdf-hld", version: 1 };
const ADVICE: &str =
    "do not repair it: start a new node on an empty directory and replace this one";

/// The replica that each group's log here is of, or was of last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogOwners {
    held: BTreeMap<GroupId, LogOwner>,
    /// The groups of which a replica is being opened: what it reads must not be erased.
    opening: BTreeSet<GroupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogOwner {
    replica: ReplicaId,
    /// Whether it left for good, and its log is erased or will be.
    is_over: bool,
}

layout!(struct LogOwner { replica, is_over });

/// What a replica finds that is about to open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// Its own log, or none yet.
    Own,
    /// That of one that was here before it.
    Older,
    /// That of one that came after it, or it is over itself.
    Newer,
}

impl LogOwners {
    /// Reads the file. Nothing is there in a new directory.
    pub(crate) fn open(disk: &dyn Disk, directory: &Path) -> Result<Self, RecordError> {
        let Some(body) = RECORD.read(disk, directory, ADVICE)? else {
            return Ok(Self::default());
        };
        let held = BTreeMap::from_bytes(body).map_err(|malformed| {
            let path = directory.join(RECORD.name);
            RecordError::Damaged { path, malformed, advice: ADVICE }
        })?;
        Ok(Self { held, opening: BTreeSet::new() })
    }

    /// Says whose log `replica` finds under its group's name.
    fn find(&self, group: GroupId, replica: ReplicaId) -> Found {
        match self.held.get(&group) {
            // A directory of a build without this file holds first replicas alone.
            None => Found::Own,
            Some(held) if held.replica < replica => Found::Older,
            Some(held) if held.replica == replica && !held.is_over => Found::Own,
            Some(_) => Found::Newer,
        }
    }

    /// Writes the file.
    fn save(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        RECORD.replace(disk, directory, &self.held.to_bytes())
    }
}

impl Replicas {
    /// Ensures that the group's log and snapshots are `replica`'s or empty, and protects them until
    /// [`Self::finish_opening`]. `false`: they are a later replica's, so the map is stale.
    pub(crate) async fn begin_opening(
        &self,
        group: GroupId,
        replica: ReplicaId,
    ) -> io::Result<bool> {
        let mut log_owners = self.log_owners.lock().await;
        match log_owners.find(group, replica) {
            Found::Own => {}
            Found::Older => self.erase(&mut log_owners, group).await?,
            Found::Newer => return Ok(false),
        }
        let held = LogOwner { replica, is_over: false };
        self.set_owner(&mut log_owners, group, held).await?;
        log_owners.opening.insert(group);
        Ok(true)
    }

    /// Records the owner of a group's log, durably.
    async fn set_owner(
        &self,
        log_owners: &mut LogOwners,
        group: GroupId,
        held: LogOwner,
    ) -> io::Result<()> {
        let mut next = log_owners.clone();
        if next.held.insert(group, held) == Some(held) {
            return Ok(());
        }
        let written = next.clone();
        let writing = self.ctx.directory.write(move |directory| {
            let (disk, path) = directory.place();
            written.save(disk, path)
        });
        writing.await?;
        *log_owners = next;
        Ok(())
    }

    pub(crate) async fn finish_opening(&self, group: GroupId) {
        self.log_owners.lock().await.opening.remove(&group);
    }

    /// Erases the data of groups without a replica here. The map must be known to be current.
    pub(crate) async fn erase_unlisted(&self) -> io::Result<()> {
        let mut log_owners = self.log_owners.lock().await;
        for (group, held) in log_owners.held.clone() {
            let is_used = self.of_group(group).is_some() || log_owners.opening.contains(&group);
            if !is_used
                && !self.ctx.table().lists(group, held.replica)
                && self.has_any(group).await?
            {
                self.erase(&mut log_owners, group).await?;
            }
        }
        Ok(())
    }

    /// Whether data is left of groups without a replica here.
    pub(crate) async fn has_leftovers(&self) -> bool {
        let (held, table) = (self.log_owners.lock().await.held.clone(), self.ctx.table());
        for (group, held) in held {
            // A disk that does not answer may have some.
            if !table.lists(group, held.replica) && self.has_any(group).await.unwrap_or(true) {
                return true;
            }
        }
        false
    }

    async fn has_any(&self, group: GroupId) -> io::Result<bool> {
        let state = self.ctx.directory.wal().group(group).state();
        let store = Arc::clone(&self.ctx.seams.snapshots);
        let listed = store.thread().run(move || store.list(group)).await?;
        Ok(state.last.is_some() || state.purged.is_some() || !listed.is_empty())
    }

    /// Erases a former replica's snapshots and log, except for its vote.
    async fn erase(&self, log_owners: &mut LogOwners, group: GroupId) -> io::Result<()> {
        tracing::info!(%group, "deleted the data of a former replica");
        // Recorded first, so that a crash cannot leave half a log that may be opened.
        if let Some(held) = log_owners.held.get(&group) {
            let over = LogOwner { is_over: true, ..*held };
            self.set_owner(log_owners, group, over).await?;
        }
        // The log first: without it the snapshots are only what was committed long ago.
        self.ctx.directory.wal().drop_group(group).await?;
        let store = Arc::clone(&self.ctx.seams.snapshots);
        let thread = store.thread();
        let remove = move || {
            store.list(group)?.into_iter().try_for_each(|position| store.remove(group, position))
        };
        thread.run(remove).await
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{NodeId, ShardId};

    use super::*;
    use crate::sys::disk::SimDisk;

    #[test]
    fn a_replica_opens_its_own_log_alone_and_never_once_it_is_over() {
        let (disk, directory) = (SimDisk::new(1), Path::new("/data"));
        disk.create_dir_all(directory).expect("there is room");
        disk.sync_dir(Path::new("/")).expect("there is room");
        let group = GroupId::first(ShardId(3));
        let [first, second, third] = [1, 2, 3].map(|counter| ReplicaId::new(NodeId(4), counter));
        let found = || {
            disk.power_cut();
            let log_owners = LogOwners::open(&disk, directory).expect("it is whole");
            [first, second, third].map(|replica| log_owners.find(group, replica))
        };
        assert_eq!(found(), [Found::Own; 3], "nothing is there");
        let note = |replica, is_over| {
            let mut log_owners = LogOwners::open(&disk, directory).expect("it is whole");
            log_owners.held.insert(group, LogOwner { replica, is_over });
            log_owners.save(&disk, directory).expect("there is room");
        };
        note(second, false);
        assert_eq!(found(), [Found::Newer, Found::Own, Found::Older]);
        note(second, true);
        assert_eq!(found(), [Found::Newer, Found::Newer, Found::Older]);
    }
}
