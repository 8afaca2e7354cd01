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
//!   node       one node: its addresses and its process
//!   startup    ports, processes, bootstrap, health
//!   session    the interactive loop
//!   terminal   single key presses, and the terminal's mode
//! ```

use anyhow::Context;
use steadfast_cli::command::Globals;

use crate::certs::LocalCertificates;

mod flags;
mod node;
mod place;
mod session;
mod signals;
mod startup;
mod terminal;

pub(crate) use flags::{Flags, HELP};
use node::Access;
pub(crate) use place::{PlaceError, serve_scratch};
use signals::Signals;
use terminal::say;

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
