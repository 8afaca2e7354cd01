//! Whether the keys of a backup fit into the nodes of a cluster, by the shard that each would go to.

use steadfast_backup::reader::CheckedBackup;
use steadfast_cli::command::CliError;
use steadfast_cli::output::backup::RestoredShare;
use steadfast_client::api::backup::RestoreTarget;
use steadfast_client::api::routing::Shard;
use steadfast_client::api::units::format_size;
use steadfast_codec::limits::{FREE_MEMORY_DIVISOR, OVERSHOOT_DIVISOR};
use steadfast_codec::types::{NodeId, ReleaseVersion, Slot};
use steadfast_service::admin::follow::NodeMemoryParts;
use steadfast_state::entry::eviction::{EvictableKeyClass, EvictionPolicy};
use steadfast_state::keyspace::charge::Charge;
use steadfast_state::machine::StoredKeyValue;
use steadfast_state::machine::meta::ClusterMap;

/// What a backup's keys count against `memory_max`.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    all: BytesBySlot,
    /// What the backup's policy may evict, and a node may therefore borrow.
    evictable: BytesBySlot,
    /// The memory of the nodes that are to hold the keys, as far as they have told.
    pub(super) nodes: Vec<NodeMemoryParts>,
    /// The release by whose rules they charge the keys.
    pub(super) release: ReleaseVersion,
}

#[derive(Debug)]
struct BytesBySlot(Vec<Charge>);

impl Default for BytesBySlot {
    fn default() -> Self {
        Self(vec![Charge::default(); Slot::COUNT.into()])
    }
}

#[derive(Debug, Default)]
struct RoomFindings {
    refusals: Vec<String>,
    advice: Vec<String>,
    notes: Vec<String>,
}

impl BytesBySlot {
    fn add(&mut self, stored: &StoredKeyValue) {
        let total = &mut self.0[usize::from(Slot::for_key_bytes(stored.key()).number())];
        *total = *total + Charge::of(stored);
    }

    fn of_shard(&self, shard: &Shard, release: ReleaseVersion) -> u64 {
        let ranges = shard.slots.iter().filter_map(|&(first, last)| self.0.get(usize::from(first)..=last.into()));
        ranges.flatten().map(|charge| charge.under(release)).sum()
    }
}

impl Footprint {
    /// Counts a key of the backup whose map this is.
    pub(super) fn add(&mut self, stored: &StoredKeyValue, map: &ClusterMap) {
        self.all.add(stored);
        let mut scope = map.eviction_policy().scope();
        if let Ok(index) = map.namespaces().binary_search_by_key_prefix(stored.sort_key()) {
            scope = map.namespaces().list()[index].policy.map_or(scope, |own| own.scope().min(scope));
        }
        if scope == EvictableKeyClass::All || scope == EvictableKeyClass::Expiring && stored.deadline().is_some() {
            self.evictable.add(stored);
        }
    }

    /// Returns what each node with a memory limit gets, and what it may hold once it has the backup's policy.
    pub(super) fn shares(&self, target: &RestoreTarget) -> Vec<RestoredShare> {
        let bytes_of = |node| self.shards_of(node, target).iter().map(|(_, bytes)| bytes).sum();
        let share = |&(node, present_bytes): &(u32, u64)| {
            let own_bytes = self.memory_of(node).map_or(present_bytes, |it| it.own_bytes);
            RestoredShare {
                node,
                bytes: bytes_of(node),
                bytes_max: own_bytes.saturating_add(self.loan_bytes(node, target)),
            }
        };
        target.memory_limits.iter().map(share).collect()
    }

    fn memory_of(&self, node: u32) -> Option<&NodeMemoryParts> {
        self.nodes.iter().find(|it| it.node == NodeId(node))
    }

    /// Returns what a node will borrow at most. One without shards may get any of them after a split.
    fn loan_bytes(&self, node: u32, target: &RestoreTarget) -> u64 {
        let shards = &target.routing.shards;
        let has_shards = shards.iter().any(|shard| shard.replicas.contains(&node));
        let held = shards.iter().filter(|shard| !has_shards || shard.replicas.contains(&node));
        let evictable_bytes: u64 = held.map(|shard| self.evictable.of_shard(shard, self.release)).sum();
        self.memory_of(node).map_or(0, |it| it.lendable_bytes.min(evictable_bytes))
    }

    /// Returns the id and the bytes of each shard of a node.
    fn shards_of(&self, node: u32, target: &RestoreTarget) -> Vec<(u32, u64)> {
        let shards = target.routing.shards.iter().filter(|shard| shard.replicas.contains(&node));
        shards.map(|shard| (shard.id, self.all.of_shard(shard, self.release))).collect()
    }

    /// Returns where the cluster will be full, and what it will evict.
    pub(crate) fn check_room(&self, backup: &CheckedBackup, target: &RestoreTarget) -> Result<Vec<String>, CliError> {
        let mut found = RoomFindings::default();
        self.check_nodes(backup, target, &mut found);
        if found.refusals.is_empty() {
            return Ok(found.notes);
        }
        let what = format!("the backup does not fit:\n    {}", found.refusals.join("\n    "));
        Err(CliError::Refused { what, advice: found.advice.join("; and ") })
    }

    fn check_nodes(&self, backup: &CheckedBackup, target: &RestoreTarget, found: &mut RoomFindings) {
        let policy = backup.meta.cluster_map().eviction_policy();
        let mut small = Vec::new();
        let mut needed_bytes = 0;
        for RestoredShare { node, bytes, bytes_max } in self.shares(target) {
            let load = format!("n{node}, whose memory_max is {}, gets {}", format_size(bytes_max), format_size(bytes));
            let excess_bytes = (bytes + bytes_max / FREE_MEMORY_DIVISOR).saturating_sub(bytes_max);
            if allowed_bytes(backup, bytes_max, self.loan_bytes(node, target)) < bytes {
                found.refusals.push(format!("{load}: {}", list_shards(&self.shards_of(node, target))));
                small.push(format!("n{node}"));
                needed_bytes = needed_bytes.max(bytes + bytes / (FREE_MEMORY_DIVISOR - 1));
            } else if 0 < excess_bytes && policy == EvictionPolicy::NoEviction {
                found.notes.push(format!("{load}: it is full, and will refuse more data"));
            } else if 0 < excess_bytes {
                let excess = format_size(excess_bytes);
                found.notes.push(format!("{load}: it is full, so {policy} may evict about {excess} after the restore"));
            }
        }
        if !small.is_empty() {
            let (nodes, mib) = (small.join(", "), needed_bytes.div_ceil(1 << 20));
            found.advice.push(format!("restart {nodes} with `--memory-max {mib}MiB` or more, or add nodes"));
        }
    }
}

/// Returns how much a node may get whose limit of `bytes_max` includes `loan_bytes`. A full node holds somewhat more than
/// its limit, so if the backup is of nodes with no more memory, this node may hold what they did, or its overshoot if
/// the shards are placed otherwise.
fn allowed_bytes(backup: &CheckedBackup, bytes_max: u64, loan_bytes: u64) -> u64 {
    let own_bytes = bytes_max - loan_bytes;
    let with_overshoot = bytes_max.saturating_add(own_bytes / OVERSHOOT_DIVISOR);
    let Some(limits) = &backup.summary.memory_limits else { return with_overshoot };
    let held_by = |node: NodeId| {
        let records = backup.meta.cluster_map().shards();
        let is_there = |shard| records.get(shard).is_some_and(|it| it.replicas.iter().any(|it| it.node() == node));
        backup.summary.shards.iter().filter(|it| is_there(&it.shard)).fold(0, |sum, it| it.bytes.saturating_add(sum))
    };
    let held = limits.iter().filter(|(_, its_max)| *its_max <= own_bytes).map(|(node, _)| held_by(*node)).max();
    held.map_or(bytes_max, |held| held.max(with_overshoot))
}

fn list_shards(shards: &[(u32, u64)]) -> String {
    let sizes =
        shards.iter().filter(|(_, bytes)| 0 < *bytes).map(|(id, bytes)| format!("{} in s{id}", format_size(*bytes)));
    Vec::from_iter(sizes).join(", ")
}
