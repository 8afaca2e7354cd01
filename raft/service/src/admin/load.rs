//! The batches of patches by which a restore stores keys (decision 40).

use std::collections::BTreeMap;

use futures_util::future::join_all;
use steadfast_raft::node::api::{ReadConsistency, RequestError};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::failure::Failure;
use tokio::time::Instant;

use super::AdminHandle;
use crate::misplaced::retry_misplaced;

impl AdminHandle<'_> {
    /// Applies calls that have been checked. The reply is the first failure among them, if there is one.
    pub(super) async fn load(
        self,
        attempt: Option<u64>,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<RedisReply, RequestError> {
        if calls.iter().any(|call| call.slot().is_none() || call.as_script().is_some()) {
            return Ok(Failure::from("each change of a restore must name a key").into());
        }
        let node = self.node.for_restore(attempt);
        if calls.first().is_some_and(RedisCall::sets_checkpoint) {
            return node.admin().apply_all_or_none(calls, deadline).await;
        }
        node.admin().apply_by_shard(calls, deadline).await
    }

    pub(super) async fn apply_all_or_none(
        self,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<RedisReply, RequestError> {
        Ok(match self.node.keys().exec_transaction(Vec::new(), calls, deadline).await? {
            WriteResult::Undone(why) => why.into(),
            WriteResult::Executed { .. } => RedisReply::Done,
            WriteResult::ConditionFailed { .. } | WriteResult::Aborted { .. } => unreachable!("it has only calls"),
        })
    }

    /// Applies calls that may be repeated, as one write to each shard.
    pub(super) async fn apply_by_shard(
        self,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<RedisReply, RequestError> {
        retry_misplaced!(self.node, self.try_by_shard(&calls, deadline).await)
    }

    async fn try_by_shard(self, calls: &[RedisCall], deadline: Instant) -> Result<RedisReply, RequestError> {
        let table = self.inner.ctx.routing_table();
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for call in calls {
            call.join_to(by_shard.entry(call.slot().and_then(|slot| table.shard_for_slot(slot))).or_default());
        }
        let write = |calls| self.node.keys().run_calls(calls, ReadConsistency::Linearizable, deadline);
        let responses = join_all(by_shard.values_mut().map(write)).await;
        for response in responses {
            if let Some(why) = response?.body.iter().find_map(RedisReply::failure) {
                return Ok(why.clone().into());
            }
        }
        Ok(RedisReply::Done)
    }
}
