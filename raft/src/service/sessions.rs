//! [Sessions](steadfast_state::sessions), their locks and their keys. A call is one command in the log of their shard,
//! unless it concerns keys: that takes a commit across shards.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use steadfast_codec::limits;
use steadfast_codec::types::{Key, LeaderTerm, Revision, Slot, TtlMs, Value};
use steadfast_state::commands::cross_shard::sessions::sequential_key;
use steadfast_state::entry::modifiers::RequestModifiers;
use steadfast_state::entry::reply::KeyCommandResult;
use steadfast_state::entry::request::{KeyCommand, WriteRequest};
use steadfast_state::entry::session::{
    self, LockInfo, LockName, SessionCommand, SessionError, SessionId, SessionInfo, SessionOperation, SessionResult,
};
use tokio::time::{Instant, sleep};

use super::kv::check_not_refused;
use super::{Node, NodeInner};
use crate::node::api::{ForwardingMode, RequestError, RequestRefusal};
use crate::replica::Shard;
use crate::routing::request::ShardDestination;

/// So many closes share a commit across shards.
const CONCURRENT_CLOSES_MAX: usize = 128;

/// A TTL that a session may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTtl(TtlMs);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the TTL of a session is between {}s and {}h",
    limits::SESSION_TTL_MIN.as_secs(),
    limits::SESSION_TTL_MAX.as_secs() / 3_600
)]
pub struct InvalidSessionTtl;

impl SessionTtl {
    pub fn from_ms(ms: u64) -> Result<Self, InvalidSessionTtl> {
        let is_valid = (limits::SESSION_TTL_MIN..=limits::SESSION_TTL_MAX).contains(&Duration::from_millis(ms));
        is_valid.then_some(Self(TtlMs(ms))).ok_or(InvalidSessionTtl)
    }
}

impl Node {
    pub async fn open_session(
        &self,
        SessionTtl(ttl): SessionTtl,
        deadline: Instant,
    ) -> Result<SessionInfo, RequestError> {
        self.run_for_session_info(SessionOperation::Open { ttl, user: self.user_name() }, deadline).await
    }

    pub async fn keep_session_alive(&self, id: SessionId, deadline: Instant) -> Result<SessionInfo, RequestError> {
        self.run_for_session_info(SessionOperation::KeepAlive(id), deadline).await
    }

    pub async fn inspect_session(&self, id: SessionId, deadline: Instant) -> Result<SessionInfo, RequestError> {
        self.run_for_session_info(SessionOperation::Inspect(id), deadline).await
    }

    pub async fn close_session(&self, id: SessionId, deadline: Instant) -> Result<(), RequestError> {
        match self.run_session_operation(SessionOperation::Close(id), deadline).await {
            Err(RequestError::NotApplied(RequestRefusal::Session(SessionError::HasKeys))) => {
                let close =
                    SessionCommand { restricted_to: self.restricted_user()?, operation: SessionOperation::Close(id) };
                self.inner.close_with_keys(close, deadline).await
            }
            closed => closed.map(drop),
        }
    }

    /// Stores a value under `prefix` and a number that is greater than any before. Returns that key and its revision.
    pub async fn put_sequential(
        &self,
        (prefix, value): (Key, Value),
        ttl: Option<TtlMs>,
        deadline: Instant,
    ) -> Result<(Key, Revision), RequestError> {
        let modifiers = RequestModifiers { is_sequential: true, ..RequestModifiers::default() }.boxed();
        let request = WriteRequest { modifiers, ..KeyCommand::Put { key: prefix.clone(), value, ttl }.into() };
        let response = self.write(request, deadline).await?;
        let [_, KeyCommandResult::Session(result)] = response.body.results() else { unreachable!("it is numbered") };
        let SessionResult::Number(number) = **result else { unreachable!("it is numbered") };
        Ok((sequential_key(&prefix, number), response.header.applied))
    }

    /// Returns a page of the sessions that the caller may see, by id.
    pub async fn list_sessions(&self, after: SessionId, deadline: Instant) -> Result<Vec<SessionInfo>, RequestError> {
        let result = self.run_session_operation(SessionOperation::List { after }, deadline).await?;
        let SessionResult::Sessions(sessions) = result else { unreachable!("it answers with sessions") };
        Ok(sessions)
    }

    pub async fn release_lock(
        &self,
        lock: LockName,
        session: SessionId,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        self.run_session_operation(SessionOperation::Release { lock, session }, deadline).await.map(drop)
    }

    pub async fn inspect_lock(&self, lock: LockName, deadline: Instant) -> Result<LockInfo, RequestError> {
        let result = self.run_session_operation(SessionOperation::InspectLock(lock), deadline).await?;
        let SessionResult::Lock(lock) = result else { unreachable!("it answers with a lock") };
        Ok(lock)
    }

    async fn run_for_session_info(
        &self,
        operation: SessionOperation,
        deadline: Instant,
    ) -> Result<SessionInfo, RequestError> {
        let result = self.run_session_operation(operation, deadline).await?;
        let SessionResult::Session(session) = result else { unreachable!("it answers with a session") };
        Ok(session)
    }

    pub(super) async fn run_session_operation(
        &self,
        operation: SessionOperation,
        deadline: Instant,
    ) -> Result<SessionResult, RequestError> {
        self.check_release_0_3(deadline).await?;
        let request = WriteRequest::session(SessionCommand { restricted_to: self.restricted_user()?, operation });
        let response = Box::pin(self.with_forwarding(ForwardingMode::Proxy).write(request, deadline)).await?;
        let [KeyCommandResult::Session(result)] = response.body.results() else { unreachable!("it has one command") };
        Ok(SessionResult::clone(result))
    }

    /// Empty without a login.
    pub(super) fn user_name(&self) -> String {
        self.caller.as_ref().map(|caller| caller.user.clone()).unwrap_or_default()
    }

    /// Returns the user whose sessions the caller may use. `None`: anyone's.
    pub(super) fn restricted_user(&self) -> Result<Option<String>, RequestError> {
        Ok(self.authorize(|_| Ok(()))?.map(|()| self.user_name()))
    }
}

impl NodeInner {
    /// Returns the replica here of the shard that keeps the sessions.
    pub(super) fn sessions_replica(&self) -> Option<Shard> {
        self.router.resolve_target(ShardDestination::OwnerOf(Slot::for_key(session::routing_key()))).local_replica
    }

    /// Waits until this node leads that shard and it has sessions, for one interval at least.
    async fn next_check_as_leader(&self) -> (Shard, LeaderTerm) {
        loop {
            sleep(limits::SESSION_CHECK_INTERVAL).await;
            let Some(shard) = self.sessions_replica() else { continue };
            let leadership = shard.leadership();
            if leadership.leader == Some(shard.replica_id()) && 0 < shard.read_applied_state().state.sessions().bytes()
            {
                return (shard, leadership.term);
            }
        }
    }

    async fn close_with_keys(&self, close: SessionCommand, deadline: Instant) -> Result<(), RequestError> {
        check_not_refused(&self.router.write_across_shards(&WriteRequest::session(close), deadline).await?.body)
    }
}

/// Checks for expired sessions while this node leads their shard. A check is never forwarded: it vouches for its term.
pub(super) async fn run_expiry_checks(node: Arc<NodeInner>) {
    loop {
        let (_, term) = node.next_check_as_leader().await;
        let request = WriteRequest::session(SessionOperation::Expire(term).into());
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        if let Err(error) = node.router.route_and_serve_with_retries(&request, ForwardingMode::Local, deadline).await {
            tracing::debug!(%error, "sessions were not checked for expiry");
        }
    }
}

/// Closes the expired sessions that have ephemeral keys. It may wait for other shards, which the checks must not.
pub(super) async fn run_ephemeral_key_removal(node: Arc<NodeInner>) {
    loop {
        let (shard, _) = node.next_check_as_leader().await;
        let expired: Vec<_> = shard.read_applied_state().state.sessions().expired_with_keys().collect();
        let close = async |id| {
            let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
            if let Err(error) = node.close_with_keys(SessionOperation::CloseExpired(id).into(), deadline).await {
                tracing::debug!(%id, %error, "an expired session was not closed");
            }
        };
        stream::iter(expired).for_each_concurrent(CONCURRENT_CLOSES_MAX, close).await;
    }
}
