//! The connection to a server that is imported from, whatever it speaks.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustls::{ClientConnection, StreamOwned};
use steadfast_rdb::StringHead;

/// How long each of a server's addresses may take to accept.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest line of a reply, values aside.
const LINE_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SourceSocketAddress {
    Tcp(String),
    Unix(PathBuf),
}

pub(super) struct SourceSocket {
    stream: BufReader<Box<dyn Duplex>>,
    /// The same socket, for its options.
    control: OwnedFd,
}

trait Duplex: Read + Write + Send {}

impl Duplex for File {}
impl Duplex for StreamOwned<ClientConnection, File> {}

impl SourceSocket {
    pub(super) fn open(address: &SourceSocketAddress) -> io::Result<Self> {
        Self::open_with(address, None)
    }

    pub(super) fn open_with(address: &SourceSocketAddress, tls: Option<ClientConnection>) -> io::Result<Self> {
        let socket: OwnedFd = match address {
            SourceSocketAddress::Unix(path) => UnixStream::connect(path)?.into(),
            SourceSocketAddress::Tcp(at) => {
                let mut stream = Err(io::Error::other("its host name does not resolve"));
                for at in at.to_socket_addrs()? {
                    stream = TcpStream::connect_timeout(&at, CONNECT_TIMEOUT);
                    if stream.is_ok() {
                        break;
                    }
                }
                let stream = stream?;
                stream.set_nodelay(true)?;
                stream.into()
            }
        };
        set_socket_timeout(&socket, Timeout::Send, Some(REPLY_TIMEOUT))?;
        set_socket_timeout(&socket, Timeout::Recv, Some(REPLY_TIMEOUT))?;
        Self::over(socket, tls)
    }

    pub(super) fn over(socket: OwnedFd, tls: Option<ClientConnection>) -> io::Result<Self> {
        // A file reads and writes either kind of socket.
        let (control, file) = (socket.try_clone()?, File::from(socket));
        let stream: Box<dyn Duplex> = match tls {
            Some(tls) => Box::new(StreamOwned::new(tls, file)),
            None => Box::new(file),
        };
        Ok(Self { stream: BufReader::with_capacity(1 << 16, stream), control })
    }

    pub(super) fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        Ok(set_socket_timeout(&self.control, Timeout::Recv, Some(timeout))?)
    }

    /// Reads what has arrived. Returns 0 if nothing has within the timeout.
    pub(super) fn read_some(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.stream.read(buffer) {
            Ok(0) => Err(closed_error()),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(0),
            read => read,
        }
    }

    pub(super) fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(commands).map_err(map_timeout_error)
    }

    /// Returns the next line with its line end. A line that is too long comes without a line end.
    pub(super) fn read_line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        self.stream.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(map_timeout_error)?;
        if !line.ends_with(b"\n") && (line.len() as u64) < LINE_BYTES_MAX {
            return Err(closed_error());
        }
        Ok(line)
    }

    /// Reads a value of this length and the line end after it, keeping only the first `bytes_max` bytes.
    pub(super) fn read_value(&mut self, len: u64, bytes_max: u64) -> io::Result<StringHead> {
        let mut head = Vec::new();
        self.stream.by_ref().take(len.min(bytes_max)).read_to_end(&mut head).map_err(map_timeout_error)?;
        let rest = (len - head.len() as u64).saturating_add(2);
        let passed = io::copy(&mut self.stream.by_ref().take(rest), &mut io::sink());
        if passed.map_err(map_timeout_error)? < rest {
            return Err(closed_error());
        }
        Ok(StringHead { head, len })
    }
}

fn closed_error() -> io::Error {
    io::Error::other("it closed the connection")
}

/// Turns a would-block error into a timeout.
fn map_timeout_error(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::WouldBlock {
        return io::Error::other("it did not respond in time");
    }
    error
}
