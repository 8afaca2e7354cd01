//! `steadfast jepsen check` and `export`: commands on the folder of a finished run.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::de::DeserializeOwned;
use steadfast_cli::command::Globals;
use steadfast_cli::exit::Exit;
use steadfast_cli::output::style::Format;

use super::{CommandError, print, say};
use crate::checker::{self, CounterExample, Results, Settings, Verdict};
use crate::history::{
    self, Account, Function, History, KeyId, Moment, Operation, Part, Process, Value,
};
use crate::report;
use crate::run::{self, folder};

pub(crate) const HELP: &str = "\
Check the history of a run again.

Examples:
  steadfast jepsen check ./runs/7

Checks DIR/history.jsonl with the settings in DIR/judge.json, or the defaults, and writes
DIR/results.json and a self-contained DIR/report.html.

Exits with 0 if the history is valid, 11 on a violation, and 13 if inconclusive. For a valid
history, exits with 10 if DIR/run.json shows that a node did not recover, and 1 if a node panicked
or exited unexpectedly.";

/// The arguments.
#[derive(Clone, Debug, clap::Args)]
pub struct Check {
    /// The run's directory
    dir: PathBuf,
}

impl Check {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, CommandError> {
        let verdict = check_and_print(&self.dir, globals)?;
        let outcome = outcome(&self.dir)?;
        print_unexpected(&outcome);
        Ok(exit(&verdict, &outcome))
    }
}

/// Checks the history in the folder of a run, writes and prints what was found, and returns it.
pub(super) fn check_and_print(dir: &Path, globals: &Globals) -> Result<Verdict, CommandError> {
    let (history, settings, results) = check_folder(dir)?;
    if globals.output == Format::Json {
        print(&results.to_json(&history, &settings).to_string());
    } else {
        print(&table(&history, &results));
    }
    if let Some(bytes) = history.cut_bytes.filter(|_| !globals.quiet) {
        say(&format!("the last line was unfinished: {bytes} bytes of it were left out"));
    }
    if !globals.quiet {
        say(&format!("report: {}", dir.join(folder::REPORT).display()));
    }
    Ok(results.verdict)
}

/// Checks the history in the folder of a run. Nothing of an earlier checking is left if it fails.
pub(crate) fn check_folder(dir: &Path) -> Result<(History, Settings, Results), CommandError> {
    forget(dir)?;
    let history = read(dir)?;
    let settings = read_json(dir, folder::SETTINGS)?;
    let results = conclude(dir, &history, &settings)?;
    Ok((history, settings, results))
}

/// Says what nodes did that they should not have done.
pub(crate) fn print_unexpected(outcome: &run::Outcome) {
    for line in outcome.ended.iter().chain(&outcome.panics) {
        say(&format!("unexpected: {line}"));
    }
    if let Some(why) = &outcome.restless {
        say(&format!("unexpected: the cluster did not come to rest: {why}"));
    }
    if !outcome.served() {
        say("unexpected: not every node served again");
    }
}

/// A run's exit code. The verdict on the history takes precedence.
pub(crate) fn exit(verdict: &Verdict, outcome: &run::Outcome) -> Exit {
    let broken = !outcome.ended.is_empty() || !outcome.panics.is_empty();
    match verdict {
        Verdict::Valid if !outcome.served() => Exit::Unhealthy,
        Verdict::Valid if broken => Exit::Unexpected,
        Verdict::Valid => Exit::Done,
        Verdict::Invalid(_) => Exit::Violation,
        Verdict::Unknown(_) => Exit::Undecided,
    }
}

/// Checks a history, and writes results and report into the folder of its run.
pub(crate) fn conclude(
    dir: &Path,
    history: &History,
    settings: &Settings,
) -> Result<Results, CommandError> {
    let results = checker::check(history, settings);
    let json = results.to_json(history, settings);
    let json = serde_json::to_vec_pretty(&json).expect("it has string keys alone");
    write(dir.join(folder::RESULTS), &json)?;
    let page = report::html(history, &results, &read_json(dir, folder::RUN)?);
    write(dir.join(folder::REPORT), page.as_bytes())?;
    Ok(results)
}

pub(crate) fn read(dir: &Path) -> Result<History, CommandError> {
    let path = dir.join(folder::HISTORY);
    if !path.is_file() {
        return Err(CommandError::NoRun(dir.to_owned()));
    }
    history::read(&path).map_err(|source| CommandError::History { path, source })
}

/// Removes earlier results, so they cannot pass for those of a check that fails.
fn forget(dir: &Path) -> Result<(), CommandError> {
    if !dir.join(folder::HISTORY).is_file() {
        return Ok(());
    }
    for path in [folder::RESULTS, folder::REPORT].map(|name| dir.join(name)) {
        match fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                return Err(CommandError::Io { path, source });
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Reads a JSON file of a run; the default if there is none.
fn read_json<T: DeserializeOwned + Default>(dir: &Path, name: &str) -> Result<T, CommandError> {
    let path = dir.join(name);
    match fs::read(&path) {
        Ok(text) => {
            serde_json::from_slice(&text).map_err(|source| CommandError::Settings { path, source })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        Err(source) => Err(CommandError::Io { path, source }),
    }
}

/// Returns what a run saw besides its history, if it wrote that down.
pub(super) fn outcome(dir: &Path) -> Result<run::Outcome, CommandError> {
    let mut record: serde_json::Value = read_json(dir, folder::RUN)?;
    let Some(outcome) = record.get_mut("outcome").map(serde_json::Value::take) else {
        return Ok(run::Outcome::default());
    };
    let path = dir.join(folder::RUN);
    serde_json::from_value(outcome).map_err(|source| CommandError::Settings { path, source })
}

pub(crate) fn write(path: PathBuf, bytes: &[u8]) -> Result<(), CommandError> {
    fs::write(&path, bytes).map_err(|source| CommandError::Io { path, source })
}

pub(crate) fn table(history: &History, results: &Results) -> String {
    let mut text = format!(
        "{}: {} operations, {} events",
        results.verdict.word(),
        history.operations.len(),
        history.events
    );
    for finding in &results.findings {
        let (checker, word) = (finding.checker, finding.verdict.word());
        let line = format!("{checker:<14} {word:<8} {}", finding.grounds);
        add(&mut text, line.trim_end());
        match &finding.verdict {
            Verdict::Valid => {}
            Verdict::Unknown(why) => add(&mut text, &format!("{:23} {why}", "")),
            Verdict::Invalid(found) => explain(&mut text, history, found),
        }
    }
    text
}

fn explain(text: &mut String, history: &History, found: &CounterExample) {
    let key = found.key.as_ref().map_or_else(String::new, |key| format!("{key}: "));
    let size = found.operations.len();
    let minimal = if found.minimal { "" } else { " (not the fewest)" };
    let shown = if size == 0 { String::new() } else { format!(", by {size} operations{minimal}") };
    add(text, &format!("{:23} {key}{}{shown}", "", found.why));
    for &place in &found.operations {
        let line = report::describe(history, &history.operations[place]);
        add(text, &format!("{:25} {line}", ""));
    }
}

fn add(text: &mut String, line: &str) {
    write!(text, "\n{line}").expect("text takes text");
}

pub(crate) const EXPORT_HELP: &str = "\
Export the history of a run for other checkers.

Examples:
  steadfast jepsen export ./runs/7              writes ./runs/7/history.edn

The EDN format is Jepsen's: one map per line, with values as [key value] for Knossos with
independent keys. Revisions and counts are kept in separate fields. Accounts are written as [account
balance transfer version]. The end marker is omitted.";

/// The arguments.
#[derive(Clone, Debug, clap::Args)]
pub struct Export {
    /// Output format
    #[arg(long, value_name = "FORM", default_value = "edn")]
    format: Form,
    /// The run's directory
    dir: PathBuf,
}

/// The forms that there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Form {
    /// Jepsen's format, written to DIR/history.edn
    Edn,
}

impl Export {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, CommandError> {
        let history = read(&self.dir)?;
        let (path, text) = match self.format {
            Form::Edn => (self.dir.join(folder::EDN), edn(&history)),
        };
        write(path.clone(), text.as_bytes())?;
        if !globals.quiet {
            say(&format!("{}: {} events", path.display(), history.events));
        }
        Ok(Exit::Done)
    }
}

/// Returns a history as EDN, one event a line, in their order.
pub(crate) fn edn(history: &History) -> String {
    let mut lines: Vec<(u64, String)> = Vec::new();
    for operation in &history.operations {
        lines.push((operation.call.index, line(history, operation, operation.call, "invoke")));
        let kind = operation.outcome.word();
        if let Some(end) = operation.end() {
            lines.push((end.index, line(history, operation, end, kind)));
        }
    }
    for event in history.faults.iter().chain(&history.comparisons) {
        let (index, time, function) = (event.index, event.time_ns, event.function.word());
        let nemesis = event.process == Process::Harness(Part::Nemesis);
        let (process, said) = match (&event.fault, &event.replicas) {
            (Some(fault), _) => ("nemesis", fault.to_string()),
            (None, Some(replicas)) => ("observer", serde_json::json!(replicas).to_string()),
            (None, None) => (if nemesis { "nemesis" } else { "observer" }, String::new()),
        };
        let shard =
            event.answer.shard.map_or_else(String::new, |shard| format!(", :shard {shard}"));
        let line = format!(
            "{{:index {index}, :time {time}, :process :{process}, :type :info, :f :{function}, :value {said:?}{shard}}}"
        );
        lines.push((index, line));
    }
    lines.sort_unstable_by_key(|(index, _)| *index);
    lines.into_iter().fold(String::new(), |text, (_, line)| text + &line + "\n")
}

fn line(history: &History, operation: &Operation, at: Moment, kind: &str) -> String {
    let function = operation.function.word();
    let answer = operation.answer().filter(|_| kind == "ok");
    let reads = operation.function.reads();
    let value = answer.filter(|_| reads).map_or(&operation.value, |answer| &answer.value);
    let mut line = format!(
        "{{:index {}, :time {}, :process {}, :type :{kind}, :f :{function}, :value {}",
        at.index,
        at.time_ns,
        operation.process,
        with_key(history, operation.key, value, operation.function == Function::List)
    );
    let told =
        operation.response().filter(|_| kind != "invoke").map(|(_, answer)| &answer.accounts);
    let accounts = told.unwrap_or(&operation.accounts);
    if !accounts.is_empty() && (kind == "invoke" || told.is_some()) {
        let one =
            |it: &Account| format!("[{} {} {} {}]", it.account, it.balance, it.by, it.revision);
        let accounts: Vec<String> = accounts.iter().map(one).collect();
        write!(line, ", :accounts [{}]", accounts.join(" ")).expect("text takes text");
    }
    let mut add = |name: &str, value: Option<u64>| {
        if let Some(value) = value {
            write!(line, ", :{name} {value}").expect("text takes text");
        }
    };
    if let Some(answer) = answer {
        add("node", answer.node.map(u64::from));
        add("shard", answer.shard.map(u64::from));
        add("revision", answer.revision);
        add("applied", answer.applied);
        add("log-time-ms", answer.log_time_ms);
        add("staleness-ms", answer.staleness_ms);
    }
    if let Some(error) = operation.error().filter(|_| kind != "invoke") {
        write!(line, ", :error {error:?}").expect("text takes text");
    }
    line + "}"
}

/// Returns a value with its key. `ordered`: its elements are a list, which has an order.
fn with_key(history: &History, key: Option<KeyId>, value: &Value, ordered: bool) -> String {
    let number = |value: &Option<u64>| value.map_or("nil".to_owned(), |value| value.to_string());
    let value = match value {
        Value::Null => "nil".to_owned(),
        Value::One(value) => value.to_string(),
        Value::Pair(old, new) => format!("[{} {new}]", number(old)),
        Value::Many(values) => {
            let words: Vec<String> = values.iter().map(u64::to_string).collect();
            let words = words.join(" ");
            if ordered { format!("[{words}]") } else { format!("#{{{words}}}") }
        }
    };
    match key {
        Some(key) => format!("[{:?} {value}]", history.key(key)),
        None => value,
    }
}
