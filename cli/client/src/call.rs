//! A request, before it has an endpoint.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde::Serialize;

use crate::api::units::format_ms;
use crate::api::{READ_TIMEOUT_DEFAULT, WRITE_TIMEOUT_DEFAULT, bulk, command, incr, key, many, prefix, txn, watch};

/// The routes about keys.
const KEY_PATHS: [&str; 11] = [
    key::PATH,
    incr::PATH,
    txn::PATH,
    command::PATH,
    many::MGET_PATH,
    many::BATCH_PATH,
    prefix::PATH,
    watch::WATCH_PATH,
    watch::CHANGES_PATH,
    bulk::EXPORT_PATH,
    bulk::IMPORT_PATH,
];

/// The routes about keys that take a lock's fencing token, a session and an idempotency key.
const MODIFIABLE_PATHS: [&str; 5] = [key::PATH, incr::PATH, txn::PATH, command::PATH, many::BATCH_PATH];

#[derive(Clone, Debug)]
pub(super) struct IdempotencyKey {
    pub(super) text: String,
    pub(super) sequence: u64,
}

#[derive(Clone, Debug)]
pub(super) struct ApiRequest {
    pub(super) method: Method,
    /// The path and the query.
    pub(super) target: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Bytes,
    /// What `--show-curl` shows in place of a body that has a secret.
    pub(super) shown_body: Option<Bytes>,
    pub(super) default_timeout: Duration,
    /// Extra time for a long poll.
    pub(super) long_poll_wait: Duration,
    /// Whether the server takes the caller's timeout as a parameter.
    pub(super) takes_timeout: bool,
    /// Whether the request could change anything.
    pub(super) mutates: bool,
    pub(super) idempotency_key: Option<IdempotencyKey>,
    /// The keys that the request may change, for near caches. `None`: any key.
    pub(super) written_keys: Option<Vec<Vec<u8>>>,
}

impl ApiRequest {
    /// Returns a request without headers and body.
    pub(super) fn new(method: Method, target: String) -> Self {
        let mutates = method != Method::GET;
        Self {
            mutates,
            method,
            target,
            headers: Vec::new(),
            body: Bytes::new(),
            shown_body: None,
            default_timeout: if mutates { WRITE_TIMEOUT_DEFAULT } else { READ_TIMEOUT_DEFAULT },
            long_poll_wait: Duration::ZERO,
            takes_timeout: true,
            idempotency_key: None,
            written_keys: None,
        }
    }

    /// Returns a read of a node's own state, whose route has no `timeout` parameter.
    pub(super) fn get_node_local(target: impl Into<String>) -> Self {
        Self { takes_timeout: false, ..Self::new(Method::GET, target.into()) }
    }

    pub(super) fn with_default_timeout(self, default_timeout: Duration) -> Self {
        Self { default_timeout, ..self }
    }

    pub(super) fn post_json(target: String, body: &impl Serialize) -> Self {
        Self::post_json_bytes(target, serde_json::to_vec(body).expect("strings and numbers become JSON"))
    }

    /// Returns a request whose body is this JSON.
    pub(super) fn post_json_bytes(target: String, body: Vec<u8>) -> Self {
        Self {
            headers: vec![("content-type", "application/json".to_owned())],
            body: body.into(),
            ..Self::new(Method::POST, target)
        }
    }

    /// Marks the request as read-only, whatever its method.
    pub(super) fn read_only(self) -> Self {
        Self { mutates: false, default_timeout: READ_TIMEOUT_DEFAULT, ..self }
    }

    /// Declares that the request changes no keys but `keys`.
    pub(super) fn writing(self, keys: Vec<Vec<u8>>) -> Self {
        Self { written_keys: Some(keys), ..self }
    }

    pub(super) fn with_header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub(super) fn with_idempotency_key(&self, key: IdempotencyKey) -> Self {
        Self { idempotency_key: Some(key), ..self.clone() }
    }

    pub(super) fn takes_modifiers(&self) -> bool {
        self.mutates && MODIFIABLE_PATHS.iter().any(|path| self.target.starts_with(path))
    }

    pub(super) fn is_batch(&self) -> bool {
        self.target.starts_with(many::BATCH_PATH)
    }

    /// Whether the server takes a database as a parameter.
    pub(super) fn takes_db(&self) -> bool {
        KEY_PATHS.iter().any(|path| self.target.starts_with(path))
    }

    /// Returns the request's path and query, with `timeout` added if the route takes one.
    pub(super) fn target_with_timeout(&self, timeout: Option<Duration>) -> String {
        let mut target = self.target.clone();
        if let Some(timeout) = timeout.filter(|_| self.takes_timeout) {
            // A server counts whole milliseconds, and takes no less than one.
            let ms = u64::try_from(timeout.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
            append_query_parameter(&mut target, "timeout", &format_ms(ms.max(1)));
        }
        target
    }
}

/// Adds a parameter whose value needs no escaping.
pub(super) fn append_query_parameter(target: &mut String, name: &str, value: &str) {
    target.push(if target.contains('?') { '&' } else { '?' });
    target.push_str(name);
    target.push('=');
    target.push_str(value);
}
