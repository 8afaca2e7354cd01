//! A hash of what a key holds, which is the same for a key of Redis and its copy here.
//!
//! It leaves out what Redis does not replicate: the cached count and the encoding of a HyperLogLog, and how often and when
//! the entries of a stream were delivered.

use steadfast_codec::layout;
use steadfast_codec::types::LogTime;
use xxhash_rust::xxh3::Xxh3;

use crate::commands::string::hyperloglog::registers_of;
use crate::keyspace::stored::StoredKeyValue;
use crate::values::collection::{Collection, KeyContent};
use crate::values::stream::Stream;
use crate::values::stream::id::StreamEntryId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyDigest {
    pub content: u64,
    pub deadline: Option<LogTime>,
}

layout!(struct KeyDigest { content, deadline });

impl KeyDigest {
    /// Returns the digest of a key that is too large to be read from Redis: it has only the type and the length.
    pub fn of_length(type_name: &str, length: u64, deadline: Option<LogTime>) -> Self {
        Self { content: xxhash_rust::xxh3::xxh3_64_with_seed(type_name.as_bytes(), length), deadline }
    }

    pub(super) fn of_stored_length(stored: &StoredKeyValue) -> Self {
        let length = match stored.content() {
            KeyContent::Value(value) => value.as_bytes().len(),
            KeyContent::Collection(Collection::Stream(stream)) => stream.all_entry_positions().len(),
            KeyContent::Collection(collection) => collection.len(),
        };
        Self::of_length(stored.kind().name(), length as u64, stored.deadline())
    }

    pub fn of(content: &KeyContent, deadline: Option<LogTime>) -> Self {
        let mut hash = Xxh3::new();
        let mut add = |bytes: &[u8]| {
            hash.update(&(bytes.len() as u64).to_be_bytes());
            hash.update(bytes);
        };
        add(content.kind().name().as_bytes());
        match content {
            KeyContent::Value(value) => add(registers_of(value.as_bytes()).as_deref().unwrap_or(value.as_bytes())),
            KeyContent::Collection(Collection::Stream(stream)) => add_stream(stream, &mut add),
            KeyContent::Collection(collection) => {
                for entry in collection.entries().iter() {
                    add(entry.bytes());
                    collection.item_deadline(entry).into_iter().for_each(|end| add(&end.0.to_be_bytes()));
                }
            }
        }
        Self { content: hash.digest(), deadline }
    }
}

fn add_stream(stream: &Stream, add: &mut impl FnMut(&[u8])) {
    add(&stream.metadata().last_id.to_bytes());
    stream.records().range(stream.all_entry_positions()).for_each(|entry| add(entry.bytes()));
    for (name, group) in stream.groups() {
        add(name.bytes());
        add(&group.last_delivered.to_bytes());
        for (name, consumer) in stream.consumers(group) {
            let taken = stream.consumer_pending_range(consumer, &(StreamEntryId::ZERO..=StreamEntryId::MAX));
            stream.consumer_pending_ids(taken).for_each(|id| add(&[name.bytes(), &id.to_bytes()].concat()));
        }
    }
}
