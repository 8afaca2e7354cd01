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

    pub(super) async fn wait_for_turn(&self, deadline: Instant) -> BulkWriteTurn<'_> {
        let now = Instant::now();
        let until = self.paused_until.lock().unwrap_or(now).min(now + (deadline - now) / TIMEOUT_DIVISOR);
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
    /// Whether a request of so many `bytes` is a bulk write, as far as the replicas on this node show.
    pub(super) fn is_bulk_write(self, request: &WriteRequest, bytes: usize) -> bool {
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
        // A restore or a replicator has the cluster to itself.
        request.modifiers().restore_attempt.is_none()
            && (limits::ENTRY_BYTES_MAX < bytes
                || has_large_commands(request, bytes)
                || WORK_BYTES_MIN <= sources.filter_map(stored_bytes).chain(padding).sum())
    }
}

fn has_large_commands(request: &WriteRequest, bytes: usize) -> bool {
    let arguments: usize = request.calls().map(|call| call.args.len()).sum();
    COMMAND_BYTES_MIN * request.commands.len().max(1) <= bytes + BYTES_PER_ARGUMENT * arguments
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Returns how long a bulk write waits after one of 100 ms, if small writes come for `small_ms` from its start.
    async fn wait_ms(small_ms: u64, timeout_ms: u64) -> u128 {
        let pacer = BulkWritePacer::default();
        let bulk = async {
            let first = pacer.wait_for_turn(Instant::now()).await;
            sleep(Duration::from_millis(100)).await;
            first.finish();
            let sent = Instant::now();
            pacer.wait_for_turn(sent + Duration::from_millis(timeout_ms)).await;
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
        assert_eq!(wait_ms(0, 4_000).await, 0);
        assert_eq!(wait_ms(50, 4_000).await, 20);
        assert_eq!(wait_ms(500, 4_000).await, 200);
        assert_eq!(wait_ms(500, 400).await, 50);
    }
}
