//! `steadfast jepsen run`: starts a cluster, runs a workload under faults, heals, and checks the history.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use steadfast_cli::command::GlobalCliOptions;
use steadfast_client::api::units::parse_ms;
use steadfast_client::exit::Exit;
use steadfast_client::token::Token;
use tokio::signal::unix::{SignalKind, signal};

use crate::command::doctor::detect_harness_setup;
use crate::command::{JepsenError, check, print_stderr};
use crate::env::JepsenEnvironmentKind;
use crate::mutants;
use crate::nemesis::{FaultKind, FaultSchedule};
use crate::probe::{HarnessSetup, UnsupportedFaultReasons};
use crate::run::{self, TestRunError, TestRunOptions, TestRunOutcome};
use crate::workload::{WorkloadKind, WorkloadProtocol};

pub(crate) const HELP: &str = "\
Starts a cluster of real processes, runs clients against it while injecting faults, heals it, reads
everything back, and checks the client history.

Examples:
  steadfast jepsen run --workload register --nemesis kill,partition,pause --time 60s --seed 1
  sudo steadfast jepsen run --workload set --nemesis power-cut,power-cut-all
  steadfast jepsen run --workload register --nemesis disk-stall,slow-link
  steadfast jepsen run --protocol redis --workload counter --failover
  steadfast jepsen run --workload mixed --shards 1 --nemesis kill,partition,pause,clock-jump
  steadfast jepsen run --schedule jepsen-runs/register-1-1/schedule.json
  steadfast jepsen run --endpoint http://db1.example:7301 --time 30s     an existing cluster, without faults
  steadfast jepsen run --endpoint http://db1.example:7301 --token-file ./token     with authentication

One directory holds the history, fault schedule, node logs, verdict and report.html. Ctrl-C undoes
all faults; if the run is killed, the next run does.

`disk-stall` and `slow-link` leave one node half alive for about 14 s. Meanwhile, the other nodes
must take a write for each shard at least every 8 s.

Exits with 0 if the history is valid, 11 on a violation, 10 if the other nodes miss that bound, and
13 if inconclusive, including too few operations or faults, or a skipped fault. For a valid history,
exits with 10 if a node did not recover, and 1 if a node panicked or exited unexpectedly.";

const FORWARDED_ENV_VARS: [&str; 2] = [mutants::MUTANT_ENV_VAR, mutants::ELECTION_MS_MAX];
const DEFAULT_RUNS_FOLDER: &str = "jepsen-runs";

/// Starts a cluster, breaks it and checks it.
#[derive(Clone, Debug, clap::Args)]
pub struct JepsenRunCliArgs {
    /// Client workload
    #[arg(long, value_name = "NAME", default_value = "register")]
    workload: WorkloadKind,

    /// Client protocol; redis also supports `register`, `cas`, `counter`, `set` and `bank`, and memcached the
    /// first three [default: http; redis for `append`, `queue` and `txn`]
    #[arg(long, value_name = "NAME")]
    protocol: Option<WorkloadProtocol>,

    /// Comma-separated faults to inject, or `none` [default: kill,partition,pause; none with
    /// --endpoint, which supports only transfer]
    #[arg(long, value_name = "NAMES", value_parser = parse_fault_kinds)]
    nemesis: Option<FaultKindList>,

    /// Kill or pause one leader at a time, and require that clients of the other nodes learn the outcome of
    /// every write
    #[arg(long)]
    failover: bool,

    /// Number of nodes, 3 to 9; the `membership` nemesis adds two spare machines
    #[arg(long, value_name = "COUNT", default_value = "3", value_parser = clap::value_parser!(u32).range(3..=9))]
    nodes: u32,

    /// Number of data shards
    #[arg(long, value_name = "COUNT", default_value = "6", value_parser = clap::value_parser!(u32).range(1..=256))]
    shards: u32,

    /// Number of clients; `mixed` runs at least three for each of its parts
    #[arg(long, value_name = "COUNT", default_value = "15", value_parser = clap::value_parser!(u16).range(1..=1000))]
    concurrency: u16,

    /// How long to inject faults, such as 60s or 10m
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    time: Duration,

    /// Random seed for the faults and the workload
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,

    /// Node environment [default: netns if `doctor` reports it available]
    #[arg(long, value_name = "NAME")]
    env: Option<JepsenEnvironmentKind>,

    /// Replay the faults and seed in this file. Pass the original workload, nodes, shards, clients
    /// and time, which are in run.json
    #[arg(long, value_name = "FILE", conflicts_with = "nemesis")]
    schedule: Option<PathBuf>,

    /// File system journal commit interval in seconds; with a longer one, a power cut loses more
    #[arg(long, value_name = "SECONDS")]
    commit: Option<u32>,

    /// Output directory, which must be empty or absent [default: a new one in jepsen-runs]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct FaultKindList(Vec<FaultKind>);

impl JepsenRunCliArgs {
    /// Runs the command. `endpoints`: those of an existing cluster, if given.
    pub(crate) fn run(&self, globals: &GlobalCliOptions, endpoints: Option<&[String]>) -> Result<Exit, JepsenError> {
        let ours = endpoints.is_none();
        let setup = if ours {
            detect_harness_setup(self.env)?
        } else {
            // Nothing is started for an existing cluster.
            HarnessSetup {
                environment: JepsenEnvironmentKind::Local,
                support: UnsupportedFaultReasons::default(),
                program: PathBuf::new(),
            }
        };
        let options = self.to_run_options(ours, setup).map_err(JepsenError::InvalidOptions)?;
        let mut options = TestRunOptions { quiet: globals.quiet, ..options };
        // A token from the environment is not meant for the nodes started here.
        if let Some(path) = globals.token_file.as_ref().filter(|_| !ours) {
            let token = Token::read(path).map_err(|error| JepsenError::InvalidOptions(error.to_string()))?;
            options.token = Some(token);
        }
        if !globals.quiet {
            print_stderr(&format!("seed {}, in {}", options.seed, options.folder.display()));
        }
        let outcome = match endpoints {
            Some(endpoints) => run_interruptibly(run::run_on_existing_cluster(&options, endpoints)),
            None => run_interruptibly(run::execute_run(&options)),
        }?;
        print_run_tallies(&outcome, globals.quiet);
        let results = check::check_and_print(&options.folder, globals)?;
        check::print_violations(&results);
        Ok(check::verdict_exit_code(&results.verdict, &outcome))
    }

    fn checked_protocol(&self, ours: bool) -> Result<WorkloadProtocol, String> {
        if self.workload == WorkloadKind::Mixed && (self.protocol.is_some() || !ours) {
            let with = if ours { "--protocol" } else { "--endpoint" };
            return Err(format!("--workload mixed takes no {with}: it runs its own cluster, and speaks all protocols"));
        }
        let protocol =
            self.protocol.unwrap_or(if ours { self.workload.default_protocol() } else { WorkloadProtocol::Http });
        if let Some(why) = self.workload.why_unsupported(protocol) {
            let with = match protocol {
                WorkloadProtocol::Redis => "--protocol redis",
                WorkloadProtocol::Memcached => "--protocol memcached",
                WorkloadProtocol::Http if ours => "--protocol http",
                WorkloadProtocol::Http => "--endpoint",
            };
            return Err(format!("{with} --workload {}: {why}", self.workload.name()));
        }
        if !ours && protocol != WorkloadProtocol::Http {
            return Err(format!("--protocol {}: with --endpoint clients speak HTTP", protocol.name()));
        }
        Ok(protocol)
    }

    fn to_run_options(&self, ours: bool, setup: HarnessSetup) -> Result<TestRunOptions, String> {
        let protocol = self.checked_protocol(ours)?;
        let given_or_generated_schedule = self.schedule.as_deref().map(read_schedule).transpose()?;
        if let Some((given_or_generated_schedule, path)) =
            given_or_generated_schedule.as_ref().zip(self.schedule.as_ref())
        {
            // An existing cluster's shape is not known yet.
            let (nodes, shards) = if ours { (self.nodes, self.shards) } else { (u32::MAX, u32::MAX) };
            let mistake = given_or_generated_schedule.validation_error(nodes, shards);
            if let Some(mistake) = mistake {
                return Err(format!("{}: {mistake}", path.display()));
            }
        }
        let seed = self.seed.or(given_or_generated_schedule
            .as_ref()
            .map(|given_or_generated_schedule| given_or_generated_schedule.seed));
        let seed = seed.unwrap_or_else(|| rand::random::<u32>().into());
        let nemeses = match (&given_or_generated_schedule, &self.nemesis) {
            (Some(given_or_generated_schedule), _) => given_or_generated_schedule.fault_kinds(),
            (None, Some(FaultKindList(nemeses))) => nemeses.clone(),
            (None, None) if ours && self.failover => vec![FaultKind::Kill, FaultKind::Pause],
            (None, None) if ours => vec![FaultKind::Kill, FaultKind::Partition, FaultKind::Pause],
            (None, None) => Vec::new(),
        };
        if let Some(other) = nemeses.iter().find(|nemesis| !ours && **nemesis != FaultKind::Transfer) {
            return Err(format!(
                "--nemesis {}: with --endpoint the nodes are somebody else's, and nothing of theirs \
                 is broken; what can be asked of them is transfer, or none",
                other.name()
            ));
        }
        let is_single_fault = |nemesis: &FaultKind| matches!(nemesis, FaultKind::Kill | FaultKind::Pause);
        if self.failover && !(ours && nemeses.iter().all(is_single_fault)) {
            return Err("--failover goes only with the faults kill and pause, and not with --endpoint".to_owned());
        }
        let still = nemeses.iter().find(|nemesis| nemesis.needs_fixed_membership());
        if let Some(still) = still.filter(|_| nemeses.contains(&FaultKind::Membership)) {
            return Err(format!(
                "--nemesis membership does not go with {}, which counts on nodes that stay where they \
                 are: do a run with each",
                still.name()
            ));
        }
        let folder = create_run_folder(self.dir.as_deref(), self.workload.name(), seed)?;
        Ok(TestRunOptions {
            protocol,
            nemeses,
            nodes: self.nodes,
            shards: self.shards,
            concurrency: self.concurrency.into(),
            time: self.time,
            environment: forwarded_env_vars(),
            journal_commit_s: self.commit,
            failover: self.failover,
            given_or_generated_schedule,
            ..TestRunOptions::new(setup, self.workload, seed, folder)
        })
    }
}

/// Creates the run's folder: the requested one, or one named after the run.
pub(crate) fn create_run_folder(asked: Option<&Path>, kind: &str, seed: u64) -> Result<PathBuf, String> {
    let name = |n: u32| Path::new(DEFAULT_RUNS_FOLDER).join(format!("{kind}-{seed}-{n}"));
    let folder = asked
        .map(Path::to_owned)
        .unwrap_or_else(|| (1..).map(name).find(|path| !path.exists()).expect("numbers do not end"));
    create_empty_folder(&folder)
}

/// Makes a folder that must be empty, and returns its absolute path.
fn create_empty_folder(folder: &Path) -> Result<PathBuf, String> {
    let failed = |path: &Path, error: io::Error| format!("the folder {} cannot be used: {error}", path.display());
    fs::create_dir_all(folder).map_err(|error| failed(folder, error))?;
    let folder = folder.canonicalize().map_err(|error| failed(folder, error))?;
    if folder.to_str().is_none() {
        return Err(format!("the folder {} has a name that is no UTF-8", folder.display()));
    }
    match fs::read_dir(&folder).map(|mut entries| entries.next().is_some()) {
        Ok(false) => Ok(folder),
        Ok(true) => Err(format!("the folder {} is not empty: give another", folder.display())),
        Err(error) => Err(failed(&folder, error)),
    }
}

/// Runs a future to completion, unless a signal interrupts it.
pub(crate) fn run_interruptibly<T>(work: impl Future<Output = Result<T, TestRunError>>) -> Result<T, TestRunError> {
    // Nodes die with the thread that started them: it must be this one.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("this machine can make an event queue and a timer");
    runtime.block_on(async {
        tokio::select! {
            biased;
            name = wait_for_termination_signal() => Err(TestRunError::Interrupted(name)),
            done = work => done,
        }
    })
}

/// Prints the outcome, except for the verdict.
pub(crate) fn print_run_tallies(outcome: &TestRunOutcome, quiet: bool) {
    let TestRunOutcome { ok, fail, info, .. } = outcome;
    if !quiet {
        print_stderr(&format!("{ok} operations ok, {fail} failed, {info} of unknown outcome"));
        for (name, tally) in &outcome.faults {
            print_stderr(&format!("{name}: {} times, with evidence {} times", tally.tried, tally.bit));
        }
        outcome.refused.iter().for_each(|line| print_stderr(line));
    }
    if !outcome.skipped.is_empty() {
        let names: Vec<_> = outcome.skipped.keys().copied().collect();
        for (name, why) in &outcome.skipped {
            print_stderr(&format!("skipped, which is not passed: {name}: {why}"));
        }
        print_stderr(&format!(
            "so the verdict is unknown at best: see `steadfast jepsen doctor`, or ask for faults \
             without {}",
            names.join(" and ")
        ));
    }
    check::print_unexpected_events(outcome);
}

/// Returns the variables passed on to nodes: those that reproduce a finding of `jepsen mutants`.
fn forwarded_env_vars() -> Vec<(String, String)> {
    let value = |name: &&str| std::env::var(*name).ok().map(|value| ((*name).to_owned(), value));
    FORWARDED_ENV_VARS.iter().filter_map(value).collect()
}

async fn wait_for_termination_signal() -> &'static str {
    let listen = |kind| signal(kind).expect("the system lets signals be handled");
    let mut interrupt = listen(SignalKind::interrupt());
    let mut terminate = listen(SignalKind::terminate());
    let mut hangup = listen(SignalKind::hangup());
    tokio::select! {
        biased;
        _ = interrupt.recv() => "SIGINT",
        _ = terminate.recv() => "SIGTERM",
        _ = hangup.recv() => "SIGHUP",
    }
}

fn read_schedule(path: &Path) -> Result<FaultSchedule, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))
}

fn parse_fault_kinds(text: &str) -> Result<FaultKindList, String> {
    use clap::ValueEnum;
    if text == "none" {
        return Ok(FaultKindList(Vec::new()));
    }
    let all: Vec<_> = FaultKind::value_variants().iter().map(|nemesis| nemesis.name()).collect();
    let one = |name: &str| match FaultKind::from_str(name, false) {
        Ok(nemesis) => Ok(nemesis),
        Err(_) => Err(format!("there is no \"{name}\"; there are {} and none", all.join(", "))),
    };
    text.split(',').map(one).collect::<Result<_, _>>().map(FaultKindList)
}

pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    match parse_ms(text).map_err(|error| error.to_string())? {
        0 => Err("a run takes at least 1s".to_owned()),
        ms => Ok(Duration::from_millis(ms)),
    }
}
