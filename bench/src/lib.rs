//! `steadfast bench`: a load generator for this cluster, etcd and Redis, and a comparison of them.
//!
//! It is a black-box tool: it links no server code and uses only public protocols.
//!
//! ```text
//!   flags     arguments -> a load
//!   load      runs and measures it                    report    text, JSON and HTML
//!   compare   servers side by side, in turns          grow      a cluster as it fills up
//!   servers   starts and stops them
//!   target    endpoints and leaders                   wire      requests and responses, as bytes
//!   keys      key distributions                       tally     latencies and failures
//!   machine, clock, units, error                      shared helpers
//! ```

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, CommandFactory, FromArgMatches, Parser, Subcommand};
use serde::Serialize;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use steadfast_cli::command::{Globals, tool};
use steadfast_cli::exit::Exit;
use steadfast_cli::launch::ScratchDir;
use steadfast_cli::output::style::Format;

mod clock;
mod compare;
mod error;
mod flags;
mod grow;
mod keys;
mod load;
mod machine;
mod report;
mod servers;
mod tally;
mod target;
mod units;
mod wire;

use error::BenchError;
use wire::Protocol;

/// The exit code after a second Ctrl-C, by shell convention.
const INTERRUPTED: i32 = 130;

/// What was typed.
#[derive(Debug, Parser)]
#[command(
    name = "bench",
    bin_name = "steadfast bench",
    version,
    about = "Measure a cluster's throughput and latency",
    long_about = flags::HELP,
    mut_arg("show_curl", |arg| arg.hide(true))
)]
struct Args {
    #[command(flatten)]
    load: flags::Flags,

    #[command(flatten)]
    globals: Globals,

    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Benchmark servers side by side on this machine
    #[command(long_about = compare::HELP, after_long_help = compare::help())]
    Compare(Box<compare::Flags>),
    /// Benchmark a cluster as its data grows
    #[command(long_about = grow::HELP)]
    Grow(Box<grow::Flags>),
    /// Run a program that exits with its parent
    #[command(hide = true)]
    Hold {
        parent: i32,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        program: Vec<OsString>,
    },
    /// Hold a temporary directory until standard input closes
    #[command(hide = true)]
    Scratch { parent: PathBuf },
}

impl Args {
    /// Rejects the flags of a plain load before a subcommand.
    fn from_matches(matches: &ArgMatches) -> clap::error::Result<Self> {
        let mut args = Self::from_arg_matches(matches)?;
        let named = matches.value_source("endpoints");
        // The variable has the HTTP addresses of nodes.
        let by_variable = named == Some(ValueSource::EnvVariable);
        if named == Some(ValueSource::CommandLine)
            || by_variable && args.load.protocol == Protocol::Http
        {
            let named = args.globals.endpoints.iter().flat_map(|list| list.split([',', ' ']));
            args.load.named = named.filter(|it| !it.is_empty()).map(str::to_owned).collect();
        }
        let Some(name) = matches.subcommand_name() else { return Ok(args) };
        let own = flags::Flags::augment_args(clap::Command::new("bench"));
        let is_typed = |arg: &&clap::Arg| {
            matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
        };
        let own: Vec<_> = own.get_arguments().map(clap::Arg::get_id).collect();
        // Only a built command can show its arguments.
        let mut command = Self::command();
        command.build();
        let mut typed = command.get_arguments().filter(|arg| own.contains(&arg.get_id()));
        let what = typed
            .find(is_typed)
            .map(|arg| format!("{arg} does not apply to `{name}`, which has its own flags"));
        drop(typed);
        what.map_or(Ok(args), |what| Err(command.error(ErrorKind::ArgumentConflict, what)))
    }

    /// Does what was asked for. Returns what to exit with.
    fn run(self, stop: &AtomicBool) -> Result<Exit, BenchError> {
        let talk = |text: &str| {
            if !self.globals.quiet {
                flags::say(&format!("{text}\n"));
            }
        };
        match self.command {
            None => {
                let report = self.load.run(&self.globals, stop)?;
                print(self.globals.output, &report, || report.to_text())?;
                Ok(exit(report.failed(), report.interrupted))
            }
            Some(Command::Compare(compare)) => {
                let comparison = compare.run(stop, talk)?;
                print(self.globals.output, &comparison, || comparison.to_text())?;
                Ok(exit(comparison.failed(), comparison.interrupted))
            }
            Some(Command::Grow(grow)) => {
                let growth = grow.run(stop, talk)?;
                print(self.globals.output, &growth, || growth.to_text())?;
                Ok(exit(growth.failed(), false))
            }
            Some(Command::Hold { parent, program }) => Err(servers::hold(parent, &program)),
            Some(Command::Scratch { parent }) => ScratchDir::hold(&parent, "steadfast-bench")
                .map(|()| Exit::Done)
                .map_err(|error| BenchError::usage(error.to_string(), "choose another directory")),
        }
    }
}

/// Returns the exit code: an incomplete measurement must not look like a complete one.
fn exit(failed: u64, is_cut: bool) -> Exit {
    if failed == 0 && !is_cut { Exit::Done } else { Exit::Unexpected }
}

fn print(
    format: Format,
    result: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<(), BenchError> {
    let text = match format {
        Format::Table | Format::Raw => text(),
        Format::Json => serde_json::to_string_pretty(result).expect("names are texts") + "\n",
    };
    tool::write_stdout(text.as_bytes()).map_err(|error| {
        BenchError::unexpected(format!("the result cannot be printed: {error}"), "try again")
    })
}

/// Returns a flag that the first termination signal sets. A second one exits at once.
fn stop_on_signals() -> Result<Arc<AtomicBool>, BenchError> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        flag::register_conditional_shutdown(signal, INTERRUPTED, Arc::clone(&stop))
            .and_then(|_| flag::register(signal, Arc::clone(&stop)))
            .map_err(|error| {
                BenchError::unexpected(
                    format!("cannot install signal handlers: {error}"),
                    "try again",
                )
            })?;
    }
    Ok(stop)
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let matches = tool::parse_or_exit(Args::command());
    let args = Args::from_matches(&matches).unwrap_or_else(|error| error.exit());
    // These exec another program, or exit with their parent.
    let is_helper = matches!(args.command, Some(Command::Hold { .. } | Command::Scratch { .. }));
    let ended = if is_helper {
        args.run(&AtomicBool::new(false))
    } else {
        stop_on_signals().and_then(|stop| args.run(&stop))
    };
    let exit = ended.unwrap_or_else(|error| {
        flags::say(&format!("{}\n", error.to_text()));
        error.exit
    });
    exit.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Args {
        /// Reads words, the name of this program first.
        pub(crate) fn read(
            words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
        ) -> clap::error::Result<Self> {
            Self::from_matches(
                &tool::without_empty_variables(Self::command()).try_get_matches_from(words)?,
            )
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn every_example_of_the_help_can_be_typed() {
        let helps = [flags::HELP, compare::HELP, grow::HELP].concat();
        let examples = helps.lines().filter_map(|line| line.strip_prefix("  steadfast "));
        let examples: Vec<_> = examples.collect();
        assert!(10 < examples.len(), "{examples:?}");
        for example in examples {
            let words = example.split("   ").next().unwrap_or_default().split(' ');
            let typed = Args::read(words);
            assert!(typed.is_ok(), "{example}: {}", typed.expect_err("it cannot be typed"));
        }
    }
}
