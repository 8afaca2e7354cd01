//! The signals that dev listens to.

use anyhow::Context;
use futures_util::future::OptionFuture;
use steadfast_cli::launch::is_hangup_ignored;
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) struct DevSignals {
    pub(super) shutdown: DevShutdownSignals,
    /// A child has ended.
    pub(super) child: Signal,
}

pub(super) struct DevShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`.
    hangup: Option<Signal>,
    quit: Signal,
}

impl DevSignals {
    pub(super) fn new() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot install signal handlers");
        let shutdown = DevShutdownSignals {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: if is_hangup_ignored() { None } else { Some(listen(SignalKind::hangup())?) },
            quit: listen(SignalKind::quit())?,
        };
        Ok(Self { shutdown, child: listen(SignalKind::child())? })
    }
}

impl DevShutdownSignals {
    pub(super) async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
            Some(_) = OptionFuture::from(self.hangup.as_mut().map(Signal::recv)) => "SIGHUP",
            _ = self.quit.recv() => "SIGQUIT",
        }
    }
}
