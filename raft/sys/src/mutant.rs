//! Deliberate faults: each breaks one guarantee at the one decision that upholds it.
//!
//! A test suite that finds nothing may be blind. So a build with the feature `mutants` can inject one of the faults
//! below, selected per process by `STEADFAST_MUTANT`, and `steadfast jepsen mutants` must catch each. This list is
//! complete: the feature changes nothing else, and without it [`Mutant::is_enabled`] is `false` at compile time, so the
//! compiler removes each fault with its check.
//!
//! A release build rejects the feature: it must never serve data. Tests honour the variable too, which shows the value
//! of tests for faults that no client could observe.

#[cfg(all(feature = "mutants", not(debug_assertions)))]
compile_error!(
    "the feature `mutants` makes a node lie about its data and is refused in release builds: \
     build it with `cargo build --features mutants`"
);

pub const MUTANT_ENV_VAR: &str = "STEADFAST_MUTANT";

/// Returns the key whose writes make a replica panic, for the drill of a cluster that halts. A release build has none.
#[inline]
pub fn key_of_planted_panic() -> Option<&'static [u8]> {
    static KEY: std::sync::LazyLock<Option<String>> = std::sync::LazyLock::new(|| std::env::var("PLANT_PANIC_AT").ok());
    if cfg!(debug_assertions) { KEY.as_deref().map(str::as_bytes) } else { None }
}

/// Defines the mutants with their names and what each does.
macro_rules! mutants {
    ($($mutant:ident $name:literal $lie:literal)*) => {
        /// A guarantee that is broken on purpose, to show that the fault tests notice.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $(#[doc = $lie] $mutant,)*
        }

        impl Mutant {
            pub const ALL: &[Self] = &[$(Self::$mutant),*];

            pub const fn name(self) -> &'static str {
                match self { $(Self::$mutant => $name),* }
            }

            /// Returns what the mutant does wrong, in a line.
            pub const fn description(self) -> &'static str {
                match self { $(Self::$mutant => $lie),* }
            }
        }
    };
}

mutants! {
    FollowerRead "follower-read" "a follower answers a linearizable read from its own state"
    NoReadIndex "no-read-index" "a leader answers linearizable reads without asking a majority"
    ReadJoinsSentCheck "read-joins-round" "a read joins a quorum check that is on its way"
    SenderIsMajority "sender-is-majority" "a leader answers a forwarded read as if it and the sender were a majority"
    LeaseTooLong "lease-too-long" "a leader trusts its lease for ten times as long as it was given"
    NoRestartGuard "no-restart-guard" "a node that restarts votes at once, whatever it promised before"
    AckBeforeQuorum "ack-before-quorum" "a leader acknowledges a write before a majority has it"
    AckBeforeFsync "ack-before-fsync" "what is written is answered for, and synced once in 32 batches"
    NoFsync "no-fsync" "the log is never synced"
    VoteNotPersisted "vote-not-persisted" "a vote is given before it is on disk"
    NoDirectoryFsync "no-directory-fsync" "directories are never synced, so a renamed file may go back"
    SnapshotMissesLast "snapshot-misses-last" "a snapshot lacks the last entry that it claims to cover"
    SnapshotNoRename "snapshot-no-rename" "a snapshot is written to its place unsynced, not renamed there"
    WallClockInApply "wall-clock-in-apply" "each replica applies entries by its own wall clock"
    DamagedLogAccepted "damaged-log-accepted" "a log that is damaged in the middle ends there, in silence"
    FsyncErrorIgnored "fsync-error-ignored" "a sync that failed is tried again and reported as good"
    CasBeforeReplication "cas-before-replication" "a condition is decided by the leader before replication"
    TimeoutAsFailure "timeout-as-failure" "a write whose outcome is unknown is reported as not applied"
    BlindResend "blind-resend" "a write whose outcome is unknown is sent again without asking what became of it"
    WipedNodeReturns "wiped-node-returns" "a node that lost its log is taken back under its old id"
    StaleSlotMap "stale-slot-map" "a shard answers for slots that it does not own"
    PrepareLocksNothing "prepare-locks-nothing" "a shard serves the keys of a transaction that it has prepared"
    ReadsNotPrepared "reads-not-prepared" "a shard that a transaction has only read takes no part in its commit"
    CommitWithoutVotes "commit-without-votes" "a transaction is committed although a shard has not prepared it"
    PreparedGivesUp "prepared-gives-up" "a shard aborts a prepared transaction whose coordinator is late"
    DirectPartGivesUp "direct-part-gives-up" "a shard drops a direct commit's late part without asking the home"
    DirectPartsIgnoreVotes "direct-parts-ignore-votes" "a direct commit's parts are applied although a shard refused"
    UnconfirmedRelease "unconfirmed-release" "a read-only transaction does not confirm that its shards were held"
    UnverifiedMultiRead "unverified-multi-read" "a read of several shards does not check that they stayed unchanged"
    FenceIgnored "fence-ignored" "a fenced write is applied whoever holds the lock"
    WaiterGranted "waiter-granted" "a session that waits for a lock is told that it holds it"
    EphemeralKeyStays "ephemeral-key-stays" "an ephemeral key is stored without its session"
    IdempotencyKeyIgnored "idempotency-key-ignored" "a write that is repeated with its idempotency key runs again"
    UnconfirmedChanges "unconfirmed-changes" "a node tells a near cache what has changed without asking a majority"
    NearCacheIgnoresConfirmation "near-cache-ignores-confirmation" "the harness's near caches serve without confirmation"
    MergeKeepsClocks "merge-keeps-clocks" "a merge leaves the deadlines of the shard whose clock is behind as they are"
    SplitAwaitsLostShard "split-awaits-lost-shard" "a split or merge is decided while a parent has unfinished direct commits"
    EditResetsShares "edit-resets-shares" "any change of the namespaces divides all quotas by slots"
    SplitRenewsSessions "split-renews-sessions" "a split or merge renews all sessions"
    PollOutlivesReplica "poll-outlives-replica" "a waiter relies on a replica that has left its node"
    DeriveBeforeSeal "derive-before-seal" "the child of a split or merge begins from parents that still take writes"
    RetireBeforeSnapshots "retire-before-snapshots" "the parents of a split or merge are erased before their children are saved"
    RetireAfterOneSnapshot "retire-after-one-snapshot" "the parents of a split or merge are erased once one replica of each child is saved"
    RetireAfterOneChild "retire-after-one-child" "the parent of a split is erased once one of its children is saved"
    ChildOpensEmpty "child-opens-empty" "the child of a split or merge that has no snapshot opens without its parents' keys"
    OutcomeFromChild "outcome-from-child" "a write in doubt counts as not applied if its shard has been split or merged"
    WatchFollowsMap "watch-follows-map" "a watch leaves a shard that has been split or merged before it has all its events"
    WatchDrainsOneParent "watch-drains-one-parent" "a watch or a tail goes on with a merged shard after the events of one parent"
    WatchKeepsItsShards "watch-keeps-its-shards" "a watch or a tail stays with a shard that has been split or merged"
    // Faults that release 0.3 had.
    ScriptIgnoresLocks "script-ignores-locks" "on a single shard, a script uses keys that a commit has locked"
    DeadlineNotShifted "deadline-not-shifted" "a key that changes shards keeps its deadline, whatever their clocks"
    PipelineReordered "pipeline-reordered" "the commands of a pipeline keep their order only within each shard"
    TransactionDivided "transaction-divided" "the commands of a pipelined transaction are committed one by one"
    WindowIgnored "window-ignored" "scripts and holds get a state without the entries that are in flight"
    ReleaseRunsAgain "release-runs-again" "a lock's release that is repeated with its idempotency key runs again"
    EphemeralKeysNotPruned "ephemeral-keys-not-pruned" "deleted ephemeral keys keep their room in the table"
    TrackingIgnoresDatabase "tracking-ignores-database" "tracking names keys of databases closed to the user"
    RestoreRefusesProducers "restore-refuses-producers" "a restore refuses a stream with the state of XADD IDMP"
    ErrorTextRerunsWrite "error-text-reruns-write" "a write runs again if its first error reads like a size limit"
    // Faults that release 0.4 had.
    LargeKeyNotStaged "large-key-not-staged" "a restore builds a large key under its own name"
    LoadIgnoresCheckpoint "load-ignores-checkpoint" "a partial restore's batch is applied whenever it arrives"
    ArchiveMixesClusters "archive-mixes-clusters" "a restore takes the latest file of a place, whichever cluster's it is"
    BackupOfHalfAMark "backup-of-half-a-mark" "a standby is backed up while it applies a mark"
    // Faults that release 0.5 had.
    SwitchSkipsLastMark "switch-skips-last-mark" "a standby is opened without the last mark of its source"
    OnlyFinishedSyncs "only-finished-syncs" "a disk is judged only by the syncs that it has finished"
    UnfitLeaderStays "unfit-leader-stays" "a node keeps its leaderships although its disk has stalled"
    BlockedReplicaTrusted "blocked-replica-trusted" "a node routes by a replica that waits for a stalled disk"
    UnfitNodeKeepsClients "unfit-node-keeps-clients" "Sentinel names a node that is unfit"
    SlowLinkUnnoticed "slow-link-unnoticed" "a node counts as fit however slow its links are"
    SingleSlowLinkIgnored "single-slow-link-ignored" "a leader stays although its link to one node is slow"
    LeaderBlocksElection "leader-blocks-election" "followers keep following a leader whose messages come too late"
    LateHeartbeatsIgnored "late-heartbeats-ignored" "the reply to a heartbeat counts only if it comes at once"
    FixedReplyTimeouts "fixed-reply-timeouts" "confirmations wait no longer where links are slower"
    FixedVoteTimeout "fixed-vote-timeout" "a vote counts only if it comes within a fixed time"
    DeposedLeaderKeepsLog "deposed-leader-keeps-log" "a deposed leader resumes a postponed purge only after a newer snapshot"
    LoadHasFixedTime "load-has-fixed-time" "a new replica is given up while it still loads its snapshot"
    LogOutrunsSnapshot "log-outruns-snapshot" "a leader purges the entries after a snapshot that a follower still loads"
    ElectionsOverlap "elections-overlap" "an election begins while slow disks still store the votes of the last"
}

/// Why a process cannot run as the requested mutant. It must not start then: the caller would mistake a correct node
/// for a broken one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MutantSelectionError {
    /// There is none of that name.
    #[error(
        "there is no mutant \"{asked}\", so nothing was started; set {MUTANT_ENV_VAR} to one of these, or \
         unset it:{}",
        format_mutant_list()
    )]
    Unknown { asked: String },
    /// This build has no mutants at all.
    #[error(
        "{MUTANT_ENV_VAR} asks for the mutant \"{asked}\", but this build has none, so nothing was started; \
         build one that has by `cargo build --features mutants`, or unset the variable"
    )]
    NotBuilt { asked: String },
}

fn format_mutant_list() -> String {
    let line = |it: &Mutant| format!("\n  {:<24} {}", it.name(), it.description());
    Mutant::ALL.iter().map(line).collect()
}

impl Mutant {
    /// Returns the mutant that the environment names, if any. Fails if the name is unknown.
    pub fn from_env() -> Result<Option<Self>, MutantSelectionError> {
        match std::env::var_os(MUTANT_ENV_VAR) {
            Some(name) => Self::from_name(&name.to_string_lossy()).map(Some),
            None => Ok(None),
        }
    }

    fn from_name(name: &str) -> Result<Self, MutantSelectionError> {
        let asked = name.to_owned();
        if !cfg!(feature = "mutants") {
            return Err(MutantSelectionError::NotBuilt { asked });
        }
        let found = Self::ALL.iter().find(|mutant| mutant.name() == name);
        found.copied().ok_or(MutantSelectionError::Unknown { asked })
    }

    /// Whether the environment selects this mutant. The environment is read once.
    #[cfg(feature = "mutants")]
    pub fn is_enabled(self) -> bool {
        static CHOSEN: std::sync::LazyLock<Option<Mutant>> =
            std::sync::LazyLock::new(|| Mutant::from_env().unwrap_or(None));
        *CHOSEN == Some(self)
    }

    /// Whether this mutant is selected: never, in a build without mutants.
    #[cfg(not(feature = "mutants"))]
    pub const fn is_enabled(self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutant_names_are_unique_and_listed_for_an_unknown_name() {
        let names: std::collections::BTreeSet<_> = Mutant::ALL.iter().map(|it| it.name()).collect();
        assert_eq!(names.len(), Mutant::ALL.len());
        let error = MutantSelectionError::Unknown { asked: "nonsense".to_owned() }.to_string();
        assert!(error.contains("\"nonsense\""), "{error}");
        assert!(names.iter().all(|name| error.contains(name)), "{error}");
    }

    #[test]
    fn unknown_mutant_name_is_refused_by_every_build() {
        let refused = Mutant::from_name("nonsense").expect_err("there is none").to_string();
        let built = cfg!(feature = "mutants");
        assert_eq!(refused.contains("there is no mutant \"nonsense\""), built, "{refused}");
        assert_eq!(refused.contains("cargo build --features mutants"), !built, "{refused}");
    }
}
