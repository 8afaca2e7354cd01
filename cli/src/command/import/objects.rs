//! Reads keys from JSON objects, concatenated or in an array, with any line breaks.

use std::fmt;
use std::io::{BufRead, Read};

use serde::de::{Error, IgnoredAny, Visitor};
use serde::{Deserialize, Deserializer};

use super::error::{LINE_BYTES_MAX, ParseError};
use crate::api::bulk::Line;
use crate::api::duration::parse_ms;

/// Fewest bytes that are read at a time.
const BLOCK_BYTES: usize = 64 << 10;

pub(super) struct Objects<R> {
    text: R,
    ended: bool,
    /// What was read; all before `at` is done with.
    buffer: Vec<u8>,
    at: usize,
    /// The number of the line that `at` is on.
    line: u64,
    list: List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum List {
    Unknown,
    None,
    Open,
    Closed,
}

/// An object, as exports, lists and people write it.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Object {
    key: Option<Text>,
    key64: Option<String>,
    value: Option<Text>,
    value64: Option<String>,
    ttl: Option<String>,
    #[serde(alias = "expires_in_ms")]
    ttl_ms: Option<u64>,
    expires_at_ms: Option<u64>,
    /// Present in list output; an import assigns a new one.
    revision: Option<IgnoredAny>,
    /// Marks of an export without its manifest.
    cursor: Option<IgnoredAny>,
    end: Option<IgnoredAny>,
}

/// A string, or a number or boolean taken as its text.
#[derive(Debug)]
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AsText;
        impl Visitor<'_> for AsText {
            type Value = Text;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("text")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Text, E> {
                Ok(Text(text.to_owned()))
            }

            fn visit_string<E: Error>(self, text: String) -> Result<Text, E> {
                Ok(Text(text))
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<Text, E> {
                Ok(Text(number.to_string()))
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<Text, E> {
                Ok(Text(number.to_string()))
            }

            fn visit_bool<E: Error>(self, is: bool) -> Result<Text, E> {
                Ok(Text(is.to_string()))
            }
        }
        deserializer.deserialize_any(AsText)
    }
}

impl<R: BufRead> Objects<R> {
    pub(super) fn new(text: R) -> Self {
        let list = List::Unknown;
        Self { text, ended: false, buffer: Vec::new(), at: 0, line: 1, list }
    }

    /// Returns the next key, and on which line it begins.
    pub(super) fn next(&mut self) -> Result<Option<(u64, Line)>, ParseError> {
        loop {
            self.pass_separators();
            let rest = &self.buffer[self.at..];
            let line = self.line;
            if !rest.is_empty() {
                let mut objects = serde_json::Deserializer::from_slice(rest).into_iter::<Object>();
                match objects.next() {
                    Some(Ok(object)) => {
                        let end = self.at + objects.byte_offset();
                        self.pass(end);
                        match object.line().map_err(|why| ParseError::of_key(line, &why))? {
                            Some(read) => return Ok(Some((line, read))),
                            None => continue,
                        }
                    }
                    // There is more of it.
                    Some(Err(error)) if error.is_eof() && !self.ended => {}
                    Some(Err(error)) => return Err(misread(line, &error, rest)),
                    None => {}
                }
            } else if self.ended {
                let cut = "its array is not closed, so it is truncated";
                let fix = "get the whole file again";
                let is_cut = self.list == List::Open;
                return if is_cut { Err(ParseError::new(line, cut, fix)) } else { Ok(None) };
            }
            self.fill()?;
        }
    }

    fn pass_separators(&mut self) {
        while let Some(byte) = self.buffer.get(self.at) {
            self.list = match (byte, self.list) {
                (b' ' | b'\t' | b'\r' | b'\n', list) => list,
                (b'[', List::Unknown) | (b',', List::Open) => List::Open,
                (b']', List::Open) => List::Closed,
                (_, List::Unknown) => {
                    self.list = List::None;
                    return;
                }
                _ => return,
            };
            self.pass(self.at + 1);
        }
    }

    fn pass(&mut self, end: usize) {
        let passed = &self.buffer[self.at..end];
        self.line += passed.iter().filter(|byte| **byte == b'\n').count() as u64;
        self.at = end;
    }

    /// Doubles the buffer, so that a long object is not parsed too often.
    fn fill(&mut self) -> Result<(), ParseError> {
        self.buffer.drain(..self.at);
        self.at = 0;
        let held = self.buffer.len();
        if LINE_BYTES_MAX < held as u64 {
            return Err(ParseError::new(
                self.line,
                "it is too long for any key and value",
                "split it",
            ));
        }
        let more = held.max(BLOCK_BYTES);
        let read = self.text.by_ref().take(more as u64).read_to_end(&mut self.buffer);
        let read = read.map_err(|error| ParseError::unreadable(self.line, &error))?;
        self.ended = read < more;
        Ok(())
    }
}

impl Object {
    /// Returns the line of an export that says the same; none for what is no key.
    fn line(self) -> Result<Option<Line>, String> {
        let Self { key, key64, value, value64, ttl, ttl_ms, expires_at_ms, .. } = self;
        let is_mark = self.cursor.is_some() || self.end.is_some();
        if is_mark && key.is_none() && key64.is_none() {
            return Ok(None);
        }
        let ttl = ttl.map(|ttl| parse_ms(&ttl)).transpose().map_err(|error| error.to_string())?;
        let (key, value) = (key.map(|text| text.0), value.map(|text| text.0));
        let ttl_ms = ttl_ms.or(ttl);
        Ok(Some(Line { key, key64, value, value64, ttl_ms, expires_at_ms, ..Line::default() }))
    }
}

/// Explains what is wrong with the object at the start of `text`, and how to fix it.
fn misread(line: u64, error: &serde_json::Error, text: &[u8]) -> ParseError {
    let said = error.to_string();
    // The position is relative to the object.
    let why = said.rsplit_once(" at line ").map_or(&*said, |(why, _place)| why);
    let line = line + (error.line() as u64).saturating_sub(1);
    let place = text.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1));
    if error.is_syntax() && place.is_some_and(|place| std::str::from_utf8(place).is_err()) {
        return ParseError::not_utf8(line);
    }
    let fix = if why.starts_with("unknown field") {
        "`jq -c '{key, value}' FILE | steadfast import -` drops other fields; if the field names \
         are the keys, use `jq -c 'to_entries[]'`"
    } else if error.is_data() {
        "`jq -c '.value |= tostring' FILE | steadfast import -` converts values to strings"
    } else {
        "an object is {\"key\": \"..\", \"value\": \"..\"}; correct the file and import it again"
    };
    ParseError::new(line, why, fix)
}
