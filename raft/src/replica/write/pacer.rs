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
//! first of these would make the others wait a whole disk round, and the two groups would alternate
//! indefinitely:
//!
//! ```text
//!   left at once     [ a b ] ... answered ... [ c d ] ... answered ... [ a b ] ...
//!   waited a little  [ a b ] ... answered ... [ a b c d ] ... answered ... [ a b c d ] ...
//! ```
//!
//! So a round waits until the queued commands number those that were queued when the replies went out, plus
//! those that were replied to.
//!
//! # Invariants
//!
//! - A single client never waits: one command is expected, and it has arrived.
//! - A round ends a quarter of an entry's latency after the last reply: clients that return do so at once, and
//!   others are not worth waiting for.
//! - No wait exceeds [`limits::ROUND_WAIT_MAX`], even while other shards keep replying. Both limits use a
//!   timer, which may be two milliseconds late. Polling a clock would be more exact, but would take CPU time
//!   from the clients being waited for.
//! - Any waiter can end the round, so a cancelled one blocks no other.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use steadfast_codec::limits;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The pacer shared by a node's shards. Cheap to clone; clones share state.
#[derive(Clone, Debug, Default)]
pub struct Pacer {
    round: Arc<Mutex<Round>>,
    /// Wakes waiters when the round is complete, is released, or gets a new deadline.
    news: Arc<Notify>,
}

/// The round being collected.
#[derive(Debug, Default)]
struct Round {
    number: u64,
    /// Commands queued at all shards.
    queued: usize,
    /// The expected count once all clients answered since the last round have returned.
    expected: usize,
    /// The deadline for waiting for them.
    until: Option<Instant>,
}

impl Pacer {
    /// Counts a command that a shard queues.
    pub(crate) fn queued(&self) {
        let mut round = self.round();
        round.queued += 1;
        let complete = round.queued == round.expected;
        drop(round);
        if complete {
            self.news.notify_waiters();
        }
    }

    /// Counts commands that a shard took off its queue, to propose them or to drop them.
    pub(crate) fn dequeued(&self, commands: usize) {
        let mut round = self.round();
        round.queued -= commands;
        // They may also be counted as expected, if a reply went out since the last round.
        round.expected = round.expected.saturating_sub(commands);
    }

    /// Records that an entry's clients are about to get their replies, `took` after it was proposed.
    pub(crate) fn answered(&self, commands: usize, took: Duration) {
        // A tick has no clients.
        if commands == 0 {
            return;
        }
        let wait = limits::ROUND_WAIT_MAX.min(took / limits::ROUND_WAIT_PART);
        self.round().expect(commands, Instant::now() + wait);
        // A fast entry shortens the wait of existing waiters.
        self.news.notify_waiters();
    }

    /// Waits until the round being collected is released. A shard calls it when it has a command and no entry
    /// outstanding.
    pub(crate) async fn turn(&self) {
        let number = self.round().number;
        let latest = Instant::now() + limits::ROUND_WAIT_MAX;
        loop {
            let mut news = std::pin::pin!(self.news.notified());
            news.as_mut().enable();
            let Some(until) = self.round().gathers(number, latest) else {
                // Release the other waiters too, even before their deadlines.
                return self.news.notify_waiters();
            };
            // Either way, the next iteration checks for release.
            drop(timeout_at(until, news).await);
        }
    }

    #[cfg(test)]
    pub(crate) fn queued_now(&self) -> usize {
        self.round().queued
    }

    fn round(&self) -> MutexGuard<'_, Round> {
        self.round.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Round {
    fn expect(&mut self, commands: usize, until: Instant) {
        self.expected = self.expected.max(self.queued) + commands;
        self.until = Some(until);
    }

    /// Returns the deadline of round `number`, capped at `latest`, or `None` once it is released. Releases it
    /// if it is due.
    fn gathers(&mut self, number: u64, latest: Instant) -> Option<Instant> {
        if number != self.number {
            return None;
        }
        let until = self.until.map_or(latest, |until| until.min(latest));
        if self.queued < self.expected && Instant::now() < until {
            return Some(until);
        }
        self.number += 1;
        self.expected = 0;
        None
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, poll};

    use super::*;

    /// Entry latency in these tests.
    const ENTRY: Duration = Duration::from_millis(8);

    fn queue(pacer: &Pacer, commands: usize) {
        (0..commands).for_each(|_| pacer.queued());
    }

    /// Runs a round of `commands` commands, and replies to them.
    async fn round(pacer: &Pacer, commands: usize) {
        queue(pacer, commands);
        pacer.turn().await;
        pacer.dequeued(commands);
        pacer.answered(commands, ENTRY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_client_never_waits() {
        let pacer = Pacer::default();
        for _ in 0..100 {
            queue(&pacer, 1);
            assert!(poll!(Box::pin(pacer.turn())).is_ready());
            pacer.dequeued(1);
            pacer.answered(1, ENTRY);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_waits_for_those_that_were_answered() {
        let pacer = Pacer::default();
        round(&pacer, 20).await;
        queue(&pacer, 1);
        let mut turn = Box::pin(pacer.turn());
        assert!(poll!(&mut turn).is_pending());
        queue(&pacer, 18);
        assert!(poll!(&mut turn).is_pending());
        queue(&pacer, 1);
        assert!(poll!(&mut turn).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn those_that_take_turns_come_to_share_a_round() {
        let pacer = Pacer::default();
        // Ten have an entry, ten wait for the next.
        queue(&pacer, 10);
        pacer.turn().await;
        pacer.dequeued(10);
        queue(&pacer, 10);
        pacer.answered(10, ENTRY);
        let mut turn = Box::pin(pacer.turn());
        assert!(poll!(&mut turn).is_pending());
        queue(&pacer, 9);
        assert!(poll!(&mut turn).is_pending());
        queue(&pacer, 1);
        assert!(poll!(&mut turn).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn those_who_did_not_come_are_not_expected_again() {
        let pacer = Pacer::default();
        round(&pacer, 20).await;
        queue(&pacer, 1);
        assert!(poll!(Box::pin(pacer.turn())).is_pending());
        pacer.turn().await;
        pacer.dequeued(1);
        queue(&pacer, 1);
        assert!(poll!(Box::pin(pacer.turn())).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_is_waited_for_longer_than_a_quarter_of_an_entry() {
        for (took_ms, wait_ms) in [(8, 2), (4, 1), (800, 2)] {
            let pacer = Pacer::default();
            queue(&pacer, 20);
            pacer.turn().await;
            pacer.dequeued(20);
            pacer.answered(20, Duration::from_millis(took_ms));
            queue(&pacer, 1);
            let mut turn = Box::pin(pacer.turn());
            tokio::time::advance(Duration::from_millis(wait_ms) - Duration::from_nanos(1)).await;
            assert!(poll!(&mut turn).is_pending(), "after {took_ms} ms");
            tokio::time::advance(Duration::from_nanos(1)).await;
            assert!(poll!(&mut turn).is_ready(), "after {took_ms} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn others_that_go_on_to_answer_hold_nobody_longer() {
        let pacer = Pacer::default();
        queue(&pacer, 1);
        pacer.answered(20, ENTRY);
        let mut turn = Box::pin(pacer.turn());
        for _ in 0..4 {
            assert!(poll!(&mut turn).is_pending());
            tokio::time::advance(limits::ROUND_WAIT_MAX / 4).await;
            pacer.answered(20, ENTRY);
        }
        assert!(poll!(&mut turn).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn who_comes_later_than_those_that_come_back_leaves_at_once() {
        let pacer = Pacer::default();
        round(&pacer, 20).await;
        tokio::time::advance(limits::ROUND_WAIT_MAX).await;
        queue(&pacer, 1);
        assert!(pacer.turn().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn shards_that_wait_leave_together() {
        let pacer = Pacer::default();
        round(&pacer, 20).await;
        queue(&pacer, 2);
        let (mut first, mut second) = (Box::pin(pacer.turn()), Box::pin(pacer.turn()));
        assert!(poll!(&mut first).is_pending());
        assert!(poll!(&mut second).is_pending());
        queue(&pacer, 18);
        assert!(poll!(&mut second).is_ready());
        pacer.dequeued(19);
        assert!(poll!(&mut first).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn who_came_later_leaves_with_those_whose_time_is_over() {
        let pacer = Pacer::default();
        round(&pacer, 20).await;
        queue(&pacer, 2);
        let (mut first, mut second) = (Box::pin(pacer.turn()), Box::pin(pacer.turn()));
        assert!(poll!(&mut first).is_pending());
        tokio::time::advance(limits::ROUND_WAIT_MAX / 2).await;
        pacer.answered(20, ENTRY);
        assert!(poll!(&mut second).is_pending());
        tokio::time::advance(limits::ROUND_WAIT_MAX / 2).await;
        assert!(poll!(&mut second).is_pending(), "nobody has left yet");
        assert!(poll!(&mut first).is_ready());
        assert!(poll!(&mut second).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn commands_that_leave_after_an_answer_came_are_not_waited_for() {
        let pacer = Pacer::default();
        queue(&pacer, 5);
        pacer.turn().await;
        pacer.answered(1, ENTRY);
        pacer.dequeued(5);
        queue(&pacer, 1);
        assert!(poll!(Box::pin(pacer.turn())).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn a_quick_entry_ends_the_wait_for_a_slow_one() {
        let pacer = Pacer::default();
        round(&pacer, 20).await;
        queue(&pacer, 1);
        let began = Instant::now();
        let turn = pacer.turn();
        let quick = async { pacer.answered(1, ENTRY / 8) };
        futures_util::join!(turn, quick);
        assert!(began.elapsed() < limits::ROUND_WAIT_MAX, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_that_goes_away_holds_nobody() {
        let pacer = Pacer::default();
        round(&pacer, 20).await;
        queue(&pacer, 2);
        let (mut gone, mut turn) = (Box::pin(pacer.turn()), Box::pin(pacer.turn()));
        assert!(poll!(&mut gone).is_pending());
        drop(gone);
        pacer.dequeued(1);
        assert!(poll!(&mut turn).is_pending());
        turn.await;
    }
}
