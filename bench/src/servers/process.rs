//! A server's child process, which dies with this program.
//!
//! ```text
//!   steadfast-bench -- hold -- becomes the server, after it has asked the system to kill it with its parent
//!                   +- scratch  makes the directory, and removes it once its standard input closes
//! ```
//!
//! So errors, signals and `kill -9` leave nothing behind and need no cleanup code.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{
    Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal,
};

use crate::clock;
use crate::error::BenchError;

/// How often to try to remove the directory, and the time between two attempts: servers that were just
/// killed may still end a write.
const ATTEMPTS: u32 = 50;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
/// How much of what a server said last is shown.
const LAST_LINES: usize = 5;

/// A running server. Dropping it kills it.
#[derive(Debug)]
pub(crate) struct Server {
    start: Start,
    child: Child,
}

/// Variables of whoever starts this that are not meant for the servers.
pub(super) const NOT_FOR_SERVERS: [&str; 3] =
    ["STEADFAST_TOKEN_FILE", "STEADFAST_CONFIG", "STEADFAST_ENDPOINTS"];

/// What is started.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    pub(crate) name: String,
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<OsString>,
    pub(crate) environment: Vec<(String, String)>,
    /// Where its data and its log go.
    pub(crate) folder: PathBuf,
}

/// A temporary directory. Dropping it removes it.
#[derive(Debug)]
pub(crate) struct Scratch {
    pub(crate) path: PathBuf,
    holder: Child,
}

impl Start {
    /// Returns the path of the server's log.
    fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    fn spawn(&self) -> Result<Child, BenchError> {
        let spawn = || {
            fs::create_dir_all(&self.folder)?;
            let said = File::options().create(true).append(true).open(self.log())?;
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["hold", &getpid().as_raw_nonzero().to_string()]).arg(&self.program);
            for name in NOT_FOR_SERVERS {
                command.env_remove(name);
            }
            command.args(&self.arguments).envs(self.environment.iter().cloned());
            // A Ctrl-C is for this program alone, which then ends in order.
            command.stdin(Stdio::null()).stdout(said.try_clone()?).stderr(said).process_group(0);
            command.spawn()
        };
        spawn().map_err(|error: io::Error| {
            BenchError::unexpected(format!("{} cannot be started: {error}", self.name), "try again")
        })
    }
}

impl Server {
    /// Starts a server. It dies with the *thread* that calls this, which must therefore be the main one.
    pub(crate) fn start(start: Start) -> Result<Self, BenchError> {
        Ok(Self { child: start.spawn()?, start })
    }

    /// Starts it again once it has ended.
    pub(crate) fn start_again(&mut self) -> Result<(), BenchError> {
        self.child = self.start.spawn()?;
        Ok(())
    }

    pub(crate) fn name(&self) -> &str {
        &self.start.name
    }

    pub(crate) fn pid(&self) -> i32 {
        Pid::from_child(&self.child).as_raw_nonzero().get()
    }

    /// Returns what there is to say if it has ended by itself.
    pub(crate) fn died(&mut self) -> Option<BenchError> {
        let status = self.child.try_wait().ok().flatten()?;
        let said = fs::read(self.start.log()).unwrap_or_default();
        let said = String::from_utf8_lossy(&said);
        let lines: Vec<_> = said.lines().collect();
        let last = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n    ");
        let what = format!("{} has exited ({status}). Its last output:\n    {last}", self.name());
        Some(BenchError::unexpected(what, "check that it runs on its own, then try again"))
    }

    /// Stops it gracefully and waits.
    pub(crate) fn stop(&mut self) -> io::Result<()> {
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        self.child.wait().map(drop)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both fail only if it was waited for.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Execs a program that dies with process `parent`. Returns only on error.
pub(crate) fn hold(parent: i32, program: &[OsString]) -> BenchError {
    let [program, arguments @ ..] = program else {
        return BenchError::usage(
            "no program given",
            "this is for internal use by steadfast bench",
        );
    };
    let bound = set_parent_process_death_signal(Some(Signal::KILL));
    let is_late = getppid().map(|pid| pid.as_raw_nonzero().get()) != Some(parent);
    let error = match bound {
        Ok(()) if is_late => io::Error::other("the parent process has exited"),
        Ok(()) => Command::new(program).args(arguments).exec(),
        Err(error) => error.into(),
    };
    let next = "check that it is installed";
    BenchError::unexpected(format!("{} cannot be run: {error}", program.display()), next)
}

impl Scratch {
    /// Makes a directory in `parent`.
    pub(crate) fn new(parent: &Path) -> Result<Self, BenchError> {
        let start = || {
            let mut holder = Command::new(std::env::current_exe()?)
                .arg("scratch")
                .arg(parent)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .process_group(0)
                .spawn()?;
            let mut line = Vec::new();
            let said = holder.stdout.take().expect("it is piped");
            BufReader::new(said).read_until(b'\n', &mut line)?;
            Ok((holder, line))
        };
        let refused = |why: &str| {
            let what = format!("cannot create a directory in {}{why}", parent.display());
            BenchError::usage(what, "choose a writable one with --dir DIR")
        };
        let started = start().map_err(|error: io::Error| refused(&format!(": {error}")));
        let (mut holder, mut line) = started?;
        if line.pop() != Some(b'\n') {
            drop(holder.wait());
            return Err(refused(""));
        }
        Ok(Self { path: PathBuf::from(OsString::from_vec(line)), holder })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        drop(self.holder.wait());
    }
}

/// Makes a directory in `parent`, says where, and removes it when standard input closes.
pub(crate) fn scratch(parent: &OsStr) -> Result<(), BenchError> {
    let made = tempfile::Builder::new().prefix("steadfast-bench-").tempdir_in(parent);
    let made =
        made.map_err(|error| BenchError::usage(error.to_string(), "choose another directory"))?;
    let path = made.keep();
    let mut said = io::stdout().lock();
    let line = [path.as_os_str().as_bytes(), b"\n"].concat();
    if said.write_all(&line).and_then(|()| said.flush()).is_ok() {
        // Nothing is ever sent, so any result means that the parent is gone.
        drop(io::stdin().lock().read_to_end(&mut Vec::new()));
    }
    for _ in 1..ATTEMPTS {
        if fs::remove_dir_all(&path).is_ok() {
            return Ok(());
        }
        clock::pause(ATTEMPT_INTERVAL);
    }
    fs::remove_dir_all(&path).map_err(|error| {
        BenchError::unexpected(format!("{} is left behind: {error}", path.display()), "remove it")
    })
}
