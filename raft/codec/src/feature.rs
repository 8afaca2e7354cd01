//! Which release brought each feature. A cluster uses a feature once all its nodes have it (decision 7).
//!
//! The state machine compares releases itself where a log entry must keep the result that its release gave it.

use crate::types::ReleaseVersion;

macro_rules! features {
    ($($release:ident: [$($(#[$doc:meta])+ $name:ident,)+],)+) => {
        /// Something that the nodes of an earlier release would not understand.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($($(#[$doc])+ $name,)+)+
        }

        impl Feature {
            /// Returns the release that brought the feature.
            #[inline]
            pub const fn release(self) -> ReleaseVersion {
                match self {
                    $($(Self::$name)|+ => ReleaseVersion::$release,)+
                }
            }
        }
    };
}

features! {
    V0_2: [
        /// Log entries hold Redis's commands.
        RedisCalls,
        /// Channels and keyspace notifications.
        PubSub,
        /// A node watches a shard of which it has no replica.
        RemoteWatches,
    ],
    V0_3: [
        /// A batch names its release, and a transaction that exceeds a limit is undone whole.
        AtomicLimits,
        /// Backups and restores.
        Backups,
        /// A client asks which keys have changed, for its near cache.
        ChangePolls,
        /// Reads and commits across shards.
        CrossShardRequests,
        /// Databases other than 0.
        Databases,
        /// Keys that are empty, long, or in another database than 0.
        ExtendedKeys,
        /// Nodes report their health to each other, and probe the shards.
        HealthReports,
        /// A node asks its peers about their HTTP ports.
        HttpInspection,
        /// One entry deletes all keys with a prefix.
        InstantPrefixDeletion,
        /// Replies that exceed a frame, and the views from which they are read.
        LargeReplies,
        /// The limits on requests are settings.
        LargeRequests,
        /// Scripts return all types of RESP3.
        LuaResp3,
        /// The number of replicas can change.
        ReplicaCountChanges,
        /// Sessions and locks.
        Sessions,
        /// Any node continues a scan.
        SharedCursors,
        /// A node asks its peers for a script that it lacks.
        SharedScriptCache,
        /// Replicas compare hashes of their states.
        StateComparison,
        /// A write has a tag, by which the next leader tells its outcome.
        TaggedWrites,
        /// A string has memcached's flags.
        ValueMetadata,
        /// Fences, idempotency keys, and ephemeral and sequential keys.
        WriteModifiers,
    ],
    V0_4: [
        /// A backup names each node's `memory_max`.
        BackupMemoryLimits,
        /// Backups have marks, from which increments continue.
        ChangeStreams,
        /// A blocked `XREADGROUP` finds out whether its consumer exists.
        ConsumerProbes,
        /// A claim on a lock counts its requests, and is released by its token.
        CountedClaims,
        /// Commits across shards without the coordinator.
        DirectCommits,
        /// Sessions forget the keys that they no longer own.
        EphemeralKeyPruning,
        /// Any replica tells the outcome of a write.
        FinalOutcomes,
        /// A node asks a replica how many keys each database has.
        KeyCounts,
        /// Nodes report their broken links, their load and where their clients arrive.
        LinkReports,
        /// Locks can be listed.
        LockListing,
        /// The holder of a lock can change its value.
        LockValues,
        /// A transaction watches more keys than it may have conditions.
        ManyWatchedKeys,
        /// A memcached command reports the TTL that it replaces.
        PreviousTtl,
        /// A refusal says that the leader's process is near its limit.
        ProcessMemoryRefusal,
        /// A node asks its peers about their Redis clients.
        RedisClientInspection,
        /// Shards split and merge.
        Resharding,
        /// A restore or a replicator keeps clients' writes out.
        RestoreCordons,
        /// memcached's `flush_all` with a delay.
        ScheduledFlush,
        /// A script's reply names the keys that it has read, for tracking.
        ScriptReads,
        /// The cluster map names the master that the Sentinel port reports.
        Sentinel,
        /// Reads of sessions and locks bypass the log.
        SessionQueries,
        /// Sessions tell a transfer of leadership from a failover.
        SessionTransfers,
        /// Scripts have configured limits, are tried on views, and can be killed.
        SlowScripts,
        /// Nodes tell each other how many subscribers they have.
        SubscriberCensus,
        /// A user has an id besides its name.
        UserIds,
        /// A session command names its release.
        VersionedSessionCommands,
        /// A forwarded read carries its sender's vote.
        VotesWithReads,
    ],
    V0_5: [
        /// A mark says that only the changes since the one before are wanted.
        IncrementalMarks,
        /// The reply to memcached's `gat` has a large value apart from its header.
        ItemPairs,
        /// Restores send patches, and large keys are staged.
        PatchLoads,
        /// Shards' shares of a quota follow their use.
        QuotaLoans,
        /// A parent drains its direct commits before a split or merge is decided, and its seal may move its clock.
        SeamlessResharding,
        /// A replica tells in which slots its bytes lie.
        SlotSamples,
        /// One decision begins the removal of several nodes.
        JointRemovals,
        /// A node tells when the consumers of a stream last read there.
        ConsumerPolls,
        /// A check for expired sessions says when it was sent, and for how long scripts have held it up.
        TimedSessionChecks,
        /// An idempotency record names its slot.
        SlottedIdempotencyRecords,
        /// Requests about locks may share an idempotency key.
        SharedLockIdempotencyKeys,
        /// An idempotency record knows an `FCALL` by its function's name, instead of its code.
        FunctionFingerprints,
        /// The ordinary calls of several clients run as one request.
        SharedRounds,
    ],
    V0_6: [
        /// Nodes ping each other to judge their own fitness, and decline to lead while they are unfit.
        Fitness,
        /// Nodes report the progress of their long work to each other.
        WorkReports,
        /// A node whose replica of shard 0 lags fetches the cluster map from a peer.
        MapFetches,
        /// A leader has a follower apply its log before it gives it a vote or the leadership.
        AppliedWaits,
        /// A call may say how its lookups count, a follower tells its leader of uses, and a forwarded read
        /// returns its hits and misses.
        KeyLookups,
        /// A cache that evicts borrows memory beyond its `memory_max`.
        MemoryLoans,
        /// A refusal by a quota names the share that its shard needs, and a loan grants exactly that.
        QuotaNeeds,
        /// A shard has a share of its own for the keys that a namespace's policy may not evict.
        PinnedShares,
        /// A commit across shards moves shares of quotas between its shards.
        PooledShares,
        /// A follower's memory budget names the size of its replica.
        SizedMemoryBudgets,
        /// A key is charged what it takes, and ages only as other keys' counts rise.
        ExactCharges,
        /// The cluster map records node groups, and a shard's keys can be listed, counted and deleted by their slots.
        NodeGroups,
        /// The cluster map records `notify-keyspace-events`.
        RecordedNotifyFlags,
        /// A script's reply names the commands that it has run, for `MONITOR` and the audit log.
        ScriptCalls,
        /// A replica's counts of keys include the hashes with expiring fields.
        ExpiringHashCounts,
        /// All nodes learn which scripts were killed, so that no later leader starts them again.
        LastingKills,
        /// Nodes tell each other which keys their blocked clients wait for.
        WaiterCensus,
        /// A node tells for how long it has seen no use of some keys.
        IdleTimesOfNodes,
        /// An idempotency record keeps a reply of any size.
        WholeRecords,
        /// A fenced write also depends on the locks around that of its fence.
        OuterFences,
        /// An import builds a collection under a staging key, also across its requests.
        StagedImports,
        /// A scan can leave out ephemeral keys.
        LastingKeyScans,
        /// The cluster map records backups, streams and standbys.
        Jobs,
        /// A cluster hands over to its standby, and backups carry what the map has gained since release 0.4.
        Handovers,
        /// The user `default` has passwords, and a password can be given by Redis's hash of it.
        RedisLogins,
        /// Watches and tracking expect that a commit across shards is acknowledged before its parts are applied.
        RepliesAtDecision,
        /// A shard that is slowed for memory takes the pauses for a commit's pieces before it locks their keys.
        PrepaidPieces,
        /// A scheduled flush runs shard by shard if one is unavailable.
        PartialFlushes,
        /// A batch with scripts, or one that may borrow, says whether it is a pipeline, which its sender can divide.
        MarkedPipelines,
        /// A stream records the reads and claims of its consumers that find nothing.
        RecordedPolls,
        /// A user's rules allow or deny single subcommands.
        SubcommandRules,
        /// A batch names the least that an item of its replies counts as.
        WeighedReplyItems,
    ],
}

impl ReleaseVersion {
    #[inline]
    pub fn has(self, feature: Feature) -> bool {
        feature.release() <= self
    }

    /// Whether a cluster of this release is known to lack a feature. One that has yet to record its release is not.
    #[inline]
    pub fn is_known_to_lack(self, feature: Feature) -> bool {
        self != Self::FIRST && !self.has(feature)
    }
}
