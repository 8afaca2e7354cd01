//! A shard's metrics, updated per entry or quorum check, never per command.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use steadfast_codec::limits;
use steadfast_codec::types::LeaderTerm;
use tokio::time::Instant;

use super::Shard;

const ELECTIONS_KEPT: usize = 32;

/// A shard's statistics since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Entries proposed.
    pub entries: u64,
    /// Commands in the proposed entries.
    pub commands: u64,
    /// Quorum checks for reads.
    pub quorum_checks: u64,
    /// Reads that waited for a quorum check.
    pub reads: u64,
    /// Quorum checks for reads that fell back to openraft's heartbeats.
    pub fallbacks: u64,
    /// Reads served by this replica that were hits.
    pub hits: u64,
    /// Reads served by this replica that were misses.
    pub misses: u64,
    pub leader_changes: u64,
    pub evicted: u64,
    pub expired: u64,
    pub expired_fields: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictedExpiredCounts {
    pub evicted: u64,
    pub expired: u64,
    /// The fields of hashes that have expired.
    pub expired_fields: u64,
}

impl EvictedExpiredCounts {
    pub(crate) fn add_replica(&mut self, replica: &Shard) {
        let stats = replica.stats();
        self.evicted += stats.evicted;
        self.expired += stats.expired;
        self.expired_fields += stats.expired_fields;
    }
}

/// Histograms of a shard's entries and quorum checks for reads since the node started.
#[derive(Clone, Debug)]
pub struct ShardHistograms {
    /// Commands in an entry.
    pub entry_commands: Histogram,
    /// Seconds that an entry's first command was queued.
    pub queue_seconds: Histogram,
    /// Seconds from an entry's proposal until it was committed, and applied by this replica.
    pub entry_seconds: Histogram,
    /// Seconds that a quorum check took, those that failed included.
    pub quorum_check_seconds: Histogram,
}

/// Returns a histogram of times: from 0.1 ms, doubling, to 13 s.
pub(crate) fn new_latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.000_1, 2.0, 18))
}

impl Default for ShardHistograms {
    fn default() -> Self {
        let commands = std::iter::successors(Some(1), |count| Some(2 * count));
        let commands = commands.take_while(|&count| count <= limits::ENTRY_COMMANDS_MAX);
        Self {
            entry_commands: Histogram::new(commands.map(|count| count as f64)),
            queue_seconds: new_latency_histogram(),
            entry_seconds: new_latency_histogram(),
            quorum_check_seconds: new_latency_histogram(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ShardCounters {
    histograms: ShardHistograms,
    entries: AtomicU64,
    commands: AtomicU64,
    quorum_checks: AtomicU64,
    reads: AtomicU64,
    fallbacks: AtomicU64,
    leader_changes: AtomicU64,
    elections: Mutex<VecDeque<(Instant, LeaderTerm)>>,
}

impl ShardCounters {
    pub(crate) fn record_proposal(&self, commands: usize) {
        self.entries.fetch_add(1, Ordering::Relaxed);
        self.commands.fetch_add(commands as u64, Ordering::Relaxed);
        self.histograms.entry_commands.observe(commands as f64);
    }

    pub(crate) fn record_queue_time(&self, waited: Duration) {
        self.histograms.queue_seconds.observe(waited.as_secs_f64());
    }

    pub(crate) fn record_propose_to_apply_time(&self, after: Duration) {
        self.histograms.entry_seconds.observe(after.as_secs_f64());
    }

    pub(crate) fn record_quorum_check_duration(&self, after: Duration) {
        self.histograms.quorum_check_seconds.observe(after.as_secs_f64());
    }

    /// Returns the histograms: clones share state.
    pub(crate) fn histograms(&self) -> &ShardHistograms {
        &self.histograms
    }

    /// Counts a quorum check shared by `reads` reads.
    pub(crate) fn record_quorum_check(&self, reads: usize) {
        self.quorum_checks.fetch_add(1, Ordering::Relaxed);
        self.reads.fetch_add(reads as u64, Ordering::Relaxed);
    }

    pub(crate) fn count_quorum_check_fallback(&self) {
        self.fallbacks.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn to_stats(&self) -> ShardStats {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        ShardStats {
            entries: read(&self.entries),
            commands: read(&self.commands),
            quorum_checks: read(&self.quorum_checks),
            reads: read(&self.reads),
            fallbacks: read(&self.fallbacks),
            leader_changes: read(&self.leader_changes),
            ..ShardStats::default()
        }
    }
}

impl Shard {
    /// Returns when this replica learnt of each of its latest leaders.
    pub fn recent_elections(&self) -> VecDeque<(Instant, LeaderTerm)> {
        self.inner.counts.elections.lock().clone()
    }
}

/// Counts the changes of a shard's leader, until the shard stops.
pub(crate) async fn count_leader_changes(shard: Shard) {
    let mut leader = shard.leadership().leader;
    loop {
        shard.wait_leadership_change().await;
        let now = shard.leadership();
        if now.leader.is_some() && now.leader != leader {
            leader = now.leader;
            shard.inner.counts.leader_changes.fetch_add(1, Ordering::Relaxed);
            let mut elections = shard.inner.counts.elections.lock();
            if elections.len() == ELECTIONS_KEPT {
                elections.pop_front();
            }
            elections.push_back((Instant::now(), now.term));
        }
    }
}
