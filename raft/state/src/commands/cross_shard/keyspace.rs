//! The shards that a coordinator's requests use, and what they have read and written on each.
//!
//! # Invariants
//!
//! 1. A shard's recorded writes, applied in order to the data that its stage began with, give what the stage has.
//! 2. Every slot that was read or written is recorded, also if that was undone: a reply may depend on it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{Key, LogTime, ReleaseVersion, Revision, ShardId, Slot};
use steadfast_codec::{Decode, Encode, limits};

use super::stage::{
    ExpiringValue, KeyOwnership, KeyPage, KeyRange, ShardStage, ShardTotals, StageReply, StageRequest, StagedOutcome,
    StagedWrite, WriteEffect,
};
use crate::commands::key::cursors::ShardScanCursors;
use crate::entry::modifiers::{Idempotency, IdempotencyError, IdempotencyRecord};
use crate::entry::namespace::NamespaceViolation;
use crate::entry::reply::WriteResult;
use crate::entry::request::WriteRequest;
use crate::entry::session::{EphemeralKey, SessionId};
use crate::entry::two_phase::{CommitId, PartHeader, SlotSet};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::Keyspace;
use crate::keyspace::stored::StoredKeyValue;
use crate::values::collection::KeyContent;

/// The failure of a call that could not reach its shard. It is a limit, so that no script catches it.
const INTERRUPTED: Failure = Failure::from_static(FailureKind::Limit, "a shard could not be reached");

/// By how much the times of two shards may differ and still count as the same, so that with right clocks a key keeps
/// its exact deadline.
const CLOCK_TOLERANCE_MS: u64 = 50;

/// How a coordinator reaches shards. Its methods may block.
pub trait ShardAccess: Send {
    fn owner_of(&self, slot: Slot) -> ShardId;

    /// Makes a copy of a shard. Called at most once for each that succeeds.
    fn open(&mut self, shard: ShardId) -> Result<OpenedStage, Interruption>;

    /// Has [`ShardStage::handle_encoded`] called on a stage that is not here.
    fn send(&mut self, shard: ShardId, request: Bytes) -> Result<Bytes, Interruption>;
}

#[derive(Debug)]
pub struct OpenedStage {
    pub revision: Revision,
    pub time: LogTime,
    /// The shard's time when the batch began, as closely as the coordinator knows it.
    pub time_at_start: RangeInclusive<LogTime>,
    /// `None`: it is on another node.
    pub local: Option<ShardStage>,
}

/// Why a request has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interruption {
    /// It has scripts that need more than a brief run, and was undone.
    NeedsFullRun,
    /// It needs this shard, and was undone.
    Unavailable(ShardId),
    /// A stage was lost. Nothing that ran may be committed.
    StageLost,
}

/// What one shard must prepare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPart {
    pub header: PartHeader,
    pub writes: Bytes,
    /// By how much the shard's accounted bytes grow.
    pub growth_bytes: i64,
    /// The accounted size of the largest key that grows; 0 if none does.
    pub grown_key_bytes: u64,
}

pub struct CrossShardKeyspace {
    access: Box<dyn ShardAccess>,
    cursors: Arc<ShardScanCursors>,
    release: ReleaseVersion,
    /// The latest time of the coordinator and of the stages.
    now: LogTime,
    participants: BTreeMap<ShardId, Participant>,
    savepoint: u32,
    written_bytes: usize,
    round_trips: usize,
    /// What is left to the running request.
    pub(super) budget: RequestBudget,
    pub(super) interruption: Option<Interruption>,
    /// The session that owns what the running request stores, and the keys that the request may have stored.
    pub(super) writing_for: Option<(SessionId, BTreeSet<Key>)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestBudget {
    /// Messages to stages on other nodes.
    pub(super) round_trips: usize,
    /// Bytes of values that one call may fetch from those, and that all calls may copy to other shards.
    pub(super) copied_bytes: u64,
}

struct Participant {
    stage: OpenedStage,
    slots: SlotSet,
    writes: Vec<RecordedWrite>,
}

struct RecordedWrite {
    savepoint: u32,
    encoded: Bytes,
    effect: WriteEffect,
}

impl CrossShardKeyspace {
    /// `cursors` are those of all shards.
    pub fn new(
        access: Box<dyn ShardAccess>,
        cursors: Arc<ShardScanCursors>,
        release: ReleaseVersion,
        now: LogTime,
    ) -> Self {
        let (participants, savepoint, written_bytes, round_trips, budget, interruption) = Default::default();
        Self {
            access,
            cursors,
            release,
            now,
            participants,
            savepoint,
            written_bytes,
            round_trips,
            budget,
            interruption,
            writing_for: None,
        }
    }

    /// Returns the encoded size of all writes so far.
    pub fn written_bytes(&self) -> usize {
        self.written_bytes
    }

    /// Returns how many messages went to stages on other nodes.
    pub fn round_trips(&self) -> usize {
        self.round_trips
    }

    /// Returns the part of each shard that was used.
    pub fn into_parts(self, id: CommitId) -> Vec<(ShardId, ShardPart)> {
        let part = |Participant { stage, slots, writes }| {
            let effects = || writes.iter().map(|write| write.effect);
            let encoded: Bytes = writes.iter().map(|write| &write.encoded[..]).collect::<Vec<_>>().concat().into();
            let header = PartHeader {
                id,
                release: self.release,
                time: stage.time,
                revision_before: stage.revision,
                revision_after: writes.last().map_or(stage.revision, |write| write.effect.revision),
                slots,
                write_bytes: u32::try_from(encoded.len()).expect("requests and their copies are bounded"),
                steps: effects().map(|effect| effect.steps).sum(),
            };
            ShardPart {
                header,
                writes: encoded,
                growth_bytes: effects().map(|effect| effect.growth_bytes).sum(),
                grown_key_bytes: effects().map(|effect| effect.grown_key_bytes).max().unwrap_or(0),
            }
        };
        self.participants.into_iter().map(|(shard, participant)| (shard, part(participant))).collect()
    }

    pub(crate) fn now(&self) -> LogTime {
        self.now
    }

    pub(super) fn release(&self) -> ReleaseVersion {
        self.release
    }

    pub(crate) fn cursors(&self) -> &Arc<ShardScanCursors> {
        &self.cursors
    }

    pub(super) fn owner_of(&self, key: &[u8]) -> ShardId {
        self.access.owner_of(Slot::for_key_bytes(key))
    }

    pub(super) fn owner_of_slot(&self, slot: Slot) -> ShardId {
        self.access.owner_of(slot)
    }

    /// Returns the revision and the time that a shard in use has now.
    pub(super) fn revision_and_time(&self, shard: ShardId) -> (Revision, LogTime) {
        let Participant { stage, writes, .. } = &self.participants[&shard];
        (writes.last().map_or(stage.revision, |write| write.effect.revision), stage.time)
    }

    /// Returns by how much the time of the shard `to` is ahead of that of `from`. Both are in use.
    pub(super) fn clock_offset_ms(&self, from: ShardId, to: ShardId) -> i64 {
        let [from, to] = [from, to].map(|shard| &self.participants[&shard].stage.time_at_start);
        let gap_ms = to.start().max(from.start()).0.saturating_sub(to.end().min(from.end()).0);
        if gap_ms <= CLOCK_TOLERANCE_MS { 0 } else { to.start().0.wrapping_sub(from.start().0).cast_signed() }
    }

    pub(crate) fn savepoint(&mut self) -> u32 {
        self.savepoint += 1;
        self.savepoint
    }

    pub(crate) fn roll_back_to(&mut self, savepoint: u32) {
        let mut changed = Vec::new();
        for (shard, Participant { writes, .. }) in &mut self.participants {
            let kept = writes.partition_point(|write| write.savepoint < savepoint);
            changed.extend((kept < writes.len()).then_some(*shard));
            self.written_bytes -= writes.drain(kept..).map(|write| write.encoded.len()).sum::<usize>();
        }
        for shard in changed {
            // It must not fail for the budget.
            self.budget.round_trips = self.budget.round_trips.saturating_add(1);
            if self.ask(shard, &StageRequest::RollBack { savepoint }).is_err() {
                self.interruption = Some(Interruption::StageLost);
            }
        }
    }

    /// Runs writes on a shard, until their replies exceed `reply_bytes_max` together.
    pub(super) fn run_writes(
        &mut self,
        shard: ShardId,
        mut writes: Vec<StagedWrite>,
        reply_bytes_max: usize,
    ) -> Result<Vec<StagedOutcome>, Failure> {
        let slots = &mut self.participant(shard)?.slots;
        for write in &writes {
            match write {
                StagedWrite::Request(request) if request.slot().is_none() => *slots = SlotSet::ALL,
                StagedWrite::Request(request) => request.keys().for_each(|key| slots.insert_key(key)),
                StagedWrite::Store { key, .. }
                | StagedWrite::DeleteEphemeral(EphemeralKey { key, .. })
                | StagedWrite::HandOver { key, .. } => {
                    slots.insert_key(key.as_bytes());
                }
                // Its slot was recorded when it was looked for.
                StagedWrite::Record(_) => {}
                StagedWrite::Owned { .. } => unreachable!("writes get their owner below"),
            }
        }
        if let Some((session, keys)) = &mut self.writing_for {
            writes = writes.into_iter().map(|write| write.owned_by(*session, keys)).collect();
        }
        let savepoint = self.savepoint;
        let request = StageRequest::Run { savepoint, reply_bytes_max: reply_bytes_max as u64, writes };
        let (StageReply::Ran(outcomes), StageRequest::Run { writes, .. }) = (self.ask(shard, &request)?, request)
        else {
            return Err(self.interrupt(Interruption::StageLost));
        };
        for (write, outcome) in writes.iter().zip(&outcomes) {
            if let StagedOutcome::Ran { effect: Some(effect), .. } = *outcome {
                let encoded = write.to_bytes();
                self.written_bytes += encoded.len();
                self.participant(shard)?.writes.push(RecordedWrite { savepoint, encoded, effect });
            }
        }
        Ok(outcomes)
    }

    pub(super) fn run_part(
        &mut self,
        shard: ShardId,
        part: WriteRequest,
    ) -> Result<Result<WriteResult, NamespaceViolation>, Failure> {
        match self.run_writes(shard, vec![StagedWrite::Request(part)], usize::MAX)?.pop() {
            Some(StagedOutcome::Ran { result, .. }) => Ok(Ok(result)),
            Some(StagedOutcome::OverLimit(violation)) => Ok(Err(violation)),
            Some(StagedOutcome::Failed(_)) | None => Err(self.interrupt(Interruption::StageLost)),
        }
    }

    pub(crate) fn list(&mut self, shard: ShardId, range: KeyRange) -> Result<KeyPage, Failure> {
        self.participant(shard)?.slots = SlotSet::ALL;
        let reply = self.ask(shard, &StageRequest::List(range))?;
        if let StageReply::Listed(page) = reply { Ok(page) } else { Err(self.interrupt(Interruption::StageLost)) }
    }

    pub(crate) fn totals(&mut self, shard: ShardId) -> Result<ShardTotals, Failure> {
        self.participant(shard)?.slots = SlotSet::ALL;
        let reply = self.ask(shard, &StageRequest::Totals)?;
        if let StageReply::Totals(totals) = reply { Ok(totals) } else { Err(self.interrupt(Interruption::StageLost)) }
    }

    pub(super) fn ownerships(
        &mut self,
        keys: impl IntoIterator<Item = Key>,
    ) -> Result<BTreeMap<Key, KeyOwnership>, Failure> {
        let mut found = BTreeMap::new();
        for (shard, keys) in self.group_by_shard(keys, Key::as_bytes) {
            let slots = &mut self.participant(shard)?.slots;
            keys.iter().for_each(|key| slots.insert_key(key.as_bytes()));
            let request =
                if self.release < ReleaseVersion::V0_4 { StageRequest::Revisions } else { StageRequest::Ownerships };
            let reply = self.ask(shard, &request(keys.clone()))?;
            if let StageReply::Ownerships(ownerships) = reply {
                found.extend(keys.into_iter().zip(ownerships));
            } else if let StageReply::Revisions(revisions) = reply {
                let unowned = revisions.into_iter().map(|revision| KeyOwnership { revision, owner: None });
                found.extend(keys.into_iter().zip(unowned));
            } else {
                return Err(self.interrupt(Interruption::StageLost));
            }
        }
        Ok(found)
    }

    pub(super) fn find_record(
        &mut self,
        slot: Slot,
        request: Idempotency,
    ) -> Result<Result<Option<IdempotencyRecord>, IdempotencyError>, Failure> {
        let shard = self.owner_of_slot(slot);
        self.participant(shard)?.slots.insert(slot);
        let reply = self.ask(shard, &StageRequest::FindRecord(request))?;
        if let StageReply::Refused(error) = reply {
            return Ok(Err(error));
        }
        if let StageReply::Record(record) = reply {
            Ok(Ok(record))
        } else {
            Err(self.interrupt(Interruption::StageLost))
        }
    }

    pub(super) fn group_by_shard<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        key_of: impl Fn(&T) -> &[u8],
    ) -> BTreeMap<ShardId, Vec<T>> {
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        items.into_iter().for_each(|item| by_shard.entry(self.owner_of(key_of(&item))).or_default().push(item));
        by_shard
    }

    pub(crate) fn empty_keyspace(&self) -> Keyspace {
        let mut keyspace = Keyspace::default();
        keyspace.upgrade_release(self.release);
        keyspace
    }

    /// Returns a keyspace with copies of those of these keys that exist. Its time is 0, so nothing in it expires.
    pub(crate) fn gather(&mut self, keys: impl IntoIterator<Item = Key>) -> Result<Keyspace, Failure> {
        let (mut gathered, mut left_bytes) = (self.empty_keyspace(), self.budget.copied_bytes);
        for (shard, mut keys) in self.group_by_shard(keys, Key::as_bytes) {
            keys.sort_unstable();
            keys.dedup();
            let participant = self.participant(shard)?;
            keys.iter().for_each(|key| participant.slots.insert_key(key.as_bytes()));
            // A stage here shares its collections.
            let is_remote = participant.stage.local.is_none();
            let bytes_max =
                if is_remote { left_bytes.min(limits::PEER_RESPONSE_BYTES_MAX as u64 / 2) } else { u64::MAX };
            let reply = self.ask(shard, &StageRequest::Fetch { bytes_max, keys: keys.clone() })?;
            let StageReply::Fetched(values) = reply else { return Err(too_large_to_copy()) };
            for (key, value) in keys.iter().zip(values).filter_map(|(key, value)| Some((key, value?))) {
                left_bytes = left_bytes.saturating_sub(if is_remote { value.accounted_bytes() } else { 0 });
                let ExpiringValue { content, deadline } = value;
                gathered.store(match content {
                    KeyContent::Value(value) => StoredKeyValue::new(key, &value, Revision(0), deadline),
                    KeyContent::Collection(it) => StoredKeyValue::from_collection(key, it, Revision(0), deadline),
                });
            }
        }
        Ok(gathered)
    }

    fn participant(&mut self, shard: ShardId) -> Result<&mut Participant, Failure> {
        match self.participants.entry(shard) {
            Entry::Occupied(known) => Ok(known.into_mut()),
            Entry::Vacant(new) => {
                let stage = self.access.open(shard).map_err(|why| {
                    self.interruption = self.interruption.max(Some(why));
                    INTERRUPTED
                })?;
                self.now = self.now.max(stage.time);
                Ok(new.insert(Participant { stage, slots: SlotSet::default(), writes: Vec::new() }))
            }
        }
    }

    fn ask(&mut self, shard: ShardId, request: &StageRequest) -> Result<StageReply, Failure> {
        if let Some(stage) = &mut self.participant(shard)?.stage.local {
            return Ok(stage.handle(request));
        }
        let Some(left) = self.budget.round_trips.checked_sub(1) else {
            return Err(self.interrupt(Interruption::NeedsFullRun));
        };
        (self.budget.round_trips, self.round_trips) = (left, self.round_trips + 1);
        let reply = match self.interruption {
            Some(Interruption::StageLost) => Err(Interruption::StageLost),
            Some(_) | None => self.access.send(shard, request.to_bytes()),
        };
        let reply = reply.and_then(|bytes| StageReply::from_bytes(bytes).or(Err(Interruption::StageLost)));
        reply.map_err(|why| self.interrupt(why))
    }

    /// Notes why the running request has no result, unless there is a worse reason.
    pub(super) fn interrupt(&mut self, why: Interruption) -> Failure {
        self.interruption = self.interruption.max(Some(why));
        INTERRUPTED
    }
}

pub(super) fn too_large_to_copy() -> Failure {
    Failure::limit_exceeded(
        "it would copy more than twice value_bytes_max between shards; nothing was changed, \
         so give the keys a common {tag}, or raise that setting",
    )
}

impl fmt::Debug for CrossShardKeyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.participants.keys()).finish()
    }
}
