//! Collects each node's local view.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use steadfast_client::api::cluster::{ClusterView, ShardsView};
use steadfast_client::api::health::{ClusterReport, EndpointStatusResult};
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum nodes to ask. A cluster has no more.
const NODES_MAX: usize = 100;

const FAILURE_DETECTION_TIME: Duration = Duration::from_millis(200);

/// How long a query of all nodes' status waits for them, where that is less than the client's timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct StatusPollTimeouts {
    /// How long to wait for the first response.
    pub(super) first: Duration,
    /// How long to wait for the other nodes once one has responded, which can speak for them.
    pub(super) others: Duration,
}

type ClusterStatusByEndpoint = BTreeMap<String, Result<ClusterView, ClientError>>;

/// Asks every endpoint of `client`, and every node that those name.
///
/// If a node does not respond, the others are asked what they know of its shards: it may be healthy
/// but unreachable from this machine.
///
/// A node that rejects the token is up, so its rejection is the error if no other node responded.
pub(crate) async fn survey_cluster(client: &Client) -> Result<ClusterReport, ClientError> {
    survey_with_timeouts(client, None).await
}

/// Like [`survey_cluster`], but gives up on endpoints that exceed the timeouts.
pub(super) async fn survey_with_timeouts(
    client: &Client,
    timeout: Option<StatusPollTimeouts>,
) -> Result<ClusterReport, ClientError> {
    let mut known = ClusterStatusByEndpoint::new();
    let mut next: BTreeSet<String> = client.endpoints().iter().cloned().collect();
    // Once for the endpoints given, once for those that they name.
    for _ in 0..2 {
        let has_view = known.values().any(Result::is_ok);
        let timeout = timeout.map(|it| if has_view { StatusPollTimeouts { first: it.others, ..it } } else { it });
        known.extend(fetch_cluster_views(client, &next, timeout).await);
        next = advertised_endpoints(&known).filter(|endpoint| !known.contains_key(endpoint)).collect();
    }
    let answered: BTreeSet<String> =
        known.iter().filter(|(_, view)| view.is_ok()).map(|(endpoint, _)| endpoint.clone()).collect();
    let locked_out =
        |view: &Result<_, ClientError>| view.as_ref().is_err_and(|error| error.exit() == Exit::NotAuthorised);
    if answered.is_empty()
        && let Some(Err(error)) = known.extract_if(.., |_, view| locked_out(view)).map(|it| it.1).next()
    {
        return Err(error);
    }
    let mut heard = Vec::new();
    if has_unresponsive_node(&known) {
        sleep(FAILURE_DETECTION_TIME).await;
        known.extend(fetch_cluster_views(client, &answered, timeout).await);
        let deadline = timeout.map(|it| Instant::now() + it.first);
        heard = join_all(answered.iter().map(|it| with_optional_deadline(deadline, client.shards(it)))).await;
    }
    let heard: Vec<ShardsView> = heard.into_iter().flatten().flatten().collect();
    Ok(ClusterReport::from_status_and_peer_reports(to_endpoint_reports(known), &heard))
}

fn has_unresponsive_node(known: &ClusterStatusByEndpoint) -> bool {
    let views: Vec<_> = known.values().flatten().collect();
    let answered = |id: u32| views.iter().any(|view| view.node == Some(id));
    views.iter().flat_map(|view| &view.nodes).any(|node| !answered(node.id))
}

fn to_endpoint_reports(known: ClusterStatusByEndpoint) -> Vec<EndpointStatusResult> {
    let witness = |(endpoint, view): (String, Result<_, _>)| EndpointStatusResult {
        endpoint,
        view: view.map_err(|error| error_text_without_endpoint(&error)),
    };
    known.into_iter().map(witness).collect()
}

/// Queries the endpoints concurrently. The reports are in the order of the endpoints.
pub async fn fetch_endpoint_reports(client: &Client, endpoints: &BTreeSet<String>) -> Vec<EndpointStatusResult> {
    to_endpoint_reports(fetch_cluster_views(client, endpoints, None).await)
}

async fn fetch_cluster_views(
    client: &Client,
    endpoints: &BTreeSet<String>,
    timeout: Option<StatusPollTimeouts>,
) -> ClusterStatusByEndpoint {
    let mut calls = JoinSet::new();
    for endpoint in endpoints.iter().take(NODES_MAX).cloned() {
        let client = client.clone();
        calls.spawn(async move {
            let view = client.view(&endpoint).await;
            (endpoint, view)
        });
    }
    let late = |endpoint: &String| {
        let (endpoint, why) = (endpoint.clone(), "no response in time".to_owned());
        (endpoint.clone(), Err(ClientError::NoAnswer { endpoint, why, mutates: false }))
    };
    let mut views: ClusterStatusByEndpoint = endpoints.iter().take(NODES_MAX).map(late).collect();
    let mut deadline = timeout.map(|it| Instant::now() + it.first);
    while let Some(Some(done)) = with_optional_deadline(deadline, calls.join_next()).await {
        let (endpoint, view) = done.expect("a request does not panic");
        if view.is_ok() {
            deadline = deadline.min(timeout.map(|it| Instant::now() + it.others));
        }
        views.insert(endpoint, view);
    }
    views
}

async fn with_optional_deadline<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}

/// Returns why an endpoint did not respond, without its name.
fn error_text_without_endpoint(error: &ClientError) -> String {
    match error {
        ClientError::Unreachable { tried } => tried.iter().map(|(_, why)| why.as_str()).collect::<Vec<_>>().join(", "),
        ClientError::NoAnswer { why, .. } | ClientError::Strange { why, .. } => why.clone(),
        ClientError::BadEndpoint { .. } | ClientError::Problem { .. } => error.to_string(),
    }
}

fn advertised_endpoints(known: &ClusterStatusByEndpoint) -> impl Iterator<Item = String> {
    known.values().flatten().flat_map(|view| &view.nodes).filter_map(|node| node.http.clone())
}
