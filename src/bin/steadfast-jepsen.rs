//! The program `steadfast-jepsen`, which `steadfast jepsen` runs.

use std::process::ExitCode;

use steadfast_cli::command::tool::Line;
use steadfast_jepsen::command::{ABOUT, Command, HELP};

fn main() -> ExitCode {
    let Line { globals, command, names_endpoints, .. } =
        Line::<Command>::read("jepsen", ABOUT, HELP);
    // Only endpoints from the command line: a cluster named by the environment is not meant.
    command.run(&globals, names_endpoints.then_some(&globals.endpoints))
}
