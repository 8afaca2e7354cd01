//! Finds out whether the cluster evicted keys to make room for an import.
//!
//! This only adds a warning, so a node that does not answer is no error here.

use std::time::Duration;

use steadfast_client::Client;
use steadfast_client::api::cluster::Warning;
use tokio::time::{Instant, sleep};

/// How long a full node may take to evict: it requests evictions from the leaders once a second.
const EVICTION_DELAY_MAX: Duration = Duration::from_millis(2_500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node may evict once less than 1/N of its limit is free.
const FREE_MEMORY_DIVISOR: u64 = 32;

pub(super) async fn fetch_import_evicted_warning(client: &Client) -> Option<Warning> {
    find_warning(client, Warning::IMPORT_EVICTED).await
}

/// Returns the warning that an import evicted keys, if it differs from `before`. Waits for it if memory is short.
pub(super) async fn wait_for_new_eviction_warning(client: &Client, before: Option<&Warning>) -> Option<Warning> {
    let deadline = Instant::now() + EVICTION_DELAY_MAX;
    loop {
        // First, because eviction ends the shortage.
        let is_short = is_eviction_likely(client).await;
        let changed = fetch_import_evicted_warning(client).await.filter(|now| Some(now) != before);
        if changed.is_some() || !is_short || deadline <= Instant::now() {
            return changed;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn is_eviction_likely(client: &Client) -> bool {
    let Ok(cache) = client.cache_stats_from_any_node().await else { return false };
    let is_full = cache.memory_bytes_max.is_some_and(|max| max - max / FREE_MEMORY_DIVISOR < cache.memory_bytes);
    cache.policy != "noeviction" && (is_full || find_warning(client, Warning::UNEVEN_MEMORY).await.is_some())
}

async fn find_warning(client: &Client, code: &str) -> Option<Warning> {
    client.warnings().await.ok()?.into_iter().find(|warning| warning.code == code)
}
