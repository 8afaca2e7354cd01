//! What a shard answers to any request.

use std::time::Duration;

use steadfast_codec::types::{Epoch, LogTime, NodeId, Revision, ShardId, Term, TtlMs, Value};
use steadfast_state::values::collection::Held;

/// A shard's answer, and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardResponse<T> {
    /// The state that it reflects.
    pub header: ResponseHeader,
    /// How fresh that is.
    pub guarantee: Guarantee,
    /// Where the time of a write went, if the shard is led by the node that was asked.
    pub stages: Option<Stages>,
    /// What was asked for.
    pub body: T,
}

/// Where an answer comes from. Counts, time and epoch are read under one lock with the answer; leader and term just
/// before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseHeader {
    /// The shard of the key.
    pub shard: ShardId,
    /// The node whose state answered.
    pub node: NodeId,
    /// The shard's leader, as that node knows it.
    pub leader: Option<NodeId>,
    /// The term it leads in.
    pub term: Term,
    /// The shard's count of mutations as of the answer. After a write, the revision of the last key that it wrote.
    pub applied: Revision,
    /// The shard's time as of the answer.
    pub log_time: LogTime,
    /// The version of the slot map.
    pub map_epoch: Epoch,
}

/// What an answer promises: never less than was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// It reflects every write that was acknowledged before the read began.
    Linearizable,
    /// The same, as long as the clocks of two nodes run at nearly the same rate.
    Lease,
    /// It reflects every write that was acknowledged at least so long before the answer.
    Stale {
        /// At least 1 ms, in whole milliseconds.
        staleness: Duration,
    },
}

/// What a write took at its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stages {
    /// Until it was part of an entry.
    pub queue: Duration,
    /// From then until a majority had it on disk, and it was applied.
    pub commit: Duration,
}

/// What a read found under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// What the key holds.
    pub held: Held,
    /// The key's revision.
    pub revision: Revision,
    /// What is left of its time to live, if it has one. At least 1 ms.
    pub expires_in: Option<TtlMs>,
}

impl<T> ShardResponse<T> {
    /// Returns one without stages.
    pub fn new(header: ResponseHeader, guarantee: Guarantee, body: T) -> Self {
        Self { header, guarantee, stages: None, body }
    }

    /// Converts its body.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> ShardResponse<U> {
        let Self { header, guarantee, stages, body } = self;
        ShardResponse { header, guarantee, stages, body: convert(body) }
    }
}

impl ResponseHeader {
    /// Returns what is left until a key's deadline: at least 1 ms.
    pub fn expires_in(&self, deadline: Option<LogTime>) -> Option<TtlMs> {
        Some(TtlMs(deadline?.0.saturating_sub(self.log_time.0).max(1)))
    }
}

impl Found {
    /// Returns the plain value, if it is one.
    pub fn value(&self) -> Option<&Value> {
        if let Held::Value(value) = &self.held { Some(value) } else { None }
    }
}
