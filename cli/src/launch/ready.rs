//! Waits until servers are ready.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::process::ServerProcess;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why servers did not become ready.
#[derive(Debug)]
pub enum ServerStartupWaitError<E> {
    /// One of the servers has exited, and is still to be reaped.
    Exited,
    /// Holds the last probe's error.
    TimedOut(E),
}

/// Repeats `probe` until it succeeds, one of the servers exits, or time is up.
pub async fn wait_until_ready<T, E>(
    servers: &[&ServerProcess],
    timeout: Duration,
    probe: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, ServerStartupWaitError<E>> {
    poll_until_ready_or_exited(servers, timeout, probe, async || tokio::time::sleep(POLL_INTERVAL).await).await
}

/// The same as [`wait_until_ready`], outside an asynchronous runtime.
#[expect(clippy::disallowed_methods, reason = "there is no runtime to block")]
pub fn block_until_ready<T, E>(
    servers: &[&ServerProcess],
    timeout: Duration,
    mut probe: impl FnMut() -> Result<T, E>,
) -> Result<T, ServerStartupWaitError<E>> {
    let polled =
        poll_until_ready_or_exited(servers, timeout, async || probe(), async || std::thread::sleep(POLL_INTERVAL));
    polled.now_or_never().expect("nothing in it yields")
}

async fn poll_until_ready_or_exited<T, E>(
    servers: &[&ServerProcess],
    timeout: Duration,
    mut probe: impl AsyncFnMut() -> Result<T, E>,
    pause: impl AsyncFn(),
) -> Result<T, ServerStartupWaitError<E>> {
    let began = Instant::now();
    while !servers.iter().any(|server| server.has_exited()) {
        match probe().await {
            Ok(ready) => return Ok(ready),
            Err(missing) if timeout <= began.elapsed() => return Err(ServerStartupWaitError::TimedOut(missing)),
            Err(_) => pause().await,
        }
    }
    Err(ServerStartupWaitError::Exited)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn readiness_wait_ends_on_server_exit_and_keeps_output_per_start() {
        let log = std::env::temp_dir().join(format!("steadfast-launch-{}", std::process::id()));
        let mut server = ServerProcess::new(log.clone());
        for word in ["first", "second"] {
            server.start(Command::new("echo").arg(word)).expect("there is an echo");
            let waited = block_until_ready(&[&server], Duration::from_secs(30), || Err::<(), _>(()));
            assert!(matches!(waited, Err(ServerStartupWaitError::Exited)), "{waited:?}");
            assert!(server.reap().is_some_and(|status| status.success()) && server.is_down());
            assert_eq!(server.output_since_start(), format!("{word}\n"));
        }
        assert_eq!(server.log_tail(), "    first\n    second\n");
        std::fs::remove_file(log).expect("it was written");
    }

    #[test]
    fn readiness_timeout_reports_the_last_probe_error() {
        let waited = block_until_ready(&[], Duration::ZERO, || Err::<(), _>("a leader"));
        assert!(matches!(waited, Err(ServerStartupWaitError::TimedOut("a leader"))), "{waited:?}");
    }
}
