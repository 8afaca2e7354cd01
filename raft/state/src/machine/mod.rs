//! A shard's state machine.
//!
//! ```text
//!   entry --> apply --> replies, changed keys        get <-- key
//!               |                                     |
//!               v                                     v
//!   +---------------------------------------------------------+
//!   | keyspace   keys, values, deadlines, time, count         |     clone: a view in O(1)
//!   | slots  epoch                                            |     content: the same as a stream
//!   | meta       the cluster's map, in shard 0                |     of bytes
//!   +---------------------------------------------------------+
//! ```
//!
//! [`ShardStateMachine::apply_entry`] is the only way to change its data. It depends only on its arguments, changes only the
//! state and iterates over nothing unordered, so replicas that apply the same entries in the same order are equal
//! (invariant 3 of the design). Every input to a result is in the entry or in the state (decision 2). What commands do
//! to keys is in [`crate::commands`].
//!
//! # Invariants
//!
//! 1. `now` is the greatest stamp of any applied entry; it never decreases.
//! 2. Keys of slots that the shard does not own, or that are locked, are neither read nor changed.
//! 3. The shard's rules are those of the latest release that an applied request has named, and of 0.2 until then.
//! 4. A sealed shard owns no slot, and no later entry changes it.

use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion, Revision, Slot, SlotMapEpoch};

use self::direct::DirectCommits;
use self::locks::PartId;
use self::meta::ClusterMap;
use self::two_phase::TwoPhaseState;
use self::uploads::StagedUploads;
use crate::commands::cross_shard::workspace::Workspace;
use crate::commands::paged::PagedReply;
use crate::commands::{self, ReadAttempt};
use crate::context::CommandContext;
use crate::entry::call::RedisCall;
use crate::entry::eviction::EvictionPolicy;
use crate::entry::meta::{MetaCommand, Seal, ShardRecord};
use crate::entry::modifiers::IdempotencyRecord;
use crate::entry::reply::{LogCommandReply, LogCommandResult, WriteResult};
use crate::entry::request::{KeyCommand, Upload, UploadStep, WriteRequest};
use crate::entry::session::{self, SessionError, SessionQuery, SessionResult};
use crate::entry::tag::TaggedCommand;
use crate::entry::{LogCommand, TimestampedLogCommands};
use crate::idempotency::{IdempotencyTable, rejoin_after_replay};
use crate::keyspace::access_stats::key_hash;
use crate::keyspace::lookups::{KeyLookups, LookupKind};
use crate::keyspace::namespaces::ShardNamespaces;
pub use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::{AppliedKeyChanges, Keyspace};
use crate::relocation::{RelocationCursor, RelocationStep, Relocator};
use crate::rules::Rule;
use crate::sessions::SessionTable;

pub mod changes;
pub mod content;
mod cost;
mod direct;
pub mod draft;
pub mod effects;
pub mod locks;
pub mod meta;
pub mod recovery;
pub mod release;
mod restore;
mod two_phase;
mod uploads;

const FOLLOWING_TICK_MS: u64 = 500;

/// The contents of one shard: a pure function of its log.
///
/// A clone is a point-in-time view, made in O(1). While it lives, the state copies the parts that it changes, so drop
/// it soon.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardStateMachine {
    keyspace: Keyspace,
    /// Ascending, non-empty, non-adjacent ranges.
    slots: Arc<[RangeInclusive<Slot>]>,
    epoch: SlotMapEpoch,
    /// The cluster map. Outside the meta shard it has only namespaces and the restore cordon.
    meta: Arc<ClusterMap>,
    uploads: StagedUploads,
    two_phase: TwoPhaseState,
    direct: DirectCommits,
    seal: Option<Seal>,
    message_count: u64,
    /// Counts the clones.
    copies: Arc<()>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplyOutcome {
    /// The replies to the entry's commands, in order.
    pub replies: Vec<LogCommandReply>,
    pub changes: AppliedKeyChanges,
}

/// What a command would add if it were applied now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryGrowth {
    /// By how much [`ShardStateMachine::bytes`] would grow.
    pub bytes: u64,
    /// How much of that is charged for deadlines.
    pub deadline_bytes: u64,
    /// The accounted size of the largest key that the command would write, if none of its keys is as large now; else 0.
    pub key_bytes: u64,
}

/// Why a shard does not serve a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SlotUnavailable {
    #[error("the slot belongs to another shard, as of epoch {epoch} of the slot map")]
    NotOwner {
        /// The version of the slot map that the shard knows. 0: it owns nothing yet.
        epoch: SlotMapEpoch,
    },
    #[error("a commit across shards has locked the slot")]
    Locked,
}

impl ShardStateMachine {
    /// Returns the state with another keyspace, to test what snapshots hold of a keyspace.
    pub fn with_keyspace(self, keyspace: Keyspace) -> Self {
        Self { keyspace, ..self }
    }

    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Whether a clone of the state is alive, which keeps what writes replace in memory.
    pub fn has_views(&self) -> bool {
        1 < Arc::strong_count(&self.slots)
    }

    /// Whether one of the views is a clone, beside which a write copies a leaf of the tree.
    pub fn has_clones(&self) -> bool {
        1 < Arc::strong_count(&self.copies)
    }

    /// Offers the next blocks of the shard's memory to be moved. The state stays equal to what it was.
    pub fn relocate(&mut self, cursor: &mut RelocationCursor, relocator: &mut dyn Relocator) -> RelocationStep {
        if self.has_clones() { RelocationStep::Shared } else { self.keyspace.relocate(cursor, relocator) }
    }

    /// Returns an empty state that counts as a view of this one, for whoever keeps its old values alive in another way.
    pub fn view_marker(&self) -> Self {
        Self { slots: Arc::clone(&self.slots), ..Self::default() }
    }

    /// Returns how many messages the shard's scripts and transactions have published.
    pub fn message_count(&self) -> u64 {
        self.message_count
    }

    /// Counts the messages of an entry that was just applied, and had these replies.
    pub fn count_messages(&mut self, tags: &[TaggedCommand], replies: &[LogCommandReply]) {
        self.message_count += tags.iter().map(|it| it.message_count(replies)).sum::<u64>();
    }

    /// Returns what has ended the shard, if it was split or merged.
    pub fn seal(&self) -> Option<Seal> {
        self.seal
    }

    /// Whether the shard began as the child of a split or merge.
    pub fn has_parents(&self) -> bool {
        ShardRecord::FIRST_EPOCH < self.epoch
    }

    /// Brings the keys of an entry into the processor's cache.
    pub fn prefetch(&self, entry: &TimestampedLogCommands) {
        let commands = entry.commands.iter().filter_map(LogCommand::as_write_request).flat_map(|it| &it.commands);
        self.keyspace.prefetch_for_writes(commands.filter_map(KeyCommand::first_sort_key));
    }

    /// Does what [`Self::apply_entry`] does, for a caller that feeds no change stream.
    pub fn apply(&mut self, entry: &TimestampedLogCommands) -> ApplyOutcome {
        self.apply_entry(entry, None)
    }

    /// Applies one committed entry, whose commands have passed [`LogCommand::check_supported`].
    ///
    /// `marked_revision` changes no result. If a change stream's last mark had that revision, the outcome also has the
    /// [earlier versions](AppliedKeyChanges::earlier_versions) that the stream needs.
    pub fn apply_entry(&mut self, entry: &TimestampedLogCommands, marked_revision: Option<Revision>) -> ApplyOutcome {
        // The children of a split or merge have started from this state, so they would lack any later change.
        if self.seal.is_some() {
            let replies = entry.commands.iter().map(|command| self.reply_with(self.refusal_of_sealed(command)));
            return ApplyOutcome { replies: replies.collect(), ..ApplyOutcome::default() };
        }

        let earliest_time = self.now().max(entry.stamp);
        let release_before = self.keyspace.release();
        let requests = entry.commands.iter().filter_map(LogCommand::as_write_request);
        let mut changes = AppliedKeyChanges::with_capacity(requests.map(|it| it.commands.len()).sum());
        changes.marked_revision = marked_revision;

        // Advance the time first. It comes from the entry, so all replicas agree on which keys the commands find
        // expired.
        self.keyspace.advance_time_and_expire_keys(entry.stamp, entry.expired_max, &mut changes);
        self.uploads.remove_expired(self.now());

        // Run the commands in order. That ends the prepared parts which they finish, so look at those beforehand.
        let revision_before = self.revision_before_writes_of(entry);
        let unlocks_slots = entry.commands.iter().filter_map(LogCommand::finished_part).any(|id| self.is_prepared(id));
        let replies = entry.commands.iter().map(|command| self.apply_command(command, &mut changes)).collect();

        // Expiry stops at a locked key, and a hot slot may be locked at the start of nearly every entry. So try again.
        if unlocks_slots {
            self.keyspace.advance_time_and_expire_keys(entry.stamp, entry.expired_max, &mut changes);
        }

        // Evict as much as the leader has asked for, sparing what this entry wrote. A restore must keep all its keys.
        if let Some(eviction) = entry.eviction.as_ref().filter(|_| !self.restore_cordon().is_up()) {
            self.keyspace.record_accesses_and_evict(eviction, revision_before, &mut changes);
        }

        debug_assert!(earliest_time <= self.now(), "the time follows the stamps, and never goes back (invariant 1)");
        debug_assert!(release_before <= self.keyspace.release(), "the rules never go back (invariant 3)");
        debug_assert_eq!(changes.keys.last().and_then(|key| self.keyspace.broken_invariant_of(key)), None);
        ApplyOutcome { replies, changes }
    }

    /// Returns the highest revision that none of an entry's writes has. The writes of a prepared part got theirs when
    /// the part was prepared, so they lie below the shard's present revision.
    fn revision_before_writes_of(&self, entry: &TimestampedLogCommands) -> Revision {
        let coordinated =
            self.part_applied_by(entry).filter(|part| Rule::EvictionSparesPreparedWrites.holds_in(part.release));
        let finished = entry.commands.iter().filter_map(LogCommand::finished_part);
        let direct = finished.filter(|id| matches!(id, PartId::Direct(_))).filter_map(|id| self.revision_before(id));
        direct.fold(coordinated.map_or(self.revision(), |part| part.revision_before), Revision::min)
    }

    pub fn get(&self, key: &Key) -> Result<Option<&StoredKeyValue>, SlotUnavailable> {
        self.check_owned([key.as_bytes()])?;
        if self.keyspace.is_locked(key.as_bytes()) { Err(SlotUnavailable::Locked) } else { Ok(self.keyspace.get(key)) }
    }

    /// Notes that a client has read a key by [`Self::get`].
    pub fn note_read(&self, lookups: &KeyLookups, key: &Key, is_found: bool) {
        self.keyspace.note_lookup(lookups, key.sort_key(), LookupKind::Read, is_found);
    }

    /// Runs read-only calls at the leader's time `now`, and returns as many results as fit.
    pub fn run_reads(
        &self,
        calls: &[RedisCall],
        now: LogTime,
        context: CommandContext,
        lookups: &KeyLookups,
    ) -> Result<ReadAttempt, SlotUnavailable> {
        // The check hashes each key, which a shard with all slots and no locks can spare itself.
        if self.seal.is_some() || !self.owns_all_slots() || self.keyspace.has_locks() {
            calls.iter().try_for_each(|call| self.check_call_available(call))?;
        }
        Ok(commands::run_read_calls(calls, &self.keyspace, now, context, lookups))
    }

    /// Reads sessions or locks at the leader's time `now`. They are unavailable while a commit across shards, which may
    /// be ending a session, has locked their slot.
    pub fn read_sessions(
        &self,
        query: &SessionQuery,
        now: LogTime,
    ) -> Result<Result<SessionResult, SessionError>, SlotUnavailable> {
        self.get(session::routing_key())?;
        Ok(self.sessions().answer(query, now))
    }

    /// Runs a read whose reply is taken a page at a time. The inner error is that of [`ReadAttempt`].
    pub fn open_reply(
        &self,
        call: &RedisCall,
        now: LogTime,
        context: CommandContext,
    ) -> Result<Result<PagedReply, LogTime>, SlotUnavailable> {
        self.check_call_available(call)?;
        Ok(PagedReply::open(call, &self.keyspace, now, context))
    }

    /// Checks that the shard can list its keys: it has its slots, and no commit across shards has locked any.
    pub fn check_listable(&self) -> Result<(), SlotUnavailable> {
        if self.epoch == SlotMapEpoch(0) || self.seal.is_some() {
            return Err(SlotUnavailable::NotOwner { epoch: self.epoch });
        }
        if self.has_locks() { Err(SlotUnavailable::Locked) } else { Ok(()) }
    }

    /// Returns a copy of the keyspace as of `time`, on which requests across shards run.
    pub fn workspace(&self, time: LogTime, release: ReleaseVersion) -> Workspace {
        Workspace::new(self.keyspace.clone(), time, release)
    }

    /// Returns the stored keys of `db` with `prefix`, from `from` upwards, except those that another shard owns. A
    /// skipped key yields `None`, so that the caller can bound the work.
    pub fn scan(
        &self,
        db: Database,
        prefix: &[u8],
        from: &[u8],
    ) -> impl Iterator<Item = (&[u8], Option<&StoredKeyValue>)> {
        self.keyspace.iter_prefix(db, prefix, from).map(|stored| {
            let is_here = stored.is_listed_at(self.now()) && self.owns_slot(Slot::for_key_bytes(stored.key()));
            (stored.key(), is_here.then_some(stored))
        })
    }

    /// Visits a bounded number of keys from the sort key `from` upwards, calling `see` with each existing key's accounted size and
    /// use count. Returns where to resume.
    pub fn visit_key_sizes(
        &self,
        from: &[u8],
        visits: usize,
        mut see: impl FnMut(&StoredKeyValue, u64, u8),
    ) -> Option<Vec<u8>> {
        let uses = self.keyspace.access_stats();
        for (looked, stored) in self.keyspace.iter_from(from).enumerate() {
            if looked == visits {
                return Some(stored.sort_key().to_vec());
            }
            if stored.exists_at(self.now()) {
                see(stored, self.keyspace.accounted_bytes(stored), uses.estimate(key_hash(stored.key())));
            }
        }
        None
    }

    /// Returns the shard's time: the greatest stamp of any applied entry.
    pub fn now(&self) -> LogTime {
        self.keyspace.now()
    }

    /// Returns the count of mutations applied.
    pub fn revision(&self) -> Revision {
        self.keyspace.revision()
    }

    /// Returns the version of the cluster map that assigned the shard its slots. 0: none has yet.
    pub fn epoch(&self) -> SlotMapEpoch {
        self.epoch
    }

    /// Returns the cluster map. Outside shard 0 it has only namespaces and the cordon that blocks writes in a restore.
    pub fn cluster_map(&self) -> &Arc<ClusterMap> {
        &self.meta
    }

    pub fn slots(&self) -> &[RangeInclusive<Slot>] {
        &self.slots
    }

    pub fn owns_slot(&self, slot: Slot) -> bool {
        let at = self.slots.partition_point(|range| *range.end() < slot);
        self.seal.is_none() && self.slots.get(at).is_some_and(|range| range.contains(&slot))
    }

    pub fn owns_all_slots(&self) -> bool {
        self.slots.iter().map(Slot::count_in).sum::<u64>() == u64::from(Slot::COUNT)
    }

    /// Returns the number of keys, including expired ones not yet removed.
    pub fn key_count(&self) -> u64 {
        self.keyspace.len() as u64
    }

    pub fn expiring_key_count(&self) -> u64 {
        self.keyspace.expiring_len() as u64
    }

    /// Returns the keys' accounted bytes, including keys not yet removed.
    pub fn bytes(&self) -> u64 {
        self.keyspace.bytes()
    }

    /// Returns the part of [`Self::bytes`] that is charged for deadlines.
    pub fn deadline_bytes(&self) -> u64 {
        self.keyspace.deadline_bytes()
    }

    /// Returns how many bytes the cluster's `policy` can evict, and so by how much the shard may grow on a full node.
    pub fn evictable_bytes(&self, policy: EvictionPolicy) -> u64 {
        self.keyspace.evictable_bytes(policy)
    }

    /// The same for the time when the cluster follows no other store. Until then it evicts nothing.
    pub fn evictable_bytes_once_promoted(&self, policy: EvictionPolicy) -> u64 {
        self.keyspace.evictable_bytes_once_promoted(policy)
    }

    /// Returns some of the keys that the cluster's `policy` may evict.
    pub fn sample_evictable(&self, policy: EvictionPolicy) -> Vec<&StoredKeyValue> {
        self.keyspace.sample_evictable(policy)
    }

    pub fn sessions(&self) -> &SessionTable {
        &self.keyspace.sessions
    }

    pub fn idempotency(&self) -> &IdempotencyTable {
        &self.keyspace.idempotency
    }

    pub fn namespaces(&self) -> &ShardNamespaces {
        self.keyspace.namespaces()
    }

    /// Whether the conditions of a request hold now.
    pub fn conditions_hold(&self, request: &WriteRequest) -> bool {
        request.conditions_hold(&self.keyspace)
    }

    /// Returns the earliest deadline of any stored key or partly logged request. It has passed if some await removal.
    pub fn next_deadline(&self) -> Option<LogTime> {
        let deadlines = self.keyspace.next_deadline().into_iter().chain(self.uploads.next_deadline());
        deadlines.min().filter(|_| self.seal.is_none())
    }

    /// Returns when an entry should be logged for the sake of [`Self::next_deadline`]. A shard that follows another store
    /// removes nothing, and only keeps its time current for stale reads.
    pub fn next_expiry_entry(&self) -> Option<LogTime> {
        let earliest = if self.keyspace.is_following() { self.now().0.saturating_add(FOLLOWING_TICK_MS) } else { 0 };
        self.next_deadline().map(|due| due.max(LogTime(earliest)))
    }

    pub fn has_expired_keys(&self) -> bool {
        self.next_deadline().is_some_and(|deadline| deadline <= self.now())
    }

    fn apply_command(&mut self, command: &LogCommand, changes: &mut AppliedKeyChanges) -> LogCommandReply {
        let result = match command {
            // An earlier command of the same entry may have sealed the shard.
            _ if self.seal.is_some() => self.refusal_of_sealed(command),
            // A commit across shards has run on the present values, so they must stay until it is finished.
            _ if self.is_blocked(command) => LogCommandResult::Locked,
            // Participants may still ask for the decisions.
            LogCommand::Meta(command) if command.as_seal().is_some() && !self.direct_decisions().is_empty() => {
                LogCommandResult::Locked
            }
            LogCommand::Write(request) => return self.apply_write(request, changes),
            LogCommand::TwoPhase(step) => {
                LogCommandResult::TwoPhase { is_accepted: self.apply_two_phase_step(step, changes) }
            }
            LogCommand::OwnSlots { slots, epoch } => self.assign_slots(slots, *epoch),
            LogCommand::Meta(command) => self
                .admit_meta_command(command)
                .map_or_else(LogCommandResult::Restore, |it| self.apply_meta_command(it)),
        };
        self.reply_with(result)
    }

    fn refusal_of_sealed(&self, command: &LogCommand) -> LogCommandResult {
        match command {
            LogCommand::Write(_) => LogCommandResult::WrongShard { epoch: self.epoch },
            LogCommand::TwoPhase(_) => LogCommandResult::TwoPhase { is_accepted: false },
            LogCommand::OwnSlots { .. } | LogCommand::Meta(_) => LogCommandResult::Locked,
        }
    }

    fn reply_with(&self, result: LogCommandResult) -> LogCommandReply {
        LogCommandReply { result, applied: self.revision(), log_time: self.now() }
    }

    fn apply_write(&mut self, request: &WriteRequest, changes: &mut AppliedKeyChanges) -> LogCommandReply {
        debug_assert!(self.seal.is_none(), "a sealed shard runs no write (invariant 4)");
        debug_assert!(!self.is_write_blocked(request), "no write runs on a locked slot (invariant 2)");

        // A request that exceeds an entry is logged in pieces. The step that commits them comes back here with the
        // whole.
        if let Some((upload, step)) = request.upload.as_deref() {
            return self.apply_upload_step(*upload, step, changes);
        }

        // A new release's rules begin at an entry, so that all replicas change over at the same point.
        if let Some(release) = request.release() {
            self.keyspace.upgrade_release(release);
        } else if !self.keyspace.follows(Rule::ExtendedKeys) && request.has_extended_key() {
            // Such a request names no release, and no earlier snapshot format holds such a key.
            self.keyspace.upgrade_release(Rule::ExtendedKeys.release());
        }

        // The router went by its copy of the slot map, which may be outdated. Only the state knows what it owns.
        if !self.owns_keys(request.keys()) {
            return self.reply_with(LogCommandResult::WrongShard { epoch: self.epoch });
        }

        // A client's repeat gets the recorded reply. A request for a lock is checked anew: the lock may have passed on.
        if let Some(reply) = self.replay_or_refuse(request) {
            let rejoin = request.as_session_command().and_then(|command| rejoin_after_replay(command, &reply));
            return rejoin.map_or(reply, |rejoin| self.apply_write(&rejoin, changes));
        }

        // This shard's share of a commit across shards prepares or decides that commit.
        if let Some(role) = &request.modifiers().direct {
            let result = self.apply_direct_share(request, role, changes);
            return self.reply_with(result);
        }

        // The usual case: check the conditions, and run the commands.
        let revision_before = self.revision();
        let result = match commands::request::execute(request, &mut self.keyspace, changes) {
            Ok(result) => result,
            Err(violation) => return self.reply_with(LogCommandResult::OverLimit(violation.into())),
        };

        // The record for repeats is part of the same entry, so no replica has the write without it.
        if let Some(modifiers) = &request.modifiers {
            let record = self.idempotency_record(request, &result, revision_before);
            record.iter().chain(&modifiers.record).for_each(|record| self.keyspace.idempotency.put(record));
        }
        self.reply_with(LogCommandResult::Write(result))
    }

    /// Returns the reply to a request that must not run: its idempotency key is known, or a backup is being restored.
    fn replay_or_refuse(&self, request: &WriteRequest) -> Option<LogCommandReply> {
        let refusal = || self.check_restore_cordon(request).err().map(LogCommandResult::Restore);
        self.replay(request).or_else(|| Some(self.reply_with(refusal()?)))
    }

    fn replay(&self, request: &WriteRequest) -> Option<LogCommandReply> {
        let key = self.keyspace.idempotency.key_of(request, self.now())?;
        let found = self.keyspace.idempotency.find(&key, self.now());
        Some(match found.transpose()? {
            Ok(record) => {
                let result = LogCommandResult::Write(record.result());
                LogCommandReply { result, applied: record.revision, log_time: record.log_time }
            }
            Err(error) => self.reply_with(LogCommandResult::Write(WriteResult::refused(error))),
        })
    }

    /// Returns what to keep under the idempotency key of a request that has just run, from the revision `before`.
    fn idempotency_record(
        &self,
        request: &WriteRequest,
        result: &WriteResult,
        before: Revision,
    ) -> Option<IdempotencyRecord> {
        let key = self.keyspace.idempotency.key_of(request, self.now())?;
        let after = (self.revision(), self.now(), self.keyspace.release());
        IdempotencyRecord::of(key, request, result, before < self.revision(), after)
    }

    fn apply_upload_step(
        &mut self,
        Upload { id, slot }: Upload,
        step: &UploadStep,
        changes: &mut AppliedKeyChanges,
    ) -> LogCommandReply {
        let done = LogCommandResult::Write(WriteResult::executed([]));
        let result = match step {
            _ if !self.owns_slot(slot) => LogCommandResult::WrongShard { epoch: self.epoch },
            UploadStep::Piece(piece) => {
                if self.uploads.stage(id, piece, self.now()) {
                    done
                } else {
                    LogCommandResult::NoUpload
                }
            }
            UploadStep::Commit { .. } => {
                let request = self.uploads.request(id);
                self.uploads.remove(id);
                let Some(request) = request else { return self.reply_with(LogCommandResult::NoUpload) };
                return self.apply_write(&request, changes);
            }
            UploadStep::Discard => {
                self.uploads.remove(id);
                done
            }
        };
        self.reply_with(result)
    }

    fn check_call_available(&self, call: &RedisCall) -> Result<(), SlotUnavailable> {
        self.check_owned(call.keys())?;
        if call.is_locked_in(&self.keyspace) { Err(SlotUnavailable::Locked) } else { Ok(()) }
    }

    fn check_owned<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) -> Result<(), SlotUnavailable> {
        if self.owns_keys(keys.into_iter()) { Ok(()) } else { Err(SlotUnavailable::NotOwner { epoch: self.epoch }) }
    }

    fn owns_keys<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
        self.seal.is_none() && (self.owns_all_slots() || keys.all(|key| self.owns_slot(Slot::for_key_bytes(key))))
    }

    fn assign_slots(&mut self, slots: &[RangeInclusive<Slot>], epoch: SlotMapEpoch) -> LogCommandResult {
        if self.epoch < epoch {
            self.epoch = epoch;
            self.slots = slots.into();
        }
        LogCommandResult::Owned { epoch: self.epoch }
    }

    fn apply_meta_command(&mut self, command: &MetaCommand) -> LogCommandResult {
        if let MetaCommand::RaiseRevision(floor) = command {
            self.keyspace.raise_revision(*floor);
        }
        if let MetaCommand::AlignedSeal { .. } | MetaCommand::QuotaShares(_) = command {
            self.keyspace.upgrade_release(Rule::AlignedSealsAndQuotaLoans.release());
        }
        if let MetaCommand::AlignedSeal { clock_lag_ms, .. } = command {
            self.keyspace.move_clock_forward(*clock_lag_ms);
        }
        if let Some(seal) = command.as_seal() {
            // No earlier snapshot format has the seal, nor what the children inherit.
            self.keyspace.upgrade_release(Rule::ReshardsAndDirectCommits.release());
            self.seal = Some(seal);
        }
        let changed = self.meta.is_changed_by(command);
        if changed {
            let now = self.now();
            Arc::make_mut(&mut self.meta).apply(command, now);
            self.heed_cordon();
            if matches!(command, MetaCommand::RestoreCordon(cordon) if !cordon.is_following()) {
                self.keyspace.remove_cordon_holders_checkpoints();
            }
            if let MetaCommand::Namespaces(namespaces) | MetaCommand::QuotaShares(namespaces) = command {
                self.keyspace.set_namespaces(Arc::clone(namespaces));
            }
            self.two_phase
                .forget_shards(|shard| self.meta.is_past_shard(shard) && self.meta.running_shard(shard).is_none());
        }
        LogCommandResult::Meta { version: self.meta.version(), changed }
    }
}
