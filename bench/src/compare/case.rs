//! The workloads of a comparison.

use crate::load::LockContention;
use crate::servers::BenchedSystemKind;
use crate::target::LoadRoutingMode;
use crate::wire::LoadProtocol;

const SATURATING_CLIENTS: usize = 64;
/// The Zipf exponent typical of real caches.
const ZIPF_EXPONENT: f64 = 0.99;

const TOKEN_BUCKET_SCRIPT: &str = "\
local rate, size = tonumber(ARGV[1]), tonumber(ARGV[2])
local now = tonumber(redis.call('TIME')[1])
local bucket = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local tokens = tonumber(bucket[1]) or size
local at = tonumber(bucket[2]) or now
tokens = math.min(size, tokens + (now - at) * rate)
local taken = tokens >= 1 and 1 or 0
redis.call('HSET', KEYS[1], 'tokens', tokens - taken, 'at', now)
redis.call('EXPIRE', KEYS[1], 3600)
return taken";

/// Adds a job to a queue, as job libraries do in one script, and completes the oldest if there is a backlog.
const JOB_QUEUE_SCRIPT: &str = "\
local id = redis.call('INCR', KEYS[1] .. ':id')
redis.call('HSET', KEYS[1] .. ':' .. id, 'name', ARGV[1], 'data', ARGV[2])
if redis.call('LPUSH', KEYS[1], id) > 1000 then
  redis.call('DEL', KEYS[1] .. ':' .. redis.call('RPOP', KEYS[1]))
end
return id";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct BenchmarkCase {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) family: BenchProtocolFamily,
    pub(crate) route: LoadRoutingMode,
    /// Whether all requests are for one key, so that clients need only one address.
    pub(crate) has_one_key: bool,
    pub(crate) connections: usize,
    pub(crate) pipeline_depth: usize,
    /// The Redis command that the case writes with, if not SET.
    pub(crate) command: Option<&'static [&'static str]>,
    pub(crate) has_idempotency_keys: bool,
    pub(crate) locks: Option<LockContention>,
    pub(crate) read_ratio: f64,
    pub(crate) zipf: Option<f64>,
    /// Run open-loop at half the throughput of this other case.
    pub(crate) half_rate_of: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BenchProtocolFamily {
    /// Our HTTP API, and the gRPC API of etcd.
    Http,
    Redis,
    Memcached,
}

const HTTP: BenchmarkCase = BenchmarkCase {
    name: "",
    description: "",
    family: BenchProtocolFamily::Http,
    route: LoadRoutingMode::Leader,
    has_one_key: false,
    connections: SATURATING_CLIENTS,
    pipeline_depth: 1,
    command: None,
    has_idempotency_keys: false,
    locks: None,
    read_ratio: 0.0,
    zipf: None,
    half_rate_of: None,
};
const LOCK: BenchmarkCase = BenchmarkCase { locks: Some(LockContention::None), ..HTTP };
const REDIS: BenchmarkCase = BenchmarkCase { family: BenchProtocolFamily::Redis, ..HTTP };
const MEMCACHED: BenchmarkCase =
    BenchmarkCase { family: BenchProtocolFamily::Memcached, route: LoadRoutingMode::Any, ..HTTP };
const HSET: BenchmarkCase = BenchmarkCase { command: Some(&["HSET", "KEY", "field", "VALUE"]), ..REDIS };
const LPUSH: BenchmarkCase = BenchmarkCase { command: Some(&["LPUSH", "KEY", "VALUE"]), ..REDIS };
const SADD: BenchmarkCase = BenchmarkCase { command: Some(&["SADD", "KEY", "VALUE"]), ..REDIS };
const ZADD: BenchmarkCase = BenchmarkCase { command: Some(&["ZADD", "KEY", "1", "VALUE"]), ..REDIS };
const EVAL: BenchmarkCase =
    BenchmarkCase { command: Some(&["EVAL", TOKEN_BUCKET_SCRIPT, "1", "KEY", "10", "1000"]), ..REDIS };

/// All cases, in the order in which they are measured.
pub(crate) const CASES: [BenchmarkCase; 35] = [
    BenchmarkCase { name: "http-put", description: "writes, 64 clients", ..HTTP },
    BenchmarkCase {
        name: "http-put-half",
        description: "the same, at a fixed rate of half the throughput of http-put",
        half_rate_of: Some("http-put"),
        ..HTTP
    },
    BenchmarkCase {
        name: "http-put-any",
        description: "writes, 64 clients, spread over all servers",
        route: LoadRoutingMode::Any,
        ..HTTP
    },
    BenchmarkCase { name: "http-put-1", description: "writes, one client", connections: 1, ..HTTP },
    BenchmarkCase {
        name: "http-put-once",
        description: "http-put, with an idempotency key for each write",
        has_idempotency_keys: true,
        ..HTTP
    },
    BenchmarkCase { name: "lock", description: "acquire and release, 64 clients with a lock each", ..LOCK },
    BenchmarkCase { name: "lock-1", description: "the same, one client", connections: 1, ..LOCK },
    BenchmarkCase {
        name: "lock-handover",
        description: "the same, 64 clients that wait for one lock",
        locks: Some(LockContention::OneLock),
        ..HTTP
    },
    BenchmarkCase { name: "http-get", description: "reads, 64 clients", read_ratio: 1.0, ..HTTP },
    BenchmarkCase {
        name: "http-get-any",
        description: "reads, 64 clients, spread over all servers",
        read_ratio: 1.0,
        route: LoadRoutingMode::Any,
        ..HTTP
    },
    BenchmarkCase { name: "http-get-1", description: "reads, one client", read_ratio: 1.0, connections: 1, ..HTTP },
    BenchmarkCase { name: "redis-set", description: "SET, 64 clients", ..REDIS },
    BenchmarkCase { name: "redis-set-16", description: "SET, 64 clients, 16 at a time", pipeline_depth: 16, ..REDIS },
    BenchmarkCase { name: "redis-set-1", description: "SET, one client", connections: 1, ..REDIS },
    BenchmarkCase { name: "redis-get", description: "GET, 64 clients", read_ratio: 1.0, ..REDIS },
    BenchmarkCase { name: "redis-get-1", description: "GET, one client", connections: 1, read_ratio: 1.0, ..REDIS },
    BenchmarkCase {
        name: "redis-get-16",
        description: "GET, 64 clients, 16 at a time",
        read_ratio: 1.0,
        pipeline_depth: 16,
        ..REDIS
    },
    BenchmarkCase {
        name: "redis-mixed",
        description: "95 % GET and 5 % SET, Zipf-distributed keys, 64 clients",
        read_ratio: 0.95,
        zipf: Some(ZIPF_EXPONENT),
        ..REDIS
    },
    BenchmarkCase { name: "redis-hset", description: "HSET of one field, 64 clients", ..HSET },
    BenchmarkCase { name: "redis-hset-16", description: "the same, 16 at a time", pipeline_depth: 16, ..HSET },
    BenchmarkCase { name: "redis-lpush", description: "LPUSH, 64 clients", ..LPUSH },
    BenchmarkCase { name: "redis-lpush-16", description: "the same, 16 at a time", pipeline_depth: 16, ..LPUSH },
    BenchmarkCase { name: "redis-sadd", description: "SADD of a new member, 64 clients", ..SADD },
    BenchmarkCase { name: "redis-sadd-16", description: "the same, 16 at a time", pipeline_depth: 16, ..SADD },
    BenchmarkCase { name: "redis-zadd", description: "ZADD of a new member, 64 clients", ..ZADD },
    BenchmarkCase { name: "redis-zadd-16", description: "the same, 16 at a time", pipeline_depth: 16, ..ZADD },
    BenchmarkCase {
        name: "redis-script",
        description: "EVAL of a script that sets one key, 64 clients",
        command: Some(&["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1", "KEY", "VALUE"]),
        ..REDIS
    },
    BenchmarkCase { name: "redis-eval", description: "EVAL of a token bucket in ten lines, 64 clients", ..EVAL },
    BenchmarkCase { name: "redis-eval-16", description: "the same, 16 at a time", pipeline_depth: 16, ..EVAL },
    BenchmarkCase {
        name: "redis-scores",
        description: "a leaderboard: ZADD of a player's new score to one sorted set, 64 clients, 16 at a time",
        command: Some(&["ZADD", "leaderboard", "NUMBER", "KEY"]),
        has_one_key: true,
        pipeline_depth: 16,
        ..REDIS
    },
    BenchmarkCase {
        name: "redis-jobs",
        description: "a job queue: a script that adds a job and completes the oldest, 64 clients",
        command: Some(&["EVAL", JOB_QUEUE_SCRIPT, "1", "{jobs}", "KEY", "VALUE"]),
        has_one_key: true,
        ..REDIS
    },
    BenchmarkCase { name: "mc-set", description: "memcached's set, 64 clients, spread over all servers", ..MEMCACHED },
    BenchmarkCase { name: "mc-set-16", description: "the same, 16 at a time", pipeline_depth: 16, ..MEMCACHED },
    BenchmarkCase {
        name: "mc-get",
        description: "memcached's get, 64 clients, spread over all servers",
        read_ratio: 1.0,
        ..MEMCACHED
    },
    BenchmarkCase {
        name: "mc-get-16",
        description: "the same, 16 at a time",
        read_ratio: 1.0,
        pipeline_depth: 16,
        ..MEMCACHED
    },
];

impl BenchmarkCase {
    pub(crate) fn supports_server(&self, kind: BenchedSystemKind) -> bool {
        match kind {
            BenchedSystemKind::Steadfast => true,
            BenchedSystemKind::Etcd => self.family == BenchProtocolFamily::Http && !self.has_idempotency_keys,
            BenchedSystemKind::Bare => self.family == BenchProtocolFamily::Http && 1.0 <= self.read_ratio,
            // Writes are compared with durable Redis, reads with Redis alone, and a mix with both.
            BenchedSystemKind::Redis => self.family == BenchProtocolFamily::Redis && self.read_ratio < 1.0,
            BenchedSystemKind::RedisStandalone => self.family == BenchProtocolFamily::Redis && 0.0 < self.read_ratio,
            BenchedSystemKind::Memcached => self.family == BenchProtocolFamily::Memcached,
        }
    }

    /// Returns the least that the median request can take, if that is known.
    pub(crate) fn floor_us(&self, round_trip_us: f64, sync_us: f64) -> Option<f64> {
        let syncs_us = if 0.5 < self.read_ratio { 0.0 } else { sync_us };
        self.locks.is_none().then_some(round_trip_us + syncs_us)
    }

    pub(crate) fn protocols(&self) -> &'static [LoadProtocol] {
        match self.family {
            BenchProtocolFamily::Http => &[LoadProtocol::Http, LoadProtocol::EtcdGrpc],
            BenchProtocolFamily::Redis => &[LoadProtocol::Redis],
            BenchProtocolFamily::Memcached => &[LoadProtocol::Memcached],
        }
    }
}

/// Selects the cases named in `only`, or else all that at least two of the servers support.
pub(crate) fn select_cases(only: &[String], kinds: &[BenchedSystemKind]) -> Result<Vec<BenchmarkCase>, String> {
    let unknown = only.iter().find(|name| CASES.iter().all(|case| case.name != **name));
    if let Some(name) = unknown {
        return Err(format!("unknown workload {name:?}"));
    }
    let players = |case: &BenchmarkCase| kinds.iter().filter(|kind| case.supports_server(**kind)).count();
    let is_chosen = |case: &&BenchmarkCase| match only {
        // Another build of steadfast may have no memcached port.
        [] if case.family == BenchProtocolFamily::Memcached => kinds.contains(&BenchedSystemKind::Memcached),
        [] => kinds.len().min(2) <= players(case),
        only => only.iter().any(|name| name == case.name) && 0 < players(case),
    };
    let chosen: Vec<BenchmarkCase> = CASES.iter().filter(is_chosen).copied().collect();
    let lacks = chosen.iter().find_map(|case| {
        let other = case.half_rate_of?;
        chosen.iter().all(|it| it.name != other).then(|| format!("{} needs {other}", case.name))
    });
    match lacks {
        Some(lacks) => Err(lacks),
        None if chosen.is_empty() => Err("none of these servers supports these workloads".to_owned()),
        None => Ok(chosen),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected_case_names(only: &[&str], kinds: &[BenchedSystemKind]) -> Result<Vec<&'static str>, String> {
        let only: Vec<_> = only.iter().map(ToString::to_string).collect();
        Ok(select_cases(&only, kinds)?.iter().map(|case| case.name).collect())
    }

    #[test]
    fn bench_compare_defaults_to_workloads_that_two_servers_support() {
        let etcd = selected_case_names(&[], &[BenchedSystemKind::Steadfast, BenchedSystemKind::Etcd]).expect("some");
        assert!(
            etcd.len() == 10 && etcd.iter().all(|it| it.starts_with("http-") || it.starts_with("lock")),
            "{etcd:?}"
        );
        let redis = selected_case_names(
            &[],
            &[BenchedSystemKind::Steadfast, BenchedSystemKind::Redis, BenchedSystemKind::RedisStandalone],
        )
        .expect("some");
        assert!(redis.len() == 20 && redis.iter().all(|it| it.starts_with("redis-")), "{redis:?}");
        assert_eq!(selected_case_names(&[], &[BenchedSystemKind::Steadfast]).map(|all| all.len()), Ok(CASES.len() - 4));
        assert_eq!(
            selected_case_names(&[], &[BenchedSystemKind::Steadfast, BenchedSystemKind::Memcached]),
            Ok(vec!["mc-set", "mc-set-16", "mc-get", "mc-get-16"])
        );
        assert_eq!(
            selected_case_names(&["http-get"], &[BenchedSystemKind::Steadfast, BenchedSystemKind::Bare]),
            Ok(vec!["http-get"])
        );
    }

    #[test]
    fn bench_compare_refuses_unknown_or_unsupported_workloads() {
        let kinds = [BenchedSystemKind::Steadfast];
        for (only, why) in [("http", "unknown workload"), ("http-put-half", "needs http-put")] {
            let error = selected_case_names(&[only], &kinds).expect_err(only);
            assert!(error.contains(why), "{error}");
        }
        assert!(selected_case_names(&["redis-set"], &[BenchedSystemKind::Etcd]).is_err());
    }
}
