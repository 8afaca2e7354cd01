//! The cluster that faults are injected into, and which of its machines a fault means.

use std::process::Child;
use std::time::Duration;

use steadfast_cli::client::Client;

use crate::env::disk::Disk;
use crate::env::node::Node;
use crate::env::system::kill_and_wait;
use crate::env::{Env, EnvError, Link};
use crate::nemesis::{Shape, Target};
use crate::observer::Observer;
use crate::workload::Machine;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct Testbed {
    pub(crate) env: Env,
    pub(super) observer: Observer,
    pub(super) shards: u32,
    /// The machines of the environment, in its order, and whose nodes are on them.
    pub(super) machines: Vec<Machine>,
    /// The one node whose disk is damaged.
    pub(super) corrupted: Option<u32>,
    /// The number of faults so far, which tells the next from all others.
    pub(super) attempts: u64,
    pub(super) slow_sync_tracers: Vec<Child>,
}

impl Testbed {
    pub(crate) fn new(env: Env, machines: Vec<Machine>, observer: Observer, shards: u32) -> Self {
        let slow_sync_tracers = Vec::new();
        Self { env, observer, shards, machines, corrupted: None, attempts: 0, slow_sync_tracers }
    }

    pub(super) fn node(&mut self, id: u32) -> &mut Node {
        &mut self.env.nodes[id as usize - 1]
    }

    pub(super) fn disk(&self, id: u32) -> &Disk {
        &self.env.disks[id as usize - 1]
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

    pub(super) fn kill_at_once(&mut self, nodes: &[u32]) {
        nodes.iter().for_each(|&id| self.node(id).send_kill());
        // A traced process dies only as fast as its tracer allows.
        self.slow_sync_tracers.drain(..).for_each(kill_and_wait);
        for &id in nodes {
            self.node(id).server.wait();
        }
    }

    pub(super) fn client(&self, endpoint: Option<String>) -> Option<Client> {
        let members = || self.members().into_iter().map(|id| &self.env.nodes[id as usize - 1]);
        let all = || members().map(Node::endpoint).collect();
        let endpoints = endpoint.map_or_else(all, |one| vec![one]);
        Client::new(&endpoints, Some(REQUEST_TIMEOUT)).ok()
    }

    /// Resolves a target to the machines that are up.
    pub(super) async fn resolve(&self, target: Target) -> Vec<u32> {
        let is_up = |id: &u32| self.env.nodes[*id as usize - 1].server.is_running();
        let mut meant = self.meant(target).await;
        meant.retain(is_up);
        // One is as good as another.
        if meant.is_empty() {
            self.members().into_iter().find(is_up).into_iter().collect()
        } else {
            meant
        }
    }

    pub(super) fn is_any_up(&self) -> bool {
        self.members().into_iter().any(|id| self.env.nodes[id as usize - 1].server.is_running())
    }

    async fn meant(&self, target: Target) -> Vec<u32> {
        let members = self.members();
        let count = u32::try_from(members.len()).expect("there are few nodes");
        // From 1, and on from the first after the last.
        let member = |number: u32| members[((number - 1) % count) as usize];
        let or_any =
            |found: Option<u32>, shard: u32| found.unwrap_or_else(|| member(shard % count + 1));
        match target {
            Target::Node(number) => vec![member(number)],
            Target::Leader(shard) => vec![or_any(self.leader(shard).await, shard)],
            Target::Others(shard) => {
                // Without a leader, pick any node.
                let leader = or_any(self.leader(shard).await, shard);
                members.iter().copied().filter(|id| *id != leader).collect()
            }
            Target::Follower(shard) => {
                let follower = self.observer.follower(shard).await;
                vec![or_any(follower.map(|found| machine(found.place)), shard)]
            }
            Target::Majority(first) => (0..count / 2 + 1).map(|i| member(first + i)).collect(),
            Target::All => members,
        }
    }

    /// Returns the machine of the node that leads a shard.
    async fn leader(&self, shard: u32) -> Option<u32> {
        self.observer.leader(shard).await.map(|found| machine(found.place))
    }

    /// Returns the machines whose nodes belong to the cluster, as far as is known. There are always some.
    pub(super) fn members(&self) -> Vec<u32> {
        self.machines_where(|is_member| is_member)
    }

    /// Returns the machines whose nodes belong to no cluster.
    pub(super) fn spares(&self) -> Vec<u32> {
        self.machines_where(|is_member| !is_member)
    }

    fn machines_where(&self, is_meant: impl Fn(bool) -> bool) -> Vec<u32> {
        let places = 0..self.machines.len();
        places.filter(|at| is_meant(self.machines[*at].node().is_some())).map(machine).collect()
    }

    /// Returns the links that a partition of these machines cuts.
    pub(super) fn links(&self, hit: &[u32], shape: Shape) -> Vec<Link> {
        links(&[self.members(), self.spares()].concat(), hit, shape)
    }
}

/// Returns the number of the machine at this place.
fn machine(place: usize) -> u32 {
    u32::try_from(place + 1).expect("there are few machines")
}

/// Returns the links that a partition cuts, where these machines form the ring.
fn links(machines: &[u32], hit: &[u32], shape: Shape) -> Vec<Link> {
    let places = 0..machines.len();
    let all = places.clone().flat_map(|from| places.clone().map(move |to| (from, to)));
    let is_cut = |&(from, to): &(usize, usize)| {
        let distance = from.abs_diff(to);
        let (from, to) = (hit.contains(&machines[from]), hit.contains(&machines[to]));
        match shape {
            Shape::Apart => from != to,
            Shape::Mute => from && !to,
            Shape::Deaf => !from && to,
            Shape::Bridge => !from && !to,
            Shape::Ring => 1 < distance && distance < machines.len() - 1,
        }
    };
    let cut = all.filter(|(from, to)| from != to).filter(is_cut);
    cut.map(|(from, to)| Link { from: machines[from], to: machines[to] }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(count: u32, hit: &[u32], shape: Shape, cut: &[(u32, u32)]) {
        let machines: Vec<_> = (1..=count).collect();
        let found = links(&machines, hit, shape).into_iter();
        let found: Vec<_> = found.map(|link| (link.from, link.to)).collect();
        assert_eq!(found, cut, "{shape:?} of {hit:?}");
    }

    #[test]
    fn shapes_cut_the_links_that_they_should() {
        check(3, &[2], Shape::Apart, &[(1, 2), (2, 1), (2, 3), (3, 2)]);
        check(3, &[1, 2], Shape::Apart, &[(1, 3), (2, 3), (3, 1), (3, 2)]);
        check(3, &[2], Shape::Mute, &[(2, 1), (2, 3)]);
        check(3, &[2], Shape::Deaf, &[(1, 2), (3, 2)]);
        check(3, &[2], Shape::Bridge, &[(1, 3), (3, 1)]);
        check(4, &[1], Shape::Ring, &[(1, 3), (2, 4), (3, 1), (4, 2)]);
        check(3, &[1], Shape::Ring, &[]);
        // Spares come last in the ring, so that some of the others do not hear one another.
        let ring = links(&[2, 4, 5, 1, 3], &[], Shape::Ring);
        assert!(ring.iter().any(|link| (link.from, link.to) == (2, 5)), "{ring:?}");
    }
}
