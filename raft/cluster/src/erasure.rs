//! Has a node erase its log once a day, so that deleted values leave its disk.

use std::time::Duration;

use steadfast_codec::types::NodeId;
use steadfast_raft::node::context::NodeContext;
use tokio::time::sleep;

use crate::status::StatusMonitor;

const HOUR_MS: u64 = 3_600_000;
/// An hour of the day is left for the snapshots.
const PERIOD_MS: u64 = 23 * HOUR_MS;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Numbers the periods by the wall clock, so that restarts postpone nothing. Those of the nodes begin an hour apart,
/// so that a majority is never busy with snapshots.
fn period_at(wall_ms: u64, node: NodeId) -> u64 {
    (wall_ms + u64::from(node.0) * HOUR_MS) / PERIOD_MS
}

pub(crate) async fn erase_log_daily(ctx: &NodeContext, monitor: &StatusMonitor) {
    let period = || period_at(ctx.io.clock.wall_ms(), ctx.node_id());
    let mut last = period();
    loop {
        sleep(CHECK_INTERVAL).await;
        // Without leaders, the shards would take snapshots in vain.
        if period() != last && monitor.why_not_ready().is_none() {
            last = period();
            ctx.directory.wal().begin_erasure();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_erases_within_a_day_and_at_its_own_hour() {
        let hours = |node| {
            let begins = move |hour: &u64| {
                period_at(hour * HOUR_MS - 1, NodeId(node)) != period_at(hour * HOUR_MS, NodeId(node))
            };
            (1..=48).filter(begins).collect::<Vec<_>>()
        };
        assert_eq!([1, 2, 3].map(hours), [[22, 45], [21, 44], [20, 43]]);
    }
}
