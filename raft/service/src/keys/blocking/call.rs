//! Blocking pops and reads: `BLPOP`, `XREAD` and similar.
//!
//! ```text
//!   check --> there is an item, and no earlier waiter -----> pop --> reply
//!    |                                                        |
//!    | nothing                                                | another client was faster
//!    +--> queued ([`super::queues`]) <------------------------+
//!           |              |                    |
//!           a turn: pop    timeout: nil         the client disconnected: nothing is taken
//! ```
//!
//! Waiting writes nothing to the log, apart from a consumer's idle time. A pop does, and its outcome is the reply, even if
//! unknown: only a pop that was certainly not applied is retried. So each item is delivered at most once; if a client
//! never saw one, it was popped just before the client disconnected, or the client got `UNKNOWN`.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use steadfast_codec::limits;
use steadfast_codec::types::Slot;
use steadfast_raft::node::api::{ReadConsistency, RequestError};
use steadfast_state::commands::wait::{AwaitedKey, BlockingSpec};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::meta::RestoreRefusal;
use steadfast_state::failure::Failure;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_sys::runtime;
use tokio::time::{Instant, sleep, sleep_until};

use super::probes::{HINT, run_probes};
use super::queues::{BlockedClientQueues, QueuePlace};
use super::waiters::hash_key;
use crate::Node;
use crate::waiter::is_transient;

/// Pause before a rejected pop is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A woken client waits for the shards of its other keys for 1/N of a command's timeout.
const OTHER_SHARDS_TIMEOUT_DIVISOR: u32 = 8;

/// A call such as `BLPOP`, which waits for an item. The protocol drives the call, and watches the client meanwhile.
#[derive(Debug)]
pub struct BlockingCall {
    queues: Arc<BlockedClientQueues>,
    /// Acts for the client, whose rights may change during the wait.
    node: Node,
    call: RedisCall,
    wait: BlockingSpec,
    deadline: Option<Instant>,
    /// Whether the call's keys were seen empty since it arrived, which makes nil a correct reply.
    saw_nothing: bool,
    /// Whether the call began while the cluster took writes.
    ends_if_closed: bool,
    execution_time: Duration,
}

/// Why a blocked client stops waiting for its turn.
#[derive(Debug)]
pub enum WakeReason {
    /// This key has an item for the client.
    Key(Bytes),
    /// The call's timeout has passed.
    Timeout,
    /// The cluster has become a standby, so the client must turn to another.
    Closed,
}

impl BlockingCall {
    /// Prepares a call, with what [`RedisCall::blocking_spec`] has returned for it.
    pub fn new(queues: Arc<BlockedClientQueues>, node: Node, call: RedisCall, wait: BlockingSpec) -> Self {
        let ends_if_closed = !node.inner.ctx.with_cluster_map(ClusterMap::restore_cordon).is_following();
        Self {
            queues,
            node,
            call,
            wait,
            deadline: None,
            saw_nothing: false,
            ends_if_closed,
            execution_time: Duration::ZERO,
        }
    }

    /// Returns the Redis call that waits.
    pub fn call(&self) -> &RedisCall {
        &self.call
    }

    /// Returns how long the call has executed so far, without the wait.
    pub fn execution_time(&self) -> Duration {
        self.execution_time
    }

    /// Starts the call's timeout, and returns the reply if the call need not wait.
    pub fn try_without_blocking(&mut self) -> BoxFuture<'_, Result<Option<RedisReply>, RequestError>> {
        Box::pin(async move {
            let is_poll_due = self.node.keys().note_poll(&self.call);
            self.resolve_xread_dollar_ids().await?;
            self.deadline = self.wait.timeout.and_then(|longest| Instant::now().checked_add(longest));
            let mut taken = self.try_pop_immediately().await?;
            if taken.is_none() && self.has_new_consumer().await? {
                // Only the logged read creates the consumer.
                taken = self.try_pop(self.call.clone()).await?;
                self.saw_nothing = taken.is_none();
            } else if taken.is_none() && is_poll_due {
                self.log_empty_poll();
            }
            Ok(taken)
        })
    }

    /// Has the streams record that the consumer has read. The client does not wait, or it could lose its turn.
    fn log_empty_poll(&self) {
        // A standby's streams are as its source has them.
        if self.node.inner.ctx.with_cluster_map(ClusterMap::restore_cordon).is_up() {
            return;
        }
        let (node, timeout, claims) = (self.queues.node.clone(), self.queues.timeout, self.call.empty_claims());
        drop(runtime::spawn(async move {
            // One by one, since the streams may be in several shards. A later poll makes up for a failure.
            for claim in claims {
                let deadline = Instant::now() + timeout;
                if run_probes(&node, vec![claim], ReadConsistency::Linearizable, deadline).await.is_err() {
                    break;
                }
            }
        }));
    }

    async fn has_new_consumer(&mut self) -> Result<bool, RequestError> {
        let is_missing = |reply: &RedisReply| *reply == RedisReply::Integer(0);
        let (missing, _) =
            self.find_reply(self.call.consumer_probes(), ReadConsistency::Linearizable, is_missing).await?;
        Ok(missing.is_some())
    }

    /// Joins the queue of each of the call's keys.
    pub fn join_queues(&self) -> BoxFuture<'_, Result<QueuePlace, Failure>> {
        let is_move = matches!(self.call.name(), "BLMOVE" | "BRPOPLPUSH");
        let destination = self.call.keys().nth(1).filter(|_| is_move).map(|key| hash_key(self.call.db, key));
        Box::pin(async move { QueuePlace::join(&self.queues, &self.wait, destination).await })
    }

    /// Waits for a turn to pop. Waiting takes no item, and so may be cancelled.
    pub fn wait_for_turn<'a>(&'a self, place: &'a QueuePlace) -> BoxFuture<'a, WakeReason> {
        Box::pin(async move {
            let timeout = async {
                match self.deadline {
                    Some(until) => sleep_until(until).await,
                    None => pending().await,
                }
            };
            let mut tables = self.node.inner.ctx.watch_routing_table();
            let closed = async { tables.wait_for(|it| it.cluster_map().restore_cordon().is_following()).await.is_ok() };
            tokio::select! {
                biased;
                key = place.wait_for_turn() => WakeReason::Key(key),
                () = timeout => WakeReason::Timeout,
                true = closed, if self.ends_if_closed => WakeReason::Closed,
            }
        })
    }

    /// Uses the blocked client's turn to pop, and returns the reply. `None`: the call goes on waiting. Cancelling the
    /// future may lose an item.
    pub fn retry_on_turn<'a>(
        &'a mut self,
        place: &'a QueuePlace,
        turn: WakeReason,
    ) -> BoxFuture<'a, Result<Option<RedisReply>, RequestError>> {
        Box::pin(async move {
            let key = match turn {
                WakeReason::Key(key) => key,
                WakeReason::Closed => return Ok(Some(RedisReply::Failed(RestoreRefusal::Following.into()))),
                WakeReason::Timeout if self.saw_nothing => return Ok(Some(RedisReply::Nil)),
                // Other clients always came first, or the checks failed.
                WakeReason::Timeout => return Ok(self.try_pop(self.call.clone()).await?.or(Some(RedisReply::Nil))),
            };
            match place.start_pop_then_wake_next(self.try_pop_woken_by(&key, place)).await {
                Ok(None) => self.saw_nothing |= self.wait.keys.len() == 1,
                Err(error) if is_transient(&error) => sleep(RETRY_PAUSE).await,
                ended => return ended,
            }
            place.end_turn();
            Ok(None)
        })
    }

    /// Runs the call after `key` has got an item. Its other keys may have got some at the same instant.
    async fn try_pop_woken_by(&mut self, key: &Bytes, place: &QueuePlace) -> Result<Option<RedisReply>, RequestError> {
        // Within one shard the whole call costs no more, and keeps the client's turn if earlier ones empty this key.
        let spares_shards =
            || self.takes_from_one_key() && self.wait.keys[0].key == *key && !self.keys_of_other_shards(key).is_empty();
        let is_decisive = self.wait.keys.len() == 1 || spares_shards();
        if !is_decisive {
            // Other keys may be unavailable, or have changed their type. That must not keep the client from the rest.
            let mut skipped = self.keys_of_silent_shards(key).await;
            self.skip_keys_of_earlier_clients(key, place, &mut skipped).await;
            let mut taken = self.try_pop(self.call_without(&skipped)).await;
            if matches!(taken, Ok(Some(RedisReply::Failed(_)))) {
                self.skip_failing_keys(key, &mut skipped).await;
                taken = self.try_pop(self.call_without(&skipped)).await;
            }
            if !matches!(taken, Ok(Some(RedisReply::Failed(_))) | Err(RequestError::NotApplied(_))) {
                return taken;
            }
        }
        self.try_pop(self.call.restrict_to_key(key)).await
    }

    fn call_without(&self, skipped: &BTreeSet<Bytes>) -> RedisCall {
        self.call.restrict_to_keys(|key| !skipped.contains(key))
    }

    /// Returns the call's keys in those shards besides that of `key` which do not answer soon. Unlike a pop, a read can
    /// give up early without losing an item.
    async fn keys_of_silent_shards(&self, key: &[u8]) -> BTreeSet<Bytes> {
        let (node, deadline) = (&self.queues.node, self.deadline_for_other_keys());
        let (shards, mut reads) = (self.keys_of_other_shards(key), Vec::new());
        for keys in &shards {
            reads.push(run_probes(node, vec![keys[0].probe.clone()], ReadConsistency::Linearizable, deadline));
        }
        let answers = join_all(reads).await;
        let silent = shards.into_iter().zip(answers).filter(|(_, answer)| answer.is_err());
        silent.flat_map(|(keys, _)| keys).map(|it| it.key.clone()).collect()
    }

    /// Adds to `skipped` the keys besides `key` whose items are all due to clients that have waited longer.
    async fn skip_keys_of_earlier_clients(&self, key: &Bytes, place: &QueuePlace, skipped: &mut BTreeSet<Bytes>) {
        let others = self.wait.keys.iter().filter(|it| it.key != *key && !skipped.contains(&it.key));
        let contested: Vec<_> =
            others.map(|it| (it, place.clients_ahead(it))).filter(|(_, ahead)| 0 < *ahead).collect();
        if contested.is_empty() {
            return;
        }
        let probes = contested.iter().take(limits::BATCH_CALLS_MAX).map(|(it, _)| it.probe.clone()).collect();
        let counts = run_probes(&self.queues.node, probes, HINT, self.deadline_for_other_keys()).await;
        let mut counts = counts.unwrap_or_default().into_iter();
        for (awaited, ahead) in contested {
            let items = if let Some(RedisReply::Integer(items)) = counts.next() { items } else { 0 };
            if usize::try_from(items).unwrap_or(0) <= ahead {
                skipped.insert(awaited.key.clone());
            }
        }
    }

    /// Adds to `skipped` the keys besides `key` that fail the call, as far as they can be read soon.
    async fn skip_failing_keys(&self, key: &Bytes, skipped: &mut BTreeSet<Bytes>) {
        let (node, deadline) = (&self.queues.node, self.deadline_for_other_keys());
        let others: Vec<_> = self.wait.keys.iter().filter(|it| it.key != *key && !skipped.contains(&it.key)).collect();
        let mut done = 0;
        while done < others.len() {
            let probes = others[done..].iter().take(limits::BATCH_CALLS_MAX).map(|it| it.probe.clone()).collect();
            let Ok(replies) = run_probes(node, probes, ReadConsistency::Linearizable, deadline).await else { return };
            for reply in replies {
                if reply.failure().is_some() && !reply.is_too_large() {
                    skipped.insert(others[done].key.clone());
                }
                done += 1;
            }
        }
    }

    fn deadline_for_other_keys(&self) -> Instant {
        Instant::now() + self.queues.timeout / OTHER_SHARDS_TIMEOUT_DIVISOR
    }

    /// Returns the call's keys in each of its shards besides that of `key`.
    fn keys_of_other_shards(&self, key: &[u8]) -> Vec<Vec<&AwaitedKey>> {
        let shard_of = self.node.commands().slot_to_shard_fn();
        let mut shards = BTreeMap::<_, Vec<_>>::new();
        for awaited in &self.wait.keys {
            shards.entry(shard_of(Slot::for_key_bytes(&awaited.key))).or_default().push(awaited);
        }
        shards.remove(&shard_of(Slot::for_key_bytes(key)));
        shards.into_values().collect()
    }

    /// Whether the call ends at its first key that has an item, unlike a read of streams.
    fn takes_from_one_key(&self) -> bool {
        self.call.name().starts_with('B')
    }

    /// Replaces each `$` of an `XREAD` by its stream's last id, after which the client waits for new entries.
    async fn resolve_xread_dollar_ids(&mut self) -> Result<(), RequestError> {
        let (places, mut calls): (Vec<_>, Vec<_>) = self.call.xinfo_calls_for_dollar_ids().into_iter().unzip();
        if calls.is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + self.queues.timeout;
        let mut places = places.into_iter();
        // Large replies come a few at a time.
        while !calls.is_empty() {
            let some = calls[..calls.len().min(limits::BATCH_CALLS_MAX)].to_vec();
            let infos = run_probes(&self.queues.node, some, ReadConsistency::Linearizable, deadline).await?;
            calls.drain(..infos.len());
            for (info, place) in infos.into_iter().zip(&mut places) {
                let parts = if let RedisReply::Map(parts) = info { parts } else { Vec::new() };
                let is_last = |name: &RedisReply| *name == RedisReply::Bytes("last-generated-id".into());
                let last = parts.into_iter().find(|(name, _)| is_last(name));
                self.call.args[place] = match last {
                    Some((_, RedisReply::Bytes(id))) => id,
                    // There is no such stream yet.
                    Some(_) | None => "0-0".into(),
                };
            }
        }
        self.wait = self.call.blocking_spec().expect("it waited before");
        Ok(())
    }

    /// Pops if there is an item and no earlier waiter.
    async fn try_pop_immediately(&mut self) -> Result<Option<RedisReply>, RequestError> {
        let mut found = self.find_ready_key(HINT).await.unwrap_or(None);
        if found.is_none() {
            found = self.find_ready_key(ReadConsistency::Linearizable).await?;
        }
        let Some((awaited, items)) = found else { return Ok(None) };
        if items.is_some_and(|items| self.queues.is_awaited(&awaited, items)) {
            return Ok(None);
        }
        // If the first key has an item, the others and their shards do not matter.
        let takes_one = self.takes_from_one_key() && 1 < self.wait.keys.len();
        if takes_one
            && awaited == self.wait.keys[0]
            && let Some(taken) = self.try_pop(self.call.restrict_to_key(&awaited.key)).await?
        {
            return Ok(Some(taken));
        }
        let taken = self.try_pop(self.call.clone()).await?;
        self.saw_nothing = taken.is_none();
        Ok(taken)
    }

    /// Returns the first of the call's keys that exists, and its number of items if it has the type that the call needs.
    async fn find_ready_key(
        &mut self,
        consistency: ReadConsistency,
    ) -> Result<Option<(AwaitedKey, Option<usize>)>, RequestError> {
        let probes = self.wait.keys.iter().map(|it| it.probe.clone()).collect();
        let is_ready = |reply: &RedisReply| !matches!(reply, RedisReply::Integer(0) | RedisReply::Nil);
        let (found, reads) = self.find_reply(probes, consistency, is_ready).await?;
        // Several reads see no single instant.
        self.saw_nothing = found.is_none() && reads == 1 && consistency == ReadConsistency::Linearizable;
        let items = |reply: &RedisReply| {
            let count = if let RedisReply::Integer(count) = reply { usize::try_from(*count).ok() } else { None };
            reply.failure().is_none().then_some(count.unwrap_or(usize::MAX))
        };
        Ok(found.map(|(at, reply)| (self.wait.keys[at].clone(), items(&reply))))
    }

    /// Runs probes until one has a wanted reply. Returns that reply with its index, and the number of reads.
    async fn find_reply(
        &mut self,
        probes: Vec<RedisCall>,
        consistency: ReadConsistency,
        is_wanted: impl Fn(&RedisReply) -> bool,
    ) -> Result<(Option<(usize, RedisReply)>, usize), RequestError> {
        let mut done = 0;
        let mut reads = 0;
        let deadline = Instant::now() + self.queues.timeout;
        while done < probes.len() {
            let some = probes[done..].iter().take(limits::BATCH_CALLS_MAX).cloned().collect();
            let started = Instant::now();
            let answered = run_probes(&self.queues.node, some, consistency, deadline).await;
            self.execution_time += started.elapsed();
            reads += 1;
            for reply in answered? {
                if is_wanted(&reply) {
                    return Ok((Some((done, reply)), reads));
                }
                done += 1;
            }
        }
        Ok((None, reads))
    }

    /// Runs a pop, and returns its reply. `None`: there was no item.
    async fn try_pop(&mut self, call: RedisCall) -> Result<Option<RedisReply>, RequestError> {
        let started = Instant::now();
        let deadline = started + self.queues.timeout;
        let mut calls = vec![call];
        let mut answered =
            self.node.keys().run_calls(&mut calls, ReadConsistency::default(), deadline).await.map(|it| it.body);
        if !calls[0].is_write() && answered.as_ref().is_ok_and(|replies| replies.iter().any(RedisReply::is_too_large)) {
            // A single large entry of a stream: the log allows a larger reply.
            let logged = self.node.keys().exec_transaction(Vec::new(), calls, deadline).await;
            answered = logged.map(|result| result.into_call_replies().unwrap_or_default());
        }
        self.execution_time += started.elapsed();
        let response = answered?.into_iter().next();
        Ok(response.filter(|response| *response != RedisReply::Nil))
    }
}
