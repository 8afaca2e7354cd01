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

/// How a hash with expiring fields is written. The RDB formats of Redis and Valkey have parted there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldDeadlines {
    LeftOut,
    ForRedis,
    ForValkey,
}

/// A value on its way into Redis's encoding.
#[derive(Clone, Copy, Debug)]
pub struct RdbValue<'a> {
    pub content: &'a KeyContent,
    pub field_deadlines: FieldDeadlines,
}

pub(super) fn encode_dump_payload(content: &KeyContent) -> Vec<u8> {
    let value = RdbValue { content, field_deadlines: FieldDeadlines::ForRedis };
    let mut out = vec![value.rdb_type()];
    value.encode(&mut out, &mut |_| {});
    let has_field_ttls = value.rdb_type() == RDB_TYPE_HASH_METADATA;
    DumpPayload::append_footer(out, if has_field_ttls { RDB_VERSION_WITH_FIELD_TTLS } else { RDB_VERSION })
}

impl RdbValue<'_> {
    pub fn rdb_type(self) -> u8 {
        let KeyContent::Collection(collection) = self.content else { return RDB_TYPE_STRING };
        match collection {
            Collection::Hash(hash) => match self.field_deadlines {
                FieldDeadlines::ForRedis if hash.deadlines().is_some() => RDB_TYPE_HASH_METADATA,
                FieldDeadlines::ForValkey if hash.deadlines().is_some() => RDB_TYPE_HASH_2,
                FieldDeadlines::ForRedis | FieldDeadlines::ForValkey | FieldDeadlines::LeftOut => RDB_TYPE_HASH,
            },
            Collection::List(_) => RDB_TYPE_LIST,
            Collection::Set(_) => RDB_TYPE_SET,
            Collection::SortedSet(_) => RDB_TYPE_ZSET_2,
            Collection::Stream(_) => RDB_TYPE_STREAM_LISTPACKS_2,
            Collection::Bloom(_) => RDB_TYPE_BLOOM,
        }
    }

    /// Appends the value without its type. `drain` is called between items, and may take bytes out.
    pub fn encode(self, out: &mut Vec<u8>, drain: &mut dyn FnMut(&mut Vec<u8>)) {
        let collection = match self.content {
            KeyContent::Value(value) => return put_string(out, value.as_bytes()),
            KeyContent::Collection(Collection::Stream(stream)) => return encode_stream(out, stream, drain),
            KeyContent::Collection(Collection::Hash(hash)) => return encode_hash(out, hash, self.rdb_type(), drain),
            KeyContent::Collection(collection) => collection,
        };
        put_length(out, collection.len() as u64);
        if let Collection::Set(set) = collection {
            for member in set.iter() {
                put_string(out, member.name.bytes());
                drain(out);
            }
            return;
        }
        for entry in collection.entries().iter() {
            if let Collection::SortedSet(_) = collection {
                let ScoredMember { member, score } = ScoredMember::decode(entry);
                put_string(out, member.bytes());
                out.put_f64_le(score);
            } else {
                put_string(out, entry.bytes());
            }
            drain(out);
        }
    }
}

fn encode_hash(out: &mut Vec<u8>, hash: &Hash, rdb_type: u8, drain: &mut dyn FnMut(&mut Vec<u8>)) {
    let earliest = hash.first_deadline().filter(|_| rdb_type == RDB_TYPE_HASH_METADATA);
    earliest.iter().for_each(|earliest| out.put_u64_le(earliest.0));
    put_length(out, hash.len() as u64);
    for FieldPair { name, value } in hash.iter() {
        let deadline = hash.field_deadline(name.bytes());
        earliest.iter().for_each(|earliest| put_length(out, deadline.map_or(0, |end| end.0 - earliest.0 + 1)));
        put_string(out, name.bytes());
        put_string(out, value.bytes());
        if rdb_type == RDB_TYPE_HASH_2 {
            out.put_u64_le(deadline.map_or(u64::MAX, |end| end.0));
        }
        drain(out);
    }
}

fn encode_stream(out: &mut Vec<u8>, stream: &Stream, drain: &mut dyn FnMut(&mut Vec<u8>)) {
    let (all, head) = (stream.all_entry_positions(), stream.metadata());
    put_length(out, all.len().div_ceil(STREAM_NODE_ENTRIES_MAX) as u64);
    for start in all.clone().step_by(STREAM_NODE_ENTRIES_MAX) {
        encode_stream_node(out, stream, start..all.end.min(start + STREAM_NODE_ENTRIES_MAX));
        drain(out);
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
        out.put_u64_le(consumer.seen_at().0);
        let taken = stream.consumer_pending_ids(stream.consumer_pending_range(consumer, &every));
        put_length(out, taken.len() as u64);
        taken.for_each(|id| out.put_slice(&id.to_bytes()));
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamEntryId) {
    put_length(out, id.ms());
    put_length(out, id.sequence());
}
