//! Locks and elections. An election is a lock whose holder, the leader, has a value.
//!
//! ```no_run
//! # async fn example(client: steadfast_cli::client::Client) -> Result<(), steadfast_cli::client::ClientError> {
//! use std::time::Duration;
//!
//! use steadfast_cli::client::kv::Condition;
//! use steadfast_cli::client::lock::LockOptions;
//!
//! let session = client.open_session(Duration::from_secs(10)).await?;
//! let lock = session.lock("report", &LockOptions::default()).await?.expect("it waits without limit");
//! // Refused if this process was paused for so long that another has the lock.
//! lock.fenced_client().put(b"report/latest", "done".into(), None, &Condition::Always).await?;
//! session.close().await
//! # }
//! ```

use std::time::Duration;

use reqwest::{Method, StatusCode};
use tokio::time::{Instant, sleep};

use super::idempotency::RETRY_PAUSE;
use super::session::Session;
use super::{ApiRequest, Client, ClientError, append_query_parameter};
use crate::api::duration::{duration_to_ms, format_ms};
use crate::api::problem::code;
use crate::api::session::{Fence, LockGrant, LockView, lock_path};

/// How long each request waits, and so how long a node that hangs can hide a change.
const POLL_WAIT: Duration = Duration::from_secs(5);

/// How to acquire a lock: by default exclusively, and however long that takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// How many sessions may hold it at once: see also [`SHARED_PERMITS`](crate::api::session::SHARED_PERMITS).
    pub permits: u16,
    /// What others see of its holder.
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
    /// The lock is the session's: acquiring it again returns the same grant. After an error, or if this is cancelled,
    /// the session may still be in the queue.
    pub async fn lock(&self, name: &str, options: &LockOptions) -> Result<Option<Lock>, ClientError> {
        let end = options.wait.map(|wait| Instant::now() + wait);
        loop {
            let left = end.map_or(Duration::MAX, |end| end.saturating_duration_since(Instant::now()));
            let (session, permits, keeps_place) = (self.id(), options.permits, POLL_WAIT < left);
            let target = format!("{}?session={session}&permits={permits}&keep_place={keeps_place}", lock_path(name));
            let request = ApiRequest { body: options.value.clone().into(), ..long_poll(Method::POST, target, left) };
            match self.client().send(request).await {
                Ok(answer) if answer.status == StatusCode::OK => {
                    let LockGrant { fence: token } = answer.parse_json(true)?;
                    return Ok(Some(Lock { session: self.clone(), fence: Fence { lock: name.to_owned(), token } }));
                }
                Ok(_still_queued) => {}
                Err(error) if error.has_code(code::LOCK_BUSY) => return Ok(None),
                Err(error) if error.is_transient() && !left.is_zero() => sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }
}

impl Lock {
    /// Returns the grant, for writes to depend on.
    pub fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Returns a client whose writes take effect only while this grant holds.
    pub fn fenced_client(&self) -> Client {
        self.session.client().clone().with_fence(self.fence.clone())
    }

    /// Returns its session, which tells when it is [in doubt](Session::in_doubt).
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Waits until the cluster says that it is no longer held, as after an operator has released it. Of a shared lock,
    /// that is noticed only when the first holder changes.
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

    /// Releases it, or resigns as the leader.
    pub async fn release(self) -> Result<(), ClientError> {
        let (session, name) = (&self.session, &self.fence.lock);
        match session.retry_while_valid(|| session.client().release_lock(name, session.id())).await {
            Err(error) if error.has_code(code::LOCK_NOT_HELD) || error.has_code(code::NO_SUCH_SESSION) => Ok(()),
            released => released,
        }
    }
}

impl Client {
    /// Has a session release a lock, or leave its queue.
    pub async fn release_lock(&self, name: &str, session: u64) -> Result<(), ClientError> {
        self.send(ApiRequest::new(Method::DELETE, format!("{}?session={session}", lock_path(name)))).await.map(drop)
    }

    /// Returns who holds a lock, and who waits.
    pub async fn inspect_lock(&self, name: &str) -> Result<LockView, ClientError> {
        self.send(ApiRequest::new(Method::GET, lock_path(name))).await?.parse_json(false)
    }

    /// Waits, also through outages, until a lock's [first holder](LockView::first_fence) is not `known`. Called in a
    /// loop it observes an election, and may skip a leader whose term was short.
    pub async fn wait_for_new_holder(&self, name: &str, known: u64) -> Result<LockView, ClientError> {
        loop {
            let request = long_poll(Method::GET, format!("{}?after={known}", lock_path(name)), POLL_WAIT);
            match self.send(request).await.and_then(|answer| answer.parse_json::<LockView>(false)) {
                Ok(lock) if lock.first_fence() == known => {}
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
