//! The routing table: the cluster map, indexed by slot.
//!
//! A table is immutable. Each change of the map publishes a new one, and a request keeps one for
//! one attempt. It may be stale: shards check slot ownership, and a misrouted request is retried.

use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::limits;
use steadfast_codec::types::{Epoch, GroupId, ReplicaId, ShardId, Slot};
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::Meta;

#[derive(Debug, Default)]
pub(crate) struct RoutingTable {
    meta: Arc<Meta>,
    /// Ascending and disjoint.
    slots: Vec<(RangeInclusive<Slot>, ShardId)>,
}

impl RoutingTable {
    pub(crate) fn of(meta: Arc<Meta>) -> Self {
        let ranges = |record: &ShardRecord| {
            let shard = record.group.shard;
            record.slots.clone().into_iter().map(move |range| (range, shard))
        };
        let mut slots: Vec<_> = meta.shards().values().flat_map(ranges).collect();
        slots.sort_by_key(|(range, _)| *range.start());
        Self { meta, slots }
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns the map's count of changes. 0: it is not known.
    pub(crate) fn version(&self) -> Epoch {
        self.meta.version()
    }

    pub(crate) fn is_known(&self) -> bool {
        self.version() != Epoch(0)
    }

    /// Returns the shard that should own `slot`, if the map is known.
    pub(crate) fn shard_of(&self, slot: Slot) -> Option<ShardId> {
        let at = self.slots.partition_point(|(range, _)| *range.end() < slot);
        let (range, shard) = self.slots.get(at)?;
        range.contains(&slot).then_some(*shard)
    }

    pub(crate) fn record(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.meta.shards().get(&shard)
    }

    /// Returns the record of a group's shard, unless another group has replaced it.
    pub(crate) fn record_of(&self, group: GroupId) -> Option<&ShardRecord> {
        self.record(group.shard).filter(|record| record.group == group)
    }

    /// Whether the map lists this replica in this group: joining, staying or leaving.
    pub(crate) fn lists(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.record_of(group).is_some() && self.meta.replicas(group.shard).contains(&replica)
    }

    /// Returns each shard's share of [`limits::HISTORY_BYTES_MAX`].
    pub(crate) fn history_bytes_max(&self) -> usize {
        let data_shards = self.meta.shards().len().saturating_sub(1);
        limits::HISTORY_BYTES_MAX / data_shards.max(1)
    }
}

#[cfg(test)]
mod tests {

    use steadfast_codec::types::{ClusterId, LogTime, NodeId};
    use steadfast_state::entry::membership::Addresses;
    use steadfast_state::entry::meta::{Bootstrap, MetaCommand};
    use steadfast_state::entry::{Command, Entry};
    use steadfast_state::machine::State;

    use super::*;
    use crate::cluster::placement;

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
