//! What this node remembers of its peers, so that none votes after losing data (decision 18): the directory
//! id, the last (boot, nonce) pair, and the highest durable log sequence. Each detects another
//! loss:
//!
//! | what happened                        | what shows it                                       |
//! |--------------------------------------|-----------------------------------------------------|
//! | the directory was emptied            | another directory id                                |
//! | an older copy of it was restored     | its list of starts ends before the pair             |
//! | a copy of it was started elsewhere   | its list has another nonce for the pair's boot      |
//! | its log was deleted, or lost its end | its start found less than the sequence              |
//!
//! The sequence is compared only for a *new* start: within one, reports may overtake each other.
//!
//! Best effort: what nobody remembered yet is not detected. The file `memory`, in a
//! [`super::atomic_file`]: `count u16 | (node u32 | directory u128 | boot u64 | nonce u64 | sequence
//! u64) ...`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use steadfast_codec::types::{BootNumber, DirectoryId, NodeId, WalSequence};
use steadfast_codec::{Decode, DecodeError, Encode, layout};
use steadfast_io::transport::boots::{BootChainLookupResult, BootId};
use steadfast_io::transport::exchange::PeerStatusMessage;
use steadfast_io::transport::hello::HandshakeInfo;
use steadfast_io::transport::refusal::{ConnectionRefusal, ConnectionRefusalCode};
use steadfast_sys::disk::Disk;
use steadfast_sys::mutant::Mutant;

use super::atomic_file::{AtomicFileError, AtomicFileFormat};

const PEERS_FILE: AtomicFileFormat = AtomicFileFormat { name: "memory", magic: *b"stdf-mem", version: 1 };
const DAMAGE_ADVICE: &str = "move it away to start without the saved peer state, but only while all \
     peers are up and healthy";

/// The sequence number recorded for a peer's log that has lost entries: higher than any real one.
const LOST_DATA_SEQUENCE: WalSequence = WalSequence(u64::MAX);

#[derive(Debug, Default)]
pub(crate) struct PersistedPeerBoots {
    peers: BTreeMap<NodeId, PeerRecord>,
    /// Whether something changed since the last [`PersistedPeerBoots::take_unsaved`].
    changed: bool,
}

/// What a node remembers of a peer, to notice if the peer's data directory was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PeerRecord {
    directory: DirectoryId,
    start: BootId,
    /// The highest durable log sequence that the peer has reported. Never decreases.
    synced: WalSequence,
}

impl PersistedPeerBoots {
    /// Reads what this node remembers of its peers from `directory`. The result is empty if nothing was saved.
    pub(crate) fn open(disk: &dyn Disk, directory: &Path) -> Result<Self, AtomicFileError> {
        let Some(body) = PEERS_FILE.read(disk, directory, DAMAGE_ADVICE)? else { return Ok(Self::default()) };
        let peers = decode_peers(body).map_err(|malformed| {
            let path = directory.join(PEERS_FILE.name);
            AtomicFileError::Damaged { path, malformed, advice: DAMAGE_ADVICE }
        })?;
        Ok(Self { peers, changed: false })
    }

    pub(crate) fn check_handshake(&self, presented: &HandshakeInfo) -> Result<(), ConnectionRefusal> {
        let Some(member) = presented.member else { return Ok(()) };
        let Some(remembered) = self.peers.get(&member.node) else { return Ok(()) };
        remembered.check_handshake(member.node, presented)
    }

    /// Remembers a peer's directory, boot and log sequence. Call it once the handshake has passed `check_handshake`.
    pub(crate) fn record_handshake(&mut self, presented: &HandshakeInfo) {
        let Some(member) = presented.member else { return };
        let (directory, start) = (presented.directory, presented.current_boot());
        self.update_entry(member.node, PeerRecord { directory, start, synced: presented.synced });
    }

    /// Checks a peer's status against what is remembered of the peer, and records it. Fails if the peer must stop.
    pub(crate) fn verify_and_record_peer_status(
        &mut self,
        node: NodeId,
        exchange: &PeerStatusMessage,
    ) -> Result<(), ConnectionRefusal> {
        let Some(remembered) = self.peers.get(&node).copied() else {
            let text = format!("{node} sent its status without a handshake");
            return Err(ConnectionRefusal::new(ConnectionRefusalCode::Stranger, text));
        };
        if exchange.boot != remembered.start {
            return Err(old_boot_refusal(node, exchange.boot.boot, remembered.start.boot));
        }
        if remembered.synced == LOST_DATA_SEQUENCE {
            return Err(lost_log_refusal(node, exchange.synced, LOST_DATA_SEQUENCE));
        }
        self.update_entry(node, PeerRecord { synced: exchange.synced, ..remembered });
        Ok(())
    }

    /// Remembers that a peer has lost entries that it had acknowledged: whatever its log holds, it had more.
    pub(crate) fn mark_lost_data(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node).filter(|_| !Mutant::WipedNodeReturns.is_enabled()) {
            self.changed |= peer.synced != LOST_DATA_SEQUENCE;
            peer.synced = LOST_DATA_SEQUENCE;
        }
    }

    pub(crate) fn forget_departed(&mut self, has_left: impl Fn(NodeId) -> bool) {
        let before = self.peers.len();
        self.peers.retain(|node, _| !has_left(*node));
        self.changed |= self.peers.len() != before;
    }

    /// Returns the encoded peer history, if it changed since the last call. Give it to [`write_peers_file`] at least
    /// every second; if that fails other than for a full disk, the node must stop.
    pub(crate) fn take_unsaved(&mut self) -> Option<Bytes> {
        std::mem::take(&mut self.changed).then(|| encode_peers(&self.peers))
    }

    /// Forgets all nodes, after an abandoned bootstrap.
    pub(crate) fn forget_all(&mut self) {
        self.changed |= !self.peers.is_empty();
        self.peers.clear();
    }

    /// Has the next `take_unsaved` return the peer history again. Call it when saving failed.
    pub(crate) fn mark_unsaved(&mut self) {
        self.changed = true;
    }

    fn update_entry(&mut self, node: NodeId, mut new: PeerRecord) {
        if let Some(old) = self.peers.get(&node) {
            new.synced = new.synced.max(old.synced);
            if *old == new {
                return;
            }
        }
        self.peers.insert(node, new);
        self.changed = true;
    }
}

/// Saves what [`PersistedPeerBoots::take_unsaved`] returned, durably.
pub(crate) fn write_peers_file(disk: &dyn Disk, directory: &Path, unsaved: &[u8]) -> io::Result<()> {
    PEERS_FILE.replace(disk, directory, unsaved)
}

impl PeerRecord {
    fn check_handshake(&self, node: NodeId, presented: &HandshakeInfo) -> Result<(), ConnectionRefusal> {
        if Mutant::WipedNodeReturns.is_enabled() {
            return Ok(());
        }
        if presented.directory != self.directory {
            return Err(wrong_directory_refusal(node, presented.directory, self.directory));
        }
        let (boot, remembered) = (presented.current_boot().boot, self.start.boot);
        match presented.boots.find_boot(self.start) {
            BootChainLookupResult::Same | BootChainLookupResult::Forgotten => {}
            BootChainLookupResult::Later => return Err(old_boot_refusal(node, boot, remembered)),
            BootChainLookupResult::OtherNonce => return Err(copied_directory_refusal(node, remembered)),
        }
        if self.synced == LOST_DATA_SEQUENCE || (remembered < boot && presented.recovered < self.synced) {
            return Err(lost_log_refusal(node, presented.recovered, self.synced));
        }
        Ok(())
    }
}

fn wrong_directory_refusal(node: NodeId, presented: DirectoryId, remembered: DirectoryId) -> ConnectionRefusal {
    let text = format!(
        "{node} is known with directory {remembered}, not {presented}: a node that lost its \
         directory must not vote under its old id; replace it with a new node"
    );
    ConnectionRefusal::new(ConnectionRefusalCode::OtherDirectory, text)
}

fn old_boot_refusal(node: NodeId, presented: BootNumber, remembered: BootNumber) -> ConnectionRefusal {
    let text = format!(
        "{node} reports boot {presented}, but boot {remembered} of its directory was already seen: \
         this is an older process, or an older copy of the directory was restored; stop it, and \
         replace the node if the newer directory is gone"
    );
    ConnectionRefusal::new(ConnectionRefusalCode::OldBoot, text)
}

fn copied_directory_refusal(node: NodeId, boot: BootNumber) -> ConnectionRefusal {
    let text = format!(
        "two directories claim boot {boot} of {node}: one is a copy of the other; stop and delete \
         the copy"
    );
    ConnectionRefusal::new(ConnectionRefusalCode::CopiedDirectory, text)
}

fn lost_log_refusal(node: NodeId, recovered: WalSequence, remembered: WalSequence) -> ConnectionRefusal {
    let reach = match remembered {
        LOST_DATA_SEQUENCE => "lacks an entry that it had acknowledged".to_owned(),
        _ => format!("ends at {recovered} and was durable up to {remembered}"),
    };
    let text = format!("the log of {node} {reach}: it has lost acknowledged data; replace the node with a new one");
    ConnectionRefusal::new(ConnectionRefusalCode::LostLog, text)
}

layout!(struct PeerRecord { directory, start, synced });

fn encode_peers(peers: &BTreeMap<NodeId, PeerRecord>) -> Bytes {
    peers.to_bytes()
}

fn decode_peers(body: Bytes) -> Result<BTreeMap<NodeId, PeerRecord>, DecodeError> {
    BTreeMap::from_bytes(body)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use steadfast_codec::types::ClusterId;
    use steadfast_io::transport::boots::BootChain;
    use steadfast_io::transport::hello::MemberId;
    use steadfast_sim::disk::SimDisk;
    use steadfast_sys::net::PeerAddress;

    use super::*;

    const NODE: NodeId = NodeId(2);

    fn peer_handshake(directory: u128, nonces: &[u64], recovered: u64, synced: u64) -> HandshakeInfo {
        let directory = DirectoryId(directory);
        let mut boots = BootChain::with_first_boot(directory, nonces[0]);
        nonces[1..].iter().for_each(|nonce| boots.add_boot(*nonce));
        HandshakeInfo {
            member: Some(MemberId { cluster: ClusterId(1), node: NODE }),
            directory,
            boots,
            recovered: WalSequence(recovered),
            synced: WalSequence(synced),
            lease: Duration::from_millis(600),
            peer: PeerAddress("b:1".into()),
            http: String::new(),
            zone: String::new(),
            build: String::new(),
        }
    }

    /// A history of node 2 in its third start, whose log was durable up to 100.
    fn sample_history() -> PersistedPeerBoots {
        let mut memory = PersistedPeerBoots::default();
        memory.record_handshake(&peer_handshake(5, &[10, 11, 12], 40, 100));
        memory
    }

    #[track_caller]
    fn assert_handshake_result(presented: &HandshakeInfo, code: Option<ConnectionRefusalCode>) {
        let judged = sample_history().check_handshake(presented);
        assert_eq!(judged.as_ref().err().map(|refusal| refusal.code), code, "{judged:?}");
        assert!(judged.is_ok() || judged.unwrap_err().requires_node_stop());
    }

    #[test]
    fn peer_history_accepts_unknown_peers_and_unclustered_nodes() {
        assert_eq!(PersistedPeerBoots::default().check_handshake(&peer_handshake(5, &[10], 0, 0)), Ok(()));
        assert_handshake_result(&HandshakeInfo { member: None, ..peer_handshake(6, &[1], 0, 0) }, None);
    }

    #[test]
    fn restarted_peer_is_accepted() {
        assert_handshake_result(&peer_handshake(5, &[10, 11, 12, 13], 100, 101), None);
        assert_handshake_result(&peer_handshake(5, &[10, 11, 12, 13, 14], 250, 251), None);
    }

    #[test]
    fn peer_history_accepts_a_reconnect_with_an_older_wal_sequence() {
        assert_handshake_result(&peer_handshake(5, &[10, 11, 12], 40, 99), None);
    }

    #[test]
    fn peer_with_a_deleted_log_is_refused() {
        assert_handshake_result(&peer_handshake(5, &[10, 11, 12, 13], 0, 1), Some(ConnectionRefusalCode::LostLog));
        assert_handshake_result(&peer_handshake(5, &[10, 11, 12, 13], 99, 300), Some(ConnectionRefusalCode::LostLog));
    }

    #[test]
    fn peer_restored_from_a_backup_is_refused() {
        assert_handshake_result(&peer_handshake(5, &[10, 11], 40, 41), Some(ConnectionRefusalCode::OldBoot));
        // Started once more, it has as many starts, but not the same.
        assert_handshake_result(
            &peer_handshake(5, &[10, 11, 99], 40, 41),
            Some(ConnectionRefusalCode::CopiedDirectory),
        );
        assert_handshake_result(
            &peer_handshake(5, &[10, 11, 99, 98], 400, 401),
            Some(ConnectionRefusalCode::CopiedDirectory),
        );
    }

    #[test]
    fn peer_with_a_copied_directory_is_refused() {
        // Original and copy start after the copy was made: the second to present itself is refused.
        let mut memory = sample_history();
        memory.record_handshake(&peer_handshake(5, &[10, 11, 12, 20], 100, 101));
        let copy = peer_handshake(5, &[10, 11, 12, 30], 100, 101);
        assert_eq!(memory.check_handshake(&copy).unwrap_err().code, ConnectionRefusalCode::CopiedDirectory);
        let original = peer_handshake(5, &[10, 11, 12, 20], 100, 150);
        assert_eq!(memory.check_handshake(&original), Ok(()));
    }

    #[test]
    fn peer_with_an_older_boot_number_is_refused() {
        let mut memory = sample_history();
        memory.record_handshake(&peer_handshake(5, &[10, 11, 12, 13], 100, 101));
        let older = peer_handshake(5, &[10, 11, 12], 40, 100);
        assert_eq!(memory.check_handshake(&older).unwrap_err().code, ConnectionRefusalCode::OldBoot);
    }

    #[test]
    fn peer_with_an_emptied_directory_is_refused() {
        assert_handshake_result(
            &peer_handshake(6, &[10, 11, 12], 500, 500),
            Some(ConnectionRefusalCode::OtherDirectory),
        );
    }

    #[test]
    fn peer_history_only_raises_a_peers_synced_wal_sequence() {
        let mut memory = sample_history();
        let boot = peer_handshake(5, &[10, 11, 12], 40, 0).current_boot();
        let exchange = |synced| PeerStatusMessage { boot, synced: WalSequence(synced), ..PeerStatusMessage::default() };
        memory.verify_and_record_peer_status(NODE, &exchange(200)).unwrap();
        memory.verify_and_record_peer_status(NODE, &exchange(150)).unwrap();
        let restarted = |recovered| peer_handshake(5, &[10, 11, 12, 13], recovered, recovered);
        assert_eq!(memory.check_handshake(&restarted(199)).unwrap_err().code, ConnectionRefusalCode::LostLog);
        assert_eq!(memory.check_handshake(&restarted(200)), Ok(()));
        // A restart must not make it forget what earlier starts had promised.
        memory.record_handshake(&peer_handshake(5, &[10, 11, 12, 13], 200, 100));
        let restarted = peer_handshake(5, &[10, 11, 12, 13, 14], 199, 199);
        assert_eq!(memory.check_handshake(&restarted).unwrap_err().code, ConnectionRefusalCode::LostLog);
        assert_eq!(
            memory.verify_and_record_peer_status(NODE, &exchange(300)).unwrap_err().code,
            ConnectionRefusalCode::OldBoot
        );
        assert_eq!(
            memory.verify_and_record_peer_status(NodeId(9), &exchange(1)).unwrap_err().code,
            ConnectionRefusalCode::Stranger
        );
    }

    #[test]
    fn peer_that_lost_log_entries_is_refused_permanently() {
        let mut memory = sample_history();
        let boot = peer_handshake(5, &[10, 11, 12], 40, 0).current_boot();
        let exchange = PeerStatusMessage { boot, synced: WalSequence(900), ..PeerStatusMessage::default() };
        memory.verify_and_record_peer_status(NODE, &exchange).unwrap();
        memory.mark_lost_data(NODE);
        assert!(memory.take_unsaved().is_some(), "a restart of this node does not forgive it");
        assert_eq!(
            memory.verify_and_record_peer_status(NODE, &exchange).unwrap_err().code,
            ConnectionRefusalCode::LostLog
        );
        for boots in [&[10, 11, 12][..], &[10, 11, 12, 13]] {
            let presented = peer_handshake(5, boots, 1_000_000, 1_000_000);
            assert_eq!(memory.check_handshake(&presented).unwrap_err().code, ConnectionRefusalCode::LostLog);
        }
    }

    #[test]
    fn peer_history_survives_save_and_reopen() {
        let (disk, directory) = (SimDisk::new(1), Path::new("/data"));
        disk.create_dir_all(directory).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        let mut memory = PersistedPeerBoots::open(&disk, directory).unwrap();
        assert_eq!(memory.take_unsaved(), None);
        memory.record_handshake(&peer_handshake(5, &[10, 11, 12], 40, 100));
        write_peers_file(&disk, directory, &memory.take_unsaved().unwrap()).unwrap();
        // Nothing new is nothing to save.
        memory.record_handshake(&peer_handshake(5, &[10, 11, 12], 40, 90));
        assert_eq!(memory.take_unsaved(), None);
        disk.power_cut();
        let mut again = PersistedPeerBoots::open(&disk, directory).unwrap();
        assert_eq!(again.peers, memory.peers);
        assert_eq!(again.take_unsaved(), None);
        again.forget_departed(|node| node == NODE);
        write_peers_file(&disk, directory, &again.take_unsaved().unwrap()).unwrap();
        assert!(PersistedPeerBoots::open(&disk, directory).unwrap().peers.is_empty());
        disk.flip_bit(&directory.join("memory"), 14).unwrap();
        let error = PersistedPeerBoots::open(&disk, directory).unwrap_err();
        assert!(error.to_string().contains("move it away"), "{error}");
    }

    #[test]
    fn peers_file_matches_golden_bytes() {
        let hex: String = sample_history().take_unsaved().unwrap().iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = [
            "0001",
            "00000002",                         // node
            "00000000000000000000000000000005", // directory
            "0000000000000003",                 // boot
            "000000000000000c",                 // nonce
            "0000000000000064",                 // sequence
        ];
        assert_eq!(hex, expected.concat());
    }
}
