//! An incremental parser for RESP requests, which may be split across reads anywhere.
//!
//! ```text
//!   *3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n      what clients send
//!   SET k "a b"\r\n                            inline command
//! ```
//!
//! Arguments are slices of the read buffer. An oversized command is discarded as it arrives, so that the next one can
//! still be parsed. Errors, and the limits for unauthenticated clients, match Redis.

use std::mem::size_of;

use bytes::{Buf, Bytes, BytesMut};
use steadfast_codec::limits;
use steadfast_state::commands::args::integer;

/// Longest line: a length header or an inline command.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Longest argument that is discarded; announcing a longer one closes the connection.
const SKIPPED_BYTES_MAX: i64 = 512 << 20;
/// Most memory for one command's arguments.
pub(super) const COMMAND_BYTES_MAX: usize = 8 << 20;
/// Memory that an argument takes besides its bytes: its place in a growing list, or an allocation of its own.
const WORD_OVERHEAD_BYTES: usize = 2 * size_of::<Bytes>();
/// Memory that a command takes besides its arguments, on its way through a pipeline.
const COMMAND_OVERHEAD_BYTES: usize = 256;
/// Most bytes kept of the name of a command that is discarded.
const NAME_BYTES_MAX: usize = 32;
/// Most arguments, and longest argument, before authentication.
const ANONYMOUS_WORDS_MAX: i64 = 10;
const ANONYMOUS_WORD_BYTES_MAX: i64 = 16 << 10;

/// A command: its name and arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// A parsed command, not yet validated. Never empty.
    Command(Vec<Bytes>),
    /// The command or one argument was too large, and was discarded.
    TooLarge { name: Bytes },
}

/// Returns the memory that a command with these words takes.
pub(super) fn memory_bytes(words: &[Bytes]) -> usize {
    command_memory_bytes(words.len(), words.iter().map(Bytes::len).sum())
}

fn command_memory_bytes(words: usize, bytes: usize) -> usize {
    COMMAND_OVERHEAD_BYTES + words * WORD_OVERHEAD_BYTES + bytes
}

/// The stream cannot be read any further.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtocolError {
    #[error("Protocol error: {0}")]
    Wrong(&'static str),
    #[error("Protocol error: expected '$', got '{}'", char::from(*.0))]
    NoWord(u8),
}

/// What has been read of the next command.
#[derive(Debug, Default)]
pub(super) struct Parser {
    words: Vec<Bytes>,
    /// Arguments still to be read.
    left: usize,
    /// Bytes of the arguments so far.
    bytes: usize,
    /// Bytes to throw away next.
    skip: usize,
    /// The name of the command, if it is being discarded.
    too_large: Option<Bytes>,
    /// The memory that the command takes with its next argument, if that is known.
    needs: usize,
    /// Bytes missing from the current argument, if its length is known.
    lacks: usize,
    /// Bytes of the current line already searched for its end.
    searched: usize,
}

impl Parser {
    /// Parses the next command from the front of `input`. `None`: more input is needed, or more than `room_bytes` of
    /// memory: see [`Parser::needed_bytes`].
    pub(super) fn next(
        &mut self,
        input: &mut BytesMut,
        needs_login: bool,
        room_bytes: usize,
    ) -> Result<Option<Request>, ProtocolError> {
        (self.lacks, self.needs) = (0, 0);
        loop {
            if 0 < self.skip {
                let skipped = self.skip.min(input.len());
                input.advance(skipped);
                self.skip -= skipped;
                if 0 < self.skip {
                    return Ok(None);
                }
            }
            if self.left == 0 && (!self.words.is_empty() || self.too_large.is_some()) {
                let Self { words, too_large, .. } = std::mem::take(self);
                let request =
                    too_large.map_or(Request::Command(words), |name| Request::TooLarge { name });
                return Ok(Some(request));
            }
            let went_on = if 0 < self.left {
                self.next_word(input, needs_login, room_bytes)?
            } else {
                self.begin(input, needs_login, room_bytes)?
            };
            if !went_on {
                return Ok(None);
            }
        }
    }

    /// Returns the bytes missing from the current argument, if known, so that they can be reserved at once.
    pub(super) fn lacks(&self) -> usize {
        self.lacks
    }

    /// Returns the memory that the current command takes so far.
    pub(super) fn held_bytes(&self) -> usize {
        if self.words.is_empty() { 0 } else { command_memory_bytes(self.words.len(), self.bytes) }
    }

    /// Returns the memory that it needs to go on.
    pub(super) fn needed_bytes(&self) -> usize {
        self.needs.max(self.held_bytes())
    }

    /// Whether no command has been begun.
    pub(super) fn is_idle(&self) -> bool {
        self.left == 0 && self.skip == 0
    }

    /// Reads a command's first line, skipping an empty one.
    fn begin(
        &mut self,
        input: &mut BytesMut,
        needs_login: bool,
        room_bytes: usize,
    ) -> Result<bool, ProtocolError> {
        if input.first() != Some(&b'*') {
            let Some(line) = self.take_typed(input, room_bytes)? else { return Ok(false) };
            let unbalanced = ProtocolError::Wrong("unbalanced quotes in request");
            self.words = typed_words(&line).ok_or(unbalanced)?;
            return Ok(true);
        }
        let Some((count, line)) = self.length(input, "too big mbulk count string")? else {
            return Ok(false);
        };
        let is_possible = |count: &i64| *count <= i64::from(i32::MAX);
        let count = count.filter(is_possible);
        let count = count.ok_or(ProtocolError::Wrong("invalid multibulk length"))?;
        if needs_login && ANONYMOUS_WORDS_MAX < count {
            return Err(ProtocolError::Wrong("unauthenticated multibulk length"));
        }
        input.advance(line);
        // A negative count means zero.
        self.left = usize::try_from(count).unwrap_or(0);
        self.words.reserve(self.left.min(16));
        Ok(true)
    }

    fn next_word(
        &mut self,
        input: &mut BytesMut,
        needs_login: bool,
        room_bytes: usize,
    ) -> Result<bool, ProtocolError> {
        let Some((len, line)) = self.length(input, "too big bulk count string")? else {
            return Ok(false);
        };
        if input[0] != b'$' {
            return Err(ProtocolError::NoWord(input[0]));
        }
        let len = len.filter(|len| (0..=SKIPPED_BYTES_MAX).contains(len));
        let len = len.ok_or(ProtocolError::Wrong("invalid bulk length"))?;
        if needs_login && ANONYMOUS_WORD_BYTES_MAX < len {
            return Err(ProtocolError::Wrong("unauthenticated bulk length"));
        }
        let len = usize::try_from(len).expect("it is not negative");
        let (words, bytes) = (self.words.len() + 1, self.bytes + len);
        let is_too_large =
            limits::VALUE_BYTES_MAX < len || COMMAND_BYTES_MAX < bytes + words * size_of::<Bytes>();
        if self.too_large.is_some() || is_too_large {
            input.advance(line);
            let words = std::mem::take(&mut self.words);
            let name =
                words.first().map_or(&[][..], |name| &name[..name.len().min(NAME_BYTES_MAX)]);
            self.too_large.get_or_insert_with(|| Bytes::copy_from_slice(name));
            (self.skip, self.needs) = (len + 2, 0);
        } else {
            self.needs = command_memory_bytes(words, bytes);
            if room_bytes < self.needs {
                return Ok(false);
            }
            if input.len() < line + len + 2 {
                self.lacks = line + len + 2 - input.len();
                return Ok(false);
            }
            input.advance(line);
            self.words.push(input.split_to(len).freeze());
            self.bytes = bytes;
            input.advance(2);
        }
        self.left -= 1;
        Ok(true)
    }

    /// Parses the number after the first line's type byte, and returns it with the line's length. The number is `None`
    /// if the line holds something else.
    fn length(
        &mut self,
        input: &[u8],
        too_long: &'static str,
    ) -> Result<Option<(Option<i64>, usize)>, ProtocolError> {
        let Some(end) = self.find(b'\r', input, too_long)? else { return Ok(None) };
        if input.len() < end + 2 {
            return Ok(None);
        }
        self.searched = 0;
        // Any next byte ends the line.
        Ok(Some((input.get(1..end).and_then(integer), end + 2)))
    }

    /// Takes an inline command off the front of `input`. Terminals may omit the `\r`.
    fn take_typed(
        &mut self,
        input: &mut BytesMut,
        room_bytes: usize,
    ) -> Result<Option<BytesMut>, ProtocolError> {
        let Some(end) = self.find(b'\n', input, "too big inline request")? else {
            return Ok(None);
        };
        let words_max = input[..end].split(u8::is_ascii_whitespace).count();
        self.needs = command_memory_bytes(words_max, end);
        if room_bytes < self.needs {
            return Ok(None);
        }
        self.searched = 0;
        let mut line = input.split_to(end);
        input.advance(1);
        if line.ends_with(b"\r") {
            line.truncate(end - 1);
        }
        Ok(Some(line))
    }

    /// Returns the end of the first line, if complete. Resumes the previous search, since a line may arrive byte by
    /// byte.
    fn find(
        &mut self,
        end: u8,
        input: &[u8],
        too_long: &'static str,
    ) -> Result<Option<usize>, ProtocolError> {
        let searched = &input[self.searched..input.len().min(LINE_BYTES_MAX)];
        if let Some(at) = searched.iter().position(|byte| *byte == end) {
            self.searched += at;
            return Ok(Some(self.searched));
        }
        self.searched += searched.len();
        if self.searched < LINE_BYTES_MAX { Ok(None) } else { Err(ProtocolError::Wrong(too_long)) }
    }
}

/// Splits an inline command into arguments, with Redis's quoting and escapes. `None`: a quote is unclosed, or closes
/// in the middle of an argument.
fn typed_words(mut line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    loop {
        line = line.trim_ascii_start();
        if line.is_empty() {
            return Some(words);
        }
        let mut word = Vec::new();
        line = typed_word(line, &mut word)?;
        words.push(word.into());
    }
}

/// Reads one argument, and returns the rest.
fn typed_word<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let after = match rest {
            [b'"', quoted @ ..] => self::quoted(quoted, word)?,
            [b'\'', quoted @ ..] => single_quoted(quoted, word)?,
            [byte, after @ ..] if !byte.is_ascii_whitespace() => {
                word.push(*byte);
                rest = after;
                continue;
            }
            _ => return Some(rest),
        };
        return after.first().is_none_or(u8::is_ascii_whitespace).then_some(after);
    }
}

fn single_quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let byte;
        (byte, rest) = match rest {
            [b'\\', b'\'', after @ ..] => (b'\'', after),
            [b'\'', after @ ..] => return Some(after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        word.push(byte);
    }
}

fn quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let byte;
        (byte, rest) = match rest {
            [b'"', after @ ..] => return Some(after),
            [b'\\', b'x', high, low, after @ ..]
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                let digits = [*high, *low];
                let digits = str::from_utf8(&digits).ok()?;
                (u8::from_str_radix(digits, 16).ok()?, after)
            }
            [b'\\', escaped, after @ ..] => {
                let byte = match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 0x08,
                    b'a' => 0x07,
                    other => *other,
                };
                (byte, after)
            }
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        word.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// A parsed stream: its commands, and how it ended.
    type Read = (Vec<String>, Option<ProtocolError>);

    /// Parses a stream that arrives in these pieces, and checks the parser's memory limit.
    fn read<'a>(pieces: impl Iterator<Item = &'a [u8]>, needs_login: bool) -> Read {
        let (mut parser, mut input, mut requests) = (Parser::default(), BytesMut::new(), vec![]);
        for piece in pieces {
            input.extend_from_slice(piece);
            loop {
                match parser.next(&mut input, needs_login, usize::MAX) {
                    Ok(Some(Request::Command(words))) => {
                        assert!(!words.is_empty());
                        let words = words.iter().map(|word| word.escape_ascii().to_string());
                        requests.push(words.collect::<Vec<_>>().join("|"));
                    }
                    Ok(Some(Request::TooLarge { .. })) => requests.push("too large".to_owned()),
                    Ok(None) => break,
                    Err(error) => return (requests, Some(error)),
                }
            }
            let kept: usize = parser.words.iter().map(|word| word.len() + size_of::<Bytes>()).sum();
            assert!(
                kept <= COMMAND_BYTES_MAX
                    && parser.words.capacity() <= 2 * parser.words.len().max(16)
            );
            assert!(
                input.len() + parser.lacks() <= LINE_BYTES_MAX.max(limits::VALUE_BYTES_MAX + 64)
            );
        }
        (requests, None)
    }

    #[track_caller]
    fn check(stream: &[u8], requests: &[&str], error: Option<&str>) {
        for piece in [1, 7, stream.len()] {
            let (found, ended) = read(stream.chunks(piece), false);
            assert_eq!(found, requests, "in pieces of {piece}");
            let ended = ended.map(|error| error.to_string());
            assert_eq!(ended.as_deref(), error, "in pieces of {piece}");
        }
    }

    #[test]
    fn requests_are_read_however_they_are_cut() {
        check(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*1\r\n$4\r\nPING\r\n", &["GET|k", "PING"], None);
        check(b"*2\r\n$3\r\nGET\r\n$0\r\n\r\n", &["GET|"], None);
        check(b"*0\r\n*-1\r\n\r\n\nPING\r\n", &["PING"], None);
        check(b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n", &["GET|a\\r\\nb"], None);
        check(b"*2\r\n$3\r\nGET\r\n$4\r\na", &[], None);
    }

    #[test]
    fn typed_lines_have_quotes_and_escapes() {
        check(b"  set k  \"a b\\n\\x41\\\"\" 'c\\'d'\n", &["set|k|a b\\nA\\\"|c\\'d"], None);
        check(b"set k a\"b c\"\r\n", &["set|k|ab c"], None);
        check(b"get \"k\r\n", &[], Some("Protocol error: unbalanced quotes in request"));
        check(b"get \"k\"x\r\n", &[], Some("Protocol error: unbalanced quotes in request"));
    }

    /// The error messages of Redis 7.
    #[test]
    fn what_is_no_request_ends_the_stream() {
        check(b"*x\r\n", &[], Some("Protocol error: invalid multibulk length"));
        check(b"*3000000000\r\n", &[], Some("Protocol error: invalid multibulk length"));
        check(b"*1\r\n!3\r\n", &[], Some("Protocol error: expected '$', got '!'"));
        check(b"*1\r\n$-1\r\n", &[], Some("Protocol error: invalid bulk length"));
        check(b"*1\r\n$999999999999\r\n", &[], Some("Protocol error: invalid bulk length"));
        let long = |first: &[u8]| [first, &vec![b'1'; LINE_BYTES_MAX]].concat();
        check(&long(b"a"), &[], Some("Protocol error: too big inline request"));
        check(&long(b"*"), &[], Some("Protocol error: too big mbulk count string"));
        check(&long(b"*1\r\n$"), &[], Some("Protocol error: too big bulk count string"));
    }

    #[test]
    fn strangers_say_little() {
        let refused =
            |stream: &[u8]| read([stream].into_iter(), true).1.map(|error| error.to_string());
        assert_eq!(refused(b"*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n"), None);
        let words = "Protocol error: unauthenticated multibulk length";
        assert_eq!(refused(b"*11\r\n").as_deref(), Some(words));
        let word = "Protocol error: unauthenticated bulk length";
        assert_eq!(refused(b"*1\r\n$16385\r\n").as_deref(), Some(word));
    }

    #[test]
    fn what_is_too_long_costs_no_memory_and_only_its_own_command() {
        let len = limits::VALUE_BYTES_MAX + 1;
        let mut stream = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${len}\r\n").into_bytes();
        stream.extend(std::iter::repeat_n(b'v', len));
        stream.extend(b"\r\nPING\r\n");
        assert_eq!(
            read(stream.chunks(60_000), false),
            (vec!["too large".into(), "PING".into()], None)
        );
        // Many words take memory, however short they are.
        let words = COMMAND_BYTES_MAX / size_of::<Bytes>() + 1;
        let stream =
            [format!("*{words}\r\n"), "$0\r\n\r\n".repeat(words), "PING\r\n".into()].concat();
        let found = read(stream.as_bytes().chunks(60_000), false);
        assert_eq!(found, (vec!["too large".into(), "PING".into()], None));
    }

    #[test]
    fn nothing_is_parsed_beyond_the_room() {
        let inline = "a ".repeat(10_000) + "\n";
        for stream in [format!("*10000\r\n{}", "$0\r\n\r\n".repeat(10_000)), inline] {
            let (mut parser, mut input) = (Parser::default(), BytesMut::from(&stream[..]));
            assert_eq!(parser.next(&mut input, false, 5_000), Ok(None));
            assert!(parser.held_bytes() <= 5_000 && 5_000 < parser.needed_bytes());
            let request = parser.next(&mut input, false, 1 << 20);
            assert!(matches!(request, Ok(Some(Request::Command(words))) if words.len() == 10_000));
        }
    }

    /// Cuts a stream anywhere.
    fn cut<'a>(random: &mut impl RngExt, mut stream: &'a [u8]) -> Vec<&'a [u8]> {
        let mut pieces = Vec::new();
        while !stream.is_empty() {
            let (piece, rest) = stream.split_at(random.random_range(1..=stream.len()));
            pieces.push(piece);
            stream = rest;
        }
        pieces
    }

    /// Any input parses to the same commands and error, however it is split.
    #[test]
    fn any_stream_is_the_same_however_it_is_cut() {
        let mut random = rand::rngs::StdRng::seed_from_u64(7);
        let likely: [&[u8]; 19] = [
            b"*",
            b"$",
            b"\r\n",
            b"\r",
            b"\n",
            b"0",
            b"1",
            b"2",
            b"3",
            b"-",
            b"\"",
            b"'",
            b"\\x41",
            b" ",
            b"*2\r\n$3\r\nGET\r\n",
            b"$1\r\nk\r\n",
            b"PING\r\n",
            b"$4\r\n",
            b"*1000000\r\n",
        ];
        for round in 0..20_000 {
            let mut stream = Vec::new();
            for _ in 0..random.random_range(1..12) {
                stream.extend_from_slice(likely[random.random_range(0..likely.len())]);
                if random.random_bool(0.1) {
                    stream.push(random.random());
                }
            }
            let needs_login = round % 4 == 0;
            let whole = read([&stream[..]].into_iter(), needs_login);
            for _ in 0..3 {
                let pieces = cut(&mut random, &stream);
                let found = read(pieces.iter().copied(), needs_login);
                assert_eq!(found, whole, "{} as {pieces:?}", stream.escape_ascii());
            }
        }
    }

    /// What a client writes is what is read.
    #[test]
    fn any_words_are_read_as_they_were_written() {
        let mut random = rand::rngs::StdRng::seed_from_u64(8);
        for _ in 0..300 {
            let (mut stream, mut written) = (Vec::new(), Vec::new());
            for _ in 0..random.random_range(1..6) {
                let words = (0..random.random_range(1..5)).map(|_| {
                    let most = [3, 40, 9_000][random.random_range(0..3)];
                    let len = random.random_range(0..most);
                    (0..len).map(|_| random.random()).collect::<Vec<u8>>()
                });
                let words: Vec<_> = words.collect();
                stream.extend(format!("*{}\r\n", words.len()).into_bytes());
                for word in &words {
                    stream.extend(format!("${}\r\n", word.len()).into_bytes());
                    stream.extend([&word[..], b"\r\n"].concat());
                }
                let shown = words.iter().map(|word| word.escape_ascii().to_string());
                written.push(shown.collect::<Vec<_>>().join("|"));
            }
            let pieces = cut(&mut random, &stream);
            assert_eq!(read(pieces.into_iter(), false), (written, None));
        }
    }
}
