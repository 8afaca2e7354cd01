//! Injects and heals single faults, and collects evidence that they took effect.
//!
//! Each returns its history record: the nodes affected and `bit` (whether it took effect), which
//! some know only when healed.

use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use steadfast_cli::client::Client;
use tokio::time::Instant;

use crate::env::disk::{How, Lost};
use crate::env::process::Process;
use crate::env::system::{fail_syncs, kill_and_wait, slow_syncs};
use crate::env::{EnvError, Link};
use crate::history::{Function, Kind, Recorder};
use crate::nemesis::clocks::Skew;
use crate::nemesis::directories::Staged;
use crate::nemesis::members::Change;
use crate::nemesis::testbed::{POLL_INTERVAL, Testbed};
use crate::nemesis::{Fault, Nemesis, Schedule, Shape};
use crate::observer::Observer;

const ATTACH_MAX: Duration = Duration::from_secs(2);
/// How long nodes may refuse to take a snapshot before that fault is given up.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);
const SNAPSHOT_RETRY: Duration = Duration::from_millis(100);

/// What undoes a fault.
#[derive(Debug)]
pub(super) enum Active {
    Nothing,
    Down(Vec<u32>),
    Paused(Vec<u32>),
    /// These links are cut; the count is the bytes held before.
    Cut(Vec<Link>, Option<u64>),
    Full(u32),
    Frozen(u32),
    /// A tracer makes this node's syncs fail.
    Failing(u32, Child),
    /// The tracers with these process ids make nodes' syncs slow.
    Slowed(Vec<u32>),
    /// This node was started on something that it must refuse.
    Refusing(Staged),
    /// The disk of this node is damaged, and it is down.
    Corrupted(u32),
    Skewed(Skew),
    Changing(Change),
}

impl Testbed {
    /// Injects a fault. Null: it had no target, because all are down already.
    pub(super) async fn inject(&mut self, fault: Fault) -> Result<(Active, Value), EnvError> {
        self.reap();
        if fault.name.damages() {
            let flips = fault.name == Nemesis::BitFlip;
            let done = self.corrupt(fault, if flips { How::Flip } else { How::Truncate }).await?;
            return Ok(activate(Active::Corrupted, done));
        }
        let hit = self.resolve(fault.target).await;
        if hit.is_empty() {
            return Ok((Active::Nothing, Value::Null));
        }
        match fault.name {
            Nemesis::Kill => Ok(self.kill(hit)),
            Nemesis::Pause => Ok(self.pause(hit).await),
            Nemesis::Partition => self.partition(&hit, fault.shape.unwrap_or(Shape::Apart)).await,
            Nemesis::PowerCut | Nemesis::PowerCutAll => self.cut_power(hit).await,
            Nemesis::Transfer => {
                let evidence = match self.client(None) {
                    Some(client) => transfer(&self.observer, &client).await,
                    None => json!({ "bit": false }),
                };
                Ok((Active::Nothing, evidence))
            }
            Nemesis::Snapshot => Ok((Active::Nothing, self.snapshot().await)),
            Nemesis::DiskFull => self.fill(hit[0]).await,
            Nemesis::DiskFreeze => self.freeze(hit[0]).await,
            Nemesis::SyncError => self.fail_syncs(hit[0]).await,
            Nemesis::SlowSync => self.slow_syncs(&hit),
            Nemesis::OldDirectory => {
                Ok(activate(Active::Refusing, Some(self.restore_old_directory(hit[0]).await?)))
            }
            Nemesis::DamagedLog => {
                Ok(activate(Active::Refusing, Some(self.damage_log(hit[0]).await?)))
            }
            Nemesis::ClockJump | Nemesis::ClockStrobe => {
                Ok(activate(Active::Skewed, Some(self.skew(hit, fault)?)))
            }
            Nemesis::Membership => {
                Ok(activate(Active::Changing, self.change_members(hit[0], fault.change)))
            }
            // These choose their targets elsewhere.
            Nemesis::BitFlip | Nemesis::Truncate => Ok((Active::Nothing, Value::Null)),
        }
    }

    pub(super) async fn undo(&mut self, active: Active) -> Result<Value, EnvError> {
        match active {
            Active::Nothing => Ok(Value::Null),
            Active::Down(nodes) => {
                nodes.iter().try_for_each(|id| self.start(*id))?;
                Ok(json!({ "nodes": nodes }))
            }
            Active::Paused(nodes) => {
                let went_on: Vec<_> =
                    nodes.into_iter().filter(|&id| self.node(id).server.resume()).collect();
                Ok(json!({ "nodes": went_on }))
            }
            Active::Cut(links, held) => {
                let packets = self.env.heal(&links).await?;
                let bytes = self.env.held().zip(held).map(|(now, before)| now - before);
                let bit = 0 < packets || bytes.is_some_and(|bytes| 0 < bytes);
                Ok(json!({ "packets_lost": packets, "bytes_held": bytes, "bit": bit }))
            }
            Active::Full(id) => {
                let cleared = self.disk(id).clear();
                cleared.map_err(|error| EnvError::Other(format!("n{id} stays full: {error}")))?;
                Ok(json!({ "nodes": [id] }))
            }
            Active::Frozen(id) => {
                self.disk(id).thaw().await?;
                Ok(json!({ "nodes": [id] }))
            }
            Active::Failing(id, child) => self.heal_failing_syncs(id, child),
            Active::Slowed(pids) => {
                let tracers = self.slow_sync_tracers.extract_if(.., |it| pids.contains(&it.id()));
                tracers.for_each(kill_and_wait);
                Ok(Value::Null)
            }
            Active::Refusing(staged) => self.unstage(staged).await,
            Active::Corrupted(id) => self.restart_corrupted(id).await,
            Active::Skewed(skew) => self.reset_clocks(&skew),
            Active::Changing(change) => self.conclude(change),
        }
    }

    fn kill(&mut self, nodes: Vec<u32>) -> (Active, Value) {
        let mut killed: Vec<Process> = Vec::new();
        for &id in &nodes {
            killed.extend(self.node(id).process());
        }
        self.kill_at_once(&nodes);
        let bit = !killed.is_empty() && killed.iter().all(|process| !process.is_alive());
        let pids: Vec<_> = killed.iter().map(|process| process.pid).collect();
        let evidence = json!({ "nodes": nodes, "pids": pids, "bit": bit });
        (Active::Down(nodes), evidence)
    }

    async fn pause(&mut self, nodes: Vec<u32>) -> (Active, Value) {
        let (mut paused, mut states) = (Vec::new(), Vec::new());
        for id in nodes {
            if let Some(process) = self.node(id).pause().await {
                paused.push(id);
                states.push(process.state());
            }
        }
        let bit = !paused.is_empty() && states.iter().all(|state| matches!(state, Some('T' | 't')));
        let evidence = json!({ "nodes": paused, "states": states, "bit": bit });
        (Active::Paused(paused), evidence)
    }

    async fn partition(&self, hit: &[u32], shape: Shape) -> Result<(Active, Value), EnvError> {
        let links = self.links(hit, shape);
        let held = self.env.held();
        self.env.cut(&links).await?;
        let evidence = json!({ "nodes": hit, "links": links });
        Ok((Active::Cut(links, held), evidence))
    }

    async fn cut_power(&mut self, nodes: Vec<u32>) -> Result<(Active, Value), EnvError> {
        // All machines lose power at once: no node hears of another's end before its own.
        for &id in &nodes {
            let wrote = self.disk(id).write_canary();
            wrote.map_err(|error| EnvError::Other(format!("the disk of n{id}: {error}")))?;
        }
        self.kill_at_once(&nodes);
        let mut lost = Vec::new();
        for &id in &nodes {
            lost.push(self.disk(id).cut().await?);
        }
        let bit = lost.iter().all(|lost| 0 < lost.canary_bytes + lost.node_bytes);
        let sum = |of: fn(&Lost) -> u64| lost.iter().map(of).sum::<u64>();
        let evidence = json!({
            "nodes": nodes,
            "node_bytes_lost": sum(|lost| lost.node_bytes),
            "canary_bytes_lost": sum(|lost| lost.canary_bytes),
            "bit": bit,
        });
        Ok((Active::Down(nodes), evidence))
    }

    /// Has every node snapshot every shard. Nodes that have just come back from an earlier fault refuse
    /// for a moment, so it is asked again until one has done it.
    async fn snapshot(&self) -> Value {
        let began = Instant::now();
        let mut taken = self.take_snapshots().await;
        while taken.is_empty() && began.elapsed() < SNAPSHOT_TIMEOUT {
            tokio::time::sleep(SNAPSHOT_RETRY).await;
            taken = self.take_snapshots().await;
        }
        json!({ "bit": !taken.is_empty(), "taken": taken })
    }

    async fn take_snapshots(&self) -> Vec<Value> {
        let mut taken = Vec::new();
        for node in self.env.nodes.iter().filter(|node| node.server.is_running()) {
            let Some(client) = self.client(Some(node.endpoint())) else { continue };
            for shard in 1..=self.shards {
                // One that is refused is not counted.
                if let Ok(answer) = client.snapshot(shard).await {
                    taken.push(json!({ "shard": shard, "node": answer.node, "to": answer.index }));
                }
            }
        }
        taken
    }

    async fn fill(&self, id: u32) -> Result<(Active, Value), EnvError> {
        let bytes = self.disk(id).fill().await?;
        Ok((Active::Full(id), json!({ "nodes": [id], "bytes": bytes, "bit": 0 < bytes })))
    }

    async fn freeze(&self, id: u32) -> Result<(Active, Value), EnvError> {
        self.disk(id).freeze().await?;
        Ok((Active::Frozen(id), json!({ "nodes": [id], "bit": true })))
    }

    async fn fail_syncs(&mut self, id: u32) -> Result<(Active, Value), EnvError> {
        let Some(process) = self.node(id).process() else {
            return Ok((Active::Nothing, json!({ "nodes": [id], "bit": false })));
        };
        let child = self.hold(fail_syncs(process.pid)?)?;
        // The node notices when it next syncs; clients see to that.
        let deadline = Instant::now() + ATTACH_MAX;
        while process.is_alive() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok((Active::Failing(id, child), json!({ "nodes": [id], "pid": process.pid })))
    }

    /// Records a tracer, so that it does not outlive the run.
    fn hold(&mut self, child: Child) -> Result<Child, EnvError> {
        if let Some(tracer) = Process::find(child.id()) {
            self.env.note(tracer)?;
        }
        Ok(child)
    }

    /// Has every sync of these nodes take seconds.
    fn slow_syncs(&mut self, nodes: &[u32]) -> Result<(Active, Value), EnvError> {
        let mut children = Vec::new();
        for &id in nodes {
            if let Some(process) = self.node(id).process() {
                children.push(self.hold(slow_syncs(process.pid)?)?);
            }
        }
        let bit = !children.is_empty();
        let pids = children.iter().map(Child::id).collect();
        self.slow_sync_tracers.extend(children);
        Ok((Active::Slowed(pids), json!({ "nodes": nodes, "bit": bit })))
    }

    /// Lets syncs succeed again, and starts the node, which must have ended.
    fn heal_failing_syncs(&mut self, id: u32, child: Child) -> Result<Value, EnvError> {
        kill_and_wait(child);
        let node = self.node(id);
        node.reap();
        // As intended: a node that continued would not know what is on its disk.
        let ended = if node.server.is_down() { node.ended.pop() } else { None };
        self.start(id)?;
        Ok(json!({ "nodes": [id], "ended": ended, "bit": ended.is_some() }))
    }
}

/// Wraps what undoes a fault. `None`: the fault had no target.
fn activate<T>(active: fn(T) -> Active, done: Option<(T, Value)>) -> (Active, Value) {
    done.map_or((Active::Nothing, Value::Null), |(undo, evidence)| (active(undo), evidence))
}

/// Has every shard led by the voter that follows its leader.
pub(crate) async fn transfer(observer: &Observer, client: &Client) -> Value {
    let mut moved = Vec::new();
    for (shard, voters) in observer.voters().await {
        let Some(leader) = observer.leader(shard).await.map(|it| it.node) else { continue };
        let next = voters.range(leader + 1..).next().or(voters.first());
        let Some(&to) = next.filter(|to| **to != leader) else { continue };
        // One that is refused is not counted: the node may be down or behind.
        if let Ok(answer) = client.transfer_leader(shard, to).await {
            moved.push(json!({ "shard": shard, "from": leader, "to": answer.leader }));
        }
    }
    json!({ "bit": !moved.is_empty(), "moved": moved })
}

/// Runs a schedule of leadership transfers only. Returns the attempts and the successes.
pub(crate) async fn follow(
    schedule: &Schedule,
    observer: &Observer,
    client: &Client,
    recorder: &Arc<Recorder>,
) -> (u64, u64) {
    let began = Instant::now();
    let (mut tried, mut bit) = (0, 0);
    for step in &schedule.steps {
        tokio::time::sleep_until(began + Duration::from_millis(step.at_ms)).await;
        let mut evidence = transfer(observer, client).await;
        tried += 1;
        bit += u64::from(evidence["bit"] == true);
        evidence["name"] = json!(Nemesis::Transfer);
        recorder.nemesis(Kind::Info, Function::Fault, evidence);
        let healed = json!({ "name": Nemesis::Transfer });
        recorder.nemesis(Kind::Info, Function::Heal, healed);
    }
    (tried, bit)
}
