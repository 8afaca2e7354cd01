//! `GET /v1/kv/{key}?wait=30s`: long polling until the key exists or, with `If-None-Match`, until
//! it changes.
//!
//! The request first joins the key's wait queue at the local replica and then reads linearizably,
//! so it cannot miss a change. A wake-up is only a hint and is followed by another read. Expiry
//! wakes nobody, but the read returns the deadline. Without a local replica the request polls.

use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{Key, TtlMs};
use steadfast_raft::node::api::{
    Bound, Consistency, Found, Redirect, Refusal, RequestError, Route, ShardResponse,
};
use steadfast_raft::replica::waits::KeyWait;
use steadfast_raft::service::Node;
use steadfast_raft::service::call::Waiting;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until};

use super::condition::Versions;
use crate::http::Draining;

/// Polling interval when this node has no replica.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Limits polling requests to as many as the wait queues allow.
static POLLERS: Semaphore = Semaphore::const_new(limits::KEY_WAITS_MAX);

/// What a request waits for, and for how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wait {
    /// The key.
    pub(super) key: Key,
    /// The client's versions. Without any it waits for the key to exist.
    pub(super) versions: Versions,
    /// How long to wait for something else.
    pub(super) longest: Duration,
    /// How long each read may take.
    pub(super) timeout: Duration,
}

impl Wait {
    /// Whether this is what the client has already.
    fn is_for_more_than(&self, found: Option<&Found>) -> bool {
        match (&self.versions.known, found) {
            (Some(known), Some(found)) => known.name(found.revision),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }
}

/// What wakes a waiting request.
pub(super) enum Wakeup {
    /// The key's wait queue at the local replica.
    Here(KeyWait),
    /// A polling timer.
    Polling { _permit: SemaphorePermit<'static> },
}

impl Wakeup {
    /// Registers for a key. Returns a redirect if there is no local replica and forwarding is
    /// disabled.
    pub(super) fn of(node: &Node, key: &Key) -> Result<Result<Self, Redirect>, RequestError> {
        Ok(Ok(match node.wait_for(key)? {
            Waiting::Here(place) => Self::Here(place),
            Waiting::Elsewhere(_) if node.route() == Route::Proxy => {
                let refusal = Refusal::Overloaded { bound: Bound::KeyWaits };
                let _permit = POLLERS.try_acquire().or(Err(RequestError::NotApplied(refusal)))?;
                Self::Polling { _permit }
            }
            Waiting::Elsewhere(elsewhere) => return Ok(Err(elsewhere)),
        }))
    }

    pub(super) async fn woken(&self) {
        match self {
            Self::Here(place) => place.woken().await,
            Self::Polling { .. } => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Waits, then reads the key. Returns a redirect if there is no local replica and forwarding is
/// disabled.
pub(super) async fn read(
    node: &Node,
    wait: &Wait,
    mut draining: Draining,
) -> Result<Result<ShardResponse<Option<Found>>, Redirect>, RequestError> {
    let mut until = Instant::now() + wait.longest;
    let place = match Wakeup::of(node, &wait.key)? {
        Ok(place) => place,
        Err(elsewhere) => return Ok(Err(elsewhere)),
    };
    loop {
        let began = Instant::now();
        let deadline = began + wait.timeout;
        let read = node.get(wait.key.clone(), Consistency::Linearizable, deadline).await?;
        if until <= began || !wait.is_for_more_than(read.body.as_ref()) {
            return Ok(Ok(read));
        }
        let expires_in = read.body.and_then(|found| found.expires_in);
        let expires = expires_in.map(|TtlMs(ms)| Instant::now() + Duration::from_millis(ms));
        tokio::select! {
            biased;
            // A stopping node responds at once, so that its clients move elsewhere.
            () = draining.begun() => until = Instant::now(),
            () = place.woken() => {}
            () = sleep_until(expires.map_or(until, |expires| expires.min(until))) => {}
        }
    }
}
