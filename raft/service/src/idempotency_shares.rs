//! Keeps one user from filling the tables of idempotency records for all.
//!
//! A record does not name its user, but each request says how large its shard's table may be. The node that takes a
//! request allows less, the more records the user has made through this node.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits;
use tokio::time::Instant;

/// The bytes of the idempotency records that each user has lately made through this node.
#[derive(Debug, Default)]
pub(crate) struct IdempotencyShares(Mutex<Periods>);

/// The users' bytes in two periods, each as long as a record is kept.
#[derive(Debug, Default)]
struct Periods {
    current: BTreeMap<String, u64>,
    previous: BTreeMap<String, u64>,
    current_since: Option<Instant>,
}

impl IdempotencyShares {
    pub(super) fn count(&self, user: String, bytes: u64, ttl: Duration) {
        let mut periods = self.0.lock();
        periods.advance(ttl);
        *periods.current.entry(user).or_default() += bytes;
    }

    /// Returns up to which size a table takes a user's records. Every user may fill it to `share_bytes`.
    pub(super) fn table_bytes_max(&self, user: &str, share_bytes: u64, ttl: Duration) -> u64 {
        let mut periods = self.0.lock();
        periods.advance(ttl);
        let own_bytes = [&periods.current, &periods.previous].into_iter().filter_map(|it| it.get(user)).sum();
        share_bytes + share_bytes.saturating_sub(own_bytes) / limits::SHARE_MULTIPLE_MAX
    }
}

impl Periods {
    fn advance(&mut self, ttl: Duration) {
        let age = self.current_since.get_or_insert_with(Instant::now).elapsed();
        if ttl <= age {
            let previous = if age < 2 * ttl { std::mem::take(&mut self.current) } else { BTreeMap::new() };
            *self = Self { previous, current: BTreeMap::new(), current_since: Some(Instant::now()) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn user_with_many_records_leaves_room_to_others_until_those_have_expired() {
        let (shares, ttl) = (IdempotencyShares::default(), Duration::from_secs(600));
        let allowed = || ["busy", "other"].map(|user| shares.table_bytes_max(user, 4_000, ttl));
        shares.count("busy".to_owned(), 2_000, ttl);
        assert_eq!(allowed(), [4_500, 5_000]);
        shares.count("busy".to_owned(), 9_000, ttl);
        for expected in [[4_000, 5_000], [4_000, 5_000], [5_000, 5_000]] {
            assert_eq!(allowed(), expected);
            tokio::time::advance(ttl).await;
        }
    }
}
