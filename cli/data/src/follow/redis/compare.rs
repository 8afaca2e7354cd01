//! Compares keys of the source with their copies, by their [digests](KeyDigest).
//!
//! Redis counts unread replies against `maxmemory`, and serves nobody while it dumps a key. So only as many bytes are
//! asked for as it has room for, and a key that exceeds that is compared by its type, length and deadline. The source's
//! clock decides on both sides what has expired.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use steadfast_cli::command::redis_source::{RedisSourceConnection, SourceReply, encode_command};
use steadfast_codec::Decode;
use steadfast_codec::limits::LARGE_VALUE_BYTES_MAX;
use steadfast_codec::types::{Database, Key, LogTime, Slot};
use steadfast_state::commands::following::digest::KeyDigest;
use steadfast_state::commands::following::patch::calls_that_store;
use steadfast_state::commands::key::dump::deserialize::decode_dump_payload;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::values::collection::{KeyContent, ValueType};
use tokio::runtime::Handle;

use super::control::SourceServer;
use super::source::{Info, ask, items_of, text_of, unexpected};
use crate::environment::wall_ms;
use crate::load::cluster::TargetCluster;

const PAGE_KEYS: usize = 256;
/// Replies of this size fit into the buffer that Redis has for each client anyway.
const PAGE_BYTES_MIN: u64 = 16 << 10;
const PAGE_BYTES_MAX: u64 = 16 << 20;
/// Redis has two copies of a dump for a moment, and its own clients need room too.
const ROOM_DIVISOR: u64 = 8;
/// By how much a deadline that was made of a TTL here may lie behind the source's.
const TTL_DELAY_MS_MAX: u64 = 60_000;

/// Its calls block.
pub(super) struct Comparison {
    pub(super) cluster: TargetCluster,
    pub(super) runtime: Handle,
    /// The keys that were compared by their lengths.
    pub(super) large_keys: BTreeSet<Key>,
}

/// A key as the source has it.
struct SourceKey {
    /// `None`: the key is missing. The error: its value has no form here.
    digest: Result<Option<KeyDigest>, ()>,
    is_large: bool,
    /// Before 7.0, Redis does not tell a deadline exactly, but only that there is one.
    is_exact: bool,
    /// The source's time after it has answered.
    now: LogTime,
}

/// Returns the keys of a database from a cursor on, and the next cursor, which is `None` at the end.
pub(super) fn scan(master: &mut SourceServer, db: Database, cursor: &str) -> io::Result<(Vec<Key>, Option<String>)> {
    let reply = master.exchange(|connection| {
        ask(connection, &["SELECT", &db.to_string()])?;
        ask(connection, &["SCAN", cursor, "COUNT", &PAGE_KEYS.to_string()])
    })?;
    let [next, names] = items_of(&reply) else { return Err(unexpected("SCAN")) };
    let key = |name: &SourceReply| {
        if let SourceReply::String(name) = name { Key::new(db, Bytes::from(name.clone())).ok() } else { None }
    };
    let next = text_of(next).ok_or_else(|| unexpected("SCAN"))?;
    Ok((items_of(names).iter().filter_map(key).collect(), (next != "0").then_some(next)))
}

/// Returns the calls that store a key as the source has it, if it is a list or a stream that is not large.
///
/// Redis does not replicate those exactly: `SORT ... BY ... ALPHA STORE` orders equal members by chance, and what
/// `XCLAIM` does with a deleted entry depends on the release. Any other difference is a reason to stop.
pub(super) fn calls_that_repair(master: &mut SourceServer, key: &Key) -> io::Result<Option<Vec<RedisCall>>> {
    master.exchange(|connection| {
        let theirs = read_keys(connection, std::slice::from_ref(key))?.remove(0);
        let (Ok(Some(digest)), false) = (theirs.digest, theirs.is_large) else { return Ok(None) };
        let SourceReply::String(dump) = connection.ask(&[b"DUMP", key.as_bytes()])? else { return Ok(None) };
        let content = decode_dump_payload(&dump, 2 * LARGE_VALUE_BYTES_MAX).ok();
        let Some(content) = content.filter(|it| matches!(it.kind(), ValueType::List | ValueType::Stream)) else {
            return Ok(None);
        };
        let deadline = digest.deadline.map(|it| if theirs.is_exact { it } else { LogTime(theirs.now.0 + it.0) });
        let mut calls = Vec::new();
        calls_that_store(key, &content, deadline, &mut |call| calls.push(call));
        Ok(Some(calls))
    })
}

impl Comparison {
    /// Returns those of `keys` that differ.
    pub(super) fn differing(&mut self, master: &mut SourceServer, mut keys: Vec<Key>) -> io::Result<Vec<Key>> {
        // The cluster answers a run of one shard's keys at once.
        keys.sort_by_cached_key(|key| (key.db(), Slot::for_key(key)));
        let mut differing = Vec::new();
        for page in keys.chunk_by(|one, other| one.db() == other.db()).flat_map(|it| it.chunks(PAGE_KEYS)) {
            let theirs = master.exchange(|connection| read_keys(connection, page))?;
            let calls: Vec<_> = page.iter().zip(&theirs).map(|(key, theirs)| self.digest_call(key, theirs)).collect();
            let ours = self.runtime.block_on(self.cluster.read(&calls)).map_err(io::Error::other)?;
            for ((key, theirs), ours) in page.iter().zip(&theirs).zip(ours) {
                self.large_keys.extend(theirs.is_large.then(|| key.clone()));
                differing.extend((!self.matches(theirs, ours)).then(|| key.clone()));
            }
        }
        Ok(differing)
    }

    fn digest_call(&self, key: &Key, theirs: &SourceKey) -> RedisCall {
        let now = match theirs.digest {
            _ if theirs.is_exact => theirs.now,
            Ok(None) => LogTime(theirs.now.0.max(wall_ms()) + TTL_DELAY_MS_MAX),
            Ok(Some(_)) | Err(()) => LogTime(0),
        };
        RedisCall::digest_as_of(key, now, theirs.is_large)
    }

    fn matches(&self, theirs: &SourceKey, ours: RedisReply) -> bool {
        let ours = if let RedisReply::Bytes(encoded) = ours { KeyDigest::from_bytes(encoded).ok() } else { None };
        let (Ok(Some(digest)), Some(ours)) = (theirs.digest, ours) else { return theirs.digest == Ok(ours) };
        let has_same_deadline = if theirs.is_exact {
            digest.deadline == ours.deadline
        } else {
            digest.deadline.is_some() == ours.deadline.is_some()
        };
        has_same_deadline && digest.content == ours.content
    }
}

/// Reads keys of one database, as many at a time as the source has room for.
fn read_keys(connection: &mut RedisSourceConnection, keys: &[Key]) -> io::Result<Vec<SourceKey>> {
    ask(connection, &["SELECT", &keys[0].db().to_string()])?;
    let free_bytes = Info::ask(connection, "memory")?.free_bytes().unwrap_or(u64::MAX);
    let bytes_max = (free_bytes / ROOM_DIVISOR).clamp(PAGE_BYTES_MIN, PAGE_BYTES_MAX);
    let mut found = Vec::with_capacity(keys.len());
    // A sample sees only the first items, but keeps Redis from walking through a huge key.
    for (keys, seem_to_fit) in runs_that_fit(connection, keys, "5", bytes_max)? {
        let runs = if seem_to_fit { runs_that_fit(connection, keys, "0", bytes_max)? } else { vec![(keys, false)] };
        for (keys, fit) in runs {
            found.extend(if fit { read_dumps(connection, keys)? } else { vec![read_length(connection, &keys[0])?] });
        }
    }
    Ok(found)
}

/// Divides keys into runs that fit into `bytes_max`, and single keys that do not. With 0 `samples`, all items count.
fn runs_that_fit<'a>(
    connection: &mut RedisSourceConnection,
    mut keys: &'a [Key],
    samples: &str,
    bytes_max: u64,
) -> io::Result<Vec<(&'a [Key], bool)>> {
    let questions =
        keys.iter().map(|key| vec![b"MEMORY", &b"USAGE"[..], key.as_bytes(), b"SAMPLES", samples.as_bytes()]);
    let size_in = |usage: &SourceReply| match usage {
        SourceReply::Integer(bytes) => Ok(bytes.unsigned_abs()),
        SourceReply::Nil => Ok(0),
        SourceReply::Error(_) | SourceReply::String(_) | SourceReply::Array(_) => {
            Err(wrong_reply("MEMORY USAGE", usage))
        }
    };
    let sizes: Vec<u64> = pipeline(connection, questions)?.iter().map(size_in).collect::<io::Result<_>>()?;
    let mut runs = Vec::new();
    while !keys.is_empty() {
        let mut bytes = 0;
        let fits = |size: &&u64| {
            bytes += **size;
            bytes <= bytes_max
        };
        let count = sizes[sizes.len() - keys.len()..].iter().take_while(fits).count();
        runs.push((keys.split_off(..count.max(1)).expect("there are so many"), 0 < count));
    }
    Ok(runs)
}

fn read_dumps(connection: &mut RedisSourceConnection, keys: &[Key]) -> io::Result<Vec<SourceKey>> {
    read_with(connection, keys, "DUMP", |dump, deadline, now| {
        let SourceReply::String(payload) = dump else { return Ok(None) };
        match decode_dump_payload(payload, 2 * LARGE_VALUE_BYTES_MAX).map_err(drop)?.without_expired(now) {
            KeyContent::Collection(all_expired) if all_expired.is_empty() => Ok(None),
            content @ (KeyContent::Collection(_) | KeyContent::Value(_)) => Ok(Some(KeyDigest::of(&content, deadline))),
        }
    })
}

fn read_length(connection: &mut RedisSourceConnection, key: &Key) -> io::Result<SourceKey> {
    let reply = connection.ask(&[b"TYPE", key.as_bytes()])?;
    let kind = text_of(&reply).ok_or_else(|| wrong_reply("TYPE", &reply))?;
    let command = match kind.as_str() {
        "string" => "STRLEN",
        "list" => "LLEN",
        "hash" => "HLEN",
        "set" => "SCARD",
        "zset" => "ZCARD",
        "stream" => "XLEN",
        _ => "EXISTS",
    };
    let mut found = read_with(connection, std::slice::from_ref(key), command, |length, deadline, _| {
        let SourceReply::Integer(length) = length else { return Err(()) };
        Ok(Some(KeyDigest::of_length(&kind, length.unsigned_abs(), deadline)))
    })?;
    Ok(SourceKey { is_large: true, ..found.remove(0) })
}

/// Sends `command` for each key. `digest` gets the reply, the deadline and the time of each that has not expired.
fn read_with(
    connection: &mut RedisSourceConnection,
    keys: &[Key],
    command: &str,
    digest: impl Fn(&SourceReply, Option<LogTime>, LogTime) -> Result<Option<KeyDigest>, ()>,
) -> io::Result<Vec<SourceKey>> {
    const MISSING: i64 = -2;
    let questions =
        keys.iter().flat_map(|key| [command, "PEXPIRETIME", "PTTL"].map(|it| vec![it.as_bytes(), key.as_bytes()]));
    let replies = pipeline(connection, questions.chain([vec![&b"TIME"[..]]]))?;
    let (answers, [time]) = replies.as_chunks() else { unreachable!("each question has a reply") };
    let now = time_in(time).ok_or_else(|| wrong_reply("TIME", time))?;
    let read = |answer: &[SourceReply; 3]| {
        let (ms, is_exact) = match answer {
            [refusal @ SourceReply::Error(_), ..] => return Err(wrong_reply(command, refusal)),
            [_, SourceReply::Integer(ms), _] => (*ms, true),
            [_, _, SourceReply::Integer(ms)] => (*ms, false),
            [.., other] => return Err(wrong_reply("PTTL", other)),
        };
        let deadline = u64::try_from(ms).ok().map(LogTime);
        let is_gone = ms == MISSING || is_exact && deadline.is_some_and(|it| it <= now);
        let digest = if is_gone { Ok(None) } else { digest(&answer[0], deadline, now) };
        Ok(SourceKey { digest, is_large: false, is_exact, now })
    };
    answers.iter().map(read).collect()
}

fn time_in(reply: &SourceReply) -> Option<LogTime> {
    let number = |at: usize| text_of(items_of(reply).get(at)?)?.parse::<u64>().ok();
    Some(LogTime(number(0)?.checked_mul(1_000)?.checked_add(number(1)? / 1_000)?))
}

fn pipeline<'a>(
    connection: &mut RedisSourceConnection,
    commands: impl Iterator<Item = Vec<&'a [u8]>>,
) -> io::Result<Vec<SourceReply>> {
    let mut encoded = Vec::new();
    let count = commands.inspect(|words| encode_command(&mut encoded, words)).count();
    connection.send(&encoded)?;
    (0..count).map(|_| connection.read_reply()).collect()
}

fn wrong_reply(command: &str, reply: &SourceReply) -> io::Error {
    if let SourceReply::Error(said) = reply { super::source::refusal(command, said) } else { unexpected(command) }
}
