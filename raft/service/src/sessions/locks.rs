//! Acquiring and releasing a lock, and waiting for its holder to change.
//!
//! The queue is replicated, and a place in it is the session's, not the connection's. A waiter here only watches for
//! the grant, so a client that loses this node asks another, and has kept its place. A client that leaves has
//! [abandoned](ClaimStep::Abandon) its claim, unless it has asked to keep its place.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, ShardId, Slot};
use steadfast_raft::node::api::{RequestError, RequestRefusal, UnknownOutcomeCause};
use steadfast_raft::node::elapsed_ms;
use steadfast_raft::replica::waits::KeyWaitRegistration;
use steadfast_state::entry::session::{
    self, ClaimId, ClaimState, ClaimStep, LockInfo, LockName, LockRequest, SessionError, SessionId, lock_wakeup_key,
    session_wakeup_key,
};
use steadfast_state::permissions::{CommandPermission, ImpliedPermission};
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use super::SessionsHandle;
use super::request::SessionRequest;
use crate::Node;
use crate::waiter::{KeyWaitLocation, KeyWaiter, is_transient, wait_for_key};

/// How long after a lock command's start a client that has closed its side of the connection is taken to have given up,
/// and perhaps to have gone on at another node. Until then it may still read the reply, as `nc -N` does.
const HALF_CLOSE_PATIENCE: Duration = Duration::from_millis(500);
/// How often a waiter for a lock asks the leader if this node has no replica.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a waiter for a lock asks the leader although this node has a replica, which may be cut off.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// How long a request about a lock may wait, and how long each of its commands may take.
#[derive(Clone, Copy, Debug)]
pub struct LockWait {
    pub wait_max: Duration,
    /// How long each command may take.
    pub timeout: Duration,
}

/// A request to release a lock, or to leave its queue.
#[derive(Clone, Debug)]
pub struct LockRelease {
    pub lock: LockName,
    pub session: SessionId,
    /// The fencing token of the grant that is meant. `None`: whatever the session holds or awaits.
    pub token: Option<u64>,
}

/// The first holder of a lock, as a client has last seen it.
#[derive(Clone, Debug, Default)]
pub struct KnownHolder {
    /// 0: the lock was free.
    pub token: u64,
    /// `None`: the client does not wait for a change of the value.
    pub value: Option<String>,
}

impl KnownHolder {
    pub fn differs_from(&self, lock: &LockInfo) -> bool {
        self.token != lock.first_token() || self.value.as_ref().is_some_and(|value| value != lock.first_value())
    }
}

/// Why a request stops waiting for a lock before its time is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockWaitAbort {
    /// This node is stopping. The client is told where its session stands, and goes on at another node.
    NodeStops,
    ClientLeft,
}

impl<'a> SessionsHandle<'a> {
    /// Acquires a lock. Without `keeps_place`, the session leaves the queue when the time is up, when the client has
    /// left, and when this call is cancelled.
    pub fn acquire_lock(
        self,
        request: LockRequest,
        wait: LockWait,
        keeps_place: bool,
        stop: BoxFuture<'a, LockWaitAbort>,
    ) -> BoxFuture<'a, Result<ClaimState, RequestError>> {
        Box::pin(async move {
            let (lock, session) = (request.lock.clone(), request.session);
            let mut timer = LockTimer::new(wait, stop);
            // A lock that is free is granted even if no more requests may wait here.
            let registration = self.register_lock_wait(&session_wakeup_key(session), wait);
            let may_wait = registration.is_ok() && (keeps_place || !wait.wait_max.is_zero());
            let (keep, kept) = oneshot::channel();
            let mut keep = LockClaimGuard(Some(keep));
            let mut state =
                self.unless_given_up(self.claim(request, may_wait, wait, kept), timer.client_left()).await?;
            if let ClaimState::Granted { .. } = state {
                keep.confirm();
                return Ok(state);
            }
            let (registration, ClaimState::Waiting { token }) = (registration?, state) else { return Ok(state) };
            if keeps_place {
                keep.confirm();
            }
            if Mutant::WaiterGranted.is_enabled() {
                keep.confirm();
                return Ok(ClaimState::Granted { token });
            }
            let claim = ClaimId { lock, session, token };
            if !wait.wait_max.is_zero() {
                state = wait_for_key(
                    self.node,
                    LockGrantWaiter { node: self.node, claim: &claim, timer: &mut timer },
                    registration,
                )
                .await?;
            }
            if !keeps_place && timer.client_left().now_or_never().is_some() {
                return Ok(ClaimState::Waiting { token });
            }
            if matches!(state, ClaimState::Waiting { .. }) && !keeps_place && timer.deadline <= Instant::now() {
                let leave = SessionRequest::step(claim, ClaimStep::StopWaiting);
                // If this fails, the session may still be granted the lock, and the client must not be told otherwise.
                let left = self.send(leave, Instant::now() + wait.timeout).await;
                state = left.map_or(state, |now| if now.token() == Some(token) { now } else { ClaimState::NotQueued });
            }
            keep.confirm();
            Ok(state)
        })
    }

    /// Releases a lock, or leaves its queue.
    pub fn release_lock(
        self,
        LockRelease { lock, session, token }: LockRelease,
        deadline: Instant,
        stop: BoxFuture<'a, LockWaitAbort>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            // Not by the operation, which also ends the wait of a `LOCK`.
            self.node.authorize(|rights| rights.check_implied(&ImpliedPermission::UNLOCK, lock.as_str().as_bytes()))?;
            let is_harmless_if_late = token.is_some() || self.node.modifiers.is_some();
            let release = async {
                let Some(token) = token else {
                    return self.send(SessionRequest::release(lock, session), deadline).await;
                };
                self.send(SessionRequest::step(ClaimId { lock, session, token }, ClaimStep::Release), deadline)
                    .await
                    .map(drop)
            };
            let client_left = async {
                if is_harmless_if_late || stop.await != LockWaitAbort::ClientLeft {
                    pending::<()>().await;
                }
            };
            self.unless_given_up(release, client_left).await
        })
    }

    /// Inspects a lock once its first holder is not the `known` one, or the time is up.
    pub fn wait_for_new_holder(
        self,
        lock: LockName,
        known: KnownHolder,
        wait: LockWait,
        stop: BoxFuture<'a, LockWaitAbort>,
    ) -> BoxFuture<'a, Result<LockInfo, RequestError>> {
        Box::pin(async move {
            let timer = LockTimer::new(wait, stop);
            let registration = self.register_lock_wait(&lock_wakeup_key(&lock), wait);
            let mut waiter = LockHolderWaiter { node: self.node, lock, known, timer };
            match waiter.check(false).await? {
                Some(info) => Ok(info),
                None => wait_for_key(self.node, waiter, registration?).await,
            }
        })
    }

    fn register_lock_wait(self, key: &Key, wait: LockWait) -> Result<Option<KeyWaitRegistration>, RequestError> {
        Ok(match (!wait.wait_max.is_zero()).then(|| self.node.register_key_wait(key)).transpose()? {
            Some(KeyWaitLocation::Local(registration)) => Some(registration),
            Some(KeyWaitLocation::Redirect(_)) | None => None,
        })
    }

    /// Runs a lock command, but drops it once its client has given up: by then it could act on a later claim of the
    /// same session (a place in the lock's queue) than the client meant.
    async fn unless_given_up<T>(
        self,
        command: impl Future<Output = Result<T, RequestError>>,
        client_left: impl Future<Output = ()>,
    ) -> Result<T, RequestError> {
        let started = Instant::now();
        let given_up = async {
            client_left.await;
            if !self.inner.ctx.stalls.has_just_paused() {
                sleep_until(started + HALF_CLOSE_PATIENCE).await;
            }
        };
        tokio::select! {
            biased;
            () = given_up => {
                let shard = self.node.commands().slot_to_shard_fn()(Slot::for_key(session::routing_key())).unwrap_or(ShardId::META);
                Err(RequestError::Unknown(UnknownOutcomeCause::Deadline { shard, waited_ms: elapsed_ms(started) }))
            }
            result = command => result,
        }
    }

    /// Joins a lock's queue, and abandons that place (the claim) unless a message on `kept` confirms it. A task does
    /// both, so no cancellation comes between.
    async fn claim(
        self,
        request: LockRequest,
        may_wait: bool,
        wait: LockWait,
        kept: oneshot::Receiver<()>,
    ) -> Result<ClaimState, RequestError> {
        let (node, (reply, replied)) = (self.node.clone(), oneshot::channel());
        runtime::spawn(async move {
            let (lock, session) = (request.lock.clone(), request.session);
            let state =
                node.sessions().send(SessionRequest::acquire(request, may_wait), Instant::now() + wait.timeout).await;
            let token = state.as_ref().ok().and_then(|state| state.token());
            drop(reply.send(state));
            if let Some(token) = token
                && kept.await.is_err()
            {
                let abandon = SessionRequest::step(ClaimId { lock, session, token }, ClaimStep::Abandon);
                // The caller may have lost its rights meanwhile.
                Node::new(Arc::clone(&node.inner)).sessions().run_through_outages(abandon).await;
            }
        });
        replied.await.expect("the task replies, unless it has panicked")
    }

    /// Sends the request that abandons a session's claim on a lock, and retries through outages. An unknown outcome is
    /// not retried, since to abandon a claim twice could take it from another request.
    async fn run_through_outages(self, request: SessionRequest<ClaimState>) {
        while let Err(error) = self.send(request.clone(), Instant::now() + limits::TIMEOUT_MAX).await {
            if !is_transient(&error) || self.inner.ctx.tasks.is_stopping() {
                return tracing::debug!(?request, %error, "a claim was not abandoned");
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn not_queued() -> RequestError {
    RequestError::NotApplied(RequestRefusal::Session(SessionError::NotQueued))
}

/// Abandons a session's claim on a lock when dropped, unless the claim was confirmed.
struct LockClaimGuard(Option<oneshot::Sender<()>>);

impl LockClaimGuard {
    fn confirm(&mut self) {
        // An error means that there is no claim.
        self.0.take().map(|keep| keep.send(()));
    }
}

/// Tells a request that waits for a lock when to poll, and when to stop: at its deadline, or at a [`LockWaitAbort`].
struct LockTimer<'a> {
    wait: LockWait,
    deadline: Instant,
    stop: BoxFuture<'a, LockWaitAbort>,
    end: Option<LockWaitAbort>,
}

impl<'a> LockTimer<'a> {
    fn new(wait: LockWait, stop: BoxFuture<'a, LockWaitAbort>) -> Self {
        Self { wait, deadline: Instant::now() + wait.wait_max, stop, end: None }
    }

    async fn stopped(&mut self) -> LockWaitAbort {
        match self.end {
            Some(end) => end,
            None => *self.end.insert(self.stop.as_mut().await),
        }
    }

    async fn client_left(&mut self) {
        if self.stopped().await != LockWaitAbort::ClientLeft {
            pending::<()>().await;
        }
    }

    async fn wait_until_next_poll(&mut self, is_registered: bool) {
        let interval = if is_registered { POLL_INTERVAL_MAX } else { POLL_INTERVAL };
        let next_poll = self.deadline.min(Instant::now() + interval);
        tokio::select! {
            biased;
            _ = self.stopped() => {}
            () = sleep_until(next_poll) => {}
        }
    }

    fn is_over(&self) -> bool {
        self.end.is_some() || self.deadline <= Instant::now()
    }
}

/// Waits until a session's claim on a lock is granted.
struct LockGrantWaiter<'a, 'b> {
    node: &'a Node,
    claim: &'a ClaimId,
    timer: &'a mut LockTimer<'b>,
}

impl KeyWaiter for LockGrantWaiter<'_, '_> {
    type WaitOutcome = ClaimState;

    async fn wait_until_next_check(&mut self, is_registered: bool) {
        self.timer.wait_until_next_poll(is_registered).await;
    }

    async fn check(&mut self, _is_woken: bool) -> Result<Option<ClaimState>, RequestError> {
        let (node, &ClaimId { ref lock, session, token }) = (self.node, self.claim);
        // If the replica here has applied the grant, it has happened. An earlier grant has another token.
        let here =
            node.inner.sessions_replica().map(|it| it.read_applied_state().state.sessions().claim_state(lock, session));
        if here == Some(Ok(ClaimState::Granted { token })) {
            // The caller may have lost its rights while it waited.
            node.authorize(|rights| rights.check_access(&CommandPermission::LOCK, [lock.as_str().as_bytes()]))?;
            return Ok(Some(ClaimState::Granted { token }));
        }
        if self.timer.end.is_some() {
            return Ok(Some(ClaimState::Waiting { token }));
        }
        let inspect = SessionRequest::inspect_claim(lock.clone(), session);
        match node.sessions().send(inspect, Instant::now() + self.timer.wait.timeout).await {
            Ok(state) if state.token() != Some(token) => Err(not_queued()),
            Ok(granted @ ClaimState::Granted { .. }) => Ok(Some(granted)),
            Err(error) if !is_transient(&error) => Err(error),
            // The session keeps its place through an outage.
            Ok(_) | Err(_) => Ok(self.timer.is_over().then_some(ClaimState::Waiting { token })),
        }
    }
}

/// Waits until a lock's first holder is not the `known` one.
struct LockHolderWaiter<'a> {
    node: &'a Node,
    lock: LockName,
    known: KnownHolder,
    timer: LockTimer<'a>,
}

impl KeyWaiter for LockHolderWaiter<'_> {
    type WaitOutcome = LockInfo;

    async fn wait_until_next_check(&mut self, is_registered: bool) {
        self.timer.wait_until_next_poll(is_registered).await;
    }

    async fn check(&mut self, _is_woken: bool) -> Result<Option<LockInfo>, RequestError> {
        let info =
            self.node.sessions().inspect_lock(self.lock.clone(), Instant::now() + self.timer.wait.timeout).await?;
        let has_changed = self.known.differs_from(&info);
        Ok((has_changed || self.timer.is_over()).then_some(info))
    }
}
