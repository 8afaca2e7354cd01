//! Messages on their way to other nodes.
//!
//! Each node gets a frame at a time, with all that was published meanwhile:
//!
//! ```text
//!   frame    1 | (to u8, channel u16 + bytes, payload u32 + bytes) ...
//!   answer   subscribers u32 ...
//! ```
//!
//! So they take little of a connection that has entries and heartbeats to bring, and keep their order. A frame that is
//! not answered may have arrived or not, and is not sent again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use steadfast_codec::types::NodeId;
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, U16PrefixedBytesCodec, limits};
use steadfast_io::transport::call::{RawBody, Repeated};
use steadfast_io::transport::frame::PeerRequestRefusal;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use super::pieces::{self, PubSubFrameAssembler};
use super::{PubSubBroker, PubSubMessage, SubscriptionKind};

const VERSION: u8 = 1;
/// Bytes past which a frame of published messages for a peer takes no further message.
const FRAME_BYTES: usize = 256 << 10;
/// How long publishers wait for a peer that takes nothing. After that, the peer loses messages.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long publishers wait for a peer's count of subscribers. While an answer is this late, they skip that peer's
/// count.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

/// Passes a peer's count of a message's subscribers to the publisher, if the publisher wants the count.
type CountSender = Option<oneshot::Sender<u32>>;

/// How many subscribers a message has reached at this node, and the counts that other nodes still owe.
#[derive(Debug)]
pub struct PendingPublishReply {
    pub(super) local: usize,
    remote: Vec<oneshot::Receiver<u32>>,
    deadline: Instant,
}

impl PendingPublishReply {
    pub(super) fn new(local: usize) -> Self {
        Self { local, remote: Vec::new(), deadline: Instant::now() + COUNT_TIMEOUT }
    }

    /// Returns the number of subscribers at all nodes, without the nodes that are late or lost.
    pub fn total(self) -> BoxFuture<'static, usize> {
        Box::pin(async move {
            let mut total = self.local;
            for count in self.remote {
                if let Ok(Ok(count)) = timeout_at(self.deadline, count).await {
                    total += count as usize;
                }
            }
            total
        })
    }
}

/// Carries the messages that are published at this node to its peers, a frame at a time.
#[derive(Debug, Default)]
pub(super) struct PubSubRelay {
    queues: Mutex<BTreeMap<NodeId, RelayQueue>>,
    /// Notified when there is something to send.
    filled: Notify,
    /// Notified when a queue has space again.
    sent: Notify,
    incoming: PubSubFrameAssembler,
}

/// The published messages that wait to be sent to one peer.
#[derive(Debug, Default)]
struct RelayQueue {
    messages: VecDeque<(Arc<PubSubMessage>, CountSender)>,
    bytes: usize,
    /// When the frame that the peer has yet to answer was sent, if there is one.
    sent_at: Option<Instant>,
    /// Where the peer's count goes, for each message of the unanswered frame.
    counts: Vec<CountSender>,
    /// Whether publishers have stopped waiting for this peer, which therefore loses messages.
    is_stuck: bool,
}

impl RelayQueue {
    fn is_full(&self) -> bool {
        !self.is_stuck && limits::RELAYED_BYTES_MAX <= self.bytes
    }
}

impl PubSubRelay {
    fn is_full(&self) -> bool {
        self.queues.lock().values().any(RelayQueue::is_full)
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
                for (node, queue) in self.queues.lock().iter_mut().filter(|(_, queue)| queue.is_full()) {
                    queue.is_stuck = true;
                    tracing::warn!(
                        %node,
                        "the peer is too slow to accept messages: its subscribers miss some"
                    );
                }
                return;
            }
        }
    }

    pub(super) fn push(
        &self,
        message: &Arc<PubSubMessage>,
        nodes: impl Iterator<Item = NodeId>,
        mut count: Option<&mut PendingPublishReply>,
    ) {
        let mut queues = self.queues.lock();
        for node in nodes {
            let queue = queues.entry(node).or_default();
            if !queue.is_stuck {
                queue.bytes += message.accounted_bytes();
                let is_late = queue.sent_at.is_some_and(|at| COUNT_TIMEOUT <= at.elapsed());
                let sender = count.as_mut().filter(|_| !is_late).map(|count| {
                    let (sender, receiver) = oneshot::channel();
                    count.remote.push(receiver);
                    sender
                });
                queue.messages.push_back((Arc::clone(message), sender));
            }
        }
        drop(queues);
        self.filled.notify_one();
    }

    /// Returns the next frame for each peer that has no unanswered frame.
    fn next_frames(&self) -> Vec<(NodeId, Bytes)> {
        let mut frames = Vec::new();
        for (node, queue) in self.queues.lock().iter_mut() {
            if queue.sent_at.is_some() || queue.messages.is_empty() {
                continue;
            }
            let mut body = BytesMut::new();
            VERSION.put(&mut body);
            while body.len() < FRAME_BYTES
                && let Some((message, count)) = queue.messages.pop_front()
            {
                queue.bytes -= message.accounted_bytes();
                encode_message(&mut body, &message);
                queue.counts.push(count);
            }
            queue.sent_at = Some(Instant::now());
            frames.push((*node, body.freeze()));
        }
        frames
    }

    /// Records a peer's answer to a frame. Without an answer the connection is down, so the peer's queue is dropped.
    fn record_frame_send_result(&self, node: NodeId, answer: Option<Repeated<u32>>) {
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get_mut(&node) {
            (queue.sent_at, queue.is_stuck) = (None, false);
            match answer {
                Some(Repeated(counts)) => {
                    for (sender, count) in queue.counts.drain(..).zip(counts) {
                        if let Some(sender) = sender {
                            // The publisher may have stopped waiting.
                            sender.send(count).ok();
                        }
                    }
                }
                None => *queue = RelayQueue::default(),
            }
            if queue.messages.is_empty() {
                queues.remove(&node);
            }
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
        for (node, body) in relay.next_frames() {
            under_way.push(async move { (node, pieces::send_frame(channels.ctx.transport(), node, body).await) });
        }
        tokio::select! {
            biased;
            Some((node, answer)) = under_way.next() => relay.record_frame_send_result(node, answer),
            () = relay.filled.notified() => {}
        }
    }
}

impl PubSubBroker {
    /// Delivers the messages of a peer's frame, and returns the number of subscribers that each has reached.
    pub(crate) fn handle_publish(&self, from: NodeId, body: RawBody) -> Result<Repeated<u32>, PeerRequestRefusal> {
        let mut counts = Vec::new();
        let Some(mut body) = self.relay.incoming.receive(from, body.0)? else { return Ok(Repeated(counts)) };
        body.expect_version(VERSION, "published messages")?;
        while !body.is_empty() {
            let (to, channel, payload) = decode_message(&mut body)?;
            counts.push(u32::try_from(self.deliver_locally(to, &channel, &payload)).unwrap_or(u32::MAX));
        }
        Ok(Repeated(counts))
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
