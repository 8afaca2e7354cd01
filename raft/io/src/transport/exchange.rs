//! The status that two nodes exchange once a second: identity, durable log position, time, the health of disks and
//! replicas, and the inputs of leader balancing.
//!
//! # Addresses
//!
//! Once a second a node also gossips the addresses that its peers advertise.
//!
//! ```text
//!   n1 (moved) -- "I am at A" --> n3 <-- "I am at B" -- n2 (moved)
//!       <---- "n2 is at B" ------    ----- "n1 is at A" ---->
//! ```
//!
//! A gossiped address is only a hint for dialling: the handshake still applies. Of two reports about a
//! node, the one with the higher boot number wins.
//!
//! ```text
//!   1 | count u16 | (node u32, boot u64, address text) ...
//! ```

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{
    BootNumber, GroupId, LogTime, NodeId, ReplicaId, ReplicaRole, ShardId, SlotMapEpoch, WalSequence,
};
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, LengthPrefixedListCodec, NODES,
    OptionalValueCodec, TruncatingTextCodec, layout, limits,
};
use steadfast_sys::net::PeerAddress;
use steadfast_sys::progress::WorkStep;

use super::boots::BootId;

const VERSION: u8 = 6;
/// Most replicas of a node: one of each shard.
const REPLICAS_MAX: usize = limits::SHARDS_MAX as usize + 1;

/// The body of a status exchange and of its response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatusMessage {
    /// The hash over all boots of the sender's directory.
    pub hash: u128,
    /// The last boot of the sender's directory: the sender's process.
    pub boot: BootId,
    /// The last durable sequence of the sender's log.
    pub synced: WalSequence,
    /// The sender's wall clock, in Unix milliseconds.
    pub wall_ms: u64,
    /// Bytes that can still be written to the disk that holds the sender's data. See `disk_total_bytes`.
    pub disk_free_bytes: u64,
    /// Total bytes of the disk that holds the sender's data. 0: unknown.
    pub disk_total_bytes: u64,
    /// The replicas that the sender hosts, or should host.
    pub replicas: Vec<ReplicaReport>,
    pub eligibility: LeaderEligibility,
    /// The recent leadership transfers that the sender knows of, from the last minutes.
    pub transfers: Vec<LeaderTransferRecord>,
    pub health: NodeHealthReport,
    pub hazards: NodeHazards,
    pub load: NodeLoad,
    /// The requests of the sender's clients.
    pub arrivals: NodeArrivals,
    /// The sender's long work.
    pub work: NodeWork,
    /// What a cache on the sender may borrow beyond its `memory_max`.
    pub lendable_bytes: u64,
    /// The sender's data that the eviction policy must keep.
    pub unevictable_bytes: u64,
    /// The version of the cluster map that the sender goes by.
    pub map_version: SlotMapEpoch,
    /// What must be added to the sender's Redis port, wrapping, to get its Sentinel port; 0 if it has none. `None`: its
    /// ports are not open yet.
    pub sentinel_offset: Option<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeWork {
    pub reports: Vec<WorkReport>,
}

/// How far a node has come with work that grows with a shard's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkReport {
    pub shard: ShardId,
    pub step: WorkStep,
    /// How much of the step is done.
    pub percent: u8,
    /// How much longer the step will take, once that can be estimated.
    pub seconds_left: Option<u32>,
    pub is_stalled: bool,
}

/// The requests that have lately reached a node from clients, for each of its replicas that had any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeArrivals {
    pub shards: Vec<(ShardId, ArrivalRates)>,
}

/// The requests per second at one node that need a shard's leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArrivalRates {
    /// Requests whose clients stay with the node, whichever node leads.
    pub settled: u32,
    /// Requests whose clients go to the leader when they are told to.
    pub routed: u32,
}

/// How busy a node's replicas of data shards keep its threads, in thousandths of a thread.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeLoad {
    pub threads: u16,
    pub idlest_thread_permille: u16,
    /// The replicas that have any load.
    pub shards: Vec<(ShardId, u16)>,
}

/// What may harm the cluster later, although the node serves now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeHazards {
    pub holds_upgrade: bool,
    /// Whether a snapshot has lately failed for lack of disk space.
    pub lacks_snapshot_space: bool,
    /// See [`ClusterToken::fingerprints`](super::token::ClusterToken::fingerprints).
    pub token_fingerprints: Vec<u64>,
    /// The peers to which the node is connected, from which others can tell a broken link from a node that is down.
    pub connected_peers: Vec<NodeId>,
}

/// A node's health, which its peers include in their status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeHealthReport {
    /// Why the node is not ready, if it is not.
    pub unready: Option<String>,
    /// Accounted bytes of all the node's replicas.
    pub memory_bytes: u64,
    /// The limit on `memory_bytes`, if any. On the wire it is without what a cache may borrow.
    pub memory_bytes_max: Option<u64>,
    /// Whether the node refuses writes that add data.
    pub is_memory_full: bool,
    /// Keys that the node's replicas have recently evicted while it served an import.
    pub import_evicted_keys: u64,
    /// Where the node serves clients, while it wants Redis clients.
    pub ports: Option<ClientPorts>,
    /// `host:port` at which clients reach the node's plain Redis port, if that is open and wants clients.
    pub redis_address: Option<String>,
}

/// The ports that clients are redirected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientPorts {
    pub http: u16,
    /// The port for Redis Cluster clients, if it is open.
    pub redis_cluster: Option<u16>,
}

/// A last field that takes no bytes when it is absent.
struct OptionalTrailingField;

impl<T: Encode + Decode> CustomFieldCodec<Option<T>> for OptionalTrailingField {
    fn put(&self, field: &Option<T>, out: &mut impl ByteSink) {
        if let Some(field) = field {
            field.put(out);
        }
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Option<T>, DecodeError> {
        input.expect_end().is_err().then(|| input.read()).transpose()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub role: ReplicaRole,
    /// Whether the replica leads and a quorum has recently confirmed that: a leader that has lost its quorum still
    /// considers itself the leader.
    pub is_confirmed_leader: bool,
    /// The current time of the group's log, where it is known.
    pub log_time: Option<LogTime>,
    /// The index of the last entry in the replica's log.
    pub last: Option<u64>,
    /// The index of the last entry that the replica has applied.
    pub applied: Option<u64>,
    /// Accounted bytes of the replica's state.
    pub bytes: u64,
    /// Keys in the replica's state, expired ones that are still to be removed included.
    pub keys: u64,
    /// The lagging replicas, with the number of entries that each lacks as last reported. Only a leader knows.
    pub behind: Vec<(ReplicaId, u64)>,
}

/// Whether a node can take leadership. The numbers are on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum LeaderEligibility {
    #[default]
    Ready = 0,
    /// The node is about to stop.
    Draining = 1,
    /// The node's disk is full: it could propose nothing.
    DiskFull = 2,
    /// The node cannot reach a node that most others reach.
    BrokenLink = 3,
    /// The node's disk, links or replicas are far slower than those of the others.
    Unfit = 4,
}

/// A requested leadership transfer. A new leader must know of earlier ones: transfers of a shard are rate-limited, and
/// an operator's choice holds for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTransferRecord {
    pub group: GroupId,
    pub to: NodeId,
    /// The number of the term in which the old leader was asked.
    pub term: u64,
    pub cause: LeaderTransferCause,
    pub age_ms: u32,
}

/// Who requests a transfer. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum LeaderTransferCause {
    /// The shard's leader preference order.
    Preference = 0,
    Operator = 1,
}

layout!(struct PeerStatusMessage {
    hash, boot, synced, wall_ms, disk_free_bytes, disk_total_bytes,
    replicas: LengthPrefixedListCodec::U32(REPLICAS_MAX, "number of replicas"),
    eligibility,
    transfers: LengthPrefixedListCodec::U32(limits::TRANSFERS_KEPT_MAX, "number of transfers"),
    health, hazards, load, arrivals, work, lendable_bytes, unevictable_bytes, map_version,
    sentinel_offset: OptionalTrailingField,
});
layout!(struct NodeWork { reports: LengthPrefixedListCodec::U32(limits::WORK_REPORTS_MAX, "number of reports on work") });
layout!(struct WorkReport { shard, step, percent, seconds_left, is_stalled });
layout!(struct NodeArrivals { shards: LengthPrefixedListCodec::U32(2 * REPLICAS_MAX, "number of arrival rates") });
layout!(struct ArrivalRates { settled, routed });
layout!(struct NodeLoad {
    threads, idlest_thread_permille,
    shards: LengthPrefixedListCodec::U32(2 * REPLICAS_MAX, "number of loads"),
});
layout!(struct NodeHazards {
    holds_upgrade, lacks_snapshot_space,
    token_fingerprints: LengthPrefixedListCodec::U32(2, "number of tokens"),
    connected_peers: LengthPrefixedListCodec::U32(limits::NODES_MAX, "number of peers"),
});
layout!(struct NodeHealthReport {
    unready: OptionalValueCodec(TruncatingTextCodec),
    memory_bytes, memory_bytes_max, is_memory_full, import_evicted_keys, ports,
    redis_address: OptionalValueCodec(TruncatingTextCodec),
});
layout!(struct ClientPorts { http, redis_cluster });
layout!(struct ReplicaReport {
    group, replica, role, is_confirmed_leader, log_time, last, applied, bytes, keys,
    behind: LengthPrefixedListCodec::U32(limits::NODES_MAX, "number of lagging replicas"),
});
layout!(enum LeaderEligibility as u8, "node's eligibility", [
    Self::Ready, Self::Draining, Self::DiskFull, Self::BrokenLink, Self::Unfit,
]);
layout!(struct LeaderTransferRecord { group, to, term, cause, age_ms });
layout!(enum LeaderTransferCause as u8, "transfer's cause", [Self::Preference, Self::Operator]);
layout!(struct GossipedAddress { node, boot, address });

impl PeerStatusMessage {
    pub(crate) fn encode(&self) -> Bytes {
        (VERSION, self).to_bytes()
    }

    pub(crate) fn decode(body: Bytes) -> Result<Self, DecodeError> {
        Self::from_versioned(body, VERSION, "an exchange")
    }
}

const ADDRESSES_VERSION: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GossipedAddress {
    pub node: NodeId,
    /// The boot that advertised the address.
    pub boot: BootNumber,
    /// Where the node's peers reach it.
    pub address: PeerAddress,
}

pub(crate) fn encode_addresses(seen: &[GossipedAddress]) -> Bytes {
    let mut body = BytesMut::with_capacity(3 + 40 * seen.len());
    ADDRESSES_VERSION.put(&mut body);
    body.put_list16(seen.iter());
    body.freeze()
}

pub(crate) fn decode_addresses(mut body: Bytes) -> Result<Vec<GossipedAddress>, DecodeError> {
    body.expect_version(ADDRESSES_VERSION, "a list of addresses")?;
    let seen = NODES.get(&mut body)?;
    body.expect_end().map(|()| seen)
}
