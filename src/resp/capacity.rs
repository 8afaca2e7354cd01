//! Room for what clients have sent in part, and for answers that they have not taken.
//!
//! ```text
//!   small     each connection may hold it, and nobody counts
//!   large     0 ......................................... the pool for commands, ANSWERS_BYTES_MAX
//!              whoever needs some takes it               | they wait; who has held his for longest
//!                                                        | is cut off, after a while
//! ```
//!
//! So a client that reads nothing, or sends half a value and falls silent, costs others a moment at most, and the
//! node a bounded part of its memory.
//!
//! # Nobody waits for ever
//!
//! A command waits for room once, when it turns out to be large. If that is not enough, it needs one of the few places
//! for long commands, and who has such a place waits for nothing any more. Who waits for room for an answer has sent off
//! all others, but for those that cannot be told yet; should many wait for each other, some are cut off.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use super::clients::{Client, Clients, Gone};
use super::parser::COMMAND_BYTES_MAX;
#[cfg(test)]
use crate::memory::COMMANDS_BYTES_MAX;
use crate::memory::{Memory, PERMIT_BYTES};

/// Bytes that are not counted: of a command that is under way, and of answers.
pub(super) const SMALL_BYTES: usize = 16 << 10;
/// Bytes that a large command takes at first: how many words there are to come is known, and not how long they are.
const COMMAND_BYTES_FIRST: usize = 256 << 10;
/// Most commands that need more than they took, of [`COMMAND_BYTES_MAX`] each.
const LONG_COMMANDS_MAX: usize = (64 << 20) / COMMAND_BYTES_MAX;
/// Most bytes of answers that clients have not taken yet.
const ANSWERS_BYTES_MAX: usize = 128 << 20;
/// Most bytes of them that are for one client.
pub(super) const CLIENTS_ANSWERS_BYTES_MAX: usize = ANSWERS_BYTES_MAX / 2;

/// Most bytes that all clients together have the node hold for them, but for what is small.
#[cfg(test)]
pub(super) const HELD_BYTES_MAX: usize =
    COMMANDS_BYTES_MAX + LONG_COMMANDS_MAX * COMMAND_BYTES_MAX + ANSWERS_BYTES_MAX;

/// How long nobody is cut off, however many wait, and how often those look for somebody.
const HOLD_MIN: Duration = Duration::from_secs(1);

/// How many are cut off at once at least.
const CUT_MIN: usize = 8;

/// The room that there is.
#[derive(Debug)]
pub(super) struct Capacity {
    commands: Arc<Semaphore>,
    long_commands: Arc<Semaphore>,
    answers: Arc<Semaphore>,
    /// How many clients wait.
    waiting: AtomicUsize,
}

/// What a connection holds of it. Dropping it gives it back, and forgets the client.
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
    /// Returns what a client holds that has just come.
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

    /// Waits until there is room for a command under way that has grown to so many bytes.
    pub(super) async fn receive(&mut self, bytes: usize) -> Result<(), Gone> {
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

    /// Gives back what a command took, once it is carried out.
    pub(super) fn carried_out(&mut self) {
        if self.command.take().is_some() {
            self.long_command = None;
            self.note();
        }
    }

    /// Takes room for answers of so many bytes in all, or gives back what is too much. Returns whether there is as much.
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

    /// Waits until there is room for answers of so many bytes in all.
    pub(super) async fn wait_to_keep(&mut self, bytes: usize) -> Result<(), Gone> {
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

    async fn wait(&self, of: &Arc<Semaphore>, permits: u32) -> Result<OwnedSemaphorePermit, Gone> {
        let (permit, cut_off) = (Arc::clone(of).acquire_many_owned(permits), self.client.cut_off());
        tokio::pin!(permit, cut_off);
        let waiting = &self.capacity.waiting;
        waiting.fetch_add(1, Relaxed);
        let waited = loop {
            tokio::select! {
                biased;
                permit = &mut permit => break Ok(permit.expect("nothing closes these semaphores")),
                () = &mut cut_off => break Err(Gone),
                () = sleep(HOLD_MIN) => {
                    self.clients.cut_slowest(waiting.load(Relaxed).max(CUT_MIN), HOLD_MIN);
                }
            }
        };
        waiting.fetch_sub(1, Relaxed);
        waited
    }

    /// Until the next [`Held::note`] its command waits for the cluster: it is not the client that is slow.
    pub(super) fn excuse(&self) {
        self.clients.holds(&self.client, 0 < self.answers_units());
    }

    /// Notes whether others would have more if this client went.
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
        // Small ones need no room.
        assert!(clients.iter_mut().skip(kept).all(|it| it.keep(SMALL_BYTES)));
        // Who takes his makes room for others, in part or at all.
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
        // A task may do so much at once.
        tokio::task::yield_now().await;
        assert_eq!(clients[last].receive(SMALL_BYTES).now_or_never(), Some(Ok(())));
        assert_eq!(clients[last].receive(MIB).now_or_never(), None);
        // All get longer than was known: some may go on, and then the others.
        for client in &mut clients[..LONG_COMMANDS_MAX] {
            assert_eq!(client.receive(MIB).now_or_never(), Some(Ok(())));
            assert_eq!(client.receive(2 * MIB).now_or_never(), Some(Ok(())));
            assert_eq!(client.receive(COMMAND_BYTES_MAX).now_or_never(), Some(Ok(())));
        }
        assert_eq!(clients[LONG_COMMANDS_MAX].receive(2 * MIB).now_or_never(), None);
        clients[0].carried_out();
        assert_eq!(clients[LONG_COMMANDS_MAX].receive(2 * MIB).now_or_never(), Some(Ok(())));
        assert_eq!(clients[last].receive(MIB).now_or_never(), Some(Ok(())));
    }
}
