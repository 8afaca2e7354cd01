//! The workloads of a comparison.

use crate::servers::Kind;
use crate::target::Route;
use crate::wire::Protocol;

/// Clients of a load that should keep servers busy.
const MANY: usize = 64;
/// The Zipf exponent typical of real caches.
const ZIPF: f64 = 0.99;

/// A token bucket, as rate limiters have it.
const SCRIPT: &str = "\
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

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) side: Side,
    pub(crate) route: Route,
    pub(crate) connections: usize,
    pub(crate) depth: usize,
    /// What writes, if not SET.
    pub(crate) command: Option<&'static [&'static str]>,
    pub(crate) reads: f64,
    pub(crate) zipf: Option<f64>,
    /// Run open-loop at half the throughput of this other case.
    pub(crate) half_of: Option<&'static str>,
}

/// The protocol family that a case uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// Our HTTP API, and the JSON gateway of etcd.
    Http,
    Redis,
}

const HTTP: Case = Case {
    name: "",
    about: "",
    side: Side::Http,
    route: Route::Leader,
    connections: MANY,
    depth: 1,
    command: None,
    reads: 0.0,
    zipf: None,
    half_of: None,
};
const REDIS: Case = Case { side: Side::Redis, ..HTTP };
const HSET: Case = Case { command: Some(&["HSET", "KEY", "field", "VALUE"]), ..REDIS };
const LPUSH: Case = Case { command: Some(&["LPUSH", "KEY", "VALUE"]), ..REDIS };
const SADD: Case = Case { command: Some(&["SADD", "KEY", "VALUE"]), ..REDIS };
const ZADD: Case = Case { command: Some(&["ZADD", "KEY", "1", "VALUE"]), ..REDIS };
const EVAL: Case = Case { command: Some(&["EVAL", SCRIPT, "1", "KEY", "10", "1000"]), ..REDIS };

/// All of them, in the order in which they are measured.
pub(crate) const CASES: [Case; 23] = [
    Case { name: "http-put", about: "writes, 64 clients, each key at its leader", ..HTTP },
    Case {
        name: "http-put-half",
        about: "the same, at a fixed rate of half the throughput of http-put",
        half_of: Some("http-put"),
        ..HTTP
    },
    Case {
        name: "http-put-any",
        about: "writes, 64 clients, spread over all servers",
        route: Route::Any,
        ..HTTP
    },
    Case { name: "http-put-1", about: "writes, one client", connections: 1, ..HTTP },
    Case {
        name: "http-get",
        about: "reads, 64 clients, each key at its leader",
        reads: 1.0,
        ..HTTP
    },
    Case {
        name: "http-get-any",
        about: "reads, 64 clients, spread over all servers",
        reads: 1.0,
        route: Route::Any,
        ..HTTP
    },
    Case { name: "http-get-1", about: "reads, one client", reads: 1.0, connections: 1, ..HTTP },
    Case { name: "redis-set", about: "SET, 64 clients", ..REDIS },
    Case { name: "redis-set-16", about: "SET, 64 clients, 16 at a time", depth: 16, ..REDIS },
    Case { name: "redis-set-1", about: "SET, one client", connections: 1, ..REDIS },
    Case { name: "redis-get", about: "GET, 64 clients", reads: 1.0, ..REDIS },
    Case {
        name: "redis-get-16",
        about: "GET, 64 clients, 16 at a time",
        reads: 1.0,
        depth: 16,
        ..REDIS
    },
    Case {
        name: "redis-mixed",
        about: "95 % GET and 5 % SET, Zipf-distributed keys, 64 clients",
        reads: 0.95,
        zipf: Some(ZIPF),
        ..REDIS
    },
    Case { name: "redis-hset", about: "HSET of one field, 64 clients", ..HSET },
    Case { name: "redis-hset-16", about: "the same, 16 at a time", depth: 16, ..HSET },
    Case { name: "redis-lpush", about: "LPUSH, 64 clients", ..LPUSH },
    Case { name: "redis-lpush-16", about: "the same, 16 at a time", depth: 16, ..LPUSH },
    Case { name: "redis-sadd", about: "SADD of a new member, 64 clients", ..SADD },
    Case { name: "redis-sadd-16", about: "the same, 16 at a time", depth: 16, ..SADD },
    Case { name: "redis-zadd", about: "ZADD of a new member, 64 clients", ..ZADD },
    Case { name: "redis-zadd-16", about: "the same, 16 at a time", depth: 16, ..ZADD },
    Case { name: "redis-eval", about: "EVAL of a token bucket in ten lines, 64 clients", ..EVAL },
    Case { name: "redis-eval-16", about: "the same, 16 at a time", depth: 16, ..EVAL },
];

impl Case {
    /// Whether servers of this kind take part.
    pub(crate) fn is_for(&self, kind: Kind) -> bool {
        match kind {
            Kind::Steadfast => true,
            Kind::Etcd => self.side == Side::Http,
            Kind::Bare => self.side == Side::Http && 1.0 <= self.reads,
            // Write-only cases use durable Redis; cases with reads use Redis without persistence.
            Kind::Redis => self.side == Side::Redis && self.reads <= 0.0,
            Kind::RedisAlone => self.side == Side::Redis && 0.0 < self.reads,
        }
    }

    pub(crate) fn protocols(&self) -> &'static [Protocol] {
        match self.side {
            Side::Http => &[Protocol::Http, Protocol::Etcd],
            Side::Redis => &[Protocol::Redis],
        }
    }
}

/// Chooses the loads: those that were asked for, or all that at least two of the servers can be compared by.
pub(crate) fn choose(only: &[String], kinds: &[Kind]) -> Result<Vec<Case>, String> {
    let unknown = only.iter().find(|name| CASES.iter().all(|case| case.name != **name));
    if let Some(name) = unknown {
        return Err(format!("unknown workload {name:?}"));
    }
    let players = |case: &Case| kinds.iter().filter(|kind| case.is_for(**kind)).count();
    let is_chosen = |case: &&Case| match only {
        [] => kinds.len().min(2) <= players(case),
        only => only.iter().any(|name| name == case.name) && 0 < players(case),
    };
    let chosen: Vec<Case> = CASES.iter().filter(is_chosen).copied().collect();
    let lacks = chosen.iter().find_map(|case| {
        let other = case.half_of?;
        chosen.iter().all(|it| it.name != other).then(|| format!("{} needs {other}", case.name))
    });
    match lacks {
        Some(lacks) => Err(lacks),
        None if chosen.is_empty() => {
            Err("none of these servers supports these workloads".to_owned())
        }
        None => Ok(chosen),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(only: &[&str], kinds: &[Kind]) -> Result<Vec<&'static str>, String> {
        let only: Vec<_> = only.iter().map(ToString::to_string).collect();
        Ok(choose(&only, kinds)?.iter().map(|case| case.name).collect())
    }

    #[test]
    fn loads_are_those_that_both_can_take() {
        let etcd = names(&[], &[Kind::Steadfast, Kind::Etcd]).expect("some");
        assert!(etcd.len() == 7 && etcd.iter().all(|name| name.starts_with("http-")), "{etcd:?}");
        let redis = names(&[], &[Kind::Steadfast, Kind::Redis, Kind::RedisAlone]).expect("some");
        assert!(redis.len() == 16 && redis.iter().all(|it| it.starts_with("redis-")), "{redis:?}");
        assert_eq!(names(&[], &[Kind::Steadfast]).map(|all| all.len()), Ok(CASES.len()));
        assert_eq!(names(&["http-get"], &[Kind::Steadfast, Kind::Bare]), Ok(vec!["http-get"]));
    }

    #[test]
    fn loads_that_cannot_be_are_refused() {
        let kinds = [Kind::Steadfast];
        for (only, why) in [("http", "unknown workload"), ("http-put-half", "needs http-put")] {
            let error = names(&[only], &kinds).expect_err(only);
            assert!(error.contains(why), "{error}");
        }
        assert!(names(&["redis-set"], &[Kind::Etcd]).is_err());
    }
}
