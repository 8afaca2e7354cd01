//! Runs a child process for no longer than a session is certain to last.

use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::pin::pin;
use std::process::Stdio;
use std::process::{Child, Command};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::OptionFuture;
use rustix::process::{self, Pid, Signal, WaitId, WaitIdOptions};
use steadfast_client::api::session::Fence;
use steadfast_client::lock::Lock;
use steadfast_client::session::Session;
use steadfast_client::{Client, ClientError};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::Instant;
use tokio::time::{sleep, timeout};

use super::error::CliError;
use super::globals::GlobalCliOptions;
use super::stderr::print_stderr;
use crate::output::CliCommandResult;

/// The child process is asked to stop when 1/N of its session's TTL is left.
const TERMINATE_DIVISOR: u32 = 4;
/// The child process is killed when 1/N of its session's TTL is left.
const KILL_DIVISOR: u32 = 20;
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Kills the process group `$0` when its input closes.
const WATCHDOG_SCRIPT: &str = "trap '' INT TERM HUP; read line; kill -s KILL -- -$0";

/// The signals that would end this process, and that it passes on instead.
pub(super) struct StopSignals(Vec<(Signal, unix::Signal)>);

impl StopSignals {
    pub(super) fn listen() -> Self {
        let signals = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM];
        let signals = signals.into_iter().filter(|signal| *signal != Signal::HUP || !crate::sys::is_hangup_ignored());
        Self(signals.map(|signal| (signal, listen_for(signal))).collect())
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let came = self.0.iter_mut().find_map(|(signal, it)| it.poll_recv(context).is_ready().then_some(*signal));
            came.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

fn listen_for(signal: Signal) -> unix::Signal {
    unix::signal(SignalKind::from_raw(signal.as_raw())).expect("the signal can be caught")
}

/// Returns what shells report of a process that a signal has ended.
pub(super) fn exit_code_for_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// Opens a session. It retries through failovers and outages until `end`, but fails if no node can be reached.
pub(super) async fn open_session(client: &Client, ttl: Duration, end: Option<Instant>) -> Result<Session, CliError> {
    loop {
        match client.open_session(ttl).await {
            Err(error) if !error.is_transient() => return Err(error.into()),
            Err(error @ ClientError::Unreachable { .. }) => return Err(CliError::NoSession(error)),
            Err(error) if end.is_some_and(|end| end <= Instant::now()) => return Err(CliError::NoSession(error)),
            Err(_) => sleep(RECOVERY_POLL_INTERVAL).await,
            Ok(session) => return Ok(session),
        }
    }
}

/// Closes the session of a command that has ended with `code`, so that others need not wait for the session's TTL.
pub(super) async fn close_session_after(
    code: Result<u8, CliError>,
    session: Session,
    globals: &GlobalCliOptions,
) -> Result<CliCommandResult, CliError> {
    if !matches!(code, Err(CliError::SessionLost))
        && let Err(error) = session.close().await
        && !globals.quiet
    {
        print_stderr(&format!("warning: the session lasts until its TTL has passed: {error}"));
    }
    Ok(CliCommandResult::CommandEnded { code: code? })
}

/// Runs the command `words` under a session, and returns the command's exit code. Its writes are fenced by
/// `outer_fences` and `lock`.
pub(super) async fn run_in_session(
    words: &[OsString],
    (session, lock): (&Session, Option<&Lock>),
    outer_fences: &[Fence],
    mut signals: StopSignals,
    globals: &GlobalCliOptions,
) -> Result<u8, CliError> {
    let ttl = session.ttl();
    // After an outage, the grant can come before the next keep-alive.
    let recovered = async {
        while session.time_left() <= ttl / TERMINATE_DIVISOR {
            sleep(RECOVERY_POLL_INTERVAL).await;
        }
    };
    timeout(ttl, recovered).await.or(Err(CliError::SessionLost))?;
    let fences: Vec<_> = outer_fences.iter().chain(lock.map(Lock::fence)).cloned().collect();
    let mut child = SupervisedChild::spawn(words, &fences, globals).map_err(|error| {
        CliError::usage(format!("{} cannot be run: {error}", words[0].display()), "check the command after --")
    })?;
    // In a terminal's foreground group, it is suspended together with this process anyway.
    if child.has_own_group {
        signals.0.push((Signal::TSTP, listen_for(Signal::TSTP)));
    }
    let mut lost = pin!(wait_until_lost(lock));
    loop {
        tokio::select! {
            biased;
            () = child.wait_until_ended() => return Ok(child.reap()),
            () = session.in_doubt(ttl / TERMINATE_DIVISOR) => break,
            () = &mut lost => break,
            signal = signals.next() => if signal == Signal::TSTP {
                child.suspend_with_this_process(|| ttl / TERMINATE_DIVISOR < session.time_left());
            // The terminal sends these to the child itself.
            } else if child.has_own_group || ![Signal::INT, Signal::QUIT].contains(&signal) {
                child.signal(signal);
            },
        }
    }
    let grace = session.time_left().saturating_sub(ttl / KILL_DIVISOR).min(ttl / TERMINATE_DIVISOR);
    child.stop(grace).await;
    Err(CliError::SessionLost)
}

async fn wait_until_lost(lock: Option<&Lock>) {
    match OptionFuture::from(lock.map(Lock::lost)).await {
        Some(Ok(())) => return,
        Some(Err(error)) => tracing::debug!(%error, "a release by someone else would not be noticed"),
        None => {}
    }
    std::future::pending().await
}

struct SupervisedChild {
    child: Child,
    /// Kills the child's process group if this process is killed.
    watchdog: Option<Child>,
    /// If set, signals reach the child's children too. To read from a terminal it must stay in the foreground group.
    has_own_group: bool,
    child_ended: unix::Signal,
}

impl SupervisedChild {
    fn spawn(words: &[OsString], fences: &[Fence], globals: &GlobalCliOptions) -> io::Result<Self> {
        let (has_own_group, child_ended) = (!io::stdin().is_terminal(), listen_for(Signal::CHILD));
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).envs(globals.fence_variables(fences)).envs(globals.connection_variables());
        if has_own_group {
            command.process_group(0);
        }
        crate::sys::kill_when_parent_dies(&mut command);
        let child = command.spawn()?;
        let mut watchdog = Command::new("/bin/sh");
        // In the child's group, a signal that is passed on early would end it before its trap is set.
        watchdog.args(["-c", WATCHDOG_SCRIPT, &child.id().to_string()]).process_group(0);
        watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // An image may have no shell.
        let watchdog = has_own_group.then(|| watchdog.spawn().ok()).flatten();
        Ok(Self { child, watchdog, has_own_group, child_ended })
    }

    fn suspend_with_this_process(&self, may_resume: impl FnOnce() -> bool) {
        self.signal(Signal::STOP);
        process::kill_process(process::getpid(), Signal::STOP).expect("a process may signal itself");
        if may_resume() {
            self.signal(Signal::CONT);
        }
    }

    fn signal(&self, signal: Signal) {
        let send = if self.has_own_group { process::kill_process_group } else { process::kill_process };
        if let Err(error) = send(Pid::from_child(&self.child), signal) {
            tracing::warn!(%error, "the command cannot be sent a signal");
        }
    }

    /// Asks the child and its descendants to end, and kills them once the child has ended or `grace` has passed.
    async fn stop(&mut self, grace: Duration) {
        let mut signallers = Vec::new();
        for signal in [Signal::TERM, Signal::KILL] {
            let child = Pid::from_child(&self.child);
            // The group's members must not be asked twice: many programs then end without cleaning up.
            signallers.push(crate::sys::descendants_signaller(child, self.has_own_group.then_some(child)));
            self.signal(signal);
            for signal_descendants in &signallers {
                signal_descendants(signal);
            }
            timeout(grace, self.wait_until_ended()).await.unwrap_or(());
        }
        self.reap();
    }

    /// Waits until the child has ended, but does not reap it, so that its id cannot be given to another process.
    async fn wait_until_ended(&mut self) {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        while let Ok(None) = process::waitid(WaitId::Pid(Pid::from_child(&self.child)), options) {
            self.child_ended.recv().await;
        }
    }

    fn reap(&mut self) -> u8 {
        if let Some(mut watchdog) = self.watchdog.take() {
            watchdog.kill().and_then(|()| watchdog.wait()).expect("it is a child of this process");
        }
        let status = self.child.wait().expect("it is a child of this process");
        status.signal().map(exit_code_for_signal).or_else(|| status.code()?.try_into().ok()).unwrap_or(u8::MAX)
    }
}
