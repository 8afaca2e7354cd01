//! Bootstrap (D8): creates a cluster, and can resume wherever it was interrupted. It owns the lock
//! that lets one call at a time do so. [`Node::init`] coordinates; [`claims`] answers a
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

use std::sync::Arc;

use rand::RngExt;
use steadfast_codec::limits;
use steadfast_codec::types::{ClusterId, Epoch, NodeId};
use steadfast_state::entry::membership::Addresses;
use steadfast_state::entry::meta::{self, MetaCommand, Phase};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::membership::Membership;
use super::placement;
use crate::node::api::{InitAnswer, InitError, InitRequest};
use crate::node::context::{Context, RoutingTable};
use crate::node::directory::identity::ClaimError;
use crate::node::replicas::Replicas;
use crate::routing::Router;
use crate::sys::net::Address;
use crate::sys::runtime;
use crate::transport::bootstrap::{Claim, Release, Verdict};
use crate::transport::frame::Kind;

mod claims;

/// Creates a cluster, and answers other nodes that do.
pub(crate) struct Bootstrap {
    ctx: Arc<Context>,
    replicas: Arc<Replicas>,
    router: Arc<Router>,
    membership: Arc<Membership>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// Held while bootstrapping through this node or releasing it.
type Turn = OwnedMutexGuard<()>;

impl Bootstrap {
    pub(crate) fn new(
        ctx: Arc<Context>,
        replicas: Arc<Replicas>,
        router: Arc<Router>,
        membership: Arc<Membership>,
    ) -> Self {
        Self { ctx, replicas, router, membership, turn: Arc::default() }
    }

    pub(crate) async fn init(
        &self,
        request: InitRequest,
        deadline: Instant,
    ) -> Result<InitAnswer, InitError> {
        let nodes = listed(&request.nodes)?;
        let replicas = replicas(&request)?;
        let node = self.own_id(&nodes)?;
        let turn = self.wait_for_turn(deadline).await?;
        self.check_not_failed().map_err(|refused| InitError::Unavailable(refused.text))?;
        let shards = request.shards;
        let cluster = ClusterId(runtime::random().random());
        let asked = Claim { cluster, node, nodes, shards, replicas };
        let claim = match self.ctx.directory.claimed() {
            Some(held) => same_claim(held, asked)?,
            None => self.first_claim(asked, deadline).await?,
        };
        // Once there is a map all nodes are claimed, so one that is down or replaced is no
        // obstacle.
        let founded =
            !self.ctx.table().is_known() && self.create_cluster(&claim, turn, deadline).await?;
        self.wait_until_active(deadline).await.map_err(|why| unfinished(&claim, &why))?;
        Ok(InitAnswer { cluster: claim.cluster, founded })
    }

    /// Takes the bootstrap lock: concurrent calls would claim and release the same nodes by turns.
    async fn wait_for_turn(&self, deadline: Instant) -> Result<Turn, InitError> {
        let turn = Arc::clone(&self.turn).lock_owned();
        tokio::time::timeout_at(deadline, turn).await.map_err(|_elapsed| {
            InitError::NotBegun(
                "another bootstrap is still running on this node; this request changed nothing; \
                 retry to wait for it"
                    .into(),
            )
        })
    }

    /// Claims this node for a new cluster, once all others are known to be there and free.
    async fn first_claim(&self, claim: Claim, deadline: Instant) -> Result<Claim, InitError> {
        let free = tokio::time::timeout_at(deadline, async {
            if let Some(why) = self.membership.check_advertised_address().await {
                return Err(InitError::BadRequest(format!("{why}; nothing was changed")));
            }
            self.check_free(&claim).await
        });
        free.await.unwrap_or_else(|_elapsed| {
            let why = "not every listed node responded in time; nothing was changed: check that \
                       all are running and can reach each other, or correct the list";
            Err(InitError::NotBegun(why.to_owned()))
        })?;
        self.claim_self(claim).await
    }

    /// Goes from a claim to the first map. Returns whether this call wrote it.
    async fn create_cluster(
        &self,
        claim: &Claim,
        turn: Turn,
        deadline: Instant,
    ) -> Result<bool, InitError> {
        match self.claim_others(claim).await {
            Ok(()) => {}
            Err(ClaimFailure::Refused(why)) => return Err(self.roll_back(claim, turn, &why).await),
            Err(ClaimFailure::Unknown(why)) => {
                return Err(InitError::Unavailable(format!(
                    "{why}; the nodes claimed so far stay claimed; repeat the request to resume"
                )));
            }
        }
        self.membership.join().await.map_err(InitError::Unavailable)?;
        self.request_initialize(claim).await?;
        self.write_first_map(claim, deadline).await.map_err(|why| unfinished(claim, &why))
    }

    /// Checks that all other nodes are up and free, so that a wrong address leaves none claimed.
    /// The probe releases a random cluster id: a free node accepts that, a claimed one refuses.
    async fn check_free(&self, claim: &Claim) -> Result<(), InitError> {
        let nobody = Release { cluster: ClusterId(runtime::random().random()) };
        for (_, address) in others(claim) {
            match self.ctx.ask(address, Kind::Release, nobody.encode()).await {
                Ok(Verdict::Done) => {}
                Ok(Verdict::Taken(why) | Verdict::Refused(why)) => {
                    return Err(InitError::Conflict(format!(
                        "{address} is not free: {why}; nothing was changed"
                    )));
                }
                Err(why) => {
                    return Err(InitError::NotBegun(format!(
                        "{why}; nothing was changed: start that node, or correct the list"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Returns the id that the list gives this node.
    fn own_id(&self, nodes: &[(NodeId, Address)]) -> Result<NodeId, InitError> {
        let me = &self.ctx.config.peer_advertise;
        let own = nodes.iter().find(|(_, address)| address == me);
        own.map(|(node, _)| *node).ok_or_else(|| {
            InitError::BadRequest(format!(
                "this node is not on the list: its peers reach it at {me}; nothing was changed; \
                 list that address, or send the request to a listed node"
            ))
        })
    }

    /// Claims this node, durably, before any other is claimed. Returns the claim that it holds.
    async fn claim_self(&self, claim: Claim) -> Result<Claim, InitError> {
        if let Some(held) = self.ctx.directory.claimed() {
            return same_claim(held, claim);
        }
        match self.ctx.directory.claim(claim.clone()).await {
            Ok(_) => Ok(claim),
            Err(error @ ClaimError::Taken { .. }) => {
                Err(InitError::Conflict(format!("{error}; nothing was changed")))
            }
            Err(error @ ClaimError::NoRoom(_)) => Err(InitError::NotBegun(error.to_string())),
            Err(error @ ClaimError::Io(_)) => {
                self.ctx.tasks.fail(error.to_string());
                Err(InitError::Unavailable(error.to_string()))
            }
        }
    }

    async fn claim_others(&self, claim: &Claim) -> Result<(), ClaimFailure> {
        for (node, address) in others(claim) {
            let body = Claim { node: *node, ..claim.clone() }.encode();
            match self.ctx.ask(address, Kind::Claim, body).await {
                Ok(Verdict::Done) => {}
                Ok(Verdict::Taken(why) | Verdict::Refused(why)) => {
                    return Err(ClaimFailure::Refused(format!(
                        "{address} cannot be {node}: {why}"
                    )));
                }
                Err(why) => return Err(ClaimFailure::Unknown(why)),
            }
        }
        Ok(())
    }

    /// Releases all claims after a refusal, including those that an earlier call may have made.
    ///
    /// This node's claim goes last, and only if no other can be left. Without it a retry would use
    /// a new cluster id, which a node that still holds the old claim would refuse for ever.
    async fn roll_back(&self, claim: &Claim, turn: Turn, refused: &str) -> InitError {
        let release = Release { cluster: claim.cluster };
        let mut held = Vec::new();
        for (_, address) in others(claim) {
            match self.ctx.ask(address, Kind::Release, release.encode()).await {
                Ok(Verdict::Done | Verdict::Taken(_)) => {}
                Ok(Verdict::Refused(why)) => held.push(format!("{address}: {why}")),
                Err(why) => held.push(why),
            }
        }
        if held.is_empty()
            && let Err(why) = self.release(claim.cluster, turn).await
        {
            held.push(why.to_string());
        }
        if held.is_empty() {
            return InitError::Conflict(format!(
                "{refused}; the nodes claimed for this cluster were released"
            ));
        }
        InitError::Unavailable(format!(
            "{refused}; and not every claim could be released: {}; retry to release them once all \
             listed nodes are reachable",
            held.join("; ")
        ))
    }

    /// Asks node 1 to initialize the meta shard.
    async fn request_initialize(&self, claim: &Claim) -> Result<(), InitError> {
        let (first, address) = &claim.nodes[0];
        let verdict = if *first == claim.node {
            self.initialize_meta().await
        } else {
            let body = Release { cluster: claim.cluster }.encode();
            self.ctx.ask(address, Kind::Found, body).await.unwrap_or_else(Verdict::Refused)
        };
        match verdict {
            Verdict::Done => Ok(()),
            Verdict::Taken(why) | Verdict::Refused(why) => Err(InitError::Unavailable(format!(
                "{first} at {address} did not bootstrap the cluster: {why}; repeat the request to \
                 resume"
            ))),
        }
    }

    /// Writes the first map, unless there is one. Returns whether this call did.
    async fn write_first_map(&self, claim: &Claim, deadline: Instant) -> Result<bool, String> {
        let nodes: Vec<NodeId> = claim.nodes.iter().map(|(node, _)| *node).collect();
        let addresses = |(node, listed): &(NodeId, Address)| {
            if *node == claim.node {
                return (*node, self.ctx.own_addresses());
            }
            let announced = self.ctx.transport().peer(*node).and_then(|peer| peer.announced());
            let http = announced.map(|announced| announced.http).unwrap_or_default();
            (*node, Addresses { peer: listed.0.clone(), http })
        };
        let first = meta::Bootstrap {
            cluster: claim.cluster,
            nodes: claim.nodes.iter().map(addresses).collect(),
            shards: placement::place(&nodes, claim.shards, claim.replicas as usize),
        };
        let written = self.router.change_map(MetaCommand::Bootstrap(first), deadline).await;
        written.map(|(_, changed)| changed).map_err(|error| error.to_string())
    }

    /// Waits until every shard is active. The error names those that are not.
    async fn wait_until_active(&self, deadline: Instant) -> Result<(), String> {
        let mut tables = self.ctx.watch_table();
        let active = tables.wait_for(|table| table.is_known() && creating_shards(table).is_empty());
        if tokio::time::timeout_at(deadline, active).await.is_ok() {
            return Ok(());
        }
        let table = self.ctx.table();
        if table.version() == Epoch(0) {
            return Err("this node has not seen the map yet".into());
        }
        Err(format!("{} was not ready in time", creating_shards(&table).join(" ")))
    }

    #[cfg(test)]
    pub(crate) async fn lock(&self) -> Turn {
        Arc::clone(&self.turn).lock_owned().await
    }
}

enum ClaimFailure {
    Refused(String),
    /// It did not answer, or could not tell: it may be claimed.
    Unknown(String),
}

fn creating_shards(table: &RoutingTable) -> Vec<String> {
    let records = table.meta().shards().values();
    let creating = records.filter(|record| record.phase == Phase::Creating);
    creating.map(|record| record.group.to_string()).collect()
}

fn unfinished(claim: &Claim, why: &str) -> InitError {
    let cluster = claim.cluster;
    InitError::Unavailable(format!(
        "all nodes are claimed for cluster {cluster}, but not all shards are ready yet: {why}; \
         repeat the request to resume"
    ))
}

/// Returns the claim's other nodes.
fn others(claim: &Claim) -> impl Iterator<Item = &(NodeId, Address)> {
    claim.nodes.iter().filter(|(node, _)| *node != claim.node)
}

/// Returns the claim held if it is for the same cluster as the one asked for.
fn same_claim(held: Claim, asked: Claim) -> Result<Claim, InitError> {
    let asked = Claim { cluster: held.cluster, ..asked };
    if held == asked {
        return Ok(held);
    }
    let listed: Vec<String> = held.nodes.iter().map(|(_, it)| it.to_string()).collect();
    Err(InitError::Conflict(format!(
        "this node is already {} of cluster {}, with {} shards, {} replicas of each and the nodes \
         {}; nothing was changed; to resume that bootstrap, use the same numbers and exactly these \
         nodes in this order",
        held.node,
        held.cluster,
        held.shards,
        held.replicas,
        listed.join(" ")
    )))
}

/// Gives the listed nodes their ids, in order.
fn listed(addresses: &[Address]) -> Result<Vec<(NodeId, Address)>, InitError> {
    let bad = |why: String| Err(InitError::BadRequest(format!("{why}; nothing was changed")));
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
fn replicas(request: &InitRequest) -> Result<u32, InitError> {
    let InitRequest { nodes, shards, replicas } = request;
    let bad = |why: String| Err(InitError::BadRequest(format!("{why}; nothing was changed")));
    if !(1..=limits::SHARDS_MAX).contains(shards) {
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
