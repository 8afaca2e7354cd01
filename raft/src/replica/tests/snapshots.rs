//! Which snapshot a shard starts from, and what of the log it keeps for that (decision 10).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use steadfast_codec::limits;
use steadfast_codec::types::{
    BootNumber, DirectoryId, Key, LeaderTerm, LogPosition, LogTime, NodeId, ReplicaId, Slot, SlotMapEpoch, Value,
};
use steadfast_io::snapshot::PlainSnapshotStore;
use steadfast_io::wal::{self, GroupLog, LogEntry, Wal, WalConfig, WalEntryPayload, WalHome, WalOpenMode};
use steadfast_sim::disk::SimDisk;
use steadfast_state::entry::request::KeyCommand;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_sys::disk::{Disk, DiskLatencies};
use steadfast_sys::runtime;

use super::GROUP;
use crate::replica::content::AppliedReplicaState;
use crate::replica::snapshots::compaction::SnapshotQueue;
use crate::replica::snapshots::{RecoveredShardState, ShardSnapshots};

/// A shard's log and snapshots on a disk that can be damaged.
struct SnapshotRecoveryFixture {
    disk: SimDisk,
    wal: Wal,
    log: GroupLog,
    snapshots: ShardSnapshots,
    writer: runtime::Task<std::io::Result<()>>,
}

impl SnapshotRecoveryFixture {
    fn open(disk: SimDisk, boot: u64, start: WalOpenMode) -> Self {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let place = WalHome {
            disk: Arc::clone(&shared),
            directory: PathBuf::from("/data/log"),
            id: DirectoryId(1),
            boot: BootNumber(boot),
        };
        shared.create_dir_all(&place.directory).expect("there is room");
        let config = WalConfig { segment_bytes: 64 << 10, segments_max: Some(4), memory_bytes_max: 1 << 20 };
        let (wal, writer) = wal::open_wal(&place, start, config).expect("the log opens");
        let log = wal.group_log(GROUP);
        let store = PlainSnapshotStore::open(shared, Path::new("/data/snapshots")).expect("there is room");
        let snapshots = ShardSnapshots::new(GROUP, Arc::new(store), log.clone());
        let writer = runtime::spawn(writer.run_simulated(|| DiskLatencies::of_syncs(Duration::from_millis(1))));
        Self { disk, wal, log, snapshots, writer }
    }

    /// Stops in order and opens again.
    async fn restart(self) -> Self {
        self.wal.close().await;
        self.writer.await.expect("the writer ends").expect("the disk works");
        Self::open(self.disk, 2, WalOpenMode::Reopen)
    }

    async fn append_and_apply(&self, content: &mut AppliedReplicaState, index: u64) {
        let from = self.log.state().last.map_or(0, |last| last.index + 1);
        for index in from..=index {
            let bytes = steadfast_state::entry::codec::encode_entry(&entry_at(index));
            let position = position_at(index);
            let entry_here = LogEntry { position, payload: WalEntryPayload::Normal(bytes) };
            self.log.append(vec![entry_here], Box::new(|| ())).await.expect("the log is open");
            content.state.apply(&entry_at(index));
            content.position = Some(position);
        }
    }

    fn corrupt_snapshot(&self, index: u64) {
        let name = format!("{index:016x}");
        let group = self.disk.list(Path::new("/data/snapshots")).expect("it exists").remove(0);
        let snapshots = self.disk.list(&group).expect("it exists");
        let snapshot = snapshots.iter().find(|path| path.to_string_lossy().ends_with(&name));
        let files = self.disk.list(snapshot.expect("it was saved")).expect("it exists");
        for file in files {
            self.disk.flip_bit(&file, 9).expect("the file is long enough");
        }
    }
}

fn position_at(index: u64) -> LogPosition {
    LogPosition { term: LeaderTerm { number: 1, leader: ReplicaId::new(NodeId(1), 1) }, index }
}

fn entry_at(index: u64) -> TimestampedLogCommands {
    let slots = Slot::new(0).expect("a slot")..=Slot::new(Slot::COUNT - 1).expect("a slot");
    let key = Key::try_from(Bytes::from(format!("k{index}"))).expect("a short key");
    let value = Value::try_from(Bytes::from_static(b"v")).expect("a short value");
    let commands = match index {
        0 => vec![LogCommand::OwnSlots { slots: vec![slots], epoch: SlotMapEpoch(1) }],
        _ => vec![LogCommand::Write(KeyCommand::Put { key, value, ttl: None }.into())],
    };
    TimestampedLogCommands { stamp: LogTime(1_000 + index), expired_max: 1, eviction: None, commands }
}

fn run_simulated<F: Future<Output = ()>>(test: F) {
    steadfast_sim::simulate(1, test);
}

fn all_entries(log: &GroupLog) -> Vec<LogEntry> {
    let mut all: Vec<LogEntry> = Vec::new();
    loop {
        let next = all.last().map_or(0, |entry| entry.position.index + 1);
        let read = log.entries(next..u64::MAX, u64::MAX).now_or_never().expect("the disk takes no time");
        match read.expect("the disk works") {
            entries if entries.is_empty() => return all,
            entries => all.extend(entries),
        }
    }
}

/// Replays what the log has above `content`.
fn replay_log(mut content: AppliedReplicaState, log: &GroupLog) -> AppliedReplicaState {
    for LogEntry { position, payload } in all_entries(log) {
        if content.position < Some(position)
            && let WalEntryPayload::Normal(bytes) = payload
        {
            content.state.apply(&steadfast_state::entry::codec::decode_entry(&bytes).expect("it was encoded"));
            content.position = Some(position);
        }
    }
    content
}

#[test]
fn log_floor_follows_the_older_of_two_kept_snapshots() {
    run_simulated(async {
        let bench = SnapshotRecoveryFixture::open(SimDisk::new(1), 1, WalOpenMode::Create);
        let mut content = AppliedReplicaState::default();
        for (index, floor) in [(10, None), (20, Some(10)), (30, Some(20))] {
            bench.append_and_apply(&mut content, index).await;
            let saved = bench.snapshots.save(content.clone()).await.expect("there is room");
            assert_eq!(saved, position_at(index));
            assert_eq!(bench.log.state().floor, floor.map(position_at));
        }
        assert_eq!(bench.snapshots.newest_position().await.expect("it reads"), Some(position_at(30)));
        let group = bench.disk.list(Path::new("/data/snapshots")).expect("it exists").remove(0);
        assert_eq!(bench.disk.list(&group).expect("it exists").len(), limits::SNAPSHOTS_KEPT);
    });
}

#[test]
fn damaged_snapshot_is_replaced_by_the_older_one_and_its_log() {
    run_simulated(async {
        let bench = SnapshotRecoveryFixture::open(SimDisk::new(2), 1, WalOpenMode::Create);
        let mut content = AppliedReplicaState::default();
        for index in [10, 20] {
            bench.append_and_apply(&mut content, index).await;
            bench.snapshots.save(content.clone()).await.expect("there is room");
            bench.log.purge(position_at(index)).await.expect("the log is open");
        }
        bench.append_and_apply(&mut content, 25).await;
        bench.corrupt_snapshot(20);
        let bench = bench.restart().await;
        let RecoveredShardState::Content(found) =
            bench.snapshots.recover(&SnapshotQueue::default()).await.expect("the disk answers")
        else {
            panic!("the older snapshot and the log above it are there");
        };
        assert_eq!(found.position, Some(position_at(10)));
        assert_eq!(bench.log.state().purged, Some(position_at(10)), "the log starts where it does");
        assert_eq!(replay_log(*found, &bench.log).state, content.state);
    });
}

#[test]
fn replica_with_only_damaged_snapshots_must_fetch_from_a_peer() {
    run_simulated(async {
        let bench = SnapshotRecoveryFixture::open(SimDisk::new(3), 1, WalOpenMode::Create);
        let mut content = AppliedReplicaState::default();
        for index in [10, 20, 30] {
            bench.append_and_apply(&mut content, index).await;
            bench.snapshots.save(content.clone()).await.expect("there is room");
            bench.log.purge(position_at(index)).await.expect("the log is open");
        }
        bench.corrupt_snapshot(20);
        bench.corrupt_snapshot(30);
        let bench = bench.restart().await;
        let found = bench.snapshots.recover(&SnapshotQueue::default()).await.expect("the disk answers");
        assert!(matches!(found, RecoveredShardState::SnapshotMissing), "{found:?}");
        assert_eq!(bench.log.state().purged, Some(position_at(30)), "what was purged is not forgotten");
    });
}
