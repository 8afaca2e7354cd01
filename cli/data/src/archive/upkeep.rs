//! What a stream does besides storing files. Listing a large archive takes longer than a mark, so that runs beside it.

use std::io;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use steadfast_sys::runtime::spawn_blocking;
use tokio::time::Instant;

use super::name::ArchivedName;
use super::{Archive, chain, is_in_s3};
use crate::environment::say;

/// How often the files that the last mark needs are looked for. In S3, that is the time for each request.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const FILES_PER_S3_REQUEST: u32 = 1_000;

#[derive(Default)]
pub(crate) struct Upkeep {
    checked_at: Option<Instant>,
    /// Whether a whole backup has been stored since the last trim: files become unneeded only then.
    is_trim_due: bool,
    running: Option<BoxFuture<'static, UpkeepOutcome>>,
}

/// The files since an archive's last whole backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Generation {
    pub(crate) last: ArchivedName,
    pub(crate) began_at_ms: u64,
    pub(crate) backup_bytes: u64,
    pub(crate) increment_bytes: u64,
    file_count: u32,
}

struct UpkeepOutcome {
    trimmed: io::Result<()>,
    has_gap: io::Result<bool>,
}

impl Generation {
    pub(crate) fn after(before: Option<Self>, last: ArchivedName, bytes: u64) -> Self {
        match before.filter(|_| last.base().is_some()) {
            Some(it) => Self { last, increment_bytes: it.increment_bytes + bytes, file_count: it.file_count + 1, ..it },
            None => Self { last, began_at_ms: last.at_ms, backup_bytes: bytes, increment_bytes: 0, file_count: 1 },
        }
    }
}

impl Upkeep {
    pub(crate) fn after_file(&mut self, archive: &Archive, generation: Generation, keep_ms: Option<u64>) {
        let Generation { last, began_at_ms, backup_bytes, file_count, .. } = generation;
        self.is_trim_due |= last.base().is_none();
        let requests = if is_in_s3(archive.place()) { file_count.div_ceil(FILES_PER_S3_REQUEST) } else { 1 };
        let is_check_due = self.checked_at.is_none_or(|at| requests * CHECK_INTERVAL < at.elapsed());
        if self.running.is_some() || !is_check_due && !self.is_trim_due {
            return;
        }
        self.checked_at = Some(Instant::now());
        let trims = std::mem::take(&mut self.is_trim_due);
        let archive = archive.clone();
        let work = spawn_blocking(move || UpkeepOutcome {
            trimmed: keep_ms
                .filter(|_| trims)
                .map_or(Ok(()), |keep_ms| archive.trim(last, backup_bytes, keep_ms, &[]).map(drop)),
            // The nodes' clocks differ a little, and with them the order of the marks' instants.
            has_gap: archive
                .names(began_at_ms.saturating_sub(chain::GAP_MS)..=u64::MAX)
                .map(|names| chain::chain_to(&names, last).is_none()),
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
