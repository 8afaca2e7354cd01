//! The commands: `steadfast jepsen ...`.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use steadfast_cli::command::GlobalCliOptions;
use steadfast_cli::command::tool::{ToolNotFoundError, write_stdout};
use steadfast_client::exit::Exit;

use crate::history::ReadHistoryError;
use crate::run::{TestRunError, folder};

mod check;
mod doctor;
mod mutants;
mod run;
mod test_all;

pub const ABOUT: &str = "Inject faults into a cluster and check its guarantees";

pub const HELP: &str = "\
Injects faults into a cluster and checks its guarantees.

Examples:
  steadfast jepsen doctor                       faults available on this machine
  steadfast jepsen run --workload register --nemesis kill,partition --time 30s --seed 1
  steadfast jepsen run --endpoint http://db1.example:7301     an existing cluster, without faults
  steadfast jepsen test-all

A run starts its own cluster, runs clients against it, and checks their history.";

/// Inject faults into clusters and check their responses
#[derive(Clone, Debug, clap::Subcommand)]
pub enum JepsenCommand {
    /// Start a cluster, inject faults, and check the client history
    #[command(long_about = run::HELP)]
    Run(Box<run::JepsenRunCliArgs>),
    /// Run a series of workloads under faults, and summarise
    #[command(long_about = test_all::HELP)]
    TestAll(test_all::TestAllCliArgs),
    /// Show which faults can be injected on this machine
    #[command(long_about = doctor::HELP)]
    Doctor(doctor::DoctorCliArgs),
    /// Check the history of a run again
    #[command(long_about = check::HELP)]
    Check(check::JepsenCheckCliArgs),
    /// Run nodes with deliberate bugs, and show which checks catch them
    #[command(long_about = mutants::HELP)]
    Mutants(mutants::MutantsCliArgs),
    /// Export the history of a run for other checkers
    #[command(long_about = check::EXPORT_HELP)]
    Export(check::ExportHistoryCliArgs),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum JepsenError {
    #[error("{0}")]
    InvalidOptions(String),
    #[error(transparent)]
    NoProgram(#[from] ToolNotFoundError),
    #[error(transparent)]
    Run(#[from] TestRunError),
    #[error("{0} holds no history: there is no {file}", file = folder::HISTORY_FILE)]
    NoRun(PathBuf),
    #[error("{path}: {source}")]
    History { path: PathBuf, source: ReadHistoryError },
    #[error("{path}: {source}")]
    Settings { path: PathBuf, source: serde_json::Error },
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

impl JepsenCommand {
    /// Executes the command, prints its result, and returns the exit code. `endpoints`: those that
    /// were typed.
    pub fn run(self, globals: &GlobalCliOptions, endpoints: Option<&[String]>) -> ExitCode {
        let done = match self {
            Self::Run(run) => run.run(globals, endpoints),
            Self::TestAll(all) => all.run(globals),
            Self::Doctor(doctor) => doctor.run(),
            Self::Check(check) => check.run(globals),
            Self::Export(export) => export.run(globals),
            Self::Mutants(mutants) => mutants.run(globals),
        };
        done.unwrap_or_else(|error| {
            print_stderr(&format!("error: {error}\n  state  nothing was checked\n  next   {}", error.advice()));
            error.exit_code()
        })
        .into()
    }
}

impl JepsenError {
    pub(crate) fn exit_code(&self) -> Exit {
        match self {
            Self::InvalidOptions(_) | Self::NoRun(_) => Exit::Usage,
            Self::NoProgram(_) | Self::Run(_) | Self::History { .. } | Self::Settings { .. } | Self::Io { .. } => {
                Exit::Unexpected
            }
        }
    }

    fn advice(&self) -> &'static str {
        match self {
            Self::InvalidOptions(_) => "see `steadfast jepsen run --help`",
            Self::NoProgram(_) => ToolNotFoundError::NOT_FOUND_ADVICE,
            Self::Run(TestRunError::Env(_)) => "see `steadfast jepsen doctor`, or do without root by --env local",
            Self::Run(TestRunError::Cluster(_)) => {
                "see what the nodes say: those of a run are in its folder, n1.log and so on"
            }
            Self::Run(TestRunError::Interrupted(_)) => "start it again",
            Self::NoRun(_) => "name the folder of a run",
            Self::History { .. } => "the line was changed, or its writer has a fault: check another run",
            Self::Settings { .. } => "correct the file, or remove it to check by the defaults",
            Self::Run(TestRunError::File { .. }) | Self::Io { .. } => "see that the folder can be read and written",
        }
    }
}

/// A closed pipe must not stop the check.
pub(crate) fn print_stderr(text: &str) {
    drop(writeln!(io::stderr(), "{text}"));
}

/// A closed pipe does not change the verdict.
pub(crate) fn print_stdout(text: &str) {
    if let Err(error) = write_stdout(format!("{text}\n").as_bytes()) {
        print_stderr(&format!("error: the result cannot be printed: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use steadfast_cli::command::tool::ToolArgs;

    use super::check::{check_and_write_results, format_results, history_to_edn, read_history, verdict_exit_code};
    use super::*;
    use crate::checker::{CheckerSettings, CheckerVerdict, CounterExample};
    use crate::run::TestRunOutcome;

    const LINES: &str = r#"{"index":0,"time":0,"process":1,"type":"invoke","f":"write","key":"k","value":7}
{"index":1,"time":1000000,"process":1,"type":"ok","f":"write","key":"k","value":7,"revision":3}
{"index":2,"time":2000000,"process":2,"type":"invoke","f":"cas","key":"k","value":[null,8]}
{"index":3,"time":3000000,"process":"nemesis","type":"info","f":"fault","fault":{"name":"kill"}}
{"index":4,"time":4000000,"process":2,"type":"info","f":"cas","key":"k","value":[null,8],"error":"timeout"}
{"index":5,"time":5000000,"process":1,"type":"invoke","f":"read","key":"k","mode":"lease"}
{"index":6,"time":6000000,"process":1,"type":"ok","f":"read","key":"k","value":null,"mode":"linearizable"}
"#;

    #[test]
    fn finished_jepsen_run_can_be_rechecked() {
        let dir = tempfile::tempdir().expect("there is room for a file");
        let missing = read_history(dir.path()).expect_err("there is no history");
        assert!(matches!(missing, JepsenError::NoRun(_)) && missing.exit_code() == Exit::Usage);
        fs::write(dir.path().join(folder::HISTORY_FILE), LINES).expect("there is room for a file");
        let history = read_history(dir.path()).expect("it is a history");
        let results =
            check_and_write_results(dir.path(), &history, &CheckerSettings::default()).expect("it is checked");
        assert_eq!(verdict_exit_code(&results.verdict, &TestRunOutcome::default()), Exit::Violation);
        let text = format_results(&history, &results);
        for shown in ["invalid: 3 operations", "k: a read missed a write", "write k := 7", "unknown"] {
            assert!(text.contains(shown), "{shown}: {text}");
        }
        let results = fs::read(dir.path().join(folder::RESULTS_FILE)).expect("it was written");
        let results: serde_json::Value = serde_json::from_slice(&results).expect("it is JSON");
        assert_eq!(results["verdict"], "invalid");
        let operations = &results["checkers"][0]["operations"];
        assert_eq!(operations.as_array().map(Vec::len), Some(2), "{results}");
        assert_eq!((&operations[0]["value"], &operations[1]["f"]), (&7.into(), &"read".into()));
        assert!(dir.path().join(folder::REPORT_FILE).is_file());
    }

    fn edn_lines(history: &str) -> Vec<String> {
        let dir = tempfile::tempdir().expect("there is room for a file");
        fs::write(dir.path().join(folder::HISTORY_FILE), history).expect("there is room for a file");
        history_to_edn(&read_history(dir.path()).expect("it is a history")).lines().map(str::to_owned).collect()
    }

    #[test]
    fn history_exports_as_jepsen_edn() {
        let expected = [
            r#"{:index 0, :time 0, :process 1, :type :invoke, :f :write, :value ["k" 7]}"#,
            r#"{:index 1, :time 1000000, :process 1, :type :ok, :f :write, :value ["k" 7], :revision 3}"#,
            r#"{:index 2, :time 2000000, :process 2, :type :invoke, :f :cas, :value ["k" [nil 8]]}"#,
            r#"{:index 3, :time 3000000, :process :nemesis, :type :info, :f :fault, :value "{\"name\":\"kill\"}"}"#,
            r#"{:index 4, :time 4000000, :process 2, :type :info, :f :cas, :value ["k" [nil 8]], :error "timeout"}"#,
            r#"{:index 5, :time 5000000, :process 1, :type :invoke, :f :read, :value ["k" nil]}"#,
            r#"{:index 6, :time 6000000, :process 1, :type :ok, :f :read, :value ["k" nil]}"#,
        ];
        assert_eq!(edn_lines(LINES), expected);
    }

    #[test]
    fn edn_export_keeps_list_and_account_order() {
        let lines = r#"{"index":0,"time":0,"process":1,"type":"invoke","f":"list","value":7}
{"index":1,"time":1,"process":1,"type":"ok","f":"list","value":[9,8],"page":{"more":true,"shards":[[1,4]]}}
{"index":2,"time":2,"process":1,"type":"invoke","f":"transfer","key":"b","value":3,"accounts":[{"account":0,"balance":5,"by":3,"revision":1}]}
{"index":3,"time":3,"process":1,"type":"fail","f":"transfer","key":"b","value":3,"applied":4,"error":"old","accounts":[{"account":0,"balance":6,"by":2,"revision":4}]}
{"index":4,"time":4,"process":1,"type":"invoke","f":"balances","key":"b"}
{"index":5,"time":5,"process":1,"type":"ok","f":"balances","key":"b","applied":4,"accounts":[{"account":0,"balance":-6,"by":2,"revision":4}]}
"#;
        let expected = [
            "{:index 0, :time 0, :process 1, :type :invoke, :f :list, :value 7}",
            "{:index 1, :time 1, :process 1, :type :ok, :f :list, :value [9 8]}",
            r#"{:index 2, :time 2, :process 1, :type :invoke, :f :transfer, :value ["b" 3], :accounts [[0 5 3 1]]}"#,
            r#"{:index 3, :time 3, :process 1, :type :fail, :f :transfer, :value ["b" 3], :accounts [[0 6 2 4]], :error "old"}"#,
            r#"{:index 4, :time 4, :process 1, :type :invoke, :f :balances, :value ["b" nil]}"#,
            r#"{:index 5, :time 5, :process 1, :type :ok, :f :balances, :value ["b" nil], :accounts [[0 -6 2 4]], :applied 4}"#,
        ];
        assert_eq!(edn_lines(lines), expected);
    }

    #[test]
    fn run_exit_code_is_the_most_severe_finding() {
        let wrong = CounterExample { why: String::new(), key: None, operations: Vec::new(), minimal: true };
        let well = TestRunOutcome { ours: true, served_after_ms: Some(1), ..TestRunOutcome::default() };
        let panicked = TestRunOutcome { panics: vec!["n1".to_owned()], ..well.clone() };
        let ended = TestRunOutcome { ended: vec!["n1".to_owned()], ..well.clone() };
        let gone = TestRunOutcome { served_after_ms: None, ..ended.clone() };
        // Nodes of others are not watched.
        let others = TestRunOutcome::default();
        for (outcome, if_valid) in [
            (&well, Exit::Done),
            (&others, Exit::Done),
            (&panicked, Exit::Unexpected),
            (&ended, Exit::Unexpected),
            (&gone, Exit::Unhealthy),
        ] {
            assert_eq!(verdict_exit_code(&CheckerVerdict::Valid, outcome), if_valid, "{outcome:?}");
            assert_eq!(verdict_exit_code(&CheckerVerdict::Unknown(String::new()), outcome), Exit::Undecided);
            assert_eq!(verdict_exit_code(&CheckerVerdict::Outage(String::new()), outcome), Exit::Unhealthy);
            assert_eq!(verdict_exit_code(&CheckerVerdict::Invalid(wrong.clone()), outcome), Exit::Violation);
        }
    }

    #[test]
    fn failed_jepsen_recheck_removes_earlier_result_files() {
        let dir = tempfile::tempdir().expect("there is room for a file");
        let put = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).expect("there is room for a file");
        };
        let earlier = [folder::RESULTS_FILE, folder::REPORT_FILE];
        for (broken, text) in [(folder::SETTINGS_FILE, "{"), (folder::HISTORY_FILE, "?\n")] {
            put(folder::HISTORY_FILE, LINES);
            earlier.iter().for_each(|name| put(name, "green"));
            put(broken, text);
            check::check_run_and_write_reports(dir.path()).expect_err("it means nothing");
            assert!(earlier.iter().all(|name| !dir.path().join(name).exists()), "{broken}");
            put(folder::SETTINGS_FILE, "{}");
        }
    }

    #[test]
    fn jepsen_recheck_includes_the_runs_outcome() {
        let dir = tempfile::tempdir().expect("there is room for a file");
        let exits = |outcome: &TestRunOutcome| {
            let run = serde_json::json!({ "options": {}, "outcome": outcome }).to_string();
            fs::write(dir.path().join(folder::RUN_FILE), run).expect("there is room for a file");
            verdict_exit_code(
                &CheckerVerdict::Valid,
                &check::read_run_outcome(dir.path()).expect("it was just written"),
            )
        };
        assert_eq!(
            verdict_exit_code(&CheckerVerdict::Valid, &check::read_run_outcome(dir.path()).expect("none")),
            Exit::Done
        );
        let well = TestRunOutcome { ours: true, served_after_ms: Some(1), ..TestRunOutcome::default() };
        assert_eq!(exits(&well), Exit::Done);
        let panicked = TestRunOutcome { panics: vec!["n1".to_owned()], ..well.clone() };
        assert_eq!(exits(&panicked), Exit::Unexpected);
        assert_eq!(exits(&TestRunOutcome { served_after_ms: None, ..well }), Exit::Unhealthy);
        fs::write(dir.path().join(folder::RUN_FILE), "{").expect("there is room for a file");
        check::read_run_outcome(dir.path()).expect_err("it means nothing");
    }

    #[test]
    fn mutants_command_fails_if_no_mutant_was_tested() {
        let row = |runs: usize| {
            let mut row = mutants::MutantReportRow::not_run("none", "-".to_owned(), Some(true), "");
            row.runs = runs;
            row
        };
        assert_eq!(mutants::mutants_exit_code(&[row(0)]), Exit::Undecided);
        assert_eq!(mutants::mutants_exit_code(&[]), Exit::Undecided);
        assert_eq!(mutants::mutants_exit_code(&[row(0), row(1)]), Exit::Done);
    }

    /// An extract of a real run, in which a follower was shut out after a stall. No answer was wrong.
    #[test]
    fn jepsen_run_that_lost_a_replica_does_not_pass() {
        let kept = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/stalled-follower");
        let dir = tempfile::tempdir().expect("there is room for a folder");
        for name in [folder::HISTORY_FILE, folder::SETTINGS_FILE, folder::RUN_FILE] {
            fs::copy(format!("{kept}/{name}"), dir.path().join(name)).expect("it is kept");
        }
        let (_, _, results) = check::check_run_and_write_reports(dir.path()).expect("it is checked");
        for finding in &results.findings {
            let expected = match finding.checker {
                "replicas" => "with no other in the end, such as that of shard 1 on n2",
                // Of one shard alone, and n2 told no hash.
                "coverage" => "acknowledged by shard 2",
                _ => "",
            };
            let why = match &finding.verdict {
                CheckerVerdict::Unknown(why) => why.as_str(),
                CheckerVerdict::Valid | CheckerVerdict::Invalid(_) | CheckerVerdict::Outage(_) => {
                    finding.verdict.as_str()
                }
            };
            let is_expected = if expected.is_empty() { why == "valid" } else { why.contains(expected) };
            assert!(is_expected, "{finding:?}");
        }
        let outcome = check::read_run_outcome(dir.path()).expect("it is whole");
        assert!(!outcome.all_nodes_recovered() && outcome.ended[0].starts_with("n2 ended by itself"), "{outcome:?}");
        assert_eq!(verdict_exit_code(&results.verdict, &outcome), Exit::Undecided);
        assert_eq!(verdict_exit_code(&CheckerVerdict::Valid, &outcome), Exit::Unhealthy);
    }

    #[test]
    fn help_of_every_command_has_examples_that_parse() {
        let line = <ToolArgs<JepsenCommand> as clap::CommandFactory>::command();
        let mut helps = vec![HELP.to_owned()];
        for command in line.get_subcommands().filter(|it| it.get_name() != "help") {
            helps.push(command.get_long_about().map(ToString::to_string).unwrap_or_default());
            let row = format!("\n| `{}", command.get_name());
            assert!(include_str!("../../README.md").contains(&row), "README.md lacks {row}");
        }
        for help in helps {
            let (_, examples) = help.split_once("\nExamples:\n").expect(&help);
            let examples = examples.lines().take_while(|line| line.starts_with("  "));
            let tool = examples.filter_map(|line| line.split_once("steadfast jepsen "));
            let mut count = 0;
            for (_, words) in tool {
                // What stands far behind is a remark.
                let words = words.split("   ").next().unwrap_or_default().split_whitespace();
                let typed = line.clone().try_get_matches_from(std::iter::once("jepsen").chain(words));
                assert!(typed.is_ok(), "{}", typed.expect_err("it cannot be typed"));
                count += 1;
            }
            assert!(0 < count, "{help}");
        }
    }
}
