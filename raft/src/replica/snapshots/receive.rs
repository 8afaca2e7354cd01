//! The receiving half of a snapshot's transfer: chunks go to disk as they come, then the whole is
//! published, read back and installed.
//!
//! A leader's snapshot holds only committed state, so publishing it is safe whatever happens to the
//! leader; the vote only decides whether it is installed now.
//!
//! # A log that reaches the snapshot
//!
//! A snapshot is installed only if the log lacks its last entry. Otherwise it counts as a heartbeat that commits that
//! entry, so the replica keeps its state and the history of its events.

use futures_util::future::BoxFuture;
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use openraft::storage::Snapshot;
use steadfast_codec::types::LogPosition;
use steadfast_io::snapshot::{SnapshotChunkHasher, SnapshotManifest};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestRefusal};

use super::PartialSnapshot;
use crate::replica::Shard;
use crate::replica::rpc::messages::{SnapshotBeginRequest, SnapshotChunkPush, SnapshotFinishRequest};
use crate::replica::rpc::snapshot_meta;
use crate::replica::types::{OpenraftTypeConfig, RaftVote, to_raft_log_id};

/// The snapshot transfer that a replica is receiving, if any. A new transfer replaces a stalled one.
#[derive(Debug, Default)]
pub(crate) struct IncomingSnapshotSlot {
    /// The lock is fair, so chunks that arrive in order are written in order.
    transfer: tokio::sync::Mutex<Option<IncomingSnapshotTransfer>>,
}

struct IncomingSnapshotTransfer {
    id: u64,
    vote: RaftVote,
    manifest: SnapshotManifest,
    tally: SnapshotChunkHasher,
    /// `None` if the replica had already applied all that the snapshot covers.
    writer: Option<PartialSnapshot>,
}

impl Shard {
    pub fn handle_snapshot_begin(
        self,
        begin: SnapshotBeginRequest,
    ) -> BoxFuture<'static, Result<(), PeerRequestRefusal>> {
        Box::pin(async move {
            let mut transfer = self.inner.incoming_snapshot.transfer.lock().await;
            // Abandon a stalled transfer first: its writer deletes what it wrote, and the next attempt
            // is usually for the same position.
            if let Some(stalled) = transfer.take().and_then(|stalled| stalled.writer) {
                stalled.discard().await;
            }
            let position = begin.manifest.position;
            let has = Some(position) <= self.read_applied_state().position;
            let writer = match has {
                true => None,
                false => {
                    Some(self.snapshots().begin_receive(&begin.manifest).await.map_err(|it| snapshot_refusal(&it))?)
                }
            };
            tracing::info!(group = %self.group(), %position, skipped = has, "receiving a snapshot");
            let SnapshotBeginRequest { transfer: id, vote, manifest } = begin;
            *transfer =
                Some(IncomingSnapshotTransfer { id, vote, manifest, tally: SnapshotChunkHasher::default(), writer });
            Ok(())
        })
    }

    pub fn handle_snapshot_chunk(self, chunk: SnapshotChunkPush) -> BoxFuture<'static, Result<(), PeerRequestRefusal>> {
        Box::pin(async move {
            let mut slot = self.inner.incoming_snapshot.transfer.lock().await;
            let transfer = current_transfer(&mut slot, chunk.transfer)?;
            if chunk.number != transfer.tally.chunk_count() {
                let text = format!("chunk {} came after {}", chunk.number, transfer.tally.chunk_count());
                return Err(PeerRequestRefusal::new(PeerRefusalReason::Malformed, text));
            }
            transfer.tally.add_chunk(&chunk.bytes);
            let Some(writer) = transfer.writer.take() else { return Ok(()) };
            transfer.writer = Some(writer.append(chunk.bytes).await.map_err(|error| snapshot_refusal(&error))?);
            Ok(())
        })
    }

    pub fn handle_snapshot_finish(
        self,
        finish: SnapshotFinishRequest,
    ) -> BoxFuture<'static, Result<SnapshotResponse<OpenraftTypeConfig>, PeerRequestRefusal>> {
        Box::pin(async move {
            // In a task of its own: the connection may break, and this handler with it, while openraft
            // installs; the slot must stay taken until it is done.
            let installed =
                self.inner.load.tasks.clone().spawn(async move { self.publish_and_install(finish).await }).await;
            installed.map_err(|error| snapshot_refusal(&error))?
        })
    }

    async fn publish_and_install(
        &self,
        finish: SnapshotFinishRequest,
    ) -> Result<SnapshotResponse<OpenraftTypeConfig>, PeerRequestRefusal> {
        let mut slot = self.inner.incoming_snapshot.transfer.lock().await;
        current_transfer(&mut slot, finish.transfer)?;
        let Some(transfer) = slot.take() else { return Err(unknown_transfer_refusal()) };
        let IncomingSnapshotTransfer { vote, manifest, tally, writer, .. } = transfer;
        let position = manifest.position;
        let Some(writer) = writer else {
            return self.try_commit_from_local_log(vote, position).await?.ok_or_else(unknown_transfer_refusal);
        };
        if tally.to_manifest(manifest.group, manifest.position, manifest.membership.clone()) != manifest {
            writer.discard().await;
            let text = "the chunks do not match the manifest";
            return Err(PeerRequestRefusal::new(PeerRefusalReason::Malformed, text));
        }
        let meta = snapshot_meta(&manifest)?;
        let data = self.snapshots().finish_receive(writer, manifest).await.map_err(|error| snapshot_refusal(&error))?;
        if let Some(response) = self.try_commit_from_local_log(vote, position).await? {
            return Ok(response);
        }
        let installed = self.raft().install_full_snapshot(vote, Snapshot { meta, snapshot: data });
        installed.await.map_err(|fatal| halted_refusal(&fatal))
    }

    /// Gives openraft a heartbeat from the leader of `vote` that commits `position`. Returns the reply for the leader,
    /// once the vote and the log are synced; `None` if the log lacks that entry.
    async fn try_commit_from_local_log(
        &self,
        vote: RaftVote,
        position: LogPosition,
    ) -> Result<Option<SnapshotResponse<OpenraftTypeConfig>>, PeerRequestRefusal> {
        let last = Some(to_raft_log_id(position));
        let entries = Vec::new();
        let beat = AppendEntriesRequest { vote, prev_log_id: last, entries, leader_commit: last };
        Ok(match self.raft().append_entries(beat).await.map_err(|error| halted_refusal(&error))? {
            Ok(_last) => Some(SnapshotResponse { vote }),
            Err(AppendError::HigherVote(vote)) => Some(SnapshotResponse { vote }),
            Err(AppendError::Conflict { .. }) => None,
        })
    }
}

fn current_transfer(
    slot: &mut Option<IncomingSnapshotTransfer>,
    id: u64,
) -> Result<&mut IncomingSnapshotTransfer, PeerRequestRefusal> {
    slot.as_mut().filter(|transfer| transfer.id == id).ok_or_else(unknown_transfer_refusal)
}

fn unknown_transfer_refusal() -> PeerRequestRefusal {
    PeerRequestRefusal::new(PeerRefusalReason::NotNow, "that transfer is not in progress; start again")
}

fn halted_refusal(error: &impl std::error::Error) -> PeerRequestRefusal {
    PeerRequestRefusal::new(PeerRefusalReason::Halted, error.to_string())
}

fn snapshot_refusal(error: &impl std::error::Error) -> PeerRequestRefusal {
    PeerRequestRefusal::new(PeerRefusalReason::NotNow, format!("the snapshot cannot be stored: {error}"))
}

impl std::fmt::Debug for IncomingSnapshotTransfer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Transfer({} at {})", self.manifest.group, self.manifest.position)
    }
}
