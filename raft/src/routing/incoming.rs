//! Requests that peers have forwarded.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{GroupId, Key, ReplicaId, ShardId};
use steadfast_codec::{ByteSource, CustomFieldCodec, DecodeError, limits};
use steadfast_io::transport::frame::{BODY_BYTES_MAX, PeerRefusalReason, PeerRequestRefusal};
use steadfast_io::transport::offload::RequestOffloader;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::call::{CALLS, RedisCall};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::session::SessionQuery;
use steadfast_sys::runtime;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::RequestRouter;
use super::cross_shard::cut::BackupCutRequest;
use super::cross_shard::participant::ParticipantRequest;
use super::cross_shard::settling::DirectStepRequest;
use super::forward::layouts::decode_scan_request;
use super::forward::{self, RequestHeader, request_tag};
use super::leader::LeaderQuery;
use super::quotas::requests::{QuotaLoanRequest, QuotaNeedsRequest, QuotaUsageRequest};
use super::read::{ClusterMapVersionRequest, ReadRequest, ShardKeyScanRequest};
use super::request::{ServeAttemptError, ShardRequest};
use super::resend::{OutcomeQuery, TaggedWrite};
use super::write::{ShardAdminCommandRequest, ShardWriteRequest};
use crate::node::api::{ReadConsistency, UnknownOutcomeCause};
use crate::node::elapsed_ms;
use crate::replica::read::confirm::StoredVote;
use crate::replica::read::keys::KeysOfSlot;

/// A forwarded request's deadline, and the vote of its sender.
type ServingTerms = (Instant, Option<StoredVote>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ForwardedRequest {
    Get(ReadRequest<Key>),
    Keys(ReadRequest<KeysOfSlot>),
    Calls(ReadRequest<Vec<RedisCall>>),
    Sessions(ReadRequest<SessionQuery>),
    Write(WriteRequest),
    ShardWrite(ShardWriteRequest),
    Change(ShardAdminCommandRequest),
    Scan(ShardKeyScanRequest),
    MapVersion,
    Tagged(TaggedWrite<WriteRequest>),
    Outcome(OutcomeQuery),
    Leader(LeaderQuery),
    Participant(ParticipantRequest),
    Cut(BackupCutRequest),
    DirectStep(DirectStepRequest),
    QuotaUsage(QuotaUsageRequest),
    QuotaLoan(QuotaLoanRequest),
    QuotaNeeds(QuotaNeedsRequest),
}

impl ForwardedRequest {
    /// Reads what [`forward::encode_request`] returned.
    pub(super) fn decode(mut input: Bytes) -> Result<(Self, RequestHeader), DecodeError> {
        let header = forward::decode_request_header(&mut input)?;
        let wrong_kind = DecodeError::OutOfBounds { what: "kind of command" };
        let request = match input.read()? {
            request_tag::GET => Self::Get(ReadRequest::decode(&mut input, ByteSource::read)?),
            request_tag::KEYS_OF_SLOT => Self::Keys(ReadRequest::decode(&mut input, |input| {
                Some(input.read::<KeysOfSlot>()?)
                    .filter(|it| !it.0.is_empty())
                    .ok_or(DecodeError::OutOfBounds { what: "keys" })
            })?),
            request_tag::CALLS => Self::Calls(ReadRequest::decode(&mut input, |input| CALLS.get(input))?),
            request_tag::SESSIONS => Self::Sessions(ReadRequest::decode(&mut input, ByteSource::read)?),
            request_tag::REQUEST_WRITE => match decode_known_command(&mut input)? {
                LogCommand::Write(request) if request.slot().is_some() => Self::Write(request),
                LogCommand::Write(_) | LogCommand::OwnSlots { .. } | LogCommand::Meta(_) | LogCommand::TwoPhase(_) => {
                    return Err(wrong_kind);
                }
            },
            request_tag::REQUEST_CHANGE => match (input.read()?, decode_known_command(&mut input)?) {
                (_, LogCommand::Write(request)) if request.slot().is_some() => return Err(wrong_kind),
                (_, LogCommand::TwoPhase(_)) => return Err(wrong_kind),
                (shard, LogCommand::Write(request)) => Self::ShardWrite(ShardWriteRequest { shard, request }),
                (shard, command) => Self::Change(ShardAdminCommandRequest { shard, command }),
            },
            request_tag::TAGGED_WRITE => match (input.read()?, decode_known_command(&mut input)?) {
                ((shard, tag), LogCommand::Write(request)) => Self::Tagged(TaggedWrite { shard, tag, request }),
                _ => return Err(wrong_kind),
            },
            request_tag::OUTCOME => Self::Outcome(input.read()?),
            request_tag::LEADER => Self::Leader(input.read()?),
            request_tag::PARTICIPANT => Self::Participant(input.read()?),
            request_tag::DIRECT_STEP => Self::DirectStep(input.read()?),
            request_tag::QUOTA_USAGE => Self::QuotaUsage(input.read()?),
            request_tag::QUOTA_LOAN => Self::QuotaLoan(input.read()?),
            request_tag::QUOTA_NEEDS => Self::QuotaNeeds(input.read()?),
            request_tag::CUT => Self::Cut(input.read()?),
            request_tag::REQUEST_MAP_VERSION => Self::MapVersion,
            tag @ (request_tag::REQUEST_SCAN | request_tag::REQUEST_STALE_SCAN) => {
                let (shard, is_stale) = (input.read()?, tag == request_tag::REQUEST_STALE_SCAN);
                let consistency = if is_stale { input.read()? } else { ReadConsistency::Linearizable };
                Self::Scan(ShardKeyScanRequest { shard, consistency, scan: decode_scan_request(&mut input)? })
            }
            tag => return Err(DecodeError::UnknownTag { what: "operation", tag }),
        };
        input.expect_end().map(|()| (request, header))
    }

    /// Returns the shard that the request names. `None`: the request is for the owner of its keys.
    fn shard(&self) -> Option<ShardId> {
        match self {
            Self::Get(_) | Self::Keys(_) | Self::Calls(_) | Self::Sessions(_) | Self::Write(_) => None,
            Self::ShardWrite(ShardWriteRequest { shard, .. })
            | Self::Change(ShardAdminCommandRequest { shard, .. })
            | Self::Tagged(TaggedWrite { shard, .. })
            | Self::Outcome(OutcomeQuery { shard, .. })
            | Self::Leader(LeaderQuery(shard))
            | Self::QuotaUsage(QuotaUsageRequest { shard, .. })
            | Self::Participant(ParticipantRequest { shard, .. })
            | Self::DirectStep(DirectStepRequest { shard, .. })
            | Self::Scan(ShardKeyScanRequest { shard, .. }) => Some(*shard),
            Self::MapVersion | Self::Cut(_) | Self::QuotaLoan(_) | Self::QuotaNeeds(_) => Some(ShardId::META),
        }
    }
}

/// Refuses a command that this build does not know: in the log it would stop every replica.
fn decode_known_command(input: &mut Bytes) -> Result<LogCommand, DecodeError> {
    let command: LogCommand = input.read()?;
    command.check_supported().map_err(|error| DecodeError::invalid(error.to_string()))?;
    Ok(command)
}

impl RequestRouter {
    /// Serves a forwarded request. The sender repeats even a write after `Err`, so that is returned only before the
    /// request has begun to run. Any later failure is encoded in the response.
    pub fn handle_forward(
        self: Arc<Self>,
        group: GroupId,
        body: Bytes,
        offloader: RequestOffloader,
    ) -> BoxFuture<'static, Result<Bytes, PeerRequestRefusal>> {
        Box::pin(async move {
            let Some(body) = self.large_requests.add(body)? else { return Ok(Bytes::new()) };
            let (request, header) = ForwardedRequest::decode(body)
                .map_err(|error| PeerRequestRefusal::new(PeerRefusalReason::Malformed, error.to_string()))?;
            // A shard checks that it owns a key. It cannot see whether a change was meant for another.
            if let Some(shard) = request.shard().filter(|shard| *shard != group.shard) {
                let text = format!("a request to shard {shard} came in a frame for {group}");
                return Err(PeerRequestRefusal::new(PeerRefusalReason::Malformed, text));
            }
            let terms = (Instant::now() + header.time_left.min(limits::TIMEOUT_MAX), header.sender_vote);
            let thread = match request {
                ForwardedRequest::Get(_)
                | ForwardedRequest::Keys(_)
                | ForwardedRequest::Calls(_)
                | ForwardedRequest::Sessions(_)
                | ForwardedRequest::Scan(_) => runtime::current_thread(),
                ForwardedRequest::Write(_)
                | ForwardedRequest::ShardWrite(_)
                | ForwardedRequest::Tagged(_)
                | ForwardedRequest::DirectStep(_) => self.replicas.threads.thread_of(group.shard),
                ForwardedRequest::Change(_)
                | ForwardedRequest::MapVersion
                | ForwardedRequest::Cut(_)
                | ForwardedRequest::QuotaUsage(_)
                | ForwardedRequest::QuotaLoan(_)
                | ForwardedRequest::QuotaNeeds(_)
                | ForwardedRequest::Outcome(_)
                | ForwardedRequest::Leader(_)
                | ForwardedRequest::Participant(_) => 0,
            };
            let router = Arc::clone(&self);
            let serve = move || async move { router.serve_forwarded(group, &request, terms).await };
            Ok(offloader.run(&self.ctx.io.threads, thread, serve).await)
        })
    }

    async fn serve_forwarded(&self, group: GroupId, request: &ForwardedRequest, terms: ServingTerms) -> Bytes {
        match request {
            ForwardedRequest::Get(it) => self.serve_and_encode(group, it, terms).await,
            ForwardedRequest::Keys(it) => Box::pin(self.serve_and_encode(group, it, terms)).await,
            ForwardedRequest::Calls(it) => self.serve_and_encode(group, it, terms).await,
            ForwardedRequest::Sessions(it) => Box::pin(self.serve_and_encode(group, it, terms)).await,
            ForwardedRequest::Write(it) => self.serve_and_encode(group, it, terms).await,
            ForwardedRequest::ShardWrite(it) => self.serve_and_encode(group, it, terms).await,
            ForwardedRequest::Change(it) => self.serve_and_encode(group, it, terms).await,
            ForwardedRequest::Scan(it) => self.serve_and_encode(group, it, terms).await,
            ForwardedRequest::Tagged(TaggedWrite { shard, tag, request }) => {
                self.serve_and_encode(group, &TaggedWrite { shard: *shard, tag: *tag, request }, terms).await
            }
            ForwardedRequest::Outcome(it) => self.serve_and_encode(group, it, terms).await,
            ForwardedRequest::Leader(it) => self.serve_and_encode(group, it, terms).await,
            ForwardedRequest::Participant(it) => Box::pin(self.serve_and_encode(group, it, terms)).await,
            ForwardedRequest::DirectStep(it) => self.serve_and_encode(group, it, terms).await,
            ForwardedRequest::MapVersion => self.serve_and_encode(group, &ClusterMapVersionRequest, terms).await,
            ForwardedRequest::QuotaUsage(it) => Box::pin(self.serve_and_encode(group, it, terms)).await,
            ForwardedRequest::QuotaLoan(it) => Box::pin(self.serve_and_encode(group, it, terms)).await,
            ForwardedRequest::QuotaNeeds(it) => Box::pin(self.serve_and_encode(group, it, terms)).await,
            ForwardedRequest::Cut(it) => Box::pin(self.serve_and_encode(group, it, terms)).await,
        }
    }

    /// Serves a request with this node's replica of `group`, and returns the encoded response.
    async fn serve_and_encode(
        &self,
        group: GroupId,
        request: &impl ShardRequest,
        (deadline, sender): ServingTerms,
    ) -> Bytes {
        let Some(shard) = self.replicas.get_by_group(group) else {
            return forward::encode_response(request, &Err(ServeAttemptError::Retry(None)));
        };
        let verdict = request.serve_with_vote(self, &shard, sender, deadline).await.map_err(|error| match error {
            ServeAttemptError::Failed(error) => ServeAttemptError::Failed(self.record_memory_refusal(error)),
            ServeAttemptError::Retry(_) => {
                let leader = shard.leadership().leader.map(ReplicaId::node);
                ServeAttemptError::Retry(leader.filter(|node| *node != shard.replica_id().node()))
            }
        });
        if let Some(response) = forward::encode_response_within(request, &verdict, BODY_BYTES_MAX) {
            return response;
        }
        // Until it is encoded, a large response shares its strings with the data.
        let started = Instant::now();
        let turn = Box::pin(timeout_at(deadline, Arc::clone(&self.large_responses).acquire_owned())).await;
        if let Ok(Ok(permit)) = turn
            && let Some(bytes) = forward::encode_response_within(request, &verdict, limits::PEER_RESPONSE_BYTES_MAX)
        {
            return Bytes::from_owner(LargeResponse { bytes, _permit: permit });
        }
        // Not a refusal: a write has been applied.
        let lost = UnknownOutcomeCause::Deadline { shard: group.shard, waited_ms: elapsed_ms(started) };
        forward::encode_response(request, &Err(lost.into()))
    }
}

/// An encoded large response to a peer. It counts against the node's limit on such responses until its last part is
/// sent.
struct LargeResponse {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for LargeResponse {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
