//! A follower that is sent a snapshot of entries that its log already has.

use bytes::Bytes;
use steadfast_codec::types::{LeaderTerm, Vote};
use steadfast_codec::{Encode, Formatted};
use steadfast_io::snapshot::SnapshotChunkHasher;
use steadfast_io::wal::Wal;

use super::*;
use crate::replica::rpc::messages::{SnapshotBeginRequest, SnapshotChunkPush, SnapshotFinishRequest};
use crate::replica::rpc::{PayloadKind, RaftWireFormat, join_entry};
use crate::replica::types::{RaftVote, to_raft_log_id, to_raft_vote};

const LEADER: ReplicaId = ReplicaId::new(NodeId(2), 1);
const SYNC: Duration = Duration::from_secs(1);

fn leader_vote_in_term(number: u64) -> RaftVote {
    to_raft_vote(Vote { term: LeaderTerm { number, leader: LEADER }, committed: true })
}

/// All entries are of term 1.
fn position_at(index: u64) -> LogPosition {
    LogPosition { term: LeaderTerm { number: 1, leader: LEADER }, index }
}

/// Opens a follower on a slow disk. It has entry 0.
async fn slow_follower() -> (Shard, Wal) {
    let unasked: PeerRequestHandler = Arc::new(|_| panic!("no peer is connected"));
    let (wal, transport) = (wal_with_sync_latency(SYNC), start_transport(&SimNetwork::new(1), ME, unasked).await);
    let shard = open_replica(1, &wal, &ProposalPacer::default(), transport).await;
    append_entries(shard.clone(), 0..1, None).await;
    (shard, wal)
}

async fn append_entries(shard: Shard, indexes: std::ops::Range<u64>, committed: Option<u64>) {
    let blank = |index| join_entry(position_at(index), PayloadKind::Blank, Bytes::new()).unwrap();
    let request = AppendEntriesRequest {
        vote: leader_vote_in_term(1),
        prev_log_id: indexes.start.checked_sub(1).map(position_at).map(to_raft_log_id),
        entries: indexes.map(blank).collect(),
        leader_commit: committed.map(position_at).map(to_raft_log_id),
    };
    assert!(shard.raft().append_entries(request).await.unwrap().is_ok());
}

/// Sends the snapshot at `index`, and returns the vote in the reply.
async fn send_snapshot(shard: &Shard, vote: RaftVote, index: u64) -> RaftVote {
    let (content, mut tally) = (AppliedReplicaState::default(), SnapshotChunkHasher::default());
    let chunks: Vec<_> = content.state.snapshot_chunks().collect();
    chunks.iter().for_each(|chunk| tally.add_chunk(chunk));
    let manifest =
        tally.to_manifest(GROUP, position_at(index), Formatted(RaftWireFormat, &content.membership).to_bytes());
    let begin = SnapshotBeginRequest { transfer: 1, vote, manifest };
    shard.clone().handle_snapshot_begin(begin).await.unwrap();
    for (number, bytes) in (0..).zip(chunks) {
        shard.clone().handle_snapshot_chunk(SnapshotChunkPush { transfer: 1, number, bytes }).await.unwrap();
    }
    shard.clone().handle_snapshot_finish(SnapshotFinishRequest { transfer: 1 }).await.unwrap().vote
}

async fn wait_applied(shard: &Shard, index: u64) {
    while shard.read_applied_state().position != Some(position_at(index)) {
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn redundant_snapshot_is_acknowledged_after_the_log_is_synced() {
    run_simulated(async {
        let (shard, wal) = slow_follower().await;
        let synced = wal.last_synced();
        let _appending = runtime::spawn(append_entries(shard.clone(), 1..6, Some(5)));
        wait_applied(&shard, 5).await;
        assert_eq!(wal.last_synced(), synced, "committed entries are applied before they are synced");
        assert_eq!(send_snapshot(&shard, leader_vote_in_term(1), 5).await, leader_vote_in_term(1));
        assert!(synced < wal.last_synced(), "the leader now counts on entries that a crash would lose");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn redundant_snapshot_response_carries_the_senders_vote() {
    run_simulated(async {
        let (shard, _wal) = slow_follower().await;
        append_entries(shard.clone(), 1..6, Some(5)).await;
        wait_applied(&shard, 5).await;
        assert_eq!(send_snapshot(&shard, leader_vote_in_term(3), 5).await, leader_vote_in_term(3));
        assert_eq!(shard.log().state().vote.map(to_raft_vote), Some(leader_vote_in_term(3)));
        assert_eq!(send_snapshot(&shard, leader_vote_in_term(2), 5).await, leader_vote_in_term(3));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_ends_inside_the_log_only_commits_it() {
    run_simulated(async {
        let (shard, _wal) = slow_follower().await;
        append_entries(shard.clone(), 1..10, None).await;
        assert_eq!(send_snapshot(&shard, leader_vote_in_term(1), 5).await, leader_vote_in_term(1));
        wait_applied(&shard, 5).await;
        append_entries(shard.clone(), 10..10, Some(9)).await;
        wait_applied(&shard, 9).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_beyond_the_log_replaces_it() {
    run_simulated(async {
        let (shard, _wal) = slow_follower().await;
        assert_eq!(send_snapshot(&shard, leader_vote_in_term(1), 5).await, leader_vote_in_term(1));
        assert_eq!(shard.read_applied_state().position, Some(position_at(5)));
        append_entries(shard.clone(), 6..8, Some(7)).await;
        wait_applied(&shard, 7).await;
    })
    .await;
}
