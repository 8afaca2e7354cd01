//! Collects what the checks judge, from each node itself.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::api::cluster::{ClusterView, NodeDetails, NodesView};
use crate::api::diagnostics::Diagnostics;
use crate::api::duration::duration_to_ms;
use crate::client::{Client, ClientError};
use crate::command::cluster::survey_settled_cluster;
use crate::exit::Exit;
use crate::output::report::ClusterReport;

#[derive(Clone, Debug)]
pub(super) struct ClusterFacts {
    pub(super) status: ClusterReport,
    /// All nodes, as one of them knows them. Empty if none said.
    pub(super) members: Vec<NodeDetails>,
    /// The nodes that responded, by id.
    pub(super) nodes: Vec<NodeFacts>,
}

#[derive(Clone, Debug)]
pub(super) struct NodeFacts {
    pub(super) endpoint: String,
    pub(super) view: ClusterView,
    pub(super) diagnostics: Result<Diagnostics, MissingDiagnostics>,
    /// When it read its clock: between these milliseconds since the collection began.
    pub(super) asked_ms: RangeInclusive<u64>,
}

#[derive(Clone, Debug)]
pub(super) enum MissingDiagnostics {
    OldRelease,
    Failed(String),
}

impl NodeFacts {
    /// Returns `n1`, or the endpoint of a node that belongs to no cluster yet.
    pub(super) fn name(&self) -> String {
        self.view.node.map_or_else(|| self.endpoint.clone(), |id| format!("n{id}"))
    }
}

impl ClusterFacts {
    pub(super) async fn collect(client: &Client) -> Result<Self, ClientError> {
        let status = survey_settled_cluster(client).await?;
        let began = Instant::now();
        let ask = async |(endpoint, view): (String, ClusterView)| {
            let sent_ms = duration_to_ms(began.elapsed());
            let diagnostics = match client.get_json_at(&endpoint, "/v1/diagnostics").await {
                Ok(diagnostics) => Ok(diagnostics),
                Err(error) if error.exit() == Exit::NotAuthorised => return Err(error),
                Err(error) if error.has_code("no-such-route") => Err(MissingDiagnostics::OldRelease),
                Err(error) => Err(MissingDiagnostics::Failed(error.to_string())),
            };
            Ok(NodeFacts { endpoint, view, diagnostics, asked_ms: sent_ms..=duration_to_ms(began.elapsed()) + 1 })
        };
        let nodes = join_all(fetch_views(client, &status).await.into_iter().map(ask)).await;
        let nodes = nodes.into_iter().collect::<Result<Vec<_>, _>>()?;
        let members = match &status.newest {
            Some(endpoint) => client.get_json_at::<NodesView>(endpoint, "/v1/cluster/nodes").await.ok(),
            None => None,
        };
        Ok(Self { status, members: members.map(|view| view.nodes).unwrap_or_default(), nodes })
    }

    /// Returns the nodes that gave their diagnostics.
    pub(super) fn diagnosed(&self) -> impl Iterator<Item = (&NodeFacts, &Diagnostics)> + Clone {
        self.nodes.iter().filter_map(|node| Some((node, node.diagnostics.as_ref().ok()?)))
    }

    /// Whether only this machine can reach the cluster, as with `steadfast dev`.
    pub(super) fn is_on_loopback(&self) -> bool {
        let mut advertised = self.status.nodes.iter().flat_map(|node| node.http.iter().chain([&node.peer]));
        let settings = self.diagnosed().map(|(_, it)| &it.settings);
        let listening =
            settings.flat_map(|it| ["http", "peer", "redis", "redis_cluster", "memcached"].map(|name| it.get(name)));
        advertised.all(|it| is_loopback(it)) && listening.flatten().all(|it| it.is_empty() || is_loopback(it))
    }
}

/// Returns one endpoint and view for each node of the cluster; before bootstrap, for each that responds.
async fn fetch_views(client: &Client, status: &ClusterReport) -> Vec<(String, ClusterView)> {
    // Advertised addresses first: a given one may be a load balancer's.
    let endpoints = status.nodes.iter().filter_map(|node| node.http.as_ref()).chain(client.endpoints());
    let mut skipped: BTreeSet<_> = status.silent.iter().map(|silent| &silent.endpoint).collect();
    let fetch = async |endpoint: &String| {
        let view: ClusterView = client.get_json_at(endpoint, "/v1/cluster").await.ok()?;
        (view.cluster == status.cluster).then(|| (endpoint.clone(), view))
    };
    let views = join_all(endpoints.filter(|endpoint| skipped.insert(endpoint)).map(fetch)).await;
    let mut views: Vec<_> = views.into_iter().flatten().collect();
    views.sort_by_key(|(_, view)| view.node);
    views.dedup_by(|(_, later), (_, first)| first.node.is_some() && later.node == first.node);
    views
}

/// `address` is `host:port`, with or without a scheme.
fn is_loopback(address: &str) -> bool {
    let authority = address.split_once("://").map_or(address, |(_, rest)| rest);
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}
