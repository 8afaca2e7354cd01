//! Whole clusters with their clients, operators and faults, each in one process on the simulated seams (decision 6).
//! `docs/internals/fault-testing.md#simulation` says how to use this.
//!
//! ```text
//!   seed --draw--> script --run--> clients --> ports --> Node <--> Node      faults
//!                    ^                |                  simulated network, disks and clocks
//!                    |             history --> model, audit, registers --> violations, coverage
//!                    +--shrink--------------------------------------------------+
//! ```
//!
//! Time is tokio's, paused, and one thread runs a script. So a script has the same trace in any process.

#![expect(clippy::wildcard_enum_match_arm, reason = "a reply of any other form is compared as it is, and differs")]

mod audit;
mod changes;
mod clients;
mod cluster;
mod coverage;
mod draw;
mod faults;
mod growth;
mod mistakes;
mod model;
mod names;
mod progress;
mod registers;
mod removals;
mod run;
mod script;
mod seeds;
mod shrink;
mod tools;
mod turns;
mod value;

#[global_allocator]
static ALLOCATOR: Mimalloc = Mimalloc;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_server::allocator::Mimalloc;
use steadfast_sys::mutant::{MUTANT_ENV_VAR, Mutant};
use tokio::time::Instant;

use self::coverage::PairCounts;
use self::run::{RunReport, STILL_RUNS, run_script, tell_if_slow};
use self::script::{Line, Script};

/// So many seeds take about two minutes in an unoptimised build.
const FIXED_SEEDS: u64 = 56;
/// Of so many fresh seeds, the one runs that promises the rarest meetings.
const CANDIDATES: usize = 4;
/// How many seeds in a row may lack the lines that `SIM_ONLY` asks for.
const SKIPPED_SEEDS_MAX: usize = 10_000;
/// How many violations of a run are printed.
const VIOLATIONS_SHOWN: usize = 3;

/// Many runs, and what they add up to.
#[derive(Debug, Default)]
struct Campaign {
    next_seed: u64,
    seeds_left: u64,
    /// If it is set, the seeds are fresh ones.
    deadline: Option<Instant>,
    runs: u64,
    simulated_ms: u64,
    requests: usize,
    undecided: Vec<u64>,
    failed: Vec<u64>,
    pairs: PairCounts,
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a whole number, not {text:?}")))
}

/// Returns what a command begins with that plants the same mutant as this run's. Panics if that is unknown.
fn mutant_assignment() -> String {
    let mutant = Mutant::from_env().unwrap_or_else(|error| panic!("{error}"));
    mutant.map(|mutant| format!("{MUTANT_ENV_VAR}={} ", mutant.name())).unwrap_or_default()
}

fn package() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Writes a file for whoever has started the runs, and returns its path.
fn save(name: &str, text: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("simulation");
    fs::create_dir_all(&folder)
        .and_then(|()| fs::write(folder.join(name), text))
        .expect("the build's folder is writable");
    folder.join(name)
}

impl Campaign {
    fn from_env() -> Self {
        let (first, seconds) = (env_number("SIM_FIRST"), env_number("SIM_SECONDS"));
        let usual = if seconds.is_some() { u64::MAX } else { first.map_or(FIXED_SEEDS, |_| 1) };
        let next_seed = first.or(seconds.map(|_| u64::from(rand::random::<u32>()) * 1_000_000)).unwrap_or(1);
        let deadline = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));
        Self { next_seed, seeds_left: env_number("SIM_SEEDS").unwrap_or(usual), deadline, ..Self::default() }
    }

    fn next_script(&mut self) -> Option<(u64, Script)> {
        let has_failed_enough = env_number("SIM_FAILURES").unwrap_or(1) <= self.failed.len() as u64;
        if has_failed_enough || self.deadline.is_some_and(|deadline| deadline < Instant::now()) {
            return None;
        }
        self.seeds_left = self.seeds_left.checked_sub(1)?;
        let wanted = std::env::var("SIM_ONLY").unwrap_or_default();
        let scripts = (self.next_seed..).take(SKIPPED_SEEDS_MAX).map(|seed| (seed, draw::draw_script(seed)));
        let is_wanted = |line: &Line| {
            let first = line.words.first().and_then(|word| word.split('=').next());
            wanted.is_empty() || wanted.split(',').any(|kind| first == Some(kind))
        };
        let scripts = scripts.filter(|(_, script)| script.lines.iter().any(is_wanted));
        let scripts: Vec<_> = scripts.take(if self.deadline.is_some() { CANDIDATES } else { 1 }).collect();
        self.next_seed = scripts.last().expect("hardly any script has a line that SIM_ONLY names").0 + 1;
        let promises = scripts.into_iter().map(|it| (self.deadline.map_or(0.0, |_| self.pairs.promise_of(&it.1)), it));
        promises.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, script)| script)
    }
}

fn run_campaign(campaign: &Mutex<Campaign>) {
    let next = || campaign.lock().next_script();
    while let Some((seed, script)) = next() {
        let tell = || {
            let whole = save(&format!("seed-{seed}-whole.txt"), &script.to_string());
            eprintln!("seed {seed} {STILL_RUNS}; it is saved as {}", whole.display());
        };
        let report = tell_if_slow(tell, || run_script(&script, false));
        let pairs = coverage::met_pairs(&script, &report.history);
        let mut totals = campaign.lock();
        totals.runs += 1;
        totals.simulated_ms += report.simulated_ms;
        totals.requests += report.history.iter().map(|exchange| exchange.requests.len()).sum::<usize>();
        totals.undecided.extend(report.undecided.as_ref().map(|_| seed));
        totals.failed.extend(report.violations.first().map(|_| seed));
        totals.pairs.add(pairs);
        drop(totals);
        if let Some(why) = report.undecided.as_ref().filter(|_| report.violations.is_empty()) {
            eprintln!("seed {seed} does not fail, but has no verdict on its replies, since {why}");
            save(&format!("seed-{seed}-whole.txt"), &script.to_string());
        }
        if !report.violations.is_empty() {
            report_failure(seed, script, &report);
        }
    }
}

fn violations_text(report: &RunReport) -> String {
    report.violations.iter().take(VIOLATIONS_SHOWN).map(|violation| format!("{violation}\n")).collect()
}

fn report_failure(seed: u64, script: Script, report: &RunReport) {
    let command = format!("{}tests/simulation/run seed {seed}", mutant_assignment());
    eprintln!("seed {seed} fails, and `{command}` repeats it: {}", violations_text(report));
    let whole = save(&format!("seed-{seed}-whole.txt"), &script.to_string());
    if env_number("SIM_SHRINK") == Some(0) {
        return;
    }
    eprintln!("seed {seed} is saved as {}; shrinking it may take minutes", whole.display());
    let (kind, mut violations) = (shrink::kind_of(&report.violations[0]), violations_text(report));
    let script = shrink::shrink(script, |script| {
        let report = run_script(script, false);
        let fails = report.violations.first().is_some_and(|it| shrink::kind_of(it) == kind);
        if fails {
            violations = violations_text(&report);
        }
        fails
    });
    let comment: String = violations.lines().map(|line| format!("# {line}\n")).collect();
    let path = save(&format!("seed-{seed}.txt"), &format!("{comment}{script}"));
    eprintln!("seed {seed} shrinks to {}, which belongs in tests/simulation/kept:\n{comment}{script}", path.display());
}

#[test]
#[ignore = "slow"]
fn seeds_pass_all_oracles() {
    coverage::install_subscriber();
    drop(mutant_assignment());
    let campaign = Mutex::new(Campaign::from_env());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(|| run_campaign(&campaign)))));
    let Campaign { runs, simulated_ms, requests, undecided, failed, pairs, .. } = campaign.into_inner();
    let (coverage, report) = pairs.report(&package().join("../.."));
    let (hours, path) = (Duration::from_millis(simulated_ms).as_secs_f64() / 3_600.0, save("coverage.txt", &report));
    eprintln!(
        "{runs} seeds, {hours:.2} simulated hours, {requests} requests; {} failed, {} had no verdict on their replies",
        failed.len(),
        undecided.len()
    );
    eprintln!("{coverage}: {}", path.display());
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
    // See exceptions.toml: seeds-without-verdict.
    assert!(0 < requests && 10 * undecided.len() as u64 <= runs + 10, "too little was judged");
}

/// Runs the scripts of `kept`, or else the one that `SIM_SCRIPT` names, with all its requests and replies.
#[test]
fn kept_scripts_pass_all_oracles() {
    coverage::install_subscriber();
    drop(mutant_assignment());
    let named = std::env::var_os("SIM_SCRIPT").map(PathBuf::from);
    let kept =
        fs::read_dir(package().join("kept")).expect("it is there").map(|entry| entry.expect("it is readable").path());
    let mut failed = Vec::new();
    for path in named.clone().map_or_else(|| kept.collect(), |path| vec![path]) {
        let text =
            fs::read_to_string(&path).unwrap_or_else(|error| panic!("{} cannot be read: {error}", path.display()));
        let (script, name) = (Script::parse(&text), path.display());
        let mistakes = mistakes::find_mistakes(&script);
        assert!(mistakes.is_empty(), "{name} was not run:\n{}", mistakes.join("\n"));
        let report = run_script(&script, std::env::var_os("SIM_TRACE").is_some());
        if named.is_some() {
            print_run(&report);
        }
        std::env::var_os("SIM_TRACE")
            .into_iter()
            .for_each(|file| fs::write(file, report.trace.join("\n")).expect("SIM_TRACE names a file"));
        if !report.violations.is_empty() || report.undecided.is_some() {
            failed.push(format!(
                "{}: {}{}",
                path.display(),
                violations_text(&report),
                report.undecided.unwrap_or_default()
            ));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

fn print_run(report: &RunReport) {
    let mut lines = report.notes.clone();
    for exchange in &report.history {
        for (at, request) in exchange.requests.iter().enumerate() {
            let words: Vec<_> =
                request.words.iter().map(|word| word[..word.len().min(200)].escape_ascii().to_string()).collect();
            let reply =
                exchange.replies.get(at).map_or("no reply".to_owned(), |(order, reply)| format!("[{order}] {reply}"));
            lines.push(format!(
                "{:>6} {:<9} [{}] {}\n{:>20} {reply}",
                exchange.sent_ms,
                exchange.client.name,
                exchange.sent_at,
                words.join(" "),
                "->"
            ));
        }
    }
    lines.sort_by_key(|line| line.split_whitespace().next().and_then(|ms| ms.parse::<u64>().ok()));
    eprintln!("{}", lines.join("\n"));
}

/// Another process has other addresses, hash maps and thread numbers.
#[test]
fn a_script_has_the_same_trace_in_another_process() {
    let (script, folder) =
        (package().join("kept/every-kind-of-fault.txt"), tempfile::tempdir().expect("there is room"));
    let mut other = Command::new(std::env::current_exe().expect("this program has a name"));
    other
        .args(["--exact", "kept_scripts_pass_all_oracles"])
        .env("SIM_SCRIPT", &script)
        .env("SIM_TRACE", folder.path().join("trace"));
    let (here, ended) = std::thread::scope(|scope| {
        let ended = scope.spawn(|| other.env_remove("RUST_LOG").output().expect("this program starts"));
        (
            run_script(&Script::parse(&fs::read_to_string(&script).expect("it is kept")), true),
            ended.join().expect("it ends"),
        )
    });
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stdout));
    let (here, there) =
        (here.trace.join("\n"), fs::read_to_string(folder.path().join("trace")).expect("it has left its trace"));
    assert!(10_000 < here.lines().count(), "hardly anything was traced");
    let parting = here.lines().zip(there.lines()).enumerate().find(|(_, (one, other))| one != other);
    assert_eq!((parting, here.len()), (None, there.len()));
}
