//! Bootstrap messages, between nodes that are not yet members of a cluster (D8).

use bytes::Bytes;

use crate::codec::{Decode, DecodeError, Encode, NODES, TruncatedText, layout};
use crate::net::Address;
use crate::types::{ClusterId, NodeId};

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
    /// How many shards besides the meta shard it is to have. 0: it has them already, and the node
    /// joins.
    pub shards: u32,
    /// How many replicas each of them.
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
/// A node that cannot tell, or not yet, whether it holds a claim gives none of these: it refuses the
/// request as such, and the asker must take it that it may hold one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is done and durable, now or by an earlier request alike.
    Done,
    /// It is not done and will not be. A claim of that cluster that is held stays held.
    Refused(String),
    /// The node is another cluster's, so it holds no claim of this one.
    Taken(String),
}

impl Claim {
    /// Whether both have the same node join a cluster that is there already. The nodes that it is told
    /// are those of the moment, and may differ each time.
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
