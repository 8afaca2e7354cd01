//! Staggers the large snapshots of a shard's replicas (decision 11).
//!
//! Replicas have the same log, so their snapshots fall due together, and every quorum would be slow. They take turns by
//! the wall clock instead, which needs no messages. A wrong clock only makes snapshots overlap.
//!
//! ```text
//!   time       |-- n1 --|-- n2 --|-- n3 --|-- n1 --|
//!   due             ^
//!   snapshots           |=n2==|  |=n3==|  |=n1==|
//! ```

use std::time::Duration;

use steadfast_codec::types::GroupId;
use steadfast_io::wal::GroupsDueForSnapshot;
use steadfast_sys::runtime::watch;

/// How fast a snapshot is assumed to be built on a busy node.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 64 << 20;
/// A snapshot that takes fewer seconds to build does not wait for its replica's turn.
const TURN_SECONDS_MIN: u64 = 2;

/// Returns the time until the next turn to snapshot of the replica at `rank` among `replicas`. `None`: it need not
/// wait.
pub(super) fn time_until_turn(wall_ms: u64, snapshot_bytes: u64, rank: u64, replicas: u64) -> Option<Duration> {
    let seconds = snapshot_bytes / SNAPSHOT_BYTES_PER_SECOND;
    if replicas < 2 || seconds < TURN_SECONDS_MIN {
        return None;
    }
    // Rounded coarsely, so that replicas agree although their snapshots differ a little.
    let turn_ms = 1_000 * (seconds + 1).next_power_of_two();
    let cycle_ms = replicas * turn_ms;
    let since_turn_ms = (wall_ms % cycle_ms + cycle_ms - rank * turn_ms) % cycle_ms;
    Some(Duration::from_millis(cycle_ms - since_turn_ms))
}

/// Waits until `group` should snapshot: at this replica's turn among the shard's replicas, or as soon as the log
/// urgently needs space. `None`: the log is closed.
pub(super) async fn wait_for_turn(
    pressure: &mut watch::LatestValueReceiver<GroupsDueForSnapshot>,
    group: GroupId,
    time_until_turn: impl Fn() -> Option<Duration>,
    is_queue_idle: impl Fn() -> bool,
) -> Option<()> {
    loop {
        pressure.wait_for(|pressure| pressure.includes(group)).await.ok()?;
        let Some(wait) = time_until_turn() else { return Some(()) };
        match tokio::time::timeout(wait, pressure.wait_for(|pressure| pressure.is_urgent)).await {
            Ok(urgent) => return urgent.ok().map(drop),
            Err(_turn) if is_queue_idle() => return Some(()),
            // Behind another shard, it would run into the next node's turn.
            Err(_turn) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::ShardId;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::replica::snapshots::compaction::SnapshotQueue;

    const GROUP: GroupId = GroupId::first_attempt(ShardId(1));
    const CYCLE: Duration = Duration::from_secs(24);

    #[test]
    fn large_snapshots_of_replicas_start_a_turn_apart() {
        let starts_ms = |wall_ms: u64, mebibytes: [u64; 3]| {
            let start = |rank: u64| {
                let wait = time_until_turn(wall_ms, mebibytes[usize::try_from(rank).unwrap()] << 20, rank, 3)?;
                Some(u128::from(wall_ms) + wait.as_millis())
            };
            [0, 1, 2].map(start)
        };
        assert_eq!(starts_ms(0, [350, 400, 450]), [24_000, 8_000, 16_000].map(Some));
        assert_eq!(starts_ms(33_500, [350, 400, 450]), [48_000, 56_000, 40_000].map(Some));
        assert_eq!(starts_ms(1, [128; 3]), [12_000, 4_000, 8_000].map(Some));
        assert_eq!(starts_ms(1, [127; 3]), [None; 3]);
        assert_eq!(time_until_turn(1, 1 << 30, 0, 1), None, "it is alone");
    }

    #[tokio::test(start_paused = true)]
    async fn a_due_snapshot_waits_for_a_free_turn_unless_it_is_urgent() {
        let due = GroupsDueForSnapshot { due: vec![GROUP], ..GroupsDueForSnapshot::default() };
        let (sender, pressure) = watch::channel(due.clone());
        let queue = SnapshotQueue::default();
        let waited = async |until_turn: Option<Duration>| {
            let started = Instant::now();
            wait_for_turn(&mut pressure.clone(), GROUP, || until_turn, || queue.is_idle()).await?;
            Some(started.elapsed())
        };
        assert_eq!(waited(None).await, Some(Duration::ZERO));
        assert_eq!(waited(Some(CYCLE)).await, Some(CYCLE));

        let another_shard = async {
            let _building = queue.acquire_for_log_pressure().await;
            sleep(CYCLE * 3 / 2).await;
        };
        assert_eq!(tokio::join!(waited(Some(CYCLE)), another_shard).0, Some(2 * CYCLE));

        let filling_log = async {
            sleep(CYCLE / 2).await;
            sender.send_replace(GroupsDueForSnapshot { is_urgent: true, ..due });
        };
        assert_eq!(tokio::join!(waited(Some(CYCLE)), filling_log).0, Some(CYCLE / 2));
    }
}
