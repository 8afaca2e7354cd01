//! Which connections of a port may have cached which keys. As in Redis, keys are named without their database.
//!
//! The table follows the shards only while a connection tracks.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join;
use steadfast_raft::node::api::RequestRefusal;
use steadfast_raft::service::Node;
use steadfast_raft::service::watch::tail::{ChangeTail, ChangedKeys};
use steadfast_raft::sys::runtime::{Task, spawn};
use steadfast_state::entry::access::UserRights;
use steadfast_state::permissions::{AccessDenied, RequiredAccess};
use tokio::time::sleep;

use super::inbox::{InvalidationInbox, KEY_OVERHEAD_BYTES};
use crate::resp::capacity::RedisPortMemoryBudgets;
use crate::resp::clients::RedisClientInfo;

/// Most bytes of tracked keys, and the part of `memory_limit` that they get at most.
const TABLE_BYTES_MAX: usize = 64 << 20;
const TABLE_DIVISOR: u64 = 32;
/// Most keys of a connection's unanswered reads, and of its writes. With more reads, it is told to drop everything.
const UNANSWERED_KEYS_MAX: usize = 1 << 16;
/// How often the rights to `BCAST` prefixes are checked.
const RIGHTS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Names a connection from `CLIENT TRACKING ON` to `OFF`.
pub(super) type TrackerId = u64;

#[derive(Debug)]
pub(in crate::resp) struct TrackingTable(Mutex<TrackedKeys>);

#[derive(Debug)]
pub(super) struct TrackedKeys {
    capacity: Arc<RedisPortMemoryBudgets>,
    trackers: BTreeMap<TrackerId, Tracker>,
    last_id: TrackerId,
    /// Who has read what. Entries of trackers that have gone stay until their keys change or are evicted.
    reads: BTreeSet<(Bytes, TrackerId)>,
    read_bytes: usize,
    read_bytes_max: usize,
    /// Eviction goes round the table from here.
    last_evicted: (Bytes, TrackerId),
    prefixes: BTreeMap<Bytes, BTreeSet<TrackerId>>,
    /// The keys that `NOLOOP` trackers are writing: the events so far, less those that they have surely caused.
    foreign_events: BTreeMap<(Bytes, TrackerId), i64>,
    tail: Option<(Arc<ChangeTail>, Task<()>)>,
}

#[derive(Debug)]
pub(super) struct Tracker {
    client: Arc<RedisClientInfo>,
    /// The node, acting for its user.
    pub(super) node: Node,
    /// The id of the client that gets its invalidations instead, and that client.
    pub(super) redirect: Option<(u64, Weak<RedisClientInfo>)>,
    /// Empty unless it is in `BCAST` mode.
    pub(super) prefixes: Vec<Bytes>,
    /// Whether it has read anything since it was last told to drop everything.
    has_read: bool,
    /// The keys of its unanswered reads, and whether each was invalidated meanwhile.
    unanswered: BTreeMap<Bytes, bool>,
    /// Whether it has read keys that are not registered.
    pub(super) has_untracked_reads: bool,
    /// Its keys in `foreign_events`.
    writing: Vec<Bytes>,
}

impl TrackingTable {
    pub(in crate::resp) fn new(capacity: &Arc<RedisPortMemoryBudgets>, memory_limit_bytes: Option<u64>) -> Arc<Self> {
        let share = memory_limit_bytes.and_then(|limit| usize::try_from(limit / TABLE_DIVISOR).ok());
        Arc::new(Self(Mutex::new(TrackedKeys {
            capacity: Arc::clone(capacity),
            trackers: BTreeMap::new(),
            last_id: 0,
            reads: BTreeSet::new(),
            read_bytes: 0,
            read_bytes_max: share.unwrap_or(usize::MAX).min(TABLE_BYTES_MAX),
            last_evicted: Default::default(),
            prefixes: BTreeMap::new(),
            foreign_events: BTreeMap::new(),
            tail: None,
        })))
    }

    /// Returns the numbers of tracking connections, of their tracked keys, and of distinct prefixes.
    pub(in crate::resp) fn counts(&self) -> [usize; 3] {
        let keys = self.lock();
        [keys.trackers.len(), keys.reads.len(), keys.prefixes.len()]
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, TrackedKeys> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add_tracker(
        self: &Arc<Self>,
        client: &Arc<RedisClientInfo>,
        node: &Node,
    ) -> Result<(TrackerId, Arc<ChangeTail>), RequestRefusal> {
        let mut keys = self.lock();
        let (tail, task) = match keys.tail.take() {
            Some(running) => running,
            None => {
                let tail = Arc::new(node.tail_changes()?);
                (Arc::clone(&tail), spawn(Arc::clone(self).follow(tail)))
            }
        };
        keys.tail = Some((Arc::clone(&tail), task));
        keys.last_id += 1;
        let id = keys.last_id;
        let tracker = Tracker {
            client: Arc::clone(client),
            node: node.clone(),
            redirect: None,
            prefixes: Vec::new(),
            has_read: false,
            unanswered: BTreeMap::new(),
            has_untracked_reads: false,
            writing: Vec::new(),
        };
        keys.trackers.insert(id, tracker);
        Ok((id, tail))
    }

    async fn follow(self: Arc<Self>, tail: Arc<ChangeTail>) {
        let invalidate = |changed: ChangedKeys| {
            let mut table = self.lock();
            // An aborted task may still be running, and its events must not be counted twice.
            if table.tail.as_ref().is_some_and(|(current, _)| Arc::ptr_eq(current, &tail)) {
                match changed {
                    ChangedKeys::Some(keys) => keys.into_iter().for_each(|key| table.invalidate(&key.into_bytes())),
                    ChangedKeys::All => table.invalidate_all(),
                }
            }
        };
        let check_rights = async {
            loop {
                sleep(RIGHTS_CHECK_INTERVAL).await;
                self.lock().disconnect_forbidden();
            }
        };
        // Only a panic ends it. Clients drop their caches when they lose their connections.
        drop(AssertUnwindSafe(join(tail.run(invalidate), check_rights)).catch_unwind().await);
        let mut table = self.lock();
        table.tail = None;
        table.trackers.values().for_each(|tracker| tracker.client.abort());
    }
}

impl TrackedKeys {
    pub(super) fn tracker(&mut self, id: TrackerId) -> &mut Tracker {
        self.trackers.get_mut(&id).expect("only its connection removes a tracker")
    }

    pub(super) fn remove_tracker(&mut self, id: TrackerId) {
        self.remove_prefixes(id);
        for key in take(&mut self.tracker(id).writing) {
            self.foreign_events.remove(&(key, id));
        }
        self.trackers.remove(&id);
        if self.trackers.is_empty()
            && let Some((_, task)) = self.tail.take()
        {
            task.abort();
            (self.reads, self.read_bytes) = (BTreeSet::new(), 0);
        }
    }

    pub(super) fn add_prefix(&mut self, id: TrackerId, prefix: Bytes) {
        if self.prefixes.entry(prefix.clone()).or_default().insert(id) {
            self.tracker(id).prefixes.push(prefix);
        }
    }

    fn remove_prefixes(&mut self, id: TrackerId) {
        for prefix in take(&mut self.tracker(id).prefixes) {
            if self.prefixes.get_mut(&prefix).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.prefixes.remove(&prefix);
            }
        }
    }

    /// Closes the connections whose users have lost the right to a prefix.
    fn disconnect_forbidden(&mut self) {
        let is_forbidden = |it: &Tracker| {
            !it.prefixes.is_empty() && it.node.authorize(|rights| check_prefixes(rights, &it.prefixes)).is_err()
        };
        let forbidden: Vec<_> = self.trackers.iter().filter(|(_, it)| is_forbidden(it)).map(|(id, _)| *id).collect();
        for id in forbidden {
            self.remove_prefixes(id);
            self.tracker(id).send(InvalidationInbox::add_all);
            self.tracker(id).client.abort();
        }
    }

    /// Registers a key that is about to be read.
    pub(super) fn begin_read(&mut self, id: TrackerId, key: &[u8]) {
        let tracker = self.tracker(id);
        let is_broadcast = !tracker.prefixes.is_empty();
        if is_broadcast && tracker.prefix_of(key).is_none() {
            return;
        }
        if UNANSWERED_KEYS_MAX <= tracker.unanswered.len() {
            tracker.has_untracked_reads = true;
            return;
        }
        let key = Bytes::copy_from_slice(key);
        tracker.has_read = true;
        tracker.unanswered.entry(key.clone()).or_default();
        let bytes = key.len() + KEY_OVERHEAD_BYTES;
        if !is_broadcast && self.reads.insert((key, id)) {
            self.read_bytes += bytes;
        }
        while self.read_bytes_max < self.read_bytes {
            let next = self.reads.range(&self.last_evicted..).next().or(self.reads.first());
            self.last_evicted = next.expect("its bytes are counted").clone();
            let (key, id) = self.last_evicted.clone();
            self.invalidate_for(id, &key);
        }
    }

    /// Repeats the invalidations that may have overtaken a tracker's replies, which are now ahead of them.
    pub(super) fn end_reads(&mut self, id: TrackerId) {
        let tracker = self.trackers.get_mut(&id).expect("only its connection removes a tracker");
        if take(&mut tracker.has_untracked_reads) {
            tracker.send(InvalidationInbox::add_all);
        }
        for (key, _) in take(&mut tracker.unanswered).into_iter().filter(|(_, is_invalidated)| *is_invalidated) {
            tracker.send_key(&key, &self.capacity);
        }
    }

    /// Holds back a key's invalidations from a `NOLOOP` tracker that is about to write it.
    pub(super) fn begin_write(&mut self, id: TrackerId, key: &[u8]) {
        let entry = (Bytes::copy_from_slice(key), id);
        if self.tracker(id).writing.len() < UNANSWERED_KEYS_MAX && !self.foreign_events.contains_key(&entry) {
            self.tracker(id).writing.push(entry.0.clone());
            self.foreign_events.insert(entry, 0);
        }
    }

    pub(super) fn count_own_event(&mut self, id: TrackerId, key: &[u8]) {
        if let Some(events) = self.foreign_events.get_mut(&(Bytes::copy_from_slice(key), id)) {
            *events -= 1;
        }
    }

    /// Sends what was held back and is not the tracker's own. The events of its writes must have been reported.
    pub(super) fn end_writes(&mut self, id: TrackerId) {
        for key in take(&mut self.tracker(id).writing) {
            if self.foreign_events.remove(&(key.clone(), id)).is_some_and(|events| events != 0) {
                self.invalidate_for(id, &key);
            }
        }
    }

    fn invalidate(&mut self, key: &Bytes) {
        let of_key = (key.clone(), TrackerId::MIN)..=(key.clone(), TrackerId::MAX);
        self.foreign_events.range_mut(of_key.clone()).for_each(|(_, events)| *events += 1);
        let readers = self.reads.range(of_key).map(|(_, id)| id);
        let listeners = self.prefixes.iter().filter(|(prefix, _)| key.starts_with(prefix)).flat_map(|(_, ids)| ids);
        let is_told_now = |id: &TrackerId| !self.foreign_events.contains_key(&(key.clone(), *id));
        let told: Vec<_> = readers.chain(listeners).copied().filter(is_told_now).collect();
        told.into_iter().for_each(|id| self.invalidate_for(id, key));
    }

    /// Tells a tracker, if it may have cached the key.
    fn invalidate_for(&mut self, id: TrackerId, key: &Bytes) {
        let was_read = self.reads.remove(&(key.clone(), id));
        if was_read {
            self.read_bytes -= key.len() + KEY_OVERHEAD_BYTES;
        }
        if let Some(tracker) = self.trackers.get_mut(&id).filter(|it| was_read || it.prefix_of(key).is_some()) {
            if let Some(is_invalidated) = tracker.unanswered.get_mut(key) {
                *is_invalidated = true;
            }
            tracker.send_key(key, &self.capacity);
        }
    }

    pub(super) fn invalidate_all(&mut self) {
        (self.reads, self.read_bytes) = (BTreeSet::new(), 0);
        // Events may be missing from the counts.
        self.foreign_events.clear();
        for tracker in self.trackers.values_mut() {
            tracker.unanswered.values_mut().for_each(|is_invalidated| *is_invalidated = true);
            if take(&mut tracker.has_read) || !tracker.prefixes.is_empty() {
                tracker.send(InvalidationInbox::add_all);
            }
        }
    }
}

impl Tracker {
    fn prefix_of(&self, key: &[u8]) -> Option<&Bytes> {
        self.prefixes.iter().find(|prefix| key.starts_with(prefix))
    }

    fn send_key(&self, key: &Bytes, capacity: &RedisPortMemoryBudgets) {
        self.send(|inbox| inbox.add_key(self.prefix_of(key).cloned(), key, || capacity.new_parked_reservation()));
    }

    fn send(&self, add: impl FnOnce(&InvalidationInbox)) {
        let Some((id, receiver)) = &self.redirect else { return add(&self.client.invalidations) };
        match receiver.upgrade() {
            Some(receiver) => add(&receiver.invalidations),
            None => self.client.invalidations.add_broken_redirect(*id),
        }
    }
}

/// Checks that a user may learn the names of all keys with these prefixes.
pub(super) fn check_prefixes(rights: &UserRights, prefixes: &[Bytes]) -> Result<(), AccessDenied> {
    let needs = [RequiredAccess::Read, RequiredAccess::Watch];
    let is_allowed = |prefix: &Bytes| needs.iter().any(|need| rights.has_prefix_for(*need, prefix));
    if prefixes.iter().all(is_allowed) { Ok(()) } else { Err(AccessDenied::Key("CLIENT")) }
}
