//! A connection's subscriptions and their messages.
//!
//! ```text
//!   SUBSCRIBE a b  -->  subscribe a 1 | subscribe b 2 | message a ... | message b ...
//! ```
//!
//! Messages queue at the node until the connection takes them, in batches; between batches it reads the client's
//! input. A subscriber that falls too far behind, or whose user loses the right to a subscription, is disconnected.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::Slot;
use steadfast_service::Node;
use steadfast_service::events::pubsub::{Delivery, PubSubMessage, Subscriber, SubscriptionKind};
use steadfast_service::node_groups::GroupRole;
use steadfast_state::entry::call::RedisReply;
use tokio::io::AsyncWrite;
use tokio::time::sleep;

use super::clients::{RedisClientDisconnected, RedisClientInfo};
use super::port::RedisPortState;
use super::reply::{ReplyBuffer, RespVersion, count_reply};
use super::wire::BufferedRedisConnection;
use crate::listener::SMALL_BYTES;

/// How often the rights of a subscriber without messages are checked.
const RIGHTS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct RedisSubscriptions {
    port: Arc<RedisPortState>,
    client: Arc<RedisClientInfo>,
    /// Acts for the client: each message is checked against its current rights.
    pub(super) node: Node,
    /// Present while there are subscriptions.
    subscriber: Option<Subscriber>,
    has_changed: bool,
    /// The version of the node groups, and their number of regroupings, as of which the shard channels belong here.
    groups_version: u64,
    regroupings: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SubscriptionCommand {
    /// The command's name as its replies have it, in lower case.
    pub(super) name: &'static str,
    pub(super) interest: SubscriptionKind,
    pub(super) subscribes: bool,
}

impl RedisSubscriptions {
    pub(super) fn new(port: &Arc<RedisPortState>, client: &Arc<RedisClientInfo>) -> Self {
        Self {
            port: Arc::clone(port),
            client: Arc::clone(client),
            node: port.node.clone(),
            subscriber: None,
            has_changed: false,
            groups_version: 0,
            regroupings: 0,
        }
    }

    fn count(&self, interest: SubscriptionKind) -> usize {
        self.subscriber.as_ref().map_or(0, |subscriber| subscriber.subscription_count(interest))
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.subscriber.is_some()
    }

    /// Returns whether the client has subscribed or unsubscribed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Returns the count reported to the client; shard channels are counted separately.
    fn count_for_subscribe_reply(&self, interest: SubscriptionKind) -> usize {
        match interest {
            SubscriptionKind::Channel | SubscriptionKind::Pattern => {
                self.count(SubscriptionKind::Channel) + self.count(SubscriptionKind::Pattern)
            }
            SubscriptionKind::ShardChannel => self.count(interest),
        }
    }

    /// Applies a command that subscribes or unsubscribes, and replies for each name.
    pub(super) async fn apply_command(
        &mut self,
        change: SubscriptionCommand,
        names: &[Bytes],
        protocol: RespVersion,
        wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        let SubscriptionCommand { name, interest, subscribes } = change;
        // Messages published earlier precede the reply.
        let mut before = self.subscriber.as_ref().map_or(0, Subscriber::queued_count);
        while 0 < before {
            let written = self.write_messages(&mut wire.replies, protocol);
            wire.send_replies(0).await?;
            // A dropped subscriber has nothing left.
            before = if written == 0 { 0 } else { before.saturating_sub(written) };
        }
        let mut names = names.to_vec();
        if self.count(SubscriptionKind::ShardChannel) == 0 {
            self.note_groups();
        }
        if subscribes {
            self.port.node.events().skip_earlier_notifications();
            let subscriber = self.subscriber.get_or_insert_with(|| {
                let client = Arc::clone(&self.client);
                self.port.node.events().new_subscriber(move || client.abort())
            });
            if let Err(why) = subscriber.check_limits(interest, names.iter().map(|name| &name[..])) {
                wire.replies.put(&RedisReply::Failed(why.to_string().into()), protocol);
                names.clear();
            }
        } else if names.is_empty() {
            names = self.subscriber.as_ref().map_or_else(Vec::new, |it| it.subscribed_names(interest));
            if names.is_empty() {
                let left = count_reply(self.count_for_subscribe_reply(interest));
                wire.replies.put_push(&[static_bulk(name), RedisReply::Nil, left], protocol);
            }
        }
        self.has_changed |= !names.is_empty();
        for asked in names {
            match &mut self.subscriber {
                Some(subscriber) if subscribes => subscriber.subscribe(interest, &asked),
                Some(subscriber) => subscriber.unsubscribe(interest, &asked),
                None => {}
            }
            let left = count_reply(self.count_for_subscribe_reply(interest));
            wire.replies.put_push(&[static_bulk(name), RedisReply::Bytes(asked), left], protocol);
            if SMALL_BYTES < wire.replies.len() {
                wire.send_replies(0).await?;
            }
        }
        self.note_counts();
        self.client.note_command(name, None);
        Ok(())
    }

    /// Unsubscribes as a part of `EXEC`, whose reply has one place for each command. Returns the last confirmation.
    pub(super) fn unsubscribe_in_transaction(&mut self, command: SubscriptionCommand, names: &[Bytes]) -> RedisReply {
        let mut last = names.last().cloned();
        if let Some(subscriber) = &mut self.subscriber {
            let names = if names.is_empty() { subscriber.subscribed_names(command.interest) } else { names.to_vec() };
            names.iter().for_each(|name| subscriber.unsubscribe(command.interest, name));
            (last, self.has_changed) = (names.last().cloned(), true);
        }
        let left = count_reply(self.count_for_subscribe_reply(command.interest));
        self.note_counts();
        RedisReply::List(vec![static_bulk(command.name), last.map_or(RedisReply::Nil, RedisReply::Bytes), left])
    }

    fn note_counts(&mut self) {
        let counts = SubscriptionKind::ALL.map(|interest| self.count(interest));
        if counts == [0; 3] {
            self.subscriber = None;
        }
        self.client.lock_details().subscriptions = counts;
    }

    fn follows_groups(&self) -> bool {
        self.port.is_for_cluster_clients && 0 < self.count(SubscriptionKind::ShardChannel)
    }

    /// Returns whether the slots have been divided anew since the last call.
    fn note_groups(&mut self) -> bool {
        self.groups_version = self.port.node.groups_version();
        std::mem::replace(&mut self.regroupings, self.port.node.regroupings()) != self.regroupings
    }

    /// Ends the subscriptions to shard channels that have another master, after a regrouping or before this node leaves.
    /// As with Redis, the client then subscribes there, instead of hearing each message twice or losing its connection.
    /// Returns whether any has ended.
    pub(super) fn end_moved_subscriptions(&mut self, replies: &mut ReplyBuffer, protocol: RespVersion) -> bool {
        if !self.follows_groups() || self.groups_version == self.port.node.groups_version() {
            return false;
        }
        if !self.note_groups() && !self.port.node.is_departing() {
            return false;
        }
        let Some(subscriber) = &mut self.subscriber else { return false };
        let mut moved = subscriber.subscribed_names(SubscriptionKind::ShardChannel);
        moved.retain(|name| self.port.node.role_for_slot(Slot::for_key_bytes(name)) != GroupRole::Master);
        for name in &moved {
            subscriber.unsubscribe(SubscriptionKind::ShardChannel, name);
            let left = count_reply(subscriber.subscription_count(SubscriptionKind::ShardChannel));
            replies.put_push(&[static_bulk("sunsubscribe"), RedisReply::Bytes(name.clone()), left], protocol);
        }
        self.note_counts();
        !moved.is_empty()
    }

    /// Appends a batch of queued messages and returns their count. Earlier output must have been sent.
    pub(super) fn write_messages(&mut self, replies: &mut ReplyBuffer, protocol: RespVersion) -> usize {
        let Some(subscriber) = &mut self.subscriber else { return 0 };
        let rights = self.node.caller_rights_if_restricted();
        let Ok(rights) = rights.and_then(|it| subscriber.reauthorize(it.as_ref()).map(|()| it)) else {
            self.client.abort();
            return 0;
        };
        let taken = subscriber.take_messages(SMALL_BYTES);
        for Delivery { message, pattern } in taken {
            let PubSubMessage { to, channel, payload, .. } = &**message;
            if rights.as_ref().is_some_and(|rights| !rights.may_receive(channel, payload)) {
                continue;
            }
            let [channel, payload] = [channel, payload].map(|it| RedisReply::Bytes(it.clone()));
            match (pattern, to) {
                (Some(pattern), _) => {
                    let pattern = RedisReply::Bytes(pattern.clone());
                    replies.put_push(&[static_bulk("pmessage"), pattern, channel, payload], protocol);
                }
                (None, SubscriptionKind::ShardChannel) => {
                    replies.put_push(&[static_bulk("smessage"), channel, payload], protocol);
                }
                (None, SubscriptionKind::Channel | SubscriptionKind::Pattern) => {
                    replies.put_push(&[static_bulk("message"), channel, payload], protocol);
                }
            }
        }
        taken.len()
    }

    /// Waits until there is a message or it is time to check the user's rights; for ever if there are no subscriptions.
    pub(super) async fn messages_ready(&self) {
        let Some(subscriber) = &self.subscriber else { return std::future::pending().await };
        let has_user = self.client.lock_details().user.is_some();
        tokio::select! {
            biased;
            () = subscriber.messages_ready() => {}
            () = sleep(RIGHTS_CHECK_INTERVAL), if has_user => {}
            () = async { self.port.node.wait_for_newer_groups(self.groups_version).await }, if self.follows_groups() => {}
        }
    }
}

fn static_bulk(arg: &'static str) -> RedisReply {
    RedisReply::Bytes(Bytes::from_static(arg.as_bytes()))
}
