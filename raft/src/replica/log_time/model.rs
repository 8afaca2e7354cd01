//! A model of one shard's time under bad clocks: decision 5's bound, over long histories.
//!
//! Voters' clocks are slightly off; some are *bad* and jump by hours. Voters are partitioned, rejoin, catch up and
//! restart. Leaders change. Connected voters exchange clocks and log time once a second, and immediately on rejoining.
//! A random client puts keys. After each stamp that a leader proposes:
//!
//! - a key that is gone lived for ttl / 1.05, and a key that is there has not outlived ttl / 0.95;
//! - the stamp is not below any that its leader has applied.
//!
//! The bound holds for leaders that have log time from a process that had it. Where no such process is reachable (a
//! whole majority restarted), the first stamp begins a new *line* of time; keys put before that, and before an older
//! line comes back and meets it, are not checked.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Maximum drift of the machines' monotonic clocks.
const DRIFT_PPM_MAX: i64 = 500;
/// Extra tolerance for a key's lifetime: a twentieth of the exchange interval on a leader change, and rounding to
/// milliseconds.
const SLACK_MS: f64 = 60.0;
const STEPS: usize = 3_000;

struct ClockSimVoter {
    clock: LogTimestampClock,
    samples: PeerClockSamples,
    boottime: Duration,
    drift_ppm: i64,
    wall_offset_ms: i64,
    is_partitioned: bool,
    /// How many of the log's stamps the voter has applied.
    applied: usize,
    next_report_at: Duration,
    /// The timeline that the voter's log time belongs to. 0: the voter has no log time.
    timeline: usize,
}

struct ClockSimKeyLifetime {
    put_at: Duration,
    ttl_ms: u64,
    deadline: LogTime,
}

#[derive(Default, Debug)]
struct ClockSimStats {
    stamps: usize,
    leaders: usize,
    restarts: usize,
    timelines: usize,
    expired: usize,
    /// The most by which a key expired earlier, or later, than the exact bound on its lifetime allows.
    early_ms: f64,
    late_ms: f64,
    /// The greatest distance between log time and true time.
    drift_ms: u64,
}

struct ClockSimulation {
    random: StdRng,
    now: Duration,
    voters: Vec<ClockSimVoter>,
    bad: usize,
    leader: usize,
    /// Each stamp, with its timeline.
    log: Vec<(LogTime, usize)>,
    keys: Vec<ClockSimKeyLifetime>,
    stats: ClockSimStats,
}

impl ClockSimulation {
    fn new(seed: u64, voters: usize, bad: usize) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let now = Duration::from_secs(1_000_000);
        let mut voter = || {
            let boottime = Duration::from_secs(random.random_range(0..1_000));
            ClockSimVoter {
                clock: LogTimestampClock::new(boottime),
                samples: PeerClockSamples::default(),
                boottime,
                drift_ppm: random.random_range(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX),
                wall_offset_ms: random.random_range(-50..=50),
                is_partitioned: false,
                applied: 0,
                next_report_at: now + Duration::from_millis(random.random_range(0..1_000)),
                timeline: 0,
            }
        };
        let voters = (0..voters).map(|_| voter()).collect();
        let (log, keys, stats) = (vec![], vec![], ClockSimStats::default());
        Self { random, now, voters, bad, leader: 0, log, keys, stats }
    }

    fn run(mut self) -> ClockSimStats {
        for _ in 0..STEPS {
            self.advance_time();
            self.inject_random_fault();
            self.exchange_clock_reports();
            if self.reaches_majority(self.leader) {
                self.run_leader_step();
            }
        }
        self.stats
    }

    fn advance_time(&mut self) {
        let steps_ms = [5, 20, 50, 100, 300, 1_000];
        let step = Duration::from_millis(steps_ms[self.random.random_range(0..steps_ms.len())]);
        self.now += step;
        for voter in &mut self.voters {
            let drift_ns = i64::try_from(step.as_micros()).unwrap() * voter.drift_ppm / 1_000;
            voter.boottime += step;
            voter.boottime =
                Duration::from_nanos(u64::try_from(voter.boottime.as_nanos()).unwrap().saturating_add_signed(drift_ns));
        }
    }

    /// Lets a clock jump, a voter vanish or come back, a process restart, or the leader change.
    fn inject_random_fault(&mut self) {
        let any = self.random.random_range(0..self.voters.len());
        match self.random.random_range(0..200) {
            0 if 0 < self.bad => {
                let hour_ms = 3_600_000;
                let offsets = [-28 * hour_ms, -hour_ms, 0, hour_ms, 28 * hour_ms];
                let bad = self.random.random_range(0..self.bad);
                self.voters[bad].wall_offset_ms = offsets[self.random.random_range(0..5)];
            }
            1 => self.voters[any].is_partitioned = true,
            2..=4 => self.reconnect_voter(any),
            5 => {
                let boottime = self.voters[any].boottime;
                self.voters[any].clock = LogTimestampClock::new(boottime);
                self.voters[any].samples = PeerClockSamples::default();
                self.voters[any].timeline = 0;
                self.stats.restarts += 1;
                // It replays its log; nobody elects it while it is behind.
                self.voters[any].applied = 0;
                self.catch_up_voter(any);
            }
            6 | 7 if self.reaches_majority(any) => {
                self.stats.leaders += usize::from(self.leader != any);
                self.leader = any;
            }
            _ => {}
        }
    }

    fn reconnect_voter(&mut self, one: usize) {
        if self.voters[one].is_partitioned {
            self.voters[one].is_partitioned = false;
            // Catching up first is the harder order: late stamps come before a fresh time.
            self.catch_up_voter(one);
            for other in 0..self.voters.len() {
                self.send_clock_report(other, one);
                self.send_clock_report(one, other);
            }
        }
    }

    fn catch_up_voter(&mut self, one: usize) {
        let voter = &mut self.voters[one];
        for (stamp, line) in &self.log[voter.applied..] {
            let before = voter.clock.last;
            voter.clock.observe_applied(*stamp, voter.boottime);
            if voter.timeline != 0 && before != voter.clock.last {
                voter.timeline = *line;
            }
        }
        voter.applied = self.log.len();
    }

    fn reaches_majority(&self, one: usize) -> bool {
        let there = self.voters.iter().filter(|voter| !voter.is_partitioned).count();
        !self.voters[one].is_partitioned && self.voters.len() / 2 < there
    }

    fn exchange_clock_reports(&mut self) {
        for from in 0..self.voters.len() {
            if self.voters[from].next_report_at <= self.now {
                self.voters[from].next_report_at += Duration::from_secs(1);
                (0..self.voters.len()).for_each(|to| self.send_clock_report(from, to));
            }
        }
    }

    fn send_clock_report(&mut self, from: usize, to: usize) {
        if from == to || self.voters[from].is_partitioned || self.voters[to].is_partitioned {
            return;
        }
        let wall_ms = self.wall_ms(from);
        let boottime = self.voters[from].boottime;
        let log_time = self.voters[from].clock.advance_and_read_log_time(boottime);
        let voter = &mut self.voters[to];
        voter.samples.observe(voter_node_id(from), wall_ms, voter.boottime);
        let Some(log_time) = log_time else { return };
        let before = voter.clock.last;
        voter.clock.observe_received(log_time, voter.boottime);
        let (here, there) = (self.voters[to].timeline, self.voters[from].timeline);
        if here == 0 {
            self.voters[to].timeline = there;
        } else if here != there && before != self.voters[to].clock.last {
            self.voters[to].timeline = there;
            self.keys.clear();
        }
    }

    fn wall_ms(&self, one: usize) -> u64 {
        to_log_time(self.now).0.saturating_add_signed(self.voters[one].wall_offset_ms)
    }

    /// Lets the leader compute an entry's timestamp, and mostly propose it, with a key to put.
    fn run_leader_step(&mut self) {
        let set: Vec<_> = (0..self.voters.len()).map(voter_node_id).collect();
        let wall_ms = self.wall_ms(self.leader);
        let voter = &mut self.voters[self.leader];
        let median = voter.samples.lower_median(&[set], voter_node_id(self.leader), wall_ms, voter.boottime);
        let Some(stamp) = voter.clock.next_stamp(voter.boottime, median) else { return };
        if voter.timeline == 0 {
            self.stats.timelines += 1;
            voter.timeline = self.stats.timelines;
            self.keys.clear();
        }
        assert!(self.log.last().is_none_or(|(last, _)| *last <= stamp), "time goes back to {stamp}");
        self.stats.drift_ms = self.stats.drift_ms.max(to_log_time(self.now).0.abs_diff(stamp.0));
        if self.random.random_range(0..4) != 0 {
            self.append_stamp_and_check_ttls(stamp);
        }
    }

    fn append_stamp_and_check_ttls(&mut self, stamp: LogTime) {
        self.stats.stamps += 1;
        self.log.push((stamp, self.voters[self.leader].timeline));
        for one in 0..self.voters.len() {
            if !self.voters[one].is_partitioned {
                self.catch_up_voter(one);
            }
        }
        self.check_key_lifetimes(stamp);
        if self.random.random_range(0..3) == 0 {
            let ttl_ms = [200, 1_000, 10_000, 60_000][self.random.random_range(0..4)];
            let deadline = LogTime(stamp.0 + ttl_ms);
            self.keys.push(ClockSimKeyLifetime { put_at: self.now, ttl_ms, deadline });
        }
    }

    /// Checks that each key lives between ttl / 1.05 and ttl / 0.95, allowing for oscillator drift.
    fn check_key_lifetimes(&mut self, stamp: LogTime) {
        let drift = 2e-6 * DRIFT_PPM_MAX as f64;
        let Self { keys, now, stats, .. } = self;
        keys.retain(|key| {
            let lived_ms = (*now - key.put_at).as_secs_f64() * 1_000.0;
            let ttl_ms = key.ttl_ms as f64;
            let expired = key.deadline <= stamp;
            if expired {
                stats.expired += 1;
                stats.early_ms = stats.early_ms.max(ttl_ms - lived_ms * (1.05 + drift));
            } else {
                stats.late_ms = stats.late_ms.max(lived_ms * (0.95 - drift) - ttl_ms);
            }
            !expired
        });
    }
}

fn voter_node_id(voter: usize) -> NodeId {
    NodeId(u32::try_from(voter).unwrap() + 1)
}

/// Runs 40 simulations with `bad` bad clocks among `voters`.
#[track_caller]
fn run_clock_model(voters: usize, bad: usize) {
    let mut all = ClockSimStats::default();
    for seed in 0..40 {
        let tally = ClockSimulation::new(seed, voters, bad).run();
        assert!(tally.early_ms <= SLACK_MS, "seed {seed}: a key died too early: {tally:?}");
        assert!(tally.late_ms <= SLACK_MS, "seed {seed}: a key lived too long: {tally:?}");
        if bad == 0 {
            assert!(tally.drift_ms <= 500, "seed {seed}: good clocks went astray: {tally:?}");
        }
        all.stamps += tally.stamps;
        all.expired += tally.expired;
        all.leaders += tally.leaders;
        all.restarts += tally.restarts;
        all.timelines += tally.timelines;
        all.early_ms = all.early_ms.max(tally.early_ms);
        all.late_ms = all.late_ms.max(tally.late_ms);
        all.drift_ms = all.drift_ms.max(tally.drift_ms);
    }
    println!("{voters} voters, {bad} bad: {all:?}");
    assert!(1_000 < all.expired, "too little happened: {all:?}");
    assert!(voters == 1 || 100 < all.leaders, "too little happened: {all:?}");
    assert!(100 < all.restarts, "too little happened: {all:?}");
}

#[test]
fn ttl_bounds_hold_with_one_voter() {
    run_clock_model(1, 0);
    run_clock_model(1, 1);
}

#[test]
fn ttl_bounds_hold_with_two_voters() {
    run_clock_model(2, 0);
    run_clock_model(2, 1);
    run_clock_model(2, 2);
}

#[test]
fn ttl_bounds_hold_with_three_voters() {
    run_clock_model(3, 0);
    run_clock_model(3, 1);
    run_clock_model(3, 2);
    run_clock_model(3, 3);
}

#[test]
fn ttl_bounds_hold_with_five_voters() {
    run_clock_model(5, 0);
    run_clock_model(5, 1);
    run_clock_model(5, 2);
    run_clock_model(5, 5);
}
