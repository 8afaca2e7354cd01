//! The results of requests with an idempotency key (decision 39). A record is in the shard of its request's first key,
//! and is written at the same instant as that request's effects.
//!
//! ```text
//!   1 | id | the rest of the record
//!   2 | deadline | id
//! ```

use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{LogTime, ReleaseVersion, Revision, Slot};
use steadfast_codec::{CustomFieldCodec, Decode, DecodeError, Encode, limits};
use xxhash_rust::xxh3::xxh3_64;

use crate::entry::call::RedisReply;
use crate::entry::codec::{AnyWriteResult, untyped};
use crate::entry::modifiers::{Idempotency, IdempotencyError, IdempotencyRecord};
use crate::entry::reply::{AbortReason, KeyCommandResult, LogCommandReply, LogCommandResult, WriteResult};
use crate::entry::request::WriteRequest;
use crate::entry::session::{ClaimId, ClaimStep, SessionCommand, SessionError, SessionOperation, SessionResult};
use crate::failure::FailureKind;
use crate::limit::NO_SCRIPT;
use crate::rules::Rule;
use crate::values::sequence::{ItemSequence, SequenceIter};

const RECORD: u8 = 1;
const DEADLINE: u8 = 2;
/// Bytes counted for each item of the idempotency table besides its own: its offset, and its share of the tree.
const ITEM_OVERHEAD_BYTES: u64 = 12;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdempotencyTable {
    items: ItemSequence,
    /// The bytes of the records that a split has brought beyond this shard's part, and their last deadline. Until then
    /// they count against no limit: one child may get all records, and has a smaller limit than its parent.
    pub(crate) inherited: (u64, LogTime),
}

impl IdempotencyTable {
    /// Returns the records of `parents` that belong with `slots`.
    pub(crate) fn inherited_from<'a>(
        parents: impl Iterator<Item = &'a Self>,
        slots: &RangeInclusive<Slot>,
        (now, release): (LogTime, ReleaseVersion),
    ) -> Self {
        let mut parents: Vec<_> = parents.collect();
        // Otherwise each split and merge would make room for as many records again.
        let counted_bytes = match parents[..] {
            _ if !Rule::InheritedRecordsAreCounted.holds_in(release) => 0,
            [split] => split.own_bytes(now) / 2,
            _ => u64::MAX,
        };
        parents.sort_by_key(|it| it.bytes());
        let largest = parents.pop().cloned().unwrap_or_default();
        let mut table = largest.clone();
        for foreign in largest.records().filter(|it| it.slot.is_some_and(|slot| !slots.contains(&slot))) {
            table.remove((RECORD, foreign.id));
            table.remove((DEADLINE, foreign.deadline, foreign.id));
        }
        for record in parents.into_iter().flat_map(Self::records) {
            table.join(&record, release);
        }
        let last = table.items.iter_rev().next().map(|(_, item)| decode::<(u8, LogTime, u128)>(item.bytes()).1);
        table.inherited = (table.bytes().saturating_sub(counted_bytes), last.unwrap_or_default());
        table
    }

    pub(crate) fn shift_deadlines(&mut self, shift: impl Fn(LogTime) -> LogTime) {
        for record in self.clone().records() {
            self.put(&IdempotencyRecord { deadline: shift(record.deadline), ..record });
        }
        self.inherited.1 = shift(self.inherited.1);
    }

    /// Returns the bytes that count against the limit on a shard's records at `now`.
    pub fn own_bytes(&self, now: LogTime) -> u64 {
        let (inherited_bytes, last_deadline) = self.inherited;
        self.bytes().saturating_sub(if now < last_deadline { inherited_bytes } else { 0 })
    }

    pub fn bytes(&self) -> u64 {
        self.items.bytes() + self.items.len() as u64 * ITEM_OVERHEAD_BYTES
    }

    /// Returns the record of the request, if it has run before. An error: it must not run.
    pub fn find(&self, request: &Idempotency, now: LogTime) -> Result<Option<IdempotencyRecord>, IdempotencyError> {
        match self.get(request.id) {
            None if request.table_bytes_max <= self.own_bytes(now) => Err(IdempotencyError::TableFull),
            None => Ok(None),
            Some(record) if record.deadline <= now || record.sequence < request.sequence => Ok(None),
            Some(record) if (record.sequence, record.fingerprint) == (request.sequence, request.fingerprint) => {
                Ok(Some(record))
            }
            Some(_) => match self.get(spare_id(request.id, request.fingerprint)) {
                Some(spare) if now < spare.deadline && spare.sequence == request.sequence => Ok(Some(spare)),
                Some(_) | None => Err(IdempotencyError::KeyReused),
            },
        }
    }

    /// Returns the sequence of the record with this id, and the reply to its first call.
    pub(crate) fn note(&self, id: u128) -> Option<(u64, RedisReply)> {
        let record = self.get(id)?;
        Some((record.sequence, record.result().into_call_replies()?.into_iter().next()?))
    }

    /// Returns the idempotency key under which the record of a request is found and stored.
    ///
    /// Programs send one key with all requests of a job, so each different request about a lock gets a record of its own.
    /// Those with a sequence share one, which puts them in order.
    pub(crate) fn key_of(&self, request: &WriteRequest, now: LogTime) -> Option<Idempotency> {
        let shared = request.modifiers().idempotency?;
        let Some(command) = request.as_session_command().filter(|_| shared.sequence == 0) else { return Some(shared) };
        let live = |id| self.get(id).filter(|record| now < record.deadline);
        if let Some(record) = live(shared.id) {
            let has_run_under_0_4 = record.fingerprint == shared.fingerprint;
            let is_superseded = 0 < record.sequence && record.is_about_a_lock();
            if has_run_under_0_4 || is_superseded {
                return Some(shared);
            }
        }
        let own_id = shared.id ^ u128::from(shared.fingerprint);
        let release_id = |lock, session| shared.id ^ u128::from(xxh3_64(&(lock, session).to_bytes()));
        let id = if let SessionOperation::Release { lock, session } = &command.operation {
            release_id(lock, *session)
        } else if let SessionOperation::Acquire { request, .. } = &command.operation {
            // After a release, its record refuses a new acquire. That one may be late, and the next release would be
            // taken for a repeat, and leave the lock held.
            let record = live(own_id).or_else(|| live(release_id(&request.lock, request.session)));
            record.map_or(own_id, |record| record.id)
        } else if let SessionOperation::SetValue { claim, .. } = &command.operation {
            // A second value is refused, or a return to the first would be taken for a repeat, and be lost.
            shared.id ^ u128::from(xxh3_64(&claim.to_bytes()))
        } else {
            own_id
        };
        // A repeat may come through a node that has not heard yet that the upgrade has ended.
        let has_own_record =
            command.release.is_some_and(|it| Rule::LockRequestsHaveOwnRecords.holds_in(it)) || live(id).is_some();
        Some(if has_own_record { Idempotency { id, ..shared } } else { shared })
    }

    /// Stores the record of a commit across shards, whose request ran at `now`. That commit locks only its own slots,
    /// so its client may have used the idempotency key for another slot since.
    pub(crate) fn put_committed(&mut self, record: &IdempotencyRecord, now: LogTime, release: ReleaseVersion) {
        if Rule::RivalRecordsAreKept.holds_in(release) && self.get(record.id).is_some_and(|other| now < other.deadline)
        {
            self.join(record, release);
        } else {
            self.put(record);
        }
    }

    /// Stores a record that was made without sight of this table's. Of two with one id, the later request's stays.
    /// The other stays under a spare id, unless a higher sequence says that its client has gone on.
    fn join(&mut self, record: &IdempotencyRecord, release: ReleaseVersion) {
        let Some(other) = self.get(record.id) else { return self.put(record) };
        let is_earlier = (record.sequence, record.deadline) <= (other.sequence, other.deadline);
        let (earlier, later) = if is_earlier { (record, &other) } else { (&other, record) };
        self.put(&IdempotencyRecord { slot: record.slot, ..later.clone() });
        let is_rival = earlier.sequence == later.sequence && earlier.fingerprint != later.fingerprint;
        if is_rival && Rule::RivalRecordsAreKept.holds_in(release) {
            self.put(&IdempotencyRecord { id: spare_id(earlier.id, earlier.fingerprint), ..earlier.clone() });
        }
    }

    pub(crate) fn put(&mut self, record: &IdempotencyRecord) {
        let mut record = record.clone();
        if let Some(replaced) = self.get(record.id) {
            // The new record also refuses late repeats of the replaced one's request.
            record.slot = record.slot.filter(|slot| replaced.slot == Some(*slot));
            self.remove((DEADLINE, replaced.deadline, replaced.id));
        }
        self.items.upsert_sorted(&(RECORD, &record).to_bytes(), (RECORD, record.id).encoded_len());
        self.items.insert_sorted(&(DEADLINE, record.deadline, record.id).to_bytes());
    }

    pub fn next_deadline(&self) -> Option<LogTime> {
        self.items.get(self.items.len() / 2).map(|item| decode::<(u8, LogTime, u128)>(item.bytes()).1)
    }

    /// Removes expired records, at most as many as one log entry can add.
    pub(crate) fn remove_expired(&mut self, now: LogTime) {
        if self.items.is_empty() {
            return;
        }
        // Half of the items are deadlines, and they come last.
        let first = self.items.len() / 2;
        let deadlines =
            self.items.range(first..self.items.len()).map(|item| decode::<(u8, LogTime, u128)>(item.bytes()));
        let expired = deadlines.take(limits::ENTRY_COMMANDS_MAX).take_while(|(_, deadline, _)| *deadline <= now);
        let ids: Vec<_> = expired.map(|(_, _, id)| id).collect();
        if !ids.is_empty() {
            self.items.remove(first..first + ids.len());
            ids.into_iter().for_each(|id| self.remove((RECORD, id)));
        }
    }

    /// Returns the encoded records, for a snapshot. The table's index by deadline is rebuilt from them.
    pub(crate) fn encoded_records(&self) -> SequenceIter<'_> {
        self.items.range(0..self.items.len() / 2)
    }

    /// Returns none of them to a release that knows no slots in records. It reads only a backup, and restores none.
    pub(crate) fn encoded_records_for(&self, reader: ReleaseVersion) -> SequenceIter<'_> {
        if !Rule::SlottedIdempotencyRecords.holds_in(reader) { self.items.range(0..0) } else { self.encoded_records() }
    }

    pub(crate) fn load(&mut self, item: &[u8]) -> Result<(), DecodeError> {
        <(u8, IdempotencyRecord)>::from_bytes(item).map(|(_, record)| self.put(&record))
    }

    fn records(&self) -> impl Iterator<Item = IdempotencyRecord> {
        self.encoded_records().map(|item| decode::<(u8, _)>(item.bytes()).1)
    }

    fn get(&self, id: u128) -> Option<IdempotencyRecord> {
        self.items.find(&(RECORD, id).to_bytes()).map(|item| decode::<(u8, _)>(item.bytes()).1)
    }

    fn remove(&mut self, prefix: impl Encode) {
        let (at, item) = self.items.search(&prefix.to_bytes());
        assert!(item.is_some(), "both items of a record are written together");
        self.items.remove(at..at + 1);
    }
}

/// Returns the id for a request's record while another request's has `id`. Records about locks differ from `id` only in
/// its lower half.
fn spare_id(id: u128, fingerprint: u64) -> u128 {
    id ^ ((u128::from(fingerprint) << 64) | 1)
}

fn decode<T: Decode>(item: &[u8]) -> T {
    T::from_bytes(item).expect("it was encoded here")
}

impl IdempotencyRecord {
    /// Returns the record of a request after which the shard had this revision, time and release. `None`: the request has
    /// changed nothing and may run again.
    pub(crate) fn of(
        Idempotency { id, sequence, fingerprint, ttl, .. }: Idempotency,
        request: &WriteRequest,
        result: &WriteResult,
        has_written: bool,
        (revision, log_time, release): (Revision, LogTime, ReleaseVersion),
    ) -> Option<Self> {
        (has_written || is_final(request, result)).then(|| {
            let deadline = LogTime(log_time.0.saturating_add(ttl.0));
            let is_slotted = request.modifiers().has_slotted_record
                || request
                    .as_session_command()
                    .and_then(|it| it.release)
                    .is_some_and(|it| Rule::SlottedIdempotencyRecords.holds_in(it));
            let slot = is_slotted.then(|| Slot::for_key_bytes(request.record_key()));
            let is_kept =
                Rule::WholeRecords.holds_in(release) || result.weighed_bytes(0) <= limits::IDEMPOTENCY_REPLY_BYTES_MAX;
            let result = if is_kept { encode_for_replay(result) } else { Bytes::new() };
            Self { id, deadline, sequence, fingerprint, revision, log_time, result, slot }
        })
    }

    pub(crate) fn result(&self) -> WriteResult {
        let kept = AnyWriteResult.get(&mut self.result.clone());
        kept.unwrap_or_else(|_| WriteResult::refused(IdempotencyError::ReplyNotKept))
    }

    fn is_about_a_lock(&self) -> bool {
        let result = self.result();
        matches!(result, WriteResult::Aborted { reason: AbortReason::Session(_), .. })
            || matches!(result.results(), [KeyCommandResult::Session(_)])
    }

    /// Returns the result as a request across shards has it. Before a split, the request may have run on one shard.
    pub(crate) fn result_for_coordinator(&self) -> WriteResult {
        use KeyCommandResult::{OfShard, Output, Session};
        let (mut whole, revision, log_time) = (self.result(), self.revision, self.log_time);
        if let WriteResult::Executed { results, .. } = &mut whole {
            for result in results.iter_mut().filter(|it| !matches!(it, OfShard { .. } | Output(_) | Session(_))) {
                *result = OfShard { result: result.clone().into(), revision, log_time };
            }
        }
        whole
    }
}

/// Returns what runs in place of a repeated lock request whose recorded reply says it holds or awaits the lock. That
/// reply may no longer be true, and a client must never be told that it holds a lock that has passed on.
pub(crate) fn rejoin_after_replay(command: &SessionCommand, recorded: &LogCommandReply) -> Option<WriteRequest> {
    let SessionOperation::Acquire { request, .. } = &command.operation else { return None };
    let LogCommandResult::Write(result) = &recorded.result else { return None };
    let [KeyCommandResult::Session(result)] = result.results() else { return None };
    let SessionResult::Claim(state) = **result else { return None };
    let claim = ClaimId { lock: request.lock.clone(), session: request.session, token: state.token()? };
    let operation = SessionOperation::Claim { claim, step: ClaimStep::Rejoin };
    Some(WriteRequest::session(SessionCommand { operation, ..command.clone() }))
}

fn is_final(request: &WriteRequest, result: &WriteResult) -> bool {
    use FailureKind::{Locked, OtherShards, OutOfMemory, ReplyTooLarge, Slow};
    match result {
        // The node sends these again, the first after it has borrowed quota.
        WriteResult::Undone(why) if why.kind() == OutOfMemory => {
            !request.release().is_some_and(|it| Rule::QuotaRefusalIsNotRecorded.holds_in(it))
        }
        WriteResult::Undone(why) => !matches!(why.kind(), ReplyTooLarge | Slow | OtherShards | Locked),
        // A late repeat could find the lock in another state, and change it.
        WriteResult::Aborted {
            reason: AbortReason::Session(SessionError::NotQueued | SessionError::OtherClaim),
            ..
        } => true,
        WriteResult::Aborted { reason, .. } => !matches!(reason, AbortReason::Session(_)),
        // A client whose watched keys have changed reads them and tries again.
        WriteResult::ConditionFailed { .. } => request.batch_options().is_none(),
        WriteResult::Executed { .. } => {
            // A client then loads the script, and repeats the request.
            let lacks_script = result.call_replies().any(|reply| reply.failure() == Some(&NO_SCRIPT));
            let is_untyped =
                request.batch_options().is_some_and(|batch| !Rule::TypedUndoneResults.holds_in(batch.release));
            !(lacks_script || is_untyped && result.call_replies().next().is_some_and(untyped::is_left_unrecorded))
        }
    }
}

fn encode_for_replay(result: &WriteResult) -> Bytes {
    let (mut encoded, mut result) = (BytesMut::new(), result.clone());
    if let WriteResult::Executed { results, .. } = &mut result {
        results.iter_mut().for_each(keep_reply_alone);
    }
    AnyWriteResult.put(&result, &mut encoded);
    encoded.freeze()
}

/// Drops a script's messages and calls from its result, because a repeat must not publish or report them again.
fn keep_reply_alone(result: &mut KeyCommandResult) {
    while let KeyCommandResult::Output(RedisReply::WithMessages(reply, _) | RedisReply::WithCalls(reply, _)) = result {
        *result = KeyCommandResult::Output(std::mem::replace(reply, RedisReply::Nil));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_and_a_merge_make_no_room_for_more_records() {
        let (mut parent, now) = (IdempotencyTable::default(), LogTime(1));
        for id in 0..100_u16 {
            let (deadline, slot) = (LogTime(1_000), Some(Slot::for_key_bytes(&id.to_be_bytes())));
            let (revision, log_time, result) = (Revision(1), now, Bytes::from(vec![0; 1_000]));
            parent.put(&IdempotencyRecord {
                id: id.into(),
                deadline,
                sequence: 0,
                fingerprint: 0,
                revision,
                log_time,
                result,
                slot,
            });
        }
        let inherit = |parents: &[&IdempotencyTable], first, last| {
            let slots = Slot::new(first).unwrap()..=Slot::new(last).unwrap();
            IdempotencyTable::inherited_from(parents.iter().copied(), &slots, (now, ReleaseVersion::LATEST))
        };
        let [low, high] = [inherit(&[&parent], 0, 4_095), inherit(&[&parent], 4_096, 16_383)];
        assert_eq!([low.own_bytes(now), high.own_bytes(now)], [low.bytes(), parent.bytes() / 2]);
        assert_eq!(inherit(&[&low, &high], 0, 16_383).own_bytes(now), parent.bytes());
    }
}
