//! HTTP/1.1 responses, and the requests of our API.

use std::borrow::Cow;
use std::fmt::Write;
use std::mem::MaybeUninit;
use std::time::Duration;

use httparse::{ParserConfig, Status};
use steadfast_cli::api::problem::code;

use super::{Answer, Asked, Garbage, Template, Verdict, Wrong};
use crate::keys::{DIGITS, Digits, PREFIX};

const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 100;

/// What reads are counted as that found something else.
pub(crate) const OTHER_VALUE: &str = "a value that differs from the one written";

#[derive(Debug)]
pub(crate) struct Response<'a> {
    pub(crate) status: u16,
    pub(crate) body: Cow<'a, [u8]>,
    /// How many bytes it has in all.
    pub(crate) length: usize,
    /// It is the last one of its connection.
    pub(crate) closes: bool,
}

/// Returns a request without its body, which has `length` bytes.
pub(crate) fn head(
    method: &str,
    target: &str,
    host: &str,
    token: Option<&str>,
    length: usize,
) -> String {
    let mut head = format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n");
    if let Some(token) = token {
        write!(head, "Authorization: Bearer {token}\r\n").expect("a string takes all");
    }
    if method != "GET" {
        write!(head, "Content-Length: {length}\r\n").expect("a string takes all");
    }
    head + "\r\n"
}

/// Returns what writes and what reads a key.
pub(super) fn requests(
    host: &str,
    token: Option<&str>,
    ttl: Option<Duration>,
    value: &[u8],
) -> (Template, Template) {
    let path = format!("/v1/kv/{PREFIX}{}", "0".repeat(DIGITS));
    let ttl = ttl.map(|ttl| format!("?ttl={}ms", ttl.as_millis())).unwrap_or_default();
    let request = |method: &str, query: &str, value: &[u8]| {
        let head = head(method, &format!("{path}{query}"), host, token, value.len());
        let key_at = method.len() + 1 + path.len() - DIGITS;
        let value_at = head.len();
        Template { bytes: [head.as_bytes(), value].concat(), key_at, value_at }
    };
    (request("PUT", &ttl, value), request("GET", "", &[]))
}

pub(super) fn answer(
    bytes: &[u8],
    asked: Asked,
    is_value: impl Fn(&[u8], &Digits) -> bool,
) -> Result<Option<Answer>, Garbage> {
    let Some(response) = response(bytes)? else { return Ok(None) };
    let verdict = match (response.status, asked) {
        (200 | 201, Asked::Write) => Verdict::Right,
        (200, Asked::Read(key)) if is_value(&response.body, &key) => Verdict::Right,
        (200, Asked::Read(_)) => Verdict::Wrong(unexpected(&response.body)),
        (404, Asked::Read(_)) if code_of(&response.body) == code::KEY_NOT_FOUND => Verdict::Absent,
        _ => Verdict::Wrong(refused(&response)),
    };
    Ok(Some(Answer { length: response.length, verdict, closes: response.closes }))
}

/// Returns what a value is called that is not the one that was written.
pub(super) fn unexpected(value: &[u8]) -> Wrong {
    let text = String::from_utf8_lossy(&value[..value.len().min(40)]);
    Wrong::new(OTHER_VALUE, format!("{} bytes: {text}", value.len()))
}

/// Returns the code of a problem; nothing if it is none.
fn code_of(body: &[u8]) -> String {
    let problem = serde_json::from_slice::<serde_json::Value>(body).unwrap_or_default();
    problem["code"].as_str().unwrap_or_default().to_owned()
}

/// Returns what a refusal is counted as: its status, and the code if it is a problem of ours.
pub(super) fn refused(response: &Response<'_>) -> Wrong {
    let problem = serde_json::from_slice::<serde_json::Value>(&response.body).unwrap_or_default();
    let text = |names: [&str; 3]| names.iter().find_map(|name| problem[name].as_str());
    let kind = format!("{} {}", response.status, text(["code", "", ""]).unwrap_or_default());
    let example = text(["detail", "message", "error"]).map_or_else(
        || String::from_utf8_lossy(&response.body[..response.body.len().min(100)]).into_owned(),
        str::to_owned,
    );
    Wrong::new(kind.trim_end(), example)
}

/// Reads the first answer among `bytes`. `None`: it is not whole yet.
pub(crate) fn response(bytes: &[u8]) -> Result<Option<Response<'_>>, Garbage> {
    let no_http =
        || Garbage(format!("no HTTP: {}", String::from_utf8_lossy(&bytes[..bytes.len().min(40)])));
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut []);
    let at = match ParserConfig::default().parse_response_with_uninit_headers(
        &mut head,
        bytes,
        &mut headers,
    ) {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) if bytes.len() <= HEAD_BYTES_MAX => return Ok(None),
        Ok(Status::Partial) => return Err(Garbage("a response with oversized headers".to_owned())),
        Err(_) => return Err(no_http()),
    };
    let header = |name: &str| {
        head.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name)).map(|it| it.value)
    };
    let (status, rest) = (head.code.unwrap_or_default(), &bytes[at..]);
    let body = if matches!(status, 100..200 | 204 | 304) {
        Some((Cow::Borrowed(&rest[..0]), 0))
    } else if let Some(length) = header("content-length") {
        let length = str::from_utf8(length).ok().and_then(|text| text.parse::<usize>().ok());
        rest.get(..length.ok_or_else(no_http)?).map(|body| (Cow::Borrowed(body), body.len()))
    } else if header("transfer-encoding").is_some_and(|it| it.eq_ignore_ascii_case(b"chunked")) {
        chunked(rest)?.map(|(body, length)| (Cow::Owned(body), length))
    } else {
        return Err(Garbage("a response without a length".to_owned()));
    };
    let closes = header("connection")
        .map_or(head.version == Some(0), |it| it.eq_ignore_ascii_case(b"close"));
    Ok(body.map(|(body, length)| Response { status, body, length: at + length, closes }))
}

/// Joins the chunks of a body. Returns it, and how many bytes it took.
fn chunked(bytes: &[u8]) -> Result<Option<(Vec<u8>, usize)>, Garbage> {
    let garbage = || Garbage("a malformed chunk".to_owned());
    let (mut body, mut at) = (Vec::new(), 0);
    loop {
        let size = httparse::parse_chunk_size(&bytes[at..]).ok().ok_or_else(garbage)?;
        let Status::Complete((line, length)) = size else { return Ok(None) };
        let length = u32::try_from(length).ok().ok_or_else(garbage)? as usize;
        at += line;
        if length == 0 {
            break;
        }
        // Each chunk has a line end behind it.
        let Some(chunk) = bytes.get(at..at + length + 2) else { return Ok(None) };
        body.extend_from_slice(&chunk[..length]);
        at += length + 2;
    }
    match httparse::parse_headers(&bytes[at..], &mut [httparse::EMPTY_HEADER; 8]) {
        Ok(Status::Complete((trailers, _))) => Ok(Some((body, at + trailers))),
        Ok(Status::Partial) => Ok(None),
        Err(_) => Err(garbage()),
    }
}
