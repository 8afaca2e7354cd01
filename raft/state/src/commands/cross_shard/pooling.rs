//! Lets a request use in one shard the room of a quota that it frees in another (decision 36).
//!
//! No loan can give it that room, which is in use until the request commits. So a request that a share has refused runs
//! again, with an *advance* on each of its shards' shares. If those shards together have room for the result, the
//! advances are taken back, and the shares move to where the bytes have gone, in the same commit. So the shards can
//! together come to hold no more than before.

use std::collections::BTreeSet;

use steadfast_codec::types::{ShardId, Slot};

use super::keyspace::{CrossShardKeyspace, CrossShardStepError, Interruption};
use super::workspace::{PartWrite, ShardShares};
use crate::entry::namespace::{NamespaceLimit, NamespaceTable, NamespaceViolation};
use crate::entry::reply::WriteResult;
use crate::entry::request::WriteRequest;
use crate::failure::{Failure, FailureKind, QuotaNeed};

/// More than any shard holds, and far from an overflow.
const ADVANCE_BYTES_MAX: u64 = 1 << 60;

type RequestRun = Result<WriteResult, CrossShardStepError>;

/// One shard's share of a quota, and its use before and after a request.
#[derive(Clone, Copy, Debug)]
struct PooledShare {
    share_bytes: u64,
    bytes_before: u64,
    bytes_after: u64,
}

impl CrossShardKeyspace {
    /// Runs a request, and again with pooled shares if one of them has refused it.
    pub(super) fn run_pooling_shares(
        &mut self,
        request: &WriteRequest,
        mut run: impl FnMut(&mut Self) -> RequestRun,
    ) -> RequestRun {
        let Some(quotas) = self.quotas.clone().filter(|_| !self.is_replay) else { return run(self) };
        let (start, budget) = (self.savepoint(), self.budget);
        let first = run(self);
        let Some(need) = need_of(&first).filter(|_| self.interruption.is_none()) else { return first };
        let shards = self.pooled_shards(request);
        if shards.len() < 2 {
            return first;
        }
        self.roll_back_to(start);

        // Only the request's own messages count against its budget.
        self.budget.round_trips = usize::MAX;
        let before = self.shares_of(&shards)?;
        let Some(advances) = advances_for(&quotas, &before) else { return first };
        let start = self.savepoint();
        self.move_shares(&shards, quotas.version, vec![advances.clone(); shards.len()])?;
        self.budget = budget;
        let written_before = self.written_bytes();
        let second = run(self);
        let has_written = written_before < self.written_bytes();
        if !has_written || self.interruption.is_some() || matches!(second, Err(_) | Ok(WriteResult::Undone(_))) {
            self.roll_back_to(start);
            // The first run has taken some of its time, and after a loan it needs only one.
            let is_late =
                |it: &WriteResult| it.was_undone_by(FailureKind::Busy) || it.was_undone_by(FailureKind::ScriptTimeout);
            return if second.as_ref().is_ok_and(is_late) { first } else { second };
        }

        self.budget.round_trips = usize::MAX;
        let after = self.shares_of(&shards)?;
        let mut moves = vec![vec![0_i64; advances.len()]; shards.len()];
        for (index, advance) in advances.into_iter().enumerate().filter(|(it, _)| before[0].table.share_lends(*it)) {
            let pool: Vec<_> = before.iter().zip(&after).map(|(old, new)| PooledShare::of(index, old, new)).collect();
            let Some(shares) = settled_shares(&pool) else {
                self.roll_back_to(start);
                // Each attempt names the same shard, since its node borrows for all that were named.
                let slot = request.written_keys().next().map_or(need.slot, |key| Slot::for_key(&key));
                let at = shards.iter().position(|it| *it == self.owner_of_slot(slot));
                let Some(at) = at.filter(|_| has_freed_room(&before, &after)) else { return first };
                let namespace = before[0].table.namespace_of_share(index).name.clone();
                return refusal(request, namespace, QuotaNeed { slot, share_bytes: needed_share(&pool, at) });
            };
            for ((bytes, share), old) in moves.iter_mut().zip(shares).zip(&pool) {
                bytes[index] = share.wrapping_sub(old.share_bytes).cast_signed() - advance;
            }
        }
        if !self.may_move_shares {
            return Err(self.interrupt(Interruption::MovesShares).into());
        }
        self.move_shares(&shards, quotas.version, moves)?;
        second
    }

    /// Returns the shards that a request may write to, as far as they are known. Others enforce their own shares.
    fn pooled_shards(&self, request: &WriteRequest) -> Vec<ShardId> {
        let mut shards: BTreeSet<_> = request.written_keys().map(|key| self.owner_of(key.as_bytes())).collect();
        if request.has_scripts() {
            shards.extend(self.used_shards());
        }
        shards.into_iter().collect()
    }

    fn shares_of(&mut self, shards: &[ShardId]) -> Result<Vec<ShardShares>, Failure> {
        shards.iter().map(|shard| self.shares(*shard)).collect()
    }

    /// `moves` has for each of `shards` what is added to each of its shares.
    fn move_shares(&mut self, shards: &[ShardId], version: u64, moves: Vec<Vec<i64>>) -> Result<(), Failure> {
        for (shard, bytes) in shards.iter().zip(moves) {
            self.run_writes(*shard, vec![PartWrite::MoveShares { version, bytes }], usize::MAX)?;
        }
        Ok(())
    }
}

impl PooledShare {
    fn of(index: usize, before: &ShardShares, after: &ShardShares) -> Self {
        let share_bytes = before.table.share_bytes(index).unwrap_or(0);
        Self { share_bytes, bytes_before: before.usage[index], bytes_after: after.usage[index] }
    }

    /// Returns the most that the shard could come to hold before the request.
    fn claimed_bytes(self) -> u64 {
        self.share_bytes.max(self.bytes_before)
    }

    fn lacking_bytes(self) -> u64 {
        self.bytes_after.saturating_sub(self.claimed_bytes())
    }
}

fn need_of(ran: &RequestRun) -> Option<QuotaNeed> {
    match ran {
        Ok(WriteResult::Undone(why)) => why.quota_need().map(|(_, need)| need),
        Err(CrossShardStepError::OverLimit(violation)) => violation.need,
        Ok(_) | Err(_) => None,
    }
}

/// Returns for each share an advance that no request which fits can exceed. `None`: a change of the namespaces has yet
/// to reach some of the shards.
fn advances_for(quotas: &NamespaceTable, shards: &[ShardShares]) -> Option<Vec<i64>> {
    let table = &shards.first()?.table;
    let is_current = |it: &ShardShares| it.table.version == quotas.version && it.usage.len() == table.share_count();
    let advance = |index: usize| {
        let Some(quota_bytes) = quotas.namespace_of_share(index).quota_bytes.filter(|_| table.share_lends(index))
        else {
            return 0;
        };
        let bytes = shards.iter().map(|it| it.usage[index]).fold(quota_bytes, u64::saturating_add);
        bytes.min(ADVANCE_BYTES_MAX).cast_signed()
    };
    shards.iter().all(is_current).then(|| (0..table.share_count()).map(advance).collect())
}

/// Returns the shares after the shards with room have given the others what they lack. `None`: there is too little.
fn settled_shares(pool: &[PooledShare]) -> Option<Vec<u64>> {
    let mut owed_bytes: u64 = pool.iter().map(|it| it.lacking_bytes()).sum();
    let mut shares = Vec::with_capacity(pool.len());
    for it in pool {
        let given_bytes = it.claimed_bytes().saturating_sub(it.bytes_after).min(owed_bytes);
        owed_bytes -= given_bytes;
        shares.push(it.share_bytes.min(it.claimed_bytes() - given_bytes) + it.lacking_bytes());
    }
    (owed_bytes == 0).then_some(shares)
}

/// Whether a request has freed room in any namespace that lends. If not, the needs that its shards name are right.
fn has_freed_room(before: &[ShardShares], after: &[ShardShares]) -> bool {
    before.iter().zip(after).any(|(old, new)| {
        (0..old.usage.len()).any(|index| old.table.share_lends(index) && new.usage[index] < old.usage[index])
    })
}

/// Returns the share with which the shard at `at` has room for all that the request adds in sum.
fn needed_share(pool: &[PooledShare], at: usize) -> u64 {
    let bytes_before: u64 = pool.iter().map(|it| it.bytes_before).sum();
    let bytes_after: u64 = pool.iter().map(|it| it.bytes_after).sum();
    pool[at].bytes_before + bytes_after.saturating_sub(bytes_before)
}

fn refusal(request: &WriteRequest, namespace: String, need: QuotaNeed) -> RequestRun {
    let (limit, bytes_max) = (NamespaceLimit::Quota, need.share_bytes);
    let violation = NamespaceViolation { limit, bytes_max, namespace, need: Some(need) };
    match request.batch_options() {
        Some(_) => Ok(WriteResult::Undone(Failure::from(&violation))),
        None => Err(CrossShardStepError::OverLimit(violation)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(shards: [(u64, u64, u64); 2]) -> [PooledShare; 2] {
        shards.map(|(share_bytes, bytes_before, bytes_after)| PooledShare { share_bytes, bytes_before, bytes_after })
    }

    #[test]
    fn shares_move_only_by_what_is_lacking_and_only_if_there_is_room() {
        assert_eq!(settled_shares(&pool([(47, 40, 0), (7, 0, 40)])), Some(vec![14, 40]));
        assert_eq!(settled_shares(&pool([(7, 0, 54), (47, 40, 0)])), Some(vec![54, 0]));
        assert_eq!(settled_shares(&pool([(7, 0, 55), (47, 40, 0)])), None);
        assert_eq!(needed_share(&pool([(7, 2, 57), (47, 40, 0)]), 0), 17);
        assert_eq!(needed_share(&pool([(7, 0, 55), (47, 40, 40)]), 0), 55);
    }

    #[test]
    fn shards_that_are_over_their_shares_move_bytes_but_add_none() {
        assert_eq!(settled_shares(&pool([(30, 40, 35), (5, 10, 15)])), Some(vec![30, 10]));
        assert_eq!(settled_shares(&pool([(30, 40, 35), (5, 10, 16)])), None);
    }
}
