//! Nodes form a cluster, or join it, by themselves (decision 51). A node repeats whichever step its state allows:
//!
//! ```text
//!   free                      a seed is in a cluster     --> ask it to be let in (see `joins`)
//!                             all seeds answer, all free --> the first by address bootstraps
//!   claimed, no Raft state    the bootstrap is abandoned --> free
//!   Raft state, no map        a quorum has none either   --> write the first map
//! ```
//!
//! # Invariants
//!
//! 1. A cluster is formed only if every seed answers, they are as many as expected, and none is in a cluster. Silence
//!    is never taken for absence, so one surviving or unreachable node prevents a second cluster.
//! 2. A bootstrap that was interrupted before it had Raft state begins anew under another id, so that a node which has
//!    lost its disk meanwhile never returns under its old one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use steadfast_codec::limits::{self, BOOTSTRAP_TIMEOUT};
use steadfast_codec::types::{ClusterId, DirectoryId, NodeId};
use steadfast_io::transport::bootstrap::{BootstrapClaim, BootstrapClaimResponse, IS_ABANDONED, JOIN};
use steadfast_io::transport::hello::HandshakeInfo;
use steadfast_raft::node::Formation;
use steadfast_raft::node::api::{BootstrapError, BootstrapRequest};
use steadfast_sys::net::PeerAddress;
use tokio::time::{Instant, sleep, timeout};

use super::AdminHandle;

const STEP_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node may wait before it warns, and how often it warns again.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// What the seeds have answered.
#[derive(Debug, Default)]
struct SeedAnswers {
    /// Several seeds may lead to one node.
    nodes: BTreeMap<DirectoryId, HandshakeInfo>,
    /// Why some seeds have not answered.
    failures: Vec<String>,
}

impl AdminHandle<'_> {
    /// Brings this node into a cluster, and then tidies up after lost nodes, for ever.
    pub(crate) async fn run_formation(self, formation: Formation) {
        let enter = async {
            while let Err(why) = self.step_toward_cluster(formation).await {
                *self.inner.monitor.formation_wait.lock() = Some(why);
                sleep(STEP_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = enter => {}
            () = self.warn_of_waiting() => {}
        }
        self.inner.monitor.formation_wait.lock().take();
        tokio::join!(biased; self.remove_displaced_nodes(), self.take_over_from_dead_members(formation));
    }

    async fn warn_of_waiting(self) {
        loop {
            sleep(WARNING_INTERVAL).await;
            if let Some(why) = self.explain_wait().await {
                tracing::warn!("{why}");
            }
        }
    }

    /// Says what this node waits for, and whether its seeds have left it behind, as after a recovery.
    pub(crate) async fn explain_wait(self) -> Option<String> {
        let why = self.inner.monitor.formation_wait.lock().clone()?;
        let Some(own) = self.node.cluster_id() else { return Some(why) };
        let answers = self.ask_seeds().await;
        let Some((other, at)) = answers.members().find(|(cluster, _)| *cluster != own) else { return Some(why) };
        Some(format!(
            "{why}; its seed {at} is in another cluster, {other}; if cluster {own} is one that \
             `steadfast cluster recover` has replaced, stop this node, move its data directory to a safe place, since it \
             may hold keys that the recovery lacked, and start it again to have it join"
        ))
    }

    /// Succeeds once a quorum has confirmed that this node is a member. The error says what the node waits for.
    async fn step_toward_cluster(self, formation: Formation) -> Result<(), String> {
        let (ctx, deadline) = (&self.inner.ctx, Instant::now() + BOOTSTRAP_TIMEOUT);
        let Some(claim) = ctx.directory.current_claim() else { return Err(self.join_or_form(formation).await) };
        if claim.shards != 0 && !ctx.directory.has_raft_state() {
            self.release_if_abandoned(&claim).await;
            return Err("this node waits for the other founders of its cluster".to_owned());
        }
        let waits = |why: String| format!("this node waits for a majority of cluster {}: {why}", claim.cluster);
        self.inner.router.wait_for_newest_map(deadline).await.map_err(waits)?;
        if claim.shards != 0 && !ctx.routing_table().has_cluster_map() {
            self.inner.bootstrap.write_first_map(&claim, deadline).await.map_err(waits)?;
        }
        if !ctx.routing_table().cluster_map().nodes().contains_key(&claim.node) {
            return Err(waits("the cluster map does not list it".to_owned()));
        }
        self.inner.monitor.was_not_removed_at_start.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns what this node waits for after the attempt.
    async fn join_or_form(self, Formation { size, shards, .. }: Formation) -> String {
        let (ctx, answers) = (&self.inner.ctx, self.ask_seeds().await);
        let members: Vec<_> = answers.members().collect();
        if let [(one, at), ..] = members[..] {
            return match members.iter().find(|(cluster, _)| *cluster != one) {
                None => self.ask_to_join(members.iter().map(|(_, peer)| *peer)).await,
                Some((other, there)) => format!(
                    "this node joins no cluster, because its seeds are in two: {at} in {one}, and {there} in {other}; \
                     move the data directories of the one that is out of date to a safe place, or correct `seeds`"
                ),
            };
        }
        let founders = match answers.founders(size, &ctx.config.peer_advertise) {
            Ok(founders) => founders,
            Err(why) => return format!("this node waits to form a cluster of {size}: {why}"),
        };
        if founders[0] != ctx.config.peer_advertise {
            return format!("this node waits for {} to form the cluster; its log says what it waits for", founders[0]);
        }
        let request = BootstrapRequest { nodes: founders, shards, replicas: limits::REPLICAS_DEFAULT };
        match self.inner.bootstrap.init_cluster(request, Instant::now() + BOOTSTRAP_TIMEOUT).await {
            Ok(formed) => format!("this node is forming cluster {}", formed.cluster),
            Err(error) => format!("this node has not formed a cluster yet: {error}"),
        }
    }

    /// Holds an operator's bootstrap of a node that would form its cluster by itself to the same first invariant.
    pub(super) async fn check_seeds_are_free(self) -> Result<(), BootstrapError> {
        if self.inner.ctx.config.formation.is_none() || self.node.cluster_id().is_some() {
            return Ok(());
        }
        let answers = self.ask_seeds().await;
        let member = answers.members().next().map(|(cluster, at)| format!("{at} is in cluster {cluster}"));
        member.or(answers.failures.into_iter().next()).map_or(Ok(()), |why| {
            Err(BootstrapError::Conflict(format!(
                "this node has the setting cluster_size, and not all its seeds are known to be new: {why}; nothing was \
                 changed; its /readyz says what it waits for"
            )))
        })
    }

    async fn ask_seeds(self) -> SeedAnswers {
        let (ctx, mut answers) = (&self.inner.ctx, SeedAnswers::default());
        let ask_all_at = async |seed: &PeerAddress| {
            let found = timeout(BOOTSTRAP_TIMEOUT, ctx.io.net.resolve(seed)).await;
            match found.unwrap_or_else(|late| Err(late.into())) {
                Ok(places) => self.ask_addresses_of_one_name(&places).await,
                Err(error) => vec![Err(format!("{seed} cannot be resolved: {error}"))],
            }
        };
        for answer in join_all(ctx.config.seeds.iter().map(ask_all_at)).await.into_iter().flatten() {
            match answer {
                Ok(node) => drop(answers.nodes.insert(node.directory, node)),
                Err(why) => answers.failures.push(why),
            }
        }
        answers
    }

    /// A host may have an IPv4 and an IPv6 address, and listen on only one. So a name stands for as many nodes as it has
    /// addresses of one family, and once so many have answered, the rest are no failures.
    async fn ask_addresses_of_one_name(self, places: &[PeerAddress]) -> Vec<Result<HandshakeInfo, String>> {
        let mut answers = join_all(places.iter().map(|place| self.describe_node_at(place))).await;
        let ipv6_count = places.iter().filter(|place| place.0.starts_with('[')).count();
        let nodes: BTreeSet<_> = answers.iter().flatten().map(|node| node.directory).collect();
        if ipv6_count.max(places.len() - ipv6_count) <= nodes.len() {
            answers.retain(Result::is_ok);
        }
        answers
    }

    async fn ask_to_join(self, members: impl Iterator<Item = &PeerAddress>) -> String {
        let (ctx, mut reasons) = (&self.inner.ctx, Vec::new());
        if let Some(why) = self.inner.membership.advertised_address_conflict().await {
            return why;
        }
        // One of them may be cut off from the others, or run an older release.
        for member in members {
            match ctx.call_for_bootstrap(member, JOIN, &ctx.config.peer_advertise).await {
                Ok(BootstrapClaimResponse::Done) => return "this node is joining the cluster".to_owned(),
                Ok(BootstrapClaimResponse::Refused(why) | BootstrapClaimResponse::InOtherCluster(why)) => {
                    reasons.insert(0, why);
                }
                Err(why) => reasons.push(why),
            }
        }
        format!("this node waits to join the cluster: {}", reasons[0])
    }

    /// Releases this node's claim if it is the first founder, or all founders agree. A bootstrap that is running holds a
    /// lock that prevents the release.
    async fn release_if_abandoned(self, claim: &BootstrapClaim) {
        let agrees = async |(_, address): &(NodeId, PeerAddress)| {
            self.inner.ctx.call_for_bootstrap(address, IS_ABANDONED, &claim.cluster).await
                == Ok(BootstrapClaimResponse::Done)
        };
        if claim.nodes[0].0 == claim.node || !join_all(claim.nodes.iter().map(agrees)).await.contains(&false) {
            let released = self.inner.bootstrap.handle_unclaim(claim.cluster).await;
            tracing::debug!(?released, "the bootstrap seems abandoned");
        }
    }
}

impl SeedAnswers {
    /// Returns the cluster and the address of each node that is in one.
    fn members(&self) -> impl Iterator<Item = (ClusterId, &PeerAddress)> {
        self.nodes.values().filter_map(|it| Some((it.member?.cluster, &it.peer)))
    }

    /// Returns the nodes that form the cluster, in the order of their ids. None of the nodes is in a cluster.
    fn founders(&self, size: usize, own: &PeerAddress) -> Result<Vec<PeerAddress>, String> {
        let mut founders: Vec<_> = self.nodes.values().map(|it| it.peer.clone()).collect();
        // So that `db10` follows `db9`.
        founders.sort_by(|one, other| (one.0.len(), one).cmp(&(other.0.len(), other)));
        let count = founders.len();
        match self.failures.first() {
            Some(why) => Err(format!("{count} nodes answer, and all seeds must, but {why}")),
            None if count != size => {
                Err(format!("the seeds lead to {count} nodes; start all, or correct `cluster_size`"))
            }
            None if !founders.contains(own) => Err("it is not among its seeds, so they form the cluster".to_owned()),
            None => Ok(founders),
        }
    }
}
