//! The counter that the correctness probe reads and increments, one in each shard (decision 42).
//!
//! Its operations take the path of any other, but have no name by which a client could call them. The counter is kept
//! beside the keys, so it is never listed, evicted, flushed or exported, and it changes no revision.

use bytes::Bytes;

use super::cost::CommandCost;
use super::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::{RedisCall, RedisReply};
use crate::permissions::AclCategory;

/// The logged numbers of the linearizability probe's read and increment: the highest that a call can hold. Since
/// release 0.3.
const READ_NUMBER: u16 = 0xffe;
const INCREMENT_NUMBER: u16 = 0xfff;

const READ: CommandSpec = CommandSpec {
    name: "PROBE.GET",
    synopsis: "key",
    summary: "Returns the probe's counter in the shard of a key.",
    category: AclCategory::Admin,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        args.next_key()?;
        args.read(|view| Ok(RedisReply::Integer(view.stored_keyspace().probe_counter.cast_signed())))
    }),
};

const INCREMENT: CommandSpec = CommandSpec {
    name: "PROBE.INCR",
    summary: "Increments that counter.",
    handler: CommandHandler::Write(|args| {
        args.next_key()?;
        args.write(|edit| Ok(RedisReply::Integer(edit.increment_probe_counter().cast_signed())))
    }),
    ..READ
};

pub(super) fn by_number(number: u16) -> Option<&'static CommandSpec> {
    match number {
        READ_NUMBER => Some(&READ),
        INCREMENT_NUMBER => Some(&INCREMENT),
        _ => None,
    }
}

impl RedisCall {
    /// Returns a call that reads or increments the linearizability probe's counter. The key only selects the shard.
    pub fn probe(key: Bytes, increments: bool) -> Self {
        let operation = if increments { INCREMENT_NUMBER } else { READ_NUMBER };
        Self::new(operation, vec![key])
    }

    pub fn is_probe(&self) -> bool {
        by_number(self.operation).is_some()
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::Encode;

    use super::*;
    use crate::keyspace::Keyspace;
    use crate::machine::ShardStateMachine;
    use crate::machine::content::SnapshotStateLoader;

    #[test]
    fn probe_calls_keep_their_numbers_and_snapshots_their_counter() {
        let numbers = [false, true].map(|increments| RedisCall::probe("k".into(), increments).to_bytes().slice(..2));
        assert_eq!(numbers, [&b"\x0f\xfe"[..], b"\x0f\xff"]);
        let mut keyspace = Keyspace::default();
        keyspace.probe_counter = 7;
        let (state, mut loader) =
            (ShardStateMachine::default().with_keyspace(keyspace), SnapshotStateLoader::default());
        state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).unwrap());
        assert_eq!(loader.finish().unwrap().keyspace().probe_counter, 7);
    }
}
