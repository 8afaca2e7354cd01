//! The one loop in which all wait for a key.
//!
//! A waiter registers at the local replica before it reads linearizably, so it misses no change; a wake-up is only a
//! hint to read again. Expiry wakes nobody, and without a local replica nothing does, so waiters also have timers.

use std::future::pending;

use steadfast_codec::limits;
use steadfast_codec::types::{Key, ShardId, Slot};
use steadfast_raft::node::api::{InflightLimitKind, Redirect, RequestError, RequestRefusal};
use steadfast_raft::replica::waits::KeyWaitRegistration;
use steadfast_raft::routing::request::ShardDestination;
use steadfast_sys::mutant::Mutant;

use crate::Node;

/// Where a request can wait for a key to change: at this node's replica, or only at another node.
#[derive(Debug)]
pub(crate) enum KeyWaitLocation {
    Local(KeyWaitRegistration),
    /// This node has no running replica of the key's shard. Waits are not forwarded: they would tie up the peer
    /// connection.
    Redirect(Redirect),
}

/// What one kind of waiting request does in [`wait_for_key`]: when it looks at its key, and what ends the wait.
pub(super) trait KeyWaiter {
    type WaitOutcome;

    /// Lets the waiter renew its subscription to the key's changes at the local replica. Most waiters keep their first.
    fn renew_registration(&self, _registration: &mut Option<KeyWaitRegistration>) {}

    /// Waits until the waiter has a reason of its own to look at the key, such as a timer.
    async fn wait_until_next_check(&mut self, is_registered: bool);

    /// Looks at the key. `None`: the wait goes on.
    async fn check(&mut self, is_woken: bool) -> Result<Option<Self::WaitOutcome>, RequestError>;
}

/// Has `waiter` check its key whenever the key may have changed or the waiter's pause ends, until the waiter has an
/// outcome.
pub(super) async fn wait_for_key<W: KeyWaiter>(
    node: &Node,
    mut waiter: W,
    mut registration: Option<KeyWaitRegistration>,
) -> Result<W::WaitOutcome, RequestError> {
    loop {
        // A replica wakes all waiters when it opens or closes.
        let is_registered = registration.as_ref().is_some_and(|it| node.applies_changes_of(it.key()));
        let woken = async {
            match &registration {
                Some(registration) => registration.changed().await,
                None => pending().await,
            }
        };
        let is_woken = tokio::select! {
            biased;
            // A key that changes all the time must not hide a deadline.
            () = waiter.wait_until_next_check(is_registered) => false,
            () = woken => true,
        };
        waiter.renew_registration(&mut registration);
        if let Some(outcome) = waiter.check(is_woken).await? {
            return Ok(outcome);
        }
    }
}

impl Node {
    /// Queues one request for a change of `key`. Read the key linearizably afterwards: any later
    /// change but an expiry wakes the queue.
    pub(crate) fn register_key_wait(&self, key: &Key) -> Result<KeyWaitLocation, RequestError> {
        self.enqueue_key_waiter(key, true)
    }

    /// Like [`Node::register_key_wait`], for many clients at once. The caller limits the number of keys.
    pub(super) fn register_shared_key_wait(&self, key: &Key) -> Result<KeyWaitLocation, RequestError> {
        self.enqueue_key_waiter(key, false)
    }

    fn applies_changes_of(&self, key: &Key) -> bool {
        let target = self.inner.router.resolve_target(ShardDestination::OwnerOf(Slot::for_key(key)));
        target.local_replica.is_some_and(|here| here.halt_reason().is_none())
            || Mutant::PollOutlivesReplica.is_enabled()
    }

    fn enqueue_key_waiter(&self, key: &Key, is_requests: bool) -> Result<KeyWaitLocation, RequestError> {
        let target = self.inner.router.resolve_target(ShardDestination::OwnerOf(Slot::for_key(key)));
        let refuse = |refusal: RequestRefusal| RequestError::NotApplied(refusal);
        let is_coming = |shard| self.inner.ctx.routing_table().is_new_child_on(shard, self.id());
        if target.local_replica.is_some() || target.shard.is_some_and(is_coming) {
            let waits = &self.inner.replicas.waits;
            if is_requests && limits::KEY_WAITS_MAX <= waits.request_count() {
                return Err(refuse(RequestRefusal::Overloaded { bound: InflightLimitKind::KeyWaits }));
            }
            // In this order: a replica that halts wakes those in line once, and then nobody.
            let place = KeyWaitRegistration::new(waits.clone(), key.clone(), is_requests);
            if target.local_replica.as_ref().is_none_or(|here| here.halt_reason().is_none()) {
                return Ok(KeyWaitLocation::Local(place));
            }
        }
        self.inner.router.check_has_map_and_not_stopping(&target).map_err(refuse)?;
        let shard = target.shard.unwrap_or(ShardId::META);
        let redirect = self.inner.router.redirect_target(&target).map(KeyWaitLocation::Redirect);
        redirect.ok_or_else(|| refuse(RequestRefusal::NoLeader { shard, waited_ms: 0 }))
    }
}

/// Whether a command was certainly not applied and may succeed later, so a blocked client can retry.
pub(super) fn is_transient(error: &RequestError) -> bool {
    match error {
        RequestError::Unknown(_) | RequestError::Redirect(_) => false,
        RequestError::NotApplied(why) => match why {
            RequestRefusal::Bootstrapping { .. }
            | RequestRefusal::NoLeader { .. }
            | RequestRefusal::Misplaced { .. }
            | RequestRefusal::Halted { .. }
            | RequestRefusal::TooStale { .. }
            | RequestRefusal::Behind { .. }
            | RequestRefusal::Overloaded { .. }
            | RequestRefusal::LogFull { .. }
            | RequestRefusal::Stopping { .. } => true,
            RequestRefusal::NoCluster
            | RequestRefusal::OldRelease
            | RequestRefusal::Forbidden { .. }
            | RequestRefusal::DiskFull { .. }
            | RequestRefusal::MemoryFull { .. }
            | RequestRefusal::KeyFull { .. }
            | RequestRefusal::OverBudget
            | RequestRefusal::LeadersLost { .. }
            | RequestRefusal::TooLarge { .. }
            | RequestRefusal::Session(_)
            | RequestRefusal::Idempotency(_)
            | RequestRefusal::Restore(_)
            | RequestRefusal::OverLimit(_) => false,
        },
    }
}
