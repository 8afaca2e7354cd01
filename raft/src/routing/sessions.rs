//! The ways to the shard that keeps the sessions: through its log, past its log, and in a commit across shards.
//!
//! Logs and frames have a command as the only member of a transaction, the form that release 0.3 gave it. Nothing above
//! this module sends that form.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::{ByteSink, ByteSource, DecodeError, Encode};
use steadfast_state::entry::modifiers::{Idempotency, IdempotencyError, RequestModifiers};
use steadfast_state::entry::reply::{AbortReason, KeyCommandResult, WriteResult};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::session::{
    ClaimState, LockInfo, LockSummary, SessionCommand, SessionError, SessionInfo, SessionQuery, SessionResult,
};
use steadfast_state::keyspace::lookups::HitCounts;
use tokio::time::Instant;

use super::RequestRouter;
use super::forward::{request_tag, response_tag};
use super::read::ReadQueryWireCodec;
use crate::node::api::{
    ForwardingMode, ReadConsistency, RequestError, RequestRefusal, ResponseHeader, ShardResponse, UnknownOutcomeCause,
};

/// The type of what an operation on sessions returns. Logs and frames carry all such types as a `SessionResult`.
pub trait SessionReply: Sized {
    /// Extracts the reply from `result`. `None`: the result is that of another kind of operation.
    fn from_result(result: SessionResult) -> Option<Self>;
}

impl RequestRouter {
    /// Logs a command in the shard that keeps the sessions.
    pub async fn log_session_command<R: SessionReply>(
        &self,
        command: SessionCommand,
        idempotency: Option<Idempotency>,
        forwarding: ForwardingMode,
        deadline: Instant,
    ) -> Result<R, RequestError> {
        let modifiers = RequestModifiers { idempotency, ..RequestModifiers::default() }.boxed();
        let request = WriteRequest { modifiers, ..WriteRequest::session(command) };
        session_reply(&self.send(&request, forwarding, deadline).await?)
    }

    /// Runs a command in one two-phase commit with the shards that hold its session's ephemeral keys.
    pub fn commit_session_command(
        &self,
        command: SessionCommand,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            check_not_refused(&self.write_across_shards(&WriteRequest::session(command), deadline).await?.body)
        })
    }

    /// Reads sessions or locks linearizably, and logs nothing.
    pub async fn read_sessions<R: SessionReply>(
        &self,
        query: SessionQuery,
        deadline: Instant,
    ) -> Result<R, RequestError> {
        let read = self.read_request(query, ReadConsistency::Linearizable);
        let ShardResponse { header, body, .. } = self.send(&read, ForwardingMode::Proxy, deadline).await?;
        let result = body.map_err(|error| RequestError::NotApplied(RequestRefusal::Session(error)))?;
        R::from_result(result).ok_or_else(|| unreadable_reply(&header))
    }
}

/// Returns the reply to a write's session command, which is the last of the write's results.
pub fn session_reply<R: SessionReply>(response: &ShardResponse<WriteResult>) -> Result<R, RequestError> {
    check_not_refused(&response.body)?;
    let Some(KeyCommandResult::Session(result)) = response.body.results().last() else {
        return Err(unreadable_reply(&response.header));
    };
    R::from_result(SessionResult::clone(result)).ok_or_else(|| unreadable_reply(&response.header))
}

/// Returns the error for a reply of the wrong kind, which tells no more than a lost reply.
fn unreadable_reply(&ResponseHeader { node, .. }: &ResponseHeader) -> RequestError {
    tracing::error!(%node, "a reply about sessions does not fit its request");
    RequestError::Unknown(UnknownOutcomeCause::ConnectionLost { node })
}

/// Returns an error if a write was aborted because of a session, a lock or its idempotency key.
pub fn check_not_refused(result: &WriteResult) -> Result<(), RequestError> {
    let WriteResult::Aborted { reason, .. } = *result else { return Ok(()) };
    match reason {
        AbortReason::Session(error) => Err(RequestError::NotApplied(RequestRefusal::Session(error))),
        AbortReason::Idempotency(IdempotencyError::ReplyNotKept) => {
            Err(RequestError::Unknown(UnknownOutcomeCause::ReplyNotKept))
        }
        AbortReason::Idempotency(error) => Err(RequestError::NotApplied(RequestRefusal::Idempotency(error))),
        AbortReason::Increment(_) | AbortReason::WrongType | AbortReason::ReadTooLarge => Ok(()),
    }
}

impl SessionReply for () {
    fn from_result(_result: SessionResult) -> Option<Self> {
        Some(())
    }
}

impl SessionReply for SessionInfo {
    fn from_result(result: SessionResult) -> Option<Self> {
        if let SessionResult::Session(session) = result { Some(session) } else { None }
    }
}

impl SessionReply for Vec<SessionInfo> {
    fn from_result(result: SessionResult) -> Option<Self> {
        if let SessionResult::Sessions(sessions) = result { Some(sessions) } else { None }
    }
}

impl SessionReply for ClaimState {
    fn from_result(result: SessionResult) -> Option<Self> {
        if let SessionResult::Claim(state) = result { Some(state) } else { None }
    }
}

impl SessionReply for LockInfo {
    fn from_result(result: SessionResult) -> Option<Self> {
        if let SessionResult::Lock(lock) = result { Some(lock) } else { None }
    }
}

impl SessionReply for Vec<LockSummary> {
    fn from_result(result: SessionResult) -> Option<Self> {
        if let SessionResult::Locks(locks) = result { Some(locks) } else { None }
    }
}

/// The number of a sequential key.
impl SessionReply for u64 {
    fn from_result(result: SessionResult) -> Option<Self> {
        if let SessionResult::Number(number) = result { Some(number) } else { None }
    }
}

/// The response's body is a flag, then the result if the flag is set, and else the error.
impl ReadQueryWireCodec for SessionQuery {
    const REQUEST_TAG: u8 = request_tag::SESSIONS;
    const RESPONSE_TAG: u8 = response_tag::SESSIONS;

    fn encode_body(body: &Result<SessionResult, SessionError>, _hits: HitCounts, out: &mut impl ByteSink) {
        match body {
            Ok(result) => (true, result).put(out),
            Err(error) => (false, error).put(out),
        }
    }

    fn decode_body(input: &mut Bytes) -> Result<(Result<SessionResult, SessionError>, HitCounts), DecodeError> {
        Ok((if input.read()? { Ok(input.read()?) } else { Err(input.read()?) }, HitCounts::default()))
    }
}
