//! The data directory. [`open_data_directory`] locks it and returns a [`DataDirectory`], which owns its files.
//!
//! ```text
//!   lock         held while a process uses the directory
//!   reserve      space that the next start may need on a full disk
//!   identity     created last: without it the directory is new
//!   erasing      the identity of a removed node, until its data is erased; then `former`
//!   refused      marks a directory that a peer has found to be out of date
//!   undelivered  marks that a peer lacks published messages
//!   memory       what is remembered of the peers
//!   log/         the log
//!   snapshots/   the snapshots
//! ```
//!
//! The first start creates the log before the identity; later ones record their boot in the
//! identity before they open the log. So a crash leaves the directory either new or complete (decision 9,
//! decision 18). Disk I/O runs off the threads that serve requests, with neither identity nor memory locked.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::Rng;
use steadfast_codec::types::{BootNumber, ClusterId, NodeId, ReleaseVersion, WalSequence};
use steadfast_io::transport::bootstrap::BootstrapClaim;
use steadfast_io::transport::exchange::PeerStatusMessage;
use steadfast_io::transport::hello::{HandshakeInfo, MemberId};
use steadfast_io::transport::refusal::ConnectionRefusal;
use steadfast_io::wal::{self, Wal, WalConfig, WalHome, WalOpenMode, WalWriter};
use steadfast_sys::clock::Clock;
use steadfast_sys::disk::{Disk, DiskFile, DiskSpace, is_disk_full_or_out_of_fds};
use steadfast_sys::net::PeerAddress;

use self::identity::{BootstrapClaimError, BootstrapClaimOutcome, DataDirIdentityFile, FoundIdentity};
use self::peer_history::PersistedPeerBoots;
use super::{BUILD_VERSION, HELD_UPGRADE_SUFFIX, NodeConfig, NodeIo, NodeStartError};

pub(crate) mod atomic_file;
pub mod identity;
pub mod memory_max;
pub mod peer_history;
pub mod recovered;
pub mod refused;
pub mod removed;
mod reserve;
pub mod stopped;
pub mod undelivered;

/// The subdirectory that holds the files made by `cluster recover` until they are in their places.
const RECOVERED_DIRECTORY: &str = "recovered";
/// How often the record of peers' boots and log positions is saved, if it has changed.
const PEER_HISTORY_SAVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    peer: PeerAddress,
    http: String,
    zone: String,
    holds_upgrade: bool,
    /// Whether the directory has been that of a node that was removed from its cluster.
    pub has_left_a_cluster: bool,
    /// Whether the last process has ended with published messages that a peer lacked.
    pub has_lost_messages: bool,
    /// The lease this process grants a leader with each accepted message.
    lease: Duration,
    identity: Mutex<DataDirIdentityFile>,
    /// The node id in `identity`, or 0. Every request reads it, so it is kept outside the lock.
    node: AtomicU32,
    peer_history: Mutex<PersistedPeerBoots>,
    write_lock: Arc<tokio::sync::Mutex<()>>,
    /// The last durable sequence of the log, as the node found it at startup.
    recovered: WalSequence,
    wal: Wal,
    _lock: Box<dyn DiskFile>,
}

/// Opens the data directory for this process alone. The call waits for the disk, and reads the whole log.
pub fn open_data_directory(
    config: &NodeConfig,
    seams: &NodeIo,
    mut random: impl Rng,
) -> Result<(DataDirectory, WalWriter), NodeStartError> {
    let path = &config.data;
    let disk = &seams.disk;
    let lock = lock_directory(&**disk, path)?;
    let names = disk.list(path).map_err(|error| directory_io_error(path, "listing it", &error))?;
    let has = |wanted| names.iter().any(|name| name.ends_with(wanted));
    if has(RECOVERED_DIRECTORY) {
        let path = path.display();
        return Err(NodeStartError(format!(
            "a recovery was interrupted; finish it: steadfast cluster recover --data {path}"
        )));
    }
    if has(refused::REFUSED_FILE) {
        return Err(refused::start_error(path));
    }
    let (identity, wal, writer) = open_identity_and_wal(config, disk, &mut random)?;
    reserve::grow_reserve(&**disk, path, reserve::IDENTITY_BYTES)
        .map_err(|error| directory_io_error(path, "its reserve", &error))?;
    let memory = PersistedPeerBoots::open(&**disk, path).map_err(to_start_error)?;
    seams.snapshots.remove_unpublished().map_err(|error| directory_io_error(path, "its snapshots", &error))?;
    let directory = DataDirectory {
        path: path.clone(),
        disk: Arc::clone(disk),
        clock: Arc::clone(&seams.clock),
        peer: config.peer_advertise.clone(),
        http: config.http_advertise.clone(),
        zone: config.zone.clone().unwrap_or_default(),
        holds_upgrade: config.settings.holds_upgrade,
        has_left_a_cluster: has(removed::FORMER_FILE),
        has_lost_messages: has(undelivered::UNDELIVERED_FILE),
        lease: config.settings.election_max,
        node: AtomicU32::new(node_id_or_zero(&identity)),
        identity: Mutex::new(identity),
        peer_history: Mutex::new(memory),
        write_lock: Arc::default(),
        recovered: wal.last_synced(),
        wal,
        _lock: lock,
    };
    Ok((directory, writer))
}

fn lock_directory(disk: &dyn Disk, path: &Path) -> Result<Box<dyn DiskFile>, NodeStartError> {
    disk.create_dir_all(path).map_err(|error| directory_io_error(path, "it", &error))?;
    disk.lock(&path.join("lock")).map_err(|error| {
        if error.kind() != io::ErrorKind::WouldBlock {
            return directory_io_error(path, "its lock", &error);
        }
        NodeStartError(format!(
            "the data directory {} is in use by another process; nothing was changed; stop that \
             process, or use another directory",
            path.display()
        ))
    })
}

fn open_identity_and_wal(
    config: &NodeConfig,
    disk: &Arc<dyn Disk>,
    random: &mut impl Rng,
) -> Result<(DataDirIdentityFile, Wal, WalWriter), NodeStartError> {
    let path = &config.data;
    let log = path.join("log");
    let settings = &config.settings;
    let wal_config = WalConfig {
        segment_bytes: settings.segment_bytes,
        segments_max: settings.segments_max,
        memory_bytes_max: settings.log_memory_bytes_max,
    };
    let open_log = |identity: &DataDirIdentityFile, start| {
        let (disk, directory) = (Arc::clone(disk), log.clone());
        let (id, boot) = (identity.directory_id(), identity.current_boot());
        wal::open_wal(&WalHome { disk, directory, id, boot }, start, wal_config).map_err(to_start_error)
    };
    let lease = settings.election_max;
    let unwritten = |error: io::Error| directory_io_error(path, "its identity", &error);
    let opened = identity::read_identity(Arc::clone(disk), path.clone()).map_err(to_start_error)?;
    reserve::free_reserve(&**disk, path).map_err(|error| directory_io_error(path, "its reserve", &error))?;
    match opened {
        FoundIdentity::New => {
            let identity = DataDirIdentityFile::generate(Arc::clone(disk), path.clone(), lease, random);
            disk.create_dir_all(&log).map_err(|error| directory_io_error(path, "its log", &error))?;
            let (wal, writer) = open_log(&identity, WalOpenMode::Create)?;
            disk.sync_dir(path).map_err(unwritten)?;
            disk.sync_dir(&parent_dir(path)).map_err(unwritten)?;
            identity.persist_new().map_err(unwritten)?;
            Ok((identity, wal, writer))
        }
        FoundIdentity::Existing(mut identity) => {
            identity.record_boot(lease, random).map_err(unwritten)?;
            let (wal, writer) = open_log(&identity, WalOpenMode::Reopen)?;
            Ok((*identity, wal, writer))
        }
    }
}

/// Returns the parent directory, which must be synced for the data directory's name to last.
fn parent_dir(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent.to_owned(),
        Some(_) | None => PathBuf::from("."),
    }
}

fn to_start_error(error: impl std::error::Error) -> NodeStartError {
    NodeStartError(error.to_string())
}

/// Describes an I/O error, with advice.
#[expect(clippy::wildcard_enum_match_arm, reason = "what a system may say has no end")]
fn directory_io_error(path: &Path, what: &str, error: &io::Error) -> NodeStartError {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied => "give this user write permission",
        io::ErrorKind::ReadOnlyFilesystem => "mount the file system writable",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free disk space",
        io::ErrorKind::NotFound => "check the path",
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => "choose a directory",
        _ => "check the disk",
    };
    NodeStartError(format!(
        "the data directory {} cannot be used, because {what} failed: {error}; {advice} and start \
         again",
        path.display()
    ))
}

impl DataDirectory {
    /// Returns the ids of this node and its cluster, if a cluster has claimed the node.
    pub fn member(&self) -> Option<MemberId> {
        self.identity.lock().member()
    }

    /// Returns the node's id, or 0 while it belongs to no cluster.
    pub(crate) fn node_id(&self) -> NodeId {
        NodeId(self.node.load(Ordering::Acquire))
    }

    pub fn current_boot(&self) -> BootNumber {
        self.identity.lock().current_boot()
    }

    pub fn current_claim(&self) -> Option<BootstrapClaim> {
        self.identity.lock().current_claim().cloned()
    }

    /// Binds the node to the cluster that claims it, durably. Peers remembered under a released claim are forgotten
    /// first: their ids now mean other nodes.
    pub fn accept_claim(
        self: &Arc<Self>,
        claim: BootstrapClaim,
    ) -> BoxFuture<'_, Result<BootstrapClaimOutcome, BootstrapClaimError>> {
        Box::pin(async move {
            let claiming = self.run_disk_write(move |directory| {
                if directory.current_claim().is_none() {
                    directory.peer_history.lock().forget_all();
                    directory.write_peer_history_file()?;
                }
                directory.change_identity(|identity| identity.accept_claim(&claim))
            });
            claiming.await
        })
    }

    /// Forgets that `cluster` has claimed this node, durably, if no Raft state was made under that claim.
    pub fn release_claim(self: &Arc<Self>, cluster: ClusterId) -> BoxFuture<'_, Result<(), BootstrapClaimError>> {
        Box::pin(async move {
            let releasing = self
                .run_disk_write(move |directory| directory.change_identity(|identity| identity.release_claim(cluster)));
            releasing.await
        })
    }

    /// Notes, durably, that no release before `needed` can read what this data directory will hold.
    pub fn persist_min_required_release(self: &Arc<Self>, needed: ReleaseVersion) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let noting = move |directory: &Self| {
                directory.change_identity(|identity| identity.persist_min_required_release(needed))
            };
            self.run_disk_write(noting).await
        })
    }

    /// Returns the first release that can read the data directory.
    pub fn required_release(&self) -> ReleaseVersion {
        self.identity.lock().required_release()
    }

    /// Whether an earlier release can still read the data directory, and the operator wants to keep it so.
    pub fn is_holding_upgrade(&self) -> bool {
        let identity = self.identity.lock();
        self.holds_upgrade && identity.member().is_some() && identity.required_release() < ReleaseVersion::LATEST
    }

    /// Returns the longest lease that a leader may hold from this or an earlier start of the node.
    pub(crate) fn longest_lease(&self) -> Duration {
        self.identity.lock().longest_lease()
    }

    /// Waits until the leader leases of the node's earlier boots have expired, and forgets them. A full disk only
    /// delays that.
    pub fn wait_out_previous_boot_lease(self: &Arc<Self>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            tokio::time::sleep(self.longest_lease()).await;
            let forgetting = self.run_disk_write(|directory| {
                let lease = directory.lease;
                directory.change_identity(|identity| identity.lower_recorded_lease_duration(lease))
            });
            forgetting.await.or_else(ignore_transient_error)
        })
    }

    pub fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Returns whether any replica on this node has voted or holds any log.
    pub fn has_raft_state(&self) -> bool {
        let wal = self.wal();
        wal.group_ids().into_iter().any(|group| {
            let state = wal.group_log(group).state();
            state.vote.is_some() || state.last.is_some()
        })
    }

    pub fn handshake_info(&self) -> HandshakeInfo {
        let suffix = if self.is_holding_upgrade() { HELD_UPGRADE_SUFFIX } else { "" };
        let identity = self.identity.lock();
        HandshakeInfo {
            member: identity.member(),
            directory: identity.directory_id(),
            boots: identity.boots().clone(),
            recovered: self.recovered,
            synced: self.wal.last_synced(),
            lease: self.lease,
            peer: self.peer.clone(),
            http: self.http.clone(),
            zone: self.zone.clone(),
            build: format!("{BUILD_VERSION}{suffix}"),
        }
    }

    /// Checks a peer's handshake, and remembers the peer if it passes.
    pub fn accept_handshake(&self, presented: &HandshakeInfo) -> Result<(), ConnectionRefusal> {
        let mut memory = self.peer_history.lock();
        memory.check_handshake(presented)?;
        memory.record_handshake(presented);
        Ok(())
    }

    /// Returns the disk's free and total bytes, as the log's writer last saw them.
    pub fn disk_space(&self) -> DiskSpace {
        let counts = self.wal.stats();
        DiskSpace { free_bytes: counts.disk_free_bytes, total_bytes: counts.disk_total_bytes }
    }

    /// Builds this node's status message for a peer, without the parts about the disk and the replicas.
    pub fn build_status_exchange(&self) -> PeerStatusMessage {
        let identity = self.identity.lock();
        PeerStatusMessage {
            hash: identity.boots().chain_hash(),
            boot: identity.boots().last_boot(),
            synced: self.wal.last_synced(),
            wall_ms: self.clock.wall_ms(),
            ..PeerStatusMessage::default()
        }
    }

    /// Checks a peer's status against what this node remembers of the peer, and records it. Fails if the peer must
    /// stop.
    pub fn verify_and_record_peer_status(
        &self,
        node: NodeId,
        exchange: &PeerStatusMessage,
    ) -> Result<(), ConnectionRefusal> {
        self.peer_history.lock().verify_and_record_peer_status(node, exchange)
    }

    /// Remembers that a peer lost entries that it had acknowledged.
    pub(crate) fn mark_peer_lost_data(&self, node: NodeId) {
        self.peer_history.lock().mark_lost_data(node);
    }

    pub fn forget_departed_peers(&self, has_left: impl Fn(NodeId) -> bool) {
        self.peer_history.lock().forget_departed(has_left);
    }

    /// Saves what this node remembers of its peers each second, until that fails. A full disk is no failure: the old
    /// file is intact, and the node must still read, vote and hand over.
    pub fn run_peer_history_saver(self: &Arc<Self>) -> BoxFuture<'_, io::Error> {
        Box::pin(async move {
            loop {
                // Other processes may fill the disk.
                self.wal.refresh_free_space();
                tokio::time::sleep(PEER_HISTORY_SAVE_INTERVAL).await;
                if let Err(error) = self.save_peer_history().await.or_else(ignore_transient_error) {
                    return error;
                }
            }
        })
    }

    /// Saves what this node remembers of its peers, if that has changed. After a failure, the next call tries again.
    pub fn save_peer_history(self: &Arc<Self>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { self.run_disk_write(Self::write_peer_history_file).await })
    }

    fn write_peer_history_file(&self) -> io::Result<()> {
        let Some(bytes) = self.peer_history.lock().take_unsaved() else { return Ok(()) };
        let saved = peer_history::write_peers_file(&*self.disk, &self.path, &bytes);
        if saved.is_err() {
            self.peer_history.lock().mark_unsaved();
        }
        saved
    }

    /// Reserves `bytes` of disk space for the node's next start, or as many as fit. Returns whether all fit.
    pub fn reserve_disk_space(self: &Arc<Self>, bytes: u64) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(async move {
            self.run_disk_write(move |directory| reserve::grow_reserve(&*directory.disk, &directory.path, bytes)).await
        })
    }

    /// Runs disk I/O off the runtime, in order, and to completion even if the caller is cancelled.
    pub(crate) async fn run_disk_write<T, E, F>(self: &Arc<Self>, work: F) -> Result<T, E>
    where
        F: FnOnce(&Self) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<io::Error> + Send + 'static,
    {
        let turn = Arc::clone(&self.write_lock).lock_owned().await;
        let directory = Arc::clone(self);
        let working = move || {
            let done = work(&directory);
            drop(turn);
            done
        };
        self.disk.io_thread_mode().run(working).await
    }

    pub(crate) fn disk_and_path(&self) -> (&dyn Disk, &Path) {
        (&*self.disk, &self.path)
    }

    /// Changes the data directory's identity file. The change becomes visible once it is durable.
    fn change_identity<T, E>(&self, change: impl FnOnce(&mut DataDirIdentityFile) -> Result<T, E>) -> Result<T, E> {
        let mut identity = self.identity.lock().clone();
        let changed = change(&mut identity)?;
        let mut current = self.identity.lock();
        self.node.store(node_id_or_zero(&identity), Ordering::Release);
        *current = identity;
        Ok(changed)
    }
}

fn node_id_or_zero(identity: &DataDirIdentityFile) -> u32 {
    identity.member().map_or(0, |member| member.node.0)
}

/// Ignores a transient error, which has changed nothing on disk.
fn ignore_transient_error(error: io::Error) -> io::Result<()> {
    if is_disk_full_or_out_of_fds(&error) { Ok(()) } else { Err(error) }
}
