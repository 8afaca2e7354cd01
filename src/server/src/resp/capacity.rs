//! Memory budgets of the clients of the Redis and memcached ports, which share them.
//!
//! | Budget | For | When it is exhausted |
//! |---|---|---|
//! | commands | commands being received or executed, counted before they are parsed | clients wait |
//! | replies | replies not yet sent | clients wait |
//! | backlog | input that arrives while replies are stuck | see [`super::backlog`] |
//! | parked | what a client may keep for ever: transactions, watched keys, blocked commands | the request is refused |
//!
//! Up to [`SMALL_BYTES`] of each are not counted. While others wait for a budget, a client that holds some of it must
//! keep sending or reading ([`ConnectionMemory::is_slow_and_blocking_others`]). Time spent waiting for the node never counts against a
//! client.
//!
//! The reply to a write cannot be dropped, and its size is not known beforehand. One that finds no room counts as
//! overdraft, and once that is large, such writes reserve their room first. With a memory limit, only so many are in
//! flight at once ([`ConnectionMemory::reserve_in_flight_reply_bytes`]).
//!
//! # No deadlock
//!
//! Each budget has overflow permits, and a client that holds reply memory never waits for command memory.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use steadfast_codec::limits;
use tokio::time::Instant;

use super::clients::{RedisClientDisconnected, RedisClientInfo, RedisClientRegistry};
use crate::listener::{MemoryReservation, SMALL_BYTES, SlowClientTimeBudget};
use crate::memory::{ClientMemoryBudget, ClientMemoryPools};

/// Bytes reserved beyond what a command is known to need: the lengths of its later arguments are still to come.
const COMMAND_HEADROOM_BYTES: usize = 256 << 10;
/// Most bytes of one client's unsent replies.
pub(super) const CLIENT_REPLIES_BYTES_MAX: usize = 64 << 20;

#[derive(Debug)]
pub(super) struct RedisPortMemoryBudgets {
    commands: Arc<ClientMemoryBudget>,
    replies: Arc<ClientMemoryBudget>,
    backlog: Arc<ClientMemoryBudget>,
    parked: Arc<ClientMemoryBudget>,
    in_flight: Option<Arc<ClientMemoryBudget>>,
    /// Bytes of replies over budget that cannot be dropped, as their commands were applied. The node shares the count.
    overdraft_bytes: Arc<AtomicUsize>,
}

/// A connection's memory reservations. Dropping it releases them and unregisters the client.
#[derive(Debug)]
pub(crate) struct ConnectionMemory {
    capacity: Arc<RedisPortMemoryBudgets>,
    clients: Arc<RedisClientRegistry>,
    client: Arc<RedisClientInfo>,
    commands: MemoryReservation,
    /// Bytes of the commands being parsed or executed.
    command_bytes: usize,
    /// Bytes of an open transaction that could not be parked, and count as commands meanwhile.
    unparked_bytes: usize,
    /// Takes the place of the `commands` reservation while a command blocks.
    blocked: MemoryReservation,
    replies: MemoryReservation,
    overdraft_bytes: usize,
    stall_allowance: SlowClientTimeBudget,
}

impl RedisPortMemoryBudgets {
    pub(super) fn new(memory: &ClientMemoryPools, overdraft_bytes: Arc<AtomicUsize>) -> Self {
        Self {
            commands: Arc::clone(&memory.redis),
            replies: Arc::clone(&memory.redis_replies),
            backlog: Arc::clone(&memory.redis_backlog),
            parked: Arc::clone(&memory.redis_parked),
            in_flight: memory.redis_in_flight.clone(),
            overdraft_bytes,
        }
    }

    pub(super) fn new_backlog_reservation(&self) -> MemoryReservation {
        MemoryReservation::empty(&self.backlog)
    }

    /// Returns an empty reservation for what a client may keep for ever: transactions, watched keys, blocked commands.
    pub(super) fn new_parked_reservation(&self) -> MemoryReservation {
        MemoryReservation::empty(&self.parked)
    }

    #[cfg(test)]
    pub(super) fn held_bytes(&self) -> usize {
        [&self.commands, &self.replies, &self.backlog, &self.parked].map(|it| it.held_bytes()).iter().sum()
    }
}

impl ConnectionMemory {
    pub(super) fn new(
        capacity: &Arc<RedisPortMemoryBudgets>,
        clients: &Arc<RedisClientRegistry>,
        client: &Arc<RedisClientInfo>,
    ) -> Self {
        Self {
            capacity: Arc::clone(capacity),
            clients: Arc::clone(clients),
            client: Arc::clone(client),
            commands: MemoryReservation::empty(&capacity.commands),
            command_bytes: 0,
            unparked_bytes: 0,
            blocked: capacity.new_parked_reservation(),
            replies: MemoryReservation::empty(&capacity.replies),
            overdraft_bytes: 0,
            stall_allowance: SlowClientTimeBudget::INITIAL,
        }
    }

    /// Returns how many more bytes of commands the connection may hold without reserving more memory.
    pub(super) fn spare_command_bytes(&self) -> usize {
        if self.commands.has_overflow_permit() {
            return usize::MAX;
        }
        self.commands.bytes().saturating_sub(self.unparked_bytes + self.command_bytes)
    }

    /// Counts a parsed command, until [`ConnectionMemory::release_commands`].
    pub(super) fn add_command_bytes(&mut self, bytes: usize) {
        self.command_bytes += bytes;
    }

    /// Whether the input reservation covers all of the connection's commands, and `bytes` more.
    pub(crate) fn input_reservation_has_room_for(&self, bytes: usize) -> bool {
        self.commands.has_overflow_permit() || self.unparked_bytes + self.command_bytes + bytes <= self.commands.bytes()
    }

    /// Reserves `bytes` more for commands, if that needs no wait.
    pub(super) fn try_reserve_input(&mut self, bytes: usize) -> bool {
        let total = self.unparked_bytes + self.command_bytes + bytes;
        self.input_reservation_has_room_for(bytes)
            || self.commands.try_resize(total + total.min(COMMAND_HEADROOM_BYTES))
    }

    /// Waits until `bytes` more are reserved for commands.
    pub(crate) async fn reserve_input(&mut self, bytes: usize) -> Result<(), RedisClientDisconnected> {
        let total = self.unparked_bytes + self.command_bytes + bytes + COMMAND_HEADROOM_BYTES;
        resize_reservation(&mut self.commands, total, &self.client).await
    }

    /// Moves the commands, with `bytes` more, to the memory budget for what clients may keep for ever, before one of
    /// them blocks. Returns whether they fit.
    pub(super) fn try_move_input_to_parked_pool(&mut self, bytes: usize) -> bool {
        self.blocked.try_resize(self.command_bytes + bytes) && self.commands.try_resize(0)
    }

    /// Releases the memory of the commands that have run. Still counted are the next one, as far as it is parsed, and
    /// the part of an open transaction that has no reservation of its own.
    pub(crate) fn release_commands(&mut self, partial_bytes: usize, unparked_bytes: usize) {
        (self.command_bytes, self.unparked_bytes) = (0, unparked_bytes);
        self.blocked.try_resize(0);
        // If this fails, the connection waits for room before it reads on.
        self.commands.try_resize(partial_bytes + unparked_bytes);
    }

    /// Reserves `bytes` in total for replies. Returns whether they fit; if not, they overdraw the port's reply budget.
    pub(super) fn reserve_replies_or_overdraw(&mut self, bytes: usize) -> bool {
        let fits = bytes <= CLIENT_REPLIES_BYTES_MAX
            && (self.replies.try_resize(bytes)
                || self.replies.has_overflow_permit() && bytes <= self.replies.bytes() + limits::REPLY_BYTES_MAX);
        self.set_overdraft(if fits { 0 } else { bytes.saturating_sub(self.replies.bytes()) });
        fits
    }

    /// Waits until `bytes` in total are reserved for replies.
    pub(super) async fn reserve_replies(&mut self, bytes: usize) -> Result<(), RedisClientDisconnected> {
        resize_reservation(&mut self.replies, bytes.min(CLIENT_REPLIES_BYTES_MAX), &self.client).await
    }

    /// Waits until writes with replies of up to `reply_bytes_max` may be sent. The reservation must be dropped once the
    /// replies are counted, and before anything waits for the client.
    pub(super) async fn reserve_in_flight_reply_bytes(
        &self,
        reply_bytes_max: impl FnOnce() -> usize,
    ) -> Option<MemoryReservation> {
        let budget = self.capacity.in_flight.as_ref()?;
        let bytes = Some(reply_bytes_max()).filter(|bytes| SMALL_BYTES < *bytes)?;
        let mut in_flight = MemoryReservation::empty(budget);
        in_flight.resize(bytes).await;
        Some(in_flight)
    }

    /// Raises such a reservation, if that needs no wait.
    pub(super) fn try_grow_in_flight_reply_bytes(
        &self,
        in_flight: &mut Option<MemoryReservation>,
        reply_bytes_max: impl FnOnce() -> usize,
    ) -> bool {
        let Some(budget) = &self.capacity.in_flight else { return true };
        in_flight.get_or_insert_with(|| MemoryReservation::empty(budget)).try_resize(reply_bytes_max())
    }

    /// Whether a write that may have a large reply must reserve memory first.
    pub(super) fn is_shared_reply_pool_overdrawn(&self) -> bool {
        self.capacity.replies.bytes / 2 < self.capacity.overdraft_bytes.load(Relaxed)
    }

    fn set_overdraft(&mut self, bytes: usize) {
        if bytes != self.overdraft_bytes {
            self.capacity.overdraft_bytes.fetch_add(bytes, Relaxed);
            self.capacity.overdraft_bytes.fetch_sub(self.overdraft_bytes, Relaxed);
            self.overdraft_bytes = bytes;
        }
    }

    /// Whether the client holds no memory that others could use.
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.replies.is_empty() && self.overdraft_bytes == 0
    }

    /// Whether another client waits for memory that this client holds.
    pub(super) fn holds_memory_others_wait_for(&self) -> bool {
        let delays_writes = 0 < self.overdraft_bytes && self.is_shared_reply_pool_overdrawn();
        self.commands.holds_memory_others_wait_for() || self.replies.holds_memory_others_wait_for() || delays_writes
    }

    /// Returns the time, if the client holds memory and so must not be slow.
    pub(crate) fn begin_wait_for_client(&self) -> Option<Instant> {
        (!self.is_empty()).then(Instant::now)
    }

    /// Records that the client has sent or read so many bytes since a wait for it `began`.
    pub(crate) fn update_slow_client_allowance(&mut self, bytes: usize, began: Option<Instant>) {
        match began {
            Some(began) => self.stall_allowance.credit_bytes_and_debit_wait(bytes, began.elapsed()),
            None => self.stall_allowance = SlowClientTimeBudget::INITIAL,
        }
    }

    /// Whether the client is too slow with memory that others wait for.
    pub(crate) fn is_slow_and_blocking_others(&self) -> bool {
        self.stall_allowance.is_exhausted() && self.holds_memory_others_wait_for()
    }
}

impl Drop for ConnectionMemory {
    fn drop(&mut self) {
        self.set_overdraft(0);
        self.clients.unregister(&self.client);
    }
}

/// Waits until a reservation covers `bytes`, unless its client is disconnected first.
async fn resize_reservation(
    held: &mut MemoryReservation,
    bytes: usize,
    client: &RedisClientInfo,
) -> Result<(), RedisClientDisconnected> {
    tokio::select! {
        biased;
        () = held.resize(bytes) => Ok(()),
        () = client.wait_for_abort() => Err(RedisClientDisconnected),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;
    use crate::listener::STALL_CHECK_INTERVAL;

    const MIB: usize = 1 << 20;

    /// Returns clients of a port that has 16 MiB for commands, and as much for replies.
    fn test_connections(count: usize) -> Vec<ConnectionMemory> {
        let capacity = Arc::new(RedisPortMemoryBudgets::new(&ClientMemoryPools::new(Some(256 << 20)), Arc::default()));
        let (clients, address) = (Arc::<RedisClientRegistry>::default(), ([127, 0, 0, 1], 1).into());
        let enter = |_| ConnectionMemory::new(&capacity, &clients, &clients.register(address, address));
        (0..count).map(enter).collect()
    }

    #[tokio::test]
    async fn resp_replies_beyond_the_memory_budget_count_as_overdraft() {
        let mut clients = test_connections(30);
        let kept = clients.iter_mut().map(|it| usize::from(it.reserve_replies_or_overdraw(MIB))).sum::<usize>();
        assert_eq!(kept, 16);
        assert!(clients[0].is_shared_reply_pool_overdrawn());
        assert!(clients[kept..].iter_mut().all(|it| it.reserve_replies_or_overdraw(SMALL_BYTES)));
        assert!(!clients[0].is_shared_reply_pool_overdrawn());
        assert!(clients[0].reserve_replies_or_overdraw(MIB / 2) && clients[kept].reserve_replies_or_overdraw(MIB / 2));
        clients.truncate(1);
        assert_eq!(clients[0].capacity.held_bytes(), MIB / 2);
    }

    #[tokio::test]
    async fn clients_that_all_need_more_memory_do_not_deadlock() {
        let mut clients = test_connections(16);
        assert!(clients.iter_mut().all(|it| it.try_reserve_input(MIB - COMMAND_HEADROOM_BYTES)));
        let mut receive = |at: usize| clients[at].reserve_input(8 * MIB).now_or_never();
        assert_eq!([0, 1, 2].map(&mut receive), [Some(Ok(())), Some(Ok(())), None]);
        clients[0].release_commands(0, 0);
        assert_eq!(clients[2].reserve_input(8 * MIB).now_or_never(), Some(Ok(())));
    }

    #[tokio::test]
    async fn a_slow_client_counts_as_stalling_only_while_others_wait() {
        let [mut slow, mut steady, mut waiter] = test_connections(3).try_into().expect("three");
        assert!(slow.reserve_replies_or_overdraw(16 * MIB));
        assert_eq!(steady.reserve_replies(MIB).await, Ok(()));
        for _ in 0..100 {
            slow.update_slow_client_allowance(100, Some(Instant::now() - STALL_CHECK_INTERVAL));
            steady.update_slow_client_allowance(32 << 10, Some(Instant::now() - STALL_CHECK_INTERVAL));
        }
        // The node was paused.
        steady.update_slow_client_allowance(0, Some(Instant::now() - Duration::from_secs(60)));
        assert!(!slow.is_slow_and_blocking_others());
        let mut wait = pin!(waiter.reserve_replies(MIB));
        assert_eq!(wait.as_mut().now_or_never(), None);
        assert_eq!([slow.is_slow_and_blocking_others(), steady.is_slow_and_blocking_others()], [true, false]);
        drop(slow);
        assert_eq!(wait.await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn near_the_memory_limit_a_large_command_waits_for_the_one_before() {
        let memory = ClientMemoryPools::new(Some(256 << 20));
        let [mut first, mut second] = [(); 2].map(|()| MemoryReservation::empty(&memory.redis));
        memory.set_tight(true);
        assert!(first.try_resize(4 * MIB) && first.try_resize(8 * MIB) && second.try_resize(MIB));
        let mut wait = pin!(second.resize(3 * MIB));
        assert!(tokio::time::timeout(Duration::from_secs(1), wait.as_mut()).await.is_err());
        assert!(first.holds_memory_others_wait_for());
        assert!(
            tokio::time::timeout(Duration::from_secs(2), wait).await.is_ok(),
            "a slow client blocks nobody for long"
        );
    }
}
