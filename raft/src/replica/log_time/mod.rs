//! Log time (decision 5): the timestamps that leaders put on entries and report.
//!
//! No clock is read here: callers pass the readings of their [`steadfast_sys::clock::Clock`].
//!
//! ```text
//!   log time                           .  upper: last + 1.05 e
//!      ^                          .    -
//!      |                     .   -         stamp: the median of the clocks,
//!      |                .  -               kept between the two
//!      |           . -          -
//!      |        o         -        lower: last + 0.95 e
//!      |  (seen, last)                        e: CLOCK_BOOTTIME since `seen`
//!      +------------------------------> time
//! ```
//!
//! Once a second, nodes send each other one message with their wall clock and each shard's log
//! time. [`PeerClockSamples`] keeps the wall clocks, and [`LogTimestampClock`] the log time. Each replica has both for
//! itself: one that opens must not count the clocks of messages whose log times it has missed.
//!
//! # Invariants
//!
//! 1. Stamps of one process never decrease, and none is below a stamp it has applied.
//! 2. A process that *has* log time never stamps outside the two lines, whatever the clocks say. It
//!    has log time once it has computed or received one since starting. Stamps that it only applied
//!    give a past time, but not how long ago that was.
//! 3. A process without log time reports none, and stamps nothing until it has the median of a
//!    majority's clocks, which it adopts unchanged. This initialises a new cluster and bridges the
//!    gap after a full outage. Peers send log time with their clock, so having a majority of clocks
//!    implies having asked a majority for log time.
//! 4. A reported log time counts as computed: a process never stamps below what it has reported.
//!
//! These imply the TTL bound: if each new leader gets log time from a process that had it, a key
//! lives between ttl / 1.05 and ttl / 0.95 plus a tick. A leader change may shorten that by a
//! twentieth of the exchange interval (50 ms). The `model` module tests this.
//!
//! Between exchanges, peers extrapolate at the true rate and push a slower leader forward. So log
//! time that bad clocks once advanced stays ahead while peers are connected; TTLs are differences,
//! and so are unaffected.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_codec::types::{LogTime, NodeId};

#[cfg(test)]
mod model;
/// Samples of peers' clocks that are older than this are ignored.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(5);

/// A peer's clock that seems at most this far behind this node's agrees with it: even a prompt sample is late by its
/// transit, and by the rounding to milliseconds.
const PROMPT_DELAY_MS_MAX: u64 = 5;

/// A sample that is further behind an earlier one is not taken to be late: its clock has been set back.
const DELAY_MS_MAX: u64 = 500;

/// Log time, the clock by which a shard's keys expire, may run slower or faster than real time by one part in this
/// many.
const SLEW_DIVISOR: u32 = 20;

#[derive(Clone, Debug, Default)]
pub(crate) struct PeerClockSamples {
    /// For each node that reported in the last [`SAMPLE_AGE_MAX`], the samples that no later one has overtaken, oldest
    /// first. A delay makes a clock seem slow, so the first that is still fresh is the best.
    by_peer: BTreeMap<NodeId, Vec<PeerClockSample>>,
}

#[derive(Clone, Copy, Debug)]
struct PeerClockSample {
    wall_ms: u64,
    /// This node's boottime when it received the sample.
    at: Duration,
}

/// The log time of one shard, which stamps its entries and expires its keys, as one process knows it.
#[derive(Clone, Debug)]
pub(crate) struct LogTimestampClock {
    /// The highest log time seen, as time since the Unix epoch. Finer than [`LogTime`]: a clock
    /// that is read more than once in a millisecond must not lose the rest each time.
    last: Duration,
    /// The boottime at which `last` was seen.
    seen: Duration,
    /// Whether this process computed or received a log time since its start.
    has_time: bool,
}

impl PeerClockSamples {
    /// Records the wall clock that `peer` just reported.
    pub(crate) fn observe(&mut self, peer: NodeId, wall_ms: u64, boottime: Duration) {
        self.by_peer.retain(|_, samples| samples.iter().any(|it| it.is_fresh(boottime)));
        let samples = self.by_peer.entry(peer).or_default();
        let prompter = wall_ms.saturating_add(1)..=wall_ms.saturating_add(DELAY_MS_MAX);
        samples.retain(|it| it.wall_ms_at(boottime).is_some_and(|earlier_ms| prompter.contains(&earlier_ms)));
        samples.push(PeerClockSample { wall_ms, at: boottime });
    }

    /// Returns the lower median of the wall clocks of a majority of the voters, as of now.  In a joint membership there
    /// are two sets of voters. Each must have a majority of fresh clocks, this node's own among them where it is a
    /// voter; the result is the lower of their medians, since a key that lives too long is better than one that dies
    /// too soon. `None` if a majority is missing.
    pub(crate) fn lower_median(
        &self,
        voters: &[Vec<NodeId>],
        me: NodeId,
        own_wall_ms: u64,
        boottime: Duration,
    ) -> Option<u64> {
        let clock = |node: &NodeId| {
            if *node == me {
                return Some(own_wall_ms);
            }
            let wall_ms = self.by_peer.get(node)?.iter().find_map(|it| it.wall_ms_at(boottime))?;
            Some(if own_wall_ms <= wall_ms.saturating_add(PROMPT_DELAY_MS_MAX) {
                wall_ms.max(own_wall_ms)
            } else {
                wall_ms
            })
        };
        let medians = voters.iter().map(|set| {
            let mut clocks: Vec<u64> = set.iter().filter_map(clock).collect();
            clocks.sort_unstable();
            let majority = set.len() / 2 < clocks.len();
            majority.then(|| clocks[(clocks.len() - 1) / 2])
        });
        // `None` is the least.
        medians.min().flatten()
    }
}

impl PeerClockSample {
    fn is_fresh(&self, boottime: Duration) -> bool {
        boottime.saturating_sub(self.at) <= SAMPLE_AGE_MAX
    }

    /// Returns what the peer's clock shows by now, if the sample is fresh.
    fn wall_ms_at(&self, boottime: Duration) -> Option<u64> {
        let age = boottime.saturating_sub(self.at);
        self.is_fresh(boottime).then(|| self.wall_ms.saturating_add(to_log_time(age).0))
    }
}

impl LogTimestampClock {
    /// Returns the clock of a process that has just started and knows no log time.
    pub(crate) fn new(boottime: Duration) -> Self {
        Self { last: Duration::ZERO, seen: boottime, has_time: false }
    }

    /// Notes the stamp of an entry that was just applied, or the time of a state that was loaded. How long ago that
    /// time was is unknown.
    pub(crate) fn observe_applied(&mut self, stamp: LogTime, boottime: Duration) {
        self.advance_to(stamp, boottime);
    }

    /// Records the log time that a peer just sent. Call it before [`PeerClockSamples::observe`] of the same
    /// message.
    pub(crate) fn observe_received(&mut self, log_time: LogTime, boottime: Duration) {
        self.advance_to(log_time, boottime);
        self.has_time = true;
    }

    /// Returns the log time for a leader to propose or to show: `median`, kept between `min_next_timestamp` and
    /// `max_next_timestamp`.
    ///
    /// `None`: the process has no log time yet, and no majority of clocks to take it from. It must
    /// not propose; within a second it hears from a majority, or soon stops leading.
    pub(crate) fn next_stamp(&mut self, boottime: Duration, median: Option<u64>) -> Option<LogTime> {
        let lower = self.min_next_timestamp(boottime);
        let upper = if self.has_time { self.max_next_timestamp(boottime) } else { Duration::MAX };
        self.last = match median {
            Some(wall_ms) => Duration::from_millis(wall_ms).clamp(lower, upper),
            None if self.has_time => lower,
            None => return None,
        };
        self.seen = self.seen.max(boottime);
        self.has_time = true;
        Some(to_log_time(self.last))
    }

    /// Returns the log time to report to peers, if this process has one: the highest seen, plus the time since.
    ///
    /// A reported time counts as computed. Otherwise this process could stamp below what it has
    /// reported, and peers would push it forward again, past deadlines it had just set.
    pub(crate) fn advance_and_read_log_time(&mut self, boottime: Duration) -> Option<LogTime> {
        if !self.has_time {
            return None;
        }
        self.last = self.last.saturating_add(self.elapsed(boottime));
        self.seen = self.seen.max(boottime);
        Some(to_log_time(self.last))
    }

    /// Adopts a log time if it is above `min_next_timestamp`; a lower one is stale.
    fn advance_to(&mut self, log_time: LogTime, boottime: Duration) {
        let lower = self.min_next_timestamp(boottime);
        let heard = Duration::from_millis(log_time.0);
        if lower < heard || !self.has_time {
            self.last = lower.max(heard);
            self.seen = self.seen.max(boottime);
        }
    }

    fn elapsed(&self, boottime: Duration) -> Duration {
        boottime.saturating_sub(self.seen)
    }

    /// Returns the highest log time seen, plus the elapsed time at the slowest allowed rate. In a process without log
    /// time, the elapsed time only says how long ago a stamp was replayed, so it does not count.
    fn min_next_timestamp(&self, boottime: Duration) -> Duration {
        let elapsed = if self.has_time { self.elapsed(boottime) } else { Duration::ZERO };
        self.last.saturating_add(elapsed - elapsed / SLEW_DIVISOR)
    }

    fn max_next_timestamp(&self, boottime: Duration) -> Duration {
        let elapsed = self.elapsed(boottime);
        self.last.saturating_add(elapsed.saturating_add(elapsed / SLEW_DIVISOR))
    }
}

fn to_log_time(since_epoch: Duration) -> LogTime {
    LogTime(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    //! Unit tests of log time. The `model` module checks the bound over long, faulty histories.

    use super::*;

    const ME: NodeId = NodeId(1);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn node_ids(ids: &[u32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Checks the median that node 1 finds at 10 s, its own clock showing 500, with these samples,
    /// received at 10 s, of nodes 2, 3, ...
    #[track_caller]
    fn assert_median(voters: &[&[u32]], heard: &[u64], median: Option<u64>) {
        let mut samples = PeerClockSamples::default();
        for (node, wall_ms) in (2..).zip(heard) {
            samples.observe(NodeId(node), *wall_ms, ms(10_000));
        }
        let voters: Vec<_> = voters.iter().map(|set| node_ids(set)).collect();
        assert_eq!(samples.lower_median(&voters, ME, 500, ms(10_000)), median);
    }

    #[test]
    fn clock_median_is_the_lower_median_of_a_majority() {
        assert_median(&[&[1]], &[], Some(500));
        assert_median(&[&[1, 2]], &[], None);
        assert_median(&[&[1, 2]], &[700], Some(500));
        assert_median(&[&[1, 2]], &[300], Some(300));
        assert_median(&[&[1, 2, 3]], &[], None);
        assert_median(&[&[1, 2, 3]], &[700], Some(500));
        assert_median(&[&[1, 2, 3]], &[700, 600], Some(600));
        assert_median(&[&[1, 2, 3, 4]], &[700], None);
        assert_median(&[&[1, 2, 3, 4]], &[700, 600], Some(600));
        assert_median(&[&[1, 2, 3, 4, 5]], &[700, 600], Some(600));
    }

    #[test]
    fn only_voters_clocks_count_for_the_median() {
        assert_median(&[&[1, 2, 3]], &[300, 400, 900, 900], Some(400));
        assert_median(&[&[1, 4, 5]], &[300, 400], None);
        // A leader that is no longer a voter does not count, and needs a majority of the others.
        assert_median(&[&[2, 3, 4]], &[300, 400], Some(300));
        assert_median(&[&[2, 3, 4]], &[300], None);
    }

    #[test]
    fn clock_median_needs_a_majority_of_both_joint_voter_sets() {
        assert_median(&[&[1, 2, 3], &[3, 4, 5]], &[700, 600], None);
        assert_median(&[&[1, 2, 3], &[3, 4, 5]], &[700, 600, 900], Some(600));
        assert_median(&[&[1, 2, 3], &[3, 4, 5]], &[700, 400, 300], Some(300));
        assert_median(&[&[1], &[1, 2, 3]], &[], None);
    }

    #[test]
    fn clock_sample_advances_with_time_and_expires() {
        let mut samples = PeerClockSamples::default();
        samples.observe(NodeId(2), 1_000, ms(10_000));
        let median_at = |boottime| samples.lower_median(&[node_ids(&[2])], ME, 0, boottime);
        assert_eq!(median_at(ms(10_700)), Some(1_700));
        assert_eq!(median_at(ms(15_000)), Some(6_000));
        assert_eq!(median_at(ms(15_001)), None);
    }

    #[test]
    fn late_messages_do_not_make_right_clocks_slow() {
        let (mut samples, voters) = (PeerClockSamples::default(), [node_ids(&[1, 2, 3])]);
        for (sent_ms, delay_ms) in [(1_000, 2), (2_000, 300), (3_000, 40)] {
            let now_ms = sent_ms + delay_ms;
            for peer in node_ids(&[2, 3]) {
                samples.observe(peer, sent_ms, ms(now_ms));
            }
            assert_eq!(samples.lower_median(&voters, ME, now_ms, ms(now_ms)), Some(now_ms));
        }
    }

    #[test]
    fn clock_that_is_set_far_back_counts_at_once() {
        let mut samples = PeerClockSamples::default();
        samples.observe(NodeId(2), 90_000, ms(1_000));
        samples.observe(NodeId(2), 2_000, ms(2_000));
        assert_eq!(samples.lower_median(&[node_ids(&[2])], ME, 0, ms(2_001)), Some(2_001));
    }

    #[test]
    fn only_fresh_peer_clock_samples_are_kept() {
        let mut samples = PeerClockSamples::default();
        for node in 2..1_000 {
            samples.observe(NodeId(node), 0, ms(1_000 * u64::from(node)));
        }
        assert_eq!(samples.by_peer.len(), 6);
    }

    /// Returns a clock that has log time 1,000 as of boottime 0.
    fn started_clock() -> LogTimestampClock {
        let mut clock = LogTimestampClock::new(ms(0));
        assert_eq!(clock.next_stamp(ms(0), Some(1_000)), Some(LogTime(1_000)));
        clock
    }

    #[test]
    fn a_new_cluster_takes_its_first_time_from_a_majority() {
        let mut clock = LogTimestampClock::new(ms(5));
        assert_eq!(clock.next_stamp(ms(10), None), None);
        assert_eq!(clock.advance_and_read_log_time(ms(10)), None);
        let now = 1_700_000_000_000;
        assert_eq!(clock.next_stamp(ms(20), Some(now)), Some(LogTime(now)));
        assert_eq!(clock.advance_and_read_log_time(ms(30)), Some(LogTime(now + 10)));
    }

    #[test]
    fn log_time_stamps_stay_within_the_slew_limits() {
        assert_eq!(started_clock().next_stamp(ms(100), Some(1_098)), Some(LogTime(1_098)));
        assert_eq!(started_clock().next_stamp(ms(100), Some(5_000)), Some(LogTime(1_105)));
        assert_eq!(started_clock().next_stamp(ms(100), Some(0)), Some(LogTime(1_095)));
        assert_eq!(started_clock().next_stamp(ms(100), None), Some(LogTime(1_095)));
    }

    #[test]
    fn only_the_first_log_time_stamp_may_jump() {
        let mut clock = LogTimestampClock::new(ms(0));
        clock.observe_applied(LogTime(1_000), ms(0));
        assert_eq!(clock.advance_and_read_log_time(ms(0)), None, "what was replayed is no log time to tell");
        assert_eq!(clock.next_stamp(ms(100), None), None);
        assert_eq!(clock.next_stamp(ms(100), Some(9_000)), Some(LogTime(9_000)));
        assert_eq!(clock.next_stamp(ms(200), Some(99_000)), Some(LogTime(9_105)));
    }

    #[test]
    fn first_log_time_stamp_is_not_below_replayed_time() {
        let mut clock = LogTimestampClock::new(ms(0));
        clock.observe_applied(LogTime(1_000), ms(0));
        assert_eq!(clock.next_stamp(ms(100), Some(7)), Some(LogTime(1_000)));
    }

    #[test]
    fn first_log_time_received_from_a_peer_overrides_replayed_time() {
        let mut clock = LogTimestampClock::new(ms(0));
        clock.observe_applied(LogTime(1_000), ms(0));
        clock.observe_received(LogTime(1_200), ms(60_000));
        assert_eq!(clock.next_stamp(ms(60_000), None), Some(LogTime(1_200)));

        let mut clock = LogTimestampClock::new(ms(0));
        clock.observe_applied(LogTime(1_000), ms(0));
        clock.observe_received(LogTime(900), ms(60_000));
        assert_eq!(clock.next_stamp(ms(60_100), None), Some(LogTime(1_095)));
    }

    #[test]
    fn clock_does_not_jump_after_receiving_log_time() {
        let mut clock = LogTimestampClock::new(ms(0));
        clock.observe_received(LogTime(1_000), ms(0));
        assert_eq!(clock.next_stamp(ms(100), Some(9_000)), Some(LogTime(1_105)));
        // Replay after that changes nothing.
        clock.observe_applied(LogTime(500), ms(200));
        assert_eq!(clock.next_stamp(ms(200), None), Some(LogTime(1_200)));
    }

    #[test]
    fn no_stamp_is_below_a_time_reported_to_peers() {
        let mut clock = started_clock();
        assert_eq!(clock.advance_and_read_log_time(ms(1_000)), Some(LogTime(2_000)));
        assert_eq!(clock.next_stamp(ms(1_000), Some(0)), Some(LogTime(2_000)));
        assert_eq!(clock.next_stamp(ms(2_000), Some(0)), Some(LogTime(2_950)));
    }

    #[test]
    fn delayed_observations_do_not_hold_log_time_back() {
        let mut clock = started_clock();
        clock.observe_applied(LogTime(1_500), ms(60_000));
        assert_eq!(clock.next_stamp(ms(60_000), None), Some(LogTime(58_000)));
        clock.observe_received(LogTime(58_001), ms(60_000));
        assert_eq!(clock.next_stamp(ms(60_000), None), Some(LogTime(58_001)));
        clock.observe_applied(LogTime(70_000), ms(60_000));
        assert_eq!(clock.next_stamp(ms(60_100), None), Some(LogTime(70_095)));
    }

    #[test]
    fn reading_log_time_often_does_not_slow_it() {
        let mut clock = started_clock();
        for us in (0..1_000_000).step_by(100) {
            clock.next_stamp(Duration::from_micros(us), Some(0));
        }
        assert_eq!(clock.next_stamp(ms(1_000), Some(0)), Some(LogTime(1_950)));
    }

    #[test]
    fn earlier_boottime_does_not_move_log_time_back() {
        let mut clock = started_clock();
        assert_eq!(clock.next_stamp(ms(100), None), Some(LogTime(1_095)));
        assert_eq!(clock.next_stamp(ms(50), None), Some(LogTime(1_095)));
        assert_eq!(clock.next_stamp(ms(200), None), Some(LogTime(1_190)));
    }

    #[test]
    fn maximum_log_time_does_not_overflow() {
        let mut clock = LogTimestampClock::new(ms(0));
        clock.observe_received(LogTime(u64::MAX), ms(0));
        let end = Some(LogTime(u64::MAX));
        assert_eq!(clock.advance_and_read_log_time(Duration::MAX), end);
        assert_eq!(clock.next_stamp(Duration::MAX, Some(u64::MAX)), end);
        assert_eq!(clock.next_stamp(Duration::MAX, None), end);
    }
}
