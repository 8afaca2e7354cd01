//! What comes in from peers, and whom it is for.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::upgrade::check_release;
use super::{Inner, forward};
use crate::limits;
use crate::shard::{Shard, network};
use crate::transport::exchange::{Eligibility, Exchange};
use crate::transport::frame::{Kind, Reason, Refused};
use crate::transport::refusal::Refusal;
use crate::transport::{Callbacks, Incoming};
use crate::types::{GroupId, NodeId};

/// Returns what the transport calls.
///
/// The transport belongs to the node, so it holds the node weakly: what comes in while the node
/// goes is refused.
pub(super) fn callbacks(inner: &Arc<Inner>) -> Callbacks {
    let directory = || Arc::clone(&inner.directory);
    let (present, accept, exchange) = (directory(), directory(), directory());
    let [tell, take, lost, handle, map, old, newest] =
        std::array::from_fn(|_| Arc::downgrade(inner));
    Callbacks {
        present: Arc::new(move || present.present()),
        has_left: Arc::new(move |node| {
            map.upgrade().is_some_and(|inner| inner.table().meta().has_left(node))
        }),
        is_news: Arc::new(move |node| old.upgrade().is_some_and(|inner| inner.is_news(node))),
        accept: Arc::new(move |presented| {
            if let Some(inner) = newest.upgrade() {
                check_release(inner.table().meta(), &presented.build)?;
            }
            accept.accept(presented)
        }),
        make_exchange: Arc::new(move || match tell.upgrade() {
            Some(inner) => inner.exchange(),
            None => Exchange { standing: Eligibility::Draining, ..exchange.exchange() },
        }),
        take_exchange: Arc::new(move |node, exchange| match take.upgrade() {
            Some(inner) => inner.take_exchange(node, exchange),
            None => Ok(()),
        }),
        lost: Arc::new(move |node| {
            if let Some(inner) = lost.upgrade() {
                inner.peer_lost(node);
            }
        }),
        handle: Arc::new(move |incoming| {
            let Some(inner) = handle.upgrade() else {
                return Box::pin(ready(Err(Refused::new(Reason::NotNow, "this node is stopping"))));
            };
            inner.handle(incoming)
        }),
    }
}

impl Inner {
    /// Makes this node's part of an exchange.
    fn exchange(&self) -> Exchange {
        let space = self.directory.space();
        Exchange {
            disk_free_bytes: space.free_bytes,
            disk_total_bytes: space.total_bytes,
            replicas: self.replica_facts(),
            standing: self.standing(),
            moves: self.leaders.tell(),
            ..self.directory.exchange()
        }
    }

    fn take_exchange(&self, node: NodeId, exchange: &Exchange) -> Result<(), Refusal> {
        self.directory.hear(node, exchange)?;
        // Log times first: with a majority of clocks, a shard without log time would take theirs.
        for replica in &exchange.replicas {
            if let (Some(shard), Some(time)) = (self.shard_of(replica.group), replica.log_time) {
                shard.time().observe_received(time);
            }
        }
        self.peer_reports.hear(node, exchange);
        self.leaders.hear(node, exchange.standing, &exchange.moves);
        self.samples().observe(node, exchange.wall_ms, self.seams.clock.boottime());
        Ok(())
    }

    /// Each kind has a future of its own: one for all would be as large as the largest, and is copied for every frame.
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Result<Bytes, Refused>> {
        let Incoming { from, kind, group, body } = incoming;
        match kind {
            Kind::Append => Box::pin(async move { self.append(group, body).await }),
            Kind::Vote | Kind::PreVote | Kind::TransferLeader => Box::pin(async move {
                let shard = self.replica(group)?;
                shard.check_guard()?;
                network::answer(shard.raft(), kind, body).await
            }),
            Kind::SnapshotBegin | Kind::SnapshotChunk | Kind::SnapshotFinish => {
                Box::pin(async move { self.replica(group)?.receive(kind, body).await })
            }
            Kind::SnapshotManifest | Kind::SnapshotPull => {
                Box::pin(async move { self.replica(group)?.serve_fetch(kind, body).await })
            }
            Kind::ReadIndex => Box::pin(async move { self.replica(group)?.read_index(body).await }),
            Kind::Forward => Box::pin(async move { self.forwarded(group, body).await }),
            Kind::Transfer => Box::pin(async move { self.transfer_for_peer(group, body).await }),
            Kind::Claim => Box::pin(async move { Ok(self.claimed_by_peer(body).await?.encode()) }),
            Kind::Release => {
                Box::pin(async move { Ok(self.released_by_peer(body).await?.encode()) })
            }
            Kind::Found => Box::pin(async move { Ok(self.found_for_peer(body).await?.encode()) }),
            Kind::Confirm => Box::pin(async move { Ok(self.confirms(body)?) }),
            Kind::Need => Box::pin(async move { self.need_for_peer(body).await }),
            Kind::Publish => Box::pin(ready(self.published_by_peer(body))),
            Kind::Listeners => Box::pin(ready(self.listeners_for_peer(body))),
            Kind::History => {
                Box::pin(async move { self.history_for_peer(self.replica(group)?, body).await })
            }
            Kind::NotifyFlags => Box::pin(async move { self.notify_flags_from_peer(body).await }),
            Kind::Room => Box::pin(ready(self.room_for_peer(from, group, body))),
            Kind::Exchange | Kind::Sightings => {
                let text = format!("{kind:?} is not served here");
                Box::pin(ready(Err(Refused::new(Reason::UnknownKind, text))))
            }
        }
    }

    /// Appends a leader's entries, if there is room for them. Heartbeats always pass.
    async fn append(&self, group: GroupId, body: Bytes) -> Result<Bytes, Refused> {
        let wal = self.directory.wal();
        let admit = |bytes| {
            let full = |full| Refused::new(Reason::NotNow, format!("no room for entries: {full}"));
            wal.admit_append(bytes).map_err(full)
        };
        let (shard, came) = (self.replica(group)?, Instant::now());
        network::append(shard.raft(), body, admit, || shard.heard_from_leader(came)).await
    }

    async fn forwarded(&self, group: GroupId, body: Bytes) -> Result<Bytes, Refused> {
        let (operation, left) = forward::decode_request(body)
            .map_err(|error| Refused::new(Reason::Malformed, error.to_string()))?;
        // A shard checks that it owns a key. It cannot see whether a change was meant for another.
        if let Some(shard) = operation.names().filter(|shard| *shard != group.shard) {
            let text = format!("a request to shard {shard} came in a frame for {group}");
            return Err(Refused::new(Reason::Malformed, text));
        }
        let deadline = Instant::now() + left.min(limits::TIMEOUT_MAX);
        Ok(forward::encode_verdict(&self.serve_forwarded(group, &operation, deadline).await))
    }

    fn replica(&self, group: GroupId) -> Result<Shard, Refused> {
        self.shard_of(group).ok_or_else(|| {
            Refused::new(Reason::NoReplica, format!("there is no replica of {group} here"))
        })
    }
}
