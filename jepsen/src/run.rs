//! One run, from setup to a folder ready for checking.
//!
//! ```text
//!   clean up earlier runs -> environment up -> bootstrap the cluster -> start clients
//!     -> 5 s without faults -> faults -> heal, until all nodes serve -> restore backups, if any
//!     -> final reads -> stop nodes -> environment down
//! ```
//!
//! The command `check` writes the results into the same folder.

use std::collections::BTreeMap;
use std::fs;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use serde_json::json;
use steadfast_cli::launch::{ServerStartupWaitError, wait_until_ready};
use steadfast_client::Client;
use steadfast_client::api::cluster::{InitRequest, NodeView, REPLICAS_DEFAULT, ShardCount};
use steadfast_client::token::Token;
use tokio::time::{Instant, timeout};

use crate::checker::CheckerSettings;
use crate::checker::coverage::JepsenCoverageMinimums;
use crate::env::node::TestNodeProcess;
use crate::env::{self, JepsenEnvironmentKind, JepsenEnvironmentSpec, TestEnvironment, TestEnvironmentError};
use crate::history::HistoryRecorder;
use crate::nemesis::driver::{FaultTally, NemesisDriver};
use crate::nemesis::half_alive::LOG_MEMORY_BYTES;
use crate::nemesis::inject::run_leader_transfer_schedule;
use crate::nemesis::testbed::NemesisTestbed;
use crate::nemesis::{FaultKind, FaultSchedule, SPARE_MACHINES};
use crate::observer::{JepsenClusterObserver, ReplicaHashPoller};
use crate::probe::HarnessSetup;
use crate::workload::{
    self, CACHE_BYTES_MAX, JepsenNodeEndpoints, OkFailInfoCounters, WorkloadContext, WorkloadKind, WorkloadProtocol,
};

/// What a run's folder holds. The nodes' logs, `n1.log` and so on, are beside it.
pub(crate) mod folder {
    pub(crate) const HISTORY_FILE: &str = "history.jsonl";
    pub(crate) const SCHEDULE_FILE: &str = "schedule.json";
    /// The run's options and outcome: which faults took effect, which were skipped, how long healing took.
    pub(crate) const RUN_FILE: &str = "run.json";
    /// How to check the history, if not by the defaults: [`crate::checker::CheckerSettings`].
    pub(crate) const SETTINGS_FILE: &str = "judge.json";
    pub(crate) const RESULTS_FILE: &str = "results.json";
    pub(crate) const REPORT_FILE: &str = "report.html";
    pub(crate) const EDN_FILE: &str = "history.edn";
    /// A backup, in a folder `backup-1` and so on, beside the log of the node that it was restored into.
    pub(crate) const BACKUP_FILE: &str = "cluster.backup";
}

use folder::{BACKUP_FILE, HISTORY_FILE, RUN_FILE, SCHEDULE_FILE, SETTINGS_FILE};

/// Why a run did not come to its end. Nothing was checked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TestRunError {
    #[error(transparent)]
    Env(#[from] TestEnvironmentError),
    #[error("{}: {why}", path.display())]
    File { path: PathBuf, why: std::io::Error },
    /// The cluster did not come up, or cannot be used.
    #[error("{0}")]
    Cluster(String),
    #[error("{0}: everything that was broken is healed, and nothing of the run is left but its folder")]
    Interrupted(&'static str),
}

/// The default fault-free time before the first fault.
const FAULT_FREE_START: Duration = Duration::from_secs(5);

/// The eviction policy of the `cache` workload: random, so that keys in use are evicted too.
const CACHE_EVICTION_POLICY: &str = "allkeys-random";

#[derive(Clone, Debug)]
pub(crate) struct TestRunOptions {
    pub(crate) workload: WorkloadKind,
    pub(crate) protocol: WorkloadProtocol,
    pub(crate) nemeses: Vec<FaultKind>,
    pub(crate) setup: HarnessSetup,
    pub(crate) nodes: u32,
    pub(crate) shards: u32,
    pub(crate) concurrency: usize,
    /// How long the main phase is.
    pub(crate) time: Duration,
    pub(crate) seed: u64,
    /// The token of an existing cluster. Nodes that the run starts need none.
    pub(crate) token: Option<Token>,
    /// The run's folder, absolute, which exists and is empty.
    pub(crate) folder: PathBuf,
    /// Variables of the nodes' environment: settings, or a mutant's name.
    pub(crate) environment: Vec<(String, String)>,
    /// The fault-free time before the first fault.
    pub(crate) fault_free_start: Duration,
    /// Seconds between two commits of a disk's journal; `None`: as the system does.
    pub(crate) journal_commit_s: Option<u32>,
    /// The faults to follow, instead of drawing some.
    pub(crate) given_or_generated_schedule: Option<FaultSchedule>,
    /// The minimum coverage, in addition to what the options imply.
    pub(crate) minimums: JepsenCoverageMinimums,
    /// Whether one leader fails at a time, while clients stay with their nodes and wait out elections.
    pub(crate) failover: bool,
    pub(crate) quiet: bool,
}

/// The result of a run, checked or not.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TestRunOutcome {
    pub(crate) ok: u64,
    pub(crate) fail: u64,
    pub(crate) info: u64,
    /// How often each kind of fault was attempted and took effect.
    #[serde(skip_deserializing)]
    pub(crate) faults: BTreeMap<&'static str, FaultTally>,
    /// Kinds of faults that this machine could not inject, and why.
    #[serde(skip_deserializing)]
    pub(crate) skipped: BTreeMap<&'static str, String>,
    /// Whether the run started the nodes itself, and so could break them.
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
    /// What has failed by the judgement of another driver, such as `tests/production`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) failures: Vec<String>,
}

impl TestRunOutcome {
    /// Returns whether every node served again in the end, as far as nodes were broken.
    pub(crate) fn all_nodes_recovered(&self) -> bool {
        !self.ours || self.served_after_ms.is_some()
    }
}

impl TestRunOptions {
    /// Three nodes, ten seconds, no faults.
    pub(crate) fn new(setup: HarnessSetup, workload: WorkloadKind, seed: u64, folder: PathBuf) -> Self {
        Self {
            workload,
            protocol: workload.default_protocol(),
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
            fault_free_start: FAULT_FREE_START,
            journal_commit_s: None,
            given_or_generated_schedule: None,
            minimums: JepsenCoverageMinimums::default(),
            failover: false,
            quiet: true,
        }
    }

    fn time_ms(&self) -> u64 {
        u64::try_from(self.time.as_millis()).unwrap_or(u64::MAX)
    }

    fn protocols(&self) -> Vec<WorkloadProtocol> {
        if self.workload == WorkloadKind::Mixed {
            WorkloadProtocol::value_variants().to_vec()
        } else {
            vec![self.protocol]
        }
    }

    /// Returns the schedule that was asked for, or draws one.
    fn given_or_generated_schedule(&self, nemeses: &[FaultKind], nodes: u32, shards: u32) -> FaultSchedule {
        let draw = || {
            let schedule = FaultSchedule::generate(nemeses, nodes, shards, self.time_ms(), self.seed);
            if self.failover { schedule.aimed_at_single_leaders(shards) } else { schedule }
        };
        self.given_or_generated_schedule.clone().unwrap_or_else(draw)
    }

    /// Returns the checker settings. Each requested kind of fault must take effect; several leader
    /// faults must move a leader; membership changes must complete, and one must overlap another
    /// fault if any was requested. Only the first kind of disk corruption is required, because a
    /// node that refuses to start is not hit again.
    fn checker_settings(&self, schedule: &FaultSchedule) -> CheckerSettings {
        let mut minima = self.minimums.clone();
        minima.faults.extend(self.nemeses.iter().map(|nemesis| (nemesis.name().to_owned(), 1)));
        let mut decays = schedule.steps.iter().filter(|step| step.fault.name.is_bit_flip_or_truncate());
        let first = decays.next();
        for step in decays.filter(|step| Some(step.fault.name) != first.map(|it| it.fault.name)) {
            minima.faults.remove(step.fault.name.name());
        }
        let asks_for = |nemesis: &FaultKind| self.nemeses.contains(nemesis);
        if asks_for(&FaultKind::Membership) {
            minima.changes = minima.changes.max(1);
            let others = [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition];
            minima.changes_hit = minima.changes_hit.max(u64::from(others.iter().any(asks_for)));
        }
        minima.modes.extend(self.workload.read_modes(self.protocol));
        minima.parts = self.workload.part_names();
        let evicts = self.workload.allows_eviction();
        minima.evictions = minima.evictions.max(u64::from(evicts));
        minima.ended = true;
        let moving = schedule.steps.iter().filter(|step| step.fault.name.moves_leaders());
        if 1 < moving.count() {
            minima.leader_changes = minima.leader_changes.max(1);
        }
        let versions = self.protocol == WorkloadProtocol::Http && self.workload.reads_keys();
        CheckerSettings { minima, versions, evicts, failover: self.failover, ..CheckerSettings::default() }
    }

    fn to_json(&self) -> serde_json::Value {
        let nemeses: Vec<_> = self.nemeses.iter().map(|nemesis| nemesis.name()).collect();
        let protocols: Vec<_> = self.protocols().into_iter().map(WorkloadProtocol::name).collect();
        serde_json::json!({
            "workload": self.workload.name(),
            "protocol": protocols.join(","),
            "nemesis": nemeses,
            "nodes": self.nodes,
            "shards": self.shards,
            "concurrency": self.concurrency,
            "failover": self.failover,
            "time_ms": self.time_ms(),
            "seed": self.seed,
            "env": format!("{:?}", self.setup.environment).to_lowercase(),
            "environment": self.environment.iter().cloned().collect::<BTreeMap<_, _>>(),
            "commit_s": self.journal_commit_s,
            "version": env!("CARGO_PKG_VERSION"),
            "command": format!("steadfast jepsen {}", std::env::args().skip(1).collect::<Vec<_>>().join(" ")),
        })
    }
}

/// How long the final reads may take if not every node serves.
const DEGRADED_FINAL_READ_TIMEOUT: Duration = Duration::from_secs(15);

/// Executes a run. Its history is complete then, and not checked.
pub(crate) async fn execute_run(options: &TestRunOptions) -> Result<TestRunOutcome, TestRunError> {
    let mut outcome = TestRunOutcome { ours: true, ..TestRunOutcome::default() };
    let nemeses = supported_faults(options, &mut outcome);
    let schedule = options.given_or_generated_schedule(&nemeses, options.nodes, options.shards);
    let mut settings = write_schedule_and_settings(options, &schedule)?;
    let changes_members = schedule.fault_kinds().contains(&FaultKind::Membership);
    let spares = if changes_members { SPARE_MACHINES } else { 0 };
    let mut env = create_environment(options, &schedule, spares).await?;
    let observer = start_and_init_cluster(&mut env, options.nodes, options.shards).await?;
    if options.workload.allows_eviction() {
        enable_eviction(&env).await?;
    }
    print_progress(options.quiet, &format!("{} nodes and {} shards are up", options.nodes, options.shards));
    let recorder = create_recorder(&options.folder)?;
    let machines = client_machines(&env, options.nodes);
    let shared = Arc::new(workload_context(options, &recorder, &machines));
    let compare = ReplicaHashPoller::new(&shared.machines, &recorder, None).map_err(|error| cluster_error(&error))?;
    let mut testbed = NemesisTestbed::new(env, machines.clone(), observer.clone());
    if schedule.fault_kinds().contains(&FaultKind::OldDirectory) {
        testbed.back_up_directories().await?;
    }
    let mut driver = NemesisDriver::new(testbed, Arc::clone(&recorder), &schedule);
    let worked = async {
        let clients = options.workload.spawn_clients(&shared, options.concurrency);
        tokio::time::sleep(options.fault_free_start).await;
        let ends = Instant::now() + options.time;
        driver.run_schedule(&schedule).await?;
        driver.tick_active_faults_until(ends).await?;
        driver.heal_all().await?;
        let restless = driver.wait_for_membership_settled().await?;
        let (left, observer, out) = observer_for_surviving_nodes(&driver.testbed.env, &machines)?;
        let served = wait_healthy(&observer, out, recovery_timeout(&schedule)).await.filter(|_| restless.is_none());
        // Nodes being ready does not mean that every shard has served a client yet.
        tokio::time::sleep(options.fault_free_start).await;
        WorkloadKind::stop_clients(&shared, clients).await;
        restore_backups(options, &shared).await?;
        print_progress(options.quiet, "all is healed; every key is read through every node");
        run_final_reads(options, &shared, served.is_some()).await;
        let compared = compare.record_hashes_until_caught_up(&observer, &left).await;
        Ok::<_, TestRunError>((served, compared, restless))
    };
    let (served, compared, restless) = tokio::select! {
        biased;
        worked = worked => worked?,
        never = show_live_counts(options.quiet, &shared.counts) => match never {},
        never = compare.poll_continuously(&observer) => match never {},
        never = observer.poll_node_ids(&machines), if changes_members => match never {},
    };
    // Those that refuse to go on are not compared, nor those without a replica of anything.
    if !compared.is_empty() {
        settings.minima.nodes = compared;
        write_json(&options.folder.join(SETTINGS_FILE), &json!(settings))?;
    }
    outcome.served_after_ms = served.map(|after| u64::try_from(after.as_millis()).unwrap_or(0));
    outcome.restless = restless;
    outcome.faults = driver.fault_counts().clone();
    tear_down_and_save(driver.testbed.env, options, &shared, &mut outcome).await?;
    Ok(outcome)
}

fn workload_context(
    options: &TestRunOptions,
    recorder: &Arc<HistoryRecorder>,
    machines: &[JepsenNodeEndpoints],
) -> WorkloadContext {
    let keys = options.workload.key_pool(options.shards, options.protocol);
    let shared = WorkloadContext::new(Arc::clone(recorder), machines.to_vec(), "r".to_owned(), options.seed, keys);
    #[cfg(feature = "mutants")]
    let shared = shared.with_mutant(
        options.environment.iter().find(|it| it.0 == crate::mutants::MUTANT_ENV_VAR).map(|it| it.1.clone()),
    );
    let shared = shared.with_workload(options.workload, options.protocol, None).with_patience(options.failover);
    if options.workload == WorkloadKind::Mixed { shared.with_mixed_parts(options.time) } else { shared }
}

/// Restores each backup into a new node, and reads it there. The final reads come later, so they must find all that a
/// backup holds.
async fn restore_backups(options: &TestRunOptions, shared: &WorkloadContext) -> Result<(), TestRunError> {
    for backup in shared.take_backups() {
        let folder = options.folder.join(format!("backup-{}", backup.number));
        let file = folder.join(BACKUP_FILE);
        let saved = fs::create_dir(&folder).and_then(|()| fs::write(&file, &backup.bytes));
        saved.map_err(|why| TestRunError::File { path: file.clone(), why })?;
        let plan = JepsenEnvironmentSpec {
            kind: JepsenEnvironmentKind::Local,
            nodes: 1,
            folder,
            program: options.setup.program.clone(),
            environment: Vec::new(),
            journal_commit_s: None,
            protocols: vec![WorkloadProtocol::Redis],
        };
        let mut env = TestEnvironment::create(&plan).await?;
        start_and_init_cluster(&mut env, 1, 1).await?;
        backup.restore_and_read(shared, &plan.program, &file, &client_machines(&env, 1)[0]).await;
        env.tear_down(false)?;
    }
    Ok(())
}

async fn enable_eviction(env: &TestEnvironment) -> Result<(), TestRunError> {
    let endpoints: Vec<_> = env.nodes.iter().map(TestNodeProcess::http_endpoint).collect();
    let client = Client::new(&endpoints, None).map_err(|error| cluster_error(&error))?;
    client.set_eviction(CACHE_EVICTION_POLICY).await.map_err(|error| cluster_error(&error))?;
    Ok(())
}

/// Returns the machines that clients use. The first ones become nodes 1, 2 and so on at bootstrap.
fn client_machines(env: &TestEnvironment, founded: u32) -> Vec<JepsenNodeEndpoints> {
    let machine = |node: &TestNodeProcess| {
        let id = node.config.id;
        let mut machine = JepsenNodeEndpoints::new((id <= founded).then_some(id), node.http_endpoint());
        machine.redis = node.config.redis;
        machine.memcached = node.config.memcached;
        machine
    };
    env.nodes.iter().map(machine).collect()
}

/// Returns the nodes that did not refuse to start, an observer of them, and how many refused.
fn observer_for_surviving_nodes(
    env: &TestEnvironment,
    machines: &[JepsenNodeEndpoints],
) -> Result<(Vec<u32>, JepsenClusterObserver, usize), TestRunError> {
    let left = env.nodes.iter().zip(machines).filter(|(node, _)| node.start_refusal.is_none());
    let left: Vec<_> = left.map(|(_, machine)| machine).collect();
    let endpoints: Vec<_> = left.iter().map(|machine| machine.endpoint.clone()).collect();
    let observer = JepsenClusterObserver::new(&endpoints, None).map_err(|error| cluster_error(&error))?;
    let ids = left.iter().filter_map(|machine| machine.node_id()).collect();
    Ok((ids, observer, machines.len() - left.len()))
}

fn write_schedule_and_settings(
    options: &TestRunOptions,
    schedule: &FaultSchedule,
) -> Result<CheckerSettings, TestRunError> {
    write_json(&options.folder.join(SCHEDULE_FILE), &json!(schedule))?;
    let mut settings = options.checker_settings(schedule);
    settings.minima.shards = options.shards;
    settings.minima.nodes = (1..=options.nodes).collect();
    write_json(&options.folder.join(SETTINGS_FILE), &json!(settings))?;
    Ok(settings)
}

/// Cleans up after earlier runs and creates the environment.
async fn create_environment(
    options: &TestRunOptions,
    schedule: &FaultSchedule,
    spares: u32,
) -> Result<TestEnvironment, TestRunError> {
    if options.setup.environment == JepsenEnvironmentKind::Netns {
        for run in env::clean_up_earlier_runs()? {
            print_progress(options.quiet, &format!("healed what the run {run} had left behind"));
        }
    }
    let mut environment = options.environment.clone();
    if options.workload.allows_eviction() {
        environment.push(("STEADFAST_MEMORY_MAX".to_owned(), CACHE_BYTES_MAX.to_string()));
    }
    if schedule.fault_kinds().contains(&FaultKind::DiskStall) {
        environment.push(("STEADFAST_LOG_MEMORY_BYTES_MAX".to_owned(), LOG_MEMORY_BYTES.to_string()));
    }
    let plan = JepsenEnvironmentSpec {
        kind: options.setup.environment,
        nodes: options.nodes + spares,
        folder: options.folder.clone(),
        program: options.setup.program.clone(),
        environment,
        journal_commit_s: options.journal_commit_s,
        protocols: options.protocols(),
    };
    let mut env = TestEnvironment::create(&plan).await?;
    if schedule.fault_kinds().into_iter().any(FaultKind::needs_fake_clock) {
        env.enable_fake_clocks()?;
    }
    Ok(env)
}

/// Reads every key through every node, with a time limit if some node is not serving.
async fn run_final_reads(options: &TestRunOptions, shared: &Arc<WorkloadContext>, served: bool) {
    let reading = options.workload.run_final_reads(shared);
    if served {
        reading.await;
    } else {
        drop(timeout(DEGRADED_FINAL_READ_TIMEOUT, reading).await);
    }
}

/// Returns the supported faults, and records the others.
fn supported_faults(options: &TestRunOptions, outcome: &mut TestRunOutcome) -> Vec<FaultKind> {
    let mut usable = Vec::new();
    for &nemesis in &options.nemeses {
        match options.setup.why_unsupported(nemesis) {
            Some(why) => {
                print_progress(options.quiet, &format!("skipped: {}: {why}", nemesis.name()));
                outcome.skipped.insert(nemesis.name(), why);
            }
            None => usable.push(nemesis),
        }
    }
    usable
}

async fn tear_down_and_save(
    mut env: TestEnvironment,
    options: &TestRunOptions,
    shared: &WorkloadContext,
    outcome: &mut TestRunOutcome,
) -> Result<(), TestRunError> {
    // Concurrently: each may take seconds to drain its clients.
    for node in &mut env.nodes {
        if !node.reap_if_exited() {
            node.server.terminate();
        }
    }
    for node in &mut env.nodes {
        let id = node.config.id;
        if let Some(line) = &node.start_refusal {
            outcome.refused.push(format!("n{id} refused to go on, as it must: {line}"));
        } else if !node.server.is_down() && !node.wait_for_clean_exit_or_kill().await {
            outcome.ended.push(format!("n{id}: did not stop as it should when asked to"));
        }
        let ended = node.unexpected_exits.iter().map(|how| format!("n{id} ended by itself, {how}: see n{id}.log"));
        outcome.ended.extend(ended);
        let log = node.server.whole_log();
        let panics = log.lines().filter(|line| line.contains("panicked"));
        outcome.panics.extend(panics.map(|line| format!("n{id}: {line}")));
    }
    env.tear_down(false)?;
    finish_history_and_save(options, shared, outcome)
}

fn finish_history_and_save(
    options: &TestRunOptions,
    shared: &WorkloadContext,
    outcome: &mut TestRunOutcome,
) -> Result<(), TestRunError> {
    let counts = &shared.counts;
    outcome.ok = counts.ok.load(Ordering::Relaxed);
    outcome.fail = counts.fail.load(Ordering::Relaxed);
    outcome.info = counts.info.load(Ordering::Relaxed);
    let path = options.folder.join(HISTORY_FILE);
    shared.recorder.write_end_marker();
    shared.recorder.finish().map_err(|why| TestRunError::File { path, why })?;
    let run = json!({ "options": options.to_json(), "outcome": outcome });
    write_json(&options.folder.join(RUN_FILE), &run)
}

fn create_recorder(folder: &Path) -> Result<Arc<HistoryRecorder>, TestRunError> {
    let path: PathBuf = folder.join(HISTORY_FILE);
    HistoryRecorder::create(&path).map(Arc::new).map_err(|why| TestRunError::File { path, why })
}

fn write_json(path: &Path, value: &serde_json::Value) -> Result<(), TestRunError> {
    let text = serde_json::to_string_pretty(value).expect("it becomes JSON") + "\n";
    fs::write(path, text).map_err(|why| TestRunError::File { path: path.to_owned(), why })
}

/// How long the nodes may take to come up, and to serve again.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A node that was half alive several times stays away on purpose, for up to half a minute.
fn recovery_timeout(schedule: &FaultSchedule) -> Duration {
    let was_half_alive = schedule.fault_kinds().into_iter().any(FaultKind::leaves_half_alive);
    if was_half_alive { 2 * STARTUP_TIMEOUT } else { STARTUP_TIMEOUT }
}

/// Starts all nodes and makes a cluster of the first `count`. The others wait as spares.
async fn start_and_init_cluster(
    env: &mut TestEnvironment,
    count: u32,
    shards: u32,
) -> Result<JepsenClusterObserver, TestRunError> {
    for node in &mut env.nodes {
        let id = node.config.id;
        node.start().map_err(|error| TestRunError::Cluster(format!("n{id} does not start: {error}")))?;
    }
    let endpoints: Vec<_> = env.nodes.iter().map(TestNodeProcess::http_endpoint).collect();
    let client = Client::new(&endpoints, None).map_err(|error| cluster_error(&error))?;
    let nodes = env.nodes.iter().take(count as usize);
    let nodes = nodes.map(|node| node.config.advertise_peer.to_string()).collect();
    let request = InitRequest { nodes, shards: ShardCount::Fixed(shards), replicas: REPLICAS_DEFAULT };
    let servers: Vec<_> = env.nodes.iter().map(|node| &node.server).collect();
    match wait_until_ready(&servers, STARTUP_TIMEOUT, async || client.init(&request).await).await {
        Ok(_) => {}
        Err(ServerStartupWaitError::TimedOut(error)) => return Err(cluster_error(&error)),
        Err(ServerStartupWaitError::Exited) => {
            let mut nodes = env.nodes.iter_mut();
            let node = nodes.find_map(|node| node.reap_if_exited().then_some(node)).expect("one has exited");
            let (id, how, log) = (node.config.id, node.unexpected_exits.join(", "), node.server.log().display());
            return Err(TestRunError::Cluster(format!("n{id} ended ({how}): see {log}")));
        }
    }
    let observer = JepsenClusterObserver::new(&endpoints, None).map_err(|error| cluster_error(&error))?;
    match wait_healthy(&observer, 0, STARTUP_TIMEOUT).await {
        Some(_) => Ok(observer),
        None => Err(TestRunError::Cluster(format!("not every node served within {STARTUP_TIMEOUT:?}"))),
    }
}

/// Waits until all but `out` nodes serve. Returns how long that took, or `None` on timeout.
async fn wait_healthy(observer: &JepsenClusterObserver, out: usize, patience: Duration) -> Option<Duration> {
    let began = Instant::now();
    let is_healthy = async || observer.is_healthy_with_nodes_down(out).await.then(|| began.elapsed()).ok_or(());
    wait_until_ready(&[], patience, is_healthy).await.ok()
}

fn cluster_error(error: &dyn std::error::Error) -> TestRunError {
    TestRunError::Cluster(format!("the cluster cannot be used: {error}"))
}

/// Executes a run on a cluster that the harness did not start. The only fault is leadership transfer.
pub(crate) async fn run_on_existing_cluster(
    options: &TestRunOptions,
    endpoints: &[String],
) -> Result<TestRunOutcome, TestRunError> {
    let token = options.token.as_ref();
    let client = workload::build_client(endpoints, None, token).map_err(|error| cluster_error(&error))?;
    let (mut targets, mut shards, mut known) = (Vec::new(), 0, Vec::new());
    for endpoint in client.endpoints() {
        let view = client.view(endpoint).await.map_err(|error| cluster_error(&error))?;
        let id = view
            .node
            .ok_or_else(|| TestRunError::Cluster(format!("the node at {endpoint} belongs to no cluster yet")))?;
        shards = shards.max(u32::try_from(view.shards.len()).unwrap_or(u32::MAX));
        targets.push(JepsenNodeEndpoints::new(Some(id), endpoint.clone()));
        known.extend(view.nodes);
    }
    let nodes = u32::try_from(targets.len()).unwrap_or(u32::MAX);
    let all = discover_machines(&client, &targets, &known).await;
    let recorder = create_recorder(&options.folder)?;
    let reached: Vec<_> = all.iter().map(|node| node.endpoint.clone()).collect();
    let observer = JepsenClusterObserver::new(&reached, token).map_err(|error| cluster_error(&error))?;
    let compare = ReplicaHashPoller::new(&all, &recorder, token).map_err(|error| cluster_error(&error))?;
    let ids: Vec<_> = all.iter().filter_map(JepsenNodeEndpoints::node_id).collect();
    // A private key prefix, unique by seed and pid.
    let prefix = format!("jepsen/{:x}-{:x}/", options.seed, std::process::id());
    print_progress(options.quiet, &format!("keys begin with {prefix}, and are deleted in the end"));
    let keys = options.workload.key_pool(shards, WorkloadProtocol::Http);
    let shared = WorkloadContext::new(Arc::clone(&recorder), targets, prefix, options.seed, keys);
    let shared = shared.with_workload(options.workload, WorkloadProtocol::Http, options.token.clone());
    let shared = Arc::new(shared);
    let schedule = options.given_or_generated_schedule(&options.nemeses, nodes, shards);
    write_json(&options.folder.join(SCHEDULE_FILE), &json!(schedule))?;
    let mut settings = options.checker_settings(&schedule);
    write_json(&options.folder.join(SETTINGS_FILE), &json!(settings))?;
    let mut outcome = TestRunOutcome::default();
    let worked = async {
        let clients = options.workload.spawn_clients(&shared, options.concurrency);
        let ends = Instant::now() + options.time;
        let (tried, bit) = run_leader_transfer_schedule(&schedule, &observer, &client, &recorder).await;
        if 0 < tried {
            outcome.faults.insert(FaultKind::Transfer.name(), FaultTally { tried, bit });
        }
        tokio::time::sleep_until(ends).await;
        WorkloadKind::stop_clients(&shared, clients).await;
        options.workload.run_final_reads(&shared).await;
        compare.record_hashes_until_caught_up(&observer, &ids).await
    };
    settings.minima.nodes = tokio::select! {
        biased;
        asked = worked => asked,
        never = show_live_counts(options.quiet, &shared.counts) => match never {},
    };
    write_json(&options.folder.join(SETTINGS_FILE), &json!(settings))?;
    finish_history_and_save(options, &shared, &mut outcome)?;
    options.workload.delete_keys(&shared, &client).await;
    Ok(outcome)
}

/// Returns the nodes that were named, and the nodes that they know and that this machine can reach:
/// their replicas are compared, too.
async fn discover_machines(
    client: &Client,
    named: &[JepsenNodeEndpoints],
    known: &[NodeView],
) -> Vec<JepsenNodeEndpoints> {
    let mut all = named.to_vec();
    for node in known {
        let Some(endpoint) = node.http.clone() else { continue };
        if all.iter().all(|target| target.node_id() != Some(node.id))
            && client.view(&endpoint).await.is_ok_and(|view| view.node == Some(node.id))
        {
            all.push(JepsenNodeEndpoints::new(Some(node.id), endpoint));
        }
    }
    all
}

/// Interval between progress lines on a terminal, and elsewhere.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL_PIPED: Duration = Duration::from_secs(10);

fn print_progress(quiet: bool, text: &str) {
    if quiet {
        return;
    }
    let clear = if std::io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    drop(writeln!(std::io::stderr(), "{clear}{text}"));
}

/// Prints how many operations have succeeded, failed or have an unknown outcome, until the future is dropped.
async fn show_live_counts(quiet: bool, counts: &OkFailInfoCounters) -> std::convert::Infallible {
    if quiet {
        std::future::pending::<()>().await;
    }
    let terminal = std::io::stderr().is_terminal();
    let interval = if terminal { PROGRESS_INTERVAL } else { PROGRESS_INTERVAL_PIPED };
    let began = Instant::now();
    loop {
        tokio::time::sleep(interval).await;
        let count = |count: &std::sync::atomic::AtomicU64| count.load(Ordering::Relaxed);
        let (ok, fail, info) = (count(&counts.ok), count(&counts.fail), count(&counts.info));
        let line = format!("  {:>4} s  {ok} ok, {fail} failed, {info} of unknown outcome", began.elapsed().as_secs());
        let (before, after) = if terminal { ("\r\x1b[K", "") } else { ("", "\n") };
        let mut stderr = std::io::stderr();
        drop(write!(stderr, "{before}{line}{after}").and_then(|()| stderr.flush()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::UnsupportedFaultReasons;

    fn required_coverage(nemeses: &[FaultKind], seconds: u64) -> JepsenCoverageMinimums {
        let (support, program) = (UnsupportedFaultReasons::default(), "/nowhere".into());
        let setup = HarnessSetup { environment: JepsenEnvironmentKind::Local, support, program };
        let options = TestRunOptions::new(setup, WorkloadKind::Set, 1, "/nowhere".into());
        let options = TestRunOptions { nemeses: nemeses.to_vec(), shards: 1, ..options };
        let usable: Vec<_> = nemeses.iter().copied().filter(|it| !it.needs_private_disk()).collect();
        let schedule = FaultSchedule::generate(&usable, 3, 1, seconds * 1000, 1);
        options.checker_settings(&schedule).minima
    }

    fn fault_minimums(names: &[&str]) -> BTreeMap<String, u64> {
        names.iter().map(|name| ((*name).to_owned(), 1)).collect()
    }

    #[test]
    fn coverage_demands_requested_faults_even_when_skipped() {
        use FaultKind::{BitFlip, Kill, Membership, Partition, PowerCut, Truncate};
        assert_eq!(required_coverage(&[], 10).faults, fault_minimums(&[]));
        assert_eq!(required_coverage(&[Kill, PowerCut], 60).faults, fault_minimums(&["kill", "power-cut"]));
        assert_eq!(required_coverage(&[Kill, Partition], 1).faults, fault_minimums(&["kill", "partition"]));
        assert_eq!(required_coverage(&[Kill, Partition], 60).leader_changes, 1);
        assert_eq!(required_coverage(&[Kill], 2).leader_changes, 0);
        let changes = |nemeses: &[FaultKind]| {
            let minima = required_coverage(nemeses, 60);
            (minima.changes, minima.changes_hit)
        };
        assert_eq!(changes(&[Kill]), (0, 0));
        assert_eq!(changes(&[Membership]), (1, 0));
        assert_eq!(changes(&[Membership, Kill]), (1, 1));
        // The second of these may find a node that is not there any more.
        assert_eq!(required_coverage(&[BitFlip, Truncate], 60).faults.len(), 1);
        assert_eq!(required_coverage(&[BitFlip, Truncate], 1).faults.len(), 2);
    }
}
