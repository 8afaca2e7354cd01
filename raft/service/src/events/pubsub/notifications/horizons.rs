//! Keeps the notifications of earlier writes from a new subscription. They are published some milliseconds late, so a
//! client can subscribe in between.
//!
//! A write is earlier if this node has applied or acknowledged it. So is a commit across shards that has locked the key
//! by then: its revision is fixed, and reads of the key wait for it.
//!
//! The leaders are not asked how far they are. Many clients write without waiting for their subscription's
//! confirmation, and such a write could overtake the question and lose its notification.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use steadfast_codec::types::{Revision, ShardId};
use steadfast_state::keyspace::event::{FIELD_EXPIRY, KeyEffect, KeyEvent};

/// Most horizons of a shard whose notifications lag. Without the oldest, subscriptions only get more.
const HORIZONS_MAX: usize = 1_024;

/// The horizons of the shards whose notifications are being published.
#[derive(Debug, Default)]
pub(super) struct NotifyHorizons(Mutex<BTreeMap<ShardId, ShardHorizons>>);

#[derive(Debug, Default)]
struct ShardHorizons {
    /// The highest revision of the writes that this node has forwarded and acknowledged.
    acknowledged: Revision,
    /// In the order of their revisions.
    ahead: VecDeque<Horizon>,
}

/// The writes up to `revision` are only for this many of the node's first subscriptions.
#[derive(Clone, Copy, Debug)]
struct Horizon {
    revision: Revision,
    subscriptions: u64,
}

/// Keeps a shard's horizons until it is dropped.
#[derive(Debug)]
pub(super) struct KeptHorizons<'a> {
    all: &'a NotifyHorizons,
    shard: ShardId,
}

impl NotifyHorizons {
    pub(super) fn keep(&self, shard: ShardId) -> KeptHorizons<'_> {
        self.0.lock().insert(shard, ShardHorizons::default());
        KeptHorizons { all: self, shard }
    }

    pub(super) fn note_acknowledged(&self, shard: ShardId, revision: Revision) {
        if let Some(horizons) = self.0.lock().get_mut(&shard) {
            horizons.acknowledged = horizons.acknowledged.max(revision);
        }
    }

    /// Sets a horizon in each shard, for the subscriptions that are made from now on.
    pub(super) fn set(&self, applied_here: impl Fn(ShardId) -> Revision, subscriptions_made: impl Fn() -> u64) {
        let mut shards = self.0.lock();
        for (shard, ShardHorizons { acknowledged, ahead }) in &mut *shards {
            let revision = applied_here(*shard).max(*acknowledged);
            if ahead.back().is_some_and(|last| revision <= last.revision) {
                continue;
            }
            if ahead.len() == HORIZONS_MAX {
                ahead.pop_front();
            }
            // Counted after the revision was read, so that no subscription from before a write goes without it.
            ahead.push_back(Horizon { revision, subscriptions: subscriptions_made() });
        }
    }
}

impl KeptHorizons<'_> {
    /// Returns for how many of the node's first subscriptions the shard's next event is. `made` is the present count.
    pub(super) fn audience(&self, event: &KeyEvent, made: u64) -> u64 {
        let mut shards = self.all.0.lock();
        let Some(ShardHorizons { ahead, .. }) = shards.get_mut(&self.shard) else { return made };
        while ahead.front().is_some_and(|first| first.revision < event.revision) {
            ahead.pop_front();
        }
        // An expiry can keep the revision of the write before it.
        let is_expiry = event.effect == KeyEffect::Expired || event.operation_name() == FIELD_EXPIRY;
        let covering = ahead.iter().find(|it| !is_expiry || event.revision < it.revision);
        covering.map_or(made, |it| it.subscriptions)
    }
}

impl Drop for KeptHorizons<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.shard);
    }
}
