//! The bytes of a request that one node hands to another, and of the verdict that comes back.
//!
//! ```text
//!   request   version u8 = 1 | hop u8 = 1 | deadline left ms u32 |
//!             in version 3, which reads have since 0.4: the sender's replica u64 | its stored vote |
//!             1 get         consistency | key     0 linearizable, 1 lease, 2 stale and option max ms
//!             2 write       command
//!             3 change      shard u32 | command
//!             4 map version
//!             5 scan        shard u32 | scan, see [`answers`]
//!             6 stale scan  shard u32 | consistency | scan: those of 5 are linearizable
//!             7 calls       consistency | calls
//!             16 tagged     shard u32 | term | tag | command                   16 to 20: since 0.3
//!             17 outcome    shard u32 | id | position
//!             18 leader     shard u32
//!             19 participant shard u32 | step
//!             20 cut
//!             21 sessions   consistency | command that only reads              since 0.4
//!
//!   verdict   version u8 = 1 | 0 not here    option leader u64
//!                            | 1 found       header | guarantee | 0, or found
//!                                            0 linearizable, 1 lease, 2 stale and ms u64
//!                            | 2 written     header | result
//!                            | 3 refusal     tag u8 | fields
//!                            | 4 unknown     tag u8 | fields
//!                            | 5 owned       epoch u64
//!                            | 6 map         version u64 | changed u8
//!                            | 7 page        header | page, see [`answers`]
//!                            | 8 stale page  header | guarantee | page
//!                            | 9 outputs     header | guarantee | 1 | count u32 | output ...
//!                            | 17 outcome    0 not applied | 1 header | result | 2 forgotten
//!                            | 18 leader     option position
//!                            | 19 participant reply
//!                            | 20 cut        count u16 | (shard u32 | grant) ...
//!                            | 21 sessions   header | guarantee | 1 result, or 0 error
//!   found     1 value | revision u64 | option expires in ms u64; 2 type u8 | the same
//!   header    shard u32 | node u32 | option leader u64 | term u64 | replica u64 | applied u64
//!             | log time u64 | map epoch u64
//! ```
//!
//! Commands and results are those of [`steadfast_state::entry::codec`]. A deadline travels as what is left of it,
//! because clocks differ.

pub(super) mod layouts;
pub(super) mod pieces;

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, MILLIS32};

use self::layouts::LEADER;
use super::request::{AttemptResult, ServeAttemptError, ShardRequest};
use crate::node::api::{RequestError, RequestRefusal};
use crate::replica::read::confirm::StoredVote;

const VERSION: u8 = 1;
/// Version 2 is that of [`pieces`].
const VERSION_WITH_VOTE: u8 = 3;
/// The hop count of every forwarded request: a request that came from a peer is never sent on.
const HOP: u8 = 1;

pub(super) mod request_tag {
    pub(crate) const GET: u8 = 1;
    pub(crate) const REQUEST_WRITE: u8 = 2;
    pub(crate) const REQUEST_CHANGE: u8 = 3;
    pub(crate) const REQUEST_MAP_VERSION: u8 = 4;
    pub(crate) const REQUEST_SCAN: u8 = 5;
    pub(crate) const REQUEST_STALE_SCAN: u8 = 6;
    pub(crate) const CALLS: u8 = 7;
    pub(crate) const TAGGED_WRITE: u8 = 16;
    pub(crate) const OUTCOME: u8 = 17;
    pub(crate) const LEADER: u8 = 18;
    pub(crate) const PARTICIPANT: u8 = 19;
    pub(crate) const CUT: u8 = 20;
    pub(crate) const SESSIONS: u8 = 21;
    pub(crate) const DIRECT_STEP: u8 = 22;
    pub(crate) const QUOTA_USAGE: u8 = 23;
    pub(crate) const QUOTA_LOAN: u8 = 24;
    pub(crate) const QUOTA_NEEDS: u8 = 25;
    pub(crate) const KEYS_OF_SLOT: u8 = 26;
}

pub(super) mod response_tag {
    pub(super) const RESPONSE_NOT_HERE: u8 = 0;
    pub(crate) const FOUND: u8 = 1;
    pub(crate) const WRITTEN: u8 = 2;
    pub(super) const RESPONSE_REFUSAL: u8 = 3;
    pub(super) const UNKNOWN: u8 = 4;
    pub(crate) const RESPONSE_OWNED: u8 = 5;
    pub(crate) const RESPONSE_MAP: u8 = 6;
    pub(crate) const PAGE: u8 = 7;
    pub(crate) const STALE_PAGE: u8 = 8;
    pub(crate) const RESPONSE_OUTPUTS: u8 = 9;
    pub(crate) const SESSIONS: u8 = 21;
    pub(crate) const KEYS_OF_SLOT: u8 = 26;
}

/// What precedes a forwarded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    pub(super) time_left: Duration,
    /// The vote of the sender's replica, read after the request had reached the sender.
    pub(super) sender_vote: Option<StoredVote>,
}

impl From<Duration> for RequestHeader {
    fn from(time_left: Duration) -> Self {
        Self { time_left, sender_vote: None }
    }
}

pub fn encode_request(request: &impl ShardRequest, header: impl Into<RequestHeader>) -> Bytes {
    struct HeadedRequest<'a, R>(RequestHeader, &'a R);
    impl<R: ShardRequest> Encode for HeadedRequest<'_, R> {
        fn put(&self, out: &mut impl ByteSink) {
            let RequestHeader { time_left, sender_vote } = &self.0;
            (if sender_vote.is_some() { VERSION_WITH_VOTE } else { VERSION }, HOP).put(out);
            MILLIS32.put(time_left, out);
            if let Some(vote) = sender_vote {
                vote.put(out);
            }
            self.1.encode_request(out);
        }
    }
    HeadedRequest(header.into(), request).to_bytes()
}

pub(super) fn decode_request_header(input: &mut Bytes) -> Result<RequestHeader, DecodeError> {
    let has_vote = input.starts_with(&[VERSION_WITH_VOTE]);
    input.expect_version(if has_vote { VERSION_WITH_VOTE } else { VERSION }, "a forwarded request")?;
    if input.read::<u8>()? != HOP {
        return Err(DecodeError::OutOfBounds { what: "hop count" });
    }
    Ok(RequestHeader { time_left: MILLIS32.get(input)?, sender_vote: has_vote.then(|| input.read()).transpose()? })
}

pub(super) fn encode_response<R: ShardRequest>(request: &R, verdict: &AttemptResult<R::Response>) -> Bytes {
    response_encoder(request, verdict).to_bytes()
}

/// Encodes the response to a forwarded request. `None`: the response takes more than `bytes_max`.
pub(super) fn encode_response_within<R: ShardRequest>(
    request: &R,
    verdict: &AttemptResult<R::Response>,
    bytes_max: usize,
) -> Option<Bytes> {
    let encoder = response_encoder(request, verdict);
    let mut out = BytesMut::with_capacity(Some(encoder.encoded_len()).filter(|bytes| *bytes <= bytes_max)?);
    encoder.put(&mut out);
    Some(out.freeze())
}

fn response_encoder<'a, R: ShardRequest>(request: &'a R, verdict: &'a AttemptResult<R::Response>) -> impl Encode {
    struct ForwardedResultEncoder<'a, R: ShardRequest>(&'a R, &'a AttemptResult<R::Response>);
    impl<R: ShardRequest> Encode for ForwardedResultEncoder<'_, R> {
        fn put(&self, out: &mut impl ByteSink) {
            VERSION.put(out);
            match self.1 {
                Ok(response) => self.0.encode_response(response, out),
                Err(error) => encode_error(error, out),
            }
        }
    }
    ForwardedResultEncoder(request, verdict)
}

fn encode_error(error: &ServeAttemptError, out: &mut impl ByteSink) {
    match error {
        ServeAttemptError::Retry(leader) => {
            response_tag::RESPONSE_NOT_HERE.put(out);
            LEADER.put(leader, out);
        }
        // Routes are of clients: what nodes ask one another is carried out or not.
        ServeAttemptError::Failed(
            RequestError::Redirect(_) | RequestError::NotApplied(RequestRefusal::LeadersLost { .. }),
        ) => encode_error(&ServeAttemptError::Retry(None), out),
        // Released nodes know no tag for it.
        &ServeAttemptError::Failed(RequestError::NotApplied(RequestRefusal::Misplaced { shard })) => {
            (response_tag::RESPONSE_REFUSAL, RequestRefusal::NoLeader { shard, waited_ms: 0 }).put(out);
        }
        ServeAttemptError::Failed(RequestError::NotApplied(it)) => (response_tag::RESPONSE_REFUSAL, it).put(out),
        ServeAttemptError::Failed(RequestError::Unknown(it)) => (response_tag::UNKNOWN, it).put(out),
    }
}

pub(super) fn decode_response<R: ShardRequest>(
    request: &R,
    mut input: Bytes,
) -> Result<AttemptResult<R::Response>, DecodeError> {
    input.expect_version(VERSION, "a verdict")?;
    let verdict = match input.read()? {
        response_tag::RESPONSE_NOT_HERE => Err(ServeAttemptError::Retry(LEADER.get(&mut input)?)),
        response_tag::RESPONSE_REFUSAL => Err(ServeAttemptError::Failed(RequestError::NotApplied(input.read()?))),
        response_tag::UNKNOWN => Err(ServeAttemptError::Failed(RequestError::Unknown(input.read()?))),
        tag => Ok(request.decode_response(tag, &mut input)?),
    };
    input.expect_end().map(|()| verdict)
}
