//! Calls about one key.

use std::time::Duration;

use bytes::Bytes;
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};

use super::answer::{header_number, header_text};
use super::{ApiRequest, ApiResponse, Client, ClientError, append_query_parameter};
use crate::api::problem::code;
use crate::api::session::SequentialKey;
use crate::api::ttl::Ttl;
use crate::api::units::{duration_to_ms, format_ms};
use crate::api::{header, key};

/// What a read found, and the response metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Read {
    /// The value and its version, if the key exists.
    pub found: Option<Found>,
    /// The response metadata.
    pub facts: Facts,
}

/// A value and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// The version, for conditions. Opaque; it includes its quotes.
    pub etag: String,
    /// The version, as a number that only grows.
    pub revision: u64,
    /// The remaining time to live, in milliseconds.
    pub expires_in_ms: Option<u64>,
}

/// Response metadata: which replica answered, and how current it was.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Facts {
    /// The shard of the key.
    pub shard: u32,
    /// The node whose state answered.
    pub node: u32,
    /// The shard's leader, as that node knows it.
    pub leader: Option<u32>,
    /// The term of the shard's leader: `term.node`.
    pub term: String,
    /// The shard's count of mutations as of the answer.
    pub applied: u64,
    /// The shard's own clock as of the answer, in Unix milliseconds.
    pub log_time_ms: u64,
    /// What the answer promises.
    pub consistency: String,
    /// How old the answer is at most, in milliseconds, if it is a stale one.
    pub staleness_ms: Option<u64>,
    /// The version of the slot map.
    pub map_epoch: u64,
}

/// A key's current state, as reported with a failed condition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Current {
    /// Its version; `None`: there is no such key.
    pub revision: Option<u64>,
    /// The response metadata.
    pub facts: Facts,
}

/// What a read asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The answer reflects every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// Linearizable, as long as the clocks of two nodes run at nearly the same rate.
    Lease,
    /// The answer may miss the latest writes, and says how old it is at most.
    Stale {
        /// The greatest age that the answer may have: see also [`Self::max_staleness`].
        max_staleness_ms: Option<u64>,
        /// How many mutations of the key's shard the answer must reflect: the `applied` of an earlier answer's
        /// facts. The read waits for those mutations, within its timeout.
        min_revision: Option<u64>,
    },
}

/// What must hold for a key before it is changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Nothing.
    #[default]
    Always,
    /// There is no such key.
    Absent,
    /// The key has this ETag.
    EtagIs(String),
}

/// A value that was stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Stored {
    /// Whether there was no such key before.
    pub created: bool,
    /// The new version, for conditions.
    pub etag: String,
    /// The new version, as a number.
    pub revision: u64,
    /// The remaining time to live, in milliseconds.
    pub expires_in_ms: Option<u64>,
    /// The response metadata.
    pub facts: Facts,
}

/// A key that is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Deleted {
    /// Whether the key existed before the deletion.
    pub existed: bool,
    /// A number higher than any version that the key had.
    pub revision: u64,
    /// The response metadata.
    pub facts: Facts,
}

impl Client {
    /// Reads `key`.
    pub async fn get(&self, key: &[u8], consistency: Consistency) -> Result<Read, ClientError> {
        let mut target = key::target(key);
        consistency.append_query_parameters(&mut target);
        let call = ApiRequest::new(Method::GET, target);
        // Any replica gives a stale answer.
        let sent = match consistency {
            Consistency::Stale { .. } => self.send(call).await,
            Consistency::Linearizable | Consistency::Lease => self.send_routed(key, call).await,
        };
        parse_read_response(sent)
    }

    /// Waits up to `wait` until `key` has another version, then reads it. `None`: it did not change.
    pub async fn get_changed(&self, key: &[u8], etag: &str, wait: Duration) -> Result<Option<Read>, ClientError> {
        let sent = self.send(long_poll_request(key, wait).with_header("if-none-match", etag)).await;
        if sent.as_ref().is_ok_and(|response| response.status == StatusCode::NOT_MODIFIED) {
            return Ok(None);
        }
        parse_read_response(sent).map(Some)
    }

    /// Waits up to `wait` until `key` exists, then reads it.
    pub async fn get_appeared(&self, key: &[u8], wait: Duration) -> Result<Read, ClientError> {
        parse_read_response(self.send(long_poll_request(key, wait)).await)
    }

    /// Stores `value` under `key`. It lives for `ttl`, a [`Duration`], or forever: `None`.
    pub async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        ttl: impl Into<Ttl>,
        condition: &Condition,
    ) -> Result<Stored, ClientError> {
        let mut target = key::target(key);
        if let Some(ttl) = ttl.into().text() {
            append_query_parameter(&mut target, "ttl", &ttl);
        }
        let call = ApiRequest { headers: condition.to_headers(), body: value, ..ApiRequest::new(Method::PUT, target) };
        let response = self.send_routed(key, call.writing(vec![key.to_vec()])).await?;
        Ok(Stored {
            created: response.status == StatusCode::CREATED,
            etag: header_text(&response.headers, "etag").unwrap_or_default(),
            revision: response.revision(true)?,
            expires_in_ms: response.expires_in_ms(),
            facts: Facts::from_headers(&response.headers),
        })
    }

    /// Stores `value` under `prefix` and 16 digits, which are greater than those of any sequential key before.
    pub async fn put_sequential(
        &self,
        prefix: &[u8],
        value: Bytes,
        ttl: impl Into<Ttl>,
    ) -> Result<SequentialKey, ClientError> {
        let mut target = format!("{}?prefix64={}", key::PATH, key::to_key64(prefix));
        if let Some(ttl) = ttl.into().text() {
            append_query_parameter(&mut target, "ttl", &ttl);
        }
        self.send(ApiRequest { body: value, ..ApiRequest::new(Method::POST, target) }).await?.parse_json(true)
    }

    /// Removes `key`.
    pub async fn delete(&self, key: &[u8], condition: &Condition) -> Result<Deleted, ClientError> {
        let call = ApiRequest { headers: condition.to_headers(), ..ApiRequest::new(Method::DELETE, key::target(key)) };
        let response = self.send_routed(key, call.writing(vec![key.to_vec()])).await?;
        Ok(Deleted {
            existed: header_text(&response.headers, header::EXISTED).as_deref() == Some("true"),
            revision: response.revision(true)?,
            facts: Facts::from_headers(&response.headers),
        })
    }
}

impl Found {
    /// Returns what is left of the key's time to live; `None`: the key lives until it is deleted.
    pub fn expires_in(&self) -> Option<Duration> {
        self.expires_in_ms.map(Duration::from_millis)
    }
}

impl Stored {
    /// Returns what is left of the key's time to live; `None`: the key lives until it is deleted.
    pub fn expires_in(&self) -> Option<Duration> {
        self.expires_in_ms.map(Duration::from_millis)
    }
}

/// Returns a long-poll read, which any node accepts.
fn long_poll_request(key: &[u8], wait: Duration) -> ApiRequest {
    let mut target = key::target(key);
    append_query_parameter(&mut target, "wait", &format_ms(duration_to_ms(wait)));
    ApiRequest { long_poll_wait: wait, ..ApiRequest::new(Method::GET, target) }
}

/// Parses the response to a read, including "not found".
pub(super) fn parse_read_response(sent: Result<ApiResponse, ClientError>) -> Result<Read, ClientError> {
    match sent {
        Ok(response) => {
            let value = response.body.clone();
            let etag = header_text(&response.headers, "etag").unwrap_or_default();
            let (revision, expires_in_ms) = (response.revision(false)?, response.expires_in_ms());
            let found = Some(Found { value, etag, revision, expires_in_ms });
            Ok(Read { found, facts: Facts::from_headers(&response.headers) })
        }
        Err(ClientError::Problem { problem, headers, .. }) if problem.code == code::KEY_NOT_FOUND => {
            Ok(Read { found: None, facts: Facts::from_headers(&headers) })
        }
        Err(error) => Err(error),
    }
}

impl ClientError {
    /// Returns the key's current state, if the error is a failed condition.
    pub fn current(&self) -> Option<Current> {
        let Self::Problem { problem, headers, .. } = self else { return None };
        let revision = header_number(headers, header::REVISION);
        (problem.code == code::PRECONDITION_FAILED).then(|| Current { revision, facts: Facts::from_headers(headers) })
    }
}

impl Consistency {
    /// Returns a stale consistency level with this staleness bound.
    pub fn max_staleness(age: Duration) -> Self {
        Self::Stale { max_staleness_ms: Some(duration_to_ms(age)), min_revision: None }
    }

    pub(super) fn append_query_parameters(self, target: &mut String) {
        let name = match self {
            Self::Linearizable => "linearizable",
            Self::Lease => "lease",
            Self::Stale { .. } => "stale",
        };
        append_query_parameter(target, "consistency", name);
        if let Self::Stale { max_staleness_ms: Some(ms), .. } = self {
            append_query_parameter(target, "max_staleness", &format_ms(ms));
        }
        if let Self::Stale { min_revision: Some(revision), .. } = self {
            append_query_parameter(target, "min_revision", &revision.to_string());
        }
    }
}

impl Condition {
    pub(super) fn to_headers(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Always => vec![],
            Self::Absent => vec![("if-none-match", "*".to_owned())],
            Self::EtagIs(etag) => vec![("if-match", etag.clone())],
        }
    }
}

impl ApiResponse {
    /// Returns the revision, which every success from a steadfast node has.
    fn revision(&self, mutates: bool) -> Result<u64, ClientError> {
        header_number(&self.headers, header::REVISION).ok_or_else(|| ClientError::Strange {
            endpoint: self.endpoint.clone(),
            why: format!("responded without {}", header::REVISION),
            mutates,
        })
    }

    fn expires_in_ms(&self) -> Option<u64> {
        header_number(&self.headers, header::EXPIRES_IN)
    }
}

impl Facts {
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        Self {
            shard: header_number(headers, header::SHARD).unwrap_or_default(),
            node: header_number(headers, header::NODE).unwrap_or_default(),
            leader: header_number(headers, header::LEADER),
            term: header_text(headers, header::TERM).unwrap_or_default(),
            applied: header_number(headers, header::APPLIED).unwrap_or_default(),
            log_time_ms: header_number(headers, header::LOG_TIME).unwrap_or_default(),
            consistency: header_text(headers, header::CONSISTENCY).unwrap_or_default(),
            staleness_ms: header_number(headers, header::STALENESS_MS),
            map_epoch: header_number(headers, header::MAP_EPOCH).unwrap_or_default(),
        }
    }
}
