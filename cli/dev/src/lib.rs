//! `steadfast dev`: a local cluster in the foreground, for experiments (decision 21).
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
//!   data_dir   the data directory: temporary or persistent
//!   node       one node: its addresses and its process
//!   startup    ports, processes, bootstrap, health
//!   session    the interactive loop
//!   certs      `steadfast certs`, which `dev --tls` uses too
//!   proxy      the console's address, which outlives any one node
//!   terminal   single key presses, and the terminal's mode
//! ```

use anyhow::Context;
use steadfast_cli::command::GlobalCliOptions;

use crate::certs::DevClusterCertificates;

pub mod certs;
mod data_dir;
mod flags;
mod node;
mod proxy;
mod session;
mod signals;
mod startup;
mod terminal;

pub use data_dir::{DevDirectoryError, hold_temp_dir_until_stdin_eof};
pub use flags::{DevFlags, HELP};
use node::DevCredentials;
use signals::DevSignals;
use terminal::print_line;

pub fn run(flags: &DevFlags, client: &GlobalCliOptions) -> anyhow::Result<()> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start the async runtime")?;
    runtime.block_on(run_cluster(flags, client))
}

async fn run_cluster(flags: &DevFlags, client: &GlobalCliOptions) -> anyhow::Result<()> {
    let mut signals = DevSignals::new()?;
    let program = steadfast_cli::command::tool::own_executable().context("cannot find the path of this executable")?;
    // Locals drop in reverse order, so the nodes die before their directory is removed.
    let (place, shape) = data_dir::prepare_directory(flags, &program)?;
    // The printed commands may be pasted in another directory.
    let token_file = client.token_file.as_deref().map(std::path::absolute).transpose()?;
    let certificates = flags.tls.then(|| DevClusterCertificates::create(&place.path().join("certs")));
    let access = &DevCredentials { token_file, certificates: certificates.transpose()? };
    let mut nodes = startup::prepare_unstarted_cluster(&place, shape, &program, access).await?;
    let raised = tokio::select! {
        raised = startup::start_cluster(&mut nodes, shape) => raised?,
        name = signals.shutdown.recv() => {
            print_line(&format!("{name}: exiting before the cluster was up"));
            return Ok(());
        }
    };
    print_line(&startup::welcome_message(&nodes, &raised, &place, access));
    session::run_interactive(&mut nodes, &mut signals, client.no_color).await;
    if place.is_persistent() {
        session::stop_nodes(&mut nodes, &mut signals).await;
        print_line(&format!("the data is kept: `{}` reuses it", place.restart_command(access)));
    }
    Ok(())
}
