//! Subcommands that are separate executables, so the server does not link them.
//!
//! `steadfast jepsen run` execs `steadfast-jepsen run`, so signals, terminal and exit code pass
//! through. Global options may precede the name and are passed on.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::CommandFactory;
use steadfast_cli::command::tool::{DESCRIBE, Description, NotFound, find};
use steadfast_cli::exit::Exit;

/// An external subcommand.
#[derive(Debug)]
pub(crate) struct Tool {
    /// The subcommand's name.
    pub(crate) name: &'static str,
    /// What it does, in a line.
    summary: &'static str,
    /// The program.
    program: &'static str,
}

/// All of them.
pub(crate) const TOOLS: &[Tool] = &[
    Tool {
        name: "jepsen",
        summary: "Inject faults into a cluster and check its guarantees",
        program: "steadfast-jepsen",
    },
    Tool {
        name: "bench",
        summary: "Measure a cluster's throughput and latency",
        program: "steadfast-bench",
    },
];

/// Returns the requested tool and its arguments. `typed`: all arguments, including the program name.
pub(crate) fn asked(typed: &[OsString]) -> Option<(&'static Tool, Vec<OsString>)> {
    let options = crate::Args::command();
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

impl Tool {
    /// Returns the command as `--help` lists it.
    pub(crate) fn listed(&self) -> clap::Command {
        clap::Command::new(self.name).about(self.summary)
    }

    /// Returns the command for shell completion, as described by the tool itself if it is installed.
    pub(crate) fn described(&self) -> clap::Command {
        let told = find(self.program).ok().and_then(|program| describe(&program));
        told.map_or_else(|| self.listed(), Description::into_command)
    }

    /// Execs the program with these arguments.
    pub(crate) fn run(&self, words: &[OsString]) -> ExitCode {
        let (why, next) = match find(self.program) {
            Ok(program) => {
                let why = Command::new(&program).args(words).exec();
                (
                    format!("{} cannot be run: {why}", program.display()),
                    "check that it is executable",
                )
            }
            Err(missing) => (missing.to_string(), NotFound::ADVICE),
        };
        tracing::error!("steadfast {}: {why}\n  next   {next}", self.name);
        Exit::Unexpected.into()
    }
}

fn describe(program: &Path) -> Option<Description> {
    let told = Command::new(program).arg(DESCRIBE).output().ok()?;
    serde_json::from_slice(&told.stdout).ok()
}

#[cfg(test)]
mod tests {
    use clap::{Subcommand, ValueEnum};
    use clap_complete::Shell;

    use super::*;

    #[track_caller]
    fn check(typed: &str, expected: Option<&str>) {
        let words: Vec<OsString> = typed.split(' ').map(Into::into).collect();
        let found = asked(&words).map(|(tool, words)| {
            assert_eq!(tool.name, "jepsen");
            words.join(" ".as_ref()).into_string().expect("text")
        });
        assert_eq!(found.as_deref(), expected, "{typed}");
    }

    #[test]
    fn tool_gets_every_argument_but_its_name() {
        check("steadfast jepsen", Some(""));
        check("steadfast jepsen run -q --seed 1", Some("run -q --seed 1"));
        check(
            "steadfast -o json --endpoint=a jepsen check -- -d",
            Some("-o json --endpoint=a check -- -d"),
        );
        check("steadfast jepsen --help", Some("--help"));
        check("steadfast help jepsen", Some("--help"));
        check("steadfast help jepsen run", Some("help run"));
        for other in ["steadfast", "steadfast get jepsen", "steadfast --endpoint jepsen get k"] {
            check(other, None);
        }
        check("steadfast --help jepsen", None);
        check("steadfast --nonsense jepsen", None);
    }

    #[test]
    fn shells_complete_a_tool_as_if_it_was_in_this_program() {
        let own = steadfast_jepsen::command::Command::augment_subcommands(TOOLS[0].listed());
        let told = serde_json::to_string(&Description::of(own.clone())).expect("it becomes JSON");
        let told: Description = serde_json::from_str(&told).expect("it was just written");
        for shell in Shell::value_variants() {
            let script = |tool: clap::Command| {
                let (mut script, mut whole) = (Vec::new(), crate::Args::command().subcommand(tool));
                clap_complete::generate(*shell, &mut whole, "steadfast", &mut script);
                String::from_utf8(script).expect("text")
            };
            assert_eq!(script(told.clone().into_command()), script(own.clone()), "{shell}");
        }
    }
}
