//! Hands each frame from a peer to the part that serves it.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::GroupId;
use tokio::time::Instant;

use super::Inner;
use crate::cluster::membership::upgrade::check_release;
use crate::replica::{Shard, network};
use crate::transport::exchange::{Eligibility, Exchange};
use crate::transport::frame::{Kind, Reason, Refused};
use crate::transport::{Callbacks, Incoming};

/// Returns the transport's callbacks. They hold the node weakly, because it owns the transport.
pub(crate) fn callbacks(inner: &Arc<Inner>) -> Callbacks {
    let directory = || Arc::clone(&inner.ctx.directory);
    let (present, accept, exchange) = (directory(), directory(), directory());
    let [tell, take, lost, handle, map, old, newest] =
        std::array::from_fn(|_| Arc::downgrade(inner));
    Callbacks {
        present: Arc::new(move || present.present()),
        has_left: Arc::new(move |node| {
            map.upgrade().is_some_and(|inner| inner.ctx.table().meta().has_left(node))
        }),
        is_news: Arc::new(move |node| {
            old.upgrade().is_some_and(|inner| inner.membership.is_newer_than_map(node))
        }),
        accept: Arc::new(move |presented| {
            if let Some(inner) = newest.upgrade() {
                check_release(inner.ctx.table().meta(), &presented.build)?;
            }
            accept.accept(presented)
        }),
        make_exchange: Arc::new(move || match tell.upgrade() {
            Some(inner) => inner.monitor.make_exchange(),
            None => Exchange { standing: Eligibility::Draining, ..exchange.exchange() },
        }),
        take_exchange: Arc::new(move |node, exchange| match take.upgrade() {
            Some(inner) => inner.monitor.take_exchange(node, exchange),
            None => Ok(()),
        }),
        lost: Arc::new(move |node| {
            if let Some(inner) = lost.upgrade() {
                inner.leaders.peer_lost(node);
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
    /// Boxes a future per kind: a common one would be as large as the largest, for every frame.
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
            Kind::Forward => Box::pin(async move { self.router.handle_forward(group, body).await }),
            Kind::Transfer => {
                Box::pin(async move { self.leaders.handle_transfer(group, body).await })
            }
            Kind::Claim => {
                Box::pin(async move { Ok(self.bootstrap.handle_claim(body).await?.encode()) })
            }
            Kind::Release => {
                Box::pin(async move { Ok(self.bootstrap.handle_release(body).await?.encode()) })
            }
            Kind::Found => {
                Box::pin(async move { Ok(self.bootstrap.handle_initialize(body).await?.encode()) })
            }
            Kind::Confirm => Box::pin(async move { Ok(self.router.handle_confirm(body)?) }),
            Kind::Need => Box::pin(async move { self.membership.handle_need(body).await }),
            Kind::Publish => Box::pin(ready(self.channels.handle_publish(body))),
            Kind::Listeners => Box::pin(ready(self.channels.handle_listeners(body))),
            Kind::History => {
                Box::pin(async move { self.feed.handle_history(self.replica(group)?, body).await })
            }
            Kind::NotifyFlags => {
                Box::pin(async move { self.channels.handle_notify_flags(body).await })
            }
            Kind::Room => Box::pin(ready(self.replicas.handle_room(from, group, body))),
            Kind::Cursor => Box::pin(ready(self.cursors.handle_cursor(body))),
            Kind::View => Box::pin(async move { self.views.handle_view(group, body).await }),
            Kind::Exchange | Kind::Sightings => {
                let text = format!("{kind:?} is not served here");
                Box::pin(ready(Err(Refused::new(Reason::UnknownKind, text))))
            }
        }
    }

    /// Appends a leader's entries, if there is room for them. Heartbeats always pass.
    async fn append(&self, group: GroupId, body: Bytes) -> Result<Bytes, Refused> {
        let wal = self.ctx.directory.wal();
        let admit = |bytes| {
            let full = |full| Refused::new(Reason::NotNow, format!("no room for entries: {full}"));
            wal.admit_append(bytes).map_err(full)
        };
        let (shard, came) = (self.replica(group)?, Instant::now());
        network::append(shard.raft(), body, admit, || shard.heard_from_leader(came)).await
    }

    fn replica(&self, group: GroupId) -> Result<Shard, Refused> {
        self.replicas.of_group(group).ok_or_else(|| {
            Refused::new(Reason::NoReplica, format!("there is no replica of {group} here"))
        })
    }
}
