//! Parsers of argument values.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use steadfast_client::api::units::parse_ms;

use super::error::CliError;

pub(super) fn parse_key(key: OsString) -> Result<Vec<u8>, CliError> {
    if key.is_empty() {
        let what = "the key is empty; a key has 1 to 1024 bytes";
        return Err(CliError::usage(what, "give a key, such as greeting"));
    }
    Ok(key.into_vec())
}

pub(super) fn parse_timeout(text: &str) -> Result<Duration, String> {
    parse_duration_up_to(text, "a timeout", "30s")
}

/// Parses a wait of at most 24 hours. Anything longer should be reported as no progress.
pub(super) fn parse_wait_duration(text: &str) -> Result<Duration, String> {
    parse_duration_up_to(text, "a wait", "24h")
}

pub(super) fn parse_ttl(text: &str) -> Result<Duration, String> {
    parse_positive_ms(text, "a time to live").map(Duration::from_millis)
}

pub(super) fn parse_session_ttl(text: &str) -> Result<Duration, String> {
    let ttl = parse_duration_up_to(text, "a session's TTL", "24h")?;
    (Duration::from_secs(2) <= ttl).then_some(ttl).ok_or_else(|| "a session's TTL must be at least 2s".to_owned())
}

pub(super) fn parse_staleness_ms(text: &str) -> Result<u64, String> {
    parse_positive_ms(text, "--max-staleness")
}

fn parse_duration_up_to(text: &str, what: &str, max: &str) -> Result<Duration, String> {
    match parse_positive_ms(text, what)? {
        ms if parse_positive_ms(max, what)? < ms => Err(format!("{what} must be at most {max}")),
        ms => Ok(Duration::from_millis(ms)),
    }
}

fn parse_positive_ms(text: &str, what: &str) -> Result<u64, String> {
    match parse_ms(text).map_err(|error| error.to_string())? {
        0 => Err(format!("{what} must be at least 1ms")),
        ms => Ok(ms),
    }
}

/// Reads an ETag, with or without the quotes that shells eat.
pub(super) fn parse_etag(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    if bare.is_empty() || !bare.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err("an ETag is what put and get --meta print, such as 7".to_owned());
    }
    Ok(format!("\"{bare}\""))
}

pub(super) fn parse_shard_id(text: &str) -> Result<u32, String> {
    parse_id_with_optional_letter(text, 's').ok_or_else(|| "a shard is a number, such as 1 or s1".to_owned())
}

pub(super) fn parse_node_id(text: &str) -> Result<u32, String> {
    parse_id_with_optional_letter(text, 'n').ok_or_else(|| "a node is a number, such as 2 or n2".to_owned())
}

/// Reads a number, with or without the letter that tables print before it.
fn parse_id_with_optional_letter(text: &str, letter: char) -> Option<u32> {
    let digits = text.strip_prefix(letter).unwrap_or(text);
    digits.parse().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_and_node_ids_accept_a_letter_prefix() {
        assert_eq!((parse_shard_id("1"), parse_shard_id("s1")), (Ok(1), Ok(1)));
        assert_eq!((parse_node_id("2"), parse_node_id("n2")), (Ok(2), Ok(2)));
        for bad in ["", "s", "n1", "ss1", "-1", "+1", "1.0", "0x1", "4294967296", "\u{661}"] {
            assert!(parse_shard_id(bad).is_err(), "{bad}");
        }
        assert!(parse_node_id("s2").is_err());
    }
}
