//! One client: its connections and in-flight requests.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustls::ClientConnection;

use crate::clock::Nanos;
use crate::target::Endpoint;
use crate::wire::Asked;

/// A client sends one batch of requests at a time, to one server, and waits for all answers.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// One connection to each server that it may ask.
    links: Vec<Link>,
    /// The link of the current batch.
    pub(super) at: usize,
    /// The requests of the batch, and how much of them is sent.
    pub(super) out: Vec<u8>,
    sent: usize,
    /// The expected responses in order, with their due times.
    pub(super) asked: VecDeque<(Asked, Nanos)>,
    /// Writes that are answered, but not known to be on enough replicas.
    pub(super) held: Vec<Nanos>,
    /// The beginning of an answer whose rest is to come.
    pub(super) partial: Vec<u8>,
    /// When the batch was begun.
    pub(super) began: Nanos,
}

/// A connection.
#[derive(Debug)]
struct Link {
    server: usize,
    endpoint: Endpoint,
    token: Token,
    stream: Option<TcpStream>,
    tls: Option<Box<ClientConnection>>,
    /// It has carried requests.
    is_used: bool,
}

/// Has TLS records leave by the same system call as plain requests, which costs less than a vectored write.
struct Unvectored<'a>(&'a mut TcpStream);

impl Write for Unvectored<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Client {
    /// Adds a connection to make when it is needed.
    pub(super) fn add_link(&mut self, server: usize, endpoint: Endpoint, token: Token) {
        self.links.push(Link { server, endpoint, token, stream: None, tls: None, is_used: false });
    }

    /// Returns the server of its first connection.
    pub(super) fn home(&self) -> usize {
        self.links[0].server
    }

    pub(super) fn is_idle(&self) -> bool {
        self.asked.is_empty()
    }

    /// Returns how many requests it waits for that were due at `measured` or later.
    pub(super) fn waits_for(&self, measured: Nanos) -> u64 {
        let is_request = |asked| matches!(asked, Asked::Write | Asked::Read(_));
        let asked = self.asked.iter().filter(|(asked, _)| is_request(*asked)).map(|(_, due)| due);
        asked.chain(&self.held).filter(|due| measured <= **due).count() as u64
    }

    /// Begins a batch without requests.
    pub(super) fn clear(&mut self, now: Nanos) {
        self.out.clear();
        self.asked.clear();
        self.held.clear();
        self.partial.clear();
        (self.sent, self.began) = (0, now);
    }

    /// Chooses the connection to a server. Returns whether it was used before.
    pub(super) fn choose(&mut self, server: usize, registry: &Registry) -> io::Result<bool> {
        self.at = self.links.iter().position(|link| link.server == server).unwrap_or_default();
        let link = &mut self.links[self.at];
        link.open(registry)?;
        Ok(std::mem::replace(&mut link.is_used, true))
    }

    pub(super) fn server(&self) -> usize {
        self.links[self.at].server
    }

    /// Makes all connections that are not there.
    pub(super) fn open(&mut self, registry: &Registry) -> io::Result<()> {
        self.links.iter_mut().try_for_each(|link| link.open(registry))
    }

    /// Sends what the connection takes.
    pub(super) fn send(&mut self) -> io::Result<()> {
        let Link { stream: Some(stream), tls, .. } = &mut self.links[self.at] else {
            return Ok(());
        };
        loop {
            let rest = &self.out[self.sent..];
            let taken = match tls {
                Some(tls) if !rest.is_empty() => tls.writer().write(rest),
                Some(tls) if tls.wants_write() => tls.write_tls(&mut Unvectored(stream)).map(|_| 0),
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
    pub(super) fn decrypt<'a>(
        &mut self,
        mut received: &'a [u8],
        plain: &'a mut Vec<u8>,
    ) -> io::Result<&'a [u8]> {
        let Some(tls) = &mut self.links[self.at].tls else { return Ok(received) };
        plain.clear();
        while !received.is_empty() && 0 < tls.read_tls(&mut received)? {
            let state = tls.process_new_packets().map_err(io::Error::other)?;
            let start = plain.len();
            plain.resize(start + state.plaintext_bytes_to_read(), 0);
            tls.reader().read_exact(&mut plain[start..])?;
        }
        // The handshake may have gone a step further.
        self.send()?;
        Ok(plain)
    }

    /// Reads what has come. `None`: nothing has.
    pub(super) fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let Some(stream) = &mut self.links[self.at].stream else { return Ok(None) };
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

    /// Closes a connection. The next batch that needs it makes a new one.
    pub(super) fn close(&mut self, link: usize) {
        self.links[link].stream = None;
    }
}

impl Link {
    fn open(&mut self, registry: &Registry) -> io::Result<()> {
        if self.stream.is_some() {
            return Ok(());
        }
        let mut stream = TcpStream::connect(self.endpoint.address)?;
        self.tls = self.endpoint.begin_tls()?.map(Box::new);
        stream.set_nodelay(true)?;
        registry.register(&mut stream, self.token, Interest::READABLE | Interest::WRITABLE)?;
        (self.stream, self.is_used) = (Some(stream), false);
        Ok(())
    }
}
