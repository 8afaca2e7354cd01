//! The layouts of log entries and of the commands and replies in them. See [`steadfast_codec`].
//!
//! ```text
//!   entry   version u8 | stamp u64 | expired_max u32 | eviction | commands u16 | command ...
//! ```
//!
//! Version 1 has no eviction, version 2 has one ([`super::eviction`]), and in version 3 it includes
//! reads of namespaces.
//!
//! # Invariants
//!
//! 1. Every value has one encoding: what decodes, encodes to the same bytes.
//! 2. A replica that cannot decode an entry stops. It never skips it: its peers may understand the
//!    entry, and their states would diverge (D4).

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{NodeId, Slot};
use steadfast_codec::{
    Checked, Decode, DecodeError, Encode, Format, List, NODES, SLOTS, Sink, Source, layout, limits,
};

use super::call::OUTPUTS;
use super::eviction::Eviction;
use super::increment::{Counted, Increment, TtlPolicy, Uncounted};
use super::membership::{Decision, MembershipChange, Request};
use super::meta::{Addresses, Bootstrap, MetaCommand, Phase, ShardRecord};
use super::transaction::{
    Aborted, Check, FoundItem, Obstacle, Step, StepResult, Test, Transacted, Transaction,
};
use super::{Command, CommandResult, Condition, Entry, Reply};

/// The version of entries without an eviction.
const ENTRY_VERSION: u8 = 1;
/// The version of entries with one.
const ENTRY_VERSION_EVICTING: u8 = 2;
/// The version of entries whose eviction also reports reads of namespaces.
const ENTRY_VERSION_NAMESPACES: u8 = 3;

/// Bytes of an entry besides its eviction and its commands.
pub const ENTRY_HEADER_BYTES: usize = 1 + 8 + 4 + 2;

const COMMANDS: List = List::U16(limits::ENTRY_COMMANDS_MAX, "number of commands");
const _: () = assert!(limits::ENTRY_COMMANDS_MAX <= u16::MAX as usize);

/// Returns the bytes of `entry`.
///
/// # Panics
///
/// If the entry exceeds a bound: callers size entries with [`command_bytes`].
pub fn encode(entry: &Entry) -> Bytes {
    let bytes = entry.encoded_len();
    assert!(bytes <= limits::ENTRY_BYTES_MAX, "an entry of {bytes} bytes");
    assert!(entry.commands.len() <= limits::ENTRY_COMMANDS_MAX, "too many commands in an entry");
    let mut out = BytesMut::with_capacity(bytes);
    entry.put(&mut out);
    out.freeze()
}

/// Returns the entry that `bytes` hold. Its keys and values are slices of `bytes`.
pub fn decode(bytes: &Bytes) -> Result<Entry, DecodeError> {
    if limits::ENTRY_BYTES_MAX < bytes.len() {
        return Err(DecodeError::OutOfBounds { what: "entry" });
    }
    Entry::from_bytes(bytes.clone())
}

/// Returns how many bytes a command takes in an entry.
pub fn command_bytes(command: &Command) -> usize {
    command.encoded_len()
}

impl Encode for Entry {
    fn put(&self, out: &mut impl Sink) {
        let version = match &self.eviction {
            None => ENTRY_VERSION,
            Some(eviction) if eviction.namespace_reads.is_empty() => ENTRY_VERSION_EVICTING,
            Some(_) => ENTRY_VERSION_NAMESPACES,
        };
        (version, self.stamp, self.expired_max).put(out);
        if let Some(eviction) = &self.eviction {
            eviction.put(out);
        }
        self.commands.put(out);
    }
}

impl Decode for Entry {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        let (found, known) = (input.read()?, ENTRY_VERSION_NAMESPACES);
        if !(ENTRY_VERSION..=known).contains(&found) {
            return Err(DecodeError::UnknownVersion { what: "an entry", found, known });
        }
        let (stamp, expired_max) = input.read()?;
        let eviction = match found {
            ENTRY_VERSION => None,
            _ => Some(Eviction::get(input, found == ENTRY_VERSION_NAMESPACES)?),
        };
        Ok(Self { stamp, expired_max, eviction, commands: COMMANDS.get(input)? })
    }
}

layout!(enum Command, "command" {
    1 => Put { condition, ttl, key, value },
    2 => Delete { condition, key },
    3 => Own { epoch, slots: SLOTS },
    4 => Meta(command),
    5 => Increment { condition, increment },
    6 => Transact(transaction),
    7 => Run(batch),
});
layout!(enum Condition, "condition" {
    0 => Always,
    1 => Absent,
    2 => Present,
    3 => RevisionIs(revision),
});

layout!(struct Reply { result, applied, log_time });
layout!(enum CommandResult, "result" {
    1 => Stored { created, deadline },
    2 => Deleted { existed },
    3 => ConditionFailed { current },
    4 => WrongShard { epoch },
    5 => Owned { epoch },
    6 => Meta { version, changed },
    7 => Counted(counted),
    8 => Uncounted(reason),
    9 => Transacted(transacted),
    10 => Aborted(aborted),
    11 => Outputs(outputs: OUTPUTS),
    12 => OverLimit(violation),
});

// Counters.

layout!(struct Increment { key, by, initial, min, max, life });
layout!(enum TtlPolicy, "life" { 0 => Kept, 1 => OfCreated(ttl), 2 => Renewed(ttl) });
layout!(struct Counted { value, created, deadline });
layout!(enum Uncounted, "reason" {
    1 => NotANumber,
    2 => PastBound { current },
    3 => Overflow { current },
});

// Transactions. One has at least one key, and all its keys are in one slot.

impl Encode for Transaction {
    fn put(&self, out: &mut impl Sink) {
        out.require(|| self.items() <= limits::TRANSACTION_ITEMS_MAX, "number of steps");
        out.require(|| is_in_one_slot(self), "slot of a transaction");
        (self.found_bytes_max, &self.checks, &self.then, &self.otherwise).put(out);
    }
}

impl Decode for Transaction {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        let found_bytes_max = input.read()?;
        // The three lists share one limit.
        let checks: Vec<Check> = steps(0).get(input)?;
        let then: Vec<Step> = steps(checks.len()).get(input)?;
        let otherwise = steps(checks.len() + then.len()).get(input)?;
        let transaction = Self { checks, then, otherwise, found_bytes_max };
        if !is_in_one_slot(&transaction) {
            return Err(DecodeError::OutOfBounds { what: "slot of a transaction" });
        }
        Ok(transaction)
    }
}

/// A list in a transaction that has `earlier` items before it.
const fn steps(earlier: usize) -> List {
    List::U16(limits::TRANSACTION_ITEMS_MAX - earlier, "number of steps")
}

fn is_in_one_slot(transaction: &Transaction) -> bool {
    let mut slots = transaction.keys().map(Slot::of);
    let first = slots.next();
    first.is_some() && slots.all(|slot| Some(slot) == first)
}

layout!(struct Check { test, key });
layout!(enum Test, "check" {
    1 => Absent,
    2 => Present,
    3 => RevisionIs(revision),
    4 => ValueIs(value),
});
layout!(enum Step, "step" {
    1 => Get { key },
    2 => Put { ttl, key, value },
    3 => Delete { key },
    4 => Increment(increment),
});

layout!(struct Transacted { succeeded, changed, results: steps(0) });
layout!(enum StepResult, "step result" {
    1 => FoundItem(got),
    2 => Stored { created, deadline },
    3 => Deleted { existed },
    4 => Counted(counted),
});
layout!(struct FoundItem { value, revision, deadline });
layout!(struct Aborted { succeeded, step, why });
layout!(enum Obstacle, "obstacle" { 1 => Uncounted(reason), 2 => TooMuchFound, 3 => NoValue });

// The meta shard.

/// Nodes in ascending order of their ids, each with a `T`.
pub const fn sorted_nodes<T>() -> Checked<(NodeId, T)> {
    Checked(NODES, |nodes| nodes.is_sorted_by(|(a, _), (b, _)| a < b), "order of nodes")
}

/// The records of shards, in ascending order of their ids.
pub const SHARD_RECORDS: Checked<ShardRecord> = Checked(
    List::U16(1 + limits::SHARDS_MAX as usize, "number of shards"),
    |records| records.is_sorted_by(|a, b| a.group.shard < b.group.shard),
    "order of shards",
);

const REPLICAS: List = List::U16(limits::NODES_MAX, "number of replicas");

layout!(enum MetaCommand, "meta command" {
    1 => Bootstrap(bootstrap),
    2 => Activate { group, epoch },
    3 => Announce { node, addresses },
    4 => Zone { node, zone },
    5 => Joined { node },
    6 => Changed { shard, number, made },
    7 => Decide { at, decision },
    8 => Release(release),
    9 => Evict(policy),
    10 => Users(users),
    11 => Libraries(libraries),
    12 => Namespaces(namespaces),
});
layout!(struct Bootstrap { cluster, nodes: sorted_nodes(), shards: SHARD_RECORDS });
layout!(struct Addresses { peer, http });
layout!(struct ShardRecord { group, phase, epoch, replicas: REPLICAS, slots: SLOTS });
layout!(enum Phase, "phase" { 0 => Creating, 1 => Active });

layout!(enum Decision, "decision" {
    1 => Begin { by, history_max, request },
    2 => Place { shard, nodes: NODES },
    3 => TakeBack { shard },
    4 => Forget { node },
    5 => End { operation, failed },
});
layout!(enum Request, "request" {
    1 => Add { addresses, zone },
    2 => Replace { node, addresses, zone },
    3 => Remove { node },
    4 => Drain { node },
    5 => Undrain { node },
    6 => Pause,
    7 => Resume,
});
layout!(struct MembershipChange { number, taken_back, replicas: REPLICAS });
