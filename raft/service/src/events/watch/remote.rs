//! Reading the history of a replica at another node. A [`HistoryMirror`] copies it for all local watches.
//!
//! ```text
//!   request   0                        where does the shard's log end?    an empty page there
//!             1 | cursor | prefix      the next events                    a page; waits a moment for one
//!             2                        the same as 0, once no earlier commit across shards is unfinished
//! ```
//!
//! A node of an earlier release refuses the frame, and the next replica is asked.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, NodeId, ShardId};
use steadfast_codec::{layout, limits};
use steadfast_io::transport::call::{PeerCall, RawBody};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};
use steadfast_raft::node::api::RequestRefusal;
use steadfast_raft::node::elapsed_ms;
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::history::{ShardEventHistory, WatchEventCursor, WatchEventPage};
use steadfast_raft::replica::read::locks::SETTLING_TIME_MAX;
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::ChangeFeed;

pub(crate) const SHARD_EVENTS: PeerCall<HistoryRequest, WatchEventPage> =
    PeerCall::new(PeerRequestKind::ShardEvents).timeout(limits::HISTORY_RESPONSE_TIMEOUT);

/// A copy of the recent events of a shard that has no usable replica at this node.
#[derive(Debug)]
pub(super) struct HistoryMirror {
    history: Arc<ShardEventHistory>,
    /// When a replica last responded.
    updated: Mutex<Instant>,
}

impl HistoryMirror {
    /// Returns the copied history, unless no replica has responded for too long.
    pub(super) fn history_if_fresh(&self) -> Option<Arc<ShardEventHistory>> {
        let is_fresh = self.history.is_sealed() || self.updated.lock().elapsed() <= limits::WATCH_STALENESS_MAX;
        is_fresh.then(|| Arc::clone(&self.history))
    }
}

/// What a node asks of another replica's history of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HistoryRequest {
    /// Asks for the cursor after all that the shard has committed.
    Head,
    Read {
        from: WatchEventCursor,
        prefix: RawBody,
    },
    /// Asks for a cursor after the events of all writes that have taken effect, including those across shards.
    SettledHead,
}

layout!(enum HistoryRequest, "request for events" { 0 => Head, 1 => Read { from, prefix }, 2 => SettledHead });

/// Answers a request for the cursor at the end of a shard's log.
async fn replica_head(replica: &Shard, request: &HistoryRequest) -> Option<WatchEventCursor> {
    if *request != HistoryRequest::SettledHead {
        match replica.settled_cursor(Instant::now() + SETTLING_TIME_MAX).await {
            None => replica.confirmed_cursor().await,
            settled => settled,
        }
    } else if Mutant::UnconfirmedChanges.is_enabled() {
        replica.watch_history_if_fresh().map(|history| history.end_cursor())
    } else {
        replica.settled_cursor(Instant::now() + limits::HISTORY_RESPONSE_TIMEOUT).await
    }
}

impl ChangeFeed {
    /// Returns the events of this node's replica of a shard, unless it has fallen behind.
    pub(super) fn local_history(&self, shard: ShardId) -> Option<Arc<ShardEventHistory>> {
        let open = self.replicas.get(shard).and_then(|replica| replica.watch_history_if_fresh());
        open.or_else(|| Some(self.replicas.sealed(shard)?.history))
    }

    /// Returns this node's running copy of a shard's events. A new copy begins at `start`.
    pub(super) fn get_or_start_mirror(self: &Arc<Self>, shard: ShardId, start: WatchEventCursor) -> Arc<HistoryMirror> {
        let mut mirrors = self.mirrors.lock();
        if let Some(mirror) = mirrors.get(&shard).and_then(Weak::upgrade) {
            return mirror;
        }
        let bytes_max = self.ctx.routing_table().watch_history_shares(self.ctx.node_id()).mirror_bytes;
        let history = Arc::new(ShardEventHistory::new(start, bytes_max));
        let mirror = Arc::new(HistoryMirror { history, updated: Mutex::new(Instant::now()) });
        mirrors.retain(|_, mirror| 0 < mirror.strong_count());
        mirrors.insert(shard, Arc::downgrade(&mirror));
        self.ctx.tasks.add(runtime::spawn(Arc::clone(self).run_mirror_fetch_loop(shard, Arc::downgrade(&mirror))));
        mirror
    }

    async fn run_mirror_fetch_loop(self: Arc<Self>, shard: ShardId, mirror: Weak<HistoryMirror>) {
        while let Some(mirror) = mirror.upgrade().filter(|it| !it.history.is_sealed()) {
            let page = self.fetch_page_from_replicas(shard, mirror.history.end_cursor(), &Bytes::new()).await;
            let Some(page) = page else {
                sleep(limits::WATCH_RETRY_INTERVAL).await;
                continue;
            };
            *mirror.updated.lock() = Instant::now();
            mirror.history.append_page(&page);
            if !page.is_full() {
                sleep(limits::WATCH_WAKE_INTERVAL_MIN).await;
            }
        }
    }

    /// Fetches events that are older than those that this node keeps from other replicas, for one watch.
    pub(super) async fn backfill(
        &self,
        shard: ShardId,
        from: WatchEventCursor,
        prefix: &Bytes,
    ) -> Option<WatchEventPage> {
        let _permit = self.backfills.acquire().await.expect("it is never closed");
        self.fetch_page_from_replicas(shard, from, prefix).await
    }

    /// Returns the cursor at the end of a shard's log, linearizably. It is [`WatchEventCursor::SEALED`] if the shard has
    /// been split or merged.
    pub(super) async fn find_head(
        &self,
        shard: ShardId,
        request: &HistoryRequest,
        deadline: Instant,
    ) -> Result<WatchEventCursor, RequestRefusal> {
        let started = Instant::now();
        let attempts = async {
            while !self.ctx.tasks.is_stopping() {
                if self.ctx.with_cluster_map(|map| map.is_past_shard(shard)) {
                    return Ok(WatchEventCursor::SEALED);
                }
                if let Some(here) = self.replicas.get(shard)
                    && let Some(head) = replica_head(&here, request).await
                {
                    return Ok(head);
                }
                for node in self.history_sources(shard) {
                    if let Some(page) = self.request_history_page(node, shard, request).await {
                        return Ok(page.end);
                    }
                }
                sleep(limits::WATCH_RETRY_INTERVAL).await;
            }
            Err(RequestRefusal::Stopping { node: self.ctx.node_id() })
        };
        timeout_at(deadline, attempts)
            .await
            .unwrap_or_else(|_elapsed| Err(RequestRefusal::NoLeader { shard, waited_ms: elapsed_ms(started) }))
    }

    /// Returns the page of events at `from`, or else the page with the smallest gap. `None`: no other replica responds.
    pub(super) async fn fetch_page_from_replicas(
        &self,
        shard: ShardId,
        from: WatchEventCursor,
        prefix: &Bytes,
    ) -> Option<WatchEventPage> {
        let request = HistoryRequest::Read { from, prefix: RawBody(prefix.clone()) };
        let mut with_gaps = Vec::new();
        for node in self.history_sources(shard) {
            match self.request_history_page(node, shard, &request).await {
                Some(page) if page.start == from => return Some(page),
                page => with_gaps.extend(page),
            }
        }
        // The events of a retired shard are kept only for a while, so a reader must not wait for them.
        let is_retired =
            self.ctx.with_cluster_map(|map| map.is_past_shard(shard) && map.running_shard(shard).is_none());
        let lost = (is_retired && self.local_history(shard).is_none())
            .then(|| WatchEventPage::empty(WatchEventCursor::SEALED));
        with_gaps.into_iter().min_by_key(|page| page.start).or(lost)
    }

    /// Returns the other nodes with a replica, most recent contact first.
    fn history_sources(&self, shard: ShardId) -> Vec<NodeId> {
        let mut nodes = self.ctx.with_cluster_map(|map| match map.reshard_that_ended(shard) {
            Some(reshard) => self.ctx.other_nodes(&reshard.parents[0].replicas),
            None => self.ctx.other_nodes(&map.current_and_pending_replicas(shard)),
        });
        let silence_ms = |node| self.ctx.transport().peer(node)?.heard_ms_ago();
        nodes.sort_by_cached_key(|node| silence_ms(*node).unwrap_or(u64::MAX));
        nodes
    }

    async fn request_history_page(
        &self,
        node: NodeId,
        shard: ShardId,
        request: &HistoryRequest,
    ) -> Option<WatchEventPage> {
        let group = self.ctx.with_cluster_map(|map| Some(map.present_or_past_shard(shard)?.group))?;
        let peer = self.ctx.transport().peer(node)?;
        let page = peer.call(SHARD_EVENTS, group, request).await;
        page.inspect_err(|error| tracing::debug!(%node, %shard, %error, "no history")).ok()
    }

    pub(crate) async fn handle_shard_events(
        &self,
        group: GroupId,
        request: HistoryRequest,
    ) -> Result<WatchEventPage, PeerRequestRefusal> {
        let not_now = |why| PeerRequestRefusal::new(PeerRefusalReason::NotNow, why);
        if self.ctx.tasks.is_stopping() {
            return Err(not_now("this node is stopping"));
        }
        Ok(match request {
            request @ (HistoryRequest::Head | HistoryRequest::SettledHead) => {
                let replica = self.replicas.get_by_group(group).ok_or_else(|| not_now("there is no replica here"))?;
                WatchEventPage::empty(
                    replica_head(&replica, &request).await.ok_or_else(|| not_now("no leader answers"))?,
                )
            }
            HistoryRequest::Read { from, prefix } => {
                let history =
                    self.local_history(group.shard).ok_or_else(|| not_now("no replica here is up to date"))?;
                match timeout(limits::HISTORY_POLL_MAX, history.wait_for_events_after(from)).await {
                    Ok(()) => history.read_page(from, &prefix.0),
                    Err(_elapsed) => WatchEventPage::empty(from),
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn watch_history_requests_round_trip_or_are_refused() {
        let read = HistoryRequest::Read { from: WatchEventCursor { index: 2, offset: 3 }, prefix: RawBody("a".into()) };
        assert_eq!(SHARD_EVENTS.encode_request(&read), b"\x01\0\0\0\0\0\0\0\x02\0\0\0\x03a"[..]);
        assert_eq!(SHARD_EVENTS.encode_request(&HistoryRequest::Head), [0][..]);
        assert_eq!(SHARD_EVENTS.encode_request(&HistoryRequest::SettledHead), [2][..]);
        let mut random = StdRng::seed_from_u64(1);
        for length in (0..20).cycle().take(2_000) {
            let bytes: Bytes = (0..length).map(|_| random.random_range(0..3)).collect();
            if let Ok(request) = SHARD_EVENTS.decode_request(bytes.clone()) {
                assert_eq!(SHARD_EVENTS.encode_request(&request), bytes);
            }
        }
    }
}
