//! One client: its connections and in-flight requests.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustls::ClientConnection;

use crate::clock::Nanos;
use crate::target::ServerEndpoint;
use crate::wire::ExpectedLoadResponseKind;

/// Sends one batch of requests at a time, to one server, and waits for all responses.
#[derive(Debug, Default)]
pub(super) struct LoadClient {
    /// One connection per server that it may use.
    connections: Vec<LoadConnection>,
    /// The connection of the current batch.
    pub(super) current: usize,
    /// The requests of the batch, and how much of them is sent.
    pub(super) out: Vec<u8>,
    sent: usize,
    /// The expected responses in order, with their due times.
    pub(super) pending: VecDeque<(ExpectedLoadResponseKind, Nanos)>,
    /// Writes that are acknowledged, but not yet known to be on enough replicas.
    pub(super) awaiting_replicas: Vec<Nanos>,
    /// The received start of an incomplete response.
    pub(super) partial: Vec<u8>,
    pub(super) batch_started: Nanos,
}

#[derive(Debug)]
struct LoadConnection {
    server: usize,
    endpoint: ServerEndpoint,
    token: Token,
    stream: Option<TcpStream>,
    tls: Option<Box<ClientConnection>>,
    /// Whether the connection has carried requests.
    is_used: bool,
}

/// Sends TLS records with the same system call as plain requests, which is cheaper than a vectored write.
struct UnvectoredWriter<'a>(&'a mut TcpStream);

impl Write for UnvectoredWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl LoadClient {
    /// Adds a connection, which is opened on first use.
    pub(super) fn add_connection(&mut self, server: usize, endpoint: ServerEndpoint, token: Token) {
        self.connections.push(LoadConnection { server, endpoint, token, stream: None, tls: None, is_used: false });
    }

    pub(super) fn home_server(&self) -> usize {
        self.connections[0].server
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Counts the pending requests that were due at `measured` or later.
    pub(super) fn pending_count_since(&self, measured: Nanos) -> u64 {
        let is_request = |asked| matches!(asked, ExpectedLoadResponseKind::Write | ExpectedLoadResponseKind::Read(_));
        let asked = self.pending.iter().filter(|(asked, _)| is_request(*asked)).map(|(_, due)| due);
        asked.chain(&self.awaiting_replicas).filter(|due| measured <= **due).count() as u64
    }

    pub(super) fn reset_for_new_batch(&mut self, now: Nanos) {
        self.out.clear();
        self.pending.clear();
        self.awaiting_replicas.clear();
        self.partial.clear();
        (self.sent, self.batch_started) = (0, now);
    }

    /// Chooses the connection to a server. Returns whether it was used before.
    pub(super) fn select_conn_and_check_reused(&mut self, server: usize, registry: &Registry) -> io::Result<bool> {
        self.current = self.connections.iter().position(|link| link.server == server).unwrap_or_default();
        let link = &mut self.connections[self.current];
        link.ensure_connected(registry)?;
        Ok(std::mem::replace(&mut link.is_used, true))
    }

    pub(super) fn current_server(&self) -> usize {
        self.connections[self.current].server
    }

    pub(super) fn connect_all(&mut self, registry: &Registry) -> io::Result<()> {
        self.connections.iter_mut().try_for_each(|link| link.ensure_connected(registry))
    }

    /// Writes as much as the socket accepts.
    pub(super) fn flush_requests(&mut self) -> io::Result<()> {
        let LoadConnection { stream: Some(stream), tls, .. } = &mut self.connections[self.current] else {
            return Ok(());
        };
        loop {
            let rest = &self.out[self.sent..];
            let taken = match tls {
                Some(tls) if !rest.is_empty() => tls.writer().write(rest),
                Some(tls) if tls.wants_write() => tls.write_tls(&mut UnvectoredWriter(stream)).map(|_| 0),
                None if !rest.is_empty() => stream.write(rest),
                Some(_) | None => return Ok(()),
            };
            match taken {
                Ok(length) => self.sent += length,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // There is no room, or it is not connected yet: an event will say when.
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the plain text of received bytes: with TLS it is put into `plain`.
    pub(super) fn decrypt<'a>(&mut self, mut received: &'a [u8], plain: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
        let Some(tls) = &mut self.connections[self.current].tls else { return Ok(received) };
        plain.clear();
        while !received.is_empty() && 0 < tls.read_tls(&mut received)? {
            let state = tls.process_new_packets().map_err(io::Error::other)?;
            let start = plain.len();
            plain.resize(start + state.plaintext_bytes_to_read(), 0);
            tls.reader().read_exact(&mut plain[start..])?;
        }
        // The handshake may have gone a step further.
        self.flush_requests()?;
        Ok(plain)
    }

    /// Returns `None` if no data is available.
    pub(super) fn read_available(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let Some(stream) = &mut self.connections[self.current].stream else { return Ok(None) };
        loop {
            match stream.read(buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(length) => return Ok(Some(length)),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    /// Closes a connection. The next batch that needs it reconnects.
    pub(super) fn close_connection(&mut self, link: usize) {
        self.connections[link].stream = None;
    }
}

impl LoadConnection {
    fn ensure_connected(&mut self, registry: &Registry) -> io::Result<()> {
        if self.stream.is_some() {
            return Ok(());
        }
        let mut stream = TcpStream::connect(self.endpoint.address)?;
        self.tls = self.endpoint.new_tls_session()?.map(Box::new);
        stream.set_nodelay(true)?;
        registry.register(&mut stream, self.token, Interest::READABLE | Interest::WRITABLE)?;
        (self.stream, self.is_used) = (Some(stream), false);
        Ok(())
    }
}
