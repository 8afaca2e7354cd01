//! Per-key FIFO queues of blocked clients.
//!
//! ```text
//!   queue of a key: 3  7  8  12      watch: the key has changed --> count the items -----> as many get a turn
//!                   |  |                     ^                                                      |
//!                   turns                    +-------------- result of a turn <---------------------+
//! ```
//!
//! So a push costs one check and one pop per item, however many clients wait, and the first client gets the first item.
//! Items are left to the [clients of other nodes](super::waiters) that have waited longer. A client that finds nothing
//! keeps its position. A client blocked on several keys is in each of their queues, and has one turn at a time.
//!
//! # Invariants
//!
//! 1. A queue's watch registers for the key at the replica ([`Node::register_shared_key_wait`]) before it checks the
//!    key, so no change is missed.
//! 2. Each turn ends with another check, so no item is left while a client waits, even if a client disconnects or pops
//!    from another key.
//! 3. Few watches check at once, and notified ones do not wait for the others: however many keys are awaited, they do
//!    not crowd out other clients' reads.
//! 4. Clients with many keys join and leave in steps, one at a time, so the thread's other tasks wait for one step
//!    only.
//! 5. A count may be older than the line: clients that have left since may have taken some of its items. Only the first
//!    in line gets a turn on those, since it overtakes nobody if they are gone.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join};
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::Key;
use steadfast_raft::node::api::{ReadConsistency, RequestError};
use steadfast_raft::replica::waits::KeyWaitRegistration;
use steadfast_state::commands::wait::{AwaitedKey, BlockingSpec};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_sys::runtime::{Task, spawn};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::probes::{HINT, run_probes};
use super::waiters::{KeyHash, Member, PATIENCE, REPORTED_WAITERS_MAX, Report, Waiter};
use crate::Node;
use crate::waiter::{KeyWaitLocation, KeyWaiter, wait_for_key};

/// How often a key that clients are blocked on is checked when no local replica sees changes, or after a failed check.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which a key that clients are blocked on is checked anyway: the replica may have moved to another node.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// How often a key that clients are blocked on is checked, if its items may become available by time alone.
const RIPENING_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Most concurrent checks of keys by queue watchers that were asked to check. As many routine checks may run besides.
const CONCURRENT_CHECKS_MAX: usize = 128;
/// Most queues of keys that a client joins or leaves without yielding.
const STEP_KEYS_MAX: usize = 64;

/// The clients of one port that wait in `BLPOP` and similar calls, in a queue for each key.
#[derive(Debug)]
pub struct BlockedClientQueues {
    /// Acts with full rights, because one check of a key serves all clients.
    pub(super) node: Node,
    member: Member,
    entries_max: usize,
    /// The timeout of each of a client's reads and pops.
    pub(super) timeout: Duration,
    state: Mutex<BlockedClientTable>,
    urgent_checks: Semaphore,
    routine_checks: Semaphore,
    /// Taken for each step in which a client with many keys joins or leaves queues.
    step: Semaphore,
}

/// The contents of [`BlockedClientQueues`], under their lock.
#[derive(Debug, Default)]
struct BlockedClientTable {
    /// The number of the latest waiter.
    last: u64,
    clients: usize,
    entries: usize,
    /// How many turns to pop have been given to clients.
    turns_given: usize,
    key_queues: BTreeMap<AwaitedKey, KeyQueue>,
    /// The clients that have a turn, and on which key.
    turns: BTreeMap<u64, AwaitedKey>,
    /// Clients that are being sent output, or join or leave queues in steps. Other clients do not wait for a busy
    /// client.
    busy: BTreeSet<u64>,
    /// The clients of several keys whose pops are not yet submitted, with their wake-ups. They too submit in order:
    /// their turns may be on different keys, and each may take from the other's.
    starting_with_several_keys: BTreeMap<u64, Arc<Notify>>,
}

/// The blocked clients of one key, in order of arrival, and the task that gives them turns.
#[derive(Debug)]
struct KeyQueue {
    /// The clients, by their numbers.
    waiting: BTreeMap<u64, QueuedClient>,
    /// Whether the key has items that are left to the clients of other nodes.
    is_passed_over: bool,
    /// How many clients have a turn on this key.
    trying: usize,
    /// How many turns on this key have ended.
    turns_ended: usize,
    /// The clients with a turn whose pops are not yet submitted. They submit in order, whichever threads they are on.
    starting: BTreeSet<u64>,
    /// Makes the queue's watcher check the key again.
    recheck: Arc<Notify>,
    watch: Task<()>,
}

/// A key's line as it was when a count of its items began.
#[derive(Debug)]
struct LineBeforeCount {
    /// When the clients of other nodes came.
    elsewhere: Vec<Instant>,
    turns_ended: usize,
}

#[derive(Debug)]
struct QueuedClient {
    wakeup: Arc<Notify>,
    waiter: Waiter,
    has_several_keys: bool,
    /// Whether other nodes hear of the client: not if it waits for very many keys.
    is_reported: bool,
}

/// A blocked client's place in the queues of all its keys. Dropping the place leaves those queues.
#[derive(Debug)]
pub struct QueuePlace {
    queues: Arc<BlockedClientQueues>,
    number: u64,
    /// How many entries the client has reserved: one for each key.
    keys: usize,
    /// The queues that the client has joined.
    awaited: Vec<AwaitedKey>,
    wakeup: Arc<Notify>,
    waiter: Waiter,
}

impl BlockedClientQueues {
    /// Makes queues with at most `entries_max` entries in all: a client has one for each key that it waits for.
    pub fn new(node: Node, entries_max: usize, timeout: Duration) -> Arc<Self> {
        let [urgent_checks, routine_checks, step] =
            [CONCURRENT_CHECKS_MAX, CONCURRENT_CHECKS_MAX, 1].map(Semaphore::new);
        Arc::new(Self {
            member: node.inner.waiters.add_port(),
            node,
            entries_max,
            timeout,
            state: Mutex::default(),
            urgent_checks,
            routine_checks,
            step,
        })
    }

    pub fn blocked_count(&self) -> usize {
        self.state.lock().clients
    }

    /// Returns how many keys clients are blocked on, and on how many of those a consumer of a group waits.
    pub fn awaited_key_counts(&self) -> [usize; 2] {
        let state = self.state.lock();
        let count = |is_counted: fn(&AwaitedKey) -> bool| {
            let counted = state.key_queues.keys().filter(|it| is_counted(it));
            counted.map(|it| (&it.key, it.probe.db)).collect::<BTreeSet<_>>().len()
        };
        [count(|_| true), count(|it| it.probe.name() == "XUNREAD")]
    }

    /// Whether a new client must queue for a key that has so many items.
    pub(super) fn is_awaited(&self, awaited: &AwaitedKey, items: usize) -> bool {
        // A peer's client may have been served meanwhile. With a backlog, all would then queue behind each other.
        self.state.lock().key_queues.contains_key(awaited) || items <= self.arrivals_elsewhere(awaited).len()
    }

    fn arrivals_elsewhere(&self, awaited: &AwaitedKey) -> Vec<Instant> {
        self.node.inner.waiters.arrivals_besides(self.member, &awaited.probe)
    }

    fn line_before_count(&self, awaited: &AwaitedKey) -> LineBeforeCount {
        let turns_ended = self.state.lock().key_queues.get(awaited).map_or(0, |line| line.turns_ended);
        LineBeforeCount { elsewhere: self.arrivals_elsewhere(awaited), turns_ended }
    }

    /// Tells other nodes of a key's first clients, if those consume its items.
    fn report(&self, awaited: &AwaitedKey, line: &KeyQueue) {
        if awaited.is_consumed() {
            let first = line.waiting.values().take(REPORTED_WAITERS_MAX);
            let waiters = first.filter(|it| it.is_reported).map(|it| it.waiter).collect();
            let (is_passed_over, recheck) = (line.is_passed_over, Some(Arc::clone(&line.recheck)));
            self.node.inner.waiters.report(self.member, &awaited.probe, Report { waiters, is_passed_over, recheck });
        }
    }

    pub fn queue_count(&self) -> usize {
        self.state.lock().key_queues.len()
    }

    pub fn total_wakeups_granted(&self) -> usize {
        self.state.lock().turns_given
    }

    /// Lets other tasks run before the next step of a client that waits for `keys` keys, if those are many.
    pub fn yield_if_many_keys(&self, keys: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if STEP_KEYS_MAX < keys {
                let _step = self.step.acquire().await;
                yield_now().await;
            }
        })
    }

    /// Gives turns to pop to the clients that have been blocked the longest, one per item. Those of other nodes came at
    /// `elsewhere`. Returns whether a client was passed over for them.
    fn wake_one_waiter_per_item(
        &self,
        awaited: &AwaitedKey,
        items: usize,
        elsewhere: &[Instant],
        before: &LineBeforeCount,
    ) -> bool {
        let mut all = self.state.lock();
        let BlockedClientTable { key_queues, turns, turns_given, busy, starting_with_several_keys, .. } = &mut *all;
        let Some(line) = key_queues.get_mut(awaited) else { return false };
        let (mut is_passed_over, ended_here) = (false, line.turns_ended.saturating_sub(before.turns_ended));
        for (number, QueuedClient { wakeup, waiter, has_several_keys, .. }) in &line.waiting {
            let earlier = |arrivals: &[Instant]| arrivals.partition_point(|since| *since < waiter.since);
            let ahead = line.trying + earlier(elsewhere);
            let gone_elsewhere = earlier(&before.elsewhere).saturating_sub(earlier(elsewhere));
            let gone = if ahead == 0 { 0 } else { ended_here + gone_elsewhere };
            if items <= ahead + gone {
                is_passed_over = line.trying + ended_here < items && line.trying < line.waiting.len();
                if ahead < items {
                    // Those who have gone may have left an item.
                    line.recheck.notify_one();
                }
                break;
            }
            if let Entry::Vacant(turn) = turns.entry(*number) {
                turn.insert(awaited.clone());
                line.trying += 1;
                if !busy.contains(number) {
                    line.starting.insert(*number);
                    starting_with_several_keys.extend(has_several_keys.then(|| (*number, Arc::clone(wakeup))));
                }
                wakeup.notify_one();
                *turns_given += 1;
            }
        }
        if std::mem::replace(&mut line.is_passed_over, is_passed_over) != is_passed_over {
            self.report(awaited, line);
        }
        is_passed_over
    }

    /// Removes the client `number` from `queues`, and ends its turn.
    fn leave(&self, all: &mut BlockedClientTable, number: u64, queues: &[AwaitedKey]) {
        all.end_turn(number);
        for awaited in queues {
            let Some(line) = all.key_queues.get_mut(awaited) else { continue };
            line.waiting.remove(&number);
            self.report(awaited, line);
            // It may have been skipped while it had a turn elsewhere.
            line.recheck.notify_one();
            if line.waiting.is_empty() {
                line.watch.abort();
                all.key_queues.remove(awaited);
            }
        }
    }
}

impl BlockedClientTable {
    /// Returns the key of a client's turn, once all earlier clients have submitted their pops.
    fn granted_key_if_clients_turn(&self, number: u64) -> Option<Bytes> {
        let awaited = self.turns.get(&number)?;
        let starting = &self.key_queues.get(awaited)?.starting;
        let is_next = starting.first() == Some(&number) || !starting.contains(&number);
        let several = &self.starting_with_several_keys;
        let is_next_of_several = several.keys().next() == Some(&number) || !several.contains_key(&number);
        (is_next && is_next_of_several).then(|| awaited.key.clone())
    }

    fn has_submitted_pop(&self, number: u64) -> bool {
        let line = self.turns.get(&number).and_then(|awaited| self.key_queues.get(awaited));
        line.is_some_and(|line| !line.starting.contains(&number))
    }

    fn wake_next_starting_client(&mut self, number: u64) {
        if self.starting_with_several_keys.remove(&number).is_some()
            && let Some(next) = self.starting_with_several_keys.values().next()
        {
            next.notify_one();
        }
        let line = self.turns.get(&number).and_then(|awaited| self.key_queues.get_mut(awaited));
        if let Some(line) = line
            && line.starting.remove(&number)
            && let Some(next) = line.starting.first()
        {
            line.waiting[next].wakeup.notify_one();
        }
    }

    fn end_turn(&mut self, number: u64) {
        self.wake_next_starting_client(number);
        let awaited = self.turns.remove(&number);
        if let Some(line) = awaited.and_then(|awaited| self.key_queues.get_mut(&awaited)) {
            line.trying -= 1;
            line.turns_ended += 1;
            line.recheck.notify_one();
        }
    }
}

impl QueuePlace {
    pub(super) async fn join(
        queues: &Arc<BlockedClientQueues>,
        wait: &BlockingSpec,
        destination: Option<KeyHash>,
    ) -> Result<Self, Failure> {
        let mut place = Self::reserve(queues, wait.keys.len(), destination)?;
        for step in wait.keys.chunks(STEP_KEYS_MAX) {
            queues.yield_if_many_keys(wait.keys.len()).await;
            place.join_key_queues(step);
        }
        queues.state.lock().busy.remove(&place.number);
        Ok(place)
    }

    fn reserve(queues: &Arc<BlockedClientQueues>, keys: usize, destination: Option<KeyHash>) -> Result<Self, Failure> {
        let mut all = queues.state.lock();
        if queues.entries_max < all.entries + keys {
            return Err("clients of this node wait for too many keys already".into());
        }
        all.last += 1;
        all.clients += 1;
        all.entries += keys;
        let (number, awaited) = (all.last, Vec::with_capacity(keys));
        if STEP_KEYS_MAX < keys {
            all.busy.insert(number);
        }
        let waiter = Waiter { since: Instant::now(), destination };
        Ok(Self { queues: Arc::clone(queues), number, keys, awaited, wakeup: Arc::default(), waiter })
    }

    fn join_key_queues(&mut self, step: &[AwaitedKey]) {
        let mut all = self.queues.state.lock();
        self.awaited.extend_from_slice(step);
        for awaited in step {
            let line = all.key_queues.entry(awaited.clone()).or_insert_with(|| {
                let recheck = Arc::new(Notify::new());
                let watch = spawn(wake_waiters_as_items_arrive(
                    Arc::clone(&self.queues),
                    awaited.clone(),
                    Arc::clone(&recheck),
                ));
                KeyQueue {
                    waiting: BTreeMap::new(),
                    is_passed_over: false,
                    trying: 0,
                    turns_ended: 0,
                    starting: BTreeSet::new(),
                    recheck,
                    watch,
                }
            });
            // A new watch checks by itself.
            if !line.waiting.is_empty() {
                line.recheck.notify_one();
            }
            let (wakeup, is_reported) = (Arc::clone(&self.wakeup), self.keys <= STEP_KEYS_MAX);
            let client = QueuedClient { wakeup, waiter: self.waiter, has_several_keys: 1 < self.keys, is_reported };
            line.waiting.insert(self.number, client);
            self.queues.report(awaited, line);
        }
    }

    /// Leaves the queues of the client's keys in steps. Dropping the place leaves them at once.
    pub fn leave(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while STEP_KEYS_MAX < self.awaited.len() {
                self.run_without_blocking_others(self.queues.yield_if_many_keys(self.keys)).await;
                let step = self.awaited.split_off(self.awaited.len() - STEP_KEYS_MAX);
                self.queues.leave(&mut self.queues.state.lock(), self.number, &step);
            }
        })
    }

    /// Waits for the client's turn to pop, and returns the key that has an item for it.
    pub(super) async fn wait_for_turn(&self) -> Bytes {
        while !self.queues.state.lock().turns.contains_key(&self.number) {
            self.wakeup.notified().await;
        }
        // Let the runtime poll the socket first, so that a disconnected client pops nothing.
        yield_now().await;
        loop {
            let key = self.queues.state.lock().granted_key_if_clients_turn(self.number);
            if let Some(key) = key {
                return key;
            }
            self.wakeup.notified().await;
        }
    }

    /// Returns how many clients have waited longer for a key, at any node, and have not yet submitted a pop.
    pub(super) fn clients_ahead(&self, awaited: &AwaitedKey) -> usize {
        if !awaited.is_consumed() {
            return 0;
        }
        let elsewhere = self.queues.arrivals_elsewhere(awaited).partition_point(|since| *since < self.waiter.since);
        let all = self.queues.state.lock();
        let earlier = all.key_queues.get(awaited).into_iter().flat_map(|line| line.waiting.range(..self.number));
        elsewhere + earlier.take(REPORTED_WAITERS_MAX).filter(|(number, _)| !all.has_submitted_pop(**number)).count()
    }

    /// Runs a turn's pop. The first poll submits the pop to its shard, and then the next client's pop may follow.
    pub(super) async fn start_pop_then_wake_next<T>(&self, pop: impl Future<Output = T>) -> T {
        let let_next_start = async { self.queues.state.lock().wake_next_starting_client(self.number) };
        join(pop, let_next_start).await.0
    }

    /// Runs work that the client can delay. Later clients go ahead meanwhile.
    pub async fn run_without_blocking_others<T>(&self, work: impl Future<Output = T>) -> T {
        {
            let mut all = self.queues.state.lock();
            all.busy.insert(self.number);
            all.wake_next_starting_client(self.number);
        }
        let done = work.await;
        self.queues.state.lock().busy.remove(&self.number);
        done
    }

    /// Ends a client's turn to pop that found no item.
    pub(super) fn end_turn(&self) {
        self.queues.state.lock().end_turn(self.number);
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        let mut all = self.queues.state.lock();
        self.queues.leave(&mut all, self.number, &self.awaited);
        all.busy.remove(&self.number);
        all.clients -= 1;
        all.entries -= self.keys;
    }
}

/// Gives turns to pop to the clients blocked on a key, for as long as their queue exists.
async fn wake_waiters_as_items_arrive(
    queues: Arc<BlockedClientQueues>,
    awaited: AwaitedKey,
    check_requested: Arc<Notify>,
) {
    let watch = QueueWatcher {
        queues: &queues,
        awaited,
        check_requested,
        permit: None,
        last_count: None,
        has_checked: false,
        passed_over_since: None,
        row_repeated_at: Instant::now(),
    };
    let mut registration = None;
    watch.renew_registration(&mut registration);
    let Err(error) = wait_for_key(&queues.node, watch, registration).await;
    unreachable!("a failed count is tried again: {error}");
}

/// Counts the items of one key whenever it may have changed, and gives as many blocked clients a turn.
struct QueueWatcher<'a> {
    queues: &'a BlockedClientQueues,
    awaited: AwaitedKey,
    check_requested: Arc<Notify>,
    /// The permit for a routine check, which nothing has asked for.
    permit: Option<SemaphorePermit<'a>>,
    has_checked: bool,
    /// What the last check has counted. `None`: it has failed.
    last_count: Option<usize>,
    /// Since when items have been left to the clients of other nodes.
    passed_over_since: Option<Instant>,
    /// When the watcher began, or last had the key's row of the census sent again.
    row_repeated_at: Instant,
}

impl KeyWaiter for QueueWatcher<'_> {
    type WaitOutcome = Infallible;

    /// Registers for the key anew before each check, since a queue may outlive the local replica, or be older than it.
    fn renew_registration(&self, registration: &mut Option<KeyWaitRegistration>) {
        let key = Key::new(self.awaited.probe.db, self.awaited.key.clone()).expect("it was checked to be a key");
        *registration = match self.queues.node.register_shared_key_wait(&key) {
            Ok(KeyWaitLocation::Local(registration)) => Some(registration),
            Ok(KeyWaitLocation::Redirect(_)) | Err(_) => None,
        };
    }

    async fn wait_until_next_check(&mut self, is_registered: bool) {
        let (queues, has_checked) = (self.queues, self.has_checked);
        let is_woken_in_time = is_registered && self.last_count.is_some() && self.passed_over_since.is_none();
        let longest = if self.awaited.ripens() { RIPENING_POLL_INTERVAL } else { POLL_INTERVAL_MAX };
        let routine = async {
            if has_checked {
                sleep(if is_woken_in_time { longest } else { POLL_INTERVAL }).await;
            }
            queues.routine_checks.acquire().await.ok()
        };
        self.permit = tokio::select! {
            biased;
            () = self.check_requested.notified() => None,
            permit = routine => permit,
        };
    }

    async fn check(&mut self, is_woken: bool) -> Result<Option<Infallible>, RequestError> {
        let permit = match self.permit.take() {
            None => self.queues.urgent_checks.acquire().await.ok(),
            routine => routine,
        };
        let mut before = self.queues.line_before_count(&self.awaited);
        let count = |consistency| count_available(&self.queues.node, &self.awaited, consistency);
        // The replica that has just applied a push to an empty key can count it, which spares a quorum check.
        let hint = if is_woken && self.last_count == Some(0) { count(HINT).await } else { None };
        let items = match hint {
            // The replica may lag behind pops whose clients left before the count began.
            Some(2..) if self.awaited.is_consumed() => {
                self.check_requested.notify_one();
                Some(1)
            }
            Some(1..) => hint,
            Some(0) | None => count(ReadConsistency::Linearizable).await,
        };
        // Yield to other tasks, even if the check did not wait.
        yield_now().await;
        drop(permit);
        let census = &self.queues.node.inner.waiters;
        let elsewhere = if let Some(since) = self.passed_over_since.filter(|since| PATIENCE <= since.elapsed()) {
            census.give_up_on_peers(&self.awaited.probe, since);
            before.elsewhere.clear();
            Vec::new()
        } else {
            self.queues.arrivals_elsewhere(&self.awaited)
        };
        // An item may have come and gone while this node hung.
        if items == Some(0) && self.awaited.is_consumed() && PATIENCE <= self.row_repeated_at.elapsed() {
            census.repeat_row(&self.awaited.probe);
            self.row_repeated_at = Instant::now();
        }
        let is_passed_over =
            self.queues.wake_one_waiter_per_item(&self.awaited, items.unwrap_or(0), &elsewhere, &before);
        self.passed_over_since = is_passed_over.then(|| self.passed_over_since.unwrap_or_else(Instant::now));
        (self.has_checked, self.last_count) = (true, items);
        Ok(None)
    }
}

/// Counts the items that an awaited key has for blocked clients. `None`: the number is unknown.
async fn count_available(node: &Node, awaited: &AwaitedKey, consistency: ReadConsistency) -> Option<usize> {
    let deadline = Instant::now() + limits::READ_TIMEOUT_DEFAULT;
    match run_probes(node, vec![awaited.probe.clone()], consistency, deadline).await {
        Ok(replies) => match replies.first() {
            Some(RedisReply::Integer(count)) => usize::try_from(*count).ok(),
            // The stream or the group is gone: all its clients get the error.
            Some(RedisReply::Failed(why)) if why.kind() == FailureKind::NoGroup => Some(usize::MAX),
            Some(reply) if reply.is_too_large() => Some(usize::MAX),
            // The key holds another type: nothing to pop.
            Some(RedisReply::Failed(_) | RedisReply::Nil) | None => Some(0),
            // A read consumes nothing, so wake all.
            Some(_) => Some(usize::MAX),
        },
        // All clients must be redirected; each attempt tells them so.
        Err(RequestError::Redirect(_)) => Some(usize::MAX),
        Err(RequestError::NotApplied(_) | RequestError::Unknown(_)) => None,
    }
}
