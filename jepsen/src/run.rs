//! One run, from setup to a folder ready for checking.
//!
//! ```text
//!   clean up earlier runs -> environment up -> bootstrap the cluster -> start clients
//!     -> 5 s without faults -> faults -> heal, until all nodes serve -> final reads
//!     -> stop nodes -> environment down
//! ```
//!
//! [`crate::command::check`] writes the results into the same folder.

use std::collections::BTreeMap;
use std::fs;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use steadfast_cli::api::cluster::{InitRequest, NodeView, REPLICAS_DEFAULT};
use steadfast_cli::client::Client;
use steadfast_cli::client::token::Token;
use steadfast_cli::launch::{NotReady, wait_until_ready};
use tokio::time::{Instant, timeout};

use crate::checker::Settings;
use crate::checker::coverage::Minima;
use crate::env::node::Node;
use crate::env::{self, Env, EnvError, Kind, Plan};
use crate::history::Recorder;
use crate::nemesis::driver::{Driver, Tally};
use crate::nemesis::inject::follow;
use crate::nemesis::testbed::Testbed;
use crate::nemesis::{Nemesis, SPARES, Schedule};
use crate::observer::{Compare, Observer};
use crate::probe::Setup;
use crate::workload::{self, CACHE_BYTES_MAX, Counts, Machine, Protocol, Shared, Workload};

/// What a run's folder holds. The nodes' logs, `n1.log` and so on, are beside it.
pub(crate) mod folder {
    pub(crate) const HISTORY: &str = "history.jsonl";
    /// The faults, to be followed again.
    pub(crate) const SCHEDULE: &str = "schedule.json";
    /// What was asked for, and what came of it: which faults bit, which were skipped, how long healing took.
    pub(crate) const RUN: &str = "run.json";
    /// How to check the history, if not by the defaults: [`crate::checker::Settings`].
    pub(crate) const SETTINGS: &str = "judge.json";
    pub(crate) const RESULTS: &str = "results.json";
    pub(crate) const REPORT: &str = "report.html";
    pub(crate) const EDN: &str = "history.edn";
}

use folder::{HISTORY, RUN, SCHEDULE, SETTINGS};

/// Why a run did not come to its end. Nothing was checked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    #[error(transparent)]
    Env(#[from] EnvError),
    #[error("{}: {why}", path.display())]
    File { path: PathBuf, why: std::io::Error },
    /// The cluster did not come up, or cannot be used.
    #[error("{0}")]
    Cluster(String),
    #[error(
        "{0}: everything that was broken is healed, and nothing of the run is left but its folder"
    )]
    Interrupted(&'static str),
}

/// The default fault-free time before the first fault.
const HEALTHY: Duration = Duration::from_secs(5);

/// The eviction policy for `cache`: random, so that keys in use are evicted too.
const EVICTION: &str = "allkeys-random";

#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) workload: Workload,
    pub(crate) protocol: Protocol,
    pub(crate) nemeses: Vec<Nemesis>,
    pub(crate) setup: Setup,
    pub(crate) nodes: u32,
    pub(crate) shards: u32,
    pub(crate) concurrency: usize,
    /// How long the main phase is.
    pub(crate) time: Duration,
    pub(crate) seed: u64,
    /// The token of an existing cluster. Nodes started here need none.
    pub(crate) token: Option<Token>,
    /// The run's folder, absolute, which exists and is empty.
    pub(crate) folder: PathBuf,
    /// Variables of the nodes' environment: settings, or a mutant's name.
    pub(crate) environment: Vec<(String, String)>,
    /// The fault-free time before the first fault.
    pub(crate) healthy: Duration,
    /// Seconds between two commits of a disk's journal; `None`: as the system does.
    pub(crate) commit_s: Option<u32>,
    /// The faults to follow, instead of drawing some.
    pub(crate) schedule: Option<Schedule>,
    /// The minimum coverage, in addition to what the options imply.
    pub(crate) minima: Minima,
    pub(crate) quiet: bool,
}

/// The result of a run, checked or not.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outcome {
    pub(crate) ok: u64,
    pub(crate) fail: u64,
    pub(crate) info: u64,
    /// How often each kind of fault was attempted and took effect.
    #[serde(skip_deserializing)]
    pub(crate) faults: BTreeMap<&'static str, Tally>,
    /// Kinds of faults that could not be done here, and why.
    #[serde(skip_deserializing)]
    pub(crate) skipped: BTreeMap<&'static str, String>,
    /// Whether nodes were ours to break.
    pub(crate) ours: bool,
    /// Milliseconds from the end of all faults until every node served; `None`: not in time.
    pub(crate) served_after_ms: Option<u64>,
    /// The membership work still running when the cluster should have settled.
    pub(crate) restless: Option<String>,
    /// Nodes that ended although nobody killed them, and how.
    pub(crate) ended: Vec<String>,
    /// Nodes that refused to go on with a damaged disk, as they must, and what they said.
    pub(crate) refused: Vec<String>,
    /// Nodes that panicked: lines of their logs.
    pub(crate) panics: Vec<String>,
}

impl Outcome {
    /// Returns whether every node served again in the end, as far as nodes were broken.
    pub(crate) fn served(&self) -> bool {
        !self.ours || self.served_after_ms.is_some()
    }
}

impl Options {
    /// Returns those of a run of three nodes for ten seconds, in which nothing breaks.
    pub(crate) fn new(setup: Setup, workload: Workload, seed: u64, folder: PathBuf) -> Self {
        Self {
            workload,
            protocol: workload.protocol(),
            nemeses: Vec::new(),
            setup,
            nodes: 3,
            shards: 3,
            concurrency: 15,
            time: Duration::from_secs(10),
            seed,
            token: None,
            folder,
            environment: Vec::new(),
            healthy: HEALTHY,
            commit_s: None,
            schedule: None,
            minima: Minima::default(),
            quiet: true,
        }
    }

    fn time_ms(&self) -> u64 {
        u64::try_from(self.time.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the schedule that was asked for, or draws one.
    fn schedule(&self, nemeses: &[Nemesis], nodes: u32, shards: u32) -> Schedule {
        let draw = || Schedule::draw(nemeses, nodes, shards, self.time_ms(), self.seed);
        self.schedule.clone().unwrap_or_else(draw)
    }

    /// Returns the checker settings. Each requested kind of fault must take effect; several leader
    /// faults must move a leader; membership changes must complete, and one must overlap another
    /// fault if any was requested. Only the first kind of disk corruption is required, because a
    /// node that refuses to start is not hit again.
    fn settings(&self, schedule: &Schedule) -> Settings {
        let mut minima = self.minima.clone();
        minima.faults.extend(self.nemeses.iter().map(|nemesis| (nemesis.name().to_owned(), 1)));
        let mut decays = schedule.steps.iter().filter(|step| step.fault.name.damages());
        let first = decays.next();
        for step in decays.filter(|step| Some(step.fault.name) != first.map(|it| it.fault.name)) {
            minima.faults.remove(step.fault.name.name());
        }
        let asks_for = |nemesis: &Nemesis| self.nemeses.contains(nemesis);
        if asks_for(&Nemesis::Membership) {
            minima.changes = minima.changes.max(1);
            let others = [Nemesis::Kill, Nemesis::Pause, Nemesis::Partition];
            minima.changes_hit = minima.changes_hit.max(u64::from(others.iter().any(asks_for)));
        }
        minima.modes.extend(self.workload.modes(self.protocol));
        let evicts = self.workload.evicts();
        minima.evictions = minima.evictions.max(u64::from(evicts));
        minima.ended = true;
        let moving = schedule.steps.iter().filter(|step| step.fault.name.moves_leaders());
        if 1 < moving.count() {
            minima.leader_changes = minima.leader_changes.max(1);
        }
        let versions = self.protocol == Protocol::Http;
        Settings { minima, versions, evicts, ..Settings::default() }
    }

    fn to_json(&self) -> serde_json::Value {
        let nemeses: Vec<_> = self.nemeses.iter().map(|nemesis| nemesis.name()).collect();
        serde_json::json!({
            "workload": self.workload.name(),
            "protocol": format!("{:?}", self.protocol).to_lowercase(),
            "nemesis": nemeses,
            "nodes": self.nodes,
            "shards": self.shards,
            "concurrency": self.concurrency,
            "time_ms": self.time_ms(),
            "seed": self.seed,
            "env": format!("{:?}", self.setup.kind).to_lowercase(),
            "environment": self.environment.iter().cloned().collect::<BTreeMap<_, _>>(),
            "commit_s": self.commit_s,
            "version": env!("CARGO_PKG_VERSION"),
            "command": format!("steadfast jepsen {}", std::env::args().skip(1).collect::<Vec<_>>().join(" ")),
        })
    }
}

/// How long the final reads may take if not every node serves.
const UNSERVED_READ_MAX: Duration = Duration::from_secs(15);

/// Executes a run. Its history is complete then, and not checked.
pub(crate) async fn run(options: &Options) -> Result<Outcome, RunError> {
    let mut outcome = Outcome { ours: true, ..Outcome::default() };
    let nemeses = usable(options, &mut outcome);
    let schedule = options.schedule(&nemeses, options.nodes, options.shards);
    let mut settings = write_plan(options, &schedule)?;
    let changes_members = schedule.kinds().contains(&Nemesis::Membership);
    let spares = if changes_members { SPARES } else { 0 };
    let mut env = environment(options, &schedule, spares).await?;
    let observer = create_cluster(&mut env, options.nodes, options.shards).await?;
    if options.workload.evicts() {
        set_eviction(&env).await?;
    }
    say(options.quiet, &format!("{} nodes and {} shards are up", options.nodes, options.shards));
    let recorder = recorder(&options.folder)?;
    let machines = machines(&env, options.nodes);
    let shared = Shared::new(
        Arc::clone(&recorder),
        machines.clone(),
        "r".to_owned(),
        options.seed,
        options.workload.keys(options.shards, options.protocol),
    );
    let shared = Arc::new(shared.with_workload(options.workload, options.protocol, None));
    let compare =
        Compare::new(&shared.machines, &recorder, None).map_err(|error| cluster(&error))?;
    let testbed = Testbed::new(env, machines.clone(), observer.clone(), options.shards);
    if schedule.kinds().contains(&Nemesis::OldDirectory) {
        testbed.keep_directories()?;
    }
    let mut driver = Driver::new(testbed, Arc::clone(&recorder));
    let worked = async {
        let clients = options.workload.start(&shared, options.concurrency);
        tokio::time::sleep(options.healthy).await;
        let ends = Instant::now() + options.time;
        driver.follow(&schedule).await?;
        driver.wait_until(ends).await?;
        driver.heal().await?;
        let restless = driver.settle().await?;
        let (left, observer, out) = left(&driver.testbed.env, &machines)?;
        let served = wait_healthy(&observer, out).await.filter(|_| restless.is_none());
        // Nodes being ready does not mean that every shard has served a client yet.
        tokio::time::sleep(options.healthy).await;
        Workload::finish(&shared, clients).await;
        say(options.quiet, "all is healed; every key is read through every node");
        read_all(options, &shared, served.is_some()).await;
        let compared = compare.settle(&observer, &left).await;
        Ok::<_, RunError>((served, compared, restless))
    };
    let (served, compared, restless) = tokio::select! {
        biased;
        worked = worked => worked?,
        never = show(options.quiet, &shared.counts) => match never {},
        never = compare.watch(options.shards) => match never {},
        never = observer.watch_nodes(&machines), if changes_members => match never {},
    };
    // Those that refuse to go on are not compared, nor those without a replica of anything.
    if !compared.is_empty() {
        settings.minima.nodes = compared;
        write_json(&options.folder.join(SETTINGS), &json!(settings))?;
    }
    outcome.served_after_ms = served.map(|after| u64::try_from(after.as_millis()).unwrap_or(0));
    outcome.restless = restless;
    outcome.faults = driver.tally().clone();
    finish(driver.testbed.env, options, &shared, &mut outcome).await?;
    Ok(outcome)
}

async fn set_eviction(env: &Env) -> Result<(), RunError> {
    let endpoints: Vec<_> = env.nodes.iter().map(Node::endpoint).collect();
    let client = Client::new(&endpoints, None).map_err(|error| cluster(&error))?;
    client.set_eviction(EVICTION).await.map_err(|error| cluster(&error))?;
    Ok(())
}

/// Returns the machines that clients use. The first ones become nodes 1, 2 and so on at bootstrap.
fn machines(env: &Env, founded: u32) -> Vec<Machine> {
    let machine = |node: &Node| {
        let id = node.place.id;
        let mut machine = Machine::new((id <= founded).then_some(id), node.endpoint());
        machine.redis = node.place.redis;
        machine
    };
    env.nodes.iter().map(machine).collect()
}

/// Returns the nodes that did not refuse to start, an observer of them, and how many refused.
fn left(env: &Env, machines: &[Machine]) -> Result<(Vec<u32>, Observer, usize), RunError> {
    let left = env.nodes.iter().zip(machines).filter(|(node, _)| node.refused.is_none());
    let left: Vec<_> = left.map(|(_, machine)| machine).collect();
    let endpoints: Vec<_> = left.iter().map(|machine| machine.endpoint.clone()).collect();
    let observer = Observer::new(&endpoints, None).map_err(|error| cluster(&error))?;
    let ids = left.iter().filter_map(|machine| machine.node()).collect();
    Ok((ids, observer, machines.len() - left.len()))
}

/// Writes the schedule and the checker settings before the run starts.
fn write_plan(options: &Options, schedule: &Schedule) -> Result<Settings, RunError> {
    write_json(&options.folder.join(SCHEDULE), &json!(schedule))?;
    let mut settings = options.settings(schedule);
    settings.minima.shards = options.shards;
    settings.minima.nodes = (1..=options.nodes).collect();
    write_json(&options.folder.join(SETTINGS), &json!(settings))?;
    Ok(settings)
}

/// Cleans up after earlier runs and creates the environment.
async fn environment(options: &Options, schedule: &Schedule, spares: u32) -> Result<Env, RunError> {
    if options.setup.kind == Kind::Netns {
        for run in env::heal()? {
            say(options.quiet, &format!("healed what the run {run} had left behind"));
        }
    }
    let mut environment = options.environment.clone();
    if options.workload.evicts() {
        environment.push(("STEADFAST_MEMORY_MAX".to_owned(), CACHE_BYTES_MAX.to_string()));
    }
    let plan = Plan {
        kind: options.setup.kind,
        nodes: options.nodes + spares,
        folder: options.folder.clone(),
        program: options.setup.program.clone(),
        environment,
        commit_s: options.commit_s,
        protocol: options.protocol,
    };
    let mut env = Env::make(&plan).await?;
    if schedule.kinds().into_iter().any(Nemesis::needs_clock) {
        env.add_clocks()?;
    }
    Ok(env)
}

/// Reads every key through every node, with a time limit if some node is not serving.
async fn read_all(options: &Options, shared: &Arc<Shared>, served: bool) {
    let reading = options.workload.read_all(shared);
    if served {
        reading.await;
    } else {
        drop(timeout(UNSERVED_READ_MAX, reading).await);
    }
}

/// Returns the faults that can be done here, and says which cannot.
fn usable(options: &Options, outcome: &mut Outcome) -> Vec<Nemesis> {
    let mut usable = Vec::new();
    for &nemesis in &options.nemeses {
        match options.setup.missing(nemesis) {
            Some(why) => {
                say(options.quiet, &format!("skipped: {}: {why}", nemesis.name()));
                outcome.skipped.insert(nemesis.name(), why);
            }
            None => usable.push(nemesis),
        }
    }
    usable
}

/// Stops the nodes, removes what they lived in, and writes down what came of it.
async fn finish(
    mut env: Env,
    options: &Options,
    shared: &Shared,
    outcome: &mut Outcome,
) -> Result<(), RunError> {
    // Concurrently: each may take seconds to drain its clients.
    for node in &mut env.nodes {
        if !node.reap() {
            node.server.terminate();
        }
    }
    for node in &mut env.nodes {
        let id = node.place.id;
        if let Some(line) = &node.refused {
            outcome.refused.push(format!("n{id} refused to go on, as it must: {line}"));
        } else if !node.server.is_down() && !node.end().await {
            outcome.ended.push(format!("n{id}: did not stop as it should when asked to"));
        }
        let ended =
            node.ended.iter().map(|how| format!("n{id} ended by itself, {how}: see n{id}.log"));
        outcome.ended.extend(ended);
        let log = node.server.whole_log();
        let panics = log.lines().filter(|line| line.contains("panicked"));
        outcome.panics.extend(panics.map(|line| format!("n{id}: {line}")));
    }
    env.remove(false)?;
    conclude(options, shared, outcome)
}

fn conclude(options: &Options, shared: &Shared, outcome: &mut Outcome) -> Result<(), RunError> {
    let counts = &shared.counts;
    outcome.ok = counts.ok.load(Ordering::Relaxed);
    outcome.fail = counts.fail.load(Ordering::Relaxed);
    outcome.info = counts.info.load(Ordering::Relaxed);
    let path = options.folder.join(HISTORY);
    shared.recorder.end();
    shared.recorder.finish().map_err(|why| RunError::File { path, why })?;
    let run = json!({ "options": options.to_json(), "outcome": outcome });
    write_json(&options.folder.join(RUN), &run)
}

fn recorder(folder: &Path) -> Result<Arc<Recorder>, RunError> {
    let path: PathBuf = folder.join(HISTORY);
    Recorder::create(&path).map(Arc::new).map_err(|why| RunError::File { path, why })
}

fn write_json(path: &Path, value: &serde_json::Value) -> Result<(), RunError> {
    let text = serde_json::to_string_pretty(value).expect("it becomes JSON") + "\n";
    fs::write(path, text).map_err(|why| RunError::File { path: path.to_owned(), why })
}

/// How long the nodes may take to come up, and to serve again.
const SERVE_MAX: Duration = Duration::from_secs(30);

/// Starts all nodes and makes a cluster of the first so many. The others wait.
async fn create_cluster(env: &mut Env, count: u32, shards: u32) -> Result<Observer, RunError> {
    for node in &mut env.nodes {
        let id = node.place.id;
        node.start()
            .map_err(|error| RunError::Cluster(format!("n{id} does not start: {error}")))?;
    }
    let endpoints: Vec<_> = env.nodes.iter().map(Node::endpoint).collect();
    let client = Client::new(&endpoints, None).map_err(|error| cluster(&error))?;
    let nodes = env.nodes.iter().take(count as usize);
    let nodes = nodes.map(|node| node.place.advertise_peer.to_string()).collect();
    let request = InitRequest { nodes, shards, replicas: REPLICAS_DEFAULT };
    let servers: Vec<_> = env.nodes.iter().map(|node| &node.server).collect();
    match wait_until_ready(&servers, SERVE_MAX, async || client.init(&request).await).await {
        Ok(_) => {}
        Err(NotReady::TimedOut(error)) => return Err(cluster(&error)),
        Err(NotReady::Exited) => {
            let mut nodes = env.nodes.iter_mut();
            let node = nodes.find_map(|node| node.reap().then_some(node)).expect("one has exited");
            let (id, how, log) =
                (node.place.id, node.ended.join(", "), node.server.log().display());
            return Err(RunError::Cluster(format!("n{id} ended ({how}): see {log}")));
        }
    }
    let observer = Observer::new(&endpoints, None).map_err(|error| cluster(&error))?;
    match wait_healthy(&observer, 0).await {
        Some(_) => Ok(observer),
        None => Err(RunError::Cluster(format!("not every node served within {SERVE_MAX:?}"))),
    }
}

/// Waits until all nodes serve but `out`, which must not go on. Returns how long that took, or `None` if it did not come in time.
async fn wait_healthy(observer: &Observer, out: usize) -> Option<Duration> {
    let began = Instant::now();
    let is_healthy = async || observer.is_healthy(out).await.then(|| began.elapsed()).ok_or(());
    wait_until_ready(&[], SERVE_MAX, is_healthy).await.ok()
}

fn cluster(error: &dyn std::error::Error) -> RunError {
    RunError::Cluster(format!("the cluster cannot be used: {error}"))
}

/// Runs against an existing cluster. The only fault is leadership transfer.
pub(crate) async fn run_existing(
    options: &Options,
    endpoints: &[String],
) -> Result<Outcome, RunError> {
    let token = options.token.as_ref();
    let client = workload::client(endpoints, None, token).map_err(|error| cluster(&error))?;
    let (mut targets, mut shards, mut known) = (Vec::new(), 0, Vec::new());
    for endpoint in client.endpoints() {
        let view = client.view(endpoint).await.map_err(|error| cluster(&error))?;
        let id = view.node.ok_or_else(|| {
            RunError::Cluster(format!("the node at {endpoint} belongs to no cluster yet"))
        })?;
        shards = shards.max(u32::try_from(view.shards.len()).unwrap_or(u32::MAX));
        targets.push(Machine::new(Some(id), endpoint.clone()));
        known.extend(view.nodes);
    }
    let nodes = u32::try_from(targets.len()).unwrap_or(u32::MAX);
    let all = with_others(&client, &targets, &known).await;
    let recorder = recorder(&options.folder)?;
    let reached: Vec<_> = all.iter().map(|node| node.endpoint.clone()).collect();
    let observer = Observer::new(&reached, token).map_err(|error| cluster(&error))?;
    let compare = Compare::new(&all, &recorder, token).map_err(|error| cluster(&error))?;
    let ids: Vec<_> = all.iter().filter_map(Machine::node).collect();
    // A private key prefix, unique by seed and pid.
    let prefix = format!("jepsen/{:x}-{:x}/", options.seed, std::process::id());
    say(options.quiet, &format!("keys begin with {prefix}, and are deleted in the end"));
    let keys = options.workload.keys(shards, Protocol::Http);
    let shared = Shared::new(Arc::clone(&recorder), targets, prefix, options.seed, keys);
    let shared = shared.with_workload(options.workload, Protocol::Http, options.token.clone());
    let shared = Arc::new(shared);
    let schedule = options.schedule(&options.nemeses, nodes, shards);
    write_json(&options.folder.join(SCHEDULE), &json!(schedule))?;
    let mut settings = options.settings(&schedule);
    write_json(&options.folder.join(SETTINGS), &json!(settings))?;
    let mut outcome = Outcome::default();
    let worked = async {
        let clients = options.workload.start(&shared, options.concurrency);
        let ends = Instant::now() + options.time;
        let (tried, bit) = follow(&schedule, &observer, &client, &recorder).await;
        if 0 < tried {
            outcome.faults.insert(Nemesis::Transfer.name(), Tally { tried, bit });
        }
        tokio::time::sleep_until(ends).await;
        Workload::finish(&shared, clients).await;
        options.workload.read_all(&shared).await;
        compare.settle(&observer, &ids).await
    };
    settings.minima.nodes = tokio::select! {
        biased;
        asked = worked => asked,
        never = show(options.quiet, &shared.counts) => match never {},
    };
    write_json(&options.folder.join(SETTINGS), &json!(settings))?;
    conclude(options, &shared, &mut outcome)?;
    options.workload.clean(&shared, &client).await;
    Ok(outcome)
}

/// Returns the nodes that were named, and those that they know and that can be reached from here:
/// their replicas are compared, too.
async fn with_others(client: &Client, named: &[Machine], known: &[NodeView]) -> Vec<Machine> {
    let mut all = named.to_vec();
    for node in known {
        let Some(endpoint) = node.http.clone() else { continue };
        if all.iter().all(|target| target.node() != Some(node.id))
            && client.view(&endpoint).await.is_ok_and(|view| view.node == Some(node.id))
        {
            all.push(Machine::new(Some(node.id), endpoint));
        }
    }
    all
}

/// Interval between lines on a terminal, and elsewhere.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_ELSEWHERE: Duration = Duration::from_secs(10);

fn say(quiet: bool, text: &str) {
    if quiet {
        return;
    }
    let clear = if std::io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    drop(writeln!(std::io::stderr(), "{clear}{text}"));
}

/// Shows the counts until dropped.
async fn show(quiet: bool, counts: &Counts) -> std::convert::Infallible {
    if quiet {
        return std::future::pending().await;
    }
    let terminal = std::io::stderr().is_terminal();
    let interval = if terminal { INTERVAL } else { INTERVAL_ELSEWHERE };
    let began = Instant::now();
    loop {
        tokio::time::sleep(interval).await;
        let count = |count: &std::sync::atomic::AtomicU64| count.load(Ordering::Relaxed);
        let (ok, fail, info) = (count(&counts.ok), count(&counts.fail), count(&counts.info));
        let line = format!(
            "  {:>4} s  {ok} ok, {fail} failed, {info} of unknown outcome",
            began.elapsed().as_secs()
        );
        let (before, after) = if terminal { ("\r\x1b[K", "") } else { ("", "\n") };
        let mut stderr = std::io::stderr();
        drop(write!(stderr, "{before}{line}{after}").and_then(|()| stderr.flush()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::Probe;

    fn demanded(nemeses: &[Nemesis], seconds: u64) -> Minima {
        let (probe, program) = (Probe::default(), "/nowhere".into());
        let setup = Setup { kind: Kind::Local, probe, program };
        let options = Options::new(setup, Workload::Set, 1, "/nowhere".into());
        let options = Options { nemeses: nemeses.to_vec(), shards: 1, ..options };
        let usable: Vec<_> = nemeses.iter().copied().filter(|it| !it.needs_disk()).collect();
        let schedule = Schedule::draw(&usable, 3, 1, seconds * 1000, 1);
        options.settings(&schedule).minima
    }

    fn faults(names: &[&str]) -> BTreeMap<String, u64> {
        names.iter().map(|name| ((*name).to_owned(), 1)).collect()
    }

    #[test]
    fn coverage_demands_requested_faults_even_when_skipped() {
        use Nemesis::{BitFlip, Kill, Membership, Partition, PowerCut, Truncate};
        assert_eq!(demanded(&[], 10).faults, faults(&[]));
        assert_eq!(demanded(&[Kill, PowerCut], 60).faults, faults(&["kill", "power-cut"]));
        assert_eq!(demanded(&[Kill, Partition], 1).faults, faults(&["kill", "partition"]));
        assert_eq!(demanded(&[Kill, Partition], 60).leader_changes, 1);
        assert_eq!(demanded(&[Kill], 2).leader_changes, 0);
        let changes = |nemeses: &[Nemesis]| {
            let minima = demanded(nemeses, 60);
            (minima.changes, minima.changes_hit)
        };
        assert_eq!(changes(&[Kill]), (0, 0));
        assert_eq!(changes(&[Membership]), (1, 0));
        assert_eq!(changes(&[Membership, Kill]), (1, 1));
        // The second of these may find a node that is not there any more.
        assert_eq!(demanded(&[BitFlip, Truncate], 60).faults.len(), 1);
        assert_eq!(demanded(&[BitFlip, Truncate], 1).faults.len(), 2);
    }
}
