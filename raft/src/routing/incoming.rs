//! Requests that peers have forwarded.

use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::{GroupId, Key, ReplicaId, ShardId};
use steadfast_codec::{DecodeError, Format, Source, limits};
use steadfast_state::entry::Command;
use steadfast_state::entry::call::{CALLS, Call};
use steadfast_state::entry::request::WriteRequest;
use tokio::time::Instant;

use super::Router;
use super::forward::answers::get_scan;
use super::forward::{self, request_tag};
use super::read::{MapVersionRequest, ReadRequest, ScanRequest};
use super::request::{AttemptError, ShardRequest};
use super::write::{ChangeRequest, KeylessRequest};
use crate::node::api::Consistency;
use crate::transport::frame::{Reason, Refused};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ForwardedRequest {
    Get(ReadRequest<Key>),
    Calls(ReadRequest<Vec<Call>>),
    Write(WriteRequest),
    Keyless(KeylessRequest),
    Change(ChangeRequest),
    Scan(ScanRequest),
    MapVersion,
}

impl ForwardedRequest {
    /// Reads what [`forward::encode_request`] returned.
    pub(super) fn decode(mut input: Bytes) -> Result<(Self, Duration), DecodeError> {
        let left = forward::get_request_head(&mut input)?;
        let wrong_kind = DecodeError::OutOfBounds { what: "kind of command" };
        let request = match input.read()? {
            request_tag::GET => {
                Self::Get(ReadRequest { consistency: input.read()?, query: input.read()? })
            }
            request_tag::CALLS => Self::Calls(ReadRequest {
                consistency: input.read()?,
                query: CALLS.get(&mut input)?,
            }),
            request_tag::WRITE => match get_command(&mut input)? {
                Command::Write(request) if request.slot().is_some() => Self::Write(request),
                Command::Write(_) | Command::Own { .. } | Command::Meta(_) => {
                    return Err(wrong_kind);
                }
            },
            request_tag::CHANGE => match (input.read()?, get_command(&mut input)?) {
                (_, Command::Write(request)) if request.slot().is_some() => return Err(wrong_kind),
                (shard, Command::Write(request)) => {
                    Self::Keyless(KeylessRequest { shard, request })
                }
                (shard, command) => Self::Change(ChangeRequest { shard, command }),
            },
            request_tag::MAP_VERSION => Self::MapVersion,
            tag @ (request_tag::SCAN | request_tag::STALE_SCAN) => {
                let (shard, is_stale) = (input.read()?, tag == request_tag::STALE_SCAN);
                let consistency = if is_stale { input.read()? } else { Consistency::Linearizable };
                Self::Scan(ScanRequest { shard, consistency, scan: get_scan(&mut input)? })
            }
            tag => return Err(DecodeError::UnknownTag { what: "operation", tag }),
        };
        input.end().map(|()| (request, left))
    }

    /// Returns the shard that it names. `None`: it is for the owner of its keys.
    fn shard(&self) -> Option<ShardId> {
        match self {
            Self::Get(_) | Self::Calls(_) | Self::Write(_) => None,
            Self::Keyless(KeylessRequest { shard, .. })
            | Self::Change(ChangeRequest { shard, .. })
            | Self::Scan(ScanRequest { shard, .. }) => Some(*shard),
            Self::MapVersion => Some(ShardId::META),
        }
    }
}

/// Refuses a command that this build does not know: in the log it would stop every replica.
fn get_command(input: &mut Bytes) -> Result<Command, DecodeError> {
    let command: Command = input.read()?;
    command.check_supported().map_err(|error| DecodeError::invalid(error.to_string()))?;
    Ok(command)
}

impl Router {
    pub(crate) async fn handle_forward(
        &self,
        group: GroupId,
        body: Bytes,
    ) -> Result<Bytes, Refused> {
        let (request, left) = ForwardedRequest::decode(body)
            .map_err(|error| Refused::new(Reason::Malformed, error.to_string()))?;
        // A shard checks that it owns a key. It cannot see whether a change was meant for another.
        if let Some(shard) = request.shard().filter(|shard| *shard != group.shard) {
            let text = format!("a request to shard {shard} came in a frame for {group}");
            return Err(Refused::new(Reason::Malformed, text));
        }
        let deadline = Instant::now() + left.min(limits::TIMEOUT_MAX);
        Ok(match &request {
            ForwardedRequest::Get(it) => self.verdict(group, it, deadline).await,
            ForwardedRequest::Calls(it) => self.verdict(group, it, deadline).await,
            ForwardedRequest::Write(it) => self.verdict(group, it, deadline).await,
            ForwardedRequest::Keyless(it) => self.verdict(group, it, deadline).await,
            ForwardedRequest::Change(it) => self.verdict(group, it, deadline).await,
            ForwardedRequest::Scan(it) => self.verdict(group, it, deadline).await,
            ForwardedRequest::MapVersion => self.verdict(group, &MapVersionRequest, deadline).await,
        })
    }

    /// Serves a request with the replica here, and returns the bytes of the verdict.
    async fn verdict(
        &self,
        group: GroupId,
        request: &impl ShardRequest,
        deadline: Instant,
    ) -> Bytes {
        let Some(shard) = self.replicas.of_group(group) else {
            return forward::encode_verdict(request, &Err(AttemptError::Retry(None)));
        };
        let verdict = request.serve(self, &shard, deadline).await.map_err(|error| match error {
            AttemptError::Failed(error) => AttemptError::Failed(self.noted(error)),
            AttemptError::Retry(_) => {
                let leader = shard.leadership().leader.map(ReplicaId::node);
                AttemptError::Retry(leader.filter(|node| *node != shard.me().node()))
            }
        });
        forward::encode_verdict(request, &verdict)
    }
}
