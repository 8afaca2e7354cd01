//! Shards of one replica each, on simulated seams: how commands become entries.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{
    ClusterId, Key, LeaderTerm, LogTime, ReleaseVersion, ReplicaId, Revision, Slot, SlotMapEpoch, Value, Vote,
    WalSequence,
};
use steadfast_io::transport::boots::BootChain;
use steadfast_io::transport::exchange::PeerStatusMessage;
use steadfast_io::transport::hello::{HandshakeInfo, MemberId};
use steadfast_io::transport::{PeerRequestHandler, PeerTransport, TransportCallbacks};
use steadfast_io::wal::Wal;
use steadfast_sim::net::SimNetwork;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use steadfast_state::entry::{LogCommand, codec};
use steadfast_sys::net::PeerAddress;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::replica::lookup::ShardReadError;
use crate::replica::network::ReplicaNetwork;
use crate::replica::types::to_raft_vote;
use crate::replica::write::headroom::MemoryHeadroom;
use crate::replica::write::pacer::ProposalPacer;
use crate::replica::write::propose::ProposalHandle;
use crate::replica::write::submit::HeldEntry;
use crate::replica::{RaftTimers, Shard, ShardOpenParams};

pub(super) const ME: NodeId = NodeId(1);
pub(super) const REPLICA: ReplicaId = ReplicaId::new(ME, 1);
pub(super) const TIMERS: RaftTimers = RaftTimers {
    heartbeat: Duration::from_millis(100),
    election_min: Duration::from_millis(400),
    election_max: Duration::from_millis(600),
};

pub(super) fn wal_with_sync_latency(sync_latency: Duration) -> Wal {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    let directory = PathBuf::from("/log");
    let place = WalHome { disk, directory, id: DirectoryId(1), boot: BootNumber(1) };
    let config = WalConfig { segment_bytes: 64 << 20, segments_max: Some(4), memory_bytes_max: 64 << 20 };
    let (wal, writer) = wal::open_wal(&place, WalOpenMode::Create, config).unwrap();
    runtime::spawn(writer.run_simulated(move || DiskLatencies::of_syncs(sync_latency)));
    wal
}

pub(super) async fn start_transport(fabric: &SimNetwork, node: NodeId, handle: PeerRequestHandler) -> PeerTransport {
    let presented = HandshakeInfo {
        member: Some(MemberId { cluster: ClusterId(1), node }),
        directory: DirectoryId(node.0.into()),
        boots: BootChain::with_first_boot(DirectoryId(node.0.into()), 1),
        recovered: WalSequence(0),
        synced: WalSequence(0),
        lease: TIMERS.election_max,
        peer: node_address(node),
        http: String::new(),
        zone: String::new(),
        build: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let callbacks = TransportCallbacks {
        has_left: Arc::new(|_| false),
        is_newer_than_map: Arc::new(|_| false),
        handshake_info: Arc::new(move || presented.clone()),
        accept: Arc::new(|_| Ok(())),
        make_exchange: Arc::new(PeerStatusMessage::default),
        on_exchange: Arc::new(|_, _| Ok(())),
        on_peer_lost: Arc::new(|_| ()),
        handle,
    };
    let net = Arc::new(fabric.host_network(&format!("h{node}")));
    PeerTransport::start(net, &node_address(node), Default::default(), callbacks).await.unwrap()
}

pub(super) fn node_address(node: NodeId) -> PeerAddress {
    PeerAddress(format!("h{node}:1"))
}

/// Opens the replica of a shard on node 1.
pub(super) async fn open_replica(number: u32, wal: &Wal, pacer: &ProposalPacer, transport: PeerTransport) -> Shard {
    let (group, disk) = (GroupId::first_attempt(ShardId(number)), Arc::new(SimDisk::new(2)));
    let log = wal.group_log(group);
    let store = Arc::new(PlainSnapshotStore::open(disk, Path::new("/snapshots")).unwrap());
    let time = ShardClock::new(ME, Arc::new(SimClock::new(1_000_000)));
    let parts = ShardOpenParams {
        node_hits: Default::default(),
        idle_times: Default::default(),
        long_reads: Arc::new(tokio::sync::Semaphore::new(1)),
        history_bytes_max: 1 << 20,
        load: Arc::new(crate::replica::load::ReplicaLoad::starting_at(0, runtime::Lane::default())),
        waits: Default::default(),
        outbox: Default::default(),
        marks: Default::default(),
        group,
        me: REPLICA,
        timers: TIMERS,
        snapshots: ShardSnapshots::new(group, store, log.clone()),
        log,
        content: AppliedReplicaState::default(),
        network: ReplicaNetwork::new(transport, group, REPLICA, Arc::new(|_| ()), Default::default()),
        time: Arc::new(time),
        longest_lease: TIMERS.election_max,
        reads_wait: Arc::default(),
        headroom: MemoryHeadroom::default(),
        pressure: wal.watch_snapshot_demand(),
        pacer: pacer.clone(),
        capacity: Default::default(),
        script_runner: Default::default(),
        cursors: Default::default(),
        snapshot_queue: SnapshotQueue::default(),
    };
    Shard::open(parts).await.unwrap()
}

/// It leads, and owns all slots.
async fn single_replica_shard(number: u32, wal: &Wal, pacer: &ProposalPacer) -> Shard {
    let unasked: PeerRequestHandler = Arc::new(|_| panic!("a replica alone is asked nothing"));
    let transport = start_transport(&SimNetwork::new(1), ME, unasked).await;
    let shard = open_replica(number, wal, pacer, transport).await;
    shard.initialize_group(&[REPLICA]).await.unwrap();
    while !shard.is_leader() {
        sleep(Duration::from_millis(10)).await;
    }
    let all = Slot::new(0).unwrap()..=Slot::new(16_383).unwrap();
    let own = submit(&shard, wal, LogCommand::OwnSlots { slots: vec![all], epoch: SlotMapEpoch(1) });
    own.reply.await.unwrap().unwrap();
    shard
}

fn submit(shard: &Shard, wal: &Wal, command: LogCommand) -> ProposalHandle {
    shard.inner.proposer.submit(command, None, wal.reserve_for_proposal(1).unwrap()).unwrap()
}

fn put_command(value: usize) -> LogCommand {
    LogCommand::Write(
        KeyCommand::Put {
            key: Key::try_from(Bytes::from_static(b"k")).unwrap(),
            value: Value::try_from(Bytes::from(vec![7; value])).unwrap(),
            ttl: None,
        }
        .into(),
    )
}

/// Runs a test with its seed, within a simulated minute.
pub(super) async fn run_simulated(test: impl Future<Output = ()>) {
    let bounded = timeout(Duration::from_secs(60), Box::pin(test));
    runtime::with_seed(1, bounded).await.expect("a minute is enough");
}

#[tokio::test(start_paused = true)]
async fn commands_are_applied_in_the_order_of_submission() {
    run_simulated(async {
        let wal = wal_with_sync_latency(Duration::from_millis(1));
        let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
        let commands = 3 * limits::ENTRY_COMMANDS_MAX;
        let before = shard.stats();
        let submitted: Vec<_> = (0..commands).map(|_| submit(&shard, &wal, put_command(1))).collect();
        let mut applied = Vec::new();
        for submitted in submitted {
            applied.push(submitted.reply.await.unwrap().unwrap().reply.applied);
        }
        assert!(applied.is_sorted_by(|a, b| a < b));
        // As few entries as their bound allows.
        assert_eq!(shard.stats().entries - before.entries, 3);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn proposed_entries_respect_the_byte_limit() {
    run_simulated(async {
        let wal = wal_with_sync_latency(Duration::from_millis(1));
        let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
        let besides = codec::command_encoded_len(&put_command(0));
        // Of the second kind two would fit, were it not for the entry's own header.
        for large in [limits::ENTRY_BYTES_MAX / 2, limits::ENTRY_BYTES_MAX / 2 - besides] {
            let before = shard.stats();
            let submitted: Vec<_> = (0..4).map(|_| submit(&shard, &wal, put_command(large))).collect();
            for submitted in submitted {
                submitted.reply.await.unwrap().unwrap();
            }
            assert_eq!(shard.stats().entries - before.entries, 4);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn outstanding_entry_does_not_block_other_shards() {
    run_simulated(async {
        let (quick, slow) =
            (wal_with_sync_latency(Duration::from_millis(1)), wal_with_sync_latency(Duration::from_secs(2)));
        let pacer = ProposalPacer::default();
        let held = single_replica_shard(1, &slow, &pacer).await;
        let other = single_replica_shard(2, &quick, &pacer).await;
        let mut outstanding = submit(&held, &slow, put_command(1)).reply;
        sleep(Duration::from_millis(10)).await;
        // Commands queued behind it are counted, but cause no wait.
        let queued: Vec<_> = (0..50).map(|_| submit(&held, &slow, put_command(1))).collect();
        let before = Instant::now();
        for _ in 0..20 {
            submit(&other, &quick, put_command(1)).reply.await.unwrap().unwrap();
        }
        assert!(before.elapsed() < Duration::from_secs(1), "{:?}", before.elapsed());
        assert!(outstanding.try_recv().is_err());
        let before = held.stats();
        for submitted in queued {
            submitted.reply.await.unwrap().unwrap();
        }
        assert_eq!(held.stats().entries - before.entries, 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_command_withdrawn_in_the_queue_is_never_applied() {
    run_simulated(async {
        let wal = wal_with_sync_latency(Duration::from_millis(20));
        let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
        let first = submit(&shard, &wal, put_command(1));
        sleep(Duration::from_millis(1)).await;
        let (second, third) = (submit(&shard, &wal, put_command(1)), submit(&shard, &wal, put_command(1)));
        assert!(second.claim.try_claim());
        assert!(!first.claim.try_claim());
        let first = first.reply.await.unwrap().unwrap().reply.applied;
        let third = third.reply.await.unwrap().unwrap().reply.applied;
        assert_eq!(third.0, first.0 + 1);
        assert!(second.reply.await.is_err());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn tick_entry_advances_log_time_without_changing_the_revision() {
    run_simulated(async {
        let wal = wal_with_sync_latency(Duration::from_millis(1));
        let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
        let now = shard.read_applied_state().state.now();
        sleep(Duration::from_secs(1)).await;
        let mut progress = shard.watch_progress();
        shard.inner.proposer.request_entry_even_if_empty();
        progress.wait_for(|progress| now < progress.now).await.unwrap();
        assert_eq!(shard.read_applied_state().state.revision().0, 0);
    })
    .await;
}

/// The router then sends it to the next leader.
#[tokio::test(start_paused = true)]
async fn read_that_waits_for_an_expiry_or_a_revision_leaves_a_replica_that_is_blocked() {
    run_simulated(async {
        let wal = wal_with_sync_latency(Duration::from_millis(1));
        let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
        let deadline = Instant::now() + Duration::from_secs(5);
        let block = async {
            sleep(Duration::from_millis(100)).await;
            shard.inner.is_blocked.store(true, Ordering::Relaxed);
            shard.inner.leadership_changes.send_replace(());
        };
        let (expiry, revision, ()) = tokio::join!(
            shard.wait_until_time_past(LogTime(u64::MAX), deadline),
            shard.wait_for_revision(Revision(u64::MAX), deadline),
            block,
        );
        assert_eq!([expiry, revision], [Err(ShardReadError::NotLeader); 2]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn stopped_shard_does_not_stall_the_pacer() {
    run_simulated(async {
        let (quick, slow) =
            (wal_with_sync_latency(Duration::from_millis(1)), wal_with_sync_latency(Duration::from_secs(2)));
        let pacer = ProposalPacer::default();
        let stopping = single_replica_shard(1, &slow, &pacer).await;
        let other = single_replica_shard(2, &quick, &pacer).await;
        let lost: Vec<_> = (0..50).map(|_| submit(&stopping, &slow, put_command(1))).collect();
        sleep(Duration::from_millis(10)).await;
        let queued: Vec<_> = (0..50).map(|_| submit(&stopping, &slow, put_command(1))).collect();
        stopping.stop().await;
        // The loop is told to end and has not yet: this one is still queued, and dropped with it.
        let late = submit(&stopping, &slow, put_command(1));
        for submitted in lost.into_iter().chain(queued).chain([late]) {
            assert!(matches!(submitted.reply.await, Err(_) | Ok(Err(_))));
        }
        assert_eq!(pacer.queued_count(), 0);
        submit(&other, &quick, put_command(1)).reply.await.unwrap().unwrap();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn stale_read_reports_the_age_of_the_state_it_read() {
    run_simulated(async {
        let (wal, took) = (wal_with_sync_latency(Duration::from_millis(1)), Duration::from_secs(2));
        let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
        // The replica is confirmed again and again meanwhile.
        let slow = |_| async {
            sleep(took).await;
            Ok(())
        };
        let read = shard.read_within_staleness(slow, Default::default(), tokio::time::Instant::now() + 5 * took).await;
        let ((), age) = read.expect("it leads");
        assert!(took <= age, "{age:?}");
    })
    .await;
}

/// Peers of a later release may know it, so going on would split the replicas.
#[tokio::test(start_paused = true)]
async fn replica_halts_at_an_entry_from_a_later_release() {
    let made_up = RedisCall::new(4_000, vec!["k".into()]);
    let later = ReleaseVersion { minor: ReleaseVersion::LATEST.minor + 1, ..ReleaseVersion::LATEST };
    let batch = |calls: Vec<RedisCall>, release| {
        WriteRequest::batch(Vec::new(), calls, BatchExecutionContext { release, ..Default::default() })
    };
    for (batch, why) in [
        (batch(vec![made_up], ReleaseVersion::FIRST), "operation 4000 is unknown"),
        (batch(Vec::new(), later), &format!("it needs release {later}")),
    ] {
        run_simulated(async {
            let wal = wal_with_sync_latency(Duration::from_millis(1));
            let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
            let position = shard.read_applied_state().position;
            let submitted = [LogCommand::Write(batch), put_command(1)].map(|it| submit(&shard, &wal, it));
            for ProposalHandle { reply, .. } in submitted {
                assert!(!matches!(reply.await, Ok(Ok(_))), "it went on");
            }
            assert!(shard.halt_reason().is_some_and(|it| it.contains(why)), "{:?}", shard.halt_reason());
            assert_eq!(shard.read_applied_state().position, position);
        })
        .await;
    }
}

/// Another leader may have changed the state on which the entry was worked out.
#[tokio::test(start_paused = true)]
async fn held_entry_is_refused_if_its_replica_leads_again_in_a_later_term() {
    run_simulated(async {
        let wal = wal_with_sync_latency(Duration::from_millis(1));
        let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
        let patience = Duration::from_secs(30);
        let deadline = Instant::now() + patience;
        let (hold, _) = shard.hold(patience, deadline).await.expect("it leads");

        let term = LeaderTerm { number: hold.position.term.number + 1, leader: ReplicaId::new(NodeId(2), 1) };
        let vote = to_raft_vote(Vote { term, committed: true });
        let heartbeat = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        assert!(shard.raft().append_entries(heartbeat).await.unwrap().is_ok());
        while !shard.is_leader() || shard.leadership().term.number <= term.number {
            shard.raft().trigger().elect(false).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }

        assert!(hold.is_intact());
        let entry = HeldEntry { commands: vec![put_command(1)], tags: Vec::new() };
        let proposed = shard.propose_held(hold, entry, wal.reserve_for_proposal(1).unwrap(), deadline).await;
        assert_eq!(proposed, Err(ProposalError::NotLeader));
        assert_eq!(shard.read_applied_state().state.revision().0, 0);
    })
    .await;
}

/// Since then the shard may have grown under another leader, and that budget would evict it all.
#[tokio::test(start_paused = true)]
async fn eviction_budget_applies_only_in_the_term_it_was_set_in() {
    run_simulated(async {
        let wal = wal_with_sync_latency(Duration::from_millis(1));
        let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
        shard.inner.replica.capacity.set_policy(EvictionPolicy::AllKeysLru);
        shard.record_node_memory_budget(NodeId(2), 1_000);
        let budget = |term| shard.inner.eviction.next_entry_eviction(term, 0).map(|it| it.bytes_max);
        let term = shard.leadership().term;
        assert_eq!([budget(term), budget(LeaderTerm { number: term.number + 2, ..term })], [Some(1_000), None]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_new_policy_evicts_only_once_it_has_all_earlier_reads() {
    run_simulated(async {
        let wal = wal_with_sync_latency(Duration::from_millis(1));
        let shard = single_replica_shard(1, &wal, &ProposalPacer::default()).await;
        submit(&shard, &wal, put_command(10_000)).reply.await.unwrap().unwrap();
        shard.inner.replica.uses.lock().recent.add(1..=40_000, 1_000_000);
        shard.inner.replica.capacity.set_policy(EvictionPolicy::AllKeysLru);
        shard.record_node_memory_budget(NodeId(2), -100);
        let next_entry = || {
            let eviction = shard.inner.eviction.next_entry_eviction(shard.leadership().term, 1 << 20).unwrap();
            (eviction.reads.len(), eviction.bytes_max < shard.state_bytes())
        };
        assert_eq!([next_entry(), next_entry(), next_entry()], [(16_384, false), (16_384, false), (7_232, true)]);
    })
    .await;
}
