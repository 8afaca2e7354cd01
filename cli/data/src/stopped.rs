//! Reads the shards of a cluster from the data directories of its stopped nodes.
//!
//! Each log is read to its end. A follower learns of a commit after the client has, so its last entries may be
//! acknowledged writes.

use std::cell::RefCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use steadfast_cli::command::CliError;
use steadfast_cli::command::stop_before::StopBeforeFlag;
use steadfast_cli::output::offline_export::{
    DamagedLog, LeftOutWrite, OfflineExportSummary, OfflineShardSummary, ShardBeforeDamage, UnexportedShard,
};
use steadfast_codec::types::{GroupId, ShardId, SlotMapEpoch};
use steadfast_io::transport::hello::MemberId;
use steadfast_raft::node::NodeStartError;
use steadfast_raft::node::directory::stopped::{OfflineDataDirectory, most_advanced_replicas};
use steadfast_raft::replica::snapshots::OfflineReplica;
use steadfast_state::entry::direct::DirectCommitId;
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_sys::clock::{Clock, SystemClock};
use tempfile::TempDir;

/// The open data directories of a cluster's stopped nodes. While this value lives, those nodes cannot start.
pub(super) struct StoppedCluster {
    nodes: Vec<OfflineDataDirectory>,
    /// The state of shard 0. `None`: no replica of it can be read.
    pub(super) meta: Option<ShardStateMachine>,
    /// How many entries of shard 0 a damaged log has lost.
    meta_lost_entries: u64,
    meta_left_out: Vec<LeftOutWrite>,
    /// The direct commits that each home has decided, of the homes that have been read for that.
    direct_decisions: RefCell<BTreeMap<ShardId, BTreeSet<DirectCommitId>>>,
    /// A temporary directory for copies of snapshots.
    _scratch: TempDir,
}

fn left_out_of(shard: ShardId, read: &OfflineReplica) -> impl Iterator<Item = LeftOutWrite> {
    read.left_out.iter().map(move |write| LeftOutWrite {
        shard: shard.0,
        entry: write.entry,
        command: write.command,
        db: write.db,
        keys: write.keys.iter().map(|key| key.escape_ascii().to_string()).collect(),
        committed: read.committed.is_some_and(|last| write.entry <= last.index),
    })
}

impl StoppedCluster {
    /// `paths` must not be empty.
    pub(super) fn open(paths: &[PathBuf], stop_before: &StopBeforeFlag) -> Result<Self, CliError> {
        let stops = BTreeMap::from_iter(stop_before.entries.iter().map(|(shard, entry)| (ShardId(*shard), *entry)));
        if stops.len() < stop_before.entries.len() {
            return Err(CliError::usage("--stop-before names a shard twice", "name only its earliest entry"));
        }
        let scratch =
            tempfile::Builder::new().prefix("steadfast-").permissions(PermissionsExt::from_mode(0o700)).tempdir();
        let scratch = scratch.map_err(|error| {
            let advice = "set TMPDIR to a directory with room for a copy of the largest snapshot";
            CliError::usage(format!("cannot create a temporary directory: {error}"), advice)
        })?;
        let unreadable = |error: NodeStartError| CliError::usage(error.0, "");
        let nodes = paths.iter().map(|path| OfflineDataDirectory::open(path, scratch.path(), stops.clone()));
        let nodes = nodes.collect::<Result<Vec<_>, _>>().map_err(unreadable)?;
        if let Some(other) = nodes.iter().find(|it| it.member().cluster != nodes[0].member().cluster) {
            let (first, other) = (nodes[0].path().display(), other.path().display());
            return Err(CliError::usage(
                format!("{first} and {other} belong to different clusters"),
                "name those of one",
            ));
        }
        let found = most_advanced_replicas(&nodes).map_err(unreadable)?;
        if let Some(shard) = stops.keys().find(|shard| !found.contains_key(shard)) {
            let advice = "give --stop-before the entry that the node has named";
            return Err(CliError::usage(format!("these directories have no shard {shard}"), advice));
        }
        let meta = found.get(&ShardId::META).copied();
        let meta = meta.map(|(group, node)| node.read_replica(group)).transpose().map_err(unreadable)?;
        let meta_left_out = meta.iter().flatten().flat_map(|read| left_out_of(ShardId::META, read)).collect();
        let (mut meta, lost) = meta.flatten().map(|read| (read.content.state, read.lost)).unzip();
        if let Some(meta) = &mut meta {
            // A child is begun only once that is decided, whether or not this copy of shard 0 has heard of it.
            let map = Arc::clone(meta.cluster_map());
            let begun =
                map.unfinished_reshards().filter(|it| it.children.iter().any(|child| found.contains_key(&child.id())));
            begun.for_each(|reshard| meta.decide_reshard(reshard.operation));
        }
        let meta_lost_entries = lost.unwrap_or(0);
        let direct_decisions = RefCell::default();
        Ok(Self { nodes, meta, meta_lost_entries, meta_left_out, direct_decisions, _scratch: scratch })
    }

    pub(super) fn first_node(&self) -> MemberId {
        self.nodes[0].member()
    }

    pub(super) fn require_meta(&self) -> Result<&ShardStateMachine, CliError> {
        self.meta.as_ref().filter(|meta| !meta.cluster_map().shards().is_empty()).ok_or_else(|| {
            let advice = "add the directory of another node; `steadfast export --data` saves the keys that are there";
            CliError::usage("these directories have no readable cluster map", advice)
        })
    }

    /// Visits the most advanced replica of each data shard, in the order of a backup. `visit` returns a count of keys.
    pub(super) fn visit_shards(
        &self,
        mut visit: impl FnMut(ShardId, ShardStateMachine) -> io::Result<u64>,
    ) -> io::Result<OfflineExportSummary> {
        let found = most_advanced_replicas(&self.nodes).map_err(io::Error::other)?;
        let map: Arc<ClusterMap> = self.meta.as_ref().map(|meta| Arc::clone(meta.cluster_map())).unwrap_or_default();
        let unmapped =
            found.keys().copied().filter(|shard| map.running_shard(*shard).is_none() && !map.is_past_shard(*shard));
        let mut summary = OfflineExportSummary { left_out: self.meta_left_out.clone(), ..Default::default() };
        let mut lost_entries = BTreeMap::from([(ShardId::META, self.meta_lost_entries)]);
        for shard in map.shards_in_backup_order().into_iter().chain(unmapped).filter(|shard| *shard != ShardId::META) {
            let Some((mut read, node)) =
                self.read_shard(shard, found.get(&shard).copied()).map_err(io::Error::other)?
            else {
                let nodes = map.current_and_pending_replicas(shard).iter().map(|replica| replica.node().0).collect();
                summary.missing.push(UnexportedShard { shard: shard.0, nodes });
                continue;
            };
            if let Some(meta) = &self.meta {
                read.content.state.apply_part_if_committed(shard, meta);
            }
            self.finish_direct_parts(&mut read.content.state).map_err(io::Error::other)?;
            lost_entries.insert(shard, read.lost);
            summary.left_out.extend(left_out_of(shard, &read));
            let as_of_ms = read.content.state.now().0;
            let keys = visit(shard, read.content.state)?;
            summary.keys += keys;
            summary.shards.push(OfflineShardSummary {
                shard: shard.0,
                node: node.member().node.0,
                keys,
                entry: read.content.position.map_or(0, |position| position.index),
                as_of_ms,
                age_ms: SystemClock.wall_ms().saturating_sub(as_of_ms),
                uncommitted: read.uncommitted,
                damaged: read.damaged,
            });
        }
        for node in &self.nodes {
            let is_read_here = |shard| found.get(shard).is_some_and(|(_, from)| from.path() == node.path());
            let shards = lost_entries.iter().filter(|(shard, _)| is_read_here(*shard));
            let shards =
                Vec::from_iter(shards.map(|(shard, lost)| ShardBeforeDamage { shard: shard.0, lost_entries: *lost }));
            if let Some(damage) = node.log_damage().filter(|_| !shards.is_empty()) {
                summary.damaged_logs.push(DamagedLog {
                    data: node.path().to_owned(),
                    damage: damage.to_owned(),
                    shards,
                });
            }
        }
        summary.shards.sort_by_key(|it| it.shard);
        summary.missing.sort_by_key(|it| it.shard);
        Ok(summary)
    }

    /// Applies a shard's parts of the direct commits that their homes have decided, and drops the others.
    fn finish_direct_parts(&self, state: &mut ShardStateMachine) -> Result<(), NodeStartError> {
        for (id, home) in Vec::from_iter(state.direct_parts()) {
            let mut decided = self.direct_decisions.borrow_mut();
            if let Entry::Vacant(unread) = decided.entry(home) {
                let best = most_advanced_replicas(&self.nodes)?.get(&home).copied();
                let read = best.map(|(group, node)| node.read_replica(group)).transpose()?;
                let ids = read.flatten().map(|it| it.content.state.direct_decisions().keys().copied().collect());
                unread.insert(ids.unwrap_or_default());
            }
            state.finish_direct_part_offline(id, decided[&home].contains(&id));
        }
        Ok(())
    }

    /// Reads a shard from its most advanced replica, or else derives it from its parents on any node that has them.
    fn read_shard<'a>(
        &'a self,
        shard: ShardId,
        best: Option<(GroupId, &'a OfflineDataDirectory)>,
    ) -> Result<Option<(OfflineReplica, &'a OfflineDataDirectory)>, NodeStartError> {
        // A replica that has not got as far as its slots has nothing, and would never serve.
        let has_slots = |read: &OfflineReplica| SlotMapEpoch(0) < read.content.state.epoch();
        let reshard =
            self.meta.as_ref().and_then(|meta| Some((meta, meta.cluster_map().unfinished_reshard_of(shard)?)));
        let as_child = reshard.and_then(|(meta, reshard)| Some((meta, (reshard, reshard.child(shard)?))));
        for node in best.map(|(_, node)| node).into_iter().chain(&self.nodes) {
            let own = best.filter(|(_, its_node)| its_node.path() == node.path());
            let own = own.map(|(group, _)| node.read_replica(group)).transpose()?;
            let read = match (own.flatten().filter(has_slots), as_child) {
                (None, Some((meta, child))) => {
                    node.read_child(child, meta, |parent| self.finish_direct_parts(parent))?
                }
                (own, _) => own,
            };
            if let Some(read) = read {
                return Ok(Some((read, node)));
            }
        }
        Ok(None)
    }
}
