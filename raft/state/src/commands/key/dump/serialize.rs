//! A value as the payload of `DUMP`, in the plainest encoding of its type.

use std::ops::Range;

use bytes::BufMut;
use steadfast_rdb::DumpPayload;
use steadfast_rdb::encode::{ListpackBuilder, put_length, put_string};
use steadfast_rdb::types::*;

use crate::values::collection::{Collection, Content};
use crate::values::hash::Hash;
use crate::values::map::Pair;
use crate::values::stream::Stream;
use crate::values::stream::group::Group;
use crate::values::stream::id::Id;
use crate::values::zset::Scored;

/// What Redis 5 writes: every later one reads it.
const RDB_VERSION: u16 = 9;
const RDB_VERSION_WITH_FIELD_TTLS: u16 = 12;
/// A Bloom filter, encoded as a list of its records. Redis has no such type, and refuses it.
pub(super) const RDB_TYPE_BLOOM: u8 = 200;
const STREAM_NODE_ENTRIES_MAX: usize = 100;

pub(super) fn serialize(content: &Content) -> Vec<u8> {
    let (mut out, mut version) = (Vec::new(), RDB_VERSION);
    match content {
        Content::Value(value) => {
            out.put_u8(RDB_TYPE_STRING);
            put_string(&mut out, value.as_bytes());
        }
        Content::Collection(Collection::Hash(hash)) if hash.ends().is_some() => {
            version = RDB_VERSION_WITH_FIELD_TTLS;
            put_hash_with_ttls(&mut out, hash);
        }
        Content::Collection(collection) => put_collection(&mut out, collection),
    }
    DumpPayload::seal(out, version)
}

fn put_hash_with_ttls(out: &mut Vec<u8>, hash: &Hash) {
    let earliest_ms = hash.first_end().expect("there is one at least").0;
    out.put_u8(RDB_TYPE_HASH_METADATA);
    out.put_u64_le(earliest_ms);
    put_length(out, hash.len() as u64);
    for Pair { name, value } in hash.fields().iter() {
        put_length(out, hash.end(name.bytes()).map_or(0, |end| end.0 - earliest_ms + 1));
        put_string(out, name.bytes());
        put_string(out, value.bytes());
    }
}

fn put_collection(out: &mut Vec<u8>, collection: &Collection) {
    let mut put_header = |rdb_type| {
        out.put_u8(rdb_type);
        put_length(out, collection.len() as u64);
    };
    match collection {
        Collection::List(_) | Collection::Bloom(_) => {
            let is_list = matches!(collection, Collection::List(_));
            put_header(if is_list { RDB_TYPE_LIST } else { RDB_TYPE_BLOOM });
            collection.entries().iter().for_each(|item| put_string(out, item.bytes()));
        }
        Collection::Set(set) => {
            put_header(RDB_TYPE_SET);
            set.iter().for_each(|member| put_string(out, member.name.bytes()));
        }
        Collection::Hash(hash) => {
            put_header(RDB_TYPE_HASH);
            for Pair { name, value } in hash.fields().iter() {
                put_string(out, name.bytes());
                put_string(out, value.bytes());
            }
        }
        Collection::SortedSet(set) => {
            put_header(RDB_TYPE_ZSET_2);
            for Scored { member, score } in set.range(0..set.len()) {
                put_string(out, member.bytes());
                out.put_f64_le(score);
            }
        }
        Collection::Stream(stream) => put_stream(out, stream),
    }
}

fn put_stream(out: &mut Vec<u8>, stream: &Stream) {
    let (all, head) = (stream.all(), stream.head());
    out.put_u8(RDB_TYPE_STREAM_LISTPACKS_2);
    put_length(out, all.len().div_ceil(STREAM_NODE_ENTRIES_MAX) as u64);
    for start in all.clone().step_by(STREAM_NODE_ENTRIES_MAX) {
        put_stream_node(out, stream, start..all.end.min(start + STREAM_NODE_ENTRIES_MAX));
    }
    put_length(out, all.len() as u64);
    let first = stream.first().map_or(Id::ZERO, |it| it.id);
    [head.last, first, head.deleted].into_iter().for_each(|id| put_id(out, id));
    put_length(out, head.added);
    let groups = stream.groups();
    put_length(out, groups.len() as u64);
    for (name, group) in groups {
        put_string(out, name.bytes());
        put_id(out, group.last);
        put_length(out, group.read.unwrap_or(u64::MAX));
        put_pending_and_consumers(out, stream, group);
    }
}

fn put_stream_node(out: &mut Vec<u8>, stream: &Stream, ranks: Range<usize>) {
    let mut listpack = ListpackBuilder::default();
    // The master entry has no fields.
    [ranks.len() as u64, 0, 0, 0].into_iter().for_each(|it| listpack.push_integer(it));
    let master = stream.entries(ranks.clone()).next().map_or(Id::ZERO, |it| it.id);
    for entry in stream.entries(ranks) {
        let fields: Vec<_> = entry.fields().collect();
        // An entry of a later time may have a lower sequence number.
        let sequence = entry.id.number().wrapping_sub(master.number());
        let header = [0, entry.id.ms() - master.ms(), sequence, fields.len() as u64 / 2];
        header.into_iter().for_each(|it| listpack.push_integer(it));
        fields.iter().for_each(|field| listpack.push_string(field.bytes()));
        listpack.push_integer((header.len() + fields.len()) as u64);
    }
    put_string(out, &master.to_bytes());
    put_string(out, &listpack.finish());
}

fn put_pending_and_consumers(out: &mut Vec<u8>, stream: &Stream, group: Group) {
    let every = Id::ZERO..=Id::MAX;
    let pending = stream.all_pending(stream.pending(group, &every));
    put_length(out, pending.len() as u64);
    for (id, pending) in pending {
        out.put_slice(&id.to_bytes());
        out.put_u64_le(pending.delivered_at.0);
        put_length(out, pending.times);
    }
    let consumers = stream.consumers(group);
    put_length(out, consumers.len() as u64);
    for (name, consumer) in consumers {
        put_string(out, name.bytes());
        out.put_u64_le(consumer.seen.0);
        let taken = stream.taken(stream.taken_by(consumer, &every));
        put_length(out, taken.len() as u64);
        taken.for_each(|id| out.put_slice(&id.to_bytes()));
    }
}

fn put_id(out: &mut Vec<u8>, id: Id) {
    put_length(out, id.ms());
    put_length(out, id.number());
}
