//! Collections, from an RDB file or a `DUMP` payload to the lines of an import.
//!
//! A collection is fully decoded before its first line is sent, so one with an invalid item is
//! skipped as a whole.

use std::io::{self, Read};
use std::str::FromStr;

use super::packed::{Decoder, Packed, corrupt, intset, listpack, ziplist};
use super::{Content, stream};
use crate::api::VALUE_BYTES_MAX;
use crate::api::bulk::Line;
use crate::api::command::Word;

/// Memory limit for one collection, and the overhead counted per word.
pub(super) const COLLECTION_BYTES_MAX: u64 = 2 << 30;
const WORD_OVERHEAD_BYTES: u64 = 64;
/// Longest listpack, ziplist or intset.
const COMPACT_BYTES_MAX: u64 = 16 << 20;
/// Maximum bytes of a field and its value together, so that their line fits even if every byte is escaped.
const PAIR_BYTES_MAX: usize = VALUE_BYTES_MAX + (64 << 10);
/// A line takes no more items once it counts for this much.
const LINE_BYTES_MAX: u64 = 256 << 10;
/// Latest time at which a field may expire, in Unix milliseconds.
const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;
/// In a list: a node that is one item, and one that is a listpack.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// Reads one collection.
pub(super) struct Reader<'a, R> {
    pub(super) input: &'a mut Packed<R>,
    kind: &'static str,
    lines: Vec<Line>,
    /// The size of all lines, and the size at which a new line starts.
    bytes: u64,
    line_end: u64,
    /// Why it cannot be imported. The rest is still read, to find the next key.
    unfit: Option<String>,
}

/// Reads a value with this RDB type. Returns `None`, having read nothing, if that is no known collection.
pub(super) fn read<R: Read>(
    input: &mut Packed<R>,
    code: u8,
    is_valkey: bool,
) -> io::Result<Option<Content>> {
    let kind = match (code, is_valkey) {
        (1 | 10 | 14 | 18, _) => "list",
        (2 | 11 | 20, _) => "set",
        (3 | 5 | 12 | 17, _) => "zset",
        (4 | 13 | 16 | 22, _) | (23..=25, false) => "hash",
        (15 | 19 | 21, _) | (26, false) => "stream",
        _ => return Ok(None),
    };
    let mut reader = Reader { input, kind, lines: Vec::new(), bytes: 0, line_end: 0, unfit: None };
    match code {
        1 | 2 => reader.repeat(Reader::item),
        3 => reader.repeat(Reader::member_with_text_score),
        4 => reader.repeat(|it| it.field(0)),
        5 => reader.repeat(Reader::member),
        10 => reader.compact(ziplist, 1),
        11 => reader.compact(intset, 1),
        12 | 13 => reader.compact(ziplist, 2),
        14 => reader.repeat(|it| it.compact(ziplist, 1)),
        16 | 17 => reader.compact(listpack, 2),
        18 => reader.repeat(Reader::list_node),
        20 => reader.compact(listpack, 1),
        22 if is_valkey => reader.repeat(Reader::field_of_valkey),
        22 => reader.expiring_fields(1),
        23 => reader.compact(listpack, 3),
        24 => reader.input.time().and_then(|earliest| reader.expiring_fields(earliest)),
        25 => reader.input.time().and_then(|_earliest| reader.compact(listpack, 3)),
        _stream => stream::read(&mut reader, code),
    }?;
    Ok(Some(reader.unfit.map_or(Content::Collection(reader.lines), Content::Unfit)))
}

/// Reports that a collection is past [`COLLECTION_BYTES_MAX`].
pub(super) fn too_large() -> String {
    format!("of more than {} GiB", COLLECTION_BYTES_MAX >> 30)
}

pub(super) fn parse<T: FromStr>(text: &[u8]) -> io::Result<T> {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(malformed)
}

pub(super) fn malformed() -> io::Error {
    corrupt("a collection is malformed")
}

impl<R: Read> Reader<'_, R> {
    /// Reads a count, and that many parts.
    pub(super) fn repeat(
        &mut self,
        mut part: impl FnMut(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        (0..self.input.number()?).try_for_each(|_| part(self))
    }

    pub(super) fn string(&mut self) -> io::Result<Vec<u8>> {
        let text = self.input.text()?;
        if !text.is_whole() {
            self.refuse_item();
        }
        Ok(text.head)
    }

    /// Reads the items of a compact encoding: none if it is too long.
    pub(super) fn decode(&mut self, decoder: Decoder) -> io::Result<Vec<Vec<u8>>> {
        let text = self.input.text_within(COMPACT_BYTES_MAX)?;
        if !text.is_whole() {
            self.refuse_item();
            return Ok(Vec::new());
        }
        decoder(&text.head).ok_or_else(malformed)
    }

    /// Adds an item of one or two words, which expires at `expiry_ms` unless that is 0.
    pub(super) fn push(&mut self, words: &[Vec<u8>], expiry_ms: u64) -> io::Result<()> {
        if self.kind == "zset" && parse::<f64>(&words[1])?.is_nan() {
            return Err(malformed());
        }
        let bytes = words.iter().map(Vec::len).sum::<usize>();
        if PAIR_BYTES_MAX < bytes || words.iter().any(|word| VALUE_BYTES_MAX < word.len()) {
            self.refuse_item();
        } else if COLLECTION_BYTES_MAX < self.bytes {
            self.unfit.get_or_insert_with(too_large);
        }
        if self.unfit.is_some() {
            return Ok(());
        }
        if self.line_end <= self.bytes {
            let (kind, more) = (Some(self.kind.to_owned()), !self.lines.is_empty());
            self.lines.push(Line { kind, more, ..Line::default() });
            self.line_end = self.bytes + LINE_BYTES_MAX;
        }
        self.bytes += bytes as u64 + WORD_OVERHEAD_BYTES * words.len() as u64;
        let line = self.lines.last_mut().expect("the first item began one");
        let items = line.items.get_or_insert_default();
        if expiry_ms != 0 || line.fields_expire_at_ms.is_some() {
            let expiries = line.fields_expire_at_ms.get_or_insert_with(|| vec![0; items.len() / 2]);
            expiries.push(expiry_ms.min(EXPIRY_MS_MAX));
        }
        items.extend(words.iter().map(|word| Word::of(word)));
        Ok(())
    }

    pub(super) fn refuse(&mut self, why: String) {
        self.unfit = Some(why);
    }

    fn refuse_item(&mut self) {
        self.refuse(format!("with an item of more than {VALUE_BYTES_MAX} bytes"));
    }

    /// Reads items of `width` words each. A third word is the time at which a field expires.
    fn compact(&mut self, decoder: Decoder, width: usize) -> io::Result<()> {
        self.decode(decoder)?.chunks(width).try_for_each(|item| match item {
            _ if item.len() < width => Err(malformed()),
            [_, _, expiry] => self.push(&item[..2], parse(expiry)?),
            _ => self.push(item, 0),
        })
    }

    fn item(&mut self) -> io::Result<()> {
        let item = self.string()?;
        self.push(&[item], 0)
    }

    fn list_node(&mut self) -> io::Result<()> {
        match self.input.number()? {
            PLAIN_NODE => self.item(),
            PACKED_NODE => self.compact(listpack, 1),
            _ => Err(malformed()),
        }
    }

    fn member(&mut self) -> io::Result<()> {
        let (member, score) = (self.string()?, f64::from_le_bytes(self.input.array()?));
        // The shortest text that reads back as the same number.
        self.push(&[member, format!("{score:?}").into_bytes()], 0)
    }

    fn member_with_text_score(&mut self) -> io::Result<()> {
        let member = self.string()?;
        let score = match self.input.array()? {
            [253] => b"nan".to_vec(),
            [254] => b"inf".to_vec(),
            [255] => b"-inf".to_vec(),
            [len] => self.input.bytes(len.into())?,
        };
        self.push(&[member, score], 0)
    }

    fn field(&mut self, expiry_ms: u64) -> io::Result<()> {
        let pair = [self.string()?, self.string()?];
        self.push(&pair, expiry_ms)
    }

    /// Each field follows its expiry: 0 for never, 1 for `earliest`, 2 for a millisecond later.
    fn expiring_fields(&mut self, earliest: u64) -> io::Result<()> {
        self.repeat(|it| {
            let later = it.input.number()?.checked_sub(1);
            it.field(later.map_or(0, |later| earliest.saturating_add(later)))
        })
    }

    /// The expiry follows the field: -1 for never.
    fn field_of_valkey(&mut self) -> io::Result<()> {
        let (pair, expiry) = ([self.string()?, self.string()?], self.input.time()?);
        self.push(&pair, if expiry == u64::MAX { 0 } else { expiry })
    }
}
