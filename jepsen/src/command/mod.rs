//! The commands: `steadfast jepsen ...`.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use steadfast_cli::command::Globals;
use steadfast_cli::command::tool::{NotFound, write_stdout};
use steadfast_cli::exit::Exit;

use crate::history::HistoryError;
use crate::run::{RunError, folder};

mod check;
mod doctor;
mod mutants;
mod run;
mod test_all;

/// What it does, in a line.
pub const ABOUT: &str = "Inject faults into a cluster and check its guarantees";

/// The long help text.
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
pub enum Command {
    /// Start a cluster, inject faults, and check the client history
    #[command(long_about = run::HELP)]
    Run(Box<run::Run>),
    /// Run a series of workloads under faults, and summarise
    #[command(long_about = test_all::HELP)]
    TestAll(test_all::TestAll),
    /// Show which faults can be injected on this machine
    #[command(long_about = doctor::HELP)]
    Doctor(doctor::Doctor),
    /// Check the history of a run again
    #[command(long_about = check::HELP)]
    Check(check::Check),
    /// Run nodes with deliberate bugs, and show which checks catch them
    #[command(long_about = mutants::HELP)]
    Mutants(mutants::Mutants),
    /// Export the history of a run for other checkers
    #[command(long_about = check::EXPORT_HELP)]
    Export(check::Export),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    /// The run's options are invalid.
    #[error("{0}")]
    Asked(String),
    #[error(transparent)]
    NoProgram(#[from] NotFound),
    #[error(transparent)]
    Run(#[from] RunError),
    #[error("{0} holds no history: there is no {file}", file = folder::HISTORY)]
    NoRun(PathBuf),
    #[error("{path}: {source}")]
    History { path: PathBuf, source: HistoryError },
    /// The settings are malformed.
    #[error("{path}: {source}")]
    Settings { path: PathBuf, source: serde_json::Error },
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

impl Command {
    /// Executes the command, prints its result, and returns the exit code. `endpoints`: those that
    /// were typed.
    pub fn run(self, globals: &Globals, endpoints: Option<&[String]>) -> ExitCode {
        let done = match self {
            Self::Run(run) => run.run(globals, endpoints),
            Self::TestAll(all) => all.run(globals),
            Self::Doctor(doctor) => doctor.run(),
            Self::Check(check) => check.run(globals),
            Self::Export(export) => export.run(globals),
            Self::Mutants(mutants) => mutants.run(globals),
        };
        done.unwrap_or_else(|error| {
            say(&format!(
                "error: {error}\n  state  nothing was checked\n  next   {}",
                error.advice()
            ));
            error.exit()
        })
        .into()
    }
}

impl CommandError {
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Asked(_) | Self::NoRun(_) => Exit::Usage,
            Self::NoProgram(_)
            | Self::Run(_)
            | Self::History { .. }
            | Self::Settings { .. }
            | Self::Io { .. } => Exit::Unexpected,
        }
    }

    fn advice(&self) -> &'static str {
        match self {
            Self::Asked(_) => "see `steadfast jepsen run --help`",
            Self::NoProgram(_) => NotFound::ADVICE,
            Self::Run(RunError::Env(_)) => {
                "see `steadfast jepsen doctor`, or do without root by --env local"
            }
            Self::Run(RunError::Cluster(_)) => {
                "see what the nodes say: those of a run are in its folder, n1.log and so on"
            }
            Self::Run(RunError::Interrupted(_)) => "start it again",
            Self::NoRun(_) => "name the folder of a run",
            Self::History { .. } => {
                "the line was changed, or its writer has a fault: check another run"
            }
            Self::Settings { .. } => "correct the file, or remove it to check by the defaults",
            Self::Run(RunError::File { .. }) | Self::Io { .. } => {
                "see that the folder can be read and written"
            }
        }
    }
}

/// Prints to standard error. A closed pipe must not stop the check.
pub(crate) fn say(text: &str) {
    drop(writeln!(io::stderr(), "{text}"));
}

/// Prints to standard output. A closed pipe does not change the verdict.
pub(crate) fn print(text: &str) {
    if let Err(error) = write_stdout(format!("{text}\n").as_bytes()) {
        say(&format!("error: the result cannot be printed: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use steadfast_cli::command::tool::Line;

    use super::check::{conclude, edn, exit, read, table};
    use super::*;
    use crate::checker::{CounterExample, Settings, Verdict};
    use crate::run::Outcome;

    const LINES: &str = r#"{"index":0,"time":0,"process":1,"type":"invoke","f":"write","key":"k","value":7}
{"index":1,"time":1000000,"process":1,"type":"ok","f":"write","key":"k","value":7,"revision":3}
{"index":2,"time":2000000,"process":2,"type":"invoke","f":"cas","key":"k","value":[null,8]}
{"index":3,"time":3000000,"process":"nemesis","type":"info","f":"fault","fault":{"name":"kill"}}
{"index":4,"time":4000000,"process":2,"type":"info","f":"cas","key":"k","value":[null,8],"error":"timeout"}
{"index":5,"time":5000000,"process":1,"type":"invoke","f":"read","key":"k","mode":"lease"}
{"index":6,"time":6000000,"process":1,"type":"ok","f":"read","key":"k","value":null,"mode":"linearizable"}
"#;

    #[test]
    fn a_folder_is_checked_again() {
        let dir = tempfile::tempdir().expect("there is room for a file");
        let missing = read(dir.path()).expect_err("there is no history");
        assert!(matches!(missing, CommandError::NoRun(_)) && missing.exit() == Exit::Usage);
        fs::write(dir.path().join(folder::HISTORY), LINES).expect("there is room for a file");
        let history = read(dir.path()).expect("it is a history");
        let results = conclude(dir.path(), &history, &Settings::default()).expect("it is checked");
        assert_eq!(exit(&results.verdict, &Outcome::default()), Exit::Violation);
        let text = table(&history, &results);
        for shown in
            ["invalid: 3 operations", "k: a read missed a write", "write k := 7", "unknown"]
        {
            assert!(text.contains(shown), "{shown}: {text}");
        }
        let results = fs::read(dir.path().join(folder::RESULTS)).expect("it was written");
        let results: serde_json::Value = serde_json::from_slice(&results).expect("it is JSON");
        assert_eq!(results["verdict"], "invalid");
        let operations = &results["checkers"][0]["operations"];
        assert_eq!(operations.as_array().map(Vec::len), Some(2), "{results}");
        assert_eq!((&operations[0]["value"], &operations[1]["f"]), (&7.into(), &"read".into()));
        assert!(dir.path().join(folder::REPORT).is_file());
    }

    fn edn_of(history: &str) -> Vec<String> {
        let dir = tempfile::tempdir().expect("there is room for a file");
        fs::write(dir.path().join(folder::HISTORY), history).expect("there is room for a file");
        edn(&read(dir.path()).expect("it is a history")).lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_history_is_written_as_jepsen_does() {
        let expected = [
            r#"{:index 0, :time 0, :process 1, :type :invoke, :f :write, :value ["k" 7]}"#,
            r#"{:index 1, :time 1000000, :process 1, :type :ok, :f :write, :value ["k" 7], :revision 3}"#,
            r#"{:index 2, :time 2000000, :process 2, :type :invoke, :f :cas, :value ["k" [nil 8]]}"#,
            r#"{:index 3, :time 3000000, :process :nemesis, :type :info, :f :fault, :value "{\"name\":\"kill\"}"}"#,
            r#"{:index 4, :time 4000000, :process 2, :type :info, :f :cas, :value ["k" [nil 8]], :error "timeout"}"#,
            r#"{:index 5, :time 5000000, :process 1, :type :invoke, :f :read, :value ["k" nil]}"#,
            r#"{:index 6, :time 6000000, :process 1, :type :ok, :f :read, :value ["k" nil]}"#,
        ];
        assert_eq!(edn_of(LINES), expected);
    }

    #[test]
    fn lists_and_accounts_are_written_in_their_order() {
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
        assert_eq!(edn_of(lines), expected);
    }

    #[test]
    fn a_run_exits_with_the_gravest_that_it_found() {
        let wrong =
            CounterExample { why: String::new(), key: None, operations: Vec::new(), minimal: true };
        let well = Outcome { ours: true, served_after_ms: Some(1), ..Outcome::default() };
        let panicked = Outcome { panics: vec!["n1".to_owned()], ..well.clone() };
        let ended = Outcome { ended: vec!["n1".to_owned()], ..well.clone() };
        let gone = Outcome { served_after_ms: None, ..ended.clone() };
        // Nodes of others are not watched.
        let others = Outcome::default();
        for (outcome, if_valid) in [
            (&well, Exit::Done),
            (&others, Exit::Done),
            (&panicked, Exit::Unexpected),
            (&ended, Exit::Unexpected),
            (&gone, Exit::Unhealthy),
        ] {
            assert_eq!(exit(&Verdict::Valid, outcome), if_valid, "{outcome:?}");
            assert_eq!(exit(&Verdict::Unknown(String::new()), outcome), Exit::Undecided);
            assert_eq!(exit(&Verdict::Invalid(wrong.clone()), outcome), Exit::Violation);
        }
    }

    #[test]
    fn failed_check_removes_earlier_results() {
        let dir = tempfile::tempdir().expect("there is room for a file");
        let put = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).expect("there is room for a file");
        };
        let earlier = [folder::RESULTS, folder::REPORT];
        for (broken, text) in [(folder::SETTINGS, "{"), (folder::HISTORY, "?\n")] {
            put(folder::HISTORY, LINES);
            earlier.iter().for_each(|name| put(name, "green"));
            put(broken, text);
            check::check_folder(dir.path()).expect_err("it means nothing");
            assert!(earlier.iter().all(|name| !dir.path().join(name).exists()), "{broken}");
            put(folder::SETTINGS, "{}");
        }
    }

    #[test]
    fn recheck_includes_the_runs_outcome() {
        let dir = tempfile::tempdir().expect("there is room for a file");
        let exits = |outcome: &Outcome| {
            let run = serde_json::json!({ "options": {}, "outcome": outcome }).to_string();
            fs::write(dir.path().join(folder::RUN), run).expect("there is room for a file");
            exit(&Verdict::Valid, &check::outcome(dir.path()).expect("it was just written"))
        };
        assert_eq!(exit(&Verdict::Valid, &check::outcome(dir.path()).expect("none")), Exit::Done);
        let well = Outcome { ours: true, served_after_ms: Some(1), ..Outcome::default() };
        assert_eq!(exits(&well), Exit::Done);
        let panicked = Outcome { panics: vec!["n1".to_owned()], ..well.clone() };
        assert_eq!(exits(&panicked), Exit::Unexpected);
        assert_eq!(exits(&Outcome { served_after_ms: None, ..well }), Exit::Unhealthy);
        fs::write(dir.path().join(folder::RUN), "{").expect("there is room for a file");
        check::outcome(dir.path()).expect_err("it means nothing");
    }

    #[test]
    fn mutants_of_which_none_was_hunted_are_not_green() {
        let row = |runs: usize| {
            let mut row = mutants::Row::not_hunted("none", "-".to_owned(), Some(true), "");
            row.runs = runs;
            row
        };
        assert_eq!(mutants::exit(&[row(0)]), Exit::Undecided);
        assert_eq!(mutants::exit(&[]), Exit::Undecided);
        assert_eq!(mutants::exit(&[row(0), row(1)]), Exit::Done);
    }

    /// An extract of a real run, in which a follower was shut out after a stall. No answer was wrong.
    #[test]
    fn run_that_lost_a_replica_does_not_pass() {
        let kept = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/stalled-follower");
        let dir = tempfile::tempdir().expect("there is room for a folder");
        for name in [folder::HISTORY, folder::SETTINGS, folder::RUN] {
            fs::copy(format!("{kept}/{name}"), dir.path().join(name)).expect("it is kept");
        }
        let (_, _, results) = check::check_folder(dir.path()).expect("it is checked");
        for finding in &results.findings {
            let expected = match finding.checker {
                "replicas" => "with no other in the end, such as that of shard 1 on n2",
                // Of one shard alone, and n2 told no hash.
                "coverage" => "acknowledged by shard 2",
                _ => "",
            };
            let why = match &finding.verdict {
                Verdict::Unknown(why) => why.as_str(),
                Verdict::Valid | Verdict::Invalid(_) => finding.verdict.word(),
            };
            let is_expected =
                if expected.is_empty() { why == "valid" } else { why.contains(expected) };
            assert!(is_expected, "{finding:?}");
        }
        let outcome = check::outcome(dir.path()).expect("it is whole");
        assert!(
            !outcome.served() && outcome.ended[0].starts_with("n2 ended by itself"),
            "{outcome:?}"
        );
        assert_eq!(exit(&results.verdict, &outcome), Exit::Undecided);
        assert_eq!(exit(&Verdict::Valid, &outcome), Exit::Unhealthy);
    }

    #[test]
    fn every_command_begins_with_examples_that_can_be_typed() {
        let line = <Line<Command> as clap::CommandFactory>::command();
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
                let typed =
                    line.clone().try_get_matches_from(std::iter::once("jepsen").chain(words));
                assert!(typed.is_ok(), "{}", typed.expect_err("it cannot be typed"));
                count += 1;
            }
            assert!(0 < count, "{help}");
        }
    }
}
