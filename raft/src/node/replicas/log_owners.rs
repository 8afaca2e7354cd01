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
//! The file is an [`AtomicFileFormat`]: `count u16 | (group u64 | replica u64 | over u8) ...`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use steadfast_codec::types::{GroupId, ReplicaId};
use steadfast_codec::{Decode, Encode, layout};
use steadfast_io::wal::LOST_DATA_ADVICE;
use steadfast_sys::disk::Disk;

use super::LocalReplicas;
use crate::node::directory::atomic_file::{AtomicFileError, AtomicFileFormat};

const HOLDINGS_FILE: AtomicFileFormat = AtomicFileFormat { name: "holdings", magic: *b"stdf-hld", version: 1 };

/// For each Raft group, the replica that owns or last owned the group's log on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogOwnerReplicaByGroup {
    owners: BTreeMap<GroupId, LogOwnerReplica>,
    /// The groups of which a replica is being opened: what that replica reads must not be erased.
    opening: BTreeSet<GroupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogOwnerReplica {
    replica: ReplicaId,
    /// Whether the replica left for good, and its log is erased or will be.
    is_retired: bool,
}

layout!(struct LogOwnerReplica { replica, is_retired });

/// Whose log a replica finds when it is about to open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogOwnerRelativeAge {
    /// The replica's own log, or no log yet.
    Own,
    /// An earlier replica's log.
    Older,
    /// A later replica's log, or the opening replica is itself retired.
    Newer,
}

impl LogOwnerReplicaByGroup {
    /// Reads the `holdings` file, which says which replica owns each group's log. A new data directory has none, and so
    /// no owners.
    pub fn open(disk: &dyn Disk, directory: &Path) -> Result<Self, AtomicFileError> {
        let Some(body) = HOLDINGS_FILE.read(disk, directory, LOST_DATA_ADVICE)? else {
            return Ok(Self::default());
        };
        let owners = BTreeMap::from_bytes(body).map_err(|malformed| {
            let path = directory.join(HOLDINGS_FILE.name);
            AtomicFileError::Damaged { path, malformed, advice: LOST_DATA_ADVICE }
        })?;
        Ok(Self { owners, opening: BTreeSet::new() })
    }

    fn ownership(&self, group: GroupId, replica: ReplicaId) -> LogOwnerRelativeAge {
        match self.owners.get(&group) {
            // A directory of a build without this file holds first replicas alone.
            None => LogOwnerRelativeAge::Own,
            Some(held) if held.replica < replica => LogOwnerRelativeAge::Older,
            Some(held) if held.replica == replica && !held.is_retired => LogOwnerRelativeAge::Own,
            Some(_) => LogOwnerRelativeAge::Newer,
        }
    }

    fn save(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        HOLDINGS_FILE.replace(disk, directory, &self.owners.to_bytes())
    }
}

impl LocalReplicas {
    /// Ensures that the group's log and snapshots are `replica`'s or empty, and protects them until
    /// [`Self::clear_opening_mark`]. `false`: they are a later replica's, so the cluster map is stale.
    pub fn claim_log_unless_newer_owner(&self, group: GroupId, replica: ReplicaId) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(async move {
            let mut log_owners = self.log_owners.lock().await;
            match log_owners.ownership(group, replica) {
                LogOwnerRelativeAge::Own => {}
                LogOwnerRelativeAge::Older => self.erase_group_data(&mut log_owners, group).await?,
                LogOwnerRelativeAge::Newer => return Ok(false),
            }
            let held = LogOwnerReplica { replica, is_retired: false };
            self.set_log_owner(&mut log_owners, group, held).await?;
            log_owners.opening.insert(group);
            Ok(true)
        })
    }

    /// Records which replica owns a group's log, durably.
    async fn set_log_owner(
        &self,
        log_owners: &mut LogOwnerReplicaByGroup,
        group: GroupId,
        held: LogOwnerReplica,
    ) -> io::Result<()> {
        let mut next = log_owners.clone();
        if next.owners.insert(group, held) == Some(held) {
            return Ok(());
        }
        let written = next.clone();
        let writing = self.ctx.directory.run_disk_write(move |directory| {
            let (disk, path) = directory.disk_and_path();
            written.save(disk, path)
        });
        writing.await?;
        *log_owners = next;
        Ok(())
    }

    pub fn clear_opening_mark(&self, group: GroupId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.log_owners.lock().await.opening.remove(&group);
        })
    }

    /// Erases the data of groups without a replica on this node. The cluster map must be known to be current.
    pub fn erase_unlisted_groups(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let mut log_owners = self.log_owners.lock().await;
            for (group, held) in log_owners.owners.clone() {
                let is_used = self.get_by_group(group).is_some() || log_owners.opening.contains(&group);
                if !is_used
                    && !self.ctx.routing_table().lists_replica(group, held.replica)
                    && self.has_stored_data(group).await?
                {
                    self.erase_group_data(&mut log_owners, group).await?;
                }
            }
            // So long after a split or merge, no map that this node may start with lists its parents. The next save drops them.
            let table = self.ctx.routing_table();
            let is_forgotten = |shard| {
                table.cluster_map().is_past_shard(shard) && table.cluster_map().present_or_past_shard(shard).is_none()
            };
            log_owners.owners.retain(|group, held| !held.is_retired || !is_forgotten(group.shard));
            Ok(())
        })
    }

    /// Whether data is left of groups without a replica on this node.
    pub fn has_leftover_data(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let (held, table) = (self.log_owners.lock().await.owners.clone(), self.ctx.routing_table());
            for (group, held) in held {
                // A disk that does not answer may have some.
                if !table.lists_replica(group, held.replica) && self.has_stored_data(group).await.unwrap_or(true) {
                    return true;
                }
            }
            false
        })
    }

    async fn has_stored_data(&self, group: GroupId) -> io::Result<bool> {
        let state = self.ctx.directory.wal().group_log(group).state();
        let store = Arc::clone(&self.ctx.io.snapshots);
        let listed = store.io_thread_mode().run(move || store.list(group)).await?;
        Ok(state.last.is_some() || state.purged.is_some() || !listed.is_empty())
    }

    /// Erases a former replica's snapshots and log, except for its vote.
    async fn erase_group_data(&self, log_owners: &mut LogOwnerReplicaByGroup, group: GroupId) -> io::Result<()> {
        tracing::info!(%group, "deleted the data of a former replica");
        // Recorded first, so that a crash cannot leave half a log that may be opened.
        if let Some(held) = log_owners.owners.get(&group) {
            let over = LogOwnerReplica { is_retired: true, ..*held };
            self.set_log_owner(log_owners, group, over).await?;
        }
        // The log first: without it the snapshots are only what was committed long ago.
        self.ctx.directory.wal().drop_group(group).await?;
        let store = Arc::clone(&self.ctx.io.snapshots);
        let thread = store.io_thread_mode();
        thread.run(move || store.remove_group(group)).await
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{NodeId, ShardId};
    use steadfast_sim::disk::SimDisk;

    use super::*;

    #[test]
    fn replica_opens_only_its_own_log_and_never_after_retiring() {
        let (disk, directory) = (SimDisk::new(1), Path::new("/data"));
        disk.create_dir_all(directory).expect("there is room");
        disk.sync_dir(Path::new("/")).expect("there is room");
        let group = GroupId::first_attempt(ShardId(3));
        let [first, second, third] = [1, 2, 3].map(|counter| ReplicaId::new(NodeId(4), counter));
        let found = || {
            disk.power_cut();
            let log_owners = LogOwnerReplicaByGroup::open(&disk, directory).expect("it is whole");
            [first, second, third].map(|replica| log_owners.ownership(group, replica))
        };
        assert_eq!(found(), [LogOwnerRelativeAge::Own; 3], "nothing is there");
        let note = |replica, is_retired| {
            let mut log_owners = LogOwnerReplicaByGroup::open(&disk, directory).expect("it is whole");
            log_owners.owners.insert(group, LogOwnerReplica { replica, is_retired });
            log_owners.save(&disk, directory).expect("there is room");
        };
        note(second, false);
        assert_eq!(found(), [LogOwnerRelativeAge::Newer, LogOwnerRelativeAge::Own, LogOwnerRelativeAge::Older]);
        note(second, true);
        assert_eq!(found(), [LogOwnerRelativeAge::Newer, LogOwnerRelativeAge::Newer, LogOwnerRelativeAge::Older]);
    }
}
