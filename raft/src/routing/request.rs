//! What the router needs to know of a request.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{GroupId, NodeId, ShardId, Slot};
use steadfast_codec::{ByteSink, DecodeError};
use tokio::time::Instant;

use super::RequestRouter;
use crate::node::api::{ForwardingMode, RequestError, RequestRefusal, UnknownOutcomeCause};
use crate::node::context::RoutingTable;
use crate::replica::Shard;

/// Something that is asked of one shard, with a response of its own type.
pub(crate) trait ShardRequest: Send + Sync + Sized {
    type Response: Send;

    fn destination(&self) -> ShardDestination;

    /// A read-only request may be resent whatever its outcome.
    fn is_read_only(&self) -> bool;

    /// Whether its sender may stop waiting for a node that no longer leads, without losing the outcome.
    fn can_be_abandoned(&self) -> bool {
        self.is_read_only()
    }

    /// Whether it is a client's read: frequent, and free to overtake other requests on its way to a peer.
    fn is_client_read(&self) -> bool {
        false
    }

    /// Whether any replica may serve it, not the leader's alone.
    fn allows_any_replica(&self) -> bool {
        false
    }

    /// Tries it once, here or at a peer.
    fn attempt(
        &self,
        router: &RequestRouter,
        attempt: Attempt<'_>,
    ) -> impl Future<Output = AttemptResult<Self::Response>> + Send {
        router.attempt(self, attempt)
    }

    /// Serves it with the local replica.
    fn serve(
        &self,
        router: &RequestRouter,
        shard: &Shard,
        deadline: Instant,
    ) -> impl Future<Output = AttemptResult<Self::Response>> + Send;

    /// Serves it linearizably with a replica that does not lead, if that is possible.
    fn serve_at_follower<'a>(
        &'a self,
        _router: &'a RequestRouter,
        _shard: &'a Shard,
        _deadline: Instant,
    ) -> Option<BoxFuture<'a, AttemptResult<Self::Response>>> {
        None
    }

    /// Appends it is [forwarded](super::forward), beginning with a tag.
    fn encode_request(&self, out: &mut impl ByteSink);

    /// Appends its response, beginning with a tag.
    fn encode_response(&self, response: &Self::Response, out: &mut impl ByteSink);

    /// Reads the response that follows `tag`.
    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError>;

    /// Accounts for the time that a peer's response took.
    fn add_transit_time(&self, _response: &mut Self::Response, _time: Duration) -> Result<(), RequestRefusal> {
        Ok(())
    }
}

/// Which shard a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShardDestination {
    OwnerOf(Slot),
    Shard(ShardId),
}

/// Where a request goes, as of one attempt.
pub(crate) struct ResolvedShardAndLocalReplica {
    pub(super) table: Arc<RoutingTable>,
    /// The shard; `None` while the map is not known.
    pub(crate) shard: Option<ShardId>,
    pub(crate) local_replica: Option<Shard>,
}

impl ResolvedShardAndLocalReplica {
    pub(super) fn group(&self) -> Option<GroupId> {
        Some(self.table.shard_record(self.shard?)?.group)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Attempt<'a> {
    pub(super) target: &'a ResolvedShardAndLocalReplica,
    pub(super) route: ForwardingMode,
    /// Who is said to lead. Only a node without a replica needs that.
    pub(super) leader_hint: Option<NodeId>,
    /// How many attempts came before.
    pub(super) tries: usize,
    /// When the first of them began.
    pub(super) started: Instant,
    pub(super) deadline: Instant,
}

/// The result of asking one replica.
pub(crate) type AttemptResult<T> = Result<T, ServeAttemptError>;

/// Why an attempt gave no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServeAttemptError {
    /// Not applied, and worth retrying: at this leader, if one was named.
    Retry(Option<NodeId>),
    /// It must not be retried.
    Failed(RequestError),
}

impl From<RequestRefusal> for ServeAttemptError {
    fn from(refusal: RequestRefusal) -> Self {
        Self::Failed(RequestError::NotApplied(refusal))
    }
}

impl From<UnknownOutcomeCause> for ServeAttemptError {
    fn from(unknown: UnknownOutcomeCause) -> Self {
        Self::Failed(RequestError::Unknown(unknown))
    }
}
