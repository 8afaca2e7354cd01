//! Executes a fault schedule.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::env::EnvError;
use crate::history::{Function, Kind, Recorder};
use crate::nemesis::clocks::STROBE_INTERVAL;
use crate::nemesis::inject::Active;
use crate::nemesis::members::{ASK_INTERVAL, REST_MAX};
use crate::nemesis::testbed::Testbed;
use crate::nemesis::{Nemesis, Schedule, Step};

/// How long the map must stay unchanged to count as settled: longer than the controller's interval.
const REST: Duration = Duration::from_secs(3);

/// Injects and heals faults.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) testbed: Testbed,
    /// Whether there are spare machines, so that nodes may come and go.
    changes_members: bool,
    recorder: Arc<Recorder>,
    active: BTreeMap<usize, (Step, Active)>,
    /// Membership changes that are due while another is running.
    due: VecDeque<(usize, Step)>,
    tally: BTreeMap<&'static str, Tally>,
}

/// How often a kind of fault was attempted, and how often it took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Tally {
    pub(crate) tried: u64,
    /// How often it demonstrably took effect.
    pub(crate) bit: u64,
}

impl Driver {
    pub(crate) fn new(testbed: Testbed, recorder: Arc<Recorder>) -> Self {
        let changes_members = !testbed.spares().is_empty();
        let (active, due, tally) = Default::default();
        Self { testbed, changes_members, recorder, active, due, tally }
    }

    pub(crate) fn tally(&self) -> &BTreeMap<&'static str, Tally> {
        &self.tally
    }

    /// Does what the schedule says, from now on. In the end all that it says is healed.
    pub(crate) async fn follow(&mut self, schedule: &Schedule) -> Result<(), EnvError> {
        let mut moments = Vec::new();
        for (i, step) in schedule.steps.iter().enumerate() {
            moments.push((step.at_ms, true, i));
            moments.push((step.at_ms + step.lasts_ms, false, i));
        }
        moments.sort_unstable();
        let began = Instant::now();
        for (at_ms, begins, i) in moments {
            self.wait_until(began + Duration::from_millis(at_ms)).await?;
            let step = &schedule.steps[i];
            if begins && step.fault.name == Nemesis::Membership {
                self.due.push_back((i, step.clone()));
                self.tend().await?;
            } else if begins {
                self.begin(i, step).await?;
            } else if !self.changes(i) {
                self.end(i).await?;
            }
        }
        Ok(())
    }

    /// Waits until a moment. Meanwhile it flips clocks that strobe, and sees to nodes that come and go.
    pub(crate) async fn wait_until(&mut self, moment: Instant) -> Result<(), EnvError> {
        loop {
            let mut strobes = false;
            for (_, active) in self.active.values_mut() {
                if let Active::Skewed(skew) = active {
                    strobes |= self.testbed.strobe(skew)?;
                }
            }
            let interval = if strobes { STROBE_INTERVAL } else { ASK_INTERVAL };
            if !(strobes || self.changes_members) || moment <= Instant::now() + interval {
                tokio::time::sleep_until(moment).await;
                return Ok(());
            }
            tokio::time::sleep(interval).await;
            if self.changes_members {
                self.tend().await?;
            }
        }
    }

    /// Heals all faults and starts stopped nodes. Membership operations continue.
    pub(crate) async fn heal(&mut self) -> Result<(), EnvError> {
        self.due.clear();
        let open: Vec<_> = self.active.keys().copied().filter(|i| !self.changes(*i)).collect();
        for i in open {
            self.end(i).await?;
        }
        for node in &mut self.testbed.env.nodes {
            node.server.resume();
        }
        self.testbed.reap();
        let ids: Vec<_> = self.testbed.env.nodes.iter().map(|node| node.place.id).collect();
        ids.into_iter().try_for_each(|id| self.testbed.start(id))
    }

    /// Waits until all operations are done and no replica moves. On timeout, returns what is still
    /// running.
    pub(crate) async fn settle(&mut self) -> Result<Option<String>, EnvError> {
        let deadline = Instant::now() + REST_MAX;
        let (mut seen, mut since) = (None, Instant::now());
        while self.changes_members {
            self.tend().await?;
            let now = self.testbed.at_rest().await;
            if now.is_err() || seen.as_ref() != Some(&now) {
                (seen, since) = (Some(now), Instant::now());
            } else if REST <= since.elapsed()
                && !self.is_changing()
                && self.testbed.observer.is_healthy(0).await
            {
                break;
            }
            if deadline < Instant::now() {
                self.end_changes(true).await?;
                let why = seen.and_then(Result::err);
                let strange = "not every node of its map serves, or one that left it has not ended";
                return Ok(Some(why.unwrap_or_else(|| strange.to_owned())));
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
        self.testbed.observer.learn_nodes(&self.testbed.machines).await;
        Ok(None)
    }

    /// Starts machines whose node has left, notes changes that are over, and begins the next.
    async fn tend(&mut self) -> Result<(), EnvError> {
        self.testbed.reap();
        for (machine, target) in (1..).zip(&self.testbed.machines) {
            target.node().into_iter().for_each(|node| self.testbed.env.set_machine(node, machine));
        }
        let left = self.testbed.env.nodes.iter().filter(|node| node.left).map(|node| node.place.id);
        left.collect::<Vec<_>>().into_iter().try_for_each(|id| self.testbed.start(id))?;
        self.end_changes(false).await?;
        self.next_change().await
    }

    fn is_changing(&self) -> bool {
        self.active.values().any(|(_, active)| matches!(active, Active::Changing(_)))
    }

    /// Returns whether a step is a membership change, which ends when the cluster is done with it.
    fn changes(&self, i: usize) -> bool {
        matches!(self.active.get(&i), Some((_, Active::Changing(_))))
    }

    /// Records the membership changes that are over; `late`: those that are not, too.
    async fn end_changes(&mut self, late: bool) -> Result<(), EnvError> {
        let over = self.active.iter_mut().filter_map(|(i, (_, active))| {
            let Active::Changing(change) = active else { return None };
            (change.is_over() || late).then_some(*i)
        });
        for i in over.collect::<Vec<_>>() {
            self.end(i).await?;
        }
        Ok(())
    }

    /// Starts the next due membership change, unless one is running or no node is up.
    async fn next_change(&mut self) -> Result<(), EnvError> {
        if self.is_changing() || !self.testbed.is_any_up() {
            return Ok(());
        }
        let Some((i, step)) = self.due.pop_front() else { return Ok(()) };
        if !self.begin(i, &step).await? {
            self.due.push_front((i, step));
        }
        Ok(())
    }

    /// Executes and records a step. Returns `false` if it had no target.
    async fn begin(&mut self, i: usize, step: &Step) -> Result<bool, EnvError> {
        let fault = serde_json::to_value(step.fault).expect("it becomes JSON");
        let (active, evidence) = self.testbed.inject(step.fault).await?;
        if evidence.is_null() {
            return Ok(false);
        }
        self.count(step, true, &evidence);
        self.note(Function::Fault, i, fault, evidence);
        self.active.insert(i, (step.clone(), active));
        Ok(true)
    }

    async fn end(&mut self, i: usize) -> Result<(), EnvError> {
        let Some((step, active)) = self.active.remove(&i) else { return Ok(()) };
        let fault = serde_json::to_value(step.fault).expect("it becomes JSON");
        let evidence = self.testbed.undo(active).await?;
        self.count(&step, false, &evidence);
        self.note(Function::Heal, i, fault, evidence);
        Ok(())
    }

    fn count(&mut self, step: &Step, begins: bool, evidence: &Value) {
        let tally = self.tally.entry(step.fault.name.name()).or_default();
        tally.tried += u64::from(begins);
        self.testbed.attempts += u64::from(begins);
        tally.bit += u64::from(evidence["bit"] == Value::Bool(true));
    }

    /// Records what was done, with the evidence where there is some.
    fn note(&self, function: Function, i: usize, mut fault: Value, evidence: Value) {
        fault["step"] = json!(i);
        if let Value::Object(fields) = evidence {
            for (name, value) in fields {
                fault[name] = value;
            }
        }
        self.recorder.nemesis(Kind::Info, function, fault);
    }
}
