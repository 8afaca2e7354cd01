//! What the router needs to know of a request.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{GroupId, NodeId, ShardId, Slot};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode};
use tokio::time::Instant;

use super::RequestRouter;
use crate::node::api::{ForwardingMode, RequestError, RequestRefusal, UnknownOutcomeCause};
use crate::node::context::RoutingTable;
use crate::replica::Shard;
use crate::replica::read::confirm::StoredVote;

/// Declares the bytes of a [forwarded](super::forward) request: one tag precedes both the request and its response.
pub trait ShardCall: Encode {
    const TAG: u8;
    type Response: Encode + Decode + Send;
}

/// The bytes of a forwarded request and of its response. Every [`ShardCall`] has this trait. Reads and writes implement
/// it themselves, because their tags and layouts depend on their contents.
pub trait ShardCodec {
    type Response: Send;

    /// Appends the request, beginning with a tag.
    fn encode_request(&self, out: &mut impl ByteSink);

    /// Appends the request's response, beginning with a tag.
    fn encode_response(&self, response: &Self::Response, out: &mut impl ByteSink);

    /// Reads the response that follows `tag`.
    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError>;
}

impl<Call: ShardCall> ShardCodec for Call {
    type Response = Call::Response;

    fn encode_request(&self, out: &mut impl ByteSink) {
        (Call::TAG, self).put(out);
    }

    fn encode_response(&self, response: &Call::Response, out: &mut impl ByteSink) {
        (Call::TAG, response).put(out);
    }

    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Call::Response, DecodeError> {
        expect_tag(tag, Call::TAG)?;
        input.read()
    }
}

/// Refuses a response to another kind of request.
pub(super) fn expect_tag(tag: u8, expected: u8) -> Result<(), DecodeError> {
    if tag == expected { Ok(()) } else { Err(DecodeError::UnknownTag { what: "verdict", tag }) }
}

/// Something that is asked of one shard: where it goes, when it may be sent again, and how a replica serves it.
pub trait ShardRequest: ShardCodec + Send + Sync + Sized {
    fn destination(&self) -> ShardDestination;

    /// Whether the request needs several shards of `table`, as it may once the shard that it was meant for is split.
    fn spans_shards(&self, _table: &RoutingTable) -> bool {
        false
    }

    /// Whether the request may be sent again when its outcome is unknown: it only reads, or is idempotent.
    fn is_safe_to_resend(&self) -> bool;

    /// Whether the request may be what ends a leader, so that it is sent to at most two.
    fn may_harm_leader(&self) -> bool {
        false
    }

    /// Whether the request's sender may stop waiting for a node that no longer leads, without losing the outcome.
    fn can_be_abandoned(&self) -> bool {
        self.is_safe_to_resend()
    }

    /// Whether the request is also for the parent of a split or merge, whose seal may be waiting for it.
    fn precedes_seal(&self) -> bool {
        false
    }

    /// Whether the request is needed to give the cluster map a supported release, for which all others wait.
    fn precedes_release(&self) -> bool {
        false
    }

    /// Whether the request is a read that takes this node's vote along to its leader.
    fn sends_vote(&self) -> bool {
        false
    }

    /// Whether any replica may serve the request, not the leader's alone.
    fn allows_any_replica(&self) -> bool {
        false
    }

    /// Counts a client's request at the local replicas whose leaders it needs, so that those can follow their clients.
    fn count_arrival(&self, _router: &RequestRouter, target: &RequestRoute, forwarding: ForwardingMode) {
        let needs_leader = target.is_for_key && !self.allows_any_replica();
        if let Some(shard) = target.local_replica.as_ref().filter(|_| needs_leader) {
            shard.arrivals().count(forwarding == ForwardingMode::Redirect);
        }
    }

    /// Tries the request once, at this node or at a peer.
    fn attempt(
        &self,
        router: &RequestRouter,
        attempt: Attempt<'_>,
    ) -> impl Future<Output = AttemptResult<Self::Response>> + Send {
        router.attempt(self, attempt)
    }

    /// Serves the request with the local replica.
    fn serve(
        &self,
        router: &RequestRouter,
        shard: &Shard,
        deadline: Instant,
    ) -> impl Future<Output = AttemptResult<Self::Response>> + Send;

    /// Serves a forwarded request. The vote of its sender may spare a read its quorum check.
    fn serve_with_vote(
        &self,
        router: &RequestRouter,
        shard: &Shard,
        _sender: Option<StoredVote>,
        deadline: Instant,
    ) -> impl Future<Output = AttemptResult<Self::Response>> + Send {
        self.serve(router, shard, deadline)
    }

    /// Serves the request linearizably with a replica that does not lead, if that is possible.
    fn serve_at_follower<'a>(
        &'a self,
        _router: &'a RequestRouter,
        _shard: &'a Shard,
        _deadline: Instant,
    ) -> Option<BoxFuture<'a, AttemptResult<Self::Response>>> {
        None
    }

    /// Accounts for the time that a peer's response took.
    fn add_transit_time(&self, _response: &mut Self::Response, _time: Duration) -> Result<(), RequestRefusal> {
        Ok(())
    }
}

/// Which shard a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardDestination {
    OwnerOf(Slot),
    Shard(ShardId),
}

/// Where a request goes, as of one attempt.
#[derive(Debug)]
pub struct RequestRoute {
    pub(super) table: Arc<RoutingTable>,
    /// The request's shard; `None` while the cluster map is not known.
    pub shard: Option<ShardId>,
    pub local_replica: Option<Shard>,
    /// Whether the shard was chosen for a key, as it is for the requests of clients.
    pub(super) is_for_key: bool,
}

impl RequestRoute {
    pub(super) fn group(&self) -> Option<GroupId> {
        Some(self.table.shard_record(self.shard?)?.group)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    pub(super) target: &'a RequestRoute,
    pub(super) forwarding: ForwardingMode,
    /// The node that is said to lead the shard. Only a node without a replica needs this hint.
    pub(super) leader_hint: Option<NodeId>,
    /// How many attempts of the request came before this one.
    pub(super) tries: usize,
    /// When the request's first attempt began.
    pub(super) started: Instant,
    pub(super) deadline: Instant,
}

/// The result of asking one replica.
pub(crate) type AttemptResult<T> = Result<T, ServeAttemptError>;

/// Why an attempt gave no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServeAttemptError {
    /// The request was not applied, and is worth retrying: at this leader, if one was named.
    Retry(Option<NodeId>),
    /// The request failed. The router retries only after a full disk or log, or an unknown outcome if resending is
    /// safe.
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
