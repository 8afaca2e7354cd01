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

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::ShardId;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::follower::ShardFollower;
use super::{ChangeFeed, InvalidatedKeys};
use crate::node::api::RequestRefusal;
use crate::replica::history::WatchEventCursor;
use crate::service::events::EventsHandle;
use crate::sys::runtime::watch;

/// How long a shard may go without a quorum confirming that its changes are all reported, before all keys count as
/// changed.
pub const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How often an `InvalidationFeed` confirms that it has reported all that a shard has committed.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(200);

/// Reports every key that changes from now on, in all shards, to caches that must never stay stale.
#[derive(Debug)]
pub struct InvalidationFeed {
    feed: Arc<ChangeFeed>,
    shards: Vec<TailedShard>,
}

/// How far an [`InvalidationFeed`] has come in one shard.
#[derive(Debug)]
struct TailedShard {
    shard: ShardId,
    /// All events before this cursor have been reported.
    reported: watch::LatestValueSender<WatchEventCursor>,
    /// Every change that the shard acknowledged before this time has been reported.
    confirmed_at: Mutex<Instant>,
}

impl EventsHandle<'_> {
    /// Returns a feed of the changes of all keys, whatever the caller's rights. The feed does nothing until it is
    /// [run](InvalidationFeed::run).
    pub fn tail_changes(self) -> Result<InvalidationFeed, RequestRefusal> {
        let tailed = |shard| TailedShard {
            shard,
            reported: watch::LatestValueSender::default(),
            confirmed_at: Mutex::new(Instant::now()),
        };
        let shards = self.inner.replicas.all_data_shard_ids_in_cluster()?.into_iter().map(tailed).collect();
        Ok(InvalidationFeed { feed: Arc::clone(&self.inner.feed), shards })
    }
}

impl InvalidationFeed {
    /// Passes the changed keys to `report`, and never returns.
    pub async fn run(&self, report: impl Fn(InvalidatedKeys)) {
        let shards = self.shards.iter().map(|it| join(self.follow(it, &report), self.keep_confirming(it)));
        join(join_all(shards), self.report_silence(&report)).await;
    }

    /// Waits until every change that the chosen shards have acknowledged is reported. Returns false if that takes too
    /// long.
    pub async fn catch_up(&self, is_chosen: impl Fn(ShardId) -> bool) -> bool {
        let chosen = self.shards.iter().filter(|it| is_chosen(it.shard));
        join_all(chosen.map(|it| self.confirm(it))).await.into_iter().all(|is_confirmed| is_confirmed)
    }

    async fn confirm(&self, tailed: &TailedShard) -> bool {
        let began = Instant::now();
        let deadline = began + SILENCE_MAX;
        let Ok(head) = self.feed.head_cursor(tailed.shard, deadline).await else { return false };
        let mut reported = tailed.reported.subscribe();
        let is_reached = timeout_at(deadline, reported.wait_for(|cursor| head <= *cursor)).await.is_ok();
        if is_reached {
            let mut confirmed_at = tailed.confirmed_at.lock();
            *confirmed_at = began.max(*confirmed_at);
        }
        is_reached
    }

    async fn keep_confirming(&self, tailed: &TailedShard) {
        loop {
            let next = Instant::now() + CONFIRM_INTERVAL;
            self.confirm(tailed).await;
            sleep_until(next).await;
        }
    }

    /// Keeps reporting that all keys may have changed while no quorum confirms a shard's position, because reads may
    /// still succeed.
    async fn report_silence(&self, report: &impl Fn(InvalidatedKeys)) {
        loop {
            let confirmed_at = |it: &TailedShard| *it.confirmed_at.lock();
            let now = Instant::now();
            let due = self.shards.iter().map(confirmed_at).min().unwrap_or(now) + SILENCE_MAX;
            if now < due {
                sleep_until(due).await;
            } else {
                report(InvalidatedKeys::All);
                sleep(CONFIRM_INTERVAL).await;
            }
        }
    }

    async fn follow(&self, tailed: &TailedShard, report: &impl Fn(InvalidatedKeys)) {
        let cursor = loop {
            match self.feed.head_cursor(tailed.shard, Instant::now() + SILENCE_MAX).await {
                Ok(cursor) => break cursor,
                Err(_unreachable) => sleep(limits::WATCH_RETRY_INTERVAL).await,
            }
        };
        // Keys may have been read before this position was known.
        report(InvalidatedKeys::All);
        let mut follower = ShardFollower::new(tailed.shard, cursor);
        loop {
            tailed.reported.send_replace(follower.cursor);
            report(follower.next_changes(&self.feed).await);
            yield_now().await;
        }
    }
}
