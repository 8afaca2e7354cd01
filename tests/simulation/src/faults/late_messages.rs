//! Commits across shards with a message or a replica late, at a moment that random faults rarely meet.

use steadfast_codec::types::ShardId;
use steadfast_sim::paused_runtime;
use steadfast_sys::runtime;

use super::commits::{CommitStep, read_metric};
use super::*;
use crate::cluster::bootstrap::bootstrap_cluster;
use crate::registers::ledger::{LedgerRequest, RequestForm};
use crate::script::Script;

const PATIENCE: Duration = Duration::from_secs(3);
/// Longer than a hold lasts and than a participant waits before it asks, shorter than an election timeout.
const DELAY_MS: u64 = 300;
/// It holds account 0 first, and the others when it comes to them.
const SCRIPT: RequestForm = RequestForm::Script { declares: true };
/// It only reads account 0.
const TRANSFER: LedgerRequest = LedgerRequest::Transfer { from: 1, to: 2, amount: 5, form: SCRIPT };

/// Three fast machines. The coordinator leads the shards of accounts 0 and 2, and `remote` that of account 1.
struct Stage {
    faults: FaultInjector,
    coordinator: usize,
    remote: usize,
}

impl Stage {
    fn run(test: impl AsyncFnOnce(&mut Self)) {
        paused_runtime().block_on(async {
            let cluster = SimCluster::new(&Script::parse("0 cluster nodes=3 shards=3 segment_bytes=262144"), false);
            runtime::with_seed(1, Box::pin(async { test(&mut Self::new(&cluster).await).await })).await;
        });
    }

    async fn new(cluster: &Arc<SimCluster>) -> Self {
        bootstrap_cluster(cluster).await;
        let mut faults = FaultInjector::new(cluster);
        let coordinator = faults.wait_for_stable_leader(ShardId::META).await.expect("all is well").leader;
        let remote = (coordinator + 1) % cluster.machines.len();
        cluster.network.make_fast();
        cluster.machines.iter().for_each(|machine| machine.hardware.disk.set_sync_latency(Duration::from_millis(4)));
        for (account, leader) in [coordinator, remote, coordinator].into_iter().enumerate() {
            cluster.transfer_leader(leader, cluster.keys.shard_of_key(account), leader).await;
        }
        Self { faults, coordinator, remote }
    }

    async fn send(&self, machine: usize, request: LedgerRequest) {
        let (ledger, process) = (&self.faults.cluster.ledger, self.faults.machine(machine).process().expect("it runs"));
        assert!(ledger.send_and_record(process, request, PATIENCE).await, "no reply to {request:?}");
        assert_eq!(ledger.find_anomalies(), [""; 0]);
    }

    fn aborts(&self) -> u64 {
        read_metric(&self.faults.machine(self.coordinator).node().expect("it runs"), "cross_shard_aborts_total")
    }
}

#[test]
fn a_batch_runs_again_if_one_hold_lapses_before_the_next() {
    Stage::run(async |stage| {
        let Stage { ref faults, coordinator, remote } = *stage;
        for request in [LedgerRequest::ReadAll(SCRIPT), TRANSFER] {
            stage.send(coordinator, request).await;
            let before = stage.aborts();
            faults.slow_link(coordinator, remote, DELAY_MS);
            let overtake = async {
                sleep(Duration::from_millis(50)).await;
                faults.cluster.network.clear_latency();
                stage.send(coordinator, LedgerRequest::Increment(0)).await;
                stage.send(remote, LedgerRequest::Increment(1)).await;
            };
            tokio::join!(biased; stage.send(coordinator, request), overtake);
            assert!(before < stage.aborts(), "no hold lapsed under {request:?}");
        }
    });
}

#[test]
fn a_participant_stays_prepared_while_its_vote_is_late() {
    Stage::run(async |stage| {
        let Stage { ref faults, coordinator, remote } = *stage;
        stage.send(coordinator, TRANSFER).await;
        let (before, begun) = (stage.aborts(), Instant::now());
        let delay_vote = async {
            faults.wait_for_step(coordinator, CommitStep::Preparing).await;
            faults.slow_link(remote, coordinator, DELAY_MS);
        };
        tokio::join!(biased; delay_vote, stage.send(coordinator, TRANSFER));
        assert!(Duration::from_millis(DELAY_MS) <= begun.elapsed(), "nothing was late");
        stage.send(remote, LedgerRequest::ReadAll(RequestForm::Command)).await;
        assert_eq!(stage.aborts(), before);
    });
}

#[test]
fn a_replica_that_installs_a_snapshot_finishes_its_prepared_part() {
    Stage::run(async |stage| {
        let cluster = Arc::clone(&stage.faults.cluster);
        let led = stage.faults.wait_for_stable_leader(cluster.keys.shard_of_key(1)).await.expect("all is well");
        let lagging = &cluster.machines[(stage.remote + 1) % cluster.machines.len()];
        stage.faults.snapshot_prepared_part(stage.coordinator, &led).await;
        stage.faults.heal_all();
        cluster.check_all_keys_served().await;
        // Its replica of the shard came from a peer, so it has that peer's snapshot.
        assert_eq!(lagging.snapshot_count(), 1, "{:#?}", cluster.notes());
        cluster.transfer_leader(lagging.index, led.shard, lagging.index).await;
        stage.send(lagging.index, TRANSFER).await;
        for machine in cluster.machines.iter() {
            cluster.check_nothing_is_prepared(machine).await;
            cluster.compare_hashes(machine).await;
        }
        assert_eq!([cluster.violations(), cluster.ledger.find_anomalies()].concat(), [""; 0]);
    });
}
