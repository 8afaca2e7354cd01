//! Sessions: what holds [locks](super::lock) and ephemeral keys, for as long as it is kept alive.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::idempotency::RETRY_PAUSE;
use super::{ApiRequest, Client, ClientError};
use crate::api::problem::code;
use crate::api::session::{SESSIONS_PATH, SessionView, SessionsView};
use crate::api::units::{duration_to_ms, format_ms};

/// A session is kept alive this often per TTL, and each attempt gets as long.
const KEEP_ALIVES_PER_TTL: u32 = 5;

/// A session that a task keeps alive. Clones share it. When the last is dropped, it ends after its TTL; [`Session::close`]
/// ends it at once.
#[derive(Clone, Debug)]
pub struct Session(Arc<SessionInner>);

#[derive(Debug)]
struct SessionInner {
    client: Client,
    id: u64,
    ttl: Duration,
    /// Until when the session cannot have ended. `None`: it has ended.
    valid_until: watch::Receiver<Option<Instant>>,
    keeper: JoinHandle<()>,
}

impl Drop for SessionInner {
    fn drop(&mut self) {
        self.keeper.abort();
        self.client.claims.forget_session(self.id);
    }
}

impl Client {
    /// Opens a session, and keeps it alive. It must be called in a tokio runtime.
    pub async fn open_session(&self, ttl: Duration) -> Result<Session, ClientError> {
        let sent = Instant::now();
        let SessionView { id, .. } = self.open_unattended_session(ttl).await?;
        let (sender, valid_until) = watch::channel(Some(sent + ttl));
        #[expect(clippy::disallowed_methods, reason = "a client runs in its user's runtime")]
        let keeper = tokio::spawn(self.clone().keep_alive_until_ended(id, ttl, sender));
        Ok(Session(SessionInner { client: self.clone(), id, ttl, valid_until, keeper }.into()))
    }

    /// Opens a session that the caller keeps alive.
    pub async fn open_unattended_session(&self, ttl: Duration) -> Result<SessionView, ClientError> {
        let target = format!("{SESSIONS_PATH}?ttl={}", format_ms(duration_to_ms(ttl)));
        self.send(ApiRequest::new(Method::POST, target)).await?.parse_json(true)
    }

    /// Starts a session's TTL again.
    pub async fn keep_session_alive(&self, id: u64) -> Result<SessionView, ClientError> {
        self.send(ApiRequest::new(Method::POST, format!("{SESSIONS_PATH}/{id}/keep-alive"))).await?.parse_json(true)
    }

    /// Ends a session, releases its locks and deletes its keys.
    pub async fn close_session(&self, id: u64) -> Result<(), ClientError> {
        let _write = self.near_caches.begin_write(None);
        self.send(ApiRequest::new(Method::DELETE, format!("{SESSIONS_PATH}/{id}"))).await.map(drop)
    }

    /// Returns a session with its locks.
    pub async fn inspect_session(&self, id: u64) -> Result<SessionView, ClientError> {
        self.send(ApiRequest::new(Method::GET, format!("{SESSIONS_PATH}/{id}"))).await?.parse_json(false)
    }

    /// Returns the user's sessions, or all for an administrator.
    pub async fn list_sessions(&self) -> Result<Vec<SessionView>, ClientError> {
        let mut all = Vec::<SessionView>::new();
        loop {
            let target = format!("{SESSIONS_PATH}?after={}", all.last().map_or(0, |last| last.id));
            let SessionsView { sessions } = self.send(ApiRequest::new(Method::GET, target)).await?.parse_json(false)?;
            if sessions.is_empty() {
                return Ok(all);
            }
            all.extend(sessions);
        }
    }

    async fn keep_alive_until_ended(self, id: u64, ttl: Duration, valid_until: watch::Sender<Option<Instant>>) {
        let interval = ttl / KEEP_ALIVES_PER_TTL;
        let mut next = Instant::now() + interval;
        loop {
            sleep_until(next).await;
            // The TTL counts from some time after this.
            let sent = Instant::now();
            next = match timeout(interval, self.keep_session_alive(id)).await {
                Ok(Ok(_)) => {
                    valid_until.send_replace(Some(sent + ttl));
                    sent + interval
                }
                Ok(Err(error)) if error.has_code(code::NO_SUCH_SESSION) => {
                    valid_until.send_replace(None);
                    return;
                }
                Ok(Err(error)) => {
                    tracing::debug!(id, %error, "a session was not kept alive");
                    sent + RETRY_PAUSE
                }
                Err(_silent) => sent,
            };
        }
    }
}

impl Session {
    /// Returns the session's id.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Returns how long the session lasts without a keep-alive.
    pub fn ttl(&self) -> Duration {
        self.0.ttl
    }

    /// Returns a client whose writes make their keys ephemeral: they are deleted, all at once, when the session ends.
    pub fn ephemeral_client(&self) -> Client {
        self.0.client.clone().with_session(self.0.id)
    }

    pub(super) fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns a function that tells whether the session is still kept alive, without itself keeping it alive.
    pub(super) fn is_kept_alive_fn(&self) -> impl Fn() -> bool + use<> {
        let valid_until = self.0.valid_until.clone();
        move || valid_until.has_changed().is_ok()
    }

    /// Returns for how long the session cannot end, unless someone closes it. Zero: it is in doubt, or has ended.
    pub fn time_left(&self) -> Duration {
        self.0.valid_until.borrow().map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    /// Waits until the session has ended, or may end within `margin` because the cluster cannot be reached. Work under
    /// its locks should stop then. The session may still survive: an outage of the cluster ends no session.
    pub async fn in_doubt(&self, margin: Duration) {
        let mut valid_until = self.0.valid_until.clone();
        while let Some(until) = { *valid_until.borrow_and_update() }
            && let Ok(Ok(())) = timeout_at(until.checked_sub(margin).unwrap_or(until), valid_until.changed()).await
        {
        }
    }

    /// Waits until the cluster says that the session has ended.
    pub async fn ended(&self) {
        // An error means that nothing keeps it alive any more.
        drop(self.0.valid_until.clone().wait_for(Option::is_none).await);
    }

    /// Ends the session, releases its locks and deletes its keys. If the call fails, the session ends after its TTL.
    pub async fn close(self) -> Result<(), ClientError> {
        self.0.keeper.abort();
        match self.retry_while_valid(|| self.0.client.close_session(self.0.id)).await {
            Err(error) if error.has_code(code::NO_SUCH_SESSION) => Ok(()),
            closed => closed,
        }
    }

    /// Repeats an idempotent request through failures, for a TTL at most.
    #[doc(hidden)]
    pub async fn retry_while_valid<F: Future<Output = Result<(), ClientError>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<(), ClientError> {
        let end = Instant::now() + self.time_left();
        loop {
            match request().await {
                Err(error) if error.is_transient() && Instant::now() < end => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }
}
