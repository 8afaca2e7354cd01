//! A minimal HTTP/1.1 response parser, and the requests of our API.

use std::borrow::Cow;
use std::fmt::Write;
use std::time::Duration;

use steadfast_cli::api::problem::code;

use super::{Answer, Asked, Garbage, Template, Verdict, Wrong, line_end};
use crate::keys::{DIGITS, Digits, PREFIX};

/// Maximum bytes of the head of an answer.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// What reads are counted as that found something else.
pub(crate) const OTHER_VALUE: &str = "a value that differs from the one written";

/// An answer.
#[derive(Debug)]
pub(crate) struct Response<'a> {
    pub(crate) status: u16,
    pub(crate) body: Cow<'a, [u8]>,
    /// How many bytes it has in all.
    pub(crate) length: usize,
    /// It is the last one of its connection.
    pub(crate) closes: bool,
}

/// What a head says about its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Body {
    Bytes(usize),
    Chunked,
    Unknown,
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

/// Reads an answer of our own API.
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
    let Some((status, body, closes, at)) = response_head(bytes)? else { return Ok(None) };
    let rest = &bytes[at..];
    let (body, length) = match body {
        _ if matches!(status, 100..200 | 204 | 304) => (Cow::Borrowed(&rest[..0]), 0),
        Body::Bytes(length) => match rest.get(..length) {
            Some(body) => (Cow::Borrowed(body), length),
            None => return Ok(None),
        },
        Body::Chunked => match chunked(rest)? {
            Some((body, length)) => (Cow::Owned(body), length),
            None => return Ok(None),
        },
        Body::Unknown => {
            return Err(Garbage("a response without a length".to_owned()));
        }
    };
    Ok(Some(Response { status, body, length: at + length, closes }))
}

/// Reads the head: status, body, whether the connection closes, and where the head ends.
fn response_head(bytes: &[u8]) -> Result<Option<(u16, Body, bool, usize)>, Garbage> {
    const START: &[u8] = b"HTTP/1.";
    let no_http = || Garbage(format!("no HTTP: {}", String::from_utf8_lossy(start_of(bytes))));
    if !bytes.starts_with(&START[..START.len().min(bytes.len())]) {
        return Err(no_http());
    }
    let (mut at, mut status, mut body, mut closes) = (0, 0, Body::Unknown, false);
    while let Some(end) = line_end(&bytes[at..]) {
        let line = bytes[at..at + end].trim_ascii_end();
        if at == 0 {
            let digits = line.get(9..12).and_then(|digits| std::str::from_utf8(digits).ok());
            status = digits.and_then(|digits| digits.parse().ok()).ok_or_else(no_http)?;
            closes = line[7] == b'0';
        } else if line.is_empty() {
            return Ok(Some((status, body, closes, at + end + 1)));
        } else if matches!(line[0], b'c' | b'C' | b't' | b'T') {
            // No other header says anything about where the answer ends.
            if let Some(length) = value_of(line, b"content-length:") {
                let length = std::str::from_utf8(length).ok().and_then(|text| text.parse().ok());
                body = Body::Bytes(length.ok_or_else(no_http)?);
            } else if let Some(coding) = value_of(line, b"transfer-encoding:") {
                body = if coding.eq_ignore_ascii_case(b"chunked") {
                    Body::Chunked
                } else {
                    Body::Unknown
                };
            } else if let Some(option) = value_of(line, b"connection:") {
                closes = option.eq_ignore_ascii_case(b"close");
            }
        }
        at += end + 1;
    }
    if HEAD_BYTES_MAX < bytes.len() {
        return Err(Garbage("a response with oversized headers".to_owned()));
    }
    Ok(None)
}

fn value_of<'a>(line: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let (start, value) = line.split_at_checked(name.len())?;
    start.eq_ignore_ascii_case(name).then(|| value.trim_ascii())
}

fn start_of(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(40)]
}

/// Joins the chunks of a body. Returns it, and how many bytes it took.
fn chunked(bytes: &[u8]) -> Result<Option<(Vec<u8>, usize)>, Garbage> {
    let (mut body, mut at) = (Vec::new(), 0);
    loop {
        let Some(end) = line_end(&bytes[at..]) else { return Ok(None) };
        let line = bytes[at..at + end].split(|byte| *byte == b';').next().unwrap_or_default();
        let digits = std::str::from_utf8(line.trim_ascii()).ok();
        let length = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let length = length.ok_or_else(|| Garbage("a chunk without a length".to_owned()))? as usize;
        at += end + 1;
        if length == 0 {
            break;
        }
        // Each chunk has a line end behind it.
        let Some(chunk) = bytes.get(at..at + length + 2) else { return Ok(None) };
        body.extend_from_slice(&chunk[..length]);
        at += length + 2;
    }
    // Lines may follow; the last one is empty.
    while let Some(end) = line_end(&bytes[at..]) {
        let is_last = bytes[at..at + end].trim_ascii_end().is_empty();
        at += end + 1;
        if is_last {
            return Ok(Some((body, at)));
        }
    }
    Ok(None)
}
