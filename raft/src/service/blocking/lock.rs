//! Waiting for a lock, or for its holder to change.
//!
//! The queue is replicated, and a place in it is the session's, not the connection's. A waiter here only watches for
//! the grant, so a client that loses this node asks another, and has kept its place.

use std::pin::{Pin, pin};
use std::time::Duration;

use steadfast_codec::types::Key;
use steadfast_state::entry::session::{
    ClaimState, LockInfo, LockName, LockRequest, SessionError, SessionId, SessionOperation, SessionResult,
    lock_wakeup_key, session_wakeup_key,
};
use tokio::time::{Instant, sleep_until};

use super::call::is_transient;
use super::waiter::{KeyWaitOrRedirect, KeyWaiter, wait_for_key};
use crate::mutant::Mutant;
use crate::node::api::{RequestError, RequestRefusal};
use crate::replica::waits::KeyWaitRegistration;
use crate::service::Node;

/// How often the leader is asked if this node has no replica.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same if it has one, which may be cut off from the leader.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub struct LockWait {
    pub wait_max: Duration,
    /// How long each command may take.
    pub timeout: Duration,
}

impl Node {
    /// Acquires a lock. If the time is up first, the session leaves the queue, unless it `keeps_place`. If `stop` ends
    /// the wait, it keeps its place in any case.
    pub async fn acquire_lock(
        &self,
        request: LockRequest,
        (wait, keeps_place): (LockWait, bool),
        stop: impl Future<Output = ()> + Send,
    ) -> Result<ClaimState, RequestError> {
        let (lock, session, stop) = (request.lock.clone(), request.session, pin!(stop));
        let (timer, registration) = self.begin_lock_wait(&session_wakeup_key(session), wait, stop).await?;
        let (deadline, may_wait) = (timer.deadline, keeps_place || !wait.wait_max.is_zero());
        let mut state = self.run_for_claim(SessionOperation::Acquire { request, may_wait }, wait).await?;
        if let ClaimState::Waiting { token } = state
            && Mutant::WaiterGranted.is_enabled()
        {
            return Ok(ClaimState::Granted { token });
        }
        if let ClaimState::Waiting { token } = state
            && !wait.wait_max.is_zero()
        {
            state = wait_for_key(GrantWaiter { node: self, lock: &lock, session, token, timer }, registration).await?;
        }
        if matches!(state, ClaimState::Waiting { .. }) && !keeps_place && deadline <= Instant::now() {
            // If this fails, the session may still be granted the lock, and the client must not be told otherwise.
            state = self.run_for_claim(SessionOperation::StopWaiting { lock, session }, wait).await.unwrap_or(state);
        }
        Ok(state)
    }

    /// Inspects a lock once its first holder has another token than `known`, which is 0 for none, or the time is up.
    pub async fn wait_for_new_holder(
        &self,
        (lock, known): (LockName, u64),
        wait: LockWait,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<LockInfo, RequestError> {
        let stop = pin!(stop);
        let (timer, registration) = self.begin_lock_wait(&lock_wakeup_key(&lock), wait, stop).await?;
        let mut waiter = HolderWaiter { node: self, lock, known, timer };
        match waiter.check(false).await? {
            Some(info) => Ok(info),
            None => wait_for_key(waiter, registration).await,
        }
    }

    async fn begin_lock_wait<'a, S>(
        &self,
        key: &Key,
        wait: LockWait,
        stop: Pin<&'a mut S>,
    ) -> Result<(LockTimer<'a, S>, Option<KeyWaitRegistration>), RequestError> {
        let now = Instant::now();
        self.check_release_0_3(now + wait.timeout).await?;
        let registration = match (!wait.wait_max.is_zero()).then(|| self.register_key_wait(key)).transpose()? {
            Some(KeyWaitOrRedirect::Local(registration)) => Some(registration),
            Some(KeyWaitOrRedirect::Redirect(_)) | None => None,
        };
        Ok((LockTimer { wait, deadline: now + wait.wait_max, stop, is_stopped: false }, registration))
    }

    async fn run_for_claim(&self, operation: SessionOperation, wait: LockWait) -> Result<ClaimState, RequestError> {
        let result = self.run_session_operation(operation, Instant::now() + wait.timeout).await?;
        let SessionResult::Claim(state) = result else { unreachable!("it answers with a claim") };
        Ok(state)
    }
}

struct LockTimer<'a, S> {
    wait: LockWait,
    deadline: Instant,
    stop: Pin<&'a mut S>,
    is_stopped: bool,
}

impl<S: Future<Output = ()>> LockTimer<'_, S> {
    async fn wait_until_next_poll(&mut self, is_registered: bool) {
        let interval = if is_registered { POLL_INTERVAL_MAX } else { POLL_INTERVAL };
        tokio::select! {
            biased;
            () = &mut self.stop => self.is_stopped = true,
            () = sleep_until(self.deadline.min(Instant::now() + interval)) => {}
        }
    }

    fn is_over(&self) -> bool {
        self.is_stopped || self.deadline <= Instant::now()
    }
}

struct GrantWaiter<'a, S> {
    node: &'a Node,
    lock: &'a LockName,
    session: SessionId,
    /// That of its place in the queue.
    token: u64,
    timer: LockTimer<'a, S>,
}

impl<S: Future<Output = ()>> KeyWaiter for GrantWaiter<'_, S> {
    type WaitOutcome = ClaimState;

    async fn wait_until_next_check(&mut self, is_registered: bool) {
        self.timer.wait_until_next_poll(is_registered).await;
    }

    async fn check(&mut self, _is_woken: bool) -> Result<Option<ClaimState>, RequestError> {
        let Self { node, lock, session, token, .. } = *self;
        // If the replica here has applied the grant, it has happened. An earlier grant has another token.
        let here =
            node.inner.sessions_replica().map(|it| it.read_applied_state().state.sessions().claim_state(lock, session));
        if here == Some(Ok(ClaimState::Granted { token })) {
            return Ok(Some(ClaimState::Granted { token }));
        }
        let inspect = SessionOperation::InspectClaim { lock: lock.clone(), session };
        match node.run_for_claim(inspect, self.timer.wait).await {
            Ok(ClaimState::NotQueued) => {
                Err(RequestError::NotApplied(RequestRefusal::Session(SessionError::NotQueued)))
            }
            Ok(granted @ ClaimState::Granted { .. }) => Ok(Some(granted)),
            Err(error) if !is_transient(&error) => Err(error),
            // The session keeps its place through an outage.
            Ok(ClaimState::Waiting { .. }) | Err(_) => {
                Ok(self.timer.is_over().then_some(ClaimState::Waiting { token }))
            }
        }
    }
}

struct HolderWaiter<'a, S> {
    node: &'a Node,
    lock: LockName,
    known: u64,
    timer: LockTimer<'a, S>,
}

impl<S: Future<Output = ()>> KeyWaiter for HolderWaiter<'_, S> {
    type WaitOutcome = LockInfo;

    async fn wait_until_next_check(&mut self, is_registered: bool) {
        self.timer.wait_until_next_poll(is_registered).await;
    }

    async fn check(&mut self, _is_woken: bool) -> Result<Option<LockInfo>, RequestError> {
        let info = self.node.inspect_lock(self.lock.clone(), Instant::now() + self.timer.wait.timeout).await?;
        let has_changed = info.first_token() != self.known;
        Ok((has_changed || self.timer.is_over()).then_some(info))
    }
}
