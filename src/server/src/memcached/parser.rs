//! An incremental parser for requests, which may be split across reads anywhere.
//!
//! A connection's first byte says whether it is binary. Keys and values are slices of the read buffer. The value of a
//! refused request is discarded as it arrives, and a `get` is parsed a few keys at a time, so it may be of any length.

use bytes::{Buf, Bytes, BytesMut};

use super::request::{Format, KEY_BYTES_MAX, MemcachedCommand, MemcachedRequest, RequestHead, take_word, words};
use super::response::{BAD_FORMAT, MemcachedError};
use super::{binary, meta, text};
use crate::resp::RequestParser;

/// Longest line, other than that of a `get`.
const LINE_BYTES_MAX: usize = 8 << 10;
/// Memory that a request takes besides its value, on its way through a pipeline.
const REQUEST_OVERHEAD_BYTES: usize = 768;
/// Longest value before authentication.
const ANONYMOUS_VALUE_BYTES_MAX: usize = 16 << 10;
const LINE_TOO_LONG: MemcachedError = MemcachedError::Invalid("line too long");

/// The request whose error ends the connection.
type FatalRequest = Box<MemcachedRequest>;

#[derive(Debug)]
pub(super) struct MemcachedParser {
    value_bytes_max: usize,
    is_binary: Option<bool>,
    expected: Expected,
    memory_needed: usize,
    missing_bytes: usize,
}

#[derive(Debug)]
enum Expected {
    Request,
    /// So many bytes, with the line end that follows them.
    Value(MemcachedRequest, usize),
    Discarded(usize),
    Keys {
        request: MemcachedRequest,
        keys: Bytes,
        ends_line: bool,
    },
}

impl MemcachedParser {
    pub(super) fn new(value_bytes_max: usize) -> Self {
        Self { value_bytes_max, is_binary: None, expected: Expected::Request, memory_needed: 0, missing_bytes: 0 }
    }

    /// Returns the bytes that follow a value.
    fn value_end(&self) -> &'static [u8] {
        if self.is_binary == Some(true) { b"" } else { b"\r\n" }
    }

    /// Parses the start of a request, and says whether it ends its line.
    fn parse_head(&mut self, input: &mut BytesMut) -> Result<Option<(RequestHead, bool)>, FatalRequest> {
        let Some(first) = input.first() else { return Ok(None) };
        if *self.is_binary.get_or_insert(*first == binary::REQUEST_MAGIC) {
            return Ok(binary::parse(input).map(|head| (head, true)));
        }
        let Some((mut line, ends_line)) = take_line(input)? else { return Ok(None) };
        let name = take_word(&mut line).unwrap_or_default();
        match meta::command_by_name(&name)
            .map_or_else(|| text::parse(&name, line.clone()), |it| meta::parse(it, line.clone()))
        {
            head if ends_line || matches!(head, RequestHead::BeforeKeys(..)) => Ok(Some((head, ends_line))),
            _ => Err(MemcachedRequest::default().refused(LINE_TOO_LONG).into()),
        }
    }

    /// Expects a request's value. Returns the request if the value is to be discarded.
    fn expect_value(&mut self, mut request: MemcachedRequest, bytes: usize) -> Option<MemcachedRequest> {
        let with_end = bytes + self.value_end().len();
        if request.error.is_none() {
            if bytes <= self.value_bytes_max {
                self.expected = Expected::Value(request, with_end);
                return None;
            }
            request.refuse_value();
        }
        self.expected = Expected::Discarded(with_end);
        Some(request)
    }

    fn take_value(&self, mut request: MemcachedRequest, mut value: BytesMut) -> Result<MemcachedRequest, FatalRequest> {
        if !value.ends_with(self.value_end()) {
            return Err(request.refused(MemcachedError::Invalid("bad data chunk")).into());
        }
        value.truncate(value.len() - self.value_end().len());
        request.value = value.freeze();
        Ok(request)
    }

    /// Expects some keys of a `get`. Returns the request instead if it has an error: then only its line's end matters.
    fn expect_keys(&mut self, request: MemcachedRequest, keys: Bytes, ends_line: bool) -> Option<MemcachedRequest> {
        let is_long = words(&keys).any(|key| KEY_BYTES_MAX < key.len());
        let error = request.error.clone().or(is_long.then_some(BAD_FORMAT));
        let request = MemcachedRequest { error, ..request };
        let refused = request.error.is_some().then(|| request.clone());
        self.expected =
            Expected::Keys { request, keys: if refused.is_some() { Bytes::new() } else { keys }, ends_line };
        refused
    }
}

impl RequestParser for MemcachedParser {
    /// A request is boxed, since it is large and moves through several queues.
    type Request = Box<MemcachedRequest>;
    type Error = FatalRequest;

    fn parse_next(
        &mut self,
        input: &mut BytesMut,
        needs_login: bool,
        room_bytes: usize,
    ) -> Result<Option<Self::Request>, FatalRequest> {
        loop {
            let value_bytes = if let Expected::Value(_, bytes) = self.expected { bytes } else { 0 };
            let has_work = !input.is_empty() || matches!(self.expected, Expected::Value(..) | Expected::Keys { .. });
            self.memory_needed = if has_work { REQUEST_OVERHEAD_BYTES + value_bytes } else { 0 };
            self.missing_bytes = value_bytes.saturating_sub(input.len());
            if !has_work || room_bytes < self.memory_needed || 0 < self.missing_bytes {
                return Ok(None);
            }
            let parsed = match &mut self.expected {
                Expected::Request => match self.parse_head(input)? {
                    None => return Ok(None),
                    Some((RequestHead::Whole(request), _)) => Some(request),
                    Some((RequestHead::Fatal(request), _)) => return Err(request.into()),
                    Some((RequestHead::BeforeValue(request, bytes), _)) => {
                        if needs_login && ANONYMOUS_VALUE_BYTES_MAX < bytes {
                            return Err(request.refused(MemcachedError::Unauthenticated).into());
                        }
                        self.expect_value(request, bytes)
                    }
                    Some((RequestHead::BeforeKeys(request, keys), ends_line)) => {
                        self.expect_keys(request, keys, ends_line)
                    }
                },
                Expected::Value(request, _) => {
                    let request = std::mem::take(request);
                    self.expected = Expected::Request;
                    Some(self.take_value(request, input.split_to(value_bytes))?)
                }
                Expected::Discarded(left) => {
                    let bytes = input.len().min(*left);
                    input.advance(bytes);
                    self.expected = if bytes == *left { Expected::Request } else { Expected::Discarded(*left - bytes) };
                    None
                }
                Expected::Keys { request, keys, ends_line } => match take_word(keys) {
                    Some(key) if *ends_line && keys.is_empty() => {
                        let last = MemcachedRequest { key, has_more: false, ..std::mem::take(request) };
                        self.expected = Expected::Request;
                        Some(last)
                    }
                    Some(key) => Some(MemcachedRequest { key, ..request.clone() }),
                    None if *ends_line => {
                        self.expected = Expected::Request;
                        Some(MemcachedRequest::new(MemcachedCommand::Noop, Format::Text))
                    }
                    None => {
                        let Some((keys, ends_line)) = take_line(input)? else { return Ok(None) };
                        let request = std::mem::take(request);
                        self.expect_keys(request, keys, ends_line)
                    }
                },
            };
            if let Some(request) = parsed {
                return Ok(Some(request.into()));
            }
        }
    }

    fn browser_error() -> FatalRequest {
        MemcachedRequest::default().refused(MemcachedError::UnknownCommand).into()
    }

    fn request_memory_bytes(request: &Self::Request) -> usize {
        let flags_bytes = if let Format::Meta { flags } = &request.format { flags.len() } else { 0 };
        REQUEST_OVERHEAD_BYTES + request.value.len() + flags_bytes
    }

    fn command_memory_needed(&self) -> usize {
        self.memory_needed
    }

    fn missing_bytes(&self) -> usize {
        self.missing_bytes
    }
}

/// Takes a line without its end, or the first whole words of a long line. Says whether the line has ended.
fn take_line(input: &mut BytesMut) -> Result<Option<(Bytes, bool)>, FatalRequest> {
    let start = &input[..input.len().min(LINE_BYTES_MAX)];
    if let Some(end) = start.iter().position(|byte| *byte == b'\n') {
        let mut line = input.split_to(end + 1);
        line.truncate(end - usize::from(line.ends_with(b"\r\n")));
        return Ok(Some((line.freeze(), true)));
    }
    match start.iter().rposition(|byte| *byte == b' ') {
        _ if start.len() < LINE_BYTES_MAX => Ok(None),
        Some(space) => Ok(Some((input.split_to(space + 1).freeze(), false))),
        None => Err(MemcachedRequest::default().refused(LINE_TOO_LONG).into()),
    }
}
