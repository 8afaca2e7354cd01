//! Where keys are and who leads them, for clients that find the way themselves.
//!
//! It is what the node goes by itself: told without asking anyone, also where nobody leads. It may
//! be old, so it says how old, and whoever is led astray by it is refused by the shard, never
//! answered wrongly.
//!
//! # The table
//!
//! Where keys and shards are, as this node knows it: the cluster's map, made quick to ask.
//!
//! A table is a value. Whoever follows the map publishes a new one for each change; a request takes
//! the newest and keeps it for one attempt. It may lag behind, and never decides who owns a slot:
//! the shards do that, and a request that was led astray comes back and takes a newer one.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{Inner, Node};
use crate::command::meta::ShardRecord;
use crate::state::meta::Meta;
use crate::types::{ClusterId, Epoch, GroupId, NodeId, ReplicaId, ShardId, Slot};

/// What a node knows of the way to each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routing {
    /// The cluster. `None`: the node belongs to none yet.
    pub cluster: Option<ClusterId>,
    /// The version of the slot map: the highest that an answer carries by it.
    pub epoch: Epoch,
    /// Milliseconds since the leader of the meta shard was last heard of; `None`: nobody is known to
    /// lead it.
    pub age_ms: Option<u64>,
    /// Where clients reach the nodes that have said so, by id.
    pub nodes: Vec<(NodeId, String)>,
    /// The shards that own slots, by id.
    pub shards: Vec<ShardRoute>,
}

/// What a node knows of the way to a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardRoute {
    /// Which one.
    pub shard: ShardId,
    /// The slots that it owns.
    pub slots: Vec<RangeInclusive<Slot>>,
    /// The nodes that keep its replicas. The first should lead.
    pub replicas: Vec<NodeId>,
    /// The leader, as the replica here knows it. `None` without one here, too.
    pub leader: Option<NodeId>,
    /// Milliseconds since that leader was last heard of, or where this node leads since a majority
    /// confirmed it.
    pub age_ms: Option<u64>,
}

impl Node {
    /// Returns where keys are, as this node knows it, without asking anyone.
    pub fn routing(&self) -> Routing {
        let inner = &self.inner;
        let table = inner.table();
        let records = table.meta().shards().values();
        let nodes = self.status().nodes.into_iter();
        Routing {
            cluster: inner.directory.member().map(|member| member.cluster),
            epoch: records.clone().map(|record| record.epoch).max().unwrap_or_default(),
            age_ms: inner.led(ShardId::META).and_then(|(_, age_ms)| age_ms),
            nodes: nodes.filter_map(|node| Some((node.node, node.http?))).collect(),
            shards: records
                .filter(|record| !record.slots.is_empty())
                .map(|record| inner.route_to(record))
                .collect(),
        }
    }
}

impl Inner {
    fn route_to(&self, record: &ShardRecord) -> ShardRoute {
        let shard = record.group.shard;
        let led = self.led(shard);
        ShardRoute {
            shard,
            slots: record.slots.clone(),
            replicas: record.replicas.iter().map(|replica| replica.node()).collect(),
            leader: led.map(|(leader, _)| leader),
            age_ms: led.and_then(|(_, age_ms)| age_ms),
        }
    }

    /// Returns who leads a shard, as its replica here knows it, and how old the last sign of that
    /// leader is.
    fn led(&self, shard: ShardId) -> Option<(NodeId, Option<u64>)> {
        let replica = self.shard(shard)?;
        let leader = replica.leadership().leader?;
        let node = ReplicaId::node(leader);
        let age_ms = if leader == replica.me() {
            replica.confirmed_ms_ago()
        } else {
            self.transport().peer(node).and_then(|peer| peer.heard_ms_ago())
        };
        Some((node, age_ms))
    }
}

/// The routing table of a node.
#[derive(Debug, Default)]
pub(super) struct RoutingTable {
    meta: Arc<Meta>,
    /// Ascending, and none touches two shards.
    slots: Vec<(RangeInclusive<Slot>, ShardId)>,
}

impl RoutingTable {
    /// Makes the table of a map.
    pub(super) fn of(meta: Arc<Meta>) -> Self {
        let ranges = |record: &ShardRecord| {
            let shard = record.group.shard;
            record.slots.clone().into_iter().map(move |range| (range, shard))
        };
        let mut slots: Vec<_> = meta.shards().values().flat_map(ranges).collect();
        slots.sort_by_key(|(range, _)| *range.start());
        Self { meta, slots }
    }

    /// Returns the map.
    pub(super) fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns the map's count of changes. 0: it is not known.
    pub(super) fn version(&self) -> Epoch {
        self.meta.version()
    }

    /// Whether the map is known.
    pub(super) fn is_known(&self) -> bool {
        self.version() != Epoch(0)
    }

    /// Returns the shard that should own `slot`, if the map is known.
    pub(super) fn shard_of(&self, slot: Slot) -> Option<ShardId> {
        let at = self.slots.partition_point(|(range, _)| *range.end() < slot);
        let (range, shard) = self.slots.get(at)?;
        range.contains(&slot).then_some(*shard)
    }

    /// Returns what the map says of a shard.
    pub(super) fn record(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.meta.shards().get(&shard)
    }

    /// Returns what the map says of a group, if it keeps its shard still.
    pub(super) fn record_of(&self, group: GroupId) -> Option<&ShardRecord> {
        self.record(group.shard).filter(|record| record.group == group)
    }

    /// Whether the map has this replica in this group, be it to come, to stay or to go.
    pub(super) fn lists(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.record_of(group).is_some() && self.meta.replicas(group.shard).contains(&replica)
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::command::meta::{Addresses, Bootstrap, MetaCommand};
    use crate::command::{Command, Entry};
    use crate::node::placement;
    use crate::state::State;
    use crate::types::{ClusterId, LogTime, NodeId};

    fn table(shards: u32) -> RoutingTable {
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        let first = Bootstrap {
            cluster: ClusterId(7),
            nodes: nodes.map(|node| (node, Addresses::default())).to_vec(),
            shards: placement::place(&nodes, shards, 3),
        };
        let commands = vec![Command::Meta(MetaCommand::Bootstrap(first))];
        let mut state = State::default();
        state.apply(&Entry { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
        RoutingTable::of(Arc::clone(state.meta()))
    }

    #[test]
    fn every_slot_is_found_where_the_map_has_it() {
        for shards in [1, 6, 256] {
            let table = table(shards);
            assert!(table.is_known());
            for number in 0..Slot::COUNT {
                let slot = Slot::new(number).expect("a slot");
                let shard = table.shard_of(slot).expect("every slot has a shard");
                let record = table.record(shard).expect("it is in the map");
                assert!(record.slots.iter().any(|range| range.contains(&slot)), "slot {slot}");
            }
        }
    }

    #[test]
    fn without_a_map_nothing_is_known() {
        let table = RoutingTable::default();
        assert!(!table.is_known());
        assert_eq!(table.shard_of(Slot::new(0).expect("a slot")), None);
        assert_eq!(table.record(ShardId::META), None);
    }

    #[test]
    fn another_attempt_is_another_group() {
        let table = table(2);
        let group = GroupId::first(ShardId(1));
        let replica = ReplicaId::new(NodeId(1), 1);
        assert!(table.lists(group, replica));
        assert!(!table.lists(group, ReplicaId::new(NodeId(1), 2)));
        assert!(!table.lists(GroupId { attempt: 2, ..group }, replica));
    }
}
