//! Tests of the log, on a simulated disk that loses unsynced data.

mod crash;
mod damage;
mod format;
mod handles;
mod limits;
mod model;
mod reading;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use steadfast_codec::types::{BootNumber, DirectoryId, GroupId, LeaderTerm, ReplicaId, ShardId, WalSequence};
use steadfast_sim::disk::SimDisk;
use steadfast_sim::simulate;
use steadfast_sys::disk::{Disk, DiskLatencies};
use steadfast_sys::runtime::{Task, spawn};

use super::*;

/// The directory of the log under test.
const LOG: &str = "/log";
/// Its directory id.
const ID: DirectoryId = DirectoryId(0xd1);
/// A log of small segments: sixteen blocks each.
const SMALL: WalConfig = WalConfig { segment_bytes: 64 << 10, segments_max: Some(3), memory_bytes_max: 1 << 20 };

fn test_location(disk: &SimDisk, boot: u64) -> WalHome {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    WalHome { disk, directory: PathBuf::from(LOG), id: ID, boot: BootNumber(boot) }
}

/// A log that is open, and its writer.
struct RunningWal {
    wal: Wal,
    writer: Task<std::io::Result<()>>,
}

/// Opens the log and runs its writer. Call it under [`with_seed`].
fn start_wal(disk: &SimDisk, boot: u64, config: WalConfig) -> Result<RunningWal, WalError> {
    let start = if boot == 1 { WalOpenMode::Create } else { WalOpenMode::Reopen };
    let (wal, writer) = open_wal(&test_location(disk, boot), start, config)?;
    let writer = spawn(writer.run_simulated(|| DiskLatencies::of_syncs(Duration::from_millis(1))));
    Ok(RunningWal { wal, writer })
}

impl RunningWal {
    fn group_log(&self, shard: u32) -> GroupLog {
        self.wal.group_log(group_id(shard))
    }

    /// Stops cleanly.
    async fn stop(self) {
        self.wal.close().await;
        self.writer.await.expect("no panic").expect("the disk works");
    }

    /// Ends the process at once. What it wrote stays.
    async fn kill(self, disk: &SimDisk) {
        self.writer.abort();
        assert!(self.writer.await.is_err_and(|error| error.is_cancelled()), "it was running");
        disk.kill_process();
    }
}

impl GroupLog {
    /// Returns all entries in `range`, on a disk whose calls take no time.
    pub(crate) fn entries_in(&self, range: Range<u64>) -> Vec<LogEntry> {
        self.try_entries_in(range).expect("the disk works")
    }

    fn try_entries_in(&self, mut range: Range<u64>) -> std::io::Result<Vec<LogEntry>> {
        let mut all = Vec::new();
        loop {
            let piece = self.entries(range.clone(), 2_000).now_or_never().expect("nobody waits")?;
            let Some(last) = piece.last() else { return Ok(all) };
            range.start = last.position.index + 1;
            all.extend(piece);
        }
    }
}

fn group_id(shard: u32) -> GroupId {
    GroupId::first_attempt(ShardId(shard))
}

fn log_position(term: u64, index: u64) -> LogPosition {
    LogPosition { term: LeaderTerm { number: term, leader: ReplicaId(1 << 32 | 1) }, index }
}

fn text_entry(term: u64, index: u64, text: &str) -> LogEntry {
    let payload = WalEntryPayload::Normal(Bytes::copy_from_slice(text.as_bytes()));
    LogEntry { position: log_position(term, index), payload }
}

fn sized_entry(term: u64, index: u64, bytes: usize) -> LogEntry {
    let payload = WalEntryPayload::Normal(Bytes::from(vec![b'x'; bytes]));
    LogEntry { position: log_position(term, index), payload }
}

fn vote_in_term(term: u64) -> Vote {
    Vote { term: log_position(term, 0).term, committed: false }
}

/// A callback that counts, and its count.
fn counting_callback() -> (Arc<AtomicUsize>, impl Fn() -> SyncCallback) {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    let done = move || -> SyncCallback {
        let counted = Arc::clone(&counted);
        Box::new(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        })
    };
    (count, done)
}

async fn append_durably(log: &GroupLog, entries: Vec<LogEntry>) {
    let (sender, durable) = tokio::sync::oneshot::channel();
    let done = Box::new(move || sender.send(()).expect("the test waits"));
    log.append(entries, done).await.expect("the writer runs");
    durable.await.expect("the disk works");
}

fn segment_files(disk: &SimDisk) -> Vec<PathBuf> {
    disk.list(Path::new(LOG)).expect("the directory is there")
}
