//! The text protocol of memcached: `set` and `get`.

use std::time::Duration;

use steadfast_cli::memcached_text::MemcachedTextReply;

use super::{
    EncodedLoadRequestTemplate, ExpectedLoadResponseKind, LoadRequestFailure, LoadResponseVerdict, MalformedResponse,
    ParsedResponse, http,
};
use crate::keys::{KEY_DIGITS, KEY_PREFIX, KeyDigits};

/// A longer TTL would be taken for a Unix time.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The user whose password is the cluster's token.
pub(super) const USER: &str = "default";

/// Returns the templates for a write and a read. A TTL is rounded up to seconds.
pub(super) fn set_and_get_templates(
    ttl: Option<Duration>,
    value: &[u8],
) -> (EncodedLoadRequestTemplate, EncodedLoadRequestTemplate) {
    let key = format!("{KEY_PREFIX}{}", "0".repeat(KEY_DIGITS));
    let ttl_s = ttl.map_or(0, |ttl| ttl.as_millis().div_ceil(1_000));
    let template = |line: String, data: &[&[u8]]| EncodedLoadRequestTemplate {
        key_offset: "set ".len() + KEY_PREFIX.len(),
        value_offset: line.len(),
        bytes: [line.into_bytes(), data.concat()].concat(),
    };
    let set = template(format!("set {key} 0 {ttl_s} {}\r\n", value.len()), &[value, b"\r\n"]);
    (set, template(format!("get {key}\r\n"), &[]))
}

pub(super) fn check_reply(
    bytes: &[u8],
    asked: ExpectedLoadResponseKind,
    is_value: impl Fn(&[u8], &KeyDigits) -> bool,
) -> Result<Option<ParsedResponse>, MalformedResponse> {
    let start = |length: usize| String::from_utf8_lossy(&bytes[..length.min(40)]);
    let parsed = MemcachedTextReply::parse(bytes);
    let parsed = parsed.map_err(|error| MalformedResponse(format!("{error}: {}", start(bytes.len()))))?;
    let Some((reply, total_bytes)) = parsed else { return Ok(None) };
    let verdict = match (reply, asked) {
        (MemcachedTextReply::Line(b"STORED"), ExpectedLoadResponseKind::Write | ExpectedLoadResponseKind::Greeting) => {
            LoadResponseVerdict::Correct
        }
        (MemcachedTextReply::Value(_, value), ExpectedLoadResponseKind::Read(key)) if is_value(value, &key) => {
            LoadResponseVerdict::Correct
        }
        (MemcachedTextReply::Value(_, value), ExpectedLoadResponseKind::Read(_)) => {
            LoadResponseVerdict::Failed(http::wrong_value_failure(value))
        }
        (MemcachedTextReply::Line(b"END"), ExpectedLoadResponseKind::Read(_)) => LoadResponseVerdict::Miss,
        (MemcachedTextReply::Line(line), _)
            if line.starts_with(b"SERVER_ERROR ") || line.starts_with(b"CLIENT_ERROR ") =>
        {
            let text = String::from_utf8_lossy(line);
            // Our errors have a code as their second word.
            let is_code = |word: &&str| word.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
            let kind = text.split(' ').take(2).take_while(is_code).collect::<Vec<_>>().join(" ");
            LoadResponseVerdict::Failed(LoadRequestFailure::new(kind, text))
        }
        _ => LoadResponseVerdict::Failed(LoadRequestFailure::new("an unexpected reply", start(total_bytes))),
    };
    Ok(Some(ParsedResponse { total_bytes, verdict, closes_connection: false }))
}
