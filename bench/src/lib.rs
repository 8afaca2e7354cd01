//! `steadfast bench`: a load generator for this cluster, etcd, Redis and memcached, and a comparison of them.
//!
//! It is a black-box tool: it links no server code and uses only public protocols.
//!
//! ```text
//!   flags     arguments -> a load
//!   load      runs and measures it                    report    text, JSON and HTML
//!   compare   servers side by side, in turns          grow      a cluster as it fills up
//!   cache     a full cache's misses, keys and memory
//!   near_cache   the Rust client with a near cache and without
//!   servers   starts and stops them
//!   target    endpoints and leaders                   wire      requests and responses, as bytes
//!   keys      key distributions                       tally     latencies and failures
//!   machine, clock, numbers, error                    shared helpers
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
use steadfast_cli::command::{GlobalCliOptions, tool};
use steadfast_cli::launch::ScratchDir;
use steadfast_cli::output::style::OutputFormat;
use steadfast_client::exit::Exit;

mod cache;
mod clock;
mod compare;
mod error;
mod flags;
mod grow;
mod keys;
mod load;
mod machine;
mod near_cache;
mod numbers;
mod report;
mod servers;
mod tally;
mod target;
mod wire;

use error::BenchError;
use wire::LoadProtocol;

/// The exit code after a second Ctrl-C, by shell convention.
const EXIT_INTERRUPTED: i32 = 130;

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
struct BenchCliArgs {
    #[command(flatten)]
    load: flags::LoadFlags,

    #[command(flatten)]
    globals: GlobalCliOptions,

    #[command(subcommand)]
    command: Option<BenchCommand>,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Benchmark servers side by side on this machine
    #[command(long_about = compare::HELP, after_long_help = compare::long_help())]
    Compare(Box<compare::BenchCompareFlags>),
    /// Benchmark a cluster as its data grows
    #[command(long_about = grow::HELP)]
    Grow(Box<grow::BenchGrowFlags>),
    /// Replay a full cache's life beside Valkey and memcached
    #[command(long_about = cache::HELP)]
    Cache(Box<cache::BenchCacheFlags>),
    /// Benchmark the Rust client's near cache
    #[command(long_about = near_cache::HELP)]
    NearCache(near_cache::BenchNearCacheFlags),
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
    /// Print how long syncs take in a directory
    #[command(hide = true)]
    ProbeSyncs { dir: PathBuf },
}

impl BenchCliArgs {
    /// Rejects the flags of a plain load before a subcommand.
    fn from_matches(matches: &ArgMatches) -> clap::error::Result<Self> {
        let mut args = Self::from_arg_matches(matches)?;
        let named = matches.value_source("endpoints");
        // The variable has the HTTP addresses of nodes.
        let by_variable = named == Some(ValueSource::EnvVariable);
        if named == Some(ValueSource::CommandLine) || by_variable && args.load.protocol == LoadProtocol::Http {
            let named = args.globals.endpoints.iter().flat_map(|list| list.split([',', ' ']));
            args.load.named = named.filter(|it| !it.is_empty()).map(str::to_owned).collect();
        }
        let Some(name) = matches.subcommand_name() else { return Ok(args) };
        let own = flags::LoadFlags::augment_args(clap::Command::new("bench"));
        let is_typed = |arg: &&clap::Arg| matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine);
        let own: Vec<_> = own.get_arguments().map(clap::Arg::get_id).collect();
        // Only a built command can show its arguments.
        let mut command = Self::command();
        command.build();
        let mut typed = command.get_arguments().filter(|arg| own.contains(&arg.get_id()));
        let what = typed.find(is_typed).map(|arg| format!("{arg} does not apply to `{name}`, which has its own flags"));
        drop(typed);
        what.map_or(Ok(args), |what| Err(command.error(ErrorKind::ArgumentConflict, what)))
    }

    fn run(self, stop: &AtomicBool) -> Result<Exit, BenchError> {
        let talk = |text: &str| {
            if !self.globals.quiet {
                flags::write_to_stderr(&format!("{text}\n"));
            }
        };
        match self.command {
            None => {
                let report = self.load.run(&self.globals, stop)?;
                print_result(self.globals.output, &report, || report.to_text())?;
                Ok(exit_code(report.failed_count(), report.interrupted))
            }
            Some(BenchCommand::Compare(compare)) => {
                let comparison = compare.run(stop, talk)?;
                print_result(self.globals.output, &comparison, || comparison.to_text())?;
                Ok(exit_code(comparison.failed_count(), comparison.interrupted))
            }
            Some(BenchCommand::Grow(grow)) => {
                let growth = grow.run(stop, talk)?;
                print_result(self.globals.output, &growth, || growth.to_text())?;
                Ok(exit_code(growth.failed_count(), false))
            }
            Some(BenchCommand::Cache(cache)) => {
                let report = cache.run(stop, talk)?;
                print_result(self.globals.output, &report, || report.to_text())?;
                Ok(exit_code(report.failed_count(), false))
            }
            Some(BenchCommand::NearCache(near_cache)) => {
                let report = near_cache.run(&self.globals, stop)?;
                print_result(self.globals.output, &report, || report.to_text())?;
                Ok(exit_code(0, report.interrupted))
            }
            Some(BenchCommand::ProbeSyncs { dir }) => {
                print_result(OutputFormat::Json, &servers::probe_syncs(&dir)?, String::new).map(|()| Exit::Done)
            }
            Some(BenchCommand::Hold { parent, program }) => Err(servers::exec_tied_to_parent(parent, &program)),
            Some(BenchCommand::Scratch { parent }) => ScratchDir::create_then_delete_on_eof(&parent, "steadfast-bench")
                .map(|()| Exit::Done)
                .map_err(|error| BenchError::usage(error.to_string(), "choose another directory")),
        }
    }
}

/// Returns the exit code: an incomplete measurement must not look like a complete one.
fn exit_code(failed: u64, is_cut: bool) -> Exit {
    if failed == 0 && !is_cut { Exit::Done } else { Exit::Unexpected }
}

fn print_result(
    format: OutputFormat,
    result: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<(), BenchError> {
    let text = match format {
        OutputFormat::Table | OutputFormat::Raw => text(),
        OutputFormat::Json => serde_json::to_string_pretty(result).expect("names are texts") + "\n",
    };
    tool::write_stdout(text.as_bytes())
        .map_err(|error| BenchError::unexpected(format!("the result cannot be printed: {error}"), "try again"))
}

/// Returns a flag that the first termination signal sets. A second one exits at once.
fn stop_on_signals() -> Result<Arc<AtomicBool>, BenchError> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        flag::register_conditional_shutdown(signal, EXIT_INTERRUPTED, Arc::clone(&stop))
            .and_then(|_| flag::register(signal, Arc::clone(&stop)))
            .map_err(|error| BenchError::unexpected(format!("cannot install signal handlers: {error}"), "try again"))?;
    }
    Ok(stop)
}

pub fn main() -> ExitCode {
    let matches = tool::parse_args_or_describe(BenchCliArgs::command());
    let args = BenchCliArgs::from_matches(&matches).unwrap_or_else(|error| error.exit());
    // These exec another program, or exit with their parent.
    let is_helper = matches!(args.command, Some(BenchCommand::Hold { .. } | BenchCommand::Scratch { .. }));
    let ended =
        if is_helper { args.run(&AtomicBool::new(false)) } else { stop_on_signals().and_then(|stop| args.run(&stop)) };
    let exit = ended.unwrap_or_else(|error| {
        flags::write_to_stderr(&format!("{}\n", error.to_text()));
        error.exit
    });
    exit.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl BenchCliArgs {
        /// The first argument is the program's name.
        pub(crate) fn parse_argv(
            words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
        ) -> clap::error::Result<Self> {
            Self::from_matches(&tool::ignore_empty_env_vars(Self::command()).try_get_matches_from(words)?)
        }
    }

    #[test]
    fn clap_definition_is_valid() {
        BenchCliArgs::command().debug_assert();
    }

    #[test]
    fn help_examples_parse() {
        let helps = [flags::HELP, compare::HELP, grow::HELP, cache::HELP, near_cache::HELP].concat();
        let examples = helps.lines().filter_map(|line| line.strip_prefix("  steadfast "));
        let examples: Vec<_> = examples.collect();
        assert!(10 < examples.len(), "{examples:?}");
        for example in examples {
            let words = example.split("   ").next().unwrap_or_default().split(' ');
            let typed = BenchCliArgs::parse_argv(words);
            assert!(typed.is_ok(), "{example}: {}", typed.expect_err("it cannot be typed"));
        }
    }
}
