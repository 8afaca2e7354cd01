//! Lease reads (decision 13): a leader recently acknowledged by a majority needs no quorum check.
//!
//! A follower that accepts a leader's message grants it a lease, during which it neither votes for
//! another node nor campaigns. So once a majority has acknowledged messages sent at `t`, no other
//! leader exists before `t + lease`, provided that clocks run at nearly the same rate:
//!
//! ```text
//!   leader     t: sent ............. 2/3 lease |  confirms from here on
//!   followers     | taken ............................... one lease |  may vote
//! ```
//!
//! # Assumptions
//!
//! 1. *The shortest lease counts.* Nodes announce theirs in the handshake, before any of their
//!    acknowledgements can arrive. A voter that announced none grants none.
//! 2. *Monotonic clocks* of two nodes may differ in rate by up to a third.
//! 3. *Suspension is detected.* A suspended machine's monotonic clock stops while its boottime
//!    advances. The difference is read before and after the check; acknowledgements of messages sent
//!    before it last changed are ignored. A pause that a hypervisor hides from both clocks goes
//!    undetected: the one assumption that other kinds of read do not make.
//! 4. *Restarts honour leases*: see [`crate::replica::election::campaign`].
//! 5. *Transfers end the lease.* The successor's election overrides the voters' leases, so the check
//!    goes through openraft, in message order: a leader that has named a successor refuses
//!    permanently from then on.
//! 6. *An acknowledgement counts for the message that it answers.* openraft only infers that message,
//!    so our own record must agree: see [`crate::replica::network::FollowerAckTimes`].
//!
//! Where the lease cannot be established, the read falls back to a full quorum check. Drift beyond 2 and hidden pauses
//! go undetected.

use std::sync::Arc;
use std::time::Duration;

use openraft::LinearizerOption;
use parking_lot::Mutex;
use steadfast_sys::clock::Clock;
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::linearizable::ReadConfirmError;
use crate::replica::Shard;

/// Two clocks read in sequence give an inexact difference. A suspension of the machine this short is well within the
/// third of a lease that the leader leaves unused.
const SUSPEND_TOLERANCE: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub struct SuspendDetector {
    clock: Arc<dyn Clock>,
    seen: Mutex<SuspendMeasurement>,
}

#[derive(Clone, Copy, Debug)]
struct SuspendMeasurement {
    /// Boottime less monotonic time: the time spent suspended.
    suspended: Duration,
    /// When `suspended` was measured.
    at: Instant,
}

impl SuspendDetector {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let seen = SuspendMeasurement { suspended: total_suspended_time(&*clock), at: Instant::now() };
        Self { clock, seen: Mutex::new(seen) }
    }

    /// Returns an instant since which the machine has not been suspended.
    pub(crate) fn awake_since(&self) -> Instant {
        let suspended = total_suspended_time(&*self.clock);
        let mut seen = self.seen.lock();
        if SUSPEND_TOLERANCE < seen.suspended.abs_diff(suspended) {
            *seen = SuspendMeasurement { suspended, at: Instant::now() };
        }
        seen.at
    }
}

fn total_suspended_time(clock: &dyn Clock) -> Duration {
    let monotonic = clock.monotonic();
    clock.boottime().saturating_sub(monotonic)
}

#[derive(Debug)]
pub struct LeaderLeaseChecker {
    pub shard: Shard,
    pub suspend_detector: SuspendDetector,
}

impl LeaderLeaseChecker {
    /// Answers lease checks until the shard stops. If the lease holds, the local state reflects every
    /// write acknowledged before the check.
    pub(crate) async fn run(self) {
        loop {
            let waiting = self.shard.inner.leases.next_batch().await;
            let is_valid =
                self.shard.is_sole_voter() || self.shard.unless_blocked(self.is_lease_valid()).await == Some(true);
            waiting.respond_all(if is_valid { Ok(self.shard.next_stamp()) } else { Err(ReadConfirmError::NotLeader) });
        }
    }

    async fn is_lease_valid(&self) -> bool {
        if Mutant::LeaseTooLong.is_enabled() {
            // openraft would refuse a lease this long, so it is bypassed.
            return self.shard.has_quorum_ack_since(|moment| moment.at.elapsed() < 10 * self.own_lease_duration());
        }
        let awake_since = self.suspend_detector.awake_since();
        let Some(age_max) = self.max_ack_age_for_valid_lease(awake_since) else { return false };
        let option = LinearizerOption::new(Some(age_max), false).with_wait_timeout(Duration::ZERO);
        let raft = self.shard.raft();
        let Ok(linearizer) = raft.get_read_linearizer(option).await else { return false };
        if !self.shard.has_quorum_ack_since(|moment| moment.at.elapsed() < age_max) {
            return false;
        }
        // After a suspension since the first check, the acknowledgement may look too recent.
        if awake_since != self.suspend_detector.awake_since() {
            return false;
        }
        let ready = tokio::time::timeout(self.own_lease_duration(), linearizer.await_ready(raft)).await;
        matches!(ready, Ok(Ok(_)))
    }

    /// Returns how old a message that a majority acknowledged may be for the lease to hold. `None`: a voter has not
    /// announced its lease duration.
    fn max_ack_age_for_valid_lease(&self, awake_since: Instant) -> Option<Duration> {
        let voters = self.shard.voter_sets().concat();
        let network = &self.shard.inner.network;
        let leases = voters.into_iter().map(|node| network.lease_duration_of(node, self.own_lease_duration()));
        let lease = leases.collect::<Option<Vec<_>>>()?.into_iter().min()?;
        Some((lease * 2 / 3).min(awake_since.elapsed()))
    }

    fn own_lease_duration(&self) -> Duration {
        self.shard.inner.timers.election_max
    }
}
