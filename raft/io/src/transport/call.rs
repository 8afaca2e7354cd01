//! Typed requests between nodes. A [`PeerCall`] declares one: its kind, the types and versions of its two bodies, the
//! first release that serves it, and its timeout.
//!
//! ```text
//!   const STATE_HASH: PeerCall<LogPosition, Option<u128>> = PeerCall::new(Kind::StateHash).request_version(1);
//!
//!   peer.call(STATE_HASH, group, &position).await                     at one node
//!   STATE_HASH.serve(body, async |position| Ok(hashes.get(position)))  at the other
//! ```

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{NodeId, ReleaseVersion};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, Feature};
use tokio::time::{Sleep, sleep};

use super::frame::{PeerRequestKind, PeerRequestRefusal};
use super::link::{PeerResponseError, PendingPeerResponse, RequestNotSent};

/// The declaration of one kind of request that a node sends to another, and of its response.
pub struct PeerCall<Request, Response> {
    pub kind: PeerRequestKind,
    pub(super) since: Option<ReleaseVersion>,
    request_version: Option<u8>,
    response_version: Option<u8>,
    timeout: Option<Duration>,
    bodies: PhantomData<fn(Request) -> Response>,
}

/// Why a call to a peer has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerCallError {
    #[error(transparent)]
    NotSent(#[from] RequestNotSent),
    /// The request was not sent, because the peer would not understand it.
    #[error("it runs a release before {since}")]
    OldRelease { since: ReleaseVersion },
    #[error(transparent)]
    Unanswered(#[from] PeerResponseError),
    /// The peer may still execute the request.
    #[error("{node} did not respond within {timeout:?}")]
    TimedOut { node: NodeId, timeout: Duration },
    #[error("{node} sent an invalid response: {error}")]
    Malformed { node: NodeId, error: DecodeError },
}

impl<Request: Encode + Decode, Response: Encode + Decode> PeerCall<Request, Response> {
    /// Declares a call that goes to every release, has no version bytes, and waits for as long as its connection lasts.
    pub const fn new(kind: PeerRequestKind) -> Self {
        Self { kind, since: None, request_version: None, response_version: None, timeout: None, bodies: PhantomData }
    }

    /// Keeps the call from peers that lack a feature.
    pub const fn needs(self, feature: Feature) -> Self {
        self.since(feature.release())
    }

    pub(super) const fn since(self, release: ReleaseVersion) -> Self {
        Self { since: Some(release), ..self }
    }

    /// Puts a version byte before the request.
    pub const fn request_version(self, version: u8) -> Self {
        Self { request_version: Some(version), ..self }
    }

    /// Puts the same version byte before the request and the response.
    pub const fn version(self, version: u8) -> Self {
        Self { request_version: Some(version), response_version: Some(version), ..self }
    }

    /// Limits the wait for the response. A caller whose timeout is not constant sets it at each call.
    pub const fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Decodes a request, has `handle` answer it, and encodes the response. The first poll reaches `handle`.
    pub fn serve<'a, F>(
        self,
        body: Bytes,
        handle: impl FnOnce(Request) -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<Bytes, PeerRequestRefusal>>
    where
        Self: 'a,
        F: Future<Output = Result<Response, PeerRequestRefusal>> + Send,
    {
        Box::pin(async move {
            let response = handle(self.decode_request(body)?);
            Ok(self.encode_response(&response.await?))
        })
    }

    pub fn encode_request(self, request: &Request) -> Bytes {
        encode_body(self.request_version, request)
    }

    pub fn decode_request(self, body: Bytes) -> Result<Request, DecodeError> {
        decode_body(self.request_version, body, "a peer's request")
    }

    pub fn encode_response(self, response: &Response) -> Bytes {
        encode_body(self.response_version, response)
    }

    pub fn decode_response(self, body: Bytes) -> Result<Response, DecodeError> {
        decode_body(self.response_version, body, "a peer's response")
    }

    /// Starts the wait for the response to a request that was queued for `node`, or could not be.
    pub(crate) fn pending(
        self,
        node: NodeId,
        sent: Result<PendingPeerResponse, PeerCallError>,
    ) -> PendingCall<Request, Response> {
        let timer = self.timeout.filter(|_| sent.is_ok()).map(|timeout| Box::pin(sleep(timeout)));
        PendingCall { call: self, node, sent, timer }
    }
}

fn encode_body(version: Option<u8>, value: &impl Encode) -> Bytes {
    version.map_or_else(|| value.to_bytes(), |version| (version, value).to_bytes())
}

fn decode_body<T: Decode>(version: Option<u8>, body: Bytes, what: &'static str) -> Result<T, DecodeError> {
    match version {
        Some(version) => T::from_versioned(body, version, what),
        None => T::from_bytes(body),
    }
}

impl<Request, Response> Clone for PeerCall<Request, Response> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Request, Response> Copy for PeerCall<Request, Response> {}

impl<Request, Response> fmt::Debug for PeerCall<Request, Response> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kind.fmt(f)
    }
}

/// The future response to a call. The request is queued already, and dropping the future does not cancel it.
#[derive(Debug)]
pub struct PendingCall<Request, Response> {
    call: PeerCall<Request, Response>,
    node: NodeId,
    sent: Result<PendingPeerResponse, PeerCallError>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl<Request: Encode + Decode, Response: Encode + Decode> Future for PendingCall<Request, Response> {
    type Output = Result<Response, PeerCallError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { call, node, sent, timer } = self.get_mut();
        let node = *node;
        if let Poll::Ready(body) = sent.as_mut().map_err(|error| error.clone())?.poll_unpin(cx) {
            return Poll::Ready(call.decode_response(body?).map_err(|error| {
                tracing::error!(%node, ?call, %error, "a peer's response cannot be read");
                PeerCallError::Malformed { node, error }
            }));
        }
        let Some((timer, timeout)) = timer.as_mut().zip(call.timeout) else { return Poll::Pending };
        ready!(timer.poll_unpin(cx));
        Poll::Ready(Err(PeerCallError::TimedOut { node, timeout }))
    }
}

/// All the remaining bytes of a body, without a length. Their meaning is the business of the call's two ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawBody(pub Bytes);

impl Encode for RawBody {
    fn put(&self, out: &mut impl ByteSink) {
        out.put_raw(&self.0);
    }

    fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }
}

impl Decode for RawBody {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        input.read_raw(input.remaining_bytes().len()).map(Self)
    }
}

/// A list without a count: its items fill the rest of a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repeated<T>(pub Vec<T>);

impl<T: Encode> Encode for Repeated<T> {
    fn put(&self, out: &mut impl ByteSink) {
        self.0.iter().for_each(|item| item.put(out));
    }
}

impl<T: Decode> Decode for Repeated<T> {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let next = || (!input.remaining_bytes().is_empty()).then(|| input.read());
        std::iter::from_fn(next).collect::<Result<_, _>>().map(Self)
    }
}
