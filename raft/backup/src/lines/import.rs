//! Parses and validates the lines of an import.

use steadfast_client::api::backup::RestoreNeeds;
use steadfast_client::api::bulk::{End, LineOf, Manifest};
use steadfast_client::api::key::parse_text_or_base64;
use steadfast_codec::limits::{self, RequestLimits};
use steadfast_codec::types::{Database, Key, ReleaseVersion, TtlMs, Value, ValueMetadata, ValueTooLong};
use steadfast_state::commands::validate_call_within;

use super::items::{ImportItems, check_word};
use super::packed_strings::PackedStrings;

type RawImportLine = LineOf<PackedStrings>;

/// Why a line cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportLineError {
    #[error("{0}")]
    Malformed(String),
    #[error("{0}")]
    BadKey(String),
    #[error("{0}")]
    BadValue(String),
    #[error(transparent)]
    ValueTooLong(#[from] ValueTooLong),
}

/// The key of a line has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AlreadyExpired;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportLine {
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
    /// Fails if a value or an item is too large for `limits`.
    pub fn check_size(&self, limits: RequestLimits) -> Result<(), String> {
        match self {
            Self::Put(ImportRecord { content: ImportContent::Value(value), .. }) => {
                check_word(value.as_bytes().len(), limits)
            }
            Self::Put(ImportRecord { key, content: ImportContent::Items(all), .. }) => {
                all.iter().try_for_each(|items| items.check_size(key, limits))
            }
            Self::MoreItems(key, items, _) => items.check_size(key, limits),
            Self::Manifest(_) | Self::Cursor | Self::End(_) | Self::Blank => Ok(()),
        }
    }
}

/// A key to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportRecord {
    pub key: Key,
    pub content: ImportContent,
    pub expiry: ImportExpiry,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportContent {
    Value(Value),
    /// A collection, from the items of one line or several.
    Items(Vec<ImportItems>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportExpiry {
    Never,
    /// Relative to now.
    After(TtlMs),
    /// Absolute, in Unix milliseconds.
    At(u64),
}

impl ImportExpiry {
    /// Returns the time to live as of `now_ms`. Fails if the expiry has passed.
    pub fn remaining_ttl(self, now_ms: u64) -> Result<Option<TtlMs>, AlreadyExpired> {
        match self {
            Self::Never => Ok(None),
            Self::After(ttl) => Ok(Some(ttl)),
            Self::At(due_ms) => match due_ms.saturating_sub(now_ms) {
                0 => Err(AlreadyExpired),
                left => Ok(Some(TtlMs(left.min(limits::TTL_MS_MAX)))),
            },
        }
    }
}

/// Checks a line as an import does, and raises `needs` so that a node with those settings admits it.
pub fn check_import_line(text: &[u8], needs: &mut RestoreNeeds) -> Result<(), String> {
    let (key, items) = match parse_line(text, Database::ZERO).map_err(|error| error.to_string())? {
        ImportLine::Put(ImportRecord { key, content: ImportContent::Value(value), .. }) => {
            needs.value_bytes_max = needs.value_bytes_max.max(value.as_bytes().len());
            (key, Vec::new())
        }
        ImportLine::Put(ImportRecord { key, content: ImportContent::Items(items), .. }) => (key, items),
        ImportLine::MoreItems(key, items, _) => (key, vec![items]),
        ImportLine::Manifest(_) | ImportLine::Cursor | ImportLine::End(_) | ImportLine::Blank => return Ok(()),
    };
    needs.key_bytes_max = needs.key_bytes_max.max(key.as_bytes().len());
    let limits = RequestLimits { value_bytes_max: limits::LARGE_VALUE_BYTES_MAX, ..RequestLimits::LOWEST };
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
pub fn parse_line(text: &[u8], default_db: Database) -> Result<ImportLine, ImportLineError> {
    // Concatenated files may each start with a byte order mark.
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
    // Derived deserializers also accept arrays for structs.
    match text.trim_ascii_start().first() {
        None => return Ok(ImportLine::Blank),
        Some(b'{') => {}
        Some(_) => return Err(ImportLineError::Malformed("it is not a JSON object".to_owned())),
    }
    let line: RawImportLine =
        serde_json::from_slice(text).map_err(|error| ImportLineError::Malformed(error.to_string()))?;
    match line {
        RawImportLine { export: Some(_), .. }
        | RawImportLine { cursor: Some(_), .. }
        | RawImportLine { end: Some(_), .. } => parse_control_line(line),
        _ => parse_key_line(line, default_db),
    }
}

fn parse_key_line(line: RawImportLine, default_db: Database) -> Result<ImportLine, ImportLineError> {
    let expiry = match (line.ttl_ms, line.expires_at_ms) {
        (None, None) => ImportExpiry::Never,
        (_, Some(due_ms)) => ImportExpiry::At(due_ms),
        (Some(ms @ 1..=limits::TTL_MS_MAX), None) => ImportExpiry::After(TtlMs(ms)),
        (Some(ms), None) => return Err(ImportLineError::Malformed(format!("ttl_ms cannot be {ms}"))),
    };
    let key = parse_key(line.db, default_db, line.key, line.key64)?;
    let metadata =
        ValueMetadata { flags: line.flags, is_stale: line.stale, is_claimed: false, is_item: line.memcached }
            .restored();
    let content = match (line.kind, line.items) {
        (None, None) if !line.more => {
            let bytes = parse_text_or_base64(line.value, line.value64, "value").map_err(ImportLineError::BadValue)?;
            ImportContent::Value(Value::try_from(bytes)?.with_metadata(metadata))
        }
        (Some(kind), Some(items)) if line.value.is_none() && line.value64.is_none() && metadata.is_default() => {
            let items =
                ImportItems::parse(&kind, items, line.fields_expire_at_ms).map_err(ImportLineError::Malformed)?;
            if line.more {
                return Ok(ImportLine::MoreItems(key, items, expiry));
            }
            ImportContent::Items(vec![items])
        }
        _ => return Err(ImportLineError::Malformed("it must have either a value, or a type and items".to_owned())),
    };
    Ok(ImportLine::Put(ImportRecord { key, content, expiry }))
}

/// Unlike other requests, an import takes every key that the Redis port can store.
fn parse_key(
    db: u8,
    default_db: Database,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Key, ImportLineError> {
    let db = if db == 0 { Some(default_db) } else { Database::new(db) };
    let db = db.ok_or_else(|| ImportLineError::Malformed(format!("db must be below {}", Database::COUNT)))?;
    let name = parse_text_or_base64(text, base64, "key").map_err(ImportLineError::BadKey)?;
    Key::new(db, name).map_err(|why| ImportLineError::BadKey(why.to_string()))
}

/// Parses a manifest, cursor or end line, which must have no other fields.
fn parse_control_line(line: RawImportLine) -> Result<ImportLine, ImportLineError> {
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
    Err(ImportLineError::Malformed("it has conflicting fields".to_owned()))
}
