//! Every bound in the system. A queue, buffer or loop whose bound is not here is a bug
//! (invariant 10). Units are part of the names.

use std::time::Duration;

/// Longest key.
pub const KEY_BYTES_MAX: usize = 1 << 10;
/// Longest value.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Longest name of a channel, and longest pattern of names.
pub const CHANNEL_BYTES_MAX: usize = KEY_BYTES_MAX;
/// Most bytes that subscriptions of all clients of a node take.
pub const SUBSCRIPTIONS_BYTES_MAX: usize = 256 << 20;
/// Most bytes that those of one client take: some 200,000 channels.
pub const SUBSCRIPTIONS_BYTES_EACH: usize = 64 << 20;
/// Most patterns that clients of a node subscribe to: each message is compared with all of them.
pub const PATTERNS_MAX: usize = 10_000;
/// Most patterns that one client subscribes to.
pub const PATTERNS_EACH: usize = 1_000;
/// Most bytes of messages that one subscriber has not taken yet, as in Redis.
pub const UNREAD_BYTES_MAX: usize = 32 << 20;
/// Most bytes of messages that wait for subscribers and other nodes.
pub const MESSAGES_BYTES_MAX: usize = 128 << 20;
/// Bytes of messages that wait to be sent to another node, past which publishers wait.
pub const RELAYED_BYTES_MAX: usize = 16 << 20;
/// Longest time to live: a hundred years.
pub const TTL_MS_MAX: u64 = 100 * 366 * 24 * 3600 * 1000;

/// Most commands in one log entry.
pub const ENTRY_COMMANDS_MAX: usize = 1_024;
/// Largest encoded log entry. A command that does not fit beside others gets an entry of its own.
pub const ENTRY_BYTES_MAX: usize = 2 << 20;
/// Most checks and steps of one transaction.
pub const TRANSACTION_ITEMS_MAX: usize = 1_000;
/// Largest transaction: alone it fills an entry.
pub const TRANSACTION_BYTES_MAX: usize = ENTRY_BYTES_MAX - (1 << 10);
/// Most keys that one entry deletes for their prefix.
pub const DELETED_PER_ENTRY_MAX: usize = 256;
/// Most calls that are carried out with nothing between them.
pub const BATCH_CALLS_MAX: usize = 1_024;
/// Most writes of a script. They are in its entry, one by one.
pub const SCRIPT_WRITES_MAX: usize = 1 << 14;
/// Most bytes that these writes answer, to the script alone. It is written into each entry: replicas of different
/// versions must agree on it.
pub const SCRIPT_ANSWERS_BYTES_MAX: usize = 64 << 20;
/// Longest time that a script runs. Writes to its shard wait meanwhile.
pub const SCRIPT_TIME_MAX: Duration = Duration::from_millis(500);
/// Time after which no further script of an entry begins.
pub const SCRIPTS_TIME_MAX: Duration = Duration::from_secs(2);
/// Most memory that its values take.
pub const SCRIPT_MEMORY_BYTES_MAX: usize = 64 << 20;
/// Most bytes of scripts that a node remembers, for clients that send their hash; the oldest go first.
pub const SCRIPTS_BYTES_MAX: usize = 32 << 20;
/// Most words of a call that a client sends. Entries may have more: 65,535.
pub const CALL_WORDS_MAX: usize = 1 << 14;
/// Most bytes that a call answers. It is written into each entry: replicas of different versions must agree on it.
pub const ANSWER_BYTES_MAX: usize = STRETCH_BYTES_MAX;
/// Most items of collections that a call looks at: the shard does nothing else meanwhile. It is written into each
/// entry, too.
pub const LOOKS_MAX: usize = 1 << 20;
/// Most items that the calls of a read look at where they hold others up: a millisecond or two. A call that needs more
/// by itself is carried out on a view of the state, by a thread of its own.
pub const QUICK_LOOKS_MAX: usize = 1 << 13;
/// Most bytes of replies that they build from collections there: a fraction of a millisecond.
pub const QUICK_BYTES_MAX: usize = 1 << 18;
/// Most such long reads of a node at the same time.
pub const LONG_READS_MAX: usize = 2;
/// Most keys in one page of a list.
pub const PAGE_KEYS_MAX: usize = 1_000;
/// Bytes of keys and values in one page past which it ends, and of JSON that it takes at most.
pub const PAGE_BYTES_MAX: usize = 8 << 20;
/// Most of these bytes that come from one shard: with the last key and value they fit a frame.
pub const STRETCH_BYTES_MAX: usize = 4 << 20;
/// Most keys that a scan of a shard looks at, also where it passes them over.
pub const SCAN_LOOKS_MAX: usize = 8_192;
/// Most items of one request about many keys.
pub const BATCH_ITEMS_MAX: usize = 1_000;
/// Most keys of an import that are written at the same time.
pub const IMPORT_WINDOW_KEYS_MAX: usize = 2_048;
/// Bytes of an import's lines past which no more are written at the same time.
pub const IMPORT_WINDOW_BYTES_MAX: usize = 4 << 20;
/// Longest line of an import: the largest key and value, should each byte take six in JSON.
pub const IMPORT_LINE_BYTES_MAX: usize = 8 << 20;
/// Most bytes of values that one transaction finds. It is written into each: replicas of different
/// versions must agree on it.
pub const TRANSACTION_FOUND_BYTES_MAX: u32 = 2 << 20;
/// Most expired keys that one entry removes, so that no entry stalls the log. It is written into
/// each entry: replicas of different versions must agree on it.
pub const EXPIRED_PER_ENTRY_MAX: u32 = 256;
/// Most keys that one entry removes to make room: as many as the smallest that the largest entry takes the place
/// of. It is written into each entry, too.
pub const EVICTED_PER_ENTRY_MAX: u32 = 1 << 14;
/// Most reads that one entry tells of.
pub const READS_PER_ENTRY_MAX: usize = 4_096;
/// Shortest time between two entries of a shard that tell of reads.
pub const READS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Time between two looks at how full a node is.
pub const ROOM_LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Most namespaces of a cluster. Entries name one by a byte.
pub const NAMESPACES_MAX: usize = 64;
/// Longest name of a namespace.
pub const NAMESPACE_NAME_BYTES_MAX: usize = 64;

/// Most commands that a shard has accepted and not yet answered.
pub const PROPOSALS_INFLIGHT_MAX: usize = 8_192;
/// Most bytes of such commands.
pub const PROPOSALS_INFLIGHT_BYTES_MAX: usize = 64 << 20;
/// Longest time that a shard with commands waits for clients that were just answered, so that their next
/// commands share its entry.
pub const ROUND_WAIT_MAX: Duration = Duration::from_millis(2);
/// It waits no longer than this part of what the last entry took, as exactly as a timer of milliseconds can tell.
pub const ROUND_WAIT_PART: u32 = 4;
/// Most linearizable reads of a shard that wait for their confirmation.
pub const READS_WAITING_MAX: usize = 8_192;
/// Most requests at a node that wait for a key to change: each has a connection, and others must find one.
pub const KEY_WAITS_MAX: usize = 1_024;
/// Longest that one who misses a key may take to fetch it.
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
/// How long a node may take to answer such a read before the next replica is asked.
pub const HISTORY_ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Most pages of old events that the watches of a node fetch from other nodes at once.
pub const WATCH_BACKFILLS_MAX: usize = 16;
/// Shortest time between two wake-ups of a watch: under load it reads many entries at once.
pub const WATCH_WAKE_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// That time is at least this for each watch of the node, so that all together wake up 4,000 times a second at most.
pub const WATCH_WAKE_INTERVAL_EACH: Duration = Duration::from_micros(250);
/// Time without events after which a watch reports its position.
pub const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before the replicas of a shard are asked again, when none has answered.
pub const WATCH_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a replica or a mirror may be out of touch and still serve watches.
pub const WATCH_STALENESS_MAX: Duration = Duration::from_secs(5);
/// How long a change of `notify-keyspace-events` waits for a node to put it into effect.
pub const NOTIFY_SETTING_TIMEOUT: Duration = Duration::from_secs(3);
/// Shortest time between two warnings that keyspace notifications of a shard were lost.
pub const NOTIFY_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Most event streams over HTTP at a node: each has a connection, and other requests must find one.
pub const EVENT_STREAMS_MAX: usize = 1_024;
/// Time without messages after which a subscriber over HTTP gets a ping, so that proxies keep its connection.
pub const SUBSCRIBER_PING_INTERVAL: Duration = Duration::from_secs(15);
/// Bytes after which a chunk of an event stream ends.
pub const EVENT_CHUNK_BYTES: usize = 16 << 10;

/// Largest frame between nodes, header included.
pub const FRAME_BYTES_MAX: usize = 8 << 20;
/// Most bytes of entries in one AppendEntries request, unless a single entry is larger.
pub const APPEND_BYTES_MAX: usize = 256 << 10;
/// Most frames that wait for their answer on one connection.
pub const FRAMES_INFLIGHT_MAX: usize = 4_096;
/// Most bytes that wait to be sent on one connection.
pub const SEND_QUEUE_BYTES_MAX: usize = 64 << 20;
/// How long a handshake may take.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Most accepted peer connections that have not completed their handshake.
pub const HANDSHAKES_INFLIGHT_MAX: usize = 64;
/// Shortest token that clients and peers share: what cannot be guessed.
pub const TOKEN_BYTES_MIN: usize = 16;
/// Longest such token.
pub const TOKEN_BYTES_MAX: usize = 1 << 10;
/// Most bytes of all users and roles, which change as one entry: some thousands of users.
pub const USERS_BYTES_MAX: usize = 512 << 10;
/// Most bytes of the prefixes and rules of one role.
pub const GRANT_BYTES_MAX: usize = 8 << 10;
/// Most roles of a user, and as many passwords and tokens.
pub const USER_ITEMS_MAX: usize = 16;
/// Longest name of a user, a role or a token.
pub const NAME_BYTES_MAX: usize = 64;
/// Most bytes of all libraries of functions, which change as one entry.
pub const LIBRARIES_BYTES_MAX: usize = 1 << 20;
/// Most functions of one library.
pub const LIBRARY_FUNCTIONS_MAX: usize = 1_000;
/// Longest handshake message after its fixed head. It must hold [`BOOTS_KEPT_MAX`] nonces.
pub const HANDSHAKE_BYTES_MAX: usize = 64 << 10;
/// Most accepted peer connections.
pub const CONNECTIONS_MAX: usize = 4 * NODES_MAX + HANDSHAKES_INFLIGHT_MAX;
/// Files that connections of clients leave to the log, to snapshots and to the connections between nodes.
pub const FILES_RESERVED: u64 = 512;
/// Shortest pause before a peer is dialled again.
pub const REDIAL_MIN: Duration = Duration::from_millis(50);
/// Longest such pause.
pub const REDIAL_MAX: Duration = Duration::from_secs(2);
/// Time between the exchanges of clocks and sequences on a connection.
pub const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// Exchanges of which the quickest tells how far away a peer is: the others may have had to wait.
pub const ROUND_TRIPS_KEPT: usize = 5;
/// Silence after which a connection is given up for dead.
pub const PEER_SILENCE_MAX: Duration = Duration::from_secs(5);
/// Longest text in a message between nodes: an address, or a sentence that says what is wrong.
pub const TEXT_BYTES_MAX: usize = 1 << 10;
/// Longest name of a zone: that of a label's value in Kubernetes, where such names often come from.
pub const ZONE_BYTES_MAX: usize = 63;
/// Most AppendEntries requests of one replication stream that wait for their answer.
pub const APPENDS_INFLIGHT_MAX: usize = 64;
/// Most bytes of such requests, unless a single one is larger.
pub const APPENDS_INFLIGHT_BYTES_MAX: usize = 8 << 20;
/// How long entries may be on their way to a follower because of others before them: where it takes
/// longer, fewer are sent at once.
pub const APPENDS_DELAY_MAX: Duration = Duration::from_secs(1);
/// Longest time for which a leader keeps to itself that an entry is committed, in case another one
/// leaves meanwhile and tells the followers.
pub const COMMIT_HOLD: Duration = Duration::from_millis(5);
/// How long a follower may take to store entries before the stream that sent them starts anew. Longer
/// than [`PEER_SILENCE_MAX`]: most often the connection tells before.
pub const APPEND_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Most chunks of one snapshot that wait for their answer.
pub const CHUNKS_INFLIGHT_MAX: usize = 8;
/// How long a peer may take to store a chunk of a snapshot.
pub const CHUNK_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a peer may take to publish and install a snapshot that it has received.
pub const INSTALL_ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
/// Most (boot, nonce) pairs that an identity keeps; the oldest go first.
pub const BOOTS_KEPT_MAX: usize = 4_096;
/// Most nodes in a cluster.
pub const NODES_MAX: usize = 100;
/// Most shards of a cluster that hold keys: all but the meta shard.
pub const SHARDS_MAX: u32 = 256;
/// Such shards of a new cluster, by default.
pub const SHARDS_DEFAULT: u32 = 6;
/// Fewest replicas of a shard, where there are as many nodes: they survive the loss of one.
pub const REPLICAS_MIN: u32 = 3;
/// Replicas of each shard of a new cluster, by default.
pub const REPLICAS_DEFAULT: u32 = 3;

/// How long a node must have been connected without a break before it is preferred as a leader, and
/// how long a leader leads before it looks for a better one: no decision is based on a moment.
pub const LEADER_STABLE_MIN: Duration = Duration::from_secs(5);
/// Time between two looks at who should lead what.
pub const LEADER_LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Most entries that a follower may lack and still be asked to lead: it gets them first, and until
/// then nobody can write.
pub const TRANSFER_LAG_ENTRIES_MAX: u64 = 64;
/// Most transfers of one shard within [`TRANSFERS_WINDOW`], those that an operator asks for aside.
pub const TRANSFERS_MAX: usize = 2;
/// The time in which they are counted.
pub const TRANSFERS_WINDOW: Duration = Duration::from_secs(60);
/// How long a leader that an operator chose stays, whatever the preference says.
pub const OPERATOR_CHOICE_STANDS: Duration = Duration::from_secs(600);
/// Most transfers that a node remembers; the oldest go first.
pub const MOVES_KEPT_MAX: usize = 1_024;
/// Transfers of one shard that it remembers.
pub const MOVES_KEPT_PER_SHARD: usize = 4;

/// Shards whose members change at the same time, at most: more would cost clients their latency.
pub const MEMBERSHIP_CHANGES_MAX: usize = 2;
/// Most decisions that a plan looks ahead.
pub const PLAN_STEPS_MAX: usize = 8 * (SHARDS_MAX as usize + 1);
/// Operations that the cluster's map remembers after their end. It is written into each entry that
/// begins one: replicas of different versions must agree on it.
pub const OPERATIONS_KEPT_MAX: u16 = 100;
/// How long a node that is to join, or to get a replica, may be silent before that is given up.
pub const NEW_NODE_PATIENCE: Duration = Duration::from_secs(30);

/// Most bytes in one write to the log: one batch of queued records.
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// Most records that wait for the log's writer.
pub const LOG_QUEUE_MAX: usize = 16_384;
/// How old what the log knows of the room on its disk may be. One segment is in reserve meanwhile.
pub const DISK_SPACE_AGE_MAX: Duration = Duration::from_millis(10);
/// Time until a disk that refused a new segment, though it seemed to have room, is asked again.
pub const SEGMENT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Time until a write of the log that the disk refused is tried again.
pub const LOG_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Time until a directory that could not be opened, for want of a descriptor, is tried again.
pub const DESCRIPTOR_WAIT: Duration = Duration::from_millis(10);
/// A disk that can hold fewer new files than this is full: a snapshot has several.
pub const FILES_FREE_MIN: u64 = 32;
/// Bytes of disk that a node keeps for its next start, which may find the disk full, besides the room that
/// reading the largest snapshot takes: it writes the identity anew.
pub const START_RESERVE_BYTES: usize = 2 << 20;
/// Time until a node that has started sees to that again, and then until it tries again.
pub const START_RESERVE_INTERVAL: Duration = Duration::from_secs(10);
/// Bytes of one log segment, by default.
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
/// Smallest setting of the segment size. A segment must hold its head, the largest batch and the
/// closing batch.
pub const SEGMENT_BYTES_MIN: u64 = 16 << 20;
/// Segments on disk past which shards that pin the oldest are made to snapshot, however large the data is,
/// by default.
pub const SEGMENTS_MAX_DEFAULT: usize = 32;
/// Segments that the log may have in any case, unless the setting says fewer.
pub const SEGMENTS_MIN: usize = 8;
/// Bytes of log for each byte of data that it may have besides.
pub const LOG_BYTES_PER_DATA: u64 = 3;
/// Bytes of log since the last snapshots, over all shards, past which some are due: a start applies them in
/// about ten seconds. Commands with values of 64 bytes take the longest for their size: some 32 MiB in a second.
pub const LOG_REPLAY_BYTES_MAX: u64 = 10 * (32 << 20);
/// Segments kept for reuse when they are no longer needed; more are deleted. One is the reserve.
pub const SEGMENTS_FREE_MAX: usize = 2;
/// Of a long log more are kept, for its length comes and goes with snapshots: one for so many in use.
pub const SEGMENTS_FREE_PART: usize = 4;
/// Snapshots that a starting node loads at the same time. Each needs a copy on disk and sled's cache meanwhile.
pub const SNAPSHOT_LOADS_MAX: u8 = 2;
/// Bytes of a new segment that are filled with zeros between two batches.
pub const SEGMENT_FILL_BYTES: usize = 1 << 20;
/// The part of the log's memory that leaders leave to followers: one in so many.
pub const LOG_FOLLOWER_PART: u64 = 8;
/// The part of the log's bound before which no shard is asked to snapshot: one in so many.
pub const LOG_SNAPSHOT_PART: u64 = 3;
/// The part of the log's memory that entries may keep which are on disk: one in so many.
pub const LOG_KEPT_PART: u64 = 3;
/// How long after a sync the log's writer leaves what nobody waits for, so that it goes with the next entries.
pub const LOG_LINGER: Duration = Duration::from_millis(5);
/// Most appends whose entries memory keeps, once they are on disk.
pub const LOG_APPENDS_KEPT: usize = 1 << 16;
/// Bytes of a segment in which the entries of a shard are found by one place, and by reading on.
pub const LOG_STRETCH_BYTES: u64 = 256 << 10;
/// Bytes of entries that a start applies at a time, unless a single one is larger.
pub const REPLAY_BYTES: u64 = 1 << 20;
/// Bytes that are read from a segment at once, unless a batch is larger.
pub const LOG_READ_AHEAD_BYTES: usize = 64 << 10;
/// Most readers of old entries at the same time. Each has a batch in memory.
pub const LOG_READERS_MAX: usize = 4;
/// The part of a segment that a quiet shard's entries may take and still be written again, to
/// free the oldest segment, instead of waiting for a snapshot: one in so many.
pub const LOG_REPLACE_PART: u64 = 16;
/// Most bytes of log entries in memory, over all shards, by default.
pub const LOG_MEMORY_BYTES_DEFAULT: u64 = 192 << 20;

/// Bytes of one chunk of a snapshot's content. Above a quarter of sled's segment a value becomes a
/// file of its own, so stay below.
pub const CHUNK_BYTES: usize = 96 << 10;
/// Bytes of a snapshot written between two pauses.
pub const SNAPSHOT_PACE_BYTES: usize = 1 << 20;
/// Length of such a pause: at most 200 MiB/s are taken from the log.
pub const SNAPSHOT_PACE_PAUSE: Duration = Duration::from_millis(5);
/// Bytes of sled's own cache, for each snapshot that is being written or read. What bounds its
/// memory is the size of a row.
pub const SLED_CACHE_BYTES: u64 = 16 << 20;
/// Bytes of a chunk that sled stores under one key. It keeps some 4,096 of them in memory.
pub const SLED_ROW_BYTES: usize = 4 << 10;
/// Bytes that are copied at once when a snapshot is opened or sealed. The disk has each piece before
/// the next one is copied, so the log's syncs wait for one at most.
pub const SNAPSHOT_COPY_BYTES: usize = 1 << 20;
/// Most bytes of a removed directory that the file system gets back at once.
pub const FREED_BYTES_MAX: u64 = 4 << 20;
/// Snapshots that a shard keeps on disk: the newest and the one to fall back to. A test holds the
/// code to it.
pub const SNAPSHOTS_KEPT: usize = 2;

/// Most askers that wait for a snapshot of a shard.
pub const SNAPSHOT_ASKERS_MAX: usize = 8;

/// How long a node may take to answer a step of founding a cluster.
pub const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two announcements of a node's new addresses, at first.
pub const ANNOUNCE_RETRY_MIN: Duration = Duration::from_secs(1);
/// Longest such time.
pub const ANNOUNCE_RETRY_MAX: Duration = Duration::from_secs(60);
/// Bytes on their way in one direction of a simulated connection.
pub const SIM_PIPE_BYTES: usize = 256 << 10;
/// Longest piece in which they arrive.
pub const SIM_SEGMENT_BYTES: usize = 16 << 10;
/// Most simulated connections that wait to be accepted.
pub const SIM_BACKLOG_MAX: usize = 256;

/// Longest time that a request may ask for.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// Time for a write that names none.
pub const WRITE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// Time for planning a change of the cluster's members, and beginning it, that names none.
pub const CHANGE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);
/// Time for a read that names none.
pub const READ_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);

const _: () = assert!(USERS_BYTES_MAX < TRANSACTION_BYTES_MAX);
// A script is forwarded with the rights of its caller.
const _: () = assert!(ENTRY_BYTES_MAX + (USER_ITEMS_MAX + 2) * GRANT_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX < ENTRY_BYTES_MAX);
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX < TRANSACTION_BYTES_MAX);
const _: () = assert!(2 * (TRANSACTION_FOUND_BYTES_MAX as usize) < FRAME_BYTES_MAX);
const _: () = assert!(APPEND_BYTES_MAX + ENTRY_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(APPEND_BYTES_MAX + ENTRY_BYTES_MAX < BATCH_BYTES_MAX);
const _: () = assert!(PEER_SILENCE_MAX.as_millis() < APPEND_ANSWER_TIMEOUT.as_millis());
const _: () = assert!(8 * BOOTS_KEPT_MAX + 5 * TEXT_BYTES_MAX < HANDSHAKE_BYTES_MAX);
const _: () = assert!(CHUNK_BYTES < FRAME_BYTES_MAX);
const _: () = assert!((CONNECTIONS_MAX as u64) < FILES_RESERVED);
const _: () = assert!(6 * (KEY_BYTES_MAX + VALUE_BYTES_MAX) + 1_024 < IMPORT_LINE_BYTES_MAX);
const _: () = assert!(2 * STRETCH_BYTES_MAX <= PAGE_BYTES_MAX);
const _: () = assert!(
    STRETCH_BYTES_MAX + VALUE_BYTES_MAX + 64 * PAGE_KEYS_MAX + KEY_BYTES_MAX < FRAME_BYTES_MAX
);
const _: () = assert!(2 * TEXT_BYTES_MAX * NODES_MAX < ENTRY_BYTES_MAX / 2);
const _: () = assert!(8 * NODES_MAX * (SHARDS_MAX as usize + 1) < ENTRY_BYTES_MAX / 2);
const _: () = assert!((SHARDS_MAX as usize + 1) * (100 + 16 * NODES_MAX) < FRAME_BYTES_MAX);
const _: () = assert!(2 * EXCHANGE_INTERVAL.as_millis() < PEER_SILENCE_MAX.as_millis());
const _: () = assert!(2 * (BATCH_BYTES_MAX as u64) <= SEGMENT_BYTES_MIN);
const _: () = assert!(TRANSFERS_MAX <= MOVES_KEPT_PER_SHARD);
const _: () = assert!(2 * EXCHANGE_INTERVAL.as_millis() < LEADER_STABLE_MIN.as_millis());
const _: () = assert!(0 < EXPIRED_PER_ENTRY_MAX);
const _: () =
    assert!(BATCH_CALLS_MAX <= SCRIPT_WRITES_MAX && SCRIPT_WRITES_MAX <= u16::MAX as usize);
const _: () = assert!(CHUNK_BYTES < 128 << 10);
