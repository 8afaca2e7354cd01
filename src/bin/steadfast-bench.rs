//! The program `steadfast-bench`, which `steadfast bench` runs.

use std::process::ExitCode;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    steadfast_bench::main()
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    steadfast_cli::command::stderr::print_stderr("`steadfast bench` runs only on Linux");
    ExitCode::FAILURE
}
