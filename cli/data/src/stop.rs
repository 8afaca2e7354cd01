//! Lets a stream store a last mark when its process is told to end.

use std::pin::pin;
use std::time::Duration;

use steadfast_cli::command::CliError;
use steadfast_client::exit::Exit;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::environment::{say, wait_for_signal};

/// Kubernetes kills a process 30 s after it has told it to end.
const LAST_MARK_TIME_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(crate) struct StopRequest(watch::Sender<bool>);

impl StopRequest {
    pub(crate) fn is_made(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until the next mark is due, or the last one.
    pub(crate) async fn wait_until(&self, due: Instant) {
        drop(timeout_at(due, self.0.subscribe().wait_for(|is_made| *is_made)).await);
    }

    /// Runs a stream that ends by itself once the request is made. It is cut off if it takes too long for that.
    pub(crate) async fn run<T>(&self, stream: impl Future<Output = T>, quiet: bool) -> Result<T, CliError> {
        let mut stream = pin!(stream);
        let why = tokio::select! {
            biased;
            why = wait_for_signal() => why,
            ended = &mut stream => return Ok(ended),
        };
        self.0.send_replace(true);
        if !quiet {
            say("taking a last mark; a second signal ends the stream at once");
        }
        tokio::select! {
            biased;
            ended = &mut stream => Ok(ended),
            _ = timeout(LAST_MARK_TIME_MAX, wait_for_signal()) => Err(CliError::Failed {
                what: format!("the stream has ended without a last mark: {why}"),
                state: "its copy lacks the writes since its previous mark; the cluster is unchanged".to_owned(),
                advice: "start it again, and it goes on from there".to_owned(),
                exit: Exit::Unavailable,
            }),
        }
    }
}
