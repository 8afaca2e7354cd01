//! Operators who add, remove and replace nodes while everything else goes wrong.

use std::time::Duration;

use rand::RngExt;
use steadfast_codec::types::NodeId;
use steadfast_raft::cluster::membership::changes::MembershipChangeRequest;
use tokio::time::{Instant, sleep, timeout};

use super::FaultInjector;
use crate::machine::{SimMachine, SimProcess, peer_address};

/// How long an operator waits for an answer.
const PATIENCE: Duration = Duration::from_secs(4);
/// Longest time between two steps, in milliseconds.
const PAUSE_MS_MAX: u64 = 1_500;

impl FaultInjector {
    /// Carries out `steps` faults, half of them operator requests, then heals everything.
    pub(crate) async fn run_with_operators(mut self, steps: u32) {
        for _ in 0..steps {
            let pause_ms = self.random.random_range(10..PAUSE_MS_MAX);
            sleep(Duration::from_millis(pause_ms)).await;
            self.recycle_removed_machines().await;
            if self.random.random_bool(0.5) {
                self.request_random_change().await
            } else {
                self.inject_random_fault().await
            }
        }
        self.heal_all();
        for machine in 0..self.machine_count() {
            self.start_machine(machine).await;
        }
    }

    /// Recycles the machines of removed nodes as new ones. No other node may stop.
    pub(crate) async fn recycle_removed_machines(&self) {
        for machine in self.cluster.machines.iter() {
            let Some(why) = machine.failure_reason() else { continue };
            if !why.contains("removed from the cluster") {
                self.cluster.report_violation(format!("m{} failed: {why}", machine.index + 1));
                continue;
            }
            self.add_note(&format!("m{} left, and is new", machine.index + 1));
            self.cluster.report_if_error(machine.wipe().await);
            self.cluster.report_if_error(machine.start().await);
        }
    }

    async fn request_random_change(&mut self) {
        let asked = self.random.random_range(0..self.machine_count());
        let Some(process) = self.machine(asked).process() else { return };
        let nodes: Vec<NodeId> = process.node.status().cluster().nodes.iter().map(|it| it.node).collect();
        if nodes.is_empty() {
            return;
        }
        let node = nodes[self.random.random_range(0..nodes.len())];
        let is_new =
            |machine: &&SimMachine| machine.node().is_some_and(|node| node.status().cluster().member.is_none());
        let new = self.cluster.machines.iter().find(is_new).map(|machine| peer_address(machine.index));
        let wish = match (self.random.random_range(0..10), new) {
            (0..4, Some(peer)) => MembershipChangeRequest::Add { peer },
            (4..7, Some(peer)) => MembershipChangeRequest::Replace { node, peer },
            (7, _) => MembershipChangeRequest::Drain { node },
            (8, _) => MembershipChangeRequest::Undrain { node },
            _ => MembershipChangeRequest::Remove { node },
        };
        self.request_change(&process, &wish).await;
    }

    async fn request_change(&self, process: &SimProcess, wish: &MembershipChangeRequest) {
        self.add_note(&format!("an operator asks m{} for {wish:?}", process.machine + 1));
        let deadline = Instant::now() + PATIENCE;
        let asking = async { process.node.admin().begin_membership_change(wish, "an operator", None, deadline).await };
        let response = timeout(2 * PATIENCE, process.freezer.clone().run(asking)).await;
        let told = match response {
            Ok(Ok(begun)) => format!("operation {} begins", begun.operation),
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => "no answer".into(),
        };
        self.add_note(&format!("the operator has: {told}"));
    }
}
