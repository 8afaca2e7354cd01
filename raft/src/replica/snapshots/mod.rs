//! When a shard's snapshots are written, checked, chosen and dropped (D3).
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
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use openraft::storage::Snapshot;
use steadfast_codec::types::{GroupId, LogPosition};
use steadfast_codec::{DecodeError, Encode, Format, Formatted, limits};
use steadfast_state::machine::State;
use steadfast_state::machine::content::{LoadError, Loader};

pub use self::opening::{Found, OpenError, Stored};
use self::snapshot_data::SnapshotData;
use super::content::{Content, Membership};
use super::rpc::snapshot_meta;
use super::types::Types;
use crate::mutant::Mutant;
use crate::replica::rpc::Rpc;
use crate::snapshot::{
    self, Manifest, SnapshotError, SnapshotReader, SnapshotWriter, Snapshots, Tally, Thread,
};
use crate::wal::GroupLog;

pub mod compaction;
pub mod fetch;
mod opening;
pub mod receive;
pub mod snapshot_data;

type RaftSnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;
type RaftSnapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotData>;

/// The snapshots of one shard.
#[derive(Clone, Debug)]
pub struct ShardSnapshots {
    group: GroupId,
    store: Arc<dyn Snapshots>,
    log: GroupLog,
    /// The manifest that was last written or read: most often the newest.
    known: Arc<Mutex<Option<Manifest>>>,
    /// A snapshot that openraft is about to adopt.
    ready: Arc<Mutex<Option<LogPosition>>>,
    /// The published snapshots verified since this start.
    checked: Arc<Mutex<BTreeSet<LogPosition>>>,
    /// The state before the last entry, where a mutant asks for it.
    before: Arc<Mutex<Option<State>>>,
    /// Held while saving or removing snapshots, so that neither acts on an outdated view.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl ShardSnapshots {
    /// Returns the snapshots of `group`, kept in `store`, over its log.
    pub fn new(group: GroupId, store: Arc<dyn Snapshots>, log: GroupLog) -> Self {
        Self {
            group,
            store,
            log,
            known: Arc::default(),
            ready: Arc::default(),
            checked: Arc::default(),
            before: Arc::default(),
            turn: Arc::default(),
        }
    }

    /// Returns where their work runs.
    pub fn thread(&self) -> Thread {
        self.store.thread()
    }

    /// Returns the group that they are of.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Writes, publishes and checks a snapshot, then drops all but it and the previous verified one.
    ///
    /// On error, the earlier snapshots are unchanged.
    pub async fn save(&self, mut content: Content) -> Result<LogPosition, SnapshotError> {
        if Mutant::SnapshotMissesLast.is_on()
            && let Some(before) = lock(&self.before).clone()
        {
            content.state = before;
        }
        let Some(position) = content.position else {
            return Err(SnapshotError::Io(io::Error::other("nothing was applied yet")));
        };
        let _turn = self.turn.lock().await;
        let listed = self.list().await?;
        if !listed.contains(&position) {
            let (store, group) = (Arc::clone(&self.store), self.group);
            let write = move || write(&*store, group, position, &content);
            let (manifest, is_checked) = self.run(write).await?;
            if is_checked {
                self.count(position, manifest.bytes).await?;
            }
            self.note(manifest);
        }
        if !self.is_checked(position)
            && let Err(error) = self.check(position).await
        {
            // Nothing relies on it yet, and unverified it must not serve as a fallback.
            self.remove(position).await?;
            return Err(error);
        }
        self.keep_two(position).await?;
        Ok(position)
    }

    /// Notes the state before the entry that is about to be applied, for the mutant whose snapshots
    /// lack that entry.
    pub fn remember_before(&self, state: State) {
        *lock(&self.before) = Some(state);
    }

    /// Drops all but the verified snapshot at `newest` and the previous verified one. If there is no
    /// previous one, drops nothing.
    async fn keep_two(&self, newest: LogPosition) -> io::Result<()> {
        let listed = self.list().await?;
        let older = listed.iter().copied().find(|&at| at < newest && self.is_checked(at));
        let Some(older) = older else { return Ok(()) };
        self.log.raise_floor(older).await?;
        for at in listed.into_iter().filter(|&at| at < newest && at != older) {
            self.remove(at).await?;
        }
        Ok(())
    }

    /// Drops the fallback after verifying the newest snapshot, so that the log below the newest can be
    /// purged.
    pub async fn drop_older(&self, newest: LogPosition) -> Result<(), SnapshotError> {
        let _turn = self.turn.lock().await;
        let is_alone = self.list().await?.iter().all(|&at| newest <= at);
        if is_alone && Some(newest) <= self.log.state().floor {
            return Ok(());
        }
        if let Err(error) = self.check(newest).await {
            if let SnapshotError::Damaged { .. } = error {
                self.remove(newest).await?;
            }
            return Err(error);
        }
        self.log.raise_floor(newest).await.map_err(io::Error::from)?;
        Ok(self.remove_below(newest).await?)
    }

    /// Reads a snapshot back and marks it verified.
    async fn check(&self, position: LogPosition) -> Result<(), SnapshotError> {
        let (store, group) = (Arc::clone(&self.store), self.group);
        let check = move || {
            let mut reader = store.read(group, position)?;
            snapshot::verify(&mut *reader)?;
            Ok::<_, SnapshotError>(reader.manifest().bytes)
        };
        let bytes = self.run(check).await?;
        Ok(self.count(position, bytes).await?)
    }

    /// Marks a fully read snapshot of `bytes` bytes as verified.
    async fn count(&self, position: LogPosition, bytes: u64) -> io::Result<()> {
        lock(&self.checked).insert(position);
        Ok(self.log.note_snapshot(Some(position), bytes).await?)
    }

    fn is_checked(&self, position: LogPosition) -> bool {
        lock(&self.checked).contains(&position)
    }

    /// Makes the snapshot at `position` the next that openraft gets.
    pub fn make_ready(&self, position: LogPosition) {
        *lock(&self.ready) = Some(position);
    }

    /// Takes the snapshot that is ready, if any.
    pub async fn take_ready(&self) -> io::Result<Option<RaftSnapshot>> {
        let Some(position) = lock(&self.ready).take() else { return Ok(None) };
        match self.data(position).await {
            Ok(data) => Ok(Some(raft_snapshot(data)?)),
            Err(SnapshotError::Io(error)) => Err(error),
            Err(SnapshotError::Damaged { .. }) => Ok(None),
        }
    }

    /// Returns a snapshot of a replica that has applied nothing. It is not kept anywhere.
    pub fn of_nothing(&self) -> RaftSnapshot {
        let manifest = Tally::default().manifest(self.group, LogPosition::default(), Bytes::new());
        let snapshot = SnapshotData::new(manifest, Arc::clone(&self.store));
        Snapshot { meta: RaftSnapshotMeta::default(), snapshot }
    }

    /// Returns what the newest published snapshot reflects.
    pub async fn newest_position(&self) -> io::Result<Option<LogPosition>> {
        Ok(self.list().await?.first().copied())
    }

    /// Returns the newest published snapshot, for openraft and for peers.
    pub async fn newest(&self) -> io::Result<Option<RaftSnapshot>> {
        for position in self.list().await? {
            match self.data(position).await {
                Ok(data) => return Ok(Some(raft_snapshot(data)?)),
                Err(SnapshotError::Io(error)) => return Err(error),
                Err(error @ SnapshotError::Damaged { .. }) => {
                    tracing::error!(%error, "skipped a damaged snapshot");
                }
            }
        }
        Ok(None)
    }

    /// Starts to take a snapshot from a peer.
    pub async fn begin(&self, position: LogPosition) -> io::Result<Box<dyn SnapshotWriter>> {
        let (store, group) = (Arc::clone(&self.store), self.group);
        lock(&self.checked).remove(&position);
        self.run(move || {
            store.remove(group, position)?;
            store.write(group, position)
        })
        .await
    }

    /// Adds a chunk that came from a peer.
    pub async fn append(
        &self,
        mut writer: Box<dyn SnapshotWriter>,
        chunk: Bytes,
    ) -> io::Result<Box<dyn SnapshotWriter>> {
        self.run(move || writer.chunk(&chunk).map(|()| writer)).await
    }

    /// Discards a partly received snapshot, and returns once its files are removed.
    pub async fn abandon(&self, writer: Box<dyn SnapshotWriter>) {
        let dropped = move || {
            drop(writer);
            Ok::<_, io::Error>(())
        };
        // It fails only with a panic, which was printed.
        drop(self.run(dropped).await);
    }

    /// Publishes what came from a peer, and opens it.
    pub async fn finish(
        &self,
        writer: Box<dyn SnapshotWriter>,
        manifest: Manifest,
    ) -> Result<SnapshotData, SnapshotError> {
        let published = manifest.clone();
        // Installing it reads all of it.
        let _is_checked: bool = self.run(move || writer.publish(&manifest)).await?;
        self.note(published.clone());
        Ok(SnapshotData::new(published, Arc::clone(&self.store)))
    }

    /// Reads a snapshot whole, after making sure that it is kept here: what a replica has applied
    /// must outlive the log that it replaces.
    pub async fn install(&self, data: SnapshotData) -> Result<Content, SnapshotError> {
        let _turn = self.turn.lock().await;
        let manifest = data.manifest().clone();
        let position = manifest.position;
        let kept = if self.list().await?.contains(&position) {
            data
        } else {
            let mut writer = self.begin(position).await?;
            for number in 0..manifest.chunks {
                writer = self.append(writer, data.chunk(number).await?).await?;
            }
            self.finish(writer, manifest).await?
        };
        let content = self.load(kept).await?;
        // A follower that falls behind again and again must not fill its disk with snapshots.
        if let Err(error) = self.keep_two(position).await {
            tracing::warn!(group = %self.group, %error, "older snapshots could not be dropped");
        }
        Ok(content)
    }

    /// Reads a snapshot whole, and checks all of it.
    async fn load(&self, data: SnapshotData) -> Result<Content, SnapshotError> {
        let Manifest { position, bytes, .. } = *data.manifest();
        let content = data.read(load).await?;
        self.count(position, bytes).await?;
        Ok(content)
    }

    /// Loads a snapshot whose manifest is not known yet. It is opened once, because opening copies it.
    async fn load_at(&self, position: LogPosition) -> Result<Content, SnapshotError> {
        let (store, group) = (Arc::clone(&self.store), self.group);
        let read = move || {
            let mut reader = store.read(group, position)?;
            Ok((load(&mut *reader)?, reader))
        };
        let (content, reader) = self.run::<_, SnapshotError, _>(read).await?;
        let manifest = reader.manifest().clone();
        // Removing the copy takes a while.
        self.thread().discard(reader);
        self.count(position, manifest.bytes).await?;
        self.note(manifest);
        Ok(content)
    }

    async fn data(&self, position: LogPosition) -> Result<SnapshotData, SnapshotError> {
        let known = lock(&self.known).clone().filter(|known| known.position == position);
        let manifest = match known {
            Some(manifest) => manifest,
            None => {
                let (store, group) = (Arc::clone(&self.store), self.group);
                let read = move || Ok(store.read(group, position)?.manifest().clone());
                let manifest: Manifest = self.run::<_, SnapshotError, _>(read).await?;
                self.note(manifest.clone());
                manifest
            }
        };
        Ok(SnapshotData::new(manifest, Arc::clone(&self.store)))
    }

    fn note(&self, manifest: Manifest) {
        *lock(&self.known) = Some(manifest);
    }

    async fn list(&self) -> io::Result<Vec<LogPosition>> {
        let (store, group) = (Arc::clone(&self.store), self.group);
        self.run(move || store.list(group)).await
    }

    async fn remove(&self, position: LogPosition) -> io::Result<()> {
        lock(&self.checked).remove(&position);
        lock(&self.known).take_if(|known| known.position == position);
        let (store, group) = (Arc::clone(&self.store), self.group);
        self.run(move || store.remove(group, position)).await
    }

    async fn remove_below(&self, kept: LogPosition) -> io::Result<()> {
        for position in self.list().await? {
            if position < kept {
                self.remove(position).await?;
            }
        }
        Ok(())
    }

    async fn run<T, E, F>(&self, work: F) -> Result<T, E>
    where
        F: FnOnce() -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<io::Error> + Send + 'static,
    {
        self.store.thread().run(work).await
    }
}

fn raft_snapshot(data: SnapshotData) -> io::Result<RaftSnapshot> {
    let meta = snapshot_meta(data.manifest()).map_err(io::Error::other)?;
    Ok(Snapshot { meta, snapshot: data })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads a snapshot whole, and checks all of it.
fn load(reader: &mut dyn SnapshotReader) -> Result<Content, SnapshotError> {
    let (manifest, mut loader) = (reader.manifest().clone(), Loader::default());
    snapshot::load(reader, |chunk| {
        loader.feed(&chunk).map_err(|error| unreadable(&manifest, error))
    })?;
    loaded(loader, &manifest)
}

/// Returns the content of a fully read snapshot.
fn loaded(loader: Loader, manifest: &Manifest) -> Result<Content, SnapshotError> {
    let state = loader.finish().map_err(|error| unreadable(manifest, error))?;
    let membership = membership(manifest).map_err(|error| damaged(manifest, error.to_string()))?;
    Ok(Content { state, position: Some(manifest.position), membership })
}

fn unreadable(manifest: &Manifest, error: LoadError) -> SnapshotError {
    match error {
        // The chunks are intact, so a newer release wrote them.
        LoadError::Malformed(
            DecodeError::UnknownVersion { .. } | DecodeError::UnknownTag { .. },
        ) => SnapshotError::Io(io::Error::new(io::ErrorKind::Unsupported, error)),
        LoadError::Malformed(_) | LoadError::Disorder | LoadError::FromTheFuture { .. } => {
            damaged(manifest, error.to_string())
        }
    }
}

fn damaged(manifest: &Manifest, what: String) -> SnapshotError {
    SnapshotError::Damaged { group: manifest.group, position: manifest.position, what }
}

fn membership(manifest: &Manifest) -> io::Result<Membership> {
    Rpc.get(&mut manifest.membership.clone()).map_err(io::Error::other)
}

/// Writes and publishes the snapshot of `group` at `position`. Returns whether it was read back as well.
fn write(
    store: &dyn Snapshots,
    group: GroupId,
    position: LogPosition,
    content: &Content,
) -> Result<(Manifest, bool), SnapshotError> {
    let mut writer = store.write(group, position)?;
    let mut tally = Tally::default();
    let mut unpaused_bytes = 0;
    for chunk in content.state.chunks() {
        tally.add(&chunk);
        writer.chunk(&chunk)?;
        unpaused_bytes += chunk.len();
        if limits::SNAPSHOT_PACE_BYTES <= unpaused_bytes && store.thread() == Thread::Blocking {
            unpaused_bytes = 0;
            pause();
        }
    }
    let manifest = tally.manifest(group, position, Formatted(Rpc, &content.membership).to_bytes());
    let is_checked = writer.publish(&manifest)?;
    Ok((manifest, is_checked))
}

#[expect(clippy::disallowed_methods, reason = "it is on a blocking thread, so nobody waits for it")]
fn pause() {
    std::thread::sleep(limits::SNAPSHOT_PACE_PAUSE);
}

#[cfg(test)]
mod tests {
    //! What a shard keeps to fall back to, and what it must never remove.

    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use bytes::BytesMut;
    use steadfast_codec::types::{Boot, DirectoryId, NodeId, ReplicaId, ShardId, Term, Vote};

    use super::*;
    use crate::replica::snapshots::compaction::SnapshotQueue;
    use crate::snapshot::PlainSnapshots;
    use crate::sys::disk::{Disk, SimDisk};
    use crate::sys::runtime::{self, Task};
    use crate::wal::{self, LogEntry, Payload, Place, Start, StoredLog, WalConfig};

    const GROUP: GroupId = GroupId::first(ShardId(1));

    struct Bench {
        disk: SimDisk,
        store: Arc<dyn Snapshots>,
        snapshots: ShardSnapshots,
        _writer: Task<io::Result<()>>,
    }

    fn at(index: u64) -> LogPosition {
        LogPosition { term: Term { number: 1, leader: ReplicaId::new(NodeId(1), 1) }, index }
    }

    fn content(index: u64) -> Content {
        Content { position: Some(at(index)), ..Content::default() }
    }

    /// Runs `test` over a log of entries 0 to 9.
    fn bench<F: Future<Output = ()>>(test: impl FnOnce(Bench) -> F) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime needs nothing");
        runtime.block_on(runtime::with_seed(1, async {
            let disk = SimDisk::new(1);
            let shared: Arc<dyn Disk> = Arc::new(disk.clone());
            let directory = PathBuf::from("/data/log");
            shared.create_dir_all(&directory).expect("there is room");
            let place =
                Place { disk: Arc::clone(&shared), directory, id: DirectoryId(1), boot: Boot(1) };
            let config =
                WalConfig { segment_bytes: 1 << 20, segments_max: 4, memory_bytes_max: 8 << 20 };
            let (wal, writer) =
                wal::open(&place, Start::First, config).expect("the directory is new");
            let _writer = runtime::spawn(writer.run_task(|| Duration::from_millis(1)));
            let log = wal.group(GROUP);
            let entries = (0..10).map(|i| LogEntry { position: at(i), payload: Payload::Blank });
            log.append(entries.collect(), Box::new(|| ())).await.expect("the log is open");
            let store: Arc<dyn Snapshots> = Arc::new(
                PlainSnapshots::open(shared, Path::new("/data/snapshots")).expect("there is room"),
            );
            let snapshots = ShardSnapshots::new(GROUP, Arc::clone(&store), log);
            test(Bench { disk, store, snapshots, _writer }).await;
        }));
    }

    impl Bench {
        fn listed(&self) -> Vec<u64> {
            let listed = self.store.list(GROUP).expect("the disk answers");
            listed.into_iter().map(|at| at.index).collect()
        }

        fn floor(&self) -> Option<u64> {
            self.snapshots.log.state().floor.map(|at| at.index)
        }

        /// Publishes a snapshot at `index` that holds `chunk` and nothing else.
        fn publish(&self, index: u64, chunk: &[u8]) {
            let mut writer = self.store.write(GROUP, at(index)).expect("there is room");
            let mut tally = Tally::default();
            tally.add(chunk);
            writer.chunk(chunk).expect("there is room");
            let mut membership = BytesMut::new();
            Rpc.put(&Membership::default(), &mut membership);
            let manifest = tally.manifest(GROUP, at(index), membership.freeze());
            writer.publish(&manifest).expect("there is room");
        }

        /// Changes a byte of the first chunk of the snapshot at `index`.
        fn damage(&self, index: u64) {
            let root = Path::new("/data/snapshots");
            let group = self.disk.list(root).expect("the disk answers").remove(0);
            let places = self.disk.list(&group).expect("the disk answers");
            let number =
                self.listed().iter().rev().position(|&at| at == index).expect("it is listed");
            let chunk = self.disk.list(&places[number]).expect("the disk answers").remove(0);
            let chunk = self.disk.open(&chunk).expect("it is there");
            chunk.write_at(b"rotten", 4).expect("there is room");
        }
    }

    #[test]
    fn the_newest_is_read_back_before_the_older_goes() {
        bench(|bench| async move {
            bench.snapshots.save(content(3)).await.expect("there is room");
            bench.snapshots.save(content(6)).await.expect("there is room");
            bench.damage(6);
            bench.snapshots.drop_older(at(6)).await.expect_err("the newest is damaged");
            assert_eq!((bench.listed(), bench.floor()), (vec![3], Some(3)));
            bench.snapshots.save(content(6)).await.expect("it can be written again");
            bench.snapshots.drop_older(at(6)).await.expect("it is whole");
            assert_eq!((bench.listed(), bench.floor()), (vec![6], Some(6)));
        });
    }

    #[test]
    fn what_nobody_has_read_back_is_no_fall_back() {
        bench(|bench| async move {
            bench.snapshots.save(content(3)).await.expect("there is room");
            // A leader sent it, and it was never installed.
            bench.publish(5, b"never read");
            bench.damage(5);
            bench.snapshots.save(content(8)).await.expect("there is room");
            assert_eq!((bench.listed(), bench.floor()), (vec![8, 3], Some(3)));
        });
    }

    #[test]
    fn saving_twice_at_once_leaves_one_that_is_whole() {
        bench(|bench| async move {
            let save = || bench.snapshots.save(content(4));
            let (one, other) = tokio::join!(save(), save());
            assert_eq!((one.expect("it is kept"), other.expect("it is kept")), (at(4), at(4)));
            assert_eq!(bench.listed(), [4]);
        });
    }

    #[test]
    fn a_snapshot_of_a_newer_release_is_refused_and_kept() {
        bench(|bench| async move {
            bench.publish(5, &[u8::MAX, 0, 0, 0]);
            let refused = bench
                .snapshots
                .open(&SnapshotQueue::default())
                .await
                .expect_err("nobody knows that version");
            assert!(refused.to_string().contains("version 255"), "{refused}");
            assert_eq!(bench.listed(), [5]);
        });
    }

    #[test]
    fn stopped_replica_is_read_up_to_its_committed_entries() {
        bench(|bench| async move {
            let log = bench.snapshots.log.clone();
            bench.snapshots.save(content(3)).await.expect("there is room");
            bench.snapshots.save(content(6)).await.expect("there is room");
            log.purge(at(6)).await.expect("the log is open");
            log.save_committed(Some(at(7))).await.expect("the log is open");
            let (done, synced) = tokio::sync::oneshot::channel();
            let vote = Vote { term: at(0).term, committed: true };
            log.save_vote(vote, Box::new(|| done.send(()).expect("the test waits")))
                .await
                .expect("open");
            synced.await.expect("the disk works");

            let disk: Arc<dyn Disk> = Arc::new(bench.disk.clone());
            let stored = StoredLog::open(disk, PathBuf::from("/data/log"), DirectoryId(1));
            let stored = stored.expect("it is whole");
            let read = |all| {
                let read =
                    Stored::read(&*bench.store, &stored, GROUP, all).expect("the disk answers");
                let read = read.expect("something can be read");
                let reach = Stored::reach(&*bench.store, &stored, GROUP).expect("the disk answers");
                assert_eq!(read.committed, reach);
                (read.content.position, read.committed, read.uncommitted, read.damaged.len())
            };
            assert_eq!(read(false), (Some(at(7)), Some(at(7)), 2, 0));
            assert_eq!(read(true), (Some(at(9)), Some(at(7)), 2, 0));
            // What Raft has purged is still on disk for the older snapshot.
            bench.damage(6);
            assert_eq!(read(false), (Some(at(7)), Some(at(7)), 2, 1));
            bench.damage(3);
            let none =
                Stored::read(&*bench.store, &stored, GROUP, false).expect("the disk answers");
            assert!(none.is_none(), "the log has no beginning");
            assert_eq!(bench.listed(), [6, 3], "nothing is removed");
        });
    }

    #[test]
    fn a_start_applies_what_is_committed_and_no_more() {
        bench(|bench| async move {
            bench.snapshots.save(content(3)).await.expect("there is room");
            let log = &bench.snapshots.log;
            log.save_committed(Some(at(7))).await.expect("the log is open");
            let open = async || match bench.snapshots.open(&SnapshotQueue::default()).await {
                Ok(Found::Content(content)) => content.position,
                other => panic!("it is whole: {other:?}"),
            };
            assert_eq!(open().await, Some(at(7)));
            log.save_committed(None).await.expect("the log is open");
            assert_eq!(open().await, Some(at(3)), "nobody knows of more");
        });
    }
}
