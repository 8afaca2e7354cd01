//! Slow commands and latency spikes: `SLOWLOG` and `LATENCY`.

use std::collections::VecDeque;
use std::fmt::Write;
use std::time::Duration;

use bytes::Bytes;
use steadfast_client::api::activity::{ClientProtocol, SlowRequest};
use steadfast_lua::library::called_function;
use steadfast_state::commands::args::parse_integer;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::Failure;

use super::clients::RedisClientInfo;
use super::reply::{count_reply, report_reply, text_reply};
use crate::slow_request::{RequestTiming, SLOW_FROM, SLOWLOG_LEN_DEFAULT};

/// How much of each command the slow log keeps: words, its name included, and bytes of each.
const SLOWLOG_WORDS_MAX: usize = 32;
const SLOWLOG_ARG_BYTES_MAX: usize = 128;
const SLOWLOG_LEN_MAX: i64 = 10_000;
/// Samples kept for `LATENCY HISTORY`.
const SPIKES_MAX: usize = 160;
/// The only event of `LATENCY`.
const LATENCY_EVENT: &str = "command";

#[derive(Debug)]
pub(super) struct SlowCommands {
    slow: VecDeque<SlowlogEntry>,
    slow_count: i64,
    /// The latest latency spikes, with time and duration: one per second.
    latency_history: VecDeque<(u64, Duration)>,
    longest: Duration,
    settings: SlowlogSettings,
}

/// What `CONFIG SET` may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlowlogSettings {
    /// The slow log threshold in microseconds; -1: off.
    pub(super) slowlog_threshold_us: i64,
    pub(super) slowlog_len_max: i64,
    /// The latency spike threshold in milliseconds; 0: off.
    pub(super) latency_threshold_ms: i64,
}

#[derive(Debug)]
struct SlowlogEntry {
    id: i64,
    timing: RequestTiming,
    args: Vec<Bytes>,
    /// Whether `SLOWLOG GET` shows the command's name in lower case. The HTTP API never does.
    is_lower_case: bool,
    address: String,
    name: Bytes,
}

impl Default for SlowCommands {
    fn default() -> Self {
        Self {
            slow: VecDeque::new(),
            slow_count: 0,
            latency_history: VecDeque::new(),
            longest: Duration::ZERO,
            settings: SlowlogSettings {
                slowlog_threshold_us: SLOW_FROM.subsec_micros().into(),
                slowlog_len_max: 128,
                latency_threshold_ms: 100,
            },
        }
    }
}

impl SlowlogSettings {
    /// Returns the least duration that is recorded, in microseconds.
    pub(super) fn recorded_from_us(self) -> u64 {
        let slow_us = u64::try_from(self.slowlog_threshold_us).unwrap_or(u64::MAX);
        let spike_ms = Some(self.latency_threshold_ms.unsigned_abs()).filter(|ms| 0 < *ms);
        spike_ms.map_or(slow_us, |ms| slow_us.min(ms.saturating_mul(1_000)))
    }

    /// Changes the named setting, if it is a slow log or latency setting and the value is valid.
    pub(super) fn set(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        let value: i64 = str::from_utf8(value).ok()?.parse().ok()?;
        let (setting, allowed) = match name.to_ascii_lowercase().as_slice() {
            b"slowlog-log-slower-than" => (&mut self.slowlog_threshold_us, -1..=i64::MAX),
            b"slowlog-max-len" => (&mut self.slowlog_len_max, 0..=SLOWLOG_LEN_MAX),
            b"latency-monitor-threshold" => (&mut self.latency_threshold_ms, 0..=i64::MAX),
            _ => return None,
        };
        allowed.contains(&value).then(|| *setting = value)
    }
}

impl SlowCommands {
    /// Records the duration of a batch of calls, including waiting.
    pub(super) fn record_latency(
        &mut self,
        calls: &[RedisCall],
        client: &RedisClientInfo,
        timing @ RequestTiming { at_ms, took, .. }: RequestTiming,
        crosses_shards: impl Fn(&RedisCall) -> bool,
    ) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let SlowlogSettings { slowlog_threshold_us, latency_threshold_ms, .. } = self.settings;
        if self.is_slow(took) {
            // These only waited, and one pipeline of them would fill the log. A threshold of 0 asks for all.
            let is_run = |a: &RedisCall, b: &RedisCall| {
                a.operation == b.operation && a.is_constant_time() && b.is_constant_time() && 0 < slowlog_threshold_us
            };
            let runs = calls.chunk_by(is_run);
            for call in runs.take(SLOWLOG_LEN_DEFAULT).map(|run| &run[0]) {
                let mut args = slowlog_args(call.name(), &call.args, crosses_shards(call));
                if let Some(function) = called_function(call) {
                    args[1] = function;
                }
                self.record_slowlog(args, client, timing);
            }
        }
        if 0 < latency_threshold_ms && latency_threshold_ms.unsigned_abs() <= us / 1_000 {
            self.record_latency_spike(at_ms / 1_000, took);
        }
    }

    pub(super) fn settings_mut(&mut self) -> &mut SlowlogSettings {
        &mut self.settings
    }

    fn is_slow(&self, took: Duration) -> bool {
        u128::try_from(self.settings.slowlog_threshold_us).is_ok_and(|least| least <= took.as_micros())
    }

    /// Records an `EXEC` across shards, if it was slow.
    pub(super) fn record_cross_shard_exec(&mut self, client: &RedisClientInfo, at_ms: u64, took: Duration) {
        if self.is_slow(took) {
            self.record_slowlog(slowlog_args("EXEC", &[], true), client, RequestTiming { at_ms, took, stages: None });
        }
    }

    pub(super) fn record_connection_command(
        &mut self,
        name: &'static str,
        args: &[Bytes],
        client: &RedisClientInfo,
        timing: RequestTiming,
    ) {
        if self.is_slow(timing.took) {
            self.record_slowlog(slowlog_args(name, args, false), client, timing);
        }
    }

    fn record_slowlog(&mut self, args: Vec<Bytes>, client: &RedisClientInfo, timing: RequestTiming) {
        let (id, address) = (self.slow_count, client.address().to_string());
        let name = client.lock_details().name.clone();
        self.slow.push_front(SlowlogEntry { id, timing, args, is_lower_case: client.uses_lower_case(), address, name });
        self.slow.truncate(usize::try_from(self.settings.slowlog_len_max).unwrap_or(SLOWLOG_LEN_DEFAULT));
        self.slow_count += 1;
    }

    fn record_latency_spike(&mut self, at: u64, took: Duration) {
        self.longest = self.longest.max(took);
        match self.latency_history.back_mut().filter(|(last, _)| *last == at) {
            Some((_, longest)) => *longest = took.max(*longest),
            None => self.latency_history.push_back((at, took)),
        }
        if SPIKES_MAX < self.latency_history.len() {
            self.latency_history.pop_front();
        }
    }

    /// Returns the latest slow commands: 10, or as many as asked for.
    pub(super) fn slowlog_get_reply(&self, count: Option<&Bytes>) -> Result<RedisReply, Failure> {
        let count = count.map_or(Some(10), |count| parse_integer(count)).filter(|count| -1 <= *count);
        let count = count.ok_or("count should be greater than or equal to -1")?;
        let latest = self.slow.iter().take(usize::try_from(count).unwrap_or(usize::MAX));
        Ok(RedisReply::List(latest.map(SlowlogEntry::to_reply).collect()))
    }

    /// Returns the latest slow commands, as many as there are by default.
    pub(super) fn slow_requests(&self, protocol: ClientProtocol) -> Vec<SlowRequest> {
        let text = |arg: &Bytes| str::from_utf8(arg).map_or_else(|_| arg.escape_ascii().to_string(), str::to_owned);
        let to_wire =
            |it: &SlowlogEntry| it.timing.to_wire(protocol, it.args.iter().map(text).collect(), it.address.clone());
        self.slow.iter().take(SLOWLOG_LEN_DEFAULT).map(to_wire).collect()
    }

    pub(super) fn slow_log_len(&self) -> usize {
        self.slow.len()
    }

    pub(super) fn reset_slow_log(&mut self) -> RedisReply {
        self.slow.clear();
        RedisReply::Done
    }

    pub(super) fn latency_latest(&self) -> RedisReply {
        let longest = count_reply(self.longest.as_millis());
        let latest = self.latency_history.back().map(|(at, took)| {
            RedisReply::List(vec![text_reply(LATENCY_EVENT), count_reply(*at), count_reply(took.as_millis()), longest])
        });
        RedisReply::List(latest.into_iter().collect())
    }

    pub(super) fn latency_history(&self, event: &Bytes) -> RedisReply {
        let spikes = self.latency_history.iter().filter(|_| is_known_latency_event(event));
        let shown = spikes.map(|(at, took)| RedisReply::List(vec![count_reply(*at), count_reply(took.as_millis())]));
        RedisReply::List(shown.collect())
    }

    /// Runs `LATENCY RESET`. Returns how many of these events, or of all, had latency spikes.
    pub(super) fn reset_latency_events(&mut self, events: &[Bytes]) -> RedisReply {
        let resets =
            (events.is_empty() || events.iter().any(is_known_latency_event)) && !self.latency_history.is_empty();
        if resets {
            self.latency_history.clear();
            self.longest = Duration::ZERO;
        }
        RedisReply::Integer(resets.into())
    }

    /// Draws a line for each recent spike.
    pub(super) fn latency_graph(&self, event: &Bytes) -> Result<RedisReply, Failure> {
        if !is_known_latency_event(event) || self.latency_history.is_empty() {
            return Err(format!("No samples available for event '{}'", event.escape_ascii()).into());
        }
        let width = |took: Duration| 40 * took.as_millis() / self.longest.as_millis().max(1);
        let mut lines = String::new();
        for (at, took) in self.latency_history.iter().rev().take(20) {
            let bar = "#".repeat(usize::try_from(width(*took)).unwrap_or(40).max(1));
            writeln!(lines, "{at} {:>7} ms {bar}", took.as_millis()).expect("a text takes all");
        }
        Ok(report_reply(&lines))
    }

    pub(super) fn latency_doctor(&self) -> String {
        let late_ms = self.settings.latency_threshold_ms;
        let (Some((first, _)), Some((last, took))) = (self.latency_history.front(), self.latency_history.back()) else {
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
            self.latency_history.len(),
            self.longest.as_millis(),
            took.as_millis(),
        )
    }
}

impl SlowlogEntry {
    fn to_reply(&self) -> RedisReply {
        let mut words = self.args.clone();
        if self.is_lower_case {
            words[0] = words[0].to_ascii_lowercase().into();
        }
        RedisReply::List(vec![
            RedisReply::Integer(self.id),
            count_reply(self.timing.at_ms / 1_000),
            count_reply(self.timing.took.as_micros()),
            RedisReply::List(words.into_iter().map(RedisReply::Bytes).collect()),
            text_reply(&self.address),
            RedisReply::Bytes(self.name.clone()),
        ])
    }
}

/// Returns what the slow log shows of a command. Like Redis, it adds remarks as arguments.
fn slowlog_args(name: &'static str, args: &[Bytes], crosses_shards: bool) -> Vec<Bytes> {
    let shorten = |arg: &Bytes| {
        let (kept, rest) = arg.split_at(arg.len().min(SLOWLOG_ARG_BYTES_MAX));
        let remark = if rest.is_empty() { String::new() } else { format!("... ({} more bytes)", rest.len()) };
        // A slice would pin the whole read buffer.
        Bytes::from([kept, remark.as_bytes()].concat())
    };
    // The name takes one word, and so does the remark on the arguments that are left out.
    let (kept, rest) = args.split_at(if args.len() < SLOWLOG_WORDS_MAX { args.len() } else { SLOWLOG_WORDS_MAX - 2 });
    let mut words = vec![Bytes::from(name)];
    words.extend(kept.iter().map(shorten));
    words.extend((!rest.is_empty()).then(|| Bytes::from(format!("... ({} more arguments)", rest.len()))));
    words.extend(crosses_shards.then(|| Bytes::from("... (across shards)")));
    words
}

fn is_known_latency_event(name: &Bytes) -> bool {
    name.eq_ignore_ascii_case(LATENCY_EVENT.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use steadfast_state::commands::CommandSpec;

    use super::super::clients::RedisClientRegistry;
    use super::*;

    fn test_client() -> Arc<RedisClientInfo> {
        RedisClientRegistry::default().register(([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], 2).into())
    }

    fn timing(at_ms: u64, took: Duration) -> RequestTiming {
        RequestTiming { at_ms, took, stages: None }
    }

    fn test_call(name: &'static str) -> RedisCall {
        let (operation, _) = CommandSpec::by_name(name.as_bytes()).expect("it is listed");
        RedisCall::new(operation, vec![Bytes::from_static(b"k")])
    }

    fn encode_as_resp2(reply: &RedisReply) -> String {
        let mut replies = super::super::reply::ReplyBuffer::default();
        replies.put(reply, super::super::reply::RespVersion::Resp2);
        replies.to_text()
    }

    #[tokio::test]
    async fn latency_spikes_are_kept_one_per_second() {
        let (mut stats, client) = (SlowCommands::default(), test_client());
        for (at_ms, took_ms) in [(5_000, 99), (6_000, 100), (6_900, 300), (8_000, 200)] {
            stats
                .record_latency(&[test_call("GET")], &client, timing(at_ms, Duration::from_millis(took_ms)), |_| false);
        }
        assert_eq!(encode_as_resp2(&stats.latency_latest()), "*1 *4 $7 command :8 :200 :300");
        assert_eq!(encode_as_resp2(&stats.latency_history(&LATENCY_EVENT.into())), "*2 *2 :6 :300 *2 :8 :200");
        assert!(
            encode_as_resp2(&stats.latency_graph(&LATENCY_EVENT.into()).unwrap_or_else(RedisReply::from))
                .contains("8 200 ms ####")
        );
        assert!(stats.latency_doctor().contains("300 ms at most, and 200 ms"));
        assert_eq!(encode_as_resp2(&stats.reset_latency_events(&["fork".into()])), ":0");
        assert_eq!(encode_as_resp2(&stats.reset_latency_events(&[])), ":1");
        assert_eq!(encode_as_resp2(&stats.latency_latest()), "*0");
        assert_eq!(
            encode_as_resp2(&stats.latency_graph(&LATENCY_EVENT.into()).unwrap_or_else(RedisReply::from)),
            "-ERR No samples available for event 'command'"
        );
    }

    #[tokio::test]
    async fn slowlog_collapses_runs_of_a_constant_time_command_in_a_pipeline() {
        let (mut stats, client) = (SlowCommands::default(), test_client());
        let calls = ["GET", "GET", "SUNION", "SUNION", "HSET", "HSET"].map(test_call);
        stats.record_latency(&calls, &client, timing(0, Duration::from_secs(1)), |_| false);
        let names: Vec<_> = stats.slow.iter().map(|slow| slow.args[0].clone()).collect();
        assert_eq!(names, ["HSET", "SUNION", "SUNION", "GET"]);
        assert_eq!(stats.settings_mut().set(b"slowlog-log-slower-than", b"0"), Some(()));
        stats.record_latency(&calls, &client, timing(0, Duration::ZERO), |_| false);
        assert_eq!(stats.slow.len(), 4 + 6);
    }

    #[tokio::test]
    async fn slowlog_threshold_is_configurable() {
        let (mut stats, client) = (SlowCommands::default(), test_client());
        let slow = |stats: &mut SlowCommands, us| {
            stats.record_latency(&[test_call("GET")], &client, timing(0, Duration::from_micros(us)), |_| false);
            stats.slow.len()
        };
        assert_eq!((slow(&mut stats, 9_999), slow(&mut stats, 10_000)), (0, 1));
        assert_eq!(stats.settings_mut().set(b"slowlog-log-slower-than", b"0"), Some(()));
        assert_eq!(stats.settings_mut().set(b"SLOWLOG-MAX-LEN", b"2"), Some(()));
        assert_eq!((slow(&mut stats, 0), slow(&mut stats, 0)), (2, 2));
        assert_eq!(stats.settings_mut().set(b"slowlog-log-slower-than", b"-1"), Some(()));
        assert_eq!(stats.reset_slow_log(), RedisReply::Done);
        assert_eq!(slow(&mut stats, 1 << 40), 0);
        for (name, value) in [("slowlog-max-len", "-1"), ("slowlog-max-len", "x"), ("save", "1")] {
            assert_eq!(stats.settings_mut().set(name.as_bytes(), value.as_bytes()), None);
        }
    }
}
