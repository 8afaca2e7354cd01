//! Reads keys from CSV, as spreadsheets and databases write it.
//!
//! A table has either a header row or exactly two columns, key and value. Ambiguous input is
//! rejected, with the header line that would resolve it. A title above the header is left out and reported. So is a column with
//! another name, but only if the user has named it: it may hold what changes the keys, such as their TTL.

use std::io::{self, BufRead, Chain, Read};

use csv::{ByteRecord, Reader, ReaderBuilder};
use steadfast_client::api::DATABASES;
use steadfast_client::api::bulk::Line;
use steadfast_client::api::units::parse_ms;

use super::error::{ImportParseError, LINE_BYTES_MAX};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
const DELIMITERS: &[u8] = b",;\t";
/// How many rows of a CSV file are looked at to detect its dialect.
const SAMPLE_ROWS: usize = 100;
const HEADER: &str = "add a header line: key,value";
/// What columns may be called. Those without a name are left out.
const COLUMN_NAMES: [&str; 9] = ["key", "value", "key64", "value64", "ttl", "ttl_ms", "expires_at_ms", "db", ""];
/// Stands for the name of a column that is left out.
const OTHER_COLUMN: &str = "other";
/// What a spreadsheet's last row may be called.
const SUM_NAMES: [&str; 4] = ["total", "totals", "sum", "grand total"];

/// A sentinel appended to the table: alone in a row it is skipped, inside a field it reveals an
/// unclosed quote.
const END_SENTINEL: &[u8] = b"\n\0";

pub(super) struct CsvKeyReader<R> {
    rows: CsvRowReader<R>,
    dialect: CsvDialect,
    row: ByteRecord,
    /// The line and the name of the last key, if it may be a spreadsheet's sum.
    sum_row: Option<(u64, String)>,
}

type CsvRowReader<R> = Reader<LineByLineReader<Chain<R, &'static [u8]>>>;

#[derive(Clone, Debug, PartialEq, Eq)]
struct CsvDialect {
    delimiter: u8,
    /// How many rows stand before the first key.
    skip_rows: usize,
    /// The names of the columns. A column without a name has an empty string.
    columns: Vec<String>,
    has_header: bool,
    trims_spaces: bool,
    /// The lines above the header.
    title_lines: Vec<u64>,
    /// The names of the columns that are left out, as they are written.
    other_columns: Vec<String>,
}

/// A row used to detect the dialect, with its line number.
type CsvDialectDetectionRow = (u64, Vec<String>);

/// Yields text line by line, so the CSV reader never buffers past its current row.
struct LineByLineReader<R> {
    text: R,
    /// The number of the last line that was yielded, whole or in part.
    line: u64,
    is_over: bool,
    /// How much may be read until the end of a row.
    left_bytes: u64,
    /// What was yielded from the current row on, since the CSV reader does not tell where its quotes were.
    raw: Vec<u8>,
    /// Where `raw` begins in the text.
    raw_offset: u64,
}

impl<R> LineByLineReader<R> {
    fn begin_row(&mut self, offset: u64) {
        self.raw.drain(..usize::try_from(offset - self.raw_offset).expect("a row's length is bounded"));
        self.raw_offset = offset;
        self.left_bytes = LINE_BYTES_MAX;
    }

    /// Returns the text as it was written, from the first field of the current row on.
    fn raw_row(&self) -> &[u8] {
        // The CSV reader skips a mark at the start of the text.
        let raw = self.raw.strip_prefix(BYTE_ORDER_MARK).filter(|_| self.raw_offset == 0).unwrap_or(&self.raw[..]);
        let line_ends = raw.iter().take_while(|byte| matches!(**byte, b'\r' | b'\n')).count();
        &raw[line_ends..]
    }
}

impl<R: BufRead> Read for LineByLineReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let there = self.text.fill_buf()?;
        let there = &there[..there.len().min(buffer.len())];
        let end = there.iter().position(|byte| *byte == b'\n');
        let count = end.map_or(there.len(), |end| end + 1);
        buffer[..count].copy_from_slice(&there[..count]);
        self.raw.extend_from_slice(&there[..count]);
        self.text.consume(count);
        if 0 < count {
            self.line += u64::from(self.is_over);
            self.is_over = end.is_some();
        }
        let left_bytes = self.left_bytes.checked_sub(count as u64);
        self.left_bytes = left_bytes
            .ok_or_else(|| io::Error::other("a row is too long for any key and value; is a quote left open?"))?;
        Ok(count)
    }
}

fn new_csv_reader<R: BufRead>(text: R, delimiter: u8) -> CsvRowReader<R> {
    let (text, left_bytes) = (text.chain(END_SENTINEL), LINE_BYTES_MAX);
    let text = LineByLineReader { text, line: 0, is_over: true, left_bytes, raw: Vec::new(), raw_offset: 0 };
    ReaderBuilder::new().has_headers(false).flexible(true).delimiter(delimiter).from_reader(text)
}

/// Reads the next row that is not empty. Returns the number of its first line.
fn read_next_row<R: BufRead>(
    rows: &mut CsvRowReader<R>,
    row: &mut ByteRecord,
) -> Result<Option<u64>, ImportParseError> {
    loop {
        let offset = rows.position().byte();
        rows.get_mut().begin_row(offset);
        let read = rows.read_byte_record(row);
        let end = rows.get_ref().line;
        let more = read.map_err(|error| ImportParseError::from_io_error(end, &error.into()))?;
        if !more {
            return Ok(None);
        }
        // The table itself may have such a row, so it does not prove the end.
        let is_sentinel = row.len() == 1 && row[0] == END_SENTINEL[1..];
        if !is_sentinel && row.iter().any(|field| !field.trim_ascii().is_empty()) {
            let ends = row.as_slice().iter().filter(|byte| **byte == b'\n').count();
            return Ok(Some(end - ends as u64));
        }
    }
}

impl<R: BufRead> CsvKeyReader<R> {
    /// Reads the CSV file `text`, whose dialect is detected from `head`, its first bytes.
    pub(super) fn new(text: R, head: &[u8], is_whole: bool) -> Result<Self, ImportParseError> {
        let dialect = CsvDialect::detect(head, is_whole)?;
        let (mut rows, mut row) = (new_csv_reader(text, dialect.delimiter), ByteRecord::new());
        for _ in 0..dialect.skip_rows {
            read_next_row(&mut rows, &mut row)?;
        }
        Ok(Self { rows, dialect, row, sum_row: None })
    }

    pub(super) fn has_header(&self) -> bool {
        self.dialect.has_header
    }

    pub(super) fn has_databases(&self) -> bool {
        self.dialect.columns.iter().any(|it| it == "db")
    }

    pub(super) fn other_columns(&self) -> &[String] {
        &self.dialect.other_columns
    }

    /// Returns what was left out of the rows read so far, and what perhaps should have been.
    pub(super) fn remarks(&self) -> Vec<String> {
        let sum = self.sum_row.iter().map(|(line, key)| {
            format!(
                "ends with the key {key:?} on line {line}, which was imported; delete it if it is a spreadsheet's sum"
            )
        });
        let titles = self.dialect.title_lines.iter();
        titles.map(|line| format!("has a title on line {line}, which was left out")).chain(sum).collect()
    }

    /// Returns the next key, and on which line it begins.
    pub(super) fn next_key(&mut self) -> Result<Option<(u64, Line)>, ImportParseError> {
        let Some(at) = read_next_row(&mut self.rows, &mut self.row)? else { return Ok(None) };
        if self.row.iter().next_back().is_some_and(|field| field.ends_with(END_SENTINEL)) {
            return Err(ImportParseError::new(at, "a quote is opened and not closed", "close it"));
        }
        let mut raw = self.rows.get_ref().raw_row();
        if raw.starts_with(BYTE_ORDER_MARK) {
            let why = "it begins with a byte order mark, as if two files were joined here";
            return Err(ImportParseError::new(at, why, "import each file by itself, or remove the mark"));
        }
        let mut line = Line::default();
        for (i, field) in self.row.iter().enumerate() {
            let (quoted_bytes, rest) = pass_raw_field(raw, field.len());
            raw = rest;
            let text = self.dialect.field_text(at, field_as_utf8(at, field)?, quoted_bytes)?;
            let name = self.dialect.columns.get(i).map_or("", String::as_str);
            set_column_value(&mut line, name, text).map_err(|why| ImportParseError::invalid_record(at, &why))?;
        }
        // Of two columns for the same each row fills one.
        line.key.take_if(|key| key.is_empty() && line.key64.is_some());
        line.value.take_if(|value| value.is_empty() && line.value64.is_some());
        let is_sum =
            |key: &&String| SUM_NAMES.iter().any(|it| key.trim().trim_end_matches(':').eq_ignore_ascii_case(it));
        self.sum_row = line.key.as_ref().filter(is_sum).map(|key| (at, key.clone()));
        Ok(Some((at, line)))
    }
}

/// Passes the first field of `raw`, which was read as `field_bytes` bytes. Returns how many of those stood between
/// quotes, if it is quoted, and what follows its delimiter.
fn pass_raw_field(raw: &[u8], field_bytes: usize) -> (Option<usize>, &[u8]) {
    let Some(mut rest) = raw.strip_prefix(b"\"") else {
        return (None, raw.get(field_bytes + 1..).unwrap_or_default());
    };
    let mut quoted_bytes = 0;
    loop {
        rest = match rest {
            [b'"', b'"', ..] => &rest[2..],
            [b'"', ..] | [] => break,
            _ => &rest[1..],
        };
        quoted_bytes += 1;
    }
    // The closing quote and the delimiter take a byte each.
    (Some(quoted_bytes), rest.get(field_bytes.saturating_sub(quoted_bytes) + 2..).unwrap_or_default())
}

fn set_column_value(line: &mut Line, name: &str, text: &str) -> Result<(), String> {
    let number = || text.trim().parse().map_err(|_no_number| format!("{name} is not a number: {text}"));
    match name {
        "key" => line.key = Some(text.to_owned()),
        "value" => line.value = Some(text.to_owned()),
        _ if name == OTHER_COLUMN || text.trim().is_empty() => {}
        "key64" => line.key64 = Some(text.trim().to_owned()),
        "value64" => line.value64 = Some(text.trim().to_owned()),
        "ttl" | "ttl_ms" if line.ttl_ms.is_some() => return Err("it has both ttl and ttl_ms".to_owned()),
        "db" => {
            let db = text.trim().parse().ok().filter(|db| *db < DATABASES);
            line.db = db.ok_or_else(|| format!("db is not a number from 0 to {}: {text}", DATABASES - 1))?;
        }
        "ttl" => {
            line.ttl_ms = Some(parse_ms(text.trim()).map_err(|error| error.to_string())?);
        }
        "ttl_ms" => line.ttl_ms = Some(number()?),
        "expires_at_ms" => line.expires_at_ms = Some(number()?),
        _ => {
            return Err(format!(
                "it has too many columns ({text:?} is left over); quote values that contain the \
                 delimiter"
            ));
        }
    }
    Ok(())
}

fn field_as_utf8(line: u64, field: &[u8]) -> Result<&str, ImportParseError> {
    std::str::from_utf8(field).map_err(|_bytes| ImportParseError::not_utf8(line))
}

impl CsvDialect {
    /// Returns what a field stands for, unless its quotes leave that in doubt.
    fn field_text<'a>(
        &self,
        line: u64,
        text: &'a str,
        quoted_bytes: Option<usize>,
    ) -> Result<&'a str, ImportParseError> {
        let trimmed = match quoted_bytes.and_then(|bytes| text.split_at_checked(bytes)) {
            Some((quoted, after)) if after.trim().is_empty() => quoted,
            Some(_) => {
                let fix =
                    "put quotes around the whole field, and write each quote within it twice, without a backslash";
                return Err(ImportParseError::new(line, "a field goes on after its closing quote", fix));
            }
            None if text.starts_with(' ') && text.trim_start().starts_with('"') => {
                let why = "a quote follows a space, so it would be part of the value";
                return Err(ImportParseError::new(line, why, "remove the spaces after the commas"));
            }
            None => text.trim(),
        };
        Ok(if self.trims_spaces { trimmed } else { text })
    }

    /// Detects the dialect from the first rows.
    fn detect(head: &[u8], is_whole: bool) -> Result<Self, ImportParseError> {
        // Excel's `sep=` line.
        let told = head.strip_prefix(b"sep=").and_then(|rest| rest.first());
        let skip = usize::from(told.is_some());
        let delimiters = told.map_or(DELIMITERS, std::slice::from_ref);
        let samples: Vec<_> =
            delimiters.iter().map(|delimiter| (*delimiter, sample_rows(head, *delimiter, is_whole))).collect();
        for (delimiter, rows) in &samples {
            let Some(at) = rows.iter().skip(skip).position(|(_, row)| is_header(row)) else {
                continue;
            };
            let (line, names) = &rows[skip + at];
            // Rows with two fields may be keys of a table without a header.
            let above = &rows[skip..skip + at];
            if above.iter().any(|(_, row)| 1 < row.iter().filter(|field| !field.trim().is_empty()).count()) {
                let why = "it looks like a header, but is not the first line";
                let fix = "remove the lines above it; if it is really a key, add a header \
                     line at the top";
                return Err(ImportParseError::new(*line, why, fix));
            }
            let mut other_columns = Vec::new();
            let columns = column_names(*line, names, &mut other_columns)?;
            let trims_spaces = names.iter().any(|name| name.trim() != name);
            return Ok(Self {
                delimiter: *delimiter,
                skip_rows: skip + at + 1,
                columns,
                has_header: true,
                trims_spaces,
                title_lines: above.iter().map(|(line, _)| *line).collect(),
                other_columns,
            });
        }
        let first = samples.iter().find_map(|(_, rows)| rows.get(skip).filter(|it| has_only_known_column_names(&it.1)));
        if let Some((line, _)) = first {
            let why = "it looks like a header, but lacks a key or value column";
            let fix = "name the columns key and value; if it is really a key, add the header \
                 `key,value` above it";
            return Err(ImportParseError::new(*line, why, fix));
        }
        Self::detect_headerless(&samples, skip)
    }

    /// Detects the dialect of a key-value table without a header.
    fn detect_headerless(
        samples: &[(u8, Vec<CsvDialectDetectionRow>)],
        skip_rows: usize,
    ) -> Result<Self, ImportParseError> {
        let is_pair =
            |(_, row): &CsvDialectDetectionRow| 2 <= row.len() && row[2..].iter().all(|more| more.trim().is_empty());
        let fits = samples.iter().filter(|(_, rows)| rows.iter().skip(skip_rows).all(is_pair));
        let (delimiter, rows) = match fits.collect::<Vec<_>>()[..] {
            [(delimiter, rows)] => (*delimiter, rows),
            [] => {
                let rows = samples.first().map_or(&[][..], |(_, rows)| rows);
                let odd = rows.iter().skip(skip_rows).find(|row| !is_pair(row));
                let (line, count) = odd.map_or((1, 0), |(line, row)| (*line, row.len()));
                let why = format!("it has {count} columns, not a key and a value");
                return Err(ImportParseError::new(line, &why, HEADER));
            }
            _ => {
                let why = "its delimiter is ambiguous: more than one gives two columns";
                return Err(ImportParseError::new(1 + skip_rows as u64, why, HEADER));
            }
        };
        if rows.iter().skip(skip_rows).all(|(_, row)| row[1].starts_with(' ')) {
            let why = "every value starts with a space";
            let fix = "add the header `key,value` to keep the spaces, or `key, value` to drop them";
            return Err(ImportParseError::new(1 + skip_rows as u64, why, fix));
        }
        let columns = vec!["key".to_owned(), "value".to_owned()];
        let (title_lines, other_columns) = Default::default();
        Ok(Self { delimiter, skip_rows, columns, has_header: false, trims_spaces: false, title_lines, other_columns })
    }
}

/// Returns the first rows that are not empty, each with its line, as they are with this delimiter.
fn sample_rows(head: &[u8], delimiter: u8, is_whole: bool) -> Vec<CsvDialectDetectionRow> {
    let mut rows = new_csv_reader(head, delimiter);
    let (mut row, mut found) = (ByteRecord::new(), Vec::new());
    while found.len() < SAMPLE_ROWS
        && let Ok(Some(line)) = read_next_row(&mut rows, &mut row)
    {
        let fields = row.iter().map(|field| String::from_utf8_lossy(field).into_owned());
        found.push((line, fields.collect()));
    }
    // The last row may be cut off by the sample's end.
    if !is_whole && found.len() < SAMPLE_ROWS && 1 < found.len() {
        found.pop();
    }
    found
}

fn is_header(row: &[String]) -> bool {
    let has = |name: &str| row.iter().any(|field| field.trim().eq_ignore_ascii_case(name));
    (has("key") || has("key64")) && (has("value") || has("value64"))
}

/// Whether a row looks like an incomplete header rather than data.
fn has_only_known_column_names(row: &[String]) -> bool {
    let is_name = |field: &String| {
        let field = field.trim();
        !field.is_empty() && COLUMN_NAMES.iter().any(|name| field.eq_ignore_ascii_case(name))
    };
    1 < row.len() && row.iter().all(is_name)
}

/// Returns what the columns of a header stand for, and adds those to `left_out` that an import does not know.
fn column_names(line: u64, header: &[String], left_out: &mut Vec<String>) -> Result<Vec<String>, ImportParseError> {
    let mut names = Vec::new();
    for written in header.iter().map(|name| name.trim()) {
        let name = written.to_lowercase();
        if !COLUMN_NAMES.contains(&name.as_str()) {
            left_out.push(written.to_owned());
            names.push(OTHER_COLUMN.to_owned());
        } else if name.is_empty() || !names.contains(&name) {
            names.push(name);
        } else {
            return Err(ImportParseError::new(line, &format!("the column {name:?} occurs twice"), "remove one"));
        }
    }
    Ok(names)
}
