//! Who listens to what at this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::backlog::{Backlog, Delivery, Message};
use super::{Held, NameTooLong};
use crate::data::pattern::matches;
use crate::limits;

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
    /// All there are.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];
}

/// Why somebody cannot subscribe. What he listens to is as it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooMany {
    /// A name is too long.
    #[error(transparent)]
    Name(#[from] NameTooLong),
    /// He would listen to too much.
    #[error("a client's subscriptions take {} MiB at most", limits::SUBSCRIPTIONS_BYTES_EACH >> 20)]
    Each,
    /// He would have too many patterns.
    #[error("a client has {} patterns at most", limits::PATTERNS_EACH)]
    PatternsEach,
    /// All subscribers at this node together have as much as they may.
    #[error("this node has no room for more subscriptions; try another one")]
    All,
}

/// Who listens to what. Cheap to share.
#[derive(Debug, Default)]
pub(super) struct Registry {
    listeners: Mutex<Listeners>,
    held: Held,
}

/// Those who listen by a name.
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

/// Somebody who listens. Dropping it ends that.
#[derive(Debug)]
pub struct Subscriber {
    registry: Arc<Registry>,
    backlog: Arc<Backlog>,
    /// By [`Interest`].
    names: [BTreeSet<Bytes>; 3],
    /// What they take.
    bytes: usize,
    taken: Vec<Delivery>,
}

impl Registry {
    fn listeners(&self) -> MutexGuard<'_, Listeners> {
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn held(&self) -> &Held {
        &self.held
    }

    /// Returns who gets a message to this channel, and by which pattern. One who listens in several ways gets it as
    /// often.
    pub(super) fn hearers(
        &self,
        to: Interest,
        channel: &[u8],
    ) -> Vec<(Arc<Backlog>, Option<Bytes>)> {
        let listeners = self.listeners();
        let named =
            listeners.names[to as usize].get(channel).into_iter().flat_map(Listening::values);
        let mut hearers: Vec<_> = named.map(|it| (Arc::clone(it), None)).collect();
        if to == Interest::Channel {
            let patterns = &listeners.names[Interest::Pattern as usize];
            for (pattern, listening) in patterns.iter().filter(|(it, _)| matches(it, channel)) {
                hearers
                    .extend(listening.values().map(|it| (Arc::clone(it), Some(pattern.clone()))));
            }
        }
        hearers
    }

    /// Has a message wait for those who get it, and returns how many they are.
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

    /// Gives up those who are furthest behind, until what waits for all is no more than may wait.
    fn relieve(&self) {
        while limits::MESSAGES_BYTES_MAX < self.held.load(Relaxed) {
            let behind = |backlog: &Arc<Backlog>| (backlog.bytes(), Arc::clone(backlog));
            let all: Vec<_> = self.listeners().all.values().map(behind).collect();
            let furthest = all.iter().map(|(bytes, _)| *bytes).max().unwrap_or(0);
            if furthest == 0 {
                return;
            }
            all.iter().filter(|(bytes, _)| furthest / 2 < *bytes).for_each(|(_, it)| it.give_up());
        }
    }

    /// Returns the names that somebody listens by, and that match a pattern, up to `bytes` of them.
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

    /// Returns how many such names somebody listens by.
    pub(super) fn len(&self, interest: Interest) -> usize {
        self.listeners().names[interest as usize].len()
    }

    /// Returns how many listen by this name.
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
        Self { registry, backlog, names: Default::default(), bytes: 0, taken: Vec::new() }
    }

    /// Checks that he may listen to all of these.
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
        if limits::SUBSCRIPTIONS_BYTES_MAX < listeners.bytes + bytes {
            return Err(TooMany::All);
        }
        Ok(())
    }

    /// Listens to this, too. It was checked.
    pub fn subscribe(&mut self, interest: Interest, name: &[u8]) {
        if self.names[interest as usize].contains(name) {
            return;
        }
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

    /// Listens to this no more.
    pub fn unsubscribe(&mut self, interest: Interest, name: &[u8]) {
        if self.names[interest as usize].remove(name) {
            self.bytes -= self.registry.listeners().remove(interest, name, self.backlog.number);
        }
    }

    /// Returns how many names of this kind he listens by.
    pub fn count(&self, interest: Interest) -> usize {
        self.names[interest as usize].len()
    }

    /// Returns these names.
    pub fn names(&self, interest: Interest) -> Vec<Bytes> {
        self.names[interest as usize].iter().cloned().collect()
    }

    /// Returns how many messages wait for him.
    pub fn waiting(&self) -> usize {
        self.backlog.len()
    }

    /// Takes messages of about so many bytes. Those that were taken before must have been sent: they count no more.
    pub fn take(&mut self, bytes: usize) -> &[Delivery] {
        // A message may have come while he was unsubscribing.
        let is_wanted = |it: &Delivery| match &it.pattern {
            Some(pattern) => self.names[Interest::Pattern as usize].contains(pattern),
            None => self.names[it.message.to as usize].contains(&it.message.channel),
        };
        self.backlog.take(&mut self.taken, bytes, is_wanted);
        &self.taken
    }

    /// Waits until there is something to take.
    pub async fn told(&self) {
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
    /// Takes somebody off those who listen by a name. Returns how many bytes that took.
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
