//! Executes a fault schedule.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::env::TestEnvironmentError;
use crate::history::{HistoryEventType, HistoryRecorder, JepsenOpFunction};
use crate::nemesis::clocks::STROBE_INTERVAL;
use crate::nemesis::inject::ActiveFault;
use crate::nemesis::members::{REQUEST_RETRY_INTERVAL, SETTLE_TIMEOUT};
use crate::nemesis::testbed::NemesisTestbed;
use crate::nemesis::{FaultKind, FaultSchedule, ScheduledFault};

/// How long the cluster map must stay unchanged to count as settled: longer than between rounds of replica placement.
const SETTLE_PERIOD: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct NemesisDriver {
    pub(crate) testbed: NemesisTestbed,
    /// Whether nodes or shards may come and go.
    changes_members: bool,
    recorder: Arc<HistoryRecorder>,
    active: BTreeMap<usize, (ScheduledFault, ActiveFault)>,
    /// Membership changes that are due while another is running.
    queued_changes: VecDeque<(usize, ScheduledFault)>,
    fault_counts: BTreeMap<&'static str, FaultTally>,
}

/// How often a kind of fault was attempted, and how often it took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct FaultTally {
    pub(crate) tried: u64,
    /// How often the kind of fault demonstrably took effect.
    pub(crate) bit: u64,
}

impl NemesisDriver {
    pub(crate) fn new(testbed: NemesisTestbed, recorder: Arc<HistoryRecorder>, schedule: &FaultSchedule) -> Self {
        let changes_members = schedule.fault_kinds().into_iter().any(FaultKind::is_operation);
        let (active, queued_changes, fault_counts) = Default::default();
        Self { testbed, changes_members, recorder, active, queued_changes, fault_counts }
    }

    pub(crate) fn fault_counts(&self) -> &BTreeMap<&'static str, FaultTally> {
        &self.fault_counts
    }

    /// Runs `schedule`, starting now. At the end, all of the schedule's faults are healed.
    pub(crate) async fn run_schedule(&mut self, schedule: &FaultSchedule) -> Result<(), TestEnvironmentError> {
        let mut moments = Vec::new();
        for (i, step) in schedule.steps.iter().enumerate() {
            moments.push((step.at_ms, true, i));
            moments.push((step.at_ms + step.lasts_ms, false, i));
        }
        moments.sort_unstable();
        let began = Instant::now();
        for (at_ms, begins, i) in moments {
            self.tick_active_faults_until(began + Duration::from_millis(at_ms)).await?;
            let step = &schedule.steps[i];
            if begins && step.fault.name.is_operation() {
                self.queued_changes.push_back((i, step.clone()));
                self.advance_membership_changes().await?;
            } else if begins {
                self.try_inject_scheduled_fault(i, step).await?;
            } else if !self.is_membership_step(i) {
                self.heal_scheduled_fault(i).await?;
            }
        }
        Ok(())
    }

    /// Waits until `moment`, meanwhile flipping strobing clocks and advancing membership changes.
    pub(crate) async fn tick_active_faults_until(&mut self, moment: Instant) -> Result<(), TestEnvironmentError> {
        loop {
            let mut strobes = false;
            for (_, active) in self.active.values_mut() {
                if let ActiveFault::ClocksSkewed(skew) = active {
                    strobes |= self.testbed.toggle_offset_if_strobing(skew)?;
                }
            }
            let interval = if strobes { STROBE_INTERVAL } else { REQUEST_RETRY_INTERVAL };
            if !(strobes || self.changes_members) || moment <= Instant::now() + interval {
                tokio::time::sleep_until(moment).await;
                return Ok(());
            }
            tokio::time::sleep(interval).await;
            if self.changes_members {
                self.advance_membership_changes().await?;
            }
        }
    }

    /// Heals all faults and starts stopped nodes. Membership operations continue.
    pub(crate) async fn heal_all(&mut self) -> Result<(), TestEnvironmentError> {
        self.queued_changes.clear();
        let open: Vec<_> = self.active.keys().copied().filter(|i| !self.is_membership_step(*i)).collect();
        for i in open {
            self.heal_scheduled_fault(i).await?;
        }
        for node in &mut self.testbed.env.nodes {
            node.server.resume();
        }
        self.testbed.reap_exited_nodes();
        let ids: Vec<_> = self.testbed.env.nodes.iter().map(|node| node.config.id).collect();
        ids.into_iter().try_for_each(|id| self.testbed.start_node(id))
    }

    /// Waits until all membership operations are done and no replica moves. On timeout, returns what is still
    /// running.
    pub(crate) async fn wait_for_membership_settled(&mut self) -> Result<Option<String>, TestEnvironmentError> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let (mut seen, mut since) = (None, Instant::now());
        while self.changes_members {
            self.advance_membership_changes().await?;
            let now = self.testbed.map_version_if_no_op_running().await;
            if now.is_err() || seen.as_ref() != Some(&now) {
                (seen, since) = (Some(now), Instant::now());
            } else if SETTLE_PERIOD <= since.elapsed()
                && !self.is_changing_membership()
                && self.testbed.observer.is_healthy_with_nodes_down(0).await
            {
                break;
            }
            if deadline < Instant::now() {
                self.record_finished_changes(true).await?;
                let why = seen.and_then(Result::err);
                let strange = "not every node of its map serves, or one that left it has not ended";
                return Ok(Some(why.unwrap_or_else(|| strange.to_owned())));
            }
            tokio::time::sleep(REQUEST_RETRY_INTERVAL).await;
        }
        self.testbed.observer.refresh_node_ids(&self.testbed.machines).await;
        Ok(None)
    }

    /// Starts machines whose node has left, notes changes that are over, and begins the next.
    async fn advance_membership_changes(&mut self) -> Result<(), TestEnvironmentError> {
        self.testbed.reap_exited_nodes();
        for (machine, target) in (1..).zip(&self.testbed.machines) {
            target.node_id().into_iter().for_each(|node| self.testbed.env.map_node_id_to_proxy_machine(node, machine));
        }
        let left = self.testbed.env.nodes.iter().filter(|node| node.was_removed).map(|node| node.config.id);
        left.collect::<Vec<_>>().into_iter().try_for_each(|id| self.testbed.start_node(id))?;
        self.record_finished_changes(false).await?;
        self.start_next_change().await
    }

    fn is_changing_membership(&self) -> bool {
        self.active.values().any(|(_, active)| matches!(active, ActiveFault::MembershipChanging(_)))
    }

    /// Returns whether fault `i` of the schedule is a membership change, which ends when the cluster is done with it.
    fn is_membership_step(&self, i: usize) -> bool {
        matches!(self.active.get(&i), Some((_, ActiveFault::MembershipChanging(_))))
    }

    /// Records the membership changes that are finished. With `late`, it records the unfinished changes too.
    async fn record_finished_changes(&mut self, late: bool) -> Result<(), TestEnvironmentError> {
        let over = self.active.iter_mut().filter_map(|(i, (_, active))| {
            let ActiveFault::MembershipChanging(change) = active else { return None };
            (change.is_finished() || late).then_some(*i)
        });
        for i in over.collect::<Vec<_>>() {
            self.heal_scheduled_fault(i).await?;
        }
        Ok(())
    }

    /// Starts the next due membership change, unless one is running or no node is up.
    async fn start_next_change(&mut self) -> Result<(), TestEnvironmentError> {
        if self.is_changing_membership() || !self.testbed.is_any_member_running() {
            return Ok(());
        }
        let Some((i, step)) = self.queued_changes.pop_front() else { return Ok(()) };
        if !self.try_inject_scheduled_fault(i, &step).await? {
            self.queued_changes.push_front((i, step));
        }
        Ok(())
    }

    /// Injects and records a scheduled fault. Returns `false` if the fault had no target.
    async fn try_inject_scheduled_fault(
        &mut self,
        i: usize,
        step: &ScheduledFault,
    ) -> Result<bool, TestEnvironmentError> {
        let fault = serde_json::to_value(step.fault).expect("it becomes JSON");
        let (active, evidence) = self.testbed.inject_fault(step.fault).await?;
        if evidence.is_null() {
            return Ok(false);
        }
        self.count_fault(step, true, &evidence);
        self.record_fault_event(JepsenOpFunction::Fault, i, fault, evidence);
        self.active.insert(i, (step.clone(), active));
        Ok(true)
    }

    async fn heal_scheduled_fault(&mut self, i: usize) -> Result<(), TestEnvironmentError> {
        let Some((step, active)) = self.active.remove(&i) else { return Ok(()) };
        let fault = serde_json::to_value(step.fault).expect("it becomes JSON");
        let evidence = self.testbed.undo_fault(active).await?;
        self.count_fault(&step, false, &evidence);
        self.record_fault_event(JepsenOpFunction::Heal, i, fault, evidence);
        Ok(())
    }

    fn count_fault(&mut self, step: &ScheduledFault, begins: bool, evidence: &Value) {
        let tally = self.fault_counts.entry(step.fault.name.name()).or_default();
        tally.tried += u64::from(begins);
        self.testbed.fault_count += u64::from(begins);
        tally.bit += u64::from(evidence["bit"] == Value::Bool(true));
    }

    /// Records the injection or healing of a fault, with the evidence where there is some.
    fn record_fault_event(&self, function: JepsenOpFunction, i: usize, mut fault: Value, evidence: Value) {
        fault["step"] = json!(i);
        if let Value::Object(fields) = evidence {
            for (name, value) in fields {
                fault[name] = value;
            }
        }
        self.recorder.record_nemesis_event(HistoryEventType::Info, function, fault);
    }
}
