//! What the router needs to know of a request.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{NodeId, ShardId, Slot};
use steadfast_codec::{DecodeError, Sink};
use tokio::time::Instant;

use super::Router;
use crate::node::api::{Refusal, RequestError, UnknownOutcome};
use crate::replica::Shard;

/// Something that is asked of one shard, with a response of its own type.
pub(crate) trait ShardRequest: Send + Sync {
    type Response: Send;

    fn destination(&self) -> Destination;

    /// Whether it changes nothing, and so may be sent again whatever became of it.
    fn only_reads(&self) -> bool;

    /// Whether any replica may serve it, not the leader's alone.
    fn takes_any_replica(&self) -> bool {
        false
    }

    /// Serves it with the local replica.
    fn serve(
        &self,
        router: &Router,
        shard: &Shard,
        deadline: Instant,
    ) -> impl Future<Output = Attempt<Self::Response>> + Send;

    /// Serves it linearizably with a replica that does not lead, if that is possible.
    fn serve_at_follower<'a>(
        &'a self,
        _router: &'a Router,
        _shard: &'a Shard,
        _deadline: Instant,
    ) -> Option<BoxFuture<'a, Attempt<Self::Response>>> {
        None
    }

    /// Appends it as it is [forwarded](super::forward), beginning with a tag.
    fn put_request(&self, out: &mut impl Sink);

    /// Appends its response, beginning with a tag.
    fn put_response(&self, response: &Self::Response, out: &mut impl Sink);

    /// Reads the response that follows `tag`.
    fn get_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError>;

    /// Accounts for the time that a peer's response took.
    fn add_transit(&self, _response: &mut Self::Response, _time: Duration) -> Result<(), Refusal> {
        Ok(())
    }
}

/// Which shard a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    OwnerOf(Slot),
    Shard(ShardId),
}

/// The result of asking one replica.
pub(crate) type Attempt<T> = Result<T, AttemptError>;

/// Why an attempt gave no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AttemptError {
    /// Not applied, and worth retrying: at this leader, if one was named.
    Retry(Option<NodeId>),
    /// It ends here.
    Failed(RequestError),
}

impl From<Refusal> for AttemptError {
    fn from(refusal: Refusal) -> Self {
        Self::Failed(RequestError::NotApplied(refusal))
    }
}

impl From<UnknownOutcome> for AttemptError {
    fn from(unknown: UnknownOutcome) -> Self {
        Self::Failed(RequestError::Unknown(unknown))
    }
}
