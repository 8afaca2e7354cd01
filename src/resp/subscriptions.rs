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
use steadfast_raft::service::Node;
use steadfast_raft::service::pubsub::{Delivery, Interest, Message, Subscriber};
use steadfast_state::entry::call::Output;
use tokio::io::AsyncWrite;
use tokio::time::sleep;

use super::clients::{Client, Disconnected};
use super::port::Port;
use super::reply::{Answers, Protocol, count};
use super::wire::Wire;
use crate::listener::SMALL_BYTES;

/// How often the rights of a subscriber without messages are checked.
const RIGHTS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a connection has subscribed to.
#[derive(Debug)]
pub(super) struct Subscriptions {
    port: Arc<Port>,
    client: Arc<Client>,
    /// Acts for the client: each message is checked against its current rights.
    pub(super) node: Node,
    /// Present while there are subscriptions.
    subscriber: Option<Subscriber>,
}

/// A command that changes them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    /// As its replies have it, in lower case.
    pub(super) name: &'static str,
    pub(super) interest: Interest,
    pub(super) adds: bool,
}

impl Subscriptions {
    pub(super) fn none(port: &Arc<Port>, client: &Arc<Client>) -> Self {
        Self {
            port: Arc::clone(port),
            client: Arc::clone(client),
            node: port.node.clone(),
            subscriber: None,
        }
    }

    /// Returns how many there are of a kind.
    fn count(&self, interest: Interest) -> usize {
        self.subscriber.as_ref().map_or(0, |subscriber| subscriber.count(interest))
    }

    /// Whether there are any.
    pub(super) fn are_there(&self) -> bool {
        self.subscriber.is_some()
    }

    /// Returns the count reported to the client; shard channels are counted separately.
    fn told_count(&self, interest: Interest) -> usize {
        match interest {
            Interest::Channel | Interest::Pattern => {
                self.count(Interest::Channel) + self.count(Interest::Pattern)
            }
            Interest::ShardChannel => self.count(interest),
        }
    }

    /// Changes them, and answers for each name.
    pub(super) async fn change(
        &mut self,
        change: Change,
        names: &[Bytes],
        protocol: Protocol,
        wire: &mut Wire<impl AsyncWrite + Unpin>,
    ) -> Result<(), Disconnected> {
        let Change { name, interest, adds } = change;
        // Messages published earlier precede the reply.
        let mut before = self.subscriber.as_ref().map_or(0, Subscriber::waiting);
        while 0 < before {
            let written = self.write_replies(&mut wire.answers, protocol);
            wire.send(0).await?;
            // A dropped subscriber has nothing left.
            before = if written == 0 { 0 } else { before.saturating_sub(written) };
        }
        let mut names = names.to_vec();
        if adds {
            let subscriber = self.subscriber.get_or_insert_with(|| {
                let client = Arc::clone(&self.client);
                self.port.node.subscriber(move || client.cut())
            });
            if let Err(why) = subscriber.check(interest, names.iter().map(|name| &name[..])) {
                wire.answers.put(&Output::Failed(why.to_string().into()), protocol);
                names.clear();
            }
        } else if names.is_empty() {
            names = self.subscriber.as_ref().map_or_else(Vec::new, |it| it.names(interest));
            if names.is_empty() {
                let left = count(self.told_count(interest));
                wire.answers.push(&[word(name), Output::Nil, left], protocol);
            }
        }
        for asked in names {
            match &mut self.subscriber {
                Some(subscriber) if adds => subscriber.subscribe(interest, &asked),
                Some(subscriber) => subscriber.unsubscribe(interest, &asked),
                None => {}
            }
            let left = count(self.told_count(interest));
            wire.answers.push(&[word(name), Output::Bytes(asked), left], protocol);
            if SMALL_BYTES < wire.answers.len() {
                wire.send(0).await?;
            }
        }
        let counts = Interest::ALL.map(|interest| self.count(interest));
        if counts == [0; 3] {
            self.subscriber = None;
        }
        let mut named = self.client.named();
        (named.command, named.subscriptions) = (name, counts);
        Ok(())
    }

    /// Appends a batch of queued messages and returns their count. Earlier output must have been sent.
    pub(super) fn write_replies(&mut self, answers: &mut Answers, protocol: Protocol) -> usize {
        let Some(subscriber) = &mut self.subscriber else { return 0 };
        let rights = self.node.rights();
        let Ok(rights) = rights.and_then(|it| subscriber.permit(it.as_ref()).map(|()| it)) else {
            self.client.cut();
            return 0;
        };
        let taken = subscriber.take(SMALL_BYTES);
        for Delivery { message, pattern } in taken {
            let Message { to, channel, payload, .. } = &**message;
            if rights.as_ref().is_some_and(|rights| !rights.may_receive(channel, payload)) {
                continue;
            }
            let [channel, payload] = [channel, payload].map(|it| Output::Bytes(it.clone()));
            match (pattern, to) {
                (Some(pattern), _) => {
                    let pattern = Output::Bytes(pattern.clone());
                    answers.push(&[word("pmessage"), pattern, channel, payload], protocol);
                }
                (None, Interest::ShardChannel) => {
                    answers.push(&[word("smessage"), channel, payload], protocol);
                }
                (None, Interest::Channel | Interest::Pattern) => {
                    answers.push(&[word("message"), channel, payload], protocol);
                }
            }
        }
        taken.len()
    }

    /// Waits until there is a message or it is time to check the user's rights; for ever if there are no subscriptions.
    pub(super) async fn messages_ready(&self) {
        let Some(subscriber) = &self.subscriber else { return std::future::pending().await };
        let has_user = self.client.named().user.is_some();
        tokio::select! {
            biased;
            () = subscriber.messages_ready() => {}
            () = sleep(RIGHTS_CHECK_INTERVAL), if has_user => {}
        }
    }
}

fn word(word: &'static str) -> Output {
    Output::Bytes(Bytes::from_static(word.as_bytes()))
}
