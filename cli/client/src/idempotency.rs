//! Repeats a write whose outcome is unknown, under an idempotency key, until it is known or the time is up.
//!
//! A client has one random key for each write in flight, and uses it again with the next `sequence`. So what the cluster
//! keeps for it does not grow with its writes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::call::IdempotencyKey;
use super::{ApiRequest, ApiResponse, Client, ClientError, SyncBoxFuture};
use crate::api::header;
use crate::api::problem::{Outcome, code};

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The keys that no write uses at present.
#[derive(Debug, Default)]
pub(super) struct IdempotencyKeyPool(Mutex<Vec<IdempotencyKey>>);

impl IdempotencyKeyPool {
    fn take(&self) -> Option<IdempotencyKey> {
        let last = self.0.lock().pop().or_else(new_key)?;
        Some(IdempotencyKey { sequence: last.sequence + 1, ..last })
    }
}

/// Puts requests in order: once the cluster has run one, it refuses those that were sent before, however late they come.
#[derive(Debug)]
pub(super) struct RequestOrder {
    client: Client,
    key: Option<(Arc<IdempotencyKeyPool>, IdempotencyKey)>,
}

impl RequestOrder {
    pub(super) fn new(client: &Client) -> Self {
        let key = client.key_pool.as_ref().and_then(|pool| Some((Arc::clone(pool), pool.take()?)));
        Self { client: client.clone(), key }
    }

    /// Returns an order that orders nothing, for requests that are harmless if they come late.
    pub(super) fn unordered(client: &Client) -> Self {
        Self { client: client.clone(), key: None }
    }

    pub(super) fn send(&mut self, call: ApiRequest) -> SyncBoxFuture<'_, Result<ApiResponse, ClientError>> {
        Box::pin(async move {
            if let Some((_, key)) = &mut self.key {
                key.sequence += 1;
                let result = self.client.send(call.with_idempotency_key(key.clone())).await;
                if !result.as_ref().is_err_and(refuses_key) {
                    return result;
                }
            }
            self.client.send(call).await
        })
    }
}

impl Drop for RequestOrder {
    fn drop(&mut self) {
        if let Some((pool, key)) = self.key.take() {
            pool.0.lock().push(key);
        }
    }
}

/// Whether the shard has no room for the key, and would take the request without it.
fn refuses_key(error: &ClientError) -> bool {
    error.has_code(code::IDEMPOTENCY_FULL)
}

fn new_key() -> Option<IdempotencyKey> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).ok()?;
    Some(IdempotencyKey { text: format!("{:032x}", u128::from_be_bytes(bytes)), sequence: 0 })
}

impl Client {
    /// Sends a write of keys so that it takes effect at most once.
    pub(super) async fn send_write_once(
        &self,
        best: Option<String>,
        call: &ApiRequest,
        deadline: Instant,
    ) -> Result<ApiResponse, ClientError> {
        if let Some(text) = self.idempotency_key.clone() {
            return self
                .send_until_known(best, &call.with_idempotency_key(IdempotencyKey { text, sequence: 0 }), deadline)
                .await;
        }
        // The items of a batch fail one by one, which a second attempt without a key could reorder.
        let pool = self.key_pool.as_ref().filter(|_| !call.is_batch());
        let Some((pool, key)) = pool.and_then(|pool| Some((pool, pool.take()?))) else {
            return self.send_to_responsive_node(best, call, deadline).await;
        };
        let result = self.send_until_known(best.clone(), &call.with_idempotency_key(key.clone()), deadline).await;
        pool.0.lock().push(key);
        if !result.as_ref().is_err_and(refuses_key) {
            return result;
        }
        self.send_to_responsive_node(best, call, deadline).await
    }

    async fn send_until_known(
        &self,
        best: Option<String>,
        call: &ApiRequest,
        deadline: Instant,
    ) -> Result<ApiResponse, ClientError> {
        let doubt = match self.send_to_responsive_node(best, call, deadline).await {
            Err(error) if error.outcome() == Outcome::Unknown => error,
            known => return known,
        };
        while Instant::now() + RETRY_PAUSE < deadline {
            match self.send_to_responsive_node(None, call, deadline).await {
                Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
                Err(error) if !holds_for_all_attempts(&error) => break,
                known => return known,
            }
        }
        Err(doubt)
    }
}

/// Whether an error is the shard's answer, which every attempt gets. Other errors say nothing of earlier attempts.
fn holds_for_all_attempts(error: &ClientError) -> bool {
    let is_result = matches!(error, ClientError::Problem { headers, .. } if headers.contains_key(header::APPLIED));
    is_result || error.has_code(code::FENCED) || error.has_code(code::NO_SUCH_SESSION)
}
