//! Locks and elections. An election is a lock whose holder, the leader, has a value.
//!
//! ```no_run
//! # async fn example(client: steadfast_client::Client) -> Result<(), steadfast_client::ClientError> {
//! use std::time::Duration;
//!
//! use steadfast_client::kv::Condition;
//! use steadfast_client::lock::LockOptions;
//!
//! let session = client.open_session(Duration::from_secs(10)).await?;
//! let lock = session.lock("report", &LockOptions::default()).await?.expect("it waits without limit");
//! // Refused if this process was paused for so long that another has the lock.
//! lock.fenced_client().put(b"report/latest", "done".into(), None, &Condition::Always).await?;
//! session.close().await
//! # }
//! ```

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, StatusCode};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use super::claims::Turn;
use super::idempotency::{RETRY_PAUSE, RequestOrder};
use super::session::Session;
use super::{ApiRequest, Client, ClientError, append_query_parameter};
use crate::api::problem::{Outcome, code};
use crate::api::session::{Fence, LOCKS_PATH, ListedLock, LockGrant, LockView, LocksView, lock_path};
use crate::api::units::{duration_to_ms, format_ms};

/// How long each long poll of a lock waits, and so how long a node that hangs can hide a change.
const POLL_WAIT: Duration = Duration::from_secs(5);
/// How long a call waits at least for the session's previous call on the same lock.
const TURN_WAIT: Duration = Duration::from_secs(1);

/// How to acquire a lock: by default exclusively, and however long that takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// How many sessions may hold the lock at once: see also [`SHARED_PERMITS`](crate::api::session::SHARED_PERMITS).
    pub permits: u16,
    /// What others see of the lock's holder.
    pub value: String,
    /// How long to wait. `None`: without limit.
    pub wait: Option<Duration>,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self { permits: 1, value: String::new(), wait: None }
    }
}

/// A lock that was granted. It keeps its session alive, and is held until it is released or the session ends.
#[derive(Debug)]
#[must_use = "dropping it does not release the lock while its session is kept alive"]
pub struct Lock {
    session: Session,
    fence: Fence,
}

impl Session {
    /// Acquires a lock, and keeps its place in the queue through failures of nodes. `None`: the wait has ended first.
    ///
    /// The lock is the session's: acquiring it again returns the same grant. After an error or a cancelled call, a
    /// task has the session leave the queue, or release a grant that nobody was told of.
    pub async fn lock(&self, name: &str, options: &LockOptions) -> Result<Option<Lock>, ClientError> {
        let end = options.wait.map(|wait| Instant::now() + wait);
        let turn_wait = options.wait.map_or(Duration::MAX, |wait| wait.max(TURN_WAIT));
        let Ok(turn) = timeout(turn_wait, self.client().claims.turn(self.id(), name)).await else { return Ok(None) };
        // An earlier call's grant must outlast a failure of this one.
        let (is_held, order) = (turn.held.is_some(), RequestOrder::new(self.client()));
        let mut claim = UnsettledClaim { session: self, name, token: None, is_due: false, parts: Some((turn, order)) };
        loop {
            let left = end.map_or(Duration::MAX, |end| end.saturating_duration_since(Instant::now()));
            let (session, permits, keeps_place) = (self.id(), options.permits, POLL_WAIT < left);
            let target = format!("{}?session={session}&permits={permits}&keep_place={keeps_place}", lock_path(name));
            let request = ApiRequest { body: options.value.clone().into(), ..long_poll(Method::POST, target, left) };
            let was_due = claim.is_due;
            claim.is_due |= !is_held;
            match claim.order().send(request).await {
                Ok(answer) if answer.status == StatusCode::OK => {
                    let LockGrant { fence: token } = answer.parse_json(true)?;
                    claim.settle(Some(token));
                    return Ok(Some(Lock { session: self.clone(), fence: Fence { lock: name.to_owned(), token } }));
                }
                // So the earlier grant has ended.
                Ok(_still_queued) => claim.is_due = true,
                Err(error) if error.has_code(code::LOCK_BUSY) => {
                    claim.settle(None);
                    return Ok(None);
                }
                Err(error) if error.is_transient() && !left.is_zero() => sleep(RETRY_PAUSE).await,
                Err(error) => {
                    claim.is_due &= was_due || error.outcome() == Outcome::Unknown;
                    return Err(error);
                }
            }
        }
    }
}

/// A lock, or a place in its queue, that a session may have without any caller owning it. If this value is dropped
/// before `settle`, a task releases the lock, and the session's next call on that lock waits for the task.
struct UnsettledClaim<'a> {
    session: &'a Session,
    name: &'a str,
    /// The token of the grant to release. `None`: whatever the session holds or awaits.
    token: Option<u64>,
    /// Whether there may be anything to release.
    is_due: bool,
    parts: Option<(Turn, RequestOrder)>,
}

impl UnsettledClaim<'_> {
    fn order(&mut self) -> &mut RequestOrder {
        &mut self.parts.as_mut().expect("they stay until it is settled").1
    }

    /// Cancels the release on drop, and lets the session's next call on the lock proceed. The session then holds the
    /// lock with the token `held`, if any.
    fn settle(mut self, held: Option<u64>) {
        if let Some((mut turn, _)) = self.parts.take() {
            turn.held = held;
        }
    }
}

impl Drop for UnsettledClaim<'_> {
    fn drop(&mut self) {
        // Without a runtime, nothing keeps the session alive either.
        let (Some((mut turn, mut order)), true, Ok(runtime)) = (self.parts.take(), self.is_due, Handle::try_current())
        else {
            return;
        };
        let (name, session, token) = (self.name.to_owned(), self.session.id(), self.token);
        let is_kept_alive = self.session.is_kept_alive_fn();
        runtime.spawn(async move {
            while is_kept_alive()
                && let Err(error) = send_release(&mut order, &name, session, token).await
                && error.is_transient()
            {
                sleep(RETRY_PAUSE).await;
            }
            turn.held = None;
            drop(turn);
        });
    }
}

async fn send_release(
    order: &mut RequestOrder,
    name: &str,
    session: u64,
    token: Option<u64>,
) -> Result<(), ClientError> {
    let fence = token.map(|token| format!("&fence={token}")).unwrap_or_default();
    let target = format!("{}?session={session}{fence}", lock_path(name));
    order.send(ApiRequest::new(Method::DELETE, target)).await.map(drop)
}

impl Lock {
    /// Changes what observers see of this holder. The fencing token stays the same.
    pub async fn set_value(&self, value: &str) -> Result<(), ClientError> {
        let (Fence { lock, token }, session) = (&self.fence, self.session.id());
        let target = format!("{}?session={session}&fence={token}", lock_path(lock));
        let request = ApiRequest { body: value.to_owned().into(), ..ApiRequest::new(Method::PUT, target) };
        self.session.client().send(request).await.map(drop)
    }

    /// Returns the grant, for writes to depend on.
    pub fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Returns a client whose writes take effect only while this grant holds.
    pub fn fenced_client(&self) -> Client {
        self.session.client().clone().with_fence(self.fence.clone())
    }

    /// Returns the lock's session, which tells when it is [in doubt](Session::in_doubt).
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Waits until the cluster says that this grant no longer holds, as after an operator has released it. Of a shared
    /// lock, the loss is noticed only when the first holder changes.
    pub async fn lost(&self) -> Result<(), ClientError> {
        let (Fence { lock: name, token }, mut known) = (&self.fence, self.fence.token);
        loop {
            let lock = self.session.client().wait_for_new_holder(name, known).await?;
            let is_on_later_page = (lock.holders.len() as u64) < lock.holder_count
                && lock.holders.iter().all(|it| it.fence < Some(*token));
            if !is_on_later_page && lock.holders.iter().all(|holder| holder.fence != Some(*token)) {
                return Ok(());
            }
            known = lock.first_fence();
        }
    }

    /// Releases this grant and no later one, or resigns as the leader. After an error or a cancelled call, a task
    /// goes on trying.
    pub async fn release(self) -> Result<(), ClientError> {
        let (session, Fence { lock: name, token }) = (&self.session, &self.fence);
        // Only a call that waits for the lock keeps the turn for long, and then this grant has ended.
        let turn = timeout(TURN_WAIT, session.client().claims.turn(session.id(), name))
            .await
            .ok()
            .filter(|turn| turn.held == Some(*token));
        let parts = turn.map(|turn| (turn, RequestOrder::new(session.client())));
        let claim = UnsettledClaim { session, name, token: Some(*token), is_due: true, parts };
        match session.retry_while_valid(|| session.client().release_grant(&self.fence, session.id())).await {
            Err(error) if !error.has_code(code::LOCK_NOT_HELD) && !error.has_code(code::NO_SUCH_SESSION) => Err(error),
            Ok(()) | Err(_) => {
                claim.settle(None);
                Ok(())
            }
        }
    }
}

impl Client {
    /// Has a session release a lock, or leave its queue. It releases the grant that the session has now, and no later one.
    pub async fn release_lock(&self, name: &str, session: u64) -> Result<(), ClientError> {
        let token = match self.inspect_lock(name).await {
            Ok(lock) => lock.holders.iter().find(|holder| holder.session == session).and_then(|holder| holder.fence),
            // A user may be allowed to release a lock, and not to inspect it.
            Err(error) if error.has_code(code::FORBIDDEN) => None,
            Err(error) => return Err(error),
        };
        match token {
            Some(token) => self.release_grant(&Fence { lock: name.to_owned(), token }, session).await,
            None => send_release(&mut RequestOrder::new(self), name, session, None).await,
        }
    }

    /// Has a session release this grant. Repeating it is safe: it never releases another.
    pub async fn release_grant(&self, grant: &Fence, session: u64) -> Result<(), ClientError> {
        send_release(&mut RequestOrder::unordered(self), &grant.lock, session, Some(grant.token)).await?;
        self.claims.forget_grant(session, &grant.lock, grant.token);
        Ok(())
    }

    /// Returns who holds a lock, and who waits.
    pub async fn inspect_lock(&self, name: &str) -> Result<LockView, ClientError> {
        self.send(ApiRequest::new(Method::GET, lock_path(name))).await?.parse_json(false)
    }

    /// Returns the locks that are held and have this prefix, by name.
    pub async fn list_locks(&self, prefix: &str) -> Result<Vec<ListedLock>, ClientError> {
        let mut all = Vec::<ListedLock>::new();
        loop {
            let texts = [prefix, all.last().map_or("", |last| &last.name)];
            let [prefix, after] = texts.map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
            let request = ApiRequest::new(Method::GET, format!("{LOCKS_PATH}?prefix={prefix}&after={after}"));
            let LocksView { locks } = self.send(request).await?.parse_json(false)?;
            if locks.is_empty() {
                return Ok(all);
            }
            all.extend(locks);
        }
    }

    /// Waits, also through outages, until a lock has another first holder than in `known`, or that has another value.
    pub async fn wait_for_new_value(&self, name: &str, known: &LockView) -> Result<LockView, ClientError> {
        let (fence, value) = (known.first_fence(), known.first_value());
        let query = format!("after={fence}&after_value={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
        self.poll_lock(name, &query, |lock| (lock.first_fence(), lock.first_value()) != (fence, value)).await
    }

    /// Waits, also through outages, until a lock's [first holder](LockView::first_fence) is not `known`. Called in a
    /// loop it observes an election, and may skip a leader whose term was short.
    pub async fn wait_for_new_holder(&self, name: &str, known: u64) -> Result<LockView, ClientError> {
        self.poll_lock(name, &format!("after={known}"), |lock| lock.first_fence() != known).await
    }

    async fn poll_lock(
        &self,
        name: &str,
        query: &str,
        is_new: impl Fn(&LockView) -> bool,
    ) -> Result<LockView, ClientError> {
        loop {
            let request = long_poll(Method::GET, format!("{}?{query}", lock_path(name)), POLL_WAIT);
            match self.send(request).await.and_then(|answer| answer.parse_json::<LockView>(false)) {
                Ok(lock) if !is_new(&lock) => {}
                Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }
}

fn long_poll(method: Method, mut target: String, wait: Duration) -> ApiRequest {
    let wait_ms = duration_to_ms(wait.min(POLL_WAIT));
    if 0 < wait_ms {
        append_query_parameter(&mut target, "wait", &format_ms(wait_ms));
    }
    ApiRequest { long_poll_wait: Duration::from_millis(wait_ms), ..ApiRequest::new(method, target) }
}
