//! The messages of scripts and transactions, which follow their shard's log (decision 27).
//!
//! ```text
//!   entry --> apply numbers its messages --+--> at its proposer: the node's outbox --> the subscribers of all nodes
//!                                          '--> at every replica: kept for a while, in case it becomes the leader
//! ```
//!
//! # Invariants
//!
//! 1. All replicas number a shard's messages alike, from 1 and without a gap, since the count is part of the state.
//! 2. A new leader announces the last number before it sends a later one. So a node that has missed a message finds out.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use steadfast_codec::types::{LogTime, ShardId};
use steadfast_codec::{layout, limits};
use steadfast_state::entry::call::ScriptPublishedMessage;
use steadfast_state::entry::reply::{LogCommandReply, WriteResult};
use steadfast_state::entry::tag::{TaggedCommand, TaggedResult, WriteId};
use steadfast_state::machine::ShardStateMachine;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

/// How long a replica keeps a message: well beyond an election.
const KEPT_TIME: Duration = Duration::from_secs(10);
const KEPT_BYTES_MAX: usize = 256 << 10;

/// A message's place among those of its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessagePlace {
    pub shard: ShardId,
    pub number: u64,
    /// Whether an earlier leader may have sent it. Without a message, `false` says that there was one at that time.
    pub is_resent: bool,
}

layout!(struct MessagePlace { shard, number, is_resent });

#[derive(Clone, Debug)]
pub struct LoggedMessage {
    pub place: MessagePlace,
    /// `None` only announces that the shard has come so far.
    pub message: Option<ScriptPublishedMessage>,
    pub applied_at: Instant,
}

#[derive(Debug)]
pub enum OutboxItem {
    Message(LoggedMessage),
    /// To be answered once the nodes that respond have the messages before it.
    Receipt(oneshot::Sender<()>),
}

/// What a node's replicas have to publish. Writers wait for their receipts, which bounds it. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct MessageOutbox(Arc<(Mutex<VecDeque<OutboxItem>>, Notify)>);

impl MessageOutbox {
    fn push(&self, item: OutboxItem) {
        self.0.0.lock().push_back(item);
        self.0.1.notify_one();
    }

    pub fn next(&self) -> BoxFuture<'_, OutboxItem> {
        Box::pin(async move {
            loop {
                let first = self.0.0.lock().pop_front();
                match first {
                    Some(item) => return item,
                    None => self.0.1.notified().await,
                }
            }
        })
    }

    /// If a write has published, waits until its messages have arrived, so that its client's next ones cannot overtake them.
    pub(crate) async fn wait_for_messages_of(&self, result: &WriteResult, deadline: Instant) {
        if result.has_published() {
            let (receipt, received) = oneshot::channel();
            self.push(OutboxItem::Receipt(receipt));
            // The write is applied, and is answered in any case.
            drop(timeout_at(deadline, received).await);
        }
    }
}

/// One replica's recent messages.
#[derive(Debug, Default)]
pub(crate) struct ShardMessages {
    outbox: MessageOutbox,
    kept: VecDeque<(LogTime, LoggedMessage)>,
    kept_bytes: usize,
    /// The last message that is no longer kept.
    forgotten: Option<(LogTime, MessagePlace)>,
    /// The messages of this leader's proposals whose entries had no room for them.
    oversized: Vec<(WriteId, Instant, Vec<ScriptPublishedMessage>)>,
}

fn bytes_of(logged: &LoggedMessage) -> usize {
    size_of::<LoggedMessage>() + logged.message.as_ref().map_or(0, ScriptPublishedMessage::encoded_size)
}

impl ShardMessages {
    pub(super) fn new(outbox: MessageOutbox) -> Self {
        Self { outbox, ..Self::default() }
    }

    pub(super) fn expect_oversized(&mut self, id: WriteId, messages: Vec<ScriptPublishedMessage>) {
        self.oversized.push((id, Instant::now(), messages));
    }

    /// Takes the messages of an entry that has just been applied to `state`.
    pub(super) fn record(
        &mut self,
        shard: ShardId,
        (tags, replies): (&[TaggedCommand], &[LogCommandReply]),
        state: &ShardStateMachine,
        is_proposer: bool,
    ) {
        let mut number = state.message_count() - tags.iter().map(|it| it.message_count(replies)).sum::<u64>();
        for tagged in tags {
            let TaggedResult::Publishing { messages, .. } = &tagged.result else { continue };
            let oversized = self.oversized.extract_if(.., |(id, ..)| *id == tagged.tag.id).last();
            let (first, count) = (number + 1, tagged.message_count(replies));
            number += count;
            let messages = oversized.as_ref().map_or(messages, |(.., all)| all).iter();
            let known = messages.cloned().map(Some).chain(std::iter::repeat(None));
            for (number, message) in (first..=number).zip(known) {
                let place = MessagePlace { shard, number, is_resent: false };
                let logged = LoggedMessage { place, message, applied_at: Instant::now() };
                self.keep(state.now(), &logged);
                if is_proposer {
                    self.outbox.push(OutboxItem::Message(logged));
                }
            }
        }
    }

    fn keep(&mut self, stamp: LogTime, logged: &LoggedMessage) {
        // A copy, since a slice would pin its whole entry.
        let copy = |it: &ScriptPublishedMessage| {
            let [channel, payload] = [&it.channel, &it.payload].map(|it| Bytes::copy_from_slice(it));
            ScriptPublishedMessage { channel, payload, ..*it }
        };
        let message = logged.message.as_ref().filter(|_| bytes_of(logged) <= KEPT_BYTES_MAX).map(copy);
        let place = MessagePlace { is_resent: message.is_some(), ..logged.place };
        let kept = LoggedMessage { place, message, ..*logged };
        self.kept_bytes += bytes_of(&kept);
        self.kept.push_back((stamp, kept));
        while KEPT_BYTES_MAX < self.kept_bytes {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some((stamp, oldest)) = self.kept.pop_front() {
            self.kept_bytes -= bytes_of(&oldest);
            self.forgotten = Some((stamp, oldest.place));
        }
    }

    /// Sends again what the leader before this one may not have sent. Call it once all of its entries are applied.
    pub(super) fn take_over(&mut self, shard: ShardId, state: &ShardStateMachine, now: LogTime) {
        // By log time, since a replica that has just started has applied old entries just now.
        let age = |stamp: &LogTime| Duration::from_millis(now.0.saturating_sub(stamp.0));
        while self.kept.front().is_some_and(|(stamp, _)| KEPT_TIME <= age(stamp)) {
            self.forget_oldest();
        }
        if let Some((stamp, place)) = self.forgotten
            && let Some(applied_at) = Instant::now().checked_sub(age(&stamp))
        {
            let place = MessagePlace { is_resent: false, ..place };
            self.outbox.push(OutboxItem::Message(LoggedMessage { place, message: None, applied_at }));
        }
        self.kept.iter().for_each(|(_, logged)| self.outbox.push(OutboxItem::Message(logged.clone())));
        if 0 < state.message_count() {
            let place = MessagePlace { shard, number: state.message_count(), is_resent: true };
            self.outbox.push(OutboxItem::Message(LoggedMessage { place, message: None, applied_at: Instant::now() }));
        }
    }

    pub(super) fn expire(&mut self) {
        while self.kept.front().is_some_and(|(_, it)| KEPT_TIME < it.applied_at.elapsed()) {
            self.forget_oldest();
        }
        if self.kept.is_empty() {
            self.kept = VecDeque::new();
        }
        self.oversized.retain(|(_, since, _)| since.elapsed() < limits::TIMEOUT_MAX);
    }
}
