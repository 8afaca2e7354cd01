//! Workloads: the operations that clients perform.
//!
//! | Workload | Clients | It claims |
//! |---|---|---|
//! | `register` | read in all three modes, write, compare-and-swap and delete a few keys at a time | each key is one register: linearizable, or as fresh as the mode promises |
//! | `cas` | compare-and-swap few keys by what they saw of them last, which is often old, and read, write and delete them | the same, and what a refusal shows is true |
//! | `counter` | increment few keys by one, and read them | each increment is counted once, and none that was refused |
//! | `ttl` | write keys for 50 ms to 5 s, or for good, and read them in all three modes | a key expires by log time: not earlier, not later, and for ever |
//! | `cache` | the same as in `register`, with many keys and large values, at nodes whose memory holds a part of them | a key may vanish at any time, and what is gone does not come back; else as `register` |
//! | `bank` | move money between accounts of one slot, and read all of them at once | no money is made or lost, and each reading is of one state |
//! | `append` | append to a few lists, and read them whole | each list is linearizable |
//! | `queue` | push to a few lists and pop from them, mostly by blocking pops; at the end drain them | each item is delivered once and in order, unless a pop had an unknown outcome |
//! | `set` | add elements, each a key of its own, and list them; at the end all through every node | an element that was acknowledged is in the set, one that certainly failed is not |
//!
//! Values come from one counter, so each identifies its write. Each client has one request in
//! flight; some pick any node, some stick to one, and some route to the leader themselves. After an
//! indeterminate operation a client continues under a new process number.
//!
//! ```text
//!   registers  single-key workloads                     bank, set   multi-key workloads
//!   session    one client: its routing, and what it records
//!   connection HTTP requests and their outcomes         redis       the same for the Redis protocol
//! ```

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use steadfast_cli::api::slot;
use steadfast_cli::client::kv::Condition;
use steadfast_cli::client::token::Token;
use steadfast_cli::client::{Client, ClientError};
use steadfast_cli::launch::RedisPorts;
use tokio::task::JoinSet;

use crate::history::{Mode, Recorder};

mod bank;
mod connection;
mod lists;
mod redis;
mod registers;
mod reply;
mod session;
mod set;

use session::Session;

/// How long one final read may take, and how often it is tried.
const FINAL_TIMEOUT: Duration = Duration::from_secs(5);
const FINAL_ATTEMPTS: usize = 6;
/// The memory limit of a node in the `cache` workload.
pub(crate) const CACHE_BYTES_MAX: u64 = 1 << 20;
/// Bytes of each of their values.
const CACHE_VALUE_BYTES: usize = 16 << 10;
/// How many of them are in use: twice as many as there is room for.
const CACHE_KEYS: u32 = 128;
/// Clients of a node that read in the end.
const FINAL_READERS: usize = 8;

/// What clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Workload {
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
}

/// What clients speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Protocol {
    /// HTTP.
    #[default]
    Http,
    /// The Redis protocol, with WATCH, MULTI and EXEC.
    Redis,
}

impl Workload {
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
        }
    }

    /// Returns what its clients speak by default.
    pub(crate) fn protocol(self) -> Protocol {
        if matches!(self, Self::Append | Self::Queue) { Protocol::Redis } else { Protocol::Http }
    }

    /// Returns why the workload does not support this protocol, if so.
    pub(crate) fn unsupported(self, protocol: Protocol) -> Option<&'static str> {
        if protocol == Protocol::Http && self.protocol() == Protocol::Redis {
            return Some("its clients speak only the Redis protocol");
        }
        let needs_versions =
            matches!(self, Self::Ttl | Self::Cache | Self::Bank) && protocol == Protocol::Redis;
        needs_versions.then_some(
            "it is checked by versions and log times, which answers over Redis do not name",
        )
    }

    pub(crate) fn evicts(self) -> bool {
        self == Self::Cache
    }

    /// Returns how many bytes each value has at least: numbers begin with zeros.
    fn value_bytes(self) -> usize {
        if self.evicts() { CACHE_VALUE_BYTES } else { 0 }
    }

    /// Returns the modes that its clients read in.
    pub(crate) fn modes(self, protocol: Protocol) -> &'static [Mode] {
        let in_all = matches!(self, Self::Register | Self::Cas | Self::Ttl | Self::Cache);
        if in_all && protocol == Protocol::Http {
            &[Mode::Linearizable, Mode::Lease, Mode::Stale]
        } else {
            &[Mode::Linearizable]
        }
    }

    /// Returns the keys of a run with this many shards.
    pub(crate) fn keys(self, shards: u32, protocol: Protocol) -> Keys {
        let (count, operations) = match self {
            // Many clients for one key.
            Self::Cas => (shards, 1000),
            Self::Counter | Self::Bank => (shards, 2000),
            // Each read puts a whole list into the history, and each unknown pop excuses a later loss in its queue.
            Self::Append | Self::Queue => (shards, 200),
            // Leave time between writes of a key; an indeterminate one weakens later checks.
            Self::Ttl => (shards.saturating_mul(10), 150),
            Self::Register => (shards.saturating_mul(2), 1000),
            Self::Cache => (CACHE_KEYS, 1000),
            Self::Set => (1, 1),
        };
        // Without versions an order has to be searched for, which takes long where there is much to order.
        let is_searched = protocol == Protocol::Redis && matches!(self, Self::Register | Self::Cas);
        Keys::new(shards, count, if is_searched { 150 } else { operations })
    }

    /// Starts this many clients.
    pub(crate) fn start(self, shared: &Arc<Shared>, concurrency: usize) -> JoinSet<()> {
        let mut clients = JoinSet::new();
        for number in 0..concurrency {
            let session = Session::new(shared, number);
            match self {
                Self::Set => clients.spawn(set::run(session)),
                Self::Bank => clients.spawn(bank::run(session)),
                Self::Append | Self::Queue => clients.spawn(lists::run(session, self)),
                Self::Register | Self::Cas | Self::Counter | Self::Ttl | Self::Cache => {
                    clients.spawn(registers::run(session, registers::mix(self)))
                }
            };
        }
        clients
    }

    /// Has all clients end once they have their answers.
    pub(crate) async fn finish(shared: &Shared, clients: JoinSet<()>) {
        shared.stop.store(true, Ordering::Relaxed);
        clients.join_all().await;
    }

    /// Reads every key through every node.
    pub(crate) async fn read_all(self, shared: &Arc<Shared>) {
        match self {
            Self::Register | Self::Cas | Self::Counter | Self::Ttl | Self::Cache => {
                registers::read_all(self, shared).await;
            }
            Self::Set => set::read_all(shared).await,
            Self::Bank => bank::read_all(shared).await,
            Self::Append | Self::Queue => lists::read_all(self, shared).await,
        }
    }

    /// Deletes the run's keys, best effort, to leave an existing cluster as it was.
    ///
    /// That is no part of the history.
    pub(crate) async fn clean(self, shared: &Shared, client: &Client) {
        let elements = shared.values.load(Ordering::Relaxed);
        let keys = if self == Self::Set { elements } else { shared.keys.used() };
        for key in (0..keys).map(|number| shared.key(number)) {
            let keys = if self == Self::Bank { bank::accounts(&key) } else { vec![key] };
            for key in keys {
                // What is left is named like the run, and harmless.
                drop(client.delete(key.as_bytes(), &Condition::Always).await);
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) ok: AtomicU64,
    pub(crate) fail: AtomicU64,
    pub(crate) info: AtomicU64,
}

/// What all clients of a run share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) recorder: Arc<Recorder>,
    /// The machines that they use, not all of which need be members.
    pub(crate) machines: Vec<Machine>,
    pub(crate) counts: Counts,
    seed: u64,
    prefix: String,
    protocol: Protocol,
    token: Option<Token>,
    stop: AtomicBool,
    processes: AtomicU64,
    values: AtomicU64,
    /// The least that each value has.
    value_bytes: usize,
    keys: Keys,
}

impl Shared {
    /// Returns what the clients of a run share, which speak HTTP. It writes to keys that begin with `prefix`.
    pub(crate) fn new(
        recorder: Arc<Recorder>,
        machines: Vec<Machine>,
        prefix: String,
        seed: u64,
        keys: Keys,
    ) -> Self {
        Self {
            recorder,
            machines,
            counts: Counts::default(),
            seed,
            prefix,
            protocol: Protocol::Http,
            token: None,
            stop: AtomicBool::new(false),
            processes: AtomicU64::new(0),
            values: AtomicU64::new(1),
            value_bytes: 0,
            keys,
        }
    }

    pub(crate) fn with_workload(
        self,
        workload: Workload,
        protocol: Protocol,
        token: Option<Token>,
    ) -> Self {
        Self { protocol, token, value_bytes: workload.value_bytes(), ..self }
    }

    /// Returns the places of the machines whose nodes belong to the cluster, as far as is known.
    fn members(&self) -> Vec<usize> {
        let places = 0..self.machines.len();
        places.filter(|place| self.machines[*place].node().is_some()).collect()
    }

    fn next_process(&self) -> u64 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }

    fn next_value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed)
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn key(&self, number: u64) -> String {
        self.keys.name(&self.prefix, number)
    }
}

/// Returns a client of these nodes that shows the token, if there is one.
pub(crate) fn client(
    endpoints: &[String],
    timeout: Option<Duration>,
    token: Option<&Token>,
) -> Result<Client, ClientError> {
    let client = Client::new(endpoints, timeout)?;
    Ok(token.map_or(client.clone(), |token| client.with_token(token.clone())))
}

/// A machine that clients ask. Clones share what is known of its node.
///
/// A machine keeps its number and addresses for the whole run, but its node id may change: a
/// removed node is succeeded by a new one on an empty directory. So ids are learned from the nodes.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    /// Where it serves clients over HTTP.
    pub(crate) endpoint: String,
    /// Where it serves those that speak the Redis protocol, if it does.
    pub(crate) redis: Option<RedisPorts>,
    /// The id of its node; 0, which is no id: it belongs to no cluster.
    node: Arc<AtomicU32>,
}

impl Machine {
    /// Returns a machine whose node has this id; `None`: it belongs to no cluster.
    pub(crate) fn new(node: Option<u32>, endpoint: String) -> Self {
        Self { endpoint, redis: None, node: Arc::new(AtomicU32::new(node.unwrap_or(0))) }
    }

    /// Returns the id of its node, by the node's last word; `None`: it belongs to no cluster.
    pub(crate) fn node(&self) -> Option<u32> {
        Some(self.node.load(Ordering::Relaxed)).filter(|node| *node != 0)
    }

    pub(crate) fn set_node(&self, node: Option<u32>) {
        self.node.store(node.unwrap_or(0), Ordering::Relaxed);
    }
}

/// The keys of a run, by number: some are in use at a time, each for a while.
///
/// A key is retired after some operations, which keeps each key's history short. Successive keys go
/// to successive shards, assuming the slot layout of a new cluster; another layout only skews the
/// spread.
#[derive(Debug)]
pub(crate) struct Keys {
    /// Those in use, and how often each was.
    active: Mutex<Vec<(u64, u64)>>,
    next: AtomicU64,
    shards: u32,
    /// Operations after which a key retires.
    operations: u64,
}

impl Keys {
    /// Creates the active keys for these shards, with their lifetime in operations.
    fn new(shards: u32, count: u32, operations: u64) -> Self {
        let count = u64::from(count.max(1));
        let active = (0..count).map(|number| (number, 0)).collect();
        let next = AtomicU64::new(count);
        Self { active: Mutex::new(active), next, shards: shards.max(1), operations }
    }

    /// Returns the name of a key. What follows the number puts it into its shard.
    fn name(&self, prefix: &str, number: u64) -> String {
        let shard = u32::try_from(number % u64::from(self.shards)).unwrap_or_default() + 1;
        let name = |more: u32| format!("{prefix}{number}.{more}");
        let is_there = |name: &String| self.shard(name) == shard;
        (0..).map(name).find(is_there).expect("each shard has slots, and names reach them all")
    }

    /// Returns how many there were.
    fn used(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    /// Returns a key to use once, chosen by a number between 0 and 1.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a small index")]
    fn choose(&self, fraction: f64) -> u64 {
        let mut active = self.active.lock().unwrap_or_else(PoisonError::into_inner);
        let last = active.len() - 1;
        let (number, uses) = &mut active[((fraction * (last + 1) as f64) as usize).min(last)];
        *uses += 1;
        let chosen = *number;
        if self.operations <= *uses {
            (*number, *uses) = (self.next.fetch_add(1, Ordering::Relaxed), 0);
        }
        chosen
    }

    /// Returns the shard of a key in a cluster that was bootstrapped with so many, from 1: their
    /// ranges of slots are as equal as can be, one after another.
    fn shard(&self, key: &str) -> u32 {
        let slot = u32::from(slot::of(key.as_bytes()));
        let begins = |shard: u32| (shard - 1) * u32::from(slot::COUNT) / self.shards;
        (1..=self.shards).rev().find(|&shard| begins(shard) <= slot).unwrap_or(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_retire_and_others_take_their_place() {
        let keys = Keys::new(6, 2, 1000);
        for _ in 0..1000 {
            assert_eq!(keys.choose(0.0), 0);
        }
        assert_eq!(keys.choose(0.0), 2);
        assert_eq!(keys.choose(0.999), 1);
        assert_eq!(keys.used(), 3);
    }

    #[test]
    fn key_after_key_is_of_the_next_shard() {
        for shards in [1, 3, 6, 7, 256] {
            let keys = Keys::new(shards, 1, 1);
            for number in 0..u64::from(2 * shards) {
                let name = keys.name("r", number);
                assert!(name.starts_with(&format!("r{number}.")), "{name}");
                let shard = u64::from(keys.shard(&name) - 1);
                assert_eq!(shard, number % u64::from(shards), "{name}");
            }
        }
        // As servers spread them: 16384 slots, this one in slot 12182.
        assert_eq!([1, 3, 6].map(|shards| Keys::new(shards, 1, 1).shard("foo")), [1, 3, 5]);
    }
}
