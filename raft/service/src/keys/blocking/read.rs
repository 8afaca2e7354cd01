//! Reads that wait: until a key changes, or until another client has fetched its value.
//!
//! The latter protects against stampedes. One client that misses a key gets a lease to fetch the value:
//!
//! ```text
//!   fresh value          -> the value
//!   missing, no lease    -> a lease: the revision that a write must name as its condition
//!   missing, leased      -> wait for the value, or for the lease to expire
//!   missing, quota full  -> a miss without a lease
//!   stale value          -> the value and a lease for one client of this node; others get the
//!                           value within stale-while-revalidate, or else wait
//! ```
//!
//! The lease on a missing key is replicated state, so it is unique in the cluster, and a delete revokes it: a value
//! fetched earlier is rejected. For a stale value its revision serves as the lease, and each node picks its own
//! refresher, because hot keys would otherwise cause constant writes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision, TtlMs};
use steadfast_raft::node::api::{
    ForwardingMode, FoundKey, InflightLimitKind, ReadConsistency, Redirect, ReportedValue, RequestError,
    RequestRefusal, ShardResponse,
};
use steadfast_raft::replica::waits::KeyWaitRegistration;
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::FailureKind;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

use crate::Node;
use crate::keys::KeysHandle;
use crate::waiter::{KeyWaitLocation, KeyWaiter, wait_for_key};

/// How often a waiting read polls its key when this node has no replica.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Limits the reads that poll for a key's change to as many as may wait for one at local replicas.
static POLLERS: Semaphore = Semaphore::const_new(limits::KEY_WAITS_MAX);
/// The leases that this node has granted to refresh stale values: each key's revision, and when its lease ends.
static REFRESH_LEASES: Mutex<BTreeMap<Key, (Revision, Instant)>> = Mutex::new(BTreeMap::new());

/// A read of one key that may wait for the key to change.
#[derive(Clone, Copy, Debug)]
pub struct LongPollRead<'a> {
    pub key: &'a Key,
    /// After this long the read returns whatever there is.
    pub wait_max: Duration,
    /// How long each read may take.
    pub timeout: Duration,
}

/// Why a [`LongPollRead`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LongPollReadError {
    /// This node has no replica of the key's shard, and the caller wants no forwarding.
    #[error("{0}")]
    NoReplica(Redirect),
    /// A read of the key, or the request for a lease, failed.
    #[error("{0}")]
    Request(#[from] RequestError),
}

/// The terms on which a cache's client refills a key: how long it may take, and how stale a value others accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FillPolicy {
    /// How long the client may take to fetch and store the value.
    pub lease: Duration,
    /// How stale a value may be during a refresh.
    pub stale_while_revalidate: Duration,
    /// How stale a value may be if refreshing fails.
    pub stale_if_error: Duration,
}

/// What a client that can fetch a key's value itself has read, and whether that client is to fetch the value.
#[derive(Debug)]
pub struct FillRead {
    /// The current value, if any.
    pub read: ShardResponse<Option<FoundKey>>,
    /// The revision to store with, if this client is to fetch the value.
    pub lease: Option<Revision>,
    /// For how long the value has been stale, if it is.
    pub stale: Option<Duration>,
}

impl<'a> KeysHandle<'a> {
    /// Reads a key once `is_wanted` holds for it, or the time is up, or `stop` ends the wait early.
    pub fn get_when(
        self,
        read: LongPollRead<'a>,
        is_wanted: &'a (dyn Fn(Option<&FoundKey>) -> bool + Sync),
        stop: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<ShardResponse<Option<FoundKey>>, LongPollReadError>> {
        Box::pin(async move {
            let mut reader = LongPoll::new(self.node, read, stop);
            let registration = reader.register_waiter()?;
            Ok(wait_for_key(self.node, KeyChangeWaiter { reader, is_wanted }, registration).await?)
        })
    }

    /// Reads a key or grants a lease to fetch its value. While another client has the lease, waits as
    /// [`KeysHandle::get_when`] does.
    pub fn get_or_lease(
        self,
        read: LongPollRead<'a>,
        times: FillPolicy,
        stop: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<FillRead, LongPollReadError>> {
        Box::pin(async move {
            let mut reader = LongPoll::new(self.node, read, stop);
            // A hit needs no registration.
            let (response, is_last) = reader.get_with_wait_expired_flag().await?;
            if let Some((lease, stale)) = times.lease_and_staleness_if_usable(read.key, &response, is_last) {
                return Ok(FillRead { read: response, lease, stale });
            }
            let registration = reader.register_waiter()?;
            Ok(wait_for_key(self.node, FillWaiter { reader, times, other_lease_ends_at: None }, registration).await?)
        })
    }
}

/// A [`LongPollRead`] in progress: when its key is read next, and when the wait ends.
struct LongPoll<'a> {
    node: &'a Node,
    read: LongPollRead<'a>,
    deadline: Instant,
    stop: BoxFuture<'a, ()>,
    /// When to read again if nothing changes. `None`: at once.
    next_read: Option<Instant>,
    polling: Option<SemaphorePermit<'static>>,
}

impl<'a> LongPoll<'a> {
    fn new(node: &'a Node, read: LongPollRead<'a>, stop: BoxFuture<'a, ()>) -> Self {
        Self { node, read, deadline: Instant::now() + read.wait_max, stop, next_read: None, polling: None }
    }

    /// Registers at the local replica, or else takes a permit to poll.
    fn register_waiter(&mut self) -> Result<Option<KeyWaitRegistration>, LongPollReadError> {
        match self.node.register_key_wait(self.read.key)? {
            KeyWaitLocation::Local(registration) => Ok(Some(registration)),
            KeyWaitLocation::Redirect(_) if self.node.forwarding_mode() == ForwardingMode::Proxy => {
                let full = RequestError::NotApplied(RequestRefusal::Overloaded { bound: InflightLimitKind::KeyWaits });
                self.polling = Some(POLLERS.try_acquire().or(Err(full))?);
                Ok(None)
            }
            KeyWaitLocation::Redirect(replica) => Err(LongPollReadError::NoReplica(replica)),
        }
    }

    /// Reads the key. Also returns whether the wait had expired before the read began.
    async fn get_with_wait_expired_flag(&mut self) -> Result<(ShardResponse<Option<FoundKey>>, bool), RequestError> {
        let began = Instant::now();
        let (key, deadline) = (self.read.key.clone(), began + self.read.timeout);
        Ok((self.node.keys().get(key, ReadConsistency::Linearizable, deadline).await?, self.deadline <= began))
    }

    async fn wait_until_next_read(&mut self, is_registered: bool) {
        let Some(next_read) = self.next_read else { return };
        let poll = if is_registered { self.deadline } else { Instant::now() + POLL_INTERVAL };
        tokio::select! {
            biased;
            () = &mut self.stop => self.deadline = Instant::now(),
            () = sleep_until(next_read.min(poll).min(self.deadline)) => {}
        }
    }
}

/// Waits until a key's value is one that the client wants.
struct KeyChangeWaiter<'a, F> {
    reader: LongPoll<'a>,
    is_wanted: F,
}

impl<F: Fn(Option<&FoundKey>) -> bool> KeyWaiter for KeyChangeWaiter<'_, F> {
    type WaitOutcome = ShardResponse<Option<FoundKey>>;

    async fn wait_until_next_check(&mut self, is_registered: bool) {
        self.reader.wait_until_next_read(is_registered).await;
    }

    async fn check(&mut self, _is_woken: bool) -> Result<Option<ShardResponse<Option<FoundKey>>>, RequestError> {
        let (response, is_last) = self.reader.get_with_wait_expired_flag().await?;
        let expires_in = response.body.as_ref().and_then(|found| found.expires_in);
        let expiry = expires_in.map(|TtlMs(ms)| Instant::now() + Duration::from_millis(ms));
        self.reader.next_read = Some(expiry.unwrap_or(self.reader.deadline));
        Ok((is_last || (self.is_wanted)(response.body.as_ref())).then_some(response))
    }
}

/// Waits until a key has a usable value, or this client gets the lease to fetch one.
struct FillWaiter<'a> {
    reader: LongPoll<'a>,
    times: FillPolicy,
    /// When the lease of another client ends.
    other_lease_ends_at: Option<Instant>,
}

impl KeyWaiter for FillWaiter<'_> {
    type WaitOutcome = FillRead;

    async fn wait_until_next_check(&mut self, is_registered: bool) {
        // One that polls hears of no write or delete.
        self.other_lease_ends_at.take_if(|_| !is_registered);
        self.reader.wait_until_next_read(is_registered).await;
    }

    async fn check(&mut self, is_woken: bool) -> Result<Option<FillRead>, RequestError> {
        let (began, LongPollRead { key, timeout, .. }) = (Instant::now(), self.reader.read);
        // After a write or a delete there may be no lease any more.
        if is_woken {
            self.other_lease_ends_at = None;
        }
        let (read, is_last) = self.reader.get_with_wait_expired_flag().await?;
        if let Some((lease, stale)) = self.times.lease_and_staleness_if_usable(key, &read, is_last) {
            return Ok(Some(FillRead { read, lease, stale }));
        }
        if let Some(TtlMs(left_ms)) = read.body.as_ref().and_then(|found| found.expires_in) {
            // Another client refreshes the value. Neither the end of its lease nor that of the value wakes anybody.
            let lease_end = REFRESH_LEASES.lock().get(key).map_or(began, |(_, until)| *until);
            self.reader.next_read = Some(lease_end.min(Instant::now() + Duration::from_millis(left_ms)));
            return Ok(None);
        }
        if read.body.is_none() && self.other_lease_ends_at.is_none_or(|end| end <= began) {
            let asked = request_cache_fill_lease(self.reader.node, key, self.times.lease, began + timeout);
            let reply = asked.await?;
            // A full namespace would refuse the value too, so the client has no lease to wait for.
            if reply.failed_with(FailureKind::OutOfMemory) {
                return Ok(Some(FillRead { read, lease: None, stale: None }));
            }
            let RedisReply::Integer(number) = reply else {
                self.reader.next_read = None;
                return Ok(None);
            };
            if let Ok(revision) = u64::try_from(number) {
                return Ok(Some(FillRead { read, lease: Some(Revision(revision)), stale: None }));
            }
            self.other_lease_ends_at = Some(Instant::now() + Duration::from_millis(number.unsigned_abs()));
        }
        self.reader.next_read = Some(self.other_lease_ends_at.unwrap_or(self.reader.deadline));
        Ok(is_last.then_some(FillRead { read, lease: None, stale: None }))
    }
}

/// Asks the key's shard for a lease: the sole right to fetch the missing value. Returns the lease's revision, or the
/// negated milliseconds that another client's lease has left; nil if the key exists.
async fn request_cache_fill_lease(
    node: &Node,
    key: &Key,
    lease: Duration,
    deadline: Instant,
) -> Result<RedisReply, RequestError> {
    let (operation, _) = CommandSpec::by_name(b"MISSLEASE").expect("it is listed");
    let args = vec![key.clone().into_bytes(), lease.as_millis().to_string().into()];
    let call = node.commands().validate_call(key.db(), operation, args).expect("both words were checked");
    let answered = node.keys().run_calls(&mut vec![call], ReadConsistency::Linearizable, deadline).await?;
    Ok(answered.body.into_iter().next().unwrap_or(RedisReply::Nil))
}

impl FillPolicy {
    /// Returns the lease to refresh a value and its staleness, unless the client must wait.
    fn lease_and_staleness_if_usable(
        &self,
        key: &Key,
        read: &ShardResponse<Option<FoundKey>>,
        is_last: bool,
    ) -> Option<(Option<Revision>, Option<Duration>)> {
        let found = read.body.as_ref()?;
        let stale = self.staleness(found);
        let lease = Some(found.revision).filter(|it| stale.is_some() && self.try_take_refresh_lease(key, *it));
        let is_fresh_enough = stale.is_none_or(|stale| stale <= self.stale_while_revalidate);
        (is_fresh_enough || lease.is_some() || is_last).then_some((lease, stale))
    }

    /// Returns how long a value has been stale. The last part of its TTL is its stale period.
    fn staleness(&self, found: &FoundKey) -> Option<Duration> {
        // A collection is answered with an error, for which nobody should wait or fetch a value.
        let TtlMs(left_ms) = found.expires_in.filter(|_| matches!(found.content, ReportedValue::Value(_)))?;
        let longest = self.stale_while_revalidate.max(self.stale_if_error);
        longest.checked_sub(Duration::from_millis(left_ms)).filter(|_| !longest.is_zero())
    }

    /// Takes the lease to refresh a stale value, unless another client has it.
    fn try_take_refresh_lease(&self, key: &Key, revision: Revision) -> bool {
        let now = Instant::now();
        let mut leases = REFRESH_LEASES.lock();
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
