//! Bootstrap messages, between nodes that are not yet members of a cluster (decision 17).

use steadfast_codec::types::{ClusterId, NodeId};
use steadfast_codec::{NODES, TruncatingTextCodec, layout};
use steadfast_sys::net::PeerAddress;

use super::call::PeerCall;
use super::frame::PeerRequestKind;

pub type BootstrapCall<Request> = PeerCall<Request, BootstrapClaimResponse>;

pub const CLAIM: BootstrapCall<BootstrapClaim> = PeerCall::new(PeerRequestKind::Claim).version(2);
/// "Forget the claim of this cluster": `2 | cluster u128`.
pub const UNCLAIM: BootstrapCall<ClusterId> = PeerCall::new(PeerRequestKind::Unclaim).version(2);
/// "Create shard 0 of this cluster, for which you were claimed": `2 | cluster u128`.
pub const INIT_META_SHARD: BootstrapCall<ClusterId> = PeerCall::new(PeerRequestKind::InitMetaShard).version(2);
/// Asks a node, also one that is to join, for its `memory_max`.
pub const MEMORY_LIMIT: PeerCall<(), Option<u64>> = PeerCall::new(PeerRequestKind::MemoryLimit);
/// Asks it for the most data that it holds as part of a cache, with all that it lends (decision 34).
pub const CACHE_MEMORY_LIMIT: PeerCall<(), Option<u64>> = PeerCall::new(PeerRequestKind::CacheMemoryLimit);
/// Asks a node that is to join for the free bytes of its disk, if it knows them.
pub const FREE_DISK_SPACE: PeerCall<(), Option<u64>> = PeerCall::new(PeerRequestKind::FreeDiskSpace);
/// "Add the node at this address, or let it replace the one that was there": `2 | address text`. Done means that the
/// change has begun, and a refusal may be temporary.
pub const JOIN: BootstrapCall<PeerAddress> = PeerCall::new(PeerRequestKind::Join).version(2);
/// "Is the bootstrap of this cluster abandoned, as far as you know?": `2 | cluster u128`. Done means yes.
pub const IS_ABANDONED: BootstrapCall<ClusterId> = PeerCall::new(PeerRequestKind::IsAbandoned).version(2);

/// "Be this node of this cluster": `2 | cluster u128 | node u32 | count u16 | (node u32, address
/// text) ... | shards u32 | replicas u32`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapClaim {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// All nodes of the cluster, by id.
    pub nodes: Vec<(NodeId, PeerAddress)>,
    /// The number of shards besides the meta shard, or [`Self::AUTO_SHARDS`]. 0: the cluster exists already, and the
    /// node joins it.
    pub shards: u32,
    pub replicas: u32,
}

/// The response to a claim or release: `2 | 0`, or `2 | 1 | why text`, or `2 | 2 | why text`.  A node that cannot tell,
/// or not yet, whether it holds a claim rejects the request instead, and the sender must assume that it may hold one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapClaimResponse {
    /// Done and durable, now or by an identical earlier request.
    Done,
    /// Not done, and never will be. An existing claim of that cluster remains.
    Refused(String),
    /// The node belongs to another cluster, so it holds no claim of this one.
    InOtherCluster(String),
}

impl BootstrapClaim {
    /// In place of a number of shards: the cluster begins with one, and splits and merges them by itself.
    pub const AUTO_SHARDS: u32 = u32::MAX;

    pub fn has_auto_shards(&self) -> bool {
        self.shards == Self::AUTO_SHARDS
    }

    /// Returns how many shards the cluster begins with, besides the meta shard.
    pub fn first_shard_count(&self) -> u32 {
        if self.has_auto_shards() { 1 } else { self.shards }
    }

    /// Whether both claims add the same node to an existing cluster. The node list is current at the time of each
    /// claim, so it may differ.
    pub fn is_same_join(&self, other: &Self) -> bool {
        let joins = |claim: &Self| claim.shards == 0;
        joins(self) && joins(other) && (self.cluster, self.node) == (other.cluster, other.node)
    }
}

layout!(struct BootstrapClaim { cluster, node, nodes: NODES, shards, replicas });
layout!(enum BootstrapClaimResponse, "bootstrap verdict" {
    0 => Done,
    1 => Refused(why: TruncatingTextCodec),
    2 => InOtherCluster(why: TruncatingTextCodec),
});
