//! Long work in words, for readiness, waiting commands and errors.

use std::time::Duration;

use steadfast_client::api::units::format_age;
use steadfast_codec::types::{NodeId, ShardId};
use steadfast_io::transport::exchange::WorkReport;
use steadfast_sys::progress::WorkStep;

use super::StatusMonitor;

impl StatusMonitor {
    /// Returns what a node does on its replica of `shard`, if that has taken a second or more.
    pub(crate) fn work_of(&self, node: NodeId, shard: ShardId) -> Option<WorkReport> {
        if node == self.ctx.node_id() { self.ctx.work.of_this_node(shard) } else { self.ctx.work.of_peer(node, shard) }
    }

    /// Adds this node's work on `shard` to a reason why it is not ready.
    pub(super) fn with_own_work(&self, why: String, shard: ShardId) -> String {
        let Some(work) = self.ctx.work.of_this_node(shard) else { return why };
        add_own_work(&why, work)
    }
}

fn add_own_work(why: &str, work: WorkReport) -> String {
    format!("{why}; {}", describe_work("the node", work))
}

/// Returns a clause such as `n4 is loading shard s1: 42 %, 35s left`.
pub fn describe_work(who: impl std::fmt::Display, work: WorkReport) -> String {
    let doing = match work.step {
        WorkStep::Queued => "waiting for its turn at",
        WorkStep::Opening => "opening the snapshot of",
        WorkStep::Sending => "sending",
        WorkStep::Receiving => "receiving",
        WorkStep::Storing => "storing the snapshot of",
        WorkStep::Loading => "loading",
        WorkStep::Replaying => "replaying the log of",
        WorkStep::Writing => "writing a snapshot of",
        WorkStep::Checking => "checking",
        WorkStep::Drafting => "collecting the keys of",
    };
    let WorkReport { shard, percent, .. } = work;
    match work.seconds_left {
        _ if work.is_stalled => format!("{who} has made no progress while {doing} shard {shard}"),
        Some(left) => {
            format!(
                "{who} is {doing} shard {shard}: {percent} %, {} left",
                format_age(Duration::from_secs(left.into()))
            )
        }
        None => format!("{who} is {doing} shard {shard}"),
    }
}

#[cfg(test)]
mod tests {
    use steadfast_client::api::cluster::ADVANCING_WORK;

    use super::*;

    #[test]
    fn a_client_can_tell_whether_an_unready_node_advances() {
        for (seconds_left, is_stalled) in [(None, false), (Some(9), false), (Some(9), true)] {
            let work = WorkReport { shard: ShardId(1), step: WorkStep::Loading, percent: 5, seconds_left, is_stalled };
            assert_eq!(add_own_work("shard s1 is being opened", work).contains(ADVANCING_WORK), !is_stalled);
        }
    }
}
