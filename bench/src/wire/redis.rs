//! The Redis protocol: requests, and any reply.

use std::time::Duration;

use super::{
    EncodedLoadRequestTemplate, ExpectedLoadResponseKind, LoadRequestCodec, LoadRequestFailure, LoadResponseVerdict,
    MalformedResponse, ParsedResponse, http,
};
use crate::keys::{KEY_DIGITS, KEY_PREFIX};

/// How deep lists in lists may go. Those of `CLUSTER SLOTS` have three levels.
const NESTING_DEPTH_MAX: u8 = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BorrowedRedisReply<'a> {
    Simple(&'a [u8]),
    Error(&'a [u8]),
    Integer(i64),
    /// `$5 ...`, or nil.
    Bulk(Option<&'a [u8]>),
    Array(Vec<Self>),
}

pub(crate) fn encode_command(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

pub(super) fn encode_auth(password: &str) -> Vec<u8> {
    encode_command(&[b"AUTH", password.as_bytes()])
}

pub(super) fn encode_wait(replicas: u32, timeout: Duration) -> Vec<u8> {
    let (replicas, ms) = (replicas.to_string(), timeout.as_millis().to_string());
    encode_command(&[b"WAIT", replicas.as_bytes(), ms.as_bytes()])
}

/// Returns the templates for a write and a read.
pub(super) fn set_and_get_templates(
    ttl: Option<Duration>,
    value: &[u8],
) -> (EncodedLoadRequestTemplate, EncodedLoadRequestTemplate) {
    let key = format!("{KEY_PREFIX}{}", "0".repeat(KEY_DIGITS));
    let ttl = ttl.map(|ttl| ttl.as_millis().to_string());
    let args: [&[u8]; 2] = [b"PX", ttl.as_deref().unwrap_or_default().as_bytes()];
    let args = if ttl.is_some() { &args[..] } else { &[] };
    let template = |name: &[u8], rest: &[&[u8]]| {
        let before = encode_command(&[name, key.as_bytes()]).len();
        let bytes = encode_command(&[&[name, key.as_bytes()][..], rest].concat());
        let length = rest.first().map_or(0, |value| format!("${}\r\n", value.len()).len());
        EncodedLoadRequestTemplate { bytes, key_offset: before - 2 - KEY_DIGITS, value_offset: before + length }
    };
    (template(b"SET", &[&[value][..], args].concat()), template(b"GET", &[]))
}

/// Substitutes a key for `KEY`, and `value` for `VALUE` or a number for `NUMBER`. Each command has keys of its own, in the
/// slots of the usual ones.
pub(super) fn command_template(args: &[&str], value: &[u8]) -> EncodedLoadRequestTemplate {
    let zeros = "0".repeat(KEY_DIGITS);
    let key = format!("{}:{{{KEY_PREFIX}{zeros}}}", args[0]);
    let filled = args.iter().map(|arg| match *arg {
        "KEY" => key.as_bytes(),
        "VALUE" => value,
        "NUMBER" => zeros.as_bytes(),
        arg => arg.as_bytes(),
    });
    let filled: Vec<_> = filled.collect();
    let bytes = encode_command(&filled);
    let start = |name| {
        let at = args.iter().position(|it| *it == name)?;
        let behind: usize =
            filled[at + 1..].iter().map(|arg| format!("${}\r\n", arg.len()).len() + arg.len() + 2).sum();
        Some(bytes.len() - behind - 2 - filled[at].len())
    };
    let key_offset = start("KEY").expect("it names a key") + key.len() - 1 - KEY_DIGITS;
    let value_offset = start("VALUE").or(start("NUMBER")).unwrap_or(bytes.len());
    EncodedLoadRequestTemplate { bytes, key_offset, value_offset }
}

pub(super) fn check_reply(
    bytes: &[u8],
    asked: ExpectedLoadResponseKind,
    wire: &LoadRequestCodec,
) -> Result<Option<ParsedResponse>, MalformedResponse> {
    let replicas = wire.replicas;
    let Some((reply, total_bytes)) = parse_reply(bytes, 0)? else { return Ok(None) };
    let verdict = match (reply, asked) {
        (BorrowedRedisReply::Simple(b"OK"), ExpectedLoadResponseKind::Write | ExpectedLoadResponseKind::Greeting) => {
            LoadResponseVerdict::Correct
        }
        (BorrowedRedisReply::Integer(_), ExpectedLoadResponseKind::Write) if wire.has_command => {
            LoadResponseVerdict::Correct
        }
        (BorrowedRedisReply::Bulk(Some(value)), ExpectedLoadResponseKind::Read(key))
            if wire.value.is_expected_value_for_key(value, &key) =>
        {
            LoadResponseVerdict::Correct
        }
        (BorrowedRedisReply::Bulk(Some(value)), ExpectedLoadResponseKind::Read(_)) => {
            LoadResponseVerdict::Failed(http::wrong_value_failure(value))
        }
        (BorrowedRedisReply::Bulk(None), ExpectedLoadResponseKind::Read(_)) => LoadResponseVerdict::Miss,
        (BorrowedRedisReply::Integer(have), ExpectedLoadResponseKind::Wait) => {
            if u64::try_from(have).is_ok_and(|have| replicas <= have) {
                LoadResponseVerdict::Correct
            } else {
                let have = format!("{have} of {replicas} acknowledged in time");
                LoadResponseVerdict::Failed(LoadRequestFailure::new("too few replicas", have))
            }
        }
        (BorrowedRedisReply::Error(text), _) => {
            let text = String::from_utf8_lossy(text).into_owned();
            let kind = text.split(' ').next().unwrap_or_default().to_owned();
            LoadResponseVerdict::Failed(LoadRequestFailure::new(kind, text))
        }
        _ => {
            let text = String::from_utf8_lossy(&bytes[..total_bytes.min(40)]);
            LoadResponseVerdict::Failed(LoadRequestFailure::new("an unexpected reply", text))
        }
    };
    Ok(Some(ParsedResponse { total_bytes, verdict, closes_connection: false }))
}

/// Returns the first reply and its length, or `None` if it is incomplete.
pub(crate) fn parse_reply(
    bytes: &[u8],
    depth: u8,
) -> Result<Option<(BorrowedRedisReply<'_>, usize)>, MalformedResponse> {
    let garbage = || {
        let start = String::from_utf8_lossy(&bytes[..bytes.len().min(40)]);
        MalformedResponse(format!("not the Redis protocol: {start}"))
    };
    let Some(kind) = bytes.first() else { return Ok(None) };
    if !b"+-:$*_".contains(kind) || NESTING_DEPTH_MAX < depth {
        return Err(garbage());
    }
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let (line, mut at) = (bytes[1..end].trim_ascii_end(), end + 1);
    let number = || std::str::from_utf8(line).ok().and_then(|it| it.parse::<i64>().ok());
    let reply = match kind {
        b'+' => BorrowedRedisReply::Simple(line),
        b'-' => BorrowedRedisReply::Error(line),
        b'_' => BorrowedRedisReply::Bulk(None),
        b':' => BorrowedRedisReply::Integer(number().ok_or_else(garbage)?),
        b'$' => match usize::try_from(number().ok_or_else(garbage)?) {
            Err(_) => BorrowedRedisReply::Bulk(None),
            Ok(length) => {
                let whole = at.checked_add(length).and_then(|end| end.checked_add(2));
                let Some(value) = bytes.get(at..whole.ok_or_else(garbage)?) else {
                    return Ok(None);
                };
                at += length + 2;
                BorrowedRedisReply::Bulk(Some(&value[..length]))
            }
        },
        _ => {
            let mut list = Vec::new();
            for _ in 0..number().ok_or_else(garbage)? {
                let Some((item, length)) = parse_reply(&bytes[at..], depth + 1)? else {
                    return Ok(None);
                };
                list.push(item);
                at += length;
            }
            BorrowedRedisReply::Array(list)
        }
    };
    Ok(Some((reply, at)))
}
