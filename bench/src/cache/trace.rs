//! Reads a trace in the CSV form of Twitter's cache traces, one line at a time.
//!
//! That form does not quote keys, although they can contain commas. So surplus fields of a line belong to its key.

use std::borrow::Cow;
use std::fs::File;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use super::lines::{LINE_BYTES_MAX, TextLines};
use super::request::{CacheOperation, CacheRequest};
use crate::error::BenchError;
use crate::numbers::{VALUE_BYTES_MAX, format_with_commas, sanitize_for_terminal};
use crate::wire::memcached::TTL_MAX;

const FORM: &str = "timestamp,key,key size,value size,client id,operation,TTL";
const SEPARATORS: &[u8] = b",;\t|";
const KEY_BYTES_MAX: usize = 64 << 10;
const MEMCACHED_KEY_BYTES_MAX: usize = 250;
/// The first bytes of compressed files, and the commands that unpack them.
const COMPRESSIONS: [(&[u8], &str); 6] = [
    (b"\x28\xb5\x2f\xfd", "zstd -dc"),
    // A parallel zstd begins with a frame that is skipped.
    (b"\x50\x2a\x4d\x18", "zstd -dc"),
    (b"\x1f\x8b", "gzip -dc"),
    (b"\xfd7zXZ", "xz -dc"),
    (b"BZh", "bzip2 -dc"),
    (b"PK\x03\x04", "unzip -p"),
];

/// Yields the requests of a trace, or the error of a bad line.
#[derive(Debug)]
pub(super) struct TraceReader<R> {
    /// The file's name, fit for a terminal.
    name: String,
    lines: TextLines<R>,
    line: Vec<u8>,
    line_number: u64,
    /// This is known once the first line with fields has been read.
    layout: Option<TraceLayout>,
    is_for_memcached: bool,
}

/// The position of each column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TraceLayout {
    separator: u8,
    count: usize,
    timestamp: Option<usize>,
    key: usize,
    key_size: usize,
    value_size: usize,
    operation: usize,
    ttl: usize,
}

/// What is wrong with a line, and what to do about it.
type TraceLineFault = (String, String);

impl TraceReader<BufReader<File>> {
    pub(super) fn open(path: &Path, is_for_memcached: bool) -> Result<Self, BenchError> {
        let name = sanitize_for_terminal(&path.to_string_lossy());
        // This comes first, since opening a pipe would wait for its writer.
        if !path.metadata().map_err(|error| read_error(&name, &error))?.is_file() {
            let what = format!("{name} is not a regular file, but a trace is read once for each server");
            return Err(BenchError::usage(what, "save the trace in a file, and name that"));
        }
        let file = File::open(path).map_err(|error| read_error(&name, &error))?;
        Self::new(name, BufReader::new(file), is_for_memcached)
    }
}

impl<R: BufRead> TraceReader<R> {
    fn new(name: String, mut input: R, is_for_memcached: bool) -> Result<Self, BenchError> {
        let start = input.fill_buf().map_err(|error| read_error(&name, &error))?;
        if let Some((_, unpack)) = COMPRESSIONS.iter().find(|(magic, _)| start.starts_with(magic)) {
            let next = format!("unpack it, or its start: {unpack} {name} | head -n 10000000 > unpacked.csv");
            return Err(BenchError::usage(format!("{name} is compressed"), next));
        }
        let lines = TextLines::new(input).map_err(|error| read_error(&name, &error))?;
        Ok(Self { name, lines, line: Vec::new(), line_number: 0, layout: None, is_for_memcached })
    }

    /// Checks every line, and returns the number of requests. `go_on` can end that early.
    pub(super) fn check(mut self, go_on: impl Fn() -> Result<(), BenchError>) -> Result<u64, BenchError> {
        let count = self.by_ref().try_fold(0, |count, request| request.and_then(|_| go_on()).map(|()| count + 1))?;
        if count == 0 {
            let next = format!("write one request on each line, as {FORM}");
            return Err(BenchError::usage(format!("{} has no requests", self.name), next));
        }
        Ok(count)
    }

    fn read_request(&mut self) -> Result<Option<CacheRequest>, BenchError> {
        while self.lines.read_line(&mut self.line).map_err(|error| read_error(&self.name, &error))? {
            self.line_number += 1;
            let parsed = self.parse_line().map_err(|(what, next)| {
                let (name, number, line) = (&self.name, self.line_number, show(&self.line));
                BenchError::usage(format!("line {number} of {name}: {what}\n  line   {line}"), next)
            })?;
            if parsed.is_some() {
                return Ok(parsed);
            }
        }
        Ok(None)
    }

    /// Returns `None` for a blank line, a comment or a header.
    fn parse_line(&mut self) -> Result<Option<CacheRequest>, TraceLineFault> {
        if LINE_BYTES_MAX < self.line.len() {
            let what = format!("it is longer than {} KiB", LINE_BYTES_MAX >> 10);
            return Err((what, format!("write one request on each line, as {FORM}")));
        }
        let line = &self.line[..];
        // A spreadsheet saves an empty row as separators, and may name its separator in the first line.
        let is_blank = line.iter().all(|byte| b" \"\x1a".contains(byte) || SEPARATORS.contains(byte));
        if is_blank || line.starts_with(b"#") || line.starts_with(b"sep=") {
            return Ok(None);
        }
        let layout = *self.layout.get_or_insert_with(|| TraceLayout::of_twitter(line));
        let fields = split_fields(line, layout.separator);
        match layout.parse_request(&fields, self.is_for_memcached) {
            Ok(request) => Ok(Some(request)),
            Err(fault) => {
                self.layout = Some(TraceLayout::from_header(&fields, layout.separator).ok_or(fault)??);
                Ok(None)
            }
        }
    }
}

impl<R: BufRead> Iterator for TraceReader<R> {
    type Item = Result<CacheRequest, BenchError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_request().transpose()
    }
}

impl TraceLayout {
    /// Returns Twitter's order of columns, with the first separator that `line` has enough of.
    fn of_twitter(line: &[u8]) -> Self {
        let has_enough = |separator: &u8| 4 <= line.iter().filter(|byte| *byte == separator).count();
        let separator = line.iter().copied().filter(|byte| SEPARATORS.contains(byte)).take(8).find(has_enough);
        let separator = separator.unwrap_or(b',');
        Self { separator, count: 7, timestamp: Some(0), key: 1, key_size: 2, value_size: 3, operation: 5, ttl: 6 }
    }

    /// Returns `None` if the fields are no header.
    fn from_header(fields: &[Cow<'_, [u8]>], separator: u8) -> Option<Result<Self, TraceLineFault>> {
        let letters = |field: &Cow<'_, [u8]>| -> Vec<u8> {
            field.iter().filter(|byte| byte.is_ascii_alphanumeric()).map(u8::to_ascii_lowercase).collect()
        };
        let names: Vec<_> = fields.iter().map(letters).collect();
        let find = |known: &[&str]| names.iter().position(|name| known.iter().any(|it| it.as_bytes() == name));
        let columns = [
            ("key", find(&["key", "anonymizedkey", "anonymisedkey"])),
            ("key size", find(&["keysize", "keybytes", "keylen", "keylength"])),
            ("value size", find(&["valuesize", "valuebytes", "valuelen", "valuelength"])),
            ("operation", find(&["operation", "op", "command"])),
            ("TTL", find(&["ttl", "ttls", "ttlsec", "ttlseconds"])),
        ];
        // One name alone could be the key of a bad request.
        if columns.iter().filter(|(_, position)| position.is_some()).count() < 2 {
            return None;
        }
        let [Some(key), Some(key_size), Some(value_size), Some(operation), Some(ttl)] = columns.map(|it| it.1) else {
            let (missing, _) = columns.iter().find(|(_, position)| position.is_none())?;
            return Some(Err((format!("the header has no column `{missing}`"), format!("name the columns {FORM}"))));
        };
        let count = names.iter().rposition(|name| !name.is_empty())? + 1;
        let timestamp = find(&["timestamp", "time"]);
        Some(Ok(Self { separator, count, timestamp, key, key_size, value_size, operation, ttl }))
    }

    fn parse_request(&self, fields: &[Cow<'_, [u8]>], is_for_memcached: bool) -> Result<CacheRequest, TraceLineFault> {
        let Some(surplus) = fields.len().checked_sub(self.count) else {
            let what = format!("it has {} of {} fields", fields.len(), self.count);
            return Err((what, format!("remove the line, or write it as {FORM}")));
        };
        let surplus = surplus - fields.iter().rev().take(surplus).take_while(|field| field.is_empty()).count();
        let field = |column: usize| &*fields[if column < self.key { column } else { column + surplus }];
        // Only the order of the lines counts, so a date will do as well as a number.
        if let Some(timestamp) = self.timestamp.map(field).filter(|it| !it.iter().any(u8::is_ascii_digit)) {
            let next = format!("write a number of seconds there; a line is {FORM}");
            return Err((format!("the timestamp `{}` is not a time", show(timestamp)), next));
        }
        let operation = parse_operation(field(self.operation))?;
        let key = fields[self.key..=self.key + surplus].join(&self.separator);
        if key.is_empty() {
            return Err(("the key is empty".to_owned(), "name a key, or remove the line".to_owned()));
        }
        let key_bytes = parse_size("key size", field(self.key_size), KEY_BYTES_MAX)?;
        if is_for_memcached && MEMCACHED_KEY_BYTES_MAX < key_bytes {
            let what = format!("the key size is {key_bytes}, but memcached takes {MEMCACHED_KEY_BYTES_MAX} at most");
            return Err((what, "lower it, or leave memcached out: --with steadfast --with valkey".to_owned()));
        }
        let value_bytes = parse_size("value size", field(self.value_size), VALUE_BYTES_MAX)?;
        let ttl = field(self.ttl);
        let ttl_s = if ttl.is_empty() { 0 } else { parse_whole_number("TTL", ttl)?.min(TTL_MAX.as_secs()) };
        let mut hasher = DefaultHasher::new();
        hasher.write(&key);
        Ok(CacheRequest { operation, key: hasher.finish(), key_bytes, value_bytes, ttl_s })
    }
}

/// Splits a line, and removes quotes and the spaces around fields.
fn split_fields(mut rest: &[u8], separator: u8) -> Vec<Cow<'_, [u8]>> {
    let mut fields = Vec::with_capacity(8);
    loop {
        let (field, length) = quoted_field(rest, separator).unwrap_or_else(|| {
            let length = rest.iter().position(|byte| *byte == separator).unwrap_or(rest.len());
            (Cow::Borrowed(rest[..length].trim_ascii()), length)
        });
        fields.push(field);
        let Some(next) = rest.get(length + 1..) else { return fields };
        rest = next;
    }
}

/// Returns the first field and its length in the line, if it is properly quoted. Any other quote is part of a key.
fn quoted_field(line: &[u8], separator: u8) -> Option<(Cow<'_, [u8]>, usize)> {
    let skip_spaces = |from: usize| from + line[from..].iter().take_while(|byte| **byte == b' ').count();
    let mut at = skip_spaces(0);
    line.get(at).filter(|byte| **byte == b'"')?;
    let mut field = Vec::new();
    loop {
        at += 1;
        match line.get(at..)? {
            [] => return None,
            [b'"', b'"', ..] => {
                field.push(b'"');
                at += 1;
            }
            [b'"', ..] => break,
            [byte, ..] => field.push(*byte),
        }
    }
    let end = skip_spaces(at + 1);
    line.get(end).is_none_or(|byte| *byte == separator).then_some((Cow::Owned(field), end))
}

fn parse_operation(field: &[u8]) -> Result<CacheOperation, TraceLineFault> {
    match &field.to_ascii_lowercase()[..] {
        b"get" | b"gets" => Ok(CacheOperation::Get),
        b"set" => Ok(CacheOperation::Set),
        b"add" => Ok(CacheOperation::Add),
        // Each of these changes only a key that is present. A trace has no values with which to do more.
        b"replace" | b"cas" | b"append" | b"prepend" | b"incr" | b"decr" => Ok(CacheOperation::Replace),
        b"delete" => Ok(CacheOperation::Delete),
        _ => Err((
            format!("the operation `{}` is unknown", show(field)),
            format!("use get, gets, set, add, replace, cas, append, prepend, delete, incr or decr; a line is {FORM}"),
        )),
    }
}

fn parse_size(name: &str, field: &[u8], bytes_max: usize) -> Result<usize, TraceLineFault> {
    let bytes = usize::try_from(parse_whole_number(name, field)?).ok().filter(|bytes| *bytes <= bytes_max);
    bytes.ok_or_else(|| {
        let what = format!("the {name} {} is above {} bytes", show(field), format_with_commas(bytes_max as u64));
        (what, "lower it, or remove the line".to_owned())
    })
}

fn parse_whole_number(name: &str, field: &[u8]) -> Result<u64, TraceLineFault> {
    // Data frames write 310.0. Three zeros could be a thousand.
    let digits = field.strip_suffix(b".0").or_else(|| field.strip_suffix(b".00")).unwrap_or(field);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        let what = format!("the {name} `{}` is not a whole number", show(field));
        return Err((what, "write it with digits only, such as 0 or 3600".to_owned()));
    }
    Ok(digits.iter().fold(0, |number: u64, digit| number.saturating_mul(10).saturating_add(u64::from(digit - b'0'))))
}

fn show(bytes: &[u8]) -> String {
    sanitize_for_terminal(&String::from_utf8_lossy(bytes))
}

fn read_error(name: &str, error: &io::Error) -> BenchError {
    BenchError::usage(format!("cannot read {name}: {error}"), "name a complete and readable file with --trace FILE")
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const SAMPLE: &str = include_str!("sample.csv");

    /// The small buffer puts line ends on its borders.
    fn read(bytes: impl AsRef<[u8]>) -> Result<Vec<CacheRequest>, String> {
        let reader = TraceReader::new("t.csv".to_owned(), BufReader::with_capacity(7, bytes.as_ref()), true);
        reader.and_then(Iterator::collect).map_err(|error| error.to_text())
    }

    #[test]
    fn a_line_becomes_a_request() {
        let [set, get] = read("0,a,24,310,1,set,3600\n1,a,24,0,2,gets,99999999999999999999999").unwrap()[..] else {
            panic!("two lines are two requests")
        };
        assert_eq!((set.operation, set.key_bytes, set.value_bytes, set.ttl_s), (CacheOperation::Set, 24, 310, 3_600));
        assert_eq!((get.operation, get.key, get.ttl_s), (CacheOperation::Get, set.key, TTL_MAX.as_secs()));
    }

    #[test]
    fn a_trace_reads_the_same_however_it_was_saved() {
        let each_line = |change: fn(&str) -> String| SAMPLE.lines().map(|it| change(it) + "\n").collect::<String>();
        let texts = [
            SAMPLE.replace('\n', "\r\n"),
            SAMPLE.replace('\n', "\r"),
            SAMPLE.replace('\n', ",,\n\n,,,,,,\n"),
            SAMPLE.replace(',', ";"),
            SAMPLE.replace(',', "\t"),
            SAMPLE.replace(',', " , ").replace("get", "GET").replace("310", "310.0"),
            format!("\u{feff}{}", SAMPLE.trim_end()),
            format!("# Monday\nTimestamp,anonymized key,key_size,Value Size,client id,operation,TTL\n{SAMPLE}"),
            each_line(|line| format!("\"{}\"", line.replace(',', "\",\""))),
            "ttl,op,client,value size,key size,key,time\n".to_owned()
                + &each_line(|line| line.rsplit(',').collect::<Vec<_>>().join(",")),
        ];
        let expected = read(SAMPLE).unwrap();
        for text in texts {
            assert_eq!(read(&text).unwrap(), expected, "{text}");
        }
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let text = format!("\u{feff}{}", SAMPLE.replace('\n', "\r\n"));
            assert_eq!(read(text.encode_utf16().flat_map(bytes).collect::<Vec<_>>()).unwrap(), expected);
        }
    }

    #[test]
    fn a_key_may_have_commas_and_quotes() {
        let key = |text: &str| read(format!("0,{text},9,9,1,get,0")).unwrap()[0].key;
        assert_eq!(key("a,b"), key("\"a,b\""));
        assert_eq!(key("\"a"), key("\"\"\"a\""));
        assert_ne!(key("a,b"), key("a,c"));
    }

    #[test]
    fn a_bad_line_is_named_by_its_number() {
        let long = "x".repeat(3 * LINE_BYTES_MAX);
        for (line, expected) in [
            ("0,a,9,9,1,get", "it has 6 of 7 fields"),
            ("0,key,9,9,1,fetch,0", "the operation `fetch` is unknown"),
            ("0,a,9,-1,1,set,0", "the value size `-1` is not a whole number"),
            ("0,a,9,1.000,1,set,0", "the value size `1.000` is not a whole number"),
            ("0,a,9,99999999,1,set,0", "the value size 99999999 is above 16,777,216 bytes"),
            ("0,a,251,9,1,set,0", "the key size is 251, but memcached"),
            ("0,,9,9,1,set,0", "the key is empty"),
            ("now,a,9,9,1,set,0", "the timestamp `now` is not a time"),
            ("time,key,key size,size,client,op,ttl", "the header has no column `value size`"),
            (&long, "it is longer than 128 KiB"),
        ] {
            let error = read(format!("0,a,9,9,1,get,0\r\n\r\n{line}\r\n")).unwrap_err();
            assert!(error.starts_with(&format!("error: line 3 of t.csv: {expected}")), "{error}");
        }
    }

    #[test]
    fn a_compressed_or_empty_trace_is_refused() {
        assert!(read(b"\x28\xb5\x2f\xfd\x04").unwrap_err().contains("zstd -dc t.csv"));
        assert!(read(b"\x1f\x8b\x08").unwrap_err().contains("gzip -dc t.csv"));
        let empty = TraceReader::new("t.csv".to_owned(), &b"\n"[..], false).unwrap();
        assert!(empty.check(|| Ok(())).unwrap_err().to_text().contains("has no requests"));
    }

    #[test]
    fn any_damage_gives_bounded_requests_or_an_error_that_is_safe_to_print() {
        let pieces: [&[u8]; 10] =
            [b",", b"\"", b"\r", b"\n", b"\x1b[2J", b"\xc2\x9b", b"\xff\xfe", b"\0", b"99999999999", b"key,op,"];
        for seed in 0..3_000 {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut bytes = SAMPLE.as_bytes().to_vec();
            for _ in 0..random.random_range(1..6) {
                let from = if random.random_bool(0.1) { 0 } else { random.random_range(0..bytes.len()) };
                let to = bytes.len().min(from + random.random_range(0..4));
                let any = [random.random()];
                let piece = pieces.get(random.random_range(0..pieces.len() + 2)).copied().unwrap_or(&any);
                bytes.splice(from..to, piece.iter().copied());
            }
            match read(&bytes) {
                Ok(requests) => {
                    let fits = |it: &CacheRequest| it.key_bytes <= 250 && it.value_bytes <= VALUE_BYTES_MAX;
                    assert!(requests.iter().all(fits), "seed {seed}");
                }
                Err(error) => {
                    let is_safe = error.chars().all(|it| it == '\n' || !it.is_control());
                    assert!(is_safe && error.lines().count() <= 4, "seed {seed}: {error:?}");
                }
            }
        }
    }
}
