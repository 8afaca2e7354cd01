//! Why an end closes a connection, or never opens it.
//!
//! On the wire: `code u8 | text`. A code that this version does not know is read as
//! [`Code::Other`], so that a newer node's error text still arrives.

use bytes::Bytes;
use steadfast_codec::types::NodeId;
use steadfast_codec::{DecodeError, Encode, Source, TruncatedText, Via, layout};

/// Why one end rejects the other.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The machine-readable reason.
    pub code: Code,
    /// The reason and the remedy, for people.
    pub text: String,
}

/// Why one end rejects the other. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// For a reason that this version does not know.
    Other = 0,
    /// The bytes are not this protocol.
    Garbage = 1,
    /// The versions do not match.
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
    /// Nothing was heard for too long.
    Silent = 10,
    /// A newer connection took this one's place.
    Replaced = 11,
    /// The ends do not know the same token.
    Token = 12,
    /// The node was removed from the cluster map.
    Left = 13,
    /// The other end speaks HTTP: it serves clients.
    ClientPort = 14,
}

impl Code {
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

impl Refusal {
    /// Makes a refusal.
    pub fn new(code: Code, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    /// Tells a node that it was removed from the cluster.
    pub fn left(node: NodeId) -> Self {
        let text = format!(
            "{node} was removed from the cluster; its data is on other nodes; to reuse this \
             machine, start a node on an empty directory and add it"
        );
        Self::new(Code::Left, text)
    }

    /// Whether a node that receives this must stop: its directory was replaced or rolled back, so that voting could
    /// break a promise (invariant 8), or it was removed from the cluster.
    pub fn stops(&self) -> bool {
        matches!(
            self.code,
            Code::OldBoot
                | Code::LostLog
                | Code::CopiedDirectory
                | Code::OtherDirectory
                | Code::Left
        )
    }

    pub(super) fn encode(&self) -> Bytes {
        self.to_bytes()
    }

    /// Reads one. Bytes after it are ignored: a newer version may add fields.
    pub(super) fn decode(mut body: Bytes) -> Result<Self, DecodeError> {
        body.read()
    }
}

/// A code that is unknown here is read as [`Code::Other`].
const CODE: Via<Code, u8> = Via(
    |code| *code as u8,
    |tag| Ok(Code::ALL.into_iter().find(|code| *code as u8 == tag).unwrap_or(Code::Other)),
);

layout! { struct Refusal { code: CODE, text: TruncatedText } }

impl From<DecodeError> for Refusal {
    fn from(malformed: DecodeError) -> Self {
        Self::new(Code::Garbage, format!("malformed bytes: {malformed}"))
    }
}
