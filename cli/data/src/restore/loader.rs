//! Sends the keys of a backup as [batches of patches](crate::load).

use steadfast_backup::checkpoint::RestorePosition;
use steadfast_codec::types::{Key, LogTime, ValueMetadata};
use steadfast_codec::{Decode, Encode};
use steadfast_state::commands::following::patch::calls_that_store;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::keyspace::checkpoints::MAIN_CHECKPOINT;
use steadfast_state::machine::StoredKeyValue;
use steadfast_state::rules::Rule;
use steadfast_state::values::collection::KeyContent;
use steadfast_sys::mutant::Mutant;

use crate::environment::random_number;
use crate::load::CallBatch;
use crate::load::cluster::{BatchSender, HeldCheckpoint, LoadError, TargetCluster};
use crate::load::staging::Stager;

#[derive(Debug)]
pub(crate) struct KeyLoader<'a> {
    cluster: &'a TargetCluster,
    sender: BatchSender,
    /// `None`: no key is divided among batches, and nobody else writes, so a repeated batch changes nothing.
    checkpoint: Option<HeldCheckpoint>,
    holder: u64,
    batches: u64,
    stager: Stager,
    batch: CallBatch,
}

impl<'a> KeyLoader<'a> {
    /// Returns a loader for the keys of a whole restore that each fit into a batch.
    pub(crate) fn of_whole_keys(cluster: &'a TargetCluster, sender: BatchSender) -> Self {
        let stager = Stager::new(Some(MAIN_CHECKPOINT), false);
        Self { cluster, sender, checkpoint: None, holder: 0, batches: 0, stager, batch: CallBatch::default() }
    }

    /// Takes a checkpoint over. Its last holder can then write nothing more, and the key that it was building is gone.
    pub(crate) async fn under_checkpoint(
        cluster: &'a TargetCluster,
        sender: BatchSender,
        number: u16,
        if_absent: bool,
    ) -> Result<Self, LoadError> {
        let stager = Stager::new((!Mutant::LargeKeyNotStaged.is_enabled()).then_some(number), if_absent);
        let mut loader = Self { holder: random_number(), stager, ..Self::of_whole_keys(cluster, sender) };
        loop {
            let held = cluster.read_checkpoint(number).await?;
            if let Some(staging) = staging_key_in(&held) {
                loader.batch.push(RedisCall::delete(&staging));
            }
            loader.checkpoint = Some(held);
            match loader.send_batch().await {
                Err(LoadError::Superseded) => {}
                sent => return sent.map(|()| loader),
            }
        }
    }

    /// Returns whether the key has yet to expire. If not, it still replaces what the cluster has under its name.
    pub(crate) async fn store(&mut self, stored: &StoredKeyValue, now: LogTime) -> Result<bool, LoadError> {
        let content = match stored.content().without_expired(now) {
            // Such a cluster would keep the claim of another cluster's client, and nobody would replace the item.
            KeyContent::Value(value) if self.cluster.lacks(Rule::MemcachedItemsAreMarked) => {
                let metadata = ValueMetadata { is_claimed: false, is_item: false, ..value.metadata() };
                KeyContent::Value(value.with_metadata(metadata))
            }
            content @ (KeyContent::Value(_) | KeyContent::Collection(_)) => content,
        };
        let mut patches = Vec::new();
        calls_that_store(&stored.to_key(), &content, stored.deadline(), &mut |patch| patches.push(patch));
        for (index, patch) in patches.into_iter().enumerate() {
            if self.batch.is_full() && (index == 0 || self.checkpoint.is_some()) {
                self.send_batch().await?;
            }
            self.stager.add(patch, &mut self.batch);
        }
        self.stager.finish_key(&mut self.batch);
        Ok(stored.exists_at(now))
    }

    pub(crate) async fn delete(&mut self, key: &Key) -> Result<(), LoadError> {
        if self.batch.is_full() {
            self.send_batch().await?;
        }
        self.batch.push(RedisCall::delete(key));
        Ok(())
    }

    /// Sends what has not been sent.
    pub(crate) async fn flush(&mut self) -> Result<(), LoadError> {
        if self.batch.calls.is_empty() { Ok(()) } else { self.send_batch().await }
    }

    async fn send_batch(&mut self) -> Result<(), LoadError> {
        let calls = std::mem::take(&mut self.batch).calls;
        self.batches += 1;
        let Some(held) = &mut self.checkpoint else {
            return self.cluster.ask(&self.sender.request(calls)).await.map(drop);
        };
        let next: RestorePosition = (self.holder, self.batches, self.stager.unfinished().map(|it| it.staging.clone()));
        self.cluster.commit(self.sender, held, next.to_bytes(), calls).await
    }
}

/// Returns the key that the last holder of a checkpoint was building.
pub(super) fn staging_key_in(held: &HeldCheckpoint) -> Option<Key> {
    RestorePosition::from_bytes(held.stored.clone()).ok()?.2
}
