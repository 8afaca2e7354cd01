//! Publish and subscribe, outside the log. [`Channels`] owns the subscriptions and the queues;
//! clients come in through [`Node::subscriber`] and [`Node::publish`].
//!
//! ```text
//!   publish --> registry --> backlog of each subscriber --> its connection
//!         '--> relay ==== one frame at a time ====> each other node: registry --> ...
//! ```
//!
//! # Invariants
//!
//! 1. Delivery is at most once: nothing is sent to a node twice.
//! 2. The messages of one publisher arrive in order.
//! 3. A subscription is confirmed before its first message, and gets all that is published from
//!    then on at any connected node.
//! 4. Queues are bounded. A slow subscriber is dropped and told so; a slow node loses messages,
//!    which is logged.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::join;
use steadfast_codec::limits;
use steadfast_codec::types::Release;

use self::notifications::Notifications;
use self::registry::Registry;
use self::relay::Relay;
use super::Node;
use super::watch::Feed;
use crate::node::context::Context;
use crate::node::replicas::Replicas;
use crate::transport::peer::Peer;

pub mod notifications;
mod registry;
mod relay;
mod survey;

pub use registry::{ChannelBudget, Delivery, Interest, Message, Subscriber, TooMany};

/// The subscribers of a node, and the messages queued for them and for other nodes.
pub(crate) struct Channels {
    ctx: Arc<Context>,
    replicas: Arc<Replicas>,
    feed: Arc<Feed>,
    registry: Arc<Registry>,
    relay: Relay,
    notifications: Notifications,
    /// Held during a delivery, so that all local subscribers see one order.
    order: Mutex<()>,
}

/// A name of a channel, or a pattern of names, is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the channel's name has {bytes} bytes; it may have {}", limits::CHANNEL_BYTES_MAX)]
pub struct NameTooLong {
    /// Its length.
    pub bytes: usize,
}

impl NameTooLong {
    fn check(name: &[u8]) -> Result<(), Self> {
        let bytes = name.len();
        if limits::CHANNEL_BYTES_MAX < bytes { Err(Self { bytes }) } else { Ok(()) }
    }
}

impl Node {
    /// Replaces the default budget of subscribers, before clients are served.
    ///
    /// # Panics
    ///
    /// If it is called twice.
    pub fn set_channel_budget(&self, budget: ChannelBudget) {
        self.inner.channels.registry.budget.set(budget).expect("it is set once");
    }

    /// Returns a subscriber without subscriptions. `give_up` is called if it falls too far behind.
    pub fn subscriber(&self, give_up: impl Fn() + Send + Sync + 'static) -> Subscriber {
        Subscriber::new(&self.inner.channels.registry, Box::new(give_up))
    }

    /// Returns how many names of this kind local clients subscribe to.
    pub fn listened_here(&self, interest: Interest) -> usize {
        self.inner.channels.registry.len(interest)
    }

    /// Sends a message to all subscribers of a channel, and returns how many of them are at this node.
    pub async fn publish(
        &self,
        to: Interest,
        channel: &[u8],
        payload: &[u8],
    ) -> Result<usize, NameTooLong> {
        assert!(to != Interest::Pattern, "a message has one channel");
        NameTooLong::check(channel)?;
        Ok(self.inner.channels.publish(to, channel, payload).await)
    }
}

impl Channels {
    pub(crate) fn new(ctx: Arc<Context>, replicas: Arc<Replicas>, feed: Arc<Feed>) -> Self {
        let (registry, relay, notifications, order) = Default::default();
        Self { ctx, replicas, feed, registry, relay, notifications, order }
    }

    /// Relays messages and publishes keyspace notifications, until the node stops.
    pub(crate) async fn run(&self) {
        join(relay::run(self), notifications::run(self)).await;
    }

    async fn publish(&self, to: Interest, channel: &[u8], payload: &[u8]) -> usize {
        let Self { registry, relay, .. } = self;
        let mut peers = self.ctx.transport().peers();
        peers.retain(|peer| peer.is_connected());
        if !peers.is_empty() {
            relay.make_room().await;
        }
        let _order = self.order.lock().unwrap_or_else(PoisonError::into_inner);
        let recipients = registry.recipients(to, channel);
        if recipients.is_empty() && peers.is_empty() {
            return 0;
        }
        let message = Message::new(to, channel, payload, registry.held());
        relay.push(&message, peers.iter().map(|peer| peer.node()));
        registry.deliver(&message, recipients)
    }

    /// Delivers a relayed message or a notification to local subscribers.
    fn deliver(&self, to: Interest, channel: &[u8], payload: &[u8]) {
        let registry = &self.registry;
        let _order = self.order.lock().unwrap_or_else(PoisonError::into_inner);
        let recipients = registry.recipients(to, channel);
        if !recipients.is_empty() {
            // A copy: the frame that it came in has others, too.
            let message = Message::new(to, channel, payload, registry.held());
            registry.deliver(&message, recipients);
        }
    }
}

/// The bytes queued for all subscribers.
type Held = Arc<AtomicUsize>;

/// Whether a node understands frames about channels: an earlier release does not.
fn knows_channels(peer: &Peer) -> bool {
    let release = peer.announced().and_then(|announced| Release::of(&announced.build));
    release.is_some_and(|release| Release::V0_2 <= release)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use bytes::Bytes;

    use super::*;

    const MIB: usize = 1 << 20;

    struct Hub {
        registry: Arc<Registry>,
        given_up: Arc<AtomicUsize>,
    }

    impl Hub {
        fn new() -> Self {
            Self { registry: Arc::default(), given_up: Arc::default() }
        }

        fn subscriber(&self, interest: Interest, names: &[&str]) -> Subscriber {
            let given_up = Arc::clone(&self.given_up);
            let give_up = Box::new(move || {
                given_up.fetch_add(1, Relaxed);
            });
            let mut subscriber = Subscriber::new(&self.registry, give_up);
            names.iter().for_each(|name| subscriber.subscribe(interest, name.as_bytes()));
            subscriber
        }

        fn publish(&self, to: Interest, channel: &str, payload: &[u8]) -> usize {
            let recipients = self.registry.recipients(to, channel.as_bytes());
            let message = Message::new(to, channel.as_bytes(), payload, self.registry.held());
            self.registry.deliver(&message, recipients)
        }

        fn held(&self) -> usize {
            self.registry.held().load(Relaxed)
        }
    }

    #[test]
    fn nothing_is_told_of_a_channel_that_was_left() {
        let hub = Hub::new();
        let mut subscriber = hub.subscriber(Interest::Channel, &["a", "b"]);
        hub.publish(Interest::Channel, "a", b"late");
        hub.publish(Interest::Channel, "b", b"wanted");
        subscriber.unsubscribe(Interest::Channel, b"a");
        assert_eq!(heard(&mut subscriber), ["wanted"]);
    }

    /// Returns what a subscriber is told: the payload, behind the pattern if there is one.
    fn heard(subscriber: &mut Subscriber) -> Vec<String> {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let heard = subscriber.take(usize::MAX).iter().map(|Delivery { message, pattern }| {
            let pattern = pattern.as_ref().map_or_else(String::new, |it| format!("{}: ", text(it)));
            pattern + &text(&message.payload)
        });
        heard.collect()
    }

    #[test]
    fn who_listens_hears_it_once_for_each_name_that_he_listens_by() {
        let hub = Hub::new();
        let mut plain = hub.subscriber(Interest::Channel, &["news", "news", "other"]);
        let mut pattern = hub.subscriber(Interest::Pattern, &["n*", "*s", "x*"]);
        let mut shard = hub.subscriber(Interest::ShardChannel, &["news"]);
        assert_eq!(hub.publish(Interest::Channel, "news", b"1"), 3);
        assert_eq!(hub.publish(Interest::ShardChannel, "news", b"2"), 1);
        assert_eq!(hub.publish(Interest::Channel, "nobody's", b"3"), 2);
        assert_eq!(heard(&mut plain), ["1"]);
        assert_eq!(heard(&mut pattern), ["*s: 1", "n*: 1", "*s: 3", "n*: 3"]);
        assert_eq!(heard(&mut shard), ["2"]);
        plain.unsubscribe(Interest::Channel, b"news");
        plain.unsubscribe(Interest::Channel, b"never");
        drop(pattern);
        assert_eq!(hub.publish(Interest::Channel, "news", b"4"), 0);
        assert_eq!(plain.names(Interest::Channel), ["other"]);
        assert_eq!(hub.registry.names(Interest::Channel, b"*", MIB), ["other"]);
        assert_eq!(hub.registry.names(Interest::Pattern, b"*", MIB), [""; 0]);
        assert_eq!(hub.registry.count(Interest::ShardChannel, b"news"), 1);
    }

    #[test]
    fn a_thousand_share_a_message() {
        let hub = Hub::new();
        let mut all: Vec<_> =
            (0..1_000).map(|_| hub.subscriber(Interest::Channel, &["news"])).collect();
        assert_eq!(hub.publish(Interest::Channel, "news", &vec![7; MIB]), 1_000);
        assert!((MIB..MIB + MIB / 8).contains(&hub.held()), "{}", hub.held());
        for subscriber in &mut all {
            assert_eq!(subscriber.take(1).len(), 1);
            // It counts until it is sent.
            assert!(MIB < hub.held());
        }
        all.iter_mut().for_each(|subscriber| assert!(subscriber.take(1).is_empty()));
        assert_eq!((hub.held(), hub.given_up.load(Relaxed)), (0, 0));
    }

    #[test]
    fn who_never_takes_any_is_given_up_and_nobody_else() {
        let hub = Hub::new();
        let _silent = hub.subscriber(Interest::Channel, &["news"]);
        let mut other = hub.subscriber(Interest::Channel, &["news"]);
        for n in 1..=2 * limits::UNREAD_BYTES_MAX / MIB {
            hub.publish(Interest::Channel, "news", &vec![7; MIB]);
            assert_eq!(other.take(1).len(), 1);
            let is_behind = limits::UNREAD_BYTES_MAX / MIB <= n;
            assert_eq!(hub.given_up.load(Relaxed), usize::from(is_behind), "{n}");
        }
        assert!(other.take(1).is_empty());
        assert_eq!(hub.held(), 0);
    }

    #[test]
    fn backlog_is_bounded_and_drops_the_slowest_subscribers_first() {
        let hub = Hub::new();
        let names: Vec<_> = (0..20).map(|n| format!("c{n}")).collect();
        let silent: Vec<_> =
            names.iter().map(|it| hub.subscriber(Interest::Channel, &[it])).collect();
        let mut other = hub.subscriber(Interest::Channel, &["other"]);
        for _ in 0..20 {
            for name in &names {
                hub.publish(Interest::Channel, name, &vec![7; MIB]);
                assert!(hub.held() <= limits::MESSAGES_BYTES_MAX);
            }
            assert_eq!(hub.publish(Interest::Channel, "other", b"1"), 1);
        }
        assert!(0 < hub.given_up.load(Relaxed));
        assert_eq!(heard(&mut other).len(), 20);
        drop((silent, other));
        assert_eq!(hub.held(), 0);
    }

    #[test]
    fn a_smaller_budget_bounds_subscriptions_and_messages() {
        let hub = Hub::new();
        let budget = ChannelBudget { subscriptions_bytes: 400, messages_bytes: 4 * MIB };
        hub.registry.budget.set(budget).expect("it is new");
        let silent = hub.subscriber(Interest::Channel, &["news"]);
        assert_eq!(silent.check(Interest::Channel, [&b"more"[..]].into_iter()), Err(TooMany::All));
        for _ in 0..5 {
            hub.publish(Interest::Channel, "news", &vec![7; MIB]);
        }
        assert_eq!((hub.held(), hub.given_up.load(Relaxed)), (0, 1));
    }

    #[test]
    fn subscriptions_are_bounded() {
        let hub = Hub::new();
        let mut one = hub.subscriber(Interest::Channel, &[]);
        let long = vec![b'a'; limits::CHANNEL_BYTES_MAX + 1];
        let check = |subscriber: &Subscriber, interest, names: &[Vec<u8>]| {
            subscriber.check(interest, names.iter().map(|name| &name[..]))
        };
        let too_long = NameTooLong { bytes: long.len() };
        assert_eq!(check(&one, Interest::Channel, &[long]), Err(TooMany::Name(too_long)));
        let names = |from: usize| -> Vec<Vec<u8>> {
            (from..from + limits::PATTERNS_EACH).map(|n| format!("{n}*").into_bytes()).collect()
        };
        assert_eq!(check(&one, Interest::Pattern, &names(0)), Ok(()));
        names(0).iter().for_each(|name| one.subscribe(Interest::Pattern, name));
        assert_eq!(check(&one, Interest::Pattern, &names(0)), Ok(()), "they are there");
        assert_eq!(check(&one, Interest::Pattern, &names(1)), Err(TooMany::PatternsEach));
        let mut others = Vec::new();
        for n in 1..limits::PATTERNS_MAX / limits::PATTERNS_EACH {
            let mut other = hub.subscriber(Interest::Channel, &[]);
            let names = names(n * limits::PATTERNS_EACH);
            assert_eq!(check(&other, Interest::Pattern, &names), Ok(()));
            names.iter().for_each(|name| other.subscribe(Interest::Pattern, name));
            others.push(other);
        }
        let last = hub.subscriber(Interest::Channel, &[]);
        let more = names(limits::PATTERNS_MAX);
        assert_eq!(check(&last, Interest::Pattern, &more), Err(TooMany::All));
        drop(one);
        assert_eq!(check(&last, Interest::Pattern, &more), Ok(()));
    }
}
