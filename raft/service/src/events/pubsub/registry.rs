//! The subscriptions on this node, and each subscriber's backlog. Backlogs share a message's bytes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_state::commands::glob::glob_matches;
use steadfast_state::commands::script_host::ScriptHost;
use steadfast_state::commands::subscriptions::{SubscriberNode, SubscriptionKind};
use steadfast_state::entry::access::UserRights;
use steadfast_state::permissions::AccessDenied;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{ChannelNameTooLong, QueuedBytesCounter};
use crate::census::CensusChanges;

/// Bytes that a subscription takes besides its name.
const SUBSCRIPTION_BYTES: usize = 256;

/// Why a subscription was refused. Existing subscriptions are unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscriptionLimitError {
    #[error(transparent)]
    Name(#[from] ChannelNameTooLong),
    #[error("a client's subscriptions take {} MiB at most", limits::CLIENT_SUBSCRIPTIONS_BYTES_MAX >> 20)]
    PerSubscriber,
    #[error("a client has {} patterns at most", limits::CLIENT_PATTERNS_MAX)]
    PatternsPerSubscriber,
    /// The node's subscription limit is reached.
    #[error("this node has no room for more subscriptions; try another one")]
    PerNode,
}

/// How much memory a node's pub/sub may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PubSubMemoryBudget {
    /// The most memory for the subscriptions of all clients.
    pub subscriptions_bytes: usize,
    /// The most memory for messages that wait for subscribers, or for other nodes.
    pub messages_bytes: usize,
}

impl Default for PubSubMemoryBudget {
    fn default() -> Self {
        Self { subscriptions_bytes: limits::SUBSCRIPTIONS_BYTES_MAX, messages_bytes: limits::MESSAGES_BYTES_MAX }
    }
}

/// All subscriptions at one node, and the budget of memory that they and their messages share.
#[derive(Debug, Default)]
pub(super) struct SubscriptionRegistry {
    subscriptions: Mutex<SubscriptionTable>,
    /// How many subscriptions have ever been made.
    made: AtomicU64,
    queued_bytes: QueuedBytesCounter,
    pub(super) budget: OnceLock<PubSubMemoryBudget>,
    /// Has the census in which this node's scripts count subscribers.
    pub(super) host: Arc<ScriptHost>,
    pub(super) changes: CensusChanges<(SubscriptionKind, Bytes)>,
}

/// One subscriber's subscription to one name.
#[derive(Debug)]
pub(super) struct NumberedSubscription {
    /// How many subscriptions the node had made before.
    pub(super) number: u64,
    pub(super) backlog: Arc<SubscriberBacklog>,
}

/// The subscriptions to a name, by the subscribers' numbers.
type SubscribersById = BTreeMap<u64, NumberedSubscription>;

/// Who subscribes to which channels and patterns at one node.
#[derive(Debug, Default)]
struct SubscriptionTable {
    /// The subscribers, by [`SubscriptionKind`] and name.
    names: [BTreeMap<Bytes, SubscribersById>; 3],
    /// All subscribers, by number.
    all: BTreeMap<u64, Arc<SubscriberBacklog>>,
    last: u64,
    /// The memory that all subscriptions take.
    bytes: usize,
}

/// One client's subscriptions and unread messages. Dropping the subscriber ends its subscriptions.
#[derive(Debug)]
pub struct Subscriber {
    registry: Arc<SubscriptionRegistry>,
    backlog: Arc<SubscriberBacklog>,
    /// The subscribed names, by [`SubscriptionKind`].
    names: [BTreeSet<Bytes>; 3],
    /// The memory that the subscriptions take.
    bytes: usize,
    taken: Vec<Delivery>,
    /// Rights that are known to allow all of this subscriber's subscriptions.
    permitted_by: Option<UserRights>,
}

impl SubscriptionRegistry {
    pub(super) fn new(host: Arc<ScriptHost>) -> Self {
        Self { host, ..Self::default() }
    }

    /// Records a name's number of subscribers for the scripts of all nodes.
    fn recount(&self, table: &SubscriptionTable, kind: SubscriptionKind, name: &Bytes) {
        let count = table.names[kind as usize].get(name).map_or(0, BTreeMap::len);
        self.host.subscribers.set(SubscriberNode::Local, kind, name.clone(), count.try_into().unwrap_or(u32::MAX));
        self.changes.note((kind, name.clone()));
    }

    pub(super) fn subscriptions_made(&self) -> u64 {
        self.made.load(SeqCst)
    }

    pub(super) fn has_subscriptions(&self) -> bool {
        0 < self.subscriptions.lock().bytes
    }

    pub(super) fn all_names(&self) -> BTreeSet<(SubscriptionKind, Bytes)> {
        let table = self.subscriptions.lock();
        let of_kind = |kind: SubscriptionKind| table.names[kind as usize].keys().map(move |name| (kind, name.clone()));
        SubscriptionKind::ALL.into_iter().flat_map(of_kind).collect()
    }

    fn budget(&self) -> PubSubMemoryBudget {
        self.budget.get().copied().unwrap_or_default()
    }

    pub(super) fn queued_bytes(&self) -> &QueuedBytesCounter {
        &self.queued_bytes
    }

    /// Returns the recipients of a message, each once per chosen subscription that matches, with its pattern, if any.
    pub(super) fn recipients(
        &self,
        to: SubscriptionKind,
        channel: &[u8],
        is_chosen: impl Fn(&NumberedSubscription) -> bool,
    ) -> Vec<(Arc<SubscriberBacklog>, Option<Bytes>)> {
        let listeners = self.subscriptions.lock();
        let named = listeners.names[to as usize].get(channel).into_iter().flat_map(SubscribersById::values);
        let mut recipients: Vec<_> =
            named.filter(|it| is_chosen(it)).map(|it| (Arc::clone(&it.backlog), None)).collect();
        if to == SubscriptionKind::Channel {
            let patterns = &listeners.names[SubscriptionKind::Pattern as usize];
            for (pattern, listening) in patterns.iter().filter(|(it, _)| glob_matches(it, channel)) {
                let chosen = listening.values().filter(|it| is_chosen(it));
                recipients.extend(chosen.map(|it| (Arc::clone(&it.backlog), Some(pattern.clone()))));
            }
        }
        recipients
    }

    /// Queues a message for its recipients, and returns their number.
    pub(super) fn deliver(
        &self,
        message: &Arc<PubSubMessage>,
        to: Vec<(Arc<SubscriberBacklog>, Option<Bytes>)>,
    ) -> usize {
        let count = to.len();
        for (backlog, pattern) in to {
            backlog.push(Delivery::new(message, pattern));
        }
        self.drop_slowest_subscribers();
        count
    }

    /// Drops the subscribers that may have missed a message of this time. That tells them to load their state anew.
    pub(super) fn drop_subscribers_as_of(&self, lost_at: Instant, is_affected: impl Fn(&[u8]) -> bool) {
        let table = self.subscriptions.lock();
        let named = table.names.iter().flatten().filter(|(name, _)| is_affected(name));
        let backlogs = named.flat_map(|(_, subscribers)| subscribers.values().map(|it| &it.backlog));
        let affected = Vec::from_iter(backlogs.filter(|it| it.created_at <= lost_at).cloned());
        drop(table);
        affected.iter().for_each(|backlog| backlog.drop_subscriber());
    }

    /// Drops the slowest subscribers until the total backlog is within its limit.
    fn drop_slowest_subscribers(&self) {
        while self.budget().messages_bytes < self.queued_bytes.load(Relaxed) {
            let behind = |backlog: &Arc<SubscriberBacklog>| (backlog.queued_bytes(), Arc::clone(backlog));
            let all: Vec<_> = self.subscriptions.lock().all.values().map(behind).collect();
            let furthest = all.iter().map(|(bytes, _)| *bytes).max().unwrap_or(0);
            if furthest == 0 {
                return;
            }
            all.iter().filter(|(bytes, _)| furthest / 2 < *bytes).for_each(|(_, it)| it.drop_subscriber());
        }
    }

    /// Returns the subscribed names that match a pattern, up to `bytes` of them.
    pub(super) fn matching_names(&self, interest: SubscriptionKind, pattern: &[u8], bytes: usize) -> Vec<Bytes> {
        let listeners = self.subscriptions.lock();
        let mut left = bytes;
        let names = listeners.names[interest as usize].keys().filter(|it| glob_matches(pattern, it));
        let fitting = names.take_while(|name| {
            let fits = name.len() + 4 <= left;
            left = left.saturating_sub(name.len() + 4);
            fits
        });
        fitting.cloned().collect()
    }

    pub(super) fn distinct_channel_count(&self, interest: SubscriptionKind) -> usize {
        self.subscriptions.lock().names[interest as usize].len()
    }

    pub(super) fn subscriber_count(&self, interest: SubscriptionKind, name: &[u8]) -> usize {
        self.subscriptions.lock().names[interest as usize].get(name).map_or(0, BTreeMap::len)
    }
}

impl Subscriber {
    pub(super) fn new(
        registry: &Arc<SubscriptionRegistry>,
        is_of_cluster_client: bool,
        give_up: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        let mut listeners = registry.subscriptions.lock();
        listeners.last += 1;
        let backlog = Arc::new(SubscriberBacklog::new(listeners.last, is_of_cluster_client, give_up));
        listeners.all.insert(backlog.number, Arc::clone(&backlog));
        drop(listeners);
        let registry = Arc::clone(registry);
        Self { registry, backlog, names: Default::default(), bytes: 0, taken: Vec::new(), permitted_by: None }
    }

    /// Checks that subscribing to all `names` stays within the subscriber's and the node's limits.
    pub fn check_limits<'a>(
        &self,
        interest: SubscriptionKind,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), SubscriptionLimitError> {
        let (mut bytes, mut count) = (0, 0);
        for name in names.filter(|name| !self.names[interest as usize].contains(*name)) {
            ChannelNameTooLong::check(name)?;
            bytes += SUBSCRIPTION_BYTES + name.len();
            count += 1;
        }
        if limits::CLIENT_SUBSCRIPTIONS_BYTES_MAX < self.bytes + bytes {
            return Err(SubscriptionLimitError::PerSubscriber);
        }
        let listeners = self.registry.subscriptions.lock();
        if interest == SubscriptionKind::Pattern {
            if limits::CLIENT_PATTERNS_MAX < self.subscription_count(interest) + count {
                return Err(SubscriptionLimitError::PatternsPerSubscriber);
            }
            if limits::PATTERNS_MAX < listeners.names[interest as usize].len() + count {
                return Err(SubscriptionLimitError::PerNode);
            }
        }
        if self.registry.budget().subscriptions_bytes < listeners.bytes + bytes {
            return Err(SubscriptionLimitError::PerNode);
        }
        Ok(())
    }

    /// Checks that a user with `rights` could still make each of this subscriber's subscriptions. `None` allows
    /// everything. Cheap while the rights stay the same.
    pub fn reauthorize(&mut self, rights: Option<&UserRights>) -> Result<(), AccessDenied> {
        let Some(rights) = rights.filter(|it| self.permitted_by.as_ref() != Some(it)) else {
            return Ok(());
        };
        for interest in SubscriptionKind::ALL {
            self.names[interest as usize].iter().try_for_each(|it| interest.authorize(rights, it))?;
        }
        self.permitted_by = Some(rights.clone());
        Ok(())
    }

    /// Subscribes to a name that has passed [`Self::check_limits`].
    pub fn subscribe(&mut self, interest: SubscriptionKind, name: &[u8]) {
        if self.names[interest as usize].contains(name) {
            return;
        }
        self.permitted_by.take_if(|rights| interest.authorize(rights, name).is_err());
        let mut listeners = self.registry.subscriptions.lock();
        let named = &mut listeners.names[interest as usize];
        // All who listen by a name share it.
        let known = named.get_key_value(name).map(|(name, _)| name.clone());
        let name = known.unwrap_or_else(|| Bytes::copy_from_slice(name));
        let listening = named.entry(name.clone()).or_default();
        let number = self.registry.made.fetch_add(1, SeqCst);
        listening.insert(self.backlog.number, NumberedSubscription { number, backlog: Arc::clone(&self.backlog) });
        let bytes = SUBSCRIPTION_BYTES + name.len();
        listeners.bytes += bytes;
        self.registry.recount(&listeners, interest, &name);
        drop(listeners);
        self.bytes += bytes;
        self.names[interest as usize].insert(name);
    }

    pub fn unsubscribe(&mut self, interest: SubscriptionKind, name: &[u8]) {
        if let Some(name) = self.names[interest as usize].take(name) {
            let mut listeners = self.registry.subscriptions.lock();
            self.bytes -= listeners.remove_returning_freed_bytes(interest, &name, self.backlog.number);
            self.registry.recount(&listeners, interest, &name);
        }
    }

    pub fn subscription_count(&self, interest: SubscriptionKind) -> usize {
        self.names[interest as usize].len()
    }

    pub fn subscribed_names(&self, interest: SubscriptionKind) -> Vec<Bytes> {
        self.names[interest as usize].iter().cloned().collect()
    }

    pub fn queued_count(&self) -> usize {
        self.backlog.len()
    }

    /// Takes about `bytes` of messages. The messages taken before must have been sent.
    pub fn take_messages(&mut self, bytes: usize) -> &[Delivery] {
        // A message may have arrived during an unsubscribe.
        let is_wanted = |it: &Delivery| match &it.pattern {
            Some(pattern) => self.names[SubscriptionKind::Pattern as usize].contains(pattern),
            None => self.names[it.message.to as usize].contains(&it.message.channel),
        };
        self.backlog.take_messages(&mut self.taken, bytes, is_wanted);
        &self.taken
    }

    pub fn messages_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.backlog.wait_for_messages().await;
        })
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut listeners = self.registry.subscriptions.lock();
        for interest in SubscriptionKind::ALL {
            for name in &self.names[interest as usize] {
                listeners.remove_returning_freed_bytes(interest, name, self.backlog.number);
                self.registry.recount(&listeners, interest, name);
            }
        }
        listeners.all.remove(&self.backlog.number);
    }
}

impl SubscriptionTable {
    /// Removes a subscription, and returns the bytes that it took.
    fn remove_returning_freed_bytes(&mut self, interest: SubscriptionKind, name: &[u8], number: u64) -> usize {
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

/// The accounted bytes of a message besides its channel and payload, and of each queued delivery.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// A published message, shared by all queues that hold it. It counts against the node's budget until dropped.
#[derive(Debug)]
pub struct PubSubMessage {
    /// [`SubscriptionKind::Channel`] or [`SubscriptionKind::ShardChannel`].
    pub to: SubscriptionKind,
    pub channel: Bytes,
    pub payload: Bytes,
    queued_bytes: QueuedBytesCounter,
}

/// A published message in one subscriber's queue.
#[derive(Debug)]
pub struct Delivery {
    pub message: Arc<PubSubMessage>,
    /// The pattern that matched, or `None` for a subscription by name.
    pub pattern: Option<Bytes>,
}

/// The messages that wait for one subscriber, who is dropped if too many wait.
pub(super) struct SubscriberBacklog {
    number: u64,
    /// Whether the subscriber is notified only of the keys of this node's group.
    pub(super) is_of_cluster_client: bool,
    pub(super) created_at: Instant,
    queue: Mutex<DeliveryQueue>,
    ready: Notify,
    on_overflow: Box<dyn Fn() + Send + Sync>,
}

/// The contents of a [`SubscriberBacklog`], under its lock.
#[derive(Debug, Default)]
struct DeliveryQueue {
    deliveries: VecDeque<Delivery>,
    /// The bytes of `deliveries`, and of the messages that are being sent.
    bytes: usize,
    is_dropped: bool,
}

impl PubSubMessage {
    pub(super) fn new(to: SubscriptionKind, channel: &[u8], payload: &[u8], held: &QueuedBytesCounter) -> Arc<Self> {
        let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
        let message = Self { to, channel, payload, queued_bytes: Arc::clone(held) };
        held.fetch_add(message.accounted_bytes(), Relaxed);
        Arc::new(message)
    }

    pub(super) fn accounted_bytes(&self) -> usize {
        MESSAGE_OVERHEAD_BYTES + self.channel.len() + self.payload.len()
    }
}

impl Drop for PubSubMessage {
    fn drop(&mut self) {
        self.queued_bytes.fetch_sub(self.accounted_bytes(), Relaxed);
    }
}

impl Delivery {
    fn new(message: &Arc<PubSubMessage>, pattern: Option<Bytes>) -> Self {
        message.queued_bytes.fetch_add(MESSAGE_OVERHEAD_BYTES, Relaxed);
        Self { message: Arc::clone(message), pattern }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.message.queued_bytes.fetch_sub(MESSAGE_OVERHEAD_BYTES, Relaxed);
    }
}

impl fmt::Debug for SubscriberBacklog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Backlog({}, {} bytes)", self.number, self.queued_bytes())
    }
}

impl SubscriberBacklog {
    fn new(number: u64, is_of_cluster_client: bool, on_overflow: Box<dyn Fn() + Send + Sync>) -> Self {
        Self {
            number,
            is_of_cluster_client,
            created_at: Instant::now(),
            queue: Mutex::default(),
            ready: Notify::new(),
            on_overflow,
        }
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.lock().bytes
    }

    fn len(&self) -> usize {
        self.queue.lock().deliveries.len()
    }

    fn push(&self, delivery: Delivery) {
        let mut waiting = self.queue.lock();
        if waiting.is_dropped {
            return;
        }
        waiting.bytes += delivery.message.accounted_bytes();
        waiting.deliveries.push_back(delivery);
        // One message may be as large as the whole allowance.
        let is_behind = limits::UNREAD_BYTES_MAX < waiting.bytes && 1 < waiting.deliveries.len();
        drop(waiting);
        if is_behind {
            self.drop_subscriber();
        } else {
            self.ready.notify_one();
        }
    }

    /// Gives the subscriber up: discards its queued messages, and queues no more.
    fn drop_subscriber(&self) {
        let mut waiting = self.queue.lock();
        let was_given_up = std::mem::replace(&mut waiting.is_dropped, true);
        let deliveries = std::mem::take(&mut waiting.deliveries);
        waiting.bytes = 0;
        drop(waiting);
        drop(deliveries);
        if !was_given_up {
            (self.on_overflow)();
        }
    }

    /// Replaces `taken`, which has been sent, by about `bytes` of wanted messages.
    fn take_messages(&self, taken: &mut Vec<Delivery>, bytes: usize, is_wanted: impl Fn(&Delivery) -> bool) {
        let sent: usize = taken.iter().map(|it| it.message.accounted_bytes()).sum();
        taken.clear();
        let mut waiting = self.queue.lock();
        // A dropped subscriber counts for nothing.
        waiting.bytes = waiting.bytes.saturating_sub(sent);
        let mut moved = 0;
        while moved < bytes
            && let Some(next) = waiting.deliveries.pop_front()
        {
            if is_wanted(&next) {
                moved += next.message.accounted_bytes();
                taken.push(next);
            } else {
                waiting.bytes = waiting.bytes.saturating_sub(next.message.accounted_bytes());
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

    async fn wait_for_messages(&self) {
        while self.len() == 0 {
            self.ready.notified().await;
        }
    }
}
