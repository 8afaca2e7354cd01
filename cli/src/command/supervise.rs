//! Runs a job under a [watchdog](super::watchdog), for no longer than a session is certain to last.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::OptionFuture;
use rustix::process::{self, Signal};
use steadfast_client::api::session::Fence;
use steadfast_client::lock::Lock;
use steadfast_client::session::Session;
use steadfast_client::{Client, ClientError};
use tokio::time::Instant;
use tokio::time::{sleep, timeout};

use super::error::CliError;
use super::globals::GlobalCliOptions;
use super::signals::StopSignals;
use super::stderr::print_stderr;
use super::watchdog::{Deadline, JobCommand, Order, Watchdog};
use crate::output::CliCommandResult;

/// The child process is asked to stop when 1/N of its session's TTL is left.
const TERMINATE_DIVISOR: u32 = 4;
/// The child process is killed when 1/N of its session's TTL is left.
const KILL_DIVISOR: u32 = 20;
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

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

/// Runs a job under a session, and returns its command's exit code. Its writes are fenced by `outer_fences` and `lock`.
pub(super) async fn run_in_session(
    job: JobCommand<'_>,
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
    let kill_deadline = || Deadline::after(|| session.time_left().saturating_sub(ttl / KILL_DIVISOR));
    let mut watchdog = Watchdog::spawn(job, kill_deadline(), &fences, globals).map_err(|error| {
        CliError::usage(format!("the command's watchdog cannot be run: {error}"), "check the limits on processes")
    })?;
    // In a terminal's foreground group, the job is suspended together with this process anyway.
    if watchdog.job_has_own_group() {
        signals.add(Signal::TSTP);
    }
    let mut lost = pin!(wait_until_lost(lock));
    loop {
        tokio::select! {
            biased;
            code = watchdog.wait() => return code.ok_or(CliError::SessionLost),
            () = session.in_doubt(ttl / TERMINATE_DIVISOR) => break,
            () = &mut lost => break,
            signal = signals.next() => if signal == Signal::TSTP {
                watchdog.send(Order::Signal(Signal::STOP));
                process::kill_process(process::getpid(), Signal::STOP).expect("a process may signal itself");
                if ttl / TERMINATE_DIVISOR < session.time_left() {
                    watchdog.send(Order::Signal(Signal::CONT));
                }
            } else {
                watchdog.send(Order::Signal(signal));
            },
            () = sleep(ttl / KILL_DIVISOR) => {}
        }
        watchdog.send(Order::KillAt(kill_deadline()));
    }
    let grace = session.time_left().saturating_sub(ttl / KILL_DIVISOR).min(ttl / TERMINATE_DIVISOR);
    watchdog.send(Order::Terminate);
    watchdog.send(Order::KillAt(Deadline::after(|| grace)));
    // A process of another user cannot be killed.
    drop(timeout(grace + ttl / TERMINATE_DIVISOR, watchdog.wait()).await);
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
