//! Writes that move much data take turns with small ones (decision 34).
//!
//! A shard applies one entry at a time, so a client that sends such writes back to back would leave the others one small
//! write after each. Instead, its next waits twice as long as the last has taken, but only while small writes keep coming.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::Slot;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::request::WriteRequest;
use tokio::time::{Instant, sleep_until};

use super::KeysHandle;

/// A request is a bulk write if it makes keys of others that have this many bytes, or pads strings with so many.
const WORK_BYTES_MIN: u64 = 128 << 10;
/// A request is also a bulk write if its commands have this many bytes on average. A long pipeline of small commands is
/// not: it may carry the small writes of a whole application.
const COMMAND_BYTES_MIN: usize = 64 << 10;
/// An argument takes about as long to apply as this many bytes take to replicate.
const BYTES_PER_ARGUMENT: usize = 64;
/// A write that fits one entry waits in proportion to its size at most. On a slow link or disk, most of its time is
/// latency that a small write has too.
const WAIT_NS_PER_BYTE_MAX: u64 = 40;
/// The pause is longer than the write, which goes on costing afterwards: followers apply it, and snapshots come sooner.
const PAUSE_FACTOR: u32 = 2;
/// A bulk write waits no longer once no small write has come for this long.
const QUIET_TIME: Duration = Duration::from_millis(20);
/// A bulk write waits for at most 1/N of its timeout.
const TIMEOUT_DIVISOR: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct BulkWritePacer {
    small_writes: AtomicU64,
    paused_until: Mutex<Option<Instant>>,
}

/// A bulk write that is under way.
#[derive(Debug)]
pub(super) struct BulkWriteTurn<'a> {
    pacer: &'a BulkWritePacer,
    began: Instant,
    small_writes_before: u64,
}

impl BulkWritePacer {
    pub(super) fn count_small_write(&self) {
        self.small_writes.fetch_add(1, Relaxed);
    }

    pub(super) async fn wait_for_turn(&self, wait_max: Duration, deadline: Instant) -> BulkWriteTurn<'_> {
        let now = Instant::now();
        let until = self.paused_until.lock().unwrap_or(now).min(now + wait_max.min((deadline - now) / TIMEOUT_DIVISOR));
        let mut seen = None;
        loop {
            let (began, small_writes_before) = (Instant::now(), self.small_writes.load(Relaxed));
            if until <= began || seen.replace(small_writes_before) == Some(small_writes_before) {
                return BulkWriteTurn { pacer: self, began, small_writes_before };
            }
            sleep_until(until.min(began + QUIET_TIME)).await;
        }
    }
}

impl BulkWriteTurn<'_> {
    /// Notes that the write has run. One that fails has mostly waited, and causes no pause.
    pub(super) fn finish(self) {
        let has_met_others = self.pacer.small_writes.load(Relaxed) != self.small_writes_before;
        *self.pacer.paused_until.lock() = has_met_others.then(|| Instant::now() + PAUSE_FACTOR * self.began.elapsed());
    }
}

impl KeysHandle<'_> {
    /// Returns how long a request of so many `bytes` may be held back. `None`: it is no bulk write, as far as the
    /// replicas on this node show.
    pub(super) fn bulk_wait_max(self, request: &WriteRequest, bytes: usize) -> Option<Duration> {
        // A restore or a replicator has the cluster to itself.
        if request.modifiers().restore_attempt.is_some() {
            return None;
        }
        let stored_bytes = |(db, key)| {
            let shard = self.inner.ctx.with_routing_table(|table| table.shard_for_slot(Slot::for_key_bytes(key)))?;
            Some(self.inner.replicas.get(shard)?.read_applied_state().state.keyspace().key_and_value_size(db, key))
        };
        let copies = request.calls().filter(|call| call.derives_from_keys());
        let sources = copies.flat_map(|call| call.keys().map(|key| (call.db, key))).take(limits::BATCH_CALLS_MAX);
        let padding = request.calls().filter_map(|call| {
            let padded = Some(call.padded_bytes_max()).filter(|bytes| 0 < *bytes)?;
            padded.checked_sub(stored_bytes((call.db, call.only_key()?))?)
        });
        if limits::ENTRY_BYTES_MAX < bytes || WORK_BYTES_MIN <= sources.filter_map(stored_bytes).chain(padding).sum() {
            return Some(Duration::MAX);
        }
        let cost_bytes = cost_bytes(request.calls(), bytes);
        // A script's bytes include its source, or its whole library, and so say little about what it writes.
        (COMMAND_BYTES_MIN * request.commands.len().max(1) <= cost_bytes && !request.has_scripts())
            .then(|| Duration::from_nanos(WAIT_NS_PER_BYTE_MAX * cost_bytes as u64))
    }
}

/// Whether these calls, of so many `bytes`, could make a request a bulk write by their size.
pub(super) fn are_large(calls: &[RedisCall], bytes: usize) -> bool {
    COMMAND_BYTES_MIN <= cost_bytes(calls.iter(), bytes)
}

fn cost_bytes<'a>(calls: impl Iterator<Item = &'a RedisCall>, bytes: usize) -> usize {
    bytes + BYTES_PER_ARGUMENT * calls.map(|call| call.args.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Returns how long a bulk write waits after one of 100 ms, if small writes come for `small_ms` from its start.
    async fn wait_ms(small_ms: u64, wait_max: Duration, timeout_ms: u64) -> u128 {
        let pacer = BulkWritePacer::default();
        let bulk = async {
            let first = pacer.wait_for_turn(wait_max, Instant::now()).await;
            sleep(Duration::from_millis(100)).await;
            first.finish();
            let sent = Instant::now();
            pacer.wait_for_turn(wait_max, sent + Duration::from_millis(timeout_ms)).await;
            sent.elapsed().as_millis()
        };
        let small = async {
            for _ in 0..small_ms {
                sleep(Duration::from_millis(1)).await;
                pacer.count_small_write();
            }
        };
        tokio::join!(bulk, small).0
    }

    #[tokio::test(start_paused = true)]
    async fn a_bulk_write_waits_only_while_small_writes_use_the_time() {
        assert_eq!(wait_ms(0, Duration::MAX, 4_000).await, 0);
        assert_eq!(wait_ms(50, Duration::MAX, 4_000).await, 20);
        assert_eq!(wait_ms(500, Duration::MAX, 4_000).await, 200);
        assert_eq!(wait_ms(500, Duration::MAX, 400).await, 50);
        assert_eq!(wait_ms(500, Duration::from_millis(3), 4_000).await, 3);
    }
}
