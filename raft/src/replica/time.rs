//! Where a shard's log time comes from: the shard's own clock, and the wall clocks of the nodes.
//!
//! Ticks are entries that advance time when there are no writes, so that keys expire on time (D5).
//!
//! A tick is proposed by the leader alone, and only when a deadline is due: a shard without
//! deadlines costs nothing.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use steadfast_codec::types::{LogTime, NodeId};

use super::Shard;
use super::log_time::{LogClock, Samples};
use crate::sys::clock::Clock;

/// The time of one shard on this node.
#[derive(Debug)]
pub struct ShardTime {
    me: NodeId,
    clock: Arc<dyn Clock>,
    samples: Arc<Mutex<Samples>>,
    log_clock: Mutex<LogClock>,
}

impl ShardTime {
    /// Returns the time of a shard on node `me`. `samples` is the node's, shared by its shards.
    pub fn new(me: NodeId, clock: Arc<dyn Clock>, samples: Arc<Mutex<Samples>>) -> Self {
        let log_clock = Mutex::new(LogClock::new(clock.boottime()));
        Self { me, clock, samples, log_clock }
    }

    /// Returns this node's clocks.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.clock)
    }

    /// Returns the stamp for an entry that is about to be proposed, or for a read that must know
    /// whether a key has expired. `voters`: one set, or two while the membership is joint. `None`:
    /// this process has not learnt the time yet, which takes it a second after a start.
    pub fn stamp(&self, voters: &[Vec<NodeId>]) -> Option<LogTime> {
        let boottime = self.clock.boottime();
        let median =
            lock(&self.samples).lower_median(voters, self.me, self.clock.wall_ms(), boottime);
        lock(&self.log_clock).stamp(boottime, median)
    }

    /// Returns the time to report to peers: the newest known stamp plus the time since, if known.
    pub fn current(&self) -> Option<LogTime> {
        lock(&self.log_clock).tell(self.clock.boottime())
    }

    /// Notes the stamp of an entry that was applied.
    pub fn observe_applied(&self, stamp: LogTime) {
        lock(&self.log_clock).observe_applied(stamp, self.clock.boottime());
    }

    /// Records the log time that a peer reported.
    pub fn observe_received(&self, time: LogTime) {
        lock(&self.log_clock).observe_received(time, self.clock.boottime());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Shortest time between two ticks of a shard.
const TICK_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Longest time until a deadline is rechecked: log time may run faster than this clock.
const RECHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Proposes ticks until the shard stops.
pub async fn propose_ticks(shard: Shard) {
    let progress = shard.progress();
    loop {
        let next = progress.borrow().next_deadline;
        match next {
            Some(deadline) if shard.leads() => wait_and_tick(&shard, deadline).await,
            Some(_) => shard.leadership_changed().await,
            None => shard.inner.replica.has_deadline.notified().await,
        }
    }
}

async fn wait_and_tick(shard: &Shard, deadline: LogTime) {
    let now = shard.time().current().unwrap_or_default();
    let left_ms = deadline.0.saturating_sub(now.0);
    if left_ms == 0 {
        shard.inner.proposer.tick();
    }
    let wait = Duration::from_millis(left_ms).clamp(TICK_INTERVAL_MIN, RECHECK_INTERVAL_MAX);
    tokio::time::sleep(wait).await;
}
