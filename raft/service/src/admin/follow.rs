//! What a replicator asks of the cluster that it fills: a standby, or the successor of a Redis (decision 49).
//!
//! ```text
//!   Begin    raise the replicator's cordon on an empty cluster
//!   Replay   apply the source's changes with their checkpoint, all or none       again and again
//!   End      raise the revisions, and lower the cordon
//!
//!   HandOver raise the cordon on a cluster that serves, which so becomes the standby of its standby
//! ```
//!
//! Each request may be repeated. The checkpoint alone keeps a second replicator out. A restore sends its
//! [batches](super::load) the same way.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use steadfast_backup::checkpoint::Checkpoint;
pub use steadfast_cluster::status::reports::NodeMemoryParts;
use steadfast_codec::types::{LogTime, Revision, ShardId};
use steadfast_codec::{ByteSource, Decode, DecodeError, Encode, LIST32, layout};
use steadfast_io::transport::call::{RawBody, Repeated};
use steadfast_raft::node::api::{ReadConsistency, RequestError, RequestRefusal};
use steadfast_state::commands::validate_call_within;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::library::FunctionLibraries;
use steadfast_state::entry::meta::{CordonHolder, FollowProgress, MetaCommand, RestoreRefusal};
use steadfast_state::failure::Failure;
use steadfast_state::keyspace::checkpoints::{MAIN_CHECKPOINT, PROMOTION_CHECKPOINT};
use steadfast_state::machine::meta::ClusterMap;
use steadfast_state::machine::recovery::revision_floor;
use tokio::time::{Instant, timeout_at};

use super::AdminHandle;
use super::restore::{ClusterSettings, RestoreError};
use crate::keys::views::{VIEW, ViewRequest};

const ENDED: RequestError = RequestError::NotApplied(RequestRefusal::Restore(RestoreRefusal::Superseded));

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowRequest {
    /// Closes a cluster without keys to clients' writes, unless it follows already.
    Begin,
    /// Runs reads. The reply is a list of theirs.
    Read(Vec<RedisCall>),
    /// The reply is the failure of the call that has undone all, if one has.
    Replay(Vec<RedisCall>),
    /// Shows the replicator's progress in the cluster's status and metrics.
    Report(FollowProgress),
    /// Replaces all function libraries by those with this code.
    Libraries(Vec<Bytes>),
    /// The reply lists how many keys each database has, overdue ones included.
    CountKeys,
    /// Opens the cluster to clients, with revisions above any that a source can have that has reached this one.
    End(Revision),
    /// A batch of a restore: of the `attempt` that holds the cordon, or else into a cluster that serves. If it begins
    /// with a checkpoint, it is applied as a `Replay` is. Otherwise each shard applies its calls, perhaps repeatedly.
    /// Since 0.5.
    Load { attempt: Option<u64>, calls: Vec<RedisCall> },
    /// Replaces the settings, unless the request is late: the main checkpoint is no longer this one.
    SettingsAt { checkpoint: Bytes, settings: ClusterSettings },
    /// The reply has the release that all nodes run. Since 0.6, as are the next four.
    Release,
    /// Closes the cluster to clients' writes, unless the request is late: the checkpoint of promotions is no longer this.
    HandOver(Bytes),
    /// `End`, unless the request is late: the main checkpoint is no longer this one.
    EndAt { checkpoint: Bytes, revision: Revision },
    /// The reply has the [`NodeMemoryParts`] of each node that has a limit.
    Memory,
    /// Has the nodes keep a mark for a switch. The reply is 1 if each shard has a replica that still has it, or else 0.
    HoldMark(u64),
}

layout!(enum FollowRequest, "request of a replicator" {
    1 => Begin,
    2 => Read(calls: LIST32),
    3 => Replay(calls: LIST32),
    4 => Report(progress),
    // 5 is retired.
    6 => Libraries(codes),
    7 => CountKeys,
    8 => End(revision),
    9 => Load { attempt, calls: LIST32 },
    10 => SettingsAt { checkpoint, settings },
    11 => Release,
    12 => HandOver(marker),
    13 => EndAt { checkpoint, revision },
    14 => Memory,
    15 => HoldMark(mark),
});

impl FollowRequest {
    /// Begins every message, and ends with the version of its format.
    const MAGIC: [u8; 8] = *b"stdf-fo\x01";

    pub fn to_message(&self) -> Bytes {
        (u64::from_be_bytes(Self::MAGIC), self).to_bytes()
    }

    pub fn from_message(mut message: Bytes) -> Result<Self, DecodeError> {
        if message.read::<u64>()?.to_be_bytes() != Self::MAGIC {
            return Err(DecodeError::invalid("its format is unknown"));
        }
        let request = Self::from_bytes(message)?;
        if matches!(&request, Self::SettingsAt { settings, .. } if !settings.fits_into_entries()) {
            return Err(DecodeError::OutOfBounds { what: "settings" });
        }
        Ok(request)
    }
}

impl<'a> AdminHandle<'a> {
    /// Serves a replicator, who must be an administrator.
    pub fn follow(self, request: FollowRequest, deadline: Instant) -> BoxFuture<'a, Result<RedisReply, RestoreError>> {
        Box::pin(async move {
            self.node.wait_for_supported_release(deadline).await?;
            let settings = self.node.settings();
            match request {
                FollowRequest::Begin => Box::pin(self.begin_following(deadline)).await?,
                FollowRequest::Read(calls) => return Ok(self.read_for_replicator(calls, deadline).await?),
                FollowRequest::Replay(calls) => return Ok(Box::pin(self.replay(calls, deadline)).await?),
                FollowRequest::Report(progress) => {
                    self.inner.router.change_map(MetaCommand::Followed(progress), deadline).await?;
                }
                FollowRequest::Load { attempt, calls } => {
                    return Ok(match calls.iter().try_for_each(|call| self.check_replicator_call(call)) {
                        Ok(()) => Box::pin(self.load(attempt, calls, deadline)).await?,
                        Err(why) => why.into(),
                    });
                }
                FollowRequest::SettingsAt { checkpoint, .. }
                    if checkpoint != self.checkpoint(MAIN_CHECKPOINT, deadline).await? => {}
                FollowRequest::SettingsAt { settings: new, .. } => {
                    let table = settings.routing_table_linearizable(deadline).await?;
                    let node = self.node.for_restore(Some(following_number(table.cluster_map())?));
                    Box::pin(node.admin().replace_settings(&new, table.cluster_map(), deadline)).await?;
                }
                FollowRequest::Libraries(codes) => return Ok(self.replace_libraries(codes, deadline).await?),
                FollowRequest::CountKeys => {
                    let counts = self.count_keys_by_database(deadline).await?.into_iter();
                    return Ok(RedisReply::List(
                        counts.map(|count| RedisReply::Integer(count.cast_signed())).collect(),
                    ));
                }
                FollowRequest::End(revision) => self.end_following(revision, None, deadline).await?,
                FollowRequest::EndAt { checkpoint, revision } => {
                    self.end_following(revision, Some(checkpoint), deadline).await?;
                }
                FollowRequest::Release => {
                    let table = settings.routing_table_linearizable(deadline).await?;
                    return Ok(RedisReply::Bytes(table.cluster_map().release().to_bytes()));
                }
                FollowRequest::Memory => {
                    return Ok(RedisReply::Bytes(self.inner.monitor.memory_parts_of_nodes().to_bytes()));
                }
                FollowRequest::HoldMark(mark) => {
                    return Ok(RedisReply::Integer(Box::pin(self.hold_mark(mark, deadline)).await?.into()));
                }
                FollowRequest::HandOver(marker) => Box::pin(self.hand_over(marker, deadline)).await?,
            }
            Ok(RedisReply::Done)
        })
    }

    async fn begin_following(self, deadline: Instant) -> Result<(), RestoreError> {
        let cordon = loop {
            let table = self.node.settings().routing_table_linearizable(deadline).await?;
            let before = table.cluster_map().restore_cordon();
            if table.cluster_map().has_unfinished_restore() {
                return Err(RequestError::NotApplied(RequestRefusal::Restore(RestoreRefusal::InProgress)).into());
            }
            let cordon = if before.is_following() { before } else { before.next(Some(CordonHolder::Replicator)) };
            // A mistake must not close a cluster that serves, even for a moment.
            if !before.is_following() {
                self.check_no_keys_of_clients(deadline).await?;
            }
            // The cordon may be a handover's, which must not be lowered below.
            if !self.checkpoint(PROMOTION_CHECKPOINT, deadline).await?.is_empty() {
                return Err(RestoreError::Promoted);
            }
            self.replace_cordon(cordon, deadline).await?;
            if self.node.settings().routing_table_linearizable(deadline).await?.cluster_map().restore_cordon() == cordon
            {
                break cordon;
            }
        };
        // Only now can no write come after the check.
        let checked = self.check_no_keys_of_clients(deadline).await;
        if let Err(RestoreError::NotEmpty(_)) = checked {
            self.replace_cordon(cordon.next(None), deadline).await?;
        }
        checked?;
        self.forget_clients(cordon.number, deadline).await?;
        self.raise_revisions(Revision(0), deadline).await?;
        self.node.settings().wait_for_map_propagation(deadline).await;
        Ok(())
    }

    async fn hold_mark(self, mark: u64, deadline: Instant) -> Result<bool, RequestError> {
        let table = self.node.settings().routing_table_linearizable(deadline).await?;
        let data_shards = table.cluster_map().shards().values().filter(|shard| !shard.slots.is_empty());
        let mut lacking: BTreeSet<ShardId> = data_shards.map(|shard| shard.group.shard).collect();
        let mut answers = self.inner.ctx.transport().call_all(VIEW, &ViewRequest::HoldMark(mark));
        let mut held = self.inner.replicas.marks.hold(mark);
        loop {
            lacking.retain(|shard| !held.contains(shard));
            if lacking.is_empty() {
                return Ok(true);
            }
            let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await else { return Ok(false) };
            let shards = answer.ok().and_then(|RawBody(body)| Repeated::<ShardId>::from_bytes(body).ok());
            held = shards.map(|it| it.0).unwrap_or_default();
        }
    }

    async fn hand_over(self, marker: Bytes, deadline: Instant) -> Result<(), RequestError> {
        loop {
            // In this order: whoever opens the cluster again changes the checkpoint first, and then the cordon.
            let before =
                self.node.settings().routing_table_linearizable(deadline).await?.cluster_map().restore_cordon();
            if marker.is_empty() || marker != self.checkpoint(PROMOTION_CHECKPOINT, deadline).await? {
                return Err(ENDED);
            }
            if before.is_restoring() {
                return Err(RequestError::NotApplied(RequestRefusal::Restore(RestoreRefusal::InProgress)));
            }
            let cordon = if before.is_following() { before } else { before.next(Some(CordonHolder::Replicator)) };
            self.replace_cordon(cordon, deadline).await?;
            if self.node.settings().routing_table_linearizable(deadline).await?.cluster_map().restore_cordon() == cordon
            {
                // The other cluster is about to grant the same locks.
                return self.forget_clients(cordon.number, deadline).await;
            }
        }
    }

    async fn check_no_keys_of_clients(self, deadline: Instant) -> Result<(), RestoreError> {
        // In this order, since another replicator may be beginning.
        let keys: u64 = self.count_keys_by_database(deadline).await?.iter().sum();
        if keys == 0 || !self.checkpoint(MAIN_CHECKPOINT, deadline).await?.is_empty() {
            return Ok(());
        }
        Err(RestoreError::NotEmpty(format!("{keys} key{}", if keys == 1 { "" } else { "s" })))
    }

    pub(super) async fn checkpoint(self, number: u16, deadline: Instant) -> Result<Bytes, RequestError> {
        let mut calls = vec![RedisCall::get_checkpoint(number)];
        let read = self.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await?;
        Ok(if let [RedisReply::Bytes(stored)] = &read.body[..] { stored.clone() } else { Bytes::new() })
    }

    /// Ends what the cluster's own clients have left: their locks, ephemeral keys and results say nothing of the source.
    async fn forget_clients(self, attempt: u64, deadline: Instant) -> Result<(), RequestError> {
        let node = self.node.for_restore(Some(attempt));
        loop {
            let table = self.inner.ctx.routing_table();
            let slots = table.cluster_map().shards().values().filter_map(|shard| shard.slots.first());
            let calls = slots.map(|range| RedisCall::forget_clients(*range.start())).collect();
            node.admin().apply_by_shard(calls, deadline).await?;
            if !self.inner.ctx.has_resharded_since(table.slot_map_epoch()) {
                return Ok(());
            }
        }
    }

    async fn raise_revisions(self, reached: Revision, deadline: Instant) -> Result<(), RequestError> {
        let floor = revision_floor(reached, LogTime(self.node.wall_ms()));
        self.send_to_all_data_shards(&MetaCommand::RaiseRevision(floor), deadline).await
    }

    async fn end_following(
        self,
        reached: Revision,
        expected: Option<Bytes>,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let mut cordon =
            self.node.settings().routing_table_linearizable(deadline).await?.cluster_map().restore_cordon();
        if cordon.is_following() {
            // This request may be late, and the replicator have gone on since.
            let stored = self.checkpoint(MAIN_CHECKPOINT, deadline).await?;
            if expected.is_some_and(|it| it.is_empty() || it != stored) {
                return Err(ENDED);
            }
            let checkpoint = Checkpoint::decode(&stored);
            if matches!(checkpoint, Ok(Some(Checkpoint { is_ending: false, .. }))) {
                return Err(RequestError::NotApplied(RequestRefusal::Restore(RestoreRefusal::Following)));
            }
            // The following may have begun under release 0.4. A repeat of this request may have ended it meanwhile.
            match self.forget_clients(cordon.number, deadline).await {
                Err(error) if error != ENDED => return Err(error),
                Ok(()) | Err(_) => {}
            }
            self.raise_revisions(reached, deadline).await?;
            cordon = cordon.next(None);
        }
        // If this is a repeat, some shard may not have heard.
        self.replace_cordon(cordon, deadline).await?;
        self.node.settings().wait_for_map_propagation(deadline).await;
        Ok(())
    }

    async fn read_for_replicator(
        self,
        mut calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<RedisReply, RequestError> {
        if let Err(why) = calls.iter().try_for_each(|call| self.check_replicator_call(call)) {
            return Ok(why.into());
        }
        if calls.iter().any(|call| call.is_write() || call.slot().is_none()) {
            return Ok(Failure::from("a replicator's read must name a key").into());
        }
        let mut replies = Vec::with_capacity(calls.len());
        while !calls.is_empty() {
            let answered = self.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await?.body;
            calls.drain(..answered.len());
            replies.extend(answered);
        }
        Ok(RedisReply::List(replies))
    }

    async fn replay(self, calls: Vec<RedisCall>, deadline: Instant) -> Result<RedisReply, RequestError> {
        let number = match self.inner.ctx.with_cluster_map(following_number) {
            Ok(number) => number,
            Err(_) => following_number(self.node.settings().routing_table_linearizable(deadline).await?.cluster_map())?,
        };
        let calls = calls.into_iter().map(|call| {
            self.check_replicator_call(&call)?;
            // A search that stores what it finds is logged by its effects.
            let search = call.geosearchstore_args();
            search.map(|args| self.node.commands().parse_call(call.db, b"GEOSEARCHSTORE", args)).unwrap_or(Ok(call))
        });
        let calls: Vec<_> = match calls.collect() {
            Ok(calls) => calls,
            Err(why) => return Ok(RedisReply::Failed(why)),
        };
        if calls.first().is_none_or(|call| call.slot().is_none()) {
            return Ok(Failure::from("a replicator's changes begin with their checkpoint").into());
        }
        self.node.for_restore(Some(number)).admin().apply_all_or_none(calls, deadline).await
    }

    fn check_replicator_call(self, call: &RedisCall) -> Result<(), Failure> {
        let commands = self.node.commands();
        call.keys().try_for_each(|key| commands.check_key_size(key))?;
        validate_call_within(call, self.node.cluster_release(), commands.request_limits()).map(drop)
    }

    async fn replace_libraries(self, codes: Vec<Bytes>, deadline: Instant) -> Result<RedisReply, RequestError> {
        let table = self.node.settings().routing_table_linearizable(deadline).await?;
        let node = self.node.for_restore(Some(following_number(table.cluster_map())?));
        let mut new = FunctionLibraries::default();
        for code in codes {
            let parsed = node.settings().parse_library(code).await;
            if let Err(why) = parsed.and_then(|(name, library)| new.add(&name, &library, false)) {
                return Ok(why.into());
            }
        }
        let replace = |libraries: &mut FunctionLibraries| {
            libraries.by_name.clone_from(&new.by_name);
            Ok(())
        };
        Ok(node
            .settings()
            .edit_libraries(&replace, deadline)
            .await?
            .map_or_else(RedisReply::from, |()| RedisReply::Done))
    }
}

/// Returns the number that a replicator's writes name.
fn following_number(map: &ClusterMap) -> Result<u64, RequestError> {
    Some(map.restore_cordon()).filter(|cordon| cordon.is_following()).map(|cordon| cordon.number).ok_or(ENDED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_to_hold_a_mark_keeps_its_bytes() {
        assert_eq!(FollowRequest::HoldMark(7).to_bytes()[..], [15, 0, 0, 0, 0, 0, 0, 0, 7]);
    }
}
