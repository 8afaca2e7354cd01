//! Asks the cluster what has changed, for as long as a near cache is read.

use std::sync::Arc;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::clock::Moment;
use super::store::NearStore;
use crate::api::key::{from_key64, to_key64};
use crate::api::watch::{CHANGES_PATH, ChangesAnswer};
use crate::{ApiRequest, Client, ClientError, append_query_parameter};

/// How often a near cache polls for changed keys within its staleness bound. A poll may thus take three quarters of the
/// bound before hits stop.
const POLLS_PER_BOUND: u32 = 4;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Longest time between polls for changed keys. Rarer polls would find the server's history gone, or too many changes.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long a near cache goes on polling for changed keys after its last read.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Polls for changed keys while the near cache is being read, from its first read on. Never returns.
pub(super) async fn poll_while_read(client: Client, store: Arc<NearStore>, prefix: Vec<u8>, staleness_max: Duration) {
    let interval = (staleness_max / POLLS_PER_BOUND).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
    let (mut position, mut idle_at) = (None, Instant::now());
    loop {
        let began = Instant::now();
        if store.take_was_read() {
            idle_at = began + IDLE_TIMEOUT;
        } else if idle_at <= began {
            store.first_read.notified().await;
            continue;
        }
        let poll = store.begin_poll(Moment::now());
        match client.changes(&prefix, position.as_deref()).await {
            Ok(changes) => {
                let keys: Option<Vec<_>> = changes.keys64.iter().map(|key| from_key64(key.as_bytes())).collect();
                store.confirm(poll, keys.as_deref().filter(|_| changes.complete));
                position = Some(changes.position);
                sleep_until(began + POLL_INTERVAL_MIN).await;
                // Either way it is time for the next poll.
                let _woken_or_due = timeout_at(began + interval, store.poll_wanted.notified()).await;
            }
            Err(error) => {
                tracing::debug!(%error, "a near cache was not confirmed");
                store.record_poll_error(error.to_string());
                sleep_until(began + if error.is_transient() { interval } else { POLL_INTERVAL_MAX }).await;
            }
        }
    }
}

impl Client {
    async fn changes(&self, prefix: &[u8], after: Option<&str>) -> Result<ChangesAnswer, ClientError> {
        let mut target = CHANGES_PATH.to_owned();
        append_query_parameter(&mut target, "prefix64", &to_key64(prefix));
        if let Some(after) = after {
            append_query_parameter(&mut target, "after", &utf8_percent_encode(after, NON_ALPHANUMERIC).to_string());
        }
        self.send(ApiRequest::new(Method::GET, target)).await?.parse_json(false)
    }
}
