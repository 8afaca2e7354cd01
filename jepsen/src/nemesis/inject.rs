//! Injects and heals single faults, and collects evidence that they took effect.
//!
//! Each returns its history record: the nodes affected and `bit` (whether it took effect), which
//! some know only when healed.

use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use steadfast_client::Client;
use tokio::time::Instant;

use crate::env::disk::{CorruptionMethod, PowerCutLostByteCounts};
use crate::env::process::ProcessIdentity;
use crate::env::system::{inject_sync_delays, inject_sync_failures, kill_and_wait};
use crate::env::{DirectedLink, TestEnvironmentError};
use crate::history::{HistoryEventType, HistoryRecorder, JepsenOpFunction};
use crate::nemesis::clocks::ActiveClockSkew;
use crate::nemesis::directories::BadDataDirectoryFault;
use crate::nemesis::half_alive::HalfAliveFault;
use crate::nemesis::members::NemesisMembershipTask;
use crate::nemesis::testbed::{NemesisTestbed, POLL_INTERVAL};
use crate::nemesis::{FaultKind, FaultSchedule, FaultSpec, PartitionShape};
use crate::observer::JepsenClusterObserver;

const STRACE_ATTACH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long nodes may refuse to take a snapshot before the snapshot fault is given up.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);
const SNAPSHOT_RETRY: Duration = Duration::from_millis(100);

/// An injected fault, with what is needed to undo it.
#[derive(Debug)]
pub(super) enum ActiveFault {
    Nothing,
    Down(Vec<u32>),
    Paused(Vec<u32>),
    /// These links are cut. The count is of the bytes that earlier cuts had held back.
    Partitioned(Vec<DirectedLink>, Option<u64>),
    DiskFull(u32),
    DiskFrozen(u32),
    /// A tracer makes this node's syncs fail.
    SyncsFailing(u32, Child),
    /// The tracers with these process ids make nodes' syncs slow.
    SyncsDelayed(Vec<u32>),
    HalfAlive(HalfAliveFault),
    /// A node was started on a data directory that it must refuse.
    BadDirectory(BadDataDirectoryFault),
    /// The disk of this node is damaged, and it is down.
    Corrupted(u32),
    ClocksSkewed(ActiveClockSkew),
    MembershipChanging(NemesisMembershipTask),
}

impl NemesisTestbed {
    /// Injects a fault, and returns it with JSON that shows its effect: null if all nodes were down already.
    pub(super) async fn inject_fault(
        &mut self,
        fault: FaultSpec,
    ) -> Result<(ActiveFault, Value), TestEnvironmentError> {
        self.reap_exited_nodes();
        if fault.name.is_bit_flip_or_truncate() {
            let flips = fault.name == FaultKind::BitFlip;
            let done = self
                .kill_node_and_corrupt_data(
                    fault,
                    if flips { CorruptionMethod::Flip } else { CorruptionMethod::Truncate },
                )
                .await?;
            return Ok(to_active_fault(ActiveFault::Corrupted, done));
        }
        let hit = self.resolve_running_targets(fault.target).await;
        if hit.is_empty() {
            return Ok((ActiveFault::Nothing, Value::Null));
        }
        match fault.name {
            FaultKind::Kill => Ok(self.kill(hit)),
            FaultKind::Pause => Ok(self.pause(hit).await),
            FaultKind::Partition => self.partition(&hit, fault.shape.unwrap_or(PartitionShape::Apart)).await,
            FaultKind::PowerCut | FaultKind::PowerCutAll => self.cut_power(hit).await,
            FaultKind::Transfer => {
                let evidence = match self.client(None) {
                    Some(client) => rotate_leaders(&self.observer, &client).await,
                    None => json!({ "bit": false }),
                };
                Ok((ActiveFault::Nothing, evidence))
            }
            FaultKind::Snapshot => Ok((ActiveFault::Nothing, self.retry_until_any_snapshot_taken().await)),
            FaultKind::DiskFull => self.fill_disk(hit[0]).await,
            FaultKind::DiskFreeze => self.freeze_disk(hit[0]).await,
            FaultKind::SyncError => self.fail_syncs(hit[0]).await,
            FaultKind::SlowSync => self.delay_syncs(&hit),
            FaultKind::DiskStall | FaultKind::SlowLink => {
                Ok(to_active_fault(ActiveFault::HalfAlive, Some(self.make_half_alive(hit[0], fault).await?)))
            }
            FaultKind::OldDirectory => {
                Ok(to_active_fault(ActiveFault::BadDirectory, Some(self.restart_on_stale_data_dir(hit[0]).await?)))
            }
            FaultKind::DamagedLog => {
                Ok(to_active_fault(ActiveFault::BadDirectory, Some(self.restart_isolated_with_bad_log(hit[0]).await?)))
            }
            FaultKind::ClockJump | FaultKind::ClockStrobe => {
                Ok(to_active_fault(ActiveFault::ClocksSkewed, Some(self.skew_clocks(hit, fault)?)))
            }
            FaultKind::Membership => {
                Ok(to_active_fault(ActiveFault::MembershipChanging, self.spawn_membership_change(hit[0], fault.change)))
            }
            FaultKind::Reshard => {
                Ok(to_active_fault(ActiveFault::MembershipChanging, self.spawn_reshard(fault.change).await))
            }
            // These choose their targets elsewhere.
            FaultKind::BitFlip | FaultKind::Truncate => Ok((ActiveFault::Nothing, Value::Null)),
        }
    }

    pub(super) async fn undo_fault(&mut self, active: ActiveFault) -> Result<Value, TestEnvironmentError> {
        match active {
            ActiveFault::Nothing => Ok(Value::Null),
            ActiveFault::Down(nodes) => {
                nodes.iter().try_for_each(|id| self.start_node(*id))?;
                Ok(json!({ "nodes": nodes }))
            }
            ActiveFault::Paused(nodes) => {
                let went_on: Vec<_> = nodes.into_iter().filter(|&id| self.node(id).server.resume()).collect();
                Ok(json!({ "nodes": went_on }))
            }
            ActiveFault::Partitioned(links, held) => {
                let packets = self.env.restore_links_count_dropped(&links).await?;
                let bytes = self.env.held_back_bytes().zip(held).map(|(now, before)| now - before);
                let bit = 0 < packets || bytes.is_some_and(|bytes| 0 < bytes);
                Ok(json!({ "packets_lost": packets, "bytes_held": bytes, "bit": bit }))
            }
            ActiveFault::DiskFull(id) => {
                let cleared = self.disk(id).remove_ballast();
                cleared.map_err(|error| TestEnvironmentError::Other(format!("n{id} stays full: {error}")))?;
                Ok(json!({ "nodes": [id] }))
            }
            ActiveFault::DiskFrozen(id) => {
                self.env.resume_disk(id)?;
                Ok(json!({ "nodes": [id] }))
            }
            ActiveFault::SyncsFailing(id, child) => self.heal_failing_syncs(id, child),
            ActiveFault::SyncsDelayed(pids) => {
                let tracers = self.slow_sync_tracers.extract_if(.., |it| pids.contains(&it.id()));
                tracers.for_each(kill_and_wait);
                Ok(Value::Null)
            }
            ActiveFault::HalfAlive(fault) => self.heal_half_alive(fault).await,
            ActiveFault::BadDirectory(staged) => self.restore_real_directory(staged).await,
            ActiveFault::Corrupted(id) => self.restart_corrupted(id).await,
            ActiveFault::ClocksSkewed(skew) => self.reset_clocks(&skew),
            ActiveFault::MembershipChanging(change) => self.restart_killed_and_take_result(change),
        }
    }

    fn kill(&mut self, nodes: Vec<u32>) -> (ActiveFault, Value) {
        let mut killed: Vec<ProcessIdentity> = Vec::new();
        for &id in &nodes {
            killed.extend(self.node(id).process());
        }
        self.kill_at_once(&nodes);
        let bit = !killed.is_empty() && killed.iter().all(|process| !process.is_alive());
        let pids: Vec<_> = killed.iter().map(|process| process.pid).collect();
        let evidence = json!({ "nodes": nodes, "pids": pids, "bit": bit });
        (ActiveFault::Down(nodes), evidence)
    }

    async fn pause(&mut self, nodes: Vec<u32>) -> (ActiveFault, Value) {
        let (mut paused, mut states) = (Vec::new(), Vec::new());
        for id in nodes {
            if let Some(process) = self.node(id).pause().await {
                paused.push(id);
                states.push(process.state());
            }
        }
        let bit = !paused.is_empty() && states.iter().all(|state| matches!(state, Some('T' | 't')));
        let evidence = json!({ "nodes": paused, "states": states, "bit": bit });
        (ActiveFault::Paused(paused), evidence)
    }

    async fn partition(
        &self,
        hit: &[u32],
        shape: PartitionShape,
    ) -> Result<(ActiveFault, Value), TestEnvironmentError> {
        let links = self.partition_links(hit, shape);
        let held = self.env.held_back_bytes();
        self.env.cut_links(&links).await?;
        let evidence = json!({ "nodes": hit, "links": links });
        Ok((ActiveFault::Partitioned(links, held), evidence))
    }

    async fn cut_power(&mut self, nodes: Vec<u32>) -> Result<(ActiveFault, Value), TestEnvironmentError> {
        // All machines lose power at once: no node hears of another's end before its own.
        for &id in &nodes {
            let wrote = self.disk(id).write_unsynced_canary_file();
            wrote.map_err(|error| TestEnvironmentError::Other(format!("the disk of n{id}: {error}")))?;
        }
        self.kill_at_once(&nodes);
        let mut lost = Vec::new();
        for &id in &nodes {
            lost.push(self.disk(id).cut_power().await?);
        }
        let bit = lost.iter().all(|lost| 0 < lost.canary_bytes + lost.node_bytes);
        let sum = |of: fn(&PowerCutLostByteCounts) -> u64| lost.iter().map(of).sum::<u64>();
        let evidence = json!({
            "nodes": nodes,
            "node_bytes_lost": sum(|lost| lost.node_bytes),
            "canary_bytes_lost": sum(|lost| lost.canary_bytes),
            "bit": bit,
        });
        Ok((ActiveFault::Down(nodes), evidence))
    }

    /// Has every node snapshot every shard. Nodes that have just come back from an earlier fault refuse
    /// for a moment, so the requests are repeated until some node has taken a snapshot.
    async fn retry_until_any_snapshot_taken(&self) -> Value {
        let began = Instant::now();
        let mut taken = self.take_snapshots().await;
        while taken.is_empty() && began.elapsed() < SNAPSHOT_TIMEOUT {
            tokio::time::sleep(SNAPSHOT_RETRY).await;
            taken = self.take_snapshots().await;
        }
        json!({ "bit": !taken.is_empty(), "taken": taken })
    }

    async fn take_snapshots(&self) -> Vec<Value> {
        let (mut taken, shards) = (Vec::new(), self.observer.data_shards().await);
        for node in self.env.nodes.iter().filter(|node| node.server.is_running()) {
            let Some(client) = self.client(Some(node.http_endpoint())) else { continue };
            for &shard in &shards {
                // One that is refused is not counted.
                if let Ok(response) = client.snapshot(shard).await {
                    taken.push(json!({ "shard": shard, "node": response.node, "to": response.index }));
                }
            }
        }
        taken
    }

    async fn fill_disk(&self, id: u32) -> Result<(ActiveFault, Value), TestEnvironmentError> {
        let bytes = self.disk(id).fill_up().await?;
        Ok((ActiveFault::DiskFull(id), json!({ "nodes": [id], "bytes": bytes, "bit": 0 < bytes })))
    }

    async fn freeze_disk(&mut self, id: u32) -> Result<(ActiveFault, Value), TestEnvironmentError> {
        self.env.stall_disk(id).await?;
        Ok((ActiveFault::DiskFrozen(id), json!({ "nodes": [id], "bit": true })))
    }

    async fn fail_syncs(&mut self, id: u32) -> Result<(ActiveFault, Value), TestEnvironmentError> {
        let Some(process) = self.node(id).process() else {
            return Ok((ActiveFault::Nothing, json!({ "nodes": [id], "bit": false })));
        };
        let child = self.record_strace_for_cleanup(inject_sync_failures(process.pid)?)?;
        // The node notices when it next syncs; clients see to that.
        let deadline = Instant::now() + STRACE_ATTACH_TIMEOUT;
        while process.is_alive() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok((ActiveFault::SyncsFailing(id, child), json!({ "nodes": [id], "pid": process.pid })))
    }

    /// Records an `strace` process for cleanup, so that it does not outlive the run.
    fn record_strace_for_cleanup(&mut self, child: Child) -> Result<Child, TestEnvironmentError> {
        if let Some(tracer) = ProcessIdentity::from_pid(child.id()) {
            self.env.record_process_for_cleanup(tracer)?;
        }
        Ok(child)
    }

    /// Has every sync of these nodes take seconds.
    fn delay_syncs(&mut self, nodes: &[u32]) -> Result<(ActiveFault, Value), TestEnvironmentError> {
        let mut children = Vec::new();
        for &id in nodes {
            if let Some(process) = self.node(id).process() {
                children.push(self.record_strace_for_cleanup(inject_sync_delays(process.pid)?)?);
            }
        }
        let bit = !children.is_empty();
        let pids = children.iter().map(Child::id).collect();
        self.slow_sync_tracers.extend(children);
        Ok((ActiveFault::SyncsDelayed(pids), json!({ "nodes": nodes, "bit": bit })))
    }

    /// Lets syncs succeed again, and starts the node, which must have ended.
    fn heal_failing_syncs(&mut self, id: u32, child: Child) -> Result<Value, TestEnvironmentError> {
        kill_and_wait(child);
        let node = self.node(id);
        node.reap_if_exited();
        // As intended: a node that continued would not know what is on its disk.
        let ended = if node.server.is_down() { node.unexpected_exits.pop() } else { None };
        self.start_node(id)?;
        Ok(json!({ "nodes": [id], "ended": ended, "bit": ended.is_some() }))
    }
}

/// Wraps what undoes a fault. `None`: the fault had no target.
fn to_active_fault<T>(active: fn(T) -> ActiveFault, done: Option<(T, Value)>) -> (ActiveFault, Value) {
    done.map_or((ActiveFault::Nothing, Value::Null), |(undo, evidence)| (active(undo), evidence))
}

/// Has every shard led by the voter that follows its leader.
pub(crate) async fn rotate_leaders(observer: &JepsenClusterObserver, client: &Client) -> Value {
    let mut moved = Vec::new();
    for (shard, voters) in observer.voters_by_shard().await {
        let Some(leader) = observer.find_leader(shard).await.map(|it| it.node) else { continue };
        let next = voters.range(leader + 1..).next().or(voters.first());
        let Some(&to) = next.filter(|to| **to != leader) else { continue };
        // One that is refused is not counted: the node may be down or behind.
        if let Ok(response) = client.transfer_leader(shard, to).await {
            moved.push(json!({ "shard": shard, "from": leader, "to": response.leader }));
        }
    }
    json!({ "bit": !moved.is_empty(), "moved": moved })
}

/// Runs a schedule of leadership transfers only. Returns the attempts and the successes.
pub(crate) async fn run_leader_transfer_schedule(
    schedule: &FaultSchedule,
    observer: &JepsenClusterObserver,
    client: &Client,
    recorder: &Arc<HistoryRecorder>,
) -> (u64, u64) {
    let began = Instant::now();
    let (mut tried, mut bit) = (0, 0);
    for step in &schedule.steps {
        tokio::time::sleep_until(began + Duration::from_millis(step.at_ms)).await;
        let mut evidence = rotate_leaders(observer, client).await;
        tried += 1;
        bit += u64::from(evidence["bit"] == true);
        evidence["name"] = json!(FaultKind::Transfer);
        recorder.record_nemesis_event(HistoryEventType::Info, JepsenOpFunction::Fault, evidence);
        let healed = json!({ "name": FaultKind::Transfer });
        recorder.record_nemesis_event(HistoryEventType::Info, JepsenOpFunction::Heal, healed);
    }
    (tried, bit)
}
