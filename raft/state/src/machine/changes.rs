//! What a change stream holds of a shard: the calls that turn its keys at one mark into those at the next (decision 50).
//!
//! They come from the keys' contents, not from the log, so they say nothing of how the keys came to be, and any
//! layout of shards can take them. As in a backup, ephemeral keys and leases are left out.

use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::types::{LogTime, ReleaseVersion, Revision, Slot, SlotMapEpoch};

use super::{ShardStateMachine, StoredKeyValue};
use crate::commands::following::patch::calls_that_change;
use crate::commands::run_call;
use crate::context::CommandContext;
use crate::entry::call::RedisCall;
use crate::entry::meta::MetaCommand;
use crate::entry::request::WriteRequest;
use crate::entry::two_phase::SlotSet;
use crate::entry::{LogCommand, TimestampedLogCommands};
use crate::failure::Failure;
use crate::keyspace::difference::KeyDifference;
use crate::keyspace::{AppliedKeyChanges, Keyspace};

/// Whether a backup or a change stream holds a key as of `now`.
pub fn is_lasting(stored: &StoredKeyValue, now: LogTime) -> bool {
    stored.is_listed_at(now) && stored.owner().is_none()
}

impl ShardStateMachine {
    /// Returns what is stored under a sort key, even if it has expired or is locked.
    pub fn stored(&self, sort_key: &[u8]) -> Option<&StoredKeyValue> {
        self.keyspace.stored(sort_key)
    }

    /// Returns what describes the shard in a file, and shares no key with it.
    pub fn without_keys(&self) -> Self {
        Self { keyspace: self.keyspace.without_keys(), meta: Arc::clone(&self.meta), ..self.view_marker() }
    }

    /// Whether an entry may change keys without an event for each, as a flush does.
    pub fn may_change_unnamed_keys(&self, entry: &TimestampedLogCommands) -> bool {
        let flushes =
            |request: &WriteRequest| request.calls().any(|call| call.keys().next().is_none() && call.is_write());
        let mut requests = entry.commands.iter().filter_map(LogCommand::as_write_request);
        let moves_clock =
            |it: &LogCommand| matches!(it, LogCommand::Meta(MetaCommand::AlignedSeal { clock_lag_ms: 1.., .. }));
        requests.any(flushes)
            || entry.commands.iter().any(moves_clock)
            || self.part_applied_by(entry).is_some_and(|part| part.slots == SlotSet::ALL)
    }

    pub fn shares_slots_with(&self, other: &Self) -> bool {
        other.slots.iter().any(|it| self.slots.iter().any(|own| it.start() <= own.end() && own.start() <= it.end()))
    }

    /// Whether `earlier`, the states of some shards at one instant, have all slots of this shard.
    pub fn is_covered_by(&self, earlier: &[Self]) -> bool {
        let shared = |one: &RangeInclusive<Slot>, other: &RangeInclusive<Slot>| {
            let shared = *one.start().max(other.start())..=*one.end().min(other.end());
            if shared.is_empty() { 0 } else { Slot::count_in(&shared) }
        };
        let others = || earlier.iter().flat_map(|state| state.slots.iter());
        self.slots.iter().all(|own| others().map(|other| shared(own, other)).sum::<u64>() == Slot::count_in(own))
    }

    /// Passes on the calls that make this shard's keys of those in `earlier`. If those do not cover the shard, the calls
    /// replace all keys of its slots.
    pub fn changes_since(&self, earlier: &[Self], emit: &mut impl FnMut(RedisCall)) {
        if !self.is_covered_by(earlier) {
            emit(RedisCall::clear_slots(&self.slots));
            return self
                .keyspace
                .iter()
                .filter(|it| is_lasting(it, self.now()))
                .for_each(|it| calls_that_change(None, it, emit));
        }
        earlier
            .iter()
            .filter(|it| self.shares_slots_with(it))
            .for_each(|earlier| self.changes_since_one(earlier, emit));
    }

    fn changes_since_one(&self, earlier: &Self, emit: &mut impl FnMut(RedisCall)) {
        let is_same_shard = self.slots == earlier.slots;
        self.keyspace.for_each_difference(&earlier.keyspace, |difference| {
            let (KeyDifference::Stored(stored) | KeyDifference::Removed(stored)) = difference;
            // The earlier state may be sealed, and own nothing.
            let is_in_both = |slot| self.owns_slot(slot) && earlier.slots.iter().any(|it| it.contains(&slot));
            if !is_same_shard && !is_in_both(Slot::for_key_bytes(stored.key())) {
                return;
            }
            let old = || earlier.stored(stored.sort_key());
            match difference {
                // A child that was loaded from its snapshot shares nothing with its parent.
                KeyDifference::Stored(new) if !is_same_shard && old() == Some(new) => {}
                KeyDifference::Stored(new) if is_lasting(new, self.now()) => {
                    let old = new.as_unpacked().and_then(|_| old()).filter(|old| is_lasting(old, earlier.now()));
                    calls_that_change(old, new, emit);
                }
                KeyDifference::Stored(_) | KeyDifference::Removed(_) => emit(RedisCall::delete(&stored.to_key())),
            }
        });
    }
}

/// Keys to which changes are applied outside a cluster, as a replicator would.
#[derive(Debug)]
pub struct ReplayedKeys(Keyspace);

impl Default for ReplayedKeys {
    fn default() -> Self {
        let mut keyspace = Keyspace::default();
        keyspace.upgrade_release(ReleaseVersion::LATEST);
        keyspace.set_following(true);
        Self(keyspace)
    }
}

impl ReplayedKeys {
    pub fn store(&mut self, stored: StoredKeyValue) {
        self.0.raise_revision(stored.revision());
        self.0.store(stored);
    }

    pub fn apply(&mut self, call: &RedisCall) -> Result<(), Failure> {
        let context = CommandContext::with_default_limits(0);
        let reply = self.0.as_source(|it| run_call(call, it, &mut AppliedKeyChanges::default(), context));
        reply.failure().cloned().map_or(Ok(()), Err)
    }

    /// Returns a shard with the keys as of `now`, whose revision is at least `revision`.
    pub fn into_shard(mut self, slots: RangeInclusive<Slot>, now: LogTime, revision: Revision) -> ShardStateMachine {
        self.0.set_following(false);
        self.0.raise_revision(revision);
        self.0.advance_time_and_expire_keys(now, u32::MAX, &mut AppliedKeyChanges::default());
        ShardStateMachine { keyspace: self.0, slots: [slots].into(), epoch: SlotMapEpoch(1), ..Default::default() }
    }
}
