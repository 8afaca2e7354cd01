//! The program `steadfast-bench`, which `steadfast bench` runs.

use std::process::ExitCode;

fn main() -> ExitCode {
    steadfast_bench::main()
}
