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
//! so an unanswered one is a `fail`. The table for the Redis protocol is in [`super::redis`],
//! and that for memcached's in [`super::memcached`].

use std::time::Duration;

use bytes::Bytes;
use steadfast_client::api::problem::{Outcome, Problem};
use steadfast_client::incr::Incr;
use steadfast_client::kv::{Condition, Consistency, Facts};
use steadfast_client::{Client, ClientError};

use crate::history::{HistoryEventPayload, HistoryEventType, HistoryValue, ReadMode};
use crate::workload::memcached::WorkloadMemcachedConnection;
use crate::workload::redis;
use crate::workload::reply::{
    LeaderHintFromReply, ObservedValue, UNPARSABLE_VALUE, WorkloadOpFailure, WorkloadOpSuccess, WritePrecondition,
    parse_value,
};

#[derive(Debug)]
pub(super) enum WorkloadConnection {
    Http(Client),
    Redis(redis::WorkloadRedisConnection),
    Memcached(WorkloadMemcachedConnection),
}

impl WorkloadConnection {
    pub(super) fn http_client(&self) -> &Client {
        match self {
            Self::Http(client) => client,
            Self::Redis(_) | Self::Memcached(_) => unreachable!("what the workload can speak was checked"),
        }
    }

    pub(super) fn redis_connection(&mut self) -> &mut redis::WorkloadRedisConnection {
        match self {
            Self::Redis(connection) => connection,
            Self::Http(_) | Self::Memcached(_) => unreachable!("what the workload can speak was checked"),
        }
    }

    pub(super) async fn get(&mut self, key: &str, mode: ReadMode) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let client = match self {
            Self::Http(client) => client,
            Self::Redis(connection) => return connection.get(key).await,
            Self::Memcached(connection) => return connection.get(key).await,
        };
        let level = match mode {
            ReadMode::Linearizable => Consistency::Linearizable,
            ReadMode::Lease => Consistency::Lease,
            ReadMode::Stale => Consistency::Stale { max_staleness_ms: None, min_revision: None },
        };
        let read = client.get(key.as_bytes(), level).await?;
        let observed = read.found.as_ref().map(|found| ObservedValue {
            value: parse_value(&found.value),
            etag: found.etag.clone(),
            revision: Some(found.revision),
        });
        let payload = HistoryEventPayload {
            value: observed.as_ref().map_or(HistoryValue::Null, |observed| HistoryValue::One(observed.value)),
            mode: read_mode_from_reply(&read.facts),
            revision: read.found.as_ref().map(|found| found.revision),
            ttl_ms: read.found.as_ref().and_then(|found| found.expires_in_ms),
            ..payload_from_metadata(&read.facts)
        };
        Ok(WorkloadOpSuccess { payload, leader: leader_hint(&read.facts), observed })
    }

    /// Reads the values of keys, each by itself.
    pub(super) async fn get_many(&mut self, keys: &[String]) -> Result<Vec<Option<u64>>, WorkloadOpFailure> {
        if let Self::Redis(connection) = self {
            return connection.mget(keys).await;
        }
        let mut values = Vec::new();
        for key in keys {
            let read = self.get(key, ReadMode::Linearizable).await?;
            values.push(read.observed.map(|saw| saw.value));
        }
        Ok(values)
    }

    /// Stores a value, padded to a minimum size, with an optional ttl.
    pub(super) async fn put(
        &mut self,
        key: &str,
        (value, bytes): (u64, usize),
        ttl_ms: Option<u64>,
        expected: WritePrecondition,
    ) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let client = match self {
            Self::Http(client) => client,
            Self::Redis(connection) => return connection.set(key, value, expected).await,
            Self::Memcached(connection) => return connection.set(key, value, expected).await,
        };
        let condition = match expected {
            WritePrecondition::None => Condition::Always,
            WritePrecondition::Absent => Condition::Absent,
            WritePrecondition::Unchanged(observed) => Condition::EtagIs(observed.etag),
        };
        let body = Bytes::from(format!("{value:0bytes$}"));
        let stored = client.put(key.as_bytes(), body, ttl_ms.map(Duration::from_millis), &condition).await?;
        let revision = Some(stored.revision);
        let payload =
            HistoryEventPayload { revision, ttl_ms: stored.expires_in_ms, ..payload_from_metadata(&stored.facts) };
        let observed = Some(ObservedValue { value, etag: stored.etag, revision });
        Ok(WorkloadOpSuccess { payload, leader: leader_hint(&stored.facts), observed })
    }

    pub(super) async fn delete(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let client = match self {
            Self::Http(client) => client,
            Self::Redis(connection) => return connection.delete(key).await,
            Self::Memcached(connection) => return connection.delete(key).await,
        };
        let deleted = client.delete(key.as_bytes(), &Condition::Always).await?;
        let revision = deleted.existed.then_some(deleted.revision);
        let payload = HistoryEventPayload { revision, ..payload_from_metadata(&deleted.facts) };
        Ok(WorkloadOpSuccess { payload, leader: leader_hint(&deleted.facts), observed: None })
    }

    /// Adds one to the number at `key`. The result's value is the sum.
    pub(super) async fn increment(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let client = match self {
            Self::Http(client) => client,
            Self::Redis(connection) => return connection.increment(key).await,
            Self::Memcached(connection) => return connection.increment(key).await,
        };
        let counted = client.incr(key.as_bytes(), &Incr::default(), &Condition::Always).await?;
        let value = HistoryValue::One(u64::try_from(counted.value()).unwrap_or(UNPARSABLE_VALUE));
        let revision = Some(counted.answer.revision.0);
        let payload = HistoryEventPayload { value, revision, ..payload_from_metadata(&counted.facts) };
        Ok(WorkloadOpSuccess { payload, leader: leader_hint(&counted.facts), observed: None })
    }
}

impl From<ClientError> for WorkloadOpFailure {
    fn from(error: ClientError) -> Self {
        let (kind, why) = match &error {
            ClientError::Problem { problem, .. } => classify_problem(problem),
            ClientError::BadEndpoint { .. } => (HistoryEventType::Fail, "bad-endpoint".to_owned()),
            ClientError::Unreachable { tried } => {
                let why = tried.first().map_or("", |(_, why)| why.as_str());
                (HistoryEventType::Fail, format!("not sent: {why}"))
            }
            ClientError::NoAnswer { why, .. } => (HistoryEventType::Info, format!("no answer: {why}")),
            ClientError::Strange { why, .. } => (HistoryEventType::Info, format!("strange: {why}")),
        };
        let leader = if let ClientError::Problem { problem, .. } = &error {
            problem.leader.as_ref().map(|it| LeaderHintFromReply::Node(it.id))
        } else {
            None
        };
        // A condition that does not hold was decided by a leader.
        let current = error.current().filter(|_| kind == HistoryEventType::Fail);
        let current =
            current.map(|it| HistoryEventPayload { revision: it.revision, ..payload_from_metadata(&it.facts) });
        Self { kind, why, leader, current: current.map(Box::new) }
    }
}

fn classify_problem(problem: &Problem) -> (HistoryEventType, String) {
    let Problem { status, code, outcome, .. } = problem;
    match (status, outcome) {
        (400..500 | 503 | 507, Outcome::NotApplied) => (HistoryEventType::Fail, format!("{status} {code}")),
        (400..500 | 503 | 507, Outcome::Unknown) => {
            (HistoryEventType::Info, format!("{status} {code}, yet its outcome is unknown"))
        }
        _ => (HistoryEventType::Info, format!("{status} {code}")),
    }
}

pub(super) fn payload_from_metadata(facts: &Facts) -> HistoryEventPayload {
    HistoryEventPayload {
        node: Some(facts.node),
        shard: Some(facts.shard),
        applied: Some(facts.applied),
        term: facts.term.parse().ok(),
        log_time_ms: Some(facts.log_time_ms),
        staleness_ms: facts.staleness_ms,
        ..HistoryEventPayload::default()
    }
}

pub(super) fn leader_hint(facts: &Facts) -> Option<LeaderHintFromReply> {
    facts.leader.map(LeaderHintFromReply::Node)
}

pub(super) fn read_mode_from_reply(facts: &Facts) -> Option<ReadMode> {
    match facts.consistency.as_str() {
        "linearizable" => Some(ReadMode::Linearizable),
        "lease" => Some(ReadMode::Lease),
        "stale" => Some(ReadMode::Stale),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use steadfast_client::api::problem::Retry;

    use super::*;

    fn problem_error(status: u16, outcome: Outcome) -> ClientError {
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
    fn assert_classified_as(error: ClientError, write: HistoryEventType) {
        let text = error.to_string();
        assert_eq!(WorkloadOpFailure::from(error).kind, write, "{text}");
    }

    #[test]
    fn http_statuses_are_classified_as_fail_or_info() {
        for status in [400, 404, 408, 409, 412, 413, 421, 429, 503, 507] {
            assert_classified_as(problem_error(status, Outcome::NotApplied), HistoryEventType::Fail);
        }
        for status in [500, 502, 504, 302] {
            assert_classified_as(problem_error(status, Outcome::Unknown), HistoryEventType::Info);
        }
    }

    #[test]
    fn jepsen_client_distrusts_a_body_that_contradicts_its_status() {
        assert_classified_as(problem_error(504, Outcome::NotApplied), HistoryEventType::Info);
        assert_classified_as(problem_error(500, Outcome::NotApplied), HistoryEventType::Info);
        assert_classified_as(problem_error(503, Outcome::Unknown), HistoryEventType::Info);
        assert!(WorkloadOpFailure::from(problem_error(503, Outcome::Unknown)).why.contains("yet"));
    }

    #[test]
    fn jepsen_records_an_unsent_write_as_fail_and_a_sent_one_as_info() {
        let endpoint = "http://127.0.0.1:7301".to_owned();
        let why = "reset".to_owned();
        let tried = vec![(endpoint.clone(), "refused".to_owned())];
        assert_classified_as(ClientError::Unreachable { tried }, HistoryEventType::Fail);
        let (e, w) = (endpoint.clone(), why.clone());
        assert_classified_as(ClientError::NoAnswer { endpoint: e, why: w, mutates: true }, HistoryEventType::Info);
        assert_classified_as(ClientError::Strange { endpoint, why, mutates: true }, HistoryEventType::Info);
    }
}
