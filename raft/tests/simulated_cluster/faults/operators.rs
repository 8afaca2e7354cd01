//! Operators who add, remove and replace nodes while everything else goes wrong.

use std::time::Duration;

use rand::RngExt;
use steadfast_codec::types::NodeId;
use steadfast_raft::cluster::membership::changes::ChangeRequest;
use tokio::time::{Instant, sleep, timeout};

use super::Faults;
use crate::machine::{Machine, Process, address};

/// How long an operator waits for an answer.
const PATIENCE: Duration = Duration::from_secs(4);
/// Longest time between two steps, in milliseconds.
const PAUSE_MS_MAX: u64 = 1_500;

impl Faults {
    /// Carries out `steps` faults, half of them operator requests, then heals everything.
    pub(crate) async fn run_with_operators(mut self, steps: u32) {
        for _ in 0..steps {
            let pause_ms = self.random.random_range(10..PAUSE_MS_MAX);
            sleep(Duration::from_millis(pause_ms)).await;
            self.renew_those_who_left().await;
            if self.random.random_bool(0.5) { self.wish().await } else { self.step().await }
        }
        self.heal_all();
        for machine in 0..self.count() {
            self.start(machine).await;
        }
    }

    /// Recycles the machines of removed nodes as new ones. No other node may stop.
    pub(crate) async fn renew_those_who_left(&self) {
        for machine in self.cluster.machines.iter() {
            let Some(why) = machine.failed() else { continue };
            if !why.contains("removed from the cluster") {
                self.cluster.problem(format!("m{} failed: {why}", machine.index + 1));
                continue;
            }
            self.note(&format!("m{} left, and is new", machine.index + 1));
            self.cluster.expect(machine.wipe().await);
            self.cluster.expect(machine.start().await);
        }
    }

    async fn wish(&mut self) {
        let asked = self.random.random_range(0..self.count());
        let Some(process) = self.machine(asked).process() else { return };
        let nodes: Vec<NodeId> = process.node.status().nodes.iter().map(|it| it.node).collect();
        if nodes.is_empty() {
            return;
        }
        let node = nodes[self.random.random_range(0..nodes.len())];
        let is_new =
            |machine: &&Machine| machine.node().is_some_and(|node| node.status().member.is_none());
        let new = self.cluster.machines.iter().find(is_new).map(|machine| address(machine.index));
        let wish = match (self.random.random_range(0..10), new) {
            (0..4, Some(peer)) => ChangeRequest::Add { peer },
            (4..7, Some(peer)) => ChangeRequest::Replace { node, peer },
            (7, _) => ChangeRequest::Drain { node },
            (8, _) => ChangeRequest::Undrain { node },
            _ => ChangeRequest::Remove { node },
        };
        self.ask(&process, &wish).await;
    }

    async fn ask(&self, process: &Process, wish: &ChangeRequest) {
        self.note(&format!("an operator asks m{} for {wish:?}", process.machine + 1));
        let deadline = Instant::now() + PATIENCE;
        let asking = async { process.node.begin(wish, "an operator", None, deadline).await };
        let answer = timeout(2 * PATIENCE, process.freezer.clone().run(asking)).await;
        let told = match answer {
            Ok(Ok(begun)) => format!("operation {} begins", begun.operation),
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => "no answer".into(),
        };
        self.note(&format!("the operator has: {told}"));
    }
}
