//! Publish and subscribe, outside the log. [`PubSubBroker`] owns the subscriptions and the queues;
//! clients come in through [`EventsHandle::new_subscriber`] and [`EventsHandle::publish`].
//!
//! ```text
//!   publish --> registry --> backlog of each subscriber --> its connection
//!         '--> relay ==== one frame at a time ====> each other node: registry --> ...
//! ```
//!
//! # Invariants
//!
//! 1. Delivery is at most once: a node passes over the messages that it is sent again.
//! 2. The messages of one publisher arrive in order, and so do those of one shard's [log](logged).
//! 3. A subscription is confirmed before its first message, and gets all that is published from
//!    then on, or its subscriber is dropped. A publisher waits until the other nodes have its message, or until the
//!    disk [says](undelivered) that one lacks it. A node that is leaving has no next start, and so fails instead.
//! 4. Queues are bounded. A slow subscriber is dropped, and so are those of a node that has lost messages.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use futures_util::future::{BoxFuture, join5};
use parking_lot::Mutex;
use steadfast_codec::{Feature, limits};
use steadfast_raft::node::context::NodeContext;
use steadfast_raft::node::replicas::LocalReplicas;
use steadfast_state::machine::meta::NodePhase;
use tokio::time::Instant;

use self::logged::MessageCursors;
use self::notifications::KeyspaceNotifications;
use self::registry::{NumberedSubscription, SubscriptionRegistry};
use self::relay::PubSubRelay;
use self::undelivered::UndeliveredMark;
use super::EventsHandle;
use super::watch::ChangeFeed;
use crate::census::{CensusExchange, run_census};

pub(crate) mod census;
mod logged;
pub mod notifications;
pub(crate) mod pieces;
pub(crate) mod query;
mod registry;
mod relay;
mod undelivered;

pub use registry::{Delivery, PubSubMemoryBudget, PubSubMessage, Subscriber, SubscriptionLimitError};
pub use relay::PendingPublishReply;
pub use steadfast_state::commands::subscriptions::SubscriptionKind;

/// The subscribers of a node, and the messages queued for them and for other nodes.
pub(crate) struct PubSubBroker {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    feed: Arc<ChangeFeed>,
    registry: Arc<SubscriptionRegistry>,
    relay: PubSubRelay,
    cursors: MessageCursors,
    undelivered: Arc<UndeliveredMark>,
    census: CensusExchange,
    notifications: KeyspaceNotifications,
    /// Held during a delivery, so that all local subscribers get messages in the same order.
    order: Mutex<()>,
}

/// The refusal of a pub/sub channel whose name exceeds the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the channel's name has {bytes} bytes; it may have {}", limits::CHANNEL_BYTES_MAX)]
pub struct ChannelNameTooLong {
    pub bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    #[error(transparent)]
    Name(#[from] ChannelNameTooLong),
    #[error("this node is leaving its cluster, and the message may not reach all subscribers; publish at another node")]
    Leaving,
}

impl ChannelNameTooLong {
    fn check(name: &[u8]) -> Result<(), Self> {
        let bytes = name.len();
        if limits::CHANNEL_BYTES_MAX < bytes { Err(Self { bytes }) } else { Ok(()) }
    }
}

impl<'a> EventsHandle<'a> {
    /// Replaces the default memory budget of pub/sub, before clients are served.
    ///
    /// # Panics
    ///
    /// If the budget was replaced before.
    pub fn set_channel_budget(self, budget: PubSubMemoryBudget) {
        self.inner.channels.registry.budget.set(budget).expect("it is set once");
    }

    /// Returns a subscriber without subscriptions. `give_up` is called if the subscriber falls too far behind.
    pub fn new_subscriber(self, give_up: impl Fn() + Send + Sync + 'static) -> Subscriber {
        Subscriber::new(&self.inner.channels.registry, self.node.is_for_cluster_client, Box::new(give_up))
    }

    pub fn local_subscription_count(self, interest: SubscriptionKind) -> usize {
        self.inner.channels.registry.distinct_channel_count(interest)
    }

    /// Sends a message to all subscribers of a channel, and returns how many of them are at this node.
    pub fn publish(
        self,
        to: SubscriptionKind,
        channel: &'a [u8],
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<usize, PublishError>> {
        Box::pin(async move {
            ChannelNameTooLong::check(channel)?;
            self.inner.channels.publish(to, channel, payload, false).await.total().await
        })
    }

    /// Sends a message to all subscribers of a channel, and has the other nodes count their subscribers too, unless the
    /// client routes to each node itself, as in Redis Cluster. The next message need not wait for that count.
    pub fn publish_and_count(
        self,
        to: SubscriptionKind,
        channel: &'a [u8],
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<PendingPublishReply, ChannelNameTooLong>> {
        Box::pin(async move {
            ChannelNameTooLong::check(channel)?;
            Ok(self.inner.channels.publish(to, channel, payload, !self.node.is_for_cluster_client).await)
        })
    }

    /// Sends a message to a channel's subscribers at this node only.
    pub fn publish_locally(self, channel: &[u8], payload: &[u8]) {
        self.inner.channels.deliver_locally(SubscriptionKind::Channel, channel, payload);
    }

    /// Whether a client of this node subscribes to a channel by its name.
    pub fn has_local_subscriber(self, channel: &[u8]) -> bool {
        0 < self.inner.channels.registry.subscriber_count(SubscriptionKind::Channel, channel)
    }
}

impl PubSubBroker {
    pub(crate) fn new(ctx: Arc<NodeContext>, replicas: Arc<LocalReplicas>, feed: Arc<ChangeFeed>) -> Self {
        let registry = Arc::new(SubscriptionRegistry::new(Arc::clone(replicas.script_runner.host())));
        let (relay, cursors, census, notifications, order) = Default::default();
        let undelivered = UndeliveredMark::new(&ctx.directory);
        Self { ctx, replicas, feed, registry, relay, cursors, undelivered, census, notifications, order }
    }

    /// Relays messages and counts of subscribers, and publishes keyspace notifications, until the node stops.
    pub(crate) async fn run(&self) {
        let (census, notifier) = (run_census(self, &self.ctx), notifications::run_keyspace_notifier(self));
        join5(relay::run_relay(self), logged::run_outbox(self), undelivered::run_mark_upkeep(self), census, notifier)
            .await;
    }

    async fn publish(
        &self,
        to: SubscriptionKind,
        channel: &[u8],
        payload: &[u8],
        counts_peers: bool,
    ) -> PendingPublishReply {
        assert!(to != SubscriptionKind::Pattern, "a message has one channel");
        let Self { registry, relay, .. } = self;
        let mut peers = self.ctx.transport().peers();
        if !self.numbers_messages() {
            peers.retain(|peer| peer.is_connected());
        }
        if !peers.is_empty() {
            relay.wait_for_capacity().await;
        }
        let _order = self.order.lock();
        let recipients = registry.recipients(to, channel, |_| true);
        let local = recipients.len();
        if 0 < local || !peers.is_empty() {
            let message = PubSubMessage::new(to, channel, payload, registry.queued_bytes());
            relay.push(Some(&message), None, Instant::now(), &peers);
            registry.deliver(&message, recipients);
        } else {
            relay.note_published(Instant::now());
        }
        self.await_arrival(local, counts_peers)
    }

    /// Returns what waits until the peers have all messages so far, and counts the subscribers of the last.
    fn await_arrival(&self, local: usize, counts_peers: bool) -> PendingPublishReply {
        let mark = self.numbers_messages().then(|| Arc::clone(&self.undelivered));
        let mut reply = PendingPublishReply::new(local, counts_peers, mark);
        let me = self.ctx.node_id();
        let (has_left, phase) =
            self.ctx.with_cluster_map(|map| (map.has_left(me), map.nodes().get(&me).map(|it| it.phase)));
        if has_left || self.ctx.tasks.is_node_removed_from_cluster() {
            return reply.of_removed_node();
        }
        reply.is_leaving = matches!(phase, Some(NodePhase::Leaving { .. }));
        self.relay.await_arrival(reply)
    }

    fn numbers_messages(&self) -> bool {
        self.ctx.with_cluster_map(|map| map.release().has(Feature::NumberedMessages))
    }

    /// Delivers a message to local subscribers, and returns their number.
    fn deliver_locally(&self, to: SubscriptionKind, channel: &[u8], payload: &[u8]) -> usize {
        self.deliver_to_some(to, channel, payload, |_| true)
    }

    fn deliver_to_some(
        &self,
        to: SubscriptionKind,
        channel: &[u8],
        payload: &[u8],
        is_chosen: impl Fn(&NumberedSubscription) -> bool,
    ) -> usize {
        let registry = &self.registry;
        let _order = self.order.lock();
        let recipients = registry.recipients(to, channel, is_chosen);
        if recipients.is_empty() {
            return 0;
        }
        // A copy: the frame that it came in has others, too.
        let message = PubSubMessage::new(to, channel, payload, registry.queued_bytes());
        registry.deliver(&message, recipients)
    }
}

/// A node's count of the bytes of messages that are queued for any subscriber or peer.
type QueuedBytesCounter = Arc<AtomicUsize>;

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use bytes::Bytes;

    use super::*;

    const MIB: usize = 1 << 20;

    struct PubSubFixture {
        registry: Arc<SubscriptionRegistry>,
        given_up: Arc<AtomicUsize>,
    }

    impl PubSubFixture {
        fn new() -> Self {
            Self { registry: Arc::default(), given_up: Arc::default() }
        }

        fn subscribe(&self, interest: SubscriptionKind, names: &[&str]) -> Subscriber {
            let given_up = Arc::clone(&self.given_up);
            let give_up = Box::new(move || {
                given_up.fetch_add(1, Relaxed);
            });
            let mut subscriber = Subscriber::new(&self.registry, false, give_up);
            names.iter().for_each(|name| subscriber.subscribe(interest, name.as_bytes()));
            subscriber
        }

        fn publish(&self, to: SubscriptionKind, channel: &str, payload: &[u8]) -> usize {
            let recipients = self.registry.recipients(to, channel.as_bytes(), |_| true);
            let message = PubSubMessage::new(to, channel.as_bytes(), payload, self.registry.queued_bytes());
            self.registry.deliver(&message, recipients)
        }

        fn queued_bytes(&self) -> usize {
            self.registry.queued_bytes().load(Relaxed)
        }
    }

    #[test]
    fn no_message_is_delivered_after_unsubscribing() {
        let hub = PubSubFixture::new();
        let mut subscriber = hub.subscribe(SubscriptionKind::Channel, &["a", "b"]);
        hub.publish(SubscriptionKind::Channel, "a", b"late");
        hub.publish(SubscriptionKind::Channel, "b", b"wanted");
        subscriber.unsubscribe(SubscriptionKind::Channel, b"a");
        assert_eq!(drain_messages(&mut subscriber), ["wanted"]);
    }

    /// Returns each payload, behind its pattern if there is one.
    fn drain_messages(subscriber: &mut Subscriber) -> Vec<String> {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let heard = subscriber.take_messages(usize::MAX).iter().map(|Delivery { message, pattern }| {
            let pattern = pattern.as_ref().map_or_else(String::new, |it| format!("{}: ", text(it)));
            pattern + &text(&message.payload)
        });
        heard.collect()
    }

    #[test]
    fn message_is_delivered_once_per_matching_subscription() {
        let hub = PubSubFixture::new();
        let mut plain = hub.subscribe(SubscriptionKind::Channel, &["news", "news", "other"]);
        let mut pattern = hub.subscribe(SubscriptionKind::Pattern, &["n*", "*s", "x*"]);
        let mut shard = hub.subscribe(SubscriptionKind::ShardChannel, &["news"]);
        assert_eq!(hub.publish(SubscriptionKind::Channel, "news", b"1"), 3);
        assert_eq!(hub.publish(SubscriptionKind::ShardChannel, "news", b"2"), 1);
        assert_eq!(hub.publish(SubscriptionKind::Channel, "nobody's", b"3"), 2);
        assert_eq!(drain_messages(&mut plain), ["1"]);
        assert_eq!(drain_messages(&mut pattern), ["*s: 1", "n*: 1", "*s: 3", "n*: 3"]);
        assert_eq!(drain_messages(&mut shard), ["2"]);
        plain.unsubscribe(SubscriptionKind::Channel, b"news");
        plain.unsubscribe(SubscriptionKind::Channel, b"never");
        drop(pattern);
        assert_eq!(hub.publish(SubscriptionKind::Channel, "news", b"4"), 0);
        assert_eq!(plain.subscribed_names(SubscriptionKind::Channel), ["other"]);
        assert_eq!(hub.registry.matching_names(SubscriptionKind::Channel, b"*", MIB), ["other"]);
        assert_eq!(hub.registry.matching_names(SubscriptionKind::Pattern, b"*", MIB), [""; 0]);
        assert_eq!(hub.registry.subscriber_count(SubscriptionKind::ShardChannel, b"news"), 1);
    }

    #[test]
    fn many_subscribers_share_one_copy_of_a_message() {
        let hub = PubSubFixture::new();
        let mut all: Vec<_> = (0..1_000).map(|_| hub.subscribe(SubscriptionKind::Channel, &["news"])).collect();
        assert_eq!(hub.publish(SubscriptionKind::Channel, "news", &vec![7; MIB]), 1_000);
        assert!((MIB..MIB + MIB / 8).contains(&hub.queued_bytes()), "{}", hub.queued_bytes());
        for subscriber in &mut all {
            assert_eq!(subscriber.take_messages(1).len(), 1);
            // It counts until it is sent.
            assert!(MIB < hub.queued_bytes());
        }
        all.iter_mut().for_each(|subscriber| assert!(subscriber.take_messages(1).is_empty()));
        assert_eq!((hub.queued_bytes(), hub.given_up.load(Relaxed)), (0, 0));
    }

    #[test]
    fn only_the_subscriber_that_never_reads_is_dropped() {
        let hub = PubSubFixture::new();
        let _silent = hub.subscribe(SubscriptionKind::Channel, &["news"]);
        let mut other = hub.subscribe(SubscriptionKind::Channel, &["news"]);
        for n in 1..=2 * limits::UNREAD_BYTES_MAX / MIB {
            hub.publish(SubscriptionKind::Channel, "news", &vec![7; MIB]);
            assert_eq!(other.take_messages(1).len(), 1);
            let is_behind = limits::UNREAD_BYTES_MAX / MIB <= n;
            assert_eq!(hub.given_up.load(Relaxed), usize::from(is_behind), "{n}");
        }
        assert!(other.take_messages(1).is_empty());
        assert_eq!(hub.queued_bytes(), 0);
    }

    #[test]
    fn backlog_is_bounded_and_drops_the_slowest_subscribers_first() {
        let hub = PubSubFixture::new();
        let names: Vec<_> = (0..20).map(|n| format!("c{n}")).collect();
        let silent: Vec<_> = names.iter().map(|it| hub.subscribe(SubscriptionKind::Channel, &[it])).collect();
        let mut other = hub.subscribe(SubscriptionKind::Channel, &["other"]);
        for _ in 0..20 {
            for name in &names {
                hub.publish(SubscriptionKind::Channel, name, &vec![7; MIB]);
                assert!(hub.queued_bytes() <= limits::MESSAGES_BYTES_MAX);
            }
            assert_eq!(hub.publish(SubscriptionKind::Channel, "other", b"1"), 1);
        }
        assert!(0 < hub.given_up.load(Relaxed));
        assert_eq!(drain_messages(&mut other).len(), 20);
        drop((silent, other));
        assert_eq!(hub.queued_bytes(), 0);
    }

    #[test]
    fn smaller_pubsub_memory_budget_bounds_subscriptions_and_messages() {
        let hub = PubSubFixture::new();
        let budget = PubSubMemoryBudget { subscriptions_bytes: 400, messages_bytes: 4 * MIB };
        hub.registry.budget.set(budget).expect("it is new");
        let silent = hub.subscribe(SubscriptionKind::Channel, &["news"]);
        assert_eq!(
            silent.check_limits(SubscriptionKind::Channel, [&b"more"[..]].into_iter()),
            Err(SubscriptionLimitError::PerNode)
        );
        for _ in 0..5 {
            hub.publish(SubscriptionKind::Channel, "news", &vec![7; MIB]);
        }
        assert_eq!((hub.queued_bytes(), hub.given_up.load(Relaxed)), (0, 1));
    }

    #[test]
    fn subscription_count_and_size_are_limited() {
        let hub = PubSubFixture::new();
        let mut one = hub.subscribe(SubscriptionKind::Channel, &[]);
        let long = vec![b'a'; limits::CHANNEL_BYTES_MAX + 1];
        let check = |subscriber: &Subscriber, interest, names: &[Vec<u8>]| {
            subscriber.check_limits(interest, names.iter().map(|name| &name[..]))
        };
        let too_long = ChannelNameTooLong { bytes: long.len() };
        assert_eq!(check(&one, SubscriptionKind::Channel, &[long]), Err(SubscriptionLimitError::Name(too_long)));
        let names = |from: usize| -> Vec<Vec<u8>> {
            (from..from + limits::CLIENT_PATTERNS_MAX).map(|n| format!("{n}*").into_bytes()).collect()
        };
        assert_eq!(check(&one, SubscriptionKind::Pattern, &names(0)), Ok(()));
        names(0).iter().for_each(|name| one.subscribe(SubscriptionKind::Pattern, name));
        assert_eq!(check(&one, SubscriptionKind::Pattern, &names(0)), Ok(()), "they are there");
        assert_eq!(
            check(&one, SubscriptionKind::Pattern, &names(1)),
            Err(SubscriptionLimitError::PatternsPerSubscriber)
        );
        let mut others = Vec::new();
        for n in 1..limits::PATTERNS_MAX / limits::CLIENT_PATTERNS_MAX {
            let mut other = hub.subscribe(SubscriptionKind::Channel, &[]);
            let names = names(n * limits::CLIENT_PATTERNS_MAX);
            assert_eq!(check(&other, SubscriptionKind::Pattern, &names), Ok(()));
            names.iter().for_each(|name| other.subscribe(SubscriptionKind::Pattern, name));
            others.push(other);
        }
        let last = hub.subscribe(SubscriptionKind::Channel, &[]);
        let more = names(limits::PATTERNS_MAX);
        assert_eq!(check(&last, SubscriptionKind::Pattern, &more), Err(SubscriptionLimitError::PerNode));
        drop(one);
        assert_eq!(check(&last, SubscriptionKind::Pattern, &more), Ok(()));
    }
}
