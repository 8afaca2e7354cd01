//! A value as the payload of `DUMP`, in the plainest encoding of its type.

use std::ops::Range;

use bytes::BufMut;
use steadfast_rdb::DumpPayload;
use steadfast_rdb::encode::{ListpackBuilder, put_length, put_string};
use steadfast_rdb::types::*;

use crate::values::collection::{Collection, KeyContent};
use crate::values::hash::Hash;
use crate::values::map::FieldPair;
use crate::values::stream::Stream;
use crate::values::stream::group::ConsumerGroup;
use crate::values::stream::id::StreamEntryId;
use crate::values::zset::ScoredMember;

/// The RDB version that Redis 5 writes: every later Redis reads it.
const RDB_VERSION: u16 = 9;
const RDB_VERSION_WITH_FIELD_TTLS: u16 = 12;
/// A Bloom filter, encoded as a list of its records. Redis has no such type, and refuses it.
pub(super) const RDB_TYPE_BLOOM: u8 = 200;
const STREAM_NODE_ENTRIES_MAX: usize = 100;

pub(super) fn encode_dump_payload(content: &KeyContent) -> Vec<u8> {
    let (mut out, mut version) = (Vec::new(), RDB_VERSION);
    match content {
        KeyContent::Value(value) => {
            out.put_u8(RDB_TYPE_STRING);
            put_string(&mut out, value.as_bytes());
        }
        KeyContent::Collection(Collection::Hash(hash)) if hash.deadlines().is_some() => {
            version = RDB_VERSION_WITH_FIELD_TTLS;
            encode_hash_with_ttls(&mut out, hash);
        }
        KeyContent::Collection(collection) => encode_collection(&mut out, collection),
    }
    DumpPayload::append_footer(out, version)
}

fn encode_hash_with_ttls(out: &mut Vec<u8>, hash: &Hash) {
    let earliest_ms = hash.first_deadline().expect("there is one at least").0;
    out.put_u8(RDB_TYPE_HASH_METADATA);
    out.put_u64_le(earliest_ms);
    put_length(out, hash.len() as u64);
    for FieldPair { name, value } in hash.fields().iter() {
        put_length(out, hash.field_deadline(name.bytes()).map_or(0, |end| end.0 - earliest_ms + 1));
        put_string(out, name.bytes());
        put_string(out, value.bytes());
    }
}

fn encode_collection(out: &mut Vec<u8>, collection: &Collection) {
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
            for FieldPair { name, value } in hash.fields().iter() {
                put_string(out, name.bytes());
                put_string(out, value.bytes());
            }
        }
        Collection::SortedSet(set) => {
            put_header(RDB_TYPE_ZSET_2);
            for ScoredMember { member, score } in set.range(0..set.len()) {
                put_string(out, member.bytes());
                out.put_f64_le(score);
            }
        }
        Collection::Stream(stream) => encode_stream(out, stream),
    }
}

fn encode_stream(out: &mut Vec<u8>, stream: &Stream) {
    let (all, head) = (stream.all_entry_positions(), stream.metadata());
    out.put_u8(RDB_TYPE_STREAM_LISTPACKS_2);
    put_length(out, all.len().div_ceil(STREAM_NODE_ENTRIES_MAX) as u64);
    for start in all.clone().step_by(STREAM_NODE_ENTRIES_MAX) {
        encode_stream_node(out, stream, start..all.end.min(start + STREAM_NODE_ENTRIES_MAX));
    }
    put_length(out, all.len() as u64);
    let first = stream.first_entry().map_or(StreamEntryId::ZERO, |it| it.id);
    [head.last_id, first, head.max_deleted_id].into_iter().for_each(|id| put_id(out, id));
    put_length(out, head.entries_added);
    let groups = stream.groups();
    put_length(out, groups.len() as u64);
    for (name, group) in groups {
        put_string(out, name.bytes());
        put_id(out, group.last_delivered);
        put_length(out, group.entries_read.unwrap_or(u64::MAX));
        encode_pending_and_consumers(out, stream, group);
    }
}

fn encode_stream_node(out: &mut Vec<u8>, stream: &Stream, ranks: Range<usize>) {
    let mut listpack = ListpackBuilder::default();
    // The master entry has no fields.
    [ranks.len() as u64, 0, 0, 0].into_iter().for_each(|it| listpack.push_integer(it));
    let master = stream.entries(ranks.clone()).next().map_or(StreamEntryId::ZERO, |it| it.id);
    for entry in stream.entries(ranks) {
        let fields: Vec<_> = entry.fields().collect();
        // An entry of a later time may have a lower sequence number.
        let sequence = entry.id.sequence().wrapping_sub(master.sequence());
        let header = [0, entry.id.ms() - master.ms(), sequence, fields.len() as u64 / 2];
        header.into_iter().for_each(|it| listpack.push_integer(it));
        fields.iter().for_each(|field| listpack.push_string(field.bytes()));
        listpack.push_integer((header.len() + fields.len()) as u64);
    }
    put_string(out, &master.to_bytes());
    put_string(out, &listpack.finish());
}

fn encode_pending_and_consumers(out: &mut Vec<u8>, stream: &Stream, group: ConsumerGroup) {
    let every = StreamEntryId::ZERO..=StreamEntryId::MAX;
    let pending = stream.pending_entries(stream.pending_range(group, &every));
    put_length(out, pending.len() as u64);
    for (id, pending) in pending {
        out.put_slice(&id.to_bytes());
        out.put_u64_le(pending.delivered_at.0);
        put_length(out, pending.delivery_count);
    }
    let consumers = stream.consumers(group);
    put_length(out, consumers.len() as u64);
    for (name, consumer) in consumers {
        put_string(out, name.bytes());
        out.put_u64_le(consumer.seen_at.0);
        let taken = stream.consumer_pending_ids(stream.consumer_pending_range(consumer, &every));
        put_length(out, taken.len() as u64);
        taken.for_each(|id| out.put_slice(&id.to_bytes()));
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamEntryId) {
    put_length(out, id.ms());
    put_length(out, id.sequence());
}
