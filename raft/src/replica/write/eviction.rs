//! Eviction: keeping a node's shards within its memory limit.
//!
//! ```text
//!   bytes of all replicas here, memory_max --> by how much each may grow --> its leader, here or elsewhere
//!                                                                               |
//!   reads, as hashes ------------------------------------------------------> next entry: keep within that
//! ```
//!
//! The leader records in each entry the shard's byte budget after that entry; the state machine picks the keys to
//! evict, identically on all replicas. A node that is at least half full tells the leaders of its replicas how much they
//! may grow. Its *cold* replicas, whose keys have been unused for longest, give memory back, and their writes displace
//! their own data. The others are *warm*: they may grow a little past the limit meanwhile. So room is made where the
//! cold keys are, and a node with less memory than the others is not overrun.
//! Only the state's own bytes count: memory retained by the allocator causes no eviction.

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, Term};
use steadfast_state::entry::eviction::{Eviction, NAMESPACE_READ_BYTES, Policy};
use steadfast_state::keyspace::uses;
use tokio::time::Instant;

use super::capacity::Holding;
use crate::replica::Shard;
use crate::replica::machine::Replica;

/// For how many reporting intervals a node's growth limit is valid.
const ASKED_STANDS: u32 = 3;
/// A replica's idle time is that which 1/N of its keys exceed.
const COLD_PART: usize = 8;

/// A leader's view of memory budgets and recent reads.
#[derive(Debug)]
pub struct Evicting {
    replica: Arc<Replica>,
    reports: Mutex<Reports>,
    /// Whether a node recently limited growth: reads then matter even if this node has room.
    is_asked: AtomicBool,
    /// Whether other replicas on this node have colder keys.
    is_warm: AtomicBool,
}

#[derive(Debug, Default)]
struct Reports {
    /// The shard's byte budget from each node, and when it was set.
    asked: BTreeMap<NodeId, (u64, Instant)>,
    /// The term in which they were set.
    term: Term,
    /// Hashes of the keys read.
    reads: Vec<u32>,
    /// The same for namespaces, each with its index.
    namespace_reads: Vec<(u8, u32)>,
    /// When an entry last recorded reads.
    reads_told: Option<Instant>,
}

impl Reports {
    /// Forgets the budgets of earlier terms: the shard may have grown under another leader, and would lose all that.
    fn enter(&mut self, term: Term) {
        if mem::replace(&mut self.term, term) != term {
            self.asked.clear();
        }
    }
}

impl Evicting {
    /// Creates a replica's state.
    pub fn new(replica: Arc<Replica>) -> Self {
        Self { replica, reports: Mutex::default(), is_asked: false.into(), is_warm: false.into() }
    }

    /// Returns the replica.
    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// Returns the next entry's eviction data, with as many reads as fit in `reads_bytes`.
    pub(crate) fn next(&self, term: Term, reads_bytes: usize) -> Option<Eviction> {
        let bytes = self.replica.bytes();
        let in_force = self.replica.capacity.in_force();
        let has_quotas = self.replica.read().state.namespaces().any_evicts();
        let mut reports = self.reports();
        reports.enter(term);
        let now = Instant::now();
        reports.asked.retain(|_, (_, at)| now - *at < ASKED_STANDS * limits::SPACE_POLL_INTERVAL);
        self.is_asked.store(!reports.asked.is_empty(), Ordering::Relaxed);
        let asked = reports.asked.values().map(|(bytes_max, _)| *bytes_max).min();
        let is_warm = self.is_warm.load(Ordering::Relaxed);
        let allowed = in_force.map(|(_, max)| self.replica.capacity.allowed(max, bytes, is_warm));
        let (policy, bytes_max) = match allowed.into_iter().chain(asked).min() {
            Some(bytes_max) => (self.replica.capacity.policy(), bytes_max),
            None => (Policy::NoEviction, u64::MAX),
        };
        if policy == Policy::NoEviction && !has_quotas {
            reports.namespace_reads.clear();
            return None;
        }
        let (mut reads, mut namespace_reads) = (Vec::new(), Vec::new());
        if reports.reads_told.is_none_or(|at| limits::READS_INTERVAL_MIN <= now - at) {
            reads = mem::take(&mut reports.reads);
            reads.truncate(reads_bytes / size_of::<u32>());
            let left_bytes = reads_bytes.saturating_sub(size_of_val(&reads[..]) + size_of::<u16>());
            namespace_reads = mem::take(&mut reports.namespace_reads);
            namespace_reads.truncate(left_bytes / NAMESPACE_READ_BYTES);
            reports.reads_told = Some(now);
        }
        let keys_max = limits::EVICTED_PER_ENTRY_MAX;
        Some(Eviction { policy, bytes_max, keys_max, reads, namespace_reads })
    }

    /// Notes that a client has found a key of the namespace at `index`.
    pub(crate) fn found_in_namespace(&self, index: usize, key: &[u8]) {
        let reads = &mut self.reports().namespace_reads;
        if reads.len() < limits::READS_PER_ENTRY_MAX {
            reads.push((u8::try_from(index).expect("namespaces are few"), uses::hash(key)));
        }
    }

    /// Records read hits, while eviction needs them.
    pub(crate) fn found<'a>(&self, keys: impl FnOnce() -> Vec<&'a [u8]>) {
        if !self.counts_reads() {
            return;
        }
        let reads = &mut self.reports().reads;
        let room = limits::READS_PER_ENTRY_MAX.saturating_sub(reads.len());
        if 0 < room {
            reads.extend(keys().into_iter().take(room).map(uses::hash));
        }
    }

    fn counts_reads(&self) -> bool {
        (self.replica.capacity.in_force().is_some() || self.is_asked.load(Ordering::Relaxed))
            && self.replica.capacity.policy().counts_uses()
    }

    /// Whether an entry is needed even without writes.
    fn is_due(&self) -> bool {
        let is_over_quota = self.replica.read().state.namespaces().over_quota().next().is_some();
        let bytes = self.replica.bytes();
        let reports = self.reports();
        let has_reads =
            self.counts_reads() && !reports.reads.is_empty() || !reports.namespace_reads.is_empty();
        is_over_quota
            || has_reads
            || reports.asked.values().any(|(bytes_max, _)| *bytes_max < bytes)
    }

    fn reports(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shard {
    /// Returns what the replica holds that `policy` may evict, and how cold that is.
    pub fn holding(&self, policy: Policy) -> Holding {
        let now = self.time().current();
        let content = self.content();
        let (state, recency) = (&content.state, self.inner.replica.recency());
        let now = now.unwrap_or_default().max(state.now());
        let sample = state.sample_evictable(policy).into_iter();
        let mut idle: Vec<_> =
            sample.map(|it| recency.idle_ms(uses::hash(it.key()), now)).collect();
        idle.sort_unstable_by(|a, b| b.cmp(a));
        Holding {
            bytes: state.bytes(),
            evictable_bytes: state.evictable_bytes(policy).min(state.bytes()),
            idle_ms: idle.get(idle.len() / COLD_PART).copied(),
        }
    }

    /// Notes whether other replicas on this node have colder keys.
    pub fn set_warm(&self, is_warm: bool) {
        self.inner.evicting.is_warm.store(is_warm, Ordering::Relaxed);
    }

    /// Records a node's limit on how much the shard may grow from now, or how much it must shrink.
    pub fn limit_growth(&self, node: NodeId, growth: i64) {
        let evicting = &self.inner.evicting;
        let bytes_max = self.state_bytes().saturating_add_signed(growth);
        let term = self.leadership().term;
        let mut reports = evicting.reports();
        reports.enter(term);
        reports.asked.insert(node, (bytes_max, Instant::now()));
        evicting.is_asked.store(true, Ordering::Relaxed);
    }

    /// Ensures that reads and the budget reach the log even without writes.
    pub fn make_room(&self) {
        if self.leads() && self.inner.evicting.is_due() {
            self.inner.proposer.tick();
        }
    }
}
