//! The rules that releases have changed. A log entry keeps the result that its release gave it (decision 7).
//!
//! A shard follows the rules of the latest release that its applied entries have named. Old entries arrive from the
//! node's own log, and from a leader while a replica catches up, so no migration at startup could replace this table, and
//! its rows stay for ever. That includes the rules that only change a reply: idempotency records store replies, and the
//! size of a reply can undo a transaction.
//!
//! What only a leader or a coordinator runs needs no row, because the log has its effects. That is a
//! [`Feature`](steadfast_codec::Feature), and lasts for one release.

use steadfast_codec::types::ReleaseVersion;

macro_rules! rules {
    ($($release:ident: [$($(#[$doc:meta])+ $name:ident,)+],)+) => {
        /// A way of applying entries, or of storing the state, that holds from some release on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rule {
            $($($(#[$doc])+ $name,)+)+
        }

        impl Rule {
            /// Returns the first release in which the rule holds.
            #[inline]
            pub const fn release(self) -> ReleaseVersion {
                match self {
                    $($(Self::$name)|+ => ReleaseVersion::$release,)+
                }
            }
        }
    };
}

rules! {
    V0_3: [
        /// A batch names its release, and a snapshot holds it. Before, all entries followed the rules of 0.2.
        NamedReleases,
        /// A key may be empty, long, or in another database than 0. Before, no snapshot could hold such a key.
        ExtendedKeys,
        /// A shard remembers removed keys, for `WATCH`. Before, a key that came and went was not noticed.
        RemovalsAreRecorded,
        /// A hash gets a new revision when a field expires. Before, it kept its revision.
        FieldExpiryRaisesRevision,
        /// `RANDOMKEY` draws by rank. Before, it drew a path through the tree.
        RandomKeyByRank,
        /// The error for too long a string names `value_bytes_max`. Before, it named Redis's setting.
        StringLimitIsSetting,
        /// `ZREMRANGEBY*` removes any number of members. Before, they counted against the limit on work.
        UnlimitedRangeRemoval,
        /// `ZSCAN` returns scores as strings. Before, they were numbers.
        ScannedScoresAreStrings,
        /// `XINFO` reports when a consumer was last active. Before, those fields were missing.
        ConsumerActiveTime,
        /// `XREADGROUP` announces a new consumer as `XGROUP-CREATECONSUMER`. Before, its event had its own name.
        NewConsumerIsAnnounced,
    ],
    V0_4: [
        /// Shards are sealed, and commit directly. Before, no snapshot could hold a seal, a lineage or a direct commit.
        ReshardsAndDirectCommits,
        /// An undone batch has a result of its own type. Before, one error stood for all its replies.
        TypedUndoneResults,
        /// Eviction spares what a prepared part has just written. Before, those keys counted as older ones.
        EvictionSparesPreparedWrites,
        /// A `SORT` with patterns waits for a commit across shards. Before, it ran whatever its patterns named.
        SortPatternsHeedLocks,
        /// A key's state for `WATCH` includes its expired fields and its metadata. Before, only its revision counted.
        UnrevisedChangesAreSeen,
        /// A small hash keeps the order of its fields. Before, they were sorted.
        HashesKeepOrder,
        /// A small set of integers is returned in numeric order. Before, it was in the order of its bytes.
        IntegerSetsAreSorted,
        /// Scores are summed from the smallest set on. Before, the sets were taken as they were named.
        ScoresSumFromSmallestSet,
        /// `ZSCAN` writes a score as Redis does. Before, it had the digits of the stored form.
        ScannedScoresAreFormatted,
        /// An `XREADGROUP` that finds nothing creates its consumer. Before, only a delivery did.
        EmptyReadCreatesConsumer,
        /// `ITEMS` returns a stream's records of producers. Before, it left them out.
        ProducersAreExported,
        /// Each user has its own room in the table of sessions. Before, all users shared one limit.
        SessionRoomPerUser,
        /// A claim on a lock counts the requests that share it. Before, a repeat left no trace.
        ClaimsCountRequests,
    ],
    V0_5: [
        /// An idempotency record names its slot. Before, no snapshot or backup could hold such a record.
        SlottedIdempotencyRecords,
        /// Each request about a lock has an idempotency record of its own. Before, those with one key shared a record.
        LockRequestsHaveOwnRecords,
        /// A batch that a quota has undone is not recorded, since it runs again after a loan. Before, it was final.
        QuotaRefusalIsNotRecorded,
        /// A seal may move its shard's clock, and shares of quotas follow their use. Before, no entry did either.
        AlignedSealsAndQuotaLoans,
        /// A quota's error names the whole quota. Before, it named the shard's share.
        QuotaErrorNamesWholeQuota,
        /// The child of a split or merge keeps an overlapping share of a quota. Before, it got a part by its slots.
        ChildrenKeepOverlappingShares,
        /// A namespace that evicts always counts the uses of its keys. Before, it began at half of its quota.
        NamespacesAlwaysCountUses,
        /// A key that is replaced whole gets its namespace's default TTL. Before, it got none.
        ReplacedKeyGetsDefaultTtl,
        /// A deadline in the past revokes the miss lease of a missing key. Before, the lease stayed.
        PastDeadlineRevokesLease,
        /// A hash keeps the order of up to 512 fields. Before, it kept that of 128.
        LargerHashesKeepOrder,
        /// A `SORT` that keeps the stored order is charged for its page. Before, it was charged for all items.
        UnsortedSortChargedByPage,
        /// Repeated random members count against the limit on work. Before, only the reply's size bounded them.
        RandomRepeatsAreLimited,
        /// `SINTERCARD` is charged up to its `LIMIT`. Before, it was charged for all members.
        IntersectionChargedToLimit,
        /// A scan of bits is charged for its range. Before, it was charged for the whole string.
        BitScanChargedByRange,
        /// memcached's `gat` of a large value waits for its turn as a large reply. Before, it was answered at once.
        LargeTouchReplyWaits,
        /// A group's count of read entries and its lag heed trimmed entries as Redis does. Before, they overlooked some.
        GroupLagHeedsTrimming,
        /// A swap of databases that is refused undoes its transaction, and a replicator's swap heeds no namespace. Before,
        /// the refusal was an ordinary error, for a replicator too.
        RefusedSwapUndoesTransaction,
        /// Any administrator may send patches and checkpoints. Before, only a replicator could.
        PatchesWithoutReplicator,
        /// Some checkpoints outlast a cordon. Before, all were removed with it.
        LastingCheckpoints,
        /// A shard that follows another store reports keys that have become overdue. Before, it was silent.
        OverdueKeysAreReported,
        /// A replayed write records the time of its arrival. Before, it recorded the source's time.
        ReplayRecordsArrivalTime,
        /// A replayed claim advances its group, as a delivery does. Before, the count of read entries stayed behind.
        ReplayedClaimIsDelivery,
    ],
    V0_6: [
        /// A key is charged what it takes, with its deadline apart. Before, all keys had one higher overhead.
        ExactCharges,
        /// Counts of uses age only as others rise, in a sketch that is sized by bytes too. Before, every use aged them.
        UsesAgeByRaisedCounts,
        /// A refusal by a quota names the share that its shard needs. Before, the sender estimated it.
        QuotaNeeds,
        /// A miss lease counts against a quota. Before, it was never refused.
        MissLeasesCountAgainstQuota,
        /// An update that misses its key revokes that key's miss lease. Before, the lease stayed.
        MissedUpdateRevokesLease,
        /// An idempotency record keeps a reply of any size. Before, a reply of over 64 KiB was dropped.
        WholeRecords,
        /// Two records under one idempotency key, from different slots, are both kept. Before, one replaced the other.
        RivalRecordsAreKept,
        /// A child of a split or merge counts the records that it inherits against its room. Before, it had all of it.
        InheritedRecordsAreCounted,
        /// Counts of keys, a deletion by prefix, a swap and `RANDOMKEY` overlook keys that no listing shows. Before, they
        /// saw expired keys, miss leases or staging keys.
        OnlyListedKeysCount,
        /// The removal of a staging key is not remembered. Before, it pushed out the removals of other keys.
        StagingRemovalsAreForgotten,
        /// The expiry of a field is remembered among the removals. Before, only removed keys were.
        FieldExpiryIsRecorded,
        /// A session's write does not make a key ephemeral by only taking items from it. Before, it did.
        TakingItemsKeepsOwner,
        /// A cluster that begins to follow another drops its ephemeral keys. Before, only its sessions went.
        FollowingDropsEphemeralKeys,
        /// An event can name the notifications that Redis sends for it. Before, it had only its operation's name.
        EventsNameNotifications,
        /// A number with an exponent is added exactly. Before, it was added as a float.
        ExactExponents,
        /// A bucket of `RATELIMIT` is marked by its flags. Before, it was a plain string.
        BucketsAreMarked,
        /// A geographic search orders its results as Redis does. Before, ties and unsorted results had another order.
        GeoResultsInRedisOrder,
        /// `XSETID` refuses an ID below the greatest deleted one. Before, it was accepted.
        XsetidHeedsDeletions,
        /// An approximate trim counts a node that was trimmed in part. Before, it took every node to be whole.
        TrimCountsPartialNodes,
        /// `XREAD` and a read of pending entries return all that was asked for. Before, they ended at a page.
        StreamReadsAreWhole,
        /// A stream records a consumer's empty reads, and that it has had no delivery. Before, it recorded neither.
        PollsAreRecorded,
        /// The cluster map has node groups, jobs and more. Before, no snapshot could hold them.
        ExtendedClusterMap,
        /// A node whose replacement is replaced goes on leaving. Before, it became active again.
        ReplacementsAreInherited,
        /// A cordon for following keeps out changes of settings. Before, only that of a restore did.
        FollowingGuardsSettings,
    ],
    V0_7: [
        /// An `XCLAIM` or `XAUTOCLAIM` that gets nothing creates its consumer. Before, only one that got an entry did.
        EmptyClaimCreatesConsumer,
        /// `OBJECT ENCODING` calls a small list or set a `listpack`. Before, it had the names of Redis 7.0.
        SmallListsAndSetsArePacked,
        /// Eviction by use places half of each sample by bytes. Before, it rarely met a few large keys among many small.
        EvictionSamplesByBytes,
        /// A restored key without a deadline gets none. Before, it got its namespace's default TTL.
        RestoredKeysKeepDeadlines,
        /// A cordon that is raised refuses reads too, and a snapshot can say so, or that a namespace covers all
        /// databases. Before, a cordon refused only writes.
        CordonRefusesReads,
        /// memcached's commands mark the strings that they store, and a restored string has no claim. Before, none had a
        /// mark.
        MemcachedItemsAreMarked,
    ],
}

impl Rule {
    /// Whether the rule holds for what `release` has logged.
    #[inline]
    pub fn holds_in(self, release: ReleaseVersion) -> bool {
        self.release() <= release
    }
}
