//! What a stream does besides storing files. Listing a large archive takes longer than a mark, so that runs beside it.

use std::io;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use steadfast_client::Client;
use steadfast_client::api::backup::StoredBackup;
use steadfast_sys::runtime::spawn_blocking;
use tokio::time::Instant;

use super::name::ArchivedName;
use super::{Archive, chain};
use crate::environment::say;

/// How often the cluster is told that its data is stored, for the alert on the age of backups.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Upkeep {
    recorded_at: Option<Instant>,
    /// Whether a whole backup has been stored since the last trim: files become unneeded only then.
    is_trim_due: bool,
    running: Option<BoxFuture<'static, UpkeepOutcome>>,
}

struct UpkeepOutcome {
    trimmed: io::Result<()>,
    has_gap: io::Result<bool>,
}

impl Upkeep {
    pub(crate) async fn after_file(
        &mut self,
        client: &Client,
        archive: &Archive,
        last: ArchivedName,
        keep_ms: Option<u64>,
    ) {
        self.is_trim_due |= last.base().is_none();
        let is_due = last.base().is_none() || self.recorded_at.is_none_or(|at| RECORD_INTERVAL < at.elapsed());
        if is_due {
            self.recorded_at = Some(Instant::now());
            if let Err(error) = client.record_backup(StoredBackup { taken_at_ms: last.at_ms }).await {
                say(&format!("warning: the cluster's metrics may not show the last mark: {error}"));
            }
        }
        if self.running.is_some() || !is_due && !self.is_trim_due {
            return;
        }
        let trims = std::mem::take(&mut self.is_trim_due);
        let archive = archive.clone();
        let work = spawn_blocking(move || UpkeepOutcome {
            trimmed: keep_ms.filter(|_| trims).map_or(Ok(()), |keep_ms| archive.trim(last, keep_ms)),
            has_gap: archive.names().map(|names| chain::chain_to(&names, last).is_none()),
        });
        self.running = Some(work.map(|ended| ended.expect("it has not panicked")).boxed());
    }

    /// Whether a listing that has ended since the last call lacks a file that the stream's marks need.
    pub(crate) fn has_found_a_gap(&mut self) -> bool {
        let Some(UpkeepOutcome { trimmed, has_gap }) = self.running.as_mut().and_then(FutureExt::now_or_never) else {
            return false;
        };
        self.running = None;
        if let Err(error) = trimmed {
            say(&format!("warning: old files cannot be removed: {error}"));
        }
        has_gap
            .inspect_err(|error| say(&format!("warning: the stream's files cannot be listed: {error}")))
            .unwrap_or(false)
    }
}
