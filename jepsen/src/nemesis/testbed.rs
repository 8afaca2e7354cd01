//! The cluster that faults are injected into, and which of its machines a fault means.

use std::process::Child;
use std::time::Duration;

use steadfast_client::Client;

use crate::env::disk::LoopbackTestDisk;
use crate::env::node::TestNodeProcess;
use crate::env::system::kill_and_wait;
use crate::env::{DirectedLink, TestEnvironment, TestEnvironmentError};
use crate::nemesis::{FaultTarget, PartitionShape};
use crate::observer::JepsenClusterObserver;
use crate::workload::JepsenNodeEndpoints;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct NemesisTestbed {
    pub(crate) env: TestEnvironment,
    pub(super) observer: JepsenClusterObserver,
    /// The machines of the environment, in its order, and whose nodes are on them.
    pub(super) machines: Vec<JepsenNodeEndpoints>,
    /// The one node whose disk is damaged.
    pub(super) corrupted: Option<u32>,
    /// The number of faults so far, which distinguishes the next fault from all others.
    pub(super) fault_count: u64,
    pub(super) slow_sync_tracers: Vec<Child>,
}

impl NemesisTestbed {
    pub(crate) fn new(
        env: TestEnvironment,
        machines: Vec<JepsenNodeEndpoints>,
        observer: JepsenClusterObserver,
    ) -> Self {
        let slow_sync_tracers = Vec::new();
        Self { env, observer, machines, corrupted: None, fault_count: 0, slow_sync_tracers }
    }

    pub(super) fn node(&mut self, id: u32) -> &mut TestNodeProcess {
        &mut self.env.nodes[id as usize - 1]
    }

    pub(super) fn disk(&self, id: u32) -> &LoopbackTestDisk {
        &self.env.disks[id as usize - 1]
    }

    /// Starts the node of a machine, if it is down; a new one if the last was removed from the cluster.
    pub(super) fn start_node(&mut self, id: u32) -> Result<(), TestEnvironmentError> {
        let place = id as usize - 1;
        let node = &mut self.env.nodes[place];
        let failed = |error| TestEnvironmentError::Other(format!("n{id} does not start: {error}"));
        if node.was_removed {
            node.wipe_data().map_err(failed)?;
            self.machines[place].set_node_id(None);
        }
        node.start().map_err(failed)
    }

    pub(super) fn kill_at_once(&mut self, nodes: &[u32]) {
        nodes.iter().for_each(|&id| self.node(id).send_kill());
        // A traced process dies only as fast as its tracer allows.
        self.slow_sync_tracers.drain(..).for_each(kill_and_wait);
        for &id in nodes {
            // Nor does one die that waits for its disk. A disk that stays frozen is reported when the run ends.
            drop(self.env.resume_disk(id));
            self.node(id).server.wait();
        }
    }

    pub(super) fn client(&self, endpoint: Option<String>) -> Option<Client> {
        let members = || self.member_machines().into_iter().map(|id| &self.env.nodes[id as usize - 1]);
        let all = || members().map(TestNodeProcess::http_endpoint).collect();
        let endpoints = endpoint.map_or_else(all, |one| vec![one]);
        Client::new(&endpoints, Some(REQUEST_TIMEOUT)).ok()
    }

    pub(super) async fn resolve_running_targets(&self, target: FaultTarget) -> Vec<u32> {
        let is_up = |id: &u32| self.env.nodes[*id as usize - 1].server.is_running();
        let mut meant = self.resolve_target(target).await;
        meant.retain(is_up);
        // One is as good as another.
        if meant.is_empty() { self.member_machines().into_iter().find(is_up).into_iter().collect() } else { meant }
    }

    pub(super) fn is_any_member_running(&self) -> bool {
        self.member_machines().into_iter().any(|id| self.env.nodes[id as usize - 1].server.is_running())
    }

    async fn resolve_target(&self, target: FaultTarget) -> Vec<u32> {
        let members = self.member_machines();
        let count = u32::try_from(members.len()).expect("there are few nodes");
        // From 1, and on from the first after the last.
        let member = |number: u32| members[((number - 1) % count) as usize];
        let or_any = |found: Option<u32>, shard: u32| found.unwrap_or_else(|| member(shard % count + 1));
        match target {
            FaultTarget::Node(number) => vec![member(number)],
            FaultTarget::Leader(shard) => vec![or_any(self.leader_machine(shard).await, shard)],
            FaultTarget::Others(shard) => {
                // Without a leader, pick any node.
                let leader = or_any(self.leader_machine(shard).await, shard);
                members.iter().copied().filter(|id| *id != leader).collect()
            }
            FaultTarget::Follower(shard) => {
                let follower = self.observer.find_follower(self.nth_shard(shard).await).await;
                vec![or_any(follower.map(|found| machine_number(found.endpoint_index)), shard)]
            }
            FaultTarget::Majority(first) => (0..count / 2 + 1).map(|i| member(first + i)).collect(),
            FaultTarget::All => members,
        }
    }

    async fn leader_machine(&self, shard: u32) -> Option<u32> {
        self.observer.find_leader(self.nth_shard(shard).await).await.map(|found| machine_number(found.endpoint_index))
    }

    /// Returns the ID of the shard that a schedule means by `number`.
    async fn nth_shard(&self, number: u32) -> u32 {
        let Some(place) = number.checked_sub(1) else { return 0 };
        self.observer.data_shards().await.into_iter().cycle().nth(place as usize).unwrap_or(number)
    }

    /// Returns the machines whose nodes belong to the cluster, as far as is known. There are always some.
    pub(super) fn member_machines(&self) -> Vec<u32> {
        self.filter_machines_by_membership(|is_member| is_member)
    }

    /// Returns the machines whose nodes belong to no cluster.
    pub(super) fn spare_machines(&self) -> Vec<u32> {
        self.filter_machines_by_membership(|is_member| !is_member)
    }

    fn filter_machines_by_membership(&self, is_meant: impl Fn(bool) -> bool) -> Vec<u32> {
        let places = 0..self.machines.len();
        places.filter(|at| is_meant(self.machines[*at].node_id().is_some())).map(machine_number).collect()
    }

    pub(super) fn partition_links(&self, hit: &[u32], shape: PartitionShape) -> Vec<DirectedLink> {
        links_to_cut(&[self.member_machines(), self.spare_machines()].concat(), hit, shape)
    }
}

fn machine_number(place: usize) -> u32 {
    u32::try_from(place + 1).expect("there are few machines")
}

/// Returns the links that a partition around `hit` cuts. For a ring, the order of `machines` says who are neighbours.
fn links_to_cut(machines: &[u32], hit: &[u32], shape: PartitionShape) -> Vec<DirectedLink> {
    let places = 0..machines.len();
    let all = places.clone().flat_map(|from| places.clone().map(move |to| (from, to)));
    let is_cut = |&(from, to): &(usize, usize)| {
        let distance = from.abs_diff(to);
        let (from, to) = (hit.contains(&machines[from]), hit.contains(&machines[to]));
        match shape {
            PartitionShape::Apart => from != to,
            PartitionShape::Mute => from && !to,
            PartitionShape::Deaf => !from && to,
            PartitionShape::Bridge => !from && !to,
            PartitionShape::Ring => 1 < distance && distance < machines.len() - 1,
        }
    };
    let cut = all.filter(|(from, to)| from != to).filter(is_cut);
    cut.map(|(from, to)| DirectedLink { from: machines[from], to: machines[to] }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_cut_links(count: u32, hit: &[u32], shape: PartitionShape, cut: &[(u32, u32)]) {
        let machines: Vec<_> = (1..=count).collect();
        let found = links_to_cut(&machines, hit, shape).into_iter();
        let found: Vec<_> = found.map(|link| (link.from, link.to)).collect();
        assert_eq!(found, cut, "{shape:?} of {hit:?}");
    }

    #[test]
    fn partition_shapes_cut_the_expected_links() {
        assert_cut_links(3, &[2], PartitionShape::Apart, &[(1, 2), (2, 1), (2, 3), (3, 2)]);
        assert_cut_links(3, &[1, 2], PartitionShape::Apart, &[(1, 3), (2, 3), (3, 1), (3, 2)]);
        assert_cut_links(3, &[2], PartitionShape::Mute, &[(2, 1), (2, 3)]);
        assert_cut_links(3, &[2], PartitionShape::Deaf, &[(1, 2), (3, 2)]);
        assert_cut_links(3, &[2], PartitionShape::Bridge, &[(1, 3), (3, 1)]);
        assert_cut_links(4, &[1], PartitionShape::Ring, &[(1, 3), (2, 4), (3, 1), (4, 2)]);
        assert_cut_links(3, &[1], PartitionShape::Ring, &[]);
        // Spares come last in the ring, so that some of the others do not hear one another.
        let ring = links_to_cut(&[2, 4, 5, 1, 3], &[], PartitionShape::Ring);
        assert!(ring.iter().any(|link| (link.from, link.to) == (2, 5)), "{ring:?}");
    }
}
