//! Bootstrap (decision 17): creates a cluster, and can resume wherever it was interrupted. It owns the lock
//! that lets one call at a time do so. `AdminHandle::init_cluster` coordinates; [`claims`] answers a
//! coordinator.
//!
//! ```text
//!   init at any listed node                     each listed node
//!     | claims itself, durably
//!     | Claim{cluster, id, nodes,
//!     |       shards, replicas}  -------------->  takes exactly one claim, durably,
//!     |                                           opens its replica of shard 0, which waits
//!     | Found  -------------------> node 1:       initializes shard 0, once
//!     | Bootstrap{map} -----------> its leader:   applied once, ignored afterwards
//!     | waits until every shard is active         follows the map, and activates the other shards
//! ```
//!
//! Every step is idempotent. If a node refuses, all others are asked to release their claims.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rand::RngExt;
use steadfast_codec::types::{ClusterId, NodeId, ReleaseVersion, SlotMapEpoch};
use steadfast_codec::{Feature, limits};
use steadfast_io::transport::bootstrap::{BootstrapClaim, BootstrapClaimResponse, CLAIM, INIT_META_SHARD, UNCLAIM};
use steadfast_raft::node::api::{BootstrapError, BootstrapRequest, BootstrappedCluster};
use steadfast_raft::node::context::{NodeContext, RoutingTable};
use steadfast_raft::node::directory::identity::BootstrapClaimError;
use steadfast_raft::node::replicas::LocalReplicas;
use steadfast_raft::routing::RequestRouter;
use steadfast_state::entry::membership::NodeAddresses;
use steadfast_state::entry::meta::{self, GroupCreationPhase, MetaCommand};
use steadfast_sys::net::PeerAddress;
use steadfast_sys::runtime;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::membership::LocalMembershipReconciler;
use super::placement;

mod claims;

/// Removed nodes that come back together would otherwise form a second cluster.
const ONLY_JOINS: &str =
    "it has left a cluster, so it only joins an existing one; empty its data directory to change that";

/// Bootstraps a cluster, and serves other nodes' bootstrap requests.
pub struct ClusterBootstrapper {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    router: Arc<RequestRouter>,
    membership: Arc<LocalMembershipReconciler>,
    lock: Arc<tokio::sync::Mutex<()>>,
}

/// Held while this node coordinates a bootstrap, or while a bootstrap's claim on this node is released.
type BootstrapLockGuard = OwnedMutexGuard<()>;

impl ClusterBootstrapper {
    pub fn new(
        ctx: Arc<NodeContext>,
        replicas: Arc<LocalReplicas>,
        router: Arc<RequestRouter>,
        membership: Arc<LocalMembershipReconciler>,
    ) -> Self {
        Self { ctx, replicas, router, membership, lock: Arc::default() }
    }

    pub fn init_cluster(
        &self,
        request: BootstrapRequest,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<BootstrappedCluster, BootstrapError>> {
        Box::pin(async move {
            let nodes = assign_node_ids(&request.nodes)?;
            let replicas = initial_replica_count(&request)?;
            if let Some(joined) = self.ctx.directory.current_claim().filter(|claim| claim.shards == 0) {
                self.check_describes_joined_cluster(&request, &joined, deadline).await?;
                return Ok(BootstrappedCluster { cluster: joined.cluster, created: false });
            }
            let node = self.own_id_in_list(&nodes)?;
            let turn = self.lock_with_deadline(deadline).await?;
            self.check_node_has_no_fatal_error().map_err(|refused| BootstrapError::Unavailable(refused.text))?;
            let shards = request.shards.unwrap_or(BootstrapClaim::AUTO_SHARDS);
            let cluster = ClusterId(runtime::task_rng().random());
            let asked = BootstrapClaim { cluster, node, nodes, shards, replicas };
            let claim = match self.ctx.directory.current_claim() {
                Some(held) => check_same_claim(held, asked)?,
                None => self.check_peers_then_claim_self(asked, deadline).await?,
            };
            // Once there is a map all nodes are claimed, so one that is down or replaced is no
            // obstacle.
            let created =
                !self.ctx.routing_table().has_cluster_map() && self.create_cluster(&claim, turn, deadline).await?;
            self.wait_until_all_shards_created(deadline)
                .await
                .map_err(|why| incomplete_bootstrap_error(&claim, &why))?;
            // The leader of shard 0 may have begun with the previous release, if it had not met all founders yet.
            self.membership.raise_release_if_due(deadline).await;
            Ok(BootstrappedCluster { cluster: claim.cluster, created })
        })
    }

    /// Checks that a request may be the one that made the cluster which this node has joined later.
    async fn check_describes_joined_cluster(
        &self,
        request: &BootstrapRequest,
        joined: &BootstrapClaim,
        deadline: Instant,
    ) -> Result<(), BootstrapError> {
        let conflict = |why: String| {
            let BootstrapClaim { node, cluster, .. } = joined;
            BootstrapError::Conflict(format!(
                "this node is already {node} of cluster {cluster}, {why}; nothing was changed"
            ))
        };
        self.wait_until_all_shards_created(deadline).await.map_err(BootstrapError::Unavailable)?;
        let table = self.ctx.routing_table();
        let map = table.cluster_map();
        let count = map.shards().len() - 1;
        let has_first_shards = map.shards().keys().all(|shard| shard.0 as usize <= count);
        if has_first_shards && !map.has_auto_shards() && request.shards.is_some_and(|it| it as usize != count) {
            return Err(conflict(format!("with {count} shards")));
        }
        for address in request.nodes.iter().filter(|it| map.nodes().values().all(|node| node.addresses.peer != it.0)) {
            // A node that was replaced is usually gone.
            let met = tokio::time::timeout_at(deadline, self.ctx.transport().fetch_node_info(address)).await;
            if matches!(met, Ok(Ok(met)) if met.member.is_none_or(|it| it.cluster != joined.cluster)) {
                return Err(conflict(format!("which {address} is not in (`steadfast node add` adds a node)")));
            }
        }
        Ok(())
    }

    /// Takes the bootstrap lock: concurrent calls would claim and release the same nodes by turns.
    async fn lock_with_deadline(&self, deadline: Instant) -> Result<BootstrapLockGuard, BootstrapError> {
        let turn = Arc::clone(&self.lock).lock_owned();
        tokio::time::timeout_at(deadline, turn).await.map_err(|_elapsed| {
            BootstrapError::NotBegun(
                "another bootstrap is still running on this node; this request changed nothing; \
                 retry to wait for it"
                    .into(),
            )
        })
    }

    /// Claims this node for a new cluster, once all other nodes of `claim` are known to be up and unclaimed.
    async fn check_peers_then_claim_self(
        &self,
        claim: BootstrapClaim,
        deadline: Instant,
    ) -> Result<BootstrapClaim, BootstrapError> {
        if self.ctx.directory.has_left_a_cluster {
            return Err(BootstrapError::Conflict(format!("this node is not free: {ONLY_JOINS}; nothing was changed")));
        }
        let free = tokio::time::timeout_at(deadline, async {
            if let Some(why) = self.membership.advertised_address_conflict().await {
                return Err(BootstrapError::BadRequest(format!("{why}; nothing was changed")));
            }
            self.check_nodes_unclaimed(&claim).await?;
            self.check_releases(&claim).await.map_err(|failure| match failure {
                BootstrapClaimFailure::Refused(why) => BootstrapError::Conflict(format!("{why}; nothing was changed")),
                BootstrapClaimFailure::Unknown(why) => BootstrapError::NotBegun(format!("{why}; nothing was changed")),
            })
        });
        free.await.unwrap_or_else(|_elapsed| {
            let why = "not every listed node responded in time; nothing was changed: check that \
                       all are running and can reach each other, or correct the list";
            Err(BootstrapError::NotBegun(why.to_owned()))
        })?;
        self.claim_self(claim).await
    }

    /// Claims the other nodes, and goes on to the first cluster map. Returns whether this call wrote that map.
    async fn create_cluster(
        &self,
        claim: &BootstrapClaim,
        turn: BootstrapLockGuard,
        deadline: Instant,
    ) -> Result<bool, BootstrapError> {
        // All nodes were claimed before there was Raft state. One that is free now has lost its disk, and its votes.
        if self.ctx.directory.has_raft_state() {
            return self.write_first_map(claim, deadline).await.map_err(|why| incomplete_bootstrap_error(claim, &why));
        }
        match self.claim_other_nodes(claim).await {
            Ok(()) => {}
            Err(BootstrapClaimFailure::Refused(why)) => return Err(self.roll_back_claims(claim, turn, &why).await),
            Err(BootstrapClaimFailure::Unknown(why)) => {
                return Err(BootstrapError::Unavailable(format!(
                    "{why}; the nodes claimed so far stay claimed; repeat the request to resume"
                )));
            }
        }
        self.membership.connect_and_open_meta_replica().await.map_err(BootstrapError::Unavailable)?;
        self.ask_first_node_to_init_meta(claim).await?;
        self.write_first_map(claim, deadline).await.map_err(|why| incomplete_bootstrap_error(claim, &why))
    }

    /// Checks that all other nodes are up and not claimed for a cluster, so that a wrong address leaves none claimed.
    /// The probe releases a random cluster id: a free node accepts that, a claimed one refuses.
    async fn check_nodes_unclaimed(&self, claim: &BootstrapClaim) -> Result<(), BootstrapError> {
        let nobody = ClusterId(runtime::task_rng().random());
        for (_, address) in other_claimed_nodes(claim) {
            match self.ctx.call_for_bootstrap(address, UNCLAIM, &nobody).await {
                Ok(BootstrapClaimResponse::Done) => {}
                Ok(BootstrapClaimResponse::InOtherCluster(why) | BootstrapClaimResponse::Refused(why)) => {
                    return Err(BootstrapError::Conflict(format!("{address} is not free: {why}; nothing was changed")));
                }
                Err(why) => {
                    return Err(BootstrapError::NotBegun(format!(
                        "{why}; nothing was changed: start that node, or correct the list"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Checks that all founders know automatic shards, if the claim has them. Another would take the claim too, and then
    /// stop at the entry with the first map.
    async fn check_releases(&self, claim: &BootstrapClaim) -> Result<(), BootstrapClaimFailure> {
        for (_, address) in other_claimed_nodes(claim).filter(|_| claim.has_auto_shards()) {
            let info = self.ctx.transport().fetch_node_info(address).await;
            let build = info.map_err(|error| BootstrapClaimFailure::Unknown(error.to_string()))?.build;
            if !ReleaseVersion::parse(&build).is_some_and(|release| release.has(Feature::AutoShardsAtBootstrap)) {
                return Err(BootstrapClaimFailure::Refused(format!(
                    "{address} runs {build}; start all nodes of a new cluster with release {}, or give a number of shards",
                    Feature::AutoShardsAtBootstrap.release()
                )));
            }
        }
        Ok(())
    }

    fn own_id_in_list(&self, nodes: &[(NodeId, PeerAddress)]) -> Result<NodeId, BootstrapError> {
        let me = &self.ctx.config.peer_advertise;
        let own = nodes.iter().find(|(_, address)| address == me);
        own.map(|(node, _)| *node).ok_or_else(|| {
            BootstrapError::BadRequest(format!(
                "this node is not on the list: its peers reach it at {me}; nothing was changed; \
                 list that address, or send the request to a listed node"
            ))
        })
    }

    /// Claims this node for the new cluster, durably, before any other is claimed. Returns the claim that it holds.
    async fn claim_self(&self, claim: BootstrapClaim) -> Result<BootstrapClaim, BootstrapError> {
        if let Some(held) = self.ctx.directory.current_claim() {
            return check_same_claim(held, claim);
        }
        match self.ctx.directory.accept_claim(claim.clone()).await {
            Ok(_) => Ok(claim),
            Err(error @ BootstrapClaimError::AlreadyClaimed { .. }) => {
                Err(BootstrapError::Conflict(format!("{error}; nothing was changed")))
            }
            Err(error @ BootstrapClaimError::DiskFull(_)) => Err(BootstrapError::NotBegun(error.to_string())),
            Err(error @ BootstrapClaimError::Io(_)) => {
                self.ctx.tasks.signal_fatal_node_error(error.to_string());
                Err(BootstrapError::Unavailable(error.to_string()))
            }
        }
    }

    async fn claim_other_nodes(&self, claim: &BootstrapClaim) -> Result<(), BootstrapClaimFailure> {
        // A bootstrap that is resumed may meet other programs than it began with.
        self.check_releases(claim).await?;
        for (node, address) in other_claimed_nodes(claim) {
            let theirs = BootstrapClaim { node: *node, ..claim.clone() };
            match self.ctx.call_for_bootstrap(address, CLAIM, &theirs).await {
                Ok(BootstrapClaimResponse::Done) => {}
                Ok(BootstrapClaimResponse::InOtherCluster(why) | BootstrapClaimResponse::Refused(why)) => {
                    return Err(BootstrapClaimFailure::Refused(format!("{address} cannot be {node}: {why}")));
                }
                Err(why) => return Err(BootstrapClaimFailure::Unknown(why)),
            }
        }
        Ok(())
    }

    /// Releases a bootstrap's claims on all nodes after a node's refusal, including those that an earlier call may have
    /// made.
    ///
    /// This node's claim goes last, and only if no other claim can be left. Without it a retry would use a new cluster
    /// id, which a node that still holds the old claim would refuse for ever.
    async fn roll_back_claims(
        &self,
        claim: &BootstrapClaim,
        turn: BootstrapLockGuard,
        refused: &str,
    ) -> BootstrapError {
        let mut held = Vec::new();
        for (_, address) in other_claimed_nodes(claim) {
            match self.ctx.call_for_bootstrap(address, UNCLAIM, &claim.cluster).await {
                Ok(BootstrapClaimResponse::Done | BootstrapClaimResponse::InOtherCluster(_)) => {}
                Ok(BootstrapClaimResponse::Refused(why)) => held.push(format!("{address}: {why}")),
                Err(why) => held.push(why),
            }
        }
        if held.is_empty()
            && let Err(why) = self.release_own_claim(claim.cluster, turn).await
        {
            held.push(why.to_string());
        }
        if held.is_empty() {
            return BootstrapError::Conflict(format!("{refused}; the nodes claimed for this cluster were released"));
        }
        BootstrapError::Unavailable(format!(
            "{refused}; and not every claim could be released: {}; retry to release them once all \
             listed nodes are reachable",
            held.join("; ")
        ))
    }

    async fn ask_first_node_to_init_meta(&self, claim: &BootstrapClaim) -> Result<(), BootstrapError> {
        let (first, address) = &claim.nodes[0];
        let verdict = if *first == claim.node {
            self.initialize_meta_shard().await
        } else {
            self.ctx
                .call_for_bootstrap(address, INIT_META_SHARD, &claim.cluster)
                .await
                .unwrap_or_else(BootstrapClaimResponse::Refused)
        };
        match verdict {
            BootstrapClaimResponse::Done => Ok(()),
            BootstrapClaimResponse::InOtherCluster(why) | BootstrapClaimResponse::Refused(why) => {
                Err(BootstrapError::Unavailable(format!(
                    "{first} at {address} did not bootstrap the cluster: {why}; repeat the request to \
                 resume"
                )))
            }
        }
    }

    /// Writes the first cluster map, unless one exists. Returns whether this call wrote it.
    pub fn write_first_map<'a>(
        &'a self,
        claim: &'a BootstrapClaim,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async move {
            let nodes: Vec<NodeId> = claim.nodes.iter().map(|(node, _)| *node).collect();
            let addresses = |(node, listed): &(NodeId, PeerAddress)| {
                if *node == claim.node {
                    return (*node, self.ctx.own_addresses());
                }
                let announced = self.ctx.transport().peer(*node).and_then(|peer| peer.announcement());
                let http = announced.map(|announced| announced.http).unwrap_or_default();
                (*node, NodeAddresses { peer: listed.0.clone(), http })
            };
            let first = meta::InitialClusterMap {
                cluster: claim.cluster,
                nodes: claim.nodes.iter().map(addresses).collect(),
                shards: placement::initial_placement(&nodes, claim.first_shard_count(), claim.replicas as usize),
            };
            let command =
                if claim.has_auto_shards() { MetaCommand::BootstrapWithAutoShards } else { MetaCommand::Bootstrap };
            let written = self.router.change_map(command(first), deadline).await;
            written.map(|(_, changed)| changed).map_err(|error| error.to_string())
        })
    }

    /// Waits until every shard is active. The error names those that are not.
    async fn wait_until_all_shards_created(&self, deadline: Instant) -> Result<(), String> {
        let mut tables = self.ctx.watch_routing_table();
        let active = tables.wait_for(|table| table.has_cluster_map() && shards_being_created(table).is_empty());
        if tokio::time::timeout_at(deadline, active).await.is_ok() {
            return Ok(());
        }
        let table = self.ctx.routing_table();
        if table.version() == SlotMapEpoch(0) {
            return Err("this node has not seen the map yet".into());
        }
        Err(format!("{} was not ready in time", shards_being_created(&table).join(" ")))
    }

    #[cfg(feature = "test-hooks")]
    pub fn acquire_lock(&self) -> BoxFuture<'_, BootstrapLockGuard> {
        Box::pin(async move { Arc::clone(&self.lock).lock_owned().await })
    }
}

enum BootstrapClaimFailure {
    Refused(String),
    /// A node did not respond, or does not know whether it is claimed: it may be.
    Unknown(String),
}

fn shards_being_created(table: &RoutingTable) -> Vec<String> {
    let records = table.cluster_map().shards().values();
    let creating = records.filter(|record| record.phase == GroupCreationPhase::Creating);
    creating.map(|record| record.group.to_string()).collect()
}

fn incomplete_bootstrap_error(claim: &BootstrapClaim, why: &str) -> BootstrapError {
    let cluster = claim.cluster;
    BootstrapError::Unavailable(format!(
        "all nodes are claimed for cluster {cluster}, but not all shards are ready yet: {why}; \
         repeat the request to resume"
    ))
}

fn other_claimed_nodes(claim: &BootstrapClaim) -> impl Iterator<Item = &(NodeId, PeerAddress)> {
    claim.nodes.iter().filter(|(node, _)| *node != claim.node)
}

/// Returns the claim `held` if the claim `asked` describes it, whatever the cluster's id, and else a conflict.
///
/// A request without a number of shards suits any, so that repeating it leaves a cluster with fixed shards as it is.
fn check_same_claim(held: BootstrapClaim, asked: BootstrapClaim) -> Result<BootstrapClaim, BootstrapError> {
    let do_shards_suit = asked.has_auto_shards() || asked.shards == held.first_shard_count();
    if do_shards_suit && held == (BootstrapClaim { cluster: held.cluster, shards: held.shards, ..asked }) {
        return Ok(held);
    }
    let shards = if held.has_auto_shards() { "automatic".to_owned() } else { held.shards.to_string() };
    let listed: Vec<String> = held.nodes.iter().map(|(_, it)| it.to_string()).collect();
    Err(BootstrapError::Conflict(format!(
        "this node is already {} of cluster {}, with {shards} shards, {} replicas of each and the nodes \
         {}; nothing was changed; to resume that bootstrap, use the same numbers and exactly these \
         nodes in this order",
        held.node,
        held.cluster,
        held.replicas,
        listed.join(" ")
    )))
}

fn assign_node_ids(addresses: &[PeerAddress]) -> Result<Vec<(NodeId, PeerAddress)>, BootstrapError> {
    let bad = |why: String| Err(BootstrapError::BadRequest(format!("{why}; nothing was changed")));
    let (least, most) = (limits::REPLICAS_MIN as usize, limits::NODES_MAX);
    if addresses.len() != 1 && !(least..=most).contains(&addresses.len()) {
        let count = addresses.len();
        return bad(format!(
            "a new cluster needs 1 node, or {least} to {most}, but {count} are listed; list the \
             peer address of each"
        ));
    }
    for (index, address) in addresses.iter().enumerate() {
        if addresses[..index].contains(address) {
            return bad(format!("{address} is listed twice"));
        }
        if limits::TEXT_BYTES_MAX < address.0.len() {
            let most = limits::TEXT_BYTES_MAX;
            return bad(format!("an address has more than {most} bytes"));
        }
    }
    Ok((1..).map(NodeId).zip(addresses.iter().cloned()).collect())
}

/// Validates the counts of shards and replicas. Returns the initial replicas per shard.
fn initial_replica_count(request: &BootstrapRequest) -> Result<u32, BootstrapError> {
    let BootstrapRequest { nodes, shards, replicas } = request;
    let bad = |why: String| Err(BootstrapError::BadRequest(format!("{why}; nothing was changed")));
    if let Some(shards) = shards.filter(|count| !(1..=limits::SHARDS_MAX).contains(count)) {
        let most = limits::SHARDS_MAX;
        return bad(format!("a cluster has 1 to {most} shards, but {shards} were requested"));
    }
    if nodes.len() == 1 && [1, limits::REPLICAS_MIN].contains(replicas) {
        return Ok(1);
    }
    if *replicas < limits::REPLICAS_MIN || replicas.is_multiple_of(2) {
        let least = limits::REPLICAS_MIN;
        return bad(format!(
            "{replicas} replicas were requested; it must be an odd number, at least {least}: an \
             even number adds no fault tolerance"
        ));
    }
    if nodes.len() < *replicas as usize {
        let count = nodes.len();
        return bad(format!("{replicas} replicas need as many nodes, but {count} are listed"));
    }
    Ok(*replicas)
}

impl fmt::Debug for ClusterBootstrapper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterBootstrapper").finish_non_exhaustive()
    }
}
