//! The one loop in which all wait for a key.
//!
//! A waiter registers at the local replica before it reads linearizably, so it misses no change; a wake-up is only a
//! hint to read again. Expiry wakes nobody, and without a local replica nothing does, so waiters also have timers.

use std::future::pending;

use steadfast_codec::limits;
use steadfast_codec::types::{Key, ShardId, Slot};

use crate::node::api::{Bound, Redirect, Refusal, RequestError};
use crate::replica::Shard;
use crate::replica::waits::KeyWait;
use crate::routing::request::Destination;
use crate::service::Node;

#[derive(Debug)]
pub(crate) enum Waiting {
    /// Here: a place in the key's line.
    Here(KeyWait),
    /// No replica is here. Waits are not forwarded: they would tie up the peer connection.
    Elsewhere(Redirect),
}

pub(super) trait KeyWaiter {
    type Outcome;

    /// Renews its registration at the local replica, if it wants to. Most keep the first.
    fn renew(&self, _registration: &mut Option<KeyWait>) {}

    /// Waits until it has a reason of its own to look at the key.
    async fn pause(&mut self, is_registered: bool);

    /// Looks at the key. `None`: it goes on waiting.
    async fn check(&mut self, is_woken: bool) -> Result<Option<Self::Outcome>, RequestError>;
}

/// Checks whenever the key may have changed or the waiter's pause ends, until it has an outcome.
pub(super) async fn wait_for_key<W: KeyWaiter>(
    mut waiter: W,
    mut registration: Option<KeyWait>,
) -> Result<W::Outcome, RequestError> {
    loop {
        let woken = async {
            match &registration {
                Some(registration) => registration.woken().await,
                None => pending().await,
            }
        };
        let is_woken = tokio::select! {
            biased;
            // A key that changes all the time must not hide a deadline.
            () = waiter.pause(registration.is_some()) => false,
            () = woken => true,
        };
        waiter.renew(&mut registration);
        if let Some(outcome) = waiter.check(is_woken).await? {
            return Ok(outcome);
        }
    }
}

impl Node {
    /// Queues one request for a change of `key`. Read the key linearizably afterwards: any later
    /// change but an expiry wakes the queue.
    pub(crate) fn wait_for(&self, key: &Key) -> Result<Waiting, RequestError> {
        self.place(key, true)
    }

    /// Like [`Node::wait_for`], for many clients at once. The caller bounds the number of keys.
    pub(super) fn wait_for_many(&self, key: &Key) -> Result<Waiting, RequestError> {
        self.place(key, false)
    }

    fn place(&self, key: &Key, is_requests: bool) -> Result<Waiting, RequestError> {
        let target = self.inner.router.target(Destination::OwnerOf(Slot::of(key)));
        let refuse = |refusal: Refusal| RequestError::NotApplied(refusal);
        if let Some(here) = &target.here {
            let waiting =
                || self.inner.replicas.all().iter().map(Shard::waiting_requests).sum::<usize>();
            if is_requests && limits::KEY_WAITS_MAX <= waiting() {
                return Err(refuse(Refusal::Overloaded { bound: Bound::KeyWaits }));
            }
            // In this order: a replica that halts wakes those in line once, and then nobody.
            let place = here.wait_for(key.clone(), is_requests);
            if here.halted().is_none() {
                return Ok(Waiting::Here(place));
            }
        }
        self.inner.router.refuse_at_once(&target).map_err(refuse)?;
        let shard = target.shard.unwrap_or(ShardId::META);
        let elsewhere = self.inner.router.led_elsewhere(&target).map(Waiting::Elsewhere);
        elsewhere.ok_or_else(|| refuse(Refusal::NoLeader { shard, waited_ms: 0 }))
    }
}
