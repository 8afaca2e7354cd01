//! Memory budgets for partly received requests and unsent replies.
//!
//! ```text
//!   small     allowed for every connection, and not counted
//!   large     0 ......................................... the pool for commands, ANSWERS_BYTES_MAX
//!              reserved on demand                        | clients wait; after a while, the one that
//!                                                        | has held memory longest is disconnected
//! ```
//!
//! So a client that reads nothing, or stalls halfway through a value, delays others only briefly and holds a bounded
//! amount of the node's memory.
//!
//! # No deadlock
//!
//! A command waits for a reservation once, when it turns out to be large. If it outgrows that, it needs one of the few
//! permits for long commands, whose holders never wait again. A client waiting for reply memory has sent all its other
//! replies, except those not yet sendable; if many wait on each other, some are disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use super::clients::{Client, Clients, Disconnected};
use super::parser::COMMAND_BYTES_MAX;
#[cfg(test)]
use crate::memory::COMMANDS_BYTES_MAX;
use crate::memory::{Memory, PERMIT_BYTES};

/// Bytes exempt from the budgets, for a partial command and for replies.
pub(super) const SMALL_BYTES: usize = 16 << 10;
/// A large command's initial reservation: its argument count is known, but not the arguments' lengths.
const COMMAND_BYTES_FIRST: usize = 256 << 10;
/// Most commands that outgrow their reservation, at [`COMMAND_BYTES_MAX`] each.
const LONG_COMMANDS_MAX: usize = (64 << 20) / COMMAND_BYTES_MAX;
/// Most bytes of unsent replies.
const ANSWERS_BYTES_MAX: usize = 128 << 20;
/// Most such bytes for one client.
pub(super) const CLIENTS_ANSWERS_BYTES_MAX: usize = ANSWERS_BYTES_MAX / 2;

/// Most bytes buffered for all clients together, excluding the exempt ones.
#[cfg(test)]
pub(super) const HELD_BYTES_MAX: usize =
    COMMANDS_BYTES_MAX + LONG_COMMANDS_MAX * COMMAND_BYTES_MAX + ANSWERS_BYTES_MAX;

/// Grace period before a holder is disconnected, and how often waiters look for one.
const HOLD_MIN: Duration = Duration::from_secs(1);

/// The smallest batch of clients to disconnect.
const CUT_MIN: usize = 8;

/// A port's memory budgets.
#[derive(Debug)]
pub(super) struct Capacity {
    commands: Arc<Semaphore>,
    long_commands: Arc<Semaphore>,
    answers: Arc<Semaphore>,
    /// How many clients wait.
    waiting: AtomicUsize,
}

/// A connection's reservations. Dropping it releases them and unregisters the client.
#[derive(Debug)]
pub(super) struct Held {
    capacity: Arc<Capacity>,
    clients: Arc<Clients>,
    client: Arc<Client>,
    command: Option<OwnedSemaphorePermit>,
    long_command: Option<OwnedSemaphorePermit>,
    answers: Option<OwnedSemaphorePermit>,
}

impl Capacity {
    pub(super) fn new(memory: &Memory) -> Self {
        let of = |permits| Arc::new(Semaphore::new(permits));
        Self {
            commands: Arc::clone(&memory.redis.permits),
            long_commands: of(LONG_COMMANDS_MAX.min(memory.redis.bytes / COMMAND_BYTES_MAX)),
            answers: of(ANSWERS_BYTES_MAX / PERMIT_BYTES),
            waiting: AtomicUsize::new(0),
        }
    }
}

#[cfg(test)]
impl Capacity {
    /// Returns how many bytes are held.
    pub(super) fn held(&self) -> usize {
        let free = |of: &Semaphore| of.available_permits();
        let places = free(&self.commands) + free(&self.answers);
        let long = free(&self.long_commands) * COMMAND_BYTES_MAX;
        HELD_BYTES_MAX - places * PERMIT_BYTES - long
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
            command: None,
            long_command: None,
            answers: None,
        }
    }

    /// Waits for a reservation for a partial command that has grown to `bytes`.
    pub(super) async fn receive(&mut self, bytes: usize) -> Result<(), Disconnected> {
        if bytes <= SMALL_BYTES || self.long_command.is_some() {
            return Ok(());
        }
        if let Some(command) = &self.command {
            if command.num_permits() < units(bytes) as usize {
                self.long_command = Some(self.wait(&self.capacity.long_commands, 1).await?);
            }
            return Ok(());
        }
        let permits = units(bytes.max(COMMAND_BYTES_FIRST));
        self.command = Some(self.wait(&self.capacity.commands, permits).await?);
        self.note();
        Ok(())
    }

    /// Releases a command's reservation once it has run.
    pub(super) fn executed(&mut self) {
        if self.command.take().is_some() {
            self.long_command = None;
            self.note();
        }
    }

    /// Grows or shrinks the reply reservation to `bytes` in total. Returns whether that much is available.
    pub(super) fn keep(&mut self, bytes: usize) -> bool {
        let (wanted, held) = (answer_units(bytes), self.answers_units());
        if wanted <= held {
            let excess = self.answers.as_mut().and_then(|it| it.split((held - wanted) as usize));
            drop(excess);
        } else if CLIENTS_ANSWERS_BYTES_MAX < bytes {
            return false;
        } else {
            let more = Arc::clone(&self.capacity.answers).try_acquire_many_owned(wanted - held);
            let Ok(more) = more else { return false };
            self.add(more);
        }
        if wanted != held {
            self.note();
        }
        true
    }

    /// Waits until `bytes` in total are reserved for replies.
    pub(super) async fn wait_to_keep(&mut self, bytes: usize) -> Result<(), Disconnected> {
        let wanted = answer_units(bytes.min(CLIENTS_ANSWERS_BYTES_MAX));
        if let Some(more) = wanted.checked_sub(self.answers_units()).filter(|more| 0 < *more) {
            let more = self.wait(&self.capacity.answers, more).await?;
            self.add(more);
            self.note();
        }
        Ok(())
    }

    fn add(&mut self, more: OwnedSemaphorePermit) {
        match &mut self.answers {
            Some(answers) => answers.merge(more),
            None => self.answers = Some(more),
        }
    }

    fn answers_units(&self) -> u32 {
        let held = self.answers.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        u32::try_from(held).expect("it was asked for so")
    }

    async fn wait(
        &self,
        of: &Arc<Semaphore>,
        permits: u32,
    ) -> Result<OwnedSemaphorePermit, Disconnected> {
        let (permit, cut_off) = (Arc::clone(of).acquire_many_owned(permits), self.client.cut_off());
        tokio::pin!(permit, cut_off);
        let waiting = &self.capacity.waiting;
        waiting.fetch_add(1, Relaxed);
        let waited = loop {
            tokio::select! {
                biased;
                permit = &mut permit => break Ok(permit.expect("nothing closes these semaphores")),
                () = &mut cut_off => break Err(Disconnected),
                () = sleep(HOLD_MIN) => {
                    self.clients.cut_slowest(waiting.load(Relaxed).max(CUT_MIN), HOLD_MIN);
                }
            }
        };
        waiting.fetch_sub(1, Relaxed);
        waited
    }

    /// Until the next [`Held::note`] its command is waiting for the cluster, so the client is not the slow side.
    pub(super) fn excuse(&self) {
        self.clients.holds(&self.client, 0 < self.answers_units());
    }

    /// Records whether this client holds memory that others could use.
    pub(super) fn note(&self) {
        let holds = self.command.is_some() || 0 < self.answers_units();
        self.clients.holds(&self.client, holds);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.clients.leave(&self.client);
    }
}

fn answer_units(bytes: usize) -> u32 {
    if bytes <= SMALL_BYTES { 0 } else { units(bytes) }
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(PERMIT_BYTES)).expect("what is asked for is bounded")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::Instant;

    use super::*;

    const MIB: usize = 1 << 20;

    struct Port {
        capacity: Arc<Capacity>,
        clients: Arc<Clients>,
    }

    impl Port {
        fn new() -> Self {
            Self { capacity: Capacity::new(&Memory::new(None)).into(), clients: Arc::default() }
        }

        fn enter(&self) -> Held {
            let client = self.clients.enter(([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], 2).into());
            Held::nothing(&self.capacity, &self.clients, &client)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn answers_of_all_clients_are_bounded() {
        let port = Port::new();
        let mut clients: Vec<_> = (0..1_000).map(|_| port.enter()).collect();
        let kept = clients.iter_mut().map(|it| usize::from(it.keep(MIB))).sum::<usize>();
        assert_eq!(kept, ANSWERS_BYTES_MAX / MIB);
        // Small replies need no reservation.
        assert!(clients.iter_mut().skip(kept).all(|it| it.keep(SMALL_BYTES)));
        // A client that reads some or all of its replies frees memory for others.
        assert!(!clients[kept].keep(MIB / 2));
        assert!(clients[0].keep(MIB / 2) && clients[kept].keep(MIB / 2));
        clients.truncate(1);
        assert!(clients[0].keep(0) && clients[0].keep(CLIENTS_ANSWERS_BYTES_MAX));
        assert!(!clients[0].keep(CLIENTS_ANSWERS_BYTES_MAX + 1));
        drop(clients);
        assert_eq!(port.capacity.answers.available_permits(), ANSWERS_BYTES_MAX / PERMIT_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn who_reads_nothing_is_cut_off_for_those_who_wait() {
        let port = Port::new();
        let mut silent: Vec<_> = (0..2).map(|_| port.enter()).collect();
        assert!(silent.iter_mut().all(|it| it.keep(CLIENTS_ANSWERS_BYTES_MAX)));
        let mut client = port.enter();
        let started = Instant::now();
        let waited = async {
            assert_eq!(client.wait_to_keep(MIB).await, Ok(()));
            started.elapsed()
        };
        let (waited, ()) = tokio::join!(waited, async {
            silent[0].client.cut_off().await;
            silent.remove(0);
        });
        assert!((HOLD_MIN..2 * HOLD_MIN).contains(&waited), "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_for_the_cluster_is_not_cut_off() {
        let port = Port::new();
        let mut clients = [port.enter(), port.enter()];
        for client in &mut clients {
            assert_eq!(client.receive(MIB).await, Ok(()));
        }
        clients[0].excuse();
        tokio::time::advance(2 * HOLD_MIN).await;
        port.clients.cut_slowest(2, HOLD_MIN);
        let is_cut = |held: &Held| held.client.cut_off().now_or_never().is_some();
        assert_eq!(clients.each_ref().map(is_cut), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn large_commands_wait_for_room_and_long_ones_come_through() {
        let port = Port::new();
        let mut clients: Vec<_> = (0..=COMMANDS_BYTES_MAX / MIB).map(|_| port.enter()).collect();
        let last = clients.len() - 1;
        for client in &mut clients[..last] {
            assert_eq!(client.receive(MIB).now_or_never(), Some(Ok(())));
        }
        // Stay within the task's cooperative budget.
        tokio::task::yield_now().await;
        assert_eq!(clients[last].receive(SMALL_BYTES).now_or_never(), Some(Ok(())));
        assert_eq!(clients[last].receive(MIB).now_or_never(), None);
        // All outgrow their reservations: some proceed, then the rest.
        for client in &mut clients[..LONG_COMMANDS_MAX] {
            assert_eq!(client.receive(MIB).now_or_never(), Some(Ok(())));
            assert_eq!(client.receive(2 * MIB).now_or_never(), Some(Ok(())));
            assert_eq!(client.receive(COMMAND_BYTES_MAX).now_or_never(), Some(Ok(())));
        }
        assert_eq!(clients[LONG_COMMANDS_MAX].receive(2 * MIB).now_or_never(), None);
        clients[0].executed();
        assert_eq!(clients[LONG_COMMANDS_MAX].receive(2 * MIB).now_or_never(), Some(Ok(())));
        assert_eq!(clients[last].receive(MIB).now_or_never(), Some(Ok(())));
    }
}
