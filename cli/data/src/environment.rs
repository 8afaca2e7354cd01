//! What the commands take from their process: the wall clock, randomness, signals, the network and standard error. The
//! simulation gives them its own.

use std::sync::Arc;

use steadfast_cli::command::stderr::print_stderr;
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_client::Client;
use steadfast_client::transport::Transport;
use steadfast_sys::clock::{Clock, SystemClock};
use tokio::signal::unix::{SignalKind, signal};

pub trait SimulatedProcess: Transport {
    fn wall_ms(&self) -> u64;
    fn random_number(&self) -> u64;
    fn say(&self, text: &str);
}

tokio::task_local! {
    pub(crate) static SIMULATED: Arc<dyn SimulatedProcess>;
}

pub(crate) fn wall_ms() -> u64 {
    SIMULATED.try_with(|it| it.wall_ms()).unwrap_or_else(|_| SystemClock.wall_ms())
}

pub(crate) fn random_number() -> u64 {
    SIMULATED.try_with(|it| it.random_number()).unwrap_or_else(|_| getrandom::u64().expect("the kernel has randomness"))
}

/// Prints a line on standard error.
pub(crate) fn say(text: &str) {
    SIMULATED.try_with(|it| it.say(text)).unwrap_or_else(|_| print_stderr(text));
}

pub(crate) fn build_client(globals: &GlobalCliOptions) -> Result<Client, CliError> {
    let client = globals.build_client()?;
    Ok(match SIMULATED.try_with(Arc::clone) {
        Ok(process) => client.with_transport(process),
        Err(_) => client.learning_members(),
    })
}

/// Waits until the process is told to end, and says how.
pub(crate) async fn wait_for_signal() -> &'static str {
    if SIMULATED.try_with(|_| ()).is_ok() {
        return std::future::pending().await;
    }
    let [mut interrupt, mut terminate] =
        [SignalKind::interrupt(), SignalKind::terminate()].map(|kind| signal(kind).expect("it can be caught"));
    tokio::select! {
        biased;
        _ = interrupt.recv() => "it was interrupted",
        _ = terminate.recv() => "it was terminated",
    }
}
