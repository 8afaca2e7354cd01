//! `GET /v1/kv/{key}?on_miss=lease`: stampede protection. One client that misses a key gets a lease
//! to fetch the value; the others wait for it.
//!
//! ```text
//!   fresh value          -> the value
//!   missing, no lease    -> a lease: the version that a PUT must name in If-Match
//!   missing, leased      -> wait for the value, or for the lease to expire
//!   stale value          -> the value and a lease for one client of this node; others get the
//!                           value within stale-while-revalidate, or else wait
//! ```
//!
//! The lease on a missing key is replicated state, so it is unique in the cluster, and a DELETE
//! revokes it: a value fetched earlier is rejected. For a stale value its version serves as the
//! lease, and each node picks its own refresher, because hot keys would otherwise cause constant
//! writes.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision, TtlMs};
use steadfast_raft::node::api::{Consistency, Found, Redirect, RequestError, ShardResponse};
use steadfast_raft::service::Node;
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::Output;
use tokio::time::{Instant, sleep_until};

use super::wait::{Wait, Wakeup};
use crate::http::Draining;

/// Refresh leases granted by this node for stale values: the key's version and the deadline.
static REFRESH_LEASES: Mutex<BTreeMap<Key, (Revision, Instant)>> = Mutex::new(BTreeMap::new());

/// A read by a client that can fetch the value itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fetch {
    /// The key, and how long to wait for another client's fetch.
    pub(super) wait: Wait,
    /// The lease duration and staleness limits.
    pub(super) times: Times,
}

/// The lease duration and staleness limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Times {
    /// How long the client may take.
    pub(super) lease: Duration,
    /// How old a value may be while somebody renews it.
    pub(super) stale_while_revalidate: Duration,
    /// How old it may be if refreshing fails.
    pub(super) stale_if_error: Duration,
}

/// The result of such a read.
#[derive(Debug)]
pub(super) struct Fetched {
    /// The current value, if any.
    pub(super) read: ShardResponse<Option<Found>>,
    /// The version to store with, if this client is to fetch the value.
    pub(super) lease: Option<Revision>,
    /// For how long the value has been stale, if it is.
    pub(super) stale: Option<Duration>,
}

/// What comes of asking for a lease.
enum LeaseResult {
    Granted(Revision),
    /// Another client holds the lease for this long.
    Taken(Duration),
    /// The key is there.
    Found,
}

impl Times {
    /// Returns how long a value has been stale. The last part of its TTL is its stale period.
    fn stale(&self, found: &Found) -> Option<Duration> {
        let TtlMs(left_ms) = found.expires_in?;
        let longest = self.stale_while_revalidate.max(self.stale_if_error);
        longest.checked_sub(Duration::from_millis(left_ms)).filter(|_| !longest.is_zero())
    }
}

impl Fetch {
    /// Whether this client is the one to renew a value.
    fn renews(&self, revision: Revision) -> bool {
        let now = Instant::now();
        let mut renewed = REFRESH_LEASES.lock().unwrap_or_else(PoisonError::into_inner);
        let known = renewed.get(&self.wait.key);
        if known.is_some_and(|(of, until)| *of == revision && now < *until) {
            return false;
        }
        if renewed.len() == limits::KEY_WAITS_MAX {
            renewed.retain(|_, (_, until)| now < *until);
        }
        if renewed.len() < limits::KEY_WAITS_MAX {
            renewed.insert(self.wait.key.clone(), (revision, now + self.times.lease));
        }
        true
    }
}

/// Reads a key or grants a lease to fetch it. If forwarding is disabled, may return a redirect.
pub(super) async fn read(
    node: &Node,
    fetch: &Fetch,
    mut draining: Draining,
) -> Result<Result<Fetched, Redirect>, RequestError> {
    let key = &fetch.wait.key;
    let mut until = Instant::now() + fetch.wait.longest;
    let mut taken_until = None;
    let mut place = None;
    loop {
        let began = Instant::now();
        let deadline = began + fetch.wait.timeout;
        let read = node.get(key.clone(), Consistency::Linearizable, deadline).await?;
        if let Some(found) = &read.body {
            let stale = fetch.times.stale(found);
            let lease = Some(found.revision).filter(|it| stale.is_some() && fetch.renews(*it));
            let is_enough = stale.is_none_or(|stale| stale <= fetch.times.stale_while_revalidate);
            if is_enough || lease.is_some() || until <= began {
                return Ok(Ok(Fetched { read, lease, stale }));
            }
        }
        // Join the wait queue before reading, so that no change is missed.
        let Some(place) = &place else {
            match Wakeup::of(node, key)? {
                Ok(new) => place = Some(new),
                Err(elsewhere) => return Ok(Err(elsewhere)),
            }
            continue;
        };
        if read.body.is_none() && taken_until.is_none_or(|it| it <= began) {
            match request_lease(node, key, fetch.times.lease, deadline).await? {
                LeaseResult::Granted(revision) => {
                    return Ok(Ok(Fetched { read, lease: Some(revision), stale: None }));
                }
                LeaseResult::Taken(left) => taken_until = Some(Instant::now() + left),
                LeaseResult::Found => continue,
            }
        }
        if until <= began {
            return Ok(Ok(Fetched { read, lease: None, stale: None }));
        }
        tokio::select! {
            biased;
            // A stopping node responds at once, so that its clients move elsewhere.
            () = draining.begun() => until = Instant::now(),
            // Written, or deleted: then there may be no lease any more.
            () = place.woken() => taken_until = None,
            () = sleep_until(taken_until.map_or(until, |it| it.min(until))) => {}
        }
    }
}

/// Asks the key's shard for a lease.
async fn request_lease(
    node: &Node,
    key: &Key,
    lease: Duration,
    deadline: Instant,
) -> Result<LeaseResult, RequestError> {
    let (operation, _) = Operation::named(b"MISSLEASE").expect("it is listed");
    let words = vec![key.clone().into_bytes(), lease.as_millis().to_string().into()];
    let call = node.call(operation, words).expect("both words were checked");
    let answered = node.run(&mut vec![call], Consistency::Linearizable, deadline).await?;
    match answered.body.first() {
        Some(Output::Integer(number)) => Ok(match u64::try_from(*number) {
            Ok(revision) => LeaseResult::Granted(Revision(revision)),
            Err(_below_zero) => LeaseResult::Taken(Duration::from_millis(number.unsigned_abs())),
        }),
        _ => Ok(LeaseResult::Found),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::future::join_all;
    use steadfast_codec::types::Value;
    use steadfast_state::entry::reply::{KeyResult, WriteResult};
    use steadfast_state::entry::request::{KeyCommand, Predicate, WriteRequest};
    use tokio::sync::watch;
    use tokio::time::sleep;

    use super::super::condition::Versions;
    use super::*;
    use crate::resp::tests::with_node;

    /// How many miss a key at the same time.
    const CALLERS: usize = 1_000;
    const SECOND: Duration = Duration::from_secs(1);

    fn key(name: &'static str) -> Key {
        Key::try_from(Bytes::from(name)).expect("short")
    }

    async fn write(node: &Node, request: WriteRequest) -> WriteResult {
        let deadline = Instant::now() + 10 * SECOND;
        node.write(request, deadline).await.expect("it is alone").body
    }

    async fn put(
        node: &Node,
        name: &'static str,
        ttl_s: u64,
        condition: Option<Predicate>,
    ) -> WriteResult {
        let (key, value) = (key(name), Value::try_from(Bytes::from("v")).expect("short"));
        let put = KeyCommand::Put { key, value, ttl: Some(TtlMs(ttl_s * 1_000)) };
        write(node, WriteRequest::single(put, condition)).await
    }

    /// Requests a key with this stale period, in seconds.
    async fn request_lease(
        node: &Node,
        name: &'static str,
        [revalidate_s, error_s]: [u64; 2],
    ) -> Fetched {
        let (versions, longest, timeout) = (Versions::default(), 10 * SECOND, 10 * SECOND);
        let [stale_while_revalidate, stale_if_error] =
            [revalidate_s, error_s].map(Duration::from_secs);
        let times = Times { lease: 5 * SECOND, stale_while_revalidate, stale_if_error };
        let fetch = Fetch { wait: Wait { key: key(name), versions, longest, timeout }, times };
        let phase = watch::Sender::default();
        let draining = Draining::new(phase.subscribe(), None);
        let read = Box::pin(read(node, &fetch, draining));
        read.await.expect("it is answered").expect("it is here")
    }

    #[test]
    fn of_a_thousand_callers_one_fetches_the_value() {
        with_node(1, async |node| {
            let caller = async || {
                let fetched = request_lease(&node, "page", [0, 0]).await;
                let Some(lease) = fetched.lease else {
                    assert!(fetched.read.body.is_some(), "it has waited for the value");
                    return 0;
                };
                sleep(SECOND).await;
                let stored = put(&node, "page", 60, Some(Predicate::RevisionIs(lease))).await;
                assert!(matches!(stored.results(), [KeyResult::Stored { created: true, .. }]));
                1
            };
            let fetched = join_all((0..CALLERS).map(|_| caller())).await;
            assert_eq!(fetched.iter().sum::<u32>(), 1);
        });
    }

    #[test]
    fn value_fetched_before_a_delete_is_rejected() {
        with_node(1, async |node| {
            let lease = request_lease(&node, "page", [0, 0]).await.lease.expect("nobody else asks");
            let (next, deleted) = tokio::join!(request_lease(&node, "page", [0, 0]), async {
                sleep(SECOND).await;
                write(&node, KeyCommand::Delete(key("page")).into()).await
            });
            assert!(matches!(deleted.results(), [KeyResult::Deleted { existed: false }]));
            let old = put(&node, "page", 60, Some(Predicate::RevisionIs(lease))).await;
            assert_eq!(old, WriteResult::ConditionFailed { current: None });
            let next = next.lease.expect("who waited is asked at once");
            let new = put(&node, "page", 60, Some(Predicate::RevisionIs(next))).await;
            assert!(matches!(new.results(), [KeyResult::Stored { created: true, .. }]));
        });
    }

    #[test]
    fn a_stale_value_will_do_while_one_renews_it() {
        with_node(1, async |node| {
            put(&node, "old", 60, None).await;
            let fresh = request_lease(&node, "old", [20, 0]).await;
            assert_eq!((fresh.lease, fresh.stale), (None, None));
            sleep(50 * SECOND).await;
            let first = request_lease(&node, "old", [20, 0]).await;
            let lease = first.lease.expect("it is the first to see it");
            assert!(first.read.body.is_some() && Some(9 * SECOND) < first.stale);
            let second = request_lease(&node, "old", [20, 0]).await;
            assert!(second.lease.is_none() && Some(9 * SECOND) < second.stale);
            // A client that accepts it only on error waits for the refresh.
            let renew = async {
                sleep(SECOND).await;
                put(&node, "old", 60, Some(Predicate::RevisionIs(lease))).await
            };
            let (third, _) = tokio::join!(request_lease(&node, "old", [0, 20]), renew);
            assert_eq!((third.lease, third.stale), (None, None));
            assert_ne!(third.read.body.expect("it is there").revision, lease);
        });
    }
}
