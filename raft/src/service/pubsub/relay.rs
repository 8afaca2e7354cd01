//! Messages on their way to other nodes.
//!
//! Each node gets a frame at a time, with all that was published meanwhile:
//!
//! ```text
//!   1 | (to u8, channel u16 + bytes, payload u32 + bytes) ...
//! ```
//!
//! So they take little of a connection that has entries and heartbeats to bring, and keep their order. A frame that is
//! not answered may have arrived or not, and is not sent again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use steadfast_codec::types::{GroupId, NodeId};
use steadfast_codec::{Bytes16, DecodeError, Encode, Format, Sink, Source, limits};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::{Channels, Interest, Message, knows_channels};
use crate::transport::frame::{Kind, Refused};
use crate::transport::link::Waiting;

const VERSION: u8 = 1;
/// Bytes past which a frame takes no further message.
const FRAME_BYTES: usize = 256 << 10;
/// How long publishers wait for a node that takes nothing, before it loses messages.
const PATIENCE: Duration = Duration::from_secs(1);

/// What waits for other nodes.
#[derive(Debug, Default)]
pub(super) struct Relay {
    queues: Mutex<BTreeMap<NodeId, Queue>>,
    /// Notified when there is something to send.
    filled: Notify,
    /// Notified when there is room again.
    sent: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<Arc<Message>>,
    bytes: usize,
    /// Whether a frame is on its way.
    is_busy: bool,
    /// Whether publishers have stopped waiting for it, so that it loses messages.
    is_stuck: bool,
}

impl Queue {
    fn is_full(&self) -> bool {
        !self.is_stuck && limits::RELAYED_BYTES_MAX <= self.bytes
    }
}

impl Relay {
    fn queues(&self) -> MutexGuard<'_, BTreeMap<NodeId, Queue>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_full(&self) -> bool {
        self.queues().values().any(Queue::is_full)
    }

    /// Waits until there is room for a message to each node, or one has taken nothing for too long.
    pub(super) async fn make_room(&self) {
        if !self.is_full() {
            return;
        }
        let deadline = Instant::now() + PATIENCE;
        loop {
            let sent = self.sent.notified();
            if !self.is_full() {
                return;
            }
            if timeout_at(deadline, sent).await.is_err() {
                for (node, queue) in self.queues().iter_mut().filter(|(_, queue)| queue.is_full()) {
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

    /// Queues a message for these nodes.
    pub(super) fn push(&self, message: &Arc<Message>, nodes: impl Iterator<Item = NodeId>) {
        let mut queues = self.queues();
        for node in nodes {
            let queue = queues.entry(node).or_default();
            if !queue.is_stuck {
                queue.bytes += message.bytes();
                queue.waiting.push_back(Arc::clone(message));
            }
        }
        drop(queues);
        self.filled.notify_one();
    }

    /// Returns the next frame for each node that has none on its way.
    fn next(&self) -> Vec<(NodeId, Bytes)> {
        let mut frames = Vec::new();
        for (node, queue) in self.queues().iter_mut() {
            if queue.is_busy || queue.waiting.is_empty() {
                continue;
            }
            let mut body = BytesMut::new();
            VERSION.put(&mut body);
            while body.len() < FRAME_BYTES
                && let Some(message) = queue.waiting.pop_front()
            {
                queue.bytes -= message.bytes();
                put(&mut body, &message);
            }
            queue.is_busy = true;
            frames.push((*node, body.freeze()));
        }
        frames
    }

    /// Records a frame's outcome. If it was lost the connection is down, so the queue is dropped.
    fn done(&self, node: NodeId, has_arrived: bool) {
        let mut queues = self.queues();
        if let Some(queue) = queues.get_mut(&node) {
            (queue.is_busy, queue.is_stuck) = (false, false);
            if !has_arrived {
                *queue = Queue::default();
            }
            if queue.waiting.is_empty() {
                queues.remove(&node);
            }
        }
        drop(queues);
        self.sent.notify_waiters();
    }
}

/// Sends what is published here to the other nodes, until the node stops.
pub(super) async fn run(channels: &Channels) {
    let relay = &channels.relay;
    let mut under_way = FuturesUnordered::new();
    loop {
        for (node, body) in relay.next() {
            let asked = channels.relay(node, body);
            under_way.push(async move {
                let has_arrived = match asked {
                    Some(waiting) => waiting.await.is_ok(),
                    None => false,
                };
                (node, has_arrived)
            });
        }
        tokio::select! {
            biased;
            Some((node, has_arrived)) = under_way.next() => relay.done(node, has_arrived),
            () = relay.filled.notified() => {}
        }
    }
}

impl Channels {
    fn relay(&self, node: NodeId, body: Bytes) -> Option<Waiting> {
        let peer = self.ctx.transport().peer(node).filter(knows_channels)?;
        peer.request(Kind::Publish, GroupId::default(), body).ok()
    }

    /// Takes what was published at another node.
    pub(crate) fn handle_publish(&self, mut body: Bytes) -> Result<Bytes, Refused> {
        body.version(VERSION, "published messages")?;
        while !body.is_empty() {
            let (to, channel, payload) = get(&mut body)?;
            self.deliver(to, &channel, &payload);
        }
        Ok(Bytes::new())
    }
}

fn put(body: &mut BytesMut, message: &Message) {
    (message.to as u8).put(body);
    body.bytes16(&message.channel);
    body.bytes32(&message.payload);
}

fn get(body: &mut Bytes) -> Result<(Interest, Bytes, Bytes), DecodeError> {
    let to = match body.read::<u8>()? {
        0 => Interest::Channel,
        2 => Interest::ShardChannel,
        other => return Err(DecodeError::Invalid(format!("a message to what is {other}"))),
    };
    Ok((to, Bytes16.get(body)?, body.read()?))
}
