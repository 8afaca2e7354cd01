//! Reads keys from JSON objects, concatenated or in an array, with any line breaks.

use std::fmt;
use std::io::{BufRead, Read};

use serde::de::{Error, IgnoredAny, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use steadfast_client::api::bulk::Line;
use steadfast_client::api::units::parse_ms;

use super::error::{ImportParseError, LINE_BYTES_MAX};

/// Fewest bytes that are read at a time.
const BLOCK_BYTES: usize = 64 << 10;

pub(super) struct JsonRecordStreamReader<R> {
    text: R,
    ended: bool,
    /// What was read; everything before `offset` is consumed.
    buffer: Vec<u8>,
    offset: usize,
    /// The number of the line that `offset` is on.
    line: u64,
    array: TopLevelJsonArrayState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TopLevelJsonArrayState {
    Unknown,
    None,
    Open,
    Closed,
}

/// An object, as exports, lists and people write it.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct JsonImportRecord {
    key: Option<JsonScalarText>,
    key64: Option<String>,
    db: u8,
    value: Option<JsonScalarText>,
    value64: Option<String>,
    ttl: Option<String>,
    #[serde(alias = "expires_in_ms")]
    ttl_ms: Option<u64>,
    expires_at_ms: Option<u64>,
    /// A key's revision, present in list output. An import assigns a new revision.
    revision: Option<IgnoredAny>,
    /// Marks of an export without its manifest.
    cursor: Option<IgnoredAny>,
    end: Option<IgnoredAny>,
}

/// A string, or a number or boolean taken as its text.
#[derive(Debug)]
struct JsonScalarText(String);

impl<'de> Deserialize<'de> for JsonScalarText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AsText;
        impl Visitor<'_> for AsText {
            type Value = JsonScalarText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("text")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<JsonScalarText, E> {
                Ok(JsonScalarText(text.to_owned()))
            }

            fn visit_string<E: Error>(self, text: String) -> Result<JsonScalarText, E> {
                Ok(JsonScalarText(text))
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<JsonScalarText, E> {
                Ok(JsonScalarText(number.to_string()))
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<JsonScalarText, E> {
                Ok(JsonScalarText(number.to_string()))
            }

            fn visit_bool<E: Error>(self, is: bool) -> Result<JsonScalarText, E> {
                Ok(JsonScalarText(is.to_string()))
            }
        }
        deserializer.deserialize_any(AsText)
    }
}

impl<R: BufRead> JsonRecordStreamReader<R> {
    pub(super) fn new(text: R) -> Self {
        let array = TopLevelJsonArrayState::Unknown;
        Self { text, ended: false, buffer: Vec::new(), offset: 0, line: 1, array }
    }

    /// Returns the next key, and on which line it begins.
    pub(super) fn next_key(&mut self) -> Result<Option<(u64, Line)>, ImportParseError> {
        loop {
            self.skip_separators();
            let rest = &self.buffer[self.offset..];
            let line = self.line;
            if !rest.is_empty() {
                let mut objects = serde_json::Deserializer::from_slice(rest).into_iter::<JsonImportRecord>();
                match objects.next() {
                    Some(Ok(object)) => {
                        let end = self.offset + objects.byte_offset();
                        self.advance_to(end);
                        match object.into_export_line().map_err(|why| ImportParseError::invalid_record(line, &why))? {
                            Some(read) => return Ok(Some((line, read))),
                            None => continue,
                        }
                    }
                    // There is more of it.
                    Some(Err(error)) if error.is_eof() && !self.ended => {}
                    Some(Err(error)) => return Err(explain_json_error(line, &error, rest)),
                    None => {}
                }
            } else if self.ended {
                let cut = "its array is not closed, so it is truncated";
                let fix = "get the whole file again";
                let is_cut = self.array == TopLevelJsonArrayState::Open;
                return if is_cut { Err(ImportParseError::new(line, cut, fix)) } else { Ok(None) };
            }
            self.read_more_input()?;
        }
    }

    fn skip_separators(&mut self) {
        while let Some(byte) = self.buffer.get(self.offset) {
            self.array = match (byte, self.array) {
                (b' ' | b'\t' | b'\r' | b'\n', list) => list,
                (b'[', TopLevelJsonArrayState::Unknown) | (b',', TopLevelJsonArrayState::Open) => {
                    TopLevelJsonArrayState::Open
                }
                (b']', TopLevelJsonArrayState::Open) => TopLevelJsonArrayState::Closed,
                (_, TopLevelJsonArrayState::Unknown) => {
                    self.array = TopLevelJsonArrayState::None;
                    return;
                }
                _ => return,
            };
            self.advance_to(self.offset + 1);
        }
    }

    fn advance_to(&mut self, end: usize) {
        let passed = &self.buffer[self.offset..end];
        self.line += passed.iter().filter(|byte| **byte == b'\n').count() as u64;
        self.offset = end;
    }

    /// Doubles the buffer, so that a long object is not parsed too often.
    fn read_more_input(&mut self) -> Result<(), ImportParseError> {
        self.buffer.drain(..self.offset);
        self.offset = 0;
        let held = self.buffer.len();
        if LINE_BYTES_MAX < held as u64 {
            return Err(ImportParseError::new(self.line, "it is too long for any key and value", "split it"));
        }
        let more = held.max(BLOCK_BYTES);
        let read = self.text.by_ref().take(more as u64).read_to_end(&mut self.buffer);
        let read = read.map_err(|error| ImportParseError::from_io_error(self.line, &error))?;
        self.ended = read < more;
        Ok(())
    }
}

impl JsonImportRecord {
    /// Returns `None` for an object that is not a key.
    fn into_export_line(self) -> Result<Option<Line>, String> {
        let Self { key, key64, db, value, value64, ttl, ttl_ms, expires_at_ms, .. } = self;
        let is_mark = self.cursor.is_some() || self.end.is_some();
        if is_mark && key.is_none() && key64.is_none() {
            return Ok(None);
        }
        let ttl = ttl.map(|ttl| parse_ms(&ttl)).transpose().map_err(|error| error.to_string())?;
        let (key, value) = (key.map(|text| text.0), value.map(|text| text.0));
        if ttl.is_some() && ttl_ms.is_some() {
            return Err("it has both ttl and ttl_ms".to_owned());
        }
        let ttl_ms = ttl_ms.or(ttl);
        Ok(Some(Line { key, key64, db, value, value64, ttl_ms, expires_at_ms, ..Line::default() }))
    }
}

/// A filter of jq: the objects of a file that has an array or lines.
const EACH_OBJECT: &str = "arrays[], objects";
/// No command is advised: one that drops all unknown fields would drop a type or an expiry time too.
const UNKNOWN_FIELD_FIX: &str = "rename the field if it is one of those, as a TTL or an expiry time would be, and remove it \
                                 if it says nothing of the key. All values become strings: for other types, import an RDB file";
const GENERAL_FIX: &str = "an object is {\"key\": \"..\", \"value\": \"..\"}; correct the file and import it again";

/// Explains what is wrong with the object at the start of `text`, and how to fix it.
fn explain_json_error(line: u64, error: &serde_json::Error, text: &[u8]) -> ImportParseError {
    let said = error.to_string();
    // The position is relative to the object.
    let why = said.rsplit_once(" at line ").map_or(&*said, |(why, _place)| why);
    let line = line + (error.line() as u64).saturating_sub(1);
    let place = text.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1));
    if error.is_syntax() && place.is_some_and(|place| std::str::from_utf8(place).is_err()) {
        return ImportParseError::not_utf8(line);
    }
    let command = |filter: &str| format!("`jq -c '{EACH_OBJECT} | {filter}' FILE | steadfast import -`");
    let object = serde_json::Deserializer::from_slice(text).into_iter::<Value>().next().and_then(Result::ok);
    let fields = object.as_ref().and_then(Value::as_object);
    let has = |name: &str| fields.is_none_or(|fields| fields.contains_key(name));
    let needs_conversion =
        fields.is_none_or(|it| it.get("value").is_some_and(|it| it.is_object() || it.is_array() || it.is_f64()));
    let fix = if !error.is_data() {
        GENERAL_FIX.to_owned()
    } else if object.as_ref().is_some_and(|it| it.pointer("/export/format").is_some()) {
        format!("an export needs each object on a line of its own: use {}", command("."))
    } else if !has("key") && !has("key64") {
        format!("if the field names are the keys, use {}; otherwise {GENERAL_FIX}", command("to_entries[]"))
    } else if why.starts_with("unknown field") {
        UNKNOWN_FIELD_FIX.to_owned()
    } else if needs_conversion {
        format!("{} converts values to strings", command("(.value | values) |= tostring"))
    } else {
        GENERAL_FIX.to_owned()
    };
    ImportParseError::new(line, why, &fix)
}
