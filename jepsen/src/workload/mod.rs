//! Workloads: the operations that clients perform.
//!
//! | Workload | Clients | It claims |
//! |---|---|---|
//! | `register` | read in all three modes, write, compare-and-swap and delete a few keys at a time | each key is one register: linearizable, or as fresh as the mode promises |
//! | `cas` | compare-and-swap few keys by what they saw of them last, which is often old, and read, write and delete them | the same, and what a refusal shows is true |
//! | `counter` | increment few keys by one, and read them | each increment is counted once, and none that was refused |
//! | `ttl` | write keys for 50 ms to 5 s, or for good, and read them in all three modes | a key expires by log time: not earlier, not later, and for ever |
//! | `cache` | the same as in `register`, with many keys and large values, at nodes whose memory holds a part of them | a key may vanish at any time, and what is gone does not come back; else as `register` |
//! | `bank` | move money between accounts of one slot or of several shards, and read all of them at once | no money is made or lost, and each reading is of one state |
//! | `append` | append to a few lists, and read them whole | each list is linearizable |
//! | `queue` | push to a few lists and pop from them, mostly by blocking pops; at the end drain them | each item is delivered once and in order, unless a pop had an unknown outcome |
//! | `txn` | append to lists of any shards and read them, in transactions, scripts and single commands | all of it is strictly serializable |
//! | `retry` | as in `counter`, but repeat increments with their idempotency keys at other nodes | each increment is counted once, however often it was sent |
//! | `lock` | read a counter and write it back under a lock, and now and then pause in between until the session has expired | no two hold a lock, and no fenced update is lost |
//! | `unfenced-lock` | the same without fences | the same, which is false: it shows that the check can fail |
//! | `election` | campaign, resign and look who leads | one leader at a time, each with a greater token |
//! | `ephemeral` | store keys of several shards under a session, close it or let it expire, and read them at once | they exist as long as their session, and vanish together |
//! | `near-cache` | read through near caches, and write | no read is older than its bound, and each client reads its own writes |
//! | `set` | add elements, each a key of its own, and list them; at the end all through every node | an element that was acknowledged is in the set, one that certainly failed is not |
//! | `mixed` | run most of the above at once on a few slots, send pipelines, and take backups | all of their claims; pipelines keep their order; a backup is whole, and of one instant |
//!
//! Values come from one counter, so each identifies its write. Each client has one request in
//! flight; some pick any node, some stick to one, and some route to the leader themselves. After an
//! indeterminate operation a client continues under a new process number.
//!
//! ```text
//!   registers  single-key workloads                     bank, set, transactions   multi-key workloads
//!   locks, ephemeral   workloads of sessions            mixed, backups   many workloads at once
//!   session    one client: its routing, and what it records
//!   connection HTTP requests and their outcomes         redis       the same for the Redis protocol
//!   socket     TCP for the other two protocols          memcached   the same for memcached's
//! ```

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_cli::launch::RedisAddresses;
use steadfast_client::api::slot;
use steadfast_client::kv::Condition;
use steadfast_client::token::Token;
use steadfast_client::{Client, ClientError};
use tokio::task::JoinSet;

use crate::history::{HistoryRecorder, ReadMode};

mod backups;
mod bank;
mod connection;
mod ephemeral;
mod lists;
mod locks;
mod memcached;
mod mixed;
mod near_cache;
mod redis;
mod registers;
mod reply;
mod session;
mod set;
mod socket;
mod transactions;

use backups::TakenBackup;
use session::WorkloadClient;

/// How long one final read may take, and how often it is tried.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(5);
const FINAL_READ_ATTEMPTS: usize = 6;
/// The memory limit of a node in the `cache` workload.
pub(crate) const CACHE_BYTES_MAX: u64 = 1 << 20;
const CACHE_VALUE_BYTES: usize = 16 << 10;
/// Keys in use: twice as many as fit in memory.
const CACHE_KEYS: u32 = 128;
/// The shortest TTL that a session can have.
const SESSION_TTL: Duration = Duration::from_secs(2);
/// How long a client pauses for its session to expire, unless a failover extends that.
const CLIENT_PAUSE: Duration = Duration::from_secs(3);
/// How many clients per node read the keys back at the end of a run.
const FINAL_READERS: usize = 8;
/// `mixed` uses one slot of each shard, but at least this many, so that requests span slots on one shard too.
const SHARED_SLOTS_MIN: u32 = 3;

/// What clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum WorkloadKind {
    /// Reads, writes, swaps and deletes of a few keys.
    Register,
    /// Contended compare-and-swap on a few keys, by version.
    Cas,
    /// Counter increments.
    Counter,
    /// Keys with a TTL.
    Ttl,
    /// More keys than fit in memory, so nodes evict.
    Cache,
    /// Added elements, which must never be lost.
    Set,
    /// Multi-key transfers between accounts.
    Bank,
    /// List appends and reads.
    Append,
    /// Queues with blocking pops.
    Queue,
    /// Transactions and scripts on lists of several shards.
    Txn,
    /// Increments that are repeated with their idempotency keys.
    Retry,
    /// Fenced updates under locks, by clients that sometimes pause.
    Lock,
    /// The same without fences. It loses updates, so its verdict is `invalid`.
    UnfencedLock,
    /// Elections, and observers of their leaders.
    Election,
    /// Keys of several shards that end with their session.
    Ephemeral,
    /// Reads through the near cache of the Rust client.
    NearCache,
    /// Most other workloads at once on a few slots, in all protocols, with pipelines and backups.
    Mixed,
}

/// What clients speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum WorkloadProtocol {
    /// HTTP.
    #[default]
    Http,
    /// The Redis protocol, with WATCH, MULTI and EXEC.
    Redis,
    /// The text protocol of memcached, with gets and cas.
    Memcached,
}

impl WorkloadProtocol {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Redis => "redis",
            Self::Memcached => "memcached",
        }
    }
}

impl WorkloadKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Cas => "cas",
            Self::Counter => "counter",
            Self::Ttl => "ttl",
            Self::Cache => "cache",
            Self::Set => "set",
            Self::Bank => "bank",
            Self::Append => "append",
            Self::Queue => "queue",
            Self::Txn => "txn",
            Self::Retry => "retry",
            Self::Lock => "lock",
            Self::UnfencedLock => "unfenced-lock",
            Self::Election => "election",
            Self::Ephemeral => "ephemeral",
            Self::NearCache => "near-cache",
            Self::Mixed => "mixed",
        }
    }

    pub(crate) fn default_protocol(self) -> WorkloadProtocol {
        if matches!(self, Self::Append | Self::Queue | Self::Txn) {
            WorkloadProtocol::Redis
        } else {
            WorkloadProtocol::Http
        }
    }

    pub(crate) fn why_unsupported(self, protocol: WorkloadProtocol) -> Option<&'static str> {
        if self == Self::Mixed {
            return (protocol != self.default_protocol()).then_some("its clients speak all protocols at once");
        }
        if protocol == WorkloadProtocol::Memcached {
            let is_supported = matches!(self, Self::Register | Self::Cas | Self::Counter);
            return (!is_supported).then_some("only `register`, `cas` and `counter` speak the memcached protocol");
        }
        if protocol == WorkloadProtocol::Http && self.default_protocol() == WorkloadProtocol::Redis {
            return Some("its clients speak only the Redis protocol");
        }
        if protocol == WorkloadProtocol::Redis
            && (matches!(self, Self::Retry | Self::NearCache) || self.uses_sessions())
        {
            return Some("its clients speak only HTTP");
        }
        let needs_versions = matches!(self, Self::Ttl | Self::Cache) && protocol == WorkloadProtocol::Redis;
        needs_versions.then_some("it is checked by versions and log times, which answers over Redis do not name")
    }

    /// Returns the names of the parts that the history must show, if the workload has parts.
    pub(crate) fn part_names(self) -> BTreeSet<String> {
        if self == Self::Mixed { mixed::part_names() } else { BTreeSet::new() }
    }

    fn uses_sessions(self) -> bool {
        matches!(self, Self::Lock | Self::UnfencedLock | Self::Election | Self::Ephemeral)
    }

    /// Whether the workload reads single keys. The others ask about locks and sessions, whose answers name no
    /// revisions.
    pub(crate) fn reads_keys(self) -> bool {
        !matches!(self, Self::Election | Self::Ephemeral)
    }

    pub(crate) fn allows_eviction(self) -> bool {
        self == Self::Cache
    }

    /// Returns the length to which the workload pads the numbers that it stores, with zeros.
    fn value_bytes_min(self) -> usize {
        if self.allows_eviction() { CACHE_VALUE_BYTES } else { 0 }
    }

    pub(crate) fn read_modes(self, protocol: WorkloadProtocol) -> &'static [ReadMode] {
        let in_all = matches!(self, Self::Register | Self::Cas | Self::Ttl | Self::Cache | Self::Mixed);
        if in_all && protocol == WorkloadProtocol::Http {
            &[ReadMode::Linearizable, ReadMode::Lease, ReadMode::Stale]
        } else if self.reads_keys() {
            &[ReadMode::Linearizable]
        } else {
            &[]
        }
    }

    pub(crate) fn key_pool(self, shards: u32, protocol: WorkloadProtocol) -> RotatingKeyPool {
        let (count, operations) = match self {
            // Many clients for one key.
            Self::Cas => (shards, 1000),
            Self::Counter | Self::Retry | Self::Bank => (shards, 2000),
            // Enough that others go on while a paused client holds one.
            Self::Lock | Self::UnfencedLock | Self::Election => (shards.saturating_mul(2), 2000),
            // Each read puts a whole list into the history, and each unknown pop excuses a later loss in its queue.
            Self::Append | Self::Queue => (shards, 200),
            Self::Txn => (shards.saturating_add(2), 100),
            // Leave time between writes of a key; an indeterminate one weakens later checks.
            Self::Ttl => (shards.saturating_mul(10), 150),
            Self::Register => (shards.saturating_mul(2), 1000),
            // Keys stay in use while their readers are cut off.
            Self::NearCache => (shards.saturating_mul(2), 5000),
            Self::Cache => (CACHE_KEYS, 1000),
            Self::Set | Self::Ephemeral | Self::Mixed => (1, 1),
        };
        // Without versions an order has to be searched for, which takes long where there is much to order.
        let is_searched = protocol != WorkloadProtocol::Http && matches!(self, Self::Register | Self::Cas);
        RotatingKeyPool::new(shards, count, if is_searched { 150 } else { operations })
    }

    pub(crate) fn spawn_clients(self, shared: &Arc<WorkloadContext>, concurrency: usize) -> JoinSet<()> {
        let mut clients = JoinSet::new();
        if self == Self::Mixed {
            mixed::spawn_clients(shared, concurrency, &mut clients);
        } else {
            self.spawn_numbered_clients(shared, 0..concurrency, &mut clients);
        }
        clients
    }

    fn spawn_numbered_clients(self, shared: &Arc<WorkloadContext>, numbers: Range<usize>, clients: &mut JoinSet<()>) {
        for number in numbers {
            let session = WorkloadClient::new(shared, number);
            match self {
                Self::Set => clients.spawn(set::run_set_client(session)),
                Self::Bank => clients.spawn(bank::run_bank_client(session)),
                Self::Txn => clients.spawn(transactions::run_transaction_client(session)),
                Self::Append | Self::Queue => clients.spawn(lists::run_list_client(session, self)),
                Self::Lock | Self::UnfencedLock | Self::Election => {
                    clients.spawn(locks::run_lock_client(session, self))
                }
                Self::Ephemeral => clients.spawn(ephemeral::run_ephemeral_client(session)),
                Self::NearCache => clients.spawn(near_cache::run_near_cache_client(session, number)),
                Self::Register | Self::Cas | Self::Counter | Self::Retry | Self::Ttl | Self::Cache => {
                    clients.spawn(registers::run_register_client(session, registers::action_weights(self)))
                }
                Self::Mixed => unreachable!("only its parts have clients"),
            };
        }
    }

    /// Stops the clients, and waits for their pending operations.
    pub(crate) async fn stop_clients(shared: &WorkloadContext, clients: JoinSet<()>) {
        shared.stop.store(true, Ordering::Relaxed);
        clients.join_all().await;
    }

    /// Reads every key through every node.
    pub(crate) async fn run_final_reads(self, shared: &Arc<WorkloadContext>) {
        if self == Self::Mixed { mixed::read_all_parts(shared).await } else { self.read_all_keys(shared).await }
    }

    async fn read_all_keys(self, shared: &Arc<WorkloadContext>) {
        match self {
            Self::Register | Self::Cas | Self::Ttl | Self::Cache => registers::read_all_registers(self, shared).await,
            Self::Counter | Self::Retry | Self::Lock | Self::UnfencedLock => {
                registers::read_all_registers(Self::Counter, shared).await;
            }
            Self::NearCache => registers::read_all_registers(Self::Register, shared).await,
            Self::Election => locks::observe_all(shared).await,
            Self::Ephemeral => ephemeral::look_up_latest(shared).await,
            Self::Set => set::read_whole_set(shared).await,
            Self::Bank => bank::read_all_banks(shared).await,
            Self::Txn => transactions::read_all_lists(shared).await,
            Self::Append | Self::Queue => lists::read_all_lists(self, shared).await,
            Self::Mixed => unreachable!("only its parts have keys"),
        }
    }

    /// Deletes the run's keys, best effort, to leave an existing cluster as it was.
    ///
    /// That is no part of the history.
    pub(crate) async fn delete_keys(self, shared: &WorkloadContext, client: &Client) {
        let elements = shared.values.load(Ordering::Relaxed);
        let keys = if self == Self::Set { elements } else { shared.keys.total_keys_issued() };
        for number in 0..keys {
            let keys = if self == Self::Bank {
                bank::Bank::new(shared, number).accounts
            } else {
                vec![shared.key_name(number)]
            };
            for key in keys {
                // What is left is named like the run, and harmless.
                drop(client.delete(key.as_bytes(), &Condition::Always).await);
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct OkFailInfoCounters {
    pub(crate) ok: AtomicU64,
    pub(crate) fail: AtomicU64,
    pub(crate) info: AtomicU64,
}

#[derive(Debug)]
pub(crate) struct WorkloadContext {
    pub(crate) recorder: Arc<HistoryRecorder>,
    /// The machines that the clients use, not all of which need be members.
    pub(crate) machines: Vec<JepsenNodeEndpoints>,
    pub(crate) counts: Arc<OkFailInfoCounters>,
    seed: u64,
    prefix: String,
    protocol: WorkloadProtocol,
    token: Option<Token>,
    stop: Arc<AtomicBool>,
    processes: Arc<AtomicU64>,
    values: AtomicU64,
    /// The minimum size of a value.
    value_bytes: usize,
    /// Whether each client stays with one node, and waits out an election.
    is_patient: bool,
    /// Whether the workload is all about requests across shards, so that no client routes to leaders itself.
    always_spans_shards: bool,
    keys: RotatingKeyPool,
    /// The name of the part of `mixed` that these clients are.
    part: Option<String>,
    /// In `mixed`: the workloads that run together, each with keys and values of its own.
    parts: Vec<(WorkloadKind, Arc<Self>)>,
    /// In `mixed`: the pause after each backup.
    backup_interval: Duration,
    /// The backups that are still to be restored.
    backups: Mutex<Vec<TakenBackup>>,
    /// The mutant that the nodes are told of, which may be one of clients.
    #[cfg(feature = "mutants")]
    mutant: Option<String>,
}

impl WorkloadContext {
    /// Returns what the clients of a run share, which speak HTTP. It writes to keys that begin with `prefix`.
    pub(crate) fn new(
        recorder: Arc<HistoryRecorder>,
        machines: Vec<JepsenNodeEndpoints>,
        prefix: String,
        seed: u64,
        keys: RotatingKeyPool,
    ) -> Self {
        Self {
            recorder,
            machines,
            counts: Arc::default(),
            seed,
            prefix,
            protocol: WorkloadProtocol::Http,
            token: None,
            stop: Arc::default(),
            processes: Arc::default(),
            values: AtomicU64::new(1),
            value_bytes: 0,
            is_patient: false,
            always_spans_shards: false,
            part: None,
            parts: Vec::new(),
            backup_interval: Duration::ZERO,
            backups: Mutex::default(),
            #[cfg(feature = "mutants")]
            mutant: None,
            keys,
        }
    }

    pub(crate) fn with_workload(
        self,
        workload: WorkloadKind,
        protocol: WorkloadProtocol,
        token: Option<Token>,
    ) -> Self {
        let always_spans_shards = workload.uses_sessions()
            || protocol == WorkloadProtocol::Redis && matches!(workload, WorkloadKind::Bank | WorkloadKind::Txn);
        Self { protocol, token, always_spans_shards, value_bytes: workload.value_bytes_min(), ..self }
    }

    #[cfg(feature = "mutants")]
    pub(crate) fn with_mutant(self, mutant: Option<String>) -> Self {
        Self { mutant, ..self }
    }

    pub(crate) fn with_patience(self, is_patient: bool) -> Self {
        Self { is_patient, ..self }
    }

    /// Returns the backups that were completed, in order. Each must be restored, or its reads stay open.
    pub(crate) fn take_backups(&self) -> Vec<TakenBackup> {
        std::mem::take(&mut self.backups.lock())
    }

    /// Returns the indexes of the machines known to be cluster members.
    fn member_indexes(&self) -> Vec<usize> {
        let places = 0..self.machines.len();
        places.filter(|place| self.machines[*place].node_id().is_some()).collect()
    }

    fn allocate_process_id(&self) -> u64 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }

    fn next_unique_value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed)
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn key_name(&self, number: u64) -> String {
        self.keys.key_name(&self.prefix, number)
    }
}

pub(crate) fn build_client(
    endpoints: &[String],
    timeout: Option<Duration>,
    token: Option<&Token>,
) -> Result<Client, ClientError> {
    // Repeats would hide what a node says of a write.
    let client = Client::new(endpoints, timeout)?.without_repeats();
    Ok(token.map_or(client.clone(), |token| client.with_token(token.clone())))
}

/// A machine that clients ask. Clones share what is known of its node.
///
/// A machine keeps its number and addresses for the whole run, but its node id may change: a
/// removed node is succeeded by a new one on an empty directory. So ids are learned from the nodes.
#[derive(Clone, Debug)]
pub(crate) struct JepsenNodeEndpoints {
    /// Where the machine serves clients over HTTP.
    pub(crate) endpoint: String,
    /// Where the machine serves clients that speak the Redis protocol, if it does.
    pub(crate) redis: Option<RedisAddresses>,
    pub(crate) memcached: Option<SocketAddr>,
    /// The id of the machine's node; 0, which is no id: it belongs to no cluster.
    node: Arc<AtomicU32>,
}

impl JepsenNodeEndpoints {
    /// Returns a machine whose node has this id; `None`: it belongs to no cluster.
    pub(crate) fn new(node: Option<u32>, endpoint: String) -> Self {
        Self { endpoint, redis: None, memcached: None, node: Arc::new(AtomicU32::new(node.unwrap_or(0))) }
    }

    /// Returns the last reported id of the machine's node; `None`: it belongs to no cluster.
    pub(crate) fn node_id(&self) -> Option<u32> {
        Some(self.node.load(Ordering::Relaxed)).filter(|node| *node != 0)
    }

    pub(crate) fn set_node_id(&self, node: Option<u32>) {
        self.node.store(node.unwrap_or(0), Ordering::Relaxed);
    }
}

/// The keys of a run, by number: some are in use at a time, each for a while.
///
/// A key is retired after some operations, which keeps each key's history short. Successive keys go
/// to successive shards, assuming the slot layout of a new cluster; another layout only skews the
/// spread.
#[derive(Debug)]
pub(crate) struct RotatingKeyPool {
    /// The active keys and their use counts.
    active: Mutex<Vec<(u64, u64)>>,
    next: AtomicU64,
    shards: u32,
    /// Operations after which a key retires.
    operations_per_key: u64,
    /// The hash tags that keys take in turn. Without any, keys spread over all slots.
    tags: Vec<String>,
}

impl RotatingKeyPool {
    /// Creates the active keys for these shards, with their lifetime in operations.
    fn new(shards: u32, count: u32, operations_per_key: u64) -> Self {
        let count = u64::from(count.max(1));
        let active = (0..count).map(|number| (number, 0)).collect();
        let next = AtomicU64::new(count);
        Self { active: Mutex::new(active), next, shards: shards.max(1), operations_per_key, tags: Vec::new() }
    }

    /// Returns a pool with `count` active keys, in the few slots that all such pools share. Its first key is in slot
    /// number `first` of those.
    fn in_shared_slots(self, count: u32, first: usize) -> Self {
        let slots = 0..self.shards.max(SHARED_SLOTS_MIN);
        let mut tags: Vec<_> = slots.map(|number| self.key_name("", number.into())).collect();
        let first = first % tags.len();
        tags.rotate_left(first);
        Self { tags, ..Self::new(self.shards, count, self.operations_per_key) }
    }

    /// Returns the name of a key. What follows the number puts it into its shard.
    fn key_name(&self, prefix: &str, number: u64) -> String {
        if let Some(index) = number.checked_rem(self.tags.len() as u64) {
            return format!("{prefix}{number}{{{}}}", self.tags[usize::try_from(index).unwrap_or_default()]);
        }
        let shard = u32::try_from(number % u64::from(self.shards)).unwrap_or_default() + 1;
        let name = |more: u32| format!("{prefix}{number}.{more}");
        let is_there = |name: &String| self.shard_of_key(name) == shard;
        (0..).map(name).find(is_there).expect("each shard has slots, and names reach them all")
    }

    fn total_keys_issued(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    /// Returns a key to use once, chosen by a number between 0 and 1.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a small index")]
    fn pick_key_and_rotate_if_used_up(&self, fraction: f64) -> u64 {
        let mut active = self.active.lock();
        let last = active.len() - 1;
        let (number, uses) = &mut active[((fraction * (last + 1) as f64) as usize).min(last)];
        *uses += 1;
        let chosen = *number;
        if self.operations_per_key <= *uses {
            (*number, *uses) = (self.next.fetch_add(1, Ordering::Relaxed), 0);
        }
        chosen
    }

    /// Returns the shard of a key in a cluster that was bootstrapped with `shards` shards, from 1: their ranges of
    /// slots are as equal as can be, one after another.
    fn shard_of_key(&self, key: &str) -> u32 {
        let slot = u32::from(slot::of(key.as_bytes()));
        let begins = |shard: u32| (shard - 1) * u32::from(slot::COUNT) / self.shards;
        (1..=self.shards).rev().find(|&shard| begins(shard) <= slot).unwrap_or(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workload_key_pool_replaces_a_used_up_key_with_a_new_one() {
        let keys = RotatingKeyPool::new(6, 2, 1000);
        for _ in 0..1000 {
            assert_eq!(keys.pick_key_and_rotate_if_used_up(0.0), 0);
        }
        assert_eq!(keys.pick_key_and_rotate_if_used_up(0.0), 2);
        assert_eq!(keys.pick_key_and_rotate_if_used_up(0.999), 1);
        assert_eq!(keys.total_keys_issued(), 3);
    }

    #[test]
    fn workload_spreads_successive_keys_over_successive_shards() {
        for shards in [1, 3, 6, 7, 256] {
            let keys = RotatingKeyPool::new(shards, 1, 1);
            for number in 0..u64::from(2 * shards) {
                let name = keys.key_name("r", number);
                assert!(name.starts_with(&format!("r{number}.")), "{name}");
                let shard = u64::from(keys.shard_of_key(&name) - 1);
                assert_eq!(shard, number % u64::from(shards), "{name}");
            }
        }
        // As servers spread them: 16384 slots, this one in slot 12182.
        assert_eq!([1, 3, 6].map(|shards| RotatingKeyPool::new(shards, 1, 1).shard_of_key("foo")), [1, 3, 5]);
    }
}
