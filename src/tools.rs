//! Subcommands that are separate executables, so the server does not link them.
//!
//! `steadfast jepsen run` execs `steadfast-jepsen run`, so signals, terminal and exit code pass
//! through. Global options may precede the name and are passed on.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::CommandFactory;
use steadfast_cli::command::tool::{CommandCompletionSpec, DESCRIBE_ARG, ToolNotFoundError, find_tool_executable};
use steadfast_client::exit::Exit;

#[derive(Debug)]
pub(crate) struct ExternalTool {
    pub(crate) name: &'static str,
    summary: &'static str,
    program: &'static str,
}

pub(crate) const TOOLS: &[ExternalTool] = &[
    ExternalTool {
        name: "jepsen",
        summary: "Inject faults into a cluster and check its guarantees",
        program: "steadfast-jepsen",
    },
    ExternalTool { name: "bench", summary: "Measure a cluster's throughput and latency", program: "steadfast-bench" },
];

/// Returns the requested tool and its arguments. `typed`: all arguments, including the program name.
pub(crate) fn find_requested_tool(typed: &[OsString]) -> Option<(&'static ExternalTool, Vec<OsString>)> {
    let options = crate::MainCliArgs::command();
    let options = options.get_arguments().cloned().map(|arg| arg.env(None::<&str>));
    // Everything after the first word that is not a global option.
    let line = clap::Command::new("steadfast").args(options).allow_external_subcommands(true);
    let matches = line.disable_help_subcommand(true).try_get_matches_from(typed).ok()?;
    let (name, rest) = matches.subcommand()?;
    let rest: Vec<_> = rest.get_many::<OsString>("").into_iter().flatten().cloned().collect();
    let find = |name: &str| TOOLS.iter().find(|tool| tool.name == name);
    let before = &typed[1..typed.len() - rest.len() - 1];
    if name != "help" {
        return Some((find(name)?, [before, &rest[..]].concat()));
    }
    let (tool, about) = rest.split_first()?;
    let asks = if about.is_empty() { "--help" } else { "help" };
    Some((find(tool.to_str()?)?, [&[asks.into()], about].concat()))
}

impl ExternalTool {
    pub(crate) fn stub_clap_subcommand(&self) -> clap::Command {
        clap::Command::new(self.name).about(self.summary)
    }

    /// Returns the command for shell completion, as described by the tool itself if it is installed.
    pub(crate) fn completion_command(&self) -> clap::Command {
        let told = find_tool_executable(self.program).ok().and_then(|program| query_tool_completion_spec(&program));
        told.map_or_else(|| self.stub_clap_subcommand(), CommandCompletionSpec::into_command)
    }

    pub(crate) fn exec(&self, words: &[OsString]) -> ExitCode {
        let (why, next) = match find_tool_executable(self.program) {
            Ok(program) => {
                let why = Command::new(&program).args(words).exec();
                (format!("{} cannot be run: {why}", program.display()), "check that it is executable")
            }
            Err(missing) => (missing.to_string(), ToolNotFoundError::NOT_FOUND_ADVICE),
        };
        tracing::error!("steadfast {}: {why}\n  next   {next}", self.name);
        Exit::Unexpected.into()
    }
}

fn query_tool_completion_spec(program: &Path) -> Option<CommandCompletionSpec> {
    let told = Command::new(program).arg(DESCRIBE_ARG).output().ok()?;
    serde_json::from_slice(&told.stdout).ok()
}

#[cfg(test)]
mod tests {
    use clap::{Subcommand, ValueEnum};
    use clap_complete::Shell;

    use super::*;

    #[track_caller]
    fn assert_tool_args(typed: &str, expected: Option<&str>) {
        let words: Vec<OsString> = typed.split(' ').map(Into::into).collect();
        let found = find_requested_tool(&words).map(|(tool, words)| {
            assert_eq!(tool.name, "jepsen");
            words.join(" ".as_ref()).into_string().expect("text")
        });
        assert_eq!(found.as_deref(), expected, "{typed}");
    }

    #[test]
    fn external_tool_gets_every_cli_argument_but_its_own_name() {
        assert_tool_args("steadfast jepsen", Some(""));
        assert_tool_args("steadfast jepsen run -q --seed 1", Some("run -q --seed 1"));
        assert_tool_args("steadfast -o json --endpoint=a jepsen check -- -d", Some("-o json --endpoint=a check -- -d"));
        assert_tool_args("steadfast jepsen --help", Some("--help"));
        assert_tool_args("steadfast help jepsen", Some("--help"));
        assert_tool_args("steadfast help jepsen run", Some("help run"));
        for other in ["steadfast", "steadfast get jepsen", "steadfast --endpoint jepsen get k"] {
            assert_tool_args(other, None);
        }
        assert_tool_args("steadfast --help jepsen", None);
        assert_tool_args("steadfast --nonsense jepsen", None);
    }

    #[test]
    fn shells_complete_external_tools_like_builtin_commands() {
        let own = steadfast_jepsen::command::JepsenCommand::augment_subcommands(TOOLS[0].stub_clap_subcommand());
        let told = serde_json::to_string(&CommandCompletionSpec::from_command(own.clone())).expect("it becomes JSON");
        let told: CommandCompletionSpec = serde_json::from_str(&told).expect("it was just written");
        for shell in Shell::value_variants() {
            let script = |tool: clap::Command| {
                let (mut script, mut whole) = (Vec::new(), crate::MainCliArgs::command().subcommand(tool));
                clap_complete::generate(*shell, &mut whole, "steadfast", &mut script);
                String::from_utf8(script).expect("text")
            };
            assert_eq!(script(told.clone().into_command()), script(own.clone()), "{shell}");
        }
    }
}
