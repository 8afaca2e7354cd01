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

/// Asks a shard how many bytes it holds of each share of `table`, linearizably.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::routing) struct QuotaUsageRequest {
    pub(in crate::routing) shard: ShardId,
    pub(super) table: Arc<NamespaceTable>,
}

/// The name of a namespace, a shard, and the bytes that are asked for there.
pub type QuotaBorrower = ((String, ShardId), u64);

/// Asks the leader of shard 0 for the shares that the refusals of a write have named: for all, or for none. Since 0.6.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaNeedsRequest {
    pub borrowers: Vec<QuotaBorrower>,
}

/// What the bytes of a [`QuotaBorrower`] mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoanTerms {
    /// The least share with which the write can pass.
    Needs,
    /// A guess at what the write adds.
    Estimates { useful_bytes_min: u64 },
}

/// Asks the leader of shard 0 for room for a write whose refusal has named no need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaLoanRequest {
    /// The names of the write's namespaces, each with a shard that it adds to, and the bytes that it wants there.
    pub borrowers: Vec<QuotaBorrower>,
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
layout!(struct QuotaNeedsRequest { borrowers });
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
        let terms = LoanTerms::Estimates { useful_bytes_min: self.useful_bytes_min };
        router.lend_quota(meta, &self.borrowers, terms, deadline).await.ok_or(ServeAttemptError::Retry(None))
    }
}

impl ShardCall for QuotaNeedsRequest {
    const TAG: u8 = request_tag::QUOTA_NEEDS;
    type Response = QuotaLoan;
}

impl ShardRequest for QuotaNeedsRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(ShardId::META)
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    async fn serve(&self, router: &RequestRouter, meta: &Shard, deadline: Instant) -> AttemptResult<QuotaLoan> {
        router.lend_quota(meta, &self.borrowers, LoanTerms::Needs, deadline).await.ok_or(ServeAttemptError::Retry(None))
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::Encode;

    use super::*;

    #[test]
    fn needs_encoding_is_stable() {
        let request = QuotaNeedsRequest { borrowers: vec![(("n".into(), ShardId(3)), 9)] };
        let golden = b"\x19\0\x01\0\x01n\0\0\0\x03\0\0\0\0\0\0\0\x09";
        assert_eq!((QuotaNeedsRequest::TAG, &request).to_bytes(), golden[..]);
    }
}
