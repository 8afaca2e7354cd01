//! A participant's workspace, and the messages that it answers. If the coordinator has no replica of the participant,
//! the workspace stays at the participant's leader, and the messages travel.

use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::budget;
use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion, Revision};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, LIST32, layout, limits};

use super::takeover::keys_stored_again;
use crate::commands::{CommandSpec, request};
use crate::context::CommandContext;
use crate::entry::LogCommand;
use crate::entry::call::RedisReply;
use crate::entry::codec::AnyWriteResult;
use crate::entry::meta::RestoreRefusal;
use crate::entry::modifiers::{Idempotency, IdempotencyError, IdempotencyRecord};
use crate::entry::namespace::{NamespaceTable, NamespaceViolation};
use crate::entry::reply::WriteResult;
use crate::entry::request::{KeyCommand, WriteRequest};
use crate::entry::session::{EphemeralKey, SessionId};
use crate::failure::Failure;
use crate::keyspace::event::SESSION_END;
use crate::keyspace::lookups::KeyLookups;
use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::undo::UndoLog;
use crate::keyspace::{AppliedKeyChanges, Keyspace};
use crate::values::collection::{Collection, KeyContent, StoredType, ValueType};

/// A private copy of one shard, on which requests across shards run before their writes are logged.
#[derive(Debug)]
pub struct Workspace {
    pub(super) keyspace: Keyspace,
    /// What undoes the writes after each savepoint, oldest first.
    undo: Vec<(u32, UndoLog)>,
    /// Whether the running request is one of the source that the shard follows.
    is_replay: bool,
    /// What the steps without an effect have looked up. The others run again in the log.
    lookups: KeyLookups,
}

/// A step of a request across shards that concerns one shard. It runs on a private copy of the shard first. If it
/// changes anything there, the shard logs it when it prepares, and runs it again on the real data at the commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PartWrite {
    /// A request with keys of this shard only: a transaction, or at most one call.
    Request(WriteRequest),
    /// What a call has made of a key, from keys of other shards.
    Store {
        key: Key,
        /// `None`: the key is deleted.
        value: Option<ExpiringValue>,
        /// The call's operation, which names the change's event.
        operation: u16,
    },
    /// Deletes a key of a session that ends, unless the key has another revision.
    DeleteEphemeral(EphemeralKey),
    /// Stores a request's result under its idempotency key.
    Record(IdempotencyRecord),
    /// A write on behalf of a session, which then owns the keys that the write stores. Since 0.4.
    Owned { session: SessionId, write: Box<Self> },
    /// Marks an ephemeral key that release 0.3 has stored with the session that owns it. Since 0.4.
    HandOver { key: Key, session: SessionId },
    /// Adds to each share of a quota, by its index in that version of the namespaces. Since 0.6.
    MoveShares { version: u64, bytes: Vec<i64> },
}

/// A key's revision, and the session that owns the key if it is ephemeral.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyOwnership {
    /// The key's revision; 0 if the key does not exist.
    pub(super) revision: Revision,
    pub(super) owner: Option<SessionId>,
}

/// A key's content and deadline, as they are copied from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpiringValue {
    pub(super) content: KeyContent,
    pub(super) deadline: Option<LogTime>,
}

/// What the coordinator of a cross-shard request asks of a shard's private copy while the request runs.
#[derive(Debug)]
pub(super) enum WorkspaceRequest {
    /// Runs writes in order, until their replies exceed `reply_bytes_max` together.
    Run {
        savepoint: u32,
        reply_bytes_max: u64,
        writes: Vec<PartWrite>,
    },
    /// Undoes the writes of this savepoint and of later ones.
    RollBack {
        savepoint: u32,
    },
    /// Copies the values of keys, if their accounted size is at most `bytes_max` together.
    Fetch {
        bytes_max: u64,
        keys: Vec<Key>,
    },
    List(KeyRange),
    Totals,
    /// Looks for the stored result of an earlier request with this idempotency key.
    FindRecord(Idempotency),
    /// Asks for the revisions and the owners of keys.
    Ownerships(Vec<Key>),
    /// Says whether the requests that follow are those of the source that the shard follows. Since 0.4.
    SetReplay(bool),
    /// An encoded request, with the only savepoints to which the coordinator may still roll back. Since 0.5.
    WithOpenSavepoints {
        open: Vec<u32>,
        request: Bytes,
    },
    /// Asks how many hashes of each database have expiring fields. Since 0.6.
    ExpiringHashes,
    /// Asks for the shares of quotas, and their use. Since 0.6.
    Shares,
}

/// The answer of a shard's private copy to a [`WorkspaceRequest`].
#[derive(Debug)]
pub(super) enum WorkspaceReply {
    Ran(Vec<PartWriteResult>),
    Done,
    Fetched(Vec<Option<ExpiringValue>>),
    /// The values to fetch exceed the request's limit.
    TooLarge,
    Listed(KeyPage),
    Totals(ShardTotals),
    Record(Option<IdempotencyRecord>),
    /// The idempotency key that was looked for cannot be used.
    Refused(IdempotencyError),
    Ownerships(Vec<KeyOwnership>),
    ExpiringHashes(Vec<u64>),
    Shares(ShardShares),
    /// The node had no room for the request, and the workspace must not be used again. To 0.6 it is lost.
    OverBudget,
}

/// A shard's shares of the quotas.
#[derive(Debug)]
pub(super) struct ShardShares {
    pub(super) table: Arc<NamespaceTable>,
    /// The bytes that count against each share.
    pub(super) usage: Vec<u64>,
}

/// What came of running one [`PartWrite`] on a shard's private copy.
#[derive(Debug)]
pub(super) enum PartWriteResult {
    Ran {
        result: WriteResult,
        /// `None`: the write changed nothing, and is not logged.
        effect: Option<WriteEffect>,
    },
    /// The write's call has failed. Inside a [`WriteResult`], the failure would lose its kind between nodes.
    Failed(Failure),
    OverLimit(NamespaceViolation),
}

/// What one write has done to a shard's private copy, and so will do to the shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteEffect {
    /// The shard's revision after the write.
    pub(super) revision: Revision,
    /// By how much the shard's accounted bytes grew.
    pub(super) growth_bytes: i64,
    /// The accounted size of the largest key that grew; 0 if none did.
    pub(super) grown_key_bytes: u64,
    /// The estimated work of applying the write.
    pub(super) steps: u64,
}

/// Selects a page of a shard's keys: those with a prefix, from the key `from` on.
#[derive(Debug)]
pub(crate) struct KeyRange {
    /// The number of the database.
    db: u8,
    prefix: Bytes,
    from: Bytes,
    count_max: u32,
}

/// The keys of one shard that a [`KeyRange`] selects.
#[derive(Debug)]
pub(crate) struct KeyPage {
    /// The keys' names in ascending order, with their types. A key without a type has expired.
    pub(crate) keys: Vec<(Bytes, Option<ValueType>)>,
    /// The first key of the next page, if there is one.
    pub(crate) next: Option<Bytes>,
}

/// How many keys and accounted bytes one shard holds.
#[derive(Debug)]
pub(crate) struct ShardTotals {
    /// For each database, the number of keys and the number of keys that expire.
    pub(crate) dbs: Vec<(u64, u64)>,
    pub(crate) bytes: u64,
}

impl Workspace {
    pub(crate) fn new(mut keyspace: Keyspace, time: LogTime, release: ReleaseVersion) -> Self {
        keyspace.upgrade_release(release);
        keyspace.advance_time_and_expire_keys(time, 0, &mut AppliedKeyChanges::default());
        Self { keyspace, undo: Vec::new(), is_replay: false, lookups: KeyLookups::default() }
    }

    pub fn take_lookups(&mut self) -> KeyLookups {
        std::mem::take(&mut self.lookups)
    }

    /// Has the workspace refuse calls that write while it has grown by more than `growth_max` from now.
    pub fn limit_growth(&mut self, growth_max: u64) {
        self.keyspace.limit_trial_growth(growth_max);
    }

    /// Answers a request of this node's coordinator, and takes the growth from `room_bytes`, which the workspaces on
    /// this node share.
    pub(super) fn handle_within(&mut self, request: &WorkspaceRequest, room_bytes: &mut i64) -> WorkspaceReply {
        let before = self.keyspace.bytes();
        self.keyspace.limit_trial_bytes(before.checked_add_signed(*room_bytes));
        let reply = self.handle(request);
        *room_bytes = room_bytes.saturating_sub(self.keyspace.bytes().wrapping_sub(before).cast_signed());
        reply
    }

    /// Answers the encoded [`WorkspaceRequest`] of a coordinator on another node.
    pub fn handle_encoded(&mut self, request: Bytes) -> Result<Bytes, DecodeError> {
        let mut request = WorkspaceRequest::from_bytes(request)?;
        while let WorkspaceRequest::WithOpenSavepoints { open, request: inner } = request {
            self.keep_savepoints(&open);
            request = WorkspaceRequest::from_bytes(inner)?;
        }
        Ok(budget::catch(|| self.handle(&request).to_bytes()).unwrap_or_else(|_| WorkspaceReply::OverBudget.to_bytes()))
    }

    /// Drops the undo logs that no `open` savepoint reaches, and joins those that none separates. Each may hold a version
    /// of a large value.
    pub(super) fn keep_savepoints(&mut self, open: &[u32]) {
        self.undo.retain(|(savepoint, _)| open.iter().any(|it| it <= savepoint));
        while let [.., (earlier, _), (later, _)] = &self.undo[..]
            && !open.iter().any(|it| earlier < it && it <= later)
            && let Some((later, undo)) = self.undo.pop()
            && let Some((savepoint, joined)) = self.undo.last_mut()
        {
            *savepoint = later;
            joined.extend(undo);
        }
    }

    fn handle(&mut self, request: &WorkspaceRequest) -> WorkspaceReply {
        let now = self.is_replay.then(|| self.keyspace.begin_source_changes()).flatten();
        let reply = self.answer(request);
        self.keyspace.end_source_changes(now);
        reply
    }

    fn answer(&mut self, request: &WorkspaceRequest) -> WorkspaceReply {
        match request {
            WorkspaceRequest::Run { savepoint, reply_bytes_max, writes } => {
                let (mut outcomes, mut bytes) = (Vec::with_capacity(writes.len()), 0);
                for write in writes {
                    let outcome = self.run(*savepoint, write);
                    if let PartWriteResult::Ran { result, .. } = &outcome {
                        bytes += result
                            .call_replies()
                            .map(|it| it.weighed_bytes(write.item_bytes_min()) as u64)
                            .sum::<u64>();
                    }
                    outcomes.push(outcome);
                    if *reply_bytes_max < bytes {
                        break;
                    }
                }
                WorkspaceReply::Ran(outcomes)
            }
            WorkspaceRequest::RollBack { savepoint } => {
                while let Some((_, undo)) = self.undo.pop_if(|(its, _)| *savepoint <= *its) {
                    self.keyspace.roll_back(undo, &mut AppliedKeyChanges::default());
                }
                WorkspaceReply::Done
            }
            WorkspaceRequest::WithOpenSavepoints { .. } => unreachable!("it is unpacked when it is decoded"),
            WorkspaceRequest::SetReplay(is_replay) => {
                self.is_replay = *is_replay;
                WorkspaceReply::Done
            }
            WorkspaceRequest::Fetch { bytes_max, keys }
                if *bytes_max < keys.iter().map(|it| self.size_of(it)).sum() =>
            {
                WorkspaceReply::TooLarge
            }
            WorkspaceRequest::Fetch { keys, .. } => {
                WorkspaceReply::Fetched(keys.iter().map(|key| ExpiringValue::of(&self.keyspace, key)).collect())
            }
            WorkspaceRequest::List(range) => WorkspaceReply::Listed(range.list(&self.keyspace)),
            WorkspaceRequest::Totals => WorkspaceReply::Totals(ShardTotals::of(&self.keyspace)),
            WorkspaceRequest::ExpiringHashes => WorkspaceReply::ExpiringHashes(self.keyspace.count_expiring_hashes()),
            WorkspaceRequest::Ownerships(keys) => {
                WorkspaceReply::Ownerships(keys.iter().map(|key| KeyOwnership::of(&self.keyspace, key)).collect())
            }
            WorkspaceRequest::Shares => {
                let table = self.keyspace.namespaces().shared_settings();
                WorkspaceReply::Shares(ShardShares { usage: self.keyspace.quota_usage(&table), table })
            }
            WorkspaceRequest::FindRecord(request) => {
                let found = self.keyspace.idempotency.find(request, self.keyspace.now());
                found.map_or_else(WorkspaceReply::Refused, WorkspaceReply::Record)
            }
        }
    }

    fn run(&mut self, savepoint: u32, write: &PartWrite) -> PartWriteResult {
        let (keys, steps) = (write.written_keys(), write.estimate_steps(&self.keyspace));
        if !keys.is_empty() || write.is_flush() || write.changes_tables() {
            // The coordinator may have admitted the request before the following began.
            if self.keyspace.is_following() && !self.is_replay {
                return PartWriteResult::Failed(RestoreRefusal::Following.into());
            }
            if self.undo.last().is_none_or(|(last, _)| *last != savepoint) {
                self.undo.push((savepoint, self.keyspace.begin_undo_log()));
            }
            let (_, undo) = self.undo.last_mut().expect("there is one now");
            keys.iter().for_each(|key| undo.save(&self.keyspace, key));
            if write.is_flush() {
                undo.save_all(&self.keyspace);
            }
            if write.changes_tables() {
                undo.save_tables(&self.keyspace);
            }
        }
        let largest = |workspace: &Self| keys.iter().map(|key| workspace.size_of(key)).max().unwrap_or(0);
        // A full node takes `EXPIRE`.
        let bytes_of = |keyspace: &Keyspace| keyspace.bytes() - keyspace.deadline_bytes();
        let (revision, bytes, largest_before) = (self.keyspace.revision(), bytes_of(&self.keyspace), largest(self));
        let mut changes = AppliedKeyChanges::default();
        let applied = write.apply(&mut self.keyspace, &mut changes);
        if revision == self.keyspace.revision() {
            self.lookups.extend(changes.lookups);
        }
        let result = match applied {
            Ok(WriteResult::Undone(why)) => return PartWriteResult::Failed(why),
            Ok(result) => result,
            Err(violation) => return PartWriteResult::OverLimit(violation),
        };
        if let Some(why) = result.call_replies().next().and_then(RedisReply::failure) {
            return PartWriteResult::Failed(why.clone());
        }
        let effect = (revision < self.keyspace.revision()).then(|| WriteEffect {
            revision: self.keyspace.revision(),
            growth_bytes: bytes_of(&self.keyspace).wrapping_sub(bytes).cast_signed(),
            grown_key_bytes: Some(largest(self)).filter(|now| largest_before < *now).unwrap_or(0),
            steps,
        });
        PartWriteResult::Ran { result, effect }
    }

    fn size_of(&self, key: &Key) -> u64 {
        self.keyspace.key_and_value_size(key.db(), key.as_bytes())
    }
}

pub(super) fn reply_of(outcome: PartWriteResult) -> Option<RedisReply> {
    match outcome {
        PartWriteResult::Ran { result, .. } => result.into_call_replies()?.pop(),
        PartWriteResult::Failed(why) => Some(why.into()),
        PartWriteResult::OverLimit(violation) => Some(Failure::from(&violation).into()),
    }
}

fn revision_of(keyspace: &Keyspace, key: &Key) -> Revision {
    keyspace.get(key).map_or(Revision(0), StoredKeyValue::revision)
}

impl KeyOwnership {
    fn of(keyspace: &Keyspace, key: &Key) -> Self {
        Self { revision: revision_of(keyspace, key), owner: keyspace.get(key).and_then(StoredKeyValue::owner) }
    }
}

impl PartWrite {
    fn item_bytes_min(&self) -> u8 {
        match self {
            Self::Request(request) => request.batch_options().map_or(0, |options| options.item_bytes_min),
            Self::Owned { write, .. } => write.item_bytes_min(),
            Self::Store { .. }
            | Self::DeleteEphemeral(_)
            | Self::Record(_)
            | Self::HandOver { .. }
            | Self::MoveShares { .. } => 0,
        }
    }

    pub(crate) fn apply(
        &self,
        keyspace: &mut Keyspace,
        changes: &mut AppliedKeyChanges,
    ) -> Result<WriteResult, NamespaceViolation> {
        let (key, value, event_name) = match self {
            Self::Request(request) => return request::execute(request, keyspace, changes),
            Self::Store { key, value, operation } => {
                (key, value, CommandSpec::by_number(*operation).map_or("", |it| it.name))
            }
            Self::DeleteEphemeral(it) if revision_of(keyspace, &it.key) == it.revision => (&it.key, &None, SESSION_END),
            Self::DeleteEphemeral(_) => return Ok(WriteResult::executed([])),
            Self::Record(record) => {
                keyspace.put_coordinators_record(record);
                return Ok(WriteResult::executed([]));
            }
            Self::Owned { session, write } => return write.apply_for(*session, keyspace, changes),
            Self::HandOver { key, session } => {
                keyspace.hand_over(key, *session, changes);
                return Ok(WriteResult::executed([]));
            }
            Self::MoveShares { version, bytes } => {
                keyspace.move_shares(*version, bytes);
                return Ok(WriteResult::executed([]));
            }
        };
        let checkpoint = keyspace.savepoint_for_limits(|| vec![key.clone()], changes);
        let mut edit = keyspace.begin_write(changes, CommandContext::with_default_limits(0));
        edit.set_event_name(event_name);
        // Other operations, such as `PFMERGE`, only modify their destination.
        let overwrites = matches!(event_name, "RENAME" | "COPY" | "SORT") || event_name.ends_with("STORE");
        match value {
            Some(ExpiringValue { content, deadline }) if overwrites => {
                edit.replace_content(key, content.clone(), *deadline);
            }
            Some(ExpiringValue { content, deadline }) => edit.put_content(key, content.clone(), *deadline),
            None => drop(edit.remove(key)),
        }
        keyspace.roll_back_if_over_limits(checkpoint, changes).map(|()| WriteResult::executed([]))
    }

    fn apply_for(
        &self,
        session: SessionId,
        keyspace: &mut Keyspace,
        changes: &mut AppliedKeyChanges,
    ) -> Result<WriteResult, NamespaceViolation> {
        let request = if let Self::Request(request) = self { Some(request) } else { None };
        let calls = request.into_iter().flat_map(|request| request.calls());
        let result = keyspace.write_for(session, calls, changes, |keyspace, changes| self.apply(keyspace, changes))?;
        if let Self::Request(request) = self {
            keys_stored_again(request, &result).for_each(|key| keyspace.hand_over(&key, session, changes));
        }
        Ok(result)
    }

    /// Makes a write that can store keys one on behalf of `session`, and adds those keys to `keys`.
    pub(super) fn owned_by(self, session: SessionId, keys: &mut impl Extend<Key>) -> Self {
        let written = self.written_keys();
        if written.is_empty() || self.changes_tables() {
            return self;
        }
        keys.extend(written);
        Self::Owned { session, write: self.into() }
    }

    pub(super) fn written_keys(&self) -> Vec<Key> {
        match self {
            Self::Request(request) => request.written_keys().collect(),
            Self::Store { key, .. } | Self::DeleteEphemeral(EphemeralKey { key, .. }) | Self::HandOver { key, .. } => {
                vec![key.clone()]
            }
            Self::Owned { write, .. } => write.written_keys(),
            Self::Record(_) | Self::MoveShares { .. } => Vec::new(),
        }
    }

    fn changes_tables(&self) -> bool {
        match self {
            Self::Request(request) => matches!(request.commands[..], [KeyCommand::Session(_)]),
            Self::Store { .. } | Self::DeleteEphemeral(_) | Self::Owned { .. } | Self::HandOver { .. } => false,
            Self::Record(_) | Self::MoveShares { .. } => true,
        }
    }

    pub(super) fn is_flush(&self) -> bool {
        matches!(self, Self::Request(request) if request.calls().any(|it| it.is_write() && it.slot().is_none()))
    }

    fn estimate_steps(&self, keyspace: &Keyspace) -> u64 {
        match self {
            Self::Request(request) => {
                request.commands.len() as u64
                    + request.calls().map(|it| it.estimated_work_steps(keyspace, true)).sum::<u64>()
            }
            Self::Store { value: Some(ExpiringValue { content: KeyContent::Collection(it), .. }), .. } => {
                it.len() as u64
            }
            Self::Owned { write, .. } => write.estimate_steps(keyspace),
            Self::Store { .. }
            | Self::DeleteEphemeral(_)
            | Self::Record(_)
            | Self::HandOver { .. }
            | Self::MoveShares { .. } => 1,
        }
    }
}

impl ExpiringValue {
    pub(super) fn of(keyspace: &Keyspace, key: &Key) -> Option<Self> {
        let stored = keyspace.get(key)?;
        Some(Self { content: stored.content().without_expired(keyspace.now()), deadline: stored.deadline() })
    }

    /// Adjusts the value's times for a shard whose clock is `offset_ms` ahead, so that the value has as long left to live
    /// there, and has been idle as long.
    pub(super) fn shifted_by(mut self, offset_ms: i64) -> Self {
        if offset_ms == 0 {
            return self;
        }
        let shift = |time: LogTime| LogTime(time.0.saturating_add_signed(offset_ms).clamp(1, i64::MAX.cast_unsigned()));
        self.content.shift_times(shift);
        Self { deadline: self.deadline.map(shift), ..self }
    }

    pub(super) fn accounted_bytes(&self) -> u64 {
        match &self.content {
            KeyContent::Value(value) => value.as_bytes().len() as u64,
            KeyContent::Collection(collection) => collection.accounted_bytes(),
        }
    }
}

impl KeyRange {
    /// Selects `wanted` keys, up to the limit of a page, and one more, at which a scan resumes.
    pub(crate) fn new(db: Database, prefix: &[u8], from: Bytes, wanted: usize) -> Self {
        let count_max = u32::try_from(wanted.min(limits::PAGE_KEYS_MAX) + 1).expect("a page is short");
        Self { db: db.number(), prefix: Bytes::copy_from_slice(prefix), from, count_max }
    }

    pub(crate) fn list(&self, keyspace: &Keyspace) -> KeyPage {
        let mut stored = keyspace.iter_prefix(Database::new(self.db).unwrap_or_default(), &self.prefix, &self.from);
        let keys = stored.by_ref().take(self.count_max as usize);
        let keys =
            keys.map(|it| (Bytes::copy_from_slice(it.key()), it.is_listed_at(keyspace.now()).then(|| it.kind())));
        KeyPage { keys: keys.collect(), next: stored.next().map(|it| Bytes::copy_from_slice(it.key())) }
    }
}

impl ShardTotals {
    pub(crate) fn of(keyspace: &Keyspace) -> Self {
        let dbs = Database::all().map(|db| keyspace.count_keys(db));
        Self { dbs: dbs.map(|(keys, expiring)| (keys as u64, expiring as u64)).collect(), bytes: keyspace.bytes() }
    }
}

// Logs hold the next two layouts.
layout!(enum PartWrite, "write of a part" {
    1 => Request(request: RequestCodec),
    2 => Store { key, value, operation },
    3 => DeleteEphemeral(key),
    4 => Record(record),
    5 => Owned { session, write: OwnedWriteCodec },
    6 => HandOver { key, session },
    7 => MoveShares { version, bytes },
});
layout!(struct ExpiringValue { deadline, content: ContentCodec });

layout!(enum WorkspaceRequest, "request to a workspace" {
    1 => Run { savepoint, reply_bytes_max, writes: LIST32 },
    2 => RollBack { savepoint },
    3 => Fetch { bytes_max, keys: LIST32 },
    4 => List(range),
    5 => Totals,
    // 6 is retired.
    7 => FindRecord(request),
    8 => Ownerships(keys: LIST32),
    9 => SetReplay(is_replay),
    10 => WithOpenSavepoints { open: LIST32, request },
    11 => ExpiringHashes,
    12 => Shares,
});
layout!(enum WorkspaceReply, "reply of a workspace" {
    1 => Ran(outcomes: LIST32),
    2 => Done,
    3 => Fetched(values: LIST32),
    4 => TooLarge,
    5 => Listed(page),
    6 => Totals(totals),
    // 7 is retired.
    8 => Record(record),
    9 => Refused(error),
    10 => Ownerships(ownerships: LIST32),
    11 => ExpiringHashes(counts: LIST32),
    12 => Shares(shares),
    13 => OverBudget,
});
layout!(struct ShardShares { table, usage });
layout!(struct KeyOwnership { revision, owner });
layout!(enum PartWriteResult, "outcome" { 1 => Ran { result: AnyWriteResult, effect }, 2 => Failed(why), 3 => OverLimit(violation) });
layout!(struct WriteEffect { revision, growth_bytes, grown_key_bytes, steps });
layout!(struct KeyRange { db, prefix, from, count_max });
layout!(struct KeyPage { keys, next });
layout!(struct ShardTotals { dbs, bytes });

/// Encodes a write request as the log command that holds it.
struct RequestCodec;

impl CustomFieldCodec<WriteRequest> for RequestCodec {
    fn put(&self, request: &WriteRequest, out: &mut impl ByteSink) {
        request.put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<WriteRequest, DecodeError> {
        let LogCommand::Write(request) = input.read()? else {
            return Err(DecodeError::OutOfBounds { what: "kind of command" });
        };
        Ok(request)
    }
}

/// Encodes a write that is made on behalf of a session. Refuses one such write nested in another, since nothing would
/// bound the depth.
struct OwnedWriteCodec;

impl CustomFieldCodec<Box<PartWrite>> for OwnedWriteCodec {
    fn put(&self, write: &Box<PartWrite>, out: &mut impl ByteSink) {
        write.put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Box<PartWrite>, DecodeError> {
        match input.remaining_bytes().first() {
            Some(&tag @ 5) => Err(DecodeError::UnknownTag { what: "owned write", tag }),
            Some(_) | None => input.read(),
        }
    }
}

/// Encodes a key's content: its type, then a string, or a count and items as in snapshots.
struct ContentCodec;

impl CustomFieldCodec<KeyContent> for ContentCodec {
    fn put(&self, content: &KeyContent, out: &mut impl ByteSink) {
        match content {
            KeyContent::Value(value) => (ValueType::String, value).put(out),
            KeyContent::Collection(collection) => {
                collection.encoding().put(out);
                collection.encode_into(out);
            }
        }
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<KeyContent, DecodeError> {
        match input.read::<StoredType>()? {
            form if form.kind == ValueType::String => input.read().map(KeyContent::Value),
            form => Collection::decode_from(form, input).map(KeyContent::Collection),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are on users' disks.
    #[test]
    fn a_move_of_shares_has_a_stable_encoding() {
        let golden = b"\x07\0\0\0\0\0\0\0\x02\0\x01\xff\xff\xff\xff\xff\xff\xff\xfd";
        assert_eq!(PartWrite::MoveShares { version: 2, bytes: vec![-3] }.to_bytes(), golden[..]);
    }

    #[test]
    fn questions_about_expiring_hashes_and_shares_have_stable_bytes() {
        assert_eq!(WorkspaceRequest::ExpiringHashes.to_bytes(), b"\x0b"[..]);
        assert_eq!(WorkspaceReply::ExpiringHashes(vec![7]).to_bytes(), b"\x0b\0\0\0\x01\0\0\0\0\0\0\0\x07"[..]);
        assert_eq!(WorkspaceRequest::Shares.to_bytes(), b"\x0c"[..]);
        let shares = WorkspaceReply::Shares(ShardShares { table: Arc::default(), usage: vec![9] });
        assert_eq!(shares.to_bytes(), b"\x0c\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x09"[..]);
    }

    #[test]
    fn only_open_savepoints_keep_a_version_of_a_value() {
        let mut workspace = Workspace::new(Keyspace::default(), LogTime(1), ReleaseVersion::LATEST);
        let key = Key::try_from(Bytes::from("k")).unwrap();
        let version = |number: u32| {
            let content = KeyContent::Value(Bytes::from(number.to_string()).try_into().unwrap());
            Some(ExpiringValue { content, deadline: None })
        };
        for savepoint in 1..60 {
            workspace.keep_savepoints(&[1, 30, savepoint]);
            workspace.run(savepoint, &PartWrite::Store { key: key.clone(), value: version(savepoint), operation: 1 });
            assert!(workspace.undo.len() <= 3);
        }
        for (savepoint, expected) in [(59, version(58)), (30, version(29)), (1, None)] {
            workspace.handle(&WorkspaceRequest::RollBack { savepoint });
            assert_eq!(ExpiringValue::of(&workspace.keyspace, &key), expected);
        }
    }
}
