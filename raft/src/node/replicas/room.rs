//! Keeps the process at its [aim](crate::replica::write::headroom), a little below its memory limit (decision 34).
//!
//! ```text
//!   above the aim   wait for the snapshot in progress --> defragment --> take back the cache's loan --> defragment
//!   below the aim   return the cache's own memory at once --> lend again, slowly
//! ```
//!
//! The size of the process is judged only between snapshots. What a snapshot keeps alive goes with it, and evicting
//! beside one frees nothing. Writes slow down instead. Shard 0 is left out: it is small, and has a clone for as long as a
//! stream runs.
//!
//! Nor is the loan judged while a replica has a backlog, as on a new node. It has a size that its shard had long ago,
//! and would apply evictions only after the rest of its log. The shards stop growing instead, which bounds the process
//! just as well. Near the limit, the loan is taken back all the same.

use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::types::ReplicaRole;
use tokio::time::{Instant, sleep, timeout};

use super::LocalReplicas;
use super::defragment::Defragmenter;
use crate::replica::Shard;
use crate::replica::write::headroom::{self, MemoryHeadroom};

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The interval while more than a quarter of the limit is free.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Less than 1/N of the memory limit is not worth a walk through all keys.
const STEP_DIVISOR: u64 = 128;
/// The time in which a cache may grow by the whole memory limit again. A burst that comes back soon finds its room.
const REGROWTH_TIME: Duration = Duration::from_secs(1_000);
/// How long a pass waits for the shards' leaders to evict, and for short-lived clones of a state to end.
const EVICTION_WAIT_MAX: Duration = Duration::from_secs(2);
const CLONE_WAIT_MAX: Duration = Duration::from_millis(200);
/// For how long the process stays above its aim for the backlog of some voters. An overloaded node always has one.
const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(10);
/// After a pass that has freed too little, the next waits for this long, and so many times as long as that took.
const FUTILE_PAUSE_MIN: Duration = Duration::from_secs(1);
const FUTILE_PAUSE_FACTOR: u32 = 10;

/// Why a node makes room.
#[derive(Clone, Copy, Debug)]
struct MemoryShortage {
    /// The free memory that something has asked for.
    wanted_bytes: u64,
    /// When the process was last within its aim.
    since: Instant,
}

impl LocalReplicas {
    /// Returns only if the node has no memory limit.
    pub fn keep_within_memory_limit(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let headroom = MemoryHeadroom(self.ctx.io.memory);
            let Some(limit_bytes) = headroom.0.map(|memory| memory.limit_bytes) else { return };
            let step_bytes = limit_bytes / STEP_DIVISOR;
            // Until when the process may keep which excess.
            let mut tolerated = (Instant::now(), 0);
            let mut within_aim_at = Instant::now();
            loop {
                let interval = if headroom.slows_writes() { CHECK_INTERVAL } else { IDLE_CHECK_INTERVAL };
                sleep(interval).await;
                let wanted_bytes = headroom.take_wanted_bytes();
                let excess_bytes = headroom.excess_bytes(wanted_bytes);
                if excess_bytes <= 0 {
                    within_aim_at = Instant::now();
                }
                let shortage = MemoryShortage { wanted_bytes, since: within_aim_at };
                if self.must_keep_loan(headroom) {
                    self.capacity.raise_limit_by(limit_bytes);
                }
                let has_room = excess_bytes < -2 * step_bytes.cast_signed();
                if self.capacity.is_growth_suspended() && (has_room || !self.is_catching_up(shortage)) {
                    self.capacity.set_growth_suspended(false);
                    tolerated = (Instant::now(), 0);
                }
                if has_room {
                    self.capacity.return_own_memory(excess_bytes.unsigned_abs() - 2 * step_bytes);
                    let part = u128::from(limit_bytes) * interval.as_millis() / REGROWTH_TIME.as_millis();
                    self.capacity.raise_limit_by(u64::try_from(part).unwrap_or(limit_bytes));
                } else if 0 < excess_bytes && (tolerated.0 <= Instant::now() || tolerated.1 < excess_bytes) {
                    let took = self.make_room(headroom, shortage, step_bytes).await;
                    let left_bytes = headroom.excess_bytes(wanted_bytes);
                    if 0 < left_bytes && excess_bytes < left_bytes + step_bytes.cast_signed() {
                        let pause = FUTILE_PAUSE_MIN.max(FUTILE_PAUSE_FACTOR * took);
                        tolerated = (Instant::now() + pause, left_bytes + step_bytes.cast_signed());
                    }
                }
            }
        })
    }

    /// Returns how long that took, without the wait for snapshots.
    async fn make_room(&self, headroom: MemoryHeadroom, shortage: MemoryShortage, step_bytes: u64) -> Duration {
        // If the data alone may fill the process, writes would gain nothing by waiting.
        let is_limited = self.capacity.headroom().is_limited();
        self.capacity.set_making_room(is_limited);
        let turn = self.snapshot_queue.acquire_for_log_pressure().await;
        let began = Instant::now();
        // Judged first, because the pauses of this pass cause a backlog too.
        let is_catching_up = self.is_catching_up(shortage);
        let excess_bytes =
            || u64::try_from(headroom.excess_bytes(shortage.wanted_bytes)).ok().filter(|bytes| 0 < *bytes);
        self.release_empty_pages().await;
        let is_defragmented = excess_bytes().is_none() || self.defragment(step_bytes).await;
        let has_clones = || self.serving_data_shards().iter().any(Shard::has_clones);
        if is_limited
            && self.capacity.evicts()
            && !self.must_keep_loan(headroom)
            // The excess may be sparse pages, or what a workspace retains. Neither is worth any keys while there is room.
            && (is_defragmented || headroom.is_nearly_used_up())
            && timeout(CLONE_WAIT_MAX, headroom::wait_while(has_clones)).await.is_ok()
            && let Some(bytes) = excess_bytes()
        {
            if is_catching_up && !headroom.is_nearly_used_up() {
                self.capacity.set_growth_suspended(true);
                self.request_evictions();
            } else {
                self.take_back_loan(headroom, bytes, step_bytes).await;
            }
        }
        self.capacity.set_making_room(false);
        drop(turn);
        began.elapsed()
    }

    /// Has the cache evict the `bytes` by which the process is above its aim, and a step more.
    async fn take_back_loan(&self, headroom: MemoryHeadroom, bytes: u64, step_bytes: u64) {
        self.capacity.take_back(bytes + step_bytes);
        if headroom.is_used_up() && !self.capacity.is_over_limit() {
            self.capacity.lower_limit_by_a_step();
        }
        if self.capacity.is_over_limit() {
            tracing::debug!(bytes, bytes_max = self.capacity.bytes_max(), "the cache gives memory back");
            self.request_evictions();
            drop(timeout(EVICTION_WAIT_MAX, headroom::wait_while(|| self.capacity.is_over_limit())).await);
            self.defragment(step_bytes / 2).await;
        }
    }

    /// Whether the loan is better judged once the replicas have applied their logs.
    fn is_catching_up(&self, shortage: MemoryShortage) -> bool {
        let shards = self.serving_data_shards();
        if !shards.is_empty() && shards.iter().all(Shard::is_follower_with_backlog) {
            return true;
        }
        // The others could free memory at once. A new replica is a learner until it has caught up, or is given up.
        let is_awaited = |shard: &Shard| {
            shard.is_follower_with_backlog()
                && (shard.role() == ReplicaRole::Learner || shortage.since.elapsed() < BACKLOG_WAIT_MAX)
        };
        shortage.wanted_bytes == 0 && self.capacity.has_loan() && shards.iter().any(is_awaited)
    }

    /// A lower limit would free nothing in a standby, and only end its stream.
    fn must_keep_loan(&self, headroom: MemoryHeadroom) -> bool {
        self.capacity.is_following() && !headroom.is_used_up()
    }

    /// Takes passes until the sparse pages are gone, or a pass frees nothing. Returns false if a pass was given up.
    async fn defragment(&self, bytes_min: u64) -> bool {
        let headroom = MemoryHeadroom(self.ctx.io.memory.filter(|memory| memory.release_empty_pages.is_some()));
        while headroom.is_limited() {
            let before_bytes = headroom.resident_bytes();
            let has_left = Defragmenter::run(&self.serving_data_shards(), bytes_min, headroom.copied_bytes_max()).await;
            self.release_empty_pages().await;
            if has_left != Some(true) || before_bytes <= headroom.resident_bytes() {
                return has_left.is_some();
            }
        }
        true
    }

    /// A page whose last block another thread has freed stays with its own thread, until that looks.
    async fn release_empty_pages(&self) {
        let Some(release) = self.ctx.io.memory.and_then(|memory| memory.release_empty_pages) else { return };
        for thread in 0..self.ctx.io.threads.count() {
            self.ctx.io.threads.run_on(thread, async move { release() }).await;
        }
    }
}
