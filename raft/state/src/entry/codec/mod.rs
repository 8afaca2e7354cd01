//! The layouts of log entries and of the commands and replies in them. See [`steadfast_codec`].
//!
//! ```text
//!   entry   version u8 | stamp u64 | expired_max u32 | eviction | commands u16 | command ...
//! ```
//!
//! Version 1 has no eviction, version 2 has one ([`super::eviction`]), and in version 3 it includes
//! reads of namespaces. Version 4 adds [tags](super::tag). Most commands are requests: [`request`] has their forms, and [`result`] those of their results.
//!
//! # Invariants
//!
//! 1. Every value has one encoding: what decodes, encodes to the same bytes. Only a batch's `since`
//!    for a key that it does not watch, which no node writes, is dropped.
//! 2. A replica that cannot decode an entry stops. It never skips it: its peers may understand the
//!    entry, and their states would diverge (decision 2).

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::NodeId;
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, LengthPrefixedListCodec, NODES, SLOTS,
    ValidatedListCodec, layout, limits,
};

use super::eviction::EvictionRequest;
use super::membership::{
    MembershipOperationStep, MembershipRequest, NodeAddresses, PendingShardReplicaChange, ReshardPhase,
};
use super::meta::{
    CordonHolder, FollowProgress, GroupCreationPhase, InitialClusterMap, Mark, MetaCommand, RestoreCordon,
    RestoreRecord, RestoreRefusal, Seal, SentinelMaster, ShardRecord,
};
use super::{LogCommand, TimestampedLogCommands};

mod request;
mod result;
pub mod untyped;

pub use self::result::{AnyWriteResult, decode_write_result, encode_write_result};

/// The version of entries without an eviction.
const ENTRY_VERSION: u8 = 1;
/// The version of entries with an eviction.
const ENTRY_VERSION_EVICTING: u8 = 2;
/// The version of entries whose eviction also reports reads of namespaces.
const ENTRY_VERSION_NAMESPACES: u8 = 3;

/// Bytes of an entry besides its eviction and its commands.
pub const ENTRY_HEADER_BYTES: usize = 1 + 8 + 4 + 2;

const COMMANDS: LengthPrefixedListCodec =
    LengthPrefixedListCodec::U16(limits::ENTRY_COMMANDS_MAX, "number of commands");
const _: () = assert!(limits::ENTRY_COMMANDS_MAX <= u16::MAX as usize);

/// Returns the bytes of `entry`. Panics if it exceeds a limit: callers size entries with [`command_encoded_len`].
pub fn encode_entry(entry: &TimestampedLogCommands) -> Bytes {
    let bytes = entry.encoded_len();
    assert!(bytes <= limits::ENTRY_BYTES_MAX, "an entry of {bytes} bytes");
    assert!(entry.commands.len() <= limits::ENTRY_COMMANDS_MAX, "too many commands in an entry");
    let mut out = BytesMut::with_capacity(bytes);
    entry.put(&mut out);
    out.freeze()
}

/// Returns the entry that `bytes` hold. Its keys and values are slices of `bytes`.
pub fn decode_entry(bytes: &Bytes) -> Result<TimestampedLogCommands, DecodeError> {
    if limits::ENTRY_BYTES_MAX < bytes.len() {
        return Err(DecodeError::OutOfBounds { what: "entry" });
    }
    TimestampedLogCommands::from_bytes(bytes.clone())
}

pub fn command_encoded_len(command: &LogCommand) -> usize {
    command.encoded_len()
}

impl Encode for TimestampedLogCommands {
    fn put(&self, out: &mut impl ByteSink) {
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

impl Decode for TimestampedLogCommands {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let (found, known) = (input.read()?, ENTRY_VERSION_NAMESPACES);
        if !(ENTRY_VERSION..=known).contains(&found) {
            return Err(DecodeError::UnknownVersion { what: "an entry", found, known });
        }
        let (stamp, expired_max) = input.read()?;
        let eviction = match found {
            ENTRY_VERSION => None,
            _ => Some(EvictionRequest::get(input, found == ENTRY_VERSION_NAMESPACES)?),
        };
        Ok(Self { stamp, expired_max, eviction, commands: COMMANDS.get(input)? })
    }
}

const OWN: u8 = 3;
const META: u8 = 4;
const TWO_PHASE: u8 = 9;

impl Encode for LogCommand {
    fn put(&self, out: &mut impl ByteSink) {
        match self {
            Self::Write(request) => request.put(out),
            Self::OwnSlots { slots, epoch } => {
                (OWN, epoch).put(out);
                SLOTS.put(slots, out);
            }
            Self::Meta(command) => (META, command).put(out),
            Self::TwoPhase(step) => (TWO_PHASE, step).put(out),
        }
    }
}

impl Decode for LogCommand {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        Ok(match input.read()? {
            OWN => Self::OwnSlots { epoch: input.read()?, slots: SLOTS.get(input)? },
            META => Self::Meta(input.read()?),
            TWO_PHASE => Self::TwoPhase(input.read()?),
            tag => Self::Write(request::decode_write_request(tag, input)?),
        })
    }
}

// The meta shard.

/// Nodes in ascending order of their ids, each with a `T`.
pub(crate) const fn sorted_node_list_codec<T>() -> ValidatedListCodec<(NodeId, T)> {
    ValidatedListCodec(NODES, |nodes| nodes.is_sorted_by(|(a, _), (b, _)| a < b), "order of nodes")
}

/// The records of shards, in ascending order of their ids.
pub(crate) const SHARD_RECORDS: ValidatedListCodec<ShardRecord> = ValidatedListCodec(
    LengthPrefixedListCodec::U16(1 + limits::SHARDS_MAX as usize, "number of shards"),
    |records| records.is_sorted_by(|a, b| a.group.shard < b.group.shard),
    "order of shards",
);

const REPLICAS: LengthPrefixedListCodec = LengthPrefixedListCodec::U16(limits::NODES_MAX, "number of replicas");

/// The command within a [`MetaCommand::ByRestore`].
struct NestedMetaCommand;

impl CustomFieldCodec<Box<MetaCommand>> for NestedMetaCommand {
    fn put(&self, command: &Box<MetaCommand>, out: &mut impl ByteSink) {
        command.put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Box<MetaCommand>, DecodeError> {
        match input.remaining_bytes().first() {
            Some(&tag @ 21) => Err(DecodeError::UnknownTag { what: "command of a restore", tag }),
            Some(_) | None => input.read(),
        }
    }
}

layout!(enum MetaCommand, "meta command" {
    1 => Bootstrap(bootstrap),
    2 => Activate { group, epoch },
    3 => Announce { node, addresses },
    4 => SetZone { node, zone },
    5 => Joined { node },
    6 => MembershipChanged { shard, number, completed },
    7 => Decide { at, decision },
    8 => Release(release),
    9 => SetEvictionPolicy(policy),
    10 => Users(users),
    11 => Libraries(libraries),
    12 => Namespaces(namespaces),
    13 => BackupStored(taken_at),
    14 => Restore(record),
    15 => RaiseRevision(floor),
    16 => CompareStates,
    17 => SetSentinelMaster(master),
    18 => ScheduleFlush(time),
    19 => EndFlush(time),
    20 => RestoreCordon(cordon),
    21 => ByRestore { attempt, command: NestedMetaCommand },
    22 => Seal(seal),
    23 => Mark(mark),
    24 => Followed(progress),
    25 => IncrementalMark(mark),
    26 => AlignedSeal { seal, clock_lag_ms },
    27 => QuotaShares(namespaces),
    28 => SetNodeGroups(groups),
    29 => SetNotifyFlags(flags),
    30 => JobReported(report),
    31 => RetireJob(id),
    32 => EndFlushIn { time, slots },
    33 => BootstrapWithAutoShards(bootstrap),
    34 => ReserveStops { at, stops },
});
layout!(struct Mark { id, previous });
layout!(struct FollowProgress { source, as_of });
layout!(struct Seal { operation, epoch });
layout!(struct RestoreCordon { number, holder });
layout!(enum RestoreRefusal, "refusal of a cordon" { 1 => InProgress, 2 => Superseded, 3 => Following });
layout!(struct RestoreRecord { backup, is_complete });
layout!(struct SentinelMaster { epoch, node });
layout!(struct InitialClusterMap { cluster, nodes: sorted_node_list_codec(), shards: SHARD_RECORDS });
layout!(struct NodeAddresses { peer, http });
layout!(struct ShardRecord { group, phase, epoch, replicas: REPLICAS, slots: SLOTS });
layout!(enum GroupCreationPhase, "phase" { 0 => Creating, 1 => Active });

layout!(enum MembershipOperationStep, "decision" {
    1 => Begin { requested_by, history_max, request },
    2 => Place { shard, nodes: NODES },
    3 => RollBack { shard },
    4 => RemoveNode { node },
    5 => End { operation, failed },
    6 => Reshard { operation, phase },
    7 => BeginAll { requested_by, history_max, requests },
});
layout!(enum ReshardPhase, "phase of a reshard" { 0 => Drafting, 1 => Decided, 2 => Retired });
layout!(enum MembershipRequest, "request" {
    1 => Add { addresses, zone },
    2 => Replace { node, addresses, zone },
    3 => Remove { node },
    4 => Drain { node },
    5 => Undrain { node },
    6 => Pause,
    7 => Resume,
    8 => SetReplicas { count },
    9 => Split { shard, at },
    10 => Merge { lower, upper },
    11 => SetAutoShards { is_on },
});
layout!(struct PendingShardReplicaChange { number, is_rolling_back, replicas: REPLICAS });

impl Encode for CordonHolder {
    fn put(&self, out: &mut impl ByteSink) {
        self.number().put(out);
    }
}

impl Decode for CordonHolder {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        input.read().map(Self::from_number)
    }
}
