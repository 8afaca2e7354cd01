//! Executes single operations and classifies their responses as `ok`, `fail` or `info`.
//!
//! | What came over HTTP | of a write | of a read |
//! |---|---|---|
//! | a success | ok | ok |
//! | 404 `key-not-found` | | ok: there is no such key |
//! | any other 4xx: a condition that does not hold, a bad request | fail | fail |
//! | 503, 507 | fail | fail |
//! | 504, 500, any other status | info | fail |
//! | no connection, so nothing was sent | fail | fail |
//! | no answer in time, or a connection that broke after it was sent | info | fail |
//! | something that is not HTTP of a steadfast node | info | fail |
//!
//! The classification uses the raw response, not the Rust client's interpretation. A body that
//! contradicts its status is recorded as such and the write is indeterminate. Reads have no effect,
//! so an unanswered one is a `fail`. The table for the Redis protocol is in [`super::redis`].

use bytes::Bytes;
use steadfast_cli::api::problem::{Outcome, Problem};
use steadfast_cli::client::incr::Incr;
use steadfast_cli::client::kv::{Condition, Consistency, Facts};
use steadfast_cli::client::{Client, ClientError};

use crate::history::{Answer, Kind, Mode, Value};
use crate::workload::redis;
use crate::workload::reply::{Expected, FOREIGN, Failure, Leader, Reply, SeenValue, number};

#[derive(Debug)]
pub(super) enum Connection {
    Http(Client),
    Redis(redis::Connection),
}

impl Connection {
    /// Returns the client of a connection that speaks HTTP.
    pub(super) fn http(&self) -> &Client {
        match self {
            Self::Http(client) => client,
            Self::Redis(_) => unreachable!("what the workload can speak was checked"),
        }
    }

    /// Returns a connection that speaks the Redis protocol.
    pub(super) fn redis(&mut self) -> &mut redis::Connection {
        match self {
            Self::Redis(connection) => connection,
            Self::Http(_) => unreachable!("what the workload can speak was checked"),
        }
    }

    pub(super) async fn get(&mut self, key: &str, mode: Mode) -> Result<Reply, Failure> {
        let client = match self {
            Self::Http(client) => client,
            Self::Redis(connection) => return connection.get(key).await,
        };
        let level = match mode {
            Mode::Linearizable => Consistency::Linearizable,
            Mode::Lease => Consistency::Lease,
            Mode::Stale => Consistency::Stale { max_staleness_ms: None, min_revision: None },
        };
        let read = client.get(key.as_bytes(), level).await?;
        let saw = read.found.as_ref().map(|found| SeenValue {
            value: number(&found.value),
            etag: found.etag.clone(),
            revision: Some(found.revision),
        });
        let answer = Answer {
            value: saw.as_ref().map_or(Value::Null, |saw| Value::One(saw.value)),
            mode: promise(&read.facts),
            revision: read.found.as_ref().map(|found| found.revision),
            ttl_ms: read.found.as_ref().and_then(|found| found.expires_in_ms),
            ..sourced(&read.facts)
        };
        Ok(Reply { answer, leader: leader(&read.facts), saw })
    }

    /// Reads the values of keys, each by itself.
    pub(super) async fn get_all(&mut self, keys: &[String]) -> Result<Vec<Option<u64>>, Failure> {
        if let Self::Redis(connection) = self {
            return connection.get_all(keys).await;
        }
        let mut values = Vec::new();
        for key in keys {
            let read = self.get(key, Mode::Linearizable).await?;
            values.push(read.saw.map(|saw| saw.value));
        }
        Ok(values)
    }

    /// Stores a value, padded to a minimum size, with an optional ttl.
    pub(super) async fn put(
        &mut self,
        key: &str,
        (value, bytes): (u64, usize),
        ttl_ms: Option<u64>,
        expected: Expected,
    ) -> Result<Reply, Failure> {
        let client = match self {
            Self::Http(client) => client,
            Self::Redis(connection) => return connection.set(key, value, expected).await,
        };
        let condition = match expected {
            Expected::Anything => Condition::Always,
            Expected::Absent => Condition::Absent,
            Expected::Seen(saw) => Condition::EtagIs(saw.etag),
        };
        let body = Bytes::from(format!("{value:0bytes$}"));
        let stored = client.put(key.as_bytes(), body, ttl_ms, &condition).await?;
        let revision = Some(stored.revision);
        let answer = Answer { revision, ttl_ms: stored.expires_in_ms, ..sourced(&stored.facts) };
        let saw = Some(SeenValue { value, etag: stored.etag, revision });
        Ok(Reply { answer, leader: leader(&stored.facts), saw })
    }

    pub(super) async fn delete(&mut self, key: &str) -> Result<Reply, Failure> {
        let client = match self {
            Self::Http(client) => client,
            Self::Redis(connection) => return connection.delete(key).await,
        };
        let deleted = client.delete(key.as_bytes(), &Condition::Always).await?;
        let revision = deleted.existed.then_some(deleted.revision);
        let answer = Answer { revision, ..sourced(&deleted.facts) };
        Ok(Reply { answer, leader: leader(&deleted.facts), saw: None })
    }

    /// Adds one to a number. Its value is the sum.
    pub(super) async fn increment(&mut self, key: &str) -> Result<Reply, Failure> {
        let client = match self {
            Self::Http(client) => client,
            Self::Redis(connection) => return connection.increment(key).await,
        };
        let counted = client.incr(key.as_bytes(), &Incr::default(), &Condition::Always).await?;
        let value = Value::One(u64::try_from(counted.value()).unwrap_or(FOREIGN));
        let revision = Some(counted.answer.revision.0);
        let answer = Answer { value, revision, ..sourced(&counted.facts) };
        Ok(Reply { answer, leader: leader(&counted.facts), saw: None })
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let (kind, why) = match &error {
            ClientError::Problem { problem, .. } => of_problem(problem),
            ClientError::BadEndpoint { .. } => (Kind::Fail, "bad-endpoint".to_owned()),
            ClientError::Unreachable { tried } => {
                let why = tried.first().map_or("", |(_, why)| why.as_str());
                (Kind::Fail, format!("not sent: {why}"))
            }
            ClientError::NoAnswer { why, .. } => (Kind::Info, format!("no answer: {why}")),
            ClientError::Strange { why, .. } => (Kind::Info, format!("strange: {why}")),
        };
        let leader = if let ClientError::Problem { problem, .. } = &error {
            problem.leader.as_ref().map(|it| Leader::Node(it.id))
        } else {
            None
        };
        // A condition that does not hold was decided by a leader.
        let current = error.current().filter(|_| kind == Kind::Fail);
        let current = current.map(|it| Answer { revision: it.revision, ..sourced(&it.facts) });
        Self { kind, why, leader, current }
    }
}

fn of_problem(problem: &Problem) -> (Kind, String) {
    let Problem { status, code, outcome, .. } = problem;
    match (status, outcome) {
        (400..500 | 503 | 507, Outcome::NotApplied) => (Kind::Fail, format!("{status} {code}")),
        (400..500 | 503 | 507, Outcome::Unknown) => {
            (Kind::Info, format!("{status} {code}, yet its outcome is unknown"))
        }
        _ => (Kind::Info, format!("{status} {code}")),
    }
}

/// Returns a response's metadata.
pub(super) fn sourced(facts: &Facts) -> Answer {
    Answer {
        node: Some(facts.node),
        shard: Some(facts.shard),
        applied: Some(facts.applied),
        term: facts.term.parse().ok(),
        log_time_ms: Some(facts.log_time_ms),
        staleness_ms: facts.staleness_ms,
        ..Answer::default()
    }
}

pub(super) fn leader(facts: &Facts) -> Option<Leader> {
    facts.leader.map(Leader::Node)
}

/// Returns what an answer promises.
pub(super) fn promise(facts: &Facts) -> Option<Mode> {
    match facts.consistency.as_str() {
        "linearizable" => Some(Mode::Linearizable),
        "lease" => Some(Mode::Lease),
        "stale" => Some(Mode::Stale),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use steadfast_cli::api::problem::Retry;

    use super::*;

    fn problem(status: u16, outcome: Outcome) -> ClientError {
        let problem = Problem {
            code: "some-code".to_owned(),
            title: String::new(),
            status,
            detail: String::new(),
            outcome,
            retry: Retry::Never,
            hint: None,
            leader: None,
            expires_in_ms: None,
        };
        let endpoint = "http://127.0.0.1:7301".to_owned();
        ClientError::Problem { endpoint, headers: Box::default(), problem: Box::new(problem) }
    }

    #[track_caller]
    fn check(error: ClientError, write: Kind) {
        let text = error.to_string();
        assert_eq!(Failure::from(error).kind, write, "{text}");
    }

    #[test]
    fn statuses_are_classified_by_the_contract() {
        for status in [400, 404, 408, 409, 412, 413, 421, 429, 503, 507] {
            check(problem(status, Outcome::NotApplied), Kind::Fail);
        }
        for status in [500, 502, 504, 302] {
            check(problem(status, Outcome::Unknown), Kind::Info);
        }
    }

    #[test]
    fn body_that_contradicts_its_status_is_not_trusted() {
        check(problem(504, Outcome::NotApplied), Kind::Info);
        check(problem(500, Outcome::NotApplied), Kind::Info);
        check(problem(503, Outcome::Unknown), Kind::Info);
        assert!(Failure::from(problem(503, Outcome::Unknown)).why.contains("yet"));
    }

    #[test]
    fn unsent_write_fails_and_sent_write_is_indeterminate() {
        let endpoint = "http://127.0.0.1:7301".to_owned();
        let why = "reset".to_owned();
        let tried = vec![(endpoint.clone(), "refused".to_owned())];
        check(ClientError::Unreachable { tried }, Kind::Fail);
        let (e, w) = (endpoint.clone(), why.clone());
        check(ClientError::NoAnswer { endpoint: e, why: w, mutates: true }, Kind::Info);
        check(ClientError::Strange { endpoint, why, mutates: true }, Kind::Info);
    }
}
