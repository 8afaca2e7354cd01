//! Which connections of a port may have cached which keys. As in Redis, keys are named without their database.
//!
//! The table follows the shards only while a connection tracks.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join;
use parking_lot::{Mutex, MutexGuard};
use steadfast_codec::types::{Database, Key};
use steadfast_raft::node::api::RequestRefusal;
use steadfast_service::Node;
use steadfast_service::events::watch::InvalidatedKeys;
use steadfast_service::events::watch::tail::InvalidationFeed;
use steadfast_state::entry::access::UserRights;
use steadfast_state::entry::call::{RedisCall, ScriptKeyUse};
use steadfast_sys::runtime::{Task, spawn};
use tokio::time::sleep;

use super::inbox::{INBOX_BYTES_MAX, InvalidationInbox, KEY_OVERHEAD_BYTES};
use super::redirect::Redirect;
use super::scripts::{AwaitedScripts, RecentChanges};
use super::visibility::{VisibleKeys, check_prefixes};
use crate::resp::capacity::RedisPortMemoryBudgets;
use crate::resp::clients::RedisClientInfo;

/// Most bytes of tracked keys, and the part of `memory_limit` that they get at most.
const TABLE_BYTES_MAX: usize = 64 << 20;
const TABLE_DIVISOR: u64 = 32;
/// Most keys of a connection's unanswered reads, and of its writes. With more reads, its client must drop its cache.
const UNANSWERED_KEYS_MAX: usize = 1 << 16;
/// How often rights are checked besides before each change, since a token may expire.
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
    /// How many distinct keys `reads` has.
    read_keys: usize,
    read_bytes: usize,
    read_bytes_max: usize,
    /// Eviction goes round `reads`, starting after this entry.
    last_evicted: (Bytes, TrackerId),
    prefixes: BTreeMap<Bytes, BTreeSet<TrackerId>>,
    /// The keys whose invalidations are held back while trackers write them: the events so far, less those that they have surely caused.
    foreign_events: BTreeMap<(Bytes, TrackerId), i64>,
    changes: RecentChanges,
    /// The version of the users that the trackers' rights are at least as new as.
    users_version: Option<u64>,
    tail: Option<(Arc<InvalidationFeed>, Task<()>)>,
}

#[derive(Debug)]
pub(super) struct Tracker {
    client: Arc<RedisClientInfo>,
    /// The node, acting for the tracker's user.
    node: Node,
    /// The rights of the tracker's user when they were last checked, and the keys that they make visible.
    rights: Option<UserRights>,
    visible: VisibleKeys,
    pub(super) redirect: Option<Redirect>,
    pub(super) is_noloop: bool,
    /// Empty unless the tracker is in `BCAST` mode.
    pub(super) prefixes: Vec<Bytes>,
    /// Whether the tracker has read anything since it was last told to drop everything.
    has_read: bool,
    /// The keys of its unanswered reads, and whether each was invalidated meanwhile.
    unanswered: BTreeMap<Bytes, bool>,
    /// Whether the tracker has read keys that are not registered.
    pub(super) has_untracked_reads: bool,
    scripts: Option<AwaitedScripts>,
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
            read_keys: 0,
            read_bytes: 0,
            read_bytes_max: share.unwrap_or(usize::MAX).min(TABLE_BYTES_MAX),
            last_evicted: Default::default(),
            prefixes: BTreeMap::new(),
            foreign_events: BTreeMap::new(),
            changes: RecentChanges::default(),
            users_version: None,
            tail: None,
        })))
    }

    /// Returns the numbers of tracking connections, of tracked keys, of pairs of a key and its reader, and of distinct
    /// prefixes.
    pub(in crate::resp) fn counts(&self) -> [usize; 4] {
        let keys = self.lock();
        [keys.trackers.len(), keys.read_keys, keys.reads.len(), keys.prefixes.len()]
    }

    /// Invalidates all keys after a flush that has deleted nothing, and so has no events. `db` is the number of its
    /// database, or `None` for all. Only those hear of it who may know of all keys there.
    pub(in crate::resp) fn report_empty_flush(&self, db: Option<u8>) {
        let flushed = Database::all().filter(|it| db.is_none_or(|db| db == it.number()));
        let nameless: Vec<_> = flushed.filter_map(|db| Key::new(db, Bytes::new()).ok()).collect();
        let (mut table, mut spared) = (self.lock(), BTreeSet::new());
        for (id, tracker) in &mut table.trackers {
            if nameless.iter().any(|key| tracker.visible.contains(key)) {
                tracker.invalidate_all();
            } else {
                spared.insert(*id);
            }
        }
        table.invalidate_by_name(&spared);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, TrackedKeys> {
        self.0.lock()
    }

    pub(super) fn add_tracker(
        self: &Arc<Self>,
        client: &Arc<RedisClientInfo>,
        node: &Node,
    ) -> Result<(TrackerId, Arc<InvalidationFeed>), RequestRefusal> {
        let mut keys = self.lock();
        let (tail, task) = match keys.tail.take() {
            Some(running) => running,
            None => {
                let tail = Arc::new(node.events().tail_changes()?);
                (Arc::clone(&tail), spawn(Arc::clone(self).follow(tail, node.clone())))
            }
        };
        keys.tail = Some((Arc::clone(&tail), task));
        keys.last_id += 1;
        let id = keys.last_id;
        let rights = current_rights(node);
        let tracker = Tracker {
            client: Arc::clone(client),
            node: node.clone(),
            visible: VisibleKeys::new(rights.as_ref()),
            rights,
            redirect: None,
            is_noloop: false,
            prefixes: Vec::new(),
            has_read: false,
            unanswered: BTreeMap::new(),
            has_untracked_reads: false,
            scripts: None,
            writing: Vec::new(),
        };
        keys.trackers.insert(id, tracker);
        Ok((id, tail))
    }

    /// Returns a node handle whose scripts register their reads for the tracking connection `id`.
    pub(super) fn listen_to_scripts(self: &Arc<Self>, id: TrackerId, node: &Node) -> Node {
        let table = Arc::clone(self);
        node.reporting_script_reads(move |call, used| {
            let mut table = table.lock();
            used.iter().for_each(|used| table.count_script_events(id, used));
            table.add_script_reads(id, call, used.as_ref().map(|used| &used.reads[..]));
        })
    }

    async fn follow(self: Arc<Self>, tail: Arc<InvalidationFeed>, node: Node) {
        let invalidate = |changed: InvalidatedKeys| {
            let mut table = self.lock();
            // An aborted task may still be running, and its events must not be counted twice.
            if table.tail.as_ref().is_some_and(|(current, _)| Arc::ptr_eq(current, &tail)) {
                let version = node.settings().users().ok().map(|users| users.version);
                if std::mem::replace(&mut table.users_version, version) != version {
                    table.check_all_rights();
                }
                match changed {
                    InvalidatedKeys::Some { keys, flushed } => {
                        keys.iter().for_each(|key| table.invalidate(key));
                        table.invalidate_flushed(&flushed);
                    }
                    InvalidatedKeys::All => table.invalidate_after_gap(),
                }
            }
        };
        let check_rights = async {
            loop {
                sleep(RIGHTS_CHECK_INTERVAL).await;
                self.lock().check_all_rights();
            }
        };
        // Only a panic ends it. Clients drop their caches when they lose their connections.
        drop(AssertUnwindSafe(join(tail.run(&invalidate), check_rights)).catch_unwind().await);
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
        let tracker = self.tracker(id);
        // The client may not notice for long that the node has closed a connection of its pool.
        if tracker.redirect.is_some() && (tracker.client.is_aborted() || tracker.client.must_close()) {
            tracker.invalidate_all();
        }
        self.end_scripts(id);
        self.remove_prefixes(id);
        for key in take(&mut self.tracker(id).writing) {
            self.foreign_events.remove(&(key, id));
        }
        self.trackers.remove(&id);
        if self.trackers.is_empty()
            && let Some((_, task)) = self.tail.take()
        {
            task.abort();
            (self.reads, self.read_keys, self.read_bytes) = (BTreeSet::new(), 0, 0);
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

    pub(super) fn set_user(&mut self, id: TrackerId, node: &Node) {
        self.tracker(id).node = node.clone();
        self.check_rights(id);
    }

    fn check_all_rights(&mut self) {
        Vec::from_iter(self.trackers.keys().copied()).into_iter().for_each(|id| self.check_rights(id));
    }

    /// If a tracking connection's rights have changed, it may hear no more of what it has cached. Without the right to
    /// one of its prefixes, it is disconnected.
    fn check_rights(&mut self, id: TrackerId) {
        let tracker = self.tracker(id);
        let rights = current_rights(&tracker.node);
        if rights == tracker.rights {
            return;
        }
        (tracker.visible, tracker.rights) = (VisibleKeys::new(rights.as_ref()), rights);
        tracker.invalidate_all();
        if !tracker.prefixes.is_empty() && tracker.node.authorize(|it| check_prefixes(it, &tracker.prefixes)).is_err() {
            tracker.client.abort();
            self.remove_prefixes(id);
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
        if !is_broadcast && self.reads.insert((key.clone(), id)) {
            self.read_keys += usize::from(!self.has_other_reader(&key, id));
            self.read_bytes += key.len() + KEY_OVERHEAD_BYTES;
        }
        while self.read_bytes_max < self.read_bytes {
            let next = self.reads.range(&self.last_evicted..).next().or(self.reads.first());
            self.last_evicted = next.expect("its bytes are counted").clone();
            let (key, id) = self.last_evicted.clone();
            self.invalidate_for(id, &key);
        }
    }

    fn has_other_reader(&self, key: &Bytes, id: TrackerId) -> bool {
        let from_key = self.reads.range((key.clone(), TrackerId::MIN)..);
        from_key.take_while(|(read, _)| read == key).any(|(_, reader)| *reader != id)
    }

    /// Registers a script that is about to be sent.
    pub(super) fn begin_script(&mut self, id: TrackerId, call: &RedisCall, is_tracked: bool) {
        let mut scripts = self.tracker(id).scripts.take().unwrap_or_else(|| self.changes.begin());
        scripts.add(call, is_tracked);
        self.tracker(id).scripts = Some(scripts);
    }

    pub(super) fn may_have_cached(&mut self, id: TrackerId, key: &[u8]) -> bool {
        let tracker = self.tracker(id);
        let is_suspect = tracker.has_untracked_reads || !tracker.prefixes.is_empty();
        is_suspect || self.reads.contains(&(Bytes::copy_from_slice(key), id))
    }

    /// Discounts the events of a script that its client is not to hear of.
    fn count_script_events(&mut self, id: TrackerId, ScriptKeyUse { reads, changes }: &ScriptKeyUse) {
        let tracker = self.trackers.get_mut(&id).expect("only its connection removes a tracker");
        let Some(scripts) = &mut tracker.scripts else { return };
        let keys: BTreeSet<_> = reads.iter().chain(changes.iter().map(|change| &change.key)).collect();
        for key in keys {
            let Some(events) = self.foreign_events.get_mut(&(key.clone(), id)) else { continue };
            let own = changes.iter().filter(|it| it.key == *key && (tracker.is_noloop || !it.was_read_before)).count();
            // One script may have read what another has then changed, so the count must not end at zero.
            let is_shared = !scripts.used.insert(key.clone()) && !tracker.is_noloop;
            *events += if is_shared { 1 } else { -i64::try_from(own).expect("a few are reported") };
        }
    }

    /// Registers the keys that a script has read, and invalidates those that have changed since it was sent. If they are
    /// unknown, its declared keys stand in for the clients that act only on names.
    fn add_script_reads(&mut self, id: TrackerId, call: &RedisCall, keys: Option<&[Bytes]>) {
        let tracker = self.trackers.get_mut(&id).expect("only its connection removes a tracker");
        if tracker.scripts.as_ref().is_some_and(|scripts| !scripts.is_tracked(call)) {
            return;
        }
        let changes = tracker.scripts.as_ref().and_then(|it| self.changes.since(it));
        tracker.has_untracked_reads |= keys.is_none() || changes.is_none();
        let keys = keys.or(call.as_script().map(|script| script.keys)).unwrap_or_default();
        let read: BTreeSet<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let missed =
            changes.into_iter().flatten().filter(|key| read.contains(key.as_bytes()) && tracker.visible.contains(key));
        let missed: BTreeSet<_> = missed.map(|key| (key.clone().into_bytes(), id)).collect();
        keys.iter().for_each(|key| self.begin_read(id, key));
        for entry in missed {
            if !self.foreign_events.contains_key(&entry) {
                self.invalidate_for(id, &entry.0);
            }
        }
    }

    fn end_scripts(&mut self, id: TrackerId) {
        if let Some(scripts) = self.tracker(id).scripts.take() {
            self.changes.end(scripts);
        }
    }

    /// Repeats the invalidations that may have overtaken a tracking connection's replies, so that they follow those.
    pub(super) fn end_reads(&mut self, id: TrackerId) {
        self.end_scripts(id);
        let tracker = self.trackers.get_mut(&id).expect("only its connection removes a tracker");
        if take(&mut tracker.has_untracked_reads) {
            tracker.send(InvalidationInbox::add_all);
        }
        for (key, _) in take(&mut tracker.unanswered).into_iter().filter(|(_, is_invalidated)| *is_invalidated) {
            tracker.send_key(&key, &self.capacity);
        }
    }

    /// Holds back a key's invalidations from a connection that is about to write it.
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

    /// Sends a connection the held-back invalidations that its own writes did not cause. The events of its
    /// writes must have been reported.
    pub(super) fn end_writes(&mut self, id: TrackerId) {
        for key in take(&mut self.tracker(id).writing) {
            if self.foreign_events.remove(&(key.clone(), id)).is_some_and(|events| events != 0) {
                self.invalidate_for(id, &key);
            }
        }
    }

    fn invalidate(&mut self, changed: &Key) {
        self.changes.record(changed);
        let (key, trackers) = (&changed.clone().into_bytes(), &self.trackers);
        let may_know = |id: &TrackerId| trackers.get(id).is_none_or(|it| it.visible.contains(changed));
        let of_key = (key.clone(), TrackerId::MIN)..=(key.clone(), TrackerId::MAX);
        let writers = self.foreign_events.range_mut(of_key.clone()).filter(|((_, id), _)| may_know(id));
        writers.for_each(|(_, events)| *events += 1);
        let readers = self.reads.range(of_key).map(|(_, id)| id);
        let listeners = self.prefixes.iter().filter(|(prefix, _)| key.starts_with(prefix)).flat_map(|(_, ids)| ids);
        let is_told_now = |id: &TrackerId| !self.foreign_events.contains_key(&(key.clone(), *id));
        let told: Vec<_> = readers.chain(listeners).copied().filter(may_know).filter(is_told_now).collect();
        told.into_iter().for_each(|id| self.invalidate_for(id, key));
    }

    /// Sends an invalidation to the tracking connection `id`, if it may have cached the key.
    fn invalidate_for(&mut self, id: TrackerId, key: &Bytes) {
        let was_read = self.reads.remove(&(key.clone(), id));
        if was_read {
            self.read_keys -= usize::from(!self.has_other_reader(key, id));
            self.read_bytes -= key.len() + KEY_OVERHEAD_BYTES;
        }
        if let Some(tracker) = self.trackers.get_mut(&id).filter(|it| was_read || it.prefix_of(key).is_some()) {
            if let Some(is_invalidated) = tracker.unanswered.get_mut(key) {
                *is_invalidated = true;
            }
            tracker.send_key(key, &self.capacity);
        }
    }

    /// Tells the tracking connections that may know of one of these keys to drop their whole cache.
    fn invalidate_flushed(&mut self, keys: &[Key]) {
        let may_know = |tracker: &Tracker| keys.iter().any(|key| tracker.visible.contains(key));
        if keys.is_empty() {
            return;
        }
        if self.trackers.values().all(may_know) {
            (self.reads, self.read_keys, self.read_bytes) = (BTreeSet::new(), 0, 0);
            return self.invalidate_all();
        }
        self.trackers.values_mut().filter(|it| may_know(it)).for_each(Tracker::invalidate_all);
    }

    /// Invalidates all keys, because changes may have been missed.
    pub(super) fn invalidate_after_gap(&mut self) {
        self.invalidate_all();
        self.invalidate_by_name(&BTreeSet::new());
    }

    /// Names the keys of all but the `spared` trackers. Some clients act only on names, so a key that is not named stays
    /// in the table.
    fn invalidate_by_name(&mut self, spared: &BTreeSet<TrackerId>) {
        let mut named_bytes = BTreeMap::new();
        let fits = |(key, id): &&(Bytes, TrackerId)| {
            let bytes = named_bytes.entry(*id).or_insert(0);
            *bytes += key.len() + KEY_OVERHEAD_BYTES;
            *bytes <= INBOX_BYTES_MAX && !spared.contains(id)
        };
        let named: Vec<_> = self.reads.iter().filter(fits).cloned().collect();
        named.iter().for_each(|(key, id)| self.invalidate_for(*id, key));
    }

    fn invalidate_all(&mut self) {
        // Events may be missing from the counts.
        self.foreign_events.clear();
        self.trackers.values_mut().for_each(Tracker::invalidate_all);
    }
}

impl Tracker {
    fn invalidate_all(&mut self) {
        self.unanswered.values_mut().for_each(|is_invalidated| *is_invalidated = true);
        self.has_untracked_reads |= self.scripts.is_some();
        if take(&mut self.has_read) || !self.prefixes.is_empty() {
            self.send(InvalidationInbox::add_all);
        }
    }

    fn prefix_of(&self, key: &[u8]) -> Option<&Bytes> {
        self.prefixes.iter().find(|prefix| key.starts_with(prefix))
    }

    fn send_key(&self, key: &Bytes, capacity: &RedisPortMemoryBudgets) {
        self.send(|inbox| inbox.add_key(self.prefix_of(key).cloned(), key, || capacity.new_parked_reservation()));
    }

    fn send(&self, add: impl FnOnce(&InvalidationInbox)) {
        match &self.redirect {
            Some(redirect) => redirect.send(&self.client, add),
            None => add(&self.client.invalidations),
        }
    }
}

/// Returns the rights of a node's user. `None`: all. A login that has ended has none.
fn current_rights(node: &Node) -> Option<UserRights> {
    node.caller_rights_if_restricted().unwrap_or_else(|_ended| Some(UserRights::default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::ClientMemoryPools;
    use crate::resp::clients::RedisClientRegistry;
    use crate::resp::tests::with_node;

    #[test]
    fn a_change_between_a_scripts_read_and_its_reply_is_not_missed() {
        with_node(1, async |node| {
            let capacity = RedisPortMemoryBudgets::new(&ClientMemoryPools::new(None), node.keys().unread_reply_bytes());
            let (table, address) = (TrackingTable::new(&capacity.into(), None), ([127, 0, 0, 1], 1).into());
            let client = RedisClientRegistry::default().register(address, address);
            let (id, _tail) = table.add_tracker(&client, &node).unwrap();
            let (mut table, script) = (table.lock(), RedisCall::new(0, Vec::new()));
            let key = |name: &'static str| Key::try_from(Bytes::from(name)).unwrap();
            for is_flush in [false, true] {
                table.invalidate(&key("before"));
                table.begin_script(id, &script, true);
                table.invalidate(&key("unread"));
                if is_flush {
                    table.invalidate_flushed(&[key("k")])
                } else {
                    table.invalidate(&key("k"))
                }
                // These may be sent ahead of the reply.
                client.invalidations.take();
                table.add_script_reads(id, &script, Some(&["before".into(), "k".into()]));
                client.invalidations.take();
                table.end_reads(id);
                let told = client.invalidations.take().unwrap();
                let keys = if is_flush { vec![] } else { vec![(None, "k".into())] };
                assert_eq!((told.is_all, told.keys), (is_flush, keys));
            }
        });
    }

    #[test]
    fn keys_are_named_after_changes_may_have_been_missed() {
        with_node(1, async |node| {
            let capacity = RedisPortMemoryBudgets::new(&ClientMemoryPools::new(None), node.keys().unread_reply_bytes());
            let (table, address) = (TrackingTable::new(&capacity.into(), None), ([127, 0, 0, 1], 1).into());
            let client = RedisClientRegistry::default().register(address, address);
            let (id, _tail) = table.add_tracker(&client, &node).unwrap();
            let mut table = table.lock();
            (0..20_000).for_each(|number| table.begin_read(id, format!("key:{number}").as_bytes()));
            table.end_reads(id);
            table.invalidate_after_gap();
            let told = client.invalidations.take().unwrap();
            assert!(told.is_all && 5_000 < told.keys.len());
            assert_eq!(told.keys.len() + table.reads.len(), 20_000, "no key is forgotten in silence");
        });
    }
}
