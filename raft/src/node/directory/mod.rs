//! The data directory. [`open`] locks it and returns a [`Directory`], which owns its files.
//!
//! ```text
//!   lock         held while a process uses the directory
//!   reserve      space that the next start may need on a full disk
//!   identity     created last: without it the directory is new
//!   memory       what is remembered of the peers
//!   log/         the log
//!   snapshots/   the snapshots
//! ```
//!
//! The first start creates the log before the identity; later ones record their boot in the
//! identity before they open the log. So a crash leaves the directory either new or complete (D2,
//! D8). Disk I/O runs off the threads that serve requests, with neither identity nor memory locked.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rand::Rng;
use steadfast_codec::types::{ClusterId, NodeId, Release, Sequence};

use self::identity::{ClaimError, Claimed, Identity, Opened};
use self::peer_memory::PeerMemory;
use super::{BUILD, NodeConfig, Seams, StartError};
use crate::sys::clock::Clock;
use crate::sys::disk::{Disk, DiskFile, Space, is_passing};
use crate::sys::net::Address;
use crate::transport::bootstrap::Claim;
use crate::transport::exchange::Exchange;
use crate::transport::hello::{Member, PeerInfo};
use crate::transport::refusal::Refusal;
use crate::wal::{self, Place, Start, Wal, WalConfig, Writer};

pub mod identity;
pub mod peer_memory;
pub(crate) mod record;
mod reserve;
pub mod stopped;

/// How often what is remembered of the peers is saved, if it changed.
const MEMORY_SAVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    peer: Address,
    http: String,
    zone: String,
    /// How long this process supports a leader whose message it took.
    lease: Duration,
    identity: Mutex<Identity>,
    /// The node id in `identity`, or 0. Every request reads it, so it is kept outside the lock.
    node: AtomicU32,
    memory: Mutex<PeerMemory>,
    /// Serializes file writes.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The last durable sequence of the log as this start found it.
    recovered: Sequence,
    wal: Wal,
    _lock: Box<dyn DiskFile>,
}

/// Opens the directory for this process alone. It waits for the disk, and reads the whole log.
pub(crate) fn open(
    config: &NodeConfig,
    seams: &Seams,
    mut random: impl Rng,
) -> Result<(Directory, Writer), StartError> {
    let path = &config.data;
    let disk = &seams.disk;
    let lock = lock(&**disk, path)?;
    let (identity, wal, writer) = identity_and_log(config, disk, &mut random)?;
    reserve::grow(&**disk, path, reserve::IDENTITY_BYTES)
        .map_err(|error| unusable(path, "its reserve", &error))?;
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
        node: AtomicU32::new(node_id(&identity)),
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
             process, or use another directory",
            path.display()
        ))
    })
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
    let opened = identity::open(Arc::clone(disk), path.clone()).map_err(refused)?;
    reserve::free(&**disk, path).map_err(|error| unusable(path, "its reserve", &error))?;
    match opened {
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

/// Returns the parent directory, which must be synced for the data directory's name to last.
fn above(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent.to_owned(),
        Some(_) | None => PathBuf::from("."),
    }
}

fn refused(error: impl std::error::Error) -> StartError {
    StartError(error.to_string())
}

/// Describes an I/O error, with advice.
#[expect(clippy::wildcard_enum_match_arm, reason = "what a system may say has no end")]
fn unusable(path: &Path, what: &str, error: &io::Error) -> StartError {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied => "give this user write permission",
        io::ErrorKind::ReadOnlyFilesystem => "mount the file system writable",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free disk space",
        io::ErrorKind::NotFound => "check the path",
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => "choose a directory",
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
    pub(crate) fn member(&self) -> Option<Member> {
        self.identity().member()
    }

    /// Returns the node's id, or 0 while it belongs to no cluster.
    pub(crate) fn node(&self) -> NodeId {
        NodeId(self.node.load(Ordering::Acquire))
    }

    /// Returns the claim that the node holds, if any.
    pub(crate) fn claimed(&self) -> Option<Claim> {
        self.identity().claimed().cloned()
    }

    /// Takes a claim, durably. Peers remembered under a released claim are forgotten first: their
    /// ids now mean other nodes.
    pub(crate) async fn claim(self: &Arc<Self>, claim: Claim) -> Result<Claimed, ClaimError> {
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
    pub(crate) async fn release(self: &Arc<Self>, cluster: ClusterId) -> Result<(), ClaimError> {
        let releasing = self.write(move |directory| {
            directory.change_identity(|identity| identity.release(cluster))
        });
        releasing.await
    }

    /// Notes, durably, that no release before `needed` can read what the directory will hold.
    pub(crate) async fn need(self: &Arc<Self>, needed: Release) -> io::Result<()> {
        let noting =
            move |directory: &Self| directory.change_identity(|identity| identity.need(needed));
        self.write(noting).await
    }

    /// Returns the longest lease that a leader may hold from this or an earlier start.
    pub(crate) fn lease(&self) -> Duration {
        self.identity().lease()
    }

    /// Forgets earlier starts' leases once they have expired. A full disk only delays that.
    pub(crate) async fn outlive_leases(self: &Arc<Self>) -> io::Result<()> {
        tokio::time::sleep(self.lease()).await;
        let forgetting = self.write(|directory| {
            let lease = directory.lease;
            directory.change_identity(|identity| identity.forget_longer_leases(lease))
        });
        forgetting.await.or_else(unless_passing)
    }

    pub(crate) fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Returns whether any replica here has voted or holds any log.
    pub(crate) fn has_raft_state(&self) -> bool {
        let wal = self.wal();
        wal.groups().into_iter().any(|group| {
            let state = wal.group(group).state();
            state.vote.is_some() || state.last.is_some()
        })
    }

    /// Returns this node's part of a handshake.
    pub(crate) fn present(&self) -> PeerInfo {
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
            build: BUILD.to_owned(),
        }
    }

    /// Checks a peer's handshake, and remembers the peer if it passes.
    pub(crate) fn accept(&self, presented: &PeerInfo) -> Result<(), Refusal> {
        let mut memory = self.memory();
        memory.judge(presented)?;
        memory.learn(presented);
        Ok(())
    }

    /// Returns the room on the disk, as the log's writer last saw it.
    pub(crate) fn space(&self) -> Space {
        let counts = self.wal.counts();
        Space { free_bytes: counts.disk_free_bytes, total_bytes: counts.disk_total_bytes }
    }

    /// Makes this node's part of an exchange, but for what concerns its disk and its replicas.
    pub(crate) fn exchange(&self) -> Exchange {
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
    pub(crate) fn hear(&self, node: NodeId, exchange: &Exchange) -> Result<(), Refusal> {
        self.memory().hear(node, exchange)
    }

    /// Remembers that a peer lost what it had answered for.
    pub(crate) fn condemn(&self, node: NodeId) {
        self.memory().condemn(node);
    }

    /// Forgets peers that have left the cluster.
    pub(crate) fn forget(&self, has_left: impl Fn(NodeId) -> bool) {
        self.memory().forget(has_left);
    }

    /// Saves the memory of peers each second, until that fails. A full disk is no failure: the old
    /// file is intact, and the node must still read, vote and hand over.
    pub(crate) async fn keep_memory(self: &Arc<Self>) -> io::Error {
        loop {
            // Other processes may fill the disk.
            self.wal.measure();
            tokio::time::sleep(MEMORY_SAVE_INTERVAL).await;
            if let Err(error) = self.save_memory().await.or_else(unless_passing) {
                return error;
            }
        }
    }

    /// Saves what changed of the memory. What could not be saved is tried again.
    pub(crate) async fn save_memory(self: &Arc<Self>) -> io::Result<()> {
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

    /// Reserves `bytes` for the next start, or as many as fit. Returns whether all do.
    pub(crate) async fn reserve(self: &Arc<Self>, bytes: u64) -> io::Result<bool> {
        self.write(move |directory| reserve::grow(&*directory.disk, &directory.path, bytes)).await
    }

    /// Runs disk I/O off the runtime, in order, and to completion even if the caller is cancelled.
    pub(crate) async fn write<T, E, F>(self: &Arc<Self>, work: F) -> Result<T, E>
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

    pub(crate) fn place(&self) -> (&dyn Disk, &Path) {
        (&*self.disk, &self.path)
    }

    /// Changes the identity. The change becomes visible once it is durable.
    fn change_identity<T, E>(
        &self,
        change: impl FnOnce(&mut Identity) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut identity = self.identity().clone();
        let changed = change(&mut identity)?;
        let mut current = self.identity();
        self.node.store(node_id(&identity), Ordering::Release);
        *current = identity;
        Ok(changed)
    }

    fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn memory(&self) -> MutexGuard<'_, PeerMemory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn node_id(identity: &Identity) -> u32 {
    identity.member().map_or(0, |member| member.node.0)
}

/// Ignores a transient error, which has changed nothing on disk.
fn unless_passing(error: io::Error) -> io::Result<()> {
    if is_passing(&error) { Ok(()) } else { Err(error) }
}
