//! Keys from an RDB file, and values from `DUMP`.

use std::io::{self, BufReader, ErrorKind, Read};

use steadfast_rdb::{
    DumpPayload, RdbCollectionEncoding, RdbFileReader, RdbKeyValueEntry, RdbStringLimits, RdbStringOrValueEncoding,
    malformed_collection_error,
};

use super::collection::RdbCollectionConverter;
use super::key::{ImportedRedisEntry, RedisExpiry, RedisValue};
use crate::api::VALUE_BYTES_MAX;
use crate::api::bulk::Line;
use crate::output::skipped::SkippedImportKeys;

const LIMITS: RdbStringLimits = RdbStringLimits { string_bytes_max: VALUE_BYTES_MAX, compact_bytes_max: 16 << 20 };

/// The keys of database 0 in a file that Redis saved.
pub(crate) struct RdbImportSource {
    file: RdbFileReader<BufReader<Box<dyn Read>>>,
    has_ended: bool,
    pub(crate) skipped: SkippedImportKeys,
    /// The error that ended it early, if any.
    pub(crate) error: Option<String>,
}

impl RdbImportSource {
    pub(crate) fn new(input: Box<dyn Read>) -> io::Result<Self> {
        let file = RdbFileReader::open(BufReader::with_capacity(1 << 16, input), LIMITS)?;
        Ok(Self { file, has_ended: false, skipped: SkippedImportKeys::default(), error: None })
    }

    /// Returns the lines of the next key that is not left out.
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

    fn read_next_importable_key(&mut self) -> io::Result<Option<Vec<Line>>> {
        while let Some(RdbKeyValueEntry { database, name, expires_at_ms, value }) = self.file.next_key()? {
            let value = match value {
                RdbStringOrValueEncoding::String(value) => RedisValue::String(value),
                RdbStringOrValueEncoding::Collection(encoding) => {
                    let mut lines = RdbCollectionConverter::new(encoding.kind);
                    self.file.read_collection(encoding, |item| lines.add(item))?;
                    lines.finish()
                }
                RdbStringOrValueEncoding::Module(name) => RedisValue::unsupported_type(&name),
                RdbStringOrValueEncoding::Zipmap => {
                    RedisValue::Unimportable("in the hash encoding of Redis 2.4".into())
                }
            };
            let expiry = expires_at_ms.map_or(RedisExpiry::Never, RedisExpiry::UnixMs);
            if database != 0 {
                self.skipped.add(&format!("of database {database}"), &name.head);
            } else if let Some(lines) = (ImportedRedisEntry { name, value, expiry }).into_lines(&mut self.skipped) {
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
