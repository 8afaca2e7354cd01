//! Sending a snapshot, over a connection of its own: begin, chunks, finish.
//!
//! Only a chunk has a timeout. The receiver's work at the beginning and at the end grows with the data, so that is waited
//! for while the connection lasts.

use futures_util::stream::{FuturesOrdered, StreamExt};
use openraft::errors::{StreamingError, Unreachable};
use openraft::network::RPCTypes;
use openraft::raft::SnapshotResponse;
use rand::RngExt;
use steadfast_codec::limits::CHUNKS_INFLIGHT_MAX;
use steadfast_io::snapshot::SnapshotError;
use steadfast_sys::progress::WorkStep;
use steadfast_sys::runtime;

use super::{ReplicaLink, unreachable_error};
use crate::replica::rpc::messages::{
    RaftRequest, SNAPSHOT_BEGIN, SNAPSHOT_CHUNK, SNAPSHOT_FINISH, SnapshotBeginRequest, SnapshotChunkPush,
    SnapshotFinishRequest,
};
use crate::replica::snapshots::snapshot_data::SnapshotData;
use crate::replica::types::{OpenraftTypeConfig, RaftVote};

/// Sends `snapshot`, a few chunks at a time, and returns the reply of the replica that installed it.
pub(super) async fn send_snapshot(
    route: &ReplicaLink,
    vote: RaftVote,
    snapshot: &SnapshotData,
) -> Result<SnapshotResponse<OpenraftTypeConfig>, StreamingError<OpenraftTypeConfig>> {
    if snapshot.manifest().chunks == 0 {
        let unwritten = std::io::Error::other("the first snapshot of this shard is not written yet");
        return Err(StreamingError::Unreachable(Unreachable::new(&unwritten)));
    }
    let peer = route.peer().map_err(|error| unreachable_error(&error))?;
    let link = peer.connect_for_snapshot().await.map_err(|error| unreachable_error(&error))?;
    let transfer = runtime::task_rng().random();
    let group = route.network.group;
    let to = route.to;
    let failed = |error| route.rpc_error(RPCTypes::InstallSnapshot, error);

    route.network.snapshot_receivers.lock().insert(to, snapshot.manifest().position.index);
    let message = SnapshotBeginRequest { transfer, vote, manifest: snapshot.manifest().clone() };
    link.call(SNAPSHOT_BEGIN, group, &RaftRequest { to, message }).await.map_err(failed)?;
    let (work, mut responses) = (snapshot.begin_work(), FuturesOrdered::new());
    for number in 0..snapshot.manifest().chunks {
        if CHUNKS_INFLIGHT_MAX <= responses.len() {
            responses.next().await.transpose().map_err(failed)?;
        }
        let bytes = snapshot.read_chunk(&work, number).await.map_err(|error| unreadable_snapshot_error(&error))?;
        // The first read has opened the snapshot.
        if number == 0 {
            work.progress.begin_step(WorkStep::Sending, snapshot.manifest().bytes);
        }
        work.progress.advance(bytes.len() as u64);
        let message = SnapshotChunkPush { transfer, number, bytes };
        responses.push_back(link.call(SNAPSHOT_CHUNK, group, &RaftRequest { to, message }));
    }
    while let Some(response) = responses.next().await {
        response.map_err(failed)?;
    }
    drop(work);
    let message = SnapshotFinishRequest { transfer };
    let response = link.call(SNAPSHOT_FINISH, group, &RaftRequest { to, message }).await.map_err(failed)?;
    peer.counters().sent_snapshots.inc();
    Ok(response.0)
}

/// Returns the error for a locally unreadable snapshot. The replica stays leader: its state is in
/// memory, and the next snapshot replaces this one.
fn unreadable_snapshot_error(error: &SnapshotError) -> StreamingError<OpenraftTypeConfig> {
    tracing::error!(%error, "a snapshot cannot be read; the next one will be sent instead");
    StreamingError::Unreachable(Unreachable::new(error))
}
