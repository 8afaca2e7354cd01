//! The long work of this node and of its peers, and whether it has stalled (decision 55).
//!
//! Each node judges its own work, and reports it in its exchanges of status. So no clocks are compared.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, ShardId};
use steadfast_io::transport::exchange::WorkReport;
use steadfast_sys::progress::{Work, WorkObserver, WorkProgress, WorkStep};
use tokio::time::{Instant, sleep};

/// Shorter work is not worth a report.
const REPORTED_TIME_MIN: Duration = Duration::from_secs(1);
/// The least pace of what reports nothing as it goes: sled's scan of a new snapshot, and the sort of loaded deadlines.
const SILENT_BYTES_PER_SECOND: u64 = 16 << 20;

/// Cheap to clone; clones share state.
#[derive(Clone, Debug, Default)]
pub struct WorkBoard {
    own: Arc<Mutex<Vec<(ShardId, WorkObserver)>>>,
    peers: Arc<Mutex<BTreeMap<NodeId, PeerWork>>>,
}

#[derive(Debug)]
struct PeerWork {
    reports: Vec<WorkReport>,
    received_at: Instant,
}

impl WorkBoard {
    /// Begins work on this node's replica of `shard`.
    pub(crate) fn begin(&self, shard: ShardId) -> Work {
        let (work, own) = (Work::begin(), &mut *self.own.lock());
        own.retain(|(_, observer)| observer.progress().is_some());
        own.push((shard, work.observer()));
        work
    }

    /// Returns this node's work, the oldest first.
    pub fn own_reports(&self) -> Vec<WorkReport> {
        let own = self.own.lock();
        let all = own.iter().filter_map(|(shard, observer)| Some((*shard, observer.progress()?)));
        // A sender that has gone says no goodbye.
        let is_abandoned = |it: &WorkProgress| it.step == WorkStep::Receiving && !it.is_running && is_stalled(it);
        let all: Vec<_> = all.filter(|(_, it)| !is_abandoned(it)).collect();
        let is_queue_stalled = all.iter().any(|(_, it)| holds_turn(it.step) && is_stalled(it));
        let report = |(shard, it): &(ShardId, WorkProgress)| WorkReport {
            shard: *shard,
            step: it.step,
            percent: it.percent(),
            seconds_left: it.time_left().map(|left| u32::try_from(left.as_secs() + 1).unwrap_or(u32::MAX)),
            is_stalled: is_stalled(it) && (it.step != WorkStep::Queued || is_queue_stalled),
        };
        let lasting = all.iter().filter(|(_, it)| REPORTED_TIME_MIN <= it.began_at.elapsed());
        lasting.map(report).take(limits::WORK_REPORTS_MAX).collect()
    }

    pub fn record_peer_reports(&self, node: NodeId, reports: &[WorkReport]) {
        let peers = &mut *self.peers.lock();
        peers.retain(|other, work| *other != node && work.received_at.elapsed() < limits::PEER_SILENCE_MAX);
        if !reports.is_empty() {
            peers.insert(node, PeerWork { reports: reports.to_vec(), received_at: Instant::now() });
        }
    }

    /// Returns what a peer has lately reported of its work on `shard`.
    pub fn of_peer(&self, node: NodeId, shard: ShardId) -> Option<WorkReport> {
        let peers = self.peers.lock();
        let work = peers.get(&node).filter(|it| it.received_at.elapsed() < limits::PEER_SILENCE_MAX)?;
        most_telling(&work.reports, shard)
    }

    pub fn of_this_node(&self, shard: ShardId) -> Option<WorkReport> {
        most_telling(&self.own_reports(), shard)
    }

    pub fn is_peer_advancing(&self, node: NodeId, shard: ShardId) -> bool {
        self.of_peer(node, shard).is_some_and(|it| !it.is_stalled)
    }

    /// Waits until a peer has not advanced any work on `shard` for `patience`.
    pub(crate) async fn wait_until_peer_idles(&self, node: NodeId, shard: ShardId, patience: Duration) {
        let mut advanced_at = Instant::now();
        while advanced_at.elapsed() < patience {
            sleep(limits::EXCHANGE_INTERVAL).await;
            if self.is_peer_advancing(node, shard) {
                advanced_at = Instant::now();
            }
        }
    }
}

/// Stalled work goes first, and queued work last.
fn most_telling(reports: &[WorkReport], shard: ShardId) -> Option<WorkReport> {
    let of_shard = reports.iter().filter(|it| it.shard == shard);
    of_shard.min_by_key(|it| (!it.is_stalled, it.step == WorkStep::Queued)).copied()
}

/// Whether queued work may be waiting for work in this step.
fn holds_turn(step: WorkStep) -> bool {
    ![WorkStep::Queued, WorkStep::Sending, WorkStep::Receiving, WorkStep::Drafting].contains(&step)
}

fn is_stalled(progress: &WorkProgress) -> bool {
    let has_silent_part = [WorkStep::Storing, WorkStep::Loading].contains(&progress.step);
    let silent_seconds = if has_silent_part { progress.total / SILENT_BYTES_PER_SECOND } else { 0 };
    limits::WORK_STALL_TIME + Duration::from_secs(silent_seconds) <= progress.advanced_at.elapsed()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn stalls(board: &WorkBoard) -> Vec<bool> {
        board.own_reports().iter().map(|it| it.is_stalled).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn work_stalls_only_without_progress_and_queued_work_with_it() {
        let board = WorkBoard::default();
        let [loading, _queued] = [1, 2].map(|shard| board.begin(ShardId(shard)));
        loading.begin_step(WorkStep::Loading, 1_000);
        assert_eq!(stalls(&board), [], "short work is not reported");
        for _ in 0..100 {
            advance(limits::WORK_STALL_TIME / 2).await;
            assert_eq!(stalls(&board), [false, false]);
            loading.advance(1);
        }
        advance(limits::WORK_STALL_TIME).await;
        assert_eq!(stalls(&board), [true, true]);
        drop(loading);
        assert_eq!(stalls(&board), [false]);
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_whose_sender_has_gone_is_no_stall_of_its_receiver() {
        let board = WorkBoard::default();
        let receiving = board.begin(ShardId(1));
        receiving.begin_step(WorkStep::Receiving, 1_000);
        advance(limits::WORK_STALL_TIME).await;
        assert_eq!((stalls(&board), receiving.run(|| stalls(&board))), (vec![], vec![true]));
    }
}
