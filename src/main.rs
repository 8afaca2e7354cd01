//! The program `steadfast`. Its code is a library, which cargo compiles while the server is still being optimised.

use std::process::ExitCode;

use steadfast_server::allocator::Mimalloc;

#[global_allocator]
static ALLOCATOR: Mimalloc = Mimalloc;

fn main() -> ExitCode {
    steadfast::main()
}
