//! `REDIRECT`: a reader's invalidations go to another connection, the receiver, at this node or another.
//!
//! ```text
//!   table --> outbox of each redirect ==== one frame at a time ====> the other node: the receiver's inbox
//! ```
//!
//! Either node may fail unseen by the client, so both ends watch a redirect between nodes:
//!
//! 1. Nothing is sent twice. After a delivery that is not confirmed, the redirect is broken, and its reader is told
//!    of each invalidation that it misses.
//! 2. Each delivery renews a lease at the receiver's node. If that ends, the receiver is told to drop everything, and
//!    is disconnected, since nothing more will come.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::Encode;
use steadfast_codec::types::NodeId;
use steadfast_service::Node;
use steadfast_sys::runtime::spawn;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::inbox::{InvalidationInbox, Invalidations};
use crate::resp::capacity::RedisPortMemoryBudgets;
use crate::resp::clients::RedisClientInfo;
use crate::resp::question::{ClientQuestion, Delivery, Receipt, RedirectId, RedirectStage};

const LEASE: Duration = Duration::from_secs(3);
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// Most bytes of invalidated keys in one message to another node. Further clients are told to drop their whole cache.
const FRAME_KEY_BYTES_MAX: usize = 2 << 20;
const FRAME_DELIVERIES_MAX: usize = 16 << 10;

/// Where a reader's invalidations go.
#[derive(Debug)]
pub(in crate::resp) struct Redirect {
    /// The receiver's id.
    pub(super) id: u64,
    target: RedirectTarget,
}

#[derive(Debug)]
enum RedirectTarget {
    Local(Weak<RedisClientInfo>),
    Remote(Arc<Outbox>),
}

#[derive(Debug)]
struct Outbox {
    invalidations: InvalidationInbox,
    is_broken: AtomicBool,
    /// Wakes the task that sends to the receiver's node.
    filled: Arc<Notify>,
}

/// A port's redirects to and from other nodes.
#[derive(Debug)]
pub(in crate::resp) struct RemoteRedirects {
    capacity: Arc<RedisPortMemoryBudgets>,
    relays: Mutex<BTreeMap<NodeId, RelayHandle>>,
    last_serial: AtomicU64,
    /// When each redirect to a client of this port ends, unless it is renewed.
    leases: Arc<Mutex<BTreeMap<RedirectId, Instant>>>,
}

#[derive(Clone, Debug)]
struct RelayHandle {
    added: mpsc::Sender<RelayedRedirect>,
    filled: Arc<Notify>,
}

/// What a reader asks for.
#[derive(Debug)]
pub(in crate::resp) struct RedirectRequest {
    pub(in crate::resp) reader: Arc<RedisClientInfo>,
    pub(in crate::resp) reader_id: u64,
    pub(in crate::resp) receiver_id: u64,
    /// The user that the receiver must be logged in as. `None`: any.
    pub(in crate::resp) user: Option<String>,
}

#[derive(Debug)]
struct RelayedRedirect {
    request: RedirectRequest,
    serial: u64,
    /// Shared with the [`Redirect`] while the redirect lives.
    outbox: Arc<Outbox>,
    /// Takes the result of the first delivery.
    opened: Option<oneshot::Sender<Result<Receipt, String>>>,
    sent_at: Instant,
    is_done: bool,
}

/// Returns whether a client may be the receiver of a reader that must redirect to `user`.
pub(in crate::resp) fn check_receiver(receiver: Option<&Arc<RedisClientInfo>>, user: Option<&String>) -> Receipt {
    match receiver {
        None => Receipt::NoSuchClient,
        Some(receiver) if user.is_some() && receiver.lock_details().user.as_ref() != user => Receipt::OtherUser,
        Some(_) => Receipt::Delivered,
    }
}

impl Redirect {
    pub(in crate::resp) fn to_local(id: u64, receiver: Option<&Arc<RedisClientInfo>>) -> Self {
        Self { id, target: RedirectTarget::Local(receiver.map(Arc::downgrade).unwrap_or_default()) }
    }

    pub(super) fn is_broken(&self) -> bool {
        match &self.target {
            RedirectTarget::Local(receiver) => receiver.strong_count() == 0,
            RedirectTarget::Remote(outbox) => outbox.is_broken.load(Relaxed),
        }
    }

    /// Adds invalidations for the connection that `REDIRECT` names, or tells `reader` that they are lost.
    pub(super) fn send(&self, reader: &RedisClientInfo, add: impl FnOnce(&InvalidationInbox)) {
        match &self.target {
            RedirectTarget::Local(receiver) => match receiver.upgrade() {
                Some(receiver) => add(&receiver.invalidations),
                None => reader.report_broken_redirect(self.id),
            },
            RedirectTarget::Remote(outbox) => {
                // Added first: the relay breaks it before it looks for what is left.
                add(&outbox.invalidations);
                outbox.filled.notify_one();
                if outbox.is_broken.load(Relaxed) && outbox.invalidations.take().is_some() {
                    reader.report_broken_redirect(self.id);
                }
            }
        }
    }
}

impl RemoteRedirects {
    pub(in crate::resp) fn new(capacity: &Arc<RedisPortMemoryBudgets>) -> Self {
        let (relays, last_serial, leases) = Default::default();
        Self { capacity: Arc::clone(capacity), relays, last_serial, leases }
    }

    /// Opens a redirect to a client of `peer`. It works only if the receipt says so.
    pub(in crate::resp) async fn open(
        &self,
        node: &Node,
        peer: NodeId,
        request: RedirectRequest,
    ) -> Result<(Redirect, Receipt), String> {
        let start = || {
            let ((added, redirects), filled) = (mpsc::channel(FRAME_DELIVERIES_MAX), Arc::default());
            drop(spawn(relay(node.clone(), peer, redirects, Arc::clone(&filled))));
            RelayHandle { added, filled }
        };
        let RelayHandle { added, filled } = self.relays.lock().entry(peer).or_insert_with(start).clone();
        let outbox = Arc::new(Outbox { invalidations: InvalidationInbox::default(), is_broken: false.into(), filled });
        let redirect = Redirect { id: request.receiver_id, target: RedirectTarget::Remote(Arc::clone(&outbox)) };
        let ((opened, receipt), serial) = (oneshot::channel(), self.last_serial.fetch_add(1, Relaxed));
        let (opened, sent_at) = (Some(opened), Instant::now());
        // If the relay has ended, so does the wait for the receipt.
        drop(added.send(RelayedRedirect { request, serial, outbox, opened, sent_at, is_done: false }).await);
        Ok((redirect, receipt.await.map_err(|_ended| "this node is stopping")??))
    }

    /// Hands a peer's delivery to its receiver.
    pub(in crate::resp) fn receive(
        &self,
        Delivery { redirect, receiver, stage, invalidations }: Delivery,
        find: impl Fn(u64) -> Option<Arc<RedisClientInfo>>,
    ) -> Receipt {
        let (receiver, mut leases) = (find(receiver), self.leases.lock());
        let receipt = match (&stage, leases.remove(&redirect)) {
            (RedirectStage::First { user }, _) => check_receiver(receiver.as_ref(), user.as_ref()),
            (RedirectStage::Next | RedirectStage::Last, Some(_)) => check_receiver(receiver.as_ref(), None),
            (RedirectStage::Next | RedirectStage::Last, None) => Receipt::NoSuchClient,
        };
        let Some(receiver) = receiver.filter(|_| receipt == Receipt::Delivered) else { return receipt };
        receiver.invalidations.add(invalidations, || self.capacity.new_parked_reservation());
        if stage != RedirectStage::Last {
            leases.insert(redirect, Instant::now() + LEASE);
        }
        if matches!(stage, RedirectStage::First { .. }) {
            drop(spawn(watch_lease(Arc::clone(&self.leases), redirect, Arc::downgrade(&receiver))));
        }
        receipt
    }
}

async fn watch_lease(
    leases: Arc<Mutex<BTreeMap<RedirectId, Instant>>>,
    redirect: RedirectId,
    receiver: Weak<RedisClientInfo>,
) {
    loop {
        let ends_at = {
            let mut leases = leases.lock();
            let Some(ends_at) = leases.get(&redirect).copied() else { return };
            if ends_at <= Instant::now() {
                leases.remove(&redirect);
                break;
            }
            ends_at
        };
        sleep_until(ends_at).await;
    }
    if let Some(receiver) = receiver.upgrade() {
        receiver.invalidations.add_all();
        receiver.close_gracefully();
    }
}

/// Sends the invalidations that are redirected to clients of `peer`, for as long as the port lives.
async fn relay(node: Node, peer: NodeId, mut added: mpsc::Receiver<RelayedRedirect>, filled: Arc<Notify>) {
    let mut redirects = Vec::new();
    loop {
        tokio::select! {
            biased;
            count = added.recv_many(&mut redirects, FRAME_DELIVERIES_MAX) => if count == 0 { return },
            () = filled.notified() => {}
            () = sleep(RENEW_INTERVAL / 2), if !redirects.is_empty() => {}
        }
        for chunk in redirects.chunks_mut(FRAME_DELIVERIES_MAX) {
            send_frame(&node, peer, chunk).await;
        }
        redirects.retain(|it| !it.is_done);
    }
}

async fn send_frame(node: &Node, peer: NodeId, redirects: &mut [RelayedRedirect]) {
    let (mut deliveries, mut senders, mut bytes) = (Vec::new(), Vec::new(), 0);
    for redirect in redirects {
        let Some(mut delivery) = redirect.next_delivery() else { continue };
        bytes += delivery.invalidations.keys.iter().map(Encode::encoded_len).sum::<usize>();
        if FRAME_KEY_BYTES_MAX < bytes && !delivery.invalidations.keys.is_empty() {
            delivery.invalidations = Invalidations { is_all: true, keys: Vec::new() };
        }
        senders.push((redirect, delivery.invalidations != Invalidations::default()));
        deliveries.push(delivery);
    }
    if deliveries.is_empty() {
        return;
    }
    let receipts = ClientQuestion::Deliver { deliveries }.ask::<Vec<Receipt>>(node, peer).await;
    for (at, (redirect, had_invalidations)) in senders.into_iter().enumerate() {
        let receipt = receipts.as_ref().map(|it| it.get(at).copied().unwrap_or(Receipt::NoSuchClient));
        redirect.settle(receipt.map_err(String::clone), had_invalidations);
    }
}

impl RelayedRedirect {
    fn is_dropped(&self) -> bool {
        Arc::strong_count(&self.outbox) == 1
    }

    fn next_delivery(&mut self) -> Option<Delivery> {
        let stage = match self.opened {
            Some(_) => RedirectStage::First { user: self.request.user.take() },
            None if self.is_dropped() => RedirectStage::Last,
            None => RedirectStage::Next,
        };
        let invalidations = self.outbox.invalidations.take();
        if stage == RedirectStage::Next && invalidations.is_none() && self.sent_at.elapsed() < RENEW_INTERVAL {
            return None;
        }
        (self.sent_at, self.is_done) = (Instant::now(), stage == RedirectStage::Last);
        let redirect = RedirectId { reader: self.request.reader_id, serial: self.serial };
        Some(Delivery {
            redirect,
            receiver: self.request.receiver_id,
            stage,
            invalidations: invalidations.unwrap_or_default(),
        })
    }

    fn settle(&mut self, receipt: Result<Receipt, String>, had_invalidations: bool) {
        if receipt != Ok(Receipt::Delivered) {
            self.is_done = true;
            self.outbox.is_broken.store(true, Relaxed);
            if (self.outbox.invalidations.take().is_some() || had_invalidations) && !self.is_dropped() {
                self.request.reader.report_broken_redirect(self.request.receiver_id);
            }
        }
        if let Some(opened) = self.opened.take() {
            // The reader may have gone meanwhile.
            drop(opened.send(receipt));
        }
    }
}
