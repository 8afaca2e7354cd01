//! What a client learns from a response, whatever the protocol.

use std::net::SocketAddr;

use crate::history::{HistoryEventPayload, HistoryEventType};

/// A sentinel for unparsable values. No client writes it, so checkers report it.
pub(super) const UNPARSABLE_VALUE: u64 = u64::MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ObservedValue {
    pub(super) value: u64,
    /// Its version; empty if not reported.
    pub(super) etag: String,
    /// The value's version as a number, if reported.
    pub(super) revision: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WritePrecondition {
    None,
    Absent,
    Unchanged(ObservedValue),
}

/// The leader of a key's shard, from a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderHintFromReply {
    Node(u32),
    /// The node whose Redis Cluster port has this address.
    At(SocketAddr),
}

#[derive(Clone, Debug, Default)]
pub(super) struct WorkloadOpSuccess {
    pub(super) payload: HistoryEventPayload,
    pub(super) leader: Option<LeaderHintFromReply>,
    /// The key's current value, if any.
    pub(super) observed: Option<ObservedValue>,
}

/// Why an operation was not done, or may not have been.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WorkloadOpFailure {
    /// [`HistoryEventType::Fail`]: certainly nothing was applied. [`HistoryEventType::Info`]: a write may have been, or may be yet.
    pub(super) kind: HistoryEventType,
    /// A short reason, the same for all failures of a kind.
    pub(super) why: String,
    pub(super) leader: Option<LeaderHintFromReply>,
    /// The key's actual state, if a condition failed.
    pub(super) current: Option<Box<HistoryEventPayload>>,
}

impl WorkloadOpFailure {
    pub(super) fn new(kind: HistoryEventType, why: String) -> Self {
        Self { kind, why, leader: None, current: None }
    }
}

pub(super) fn parse_value(value: &[u8]) -> u64 {
    str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(UNPARSABLE_VALUE)
}
