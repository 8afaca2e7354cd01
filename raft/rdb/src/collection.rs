//! Lists, sets, sorted sets and hashes, in every encoding since Redis 2.6.

use std::io::{self, Read};
use std::mem::take;

use crate::compact::{CompactDecoder, intset, listpack, ziplist};
use crate::decoder::{RdbDecoder, malformed};
use crate::item::{ItemReader, RdbItem, RdbScore, parse_integer};
use crate::stream;
use crate::types::*;

const QUICKLIST_NODE_CONTAINER_PLAIN: u64 = 1;

/// The type of a collection, as `TYPE` reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "Redis's types")]
pub enum CollectionKind {
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
}

/// An encoding of a collection that can be read.
#[derive(Clone, Copy, Debug)]
pub struct CollectionEncoding {
    /// What it encodes.
    pub kind: CollectionKind,
    rdb_type: u8,
    is_valkey: bool,
}

impl CollectionEncoding {
    /// Returns `None` if the type is unknown or no collection.
    pub fn new(rdb_type: u8, is_valkey: bool) -> Option<Self> {
        use CollectionKind::{Hash, List, Set, SortedSet, Stream};
        let kind = match rdb_type {
            _ if is_valkey && RDB_TYPE_HASH_2 < rdb_type => return None,
            RDB_TYPE_LIST
            | RDB_TYPE_LIST_ZIPLIST
            | RDB_TYPE_LIST_QUICKLIST
            | RDB_TYPE_LIST_QUICKLIST_2 => List,
            RDB_TYPE_SET | RDB_TYPE_SET_INTSET | RDB_TYPE_SET_LISTPACK => Set,
            RDB_TYPE_ZSET | RDB_TYPE_ZSET_2 | RDB_TYPE_ZSET_ZIPLIST | RDB_TYPE_ZSET_LISTPACK => {
                SortedSet
            }
            RDB_TYPE_HASH
            | RDB_TYPE_HASH_ZIPLIST
            | RDB_TYPE_HASH_LISTPACK
            | RDB_TYPE_HASH_METADATA_PRE_GA..=RDB_TYPE_HASH_LISTPACK_EX => Hash,
            RDB_TYPE_STREAM_LISTPACKS
            | RDB_TYPE_STREAM_LISTPACKS_2
            | RDB_TYPE_STREAM_LISTPACKS_3
            | RDB_TYPE_STREAM_LISTPACKS_4 => Stream,
            _ => return None,
        };
        Some(Self { kind, rdb_type, is_valkey })
    }

    /// Reads a collection, and passes each item to `emit`. The first error of either ends it.
    pub fn read(
        self,
        decoder: &mut RdbDecoder<impl Read>,
        mut emit: impl FnMut(RdbItem) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut reader = ItemReader { decoder, emit: &mut emit };
        match self.rdb_type {
            RDB_TYPE_LIST | RDB_TYPE_SET => reader.repeat(ItemReader::element),
            RDB_TYPE_LIST_ZIPLIST => reader.compact_items(ziplist, element),
            RDB_TYPE_LIST_QUICKLIST => reader.repeat(|it| it.compact_items(ziplist, element)),
            RDB_TYPE_LIST_QUICKLIST_2 => reader.repeat(ItemReader::quicklist_node),
            RDB_TYPE_SET_INTSET => reader.compact_items(intset, element),
            RDB_TYPE_SET_LISTPACK => reader.compact_items(listpack, element),
            RDB_TYPE_ZSET => reader.repeat(ItemReader::member_with_text_score),
            RDB_TYPE_ZSET_2 => reader.repeat(ItemReader::member_with_binary_score),
            RDB_TYPE_ZSET_ZIPLIST => reader.compact_items(ziplist, member),
            RDB_TYPE_ZSET_LISTPACK => reader.compact_items(listpack, member),
            RDB_TYPE_HASH => reader.repeat(|it| it.field(0)),
            RDB_TYPE_HASH_ZIPLIST => reader.compact_items(ziplist, field),
            RDB_TYPE_HASH_LISTPACK => reader.compact_items(listpack, field),
            RDB_TYPE_HASH_2 if self.is_valkey => reader.repeat(ItemReader::valkey_field),
            RDB_TYPE_HASH_METADATA_PRE_GA => reader.expiring_fields(1),
            RDB_TYPE_HASH_LISTPACK_EX_PRE_GA => reader.compact_items(listpack, expiring_field),
            RDB_TYPE_HASH_METADATA => {
                let earliest_ms = reader.decoder.unix_ms()?;
                reader.expiring_fields(earliest_ms)
            }
            RDB_TYPE_HASH_LISTPACK_EX => {
                let _earliest_ms = reader.decoder.unix_ms()?;
                reader.compact_items(listpack, expiring_field)
            }
            stream_type => stream::read(&mut reader, stream_type),
        }
    }
}

impl<R: Read> ItemReader<'_, R> {
    /// Reads a compact encoding in which `N` entries make an item.
    fn compact_items<const N: usize>(
        &mut self,
        decode: CompactDecoder,
        item: fn([Vec<u8>; N]) -> io::Result<RdbItem>,
    ) -> io::Result<()> {
        let mut entries = self.compact(decode)?.unwrap_or_default();
        let (items, []) = entries.as_chunks_mut() else { return Err(malformed()) };
        items.iter_mut().try_for_each(|entries| (self.emit)(item(entries.each_mut().map(take))?))
    }

    fn element(&mut self) -> io::Result<()> {
        let element = self.string()?;
        (self.emit)(RdbItem::Element(element))
    }

    fn quicklist_node(&mut self) -> io::Result<()> {
        match self.decoder.length()? {
            QUICKLIST_NODE_CONTAINER_PLAIN => self.element(),
            _packed => self.compact_items(listpack, element),
        }
    }

    fn member_with_binary_score(&mut self) -> io::Result<()> {
        let (name, score) = (self.string()?, f64::from_le_bytes(self.decoder.array()?));
        (self.emit)(RdbItem::Member { name, score: RdbScore::Binary(score) })
    }

    fn member_with_text_score(&mut self) -> io::Result<()> {
        let name = self.string()?;
        let score = match self.decoder.array()? {
            [253] => b"nan".to_vec(),
            [254] => b"inf".to_vec(),
            [255] => b"-inf".to_vec(),
            [len] => self.decoder.bytes(len.into())?,
        };
        (self.emit)(RdbItem::Member { name, score: RdbScore::Text(score) })
    }

    fn field(&mut self, expires_at_ms: u64) -> io::Result<()> {
        let (name, value) = (self.string()?, self.string()?);
        (self.emit)(RdbItem::Field { name, value, expires_at_ms })
    }

    /// Each field follows its expiry: 0 for never, 1 for `earliest_ms`, 2 for a millisecond later.
    fn expiring_fields(&mut self, earliest_ms: u64) -> io::Result<()> {
        self.repeat(|reader| {
            let offset_ms = reader.decoder.length()?.checked_sub(1);
            reader.field(offset_ms.map_or(0, |offset_ms| earliest_ms.saturating_add(offset_ms)))
        })
    }

    /// The expiry follows the field: -1 for never.
    fn valkey_field(&mut self) -> io::Result<()> {
        let (name, value, expiry) = (self.string()?, self.string()?, self.decoder.unix_ms()?);
        let expires_at_ms = if expiry == u64::MAX { 0 } else { expiry };
        (self.emit)(RdbItem::Field { name, value, expires_at_ms })
    }
}

fn element([element]: [Vec<u8>; 1]) -> io::Result<RdbItem> {
    Ok(RdbItem::Element(element))
}

fn member([name, score]: [Vec<u8>; 2]) -> io::Result<RdbItem> {
    Ok(RdbItem::Member { name, score: RdbScore::Text(score) })
}

fn field([name, value]: [Vec<u8>; 2]) -> io::Result<RdbItem> {
    Ok(RdbItem::Field { name, value, expires_at_ms: 0 })
}

fn expiring_field([name, value, expiry]: [Vec<u8>; 3]) -> io::Result<RdbItem> {
    Ok(RdbItem::Field { name, value, expires_at_ms: parse_integer(&expiry)? })
}
