//! Parses an import body line by line as it arrives. All validation happens here.
//!
//! Lines with collection items become the commands that add them.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use steadfast_cli::api::bulk::{End, LineOf, Manifest};
use steadfast_cli::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision, TtlMs, Value};
use steadfast_raft::node::api::{Kind, Refusal, RequestError};
use steadfast_raft::service::Node;
use steadfast_state::commands::number::float;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::request::{BatchOptions, Condition, Predicate, WriteRequest};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use super::words::Words;
use crate::http::body;
use crate::http::head::BUFFER_BYTES_MAX;
use crate::http::kv::ops;
use crate::http::problem::{ErrorCode, RequestKind, request_error};

/// Back-off when a node is overloaded.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// Bytes that an import may read for a window without a permit.
const SMALL_BYTES: usize = 2 << 10;

type Line = LineOf<Words>;

/// Reads a body line by line, buffering only the current line and its chunk. It waits for a permit
/// before it reads more than a few lines, which bounds the memory of all imports together.
#[derive(Debug)]
pub(super) struct Lines {
    body: Body,
    buffer: BytesMut,
    /// How much of the buffer is known to have no newline.
    looked: usize,
    ended: bool,
    windows: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
    /// Bytes read for the current window.
    held_bytes: usize,
}

impl Lines {
    pub(super) fn new(body: Body, windows: Arc<Semaphore>) -> Self {
        let buffer = BytesMut::new();
        Self { body, buffer, looked: 0, ended: false, windows, permit: None, held_bytes: 0 }
    }

    /// Lets other imports go first, now that all lines returned so far are written. The start of a
    /// long line keeps the permit.
    pub(super) fn release(&mut self) {
        self.held_bytes = self.buffer.len();
        if self.held_bytes <= BUFFER_BYTES_MAX {
            // The old buffer is as large as the longest line.
            self.buffer = self.buffer[..].into();
            self.permit = None;
        }
    }

    /// Returns the next line without its end. The last one needs none. Waiting for a permit extends
    /// the deadline. Cancelling the call loses nothing.
    pub(super) async fn next(
        &mut self,
        mut deadline: Instant,
    ) -> Result<Option<Bytes>, Box<Problem>> {
        loop {
            if SMALL_BYTES < self.held_bytes && self.permit.is_none() {
                let began = Instant::now();
                let permit = Arc::clone(&self.windows).acquire_owned().await;
                self.permit = Some(permit.expect("nothing closes this semaphore"));
                deadline += began.elapsed();
            }
            let end = self.buffer[self.looked..].iter().position(|byte| *byte == b'\n');
            if let Some(end) = end {
                let mut line = self.buffer.split_to(self.looked + end + 1);
                line.truncate(line.len() - 1);
                self.looked = 0;
                return Ok(Some(line.freeze()));
            }
            self.looked = self.buffer.len();
            if limits::IMPORT_LINE_BYTES_MAX < self.looked {
                return Err(too_long());
            }
            if self.ended {
                self.looked = 0;
                let rest = self.buffer.split().freeze();
                return Ok(Some(rest).filter(|rest| !rest.is_empty()));
            }
            match timeout_at(deadline, self.body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    // Trailers say nothing here.
                    let chunk = frame.into_data().unwrap_or_default();
                    self.held_bytes += chunk.len();
                    self.buffer.extend_from_slice(&chunk);
                }
                Ok(Some(Err(error))) => return Err(body::incomplete(&error)),
                Ok(None) => self.ended = true,
                Err(_elapsed) => return Err(body::late()),
            }
        }
    }
}

fn too_long() -> Box<Problem> {
    let max = limits::IMPORT_LINE_BYTES_MAX;
    let detail = format!("it has more than {max} bytes, too many for any key and value");
    ErrorCode::TooLarge.with_title("A line is too long", detail, "send one key per line")
}

/// A parsed line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ParsedLine {
    /// The manifest.
    Manifest(Manifest),
    /// A key to store.
    Put(Put),
    /// More items for the key of the line before.
    More(Key, Items),
    /// An export cursor; ignored.
    Cursor,
    /// The end mark.
    End(End),
    /// Nothing.
    Blank,
}

/// A key to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Put {
    pub(super) key: Key,
    pub(super) holds: Content,
    pub(super) expiry: Expiry,
}

/// The content of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// A plain value.
    Value(Value),
    /// A collection, from the items of one line or several.
    Items(Vec<Items>),
}

/// A key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    ForEver,
    /// Relative to now.
    For(TtlMs),
    /// Absolute, in Unix milliseconds.
    Until(u64),
}

impl Expiry {
    /// Returns its time to live as of `now_ms`. The error is that it has passed.
    pub(super) fn ttl(self, now_ms: u64) -> Result<Option<TtlMs>, ()> {
        match self {
            Self::ForEver => Ok(None),
            Self::For(ttl) => Ok(Some(ttl)),
            Self::Until(due_ms) => match due_ms.saturating_sub(now_ms) {
                0 => Err(()),
                left => Ok(Some(TtlMs(left.min(limits::TTL_MS_MAX)))),
            },
        }
    }
}

/// Reads a line.
pub(super) fn parse(text: &[u8]) -> Result<ParsedLine, Box<Problem>> {
    // Concatenated files may each start with a byte order mark.
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
    // Derived deserializers also accept arrays for structs.
    match text.trim_ascii_start().first() {
        None => return Ok(ParsedLine::Blank),
        Some(b'{') => {}
        Some(_) => return Err(bad("it is not a JSON object".to_owned())),
    }
    let line: Line = serde_json::from_slice(text).map_err(|error| bad(error.to_string()))?;
    match line {
        Line { export: Some(_), .. } | Line { cursor: Some(_), .. } | Line { end: Some(_), .. } => {
            mark(line)
        }
        Line {
            key,
            key64,
            value,
            value64,
            kind,
            items,
            fields_expire_at_ms: ends,
            more,
            ttl_ms,
            expires_at_ms,
            ..
        } => {
            let expiry = match (ttl_ms, expires_at_ms) {
                (None, None) => Expiry::ForEver,
                (_, Some(due_ms)) => Expiry::Until(due_ms),
                (Some(ms @ 1..=limits::TTL_MS_MAX), None) => Expiry::For(TtlMs(ms)),
                (Some(ms), None) => return Err(bad(format!("ttl_ms cannot be {ms}"))),
            };
            let key = ops::key(key, key64, "")?;
            let holds = match (kind, items) {
                (None, None) if !more => Content::Value(ops::value(value, value64, "")?),
                (Some(kind), Some(items)) if value.is_none() && value64.is_none() => {
                    let items = Items::parse(&kind, items, ends).map_err(bad)?;
                    if more {
                        return Ok(ParsedLine::More(key, items));
                    }
                    Content::Items(vec![items])
                }
                _ => {
                    return Err(bad("it must have either a value, or a type and items".to_owned()));
                }
            };
            Ok(ParsedLine::Put(Put { key, holds, expiry }))
        }
    }
}

/// Parses a manifest, cursor or end line, which must have no other fields.
fn mark(line: Line) -> Result<ParsedLine, Box<Problem>> {
    let only = |kept: Line| line == kept;
    let none = Line::default;
    if only(Line { cursor: line.cursor.clone(), ..none() }) {
        return Ok(ParsedLine::Cursor);
    }
    if only(Line { export: line.export.clone(), ..none() }) {
        return Ok(line.export.map_or(ParsedLine::Blank, ParsedLine::Manifest));
    }
    if only(Line { end: line.end, ..none() }) {
        return Ok(line.end.map_or(ParsedLine::Blank, ParsedLine::End));
    }
    Err(bad("it has conflicting fields".to_owned()))
}

/// Rejects a line.
pub(super) fn bad(detail: String) -> Box<Problem> {
    ErrorCode::BadLine.with_detail(detail)
}

/// Limits on one command, in words and bytes.
const WORDS_AT_ONCE: usize = 4_096;
const BYTES_AT_ONCE: usize = 512 << 10;
/// Maximum size of an item, such as a field with its value: it must fit in one entry with the key's
/// delete and expire commands.
const ITEM_BYTES_MAX: usize = limits::TRANSACTION_BYTES_MAX - (16 << 10);

/// The items of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Items {
    kind: Kind,
    words: Words,
    /// When each expires, where some do: 0 is never.
    ends: Vec<u64>,
}

impl Items {
    /// Checks the items of a line.
    fn parse(kind: &str, words: Words, ends: Option<Vec<u64>>) -> Result<Self, String> {
        let collects = |kind: &Kind| *kind != Kind::String;
        let kind = Kind::named(kind).filter(collects);
        let kind = kind.ok_or("its type must be hash, list, set, stream, zset or MBbloom--")?;
        if words.iter().any(|word| limits::VALUE_BYTES_MAX < word.len()) {
            return Err(format!("an item is longer than {} bytes", limits::VALUE_BYTES_MAX));
        }
        if !words.iter().all(|word| kind.accepts(word)) {
            return Err(format!("an item is not part of an exported {}", kind.name()));
        }
        let items = Self { kind, words, ends: ends.unwrap_or_default() };
        if items.len() == 0 || !items.words.len().is_multiple_of(items.width()) {
            return Err("its items are empty or incomplete".to_owned());
        }
        if (0..items.len()).any(|index| ITEM_BYTES_MAX < items.bytes_of(index)) {
            return Err(format!("an item has more than {ITEM_BYTES_MAX} bytes in all"));
        }
        if kind == Kind::SortedSet
            && let Some(score) = items.words.iter().skip(1).step_by(2).find(|it| float(it).is_err())
        {
            return Err(format!("\"{}\" is not a valid score", score.escape_ascii()));
        }
        if !items.ends.is_empty() && (kind != Kind::Hash || items.ends.len() != items.len()) {
            return Err("fields_expire_at_ms must have one number per hash field".to_owned());
        }
        Ok(items)
    }

    /// Returns the number of words of an item.
    fn width(&self) -> usize {
        if matches!(self.kind, Kind::Hash | Kind::SortedSet) { 2 } else { 1 }
    }

    fn len(&self) -> usize {
        self.words.len() / self.width()
    }

    fn item(&self, index: usize) -> impl DoubleEndedIterator<Item = &[u8]> {
        (index * self.width()..(index + 1) * self.width()).map(|word| self.words.get(word))
    }

    fn bytes_of(&self, index: usize) -> usize {
        self.item(index).map(<[u8]>::len).sum()
    }

    /// Returns a command that adds items from `start` on to a key, and the index of the next item.
    fn call(&self, node: &Node, key: &Key, start: usize) -> (Call, usize) {
        let end_of = |index: usize| self.ends.get(index).copied().unwrap_or(0);
        let (end, mut next, mut bytes) = (end_of(start), start + 1, self.bytes_of(start));
        while next < self.len().min(start + WORDS_AT_ONCE / self.width())
            && end_of(next) == end
            && bytes + self.bytes_of(next) <= BYTES_AT_ONCE
        {
            bytes += self.bytes_of(next);
            next += 1;
        }
        let mut words = vec![Bytes::copy_from_slice(key.as_bytes())];
        let name: &[u8] = match self.kind {
            Kind::Hash if end != 0 => {
                let (until, count) = (end.to_string().into(), (next - start).to_string().into());
                words.extend(["PXAT".into(), until, "FIELDS".into(), count]);
                b"HSETEX"
            }
            Kind::Hash => b"HSET",
            Kind::List | Kind::String => b"RPUSH",
            Kind::Set => b"SADD",
            Kind::SortedSet => b"ZADD",
            Kind::Stream => b"XLOAD",
            Kind::Bloom => b"BF.LOAD",
        };
        for item in (start..next).map(|index| self.item(index).map(Bytes::copy_from_slice)) {
            // The command has the score first.
            if self.kind == Kind::SortedSet { words.extend(item.rev()) } else { words.extend(item) }
        }
        (node.parse(name, words).expect("its items were checked"), next)
    }
}

/// The destination of a collection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Destination<'a> {
    pub(super) key: &'a Key,
    /// Whether the items are appended to the existing ones.
    pub(super) more: bool,
    /// Whether a key that is there stays as it is.
    pub(super) if_absent: bool,
    pub(super) expiry: Expiry,
}

/// Why a collection is not stored.
#[derive(Debug)]
pub(super) struct StoreError {
    pub(super) problem: Box<Problem>,
    /// Whether a part of it is.
    pub(super) in_part: bool,
}

impl StoreError {
    pub(super) fn by(error: &RequestError, node: &Node, in_part: bool) -> Self {
        Self { problem: request_error(error, RequestKind::Write, &node.status()), in_part }
    }
}

/// Fails if a call did. The others of its batch have taken effect.
fn check_outputs(outputs: &[Output]) -> Result<(), StoreError> {
    outputs.iter().find_map(Output::failure).map_or(Ok(()), |why| {
        let why = format!("its key is now missing or incomplete, since items were refused ({why})");
        Err(StoreError {
            problem: ErrorCode::CommandFailed.with_title("Items were not stored", why, ""),
            in_part: true,
        })
    })
}

/// Stores a collection, a command at a time.
pub(super) async fn store(
    node: &Node,
    place: Destination<'_>,
    items: &[Items],
    deadline: Instant,
) -> Result<LineResult, StoreError> {
    let Destination { key, more, if_absent, expiry } = place;
    let word = || Bytes::copy_from_slice(key.as_bytes());
    let parse = |name: &[u8], words| node.parse(name, words).expect("these words are its own");
    // Revision 0 stands for a missing key.
    let batch = |revision: Option<Revision>, calls: Vec<Call>| {
        let predicate = revision.map(|revision| Predicate::Unchanged { revision, since: None });
        let condition = predicate.map(|predicate| Condition { key: key.clone(), predicate });
        WriteRequest::batch(Vec::from_iter(condition), calls, BatchOptions::default())
    };
    let mut in_part = more;
    // All earlier fields of a hash may have expired, while later ones live.
    let may_be_empty =
        items.iter().any(|it| it.kind == Kind::Hash && (more || !it.ends.is_empty()));
    let (mut index, mut start) = (0, 0);
    while let Some(line) = items.get(index) {
        let (call, next) = line.call(node, key, start);
        (index, start) = if next < line.len() { (index, next) } else { (index + 1, 0) };
        loop {
            let Ok(ttl) = expiry.ttl(node.wall_ms()) else { return Ok(LineResult::Expired) };
            let first: &[u8] = if in_part { b"EXISTS" } else { b"DEL" };
            let mut calls = vec![parse(first, vec![word()]), call.clone()];
            // Set each time: if the key expires midway, the rest must not live forever.
            calls.extend(ttl.map(|ttl| parse(b"PEXPIRE", vec![word(), ttl.0.to_string().into()])));
            let request = batch((if_absent && !in_part).then_some(Revision(0)), calls);
            let error = match node.write(request, deadline).await {
                Ok(done) => {
                    let Some(outputs) = done.body.into_outputs() else {
                        return Ok(LineResult::Kept);
                    };
                    check_outputs(&outputs)?;
                    if in_part && !may_be_empty && outputs[0] == Output::Integer(0) {
                        // It expired, or was evicted or deleted: the later items must not look like
                        // the whole collection.
                        let delete = vec![parse(b"DEL", vec![word()])];
                        let delete = batch(Some(done.header.applied), delete);
                        let removed = node.write(delete, deadline).await;
                        return removed
                            .map(|_| LineResult::Expired)
                            .map_err(|error| StoreError::by(&error, node, true));
                    }
                    break;
                }
                Err(error) => error,
            };
            if !back_off(&error, deadline).await {
                return Err(StoreError::by(&error, node, in_part));
            }
        }
        in_part = true;
    }
    Ok(LineResult::Stored)
}

/// The result of one line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineResult {
    Stored,
    Kept,
    Expired,
}

/// Backs off if the node is overloaded, because imports have the lowest priority. Returns whether
/// to retry.
pub(super) async fn back_off(error: &RequestError, deadline: Instant) -> bool {
    // It was certainly not applied.
    let is_busy = matches!(
        error,
        RequestError::NotApplied(Refusal::Overloaded { .. } | Refusal::LogFull { .. })
    );
    let passes = is_busy && Instant::now() + BUSY_PAUSE < deadline;
    if passes {
        sleep(BUSY_PAUSE).await;
    }
    passes
}
