//! Tells which lines of a batch that was in flight may be sent again.
//!
//! The shards' revisions are noted before a batch is first sent. A key with a higher revision was written by that batch
//! or after it began. A shard remembers only some thousand removed keys, and none from before a flush or a merge, so a
//! missing key may be *undecided*. So is a hash that has its revision from the expiry of a field. Such a key is left out
//! and named.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use steadfast_client::api::bulk::ImportDoubts;
use steadfast_codec::types::{Database, Key, Slot};
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::Node;
use steadfast_state::entry::call::RedisCall;
use tokio::time::Instant;

/// How long to wait for a shard that an import may not need: longer than a failover.
const SHARD_WAIT_MAX: Duration = Duration::from_secs(5);
/// Most names in each list of doubts: more than a request of `steadfast import` has keys.
const DOUBTED_KEYS_MAX: usize = 10_000;
const DOUBTED_KEY_BYTES_MAX: usize = 1 << 10;

/// The revision of each range of slots, by its first slot. `None`: its shard was not asked, or did not answer.
pub(super) type RevisionsBySlot = BTreeMap<u16, Option<u64>>;

#[derive(Debug)]
pub(super) struct ShardRevisions {
    by_slot: RevisionsBySlot,
    /// Whether the user has chosen to store the undecided keys.
    stores_undecided: bool,
    doubts: Mutex<ImportDoubts>,
}

/// What a shard knows of a key. 0 stands for none.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyRevisions {
    pub(super) present: u64,
    /// That of its last known write, even if the key is gone. A miss lease counts as a write. None is known once the
    /// expiry of a field has raised its revision.
    pub(super) known: u64,
    /// The highest that it may have had.
    pub(super) bound: u64,
}

/// What becomes of a line that is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResentLineVerdict {
    Store,
    /// The present key is newer.
    Keep,
    /// The key has come and gone.
    Removed,
    Undecided,
}

impl ShardRevisions {
    pub(super) fn new(by_slot: RevisionsBySlot, stores_undecided: bool) -> Self {
        Self { by_slot, stores_undecided, doubts: Mutex::default() }
    }

    pub(super) fn judge(&self, key: &Key, KeyRevisions { present, known, bound }: KeyRevisions) -> ResentLineVerdict {
        let since = self.by_slot.range(..=Slot::for_key(key).number()).next_back().and_then(|(_, it)| *it);
        match since {
            Some(since) if since < present.min(known) => ResentLineVerdict::Keep,
            Some(since) if since < known => ResentLineVerdict::Removed,
            _ if bound <= since.unwrap_or(0) || self.stores_undecided => ResentLineVerdict::Store,
            _ => ResentLineVerdict::Undecided,
        }
    }

    /// Notes that a key was not stored, if the user should learn of it.
    pub(super) fn note_left_out(&self, key: &Key, verdict: ResentLineVerdict) {
        let mut doubts = self.doubts.lock();
        let names = match verdict {
            ResentLineVerdict::Store | ResentLineVerdict::Keep => return,
            ResentLineVerdict::Removed => &mut doubts.removed,
            ResentLineVerdict::Undecided => &mut doubts.undecided,
        };
        if names.len() < DOUBTED_KEYS_MAX {
            names.push(describe_key(key));
        }
    }

    pub(super) fn doubts(&self) -> ImportDoubts {
        self.doubts.lock().clone()
    }

    pub(super) fn first_undecided(&self) -> Option<String> {
        self.doubts.lock().undecided.first().cloned()
    }
}

fn describe_key(key: &Key) -> String {
    let bytes = key.as_bytes();
    let name = String::from_utf8_lossy(&bytes[..bytes.len().min(DOUBTED_KEY_BYTES_MAX)]);
    if key.db() == Database::ZERO { name.into_owned() } else { format!("{name} (db {})", key.db()) }
}

/// Asks the shards of `slots`, or else all.
pub(super) async fn read_revisions(node: &Node, slots: Option<&[Slot]>, timeout: Duration) -> RevisionsBySlot {
    let (node, deadline) = (node.with_full_rights(), deadline_for_shard(timeout));
    let first_slots = first_slots_of_ranges(&node);
    let mut is_asked = vec![slots.is_none(); first_slots.len()];
    for slot in slots.unwrap_or_default() {
        is_asked[first_slots.partition_point(|first| first <= slot) - 1] = true;
    }
    let (mut by_slot, mut reads) = (RevisionsBySlot::new(), Vec::new());
    for (slot, is_asked) in first_slots.into_iter().zip(is_asked) {
        by_slot.insert(slot.number(), None);
        if is_asked {
            reads.push(read_revision(&node, slot, deadline));
        }
    }
    by_slot.extend(join_all(reads).await);
    by_slot
}

/// Leaves at least half of `timeout` to the import itself.
pub(super) fn deadline_for_shard(timeout: Duration) -> Instant {
    Instant::now() + SHARD_WAIT_MAX.min(timeout / 2)
}

fn first_slots_of_ranges(node: &Node) -> Vec<Slot> {
    let shard_of = node.commands().slot_to_shard_fn();
    let mut slots = Vec::from_iter((0..Slot::COUNT).filter_map(Slot::new));
    slots.dedup_by_key(|slot| shard_of(*slot));
    slots
}

async fn read_revision(node: &Node, slot: Slot, deadline: Instant) -> (u16, Option<u64>) {
    let mut calls = vec![RedisCall::bytes_of_prefix(slot, Database::ZERO, b"")];
    let read = node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await;
    (slot.number(), read.ok().map(|response| response.header.applied.0))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_state::entry::call::RedisReply;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    async fn run_call(node: &Node, call: RedisCall) -> RedisReply {
        let (mut calls, deadline) = (vec![call], Instant::now() + TIMEOUT);
        node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await.unwrap().body.remove(0)
    }

    async fn run_command(node: &Node, command: &'static str) {
        let (name, args) = command.split_once(' ').unwrap();
        let args = args.split(' ').map(Bytes::from).collect();
        let call = node.commands().parse_call(Database::ZERO, name.as_bytes(), args).unwrap();
        assert!(run_call(node, call).await.failure().is_none(), "{command}");
    }

    async fn verdict_on(node: &Node, since: &ShardRevisions, name: &'static str) -> ResentLineVerdict {
        let key = Key::new(Database::ZERO, name.into()).unwrap();
        let reply = run_call(&node.with_full_rights(), RedisCall::revisions_of_key(&key)).await;
        let RedisReply::List(numbers) = &reply else { panic!("{reply:?}") };
        let [RedisReply::Integer(present), RedisReply::Integer(known), RedisReply::Integer(bound)] = &numbers[..]
        else {
            panic!("{reply:?}")
        };
        let [present, known, bound] = [present, known, bound].map(|it| it.cast_unsigned());
        since.judge(&key, KeyRevisions { present, known, bound })
    }

    #[test]
    fn the_expiry_of_a_field_is_no_proof_that_a_line_has_arrived() {
        crate::resp::tests::with_node(1, async |node| {
            for command in [
                "HSET old lasting 1 brief 1",
                "HPEXPIRE old 30000 FIELDS 1 brief",
                "HSET written lasting 1 brief 1",
                "HPEXPIRE written 30000 FIELDS 1 brief",
                "HSET later lasting 1 brief 1",
                "HPEXPIRE later 900000 FIELDS 1 brief",
            ] {
                run_command(&node, command).await;
            }
            let since = ShardRevisions::new(read_revisions(&node, None, TIMEOUT).await, false);
            tokio::time::sleep(Duration::from_secs(40)).await;
            run_command(&node, "HSET written lasting 2").await;
            assert_eq!(verdict_on(&node, &since, "old").await, ResentLineVerdict::Undecided);
            assert_eq!(verdict_on(&node, &since, "written").await, ResentLineVerdict::Keep);
            assert_eq!(verdict_on(&node, &since, "later").await, ResentLineVerdict::Store);
            let since = ShardRevisions::new(read_revisions(&node, None, TIMEOUT).await, false);
            assert_eq!(verdict_on(&node, &since, "old").await, ResentLineVerdict::Store);
        });
    }
}
