//! A follower that is sent a snapshot of entries that its log already has.

use bytes::Bytes;
use openraft::raft::SnapshotResponse;
use steadfast_codec::types::{Term, Vote};
use steadfast_codec::{Encode, Formatted};

use super::*;
use crate::replica::rpc::Rpc;
use crate::replica::rpc::messages::{
    SnapshotBegin, SnapshotChunk, SnapshotFinish, decode_answer, encode_request,
};
use crate::replica::rpc::{PayloadKind, join_entry};
use crate::replica::types::{RaftVote, log_id, raft_vote};
use crate::snapshot::Tally;
use crate::wal::Wal;

const LEADER: ReplicaId = ReplicaId::new(NodeId(2), 1);
const SYNC: Duration = Duration::from_secs(1);

fn leader_in(number: u64) -> RaftVote {
    raft_vote(Vote { term: Term { number, leader: LEADER }, committed: true })
}

/// All entries are of term 1.
fn at(index: u64) -> LogPosition {
    LogPosition { term: Term { number: 1, leader: LEADER }, index }
}

/// Opens a follower on a slow disk. It has entry 0.
async fn slow_follower() -> (Shard, Wal) {
    let unasked: Handler = Arc::new(|_| panic!("no peer is connected"));
    let (wal, transport) = (log(SYNC), transport(&Fabric::new(1), ME, unasked).await);
    let shard = open(1, &wal, &Pacer::default(), transport).await;
    append(shard.clone(), 0..1, None).await;
    (shard, wal)
}

async fn append(shard: Shard, indexes: std::ops::Range<u64>, committed: Option<u64>) {
    let blank = |index| join_entry(at(index), PayloadKind::Blank, Bytes::new()).unwrap();
    let request = AppendEntriesRequest {
        vote: leader_in(1),
        prev_log_id: indexes.start.checked_sub(1).map(at).map(log_id),
        entries: indexes.map(blank).collect(),
        leader_commit: committed.map(at).map(log_id),
    };
    assert!(shard.raft().append_entries(request).await.unwrap().is_success());
}

/// Sends the snapshot at `index`, and returns the vote in the reply.
async fn send_snapshot(shard: &Shard, vote: RaftVote, index: u64) -> RaftVote {
    let (content, mut tally) = (Content::default(), Tally::default());
    let chunks: Vec<_> = content.state.chunks().collect();
    chunks.iter().for_each(|chunk| tally.add(chunk));
    let manifest = tally.manifest(GROUP, at(index), Formatted(Rpc, &content.membership).to_bytes());
    let begin = encode_request(REPLICA, &SnapshotBegin { transfer: 1, vote, manifest });
    shard.receive(Kind::SnapshotBegin, begin).await.unwrap();
    for (number, bytes) in (0..).zip(chunks) {
        let chunk = encode_request(REPLICA, &SnapshotChunk { transfer: 1, number, bytes });
        shard.receive(Kind::SnapshotChunk, chunk).await.unwrap();
    }
    let finish = encode_request(REPLICA, &SnapshotFinish { transfer: 1 });
    let answer = shard.receive(Kind::SnapshotFinish, finish).await.unwrap();
    decode_answer::<SnapshotResponse<Types>>(answer).unwrap().vote
}

async fn wait_applied(shard: &Shard, index: u64) {
    while shard.content().position != Some(at(index)) {
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_needless_snapshot_is_answered_after_the_log_is_synced() {
    simulated(async {
        let (shard, wal) = slow_follower().await;
        let synced = wal.synced();
        let _appending = runtime::spawn(append(shard.clone(), 1..6, Some(5)));
        wait_applied(&shard, 5).await;
        assert_eq!(wal.synced(), synced, "committed entries are applied before they are synced");
        assert_eq!(send_snapshot(&shard, leader_in(1), 5).await, leader_in(1));
        assert!(synced < wal.synced(), "the leader now counts on entries that a crash would lose");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_needless_snapshot_is_answered_as_its_senders_follower() {
    simulated(async {
        let (shard, _wal) = slow_follower().await;
        append(shard.clone(), 1..6, Some(5)).await;
        wait_applied(&shard, 5).await;
        assert_eq!(send_snapshot(&shard, leader_in(3), 5).await, leader_in(3));
        assert_eq!(shard.log().state().vote.map(raft_vote), Some(leader_in(3)));
        assert_eq!(send_snapshot(&shard, leader_in(2), 5).await, leader_in(3));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_ends_inside_the_log_only_commits_it() {
    simulated(async {
        let (shard, _wal) = slow_follower().await;
        append(shard.clone(), 1..10, None).await;
        assert_eq!(send_snapshot(&shard, leader_in(1), 5).await, leader_in(1));
        wait_applied(&shard, 5).await;
        append(shard.clone(), 10..10, Some(9)).await;
        wait_applied(&shard, 9).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_beyond_the_log_replaces_it() {
    simulated(async {
        let (shard, _wal) = slow_follower().await;
        assert_eq!(send_snapshot(&shard, leader_in(1), 5).await, leader_in(1));
        assert_eq!(shard.content().position, Some(at(5)));
        append(shard.clone(), 6..8, Some(7)).await;
        wait_applied(&shard, 7).await;
    })
    .await;
}
