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
use steadfast_state::commands::{Failure, FailureKind};
use steadfast_state::entry::call::Output;
use tokio::io::AsyncWrite;
use tokio::time::sleep;

use super::capacity::SMALL_BYTES;
use super::clients::{Client, Disconnected};
use super::connection::Wire;
use super::port::Port;
use super::reply::{Answers, Protocol, count};

/// How often the rights of a subscriber without messages are checked.
const RIGHTS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The commands that change subscriptions: name, kind of argument, and whether they subscribe.
const CHANGES: [(&str, Interest, bool); 6] = [
    ("subscribe", Interest::Channel, true),
    ("psubscribe", Interest::Pattern, true),
    ("ssubscribe", Interest::ShardChannel, true),
    ("unsubscribe", Interest::Channel, false),
    ("punsubscribe", Interest::Pattern, false),
    ("sunsubscribe", Interest::ShardChannel, false),
];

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
    name: &'static str,
    interest: Interest,
    adds: bool,
}

impl Change {
    /// Parses a subscription command, if it is one and names what to subscribe to.
    pub(super) fn asked(words: &[Bytes]) -> Option<Self> {
        let mut changes = CHANGES.into_iter();
        let (name, interest, adds) =
            changes.find(|(name, ..)| words[0].eq_ignore_ascii_case(name.as_bytes()))?;
        (!adds || 1 < words.len()).then_some(Self { name, interest, adds })
    }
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

/// Answers `PUBLISH` and `SPUBLISH`.
pub(super) async fn publish(
    port: &Port,
    name: &[u8],
    channel: &[u8],
    payload: &[u8],
) -> Result<Output, Failure> {
    let to = if name.eq_ignore_ascii_case(b"SPUBLISH") {
        Interest::ShardChannel
    } else {
        Interest::Channel
    };
    let published = port.node.publish(to, channel, payload).await;
    published.map(count).map_err(|error| Failure::from(error.to_string()))
}

/// Answers `PUBSUB`, as if only the channels of the caller were there.
pub(super) async fn survey(node: &Node, what: &[u8], words: &[Bytes]) -> Result<Output, Failure> {
    let rights = node.rights()?;
    let is_own = |name: &Bytes| rights.as_ref().is_none_or(|it| it.may_receive(name, b""));
    let (interest, asks_counts) = match (what.to_ascii_uppercase().as_slice(), words) {
        (b"NUMPAT", []) => {
            return Ok(count(
                node.listened(Interest::Pattern, b"*").await.into_iter().filter(is_own).count(),
            ));
        }
        (b"CHANNELS", [] | [_]) => (Interest::Channel, false),
        (b"SHARDCHANNELS", [] | [_]) => (Interest::ShardChannel, false),
        (b"NUMSUB", _) => (Interest::Channel, true),
        (b"SHARDNUMSUB", _) => (Interest::ShardChannel, true),
        (b"NUMPAT", _) => {
            return Err(Failure::new(
                FailureKind::WrongArity,
                "wrong number of arguments for 'pubsub|numpat' command",
            ));
        }
        (b"CHANNELS" | b"SHARDCHANNELS", _) => {
            let what = what.escape_ascii();
            let why = Failure::new(
                FailureKind::UnknownSubcommand,
                format!("unknown subcommand or wrong number of arguments for '{what}'"),
            );
            return Err(why);
        }
        _ => {
            let what = what.escape_ascii();
            return Err(Failure::new(
                FailureKind::UnknownSubcommand,
                format!("unknown subcommand '{what}'"),
            ));
        }
    };
    if !asks_counts {
        let pattern = words.first().map_or(&b"*"[..], |pattern| pattern);
        let names = node.listened(interest, pattern).await;
        return Ok(Output::List(names.into_iter().filter(is_own).map(Output::Bytes).collect()));
    }
    let counts = node.listeners(interest, words).await;
    let named = words.iter().zip(counts).map(|(name, listeners)| {
        [Output::Bytes(name.clone()), count(if is_own(name) { listeners } else { 0 })]
    });
    Ok(Output::List(named.flatten().collect()))
}
