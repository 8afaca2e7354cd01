//! The keys that change from now on, for caches that must never stay stale (decision 26).
//!
//! Unlike a watch, a tail has no position to resume from. Where it cannot name the keys, it reports that all may have
//! changed.
//!
//! # Invariants
//!
//! 1. A change is reported after it was applied, and within [`SILENCE_MAX`] of its acknowledgement: by
//!    its key, or as [`InvalidatedKeys::All`].
//! 2. Silence proves nothing. A shard counts as followed only while the tail keeps reaching positions that a quorum
//!    has just confirmed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, join4};
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::{Revision, ShardId};
use steadfast_raft::node::api::RequestRefusal;
use steadfast_raft::replica::history::WatchEventCursor;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_sys::runtime::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::reader::ShardEventReader;
use super::remote::HistoryRequest;
use super::writes::{RecentWrite, RecentWrites};
use super::{ChangeFeed, InvalidatedKeys};
use crate::events::EventsHandle;

/// How long a shard may go without a quorum confirming that its changes are all reported, before all keys count as
/// changed.
pub const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How often an `InvalidationFeed` confirms that it has reported all that the shards have committed.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(200);

/// Reports every key that changes from now on, in all shards, to caches that must never stay stale.
#[derive(Debug)]
pub struct InvalidationFeed {
    feed: Arc<ChangeFeed>,
    /// For each shard, the cursor before which all its events, and those of its ancestors, have been reported.
    reported: Mutex<BTreeMap<ShardId, Arc<watch::LatestValueSender<WatchEventCursor>>>>,
    /// Every change that was acknowledged before this time has been reported.
    confirmed_at: Mutex<Instant>,
    /// For each shard, the revision of the last event that has been reported.
    revisions: Mutex<BTreeMap<ShardId, Revision>>,
    writes: Arc<RecentWrites>,
}

impl EventsHandle<'_> {
    /// Returns a feed of the changes of all keys, whatever the caller's rights. The feed does nothing until it is
    /// [run](InvalidationFeed::run).
    pub fn tail_changes(self) -> Result<InvalidationFeed, RequestRefusal> {
        self.inner.replicas.all_data_shard_ids_in_cluster()?;
        let feed = Arc::clone(&self.inner.feed);
        let (confirmed_at, writes) = (Mutex::new(Instant::now()), Arc::clone(&feed.writes));
        Ok(InvalidationFeed { feed, reported: Mutex::default(), confirmed_at, revisions: Mutex::default(), writes })
    }
}

impl InvalidationFeed {
    /// Passes the changed keys to `report`, and never returns.
    pub fn run<'a>(&'a self, report: &'a (dyn Fn(InvalidatedKeys) + Sync)) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let following = async {
                loop {
                    let shards = self.feed.ctx.routing_table().data_shards();
                    self.feed.follow_all(shards, |shard, start| self.follow(shard, start, &report)).await;
                }
            };
            join4(following, self.keep_confirming(), self.report_silence(&report), self.report_cordons(&report)).await;
        })
    }

    /// Waits until every change that the chosen shards have acknowledged is reported. Returns false if that takes too
    /// long.
    pub fn catch_up<'a>(&'a self, is_chosen: &'a (dyn Fn(&ShardRecord) -> bool + Sync)) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let deadline = Instant::now() + SILENCE_MAX;
            let Ok(heads) = self.feed.heads(is_chosen, &HistoryRequest::SettledHead, deadline).await else {
                return false;
            };
            let reach = async |(shard, head): (ShardId, WatchEventCursor)| {
                self.reported_of(shard).subscribe().wait_for(|cursor| head <= *cursor).await.is_ok()
            };
            timeout_at(deadline, join_all(heads.into_iter().map(reach))).await.is_ok_and(|all| !all.contains(&false))
        })
    }

    /// Whether this node has acknowledged a write of `key` that may be yet to report. This is only a hint.
    pub fn is_behind_on_key(&self, key: &[u8]) -> bool {
        self.writes.last_of_key(key).is_some_and(|write| self.is_behind_on(write))
    }

    /// Does the same for the writes of all keys.
    pub fn is_behind(&self) -> bool {
        self.writes.last_of_each_shard().into_iter().any(|write| self.is_behind_on(write))
    }

    fn is_behind_on(&self, write: RecentWrite) -> bool {
        let confirmed_at = *self.confirmed_at.lock();
        // After a longer silence, all keys have been reported.
        confirmed_at <= write.acknowledged_at
            && confirmed_at.elapsed() < SILENCE_MAX
            && self.revisions.lock().get(&write.shard).is_none_or(|reported| *reported < write.revision)
    }

    fn reported_of(&self, shard: ShardId) -> Arc<watch::LatestValueSender<WatchEventCursor>> {
        Arc::clone(self.reported.lock().entry(shard).or_default())
    }

    async fn keep_confirming(&self) {
        loop {
            let began = Instant::now();
            if self.catch_up(&|_| true).await {
                *self.confirmed_at.lock() = began;
            }
            sleep_until(began + CONFIRM_INTERVAL).await;
        }
    }

    /// Keeps reporting that all keys may have changed while no quorum confirms a shard's position, because reads may
    /// still succeed.
    async fn report_silence(&self, report: &impl Fn(InvalidatedKeys)) {
        loop {
            let due = *self.confirmed_at.lock() + SILENCE_MAX;
            if Instant::now() < due {
                sleep_until(due).await;
            } else {
                report(InvalidatedKeys::All);
                sleep(CONFIRM_INTERVAL).await;
            }
        }
    }

    /// Reports that all keys may have changed when the cluster stops serving reads: they now change elsewhere.
    async fn report_cordons(&self, report: &impl Fn(InvalidatedKeys)) {
        let mut tables = self.feed.ctx.watch_routing_table();
        while tables.wait_for(|it| it.cluster_map().admit_read(false).is_ok()).await.is_ok()
            && tables.wait_for(|it| it.cluster_map().admit_read(false).is_err()).await.is_ok()
        {
            report(InvalidatedKeys::All);
        }
    }

    /// Reports a shard's changes up to its seal: from `start`, or else from now on.
    async fn follow(&self, shard: ShardId, start: Option<WatchEventCursor>, report: &impl Fn(InvalidatedKeys)) {
        let mut start = start;
        while start.is_none() {
            start = self.feed.find_head(shard, &HistoryRequest::Head, Instant::now() + SILENCE_MAX).await.ok();
            match start {
                // Keys may have been read before this position was known.
                Some(_) => report(InvalidatedKeys::All),
                None => sleep(limits::WATCH_RETRY_INTERVAL).await,
            }
        }
        let mut reader = ShardEventReader::new(shard, start.unwrap_or_default());
        let reported = self.reported_of(shard);
        reported.send_replace(reader.cursor);
        while !reader.is_drained() {
            report(reader.next_changes(&self.feed).await);
            self.revisions.lock().insert(shard, reader.revision);
            reported.send_replace(reader.cursor);
            yield_now().await;
        }
        self.revisions.lock().remove(&shard);
        let table = self.feed.ctx.routing_table();
        self.reported.lock().retain(|shard, _| table.cluster_map().present_or_past_shard(*shard).is_some());
    }
}
