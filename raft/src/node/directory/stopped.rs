//! Read-only access to the data directory of a stopped node, to recover keys after quorum is lost
//! for good. A replica is reliable only up to the last entry that it knew to be committed.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use steadfast_codec::types::{GroupId, LogPosition, ShardId};

use super::identity::{self, Opened};
use super::{refused, unusable};
use crate::node::StartError;
use crate::replica::snapshots::Stored;
use crate::snapshot::SledSnapshots;
use crate::sys::disk::{Disk, DiskFile, ProtectedDisk};
use crate::transport::hello::Member;
use crate::wal::StoredLog;

/// The data directory of a node that does not run.
#[derive(Debug)]
pub struct StoppedNode {
    path: PathBuf,
    member: Member,
    log: StoredLog,
    snapshots: SledSnapshots,
    /// Keeps the node from starting meanwhile. A copy may lack the file.
    _lock: Option<Box<dyn DiskFile>>,
}

impl StoppedNode {
    /// Opens the directory of a node. Snapshots are copied to `scratch` while they are read.
    pub fn open(path: &Path, scratch: &Path) -> Result<Self, StartError> {
        let disk: Arc<dyn Disk> = Arc::new(ProtectedDisk::new(path));
        let lock = match disk.lock(&path.join("lock")) {
            Ok(lock) => Some(lock),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(StartError(format!(
                    "a node is running on {}; stop it first, or export online: steadfast export \
                     without --data",
                    path.display()
                )));
            }
            Err(error) => return Err(unusable(path, "its lock", &error)),
        };
        let identity = match identity::open(Arc::clone(&disk), path.to_owned()).map_err(refused)? {
            Opened::Again(identity) => identity,
            Opened::First => {
                let path = path.display();
                return Err(StartError(format!(
                    "{path} is not a node's data directory: it has no identity; use the path given \
                     to `steadfast start --data`"
                )));
            }
        };
        let Some(member) = identity.member() else {
            let path = path.display();
            return Err(StartError(format!(
                "the node of {path} was never in a cluster: it has no keys"
            )));
        };
        let log = StoredLog::open(disk, path.join("log"), identity.directory()).map_err(refused)?;
        let snapshots = SledSnapshots::kept(&path.join("snapshots"), scratch);
        Ok(Self { path: path.to_owned(), member, log, snapshots, _lock: lock })
    }

    /// Returns the node's place in its cluster.
    pub fn member(&self) -> Member {
        self.member
    }

    /// Returns its data directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads a replica, with uncommitted entries if `all`. `None`: no snapshot of it is readable.
    pub fn read(&self, group: GroupId, all: bool) -> Result<Option<Stored>, StartError> {
        Stored::read(&self.snapshots, &self.log, group, all).map_err(refused)
    }

    /// Returns how far its replicas have come: first by what is certain, then by all that they have.
    fn reaches(&self) -> Result<Vec<(GroupId, Reach)>, StartError> {
        let mut reaches = Vec::new();
        for group in self.log.groups() {
            let certain = Stored::reach(&self.snapshots, &self.log, group);
            let certain = certain.map_err(|error| unusable(&self.path, "its snapshots", &error))?;
            let reach = (certain, self.log.state(group).last);
            // Of a replica that has gone elsewhere its vote stays.
            if reach != (None, None) {
                reaches.push((group, reach));
            }
        }
        Ok(reaches)
    }
}

type Reach = (Option<LogPosition>, Option<LogPosition>);

/// Returns for each shard its group, and which of `nodes` has the replica that has come furthest.
pub fn furthest(
    nodes: &[StoppedNode],
) -> Result<BTreeMap<ShardId, (GroupId, &StoppedNode)>, StartError> {
    let mut best: BTreeMap<ShardId, (GroupId, Reach, &StoppedNode)> = BTreeMap::new();
    for node in nodes {
        for (group, reach) in node.reaches()? {
            let before = best.get(&group.shard).map(|(group, reach, _)| (*group, *reach));
            if before < Some((group, reach)) {
                best.insert(group.shard, (group, reach, node));
            }
        }
    }
    Ok(best.into_iter().map(|(shard, (group, _, node))| (shard, (group, node))).collect())
}
