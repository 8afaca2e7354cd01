//! The arithmetic of one quota's shares.

use steadfast_state::entry::namespace::NamespaceTable;

/// What one shard has of a namespace.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holding {
    pub(super) slot_count: u64,
    pub(super) used_bytes: u64,
    pub(super) share_bytes: u64,
}

impl Holding {
    pub(super) fn room_bytes(self) -> u64 {
        self.share_bytes.saturating_sub(self.used_bytes)
    }

    /// Returns the most that the shard can come to hold.
    pub(super) fn claimed_bytes(self) -> u64 {
        self.share_bytes.max(self.used_bytes)
    }
}

pub(super) fn sum(holdings: &[Holding], of: impl Fn(Holding) -> u64) -> u64 {
    holdings.iter().copied().map(of).fold(0, u64::saturating_add)
}

/// Returns shares that add up to no more than the quota. Each shard keeps what it uses. The `borrowers`, each an index
/// with the bytes that it wants, divide what is free by max-min fairness, and get half of the rest in equal parts. The
/// remainder is divided by slots.
pub(super) fn exclusive_shares(quota_bytes: u64, holdings: &[Holding], borrowers: &[(usize, u64)]) -> Vec<u64> {
    let fraction = NamespaceTable::fraction_of_quota;
    let (used_bytes, slot_count) = (sum(holdings, |it| it.used_bytes), sum(holdings, |it| it.slot_count));
    let Some(mut free_bytes) = quota_bytes.checked_sub(used_bytes) else {
        return holdings.iter().map(|it| fraction(quota_bytes, it.used_bytes, used_bytes)).collect();
    };
    let mut loans = borrowers.to_vec();
    loans.sort_by_key(|(_, wanted_bytes)| *wanted_bytes);
    for (served, (_, bytes)) in loans.iter_mut().enumerate() {
        *bytes = (free_bytes / (borrowers.len() - served) as u64).min(*bytes);
        free_bytes -= *bytes;
    }
    let extra_bytes = (free_bytes / 2).checked_div(loans.len() as u64).unwrap_or(0);
    let left_bytes = free_bytes - extra_bytes * loans.len() as u64;
    let mut shares: Vec<_> =
        holdings.iter().map(|it| it.used_bytes + fraction(left_bytes, it.slot_count, slot_count)).collect();
    for (borrower, bytes) in loans {
        shares[borrower] += bytes + extra_bytes;
    }
    shares
}

/// Returns the exclusive shares while nobody borrows: by slots, if every shard's keys fit into that.
pub(super) fn resting_shares(quota_bytes: u64, holdings: &[Holding]) -> Vec<u64> {
    let slot_count = sum(holdings, |it| it.slot_count);
    let by_slots = |it: &Holding| NamespaceTable::fraction_of_quota(quota_bytes, it.slot_count, slot_count);
    let fitting: Option<_> =
        holdings.iter().map(|it| Some(by_slots(it)).filter(|share| it.used_bytes <= *share)).collect();
    fitting.unwrap_or_else(|| exclusive_shares(quota_bytes, holdings, &[]))
}

/// Returns for each shard what it would get by max-min fairness if it wanted everything, and the others what they use.
/// That is at least its slots' part, and at least all that the others leave.
pub(super) fn overlapping_shares(quota_bytes: u64, holdings: &[Holding]) -> Vec<u64> {
    let fraction = NamespaceTable::fraction_of_quota;
    let slot_count = sum(holdings, |it| it.slot_count);
    let mut emptiest_first: Vec<_> = holdings.iter().enumerate().collect();
    emptiest_first.sort_by_key(|(_, it)| (u128::from(it.used_bytes) << u64::BITS) / u128::from(it.slot_count));
    let share_of = |own: usize| {
        let (mut left_bytes, mut left_slots) = (quota_bytes, slot_count);
        for (_, other) in emptiest_first.iter().filter(|(index, _)| *index != own) {
            left_bytes -= other.used_bytes.min(fraction(left_bytes, other.slot_count, left_slots));
            left_slots -= other.slot_count;
        }
        left_bytes
    };
    (0..holdings.len()).map(share_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holdings(used: [u64; 3]) -> Vec<Holding> {
        let holding = |(used_bytes, slot_count)| Holding { slot_count, used_bytes, share_bytes: 0 };
        used.into_iter().zip([2, 1, 1]).map(holding).collect()
    }

    #[test]
    fn exclusive_shares_keep_what_is_used_and_never_exceed_the_quota() {
        assert_eq!(exclusive_shares(1_000, &holdings([0, 600, 0]), &[]), [200, 700, 100]);
        assert_eq!(exclusive_shares(1_000, &holdings([0, 600, 0]), &[(2, 80)]), [80, 640, 280]);
        assert_eq!(exclusive_shares(1_000, &holdings([0, 600, 0]), &[(1, 900), (2, 900)]), [0, 800, 200]);
        assert_eq!(exclusive_shares(1_000, &holdings([0, 600, 0]), &[(1, 900), (2, 10)]), [0, 990, 10]);
        assert_eq!(exclusive_shares(1_000, &holdings([500, 1_500, 0]), &[(2, 1)]), [250, 750, 0]);
    }

    #[test]
    fn overlapping_shares_take_only_an_excess_and_from_the_fullest() {
        assert_eq!(overlapping_shares(1_000, &holdings([0, 0, 0])), [1_000; 3]);
        assert_eq!(overlapping_shares(1_000, &holdings([100, 900, 0])), [667, 900, 450]);
        assert_eq!(overlapping_shares(1_000, &holdings([100, 900, 900])), [500, 450, 450]);
    }
}
