//! Reply encoding for RESP2 and RESP3.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_state::commands::args::truncate_for_error;
use steadfast_state::commands::number::float_for_client;
use steadfast_state::entry::call::{RedisReply, VERBATIM_PREFIX_BYTES};
use steadfast_state::entry::modifiers::IdempotencyError;
use steadfast_state::entry::session::SessionError;
use steadfast_state::failure::{Failure, FailureKind};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::recycle::recycle_buffer;

/// Values of at least this size are sent without copying, which would be slower and double the memory.
const SHARED_BYTES_MIN: usize = 8 << 10;
/// Most buffers per vectored write.
const IO_SLICES_MAX: usize = 16;
/// The errors on which clients resend by themselves; some clients resend a whole pipeline.
const CLIENT_RETRIED_KINDS: [FailureKind; 3] = [FailureKind::TryAgain, FailureKind::ClusterDown, FailureKind::Loading];
/// The code that replaces the codes of `CLIENT_RETRIED_KINDS` where a resend could repeat a write.
const NO_RETRY_CODE: &[u8] = b"-NOTAPPLIED ";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RespVersion {
    #[default]
    Resp2,
    Resp3,
}

#[derive(Debug, Default)]
pub(crate) struct ReplyBuffer {
    pieces: VecDeque<Bytes>,
    /// The bytes of `pieces`.
    bytes: usize,
    last: BytesMut,
    /// The pieces that hold [`NO_RETRY_CODE`] until [`ReplyBuffer::unmask_retryable_errors`], and the codes that they
    /// stand for.
    retry_codes: Vec<(usize, &'static str)>,
    /// Whether a reply has ever said that a shard is unavailable, or that an outcome is unknown.
    pub(super) has_timed_out: bool,
    /// Whether replies are dropped, by `CLIENT REPLY`. Pushes are not.
    pub(super) is_muted: bool,
}

impl ReplyBuffer {
    pub(super) fn len(&self) -> usize {
        self.bytes + self.last.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Reserves about this many bytes for replies.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.last.reserve(bytes);
    }

    #[inline]
    pub(super) fn put(&mut self, output: &RedisReply, protocol: RespVersion) {
        if !self.is_muted {
            self.encode(output, protocol);
        }
    }

    fn encode(&mut self, output: &RedisReply, protocol: RespVersion) {
        match output {
            RedisReply::Nil | RedisReply::NilList if protocol == RespVersion::Resp3 => self.last.put_slice(b"_\r\n"),
            RedisReply::NilList => self.last.put_slice(b"*-1\r\n"),
            RedisReply::Nil => self.last.put_slice(b"$-1\r\n"),
            RedisReply::Done => self.last.put_slice(b"+OK\r\n"),
            RedisReply::Status(text) => self.put_text(b'+', text),
            RedisReply::Integer(number) => self.put_number(b':', *number),
            RedisReply::Boolean(value) if protocol == RespVersion::Resp3 => {
                self.put_text(b'#', if *value { "t" } else { "f" })
            }
            RedisReply::Boolean(value) => self.put_number(b':', (*value).into()),
            RedisReply::Bytes(bytes) => self.put_bytes(b'$', bytes),
            RedisReply::Verbatim(text) if protocol == RespVersion::Resp3 => self.put_bytes(b'=', text),
            RedisReply::Verbatim(text) => self.put_bytes(b'$', &text.slice(VERBATIM_PREFIX_BYTES..)),
            RedisReply::BigNumber(text) if protocol == RespVersion::Resp3 => self.put_text(b'(', text),
            RedisReply::Number(text) if protocol == RespVersion::Resp3 => self.put_text(b',', &float_for_client(text)),
            RedisReply::Number(text) | RedisReply::BigNumber(text) => {
                let text = float_for_client(text);
                self.put_length_line(b'$', text.len());
                self.last.put_slice(text.as_bytes());
                self.last.put_slice(b"\r\n");
            }
            // RESP2 has no sets or maps.
            RedisReply::Set(list) if protocol == RespVersion::Resp3 => self.put_list(b'~', list, protocol),
            RedisReply::List(list) | RedisReply::Set(list) => self.put_list(b'*', list, protocol),
            RedisReply::Map(pairs) => {
                let is_map = protocol == RespVersion::Resp3;
                self.put_length_line(if is_map { b'%' } else { b'*' }, if is_map { 1 } else { 2 } * pairs.len());
                self.put_pairs(pairs, protocol, false);
            }
            RedisReply::Pairs(pairs) => {
                let are_apart = protocol == RespVersion::Resp3;
                self.put_length_line(b'*', if are_apart { 1 } else { 2 } * pairs.len());
                self.put_pairs(pairs, protocol, are_apart);
            }
            RedisReply::Named(pairs) => {
                let is_map = protocol == RespVersion::Resp3;
                self.put_length_line(if is_map { b'%' } else { b'*' }, pairs.len());
                self.put_pairs(pairs, protocol, !is_map);
            }
            RedisReply::Failed(failure) => self.put_error_masking_retryable(failure),
            RedisReply::Error(text) => self.put_text(b'-', text),
            RedisReply::WithMessages(reply, _) | RedisReply::WithReads(reply, _) | RedisReply::WithCalls(reply, _) => {
                self.encode(reply, protocol)
            }
        }
    }

    /// Appends a push: a message, or a subscription change.
    pub(super) fn put_push(&mut self, items: &[RedisReply], protocol: RespVersion) {
        let kind = if protocol == RespVersion::Resp3 { b'>' } else { b'*' };
        self.put_list(kind, items, protocol);
    }

    /// Appends an error, with a code that clients do not retry on.
    fn put_error_masking_retryable(&mut self, failure: &Failure) {
        let code = failure.kind().prefix();
        self.has_timed_out |=
            failure.kind() == FailureKind::OutcomeUnknown || CLIENT_RETRIED_KINDS.contains(&failure.kind());
        if CLIENT_RETRIED_KINDS.contains(&failure.kind()) {
            self.seal_chunk();
            self.retry_codes.push((self.pieces.len(), code));
            self.bytes += NO_RETRY_CODE.len();
            self.pieces.push_back(Bytes::from_static(NO_RETRY_CODE));
        } else {
            self.last.put_u8(b'-');
            self.last.put_slice(code.as_bytes());
        }
        self.put_line(failure.message());
    }

    /// Whether some buffered replies are errors whose retryable code, such as `TRYAGAIN`, was replaced by `NOTAPPLIED`.
    pub(super) fn has_masked_retryable_errors(&self) -> bool {
        !self.retry_codes.is_empty()
    }

    /// Whether one of those errors says that a shard is unavailable. A single Redis sends `LOADING` too.
    pub(super) fn has_masked_outage(&self) -> bool {
        self.retry_codes.iter().any(|(_, code)| *code != FailureKind::Loading.prefix())
    }

    /// Gives the `NOTAPPLIED` errors their retryable codes back, once it is safe to resend their whole pipeline.
    pub(super) fn unmask_retryable_errors(&mut self) {
        for (at, code) in std::mem::take(&mut self.retry_codes) {
            self.pieces[at] = format!("-{code}").into();
            self.bytes = self.bytes + self.pieces[at].len() - NO_RETRY_CODE.len();
        }
    }

    fn put_list(&mut self, kind: u8, list: &[RedisReply], protocol: RespVersion) {
        self.put_length_line(kind, list.len());
        list.iter().for_each(|output| self.encode(output, protocol));
    }

    fn put_pairs(&mut self, pairs: &[(RedisReply, RedisReply)], protocol: RespVersion, are_apart: bool) {
        for (name, output) in pairs {
            if are_apart {
                self.put_length_line(b'*', 2);
            }
            self.encode(name, protocol);
            self.encode(output, protocol);
        }
    }

    fn put_bytes(&mut self, kind: u8, bytes: &Bytes) {
        self.put_length_line(kind, bytes.len());
        if bytes.len() < SHARED_BYTES_MIN {
            self.last.put_slice(bytes);
        } else {
            self.put_shared(bytes.clone());
        }
        self.last.put_slice(b"\r\n");
    }

    /// Appends bytes, without a copy if they are many.
    pub(crate) fn put_value(&mut self, bytes: Bytes) {
        if bytes.len() < SHARED_BYTES_MIN { self.put_raw(&bytes) } else { self.put_shared(bytes) }
    }

    /// Appends bytes that are encoded already.
    pub(crate) fn put_raw(&mut self, bytes: &[u8]) {
        self.last.put_slice(bytes);
    }

    /// Appends bytes that are encoded already, without a copy.
    pub(super) fn put_shared(&mut self, bytes: Bytes) {
        self.seal_chunk();
        self.bytes += bytes.len();
        self.pieces.push_back(bytes);
    }

    fn put_length_line(&mut self, kind: u8, count: usize) {
        self.put_number(kind, i64::try_from(count).expect("what fits into memory"));
    }

    fn put_number(&mut self, kind: u8, number: i64) {
        self.last.put_u8(kind);
        if number < 0 {
            self.last.put_u8(b'-');
        }
        self.put_decimal(number.unsigned_abs());
        self.last.put_slice(b"\r\n");
    }

    pub(crate) fn put_decimal(&mut self, number: u64) {
        let (mut digits, mut at, mut rest) = ([0; 20], 20, number);
        loop {
            at -= 1;
            digits[at] = b'0' + u8::try_from(rest % 10).expect("a digit");
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        self.last.put_slice(&digits[at..]);
    }

    fn put_text(&mut self, kind: u8, text: &str) {
        self.last.put_u8(kind);
        self.put_line(text);
    }

    /// Appends a line. It may contain client text, so line breaks become spaces.
    fn put_line(&mut self, text: &str) {
        let is_end = |byte: u8| matches!(byte, b'\r' | b'\n');
        self.last.extend(text.bytes().map(|byte| if is_end(byte) { b' ' } else { byte }));
        self.last.put_slice(b"\r\n");
    }

    #[cfg(test)]
    pub(super) fn to_text(&self) -> String {
        let pieces = self.pieces.iter().map(|piece| &piece[..]).chain([&self.last[..]]);
        let all = String::from_utf8_lossy(&pieces.collect::<Vec<_>>().concat()).into_owned();
        all.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Ends the chunk of bytes that replies are being appended to.
    fn seal_chunk(&mut self) {
        if !self.last.is_empty() {
            self.bytes += self.last.len();
            self.pieces.push_back(self.last.split().freeze());
        }
    }

    /// Sends some of the buffered replies, and returns how many bytes. Cancel-safe.
    pub(super) async fn write_some(&mut self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<usize> {
        self.retry_codes = Vec::new();
        let written = if self.pieces.is_empty() {
            to.write(&self.last).await?
        } else {
            let last = Some(&self.last[..]).filter(|last| !last.is_empty());
            let pieces = self.pieces.iter().map(|piece| &piece[..]).chain(last);
            to.write_vectored(&pieces.take(IO_SLICES_MAX).map(IoSlice::new).collect::<Vec<_>>()).await?
        };
        let mut sent = written;
        if sent == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.last.advance(sent.saturating_sub(self.bytes));
        self.bytes = self.bytes.saturating_sub(sent);
        while let Some(first) = self.pieces.front_mut().filter(|_| 0 < sent) {
            if sent < first.len() {
                first.advance(sent);
                break;
            }
            sent -= first.len();
            self.pieces.pop_front();
        }
        if self.is_empty() {
            recycle_buffer(&mut self.last);
            to.flush().await?;
        }
        Ok(written)
    }
}

pub(super) fn map_reply<const N: usize>(pairs: [(&str, RedisReply); N]) -> RedisReply {
    RedisReply::Map(pairs.into_iter().map(|(name, output)| (text_reply(name), output)).collect())
}

pub(super) fn text_reply(text: &str) -> RedisReply {
    RedisReply::Bytes(text.to_owned().into())
}

/// Returns a report for people to read, such as that of `INFO`.
pub(super) fn report_reply(text: &str) -> RedisReply {
    RedisReply::verbatim(b"txt", text.as_bytes())
}

pub(super) fn count_reply(count: impl TryInto<i64>) -> RedisReply {
    RedisReply::Integer(count.try_into().unwrap_or(i64::MAX))
}

/// Returns Redis's error for a subcommand with more than its optional arguments.
pub(super) fn too_many_args_error(name: &str, arg: &[u8]) -> Failure {
    let arg = truncate_for_error(arg);
    format!("unknown subcommand or wrong number of arguments for '{arg}'. Try {name} HELP.").into()
}

/// Returns Redis's short error for an unknown subcommand or a wrong arity, for a command that has no help.
pub(super) fn unknown_or_wrong_arity(arg: &[u8]) -> Failure {
    let arg = arg.to_ascii_uppercase();
    format!("unknown subcommand or wrong number of arguments for '{}'", arg.escape_ascii()).into()
}

/// Whether a reply says that its command was certainly not applied.
pub(super) fn is_definitely_not_applied(reply: &RedisReply) -> bool {
    reply.failure().is_some_and(|failure| failure.kind() != FailureKind::OutcomeUnknown)
}

/// Returns the error reply for a failed command.
///
/// Clients retry automatically after `TRYAGAIN`, `CLUSTERDOWN` and `LOADING`, so these are used only if the
/// command was certainly not applied. In a pipeline, [`ReplyBuffer`] may withhold them even then.
pub(crate) fn request_error_reply(error: &RequestError) -> Failure {
    let refusal = match error {
        RequestError::Unknown(why) => {
            let why = format!("the write may or may not have been applied: {why}");
            return Failure::new(FailureKind::OutcomeUnknown, why);
        }
        RequestError::Redirect(why) => {
            return Failure::new(FailureKind::TryAgain, why.to_string());
        }
        RequestError::NotApplied(refusal) => refusal,
    };
    let kind = match refusal {
        RequestRefusal::OverLimit(violation) => return Failure::from(&**violation),
        RequestRefusal::Session(error) => return session_error_reply(*error),
        RequestRefusal::Idempotency(error @ IdempotencyError::TableFull) => {
            return Failure::parse(&format!("OOM {error}"));
        }
        RequestRefusal::Idempotency(error) => return Failure::parse(&format!("KEYREUSED {error}")),
        RequestRefusal::TooLarge { .. } => FailureKind::Limit,
        RequestRefusal::Forbidden { .. } => FailureKind::NoPermission,
        RequestRefusal::Restore(refusal) => return (*refusal).into(),
        RequestRefusal::Bootstrapping { .. } => FailureKind::Loading,
        RequestRefusal::NoCluster
        | RequestRefusal::NoLeader { .. }
        | RequestRefusal::Misplaced { .. }
        | RequestRefusal::Halted { .. } => FailureKind::ClusterDown,
        RequestRefusal::MemoryFull { .. } => {
            let remedy = "delete keys, restart with more memory_max, or evict: CONFIG SET maxmemory-policy s3-fifo";
            return Failure::new(FailureKind::OutOfMemory, format!("{refusal}; {remedy}"));
        }
        RequestRefusal::DiskFull { .. } | RequestRefusal::KeyFull { .. } | RequestRefusal::OverBudget => {
            FailureKind::OutOfMemory
        }
        // Libraries repeat a command after `TRYAGAIN`, or a closed connection.
        RequestRefusal::LeadersLost { .. } => return Failure::parse(&format!("NOTAPPLIED {refusal}")),
        RequestRefusal::OldRelease
        | RequestRefusal::TooStale { .. }
        | RequestRefusal::Behind { .. }
        | RequestRefusal::Overloaded { .. }
        | RequestRefusal::LogFull { .. }
        | RequestRefusal::Stopping { .. } => FailureKind::TryAgain,
    };
    Failure::new(kind, refusal.to_string())
}

/// Returns the error reply to a command that only reads, and so never has an unknown outcome.
pub(super) fn read_error_reply(error: &RequestError) -> Failure {
    match error {
        RequestError::Unknown(why) => Failure::new(FailureKind::TryAgain, why.to_string()),
        RequestError::NotApplied(_) | RequestError::Redirect(_) => request_error_reply(error),
    }
}

fn session_error_reply(error: SessionError) -> Failure {
    let code = match error {
        SessionError::NoSession => "NOSESSION",
        SessionError::OtherUser => "NOPERM",
        SessionError::NotQueued => "NOTHELD",
        SessionError::Fenced => "FENCED",
        SessionError::TableFull => "OOM",
        SessionError::OtherClaim | SessionError::TooManyLocks | SessionError::TooManyKeys => "ERR",
        SessionError::HasKeys | SessionError::NotExpired => unreachable!("the node acts on these"),
    };
    Failure::parse(&format!("{code} {error}"))
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::NodeId;

    use super::*;

    /// Returns what a client gets.
    async fn sent_bytes(mut replies: ReplyBuffer) -> Vec<u8> {
        let mut taken = Vec::new();
        while !replies.is_empty() {
            let before = replies.len();
            replies.write_some(&mut taken).await.expect("memory");
            assert!(replies.len() < before);
        }
        taken
    }

    async fn assert_encodes_to(output: RedisReply, second: &str, third: &str) {
        for (protocol, expected) in [(RespVersion::Resp2, second), (RespVersion::Resp3, third)] {
            let mut replies = ReplyBuffer::default();
            replies.put(&output, protocol);
            assert_eq!(sent_bytes(replies).await.escape_ascii().to_string(), expected);
        }
    }

    #[tokio::test]
    async fn replies_encode_in_resp2_and_resp3() {
        let list = vec![RedisReply::Integer(i64::MIN), RedisReply::Integer(0), text_reply("a\r\n"), RedisReply::Nil];
        assert_encodes_to(
            RedisReply::List(list),
            "*4\\r\\n:-9223372036854775808\\r\\n:0\\r\\n$3\\r\\na\\r\\n\\r\\n$-1\\r\\n",
            "*4\\r\\n:-9223372036854775808\\r\\n:0\\r\\n$3\\r\\na\\r\\n\\r\\n_\\r\\n",
        )
        .await;
        let pair = || (text_reply("a"), RedisReply::Number("1.5".into()));
        assert_encodes_to(
            RedisReply::List(vec![RedisReply::Map(vec![pair()]), RedisReply::Pairs(vec![pair()])]),
            "*2\\r\\n*2\\r\\n$1\\r\\na\\r\\n$3\\r\\n1.5\\r\\n*2\\r\\n$1\\r\\na\\r\\n$3\\r\\n1.5\\r\\n",
            "*2\\r\\n%1\\r\\n$1\\r\\na\\r\\n,1.5\\r\\n*1\\r\\n*2\\r\\n$1\\r\\na\\r\\n,1.5\\r\\n",
        )
        .await;
        let set = RedisReply::Set(vec![text_reply("a")]);
        assert_encodes_to(set, "*1\\r\\n$1\\r\\na\\r\\n", "~1\\r\\n$1\\r\\na\\r\\n").await;
        let failed = RedisReply::Failed("a\r\n+OK".into());
        assert_encodes_to(failed, "-ERR a  +OK\\r\\n", "-ERR a  +OK\\r\\n").await;
    }

    #[test]
    fn full_node_names_what_to_do() {
        let full = RequestRefusal::MemoryFull { node: NodeId(1), bound_bytes: 4096 };
        assert_eq!(
            request_error_reply(&RequestError::NotApplied(full)).to_string(),
            "OOM command not allowed: the keys and values on n1 are at their limit of 4096 bytes; delete keys, restart \
             with more memory_max, or evict: CONFIG SET maxmemory-policy s3-fifo"
        );
    }

    #[tokio::test]
    async fn large_values_are_sent_without_copying() {
        let (mut replies, mut expected) = (ReplyBuffer::default(), Vec::new());
        for n in 0..200_u8 {
            let len = if n % 3 == 0 { SHARED_BYTES_MIN } else { usize::from(n) };
            let value = Bytes::from(vec![n; len]);
            expected.extend([format!("${len}\r\n").as_bytes(), &value, b"\r\n"].concat());
            replies.put(&RedisReply::Bytes(value), RespVersion::Resp2);
        }
        assert!(IO_SLICES_MAX < replies.pieces.len());
        assert_eq!(replies.len(), expected.len());
        assert!(sent_bytes(replies).await == expected);
    }
}
