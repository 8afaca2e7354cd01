//! Request pacing, and polling for sockets and timers.
//!
//! In a closed loop a request is due as soon as its client is free. In an open loop requests are
//! due on a fixed schedule, and latency counts from the scheduled time even while all clients wait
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
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use crate::clock::{self, Nanos, SECOND};
use crate::units;

/// When requests of one thread are due.
#[derive(Clone, Debug)]
pub(crate) struct Pace {
    pub(crate) begins: Nanos,
    /// From when on requests count.
    pub(crate) measured: Nanos,
    /// No request is due from then on.
    pub(crate) ends: Nanos,
    /// In an open loop: the time from one request to the next.
    pub(crate) interval: Option<f64>,
    /// How many requests that count are still to be sent.
    pub(crate) left: u64,
    /// How many were taken.
    pub(crate) taken: u64,
}

impl Pace {
    /// Returns when the next request is due, which may have been long ago. In a closed loop that is now.
    pub(crate) fn due(&self, now: Nanos) -> Nanos {
        match self.interval {
            None => now,
            Some(interval) => self.begins + units::whole(interval * self.taken as f64),
        }
    }

    pub(crate) fn is_over(&self, now: Nanos) -> bool {
        self.left == 0 || self.ends <= self.due(now)
    }

    /// Takes the next request, if one is due. Returns since when.
    pub(crate) fn take(&mut self, now: Nanos) -> Option<Nanos> {
        let due = self.due(now);
        if now < due || self.is_over(now) {
            return None;
        }
        self.taken += 1;
        if self.measured <= due {
            self.left -= 1;
        }
        Some(due)
    }

    /// Returns how many requests that count were due before `now` and were not taken.
    pub(crate) fn unsent(&self, now: Nanos) -> u64 {
        let Some(interval) = self.interval else { return 0 };
        let due_before =
            |time: Nanos| units::whole((time.saturating_sub(self.begins) as f64 / interval).ceil());
        let due = due_before(now.min(self.ends));
        due.saturating_sub(self.taken.max(due_before(self.measured))).min(self.left)
    }
}

/// The timer's name among the connections.
pub(super) const TIMER: Token = Token(usize::MAX);

#[derive(Debug)]
pub(super) struct Poller {
    poll: Poll,
    /// The wait for events is counted in milliseconds, which is too coarse for requests that are due.
    timer: OwnedFd,
}

impl Poller {
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        let poll = Poll::new()?;
        poll.registry().register(&mut SourceFd(&timer.as_raw_fd()), TIMER, Interest::READABLE)?;
        Ok(Self { poll, timer })
    }

    pub(super) fn registry(&self) -> &Registry {
        self.poll.registry()
    }

    /// Waits for events until `latest`, or until `due` if that is before.
    pub(super) fn wait(
        &mut self,
        events: &mut Events,
        due: Option<Nanos>,
        latest: Nanos,
    ) -> io::Result<()> {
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
    use crate::tally::Tally;

    fn pace(per_second: Option<f64>) -> Pace {
        Pace {
            begins: SECOND,
            measured: 2 * SECOND,
            ends: 5 * SECOND,
            interval: per_second.map(|rate| SECOND as f64 / rate),
            left: u64::MAX,
            taken: 0,
        }
    }

    #[test]
    fn a_closed_loop_asks_as_soon_as_it_may() {
        let mut pace = Pace { left: 2, ..pace(None) };
        assert_eq!(pace.take(SECOND), Some(SECOND), "the warm-up is not counted");
        let times = [2 * SECOND, 3 * SECOND, 4 * SECOND];
        assert_eq!(times.map(|now| pace.take(now)), [Some(times[0]), Some(times[1]), None]);
        assert!(pace.is_over(4 * SECOND));
        assert_eq!(Pace { left: 9, ..pace }.take(5 * SECOND), None, "the time is over");
    }

    /// One client, a server that takes a millisecond, and stands still for a second.
    #[test]
    fn a_server_that_stalls_a_second_shows_in_the_tail() {
        let (mut pace, mut tally) = (pace(Some(500.0)), Tally::new());
        let mut now = SECOND;
        while !pace.is_over(now) {
            now = now.max(pace.due(now));
            let due = pace.take(now).expect("one is due");
            let stalls = (3 * SECOND..3 * SECOND + 2 * MILLISECOND).contains(&now);
            now += if stalls { SECOND } else { MILLISECOND };
            if pace.measured <= due {
                tally.answered(true, now - due, now);
            }
        }
        // All that were due are there. Those of the second in which it stood still had to wait, and those of
        // the next one behind them.
        assert_eq!(tally.right(), 1_500);
        let ms = |quantile| tally.writes.value_at_quantile(quantile) / MILLISECOND;
        assert_eq!(ms(0.3), 1);
        assert!((490..=510).contains(&ms(2.0 / 3.0)), "{}", ms(2.0 / 3.0));
        assert!((990..=1_001).contains(&ms(0.999)), "{}", ms(0.999));
    }

    #[test]
    fn requests_that_were_never_sent_are_counted() {
        let mut pace = pace(Some(1_000.0));
        (0..2_500).for_each(|_| assert!(pace.take(4 * SECOND).is_some()));
        // Four seconds of requests, one of them warm-up; 2,500 were taken.
        assert_eq!(pace.unsent(9 * SECOND), 1_500);
        assert_eq!(Pace { interval: None, ..pace }.unsent(4 * SECOND), 0);
    }
}
