//! Counters.

use std::time::Duration;

use super::kv::{Condition, Facts};
use super::{ApiRequest, Client, ClientError};
use crate::api::incr::{IncrAnswer, IncrRequest, PATH};
use crate::api::key;
use crate::api::number::Exact;
use crate::api::ttl::Ttl;

/// The options of an increment, which by default adds 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incr {
    /// What is added; a negative number is taken away.
    pub by: i64,
    /// The number that `by` is added to if the key does not exist.
    pub initial: i64,
    /// The lowest sum that is allowed.
    pub min: Option<i64>,
    /// The highest sum that is allowed.
    pub max: Option<i64>,
    /// The TTL of a key that the increment creates; an existing key keeps its own.
    pub ttl: Option<Duration>,
    /// Whether `ttl` also resets the TTL of an existing key.
    pub renew_ttl: bool,
}

/// The result of an increment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Counted {
    /// The sum, and the version that it has.
    pub answer: IncrAnswer,
    /// The response metadata.
    pub facts: Facts,
}

impl Default for Incr {
    fn default() -> Self {
        Self { by: 1, initial: 0, min: None, max: None, ttl: None, renew_ttl: false }
    }
}

impl Counted {
    /// Returns the sum.
    pub fn value(&self) -> i64 {
        self.answer.value.0
    }
}

impl Client {
    /// Adds to the number under `key`.
    pub async fn incr(&self, key: &[u8], step: &Incr, condition: &Condition) -> Result<Counted, ClientError> {
        let request = IncrRequest {
            by: Exact(step.by),
            initial: Exact(step.initial),
            min: step.min.map(Exact),
            max: step.max.map(Exact),
            ttl: Ttl(step.ttl).text(),
            renew_ttl: step.renew_ttl,
        };
        let call = ApiRequest::post_json(key::target_at(PATH, key), &request);
        let headers = [call.headers.clone(), condition.to_headers()].concat();
        let answer = self.send_routed(key, ApiRequest { headers, ..call }.writing(vec![key.to_vec()])).await?;
        Ok(Counted { answer: answer.parse_json(true)?, facts: Facts::from_headers(&answer.headers) })
    }
}
