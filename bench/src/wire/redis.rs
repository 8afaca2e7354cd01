//! The Redis protocol: requests, and any reply.

use std::time::Duration;

use super::{Answer, Asked, Garbage, Template, Verdict, Wire, Wrong, http};
use crate::keys::{DIGITS, PREFIX};

/// How deep lists in lists may go. Those of `CLUSTER SLOTS` have three levels.
const DEPTH_MAX: u8 = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply<'a> {
    Simple(&'a [u8]),
    Error(&'a [u8]),
    Number(i64),
    /// `$5 ...`, or that there is none.
    Bulk(Option<&'a [u8]>),
    List(Vec<Self>),
}

pub(crate) fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

pub(super) fn auth(password: &str) -> Vec<u8> {
    command(&[b"AUTH", password.as_bytes()])
}

pub(super) fn wait(replicas: u32, timeout: Duration) -> Vec<u8> {
    let (replicas, ms) = (replicas.to_string(), timeout.as_millis().to_string());
    command(&[b"WAIT", replicas.as_bytes(), ms.as_bytes()])
}

/// Returns what writes and what reads a key.
pub(super) fn requests(ttl: Option<Duration>, value: &[u8]) -> (Template, Template) {
    let key = format!("{PREFIX}{}", "0".repeat(DIGITS));
    let ttl = ttl.map(|ttl| ttl.as_millis().to_string());
    let words: [&[u8]; 2] = [b"PX", ttl.as_deref().unwrap_or_default().as_bytes()];
    let words = if ttl.is_some() { &words[..] } else { &[] };
    let template = |name: &[u8], rest: &[&[u8]]| {
        let before = command(&[name, key.as_bytes()]).len();
        let bytes = command(&[&[name, key.as_bytes()][..], rest].concat());
        let length = rest.first().map_or(0, |value| format!("${}\r\n", value.len()).len());
        Template { bytes, key_at: before - 2 - DIGITS, value_at: before + length }
    };
    (template(b"SET", &[&[value][..], words].concat()), template(b"GET", &[]))
}

/// Returns a command of these words, with a key for `KEY` and `value` for `VALUE`. Each command has keys of its own, in
/// the slots of the usual ones.
pub(super) fn template(words: &[&str], value: &[u8]) -> Template {
    let key = format!("{}:{{{PREFIX}{}}}", words[0], "0".repeat(DIGITS));
    let filled = words.iter().map(|word| match *word {
        "KEY" => key.as_bytes(),
        "VALUE" => value,
        word => word.as_bytes(),
    });
    let filled: Vec<_> = filled.collect();
    assert!(words.len() < 10, "so that the count of words has one digit");
    let end = |name| Some(command(&filled[..=words.iter().position(|it| *it == name)?]).len() - 2);
    let bytes = command(&filled);
    let key_at = end("KEY").expect("it names a key") - 1 - DIGITS;
    Template { key_at, value_at: end("VALUE").map_or(bytes.len(), |end| end - value.len()), bytes }
}

pub(super) fn answer(bytes: &[u8], asked: Asked, wire: &Wire) -> Result<Option<Answer>, Garbage> {
    let replicas = wire.replicas;
    let Some((reply, length)) = reply(bytes, 0)? else { return Ok(None) };
    let verdict = match (reply, asked) {
        (Reply::Simple(b"OK"), Asked::Write | Asked::Greeting) => Verdict::Right,
        (Reply::Number(_), Asked::Write) if wire.has_command => Verdict::Right,
        (Reply::Bulk(Some(value)), Asked::Read(key)) if wire.value.is(value, &key) => {
            Verdict::Right
        }
        (Reply::Bulk(Some(value)), Asked::Read(_)) => Verdict::Wrong(http::unexpected(value)),
        (Reply::Bulk(None), Asked::Read(_)) => Verdict::Absent,
        (Reply::Number(have), Asked::Wait) => {
            if u64::try_from(have).is_ok_and(|have| replicas <= have) {
                Verdict::Right
            } else {
                let have = format!("{have} of {replicas} acknowledged in time");
                Verdict::Wrong(Wrong::new("too few replicas", have))
            }
        }
        (Reply::Error(text), _) => {
            let text = String::from_utf8_lossy(text).into_owned();
            let kind = text.split(' ').next().unwrap_or_default().to_owned();
            Verdict::Wrong(Wrong::new(kind, text))
        }
        _ => {
            let text = String::from_utf8_lossy(&bytes[..length.min(40)]);
            Verdict::Wrong(Wrong::new("an unexpected reply", text))
        }
    };
    Ok(Some(Answer { length, verdict, closes: false }))
}

/// Reads the first reply among `bytes`, and how long it is. `None`: it is not whole yet.
pub(crate) fn reply(bytes: &[u8], depth: u8) -> Result<Option<(Reply<'_>, usize)>, Garbage> {
    let garbage = || {
        let start = String::from_utf8_lossy(&bytes[..bytes.len().min(40)]);
        Garbage(format!("not the Redis protocol: {start}"))
    };
    let Some(kind) = bytes.first() else { return Ok(None) };
    if !b"+-:$*_".contains(kind) || DEPTH_MAX < depth {
        return Err(garbage());
    }
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let (line, mut at) = (bytes[1..end].trim_ascii_end(), end + 1);
    let number = || std::str::from_utf8(line).ok().and_then(|it| it.parse::<i64>().ok());
    let reply = match kind {
        b'+' => Reply::Simple(line),
        b'-' => Reply::Error(line),
        b'_' => Reply::Bulk(None),
        b':' => Reply::Number(number().ok_or_else(garbage)?),
        b'$' => match usize::try_from(number().ok_or_else(garbage)?) {
            Err(_) => Reply::Bulk(None),
            Ok(length) => {
                let whole = at.checked_add(length).and_then(|end| end.checked_add(2));
                let Some(value) = bytes.get(at..whole.ok_or_else(garbage)?) else {
                    return Ok(None);
                };
                at += length + 2;
                Reply::Bulk(Some(&value[..length]))
            }
        },
        _ => {
            let mut list = Vec::new();
            for _ in 0..number().ok_or_else(garbage)? {
                let Some((item, length)) = reply(&bytes[at..], depth + 1)? else {
                    return Ok(None);
                };
                list.push(item);
                at += length;
            }
            Reply::List(list)
        }
    };
    Ok(Some((reply, at)))
}
