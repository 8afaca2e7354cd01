//! Parses an import body line by line as it arrives. All validation happens here.
//!
//! Lines with collection items become the commands that add them.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use steadfast_cli::api::bulk::{End, Line, Manifest};
use steadfast_cli::api::command::Word;
use steadfast_cli::api::problem::Problem;
use steadfast_raft::command::call::{Call, Output};
use steadfast_raft::data::Failure;
use steadfast_raft::data::number::float;
use steadfast_raft::limits;
use steadfast_raft::node::Node;
use steadfast_raft::node::api::{Kind, RequestError};
use steadfast_raft::types::{Key, Revision, TtlMs, Value};
use tokio::time::{Instant, timeout_at};

use super::{LineResult, back_off};
use crate::http::problem::{RequestKind, refused, request_error};
use crate::http::{body, ops};

/// Reads a body line by line, buffering only the current line and its chunk.
#[derive(Debug)]
pub(super) struct Lines {
    body: Body,
    buffer: BytesMut,
    /// How much of the buffer is known to have no newline.
    looked: usize,
    ended: bool,
}

impl Lines {
    pub(super) fn new(body: Body) -> Self {
        Self { body, buffer: BytesMut::new(), looked: 0, ended: false }
    }

    /// Returns the next line without its end. The last one needs none.
    pub(super) async fn next(&mut self, deadline: Instant) -> Result<Option<Bytes>, Box<Problem>> {
        loop {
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
                    self.buffer.extend_from_slice(frame.data_ref().unwrap_or(&Bytes::new()));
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
    refused(413, "too-large", "A line is too long", detail, "send one key per line")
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
                    let items = Items::parse(&kind, &items, ends).map_err(bad)?;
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
    let hint = "a line is {\"key\": .., \"value\": ..}, as in an export; fix it, and resume from \
                this line with first_line";
    refused(400, "bad-line", "A line cannot be read", detail, hint)
}

/// Limits on one command, in items and bytes.
const ITEMS_AT_ONCE: usize = 4_096;
const BYTES_AT_ONCE: usize = 512 << 10;
/// Maximum size of an item, such as a field with its value: it must fit in one entry with the key's
/// delete and expire commands.
const ITEM_BYTES_MAX: usize = limits::TRANSACTION_BYTES_MAX - (16 << 10);

/// The items of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Items {
    kind: Kind,
    /// Each item as command arguments.
    words: Vec<Vec<Bytes>>,
    /// When each expires, where some do: 0 is never.
    ends: Vec<u64>,
}

impl Items {
    /// Reads the items of a line.
    pub(super) fn parse(
        kind: &str,
        items: &[Word],
        ends: Option<Vec<u64>>,
    ) -> Result<Self, String> {
        let collects = |kind: &Kind| *kind != Kind::String;
        let kind = Kind::named(kind).filter(collects);
        let kind = kind.ok_or("its type must be hash, list, set, stream, zset or MBbloom--")?;
        let bytes = |word: &Word| word.to_bytes().map(Bytes::from).ok_or("an item is not a string");
        let bytes = items.iter().map(bytes).collect::<Result<Vec<_>, _>>()?;
        let is_long = |item: &Bytes| limits::VALUE_BYTES_MAX < item.len();
        if bytes.iter().any(is_long) {
            return Err(format!("an item is longer than {} bytes", limits::VALUE_BYTES_MAX));
        }
        if !bytes.iter().all(|item| kind.accepts(item)) {
            return Err(format!("an item is not part of an exported {}", kind.name()));
        }
        let width = if matches!(kind, Kind::Hash | Kind::SortedSet) { 2 } else { 1 };
        if bytes.is_empty() || !bytes.len().is_multiple_of(width) {
            return Err("its items are empty or incomplete".to_owned());
        }
        let mut words: Vec<Vec<Bytes>> = bytes.chunks(width).map(<[Bytes]>::to_vec).collect();
        if words.iter().any(|item| ITEM_BYTES_MAX < bytes_of(item)) {
            return Err(format!("an item has more than {ITEM_BYTES_MAX} bytes in all"));
        }
        if kind == Kind::SortedSet {
            for item in &mut words {
                // The command has the score first.
                item.reverse();
                float(&item[0])
                    .map_err(|_no_number| format!("{:?} is not a valid score", item[0]))?;
            }
        }
        let ends = ends.unwrap_or_default();
        if !ends.is_empty() && (kind != Kind::Hash || ends.len() != words.len()) {
            return Err("fields_expire_at_ms must have one number per hash field".to_owned());
        }
        Ok(Self { kind, words, ends })
    }

    /// Returns the commands that add them to a key.
    fn calls(&self, node: &Node, key: &Key) -> Result<Vec<Call>, Failure> {
        let name: &[u8] = match self.kind {
            Kind::Hash => b"HSET",
            Kind::List | Kind::String => b"RPUSH",
            Kind::Set => b"SADD",
            Kind::SortedSet => b"ZADD",
            Kind::Stream => b"XLOAD",
            Kind::Bloom => b"BF.LOAD",
        };
        let call = |items: &mut Vec<Bytes>, end: u64| {
            let mut words = vec![Bytes::copy_from_slice(key.as_bytes())];
            if end != 0 {
                let count = (items.len() / 2).to_string();
                let until = ["PXAT".to_owned(), end.to_string(), "FIELDS".to_owned(), count];
                words.extend(until.map(Bytes::from));
            }
            words.append(items);
            node.parse(if end == 0 { name } else { b"HSETEX" }, words)
        };
        let (mut calls, mut words, mut bytes, mut last) = (Vec::new(), Vec::new(), 0, 0);
        let ends = self.ends.iter().copied().chain(std::iter::repeat(0));
        for (item, end) in self.words.iter().zip(ends) {
            let is_full = ITEMS_AT_ONCE <= words.len() || BYTES_AT_ONCE < bytes + bytes_of(item);
            if (is_full || end != last) && !words.is_empty() {
                calls.push(call(&mut words, last)?);
                bytes = 0;
            }
            last = end;
            bytes += bytes_of(item);
            words.extend(item.iter().cloned());
        }
        calls.push(call(&mut words, last)?);
        Ok(calls)
    }
}

fn bytes_of(item: &[Bytes]) -> usize {
    item.iter().map(Bytes::len).sum()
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
    let failed =
        outputs.iter().find_map(|it| if let Output::Failed(why) = it { Some(why) } else { None });
    failed.map_or(Ok(()), |why| {
        let why = format!("its key is now missing or incomplete, since items were refused ({why})");
        Err(StoreError {
            problem: refused(409, "command-failed", "Items were not stored", why, ""),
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
    let mut in_part = more;
    // All earlier fields of a hash may have expired, while later ones live.
    let may_be_empty =
        items.iter().any(|it| it.kind == Kind::Hash && (more || !it.ends.is_empty()));
    let adding = items.iter().flat_map(|it| it.calls(node, key).expect("its items were read"));
    for call in adding.collect::<Vec<_>>() {
        loop {
            let Ok(ttl) = expiry.ttl(node.wall_ms()) else { return Ok(LineResult::Expired) };
            let first: &[u8] = if in_part { b"EXISTS" } else { b"DEL" };
            let mut calls = vec![parse(first, vec![word()]), call.clone()];
            // Set each time: if the key expires midway, the rest must not live forever.
            calls.extend(ttl.map(|ttl| parse(b"PEXPIRE", vec![word(), ttl.0.to_string().into()])));
            let watched = (if_absent && !in_part).then(|| (key.clone(), Revision(0)));
            let error = match node.run_if(watched.into_iter().collect(), calls, deadline).await {
                Ok(done) => {
                    let Some(outputs) = done.outputs else { return Ok(LineResult::Kept) };
                    check_outputs(&outputs)?;
                    if in_part && !may_be_empty && outputs[0] == Output::Integer(0) {
                        // It expired, or was evicted or deleted: the later items must not look like
                        // the whole collection.
                        let unchanged = vec![(key.clone(), done.facts.applied)];
                        let removed = node
                            .run_if(unchanged, vec![parse(b"DEL", vec![word()])], deadline)
                            .await;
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
