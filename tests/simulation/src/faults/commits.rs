//! The trap for commits across shards: while clerks keep the coordinator busy, it waits for a [step](CommitStep) and
//! strikes the coordinator or a participant's leader.
//!
//! | strike   | what would show                                                                  |
//! |----------|----------------------------------------------------------------------------------|
//! | crash    | half of a transaction, or a part that stays prepared                             |
//! | isolate  | the same, or a deposed coordinator that still decides or answers                 |
//! | freeze   | the same, with all its messages late                                             |
//! | delay    | a hold that lapses while another is on its way, and is still relied on           |
//! | fill     | a part that cannot be finished on a full disk                                    |
//! | snapshot | a snapshot without the prepared part, installed by one replica and read by another |

use std::sync::atomic::AtomicBool;

use futures_util::future::join_all;
use steadfast_codec::types::ShardId;
use steadfast_service::Node;
use steadfast_sys::runtime;

use super::*;
use crate::cluster::leaders::StableLeadership;
use crate::registers::ledger::{ACCOUNTS, ClerkRole, LedgerRequest, RequestForm};

/// How long a commit may take to reach a step, with a failover before it.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// Less than a round trip with a sync usually takes.
const LOOK_INTERVAL: Duration = Duration::from_millis(3);
/// Longest pause of the trap's clerks, in milliseconds.
const PAUSE_MS_MAX: u64 = 40;

/// How far a commit is, as the coordinator's metrics and its replica of shard 0 tell.
#[derive(Clone, Copy, Debug)]
pub(super) enum CommitStep {
    /// Wherever it is: the only way to meet its holds.
    Any,
    /// The batch has run, and its parts are on their way.
    Preparing,
    /// All parts are prepared, and the decision is in the coordinator's log.
    Deciding,
    /// The decision is applied there, and the participants have yet to hear it.
    Finishing,
}

#[derive(Clone, Copy, Debug)]
enum CommitStrike {
    Crash,
    Isolate,
    Freeze,
    Delay,
    Fill,
    Snapshot,
}

impl CommitStep {
    /// Returns a number that grows when a commit reaches this step.
    fn progress(self, coordinator: &Node) -> Option<u64> {
        let meta = || coordinator.status().cluster().shards.into_iter().find(|it| it.shard == ShardId::META);
        match self {
            Self::Any => None,
            Self::Preparing => Some(read_metric(coordinator, "cross_shard_hold_seconds_count")),
            Self::Deciding => Some(meta()?.last?.index),
            Self::Finishing => Some(meta()?.applied?.index),
        }
    }
}

pub(super) fn read_metric(node: &Node, name: &str) -> u64 {
    let metrics = node.status().render_metrics();
    let line = metrics.lines().find_map(|line| line.split_once(name)?.1.strip_prefix(' ')?.parse().ok());
    line.expect("it is a metric")
}

impl FaultInjector {
    pub(super) async fn interrupt_commit(&mut self) {
        use CommitStrike::{Crash, Delay, Fill, Freeze, Isolate, Snapshot};
        let shard = self.cluster.keys.shard_of_key(self.random.random_range(0..ACCOUNTS));
        let led = self.wait_for_stable_leader(shard).await;
        let Some((led, meta)) = led.zip(self.wait_for_stable_leader(ShardId::META).await) else {
            return self.add_note("no trap: a shard is not led");
        };
        let strike = [Crash, Crash, Isolate, Freeze, Delay, Delay, Fill, Snapshot][self.random.random_range(0..8)];
        let steps = [CommitStep::Any, CommitStep::Preparing, CommitStep::Deciding, CommitStep::Finishing];
        let step = steps[self.random.random_range(0..steps.len())];
        let stop = Arc::new(AtomicBool::new(false));
        let clerks = [ClerkRole::Transfers, ClerkRole::Audits, ClerkRole::SingleKeys].map(|role| {
            let ledger = Arc::clone(&self.cluster.ledger);
            runtime::spawn(ledger.run_clerk(self.random.random(), role, PAUSE_MS_MAX, Arc::clone(&stop)))
        });
        self.sleep_random_ms(100..300).await;
        // Placement may have moved them meanwhile.
        let [meta, led] = [meta, led].map(|it| self.cluster.stable_leader(it.shard).unwrap_or(it));
        let (role, victim) =
            if self.random.random() { ("coordinator", meta.leader) } else { ("participant", led.leader) };
        if matches!(strike, Snapshot) {
            self.snapshot_prepared_part(meta.leader, &led).await;
        } else {
            self.wait_for_step(meta.leader, step).await;
            self.add_note(&format!("trap: {strike:?} of the {role} m{} at {step:?}", victim + 1));
            self.strike(strike, victim).await;
        }
        self.sleep_random_ms(700..1_500).await;
        self.heal_all();
        self.sleep_random_ms(100..600).await;
        stop.store(true, Ordering::Relaxed);
        for error in join_all(clerks).await.into_iter().filter_map(Result::err) {
            self.cluster.report_violation(format!("a clerk ended badly: {error}"));
        }
    }

    pub(super) async fn wait_for_step(&self, coordinator: usize, step: CommitStep) {
        let Some(node) = self.machine(coordinator).node() else { return };
        let (before, deadline) = (step.progress(&node), Instant::now() + STEP_TIMEOUT);
        while before.is_some() && step.progress(&node) == before {
            if deadline < Instant::now() {
                return self.add_note(&format!("no commit came to {step:?}"));
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    async fn strike(&mut self, strike: CommitStrike, victim: usize) {
        match strike {
            CommitStrike::Crash => self.crash_at_random(victim).await,
            CommitStrike::Isolate | CommitStrike::Snapshot => self.isolate(&[victim]),
            CommitStrike::Freeze => self.freeze_machine(victim),
            CommitStrike::Fill => self.machine(victim).hardware.disk.set_free_bytes(0),
            CommitStrike::Delay => {
                // Longer than a hold lasts, shorter than an election timeout.
                let delay_ms = self.random.random_range(150..280);
                let other = (victim + self.random.random_range(1..self.machine_count())) % self.machine_count();
                self.slow_link(victim, other, delay_ms);
                self.sleep_random_ms(1_000..2_000).await;
            }
        }
    }

    /// Lets a replica lag, and cuts the coordinator off before a decision. The participant's leader compacts its log,
    /// restarts, and then has only the lagging replica for a majority.
    pub(super) async fn snapshot_prepared_part(&mut self, coordinator: usize, led: &StableLeadership) {
        let lagging = *led.others.iter().find(|it| **it != coordinator).expect("there are three voters");
        self.isolate(&[lagging]);
        // An open connection would deliver the entries in the end.
        self.cluster.network.break_connections(led.leader, lagging);
        let Some(process) = self.machine(coordinator).process() else { return };
        let ledger = Arc::clone(&self.cluster.ledger);
        let request = LedgerRequest::Transfer { from: 0, to: 1, amount: 1, form: RequestForm::Transaction };
        // It waits out the failovers of what the lagging machine led.
        ledger.send_and_record(process.clone(), request, 2 * STEP_TIMEOUT).await;
        let transfer = runtime::spawn(async move { ledger.send_and_record(process, request, STEP_TIMEOUT).await });
        self.wait_for_step(coordinator, CommitStep::Deciding).await;
        self.add_note(&format!("trap: Snapshot of {} for m{} at Deciding", led.shard, lagging + 1));
        self.strike(CommitStrike::Snapshot, coordinator).await;
        self.take_snapshot(led).await;
        self.crash_at_random(led.leader).await;
        self.start_machine(led.leader).await;
        self.sleep_random_ms(50..100).await;
        // Only this one purges: the log is kept below a single snapshot, and while a leader is sending it.
        self.take_snapshot(led).await;
        self.heal_both_ways(led.leader, lagging);
        self.sleep_random_ms(1_000..1_500).await;
        self.cluster.report_if_error(transfer.await.map(drop).map_err(|error| error.to_string()));
    }

    async fn crash_at_random(&mut self, machine: usize) {
        let crash = self.random_crash_kind();
        self.crash_machine(machine, crash).await;
    }

    async fn take_snapshot(&self, led: &StableLeadership) {
        let Some(node) = self.machine(led.leader).node() else { return };
        let taken = node.admin().take_snapshot(led.shard, Instant::now() + STEP_TIMEOUT).await;
        self.add_note(&format!("the snapshot is of {:?}", taken.map(|position| position.index)));
    }
}
