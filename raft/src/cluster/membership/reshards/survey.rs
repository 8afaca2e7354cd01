//! Where to split a shard, so that its children get about the same bytes.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::{GroupId, ReleaseVersion, Slot};
use steadfast_codec::{KeyNameCodec, OptionalValueCodec, layout};
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::keyspace::Keyspace;

use crate::cluster::membership::LocalMembershipReconciler;
use crate::transport::call::PeerCall;
use crate::transport::frame::PeerRequestKind;
use crate::transport::peer::PeerHandle;

pub(crate) const SHARD_SURVEY: PeerCall<(), Option<ShardSurvey>> =
    PeerCall::new(PeerRequestKind::ShardSurvey).since(ReleaseVersion::V0_4).timeout(Duration::from_secs(1));

/// How many places in a shard's bytes are looked at. The halves then differ by a few percent.
const SAMPLES: usize = 1_000;
/// The middle slot is taken if no other gives the smaller child this many more samples.
const MIDDLE_PREFERENCE: usize = 50;
/// A split that gives a child fewer samples makes no room.
const SMALLER_SAMPLES_MIN: usize = 100;
/// The keys of a smaller shard say little about those to come.
const SURVEYED_BYTES_MIN: u64 = 1 << 20;

/// What a replica has found out about splitting its shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardSurvey {
    /// The first slot of the upper child.
    pub(crate) at: Slot,
    /// A key of the slot that has nearly all the bytes, if one has.
    pub(crate) key_of_heavy_slot: Option<Bytes>,
}

layout!(struct ShardSurvey { at, key_of_heavy_slot: OptionalValueCodec(KeyNameCodec) });

impl ShardSurvey {
    /// Returns the survey of a shard with these keys. `None`: it has only one slot.
    fn of(keys: &Keyspace, bytes: u64, slots: &RangeInclusive<Slot>) -> Option<Self> {
        let middle = Slot::new((slots.start().number() + slots.end().number()).div_ceil(2));
        let middle = middle.filter(|middle| slots.start() < middle)?;
        if bytes < SURVEYED_BYTES_MIN {
            return Some(Self { at: middle, key_of_heavy_slot: None });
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
        Some(Self { at, key_of_heavy_slot })
    }

    /// Says why the split would make no room, if so. Keys may be secret, so it names only a hash tag.
    pub(crate) fn why_futile(&self, shard: &ShardRecord) -> Option<String> {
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
    pub(crate) async fn survey(&self, record: &ShardRecord) -> Option<ShardSurvey> {
        if let Some(survey) = self.survey_here(record.group) {
            return Some(survey);
        }
        for node in self.ctx.other_nodes(&record.replicas) {
            let Some(peer) = self.ctx.transport().peer(node).filter(PeerHandle::is_connected) else { continue };
            if let Ok(Some(survey)) = peer.call(SHARD_SURVEY, record.group, &()).await {
                return Some(survey);
            }
        }
        None
    }

    pub(crate) fn survey_here(&self, group: GroupId) -> Option<ShardSurvey> {
        let (table, replica) = (self.ctx.routing_table(), self.replicas.get_by_group(group)?);
        let state = replica.read_applied_state().state.clone();
        ShardSurvey::of(state.keyspace(), state.bytes(), table.group_record(group)?.slots.first()?)
    }
}
