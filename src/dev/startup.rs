//! Starts the nodes, bootstraps the cluster and waits until it is healthy.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use steadfast_cli::api::cluster::{InitRequest, REPLICAS_DEFAULT};
use steadfast_cli::client::curl::quoted;
use steadfast_cli::client::tls::{CA_ENV, Tls};
use steadfast_cli::client::token::{TOKEN_FILE_ENV, Token};
use steadfast_cli::client::{Client, ClientError, ENDPOINTS_DEFAULT};
use steadfast_cli::command::cluster::report::Report;
use steadfast_cli::command::cluster::survey::ask;
use steadfast_cli::command::cluster::wait::Goal;
use steadfast_cli::exit::Exit;
use tokio::time::{Instant, sleep};

use super::place::{Place, Shape};
use super::process::Node;
use super::{Access, program_name};

/// How long until the cluster must be healthy.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// All nodes, and how to ask them.
#[derive(Debug)]
pub(super) struct Nodes {
    pub(super) each: Vec<Node>,
    client: Client,
}

/// A cluster that became healthy.
#[derive(Debug)]
pub(super) struct StartedCluster {
    report: Report,
    took: Duration,
    founded: bool,
}

impl Nodes {
    /// Collects a report from the running nodes.
    pub(super) async fn report(&self) -> Report {
        let endpoints = self.each.iter().filter(|node| node.answers()).map(Node::endpoint);
        Report::of(ask(&self.client, &endpoints.collect::<BTreeSet<_>>()).await)
    }

    /// Reaps nodes that exited by themselves and returns messages about them.
    pub(super) fn reap(&mut self) -> Option<String> {
        let ended = |node: &mut Node| {
            let how = node.reap()?;
            let (id, log, words) = (node.id, node.log.display(), node.log_tail());
            Some(format!("node {id} exited unexpectedly: {how}. The end of {log}:\n{words}"))
        };
        let all: Vec<_> = self.each.iter_mut().filter_map(ended).collect();
        if all.is_empty() { None } else { Some(all.concat().trim_end().to_owned()) }
    }
}

/// Checks the ports and makes the nodes, which do not run yet.
pub(super) fn nodes(
    place: &Place,
    shape: Shape,
    program: &Path,
    access: &Access,
) -> anyhow::Result<Nodes> {
    let make = |id| Node::new(id, place.path(), shape.base_port, program.to_owned(), access);
    let each: Vec<_> = (1..=shape.nodes).map(make).collect();
    let taken: Vec<_> = each
        .iter()
        .flat_map(|node| {
            let says = |(port, what)| format!("port {port} (node {}, for {what})", node.id);
            node.ports_taken().into_iter().map(says)
        })
        .collect();
    if !taken.is_empty() {
        let verb = if taken.len() == 1 { "is" } else { "are" };
        bail!(
            "{} {verb} in use; nothing was started. Is another `steadfast dev` running? Find the \
             process with `ss -ltnp` and stop it, or choose other ports with --base-port",
            taken.join(", ")
        );
    }
    let endpoints: Vec<_> = each.iter().map(Node::endpoint).collect();
    let mut client = match &access.certificates {
        Some(files) => Client::encrypted(&endpoints, None, Tls::read(Some(&files.ca), None)?)?,
        None => Client::new(&endpoints, None)?,
    };
    if let Some(file) = &access.token_file {
        client = client.with_token(Token::read(file)?);
    }
    Ok(Nodes { client, each })
}

/// Starts all nodes, bootstraps the cluster, and waits until it is healthy.
pub(super) async fn start_cluster(
    nodes: &mut Nodes,
    shape: Shape,
) -> anyhow::Result<StartedCluster> {
    let started = Instant::now();
    for node in &mut nodes.each {
        node.start().with_context(|| format!("node {} cannot be started", node.id))?;
    }
    let deadline = started + STARTUP_TIMEOUT;
    until(nodes, deadline, "all nodes respond", |report| report.silent.is_empty()).await?;
    let peers = nodes.each.iter().map(|node| node.peer.to_string()).collect();
    let request = InitRequest { nodes: peers, shards: shape.shards, replicas: REPLICAS_DEFAULT };
    let founded =
        bootstrap(nodes, &request, deadline).await.context("cannot bootstrap the cluster")?;
    let report = until(nodes, deadline, "the cluster is healthy", |it| {
        // The data shards plus the meta shard.
        it.meets(Goal::Healthy) && it.shards.len() == 1 + shape.shards as usize
    })
    .await?;
    Ok(StartedCluster { report, took: started.elapsed(), founded })
}

/// Bootstraps the cluster. Returns whether it is new.
async fn bootstrap(
    nodes: &mut Nodes,
    request: &InitRequest,
    deadline: Instant,
) -> Result<bool, ClientError> {
    loop {
        match nodes.client.init(request).await {
            // All nodes responded earlier, so the machine is just overloaded.
            Err(error)
                if error.exit() == Exit::Unavailable
                    && nodes.reap().is_none()
                    && Instant::now() < deadline =>
            {
                sleep(POLL_INTERVAL).await;
            }
            founded => return Ok(founded?.founded),
        }
    }
}

/// Waits until the cluster reaches the goal.
async fn until(
    nodes: &mut Nodes,
    deadline: Instant,
    what: &str,
    met: impl Fn(&Report) -> bool,
) -> anyhow::Result<Report> {
    loop {
        if let Some(ended) = nodes.reap() {
            bail!("{ended}\nthe cluster did not start; all nodes are stopped");
        }
        let report = nodes.report().await;
        if met(&report) {
            return Ok(report);
        }
        if deadline <= Instant::now() {
            let missing = report.missing(Goal::Healthy).join("; ");
            let words = nodes
                .each
                .iter()
                .map(|node| format!("\nthe end of {}:\n{}", node.log.display(), node.log_tail()));
            let words = words.collect::<String>();
            bail!("timed out after {STARTUP_TIMEOUT:?} waiting until {what}: {missing}{words}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns what to say once the cluster is healthy.
pub(super) fn welcome(
    nodes: &Nodes,
    raised: &StartedCluster,
    place: &Place,
    access: &Access,
) -> String {
    let program = program_name();
    let path = place.path().display();
    let kept = match place {
        Place::Kept(_) => "kept there",
        Place::Scratch(_) => "deleted on exit; --data DIR keeps it",
    };
    let verb = if raised.founded { "bootstrapped" } else { "resumed" };
    let seconds = raised.took.as_secs_f32();
    let mut text = format!("{}\n{verb} in {seconds:.1} s\n", raised.report.headline());
    for node in &nodes.each {
        let (id, http, redis, peer) = (node.id, node.endpoint(), node.redis, node.peer);
        let pid = node.pid().unwrap_or_default();
        text += &format!("\n  node {id}  {http}  redis {redis}  peer {peer}  pid {pid}");
    }
    text += &format!("\n  data    {path} ({kept})\n  logs    n1.log and so on, in that directory");
    text += "\n\nIn another terminal:\n";
    let endpoints: Vec<_> = nodes.each.iter().map(Node::endpoint).collect();
    if endpoints != ENDPOINTS_DEFAULT {
        text += &format!("\n  export STEADFAST_ENDPOINTS={}", endpoints.join(","));
    }
    let word = |path: &Path| quoted(&path.display().to_string());
    let mut options = String::new();
    if let Some(files) = &access.certificates {
        text += &format!("\n  export {CA_ENV}={}", word(&files.ca));
        options += &format!(" --cacert \"${CA_ENV}\"");
    }
    if let Some(file) = &access.token_file {
        text += &format!("\n  export {TOKEN_FILE_ENV}={}", word(file));
        options += &format!(" -H \"Authorization: Bearer $(cat \"${TOKEN_FILE_ENV}\")\"");
    }
    let [first, second, third] = [0, 1, 2].map(|at| &endpoints[at % endpoints.len()]);
    text += &format!(
        "
  {program} put greeting hello
  {program} get greeting
  {program} cluster status
  curl{options} -X PUT --data-binary 'for a minute' '{first}/v1/kv/note?ttl=60s'
  curl{options} -i {second}/v1/kv/note
  curl{options} -i {third}/v1/kv/greeting
"
    );
    text
}
