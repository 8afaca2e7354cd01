//! Replies beyond [`limits::REPLY_BYTES_MAX`]. Their size is not known beforehand, so a command first runs within that
//! limit, which costs ordinary commands nothing. One that exceeds it has changed nothing, and runs again:
//!
//! | Command | The second time | Its memory |
//! |---|---|---|
//! | a read | on a [view](super::views), here if there is a replica | a page at a time, as the client reads |
//! | a write, transaction or script | in the log, with a higher limit | whole, so they take turns |

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{Database, ShardId, Slot};
use steadfast_raft::node::api::{InflightLimitKind, ReadConsistency, RequestError, RequestRefusal, ShardResponse};
use steadfast_raft::replica::read::paged::PagedQuery;
use steadfast_raft::replica::write::headroom::MemoryHeadroom;
use steadfast_state::commands::cross_shard::split::ReplyMerge;
use steadfast_state::commands::glob::literal_prefix;
use steadfast_state::commands::key::exists::KEYVERSION;
use steadfast_state::commands::paged::{ReplyFragment, ReplyShape};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::CommandPermission;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout_at};

use super::KeysHandle;
use super::cross_shard::READ_ATTEMPTS_MAX;
use super::views::{PagedReadError, PagedShardQuery, ReplyView};
use crate::misplaced::retry_misplaced;
use crate::node_groups::CoveredShard;

/// Most writes of a node that run at the same time with a raised limit on their replies.
const LARGE_WRITES_MAX: usize = 2;
/// The most memory that a short item of a write's reply takes at a node: as applied, as kept for a failover, as
/// forwarded, and as encoded for the client.
const ITEM_PEAK_BYTES: u64 = 160;
/// Pause between checks whether clients have read enough of their large replies for another to be built.
const UNREAD_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Bounds the memory of a node's oversized replies, by making the requests that have them take turns.
#[derive(Debug)]
pub(crate) struct LargeReplyLimiter {
    writes: Semaphore,
    unread_bytes: Arc<AtomicUsize>,
    /// Held while a reply opens several views: only the reply's first view at each node waits for memory.
    opening: Mutex<()>,
}

/// A reply that is too large for memory, read a page at a time. Dropping the stream frees the copies of the data that
/// replicas keep for it.
#[derive(Debug)]
pub struct ReplyStream {
    views: Vec<ReplyView>,
    steps: VecDeque<FragmentSource>,
    /// How many nested replies have begun and not ended within the current step.
    depth: usize,
}

/// Where the next fragments of a [`ReplyStream`] come from.
#[derive(Debug)]
enum FragmentSource {
    Ready(ReplyFragment),
    /// The next `count` replies of the view with the index `view`.
    Copy {
        view: usize,
        count: u64,
    },
}

/// A key of an `MGET` that spans shards.
#[derive(Debug)]
pub enum MgetItem {
    /// The key's value was read already.
    Read(RedisReply),
    Unread(Bytes),
}

impl Default for LargeReplyLimiter {
    fn default() -> Self {
        Self { writes: Semaphore::new(LARGE_WRITES_MAX), unread_bytes: Arc::default(), opening: Mutex::default() }
    }
}

impl<'a> KeysHandle<'a> {
    /// Returns the counter to which the protocols add the bytes of unread replies that exceed their budgets. While that
    /// count is high, writes with large replies wait.
    pub fn unread_reply_bytes(self) -> Arc<AtomicUsize> {
        Arc::clone(&self.inner.large_replies.unread_bytes)
    }

    /// Waits for one of the node's few turns for writes with large replies, and raises the limit on a batch's replies:
    /// to as many items as the node has memory for. The turn must be held while the batch runs.
    pub(super) async fn allow_large_reply(
        self,
        batch: &mut WriteRequest,
        deadline: Instant,
    ) -> Result<SemaphorePermit<'a>, RequestError> {
        let turns = &self.inner.large_replies;
        let turn = timeout_at(deadline, async {
            let turn = turns.writes.acquire().await.expect("it is never closed");
            while limits::LARGE_REPLY_BYTES_MAX / 2 < turns.unread_bytes.load(Relaxed) {
                sleep(UNREAD_POLL_INTERVAL).await;
            }
            turn
        });
        let overloaded = RequestRefusal::Overloaded { bound: InflightLimitKind::LargeReplies };
        let turn = turn.await.or(Err(RequestError::NotApplied(overloaded)))?;
        let recorded_bytes_max = self.recorded_reply_bytes_max(batch);
        if let Some(options) = batch.batch_options_mut() {
            // Whatever could be pushed can be popped.
            let bytes_max = limits::LARGE_REPLY_BYTES_MAX
                .max(self.node.commands().request_limits().value_bytes_max + limits::REPLY_BYTES_MAX);
            options.output_bytes_max = u32::try_from(recorded_bytes_max.unwrap_or(bytes_max)).expect("some MiB");
            if 0 < options.item_bytes_min {
                let free_bytes = MemoryHeadroom(self.inner.ctx.io.memory).bytes_for_replies();
                let items_max = free_bytes / (LARGE_WRITES_MAX as u64 * ITEM_PEAK_BYTES);
                let item_bytes = u64::from(options.output_bytes_max).div_ceil(items_max.max(1));
                options.item_bytes_min = u8::try_from(item_bytes).unwrap_or(u8::MAX);
            }
        }
        Ok(turn)
    }

    /// Returns the limit on the replies of a request with an idempotency key, if the records have less room than a
    /// large reply may take.
    pub(super) fn recorded_reply_bytes_max(self, request: &WriteRequest) -> Option<usize> {
        let key = request.modifiers().idempotency?;
        let bytes_max = usize::try_from(key.table_bytes_max).ok()?.max(limits::REPLY_BYTES_MAX);
        (bytes_max < limits::LARGE_REPLY_BYTES_MAX).then_some(bytes_max)
    }

    /// Runs a read whose reply [was too large](RedisReply::is_too_large).
    pub fn stream_reply(
        self,
        call: RedisCall,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ShardResponse<ReplyStream>, Failure>> {
        Box::pin(async move {
            self.node.authorize(|rights| rights.check_call(&call)).map_err(PagedReadError::from)?;
            retry_misplaced!(self.node, self.open_reply_stream(call.clone(), consistency, deadline).await)
        })
    }

    async fn open_reply_stream(
        self,
        call: RedisCall,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ShardResponse<ReplyStream>, Failure> {
        let shard = self.shard_of_slot(call.slot().expect("a client's read concerns a key"))?;
        if self.node.commands().spans_shards(call.keys(), std::iter::once(&call)) {
            return Box::pin(self.stream_across_shards(call, consistency, deadline)).await;
        }
        let opened = self
            .open_reply_view(PagedShardQuery { shard, query: PagedQuery::Call(call) }, consistency, &[], deadline)
            .await?;
        if let Some(ReplyFragment::Whole(RedisReply::Failed(why))) = opened.body.peek() {
            return Err(why.clone());
        }
        Ok(opened.map(|view| ReplyStream::new(vec![view], [FragmentSource::Copy { view: 0, count: 1 }])))
    }

    /// Opens the values of an `MGET` between two equal [versions](super::cross_shard) of its keys.
    async fn stream_across_shards(
        self,
        mget: RedisCall,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ShardResponse<ReplyStream>, Failure> {
        let owner_of = |key: &[u8]| self.shard_of_slot(Slot::for_key_bytes(key)).unwrap_or(ShardId::META);
        let Some((subcalls, ReplyMerge::Values(_))) = mget.split(owner_of) else {
            return Err(Failure::limit_exceeded(
                "the answer would be too large for keys of several shards; ask for less, or give them a common {tag}",
            ));
        };
        let versions: Vec<_> = subcalls.into_iter().map(|(_, it)| RedisCall::of(&KEYVERSION, it.db, it.args)).collect();
        let read_versions = || async {
            let read = self.read_versions(&versions, consistency, deadline).await;
            read.map_err(|error| PagedReadError::Unavailable(error.to_string()))
        };
        for _ in 0..=READ_ATTEMPTS_MAX {
            let (mut before, items) =
                (read_versions().await?, mget.args.iter().cloned().map(MgetItem::Unread).collect());
            let stream =
                self.stream_values(RedisCall { args: Vec::new(), ..mget }, items, consistency, deadline).await?;
            if read_versions().await?.iter().zip(&before).all(|(after, before)| after.body == before.body) {
                return Ok(before.swap_remove(0).map(|_| stream));
            }
        }
        let mut calls = vec![mget];
        let logged = self.log_calls(&mut calls, deadline).await;
        let logged = logged.map_err(|error| PagedReadError::Unavailable(error.to_string()))?;
        Ok(logged.map(|replies| {
            ReplyStream::new(Vec::new(), replies.into_iter().map(|it| FragmentSource::Ready(ReplyFragment::Whole(it))))
        }))
    }

    /// Completes an `MGET`, of which `mget` is any subcall. The unread keys of a shard are read at one instant.
    pub fn stream_values(
        self,
        mget: RedisCall,
        items: Vec<MgetItem>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ReplyStream, Failure>> {
        Box::pin(
            async move { retry_misplaced!(self.node, self.open_values(&mget, &items, consistency, deadline).await) },
        )
    }

    async fn open_values(
        self,
        mget: &RedisCall,
        items: &[MgetItem],
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ReplyStream, Failure> {
        let (mut indexes, mut calls) = (BTreeMap::new(), Vec::new());
        let mut steps =
            vec![FragmentSource::Ready(ReplyFragment::Begin { shape: ReplyShape::List, len: items.len() as u64 })];
        for item in items {
            steps.push(match item {
                MgetItem::Read(value) => FragmentSource::Ready(ReplyFragment::Whole(value.clone())),
                MgetItem::Unread(key) => {
                    let shard = self.shard_of_slot(Slot::for_key_bytes(key))?;
                    let view = *indexes.entry(shard).or_insert_with(|| {
                        calls.push((shard, RedisCall { args: Vec::new(), ..*mget }));
                        calls.len() - 1
                    });
                    calls[view].1.args.push(key.clone());
                    FragmentSource::Copy { view, count: 1 }
                }
            });
        }
        steps.push(FragmentSource::Ready(ReplyFragment::End));
        let allowed = self.node.authorize(|rights| calls.iter().try_for_each(|(_, call)| rights.check_call(call)));
        allowed.map_err(PagedReadError::from)?;
        let queries =
            calls.into_iter().map(|(shard, call)| PagedShardQuery { shard, query: PagedQuery::Call(call) }).collect();
        let (views, _) = self.open_lists(queries, consistency, deadline).await?;
        Ok(ReplyStream::new(views, steps))
    }

    /// Lists the keys that match a pattern, each shard as of one instant.
    pub fn stream_keys(
        self,
        db: Database,
        pattern: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ReplyStream, Failure>> {
        Box::pin(async move {
            let prefixes = self.permitted_prefixes(&CommandPermission::SCAN, db, literal_prefix(&pattern));
            let prefixes = prefixes.map_err(|denied| Failure::new(FailureKind::NoPermission, denied.to_string()))?;
            let query = |CoveredShard { shard, slots, is_whole }| {
                let (prefixes, pattern) = (prefixes.clone(), pattern.clone());
                let query = if is_whole {
                    PagedQuery::Keys { db, prefixes, pattern }
                } else {
                    PagedQuery::KeysInSlots { db, prefixes, pattern, slots }
                };
                PagedShardQuery { shard, query }
            };
            let open = || async {
                let shards = self.node.shards_covering(&self.node.counted_slots());
                let shards = shards.map_err(|why| PagedReadError::Unavailable(why.to_string()))?;
                let queries = shards.into_iter().map(query).collect();
                self.open_lists(queries, ReadConsistency::Linearizable, deadline).await
            };
            let (views, lens) = retry_misplaced!(self.node, open().await)?;
            let begin = FragmentSource::Ready(ReplyFragment::Begin { shape: ReplyShape::List, len: lens.iter().sum() });
            let keys = lens.into_iter().enumerate().map(|(view, count)| FragmentSource::Copy { view, count });
            Ok(ReplyStream::new(
                views,
                [begin].into_iter().chain(keys).chain([FragmentSource::Ready(ReplyFragment::End)]),
            ))
        })
    }

    /// Opens replies that are lists. Returns their readers, each at its first item, and the lengths of the lists.
    async fn open_lists(
        self,
        queries: Vec<PagedShardQuery>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<(Vec<ReplyView>, Vec<u64>), Failure> {
        let turn = timeout_at(deadline, self.inner.large_replies.opening.lock()).await;
        let _turn = turn.or(Err(PagedReadError::Overloaded))?;
        let (mut views, mut lens) = (Vec::new(), Vec::new());
        for query in queries {
            let mut view = self.open_reply_view(query, consistency, &views, deadline).await?.body;
            match view.next_fragment().await? {
                ReplyFragment::Begin { len, .. } => lens.push(len),
                ReplyFragment::Whole(RedisReply::Failed(why)) => return Err(why),
                ReplyFragment::Whole(_) | ReplyFragment::Piece(_) | ReplyFragment::End => {
                    unreachable!("it answers with a list")
                }
            }
            views.push(view);
        }
        Ok((views, lens))
    }

    fn shard_of_slot(self, slot: Slot) -> Result<ShardId, PagedReadError> {
        let shard = self.inner.ctx.routing_table().shard_for_slot(slot);
        shard.ok_or_else(|| PagedReadError::Unavailable(self.inner.replicas.no_map_refusal().to_string()))
    }
}

impl ReplyStream {
    fn new(views: Vec<ReplyView>, steps: impl IntoIterator<Item = FragmentSource>) -> Self {
        Self { views, steps: steps.into_iter().collect(), depth: 0 }
    }

    /// Returns the next fragments of the reply; none at its end. After an error the reply cannot be completed.
    pub fn next_page(&mut self) -> BoxFuture<'_, Result<Vec<ReplyFragment>, PagedReadError>> {
        Box::pin(async move {
            // A view on this node never waits.
            tokio::task::yield_now().await;
            let (mut page, mut bytes) = (Vec::new(), 0);
            while bytes < limits::REPLY_PAGE_BYTES
                && let Some(step) = self.steps.pop_front()
            {
                let fragment = match step {
                    FragmentSource::Ready(fragment) => fragment,
                    FragmentSource::Copy { count: 0, .. } => continue,
                    FragmentSource::Copy { view, count } => {
                        let fragment = self.views[view].next_fragment().await?;
                        self.depth += usize::from(matches!(fragment, ReplyFragment::Begin { .. }));
                        self.depth -= usize::from(matches!(fragment, ReplyFragment::End));
                        self.steps.push_front(FragmentSource::Copy { view, count: count - u64::from(self.depth == 0) });
                        fragment
                    }
                };
                bytes += fragment.memory_bytes();
                page.push(fragment);
            }
            Ok(page)
        })
    }
}
