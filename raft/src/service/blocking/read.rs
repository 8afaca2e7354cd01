//! Reads that wait: until a key changes, or until another client has fetched its value.
//!
//! The latter protects against stampedes. One client that misses a key gets a lease to fetch the value:
//!
//! ```text
//!   fresh value          -> the value
//!   missing, no lease    -> a lease: the revision that a write must name as its condition
//!   missing, leased      -> wait for the value, or for the lease to expire
//!   stale value          -> the value and a lease for one client of this node; others get the
//!                           value within stale-while-revalidate, or else wait
//! ```
//!
//! The lease on a missing key is replicated state, so it is unique in the cluster, and a delete revokes it: a value
//! fetched earlier is rejected. For a stale value its revision serves as the lease, and each node picks its own
//! refresher, because hot keys would otherwise cause constant writes.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision, TtlMs};
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::Output;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

use super::waiter::{KeyWaiter, Waiting, wait_for_key};
use crate::node::api::{
    Bound, Consistency, Found, Redirect, Refusal, RequestError, Route, ShardResponse,
};
use crate::replica::waits::KeyWait;
use crate::service::Node;

/// Polling interval when this node has no replica.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Limits polling reads to as many as may register at replicas.
static POLLERS: Semaphore = Semaphore::const_new(limits::KEY_WAITS_MAX);
/// Leases granted here for stale values: the key's revision and the deadline.
static REFRESH_LEASES: Mutex<BTreeMap<Key, (Revision, Instant)>> = Mutex::new(BTreeMap::new());

/// A read that may wait.
#[derive(Clone, Copy, Debug)]
pub struct BlockingRead<'a> {
    /// The key.
    pub key: &'a Key,
    /// After this long it returns whatever there is.
    pub longest: Duration,
    /// How long each read may take.
    pub timeout: Duration,
}

/// Why such a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    /// No replica is here, and the caller wants no forwarding.
    #[error("{0}")]
    NoReplica(Redirect),
    /// One of its requests failed.
    #[error("{0}")]
    Request(#[from] RequestError),
}

/// The duration of a lease, and how stale a value may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTimes {
    /// How long the client may take.
    pub lease: Duration,
    /// How old a value may be while somebody renews it.
    pub stale_while_revalidate: Duration,
    /// How old it may be if refreshing fails.
    pub stale_if_error: Duration,
}

/// The result of a read by a client that can fetch the value itself.
#[derive(Debug)]
pub struct LeasedRead {
    /// The current value, if any.
    pub read: ShardResponse<Option<Found>>,
    /// The revision to store with, if this client is to fetch the value.
    pub lease: Option<Revision>,
    /// For how long the value has been stale, if it is.
    pub stale: Option<Duration>,
}

impl Node {
    /// Reads a key once `is_wanted` holds for it, or the time is up, or `stop` ends the wait early.
    pub async fn get_when(
        &self,
        read: BlockingRead<'_>,
        is_wanted: impl Fn(Option<&Found>) -> bool,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<ShardResponse<Option<Found>>, WaitError> {
        let stop = pin!(stop);
        let mut reader = KeyReader::new(self, read, stop);
        let registration = reader.register()?;
        Ok(wait_for_key(ChangeWaiter { reader, is_wanted }, registration).await?)
    }

    /// Reads a key or grants a lease to fetch it. While another client has that, it waits as [`Node::get_when`] does.
    pub async fn get_or_lease(
        &self,
        read: BlockingRead<'_>,
        times: LeaseTimes,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<LeasedRead, WaitError> {
        let stop = pin!(stop);
        let mut reader = KeyReader::new(self, read, stop);
        // A hit needs no registration.
        let (answer, is_last) = reader.get().await?;
        if let Some((lease, stale)) = times.accept(read.key, &answer, is_last) {
            return Ok(LeasedRead { read: answer, lease, stale });
        }
        let registration = reader.register()?;
        Ok(wait_for_key(LeaseWaiter { reader, times, taken_until: None }, registration).await?)
    }
}

/// What both kinds of read share: their key, and when they read it next and last.
struct KeyReader<'a, S> {
    node: &'a Node,
    read: BlockingRead<'a>,
    until: Instant,
    stop: Pin<&'a mut S>,
    /// When to read again if nothing changes. `None`: at once.
    next_read: Option<Instant>,
    polling: Option<SemaphorePermit<'static>>,
}

impl<'a, S: Future<Output = ()>> KeyReader<'a, S> {
    fn new(node: &'a Node, read: BlockingRead<'a>, stop: Pin<&'a mut S>) -> Self {
        Self {
            node,
            read,
            until: Instant::now() + read.longest,
            stop,
            next_read: None,
            polling: None,
        }
    }

    /// Registers at the local replica, or else as one that polls.
    fn register(&mut self) -> Result<Option<KeyWait>, WaitError> {
        match self.node.wait_for(self.read.key)? {
            Waiting::Here(registration) => Ok(Some(registration)),
            Waiting::Elsewhere(_) if self.node.route() == Route::Proxy => {
                let full = RequestError::NotApplied(Refusal::Overloaded { bound: Bound::KeyWaits });
                self.polling = Some(POLLERS.try_acquire().or(Err(full))?);
                Ok(None)
            }
            Waiting::Elsewhere(replica) => Err(WaitError::NoReplica(replica)),
        }
    }

    /// Reads the key. Also returns whether the time was up before.
    async fn get(&mut self) -> Result<(ShardResponse<Option<Found>>, bool), RequestError> {
        let began = Instant::now();
        let (key, deadline) = (self.read.key.clone(), began + self.read.timeout);
        Ok((self.node.get(key, Consistency::Linearizable, deadline).await?, self.until <= began))
    }

    async fn pause(&mut self, is_registered: bool) {
        let Some(next_read) = self.next_read else { return };
        let poll = if is_registered { self.until } else { Instant::now() + POLL_INTERVAL };
        tokio::select! {
            biased;
            () = &mut self.stop => self.until = Instant::now(),
            () = sleep_until(next_read.min(poll).min(self.until)) => {}
        }
    }
}

struct ChangeWaiter<'a, S, F> {
    reader: KeyReader<'a, S>,
    is_wanted: F,
}

impl<S: Future<Output = ()>, F: Fn(Option<&Found>) -> bool> KeyWaiter for ChangeWaiter<'_, S, F> {
    type Outcome = ShardResponse<Option<Found>>;

    async fn pause(&mut self, is_registered: bool) {
        self.reader.pause(is_registered).await;
    }

    async fn check(
        &mut self,
        _is_woken: bool,
    ) -> Result<Option<ShardResponse<Option<Found>>>, RequestError> {
        let (answer, is_last) = self.reader.get().await?;
        let expires_in = answer.body.as_ref().and_then(|found| found.expires_in);
        let expiry = expires_in.map(|TtlMs(ms)| Instant::now() + Duration::from_millis(ms));
        self.reader.next_read = Some(expiry.unwrap_or(self.reader.until));
        Ok((is_last || (self.is_wanted)(answer.body.as_ref())).then_some(answer))
    }
}

struct LeaseWaiter<'a, S> {
    reader: KeyReader<'a, S>,
    times: LeaseTimes,
    /// When the lease of another client ends.
    taken_until: Option<Instant>,
}

impl<S: Future<Output = ()>> KeyWaiter for LeaseWaiter<'_, S> {
    type Outcome = LeasedRead;

    async fn pause(&mut self, is_registered: bool) {
        self.reader.pause(is_registered).await;
    }

    async fn check(&mut self, is_woken: bool) -> Result<Option<LeasedRead>, RequestError> {
        let (began, BlockingRead { key, timeout, .. }) = (Instant::now(), self.reader.read);
        // After a write or a delete there may be no lease any more, and one that polls hears of neither.
        if is_woken || self.reader.polling.is_some() {
            self.taken_until = None;
        }
        let (read, is_last) = self.reader.get().await?;
        if let Some((lease, stale)) = self.times.accept(key, &read, is_last) {
            return Ok(Some(LeasedRead { read, lease, stale }));
        }
        if read.body.is_none() && self.taken_until.is_none_or(|end| end <= began) {
            let asked = request_lease(self.reader.node, key, self.times.lease, began + timeout);
            let Some(number) = asked.await? else {
                self.reader.next_read = None;
                return Ok(None);
            };
            if let Ok(revision) = u64::try_from(number) {
                return Ok(Some(LeasedRead { read, lease: Some(Revision(revision)), stale: None }));
            }
            self.taken_until = Some(Instant::now() + Duration::from_millis(number.unsigned_abs()));
        }
        self.reader.next_read = Some(self.taken_until.unwrap_or(self.reader.until));
        Ok(is_last.then_some(LeasedRead { read, lease: None, stale: None }))
    }
}

/// Asks the key's shard for a lease. Returns its revision, or the negated milliseconds for which another client has it;
/// `None` if the key exists.
async fn request_lease(
    node: &Node,
    key: &Key,
    lease: Duration,
    deadline: Instant,
) -> Result<Option<i64>, RequestError> {
    let (operation, _) = Operation::named(b"MISSLEASE").expect("it is listed");
    let words = vec![key.clone().into_bytes(), lease.as_millis().to_string().into()];
    let call = node.call(operation, words).expect("both words were checked");
    let answered = node.run(&mut vec![call], Consistency::Linearizable, deadline).await?;
    Ok(match answered.body.first() {
        Some(Output::Integer(number)) => Some(*number),
        _ => None,
    })
}

impl LeaseTimes {
    /// Returns the lease to refresh a value and its staleness, unless the client must wait.
    fn accept(
        &self,
        key: &Key,
        read: &ShardResponse<Option<Found>>,
        is_last: bool,
    ) -> Option<(Option<Revision>, Option<Duration>)> {
        let found = read.body.as_ref()?;
        let stale = self.staleness(found);
        let lease =
            Some(found.revision).filter(|it| stale.is_some() && self.lease_refresh(key, *it));
        let is_fresh_enough = stale.is_none_or(|stale| stale <= self.stale_while_revalidate);
        (is_fresh_enough || lease.is_some() || is_last).then_some((lease, stale))
    }

    /// Returns how long a value has been stale. The last part of its TTL is its stale period.
    fn staleness(&self, found: &Found) -> Option<Duration> {
        let TtlMs(left_ms) = found.expires_in?;
        let longest = self.stale_while_revalidate.max(self.stale_if_error);
        longest.checked_sub(Duration::from_millis(left_ms)).filter(|_| !longest.is_zero())
    }

    /// Takes the lease to refresh a stale value, unless another client has it.
    fn lease_refresh(&self, key: &Key, revision: Revision) -> bool {
        let now = Instant::now();
        let mut leases = REFRESH_LEASES.lock().unwrap_or_else(PoisonError::into_inner);
        if leases.get(key).is_some_and(|(of, until)| *of == revision && now < *until) {
            return false;
        }
        if leases.len() == limits::KEY_WAITS_MAX {
            leases.retain(|_, (_, until)| now < *until);
        }
        if leases.len() < limits::KEY_WAITS_MAX {
            leases.insert(key.clone(), (revision, now + self.lease));
        }
        true
    }
}
