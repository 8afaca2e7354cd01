//! Bounds on keys, requests, the log and time. The other bounds lie beside the code that they limit, and a queue, buffer or
//! loop without any is a bug (invariant 10). Units are part of the names.

use std::time::Duration;

/// Longest key that HTTP names, and that has the short encoding.
pub const KEY_BYTES_MAX: usize = 1 << 10;
/// Longest key of any kind: the most that the setting `key_bytes_max` can allow.
pub const LONG_KEY_BYTES_MAX: usize = 256 << 10;
/// The default of the setting `key_bytes_max`.
pub const LONG_KEY_BYTES_DEFAULT: usize = 64 << 10;
/// The lowest `value_bytes_max`. Such a value fits in an entry and in a page.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// The highest `value_bytes_max`: what was stored stays readable if the setting is lowered.
pub const LARGE_VALUE_BYTES_MAX: usize = 256 << 20;
pub const VALUE_BYTES_DEFAULT: usize = 32 << 20;
/// The highest `request_bytes_max`.
pub const LARGE_REQUEST_BYTES_MAX: usize = 512 << 20;
pub const REQUEST_BYTES_DEFAULT: usize = 64 << 20;

/// The settings that bound a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// Longest string, item of a collection, entry of a stream, or message.
    pub value_bytes_max: usize,
    /// Largest command or transaction, as it is logged.
    pub request_bytes_max: usize,
    pub command_args_max: usize,
    pub transaction_commands_max: usize,
}

impl RequestLimits {
    pub const DEFAULT: Self = Self {
        value_bytes_max: VALUE_BYTES_DEFAULT,
        request_bytes_max: REQUEST_BYTES_DEFAULT,
        command_args_max: 1 << 20,
        transaction_commands_max: 100_000,
    };
    /// The lowest values of the settings. A request within them fits into one log entry.
    pub const LOWEST: Self = Self {
        value_bytes_max: VALUE_BYTES_MAX,
        request_bytes_max: TRANSACTION_BYTES_MAX,
        command_args_max: CALL_ARGS_MAX,
        transaction_commands_max: BATCH_CALLS_MAX,
    };

    /// Returns the longest line of an import. A large value takes at most the size of its base64.
    pub const fn import_line_bytes_max(self) -> usize {
        IMPORT_LINE_BYTES_MAX + self.request_bytes_max / 3 * 4
    }
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The settings that bound one run of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptLimits {
    /// The CPU time after which a script is ended.
    pub time_max: Duration,
    /// How long writes to a shard wait for each script that is not known to end. Simulations set it to zero.
    pub brief_time_max: Duration,
    /// Most bytes of a script's values, of the reply to one of its reads, and of all its writes, each by itself.
    pub bytes_max: usize,
    pub writes_max: usize,
}

impl ScriptLimits {
    pub const DEFAULT: Self =
        Self { time_max: Duration::from_secs(5), bytes_max: 256 << 20, writes_max: 4_000_000, ..Self::LOWEST };
    /// The limits of work that no setting governs, such as loading a library. No setting allows less memory.
    pub const LOWEST: Self = Self {
        time_max: Duration::from_millis(500),
        brief_time_max: Duration::from_millis(20),
        bytes_max: 64 << 20,
        writes_max: 100_000,
    };
}

impl Default for ScriptLimits {
    fn default() -> Self {
        Self::LOWEST
    }
}

/// Longest name of a channel, and longest pattern of names.
pub const CHANNEL_BYTES_MAX: usize = KEY_BYTES_MAX;
/// Most bytes that subscriptions of all clients of a node take.
pub const SUBSCRIPTIONS_BYTES_MAX: usize = 256 << 20;
/// Most bytes that the subscriptions of one client take: some 200,000 channels.
pub const CLIENT_SUBSCRIPTIONS_BYTES_MAX: usize = 64 << 20;
/// Most patterns that clients of a node subscribe to: each message is compared with all of them.
pub const PATTERNS_MAX: usize = 10_000;
/// Most patterns that one client subscribes to.
pub const CLIENT_PATTERNS_MAX: usize = 1_000;
/// Most bytes of unread messages per subscriber, as in Redis.
pub const UNREAD_BYTES_MAX: usize = 32 << 20;
/// Most bytes of messages that wait for subscribers and other nodes.
pub const MESSAGES_BYTES_MAX: usize = 128 << 20;
/// Bytes of messages queued for another node at which publishers get back-pressure.
pub const RELAYED_BYTES_MAX: usize = 16 << 20;
/// Longest time to live: a hundred years.
pub const TTL_MS_MAX: u64 = 100 * 366 * 24 * 3600 * 1000;

pub const ENTRY_COMMANDS_MAX: usize = 1_024;
/// Largest encoded log entry. A command that does not fit beside others gets an entry of its own.
pub const ENTRY_BYTES_MAX: usize = 2 << 20;
/// Most checks and steps of one transaction.
pub const TRANSACTION_ITEMS_MAX: usize = 1_000;
/// Most keys that a Redis client watches, or waits for.
pub const WATCHED_KEYS_MAX: usize = u16::MAX as usize;
/// Largest transaction that is logged in one piece: alone it fills an entry.
pub const TRANSACTION_BYTES_MAX: usize = ENTRY_BYTES_MAX - (1 << 10);
/// Most bytes of a logged request besides its conditions and commands.
pub const COMMAND_HEADER_BYTES_MAX: usize = 512;
/// Largest command of an entry. A larger request is uploaded in pieces.
pub const COMMAND_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + COMMAND_HEADER_BYTES_MAX;
/// Bytes of one piece of an uploaded request: what other writes wait for.
pub const PIECE_BYTES: usize = 512 << 10;
/// Log time after its last piece at which an upload is dropped. Apply reads it: replicas must agree.
pub const UPLOAD_IDLE_MS_MAX: u64 = 10_000;
/// Most keys of a shard whose deletion by prefix has an event for each. With more, watchers see a gap.
pub const DELETED_WITH_EVENTS_MAX: usize = SCAN_VISITS_MAX;
/// Most calls executed atomically in one batch.
pub const BATCH_CALLS_MAX: usize = 1_024;
/// Most calls in a list with a 16-bit count.
pub const SCRIPT_WRITES_MAX: usize = 1 << 14;
/// Most reply bytes of a script's writes, which only the script sees. It is written into each entry: replicas of
/// different versions must agree on it.
pub const SCRIPT_REPLIES_BYTES_MAX: usize = 64 << 20;
/// The highest `script_timeout_ms`. A script runs twice within [`TIMEOUT_MAX`], and its writes are applied.
pub const SCRIPT_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// Most requests across shards that share a commit.
pub const COMMIT_REQUESTS_MAX: usize = ENTRY_COMMANDS_MAX;
/// Most keys of a request that is committed across shards without the coordinator. Larger ones would often conflict.
pub const DIRECT_KEYS_MAX: usize = 32;
/// Most bytes of such a request.
pub const DIRECT_BYTES_MAX: usize = 16 << 10;
/// Most parts of direct commits that are prepared in one shard.
pub const DIRECT_PARTS_MAX: usize = 128;
/// Most decisions of direct commits that one shard keeps.
pub const DIRECT_DECISIONS_MAX: usize = 8_192;
/// How long a request waits for locked slots before its shard stops preparing further direct commits.
pub const LOCKED_OUT_TIME_MAX: Duration = Duration::from_millis(10);
/// Most calls that a brief run across shards sends to other nodes.
pub const SCRIPT_BRIEF_ROUND_TRIPS_MAX: usize = 256;
/// Time after which no further script of an entry begins.
pub const SCRIPTS_TIME_MAX: Duration = Duration::from_secs(2);
/// Most bytes of scripts that a node caches, for clients that send their hash; the oldest go first.
pub const SCRIPTS_BYTES_MAX: usize = 32 << 20;
/// The lowest `command_args_max`, and the most arguments of a call that a script makes.
pub const CALL_ARGS_MAX: usize = 1 << 14;
/// Most bytes of a call's reply, at the first attempt. It is written into each entry: replicas of different versions
/// must agree on it.
pub const REPLY_BYTES_MAX: usize = SCAN_PAGE_BYTES_MAX;
/// Most reply bytes of a write that has exceeded `REPLY_BYTES_MAX`: 64 MiB of strings, and their lengths.
pub const LARGE_REPLY_BYTES_MAX: usize = 72 << 20;
/// About what a short item of a reply takes in memory, and so the least that it counts as at the first attempt.
pub const REPLY_ITEM_BYTES: u8 = 64;
/// Bytes at which a page of a streamed reply ends.
pub const REPLY_PAGE_BYTES: usize = 128 << 10;
/// Most collection items that a read visits before it is paged. A write, which runs in the background if it is long,
/// may visit any number.
pub const VISITS_MAX: usize = 1 << 20;
/// Most items that a read's calls visit while blocking others: a millisecond or two. A call that needs more by itself
/// runs on a view of the state, on a thread of its own.
pub const QUICK_VISITS_MAX: usize = 1 << 13;
/// Most bytes of replies that a read's calls build from collections while blocking others: a fraction of a millisecond.
pub const QUICK_BYTES_MAX: usize = 1 << 18;
/// Most steps of writes while blocking others, at a microsecond or two each: 20 ms or so. An entry that may take more is
/// applied to a copy of the state, on a thread of its own.
pub const QUICK_STEPS_MAX: u64 = 1 << 14;
/// The most steps of a trial that runs on the caller's thread, and without a budget.
pub const QUICK_TRIAL_STEPS_MAX: u64 = QUICK_STEPS_MAX / 8;
/// The most bytes that one estimated step of a write stores or copies.
pub const STEP_BYTES_MAX: u64 = 4 << 10;
/// Most steps that small commands add up to in one entry, which leaves some for expiry and eviction. On the copy of a
/// large shard, each of their keys would copy a leaf of the tree.
pub const GATHERED_STEPS_MAX: u64 = QUICK_STEPS_MAX / 2;
/// Most reads of a node that run on threads of their own at the same time.
pub const LONG_READS_MAX: usize = 2;
/// Most keys in one page of a list.
pub const PAGE_KEYS_MAX: usize = 1_000;
/// Bytes of keys and values at which a page ends, and the maximum size of its JSON.
pub const PAGE_BYTES_MAX: usize = 8 << 20;
/// Most bytes of a page that come from one shard: with the last key and value they fit a frame.
pub const SCAN_PAGE_BYTES_MAX: usize = 4 << 20;
/// Most keys that a scan of a shard visits, including skipped ones.
pub const SCAN_VISITS_MAX: usize = 8_192;
/// Most items of one request about many keys.
pub const BATCH_ITEMS_MAX: usize = 1_000;
/// Most keys of an import that are written at the same time.
pub const IMPORT_WINDOW_KEYS_MAX: usize = 2_048;
/// Bytes of an import's lines past which no more are written at the same time.
pub const IMPORT_WINDOW_BYTES_MAX: usize = 4 << 20;
/// Longest line of an import without a large value: the largest key and value, should each byte take six in JSON.
pub const IMPORT_LINE_BYTES_MAX: usize = 8 << 20;
/// A node that evicts keeps 1/N of `memory_max` free, so that the shards' shares can change. With less it is full.
pub const FREE_MEMORY_DIVISOR: u64 = 64;
/// Log time and a wall clock that differ by no more count as one clock, so that exports and imports keep deadlines exact.
pub const SAME_CLOCK_MS_MAX: u64 = 1_000;
/// The unit in which a stream records for how long a consumer has read without getting an entry. Stored streams depend on it.
pub const POLL_PERIOD_MS: u64 = 5_000;
/// Most bytes of values that one transaction reads. It is written into each: replicas of different versions must agree
/// on it.
pub const TRANSACTION_READ_BYTES_MAX: u32 = 2 << 20;
/// Expired keys that one entry may remove, besides as many as the entry before it may have given a deadline. The sum is
/// written into each entry: replicas of different versions must agree on it.
pub const EXPIRED_PER_ENTRY: u32 = 4_096;
/// Most keys that one entry evicts: as many of the smallest keys as the largest entry displaces. It is written into
/// each entry, too.
pub const EVICTED_PER_ENTRY_MAX: u32 = 1 << 15;
/// Most reads that one entry records.
pub const READS_PER_ENTRY_MAX: usize = 1 << 14;
/// Most reads that a replica keeps for the next entries.
pub const READS_PENDING_MAX: usize = 1 << 19;
/// Interval between checks of a node's memory usage.
pub const MEMORY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest interval between checks of memory usage while a node evicts, for each of its replicas.
pub const MEMORY_POLL_PER_REPLICA: Duration = Duration::from_millis(4);
/// Most namespaces of a cluster. Entries name one by a byte.
pub const NAMESPACES_MAX: usize = 64;
pub const NAMESPACE_NAME_BYTES_MAX: usize = 64;

/// Most commands that a shard has accepted and not yet replied to.
pub const PROPOSALS_INFLIGHT_MAX: usize = 8_192;
/// Most bytes of commands that a shard has accepted and not yet replied to.
pub const PROPOSALS_INFLIGHT_BYTES_MAX: usize = 64 << 20;
/// Most bytes of results that a replica keeps for nodes that may not have received them, besides the newest.
pub const OUTCOMES_BYTES_MAX: usize = 16 << 20;
/// Longest time that a shard waits for clients that just got a reply, so that their next commands share its entry.
pub const TURN_WAIT_MAX: Duration = Duration::from_millis(2);
/// A shard waits for clients at most 1/N of the last entry's latency, within the precision of a millisecond timer.
pub const TURN_WAIT_DIVISOR: u32 = 2;
/// Reads in one quorum check, or writes in one [`SPARE_FOLLOWER_PERIOD`], from which a node counts as busy, and batches
/// more.
pub const BUSY_REQUESTS_MIN: usize = 8;
/// Most linearizable reads of a shard that wait for their confirmation.
pub const READS_WAITING_MAX: usize = 8_192;
/// A session must outlast a stall of its shard that is too short to count as an outage.
pub const SESSION_TTL_MIN: Duration = Duration::from_secs(2);
pub const SESSION_TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// How often the leader looks for expired sessions, while there are sessions.
pub const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Bytes of one user's sessions, and of their places in the queues of locks. Before release 0.4, of all users' together.
pub const USER_SESSIONS_BYTES_MAX: u64 = 16 << 20;
/// Bytes of all users' sessions, and of their places in the queues of locks.
pub const SESSION_TABLE_BYTES_MAX: u64 = USER_SESSIONS_BYTES_MAX + USER_SESSIONS_BYTES_MAX / SHARE_MULTIPLE_MAX;
/// A user may have N times as much of a table as is left for the others. Apply reads it: replicas must agree.
pub const SHARE_MULTIPLE_MAX: u64 = 4;
/// Most locks that a session holds or waits for.
pub const SESSION_LOCKS_MAX: usize = 1_000;
/// Most ephemeral keys of a session. One commit across shards deletes them all.
pub const SESSION_KEYS_MAX: usize = 1_000;
/// Digits that a sequential key ends with: enough for any number below 2^53.
pub const SEQUENTIAL_SUFFIX_BYTES: usize = 16;
pub const LOCK_NAME_BYTES_MAX: usize = 256;
/// Most sessions that hold one lock at a time. They may all be granted it by one command.
pub const LOCK_HOLDERS_MAX: u16 = 1_000;
/// Most sessions, holders, waiters or names of locks in one reply.
pub const SESSION_PAGE_ITEMS_MAX: usize = 100;

pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// How long the reply to a write with an idempotency key is kept, unless that is set.
pub const IDEMPOTENCY_TTL_DEFAULT: Duration = Duration::from_secs(10 * 60);
/// The largest reply that is kept for an idempotency key before release 0.6.
pub const IDEMPOTENCY_REPLY_BYTES_MAX: usize = 64 << 10;
/// The replies kept for idempotency keys may take 1/N as much as the data.
pub const IDEMPOTENCY_MEMORY_DIVISOR: u64 = 16;
/// Idempotency keys with a sequence may fill a shard's table by a further 1/N.
pub const IDEMPOTENCY_RESERVE_DIVISOR: u64 = 8;
/// What the replies kept for idempotency keys may take on a node without a limit on its data.
pub const IDEMPOTENCY_BYTES_DEFAULT: u64 = 256 << 20;

/// Most requests at a node that wait for a key to change: each holds a connection, and others need some too.
pub const KEY_WAITS_MAX: usize = 1_024;
/// Longest lease for fetching a missing key.
pub const LEASE_MS_MAX: u64 = 3_600_000;
/// Longest wait for a key to change.
pub const KEY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Most bytes of recent events that a node keeps for watches. Each shard of the cluster gets an equal part.
pub const HISTORY_BYTES_MAX: usize = 32 << 20;
/// Most events that are stored, and dropped, together.
pub const HISTORY_CHUNK_EVENTS_MAX: usize = 32;
/// Bytes of events after which one read of a history stops, whether they match or not.
pub const HISTORY_PAGE_BYTES: usize = 32 << 10;
/// Longest time that another node's read of a history waits for events.
pub const HISTORY_POLL_MAX: Duration = Duration::from_millis(250);
/// Timeout of a read of another node's history, after which the next replica is tried.
pub const HISTORY_RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Most pages of old events that the watches of a node fetch from other nodes at once.
pub const WATCH_BACKFILLS_MAX: usize = 16;
/// Shortest time between two wake-ups of a watch: under load it reads many entries at once.
pub const WATCH_WAKE_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The time between two wake-ups of a watch is at least this for each watch of the node, so that all together wake up
/// 4,000 times a second at most.
pub const WAKE_INTERVAL_PER_WATCH: Duration = Duration::from_micros(250);
/// Time without events after which a watch reports its position.
pub const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before retrying a shard's replicas when none has responded.
pub const WATCH_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum staleness at which a replica or mirror still serves watches.
pub const WATCH_STALENESS_MAX: Duration = Duration::from_secs(5);
/// How long a change of `notify-keyspace-events` waits for a node to put it into effect.
pub const NOTIFY_SETTING_TIMEOUT: Duration = Duration::from_secs(3);
/// Shortest time between two warnings that keyspace notifications of a shard were lost.
pub const NOTIFY_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Most event streams over HTTP at a node: each holds a connection, and other requests need some too.
pub const EVENT_STREAMS_MAX: usize = 1_024;
/// Time without messages after which a subscriber over HTTP gets a ping, so that proxies keep its connection.
pub const SUBSCRIBER_PING_INTERVAL: Duration = Duration::from_secs(15);
/// Bytes after which a chunk of an event stream ends.
pub const EVENT_CHUNK_BYTES: usize = 16 << 10;

/// Largest frame between nodes, header included.
pub const FRAME_BYTES_MAX: usize = 8 << 20;
/// Largest response between nodes. One that exceeds a frame is sent in parts.
pub const PEER_RESPONSE_BYTES_MAX: usize = 512 << 20;
/// Most responses larger than a frame that a node holds, encoded, at the same time.
pub const LARGE_RESPONSES_MAX: usize = 2;
/// Most bytes of entries in one AppendEntries request, unless a single entry is larger.
pub const APPEND_BYTES_MAX: usize = 256 << 10;
/// Most frames awaiting a reply on one connection.
pub const FRAMES_INFLIGHT_MAX: usize = 4_096;
/// Most bytes that wait to be sent on one connection.
pub const SEND_QUEUE_BYTES_MAX: usize = 64 << 20;
/// Bytes of unsent responses to a peer past which no more are built for its requests in progress.
pub const RESPONSES_QUEUED_BYTES_MAX: usize = 4 << 20;
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Most accepted peer connections that have not completed their handshake.
pub const HANDSHAKES_INFLIGHT_MAX: usize = 64;
/// Shortest token that clients and peers share: long enough not to be guessed.
pub const TOKEN_BYTES_MIN: usize = 16;
/// Longest token that clients and peers share.
pub const TOKEN_BYTES_MAX: usize = 1 << 10;
/// Most bytes of all users and roles, which change as one entry: some thousands of users.
pub const USERS_BYTES_MAX: usize = 512 << 10;
/// Most bytes of the prefixes and rules of one role.
pub const GRANT_BYTES_MAX: usize = 8 << 10;
/// Most roles of a user, and as many passwords and tokens.
pub const USER_ITEMS_MAX: usize = 16;
pub const NAME_BYTES_MAX: usize = 64;
/// Most bytes of all libraries of functions, which change as one entry.
pub const LIBRARIES_BYTES_MAX: usize = 1 << 20;
pub const LIBRARY_FUNCTIONS_MAX: usize = 1_000;
/// Longest handshake message after its fixed head. It must hold [`BOOTS_KEPT_MAX`] nonces.
pub const HANDSHAKE_BYTES_MAX: usize = 64 << 10;
/// Most accepted peer connections.
pub const CONNECTIONS_MAX: usize = 4 * NODES_MAX + HANDSHAKES_INFLIGHT_MAX;
/// File descriptors reserved for the log, snapshots and peer connections, which clients cannot use.
pub const FILES_RESERVED: u64 = 512;
/// Shortest pause before a peer is dialled again.
pub const RECONNECT_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Longest pause before a peer is dialled again.
pub const RECONNECT_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Time between the exchanges of clocks and sequences on a connection.
pub const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// Exchanges whose minimum gives a peer's round-trip time: the others may have been queued.
pub const ROUND_TRIPS_KEPT: usize = 5;
/// Silence after which a connection is considered dead.
pub const PEER_SILENCE_MAX: Duration = Duration::from_secs(5);
/// Longest text in a message between nodes: an address or an error message.
pub const TEXT_BYTES_MAX: usize = 1 << 10;
/// Longest name of a zone: that of a label's value in Kubernetes, where such names often come from.
pub const ZONE_BYTES_MAX: usize = 63;
/// Most AppendEntries requests of one replication stream awaiting a reply.
pub const APPENDS_INFLIGHT_MAX: usize = 64;
/// Most bytes of a replication stream's AppendEntries requests awaiting a reply, unless a single one is larger.
pub const APPENDS_INFLIGHT_BYTES_MAX: usize = 8 << 20;
/// How long entries for a follower may queue behind earlier ones: beyond that, fewer are sent at once.
pub const APPENDS_DELAY_MAX: Duration = Duration::from_secs(1);
/// Longest time that a leader holds back a new commit index, in case the next entry can carry it to the followers.
pub const COMMIT_HOLD: Duration = Duration::from_millis(5);
/// How often a busy leader sends entries to followers that no quorum needs, and tells the others of commits.
pub const SPARE_FOLLOWER_PERIOD: Duration = Duration::from_millis(20);
/// How long a follower may take to store entries before the stream that sent them restarts. Longer than
/// [`PEER_SILENCE_MAX`]: the connection usually fails first.
pub const APPEND_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Most chunks of one snapshot awaiting a reply.
pub const CHUNKS_INFLIGHT_MAX: usize = 8;
/// How long a peer may take to store a chunk of a snapshot.
pub const CHUNK_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// For how long work that grows with the data, such as the load of a snapshot, may make no progress.
pub const WORK_STALL_TIME: Duration = Duration::from_secs(30);
/// Most pieces of such work that a node reports.
pub const WORK_REPORTS_MAX: usize = 1_024;
/// Most (boot, nonce) pairs that an identity keeps; the oldest go first.
pub const BOOTS_KEPT_MAX: usize = 4_096;
pub const NODES_MAX: usize = 100;
/// Most shards of a cluster that hold keys: all but the meta shard.
pub const SHARDS_MAX: u32 = 256;
/// Fewest replicas of a shard, where there are as many nodes: they survive the loss of one.
pub const REPLICAS_MIN: u32 = 3;
pub const REPLICAS_DEFAULT: u32 = 3;

/// How long a node must have been connected without a break before it is preferred as a leader, and how long a leader
/// leads before it looks for a better one: this avoids flapping.
pub const LEADER_STABLE_MIN: Duration = Duration::from_secs(5);
pub const LEADER_BALANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Most entries that a transfer's target may lag: it must catch up first, and writes are blocked until then.
pub const TRANSFER_LAG_ENTRIES_MAX: u64 = 64;
/// Most bytes that the entries that a transfer's target lags may hold: a few of the largest.
pub const TRANSFER_LAG_BYTES_MAX: u64 = 4 * ENTRY_BYTES_MAX as u64;
/// After this many transfers of a shard within [`TRANSFERS_WINDOW`], the balancer waits. An operator never does.
pub const TRANSFERS_MAX: usize = 2;
/// The time in which a shard's leadership transfers are counted.
pub const TRANSFERS_WINDOW: Duration = Duration::from_secs(60);
/// How long a leader that an operator chose stays, whatever the preference says.
pub const MANUAL_LEADER_HOLD: Duration = Duration::from_secs(600);
/// Most transfers that a node remembers; the oldest go first.
pub const TRANSFERS_KEPT_MAX: usize = 1_024;
/// Transfers of one shard that a node remembers.
pub const TRANSFERS_KEPT_PER_SHARD: usize = 4;

/// Most concurrent membership changes: more would hurt client latency.
pub const MEMBERSHIP_CHANGES_MAX: usize = 2;
/// Most decisions that a plan looks ahead.
pub const PLAN_STEPS_MAX: usize = 8 * (SHARDS_MAX as usize + 1);
/// Operations that the cluster's map remembers after their end. It is written into each entry that
/// begins one: replicas of different versions must agree on it.
pub const OPERATIONS_KEPT_MAX: u16 = 100;
/// How long a node that is to join, or to get a replica, may be silent before that is aborted.
pub const NEW_NODE_TIMEOUT: Duration = Duration::from_secs(30);

/// Most bytes in one write to the log: one batch of queued records.
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// Most records that wait for the log's writer.
pub const LOG_QUEUE_MAX: usize = 16_384;
/// Maximum age of the log's cached free disk space. One segment is in reserve meanwhile.
pub const DISK_SPACE_AGE_MAX: Duration = Duration::from_millis(10);
/// Retry interval after a disk refused a new segment although it seemed to have space.
pub const SEGMENT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Time until a write of the log that the disk refused is tried again.
pub const LOG_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Retry interval for opening a directory when out of file descriptors.
pub const DESCRIPTOR_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// A disk that can hold fewer new files than this is full: a snapshot has several.
pub const FILES_FREE_MIN: u64 = 32;
/// Disk bytes reserved for a node's next start, which rewrites the identity and may find the disk full; in addition to
/// the space needed to read the largest snapshot.
pub const START_RESERVE_BYTES: usize = 2 << 20;
/// Delay until a started node restores its `START_RESERVE_BYTES`, and the retry interval.
pub const START_RESERVE_INTERVAL: Duration = Duration::from_secs(10);
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
/// Smallest setting of the segment size. A segment must hold its head, the largest batch and the
/// closing batch.
pub const SEGMENT_BYTES_MIN: u64 = 16 << 20;
/// The highest value of the setting `segments_max`.
pub const SEGMENTS_MAX_HIGHEST: usize = 4_096;

/// Returns the segment count past which shards that pin the oldest must snapshot, unless the setting says otherwise: 32,
/// or room for a quarter of the data. A snapshot of every shard takes longer the more data there is, and the log must
/// hold what is written meanwhile.
pub fn default_segments_max(data_bytes: u64, segment_bytes: u64) -> usize {
    usize::try_from(data_bytes / 4 / segment_bytes).unwrap_or(usize::MAX).clamp(32, SEGMENTS_MAX_HIGHEST)
}

/// Segments that the log may have in any case, unless the setting says fewer.
pub const SEGMENTS_MIN: usize = 8;
/// Bytes that the log may have for each byte of data, where that is more than `SEGMENTS_MIN` allows.
pub const LOG_BYTES_PER_DATA: u64 = 3;
/// How long a start may take to apply the log since the last snapshots, over all shards, before some are due.
pub const LOG_REPLAY_TIME: Duration = Duration::from_secs(10);
/// Bytes of that log that are allowed in any case. Commands with values of 64 bytes take about that time for so many.
pub const LOG_REPLAY_BYTES_MIN: u64 = 10 * (32 << 20);
/// That bound grows to 1/N of the snapshots, which take about as long to load as so much log to apply.
pub const LOG_REPLAY_DIVISOR: u64 = 8;
/// Segments kept for reuse when they are no longer needed; more are deleted. One is the reserve.
pub const SEGMENTS_FREE_MAX: usize = 2;
/// A long log keeps more free segments, as its length varies with snapshots: one for every N in use.
pub const SEGMENTS_FREE_DIVISOR: usize = 4;
/// Snapshots that a starting node loads at the same time. Each needs a copy on disk and sled's cache meanwhile.
pub const SNAPSHOT_LOADS_MAX: u8 = 2;
/// Bytes of a new segment that are filled with zeros between two batches.
pub const SEGMENT_FILL_BYTES: usize = 1 << 20;
/// Leaders leave 1/N of the log's memory to followers.
pub const LOG_FOLLOWER_DIVISOR: u64 = 8;
/// No shard is asked to snapshot before the log reaches 1/N of its limit.
pub const LOG_SNAPSHOT_DIVISOR: u64 = 3;
/// Entries already on disk may keep 1/N of the log's memory.
pub const LOG_KEPT_DIVISOR: u64 = 3;
/// Beyond these bytes, entries already on disk stay in memory only for `LOG_KEPT_TIME`: new entries then reuse memory
/// that is still in the processor's cache.
pub const LOG_KEPT_BYTES_MIN: u64 = 2 << 20;
pub const LOG_KEPT_TIME: Duration = Duration::from_millis(200);
/// How long after a sync the log's writer defers records that nothing waits for, to batch them with the next entries.
pub const LOG_LINGER: Duration = Duration::from_millis(5);
/// Most appends whose entries stay in memory once they are on disk.
pub const LOG_APPENDS_KEPT: usize = 1 << 16;
/// Bytes of a segment covered by one index position; a shard's entries within are found by scanning.
pub const LOG_INDEX_SPAN_BYTES: u64 = 256 << 10;
/// Bytes of entries that a start applies at a time, unless a single one is larger.
pub const REPLAY_BYTES: u64 = 1 << 20;
/// Bytes that are read from a segment at once, unless a batch is larger.
pub const LOG_READ_AHEAD_BYTES: usize = 64 << 10;
/// Most readers of old entries at the same time. Each has a batch in memory.
pub const LOG_READERS_MAX: usize = 4;
/// A quiet shard's entries that take up to 1/N of a segment are rewritten to free the oldest segment, instead of
/// waiting for a snapshot.
pub const LOG_REWRITE_DIVISOR: u64 = 16;
/// Most bytes of log entries in memory, over all shards, by default.
pub const LOG_MEMORY_BYTES_DEFAULT: u64 = 192 << 20;

/// Bytes of one chunk of a snapshot's content. Above a quarter of sled's segment a value becomes a
/// file of its own, so stay below.
pub const CHUNK_BYTES: usize = 96 << 10;
/// Bytes of a snapshot written between two pauses.
pub const SNAPSHOT_PACE_BYTES: usize = 1 << 20;
/// Length of a pause in writing a snapshot: at most 200 MiB/s are taken from the log.
pub const SNAPSHOT_PACE_PAUSE: Duration = Duration::from_millis(5);
/// Bytes of sled's own cache, for each snapshot that is being written or read. What bounds its
/// memory is the size of a row.
pub const SLED_CACHE_BYTES: u64 = 16 << 20;
/// Bytes of a chunk that sled stores under one key. It keeps up to 4,096 of them in memory.
pub const SLED_ROW_BYTES: usize = 4 << 10;
/// Bytes that are copied at once when a snapshot is opened or sealed. The disk has each piece before
/// the next one is copied, so the log's syncs wait for one at most.
pub const SNAPSHOT_COPY_BYTES: usize = 1 << 20;
/// Most bytes of a removed directory that are freed at once.
pub const FREED_BYTES_MAX: u64 = 4 << 20;
/// Snapshots that a shard keeps on disk: the newest and the one to fall back to. A test enforces it.
pub const SNAPSHOTS_KEPT: usize = 2;

/// Most requesters waiting for a snapshot of a shard.
pub const SNAPSHOT_WAITERS_MAX: usize = 8;

/// How long a node may take to reply to a bootstrap step.
pub const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two announcements of a node's new addresses, at first.
pub const ANNOUNCE_RETRY_MIN: Duration = Duration::from_secs(1);
/// Longest time between two announcements of a node's new addresses.
pub const ANNOUNCE_RETRY_MAX: Duration = Duration::from_secs(60);
/// Bytes in flight in one direction of a simulated connection.
pub const SIM_PIPE_BYTES: usize = 256 << 10;
/// Longest piece in which the bytes of a simulated connection arrive.
pub const SIM_SEGMENT_BYTES: usize = 16 << 10;
/// Most simulated connections that wait to be accepted.
pub const SIM_BACKLOG_MAX: usize = 256;

/// Longest timeout that a request may set.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(30);
pub const WRITE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The timeout of a command on the Redis ports. Its error must arrive before redis-py and go-redis resend, after 5 s.
pub const REDIS_TIMEOUT_DEFAULT: Duration = Duration::from_secs(4);
pub const CHANGE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);
pub const READ_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);

const _: () = assert!(USERS_BYTES_MAX < TRANSACTION_BYTES_MAX);
// A script is forwarded with the rights of its caller.
const _: () = assert!(ENTRY_BYTES_MAX + (USER_ITEMS_MAX + 2) * GRANT_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX < ENTRY_BYTES_MAX);
const _: () = assert!(LONG_KEY_BYTES_MAX + VALUE_BYTES_MAX < TRANSACTION_BYTES_MAX);
const _: () = assert!(2 * (TRANSACTION_READ_BYTES_MAX as usize) < FRAME_BYTES_MAX);
const _: () = assert!(APPEND_BYTES_MAX + ENTRY_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(APPEND_BYTES_MAX + ENTRY_BYTES_MAX < BATCH_BYTES_MAX);
const _: () = assert!(PEER_SILENCE_MAX.as_millis() < APPEND_RESPONSE_TIMEOUT.as_millis());
const _: () = assert!(8 * BOOTS_KEPT_MAX + 5 * TEXT_BYTES_MAX < HANDSHAKE_BYTES_MAX);
const _: () = assert!(CHUNK_BYTES < FRAME_BYTES_MAX);
const _: () = assert!((CONNECTIONS_MAX as u64) < FILES_RESERVED);
const _: () = assert!(6 * (LONG_KEY_BYTES_MAX + VALUE_BYTES_MAX) + 1_024 < IMPORT_LINE_BYTES_MAX);
const _: () = assert!(2 * SCAN_PAGE_BYTES_MAX <= PAGE_BYTES_MAX);
const _: () =
    assert!(SCAN_PAGE_BYTES_MAX + VALUE_BYTES_MAX + 64 * PAGE_KEYS_MAX + 2 * LONG_KEY_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(2 * TEXT_BYTES_MAX * NODES_MAX < ENTRY_BYTES_MAX / 2);
const _: () = assert!(8 * NODES_MAX * (SHARDS_MAX as usize + 1) < ENTRY_BYTES_MAX / 2);
const _: () = assert!((SHARDS_MAX as usize + 1) * (100 + 16 * NODES_MAX) < FRAME_BYTES_MAX);
const _: () = assert!(2 * EXCHANGE_INTERVAL.as_millis() < PEER_SILENCE_MAX.as_millis());
const _: () = assert!(2 * (BATCH_BYTES_MAX as u64) <= SEGMENT_BYTES_MIN);
const _: () = assert!(TRANSFERS_MAX <= TRANSFERS_KEPT_PER_SHARD);
const _: () = assert!(2 * EXCHANGE_INTERVAL.as_millis() < LEADER_STABLE_MIN.as_millis());
const _: () = assert!(0 < EXPIRED_PER_ENTRY);
const _: () = assert!(BATCH_CALLS_MAX <= SCRIPT_WRITES_MAX && SCRIPT_WRITES_MAX <= u16::MAX as usize);
const _: () = assert!(CHUNK_BYTES < 128 << 10);

/// A full node holds up to 1/N more than its `memory_max`.
pub const OVERSHOOT_DIVISOR: u64 = 8;
