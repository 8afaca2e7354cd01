//! The subscriptions on this node, and each subscriber's backlog. Backlogs share a message's bytes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_state::commands::pattern::{literal_prefix, matches};
use steadfast_state::entry::access::Rights;
use steadfast_state::permissions::{Denied, Permission};
use tokio::sync::Notify;

use super::{Held, NameTooLong};

/// Bytes that a subscription takes besides its name.
const SUBSCRIPTION_BYTES: usize = 256;

/// What a subscriber means by a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Interest {
    /// The channel of this name.
    Channel = 0,
    /// All such channels whose names match this pattern.
    Pattern = 1,
    /// The shard channel of this name. It is another channel than the plain one, and patterns do not match it.
    ShardChannel = 2,
}

impl Interest {
    /// Checks that `rights` allow subscribing to a name of this kind.
    fn permit(self, rights: &Rights, name: &[u8]) -> Result<(), Denied> {
        let (command, name) = match self {
            Self::Channel => ("SUBSCRIBE", name),
            Self::Pattern => ("PSUBSCRIBE", literal_prefix(name)),
            Self::ShardChannel => ("SSUBSCRIBE", name),
        };
        rights.check(&Permission { name: command, ..Permission::SUBSCRIBE }, [name])
    }

    /// All there are.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];
}

/// Why a subscription was refused. Existing ones are unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooMany {
    /// A name is too long.
    #[error(transparent)]
    Name(#[from] NameTooLong),
    /// The subscriber would have too many subscriptions.
    #[error("a client's subscriptions take {} MiB at most", limits::SUBSCRIPTIONS_BYTES_EACH >> 20)]
    Each,
    /// The subscriber would have too many patterns.
    #[error("a client has {} patterns at most", limits::PATTERNS_EACH)]
    PatternsEach,
    /// All subscribers at this node together have as much as they may.
    #[error("this node has no room for more subscriptions; try another one")]
    All,
}

/// How much memory the subscribers of a node may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelBudget {
    /// For their subscriptions.
    pub subscriptions_bytes: usize,
    /// For messages that wait for them, or for other nodes.
    pub messages_bytes: usize,
}

impl Default for ChannelBudget {
    fn default() -> Self {
        Self {
            subscriptions_bytes: limits::SUBSCRIPTIONS_BYTES_MAX,
            messages_bytes: limits::MESSAGES_BYTES_MAX,
        }
    }
}

/// The subscriptions on this node.
#[derive(Debug, Default)]
pub(super) struct Registry {
    listeners: Mutex<Listeners>,
    held: Held,
    pub(super) budget: OnceLock<ChannelBudget>,
}

/// The subscribers of one name.
type Listening = BTreeMap<u64, Arc<Backlog>>;

#[derive(Debug, Default)]
struct Listeners {
    /// By [`Interest`] and name.
    names: [BTreeMap<Bytes, Listening>; 3],
    /// Everybody, by number.
    all: Listening,
    last: u64,
    /// What all subscriptions take.
    bytes: usize,
}

/// A subscriber. Dropping it ends its subscriptions.
#[derive(Debug)]
pub struct Subscriber {
    registry: Arc<Registry>,
    backlog: Arc<Backlog>,
    /// By [`Interest`].
    names: [BTreeSet<Bytes>; 3],
    /// What they take.
    bytes: usize,
    taken: Vec<Delivery>,
    /// Rights that are known to allow all its subscriptions.
    permitted_by: Option<Rights>,
}

impl Registry {
    fn listeners(&self) -> MutexGuard<'_, Listeners> {
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn budget(&self) -> ChannelBudget {
        self.budget.get().copied().unwrap_or_default()
    }

    pub(super) fn held(&self) -> &Held {
        &self.held
    }

    /// Returns the recipients of a message, each once per matching subscription, with the pattern.
    pub(super) fn recipients(
        &self,
        to: Interest,
        channel: &[u8],
    ) -> Vec<(Arc<Backlog>, Option<Bytes>)> {
        let listeners = self.listeners();
        let named =
            listeners.names[to as usize].get(channel).into_iter().flat_map(Listening::values);
        let mut recipients: Vec<_> = named.map(|it| (Arc::clone(it), None)).collect();
        if to == Interest::Channel {
            let patterns = &listeners.names[Interest::Pattern as usize];
            for (pattern, listening) in patterns.iter().filter(|(it, _)| matches(it, channel)) {
                recipients
                    .extend(listening.values().map(|it| (Arc::clone(it), Some(pattern.clone()))));
            }
        }
        recipients
    }

    /// Queues a message for its recipients, and returns their number.
    pub(super) fn deliver(
        &self,
        message: &Arc<Message>,
        to: Vec<(Arc<Backlog>, Option<Bytes>)>,
    ) -> usize {
        let count = to.len();
        for (backlog, pattern) in to {
            backlog.push(Delivery::new(message, pattern));
        }
        self.relieve();
        count
    }

    /// Drops the slowest subscribers until the total backlog is within its limit.
    fn relieve(&self) {
        while self.budget().messages_bytes < self.held.load(Relaxed) {
            let behind = |backlog: &Arc<Backlog>| (backlog.bytes(), Arc::clone(backlog));
            let all: Vec<_> = self.listeners().all.values().map(behind).collect();
            let furthest = all.iter().map(|(bytes, _)| *bytes).max().unwrap_or(0);
            if furthest == 0 {
                return;
            }
            all.iter().filter(|(bytes, _)| furthest / 2 < *bytes).for_each(|(_, it)| it.give_up());
        }
    }

    /// Returns the subscribed names that match a pattern, up to `bytes` of them.
    pub(super) fn names(&self, interest: Interest, pattern: &[u8], bytes: usize) -> Vec<Bytes> {
        let listeners = self.listeners();
        let mut left = bytes;
        let names = listeners.names[interest as usize].keys().filter(|it| matches(pattern, it));
        let fitting = names.take_while(|name| {
            let fits = name.len() + 4 <= left;
            left = left.saturating_sub(name.len() + 4);
            fits
        });
        fitting.cloned().collect()
    }

    /// Returns how many names of this kind have subscribers.
    pub(super) fn len(&self, interest: Interest) -> usize {
        self.listeners().names[interest as usize].len()
    }

    /// Returns how many subscribers a name has.
    pub(super) fn count(&self, interest: Interest, name: &[u8]) -> usize {
        self.listeners().names[interest as usize].get(name).map_or(0, BTreeMap::len)
    }
}

impl Subscriber {
    pub(super) fn new(registry: &Arc<Registry>, give_up: Box<dyn Fn() + Send + Sync>) -> Self {
        let mut listeners = registry.listeners();
        listeners.last += 1;
        let backlog = Arc::new(Backlog::new(listeners.last, give_up));
        listeners.all.insert(backlog.number, Arc::clone(&backlog));
        drop(listeners);
        let registry = Arc::clone(registry);
        Self {
            registry,
            backlog,
            names: Default::default(),
            bytes: 0,
            taken: Vec::new(),
            permitted_by: None,
        }
    }

    /// Checks that subscribing to all these names stays within the limits.
    pub fn check<'a>(
        &self,
        interest: Interest,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), TooMany> {
        let (mut bytes, mut count) = (0, 0);
        for name in names.filter(|name| !self.names[interest as usize].contains(*name)) {
            NameTooLong::check(name)?;
            bytes += SUBSCRIPTION_BYTES + name.len();
            count += 1;
        }
        if limits::SUBSCRIPTIONS_BYTES_EACH < self.bytes + bytes {
            return Err(TooMany::Each);
        }
        let listeners = self.registry.listeners();
        if interest == Interest::Pattern {
            if limits::PATTERNS_EACH < self.count(interest) + count {
                return Err(TooMany::PatternsEach);
            }
            if limits::PATTERNS_MAX < listeners.names[interest as usize].len() + count {
                return Err(TooMany::All);
            }
        }
        if self.registry.budget().subscriptions_bytes < listeners.bytes + bytes {
            return Err(TooMany::All);
        }
        Ok(())
    }

    /// Checks that its user could still make each of its subscriptions. `None` allows everything. Cheap while the rights
    /// stay the same.
    pub fn permit(&mut self, rights: Option<&Rights>) -> Result<(), Denied> {
        let Some(rights) = rights.filter(|it| self.permitted_by.as_ref() != Some(it)) else {
            return Ok(());
        };
        for interest in Interest::ALL {
            self.names[interest as usize].iter().try_for_each(|it| interest.permit(rights, it))?;
        }
        self.permitted_by = Some(rights.clone());
        Ok(())
    }

    /// Subscribes to a name that has passed [`Self::check`].
    pub fn subscribe(&mut self, interest: Interest, name: &[u8]) {
        if self.names[interest as usize].contains(name) {
            return;
        }
        self.permitted_by.take_if(|rights| interest.permit(rights, name).is_err());
        let mut listeners = self.registry.listeners();
        let named = &mut listeners.names[interest as usize];
        // All who listen by a name share it.
        let known = named.get_key_value(name).map(|(name, _)| name.clone());
        let name = known.unwrap_or_else(|| Bytes::copy_from_slice(name));
        let listening = named.entry(name.clone()).or_default();
        listening.insert(self.backlog.number, Arc::clone(&self.backlog));
        let bytes = SUBSCRIPTION_BYTES + name.len();
        listeners.bytes += bytes;
        drop(listeners);
        self.bytes += bytes;
        self.names[interest as usize].insert(name);
    }

    /// Unsubscribes from a name.
    pub fn unsubscribe(&mut self, interest: Interest, name: &[u8]) {
        if self.names[interest as usize].remove(name) {
            self.bytes -= self.registry.listeners().remove(interest, name, self.backlog.number);
        }
    }

    /// Returns how many names of this kind it subscribes to.
    pub fn count(&self, interest: Interest) -> usize {
        self.names[interest as usize].len()
    }

    /// Returns these names.
    pub fn names(&self, interest: Interest) -> Vec<Bytes> {
        self.names[interest as usize].iter().cloned().collect()
    }

    /// Returns how many messages are queued.
    pub fn waiting(&self) -> usize {
        self.backlog.len()
    }

    /// Takes about `bytes` of messages. Those taken before must have been sent.
    pub fn take(&mut self, bytes: usize) -> &[Delivery] {
        // A message may have arrived during an unsubscribe.
        let is_wanted = |it: &Delivery| match &it.pattern {
            Some(pattern) => self.names[Interest::Pattern as usize].contains(pattern),
            None => self.names[it.message.to as usize].contains(&it.message.channel),
        };
        self.backlog.take(&mut self.taken, bytes, is_wanted);
        &self.taken
    }

    /// Waits until there is something to take.
    pub async fn messages_ready(&self) {
        self.backlog.filled().await;
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut listeners = self.registry.listeners();
        for interest in Interest::ALL {
            for name in &self.names[interest as usize] {
                listeners.remove(interest, name, self.backlog.number);
            }
        }
        listeners.all.remove(&self.backlog.number);
    }
}

impl Listeners {
    /// Removes a subscription, and returns the bytes that it took.
    fn remove(&mut self, interest: Interest, name: &[u8], number: u64) -> usize {
        let names = &mut self.names[interest as usize];
        if let Some(listening) = names.get_mut(name) {
            listening.remove(&number);
            if listening.is_empty() {
                names.remove(name);
            }
        }
        let bytes = SUBSCRIPTION_BYTES + name.len();
        self.bytes -= bytes;
        bytes
    }
}

/// Bytes that a message takes besides its own, and as many for each who waits for it.
const EACH_BYTES: usize = 64;

/// A published message.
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
    /// The pattern that matched, or `None` for a subscription by name.
    pub pattern: Option<Bytes>,
}

/// What a subscriber has not taken yet.
pub(super) struct Backlog {
    number: u64,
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
    fn new(message: &Arc<Message>, pattern: Option<Bytes>) -> Self {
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
    fn new(number: u64, give_up: Box<dyn Fn() + Send + Sync>) -> Self {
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
    fn len(&self) -> usize {
        self.waiting().deliveries.len()
    }

    fn push(&self, delivery: Delivery) {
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
    fn give_up(&self) {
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

    /// Replaces `taken`, which has been sent, by about `bytes` of wanted messages.
    fn take(&self, taken: &mut Vec<Delivery>, bytes: usize, is_wanted: impl Fn(&Delivery) -> bool) {
        let sent: usize = taken.iter().map(|it| it.message.bytes()).sum();
        taken.clear();
        let mut waiting = self.waiting();
        // A dropped subscriber counts for nothing.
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
        // An empty backlog needs no memory.
        if waiting.deliveries.is_empty() {
            waiting.deliveries = VecDeque::new();
        }
        if taken.is_empty() {
            *taken = Vec::new();
        }
    }

    /// Waits until something waits.
    async fn filled(&self) {
        while self.len() == 0 {
            self.told.notified().await;
        }
    }
}
