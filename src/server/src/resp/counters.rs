//! Call counts and latencies per command, for `INFO`, `LATENCY HISTOGRAM` and metrics.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use steadfast_service::latency::LatencyHistogram;
use steadfast_state::commands::{CommandSpec, OPERATIONS};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::Failure;
use steadfast_state::keyspace::lookups::HitCounts;

use super::reply::{count_reply, map_reply, text_reply};

/// Most error codes that are counted apart, and the most bytes of such a code.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 32;

/// Counters for each thread, so that commands on different threads share no lock.
#[derive(Debug)]
pub(crate) struct PerThreadCounters(Box<[Mutex<CommandCounters>]>);

#[derive(Debug)]
pub(crate) struct CommandCounters {
    /// Indexed by operation number, from 1.
    commands: Vec<CommandLatencyStats>,
    /// Commands handled by the connection itself, by name.
    connection_commands: BTreeMap<&'static str, CommandLatencyStats>,
    /// The outcomes of memcached requests, by their names in `stats`.
    pub(crate) outcomes: BTreeMap<&'static str, u64>,
    pub(super) failures: u64,
    /// The failures, by error code.
    pub(super) failures_by_code: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default)]
struct CommandLatencyStats {
    calls: u64,
    /// Calls that ran and returned an error.
    failed: u64,
    /// Calls that were refused before they ran, which `calls` leaves out.
    rejected: u64,
    /// Calls that scripts made, which `calls` leaves out too. Their time is part of their script's.
    in_scripts: u64,
    latency: LatencyHistogram,
}

impl PerThreadCounters {
    pub(super) fn new(threads: usize) -> Self {
        Self((0..threads).map(|_| Mutex::default()).collect())
    }

    pub(crate) fn of_this_thread(&self) -> MutexGuard<'_, CommandCounters> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static THREAD: usize = THREADS.fetch_add(1, Relaxed));
        self.0[THREAD.with(|thread| *thread) % self.0.len()].lock()
    }

    pub(crate) fn sum(&self) -> CommandCounters {
        let mut sum = CommandCounters::default();
        self.0.iter().for_each(|counters| sum.add(&counters.lock()));
        sum
    }

    pub(super) fn total_calls(&self) -> u64 {
        self.0.iter().map(|counters| counters.lock().total_calls()).sum()
    }

    pub(crate) fn reset(&self) {
        self.0.iter().for_each(|counters| *counters.lock() = CommandCounters::default());
    }
}

impl Default for CommandCounters {
    fn default() -> Self {
        Self {
            commands: vec![CommandLatencyStats::default(); OPERATIONS.len() + 1],
            connection_commands: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            failures: 0,
            failures_by_code: BTreeMap::new(),
        }
    }
}

impl CommandCounters {
    pub(super) fn add(&mut self, other: &Self) {
        self.commands.iter_mut().zip(&other.commands).for_each(|(sum, counted)| sum.add(counted));
        for (name, counted) in &other.connection_commands {
            self.connection_commands.entry(name).or_default().add(counted);
        }
        for (code, count) in &other.failures_by_code {
            *self.failures_by_code.entry(code.clone()).or_default() += count;
        }
        for (name, count) in &other.outcomes {
            *self.outcomes.entry(name).or_default() += count;
        }
        self.failures += other.failures;
    }

    /// Counts a batch of calls, whose duration includes waiting. Reads that did not fit have no reply yet.
    pub(super) fn count_batch(&mut self, calls: &[RedisCall], outputs: &[RedisReply], took: Duration) {
        calls.iter().for_each(|call| self.commands[usize::from(call.operation)].record(took));
        calls.iter().zip(outputs).for_each(|(call, output)| self.count_if_failed(call, output));
    }

    /// Counts a command that a connection has answered, or an operation that it has queued for a transaction.
    pub(super) fn count_connection_command(&mut self, name: &'static str, took: Duration, reply: &RedisReply) {
        let counted = self.stats_of(name);
        counted.record(took);
        if let Some(failure) = reply.failure() {
            counted.failed += 1;
            self.count_failure(failure);
        }
    }

    /// Counts the commands that a script has run.
    pub(super) fn count_script_calls(&mut self, counts: impl Iterator<Item = (&'static str, u32)>) {
        for (name, count) in counts {
            self.stats_of(name).in_scripts += u64::from(count);
        }
    }

    fn stats_of(&mut self, name: &'static str) -> &mut CommandLatencyStats {
        match CommandSpec::by_name(name.as_bytes()) {
            Some((number, _)) => &mut self.commands[usize::from(number)],
            None => self.connection_commands.entry(name).or_default(),
        }
    }

    /// Counts a command that was refused before it ran.
    pub(crate) fn count_rejection(&mut self, name: &[u8], why: &Failure) {
        self.count_failure(why);
        if let Some((number, _)) = CommandSpec::by_name(name) {
            self.commands[usize::from(number)].rejected += 1;
        }
    }

    fn count_failure(&mut self, failure: &Failure) {
        let prefix = failure.kind().prefix();
        self.count_error(if prefix.is_empty() { failure.message() } else { prefix });
    }

    /// Counts an error reply, whose first word is its code. Scripts can invent any number of codes.
    fn count_error(&mut self, text: &str) {
        self.failures += 1;
        let code = text.split(' ').next().unwrap_or_default();
        let is_plain =
            code.len() <= ERROR_CODE_BYTES_MAX && code.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_');
        if let Some(count) = self.failures_by_code.get_mut(code) {
            *count += 1;
        } else if is_plain && self.failures_by_code.len() < ERROR_CODES_MAX {
            self.failures_by_code.insert(code.to_owned(), 1);
        }
    }

    fn count_if_failed(&mut self, call: &RedisCall, mut output: &RedisReply) {
        while let RedisReply::WithMessages(reply, _)
        | RedisReply::WithReads(reply, _)
        | RedisReply::WithCalls(reply, _) = output
        {
            output = reply;
        }
        if let RedisReply::Failed(failure) = output {
            self.count_failure(failure);
        } else if let RedisReply::Error(text) = output {
            self.count_error(text);
        } else {
            return;
        }
        self.commands[usize::from(call.operation)].failed += 1;
    }

    /// Returns the commands that clients or their scripts have called, with their client-facing names.
    fn used_commands(&self) -> impl Iterator<Item = (String, &CommandLatencyStats)> {
        let operations = OPERATIONS.iter().map(|it| &it.name).zip(&self.commands[1..]);
        let counted =
            operations.chain(&self.connection_commands).filter(|(_, it)| 0 < it.calls + it.rejected + it.in_scripts);
        counted.map(|(name, counted)| (name.to_ascii_lowercase(), counted))
    }

    /// Returns those that clients have sent.
    fn called_commands(&self) -> impl Iterator<Item = (String, &CommandLatencyStats)> {
        self.used_commands().filter(|(_, it)| 0 < it.calls + it.rejected)
    }

    pub(crate) fn calls_by_name(&self) -> impl Iterator<Item = (String, u64)> {
        self.called_commands().map(|(name, counted)| (name, counted.calls + counted.rejected))
    }

    /// Returns the latency of commands on data. Other commands take no time, or wait for something on purpose.
    pub(super) fn data_latency(&self) -> LatencyHistogram {
        let mut sum = LatencyHistogram::default();
        self.commands.iter().chain(self.connection_commands.get("EXEC")).for_each(|it| sum.add(&it.latency));
        sum
    }

    pub(super) fn latency_histogram(&self, names: &[Bytes]) -> RedisReply {
        let is_meant =
            |asked: &str| names.is_empty() || names.iter().any(|it| it.eq_ignore_ascii_case(asked.as_bytes()));
        let of = |(name, counted): (String, &CommandLatencyStats)| {
            let upto = counted.latency.cumulative_buckets().map(|(us, calls)| (count_reply(us), count_reply(calls)));
            let shown = [("calls", count_reply(counted.calls)), ("histogram_usec", RedisReply::Map(upto.collect()))];
            (text_reply(&name), map_reply(shown))
        };
        RedisReply::Map(self.called_commands().filter(|(name, _)| is_meant(name)).map(of).collect())
    }

    fn total_calls(&self) -> u64 {
        self.commands.iter().chain(self.connection_commands.values()).map(|it| it.calls + it.in_scripts).sum()
    }

    pub(super) fn write_stats(&self, HitCounts { hits, misses }: HitCounts, out: &mut String) {
        let (commands, failures) = (self.total_calls(), self.failures);
        write!(
            out,
            "total_commands_processed:{commands}\r\nkeyspace_hits:{hits}\r\nkeyspace_misses:{misses}\r\n\
             total_error_replies:{failures}\r\n"
        )
        .expect("a text takes all");
    }

    pub(super) fn write_errorstats(&self, out: &mut String) {
        for (code, count) in &self.failures_by_code {
            write!(out, "errorstat_{code}:count={count}\r\n").expect("a text takes all");
        }
    }

    pub(super) fn write_commandstats(&self, out: &mut String) {
        for (name, CommandLatencyStats { calls, failed, rejected, in_scripts, latency }) in self.used_commands() {
            let (calls, us) = (calls + in_scripts, latency.total_time.as_micros());
            #[expect(clippy::cast_precision_loss, reason = "it is shown with two digits")]
            let each = us as f64 / calls.max(1) as f64;
            write!(
                out,
                "cmdstat_{name}:calls={calls},usec={us},usec_per_call={each:.2},rejected_calls={rejected},\
                 failed_calls={failed}\r\n"
            )
            .expect("a text takes all");
        }
    }

    pub(super) fn write_latencystats(&self, out: &mut String) {
        for (name, counted) in self.called_commands() {
            let [half, most, nearly_all] = [500, 990, 999].map(|part| counted.quantile_us(part));
            write!(out, "latency_percentiles_usec_{name}:p50={half},p99={most},p99.9={nearly_all}\r\n")
                .expect("a text takes all");
        }
    }
}

impl CommandLatencyStats {
    fn add(&mut self, other: &Self) {
        self.calls += other.calls;
        self.failed += other.failed;
        self.rejected += other.rejected;
        self.in_scripts += other.in_scripts;
        self.latency.add(&other.latency);
    }

    fn record(&mut self, took: Duration) {
        self.calls += 1;
        self.latency.record(took);
    }

    /// Returns the latency in microseconds at this quantile, given in thousandths.
    fn quantile_us(&self, thousandths: u64) -> u64 {
        let enough = |(_, calls): &(u64, u64)| self.calls * thousandths <= calls * 1_000;
        self.latency.cumulative_buckets().find(enough).map_or(0, |(us, _)| us)
    }
}

#[cfg(test)]
mod tests {
    use super::super::reply::{ReplyBuffer, RespVersion};
    use super::*;

    #[test]
    fn commands_of_all_threads_are_counted_in_latency_buckets() {
        let counters = PerThreadCounters::new(3);
        let call = |name: &[u8]| RedisCall::new(CommandSpec::by_name(name).expect("it is listed").0, vec!["k".into()]);
        let calls = [call(b"GET"), call(b"SET")];
        std::thread::scope(|scope| {
            for us in [0, 1, 2, 3, 4, 5, 1 << 40] {
                let (counters, calls) = (&counters, &calls);
                scope.spawn(move || counters.of_this_thread().count_batch(calls, &[], Duration::from_micros(us)));
            }
        });
        let (sum, mut histogram, mut info) = (counters.sum(), ReplyBuffer::default(), String::new());
        histogram.put(&sum.latency_histogram(&["get".into(), "x".into()]), RespVersion::Resp2);
        let expected = "*2 $3 get *4 $5 calls :7 $14 histogram_usec *10 :1 :2 :2 :3 :4 :5 :8 :6 :2147483648 :7";
        assert_eq!(histogram.to_text(), expected);
        sum.write_latencystats(&mut info);
        assert!(info.starts_with("latency_percentiles_usec_get:p50=4,p99=2147483648,"), "{info}");
    }
}
