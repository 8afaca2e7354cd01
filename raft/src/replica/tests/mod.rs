//! The shard's storage against openraft's own suite, and the table of outcomes.
//!
//! Heartbeats, as a follower sees them.
//!
//! The scheduling of snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, TryStreamExt, poll, stream};
use openraft::RaftLogReader;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use openraft::testing::log::{StoreBuilder, Suite};
use parking_lot::Mutex;
use steadfast_codec::types::{BootNumber, DirectoryId, GroupId, LogPosition, NodeId, ReplicaId, ShardId};
use steadfast_io::snapshot::{DiskIoThreadMode, PlainSnapshotStore, SnapshotStore};
use steadfast_io::transport::PeerRequestHandler;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_io::wal::{self, GroupsDueForSnapshot, LogEntry, WalConfig, WalEntryPayload, WalHome, WalOpenMode};
use steadfast_sim::clock::SimClock;
use steadfast_sim::disk::SimDisk;
use steadfast_sim::net::SimNetwork;
use steadfast_sys::disk::{Disk, DiskLatencies};
use steadfast_sys::runtime::{self, Task, watch};
use tokio::time::{Instant, sleep};

use self::proposals::{
    ME, REPLICA, TIMERS, node_address, open_replica, run_simulated, start_transport, wal_with_sync_latency,
};
use super::content::AppliedReplicaState;
use super::log::RaftLogStore;
use super::machine::{SharedReplicaState, StateMachineAdapter};
use super::rpc::messages::AppendResponse;
use super::rpc::messages::bodies::{decode_request, encode_response};
use super::rpc::split_entry;
use super::snapshots::ShardSnapshots;
use super::snapshots::compaction::{SnapshotQueue, acquire_snapshot_permit};
use super::time::ShardClock;
use super::types::OpenraftTypeConfig;
use super::write::capacity::NodeMemoryCapacity;
use super::write::error::{ProposalError, classify_write_error};
use super::{ProposalPacer, Shard};

mod proposals;
mod receive;
mod snapshots;

const GROUP: GroupId = GroupId::first_attempt(ShardId(1));

struct SimStoreBuilder;

impl StoreBuilder<OpenraftTypeConfig, RaftLogStore, StateMachineAdapter, Task<std::io::Result<()>>>
    for SimStoreBuilder
{
    async fn build(
        &self,
    ) -> Result<
        (Task<std::io::Result<()>>, RaftLogStore, StateMachineAdapter),
        openraft::StorageError<OpenraftTypeConfig>,
    > {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let directory = PathBuf::from("/data/log");
        disk.create_dir_all(&directory).expect("a simulated disk has room");
        let place = WalHome { disk: Arc::clone(&disk), directory, id: DirectoryId(1), boot: BootNumber(1) };
        let config = WalConfig { segment_bytes: 16 << 20, segments_max: Some(4), memory_bytes_max: 64 << 20 };
        let (wal, writer) = wal::open_wal(&place, WalOpenMode::Create, config).expect("the directory is new");
        let log = wal.group_log(GROUP);
        let store: Arc<dyn SnapshotStore> =
            Arc::new(PlainSnapshotStore::open(disk, Path::new("/data/snapshots")).expect("there is room"));
        let clock = Arc::new(SimClock::new(1_000_000));
        let time = Arc::new(ShardClock::new(NodeId(1), clock));
        let machine = StateMachineAdapter {
            replica: Arc::new(SharedReplicaState::new(
                GROUP,
                AppliedReplicaState::default(),
                DiskIoThreadMode::Runtime,
                NodeMemoryCapacity::default(),
                1 << 20,
            )),
            snapshots: ShardSnapshots::new(GROUP, store, log.clone()),
            log: RaftLogStore { log: log.clone(), gate: Default::default() },
            time,
            snapshot_queue: SnapshotQueue::default(),
        };
        Ok((
            runtime::spawn(writer.run_simulated(|| DiskLatencies::of_syncs(Duration::from_millis(1)))),
            RaftLogStore { log, gate: Default::default() },
            machine,
        ))
    }
}

#[test]
fn store_passes_the_openraft_storage_suite() {
    let passed = steadfast_sim::simulate(7, Suite::test_all(SimStoreBuilder));
    passed.expect("the suite passes");
}

#[test]
fn entries_after_a_log_gap_are_not_sent() {
    steadfast_sim::simulate(8, async {
        let (_writer, mut log, _machine) = SimStoreBuilder.build().await.expect("it is new");
        let at = |index| LogPosition { index, ..LogPosition::default() };
        let entries = (0..9).map(|i| LogEntry { position: at(i), payload: WalEntryPayload::Blank });
        log.log.append(entries.collect(), Box::new(|| ())).await.expect("the log is open");
        log.log.purge(at(3)).await.expect("the log is open");
        let mut sent = async |first| {
            let entries = log.limited_get_log_entries(first, 9).await.expect("the disk works");
            entries.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>()
        };
        assert_eq!(sent(4).await, [4, 5, 6, 7, 8]);
        assert_eq!(sent(3).await, [], "the follower would take entry 4 for entry 3");
    });
}

#[test]
fn entries_that_left_the_log_do_not_count_as_applied() {
    steadfast_sim::simulate(8, async {
        let (_writer, log, _machine) = SimStoreBuilder.build().await.expect("it is new");
        let mut reader = log.clone();
        let mut count =
            async |range| reader.entries_stream(range).await.try_collect::<Vec<_>>().await.map(|it| it.len());
        assert!(count(0..9).await.is_err(), "an erased log is empty");
        let at = |index| LogPosition { index, ..LogPosition::default() };
        let entries = (0..9).map(|i| LogEntry { position: at(i), payload: WalEntryPayload::Blank });
        log.log.append(entries.collect(), Box::new(|| ())).await.expect("the log is open");
        log.log.purge(at(3)).await.expect("the log is open");
        assert_eq!(count(4..9).await.ok(), Some(5));
        assert!(count(3..9).await.is_err(), "entry 3 would be skipped");
    });
}

#[tokio::test(start_paused = true)]
async fn entries_that_wait_to_be_applied_hold_no_commands() {
    run_simulated(async {
        let (_writer, mut log, _machine) = SimStoreBuilder.build().await.expect("it is new");
        let entry = |number: u8| LogEntry {
            position: LogPosition { index: number.into(), ..LogPosition::default() },
            payload: match number % 3 {
                0 => WalEntryPayload::Blank,
                _ => WalEntryPayload::Normal(vec![number; 100_000].into()),
            },
        };
        log.log.append((0..20).map(entry).collect(), Box::new(|| ())).await.expect("the log is open");
        let waiting: Vec<_> = log.entries_stream(1..18).await.collect().await;
        let bytes: usize = waiting.iter().flatten().map(|entry| split_entry(entry).2.len()).sum();
        assert_eq!(bytes, 0);
        let waiting = stream::iter(waiting).map_ok(|entry| (entry, None));
        let applied: Vec<_> = log.with_commands(waiting).map_ok(|(entry, _)| entry).try_collect().await.unwrap();
        assert_eq!(applied.len(), 17);
        assert!(applied == log.try_get_log_entries(1..18).await.unwrap());
    })
    .await;
}

fn forward_to_leader(reason: ForwardReason) -> ForwardToLeader<OpenraftTypeConfig> {
    ForwardToLeader { leader_id: None, leader_node: None, reason }
}

#[test]
fn forward_to_leader_error_means_not_appended() {
    for reason in [ForwardReason::NotLeader, ForwardReason::LeadershipTransfer, ForwardReason::LeaseExpired] {
        let error = ClientWriteError::ForwardToLeader(forward_to_leader(reason));
        assert_eq!(classify_write_error(&error), ProposalError::NotLeader);
    }
}

#[test]
fn appended_then_discarded_entry_has_an_unknown_outcome() {
    let error = ClientWriteError::LogEntryDiscarded(forward_to_leader(ForwardReason::NotLeader));
    assert_eq!(classify_write_error(&error), ProposalError::LeaderChanged);
}

const SHARDS: u32 = 5;

type HeartbeatArrivals = Arc<Mutex<Vec<(Instant, GroupId)>>>;

/// A follower in every group, which grants each vote and agrees to each append.
fn agreeable_follower(heard: &HeartbeatArrivals) -> PeerRequestHandler {
    let heard = Arc::clone(heard);
    Arc::new(move |incoming| {
        let response = if incoming.kind == PeerRequestKind::Append {
            let append = decode_request::<AppendEntriesRequest<OpenraftTypeConfig>>(incoming.body).unwrap().1;
            if append.entries.is_empty() && append.leader_commit == append.prev_log_id {
                heard.lock().push((Instant::now(), incoming.group));
            }
            encode_response(&AppendResponse::Success)
        } else {
            let vote = decode_request::<VoteRequest<OpenraftTypeConfig>>(incoming.body).unwrap().1;
            encode_response(&VoteResponse::<OpenraftTypeConfig>::new(vote.vote, None, true))
        };
        Box::pin(std::future::ready(Ok(response)))
    })
}

#[tokio::test(start_paused = true)]
async fn heartbeats_of_all_shards_arrive_together_and_keep_leaders() {
    run_simulated(async {
        let (fabric, heard) = (SimNetwork::new(1), HeartbeatArrivals::default());
        let unasked: PeerRequestHandler = Arc::new(|_| panic!("the leader is asked nothing"));
        let leader = start_transport(&fabric, ME, unasked).await;
        let other = NodeId(2);
        let answering = start_transport(&fabric, other, agreeable_follower(&heard)).await;
        leader.set_peers(&BTreeMap::from([(other, node_address(other))]));
        answering.set_peers(&BTreeMap::from([(ME, node_address(ME))]));
        while !leader.peer(other).unwrap().is_connected() {
            sleep(Duration::from_millis(1)).await;
        }
        let (wal, pacer) = (wal_with_sync_latency(Duration::from_millis(1)), ProposalPacer::default());
        let mut shards = Vec::new();
        for number in 1..=SHARDS {
            let shard = open_replica(number, &wal, &pacer, leader.clone()).await;
            shard.initialize_group(&[REPLICA, ReplicaId::new(other, 1)]).await.unwrap();
            while !shard.is_leader() {
                sleep(Duration::from_millis(7)).await;
            }
            shards.push(shard);
        }
        let leaderships: Vec<_> = shards.iter().map(Shard::leadership).collect();
        let mut all: Vec<_> = shards.iter().map(Shard::group).collect();
        all.sort();
        sleep(TIMERS.heartbeat).await;
        heard.lock().clear();
        for _ in 0..50 {
            let before = Instant::now();
            shards.iter().for_each(Shard::trigger_heartbeats);
            sleep(TIMERS.heartbeat).await;
            // Each group's heartbeat arrives at once, with none skipped and none extra.
            let mut beat = std::mem::take(&mut *heard.lock());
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
async fn log_pressure_snapshot_waits_for_at_most_one_requested_snapshot() {
    let turns = SnapshotQueue::default();
    let turn = turns.acquire_for_log_pressure().await;
    let mut asked = [(); 3].map(|()| Box::pin(turns.acquire_for_request()));
    for one in &mut asked {
        assert!(poll!(one).is_pending());
    }
    let mut pressed = turns.acquire_for_log_pressure();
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
    let first = turns.acquire_for_load().await;
    assert!(turns.acquire_for_log_pressure().now_or_never().is_none(), "a write waits for a load");
    let second = turns.acquire_for_load().now_or_never().expect("two load at once");
    assert!(turns.acquire_for_load().now_or_never().is_none(), "a third waits");
    drop((first, second));
    let _writing = turns.acquire_for_log_pressure().await;
    assert!(turns.acquire_for_load().now_or_never().is_none(), "a load waits for a write");
}

#[tokio::test]
async fn queued_snapshot_gets_priority_when_its_log_fills() {
    let turns = SnapshotQueue::default();
    let turn = turns.acquire_for_log_pressure().await;
    let mut asked = [(); 3].map(|()| Box::pin(turns.acquire_for_request()));
    for one in &mut asked {
        assert!(poll!(one).is_pending());
    }
    let (pressure, mut pressed) = watch::channel(GroupsDueForSnapshot::default());
    let mut waits = Box::pin(acquire_snapshot_permit(&turns, &mut pressed, GROUP));
    assert!(poll!(&mut waits).is_pending());
    pressure.send_replace(GroupsDueForSnapshot { due: vec![GROUP], ..GroupsDueForSnapshot::default() });
    assert!(poll!(&mut waits).is_pending());
    drop(turn);
    let [first, mut second, _third] = asked;
    drop(first.await);
    assert!((&mut second).now_or_never().is_none(), "the pressed one is next");
    assert!(waits.await.is_some());
    // A closed log needs no compaction.
    pressure.send_replace(GroupsDueForSnapshot::default());
    drop((pressure, second));
    assert!(acquire_snapshot_permit(&turns, &mut pressed, GROUP).await.is_none());
}
