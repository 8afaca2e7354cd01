//! The data directory: who it says this node is, what the node remembers of its peers, and the
//! order in which all of that comes to be.
//!
//! ```text
//!   lock         held while a process uses the directory
//!   reserve      room that the next start may need on a full disk
//!   identity     the last to appear: without it the directory is new
//!   memory       what is remembered of the peers
//!   log/         the log
//!   snapshots/   the snapshots
//! ```
//!
//! At the first start the log comes before the identity; at each later one the identity's new boot
//! is durable before the log is opened under it. So whatever a crash leaves is either new, or whole
//! (D2, D8).
//!
//! Whatever waits for the disk does so beside the thread that serves requests, and neither the identity
//! nor the memory is locked meanwhile.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rand::Rng;

use super::identity::{self, ClaimError, Claimed, Identity, Opened};
use super::peer_memory::{self, PeerMemory};
use super::{NodeConfig, Seams, StartError, facts};
use crate::clock::Clock;
use crate::disk::{Disk, DiskFile, Space, is_passing};
use crate::net::Address;
use crate::transport::bootstrap::Claim;
use crate::transport::exchange::Exchange;
use crate::transport::handshake::{Member, PeerInfo};
use crate::transport::refusal::Refusal;
use crate::types::{ClusterId, NodeId, Release, Sequence};
use crate::wal::{self, Place, Start, Wal, WalConfig, Writer};

/// How often what is remembered of the peers is saved, if it changed.
const MEMORY_SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The file that holds room for the next start.
const RESERVE: &str = "reserve";

/// A data directory in use.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    peer: Address,
    http: String,
    zone: String,
    /// How long this process supports a leader whose message it took.
    lease: Duration,
    identity: Mutex<Identity>,
    memory: Mutex<PeerMemory>,
    /// Held by whoever writes files, to the end of that.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The last durable sequence of the log as this start found it.
    recovered: Sequence,
    wal: Wal,
    _lock: Box<dyn DiskFile>,
}

/// Opens the directory for this process alone. It waits for the disk, and reads the whole log.
pub(super) fn open(
    config: &NodeConfig,
    seams: &Seams,
    mut random: impl Rng,
) -> Result<(Directory, Writer), StartError> {
    let path = &config.data;
    let disk = &seams.disk;
    let lock = lock(&**disk, path)?;
    give_back_reserve(&**disk, path).map_err(|error| unusable(path, "its reserve", &error))?;
    let (identity, wal, writer) = identity_and_log(config, disk, &mut random)?;
    let memory = PeerMemory::open(&**disk, path).map_err(refused)?;
    seams.snapshots.clean().map_err(|error| unusable(path, "its snapshots", &error))?;
    let directory = Directory {
        path: path.clone(),
        disk: Arc::clone(disk),
        clock: Arc::clone(&seams.clock),
        peer: config.peer_advertise.clone(),
        http: config.http_advertise.clone(),
        zone: config.zone.clone().unwrap_or_default(),
        lease: config.settings.election_max,
        identity: Mutex::new(identity),
        memory: Mutex::new(memory),
        turn: Arc::default(),
        recovered: wal.synced(),
        wal,
        _lock: lock,
    };
    Ok((directory, writer))
}

fn lock(disk: &dyn Disk, path: &Path) -> Result<Box<dyn DiskFile>, StartError> {
    disk.create_dir_all(path).map_err(|error| unusable(path, "it", &error))?;
    disk.lock(&path.join("lock")).map_err(|error| {
        if error.kind() != io::ErrorKind::WouldBlock {
            return unusable(path, "its lock", &error);
        }
        StartError(format!(
            "the data directory {} is in use by another process; nothing was changed; stop that \
             process, or give this node a directory of its own",
            path.display()
        ))
    })
}

/// Frees the room that an earlier start kept for this one.
fn give_back_reserve(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove_file(&path.join(RESERVE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn identity_and_log(
    config: &NodeConfig,
    disk: &Arc<dyn Disk>,
    random: &mut impl Rng,
) -> Result<(Identity, Wal, Writer), StartError> {
    let path = &config.data;
    let log = path.join("log");
    let settings = &config.settings;
    let wal_config = WalConfig {
        segment_bytes: settings.segment_bytes,
        segments_max: settings.segments_max,
        memory_bytes_max: settings.log_memory_bytes_max,
    };
    let open_log = |identity: &Identity, start| {
        let (disk, directory) = (Arc::clone(disk), log.clone());
        let (id, boot) = (identity.directory(), identity.boot());
        wal::open(&Place { disk, directory, id, boot }, start, wal_config).map_err(refused)
    };
    let lease = settings.election_max;
    let unwritten = |error: io::Error| unusable(path, "its identity", &error);
    match identity::open(Arc::clone(disk), path.clone()).map_err(refused)? {
        Opened::First => {
            let identity = Identity::first(Arc::clone(disk), path.clone(), lease, random);
            disk.create_dir_all(&log).map_err(|error| unusable(path, "its log", &error))?;
            let (wal, writer) = open_log(&identity, Start::First)?;
            disk.sync_dir(path).map_err(unwritten)?;
            disk.sync_dir(&above(path)).map_err(unwritten)?;
            identity.publish().map_err(unwritten)?;
            Ok((identity, wal, writer))
        }
        Opened::Again(mut identity) => {
            identity.start(lease, random).map_err(unwritten)?;
            let (wal, writer) = open_log(&identity, Start::Again)?;
            Ok((*identity, wal, writer))
        }
    }
}

/// Returns the directory that holds the name of the data directory: that name must last too.
fn above(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent.to_owned(),
        Some(_) | None => PathBuf::from("."),
    }
}

pub(super) fn refused(error: impl std::error::Error) -> StartError {
    StartError(error.to_string())
}

/// Says what the disk said, and what usually helps.
#[expect(clippy::wildcard_enum_match_arm, reason = "what a system may say has no end")]
pub(super) fn unusable(path: &Path, what: &str, error: &io::Error) -> StartError {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied => "give this user the right to write there",
        io::ErrorKind::ReadOnlyFilesystem => "mount the file system writable",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "make room on the disk",
        io::ErrorKind::NotFound => "check the path",
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => "name a directory",
        _ => "check the disk",
    };
    StartError(format!(
        "the data directory {} cannot be used, because {what} failed: {error}; {advice} and start \
         again",
        path.display()
    ))
}

impl Directory {
    /// Returns the node's place in a cluster, if it has one.
    pub(super) fn member(&self) -> Option<Member> {
        self.identity().member()
    }

    /// Returns the claim that the node was taken with, if it was.
    pub(super) fn claimed(&self) -> Option<Claim> {
        self.identity().claimed().cloned()
    }

    /// Takes a claim, durably.
    ///
    /// A node of no cluster has no peers, so what it may remember is of a cluster whose claim was
    /// released: there the same ids were other nodes'.
    pub(super) async fn claim(self: &Arc<Self>, claim: Claim) -> Result<Claimed, ClaimError> {
        let claiming = self.write(move |directory| {
            if directory.claimed().is_none() {
                directory.memory().forget_all();
                directory.write_memory()?;
            }
            directory.change_identity(|identity| identity.claim(&claim))
        });
        claiming.await
    }

    /// Forgets a claim, durably, if no Raft state was made under it.
    pub(super) async fn release(self: &Arc<Self>, cluster: ClusterId) -> Result<(), ClaimError> {
        let releasing = self.write(move |directory| {
            directory.change_identity(|identity| identity.release(cluster))
        });
        releasing.await
    }

    /// Notes, durably, that no release before `needed` can read what the directory will hold.
    pub(super) async fn need(self: &Arc<Self>, needed: Release) -> io::Result<()> {
        let noting =
            move |directory: &Self| directory.change_identity(|identity| identity.need(needed));
        self.write(noting).await
    }

    /// Returns the longest time for which a leader may still count on this node, whichever start of
    /// it gave its support.
    pub(super) fn lease(&self) -> Duration {
        self.identity().lease()
    }

    /// Forgets the leases of earlier starts once they are over. A full disk is no obstacle: the old
    /// file is whole, and the next start is guarded for longer.
    pub(super) async fn outlive_leases(self: &Arc<Self>) -> io::Result<()> {
        tokio::time::sleep(self.lease()).await;
        let forgetting = self.write(|directory| {
            let lease = directory.lease;
            directory.change_identity(|identity| identity.forget_longer_leases(lease))
        });
        forgetting.await.or_else(unless_passing)
    }

    /// Returns the log.
    pub(super) fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Says who this node is.
    pub(super) fn present(&self) -> PeerInfo {
        let identity = self.identity();
        PeerInfo {
            member: identity.member(),
            directory: identity.directory(),
            boots: identity.boots().clone(),
            recovered: self.recovered,
            synced: self.wal.synced(),
            lease: self.lease,
            peer: self.peer.clone(),
            http: self.http.clone(),
            zone: self.zone.clone(),
            build: facts::BUILD.to_owned(),
        }
    }

    /// Judges a peer and, if it passes, remembers it.
    pub(super) fn accept(&self, presented: &PeerInfo) -> Result<(), Refusal> {
        let mut memory = self.memory();
        memory.judge(presented)?;
        memory.learn(presented);
        Ok(())
    }

    /// Returns the room on the disk, as the log's writer last saw it.
    pub(super) fn space(&self) -> Space {
        let counts = self.wal.counts();
        Space { free_bytes: counts.disk_free_bytes, total_bytes: counts.disk_total_bytes }
    }

    /// Makes this node's part of an exchange, but for what concerns its disk and its replicas.
    pub(super) fn exchange(&self) -> Exchange {
        let identity = self.identity();
        Exchange {
            hash: identity.boots().hash(),
            start: identity.boots().last(),
            synced: self.wal.synced(),
            wall_ms: self.clock.wall_ms(),
            ..Exchange::default()
        }
    }

    /// Remembers a peer's part of an exchange, or says why the peer must not go on.
    pub(super) fn hear(&self, node: NodeId, exchange: &Exchange) -> Result<(), Refusal> {
        self.memory().hear(node, exchange)
    }

    /// Remembers that a peer lost what it had answered for.
    pub(super) fn condemn(&self, node: NodeId) {
        self.memory().condemn(node);
    }

    /// Forgets peers that have left the cluster.
    pub(super) fn forget(&self, has_left: impl Fn(NodeId) -> bool) {
        self.memory().forget(has_left);
    }

    /// Saves what changed of the memory, each second, until that fails.
    ///
    /// A full disk is no such failure: the old file is whole, and a node that takes no writes for
    /// want of room must still read, vote and hand over.
    pub(super) async fn keep_memory(self: &Arc<Self>) -> io::Error {
        loop {
            // Whoever else fills the disk does not say so.
            self.wal.measure();
            tokio::time::sleep(MEMORY_SAVE_INTERVAL).await;
            if let Err(error) = self.save_memory().await.or_else(unless_passing) {
                return error;
            }
        }
    }

    /// Saves what changed of the memory. What could not be saved is tried again.
    pub(super) async fn save_memory(self: &Arc<Self>) -> io::Result<()> {
        self.write(Self::write_memory).await
    }

    fn write_memory(&self) -> io::Result<()> {
        let Some(bytes) = self.memory().unsaved() else { return Ok(()) };
        let saved = peer_memory::save(&*self.disk, &self.path, &bytes);
        if saved.is_err() {
            self.memory().keep_unsaved();
        }
        saved
    }

    /// Keeps so much room for the next start. Returns whether there was enough; if not, what was kept stays.
    pub(super) async fn reserve(self: &Arc<Self>, bytes: u64) -> io::Result<bool> {
        let reserving = self.write(move |directory| {
            let path = directory.path.join(RESERVE);
            let file = match directory.disk.open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    directory.disk.create(&path)?
                }
                opened => opened?,
            };
            file.allocate(bytes)?;
            file.sync_all()
        });
        match reserving.await {
            Err(error) if is_passing(&error) => Ok(false),
            reserved => reserved.map(|()| true),
        }
    }

    /// Does work that waits for the disk where that holds up no request: after all such work that was asked
    /// for before, and to its end, also if whoever asks goes meanwhile.
    pub(super) async fn write<T, E, F>(self: &Arc<Self>, work: F) -> Result<T, E>
    where
        F: FnOnce(&Self) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<io::Error> + Send + 'static,
    {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let directory = Arc::clone(self);
        let working = move || {
            let done = work(&directory);
            drop(turn);
            done
        };
        self.disk.thread().run(working).await
    }

    /// Returns the disk, and the directory on it.
    pub(super) fn place(&self) -> (&dyn Disk, &Path) {
        (&*self.disk, &self.path)
    }

    /// Changes the identity, which shows once it is durable.
    fn change_identity<T, E>(
        &self,
        change: impl FnOnce(&mut Identity) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut identity = self.identity().clone();
        let changed = change(&mut identity)?;
        *self.identity() = identity;
        Ok(changed)
    }

    fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn memory(&self) -> MutexGuard<'_, PeerMemory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Passes over an error that says nothing of what is on the disk.
fn unless_passing(error: io::Error) -> io::Result<()> {
    if is_passing(&error) { Ok(()) } else { Err(error) }
}
