//! The participants of a batch, and what the batch has read and written on each.
//!
//! # Invariants
//!
//! 1. A shard's recorded writes, applied in order to the data that its workspace began with, give what the workspace has.
//! 2. Every slot that was read or written is recorded, even if the write was undone: a reply may depend on the slot.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use smallvec::SmallVec;
use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion, Revision, ShardId, Slot};
use steadfast_codec::{Decode, Encode, limits};

use super::mirror::Mirrors;
use super::workspace::{
    ExpiringValue, KeyOwnership, KeyPage, KeyRange, PartWrite, PartWriteResult, ShardShares, ShardTotals, Workspace,
    WorkspaceReply, WorkspaceRequest, WriteEffect,
};
use crate::commands::key::cursors::ShardScanCursors;
use crate::entry::meta::RestoreRefusal;
use crate::entry::modifiers::Idempotency;
use crate::entry::namespace::{NamespaceTable, NamespaceViolation};
use crate::entry::reply::WriteResult;
use crate::entry::request::WriteRequest;
use crate::entry::session::{EphemeralKey, SessionError, SessionId};
use crate::entry::two_phase::{CommitId, PartHeader, SlotSet};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::Keyspace;
use crate::keyspace::lookups::KeyLookups;
use crate::keyspace::stored::StoredKeyValue;
use crate::values::collection::KeyContent;

/// The failure of a call that could not reach its shard. Its kind is `Limit`, so that no script catches it.
const INTERRUPTED: Failure = Failure::from_static(FailureKind::Limit, "a shard could not be reached");

/// Most bytes that a request copies between shards. The length of a part has 32 bits.
const COPIED_BYTES_MAX: u64 = 1 << 30;

/// By how much the times of two shards may differ and still count as the same, so that with right clocks a key keeps
/// its exact deadline.
const CLOCK_TOLERANCE_MS: u64 = 50;

/// How the coordinator of cross-shard requests reaches the shards that they use. Its methods may block.
pub trait ParticipantClient: Send {
    fn owner_of(&self, slot: Slot) -> ShardId;

    /// Pauses a shard's writes and opens a private copy of it. After a success, it is not called again for that shard.
    fn open(&mut self, shard: ShardId) -> Result<WorkspaceHandle, Interruption>;

    /// Has [`Workspace::handle_encoded`] called on a shard's private copy that is on another node.
    fn send(&mut self, shard: ShardId, request: Bytes) -> Result<Bytes, Interruption>;
}

/// The coordinator's handle on the private copy of one shard, which is on this node or at the shard's leader.
#[derive(Debug)]
pub struct WorkspaceHandle {
    /// The shard's revision when it was copied.
    pub revision: Revision,
    /// The shard's time, as of which all writes run on the copy.
    pub time: LogTime,
    /// The shard's time when the batch began, within the bounds that the coordinator knows.
    pub time_at_start: RangeInclusive<LogTime>,
    /// `None`: the workspace is on another node.
    pub local: Option<Workspace>,
}

/// Why a request across shards could not run to its end. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interruption {
    /// The request fits its quotas only if it moves shares, which this batch may not do.
    MovesShares,
    /// The request has a script that needs more than a brief run.
    SlowScript,
    /// The request needs this shard, which granted no hold.
    Unavailable(ShardId),
    /// The request writes to a shard that follows another store. Its other shards may not do so yet, or any more.
    Following,
    /// A workspace on another node no longer answers, so no request of the batch may be committed.
    WorkspaceLost,
    /// The request has exceeded its [budget](steadfast_codec::budget) on some node, which has lost a workspace too.
    OverBudget,
}

/// Why a request across shards has no result. Its writes have been undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrossShardError {
    /// The request would exceed a limit of a namespace.
    OverLimit(NamespaceViolation),
    Interrupted(Interruption),
}

/// Why one step of a request across shards has failed, which ends the request.
pub(super) enum CrossShardStepError {
    /// The table of sessions has refused the step, and the request is answered with that refusal.
    Session(SessionError),
    OverLimit(NamespaceViolation),
    /// A workspace was not reached. [`CrossShardKeyspace::interruption`] says why.
    Interrupted,
}

/// Outside a call, a step fails with a [`Failure`] only when it is interrupted.
impl From<Failure> for CrossShardStepError {
    fn from(_interrupted: Failure) -> Self {
        Self::Interrupted
    }
}

/// One shard's share of a two-phase commit, which the shard logs when it prepares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPart {
    pub header: PartHeader,
    /// The encoded [`PartWrite`]s, in order.
    pub writes: Bytes,
    /// By how much the shard's accounted bytes grow.
    pub growth_bytes: i64,
    /// The accounted size of the largest key that grows; 0 if none does.
    pub grown_key_bytes: u64,
}

/// The keys of all shards as a batch of cross-shard requests sees them. It runs the requests on private copies of the
/// shards (workspaces), and records their writes.
pub struct CrossShardKeyspace {
    client: Box<dyn ParticipantClient>,
    cursors: Arc<ShardScanCursors>,
    release: ReleaseVersion,
    /// The latest time of the coordinator and of the workspaces.
    now: LogTime,
    participants: BTreeMap<ShardId, Participant>,
    /// The number of the newest savepoint. Each write is recorded with the savepoint that it follows.
    savepoint: u32,
    /// The savepoints that were not dropped before the newest began.
    open_savepoints: Vec<Weak<u32>>,
    written_bytes: usize,
    round_trips: usize,
    /// By how much the workspaces on this node may still grow together.
    room_bytes: i64,
    /// What the running request may still spend.
    pub(super) budget: TrafficBudget,
    /// The worst reason for which the running request was interrupted.
    pub(super) interruption: Option<Interruption>,
    /// The session that owns what the running request stores, and the keys that the request may have stored.
    pub(super) writing_for: Option<(SessionId, BTreeSet<Key>)>,
    /// What calls have looked up in copies of the keys of several shards.
    pub(super) copied_lookups: BTreeMap<ShardId, KeyLookups>,
    /// Set while scripts run.
    pub(super) mirrors: Option<Mirrors>,
    /// Whether the running request is one of the source that the cluster follows.
    pub(super) is_replay: bool,
    /// The cluster's namespaces, if requests may [pool](super::pooling) the shares of their quotas.
    pub(super) quotas: Option<Arc<NamespaceTable>>,
    pub(super) may_move_shares: bool,
}

/// A state to which a batch can roll back. Once it is dropped, the workspaces need not keep that state.
pub(crate) struct CrossShardSavepoint(Arc<u32>);

/// Limits on the traffic that one request causes between shards.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TrafficBudget {
    /// The number of messages to workspaces on other nodes.
    pub(super) round_trips: usize,
    /// The bytes of values that one call may fetch from other nodes, and that all calls may copy to other shards.
    pub(super) copied_bytes: u64,
}

/// A shard that a batch of cross-shard requests uses: its private copy, the slots that were read or written, and the
/// writes that were not rolled back.
struct Participant {
    workspace: WorkspaceHandle,
    slots: SlotSet,
    writes: Vec<RecordedWrite>,
    /// What the workspace was last told of [`CrossShardKeyspace::is_replay`].
    is_replay: bool,
}

/// A write that has changed a shard's private copy. The shard logs it at the two-phase commit, unless it is rolled back
/// before.
struct RecordedWrite {
    savepoint: u32,
    encoded: Bytes,
    effect: WriteEffect,
}

/// The client of an empty keyspace, which stands in while scripts own the real one.
struct PlaceholderClient;

impl ParticipantClient for PlaceholderClient {
    fn owner_of(&self, _slot: Slot) -> ShardId {
        ShardId::META
    }

    fn open(&mut self, _shard: ShardId) -> Result<WorkspaceHandle, Interruption> {
        Err(Interruption::WorkspaceLost)
    }

    fn send(&mut self, _shard: ShardId, _request: Bytes) -> Result<Bytes, Interruption> {
        Err(Interruption::WorkspaceLost)
    }
}

impl CrossShardKeyspace {
    /// Starts a batch of cross-shard requests that uses no shard yet. `cursors` are the `SCAN` cursors of all shards.
    pub fn new(
        client: Box<dyn ParticipantClient>,
        cursors: Arc<ShardScanCursors>,
        release: ReleaseVersion,
        now: LogTime,
    ) -> Self {
        let (participants, savepoint, written_bytes, round_trips, budget, interruption) = Default::default();
        Self {
            client,
            cursors,
            release,
            now,
            participants,
            savepoint,
            written_bytes,
            round_trips,
            open_savepoints: Vec::new(),
            room_bytes: i64::MAX,
            budget,
            interruption,
            writing_for: None,
            copied_lookups: BTreeMap::new(),
            mirrors: None,
            is_replay: false,
            quotas: None,
            may_move_shares: false,
        }
    }

    /// Has the workspaces on this node refuse calls that write while they have grown by more than `growth_max` together.
    #[must_use]
    pub fn with_growth_max(self, growth_max: u64) -> Self {
        Self { room_bytes: growth_max.try_into().unwrap_or(i64::MAX), ..self }
    }

    /// Lets a request use in one shard the room that it frees in another. `namespaces` are the cluster's.
    /// `may_move_shares`: nobody else moves shares until the batch has ended, or it is never committed.
    #[must_use]
    pub fn with_quotas(self, namespaces: Arc<NamespaceTable>, may_move_shares: bool) -> Self {
        let has_shares = namespaces.list().iter().any(|it| it.divided_quota_bytes().is_some());
        Self { quotas: has_shares.then_some(namespaces), may_move_shares, ..self }
    }

    /// Returns how much a request may copy between shards: what memory has room for, and always two values.
    pub(super) fn copied_bytes_max(&self, value_bytes_max: usize) -> u64 {
        let room_bytes = u64::try_from(self.room_bytes).unwrap_or(0).min(COPIED_BYTES_MAX);
        room_bytes.max(2 * value_bytes_max as u64)
    }

    /// Moves the keyspace out for scripts, which must own theirs. The caller puts it back.
    pub(super) fn take(&mut self) -> Self {
        let empty = Self::new(Box::new(PlaceholderClient), Arc::clone(&self.cursors), self.release, self.now);
        std::mem::replace(self, empty)
    }

    /// Returns the encoded size of all writes so far.
    pub fn written_bytes(&self) -> usize {
        self.written_bytes + self.mirrors.as_ref().map_or(0, Mirrors::written_bytes)
    }

    /// Returns how many messages went to shards' private copies on other nodes.
    pub fn round_trips(&self) -> usize {
        self.round_trips
    }

    /// Takes what the batch has looked up on this node, by shard.
    pub fn take_lookups(&mut self) -> BTreeMap<ShardId, KeyLookups> {
        let mut lookups = std::mem::take(&mut self.copied_lookups);
        for (shard, participant) in &mut self.participants {
            if let Some(workspace) = &mut participant.workspace.local {
                lookups.entry(*shard).or_default().extend(workspace.take_lookups());
            }
        }
        lookups
    }

    /// Returns, for each shard that was used, what it must log to prepare the two-phase commit `id`.
    pub fn into_parts(self, id: CommitId) -> Vec<(ShardId, ShardPart)> {
        let part = |Participant { workspace, slots, writes, is_replay: _ }| {
            let effects = || writes.iter().map(|write| write.effect);
            let encoded: Bytes = writes.iter().map(|write| &write.encoded[..]).collect::<Vec<_>>().concat().into();
            let header = PartHeader {
                id,
                release: self.release,
                time: workspace.time,
                revision_before: workspace.revision,
                revision_after: writes.last().map_or(workspace.revision, |write| write.effect.revision),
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
        self.client.owner_of(Slot::for_key_bytes(key))
    }

    pub(super) fn owner_of_slot(&self, slot: Slot) -> ShardId {
        self.client.owner_of(slot)
    }

    /// Returns the revision and the time that the private copy of `shard` has now.
    pub(super) fn revision_and_time(&self, shard: ShardId) -> (Revision, LogTime) {
        let Participant { workspace, writes, .. } = &self.participants[&shard];
        (writes.last().map_or(workspace.revision, |write| write.effect.revision), workspace.time)
    }

    /// Returns by how much the time of the shard `to` is ahead of the time of `from`. Both must be in use by this
    /// batch.
    pub(super) fn clock_offset_ms(&self, from: ShardId, to: ShardId) -> i64 {
        let [from, to] = [from, to].map(|shard| &self.participants[&shard].workspace.time_at_start);
        let gap_ms = to.start().max(from.start()).0.saturating_sub(to.end().min(from.end()).0);
        if gap_ms <= CLOCK_TOLERANCE_MS { 0 } else { to.start().0.wrapping_sub(from.start().0).cast_signed() }
    }

    pub(crate) fn savepoint(&mut self) -> CrossShardSavepoint {
        self.send_predicted_calls();
        self.savepoint += 1;
        let number = Arc::new(self.savepoint);
        self.open_savepoints.retain(|open| 0 < open.strong_count());
        self.open_savepoints.push(Arc::downgrade(&number));
        CrossShardSavepoint(number)
    }

    pub(crate) fn roll_back_to(&mut self, CrossShardSavepoint(number): CrossShardSavepoint) {
        let savepoint = *number;
        self.send_predicted_calls();
        let mut changed = Vec::new();
        for (shard, Participant { writes, .. }) in &mut self.participants {
            let kept = writes.partition_point(|write| write.savepoint < savepoint);
            changed.extend((kept < writes.len()).then_some(*shard));
            self.written_bytes -= writes.drain(kept..).map(|write| write.encoded.len()).sum::<usize>();
        }
        for shard in changed {
            // A rollback must not fail for lack of budget.
            self.budget.round_trips = self.budget.round_trips.saturating_add(1);
            if self.ask(shard, &WorkspaceRequest::RollBack { savepoint }).is_err() {
                self.interruption = Some(Interruption::WorkspaceLost);
            }
        }
    }

    /// Runs writes on a shard, until their replies exceed `reply_bytes_max` together.
    pub(super) fn run_writes(
        &mut self,
        shard: ShardId,
        mut writes: Vec<PartWrite>,
        reply_bytes_max: usize,
    ) -> Result<Vec<PartWriteResult>, Failure> {
        let slots = &mut self.participant(shard)?.slots;
        for write in &writes {
            match write {
                PartWrite::Request(request) if request.slot().is_none() => *slots = SlotSet::ALL,
                PartWrite::Request(request) => request.keys().for_each(|key| slots.insert_key(key)),
                PartWrite::Store { key, .. }
                | PartWrite::DeleteEphemeral(EphemeralKey { key, .. })
                | PartWrite::HandOver { key, .. } => {
                    slots.insert_key(key.as_bytes());
                }
                // The record's slot was noted when the record was looked for, and shares have none.
                PartWrite::Record(_) | PartWrite::MoveShares { .. } => {}
                PartWrite::Owned { .. } => unreachable!("writes get their owner below"),
            }
        }
        if let Some((session, keys)) = &mut self.writing_for {
            writes = writes.into_iter().map(|write| write.owned_by(*session, keys)).collect();
        }
        let savepoint = self.savepoint;
        let request = WorkspaceRequest::Run { savepoint, reply_bytes_max: reply_bytes_max as u64, writes };
        let (WorkspaceReply::Ran(outcomes), WorkspaceRequest::Run { writes, .. }) =
            (self.ask(shard, &request)?, request)
        else {
            return Err(self.interrupt(Interruption::WorkspaceLost));
        };
        for (write, outcome) in writes.iter().zip(&outcomes) {
            if let PartWriteResult::Ran { effect: Some(effect), .. } = *outcome {
                let encoded = write.to_bytes();
                self.written_bytes += encoded.len();
                self.participant(shard)?.writes.push(RecordedWrite { savepoint, encoded, effect });
            }
        }
        // As one call's failure, this refusal would divide a transaction.
        let is_refusal = |it: &PartWriteResult| matches!(it, PartWriteResult::Failed(why) if *why == Failure::from(RestoreRefusal::Following));
        if outcomes.iter().any(is_refusal) {
            return Err(self.interrupt(Interruption::Following));
        }
        Ok(outcomes)
    }

    /// Runs a request whose keys are all on `shard`.
    pub(super) fn run_on_shard(
        &mut self,
        shard: ShardId,
        request: WriteRequest,
    ) -> Result<WriteResult, CrossShardStepError> {
        match self.run_writes(shard, vec![PartWrite::Request(request)], usize::MAX)?.pop() {
            Some(PartWriteResult::Ran { result, .. }) => Ok(result),
            Some(PartWriteResult::OverLimit(violation)) => Err(CrossShardStepError::OverLimit(violation)),
            Some(PartWriteResult::Failed(_)) | None => Err(self.interrupt(Interruption::WorkspaceLost).into()),
        }
    }

    /// Runs a request without commands on `shard`, and returns whether its conditions and its lock's fencing token
    /// hold.
    pub(super) fn check_on_shard(&mut self, shard: ShardId, check: WriteRequest) -> Result<bool, CrossShardStepError> {
        match self.run_on_shard(shard, check) {
            Err(CrossShardStepError::OverLimit(_)) => Ok(false),
            result => Ok(matches!(result?, WriteResult::Executed { succeeded: true, .. })),
        }
    }

    pub(crate) fn list(&mut self, shard: ShardId, range: KeyRange) -> Result<KeyPage, Failure> {
        self.participant(shard)?.slots = SlotSet::ALL;
        let reply = self.ask(shard, &WorkspaceRequest::List(range))?;
        if let WorkspaceReply::Listed(page) = reply {
            Ok(page)
        } else {
            Err(self.interrupt(Interruption::WorkspaceLost))
        }
    }

    pub(crate) fn totals(&mut self, shard: ShardId) -> Result<ShardTotals, Failure> {
        self.participant(shard)?.slots = SlotSet::ALL;
        let reply = self.ask(shard, &WorkspaceRequest::Totals)?;
        if let WorkspaceReply::Totals(totals) = reply {
            Ok(totals)
        } else {
            Err(self.interrupt(Interruption::WorkspaceLost))
        }
    }

    /// Returns for each database how many of the shard's hashes have expiring fields.
    pub(crate) fn count_expiring_hashes(&mut self, shard: ShardId) -> Result<Vec<u64>, Failure> {
        self.participant(shard)?.slots = SlotSet::ALL;
        let reply = self.ask(shard, &WorkspaceRequest::ExpiringHashes)?;
        if let WorkspaceReply::ExpiringHashes(counts) = reply {
            Ok(counts)
        } else {
            Err(self.interrupt(Interruption::WorkspaceLost))
        }
    }

    pub(super) fn shares(&mut self, shard: ShardId) -> Result<ShardShares, Failure> {
        let reply = self.ask(shard, &WorkspaceRequest::Shares)?;
        if let WorkspaceReply::Shares(shares) = reply {
            Ok(shares)
        } else {
            Err(self.interrupt(Interruption::WorkspaceLost))
        }
    }

    /// Returns the shards that the batch has used so far.
    pub(super) fn used_shards(&self) -> impl Iterator<Item = ShardId> {
        self.participants.keys().copied()
    }

    /// Returns the accounted bytes of these databases in the workspaces on this node.
    pub(crate) fn local_bytes_of(&mut self, dbs: [Database; 2]) -> Result<u64, Failure> {
        let mut bytes = 0;
        for shard in Arc::clone(&self.cursors).shards() {
            bytes += self.participant(*shard)?.workspace.local.as_ref().map_or(0, |it| it.keyspace.bytes_of(dbs));
        }
        Ok(bytes)
    }

    pub(super) fn ownerships(
        &mut self,
        keys: impl IntoIterator<Item = Key>,
    ) -> Result<BTreeMap<Key, KeyOwnership>, Failure> {
        let mut found = BTreeMap::new();
        for (shard, keys) in self.group_by_shard(keys, Key::as_bytes) {
            let slots = &mut self.participant(shard)?.slots;
            keys.iter().for_each(|key| slots.insert_key(key.as_bytes()));
            let WorkspaceReply::Ownerships(ownerships) =
                self.ask(shard, &WorkspaceRequest::Ownerships(keys.clone()))?
            else {
                return Err(self.interrupt(Interruption::WorkspaceLost));
            };
            found.extend(keys.into_iter().zip(ownerships));
        }
        Ok(found)
    }

    /// Returns the result that an idempotency key dictates: the recorded one, or a refusal. `None`: the request must run.
    pub(super) fn recorded_result(&mut self, slot: Slot, key: Idempotency) -> Result<Option<WriteResult>, Failure> {
        let shard = self.owner_of_slot(slot);
        self.participant(shard)?.slots.insert(slot);
        let reply = self.ask(shard, &WorkspaceRequest::FindRecord(key))?;
        if let WorkspaceReply::Record(record) = reply {
            Ok(record.map(|record| record.result_for_coordinator()))
        } else if let WorkspaceReply::Refused(error) = reply {
            Ok(Some(WriteResult::refused(error)))
        } else {
            Err(self.interrupt(Interruption::WorkspaceLost))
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

    /// Copies those of `keys` that exist from their shards into a new keyspace, whose time is 0 so that nothing
    /// expires.
    pub(crate) fn gather(&mut self, keys: impl IntoIterator<Item = Key>) -> Result<Keyspace, Failure> {
        let (mut gathered, mut left_bytes) = (self.empty_keyspace(), self.budget.copied_bytes);
        for (shard, mut keys) in self.group_by_shard(keys, Key::as_bytes) {
            keys.sort_unstable();
            keys.dedup();
            let participant = self.participant(shard)?;
            keys.iter().for_each(|key| participant.slots.insert_key(key.as_bytes()));
            // A workspace here shares its collections.
            let is_remote = participant.workspace.local.is_none();
            let bytes_max =
                if is_remote { left_bytes.min(limits::PEER_RESPONSE_BYTES_MAX as u64 / 2) } else { u64::MAX };
            let reply = self.ask(shard, &WorkspaceRequest::Fetch { bytes_max, keys: keys.clone() })?;
            let WorkspaceReply::Fetched(values) = reply else { return Err(too_large_to_copy()) };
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
                let workspace = self.client.open(shard).map_err(|why| {
                    self.interruption = self.interruption.max(Some(why));
                    INTERRUPTED
                })?;
                self.now = self.now.max(workspace.time);
                Ok(new.insert(Participant {
                    workspace,
                    slots: SlotSet::default(),
                    writes: Vec::new(),
                    is_replay: false,
                }))
            }
        }
    }

    pub(super) fn is_remote(&mut self, shard: ShardId) -> Result<bool, Failure> {
        Ok(self.participant(shard)?.workspace.local.is_none())
    }

    pub(super) fn ask(&mut self, shard: ShardId, request: &WorkspaceRequest) -> Result<WorkspaceReply, Failure> {
        let is_replay = self.is_replay;
        if std::mem::replace(&mut self.participant(shard)?.is_replay, is_replay) != is_replay {
            self.budget.round_trips = self.budget.round_trips.saturating_add(1);
            self.ask(shard, &WorkspaceRequest::SetReplay(is_replay))?;
        }
        self.send_predicted_calls_to(shard);
        if let Some(mirrors) = &mut self.mirrors {
            mirrors.forget_if_outdated_by(shard, request);
        }
        let open: SmallVec<u32, 8> = self.open_savepoints.iter().filter_map(|open| Some(*open.upgrade()?)).collect();
        let mut room_bytes = self.room_bytes;
        if let Some(workspace) = &mut self.participant(shard)?.workspace.local {
            workspace.keep_savepoints(&open);
            let reply = workspace.handle_within(request, &mut room_bytes);
            self.room_bytes = room_bytes;
            return Ok(reply);
        }
        let Some(left) = self.budget.round_trips.checked_sub(1) else {
            return Err(self.interrupt(Interruption::SlowScript));
        };
        (self.budget.round_trips, self.round_trips) = (left, self.round_trips + 1);
        let request =
            WorkspaceRequest::WithOpenSavepoints { open: open.into_vec(), request: request.to_bytes() }.to_bytes();
        let reply = match self.interruption {
            Some(lost @ (Interruption::WorkspaceLost | Interruption::OverBudget)) => Err(lost),
            Some(_) | None => self.client.send(shard, request),
        };
        let reply = reply.and_then(|bytes| WorkspaceReply::from_bytes(bytes).or(Err(Interruption::WorkspaceLost)));
        let reply = reply
            .and_then(|it| if let WorkspaceReply::OverBudget = it { Err(Interruption::OverBudget) } else { Ok(it) });
        reply.map_err(|why| self.interrupt(why))
    }

    /// Notes why the running request is interrupted, unless a worse reason is known. Returns the failure of its call.
    pub(super) fn interrupt(&mut self, why: Interruption) -> Failure {
        self.interruption = self.interruption.max(Some(why));
        INTERRUPTED
    }
}

pub(super) fn too_large_to_copy() -> Failure {
    Failure::limit_exceeded(
        "it would copy more between shards than memory has room for; nothing was changed, \
         so give the keys a common {tag}",
    )
}

impl fmt::Debug for CrossShardKeyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.participants.keys()).finish()
    }
}
