//! Messages on their way to other nodes.
//!
//! Each node gets a frame at a time, with all that was published meanwhile:
//!
//! ```text
//!   frame     3 | boot u64 | first number u64 | option age of the last lost message u32 | item ...
//!             1 | message ...                                  until all nodes number their messages
//!   item      age u32 | option (shard u32 | number u64 | is resent u8) | has a message u8 | message
//!   message   to u8 | channel u16 + bytes | payload u32 + bytes
//!   answer    subscribers u32 ...
//! ```
//!
//! So they take little of a connection that has entries and heartbeats to bring, and keep their order. A message stays
//! queued until its frame is answered. The numbers let the peer pass over those that it has had. If a queue grows too
//! long or too old, it is emptied, and the next frame says so.
//!
//! Ages are in milliseconds, and tell which subscribers were there for a message. A frame's delay makes it seem younger,
//! so a subscriber may get a message from just before its time, but is never passed over.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use steadfast_codec::types::{BootNumber, NodeId};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, U16PrefixedBytesCodec, limits};
use steadfast_io::transport::call::{RawBody, Repeated};
use steadfast_io::transport::frame::PeerRequestRefusal;
use steadfast_io::transport::peer::PeerHandle;
use steadfast_raft::replica::messages::MessagePlace;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::pieces::{self, PubSubFrameAssembler};
use super::registry::NumberedSubscription;
use super::undelivered::UndeliveredMark;
use super::{PubSubBroker, PubSubMessage, PublishError, SubscriptionKind};

const UNNUMBERED: u8 = 1;
const NUMBERED: u8 = 3;
/// How long a message waits for a peer that does not answer.
const RESEND_TIME_MAX: Duration = Duration::from_secs(60);
const RESEND_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes past which a frame of published messages for a peer takes no further message.
const FRAME_BYTES: usize = 256 << 10;
/// How long publishers wait for a peer that takes nothing. After that, its queue is emptied.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long publishers wait for a peer to confirm a message. While an answer is this late, they do not wait for that peer.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

/// How many subscribers a message has reached at this node, and the counts with which other nodes will confirm it.
#[derive(Debug)]
pub struct PendingPublishReply {
    local: usize,
    remote: Vec<oneshot::Receiver<u32>>,
    counts_peers: bool,
    is_peer_behind: bool,
    /// `None` until all nodes number their messages.
    mark: Option<Arc<UndeliveredMark>>,
    /// Whether this node may be gone before it can send the message again.
    pub(super) is_leaving: bool,
    deadline: Instant,
}

impl PendingPublishReply {
    pub(super) fn new(local: usize, counts_peers: bool, mark: Option<Arc<UndeliveredMark>>) -> Self {
        let deadline = Instant::now() + COUNT_TIMEOUT;
        Self { local, remote: Vec::new(), counts_peers, is_peer_behind: false, mark, is_leaving: false, deadline }
    }

    /// Has the reply fail, since no peer takes this node's messages any more.
    pub(super) fn of_removed_node(self) -> Self {
        Self { is_peer_behind: true, is_leaving: true, ..self }
    }

    /// Waits for the other nodes, and returns the number of subscribers, without those of nodes that are late or lost.
    pub fn total(mut self) -> BoxFuture<'static, Result<usize, PublishError>> {
        Box::pin(async move {
            let mut remote = 0;
            for count in self.remote {
                match timeout_at(self.deadline, count).await {
                    Ok(Ok(count)) => remote += count as usize,
                    Ok(Err(_)) | Err(_) => self.is_peer_behind = true,
                }
            }
            if let Some(mark) = self.mark.filter(|_| self.is_peer_behind) {
                if self.is_leaving {
                    return Err(PublishError::Leaving);
                }
                mark.set().await;
            }
            Ok(self.local + if self.counts_peers { remote } else { 0 })
        })
    }
}

/// Carries the messages that are published at this node to its peers, a frame at a time.
#[derive(Debug, Default)]
pub(super) struct PubSubRelay {
    queues: Mutex<BTreeMap<NodeId, RelayQueue>>,
    /// When this node last published a message.
    published_at: Mutex<Option<Instant>>,
    /// Notified when there is something to send.
    filled: Notify,
    /// Notified when a queue has space again.
    sent: Notify,
    incoming: PubSubFrameAssembler,
    /// For each peer, its start and the number of the next message that is new.
    expected: Mutex<BTreeMap<NodeId, (BootNumber, u64)>>,
}

/// The published messages that one peer has yet to confirm.
#[derive(Debug, Default)]
struct RelayQueue {
    messages: VecDeque<QueuedMessage>,
    /// The number of the first of `messages`, or of the next one.
    first_number: u64,
    bytes: usize,
    unanswered: Option<SentFrame>,
    /// When the last message was published that the peer will not get, until it has been told.
    lost_at: Option<Instant>,
    /// Whether publishers do not wait for this peer, because it is away or has taken nothing for too long.
    is_stuck: bool,
    /// Whether the peer was connected when the last message was queued.
    is_connected: bool,
}

#[derive(Debug)]
struct QueuedMessage {
    /// `None` only announces a place.
    message: Option<Arc<PubSubMessage>>,
    place: Option<MessagePlace>,
    published_at: Instant,
    /// The publishers that wait for the peer's count of subscribers.
    waiting: Vec<oneshot::Sender<u32>>,
}

impl QueuedMessage {
    fn bytes(&self) -> usize {
        self.message.as_ref().map_or(size_of::<Self>(), |it| it.accounted_bytes())
    }
}

#[derive(Debug)]
struct SentFrame {
    sent_at: Instant,
    numbers: Range<u64>,
    lost_at: Option<Instant>,
    is_numbered: bool,
}

impl RelayQueue {
    fn is_full(&self) -> bool {
        limits::RELAYED_BYTES_MAX <= self.bytes
    }

    fn pop(&mut self) -> Option<QueuedMessage> {
        let first = self.messages.pop_front()?;
        self.bytes -= first.bytes();
        self.first_number += 1;
        Some(first)
    }

    fn discard_all(&mut self, node: NodeId) {
        if self.lost_at.is_none() {
            tracing::warn!(%node, "the peer takes no published messages, so it will disconnect its subscribers");
        }
        while let Some(lost) = self.pop() {
            // A node that has missed a shard's message learns so from the next one, or from the next leader.
            self.lost_at = self.lost_at.max(lost.message.map(|_| lost.published_at));
        }
    }

    /// `boot` is `None` until all nodes number their messages.
    fn next_frame(&mut self, boot: Option<BootNumber>) -> Option<Bytes> {
        let lost_at = self.lost_at.filter(|_| boot.is_some());
        if self.unanswered.is_some() || self.messages.is_empty() && lost_at.is_none() {
            return None;
        }
        let (mut body, sent_at) = (BytesMut::new(), Instant::now());
        let age_ms = |since: Instant| u32::try_from((sent_at - since).as_millis()).unwrap_or(u32::MAX);
        match boot {
            Some(boot) => ((NUMBERED, boot), (self.first_number, lost_at.map(age_ms))).put(&mut body),
            None => UNNUMBERED.put(&mut body),
        }
        let mut numbers = self.first_number..self.first_number;
        for queued in &self.messages {
            if FRAME_BYTES <= body.len() {
                break;
            }
            if boot.is_some() {
                (age_ms(queued.published_at), queued.place, queued.message.is_some()).put(&mut body);
            }
            queued.message.iter().for_each(|message| encode_message(&mut body, message));
            numbers.end += 1;
        }
        self.unanswered = Some(SentFrame { sent_at, numbers, lost_at: self.lost_at, is_numbered: boot.is_some() });
        Some(body.freeze())
    }

    fn confirm(&mut self, frame: SentFrame, counts: Vec<u32>) {
        self.lost_at.take_if(|at| Some(*at) == frame.lost_at);
        self.is_stuck = false;
        let mut counts = counts.into_iter();
        for number in frame.numbers {
            let count = counts.next();
            // The queue may have been emptied meanwhile.
            if number == self.first_number
                && let Some((confirmed, count)) = self.pop().zip(count)
            {
                // A publisher may have stopped waiting.
                confirmed.waiting.into_iter().for_each(|publisher| publisher.send(count).unwrap_or(()));
            }
        }
    }
}

impl PubSubRelay {
    fn is_full(&self) -> bool {
        self.queues.lock().values().any(|queue| queue.is_full() && !queue.is_stuck)
    }

    /// Waits until each peer's queue has space for a message, or a peer has taken nothing for too long.
    pub(super) async fn wait_for_capacity(&self) {
        if !self.is_full() {
            return;
        }
        let deadline = Instant::now() + STALL_TIMEOUT;
        loop {
            let sent = self.sent.notified();
            if !self.is_full() {
                return;
            }
            if timeout_at(deadline, sent).await.is_err() {
                self.queues.lock().values_mut().for_each(|queue| queue.is_stuck |= queue.is_full());
                return;
            }
        }
    }

    pub(super) fn push(
        &self,
        message: Option<&Arc<PubSubMessage>>,
        place: Option<MessagePlace>,
        published_at: Instant,
        peers: &[PeerHandle],
    ) {
        let mut queues = self.queues.lock();
        for peer in peers {
            let queue = self.queue_of(&mut queues, peer);
            queue.is_connected = peer.is_connected();
            queue.is_stuck |= !queue.is_connected;
            if queue.is_stuck && queue.is_full() {
                queue.discard_all(peer.node_id());
            }
            let queued = QueuedMessage { message: message.cloned(), place, published_at, waiting: Vec::new() };
            queue.bytes += queued.bytes();
            queue.messages.push_back(queued);
        }
        if message.is_some() {
            self.note_published(published_at);
        }
        drop(queues);
        self.filled.notify_one();
    }

    pub(super) fn note_published(&self, at: Instant) {
        let mut last = self.published_at.lock();
        *last = last.max(Some(at));
    }

    /// A peer that is new to this node has missed all messages so far, although it may have had subscribers.
    fn queue_of<'a>(&self, queues: &'a mut BTreeMap<NodeId, RelayQueue>, peer: &PeerHandle) -> &'a mut RelayQueue {
        let new = || RelayQueue { lost_at: *self.published_at.lock(), ..RelayQueue::default() };
        queues.entry(peer.node_id()).or_insert_with(new)
    }

    /// Has `reply` wait for the last message of each peer that responds.
    pub(super) fn await_arrival(&self, mut reply: PendingPublishReply) -> PendingPublishReply {
        for queue in self.queues.lock().values_mut() {
            let is_late = queue.unanswered.as_ref().is_some_and(|it| COUNT_TIMEOUT <= it.sent_at.elapsed());
            match queue.messages.back_mut() {
                Some(last) if queue.is_connected && !is_late => {
                    let (sender, receiver) = oneshot::channel();
                    last.waiting.push(sender);
                    reply.remote.push(receiver);
                }
                last => reply.is_peer_behind |= last.is_some() || queue.lost_at.is_some(),
            }
        }
        reply
    }

    /// Whether each peer has the messages up to this time, or knows that it has lost them.
    pub(super) fn has_delivered_all_as_of(&self, time: Instant) -> bool {
        let is_done = |it: &RelayQueue| it.lost_at.is_none() && it.messages.iter().all(|it| time < it.published_at);
        self.queues.lock().values().all(is_done)
    }

    /// Has the peers drop the subscribers that they had at `lost_at`, and new peers those that have missed a message.
    pub(super) fn report_loss(&self, lost_at: Option<Instant>, peers: &[PeerHandle]) {
        let mut queues = self.queues.lock();
        for peer in peers {
            let queue = self.queue_of(&mut queues, peer);
            queue.lost_at = queue.lost_at.max(lost_at);
        }
        self.filled.notify_one();
    }

    /// Returns the next frame for each peer that has no unanswered frame.
    fn next_frames(&self, boot: Option<BootNumber>) -> Vec<(NodeId, Bytes)> {
        self.queues.lock().iter_mut().filter_map(|(node, queue)| Some((*node, queue.next_frame(boot)?))).collect()
    }

    /// Records a peer's answer to a frame, or that none has come.
    fn record_answer(&self, node: NodeId, answer: Option<Repeated<u32>>, is_member: bool) {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(&node).expect("only this removes a queue");
        let frame = queue.unanswered.take().expect("it was sent");
        if let Some(Repeated(counts)) = answer {
            queue.confirm(frame, counts);
        } else if !is_member {
            // The queue stays, so that its numbers never begin again.
            while queue.pop().is_some() {}
            queue.lost_at = None;
        } else if !frame.is_numbered
            || queue
                .messages
                .iter()
                .find(|it| it.message.is_some())
                .is_some_and(|it| RESEND_TIME_MAX < it.published_at.elapsed())
        {
            queue.discard_all(node);
        }
        drop(queues);
        self.sent.notify_waiters();
    }
}

/// Sends the messages that are published at this node to the other nodes, until the node stops.
pub(super) async fn run_relay(channels: &PubSubBroker) {
    let relay = &channels.relay;
    let mut under_way = FuturesUnordered::new();
    loop {
        let boot = channels.numbers_messages().then(|| channels.ctx.directory.current_boot());
        for (node, body) in relay.next_frames(boot) {
            under_way.push(async move {
                let answer = pieces::send_frame(channels.ctx.transport(), node, body).await;
                if answer.is_none() {
                    sleep(RESEND_INTERVAL).await;
                }
                (node, answer)
            });
        }
        tokio::select! {
            biased;
            Some((node, answer)) = under_way.next() => {
                relay.record_answer(node, answer, channels.ctx.transport().peer(node).is_some());
            }
            () = relay.filled.notified() => {}
        }
    }
}

impl PubSubBroker {
    /// Delivers the messages of a peer's frame, and returns the number of subscribers that each has reached.
    pub(crate) fn handle_publish(&self, from: NodeId, body: RawBody) -> Result<Repeated<u32>, PeerRequestRefusal> {
        let Some(mut body) = self.relay.incoming.receive(from, body.0)? else { return Ok(Repeated(Vec::new())) };
        let mut counts = Vec::new();
        if body.first() == Some(&UNNUMBERED) {
            body.skip(1)?;
            while !body.is_empty() {
                let (to, channel, payload) = decode_message(&mut body)?;
                counts.push(self.deliver_locally(to, &channel, &payload));
            }
        } else {
            body.expect_version(NUMBERED, "published messages")?;
            self.deliver_numbered(from, body, &mut counts)?;
        }
        Ok(Repeated(counts.into_iter().map(|count| u32::try_from(count).unwrap_or(u32::MAX)).collect()))
    }

    fn deliver_numbered(&self, from: NodeId, mut body: Bytes, counts: &mut Vec<usize>) -> Result<(), DecodeError> {
        let ((boot, mut number), lost_age_ms): ((BootNumber, u64), Option<u32>) = body.read()?;
        let now = Instant::now();
        // `None`: that was before this machine started.
        let time_of = |age_ms: u32| now.checked_sub(Duration::from_millis(age_ms.into()));
        if let Some(lost_at) = lost_age_ms.and_then(time_of) {
            self.registry.drop_subscribers_as_of(lost_at, |_| true);
        }
        // Held throughout: a frame of a broken connection can arrive beside its repeat.
        let mut expected = self.relay.expected.lock();
        let expected = expected.entry(from).or_insert((boot, number));
        while !body.is_empty() {
            let (age_ms, place, has_message): (_, Option<MessagePlace>, bool) = body.read()?;
            let (published_at, message) =
                (time_of(age_ms), has_message.then(|| decode_message(&mut body)).transpose()?);
            let message = message.as_ref().map(|(to, channel, payload)| (*to, &channel[..], &payload[..]));
            let is_new = *expected <= (boot, number);
            number = number.saturating_add(1);
            *expected = (*expected).max((boot, number));
            let was_there = |it: &NumberedSubscription| is_new && Some(it.backlog.created_at) <= published_at;
            counts.push(match (place, message) {
                (None, Some((to, channel, payload))) => self.deliver_to_some(to, channel, payload, was_there),
                (Some(place), _) => {
                    self.deliver_logged(place, message, published_at);
                    0
                }
                (None, None) => return Err(DecodeError::invalid("an item without a message or a place")),
            });
        }
        Ok(())
    }
}

fn encode_message(body: &mut BytesMut, message: &PubSubMessage) {
    (message.to as u8).put(body);
    body.put_bytes16(&message.channel);
    body.put_bytes32(&message.payload);
}

fn decode_message(body: &mut Bytes) -> Result<(SubscriptionKind, Bytes, Bytes), DecodeError> {
    let to = match body.read::<u8>()? {
        0 => SubscriptionKind::Channel,
        2 => SubscriptionKind::ShardChannel,
        other => return Err(DecodeError::Invalid(format!("a message to what is {other}"))),
    };
    Ok((to, U16PrefixedBytesCodec.get(body)?, body.read()?))
}
