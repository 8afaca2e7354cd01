//! What waits for a subscriber. All who wait for a message share its bytes.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use super::{Held, Interest};
use crate::limits;

/// Bytes that a message takes besides its own, and as many for each who waits for it.
const EACH_BYTES: usize = 64;

/// What somebody has published.
#[derive(Debug)]
pub struct Message {
    /// [`Interest::Channel`] or [`Interest::ShardChannel`].
    pub to: Interest,
    /// The channel's name.
    pub channel: Bytes,
    /// What it says.
    pub payload: Bytes,
    held: Held,
}

/// A message for a subscriber.
#[derive(Debug)]
pub struct Delivery {
    /// The message.
    pub message: Arc<Message>,
    /// The pattern that he listens by; `None`: he named the channel.
    pub pattern: Option<Bytes>,
}

/// What a subscriber has not taken yet.
pub(super) struct Backlog {
    pub(super) number: u64,
    waiting: Mutex<Waiting>,
    told: Notify,
    give_up: Box<dyn Fn() + Send + Sync>,
}

#[derive(Debug, Default)]
struct Waiting {
    deliveries: VecDeque<Delivery>,
    /// Bytes of these, and of those that are being sent.
    bytes: usize,
    given_up: bool,
}

impl Message {
    pub(super) fn new(to: Interest, channel: &[u8], payload: &[u8], held: &Held) -> Arc<Self> {
        let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
        let message = Self { to, channel, payload, held: Arc::clone(held) };
        held.fetch_add(message.bytes(), Relaxed);
        Arc::new(message)
    }

    /// Returns how many bytes it takes.
    pub(super) fn bytes(&self) -> usize {
        EACH_BYTES + self.channel.len() + self.payload.len()
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes(), Relaxed);
    }
}

impl Delivery {
    pub(super) fn new(message: &Arc<Message>, pattern: Option<Bytes>) -> Self {
        message.held.fetch_add(EACH_BYTES, Relaxed);
        Self { message: Arc::clone(message), pattern }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.message.held.fetch_sub(EACH_BYTES, Relaxed);
    }
}

impl fmt::Debug for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Backlog({}, {} bytes)", self.number, self.bytes())
    }
}

impl Backlog {
    pub(super) fn new(number: u64, give_up: Box<dyn Fn() + Send + Sync>) -> Self {
        Self { number, waiting: Mutex::default(), told: Notify::new(), give_up }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how far the subscriber is behind.
    pub(super) fn bytes(&self) -> usize {
        self.waiting().bytes
    }

    /// Returns how many messages wait.
    pub(super) fn len(&self) -> usize {
        self.waiting().deliveries.len()
    }

    pub(super) fn push(&self, delivery: Delivery) {
        let mut waiting = self.waiting();
        if waiting.given_up {
            return;
        }
        waiting.bytes += delivery.message.bytes();
        waiting.deliveries.push_back(delivery);
        let is_behind = limits::UNREAD_BYTES_MAX < waiting.bytes;
        drop(waiting);
        if is_behind {
            self.give_up();
        } else {
            self.told.notify_one();
        }
    }

    /// Forgets what waits, and has nothing wait any more.
    pub(super) fn give_up(&self) {
        let mut waiting = self.waiting();
        let was_given_up = std::mem::replace(&mut waiting.given_up, true);
        let deliveries = std::mem::take(&mut waiting.deliveries);
        waiting.bytes = 0;
        drop(waiting);
        drop(deliveries);
        if !was_given_up {
            (self.give_up)();
        }
    }

    /// Moves messages of about so many bytes into `taken`, and drops unwanted ones. Those that were there have been sent.
    pub(super) fn take(
        &self,
        taken: &mut Vec<Delivery>,
        bytes: usize,
        is_wanted: impl Fn(&Delivery) -> bool,
    ) {
        let sent: usize = taken.iter().map(|it| it.message.bytes()).sum();
        taken.clear();
        let mut waiting = self.waiting();
        // Who was given up owes nothing.
        waiting.bytes = waiting.bytes.saturating_sub(sent);
        let mut moved = 0;
        while moved < bytes
            && let Some(next) = waiting.deliveries.pop_front()
        {
            if is_wanted(&next) {
                moved += next.message.bytes();
                taken.push(next);
            } else {
                waiting.bytes = waiting.bytes.saturating_sub(next.message.bytes());
            }
        }
        // Who has caught up needs no memory for it.
        if waiting.deliveries.is_empty() {
            waiting.deliveries = VecDeque::new();
        }
        if taken.is_empty() {
            *taken = Vec::new();
        }
    }

    /// Waits until something waits.
    pub(super) async fn filled(&self) {
        while self.len() == 0 {
            self.told.notified().await;
        }
    }
}
