//! The one binary. It parses the command line, and hands each command to its crate.
//!
//! ```text
//!   start                              steadfast_server
//!   dev, certs                         steadfast_dev
//!   backup, stream, restore, follow    steadfast_data
//!   jepsen, bench                      their own programs, in place of this one
//!   all others                         steadfast_cli
//! ```

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::Context;
use clap::{CommandFactory, FromArgMatches};
use steadfast_cli::command::{report_result, run_and_report, tool, watchdog};
use steadfast_client::exit::{self, Exit};
use steadfast_config as config;
use steadfast_dev::{self as dev, certs};
use steadfast_server::{IS_UNOPTIMISED, memory, process, telemetry};

mod global_flags;
mod help;
mod suggestions;
mod tools;

const ABOUT: &str = "A strongly consistent, replicated cache: every acknowledged write survives, and \
                     every read is linearizable";

const VERSION: &str =
    if IS_UNOPTIMISED { concat!(env!("CARGO_PKG_VERSION"), " (unoptimised build)") } else { env!("CARGO_PKG_VERSION") };

const DEBUG_BUILD_WARNING: &str = "this is an unoptimised build, which takes over ten times the CPU; \
                           for real work or benchmarks, build with `cargo build --release`";

const EXAMPLES: &str = "\
Examples:
  steadfast dev                          a local cluster for development
  steadfast start --data ./n1            one node, as in production
  steadfast cluster init --node 127.0.0.1:7401 --node 127.0.0.1:7402 --node 127.0.0.1:7403
  steadfast put greeting hello
  steadfast get greeting
  steadfast cluster status";

const COMPLETIONS: &str = "\
Prints a shell completion script.

Examples:
  source <(steadfast completions bash)                                       the current shell
  steadfast completions bash > /etc/bash_completion.d/steadfast
  steadfast completions zsh > \"${fpath[1]}/_steadfast\"
  steadfast completions fish > ~/.config/fish/completions/steadfast.fish";

/// What was typed.
#[derive(Debug, clap::Parser)]
#[command(
    name = "steadfast",
    version = VERSION,
    about = ABOUT,
    long_about = format!("{ABOUT}\n\n{EXAMPLES}"),
    after_help = EXAMPLES,
    after_long_help = exit::HELP,
    arg_required_else_help = true
)]
struct MainCliArgs {
    /// Log more to standard error; -vv logs everything
    #[arg(short, long, global = true, display_order = 900, action = clap::ArgAction::Count)]
    verbose: u8,
    #[command(flatten)]
    client: steadfast_cli::command::GlobalCliOptions,
    #[command(subcommand)]
    command: TopLevelCommand,
}

/// The commands.
#[derive(Debug, clap::Subcommand)]
enum TopLevelCommand {
    /// Run a node; the same command starts and restarts it
    #[command(long_about = config::HELP)]
    Start(Box<config::ServerFlags>),
    /// Run a local cluster in the foreground
    #[command(long_about = dev::HELP)]
    Dev(dev::DevFlags),
    /// Create a CA and certificates for nodes and clients
    #[command(long_about = certs::HELP)]
    Certs(certs::CertsFlags),
    #[command(flatten)]
    Data(steadfast_data::DataCommand),
    /// Write the man pages into a directory
    #[command(hide = true)]
    ManPages { directory: std::path::PathBuf },
    /// Hold a temporary directory for `dev`, until standard input closes
    #[command(hide = true)]
    DevScratch,
    /// Run the command of `lock`, `elect` or `register`, and end it if that dies or stops
    #[command(name = watchdog::COMMAND, hide = true)]
    Watchdog(watchdog::WatchdogArgs),
    #[command(flatten)]
    Client(steadfast_cli::command::CliCommand),
    /// Print a shell completion script
    #[command(long_about = COMPLETIONS)]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

fn build_cli() -> clap::Command {
    with_tool_subcommands(tool::ignore_empty_env_vars(MainCliArgs::command()))
}

fn with_tool_subcommands(command: clap::Command) -> clap::Command {
    help::apply_help_layout(command.subcommands(tools::TOOLS.iter().map(tools::ExternalTool::stub_clap_subcommand)))
}

/// Returns what shells complete: clap_complete offers hidden commands, too.
fn cli_for_completion() -> clap::Command {
    let whole = MainCliArgs::command();
    let shown = whole.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let tools = tools::TOOLS.iter().map(tools::ExternalTool::completion_command);
    let command = clap::Command::new("steadfast").version(env!("CARGO_PKG_VERSION"));
    let command = command.args(whole.get_arguments().cloned());
    help::apply_help_layout(command.subcommands(shown).subcommands(tools))
}

fn print_completions(shell: clap_complete::Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut cli_for_completion(), "steadfast", &mut script);
    tool::write_stdout(&script).context("the completions cannot be printed")
}

fn run_node(flags: config::ServerFlags, verbose: u8, no_color: bool) -> ExitCode {
    let (parent, dev_console_port) = (flags.parent, flags.dev_link);
    let (config, format) = config::ValidatedConfig::load_own(flags, memory::host_memory());
    let last_words = telemetry::init(Some(format), verbose, no_color);
    let run = || {
        check_environment(true, true)?;
        parent.map(steadfast_cli::launch::die_with_parent).transpose()?;
        process::run(config?, dev_console_port)
    };
    match run() {
        Ok(process::NodeExit::Restart) => {
            drop(last_words);
            let restart = |program| Command::new(program).args(std::env::args_os().skip(1)).exec();
            report(
                Err(tool::own_executable().map_or_else(|error| error, restart))
                    .context("the node cannot restart itself"),
            )
        }
        ended => report(ended.map(drop)),
    }
}

fn check_environment(is_node: bool, needs_speed: bool) -> anyhow::Result<()> {
    for name in config::find_unknown_variables(std::env::vars_os())?.iter().filter(|_| is_node) {
        tracing::warn!("{name} is unknown and has no effect");
    }
    if IS_UNOPTIMISED && needs_speed {
        tracing::warn!("{DEBUG_BUILD_WARNING}");
    }
    Ok(())
}

/// Runs the command that the process's arguments name.
pub fn main() -> ExitCode {
    let typed: Vec<OsString> = std::env::args_os().collect();
    if let Some((tool, words)) = tools::find_requested_tool(&typed) {
        telemetry::init(None, 0, words.iter().any(|word| word == "--no-color"));
        return match check_environment(false, tool.name == "bench") {
            Ok(()) => tool.exec(&words),
            refused => report(refused),
        };
    }
    let matches = build_cli().try_get_matches().unwrap_or_else(|error| {
        let typed: Vec<_> = typed.iter().map(|it| it.to_string_lossy().into_owned()).collect();
        let words_alone = with_tool_subcommands(MainCliArgs::command().mut_args(|arg| arg.env(None::<&str>)));
        suggestions::with_suggestion(tool::reparse_error_ignoring_env(error, words_alone), &typed).exit()
    });
    let args = MainCliArgs::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if let Err(error) = global_flags::check_heeded(&matches) {
        return report_result(Err(error), &args.client);
    }
    if !matches!(args.command, TopLevelCommand::Start(_)) {
        telemetry::init(None, args.verbose, args.client.no_color);
        if let refused @ Err(_) = check_environment(false, matches!(args.command, TopLevelCommand::Dev(_))) {
            return report(refused);
        }
    }
    run_command(args)
}

fn run_command(args: MainCliArgs) -> ExitCode {
    let ended = match args.command {
        TopLevelCommand::Data(command) => return command.run(&args.client),
        TopLevelCommand::ManPages { directory } => {
            clap_mangen::generate_to(build_cli(), directory).context("the man pages cannot be written")
        }
        TopLevelCommand::Client(command) => return steadfast_data::run_cli_command(command, &args.client),
        TopLevelCommand::Start(flags) => {
            return run_node(flags.with_token_file(args.client.token_file), args.verbose, args.client.no_color);
        }
        TopLevelCommand::Watchdog(job) => return run_and_report(job.run(args.client.quiet), &args.client),
        TopLevelCommand::Dev(flags) => dev::run(&flags, &args.client),
        TopLevelCommand::Certs(flags) => certs::run(&flags),
        TopLevelCommand::DevScratch => dev::hold_temp_dir_until_stdin_eof(),
        TopLevelCommand::Completions { shell } => print_completions(shell),
    };
    report(ended)
}

fn report(ended: anyhow::Result<()>) -> ExitCode {
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            let usage = error.is::<config::ConfigError>()
                || error.is::<config::MisspeltVariable>()
                || error.is::<dev::DevDirectoryError>()
                || error.is::<certs::CertificateNameError>()
                || error.is::<steadfast_sys::mutant::MutantSelectionError>();
            if usage { Exit::Usage.into() } else { Exit::Unexpected.into() }
        }
    }
}

#[cfg(test)]
mod tests {
    mod health;

    use clap::ValueEnum;

    use super::*;

    #[test]
    fn main_clap_definition_is_valid() {
        MainCliArgs::command().debug_assert();
    }

    /// clap waives a required flag if one that conflicts with it is present.
    #[test]
    fn a_switch_is_taken_only_where_it_runs() {
        let is_refused = |typed: &str| build_cli().try_get_matches_from(typed.split(' ')).is_err();
        assert!(!is_refused("steadfast follow redis://a --cut-over --switch true"));
        assert!(is_refused("steadfast follow redis://a --from-start --switch true"));
        assert!(is_refused("steadfast follow redis://a --switch true"));
    }

    #[test]
    fn bad_names_for_certificates_are_usage_errors() {
        let root = tempfile::tempdir().expect("a directory");
        for bad in [&[][..], &["a:7401"], &["a", "a"]] {
            let exit = report(certs::create_certificates_from_args(root.path(), bad));
            assert_eq!(exit, ExitCode::from(Exit::Usage), "{bad:?}");
        }
    }

    #[test]
    fn shells_complete_commands_and_flags() {
        for shell in clap_complete::Shell::value_variants() {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut cli_for_completion(), "steadfast", &mut script);
            let script = String::from_utf8(script).expect("text");
            for word in ["transfer-leader", "max-staleness"] {
                assert!(script.contains(word), "{word} for {shell}");
            }
            assert!(!script.contains("scratch"), "{shell} offers what is hidden");
        }
    }

    #[test]
    fn misspelt_cli_words_get_suggestions() {
        for (typed, meant) in [
            (&["steadfast", "clutser", "status"][..], "cluster"),
            (&["steadfast", "cluster", "statsu"], "status"),
            (&["steadfast", "get", "k", "--consistancy", "stale"], "--consistency"),
            (&["steadfast", "get", "k", "--consistency", "stael"], "stale"),
        ] {
            let error = build_cli().try_get_matches_from(typed).expect_err("misspelt");
            assert!(error.to_string().contains(meant), "{error}");
            assert_eq!(error.exit_code(), 2);
        }
    }

    /// Returns the examples in the help of a command and of those below it, each as it is typed.
    fn collect_help_examples(command: &clap::Command, found: &mut Vec<String>) {
        let help = command.get_long_about().map(ToString::to_string).unwrap_or_default();
        let name = command.get_name();
        if !command.is_hide_set() && name != "help" {
            assert!(help.contains("\nExamples:\n  "), "{name} --help begins with no examples: {help}");
        }
        let lines = help.replace("\\\n", " ");
        let lines = lines.lines().filter(|line| line.starts_with("  ") && line.contains("steadfast "));
        found.extend(lines.map(|line| line[line.find("steadfast").unwrap_or(0)..].to_owned()));
        let below = command.get_subcommands().filter(|below| !below.is_hide_set());
        // Tools show their own.
        let is_own = |name: &str| name != "help" && tools::TOOLS.iter().all(|it| it.name != name);
        below.filter(|below| is_own(below.get_name())).for_each(|it| collect_help_examples(it, found));
    }

    #[test]
    fn command_help_starts_with_examples_that_parse() {
        let mut found = Vec::new();
        let cli = build_cli();
        collect_help_examples(&cli, &mut found);
        assert!(40 < found.len(), "{found:?}");
        for example in found {
            // The rest is shell syntax or a comment.
            let ends = ["   ", " > ", " | ", " || ", " && ", ")", "  #"];
            let end = ends.iter().filter_map(|end| example.find(end)).min().unwrap_or(example.len());
            let words = example[..end].split_whitespace().map(|word| word.trim_matches('\''));
            let typed = cli.clone().try_get_matches_from(words);
            assert!(typed.is_ok(), "{example}: {}", typed.expect_err("it cannot be typed"));
        }
    }

    /// Returns the name and description of each command that has no subcommands.
    fn command_table_rows(command: &clap::Command, path: &str) -> Vec<[String; 2]> {
        let shown = |below: &&clap::Command| !below.is_hide_set() && below.get_name() != "help";
        let below = command.get_subcommands().filter(shown).flat_map(|below| {
            let path = format!("{path} {}", below.get_name());
            if below.has_subcommands() {
                return command_table_rows(below, &path);
            }
            let about = below.get_about().map(ToString::to_string).unwrap_or_default();
            vec![[format!("`{}`", path.trim_start()), about]]
        });
        below.collect()
    }

    #[test]
    fn the_reference_lists_every_cli_command() {
        let tools = tools::TOOLS.iter().map(tools::ExternalTool::stub_clap_subcommand);
        steadfast_testkit::reference::assert_doc_table_matches(
            "cli.md",
            "Commands",
            command_table_rows(&MainCliArgs::command().subcommands(tools), ""),
        );
    }

    #[test]
    fn help_of_the_do_command_lists_the_data_commands() {
        let mut command = build_cli();
        let help = command.find_subcommand_mut("do").expect("there is one").render_long_help();
        let help = help.to_string();
        assert!(help.contains("\n  EXPIRE key seconds [NX|XX|GT|LT]\n"), "{help}");
        assert!(!help.contains("DELPREFIX"), "it names no key: {help}");
    }

    #[test]
    fn start_help_hides_client_options() {
        let mut command = build_cli();
        let start = command.find_subcommand_mut("start").expect("there is one");
        let help = start.render_long_help().to_string();
        assert!(
            help.contains("--memory-max") && help.contains("--token-file") && !help.contains("--endpoint"),
            "{help}"
        );
        let matches = build_cli().get_matches_from(["steadfast", "start", "-v", "--data", "d"]);
        let args = MainCliArgs::from_arg_matches(&matches).expect("good flags");
        assert!(matches!(args.command, TopLevelCommand::Start(_)) && args.verbose == 1);
    }

    /// The harness is a black box, so it has a list of its own.
    #[test]
    fn harness_and_server_list_the_same_mutants() {
        let there = steadfast_sys::mutant::Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        assert_eq!(steadfast_jepsen::mutants::mutant_names(), there);
        assert_eq!(steadfast_jepsen::mutants::MUTANT_ENV_VAR, steadfast_sys::mutant::MUTANT_ENV_VAR);
    }
}
