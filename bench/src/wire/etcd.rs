//! The JSON gateway of etcd: keys and values in base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{
    EncodedLoadRequestTemplate, ExpectedLoadResponseKind, LoadRequestFailure, LoadResponseVerdict, MalformedResponse,
    ParsedResponse, http,
};
use crate::keys::{KEY_DIGITS, KEY_PREFIX, KeyDigits};

/// A key's digits in base64. The prefix fills whole groups, so they encode independently.
const ENCODED_DIGITS_BYTES: usize = 16;
const _: () = assert!(KEY_PREFIX.len().is_multiple_of(3) && KEY_DIGITS.div_ceil(3) * 4 == ENCODED_DIGITS_BYTES);

pub(super) fn base64_encode(bytes: &[u8]) -> Vec<u8> {
    STANDARD.encode(bytes).into_bytes()
}

/// Returns the encoded length.
pub(super) fn base64_encode_into(bytes: &[u8], out: &mut [u8; 16]) -> usize {
    STANDARD.encode_slice(bytes, out).expect("twelve bytes at most become sixteen")
}

pub(super) fn base64_key_digits(digits: &KeyDigits) -> [u8; ENCODED_DIGITS_BYTES] {
    let mut encoded = [0; ENCODED_DIGITS_BYTES];
    base64_encode_into(digits, &mut encoded);
    encoded
}

/// Returns the templates for a write and a read.
pub(super) fn put_and_get_templates(
    host: &str,
    token: Option<&str>,
    value: &[u8],
) -> (EncodedLoadRequestTemplate, EncodedLoadRequestTemplate) {
    let prefix = STANDARD.encode(KEY_PREFIX);
    let request = |target: &str, rest: &[u8]| {
        let key = format!("{{\"key\":\"{prefix}{}\"", "0".repeat(ENCODED_DIGITS_BYTES));
        let length = key.len() + rest.len() + 1;
        let head = http::format_request_head("POST", target, host, token, length);
        let key_offset = head.len() + key.len() - 1 - ENCODED_DIGITS_BYTES;
        let bytes = [head.as_bytes(), key.as_bytes(), rest, b"}"].concat();
        let value_offset = head.len() + key.len() + VALUE_SEPARATOR.len();
        EncodedLoadRequestTemplate { bytes, key_offset, value_offset }
    };
    let stored = [VALUE_SEPARATOR, value, b"\""].concat();
    (request("/v3/kv/put", &stored), request("/v3/kv/range", &[]))
}

/// What stands between a key and its value in a request.
const VALUE_SEPARATOR: &[u8] = b",\"value\":\"";

pub(super) fn check_response(
    bytes: &[u8],
    asked: ExpectedLoadResponseKind,
    is_value: impl Fn(&[u8], &KeyDigits) -> bool,
) -> Result<Option<ParsedResponse>, MalformedResponse> {
    let Some(response) = http::parse_response(bytes)? else { return Ok(None) };
    let body = &*response.body;
    let verdict = if response.status != 200 {
        LoadResponseVerdict::Failed(http::failure_from_status(&response))
    } else if !body.starts_with(b"{\"header\":") {
        let text = String::from_utf8_lossy(&body[..body.len().min(100)]);
        LoadResponseVerdict::Failed(LoadRequestFailure::new("not an etcd response", text))
    } else if let ExpectedLoadResponseKind::Read(key) = asked {
        match extract_base64_value(body) {
            Some(value) if is_value(value, &key) => LoadResponseVerdict::Correct,
            Some(value) => LoadResponseVerdict::Failed(http::wrong_value_failure(value)),
            None => LoadResponseVerdict::Miss,
        }
    } else {
        LoadResponseVerdict::Correct
    };
    Ok(Some(ParsedResponse {
        total_bytes: response.total_bytes,
        verdict,
        closes_connection: response.closes_connection,
    }))
}

fn extract_base64_value(body: &[u8]) -> Option<&[u8]> {
    let name = &VALUE_SEPARATOR[1..];
    let value = &body[body.windows(name.len()).position(|it| it == name)? + name.len()..];
    value.split(|byte| *byte == b'"').next()
}
