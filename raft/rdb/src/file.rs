//! RDB files (`dump.rdb`) of Redis and Valkey.
//!
//! ```text
//!   REDIS0011 or VALKEY080 | opcodes and keys | 0xff | CRC-64 of all before it, or 0
//!   key      type u8 | name | value
//!   opcode   0xf3 to 0xfe | what holds for the next key, such as its expiry, or for all from here on
//! ```

use std::io::{self, Read};
use std::ops::RangeInclusive;

use crc::{Digest, Table};

use crate::collection::RdbCollectionEncoding;
use crate::decoder::{RdbDecoder, RdbStringLimits, StringHead, corrupt_data_error};
use crate::item::RdbCollectionItem;
use crate::payload::CRC64;
use crate::types::{RDB_TYPE_ARRAY, RDB_TYPE_HASH_ZIPMAP, RDB_TYPE_MODULE_2, RDB_TYPE_STRING};

const RDB_OPCODE_MIN: u8 = 0xf0;
const RDB_OPCODE_KEY_META: u8 = 0xf3;
/// Valkey's meaning of the number that Redis uses for `RDB_OPCODE_KEY_META`.
const RDB_OPCODE_SLOT_IMPORT: u8 = 0xf3;
const RDB_OPCODE_SLOT_INFO: u8 = 0xf4;
pub(crate) const RDB_OPCODE_FUNCTION2: u8 = 0xf5;
const RDB_OPCODE_MODULE_AUX: u8 = 0xf7;
const RDB_OPCODE_IDLE: u8 = 0xf8;
const RDB_OPCODE_FREQ: u8 = 0xf9;
pub(crate) const RDB_OPCODE_AUX: u8 = 0xfa;
const RDB_OPCODE_RESIZEDB: u8 = 0xfb;
pub(crate) const RDB_OPCODE_EXPIRETIME_MS: u8 = 0xfc;
const RDB_OPCODE_EXPIRETIME: u8 = 0xfd;
pub(crate) const RDB_OPCODE_SELECTDB: u8 = 0xfe;
pub(crate) const RDB_OPCODE_EOF: u8 = 0xff;
/// The first RDB version whose files end with a checksum.
const CHECKSUM_VERSION_MIN: u32 = 5;
const SLOT_COUNT: u64 = 16_384;

/// How many of a file's first bytes [`is_rdb`] needs: the magic, the version and the first opcode.
pub const SIGNATURE_BYTES: u64 = 10;

/// Whether a file that begins with `head` is an RDB file.
pub fn is_rdb(head: &[u8]) -> bool {
    let version = head.strip_prefix(b"REDIS").or_else(|| head.strip_prefix(b"VALKEY"));
    let digits = version.and_then(<[u8]>::first_chunk::<3>);
    // No text goes on with an opcode.
    digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_digit))
        && head.get(9).is_none_or(|opcode| RDB_OPCODE_MIN <= *opcode)
}

#[derive(Debug)]
pub enum RdbRecord {
    Key(RdbKeyValueEntry),
    /// The code of a function library.
    Library(StringHead),
    /// A module's data outside keys, which was skipped. Holds the name of the module's type.
    ModuleData(String),
    /// Slots that Valkey was still receiving from another node: their keys in this file are incomplete.
    ImportingSlots(Vec<RangeInclusive<u64>>),
}

#[derive(Debug)]
pub struct RdbKeyValueEntry {
    pub database: u64,
    pub name: StringHead,
    pub expires_at_ms: Option<u64>,
    /// Whether modules have attached data to the key. That data was skipped.
    pub has_metadata: bool,
    pub value: RdbValueStart,
}

/// How a value in an RDB file begins: all of a string, or the encoding of what follows.
#[derive(Debug)]
pub enum RdbValueStart {
    /// A whole string value. Integers are in decimal.
    String(StringHead),
    /// The collection's items come next: call [`RdbFileReader::read_collection`] before asking for another record.
    Collection(RdbCollectionEncoding),
    /// A module's value or an array, which was skipped. Holds the name of its type.
    OtherType(String),
    /// A hash of Redis 2.4, which was skipped.
    Zipmap,
}

/// An RDB file that is being read.
#[expect(missing_debug_implementations, reason = "a digest has none")]
pub struct RdbFileReader<R> {
    decoder: RdbDecoder<ChecksumReader<R>>,
    is_valkey: bool,
    version: u32,
    database: u64,
    is_aof_base: bool,
    stream_database: u64,
}

struct ChecksumReader<R> {
    input: R,
    digest: Digest<'static, u64, Table<16>>,
    offset: u64,
}

impl<R: Read> Read for ChecksumReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.digest.update(&buffer[..count]);
        self.offset += count as u64;
        Ok(count)
    }
}

impl<R: Read> RdbFileReader<R> {
    /// Reads the header of a file that [`is_rdb`]. Reads are small, so `input` should be buffered.
    pub fn open(input: R, limits: RdbStringLimits) -> io::Result<Self> {
        let input = ChecksumReader { input, digest: CRC64.digest(), offset: 0 };
        let mut decoder = RdbDecoder { input, limits };
        let header: [u8; 9] = decoder.read_fixed_bytes()?;
        let is_valkey = header.starts_with(b"VALKEY");
        let digits = str::from_utf8(&header[if is_valkey { 6 } else { 5 }..]).ok();
        let version = digits.and_then(|digits| digits.parse().ok());
        let version = version.ok_or_else(|| corrupt_data_error("its version is not a number"))?;
        Ok(Self { decoder, is_valkey, version, database: 0, is_aof_base: false, stream_database: 0 })
    }

    pub fn offset(&self) -> u64 {
        self.decoder.input.offset
    }

    /// Returns the database that is selected in the replication stream after the file, once the file has been read.
    pub fn stream_database(&self) -> u64 {
        self.stream_database
    }

    /// Returns the next record, or `None` at the end of a complete and intact file.
    pub fn next_record(&mut self) -> io::Result<Option<RdbRecord>> {
        let (mut expires_at_ms, mut has_metadata) = (None, false);
        loop {
            match self.decoder.read_fixed_bytes::<1>()?[0] {
                RDB_OPCODE_EOF => return self.verify_trailer().map(|()| None),
                RDB_OPCODE_SELECTDB => self.database = self.decoder.read_length()?,
                RDB_OPCODE_EXPIRETIME => {
                    let seconds = i32::from_le_bytes(self.decoder.read_fixed_bytes()?);
                    expires_at_ms = Some(i64::from(seconds) * 1_000);
                }
                RDB_OPCODE_EXPIRETIME_MS => {
                    expires_at_ms = Some(i64::from_le_bytes(self.decoder.read_fixed_bytes()?));
                }
                RDB_OPCODE_AUX => {
                    let (name, value) = (self.decoder.read_string()?, self.decoder.read_string()?);
                    let is_about_aof = matches!(&name.head[..], b"aof-base" | b"aof-preamble");
                    self.is_aof_base |= is_about_aof && value.head == b"1";
                    if name.head == b"repl-stream-db" {
                        self.stream_database = String::from_utf8_lossy(&value.head).parse().unwrap_or(0);
                    }
                }
                RDB_OPCODE_FUNCTION2 => return Ok(Some(RdbRecord::Library(self.decoder.read_string()?))),
                RDB_OPCODE_MODULE_AUX => {
                    let [id, _when_kind, _when] = self.decoder.read_lengths()?;
                    return self.skip_module_data().map(|()| Some(RdbRecord::ModuleData(module_type_name(id))));
                }
                RDB_OPCODE_SLOT_IMPORT if self.is_valkey => return self.read_importing_slots().map(Some),
                RDB_OPCODE_KEY_META => {
                    for _ in 0..self.decoder.read_length()? {
                        self.decoder.skip(4).and_then(|()| self.skip_module_data())?;
                        has_metadata = true;
                    }
                }
                opcode @ RDB_OPCODE_MIN.. => self.skip_operands(opcode)?,
                rdb_type => {
                    let (name, value) = (self.decoder.read_string()?, self.read_or_begin_value(rdb_type)?);
                    // A negative time has expired too.
                    let expires_at_ms = expires_at_ms.map(|ms| u64::try_from(ms).unwrap_or(0));
                    let key = RdbKeyValueEntry { database: self.database, name, expires_at_ms, has_metadata, value };
                    return Ok(Some(RdbRecord::Key(key)));
                }
            }
        }
    }

    /// Passes each item of the last key's collection to `emit`.
    pub fn read_collection(
        &mut self,
        encoding: RdbCollectionEncoding,
        emit: impl FnMut(RdbCollectionItem) -> io::Result<()>,
    ) -> io::Result<()> {
        encoding.read(&mut self.decoder, emit)
    }

    fn read_or_begin_value(&mut self, rdb_type: u8) -> io::Result<RdbValueStart> {
        match rdb_type {
            RDB_TYPE_STRING => self.decoder.read_string().map(RdbValueStart::String),
            RDB_TYPE_MODULE_2 => {
                let name = module_type_name(self.decoder.read_length()?);
                self.skip_module_data().map(|()| RdbValueStart::OtherType(name))
            }
            RDB_TYPE_ARRAY if !self.is_valkey => {
                self.skip_array().map(|()| RdbValueStart::OtherType("array".to_owned()))
            }
            RDB_TYPE_HASH_ZIPMAP => self.decoder.skip_string().map(|()| RdbValueStart::Zipmap),
            _ => RdbCollectionEncoding::new(rdb_type, self.is_valkey)
                .map(RdbValueStart::Collection)
                .ok_or_else(|| corrupt_data_error(&format!("it has a value of the unknown type {rdb_type}"))),
        }
    }

    /// Reads a slot migration of Valkey: skips its name, and returns its ranges of slots.
    fn read_importing_slots(&mut self) -> io::Result<RdbRecord> {
        self.decoder.skip_string()?;
        let count = self.decoder.read_length()?;
        if SLOT_COUNT < count {
            return Err(corrupt_data_error("a slot migration is corrupt"));
        }
        let ranges = (0..count).map(|_| self.decoder.read_lengths().map(|[first, last]| first..=last));
        ranges.collect::<io::Result<_>>().map(RdbRecord::ImportingSlots)
    }

    /// An array of Redis 8.8 has a count, maybe a cursor, and for each element its index, its kind and its value.
    fn skip_array(&mut self) -> io::Result<()> {
        let [count, has_cursor] = self.decoder.read_lengths()?;
        if has_cursor != 0 {
            self.decoder.read_length()?;
        }
        (0..count).try_for_each(|_| match self.decoder.read_lengths()? {
            [_, 0 | 3] => self.decoder.skip_string(),
            [_, 1 | 2] => self.decoder.skip(8),
            _ => Err(corrupt_data_error("an array is corrupt")),
        })
    }

    /// Skips the operands of an opcode that is only a hint for Redis's loader or for eviction.
    fn skip_operands(&mut self, opcode: u8) -> io::Result<()> {
        match opcode {
            RDB_OPCODE_SLOT_INFO => self.decoder.read_lengths::<3>().map(drop),
            RDB_OPCODE_IDLE => self.decoder.read_length().map(drop),
            RDB_OPCODE_FREQ => self.decoder.skip(1),
            RDB_OPCODE_RESIZEDB => self.decoder.read_lengths::<2>().map(drop),
            _ => Err(corrupt_data_error(&format!("it has the unknown opcode {opcode}"))),
        }
    }

    /// Skips a module's data. Each piece follows its kind: the end, two kinds of integer, a float, a double or a
    /// string.
    fn skip_module_data(&mut self) -> io::Result<()> {
        loop {
            match self.decoder.read_length()? {
                0 => return Ok(()),
                1 | 2 => self.decoder.read_length().map(drop)?,
                3 => self.decoder.skip(4)?,
                4 => self.decoder.skip(8)?,
                5 => self.decoder.skip_string()?,
                _ => return Err(corrupt_data_error("a module value is corrupt")),
            }
        }
    }

    fn verify_trailer(&mut self) -> io::Result<()> {
        let checksum = self.decoder.input.digest.clone().finalize();
        if CHECKSUM_VERSION_MIN <= self.version
            && ![0, checksum].contains(&u64::from_le_bytes(self.decoder.read_fixed_bytes()?))
        {
            return Err(corrupt_data_error("its checksum does not match: it is damaged"));
        }
        if self.is_aof_base || self.decoder.input.read(&mut [0])? != 0 {
            return Err(corrupt_data_error("it is the base of an append-only file, and lacks later writes"));
        }
        Ok(())
    }
}

/// The id of a module's type spells nine letters, before ten bits of version.
fn module_type_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let letter = |at: u32| char::from(LETTERS[(id >> (10 + 6 * at) & 63) as usize]);
    (0..9).rev().map(letter).collect()
}
