//! Detects the input format and converts it to export lines.
//!
//! ```text
//!   UTF-8, UTF-16 --> text --> an export      its lines, as they are
//!   gzip or not                JSON objects   a line each
//!         |                    a table        a line for each row
//!         `-------> Redis      a file, or a server that runs: lines for each key that is taken
//! ```
//!
//! Line numbers are preserved, because errors and resumption refer to them: gaps between keys are
//! padded with blank lines.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::ops::Range;

use flate2::read::MultiGzDecoder;
use serde::de::IgnoredAny;
use serde_json::Value;
use steadfast_rdb::{SIGNATURE_BYTES, is_rdb};

use super::error::{LINE_BYTES_MAX, ParseError, unusable};
use super::objects::Objects;
use super::redis::rdb::RdbSource;
use super::redis::server::{Place, Server};
use super::table::Table;
use crate::api::bulk::{FORMAT, Line, Manifest};
use crate::api::key::from_key64;
use crate::api::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::command::error::CommandError;
use crate::command::export::{is_key, is_more};
use crate::command::text;
use crate::output::skipped::SkippedKeys;

/// How much is looked at to tell what a file is.
const HEAD_BYTES: u64 = 64 << 10;
/// What gzip begins with.
pub(super) const GZIP: [u8; 2] = [0x1f, 0x8b];

/// A source of numbered lines.
pub(super) struct Source {
    pub(super) name: String,
    form: Form,
    /// The next key, until the lines before it are read.
    waiting: Option<(u64, Line)>,
    /// The lines of a Redis key that are still to come.
    rest: VecDeque<Line>,
    /// Redis keys of several lines that are not completely imported: the line before each, and its last.
    spans: Vec<Range<u64>>,
    /// The number of the last line that was read.
    pub(super) read: u64,
    keys: u64,
    end: Option<u64>,
    /// Whether continuation lines of the last key are skipped, because it was not stored.
    pub(super) skipping: bool,
}

type Text = Box<dyn BufRead>;

enum Form {
    Export(Text),
    Objects(Objects<Text>),
    Table(Table<Text>),
    Dump(Box<RdbSource>),
    Server(Box<Server>),
}

impl Source {
    /// Reads the beginning, and tells by it what the file is.
    pub(super) fn new(bytes: impl Read + 'static, name: &str) -> Result<Self, CommandError> {
        let unreadable = |error| ParseError::unreadable(1, &error).of(name);
        let (head, bytes) =
            unpacked(bytes).and_then(|it| peeked(it, SIGNATURE_BYTES)).map_err(unreadable)?;
        if is_rdb(&head) {
            let dump = RdbSource::new(bytes).map_err(unreadable)?;
            return Ok(Self::of(name, Form::Dump(Box::new(dump)), 0));
        }
        let mut text = text::decoded(bytes).map_err(unreadable)?;
        let mut head = Vec::new();
        text.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(unreadable)?;
        let is_whole = (head.len() as u64) < HEAD_BYTES;
        let text: Text = Box::new(BufReader::new(Cursor::new(head.clone()).chain(text)));
        if let Some((what, advice)) = no_text(&head) {
            return Err(unusable(name, what, advice));
        }
        let form = if is_export(&head) {
            Form::Export(text)
        } else if is_json(&head) {
            Form::Objects(Objects::new(text))
        } else {
            let table = Table::new(text, &head, is_whole);
            Form::Table(table.map_err(|misread| misread.of(name))?)
        };
        Ok(Self::of(name, form, 0))
    }

    /// Takes the keys of a server that runs, after those of this many lines.
    pub(super) fn of_server(server: Server, lines: u64) -> Self {
        let name = server.name.clone();
        Self::of(&name, Form::Server(Box::new(server)), lines)
    }

    fn of(name: &str, form: Form, read: u64) -> Self {
        let name = name.to_owned();
        Self {
            name,
            form,
            waiting: None,
            rest: VecDeque::new(),
            spans: Vec::new(),
            read,
            keys: 0,
            end: None,
            skipping: false,
        }
    }

    /// Whether it is an export, which says itself where it ends.
    pub(super) fn is_export(&self) -> bool {
        matches!(self.form, Form::Export(_))
    }

    /// Describes the detected format, unless the source declares it.
    pub(super) fn remark(&self) -> Option<&'static str> {
        if let Form::Table(table) = &self.form
            && !table.has_names()
        {
            return Some("has no header: the first column is read as keys, the second as values");
        }
        if let Form::Server(server) = &self.form
            && server.is_of_many
        {
            return Some(
                "is a cluster node and has only some of the keys: import from each master",
            );
        }
        None
    }

    /// Given that everything up to `lines` is imported, returns the line and server position to
    /// resume from.
    pub(super) fn place(&mut self, lines: u64) -> (u64, Option<Place>) {
        // A collection restarts from its first line: repeating a line of a list would duplicate items.
        self.spans.retain(|span| lines < span.end);
        let lines = self.spans.first().map_or(lines, |span| lines.min(span.start));
        let place =
            if let Form::Server(server) = &mut self.form { server.place(lines) } else { None };
        place.map_or((lines, None), |(lines, place)| (lines, Some(place)))
    }

    pub(super) fn left(&self) -> SkippedKeys {
        match &self.form {
            Form::Dump(dump) => dump.left.clone(),
            Form::Server(server) => server.left().clone(),
            Form::Export(_) | Form::Objects(_) | Form::Table(_) => SkippedKeys::default(),
        }
    }

    /// Appends the next line to `part`. Returns whether there was one.
    pub(super) fn next(&mut self, part: &mut Vec<u8>) -> Result<bool, CommandError> {
        let next = match &mut self.form {
            Form::Export(text) => {
                let begin = part.len();
                let mut read = next_line(text, part).map_err(|why| {
                    ParseError::new(self.read + 1, &why, "check the file").of(&self.name)
                })?;
                if !part.ends_with(b"\n") && !is_json_whole(&part[begin..]) {
                    // The file was cut within this line, which [`Self::cut`] tells.
                    part.truncate(begin);
                    read = false;
                }
                self.read += u64::from(read);
                self.count(&part[begin..]);
                self.skipping &= is_more(&part[begin..]);
                if self.skipping {
                    part.truncate(begin);
                    part.push(b'\n');
                }
                return Ok(read);
            }
            _ if self.waiting.is_some() => Ok(self.waiting.take()),
            Form::Objects(objects) => objects.next(),
            Form::Table(table) => table.next(),
            Form::Dump(_) | Form::Server(_) if !self.rest.is_empty() => {
                return Ok(self.next_of_key(part));
            }
            Form::Dump(dump) => {
                let lines = dump.next();
                return Ok(self.begin_key(lines, part));
            }
            Form::Server(server) => {
                let lines = server.next(self.read)?;
                return Ok(self.begin_key(lines, part));
            }
        };
        let Some((at, line)) = next.map_err(|error| error.of(&self.name))? else {
            return Ok(false);
        };
        check(&line).map_err(|why| ParseError::of_key(at, &why).of(&self.name))?;
        self.read += 1;
        if self.read < at {
            self.waiting = Some((at, line));
            if self.read == 1 {
                manifest().push_to(part);
            } else {
                part.push(b'\n');
            }
            return Ok(true);
        }
        self.keys += 1;
        line.push_to(part);
        Ok(true)
    }

    /// Appends the first line of a Redis key. Returns whether there is one.
    fn begin_key(&mut self, lines: Option<Vec<Line>>, part: &mut Vec<u8>) -> bool {
        (self.rest, self.skipping) = (lines.unwrap_or_default().into(), false);
        if 1 < self.rest.len() {
            self.spans.push(self.read..self.read + self.rest.len() as u64);
        }
        self.next_of_key(part)
    }

    /// Appends its next line: a blank one if the cluster did not store the first.
    fn next_of_key(&mut self, part: &mut Vec<u8>) -> bool {
        let Some(line) = self.rest.pop_front() else { return false };
        self.read += 1;
        if self.skipping {
            part.push(b'\n');
        } else {
            line.push_to(part);
        }
        true
    }

    /// Records what a line of an export says of the whole.
    fn count(&mut self, line: &[u8]) {
        if is_key(line) {
            self.keys += 1;
        } else if !is_more(line)
            && let Ok(line) = serde_json::from_slice::<Line>(line)
        {
            // Hand-written lines may have other whitespace.
            self.keys += u64::from(!line.more && (line.key.is_some() || line.key64.is_some()));
            self.end = line.end.map(|end| end.keys).or(self.end);
        }
    }

    /// Returns why the input is truncated, if it is.
    pub(super) fn cut(&self) -> Option<String> {
        if let Form::Dump(dump) = &self.form {
            return dump.broken.clone();
        }
        match self.end {
            _ if !self.is_export() => None,
            None => Some("it has no end marker, so it is truncated".to_owned()),
            Some(keys) if keys != self.keys => {
                Some(format!("its end marker counts {keys} keys, but {} were read", self.keys))
            }
            Some(_) => None,
        }
    }
}

/// Decompresses gzip; other input passes through.
pub(super) fn unpacked(bytes: impl Read + 'static) -> io::Result<Box<dyn Read>> {
    let (head, bytes) = peeked(Box::new(bytes), GZIP.len() as u64)?;
    Ok(if head == GZIP { Box::new(MultiGzDecoder::new(bytes)) } else { bytes })
}

/// Returns the first bytes, and all of them.
fn peeked(mut bytes: Box<dyn Read>, count: u64) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut head = Vec::new();
    bytes.by_ref().take(count).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(bytes))))
}

/// A manifest for sources without one: nodes of the first release require it.
fn manifest() -> Line {
    let manifest = Manifest {
        format: FORMAT,
        cluster: String::new(),
        version: String::new(),
        at_ms: 0,
        staleness_ms: None,
        prefix64: None,
    };
    Line { export: Some(manifest), ..Line::default() }
}

/// Appends the next line of a text. Returns whether there was one.
fn next_line(text: &mut Text, part: &mut Vec<u8>) -> Result<bool, String> {
    let mut bounded = text.take(LINE_BYTES_MAX + 1);
    let begin = part.len();
    match bounded.read_until(b'\n', part) {
        // This is how truncated gzip ends.
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error.to_string()),
        _ => {}
    }
    let read = part.len() - begin;
    if LINE_BYTES_MAX < read as u64 {
        return Err("it is too long for any key and value".to_owned());
    }
    Ok(0 < read)
}

fn is_json_whole(line: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(line).is_ok()
}

/// Returns why a node would not take the key of a line, before anything is sent.
fn check(line: &Line) -> Result<(), String> {
    let length = |what: &str, text: Option<&String>, base64: Option<&String>| match (text, base64) {
        (Some(text), None) => Ok(text.len()),
        (None, Some(base64)) => {
            let bytes = from_key64(base64.as_bytes()).map(|bytes| bytes.len());
            bytes.ok_or_else(|| format!("its {what}64 is not base64url"))
        }
        (None, None) => Err(format!("it has no {what}")),
        (Some(_), Some(_)) => Err(format!("it has both {what} and {what}64")),
    };
    match length("key", line.key.as_ref(), line.key64.as_ref())? {
        0 => return Err("its key is empty".to_owned()),
        bytes if KEY_BYTES_MAX < bytes => {
            return Err(format!("its key has {bytes} bytes; a key has at most {KEY_BYTES_MAX}"));
        }
        _ => {}
    }
    let bytes = length("value", line.value.as_ref(), line.value64.as_ref())?;
    if VALUE_BYTES_MAX < bytes {
        return Err(format!("its value has {bytes} bytes; a value has at most {VALUE_BYTES_MAX}"));
    }
    if line.ttl_ms == Some(0) {
        return Err("its time to live is 0; omit it for a key that never expires".to_owned());
    }
    Ok(())
}

/// Identifies a binary file and suggests what to do with it.
fn no_text(head: &[u8]) -> Option<(&'static str, &'static str)> {
    if head.trim_ascii().is_empty() {
        return Some(("it is empty", "use a file that has keys"));
    }
    match head {
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            Some(("it is compressed", "zstdcat FILE | steadfast import -"))
        }
        [b'P', b'K', 3, 4, ..] => Some((
            "it is a spreadsheet or an archive",
            "save the sheet as \"CSV UTF-8\", and import that",
        )),
        _ if head.contains(&0) => {
            Some(("it is not text", "steadfast import --help lists the supported formats"))
        }
        _ => None,
    }
}

/// Whether the first line is that of an export.
fn is_export(head: &[u8]) -> bool {
    let line = head.trim_ascii_start().split(|byte| *byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice::<Value>(line).is_ok_and(|line| line.get("export").is_some())
}

/// Whether it begins as objects do. Keys may begin with a brace, too: `{a}1,one`.
fn is_json(head: &[u8]) -> bool {
    let mut visible = head.iter().filter(|byte| !byte.is_ascii_whitespace());
    match (visible.next(), visible.next()) {
        (Some(b'{'), next) => matches!(next, None | Some(b'"' | b'}')),
        (Some(b'['), next) => matches!(next, None | Some(b'{' | b']')),
        _ => false,
    }
}
