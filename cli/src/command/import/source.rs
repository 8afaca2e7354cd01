//! Detects the input format and converts it to export lines.
//!
//! ```text
//!   UTF-8, UTF-16 --> text --> an export      its lines, as they are
//!   gzip or not                JSON objects   a line each
//!         |                    a table        a line for each row
//!         `-------> Redis      a file, or a server that runs: lines for each key that is taken
//!   memcached, a server that runs             a line for each key
//! ```
//!
//! Line numbers are preserved, because errors and resumption refer to them: gaps between keys are
//! padded with blank lines.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::ops::Range;

use flate2::read::MultiGzDecoder;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use steadfast_client::api::bulk::{FORMAT, Line, Manifest};
use steadfast_client::api::key::{from_key64, parse_text_or_base64};
use steadfast_client::api::{LONG_KEY_BYTES_MAX, VALUE_BYTES_MAX};
use steadfast_rdb::{SIGNATURE_BYTES, is_rdb};

use super::csv_keys::CsvKeyReader;
use super::error::{ImportParseError, LINE_BYTES_MAX, unusable_source_error};
use super::json_keys::JsonRecordStreamReader;
use super::memcached::server::{MemcachedServerReader, SkippedMemcachedKeys};
use super::merge::MergedDatabases;
use super::redis::libraries::SourceLibraries;
use super::redis::rdb::RdbImportSource;
use super::redis::server::{RedisScanPosition, RedisServerScanner};
use crate::command::error::CliError;
use crate::command::export::{is_continuation_line, is_first_line_of_key};
use crate::command::text;
use crate::output::skipped::SkippedImportKeys;

const FORMAT_DETECTION_BYTES: u64 = 64 << 10;
pub(super) const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A file, pipe or server to import from, read as numbered lines in the export format.
pub(super) struct ImportSource {
    pub(super) name: String,
    input: ImportFormatReader,
    /// The next key, until the lines before it are read.
    pending_key: Option<(u64, Line)>,
    /// What was read of an export beyond `lines_read`: a line, if there is one, or why it cannot be read.
    next_line: Option<Result<(Vec<u8>, bool), String>>,
    /// The lines of a Redis key that are still to come.
    rest: VecDeque<Line>,
    /// Redis keys of several lines that are not completely imported: the line before each, and its last.
    spans: Vec<(Range<u64>, ImportedCollection)>,
    pub(super) lines_read: u64,
    keys: u64,
    end: Option<u64>,
    /// Whether continuation lines of the last key are skipped, because it was not stored.
    pub(super) skipping: bool,
    /// The line after which such skipping last began.
    pub(super) passed_over_at: Option<u64>,
    /// The database that was exported, if it was only one.
    exported_db: Option<u8>,
    /// Whether a manifest has named a cluster.
    has_exporter: bool,
    merged: Option<MergedDatabases>,
}

/// A Redis key that takes several lines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportedCollection {
    pub(super) db: u8,
    pub(super) key: Vec<u8>,
}

type BoxedTextReader = Box<dyn BufRead>;

enum ImportFormatReader {
    Export(BoxedTextReader),
    Json(JsonRecordStreamReader<BoxedTextReader>),
    Csv(Box<CsvKeyReader<BoxedTextReader>>),
    Rdb(Box<RdbImportSource>),
    Server(Box<RedisServerScanner>),
    Memcached(Box<MemcachedServerReader>),
}

impl ImportSource {
    /// Detects the format from the first bytes.
    pub(super) fn new(bytes: impl Read + 'static, name: &str) -> Result<Self, CliError> {
        let unreadable = |error| ImportParseError::from_io_error(1, &error).into_command_error(name);
        let (head, bytes) =
            decompress_if_gzip(bytes).and_then(|it| peek_head(it, SIGNATURE_BYTES)).map_err(unreadable)?;
        if is_rdb(&head) {
            let dump = RdbImportSource::new(bytes).map_err(unreadable)?;
            return Ok(Self::from_input(name, ImportFormatReader::Rdb(Box::new(dump)), 0));
        }
        let mut text = text::utf8_reader(bytes).map_err(unreadable)?;
        let mut head = Vec::new();
        text.by_ref().take(FORMAT_DETECTION_BYTES).read_to_end(&mut head).map_err(unreadable)?;
        let is_whole = (head.len() as u64) < FORMAT_DETECTION_BYTES;
        let text: BoxedTextReader = Box::new(BufReader::new(Cursor::new(head.clone()).chain(text)));
        if let Some((what, advice)) = unsupported_format_reason(&head) {
            return Err(unusable_source_error(name, what, advice));
        }
        let form = if looks_like_export(&head) {
            ImportFormatReader::Export(text)
        } else if looks_like_json(&head) || (has_name_of_json(name) && !may_be_table(&head, is_whole)) {
            ImportFormatReader::Json(JsonRecordStreamReader::new(text))
        } else {
            let table = CsvKeyReader::new(text, &head, is_whole);
            ImportFormatReader::Csv(Box::new(table.map_err(|misread| misread.into_command_error(name))?))
        };
        Ok(Self::from_input(name, form, 0))
    }

    /// Reads a live server, numbering its lines after `lines`.
    pub(super) fn from_redis_server(server: RedisServerScanner, lines: u64) -> Self {
        let name = server.name.clone();
        Self::from_input(&name, ImportFormatReader::Server(Box::new(server)), lines)
    }

    /// Reads a live memcached server, numbering its lines after `lines`.
    pub(super) fn from_memcached_server(server: MemcachedServerReader, lines: u64) -> Self {
        let name = server.name().to_owned();
        Self::from_input(&name, ImportFormatReader::Memcached(Box::new(server)), lines)
    }

    fn from_input(name: &str, input: ImportFormatReader, lines_read: u64) -> Self {
        let name = name.to_owned();
        Self {
            name,
            input,
            pending_key: None,
            next_line: None,
            rest: VecDeque::new(),
            spans: Vec::new(),
            lines_read,
            keys: 0,
            end: None,
            skipping: false,
            passed_over_at: None,
            exported_db: None,
            has_exporter: false,
            merged: None,
        }
    }

    /// Whether the source is an export, which has an end marker.
    pub(super) fn is_export(&self) -> bool {
        matches!(self.input, ImportFormatReader::Export(_))
    }

    /// Whether the keys come from a store, where those without a TTL did not expire. Of an export that is known once its
    /// first line is read.
    pub(super) fn is_of_store(&self) -> bool {
        self.has_exporter || matches!(self.input, ImportFormatReader::Rdb(_) | ImportFormatReader::Server(_))
    }

    /// Has a memcached's items marked as such, which a node of an earlier release would refuse.
    pub(super) fn mark_items(&mut self) {
        if let ImportFormatReader::Memcached(server) = &mut self.input {
            server.marks_items = true;
        }
    }

    /// Returns what the user should know of how the source is read, such as that a CSV file has no header.
    pub(super) fn source_caveat(&self) -> Option<&'static str> {
        if let ImportFormatReader::Csv(table) = &self.input
            && !table.has_header()
        {
            return Some("has no header: the first column is read as keys, the second as values");
        }
        None
    }

    /// Refuses a table with a column that an import does not know, unless it is `ignored`.
    pub(super) fn check_columns(&self, ignored: &[String]) -> Result<(), CliError> {
        let ImportFormatReader::Csv(table) = &self.input else { return Ok(()) };
        let is_ignored = |name: &&String| ignored.iter().any(|it| it.trim().to_lowercase() == name.to_lowercase());
        let unknown = Vec::from_iter(table.other_columns().iter().filter(|name| !is_ignored(name)));
        if unknown.is_empty() {
            return Ok(());
        }
        let names = Vec::from_iter(unknown.iter().map(|name| format!("{name:?}"))).join(", ");
        let advice = "the columns are key, value, ttl (such as 60s), ttl_ms, expires_at_ms and db; rename it, or leave it \
                      out with --ignore-column NAME";
        Err(unusable_source_error(
            &self.name,
            &format!("it has a column that an import does not know: {names}"),
            advice,
        ))
    }

    /// Given that everything up to `lines` is imported, returns the line and server position to
    /// resume from.
    pub(super) fn resume_position(&mut self, lines: u64) -> (u64, Option<RedisScanPosition>) {
        // A collection restarts from its first line: repeating a line of a list would duplicate items.
        self.spans.retain(|(span, _)| lines < span.end);
        let lines = self.spans.first().map_or(lines, |(span, _)| lines.min(span.start));
        let place =
            if let ImportFormatReader::Server(server) = &mut self.input { server.resume_position(lines) } else { None };
        (lines, place)
    }

    /// Returns the Redis key of which the cluster has stored a part, if everything up to `lines` is imported.
    pub(super) fn unfinished_collection(&self, lines: u64) -> Option<ImportedCollection> {
        let (span, collection) = self.spans.iter().find(|(span, _)| span.start < lines && lines < span.end)?;
        self.passed_over_at.is_none_or(|at| at <= span.start).then(|| collection.clone())
    }

    /// Refuses the export of another database than `db`: its lines name their database, and would overwrite that.
    pub(super) fn check_goes_to(&self, db: Option<u8>) -> Result<(), CliError> {
        let Some((from, to)) = self.exported_db.zip(db).filter(|(from, to)| 0 < *from && from != to) else {
            return Ok(());
        };
        let what =
            format!("the keys of {} return to database {from}, so none was imported into database {to}", self.name);
        Err(CliError::usage(what, "leave out --db, or take the field \"db\" out of all lines"))
    }

    /// Makes reading fail at a key that would replace one of another database, if database 0 goes to `db`.
    pub(super) fn refuse_merged_keys(&mut self, db: Option<u8>) {
        let has_databases = !matches!(&self.input, ImportFormatReader::Csv(table) if !table.has_databases());
        self.merged = MergedDatabases::new(db.filter(|_| has_databases));
    }

    /// Whether a later line may be [refused](Self::refuse_merged_keys).
    pub(super) fn may_merge_keys(&self) -> bool {
        self.merged.is_some() && self.exported_db.is_none()
    }

    /// Leaves out the remaining lines of the current key, which the cluster has not stored.
    pub(super) fn pass_over_key(&mut self) {
        self.skipping = true;
        self.passed_over_at = Some(self.lines_read);
    }

    /// Reads past the lines that an interrupted import has sent.
    pub(super) fn skip_lines(&mut self, lines: u64, passed_over_at: Option<u64>) -> Result<(), CliError> {
        let mut line = Vec::new();
        while self.lines_read < lines && self.append_next_line(&mut line)? {
            if passed_over_at == Some(self.lines_read) {
                self.pass_over_key();
            }
            line.clear();
        }
        Ok(())
    }

    /// Returns how many of an export's first `lines` remain without a collection that goes on after them, and the
    /// line that follows all `lines`.
    pub(super) fn lines_of_whole_keys(mut self, lines: u64) -> Result<(u64, Option<Line>), CliError> {
        let mut line = Vec::new();
        let mut whole = 0;
        while self.append_next_line(&mut line)? {
            if !continues_collection(&line) {
                whole = self.lines_read - 1;
            }
            if lines < self.lines_read {
                break;
            }
            line.clear();
        }
        Ok((whole, serde_json::from_slice(&line).ok()))
    }

    pub(super) fn skipped_keys(&self) -> SkippedImportKeys {
        match &self.input {
            ImportFormatReader::Rdb(dump) => dump.skipped.clone(),
            ImportFormatReader::Server(server) => server.skipped_keys().clone(),
            ImportFormatReader::Memcached(server) => server.skipped.keys.clone(),
            ImportFormatReader::Export(_) | ImportFormatReader::Json(_) | ImportFormatReader::Csv(_) => {
                SkippedImportKeys::default()
            }
        }
    }

    pub(super) fn skipped_memcached_keys(&self) -> Option<SkippedMemcachedKeys> {
        if let ImportFormatReader::Memcached(server) = &self.input { Some(server.skipped.clone()) } else { None }
    }

    /// Returns the function libraries, once all lines are read.
    pub(super) fn take_libraries(&mut self) -> Result<SourceLibraries, CliError> {
        match &mut self.input {
            ImportFormatReader::Rdb(dump) => Ok(std::mem::take(&mut dump.libraries)),
            ImportFormatReader::Server(server) => server.fetch_libraries(),
            ImportFormatReader::Export(_)
            | ImportFormatReader::Json(_)
            | ImportFormatReader::Csv(_)
            | ImportFormatReader::Memcached(_) => Ok(SourceLibraries::default()),
        }
    }

    /// Appends the next line to `part`. Returns whether there was one.
    pub(super) fn append_next_line(&mut self, part: &mut Vec<u8>) -> Result<bool, CliError> {
        let begin = part.len();
        let is_read = self.append_converted_line(part)?;
        if self.may_merge_keys()
            && let Some(merged) = &mut self.merged
        {
            merged.add_line(&part[begin..])?;
        }
        Ok(is_read)
    }

    fn append_converted_line(&mut self, part: &mut Vec<u8>) -> Result<bool, CliError> {
        let next = match &mut self.input {
            ImportFormatReader::Export(text) => {
                let begin = part.len();
                let read = match self.next_line.take() {
                    Some(next) => next.map(|(line, is_read)| {
                        part.extend(line);
                        is_read
                    }),
                    None => append_text_line(text, part),
                };
                let mut read = read.map_err(|why| {
                    ImportParseError::new(self.lines_read + 1, &why, "check the file").into_command_error(&self.name)
                })?;
                if !part.ends_with(b"\n") && !is_complete_json(&part[begin..]) {
                    // The file was cut within this line, which [`Self::truncation_reason`] tells.
                    part.truncate(begin);
                    read = false;
                }
                self.lines_read += u64::from(read);
                if !continues_collection(&part[begin..]) {
                    self.count_keys_and_note_end_marker(&part[begin..]);
                    self.skipping = false;
                }
                if self.skipping {
                    part.truncate(begin);
                    part.push(b'\n');
                }
                return Ok(read);
            }
            ImportFormatReader::Memcached(server) => {
                let read = server.append_line(self.lines_read + 1, part)?;
                self.lines_read += u64::from(read);
                return Ok(read);
            }
            _ if self.pending_key.is_some() => Ok(self.pending_key.take()),
            ImportFormatReader::Json(objects) => objects.next_key(),
            ImportFormatReader::Csv(table) => table.next_key(),
            ImportFormatReader::Rdb(_) | ImportFormatReader::Server(_) if !self.rest.is_empty() => {
                return Ok(self.append_next_queued_line(part));
            }
            ImportFormatReader::Rdb(dump) => {
                let lines = dump.next_key_lines();
                return Ok(self.queue_key_and_emit_first_line(lines, part));
            }
            ImportFormatReader::Server(server) => {
                let lines = server.next_key_lines(self.lines_read)?;
                return Ok(self.queue_key_and_emit_first_line(lines, part));
            }
        };
        let Some((at, line)) = next.map_err(|error| error.into_command_error(&self.name))? else {
            return Ok(false);
        };
        validate_key_line(&line)
            .map_err(|why| ImportParseError::invalid_record(at, &why).into_command_error(&self.name))?;
        self.lines_read += 1;
        if self.lines_read < at {
            self.pending_key = Some((at, line));
            if self.lines_read == 1 {
                blank_export_header_line().push_to(part);
            } else {
                part.push(b'\n');
            }
            return Ok(true);
        }
        self.keys += 1;
        line.push_to(part);
        Ok(true)
    }

    /// Whether a collection in the last line may go on. In an export that is cut there, it may, unless the user wants the
    /// `partial` input.
    pub(super) fn may_continue_collection(&mut self, partial: bool) -> bool {
        let ImportFormatReader::Export(text) = &mut self.input else { return !self.rest.is_empty() };
        if self.end.is_some() {
            return false;
        }
        let next = self.next_line.get_or_insert_with(|| {
            let mut line = Vec::new();
            append_text_line(text, &mut line).map(|is_read| (line, is_read))
        });
        match next {
            Ok((line, true)) if line.ends_with(b"\n") || is_complete_json(line) => continues_collection(line),
            Ok(_) | Err(_) => !partial,
        }
    }

    /// Returns what the user should know of a CSV file that has been read.
    pub(super) fn remarks_on_table(&self) -> Vec<String> {
        if let ImportFormatReader::Csv(table) = &self.input { table.remarks() } else { Vec::new() }
    }

    /// Appends the first line of a Redis key. Returns whether there is one.
    fn queue_key_and_emit_first_line(&mut self, lines: Option<Vec<Line>>, part: &mut Vec<u8>) -> bool {
        (self.rest, self.skipping) = (lines.unwrap_or_default().into(), false);
        if let Some(second) = self.rest.get(1) {
            let key =
                parse_text_or_base64(second.key.clone(), second.key64.clone(), "key").expect("each line names it");
            let collection = ImportedCollection { db: second.db, key: key.to_vec() };
            self.spans.push((self.lines_read..self.lines_read + self.rest.len() as u64, collection));
        }
        self.append_next_queued_line(part)
    }

    /// Appends the next line of the current Redis key: a blank line if the cluster did not store the key's first.
    fn append_next_queued_line(&mut self, part: &mut Vec<u8>) -> bool {
        let Some(line) = self.rest.pop_front() else { return false };
        self.lines_read += 1;
        if self.skipping {
            part.push(b'\n');
        } else {
            line.push_to(part);
        }
        true
    }

    /// Counts the keys of an export, and notes its end marker.
    fn count_keys_and_note_end_marker(&mut self, line: &[u8]) {
        if is_first_line_of_key(line) {
            self.keys += 1;
        } else if let Ok(line) = serde_json::from_slice::<Line>(line) {
            // Hand-written lines may have other whitespace.
            self.keys += u64::from(line.key.is_some() || line.key64.is_some());
            self.has_exporter |= line.export.as_ref().is_some_and(|manifest| !manifest.cluster.is_empty());
            self.exported_db = line.export.and_then(|manifest| manifest.db).or(self.exported_db);
            self.end = line.end.map(|end| end.keys).or(self.end);
        }
    }

    pub(super) fn truncation_reason(&self) -> Option<String> {
        if let ImportFormatReader::Rdb(dump) = &self.input {
            return dump.error.clone();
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

/// Decompresses input whose first bytes are those of gzip, whatever the name of the file.
pub fn decompress_if_gzip(bytes: impl Read + 'static) -> io::Result<Box<dyn Read>> {
    let (head, bytes) = peek_head(Box::new(bytes), GZIP_MAGIC.len() as u64)?;
    Ok(if head == GZIP_MAGIC { Box::new(MultiGzDecoder::new(bytes)) } else { bytes })
}

/// Returns the first `count` bytes, and a reader of the whole input.
fn peek_head(mut bytes: Box<dyn Read>, count: u64) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut head = Vec::new();
    bytes.by_ref().take(count).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(bytes))))
}

/// The header line of an export, for sources without one: nodes of the first release require it.
fn blank_export_header_line() -> Line {
    let manifest = Manifest {
        format: FORMAT,
        cluster: String::new(),
        version: String::new(),
        at_ms: 0,
        staleness_ms: None,
        prefix64: None,
        db: None,
    };
    Line { export: Some(manifest), ..Line::default() }
}

/// Appends the next line of a text. Returns whether there was one.
fn append_text_line(text: &mut BoxedTextReader, part: &mut Vec<u8>) -> Result<bool, String> {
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

/// Like [`is_continuation_line`], but also if another program has respaced or reordered the line's fields.
fn continues_collection(line: &[u8]) -> bool {
    let may_have_field = || str::from_utf8(line).is_ok_and(|text| text.contains("\"more\""));
    is_continuation_line(line) || (may_have_field() && serde_json::from_slice::<Line>(line).is_ok_and(|it| it.more))
}

fn is_complete_json(line: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(line).is_ok()
}

/// Returns why a node would not take the key of a line, before anything is sent.
fn validate_key_line(line: &Line) -> Result<(), String> {
    let length = |what: &str, text: Option<&String>, base64: Option<&String>| match (text, base64) {
        (Some(text), None) => Ok(text.len()),
        (None, Some(base64)) => {
            let bytes = from_key64(base64.as_bytes()).map(|bytes| bytes.len());
            bytes.ok_or_else(|| format!("its {what}64 is not base64url"))
        }
        (None, None) => Err(format!("it has no {what}")),
        (Some(_), Some(_)) => Err(format!("it has both {what} and {what}64")),
    };
    let bytes = length("key", line.key.as_ref(), line.key64.as_ref())?;
    if bytes == 0 {
        // In a file that is no export, it is more likely a missing cell than Redis's empty key.
        return Err("its key is empty".to_owned());
    }
    if LONG_KEY_BYTES_MAX < bytes {
        return Err(format!("its key has {bytes} bytes; a key has at most {LONG_KEY_BYTES_MAX}"));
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
fn unsupported_format_reason(head: &[u8]) -> Option<(&'static str, &'static str)> {
    if head.trim_ascii().is_empty() {
        return Some(("it is empty", "use a file that has keys"));
    }
    match head {
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(("it is compressed", "zstdcat FILE | steadfast import -")),
        [b'P', b'K', 3, 4, ..] => {
            Some(("it is a spreadsheet or an archive", "save the sheet as \"CSV UTF-8\", and import that"))
        }
        _ if head.contains(&0) => Some(("it is not text", "steadfast import --help lists the supported formats")),
        _ => None,
    }
}

fn looks_like_export(head: &[u8]) -> bool {
    let line = head.trim_ascii_start().split(|byte| *byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice::<Value>(line).is_ok_and(|line| line.get("export").is_some())
}

/// Whether `head` begins as JSON objects do. Keys may begin with a brace, too: `{a}1,one`.
fn looks_like_json(head: &[u8]) -> bool {
    let mut visible = head.iter().filter(|byte| !byte.is_ascii_whitespace());
    match (visible.next(), visible.next()) {
        (Some(b'{'), next) => matches!(next, None | Some(b'"' | b'}')),
        (Some(b'['), next) => matches!(next, None | Some(b'{' | b']')),
        _ => false,
    }
}

fn has_name_of_json(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    matches!(name.trim_end_matches(".gz").rsplit_once('.'), Some((_, "json" | "jsonl" | "ndjson")))
}

/// Whether `head` begins as a table does, and has no line of JSON with a key, whose commas only look like delimiters.
fn may_be_table(head: &[u8], is_whole: bool) -> bool {
    let has_key = |line: &[u8]| serde_json::from_slice::<Value>(line).is_ok_and(|line| line.get("key").is_some());
    CsvKeyReader::new(head, head, is_whole).is_ok() && !head.split(|byte| *byte == b'\n').any(has_key)
}
