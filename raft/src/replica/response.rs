//! What a shard answers to any request.

use std::time::Duration;

use steadfast_codec::types::{LeaderTerm, LogTime, NodeId, Revision, ShardId, SlotMapEpoch, TtlMs, Value};
use steadfast_state::keyspace::lookups::HitCounts;
use steadfast_state::values::collection::ReportedValue;

/// A shard's answer, and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardResponse<T> {
    /// The state that the answer reflects.
    pub header: ResponseHeader,
    /// How fresh the answer is.
    pub guarantee: FreshnessGuarantee,
    /// Where the time of a write went at its leader.
    pub stages: Option<WriteTimings>,
    /// What was asked for.
    pub body: T,
}

/// Where an answer comes from. `applied`, `log_time` and `map_epoch` are read under one lock with the answer; `leader`
/// and `term` just before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseHeader {
    /// The shard of the key.
    pub shard: ShardId,
    pub node: NodeId,
    /// The shard's leader, as the answering node knows it.
    pub leader: Option<NodeId>,
    /// The term in which the shard's leader leads.
    pub term: LeaderTerm,
    /// The shard's count of mutations as of the answer. After a write, the revision of the last key that it wrote.
    pub applied: Revision,
    /// The shard's time as of the response.
    pub log_time: LogTime,
    /// The version of the slot map.
    pub map_epoch: SlotMapEpoch,
    /// The hits and misses of a read.
    pub hits: HitCounts,
}

impl ResponseHeader {
    /// Whether the request ran on several shards. The HTTP API and peers then expect shard 0, and no revision.
    pub fn is_of_several_shards(&self) -> bool {
        self.shard == ShardId::META
    }
}

/// What an answer promises: never less than was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreshnessGuarantee {
    /// The answer reflects every write that was acknowledged before the read began.
    Linearizable,
    /// The answer is linearizable, as long as the clocks of two nodes run at nearly the same rate.
    Lease,
    /// The answer reflects every write acknowledged at least `staleness` before the response.
    Stale {
        /// At least 1 ms, in whole milliseconds.
        staleness: Duration,
    },
}

/// How long a write took at its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteTimings {
    /// The time until the write was part of an entry.
    pub queue: Duration,
    /// The time from the entry's proposal until a majority had it on disk, and it was applied.
    pub commit: Duration,
}

/// What a read found under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundKey {
    pub content: ReportedValue,
    pub revision: Revision,
    /// What is left of the key's time to live, if it has one. At least 1 ms.
    pub expires_in: Option<TtlMs>,
}

impl<T> ShardResponse<T> {
    /// Returns a response without write timings.
    pub fn new(header: ResponseHeader, guarantee: FreshnessGuarantee, body: T) -> Self {
        Self { header, guarantee, stages: None, body }
    }

    /// Converts the response's body.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> ShardResponse<U> {
        let Self { header, guarantee, stages, body } = self;
        ShardResponse { header, guarantee, stages, body: convert(body) }
    }
}

impl ResponseHeader {
    /// Returns the time left until a key's deadline: at least 1 ms.
    pub fn expires_in(&self, deadline: Option<LogTime>) -> Option<TtlMs> {
        Some(TtlMs(deadline?.0.saturating_sub(self.log_time.0).max(1)))
    }
}

impl FoundKey {
    pub fn string_value(&self) -> Option<&Value> {
        if let ReportedValue::Value(value) = &self.content { Some(value) } else { None }
    }
}
