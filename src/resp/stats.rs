//! Call counts and latencies per command: `SLOWLOG`, `LATENCY`, and parts of `INFO`.

use std::collections::VecDeque;
use std::fmt::Write;
use std::time::Duration;

use bytes::Bytes;
use steadfast_state::commands::args::integer;
use steadfast_state::commands::{OPERATIONS, Operation};
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::failure::Failure;

use super::clients::Client;
use super::reply::{count, map, text};

/// Default slow log length, and how much of each command is kept.
const SLOW_MAX: usize = 128;
const SLOW_WORDS_MAX: usize = 32;
const SLOW_WORD_BYTES_MAX: usize = 128;
/// Largest configurable slow log length.
const SLOW_MAX_MAX: i64 = 10_000;
/// Samples kept for `LATENCY HISTORY`.
const SPIKES_MAX: usize = 160;
/// The only event of `LATENCY`.
const EVENT: &str = "command";
/// Latency buckets, by the next power of two in microseconds; the last covers 35 minutes and more.
const BUCKETS: usize = 32;

#[derive(Debug)]
pub(super) struct Stats {
    /// Indexed by operation number, from 1.
    commands: Vec<Counted>,
    /// Commands that connections answer themselves.
    own: u64,
    hits: u64,
    misses: u64,
    failures: u64,
    slow: VecDeque<Slow>,
    slow_count: i64,
    /// The latest latency spikes, with time and duration: one per second.
    spikes: VecDeque<(u64, Duration)>,
    longest: Duration,
    settings: Settings,
}

/// What `CONFIG SET` may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    /// The slow log threshold in microseconds; -1: off.
    pub(super) slow_us: i64,
    /// The slow log length.
    pub(super) slow_max: i64,
    /// The latency spike threshold in milliseconds; 0: off.
    pub(super) late_ms: i64,
}

#[derive(Clone, Debug, Default)]
struct Counted {
    calls: u64,
    took: Duration,
    buckets: [u32; BUCKETS],
}

#[derive(Debug)]
struct Slow {
    number: i64,
    at_ms: u64,
    took: Duration,
    words: Vec<Bytes>,
    address: String,
    name: Bytes,
}

impl Default for Stats {
    fn default() -> Self {
        Self {
            commands: vec![Counted::default(); OPERATIONS.len() + 1],
            own: 0,
            hits: 0,
            misses: 0,
            failures: 0,
            slow: VecDeque::new(),
            slow_count: 0,
            spikes: VecDeque::new(),
            longest: Duration::ZERO,
            settings: Settings { slow_us: 10_000, slow_max: 128, late_ms: 100 },
        }
    }
}

impl Settings {
    /// Changes the named setting, if it is one of these and the value is valid.
    pub(super) fn set(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        let value: i64 = str::from_utf8(value).ok()?.parse().ok()?;
        let (setting, allowed) = match name.to_ascii_lowercase().as_slice() {
            b"slowlog-log-slower-than" => (&mut self.slow_us, -1..=i64::MAX),
            b"slowlog-max-len" => (&mut self.slow_max, 0..=SLOW_MAX_MAX),
            b"latency-monitor-threshold" => (&mut self.late_ms, 0..=i64::MAX),
            _ => return None,
        };
        allowed.contains(&value).then(|| *setting = value)
    }
}

impl Stats {
    /// Records the duration of a batch of calls, including waiting.
    pub(super) fn took(&mut self, calls: &[Call], client: &Client, at_ms: u64, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = (u64::BITS - us.saturating_sub(1).leading_zeros()) as usize;
        for call in calls {
            let counted = &mut self.commands[usize::from(call.operation)];
            counted.calls += 1;
            counted.took += took;
            counted.buckets[bucket.min(BUCKETS - 1)] += 1;
        }
        let Settings { slow_us, late_ms, .. } = self.settings;
        if u64::try_from(slow_us).is_ok_and(|least| least <= us) {
            // These only waited, and one pipeline of them would fill the log. A threshold of 0 asks for all.
            let is_quick = |call: &Call| {
                Operation::numbered(call.operation)
                    .is_some_and(|it| matches!(it.name, "GET" | "SET"))
            };
            let runs =
                calls.chunk_by(|a, b| a.operation == b.operation && is_quick(a) && 0 < slow_us);
            runs.take(SLOW_MAX).for_each(|run| self.note_slow(&run[0], client, at_ms, took));
        }
        if 0 < late_ms && late_ms.unsigned_abs() <= us / 1_000 {
            self.note_late(at_ms / 1_000, took);
        }
    }

    /// Counts a command that a connection answered itself.
    pub(super) fn answered(&mut self) {
        self.own += 1;
    }

    /// Counts a call's hits and misses.
    pub(super) fn found(&mut self, call: &Call, output: &Output) {
        match output {
            Output::Failed(_) | Output::Error(_) => self.failures += 1,
            _ if call.writes() => {}
            Output::Bytes(_) => self.hits += 1,
            Output::Nil => self.misses += 1,
            Output::List(list) => list.iter().for_each(|output| self.found(call, output)),
            Output::Publishing(answer, _) => self.found(call, answer),
            Output::Done
            | Output::Integer(_)
            | Output::Number(_)
            | Output::Status(_)
            | Output::Set(_)
            | Output::Pairs(_)
            | Output::Named(_)
            | Output::Map(_) => {}
        }
    }

    pub(super) fn settings(&mut self) -> &mut Settings {
        &mut self.settings
    }

    pub(super) fn reset(&mut self) {
        self.commands.fill(Counted::default());
        (self.own, self.hits, self.misses, self.failures) = (0, 0, 0, 0);
    }

    fn note_slow(&mut self, call: &Call, client: &Client, at_ms: u64, took: Duration) {
        let name = Operation::numbered(call.operation).map(|operation| operation.name);
        let words = call.words.iter().take(SLOW_WORDS_MAX).map(|word| {
            // A slice would pin the whole read buffer.
            Bytes::copy_from_slice(&word[..word.len().min(SLOW_WORD_BYTES_MAX)])
        });
        let words = name.map(Bytes::from).into_iter().chain(words).collect();
        let (number, address) = (self.slow_count, client.address().to_string());
        let name = client.named().name.clone();
        self.slow.push_front(Slow { number, at_ms, took, words, address, name });
        self.slow.truncate(usize::try_from(self.settings.slow_max).unwrap_or(SLOW_MAX));
        self.slow_count += 1;
    }

    fn note_late(&mut self, at: u64, took: Duration) {
        self.longest = self.longest.max(took);
        match self.spikes.back_mut().filter(|(last, _)| *last == at) {
            Some((_, longest)) => *longest = took.max(*longest),
            None => self.spikes.push_back((at, took)),
        }
        if SPIKES_MAX < self.spikes.len() {
            self.spikes.pop_front();
        }
    }

    /// Returns the latest slow commands: 10, or as many as asked for.
    pub(super) fn slow_log(&self, count: Option<&Bytes>) -> Result<Output, Failure> {
        let count = count.map_or(Some(10), |count| integer(count)).filter(|count| -1 <= *count);
        let count = count.ok_or("count should be greater than or equal to -1")?;
        let latest = self.slow.iter().take(usize::try_from(count).unwrap_or(usize::MAX));
        Ok(Output::List(latest.map(Slow::shown).collect()))
    }

    pub(super) fn slow_log_len(&self) -> usize {
        self.slow.len()
    }

    pub(super) fn reset_slow_log(&mut self) -> Output {
        self.slow.clear();
        Output::Done
    }

    pub(super) fn latest_spike(&self) -> Output {
        let longest = count(self.longest.as_millis());
        let latest = self.spikes.back().map(|(at, took)| {
            Output::List(vec![text(EVENT), count(*at), count(took.as_millis()), longest])
        });
        Output::List(latest.into_iter().collect())
    }

    pub(super) fn spikes(&self, event: &Bytes) -> Output {
        let spikes = self.spikes.iter().filter(|_| is_event(event));
        let shown =
            spikes.map(|(at, took)| Output::List(vec![count(*at), count(took.as_millis())]));
        Output::List(shown.collect())
    }

    /// Returns how many of these events, or of all, had spikes.
    pub(super) fn reset_spikes(&mut self, events: &[Bytes]) -> Output {
        let resets = (events.is_empty() || events.iter().any(is_event)) && !self.spikes.is_empty();
        if resets {
            self.spikes.clear();
            self.longest = Duration::ZERO;
        }
        Output::Integer(resets.into())
    }

    /// Returns the commands that were called, with their client-facing names.
    fn asked(&self) -> impl Iterator<Item = (String, &Counted)> {
        let counted = OPERATIONS.iter().zip(&self.commands[1..]);
        let counted = counted.filter(|(_, counted)| 0 < counted.calls);
        counted.map(|(operation, counted)| (operation.name.to_ascii_lowercase(), counted))
    }

    pub(super) fn histograms(&self, names: &[Bytes]) -> Output {
        let is_meant = |asked: &str| {
            names.is_empty() || names.iter().any(|it| it.eq_ignore_ascii_case(asked.as_bytes()))
        };
        let of = |(name, counted): (String, &Counted)| {
            let upto = counted.upto().map(|(us, calls)| (count(us), count(calls)));
            let shown =
                [("calls", count(counted.calls)), ("histogram_usec", Output::Map(upto.collect()))];
            (text(&name), map(shown))
        };
        Output::Map(self.asked().filter(|(name, _)| is_meant(name)).map(of).collect())
    }

    /// Draws a line for each recent spike.
    pub(super) fn graph(&self, event: &Bytes) -> Result<Output, Failure> {
        if !is_event(event) || self.spikes.is_empty() {
            return Err(format!("No samples available for event '{}'", event.escape_ascii()).into());
        }
        let width = |took: Duration| 40 * took.as_millis() / self.longest.as_millis().max(1);
        let mut lines = String::new();
        for (at, took) in self.spikes.iter().rev().take(20) {
            let bar = "#".repeat(usize::try_from(width(*took)).unwrap_or(40).max(1));
            writeln!(lines, "{at} {:>7} ms {bar}", took.as_millis()).expect("a text takes all");
        }
        Ok(text(&lines))
    }

    pub(super) fn diagnosis(&self) -> String {
        let late_ms = self.settings.late_ms;
        let (Some((first, _)), Some((last, took))) = (self.spikes.front(), self.spikes.back())
        else {
            return match late_ms {
                0 => "Late commands are not noted: CONFIG SET latency-monitor-threshold says from \
                      how many milliseconds on they are.\n"
                    .to_owned(),
                ms => format!("No command took {ms} ms or more.\n"),
            };
        };
        format!(
            "In {} seconds from {first} to {last} commands took {late_ms} ms or more: {} ms at most, and {} ms the \
             last time. SLOWLOG GET has the commands. Each write waits for the disks of two nodes; /metrics says of \
             the log and of each shard how long that takes.\n",
            self.spikes.len(),
            self.longest.as_millis(),
            took.as_millis(),
        )
    }

    /// Writes the `INFO` section with request totals.
    pub(super) fn write_stats(&self, out: &mut String) {
        let commands = self.own + self.commands.iter().map(|it| it.calls).sum::<u64>();
        let Self { hits, misses, failures, .. } = self;
        write!(
            out,
            "total_commands_processed:{commands}\r\nkeyspace_hits:{hits}\r\nkeyspace_misses:{misses}\r\n\
             total_error_replies:{failures}\r\n"
        )
        .expect("a text takes all");
    }

    /// Writes the `INFO` section with each command's time.
    pub(super) fn write_commands(&self, out: &mut String) {
        for (name, Counted { calls, took, .. }) in self.asked() {
            let us = took.as_micros();
            #[expect(clippy::cast_precision_loss, reason = "it is shown with two digits")]
            let each = us as f64 / *calls as f64;
            write!(
                out,
                "cmdstat_{name}:calls={calls},usec={us},usec_per_call={each:.2},rejected_calls=0,\
                 failed_calls=0\r\n"
            )
            .expect("a text takes all");
        }
    }

    /// Writes the `INFO` section with each command's latency percentiles.
    pub(super) fn write_latencies(&self, out: &mut String) {
        for (name, counted) in self.asked() {
            let [half, most, nearly_all] = [500, 990, 999].map(|part| counted.within(part));
            write!(
                out,
                "latency_percentiles_usec_{name}:p50={half},p99={most},p99.9={nearly_all}\r\n"
            )
            .expect("a text takes all");
        }
    }
}

impl Counted {
    /// Returns microseconds, ascending, and how many calls took that long or less.
    fn upto(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut calls = 0;
        let buckets = self.buckets.iter().enumerate().filter(|(_, count)| 0 < **count);
        buckets.map(move |(bucket, count)| {
            calls += u64::from(*count);
            (1 << bucket, calls)
        })
    }

    /// Returns the latency in microseconds at this quantile, given in thousandths.
    fn within(&self, thousandths: u64) -> u64 {
        let enough = |(_, calls): &(u64, u64)| self.calls * thousandths <= calls * 1_000;
        self.upto().find(enough).map_or(0, |(us, _)| us)
    }
}

impl Slow {
    fn shown(&self) -> Output {
        Output::List(vec![
            Output::Integer(self.number),
            count(self.at_ms / 1_000),
            count(self.took.as_micros()),
            Output::List(self.words.iter().cloned().map(Output::Bytes).collect()),
            text(&self.address),
            Output::Bytes(self.name.clone()),
        ])
    }
}

fn is_event(name: &Bytes) -> bool {
    name.eq_ignore_ascii_case(EVENT.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::clients::Clients;
    use super::*;

    fn client() -> Arc<Client> {
        Clients::default().enter(([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], 2).into())
    }

    fn call(name: &'static str) -> Call {
        let (operation, _) = Operation::named(name.as_bytes()).expect("it is listed");
        Call { operation, words: vec![Bytes::from_static(b"k")] }
    }

    fn shown(reply: &Output) -> String {
        let mut answers = super::super::reply::Answers::default();
        answers.put(reply, super::super::reply::Protocol::Resp2);
        answers.text()
    }

    #[tokio::test]
    async fn late_commands_are_remembered_by_the_second() {
        let (mut stats, client) = (Stats::default(), client());
        for (at_ms, took_ms) in [(5_000, 99), (6_000, 100), (6_900, 300), (8_000, 200)] {
            stats.took(&[call("GET")], &client, at_ms, Duration::from_millis(took_ms));
        }
        assert_eq!(shown(&stats.latest_spike()), "*1 *4 $7 command :8 :200 :300");
        assert_eq!(shown(&stats.spikes(&EVENT.into())), "*2 *2 :6 :300 *2 :8 :200");
        assert!(
            shown(&stats.graph(&EVENT.into()).unwrap_or_else(Output::from))
                .contains("8 200 ms ####")
        );
        assert!(stats.diagnosis().contains("300 ms at most, and 200 ms"));
        assert_eq!(shown(&stats.reset_spikes(&["fork".into()])), ":0");
        assert_eq!(shown(&stats.reset_spikes(&[])), ":1");
        assert_eq!(shown(&stats.latest_spike()), "*0");
        assert_eq!(
            shown(&stats.graph(&EVENT.into()).unwrap_or_else(Output::from)),
            "-ERR No samples available for event 'command'"
        );
    }

    #[tokio::test]
    async fn commands_are_counted_by_how_long_they_took() {
        let (mut stats, client) = (Stats::default(), client());
        for us in [0, 1, 2, 3, 4, 5, u64::MAX] {
            stats.took(&[call("GET"), call("SET")], &client, 0, Duration::from_micros(us));
        }
        let histogram = shown(&stats.histograms(&["get".into(), "x".into()]));
        let expected = "*2 $3 get *4 $5 calls :7 $14 histogram_usec \
                        *10 :1 :2 :2 :3 :4 :5 :8 :6 :2147483648 :7";
        assert_eq!(histogram, expected);
        let mut info = String::new();
        stats.write_latencies(&mut info);
        assert!(info.starts_with("latency_percentiles_usec_get:p50=4,p99=2147483648,"), "{info}");
    }

    #[tokio::test]
    async fn only_gets_and_sets_of_a_slow_pipeline_are_logged_once() {
        let (mut stats, client) = (Stats::default(), client());
        let calls = ["GET", "GET", "SUNION", "SUNION", "GET"].map(call);
        stats.took(&calls, &client, 0, Duration::from_secs(1));
        let names: Vec<_> = stats.slow.iter().map(|slow| slow.words[0].clone()).collect();
        assert_eq!(names, ["GET", "SUNION", "SUNION", "GET"]);
        assert_eq!(stats.settings().set(b"slowlog-log-slower-than", b"0"), Some(()));
        stats.took(&calls, &client, 0, Duration::ZERO);
        assert_eq!(stats.slow.len(), 4 + 5);
    }

    #[tokio::test]
    async fn what_is_slow_can_be_set() {
        let (mut stats, client) = (Stats::default(), client());
        let slow = |stats: &mut Stats, us| {
            stats.took(&[call("GET")], &client, 0, Duration::from_micros(us));
            stats.slow.len()
        };
        assert_eq!((slow(&mut stats, 9_999), slow(&mut stats, 10_000)), (0, 1));
        assert_eq!(stats.settings().set(b"slowlog-log-slower-than", b"0"), Some(()));
        assert_eq!(stats.settings().set(b"SLOWLOG-MAX-LEN", b"2"), Some(()));
        assert_eq!((slow(&mut stats, 0), slow(&mut stats, 0)), (2, 2));
        assert_eq!(stats.settings().set(b"slowlog-log-slower-than", b"-1"), Some(()));
        assert_eq!(stats.reset_slow_log(), Output::Done);
        assert_eq!(slow(&mut stats, 1 << 40), 0);
        for (name, value) in [("slowlog-max-len", "-1"), ("slowlog-max-len", "x"), ("save", "1")] {
            assert_eq!(stats.settings().set(name.as_bytes(), value.as_bytes()), None);
        }
    }
}
