//! Why an end closes a connection, or never opens it.
//!
//! On the wire: `code u8 | text`. A code that this version does not know is read as
//! [`ConnectionRefusalCode::Other`], so that a newer node's error text still arrives.

use bytes::Bytes;
use steadfast_codec::types::NodeId;
use steadfast_codec::{ByteSource, ConvertingCodec, DecodeError, Encode, TruncatingTextCodec, layout};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ConnectionRefusal {
    pub code: ConnectionRefusalCode,
    /// Human-readable reason and remedy.
    pub text: String,
}

/// Why one end rejects the other. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ConnectionRefusalCode {
    /// For a reason that this version does not know.
    Other = 0,
    /// The bytes are not this protocol.
    Garbage = 1,
    Version = 2,
    /// The clusters differ, or one end belongs to none.
    WrongCluster = 3,
    /// The address belongs to another node than the one dialled.
    WrongNode = 4,
    /// The node is not in the cluster's list.
    Stranger = 5,
    /// A later boot of the same directory is known.
    OldBoot = 6,
    /// The log ends before a position that was known to be durable.
    LostLog = 7,
    /// Another directory has the same identity.
    CopiedDirectory = 8,
    /// The node is known with another directory.
    OtherDirectory = 9,
    /// Nothing was received in time.
    Silent = 10,
    /// A newer connection replaced the one that is being closed.
    Replaced = 11,
    /// The ends do not know the same token.
    Token = 12,
    /// The node was removed from the cluster map.
    Left = 13,
    /// The other end speaks HTTP: it serves clients.
    ClientPort = 14,
}

impl ConnectionRefusalCode {
    const ALL: [Self; 15] = [
        Self::Other,
        Self::Garbage,
        Self::Version,
        Self::WrongCluster,
        Self::WrongNode,
        Self::Stranger,
        Self::OldBoot,
        Self::LostLog,
        Self::CopiedDirectory,
        Self::OtherDirectory,
        Self::Silent,
        Self::Replaced,
        Self::Token,
        Self::Left,
        Self::ClientPort,
    ];
}

impl ConnectionRefusal {
    pub fn new(code: ConnectionRefusalCode, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    pub fn node_removed(node: NodeId) -> Self {
        let text = format!(
            "{node} was removed from the cluster; its data is on other nodes; to reuse this \
             machine, start a node on an empty directory and add it"
        );
        Self::new(ConnectionRefusalCode::Left, text)
    }

    /// Whether a node that receives this must stop: its directory was replaced or rolled back, so that voting could
    /// break a promise (invariant 8), or it was removed from the cluster.
    pub fn requires_node_stop(&self) -> bool {
        matches!(
            self.code,
            ConnectionRefusalCode::OldBoot
                | ConnectionRefusalCode::LostLog
                | ConnectionRefusalCode::CopiedDirectory
                | ConnectionRefusalCode::OtherDirectory
                | ConnectionRefusalCode::Left
        )
    }

    pub(super) fn encode(&self) -> Bytes {
        self.to_bytes()
    }

    /// Reads a refusal. Bytes after it are ignored: a newer version may add fields.
    pub(super) fn decode(mut body: Bytes) -> Result<Self, DecodeError> {
        body.read()
    }
}

/// A code that this release does not know is read as [`ConnectionRefusalCode::Other`].
const CODE: ConvertingCodec<ConnectionRefusalCode, u8> = ConvertingCodec(
    |code| *code as u8,
    |tag| {
        Ok(ConnectionRefusalCode::ALL
            .into_iter()
            .find(|code| *code as u8 == tag)
            .unwrap_or(ConnectionRefusalCode::Other))
    },
);

layout! { struct ConnectionRefusal { code: CODE, text: TruncatingTextCodec } }

impl From<DecodeError> for ConnectionRefusal {
    fn from(malformed: DecodeError) -> Self {
        Self::new(ConnectionRefusalCode::Garbage, format!("malformed bytes: {malformed}"))
    }
}
