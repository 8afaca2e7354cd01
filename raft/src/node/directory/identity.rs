//! Who a data directory is: one small file, `identity`, which says what the log cannot.
//!
//! ```text
//! directory u128 | boots | lease ms u32 | 0           no cluster yet
//!                                       | 1 | claim   cluster, node id, and the list of nodes it
//!                                                     came with
//! in version 3:                         release major u16 | minor u16
//! ```
//!
//! (in a [`super::atomic_file`], boots as in [`steadfast_io::transport::boots`], claim as in
//! [`steadfast_io::transport::bootstrap`])
//!
//! # Invariants
//!
//! 1. The directory id never changes: it is the node's incarnation (invariant 8 of the design).
//! 2. A start's (boot, nonce) is durable before anything is answered or written under it.
//! 3. A claim is durable before it is confirmed, and there is at most one.
//! 4. The lease is no shorter than any that a leader may still hold from this node: a start that
//!    supports leaders for less keeps the older figure until that time is over.
//! 5. The file appears last in a new directory: where it is, there is a log.
//! 6. Before a data shard holds anything that the first release cannot read, the file is of version 3 and
//!    says which release can: every build looks at that before it changes anything.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rand::{Rng, RngExt};
use steadfast_codec::types::{BootNumber, ClusterId, DirectoryId, NodeId, ReleaseVersion};
use steadfast_codec::{ByteSource, CustomFieldCodec, DecodeError, Encode, MILLIS32};
use steadfast_io::transport::boots::BootChain;
use steadfast_io::transport::bootstrap::BootstrapClaim;
use steadfast_io::transport::hello::MemberId;
use steadfast_sys::disk::{Disk, is_disk_full_or_out_of_fds};

use super::atomic_file::{AtomicFileError, AtomicFileFormat};

const IDENTITY_FILE: AtomicFileFormat = AtomicFileFormat { name: "identity", magic: *b"stdf-idn", version: 3 };
/// The version of the identity file in a data directory that the first release can read.
const FIRST_VERSION: u16 = 2;
const DAMAGE_ADVICE: &str =
    "do not repair it, and keep the directory: start a new node on another one, and replace this one";

/// Whether a data directory has an identity file yet.
#[derive(Debug)]
pub(crate) enum FoundIdentity {
    /// Call [`DataDirIdentityFile::generate`], then [`DataDirIdentityFile::persist_new`] once the log exists.
    New,
    /// Call [`DataDirIdentityFile::record_boot`] before anything else.
    Existing(Box<DataDirIdentityFile>),
}

#[derive(Clone, Debug)]
pub(crate) struct DataDirIdentityFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    contents: IdentityFileContents,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct IdentityFileContents {
    directory: DirectoryId,
    boots: BootChain,
    lease: Duration,
    claim: Option<BootstrapClaim>,
    /// The first release that can read all of the directory.
    required_release: ReleaseVersion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapClaimOutcome {
    /// The claim was taken, and is durable.
    New,
    AlreadyHeld,
}

/// Why a bootstrap's claim on this node was not taken, or not released.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapClaimError {
    #[error(
        "this node is already {node} of cluster {cluster}; to use it elsewhere, stop it and start \
         it on an empty directory"
    )]
    AlreadyClaimed { node: NodeId, cluster: ClusterId },
    /// Nothing was changed.
    #[error(
        "the identity cannot be written now: {0}; nothing was changed; free disk space and try \
         again"
    )]
    DiskFull(io::Error),
    /// The disk failed. It may hold the old identity or the new one, so the node must stop.
    #[error("the identity could not be written: {0}; check the disk and start the node again")]
    Io(io::Error),
}

impl From<io::Error> for BootstrapClaimError {
    fn from(error: io::Error) -> Self {
        if is_disk_full_or_out_of_fds(&error) { Self::DiskFull(error) } else { Self::Io(error) }
    }
}

pub(crate) fn read_identity(disk: Arc<dyn Disk>, path: PathBuf) -> Result<FoundIdentity, AtomicFileError> {
    let read = IDENTITY_FILE.read_versioned(FIRST_VERSION, &*disk, &path, DAMAGE_ADVICE)?;
    let Some((version, body)) = read else { return Ok(FoundIdentity::New) };
    let (file, build) = (path.join(IDENTITY_FILE.name), ReleaseVersion::LATEST);
    match IdentityFileContents::decode(version, body) {
        Ok(IdentityFileContents { required_release: needed, .. }) if build < needed => {
            Err(AtomicFileError::NewerRelease { path: file, needed, build })
        }
        Ok(contents) => Ok(FoundIdentity::Existing(Box::new(DataDirIdentityFile { disk, path, contents }))),
        Err(malformed) => Err(AtomicFileError::Damaged { path: file, malformed, advice: DAMAGE_ADVICE }),
    }
}

impl DataDirIdentityFile {
    /// Generates the identity of a new data directory, whose node grants leader leases of `lease`, in memory.
    pub(crate) fn generate(disk: Arc<dyn Disk>, path: PathBuf, lease: Duration, random: &mut impl Rng) -> Self {
        let directory = DirectoryId(random.random());
        let boots = BootChain::with_first_boot(directory, random.random());
        let contents =
            IdentityFileContents { directory, boots, lease, claim: None, required_release: ReleaseVersion::FIRST };
        Self { disk, path, contents }
    }

    /// Makes a new identity durable: the last step of a data directory's creation.
    pub(crate) fn persist_new(&self) -> io::Result<()> {
        self.write_file(&self.contents)
    }

    /// Records a start of the node that grants leader leases of `lease`. Nothing may be written under that start before
    /// it is recorded.
    pub(crate) fn record_boot(&mut self, lease: Duration, random: &mut impl Rng) -> io::Result<()> {
        let mut known = self.contents.clone();
        known.boots.add_boot(random.random());
        known.lease = known.lease.max(lease);
        self.persist_and_replace(known)
    }

    /// Returns the longest leader lease that this or an earlier start of the node may have granted.
    pub(crate) fn longest_lease(&self) -> Duration {
        self.contents.lease
    }

    /// Lowers the recorded duration of leader leases. Call it once [`DataDirIdentityFile::longest_lease`] has passed
    /// since this start.
    pub(crate) fn lower_recorded_lease_duration(&mut self, lease: Duration) -> io::Result<()> {
        if self.contents.lease <= lease {
            return Ok(());
        }
        self.persist_and_replace(IdentityFileContents { lease, ..self.contents.clone() })
    }

    /// Binds the node to the cluster that claims it, durably, if no other has claimed it. Idempotent.
    pub(crate) fn accept_claim(
        &mut self,
        claim: &BootstrapClaim,
    ) -> Result<BootstrapClaimOutcome, BootstrapClaimError> {
        match &self.contents.claim {
            Some(held) if held == claim || held.is_same_join(claim) => Ok(BootstrapClaimOutcome::AlreadyHeld),
            Some(held) => Err(already_claimed_error(held)),
            None => {
                // The cluster may use all of this release by now.
                let (claim, required_release) = (Some(claim.clone()), ReleaseVersion::LATEST);
                self.persist_and_replace(IdentityFileContents { claim, required_release, ..self.contents.clone() })?;
                Ok(BootstrapClaimOutcome::New)
            }
        }
    }

    /// Forgets that `cluster` has claimed this node, durably. The caller makes sure that no Raft state exists.
    pub(crate) fn release_claim(&mut self, cluster: ClusterId) -> Result<(), BootstrapClaimError> {
        match &self.contents.claim {
            None => Ok(()),
            Some(held) if held.cluster != cluster => Err(already_claimed_error(held)),
            Some(_) => {
                let known = IdentityFileContents { claim: None, ..self.contents.clone() };
                Ok(self.persist_and_replace(known)?)
            }
        }
    }

    /// Notes, durably, that no release before `needed` can read what the data directory will hold.
    pub(crate) fn persist_min_required_release(&mut self, needed: ReleaseVersion) -> io::Result<()> {
        if needed <= self.contents.required_release {
            return Ok(());
        }
        self.persist_and_replace(IdentityFileContents { required_release: needed, ..self.contents.clone() })
    }

    pub(crate) fn required_release(&self) -> ReleaseVersion {
        self.contents.required_release
    }

    pub(crate) fn directory_id(&self) -> DirectoryId {
        self.contents.directory
    }

    pub(crate) fn current_boot(&self) -> BootNumber {
        self.contents.boots.last_boot().boot
    }

    pub(crate) fn boots(&self) -> &BootChain {
        &self.contents.boots
    }

    pub(crate) fn current_claim(&self) -> Option<&BootstrapClaim> {
        self.contents.claim.as_ref()
    }

    /// Returns the ids of this node and its cluster, if a cluster has claimed the node.
    pub(crate) fn member(&self) -> Option<MemberId> {
        let claim = self.contents.claim.as_ref()?;
        Some(MemberId { cluster: claim.cluster, node: claim.node })
    }

    fn persist_and_replace(&mut self, known: IdentityFileContents) -> io::Result<()> {
        self.write_file(&known)?;
        self.contents = known;
        Ok(())
    }

    fn write_file(&self, known: &IdentityFileContents) -> io::Result<()> {
        let record = AtomicFileFormat { version: known.format_version(), ..IDENTITY_FILE };
        record.replace(&*self.disk, &self.path, &known.encode())
    }
}

fn already_claimed_error(held: &BootstrapClaim) -> BootstrapClaimError {
    BootstrapClaimError::AlreadyClaimed { node: held.node, cluster: held.cluster }
}

impl IdentityFileContents {
    fn format_version(&self) -> u16 {
        if self.required_release == ReleaseVersion::FIRST { FIRST_VERSION } else { IDENTITY_FILE.version }
    }

    fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        (self.directory, &self.boots).put(&mut body);
        MILLIS32.put(&self.lease, &mut body);
        self.claim.put(&mut body);
        if FIRST_VERSION < self.format_version() {
            self.required_release.put(&mut body);
        }
        body.freeze()
    }

    fn decode(version: u16, mut body: Bytes) -> Result<Self, DecodeError> {
        let (directory, boots) = body.read()?;
        let (lease, claim) = (MILLIS32.get(&mut body)?, body.read()?);
        let required_release = if version == FIRST_VERSION { ReleaseVersion::FIRST } else { body.read()? };
        body.expect_end()?;
        Ok(Self { directory, boots, lease, claim, required_release })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use steadfast_io::transport::boots::{BootChainLookupResult, BootId};
    use steadfast_sim::disk::SimDisk;
    use steadfast_sys::net::PeerAddress;

    use super::*;

    const DIRECTORY: &str = "/data";
    const LEASE: Duration = Duration::from_millis(600);

    fn test_dir() -> PathBuf {
        PathBuf::from(DIRECTORY)
    }

    fn sim_disk(seed: u64) -> Arc<SimDisk> {
        let disk = SimDisk::new(seed);
        disk.create_dir_all(Path::new(DIRECTORY)).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        Arc::new(disk)
    }

    fn create_identity(disk: &Arc<SimDisk>, seed: u64) -> DataDirIdentityFile {
        assert!(matches!(read_from_disk(disk), Ok(FoundIdentity::New)));
        let random = &mut StdRng::seed_from_u64(seed);
        let identity = DataDirIdentityFile::generate(Arc::<SimDisk>::clone(disk), test_dir(), LEASE, random);
        identity.persist_new().unwrap();
        identity
    }

    fn read_from_disk(disk: &Arc<SimDisk>) -> Result<FoundIdentity, AtomicFileError> {
        read_identity(Arc::<SimDisk>::clone(disk), test_dir())
    }

    #[track_caller]
    fn reopen_identity(disk: &Arc<SimDisk>) -> DataDirIdentityFile {
        match read_from_disk(disk).unwrap() {
            FoundIdentity::New => panic!("there is an identity"),
            FoundIdentity::Existing(identity) => *identity,
        }
    }

    fn test_claim(cluster: u128, node: u32) -> BootstrapClaim {
        let nodes = vec![(NodeId(1), PeerAddress("a:1".into())), (NodeId(2), PeerAddress("b:1".into()))];
        BootstrapClaim { cluster: ClusterId(cluster), node: NodeId(node), nodes, shards: 6, replicas: 3 }
    }

    #[test]
    fn each_start_adds_a_boot_with_a_nonce_of_its_own() {
        let disk = sim_disk(1);
        let identity = create_identity(&disk, 1);
        assert_eq!(identity.current_boot(), BootNumber(1));
        let start = identity.boots().last_boot();
        let mut identity = reopen_identity(&disk);
        identity.record_boot(LEASE, &mut StdRng::seed_from_u64(2)).unwrap();
        assert_eq!(identity.current_boot(), BootNumber(2));
        disk.power_cut();
        let identity = reopen_identity(&disk);
        assert_eq!(identity.current_boot(), BootNumber(2));
        assert_eq!(identity.boots().find_boot(start), BootChainLookupResult::Same);
        assert_eq!(
            identity.boots().find_boot(BootId { nonce: 0, ..identity.boots().last_boot() }),
            BootChainLookupResult::OtherNonce
        );
    }

    #[test]
    fn identity_file_keeps_the_longest_read_lease_until_it_expires() {
        let disk = sim_disk(7);
        create_identity(&disk, 1);
        let start = |lease| {
            let mut identity = reopen_identity(&disk);
            identity.record_boot(lease, &mut StdRng::seed_from_u64(2)).unwrap();
            disk.power_cut();
            identity
        };
        assert_eq!(start(LEASE / 2).longest_lease(), LEASE);
        assert_eq!(start(LEASE / 3).longest_lease(), LEASE, "the first may not be over yet");
        start(LEASE / 3).lower_recorded_lease_duration(LEASE / 3).unwrap();
        assert_eq!(start(LEASE / 3).longest_lease(), LEASE / 3);
        assert_eq!(start(LEASE * 2).longest_lease(), LEASE * 2);
    }

    #[test]
    fn node_accepts_only_one_bootstrap_claim_and_persists_it() {
        let disk = sim_disk(2);
        let mut identity = create_identity(&disk, 1);
        assert_eq!(identity.member(), None);
        assert_eq!(identity.accept_claim(&test_claim(7, 2)).unwrap(), BootstrapClaimOutcome::New);
        disk.power_cut();
        let mut identity = reopen_identity(&disk);
        assert_eq!(identity.accept_claim(&test_claim(7, 2)).unwrap(), BootstrapClaimOutcome::AlreadyHeld);
        for other in [test_claim(8, 2), test_claim(7, 1), BootstrapClaim { nodes: Vec::new(), ..test_claim(7, 2) }] {
            let error = identity.accept_claim(&other).unwrap_err();
            assert!(matches!(error, BootstrapClaimError::AlreadyClaimed { .. }), "{error}");
        }
        let member = MemberId { cluster: ClusterId(7), node: NodeId(2) };
        assert_eq!(identity.member(), Some(member));
        assert_eq!(identity.current_claim(), Some(&test_claim(7, 2)));
    }

    #[test]
    fn repeated_join_claim_may_list_different_peers() {
        let disk = sim_disk(1);
        let mut identity = create_identity(&disk, 1);
        let joins = BootstrapClaim { shards: 0, replicas: 0, ..test_claim(7, 4) };
        let later = BootstrapClaim { nodes: joins.nodes[..1].to_vec(), ..joins.clone() };
        assert_eq!(identity.accept_claim(&joins).unwrap(), BootstrapClaimOutcome::New);
        assert_eq!(identity.accept_claim(&later).unwrap(), BootstrapClaimOutcome::AlreadyHeld);
        assert!(identity.accept_claim(&BootstrapClaim { node: NodeId(5), ..joins }).is_err());
        assert!(identity.accept_claim(&test_claim(7, 4)).is_err(), "nobody is founded with it");
    }

    #[test]
    fn only_the_claiming_cluster_can_release_a_claim() {
        let disk = sim_disk(3);
        let mut identity = create_identity(&disk, 1);
        identity.release_claim(ClusterId(7)).unwrap();
        identity.accept_claim(&test_claim(7, 2)).unwrap();
        assert!(matches!(identity.release_claim(ClusterId(8)), Err(BootstrapClaimError::AlreadyClaimed { .. })));
        assert!(identity.member().is_some());
        identity.release_claim(ClusterId(7)).unwrap();
        disk.power_cut();
        let mut identity = reopen_identity(&disk);
        assert_eq!(identity.member(), None);
        assert_eq!(identity.accept_claim(&test_claim(8, 1)).unwrap(), BootstrapClaimOutcome::New);
    }

    #[test]
    fn crash_leaves_the_old_or_the_new_identity_file() {
        for seed in 0..200 {
            let disk = sim_disk(seed);
            let before = create_identity(&disk, 1);
            let mut identity = reopen_identity(&disk);
            disk.die_after(1 + seed % 8);
            let done = identity.accept_claim(&test_claim(7, 2)).is_ok();
            disk.power_cut();
            let after = reopen_identity(&disk);
            assert_eq!(after.directory_id(), before.directory_id(), "seed {seed}");
            assert!(!done || after.current_claim().is_some(), "seed {seed}");
            // Whatever was left half way is no obstacle.
            after.persist_new().unwrap();
        }
    }

    #[test]
    fn bootstrap_claim_is_not_held_if_its_fsync_fails() {
        let disk = sim_disk(4);
        let mut identity = create_identity(&disk, 1);
        disk.fail_next_sync();
        assert!(matches!(identity.accept_claim(&test_claim(7, 2)), Err(BootstrapClaimError::Io(_))));
        assert_eq!(identity.member(), None);
    }

    #[test]
    fn identity_file_matches_golden_bytes() {
        let disk = sim_disk(5);
        let known = IdentityFileContents {
            directory: DirectoryId(1),
            boots: BootChain::with_first_boot(DirectoryId(1), 0xaa),
            lease: LEASE,
            claim: Some(BootstrapClaim { nodes: vec![(NodeId(2), PeerAddress("b:1".into()))], ..test_claim(7, 2) }),
            required_release: ReleaseVersion::FIRST,
        };
        let mut identity = create_identity(&disk, 1);
        identity.persist_and_replace(known.clone()).unwrap();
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
        assert_eq!(file_bytes_hex(&disk), expected.concat());
        assert_eq!(reopen_identity(&disk).contents, known);
        identity.persist_min_required_release(ReleaseVersion::V0_2).unwrap();
        let mut later = expected;
        (later[1], later[2]) = ("0003", "00000062");
        (*later.last_mut().unwrap()) = "00000002"; // the release that reads all
        assert!(file_bytes_hex(&disk).starts_with(&later.concat()), "{}", file_bytes_hex(&disk));
        assert_eq!(
            reopen_identity(&disk).contents,
            IdentityFileContents { required_release: ReleaseVersion::V0_2, ..known }
        );
    }

    fn file_bytes_hex(disk: &SimDisk) -> String {
        let file = disk.open(&test_dir().join("identity")).unwrap();
        let mut bytes = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
        file.read_at(&mut bytes, 0).unwrap();
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn a_directory_that_a_later_release_has_used_is_refused() {
        let disk = sim_disk(9);
        let mut identity = create_identity(&disk, 1);
        assert_eq!(identity.contents.format_version(), FIRST_VERSION, "the first release can still read it");
        identity.accept_claim(&test_claim(7, 2)).unwrap();
        assert_eq!(reopen_identity(&disk).contents.required_release, ReleaseVersion::LATEST);
        identity.persist_min_required_release(ReleaseVersion::FIRST).unwrap();
        assert_eq!(reopen_identity(&disk).contents.required_release, ReleaseVersion::LATEST, "what is there stays");
        let next = ReleaseVersion { major: u16::MAX, minor: 1 };
        identity.persist_min_required_release(next).unwrap();
        let error = read_from_disk(&disk).unwrap_err();
        assert!(matches!(error, AtomicFileError::NewerRelease { needed, .. } if needed == next), "{error:?}");
        let text = error.to_string();
        assert!(text.contains("nothing was changed; upgrade to release 65535.1"), "{text}");
    }

    #[test]
    fn damaged_identity_file_is_refused_with_advice() {
        let pristine = sim_disk(6);
        create_identity(&pristine, 1);
        let path = test_dir().join("identity");
        let len = pristine.open(&path).unwrap().len_bytes().unwrap();
        for offset in 0..len {
            let disk = sim_disk(6);
            create_identity(&disk, 1);
            disk.flip_bit(&path, offset).unwrap();
            let error = read_from_disk(&disk).unwrap_err();
            assert!(matches!(error, AtomicFileError::Damaged { .. }), "{offset}: {error}");
            assert!(error.to_string().contains("replace this one"), "{error}");
        }
        for shorter in 0..len {
            let disk = sim_disk(6);
            create_identity(&disk, 1);
            disk.truncate(&path, shorter).unwrap();
            assert!(matches!(read_from_disk(&disk), Err(AtomicFileError::Damaged { .. })), "{shorter}");
        }
    }

    #[test]
    fn file_of_another_version_is_not_reported_as_damaged() {
        for (version, words) in [(1, "an earlier build"), (IDENTITY_FILE.version + 1, "a later build")] {
            let disk = sim_disk(8);
            let identity = create_identity(&disk, 1);
            let record = AtomicFileFormat { version, ..IDENTITY_FILE };
            record.replace(&*disk, &test_dir(), &identity.contents.encode()).unwrap();
            let error = read_from_disk(&disk).unwrap_err();
            assert!(
                matches!(error, AtomicFileError::OlderVersion { .. } | AtomicFileError::NewerVersion { .. }),
                "{version}: {error:?}"
            );
            let text = error.to_string();
            assert!(text.contains(words) && text.contains("nothing was changed; "), "{text}");
            assert!(!text.contains("damaged"), "{text}");
        }
    }
}
