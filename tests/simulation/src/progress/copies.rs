//! Seeds in which snapshots take minutes to write, store and load, as those of large shards do.
//!
//! Beside steady writes, a node is replaced or a shard is split. The operation must end however slow it is, and must fail
//! with the node and the step if it stands still.

use std::time::Duration;

use rand::RngExt;
use steadfast_cluster::membership::changes::MembershipChangeRequest;
use steadfast_codec::types::{MembershipOperationId, ShardId};
use steadfast_sys::runtime::task_rng;
use tokio::time::{Instant, sleep};

use super::load::RepeatingClient;
use super::{LoadedCluster, SECOND, WAIT_MAX, pick};
use crate::cluster::machine::{CrashDiskEffect, node_on_machine, peer_address};
use crate::seeds::{run_seeds, simulate_or_explain};

const FIXED_SEEDS: u64 = 4;
const DATA_SHARD: ShardId = ShardId(1);
const REPLACED: usize = 2;
const SPARE: usize = 3;
const CLIENT_PAUSE: Duration = Duration::from_millis(300);
const PAGE_BYTES: usize = 500;
/// A log grows with its shard, and this small one's must hold the writes of several minutes.
const SEGMENT_BYTES: usize = 4 << 20;
const STALL_TIME_MAX: Duration = Duration::from_secs(45);
/// A copy is stored and loaded for each of two shards, and a fault may have it begin again.
const STEPS_MAX: u32 = 8;
/// The time between two snapshots of the old nodes, which is less than any load takes.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);

struct EndedOperation {
    failure: Option<String>,
    /// What it said that it waited for.
    reports: Vec<String>,
}

async fn run_copies(seed: u64) {
    let step_time = Duration::from_secs(task_rng().random_range(35..70));
    let shape = format!("seed={seed} nodes=3 spares=1 segment_bytes={SEGMENT_BYTES} sync_ms={}", pick(&[1, 4]));
    let mut cluster = LoadedCluster::start(&shape).await;
    cluster.drawn += &format!("; a step takes {step_time:?}");
    for (machine, command) in [(0, "INCR count".to_owned()), (1, format!("SET page {}", "x".repeat(PAGE_BYTES)))] {
        let client = RepeatingClient::start(&cluster.site.clients, machine, "redis", command, CLIENT_PAUSE);
        cluster.clients.push(client);
    }
    // A log is kept back to the older of two snapshots.
    for _ in 0..2 {
        sleep(SECOND).await;
        cluster.snapshot_old_nodes().await;
    }
    match seed % FIXED_SEEDS {
        1 => cluster.replace_slowly(step_time, false).await,
        2 => cluster.replace_slowly(step_time, true).await,
        3 => cluster.replace_with_stalled_node().await,
        _ => cluster.split_slowly(step_time).await,
    }
    cluster.check_waits(&[0, 1], WAIT_MAX, "a cluster that copies a shard");
    cluster.set_snapshot_time(cluster.machines(), Duration::ZERO);
    cluster.clients.truncate(1);
    cluster.check_counts().await;
}

impl LoadedCluster {
    fn set_snapshot_time(&self, machines: impl IntoIterator<Item = usize>, time: Duration) {
        machines.into_iter().for_each(|it| self.cluster().machines[it].hardware.disk.set_snapshot_time(time));
    }

    async fn snapshot_old_nodes(&self) {
        for node in self.cluster().machines[..SPARE].iter().filter_map(|it| it.node()) {
            let taken = node.admin().take_snapshot(DATA_SHARD, Instant::now() + SECOND).await;
            let is_member = node.status().why_not_ready().is_none();
            self.check(taken.is_ok() || !is_member, || format!("a snapshot fails: {taken:?}"));
        }
    }

    async fn begin(&self, request: MembershipChangeRequest) -> MembershipOperationId {
        let (node, deadline) = (self.node(0), Instant::now() + 10 * SECOND);
        let begun = node.admin().begin_membership_change(&request, "test", None, deadline).await;
        begun.unwrap_or_else(|refusal| panic!("an operation is refused: {refusal}\n{}", self.drawn)).operation
    }

    async fn begin_replacement(&self) -> MembershipOperationId {
        self.begin(MembershipChangeRequest::Replace { node: node_on_machine(REPLACED), peer: peer_address(SPARE) })
            .await
    }

    /// Calls `look` each second, with the time so far, until the operation has ended.
    async fn await_end(
        &self,
        operation: MembershipOperationId,
        time_max: Duration,
        look: impl AsyncFn(Duration),
    ) -> EndedOperation {
        let (mut reports, mut time) = (Vec::new(), Duration::ZERO);
        loop {
            let progress = self.node(0).admin().operation_progress(operation).expect("it has begun");
            if let Some((_, failure)) = progress.record.ended {
                return EndedOperation { failure, reports };
            }
            self.check(time < time_max, || format!("an operation does not end: {progress:?}"));
            reports.extend(progress.stall_reason);
            sleep(SECOND).await;
            time += SECOND;
            look(time).await;
        }
    }

    fn check_succeeded(&self, outcome: &EndedOperation, doing: &str) {
        self.check(outcome.failure.is_none(), || format!("a slow operation fails: {:?}", outcome.failure));
        let has_told = outcome.reports.iter().any(|it| it.contains(doing) && it.ends_with(" left"));
        self.check(has_told, || format!("an operation tells no time left: {:?}", outcome.reports.last()));
    }

    async fn replace_slowly(&mut self, step_time: Duration, moves_leader: bool) {
        let is_dead = !moves_leader && task_rng().random_bool(0.7);
        let moves_at =
            SECOND * task_rng().random_range(1..2 * u32::try_from(step_time.as_secs()).expect("it is short"));
        self.drawn += &format!(" is_dead={is_dead} moves_leader={moves_leader} after {moves_at:?}");
        if is_dead {
            self.cluster().machines[REPLACED].crash(CrashDiskEffect::PowerCut).await.expect("a node ends");
            sleep(WAIT_MAX).await;
        }
        self.set_snapshot_time([SPARE], step_time);
        let look = async |time: Duration| {
            if time.as_secs().is_multiple_of(SNAPSHOT_INTERVAL.as_secs()) {
                self.snapshot_old_nodes().await;
            }
            if moves_leader && time == moves_at {
                let to = usize::from(self.cluster().leader_among(DATA_SHARD, &[0]).is_some());
                self.cluster().transfer_leader(0, DATA_SHARD, to).await;
            }
            self.check_successor_waits(is_dead);
        };
        let outcome = self.await_end(self.begin_replacement().await, STEPS_MAX * step_time, look).await;
        self.check_succeeded(&outcome, "n4 is loading shard s1");
    }

    /// Whoever renews machines stops the next one once the successor is ready.
    fn check_successor_waits(&self, is_old_node_dead: bool) {
        let successor = self.node(SPARE);
        let shards = successor.status().cluster().shards;
        let votes = shards.iter().any(|it| it.shard == DATA_SHARD && it.voters.contains(&node_on_machine(SPARE)));
        let is_early = is_old_node_dead && !votes && successor.status().why_not_ready().is_none();
        self.check(!is_early, || "a successor is ready before it has its data".to_owned());
    }

    async fn replace_with_stalled_node(&self) {
        self.set_snapshot_time([SPARE], Duration::MAX);
        let EndedOperation { failure, .. } =
            self.await_end(self.begin_replacement().await, STALL_TIME_MAX, async |_| {}).await;
        let names_cause = failure.as_ref().is_some_and(|it| it.contains("n4 has made no progress while storing"));
        self.check(names_cause, || format!("a copy that stands still ends without its cause: {failure:?}"));
    }

    async fn split_slowly(&self, step_time: Duration) {
        self.set_snapshot_time(self.machines(), step_time);
        let operation = self.begin(MembershipChangeRequest::Split { shard: DATA_SHARD }).await;
        let outcome = self.await_end(operation, STEPS_MAX * step_time, async |_| {}).await;
        self.check_succeeded(&outcome, "is writing a snapshot of");
    }
}

#[test]
#[ignore = "slow"]
fn seeds_copy_large_shards() {
    run_seeds("copies", FIXED_SEEDS, |seed| simulate_or_explain(seed, async || run_copies(seed).await));
}
