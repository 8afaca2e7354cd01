//! `steadfast lock`, `steadfast elect`

use std::ffi::OsString;
use std::io::Write;
use std::time::Duration;
use tokio::time::Instant;

use steadfast_client::Client;
use steadfast_client::api::session::{Fence, OUTER_FENCES_MAX, SHARED_PERMITS};
use steadfast_client::lock::LockOptions;
use steadfast_client::session::Session;

use super::args::{parse_session_ttl, parse_wait_duration};
use super::error::CliError;
use super::globals::GlobalCliOptions;
use super::signals::{StopSignals, exit_code_for_signal};
use super::stderr::{print_stderr, progress_bar};
use super::supervise::{close_session_after, open_session, run_in_session};
use super::watchdog::JobCommand;
use crate::output::CliCommandResult;
use crate::output::sessions::SessionOutput;
use crate::output::style::TerminalStyle;

const WAITING_TEMPLATE: &str = "  waiting for the lock  {elapsed}";

pub(super) const LOCK_HELP: &str = "\
Runs a command while it holds a lock. Without a command, shows who holds the lock and who waits.

Examples:
  steadfast lock backup -- ./backup.sh               waits its turn
  steadfast lock backup --no-wait -- ./backup.sh     exits with 8 if another has the lock
  steadfast lock deploys --permits 3 -- ./deploy.sh  three at a time
  steadfast lock backup
  steadfast lock                                     lists the locks that are held

The command gets STEADFAST_FENCE=NAME=TOKEN. With that set, writes by `steadfast` are refused once
the lock is lost. The lock is held until every process that the command has started has ended. Signals are
passed on, and the exit code is the command's. If the lock is lost, or the session cannot be kept alive,
those processes get SIGTERM, and SIGKILL before the session can have ended; the exit code is then 7.
They are also killed if this process is killed, or stays stopped.";

pub(super) const ELECT_HELP: &str = "\
Campaigns with a value, and runs a command once it is the leader. Without a value, prints the leader
each time it changes.

Examples:
  steadfast elect scheduler 10.0.0.7:8080 -- ./scheduler
  steadfast elect scheduler

An election is a lock with a value: see `steadfast lock --help`. The leader resigns when its command
ends.";

#[derive(Clone, Debug, clap::Args)]
pub struct LockCliArgs {
    /// The name of the lock
    #[arg(value_parser = parse_lock_name)]
    name: Option<String>,

    /// Without a name: list only the locks that begin with this
    #[arg(long, conflicts_with = "name")]
    prefix: Option<String>,

    /// Share it with others that ask so
    #[arg(long, requires = "command", conflicts_with = "permits")]
    shared: bool,

    /// Let so many hold it at once
    #[arg(long, value_name = "COUNT", requires = "command", value_parser = clap::value_parser!(u16).range(1..=i64::from(SHARED_PERMITS)))]
    permits: Option<u16>,

    #[command(flatten)]
    guarded: GuardedCommand,
}

#[derive(Clone, Debug, clap::Args)]
pub struct ElectCliArgs {
    /// The name of the election
    #[arg(value_parser = parse_lock_name)]
    name: String,

    /// What observers see while this is the leader, such as its address
    #[arg(requires = "command")]
    value: Option<String>,

    #[command(flatten)]
    guarded: GuardedCommand,
}

#[derive(Clone, Debug, clap::Args)]
struct GuardedCommand {
    /// How long the lock outlasts this process, if that dies or is cut off
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_session_ttl)]
    ttl: Duration,

    /// Give up after this long [default: never]
    #[arg(long, value_name = "DURATION", requires = "command", value_parser = parse_wait_duration)]
    wait: Option<Duration>,

    /// Give up at once if it is taken
    #[arg(long, requires = "command", conflicts_with = "wait")]
    no_wait: bool,

    /// Release it when the command itself ends, even if processes that it has started run on
    #[arg(long, requires = "command")]
    allow_daemons: bool,

    /// The command and its arguments
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl LockCliArgs {
    pub(super) async fn run(self, client: &Client, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        let Some(name) = &self.name else {
            if !self.guarded.command.is_empty() {
                return Err(CliError::usage("a command needs the name of a lock", "steadfast lock NAME -- COMMAND"));
            }
            let locks = client.list_locks(&self.prefix.unwrap_or_default()).await?;
            return Ok(CliCommandResult::Sessions(SessionOutput::Locks(locks)));
        };
        if self.guarded.command.is_empty() {
            return Ok(CliCommandResult::Sessions(SessionOutput::Lock(client.inspect_lock(name).await?)));
        }
        let permits = self.permits.unwrap_or(if self.shared { SHARED_PERMITS } else { 1 });
        self.guarded
            .run(client, name, LockOptions { permits, value: describe_this_process(), wait: None }, globals)
            .await
    }
}

impl ElectCliArgs {
    pub(super) async fn run(self, client: &Client, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        match self.value {
            Some(value) => {
                self.guarded.run(client, &self.name, LockOptions { value, ..Default::default() }, globals).await
            }
            None if self.guarded.command.is_empty() => follow_election(client, &self.name, globals).await,
            None => Err(CliError::usage("a candidate needs a value", "steadfast elect NAME VALUE -- COMMAND")),
        }
    }
}

impl GuardedCommand {
    async fn run(
        self,
        client: &Client,
        name: &str,
        options: LockOptions,
        globals: &GlobalCliOptions,
    ) -> Result<CliCommandResult, CliError> {
        let options = LockOptions { wait: self.wait.or(self.no_wait.then_some(Duration::ZERO)), ..options };
        let session = open_session(client, self.ttl, options.wait.map(|wait| Instant::now() + wait)).await?;
        let outer_fences = inherited_fences(client, globals).await;
        let code = self.acquire_and_run((&session, &outer_fences), name, &options, globals).await;
        close_session_after(code, session, globals).await
    }

    async fn acquire_and_run(
        &self,
        (session, outer_fences): (&Session, &[Fence]),
        name: &str,
        options: &LockOptions,
        globals: &GlobalCliOptions,
    ) -> Result<u8, CliError> {
        let (mut signals, waiting) = (StopSignals::listen(), progress_bar(WAITING_TEMPLATE, globals.quiet));
        waiting.enable_steady_tick(Duration::from_secs(1));
        let lock = tokio::select! {
            biased;
            signal = signals.next() => return Ok(exit_code_for_signal(signal.as_raw())),
            lock = session.lock(name, options) => lock,
        };
        waiting.finish_and_clear();
        let lock = lock?.ok_or_else(|| CliError::LockBusy { name: name.to_owned() })?;
        let job = JobCommand { words: &self.command, allows_daemons: self.allow_daemons };
        run_in_session(job, (session, Some(&lock)), outer_fences, signals, globals).await
    }
}

/// Returns the fences of the locks around this process. Those of another cluster would refuse every write in this one,
/// so they are left out with a warning.
async fn inherited_fences(client: &Client, globals: &GlobalCliOptions) -> Vec<Fence> {
    let Some(fence) = &globals.fence else { return Vec::new() };
    let warn = |lost: &Fence, why: &str| {
        if !globals.quiet {
            print_stderr(&format!("warning: the outer lock {lost} does not fence the command's writes: {why}"));
        }
    };
    let chain = globals.fence_chain();
    if chain.as_ref().is_none_or(|it| !it.has_same_endpoints) {
        let holders = client.inspect_lock(&fence.lock).await.map(|lock| lock.holders).unwrap_or_default();
        if holders.iter().all(|holder| holder.fence != Some(fence.token)) {
            warn(fence, "this cluster does not show it as held");
            return Vec::new();
        }
    }
    let mut fences = chain.map(|it| it.outer_fences).unwrap_or_default();
    fences.push(fence.clone());
    if OUTER_FENCES_MAX < fences.len() {
        warn(&fences.remove(0), "too many locks are nested");
    }
    fences
}

fn parse_lock_name(text: &str) -> Result<String, &'static str> {
    match text {
        "." | ".." => Err("this name cannot be sent in a URL; choose another"),
        _ => Ok(text.to_owned()),
    }
}

fn describe_this_process() -> String {
    format!("{} pid {}", rustix::system::uname().nodename().to_string_lossy(), std::process::id())
}

async fn follow_election(
    client: &Client,
    name: &str,
    globals: &GlobalCliOptions,
) -> Result<CliCommandResult, CliError> {
    let (mut lock, mut stdout) = (client.inspect_lock(name).await?, std::io::stdout());
    loop {
        let style = TerminalStyle::for_stdout(globals.no_color);
        let leader = CliCommandResult::Sessions(SessionOutput::Leader(lock.holders.first().cloned()));
        match leader.write(globals.output, style, &mut stdout).and_then(|()| stdout.flush()) {
            Ok(()) => lock = client.wait_for_new_value(name, &lock).await?,
            // The pipe was closed, as by `head`.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(CliCommandResult::Streamed),
            Err(error) => {
                let what = format!("the leader cannot be printed: {error}");
                return Err(CliError::usage(what, "check where standard output goes"));
            }
        }
    }
}
