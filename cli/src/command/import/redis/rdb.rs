//! Keys from an RDB file, and values from `DUMP`.

use std::collections::BTreeSet;
use std::io::{self, BufReader, ErrorKind, Read};

use steadfast_client::api::bulk::Line;
use steadfast_client::api::slot;
use steadfast_rdb::{
    DumpPayload, RdbCollectionEncoding, RdbFileReader, RdbKeyValueEntry, RdbRecord, RdbStringLimits, RdbValueStart,
    malformed_collection_error,
};

use super::collection::RdbCollectionConverter;
use super::key::{ImportedRedisEntry, RedisExpiry, RedisValue};
use super::libraries::SourceLibraries;
use crate::command::import::limits::VALUE_BYTES_MAX;
use crate::output::skipped::SkippedImportKeys;

const LIMITS: RdbStringLimits =
    RdbStringLimits { string_bytes_max: VALUE_BYTES_MAX, compact_bytes_max: VALUE_BYTES_MAX + (15 << 20) };

/// The keys in a file that Redis saved.
pub(crate) struct RdbImportSource {
    file: RdbFileReader<BufReader<Box<dyn Read>>>,
    has_ended: bool,
    /// The slots that the Redis node was importing, and that another node still owned.
    importing_slots: BTreeSet<u16>,
    pub(crate) libraries: SourceLibraries,
    pub(crate) skipped: SkippedImportKeys,
    /// The error that ended the reading of the file early, if any.
    pub(crate) error: Option<String>,
}

impl RdbImportSource {
    pub(crate) fn new(input: Box<dyn Read>) -> io::Result<Self> {
        let file = RdbFileReader::open(BufReader::with_capacity(1 << 16, input), LIMITS)?;
        let (importing_slots, libraries, skipped) = Default::default();
        Ok(Self { file, has_ended: false, importing_slots, libraries, skipped, error: None })
    }

    /// Returns the next key that is not left out, as lines in the export format.
    pub(crate) fn next_key_lines(&mut self) -> Option<Vec<Line>> {
        if self.has_ended {
            return None;
        }
        let lines = self.read_next_importable_key().unwrap_or_else(|error| {
            let offset = self.file.offset();
            self.error = Some(if error.kind() == ErrorKind::UnexpectedEof {
                format!("it is truncated after {offset} bytes")
            } else {
                format!("{error} (byte {offset})")
            });
            None
        });
        self.has_ended = lines.is_none();
        lines
    }

    /// Returns the next key, and takes note of the records before it.
    fn next_key(&mut self) -> io::Result<Option<RdbKeyValueEntry>> {
        while let Some(record) = self.file.next_record()? {
            match record {
                RdbRecord::Key(key) => return Ok(Some(key)),
                RdbRecord::Library(code) => self.libraries.add(code, &mut self.skipped),
                RdbRecord::ModuleData(name) => {
                    self.skipped.add_other("what modules store outside keys", name.as_bytes())
                }
                RdbRecord::ImportingSlots(ranges) => {
                    let is_importing = |slot: &u16| ranges.iter().any(|range| range.contains(&u64::from(*slot)));
                    self.importing_slots.extend((0..slot::COUNT).filter(is_importing));
                }
            }
        }
        Ok(None)
    }

    fn read_next_importable_key(&mut self) -> io::Result<Option<Vec<Line>>> {
        while let Some(RdbKeyValueEntry { database, name, expires_at_ms, has_metadata, value }) = self.next_key()? {
            if has_metadata {
                self.skipped.add_other("what modules have attached to keys", &name.head);
            }
            let value = match value {
                RdbValueStart::String(value) => RedisValue::String(value),
                RdbValueStart::Collection(encoding) => {
                    let mut lines = RdbCollectionConverter::new(encoding.kind);
                    self.file.read_collection(encoding, |item| lines.add(item))?;
                    lines.finish()
                }
                RdbValueStart::OtherType(name) => RedisValue::unsupported_type(&name),
                RdbValueStart::Zipmap => RedisValue::Unimportable("in the hash encoding of Redis 2.4".into()),
            };
            let expiry = expires_at_ms.map_or(RedisExpiry::Never, RedisExpiry::UnixMs);
            if !self.importing_slots.is_empty() && self.importing_slots.contains(&slot::of(&name.head)) {
                self.skipped.add("of slots that another node still owned", &name.head);
            } else if let Some(lines) =
                (ImportedRedisEntry { name, value, expiry }).into_lines(database, &mut self.skipped)
            {
                return Ok(Some(lines));
            }
        }
        Ok(None)
    }
}

/// Reads what `DUMP` returned for a collection.
pub(super) fn decode_dumped_collection(bytes: &[u8]) -> io::Result<RedisValue> {
    let payload = DumpPayload::parse(bytes).ok_or_else(malformed_collection_error)?;
    let (rdb_type, mut decoder) = payload.type_and_decoder(LIMITS).ok_or_else(malformed_collection_error)?;
    let Some(encoding) = RdbCollectionEncoding::new(rdb_type, payload.is_valkey()) else {
        return Ok(RedisValue::Unimportable(format!("in the unknown encoding {rdb_type}")));
    };
    let mut lines = RdbCollectionConverter::new(encoding.kind);
    encoding.read(&mut decoder, |item| lines.add(item))?;
    if payload.is_intact && decoder.is_empty() { Ok(lines.finish()) } else { Err(malformed_collection_error()) }
}
