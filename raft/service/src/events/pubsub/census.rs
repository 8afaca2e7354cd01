//! The [census](crate::census) of [subscribers](steadfast_state::commands::subscriptions), which scripts count.
//!
//! ```text
//!   row   kind u8 | name u32 + bytes | subscribers u32
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::layout;
use steadfast_codec::types::NodeId;
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_state::commands::subscriptions::{SubscriberNode, SubscriptionKind};

use super::PubSubBroker;
use crate::census::{ANSWER_TIMEOUT, Census, CensusChanges, CensusExchange, CensusUpdate, wait_until_announced};
use crate::events::EventsHandle;

pub(crate) const SUBSCRIBER_COUNTS: PeerCall<CensusUpdate<SubscriberCount>, bool> =
    PeerCall::new(PeerRequestKind::SubscriberCounts).timeout(ANSWER_TIMEOUT);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubscriberCount {
    pub(crate) kind: SubscriptionKind,
    pub(crate) name: Bytes,
    pub(crate) subscribers: u32,
}

layout!(struct SubscriberCount { kind, name, subscribers });

impl<'a> EventsHandle<'a> {
    /// Waits until the scripts of all nodes that answer count this node's subscriptions as they are now.
    pub fn wait_until_subscriptions_are_counted(self) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if !wait_until_announced(&self.inner.channels).await {
                tracing::debug!("a subscription is confirmed before all nodes count it");
            }
        })
    }
}

impl Census for PubSubBroker {
    type Name = (SubscriptionKind, Bytes);
    type Row = SubscriberCount;
    const UPDATE: PeerCall<CensusUpdate<SubscriberCount>, bool> = SUBSCRIBER_COUNTS;
    /// A subscriber waits for the update.
    const PAUSE: Duration = Duration::ZERO;

    fn changes(&self) -> &CensusChanges<Self::Name> {
        &self.registry.changes
    }

    fn exchange(&self) -> &CensusExchange {
        &self.census
    }

    fn has_own_rows(&self) -> bool {
        self.registry.has_subscriptions()
    }

    fn own_names(&self) -> BTreeSet<Self::Name> {
        self.registry.all_names()
    }

    fn own_row(&self, (kind, name): Self::Name) -> SubscriberCount {
        let subscribers = self.registry.subscriber_count(kind, &name).try_into().unwrap_or(u32::MAX);
        SubscriberCount { kind, name, subscribers }
    }

    fn set_row(&self, peer: NodeId, SubscriberCount { kind, name, subscribers }: SubscriberCount) {
        // A copy, since the name is a slice of the whole frame.
        let name = Bytes::copy_from_slice(&name);
        self.registry.host.subscribers.set(SubscriberNode::Peer(peer), kind, name, subscribers);
    }

    fn forget(&self, peer: NodeId) {
        self.registry.host.subscribers.forget(SubscriberNode::Peer(peer));
    }
}
