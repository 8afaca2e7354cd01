//! Per-key FIFO queues of blocked clients.
//!
//! ```text
//!   queue of a key: 3  7  8  12      watch: the key has changed --> count the items -----> as many get a turn
//!                   |  |                     ^                                                      |
//!                   turns                    +-------------- result of a turn <---------------------+
//! ```
//!
//! So a push costs one check and one pop per item, however many clients wait, and the first client gets the first item.
//! A client that finds nothing, because one on another node was faster, keeps its position. A client blocked on several
//! keys is in each of their queues, and has one turn at a time.
//!
//! # Invariants
//!
//! 1. A queue's watch registers for the key at the replica ([`Node::wait_for_many`]) before it checks the key, so no
//!    change is missed.
//! 2. Each turn ends with another check, so no item is left while a client waits, even if a client disconnects or pops
//!    from another key.
//! 3. Few watches check at once, and notified ones do not wait for the others: however many keys are awaited, they do
//!    not crowd out other clients' reads.
//! 4. Clients with many keys join and leave in steps, one at a time, so the thread's other tasks wait for one step only.
//!
//! [`Node::wait_for_many`]: steadfast_raft::service::Node::wait_for_many

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use steadfast_codec::limits;
use steadfast_codec::types::Key;
use steadfast_raft::node::api::{Consistency, RequestError};
use steadfast_raft::service::call::Waiting;
use steadfast_raft::sys::runtime::{Task, spawn};
use steadfast_state::commands::wait::{Awaited, Wait};
use steadfast_state::commands::{Failure, FailureKind};
use steadfast_state::entry::call::Output;
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::port::Port;

/// Most entries in all queues, per connection that the port allows: a client has one for each key that it waits for.
const PLACES_PER_CONNECTION: usize = 10;
/// Polling interval when no local replica sees changes, or a check fails.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which a watch checks anyway: its replica may have moved to another node.
const LOOK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Most concurrent checks by notified watches, and as many by the others.
const VISITS_MAX: usize = 128;
/// Most keys that a client joins or leaves without yielding.
const STEP_KEYS_MAX: usize = 64;

/// A port's blocked clients.
#[derive(Debug)]
pub(super) struct WaitQueues {
    all: Mutex<All>,
    urgent_looks: Semaphore,
    routine_looks: Semaphore,
    /// Taken for each step of a client with many keys.
    step: Semaphore,
}

impl Default for WaitQueues {
    fn default() -> Self {
        let [urgent_looks, routine_looks] = [VISITS_MAX; 2].map(Semaphore::new);
        Self { all: Mutex::default(), urgent_looks, routine_looks, step: Semaphore::new(1) }
    }
}

#[derive(Debug, Default)]
struct All {
    /// The number of the latest waiter.
    last: u64,
    clients: usize,
    places: usize,
    /// How many turns there have been.
    turns_given: usize,
    lines: BTreeMap<Awaited, Line>,
    /// The clients that have a turn, and on which key.
    turns: BTreeMap<u64, Awaited>,
    /// Clients that are being sent output, or join or leave in steps: others do not wait for them.
    busy: BTreeSet<u64>,
}

#[derive(Debug)]
struct Line {
    /// By their numbers.
    waiting: BTreeMap<u64, Arc<Notify>>,
    /// How many of them have a turn here.
    trying: usize,
    /// Those whose pops are not yet submitted. They submit in order, whichever threads they are on.
    starting: BTreeSet<u64>,
    /// Makes the watch check again.
    look: Arc<Notify>,
    watch: Task<()>,
}

/// A client's entry in the queues of all its keys, removed on drop.
#[derive(Debug)]
pub(super) struct Place {
    port: Arc<Port>,
    number: u64,
    /// How many keys it counts for.
    keys: usize,
    /// The queues that it is in.
    awaited: Vec<Awaited>,
    wakeup: Arc<Notify>,
}

impl WaitQueues {
    /// Returns how many clients wait.
    pub(super) fn clients(&self) -> usize {
        self.all().clients
    }

    /// Whether any client waits for this.
    pub(super) fn is_awaited(&self, awaited: &Awaited) -> bool {
        self.all().lines.contains_key(awaited)
    }

    /// Returns how many keys are awaited.
    #[cfg(test)]
    pub(super) fn queues(&self) -> usize {
        self.all().lines.len()
    }

    /// Returns how many turns there have been.
    #[cfg(test)]
    pub(super) fn turns_given(&self) -> usize {
        self.all().turns_given
    }

    /// Lets other tasks run before a step of a client that waits for so many keys, if they are many.
    pub(super) async fn pace(&self, keys: usize) {
        if STEP_KEYS_MAX < keys {
            let _step = self.step.acquire().await;
            yield_now().await;
        }
    }

    /// Gives turns to the earliest waiters, one per item.
    fn give(&self, awaited: &Awaited, items: usize) {
        let mut all = self.all();
        let All { lines, turns, turns_given, busy, .. } = &mut *all;
        let Some(line) = lines.get_mut(awaited) else { return };
        for (number, wakeup) in &line.waiting {
            if items <= line.trying {
                break;
            }
            if let Entry::Vacant(turn) = turns.entry(*number) {
                turn.insert(awaited.clone());
                line.trying += 1;
                if !busy.contains(number) {
                    line.starting.insert(*number);
                }
                wakeup.notify_one();
                *turns_given += 1;
            }
        }
    }

    fn all(&self) -> MutexGuard<'_, All> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl All {
    /// Returns the key of a client's turn, once all earlier clients have submitted their pops.
    fn key_to_pop(&self, number: u64) -> Option<Bytes> {
        let awaited = self.turns.get(&number)?;
        let starting = &self.lines.get(awaited)?.starting;
        let is_next = starting.first() == Some(&number) || !starting.contains(&number);
        is_next.then(|| awaited.key.clone())
    }

    fn let_next_start(&mut self, number: u64) {
        let line = self.turns.get(&number).and_then(|awaited| self.lines.get_mut(awaited));
        if let Some(line) = line
            && line.starting.remove(&number)
            && let Some(next) = line.starting.first()
        {
            line.waiting[next].notify_one();
        }
    }

    /// Removes a client from these queues, and ends its turn.
    fn leave(&mut self, number: u64, queues: &[Awaited]) {
        self.end_turn(number);
        for awaited in queues {
            let Some(line) = self.lines.get_mut(awaited) else { continue };
            line.waiting.remove(&number);
            // It may have been passed over while it had a turn elsewhere.
            line.look.notify_one();
            if line.waiting.is_empty() {
                line.watch.abort();
                self.lines.remove(awaited);
            }
        }
    }

    fn end_turn(&mut self, number: u64) {
        self.let_next_start(number);
        let awaited = self.turns.remove(&number);
        if let Some(line) = awaited.and_then(|awaited| self.lines.get_mut(&awaited)) {
            line.trying -= 1;
            line.look.notify_one();
        }
    }
}

impl Place {
    /// Joins the queues.
    pub(super) async fn join(port: &Arc<Port>, wait: &Wait) -> Result<Self, Failure> {
        let mut place = Self::reserve(port, wait.awaited.len())?;
        for step in wait.awaited.chunks(STEP_KEYS_MAX) {
            port.lines.pace(wait.awaited.len()).await;
            place.add(step);
        }
        port.lines.all().busy.remove(&place.number);
        Ok(place)
    }

    fn reserve(port: &Arc<Port>, keys: usize) -> Result<Self, Failure> {
        let mut all = port.lines.all();
        if PLACES_PER_CONNECTION * (port.clients_max as usize) < all.places + keys {
            return Err("clients of this node wait for too many keys already".into());
        }
        all.last += 1;
        all.clients += 1;
        all.places += keys;
        let (number, awaited) = (all.last, Vec::with_capacity(keys));
        if STEP_KEYS_MAX < keys {
            all.busy.insert(number);
        }
        Ok(Self { port: Arc::clone(port), number, keys, awaited, wakeup: Arc::default() })
    }

    fn add(&mut self, step: &[Awaited]) {
        let (port, mut all) = (&self.port, self.port.lines.all());
        self.awaited.extend_from_slice(step);
        for awaited in step {
            let line = all.lines.entry(awaited.clone()).or_insert_with(|| {
                let look = Arc::new(Notify::new());
                let watch = spawn(watch(Arc::clone(port), awaited.clone(), Arc::clone(&look)));
                Line { waiting: BTreeMap::new(), trying: 0, starting: BTreeSet::new(), look, watch }
            });
            // A new watch checks by itself.
            if !line.waiting.is_empty() {
                line.look.notify_one();
            }
            line.waiting.insert(self.number, Arc::clone(&self.wakeup));
        }
    }

    /// Leaves the queues in steps. Dropping it leaves them at once.
    pub(super) async fn leave(mut self) {
        while STEP_KEYS_MAX < self.awaited.len() {
            self.step_aside(self.port.lines.pace(self.keys)).await;
            let step = self.awaited.split_off(self.awaited.len() - STEP_KEYS_MAX);
            self.port.lines.all().leave(self.number, &step);
        }
    }

    /// Waits for a turn, and returns the key that has something.
    pub(super) async fn turn(&self) -> Bytes {
        while !self.port.lines.all().turns.contains_key(&self.number) {
            self.wakeup.notified().await;
        }
        // Let the runtime poll the socket first, so that a disconnected client pops nothing.
        yield_now().await;
        loop {
            let key = self.port.lines.all().key_to_pop(self.number);
            if let Some(key) = key {
                return key;
            }
            self.wakeup.notified().await;
        }
    }

    /// Runs a turn's pop. Its first poll submits it to its shard, and then the next pop may follow.
    pub(super) async fn pop<T>(&self, pop: impl Future<Output = T>) -> T {
        let let_next_start = async { self.port.lines.all().let_next_start(self.number) };
        join(pop, let_next_start).await.0
    }

    /// Runs work that the client can delay. Later clients go ahead meanwhile.
    pub(super) async fn step_aside<T>(&self, work: impl Future<Output = T>) -> T {
        {
            let mut all = self.port.lines.all();
            all.busy.insert(self.number);
            all.let_next_start(self.number);
        }
        let done = work.await;
        self.port.lines.all().busy.remove(&self.number);
        done
    }

    /// Ends a turn that found nothing.
    pub(super) fn end_turn(&self) {
        self.port.lines.all().end_turn(self.number);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut all = self.port.lines.all();
        all.leave(self.number, &self.awaited);
        all.busy.remove(&self.number);
        all.clients -= 1;
        all.places -= self.keys;
    }
}

/// Gives turns to a queue's clients for as long as the queue exists.
async fn watch(port: Arc<Port>, awaited: Awaited, look: Arc<Notify>) {
    let key = Key::try_from(awaited.key.clone()).expect("it was checked to be a key");
    let mut pause = Duration::ZERO;
    let mut place = port.node.wait_for_many(&key);
    loop {
        let changed = async {
            match &place {
                Ok(Waiting::Here(place)) => place.woken().await,
                Ok(Waiting::Elsewhere(_)) | Err(_) => std::future::pending().await,
            }
        };
        let routine = async {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            port.lines.routine_looks.acquire().await
        };
        let permit = tokio::select! {
            biased;
            () = changed => port.lines.urgent_looks.acquire().await,
            () = look.notified() => port.lines.urgent_looks.acquire().await,
            permit = routine => permit,
        };
        place = port.node.wait_for_many(&key);
        let items = items(&port, &awaited).await;
        // Yield to other tasks, even if the check did not wait.
        yield_now().await;
        drop(permit);
        port.lines.give(&awaited, items.unwrap_or(0));
        let hears = matches!(place, Ok(Waiting::Here(_))) && items.is_some();
        pause = if hears { LOOK_INTERVAL_MAX } else { LOOK_INTERVAL };
    }
}

/// Counts the available items. `None`: unknown.
async fn items(port: &Port, awaited: &Awaited) -> Option<usize> {
    let mut calls = vec![awaited.count.clone()];
    let deadline = Instant::now() + limits::READ_TIMEOUT_DEFAULT;
    match port.node.run(&mut calls, Consistency::Linearizable, deadline).await {
        Ok(answer) => match answer.body.first() {
            Some(Output::Integer(count)) => usize::try_from(*count).ok(),
            // The stream or the group is gone: all its clients get the error.
            Some(Output::Failed(why)) if why.kind() == FailureKind::NoGroup => Some(usize::MAX),
            // The key holds another type: nothing to pop.
            Some(Output::Failed(_) | Output::Nil) | None => Some(0),
            // A read consumes nothing, so wake all.
            Some(_) => Some(usize::MAX),
        },
        // All clients must be redirected; each attempt tells them so.
        Err(RequestError::Redirect(_)) => Some(usize::MAX),
        Err(RequestError::NotApplied(_) | RequestError::Unknown(_)) => None,
    }
}
