//! HTTP/1.1 responses, and the requests of our API.

use std::borrow::Cow;
use std::fmt::Write;
use std::mem::MaybeUninit;

use httparse::{ParserConfig, Status};
use steadfast_client::api::problem::code;

use super::{
    EncodedLoadRequestTemplate, ExpectedLoadResponseKind, LoadRequestFailure, LoadRequestOptions, LoadResponseVerdict,
    MalformedResponse, ParsedResponse,
};
use crate::keys::{KEY_DIGITS, KEY_PREFIX, KeyDigits, key_digits};

const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 100;

pub(crate) const WRONG_VALUE_KIND: &str = "a value that differs from the one written";

#[derive(Debug)]
pub(crate) struct RawHttpResponse<'a> {
    pub(crate) status: u16,
    pub(crate) body: Cow<'a, [u8]>,
    pub(crate) total_bytes: usize,
    pub(crate) closes_connection: bool,
}

/// `length`: the bytes of the body.
pub(crate) fn format_request_head(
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

/// Returns the templates for a write and a read.
pub(super) fn put_and_get_templates(
    host: &str,
    shape: &LoadRequestOptions,
    value: &[u8],
) -> (EncodedLoadRequestTemplate, EncodedLoadRequestTemplate) {
    let path = format!("/v1/kv/{KEY_PREFIX}{}", "0".repeat(KEY_DIGITS));
    let ttl = shape.ttl.map(|ttl| format!("?ttl={}ms", ttl.as_millis())).unwrap_or_default();
    let request = |method: &str, query: &str, value: &[u8]| {
        let mut head =
            format_request_head(method, &format!("{path}{query}"), host, shape.token.as_deref(), value.len());
        if method == "PUT" && shape.has_idempotency_keys {
            head.insert_str(head.len() - 2, &format!("Idempotency-Key: {}\r\n", "0".repeat(2 * KEY_DIGITS)));
        }
        let key_offset = method.len() + 1 + path.len() - KEY_DIGITS;
        let value_offset = head.len();
        EncodedLoadRequestTemplate { bytes: [head.as_bytes(), value].concat(), key_offset, value_offset }
    };
    (request("PUT", &ttl, value), request("GET", "", &[]))
}

/// Puts a random idempotency key into the head of a write, whose last header must be that key.
pub(super) fn randomize_idempotency_key(head: &mut [u8]) {
    let end = head.len() - "\r\n\r\n".len();
    head[end - 2 * KEY_DIGITS..end].copy_from_slice([(); 2].map(|()| key_digits(rand::random())).as_flattened());
}

pub(super) fn check_response(
    bytes: &[u8],
    asked: ExpectedLoadResponseKind,
    is_value: impl Fn(&[u8], &KeyDigits) -> bool,
) -> Result<Option<ParsedResponse>, MalformedResponse> {
    let Some(response) = parse_response(bytes)? else { return Ok(None) };
    let verdict = match (response.status, asked) {
        (200 | 201, ExpectedLoadResponseKind::Write) => LoadResponseVerdict::Correct,
        (200, ExpectedLoadResponseKind::Read(key)) if is_value(&response.body, &key) => LoadResponseVerdict::Correct,
        (200, ExpectedLoadResponseKind::Read(_)) => LoadResponseVerdict::Failed(wrong_value_failure(&response.body)),
        (404, ExpectedLoadResponseKind::Read(_)) if problem_code(&response.body) == code::KEY_NOT_FOUND => {
            LoadResponseVerdict::Miss
        }
        _ => LoadResponseVerdict::Failed(failure_from_status(&response)),
    };
    Ok(Some(ParsedResponse {
        total_bytes: response.total_bytes,
        verdict,
        closes_connection: response.closes_connection,
    }))
}

pub(super) fn wrong_value_failure(value: &[u8]) -> LoadRequestFailure {
    let text = String::from_utf8_lossy(&value[..value.len().min(40)]);
    LoadRequestFailure::new(WRONG_VALUE_KIND, format!("{} bytes: {text}", value.len()))
}

/// Empty if the body is not a problem document.
fn problem_code(body: &[u8]) -> String {
    let problem = serde_json::from_slice::<serde_json::Value>(body).unwrap_or_default();
    problem["code"].as_str().unwrap_or_default().to_owned()
}

/// The failure's kind is the status, plus the problem code if there is one.
pub(crate) fn failure_from_status(response: &RawHttpResponse<'_>) -> LoadRequestFailure {
    let problem = serde_json::from_slice::<serde_json::Value>(&response.body).unwrap_or_default();
    let text = |names: [&str; 3]| names.iter().find_map(|name| problem[name].as_str());
    let kind = format!("{} {}", response.status, text(["code", "", ""]).unwrap_or_default());
    let example = text(["detail", "message", "error"]).map_or_else(
        || String::from_utf8_lossy(&response.body[..response.body.len().min(100)]).into_owned(),
        str::to_owned,
    );
    LoadRequestFailure::new(kind.trim_end(), example)
}

/// Returns `None` if the first response is incomplete.
pub(crate) fn parse_response(bytes: &[u8]) -> Result<Option<RawHttpResponse<'_>>, MalformedResponse> {
    let no_http = || MalformedResponse(format!("no HTTP: {}", String::from_utf8_lossy(&bytes[..bytes.len().min(40)])));
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut []);
    let at = match ParserConfig::default().parse_response_with_uninit_headers(&mut head, bytes, &mut headers) {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) if bytes.len() <= HEAD_BYTES_MAX => return Ok(None),
        Ok(Status::Partial) => return Err(MalformedResponse("a response with oversized headers".to_owned())),
        Err(_) => return Err(no_http()),
    };
    let header = |name: &str| head.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name)).map(|it| it.value);
    let (status, rest) = (head.code.unwrap_or_default(), &bytes[at..]);
    let body = if matches!(status, 100..200 | 204 | 304) {
        Some((Cow::Borrowed(&rest[..0]), 0))
    } else if let Some(length) = header("content-length") {
        let length = str::from_utf8(length).ok().and_then(|text| text.parse::<usize>().ok());
        rest.get(..length.ok_or_else(no_http)?).map(|body| (Cow::Borrowed(body), body.len()))
    } else if header("transfer-encoding").is_some_and(|it| it.eq_ignore_ascii_case(b"chunked")) {
        decode_chunked_body(rest)?.map(|(body, length)| (Cow::Owned(body), length))
    } else {
        return Err(MalformedResponse("a response without a length".to_owned()));
    };
    let closes_connection =
        header("connection").map_or(head.version == Some(0), |it| it.eq_ignore_ascii_case(b"close"));
    Ok(body.map(|(body, length)| RawHttpResponse { status, body, total_bytes: at + length, closes_connection }))
}

/// Returns the body and the number of bytes consumed.
fn decode_chunked_body(bytes: &[u8]) -> Result<Option<(Vec<u8>, usize)>, MalformedResponse> {
    let garbage = || MalformedResponse("a malformed chunk".to_owned());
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
