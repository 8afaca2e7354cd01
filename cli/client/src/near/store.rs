//! The entries of a near cache, and the rules for serving them. It does no I/O.
//!
//! # Invariants
//!
//! 1. Every change that an entry misses comes after the position of the last poll. For that, a fetch is registered
//!    before it is sent, reads linearizably, and is stored only if no invalidation has removed its registration.
//! 2. An entry is served only within the bound of when a successful poll was *sent*, and before its key can expire.
//! 3. When a write of this client ends, its keys are invalidated. If they are unknown, nothing is served until a poll
//!    that was sent later has succeeded.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use tokio::sync::{Notify, watch};

use super::clock::Moment;

/// What an entry takes besides its key and value: its slot, its place in the index, and two allocations.
const ENTRY_OVERHEAD_BYTES: u64 = 200;
/// A shard's clock, by which keys expire, runs up to 1/N (5%) fast, and a failover may advance it by
/// `LOG_TIME_JUMP_MAX` (decision 5).
const LOG_TIME_DRIFT_DIVISOR: u32 = 20;
const LOG_TIME_JUMP_MAX: Duration = Duration::from_millis(50);

/// What a near cache has done since it was created, and what it holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NearCacheStats {
    /// Reads that were served from local memory.
    pub hits: u64,
    /// Reads that were sent to the cluster.
    pub misses: u64,
    /// Entries that were dropped because their keys changed, or may have.
    pub invalidations: u64,
    /// Cached keys, including absent ones.
    pub entries: usize,
    /// The size of the entries, with overhead.
    pub bytes: u64,
    /// Whether entries may be served now.
    pub is_confirmed: bool,
    /// Why the last poll failed, if it did.
    pub poll_error: Option<String>,
}

/// The result of a read.
#[derive(Clone, Debug)]
pub(super) struct NearEntry {
    /// `None`: there is no such key.
    pub(super) value: Option<Bytes>,
    /// When the read was sent, and the TTL that it returned.
    pub(super) expiry: Option<(Moment, Duration)>,
}

#[derive(Clone, Debug)]
struct EntryWeighter;

#[derive(Debug)]
pub(super) struct NearStore {
    staleness_max: Duration,
    state: RwLock<NearState>,
    hits: AtomicU64,
    misses: AtomicU64,
    /// Whether there was a read since the poller last looked.
    was_read: AtomicBool,
    /// Wakes the poller if it is idle.
    pub(super) first_read: Notify,
    /// Asks for a poll before the next is due.
    pub(super) poll_wanted: Notify,
    #[cfg(feature = "mutants")]
    pub(super) ignores_confirmations: AtomicBool,
}

#[derive(Debug)]
struct NearState {
    entries: Cache<Box<[u8]>, NearEntry, EntryWeighter>,
    /// The fetches that may still be stored. Each channel closes when its fetch ends.
    fetches: HashMap<Box<[u8]>, watch::Receiver<()>>,
    confirmed: Option<PollStart>,
    /// Counts the ended writes whose keys are unknown.
    opaque_writes: u64,
    invalidations: u64,
    poll_error: Option<String>,
}

/// The moment at which a poll for changed keys was sent. If the poll succeeds, the cache is current as of then.
#[derive(Clone, Copy, Debug)]
pub(super) struct PollStart {
    sent: Moment,
    opaque_writes: u64,
}

/// What to do about a miss.
#[derive(Debug)]
pub(super) enum FetchRole<'a> {
    Lead(RegisteredFetch<'a>),
    /// Another fetch is in flight, until this channel closes.
    Follow(watch::Receiver<()>),
}

/// A fetch in flight that other reads of its key may wait for. Dropping it ends the fetch, even a cancelled one.
#[derive(Debug)]
pub(super) struct RegisteredFetch<'a> {
    store: &'a NearStore,
    key: &'a [u8],
    done: watch::Sender<()>,
    pub(super) result: Option<NearEntry>,
}

impl NearEntry {
    /// Whether the entry's key certainly has more than `margin` to live.
    pub(super) fn outlives(&self, now: Moment, margin: Duration) -> bool {
        self.expiry.is_none_or(|(sent, ttl)| {
            let age = now.since(sent);
            age + age / LOG_TIME_DRIFT_DIVISOR + LOG_TIME_JUMP_MAX < ttl.saturating_sub(margin)
        })
    }
}

impl Weighter<Box<[u8]>, NearEntry> for EntryWeighter {
    fn weight(&self, key: &Box<[u8]>, entry: &NearEntry) -> u64 {
        ENTRY_OVERHEAD_BYTES + (key.len() + entry.value.as_ref().map_or(0, Bytes::len)) as u64
    }
}

impl NearStore {
    pub(super) fn new(bytes_max: u64, staleness_max: Duration) -> Self {
        let state = NearState {
            entries: Cache::with_weighter(bytes_max, EntryWeighter),
            fetches: HashMap::new(),
            confirmed: None,
            opaque_writes: 0,
            invalidations: 0,
            poll_error: None,
        };
        Self {
            staleness_max,
            state: RwLock::new(state),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            was_read: AtomicBool::new(false),
            first_read: Notify::new(),
            poll_wanted: Notify::new(),
            #[cfg(feature = "mutants")]
            ignores_confirmations: AtomicBool::new(false),
        }
    }

    fn confirms(&self, state: &NearState, now: Moment) -> bool {
        #[cfg(feature = "mutants")]
        if self.ignores_confirmations.load(Ordering::Relaxed) {
            return true;
        }
        let is_recent = |poll: PollStart| now.since(poll.sent) < self.staleness_max;
        state.confirmed.is_some_and(|poll| is_recent(poll) && poll.opaque_writes == state.opaque_writes)
    }

    pub(super) fn is_confirmed(&self, now: Moment) -> bool {
        self.confirms(&self.state.read(), now)
    }

    /// Returns the entry of `key`, if it may be served to a read that had begun by `now`.
    pub(super) fn look_up(&self, key: &[u8], now: Moment) -> Option<NearEntry> {
        let state = self.state.read();
        let entry =
            state.entries.get(key).filter(|it| self.confirms(&state, now) && it.outlives(now, Duration::ZERO))?;
        self.hits.fetch_add(1, Ordering::Relaxed);
        Some(entry.clone())
    }

    pub(super) fn count_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes that the cache is in use.
    pub(super) fn note_read(&self) {
        // Loading first keeps the cache line shared between threads.
        if !self.was_read.load(Ordering::Relaxed) {
            self.was_read.store(true, Ordering::Relaxed);
            self.first_read.notify_one();
        }
    }

    pub(super) fn take_was_read(&self) -> bool {
        self.was_read.swap(false, Ordering::Relaxed)
    }

    pub(super) fn begin_fetch<'a>(&'a self, key: &'a [u8]) -> FetchRole<'a> {
        let mut state = self.state.write();
        if let Some(done) = state.fetches.get(key) {
            return FetchRole::Follow(done.clone());
        }
        let (done, registration) = watch::channel(());
        state.fetches.insert(key.into(), registration);
        // Its result may be too large to replace the entry.
        state.entries.remove(key);
        FetchRole::Lead(RegisteredFetch { store: self, key, done, result: None })
    }

    pub(super) fn begin_poll(&self, sent: Moment) -> PollStart {
        PollStart { sent, opaque_writes: self.state.read().opaque_writes }
    }

    /// Invalidates the keys that a poll reports as `changed`, and marks the rest current. `None`: any key may have
    /// changed.
    pub(super) fn confirm(&self, poll: PollStart, changed: Option<&[Vec<u8>]>) {
        let mut state = self.state.write();
        if let Some(keys) = changed {
            state.invalidate(keys);
        } else {
            state.invalidations += state.entries.len() as u64;
            state.entries.clear();
            state.fetches.clear();
        }
        (state.confirmed, state.poll_error) = (Some(poll), None);
    }

    pub(super) fn record_poll_error(&self, error: String) {
        self.state.write().poll_error = Some(error);
    }

    /// Takes note of a write of this client that has ended. `None`: its keys are unknown.
    pub(super) fn end_own_write(&self, keys: Option<&[Vec<u8>]>) {
        let mut state = self.state.write();
        match keys {
            Some(keys) => state.invalidate(keys),
            None => state.opaque_writes += 1,
        }
    }

    pub(super) fn stats(&self) -> NearCacheStats {
        let state = self.state.read();
        NearCacheStats {
            hits: self.hits.load(Ordering::Relaxed),
            misses: self.misses.load(Ordering::Relaxed),
            invalidations: state.invalidations,
            entries: state.entries.len(),
            bytes: state.entries.weight(),
            is_confirmed: self.confirms(&state, Moment::now()),
            poll_error: state.poll_error.clone(),
        }
    }
}

impl NearState {
    fn invalidate(&mut self, keys: &[Vec<u8>]) {
        for key in keys {
            self.fetches.remove(key.as_slice());
            self.invalidations += u64::from(self.entries.remove(key.as_slice()).is_some());
        }
    }
}

impl Drop for RegisteredFetch<'_> {
    fn drop(&mut self) {
        let mut state = self.store.state.write();
        if state.fetches.get(self.key).is_some_and(|it| it.same_channel(&self.done.subscribe()))
            && let Some((key, _)) = state.fetches.remove_entry(self.key)
            && let Some(entry) = self.result.take()
        {
            state.entries.insert(key, entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn after(start: Moment, time: Duration) -> Moment {
        Moment { monotonic: start.monotonic + time, wall: start.wall + time }
    }

    fn confirmed_store(staleness_max: Duration) -> (NearStore, Moment) {
        let (store, start) = (NearStore::new(10_000, staleness_max), Moment::now());
        store.confirm(store.begin_poll(start), None);
        (store, start)
    }

    /// Returns a fetch that stores this value when it is dropped.
    fn fetch<'a>(store: &'a NearStore, key: &'a [u8], value: &'static [u8]) -> RegisteredFetch<'a> {
        let FetchRole::Lead(mut fetch) = store.begin_fetch(key) else { panic!("another fetch is registered") };
        fetch.result = Some(NearEntry { value: Some(value.into()), expiry: None });
        fetch
    }

    #[test]
    fn near_entry_is_served_only_within_the_bound_on_both_clocks() {
        let (store, start) = confirmed_store(SECOND);
        drop(fetch(&store, b"k", b"v"));
        let late = after(start, SECOND);
        let (suspended, set_back) = (Moment { wall: late.wall, ..start }, Moment { wall: start.wall - SECOND, ..late });
        let moments = [after(start, SECOND / 2), late, suspended, set_back];
        assert_eq!(moments.map(|now| store.look_up(b"k", now).is_some()), [true, false, false, false]);
        store.confirm(store.begin_poll(late), Some(&[]));
        assert!(store.look_up(b"k", late).is_some(), "entries outlast a lapse");
    }

    #[test]
    fn near_entry_ends_before_its_key_can_expire() {
        let (store, start) = confirmed_store(1_000 * SECOND);
        fetch(&store, b"k", b"").result = Some(NearEntry { value: None, expiry: Some((start, 105 * SECOND)) });
        assert_eq!([99, 100].map(|age| store.look_up(b"k", after(start, age * SECOND)).is_some()), [true, false]);
    }

    #[test]
    fn near_fetch_that_an_invalidation_overtakes_is_not_stored() {
        let keys = [b"k".to_vec()];
        for changed in [Some(&keys[..]), None] {
            let (store, start) = confirmed_store(SECOND);
            let overtaken = fetch(&store, b"k", b"old");
            store.confirm(store.begin_poll(start), changed);
            let next = fetch(&store, b"k", b"new");
            drop(overtaken);
            assert!(store.look_up(b"k", start).is_none());
            drop(next);
            assert_eq!(store.look_up(b"k", start).unwrap().value.unwrap(), "new");
        }
    }

    #[test]
    fn near_write_of_unknown_keys_is_confirmed_only_by_a_later_poll() {
        let (store, start) = confirmed_store(SECOND);
        let earlier = store.begin_poll(start);
        store.end_own_write(None);
        store.confirm(earlier, Some(&[]));
        assert!(!store.is_confirmed(start));
        store.confirm(store.begin_poll(start), Some(&[]));
        assert!(store.is_confirmed(start));
    }

    #[test]
    fn near_store_stays_within_its_bytes() {
        let (store, start) = confirmed_store(SECOND);
        (0..100_u8).for_each(|key| drop(fetch(&store, &[key], &[0; 1_000])));
        assert!((1..10).contains(&store.stats().entries), "{:?}", store.stats());
        drop(fetch(&store, b"k", b"small"));
        drop(fetch(&store, b"k", &[0; 20_000]));
        assert!(store.look_up(b"k", start).is_none());
    }
}
