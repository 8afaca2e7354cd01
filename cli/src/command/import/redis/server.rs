//! Reads a live Redis server with `SCAN`, page by page.
//!
//! Nothing is written. A key's value and TTL are read in one transaction, so they are consistent.
//! Values are measured before they are fetched, which bounds memory on both sides.

use std::collections::VecDeque;
use std::io;

use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use steadfast_rdb::BoundedString;

use super::collection::{COLLECTION_BYTES_MAX, too_large};
use super::connection::{Address, Answer, Connection, TEXT_BYTES_MAX, push};
use super::key::{RedisExpiry, RedisKey, RedisValue};
use super::rdb::dumped_collection;
use crate::api::KEY_BYTES_MAX;
use crate::api::bulk::Line;
use crate::command::error::CommandError;
use crate::output::skipped::SkippedKeys;

/// What redis-cli takes a password from.
const PASSWORD_ENV: &str = "REDISCLI_AUTH";
/// Longest time to live that a cluster takes: a hundred years.
const TTL_MS_MAX: u64 = 100 * 365 * 24 * 3_600_000;
/// The `SCAN` count: small enough not to block the server.
const PAGE_KEYS: &[u8] = b"1000";
/// Bytes of values past which no more are asked for at a time.
const VALUES_BYTES_MAX: u64 = 4 << 20;
/// What a value counts for if the server does not tell its size.
const UNKNOWN_BYTES: u64 = 1 << 20;

/// How a value is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fetch {
    /// A string, by `GETRANGE`.
    Range,
    /// A collection, by `DUMP`.
    Dump,
}

pub(crate) struct Server {
    pub(crate) name: String,
    connection: Connection,
    /// The server's run id: scan order changes with a restart.
    run: String,
    /// Keys of the database, about.
    pub(crate) keys: u64,
    /// Whether it is one of a cluster, and so has but a part of the keys.
    pub(crate) is_of_many: bool,
    /// The command for a key's expiry time, or its TTL on older servers.
    life: &'static [u8],
    bar: ProgressBar,
    /// Where the next page begins; nothing after the last one.
    cursor: Option<String>,
    /// Keys of the page that are not read yet, with the sizes of their values.
    measured: VecDeque<(Vec<u8>, Fetch, u64)>,
    /// Keys of the page that are read.
    entries: VecDeque<RedisKey>,
    left: SkippedKeys,
    /// Pages not fully imported yet: the last line before each, and its position.
    pages: VecDeque<(u64, Place)>,
}

/// A scan position from which an import can resume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    run: String,
    cursor: String,
    /// What was left out before it.
    left: SkippedKeys,
}

impl Place {
    /// Whether both positions belong to the same scan order.
    pub(crate) fn is_of(&self, other: &Self) -> bool {
        !self.run.is_empty() && self.run == other.run
    }
}

impl Server {
    pub(crate) fn connect(typed: &str) -> Result<Self, CommandError> {
        let address = Address::parse(typed)?;
        let failed = |error| failed(&address.name, &error);
        let mut connection = Connection::open(&address).map_err(failed)?;
        log_in(&mut connection, &address)?;
        let mut questions = Vec::new();
        push(&mut questions, &[b"INFO"]);
        push(&mut questions, &[b"PEXPIRETIME", b"steadfast"]);
        connection.send(&questions).map_err(failed)?;
        let info = connection.answer().map_err(failed)?;
        // It need not tell.
        let info = if let Answer::Text(info) = info { info.head } else { Vec::new() };
        let info = String::from_utf8_lossy(&info);
        let tells_when = matches!(connection.answer().map_err(failed)?, Answer::Integer(_));
        let told = |name: &str| info.lines().find_map(|line| line.strip_prefix(name));
        let mut server = Self {
            name: address.name.clone(),
            connection,
            run: told("run_id:").unwrap_or_default().to_owned(),
            keys: 0,
            is_of_many: told("cluster_enabled:") == Some("1"),
            life: if tells_when { b"PEXPIRETIME" } else { b"PTTL" },
            bar: ProgressBar::hidden(),
            cursor: Some("0".to_owned()),
            measured: VecDeque::new(),
            entries: VecDeque::new(),
            left: SkippedKeys::default(),
            pages: VecDeque::new(),
        };
        for (database, keys) in info.lines().filter_map(keys_of_database) {
            if database == address.database.unwrap_or(0) {
                server.keys = keys;
            } else if address.database.is_none() {
                server.left.add_unnamed(&format!("of database {database}"), keys);
            }
        }
        Ok(server)
    }

    /// Returns the position before the first key.
    pub(crate) fn begin(&self) -> Place {
        let cursor = self.cursor.clone().unwrap_or_default();
        Place { run: self.run.clone(), cursor, left: self.left.clone() }
    }

    /// Resumes from a position, showing progress on `bar`.
    pub(crate) fn go_on(&mut self, place: Place, bar: ProgressBar) {
        self.cursor = Some(place.cursor);
        self.left = place.left;
        self.bar = bar;
    }

    pub(crate) fn left(&self) -> &SkippedKeys {
        &self.left
    }

    /// Returns the position to resume from once everything up to this line is imported, and the
    /// last line before that position.
    pub(crate) fn place(&mut self, lines: u64) -> Option<(u64, Place)> {
        while self.pages.get(1).is_some_and(|(before, _)| *before <= lines) {
            self.pages.pop_front();
        }
        self.pages.front().cloned()
    }

    /// Returns the lines of the next key that is taken, which come after `lines`.
    pub(crate) fn next(&mut self, lines: u64) -> Result<Option<Vec<Line>>, CommandError> {
        loop {
            if let Some(entry) = self.entries.pop_front() {
                self.bar.inc(1);
                if let Some(lines) = entry.into_lines(&mut self.left) {
                    return Ok(Some(lines));
                }
            } else if !self.measured.is_empty() {
                self.read().map_err(|error| failed(&self.name, &error))?;
            } else if let Some(cursor) = self.cursor.take() {
                // Of pages between which there is no line the last one is enough.
                self.pages.pop_back_if(|(before, _)| *before == lines);
                let place = Place { run: self.run.clone(), cursor, left: self.left.clone() };
                self.scan_page(&place.cursor).map_err(|error| failed(&self.name, &error))?;
                self.pages.push_back((lines, place));
            } else {
                return Ok(None);
            }
        }
    }

    /// Scans the next page, with the types and sizes of its values.
    fn scan_page(&mut self, cursor: &str) -> io::Result<()> {
        let mut scan = Vec::new();
        push(&mut scan, &[b"SCAN", cursor.as_bytes(), b"COUNT", PAGE_KEYS]);
        self.connection.send(&scan)?;
        let answer = self.connection.answer()?;
        if let Answer::Refused(said) = answer {
            return Err(io::Error::other(format!("it refuses SCAN: {said}")));
        }
        let (Answer::List(2), Answer::Text(next), Answer::List(count)) =
            (answer, self.connection.answer()?, self.connection.answer()?)
        else {
            return Err(unexpected("SCAN"));
        };
        let next = String::from_utf8(next.head).map_err(io::Error::other)?;
        self.cursor = Some(next).filter(|next| next != "0");
        let (mut keys, mut questions) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let Answer::Text(key) = self.connection.answer()? else {
                return Err(unexpected("SCAN"));
            };
            if (KEY_BYTES_MAX as u64) < key.len {
                // Its name alone rules it out.
                self.entries.push_back(unread(key, RedisValue::Unfit(String::new())));
                continue;
            }
            push(&mut questions, &[b"TYPE", &key.head]);
            push(&mut questions, &[b"STRLEN", &key.head]);
            push(&mut questions, &[b"MEMORY", b"USAGE", &key.head]);
            keys.push(key);
        }
        self.connection.send(&questions)?;
        for key in keys {
            let kind = self.connection.answer()?;
            let (len, memory) = (self.size()?, self.size()?);
            let held = if let Answer::Text(kind) = kind {
                match &kind.head[..] {
                    b"none" => continue,
                    b"string" if TEXT_BYTES_MAX < len => {
                        RedisValue::String(BoundedString { head: Vec::new(), len })
                    }
                    b"string" => {
                        self.measured.push_back((key.head, Fetch::Range, len));
                        continue;
                    }
                    b"hash" | b"list" | b"set" | b"zset" | b"stream" => {
                        if memory <= COLLECTION_BYTES_MAX {
                            self.measured.push_back((key.head, Fetch::Dump, memory));
                            continue;
                        }
                        RedisValue::Unfit(too_large())
                    }
                    other => RedisValue::unsupported_type(&String::from_utf8_lossy(other)),
                }
            } else if let Answer::Refused(said) = kind {
                refused(&said)
            } else {
                return Err(unexpected("TYPE"));
            };
            self.entries.push_back(unread(key, held));
        }
        Ok(())
    }

    /// Takes an answer that should be a number of bytes.
    fn size(&mut self) -> io::Result<u64> {
        let Answer::Integer(bytes) = self.connection.answer()? else { return Ok(UNKNOWN_BYTES) };
        Ok(bytes.unsigned_abs())
    }

    /// Reads the next values, with the time they live.
    fn read(&mut self) -> io::Result<()> {
        let (mut keys, mut questions, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < VALUES_BYTES_MAX
            && let Some((key, fetch, len)) = self.measured.pop_front()
        {
            bytes += len;
            push(&mut questions, &[b"MULTI"]);
            // One byte over the limit, to notice if it has grown.
            let last = TEXT_BYTES_MAX.to_string();
            match fetch {
                Fetch::Range => push(&mut questions, &[b"GETRANGE", &key, b"0", last.as_bytes()]),
                Fetch::Dump => push(&mut questions, &[b"DUMP", &key]),
            }
            push(&mut questions, &[self.life, &key]);
            push(&mut questions, &[b"EXEC"]);
            keys.push((key, fetch));
        }
        self.connection.send(&questions)?;
        for (key, fetch) in keys {
            if let Some((value, expiry)) = self.value(fetch)? {
                self.entries.push_back(RedisKey { name: key.into(), value, expiry });
            }
        }
        Ok(())
    }

    /// Takes the answers about one value. There is none if it is gone meanwhile.
    fn value(&mut self, fetch: Fetch) -> io::Result<Option<(RedisValue, RedisExpiry)>> {
        let mut why = None;
        for _ in 0..3 {
            if let Answer::Refused(said) = self.connection.answer()? {
                why = why.or(Some(said));
            }
        }
        let answer = self.connection.answer()?;
        if let Answer::Refused(said) = answer {
            return Ok(Some((refused(&why.unwrap_or(said)), RedisExpiry::Never)));
        }
        let bytes_max = if fetch == Fetch::Dump { COLLECTION_BYTES_MAX } else { TEXT_BYTES_MAX };
        let (Answer::List(2), value, Answer::Integer(ms)) =
            (answer, self.connection.answer_within(bytes_max)?, self.connection.answer()?)
        else {
            return Err(unexpected("EXEC"));
        };
        let held = match value {
            Answer::Text(value) if fetch == Fetch::Range => RedisValue::String(value),
            Answer::Text(payload) if payload.is_whole() => dumped_collection(&payload.head)?,
            Answer::Text(_) => RedisValue::Unfit(too_large()),
            Answer::Refused(said) => refused(&said),
            Answer::Nothing => return Ok(None),
            Answer::Integer(_) | Answer::List(_) => return Err(unexpected("EXEC")),
        };
        let expiry = match u64::try_from(ms) {
            Err(_negative) if ms == -2 => return Ok(None),
            Err(_negative) => RedisExpiry::Never,
            Ok(ms) if self.life == b"PTTL" => RedisExpiry::TtlMs(ms.clamp(1, TTL_MS_MAX)),
            Ok(ms) => RedisExpiry::UnixMs(ms),
        };
        Ok(Some((held, expiry)))
    }
}

/// Authenticates and selects the database.
fn log_in(connection: &mut Connection, address: &Address) -> Result<(), CommandError> {
    let password = address.password.clone().or_else(|| std::env::var(PASSWORD_ENV).ok());
    let mut steps: Vec<Vec<&[u8]>> = Vec::new();
    if let Some(password) = &password {
        let user = Some(address.user.as_bytes()).filter(|user| !user.is_empty());
        steps.push(
            [Some(&b"AUTH"[..]), user, Some(password.as_bytes())].into_iter().flatten().collect(),
        );
    }
    let database = address.database.unwrap_or(0).to_string();
    steps.push(vec![b"SELECT", database.as_bytes()]);
    for words in steps {
        let mut command = Vec::new();
        push(&mut command, &words);
        let answer = connection.send(&command).and_then(|()| connection.answer());
        if let Answer::Refused(said) = answer.map_err(|error| failed(&address.name, &error))? {
            let advice = "--from redis://USER:PASSWORD@HOST:PORT/DATABASE, or set REDISCLI_AUTH";
            let what = format!("{} refuses this: {said}", address.name);
            return Err(CommandError::usage(what, advice));
        }
    }
    Ok(())
}

/// Reads a line such as `db3:keys=5,expires=0`.
fn keys_of_database(line: &str) -> Option<(u64, u64)> {
    let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
    Some((database.parse().ok()?, rest.split(',').next()?.parse().ok()?))
}

/// Returns a key that will be left out, so that its expiry does not matter.
fn unread(name: BoundedString, value: RedisValue) -> RedisKey {
    RedisKey { name, value, expiry: RedisExpiry::Never }
}

/// The reason for a key that the server refused. Only the error's prefix is kept, so keys group together.
fn refused(said: &str) -> RedisValue {
    let code = said.split(' ').next().unwrap_or_default();
    RedisValue::Unfit(format!("that the server does not return ({code})"))
}

fn unexpected(command: &str) -> io::Error {
    io::Error::other(format!("unexpected reply to {command}"))
}

fn failed(name: &str, error: &io::Error) -> CommandError {
    let what = format!("{name}: {error}");
    CommandError::usage(what, "check that redis-cli can reach it from here")
}
