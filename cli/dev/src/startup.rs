//! Starts the nodes, bootstraps the cluster and waits until it is healthy.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use steadfast_cli::command::cluster::survey::fetch_endpoint_reports;
use steadfast_cli::launch::{ServerProcess, ServerStartupWaitError, is_port_free, wait_until_ready};
use steadfast_client::api::cluster::{ADVANCING_WORK, InitRequest, REPLICAS_DEFAULT};
use steadfast_client::api::health::{ClusterReport, ClusterWaitGoal};
use steadfast_client::curl::quoted;
use steadfast_client::exit::Exit;
use steadfast_client::tls::{CA_ENV, Tls};
use steadfast_client::token::{TOKEN_FILE_ENV, Token};
use steadfast_client::{Client, ENDPOINTS_DEFAULT};
use steadfast_codec::types::Slot;
use tokio::time::Instant;

use super::data_dir::{DevDirectory, DevTopology};
use super::node::{DevCredentials, DevNode};
use super::proxy::ConsoleProxy;
use super::terminal::program_name;

/// How long a step of the start may take while no node is loading its data.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a step that waits asks whether one is.
const LOADING_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct DevCluster {
    pub(super) nodes: Vec<DevNode>,
    pub(super) console: ConsoleProxy,
    client: Client,
}

#[derive(Debug)]
pub(super) struct DevClusterStartupReport {
    report: ClusterReport,
    took: Duration,
    is_new: bool,
}

impl DevCluster {
    /// Collects a report from the running nodes.
    pub(super) async fn collect_report(&self) -> ClusterReport {
        let running = self.nodes.iter().filter(|node| node.process.is_running());
        ClusterReport::from_endpoint_reports(
            fetch_endpoint_reports(&self.client, &running.map(|node| node.endpoint.clone()).collect()).await,
        )
    }

    /// Tells the console's proxy which nodes run.
    pub(super) fn update_console_targets(&self) {
        self.console.set_targets(self.nodes.iter().filter(|node| node.process.is_running()).map(|node| node.http));
    }

    /// Reaps nodes that exited by themselves and returns messages about them.
    pub(super) fn reap_and_describe_exits(&mut self) -> Option<String> {
        let all: Vec<_> = self.nodes.iter_mut().filter_map(DevNode::reap_and_describe_exit).collect();
        if all.is_empty() { None } else { Some(all.concat().trim_end().to_owned()) }
    }

    async fn wait_until<T, E>(&self, probe: impl AsyncFnMut() -> Result<T, E>) -> Result<T, ServerStartupWaitError<E>> {
        let processes: Vec<_> = self.nodes.iter().map(|node| &node.process).collect();
        let is_loading = async || self.collect_report().await.nodes.iter().any(|it| it.state.contains(ADVANCING_WORK));
        Box::pin(wait_while_loading(&processes, probe, is_loading)).await
    }

    fn startup_exit_error(&mut self) -> anyhow::Error {
        let exits = self.reap_and_describe_exits().unwrap_or_default();
        anyhow!("{exits}\nthe cluster did not start; all nodes are stopped")
    }
}

/// Repeats `probe` until it succeeds, a process exits, or no node has been loading for [`STARTUP_TIMEOUT`].
async fn wait_while_loading<T, E>(
    processes: &[&ServerProcess],
    mut probe: impl AsyncFnMut() -> Result<T, E>,
    is_loading: impl AsyncFn() -> bool,
) -> Result<T, ServerStartupWaitError<E>> {
    let mut advanced_at = Instant::now();
    loop {
        let waited = wait_until_ready(processes, LOADING_CHECK_INTERVAL, &mut probe).await;
        if !matches!(waited, Err(ServerStartupWaitError::TimedOut(_))) {
            return waited;
        }
        if is_loading().await {
            advanced_at = Instant::now();
        } else if STARTUP_TIMEOUT <= advanced_at.elapsed() {
            return waited;
        }
    }
}

/// Checks the ports and makes the nodes, which do not run yet.
pub(super) async fn prepare_unstarted_cluster(
    place: &DevDirectory,
    shape: DevTopology,
    program: &Path,
    access: &DevCredentials,
) -> anyhow::Result<DevCluster> {
    let make = |id| DevNode::new(id, place.path(), shape.base_port, program, access).share_memory_among(shape.nodes);
    let mut each: Vec<_> = (1..=shape.nodes).map(make).collect();
    let taken: Vec<_> = each.iter().flat_map(DevNode::describe_port_conflicts).collect();
    if !taken.is_empty() {
        let verb = if taken.len() == 1 { "is" } else { "are" };
        bail!(
            "{} {verb} in use; nothing was started. Is another `steadfast dev` running? Find the \
             process with `ss -ltnp` and stop it, or choose other ports with --base-port",
            taken.join(", ")
        );
    }
    // Few clients need this port. Nodes announce each other's, so either all open it or none.
    match each.iter().map(|node| node.sentinel).find(|address| !is_port_free(*address)) {
        None => each.iter_mut().for_each(DevNode::open_sentinel_port),
        Some(taken) => tracing::warn!(
            "port {} is in use, so the nodes start without their Sentinel ports; the Redis ports answer Sentinel's \
             commands too. If you need those ports, choose others with --base-port",
            taken.port()
        ),
    }
    let endpoints: Vec<_> = each.iter().map(|node| node.endpoint.clone()).collect();
    let mut client = match &access.certificates {
        Some(files) => Client::encrypted(&endpoints, None, Tls::read(Some(&files.ca), None)?)?,
        None => Client::new(&endpoints, None)?,
    };
    if let Some(file) = &access.token_file {
        client = client.with_token(Token::read(file)?);
    }
    let console = ConsoleProxy::listen(shape.base_port).await.context("cannot listen for the console")?;
    each.iter_mut().for_each(|node| node.link_to_console(console.address.port()));
    Ok(DevCluster { client, console, nodes: each })
}

/// Starts all nodes, bootstraps the cluster, and waits until it is healthy.
pub(super) async fn start_cluster(
    nodes: &mut DevCluster,
    shape: DevTopology,
) -> anyhow::Result<DevClusterStartupReport> {
    let started = Instant::now();
    for node in &mut nodes.nodes {
        node.start().with_context(|| format!("node {} cannot be started", node.id))?;
    }
    nodes.update_console_targets();
    wait_until(nodes, "all nodes respond", |report| report.silent.is_empty()).await?;
    let peers = nodes.nodes.iter().map(|node| node.peer.to_string()).collect();
    let request = InitRequest { nodes: peers, shards: shape.shards, replicas: REPLICAS_DEFAULT };
    let init = async || match nodes.client.init(&request).await {
        // All nodes responded earlier, so the machine is just overloaded.
        Err(error) if error.exit() == Exit::Unavailable => Err(error),
        answered => Ok(answered),
    };
    let is_new = match nodes.wait_until(init).await {
        Ok(Ok(response)) => response.founded,
        Ok(Err(error)) | Err(ServerStartupWaitError::TimedOut(error)) => {
            return Err(error).context("cannot bootstrap the cluster");
        }
        Err(ServerStartupWaitError::Exited) => return Err(nodes.startup_exit_error()),
    };
    let report = wait_until(nodes, "the cluster is healthy", |it| {
        let slots = it.shards.iter().filter_map(|shard| shard.slots).map(|(first, last)| u32::from(last - first) + 1);
        it.meets_goal(ClusterWaitGoal::Healthy) && slots.sum::<u32>() == u32::from(Slot::COUNT)
    })
    .await?;
    Ok(DevClusterStartupReport { report, took: started.elapsed(), is_new })
}

async fn wait_until(
    nodes: &mut DevCluster,
    what: &str,
    met: impl Fn(&ClusterReport) -> bool,
) -> anyhow::Result<ClusterReport> {
    let probe = async || {
        let report = nodes.collect_report().await;
        if met(&report) { Ok(report) } else { Err(report.unmet_conditions(ClusterWaitGoal::Healthy).join("; ")) }
    };
    match nodes.wait_until(probe).await {
        Ok(report) => Ok(report),
        Err(ServerStartupWaitError::Exited) => Err(nodes.startup_exit_error()),
        Err(ServerStartupWaitError::TimedOut(missing)) => {
            let tail = |DevNode { process, .. }: &DevNode| {
                format!("\nthe end of {}:\n{}", process.log().display(), process.log_tail())
            };
            let tails: String = nodes.nodes.iter().map(tail).collect();
            bail!("timed out after {STARTUP_TIMEOUT:?} without progress, waiting until {what}: {missing}{tails}")
        }
    }
}

pub(super) fn welcome_message(
    nodes: &DevCluster,
    raised: &DevClusterStartupReport,
    place: &DevDirectory,
    access: &DevCredentials,
) -> String {
    let program = program_name();
    let path = place.path().display();
    let kept = match place {
        DevDirectory::Persistent(_) => "kept there",
        DevDirectory::Temporary(_) => "deleted on exit; --data DIR keeps it",
    };
    let verb = if raised.is_new { "bootstrapped" } else { "resumed" };
    let seconds = raised.took.as_secs_f32();
    let mut text = format!("{}\n{verb} in {seconds:.1} s\n", raised.report.headline());
    for node in &nodes.nodes {
        let id = node.id;
        let http = &node.endpoint;
        let redis = node.redis.any;
        let memcached = node.memcached;
        let peer = node.peer;
        let pid = node.process.pid().unwrap_or_default();
        text += &format!("\n  node {id}  {http}  redis {redis}  memcached {memcached}  peer {peer}  pid {pid}");
    }
    let scheme = if access.certificates.is_some() { "https" } else { "http" };
    text += &format!("\n  console {scheme}://{}/ui/", nodes.console.address);
    text += &format!("\n  data    {path} ({kept})\n  logs    n1.log and so on, in that directory");
    text += "\n\nIn another terminal:\n";
    let endpoints: Vec<_> = nodes.nodes.iter().map(|node| node.endpoint.clone()).collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_start_times_out_only_once_no_node_is_loading() {
        let began = Instant::now();
        let is_loading = async || began.elapsed() < 2 * STARTUP_TIMEOUT;
        let waited = wait_while_loading(&[], async || Err::<(), _>("a leader"), is_loading).await;
        assert!(matches!(waited, Err(ServerStartupWaitError::TimedOut("a leader"))), "{waited:?}");
        assert!(began.elapsed().abs_diff(3 * STARTUP_TIMEOUT) < 3 * LOADING_CHECK_INTERVAL);
    }
}
