//! Sending a snapshot, over a connection of its own: begin, chunks, finish.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesOrdered, StreamExt};
use openraft::errors::{RPCError, StreamingError, Unreachable};
use openraft::network::RPCTypes;
use openraft::raft::SnapshotResponse;
use rand::RngExt;
use steadfast_codec::CustomFieldCodec;
use steadfast_codec::limits::{CHUNK_RESPONSE_TIMEOUT, CHUNKS_INFLIGHT_MAX, INSTALL_RESPONSE_TIMEOUT};

use super::{ReplicaLink, malformed_reply_error, no_response_error, unreachable_error};
use crate::replica::rpc::RaftWireFormat;
use crate::replica::rpc::messages::{
    SnapshotBeginRequest, SnapshotChunkPush, SnapshotFinishRequest, decode_response, encode_request,
};
use crate::replica::snapshots::snapshot_data::SnapshotData;
use crate::replica::types::{OpenraftTypeConfig, RaftVote};
use crate::snapshot::SnapshotError;
use crate::sys::runtime;
use crate::transport::frame::PeerRequestKind;
use crate::transport::link::{PendingPeerResponse, RequestNotSent};
use crate::transport::peer::SnapshotLink;

/// Sends `snapshot` and returns the reply of the replica that installed it.
pub(super) async fn send_snapshot(
    route: &ReplicaLink,
    vote: RaftVote,
    snapshot: &SnapshotData,
) -> Result<SnapshotResponse<OpenraftTypeConfig>, StreamingError<OpenraftTypeConfig>> {
    let node = route.to.node();
    let peer = route.network.transport.peer(node);
    let peer = peer.ok_or_else(|| unreachable_error(&RequestNotSent::NotConnected { node }))?;
    let link = peer.connect_for_snapshot().await.map_err(|error| unreachable_error(&error))?;
    let transfer = runtime::task_rng().random();
    let transfer = OutgoingSnapshotTransfer { route, link, transfer };
    let begin = SnapshotBeginRequest { transfer: transfer.transfer, vote, manifest: snapshot.manifest().clone() };
    let waiting = transfer.send_request(PeerRequestKind::SnapshotBegin, &begin)?;
    let () = transfer.await_response(waiting, CHUNK_RESPONSE_TIMEOUT).await?;
    transfer.send_chunks(snapshot).await?;
    let finish = SnapshotFinishRequest { transfer: transfer.transfer };
    let waiting = transfer.send_request(PeerRequestKind::SnapshotFinish, &finish)?;
    let response = transfer.await_response(waiting, INSTALL_RESPONSE_TIMEOUT).await?;
    peer.counters().sent_snapshots.inc();
    Ok(response)
}

struct OutgoingSnapshotTransfer<'a> {
    route: &'a ReplicaLink,
    link: SnapshotLink,
    transfer: u64,
}

impl OutgoingSnapshotTransfer<'_> {
    fn send_request<M>(
        &self,
        kind: PeerRequestKind,
        message: &M,
    ) -> Result<PendingPeerResponse, RPCError<OpenraftTypeConfig>>
    where
        RaftWireFormat: CustomFieldCodec<M>,
    {
        let body = encode_request(self.route.to, message);
        let sent = self.link.request(kind, self.route.network.group, body);
        sent.map_err(|error| unreachable_error(&error))
    }

    async fn await_response<A>(
        &self,
        waiting: PendingPeerResponse,
        reply_timeout: Duration,
    ) -> Result<A, RPCError<OpenraftTypeConfig>>
    where
        RaftWireFormat: CustomFieldCodec<A>,
    {
        let response = tokio::time::timeout(reply_timeout, waiting).await;
        let late = |_late| self.route.timeout_error(RPCTypes::InstallSnapshot, reply_timeout);
        let body: Bytes = response.map_err(late)?.map_err(no_response_error)?;
        decode_response(body).map_err(malformed_reply_error)
    }

    /// Sends all chunks, a few at a time.
    async fn send_chunks(&self, snapshot: &SnapshotData) -> Result<(), StreamingError<OpenraftTypeConfig>> {
        let mut responses = FuturesOrdered::new();
        for number in 0..snapshot.manifest().chunks {
            if CHUNKS_INFLIGHT_MAX <= responses.len() {
                responses.next().await.unwrap_or(Ok(()))?;
            }
            let bytes = snapshot.read_chunk(number).await.map_err(|error| unreadable_snapshot_error(&error))?;
            let chunk = SnapshotChunkPush { transfer: self.transfer, number, bytes };
            let waiting = self.send_request(PeerRequestKind::SnapshotChunk, &chunk)?;
            responses.push_back(self.await_response::<()>(waiting, CHUNK_RESPONSE_TIMEOUT));
        }
        while let Some(response) = responses.next().await {
            response?;
        }
        Ok(())
    }
}

/// Returns the error for a locally unreadable snapshot. The replica stays leader: its state is in
/// memory, and the next snapshot replaces this one.
fn unreadable_snapshot_error(error: &SnapshotError) -> StreamingError<OpenraftTypeConfig> {
    tracing::error!(%error, "a snapshot cannot be read; the next one will be sent instead");
    StreamingError::Unreachable(Unreachable::new(error))
}
