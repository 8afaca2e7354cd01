//! The items that collections are read into, whatever their encoding.

use std::io::{self, Read};
use std::str::FromStr;

use crate::compact::RdbCompactDecodeFn;
use crate::decoder::{RdbDecoder, malformed_collection_error};

/// Milliseconds, and a sequence number.
pub type RdbStreamId = [u64; 2];

/// A part of a collection. A stream has its entries, its counters, and then its groups.
#[derive(Debug, PartialEq)]
pub enum RdbCollectionItem {
    /// An element of a list or set.
    Element(Vec<u8>),
    /// A field of a hash. It does not expire if `expires_at_ms` is 0.
    Field {
        name: Vec<u8>,
        value: Vec<u8>,
        expires_at_ms: u64,
    },
    /// A member of a sorted set.
    Member {
        name: Vec<u8>,
        score: RdbScore,
    },
    /// Its fields and values alternate, and there is at least one pair.
    StreamEntry {
        id: RdbStreamId,
        fields: Vec<Vec<u8>>,
    },
    Counters(RdbStreamMetadata),
    /// A consumer group of a stream. `entries_read` came with Redis 7, and is all ones if Redis did not know it.
    Group {
        name: Vec<u8>,
        last_id: RdbStreamId,
        entries_read: Option<u64>,
        pending: Vec<RdbPendingEntry>,
    },
    /// A consumer of the last `Group` item.
    Consumer {
        name: Vec<u8>,
        seen_at_ms: u64,
    },
    /// A pending entry of the last `Group` item, which the last `Consumer` item owns.
    ConsumerPending(RdbStreamId),
    /// A pending entry of the last `Group` item, which `XNACK` has taken from its consumer.
    ReleasedPending(RdbStreamId),
    /// The stream has ids of what producers have added, to detect repeats (`XADD IDMP`). Those ids were skipped.
    ProducerIds,
    /// A string exceeds its limit, so the next item is cut, or some items are missing.
    Oversized,
}

#[derive(Debug, PartialEq)]
pub enum RdbScore {
    /// A score stored as a double, which may be NaN.
    Binary(f64),
    /// A score stored as text, which may not spell a number.
    Text(Vec<u8>),
}

/// What a stream knows besides its entries and groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RdbStreamMetadata {
    pub length: u64,
    pub last_generated_id: RdbStreamId,
    pub max_deleted_id: RdbStreamId,
    pub entries_added: u64,
}

/// An entry that a consumer group has delivered, and that is not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RdbPendingEntry {
    pub id: RdbStreamId,
    pub delivered_at_ms: u64,
    pub count: u64,
}

/// A decoder, and where its items go.
pub(crate) struct RdbItemReader<'a, R> {
    pub(crate) decoder: &'a mut RdbDecoder<R>,
    pub(crate) emit: &'a mut dyn FnMut(RdbCollectionItem) -> io::Result<()>,
}

impl<R: Read> RdbItemReader<'_, R> {
    /// Reads a count, and calls `part` that many times.
    pub(crate) fn read_count_then_each_item(
        &mut self,
        mut part: impl FnMut(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        (0..self.decoder.read_length()?).try_for_each(|_| part(self))
    }

    pub(crate) fn read_string(&mut self) -> io::Result<Vec<u8>> {
        let string = self.decoder.read_string()?;
        if !string.is_whole() {
            (self.emit)(RdbCollectionItem::Oversized)?;
        }
        Ok(string.head)
    }

    /// Reads the entries of a listpack, ziplist or intset, unless it is oversized.
    pub(crate) fn read_compact_entries(&mut self, decode: RdbCompactDecodeFn) -> io::Result<Option<Vec<Vec<u8>>>> {
        let string = self.decoder.read_string_up_to(self.decoder.limits.compact_bytes_max)?;
        if !string.is_whole() {
            return (self.emit)(RdbCollectionItem::Oversized).map(|()| None);
        }
        decode(&string.head).map(Some).ok_or_else(malformed_collection_error)
    }
}

/// Parses an entry of a listpack, ziplist or intset that must be an integer.
pub(crate) fn parse_integer<T: FromStr>(entry: &[u8]) -> io::Result<T> {
    str::from_utf8(entry).ok().and_then(|text| text.parse().ok()).ok_or_else(malformed_collection_error)
}
