//! Room for clients: for their connections, and for answers that they have not taken yet.
//!
//! Idle and slow clients are ordinary, and cost others nothing: who needs least makes room.
//!
//! ```text
//!   connections   0 ................. connections_max ................. + SPARE
//!                 for anybody       | who was idle longest is let go. While nobody is
//!                                   | idle, the rest is for probes and operators
//!
//!   answers       0 ................. ANSWERS_BYTES_MAX ............... MANY_BYTES_MAX
//!                 pages get shorter | who has been taking one answer    | answers about many keys
//!                                   | for longest is cut off            | have one value each
//! ```
//!
//! What every request pays for this are two numbers, stored when it begins and when its answer is
//! over. Who was idle longest is found when somebody must go: clients are listed by a time that is
//! never later than that since which they are idle, and who turns out to have asked for something
//! since is listed anew.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use steadfast_cli::api::problem::Problem;
use steadfast_raft::limits;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::problem::unavailable;
use crate::memory::Memory;

/// Most connections of clients, where the system lets this process have as many files.
const CONNECTIONS_MAX: u32 = 10_000;
/// Connections beyond the most, for probes and operators.
const SPARE: u32 = 64;
/// How long a client may think about its next request, or its first, before it can be let go.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// Time between two looks for somebody who is idle, where there was nobody.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Most bytes of large answers that wait for their clients. Past it the slowest is cut off.
const ANSWERS_BYTES_MAX: usize = 32 << 20;
/// Past so many, answers about many keys have no room for more than one value.
const MANY_BYTES_MAX: usize = 128 << 20;
/// How many pages with values are read at once. Each shard gives one value at least, though only one of
/// them all may fit.
const PAGES_MAX: usize = 8;
/// How long a page waits for others. Where those wait for a shard without a leader, it is not held up.
const TURN_MAX: Duration = Duration::from_secs(1);
/// The part of what is left of [`ANSWERS_BYTES_MAX`] that one page may have: one in so many.
const PAGE_PART: usize = 4;
/// Bytes that a page may always have.
const PAGE_BYTES_MIN: usize = 64 << 10;
/// How long nobody is cut off, however much waits.
const TAKING_MIN: Duration = Duration::from_secs(10);

/// What [`Client`] stores in place of a time: now it is not so.
const NOT: u64 = u64::MAX;

/// The room that there is.
#[derive(Debug)]
pub(crate) struct Capacity {
    pub(super) memory: Memory,
    connections_max: u32,
    places: Arc<Semaphore>,
    /// Times are counted from here, in microseconds.
    began: Instant,
    connections: Mutex<Connections>,
    /// Bytes of answers that clients have not taken, and of pages that are being read.
    answers_bytes: AtomicUsize,
    pages: Semaphore,
}

/// Everybody who has a connection.
#[derive(Debug, Default)]
struct Connections {
    /// By the time of [`Client::listed`], and a number that tells equal ones apart.
    listed: BTreeMap<(u64, u64), Arc<Client>>,
    next: u64,
    /// When nobody was found idle.
    in_vain: Option<Instant>,
}

/// A client's connection, as far as it matters to others.
#[derive(Debug)]
pub(super) struct Client {
    /// Where it comes from.
    pub(super) address: IpAddr,
    /// All other room was taken when it came: it may look and operate, once, and nothing else.
    pub(super) is_spare: bool,
    capacity: Arc<Capacity>,
    came: u64,
    /// Since when it asks for nothing.
    idle_since: AtomicU64,
    /// Under which time it is listed.
    listed: AtomicU64,
    number: u64,
    /// Since when it has been taking a large answer, and how large that is.
    taking_since: AtomicU64,
    taking_bytes: AtomicUsize,
    is_cut: AtomicBool,
    must_go: Notify,
}

/// A client's place. Dropping it gives it back.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    client: Arc<Client>,
    _place: OwnedSemaphorePermit,
}

/// The room of an answer that is being made. Others count with it until this is dropped.
#[derive(Debug)]
pub(super) struct Share {
    capacity: Arc<Capacity>,
    bytes: AtomicUsize,
}

impl Capacity {
    /// Returns the room in a process that may have so many files open, or any number.
    pub(crate) fn new(files: Option<u64>, memory: Memory) -> Arc<Self> {
        let connections_max = connections_max(files);
        if connections_max < CONNECTIONS_MAX {
            let wanted = u64::from(CONNECTIONS_MAX + SPARE) + limits::FILES_RESERVED;
            tracing::warn!(
                "this process may have {} files open, which is enough for {connections_max} \
                 connections of clients; allow {wanted}, with `ulimit -n` or LimitNOFILE=, for \
                 {CONNECTIONS_MAX}",
                files.unwrap_or_default(),
            );
        }
        let connections_max = connections_max.min(memory.connections_max());
        Arc::new(Self {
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

    /// Waits for a place.
    pub(super) async fn place(&self) -> OwnedSemaphorePermit {
        loop {
            if let Some(place) = self.free_place() {
                return place;
            }
            self.let_one_go();
            let place = timeout(LOOK_INTERVAL, Arc::clone(&self.places).acquire_owned()).await;
            if let Ok(place) = place {
                return place.expect("nothing closes this semaphore");
            }
        }
    }

    /// Returns a place, if there is one.
    pub(super) fn free_place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.places).try_acquire_owned().ok()
    }

    /// Waits until everybody has gone. Nobody finds a place meanwhile.
    pub(super) async fn emptied(&self) {
        let all = self.places.acquire_many(self.connections_max + SPARE).await;
        drop(all.expect("nothing closes this semaphore"));
    }

    /// Takes a client in.
    pub(super) fn enter(
        self: &Arc<Self>,
        address: IpAddr,
        place: OwnedSemaphorePermit,
    ) -> ConnectionSlot {
        let is_full = self.places.available_permits() < SPARE as usize;
        let is_spare = is_full && !self.let_one_go();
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
            taking_since: AtomicU64::new(NOT),
            taking_bytes: AtomicUsize::new(0),
            is_cut: AtomicBool::new(false),
            must_go: Notify::new(),
        });
        connections.listed.insert((now, number), Arc::clone(&client));
        ConnectionSlot { client, _place: place }
    }

    /// Lets the client go that has been idle for longest. Returns whether there is one.
    pub(super) fn let_one_go(&self) -> bool {
        let mut connections = self.connections();
        if connections.in_vain.is_some_and(|looked| looked.elapsed() < LOOK_INTERVAL) {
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
            let listed = if idle_since == NOT { now } else { idle_since };
            client.listed.store(listed, Relaxed);
            connections.listed.insert((listed, number), client);
        }
        connections.in_vain = Some(Instant::now());
        false
    }

    /// Waits until few others read a page with values; not for long.
    pub(super) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        let turn = timeout(TURN_MAX, self.pages.acquire()).await;
        turn.ok().map(|turn| turn.expect("nothing closes this semaphore"))
    }

    /// Returns the room of the next page: a part of what is left.
    pub(super) fn page(self: &Arc<Self>) -> Share {
        let left = ANSWERS_BYTES_MAX.saturating_sub(self.answers_bytes.load(Relaxed));
        let bytes = (left / PAGE_PART).clamp(PAGE_BYTES_MIN, limits::PAGE_BYTES_MAX);
        self.answers_bytes.fetch_add(bytes, Relaxed);
        Share { capacity: Arc::clone(self), bytes: AtomicUsize::new(bytes) }
    }

    /// Returns the room of an answer that takes it value by value.
    pub(super) fn values(self: &Arc<Self>) -> Share {
        Share { capacity: Arc::clone(self), bytes: AtomicUsize::new(0) }
    }

    /// Cuts those off who have been taking their answers for longest, until `excess` bytes are free.
    fn cut_slowest(&self, mut excess: usize) {
        let Some(since) = self.now().checked_sub(micros(TAKING_MIN)) else { return };
        let connections = self.connections();
        let mut slow: Vec<_> = connections
            .listed
            .values()
            .map(|client| (client.taking_since.load(Relaxed), client))
            .filter(|(taking_since, client)| *taking_since <= since && !client.is_cut.load(Relaxed))
            .collect();
        slow.sort_by_key(|(taking_since, _)| *taking_since);
        for (_, client) in slow {
            if excess == 0 {
                return;
            }
            excess = excess.saturating_sub(client.taking_bytes.load(Relaxed));
            tracing::debug!(client = %client.address, "too slow for its answer: cut off");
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
    /// Notes that it asks for something.
    pub(super) fn asks(&self) {
        self.idle_since.store(NOT, Relaxed);
    }

    /// Notes that it has its answer.
    pub(super) fn is_answered(&self) {
        self.idle_since.store(self.capacity.now(), Relaxed);
    }

    /// Whether it asks for nothing now.
    pub(super) fn is_idle(&self) -> bool {
        self.idle_since.load(Relaxed) != NOT
    }

    /// Whether it has never asked for anything.
    pub(super) fn is_silent(&self) -> bool {
        self.idle_since.load(Relaxed) == self.came
    }

    /// Notes how many bytes of a large answer wait for it.
    pub(super) fn takes(&self, bytes: usize) {
        self.has_taken();
        self.taking_bytes.store(bytes, Relaxed);
        self.taking_since.store(self.capacity.now(), Relaxed);
        let all = self.capacity.answers_bytes.fetch_add(bytes, Relaxed) + bytes;
        if ANSWERS_BYTES_MAX < all {
            self.capacity.cut_slowest(all - ANSWERS_BYTES_MAX);
        }
    }

    /// Notes that none do any more.
    pub(super) fn has_taken(&self) {
        let bytes = self.taking_bytes.swap(0, Relaxed);
        if 0 < bytes {
            self.taking_since.store(NOT, Relaxed);
            self.capacity.answers_bytes.fetch_sub(bytes, Relaxed);
        }
    }

    /// Waits until it must go, for the sake of others.
    pub(super) async fn must_go(&self) {
        self.must_go.notified().await;
    }

    /// Whether it must go at once, in the midst of an answer.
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

    /// Takes room for a value, if there is any. For a first one there always is.
    pub(super) fn take(&self, bytes: usize) -> bool {
        let is_first = self.bytes.load(Relaxed) == 0;
        if !is_first && MANY_BYTES_MAX < self.capacity.answers_bytes.load(Relaxed) + bytes {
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

/// Returns how many connections there may be beside all other files.
fn connections_max(files: Option<u64>) -> u32 {
    let Some(files) = files else { return CONNECTIONS_MAX };
    // Where there are very few, both get half.
    let left = files - limits::FILES_RESERVED.min(files / 2);
    let left = u32::try_from(left).unwrap_or(u32::MAX).saturating_sub(SPARE);
    left.clamp(1, CONNECTIONS_MAX)
}

/// Says that a client found no room but for probes and operators.
pub(super) fn taken() -> Box<Problem> {
    let detail = "all connections that this node may have are in use".to_owned();
    let hint = "wait and retry, or use fewer connections; probes and /v1/cluster are answered";
    unavailable("overloaded", "The node has too much to do", detail, hint)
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

    /// Returns room for three clients.
    fn small() -> Arc<Capacity> {
        Capacity::new(Some(2 * u64::from(SPARE + 3)), Memory::new(None))
    }

    async fn enter(capacity: &Arc<Capacity>) -> ConnectionSlot {
        capacity.enter(IpAddr::from([127, 0, 0, 1]), capacity.place().await)
    }

    fn must_go(connections: &[ConnectionSlot]) -> Vec<bool> {
        connections.iter().map(|slot| slot.must_go().now_or_never().is_some()).collect()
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
    async fn who_was_idle_longest_makes_room() {
        let capacity = small();
        let mut connections = Vec::new();
        for _ in 0..3 {
            connections.push(enter(&capacity).await);
            advance(SECOND).await;
        }
        // The first has asked since, and the second is still being answered.
        connections[0].asks();
        connections[0].is_answered();
        connections[1].asks();
        advance(SECOND).await;
        connections.push(enter(&capacity).await);
        assert_eq!(must_go(&connections), [false, false, true, false]);
        connections.push(enter(&capacity).await);
        assert_eq!(must_go(&connections), [true, false, false, false, false]);
        assert!(connections.iter().all(|slot| !slot.is_spare));
        // The others have only just come, or are busy.
        connections.push(enter(&capacity).await);
        assert!(connections[5].is_spare);
        assert_eq!(must_go(&connections), [false; 6]);
        advance(SECOND).await;
        connections.push(enter(&capacity).await);
        assert_eq!(must_go(&connections), [false, false, false, true, false, false, false]);
        drop(connections);
        assert!(!enter(&capacity).await.is_spare);
        assert!(capacity.connections().listed.is_empty(), "nobody is remembered");
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_for_a_place_gets_that_of_an_idle_client() {
        let capacity = small();
        let mut connections = Vec::new();
        for _ in 0..SPARE + 3 {
            connections.push(enter(&capacity).await);
        }
        let (next, ()) = tokio::join!(enter(&capacity), async {
            connections[0].must_go().await;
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
            advance(TURN_MAX / 2).await;
            drop(turns.pop());
        });
        assert!(next.is_some() && began.elapsed() < TURN_MAX, "it follows another");
        let began = Instant::now();
        assert!(capacity.turn().await.is_none());
        assert!(TURN_MAX <= began.elapsed(), "it waited in vain");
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
    async fn the_slowest_are_cut_off_and_only_if_they_are_slow() {
        let capacity = small();
        let connections = [enter(&capacity).await, enter(&capacity).await, enter(&capacity).await];
        for slot in &connections {
            slot.takes(15 << 20);
            advance(4 * SECOND).await;
        }
        assert_eq!(must_go(&connections), [false; 3], "nobody was slow when there was too much");
        connections[2].takes(15 << 20);
        assert_eq!(must_go(&connections), [true, false, false]);
        assert!(connections[0].is_cut());
        connections.iter().for_each(|slot| slot.has_taken());
        assert_eq!(capacity.answers_bytes.load(Relaxed), 0);
    }
}
