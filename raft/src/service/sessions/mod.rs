//! [Sessions](steadfast_state::sessions), their locks and their keys. A call is one command in the log of their shard,
//! unless it concerns keys: that takes a commit across shards.

use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{Slot, TtlMs};
use steadfast_state::entry::reply::KeyCommandResult;
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::session::{
    self, LockInfo, LockName, SessionCommand, SessionError, SessionId, SessionInfo, SessionOperation, SessionResult,
};
use tokio::time::Instant;

use super::keys::check_not_refused;
use super::{Node, NodeInner};
use crate::node::api::{ForwardingMode, RequestError, RequestRefusal};
use crate::replica::Shard;
use crate::routing::request::ShardDestination;

mod locks;
mod upkeep;

pub use locks::{LockRelease, LockWait, WaitEnd};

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

/// Opens and ends sessions, and acquires, releases and reads their locks.
#[derive(Clone, Copy, Debug)]
pub struct Sessions<'a> {
    node: &'a Node,
    inner: &'a NodeInner,
}

impl Node {
    pub fn sessions(&self) -> Sessions<'_> {
        Sessions { node: self, inner: &self.inner }
    }
}

impl Sessions<'_> {
    pub async fn open(self, SessionTtl(ttl): SessionTtl, deadline: Instant) -> Result<SessionInfo, RequestError> {
        self.run_for_session_info(SessionOperation::Open { ttl, user: self.node.caller_identity()? }, deadline).await
    }

    pub async fn keep_alive(self, id: SessionId, deadline: Instant) -> Result<SessionInfo, RequestError> {
        self.run_for_session_info(SessionOperation::KeepAlive(id), deadline).await
    }

    pub async fn inspect(self, id: SessionId, deadline: Instant) -> Result<SessionInfo, RequestError> {
        self.run_for_session_info(SessionOperation::Inspect(id), deadline).await
    }

    pub async fn close(self, id: SessionId, deadline: Instant) -> Result<(), RequestError> {
        match self.run_session_operation(SessionOperation::Close(id), deadline).await {
            Err(RequestError::NotApplied(RequestRefusal::Session(SessionError::HasKeys))) => {
                self.run_with_keys(SessionOperation::Close(id), deadline).await
            }
            closed => closed.map(drop),
        }
    }

    /// Returns a page of the sessions that the caller may see, by id.
    pub async fn list(self, after: SessionId, deadline: Instant) -> Result<Vec<SessionInfo>, RequestError> {
        let result = self.run_session_operation(SessionOperation::List { after }, deadline).await?;
        let SessionResult::Sessions(sessions) = result else { unreachable!("it answers with sessions") };
        Ok(sessions)
    }

    pub async fn inspect_lock(self, lock: LockName, deadline: Instant) -> Result<LockInfo, RequestError> {
        let result = self.run_session_operation(SessionOperation::InspectLock(lock), deadline).await?;
        let SessionResult::Lock(lock) = result else { unreachable!("it answers with a lock") };
        Ok(lock)
    }

    async fn run_for_session_info(
        self,
        operation: SessionOperation,
        deadline: Instant,
    ) -> Result<SessionInfo, RequestError> {
        let result = self.run_session_operation(operation, deadline).await?;
        let SessionResult::Session(session) = result else { unreachable!("it answers with a session") };
        Ok(session)
    }

    async fn run_session_operation(
        self,
        operation: SessionOperation,
        deadline: Instant,
    ) -> Result<SessionResult, RequestError> {
        self.node.check_release_0_3(deadline).await?;
        let command = self.session_command(operation)?;
        let takes_key = command.release.is_some() && command.operation.takes_idempotency_key();
        let modifiers = self.node.modifiers.clone().filter(|_| takes_key);
        let node = Node { modifiers, ..self.node.with_forwarding(ForwardingMode::Proxy) };
        let response = Box::pin(node.keys().write(WriteRequest::session(command), deadline)).await?;
        let [KeyCommandResult::Session(result)] = response.body.results() else { unreachable!("it has one command") };
        Ok(SessionResult::clone(result))
    }

    /// Runs an operation as a commit across the shards of its session's keys.
    async fn run_with_keys(self, operation: SessionOperation, deadline: Instant) -> Result<(), RequestError> {
        let request = WriteRequest::session(self.session_command(operation)?);
        check_not_refused(&self.inner.router.write_across_shards(&request, deadline).await?.body)
    }

    fn session_command(self, operation: SessionOperation) -> Result<SessionCommand, RequestError> {
        let release = self.node.has_release_0_4().then(|| self.node.cluster_release());
        Ok(SessionCommand { release, restricted_to: self.node.restricted_user()?, operation })
    }
}

impl NodeInner {
    /// Returns the replica here of the shard that keeps the sessions.
    pub(super) fn sessions_replica(&self) -> Option<Shard> {
        self.router.resolve_target(ShardDestination::OwnerOf(Slot::for_key(session::routing_key()))).local_replica
    }
}
