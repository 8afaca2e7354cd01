//! [Sessions](steadfast_state::sessions), their locks and their keys. A change is one command in the log of their shard,
//! unless it concerns keys: that takes a commit across shards. A read is linearizable, and logs nothing.

use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{Slot, TtlMs};
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_raft::replica::Shard;
use steadfast_raft::routing::request::ShardDestination;
use steadfast_state::entry::session::{
    self, ClaimId, LockInfo, LockName, LockSummary, SessionError, SessionId, SessionInfo, SessionOperation,
};
use steadfast_state::permissions::RequiredAccess;
use tokio::time::Instant;

use self::request::SessionRequest;
use super::{Node, NodeInner};

mod locks;
mod request;
mod upkeep;

pub use locks::{KnownHolder, LockRelease, LockWait, LockWaitAbort};

/// A TTL that a session may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTtl(TtlMs);

/// The refusal of a session's TTL that is too short or too long.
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
pub struct SessionsHandle<'a> {
    node: &'a Node,
    inner: &'a NodeInner,
}

impl Node {
    pub fn sessions(&self) -> SessionsHandle<'_> {
        SessionsHandle { node: self, inner: &self.inner }
    }
}

impl<'a> SessionsHandle<'a> {
    pub fn open(
        self,
        SessionTtl(ttl): SessionTtl,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<SessionInfo, RequestError>> {
        Box::pin(async move { self.send(SessionRequest::open(ttl, self.node.caller_identity()?), deadline).await })
    }

    pub fn keep_alive(self, id: SessionId, deadline: Instant) -> BoxFuture<'a, Result<SessionInfo, RequestError>> {
        Box::pin(async move { self.send(SessionRequest::keep_alive(id), deadline).await })
    }

    /// Lists only the locks and keys that the caller may read. An administrator can give any to a user's session.
    pub fn inspect(self, id: SessionId, deadline: Instant) -> BoxFuture<'a, Result<SessionInfo, RequestError>> {
        Box::pin(async move {
            let mut info = self.send(SessionRequest::inspect(id), deadline).await?;
            if let Some(rights) = self.node.caller_rights_if_restricted()? {
                info.locks.retain(|lock| rights.has_prefix_for(RequiredAccess::Read, lock.as_str().as_bytes()));
                info.keys.retain(|key| rights.in_db(key.db()).has_prefix_for(RequiredAccess::Read, key.as_bytes()));
            }
            Ok(info)
        })
    }

    /// Ends a session, releases its locks and deletes its ephemeral keys.
    pub fn close(self, id: SessionId, deadline: Instant) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            match self.send(SessionRequest::close(id), deadline).await {
                Err(RequestError::NotApplied(RequestRefusal::Session(SessionError::HasKeys))) => {
                    self.commit_with_keys(SessionOperation::Close(id), deadline).await
                }
                closed => closed,
            }
        })
    }

    /// Returns a page of the sessions that the caller may see, by id.
    pub fn list(self, after: SessionId, deadline: Instant) -> BoxFuture<'a, Result<Vec<SessionInfo>, RequestError>> {
        Box::pin(async move { self.send(SessionRequest::list(after), deadline).await })
    }

    pub fn inspect_lock(self, lock: LockName, deadline: Instant) -> BoxFuture<'a, Result<LockInfo, RequestError>> {
        Box::pin(async move { self.send(SessionRequest::inspect_lock(lock), deadline).await })
    }

    /// Returns a page of the locks that have a holder, by name. Either text may be empty.
    pub fn list_locks(
        self,
        prefix: &'a str,
        after: &'a str,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<LockSummary>, RequestError>> {
        Box::pin(async move {
            if limits::LOCK_NAME_BYTES_MAX < prefix.len() {
                return Ok(Vec::new());
            }
            // No name lies between a longer text and this start of it.
            let after = &after[..after.ceil_char_boundary(limits::LOCK_NAME_BYTES_MAX)];
            self.send(SessionRequest::list_locks(prefix.to_owned(), after.to_owned()), deadline).await
        })
    }

    /// Changes the value of a grant, which keeps its fencing token. The value has at most `TEXT_BYTES_MAX` bytes.
    pub fn set_lock_value(
        self,
        grant: ClaimId,
        value: String,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move { self.send(SessionRequest::set_value(grant, value), deadline).await })
    }
}

impl NodeInner {
    /// Returns this node's replica of the shard that keeps the sessions.
    pub(super) fn sessions_replica(&self) -> Option<Shard> {
        self.router.resolve_target(ShardDestination::OwnerOf(Slot::for_key(session::routing_key()))).local_replica
    }
}
