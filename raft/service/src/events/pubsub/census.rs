//! Keeps the [census of subscribers](steadfast_state::commands::subscriptions) on every node up to date (decision 48).
//!
//! A node sends each peer the counts that have changed, one numbered update at a time. An update with the number 0
//! replaces all earlier ones. A peer refuses any other that does not follow its last, and the node then begins again.
//!
//! ```text
//!   update   number u64 | (kind u8 | name u32 + bytes | subscribers u32) ...
//!   answer   whether it was accepted
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, NodeId};
use steadfast_codec::{Feature, layout};
use steadfast_io::transport::call::{PeerCall, PeerCallError, Repeated};
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_state::commands::subscriptions::{SubscriberNode, SubscriptionKind};
use steadfast_sys::runtime::watch::LatestValueSender;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::PubSubBroker;
use crate::events::EventsHandle;

pub(crate) const SUBSCRIBER_COUNTS: PeerCall<CensusUpdate, bool> =
    PeerCall::new(PeerRequestKind::SubscriberCounts).needs(Feature::SubscriberCensus).timeout(ANSWER_TIMEOUT);

/// After so long a peer counts as silent, and subscribers no longer wait for it.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a node with subscribers sends an update even if nothing has changed.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// For how long a peer's counts hold without an update.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const UPDATE_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CensusUpdate {
    pub(crate) number: u64,
    pub(crate) counts: Repeated<SubscriberCount>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubscriberCount {
    pub(crate) kind: SubscriptionKind,
    pub(crate) name: Bytes,
    pub(crate) subscribers: u32,
}

layout!(struct CensusUpdate { number, counts });
layout!(struct SubscriberCount { kind, name, subscribers });

/// The names whose numbers of local subscribers have changed since they were last taken.
#[derive(Debug, Default)]
pub(super) struct SubscriptionChanges {
    /// The names, and the number of all changes so far.
    pending: Mutex<(BTreeSet<(SubscriptionKind, Bytes)>, u64)>,
    wakeup: Notify,
}

#[derive(Debug)]
pub(super) struct CensusExchange {
    /// The number and the time of each peer's last update.
    received: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
    /// How many of this node's changes are known to all peers that answer.
    announced: LatestValueSender<u64>,
}

impl Default for CensusExchange {
    fn default() -> Self {
        Self { received: Mutex::default(), announced: LatestValueSender::new(0) }
    }
}

/// What one peer has yet to learn.
#[derive(Debug, Default)]
struct Outbox {
    names: BTreeSet<(SubscriptionKind, Bytes)>,
    next_number: u64,
    sent_at: Option<Instant>,
    /// Set while an update is under way: how many changes the peer knows once it has accepted that.
    in_flight: Option<u64>,
    known_changes: u64,
    is_silent: bool,
}

impl SubscriptionChanges {
    pub(super) fn note(&self, kind: SubscriptionKind, name: Bytes) {
        let (names, count) = &mut *self.pending.lock();
        names.insert((kind, name));
        *count += 1;
        self.wakeup.notify_one();
    }

    fn take(&self) -> (BTreeSet<(SubscriptionKind, Bytes)>, u64) {
        let (names, count) = &mut *self.pending.lock();
        (std::mem::take(names), *count)
    }
}

impl<'a> EventsHandle<'a> {
    /// Waits until the scripts of all nodes that answer count this node's subscriptions as they are now.
    pub fn wait_until_subscriptions_are_counted(self) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let broker = &self.inner.channels;
            let (changes, mut announced) =
                (broker.registry.changes.pending.lock().1, broker.census.announced.subscribe());
            if timeout(2 * ANSWER_TIMEOUT, announced.wait_for(|count| changes <= *count)).await.is_err() {
                tracing::debug!("a subscription is confirmed before all nodes count it");
            }
        })
    }
}

/// Sends this node's counts to its peers, and forgets those of silent peers, until the node stops.
pub(super) async fn run_census(broker: &PubSubBroker) {
    let (mut outboxes, mut under_way) = (BTreeMap::<NodeId, Outbox>::new(), FuturesUnordered::new());
    loop {
        let (changed, changes) = broker.registry.changes.take();
        let mut peers = broker.ctx.transport().peers();
        peers.retain(|peer| peer.is_connected() && peer.serves(SUBSCRIBER_COUNTS));
        let is_connected = |node: NodeId| peers.iter().any(|peer| peer.node_id() == node);
        outboxes.retain(|node, outbox| is_connected(*node) || outbox.in_flight.is_some());
        let has_subscribers = broker.registry.has_subscriptions();
        for peer in &peers {
            let node = peer.node_id();
            let outbox = outboxes.entry(node).or_insert_with(|| Outbox::from_the_start(broker));
            outbox.names.extend(changed.iter().cloned());
            if let Some(update) = outbox.next_update(broker, changes, has_subscribers) {
                let answer = peer.call(SUBSCRIBER_COUNTS, GroupId::default(), &update);
                under_way.push(async move { (node, answer.await) });
            }
        }
        let known = outboxes.values().filter(|outbox| !outbox.is_silent).map(|outbox| outbox.known_changes).min();
        broker.census.announced.send_replace(known.unwrap_or(changes));
        let has_peer_counts = broker.forget_silent_peers(is_connected);
        tokio::select! {
            biased;
            Some((node, answer)) = under_way.next() => {
                outboxes.get_mut(&node).expect("it is kept until its answer").note_answer(broker, &answer);
            }
            () = broker.registry.changes.wakeup.notified() => {}
            () = sleep(RENEWAL_INTERVAL), if has_subscribers || has_peer_counts => {}
        }
    }
}

impl Outbox {
    fn from_the_start(broker: &PubSubBroker) -> Self {
        Self { names: broker.registry.all_names(), ..Self::default() }
    }

    /// Returns the update that is due, if any. The outbox has the names of the first `changes` changes.
    fn next_update(&mut self, broker: &PubSubBroker, changes: u64, has_subscribers: bool) -> Option<CensusUpdate> {
        if self.in_flight.is_some() {
            return None;
        }
        let is_renewal_due = self.sent_at.is_none_or(|at| RENEWAL_INTERVAL <= at.elapsed());
        if self.names.is_empty() {
            self.known_changes = changes;
        }
        let is_due = if self.names.is_empty() || self.is_silent { is_renewal_due && has_subscribers } else { true };
        if !is_due {
            self.names.retain(|_| has_subscribers);
            return None;
        }
        let (mut counts, mut bytes) = (Vec::new(), 0);
        while bytes < UPDATE_BYTES_MAX
            && let Some((kind, name)) = self.names.pop_first()
        {
            bytes += name.len() + size_of::<SubscriberCount>();
            let subscribers = broker.registry.subscriber_count(kind, &name).try_into().unwrap_or(u32::MAX);
            counts.push(SubscriberCount { kind, name, subscribers });
        }
        self.in_flight = Some(if self.names.is_empty() { changes } else { self.known_changes });
        self.sent_at = Some(Instant::now());
        Some(CensusUpdate { number: self.next_number, counts: Repeated(counts) })
    }

    fn note_answer(&mut self, broker: &PubSubBroker, answer: &Result<bool, PeerCallError>) {
        if *answer == Ok(true) {
            self.known_changes = self.in_flight.take().expect("an update was sent");
            (self.next_number, self.is_silent) = (self.next_number + 1, false);
        } else {
            *self = Self { sent_at: self.sent_at, is_silent: answer.is_err(), ..Self::from_the_start(broker) };
        }
    }
}

impl PubSubBroker {
    /// Applies a peer's update, unless an earlier one is missing.
    pub(crate) fn recount(&self, from: NodeId, update: CensusUpdate) -> bool {
        let (census, mut received) = (&self.registry.host.subscribers, self.census.received.lock());
        if update.number == 0 {
            census.forget(SubscriberNode::Peer(from));
        } else if received.get(&from).is_none_or(|(last, _)| *last != update.number - 1) {
            return false;
        }
        for SubscriberCount { kind, name, subscribers } in update.counts.0 {
            // A copy, since the name is a slice of the whole frame.
            census.set(SubscriberNode::Peer(from), kind, Bytes::copy_from_slice(&name), subscribers);
        }
        if received.insert(from, (update.number, Instant::now())).is_none() {
            self.registry.changes.wakeup.notify_one();
        }
        true
    }

    /// Returns whether the counts of any peer are left.
    fn forget_silent_peers(&self, is_connected: impl Fn(NodeId) -> bool) -> bool {
        let mut received = self.census.received.lock();
        let is_silent =
            |node: &NodeId, (_, at): &mut (u64, Instant)| !is_connected(*node) || SILENCE_MAX < at.elapsed();
        for (node, _) in received.extract_if(.., is_silent) {
            self.registry.host.subscribers.forget(SubscriberNode::Peer(node));
        }
        !received.is_empty()
    }
}
