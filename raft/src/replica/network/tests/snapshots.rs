//! Sending snapshots to a follower.

use steadfast_codec::CustomFieldCodec;
use steadfast_io::snapshot::{
    DiskIoThreadMode, SnapshotError, SnapshotManifest, SnapshotReader, SnapshotStore, SnapshotWriter,
};

use super::*;
use crate::replica::rpc;
use crate::replica::rpc::RaftWireFormat;
use crate::replica::rpc::messages::{SnapshotBeginRequest, SnapshotChunkPush, SnapshotFinishRequest};

#[derive(Clone, Debug)]
struct NumberedChunksSnapshot {
    manifest: SnapshotManifest,
    damaged: bool,
}

impl SnapshotReader for NumberedChunksSnapshot {
    fn manifest(&self) -> &SnapshotManifest {
        &self.manifest
    }

    fn read_chunk(&mut self, number: u64) -> Result<Bytes, SnapshotError> {
        let (group, position) = (self.manifest.group, self.manifest.position);
        match self.damaged && number == 5 {
            true => Err(SnapshotError::Damaged { group, position, what: "for the test".into() }),
            false => Ok(Bytes::copy_from_slice(&number.to_be_bytes())),
        }
    }
}

/// A store that holds just this one.
impl SnapshotStore for NumberedChunksSnapshot {
    fn io_thread_mode(&self) -> DiskIoThreadMode {
        DiskIoThreadMode::Runtime
    }

    fn remove_unpublished(&self) -> std::io::Result<()> {
        unreachable!("sending only reads")
    }

    fn list(&self, _group: GroupId) -> std::io::Result<Vec<LogPosition>> {
        unreachable!("sending only reads")
    }

    fn create_writer(&self, _group: GroupId, _position: LogPosition) -> std::io::Result<Box<dyn SnapshotWriter>> {
        unreachable!("sending only reads")
    }

    fn open_reader(&self, group: GroupId, position: LogPosition) -> Result<Box<dyn SnapshotReader>, SnapshotError> {
        assert_eq!((group, position), (self.manifest.group, self.manifest.position));
        Ok(Box::new(self.clone()))
    }

    fn remove_group(&self, _group: GroupId) -> std::io::Result<()> {
        unreachable!("sending only reads")
    }

    fn remove(&self, _group: GroupId, _position: LogPosition) -> std::io::Result<()> {
        unreachable!("sending only reads")
    }
}

fn test_snapshot(damaged: bool) -> SnapshotOf<OpenraftTypeConfig, SnapshotData> {
    let mut membership = bytes::BytesMut::new();
    RaftWireFormat.put(&rpc::RaftStoredMembership::default(), &mut membership);
    let manifest = SnapshotManifest {
        group: GROUP,
        position: LogPosition { term: LeaderTerm { number: 5, leader: LEADER }, index: 9 },
        membership: membership.freeze(),
        chunks: 20,
        bytes: 160,
        hash: 1,
    };
    let meta = rpc::snapshot_meta(&manifest).unwrap();
    let store = NumberedChunksSnapshot { manifest: manifest.clone(), damaged };
    let data = SnapshotData::new(manifest, Arc::new(store), Default::default());
    SnapshotOf::<OpenraftTypeConfig, SnapshotData> { meta, snapshot: data }
}

fn recording_follower(taken: &Arc<Mutex<Vec<String>>>) -> PeerRequestHandler {
    let taken = Arc::clone(taken);
    Arc::new(move |incoming| {
        let body = incoming.body;
        let (line, response) = if incoming.kind == PeerRequestKind::SnapshotBegin {
            let (_, begin) = decode_request::<SnapshotBeginRequest>(body).unwrap();
            (format!("begin {}", begin.manifest.position), encode_response(&()))
        } else if incoming.kind == PeerRequestKind::SnapshotChunk {
            let (_, chunk) = decode_request::<SnapshotChunkPush>(body).unwrap();
            assert_eq!(chunk.bytes, chunk.number.to_be_bytes()[..]);
            (format!("chunk {}", chunk.number), encode_response(&()))
        } else {
            assert_eq!(incoming.kind, PeerRequestKind::SnapshotFinish);
            let (to, _) = decode_request::<SnapshotFinishRequest>(body).unwrap();
            let response = SnapshotResponse::<OpenraftTypeConfig>::new(leader_vote());
            (format!("finish at {to}"), encode_response(&response))
        };
        taken.lock().push(line);
        Box::pin(async move {
            sleep(Duration::from_millis(100)).await;
            Ok(response)
        })
    })
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_arrives_whole_and_in_order() {
    with_seed(8, async {
        let taken = Arc::default();
        let mut route = link_to_follower(&SimNetwork::new(8), recording_follower(&taken)).await;
        let never = std::future::pending();
        let sent = route.full_snapshot(leader_vote(), test_snapshot(false), never, rpc_option()).await;
        assert_eq!(sent.unwrap().vote, leader_vote());
        let mut expected = vec!["begin 9@5.1".to_string()];
        expected.extend((0..20).map(|number| format!("chunk {number}")));
        expected.push("finish at n2/1".into());
        assert_eq!(*taken.lock(), expected);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_transfer_fails_when_cancelled_disconnected_or_unreadable() {
    with_seed(9, async {
        let (fabric, taken) = (SimNetwork::new(9), Arc::default());
        let mut route = link_to_follower(&fabric, recording_follower(&taken)).await;
        let cancel = async {
            sleep(Duration::from_millis(250)).await;
            ReplicationClosed::new("for the test")
        };
        let sent = route.full_snapshot(leader_vote(), test_snapshot(false), cancel, rpc_option()).await;
        assert!(matches!(sent, Err(StreamingError::Closed(_))));
        assert!(taken.lock().len() < 20);
        let never = || std::future::pending();
        let sent = route.full_snapshot(leader_vote(), test_snapshot(true), never(), rpc_option()).await;
        assert!(matches!(sent, Err(StreamingError::Unreachable(_))));
        let crash = async {
            sleep(Duration::from_millis(250)).await;
            fabric.crash_host("h2");
        };
        let sending = route.full_snapshot(leader_vote(), test_snapshot(false), never(), rpc_option());
        let (sent, ()) = tokio::join!(sending, crash);
        assert!(matches!(sent, Err(StreamingError::Network(_))), "{sent:?}");
        let sent = route.full_snapshot(leader_vote(), test_snapshot(false), never(), rpc_option()).await;
        assert!(matches!(sent, Err(StreamingError::Unreachable(_))), "{sent:?}");
    })
    .await;
}
