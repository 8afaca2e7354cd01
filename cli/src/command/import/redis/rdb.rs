//! Parses RDB files (`dump.rdb`) of Redis and Valkey.
//!
//! ```text
//!   REDIS0011 or VALKEY080 | marks and entries | 0xff | crc64 of all before it, or 0
//!   entry   type u8 | key | value
//!   mark    0xf3 to 0xfe | what it says of the next entry, such as when it expires, or of all from here on
//! ```
//!
//! Module values and most opcodes are skipped: see [`Part`].

use std::io::{self, BufReader, Read};

use super::packed::{Packed, corrupt};
use super::{Content, Entry, Expiry, collection};

/// Bytes needed to detect an RDB file: its magic and first opcode.
pub(in crate::command::import) const HEAD_BYTES: u64 = 10;

/// Whether a file with this head is one.
pub(in crate::command::import) fn is_rdb(head: &[u8]) -> bool {
    let version = head.strip_prefix(b"REDIS").or_else(|| head.strip_prefix(b"VALKEY"));
    let has_version =
        version.is_some_and(|it| 3 <= it.len() && it[..3].iter().all(u8::is_ascii_digit));
    // No text goes on with such a byte.
    has_version && head.get(9).is_none_or(|mark| 0xf0 <= *mark)
}

/// An RDB file being read.
pub(super) struct Rdb {
    input: Packed<BufReader<Box<dyn Read>>>,
    is_valkey: bool,
    version: u32,
    database: u64,
    /// Whether it is the beginning of an append-only file.
    is_base: bool,
}

/// What a value consists of.
enum Part {
    Bytes(u64),
    Number,
    Text,
    /// A number, and these parts so many times.
    Many(&'static [Self]),
    /// What a module wrote, each piece with its kind before it.
    Module,
}

use Part::{Bytes, Many, Module, Number, Text};

/// Returns the layout of an opcode that is skipped.
fn mark_parts(mark: u8, is_valkey: bool) -> Option<&'static [Part]> {
    Some(match (mark, is_valkey) {
        // What modules know of the next key.
        (0xf3, false) => &[Many(&[Bytes(4), Module])],
        // Sizes of a slot.
        (0xf4, _) => &[Number, Number, Number],
        // A library of functions.
        (0xf5, _) => &[Text],
        // What a module keeps beside keys.
        (0xf7, _) => &[Number, Number, Number, Module],
        // How long the next key was idle, and how often it was used.
        (0xf8, _) => &[Number],
        (0xf9, _) => &[Bytes(1)],
        // Sizes of the database.
        (0xfb, _) => &[Number, Number],
        _ => return None,
    })
}

/// Returns the name of a module's type, which its number spells.
fn module_type(number: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let letter = |at: u32| char::from(LETTERS[(number >> (10 + 6 * at) & 63) as usize]);
    (0..9).rev().map(letter).collect()
}

/// Reads what `DUMP` returned of a collection: type u8 | value | version u16 | crc64.
pub(super) fn dumped(payload: &[u8]) -> io::Result<Content> {
    /// Valkey's own versions begin here.
    const VALKEY_VERSION_MIN: u16 = 80;
    let (_, [low, high, sum @ ..]) =
        payload.split_last_chunk::<10>().ok_or_else(collection::malformed)?;
    let is_valkey = VALKEY_VERSION_MIN <= u16::from_le_bytes([*low, *high]);
    let mut input = Packed::new(payload);
    let [kind] = input.array()?;
    let Some(held) = collection::read(&mut input, kind, is_valkey)? else {
        return Ok(Content::Unfit(format!("in the unknown encoding {kind}")));
    };
    input.pass(2)?;
    if input.sum() == u64::from_le_bytes(*sum) { Ok(held) } else { Err(collection::malformed()) }
}

impl Rdb {
    /// Reads the head.
    pub(super) fn new(input: Box<dyn Read>) -> io::Result<Self> {
        let mut input = Packed::new(BufReader::with_capacity(1 << 16, input));
        let head: [u8; 9] = input.array()?;
        let is_valkey = head.starts_with(b"VALKEY");
        let digits = str::from_utf8(&head[if is_valkey { 6 } else { 5 }..]).ok();
        let version = digits.and_then(|digits| digits.parse().ok());
        let version = version.ok_or_else(|| corrupt("its version is not a number"))?;
        Ok(Self { input, is_valkey, version, database: 0, is_base: false })
    }

    /// Returns how many bytes were read.
    pub(super) fn read(&self) -> u64 {
        self.input.read
    }

    /// Returns the next key, or nothing where the file ends as it should.
    pub(super) fn next(&mut self) -> io::Result<Option<Entry>> {
        let mut expiry = Expiry::ForEver;
        // A negative time has expired too.
        let until = |ms: i64| Expiry::Until(u64::try_from(ms).unwrap_or(0));
        loop {
            let [mark] = self.input.array()?;
            match mark {
                0xff => return self.end().map(|()| None),
                0xfe => self.database = self.input.number()?,
                0xfd => {
                    let s = i32::from_le_bytes(self.input.array()?);
                    expiry = until(i64::from(s) * 1_000);
                }
                0xfc => expiry = until(i64::from_le_bytes(self.input.array()?)),
                0xfa => {
                    let (name, value) = (self.input.text()?, self.input.text()?);
                    let is_base = matches!(&name.head[..], b"aof-base" | b"aof-preamble");
                    self.is_base |= is_base && value.head == b"1";
                }
                0xf0.. => match mark_parts(mark, self.is_valkey) {
                    Some(parts) => self.pass(parts)?,
                    None => {
                        return Err(corrupt(&format!("it has the unknown opcode {mark}")));
                    }
                },
                kind => return self.entry(kind, expiry).map(Some),
            }
        }
    }

    fn entry(&mut self, kind: u8, expiry: Expiry) -> io::Result<Entry> {
        let key = self.input.text()?;
        let held = match kind {
            0 => Content::String(self.input.text()?),
            7 => {
                let number = self.input.number()?;
                self.pass(&[Module])?;
                Content::Other(module_type(number))
            }
            9 => {
                self.pass(&[Text])?;
                Content::Unfit("in the hash encoding of Redis 2.4".to_owned())
            }
            _ => collection::read(&mut self.input, kind, self.is_valkey)?
                .ok_or_else(|| corrupt(&format!("it has a value of the unknown type {kind}")))?,
        };
        Ok(Entry { database: self.database, key, held, expiry })
    }

    /// Skips a value.
    fn pass(&mut self, parts: &[Part]) -> io::Result<()> {
        parts.iter().try_for_each(|part| match part {
            Bytes(count) => self.input.pass(*count),
            Number => self.input.number().map(drop),
            Text => self.input.skip_string(),
            Many(parts) => (0..self.input.number()?).try_for_each(|_| self.pass(parts)),
            Module => loop {
                let piece = match self.input.number()? {
                    0 => return Ok(()),
                    1 | 2 => Number,
                    3 => Bytes(4),
                    4 => Bytes(8),
                    5 => Text,
                    _ => return Err(corrupt("a module value is corrupt")),
                };
                self.pass(&[piece])?;
            },
        })
    }

    /// Checks that it ends as it should.
    fn end(&mut self) -> io::Result<()> {
        let sum = self.input.sum();
        if 5 <= self.version && ![0, sum].contains(&u64::from_le_bytes(self.input.array()?)) {
            return Err(corrupt("its checksum does not match: it is damaged"));
        }
        if self.is_base || self.input.read(&mut [0])? != 0 {
            return Err(corrupt("it is the base of an append-only file, and lacks later writes"));
        }
        Ok(())
    }
}
