//! Finds out whether the cluster would evict keys to make room for an import, or has done so.
//!
//! The first goes by one node's memory, and an estimate. The second tells of what that has missed. A node that does not
//! answer is no error here, since the import meets that itself.

use std::time::Duration;

use steadfast_client::Client;
use steadfast_client::api::cluster::Warning;
use steadfast_client::api::units::format_size;
use steadfast_client::exit::Exit;
use tokio::time::{Instant, sleep};

use crate::command::error::CliError;

/// How long a full node may take to evict: it requests evictions from the leaders once a second.
const EVICTION_DELAY_MAX: Duration = Duration::from_millis(2_500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node may evict once less than 1/N of its limit is free.
const FREE_MEMORY_DIVISOR: u64 = 32;

/// About what a key takes in memory, beyond the text of its line.
const KEY_OVERHEAD_BYTES: u64 = 64;

/// Refuses to send a `part` for which the cluster would evict keys. So many `lines` have been imported.
pub(super) async fn check_room(client: &Client, part: &[u8], lines: u64) -> Result<(), CliError> {
    let Ok(cache) = client.cache_stats_from_any_node().await else { return Ok(()) };
    let keys = part.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count() as u64;
    let needed_bytes = cache.memory_bytes + part.len() as u64 + keys * KEY_OVERHEAD_BYTES;
    let Some(bytes_max) = cache.memory_bytes_max.filter(|max| cache.policy != "noeviction" && *max < needed_bytes)
    else {
        return Ok(());
    };
    let (state, resume) = match lines {
        0 => ("unchanged: nothing was imported".to_owned(), ""),
        _ => (format!("everything up to line {lines} is imported, and nothing after it"), " with --resume"),
    };
    Err(CliError::Failed {
        what: format!(
            "the next keys do not fit into a node's {}, so the cluster would evict keys",
            format_size(bytes_max)
        ),
        state,
        advice: format!("give the nodes more memory, or add --allow-eviction; then repeat the command{resume}"),
        exit: Exit::Refused,
    })
}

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
