//! Group commit across shards: a node's shards propose their entries together.
//!
//! ```text
//!   s1: commands --> turn --> entry --+
//!   s2: commands --> turn --> entry --+--> one write and one fdatasync, one frame batch per peer
//!   s3: its entry is outstanding: it is not here, and nobody waits for it
//! ```
//!
//! An entry costs about the same whatever it contains, so it should batch the commands of all active clients.
//! Clients that got their replies together send their next commands at about the same time. Proposing on the
//! first of these would make the others wait a whole commit, and the two groups would alternate
//! indefinitely:
//!
//! ```text
//!   left at once     [ a b ] ... answered ... [ c d ] ... answered ... [ a b ] ...
//!   waited a little  [ a b ] ... answered ... [ a b c d ] ... answered ... [ a b c d ] ...
//! ```
//!
//! So the shards propose in *turns*. A turn waits until the queued commands number those that were queued when the
//! replies went out, plus those that were replied to.
//!
//! While commits are slow, the wait costs more time than it saves work. Each client that gets its reply then says
//! whether it is [worth waiting for](super::returning).
//!
//! Writes that are [gathered](super::gather) count as queued too, and the shards wait until those are in their queues.
//!
//! # Invariants
//!
//! - A single client never waits: one command is expected, and it has arrived.
//! - A turn ends half an entry's latency after the last reply: clients that return do so at once, and
//!   others are not worth waiting for.
//! - No wait exceeds [`limits::TURN_WAIT_MAX`] by default, even while other shards keep replying. Both limits use a
//!   timer, which may be two milliseconds late. Polling a clock would be more exact, but would take CPU time
//!   from the clients being waited for.
//! - Any waiter can end the turn, so a cancelled one blocks no other.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::returning;
use crate::replica::condition::NodeCondition;

/// For how long a node counts as busy after a quorum check of many reads, or a period of many writes.
const BUSY_PERIOD: Duration = Duration::from_millis(50);

/// Has a node's shards propose their entries together, so that they share a disk sync. Cheap to clone; clones share
/// state.
#[derive(Clone, Debug)]
pub(crate) struct ProposalPacer(Arc<PacerState>);

#[derive(Debug)]
struct PacerState {
    wait_max: Duration,
    busy_requests_min: usize,
    created_at: Instant,
    /// The clients whose commands are queued at any shard. Not under the lock of `turn`, which every write would then
    /// take.
    queued: AtomicUsize,
    /// What `queued` will be once all clients replied to since the last turn have returned. Changed under `turn`'s
    /// lock.
    expected: AtomicUsize,
    turn: Mutex<ProposalTurn>,
    /// Wakes waiters when the turn is complete, is released, or gets a new deadline.
    changed: Notify,
}

#[derive(Debug, Default)]
struct ProposalTurn {
    number: u64,
    /// The deadline for waiting for the expected commands.
    until: Option<Instant>,
    busy_until: Option<Instant>,
    /// How many [`GatheringGuard`]s there are.
    gatherers: usize,
    /// The end of the current [`limits::SPARE_FOLLOWER_PERIOD`], and the writes in it.
    period: Option<(Instant, usize)>,
}

/// Keeps the shards from proposing, briefly, until gathered writes are in their queue.
#[derive(Debug)]
pub struct GatheringGuard(ProposalPacer);

impl Drop for GatheringGuard {
    fn drop(&mut self) {
        let state = &self.0.0;
        let mut turn = state.turn.lock();
        turn.gatherers -= 1;
        if turn.gatherers == 0 {
            drop(turn);
            state.changed.notify_waiters();
        }
    }
}

impl Default for ProposalPacer {
    fn default() -> Self {
        Self::new(limits::TURN_WAIT_MAX, limits::BUSY_REQUESTS_MIN)
    }
}

impl ProposalPacer {
    pub(crate) fn new(wait_max: Duration, busy_requests_min: usize) -> Self {
        let (queued, expected, turn, changed) = Default::default();
        let created_at = Instant::now();
        Self(Arc::new(PacerState { wait_max, busy_requests_min, created_at, queued, expected, turn, changed }))
    }

    pub(crate) fn record_queued(&self, clients: usize) {
        let before = self.0.queued.fetch_add(clients, SeqCst);
        if (before + 1..=before + clients).contains(&self.0.expected.load(SeqCst)) {
            self.0.changed.notify_waiters();
        }
    }

    /// Stops counting gathered writes, which are about to be queued and counted again.
    pub(super) fn forget_gathered(&self, clients: usize) {
        self.0.queued.fetch_sub(clients, SeqCst);
    }

    /// Counts commands that a shard took off its queue, to propose them or to drop them.
    pub(crate) fn record_dequeued(&self, commands: usize) {
        let _turn = self.0.turn.lock();
        // They may also be counted as expected, if a reply went out since the last turn.
        self.0.expected.store(self.0.expected.load(SeqCst).saturating_sub(commands), SeqCst);
        self.0.queued.fetch_sub(commands, SeqCst);
    }

    /// Records that an entry's clients are about to get their replies, `took` after it was proposed.
    pub(crate) fn expect_writes_after_replies(&self, commands: usize, took: Duration) {
        // A tick has no clients.
        if commands == 0 {
            return;
        }
        let mut turn = self.0.turn.lock();
        self.0.expected.store(self.0.expected.load(SeqCst).max(self.queued_count()) + commands, SeqCst);
        turn.until = Some(Instant::now() + self.0.wait_max.min(took / limits::TURN_WAIT_DIVISOR));
        drop(turn);
        // A fast entry shortens the wait of existing waiters.
        self.0.changed.notify_waiters();
    }

    /// Notes that a write of the running task's client has arrived.
    pub(crate) fn note_write(condition: &NodeCondition) {
        if condition.slow_step.is_some() {
            returning::note_write();
        }
    }

    /// Notes that the running task's client has the reply to a write, and stops expecting it unless it returns at once.
    pub(crate) fn note_reply(&self, condition: &NodeCondition) {
        if condition.slow_step.is_none() || returning::note_reply() {
            return;
        }
        let turn = self.0.turn.lock();
        let expected = self.0.expected.load(SeqCst).saturating_sub(1);
        self.0.expected.store(expected, SeqCst);
        drop(turn);
        if expected <= self.queued_count() {
            self.0.changed.notify_waiters();
        }
    }

    pub(crate) fn record_quorum_check(&self, reads: usize) {
        self.record_requests(&mut self.0.turn.lock(), reads);
    }

    fn record_requests(&self, turn: &mut ProposalTurn, count: usize) {
        if self.0.busy_requests_min <= count {
            turn.busy_until = Some(Instant::now() + BUSY_PERIOD);
        }
    }

    /// Returns the end of the current period, if the node is busy. All shards have the same periods, so what they put
    /// off until then shares a write and a sync.
    pub(crate) fn period_end_if_busy(&self, period: Duration) -> Option<Instant> {
        let now = Instant::now();
        self.0.turn.lock().busy_until.filter(|until| now < *until)?;
        let passed_ns = (now - self.0.created_at).as_nanos() % period.as_nanos();
        Some(now + period - Duration::from_nanos_u128(passed_ns))
    }

    /// Waits until the node's shards are released to propose their next entries together. A shard calls this method
    /// when it has a command and no entry outstanding.
    pub(crate) async fn linger_for_expected_writes(&self) {
        let number = self.0.turn.lock().number;
        self.wait(|latest| self.deadline_or_release(number, latest)).await;
        // Release the other waiters too, even before their deadlines.
        self.0.changed.notify_waiters();
    }

    /// Waits until no further write is worth gathering.
    pub(super) async fn linger_to_gather(&self) -> GatheringGuard {
        let number = {
            let mut turn = self.0.turn.lock();
            turn.gatherers += 1;
            turn.number
        };
        let gathering = GatheringGuard(self.clone());
        let deadline = |latest| {
            let turn = self.0.turn.lock();
            self.deadline_for_expected(&turn, latest).filter(|_| number == turn.number)
        };
        self.wait(deadline).await;
        // The shards must not begin a wait of their own for the same clients.
        self.0.turn.lock().until = Some(self.0.created_at);
        self.0.changed.notify_waiters();
        gathering
    }

    /// Waits for as long as `deadline` returns one. It is told the latest that it may return.
    async fn wait(&self, deadline: impl Fn(Instant) -> Option<Instant>) {
        let latest = Instant::now() + self.0.wait_max;
        loop {
            let news = self.0.changed.notified();
            let Some(until) = deadline(latest) else { return };
            // Either way, the next iteration checks again.
            drop(timeout_at(until, news).await);
        }
    }

    /// Returns until when to wait for the writes that are still expected, if any are.
    fn deadline_for_expected(&self, turn: &ProposalTurn, latest: Instant) -> Option<Instant> {
        let until = turn.until.map_or(latest, |until| until.min(latest));
        (self.queued_count() < self.0.expected.load(SeqCst) && Instant::now() < until).then_some(until)
    }

    /// Returns the deadline of turn `number` of the shards' joint proposals, capped at `latest`, or `None` once it is
    /// released. Releases it if it is due.
    fn deadline_or_release(&self, number: u64, latest: Instant) -> Option<Instant> {
        let mut turn = self.0.turn.lock();
        if number != turn.number {
            return None;
        }
        if let Some(until) = self.deadline_for_expected(&turn, latest) {
            return Some(until);
        }
        let now = Instant::now();
        if 0 < turn.gatherers && now < latest {
            return Some(latest);
        }
        turn.number += 1;
        let (end, writes) =
            turn.period.filter(|(end, _)| now < *end).unwrap_or((now + limits::SPARE_FOLLOWER_PERIOD, 0));
        let writes = writes + self.queued_count();
        turn.period = Some((end, writes));
        self.record_requests(&mut turn, writes);
        self.0.expected.store(0, SeqCst);
        None
    }

    pub(crate) fn queued_count(&self) -> usize {
        self.0.queued.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, poll};

    use super::*;

    /// Entry latency in these tests.
    const ENTRY: Duration = Duration::from_millis(8);

    fn queue_commands(pacer: &ProposalPacer, commands: usize) {
        pacer.record_queued(commands);
    }

    /// Runs a turn of `commands` commands, and replies to them.
    async fn run_turn(pacer: &ProposalPacer, commands: usize) {
        queue_commands(pacer, commands);
        pacer.linger_for_expected_writes().await;
        pacer.record_dequeued(commands);
        pacer.expect_writes_after_replies(commands, ENTRY);
    }

    #[tokio::test(start_paused = true)]
    async fn proposal_pacer_never_delays_a_lone_client() {
        let pacer = ProposalPacer::default();
        for _ in 0..100 {
            queue_commands(&pacer, 1);
            assert!(poll!(Box::pin(pacer.linger_for_expected_writes())).is_ready());
            pacer.record_dequeued(1);
            pacer.expect_writes_after_replies(1, ENTRY);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pacer_turn_waits_for_clients_that_just_got_replies() {
        let pacer = ProposalPacer::default();
        run_turn(&pacer, 20).await;
        queue_commands(&pacer, 1);
        let mut turn = Box::pin(pacer.linger_for_expected_writes());
        assert!(poll!(&mut turn).is_pending());
        queue_commands(&pacer, 18);
        assert!(poll!(&mut turn).is_pending());
        queue_commands(&pacer, 1);
        assert!(poll!(&mut turn).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn pacer_merges_alternating_clients_into_one_turn() {
        let pacer = ProposalPacer::default();
        // Ten have an entry, ten wait for the next.
        queue_commands(&pacer, 10);
        pacer.linger_for_expected_writes().await;
        pacer.record_dequeued(10);
        queue_commands(&pacer, 10);
        pacer.expect_writes_after_replies(10, ENTRY);
        let mut turn = Box::pin(pacer.linger_for_expected_writes());
        assert!(poll!(&mut turn).is_pending());
        queue_commands(&pacer, 9);
        assert!(poll!(&mut turn).is_pending());
        queue_commands(&pacer, 1);
        assert!(poll!(&mut turn).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn pacer_stops_waiting_for_clients_that_did_not_return() {
        let pacer = ProposalPacer::default();
        run_turn(&pacer, 20).await;
        queue_commands(&pacer, 1);
        assert!(poll!(Box::pin(pacer.linger_for_expected_writes())).is_pending());
        pacer.linger_for_expected_writes().await;
        pacer.record_dequeued(1);
        queue_commands(&pacer, 1);
        assert!(poll!(Box::pin(pacer.linger_for_expected_writes())).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn pacer_turn_waits_at_most_half_the_entry_latency() {
        for (took_ms, wait_ms) in [(4, 2), (2, 1), (800, 2)] {
            let pacer = ProposalPacer::default();
            queue_commands(&pacer, 20);
            pacer.linger_for_expected_writes().await;
            pacer.record_dequeued(20);
            pacer.expect_writes_after_replies(20, Duration::from_millis(took_ms));
            queue_commands(&pacer, 1);
            let mut turn = Box::pin(pacer.linger_for_expected_writes());
            tokio::time::advance(Duration::from_millis(wait_ms) - Duration::from_nanos(1)).await;
            assert!(poll!(&mut turn).is_pending(), "after {took_ms} ms");
            tokio::time::advance(Duration::from_nanos(1)).await;
            assert!(poll!(&mut turn).is_ready(), "after {took_ms} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn further_replies_do_not_extend_a_waiting_pacer_turn() {
        let pacer = ProposalPacer::default();
        queue_commands(&pacer, 1);
        pacer.expect_writes_after_replies(20, ENTRY);
        let mut turn = Box::pin(pacer.linger_for_expected_writes());
        for _ in 0..4 {
            assert!(poll!(&mut turn).is_pending());
            tokio::time::advance(limits::TURN_WAIT_MAX / 4).await;
            pacer.expect_writes_after_replies(20, ENTRY);
        }
        assert!(poll!(&mut turn).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn pacer_releases_a_command_after_the_turn_deadline_at_once() {
        let pacer = ProposalPacer::default();
        run_turn(&pacer, 20).await;
        tokio::time::advance(limits::TURN_WAIT_MAX).await;
        queue_commands(&pacer, 1);
        assert!(pacer.linger_for_expected_writes().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn pacer_releases_waiting_shards_together() {
        let pacer = ProposalPacer::default();
        run_turn(&pacer, 20).await;
        queue_commands(&pacer, 2);
        let (mut first, mut second) =
            (Box::pin(pacer.linger_for_expected_writes()), Box::pin(pacer.linger_for_expected_writes()));
        assert!(poll!(&mut first).is_pending());
        assert!(poll!(&mut second).is_pending());
        queue_commands(&pacer, 18);
        assert!(poll!(&mut second).is_ready());
        pacer.record_dequeued(19);
        assert!(poll!(&mut first).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn pacer_releases_a_later_shard_at_the_earlier_shards_deadline() {
        let pacer = ProposalPacer::default();
        run_turn(&pacer, 20).await;
        queue_commands(&pacer, 2);
        let (mut first, mut second) =
            (Box::pin(pacer.linger_for_expected_writes()), Box::pin(pacer.linger_for_expected_writes()));
        assert!(poll!(&mut first).is_pending());
        tokio::time::advance(limits::TURN_WAIT_MAX / 2).await;
        pacer.expect_writes_after_replies(20, ENTRY);
        assert!(poll!(&mut second).is_pending());
        tokio::time::advance(limits::TURN_WAIT_MAX / 2).await;
        assert!(poll!(&mut second).is_pending(), "nobody has left yet");
        assert!(poll!(&mut first).is_ready());
        assert!(poll!(&mut second).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn pacer_does_not_wait_for_commands_dequeued_after_a_reply() {
        let pacer = ProposalPacer::default();
        queue_commands(&pacer, 5);
        pacer.linger_for_expected_writes().await;
        pacer.expect_writes_after_replies(1, ENTRY);
        pacer.record_dequeued(5);
        queue_commands(&pacer, 1);
        assert!(poll!(Box::pin(pacer.linger_for_expected_writes())).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn fast_entry_shortens_the_pacer_wait_set_by_a_slow_one() {
        let pacer = ProposalPacer::default();
        run_turn(&pacer, 20).await;
        queue_commands(&pacer, 1);
        let began = Instant::now();
        let turn = pacer.linger_for_expected_writes();
        let quick = async { pacer.expect_writes_after_replies(1, ENTRY / 8) };
        futures_util::join!(turn, quick);
        assert!(began.elapsed() < limits::TURN_WAIT_MAX, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_shard_does_not_block_the_pacer_turn() {
        let pacer = ProposalPacer::default();
        run_turn(&pacer, 20).await;
        queue_commands(&pacer, 2);
        let (mut gone, mut turn) =
            (Box::pin(pacer.linger_for_expected_writes()), Box::pin(pacer.linger_for_expected_writes()));
        assert!(poll!(&mut gone).is_pending());
        drop(gone);
        pacer.record_dequeued(1);
        assert!(poll!(&mut turn).is_pending());
        turn.await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_writer_makes_the_node_busy_only_if_it_writes_often() {
        for (pause_ms, is_busy) in [(1, true), (5, false)] {
            let pacer = ProposalPacer::default();
            for _ in 0..30 {
                tokio::time::advance(Duration::from_millis(pause_ms)).await;
                pacer.record_queued(1);
                pacer.linger_for_expected_writes().await;
                pacer.record_dequeued(1);
            }
            assert_eq!(pacer.period_end_if_busy(limits::SPARE_FOLLOWER_PERIOD).is_some(), is_busy);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_waits_until_gathered_writes_are_queued() {
        let pacer = ProposalPacer::default();
        let turn = pacer.linger_to_gather().await;
        let mut shard = std::pin::pin!(pacer.linger_for_expected_writes());
        assert_eq!(futures_util::future::poll_immediate(&mut shard).await, None);
        drop(turn);
        assert_eq!(futures_util::future::poll_immediate(&mut shard).await, Some(()));
    }
}
