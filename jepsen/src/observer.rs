//! Polls the nodes for their identities, leaders, readiness and replica state.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use steadfast_cli::api::cluster::{ClusterView, Role};
use steadfast_cli::client::token::Token;
use steadfast_cli::client::{Client, ClientError};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::history::{Recorder, Replica};
use crate::workload::{self, Machine};

const VIEW_TIMEOUT: Duration = Duration::from_millis(500);
const IDENTITY_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Clone, Debug)]
pub(crate) struct Observer {
    client: Client,
}

/// A node and the endpoint that it answered at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Located {
    pub(crate) node: u32,
    /// The place of its endpoint among those that were asked, from 0.
    pub(crate) place: usize,
}

impl Observer {
    /// Returns one that asks at these endpoints, with this token.
    pub(crate) fn new(endpoints: &[String], token: Option<&Token>) -> Result<Self, ClientError> {
        Ok(Self { client: workload::client(endpoints, Some(VIEW_TIMEOUT), token)? })
    }

    /// Returns what each node says that answers, with the place of its endpoint, in their order.
    async fn views(&self) -> Vec<(usize, ClusterView)> {
        // Concurrently: the nemesis is on a schedule and cannot wait for each dead node.
        let mut asked = JoinSet::new();
        for (place, endpoint) in self.client.endpoints().iter().cloned().enumerate() {
            let client = self.client.clone();
            asked.spawn(async move {
                // A view takes more time than it may have if the node does not answer.
                let view = timeout(VIEW_TIMEOUT, client.view(&endpoint)).await;
                view.ok().and_then(Result::ok).map(|view| (place, view))
            });
        }
        let mut views: Vec<_> = asked.join_all().await.into_iter().flatten().collect();
        views.sort_by_key(|(place, _)| *place);
        views
    }

    /// Learns which node runs on which machine. `machines` is in endpoint order; an unresponsive
    /// one keeps its last id.
    pub(crate) async fn learn_nodes(&self, machines: &[Machine]) {
        for (place, view) in self.views().await {
            machines[place].set_node(view.node.filter(|_| view.cluster.is_some()));
        }
    }

    /// Does so again and again, until dropped.
    pub(crate) async fn watch_nodes(&self, machines: &[Machine]) -> Infallible {
        loop {
            tokio::time::sleep(IDENTITY_INTERVAL).await;
            self.learn_nodes(machines).await;
        }
    }

    /// Returns the node that leads a shard: of several that say so the one in the highest term.
    pub(crate) async fn leader(&self, shard: u32) -> Option<Located> {
        self.find(shard, Role::Leader).await
    }

    /// Returns a node that follows whoever leads a shard, as far as nodes know, in the highest term.
    pub(crate) async fn follower(&self, shard: u32) -> Option<Located> {
        self.find(shard, Role::Follower).await
    }

    async fn find(&self, shard: u32, role: Role) -> Option<Located> {
        let views = self.views().await;
        let found = views.iter().filter_map(|(place, view)| {
            let seen = view.shards.iter().find(|it| it.id == shard && it.role == role)?;
            Some((term(&seen.term), Located { node: view.node?, place: *place }))
        });
        found.max().map(|(_, found)| found)
    }

    /// Returns each shard's voters according to its leader, or else a node with the highest term:
    /// others may not know of a move yet.
    pub(crate) async fn voters(&self) -> BTreeMap<u32, BTreeSet<u32>> {
        let views = self.views().await;
        let mut heard: BTreeMap<u32, _> = BTreeMap::new();
        for shard in views.iter().flat_map(|(_, view)| &view.shards) {
            let word = (shard.role == Role::Leader, term(&shard.term));
            let best = heard.entry(shard.id).or_insert((word, &shard.voters));
            if best.0 < word {
                *best = (word, &shard.voters);
            }
        }
        let voters = heard.into_iter();
        voters.map(|(shard, (_, voters))| (shard, voters.iter().copied().collect())).collect()
    }

    /// Returns whether every machine answers, all nodes of the cluster but `out` are on them and ready, and
    /// every shard is led.
    pub(crate) async fn is_healthy(&self, out: usize) -> bool {
        let views = self.views().await;
        let members: Vec<_> = views.iter().filter(|(_, view)| view.cluster.is_some()).collect();
        let is_ready = |view: &ClusterView| {
            // A node that was removed, or does not know all members, does not count.
            let knows_all = view.nodes.len() == members.len() + out;
            view.unready.is_none() && knows_all && view.shards.iter().all(|it| it.leader.is_some())
        };
        let all_answer = views.len() == self.client.endpoints().len();
        all_answer && !members.is_empty() && members.iter().all(|(_, view)| is_ready(view))
    }
}

/// Returns a term, `term.node`, as numbers, which compare as terms do.
fn term(text: &str) -> (u64, u64) {
    let (number, node) = text.split_once('.').unwrap_or((text, ""));
    (number.parse().unwrap_or_default(), node.parse().unwrap_or_default())
}

/// Polling interval during faults, one shard at a time.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
const SETTLE_INTERVAL: Duration = Duration::from_millis(100);
/// How long all shards together may take to come to the same entry in the end.
const SETTLE_MAX: Duration = Duration::from_secs(30);
/// Timeout for one replica, which may be paused.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// Asks replicas for the hash of their state: now and then while things break, and in the end until
/// all of a shard say that they have applied the same entry. [`crate::checker::shards::replicas`] checks it.
///
/// Compares replicas.
#[derive(Debug)]
pub(crate) struct Compare {
    client: Client,
    nodes: Vec<Machine>,
    recorder: Arc<Recorder>,
}

impl Compare {
    /// Returns one that asks these nodes, with this token.
    pub(crate) fn new(
        nodes: &[Machine],
        recorder: &Arc<Recorder>,
        token: Option<&Token>,
    ) -> Result<Self, ClientError> {
        let endpoints: Vec<_> = nodes.iter().map(|node| node.endpoint.clone()).collect();
        let client = workload::client(&endpoints, Some(ANSWER_MAX), token)?;
        Ok(Self { client, nodes: nodes.to_vec(), recorder: Arc::clone(recorder) })
    }

    /// Looks at one shard after the other, until dropped.
    pub(crate) async fn watch(&self, shards: u32) -> Infallible {
        loop {
            for shard in 1..=shards {
                tokio::time::sleep(WATCH_INTERVAL).await;
                let members = self.nodes.iter().filter(|node| node.node().is_some());
                let members: Vec<_> = members.cloned().collect();
                let mut seen = self.poll_replicas(shard, &members).await;
                seen.retain(|replica| replica.hash.is_some());
                if 1 < seen.len() {
                    self.recorder.compare(shard, seen);
                }
            }
        }
    }

    /// Looks at each shard until all of its replicas on these nodes have applied the same entry, or
    /// for this long. One that does not answer is noted as such. Returns the nodes that were asked.
    pub(crate) async fn settle(&self, observer: &Observer, among: &[u32]) -> BTreeSet<u32> {
        let mut asked = BTreeSet::new();
        let deadline = Instant::now() + SETTLE_MAX;
        for (shard, voters) in observer.voters().await {
            let is_meant = |id: &u32| voters.contains(id) && among.contains(id);
            let voters =
                self.nodes.iter().filter(|node| node.node().as_ref().is_some_and(is_meant));
            let voters: Vec<_> = voters.cloned().collect();
            // In an existing cluster only one node may be reachable.
            if voters.len() < 2 {
                continue;
            }
            asked.extend(voters.iter().filter_map(Machine::node));
            loop {
                let seen = self.poll_replicas(shard, &voters).await;
                let first = seen.first().and_then(|replica| replica.as_of);
                let settled = first.is_some() && seen.iter().all(|it| it.as_of == first);
                let last = settled || deadline < Instant::now();
                if last || seen.iter().any(|replica| replica.hash.is_some()) {
                    self.recorder.compare(shard, seen);
                }
                if last {
                    break;
                }
                tokio::time::sleep(SETTLE_INTERVAL).await;
            }
        }
        asked
    }

    /// Asks these nodes for their replica of a shard, all at once.
    async fn poll_replicas(&self, shard: u32, nodes: &[Machine]) -> Vec<Replica> {
        let mut asked = JoinSet::new();
        // Note the node id now: it may change before the response.
        let nodes = nodes.iter().filter_map(|node| Some((node.node()?, &node.endpoint)));
        let nodes: Vec<_> = nodes.collect();
        for &(id, endpoint) in &nodes {
            let (client, endpoint) = (self.client.clone(), endpoint.clone());
            asked.spawn(async move {
                let answer = client.shard_hash(&endpoint, shard);
                let answer = timeout(ANSWER_MAX, answer).await.ok()?.ok()?;
                let as_of = answer.applied?;
                Some((id, (as_of.index, as_of.term.parse().ok()?), answer.hash))
            });
        }
        let answers: Vec<_> = asked.join_all().await.into_iter().flatten().collect();
        let replica = |(node, _): (u32, _)| {
            let said = answers.iter().find(|(id, ..)| *id == node);
            let as_of = said.map(|(_, as_of, _)| *as_of);
            Replica { node, as_of, hash: said.map(|(.., hash)| hash.clone()) }
        };
        nodes.into_iter().map(replica).collect()
    }
}
