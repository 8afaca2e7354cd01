//! Collects what the rules judge, from each node itself.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use steadfast_client::api::cluster::{ClusterView, NodesView};
use steadfast_client::api::health::{ClusterReport, HealthFacts, NodeFacts, TokenLifetimes};
use steadfast_client::api::units::duration_to_ms;
use steadfast_client::api::users::UsersView;
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};
use tokio::time::Instant;

use crate::command::cluster::survey_settled_cluster;

pub(super) async fn collect(client: &Client) -> Result<HealthFacts, ClientError> {
    let status = survey_settled_cluster(client).await?;
    let began = Instant::now();
    let ask = async |(endpoint, view): (String, ClusterView)| {
        let sent_ms = duration_to_ms(began.elapsed());
        let diagnostics = match client.get_json_at(&endpoint, "/v1/diagnostics").await {
            Ok(diagnostics) => Ok(diagnostics),
            Err(error) if error.exit() == Exit::NotAuthorised => return Err(error),
            Err(error) => Err(error.to_string()),
        };
        Ok(NodeFacts { endpoint, view, diagnostics, asked_ms: sent_ms..=duration_to_ms(began.elapsed()) + 1 })
    };
    let nodes = join_all(fetch_views(client, &status).await.into_iter().map(ask)).await;
    let nodes = nodes.into_iter().collect::<Result<Vec<_>, _>>()?;
    let mut facts = HealthFacts { status, nodes, ..HealthFacts::default() };
    let Some(endpoint) = &facts.status.newest else { return Ok(facts) };
    // Without these the nodes' own warnings still tell of tokens, and the check of zones shows as skipped.
    let members = client.get_json_at::<NodesView>(endpoint, "/v1/cluster/nodes").await;
    let users = client.get_json_at::<UsersView>(endpoint, "/v1/users").await;
    facts.members = members.map(|view| view.nodes).unwrap_or_default();
    if users.as_ref().is_ok_and(|view| view.users.values().all(|user| !user.enabled)) {
        facts.tokens = TokenLifetimes::without_users();
    }
    for (name, user) in users.iter().flat_map(|view| &view.users).filter(|(_, user)| user.enabled) {
        user.tokens.iter().for_each(|token| facts.tokens.add(name, &token.name, token.expires_in_ms));
    }
    Ok(facts)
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
