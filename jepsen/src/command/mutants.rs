//! `steadfast jepsen mutants`: hunts each mutant of [`MUTANT_SCENARIOS`], and runs the controls.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use steadfast_cli::command::GlobalCliOptions;
use steadfast_cli::output::style::OutputFormat;
use steadfast_client::exit::Exit;
use tokio::time::Instant;

use super::doctor::detect_harness_setup;
use super::run::{parse_duration, run_interruptibly};
use super::{JepsenError, check, print_stderr, print_stdout};
use crate::checker::{CheckerResults, CheckerVerdict};
use crate::env::JepsenEnvironmentKind;
use crate::mutants::{
    CAUGHT_BY_CHANGE_SEEDS, CAUGHT_BY_COPY_SEEDS, CAUGHT_BY_PROGRESS_SEEDS, CAUGHT_BY_SIMULATION,
    CAUGHT_BY_TOOL_DRILLS, CAUGHT_BY_UNIT_TEST, MUTANT_ENV_VAR, MUTANT_SCENARIOS, MutantExpectation, MutantScenario,
    mutant_names,
};
use crate::nemesis::FaultKind;
use crate::probe::HarnessSetup;
use crate::run::{self, TestRunOptions, TestRunOutcome};

/// The fault-free time before the first fault.
const FAULT_FREE_START: Duration = Duration::from_secs(1);
const NODES: u32 = 3;

#[derive(Clone, Debug, serde::Serialize)]
pub(crate) struct MutantRunResult {
    /// What caught the mutant, and how. Empty: nothing did.
    pub(crate) by: Vec<String>,
    /// Whether the run is proven right.
    pub(crate) green: bool,
    /// Why the run is not proven right, if nothing was caught either.
    pub(crate) unknown: Option<String>,
    /// How long the run took, in seconds, from an empty folder to the verdict.
    pub(crate) took_s: f64,
    pub(crate) folder: PathBuf,
}

impl MutantScenario {
    /// Returns the first of the scenario's faults that this machine cannot inject, and why.
    pub(crate) fn why_unsupported(&self, setup: &HarnessSetup) -> Option<String> {
        let kinds = self.fault_schedule(NODES, 0).fault_kinds();
        kinds
            .into_iter()
            .find_map(|nemesis| setup.why_unsupported(nemesis).map(|why| format!("{} {why}", nemesis.name())))
    }

    /// Runs the scenario once, on nodes with a deliberate bug or without. A run that does not end catches nothing.
    async fn run_once(
        &self,
        setup: &HarnessSetup,
        mutant: bool,
        seed: u64,
        folder: &Path,
    ) -> Result<MutantRunResult, JepsenError> {
        let began = Instant::now();
        fs::create_dir_all(folder).map_err(|source| JepsenError::Io { path: folder.to_owned(), source })?;
        let options = self.run_options(setup, mutant, seed, folder);
        let outcome = run::execute_run(&options).await?;
        let found = MutantRunResult::from_run_folder(folder, &outcome)?;
        Ok(MutantRunResult { took_s: began.elapsed().as_secs_f64(), ..found })
    }

    fn run_options(&self, setup: &HarnessSetup, mutant: bool, seed: u64, folder: &Path) -> TestRunOptions {
        let schedule = self.fault_schedule(NODES, seed);
        let named = mutant.then_some((MUTANT_ENV_VAR, self.mutant));
        let environment = self.settings.iter().copied().chain(named);
        TestRunOptions {
            protocol: self.protocol.unwrap_or(self.workload.default_protocol()),
            nemeses: schedule.fault_kinds(),
            nodes: NODES,
            shards: self.shards,
            concurrency: self.clients,
            failover: self.failover,
            time: Duration::from_secs(self.duration_s),
            environment: environment.map(|(name, value)| (name.into(), value.into())).collect(),
            fault_free_start: FAULT_FREE_START,
            // A journal that commits by itself would save what nobody synced.
            journal_commit_s: (setup.environment == JepsenEnvironmentKind::Netns).then_some(300),
            given_or_generated_schedule: Some(schedule),
            ..TestRunOptions::new(setup.clone(), self.workload, seed, folder.to_owned())
        }
    }
}

impl MutantRunResult {
    /// Checks a run as `jepsen run` does: with its own settings, including its end marker.
    pub(crate) fn from_run_folder(folder: &Path, outcome: &TestRunOutcome) -> Result<Self, JepsenError> {
        let (_, _, results) = check::check_run_and_write_reports(folder)?;
        let by = detected_violations(&results, outcome);
        let green = by.is_empty() && results.verdict == CheckerVerdict::Valid;
        let unknown = match results.verdict {
            CheckerVerdict::Unknown(why) if by.is_empty() => Some(why),
            CheckerVerdict::Valid
            | CheckerVerdict::Invalid(_)
            | CheckerVerdict::Outage(_)
            | CheckerVerdict::Unknown(_) => None,
        };
        Ok(Self { by, green, unknown, took_s: 0.0, folder: folder.to_owned() })
    }
}

fn detected_violations(results: &CheckerResults, outcome: &TestRunOutcome) -> Vec<String> {
    let mut by = Vec::new();
    for finding in &results.findings {
        if let CheckerVerdict::Invalid(found) = &finding.verdict {
            by.push(format!("{}: {}", finding.checker, found.why));
        } else if let CheckerVerdict::Outage(why) = &finding.verdict {
            by.push(format!("{}: {why}", finding.checker));
        }
    }
    for (name, tally) in &outcome.faults {
        if FaultKind::node_must_exit(name) && tally.bit < tally.tried {
            by.push(format!("{name}: the node went on"));
        }
    }
    by.extend(outcome.panics.iter().take(1).map(|line| format!("panicked: {line}")));
    by.extend(outcome.ended.first().map(|line| format!("ended: {line}")));
    if !outcome.all_nodes_recovered() {
        by.push("not every node served again".to_owned());
    }
    by
}

pub(crate) const HELP: &str = "\
Runs clusters with one deliberate bug each and shows which check catches it. Then runs control
clusters under the same faults, which must pass.

Examples:
  cargo build --features mutants
  sudo target/debug/steadfast jepsen mutants
  target/debug/steadfast jepsen mutants --id ack-before-quorum --id follower-read --control 2

Requires a build with the mutants feature.

Mutants that skip the sync of entries run twice: power cuts must catch them, and kill -9 must not.

Each run has its own directory and report, and can be replayed:
  STEADFAST_MUTANT=no-read-index steadfast jepsen run --schedule FOLDER/schedule.json

Exits with 0 if every mutant was caught as expected and every control run passed, 11 if not, and 13
if some mutants could not be tested here or nothing ran.";

/// Maximum runs on nodes without a deliberate bug: one that exercised too little is repeated, as in `test-all`.
const CONTROL_RUNS_MAX: usize = 2;

/// The matrix, and what is caught.
#[derive(Clone, Debug, clap::Args)]
pub struct MutantsCliArgs {
    /// Test only this mutant; repeatable [default: all]
    #[arg(long, value_name = "NAME", value_parser = parse_mutant_name)]
    id: Vec<String>,

    /// Node environment [default: netns if `doctor` reports it available]
    #[arg(long, value_name = "NAME")]
    env: Option<JepsenEnvironmentKind>,

    /// Time limit per mutant across runs, such as 90s
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = parse_duration)]
    budget: Duration,

    /// Number of control runs without a mutant
    #[arg(long, value_name = "COUNT", default_value = "20")]
    control: usize,

    /// Seed of the first run, incremented for each run
    #[arg(long, value_name = "NUMBER", default_value = "1")]
    seed: u64,

    /// Output directory, which must be empty or absent [default: a new one in jepsen-runs]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// A line of the table that `jepsen mutants` prints.
#[derive(Debug, serde::Serialize)]
pub(crate) struct MutantReportRow {
    mutant: &'static str,
    faults: String,
    /// Whether the outcome is the expected one; `None`: nobody knows.
    good: Option<bool>,
    said: String,
    by: Vec<String>,
    pub(crate) runs: usize,
    took_s: f64,
    folder: Option<PathBuf>,
}

impl MutantsCliArgs {
    pub(crate) fn run(&self, globals: &GlobalCliOptions) -> Result<Exit, JepsenError> {
        let setup = detect_harness_setup(self.env)?;
        check_built_with_mutants(&setup.program)?;
        let folder = super::run::create_run_folder(self.dir.as_deref(), "mutants", self.seed)
            .map_err(JepsenError::InvalidOptions)?;
        print_stderr(&format!("seed {}, in {}", self.seed, folder.display()));
        let rows = run_interruptibly(async { Ok(self.run_mutants_and_controls(&setup, &folder).await) })?;
        let text = serde_json::to_vec_pretty(&json!({ "rows": rows })).expect("it becomes JSON");
        check::write_file(folder.join("mutants.json"), &text)?;
        if globals.output == OutputFormat::Json {
            print_stdout(&String::from_utf8_lossy(&text));
        } else {
            print_stdout(&format_report_table(&rows));
        }
        print_stderr(&format!("all of it: {}", folder.join("mutants.json").display()));
        Ok(mutants_exit_code(&rows))
    }

    async fn run_mutants_and_controls(&self, setup: &HarnessSetup, folder: &Path) -> Vec<MutantReportRow> {
        let meant = |name: &str| self.id.is_empty() || self.id.iter().any(|id| id == name);
        let mut seed = self.seed;
        let mut rows = Vec::new();
        let cells: Vec<&MutantScenario> = MUTANT_SCENARIOS.iter().filter(|cell| meant(cell.mutant)).collect();
        for cell in &cells {
            let row = self.run_until_caught(cell, setup, folder, &mut seed).await;
            print_stderr(&format_report_row(&row));
            rows.push(row);
        }
        for (mutant, why, test) in CAUGHT_BY_UNIT_TEST.iter().filter(|(name, ..)| meant(name)) {
            let said = format!("not hunted: {why}; the test {test} fails for it");
            rows.push(MutantReportRow::not_run(mutant, "-".to_owned(), Some(true), &said));
        }
        for mutant in CAUGHT_BY_SIMULATION
            .iter()
            .chain(CAUGHT_BY_TOOL_DRILLS)
            .chain(CAUGHT_BY_CHANGE_SEEDS)
            .chain(CAUGHT_BY_PROGRESS_SEEDS)
            .chain(CAUGHT_BY_COPY_SEEDS)
            .copied()
            .filter(|name| meant(name))
        {
            let said = "not hunted: the simulation catches it";
            rows.push(MutantReportRow::not_run(mutant, "-".to_owned(), Some(true), said));
        }
        let usable = cells.iter().filter(|cell| cell.why_unsupported(setup).is_none());
        for (number, cell) in usable.cycle().take(self.control).enumerate() {
            let row = run_control_without_mutant(cell, setup, folder, number + 1, &mut seed).await;
            print_stderr(&format_report_row(&row));
            rows.push(row);
        }
        rows
    }

    /// Repeats a scenario until a check catches its deliberate bug. Gives up when the time for that bug is up.
    async fn run_until_caught(
        &self,
        cell: &MutantScenario,
        setup: &HarnessSetup,
        folder: &Path,
        seed: &mut u64,
    ) -> MutantReportRow {
        let faults = format_fault_kinds(cell);
        if let Some(why) = cell.why_unsupported(setup) {
            return MutantReportRow::not_run(cell.mutant, faults, None, &format!("skipped: {why}"));
        }
        let began = Instant::now();
        let mut row = MutantReportRow::not_run(cell.mutant, faults, None, "not caught");
        loop {
            row.runs += 1;
            let name = match cell.expected {
                MutantExpectation::Caught(_) => format!("{}-{seed}", cell.mutant),
                MutantExpectation::Missed => format!("{}-kill-{seed}", cell.mutant),
            };
            match cell.run_once(setup, true, *seed, &folder.join(name)).await {
                Ok(found) => row.record_mutant_result(cell.expected, found),
                Err(error) => row.said = format!("the run failed: {error}"),
            }
            *seed += 1;
            row.took_s = began.elapsed().as_secs_f64();
            // Repeat if another run fits in the time. A mutant that must be missed runs only once.
            let runs = u32::try_from(row.runs).unwrap_or(u32::MAX);
            let fits = began.elapsed() + began.elapsed() / runs <= self.budget;
            if row.good == Some(true) || cell.expected == MutantExpectation::Missed || !fits {
                return row;
            }
        }
    }
}

/// Runs the faults of `cell` on unmodified nodes, and repeats with another seed if the run exercised too little.
async fn run_control_without_mutant(
    cell: &MutantScenario,
    setup: &HarnessSetup,
    folder: &Path,
    number: usize,
    seed: &mut u64,
) -> MutantReportRow {
    let mut row = MutantReportRow::not_run("none", format_fault_kinds(cell), None, "");
    while row.runs < CONTROL_RUNS_MAX && row.good.is_none() {
        row.runs += 1;
        let name = format!("control-{number}-{}-{seed}", cell.mutant);
        let found = cell.run_once(setup, false, *seed, &folder.join(name)).await;
        *seed += 1;
        match found {
            Ok(found) => row.record_control_result(found),
            Err(error) => {
                row.said = format!("the run failed: {error}");
                break;
            }
        }
    }
    row
}

impl MutantReportRow {
    pub(crate) fn not_run(mutant: &'static str, faults: String, good: Option<bool>, said: &str) -> Self {
        let (said, by) = (said.to_owned(), Vec::new());
        Self { mutant, faults, good, said, by, runs: 0, took_s: 0.0, folder: None }
    }

    fn record_mutant_result(&mut self, expected: MutantExpectation, found: MutantRunResult) {
        let caught = !found.by.is_empty();
        (self.good, self.said) = match (expected, caught) {
            (MutantExpectation::Caught(_), true) => (Some(true), "caught".to_owned()),
            (MutantExpectation::Caught(_), false) => (Some(false), "NOT CAUGHT".to_owned()),
            (MutantExpectation::Missed, true) => (Some(false), "caught, and should not be".to_owned()),
            (MutantExpectation::Missed, false) => match &found.unknown {
                Some(why) => (None, format!("unknown: {why}")),
                None => (Some(true), "not caught, as expected".to_owned()),
            },
        };
        (self.by, self.folder) = (found.by, Some(found.folder));
    }

    fn record_control_result(&mut self, found: MutantRunResult) {
        (self.good, self.said) = match (&found.unknown, found.green) {
            (_, true) => (Some(true), "green".to_owned()),
            (Some(why), false) => (None, format!("unknown: {why}")),
            (None, false) => (Some(false), "NOT GREEN".to_owned()),
        };
        self.took_s += found.took_s;
        (self.by, self.folder) = (found.by, Some(found.folder));
    }
}

fn format_fault_kinds(cell: &MutantScenario) -> String {
    let kinds = cell.fault_schedule(3, 1).fault_kinds();
    kinds.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(",")
}

fn check_built_with_mutants(program: &Path) -> Result<(), JepsenError> {
    // Given an unknown mutant, a build with mutants lists them and exits.
    let asked = Command::new(program)
        .args(["start", "--data", "/nonexistent/steadfast"])
        .env(MUTANT_ENV_VAR, "?")
        .output()
        .map_err(|source| JepsenError::Io { path: program.to_owned(), source })?;
    if String::from_utf8_lossy(&asked.stderr).contains("there is no mutant") {
        return Ok(());
    }
    Err(JepsenError::InvalidOptions(format!(
        "this build ({}) cannot be broken on purpose: build one by `cargo build --features mutants` \
         and run `target/debug/steadfast jepsen mutants`",
        program.display()
    )))
}

fn parse_mutant_name(name: &str) -> Result<String, String> {
    let names = mutant_names();
    if names.contains(name) {
        return Ok(name.to_owned());
    }
    let names: Vec<_> = names.into_iter().collect();
    Err(format!("there is no mutant \"{name}\"; there are {}", names.join(", ")))
}

/// Fails if no mutant was run.
pub(crate) fn mutants_exit_code(rows: &[MutantReportRow]) -> Exit {
    let is_nothing = rows.iter().all(|row| row.runs == 0);
    if rows.iter().any(|row| row.good == Some(false)) {
        Exit::Violation
    } else if is_nothing || rows.iter().any(|row| row.good.is_none()) {
        Exit::Undecided
    } else {
        Exit::Done
    }
}

fn format_report_row(row: &MutantReportRow) -> String {
    let took = if row.runs == 0 { "-".to_owned() } else { format!("{:.0} s", row.took_s) };
    let by = row.by.first().map_or_else(String::new, |by| format!("  {by}"));
    let (mutant, faults) = (row.mutant, &row.faults);
    format!("{mutant:<23} {faults:<30} {took:>6} {:>2} {}{by}", row.runs, row.said)
}

fn format_report_table(rows: &[MutantReportRow]) -> String {
    let head = format!("{:<23} {:<30} {:>6} {:>2} came of it", "mutant", "faults", "took", "in");
    let lines = rows.iter().map(format_report_row);
    let good = |row: &&MutantReportRow| row.good == Some(true);
    let (controls, mutants): (Vec<&MutantReportRow>, Vec<&MutantReportRow>) =
        rows.iter().partition(|row| row.mutant == "none");
    let end = format!(
        "{} of {} hunts as they must be; {} of {} controls green",
        mutants.iter().copied().filter(good).count(),
        mutants.len(),
        controls.iter().copied().filter(good).count(),
        controls.len()
    );
    std::iter::once(head).chain(lines).chain([end]).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::folder;

    #[test]
    fn mutants_control_run_is_checked_against_its_options() {
        let dir = tempfile::tempdir().expect("there is room for a folder");
        let mut lines = String::new();
        for index in 0..200 {
            let kind = if index % 2 == 0 { "invoke" } else { "ok" };
            let facts = if index % 2 == 0 { "" } else { r#","shard":1,"applied":0"# };
            let read = r#""f":"read","key":"k","mode":"linearizable","value":null"#;
            let line = format!(r#"{{"index":{index},"time":{index},"process":1,"type":"{kind}",{read}"#);
            lines += &format!("{line}{facts}}}\n");
        }
        // The key that was only ever absent needs a version somewhere for the certificate.
        lines += "{\"index\":200,\"time\":200,\"process\":1,\"type\":\"invoke\",\"f\":\"write\",\"key\":\"k\",\"value\":7}\n";
        lines += "{\"index\":201,\"time\":201,\"process\":1,\"type\":\"ok\",\"f\":\"write\",\"key\":\"k\",\"value\":7,\"shard\":1,\"revision\":1,\"applied\":1}\n";
        let put = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).expect("there is room for a file");
        };
        put(folder::HISTORY_FILE, &lines);
        let green = || MutantRunResult::from_run_folder(dir.path(), &TestRunOutcome::default()).expect("it is checked");
        assert!(green().green, "{:?}", green());
        for (asked, missed) in [
            (r#"{"minima":{"ended":true}}"#, "it lacks the mark of its end"),
            (r#"{"minima":{"shards":2}}"#, "acknowledged by shard 2"),
            (r#"{"minima":{"modes":["lease"]}}"#, "answered lease reads"),
            (r#"{"minima":{"faults":{"kill":1}}}"#, "kill with evidence"),
        ] {
            put(folder::SETTINGS_FILE, asked);
            let found = green();
            let why = found.unknown.expect("it is not green");
            assert!(!found.green && found.by.is_empty() && why.contains(missed), "{why}");
        }
    }
}
