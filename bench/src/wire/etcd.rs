//! The JSON gateway of etcd: keys and values in base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{Answer, Asked, Garbage, Template, Verdict, Wrong, http};
use crate::keys::{DIGITS, Digits, PREFIX};

/// A key's digits in base64. The prefix fills whole groups, so they encode independently.
const ENCODED: usize = 16;
const _: () = assert!(PREFIX.len().is_multiple_of(3) && DIGITS.div_ceil(3) * 4 == ENCODED);

pub(super) fn encode(bytes: &[u8]) -> Vec<u8> {
    STANDARD.encode(bytes).into_bytes()
}

/// Writes base64, and returns how long it is.
pub(super) fn encode_into(bytes: &[u8], out: &mut [u8; 16]) -> usize {
    STANDARD.encode_slice(bytes, out).expect("twelve bytes at most become sixteen")
}

/// Returns the digits of a key as they stand in a request.
pub(super) fn encoded(digits: &Digits) -> [u8; ENCODED] {
    let mut encoded = [0; ENCODED];
    encode_into(digits, &mut encoded);
    encoded
}

/// Returns what writes and what reads a key.
pub(super) fn requests(host: &str, token: Option<&str>, value: &[u8]) -> (Template, Template) {
    let prefix = STANDARD.encode(PREFIX);
    let request = |target: &str, rest: &[u8]| {
        let key = format!("{{\"key\":\"{prefix}{}\"", "0".repeat(ENCODED));
        let length = key.len() + rest.len() + 1;
        let head = http::head("POST", target, host, token, length);
        let key_at = head.len() + key.len() - 1 - ENCODED;
        let bytes = [head.as_bytes(), key.as_bytes(), rest, b"}"].concat();
        let value_at = head.len() + key.len() + VALUE.len();
        Template { bytes, key_at, value_at }
    };
    let stored = [VALUE, value, b"\""].concat();
    (request("/v3/kv/put", &stored), request("/v3/kv/range", &[]))
}

/// What stands between a key and its value in a request.
const VALUE: &[u8] = b",\"value\":\"";

pub(super) fn answer(
    bytes: &[u8],
    asked: Asked,
    is_value: impl Fn(&[u8], &Digits) -> bool,
) -> Result<Option<Answer>, Garbage> {
    let Some(response) = http::response(bytes)? else { return Ok(None) };
    let body = &*response.body;
    let verdict = if response.status != 200 {
        Verdict::Wrong(http::refused(&response))
    } else if !body.starts_with(b"{\"header\":") {
        let text = String::from_utf8_lossy(&body[..body.len().min(100)]);
        Verdict::Wrong(Wrong::new("not an etcd response", text))
    } else if let Asked::Read(key) = asked {
        match value_in(body) {
            Some(value) if is_value(value, &key) => Verdict::Right,
            Some(value) => Verdict::Wrong(http::unexpected(value)),
            None => Verdict::Absent,
        }
    } else {
        Verdict::Right
    };
    Ok(Some(Answer { length: response.length, verdict, closes: response.closes }))
}

/// Returns the value that was found, in base64.
fn value_in(body: &[u8]) -> Option<&[u8]> {
    let name = &VALUE[1..];
    let value = &body[body.windows(name.len()).position(|it| it == name)? + name.len()..];
    value.split(|byte| *byte == b'"').next()
}
