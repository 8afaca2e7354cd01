//! Who a data directory is: one small file, `identity`, which says what the log cannot.
//!
//! ```text
//! directory u128 | boots | lease ms u32 | 0           no cluster yet
//!                                       | 1 | claim   cluster, node id, and the list of nodes it
//!                                                     came with
//! in version 3:                         release major u16 | minor u16
//! ```
//!
//! (in a [`super::record`], boots as in [`crate::transport::boots`], claim as in
//! [`crate::transport::bootstrap`])
//!
//! # Invariants
//!
//! 1. The directory id never changes: it is the node's incarnation (invariant 8 of the design).
//! 2. A start's (boot, nonce) is durable before anything is answered or written under it.
//! 3. A claim is durable before it is confirmed, and there is at most one.
//! 4. The lease is no shorter than any that a leader may still hold from this node: a start that
//!    supports leaders for less keeps the older figure until that time is over.
//! 5. The file appears last in a new directory: where it is, there is a log.
//! 6. Before the directory holds anything that the first release cannot read, the file is of version 3 and
//!    says which release can: every build looks at that before it changes anything.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rand::{Rng, RngExt};
use steadfast_codec::types::{Boot, ClusterId, DirectoryId, NodeId, Release};
use steadfast_codec::{DecodeError, Encode, Format, MILLIS32, Source};

use super::record::{Record, RecordError};
use crate::node::own_release;
use crate::sys::disk::{Disk, is_passing};
use crate::transport::boots::Boots;
use crate::transport::bootstrap::Claim;
use crate::transport::hello::Member;

const RECORD: Record = Record { name: "identity", magic: *b"stdf-idn", version: 3 };
/// The version of a directory that the first release can read.
const FIRST_VERSION: u16 = 2;
const ADVICE: &str =
    "do not repair it: start a new node on an empty directory and replace this one";

/// What a data directory turned out to be.
#[derive(Debug)]
pub enum Opened {
    /// It is new: call [`Identity::first`], then [`Identity::publish`] once the log exists.
    First,
    /// It has one: call [`Identity::start`] before anything else.
    Again(Box<Identity>),
}

/// The identity of a data directory.
#[derive(Clone, Debug)]
pub struct Identity {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    known: Known,
}

/// What the file says.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    directory: DirectoryId,
    boots: Boots,
    lease: Duration,
    claim: Option<Claim>,
    /// The first release that can read all of the directory.
    needs: Release,
}

/// What became of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimed {
    /// It was taken, and is durable.
    Now,
    /// The same was taken before.
    Before,
}

/// Why a claim was not taken, or not released.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// The node is another's.
    #[error(
        "this node is already {node} of cluster {cluster}; to use it elsewhere, stop it and start \
         it on an empty directory"
    )]
    Taken {
        /// Which node it is.
        node: NodeId,
        /// In which cluster.
        cluster: ClusterId,
    },
    /// The disk has no room for it now. Nothing was changed.
    #[error(
        "the identity cannot be written now: {0}; nothing was changed; free disk space and try \
         again"
    )]
    NoRoom(io::Error),
    /// The disk failed. Either may be on it, so the node must stop.
    #[error("the identity could not be written: {0}; check the disk and start the node again")]
    Io(io::Error),
}

impl From<io::Error> for ClaimError {
    fn from(error: io::Error) -> Self {
        if is_passing(&error) { Self::NoRoom(error) } else { Self::Io(error) }
    }
}

/// Reads the identity of the directory at `path`.
pub fn open(disk: Arc<dyn Disk>, path: PathBuf) -> Result<Opened, RecordError> {
    let read = RECORD.read_since(FIRST_VERSION, &*disk, &path, ADVICE)?;
    let Some((version, body)) = read else { return Ok(Opened::First) };
    let (file, build) = (path.join(RECORD.name), own_release());
    match Known::decode(version, body) {
        Ok(Known { needs: needed, .. }) if build < needed => {
            Err(RecordError::Release { path: file, needed, build })
        }
        Ok(known) => Ok(Opened::Again(Box::new(Identity { disk, path, known }))),
        Err(malformed) => Err(RecordError::Damaged { path: file, malformed, advice: ADVICE }),
    }
}

impl Identity {
    /// Generates the identity of a new directory that grants leases of `lease`, in memory.
    pub fn first(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        lease: Duration,
        random: &mut impl Rng,
    ) -> Self {
        let directory = DirectoryId(random.random());
        let boots = Boots::first(directory, random.random());
        let known = Known { directory, boots, lease, claim: None, needs: Release::FIRST };
        Self { disk, path, known }
    }

    /// Makes a new identity durable: the last step of a directory's creation.
    pub fn publish(&self) -> io::Result<()> {
        self.write(&self.known)
    }

    /// Records a start that grants leases of `lease`. Nothing may be written under its boot before.
    pub fn start(&mut self, lease: Duration, random: &mut impl Rng) -> io::Result<()> {
        let mut known = self.known.clone();
        known.boots.add(random.random());
        known.lease = known.lease.max(lease);
        self.replace(known)
    }

    /// Returns the longest lease that this or an earlier start may have granted.
    pub fn lease(&self) -> Duration {
        self.known.lease
    }

    /// Lowers the recorded lease. Call it once [`Identity::lease`] has passed since this start.
    pub fn forget_longer_leases(&mut self, lease: Duration) -> io::Result<()> {
        if self.known.lease <= lease {
            return Ok(());
        }
        self.replace(Known { lease, ..self.known.clone() })
    }

    /// Takes the claim, durably, if the node is free. Idempotent.
    pub fn claim(&mut self, claim: &Claim) -> Result<Claimed, ClaimError> {
        match &self.known.claim {
            Some(held) if held == claim || held.is_joined_by(claim) => Ok(Claimed::Before),
            Some(held) => Err(taken(held)),
            None => {
                // The cluster may use all of this release by now.
                let (claim, needs) = (Some(claim.clone()), own_release());
                self.replace(Known { claim, needs, ..self.known.clone() })?;
                Ok(Claimed::Now)
            }
        }
    }

    /// Forgets a claim of `cluster`, durably. The caller makes sure that no Raft state exists.
    pub fn release(&mut self, cluster: ClusterId) -> Result<(), ClaimError> {
        match &self.known.claim {
            None => Ok(()),
            Some(held) if held.cluster != cluster => Err(taken(held)),
            Some(_) => {
                let known = Known { claim: None, ..self.known.clone() };
                Ok(self.replace(known)?)
            }
        }
    }

    /// Notes, durably, that no release before `needed` can read what the directory will hold.
    pub fn need(&mut self, needed: Release) -> io::Result<()> {
        if needed <= self.known.needs {
            return Ok(());
        }
        self.replace(Known { needs: needed, ..self.known.clone() })
    }

    /// Returns the directory's id.
    pub fn directory(&self) -> DirectoryId {
        self.known.directory
    }

    /// Returns the number of this start.
    pub fn boot(&self) -> Boot {
        self.known.boots.last().boot
    }

    /// Returns the starts of this directory.
    pub fn boots(&self) -> &Boots {
        &self.known.boots
    }

    /// Returns the claim that was taken, if there was one.
    pub fn claimed(&self) -> Option<&Claim> {
        self.known.claim.as_ref()
    }

    /// Returns the node's place in a cluster, if it has one.
    pub fn member(&self) -> Option<Member> {
        let claim = self.known.claim.as_ref()?;
        Some(Member { cluster: claim.cluster, node: claim.node })
    }

    fn replace(&mut self, known: Known) -> io::Result<()> {
        self.write(&known)?;
        self.known = known;
        Ok(())
    }

    fn write(&self, known: &Known) -> io::Result<()> {
        let record = Record { version: known.version(), ..RECORD };
        record.replace(&*self.disk, &self.path, &known.encode())
    }
}

fn taken(held: &Claim) -> ClaimError {
    ClaimError::Taken { node: held.node, cluster: held.cluster }
}

impl Known {
    fn version(&self) -> u16 {
        if self.needs == Release::FIRST { FIRST_VERSION } else { RECORD.version }
    }

    fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        (self.directory, &self.boots).put(&mut body);
        MILLIS32.put(&self.lease, &mut body);
        self.claim.put(&mut body);
        if FIRST_VERSION < self.version() {
            self.needs.put(&mut body);
        }
        body.freeze()
    }

    fn decode(version: u16, mut body: Bytes) -> Result<Self, DecodeError> {
        let (directory, boots) = body.read()?;
        let (lease, claim) = (MILLIS32.get(&mut body)?, body.read()?);
        let needs = if version == FIRST_VERSION { Release::FIRST } else { body.read()? };
        body.end()?;
        Ok(Self { directory, boots, lease, claim, needs })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::sys::disk::SimDisk;
    use crate::sys::net::Address;
    use crate::transport::boots::{Found, Start};

    const DIRECTORY: &str = "/data";
    const LEASE: Duration = Duration::from_millis(600);

    fn directory() -> PathBuf {
        PathBuf::from(DIRECTORY)
    }

    fn disk(seed: u64) -> Arc<SimDisk> {
        let disk = SimDisk::new(seed);
        disk.create_dir_all(Path::new(DIRECTORY)).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        Arc::new(disk)
    }

    fn first(disk: &Arc<SimDisk>, seed: u64) -> Identity {
        assert!(matches!(open_at(disk), Ok(Opened::First)));
        let random = &mut StdRng::seed_from_u64(seed);
        let identity = Identity::first(Arc::<SimDisk>::clone(disk), directory(), LEASE, random);
        identity.publish().unwrap();
        identity
    }

    fn open_at(disk: &Arc<SimDisk>) -> Result<Opened, RecordError> {
        open(Arc::<SimDisk>::clone(disk), directory())
    }

    #[track_caller]
    fn again(disk: &Arc<SimDisk>) -> Identity {
        match open_at(disk).unwrap() {
            Opened::First => panic!("there is an identity"),
            Opened::Again(identity) => *identity,
        }
    }

    fn claim(cluster: u128, node: u32) -> Claim {
        let nodes = vec![(NodeId(1), Address("a:1".into())), (NodeId(2), Address("b:1".into()))];
        Claim { cluster: ClusterId(cluster), node: NodeId(node), nodes, shards: 6, replicas: 3 }
    }

    #[test]
    fn each_start_adds_a_boot_with_a_nonce_of_its_own() {
        let disk = disk(1);
        let identity = first(&disk, 1);
        assert_eq!(identity.boot(), Boot(1));
        let start = identity.boots().last();
        let mut identity = again(&disk);
        identity.start(LEASE, &mut StdRng::seed_from_u64(2)).unwrap();
        assert_eq!(identity.boot(), Boot(2));
        disk.power_cut();
        let identity = again(&disk);
        assert_eq!(identity.boot(), Boot(2));
        assert_eq!(identity.boots().find(start), Found::Same);
        assert_eq!(
            identity.boots().find(Start { nonce: 0, ..identity.boots().last() }),
            Found::Other
        );
    }

    #[test]
    fn the_longest_lease_is_kept_until_it_is_over() {
        let disk = disk(7);
        first(&disk, 1);
        let start = |lease| {
            let mut identity = again(&disk);
            identity.start(lease, &mut StdRng::seed_from_u64(2)).unwrap();
            disk.power_cut();
            identity
        };
        assert_eq!(start(LEASE / 2).lease(), LEASE);
        assert_eq!(start(LEASE / 3).lease(), LEASE, "the first may not be over yet");
        start(LEASE / 3).forget_longer_leases(LEASE / 3).unwrap();
        assert_eq!(start(LEASE / 3).lease(), LEASE / 3);
        assert_eq!(start(LEASE * 2).lease(), LEASE * 2);
    }

    #[test]
    fn one_claim_is_taken_and_kept() {
        let disk = disk(2);
        let mut identity = first(&disk, 1);
        assert_eq!(identity.member(), None);
        assert_eq!(identity.claim(&claim(7, 2)).unwrap(), Claimed::Now);
        disk.power_cut();
        let mut identity = again(&disk);
        assert_eq!(identity.claim(&claim(7, 2)).unwrap(), Claimed::Before);
        for other in [claim(8, 2), claim(7, 1), Claim { nodes: Vec::new(), ..claim(7, 2) }] {
            let error = identity.claim(&other).unwrap_err();
            assert!(matches!(error, ClaimError::Taken { .. }), "{error}");
        }
        let member = Member { cluster: ClusterId(7), node: NodeId(2) };
        assert_eq!(identity.member(), Some(member));
        assert_eq!(identity.claimed(), Some(&claim(7, 2)));
    }

    #[test]
    fn a_node_that_joins_may_be_told_other_peers_each_time() {
        let disk = disk(1);
        let mut identity = first(&disk, 1);
        let joins = Claim { shards: 0, replicas: 0, ..claim(7, 4) };
        let later = Claim { nodes: joins.nodes[..1].to_vec(), ..joins.clone() };
        assert_eq!(identity.claim(&joins).unwrap(), Claimed::Now);
        assert_eq!(identity.claim(&later).unwrap(), Claimed::Before);
        assert!(identity.claim(&Claim { node: NodeId(5), ..joins }).is_err());
        assert!(identity.claim(&claim(7, 4)).is_err(), "nobody is founded with it");
    }

    #[test]
    fn a_claim_is_released_by_its_own_cluster_alone() {
        let disk = disk(3);
        let mut identity = first(&disk, 1);
        identity.release(ClusterId(7)).unwrap();
        identity.claim(&claim(7, 2)).unwrap();
        assert!(matches!(identity.release(ClusterId(8)), Err(ClaimError::Taken { .. })));
        assert!(identity.member().is_some());
        identity.release(ClusterId(7)).unwrap();
        disk.power_cut();
        let mut identity = again(&disk);
        assert_eq!(identity.member(), None);
        assert_eq!(identity.claim(&claim(8, 1)).unwrap(), Claimed::Now);
    }

    #[test]
    fn a_crash_leaves_the_old_or_the_new() {
        for seed in 0..200 {
            let disk = disk(seed);
            let before = first(&disk, 1);
            let mut identity = again(&disk);
            disk.die_after(1 + seed % 8);
            let done = identity.claim(&claim(7, 2)).is_ok();
            disk.power_cut();
            let after = again(&disk);
            assert_eq!(after.directory(), before.directory(), "seed {seed}");
            assert!(!done || after.claimed().is_some(), "seed {seed}");
            // Whatever was left half way is no obstacle.
            after.publish().unwrap();
        }
    }

    #[test]
    fn nothing_is_believed_that_was_not_written() {
        let disk = disk(4);
        let mut identity = first(&disk, 1);
        disk.fail_next_sync();
        assert!(matches!(identity.claim(&claim(7, 2)), Err(ClaimError::Io(_))));
        assert_eq!(identity.member(), None);
    }

    #[test]
    fn the_file_has_these_bytes() {
        let disk = disk(5);
        let known = Known {
            directory: DirectoryId(1),
            boots: Boots::first(DirectoryId(1), 0xaa),
            lease: LEASE,
            claim: Some(Claim { nodes: vec![(NodeId(2), Address("b:1".into()))], ..claim(7, 2) }),
            needs: Release::FIRST,
        };
        let mut identity = first(&disk, 1);
        identity.replace(known.clone()).unwrap();
        let expected = [
            "737464662d69646e",                 // magic
            "0002",                             // version
            "0000005e",                         // length
            "00000000000000000000000000000001", // directory
            "00000000000000000000000000000001", // hash before the first start kept
            "0000000000000001",                 // its boot
            "0001",                             // how many
            "00000000000000aa",                 // its nonce
            "00000258",                         // lease
            "01",                               // claimed
            "00000000000000000000000000000007", // cluster
            "00000002",                         // node
            "0001",                             // nodes
            "000000020003623a31",
            "00000006", // shards
            "00000003", // replicas of each
            "64d9970b", // crc
        ];
        assert_eq!(bytes(&disk), expected.concat());
        assert_eq!(again(&disk).known, known);
        identity.need(Release::V0_2).unwrap();
        let mut later = expected;
        (later[1], later[2]) = ("0003", "00000062");
        (*later.last_mut().unwrap()) = "00000002"; // the release that reads all
        assert!(bytes(&disk).starts_with(&later.concat()), "{}", bytes(&disk));
        assert_eq!(again(&disk).known, Known { needs: Release::V0_2, ..known });
    }

    /// Returns the bytes of the file.
    fn bytes(disk: &SimDisk) -> String {
        let file = disk.open(&directory().join("identity")).unwrap();
        let mut bytes = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
        file.read_at(&mut bytes, 0).unwrap();
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn a_directory_that_a_later_release_has_used_is_refused() {
        let disk = disk(9);
        let mut identity = first(&disk, 1);
        assert_eq!(identity.known.version(), FIRST_VERSION, "the first release can still read it");
        identity.claim(&claim(7, 2)).unwrap();
        assert_eq!(again(&disk).known.needs, own_release());
        identity.need(Release::FIRST).unwrap();
        assert_eq!(again(&disk).known.needs, own_release(), "what is there stays");
        let next = Release { major: u16::MAX, minor: 1 };
        identity.need(next).unwrap();
        let error = open_at(&disk).unwrap_err();
        assert!(
            matches!(error, RecordError::Release { needed, .. } if needed == next),
            "{error:?}"
        );
        let text = error.to_string();
        assert!(text.contains("nothing was changed; upgrade to release 65535.1"), "{text}");
    }

    #[test]
    fn a_damaged_file_is_refused_and_says_what_to_do() {
        let pristine = disk(6);
        first(&pristine, 1);
        let path = directory().join("identity");
        let len = pristine.open(&path).unwrap().len_bytes().unwrap();
        for offset in 0..len {
            let disk = disk(6);
            first(&disk, 1);
            disk.flip_bit(&path, offset).unwrap();
            let error = open_at(&disk).unwrap_err();
            assert!(matches!(error, RecordError::Damaged { .. }), "{offset}: {error}");
            assert!(error.to_string().contains("replace this one"), "{error}");
        }
        for shorter in 0..len {
            let disk = disk(6);
            first(&disk, 1);
            disk.truncate(&path, shorter).unwrap();
            assert!(matches!(open_at(&disk), Err(RecordError::Damaged { .. })), "{shorter}");
        }
    }

    #[test]
    fn a_file_of_another_build_is_not_called_damaged() {
        for (version, words) in [(1, "an earlier build"), (RECORD.version + 1, "a later build")] {
            let disk = disk(8);
            let identity = first(&disk, 1);
            let record = Record { version, ..RECORD };
            record.replace(&*disk, &directory(), &identity.known.encode()).unwrap();
            let error = open_at(&disk).unwrap_err();
            assert!(
                matches!(error, RecordError::Older { .. } | RecordError::Newer { .. }),
                "{version}: {error:?}"
            );
            let text = error.to_string();
            assert!(text.contains(words) && text.contains("nothing was changed; "), "{text}");
            assert!(!text.contains("damaged"), "{text}");
        }
    }
}
