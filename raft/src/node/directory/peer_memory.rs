//! What this node remembers of its peers, so that none votes after losing data (D8): the directory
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
//! [`super::record`]: `count u16 | (node u32 | directory u128 | boot u64 | nonce u64 | sequence
//! u64) ...`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use steadfast_codec::types::{Boot, DirectoryId, NodeId, Sequence};
use steadfast_codec::{Decode, DecodeError, Encode, layout};

use super::record::{Record, RecordError};
use crate::mutant::Mutant;
use crate::sys::disk::Disk;
use crate::transport::boots::{Found, Start};
use crate::transport::exchange::Exchange;
use crate::transport::hello::PeerInfo;
use crate::transport::refusal::{Code, Refusal};

const RECORD: Record = Record { name: "memory", magic: *b"stdf-mem", version: 1 };
const ADVICE: &str = "move it away to start without the saved peer state, but only while all \
     peers are up and healthy";

/// The sequence recorded for a log that has lost entries: higher than any real one.
const CONDEMNED: Sequence = Sequence(u64::MAX);

/// What this node remembers of its peers.
#[derive(Debug, Default)]
pub struct PeerMemory {
    peers: BTreeMap<NodeId, PeerRecord>,
    /// Whether something changed since [`PeerMemory::unsaved`] last said so.
    changed: bool,
}

/// What is remembered of one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PeerRecord {
    directory: DirectoryId,
    start: Start,
    /// Never decreases.
    synced: Sequence,
}

impl PeerMemory {
    /// Reads what was saved in `directory`; nothing if nothing was.
    pub fn open(disk: &dyn Disk, directory: &Path) -> Result<Self, RecordError> {
        let Some(body) = RECORD.read(disk, directory, ADVICE)? else { return Ok(Self::default()) };
        let peers = decode(body).map_err(|malformed| {
            let path = directory.join(RECORD.name);
            RecordError::Damaged { path, malformed, advice: ADVICE }
        })?;
        Ok(Self { peers, changed: false })
    }

    /// Judges what a peer presents.
    pub fn judge(&self, presented: &PeerInfo) -> Result<(), Refusal> {
        let Some(member) = presented.member else { return Ok(()) };
        let Some(remembered) = self.peers.get(&member.node) else { return Ok(()) };
        remembered.judge(member.node, presented)
    }

    /// Remembers a peer that was judged and accepted.
    pub fn learn(&mut self, presented: &PeerInfo) {
        let Some(member) = presented.member else { return };
        let (directory, start) = (presented.directory, presented.start());
        self.remember(member.node, PeerRecord { directory, start, synced: presented.synced });
    }

    /// Takes a peer's part of an exchange: remembers it, or says why the peer must not go on.
    pub fn hear(&mut self, node: NodeId, exchange: &Exchange) -> Result<(), Refusal> {
        let Some(remembered) = self.peers.get(&node).copied() else {
            let text = format!("{node} sent its status without a handshake");
            return Err(Refusal::new(Code::Stranger, text));
        };
        if exchange.start != remembered.start {
            return Err(overtaken(node, exchange.start.boot, remembered.start.boot));
        }
        if remembered.synced == CONDEMNED {
            return Err(lost_log(node, exchange.synced, CONDEMNED));
        }
        self.remember(node, PeerRecord { synced: exchange.synced, ..remembered });
        Ok(())
    }

    /// Remembers that a peer has lost what it had answered for: whatever its log holds, it had more.
    pub fn condemn(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node).filter(|_| !Mutant::WipedNodeReturns.is_on())
        {
            self.changed |= peer.synced != CONDEMNED;
            peer.synced = CONDEMNED;
        }
    }

    /// Forgets nodes that have left the cluster.
    pub fn forget(&mut self, has_left: impl Fn(NodeId) -> bool) {
        let before = self.peers.len();
        self.peers.retain(|node, _| !has_left(*node));
        self.changed |= self.peers.len() != before;
    }

    /// Returns what must be saved, at least every second, if anything changed since the last
    /// call. Give it to [`save`]; if that fails other than for want of room, the node must stop.
    pub fn unsaved(&mut self) -> Option<Bytes> {
        std::mem::take(&mut self.changed).then(|| encode(&self.peers))
    }

    /// Forgets all nodes, after an abandoned bootstrap.
    pub fn forget_all(&mut self) {
        self.changed |= !self.peers.is_empty();
        self.peers.clear();
    }

    /// Has [`PeerMemory::unsaved`] give everything again, because saving it failed.
    pub fn keep_unsaved(&mut self) {
        self.changed = true;
    }

    fn remember(&mut self, node: NodeId, mut new: PeerRecord) {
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

/// Saves what [`PeerMemory::unsaved`] returned, durably.
pub fn save(disk: &dyn Disk, directory: &Path, unsaved: &[u8]) -> io::Result<()> {
    RECORD.replace(disk, directory, unsaved)
}

impl PeerRecord {
    fn judge(&self, node: NodeId, presented: &PeerInfo) -> Result<(), Refusal> {
        if Mutant::WipedNodeReturns.is_on() {
            return Ok(());
        }
        if presented.directory != self.directory {
            return Err(other_directory(node, presented.directory, self.directory));
        }
        let (boot, remembered) = (presented.start().boot, self.start.boot);
        match presented.boots.find(self.start) {
            Found::Same | Found::Forgotten => {}
            Found::Later => return Err(overtaken(node, boot, remembered)),
            Found::Other => return Err(copied(node, remembered)),
        }
        if self.synced == CONDEMNED || (remembered < boot && presented.recovered < self.synced) {
            return Err(lost_log(node, presented.recovered, self.synced));
        }
        Ok(())
    }
}

fn other_directory(node: NodeId, presented: DirectoryId, remembered: DirectoryId) -> Refusal {
    let text = format!(
        "{node} is known with directory {remembered}, not {presented}: a node that lost its \
         directory must not vote under its old id; replace it with a new node"
    );
    Refusal::new(Code::OtherDirectory, text)
}

fn overtaken(node: NodeId, presented: Boot, remembered: Boot) -> Refusal {
    let text = format!(
        "{node} reports boot {presented}, but boot {remembered} of its directory was already seen: \
         this is an older process, or an older copy of the directory was restored; stop it, and \
         replace the node if the newer directory is gone"
    );
    Refusal::new(Code::OldBoot, text)
}

fn copied(node: NodeId, boot: Boot) -> Refusal {
    let text = format!(
        "two directories claim boot {boot} of {node}: one is a copy of the other; stop and delete \
         the copy"
    );
    Refusal::new(Code::CopiedDirectory, text)
}

fn lost_log(node: NodeId, recovered: Sequence, remembered: Sequence) -> Refusal {
    let reach = match remembered {
        CONDEMNED => "lacks an entry that it had acknowledged".to_owned(),
        _ => format!("ends at {recovered} and was durable up to {remembered}"),
    };
    let text = format!(
        "the log of {node} {reach}: it has lost acknowledged data; replace the node with a new one"
    );
    Refusal::new(Code::LostLog, text)
}

layout!(struct PeerRecord { directory, start, synced });

fn encode(peers: &BTreeMap<NodeId, PeerRecord>) -> Bytes {
    peers.to_bytes()
}

fn decode(body: Bytes) -> Result<BTreeMap<NodeId, PeerRecord>, DecodeError> {
    BTreeMap::from_bytes(body)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use steadfast_codec::types::ClusterId;

    use super::*;
    use crate::sys::disk::SimDisk;
    use crate::sys::net::Address;
    use crate::transport::boots::Boots;
    use crate::transport::hello::Member;

    const NODE: NodeId = NodeId(2);

    fn presented(directory: u128, nonces: &[u64], recovered: u64, synced: u64) -> PeerInfo {
        let directory = DirectoryId(directory);
        let mut boots = Boots::first(directory, nonces[0]);
        nonces[1..].iter().for_each(|nonce| boots.add(*nonce));
        PeerInfo {
            member: Some(Member { cluster: ClusterId(1), node: NODE }),
            directory,
            boots,
            recovered: Sequence(recovered),
            synced: Sequence(synced),
            lease: Duration::from_millis(600),
            peer: Address("b:1".into()),
            http: String::new(),
            zone: String::new(),
            build: String::new(),
        }
    }

    /// A memory of node 2 in its third start, whose log was durable up to 100.
    fn memory() -> PeerMemory {
        let mut memory = PeerMemory::default();
        memory.learn(&presented(5, &[10, 11, 12], 40, 100));
        memory
    }

    #[track_caller]
    fn check(presented: &PeerInfo, code: Option<Code>) {
        let judged = memory().judge(presented);
        assert_eq!(judged.as_ref().err().map(|refusal| refusal.code), code, "{judged:?}");
        assert!(judged.is_ok() || judged.unwrap_err().stops());
    }

    #[test]
    fn strangers_and_nodes_without_a_cluster_pass() {
        assert_eq!(PeerMemory::default().judge(&presented(5, &[10], 0, 0)), Ok(()));
        check(&PeerInfo { member: None, ..presented(6, &[1], 0, 0) }, None);
    }

    #[test]
    fn a_plain_restart_passes() {
        check(&presented(5, &[10, 11, 12, 13], 100, 101), None);
        check(&presented(5, &[10, 11, 12, 13, 14], 250, 251), None);
    }

    #[test]
    fn a_reconnect_passes_even_when_its_sequence_was_overtaken() {
        check(&presented(5, &[10, 11, 12], 40, 99), None);
    }

    #[test]
    fn a_deleted_log_under_a_kept_identity_is_refused() {
        check(&presented(5, &[10, 11, 12, 13], 0, 1), Some(Code::LostLog));
        check(&presented(5, &[10, 11, 12, 13], 99, 300), Some(Code::LostLog));
    }

    #[test]
    fn a_restored_backup_is_refused() {
        check(&presented(5, &[10, 11], 40, 41), Some(Code::OldBoot));
        // Started once more, it has as many starts, but not the same.
        check(&presented(5, &[10, 11, 99], 40, 41), Some(Code::CopiedDirectory));
        check(&presented(5, &[10, 11, 99, 98], 400, 401), Some(Code::CopiedDirectory));
    }

    #[test]
    fn a_copied_directory_is_refused() {
        // Original and copy start after the copy was made: the second to present itself is refused.
        let mut memory = memory();
        memory.learn(&presented(5, &[10, 11, 12, 20], 100, 101));
        let copy = presented(5, &[10, 11, 12, 30], 100, 101);
        assert_eq!(memory.judge(&copy).unwrap_err().code, Code::CopiedDirectory);
        let original = presented(5, &[10, 11, 12, 20], 100, 150);
        assert_eq!(memory.judge(&original), Ok(()));
    }

    #[test]
    fn an_older_process_is_refused() {
        let mut memory = memory();
        memory.learn(&presented(5, &[10, 11, 12, 13], 100, 101));
        let older = presented(5, &[10, 11, 12], 40, 100);
        assert_eq!(memory.judge(&older).unwrap_err().code, Code::OldBoot);
    }

    #[test]
    fn an_emptied_directory_is_refused() {
        check(&presented(6, &[10, 11, 12], 500, 500), Some(Code::OtherDirectory));
    }

    #[test]
    fn exchanges_raise_the_sequence_and_never_lower_it() {
        let mut memory = memory();
        let start = presented(5, &[10, 11, 12], 40, 0).start();
        let exchange = |synced| Exchange { start, synced: Sequence(synced), ..Exchange::default() };
        memory.hear(NODE, &exchange(200)).unwrap();
        memory.hear(NODE, &exchange(150)).unwrap();
        let restarted = |recovered| presented(5, &[10, 11, 12, 13], recovered, recovered);
        assert_eq!(memory.judge(&restarted(199)).unwrap_err().code, Code::LostLog);
        assert_eq!(memory.judge(&restarted(200)), Ok(()));
        // A restart must not make it forget what earlier starts had promised.
        memory.learn(&presented(5, &[10, 11, 12, 13], 200, 100));
        let restarted = presented(5, &[10, 11, 12, 13, 14], 199, 199);
        assert_eq!(memory.judge(&restarted).unwrap_err().code, Code::LostLog);
        assert_eq!(memory.hear(NODE, &exchange(300)).unwrap_err().code, Code::OldBoot);
        assert_eq!(memory.hear(NodeId(9), &exchange(1)).unwrap_err().code, Code::Stranger);
    }

    #[test]
    fn peer_memory_refuses_a_log_that_lost_entries_for_ever() {
        let mut memory = memory();
        let start = presented(5, &[10, 11, 12], 40, 0).start();
        let exchange = Exchange { start, synced: Sequence(900), ..Exchange::default() };
        memory.hear(NODE, &exchange).unwrap();
        memory.condemn(NODE);
        assert!(memory.unsaved().is_some(), "a restart of this node does not forgive it");
        assert_eq!(memory.hear(NODE, &exchange).unwrap_err().code, Code::LostLog);
        for boots in [&[10, 11, 12][..], &[10, 11, 12, 13]] {
            let presented = presented(5, boots, 1_000_000, 1_000_000);
            assert_eq!(memory.judge(&presented).unwrap_err().code, Code::LostLog);
        }
    }

    #[test]
    fn what_is_saved_is_remembered() {
        let (disk, directory) = (SimDisk::new(1), Path::new("/data"));
        disk.create_dir_all(directory).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        let mut memory = PeerMemory::open(&disk, directory).unwrap();
        assert_eq!(memory.unsaved(), None);
        memory.learn(&presented(5, &[10, 11, 12], 40, 100));
        save(&disk, directory, &memory.unsaved().unwrap()).unwrap();
        // Nothing new is nothing to save.
        memory.learn(&presented(5, &[10, 11, 12], 40, 90));
        assert_eq!(memory.unsaved(), None);
        disk.power_cut();
        let mut again = PeerMemory::open(&disk, directory).unwrap();
        assert_eq!(again.peers, memory.peers);
        assert_eq!(again.unsaved(), None);
        again.forget(|node| node == NODE);
        save(&disk, directory, &again.unsaved().unwrap()).unwrap();
        assert!(PeerMemory::open(&disk, directory).unwrap().peers.is_empty());
        disk.flip_bit(&directory.join("memory"), 14).unwrap();
        let error = PeerMemory::open(&disk, directory).unwrap_err();
        assert!(error.to_string().contains("move it away"), "{error}");
    }

    #[test]
    fn the_file_has_these_bytes() {
        let hex: String =
            memory().unsaved().unwrap().iter().map(|byte| format!("{byte:02x}")).collect();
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
