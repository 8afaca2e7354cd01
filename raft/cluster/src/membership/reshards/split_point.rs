//! Where to split a shard, so that its children get about the same bytes, or the same writes.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use steadfast_codec::types::{GroupId, Slot};
use steadfast_codec::{KeyNameCodec, OptionalValueCodec, layout};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_io::transport::peer::PeerHandle;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::keyspace::Keyspace;
use steadfast_state::machine::meta::ClusterMap;

use crate::membership::LocalMembershipReconciler;
use crate::placement::facts::PlacementFacts;
use crate::placement::resharding::SplitMeasure;

pub const SPLIT_POINT: PeerCall<SplitMeasure, Option<SplitPoint>> =
    PeerCall::new(PeerRequestKind::SplitPoint).timeout(Duration::from_secs(1));
pub const SLOT_SAMPLES: PeerCall<(), Option<Vec<Slot>>> =
    PeerCall::new(PeerRequestKind::SlotSamples).timeout(Duration::from_secs(1));

/// How many places in a shard's bytes are looked at. The halves then differ by a few percent.
const SAMPLES: usize = 1_000;
/// The middle slot is taken if no other gives the smaller child this many more samples.
const MIDDLE_PREFERENCE: usize = 50;
/// A split that gives a child fewer samples makes no room.
const SMALLER_SAMPLES_MIN: usize = 100;
/// The keys of a smaller shard say little about those to come.
const SAMPLED_BYTES_MIN: u64 = 1 << 20;

/// What a replica has found out about splitting its shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitPoint {
    /// The first slot of the upper child.
    pub(crate) at: Slot,
    /// A key of the slot that has nearly all the bytes, if one has.
    pub(crate) key_of_heavy_slot: Option<Bytes>,
    /// Whether a child would get under a quarter of the writes, or over a tenth of them would need both.
    pub(crate) are_writes_indivisible: bool,
}

layout!(struct SplitPoint { at, key_of_heavy_slot: OptionalValueCodec(KeyNameCodec), are_writes_indivisible });

impl SplitPoint {
    /// Returns where to split a shard with these keys. `None`: it has only one slot.
    fn of_bytes(keys: &Keyspace, bytes: u64, slots: &RangeInclusive<Slot>) -> Option<Self> {
        let middle = Slot::new((slots.start().number() + slots.end().number()).div_ceil(2));
        let middle = middle.filter(|middle| slots.start() < middle)?;
        if bytes < SAMPLED_BYTES_MIN {
            return Some(Self { at: middle, key_of_heavy_slot: None, are_writes_indivisible: false });
        }
        let mut samples: Vec<_> =
            keys.sample_by_bytes(SAMPLES as u64).map(|it| (Slot::for_key_bytes(it.key()), it)).collect();
        samples.sort_by_key(|(slot, _)| *slot);
        let smaller = |at: &Slot| {
            let below = samples.partition_point(|(slot, _)| slot < at);
            below.min(samples.len() - below)
        };
        let (median, key) = samples[samples.len() / 2];
        let beside = [Some(median), Slot::new(median.number() + 1)].into_iter().flatten();
        let best = beside.filter(|at| slots.start() < at && at <= slots.end()).max_by_key(smaller);
        let at = best.filter(|best| smaller(&middle) + MIDDLE_PREFERENCE < smaller(best)).unwrap_or(middle);
        let key_of_heavy_slot = (smaller(&at) < SMALLER_SAMPLES_MIN).then(|| Bytes::copy_from_slice(key.key()));
        Some(Self { at, key_of_heavy_slot, are_writes_indivisible: false })
    }

    /// Returns where to split a shard with these writes, each from its lowest slot to its highest. `None`: it has only
    /// one slot.
    fn of_writes(writes: &[RangeInclusive<Slot>], slots: &RangeInclusive<Slot>) -> Option<Self> {
        let sides = |at: Slot| {
            let below = writes.iter().filter(|it| *it.end() < at).count();
            (below, writes.iter().filter(|it| at <= *it.start()).count())
        };
        let cuts = writes.iter().map(RangeInclusive::start).chain([slots.end()]).copied();
        let cuts = cuts.filter(|at| slots.start() < at && at <= slots.end()).map(|at| (at, sides(at)));
        let (at, (below, above)) = cuts.max_by_key(|(_, (below, above))| *below.min(above))?;
        let is_divisible = writes.len() < 4 * below.min(above) && 9 * writes.len() < 10 * (below + above);
        Some(Self { at, key_of_heavy_slot: None, are_writes_indivisible: !is_divisible })
    }

    /// Says why the split would not help, if so. Keys may be secret, so it names only a hash tag.
    pub(crate) fn why_futile(&self, shard: &ShardRecord) -> Option<String> {
        if self.are_writes_indivisible {
            let why = "a split would not divide its writes: most go to one slot, or many name keys of several slots";
            return Some(format!("{why}; see `steadfast keys --hot`"));
        }
        let key = self.key_of_heavy_slot.as_ref()?;
        let (tag, slot) = (Slot::hashed_part(key), Slot::for_key_bytes(key));
        let shown = tag[..tag.len().min(64)].escape_ascii();
        let cause = if tag.len() < key.len() { format!("the hash tag {{{shown}}}") } else { "a large key".to_owned() };
        Some(format!(
            "most of shard {} is in slot {slot}, by {cause}, and a slot cannot be split; spread that data over more \
             keys or tags, or give its nodes more memory",
            shard.id()
        ))
    }
}

impl LocalMembershipReconciler {
    /// Asks the replicas of a shard in turn where to split it. `None`: it has one slot, or none answers.
    pub(crate) async fn find_split_point(&self, record: &ShardRecord, by: SplitMeasure) -> Option<SplitPoint> {
        if let Some(point) = self.split_point_here(record.group, by) {
            return Some(point);
        }
        for node in self.ctx.other_nodes(&record.replicas) {
            let Some(peer) = self.ctx.transport().peer(node).filter(PeerHandle::is_connected) else { continue };
            if let Ok(Some(point)) = peer.call(SPLIT_POINT, record.group, &by).await {
                return Some(point);
            }
        }
        None
    }

    /// Finds out where the bytes of each shard lie.
    pub(crate) async fn add_slot_samples(&self, map: &ClusterMap, facts: &mut PlacementFacts) {
        let ask = async |record: &ShardRecord| Some((record.id(), self.find_slot_samples(record).await?));
        facts.slot_samples.extend(join_all(map.shards().values().map(ask)).await.into_iter().flatten());
    }

    async fn find_slot_samples(&self, record: &ShardRecord) -> Option<Vec<Slot>> {
        if let Some(samples) = self.slot_samples_here(record.group) {
            return Some(samples);
        }
        for node in self.ctx.other_nodes(&record.replicas) {
            let Some(peer) = self.ctx.transport().peer(node).filter(PeerHandle::is_connected) else { continue };
            if let Ok(Some(samples)) = peer.call(SLOT_SAMPLES, record.group, &()).await {
                return Some(samples);
            }
        }
        None
    }

    pub fn slot_samples_here(&self, group: GroupId) -> Option<Vec<Slot>> {
        let state = self.replicas.get_by_group(group)?.read_applied_state().state.clone();
        let keys = state.keyspace().sample_by_bytes(SAMPLES as u64);
        let mut slots: Vec<_> = keys.map(|it| Slot::for_key_bytes(it.key())).collect();
        slots.sort_unstable();
        Some(slots)
    }

    pub fn split_point_here(&self, group: GroupId, by: SplitMeasure) -> Option<SplitPoint> {
        let table = self.ctx.routing_table();
        let replica = self.replicas.get_by_group(group)?;
        let (state, slots) = (replica.read_applied_state().state.clone(), table.group_record(group)?.slots.first()?);
        match by {
            SplitMeasure::Bytes => SplitPoint::of_bytes(state.keyspace(), state.bytes(), slots),
            SplitMeasure::Writes => SplitPoint::of_writes(&replica.written_slots().samples(), slots),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_cut_at_their_median_unless_one_slot_is_hot_or_many_span_it() {
        let range = |first, last| Slot::new(first).unwrap()..=Slot::new(last).unwrap();
        let cut = |others: Vec<RangeInclusive<Slot>>| {
            let writes: Vec<_> = (100..200).map(|slot| range(slot, slot)).chain(others).collect();
            let point = SplitPoint::of_writes(&writes, &range(0, 9_999)).unwrap();
            (!point.are_writes_indivisible).then_some(point.at.number())
        };
        assert_eq!(cut(vec![]), Some(150));
        assert_eq!(cut(vec![range(7, 7); 200]), Some(100));
        assert_eq!(cut(vec![range(7, 7); 400]), None);
        assert_eq!(cut(vec![range(0, 999); 10]), Some(150));
        assert_eq!(cut(vec![range(0, 999); 12]), None);
        assert!(SplitPoint::of_writes(&[], &range(0, 9)).unwrap().are_writes_indivisible);
        assert_eq!(SplitPoint::of_writes(&[range(7, 7)], &range(7, 7)), None);
    }
}
