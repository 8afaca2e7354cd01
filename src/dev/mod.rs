//! `steadfast dev`: a local cluster in the foreground, for experiments (D12).
//!
//! ```text
//!   the terminal -- dev --+-- start --data .../n1 --parent PID
//!                         +-- start --data .../n2 --parent PID    the same program, as anywhere
//!                         +-- start --data .../n3 --parent PID
//!                         +-- dev-scratch                         holds the temporary directory
//! ```
//!
//! However dev exits (a key, a signal, an error, a panic, `kill -9`):
//! - no node outlives it: the kernel kills them (`--parent`), even stopped ones;
//! - the temporary directory is removed, by a child process that waits for dev to exit;
//! - the terminal is restored, except after `kill -9`.
//!
//! Each child has its own process group, so Ctrl-C reaches only dev.
//!
//! ```text
//!   place      the data directory: temporary or persistent
//!   process    one node's child process
//!   startup    ports, processes, bootstrap, health
//!   session    the interactive loop
//!   terminal   single key presses, and the terminal's mode
//! ```

use std::io::Write;
use std::path::PathBuf;

use anyhow::Context;
use steadfast_cli::command::Globals;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::certs::LocalCertificates;

mod place;
mod process;
mod session;
mod startup;
mod terminal;

pub(crate) use place::PlaceError;
pub(crate) use place::serve as serve_scratch;

/// The long help text.
pub(crate) const HELP: &str = "\
Runs a local cluster in the foreground, for development.

Examples:
  steadfast dev
  steadfast dev --data ./cluster            keep the data across runs
  steadfast dev --nodes 5 --shards 12
  steadfast dev --nodes 1                   one node: starts fastest, for tests
  steadfast dev --tls                       with generated certificates
  steadfast dev --base-port 9300            HTTP at 9301, ..., peers at 9401, ..., Redis at 9501, ...

On a terminal, press k to kill the leader, r to restart it, p to pause or resume it, s for the
status and q to quit. Without a terminal, it runs until SIGTERM or SIGINT.

Without --data, it uses a temporary directory that is deleted on exit. Nodes are child processes,
with STEADFAST_SEGMENT_BYTES=16MiB for a fast start and STEADFAST_THREADS=1 because they share the
cores. They inherit your variables, which take precedence, such as STEADFAST_MEMORY_MAX=64MiB or
STEADFAST_LOG=debug.";

/// The flags of `steadfast dev`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Flags {
    /// Number of nodes, 1 or 3 to 9 [default: 3]
    #[arg(long, value_name = "COUNT", value_parser = node_count)]
    nodes: Option<u16>,

    /// Number of data shards [default: 6]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    shards: Option<u32>,

    /// Data directory, created if needed [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,

    /// Node n listens on this port + n for HTTP, + 100 + n for peers, and + 200 + n and + 300 + n
    /// for Redis clients [default: 7300]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    base_port: Option<u16>,

    /// Enable TLS with generated certificates
    #[arg(long)]
    tls: bool,
}

/// Credentials for clients and for peers.
#[derive(Clone, Debug)]
struct Access {
    token_file: Option<PathBuf>,
    certificates: Option<LocalCertificates>,
}

/// Reads a number of nodes.
fn node_count(text: &str) -> Result<u16, String> {
    let count = text.parse().ok().filter(|count| matches!(count, 1 | 3..=9));
    count.ok_or_else(|| "it must be 1, or 3 to 9: two nodes cannot tolerate a failure".to_owned())
}

/// Runs a cluster until told to end.
pub(crate) fn run(flags: &Flags, client: &Globals) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    runtime.block_on(live(flags, client))
}

async fn live(flags: &Flags, client: &Globals) -> anyhow::Result<()> {
    let mut signals = Signals::new()?;
    let program = std::env::current_exe().context("cannot find the path of this executable")?;
    // Locals drop in reverse order, so the nodes die before their directory is removed.
    let (place, shape) = place::prepare(flags, &program)?;
    // The printed commands may be pasted in another directory.
    let token_file = client.token_file.as_deref().map(std::path::absolute).transpose()?;
    let certificates = flags.tls.then(|| LocalCertificates::make(&place.path().join("certs")));
    let access = &Access { token_file, certificates: certificates.transpose()? };
    let mut nodes = startup::nodes(&place, shape, &program, access)?;
    let raised = tokio::select! {
        raised = startup::start_cluster(&mut nodes, shape) => raised?,
        name = signals.ending.next() => {
            say(&format!("{name}: exiting before the cluster was up"));
            return Ok(());
        }
    };
    say(&startup::welcome(&nodes, &raised, &place, access));
    session::run(&mut nodes, &mut signals, client.no_color).await;
    if place.is_kept() {
        session::stop(&mut nodes, &mut signals).await;
        say(&format!("the data is kept: `{}` reuses it", place.again(access)));
    }
    Ok(())
}

/// Prints a line, ignoring a closed output.
fn say(text: &str) {
    let mut stdout = std::io::stdout().lock();
    drop(writeln!(stdout, "{text}").and_then(|()| stdout.flush()));
}

/// Returns the name that this program was invoked by.
fn program_name() -> String {
    std::env::args().next().unwrap_or_else(|| "steadfast".to_owned())
}

/// The signals that dev listens to.
struct Signals {
    ending: Ending,
    /// A child has ended.
    child: Signal,
}

/// The signals that ask dev to end.
struct Ending {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    quit: Signal,
}

impl Signals {
    fn new() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot install signal handlers");
        let ending = Ending {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: listen(SignalKind::hangup())?,
            quit: listen(SignalKind::quit())?,
        };
        Ok(Self { ending, child: listen(SignalKind::child())? })
    }
}

impl Ending {
    /// Waits for the next one.
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.hangup.recv() => "SIGHUP",
            _ = self.quit.recv() => "SIGQUIT",
        }
    }
}
