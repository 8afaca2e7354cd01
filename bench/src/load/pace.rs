//! Request pacing, and polling for sockets and timers.
//!
//! In a closed loop a request is due as soon as its client is free. In an open loop requests are
//! due on a schedule, even or random, and latency counts from the scheduled time even while all clients wait
//! for a stalled server. Otherwise the slowest requests would be missing from the results
//! (coordinated omission).
//!
//! ```text
//!   begins         measured                         ends            ends + timeout
//!     |---warm-up----|--- what is due here counts ----|--- late ones ----|  the rest was never sent
//! ```

use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use crate::clock::{self, Nanos, SECOND};
use crate::numbers;

#[derive(Clone, Debug)]
pub(crate) struct LoadPacingSchedule {
    pub(crate) start: Nanos,
    /// The end of the warm-up.
    pub(crate) measure_from: Nanos,
    /// The time from which no request is due.
    pub(crate) end: Nanos,
    /// In an open loop: the time from one request to the next.
    pub(crate) interval: Option<f64>,
    /// In an open loop whose requests are not evenly spaced.
    pub(crate) random: Option<RandomArrivals>,
    /// Measured requests still to send.
    pub(crate) remaining: u64,
    pub(crate) taken: u64,
}

/// Pipelines that arrive independently of each other, as those of many users do.
#[derive(Clone, Debug)]
pub(crate) struct RandomArrivals {
    /// So many requests are due together.
    depth: u64,
    /// The time from the start until the next request is due.
    elapsed: Nanos,
    source: SmallRng,
}

impl RandomArrivals {
    /// All servers of a comparison get the same arrivals.
    pub(super) fn new(depth: usize) -> Self {
        Self { depth: depth as u64, elapsed: 0, source: SmallRng::seed_from_u64(1) }
    }
}

impl LoadPacingSchedule {
    /// Returns when the next request is due, which may have been long ago. In a closed loop that is now.
    pub(crate) fn next_due(&self, now: Nanos) -> Nanos {
        match (self.interval, &self.random) {
            (None, _) => now,
            (Some(_), Some(random)) => self.start + random.elapsed,
            (Some(interval), None) => self.start + numbers::round_to_u64(interval * self.taken as f64),
        }
    }

    pub(crate) fn is_finished(&self, now: Nanos) -> bool {
        self.remaining == 0 || self.end <= self.next_due(now)
    }

    /// Takes the next request if it is due, and returns its due time.
    pub(crate) fn take_due(&mut self, now: Nanos) -> Option<Nanos> {
        let due = self.next_due(now);
        if now < due || self.is_finished(now) {
            return None;
        }
        self.taken += 1;
        if let Some((interval, random)) = self.interval.zip(self.random.as_mut())
            && self.taken.is_multiple_of(random.depth)
        {
            let gap = -(1.0 - random.source.random::<f64>()).ln();
            random.elapsed += numbers::round_to_u64(gap * interval * random.depth as f64);
        }
        if self.measure_from <= due {
            self.remaining -= 1;
        }
        Some(due)
    }

    /// Counts the measured requests that were due before `now` and not taken.
    pub(crate) fn overdue_count(&self, now: Nanos) -> u64 {
        if self.random.is_some() {
            let mut rest = self.clone();
            while rest.take_due(now).is_some() {}
            return self.remaining - rest.remaining;
        }
        // The division below may round up to a request that is due at the very end, and so is never sent.
        let Some(interval) = self.interval.filter(|_| !self.is_finished(now)) else { return 0 };
        let due_before =
            |time: Nanos| numbers::round_to_u64((time.saturating_sub(self.start) as f64 / interval).ceil());
        let due = due_before(now.min(self.end));
        due.saturating_sub(self.taken.max(due_before(self.measure_from))).min(self.remaining)
    }
}

pub(super) const TIMER_TOKEN: Token = Token(usize::MAX);

#[derive(Debug)]
pub(super) struct SocketPoller {
    poll: Poll,
    /// The wait for events is counted in milliseconds, which is too coarse for requests that are due.
    timer: OwnedFd,
}

impl SocketPoller {
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        let poll = Poll::new()?;
        poll.registry().register(&mut SourceFd(&timer.as_raw_fd()), TIMER_TOKEN, Interest::READABLE)?;
        Ok(Self { poll, timer })
    }

    pub(super) fn registry(&self) -> &Registry {
        self.poll.registry()
    }

    /// Waits for events until `latest`, or until `due` if that is before.
    pub(super) fn wait(&mut self, events: &mut Events, due: Option<Nanos>, latest: Nanos) -> io::Result<()> {
        if let Some(due) = due.filter(|due| *due < latest) {
            let part = |nanos: Nanos| nanos.cast_signed();
            let it_value = Timespec { tv_sec: part(due / SECOND), tv_nsec: part(due % SECOND) };
            let it_interval = Timespec { tv_sec: 0, tv_nsec: 0 };
            let once = Itimerspec { it_interval, it_value };
            timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once)?;
        }
        let longest = Duration::from_nanos(latest.saturating_sub(clock::now()));
        match self.poll.poll(events, Some(longest)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            polled => polled,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{MILLISECOND, SECOND};
    use crate::tally::LoadTally;

    fn test_schedule(per_second: Option<f64>) -> LoadPacingSchedule {
        LoadPacingSchedule {
            start: SECOND,
            measure_from: 2 * SECOND,
            end: 5 * SECOND,
            interval: per_second.map(|rate| SECOND as f64 / rate),
            random: None,
            remaining: u64::MAX,
            taken: 0,
        }
    }

    #[test]
    fn closed_loop_requests_are_due_immediately() {
        let mut pace = LoadPacingSchedule { remaining: 2, ..test_schedule(None) };
        assert_eq!(pace.take_due(SECOND), Some(SECOND), "the warm-up is not counted");
        let times = [2 * SECOND, 3 * SECOND, 4 * SECOND];
        assert_eq!(times.map(|now| pace.take_due(now)), [Some(times[0]), Some(times[1]), None]);
        assert!(pace.is_finished(4 * SECOND));
        assert_eq!(LoadPacingSchedule { remaining: 9, ..pace }.take_due(5 * SECOND), None, "the time is over");
    }

    /// One client, a server that takes a millisecond, and stands still for a second.
    #[test]
    fn server_stall_shows_in_tail_latency() {
        let (mut pace, mut tally) = (test_schedule(Some(500.0)), LoadTally::new());
        let mut now = SECOND;
        while !pace.is_finished(now) {
            now = now.max(pace.next_due(now));
            let due = pace.take_due(now).expect("one is due");
            let stalls = (3 * SECOND..3 * SECOND + 2 * MILLISECOND).contains(&now);
            now += if stalls { SECOND } else { MILLISECOND };
            if pace.measure_from <= due {
                tally.record_success(true, now - due, now);
            }
        }
        // All that were due are there. Those of the second in which it stood still had to wait, and those of
        // the next one behind them.
        assert_eq!(tally.success_count(), 1_500);
        let ms = |quantile| tally.writes.value_at_quantile(quantile) / MILLISECOND;
        assert_eq!(ms(0.3), 1);
        assert!((490..=510).contains(&ms(2.0 / 3.0)), "{}", ms(2.0 / 3.0));
        assert!((990..=1_001).contains(&ms(0.999)), "{}", ms(0.999));
    }

    #[test]
    fn bench_pacer_counts_due_requests_that_were_never_sent() {
        let mut pace = test_schedule(Some(1_000.0));
        (0..2_500).for_each(|_| assert!(pace.take_due(4 * SECOND).is_some()));
        // Four seconds of requests, one of them warm-up; 2,500 were taken.
        assert_eq!(pace.overdue_count(9 * SECOND), 1_500);
        assert_eq!(LoadPacingSchedule { interval: None, ..pace }.overdue_count(4 * SECOND), 0);
    }

    #[test]
    fn random_pipelines_keep_the_rate_and_come_whole() {
        let mut pace = LoadPacingSchedule { random: Some(RandomArrivals::new(4)), ..test_schedule(Some(4_000.0)) };
        let overdue = pace.overdue_count(9 * SECOND);
        let due: Vec<_> = std::iter::from_fn(|| pace.take_due(9 * SECOND)).collect();
        assert_eq!(overdue, due.iter().filter(|due| 2 * SECOND <= **due).count() as u64);
        assert!((15_000..17_000).contains(&due.len()), "{}", due.len());
        assert!(due.chunks(4).all(|pipeline| pipeline == [pipeline[0]; 4]));
        // Of exponential gaps, 63 % are shorter than their mean.
        let short = due.windows(2).filter(|pair| (1..MILLISECOND).contains(&(pair[1] - pair[0]))).count();
        assert!((60..=66).contains(&(400 * short / due.len())), "{short}");
    }

    #[test]
    fn nothing_is_overdue_once_all_were_sent_at_any_rate() {
        for rate in 1..1_000 {
            let mut pace = test_schedule(Some(rate.into()));
            while pace.take_due(9 * SECOND).is_some() {}
            assert_eq!(pace.overdue_count(9 * SECOND), 0, "at {rate} a second");
        }
    }
}
