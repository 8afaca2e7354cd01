//! The shard's storage against openraft's own suite, and the table of outcomes.
//!
//! Heartbeats, as a follower sees them.
//!
//! The scheduling of snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt, poll};
use openraft::RaftLogReader;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use openraft::testing::log::{StoreBuilder, Suite};
use steadfast_codec::types::{Boot, DirectoryId, GroupId, LogPosition, NodeId, ReplicaId, ShardId};
use tokio::time::{Instant, sleep};

use self::proposals::{ME, REPLICA, TIMERS, address, log, open, simulated, transport};
use super::content::Content;
use super::log::RaftLog;
use super::log_time::Samples;
use super::machine::{Machine, Replica};
use super::rpc::messages::{decode_request, encode_answer};
use super::snapshots::ShardSnapshots;
use super::snapshots::compaction::{SnapshotQueue, wait_for_turn};
use super::time::ShardTime;
use super::types::Types;
use super::write::capacity::Capacity;
use super::write::propose::{self, ProposalError};
use super::{Pacer, Shard};
use crate::snapshot::{PlainSnapshots, Snapshots, Thread};
use crate::sys::clock::SimClock;
use crate::sys::disk::{Disk, SimDisk};
use crate::sys::net::sim::Fabric;
use crate::sys::runtime::{self, Task, watch};
use crate::transport::Handler;
use crate::transport::frame::Kind;
use crate::wal::{self, LogEntry, Payload, Place, Pressure, Start, WalConfig};

mod proposals;
mod receive;
mod snapshots;

const GROUP: GroupId = GroupId::first(ShardId(1));

/// Builds stores on a simulated disk.
struct Builder;

impl StoreBuilder<Types, RaftLog, Machine, Task<std::io::Result<()>>> for Builder {
    async fn build(
        &self,
    ) -> Result<(Task<std::io::Result<()>>, RaftLog, Machine), openraft::StorageError<Types>> {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let directory = PathBuf::from("/data/log");
        disk.create_dir_all(&directory).expect("a simulated disk has room");
        let place = Place { disk: Arc::clone(&disk), directory, id: DirectoryId(1), boot: Boot(1) };
        let config =
            WalConfig { segment_bytes: 16 << 20, segments_max: 4, memory_bytes_max: 64 << 20 };
        let (wal, writer) = wal::open(&place, Start::First, config).expect("the directory is new");
        let log = wal.group(GROUP);
        let store: Arc<dyn Snapshots> = Arc::new(
            PlainSnapshots::open(disk, Path::new("/data/snapshots")).expect("there is room"),
        );
        let clock = Arc::new(SimClock::new(1_000_000));
        let time = Arc::new(ShardTime::new(NodeId(1), clock, Arc::<Mutex<Samples>>::default()));
        let machine = Machine {
            replica: Arc::new(Replica::new(
                GROUP,
                Content::default(),
                Thread::Runtime,
                Capacity::default(),
                1 << 20,
            )),
            snapshots: ShardSnapshots::new(GROUP, store, log.clone()),
            time,
            turns: SnapshotQueue::default(),
        };
        Ok((runtime::spawn(writer.run_task(|| Duration::from_millis(1))), RaftLog(log), machine))
    }
}

#[test]
fn the_store_passes_the_suite_of_openraft() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .expect("a runtime needs nothing");
    let passed = runtime.block_on(runtime::with_seed(7, Suite::test_all(Builder)));
    passed.expect("the suite passes");
}

#[test]
fn what_follows_a_gap_is_not_sent() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .expect("a runtime needs nothing");
    runtime.block_on(runtime::with_seed(8, async {
        let (_writer, mut log, _machine) = Builder.build().await.expect("it is new");
        let at = |index| LogPosition { index, ..LogPosition::default() };
        let entries = (0..9).map(|i| LogEntry { position: at(i), payload: Payload::Blank });
        log.0.append(entries.collect(), Box::new(|| ())).await.expect("the log is open");
        log.0.purge(at(3)).await.expect("the log is open");
        let mut sent = async |first| {
            let entries = log.limited_get_log_entries(first, 9).await.expect("the disk works");
            entries.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>()
        };
        assert_eq!(sent(4).await, [4, 5, 6, 7, 8]);
        assert_eq!(sent(3).await, [], "the follower would take entry 4 for entry 3");
    }));
}

fn forward(reason: ForwardReason) -> ForwardToLeader<Types> {
    ForwardToLeader { leader_id: None, leader_node: None, reason }
}

#[test]
fn a_forward_was_never_appended() {
    for reason in
        [ForwardReason::NotLeader, ForwardReason::LeadershipTransfer, ForwardReason::LeaseExpired]
    {
        let error = ClientWriteError::ForwardToLeader(forward(reason));
        assert_eq!(propose::of_write(&error), ProposalError::NotLeader);
    }
}

#[test]
fn what_was_appended_and_lost_is_unknown() {
    let error = ClientWriteError::LogEntryDiscarded(forward(ForwardReason::NotLeader));
    assert_eq!(propose::of_write(&error), ProposalError::LeaderChanged);
}

const SHARDS: u32 = 5;

/// When which group's heartbeat came.
type Heard = Arc<Mutex<Vec<(Instant, GroupId)>>>;

/// A follower in every group, which grants each vote and agrees to each append.
fn follower(heard: &Heard) -> Handler {
    let heard = Arc::clone(heard);
    Arc::new(move |incoming| {
        let answer = if incoming.kind == Kind::Append {
            let append = decode_request::<AppendEntriesRequest<Types>>(incoming.body).unwrap().1;
            if append.entries.is_empty() && append.leader_commit == append.prev_log_id {
                heard.lock().unwrap().push((Instant::now(), incoming.group));
            }
            encode_answer(&AppendEntriesResponse::<Types>::Success)
        } else {
            let vote = decode_request::<VoteRequest<Types>>(incoming.body).unwrap().1;
            encode_answer(&VoteResponse::<Types>::new(vote.vote, None, true))
        };
        Box::pin(std::future::ready(Ok(answer)))
    })
}

#[tokio::test(start_paused = true)]
async fn heartbeats_of_all_shards_arrive_together_and_keep_leaders() {
    simulated(async {
        let (fabric, heard) = (Fabric::new(1), Heard::default());
        let unasked: Handler = Arc::new(|_| panic!("the leader is asked nothing"));
        let leader = transport(&fabric, ME, unasked).await;
        let other = NodeId(2);
        let answering = transport(&fabric, other, follower(&heard)).await;
        leader.set_peers(&BTreeMap::from([(other, address(other))]));
        answering.set_peers(&BTreeMap::from([(ME, address(ME))]));
        while !leader.peer(other).unwrap().is_connected() {
            sleep(Duration::from_millis(1)).await;
        }
        let (wal, pacer) = (log(Duration::from_millis(1)), Pacer::default());
        let mut shards = Vec::new();
        for number in 1..=SHARDS {
            let shard = open(number, &wal, &pacer, leader.clone()).await;
            shard.found(&[REPLICA, ReplicaId::new(other, 1)]).await.unwrap();
            while !shard.leads() {
                sleep(Duration::from_millis(7)).await;
            }
            shards.push(shard);
        }
        let leaderships: Vec<_> = shards.iter().map(Shard::leadership).collect();
        let mut all: Vec<_> = shards.iter().map(Shard::group).collect();
        all.sort();
        sleep(TIMERS.heartbeat).await;
        heard.lock().unwrap().clear();
        for _ in 0..50 {
            let before = Instant::now();
            shards.iter().for_each(Shard::beat);
            sleep(TIMERS.heartbeat).await;
            // Each group's heartbeat arrives at once, with none skipped and none extra.
            let mut beat = std::mem::take(&mut *heard.lock().unwrap());
            beat.sort_by_key(|&(_, group)| group);
            let groups: Vec<_> = beat.iter().map(|&(_, group)| group).collect();
            assert_eq!(groups, all);
            let late = beat.iter().map(|&(at, _)| at - before).max().unwrap();
            assert!(late < TIMERS.heartbeat / 4, "{late:?}");
        }
        let after: Vec<_> = shards.iter().map(Shard::leadership).collect();
        assert_eq!(leaderships, after);
    })
    .await;
}

#[tokio::test]
async fn of_those_that_are_asked_one_at_most_is_before_a_pressed_one() {
    let turns = SnapshotQueue::default();
    let turn = turns.pressed().await;
    let mut asked = [(); 3].map(|()| Box::pin(turns.asked()));
    for one in &mut asked {
        assert!(poll!(one).is_pending());
    }
    let mut pressed = Box::pin(turns.pressed());
    assert!(poll!(&mut pressed).is_pending());
    drop(turn);
    let [first, second, third] = asked;
    let turn = first.await;
    assert!((&mut pressed).now_or_never().is_none(), "one builds");
    drop(turn);
    let mut second = second;
    assert!((&mut second).now_or_never().is_none(), "the pressed one is next");
    drop(pressed.await);
    // A cancelled waiter leaves the queue.
    drop(second);
    drop(third.await);
}

#[tokio::test]
async fn snapshots_load_two_at_a_time_and_never_beside_a_write() {
    let turns = SnapshotQueue::default();
    let first = turns.loading().await;
    assert!(turns.pressed().now_or_never().is_none(), "a write waits for a load");
    let second = turns.loading().now_or_never().expect("two load at once");
    assert!(turns.loading().now_or_never().is_none(), "a third waits");
    drop((first, second));
    let _writing = turns.pressed().await;
    assert!(turns.loading().now_or_never().is_none(), "a load waits for a write");
}

#[tokio::test]
async fn waiting_snapshot_moves_up_when_its_log_fills() {
    let turns = SnapshotQueue::default();
    let turn = turns.pressed().await;
    let mut asked = [(); 3].map(|()| Box::pin(turns.asked()));
    for one in &mut asked {
        assert!(poll!(one).is_pending());
    }
    let (pressure, mut pressed) = watch::channel(Pressure::default());
    let mut waits = Box::pin(wait_for_turn(&turns, &mut pressed, GROUP));
    assert!(poll!(&mut waits).is_pending());
    pressure.send_replace(Pressure { due: vec![GROUP], ..Pressure::default() });
    assert!(poll!(&mut waits).is_pending());
    drop(turn);
    let [first, mut second, _third] = asked;
    drop(first.await);
    assert!((&mut second).now_or_never().is_none(), "the pressed one is next");
    assert!(waits.await.is_some());
    // A closed log needs no compaction.
    pressure.send_replace(Pressure::default());
    drop((pressure, second));
    assert!(wait_for_turn(&turns, &mut pressed, GROUP).await.is_none());
}
