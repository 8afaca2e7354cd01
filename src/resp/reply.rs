//! Reply encoding for RESP2 and RESP3.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use steadfast_raft::node::api::{Refusal, RequestError};
use steadfast_state::commands::args::echoed;
use steadfast_state::entry::call::Output;
use steadfast_state::failure::{Failure, FailureKind};
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Values of at least this size are sent without copying, which would be slower and double the memory.
const SHARED_BYTES_MIN: usize = 8 << 10;
/// Most buffers per vectored write.
const PIECES_MAX: usize = 16;
/// The errors on which clients resend by themselves: some a whole pipeline.
const RETRIED: [FailureKind; 3] =
    [FailureKind::TryAgain, FailureKind::ClusterDown, FailureKind::Loading];
/// The code that replaces theirs where that could repeat a write.
const NO_RETRY_CODE: &[u8] = b"-NOTAPPLIED ";

/// The version of the protocol that a client asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Protocol {
    #[default]
    Resp2,
    /// It has a nil and maps of its own.
    Resp3,
}

/// Replies not yet sent.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pieces: VecDeque<Bytes>,
    /// The bytes of `pieces`.
    bytes: usize,
    last: BytesMut,
    /// The pieces that hold [`NO_RETRY_CODE`] until [`Answers::allow_retry`], and the codes that they stand for.
    retry_codes: Vec<(usize, &'static str)>,
}

impl Answers {
    /// Returns how many bytes they have.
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

    pub(super) fn put(&mut self, output: &Output, protocol: Protocol) {
        match output {
            Output::Nil if protocol == Protocol::Resp3 => self.last.put_slice(b"_\r\n"),
            Output::Nil => self.last.put_slice(b"$-1\r\n"),
            Output::Done => self.last.put_slice(b"+OK\r\n"),
            Output::Status(text) => self.put_text(b'+', text),
            Output::Integer(number) => self.put_number(b':', *number),
            Output::Bytes(bytes) => self.put_bytes(bytes),
            Output::Number(text) if protocol == Protocol::Resp3 => self.put_text(b',', text),
            Output::Number(text) => {
                self.put_count(b'$', text.len());
                self.last.put_slice(text.as_bytes());
                self.last.put_slice(b"\r\n");
            }
            // RESP2 has no sets or maps.
            Output::Set(list) if protocol == Protocol::Resp3 => self.put_list(b'~', list, protocol),
            Output::List(list) | Output::Set(list) => self.put_list(b'*', list, protocol),
            Output::Map(pairs) => {
                let is_map = protocol == Protocol::Resp3;
                self.put_count(
                    if is_map { b'%' } else { b'*' },
                    if is_map { 1 } else { 2 } * pairs.len(),
                );
                self.put_pairs(pairs, protocol, false);
            }
            Output::Pairs(pairs) => {
                let are_apart = protocol == Protocol::Resp3;
                self.put_count(b'*', if are_apart { 1 } else { 2 } * pairs.len());
                self.put_pairs(pairs, protocol, are_apart);
            }
            Output::Named(pairs) => {
                let is_map = protocol == Protocol::Resp3;
                self.put_count(if is_map { b'%' } else { b'*' }, pairs.len());
                self.put_pairs(pairs, protocol, !is_map);
            }
            Output::Failed(failure) => self.put_failure(failure),
            Output::Error(text) => self.put_text(b'-', text),
            Output::Publishing(answer, _) => self.put(answer, protocol),
        }
    }

    /// Appends a push: a message, or a subscription change.
    pub(super) fn push(&mut self, items: &[Output], protocol: Protocol) {
        let kind = if protocol == Protocol::Resp3 { b'>' } else { b'*' };
        self.put_list(kind, items, protocol);
    }

    /// Appends a null array.
    pub(super) fn put_no_list(&mut self, protocol: Protocol) {
        match protocol {
            Protocol::Resp2 => self.last.put_slice(b"*-1\r\n"),
            Protocol::Resp3 => self.put(&Output::Nil, protocol),
        }
    }

    /// Appends an error, with a code that clients do not retry on.
    fn put_failure(&mut self, failure: &Failure) {
        let code = failure.kind().prefix();
        if RETRIED.contains(&failure.kind()) {
            self.cut();
            self.retry_codes.push((self.pieces.len(), code));
            self.bytes += NO_RETRY_CODE.len();
            self.pieces.push_back(Bytes::from_static(NO_RETRY_CODE));
        } else {
            self.last.put_u8(b'-');
            self.last.put_slice(code.as_bytes());
        }
        self.put_line(failure.message());
    }

    /// Whether some are errors that a client could retry.
    pub(super) fn has_retry_codes(&self) -> bool {
        !self.retry_codes.is_empty()
    }

    /// Gives these errors their own codes, once it is safe to resend their whole pipeline.
    pub(super) fn allow_retry(&mut self) {
        for (at, code) in std::mem::take(&mut self.retry_codes) {
            self.pieces[at] = format!("-{code}").into();
            self.bytes = self.bytes + self.pieces[at].len() - NO_RETRY_CODE.len();
        }
    }

    fn put_list(&mut self, kind: u8, list: &[Output], protocol: Protocol) {
        self.put_count(kind, list.len());
        list.iter().for_each(|output| self.put(output, protocol));
    }

    fn put_pairs(&mut self, pairs: &[(Output, Output)], protocol: Protocol, are_apart: bool) {
        for (name, output) in pairs {
            if are_apart {
                self.put_count(b'*', 2);
            }
            self.put(name, protocol);
            self.put(output, protocol);
        }
    }

    fn put_bytes(&mut self, bytes: &Bytes) {
        self.put_count(b'$', bytes.len());
        if bytes.len() < SHARED_BYTES_MIN {
            self.last.put_slice(bytes);
        } else {
            self.cut();
            self.bytes += bytes.len();
            self.pieces.push_back(bytes.clone());
        }
        self.last.put_slice(b"\r\n");
    }

    fn put_count(&mut self, kind: u8, count: usize) {
        self.put_number(kind, i64::try_from(count).expect("what fits into memory"));
    }

    fn put_number(&mut self, kind: u8, number: i64) {
        let (mut digits, mut at, mut rest) = ([0; 20], 20, number.unsigned_abs());
        loop {
            at -= 1;
            digits[at] = b'0' + u8::try_from(rest % 10).expect("a digit");
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        self.last.put_u8(kind);
        if number < 0 {
            self.last.put_u8(b'-');
        }
        self.last.put_slice(&digits[at..]);
        self.last.put_slice(b"\r\n");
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
    pub(super) fn text(&self) -> String {
        let pieces = self.pieces.iter().map(|piece| &piece[..]).chain([&self.last[..]]);
        let all = String::from_utf8_lossy(&pieces.collect::<Vec<_>>().concat()).into_owned();
        all.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Ends the last piece.
    fn cut(&mut self) {
        if !self.last.is_empty() {
            self.bytes += self.last.len();
            self.pieces.push_back(self.last.split().freeze());
        }
    }

    /// Sends some of them, and returns how many bytes. Cancel-safe.
    pub(super) async fn send(&mut self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<usize> {
        self.retry_codes = Vec::new();
        let last = Some(&self.last[..]).filter(|last| !last.is_empty());
        let pieces = self.pieces.iter().map(|piece| &piece[..]).chain(last);
        let (mut slices, mut count) = ([IoSlice::new(&[]); PIECES_MAX], 0);
        for (slice, piece) in slices.iter_mut().zip(pieces) {
            *slice = IoSlice::new(piece);
            count += 1;
        }
        let written = to.write_vectored(&slices[..count]).await?;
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
            // An idle connection needs no output buffer.
            self.last = BytesMut::new();
            to.flush().await?;
        }
        Ok(written)
    }
}

pub(super) fn map<const N: usize>(pairs: [(&str, Output); N]) -> Output {
    Output::Map(pairs.into_iter().map(|(name, output)| (text(name), output)).collect())
}

pub(super) fn text(text: &str) -> Output {
    Output::Bytes(text.to_owned().into())
}

pub(super) fn count(count: impl TryInto<i64>) -> Output {
    Output::Integer(count.try_into().unwrap_or(i64::MAX))
}

/// Returns Redis's error for a subcommand with more than its optional arguments.
pub(super) fn too_many_for(name: &str, word: &[u8]) -> Failure {
    let word = echoed(word);
    format!("unknown subcommand or wrong number of arguments for '{word}'. Try {name} HELP.").into()
}

/// Returns its short form, for a command that has no help.
pub(super) fn unknown_or_wrong_arity(word: &[u8]) -> Failure {
    let word = word.to_ascii_uppercase();
    format!("unknown subcommand or wrong number of arguments for '{}'", word.escape_ascii()).into()
}

/// Whether a reply says that its command was certainly not applied.
pub(super) fn is_refusal(reply: &Output) -> bool {
    reply.failure().is_some_and(|failure| failure.kind() != FailureKind::OutcomeUnknown)
}

/// Returns the error reply for a failed command.
///
/// Clients retry automatically after `TRYAGAIN`, `CLUSTERDOWN` and `LOADING`, so these are used only if the
/// command was certainly not applied. In a pipeline, [`Answers`] may withhold them even then.
pub(super) fn failure(error: &RequestError) -> Failure {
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
        Refusal::OverLimit(violation) => return Failure::from(&**violation),
        Refusal::Forbidden { .. } => FailureKind::NoPermission,
        Refusal::Founding { .. } => FailureKind::Loading,
        Refusal::NoCluster | Refusal::NoLeader { .. } | Refusal::Halted { .. } => {
            FailureKind::ClusterDown
        }
        Refusal::DiskFull { .. } | Refusal::MemoryFull { .. } | Refusal::KeyFull { .. } => {
            FailureKind::OutOfMemory
        }
        Refusal::OldRelease
        | Refusal::TooStale { .. }
        | Refusal::Behind { .. }
        | Refusal::Overloaded { .. }
        | Refusal::LogFull { .. }
        | Refusal::Stopping { .. } => FailureKind::TryAgain,
    };
    Failure::new(kind, refusal.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what a client gets.
    async fn sent(mut answers: Answers) -> Vec<u8> {
        let mut taken = Vec::new();
        while !answers.is_empty() {
            let before = answers.len();
            answers.send(&mut taken).await.expect("memory");
            assert!(answers.len() < before);
        }
        taken
    }

    async fn check(output: Output, second: &str, third: &str) {
        for (protocol, expected) in [(Protocol::Resp2, second), (Protocol::Resp3, third)] {
            let mut answers = Answers::default();
            answers.put(&output, protocol);
            assert_eq!(sent(answers).await.escape_ascii().to_string(), expected);
        }
    }

    #[tokio::test]
    async fn answers_have_their_form_in_both_versions() {
        let list = vec![Output::Integer(i64::MIN), Output::Integer(0), text("a\r\n"), Output::Nil];
        check(
            Output::List(list),
            "*4\\r\\n:-9223372036854775808\\r\\n:0\\r\\n$3\\r\\na\\r\\n\\r\\n$-1\\r\\n",
            "*4\\r\\n:-9223372036854775808\\r\\n:0\\r\\n$3\\r\\na\\r\\n\\r\\n_\\r\\n",
        )
        .await;
        let pair = || (text("a"), Output::Number("1.5".into()));
        check(
            Output::List(vec![Output::Map(vec![pair()]), Output::Pairs(vec![pair()])]),
            "*2\\r\\n*2\\r\\n$1\\r\\na\\r\\n$3\\r\\n1.5\\r\\n*2\\r\\n$1\\r\\na\\r\\n$3\\r\\n1.5\\r\\n",
            "*2\\r\\n%1\\r\\n$1\\r\\na\\r\\n,1.5\\r\\n*1\\r\\n*2\\r\\n$1\\r\\na\\r\\n,1.5\\r\\n",
        )
        .await;
        let set = Output::Set(vec![text("a")]);
        check(set, "*1\\r\\n$1\\r\\na\\r\\n", "~1\\r\\n$1\\r\\na\\r\\n").await;
        let failed = Output::Failed("a\r\n+OK".into());
        check(failed, "-ERR a  +OK\\r\\n", "-ERR a  +OK\\r\\n").await;
    }

    #[tokio::test]
    async fn large_values_are_sent_from_where_they_are() {
        let (mut answers, mut expected) = (Answers::default(), Vec::new());
        for n in 0..200_u8 {
            let len = if n % 3 == 0 { SHARED_BYTES_MIN } else { usize::from(n) };
            let value = Bytes::from(vec![n; len]);
            expected.extend([format!("${len}\r\n").as_bytes(), &value, b"\r\n"].concat());
            answers.put(&Output::Bytes(value), Protocol::Resp2);
        }
        assert!(PIECES_MAX < answers.pieces.len());
        assert_eq!(answers.len(), expected.len());
        assert!(sent(answers).await == expected);
    }
}
