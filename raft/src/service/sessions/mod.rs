//! [Sessions](steadfast_state::sessions), their locks and their keys. A call is one command in the log of their shard,
//! unless it concerns keys: that takes a commit across shards.

use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{Key, ReleaseVersion, Revision, Slot, TtlMs, Value};
use steadfast_state::commands::cross_shard::sessions::sequential_key;
use steadfast_state::entry::modifiers::RequestModifiers;
use steadfast_state::entry::reply::KeyCommandResult;
use steadfast_state::entry::request::{KeyCommand, WriteRequest};
use steadfast_state::entry::session::{
    self, LockInfo, LockName, SessionCommand, SessionError, SessionId, SessionInfo, SessionOperation, SessionResult,
};
use tokio::time::Instant;

use super::kv::check_not_refused;
use super::{Node, NodeInner};
use crate::node::api::{ForwardingMode, RequestError, RequestRefusal};
use crate::replica::Shard;
use crate::routing::request::ShardDestination;

mod upkeep;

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
        self.run_for_session_info(SessionOperation::Open { ttl, user: self.caller_identity()? }, deadline).await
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
                self.run_with_keys(SessionOperation::Close(id), deadline).await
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
        let command = self.session_command(operation)?;
        let takes_key = command.release.is_some() && command.operation.takes_idempotency_key();
        let modifiers = self.modifiers.clone().filter(|_| takes_key);
        let node = Self { modifiers, ..self.with_forwarding(ForwardingMode::Proxy) };
        let response = Box::pin(node.write(WriteRequest::session(command), deadline)).await?;
        let [KeyCommandResult::Session(result)] = response.body.results() else { unreachable!("it has one command") };
        Ok(SessionResult::clone(result))
    }

    /// Runs an operation as a commit across the shards of its session's keys.
    async fn run_with_keys(&self, operation: SessionOperation, deadline: Instant) -> Result<(), RequestError> {
        let request = WriteRequest::session(self.session_command(operation)?);
        check_not_refused(&self.inner.router.write_across_shards(&request, deadline).await?.body)
    }

    fn session_command(&self, operation: SessionOperation) -> Result<SessionCommand, RequestError> {
        let release = self.has_release_0_4().then(|| self.cluster_release());
        Ok(SessionCommand { release, restricted_to: self.restricted_user()?, operation })
    }

    pub(super) fn has_release_0_4(&self) -> bool {
        ReleaseVersion::V0_4 <= self.cluster_release()
    }

    /// Returns the identity of the user whose sessions the caller may use. `None`: anyone's.
    pub(super) fn restricted_user(&self) -> Result<Option<String>, RequestError> {
        Ok(self.authorize(|_| Ok(()))?.map(|()| self.caller_identity()).transpose()?)
    }
}

impl NodeInner {
    /// Returns the replica here of the shard that keeps the sessions.
    pub(super) fn sessions_replica(&self) -> Option<Shard> {
        self.router.resolve_target(ShardDestination::OwnerOf(Slot::for_key(session::routing_key()))).local_replica
    }
}
