//! `steadfast jepsen test-all`: many runs, one after another, and one verdict.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;
use steadfast_cli::command::GlobalCliOptions;
use steadfast_cli::html::escape_html;
use steadfast_cli::output::style::OutputFormat;
use steadfast_client::exit::Exit;

use crate::checker::coverage::JepsenCoverageMinimums;
use crate::checker::{CheckerFinding, CheckerVerdict};
use crate::command::doctor::detect_harness_setup;
use crate::command::run::{create_run_folder, run_interruptibly};
use crate::command::{JepsenError, check, print_stderr, print_stdout};
use crate::env::JepsenEnvironmentKind;
use crate::history::Stopwatch;
use crate::nemesis::FaultKind;
use crate::probe::HarnessSetup;
use crate::run::{self, TestRunError, TestRunOptions, TestRunOutcome};
use crate::workload::{WorkloadKind, WorkloadProtocol};

pub(crate) const HELP: &str = "\
Runs a series of workloads under faults, and summarises the results.

Examples:
  steadfast jepsen test-all
  steadfast jepsen test-all --profile nightly

`ci` runs the main workloads and every fault once, in under seven minutes on two cores. `nightly` runs
every combination and takes hours. Each run has its own directory, next to summary.json and
junit.xml. A run with too little activity is retried once with another seed; one that found a
violation never is.

Exits with the most severe code of any run: 11 on a violation, 1 or 10 if a node failed or
the cluster had an outage, 13 if inconclusive. Faults unavailable on this machine are listed at the
end; they do not fail `ci`, but make `nightly` inconclusive.";

/// Maximum attempts for a run that exercised too little for a verdict.
const ATTEMPTS_MAX: u32 = 2;
/// Few clients are enough, and they share the machine with three nodes.
const CONCURRENCY: usize = 9;
/// The number of shards, unless a scenario has its own.
const SHARDS: u32 = 4;

/// Runs many.
#[derive(Clone, Debug, clap::Args)]
pub struct TestAllCliArgs {
    /// Test profile
    #[arg(long, value_name = "NAME", default_value = "ci")]
    profile: JepsenSuiteProfile,

    /// Random seed [default: 1 for ci, random for nightly]
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,

    /// Node environment [default: netns if `doctor` reports it available]
    #[arg(long, value_name = "NAME")]
    env: Option<JepsenEnvironmentKind>,

    /// Output directory, which must be empty or absent [default: a new one in jepsen-runs]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

struct JepsenSuiteContext {
    seed: u64,
    setup: HarnessSetup,
    folder: PathBuf,
    minima: JepsenCoverageMinimums,
}

impl TestAllCliArgs {
    pub(super) fn run(&self, globals: &GlobalCliOptions) -> Result<Exit, JepsenError> {
        let setup = detect_harness_setup(self.env)?;
        let common = self.suite_context(setup, globals.quiet).map_err(JepsenError::InvalidOptions)?;
        let mut ran = Vec::new();
        for cell in self.profile.scenarios() {
            let one = common.run_scenario(&cell)?;
            if !globals.quiet {
                print_stderr(&format!("{}: {} after {} s {}", one.cell, one.verdict, one.seconds, one.why));
            }
            ran.push(one);
        }
        let lenient = self.profile != JepsenSuiteProfile::Nightly;
        let summary = SuiteSummary::new(self.profile_name(), common.seed, lenient, ran);
        let json = serde_json::to_string_pretty(&summary).expect("it becomes JSON");
        check::write_file(common.folder.join("summary.json"), json.as_bytes())?;
        check::write_file(common.folder.join("junit.xml"), summary.to_junit_xml().as_bytes())?;
        print_stdout(&if globals.output == OutputFormat::Json { json } else { summary.to_table() });
        Ok(summary.exit_code())
    }

    fn profile_name(&self) -> String {
        let value = self.profile.to_possible_value().expect("no profile is hidden");
        value.get_name().to_owned()
    }

    fn suite_context(&self, setup: HarnessSetup, quiet: bool) -> Result<JepsenSuiteContext, String> {
        let seed = self.seed.unwrap_or_else(|| match self.profile {
            JepsenSuiteProfile::Ci
            | JepsenSuiteProfile::Cache
            | JepsenSuiteProfile::Lists
            | JepsenSuiteProfile::Sessions => 1,
            JepsenSuiteProfile::Nightly => rand::random::<u32>().into(),
        });
        let folder = create_run_folder(self.dir.as_deref(), &self.profile_name(), seed)?;
        // On a loaded machine a phase may be nearly over when it begins.
        let little =
            JepsenCoverageMinimums { ok: 50, ok_per_function: 0, ok_per_phase: 0, ..JepsenCoverageMinimums::default() };
        let minima = match self.profile {
            JepsenSuiteProfile::Ci
            | JepsenSuiteProfile::Cache
            | JepsenSuiteProfile::Lists
            | JepsenSuiteProfile::Sessions => JepsenCoverageMinimums { ok_per_shard: 0, ..little },
            JepsenSuiteProfile::Nightly => JepsenCoverageMinimums::default(),
        };
        if !quiet {
            let kind = format!("{:?}", setup.environment).to_lowercase();
            print_stderr(&format!("seed {seed}, nodes in {kind}, all in {}", folder.display()));
        }
        Ok(JepsenSuiteContext { seed, setup, folder, minima })
    }
}

impl JepsenSuiteContext {
    /// Skips what this machine cannot do.
    fn run_scenario(&self, cell: &JepsenScenario) -> Result<ScenarioResult, JepsenError> {
        let watch = Stopwatch::start();
        let mut skipped = BTreeMap::new();
        let mut able = JepsenScenario { nemeses: Vec::new(), ..cell.clone() };
        for &nemesis in &cell.nemeses {
            match self.setup.why_unsupported(nemesis) {
                Some(why) => drop(skipped.insert(nemesis.name(), why)),
                None => able.nemeses.push(nemesis),
            }
        }
        let mut ran = ScenarioResult {
            cell: cell.name(),
            verdict: "skipped",
            exit: Exit::Done as u8,
            why: skipped.iter().map(|(name, why)| format!("{name}: {why}; ")).collect(),
            skipped,
            ok: 0,
            faults: 0,
            seconds: 0,
            attempts: 0,
            folder: None,
        };
        while !able.nemeses.is_empty() && ran.attempts < ATTEMPTS_MAX {
            ran.attempts += 1;
            self.run_and_check_once(&able, &mut ran)?;
            if ran.exit != Exit::Undecided as u8 {
                break;
            }
        }
        ran.seconds = watch.elapsed().as_secs();
        Ok(ran)
    }

    fn run_and_check_once(&self, cell: &JepsenScenario, ran: &mut ScenarioResult) -> Result<(), JepsenError> {
        let options = self.run_options(cell, &ran.cell, ran.attempts)?;
        ran.folder = Some(options.folder.clone());
        let outcome = match run_interruptibly(run::execute_run(&options)) {
            Ok(outcome) => outcome,
            Err(error @ TestRunError::Interrupted(_)) => return Err(error.into()),
            Err(error) => {
                (ran.verdict, ran.exit) = ("failed", Exit::Unexpected as u8);
                ran.why = error.to_string();
                return Ok(());
            }
        };
        let (_, _, results) = check::check_run_and_write_reports(&options.folder)?;
        let exit = check::verdict_exit_code(&results.verdict, &outcome);
        ran.exit = exit as u8;
        let is_ill = matches!(exit, Exit::Unexpected | Exit::Unhealthy);
        ran.verdict = if is_ill { "failed" } else { results.verdict.as_str() };
        ran.why = summarize_problems(&results.findings, &outcome);
        ran.ok = outcome.ok;
        ran.faults = outcome.faults.values().map(|tally| tally.bit).sum();
        Ok(())
    }

    fn run_options(&self, cell: &JepsenScenario, name: &str, attempt: u32) -> Result<TestRunOptions, JepsenError> {
        let folder = match attempt {
            1 => self.folder.join(name),
            _ => self.folder.join(format!("{name}-{attempt}")),
        };
        let made = fs::create_dir(&folder);
        made.map_err(|source| JepsenError::Io { path: folder.clone(), source })?;
        let seed = self.seed.wrapping_add(u64::from(attempt) - 1);
        Ok(TestRunOptions {
            protocol: cell.protocol,
            nemeses: cell.nemeses.clone(),
            shards: cell.shards,
            concurrency: CONCURRENCY,
            time: cell.time,
            failover: cell.failover,
            journal_commit_s: Some(300),
            minimums: self.minima.clone(),
            ..TestRunOptions::new(self.setup.clone(), cell.workload, seed, folder)
        })
    }
}

/// Returns why a run is not valid, or what stands out though it is.
fn summarize_problems(findings: &[CheckerFinding], outcome: &TestRunOutcome) -> String {
    let mut why = Vec::new();
    for finding in findings {
        match &finding.verdict {
            CheckerVerdict::Valid => {}
            CheckerVerdict::Outage(text) | CheckerVerdict::Unknown(text) => {
                why.push(format!("{}: {text}", finding.checker))
            }
            CheckerVerdict::Invalid(found) => why.push(format!("{}: {}", finding.checker, found.why)),
        }
    }
    why.extend(outcome.ended.iter().chain(&outcome.panics).cloned());
    if !outcome.all_nodes_recovered() {
        why.push("not every node served again".to_owned());
    }
    why.join("; ")
}

/// How much is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum JepsenSuiteProfile {
    /// The main workloads and every fault once, within seven minutes on two cores
    Ci,
    /// Eviction on nodes short of memory, and near caches under kills, partitions and pauses
    Cache,
    /// Lists and queues, under kills, partitions and pauses
    Lists,
    /// Locks, elections, ephemeral keys and repeated writes, under kills, partitions, pauses and wrong clocks
    Sessions,
    /// Every workload under every fault, for hours
    Nightly,
}

/// One run of `jepsen test-all`: a workload, its protocol and its faults.
#[derive(Clone, Debug, PartialEq, Eq)]
struct JepsenScenario {
    workload: WorkloadKind,
    protocol: WorkloadProtocol,
    nemeses: Vec<FaultKind>,
    time: Duration,
    shards: u32,
    failover: bool,
}

impl JepsenScenario {
    fn new(workload: WorkloadKind, nemeses: &[FaultKind], seconds: u64) -> Self {
        let (nemeses, time) = (nemeses.to_vec(), Duration::from_secs(seconds));
        Self { workload, protocol: workload.default_protocol(), nemeses, time, shards: SHARDS, failover: false }
    }

    fn failover(workload: WorkloadKind, seconds: u64) -> Self {
        Self { failover: true, ..Self::new(workload, &[FaultKind::Kill, FaultKind::Pause], seconds) }
    }

    fn over_redis(self) -> Self {
        Self { protocol: WorkloadProtocol::Redis, ..self }
    }

    fn over_memcached(self) -> Self {
        Self { protocol: WorkloadProtocol::Memcached, ..self }
    }

    /// Returns the scenario's name, which also names its folder.
    fn name(&self) -> String {
        let mut name = self.workload.name().to_owned();
        name += match self.protocol {
            WorkloadProtocol::Http => "",
            WorkloadProtocol::Redis => "-redis",
            WorkloadProtocol::Memcached => "-memcached",
        };
        for nemesis in &self.nemeses {
            name = name + "-" + nemesis.name();
        }
        if self.shards != SHARDS {
            name = format!("{name}-shards-{}", self.shards);
        }
        if self.failover { name + "-failover" } else { name }
    }
}

impl JepsenSuiteProfile {
    fn scenarios(self) -> Vec<JepsenScenario> {
        use FaultKind::{
            BitFlip, ClockJump, ClockStrobe, DamagedLog, DiskFreeze, DiskFull, DiskStall, Kill, Membership,
            OldDirectory, Partition, Pause, PowerCut, PowerCutAll, Reshard, SlowLink, SlowSync, Snapshot, SyncError,
            Transfer, Truncate,
        };
        match self {
            // Long enough for each fault to have its turn, whatever the seed.
            Self::Ci => vec![
                JepsenScenario::new(WorkloadKind::Register, &[Kill, Partition, Pause, Membership], 25),
                JepsenScenario::new(WorkloadKind::Txn, &[Kill, Transfer, Reshard], 12),
                JepsenScenario::new(WorkloadKind::Ttl, &[Kill, Snapshot, ClockJump, ClockStrobe], 20),
                // Separate, because a node that refuses to start is not hit again.
                JepsenScenario::new(WorkloadKind::Cas, &[BitFlip], 6).over_redis(),
                JepsenScenario::new(WorkloadKind::Counter, &[Truncate], 6).over_memcached(),
                JepsenScenario::new(WorkloadKind::Set, &[PowerCut, PowerCutAll], 10),
                JepsenScenario::new(WorkloadKind::Bank, &[DiskFull, DiskFreeze, SyncError], 22),
                JepsenScenario::new(WorkloadKind::Set, &[SlowSync, OldDirectory, DamagedLog], 22),
                // With one shard, two faults in three hit the leader of all keys.
                JepsenScenario { shards: 1, ..JepsenScenario::new(WorkloadKind::Register, &[DiskStall, SlowLink], 32) },
                JepsenScenario::new(WorkloadKind::Lock, &[Kill, Pause], 15),
                JepsenScenario::new(WorkloadKind::Ephemeral, &[Kill, Partition], 15),
            ],
            Self::Cache => vec![
                JepsenScenario::new(WorkloadKind::Cache, &[Kill, Transfer], 10),
                JepsenScenario::new(WorkloadKind::Cache, &[Partition, Snapshot], 10),
                JepsenScenario::new(WorkloadKind::NearCache, &[Kill, Partition, Pause], 25),
            ],
            Self::Lists => vec![
                JepsenScenario::new(WorkloadKind::Append, &[Kill, Partition, Pause], 25),
                JepsenScenario::new(WorkloadKind::Queue, &[Kill, Partition, Pause], 25),
                JepsenScenario::new(WorkloadKind::Txn, &[Kill, Partition, Pause], 25),
            ],
            Self::Sessions => {
                [WorkloadKind::Lock, WorkloadKind::Election, WorkloadKind::Ephemeral, WorkloadKind::Retry]
                    .map(|workload| JepsenScenario::new(workload, &[Kill, Partition, Pause, ClockJump], 40))
                    .into()
            }
            Self::Nightly => {
                let under = |workload: &WorkloadKind| {
                    let workload = *workload;
                    let each = FaultKind::value_variants().iter();
                    let mut cells: Vec<_> =
                        each.map(|nemesis| JepsenScenario::new(workload, &[*nemesis], 60)).collect();
                    cells.push(JepsenScenario::new(workload, &[Kill, Partition, Pause], 60));
                    if workload.default_protocol() == WorkloadProtocol::Http
                        && workload.why_unsupported(WorkloadProtocol::Redis).is_none()
                    {
                        cells.push(JepsenScenario::new(workload, &[Kill, Partition, Pause], 60).over_redis());
                    }
                    if workload.why_unsupported(WorkloadProtocol::Memcached).is_none() {
                        cells.push(JepsenScenario::new(workload, &[Kill, Partition, Pause], 60).over_memcached());
                    }
                    if workload == WorkloadKind::Mixed {
                        let all = JepsenScenario::new(workload, &[Kill, Partition, Pause, ClockJump], 60);
                        cells.extend([1, 6].map(|shards| JepsenScenario { shards, ..all.clone() }));
                    }
                    cells.push(JepsenScenario::failover(workload, 60));
                    cells.push(JepsenScenario::new(workload, &[Membership, Kill, Partition], 90));
                    cells.push(JepsenScenario::new(workload, &[Reshard, Kill, Partition, Pause], 60));
                    cells
                };
                WorkloadKind::value_variants()
                    .iter()
                    .filter(|it| **it != WorkloadKind::UnfencedLock)
                    .flat_map(under)
                    .collect()
            }
        }
    }
}

/// The result of a scenario.
#[derive(Clone, Debug, Serialize)]
struct ScenarioResult {
    cell: String,
    /// `valid`, `invalid` or `unknown`; `skipped`; `failed`: the run did not end, or a node failed to serve.
    verdict: &'static str,
    /// What the scenario would exit with by itself.
    exit: u8,
    /// Why the run is not valid, if it is not.
    why: String,
    /// Faults that were left out, and why.
    skipped: BTreeMap<&'static str, String>,
    /// Operations that were done.
    ok: u64,
    /// Faults with evidence.
    faults: u64,
    seconds: u64,
    /// How often the scenario was run: once more if too little was done.
    attempts: u32,
    /// The folder of the scenario's last run.
    folder: Option<PathBuf>,
}

#[derive(Clone, Debug, Serialize)]
struct SuiteSummary {
    profile: String,
    seed: u64,
    /// The most severe verdict.
    verdict: &'static str,
    exit: u8,
    /// Faults that cannot be done on this machine, of all scenarios.
    skipped: BTreeMap<&'static str, String>,
    cells: Vec<ScenarioResult>,
}

/// A scenario's exit codes with their names, most severe first.
const BY_SEVERITY: [(Exit, &str); 5] = [
    (Exit::Violation, "invalid"),
    (Exit::Unexpected, "failed"),
    (Exit::Unhealthy, "failed"),
    (Exit::Undecided, "unknown"),
    (Exit::Done, "valid"),
];

impl SuiteSummary {
    /// Sums up the scenarios. `lenient`: what cannot be done on this machine is named, and does not fail the suite.
    fn new(profile: String, seed: u64, lenient: bool, cells: Vec<ScenarioResult>) -> Self {
        let mut skipped = BTreeMap::new();
        for cell in &cells {
            skipped.extend(cell.skipped.clone());
        }
        let mut exits: Vec<u8> = cells.iter().map(|cell| cell.exit).collect();
        let nothing_ran = cells.iter().all(|cell| cell.verdict == "skipped");
        if nothing_ran || (!lenient && !skipped.is_empty()) {
            exits.push(Exit::Undecided as u8);
        }
        let gravest = BY_SEVERITY.iter().find(|(exit, _)| exits.contains(&(*exit as u8)));
        let (exit, verdict) = gravest.copied().unwrap_or((Exit::Unexpected, "failed"));
        Self { profile, seed, verdict, exit: exit as u8, skipped, cells }
    }

    fn exit_code(&self) -> Exit {
        let found = BY_SEVERITY.iter().find(|(exit, _)| *exit as u8 == self.exit);
        found.map_or(Exit::Unexpected, |(exit, _)| *exit)
    }

    fn to_table(&self) -> String {
        let width = self.cells.iter().map(|cell| cell.cell.len()).max().unwrap_or_default().max(4);
        let mut text = format!("{:width$}  {:<8}  {:>8}  {:>6}  {:>5}  why", "cell", "verdict", "ok", "faults", "time");
        for cell in &self.cells {
            let ScenarioResult { cell: name, verdict, ok, faults, seconds, .. } = cell;
            let mut why = cell.why.clone();
            if 1 < cell.attempts {
                why = format!("run {} times; {why}", cell.attempts);
            }
            let line = format!("{name:width$}  {verdict:<8}  {ok:>8}  {faults:>6}  {seconds:>3} s  {why}");
            write!(text, "\n{}", line.trim_end()).expect("text takes text");
        }
        let without: Vec<_> = self.skipped.keys().copied().collect();
        let skipped = match &without[..] {
            [] => String::new(),
            names => format!(", without {}, which this machine cannot do", names.join(", ")),
        };
        write!(text, "\n{}{skipped} (seed {})", self.verdict, self.seed).expect("text takes text");
        text
    }

    fn to_junit_xml(&self) -> String {
        let count = |verdicts: &[&str]| self.cells.iter().filter(|cell| verdicts.contains(&cell.verdict)).count();
        let mut text = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"jepsen {}\" tests=\"{}\" \
             failures=\"{}\" skipped=\"{}\">\n",
            self.profile,
            self.cells.len(),
            count(&["invalid", "unknown", "failed"]),
            count(&["skipped"]),
        );
        for cell in &self.cells {
            let inner = match cell.verdict {
                "valid" => String::new(),
                "skipped" => format!("<skipped message=\"{}\"/>", escape_html(&cell.why)),
                other => format!("<failure type=\"{other}\" message=\"{}\"/>", escape_html(&cell.why)),
            };
            let (name, seconds) = (&cell.cell, cell.seconds);
            writeln!(text, "<testcase name=\"{name}\" time=\"{seconds}\">{inner}</testcase>").expect("text takes text");
        }
        text + "</testsuite>\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::{FaultKind, FaultSchedule};
    use crate::workload::WorkloadKind;

    #[test]
    fn jepsen_profiles_run_every_workload_and_fault_long_enough() {
        for profile in [JepsenSuiteProfile::Ci, JepsenSuiteProfile::Nightly] {
            let cells = profile.scenarios();
            for workload in WorkloadKind::value_variants() {
                // These have profiles of their own.
                let own = [JepsenSuiteProfile::Cache, JepsenSuiteProfile::Lists, JepsenSuiteProfile::Sessions];
                let has_own = own.iter().flat_map(|it| it.scenarios()).any(|cell| cell.workload == *workload);
                let is_in_both = [WorkloadKind::Txn, WorkloadKind::Lock, WorkloadKind::Ephemeral].contains(workload);
                let is_too_slow = *workload == WorkloadKind::Mixed;
                let is_elsewhere = profile == JepsenSuiteProfile::Ci && (has_own && !is_in_both || is_too_slow)
                    // And this one must fail.
                    || *workload == WorkloadKind::UnfencedLock;
                let is_here = cells.iter().any(|cell| cell.workload == *workload);
                assert!(is_here != is_elsewhere, "{workload:?}");
            }
            for nemesis in FaultKind::value_variants() {
                assert!(cells.iter().any(|cell| cell.nemeses.contains(nemesis)), "{nemesis:?}");
            }
            let mut names: Vec<_> = cells.iter().map(JepsenScenario::name).collect();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), cells.len());
            for cell in &cells {
                let ms = u64::try_from(cell.time.as_millis()).expect("a cell is short");
                for seed in 0..200 {
                    let kinds = FaultSchedule::generate(&cell.nemeses, 3, cell.shards, ms, seed).fault_kinds();
                    assert_eq!(kinds.len(), cell.nemeses.len(), "{} with seed {seed}", cell.name());
                }
            }
        }
    }

    fn scenario_result(verdict: &'static str, exit: Exit, skipped: &[&'static str]) -> ScenarioResult {
        ScenarioResult {
            cell: "set-kill".to_owned(),
            verdict,
            exit: exit as u8,
            why: "a < b".to_owned(),
            skipped: skipped.iter().map(|name| (*name, "needs root".to_owned())).collect(),
            ok: 7,
            faults: 1,
            seconds: 2,
            attempts: 1,
            folder: None,
        }
    }

    #[test]
    fn jepsen_suite_exits_with_the_most_severe_code_of_its_runs() {
        let valid = || scenario_result("valid", Exit::Done, &[]);
        let unknown = || scenario_result("unknown", Exit::Undecided, &[]);
        let ill = || scenario_result("failed", Exit::Unhealthy, &[]);
        let failed = || scenario_result("failed", Exit::Unexpected, &[]);
        let invalid = || scenario_result("invalid", Exit::Violation, &[]);
        for (cells, exit, verdict) in [
            (vec![valid()], Exit::Done, "valid"),
            (vec![valid(), unknown()], Exit::Undecided, "unknown"),
            (vec![unknown(), ill()], Exit::Unhealthy, "failed"),
            (vec![ill(), failed(), unknown()], Exit::Unexpected, "failed"),
            (vec![failed(), invalid(), valid()], Exit::Violation, "invalid"),
        ] {
            let summary = SuiteSummary::new("ci".to_owned(), 1, true, cells);
            assert_eq!((summary.exit_code(), summary.verdict), (exit, verdict), "{summary:?}");
        }
    }

    #[test]
    fn unsupported_faults_are_named_and_tolerated_only_in_ci() {
        let skipped = || scenario_result("skipped", Exit::Done, &["power-cut"]);
        let cells = || vec![scenario_result("valid", Exit::Done, &[]), skipped()];
        let ci = SuiteSummary::new("ci".to_owned(), 1, true, cells());
        assert_eq!(ci.exit_code(), Exit::Done);
        let table = ci.to_table();
        assert!(table.ends_with("valid, without power-cut, which this machine cannot do (seed 1)"));
        let nightly = SuiteSummary::new("nightly".to_owned(), 1, false, cells());
        assert_eq!((nightly.exit_code(), nightly.verdict), (Exit::Undecided, "unknown"));
        let nothing = SuiteSummary::new("ci".to_owned(), 1, true, vec![skipped()]);
        assert_eq!(nothing.exit_code(), Exit::Undecided, "nothing was run");
        let junit = ci.to_junit_xml();
        assert!(junit.contains("tests=\"2\" failures=\"0\" skipped=\"1\""), "{junit}");
        assert!(junit.contains("<skipped message=\"a &lt; b\"/>"), "{junit}");
    }
}
