//! `WATCH`, `MULTI` and `EXEC`: what a connection has watched and queued.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use steadfast_codec::types::{Database, Key, Slot};
use steadfast_codec::{Feature, limits};
use steadfast_lua::declares_no_writes;
use steadfast_lua::library::is_stand_in;
use steadfast_service::Node;
use steadfast_service::commands::CROSSSLOT;
use steadfast_service::keys::blocking::ContestedKeys;
use steadfast_service::modifiers::WriteModifiers;
use steadfast_state::commands::args::parse_db;
use steadfast_state::commands::eval::NO_FUNCTION;
use steadfast_state::commands::key::keyspace::{KeyspaceCommand, is_info_section_asked};
use steadfast_state::commands::script::KEYSPACE;
use steadfast_state::commands::{CommandSpec, KeySpec};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{Condition, Predicate};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::CommandPermission;
use tokio::time::Instant;

use super::clients::RedisClientInfo;
use super::parser::args_memory_bytes;
use super::patience::are_repeatable;
use super::port::RedisPortState;
use super::reply::{read_error_reply, request_error_reply};
use crate::listener::MemoryReservation;

/// Memory that a watched key takes besides its name.
const WATCHED_MEMORY_BYTES: usize = 128;
/// Bytes reserved for a watched key in a log entry, besides its name.
const WATCHED_ENTRY_BYTES: usize = 22;
/// So many reads of one `WATCH` share a quorum check. No more do, since a leader sends each key with its value.
const CONCURRENT_WATCH_READS_MAX: usize = 128;

const EARLIER_ERRORS: Failure =
    Failure::from_static(FailureKind::Discarded, "Transaction discarded because of previous errors.");
const WATCH_FAILED: Failure = Failure::from_static(
    FailureKind::Discarded,
    "Transaction discarded because a WATCH before it failed; start again with WATCH",
);
const NO_MEMORY: Failure = Failure::from_static(
    FailureKind::Discarded,
    "Transaction discarded because the node has no memory left for open transactions; \
                         send it again, best in one pipeline",
);

/// A connection's watched keys, and its transaction if one is open.
#[derive(Debug)]
pub(super) struct MultiState {
    queue: Option<MultiQueue>,
    watched: BTreeMap<Key, Predicate>,
    /// The bytes of the watched keys' names.
    watched_bytes: usize,
    failed_watches: WatchCommandErrors,
    parked: MemoryReservation,
}

/// The `WATCH` commands that failed. Their keys are unguarded, so `EXEC` must not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WatchCommandErrors {
    None,
    /// One `WATCH` failed, with this hash of its keys. Clients may retry it by themselves.
    One(u64),
    Several,
}

#[derive(Debug, Default)]
struct MultiQueue {
    calls: Vec<RedisCall>,
    /// The name and function of each `FCALL`, with its index in `calls`: it runs the code as of `EXEC`.
    functions: Vec<(usize, Vec<Bytes>)>,
    /// The permission, database and keys of each command that parsing has rewritten into another.
    rewritten: Vec<(CommandPermission, Database, Vec<Bytes>)>,
    deferred: CommandsDeferredAfterExec,
    /// The words of each `INFO` among `calls`, with its index there: the node adds the sections not about keys.
    reports: Vec<(usize, Vec<Bytes>)>,
    /// The transaction's flushes and swaps with their indexes in `calls` and their arguments, for the audit log.
    audited: Vec<(usize, &'static str, String)>,
    /// What the transaction's last `SELECT` chose. The connection follows only when that deferred `SELECT` runs.
    db: Option<Database>,
    modifiers: Option<Box<WriteModifiers>>,
    /// The bytes of the queued commands in a log entry.
    entry_bytes: usize,
    memory_bytes: usize,
    /// The reply to `EXEC`, once the transaction is certain to fail. Nothing is kept from then on.
    aborted: Option<Failure>,
}

/// Connection commands to run after a transaction's calls, with the positions of their replies.
pub(super) type CommandsDeferredAfterExec = Vec<(usize, Vec<Bytes>)>;

impl MultiState {
    pub(super) fn new(port: &RedisPortState) -> Self {
        let failed_watches = WatchCommandErrors::None;
        let parked = port.capacity.new_parked_reservation();
        Self { queue: None, watched: BTreeMap::new(), watched_bytes: 0, failed_watches, parked }
    }

    pub(super) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns what the open transaction has queued.
    pub(super) fn queued(&self) -> Option<(&[RedisCall], &CommandsDeferredAfterExec)> {
        self.queue.as_ref().map(|queue| (&queue.calls[..], &queue.deferred))
    }

    /// Returns `node` with the open transaction's idempotency key, if it has one, and the transaction's first key.
    pub(super) fn with_idempotency_key(&self, node: &Node) -> Option<(Node, Option<Key>)> {
        let queue = self.queue.as_ref()?;
        let modifiers = queue.modifiers.as_deref().filter(|it| it.idempotency_key.is_some())?;
        let first = queue.calls.iter().flat_map(RedisCall::keys).next();
        Some((
            node.with_modifiers(modifiers.clone()),
            first.and_then(|it| Key::try_from(Bytes::copy_from_slice(it)).ok()),
        ))
    }

    pub(super) fn selected_db(&self) -> Option<Database> {
        self.queue.as_ref()?.db
    }

    /// Whether `EXEC` would run a flush or a swap.
    pub(super) fn changes_all_keys(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| !queue.audited.is_empty())
    }

    /// Makes a call of each `PUBLISH` in a transaction that writes, so that its message follows the log. Such calls run
    /// as scripts do, which rules out a transaction beyond their lowest limits.
    pub(super) fn turn_messages_into_calls(&mut self, node: &Node) {
        let bytes_max = 2 * node.commands().request_limits().value_bytes_max;
        let Some(queue) = self.queue.as_mut().filter(|it| !it.deferred.is_empty()) else { return };
        let fits = queue.calls.len() < limits::SCRIPT_WRITES_MAX && queue.entry_bytes < bytes_max;
        let writes = |call: &RedisCall| call.changes_data() && call.keys().next().is_some();
        if !(fits && queue.calls.iter().any(writes) && node.cluster_has(Feature::LoggedMessages)) {
            return;
        }
        for (position, args) in std::mem::take(&mut queue.deferred) {
            if !is_publish(&args) {
                queue.deferred.push((position, args));
                continue;
            }
            let index = position - queue.deferred.len();
            queue.calls.insert(index, RedisCall::of(&KEYSPACE, Database::ZERO, args));
            let indexes = queue.functions.iter_mut().chain(&mut queue.reports).map(|(index, _)| index);
            indexes.chain(queue.audited.iter_mut().map(|it| &mut it.0)).for_each(|it| *it += usize::from(index <= *it));
        }
    }

    /// Takes the indexes, names and arguments of the queued calls that the audit log records.
    pub(super) fn take_audited(&mut self) -> Vec<(usize, &'static str, String)> {
        self.queue.as_mut().map(|queue| std::mem::take(&mut queue.audited)).unwrap_or_default()
    }

    /// Takes the queued `INFO` commands that run as calls, with the indexes of those calls.
    pub(super) fn take_reports(&mut self) -> Vec<(usize, Vec<Bytes>)> {
        self.queue.as_mut().map(|queue| std::mem::take(&mut queue.reports)).unwrap_or_default()
    }

    /// Whether the open transaction is known to need several shards.
    pub(super) fn crosses_shards(&self, port: &RedisPortState) -> bool {
        let calls = self.queue.iter().flat_map(|queue| &queue.calls);
        let keys = self.watched.keys().map(Key::as_bytes).chain(calls.clone().flat_map(RedisCall::keys));
        port.node.commands().spans_shards(keys, calls.clone())
            || calls.filter(|call| call.as_script().is_some()).any(|call| port.crosses_shards(call))
    }

    /// Whether `EXEC` would do something that other clients can see.
    pub(super) fn may_write(&self, has_effects: impl Fn(&[Bytes]) -> bool) -> bool {
        self.queue.as_ref().is_some_and(|queue| {
            let declares_none =
                |call: &RedisCall| call.is_lua() && call.as_script().is_some_and(|it| declares_no_writes(it.text));
            // Of the commands about all keys, the audited ones write.
            let writes =
                |call: &RedisCall| call.is_write() && !call.name().ends_with("_RO") && call.name() != "KEYSPACE";
            !queue.audited.is_empty()
                || queue.calls.iter().any(|call| writes(call) && !declares_none(call))
                || queue.deferred.iter().any(|(_, args)| has_effects(args))
        })
    }

    /// Returns the keys of the open transaction whose blocked clients go first, if there are any.
    pub(super) fn contested_keys(&self, port: &RedisPortState) -> Option<ContestedKeys> {
        port.node.keys().contested_keys(&self.queue.as_ref()?.calls, &mut self.watched.keys())
    }

    pub(super) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    /// Returns about how large the reply to `EXEC` can be; 0 if it is short.
    pub(super) fn reply_bytes_max(&self) -> usize {
        let calls = self.queue.iter().flat_map(|queue| &queue.calls);
        calls.map(RedisCall::reply_bytes_max).sum::<usize>().min(limits::REPLY_BYTES_MAX)
    }

    pub(super) fn begin(&mut self) -> Result<RedisReply, Failure> {
        if self.is_open() {
            return Err("MULTI calls can not be nested".into());
        }
        self.queue = Some(MultiQueue::default());
        Ok(RedisReply::Done)
    }

    pub(super) fn discard(&mut self) -> Result<RedisReply, Failure> {
        self.queue.take().ok_or("DISCARD without MULTI")?;
        self.unwatch();
        Ok(RedisReply::Done)
    }

    pub(super) fn modifiers_mut(&mut self) -> Option<&mut WriteModifiers> {
        Some(self.queue.as_mut()?.modifiers.get_or_insert_default())
    }

    pub(super) fn unwatch(&mut self) {
        (self.watched, self.watched_bytes) = (BTreeMap::new(), 0);
        self.failed_watches = WatchCommandErrors::None;
    }

    /// Aborts the open transaction, if any.
    pub(super) fn mark_failed_if_open(&mut self) {
        self.abort_with(EARLIER_ERRORS);
    }

    fn abort_with(&mut self, why: Failure) {
        if let Some(queue) = &mut self.queue {
            *queue = MultiQueue { aborted: queue.aborted.take().or(Some(why)), ..MultiQueue::default() };
        }
    }

    /// Returns the bytes that the watched keys leave of a request.
    fn calls_bytes_max(&self, node: &Node) -> usize {
        let watched_bytes = self.watched_bytes + WATCHED_ENTRY_BYTES * self.watched.len();
        node.commands().request_limits().request_bytes_max.saturating_sub(watched_bytes)
    }

    fn memory_bytes(&self) -> usize {
        let queued = self.queue.as_ref().map_or(0, |queue| queue.memory_bytes);
        queued + self.watched_bytes + WATCHED_MEMORY_BYTES * self.watched.len()
    }

    /// Reserves memory for the transaction and the watched keys. Returns the bytes that do not fit.
    pub(super) fn reserve_and_return_shortfall(&mut self) -> usize {
        let bytes = self.memory_bytes();
        if self.parked.try_resize(bytes) { 0 } else { bytes - self.parked.bytes() }
    }

    /// Reserves memory for the transaction, or else fails the transaction and frees its commands.
    pub(super) fn reserve_memory_or_fail_multi(&mut self) {
        if 0 < self.reserve_and_return_shortfall() {
            self.abort_with(NO_MEMORY);
        }
    }

    pub(super) async fn watch(
        &mut self,
        port: &RedisPortState,
        (db, keys): (Database, &[Bytes]),
        deadline: Instant,
    ) -> Result<(), Failure> {
        self.add_watched(port, (db, keys), deadline).await.inspect_err(|_| self.record_failed_watch(keys))?;
        if self.failed_watches != WatchCommandErrors::None
            && self.failed_watches == WatchCommandErrors::One(hash_keys(keys))
        {
            self.failed_watches = WatchCommandErrors::None;
        }
        Ok(())
    }

    /// Watches all of these keys, or none of them.
    async fn add_watched(
        &mut self,
        port: &RedisPortState,
        (db, keys): (Database, &[Bytes]),
        deadline: Instant,
    ) -> Result<(), Failure> {
        let keys = self.admit_watched(&port.node, db, keys)?;
        let read = |key: Key| async move {
            let condition = port.node.keys().read_unchanged_condition(key, deadline).await;
            condition.map_err(|error| read_error_reply(&error))
        };
        let conditions: Vec<_> =
            stream::iter(keys).map(read).buffered(CONCURRENT_WATCH_READS_MAX).try_collect().await?;
        self.watched_bytes += conditions.iter().map(|it| it.key.as_bytes().len()).sum::<usize>();
        self.watched.extend(conditions.into_iter().map(|it| (it.key, it.predicate)));
        Ok(())
    }

    /// Returns the keys that are not watched yet, with memory reserved for them. The first sight of a key counts.
    fn admit_watched(&mut self, node: &Node, db: Database, names: &[Bytes]) -> Result<Vec<Key>, Failure> {
        let (mut keys, mut seen, mut name_bytes) = (Vec::new(), BTreeSet::new(), 0);
        let keys_max = limits::WATCHED_KEYS_MAX;
        for name in names {
            node.commands().check_key_size(name)?;
            let key = Key::new(db, Bytes::copy_from_slice(name))?;
            if !seen.insert(name) || self.watched.contains_key(&key) {
                continue;
            }
            keys.push(key);
            name_bytes += name.len();
            let has_room = name_bytes + WATCHED_ENTRY_BYTES * keys.len() <= self.calls_bytes_max(node);
            if keys_max < self.watched.len() + keys.len() || !has_room {
                return Err("too many keys are watched".into());
            }
            if !self.parked.try_resize(self.memory_bytes() + name_bytes + WATCHED_MEMORY_BYTES * keys.len()) {
                return Err(Failure::custom(
                    "OOM the node has no memory left for watched keys; watch fewer, or try again later",
                ));
            }
        }
        Ok(keys)
    }

    pub(super) fn record_failed_watch(&mut self, keys: &[Bytes]) {
        let this = WatchCommandErrors::One(hash_keys(keys));
        let is_only = [WatchCommandErrors::None, this].contains(&self.failed_watches);
        self.failed_watches = if is_only { this } else { WatchCommandErrors::Several };
    }

    /// Queues a command of the open transaction: its call, or else its words for the connection to answer.
    pub(super) fn enqueue(&mut self, call: Option<RedisCall>, args: &[Bytes], node: &Node) -> Result<(), Failure> {
        let calls_bytes_max = self.calls_bytes_max(node);
        let queue = self.queue.as_mut().ok_or("there is no transaction")?;
        if queue.aborted.is_some() {
            return Ok(());
        }
        let place = queue.calls.len() + queue.deferred.len();
        let own_bytes = || args.iter().map(Bytes::len).sum();
        queue.entry_bytes += call.as_ref().map_or_else(own_bytes, RedisCall::encoded_bytes);
        let commands_max = node.commands().request_limits().transaction_commands_max;
        if commands_max <= place {
            return Err(too_long_error("transaction_commands_max", commands_max));
        }
        if calls_bytes_max < queue.entry_bytes {
            return Err(too_long_error("request_bytes_max", node.commands().request_limits().request_bytes_max));
        }
        queue.memory_bytes += args_memory_bytes(call.as_ref().map_or(args, |call| &call.args));
        if call.is_some() && is_fcall(&args[0]) {
            queue.functions.push((queue.calls.len(), deep_copy_args(&args[..2])));
            queue.memory_bytes += args_memory_bytes(&args[..2]);
        }
        if let Some(call) = &call
            && let Some((number, sent)) = CommandSpec::by_name(&args[0])
            && number != call.operation
            && sent.keys != KeySpec::NONE
        {
            let keys: Vec<Bytes> = sent.key_args(&args[1..]).map(|key| Bytes::copy_from_slice(key)).collect();
            queue.memory_bytes += args_memory_bytes(&keys);
            queue.rewritten.push((CommandPermission::for_command(number), call.db, keys));
        }
        if let [name, db] = args
            && name.eq_ignore_ascii_case(b"SELECT")
        {
            queue.db = parse_db(db).ok().or(queue.db);
        }
        match KeyspaceCommand::by_name(&args[0]).filter(|_| call.is_some()) {
            Some(KeyspaceCommand::Info) => {
                queue.reports.push((queue.calls.len(), deep_copy_args(args)));
                queue.memory_bytes += args_memory_bytes(args);
            }
            Some(command @ (KeyspaceCommand::FlushAll | KeyspaceCommand::FlushDb | KeyspaceCommand::SwapDb)) => {
                let detail = args[1..].join(&b' ').escape_ascii().to_string();
                let detail = with_database(command.name(), detail, call.as_ref().map_or(Database::ZERO, |it| it.db));
                queue.audited.push((queue.calls.len(), command.name(), detail));
                queue.memory_bytes += args_memory_bytes(args);
            }
            Some(_) | None => {}
        }
        match call {
            Some(call) => queue.calls.push(call),
            None => queue.deferred.push((place, deep_copy_args(args))),
        }
        Ok(())
    }

    /// Ends the open transaction and returns its calls, if running those atomically is all that `EXEC` has to do.
    pub(super) fn take_plain_calls(&mut self) -> Option<Vec<RedisCall>> {
        let is_guarded = self.is_watching() || self.failed_watches != WatchCommandErrors::None;
        // Functions and commands about all keys count as scripts.
        let is_plain = |queue: &mut MultiQueue| {
            (queue.aborted.is_none() && queue.modifiers.is_none())
                && (queue.deferred.is_empty() && queue.rewritten.is_empty() && !queue.calls.is_empty())
                && queue.calls.iter().all(|call| call.as_script().is_none())
        };
        self.queue.take_if(|queue| !is_guarded && is_plain(queue)).map(|queue| queue.calls)
    }

    /// Runs the queued calls. Returns their outputs and the commands left to the connection; `None` if a watched key
    /// has changed.
    pub(super) async fn exec(
        &mut self,
        port: &RedisPortState,
        node: &Node,
        client: &RedisClientInfo,
    ) -> Result<Option<(Vec<RedisReply>, CommandsDeferredAfterExec)>, Failure> {
        let MultiQueue { mut calls, functions, rewritten, deferred, modifiers, aborted, .. } =
            self.queue.take().ok_or("EXEC without MULTI")?;
        let is_unguarded = self.failed_watches != WatchCommandErrors::None;
        let calls_bytes_max = self.calls_bytes_max(node);
        let watched =
            std::mem::take(&mut self.watched).into_iter().map(|(key, predicate)| Condition { key, predicate });
        let watched = Vec::from_iter(watched);
        self.unwatch();
        if let Some(why) = aborted.or(is_unguarded.then_some(WATCH_FAILED)) {
            return Err(why);
        }
        if calls.is_empty() && watched.is_empty() && modifiers.as_ref().is_none_or(|it| it.fence.is_none()) {
            return Ok(Some((Vec::new(), deferred)));
        }
        // Rights may have changed since they were queued, and the node checks only the calls that they have become.
        for (permission, db, keys) in rewritten {
            node.authorize(|rights| rights.in_db(db).check_access(&permission, keys.iter().map(|key| &key[..])))?;
        }
        if !functions.is_empty() {
            port.sync_cluster_map().await?;
            reparse_queued_fcalls(node, &mut calls, functions, calls_bytes_max).map_err(|why| discarded_error(&why))?;
        }
        let keys = watched.iter().map(|watched| watched.key.as_bytes());
        let slots = keys.chain(calls.iter().flat_map(RedisCall::keys)).map(Slot::for_key_bytes);
        let slots: BTreeSet<Slot> = slots.collect();
        if 1 < slots.len() && !port.node.commands().allows_cross_slot() {
            let refusal = CROSSSLOT.with_suffix(": give them a common {tag}, or send them without MULTI");
            let hint = if port.is_for_cluster_clients { ", or to the port of --redis" } else { "" };
            return Err(refusal.with_suffix(hint));
        }
        let started = Instant::now();
        let nulls: Vec<_> = calls.iter().map(RedisCall::null_arrays).collect();
        let modified = modifiers.map(|modifiers| node.with_modifiers(*modifiers));
        let node = modified.as_ref().unwrap_or(node);
        let executed = if calls.iter().any(is_stand_in) {
            let recorded = node.keys().find_recorded_result(calls, started + port.timeout_for(client)).await;
            recorded.transpose().ok_or_else(|| discarded_error(&NO_FUNCTION))?.map(|response| response.body)
        } else {
            let (may_wait, mut request) = (are_repeatable(&calls), (watched, calls));
            loop {
                let (copy, began) = (client.is_patient().then(|| request.clone()), Instant::now());
                let attempt = node.keys().exec_transaction(request.0, request.1, began + port.timeout.duration);
                let attempt = port.settling(may_wait, attempt).await;
                match copy.filter(|_| port.tries_again(client, &attempt, (started, began))) {
                    Some(copy) => request = copy,
                    None => break attempt,
                }
            }
        };
        match executed {
            Ok(WriteResult::Undone(why)) => Err(why.to_execabort_error()),
            Ok(result) => Ok(result.into_call_replies().map(|mut outputs| {
                nulls.iter().zip(&mut outputs).for_each(|(nulls, output)| nulls.mark(output));
                (outputs, deferred)
            })),
            Err(error) => Err(request_error_reply(&error)),
        }
    }
}

fn discarded_error(why: &Failure) -> Failure {
    Failure::new(FailureKind::Discarded, format!("Transaction discarded because of: {why}"))
}

fn too_long_error(setting: &str, limit: usize) -> Failure {
    format!("the transaction is too long: {setting} is {limit}").into()
}

/// Replaces the code of queued `FCALL`s by their functions' current code, or by stand-ins.
fn reparse_queued_fcalls(
    node: &Node,
    calls: &mut [RedisCall],
    functions: Vec<(usize, Vec<Bytes>)>,
    calls_bytes_max: usize,
) -> Result<(), Failure> {
    let mut bytes: usize = calls.iter().map(RedisCall::encoded_bytes).sum();
    for (index, head) in functions {
        let args = [&head[1..], &calls[index].args[1..]].concat();
        let call = node.commands().parse_call_or_stand_in(calls[index].db, &head[0], args)?;
        bytes = bytes - calls[index].encoded_bytes() + call.encoded_bytes();
        if calls_bytes_max < bytes {
            return Err(too_long_error("request_bytes_max", node.commands().request_limits().request_bytes_max));
        }
        calls[index] = RedisCall { lookup_mode: calls[index].lookup_mode, ..call };
    }
    Ok(())
}

/// Copies words that are kept: slices would pin whole read buffers.
pub(super) fn deep_copy_args(args: &[Bytes]) -> Vec<Bytes> {
    args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect()
}

/// Whether a connection command reads or deletes all keys, so that its place in a transaction matters.
pub(super) fn concerns_all_keys(args: &[Bytes]) -> bool {
    let command = KeyspaceCommand::by_name(&args[0]);
    command.is_some_and(|it| it != KeyspaceCommand::Info || is_info_section_asked(&args[1..], "keyspace"))
}

/// Whether these words are a complete `PUBLISH` or `SPUBLISH`.
pub(super) fn is_publish(args: &[Bytes]) -> bool {
    matches!(args, [name, _, _] if name.eq_ignore_ascii_case(b"PUBLISH") || name.eq_ignore_ascii_case(b"SPUBLISH"))
}

pub(super) fn is_fcall(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"FCALL") || name.eq_ignore_ascii_case(b"FCALL_RO")
}

fn hash_keys(keys: &[Bytes]) -> u64 {
    let mut hasher = DefaultHasher::new();
    keys.hash(&mut hasher);
    hasher.finish()
}

/// Adds to the arguments of `FLUSHDB` which database it empties, for the audit log.
pub(super) fn with_database(action: &str, args: String, db: Database) -> String {
    if action == "FLUSHDB" { format!("{args} in database {db}").trim_start().to_owned() } else { args }
}
