//! What the shards have said of their namespaces, and which shares follow from that.

use std::sync::Arc;

use steadfast_codec::types::{ShardId, Slot};
use steadfast_state::entry::namespace::NamespaceTable;
use tokio::time::Instant;

use super::division::{Holding, exclusive_shares, overlapping_shares, resting_shares, sum};
use super::requests::{LoanTerms, QuotaBorrower, QuotaLoan};

/// A pass that raises no share is skipped, unless it lowers some shard's room by one part in this many.
const NOTABLE_CHANGE_DIVISOR: u64 = 8;

#[derive(Debug)]
pub(in crate::routing) struct QuotaSurvey {
    pub(super) began_at: Instant,
    pub(super) table: Arc<NamespaceTable>,
    /// The shards that have answered.
    pub(super) shards: Vec<ShardQuotas>,
    /// Whether shards have been left out for their version of the namespaces.
    pub(super) has_outdated_shards: bool,
}

#[derive(Debug)]
pub(super) struct ShardQuotas {
    pub(super) id: ShardId,
    pub(super) slot_count: u64,
    pub(super) usage: Vec<u64>,
    pub(super) shares: Arc<NamespaceTable>,
}

/// For each index of a share, the new shares of the surveyed shards. `None`: they stay.
pub(super) type ShareChanges = Vec<Option<Vec<u64>>>;

impl QuotaSurvey {
    pub(super) fn is_complete(&self) -> bool {
        self.shards.iter().map(|it| it.slot_count).sum::<u64>() == u64::from(Slot::COUNT)
    }

    /// Leaves out the shards that have another version of the namespaces.
    pub(super) fn of_current_shards(mut self) -> Self {
        self.has_outdated_shards = self.shards.iter().any(|it| it.shares.version != self.table.version);
        self.shards.retain(|it| it.shares.version == self.table.version);
        self
    }

    pub(super) fn holdings(&self, index: usize) -> Vec<Holding> {
        let holding = |shard: &ShardQuotas| Holding {
            slot_count: shard.slot_count,
            used_bytes: shard.usage[index],
            share_bytes: shard.shares.share_bytes(index).unwrap_or(0),
        };
        self.shards.iter().map(holding).collect()
    }

    /// Returns what the surveyed shards may divide. A shard that is silent keeps its share.
    pub(super) fn divisible_bytes(&self, index: usize) -> Option<u64> {
        let quota_bytes =
            self.table.share_bytes(index).and(self.table.namespace_of_share(index).divided_quota_bytes())?;
        let held_bytes = if self.is_complete() { u64::MAX } else { sum(&self.holdings(index), |it| it.share_bytes) };
        Some(quota_bytes.min(held_bytes))
    }

    /// Returns the shares with which a new version of the namespaces begins. The shards that have it keep theirs.
    pub(super) fn shares_after_edit(&self, index: usize, quota_bytes: u64) -> Vec<u64> {
        let (mut shares, holdings) = (self.shares_by_use(index, quota_bytes), self.holdings(index));
        if !self.table.share_lends(index) {
            return shares;
        }
        let is_current = |at: &usize| self.shards[*at].shares.version == self.table.version;
        let (current, outdated): (Vec<_>, Vec<_>) = (0..holdings.len()).partition(is_current);
        let taken = current.iter().map(|at| holdings[*at].claimed_bytes());
        let mut free_bytes =
            taken.chain(outdated.iter().map(|at| holdings[*at].used_bytes)).fold(quota_bytes, u64::saturating_sub);
        for at in outdated {
            shares[at] = shares[at].min(holdings[at].used_bytes + free_bytes);
            free_bytes -= shares[at].saturating_sub(holdings[at].used_bytes);
        }
        shares
    }

    /// Returns a shard's share of a new version of the namespaces, while silent shards may have borrowed any of the rest.
    pub(super) fn share_beside_outage(&self, at: usize, index: usize, by_slots_bytes: u64) -> u64 {
        let (shard, prefix) = (&self.shards[at], &self.table.namespace_of_share(index).prefix);
        let is_same =
            |old: &usize| shard.shares.share_lends(*old) && shard.shares.namespace_of_share(*old).prefix == *prefix;
        let old = (0..shard.shares.share_count()).find(is_same).filter(|_| self.table.share_lends(index));
        old.and_then(|old| shard.shares.share_bytes(old)).unwrap_or(by_slots_bytes).max(shard.usage[index])
    }

    fn shares_by_use(&self, index: usize, quota_bytes: u64) -> Vec<u64> {
        let mut holdings = self.holdings(index);
        if !self.table.share_overlaps(index) {
            return resting_shares(quota_bytes, &holdings);
        }
        // No shard can give up its pinned keys, so the other keys divide what those leave.
        let pinned = self.table.pinned_share_index(index);
        let kept: Vec<_> = self.shards.iter().map(|shard| pinned.map_or(0, |it| shard.usage[it])).collect();
        for (holding, kept_bytes) in holdings.iter_mut().zip(&kept) {
            holding.used_bytes = holding.used_bytes.saturating_sub(*kept_bytes);
        }
        let left_bytes = kept.iter().copied().fold(quota_bytes, u64::saturating_sub);
        overlapping_shares(left_bytes, &holdings)
            .into_iter()
            .zip(kept)
            .map(|(share, kept_bytes)| share + kept_bytes)
            .collect()
    }

    pub(super) fn plan_pass(&self, index: usize, has_fresh_loans: bool) -> Option<Vec<u64>> {
        let (quota_bytes, holdings) = (self.divisible_bytes(index)?, self.holdings(index));
        let shares = self.shares_by_use(index, quota_bytes);
        let is_overdrawn = !self.table.share_overlaps(index) && quota_bytes < sum(&holdings, Holding::claimed_bytes);
        let is_notable = |(holding, share): (&Holding, &u64)| {
            let lowest_ignored = holding.share_bytes - holding.room_bytes() / NOTABLE_CHANGE_DIVISOR;
            !(lowest_ignored..=holding.share_bytes).contains(share)
        };
        let may_move = !has_fresh_loans || !self.table.share_lends(index);
        let is_due = is_overdrawn || holdings.len() == 1 || may_move && holdings.iter().zip(&shares).any(is_notable);
        is_due.then_some(shares)
    }

    pub(super) fn plan_loans(&self, asked: &[QuotaBorrower], terms: LoanTerms) -> (QuotaLoan, ShareChanges) {
        let mut changes: ShareChanges = vec![None; self.table.share_count()];
        let mut loans = Vec::new();
        for (index, change) in changes.iter_mut().enumerate().filter(|(it, _)| self.table.share_lends(*it)) {
            let named = asked.iter().filter(|((name, _), _)| *name == self.table.namespace_of_share(index).name);
            let position = |id: ShardId| self.shards.iter().position(|it| it.id == id);
            let borrowers: Vec<_> = named.filter_map(|((_, id), bytes)| Some((position(*id)?, *bytes))).collect();
            if !borrowers.is_empty() {
                let (loan, shares) = self.plan_loan(index, borrowers, terms);
                loans.push(loan);
                *change = shares;
            }
        }
        let loan = match terms {
            // If no namespace lends, an edit has come between, and the write may pass now.
            LoanTerms::Needs => loans.into_iter().fold(QuotaLoan::Granted, Ord::min),
            // It is not known which namespace has refused.
            LoanTerms::Estimates { .. } => loans.into_iter().fold(QuotaLoan::Refused, Ord::max),
        };
        (loan, changes)
    }

    /// Each of `borrowers` is the position of a shard, with the bytes that are asked for there.
    fn plan_loan(
        &self,
        index: usize,
        mut borrowers: Vec<(usize, u64)>,
        terms: LoanTerms,
    ) -> (QuotaLoan, Option<Vec<u64>>) {
        let (quota_bytes, holdings) = (self.divisible_bytes(index).unwrap_or(0), self.holdings(index));
        let free_bytes = quota_bytes.saturating_sub(sum(&holdings, |it| it.used_bytes));
        let (free_bytes_min, is_last) = match terms {
            LoanTerms::Needs => {
                for (at, bytes) in &mut borrowers {
                    *bytes = bytes.saturating_sub(holdings[*at].used_bytes);
                }
                // A namespace that is over its quota has nothing to lend, even if the write has freed some room first.
                (borrowers.iter().map(|(_, wanted)| *wanted).fold(0, u64::saturating_add).max(1), false)
            }
            LoanTerms::Estimates { useful_bytes_min } => {
                (useful_bytes_min, borrowers.iter().all(|(_, wanted)| free_bytes / borrowers.len() as u64 <= *wanted))
            }
        };
        if free_bytes < free_bytes_min {
            return (QuotaLoan::Refused, None);
        }
        // Another write's loan may have come first.
        let has_room = borrowers
            .iter()
            .all(|(at, wanted)| holdings[*at].used_bytes.saturating_add(*wanted) <= holdings[*at].share_bytes);
        let shares = (!has_room).then(|| exclusive_shares(quota_bytes, &holdings, &borrowers));
        (if is_last { QuotaLoan::Last } else { QuotaLoan::Granted }, shares)
    }
}
