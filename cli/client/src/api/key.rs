//! Keys in URLs.
//!
//! ```text
//!   cart/42      ->  /v1/kv/cart/42
//!   a b\xff      ->  /v1/kv/a%20b%FF
//!   a/../b  a//b ->  /v1/kv?key64=YS8uLi9i      proxies and browsers would rewrite the path
//! ```

use std::borrow::Cow;

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

/// The base64url alphabet: written without padding, read with or without.
const BASE64URL: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_encode_padding(false).with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// What a path cannot hold as it is.
pub(super) const PATH_ESCAPE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

/// Where the keys are.
pub const PATH: &str = "/v1/kv";

/// Returns the path, and the query if it needs one, of `key`.
pub fn target(key: &[u8]) -> String {
    target_at(PATH, key)
}

/// Returns the path, and the query if it needs one, of `key` under another route, such as `/v1/incr`.
pub fn target_at(path: &str, key: &[u8]) -> String {
    if needs_key64(key) {
        format!("{path}?key64={}", to_key64(key))
    } else {
        format!("{path}/{}", percent_encoding::percent_encode(key, PATH_ESCAPE_SET))
    }
}

/// Returns whether `key` has an empty, `.` or `..` segment, which no path carries reliably.
#[inline]
pub fn needs_key64(key: &[u8]) -> bool {
    key.split(|&byte| byte == b'/').any(|segment| matches!(segment, b"" | b"." | b".."))
}

/// Returns the base64url of `bytes`, without padding.
pub fn to_key64(bytes: &[u8]) -> String {
    BASE64URL.encode(bytes)
}

/// Reads what [`to_key64`] wrote.
pub fn from_key64(text: &[u8]) -> Option<Vec<u8>> {
    BASE64URL.decode(text).ok()
}

/// Undoes percent-encoding, once. `None`: some `%` is not followed by two hexadecimal digits.
#[inline]
pub fn percent_decode(raw: &str) -> Option<Cow<'_, [u8]>> {
    let bytes = raw.as_bytes();
    let escapes_well =
        |at: usize| matches!(bytes.get(at + 1..at + 3), Some(hex) if hex.iter().all(u8::is_ascii_hexdigit));
    let well = (0..bytes.len()).filter(|&at| bytes[at] == b'%').all(escapes_well);
    well.then(|| percent_encoding::percent_decode(bytes).into())
}

/// Returns `bytes` as people and JSON see them: text where it is text, else base64url. Text over 1 MiB is base64url
/// too if escapes could make it longer than that.
pub fn shown(bytes: &[u8]) -> Shown {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.len() <= 1 << 20 || escape_bytes_max(text) <= text.len() / 3 => Shown::Text(text.to_owned()),
        Ok(_) | Err(_) => Shown::Base64(to_key64(bytes)),
    }
}

/// Returns by how much a text can grow in a line of JSON.
fn escape_bytes_max(text: &str) -> usize {
    let added = |char: char| match char {
        '"' | '\\' | '\n' | '\r' | '\t' => 1,
        _ if char.is_control() || matches!(char, '\u{2028}' | '\u{2029}') => 5,
        _ => 0,
    };
    text.chars().map(added).sum()
}

/// Bytes, fit for JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    /// The bytes are UTF-8.
    Text(String),
    /// The base64url of bytes that are not shown as text.
    Base64(String),
}

/// Returns the bytes of a field that a request gives either as text, or in base64url as `{name}64`.
pub fn parse_text_or_base64(text: Option<String>, base64: Option<String>, name: &str) -> Result<Bytes, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => {
            let bytes = from_key64(base64.as_bytes());
            bytes.map(Bytes::from).ok_or_else(|| format!("{name}64 is not base64url"))
        }
        (None, None) => Err(format!("{name} is missing")),
        (Some(_), Some(_)) => Err(format!("{name} and {name}64 contradict each other")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_key_target(key: &[u8], expected: &str) {
        assert_eq!(target(key), expected);
        let decoded = match expected.strip_prefix("/v1/kv?key64=") {
            Some(text) => from_key64(text.as_bytes()).expect("our own base64"),
            None => percent_decode(&expected["/v1/kv/".len()..]).expect("our own").into_owned(),
        };
        assert_eq!(decoded, key);
    }

    #[test]
    fn keys_round_trip_through_url_path_encoding() {
        assert_key_target(b"cart/42", "/v1/kv/cart/42");
        assert_key_target(b"a b\xff?#%", "/v1/kv/a%20b%FF%3F%23%25");
        assert_key_target(b".hidden/..x", "/v1/kv/.hidden/..x");
        assert_key_target(b"a/../b", "/v1/kv?key64=YS8uLi9i");
        assert_key_target(b".", "/v1/kv?key64=Lg");
        assert_key_target(b"/a", "/v1/kv?key64=L2E");
        assert_key_target(b"a/", "/v1/kv?key64=YS8");
        assert_key_target(b"a//b", "/v1/kv?key64=YS8vYg");
    }

    #[test]
    fn malformed_percent_escapes_in_keys_are_refused() {
        for raw in ["%", "a%2", "%zz", "%2g", "a%", "%%20", "%+1"] {
            assert_eq!(percent_decode(raw), None, "{raw}");
        }
        assert_eq!(percent_decode("%2525").as_deref(), Some(b"%25".as_slice()), "only once");
        assert_eq!(percent_decode("a+b").as_deref(), Some(b"a+b".as_slice()), "plus is a plus");
    }

    #[test]
    fn base64_is_read_with_or_without_padding() {
        assert_eq!(from_key64(b"Lg=="), from_key64(b"Lg"));
        assert_eq!(from_key64(b"a+b/"), None, "not the URL-safe alphabet");
    }
}
