//! Memory budgets of a port's clients.
//!
//! | Budget | For | When it is exhausted |
//! |---|---|---|
//! | commands | commands being received or executed, counted before they are parsed | clients wait |
//! | replies | replies not yet sent | clients wait |
//! | parked | what a client may keep for ever: transactions, watched keys, blocked commands | the request is refused |
//!
//! Up to [`SMALL_BYTES`] of each are not counted. While others wait for a budget, a client that holds some of it must
//! keep sending or reading ([`Held::is_stalling`]). Time spent waiting for the node never counts against a client.
//!
//! The reply to a write cannot be dropped, and its size is not known beforehand. One that finds no room counts as
//! overdraft, and once that is large, such writes reserve their room first. With a memory limit, only so many are in
//! flight at once ([`Held::begin_write`]).
//!
//! # No deadlock
//!
//! Each budget has overflow permits, and a client that holds reply memory never waits for command memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use steadfast_codec::limits;

use super::clients::{Client, Clients, Disconnected};
use super::parser::COMMAND_BYTES_MAX;
use crate::listener::{MemoryBudget, Reservation, SMALL_BYTES, StallAllowance};
use crate::memory::Memory;

/// Bytes reserved beyond what a command is known to need: the lengths of its later arguments are still to come.
const COMMAND_HEADROOM_BYTES: usize = 256 << 10;
/// Most bytes of one client's unsent replies.
pub(super) const CLIENT_REPLIES_BYTES_MAX: usize = 64 << 20;

/// A port's memory budgets.
#[derive(Debug)]
pub(super) struct Capacity {
    commands: Arc<MemoryBudget>,
    replies: Arc<MemoryBudget>,
    parked: Arc<MemoryBudget>,
    in_flight: Option<Arc<MemoryBudget>>,
    /// Bytes of replies that found no room and cannot be dropped, because their commands have been applied.
    overdraft_bytes: AtomicUsize,
}

/// A connection's reservations. Dropping it releases them and unregisters the client.
#[derive(Debug)]
pub(super) struct Held {
    capacity: Arc<Capacity>,
    clients: Arc<Clients>,
    client: Arc<Client>,
    commands: Reservation,
    /// Bytes of the commands being parsed or executed.
    command_bytes: usize,
    /// Bytes of an open transaction that could not be parked, and count as commands meanwhile.
    unparked_bytes: usize,
    /// Takes the place of `commands` while one of them blocks.
    blocked: Reservation,
    replies: Reservation,
    overdraft_bytes: usize,
    patience: StallAllowance,
}

impl Capacity {
    pub(super) fn new(memory: &Memory) -> Self {
        let budget = MemoryBudget::new;
        let Memory { redis, redis_replies, redis_parked, redis_in_flight, .. } = memory;
        Self {
            commands: budget(redis, redis.bytes / COMMAND_BYTES_MAX),
            replies: budget(redis_replies, redis_replies.bytes / (4 * limits::ANSWER_BYTES_MAX)),
            parked: budget(redis_parked, 0),
            in_flight: redis_in_flight.as_ref().map(|pool| budget(pool, 0)),
            overdraft_bytes: AtomicUsize::new(0),
        }
    }

    /// Returns an empty reservation for what a client may keep for ever.
    pub(super) fn parking(&self) -> Reservation {
        Reservation::empty(&self.parked)
    }

    /// Returns the bytes reserved in all pools.
    #[cfg(test)]
    pub(super) fn held(&self) -> usize {
        [&self.commands, &self.replies, &self.parked].map(|it| it.pool.held_bytes()).iter().sum()
    }
}

impl Held {
    /// Creates the empty reservations of a new client.
    pub(super) fn nothing(
        capacity: &Arc<Capacity>,
        clients: &Arc<Clients>,
        client: &Arc<Client>,
    ) -> Self {
        Self {
            capacity: Arc::clone(capacity),
            clients: Arc::clone(clients),
            client: Arc::clone(client),
            commands: Reservation::empty(&capacity.commands),
            command_bytes: 0,
            unparked_bytes: 0,
            blocked: capacity.parking(),
            replies: Reservation::empty(&capacity.replies),
            overdraft_bytes: 0,
            patience: StallAllowance::INITIAL,
        }
    }

    /// Returns how many more bytes of commands are covered.
    pub(super) fn command_room_bytes(&self) -> usize {
        if self.commands.has_overflow() {
            return usize::MAX;
        }
        self.commands.bytes().saturating_sub(self.unparked_bytes + self.command_bytes)
    }

    /// Counts a parsed command, until [`Held::executed`].
    pub(super) fn count_command(&mut self, bytes: usize) {
        self.command_bytes += bytes;
    }

    /// Whether all its commands are covered, and `bytes` more.
    pub(super) fn has_room_for(&self, bytes: usize) -> bool {
        self.commands.has_overflow()
            || self.unparked_bytes + self.command_bytes + bytes <= self.commands.bytes()
    }

    /// Makes room for `bytes` more of commands, if that needs no wait.
    pub(super) fn try_receive(&mut self, bytes: usize) -> bool {
        let total = self.unparked_bytes + self.command_bytes + bytes;
        self.has_room_for(bytes)
            || self.commands.try_resize(total + total.min(COMMAND_HEADROOM_BYTES))
    }

    /// Waits until there is room for `bytes` more of commands.
    pub(super) async fn receive(&mut self, bytes: usize) -> Result<(), Disconnected> {
        let total = self.unparked_bytes + self.command_bytes + bytes + COMMAND_HEADROOM_BYTES;
        resize(&mut self.commands, total, &self.client).await
    }

    /// Moves the commands to the parked budget, with `bytes` more, before one of them blocks. Returns whether they fit.
    pub(super) fn park_commands(&mut self, bytes: usize) -> bool {
        self.blocked.try_resize(self.command_bytes + bytes) && self.commands.try_resize(0)
    }

    /// Releases the commands that have run. Still counted are the next one, as far as it is parsed, and the part of an
    /// open transaction that is not parked.
    pub(super) fn executed(&mut self, partial_bytes: usize, unparked_bytes: usize) {
        (self.command_bytes, self.unparked_bytes) = (0, unparked_bytes);
        self.blocked.try_resize(0);
        // If this fails, the connection waits for room before it reads on.
        self.commands.try_resize(partial_bytes + unparked_bytes);
    }

    /// Counts `bytes` in total for replies. Returns whether they fit; if not, they count as overdraft.
    pub(super) fn keep(&mut self, bytes: usize) -> bool {
        let fits = bytes <= CLIENT_REPLIES_BYTES_MAX
            && (self.replies.try_resize(bytes)
                || self.replies.has_overflow()
                    && bytes <= self.replies.bytes() + limits::ANSWER_BYTES_MAX);
        self.set_overdraft(if fits { 0 } else { bytes.saturating_sub(self.replies.bytes()) });
        fits
    }

    /// Waits until there is room for `bytes` in total for replies.
    pub(super) async fn wait_to_keep(&mut self, bytes: usize) -> Result<(), Disconnected> {
        resize(&mut self.replies, bytes.min(CLIENT_REPLIES_BYTES_MAX), &self.client).await
    }

    /// Waits until writes with replies of up to `reply_bytes_max` may be sent. The reservation must be dropped once these are
    /// counted, and before anything waits for the client.
    pub(super) async fn begin_write(
        &self,
        reply_bytes_max: impl FnOnce() -> usize,
    ) -> Option<Reservation> {
        let budget = self.capacity.in_flight.as_ref()?;
        let bytes = Some(reply_bytes_max()).filter(|bytes| SMALL_BYTES < *bytes)?;
        let mut in_flight = Reservation::empty(budget);
        in_flight.resize(bytes).await;
        Some(in_flight)
    }

    /// Whether a write that may have a large reply must reserve room for it first.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.capacity.replies.pool.bytes / 2 < self.capacity.overdraft_bytes.load(Relaxed)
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

    /// Whether another client waits for memory that this one holds.
    pub(super) fn is_awaited(&self) -> bool {
        let delays_writes = 0 < self.overdraft_bytes && self.is_overdrawn();
        self.commands.is_awaited() || self.replies.is_awaited() || delays_writes
    }

    /// Records that the node waited so long for the client to send or read so many bytes.
    pub(super) fn transferred(&mut self, bytes: usize, waited: Duration) {
        if self.is_empty() {
            self.patience = StallAllowance::INITIAL;
        } else {
            self.patience.record_transfer(bytes, waited);
        }
    }

    /// Whether the client is too slow with memory that others wait for.
    pub(super) fn is_stalling(&self) -> bool {
        self.patience.is_exhausted() && self.is_awaited()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set_overdraft(0);
        self.clients.leave(&self.client);
    }
}

/// Waits until a reservation covers `bytes`, unless its client is disconnected first.
async fn resize(held: &mut Reservation, bytes: usize, client: &Client) -> Result<(), Disconnected> {
    tokio::select! {
        biased;
        () = held.resize(bytes) => Ok(()),
        () = client.cut_off() => Err(Disconnected),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;
    use crate::listener::STALL_CHECK_INTERVAL;

    const MIB: usize = 1 << 20;

    /// Returns clients of a port that has 16 MiB for commands, and as much for replies.
    fn clients(count: usize) -> Vec<Held> {
        let capacity = Arc::new(Capacity::new(&Memory::new(Some(256 << 20))));
        let (clients, address) = (Arc::<Clients>::default(), ([127, 0, 0, 1], 1).into());
        let enter = |_| Held::nothing(&capacity, &clients, &clients.enter(address, address));
        (0..count).map(enter).collect()
    }

    #[tokio::test]
    async fn replies_beyond_the_budget_count_as_overdraft() {
        let mut clients = clients(30);
        let kept = clients.iter_mut().map(|it| usize::from(it.keep(MIB))).sum::<usize>();
        assert_eq!(kept, 16);
        assert!(clients[0].is_overdrawn());
        assert!(clients[kept..].iter_mut().all(|it| it.keep(SMALL_BYTES)));
        assert!(!clients[0].is_overdrawn());
        assert!(clients[0].keep(MIB / 2) && clients[kept].keep(MIB / 2));
        clients.truncate(1);
        assert_eq!(clients[0].capacity.held(), MIB / 2);
    }

    #[tokio::test]
    async fn holders_that_all_need_more_finish_in_turn() {
        let mut clients = clients(16);
        assert!(clients.iter_mut().all(|it| it.try_receive(MIB - COMMAND_HEADROOM_BYTES)));
        let mut receive = |at: usize| clients[at].receive(COMMAND_BYTES_MAX).now_or_never();
        assert_eq!([0, 1, 2].map(&mut receive), [Some(Ok(())), Some(Ok(())), None]);
        clients[0].executed(0, 0);
        assert_eq!(clients[2].receive(COMMAND_BYTES_MAX).now_or_never(), Some(Ok(())));
    }

    #[tokio::test]
    async fn only_a_slow_holder_stalls_and_only_while_others_wait() {
        let [mut slow, mut steady, mut waiter] = clients(3).try_into().expect("three");
        assert!(slow.keep(16 * MIB));
        assert_eq!(steady.wait_to_keep(MIB).await, Ok(()));
        for _ in 0..100 {
            slow.transferred(100, STALL_CHECK_INTERVAL);
            steady.transferred(32 << 10, STALL_CHECK_INTERVAL);
        }
        // The node was paused.
        steady.transferred(0, Duration::from_secs(60));
        assert!(!slow.is_stalling());
        let mut wait = pin!(waiter.wait_to_keep(MIB));
        assert_eq!(wait.as_mut().now_or_never(), None);
        assert_eq!([slow.is_stalling(), steady.is_stalling()], [true, false]);
        drop(slow);
        assert_eq!(wait.await, Ok(()));
    }
}
