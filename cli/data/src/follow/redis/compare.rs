//! Compares keys of the source with their copies, by their [digests](KeyDigest).

use std::io;

use bytes::Bytes;
use steadfast_cli::command::redis_source::{RedisSourceConnection, SourceReply, encode_command};
use steadfast_codec::Decode;
use steadfast_codec::limits::LARGE_VALUE_BYTES_MAX;
use steadfast_codec::types::{Database, Key, LogTime, Slot};
use steadfast_state::commands::following::digest::KeyDigest;
use steadfast_state::commands::key::dump::deserialize::decode_dump_payload;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use tokio::runtime::Handle;

use super::source::{ask, items_of, text_of, unexpected};
use crate::follow::replayer::FollowingCluster;

/// How many keys are asked for at once. The source holds all their values until they are read.
const PAGE_KEYS: usize = 256;

/// Compares with one master. Its calls block.
pub(super) struct Comparison<'a> {
    pub(super) master: &'a mut RedisSourceConnection,
    pub(super) cluster: &'a FollowingCluster,
    pub(super) runtime: &'a Handle,
}

impl Comparison<'_> {
    /// Compares all keys of a database, and passes on those that differ, until `see` returns false. Returns their number.
    pub(super) fn scan(&mut self, db: Database, mut see: impl FnMut(Vec<Key>) -> bool) -> io::Result<u64> {
        let (mut cursor, mut count) = ("0".to_owned(), 0);
        loop {
            self.select(db)?;
            let reply = ask(self.master, &["SCAN", &cursor, "COUNT", &PAGE_KEYS.to_string()])?;
            let [next, names] = items_of(&reply) else { return Err(unexpected("SCAN")) };
            let key = |name: &SourceReply| {
                if let SourceReply::String(name) = name { Key::new(db, Bytes::from(name.clone())).ok() } else { None }
            };
            let keys: Vec<_> = items_of(names).iter().filter_map(key).collect();
            (cursor, count) = (text_of(next).ok_or_else(|| unexpected("SCAN"))?, count + keys.len() as u64);
            if !see(self.differing(keys)?) || cursor == "0" {
                return Ok(count);
            }
        }
    }

    /// Returns those of `keys` that differ.
    pub(super) fn differing(&mut self, mut keys: Vec<Key>) -> io::Result<Vec<Key>> {
        // The cluster answers a run of one shard's keys at once.
        keys.sort_by_cached_key(|key| (key.db(), Slot::for_key(key)));
        let mut differing = Vec::new();
        for page in keys.chunk_by(|one, other| one.db() == other.db()).flat_map(|it| it.chunks(PAGE_KEYS)) {
            let theirs = self.source_digests(page)?;
            let ours = self
                .runtime
                .block_on(self.cluster.read(page.iter().map(RedisCall::digest).collect()))
                .map_err(io::Error::other)?;
            let pairs = page.iter().zip(theirs.into_iter().zip(ours));
            differing.extend(pairs.filter(|(_, (theirs, ours))| !theirs.matches(ours)).map(|(key, _)| key.clone()));
        }
        Ok(differing)
    }

    fn select(&mut self, db: Database) -> io::Result<()> {
        ask(self.master, &["SELECT", &db.to_string()]).map(drop)
    }

    fn source_digests(&mut self, keys: &[Key]) -> io::Result<Vec<SourceDigest>> {
        self.select(keys[0].db())?;
        let mut questions = Vec::new();
        for (key, command) in keys.iter().flat_map(|key| ["DUMP", "PEXPIRETIME", "PTTL"].map(|command| (key, command)))
        {
            encode_command(&mut questions, &[command.as_bytes(), key.as_bytes()]);
        }
        self.master.send(&questions)?;
        let read = |_| {
            let replies = [self.master.read_reply()?, self.master.read_reply()?, self.master.read_reply()?];
            let (payload, ms, is_exact) = match replies {
                [SourceReply::Nil, ..] => return Ok(SourceDigest::Missing),
                [SourceReply::String(payload), SourceReply::Integer(ms), _] => (payload, ms, true),
                [SourceReply::String(payload), _, SourceReply::Integer(ms)] => (payload, ms, false),
                [SourceReply::Error(said), ..] => {
                    return Err(io::Error::other(format!("it refuses DUMP: {}", said.escape_debug())));
                }
                _ => return Err(unexpected("DUMP")),
            };
            let content = decode_dump_payload(&payload, 2 * LARGE_VALUE_BYTES_MAX);
            let digest = |content| SourceDigest::Found {
                digest: KeyDigest::of(&content, u64::try_from(ms).ok().map(LogTime)),
                is_exact,
            };
            Ok(content.map_or(SourceDigest::Foreign, digest))
        };
        keys.iter().map(read).collect()
    }
}

enum SourceDigest {
    Missing,
    /// Before 7.0, Redis does not tell a deadline exactly, but only that there is one.
    Found {
        digest: KeyDigest,
        is_exact: bool,
    },
    /// The value has no form here.
    Foreign,
}

impl SourceDigest {
    fn matches(&self, ours: &RedisReply) -> bool {
        let ours =
            if let RedisReply::Bytes(encoded) = ours { KeyDigest::from_bytes(encoded.clone()).ok() } else { None };
        match (self, ours) {
            (Self::Missing, None) => true,
            (Self::Found { digest, is_exact: true }, Some(ours)) => *digest == ours,
            (Self::Found { digest, is_exact: false }, Some(ours)) => {
                digest.content == ours.content && digest.deadline.is_some() == ours.deadline.is_some()
            }
            (Self::Missing | Self::Found { .. } | Self::Foreign, _) => false,
        }
    }
}
