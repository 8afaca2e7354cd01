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
use steadfast_codec::limits::RequestLimits;
use steadfast_state::commands::args::parse_integer;

use super::recycle::recycle_list;
use super::wire::RequestParser;

/// Longest line: a length header or an inline command.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Longest argument that is discarded; announcing a longer one closes the connection.
const SKIPPED_BYTES_MAX: i64 = 512 << 20;
/// Memory that an argument takes besides its bytes: its place in a growing list, or an allocation of its own.
const ARG_OVERHEAD_BYTES: usize = 2 * size_of::<Bytes>();
/// Memory that a command takes besides its arguments, on its way through a pipeline.
const COMMAND_OVERHEAD_BYTES: usize = 256;
/// Most bytes kept of the name of a command that is discarded.
const NAME_BYTES_MAX: usize = 32;
/// Most arguments, and longest argument, before authentication.
const ANONYMOUS_ARGS_MAX: i64 = 10;
const ANONYMOUS_ARG_BYTES_MAX: i64 = 16 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RespRequest {
    /// A parsed command, not yet validated. Never empty.
    Command(Vec<Bytes>),
    /// The command exceeded a setting, which `why` names, and was discarded.
    TooLarge { name: Bytes, why: String },
}

pub(super) fn args_memory_bytes(args: &[Bytes]) -> usize {
    command_memory_bytes(args.len(), args.iter().map(Bytes::len).sum())
}

fn command_memory_bytes(args: usize, bytes: usize) -> usize {
    COMMAND_OVERHEAD_BYTES + args * ARG_OVERHEAD_BYTES + bytes
}

/// The stream cannot be read any further.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RespProtocolError {
    #[error("Protocol error: {0}")]
    Invalid(&'static str),
    #[error("Protocol error: expected '$', got '{}'", char::from(*.0))]
    ExpectedBulk(u8),
}

/// What has been read of the next command.
#[derive(Debug, Default)]
pub(super) struct RespParser {
    limits: RequestLimits,
    args: Vec<Bytes>,
    args_left: usize,
    /// Bytes of the arguments so far.
    bytes: usize,
    /// Bytes to throw away next.
    skip: usize,
    /// Set while the command is being discarded.
    too_large: Option<RespRequest>,
    /// The memory that the command takes with its next argument, if that is known.
    command_memory_needed: usize,
    /// Bytes missing from the current argument, if its length is known.
    missing_bytes: usize,
    /// Bytes of the current line already searched for its end.
    searched: usize,
}

impl RequestParser for RespParser {
    type Request = RespRequest;
    type Error = RespProtocolError;

    fn parse_next(
        &mut self,
        input: &mut BytesMut,
        needs_login: bool,
        room_bytes: usize,
    ) -> Result<Option<RespRequest>, RespProtocolError> {
        (self.missing_bytes, self.command_memory_needed) = (0, 0);
        loop {
            if 0 < self.skip {
                let skipped = self.skip.min(input.len());
                input.advance(skipped);
                self.skip -= skipped;
                if 0 < self.skip {
                    return Ok(None);
                }
            }
            if self.args_left == 0 && (!self.args.is_empty() || self.too_large.is_some()) {
                let Self { args, too_large, .. } = std::mem::replace(self, Self::new(self.limits));
                return Ok(Some(too_large.unwrap_or(RespRequest::Command(args))));
            }
            if input.is_empty() {
                return Ok(None);
            }
            let went_on = if 0 < self.args_left {
                self.parse_next_arg(input, needs_login, room_bytes)?
            } else {
                self.parse_first_line(input, needs_login, room_bytes)?
            };
            if !went_on {
                return Ok(None);
            }
        }
    }

    fn browser_error() -> RespProtocolError {
        RespProtocolError::Invalid("this is no HTTP port")
    }

    fn request_memory_bytes(request: &RespRequest) -> usize {
        if let RespRequest::Command(args) = request { args_memory_bytes(args) } else { 0 }
    }

    fn command_memory_needed(&self) -> usize {
        self.command_memory_needed.max(self.held_bytes())
    }

    fn missing_bytes(&self) -> usize {
        self.missing_bytes
    }
}

impl RespParser {
    pub(super) fn new(limits: RequestLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Takes the list of a command that has run, for the arguments of the next.
    pub(super) fn reuse(&mut self, mut args: Vec<Bytes>) {
        if self.args.capacity() == 0 {
            recycle_list(&mut args);
            self.args = args;
        }
    }

    /// Returns the memory that the current command takes so far.
    pub(super) fn held_bytes(&self) -> usize {
        if self.args.is_empty() { 0 } else { command_memory_bytes(self.args.len(), self.bytes) }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.args_left == 0 && self.skip == 0
    }

    /// Reads a command's first line, skipping an empty one.
    fn parse_first_line(
        &mut self,
        input: &mut BytesMut,
        needs_login: bool,
        room_bytes: usize,
    ) -> Result<bool, RespProtocolError> {
        if input.first() != Some(&b'*') {
            let Some(line) = self.take_inline_line(input, room_bytes)? else { return Ok(false) };
            let unbalanced = RespProtocolError::Invalid("unbalanced quotes in request");
            self.args = split_inline_args(&line).ok_or(unbalanced)?;
            return Ok(true);
        }
        let Some((count, line)) = self.parse_length_line(input, "too big mbulk count string")? else {
            return Ok(false);
        };
        let is_possible = |count: &i64| *count <= i64::from(i32::MAX);
        let count = count.filter(is_possible);
        let count = count.ok_or(RespProtocolError::Invalid("invalid multibulk length"))?;
        if needs_login && ANONYMOUS_ARGS_MAX < count {
            return Err(RespProtocolError::Invalid("unauthenticated multibulk length"));
        }
        input.advance(line);
        // A negative count means zero.
        self.args_left = usize::try_from(count).unwrap_or(0);
        self.args.reserve(self.args_left.min(16));
        Ok(true)
    }

    fn parse_next_arg(
        &mut self,
        input: &mut BytesMut,
        needs_login: bool,
        room_bytes: usize,
    ) -> Result<bool, RespProtocolError> {
        let Some((len, line)) = self.parse_length_line(input, "too big bulk count string")? else {
            return Ok(false);
        };
        if input[0] != b'$' {
            return Err(RespProtocolError::ExpectedBulk(input[0]));
        }
        let len = len.filter(|len| (0..=SKIPPED_BYTES_MAX).contains(len));
        let len = len.ok_or(RespProtocolError::Invalid("invalid bulk length"))?;
        if needs_login && ANONYMOUS_ARG_BYTES_MAX < len {
            return Err(RespProtocolError::Invalid("unauthenticated bulk length"));
        }
        let len = usize::try_from(len).expect("it is not negative");
        let (args, bytes) = (self.args.len() + 1, self.bytes + len);
        if self.too_large.is_none()
            && let Some(why) = self.exceeded_limit(len)
        {
            let args = std::mem::take(&mut self.args);
            let name = args.first().map_or(&[][..], |name| &name[..name.len().min(NAME_BYTES_MAX)]);
            self.too_large = Some(RespRequest::TooLarge { name: Bytes::copy_from_slice(name), why });
        }
        if self.too_large.is_some() {
            input.advance(line);
            (self.skip, self.command_memory_needed) = (len + 2, 0);
        } else {
            self.command_memory_needed = command_memory_bytes(args, bytes);
            if room_bytes < self.command_memory_needed {
                return Ok(false);
            }
            if input.len() < line + len + 2 {
                self.missing_bytes = line + len + 2 - input.len();
                return Ok(false);
            }
            input.advance(line);
            self.args.push(input.split_to(len).freeze());
            self.bytes = bytes;
            input.advance(2);
        }
        self.args_left -= 1;
        Ok(true)
    }

    /// Says which limit the command exceeds, if its next argument has `len` bytes.
    fn exceeded_limit(&self, len: usize) -> Option<String> {
        let RequestLimits { value_bytes_max, request_bytes_max, command_args_max, .. } = self.limits;
        // A dump holds a whole collection.
        let is_dump = || self.args.first().is_some_and(|name| name.eq_ignore_ascii_case(b"RESTORE"));
        let words = self.args.len() + self.args_left - 1;
        if value_bytes_max < len && !is_dump() {
            Some(format!("a word has {len} bytes, and value_bytes_max is {value_bytes_max}"))
        } else if request_bytes_max < self.bytes + len {
            Some(format!("it has more bytes than request_bytes_max, which is {request_bytes_max}"))
        } else if command_args_max < words && !self.args.is_empty() {
            Some(format!("it has {words} words, and command_args_max is {command_args_max}"))
        } else {
            None
        }
    }

    /// Parses the number after the first line's type byte, and returns it with the line's length. The number is `None`
    /// if the line holds something else.
    fn parse_length_line(
        &mut self,
        input: &[u8],
        too_long: &'static str,
    ) -> Result<Option<(Option<i64>, usize)>, RespProtocolError> {
        let Some(end) = self.find_line_end(b'\r', input, too_long)? else { return Ok(None) };
        if input.len() < end + 2 {
            return Ok(None);
        }
        self.searched = 0;
        // Any next byte ends the line.
        Ok(Some((input.get(1..end).and_then(parse_integer), end + 2)))
    }

    /// Takes an inline command off the front of `input`. Terminals may omit the `\r`.
    fn take_inline_line(
        &mut self,
        input: &mut BytesMut,
        room_bytes: usize,
    ) -> Result<Option<BytesMut>, RespProtocolError> {
        let Some(end) = self.find_line_end(b'\n', input, "too big inline request")? else {
            return Ok(None);
        };
        let words_max = input[..end].split(u8::is_ascii_whitespace).count();
        self.command_memory_needed = command_memory_bytes(words_max, end);
        if room_bytes < self.command_memory_needed {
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
    fn find_line_end(
        &mut self,
        end: u8,
        input: &[u8],
        too_long: &'static str,
    ) -> Result<Option<usize>, RespProtocolError> {
        let searched = &input[self.searched..input.len().min(LINE_BYTES_MAX)];
        if let Some(at) = searched.iter().position(|byte| *byte == end) {
            self.searched += at;
            return Ok(Some(self.searched));
        }
        self.searched += searched.len();
        if self.searched < LINE_BYTES_MAX { Ok(None) } else { Err(RespProtocolError::Invalid(too_long)) }
    }
}

/// Splits an inline command into arguments, with Redis's quoting and escapes. `None`: a quote is unclosed, or closes
/// in the middle of an argument.
fn split_inline_args(mut line: &[u8]) -> Option<Vec<Bytes>> {
    let mut args = Vec::new();
    loop {
        line = line.trim_ascii_start();
        if line.is_empty() {
            return Some(args);
        }
        let mut arg = Vec::new();
        line = parse_inline_arg(line, &mut arg)?;
        args.push(arg.into());
    }
}

/// Reads one argument, and returns the rest.
fn parse_inline_arg<'a>(mut rest: &'a [u8], arg: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let after = match rest {
            [b'"', quoted @ ..] => parse_double_quoted(quoted, arg)?,
            [b'\'', quoted @ ..] => parse_single_quoted(quoted, arg)?,
            [byte, after @ ..] if !byte.is_ascii_whitespace() => {
                arg.push(*byte);
                rest = after;
                continue;
            }
            _ => return Some(rest),
        };
        return after.first().is_none_or(u8::is_ascii_whitespace).then_some(after);
    }
}

fn parse_single_quoted<'a>(mut rest: &'a [u8], arg: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let byte;
        (byte, rest) = match rest {
            [b'\\', b'\'', after @ ..] => (b'\'', after),
            [b'\'', after @ ..] => return Some(after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        arg.push(byte);
    }
}

fn parse_double_quoted<'a>(mut rest: &'a [u8], arg: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let byte;
        (byte, rest) = match rest {
            [b'"', after @ ..] => return Some(after),
            [b'\\', b'x', high, low, after @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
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
        arg.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    const LIMITS: RequestLimits = RequestLimits { command_args_max: 20_000, ..RequestLimits::LOWEST };

    /// A parsed stream: its commands, and how it ended.
    type ParsedStream = (Vec<String>, Option<RespProtocolError>);

    /// Parses a stream that arrives in these pieces, and checks the parser's memory limit.
    fn parse_chunks<'a>(pieces: impl Iterator<Item = &'a [u8]>, needs_login: bool) -> ParsedStream {
        let (mut parser, mut input, mut requests) = (RespParser::new(LIMITS), BytesMut::new(), vec![]);
        for piece in pieces {
            input.extend_from_slice(piece);
            loop {
                match parser.parse_next(&mut input, needs_login, usize::MAX) {
                    Ok(Some(RespRequest::Command(args))) => {
                        assert!(!args.is_empty());
                        let args = args.iter().map(|arg| arg.escape_ascii().to_string());
                        requests.push(args.collect::<Vec<_>>().join("|"));
                    }
                    Ok(Some(RespRequest::TooLarge { .. })) => requests.push("too large".to_owned()),
                    Ok(None) => break,
                    Err(error) => return (requests, Some(error)),
                }
            }
            let kept: usize = parser.args.iter().map(Bytes::len).sum();
            assert!(parser.args.len() <= LIMITS.command_args_max + 1);
            assert!(kept <= LIMITS.request_bytes_max && parser.args.capacity() <= 2 * parser.args.len().max(16));
            assert!(input.len() + parser.missing_bytes() <= LINE_BYTES_MAX.max(LIMITS.value_bytes_max + 64));
        }
        (requests, None)
    }

    #[track_caller]
    fn assert_parses_to(stream: &[u8], requests: &[&str], error: Option<&str>) {
        for piece in [1, 7, stream.len()] {
            let (found, ended) = parse_chunks(stream.chunks(piece), false);
            assert_eq!(found, requests, "in pieces of {piece}");
            let ended = ended.map(|error| error.to_string());
            assert_eq!(ended.as_deref(), error, "in pieces of {piece}");
        }
    }

    #[test]
    fn resp_requests_parse_however_they_are_split() {
        assert_parses_to(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*1\r\n$4\r\nPING\r\n", &["GET|k", "PING"], None);
        assert_parses_to(b"*2\r\n$3\r\nGET\r\n$0\r\n\r\n", &["GET|"], None);
        assert_parses_to(b"*0\r\n*-1\r\n\r\n\nPING\r\n", &["PING"], None);
        assert_parses_to(b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n", &["GET|a\\r\\nb"], None);
        assert_parses_to(b"*2\r\n$3\r\nGET\r\n$4\r\na", &[], None);
    }

    #[test]
    fn inline_commands_support_quotes_and_escapes() {
        assert_parses_to(b"  set k  \"a b\\n\\x41\\\"\" 'c\\'d'\n", &["set|k|a b\\nA\\\"|c\\'d"], None);
        assert_parses_to(b"set k a\"b c\"\r\n", &["set|k|ab c"], None);
        assert_parses_to(b"get \"k\r\n", &[], Some("Protocol error: unbalanced quotes in request"));
        assert_parses_to(b"get \"k\"x\r\n", &[], Some("Protocol error: unbalanced quotes in request"));
    }

    /// The error messages of Redis 7.
    #[test]
    fn resp_parser_stops_at_a_protocol_error() {
        assert_parses_to(b"*x\r\n", &[], Some("Protocol error: invalid multibulk length"));
        assert_parses_to(b"*3000000000\r\n", &[], Some("Protocol error: invalid multibulk length"));
        assert_parses_to(b"*1\r\n!3\r\n", &[], Some("Protocol error: expected '$', got '!'"));
        assert_parses_to(b"*1\r\n$-1\r\n", &[], Some("Protocol error: invalid bulk length"));
        assert_parses_to(b"*1\r\n$999999999999\r\n", &[], Some("Protocol error: invalid bulk length"));
        let long = |first: &[u8]| [first, &vec![b'1'; LINE_BYTES_MAX]].concat();
        assert_parses_to(&long(b"a"), &[], Some("Protocol error: too big inline request"));
        assert_parses_to(&long(b"*"), &[], Some("Protocol error: too big mbulk count string"));
        assert_parses_to(&long(b"*1\r\n$"), &[], Some("Protocol error: too big bulk count string"));
    }

    #[test]
    fn resp_parser_limits_argument_count_and_size_before_auth() {
        let refused = |stream: &[u8]| parse_chunks([stream].into_iter(), true).1.map(|error| error.to_string());
        assert_eq!(refused(b"*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n"), None);
        let args = "Protocol error: unauthenticated multibulk length";
        assert_eq!(refused(b"*11\r\n").as_deref(), Some(args));
        let arg = "Protocol error: unauthenticated bulk length";
        assert_eq!(refused(b"*1\r\n$16385\r\n").as_deref(), Some(arg));
    }

    #[test]
    fn an_oversized_command_is_discarded_without_buffering() {
        let len = LIMITS.value_bytes_max + 1;
        let mut stream = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${len}\r\n").into_bytes();
        stream.extend(std::iter::repeat_n(b'v', len));
        stream.extend(b"\r\nPING\r\n");
        assert_eq!(parse_chunks(stream.chunks(60_000), false), (vec!["too large".into(), "PING".into()], None));
        // Many words take memory, however short they are.
        let args = LIMITS.command_args_max + 2;
        let stream = [format!("*{args}\r\n"), "$0\r\n\r\n".repeat(args), "PING\r\n".into()].concat();
        let found = parse_chunks(stream.as_bytes().chunks(60_000), false);
        assert_eq!(found, (vec!["too large".into(), "PING".into()], None));
    }

    #[test]
    fn resp_parsing_stops_at_the_memory_budget() {
        let inline = "a ".repeat(10_000) + "\n";
        for stream in [format!("*10000\r\n{}", "$0\r\n\r\n".repeat(10_000)), inline] {
            let (mut parser, mut input) = (RespParser::default(), BytesMut::from(&stream[..]));
            assert_eq!(parser.parse_next(&mut input, false, 5_000), Ok(None));
            assert!(parser.held_bytes() <= 5_000 && 5_000 < parser.command_memory_needed());
            let request = parser.parse_next(&mut input, false, 1 << 20);
            assert!(matches!(request, Ok(Some(RespRequest::Command(args))) if args.len() == 10_000));
        }
    }

    fn split_randomly<'a>(random: &mut impl RngExt, mut stream: &'a [u8]) -> Vec<&'a [u8]> {
        let mut pieces = Vec::new();
        while !stream.is_empty() {
            let (piece, rest) = stream.split_at(random.random_range(1..=stream.len()));
            pieces.push(piece);
            stream = rest;
        }
        pieces
    }

    #[test]
    fn any_input_parses_the_same_however_it_is_split() {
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
            let whole = parse_chunks([&stream[..]].into_iter(), needs_login);
            for _ in 0..3 {
                let pieces = split_randomly(&mut random, &stream);
                let found = parse_chunks(pieces.iter().copied(), needs_login);
                assert_eq!(found, whole, "{} as {pieces:?}", stream.escape_ascii());
            }
        }
    }

    #[test]
    fn encoded_arguments_round_trip_through_the_resp_parser() {
        let mut random = rand::rngs::StdRng::seed_from_u64(8);
        for _ in 0..300 {
            let (mut stream, mut written) = (Vec::new(), Vec::new());
            for _ in 0..random.random_range(1..6) {
                let args = (0..random.random_range(1..5)).map(|_| {
                    let most = [3, 40, 9_000][random.random_range(0..3)];
                    let len = random.random_range(0..most);
                    (0..len).map(|_| random.random()).collect::<Vec<u8>>()
                });
                let args: Vec<_> = args.collect();
                stream.extend(format!("*{}\r\n", args.len()).into_bytes());
                for arg in &args {
                    stream.extend(format!("${}\r\n", arg.len()).into_bytes());
                    stream.extend([&arg[..], b"\r\n"].concat());
                }
                let shown = args.iter().map(|arg| arg.escape_ascii().to_string());
                written.push(shown.collect::<Vec<_>>().join("|"));
            }
            let pieces = split_randomly(&mut random, &stream);
            assert_eq!(parse_chunks(pieces.into_iter(), false), (written, None));
        }
    }
}
