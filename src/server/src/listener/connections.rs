//! A port's connections: their limit, and the eviction of idle and stalled clients.
//!
//! Such clients must not hurt others, so they are disconnected when their share is needed. A client
//! that goes on reading never is.
//!
//! A request pays two stores for this: one when it starts and one when its response ends. The
//! longest-idle client is found lazily: clients are indexed by a lower bound of their idle time
//! stamp, and one that turns out to have been active since is re-indexed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::budget::SMALL_BYTES;
use crate::memory::ClientMemoryPools;

/// Extra connections for probes and operators: see [`ConnectionLimitPolicy::EvictIdle`].
pub(crate) const SPARE_CONNECTIONS: u32 = 64;
/// Minimum idle time before a connection may be evicted.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// Pause between searches for an idle client after one found none.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Total bytes of a port's unsent large responses, beyond which stalled clients are disconnected.
pub(super) const UNSENT_BYTES_MAX: usize = 32 << 20;
/// A response of up to this size is covered by its connection's memory, or of up to an equal part of 1/N of
/// `memory_limit` if that is less.
const SMALL_RESPONSE_BYTES_MAX: usize = 128 << 10;
const SMALL_RESPONSES_DIVISOR: u64 = 16;
/// How long a client may read nothing before it counts as stalled.
const STALL_TIME: Duration = Duration::from_secs(10);
/// Sentinel for "unset" in the time stamps of [`ConnectionTableEntry`].
const UNSET: u64 = u64::MAX;

/// What a port at its limit does with a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionLimitPolicy {
    /// Evicts the longest-idle client. If none is idle, the new one gets a spare slot, or waits.
    EvictIdle,
    /// Sends this reply, and closes the new connection.
    Reject(&'static [u8]),
}

/// The open connections of a port.
#[derive(Debug)]
pub(crate) struct ConnectionTable {
    /// The limit, without spare slots.
    pub(crate) connections_max: u32,
    pub(super) when_full: ConnectionLimitPolicy,
    spare: u32,
    /// What the small responses of all connections may take.
    small_responses_bytes: usize,
    permits: Arc<Semaphore>,
    rejected_count: AtomicU64,
    /// The table's times are counted from this instant, in microseconds.
    began: Instant,
    idle_index: Mutex<IdleConnectionIndex>,
    /// Bytes of large responses, unsent or being built.
    pub(super) unsent_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct IdleConnectionIndex {
    /// Keyed by [`ConnectionTableEntry::indexed_at`] and [`ConnectionTableEntry::number`].
    by_idle_since: BTreeMap<(u64, u64), Arc<ConnectionTableEntry>>,
    next_number: u64,
    /// When a search last found no idle client.
    last_failed_search: Option<Instant>,
}

/// What the table knows of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionTableEntry {
    pub(crate) address: IpAddr,
    /// The connection has a spare slot, good for one probe or operator request.
    pub(crate) is_spare: bool,
    table: Arc<ConnectionTable>,
    number: u64,
    connected_at: u64,
    idle_since: AtomicU64,
    indexed_at: AtomicU64,
    /// When the client last took a piece of a large response, whose size is `response_bytes`.
    sending_since: AtomicU64,
    response_bytes: AtomicUsize,
    is_cut: AtomicBool,
    evicted: Notify,
    last_request: Mutex<LastRequest>,
}

/// The last request of an HTTP connection that was let in.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastRequest {
    /// Its method, and the pattern of its path.
    pub(crate) route: Option<(&'static str, &'static str)>,
    pub(crate) user: Option<String>,
}

/// A connection's place within the limit, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    state: Arc<ConnectionTableEntry>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionTable {
    /// Sizes the table for `memory` and for the file descriptors that its connections may use, if limited.
    pub(crate) fn new(files: Option<u64>, memory: &ClientMemoryPools, when_full: ConnectionLimitPolicy) -> Arc<Self> {
        let spare = if when_full == ConnectionLimitPolicy::EvictIdle { SPARE_CONNECTIONS } else { 0 };
        let files = files.and_then(|files| u32::try_from(files).ok()).unwrap_or(u32::MAX);
        let connections_max = files.saturating_sub(spare).clamp(1, memory.connections_max);
        Arc::new(Self {
            connections_max,
            when_full,
            spare,
            small_responses_bytes: memory
                .limit_bytes
                .and_then(|limit| usize::try_from(limit / SMALL_RESPONSES_DIVISOR).ok())
                .unwrap_or(usize::MAX),
            permits: Arc::new(Semaphore::new((connections_max + spare) as usize)),
            rejected_count: AtomicU64::new(0),
            began: Instant::now(),
            idle_index: Mutex::default(),
            unsent_bytes: AtomicUsize::new(0),
        })
    }

    /// Whether a response is too small to count against the budget for large ones.
    pub(crate) fn is_small_response(&self, bytes: usize) -> bool {
        let open = || (self.connections_max + self.spare) as usize - self.permits.available_permits();
        bytes <= SMALL_BYTES || bytes <= SMALL_RESPONSE_BYTES_MAX && bytes * open() <= self.small_responses_bytes
    }

    /// Waits for a free place within the connection limit, evicting idle clients.
    pub(crate) async fn acquire_permit_evicting_idle(&self) -> OwnedSemaphorePermit {
        loop {
            if let Some(permit) = self.try_acquire_permit() {
                return permit;
            }
            self.evict_longest_idle();
            let freed = Arc::clone(&self.permits).acquire_owned();
            if let Ok(permit) = timeout(POLL_INTERVAL, freed).await {
                return permit.expect("nothing closes this semaphore");
            }
        }
    }

    pub(super) fn try_acquire_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    pub(super) fn record_rejection(&self) {
        self.rejected_count.fetch_add(1, Relaxed);
    }

    /// Returns how many connections were rejected because the port was full.
    pub(crate) fn rejected_count(&self) -> u64 {
        self.rejected_count.load(Relaxed)
    }

    /// Returns the address and age of each connection, for how long it has been idle, if it is, and its last request.
    pub(crate) fn list(&self) -> Vec<(IpAddr, Duration, Option<Duration>, LastRequest)> {
        let now = self.micros_since_start();
        let since = |at: u64| Duration::from_micros(now.saturating_sub(at));
        let describe = |it: &Arc<ConnectionTableEntry>| {
            let idle = Some(it.idle_since.load(Relaxed)).filter(|at| *at != UNSET).map(since);
            (it.address, since(it.connected_at), idle, it.last_request.lock().clone())
        };
        self.idle_index.lock().by_idle_since.values().map(describe).collect()
    }

    /// Waits until all connections are closed, admitting no new ones.
    pub(super) async fn wait_until_empty(&self) {
        let all = self.permits.acquire_many(self.connections_max + self.spare).await;
        drop(all.expect("nothing closes this semaphore"));
    }

    /// Registers a connection.
    pub(crate) fn register(self: &Arc<Self>, address: IpAddr, permit: OwnedSemaphorePermit) -> ConnectionSlot {
        let is_full = self.permits.available_permits() < self.spare as usize;
        let is_spare = is_full && !self.evict_longest_idle();
        let now = self.micros_since_start();
        let mut index = self.idle_index.lock();
        let number = index.next_number;
        index.next_number += 1;
        let state = Arc::new(ConnectionTableEntry {
            address,
            is_spare,
            table: Arc::clone(self),
            number,
            connected_at: now,
            idle_since: AtomicU64::new(now),
            indexed_at: AtomicU64::new(now),
            sending_since: AtomicU64::new(UNSET),
            response_bytes: AtomicUsize::new(0),
            is_cut: AtomicBool::new(false),
            evicted: Notify::new(),
            last_request: Mutex::default(),
        });
        index.by_idle_since.insert((now, number), Arc::clone(&state));
        ConnectionSlot { state, _permit: permit }
    }

    /// Evicts the longest-idle client, if the port does so. Returns whether there was one.
    pub(super) fn evict_longest_idle(&self) -> bool {
        let mut index = self.idle_index.lock();
        let has_just_failed = index.last_failed_search.is_some_and(|at| at.elapsed() < POLL_INTERVAL);
        if has_just_failed || self.when_full != ConnectionLimitPolicy::EvictIdle {
            return false;
        }
        let (now, idle_min) = (self.micros_since_start(), to_micros(IDLE_MIN));
        while let Some(first) = index.by_idle_since.first_entry() {
            let ((indexed_at, number), idle_since) = (*first.key(), first.get().idle_since.load(Relaxed));
            // All others are indexed later, and none has been idle for longer.
            if now < indexed_at.saturating_add(idle_min) {
                break;
            }
            let client = first.remove();
            if idle_since == indexed_at {
                client.evicted.notify_one();
                return true;
            }
            let indexed_at = if idle_since == UNSET { now } else { idle_since };
            client.indexed_at.store(indexed_at, Relaxed);
            index.by_idle_since.insert((indexed_at, number), client);
        }
        index.last_failed_search = Some(Instant::now());
        false
    }

    /// Disconnects the longest-stalled readers until `excess` bytes are free.
    pub(super) fn disconnect_stalled(&self, mut excess: usize) {
        let Some(since) = self.micros_since_start().checked_sub(to_micros(STALL_TIME)) else { return };
        let index = self.idle_index.lock();
        let mut slow: Vec<_> = index
            .by_idle_since
            .values()
            .map(|client| (client.sending_since.load(Relaxed), client))
            .filter(|(sending_since, client)| *sending_since <= since && !client.is_cut.load(Relaxed))
            .collect();
        slow.sort_by_key(|(sending_since, _)| *sending_since);
        for (_, client) in slow {
            if excess == 0 {
                return;
            }
            excess = excess.saturating_sub(client.response_bytes.load(Relaxed));
            tracing::debug!(
                client = %client.address,
                "disconnected a client that stopped reading its response"
            );
            client.is_cut.store(true, Relaxed);
            client.evicted.notify_one();
        }
    }

    fn micros_since_start(&self) -> u64 {
        to_micros(self.began.elapsed())
    }
}

impl ConnectionTableEntry {
    pub(crate) fn begin_request(&self) {
        self.idle_since.store(UNSET, Relaxed);
    }

    pub(crate) fn record_request(&self, route: (&'static str, &'static str), user: Option<&str>) {
        let mut last = self.last_request.lock();
        last.route = Some(route);
        if last.user.as_deref() != user {
            last.user = user.map(str::to_owned);
        }
    }

    pub(crate) fn end_request(&self) {
        self.idle_since.store(self.table.micros_since_start(), Relaxed);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.idle_since.load(Relaxed) != UNSET
    }

    /// Whether the client has never sent a request.
    pub(crate) fn has_had_no_request(&self) -> bool {
        self.idle_since.load(Relaxed) == self.connected_at
    }

    pub(crate) fn is_small_response(&self, bytes: usize) -> bool {
        self.table.is_small_response(bytes)
    }

    /// Records the size of a large pending response.
    pub(crate) fn begin_large_response(&self, bytes: usize) {
        self.end_large_response();
        self.response_bytes.store(bytes, Relaxed);
        self.sending_since.store(self.table.micros_since_start(), Relaxed);
        let all = self.table.unsent_bytes.fetch_add(bytes, Relaxed) + bytes;
        if UNSENT_BYTES_MAX < all {
            self.table.disconnect_stalled(all - UNSENT_BYTES_MAX);
        }
    }

    pub(crate) fn record_send_progress(&self) {
        self.sending_since.store(self.table.micros_since_start(), Relaxed);
    }

    pub(crate) fn end_large_response(&self) {
        let bytes = self.response_bytes.swap(0, Relaxed);
        if 0 < bytes {
            self.sending_since.store(UNSET, Relaxed);
            self.table.unsent_bytes.fetch_sub(bytes, Relaxed);
        }
    }

    pub(crate) async fn wait_for_eviction(&self) {
        self.evicted.notified().await;
    }

    /// Whether the connection must be closed at once, even mid-response.
    pub(crate) fn is_aborted(&self) -> bool {
        self.is_cut.load(Relaxed)
    }
}

impl Deref for ConnectionSlot {
    type Target = Arc<ConnectionTableEntry>;

    fn deref(&self) -> &Arc<ConnectionTableEntry> {
        &self.state
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        // Its key in the index changes under this lock.
        let mut index = self.state.table.idle_index.lock();
        index.by_idle_since.remove(&(self.state.indexed_at.load(Relaxed), self.state.number));
    }
}

fn to_micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a table for three clients.
    fn three_client_table() -> Arc<ConnectionTable> {
        let files = u64::from(SPARE_CONNECTIONS + 3);
        ConnectionTable::new(Some(files), &ClientMemoryPools::new(None), ConnectionLimitPolicy::EvictIdle)
    }

    async fn register_connection(table: &Arc<ConnectionTable>) -> ConnectionSlot {
        table.register(IpAddr::from([127, 0, 0, 1]), table.acquire_permit_evicting_idle().await)
    }

    fn eviction_flags(connections: &[ConnectionSlot]) -> Vec<bool> {
        connections.iter().map(|slot| slot.wait_for_eviction().now_or_never().is_some()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn longest_idle_client_is_evicted() {
        let table = three_client_table();
        let mut connections = Vec::new();
        for _ in 0..3 {
            connections.push(register_connection(&table).await);
            advance(SECOND).await;
        }
        // The first has asked since, and the second is still being answered.
        connections[0].begin_request();
        connections[0].end_request();
        connections[1].begin_request();
        advance(SECOND).await;
        connections.push(register_connection(&table).await);
        assert_eq!(eviction_flags(&connections), [false, false, true, false]);
        connections.push(register_connection(&table).await);
        assert_eq!(eviction_flags(&connections), [true, false, false, false, false]);
        assert!(connections.iter().all(|slot| !slot.is_spare));
        // The others have only just come, or are busy.
        connections.push(register_connection(&table).await);
        assert!(connections[5].is_spare);
        assert_eq!(eviction_flags(&connections), [false; 6]);
        advance(SECOND).await;
        connections.push(register_connection(&table).await);
        assert_eq!(eviction_flags(&connections), [false, false, false, true, false, false, false]);
        drop(connections);
        assert!(!register_connection(&table).await.is_spare);
        assert!(table.idle_index.lock().by_idle_since.is_empty(), "nobody is remembered");
    }

    #[tokio::test(start_paused = true)]
    async fn at_the_connection_limit_a_new_client_gets_an_idle_ones_slot() {
        let table = three_client_table();
        let mut connections = Vec::new();
        for _ in 0..SPARE_CONNECTIONS + 3 {
            connections.push(register_connection(&table).await);
        }
        let (next, ()) = tokio::join!(register_connection(&table), async {
            connections[0].wait_for_eviction().await;
            connections.remove(0);
        });
        assert!(!next.is_spare, "others are idle, too");
    }

    #[tokio::test(start_paused = true)]
    async fn reject_policy_at_the_connection_limit_evicts_no_idle_client() {
        let table =
            ConnectionTable::new(Some(2), &ClientMemoryPools::new(None), ConnectionLimitPolicy::Reject(b"full"));
        let connections = [register_connection(&table).await, register_connection(&table).await];
        advance(2 * IDLE_MIN).await;
        assert!(table.try_acquire_permit().is_none() && !table.evict_longest_idle());
        assert!(connections.iter().all(|slot| !slot.is_spare));
    }

    #[tokio::test(start_paused = true)]
    async fn only_stalled_readers_are_disconnected() {
        let table = three_client_table();
        let connections =
            [register_connection(&table).await, register_connection(&table).await, register_connection(&table).await];
        for slot in &connections {
            slot.begin_large_response(15 << 20);
            advance(4 * SECOND).await;
        }
        assert_eq!(eviction_flags(&connections), [false; 3], "nobody was slow when there was too much");
        connections[2].begin_large_response(15 << 20);
        assert_eq!(eviction_flags(&connections), [true, false, false]);
        assert!(connections[0].is_aborted());
        connections.iter().for_each(|slot| slot.end_large_response());
        assert_eq!(table.unsent_bytes.load(Relaxed), 0);
    }
}
