//! Bootstrap messages, between nodes that are not yet members of a cluster (D8).

use bytes::Bytes;
use steadfast_codec::types::{ClusterId, NodeId};
use steadfast_codec::{Decode, DecodeError, Encode, NODES, TruncatedText, layout};

use crate::sys::net::Address;

const VERSION: u8 = 2;

/// "Be this node of this cluster": `2 | cluster u128 | node u32 | count u16 | (node u32, address
/// text) ... | shards u32 | replicas u32`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The cluster.
    pub cluster: ClusterId,
    /// The id that the node gets.
    pub node: NodeId,
    /// All nodes of the cluster, by id.
    pub nodes: Vec<(NodeId, Address)>,
    /// The number of shards besides the meta shard. 0: the cluster exists already, and the node joins it.
    pub shards: u32,
    /// Replicas per shard.
    pub replicas: u32,
}

/// "Forget the claim of this cluster": `2 | cluster u128`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The cluster.
    pub cluster: ClusterId,
}

/// The answer to a claim or a release: `2 | 0`, or `2 | 1 | why text`, or `2 | 2 | why text`.
///
/// A node that cannot tell, or not yet, whether it holds a claim rejects the request instead, and the sender must
/// assume that it may hold one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Done and durable, now or by an identical earlier request.
    Done,
    /// Not done, and never will be. An existing claim of that cluster remains.
    Refused(String),
    /// The node belongs to another cluster, so it holds no claim of this one.
    Taken(String),
}

impl Claim {
    /// Whether both claims add the same node to an existing cluster. The node list is current at the time of each
    /// claim, so it may differ.
    pub fn is_joined_by(&self, other: &Self) -> bool {
        let joins = |claim: &Self| claim.shards == 0;
        joins(self) && joins(other) && (self.cluster, self.node) == (other.cluster, other.node)
    }

    /// Returns the bytes.
    pub fn encode(&self) -> Bytes {
        (VERSION, self).to_bytes()
    }

    /// Reads what [`Claim::encode`] returned.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        Self::from_versioned(body, VERSION, "a claim")
    }
}

impl Release {
    /// Returns the bytes.
    pub fn encode(self) -> Bytes {
        (VERSION, self).to_bytes()
    }

    /// Reads what [`Release::encode`] returned.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        Self::from_versioned(body, VERSION, "the release of a claim")
    }
}

impl Verdict {
    /// Returns the bytes.
    pub fn encode(&self) -> Bytes {
        (VERSION, self).to_bytes()
    }

    /// Reads what [`Verdict::encode`] returned.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        Self::from_versioned(body, VERSION, "a bootstrap verdict")
    }
}

layout!(struct Claim { cluster, node, nodes: NODES, shards, replicas });
layout!(struct Address { 0: TruncatedText });
layout!(struct Release { cluster });
layout!(enum Verdict, "bootstrap verdict" {
    0 => Done,
    1 => Refused(why: TruncatedText),
    2 => Taken(why: TruncatedText),
});
