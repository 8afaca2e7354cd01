//! A TCP connection that tells a request that was not sent from one that got no answer.
//!
//! It is closed after a timeout, because a late reply would be matched to the wrong command.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use crate::history::HistoryEventType;
use crate::workload::reply::WorkloadOpFailure;

/// A connection to one node, made when it is needed.
#[derive(Debug)]
pub(super) struct WorkloadSocket {
    pub(super) address: SocketAddr,
    /// How long commands that are sent together may take.
    timeout: Duration,
    stream: Option<TcpStream>,
    /// Whether the next request depends on the state of the present connection, as `EXEC` does after `WATCH`.
    pub(super) needs_same_connection: bool,
}

impl WorkloadSocket {
    pub(super) fn new(address: SocketAddr, timeout: Duration) -> Self {
        Self { address, timeout, stream: None, needs_same_connection: false }
    }

    /// Sends a request, and reads until `parse` finds the whole answer in the bytes received.
    pub(super) async fn exchange<Answer>(
        &mut self,
        request: &str,
        parse: impl FnMut(&mut Vec<u8>) -> io::Result<Option<Answer>>,
    ) -> Result<Answer, WorkloadOpFailure> {
        let deadline = Instant::now() + self.timeout;
        let needs_same_connection = std::mem::take(&mut self.needs_same_connection);
        let mut stream = match self.stream.take().filter(is_still_open) {
            Some(stream) => stream,
            None if needs_same_connection => {
                return Err(WorkloadOpFailure::new(HistoryEventType::Fail, "not sent: connection lost".to_owned()));
            }
            None => match timeout_at(deadline, TcpStream::connect(self.address)).await {
                Ok(Ok(stream)) => stream,
                Ok(Err(error)) => {
                    return Err(WorkloadOpFailure::new(HistoryEventType::Fail, format!("not sent: {}", error.kind())));
                }
                Err(_) => return Err(WorkloadOpFailure::new(HistoryEventType::Fail, "not sent: timeout".to_owned())),
            },
        };
        let why = match timeout_at(deadline, send_and_read(&mut stream, request, parse)).await {
            Ok(Ok(answer)) => {
                self.stream = Some(stream);
                return Ok(answer);
            }
            Ok(Err(error)) => error.kind().to_string(),
            Err(_) => "timeout".to_owned(),
        };
        Err(WorkloadOpFailure::new(HistoryEventType::Info, format!("no answer: {why}")))
    }
}

/// Returns whether an idle connection is still open. A request on a closed one would be needlessly
/// indeterminate.
fn is_still_open(stream: &TcpStream) -> bool {
    matches!(stream.try_read(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
}

async fn send_and_read<Answer>(
    stream: &mut TcpStream,
    request: &str,
    mut parse: impl FnMut(&mut Vec<u8>) -> io::Result<Option<Answer>>,
) -> io::Result<Answer> {
    stream.set_nodelay(true)?;
    stream.write_all(request.as_bytes()).await?;
    let mut come = Vec::new();
    loop {
        if stream.read_buf(&mut come).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(answer) = parse(&mut come)? {
            return Ok(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_request_that_needs_a_lost_connection_is_not_sent_on_another() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut socket = WorkloadSocket::new(listener.local_addr().expect("it listens"), Duration::from_secs(5));
        socket.needs_same_connection = true;
        let failure = socket.exchange("EXEC\r\n", |_| Ok(Some(()))).await.expect_err("it has no connection");
        assert_eq!((failure.kind, socket.needs_same_connection), (HistoryEventType::Fail, false));
    }
}
