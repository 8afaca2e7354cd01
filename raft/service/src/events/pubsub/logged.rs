//! Publishes the [messages that follow a shard's log](steadfast_raft::replica::messages). Any leader may send one, so a
//! node goes by their numbers: it passes over those that it has had, and at a gap it drops its subscribers.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use steadfast_codec::types::ShardId;
use steadfast_raft::replica::messages::{LoggedMessage, MessagePlace, OutboxItem};
use tokio::time::Instant;

use super::{PubSubBroker, PubSubMessage, SubscriptionKind};

/// The number of each shard's last message that has reached this node.
#[derive(Debug, Default)]
pub(super) struct MessageCursors(Mutex<BTreeMap<ShardId, u64>>);

/// Sends what this node's replicas have to publish, until the node stops.
pub(super) async fn run_outbox(channels: &PubSubBroker) {
    let mut receipts = FuturesUnordered::new();
    loop {
        let item = tokio::select! {
            biased;
            Some(()) = receipts.next() => continue,
            item = channels.replicas.messages.next() => item,
        };
        match item {
            OutboxItem::Message(logged) => channels.publish_logged(logged).await,
            OutboxItem::Receipt(receipt) => {
                let arrived = channels.await_arrival(0, false).total();
                receipts.push(async move {
                    // The shard's next leader sends what a leaving node could not.
                    arrived.await.unwrap_or_default();
                    // The writer may have stopped waiting.
                    receipt.send(()).unwrap_or(());
                });
            }
        }
    }
}

impl PubSubBroker {
    async fn publish_logged(&self, LoggedMessage { place, message, applied_at }: LoggedMessage) {
        self.relay.wait_for_capacity().await;
        let message = message.map(|it| {
            let to = if it.is_sharded { SubscriptionKind::ShardChannel } else { SubscriptionKind::Channel };
            PubSubMessage::new(to, &it.channel, &it.payload, self.registry.queued_bytes())
        });
        self.relay.push(message.as_ref(), Some(place), applied_at, &self.ctx.transport().peers());
        let message = message.as_ref().map(|it| (it.to, &it.channel[..], &it.payload[..]));
        self.deliver_logged(place, message, Some(applied_at));
    }

    /// Delivers a message to the subscribers that were there for it, unless this node has had it.
    pub(super) fn deliver_logged(
        &self,
        MessagePlace { shard, number, is_resent }: MessagePlace,
        message: Option<(SubscriptionKind, &[u8], &[u8])>,
        published_at: Option<Instant>,
    ) {
        // Held throughout, since two leaders' frames can arrive at once.
        let mut cursors = self.cursors.0.lock();
        let lost_at = match cursors.get(&shard) {
            Some(last) if number <= *last => return,
            Some(last) => (last.saturating_add(message.is_some().into()) < number).then(Instant::now),
            // This node has had none of the shard's messages. What a leader repeats may be long past, as when a node
            // applies its log again at its start, so only a new message begins the count.
            None if is_resent || message.is_none() => {
                if let Some(missed_at) = published_at.filter(|_| message.is_some() || !is_resent) {
                    self.registry.drop_subscribers_as_of(missed_at, |_| true);
                }
                return;
            }
            None => None,
        };
        cursors.insert(shard, number);
        if let Some(lost_at) = lost_at {
            self.registry.drop_subscribers_as_of(lost_at, |_| true);
        }
        if let Some((to, channel, payload)) = message {
            self.deliver_to_some(to, channel, payload, |it| Some(it.backlog.created_at) <= published_at);
        }
    }
}
