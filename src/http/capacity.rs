//! Limits on client connections and on responses that clients have not read yet.
//!
//! Idle and stalled clients must not hurt others, so they are disconnected when their share is
//! needed. A client that goes on reading never is.
//!
//! ```text
//!   connections   0 ................. connections_max ................. + SPARE
//!                 for any client    | the longest-idle one is evicted. If none is idle,
//!                                   | the rest is reserved for probes and operators
//!
//!   responses     0 ................. ANSWERS_BYTES_MAX ............... answers_bytes_limit
//!                 pages get shorter | clients that have stopped        | multi-key responses carry one
//!                                   | reading are disconnected         | value each; large reads wait
//! ```
//!
//! A request pays two stores for this: one when it starts and one when its response ends. The
//! longest-idle client is found lazily: clients are indexed by a lower bound of their idle time
//! stamp, and one that turns out to have been active since is re-indexed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::HttpBody;
use steadfast_cli::api::problem::Problem;
use steadfast_codec::limits;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::problem::ErrorCode;
use super::routes::Handled;
use super::upload;
use crate::memory::Memory;

/// Maximum client connections, if the file descriptor limit allows.
const CONNECTIONS_MAX: u32 = 10_000;
/// Extra connections reserved for probes and operators.
const SPARE: u32 = 64;
/// Minimum idle time before a connection may be evicted.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// Pause between searches for an idle client after one found none.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum bytes of large responses awaiting their clients. Beyond it stalled clients are disconnected.
const ANSWERS_BYTES_MAX: usize = 32 << 20;
/// Beyond this, multi-key responses carry only one value.
const MANY_BYTES_MAX: usize = 128 << 20;
/// Large responses get 1/N of `memory_limit`, and room for the largest one in any case.
const ANSWERS_PART: u64 = 8;
const ANSWERS_BYTES_MIN: usize = 16 << 20;
/// Responses up to this size are covered by their connection's memory.
pub(super) const SMALL_ANSWER_BYTES: usize = 128 << 10;
/// Pause between checks for memory for a large response.
const ANSWER_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Estimated memory of an import's window: its lines, and the writes made of them.
const IMPORT_WINDOW_BYTES: usize = 2 * limits::IMPORT_WINDOW_BYTES_MAX;
/// Maximum concurrent reads of pages with values. Each shard returns at least one value, even if
/// only one fits.
const PAGES_MAX: usize = 8;
/// Maximum wait for a page permit, so that pages stuck on a leaderless shard do not block others.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(1);
/// One page may use 1/N of what is left of [`ANSWERS_BYTES_MAX`].
const PAGE_PART: usize = 4;
/// Bytes that a page may always have.
const PAGE_BYTES_MIN: usize = 64 << 10;
/// How long a client may read nothing before it counts as stalled.
const STALL_TIME: Duration = Duration::from_secs(10);

/// Sentinel for "unset" in [`Client`]'s time stamps.
const UNSET: u64 = u64::MAX;

/// The connection and response budgets.
#[derive(Debug)]
pub(crate) struct Capacity {
    pub(super) memory: Memory,
    connections_max: u32,
    places: Arc<Semaphore>,
    /// Times are counted from here, in microseconds.
    began: Instant,
    connections: Mutex<Connections>,
    /// Bytes of unsent responses and of pages being read.
    answers_bytes: AtomicUsize,
    /// Their share of `memory_limit`.
    answers_bytes_limit: usize,
    /// Held by the first of the reads that wait for that memory.
    answers_queue: tokio::sync::Mutex<()>,
    pages: Semaphore,
    /// A permit for each JSON value of the requests in progress.
    pub(super) json_values: Arc<Semaphore>,
    /// A permit for each window of an import.
    pub(super) import_windows: Arc<Semaphore>,
}

/// All connected clients.
#[derive(Debug, Default)]
struct Connections {
    /// Keyed by [`Client::listed`] and a tie-breaker.
    listed: BTreeMap<(u64, u64), Arc<Client>>,
    next: u64,
    /// When a search last found no idle client.
    last_failed_search: Option<Instant>,
}

/// The shared state of one connection.
#[derive(Debug)]
pub(super) struct Client {
    /// Where it comes from.
    pub(super) address: IpAddr,
    /// It has a reserved slot, good for one probe or operator request.
    pub(super) is_spare: bool,
    capacity: Arc<Capacity>,
    came: u64,
    /// Since when it has been idle.
    idle_since: AtomicU64,
    /// Its key in the idle index.
    listed: AtomicU64,
    number: u64,
    /// When it last took a piece of a large response, and that response's size.
    sending_since: AtomicU64,
    taking_bytes: AtomicUsize,
    is_cut: AtomicBool,
    must_go: Notify,
}

/// A connection slot, released on drop.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    client: Arc<Client>,
    _place: OwnedSemaphorePermit,
}

/// Memory reserved for a response being built, released on drop.
#[derive(Debug)]
pub(super) struct Share {
    capacity: Arc<Capacity>,
    bytes: AtomicUsize,
}

impl Capacity {
    /// File descriptors that it takes to serve the most connections, those of the node itself included.
    pub(crate) const FILES_WANTED: u64 = (CONNECTIONS_MAX + SPARE) as u64 + limits::FILES_RESERVED;

    /// Sizes the budgets for this file descriptor limit, if any.
    pub(crate) fn new(files: Option<u64>, memory: Memory) -> Arc<Self> {
        let connections_max = connections_max(files).min(memory.connections_max());
        let share = memory.limit_bytes.and_then(|limit| usize::try_from(limit / ANSWERS_PART).ok());
        let values = (memory.http.bytes / upload::VALUE_BYTES).max(upload::VALUES_MAX as usize);
        Arc::new(Self {
            answers_bytes_limit: share.unwrap_or(usize::MAX).max(ANSWERS_BYTES_MIN),
            answers_queue: tokio::sync::Mutex::default(),
            json_values: Arc::new(Semaphore::new(values)),
            import_windows: Arc::new(Semaphore::new(
                (memory.http.bytes / IMPORT_WINDOW_BYTES).max(1),
            )),
            memory,
            connections_max,
            places: Arc::new(Semaphore::new((connections_max + SPARE) as usize)),
            began: Instant::now(),
            connections: Mutex::default(),
            answers_bytes: AtomicUsize::new(0),
            pages: Semaphore::new(PAGES_MAX),
        })
    }

    /// Returns how many connections there may be.
    pub(super) fn connections_max(&self) -> u32 {
        self.connections_max
    }

    /// Waits for a connection slot.
    pub(super) async fn place(&self) -> OwnedSemaphorePermit {
        loop {
            if let Some(place) = self.try_slot() {
                return place;
            }
            self.evict_idle();
            let place = timeout(POLL_INTERVAL, Arc::clone(&self.places).acquire_owned()).await;
            if let Ok(place) = place {
                return place.expect("nothing closes this semaphore");
            }
        }
    }

    /// Returns a free slot, if any.
    pub(super) fn try_slot(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.places).try_acquire_owned().ok()
    }

    /// Waits until all connections are closed, admitting no new ones.
    pub(super) async fn emptied(&self) {
        let all = self.places.acquire_many(self.connections_max + SPARE).await;
        drop(all.expect("nothing closes this semaphore"));
    }

    /// Registers a client.
    pub(super) fn enter(
        self: &Arc<Self>,
        address: IpAddr,
        place: OwnedSemaphorePermit,
    ) -> ConnectionSlot {
        let is_full = self.places.available_permits() < SPARE as usize;
        let is_spare = is_full && !self.evict_idle();
        let now = self.now();
        let mut connections = self.connections();
        let number = connections.next;
        connections.next += 1;
        let client = Arc::new(Client {
            address,
            is_spare,
            capacity: Arc::clone(self),
            came: now,
            idle_since: AtomicU64::new(now),
            listed: AtomicU64::new(now),
            number,
            sending_since: AtomicU64::new(UNSET),
            taking_bytes: AtomicUsize::new(0),
            is_cut: AtomicBool::new(false),
            must_go: Notify::new(),
        });
        connections.listed.insert((now, number), Arc::clone(&client));
        ConnectionSlot { client, _place: place }
    }

    /// Evicts the longest-idle client. Returns whether there was one.
    pub(super) fn evict_idle(&self) -> bool {
        let mut connections = self.connections();
        if connections.last_failed_search.is_some_and(|looked| looked.elapsed() < POLL_INTERVAL) {
            return false;
        }
        let (now, idle_min) = (self.now(), micros(IDLE_MIN));
        while let Some(first) = connections.listed.first_entry() {
            let ((listed, number), idle_since) =
                (*first.key(), first.get().idle_since.load(Relaxed));
            // All others are listed later, and none has been idle for longer.
            if now < listed.saturating_add(idle_min) {
                break;
            }
            let client = first.remove();
            if idle_since == listed {
                client.must_go.notify_one();
                return true;
            }
            let listed = if idle_since == UNSET { now } else { idle_since };
            client.listed.store(listed, Relaxed);
            connections.listed.insert((listed, number), client);
        }
        connections.last_failed_search = Some(Instant::now());
        false
    }

    /// Waits briefly for a permit to read a page with values.
    pub(super) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        let turn = timeout(PAGE_WAIT_MAX, self.pages.acquire()).await;
        turn.ok().map(|turn| turn.expect("nothing closes this semaphore"))
    }

    /// Reserves memory for the next page: a fraction of what is left.
    pub(super) fn page(self: &Arc<Self>) -> Share {
        let left = ANSWERS_BYTES_MAX.saturating_sub(self.answers_bytes.load(Relaxed));
        let bytes = (left / PAGE_PART).clamp(PAGE_BYTES_MIN, limits::PAGE_BYTES_MAX);
        self.answers_bytes.fetch_add(bytes, Relaxed);
        Share { capacity: Arc::clone(self), bytes: AtomicUsize::new(bytes) }
    }

    /// Returns a reservation that grows value by value.
    pub(super) fn values(self: &Arc<Self>) -> Share {
        Share { capacity: Arc::clone(self), bytes: AtomicUsize::new(0) }
    }

    /// Runs a read. If its response is large and there is no memory for it, drops it, waits for
    /// that memory and reads again.
    pub(super) async fn read<F: Future<Output = Handled>>(
        &self,
        deadline: Instant,
        read: impl Fn() -> F,
    ) -> Handled {
        let response = read().await?;
        let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
        if bytes <= SMALL_ANSWER_BYTES || self.excess_with(bytes) == 0 {
            return Ok(response);
        }
        drop(response);
        let waiting = async {
            let first = self.answers_queue.lock().await;
            while let excess @ 1.. = self.excess_with(bytes) {
                self.disconnect_stalled(excess);
                sleep(ANSWER_POLL_INTERVAL).await;
            }
            first
        };
        let _first = Box::pin(timeout_at(deadline, waiting)).await.map_err(|_elapsed| {
            let detail = "the memory for large responses is used up".to_owned();
            let hint = "wait and retry, set a longer timeout, or raise memory_limit";
            ErrorCode::Overloaded.with_hint(detail, hint)
        })?;
        Box::pin(read()).await
    }

    /// Returns by how much one more response would exceed their share. A single one never does.
    fn excess_with(&self, bytes: usize) -> usize {
        let held = self.answers_bytes.load(Relaxed);
        held.saturating_add(bytes).saturating_sub(self.answers_bytes_limit).min(held)
    }

    /// Disconnects the longest-stalled readers until `excess` bytes are free.
    fn disconnect_stalled(&self, mut excess: usize) {
        let Some(since) = self.now().checked_sub(micros(STALL_TIME)) else { return };
        let connections = self.connections();
        let mut slow: Vec<_> = connections
            .listed
            .values()
            .map(|client| (client.sending_since.load(Relaxed), client))
            .filter(|(sending_since, client)| {
                *sending_since <= since && !client.is_cut.load(Relaxed)
            })
            .collect();
        slow.sort_by_key(|(sending_since, _)| *sending_since);
        for (_, client) in slow {
            if excess == 0 {
                return;
            }
            excess = excess.saturating_sub(client.taking_bytes.load(Relaxed));
            tracing::debug!(
                client = %client.address,
                "disconnected a client that stopped reading its response"
            );
            client.is_cut.store(true, Relaxed);
            client.must_go.notify_one();
        }
    }

    fn now(&self) -> u64 {
        micros(self.began.elapsed())
    }

    fn connections(&self) -> MutexGuard<'_, Connections> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Records the start of a request.
    pub(super) fn begin_request(&self) {
        self.idle_since.store(UNSET, Relaxed);
    }

    /// Records the end of a response.
    pub(super) fn end_request(&self) {
        self.idle_since.store(self.capacity.now(), Relaxed);
    }

    /// Whether no request is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.idle_since.load(Relaxed) != UNSET
    }

    /// Whether it has never sent a request.
    pub(super) fn is_silent(&self) -> bool {
        self.idle_since.load(Relaxed) == self.came
    }

    /// Records the size of a large pending response.
    pub(super) fn begin_large_response(&self, bytes: usize) {
        self.end_large_response();
        self.taking_bytes.store(bytes, Relaxed);
        self.sending_since.store(self.capacity.now(), Relaxed);
        let all = self.capacity.answers_bytes.fetch_add(bytes, Relaxed) + bytes;
        if ANSWERS_BYTES_MAX < all {
            self.capacity.disconnect_stalled(all - ANSWERS_BYTES_MAX);
        }
    }

    /// Records that it has taken a piece of that response.
    pub(super) fn took_piece(&self) {
        self.sending_since.store(self.capacity.now(), Relaxed);
    }

    /// Records that the large response was sent.
    pub(super) fn end_large_response(&self) {
        let bytes = self.taking_bytes.swap(0, Relaxed);
        if 0 < bytes {
            self.sending_since.store(UNSET, Relaxed);
            self.capacity.answers_bytes.fetch_sub(bytes, Relaxed);
        }
    }

    /// Waits until the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.must_go.notified().await;
    }

    /// Whether it must be closed at once, even mid-response.
    pub(super) fn is_cut(&self) -> bool {
        self.is_cut.load(Relaxed)
    }
}

impl Deref for ConnectionSlot {
    type Target = Arc<Client>;

    fn deref(&self) -> &Arc<Client> {
        &self.client
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        // Its place in the list changes under this lock.
        let mut connections = self.client.capacity.connections();
        connections.listed.remove(&(self.client.listed.load(Relaxed), self.client.number));
    }
}

impl Share {
    /// Returns its bytes.
    pub(super) fn bytes(&self) -> u32 {
        u32::try_from(self.bytes.load(Relaxed)).expect("a few MiB")
    }

    /// Reserves memory for a value. The first always succeeds.
    pub(super) fn take(&self, bytes: usize) -> bool {
        let is_first = self.bytes.load(Relaxed) == 0;
        let bytes_max = MANY_BYTES_MAX.min(self.capacity.answers_bytes_limit);
        if !is_first && bytes_max < self.capacity.answers_bytes.load(Relaxed) + bytes {
            return false;
        }
        self.bytes.fetch_add(bytes, Relaxed);
        self.capacity.answers_bytes.fetch_add(bytes, Relaxed);
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.capacity.answers_bytes.fetch_sub(self.bytes.load(Relaxed), Relaxed);
    }
}

/// Returns the connection limit that leaves descriptors for other files.
fn connections_max(files: Option<u64>) -> u32 {
    let Some(files) = files else { return CONNECTIONS_MAX };
    // With a very low limit, each gets half.
    let left = files - limits::FILES_RESERVED.min(files / 2);
    let left = u32::try_from(left).unwrap_or(u32::MAX).saturating_sub(SPARE);
    left.clamp(1, CONNECTIONS_MAX)
}

/// The error for a regular request on a reserved connection.
pub(super) fn taken() -> Box<Problem> {
    let detail = "this node is at its connection limit".to_owned();
    let hint = "wait and retry, or use fewer connections; probes and /v1/cluster still work";
    ErrorCode::Overloaded.with_hint(detail, hint)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a capacity of three clients.
    fn small() -> Arc<Capacity> {
        Capacity::new(Some(2 * u64::from(SPARE + 3)), Memory::new(None))
    }

    async fn enter(capacity: &Arc<Capacity>) -> ConnectionSlot {
        capacity.enter(IpAddr::from([127, 0, 0, 1]), capacity.place().await)
    }

    fn evicted(connections: &[ConnectionSlot]) -> Vec<bool> {
        connections.iter().map(|slot| slot.evicted().now_or_never().is_some()).collect()
    }

    #[test]
    fn connections_leave_files_to_the_rest_of_the_node() {
        assert_eq!(connections_max(None), CONNECTIONS_MAX);
        assert_eq!(connections_max(Some(1 << 20)), CONNECTIONS_MAX);
        assert_eq!(connections_max(Some(4_096)), 4_096 - 512 - SPARE);
        assert_eq!(connections_max(Some(1_024)), 512 - SPARE);
        assert_eq!(connections_max(Some(256)), 128 - SPARE);
        assert_eq!(connections_max(Some(10)), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn longest_idle_client_is_evicted() {
        let capacity = small();
        let mut connections = Vec::new();
        for _ in 0..3 {
            connections.push(enter(&capacity).await);
            advance(SECOND).await;
        }
        // The first has asked since, and the second is still being answered.
        connections[0].begin_request();
        connections[0].end_request();
        connections[1].begin_request();
        advance(SECOND).await;
        connections.push(enter(&capacity).await);
        assert_eq!(evicted(&connections), [false, false, true, false]);
        connections.push(enter(&capacity).await);
        assert_eq!(evicted(&connections), [true, false, false, false, false]);
        assert!(connections.iter().all(|slot| !slot.is_spare));
        // The others have only just come, or are busy.
        connections.push(enter(&capacity).await);
        assert!(connections[5].is_spare);
        assert_eq!(evicted(&connections), [false; 6]);
        advance(SECOND).await;
        connections.push(enter(&capacity).await);
        assert_eq!(evicted(&connections), [false, false, false, true, false, false, false]);
        drop(connections);
        assert!(!enter(&capacity).await.is_spare);
        assert!(capacity.connections().listed.is_empty(), "nobody is remembered");
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_client_gets_an_idle_clients_slot() {
        let capacity = small();
        let mut connections = Vec::new();
        for _ in 0..SPARE + 3 {
            connections.push(enter(&capacity).await);
        }
        let (next, ()) = tokio::join!(enter(&capacity), async {
            connections[0].evicted().await;
            connections.remove(0);
        });
        assert!(!next.is_spare, "others are idle, too");
    }

    #[tokio::test(start_paused = true)]
    async fn pages_get_shorter_while_answers_wait() {
        let capacity = small();
        let pages: Vec<_> = (0..1_000).map(|_| capacity.page()).collect();
        let bytes: Vec<_> = pages.iter().map(|page| page.bytes() as usize).collect();
        assert_eq!((bytes[0], bytes[999]), (limits::PAGE_BYTES_MAX, PAGE_BYTES_MIN));
        assert!(bytes.is_sorted_by(|one, next| next <= one));
        assert!(bytes[..40].iter().sum::<usize>() < ANSWERS_BYTES_MAX + 40 * PAGE_BYTES_MIN);
        drop(pages);
        assert_eq!(capacity.page().bytes() as usize, limits::PAGE_BYTES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn few_pages_are_read_at_once_and_none_waits_for_long() {
        let capacity = small();
        let mut turns = Vec::new();
        for _ in 0..PAGES_MAX {
            turns.push(capacity.turn().await.expect("nobody reads yet"));
        }
        let began = Instant::now();
        let (next, ()) = tokio::join!(capacity.turn(), async {
            advance(PAGE_WAIT_MAX / 2).await;
            drop(turns.pop());
        });
        assert!(next.is_some() && began.elapsed() < PAGE_WAIT_MAX, "it follows another");
        let began = Instant::now();
        assert!(capacity.turn().await.is_none());
        assert!(PAGE_WAIT_MAX <= began.elapsed(), "it waited in vain");
    }

    #[tokio::test(start_paused = true)]
    async fn answers_about_many_keys_share_memory_with_one_value_each() {
        let capacity = small();
        let answers: Vec<_> = (0..40).map(|_| capacity.values()).collect();
        let taken: Vec<_> =
            answers.iter().map(|it| (0..15).filter(|_| it.take(1 << 20)).count()).collect();
        assert_eq!(taken[..9], [15, 15, 15, 15, 15, 15, 15, 15, 8]);
        assert!(taken[9..].iter().all(|values| *values == 1), "{taken:?}");
        drop(answers);
        assert_eq!(capacity.answers_bytes.load(Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn large_read_waits_for_readers_and_cuts_off_none() {
        let capacity = Capacity::new(None, Memory::new(Some(256 << 20)));
        let readers = [enter(&capacity).await, enter(&capacity).await, enter(&capacity).await];
        readers.iter().for_each(|reader| reader.begin_large_response(15 << 20));
        let read = async |bytes: usize, timeout: Duration| {
            let answer = || async { Ok(axum::response::Response::new(vec![0; bytes].into())) };
            capacity.read(Instant::now() + timeout, answer).await.map(drop).map_err(|it| it.status)
        };
        assert_eq!(read(SMALL_ANSWER_BYTES, SECOND).await, Ok(()));
        assert_eq!(read(1 << 20, SECOND).await, Err(503));
        let (began, reading) = (Instant::now(), async {
            for _ in 0..20 {
                readers.iter().for_each(|reader| reader.took_piece());
                sleep(SECOND).await;
            }
            readers[0].end_large_response();
        });
        let waiting = async { (read(1 << 20, 30 * SECOND).await, began.elapsed().as_secs()) };
        assert_eq!(tokio::join!(waiting, reading).0, (Ok(()), 20));
        assert_eq!(evicted(&readers), [false; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_stalled_readers_are_cut_off() {
        let capacity = small();
        let connections = [enter(&capacity).await, enter(&capacity).await, enter(&capacity).await];
        for slot in &connections {
            slot.begin_large_response(15 << 20);
            advance(4 * SECOND).await;
        }
        assert_eq!(evicted(&connections), [false; 3], "nobody was slow when there was too much");
        connections[2].begin_large_response(15 << 20);
        assert_eq!(evicted(&connections), [true, false, false]);
        assert!(connections[0].is_cut());
        connections.iter().for_each(|slot| slot.end_large_response());
        assert_eq!(capacity.answers_bytes.load(Relaxed), 0);
    }
}
