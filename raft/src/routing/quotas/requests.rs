//! What nodes ask each other about quotas. Since 0.5.

use std::sync::Arc;

use steadfast_codec::layout;
use steadfast_codec::types::ShardId;
use steadfast_state::entry::namespace::NamespaceTable;
use tokio::time::Instant;

use crate::replica::Shard;
use crate::routing::RequestRouter;
use crate::routing::forward::request_tag;
use crate::routing::request::{AttemptResult, ServeAttemptError, ShardCall, ShardDestination, ShardRequest};

/// Asks a shard how many bytes it holds of each namespace of `table`, linearizably.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::routing) struct QuotaUsageRequest {
    pub(in crate::routing) shard: ShardId,
    pub(super) table: Arc<NamespaceTable>,
}

/// Asks the leader of shard 0 for room for a write that a quota has refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaLoanRequest {
    /// The names of the write's namespaces, each with a shard that it adds to, and the bytes that it wants there.
    pub borrowers: Vec<((String, ShardId), u64)>,
    /// A namespace that has less free is full.
    pub useful_bytes_min: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaLoan {
    Refused,
    /// The borrowers have all that is free, in equal parts, so asking for more changes nothing.
    Last,
    Granted,
}

layout!(struct QuotaUsageRequest { shard, table });
layout!(struct QuotaLoanRequest { borrowers, useful_bytes_min });
layout!(enum QuotaLoan, "loan" { 0 => Refused, 1 => Last, 2 => Granted });

impl ShardCall for QuotaUsageRequest {
    const TAG: u8 = request_tag::QUOTA_USAGE;
    /// The table is the shard's own, with its shares.
    type Response = (Vec<u64>, Arc<NamespaceTable>);
}

impl ShardRequest for QuotaUsageRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.shard)
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<Self::Response> {
        shard.linearizable_barrier(deadline).await.map_err(|failure| router.map_read_error(shard, failure))?;
        let state = &shard.read_applied_state().state;
        if state.seal().is_some() {
            return Err(ServeAttemptError::Retry(None));
        }
        Ok((state.keyspace().quota_usage(&self.table), Arc::clone(state.cluster_map().namespaces())))
    }
}

impl ShardCall for QuotaLoanRequest {
    const TAG: u8 = request_tag::QUOTA_LOAN;
    type Response = QuotaLoan;
}

impl ShardRequest for QuotaLoanRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(ShardId::META)
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    async fn serve(&self, router: &RequestRouter, meta: &Shard, deadline: Instant) -> AttemptResult<QuotaLoan> {
        if !router.replicas.is_confirmed_leader(meta) {
            return Err(ServeAttemptError::Retry(None));
        }
        router.lend_quota(self, deadline).await.ok_or(ServeAttemptError::Retry(None))
    }
}
