//! How many of a node's threads get work (decision 8). The same requests cost more on several threads than on one, which
//! has larger batches and wakes nobody. So threads are added only while one is nearly saturated, and only as long as the
//! machine has cores for them.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// How often the threads' times are read.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The share of a core from which a thread's requests queue noticeably.
const SATURATED_SHARE: f64 = 0.7;
/// A thread that sleeps more often than this has no queue, however busy it is: it waits for a few clients and their
/// quorums, which further threads would only delay.
const QUEUELESS_RUNS_PER_S: f64 = 10_000.0;
/// Fewer threads will do if each would then need less than this share of a core.
const IDLE_SHARE: f64 = 0.5;
/// Threads that wait for a core this long, per time that they run, have no cores to themselves.
const CROWDED_WAIT_RATIO: f64 = 0.15;
/// Spread over twice the threads, the same work takes about this many times the CPU time.
const SPREADING_COST: f64 = 1.15;
/// In how many samples in a row fewer threads must suffice.
const SHRINK_SAMPLES: u32 = 3;
/// For how many samples no threads are added after those added last found no cores.
const CROWDED_PAUSE_SAMPLES: u32 = 100;

/// About what it takes to wake a thread on an idle core.
const NEGLIGIBLE_WAIT: Duration = Duration::from_micros(30);

/// The kernel's scheduling statistics of one thread.
#[derive(Debug)]
pub(super) struct ThreadStatistics(File);

/// For how long a thread has run, and for how long it could have run but had no core.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ThreadTimes {
    running: Duration,
    waiting: Duration,
    /// How often it has been given a core.
    runs: u64,
}

/// The [`ThreadTimes`] between two samples, as shares of that interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct ThreadShares {
    running: f64,
    waiting: f64,
    runs_per_s: f64,
}

/// Decides on the number of active threads: a power of two, or all.
#[derive(Debug, Default)]
pub(super) struct ScalingPolicy {
    oversized_samples: u32,
    paused_samples: u32,
}

impl ThreadStatistics {
    pub(super) fn of_this_thread() -> io::Result<Self> {
        File::open("/proc/thread-self/schedstat").map(Self)
    }

    pub(super) fn read(&self) -> io::Result<ThreadTimes> {
        let mut line = [0; 64];
        let len = self.0.read_at(&mut line, 0)?;
        let line = String::from_utf8_lossy(&line[..len]);
        let mut numbers = line.split_whitespace().map_while(|number| number.parse().ok());
        match (numbers.next().map(Duration::from_nanos), numbers.next().map(Duration::from_nanos), numbers.next()) {
            // A kernel that keeps no statistics reports zeros.
            (Some(running), Some(waiting), Some(runs @ 1..)) => Ok(ThreadTimes { running, waiting, runs }),
            _ => Err(io::Error::other(format!("the kernel reports {line:?} as a thread's times"))),
        }
    }
}

impl ThreadTimes {
    pub(super) fn has_waited_since(self, before: Self) -> bool {
        before.waiting + NEGLIGIBLE_WAIT < self.waiting
    }

    pub(super) fn shares_since(self, before: Self, interval: Duration) -> ThreadShares {
        let share = |now: Duration, before| now.saturating_sub(before).div_duration_f64(interval);
        ThreadShares {
            running: share(self.running, before.running),
            waiting: share(self.waiting, before.waiting),
            runs_per_s: self.runs.saturating_sub(before.runs) as f64 / interval.as_secs_f64(),
        }
    }
}

impl ScalingPolicy {
    /// Returns how many of `count` threads are to be active, given a sample of those that are.
    pub(super) fn next_count(&mut self, active: &[ThreadShares], count: usize) -> usize {
        let running: f64 = active.iter().map(|it| it.running).sum();
        let is_crowded = CROWDED_WAIT_RATIO * running < active.iter().map(|it| it.waiting).sum();
        let is_saturated = active.iter().any(|it| SATURATED_SHARE < it.running && it.runs_per_s < QUEUELESS_RUNS_PER_S);
        self.paused_samples = self.paused_samples.saturating_sub(1);
        if is_saturated && !is_crowded && self.paused_samples == 0 {
            self.oversized_samples = 0;
            return count.min(2 * active.len());
        }
        let fewer = active.len().next_power_of_two() / 2;
        let is_idle = !is_saturated && running < IDLE_SHARE * fewer as f64;
        let lacks_cores = is_crowded && running < SPREADING_COST * fewer as f64;
        self.oversized_samples = if is_idle || lacks_cores { self.oversized_samples + 1 } else { 0 };
        if self.oversized_samples < SHRINK_SAMPLES {
            return active.len();
        }
        *self = Self { oversized_samples: 0, paused_samples: if is_idle { 0 } else { CROWDED_PAUSE_SAMPLES } };
        fewer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the active threads of 12 after each sample, under a load that would need `demand` cores on one thread.
    fn counts(
        policy: &mut ScalingPolicy,
        mut active: usize,
        demand: f64,
        free_cores: f64,
        samples: usize,
    ) -> Vec<usize> {
        let sample = |_| {
            let wanted = (demand * if active == 1 { 1.0 } else { SPREADING_COST } / active as f64).min(1.0);
            let running = wanted.min(free_cores / active as f64);
            active = policy
                .next_count(&vec![ThreadShares { running, waiting: wanted - running, runs_per_s: 500.0 }; active], 12);
            active
        };
        (0..samples).map(sample).collect()
    }

    #[test]
    fn threads_are_added_under_load_and_taken_back_after_it() {
        let policy = &mut ScalingPolicy::default();
        assert_eq!(counts(policy, 1, 0.6, 12.0, 5), [1; 5]);
        assert_eq!(counts(policy, 1, 1.5, 12.0, 6), [2, 4, 4, 4, 4, 4]);
        assert_eq!(counts(policy, 4, 20.0, 12.0, 3), [8, 12, 12]);
        assert_eq!(counts(policy, 12, 0.1, 12.0, 13), [12, 12, 8, 8, 8, 4, 4, 4, 2, 2, 2, 1, 1]);
    }

    #[test]
    fn no_steady_load_makes_the_count_flap() {
        for demand in (1..200).map(|step| f64::from(step) / 20.0) {
            let counts = counts(&mut ScalingPolicy::default(), 1, demand, 12.0, 50);
            assert!(counts.is_sorted(), "{demand}: {counts:?}");
        }
    }

    #[test]
    fn threads_without_cores_are_taken_back_and_seldom_tried_again() {
        let counts = counts(&mut ScalingPolicy::default(), 1, 3.0, 1.0, 1_000);
        assert_eq!(counts.iter().max(), Some(&2));
        assert_eq!(counts.iter().filter(|count| **count == 2).count(), 30);
    }

    #[test]
    fn a_thread_that_waits_for_cores_gets_no_company() {
        assert_eq!(counts(&mut ScalingPolicy::default(), 1, 3.0, 0.8, 20), [1; 20]);
    }

    #[test]
    fn a_thread_that_is_busy_with_a_lone_client_gets_no_company() {
        let sample = ThreadShares { running: 0.8, waiting: 0.0, runs_per_s: 25_000.0 };
        assert_eq!(ScalingPolicy::default().next_count(&[sample], 12), 1);
    }
}
