//! The receiving half of a snapshot's transfer: chunks go to disk as they come, then the whole is
//! published, read back and installed.
//!
//! A leader's snapshot holds only committed state, so publishing it is safe whatever happens to the
//! leader; the vote only decides whether it is installed now.
//!
//! # A log that reaches the snapshot
//!
//! A snapshot is installed only if the log lacks its last entry. Otherwise it counts as a heartbeat that commits that
//! entry, and openraft 0.10.0-alpha.37 never sees it, which would go wrong in two ways:
//!
//! - If the entry is committed here, it replies at once, though the log may not be synced that far. After a crash the
//!   leader would find acknowledged entries missing, and have the replica stopped as damaged.
//! - If not, it installs the snapshot and moves its cursor of submitted entries back. Applying then stalls until the
//!   next write, and may overtake the installation.

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse};
use openraft::storage::Snapshot;
use steadfast_codec::types::LogPosition;

use crate::replica::Shard;
use crate::replica::rpc::messages::{
    SnapshotBegin, SnapshotChunk, SnapshotFinish, check_target, decode_request, encode_answer,
};
use crate::replica::rpc::snapshot_meta;
use crate::replica::types::{RaftVote, Types, log_id};
use crate::snapshot::{Manifest, SnapshotWriter, Tally};
use crate::sys::runtime;
use crate::transport::frame::{Kind, Reason, Refused};

/// The incoming transfer, if any. A new one replaces a stalled one.
#[derive(Debug, Default)]
pub struct Receiving {
    /// Fair, so chunks that arrive in order are written in order.
    transfer: tokio::sync::Mutex<Option<Transfer>>,
}

struct Transfer {
    id: u64,
    vote: RaftVote,
    manifest: Manifest,
    tally: Tally,
    /// `None` where the replica turned out to have applied as much already.
    writer: Option<Box<dyn SnapshotWriter>>,
}

impl Shard {
    /// Answers a message of a snapshot's transfer.
    pub async fn receive(&self, kind: Kind, body: Bytes) -> Result<Bytes, Refused> {
        if kind == Kind::SnapshotBegin {
            let (to, begin) = decode_request(body)?;
            check_target(to, self.me())?;
            self.begin(begin).await?;
            return Ok(encode_answer(&()));
        }
        if kind == Kind::SnapshotChunk {
            let (to, chunk) = decode_request(body)?;
            check_target(to, self.me())?;
            self.chunk(chunk).await?;
            return Ok(encode_answer(&()));
        }
        let (to, finish) = decode_request(body)?;
        check_target(to, self.me())?;
        // In a task of its own: the connection may break, and this handler with it, while openraft
        // installs; the slot must stay taken until it is done.
        let shard = self.clone();
        let finished = runtime::spawn(async move { shard.finish(finish).await }).await;
        let response = finished.map_err(|error| refused(&error))??;
        Ok(encode_answer(&response))
    }

    async fn begin(&self, begin: SnapshotBegin) -> Result<(), Refused> {
        let mut transfer = self.inner.receiving.transfer.lock().await;
        // Abandon a stalled transfer first: its writer deletes what it wrote, and the next attempt
        // is usually for the same position.
        if let Some(stalled) = transfer.take().and_then(|stalled| stalled.writer) {
            self.snapshots().abandon(stalled).await;
        }
        let position = begin.manifest.position;
        let has = Some(position) <= self.content().position;
        let writer = match has {
            true => None,
            false => Some(self.snapshots().begin(position).await.map_err(|error| refused(&error))?),
        };
        tracing::info!(group = %self.group(), %position, skipped = has, "receiving a snapshot");
        let SnapshotBegin { transfer: id, vote, manifest } = begin;
        *transfer = Some(Transfer { id, vote, manifest, tally: Tally::default(), writer });
        Ok(())
    }

    async fn chunk(&self, chunk: SnapshotChunk) -> Result<(), Refused> {
        let mut slot = self.inner.receiving.transfer.lock().await;
        let transfer = current(&mut slot, chunk.transfer)?;
        if chunk.number != transfer.tally.chunks() {
            let text = format!("chunk {} came after {}", chunk.number, transfer.tally.chunks());
            return Err(Refused::new(Reason::Malformed, text));
        }
        transfer.tally.add(&chunk.bytes);
        let Some(writer) = transfer.writer.take() else { return Ok(()) };
        let writer =
            self.snapshots().append(writer, chunk.bytes).await.map_err(|error| refused(&error))?;
        transfer.writer = Some(writer);
        Ok(())
    }

    async fn finish(&self, finish: SnapshotFinish) -> Result<SnapshotResponse<Types>, Refused> {
        let mut slot = self.inner.receiving.transfer.lock().await;
        current(&mut slot, finish.transfer)?;
        let Some(transfer) = slot.take() else { return Err(unknown()) };
        let Transfer { vote, manifest, tally, writer, .. } = transfer;
        let position = manifest.position;
        let Some(writer) = writer else {
            return self.commit_to(vote, position).await?.ok_or_else(unknown);
        };
        if tally.manifest(manifest.group, manifest.position, manifest.membership.clone())
            != manifest
        {
            self.snapshots().abandon(writer).await;
            let text = "the chunks do not match the manifest";
            return Err(Refused::new(Reason::Malformed, text));
        }
        let meta = snapshot_meta(&manifest)?;
        let data =
            self.snapshots().finish(writer, manifest).await.map_err(|error| refused(&error))?;
        if let Some(response) = self.commit_to(vote, position).await? {
            return Ok(response);
        }
        let installed = self.raft().install_full_snapshot(vote, Snapshot { meta, snapshot: data });
        installed.await.map_err(|fatal| halted(&fatal))?;
        // A late append may have reached the position just before, and committed it: then nothing was installed.
        self.commit_to(vote, position).await?.ok_or_else(unknown)
    }

    /// Gives openraft the heartbeat of this leader that commits `position`. Returns the reply for the leader, once
    /// the vote and the log are synced; `None` if the log lacks that entry.
    async fn commit_to(
        &self,
        vote: RaftVote,
        position: LogPosition,
    ) -> Result<Option<SnapshotResponse<Types>>, Refused> {
        let last = Some(log_id(position));
        let entries = Vec::new();
        let beat = AppendEntriesRequest { vote, prev_log_id: last, entries, leader_commit: last };
        Ok(match self.raft().append_entries(beat).await.map_err(|error| halted(&error))? {
            AppendEntriesResponse::Success => Some(SnapshotResponse { vote }),
            AppendEntriesResponse::HigherVote(vote) => Some(SnapshotResponse { vote }),
            AppendEntriesResponse::Conflict | AppendEntriesResponse::PartialSuccess(_) => None,
        })
    }
}

fn current(slot: &mut Option<Transfer>, id: u64) -> Result<&mut Transfer, Refused> {
    slot.as_mut().filter(|transfer| transfer.id == id).ok_or_else(unknown)
}

fn unknown() -> Refused {
    Refused::new(Reason::NotNow, "that transfer is not in progress; start again")
}

fn halted(error: &impl std::error::Error) -> Refused {
    Refused::new(Reason::Halted, error.to_string())
}

fn refused(error: &impl std::error::Error) -> Refused {
    Refused::new(Reason::NotNow, format!("the snapshot cannot be stored: {error}"))
}

impl std::fmt::Debug for Transfer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Transfer({} at {})", self.manifest.group, self.manifest.position)
    }
}
