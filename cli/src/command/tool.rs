//! Support for external subcommands: `steadfast NAME ...` runs `steadfast-NAME ...`.
//!
//! Such a program accepts the global options ([`ToolArgs`]), locates its sibling executables
//! ([`find_tool_executable`]), and describes its arguments for shell completion ([`CommandCompletionSpec`]).

use std::env;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::builder::{PossibleValue, StyledStr};
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, CommandFactory, FromArgMatches, ValueHint};
use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;

use super::globals::GlobalCliOptions;

/// The argument that makes a companion executable, such as the benchmark, describe its commands as JSON.
pub const DESCRIBE_ARG: &str = "--describe";

/// Flags that users know from other programs, with their equivalents in steadfast.
const FLAG_EQUIVALENTS: &[(&[&str], &str)] = &[
    (&["--json"], "-o json"),
    (&["--raw"], "-o raw"),
    (&["--format"], "-o table, -o json or -o raw"),
    (&["--host", "--port", "--server", "--url", "--address"], "--endpoint http://HOST:PORT"),
    (&["--token"], "--token-file FILE"),
    (&["--ex", "--expire"], "--ttl 60s"),
    (&["--nx"], "--if-absent"),
    (&["--prefix", "--keys-only", "--recurse"], "steadfast list PREFIX"),
];

#[derive(Debug, thiserror::Error)]
#[error("the program {name} was not found in {} or in PATH", folder.display())]
pub struct ToolNotFoundError {
    name: String,
    folder: PathBuf,
}

impl ToolNotFoundError {
    pub const NOT_FOUND_ADVICE: &str =
        "install the package, which includes it, or build it, without --no-default-features: cargo build --release";
}

/// Returns the path of this program. Linux does not say where `/proc` is not mounted, as in an empty root.
pub fn own_executable() -> io::Result<PathBuf> {
    env::current_exe().or_else(|error| {
        let typed = PathBuf::from(env::args_os().next().unwrap_or_default());
        let path = env::var_os("PATH").filter(|_| typed.components().count() == 1).unwrap_or_default();
        let found = env::split_paths(&path).map(|folder| folder.join(&typed)).find(|it| it.is_file());
        std::path::absolute(found.ok_or(error)?)
    })
}

/// Finds a sibling executable: beside the running executable, or else in `PATH`.
pub fn find_tool_executable(name: &str) -> Result<PathBuf, ToolNotFoundError> {
    let own = own_executable().unwrap_or_default();
    let folder = own.parent().unwrap_or(Path::new("")).to_owned();
    let path = env::var_os("PATH").unwrap_or_default();
    let folders = std::iter::once(folder.clone()).chain(env::split_paths(&path));
    let mut programs = folders.filter(|it| it.is_absolute()).map(|folder| folder.join(name));
    programs.find(|program| program.is_file()).ok_or(ToolNotFoundError { name: name.to_owned(), folder })
}

/// Writes to standard output. A pipe that was closed, as by `head`, is no error.
pub fn write_stdout(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// What was typed behind `steadfast NAME`, and the options of all commands, wherever they stand.
#[derive(Debug, clap::Parser)]
pub struct ToolArgs<C: clap::Subcommand> {
    /// Log more to standard error; -vv logs everything
    #[arg(short, long, global = true, display_order = 900, action = ArgAction::Count)]
    verbose: u8,
    /// What every command takes.
    #[command(flatten)]
    pub globals: GlobalCliOptions,
    /// Whether endpoints were typed, and not only named by the environment.
    #[arg(skip)]
    pub names_endpoints: bool,
    /// What is to be done.
    #[command(subcommand)]
    pub command: C,
}

impl<C: clap::Subcommand> ToolArgs<C> {
    /// Parses the arguments of `steadfast NAME`. Prints and exits on errors, help and descriptions.
    pub fn parse_or_exit(name: &'static str, about: &'static str, help: &'static str) -> Self {
        let command = Self::command().name(name).about(about);
        let command = command.long_about(help).bin_name(format!("steadfast {name}"));
        let matches = parse_args_or_describe(command);
        let mut line = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        line.names_endpoints = matches.value_source("endpoints") == Some(ValueSource::CommandLine);
        init_logging(line.verbose, line.globals.no_color);
        line
    }
}

/// Parses the arguments of a companion executable. Prints and exits on errors, `--help` and `--describe`.
#[expect(clippy::print_stdout, clippy::exit, reason = "as clap does for help")]
pub fn parse_args_or_describe(command: clap::Command) -> clap::ArgMatches {
    if env::args_os().nth(1).is_some_and(|word| word == DESCRIBE_ARG) {
        let description = serde_json::to_string(&CommandCompletionSpec::from_command(command));
        println!("{}", description.expect("it becomes JSON"));
        std::process::exit(0);
    }
    let matches = hide_global_options(ignore_empty_env_vars(command.clone())).try_get_matches();
    matches.unwrap_or_else(|error| {
        let words_alone = hide_global_options(command.mut_args(|arg| arg.env(None::<&str>)));
        let mut error = reparse_error_ignoring_env(error, words_alone);
        if let Some(meant) = guess_intended_flag(&error) {
            replace_suggestion(&mut error, &meant);
        }
        error.exit()
    })
}

pub fn ignore_empty_env_vars(command: clap::Command) -> clap::Command {
    command.mut_args(|arg| {
        let variable = arg.get_env().and_then(env::var_os);
        if variable.is_some_and(|value| value.is_empty()) { arg.env(None::<&str>) } else { arg }
    })
}

/// Replaces the global options in the help of a command, and of those below it, with one line. They are still accepted.
pub fn hide_global_options(mut command: clap::Command) -> clap::Command {
    const GLOBAL_OPTIONS_HINT: &str = "Global options are listed by `steadfast --help`.";
    // Building copies them into the subcommands.
    command.build();
    let own = command.get_after_long_help().map(|own| format!("{GLOBAL_OPTIONS_HINT}\n\n{own}"));
    command
        .after_help(GLOBAL_OPTIONS_HINT)
        .after_long_help(own.unwrap_or_else(|| GLOBAL_OPTIONS_HINT.to_owned()))
        .mut_args(|arg| if arg.is_global_set() { arg.hide(true) } else { arg })
        .mut_subcommands(hide_global_options)
}

/// Returns the error for the arguments alone. clap treats environment values as typed arguments, which suppresses the
/// help and clutters the usage line. `words_alone`: the command without its environment variables.
pub fn reparse_error_ignoring_env(error: clap::Error, words_alone: clap::Command) -> clap::Error {
    if !error.use_stderr() {
        return error;
    }
    words_alone.try_get_matches().err().unwrap_or(error)
}

pub fn guess_intended_flag(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidArg) else { return None };
    let typed = typed.split('=').next().unwrap_or_default();
    let found = FLAG_EQUIVALENTS.iter().find(|(guesses, _)| guesses.contains(&typed));
    found.map(|(_, meant)| (*meant).to_owned())
}

/// Replaces clap's spelling-based suggestion.
pub fn replace_suggestion(error: &mut clap::Error, meant: &str) {
    for alike in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg] {
        error.remove(alike);
    }
    let tip = StyledStr::from(format!("use `{meant}`"));
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
}

/// Logs warnings to standard error, and more on request.
fn init_logging(verbose: u8, no_color: bool) {
    let default = match verbose {
        0 => "warn",
        1 => "info,steadfast_cli=debug",
        _ => "trace",
    };
    let filter = env::var("STEADFAST_LOG").ok().filter(|it| verbose == 0 && !it.is_empty());
    let plain = no_color || env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(filter.as_deref().unwrap_or(default)))
        .with_writer(io::stderr)
        .log_internal_errors(false)
        .with_ansi(!plain && io::stderr().is_terminal())
        .init();
}

/// A command of a companion executable, such as the benchmark, as far as shells complete it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandCompletionSpec {
    name: String,
    about: String,
    arguments: Vec<ArgCompletionSpec>,
    commands: Vec<Self>,
}

/// A flag, an option or a positional argument.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ArgCompletionSpec {
    id: String,
    help: String,
    long: Option<String>,
    short: Option<char>,
    /// What a value is called; a flag has none.
    value: Option<String>,
    /// The values that there are, each with what it means.
    values: Vec<(String, String)>,
    is_path: bool,
    is_required: bool,
    is_repeated: bool,
    conflicts: Vec<String>,
}

impl CommandCompletionSpec {
    /// Describes a command without the options that all commands take.
    pub fn from_command(mut command: clap::Command) -> Self {
        command.build();
        Self::from_built_command(&command)
    }

    fn from_built_command(command: &clap::Command) -> Self {
        let own = command.get_arguments();
        let own = own.filter(|arg| !arg.is_global_set() && arg.get_id() != "help");
        let below = command.get_subcommands();
        let below = below.filter(|it| !it.is_hide_set() && it.get_name() != "help");
        Self {
            name: command.get_name().to_owned(),
            about: command.get_about().map(ToString::to_string).unwrap_or_default(),
            arguments: own.map(|arg| ArgCompletionSpec::from_arg(command, arg)).collect(),
            commands: below.map(Self::from_built_command).collect(),
        }
    }

    /// Rebuilds the command for completion. Its strings are leaked.
    pub fn into_command(self) -> clap::Command {
        clap::Command::new(&*self.name.leak())
            .about(self.about)
            .args(self.arguments.into_iter().map(ArgCompletionSpec::into_arg))
            .subcommands(self.commands.into_iter().map(Self::into_command))
    }
}

impl ArgCompletionSpec {
    fn from_arg(command: &clap::Command, arg: &Arg) -> Self {
        let takes_value = arg.get_action().takes_values();
        let name = || arg.get_value_names().and_then(|names| names.first());
        let value = |value: &PossibleValue| {
            let help = value.get_help().map(ToString::to_string).unwrap_or_default();
            (value.get_name().to_owned(), help)
        };
        let conflicts = command.get_arg_conflicts_with(arg);
        Self {
            id: arg.get_id().to_string(),
            help: arg.get_help().map(ToString::to_string).unwrap_or_default(),
            long: arg.get_long().map(str::to_owned),
            short: arg.get_short(),
            value: takes_value.then(|| name().map(ToString::to_string).unwrap_or_default()),
            values: arg.get_possible_values().iter().map(value).collect(),
            is_path: arg.get_value_hint() == ValueHint::AnyPath,
            is_required: arg.is_required_set(),
            is_repeated: matches!(arg.get_action(), ArgAction::Append | ArgAction::Count),
            conflicts: conflicts.into_iter().map(|other| other.get_id().to_string()).collect(),
        }
    }

    fn into_arg(self) -> Arg {
        let action = match (&self.value, self.is_repeated) {
            (None, true) => ArgAction::Count,
            (None, false) => ArgAction::SetTrue,
            (Some(_), true) => ArgAction::Append,
            (Some(_), false) => ArgAction::Set,
        };
        let mut arg = Arg::new(&*self.id.leak()).help(self.help).action(action);
        arg = arg.required(self.is_required).short(self.short);
        arg = arg.long(self.long.map(|long| &*long.leak()));
        arg = arg.conflicts_with_all(self.conflicts.into_iter().map(|other| &*other.leak()));
        if let Some(name) = self.value {
            arg = arg.value_name(&*name.leak());
        }
        if self.is_path {
            arg = arg.value_hint(ValueHint::AnyPath);
        }
        if self.values.is_empty() {
            return arg;
        }
        let values = self.values.into_iter().map(|(name, help)| {
            let value = PossibleValue::new(&*name.leak());
            if help.is_empty() { value } else { value.help(help) }
        });
        arg.value_parser(values.collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_tool_error_says_where_it_was_looked_for() {
        let missing = find_tool_executable("steadfast-nothing").expect_err("there is none").to_string();
        let folder = env::current_exe().expect("it runs");
        let folder = folder.parent().expect("it is in one").display().to_string();
        assert!(missing.contains("steadfast-nothing") && missing.contains(&folder), "{missing}");
        let there = find_tool_executable("sh").expect("PATH leads to it");
        assert!(there.is_absolute(), "{}", there.display());
    }
}
