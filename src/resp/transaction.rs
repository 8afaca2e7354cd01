//! `WATCH`, `MULTI` and `EXEC`: what a connection has watched and queued.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Slot};
use steadfast_raft::service::Node;
use steadfast_raft::service::call::CROSSSLOT;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::request::Condition;
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::limit;
use tokio::time::Instant;

use super::parser::memory_bytes;
use super::port::Port;
use crate::listener::Reservation;

/// Memory that a watched key takes besides its name.
const WATCHED_MEMORY_BYTES: usize = 128;
/// Room left for it in a log entry, besides its name.
const WATCHED_ENTRY_BYTES: usize = 18;

const TOO_LONG: &str = "the transaction is too long";
const EARLIER_ERRORS: Failure =
    Failure::fixed(FailureKind::Discarded, "Transaction discarded because of previous errors.");
const WATCH_FAILED: Failure = Failure::fixed(
    FailureKind::Discarded,
    "Transaction discarded because a WATCH before it failed; start again with WATCH",
);
const NO_MEMORY: Failure = Failure::fixed(
    FailureKind::Discarded,
    "Transaction discarded because the node has no memory left for open transactions; \
                         send it again, best in one pipeline",
);

/// A connection's watched keys, and its transaction if one is open.
#[derive(Debug)]
pub(super) struct Transaction {
    queue: Option<Queue>,
    watched: Vec<Condition>,
    /// The bytes of their names.
    watched_bytes: usize,
    failed_watches: FailedWatches,
    parked: Reservation,
}

/// The `WATCH` commands that failed. Their keys are unguarded, so `EXEC` must not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FailedWatches {
    None,
    /// One, with this hash of its keys. Clients may retry it by themselves.
    One(u64),
    Several,
}

/// Commands of a transaction.
#[derive(Debug, Default)]
struct Queue {
    calls: Vec<Call>,
    /// The name and function of each `FCALL`, with its index in `calls`: it runs the code as of `EXEC`.
    functions: Vec<(usize, Vec<Bytes>)>,
    own: OwnCommands,
    /// Their bytes in a log entry.
    entry_bytes: usize,
    memory_bytes: usize,
    /// The reply to `EXEC`, once the transaction is certain to fail. Nothing is kept from then on.
    aborted: Option<Failure>,
}

/// Connection commands to run after the others, with the positions of their replies.
pub(super) type OwnCommands = Vec<(usize, Vec<Bytes>)>;

impl Transaction {
    pub(super) fn none(port: &Port) -> Self {
        let (failed_watches, parked) = (FailedWatches::None, port.capacity.parking());
        Self { queue: None, watched: Vec::new(), watched_bytes: 0, failed_watches, parked }
    }

    /// Whether commands are being queued.
    pub(super) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// Whether keys are watched.
    pub(super) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    /// Returns about how large the reply to `EXEC` can be; 0 if it is short.
    pub(super) fn reply_bytes_max(&self) -> usize {
        let calls = self.queue.iter().flat_map(|queue| &queue.calls);
        calls.map(Call::reply_bytes_max).sum::<usize>().min(limits::ANSWER_BYTES_MAX)
    }

    /// Answers `MULTI`.
    pub(super) fn begin(&mut self) -> Result<Output, Failure> {
        if self.is_open() {
            return Err("MULTI calls can not be nested".into());
        }
        self.queue = Some(Queue::default());
        Ok(Output::Done)
    }

    /// Answers `DISCARD`.
    pub(super) fn discard(&mut self) -> Result<Output, Failure> {
        self.queue.take().ok_or("DISCARD without MULTI")?;
        self.unwatch();
        Ok(Output::Done)
    }

    pub(super) fn unwatch(&mut self) {
        (self.watched, self.watched_bytes) = (Vec::new(), 0);
        self.failed_watches = FailedWatches::None;
    }

    /// Dooms the open transaction, if any.
    pub(super) fn abort(&mut self) {
        self.abort_with(EARLIER_ERRORS);
    }

    fn abort_with(&mut self, why: Failure) {
        if let Some(queue) = &mut self.queue {
            *queue = Queue { aborted: queue.aborted.take().or(Some(why)), ..Queue::default() };
        }
    }

    /// Returns the room that the watched keys leave in a log entry.
    fn calls_bytes_max(&self) -> usize {
        limits::TRANSACTION_BYTES_MAX
            - self.watched_bytes
            - WATCHED_ENTRY_BYTES * self.watched.len()
    }

    fn memory_bytes(&self) -> usize {
        let queued = self.queue.as_ref().map_or(0, |queue| queue.memory_bytes);
        queued + self.watched_bytes + WATCHED_MEMORY_BYTES * self.watched.len()
    }

    /// Counts its memory in the parked budget, and returns the bytes that do not fit there.
    pub(super) fn park(&mut self) -> usize {
        let bytes = self.memory_bytes();
        if self.parked.try_resize(bytes) { 0 } else { bytes - self.parked.bytes() }
    }

    /// Parks it, or else frees its commands.
    pub(super) fn park_or_abort(&mut self) {
        if 0 < self.park() {
            self.abort_with(NO_MEMORY);
        }
    }

    /// Answers `WATCH`.
    pub(super) async fn watch(&mut self, port: &Port, keys: &[Bytes]) -> Result<(), Failure> {
        self.add_watched(port, keys).await.inspect_err(|_| self.watch_failed(keys))?;
        if self.failed_watches != FailedWatches::None
            && self.failed_watches == FailedWatches::One(hash(keys))
        {
            self.failed_watches = FailedWatches::None;
        }
        Ok(())
    }

    async fn add_watched(&mut self, port: &Port, keys: &[Bytes]) -> Result<(), Failure> {
        for key in keys {
            // The first sight of a key counts.
            if self.watched.iter().any(|watched| watched.key.as_bytes() == key) {
                continue;
            }
            if self.watched.len() == limits::TRANSACTION_ITEMS_MAX {
                return Err("too many keys are watched".into());
            }
            let key = Key::try_from(Bytes::copy_from_slice(key))?;
            let (key_bytes, slot) = (key.as_bytes().len(), Slot::of(&key));
            if !self.parked.try_resize(self.memory_bytes() + key_bytes + WATCHED_MEMORY_BYTES) {
                return Err(Failure::custom(
                    "OOM the node has no memory left for watched keys; watch fewer, or try again later",
                ));
            }
            let deadline = Instant::now() + limits::READ_TIMEOUT_DEFAULT;
            let watched = port.node.watch_key(key, deadline).await;
            self.watched.push(watched.map_err(|error| port.failure(&error, Some(slot), false))?);
            self.watched_bytes += key_bytes;
        }
        Ok(())
    }

    pub(super) fn watch_failed(&mut self, keys: &[Bytes]) {
        let this = FailedWatches::One(hash(keys));
        let is_only = [FailedWatches::None, this].contains(&self.failed_watches);
        self.failed_watches = if is_only { this } else { FailedWatches::Several };
    }

    /// Queues a command of the open transaction: its call, or else its words for the connection to answer.
    pub(super) fn enqueue(&mut self, call: Option<Call>, words: &[Bytes]) -> Result<(), Failure> {
        let calls_bytes_max = self.calls_bytes_max();
        let queue = self.queue.as_mut().ok_or("there is no transaction")?;
        if queue.aborted.is_some() {
            return Ok(());
        }
        let place = queue.calls.len() + queue.own.len();
        let own_bytes = || words.iter().map(Bytes::len).sum();
        queue.entry_bytes += call.as_ref().map_or_else(own_bytes, Call::bytes);
        if place == limits::BATCH_CALLS_MAX || calls_bytes_max < queue.entry_bytes {
            return Err(TOO_LONG.into());
        }
        queue.memory_bytes += memory_bytes(call.as_ref().map_or(words, |call| &call.words));
        if call.is_some() && is_fcall(&words[0]) {
            queue.functions.push((queue.calls.len(), copied(&words[..2])));
            queue.memory_bytes += memory_bytes(&words[..2]);
        }
        match call {
            Some(call) => queue.calls.push(call),
            None => queue.own.push((place, copied(words))),
        }
        Ok(())
    }

    /// Runs the queued calls. Returns their outputs and the commands left to the connection; `None` if a watched key
    /// has changed.
    pub(super) async fn exec(
        &mut self,
        port: &Port,
        node: &Node,
    ) -> Result<Option<(Vec<Output>, OwnCommands)>, Failure> {
        let Queue { mut calls, functions, own, aborted, .. } =
            self.queue.take().ok_or("EXEC without MULTI")?;
        let is_unguarded = self.failed_watches != FailedWatches::None;
        let calls_bytes_max = self.calls_bytes_max();
        let watched = std::mem::take(&mut self.watched);
        self.unwatch();
        if let Some(why) = aborted.or(is_unguarded.then_some(WATCH_FAILED)) {
            return Err(why);
        }
        if calls.is_empty() && watched.is_empty() {
            return Ok(Some((Vec::new(), own)));
        }
        if !functions.is_empty() {
            port.sync_libraries().await?;
            reload_functions(node, &mut calls, functions, calls_bytes_max).map_err(|why| {
                Failure::new(
                    FailureKind::Discarded,
                    format!("Transaction discarded because of: {why}"),
                )
            })?;
        }
        let keys = watched.iter().map(|watched| watched.key.as_bytes());
        let slots = keys.chain(calls.iter().flat_map(Call::keys)).map(Slot::of_bytes);
        let slots: BTreeSet<Slot> = slots.collect();
        if 1 < slots.len() && !port.node.keeps_keys_together() {
            return Err(
                CROSSSLOT.followed_by(": give them a common {tag}, or send them without MULTI")
            );
        }
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        match node.transact(watched, calls, deadline).await {
            Ok(Some(outputs)) => limit::aborted(&outputs).map_or(Ok(Some((outputs, own))), Err),
            Ok(None) => Ok(None),
            Err(error) => Err(port.failure(&error, slots.first().copied(), true)),
        }
    }
}

/// Replaces the code of queued `FCALL`s by the current one.
fn reload_functions(
    node: &Node,
    calls: &mut [Call],
    functions: Vec<(usize, Vec<Bytes>)>,
    calls_bytes_max: usize,
) -> Result<(), Failure> {
    let mut bytes: usize = calls.iter().map(Call::bytes).sum();
    for (index, head) in functions {
        let call = node.parse(&head[0], [&head[1..], &calls[index].words[1..]].concat())?;
        bytes = bytes - calls[index].bytes() + call.bytes();
        if calls_bytes_max < bytes {
            return Err(TOO_LONG.into());
        }
        calls[index] = call;
    }
    Ok(())
}

/// Copies words that are kept: slices would pin whole read buffers.
pub(super) fn copied(words: &[Bytes]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word)).collect()
}

pub(super) fn is_fcall(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"FCALL") || name.eq_ignore_ascii_case(b"FCALL_RO")
}

fn hash(keys: &[Bytes]) -> u64 {
    let mut hasher = DefaultHasher::new();
    keys.hash(&mut hasher);
    hasher.finish()
}
