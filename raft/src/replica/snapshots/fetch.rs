//! Fetching a snapshot from a peer when a replica has lost its own (decision 10).
//!
//! The log below a snapshot is gone, so a replica with no readable snapshot does not know what it
//! promised: it must neither vote nor answer. Any peer's snapshot at or above the purge point will
//! do, because snapshots hold only committed state; no leader is needed. The replica asks for a
//! manifest, pulls the chunks, publishes them as its own, and opens as after any start.
//!
//! ```text
//!   manifest  1 | to u64 | 0, or 1 | log id: what was purged    answered by a manifest
//!   chunk     1 | to u64 | log id | number u64                  answered by the chunk
//! ```

use futures_util::future::BoxFuture;
use steadfast_codec::types::{LogPosition, NodeId, ReplicaId};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, layout, limits};
use steadfast_io::snapshot::{SnapshotError, SnapshotManifest};
use steadfast_io::transport::call::{PeerCallError, RawBody};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};
use steadfast_io::transport::peer::PeerHandle;

use super::ShardSnapshots;
use super::snapshot_data::SnapshotData;
use crate::replica::Shard;
use crate::replica::rpc::RaftWireFormat;
use crate::replica::rpc::messages::{RaftCall, RaftRequest, RaftResponse, raft_call};

pub const FETCH_MANIFEST: RaftCall<FetchManifestRequest, SnapshotManifest> =
    raft_call(PeerRequestKind::SnapshotManifest);
pub const FETCH_CHUNK: RaftCall<FetchChunkRequest, RawBody> = raft_call(PeerRequestKind::SnapshotPull);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchManifestRequest {
    /// The minimum position that the snapshot must cover.
    pub at_least: Option<LogPosition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchChunkRequest {
    pub position: LogPosition,
    /// Which chunk, counting from 0.
    pub number: u64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotFetchError {
    #[error("{0}")]
    Peer(#[from] PeerCallError),
    #[error("{node} offers {position}, which is too old")]
    TooOld { node: NodeId, position: LogPosition },
    #[error("{0}")]
    Snapshot(#[from] SnapshotError),
}

layout!(struct FetchManifestRequest as RaftWireFormat { at_least });
layout!(struct FetchChunkRequest as RaftWireFormat { position, number });

impl CustomFieldCodec<RawBody> for RaftWireFormat {
    fn put(&self, chunk: &RawBody, out: &mut impl ByteSink) {
        chunk.put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<RawBody, DecodeError> {
        input.read()
    }
}

/// Fetches this group's snapshot from replica `to` on `peer`, if it reaches `at_least`, and
/// publishes it locally.
pub(crate) async fn fetch_snapshot(
    snapshots: &ShardSnapshots,
    peer: &PeerHandle,
    to: ReplicaId,
    at_least: Option<LogPosition>,
) -> Result<LogPosition, SnapshotFetchError> {
    let group = snapshots.group();
    let message = FetchManifestRequest { at_least };
    let RaftResponse(manifest) =
        while_advancing(snapshots, peer, peer.call(FETCH_MANIFEST, group, &RaftRequest { to, message })).await?;
    let position = manifest.position;
    if manifest.group != group || Some(position) < at_least {
        return Err(SnapshotFetchError::TooOld { node: peer.node_id(), position });
    }
    let mut writer = snapshots.begin_receive(&manifest).await.map_err(SnapshotError::Io)?;
    for number in 0..manifest.chunks {
        let message = FetchChunkRequest { position, number };
        let bytes =
            match while_advancing(snapshots, peer, peer.call(FETCH_CHUNK, group, &RaftRequest { to, message })).await {
                Ok(RaftResponse(RawBody(bytes))) => bytes,
                Err(error) => {
                    writer.discard().await;
                    return Err(error.into());
                }
            };
        writer = writer.append(bytes).await.map_err(SnapshotError::Io)?;
    }
    snapshots.finish_receive(writer, manifest).await?;
    Ok(position)
}

/// Waits for a peer's response for as long as that makes progress. It may have to write a snapshot first, or copy one.
async fn while_advancing<T>(
    snapshots: &ShardSnapshots,
    peer: &PeerHandle,
    response: impl Future<Output = Result<T, PeerCallError>>,
) -> Result<T, PeerCallError> {
    let (node, timeout) = (peer.node_id(), limits::CHUNK_RESPONSE_TIMEOUT);
    tokio::select! {
        biased;
        response = response => response,
        () = snapshots.board.wait_until_peer_idles(node, snapshots.group().shard, timeout) => {
            Err(PeerCallError::TimedOut { node, timeout })
        }
    }
}

impl Shard {
    pub fn handle_fetch_manifest(
        self,
        request: FetchManifestRequest,
    ) -> BoxFuture<'static, Result<SnapshotManifest, PeerRequestRefusal>> {
        Box::pin(async move {
            let data = self.get_or_take_snapshot_covering(request.at_least).await?;
            let manifest = data.manifest().clone();
            *self.inner.served_snapshot.lock().await = Some(data);
            Ok(manifest)
        })
    }

    pub fn handle_fetch_chunk(
        self,
        request: FetchChunkRequest,
    ) -> BoxFuture<'static, Result<RawBody, PeerRequestRefusal>> {
        Box::pin(async move {
            let served = self.inner.served_snapshot.lock().await.clone();
            let served = served.filter(|data| data.manifest().position == request.position);
            let data = served.ok_or_else(|| fetch_refusal("that snapshot is no longer offered; request a new one"))?;
            let chunk = data.read_chunk(&data.begin_work(), request.number).await;
            chunk.map(RawBody).map_err(|error| fetch_refusal(error.to_string()))
        })
    }

    /// Returns a snapshot that reaches `at_least`, a new one if none does yet.
    async fn get_or_take_snapshot_covering(
        &self,
        at_least: Option<LogPosition>,
    ) -> Result<SnapshotData, PeerRequestRefusal> {
        let unkept = |error: &dyn std::error::Error| fetch_refusal(error.to_string());
        let newest = self.snapshots().newest_position().await.map_err(|error| unkept(&error))?;
        if newest.is_none() || newest < at_least {
            if self.read_applied_state().position < at_least {
                return Err(fetch_refusal("this replica has not applied that far"));
            }
            let _queued = self.snapshots().begin_work();
            let turn = self.inner.snapshot_queue.acquire_for_request().await;
            self.snapshot_and_purge(turn).await.map_err(|error| unkept(&error))?;
        }
        let newest = self.snapshots().newest().await.map_err(|error| unkept(&error))?;
        Ok(newest.ok_or_else(|| fetch_refusal("there is no snapshot here"))?.snapshot)
    }
}

fn fetch_refusal(text: impl Into<String>) -> PeerRequestRefusal {
    PeerRequestRefusal::new(PeerRefusalReason::NotNow, text)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_codec::types::LeaderTerm;

    use super::*;
    use crate::replica::rpc::messages::bodies::*;

    #[test]
    fn snapshot_fetch_messages_match_golden_bytes() {
        let leader = ReplicaId::new(NodeId(2), 1);
        let position = LogPosition { term: LeaderTerm { number: 5, leader }, index: 7 };
        let to = ReplicaId::new(NodeId(3), 1);
        let manifest = encode_request(to, &FetchManifestRequest { at_least: Some(position) });
        let head = [1, 0, 0, 0, 3, 0, 0, 0, 1];
        let at = [0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 7];
        assert_eq!(manifest[..], [&head[..], &[1], &at].concat());
        let asked = decode_request::<FetchManifestRequest>(manifest).expect("it was encoded");
        assert_eq!(asked, (to, FetchManifestRequest { at_least: Some(position) }));
        let chunk = encode_request(to, &FetchChunkRequest { position, number: 9 });
        assert_eq!(chunk[..], [&head[..], &at, &[0, 0, 0, 0, 0, 0, 0, 9]].concat());
        let asked = decode_request::<FetchChunkRequest>(chunk).expect("it was encoded");
        assert_eq!(asked, (to, FetchChunkRequest { position, number: 9 }));
        let response = encode_response(&RawBody(Bytes::from_static(b"bytes")));
        assert_eq!(response[..], *b"\x01bytes");
        assert_eq!(decode_response::<RawBody>(response).expect("it was encoded").0, b"bytes"[..]);
    }
}
