//! Mutation testing: deliberately broken nodes, and the runs that must catch them.
//!
//! A passing run means something only if a broken cluster would have failed it. With the feature
//! `mutants`, an environment variable selects a mutant that breaks one guarantee. [`MATRIX`] lists
//! the workload and faults under which each must be caught. [`Cell::hunt`] runs and checks a
//! cluster of mutants and reports what caught it; a control run on unmodified nodes must catch
//! nothing.
//!
//! A mutant is caught by
//!
//! - a checker that says `invalid`;
//! - a node that exited or panicked without being killed, or does not recover: the server itself
//!   noticed the problem;
//! - a node that survives a fault on which it must exit: see [`Nemesis::must_end`].
//!
//! `unknown` catches nothing.
//!
//! Durability mutants run twice: power cuts must catch them, and `kill -9` must not, because the
//! page cache survives a process. That shows that the missing sync is what was caught, and that
//! `kill -9` proves nothing about durability.
//!
//! The harness knows a mutant only by name. A test in the crate that links both checks that the
//! names match the server's.
//!
//! [`Nemesis::must_end`]: crate::nemesis::Nemesis::must_end

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use steadfast_cli::command::Globals;
use steadfast_cli::exit::Exit;
use steadfast_cli::output::style::Format;
use tokio::time::Instant;

use crate::checker::{Results, Verdict};
use crate::command::run::{run_interruptibly, time};
use crate::command::{self, CommandError, print, say};
use crate::doctor::Setup;
use crate::env::Kind;
use crate::nemesis::{Fault, Nemesis, Schedule, Shape, Step, Target};
use crate::run::{self, Options, Outcome};
use crate::workload::Workload;

use Nemesis::{
    DamagedLog, Kill, OldDirectory, Partition, Pause, PowerCut, PowerCutAll, SlowSync, Snapshot,
    SyncError,
};
use Workload::{Bank, Register, Set};

/// The environment variable that names the mutant that a node is to be.
pub const ENV: &str = "STEADFAST_MUTANT";

/// The setting that says how long a lease is.
pub const ELECTION_MS_MAX: &str = "STEADFAST_ELECTION_MS_MAX";

/// How many clients there are as a rule.
const CLIENTS: usize = 15;

/// What is broken.
#[derive(Clone, Copy, Debug)]
pub enum Faults {
    /// Faults of these kinds, drawn from the seed.
    Drawn(&'static [Nemesis]),
    /// A fixed sequence with this period in milliseconds: start, duration, fault, target.
    Laid(u64, &'static [(u64, u64, Nemesis, Target)]),
}

/// What is to come of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// It is caught: by one of these, as a rule.
    Caught(&'static str),
    /// It is not: `kill -9` takes nothing from a disk.
    Missed,
}

/// One test of a mutant.
#[derive(Clone, Copy, Debug)]
pub struct Cell {
    /// Which mutant.
    pub mutant: &'static str,
    /// What is to come of it.
    pub expected: Expected,
    /// What clients do.
    pub workload: Workload,
    /// What is broken.
    pub faults: Faults,
    /// How long things break, in seconds.
    pub time_s: u64,
    /// How many shards.
    pub shards: u32,
    /// How many clients.
    pub clients: usize,
    /// Settings of the nodes.
    pub settings: &'static [(&'static str, &'static str)],
}

const fn cell(mutant: &'static str, by: &'static str, workload: Workload, faults: Faults) -> Cell {
    let expected = Expected::Caught(by);
    let (time_s, shards, clients) = (10, 3, CLIENTS);
    Cell { mutant, expected, workload, faults, time_s, shards, clients, settings: &[] }
}

impl Cell {
    const fn for_s(self, time_s: u64) -> Self {
        Self { time_s, ..self }
    }

    const fn on_shards(self, shards: u32) -> Self {
        Self { shards, ..self }
    }

    const fn with_clients(self, clients: usize) -> Self {
        Self { clients, ..self }
    }

    const fn missed(self) -> Self {
        Self { expected: Expected::Missed, ..self }
    }

    /// Returns what is to be done when.
    pub fn schedule(&self, nodes: u32, seed: u64) -> Schedule {
        let main_ms = self.time_s * 1000;
        match self.faults {
            Faults::Drawn(kinds) => Schedule::draw(kinds, nodes, self.shards, main_ms, seed),
            Faults::Laid(period_ms, steps) => {
                let rounds = (0..).map(|round| round * period_ms);
                let rounds = rounds.take_while(|begins| begins + period_ms <= main_ms);
                let steps = rounds.flat_map(|begins| {
                    steps.iter().map(move |&(at_ms, lasts_ms, name, target)| {
                        let shape = (name == Partition).then_some(Shape::Apart);
                        Step {
                            at_ms: begins + at_ms,
                            lasts_ms,
                            fault: Fault {
                                name,
                                target,
                                shape,
                                part: None,
                                change: None,
                                offset_ms: None,
                            },
                        }
                    })
                });
                Schedule { seed, steps: steps.collect() }
            }
        }
    }
}

/// A leader is cut off for longer than it takes to elect another.
const LEADER_ISOLATED: Faults = Faults::Laid(5000, &[(500, 3500, Partition, Target::Leader(1))]);
/// A leader is paused mid-round, with responses in flight, until another is elected; it then sees
/// those responses and the queued reads at once.
const LEADER_PAUSED: Faults = Faults::Laid(3000, &[(500, 1900, Pause, Target::Leader(1))]);
/// A leader is cut off while the others die and come back at once.
const VOTERS_RESTART: Faults = Faults::Laid(
    7000,
    &[(500, 5000, Partition, Target::Leader(1)), (510, 30, Kill, Target::Others(1))],
);
/// All machines lose power, and have time to serve again in between.
const POWER: Faults = Faults::Laid(5000, &[(1500, 100, PowerCutAll, Target::All)]);
/// The same, but it is only processes that end.
const KILLS: Faults = Faults::Laid(5000, &[(1500, 100, Kill, Target::All)]);
/// A leader is partitioned; another is elected on slow disks and paused; one of its voters is
/// killed, restarts and hears from the old leader; then the new leader resumes.
const fn forgets_a_vote(strike: Nemesis) -> [(u64, u64, Nemesis, Target); 4] {
    [
        (500, 2700, Partition, Target::Leader(1)),
        (700, 2800, SlowSync, Target::All),
        (2900, 4000, Pause, Target::Leader(1)),
        (3000, 150, strike, Target::Follower(1)),
    ]
}
const VOTER_LOSES_POWER: Faults = Faults::Laid(9000, &forgets_a_vote(PowerCut));
const VOTER_DIES: Faults = Faults::Laid(9000, &forgets_a_vote(Kill));

/// What each mutant must be caught under.
///
/// Faults are random where any of a kind will do. If a bug shows only for one order of events, the
/// schedule is fixed and the seed affects only the clients.
///
/// All hunts.
pub const MATRIX: &[Cell] = &[
    cell("follower-read", "linearizable", Register, LEADER_ISOLATED),
    cell("no-read-index", "linearizable", Register, LEADER_ISOLATED),
    // One shard, because a page needs the leaders of all.
    cell("no-read-index", "set", Set, LEADER_ISOLATED).on_shards(1),
    // Many clients, so that some have requests queued when it resumes.
    cell("read-joins-round", "linearizable", Register, LEADER_PAUSED)
        .for_s(30)
        .on_shards(1)
        .with_clients(45),
    cell("lease-too-long", "linearizable", Register, LEADER_ISOLATED),
    Cell {
        settings: &[(ELECTION_MS_MAX, "5000")],
        ..cell("no-restart-guard", "linearizable", Register, VOTERS_RESTART).for_s(21)
    },
    cell("ack-before-quorum", "set", Set, LEADER_ISOLATED),
    cell("ack-before-quorum", "bank", Bank, LEADER_ISOLATED),
    cell("ack-before-fsync", "set", Set, POWER),
    cell("ack-before-fsync", "", Set, KILLS).missed(),
    cell("no-fsync", "set", Set, POWER),
    cell("no-fsync", "", Set, KILLS).missed(),
    cell("vote-not-persisted", "set", Set, VOTER_LOSES_POWER).for_s(27).on_shards(1),
    cell("vote-not-persisted", "", Set, VOTER_DIES).for_s(27).on_shards(1).missed(),
    cell("snapshot-misses-last", "replicas", Register, Faults::Drawn(&[Snapshot, Kill])),
    cell(
        "snapshot-no-rename",
        "replicas",
        Set,
        Faults::Laid(
            4000,
            &[
                (500, 10, Snapshot, Target::All),
                (1500, 10, Snapshot, Target::All),
                (2500, 10, Snapshot, Target::All),
                (3000, 100, PowerCutAll, Target::All),
            ],
        ),
    )
    .for_s(8),
    cell("wall-clock-in-apply", "replicas", Register, Faults::Drawn(&[Kill])),
    cell(
        "damaged-log-accepted",
        "damaged-log",
        Set,
        Faults::Laid(8000, &[(2000, 1000, DamagedLog, Target::Node(1))]),
    )
    .for_s(14),
    cell(
        "fsync-error-ignored",
        "sync-error",
        Set,
        Faults::Laid(5000, &[(500, 2500, SyncError, Target::Leader(1))]),
    ),
    cell("cas-before-replication", "linearizable", Register, LEADER_ISOLATED),
    cell("cas-before-replication", "bank", Bank, LEADER_ISOLATED),
    cell("timeout-as-failure", "set", Set, LEADER_ISOLATED),
    cell(
        "wiped-node-returns",
        "old-directory",
        Set,
        Faults::Laid(8000, &[(1000, 1000, OldDirectory, Target::Node(1))]),
    )
    .for_s(14),
];

/// Mutants that clients do not see, why not, and the test that fails for them: under
/// `STEADFAST_MUTANT=NAME cargo test -p steadfast-raft --features mutants TEST`.
pub const BY_TEST: &[(&str, &str, &str)] = &[
    (
        "no-directory-fsync",
        "ext4 keeps a name with the next fsync of any file, which comes before anybody relies on it",
        "nothing_durable_is_lost_and_nothing_else_comes_back",
    ),
    (
        "stale-slot-map",
        "no slot moves yet, so no request comes to a shard that does not own its slot",
        "a_slot_that_is_not_owned_is_not_looked_up",
    ),
];

/// Returns the names of all mutants.
pub fn names() -> BTreeSet<&'static str> {
    let hunted = MATRIX.iter().map(|cell| cell.mutant);
    hunted.chain(BY_TEST.iter().map(|(name, ..)| *name)).collect()
}

/// The fault-free time before the first fault.
const HEALTHY: Duration = Duration::from_secs(1);
const NODES: u32 = 3;

/// The result of one run.
#[derive(Clone, Debug, serde::Serialize)]
pub struct HuntResult {
    /// What caught it, and how. Empty: nothing did.
    pub by: Vec<String>,
    /// Whether all is proven right.
    pub green: bool,
    /// Why not, if nothing was caught either.
    pub unknown: Option<String>,
    /// How long it took, in seconds, from an empty folder to the verdict.
    pub took_s: f64,
    /// The run's folder.
    pub folder: PathBuf,
}

impl Cell {
    /// Returns the faults that cannot be done there, and why.
    pub fn missing(&self, setup: &Setup) -> Option<String> {
        let kinds = self.schedule(NODES, 0).kinds();
        kinds.into_iter().find_map(|nemesis| {
            setup.missing(nemesis).map(|why| format!("{} {why}", nemesis.name()))
        })
    }

    /// Runs it once, with mutant or unmodified nodes, in an empty folder.
    ///
    /// # Errors
    ///
    /// If the run does not come to its end: that catches nothing.
    pub async fn hunt(
        &self,
        setup: &Setup,
        mutant: bool,
        seed: u64,
        folder: &Path,
    ) -> Result<HuntResult, CommandError> {
        let began = Instant::now();
        let options = self.options(setup, mutant, seed, folder);
        let outcome = run::run(&options).await?;
        let found = HuntResult::of(folder, &outcome)?;
        Ok(HuntResult { took_s: began.elapsed().as_secs_f64(), ..found })
    }

    fn options(&self, setup: &Setup, mutant: bool, seed: u64, folder: &Path) -> Options {
        let schedule = self.schedule(NODES, seed);
        let named = mutant.then_some((ENV, self.mutant));
        let environment = self.settings.iter().copied().chain(named);
        Options {
            nemeses: schedule.kinds(),
            nodes: NODES,
            shards: self.shards,
            concurrency: self.clients,
            time: Duration::from_secs(self.time_s),
            environment: environment.map(|(name, value)| (name.into(), value.into())).collect(),
            healthy: HEALTHY,
            // A journal that commits by itself would save what nobody synced.
            commit_s: (setup.kind == Kind::Netns).then_some(300),
            schedule: Some(schedule),
            ..Options::new(setup.clone(), self.workload, seed, folder.to_owned())
        }
    }
}

impl HuntResult {
    /// Checks a run as `jepsen run` does: by what it was asked for, down to the mark of its end.
    pub(crate) fn of(folder: &Path, outcome: &Outcome) -> Result<Self, CommandError> {
        let (_, _, results) = command::check::check_folder(folder)?;
        let by = caught(&results, outcome);
        let green = by.is_empty() && results.verdict == Verdict::Valid;
        let unknown = match results.verdict {
            Verdict::Unknown(why) if by.is_empty() => Some(why),
            Verdict::Valid | Verdict::Invalid(_) | Verdict::Unknown(_) => None,
        };
        Ok(Self { by, green, unknown, took_s: 0.0, folder: folder.to_owned() })
    }
}

/// Returns what shows that a cluster is broken.
fn caught(results: &Results, outcome: &Outcome) -> Vec<String> {
    let mut by = Vec::new();
    for finding in &results.findings {
        if let Verdict::Invalid(found) = &finding.verdict {
            by.push(format!("{}: {}", finding.checker, found.why));
        }
    }
    for (name, tally) in &outcome.faults {
        if Nemesis::must_end(name) && tally.bit < tally.tried {
            by.push(format!("{name}: the node went on"));
        }
    }
    by.extend(outcome.panics.iter().take(1).map(|line| format!("panicked: {line}")));
    by.extend(outcome.ended.first().map(|line| format!("ended: {line}")));
    if !outcome.served() {
        by.push("not every node served again".to_owned());
    }
    by
}

/// The long help text.
pub const HELP: &str = "\
Runs clusters with one deliberate bug each and shows which check catches it. Then runs control
clusters under the same faults, which must pass.

Examples:
  cargo build --features mutants
  sudo target/debug/steadfast jepsen mutants
  target/debug/steadfast jepsen mutants --id ack-before-quorum --id follower-read --control 2

Requires a build with the mutants feature.

Durability mutants are tested twice: power cuts must catch them, and kill -9 must not.

Each run has its own directory and report, and can be replayed:
  STEADFAST_MUTANT=no-read-index steadfast jepsen run --schedule FOLDER/schedule.json

Exits with 0 if every mutant was caught as expected and every control run passed, 11 if not, and 13
if some mutants could not be tested here or nothing ran.";

/// Maximum control runs: one with insufficient coverage is repeated, as in `test-all`.
const CONTROL_RUNS_MAX: usize = 2;

/// The matrix, and what is caught.
#[derive(Clone, Debug, clap::Args)]
pub struct Mutants {
    /// Test only this mutant; repeatable [default: all]
    #[arg(long, value_name = "NAME", value_parser = known)]
    id: Vec<String>,

    /// Node environment [default: netns if `doctor` reports it available]
    #[arg(long, value_name = "NAME")]
    env: Option<Kind>,

    /// Time limit per mutant across runs, such as 90s
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = time)]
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

/// A line of the table.
#[derive(Debug, serde::Serialize)]
pub(crate) struct Row {
    mutant: &'static str,
    faults: String,
    /// Whether it is as it must be; `None`: nobody knows.
    good: Option<bool>,
    said: String,
    by: Vec<String>,
    pub(crate) runs: usize,
    took_s: f64,
    folder: Option<PathBuf>,
}

impl Mutants {
    pub(crate) fn run(&self, globals: &Globals) -> Result<Exit, CommandError> {
        let setup = Setup::find(self.env)?;
        check_built(&setup.program)?;
        let folder = command::run::folder(self.dir.as_deref(), "mutants", self.seed)
            .map_err(CommandError::Asked)?;
        say(&format!("seed {}, in {}", self.seed, folder.display()));
        let rows = run_interruptibly(async { Ok(self.hunt_all(&setup, &folder).await) })?;
        let text = serde_json::to_vec_pretty(&json!({ "rows": rows })).expect("it becomes JSON");
        command::check::write(folder.join("mutants.json"), &text)?;
        if globals.output == Format::Json {
            print(&String::from_utf8_lossy(&text));
        } else {
            print(&table(&rows));
        }
        say(&format!("all of it: {}", folder.join("mutants.json").display()));
        Ok(exit(&rows))
    }

    async fn hunt_all(&self, setup: &Setup, folder: &Path) -> Vec<Row> {
        let meant = |name: &str| self.id.is_empty() || self.id.iter().any(|id| id == name);
        let mut seed = self.seed;
        let mut rows = Vec::new();
        let cells: Vec<&Cell> = MATRIX.iter().filter(|cell| meant(cell.mutant)).collect();
        for cell in &cells {
            let row = self.hunt(cell, setup, folder, &mut seed).await;
            say(&line(&row));
            rows.push(row);
        }
        for (mutant, why, test) in BY_TEST.iter().filter(|(name, ..)| meant(name)) {
            let said = format!("not hunted: {why}; the test {test} fails for it");
            rows.push(Row::not_hunted(mutant, "-".to_owned(), Some(true), &said));
        }
        let usable = cells.iter().filter(|cell| cell.missing(setup).is_none());
        for (number, cell) in usable.cycle().take(self.control).enumerate() {
            let row = control(cell, setup, folder, number + 1, &mut seed).await;
            say(&line(&row));
            rows.push(row);
        }
        rows
    }

    /// Hunts a mutant until it is caught or its time is up.
    async fn hunt(&self, cell: &Cell, setup: &Setup, folder: &Path, seed: &mut u64) -> Row {
        let faults = faults(cell);
        if let Some(why) = cell.missing(setup) {
            return Row::not_hunted(cell.mutant, faults, None, &format!("skipped: {why}"));
        }
        let began = Instant::now();
        let mut row = Row::not_hunted(cell.mutant, faults, None, "not caught");
        loop {
            row.runs += 1;
            let name = match cell.expected {
                Expected::Caught(_) => format!("{}-{seed}", cell.mutant),
                Expected::Missed => format!("{}-kill-{seed}", cell.mutant),
            };
            match once(cell, setup, true, *seed, &folder.join(name)).await {
                Ok(found) => row.note(cell.expected, found),
                Err(error) => row.said = format!("the run failed: {error}"),
            }
            *seed += 1;
            row.took_s = began.elapsed().as_secs_f64();
            // Repeat if another run fits in the time. A mutant that must be missed runs only once.
            let runs = u32::try_from(row.runs).unwrap_or(u32::MAX);
            let fits = began.elapsed() + began.elapsed() / runs <= self.budget;
            if row.good == Some(true) || cell.expected == Expected::Missed || !fits {
                return row;
            }
        }
    }
}

/// Runs a cell's faults on unmodified nodes, repeating with another seed if coverage is insufficient.
async fn control(cell: &Cell, setup: &Setup, folder: &Path, number: usize, seed: &mut u64) -> Row {
    let mut row = Row::not_hunted("none", faults(cell), None, "");
    while row.runs < CONTROL_RUNS_MAX && row.good.is_none() {
        row.runs += 1;
        let name = format!("control-{number}-{}-{seed}", cell.mutant);
        let found = once(cell, setup, false, *seed, &folder.join(name)).await;
        *seed += 1;
        match found {
            Ok(found) => row.note_control(found),
            Err(error) => {
                row.said = format!("the run failed: {error}");
                break;
            }
        }
    }
    row
}

async fn once(
    cell: &Cell,
    setup: &Setup,
    mutant: bool,
    seed: u64,
    folder: &Path,
) -> Result<HuntResult, CommandError> {
    let io = |source| CommandError::Io { path: folder.to_owned(), source };
    fs::create_dir_all(folder).map_err(io)?;
    cell.hunt(setup, mutant, seed, folder).await
}

impl Row {
    pub(crate) fn not_hunted(
        mutant: &'static str,
        faults: String,
        good: Option<bool>,
        said: &str,
    ) -> Self {
        let (said, by) = (said.to_owned(), Vec::new());
        Self { mutant, faults, good, said, by, runs: 0, took_s: 0.0, folder: None }
    }

    fn note(&mut self, expected: Expected, found: HuntResult) {
        let caught = !found.by.is_empty();
        (self.good, self.said) = match (expected, caught) {
            (Expected::Caught(_), true) => (Some(true), "caught".to_owned()),
            (Expected::Caught(_), false) => (Some(false), "NOT CAUGHT".to_owned()),
            (Expected::Missed, true) => (Some(false), "caught, and should not be".to_owned()),
            (Expected::Missed, false) => match &found.unknown {
                Some(why) => (None, format!("unknown: {why}")),
                None => (Some(true), "not caught, as expected".to_owned()),
            },
        };
        (self.by, self.folder) = (found.by, Some(found.folder));
    }

    fn note_control(&mut self, found: HuntResult) {
        (self.good, self.said) = match (&found.unknown, found.green) {
            (_, true) => (Some(true), "green".to_owned()),
            (Some(why), false) => (None, format!("unknown: {why}")),
            (None, false) => (Some(false), "NOT GREEN".to_owned()),
        };
        self.took_s += found.took_s;
        (self.by, self.folder) = (found.by, Some(found.folder));
    }
}

/// Returns the kinds of a cell's faults.
fn faults(cell: &Cell) -> String {
    let kinds = cell.schedule(3, 1).kinds();
    kinds.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(",")
}

/// Rejects a binary built without mutants.
fn check_built(program: &Path) -> Result<(), CommandError> {
    // Given an unknown mutant, a build with mutants lists them and exits.
    let asked = Command::new(program)
        .args(["start", "--data", "/nonexistent/steadfast"])
        .env(ENV, "?")
        .output()
        .map_err(|source| CommandError::Io { path: program.to_owned(), source })?;
    if String::from_utf8_lossy(&asked.stderr).contains("there is no mutant") {
        return Ok(());
    }
    Err(CommandError::Asked(format!(
        "this build ({}) cannot be broken on purpose: build one by `cargo build --features mutants` \
         and run `target/debug/steadfast jepsen mutants`",
        program.display()
    )))
}

fn known(name: &str) -> Result<String, String> {
    let names = names();
    if names.contains(name) {
        return Ok(name.to_owned());
    }
    let names: Vec<_> = names.into_iter().collect();
    Err(format!("there is no mutant \"{name}\"; there are {}", names.join(", ")))
}

/// Where nothing was started nothing was shown.
pub(crate) fn exit(rows: &[Row]) -> Exit {
    let is_nothing = rows.iter().all(|row| row.runs == 0);
    if rows.iter().any(|row| row.good == Some(false)) {
        Exit::Violation
    } else if is_nothing || rows.iter().any(|row| row.good.is_none()) {
        Exit::Undecided
    } else {
        Exit::Done
    }
}

fn line(row: &Row) -> String {
    let took = if row.runs == 0 { "-".to_owned() } else { format!("{:.0} s", row.took_s) };
    let by = row.by.first().map_or_else(String::new, |by| format!("  {by}"));
    let (mutant, faults) = (row.mutant, &row.faults);
    format!("{mutant:<23} {faults:<30} {took:>6} {:>2} {}{by}", row.runs, row.said)
}

fn table(rows: &[Row]) -> String {
    let head = format!("{:<23} {:<30} {:>6} {:>2} came of it", "mutant", "faults", "took", "in");
    let lines = rows.iter().map(line);
    let good = |row: &&Row| row.good == Some(true);
    let (controls, mutants): (Vec<&Row>, Vec<&Row>) =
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
    fn faults_that_are_laid_out_end_before_the_run_does() {
        for cell in MATRIX {
            let schedule = cell.schedule(3, 1);
            assert!(!schedule.steps.is_empty(), "{}: nothing is broken", cell.mutant);
            for step in &schedule.steps {
                let end_ms = step.at_ms + step.lasts_ms;
                assert!(end_ms <= cell.time_s * 1000, "{}: {step:?}", cell.mutant);
            }
            let begins = schedule.steps.iter().map(|step| step.at_ms);
            assert!(begins.is_sorted(), "{}: out of order", cell.mutant);
        }
    }

    #[test]
    fn disk_mutants_run_with_and_without_power_cuts() {
        for missed in MATRIX.iter().filter(|cell| cell.expected == Expected::Missed) {
            let twin = MATRIX.iter().find(|cell| {
                cell.mutant == missed.mutant && matches!(cell.expected, Expected::Caught(_))
            });
            let twin = twin.expect("it is caught, too");
            let cut = |kind: &Nemesis| matches!(kind, PowerCut | PowerCutAll);
            assert!(twin.schedule(3, 1).kinds().iter().any(cut), "{}", missed.mutant);
            assert!(!missed.schedule(3, 1).kinds().iter().any(cut), "{}", missed.mutant);
            // But for the power the two are the same, step by step.
            assert!(matches!((twin.faults, missed.faults), (Faults::Laid(..), Faults::Laid(..))));
            let moments = |cell: &Cell| {
                let steps = cell.schedule(3, 1).steps;
                steps.into_iter().map(|step| (step.at_ms, step.lasts_ms)).collect::<Vec<_>>()
            };
            assert_eq!(moments(twin), moments(missed), "{}", missed.mutant);
        }
    }

    #[test]
    fn a_mutant_is_hunted_or_has_a_test() {
        assert_eq!(names().len(), 19);
    }

    #[test]
    fn control_run_is_checked_against_its_options() {
        let dir = tempfile::tempdir().expect("there is room for a folder");
        let mut lines = String::new();
        for index in 0..200 {
            let kind = if index % 2 == 0 { "invoke" } else { "ok" };
            let facts = if index % 2 == 0 { "" } else { r#","shard":1,"applied":0"# };
            let read = r#""f":"read","key":"k","mode":"linearizable","value":null"#;
            let line =
                format!(r#"{{"index":{index},"time":{index},"process":1,"type":"{kind}",{read}"#);
            lines += &format!("{line}{facts}}}\n");
        }
        // The key that was only ever absent needs a version somewhere for the certificate.
        lines += "{\"index\":200,\"time\":200,\"process\":1,\"type\":\"invoke\",\"f\":\"write\",\"key\":\"k\",\"value\":7}\n";
        lines += "{\"index\":201,\"time\":201,\"process\":1,\"type\":\"ok\",\"f\":\"write\",\"key\":\"k\",\"value\":7,\"shard\":1,\"revision\":1,\"applied\":1}\n";
        let put = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).expect("there is room for a file");
        };
        put(folder::HISTORY, &lines);
        let green = || HuntResult::of(dir.path(), &Outcome::default()).expect("it is checked");
        assert!(green().green, "{:?}", green());
        for (asked, missed) in [
            (r#"{"minima":{"ended":true}}"#, "it lacks the mark of its end"),
            (r#"{"minima":{"shards":2}}"#, "acknowledged by shard 2"),
            (r#"{"minima":{"modes":["lease"]}}"#, "answered lease reads"),
            (r#"{"minima":{"faults":{"kill":1}}}"#, "kill with evidence"),
        ] {
            put(folder::SETTINGS, asked);
            let found = green();
            let why = found.unknown.expect("it is not green");
            assert!(!found.green && found.by.is_empty() && why.contains(missed), "{why}");
        }
    }
}
