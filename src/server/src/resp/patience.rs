//! Lets the workers of job queues sit out an outage (decision 58).
//!
//! Some exit on any error, and some on a closed connection too, so only a late reply keeps them alive. But a library whose
//! own timeout ends first sends its command again. So a request waits beyond the port's timeout only if a second attempt
//! would do no harm: if it was not applied, and ends when its client hangs up, or if it may run twice.

use std::time::Duration;

use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_raft::routing::resend::with_outcome_deadline;
use steadfast_state::entry::call::RedisCall;
use tokio::time::Instant;

use super::clients::RedisClientInfo;
use super::port::RedisPortState;

const OUTAGE_MAX: Duration = limits::TIMEOUT_MAX;

/// The writes that leave the same data whether they run once or twice, unless they have the option `INCR`.
const REPEATABLE: [&str; 17] = [
    "DEL",
    "EXPIRE",
    "EXPIREAT",
    "HDEL",
    "HMSET",
    "HSET",
    "MSET",
    "PERSIST",
    "PEXPIRE",
    "PEXPIREAT",
    "PSETEX",
    "SADD",
    "SETEX",
    "SREM",
    "UNLINK",
    "ZADD",
    "ZREM",
];

pub(super) fn are_repeatable(calls: &[RedisCall]) -> bool {
    let adds = |call: &RedisCall| call.name() == "ZADD" && call.args.iter().any(|it| it.eq_ignore_ascii_case(b"INCR"));
    calls.iter().all(|call| !call.is_write() || REPEATABLE.contains(&call.name()) && !adds(call))
}

impl RedisPortState {
    /// Notes for how long a client has asked to block. For ever, `None`, is every library's default, and shows nothing.
    pub(super) fn note_blocking_time(&self, client: &RedisClientInfo, time: Option<Duration>) {
        if time.is_some_and(|time| OUTAGE_MAX <= time) && self.closes_in_outage() {
            client.set_patient();
        }
    }

    /// Whether a request is to run again, because its attempt has waited for a shard in vain.
    #[inline]
    pub(super) fn tries_again<T>(
        &self,
        client: &RedisClientInfo,
        attempt: &Result<T, RequestError>,
        (request_began, attempt_began): (Instant, Instant),
    ) -> bool {
        matches!(attempt, Err(RequestError::NotApplied(_)))
            && client.is_patient()
            && self.timeout.duration / 2 < attempt_began.elapsed()
            && request_began.elapsed() < OUTAGE_MAX
    }

    /// Returns how long a client's read may wait for its shard.
    #[inline]
    pub(super) fn timeout_for(&self, client: &RedisClientInfo) -> Duration {
        if client.is_patient() { OUTAGE_MAX } else { self.timeout.duration }
    }

    /// Returns after how long a client's request lasts only while it stays connected.
    #[inline]
    pub(super) fn watched_after(&self, client: &RedisClientInfo) -> Option<Duration> {
        client.is_patient().then_some(self.timeout.duration)
    }

    /// Runs a write. If it `may_wait`, and its outcome is in doubt at its deadline, the node goes on finding that out.
    pub(super) fn settling<F: Future>(&self, may_wait: bool, write: F) -> impl Future<Output = F::Output> + use<F> {
        with_outcome_deadline((may_wait && self.closes_in_outage()).then(|| Instant::now() + OUTAGE_MAX), write)
    }
}
