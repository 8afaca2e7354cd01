//! The keys that a replica has written between two marks, each with its last version.

use std::collections::BTreeMap;

use hashbrown::HashTable;
use steadfast_codec::types::{Key, LogTime, Revision};
use steadfast_state::commands::following::patch::calls_that_change;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::keyspace::AppliedKeyChanges;
use steadfast_state::keyspace::charge::{Charge, KEY_OVERHEAD_BYTES_MAX};
use steadfast_state::machine::changes::is_lasting;
use steadfast_state::machine::{ShardStateMachine, StoredKeyValue};
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug)]
pub(super) struct WrittenKeys {
    /// The shard's revision and time at the first mark.
    pub(super) since_revision: Revision,
    since: LogTime,
    until: LogTime,
    hash_seed: u64,
    keys: HashTable<WrittenKey>,
    /// The large collections among them as they were at the first mark, by sort key. One that is missing is sent whole.
    earlier: BTreeMap<Box<[u8]>, StoredKeyValue>,
    /// The last versions of the large collections, once the second mark is set.
    collections: Vec<StoredKeyValue>,
    /// About how much memory the keys retain, once the shard has replaced them all.
    pub(super) bytes: u64,
}

#[derive(Debug)]
struct WrittenKey {
    /// It is kept so that a growing table reads no key.
    hash: u64,
    version: LastVersion,
}

#[derive(Debug)]
enum LastVersion {
    Stored(StoredKeyValue),
    Removed(Box<[u8]>),
    /// The sort key of a large collection. While its value was held here, each write would have to copy a part of it.
    Collection(Box<[u8]>),
}

impl WrittenKeys {
    /// Begins at a mark, at which the shard has `state`.
    pub(super) fn new(state: &ShardStateMachine, hash_seed: u64, capacity: usize) -> Self {
        Self {
            since_revision: state.revision(),
            since: state.now(),
            until: state.now(),
            hash_seed,
            keys: HashTable::with_capacity(capacity),
            earlier: BTreeMap::new(),
            collections: Vec::new(),
            bytes: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Notes the changes of the entry that has led to `state`.
    pub(super) fn add(&mut self, changes: &AppliedKeyChanges, state: &ShardStateMachine) {
        let with_events = changes.events.iter().map(|event| event.key.sort_key());
        for sort_key in with_events.chain(changes.changed_quietly.iter().map(Key::sort_key)) {
            let version = match state.stored(sort_key).filter(|it| !it.is_miss_lease()) {
                Some(stored) if stored.as_unpacked().is_some() => LastVersion::Collection(sort_key.into()),
                Some(stored) => LastVersion::Stored(stored.clone()),
                None => LastVersion::Removed(sort_key.into()),
            };
            self.bytes += version.bytes();
            let hash = xxh3_64_with_seed(sort_key, self.hash_seed);
            match self.keys.find_mut(hash, |it| it.hash == hash && it.version.sort_key() == sort_key) {
                Some(known) => self.bytes -= std::mem::replace(&mut known.version, version).bytes(),
                None => drop(self.keys.insert_unique(hash, WrittenKey { hash, version }, |it| it.hash)),
            }
        }
        for earlier in changes.earlier_versions.iter().filter(|it| is_lasting(it, self.since)) {
            self.earlier.entry(earlier.sort_key().into()).or_insert_with(|| earlier.clone());
        }
    }

    /// Ends where the shard has `state`.
    pub(super) fn finish(&mut self, state: &ShardStateMachine) {
        self.until = state.now();
        for key in &self.keys {
            if let LastVersion::Collection(sort_key) = &key.version {
                let stored = state.stored(sort_key).expect("its removal would have been noted");
                self.bytes += Charge::of(stored).highest();
                self.collections.push(stored.clone());
            }
        }
    }

    /// Passes on the calls that make the keys at the second mark of those at the first.
    pub(super) fn for_each_call(&self, emit: &mut dyn FnMut(RedisCall)) {
        let mut keys: Vec<_> = self.keys.iter().map(|key| &key.version).collect();
        // Keys that are nearly in order compress better, and a standby applies them faster. Deletions make room for
        // the others.
        keys.sort_by_cached_key(|version| {
            (!matches!(version, LastVersion::Removed(_)), beginning_of(version.sort_key()))
        });
        let mut change = |sort_key: &[u8], last: Option<&StoredKeyValue>| match last {
            Some(last) if is_lasting(last, self.until) => {
                calls_that_change(last.as_unpacked().and_then(|_| self.earlier.get(sort_key)), last, &mut &mut *emit);
            }
            Some(_) | None => emit(RedisCall::delete(&Key::from_sort_key(sort_key))),
        };
        for version in keys {
            match version {
                LastVersion::Stored(stored) => change(stored.sort_key(), Some(stored)),
                LastVersion::Removed(sort_key) => change(sort_key, None),
                LastVersion::Collection(_) => {}
            }
        }
        self.collections.iter().for_each(|stored| change(stored.sort_key(), Some(stored)));
    }
}

fn beginning_of(sort_key: &[u8]) -> [u64; 4] {
    let mut words = [[0; 8]; 4];
    let len = sort_key.len().min(size_of_val(&words));
    words.as_flattened_mut()[..len].copy_from_slice(&sort_key[..len]);
    words.map(u64::from_be_bytes)
}

impl LastVersion {
    fn sort_key(&self) -> &[u8] {
        match self {
            Self::Stored(stored) => stored.sort_key(),
            Self::Removed(sort_key) | Self::Collection(sort_key) => sort_key,
        }
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::Stored(stored) => Charge::of(stored).highest(),
            Self::Removed(sort_key) | Self::Collection(sort_key) => sort_key.len() as u64 + KEY_OVERHEAD_BYTES_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_codec::types::{ReleaseVersion, Slot, SlotMapEpoch};
    use steadfast_state::commands::CommandSpec;
    use steadfast_state::entry::request::{BatchExecutionContext, WriteRequest};
    use steadfast_state::entry::{LogCommand, TimestampedLogCommands};

    use super::*;

    fn entry(ms: u64, command: LogCommand) -> TimestampedLogCommands {
        TimestampedLogCommands { stamp: LogTime(ms), expired_max: 0, eviction: None, commands: vec![command] }
    }

    fn command(line: &str, release: ReleaseVersion) -> LogCommand {
        let mut words = line.split(' ').map(|word| Bytes::from(word.to_owned()));
        let (operation, _) = CommandSpec::by_name(&words.next().expect("it has a name")).expect("it is listed");
        let options = BatchExecutionContext {
            release,
            output_bytes_max: 1 << 20,
            visits_max: 1_000,
            value_bytes_max: 1 << 20,
            ..Default::default()
        };
        LogCommand::Write(WriteRequest::batch(Vec::new(), vec![RedisCall::new(operation, words.collect())], options))
    }

    /// Or a later patch would meet another stream than the one that it was made for.
    #[test]
    fn a_change_stream_has_an_empty_read_that_is_recorded_without_an_event() {
        for (release, expected_calls) in [(ReleaseVersion::V0_5, 0), (ReleaseVersion::V0_6, 1)] {
            let mut state = ShardStateMachine::default();
            let [first, last] = [0, Slot::COUNT - 1].map(|slot| Slot::new(slot).expect("it is a slot"));
            state.apply(&entry(1, LogCommand::OwnSlots { slots: vec![first..=last], epoch: SlotMapEpoch(1) }));
            for line in ["XGROUP CREATE s g 0 MKSTREAM", "XGROUP CREATECONSUMER s g c"] {
                state.apply(&entry(1, command(line, release)));
            }
            let (mut written, bytes) = (WrittenKeys::new(&state, 0, 0), state.bytes());
            let poll = entry(60_000, command("XREADGROUP GROUP g c STREAMS s >", release));
            let changes = state.apply_entry(&poll, Some(written.since_revision)).changes;
            assert!(changes.events.is_empty() && changes.keys.is_empty() && state.bytes() == bytes);
            written.add(&changes, &state);
            written.finish(&state);
            let mut calls = 0;
            written.for_each_call(&mut |_| calls += 1);
            assert_eq!(calls, expected_calls, "{release:?}");
        }
    }
}
