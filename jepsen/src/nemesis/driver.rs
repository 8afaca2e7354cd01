//! Executes a fault schedule.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::env::{Env, EnvError};
use crate::history::{Function, Kind, Recorder};
use crate::nemesis::clocks::STROBE_INTERVAL;
use crate::nemesis::inject::Active;
use crate::nemesis::members::ASK_INTERVAL;
use crate::nemesis::{Nemesis, Schedule, Step};
use crate::observer::Observer;
use crate::workload::Machine;

/// Injects and heals faults.
#[derive(Debug)]
pub struct Driver {
    /// What it breaks.
    pub env: Env,
    pub(super) observer: Observer,
    pub(super) shards: u32,
    /// The machines of the environment, in its order, and whose nodes are on them.
    pub(super) machines: Vec<Machine>,
    /// Whether there are spare machines, so that nodes may come and go.
    pub(super) changes_members: bool,
    recorder: Arc<Recorder>,
    active: BTreeMap<usize, (Step, Active)>,
    /// Membership changes that are due while another is running.
    due: VecDeque<(usize, Step)>,
    tally: BTreeMap<&'static str, Tally>,
    /// The one node whose disk is damaged.
    pub(super) corrupted: Option<u32>,
}

/// How often a kind of fault was attempted, and how often it took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// How often it was tried.
    pub tried: u64,
    /// How often it demonstrably took effect.
    pub bit: u64,
}

impl Driver {
    /// Returns one that has broken nothing yet. `machines`: those of the environment, in its order.
    pub fn new(
        env: Env,
        machines: Vec<Machine>,
        observer: Observer,
        shards: u32,
        recorder: Arc<Recorder>,
    ) -> Self {
        let changes_members = machines.iter().any(|machine| machine.node().is_none());
        Self {
            env,
            observer,
            shards,
            machines,
            changes_members,
            recorder,
            active: BTreeMap::new(),
            due: VecDeque::new(),
            tally: BTreeMap::new(),
            corrupted: None,
        }
    }

    /// Returns what undoes the faults that last.
    pub(super) fn active_mut(&mut self) -> impl Iterator<Item = &mut Active> {
        self.active.values_mut().map(|(_, active)| active)
    }

    /// Returns what was done, by kind.
    pub fn tally(&self) -> &BTreeMap<&'static str, Tally> {
        &self.tally
    }

    /// Returns a unique number for a corruption.
    pub(super) fn count_damages(&self) -> u64 {
        self.tally.values().map(|tally| tally.tried).sum()
    }

    /// Does what the schedule says, from now on. In the end all that it says is healed.
    pub async fn follow(&mut self, schedule: &Schedule) -> Result<(), EnvError> {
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
    pub async fn wait_until(&mut self, moment: Instant) -> Result<(), EnvError> {
        loop {
            let strobes = self.strobe()?;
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
    pub async fn heal(&mut self) -> Result<(), EnvError> {
        self.due.clear();
        let open: Vec<_> = self.active.keys().copied().filter(|i| !self.changes(*i)).collect();
        for i in open {
            self.end(i).await?;
        }
        for node in &mut self.env.nodes {
            node.server.resume();
        }
        self.reap();
        let ids: Vec<_> = self.env.nodes.iter().map(|node| node.place.id).collect();
        ids.into_iter().try_for_each(|id| self.start(id))
    }

    /// Starts the node of a machine, if it is down; a new one if the last was removed from the cluster.
    pub(super) fn start(&mut self, id: u32) -> Result<(), EnvError> {
        let place = id as usize - 1;
        let node = &mut self.env.nodes[place];
        let failed = |error| EnvError::Other(format!("n{id} does not start: {error}"));
        if node.left {
            node.wipe().map_err(failed)?;
            self.machines[place].set_node(None);
        }
        node.start().map_err(failed)
    }

    /// Returns whether a step is a membership change, which ends when the cluster is done with it.
    fn changes(&self, i: usize) -> bool {
        matches!(self.active.get(&i), Some((_, Active::Changing(_))))
    }

    /// Records the membership changes that are over; `late`: those that are not, too.
    pub(super) async fn end_changes(&mut self, late: bool) -> Result<(), EnvError> {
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
    pub(super) async fn next_change(&mut self) -> Result<(), EnvError> {
        if self.is_changing() || !self.is_any_up() {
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
        let (active, evidence) = self.inject(step.fault).await?;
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
        let evidence = self.undo(active).await?;
        self.count(&step, false, &evidence);
        self.note(Function::Heal, i, fault, evidence);
        Ok(())
    }

    fn count(&mut self, step: &Step, begins: bool, evidence: &Value) {
        let tally = self.tally.entry(step.fault.name.name()).or_default();
        tally.tried += u64::from(begins);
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
