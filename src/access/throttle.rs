//! Failed logins slow down: after ten from one source, one attempt a second gets its turn.
//!
//! Sources share a fixed number of lines, by a hash that they cannot predict, so any number of them takes the same
//! memory. An attempt counts as failed until it has succeeded: hanging up early saves nothing.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

const LINES: u16 = 4_096;
/// What a failure costs.
const PENALTY: Duration = Duration::from_secs(1);
/// How much a source may owe before it waits.
const CREDIT: Duration = Duration::from_secs(9);

#[derive(Debug)]
pub(super) struct Throttle {
    hasher: RandomState,
    /// For each line, when its failures are paid off.
    lines: Box<[Mutex<Instant>]>,
}

/// The right to one attempt. The others of its line wait until it is dropped.
pub(super) struct Turn<'a>(MutexGuard<'a, Instant>);

impl Throttle {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { hasher: RandomState::new(), lines: (0..LINES).map(|_| Mutex::new(now)).collect() }
    }

    /// Waits for the turn of an attempt from `source`, among those for the same user.
    pub(super) async fn turn(&self, source: IpAddr, user: Option<&str>) -> Turn<'_> {
        let network = match source.to_canonical() {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            // One host has a whole /64.
            IpAddr::V6(address) => address.to_bits() >> 64 << 64,
        };
        let line = self.hasher.hash_one((network, user)) % u64::from(LINES);
        let mut paid_at = self.lines[usize::try_from(line).expect("a small number")].lock().await;
        let owed = paid_at.saturating_duration_since(Instant::now());
        if CREDIT < owed {
            sleep(owed - CREDIT).await;
        }
        *paid_at = Instant::now().max(*paid_at) + PENALTY;
        Turn(paid_at)
    }
}

impl Turn<'_> {
    /// Takes back this attempt's penalty, and no other: a login of one's own buys no guesses.
    pub(super) fn succeeded(mut self) {
        *self.0 -= PENALTY;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_slow_down_and_successes_do_not() {
        let (throttle, began) = (Throttle::new(), Instant::now());
        let source = |host| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, host]);
        for _ in 0..100 {
            throttle.turn(source(1), None).await.succeeded();
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
        // At once, from many addresses of one network.
        join_all((0..30).map(async |host| drop(throttle.turn(source(host), None).await))).await;
        assert_eq!(began.elapsed(), Duration::from_secs(20));
    }
}
