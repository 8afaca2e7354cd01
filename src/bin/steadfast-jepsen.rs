//! The program `steadfast-jepsen`, which `steadfast jepsen` runs.

use std::process::ExitCode;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    use steadfast_cli::command::tool::ToolArgs;
    use steadfast_jepsen::command::{ABOUT, HELP, JepsenCommand};

    let ToolArgs { globals, command, names_endpoints, .. } =
        ToolArgs::<JepsenCommand>::parse_or_exit("jepsen", ABOUT, HELP);
    // Only endpoints from the command line: a cluster named by the environment is not meant.
    command.run(&globals, names_endpoints.then_some(&globals.endpoints))
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    steadfast_cli::command::stderr::print_stderr("`steadfast jepsen` runs only on Linux");
    ExitCode::FAILURE
}
