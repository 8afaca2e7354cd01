//! Polls the nodes for their identities, leaders, readiness and replica state.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use steadfast_client::api::cluster::{ClusterView, Role, ShardSlots};
use steadfast_client::token::Token;
use steadfast_client::{Client, ClientError};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::history::{HistoryRecorder, ReplicaHashReport};
use crate::workload::{self, JepsenNodeEndpoints};

const VIEW_TIMEOUT: Duration = Duration::from_millis(500);
const IDENTITY_POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Clone, Debug)]
pub(crate) struct JepsenClusterObserver {
    client: Client,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObservedNode {
    pub(crate) node: u32,
    pub(crate) endpoint_index: usize,
}

impl JepsenClusterObserver {
    pub(crate) fn new(endpoints: &[String], token: Option<&Token>) -> Result<Self, ClientError> {
        Ok(Self { client: workload::build_client(endpoints, Some(VIEW_TIMEOUT), token)? })
    }

    /// Returns the cluster as each responding node sees it, with the index of the node's endpoint, in order.
    async fn fetch_views(&self) -> Vec<(usize, ClusterView)> {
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
    /// machine keeps its last node id.
    pub(crate) async fn refresh_node_ids(&self, machines: &[JepsenNodeEndpoints]) {
        for (place, view) in self.fetch_views().await {
            machines[place].set_node_id(view.node.filter(|_| view.cluster.is_some()));
        }
    }

    /// Refreshes the machines' node ids at intervals, until the future is dropped.
    pub(crate) async fn poll_node_ids(&self, machines: &[JepsenNodeEndpoints]) -> Infallible {
        loop {
            tokio::time::sleep(IDENTITY_POLL_INTERVAL).await;
            self.refresh_node_ids(machines).await;
        }
    }

    async fn newest_view(&self) -> Option<ClusterView> {
        self.fetch_views().await.into_iter().map(|(_, view)| view).max_by_key(|view| view.map_version)
    }

    pub(crate) async fn slots_by_shard(&self) -> Vec<ShardSlots> {
        self.newest_view().await.map(|view| view.slots).unwrap_or_default()
    }

    pub(crate) async fn ready_endpoint_indexes(&self) -> Vec<usize> {
        let views = self.fetch_views().await.into_iter();
        views.filter(|(_, view)| view.unready.is_none()).map(|(place, _)| place).collect()
    }

    /// Returns the shards that have slots, in their order, by the newest map of any node that responds.
    pub(crate) async fn data_shards(&self) -> Vec<u32> {
        self.newest_view().await.iter().flat_map(|view| &view.slots).map(|it| it.shard).collect()
    }

    /// Returns the node that leads a shard: of several that say so the one in the highest term.
    pub(crate) async fn find_leader(&self, shard: u32) -> Option<ObservedNode> {
        self.find_by_role(shard, Role::Leader).await
    }

    /// Returns a node that follows whoever leads a shard, as far as nodes know, in the highest term.
    pub(crate) async fn find_follower(&self, shard: u32) -> Option<ObservedNode> {
        self.find_by_role(shard, Role::Follower).await
    }

    async fn find_by_role(&self, shard: u32, role: Role) -> Option<ObservedNode> {
        let views = self.fetch_views().await;
        let found = views.iter().filter_map(|(place, view)| {
            let seen = view.shards.iter().find(|it| it.id == shard && it.role == role)?;
            Some((parse_term(&seen.term), ObservedNode { node: view.node?, endpoint_index: *place }))
        });
        found.max().map(|(_, found)| found)
    }

    /// Returns each shard's voters according to its leader, or else a node with the highest term:
    /// others may not know of a move yet.
    pub(crate) async fn voters_by_shard(&self) -> BTreeMap<u32, BTreeSet<u32>> {
        let views = self.fetch_views().await;
        let mut heard: BTreeMap<u32, _> = BTreeMap::new();
        for shard in views.iter().flat_map(|(_, view)| &view.shards) {
            let word = (shard.role == Role::Leader, parse_term(&shard.term));
            let best = heard.entry(shard.id).or_insert((word, &shard.voters));
            if best.0 < word {
                *best = (word, &shard.voters);
            }
        }
        let voters = heard.into_iter();
        voters.map(|(shard, (_, voters))| (shard, voters.iter().copied().collect())).collect()
    }

    /// Returns whether every machine responds, all nodes but `out` are ready, and every shard has a leader.
    pub(crate) async fn is_healthy_with_nodes_down(&self, out: usize) -> bool {
        let views = self.fetch_views().await;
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
fn parse_term(text: &str) -> (u64, u64) {
    let (number, node) = text.split_once('.').unwrap_or((text, ""));
    (number.parse().unwrap_or_default(), node.parse().unwrap_or_default())
}

/// The interval between polls of replicas' state hashes during faults, one shard at a time.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
const SETTLE_INTERVAL: Duration = Duration::from_millis(100);
/// How long all shards together may take to come to the same entry in the end.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the state hash of one replica, which may be paused.
const REPLICA_TIMEOUT: Duration = Duration::from_millis(500);

/// Polls replicas for the hash of their state: now and then during faults, and at the end until all of a shard have
/// applied the same entry. `check_replica_agreement` checks the results.
#[derive(Debug)]
pub(crate) struct ReplicaHashPoller {
    client: Client,
    nodes: Vec<JepsenNodeEndpoints>,
    recorder: Arc<HistoryRecorder>,
}

impl ReplicaHashPoller {
    pub(crate) fn new(
        nodes: &[JepsenNodeEndpoints],
        recorder: &Arc<HistoryRecorder>,
        token: Option<&Token>,
    ) -> Result<Self, ClientError> {
        let endpoints: Vec<_> = nodes.iter().map(|node| node.endpoint.clone()).collect();
        let client = workload::build_client(&endpoints, Some(REPLICA_TIMEOUT), token)?;
        Ok(Self { client, nodes: nodes.to_vec(), recorder: Arc::clone(recorder) })
    }

    /// Polls one shard after the other, until dropped.
    pub(crate) async fn poll_continuously(&self, observer: &JepsenClusterObserver) -> Infallible {
        let mut turn = 0_usize;
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            let shards = observer.data_shards().await;
            turn += 1;
            if let Some(shard) = turn.checked_rem(shards.len()).map(|place| shards[place]) {
                let members = self.nodes.iter().filter(|node| node.node_id().is_some());
                let members: Vec<_> = members.cloned().collect();
                let mut seen = self.poll_replicas(shard, &members).await;
                seen.retain(|replica| replica.hash.is_some());
                if 1 < seen.len() {
                    self.recorder.record_replica_hashes(shard, seen);
                }
            }
        }
    }

    /// Polls each shard until its replicas on these nodes have applied the same entry, or until timeout. Unresponsive
    /// ones are recorded. Returns the nodes polled.
    pub(crate) async fn record_hashes_until_caught_up(
        &self,
        observer: &JepsenClusterObserver,
        among: &[u32],
    ) -> BTreeSet<u32> {
        let mut asked = BTreeSet::new();
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        for (shard, voters) in observer.voters_by_shard().await {
            let is_meant = |id: &u32| voters.contains(id) && among.contains(id);
            let voters = self.nodes.iter().filter(|node| node.node_id().as_ref().is_some_and(is_meant));
            let voters: Vec<_> = voters.cloned().collect();
            // In an existing cluster only one node may be reachable.
            if voters.len() < 2 {
                continue;
            }
            asked.extend(voters.iter().filter_map(JepsenNodeEndpoints::node_id));
            loop {
                let seen = self.poll_replicas(shard, &voters).await;
                let first = seen.first().and_then(|replica| replica.as_of);
                let settled = first.is_some() && seen.iter().all(|it| it.as_of == first);
                let last = settled || deadline < Instant::now();
                if last || seen.iter().any(|replica| replica.hash.is_some()) {
                    self.recorder.record_replica_hashes(shard, seen);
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
    async fn poll_replicas(&self, shard: u32, nodes: &[JepsenNodeEndpoints]) -> Vec<ReplicaHashReport> {
        let mut asked = JoinSet::new();
        // Note the node id now: it may change before the response.
        let nodes = nodes.iter().filter_map(|node| Some((node.node_id()?, &node.endpoint)));
        let nodes: Vec<_> = nodes.collect();
        for &(id, endpoint) in &nodes {
            let (client, endpoint) = (self.client.clone(), endpoint.clone());
            asked.spawn(async move {
                let response = client.shard_hash(&endpoint, shard);
                let response = timeout(REPLICA_TIMEOUT, response).await.ok()?.ok()?;
                let as_of = response.applied?;
                Some((id, (as_of.index, as_of.term.parse().ok()?), response.hash))
            });
        }
        let responses: Vec<_> = asked.join_all().await.into_iter().flatten().collect();
        let replica = |(node, _): (u32, _)| {
            let said = responses.iter().find(|(id, ..)| *id == node);
            let as_of = said.map(|(_, as_of, _)| *as_of);
            ReplicaHashReport { node, as_of, hash: said.map(|(.., hash)| hash.clone()) }
        };
        nodes.into_iter().map(replica).collect()
    }
}
