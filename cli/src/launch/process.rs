//! A server's child process, and its log.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// How much of the end of a log is shown.
const TAIL_LINES: usize = 8;
const TAIL_BYTES: u64 = 4_096;

/// A server that can be started again and again. Dropping it kills it.
#[derive(Debug)]
pub struct ServerProcess {
    log: PathBuf,
    /// The length of the log at the last start.
    log_start: u64,
    /// The server's process. It has never been waited for, so its pid cannot have been reused.
    child: Option<Child>,
    paused: bool,
}

impl ServerProcess {
    /// Returns a server that is down, and will append its output to `log`.
    pub fn new(log: PathBuf) -> Self {
        Self { log, log_start: 0, child: None, paused: false }
    }

    /// Starts the server in a process group of its own, so that Ctrl-C reaches only its parent.
    pub fn start(&mut self, command: &mut Command) -> io::Result<()> {
        self.start_with_stdin(command, Stdio::null())
    }

    /// Starts the server like `start`, with a standard input that only the server then holds.
    pub fn start_with_stdin(&mut self, command: &mut Command, stdin: Stdio) -> io::Result<()> {
        assert!(self.is_down(), "it runs already");
        let log = self.open_log()?;
        self.log_start = log.metadata()?.len();
        command.stdin(stdin).stdout(log.try_clone()?).stderr(log).process_group(0);
        let child = command.spawn();
        command.stdin(Stdio::null());
        (self.child, self.paused) = (Some(child?), false);
        Ok(())
    }

    /// Returns the server's process id, unless the server is down.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns whether the server was never started, was killed, or was reaped.
    pub fn is_down(&self) -> bool {
        self.child.is_none()
    }

    /// Returns whether the server is paused: connections stay open but get no response.
    pub fn is_paused(&self) -> bool {
        !self.is_down() && self.paused
    }

    /// Returns whether the server is neither down nor paused.
    pub fn is_running(&self) -> bool {
        !self.is_down() && !self.paused
    }

    /// Sends the server a signal, unless it is down.
    pub fn signal(&self, signal: Signal) {
        let Some(child) = &self.child else { return };
        if let Err(error) = kill_process(Pid::from_child(child), signal) {
            tracing::warn!(%error, pid = child.id(), "cannot send a signal to a server");
        }
    }

    /// Sends SIGSTOP.
    pub fn pause(&mut self) {
        self.paused = true;
        self.signal(Signal::STOP);
    }

    /// Sends SIGCONT if the server is paused, and returns whether it was.
    pub fn resume(&mut self) -> bool {
        let was_paused = self.is_paused();
        if was_paused {
            self.paused = false;
            self.signal(Signal::CONT);
        }
        was_paused
    }

    /// Asks the server to shut down gracefully.
    pub fn terminate(&mut self) {
        self.resume();
        self.signal(Signal::TERM);
    }

    /// Kills the server, as `kill -9` does, and waits until it is gone.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait();
    }

    /// Returns whether the server has exited and is still to be reaped.
    pub fn has_exited(&self) -> bool {
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let exit = |child| waitid(WaitId::Pid(Pid::from_child(child)), peek).ok().flatten();
        self.child.as_ref().and_then(exit).is_some()
    }

    /// Returns the server's exit status if it has exited. The server is down from then on.
    pub fn reap(&mut self) -> Option<ExitStatus> {
        if self.has_exited() { self.wait() } else { None }
    }

    /// Blocks until the server has exited. `None`: it was down.
    pub fn wait(&mut self) -> Option<ExitStatus> {
        self.child.take()?.wait().ok()
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Appends a line of the caller's to the server's log.
    pub fn annotate_log(&self, line: &str) -> io::Result<()> {
        writeln!(self.open_log()?, "{line}")
    }

    /// Returns the server's output since it was last started.
    pub fn output_since_start(&self) -> String {
        self.read_log(self.log_start)
    }

    /// Returns the server's output from all its starts.
    pub fn whole_log(&self) -> String {
        self.read_log(0)
    }

    /// Returns the last lines of the server's log, indented.
    pub fn log_tail(&self) -> String {
        let length = fs::metadata(&self.log).map_or(0, |log| log.len());
        let text = self.read_log(length.saturating_sub(TAIL_BYTES));
        let earlier = text.lines().count().saturating_sub(TAIL_LINES);
        text.lines().skip(earlier).map(|line| format!("    {line}\n")).collect()
    }

    fn open_log(&self) -> io::Result<File> {
        File::options().create(true).append(true).open(&self.log)
    }

    /// Returns the server's log from `offset` on. A log that cannot be read counts as empty.
    fn read_log(&self, offset: u64) -> String {
        let read = || -> io::Result<Vec<u8>> {
            let (mut file, mut bytes) = (File::open(&self.log)?, Vec::new());
            file.seek(SeekFrom::Start(offset))?;
            file.read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
