//! Keys from an RDB file, and values from `DUMP`.

use std::io::{self, BufReader, ErrorKind, Read};

use steadfast_rdb::{
    CollectionEncoding, DumpPayload, RdbFile, RdbKey, RdbValue, StringLimits, malformed,
};

use super::collection::CollectionLines;
use super::key::{RedisExpiry, RedisKey, RedisValue};
use crate::api::VALUE_BYTES_MAX;
use crate::api::bulk::Line;
use crate::output::skipped::SkippedKeys;

const LIMITS: StringLimits =
    StringLimits { string_bytes_max: VALUE_BYTES_MAX, compact_bytes_max: 16 << 20 };

/// The keys of database 0 in a file that Redis saved.
pub(crate) struct RdbSource {
    file: RdbFile<BufReader<Box<dyn Read>>>,
    has_ended: bool,
    pub(crate) left: SkippedKeys,
    /// The error that ended it early, if any.
    pub(crate) broken: Option<String>,
}

impl RdbSource {
    pub(crate) fn new(input: Box<dyn Read>) -> io::Result<Self> {
        let file = RdbFile::open(BufReader::with_capacity(1 << 16, input), LIMITS)?;
        Ok(Self { file, has_ended: false, left: SkippedKeys::default(), broken: None })
    }

    /// Returns the lines of the next key that is not left out.
    pub(crate) fn next(&mut self) -> Option<Vec<Line>> {
        if self.has_ended {
            return None;
        }
        let lines = self.read_lines().unwrap_or_else(|error| {
            let offset = self.file.offset();
            self.broken = Some(if error.kind() == ErrorKind::UnexpectedEof {
                format!("it is truncated after {offset} bytes")
            } else {
                format!("{error} (byte {offset})")
            });
            None
        });
        self.has_ended = lines.is_none();
        lines
    }

    fn read_lines(&mut self) -> io::Result<Option<Vec<Line>>> {
        while let Some(RdbKey { database, name, expires_at_ms, value }) = self.file.next_key()? {
            let value = match value {
                RdbValue::String(value) => RedisValue::String(value),
                RdbValue::Collection(encoding) => {
                    let mut lines = CollectionLines::new(encoding.kind);
                    self.file.read_collection(encoding, |item| lines.add(item))?;
                    lines.finish()
                }
                RdbValue::Module(name) => RedisValue::unsupported_type(&name),
                RdbValue::Zipmap => RedisValue::Unfit("in the hash encoding of Redis 2.4".into()),
            };
            let expiry = expires_at_ms.map_or(RedisExpiry::Never, RedisExpiry::UnixMs);
            if database != 0 {
                self.left.add(&format!("of database {database}"), &name.head);
            } else if let Some(lines) =
                (RedisKey { name, value, expiry }).into_lines(&mut self.left)
            {
                return Ok(Some(lines));
            }
        }
        Ok(None)
    }
}

/// Reads what `DUMP` returned for a collection.
pub(super) fn dumped_collection(bytes: &[u8]) -> io::Result<RedisValue> {
    let payload = DumpPayload::parse(bytes).ok_or_else(malformed)?;
    let (rdb_type, mut decoder) = payload.value(LIMITS).ok_or_else(malformed)?;
    let Some(encoding) = CollectionEncoding::new(rdb_type, payload.is_valkey()) else {
        return Ok(RedisValue::Unfit(format!("in the unknown encoding {rdb_type}")));
    };
    let mut lines = CollectionLines::new(encoding.kind);
    encoding.read(&mut decoder, |item| lines.add(item))?;
    if payload.is_intact && decoder.is_empty() { Ok(lines.finish()) } else { Err(malformed()) }
}
