//! Read-only access to the data directory of a stopped node, to recover keys after quorum is lost
//! for good. A replica is reliable only up to the last entry that it knew to be committed.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use steadfast_codec::CollectMap;
use steadfast_codec::types::{GroupId, ShardId};
use steadfast_io::snapshot::SledSnapshotStore;
use steadfast_io::transport::hello::MemberId;
use steadfast_io::wal::{ReadOnlyWal, WalError};
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::draft::ChildDraft;
use steadfast_state::machine::meta::reshards::Reshard;
use steadfast_sys::disk::{Disk, DiskFile, WriteProtectedDisk};

use super::identity::{self, FoundIdentity};
use super::{directory_io_error, to_start_error};
use crate::node::NodeStartError;
use crate::replica::content::AppliedReplicaState;
use crate::replica::snapshots::{OfflineReplica, ReplicaExtent, first_content_of_child};

#[derive(Debug)]
pub struct OfflineDataDirectory {
    path: PathBuf,
    member: MemberId,
    log: ReadOnlyWal,
    snapshots: SledSnapshotStore,
    /// For some shards, the index of the first entry that is left out.
    stops: BTreeMap<ShardId, u64>,
    /// Keeps the node from starting while its directory is read. A copy of a directory may lack the lock file.
    _lock: Option<Box<dyn DiskFile>>,
}

impl OfflineDataDirectory {
    /// Opens the directory of a node. Snapshots are copied to `scratch` while they are read.
    pub fn open(path: &Path, scratch: &Path, stops: BTreeMap<ShardId, u64>) -> Result<Self, NodeStartError> {
        let disk: Arc<dyn Disk> = Arc::new(WriteProtectedDisk::new(path));
        let lock = match disk.lock(&path.join("lock")) {
            Ok(lock) => Some(lock),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(NodeStartError(format!("a node is running on {}; stop it first", path.display())));
            }
            Err(error) => return Err(directory_io_error(path, "its lock", &error)),
        };
        let identity = match identity::read_identity(Arc::clone(&disk), path.to_owned()).map_err(to_start_error)? {
            FoundIdentity::Existing(identity) => identity,
            FoundIdentity::New => {
                let path = path.display();
                return Err(NodeStartError(format!(
                    "{path} is not a node's data directory: it has no identity; use the path given \
                     to `steadfast start --data`"
                )));
            }
        };
        let Some(member) = identity.member() else {
            let path = path.display();
            return Err(NodeStartError(format!("the node of {path} was never in a cluster: it has no keys")));
        };
        let log = ReadOnlyWal::open(disk, path.join("log"), identity.directory_id()).map_err(|error| {
            let WalError::Io { path, source, .. } = &error else { return to_start_error(error) };
            NodeStartError(format!(
                "{} cannot be read: {source}; if the disk has bad blocks, copy the directory with a tool that \
                 skips them, such as ddrescue, and use the copy",
                path.display()
            ))
        })?;
        let snapshots = SledSnapshotStore::open_read_only(&path.join("snapshots"), scratch);
        Ok(Self { path: path.to_owned(), member, log, snapshots, stops, _lock: lock })
    }

    pub fn member(&self) -> MemberId {
        self.member
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads a replica, with its uncommitted entries. `None`: no snapshot of the replica is readable.
    pub fn read_replica(&self, group: GroupId) -> Result<Option<OfflineReplica>, NodeStartError> {
        self.read_from(group, &AppliedReplicaState::default())
    }

    fn read_from(&self, group: GroupId, first: &AppliedReplicaState) -> Result<Option<OfflineReplica>, NodeStartError> {
        let stop_before = self.stops.get(&group.shard).copied();
        OfflineReplica::read(&self.snapshots, &self.log, (group, first), stop_before).map_err(to_start_error)
    }

    /// Reads the child of a split or merge that has no snapshot yet: from its parents, and then its own log. `None`: a
    /// parent cannot be read here. `meta` is the state of shard 0, and `finish_direct_parts` settles a parent.
    pub fn read_child(
        &self,
        (reshard, child): (&Reshard, &ShardRecord),
        meta: &ShardStateMachine,
        finish_direct_parts: impl Fn(&mut ShardStateMachine) -> Result<(), NodeStartError>,
    ) -> Result<Option<OfflineReplica>, NodeStartError> {
        let Some(seal) = reshard.seal() else { return Ok(None) };
        let has_begun = self.log.group_ids().iter().any(|group| reshard.child(group.shard).is_some());
        let (mut states, mut last) = (Vec::new(), None);
        for parent in &reshard.parents {
            let read = self.read_replica(parent.group)?;
            let Some(mut read) = read.filter(|it| it.content.state.epoch() == parent.epoch) else { return Ok(None) };
            read.content.state.apply_part_if_committed(parent.id(), meta);
            finish_direct_parts(&mut read.content.state)?;
            read.content.state.seal_here(seal);
            states.push(std::mem::take(&mut read.content.state));
            last = Some(read);
        }
        let mut draft = ChildDraft::new(reshard.operation, child.slots[0].clone());
        draft.follow(states, || {});
        let Some(first) = draft.first_state().map(|it| first_content_of_child(it, &child.replicas)) else {
            return Ok(None);
        };
        let read = self.read_from(child.group, &first)?;
        Ok(if has_begun { read } else { last.map(|parent| OfflineReplica { content: first, ..parent }) })
    }

    /// Returns how the node's log is damaged, if it is. Replicas are then read up to the damage.
    pub fn log_damage(&self) -> Option<&str> {
        self.log.damage()
    }

    fn replica_extents(&self) -> io::Result<Vec<(GroupId, ReplicaExtent)>> {
        let (mut groups, mut extents) = (self.log.group_ids(), Vec::new());
        if self.log_damage().is_some() {
            groups.extend(self.snapshots.groups()?);
        }
        for group in groups {
            let extent = OfflineReplica::extent(&self.snapshots, &self.log, group)?;
            // Of a replica that has gone elsewhere its vote stays.
            if extent != ReplicaExtent::default() {
                extents.push((group, extent));
            }
        }
        Ok(extents)
    }
}

/// Returns each shard's group, and the node whose replica has the latest last entry, as an election would choose it.
pub fn most_advanced_replicas(
    nodes: &[OfflineDataDirectory],
) -> Result<BTreeMap<ShardId, (GroupId, &OfflineDataDirectory)>, NodeStartError> {
    let mut best: BTreeMap<ShardId, (GroupId, _, &OfflineDataDirectory)> = BTreeMap::new();
    for node in nodes {
        let extents =
            node.replica_extents().map_err(|error| directory_io_error(&node.path, "its snapshots", &error))?;
        for (group, ReplicaExtent { committed, last }) in extents {
            let is_intact = node.log_damage().is_none();
            let reach = (last.max(committed), is_intact, committed);
            let before = best.get(&group.shard).map(|(group, reach, _)| (*group, *reach));
            if before < Some((group, reach)) {
                best.insert(group.shard, (group, reach, node));
            }
        }
    }
    Ok(best.into_iter().map(|(shard, (group, _, node))| (shard, (group, node))).collect_map())
}
