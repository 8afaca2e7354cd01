//! A server's child process, which dies with this program.
//!
//! A node sees to that by itself. Any other server is started through `steadfast-bench hold`, which
//! asks the kernel for the same and then becomes the server.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use steadfast_cli::launch::{ServerProcess, die_with_parent};

use crate::error::BenchError;

/// A running server. Dropping it kills it.
#[derive(Debug)]
pub(super) struct BenchServerProcess {
    name: String,
    command: Command,
    pub(super) process: ServerProcess,
}

impl BenchServerProcess {
    pub(super) fn start(name: String, command: Command, folder: &Path) -> Result<Self, BenchError> {
        let mut server = Self { name, command, process: ServerProcess::new(folder.join("log")) };
        fs::create_dir_all(folder).map_err(|error| server.start_error(&error))?;
        server.spawn()?;
        Ok(server)
    }

    pub(super) fn spawn(&mut self) -> Result<(), BenchError> {
        self.process.start(&mut self.command).map_err(|error| self.start_error(&error))
    }

    fn start_error(&self, error: &io::Error) -> BenchError {
        BenchError::unexpected(format!("{} cannot be started: {error}", self.name), "try again")
    }

    /// Returns an error if the server has exited by itself.
    pub(super) fn error_if_exited(&mut self) -> Option<BenchError> {
        let (status, tail) = (self.process.reap()?, self.process.log_tail());
        let what = format!("{} has exited ({status}). Its last output:\n{}", self.name, tail.trim_end());
        Some(BenchError::unexpected(what, "check that it runs on its own, then try again"))
    }
}

/// Returns a command without the environment variables that are meant for the benchmark alone.
pub(super) fn steadfast_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for name in ["STEADFAST_TOKEN_FILE", "STEADFAST_CONFIG", "STEADFAST_ENDPOINTS"] {
        command.env_remove(name);
    }
    command
}

/// Returns a command that runs a subcommand of this program.
pub(super) fn self_subcommand(subcommand: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap_or_default());
    command.arg(subcommand);
    command
}

/// Returns a command that runs another program through [`exec_tied_to_parent`].
pub(super) fn die_with_parent_command(program: &Path) -> Command {
    let mut command = self_subcommand("hold");
    command.arg(std::process::id().to_string()).arg(program);
    command
}

/// Execs a program that dies with process `parent`. Returns only on error.
pub(crate) fn exec_tied_to_parent(parent: i32, program: &[OsString]) -> BenchError {
    let [program, arguments @ ..] = program else {
        return BenchError::usage("no program given", "this is for internal use by steadfast bench");
    };
    let error = match die_with_parent(parent) {
        Ok(()) => Command::new(program).args(arguments).exec(),
        Err(error) => error,
    };
    let next = "check that it is installed";
    BenchError::unexpected(format!("{} cannot be run: {error}", program.display()), next)
}
