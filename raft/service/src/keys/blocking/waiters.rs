//! The [census](crate::census) of blocked clients: who has waited longest for each key's items, on all nodes.
//!
//! It only decides who tries first. A pop is an ordinary write, so a census that is out of date costs at most a turn
//! or a delay, and needs no care when a leader fails or a shard is split.
//!
//! Nodes send ages, and compare no clocks. A peer's client thus seems younger by the time of the message, so of two
//! that came together both try, and never does each wait for the other.
//!
//! A peer that leaves an item lying for [`PATIENCE`] loses its row here, so it holds up one command and not each. It
//! sends the row again once it follows the key again.
//!
//! ```text
//!   row   probe call | is passed over u8 | waiters u16 | (age in microseconds u64 | option hash of destination u64) ...
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use steadfast_codec::layout;
use steadfast_codec::types::{Database, Key, NodeId};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_raft::replica::waits::RemoteWaiters;
use steadfast_state::entry::call::RedisCall;
use tokio::sync::Notify;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::census::{ANSWER_TIMEOUT, Census, CensusChanges, CensusExchange, CensusUpdate, forget_if_silent};

pub(crate) const WAITERS: PeerCall<CensusUpdate<WaiterRow>, bool> =
    PeerCall::new(PeerRequestKind::Waiters).timeout(ANSWER_TIMEOUT);

/// For how long an item is left to a client that has waited longer. Its node may hang.
pub(super) const PATIENCE: Duration = Duration::from_millis(500);
/// How many of a key's first waiters a node reports. With more items than that, the order hardly matters.
pub(super) const REPORTED_WAITERS_MAX: usize = 32;
/// Most bytes of the probes of one port's rows. The clients of further keys take turns only within their port.
const PORT_BYTES_MAX: usize = 2 << 20;
/// Most keys whose waiters one command lets go first.
const CHAIN_KEYS_MAX: usize = 16;

/// One node's first waiters for a key, oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WaiterRow {
    /// The read that counts the key's items.
    pub(crate) probe: RedisCall,
    /// Whether the node has seen items, and leaves them to others.
    pub(crate) is_passed_over: bool,
    pub(crate) waiters: Vec<AgedWaiter>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AgedWaiter {
    pub(crate) age_us: u64,
    pub(crate) destination: Option<KeyHash>,
}

layout!(struct WaiterRow { probe, is_passed_over, waiters });
layout!(struct AgedWaiter { age_us, destination });

pub(super) type KeyHash = u64;

pub(super) fn hash_key(db: Database, key: &[u8]) -> KeyHash {
    xxh3_64_with_seed(key, db.number().into())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Waiter {
    pub(super) since: Instant,
    /// The key to which it would move its item.
    pub(super) destination: Option<KeyHash>,
}

/// Who has queues of blocked clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Member {
    Port(u32),
    Peer(NodeId),
}

/// What one member has said of one key.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) waiters: Vec<Waiter>,
    pub(super) is_passed_over: bool,
    /// Makes a port's queue check the key again.
    pub(super) recheck: Option<Arc<Notify>>,
}

impl Report {
    fn has_waiter_since(&self, instant: Instant) -> bool {
        self.waiters.first().is_some_and(|it| it.since <= instant)
    }
}

#[derive(Debug, Default)]
pub(crate) struct WaiterCensus {
    table: Mutex<WaiterTable>,
    /// Lets commands skip the table while it is empty.
    has_waiters: AtomicBool,
    ports: AtomicU32,
    /// Notified whenever a report changes.
    pub(super) changed: Notify,
    changes: CensusChanges<RedisCall>,
    exchange: CensusExchange,
}

#[derive(Debug, Default)]
struct WaiterTable {
    /// The reports by key, and then by probe: each group of a stream has its own items.
    keys: BTreeMap<KeyHash, BTreeMap<RedisCall, BTreeMap<Member, Report>>>,
    /// How many waiters would move an item to the first key from the second.
    moves: BTreeMap<(KeyHash, KeyHash), usize>,
    probe_bytes: BTreeMap<Member, usize>,
}

fn key_of(probe: &RedisCall) -> KeyHash {
    hash_key(probe.db, probe.keys().next().unwrap_or_default())
}

impl WaiterCensus {
    pub(super) fn add_port(&self) -> Member {
        Member::Port(self.ports.fetch_add(1, Relaxed))
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_waiters.load(Relaxed)
    }

    /// Replaces what `member` has said of a key. A report without waiters removes it.
    pub(super) fn report(&self, member: Member, probe: &RedisCall, report: Report) {
        let mut table = self.table.lock();
        let (has_items, is_own) = (report.is_passed_over, matches!(member, Member::Port(_)));
        let is_full = is_own && table.probe_bytes.get(&member).is_some_and(|bytes| PORT_BYTES_MAX < *bytes);
        if table.remove(member, probe).is_none() && (is_full || report.waiters.is_empty()) {
            return;
        }
        table.insert(member, probe, report);
        for (_, other) in table.reports(probe).filter(|(other, _)| **other != member) {
            // A follower hears late of a commit, so the news of an item is worth a check too.
            other.recheck.iter().filter(|_| has_items || other.is_passed_over).for_each(|it| it.notify_one());
        }
        self.has_waiters.store(!table.keys.is_empty(), Relaxed);
        drop(table);
        self.changed.notify_waiters();
        if is_own {
            self.changes.note(probe.clone());
        }
    }

    /// Stops waiting for the peers whose clients have left a key's items lying since `instant`. A peer that has also
    /// been silent meanwhile loses its rows of all keys.
    pub(super) fn give_up_on_peers(&self, probe: &RedisCall, instant: Instant) {
        let table = self.table.lock();
        let early = table.reports(probe).filter(|(_, report)| report.has_waiter_since(instant));
        let members: Vec<Member> = early.map(|(member, _)| *member).collect();
        drop(table);
        for member in members {
            if let Member::Peer(peer) = member {
                self.report(member, probe, Report::default());
                forget_if_silent(self, peer, PATIENCE);
            }
        }
    }

    /// Sends the peers this node's row of a key again, in case they have [given up](Self::give_up_on_peers) on it.
    pub(super) fn repeat_row(&self, probe: &RedisCall) {
        self.changes.note(probe.clone());
    }

    /// Returns since when the clients of all other members have waited for a key, in ascending order.
    pub(super) fn arrivals_besides(&self, member: Member, probe: &RedisCall) -> Vec<Instant> {
        let table = self.table.lock();
        let others = table.reports(probe).filter(|(other, _)| **other != member);
        let mut arrivals: Vec<_> = others.flat_map(|(_, report)| &report.waiters).map(|it| it.since).collect();
        arrivals.sort_unstable();
        arrivals
    }

    /// Whether any client waits for this key or, `with_moves`, would move an item to it.
    pub(super) fn concerns(&self, key: KeyHash, with_moves: bool) -> bool {
        let table = self.table.lock();
        table.keys.contains_key(&key) || with_moves && table.sources_of(key).next().is_some()
    }

    /// Returns the probes of `keys`, and of all keys from which items would be moved to them, for which a client has
    /// waited since `instant` or longer.
    pub(super) fn probes_awaited_at(&self, mut keys: Vec<KeyHash>, instant: Instant) -> Vec<RedisCall> {
        let (table, mut seen) = (self.table.lock(), BTreeSet::new());
        while let Some(key) = keys.pop().filter(|_| seen.len() < CHAIN_KEYS_MAX) {
            if seen.insert(key) {
                keys.extend(table.sources_of(key).take(CHAIN_KEYS_MAX));
            }
        }
        let lines = seen.iter().filter_map(|key| table.keys.get(key)).flatten();
        let awaited = lines.filter(|(_, reports)| reports.values().any(|it| it.has_waiter_since(instant)));
        awaited.map(|(probe, _)| probe.clone()).take(CHAIN_KEYS_MAX).collect()
    }
}

impl WaiterTable {
    fn reports(&self, probe: &RedisCall) -> impl Iterator<Item = (&Member, &Report)> + use<'_> {
        self.keys.get(&key_of(probe)).and_then(|lines| lines.get(probe)).into_iter().flatten()
    }

    fn probes_of(&self, is_meant: impl Fn(&Member) -> bool) -> BTreeSet<RedisCall> {
        let lines = self.keys.values().flatten();
        lines.filter(|(_, reports)| reports.keys().any(&is_meant)).map(|(probe, _)| probe.clone()).collect()
    }

    fn sources_of(&self, destination: KeyHash) -> impl Iterator<Item = KeyHash> {
        self.moves.range((destination, 0)..=(destination, KeyHash::MAX)).map(|((_, source), _)| *source)
    }

    fn insert(&mut self, member: Member, probe: &RedisCall, report: Report) {
        if report.waiters.is_empty() {
            return;
        }
        let key = key_of(probe);
        for destination in report.waiters.iter().filter_map(|it| it.destination) {
            *self.moves.entry((destination, key)).or_default() += 1;
        }
        *self.probe_bytes.entry(member).or_default() += memory_bytes(probe);
        self.keys.entry(key).or_default().entry(probe.clone()).or_default().insert(member, report);
    }

    fn remove(&mut self, member: Member, probe: &RedisCall) -> Option<Report> {
        let key = key_of(probe);
        let lines = self.keys.get_mut(&key)?;
        let reports = lines.get_mut(probe)?;
        let report = reports.remove(&member)?;
        if reports.is_empty() {
            lines.remove(probe);
        }
        if lines.is_empty() {
            self.keys.remove(&key);
        }
        for destination in report.waiters.iter().filter_map(|it| it.destination) {
            count_down(&mut self.moves, &(destination, key), 1);
        }
        count_down(&mut self.probe_bytes, &member, memory_bytes(probe));
        Some(report)
    }
}

fn memory_bytes(probe: &RedisCall) -> usize {
    size_of::<RedisCall>() + size_of::<Report>() + probe.encoded_bytes()
}

fn count_down<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K, by: usize) {
    let count = counts.get_mut(key).expect("it was counted up");
    *count -= by;
    if *count == 0 {
        counts.remove(key);
    }
}

impl RemoteWaiters for WaiterCensus {
    fn wait_for_any(&self, keys: &[Key]) -> bool {
        if self.is_empty() {
            return false;
        }
        let table = self.table.lock();
        let lines = keys.iter().filter_map(|key| table.keys.get(&hash_key(key.db(), key.as_bytes())));
        lines.flat_map(BTreeMap::values).flat_map(BTreeMap::keys).any(|member| matches!(member, Member::Peer(_)))
    }
}

impl Census for WaiterCensus {
    type Name = RedisCall;
    type Row = WaiterRow;
    const UPDATE: PeerCall<CensusUpdate<WaiterRow>, bool> = WAITERS;
    /// The workers of a busy queue come and go with each job.
    const PAUSE: Duration = Duration::from_millis(2);

    fn changes(&self) -> &CensusChanges<RedisCall> {
        &self.changes
    }

    fn exchange(&self) -> &CensusExchange {
        &self.exchange
    }

    fn has_own_rows(&self) -> bool {
        matches!(self.table.lock().probe_bytes.keys().next(), Some(Member::Port(_)))
    }

    fn own_names(&self) -> BTreeSet<RedisCall> {
        self.table.lock().probes_of(|member| matches!(member, Member::Port(_)))
    }

    fn own_row(&self, probe: RedisCall) -> WaiterRow {
        let (table, now) = (self.table.lock(), Instant::now());
        let own = || table.reports(&probe).filter(|(it, _)| matches!(it, Member::Port(_))).map(|(_, report)| report);
        let mut waiters: Vec<_> = own().flat_map(|report| &report.waiters).collect();
        waiters.sort_unstable();
        let aged = |it: &Waiter| {
            let age_us = u64::try_from((now - it.since).as_micros()).unwrap_or(u64::MAX);
            AgedWaiter { age_us, destination: it.destination }
        };
        let waiters = waiters.into_iter().take(REPORTED_WAITERS_MAX).map(aged).collect();
        WaiterRow { is_passed_over: own().any(|report| report.is_passed_over), waiters, probe }
    }

    fn set_row(&self, peer: NodeId, WaiterRow { mut probe, is_passed_over, waiters }: WaiterRow) {
        // Copies, since the arguments are slices of the whole frame.
        probe.args.iter_mut().for_each(|arg| *arg = Bytes::copy_from_slice(arg));
        let now = Instant::now();
        let waiter = |it: &AgedWaiter| {
            let since = now.checked_sub(Duration::from_micros(it.age_us)).unwrap_or(now);
            Waiter { since, destination: it.destination }
        };
        let waiters = waiters.iter().take(REPORTED_WAITERS_MAX).map(waiter).collect();
        self.report(Member::Peer(peer), &probe, Report { waiters, is_passed_over, recheck: None });
    }

    fn forget(&self, peer: NodeId) {
        let probes = self.table.lock().probes_of(|member| *member == Member::Peer(peer));
        probes.iter().for_each(|probe| self.report(Member::Peer(peer), probe, Report::default()));
    }
}
