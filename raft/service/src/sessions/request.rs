//! The requests that clients make of the sessions, each with the type of its reply, and the way that they all take.

use std::marker::PhantomData;

use steadfast_codec::types::TtlMs;
use steadfast_raft::node::api::{ForwardingMode, RequestError};
use steadfast_raft::routing::sessions::SessionReply;
use steadfast_state::entry::session::{
    ClaimId, ClaimState, ClaimStep, LockInfo, LockName, LockRequest, LockSummary, SessionCommand, SessionId,
    SessionInfo, SessionOperation, SessionQuery,
};
use tokio::time::Instant;

use super::SessionsHandle;

/// An operation on a session or a lock, which is answered with an `R`.
#[derive(Clone, Debug)]
pub(super) struct SessionRequest<R>(SessionOperation, PhantomData<R>);

impl SessionRequest<SessionInfo> {
    pub(super) fn open(ttl: TtlMs, user: String) -> Self {
        Self(SessionOperation::Open { ttl, user }, PhantomData)
    }

    pub(super) fn keep_alive(id: SessionId) -> Self {
        Self(SessionOperation::KeepAlive(id), PhantomData)
    }

    pub(super) fn inspect(id: SessionId) -> Self {
        Self(SessionOperation::Inspect(id), PhantomData)
    }
}

impl SessionRequest<Vec<SessionInfo>> {
    pub(super) fn list(after: SessionId) -> Self {
        Self(SessionOperation::List { after }, PhantomData)
    }
}

impl SessionRequest<LockInfo> {
    pub(super) fn inspect_lock(lock: LockName) -> Self {
        Self(SessionOperation::InspectLock(lock), PhantomData)
    }
}

impl SessionRequest<Vec<LockSummary>> {
    pub(super) fn list_locks(prefix: String, after: String) -> Self {
        Self(SessionOperation::ListLocks { prefix, after }, PhantomData)
    }
}

impl SessionRequest<ClaimState> {
    pub(super) fn acquire(request: LockRequest, may_wait: bool) -> Self {
        Self(SessionOperation::Acquire { request, may_wait }, PhantomData)
    }

    pub(super) fn inspect_claim(lock: LockName, session: SessionId) -> Self {
        Self(SessionOperation::InspectClaim { lock, session }, PhantomData)
    }

    /// Acts on one claim (a session's place in a lock's queue), and on no later claim of that session.
    pub(super) fn step(claim: ClaimId, step: ClaimStep) -> Self {
        Self(SessionOperation::Claim { claim, step }, PhantomData)
    }
}

impl SessionRequest<()> {
    /// Ends a session, but is refused if the session has ephemeral keys.
    pub(super) fn close(id: SessionId) -> Self {
        Self(SessionOperation::Close(id), PhantomData)
    }

    pub(super) fn set_value(claim: ClaimId, value: String) -> Self {
        Self(SessionOperation::SetValue { claim, value }, PhantomData)
    }

    pub(super) fn release(lock: LockName, session: SessionId) -> Self {
        Self(SessionOperation::Release { lock, session }, PhantomData)
    }
}

impl SessionsHandle<'_> {
    /// Runs a request at the leader of the sessions' shard, on whichever node. A read is not logged.
    /// No request waits for a delayed memcached `flush_all` that is due: sessions must be kept alive
    /// however long the flush takes.
    pub(super) async fn send<R: SessionReply>(
        self,
        SessionRequest(operation, _): SessionRequest<R>,
        deadline: Instant,
    ) -> Result<R, RequestError> {
        let command = self.command(operation)?;
        let idempotency = self.node.session_idempotency(&command)?;
        self.node.authorize(|rights| rights.check_session_operation(&command.operation))?;
        let router = &self.inner.router;
        match SessionQuery::new(command) {
            Ok(query) => Box::pin(router.read_sessions(query, deadline)).await,
            Err(command) => {
                Box::pin(router.log_session_command(command, idempotency, ForwardingMode::Proxy, deadline)).await
            }
        }
    }

    /// Runs a session operation as one two-phase commit on the shard that stores the sessions and on the shards that
    /// hold the session's ephemeral keys.
    pub(super) async fn commit_with_keys(
        self,
        operation: SessionOperation,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        self.inner.router.commit_session_command(self.command(operation)?, deadline).await
    }

    fn command(self, operation: SessionOperation) -> Result<SessionCommand, RequestError> {
        let release = Some(self.node.cluster_release());
        Ok(SessionCommand { release, restricted_to: self.node.restricted_user()?, operation })
    }
}
