//! The keys that have changed since a watch's position, for near caches.
//!
//! # Invariants
//!
//! 1. An answer covers every change that was acknowledged or read before the call began: by its key, or by saying that
//!    any key may have changed. So its caller can bound staleness by its own clock.
//! 2. The node keeps nothing between calls, and any node takes the next.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::Database;
use steadfast_raft::node::api::RequestRefusal;
use steadfast_raft::node::elapsed_ms;
use steadfast_raft::replica::history::WatchEventCursor;
use steadfast_state::permissions::CommandPermission;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::InvalidatedKeys;
use super::lineage::{first_cursor_of_child, leads_to};
use super::position::{format_position, parse_position};
use super::reader::ShardEventReader;
use super::remote::HistoryRequest;
use crate::events::EventsHandle;

/// Most bytes of keys in one `ConfirmedChanges`, each key counted with some overhead.
const CHANGED_KEYS_BYTES_MAX: usize = 1 << 20;
const KEY_OVERHEAD_BYTES: usize = 8;

/// The keys that have changed since a client-side cache last asked, and the position that it asks from next.
#[derive(Debug)]
pub struct ConfirmedChanges {
    /// The changed keys. `None`: any key may have changed.
    pub keys: Option<BTreeSet<Bytes>>,
    pub position: String,
}

impl<'a> EventsHandle<'a> {
    /// Returns the keys with `prefix` that have changed after the position `after`. Without a usable position, the
    /// answer is that any key may have changed.
    pub fn changes_since(
        self,
        db: Database,
        prefix: &'a Bytes,
        after: Option<&'a str>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ConfirmedChanges, RequestRefusal>> {
        Box::pin(async move {
            // A watch passes over forbidden keys, which would stay cached. And a cache must end with the right to read.
            for permission in [&CommandPermission::WATCH, &CommandPermission::GET] {
                self.node.authorize(|rights| rights.in_db(db).check_access(permission, [&prefix[..]]))?;
            }
            let (feed, started) = (&self.inner.feed, Instant::now());
            self.inner.replicas.all_data_shard_ids_in_cluster()?;
            let heads = feed.heads(|_| true, &HistoryRequest::SettledHead, deadline).await?;
            let position = format_position(feed.cluster(), &heads);
            let table = feed.ctx.routing_table();
            let cursors = after.and_then(|after| parse_position(feed.cluster(), after));
            let Some(mut cursors) = cursors.filter(|cursors| leads_to(table.cluster_map(), cursors, &heads)) else {
                return Ok(ConfirmedChanges { keys: None, position });
            };
            let (mut keys, mut bytes) = (BTreeSet::new(), 0);
            // A child's id is above those of its parents, so each shard comes once.
            while let Some((shard, cursor)) = cursors.pop_first() {
                let head = heads.get(&shard).copied().unwrap_or(WatchEventCursor::SEALED);
                if let Some(reshard) =
                    table.cluster_map().reshard_that_ended(shard).filter(|_| head == WatchEventCursor::SEALED)
                {
                    cursors.extend(reshard.children.iter().map(|child| (child.id(), first_cursor_of_child())));
                }
                let mut reader = ShardEventReader::new(shard, cursor);
                while reader.cursor < head {
                    let changed = timeout_at(deadline, reader.fetch_changes(feed, prefix)).await;
                    let changed = changed
                        .map_err(|_elapsed| RequestRefusal::NoLeader { shard, waited_ms: elapsed_ms(started) })?;
                    let InvalidatedKeys::Some { keys: written, flushed } = changed else {
                        return Ok(ConfirmedChanges { keys: None, position });
                    };
                    for key in written.iter().chain(&flushed).filter(|key| key.db() == db) {
                        // A copy, so that a key does not keep its page in memory.
                        if keys.insert(Bytes::copy_from_slice(key.as_bytes())) {
                            bytes += key.as_bytes().len() + KEY_OVERHEAD_BYTES;
                        }
                    }
                    if CHANGED_KEYS_BYTES_MAX < bytes {
                        return Ok(ConfirmedChanges { keys: None, position });
                    }
                    yield_now().await;
                }
            }
            Ok(ConfirmedChanges { keys: Some(keys), position })
        })
    }
}
