//! The process between `steadfast lock` and its job. It adopts the job's orphans, and so knows when all have ended.
//!
//! ```text
//!   lock ---- orders, through a pipe ----> watchdog ----> the command ----> its descendants
//! ```
//!
//! # Invariants
//!
//! 1. The watchdog ends only after every process of the job, unless daemons are allowed.
//! 2. It kills them all when the pipe closes or their deadline passes. So the job does not outlast its session, even if
//!    `lock` is killed or stopped. It has a name and a process group of its own, so that what hits `lock` spares it.
//! 3. If the watchdog is killed, `lock` inherits the job's processes, and kills them.

use std::ffi::OsString;
use std::io::{self, IsTerminal, PipeWriter, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::pin::pin;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use futures_util::FutureExt;
use rustix::io::{FdFlags, fcntl_setfd, ioctl_fionbio};
use rustix::process::{self, Pid, Signal, WaitOptions};
use rustix::termios::{LocalModes, tcgetattr};
use rustix::time::{ClockId, clock_gettime};
use steadfast_client::api::session::Fence;
use steadfast_client::api::units::duration_to_ms;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::signal::unix;
use tokio::time::sleep;

use super::error::CliError;
use super::globals::GlobalCliOptions;
use super::signals::{StopSignals, exit_code_for_signal, listen_for};
use super::stderr::print_stderr;
use super::tool::own_executable;
use crate::output::CliCommandResult;
use crate::sys;

/// The hidden command that runs a watchdog, and the name of its process.
pub const COMMAND: &str = "job-watchdog";

/// How often the processes of a job are killed, until none is left. One may have forked meanwhile.
const KILL_INTERVAL: Duration = Duration::from_millis(10);
/// After how long the user is told of the processes that a command has left running.
const NOTICE_DELAY: Duration = Duration::from_secs(3);

/// A command, with all the processes that it starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct JobCommand<'a> {
    pub(super) words: &'a [OsString],
    /// Whether the job ends with its first process.
    pub(super) allows_daemons: bool,
}

/// A time of the machine's monotonic clock in milliseconds, which means the same in both processes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline(u64);

/// What `lock` tells its watchdog, a line each.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    KillAt(Deadline),
    /// Passes on a signal that `lock` has got.
    Signal(Signal),
    /// Asks every process of the job to end.
    Terminate,
}

/// The arguments of the hidden command.
#[derive(Clone, Debug, clap::Args)]
pub struct WatchdogArgs {
    /// The descriptor of the pipe with the orders
    #[arg(long)]
    orders: RawFd,

    /// The first deadline
    #[arg(long)]
    kill_at: u64,

    /// The terminal's foreground group, in which the job must stay to read from that terminal
    #[arg(long)]
    foreground: Option<i32>,

    /// End with the command itself
    #[arg(long)]
    allow_daemons: bool,

    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// A watchdog, as `lock` sees it.
pub(super) struct Watchdog {
    child: Child,
    child_ended: unix::Signal,
    orders: PipeWriter,
    kill_at: Deadline,
    is_in_foreground: bool,
}

/// A job, as its watchdog sees it.
struct WatchedJob {
    command: Pid,
    foreground: Option<Pid>,
    /// The command's exit code, once it has ended.
    code: Option<u8>,
    /// Whether all processes have been asked to end, so that none may stay as a daemon.
    is_terminated: bool,
}

impl Deadline {
    /// Reads the clock before it asks for the time that is left, so that a pause in between makes no deadline late.
    pub(super) fn after(time_left: impl FnOnce() -> Duration) -> Self {
        Self(now_ms() + duration_to_ms(time_left()))
    }

    fn time_left(self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(now_ms()))
    }
}

fn now_ms() -> u64 {
    duration_to_ms(clock_gettime(ClockId::Monotonic).try_into().expect("it is not negative"))
}

impl Order {
    fn to_line(self) -> String {
        match self {
            Self::KillAt(Deadline(ms)) => format!("kill-at {ms}\n"),
            Self::Signal(signal) => format!("signal {}\n", signal.as_raw()),
            Self::Terminate => "terminate\n".to_owned(),
        }
    }

    fn parse(line: &str) -> Option<Self> {
        match line.split_once(' ') {
            Some(("kill-at", ms)) => Some(Self::KillAt(Deadline(ms.parse().ok()?))),
            Some(("signal", number)) => Signal::from_named_raw(number.parse().ok()?).map(Self::Signal),
            _ => (line == "terminate").then_some(Self::Terminate),
        }
    }
}

impl Watchdog {
    pub(super) fn spawn(
        job: JobCommand<'_>,
        kill_at: Deadline,
        fences: &[Fence],
        globals: &GlobalCliOptions,
    ) -> io::Result<Self> {
        sys::adopt_orphans()?;
        let (is_in_foreground, child_ended) = (io::stdin().is_terminal(), listen_for(Signal::CHILD));
        let (theirs, orders) = io::pipe()?;
        fcntl_setfd(&theirs, FdFlags::empty())?;
        ioctl_fionbio(&orders, true)?;
        // This path stays valid if an upgrade replaces the program while the lock is awaited.
        let mut command =
            Command::new(if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { own_executable()? });
        command.arg0(COMMAND).arg(COMMAND).process_group(0);
        command.args([format!("--orders={}", theirs.as_raw_fd()), format!("--kill-at={}", kill_at.0)]);
        command.args(is_in_foreground.then(|| format!("--foreground={}", process::getpgrp().as_raw_nonzero())));
        command.args(job.allows_daemons.then_some("--allow-daemons")).args(globals.quiet.then_some("--quiet"));
        command.arg("--").args(job.words).envs(globals.fence_variables(fences)).envs(globals.connection_variables());
        Ok(Self { child: command.spawn()?, child_ended, orders, kill_at, is_in_foreground })
    }

    pub(super) fn job_has_own_group(&self) -> bool {
        !self.is_in_foreground
    }

    pub(super) fn send(&mut self, order: Order) {
        if let Order::KillAt(deadline) = order
            && !self.kill_at.time_left().is_zero()
        {
            self.kill_at = deadline;
        }
        if let Err(error) = self.orders.write_all(order.to_line().as_bytes()) {
            tracing::debug!(%error, "the watchdog has ended, or is stopped");
        }
    }

    /// Waits until the job has ended, and returns its command's exit code. `None`: it was killed at its deadline.
    pub(super) async fn wait(&mut self) -> Option<u8> {
        let status = loop {
            match self.child.try_wait().expect("it is a child of this process") {
                Some(status) => break status,
                None => self.child_ended.recv().await,
            };
        };
        while status.signal().is_some() && reap_children(|_, _| {}) {
            sys::signal_descendants(Signal::KILL, None);
            sleep(KILL_INTERVAL).await;
        }
        let was_killed = |code: &u8| *code == exit_code_for_signal(Signal::KILL.as_raw());
        Some(exit_code(status)).filter(|code| !(was_killed(code) && self.kill_at.time_left().is_zero()))
    }
}

impl WatchdogArgs {
    /// Runs the job, and ends with its command's exit code.
    pub async fn run(self, quiet: bool) -> Result<CliCommandResult, CliError> {
        let code = self.watch(quiet).await.map_err(|error| {
            let what = format!("{} cannot be run: {error}", self.command[0].display());
            CliError::usage(what, "check the command after --")
        })?;
        Ok(CliCommandResult::CommandEnded { code })
    }

    async fn watch(&self, quiet: bool) -> io::Result<u8> {
        sys::set_process_name(COMMAND);
        sys::adopt_orphans()?;
        // Only `lock` passes signals on, and only SIGKILL ends the watchdog.
        let (_ignored, mut child_ended) = (StopSignals::listen(), listen_for(Signal::CHILD));
        let mut orders = BufReader::new(pipe::Receiver::from_owned_fd(sys::take_inherited(self.orders)?)?).lines();
        let mut kill_at = Deadline(self.kill_at);
        let mut job = self.start_job()?;
        // It is not polled, and so does not begin, until the command has ended.
        let mut notice = pin!(async { sleep(NOTICE_DELAY).await }.fuse());
        loop {
            match (job.has_processes(), job.code) {
                (false, Some(code)) => return Ok(code),
                (true, Some(code)) if self.allow_daemons && !job.is_terminated => return Ok(code),
                _ => {}
            }
            tokio::select! {
                biased;
                line = orders.next_line() => match line.ok().flatten().as_deref().and_then(Order::parse) {
                    Some(Order::KillAt(deadline)) => kill_at = deadline,
                    Some(Order::Signal(signal)) => job.pass_on(signal),
                    Some(Order::Terminate) => {
                        job.is_terminated = true;
                        job.signal_all(Signal::TERM);
                    }
                    None => break,
                },
                _ = child_ended.recv() => {}
                () = &mut notice, if job.code.is_some() && !quiet => tell_from_background(
                    "waiting for the processes that the command has left running; --allow-daemons would not",
                ),
                () = sleep(kill_at.time_left()) => break,
            }
        }
        while job.has_processes() {
            job.signal_all(Signal::KILL);
            sleep(KILL_INTERVAL).await;
        }
        Ok(exit_code_for_signal(Signal::KILL.as_raw()))
    }

    fn start_job(&self) -> io::Result<WatchedJob> {
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).process_group(self.foreground.unwrap_or(0));
        sys::kill_when_parent_dies(&mut command);
        let foreground = self.foreground.and_then(Pid::from_raw);
        Ok(WatchedJob { command: Pid::from_child(&command.spawn()?), foreground, code: None, is_terminated: false })
    }
}

impl WatchedJob {
    /// Reaps the processes that have ended, and returns whether any is left.
    fn has_processes(&mut self) -> bool {
        reap_children(|child, status| {
            if child == self.command && self.code.is_none() {
                self.code = Some(exit_code(status));
            }
        })
    }

    /// Signals the command, with its group if it has one. Once the command has ended, its descendants stand for it.
    fn pass_on(&self, signal: Signal) {
        // The terminal has sent these to its foreground group itself.
        let spared_group = self.foreground.filter(|_| [Signal::INT, Signal::QUIT].contains(&signal));
        if self.code.is_some() {
            sys::signal_descendants(signal, spared_group);
        } else if spared_group.is_none() {
            self.signal_command(signal);
        }
    }

    /// Signals each process once: many programs end without cleaning up if they are asked twice.
    fn signal_all(&self, signal: Signal) {
        let has_own_group = self.foreground.is_none() && self.code.is_none();
        sys::signal_descendants(signal, has_own_group.then_some(self.command));
        if has_own_group || cfg!(not(target_os = "linux")) && self.code.is_none() {
            self.signal_command(signal);
        }
    }

    /// The command must not have been reaped, or its id may be another process's.
    fn signal_command(&self, signal: Signal) {
        let send = if self.foreground.is_none() { process::kill_process_group } else { process::kill_process };
        if let Err(error) = send(self.command, signal) {
            tracing::warn!(%error, "the command cannot be sent a signal");
        }
    }
}

/// Prints a line, unless the terminal would stop this process for that.
fn tell_from_background(text: &str) {
    if !tcgetattr(io::stderr()).is_ok_and(|it| it.local_modes.contains(LocalModes::TOSTOP)) {
        print_stderr(text);
    }
}

/// Reaps the children that have ended, and returns whether any is left.
fn reap_children(mut on_end: impl FnMut(Pid, ExitStatus)) -> bool {
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some((child, status))) => on_end(child, ExitStatus::from_raw(status.as_raw())),
            Ok(None) => return true,
            Err(_no_children) => return false,
        }
    }
}

fn exit_code(status: ExitStatus) -> u8 {
    status.signal().map(exit_code_for_signal).or_else(|| status.code()?.try_into().ok()).unwrap_or(u8::MAX)
}
