//! Lists, sets, sorted sets and hashes, in every encoding since Redis 2.6.

use std::io::{self, Read};
use std::mem::take;

use crate::compact::{RdbCompactDecodeFn, parse_intset, parse_listpack, parse_ziplist};
use crate::decoder::{RdbDecoder, malformed_collection_error};
use crate::item::{RdbCollectionItem, RdbItemReader, RdbScore, parse_integer};
use crate::stream;
use crate::types::*;

const QUICKLIST_NODE_CONTAINER_PLAIN: u64 = 1;

/// The type of a collection, as `TYPE` reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionKind {
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
}

/// An RDB encoding of a collection that this crate can read.
#[derive(Clone, Copy, Debug)]
pub struct RdbCollectionEncoding {
    pub kind: CollectionKind,
    rdb_type: u8,
    is_valkey: bool,
}

impl RdbCollectionEncoding {
    /// Returns `None` if the type is unknown or no collection.
    pub fn new(rdb_type: u8, is_valkey: bool) -> Option<Self> {
        use CollectionKind::{Hash, List, Set, SortedSet, Stream};
        let kind = match rdb_type {
            _ if is_valkey && RDB_TYPE_HASH_2 < rdb_type => return None,
            RDB_TYPE_LIST | RDB_TYPE_LIST_ZIPLIST | RDB_TYPE_LIST_QUICKLIST | RDB_TYPE_LIST_QUICKLIST_2 => List,
            RDB_TYPE_SET | RDB_TYPE_SET_INTSET | RDB_TYPE_SET_LISTPACK => Set,
            RDB_TYPE_ZSET | RDB_TYPE_ZSET_2 | RDB_TYPE_ZSET_ZIPLIST | RDB_TYPE_ZSET_LISTPACK => SortedSet,
            RDB_TYPE_HASH
            | RDB_TYPE_HASH_ZIPLIST
            | RDB_TYPE_HASH_LISTPACK
            | RDB_TYPE_HASH_METADATA_PRE_GA..=RDB_TYPE_HASH_LISTPACK_EX => Hash,
            RDB_TYPE_STREAM_LISTPACKS
            | RDB_TYPE_STREAM_LISTPACKS_2
            | RDB_TYPE_STREAM_LISTPACKS_3
            | RDB_TYPE_STREAM_LISTPACKS_4
            | RDB_TYPE_STREAM_LISTPACKS_5 => Stream,
            _ => return None,
        };
        Some(Self { kind, rdb_type, is_valkey })
    }

    /// Reads a collection, and passes each item to `emit`. Stops at the first error of `decoder` or `emit`.
    pub fn read(
        self,
        decoder: &mut RdbDecoder<impl Read>,
        mut emit: impl FnMut(RdbCollectionItem) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut reader = RdbItemReader { decoder, emit: &mut emit };
        match self.rdb_type {
            RDB_TYPE_LIST | RDB_TYPE_SET => reader.read_count_then_each_item(RdbItemReader::read_element),
            RDB_TYPE_LIST_ZIPLIST => reader.read_compact_items(parse_ziplist, to_element_item),
            RDB_TYPE_LIST_QUICKLIST => {
                reader.read_count_then_each_item(|it| it.read_compact_items(parse_ziplist, to_element_item))
            }
            RDB_TYPE_LIST_QUICKLIST_2 => reader.read_count_then_each_item(RdbItemReader::read_quicklist_node),
            RDB_TYPE_SET_INTSET => reader.read_compact_items(parse_intset, to_element_item),
            RDB_TYPE_SET_LISTPACK => reader.read_compact_items(parse_listpack, to_element_item),
            RDB_TYPE_ZSET => reader.read_count_then_each_item(RdbItemReader::read_text_scored_member),
            RDB_TYPE_ZSET_2 => reader.read_count_then_each_item(RdbItemReader::read_binary_scored_member),
            RDB_TYPE_ZSET_ZIPLIST => reader.read_compact_items(parse_ziplist, parse_zset_member),
            RDB_TYPE_ZSET_LISTPACK => reader.read_compact_items(parse_listpack, parse_zset_member),
            RDB_TYPE_HASH => reader.read_count_then_each_item(|it| it.read_hash_field(0)),
            RDB_TYPE_HASH_ZIPLIST => reader.read_compact_items(parse_ziplist, to_hash_field_item),
            RDB_TYPE_HASH_LISTPACK => reader.read_compact_items(parse_listpack, to_hash_field_item),
            RDB_TYPE_HASH_2 if self.is_valkey => {
                reader.read_count_then_each_item(RdbItemReader::read_valkey_hash_field)
            }
            RDB_TYPE_HASH_METADATA_PRE_GA => reader.read_expiring_fields(1),
            RDB_TYPE_HASH_LISTPACK_EX_PRE_GA => reader.read_compact_items(parse_listpack, parse_expiring_field),
            RDB_TYPE_HASH_METADATA => {
                let earliest_ms = reader.decoder.read_unix_ms()?;
                reader.read_expiring_fields(earliest_ms)
            }
            RDB_TYPE_HASH_LISTPACK_EX => {
                let _earliest_ms = reader.decoder.read_unix_ms()?;
                reader.read_compact_items(parse_listpack, parse_expiring_field)
            }
            stream_type => stream::read_stream(&mut reader, stream_type),
        }
    }
}

impl<R: Read> RdbItemReader<'_, R> {
    /// Reads a compact encoding in which `N` entries make an item.
    fn read_compact_items<const N: usize>(
        &mut self,
        decode: RdbCompactDecodeFn,
        item: fn([Vec<u8>; N]) -> io::Result<RdbCollectionItem>,
    ) -> io::Result<()> {
        let mut entries = self.read_compact_entries(decode)?.unwrap_or_default();
        let (items, []) = entries.as_chunks_mut() else { return Err(malformed_collection_error()) };
        items.iter_mut().try_for_each(|entries| (self.emit)(item(entries.each_mut().map(take))?))
    }

    fn read_element(&mut self) -> io::Result<()> {
        let element = self.read_string()?;
        (self.emit)(RdbCollectionItem::Element(element))
    }

    fn read_quicklist_node(&mut self) -> io::Result<()> {
        match self.decoder.read_length()? {
            QUICKLIST_NODE_CONTAINER_PLAIN => self.read_element(),
            _packed => self.read_compact_items(parse_listpack, to_element_item),
        }
    }

    fn read_binary_scored_member(&mut self) -> io::Result<()> {
        let (name, score) = (self.read_string()?, f64::from_le_bytes(self.decoder.read_fixed_bytes()?));
        (self.emit)(RdbCollectionItem::Member { name, score: RdbScore::Binary(score) })
    }

    fn read_text_scored_member(&mut self) -> io::Result<()> {
        let name = self.read_string()?;
        let score = match self.decoder.read_fixed_bytes()? {
            [253] => b"nan".to_vec(),
            [254] => b"inf".to_vec(),
            [255] => b"-inf".to_vec(),
            [len] => self.decoder.read_bytes(len.into())?,
        };
        (self.emit)(RdbCollectionItem::Member { name, score: RdbScore::Text(score) })
    }

    fn read_hash_field(&mut self, expires_at_ms: u64) -> io::Result<()> {
        let (name, value) = (self.read_string()?, self.read_string()?);
        (self.emit)(RdbCollectionItem::Field { name, value, expires_at_ms })
    }

    /// Reads a hash's fields, each after its expiry: 0 for never, 1 for `earliest_ms`, 2 for a millisecond later.
    fn read_expiring_fields(&mut self, earliest_ms: u64) -> io::Result<()> {
        self.read_count_then_each_item(|reader| {
            let offset_ms = reader.decoder.read_length()?.checked_sub(1);
            reader.read_hash_field(offset_ms.map_or(0, |offset_ms| earliest_ms.saturating_add(offset_ms)))
        })
    }

    /// Reads a field of a Valkey hash: its name, its value and its expiry, which is -1 for never.
    fn read_valkey_hash_field(&mut self) -> io::Result<()> {
        let (name, value, expiry) = (self.read_string()?, self.read_string()?, self.decoder.read_unix_ms()?);
        let expires_at_ms = if expiry == u64::MAX { 0 } else { expiry };
        (self.emit)(RdbCollectionItem::Field { name, value, expires_at_ms })
    }
}

fn to_element_item([element]: [Vec<u8>; 1]) -> io::Result<RdbCollectionItem> {
    Ok(RdbCollectionItem::Element(element))
}

fn parse_zset_member([name, score]: [Vec<u8>; 2]) -> io::Result<RdbCollectionItem> {
    Ok(RdbCollectionItem::Member { name, score: RdbScore::Text(score) })
}

fn to_hash_field_item([name, value]: [Vec<u8>; 2]) -> io::Result<RdbCollectionItem> {
    Ok(RdbCollectionItem::Field { name, value, expires_at_ms: 0 })
}

fn parse_expiring_field([name, value, expiry]: [Vec<u8>; 3]) -> io::Result<RdbCollectionItem> {
    Ok(RdbCollectionItem::Field { name, value, expires_at_ms: parse_integer(&expiry)? })
}
