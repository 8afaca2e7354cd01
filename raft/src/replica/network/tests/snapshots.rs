//! Sending snapshots to a follower.

use steadfast_codec::Format;

use super::*;
use crate::replica::rpc;
use crate::replica::rpc::Rpc;
use crate::replica::rpc::messages::{SnapshotBegin, SnapshotChunk, SnapshotFinish};
use crate::snapshot::{Manifest, SnapshotError, SnapshotReader, SnapshotWriter, Snapshots, Thread};

/// A snapshot whose chunks contain their numbers.
#[derive(Clone, Debug)]
struct Numbers {
    manifest: Manifest,
    damaged: bool,
}

impl SnapshotReader for Numbers {
    fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    fn chunk(&mut self, number: u64) -> Result<Bytes, SnapshotError> {
        let (group, position) = (self.manifest.group, self.manifest.position);
        match self.damaged && number == 5 {
            true => Err(SnapshotError::Damaged { group, position, what: "for the test".into() }),
            false => Ok(Bytes::copy_from_slice(&number.to_be_bytes())),
        }
    }
}

/// A store that holds just this one.
impl Snapshots for Numbers {
    fn thread(&self) -> Thread {
        Thread::Runtime
    }

    fn clean(&self) -> std::io::Result<()> {
        unreachable!("sending only reads")
    }

    fn list(&self, _group: GroupId) -> std::io::Result<Vec<LogPosition>> {
        unreachable!("sending only reads")
    }

    fn write(
        &self,
        _group: GroupId,
        _position: LogPosition,
    ) -> std::io::Result<Box<dyn SnapshotWriter>> {
        unreachable!("sending only reads")
    }

    fn read(
        &self,
        group: GroupId,
        position: LogPosition,
    ) -> Result<Box<dyn SnapshotReader>, SnapshotError> {
        assert_eq!((group, position), (self.manifest.group, self.manifest.position));
        Ok(Box::new(self.clone()))
    }

    fn remove(&self, _group: GroupId, _position: LogPosition) -> std::io::Result<()> {
        unreachable!("sending only reads")
    }
}

fn snapshot(damaged: bool) -> SnapshotOf<Types, SnapshotData> {
    let mut membership = bytes::BytesMut::new();
    Rpc.put(&rpc::RaftStoredMembership::default(), &mut membership);
    let manifest = Manifest {
        group: GROUP,
        position: LogPosition { term: Term { number: 5, leader: LEADER }, index: 9 },
        membership: membership.freeze(),
        chunks: 20,
        bytes: 160,
        hash: 1,
    };
    let meta = rpc::snapshot_meta(&manifest).unwrap();
    let store = Numbers { manifest: manifest.clone(), damaged };
    let data = SnapshotData::new(manifest, Arc::new(store));
    SnapshotOf::<Types, SnapshotData> { meta, snapshot: data }
}

/// A follower that records snapshots.
fn receiver(taken: &Arc<Mutex<Vec<String>>>) -> Handler {
    let taken = Arc::clone(taken);
    Arc::new(move |incoming| {
        let body = incoming.body;
        let (line, answer) = if incoming.kind == Kind::SnapshotBegin {
            let (_, begin) = decode_request::<SnapshotBegin>(body).unwrap();
            (format!("begin {}", begin.manifest.position), encode_answer(&()))
        } else if incoming.kind == Kind::SnapshotChunk {
            let (_, chunk) = decode_request::<SnapshotChunk>(body).unwrap();
            assert_eq!(chunk.bytes, chunk.number.to_be_bytes()[..]);
            (format!("chunk {}", chunk.number), encode_answer(&()))
        } else {
            assert_eq!(incoming.kind, Kind::SnapshotFinish);
            let (to, _) = decode_request::<SnapshotFinish>(body).unwrap();
            let answer = SnapshotResponse::<Types>::new(leader_vote());
            (format!("finish at {to}"), encode_answer(&answer))
        };
        taken.lock().unwrap().push(line);
        Box::pin(async move {
            sleep(Duration::from_millis(100)).await;
            Ok(answer)
        })
    })
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_arrives_whole_and_in_order() {
    with_seed(8, async {
        let taken = Arc::default();
        let mut route = route(&Fabric::new(8), receiver(&taken)).await;
        let never = std::future::pending();
        let sent = route.full_snapshot(leader_vote(), snapshot(false), never, option()).await;
        assert_eq!(sent.unwrap().vote, leader_vote());
        let mut expected = vec!["begin 9@5.1".to_string()];
        expected.extend((0..20).map(|number| format!("chunk {number}")));
        expected.push("finish at n2/1".into());
        assert_eq!(*taken.lock().unwrap(), expected);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_cancelled_lost_or_unreadable() {
    with_seed(9, async {
        let (fabric, taken) = (Fabric::new(9), Arc::default());
        let mut route = route(&fabric, receiver(&taken)).await;
        let cancel = async {
            sleep(Duration::from_millis(250)).await;
            ReplicationClosed::new("for the test")
        };
        let sent = route.full_snapshot(leader_vote(), snapshot(false), cancel, option()).await;
        assert!(matches!(sent, Err(StreamingError::Closed(_))));
        assert!(taken.lock().unwrap().len() < 20);
        let never = || std::future::pending();
        let sent = route.full_snapshot(leader_vote(), snapshot(true), never(), option()).await;
        assert!(matches!(sent, Err(StreamingError::Unreachable(_))));
        let crash = async {
            sleep(Duration::from_millis(250)).await;
            fabric.crash("h2");
        };
        let sending = route.full_snapshot(leader_vote(), snapshot(false), never(), option());
        let (sent, ()) = tokio::join!(sending, crash);
        assert!(matches!(sent, Err(StreamingError::Network(_))), "{sent:?}");
        let sent = route.full_snapshot(leader_vote(), snapshot(false), never(), option()).await;
        assert!(matches!(sent, Err(StreamingError::Unreachable(_))), "{sent:?}");
    })
    .await;
}
