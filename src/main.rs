//! The program `steadfast`. Its code is a library, which cargo compiles while `raft` is still being optimised.

use std::process::ExitCode;

fn main() -> ExitCode {
    steadfast::main()
}
