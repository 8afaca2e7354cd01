//! `steadfast jepsen check` and `export`: commands on the folder of a finished run.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::de::DeserializeOwned;
use steadfast_cli::command::GlobalCliOptions;
use steadfast_cli::output::style::OutputFormat;
use steadfast_client::exit::Exit;

use super::{JepsenError, print_stderr, print_stdout};
use crate::checker::{self, CheckerResults, CheckerSettings, CheckerVerdict, CounterExample};
use crate::history::{
    self, BankAccount, EventPosition, HarnessActor, HistoryKeyId, HistoryProcess, HistoryValue, JepsenClientOperation,
    JepsenOpFunction, OperationHistory,
};
use crate::report;
use crate::run::{self, folder};

pub(crate) const HELP: &str = "\
Check the history of a run again.

Examples:
  steadfast jepsen check ./runs/7

Checks DIR/history.jsonl with the settings in DIR/judge.json, or the defaults, and writes
DIR/results.json and a self-contained DIR/report.html.

Exits with 0 if the history is valid, 11 on a violation, 10 if healthy nodes stopped serving beside
a half-alive one, and 13 if inconclusive. For a valid history, exits with 10 if DIR/run.json shows
that a node did not recover, and 1 if a node panicked or exited unexpectedly.";

/// The arguments.
#[derive(Clone, Debug, clap::Args)]
pub struct JepsenCheckCliArgs {
    /// The run's directory
    dir: PathBuf,
}

impl JepsenCheckCliArgs {
    pub(super) fn run(self, globals: &GlobalCliOptions) -> Result<Exit, JepsenError> {
        let results = check_and_print(&self.dir, globals)?;
        let outcome = read_run_outcome(&self.dir)?;
        print_unexpected_events(&outcome);
        print_violations(&results);
        Ok(verdict_exit_code(&results.verdict, &outcome))
    }
}

/// Checks the history in the folder of a run, and writes, prints and returns what was found.
pub(super) fn check_and_print(dir: &Path, globals: &GlobalCliOptions) -> Result<CheckerResults, JepsenError> {
    let (history, settings, results) = check_run_and_write_reports(dir)?;
    if globals.output == OutputFormat::Json {
        print_stdout(&results.to_json(&history, &settings).to_string());
    } else {
        print_stdout(&format_results(&history, &results));
    }
    if let Some(bytes) = history.truncated_bytes.filter(|_| !globals.quiet) {
        print_stderr(&format!("the last line was unfinished: {bytes} bytes of it were left out"));
    }
    if !globals.quiet {
        print_stderr(&format!("report: {}", dir.join(folder::REPORT_FILE).display()));
    }
    Ok(results)
}

/// Prints the last line of a run with a violation or an outage, which may be all that a log keeps.
pub(super) fn print_violations(results: &CheckerResults) {
    let violations = results.findings.iter().filter_map(|finding| {
        let CheckerVerdict::Invalid(found) = &finding.verdict else { return None };
        Some(format!("checker {}: {}", finding.checker, found.why))
    });
    let violations: Vec<_> = violations.collect();
    if !violations.is_empty() {
        print_stderr(&format!("invalid: {}", violations.join("; ")));
    } else if let CheckerVerdict::Outage(why) = &results.verdict {
        print_stderr(&format!("outage: {why}"));
    }
}

/// Checks the history in the folder of a run. Nothing of an earlier checking is left if it fails.
pub(crate) fn check_run_and_write_reports(
    dir: &Path,
) -> Result<(OperationHistory, CheckerSettings, CheckerResults), JepsenError> {
    remove_old_results(dir)?;
    let history = read_history(dir)?;
    let settings = read_json_or_default(dir, folder::SETTINGS_FILE)?;
    let results = check_and_write_results(dir, &history, &settings)?;
    Ok((history, settings, results))
}

pub(crate) fn print_unexpected_events(outcome: &run::TestRunOutcome) {
    for line in outcome.ended.iter().chain(&outcome.panics).chain(&outcome.failures) {
        print_stderr(&format!("unexpected: {line}"));
    }
    if let Some(why) = &outcome.restless {
        print_stderr(&format!("unexpected: the cluster did not come to rest: {why}"));
    }
    if !outcome.all_nodes_recovered() {
        print_stderr("unexpected: not every node served again");
    }
}

/// A run's exit code. The verdict on the history takes precedence.
pub(crate) fn verdict_exit_code(verdict: &CheckerVerdict, outcome: &run::TestRunOutcome) -> Exit {
    let broken = !outcome.ended.is_empty() || !outcome.panics.is_empty() || !outcome.failures.is_empty();
    match verdict {
        CheckerVerdict::Valid if !outcome.all_nodes_recovered() => Exit::Unhealthy,
        CheckerVerdict::Valid if broken => Exit::Unexpected,
        CheckerVerdict::Valid => Exit::Done,
        CheckerVerdict::Invalid(_) => Exit::Violation,
        CheckerVerdict::Outage(_) => Exit::Unhealthy,
        CheckerVerdict::Unknown(_) => Exit::Undecided,
    }
}

pub(crate) fn check_and_write_results(
    dir: &Path,
    history: &OperationHistory,
    settings: &CheckerSettings,
) -> Result<CheckerResults, JepsenError> {
    let results = checker::check_history(history, settings);
    let json = results.to_json(history, settings);
    let json = serde_json::to_vec_pretty(&json).expect("it has string keys alone");
    write_file(dir.join(folder::RESULTS_FILE), &json)?;
    let page = report::render_html_report(history, &results, &read_json_or_default(dir, folder::RUN_FILE)?);
    write_file(dir.join(folder::REPORT_FILE), page.as_bytes())?;
    Ok(results)
}

pub(crate) fn read_history(dir: &Path) -> Result<OperationHistory, JepsenError> {
    let path = dir.join(folder::HISTORY_FILE);
    if !path.is_file() {
        return Err(JepsenError::NoRun(dir.to_owned()));
    }
    history::read_history_file(&path).map_err(|source| JepsenError::History { path, source })
}

/// Removes earlier results, so they cannot pass for those of a check that fails.
fn remove_old_results(dir: &Path) -> Result<(), JepsenError> {
    if !dir.join(folder::HISTORY_FILE).is_file() {
        return Ok(());
    }
    for path in [folder::RESULTS_FILE, folder::REPORT_FILE].map(|name| dir.join(name)) {
        match fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                return Err(JepsenError::Io { path, source });
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Reads a JSON file of a run; the default if there is none.
fn read_json_or_default<T: DeserializeOwned + Default>(dir: &Path, name: &str) -> Result<T, JepsenError> {
    let path = dir.join(name);
    match fs::read(&path) {
        Ok(text) => serde_json::from_slice(&text).map_err(|source| JepsenError::Settings { path, source }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        Err(source) => Err(JepsenError::Io { path, source }),
    }
}

/// Returns the outcome that a run recorded in `run.json`, if it wrote that file.
pub(super) fn read_run_outcome(dir: &Path) -> Result<run::TestRunOutcome, JepsenError> {
    let mut record: serde_json::Value = read_json_or_default(dir, folder::RUN_FILE)?;
    let Some(outcome) = record.get_mut("outcome").map(serde_json::Value::take) else {
        return Ok(run::TestRunOutcome::default());
    };
    let path = dir.join(folder::RUN_FILE);
    serde_json::from_value(outcome).map_err(|source| JepsenError::Settings { path, source })
}

pub(crate) fn write_file(path: PathBuf, bytes: &[u8]) -> Result<(), JepsenError> {
    fs::write(&path, bytes).map_err(|source| JepsenError::Io { path, source })
}

pub(crate) fn format_results(history: &OperationHistory, results: &CheckerResults) -> String {
    let mut text = format!(
        "{}: {} operations, {} events",
        results.verdict.as_str(),
        history.operations.len(),
        history.event_count
    );
    for finding in &results.findings {
        let (checker, word) = (finding.checker, finding.verdict.as_str());
        let line = format!("{checker:<14} {word:<8} {}", finding.evidence);
        append_line(&mut text, line.trim_end());
        match &finding.verdict {
            CheckerVerdict::Valid => {}
            CheckerVerdict::Outage(why) | CheckerVerdict::Unknown(why) => {
                append_line(&mut text, &format!("{:23} {why}", ""))
            }
            CheckerVerdict::Invalid(found) => append_counter_example(&mut text, history, found),
        }
    }
    text
}

fn append_counter_example(text: &mut String, history: &OperationHistory, found: &CounterExample) {
    let key = found.key.as_ref().map_or_else(String::new, |key| format!("{key}: "));
    let size = found.operations.len();
    let minimal = if found.minimal { "" } else { " (not the fewest)" };
    let shown = if size == 0 { String::new() } else { format!(", by {size} operations{minimal}") };
    append_line(text, &format!("{:23} {key}{}{shown}", "", found.why));
    for &place in &found.operations {
        let line = report::describe_operation(history, &history.operations[place]);
        append_line(text, &format!("{:25} {line}", ""));
    }
}

fn append_line(text: &mut String, line: &str) {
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
pub struct ExportHistoryCliArgs {
    /// Output format
    #[arg(long, value_name = "FORM", default_value = "edn")]
    format: HistoryExportFormat,
    /// The run's directory
    dir: PathBuf,
}

/// The forms that there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum HistoryExportFormat {
    /// Jepsen's format, written to DIR/history.edn
    Edn,
}

impl ExportHistoryCliArgs {
    pub(super) fn run(self, globals: &GlobalCliOptions) -> Result<Exit, JepsenError> {
        let history = read_history(&self.dir)?;
        let (path, text) = match self.format {
            HistoryExportFormat::Edn => (self.dir.join(folder::EDN_FILE), history_to_edn(&history)),
        };
        write_file(path.clone(), text.as_bytes())?;
        if !globals.quiet {
            print_stderr(&format!("{}: {} events", path.display(), history.event_count));
        }
        Ok(Exit::Done)
    }
}

/// Returns a history as EDN, one event a line, in their order.
pub(crate) fn history_to_edn(history: &OperationHistory) -> String {
    let mut lines: Vec<(u64, String)> = Vec::new();
    for operation in &history.operations {
        lines.push((operation.call.index, format_edn_event(history, operation, operation.call, "invoke")));
        let kind = operation.outcome.completion_type();
        if let Some(end) = operation.end_time() {
            lines.push((end.index, format_edn_event(history, operation, end, kind)));
        }
    }
    for event in history.faults.iter().chain(&history.comparisons) {
        let (index, time, function) = (event.index, event.time_ns, event.function.as_str());
        let nemesis = event.process == HistoryProcess::Harness(HarnessActor::Nemesis);
        let (process, said) = match (&event.fault, &event.replicas) {
            (Some(fault), _) => ("nemesis", fault.to_string()),
            (None, Some(replicas)) => ("observer", serde_json::json!(replicas).to_string()),
            (None, None) => (if nemesis { "nemesis" } else { "observer" }, String::new()),
        };
        let shard = event.answer.shard.map_or_else(String::new, |shard| format!(", :shard {shard}"));
        let line = format!(
            "{{:index {index}, :time {time}, :process :{process}, :type :info, :f :{function}, :value {said:?}{shard}}}"
        );
        lines.push((index, line));
    }
    lines.sort_unstable_by_key(|(index, _)| *index);
    lines.into_iter().fold(String::new(), |text, (_, line)| text + &line + "\n")
}

fn format_edn_event(
    history: &OperationHistory,
    operation: &JepsenClientOperation,
    at: EventPosition,
    kind: &str,
) -> String {
    let function = operation.function.as_str();
    let response = operation.ok_payload().filter(|_| kind == "ok");
    let reads = operation.function.returns_value();
    let value = response.filter(|_| reads).map_or(&operation.value, |response| &response.value);
    let value = if operation.function == JepsenOpFunction::Txn {
        report::format_steps(response.map_or(&operation.steps, |response| &response.steps))
    } else {
        format_edn_value(history, operation.key, value, operation.function == JepsenOpFunction::List)
    };
    let mut line = format!(
        "{{:index {}, :time {}, :process {}, :type :{kind}, :f :{function}, :value {value}",
        at.index, at.time_ns, operation.process,
    );
    let told = operation.response().filter(|_| kind != "invoke").map(|(_, response)| &response.accounts);
    let accounts = told.unwrap_or(&operation.accounts);
    if !accounts.is_empty() && (kind == "invoke" || told.is_some()) {
        let one = |it: &BankAccount| format!("[{} {} {} {}]", it.account, it.balance, it.by, it.revision);
        let accounts: Vec<String> = accounts.iter().map(one).collect();
        write!(line, ", :accounts [{}]", accounts.join(" ")).expect("text takes text");
    }
    let mut add = |name: &str, value: Option<u64>| {
        if let Some(value) = value {
            write!(line, ", :{name} {value}").expect("text takes text");
        }
    };
    if let Some(response) = response {
        add("node", response.node.map(u64::from));
        add("shard", response.shard.map(u64::from));
        add("revision", response.revision);
        add("applied", response.applied);
        add("log-time-ms", response.log_time_ms);
        add("staleness-ms", response.staleness_ms);
    }
    if let Some(error) = operation.error().filter(|_| kind != "invoke") {
        write!(line, ", :error {error:?}").expect("text takes text");
    }
    line + "}"
}

/// Returns a value with its key. `ordered`: its elements are a list, which has an order.
fn format_edn_value(
    history: &OperationHistory,
    key: Option<HistoryKeyId>,
    value: &HistoryValue,
    ordered: bool,
) -> String {
    let number = |value: &Option<u64>| value.map_or("nil".to_owned(), |value| value.to_string());
    let value = match value {
        HistoryValue::Null => "nil".to_owned(),
        HistoryValue::One(value) => value.to_string(),
        HistoryValue::Pair(old, new) => format!("[{} {new}]", number(old)),
        HistoryValue::Many(values) => {
            let words: Vec<String> = values.iter().map(u64::to_string).collect();
            let words = words.join(" ");
            if ordered { format!("[{words}]") } else { format!("#{{{words}}}") }
        }
    };
    match key {
        Some(key) => format!("[{:?} {value}]", history.key_name(key)),
        None => value,
    }
}
