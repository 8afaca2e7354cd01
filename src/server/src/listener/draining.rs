//! The phases of a graceful shutdown.
//!
//! HTTP/1.1 cannot announce that an idle connection is about to close: a request in flight is lost,
//! with an unknown outcome. So a protocol may keep idle connections open for a while, and give each
//! one more response, marked as the last.
//!
//! The order of the phases matters: a client that was told to close may reconnect at once and must
//! be refused. A connection made at the instant the listener closes is reset.

use std::future::pending;

use steadfast_service::sessions::LockWaitAbort;
use tokio::sync::watch;

use super::socket::SharedSocketReadHalf;

/// How far a listener has come in shutting down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ShutdownPhase {
    #[default]
    Serving,
    /// The listener takes no more connections.
    Refusing,
    /// Each response is the last of its connection.
    Draining,
    /// The listener takes no more requests, and closes idle connections.
    Closing,
}

/// Signals that waiting requests should respond at once.
#[derive(Clone, Debug)]
pub(crate) struct DrainSignal {
    phase: watch::Receiver<ShutdownPhase>,
    reader: Option<SharedSocketReadHalf>,
}

impl ShutdownPhase {
    /// Waits until the listener reaches this phase.
    pub(crate) async fn wait_until_reached(self, phase: &mut watch::Receiver<Self>) {
        // An error means that the listener is gone, which counts too.
        drop(phase.wait_for(|phase| self <= *phase).await);
    }
}

impl DrainSignal {
    /// Fires when the listener drains or, given a reader, when the client half-closes.
    pub(crate) fn new(phase: watch::Receiver<ShutdownPhase>, reader: Option<SharedSocketReadHalf>) -> Self {
        Self { phase, reader }
    }

    pub(crate) async fn wait_for_drain_or_client_eof(&mut self) {
        self.wait_for_end().await;
    }

    /// Waits until the listener drains or the client half-closes, and says which happened.
    pub(crate) async fn wait_for_end(&mut self) -> LockWaitAbort {
        let client_ended = async {
            match &self.reader {
                Some(reader) => reader.wait_for_eof().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = client_ended => LockWaitAbort::ClientLeft,
            () = ShutdownPhase::Draining.wait_until_reached(&mut self.phase) => LockWaitAbort::NodeStops,
        }
    }
}
