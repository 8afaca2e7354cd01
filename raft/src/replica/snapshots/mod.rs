//! When a shard's snapshots are written, checked, chosen and dropped (decision 10).
//!
//! ```text
//!     older          newest                      applied
//!       |              |                            |
//!  -----+--------------+----------------------------+---> index
//!       |              | a start applies the log above it
//!     floor: the log above it is on disk, so that the older one can serve if the newest is damaged,
//!            and followers that lag behind the newest get entries
//! ```
//!
//! A snapshot is verified once read back with all hashes matching. The floor is the older of two
//! verified ones, so later damage always leaves a usable pair. A failed write never stops the replica:
//! without disk space the log fills to its limit, and proposals are rejected until there is space.
//!
//! Snapshot writes are throttled to leave disk bandwidth for the log.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::storage::Snapshot;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use steadfast_codec::types::{GroupId, LeaderTerm, LogPosition, ReleaseVersion, ReplicaId};
use steadfast_codec::{CustomFieldCodec, DecodeError, Encode, Formatted, limits};
use steadfast_io::snapshot::{
    self, DiskIoThreadMode, SnapshotChunkHasher, SnapshotError, SnapshotManifest, SnapshotReader, SnapshotStore,
    SnapshotWriter,
};
use steadfast_io::wal::GroupLog;
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::content::{SnapshotStateLoader, StateLoadError};
use steadfast_sys::disk::is_disk_full;
use steadfast_sys::mutant::Mutant;
use steadfast_sys::progress::{self, WorkStep};
use steadfast_sys::runtime::BackgroundPace;
use tokio::time::Instant;

pub(crate) use self::opening::ReplicaExtent;
pub use self::opening::{OfflineReplica, RecoveredShardState, ShardRecoveryError};
use self::snapshot_data::SnapshotData;
use self::steps::SnapshotWork;
use super::content::{AppliedMembership, AppliedReplicaState};
use super::rpc::snapshot_meta;
use super::types::{OpenraftTypeConfig, to_raft_log_id};
use super::work::WorkBoard;
use super::write::budget::WorkBudgets;
use crate::replica::rpc::RaftWireFormat;

pub mod compaction;
pub mod fetch;
mod opening;
pub mod receive;
pub mod snapshot_data;
mod stagger;
mod steps;

type RaftSnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<OpenraftTypeConfig>;
type RaftSnapshot = openraft::type_config::alias::SnapshotOf<OpenraftTypeConfig, SnapshotData>;

/// The position of the first state of a split's or merge's child. No log has the entries up to it, so a replica that
/// lacks that state cannot go on without a snapshot: it never applies the child's log to an empty state.
pub const CHILD_START: LogPosition = LogPosition { term: LeaderTerm { number: 0, leader: ReplicaId(0) }, index: 1 };

/// Returns what the replicas of a split's or merge's child begin with.
pub(crate) fn first_content_of_child(state: ShardStateMachine, voters: &[ReplicaId]) -> AppliedReplicaState {
    first_content(CHILD_START, state, voters)
}

fn first_content(position: LogPosition, state: ShardStateMachine, voters: &[ReplicaId]) -> AppliedReplicaState {
    let members = openraft::Membership::new_with_defaults(vec![voters.iter().map(|it| it.0).collect()], []);
    let membership = AppliedMembership::new(Some(to_raft_log_id(position)), members);
    AppliedReplicaState { state, position: Some(position), membership }
}

#[derive(Clone, Debug)]
pub struct ShardSnapshots {
    group: GroupId,
    store: Arc<dyn SnapshotStore>,
    log: GroupLog,
    pub(crate) board: WorkBoard,
    budgets: WorkBudgets,
    /// The manifest that was last written or read: most often that of the newest snapshot.
    cached_manifest: Arc<Mutex<Option<SnapshotManifest>>>,
    /// Describes a child's first state, which is in no file, to openraft until the child has a snapshot.
    stand_in: Arc<OnceLock<SnapshotManifest>>,
    /// A snapshot that openraft is about to adopt.
    ready: Arc<Mutex<Option<LogPosition>>>,
    /// The published snapshots that were verified since the replica started.
    verified: Arc<Mutex<BTreeSet<LogPosition>>>,
    /// The state before the last entry, kept only for the mutant whose snapshots lack that entry.
    mutant_previous_state: Arc<Mutex<Option<ShardStateMachine>>>,
    /// Held while saving or removing snapshots, so that neither acts on an outdated view.
    write_lock: Arc<tokio::sync::Mutex<()>>,
    /// When the last save of a snapshot failed, if it failed for lack of disk space.
    lacked_space_at: Arc<Mutex<Option<Instant>>>,
    pub metrics: Arc<SnapshotMetrics>,
}

#[derive(Debug)]
pub struct SnapshotMetrics {
    pub taken: Counter,
    pub failed: Counter,
    pub installed: Counter,
    /// How long each snapshot took to write.
    pub seconds: Histogram,
    /// The size of the snapshot that was verified last.
    pub bytes: Gauge,
}

impl Default for SnapshotMetrics {
    fn default() -> Self {
        let (taken, failed, installed, bytes) = Default::default();
        Self { taken, failed, installed, seconds: Histogram::new(exponential_buckets(0.01, 4.0, 8)), bytes }
    }
}

impl ShardSnapshots {
    pub(crate) fn new(group: GroupId, store: Arc<dyn SnapshotStore>, log: GroupLog) -> Self {
        Self {
            group,
            store,
            log,
            board: WorkBoard::default(),
            budgets: WorkBudgets::default(),
            cached_manifest: Arc::default(),
            stand_in: Arc::default(),
            ready: Arc::default(),
            verified: Arc::default(),
            mutant_previous_state: Arc::default(),
            write_lock: Arc::default(),
            lacked_space_at: Arc::default(),
            metrics: Arc::default(),
        }
    }

    /// Has the work on these snapshots show on a node's board, and take turns with that of its other shards.
    pub(crate) fn of_node(self, board: &WorkBoard, budgets: WorkBudgets) -> Self {
        Self { board: board.clone(), budgets, ..self }
    }

    pub(crate) fn begin_work(&self) -> SnapshotWork {
        SnapshotWork::begin(&self.board, self.group.shard, &self.store)
    }

    fn data_of(&self, manifest: SnapshotManifest) -> SnapshotData {
        SnapshotData::new(manifest, Arc::clone(&self.store), self.board.clone())
    }

    pub(crate) fn blocking_thread(&self) -> DiskIoThreadMode {
        self.store.io_thread_mode()
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// Writes, publishes and checks a snapshot, then drops all but it and the previous verified one.
    ///
    /// On error, the earlier snapshots are unchanged.
    pub fn save(&self, content: AppliedReplicaState) -> BoxFuture<'_, Result<LogPosition, SnapshotError>> {
        Box::pin(async move {
            let saved = self.write_and_prune(content).await;
            self.metrics.failed.inc_by(saved.is_err().into());
            let lacks_space = matches!(&saved, Err(SnapshotError::Io(error)) if is_disk_full(error));
            *self.lacked_space_at.lock() = lacks_space.then(Instant::now);
            saved
        })
    }

    /// Whether the last save of a snapshot failed for lack of disk space, at most `age_max` ago.
    pub fn lacked_space_within(&self, age_max: Duration) -> bool {
        self.lacked_space_at.lock().is_some_and(|at| at.elapsed() < age_max)
    }

    async fn write_and_prune(&self, mut content: AppliedReplicaState) -> Result<LogPosition, SnapshotError> {
        if Mutant::SnapshotMissesLast.is_enabled()
            && let Some(before) = self.mutant_previous_state.lock().clone()
        {
            content.state = before;
        }
        let Some(position) = content.position else {
            return Err(SnapshotError::Io(io::Error::other("nothing was applied yet")));
        };
        let work = self.begin_work();
        let _turn = self.write_lock.lock().await;
        let listed = self.list().await?;
        if !listed.contains(&position) {
            let (store, group) = (Arc::clone(&self.store), self.group);
            let write = move || write_and_report_if_verified(&*store, group, position, content);
            let started = Instant::now();
            work.simulate(WorkStep::Writing).await;
            let (manifest, is_checked) = work.run(write).await?;
            work.progress.begin_step(WorkStep::Queued, 0);
            self.metrics.taken.inc();
            self.metrics.seconds.observe(started.elapsed().as_secs_f64());
            if is_checked {
                self.mark_verified(position, manifest.bytes).await?;
            }
            self.cache_manifest(manifest);
        }
        if !self.is_verified(position)
            && let Err(error) = self.verify(position).await
        {
            // Nothing relies on it yet, and unverified it must not serve as a fallback.
            self.remove(position).await?;
            return Err(error);
        }
        self.prune_to_two(position).await?;
        Ok(position)
    }

    /// Notes the state before the entry that is about to be applied, for the mutant whose snapshots
    /// lack that entry.
    pub(crate) fn mutant_save_previous_state(&self, state: ShardStateMachine) {
        *self.mutant_previous_state.lock() = Some(state);
    }

    /// Drops all but the verified snapshot at `newest` and the previous verified one. If there is no
    /// previous one, drops nothing.
    async fn prune_to_two(&self, newest: LogPosition) -> io::Result<()> {
        let listed = self.list().await?;
        let older = listed.iter().copied().find(|&at| at < newest && self.is_verified(at));
        let Some(older) = older else { return Ok(()) };
        self.log.raise_retention_floor(older).await?;
        for at in listed.into_iter().filter(|&at| at < newest && at != older) {
            self.remove(at).await?;
        }
        Ok(())
    }

    /// Verifies the newest snapshot and deletes the older ones, so that the log below the newest can be purged.
    pub(crate) async fn verify_newest_and_delete_older(&self, newest: LogPosition) -> Result<(), SnapshotError> {
        let _turn = self.write_lock.lock().await;
        let is_alone = self.list().await?.iter().all(|&at| newest <= at);
        if is_alone && Some(newest) <= self.log.state().floor {
            return Ok(());
        }
        if let Err(error) = self.verify(newest).await {
            if let SnapshotError::Damaged { .. } = error {
                self.remove(newest).await?;
            }
            return Err(error);
        }
        self.log.raise_retention_floor(newest).await.map_err(io::Error::from)?;
        Ok(self.remove_below(newest).await?)
    }

    /// Reads all snapshots, and removes those that are damaged.
    pub(crate) async fn remove_damaged(&self) -> io::Result<Vec<SnapshotError>> {
        let _turn = self.write_lock.lock().await;
        let mut damaged = Vec::new();
        for position in self.list().await? {
            let (store, group) = (Arc::clone(&self.store), self.group);
            match self.begin_work().run(move || store.check(group, position)).await {
                Ok(()) => {}
                Err(SnapshotError::Io(error)) => return Err(error),
                Err(error @ SnapshotError::Damaged { .. }) => {
                    self.remove(position).await?;
                    damaged.push(error);
                }
            }
        }
        Ok(damaged)
    }

    /// Removes all snapshots of a stopped replica, which then opens from its log, or from a peer's snapshot.
    pub fn remove_all(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let _turn = self.write_lock.lock().await;
            for position in self.list().await? {
                self.remove(position).await?;
            }
            Ok(())
        })
    }

    /// Saves the first snapshot of a group whose only member is `me`, and whose log is empty.
    pub(crate) fn save_for_sole_member(
        store: &dyn SnapshotStore,
        (group, me): (GroupId, ReplicaId),
        state: ShardStateMachine,
    ) -> Result<(), SnapshotError> {
        // In the term before the first election.
        let position = LogPosition { term: LeaderTerm { number: 0, leader: me }, index: 1 };
        write_and_report_if_verified(store, group, position, first_content(position, state, &[me]))?;
        snapshot::verify_snapshot(&mut *store.open_reader(group, position)?)
    }

    async fn verify(&self, position: LogPosition) -> Result<(), SnapshotError> {
        let (store, group) = (Arc::clone(&self.store), self.group);
        let check = move || {
            let mut reader = store.open_reader(group, position)?;
            snapshot::verify_snapshot(&mut *reader)?;
            Ok::<_, SnapshotError>(reader.manifest().bytes)
        };
        let bytes = self.begin_work().run(check).await?;
        Ok(self.mark_verified(position, bytes).await?)
    }

    /// Marks a fully read snapshot of `bytes` bytes as verified.
    async fn mark_verified(&self, position: LogPosition, bytes: u64) -> io::Result<()> {
        self.verified.lock().insert(position);
        self.metrics.bytes.set(bytes.cast_signed());
        Ok(self.log.note_snapshot_index_and_size(Some(position), bytes).await?)
    }

    pub fn has_verified(&self) -> bool {
        !self.verified.lock().is_empty()
    }

    /// Returns a snapshot without chunks for a child's first state. openraft would otherwise have one written before it
    /// starts.
    pub(crate) fn stand_in(&self) -> Option<RaftSnapshot> {
        to_raft_snapshot(self.data_of(self.stand_in.get()?.clone())).ok()
    }

    fn is_verified(&self, position: LogPosition) -> bool {
        self.verified.lock().contains(&position)
    }

    /// Makes the snapshot at `position` the next that openraft gets.
    pub(crate) fn set_ready_for_raft(&self, position: LogPosition) {
        *self.ready.lock() = Some(position);
    }

    pub(crate) async fn take_ready_for_raft(&self) -> io::Result<Option<RaftSnapshot>> {
        let Some(position) = self.ready.lock().take() else { return Ok(None) };
        match self.open_at(position).await {
            Ok(data) => Ok(Some(to_raft_snapshot(data)?)),
            Err(error) => {
                tracing::warn!(group = %self.group, %error, "the newest snapshot cannot be opened");
                Ok(None)
            }
        }
    }

    /// Returns a snapshot of a replica that has applied nothing. It is not kept anywhere.
    pub(crate) fn empty_snapshot(&self) -> RaftSnapshot {
        let manifest = SnapshotChunkHasher::default().to_manifest(self.group, LogPosition::default(), Bytes::new());
        let snapshot = self.data_of(manifest);
        Snapshot { meta: RaftSnapshotMeta::default(), snapshot }
    }

    pub(crate) async fn newest_position(&self) -> io::Result<Option<LogPosition>> {
        Ok(self.list().await?.first().copied())
    }

    /// Returns the newest published snapshot, for openraft and for peers.
    pub(crate) async fn newest(&self) -> io::Result<Option<RaftSnapshot>> {
        for position in self.list().await? {
            match self.open_at(position).await {
                Ok(data) => return Ok(Some(to_raft_snapshot(data)?)),
                Err(SnapshotError::Io(error)) => return Err(error),
                Err(error @ SnapshotError::Damaged { .. }) => {
                    tracing::error!(%error, "skipped a damaged snapshot");
                }
            }
        }
        Ok(None)
    }

    pub(crate) async fn begin_receive(&self, manifest: &SnapshotManifest) -> io::Result<PartialSnapshot> {
        let (store, group, position) = (Arc::clone(&self.store), self.group, manifest.position);
        self.verified.lock().remove(&position);
        let work = self.begin_work();
        work.progress.begin_step(WorkStep::Receiving, manifest.bytes);
        let create = move || {
            store.remove(group, position)?;
            store.create_writer(group, position)
        };
        Ok(PartialSnapshot { writer: work.run(create).await?, work })
    }

    /// Publishes a snapshot that came from a peer, and opens it.
    pub(crate) async fn finish_receive(
        &self,
        PartialSnapshot { writer, work }: PartialSnapshot,
        manifest: SnapshotManifest,
    ) -> Result<SnapshotData, SnapshotError> {
        let published = manifest.clone();
        work.simulate(WorkStep::Storing).await;
        // Installing it reads all of it.
        let _is_checked: bool = work.run(move || publish(writer, &manifest)).await?;
        self.cache_manifest(published.clone());
        Ok(self.data_of(published))
    }

    /// Reads a snapshot whole, after making sure that this node's store has it: what a replica has applied must outlive
    /// the log that the snapshot replaces.
    pub(crate) async fn install(&self, data: SnapshotData) -> Result<AppliedReplicaState, SnapshotError> {
        let work = self.begin_work();
        let _turn = self.write_lock.lock().await;
        let manifest = data.manifest().clone();
        let position = manifest.position;
        let kept = if self.list().await?.contains(&position) {
            data
        } else {
            let mut partial = self.begin_receive(&manifest).await?;
            for number in 0..manifest.chunks {
                partial = partial.append(data.read_chunk(&work, number).await?).await?;
            }
            self.finish_receive(partial, manifest).await?
        };
        let content = self.load(&work, kept).await?;
        work.progress.begin_step(WorkStep::Queued, 0);
        self.metrics.installed.inc();
        // A follower that falls behind again and again must not fill its disk with snapshots.
        if let Err(error) = self.prune_to_two(position).await {
            tracing::warn!(group = %self.group, %error, "older snapshots could not be dropped");
        }
        Ok(content)
    }

    /// Reads a snapshot whole, and checks all of it.
    async fn load(&self, work: &SnapshotWork, data: SnapshotData) -> Result<AppliedReplicaState, SnapshotError> {
        let SnapshotManifest { position, bytes, .. } = *data.manifest();
        work.simulate(WorkStep::Loading).await;
        let content = data.with_reader(work, load_and_verify).await?;
        self.mark_verified(position, bytes).await?;
        Ok(content)
    }

    /// Loads a snapshot whose manifest is not known yet. It is opened once, because opening copies it.
    async fn load_at(&self, work: &SnapshotWork, position: LogPosition) -> Result<AppliedReplicaState, SnapshotError> {
        let (store, group) = (Arc::clone(&self.store), self.group);
        let read = move || {
            let mut reader = store.open_reader(group, position)?;
            Ok((load_and_verify(&mut *reader)?, reader))
        };
        work.simulate(WorkStep::Loading).await;
        let (content, reader) = work.run::<_, SnapshotError, _>(read).await?;
        let manifest = reader.manifest().clone();
        // Removing the copy takes a while.
        self.blocking_thread().drop_in_background(reader);
        self.mark_verified(position, manifest.bytes).await?;
        self.cache_manifest(manifest);
        Ok(content)
    }

    async fn open_at(&self, position: LogPosition) -> Result<SnapshotData, SnapshotError> {
        let known = self.cached_manifest.lock().clone().filter(|known| known.position == position);
        let manifest = match known {
            Some(manifest) => manifest,
            None => {
                let (store, group) = (Arc::clone(&self.store), self.group);
                let read = move || Ok(store.open_reader(group, position)?.manifest().clone());
                let manifest: SnapshotManifest = self.begin_work().run::<_, SnapshotError, _>(read).await?;
                self.cache_manifest(manifest.clone());
                manifest
            }
        };
        Ok(self.data_of(manifest))
    }

    fn cache_manifest(&self, manifest: SnapshotManifest) {
        *self.cached_manifest.lock() = Some(manifest);
    }

    async fn list(&self) -> io::Result<Vec<LogPosition>> {
        let (store, group) = (Arc::clone(&self.store), self.group);
        self.run_blocking(move || store.list(group)).await
    }

    async fn remove(&self, position: LogPosition) -> io::Result<()> {
        self.verified.lock().remove(&position);
        self.cached_manifest.lock().take_if(|known| known.position == position);
        let (store, group) = (Arc::clone(&self.store), self.group);
        self.run_blocking(move || store.remove(group, position)).await
    }

    async fn remove_below(&self, kept: LogPosition) -> io::Result<()> {
        for position in self.list().await? {
            if position < kept {
                self.remove(position).await?;
            }
        }
        Ok(())
    }

    async fn run_blocking<T, E, F>(&self, work: F) -> Result<T, E>
    where
        F: FnOnce() -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<io::Error> + Send + 'static,
    {
        self.store.io_thread_mode().run(work).await
    }
}

/// A snapshot of which some chunks have come from a peer.
pub(crate) struct PartialSnapshot {
    writer: Box<dyn SnapshotWriter>,
    work: SnapshotWork,
}

impl PartialSnapshot {
    pub(crate) async fn append(self, chunk: Bytes) -> io::Result<Self> {
        let (Self { mut writer, work }, bytes) = (self, chunk.len() as u64);
        let writer = work.run(move || writer.write_chunk(&chunk).map(|()| writer)).await?;
        work.progress.advance(bytes);
        Ok(Self { writer, work })
    }

    /// Returns once its files are removed.
    pub(crate) async fn discard(self) {
        let Self { writer, work } = self;
        let dropped = move || {
            drop(writer);
            Ok::<_, io::Error>(())
        };
        // It fails only with a panic, which was printed.
        drop(work.run(dropped).await);
    }
}

/// Returns whether the snapshot was verified too.
fn publish(writer: Box<dyn SnapshotWriter>, manifest: &SnapshotManifest) -> io::Result<bool> {
    // The chunks are read back, and then the files are hashed.
    progress::begin_step(WorkStep::Storing, 2 * manifest.bytes);
    writer.publish_and_report_if_verified(manifest)
}

fn to_raft_snapshot(data: SnapshotData) -> io::Result<RaftSnapshot> {
    let meta = snapshot_meta(data.manifest()).map_err(io::Error::other)?;
    Ok(Snapshot { meta, snapshot: data })
}

fn load_and_verify(reader: &mut dyn SnapshotReader) -> Result<AppliedReplicaState, SnapshotError> {
    let manifest = reader.manifest().clone();
    progress::begin_step(WorkStep::Loading, manifest.bytes);
    let mut loader = SnapshotStateLoader::default();
    snapshot::read_all_chunks(reader, |chunk| loader.feed(&chunk).map_err(|error| load_error(&manifest, error)))?;
    finish_load(loader, &manifest)
}

fn finish_load(loader: SnapshotStateLoader, manifest: &SnapshotManifest) -> Result<AppliedReplicaState, SnapshotError> {
    let state = loader.finish().map_err(|error| load_error(manifest, error))?;
    let membership = decode_membership(manifest).map_err(|error| damaged_error(manifest, error.to_string()))?;
    Ok(AppliedReplicaState { state, position: Some(manifest.position), membership })
}

fn load_error(manifest: &SnapshotManifest, error: StateLoadError) -> SnapshotError {
    match error {
        // The chunks are intact, so a newer release wrote them.
        StateLoadError::Malformed(DecodeError::UnknownVersion { .. } | DecodeError::UnknownTag { .. }) => {
            SnapshotError::Io(io::Error::new(io::ErrorKind::Unsupported, error))
        }
        StateLoadError::Malformed(_) | StateLoadError::OutOfOrder | StateLoadError::FutureRevision { .. } => {
            damaged_error(manifest, error.to_string())
        }
    }
}

fn damaged_error(manifest: &SnapshotManifest, what: String) -> SnapshotError {
    SnapshotError::Damaged { group: manifest.group, position: manifest.position, what }
}

fn decode_membership(manifest: &SnapshotManifest) -> io::Result<AppliedMembership> {
    RaftWireFormat.get(&mut manifest.membership.clone()).map_err(io::Error::other)
}

/// Writes and publishes the snapshot of `group` at `position`. Returns its manifest, and whether it was verified too.
fn write_and_report_if_verified(
    store: &dyn SnapshotStore,
    group: GroupId,
    position: LogPosition,
    content: AppliedReplicaState,
) -> Result<(SnapshotManifest, bool), SnapshotError> {
    progress::begin_step(WorkStep::Writing, content.state.estimate_snapshot_bytes());
    let mut writer = store.create_writer(group, position)?;
    let mut tally = SnapshotChunkHasher::default();
    let (mut unpaused_bytes, mut pace) = (0, BackgroundPace::begin(store.io_thread_mode()));
    content.state.drain_into_chunks(ReleaseVersion::LATEST, &mut |chunk| {
        tally.add_chunk(&chunk);
        writer.write_chunk(&chunk)?;
        progress::advance(chunk.len() as u64);
        pace.give_way();
        unpaused_bytes += chunk.len();
        if limits::SNAPSHOT_PACE_BYTES <= unpaused_bytes && store.io_thread_mode() == DiskIoThreadMode::Blocking {
            unpaused_bytes = 0;
            pacing_sleep();
        }
        Ok::<_, SnapshotError>(())
    })?;
    let manifest = tally.to_manifest(group, position, Formatted(RaftWireFormat, &content.membership).to_bytes());
    let is_checked = publish(writer, &manifest)?;
    Ok((manifest, is_checked))
}

#[expect(clippy::disallowed_methods, reason = "it is on a blocking thread, so nobody waits for it")]
fn pacing_sleep() {
    std::thread::sleep(limits::SNAPSHOT_PACE_PAUSE);
}

#[cfg(test)]
mod tests {
    //! What a shard keeps to fall back to, and what it must never remove.

    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use bytes::BytesMut;
    use steadfast_codec::types::{BootNumber, DirectoryId, LeaderTerm, NodeId, ReplicaId, ShardId, Vote};
    use steadfast_io::snapshot::PlainSnapshotStore;
    use steadfast_io::wal::{self, LogEntry, ReadOnlyWal, WalConfig, WalEntryPayload, WalHome, WalOpenMode};
    use steadfast_sim::disk::SimDisk;
    use steadfast_sys::disk::{Disk, DiskLatencies};
    use steadfast_sys::runtime::{self, Task};

    use super::*;
    use crate::replica::snapshots::compaction::SnapshotQueue;

    const GROUP: GroupId = GroupId::first_attempt(ShardId(1));

    struct SnapshotStoreFixture {
        disk: SimDisk,
        store: Arc<dyn SnapshotStore>,
        snapshots: ShardSnapshots,
        _writer: Task<io::Result<()>>,
    }

    fn position_at(index: u64) -> LogPosition {
        LogPosition { term: LeaderTerm { number: 1, leader: ReplicaId::new(NodeId(1), 1) }, index }
    }

    fn content_at(index: u64) -> AppliedReplicaState {
        AppliedReplicaState { position: Some(position_at(index)), ..AppliedReplicaState::default() }
    }

    /// Runs `test` over a log of entries 0 to 9.
    fn with_fixture<F: Future<Output = ()>>(test: impl FnOnce(SnapshotStoreFixture) -> F) {
        steadfast_sim::simulate(1, async {
            let disk = SimDisk::new(1);
            let shared: Arc<dyn Disk> = Arc::new(disk.clone());
            let directory = PathBuf::from("/data/log");
            shared.create_dir_all(&directory).expect("there is room");
            let place = WalHome { disk: Arc::clone(&shared), directory, id: DirectoryId(1), boot: BootNumber(1) };
            let config = WalConfig { segment_bytes: 1 << 20, segments_max: Some(4), memory_bytes_max: 8 << 20 };
            let (wal, writer) = wal::open_wal(&place, WalOpenMode::Create, config).expect("the directory is new");
            let _writer = runtime::spawn(writer.run_simulated(|| DiskLatencies::of_syncs(Duration::from_millis(1))));
            let log = wal.group_log(GROUP);
            let entries = (0..10).map(|i| LogEntry { position: position_at(i), payload: WalEntryPayload::Blank });
            log.append(entries.collect(), Box::new(|| ())).await.expect("the log is open");
            let store: Arc<dyn SnapshotStore> =
                Arc::new(PlainSnapshotStore::open(shared, Path::new("/data/snapshots")).expect("there is room"));
            let snapshots = ShardSnapshots::new(GROUP, Arc::clone(&store), log);
            test(SnapshotStoreFixture { disk, store, snapshots, _writer }).await;
        });
    }

    impl SnapshotStoreFixture {
        fn snapshot_indexes(&self) -> Vec<u64> {
            let listed = self.store.list(GROUP).expect("the disk answers");
            listed.into_iter().map(|at| at.index).collect()
        }

        fn log_floor(&self) -> Option<u64> {
            self.snapshots.log.state().floor.map(|at| at.index)
        }

        /// Publishes a snapshot at `index` that holds `chunk` and nothing else.
        fn publish_snapshot(&self, index: u64, chunk: &[u8]) {
            let mut writer = self.store.create_writer(GROUP, position_at(index)).expect("there is room");
            let mut tally = SnapshotChunkHasher::default();
            tally.add_chunk(chunk);
            writer.write_chunk(chunk).expect("there is room");
            let mut membership = BytesMut::new();
            RaftWireFormat.put(&AppliedMembership::default(), &mut membership);
            let manifest = tally.to_manifest(GROUP, position_at(index), membership.freeze());
            writer.publish_and_report_if_verified(&manifest).expect("there is room");
        }

        /// Changes a byte of the first chunk of the snapshot at `index`.
        fn corrupt_snapshot(&self, index: u64) {
            let root = Path::new("/data/snapshots");
            let group = self.disk.list(root).expect("the disk answers").remove(0);
            let places = self.disk.list(&group).expect("the disk answers");
            let number = self.snapshot_indexes().iter().rev().position(|&at| at == index).expect("it is listed");
            let chunk = self.disk.list(&places[number]).expect("the disk answers").remove(0);
            let chunk = self.disk.open(&chunk).expect("it is there");
            chunk.write_at(b"rotten", 4).expect("there is room");
        }
    }

    #[test]
    fn newest_snapshot_is_verified_before_the_older_is_dropped() {
        with_fixture(|bench| async move {
            bench.snapshots.save(content_at(3)).await.expect("there is room");
            bench.snapshots.save(content_at(6)).await.expect("there is room");
            bench.corrupt_snapshot(6);
            bench.snapshots.verify_newest_and_delete_older(position_at(6)).await.expect_err("the newest is damaged");
            assert_eq!((bench.snapshot_indexes(), bench.log_floor()), (vec![3], Some(3)));
            bench.snapshots.save(content_at(6)).await.expect("it can be written again");
            bench.snapshots.verify_newest_and_delete_older(position_at(6)).await.expect("it is whole");
            assert_eq!((bench.snapshot_indexes(), bench.log_floor()), (vec![6], Some(6)));
        });
    }

    #[test]
    fn unverified_snapshot_is_not_used_as_the_fallback() {
        with_fixture(|bench| async move {
            bench.snapshots.save(content_at(3)).await.expect("there is room");
            // A leader sent it, and it was never installed.
            bench.publish_snapshot(5, b"never read");
            bench.corrupt_snapshot(5);
            bench.snapshots.save(content_at(8)).await.expect("there is room");
            assert_eq!((bench.snapshot_indexes(), bench.log_floor()), (vec![8, 3], Some(3)));
        });
    }

    #[test]
    fn concurrent_snapshot_saves_leave_one_intact_snapshot() {
        with_fixture(|bench| async move {
            let save = || bench.snapshots.save(content_at(4));
            let (one, other) = tokio::join!(save(), save());
            assert_eq!((one.expect("it is kept"), other.expect("it is kept")), (position_at(4), position_at(4)));
            assert_eq!(bench.snapshot_indexes(), [4]);
        });
    }

    #[test]
    fn a_snapshot_of_a_newer_release_is_refused_and_kept() {
        with_fixture(|bench| async move {
            bench.publish_snapshot(5, &[u8::MAX, 0, 0, 0]);
            let refused =
                bench.snapshots.recover(&SnapshotQueue::default()).await.expect_err("nobody knows that version");
            assert!(refused.to_string().contains("version 255"), "{refused}");
            assert_eq!(bench.snapshot_indexes(), [5]);
        });
    }

    #[test]
    fn stopped_replica_is_read_to_the_end_of_its_log() {
        with_fixture(|bench| async move {
            let log = bench.snapshots.log.clone();
            bench.snapshots.save(content_at(3)).await.expect("there is room");
            bench.snapshots.save(content_at(6)).await.expect("there is room");
            log.purge(position_at(6)).await.expect("the log is open");
            log.save_committed(Some(position_at(7))).await.expect("the log is open");
            let (done, synced) = tokio::sync::oneshot::channel();
            let vote = Vote { term: position_at(0).term, committed: true };
            log.save_vote(vote, Box::new(|| done.send(()).expect("the test waits"))).await.expect("open");
            synced.await.expect("the disk works");

            let disk: Arc<dyn Disk> = Arc::new(bench.disk.clone());
            let stored = ReadOnlyWal::open(disk, PathBuf::from("/data/log"), DirectoryId(1));
            let stored = stored.expect("it is whole");
            let read = || {
                let read = OfflineReplica::read(&*bench.store, &stored, (GROUP, &AppliedReplicaState::default()), None)
                    .expect("the disk answers");
                let read = read.expect("something can be read");
                let reach = OfflineReplica::extent(&*bench.store, &stored, GROUP).expect("the disk answers");
                assert_eq!(read.committed, reach.committed);
                (read.content.position, read.committed, read.uncommitted, read.damaged.len())
            };
            assert_eq!(read(), (Some(position_at(9)), Some(position_at(7)), 2, 0));
            // What Raft has purged is still on disk for the older snapshot.
            bench.corrupt_snapshot(6);
            assert_eq!(read(), (Some(position_at(9)), Some(position_at(7)), 2, 1));
            bench.corrupt_snapshot(3);
            let none = OfflineReplica::read(&*bench.store, &stored, (GROUP, &AppliedReplicaState::default()), None)
                .expect("the disk answers");
            assert!(none.is_none(), "the log has no beginning");
            assert_eq!(bench.snapshot_indexes(), [6, 3], "nothing is removed");
        });
    }

    #[test]
    fn startup_applies_only_committed_entries() {
        with_fixture(|bench| async move {
            bench.snapshots.save(content_at(3)).await.expect("there is room");
            let log = &bench.snapshots.log;
            log.save_committed(Some(position_at(7))).await.expect("the log is open");
            let open = async || match bench.snapshots.recover(&SnapshotQueue::default()).await {
                Ok(RecoveredShardState::Content(content)) => content.position,
                other => panic!("it is whole: {other:?}"),
            };
            assert_eq!(open().await, Some(position_at(7)));
            log.save_committed(None).await.expect("the log is open");
            assert_eq!(open().await, Some(position_at(3)), "nobody knows of more");
        });
    }
}
