//! Parses an import body line by line as it arrives. All validation happens here.
//!
//! Lines with collection items become the commands that add them.

use std::sync::Arc;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use steadfast_client::api::backup::RestoreNeeds;
use steadfast_client::api::bulk::{End, LineOf, Manifest};
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits::{self, RequestLimits};
use steadfast_codec::types::{Database, Key, ReleaseVersion, TtlMs, Value, ValueMetadata, ValueTooLong};
use steadfast_raft::node::api::ValueType;
use steadfast_service::Node;
use steadfast_state::commands::number::parse_float;
use steadfast_state::commands::{CommandSpec, validate_call_within};
use steadfast_state::entry::call::RedisCall;
use tokio::time::{Instant, timeout_at};

use super::packed_strings::PackedStrings;
use crate::http::body;
use crate::http::head::BUFFER_BYTES_MAX;
use crate::http::kv::ops;
use crate::http::problem::ErrorCode;
use crate::items::{shift_field_deadline, words_per_item};
use crate::listener::MemoryReservation;
use crate::memory::ClientMemoryBudget;

/// Estimated memory of one window of an import: its lines, and the writes made of them.
const WINDOW_MEMORY_BYTES: usize = 2 * limits::IMPORT_WINDOW_BYTES_MAX;
/// Bytes of lines that an import may buffer without a reservation.
const SMALL_BYTES: usize = 2 << 10;

type RawImportLine = LineOf<PackedStrings>;

/// Reads a body line by line, buffering only the current line and its chunk. It waits for memory
/// before it reads more than a few lines, which bounds the memory of all imports together.
#[derive(Debug)]
pub(super) struct ImportLineReader {
    body: Body,
    buffer: BytesMut,
    /// How much of the buffer is known to have no newline.
    searched_bytes: usize,
    line_bytes_max: usize,
    ended: bool,
    memory: MemoryReservation,
    /// Bytes read for the current window.
    held_bytes: usize,
}

impl ImportLineReader {
    pub(super) fn new(body: Body, budget: &Arc<ClientMemoryBudget>) -> Self {
        let buffer = BytesMut::new();
        Self {
            body,
            buffer,
            searched_bytes: 0,
            line_bytes_max: limits::IMPORT_LINE_BYTES_MAX,
            ended: false,
            memory: MemoryReservation::empty(budget),
            held_bytes: 0,
        }
    }

    /// Makes the reader take lines as long as `limits` allow, so the lines of large values too.
    pub(super) fn within(self, limits: RequestLimits) -> Self {
        Self { line_bytes_max: limits.import_line_bytes_max(), ..self }
    }

    /// Lets other imports go first, now that all lines returned so far are written. While the start of a long line is
    /// buffered, the reader keeps its reservation.
    pub(super) fn release_memory_if_buffer_small(&mut self) {
        self.held_bytes = self.buffer.len();
        if self.held_bytes <= BUFFER_BYTES_MAX {
            // The old buffer is as large as the longest line.
            self.buffer = self.buffer[..].into();
            self.memory.try_resize(0);
        }
    }

    /// Returns the next line without its line end, which the last line may lack. Waiting for memory extends
    /// the deadline. Cancelling the call loses nothing.
    pub(super) async fn next_line(&mut self, mut deadline: Instant) -> Result<Option<Bytes>, Box<Problem>> {
        loop {
            if SMALL_BYTES < self.held_bytes && self.memory.is_empty() {
                let began = Instant::now();
                self.memory.resize(WINDOW_MEMORY_BYTES).await;
                deadline += began.elapsed();
            }
            let end = self.buffer[self.searched_bytes..].iter().position(|byte| *byte == b'\n');
            if let Some(end) = end {
                let mut line = self.buffer.split_to(self.searched_bytes + end + 1);
                line.truncate(line.len() - 1);
                self.searched_bytes = 0;
                return Ok(Some(line.freeze()));
            }
            self.searched_bytes = self.buffer.len();
            if self.line_bytes_max < self.searched_bytes {
                return Err(line_too_long_error(self.line_bytes_max));
            }
            if self.ended {
                self.searched_bytes = 0;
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
                Ok(Some(Err(error))) => return Err(body::truncated_body_error(&error)),
                Ok(None) => self.ended = true,
                Err(_elapsed) => return Err(body::body_timeout_error()),
            }
        }
    }
}

fn line_too_long_error(max: usize) -> Box<Problem> {
    let detail = format!("it has more than {max} bytes, too many for any key and value");
    ErrorCode::TooLarge.with_title("A line is too long", detail, "send one key per line, or raise request_bytes_max")
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ImportLine {
    Manifest(Manifest),
    Put(ImportRecord),
    /// More items for the key of the line before, whose expiry it may repeat.
    MoreItems(Key, ImportItems, ImportExpiry),
    /// An export cursor; ignored.
    Cursor,
    End(End),
    Blank,
}

impl ImportLine {
    /// Fails if a value or an item is too large for `node`.
    pub(super) fn check_size(&self, node: &Node, limits: RequestLimits) -> Result<(), Box<Problem>> {
        let checked = match self {
            Self::Put(ImportRecord { content: ImportContent::Value(value), .. }) => {
                check_word(value.as_bytes().len(), limits)
            }
            Self::Put(ImportRecord { key, content: ImportContent::Items(all), .. }) => {
                all.iter().try_for_each(|items| items.check_size(key, limits))
            }
            Self::MoreItems(key, items, _) => items.check_size(key, limits),
            Self::Manifest(_) | Self::Cursor | Self::End(_) | Self::Blank => Ok(()),
        };
        checked.map_err(|why| ErrorCode::TooLarge.with_detail(why + node.commands().request_limits_hint()))
    }
}

fn check_word(bytes: usize, RequestLimits { value_bytes_max: bytes_max, .. }: RequestLimits) -> Result<(), String> {
    if bytes_max < bytes { Err(ValueTooLong { bytes, bytes_max }.to_string()) } else { Ok(()) }
}

/// A key to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ImportRecord {
    pub(super) key: Key,
    pub(super) content: ImportContent,
    pub(super) expiry: ImportExpiry,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ImportContent {
    Value(Value),
    /// A collection, from the items of one line or several.
    Items(Vec<ImportItems>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ImportExpiry {
    Never,
    /// Relative to now.
    After(TtlMs),
    /// Absolute, in Unix milliseconds.
    At(u64),
}

impl ImportExpiry {
    /// Returns the time to live as of `now_ms`. Fails if the expiry has passed.
    pub(super) fn remaining_ttl(self, now_ms: u64) -> Result<Option<TtlMs>, ()> {
        match self {
            Self::Never => Ok(None),
            Self::After(ttl) => Ok(Some(ttl)),
            Self::At(due_ms) => match due_ms.saturating_sub(now_ms) {
                0 => Err(()),
                left => Ok(Some(TtlMs(left.min(limits::TTL_MS_MAX)))),
            },
        }
    }
}

/// Checks a line as an import does, and raises `needs` so that a node with those settings admits it.
pub(crate) fn check_line(text: &[u8], needs: &mut RestoreNeeds) -> Result<(), String> {
    let (key, items) = match parse_line(text, Database::ZERO).map_err(|problem| problem.detail)? {
        ImportLine::Put(ImportRecord { key, content: ImportContent::Value(value), .. }) => {
            needs.value_bytes_max = needs.value_bytes_max.max(value.as_bytes().len());
            (key, Vec::new())
        }
        ImportLine::Put(ImportRecord { key, content: ImportContent::Items(items), .. }) => (key, items),
        ImportLine::MoreItems(key, items, _) => (key, vec![items]),
        ImportLine::Manifest(_) | ImportLine::Cursor | ImportLine::End(_) | ImportLine::Blank => return Ok(()),
    };
    needs.key_bytes_max = needs.key_bytes_max.max(key.as_bytes().len());
    let limits = RequestLimits { value_bytes_max: limits::LARGE_VALUE_BYTES_MAX, ..RequestLimits::V0_2 };
    for items in &items {
        needs.value_bytes_max = needs.value_bytes_max.max(items.longest_word_bytes());
        needs.request_bytes_max = needs.request_bytes_max.max(items.request_bytes(&key));
        for call in items.add_calls(&key, 0) {
            validate_call_within(&call, ReleaseVersion::LATEST, limits).map_err(|why| why.to_string())?;
        }
    }
    Ok(())
}

/// Parses a line. Its key is in `default_db` unless it names another.
pub(super) fn parse_line(text: &[u8], default_db: Database) -> Result<ImportLine, Box<Problem>> {
    // Concatenated files may each start with a byte order mark.
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
    // Derived deserializers also accept arrays for structs.
    match text.trim_ascii_start().first() {
        None => return Ok(ImportLine::Blank),
        Some(b'{') => {}
        Some(_) => return Err(bad_line_error("it is not a JSON object".to_owned())),
    }
    let line: RawImportLine = serde_json::from_slice(text).map_err(|error| bad_line_error(error.to_string()))?;
    match line {
        RawImportLine { export: Some(_), .. }
        | RawImportLine { cursor: Some(_), .. }
        | RawImportLine { end: Some(_), .. } => parse_control_line(line),
        _ => parse_key_line(line, default_db),
    }
}

fn parse_key_line(line: RawImportLine, default_db: Database) -> Result<ImportLine, Box<Problem>> {
    let expiry = match (line.ttl_ms, line.expires_at_ms) {
        (None, None) => ImportExpiry::Never,
        (_, Some(due_ms)) => ImportExpiry::At(due_ms),
        (Some(ms @ 1..=limits::TTL_MS_MAX), None) => ImportExpiry::After(TtlMs(ms)),
        (Some(ms), None) => return Err(bad_line_error(format!("ttl_ms cannot be {ms}"))),
    };
    let key = parse_key(line.db, default_db, line.key, line.key64)?;
    let metadata = ValueMetadata { flags: line.flags, is_stale: line.stale, is_claimed: false };
    let content = match (line.kind, line.items) {
        (None, None) if !line.more => {
            ImportContent::Value(ops::parse_value(line.value, line.value64, "")?.with_metadata(metadata))
        }
        (Some(kind), Some(items)) if line.value.is_none() && line.value64.is_none() && metadata.is_default() => {
            let items = ImportItems::parse(&kind, items, line.fields_expire_at_ms).map_err(bad_line_error)?;
            if line.more {
                return Ok(ImportLine::MoreItems(key, items, expiry));
            }
            ImportContent::Items(vec![items])
        }
        _ => return Err(bad_line_error("it must have either a value, or a type and items".to_owned())),
    };
    Ok(ImportLine::Put(ImportRecord { key, content, expiry }))
}

/// Unlike other requests, an import takes every key that the Redis port can store.
fn parse_key(db: u8, default_db: Database, text: Option<String>, base64: Option<String>) -> Result<Key, Box<Problem>> {
    let db = if db == 0 { Some(default_db) } else { Database::new(db) };
    let db = db.ok_or_else(|| bad_line_error(format!("db must be below {}", Database::COUNT)))?;
    let refuse = |detail: String| ErrorCode::BadKey.with_hint(detail, "send \"key\", or \"key64\" with its base64url");
    Key::new(db, ops::parse_text_or_base64(text, base64, "key").map_err(refuse)?).map_err(|why| refuse(why.to_string()))
}

/// Parses a manifest, cursor or end line, which must have no other fields.
fn parse_control_line(line: RawImportLine) -> Result<ImportLine, Box<Problem>> {
    let only = |kept: RawImportLine| line == kept;
    let none = RawImportLine::default;
    if only(RawImportLine { cursor: line.cursor.clone(), ..none() }) {
        return Ok(ImportLine::Cursor);
    }
    if only(RawImportLine { export: line.export.clone(), ..none() }) {
        return Ok(line.export.map_or(ImportLine::Blank, ImportLine::Manifest));
    }
    if only(RawImportLine { end: line.end, ..none() }) {
        return Ok(line.end.map_or(ImportLine::Blank, ImportLine::End));
    }
    Err(bad_line_error("it has conflicting fields".to_owned()))
}

pub(super) fn bad_line_error(detail: String) -> Box<Problem> {
    ErrorCode::BadLine.with_detail(detail)
}

/// Limits on one command, in arguments and bytes.
pub(super) const COMMAND_ARGS_MAX: usize = 4_096;
pub(super) const COMMAND_BYTES_MAX: usize = 512 << 10;
/// Bytes of a request besides its key and an item, such as a field with its value.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ImportItems {
    kind: ValueType,
    args: PackedStrings,
    /// When each item expires, if any does: 0 is never.
    deadlines_ms: Vec<u64>,
}

impl ImportItems {
    /// Checks the items of a line.
    fn parse(kind: &str, args: PackedStrings, ends: Option<Vec<u64>>) -> Result<Self, String> {
        let collects = |kind: &ValueType| *kind != ValueType::String;
        let kind = ValueType::from_name(kind).filter(collects);
        let kind = kind.ok_or("its type must be hash, list, set, stream, zset or MBbloom--")?;
        if !args.iter().all(|word| kind.accepts_item(word)) {
            return Err(format!("an item is not part of an exported {}", kind.name()));
        }
        let items = Self { kind, args, deadlines_ms: ends.unwrap_or_default() };
        if items.len() == 0 || !items.args.len().is_multiple_of(items.args_per_item()) {
            return Err("its items are empty or incomplete".to_owned());
        }
        if kind == ValueType::SortedSet
            && let Some(score) = items.args.iter().skip(1).step_by(2).find(|it| parse_float(it).is_err())
        {
            return Err(format!("\"{}\" is not a valid score", score.escape_ascii()));
        }
        if !items.deadlines_ms.is_empty() && (kind != ValueType::Hash || items.deadlines_ms.len() != items.len()) {
            return Err("fields_expire_at_ms must have one number per hash field".to_owned());
        }
        Ok(items)
    }

    fn check_size(&self, key: &Key, limits: RequestLimits) -> Result<(), String> {
        check_word(self.longest_word_bytes(), limits)?;
        let (bytes, bytes_max) = (self.request_bytes(key), limits.request_bytes_max);
        if bytes_max < bytes {
            return Err(format!("an item takes a request of {bytes} bytes, and request_bytes_max is {bytes_max}"));
        }
        Ok(())
    }

    fn longest_word_bytes(&self) -> usize {
        self.args.iter().map(<[u8]>::len).max().unwrap_or(0)
    }

    /// Returns the size of the request that adds the largest of these items.
    fn request_bytes(&self, key: &Key) -> usize {
        // The key is also in a condition, and in the commands that delete it and set its TTL.
        let besides_item = 4 * key.as_bytes().len() + REQUEST_OVERHEAD_BYTES;
        besides_item + (0..self.len()).map(|index| self.item_bytes(index)).max().unwrap_or(0)
    }

    pub(super) fn kind(&self) -> ValueType {
        self.kind
    }

    pub(super) fn has_field_deadlines(&self) -> bool {
        !self.deadlines_ms.is_empty()
    }

    fn args_per_item(&self) -> usize {
        words_per_item(self.kind)
    }

    fn len(&self) -> usize {
        self.args.len() / self.args_per_item()
    }

    fn item(&self, index: usize) -> impl DoubleEndedIterator<Item = &[u8]> {
        (index * self.args_per_item()..(index + 1) * self.args_per_item()).map(|word| self.args.get(word))
    }

    fn item_bytes(&self, index: usize) -> usize {
        self.item(index).map(<[u8]>::len).sum()
    }

    /// Returns the calls, not validated, that add these items to a key whose shard's time is `lead_ms` ahead.
    pub(super) fn add_calls(&self, key: &Key, lead_ms: i64) -> impl Iterator<Item = RedisCall> {
        let mut start = 0;
        std::iter::from_fn(move || {
            let call;
            (call, start) = (start < self.len()).then(|| self.build_add_call(key, start, lead_ms))?;
            Some(call)
        })
    }

    /// Returns a command that adds items from `start` on, and the index of the next item.
    fn build_add_call(&self, key: &Key, start: usize, lead_ms: i64) -> (RedisCall, usize) {
        let end_of = |index: usize| self.deadlines_ms.get(index).map_or(0, |it| shift_field_deadline(*it, lead_ms));
        let (end, mut next, mut bytes) = (end_of(start), start + 1, self.item_bytes(start));
        while next < self.len().min(start + COMMAND_ARGS_MAX / self.args_per_item())
            && end_of(next) == end
            && bytes + self.item_bytes(next) <= COMMAND_BYTES_MAX
        {
            bytes += self.item_bytes(next);
            next += 1;
        }
        let mut words = Vec::new();
        let name = match self.kind {
            ValueType::Hash if end != 0 => {
                let (until, count) = (end.to_string().into(), (next - start).to_string().into());
                words.extend(["PXAT".into(), until, "FIELDS".into(), count]);
                "HSETEX"
            }
            ValueType::Hash => "HSET",
            ValueType::List | ValueType::String => "RPUSH",
            ValueType::Set => "SADD",
            ValueType::SortedSet => "ZADD",
            ValueType::Stream => "XLOAD",
            ValueType::Bloom => "BF.LOAD",
        };
        for item in (start..next).map(|index| self.item(index).map(Bytes::copy_from_slice)) {
            // The command has the score first.
            if self.kind == ValueType::SortedSet { words.extend(item.rev()) } else { words.extend(item) }
        }
        (call_on(key, name, words), next)
    }
}

/// Returns a call whose first argument is `key`.
pub(super) fn call_on(key: &Key, name: &str, more: impl IntoIterator<Item = Bytes>) -> RedisCall {
    let (operation, _) = CommandSpec::by_name(name.as_bytes()).expect("it is listed");
    let args = std::iter::once(Bytes::copy_from_slice(key.as_bytes())).chain(more).collect();
    RedisCall { operation, db: key.db(), args }
}
