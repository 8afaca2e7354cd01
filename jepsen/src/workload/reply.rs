//! What a client learns from a response, whatever the protocol.

use std::net::SocketAddr;

use crate::history::{Answer, Kind};

/// A sentinel for unparsable values. No client writes it, so checkers report it.
pub(super) const FOREIGN: u64 = u64::MAX;

/// What a client saw of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SeenValue {
    pub(super) value: u64,
    /// Its version; empty where none is told.
    pub(super) etag: String,
    /// The same as a number.
    pub(super) revision: Option<u64>,
}

/// A write's precondition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Anything,
    Absent,
    /// That the key is as it was seen.
    Seen(SeenValue),
}

/// Who leads a key's shard, as an answer says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leader {
    Node(u32),
    /// The node that serves clients of Redis Cluster here.
    At(SocketAddr),
}

/// An answer to an operation that was done.
#[derive(Clone, Debug, Default)]
pub(super) struct Reply {
    pub(super) answer: Answer,
    pub(super) leader: Option<Leader>,
    /// What there is now, where there is something.
    pub(super) saw: Option<SeenValue>,
}

/// Why an operation was not done, or may not have been.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// [`Kind::Fail`]: certainly nothing was applied. [`Kind::Info`]: a write may have been, or may be yet.
    pub(super) kind: Kind,
    /// A short reason, the same for all failures of a kind.
    pub(super) why: String,
    pub(super) leader: Option<Leader>,
    /// What the key is instead, where a condition did not hold.
    pub(super) current: Option<Answer>,
}

impl Failure {
    pub(super) fn new(kind: Kind, why: String) -> Self {
        Self { kind, why, leader: None, current: None }
    }
}

pub(super) fn number(value: &[u8]) -> u64 {
    str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(FOREIGN)
}
