//! What `DUMP` returns and `RESTORE` takes.
//!
//! ```text
//!   type u8 | value | RDB version u16 | CRC-64 of all before it          little-endian
//! ```

use bytes::BufMut;
use crc::{CRC_64_REDIS, Crc, Table};

use crate::decoder::{RdbDecoder, RdbStringLimits};

pub(crate) static CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
/// The first of Valkey's own RDB versions.
const VALKEY_VERSION_MIN: u16 = 80;

#[derive(Clone, Copy, Debug)]
pub struct DumpPayload<'a> {
    /// The RDB version of its writer.
    pub version: u16,
    /// Whether its checksum matches.
    pub is_intact: bool,
    body: &'a [u8],
}

impl<'a> DumpPayload<'a> {
    /// Splits a `DUMP` payload into body and footer. Returns `None` if `bytes` are too few for a footer.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (covered, checksum) = bytes.split_last_chunk()?;
        let (body, version) = covered.split_last_chunk()?;
        let is_intact = CRC64.checksum(covered) == u64::from_le_bytes(*checksum);
        Some(Self { version: u16::from_le_bytes(*version), is_intact, body })
    }

    /// Appends `version` and a checksum to `body`, which is an RDB type and its value.
    pub fn append_footer(mut body: Vec<u8>, version: u16) -> Vec<u8> {
        body.put_u16_le(version);
        body.put_u64_le(CRC64.checksum(&body));
        body
    }

    pub fn is_valkey(self) -> bool {
        VALKEY_VERSION_MIN <= self.version
    }

    /// Returns the payload's RDB type, and a decoder of its value. `None`: the payload has only a footer.
    pub fn type_and_decoder(self, limits: RdbStringLimits) -> Option<(u8, RdbDecoder<&'a [u8]>)> {
        let (rdb_type, input) = self.body.split_first()?;
        Some((*rdb_type, RdbDecoder { input, limits }))
    }
}
