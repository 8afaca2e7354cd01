//! One store, with one shard and no faults. A clone is cheap, so a search can try an action and go back.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::limits::RequestLimits;
use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion, Revision, Slot, SlotMapEpoch, TtlMs};
use steadfast_sim::machine::WALL_MS;
use steadfast_state::commands::CommandSpec;
use steadfast_state::commands::cross_shard::sessions::sequential_key;
use steadfast_state::commands::string::memcached::Item;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::increment::IncrementError;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::namespace::{NamespaceConfig, NamespaceTable};
use steadfast_state::entry::reply::{AbortReason, KeyCommandResult, LogCommandResult, WriteResult};
use steadfast_state::entry::request::{
    Atomicity, BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest,
};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::{ApplyOutcome, ShardStateMachine, StoredKeyValue};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::Rules;
use super::locks::{Joined, LockMode, LockTable, OpenSession};
use super::replies::{self, Dialect};
use crate::names::{
    self, BACKUP_TTL_MS_MIN, Footprint, NAMESPACE_PREFIX, SESSIONS, SHORT_TTL_MS_MAX, STORING_COMMANDS,
};
use crate::value::Value;

/// Returns each key of the databases 0 and 1 as its database, name, TTL and content, unless its TTL is below `ARGV[1]`.
/// Only times are numbers.
pub(crate) const DUMP_SCRIPT: &str = "local function plain(it) \
    if type(it) == 'table' then for i, part in ipairs(it) do it[i] = plain(part) end return it end \
    if type(it) == 'number' then return string.format('%.0f', it) end \
    if it and 300 < #it then return redis.sha1hex(it) end return it end \
    local all, call = {}, redis.call \
    for db = 0, 1 do call('SELECT', db) local keys = call('KEYS', '*') table.sort(keys) \
    for _, key in ipairs(keys) do local kind, ttl = call('TYPE', key).ok, call('PTTL', key) \
    local reads = {string = {'GET', key}, hash = {'HGETALL', key}, list = {'LRANGE', key, 0, -1}, \
    set = {'SMEMBERS', key}, zset = {'ZRANGE', key, 0, -1, 'WITHSCORES'}, \
    stream = {'XINFO', 'STREAM', key, 'FULL', 'COUNT', 0}} \
    local row = {tostring(db), key, ttl, kind, plain(call(unpack(reads[kind] or {'BF.INFO', key})))} \
    if kind == 'string' then row[6] = string.sub(call('MC.GET', key), 1, 5) end \
    if kind == 'hash' then for _, field in ipairs(call('HKEYS', key)) do \
    row[#row + 1] = call('HPTTL', key, 'FIELDS', 1, field) end end \
    if ttl < 0 or tonumber(ARGV[1]) <= ttl then all[#all + 1] = row end end end return all";

/// The commands that can give a key the TTL which it was given before, and change nothing else.
const RENEWING_COMMANDS: [&str; 3] = ["GETEX", "EXPIRE", "PEXPIRE"];
/// The commands that take items from their keys, besides those that pop, move or remove by name.
const TAKING_COMMANDS: [&str; 12] = [
    "LTRIM",
    "HDEL",
    "HGETDEL",
    "XREADGROUP",
    "XACK",
    "XNACK",
    "XCLAIM",
    "XAUTOCLAIM",
    "XDEL",
    "XDELEX",
    "XACKDEL",
    "XTRIM",
];
/// The model's revisions begin here, so that 1 is older than any.
const FIRST_REVISION: u64 = 1_000;
/// So many seeds give each result that `SPOP` can have, of one member or of all.
const RANDOM_TRIES: u64 = 128;

#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Runs any one of these requests.
    Request(Vec<WriteRequest>, Guards),
    /// `WATCH`. Its number is that of its operation.
    Watch(usize, Key),
    /// Runs [`DUMP_SCRIPT`], or returns what a backup would hold.
    Dump {
        is_backup: bool,
    },
    Session {
        real_session: i64,
        is_restricted: bool,
        action: SessionAction,
    },
}

#[derive(Clone, Debug)]
pub(super) enum SessionAction {
    Open {
        may_expire: bool,
    },
    List,
    Describe(String),
    ListLocks {
        prefix: String,
        after: String,
    },
    SetValue {
        lock: String,
        real_token: i64,
        value: String,
        idempotency_key: Option<String>,
    },
    KeepAlive,
    Inspect,
    Close,
    /// The two steps of a request for a lock, which share a number.
    Join {
        number: usize,
        lock: String,
        mode: LockMode,
        may_wait: bool,
        idempotency_key: Option<String>,
    },
    Conclude {
        number: usize,
        keeps_place: bool,
    },
    Release {
        lock: String,
        real_token: Option<i64>,
        idempotency_key: Option<String>,
    },
}

/// What a request has besides its commands.
#[derive(Clone, Debug)]
pub(super) struct Guards {
    pub(super) dialect: Dialect,
    pub(super) is_restricted: bool,
    pub(super) idempotency_key: Option<String>,
    pub(super) fence: Option<(String, i64)>,
    pub(super) real_session: Option<i64>,
    pub(super) is_sequential: bool,
    pub(super) watches: Vec<usize>,
}

/// What may happen by itself.
#[derive(Clone, Debug)]
pub(super) enum Lapse {
    Key(Key),
    Session(u64),
    Claim(u64),
}

#[derive(Clone, Debug)]
pub(super) struct Store<'a> {
    rules: &'a Rules,
    machine: ShardStateMachine,
    keys: BTreeMap<Key, KeyFacts>,
    watches: BTreeMap<usize, Condition>,
    /// The replies that idempotency keys keep, each with its hash.
    records: BTreeMap<String, (u64, Arc<Value>)>,
    locks: LockTable,
    /// What requests for locks have found, by idempotency key and, until they conclude, by number.
    joined: BTreeMap<String, Joined>,
    /// The real number of each id that a reply has shown.
    real_ids: BTreeMap<u64, i64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct KeyFacts {
    /// 0 if the key is missing.
    revision: u64,
    content_hash: u64,
    owner: Option<u64>,
    /// The last real revision that a reply has shown, and whether the key is unchanged since.
    real_revision: i64,
    is_real_revision_current: bool,
    /// Whether its TTL was set again since. That changes a real deadline, but not the model's, whose clock stands still.
    may_be_renewed: bool,
}

pub(super) fn call(db: Database, name: &str, args: impl IntoIterator<Item = Bytes>) -> RedisCall {
    let (operation, _) = CommandSpec::by_name(name.as_bytes()).expect("it is declared");
    RedisCall::in_db(operation, db, args.into_iter().collect())
}

pub(super) fn batch(calls: Vec<RedisCall>, is_transaction: bool) -> WriteRequest {
    let value_bytes_max = u32::try_from(RequestLimits::DEFAULT.value_bytes_max).expect("some MiB");
    let options = BatchExecutionContext {
        release: ReleaseVersion::LATEST,
        is_transaction,
        output_bytes_max: u32::MAX,
        visits_max: u32::try_from(steadfast_codec::limits::VISITS_MAX).expect("a million"),
        value_bytes_max,
        ..BatchExecutionContext::default()
    };
    WriteRequest::batch(Vec::new(), calls, options)
}

impl<'a> Store<'a> {
    pub(super) fn new(rules: &'a Rules) -> Self {
        let (machine, keys, watches, records, locks, joined, real_ids) = Default::default();
        let mut store = Self { rules, machine, keys, watches, records, locks, joined, real_ids };
        let [first, last] = [0, Slot::COUNT - 1].map(|slot| Slot::new(slot).expect("it is a slot"));
        store.apply(LogCommand::OwnSlots { slots: vec![first..=last], epoch: SlotMapEpoch(1) });
        store.apply(LogCommand::Write(batch(Vec::new(), false)));
        store.apply(LogCommand::Meta(MetaCommand::RaiseRevision(Revision(FIRST_REVISION))));
        store.set_default_ttl(true);
        store
    }

    /// Returns a hash of all that later replies can tell. It does not depend on the order of independent actions.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = Xxh3Default::new();
        for (key, it) in self.keys.iter().filter(|(_, it)| it.revision != 0 || it.real_revision != 0) {
            (key, it.content_hash, it.owner, it.real_revision, it.is_real_revision_current, it.may_be_renewed)
                .hash(&mut hasher);
        }
        for (number, condition) in &self.watches {
            let is_missing = matches!(condition.predicate, Predicate::Unchanged { revision: Revision(0), .. });
            let check = WriteRequest::batch(vec![condition.clone()], [], BatchExecutionContext::default());
            (number, is_missing, self.machine.conditions_hold(&check)).hash(&mut hasher);
        }
        self.records.iter().for_each(|(key, (hash, _))| (key, hash).hash(&mut hasher));
        (&self.locks, &self.joined, &self.real_ids).hash(&mut hasher);
        hasher.finish()
    }

    /// Returns each way in which an action can go, with the pattern of its reply. `reply`, the real one, only narrows
    /// the choice.
    pub(super) fn outcomes(&self, action: &Action, reply: &Value) -> Vec<(Self, Value)> {
        let mut store = self.clone();
        match action {
            Action::Request(requests, guards) => requests.iter().flat_map(|it| self.request(it, guards)).collect(),
            Action::Watch(number, key) => {
                let revision = self.machine.keyspace().get(key).map_or(Revision(0), StoredKeyValue::revision);
                let predicate = Predicate::Unchanged { revision, since: Some(self.machine.revision()) };
                store.watches.insert(*number, Condition { key: key.clone(), predicate });
                vec![(store, Value::Any)]
            }
            Action::Dump { is_backup } => {
                let dump = store.dump(*is_backup, reply);
                vec![(store, dump)]
            }
            Action::Session { real_session, is_restricted, action } => {
                let session = (self.id_of(*real_session), *is_restricted);
                let forgetful = self.rules.forgets_idempotency_keys.then(|| self.clone().forget(action));
                let run = |mut store: Self| {
                    let reply = store.run_session_action(action, session, reply).unwrap_or_else(|error| error);
                    (store, reply)
                };
                [store].into_iter().chain(forgetful).map(run).collect()
            }
        }
    }

    pub(super) fn lapses(&self) -> Vec<(Footprint, Lapse)> {
        let name = |key: &Key| names::named_keys(&String::from_utf8_lossy(key.as_bytes()));
        let keys = self.machine.keyspace().iter().filter(|stored| self.may_vanish(stored)).map(StoredKeyValue::to_key);
        let owned = |id| self.owned_keys(id).iter().fold(SESSIONS, |all, key| all | name(key));
        let sessions = self.locks.expiring_sessions().map(|id| (owned(id), Lapse::Session(id)));
        let claims = self.locks.doubtful_claims().map(|token| (SESSIONS, Lapse::Claim(token)));
        keys.map(|key| (name(&key), Lapse::Key(key))).chain(sessions).chain(claims).collect()
    }

    pub(super) fn after(&self, lapse: &Lapse) -> Self {
        let mut store = self.clone();
        match lapse {
            Lapse::Key(key) => store.delete(key),
            Lapse::Session(id) => store.close_session(*id),
            Lapse::Claim(token) => store.locks.give_up(*token),
        }
        store
    }

    /// Whether a real reply matches a pattern. Notes the real revisions and ids that it shows.
    pub(super) fn accept(&mut self, expected: &Value, real: &Value) -> bool {
        match (expected, real) {
            (Value::Any, _) | (_, Value::Any) | (Value::Nil, Value::Nil) | (Value::AnyText, Value::Text(_)) => true,
            (Value::AnyInt, _) | (Value::Revision(..), Value::AnyInt) => {
                real.as_int().is_some() || *real == Value::AnyInt
            }
            (Value::Int(number), _) => real.as_int().is_some_and(|real| replies::are_numbers_alike(*number, real)),
            (Value::Text(text), Value::Text(real)) => replies::are_texts_alike(text, real),
            (Value::Error(beginning), Value::Error(real)) => real.starts_with(beginning),
            (Value::List(parts) | Value::Item(parts), Value::List(real)) => {
                parts.len() == real.len() && parts.iter().zip(real).all(|(part, real)| self.accept(part, real))
            }
            (Value::Item(_), Value::Text(real)) => Item::from_reply(real.clone())
                .is_some_and(|it| self.accept(expected, &Value::List(replies::item_parts(it)))),
            (Value::Unordered(parts), Value::List(real)) => {
                let sorted = |parts: &[Value]| {
                    let mut parts = parts.to_vec();
                    parts.sort_by_key(|part| part.items().first().unwrap_or(part).bytes().to_vec());
                    Value::List(parts)
                };
                self.accept(&sorted(parts), &sorted(real))
            }
            (Value::Time { ms, unit_ms, is_by_wall_clock }, Value::Int(count)) => {
                let error_ms = self.rules.time_error_ms + if *is_by_wall_clock { self.rules.clock_error_ms } else { 0 };
                (*count < 0) == (*ms < 0) && count.saturating_mul(*unit_ms).abs_diff(*ms) <= error_ms
            }
            (Value::Revision(key, revision), _) => {
                real.as_int().is_some_and(|it| self.note_revision(key, *revision, it))
            }
            (Value::Id(id), _) => real.as_int().is_some_and(|real| self.note_id(*id, real)),
            _ => false,
        }
    }

    fn note_revision(&mut self, key: &Key, revision: u64, real: i64) -> bool {
        let Some(facts) = self.keys.get_mut(key).filter(|facts| facts.revision == revision) else { return 0 < real };
        let may_be_later = !facts.is_real_revision_current || facts.may_be_renewed;
        let is_right =
            facts.is_real_revision_current && facts.real_revision == real || may_be_later && facts.real_revision < real;
        (facts.real_revision, facts.is_real_revision_current, facts.may_be_renewed) = (real, true, false);
        is_right
    }

    /// Real ids grow in the same order as the model's.
    fn note_id(&mut self, id: u64, real: i64) -> bool {
        let is_right = 0 < real && self.real_ids.iter().all(|(its, its_real)| its.cmp(&id) == its_real.cmp(&real));
        self.real_ids.insert(id, real);
        is_right
    }

    fn id_of(&self, real: i64) -> u64 {
        self.real_ids.iter().find(|(_, its)| **its == real).map_or(0, |(id, _)| *id)
    }

    /// Returns the model's revision for a real one that a reply has shown earlier.
    fn revision_of(&self, key: &Key, real: i64) -> Revision {
        let facts = self.keys.get(key).filter(|facts| facts.is_real_revision_current && facts.real_revision == real);
        Revision(facts.map_or(1, |facts| facts.revision))
    }

    fn request(&self, request: &WriteRequest, guards: &Guards) -> Vec<(Self, Value)> {
        let (mut start, mut request) = (self.clone(), self.with_own_revisions(request.clone()));
        request.conditions.extend(guards.watches.iter().filter_map(|number| start.watches.remove(number)));
        let mut outcomes = Vec::new();
        if let Some((_, reply)) = guards.idempotency_key.as_ref().and_then(|key| self.records.get(key)) {
            outcomes.push((start.clone(), Value::clone(reply)));
            if !self.rules.forgets_idempotency_keys {
                return outcomes;
            }
        }
        if guards.fence.as_ref().is_some_and(|(lock, token)| !self.locks.holds(lock, self.id_of(*token))) {
            outcomes.push((start, Value::error("FENCED")));
            return outcomes;
        }
        let is_missing = |it: &Condition| matches!(it.predicate, Predicate::Unchanged { revision: Revision(0), .. });
        // The manual lets a transaction that watches a missing key abort without a reason.
        let needless_abort = request.conditions.iter().any(is_missing).then(|| (start.clone(), Value::Nil));
        for seed in 0..if request.calls().any(|call| call.name() == "SPOP") { RANDOM_TRIES } else { 1 } {
            request.batch_options_mut().into_iter().for_each(|options| options.seed = seed);
            let mut store = start.clone();
            let outcome =
                store.run_guarded(&request, guards).map_or_else(|error| (start.clone(), error), |it| (store, it));
            if seed == 0 || outcomes.iter().all(|(_, reply)| *reply != outcome.1) {
                outcomes.push(outcome);
            }
        }
        outcomes.extend(needless_abort);
        outcomes
    }

    fn with_own_revisions(&self, mut request: WriteRequest) -> WriteRequest {
        for Condition { key, predicate } in &mut request.conditions {
            if let Predicate::RevisionIs(real) = predicate {
                *real = self.revision_of(key, real.0.cast_signed());
            }
        }
        for command in &mut request.commands {
            if let KeyCommand::Call(call) = command
                && call.name().starts_with("MC.")
                && let Some(at) = call.args.iter().position(|arg| arg == "CAS")
                && let Some(real) = call.args.get(at + 1).and_then(|arg| Value::Text(arg.clone()).as_int())
            {
                let key = call.stored_keys().next().expect("it has a key");
                call.args[at + 1] = self.revision_of(&key, real).0.to_string().into();
            }
        }
        request
    }

    /// An error is the reply of a request that has changed nothing, and is not kept for its idempotency key.
    fn run_guarded(&mut self, request: &WriteRequest, guards: &Guards) -> Result<Value, Value> {
        let (mut request, owner) = (request.clone(), guards.real_session.map(|real| self.id_of(real)));
        let number = guards.is_sequential.then(|| self.locks.next_id());
        if let (Some(number), [KeyCommand::Put { key, .. }]) = (number, &mut request.commands[..]) {
            *key = sequential_key(key, 1_000 * WALL_MS + number);
        }
        owner.into_iter().for_each(|_| self.set_default_ttl(false));
        let result = self.run(request.clone(), owner);
        owner.into_iter().for_each(|_| self.set_default_ttl(true));
        let stored = request.calls().zip(result.call_replies()).filter(|(call, reply)| stores_anyway(call, reply));
        for key in stored.filter_map(|(call, _)| call.stored_keys().next()) {
            let facts = self.keys.get_mut(&key).filter(|facts| owner.is_some() && facts.revision != 0);
            facts.into_iter().for_each(|facts| facts.owner = owner);
        }
        match (&result, owner) {
            (WriteResult::Executed { .. }, Some(owner)) => self.locks.check_session(owner, guards.is_restricted)?,
            (WriteResult::ConditionFailed { .. }, _) if request.batch_options().is_some() => return Err(Value::Nil),
            _ => {}
        }
        let reply = number.map_or_else(|| self.expected_reply(&request, &result, guards.dialect), Value::Id);
        if let Some(key) = &guards.idempotency_key {
            self.records.insert(key.clone(), (xxh3_64(reply.to_string().as_bytes()), Arc::new(reply.clone())));
        }
        Ok(reply)
    }

    /// A batch has the list of its replies, a single command its result, and a transaction whether its conditions held
    /// and then its results.
    fn expected_reply(&self, request: &WriteRequest, result: &WriteResult, dialect: Dialect) -> Value {
        let (succeeded, results) = match result {
            WriteResult::Executed { succeeded, results, .. } => (*succeeded, results),
            WriteResult::ConditionFailed { .. } => return Value::error("precondition-failed"),
            WriteResult::Undone(why) => return Value::Error(why.to_string()),
            WriteResult::Aborted { reason, .. } => {
                return Value::error(match reason {
                    AbortReason::Increment(IncrementError::NotANumber) => "not-a-number",
                    AbortReason::Increment(IncrementError::OutOfBounds { .. }) => "past-bound",
                    AbortReason::Increment(IncrementError::Overflow { .. }) => "overflow",
                    _ => "wrong-type",
                });
            }
        };
        let commands = request.all_commands().skip(if succeeded { 0 } else { request.commands.len() });
        let mut values = commands.zip(results).map(|(command, result)| self.expected_result(command, result, dialect));
        match request.mode {
            Atomicity::Single => values.next().expect("it has a command"),
            Atomicity::Transaction { .. } => {
                Value::List([Value::Int(succeeded.into())].into_iter().chain(values).collect())
            }
            Atomicity::Batch(_) => Value::List(values.collect()),
        }
    }

    fn expected_result(&self, command: &KeyCommand, result: &KeyCommandResult, dialect: Dialect) -> Value {
        let revision = |it: Revision| Value::Revision(command.key().expect("it has a key").clone(), it.0);
        let ttl = |deadline: Option<LogTime>| {
            deadline.map_or(Value::Nil, |at| replies::time((at.0 - WALL_MS).cast_signed(), 1))
        };
        let written = || revision(self.machine.revision());
        match (command, result) {
            (KeyCommand::Call(call), KeyCommandResult::Output(reply)) => replies::expected_reply(call, reply, dialect),
            (_, KeyCommandResult::Found(Some(found))) => {
                Value::List(vec![Value::text(found.value.as_bytes()), revision(found.revision), ttl(found.deadline)])
            }
            (_, KeyCommandResult::Stored { created, deadline }) => {
                Value::List(vec![Value::Int((*created).into()), written(), ttl(*deadline)])
            }
            (_, KeyCommandResult::Incremented(sum)) => {
                Value::List(vec![Value::text(sum.value.to_string()), written(), ttl(sum.deadline)])
            }
            (_, KeyCommandResult::Deleted { existed }) => Value::Int((*existed).into()),
            _ => Value::Nil,
        }
    }

    fn run_session_action(
        &mut self,
        action: &SessionAction,
        (session, is_restricted): (u64, bool),
        reply: &Value,
    ) -> Result<Value, Value> {
        let checked = self.locks.check_session(session, is_restricted);
        Ok(match action {
            SessionAction::Open { may_expire } => {
                self.locks.open(OpenSession { may_expire: *may_expire, is_of_restricted_user: is_restricted })
            }
            SessionAction::List => self.locks.list(is_restricted),
            SessionAction::Describe(lock) => self.locks.describe(lock),
            SessionAction::ListLocks { prefix, after } => self.locks.list_locks(prefix, after),
            SessionAction::SetValue { lock, real_token, value, idempotency_key } => {
                let token = self.id_of(*real_token);
                self.run_once(idempotency_key.as_ref(), checked, |locks| locks.set_value(lock, session, token, value))?
            }
            SessionAction::KeepAlive => checked.map(|()| Value::text("OK"))?,
            SessionAction::Inspect => checked.map(|()| self.locks.locks_of(session))?,
            SessionAction::Close => {
                checked?;
                self.close_session(session);
                Value::text("OK")
            }
            SessionAction::Join { number, lock, mode, may_wait, idempotency_key } => {
                let joined = match (idempotency_key.as_ref().and_then(|key| self.joined.get(key)), checked) {
                    (Some(Joined::Claim(_)) | None, Err(_)) => Joined::NoSession,
                    (Some(first), _) => self.locks.join_again(*first),
                    (None, Ok(())) => self.locks.join(lock, session, mode, *may_wait),
                };
                if let Some(key) = idempotency_key.clone().filter(|_| !matches!(joined, Joined::NoSession)) {
                    self.joined.entry(key).or_insert(joined);
                }
                match (joined, reply) {
                    // No step concludes a request without a reply.
                    (Joined::Claim(token), Value::Nil) => self.locks.doubt(token),
                    (_, Value::Nil) => {}
                    _ => drop(self.joined.insert(number.to_string(), joined)),
                }
                Value::Any
            }
            SessionAction::Conclude { number, keeps_place } => {
                let joined = self.joined.remove(&number.to_string()).expect("it follows its first step");
                self.locks.conclude(joined, session, *keeps_place, reply)
            }
            SessionAction::Release { lock, real_token, idempotency_key } => {
                let token = real_token.map(|real| self.id_of(real));
                self.run_once(idempotency_key.as_ref(), checked, |locks| locks.release(lock, session, token))?
            }
        })
    }

    /// Changes the locks for a session that has passed its check, unless the idempotency key has a recorded reply.
    fn run_once(
        &mut self,
        idempotency_key: Option<&String>,
        checked: Result<(), Value>,
        change: impl FnOnce(&mut LockTable) -> Value,
    ) -> Result<Value, Value> {
        if let Some((_, reply)) = idempotency_key.and_then(|key| self.records.get(key)) {
            return Ok(Value::clone(reply));
        }
        checked?;
        let reply = change(&mut self.locks);
        let record = (reply.is_error().into(), Arc::new(reply.clone()));
        self.records.extend(idempotency_key.map(|key| (key.clone(), record)));
        Ok(reply)
    }

    /// Returns the store without the record of the action's idempotency key.
    fn forget(mut self, action: &SessionAction) -> Self {
        if let SessionAction::Join { idempotency_key: Some(key), .. }
        | SessionAction::SetValue { idempotency_key: Some(key), .. }
        | SessionAction::Release { idempotency_key: Some(key), .. } = action
        {
            self.joined.remove(key);
            self.records.remove(key);
        }
        self
    }

    /// Lets vanish what `real` lacks, if it may: a search would have to try each subset of the keys.
    fn dump(&mut self, is_backup: bool, real: &Value) -> Value {
        let is_listed = |key: &Key| {
            let is_key =
                |row: &[Value]| row[0].as_int() == Some(key.db().number().into()) && row[1].bytes() == key.as_bytes();
            real.items().iter().any(|row| is_key(row.items()))
        };
        let is_unseen = |key: &Key| {
            let stored = self.machine.keyspace().get(key);
            let is_left_out = |it| is_backup && (is_short_lived(it) || self.keys[key].owner.is_some());
            stored.is_none_or(is_left_out) || key.as_bytes().starts_with(names::SEQUENCE_PREFIX.as_bytes())
        };
        let lapses =
            self.lapses().into_iter().filter_map(|(_, it)| if let Lapse::Key(key) = it { Some(key) } else { None });
        lapses
            .filter(|key| !is_unseen(key) && !is_listed(key))
            .collect::<Vec<_>>()
            .iter()
            .for_each(|key| self.delete(key));
        let mut copy = self.clone();
        self.keys.iter().filter(|(_, facts)| is_backup && facts.owner.is_some()).for_each(|(key, _)| copy.delete(key));
        let ttl_ms_min = if is_backup { BACKUP_TTL_MS_MIN } else { 0 };
        let args = [DUMP_SCRIPT.into(), "0".into(), ttl_ms_min.to_string().into()];
        let result = copy.run(batch(vec![call(Database::ZERO, "EVAL", args)], false), None);
        let reply = result.call_replies().next().expect("the script has a reply");
        replies::with_times(replies::to_value(reply, Dialect::Resp2), 1).map(&|part| match part {
            Value::Time { ms, unit_ms, .. } if is_backup => Value::Time { ms, unit_ms, is_by_wall_clock: true },
            _ => part,
        })
    }

    fn may_vanish(&self, stored: &StoredKeyValue) -> bool {
        let is_in_namespace = stored.key().starts_with(NAMESPACE_PREFIX.as_bytes());
        let is_evictable = self.rules.evicts_any_key
            || self.rules.evicts_keys_with_ttl && stored.effective_deadline().is_some()
            || self.rules.evicts_in_namespace && is_in_namespace;
        is_short_lived(stored) || is_evictable && self.keys[&stored.to_key()].owner.is_none()
    }

    fn owned_keys(&self, session: u64) -> Vec<Key> {
        self.keys.iter().filter(|(_, facts)| facts.owner == Some(session)).map(|(key, _)| key.clone()).collect()
    }

    fn close_session(&mut self, session: u64) {
        self.owned_keys(session).iter().for_each(|key| self.delete(key));
        self.locks.close(session);
    }

    fn delete(&mut self, key: &Key) {
        self.run(KeyCommand::Delete(key.clone()).into(), None);
    }

    /// Ephemeral keys get no default TTL.
    fn set_default_ttl(&mut self, is_set: bool) {
        let Some(ttl_ms) = self.rules.namespace_ttl_ms else { return };
        let (mut table, default_ttl) = (NamespaceTable::default(), is_set.then_some(TtlMs(ttl_ms)));
        let (name, prefix) = ("n".to_owned(), NAMESPACE_PREFIX.to_owned());
        let config =
            NamespaceConfig { name, prefix, default_ttl, covers_all_databases: true, ..NamespaceConfig::default() };
        table.set(config).expect("it is valid");
        table.version = self.machine.cluster_map().namespaces().version + 1;
        self.apply(LogCommand::Meta(MetaCommand::Namespaces(table.into())));
    }

    fn apply(&mut self, command: LogCommand) -> ApplyOutcome {
        self.machine.apply(&entry(command))
    }

    /// Runs a request. The keys that it changes become those of `owner`, unless it only takes items from them.
    fn run(&mut self, mut request: WriteRequest, owner: Option<u64>) -> WriteResult {
        if let (Some(options), Some(bytes_max)) = (request.batch_options_mut(), self.rules.value_bytes_max) {
            options.value_bytes_max = bytes_max;
        }
        let (mut command, mut of_script) = (LogCommand::Write(request), None);
        if command.has_scripts() {
            let mut resolved =
                self.machine.clone().expand_scripts_into_writes(entry(command), &mut steadfast_lua::run_script);
            resolved.pieces.into_iter().for_each(|piece| drop(self.apply(LogCommand::Write(piece))));
            of_script = resolved.script_replies.remove(0).and_then(|it| it.write_result().cloned());
            command = resolved.entry.commands.remove(0);
        }
        self.note_renewals(&command);
        let mut foreign_sources = if owner.is_some() { self.keys_only_taken_from(&command) } else { BTreeSet::new() };
        foreign_sources.retain(|key| self.keys.get(key).and_then(|facts| facts.owner) != owner);
        let (before, mut outcome) = (self.machine.revision(), self.apply(command));
        if before != self.machine.revision() || !outcome.changes.keys.is_empty() {
            self.update_facts();
        }
        let is_owned = |key: &&Key| owner.is_some() && !foreign_sources.contains(key);
        for key in outcome.changes.keys.iter().filter(is_owned).filter(|key| self.machine.keyspace().get(key).is_some())
        {
            self.keys.entry(key.clone()).or_default().owner = owner;
        }
        let LogCommandResult::Write(result) = outcome.replies.remove(0).result else {
            unreachable!("it has no limits")
        };
        of_script.unwrap_or(result)
    }

    /// Returns the keys from which a command's calls take items, and which they change in no other way.
    fn keys_only_taken_from(&self, command: &LogCommand) -> BTreeSet<Key> {
        let (mut trial, mut taken, mut stored) = (self.machine.clone(), BTreeSet::new(), BTreeSet::new());
        let Some(request) = command.as_write_request() else { return taken };
        for call in request.calls() {
            let mut alone = request.clone();
            // An earlier call may have changed a watched key.
            alone.conditions.clear();
            alone.commands = vec![KeyCommand::Call(call.clone())].into();
            let changed = trial.apply(&entry(LogCommand::Write(alone))).changes.keys;
            let is_source = |key: &Key| match call.name() {
                name if name.ends_with("MOVE") && name != "MOVE" || name.ends_with("RPOPLPUSH") => {
                    call.stored_keys().next().as_ref() == Some(key)
                }
                name => name.contains("POP") || name.contains("REM") || TAKING_COMMANDS.contains(&name),
            };
            for key in changed {
                if is_source(&key) { &mut taken } else { &mut stored }.insert(key);
            }
        }
        &taken - &stored
    }

    fn note_renewals(&mut self, command: &LogCommand) {
        let calls = command.as_write_request().into_iter().flat_map(WriteRequest::calls);
        for key in calls.filter(|call| RENEWING_COMMANDS.contains(&call.name())).flat_map(RedisCall::stored_keys) {
            let has_ttl = self.machine.keyspace().get(&key).is_some_and(|it| it.deadline().is_some());
            self.keys.entry(key).and_modify(|facts| facts.may_be_renewed |= has_ttl);
        }
    }

    fn update_facts(&mut self) {
        let stored: BTreeMap<_, _> = self.machine.keyspace().iter().map(|it| (it.to_key(), it)).collect();
        for key in stored.keys() {
            self.keys.entry(key.clone()).or_default();
        }
        for (key, facts) in &mut self.keys {
            let revision = stored.get(key).map_or(0, |it| it.revision().0);
            if revision != facts.revision {
                *facts = KeyFacts { revision, real_revision: facts.real_revision, ..KeyFacts::default() };
            }
            facts.content_hash = stored.get(key).map_or(0, |it| content_hash(it));
        }
    }
}

fn entry(command: LogCommand) -> TimestampedLogCommands {
    TimestampedLogCommands { stamp: LogTime(WALL_MS), expired_max: u32::MAX, eviction: None, commands: vec![command] }
}

/// Whether a call gives its key to the request's session even if the key holds already what the call stores.
fn stores_anyway(call: &RedisCall, reply: &RedisReply) -> bool {
    let has = |words: &[&str]| call.args.iter().any(|arg| words.iter().any(|word| arg == word));
    let has_stored = match call.name() {
        "HSETEX" => *reply == RedisReply::Integer(1),
        "BITFIELD" => has(&["SET", "INCRBY"]),
        "ZADD" | "GEOADD" => !has(&["NX", "XX", "GT", "LT"]),
        _ => true,
    };
    STORING_COMMANDS.contains(&call.name()) && reply.failure().is_none() && has_stored
}

fn is_short_lived(stored: &StoredKeyValue) -> bool {
    stored.deadline().is_some_and(|deadline| deadline.0 < WALL_MS + SHORT_TTL_MS_MAX)
}

fn content_hash(stored: &StoredKeyValue) -> u64 {
    let (mut hasher, mut bytes) = (Xxh3Default::new(), Vec::new());
    stored.as_collection().into_iter().for_each(|collection| collection.encode_into(&mut bytes));
    if let Some(string) = stored.as_string() {
        let metadata = string.metadata();
        (xxh3_64(string.value_bytes()), metadata.flags, metadata.is_stale, metadata.is_claimed, metadata.is_item)
            .hash(&mut hasher);
    }
    (xxh3_64(&bytes), stored.kind().name(), stored.is_miss_lease(), stored.deadline().map(|it| it.0)).hash(&mut hasher);
    hasher.finish()
}
