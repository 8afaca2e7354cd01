//! Leadership as the nodes report it, operators' transfers, and the check that leadership stabilizes.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_codec::types::{LeaderTerm, NodeId, ShardId};
use steadfast_raft::node::api::LocalShardStatus;
use tokio::time::{Instant, sleep, timeout};

use super::machine::{ServerMachine, machine_of_node, node_on_machine};
use super::{LOOK_INTERVAL, SimCluster};

/// How long leaders may take to stabilize once all is well.
const CALM_DOWN: Duration = Duration::from_secs(60);
/// Most transfers of a shard meanwhile.
const TRANSFERS_MAX: usize = 2;
/// How long an operator waits for a transfer.
const TRANSFER_PATIENCE: Duration = Duration::from_secs(2);

type ElectedLeader = (LeaderTerm, NodeId);

/// A shard that has a leader whom all its voters follow.
#[derive(Clone, Debug)]
pub(crate) struct StableLeadership {
    pub(crate) shard: ShardId,
    /// The machine that leads it.
    pub(crate) leader: usize,
    /// The machines of the other voters.
    pub(crate) others: Vec<usize>,
}

impl SimCluster {
    /// Returns what each process on a machine says of a shard that it has a replica of.
    fn shard_statuses(&self, shard: ShardId) -> impl Iterator<Item = (usize, LocalShardStatus)> {
        let here = move |machine: &ServerMachine| {
            let shards = machine.node()?.status().cluster().shards;
            Some((machine.index, shards.into_iter().find(|status| status.shard == shard)?))
        };
        self.machines.iter().filter_map(here)
    }

    /// Returns who leads a shard, if all its voters are there and agree.
    pub(crate) fn stable_leader(&self, shard: ShardId) -> Option<StableLeadership> {
        let statuses: BTreeMap<_, _> = self.shard_statuses(shard).collect();
        let (_, first) = statuses.first_key_value()?;
        let leader = machine_of_node(first.leader?);
        let voters: Vec<_> = first.voters.iter().map(|&node| machine_of_node(node)).collect();
        let agrees = |voter: &usize| {
            let status = statuses.get(voter);
            status.is_some_and(|it| (it.term, it.leader) == (first.term, first.leader))
        };
        if !voters.iter().all(agrees) || !voters.contains(&leader) {
            return None;
        }
        let others = voters.into_iter().filter(|&voter| voter != leader).collect();
        Some(StableLeadership { shard, leader, others })
    }

    /// Returns which of these machines claims to lead a shard.
    pub(crate) fn leader_among(&self, shard: ShardId, some: &[usize]) -> Option<usize> {
        let mut statuses = self.shard_statuses(shard).filter(|(machine, _)| some.contains(machine));
        let (machine, _) = statuses.find(|(machine, it)| it.leader == Some(node_on_machine(*machine)))?;
        Some(machine)
    }

    /// Asks one machine, as an operator, to transfer a shard to another.
    pub(crate) async fn transfer_leader(&self, asked: usize, shard: ShardId, to: usize) {
        let Some(process) = self.machines[asked].process() else { return };
        self.add_note(&format!("an operator asks m{} that m{} lead {shard}", asked + 1, to + 1));
        self.chosen.lock().insert(shard, node_on_machine(to));
        let deadline = Instant::now() + TRANSFER_PATIENCE;
        let asking = async { process.node.admin().transfer_leader(shard, node_on_machine(to), deadline).await };
        let response = timeout(2 * TRANSFER_PATIENCE, process.freezer.clone().run(asking)).await;
        self.add_note(&format!("the operator has {response:?}"));
    }

    /// Checks that leadership stabilizes once all is well: few transfers, and no node leads much more than its share,
    /// apart from operators' choices.
    pub(crate) async fn check_leadership_settles(&self) {
        let begun = Instant::now();
        let mut leaders: BTreeMap<ShardId, (usize, ElectedLeader)> = BTreeMap::new();
        while begun.elapsed() < CALM_DOWN {
            for (shard, newest) in self.current_leaders() {
                let (changes, known) = leaders.entry(shard).or_insert((0, newest));
                if *known != newest {
                    (*changes, *known) = (*changes + 1, newest);
                }
            }
            sleep(LOOK_INTERVAL).await;
        }
        let chosen = self.chosen.lock().clone();
        let mut led: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (shard, (changes, (_, leader))) in &leaders {
            if chosen.get(shard) != Some(leader) {
                *led.entry(*leader).or_default() += 1;
            }
            if TRANSFERS_MAX < *changes {
                self.report_violation(format!("shard {shard} was handed on {changes} times with all well"));
            }
        }
        let fair = leaders.len().div_ceil(self.machines.len());
        if led.values().any(|&count| fair + 1 < count) {
            self.report_violation(format!("leaders are not spread: {leaders:?}, chosen: {chosen:?}"));
        }
    }

    /// Returns who leads which shard, and in which term, by the newest that any node knows.
    fn current_leaders(&self) -> BTreeMap<ShardId, ElectedLeader> {
        let mut leading = BTreeMap::new();
        for node in self.machines.iter().filter_map(ServerMachine::node) {
            for LocalShardStatus { shard, term, leader, .. } in node.status().cluster().shards {
                let Some(leader) = leader else { continue };
                let newest = leading.entry(shard).or_insert((term, leader));
                *newest = (*newest).max((term, leader));
            }
        }
        leading
    }
}
