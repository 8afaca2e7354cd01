//! The connection to a server that is imported from, whatever it speaks.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use steadfast_rdb::StringHead;

/// How long each of a server's addresses may take to accept.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest line of a reply, values aside.
const LINE_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SourceSocketAddress {
    Tcp(String),
    Unix(PathBuf),
}

pub(super) struct SourceSocket(BufReader<File>);

impl SourceSocket {
    pub(super) fn open(address: &SourceSocketAddress) -> io::Result<Self> {
        let timeout = Some(REPLY_TIMEOUT);
        let socket: OwnedFd = match address {
            SourceSocketAddress::Unix(path) => {
                let stream = UnixStream::connect(path)?;
                stream.set_read_timeout(timeout)?;
                stream.set_write_timeout(timeout)?;
                stream.into()
            }
            SourceSocketAddress::Tcp(at) => {
                let mut stream = Err(io::Error::other("its host name does not resolve"));
                for at in at.to_socket_addrs()? {
                    stream = TcpStream::connect_timeout(&at, CONNECT_TIMEOUT);
                    if stream.is_ok() {
                        break;
                    }
                }
                let stream = stream?;
                stream.set_read_timeout(timeout)?;
                stream.set_write_timeout(timeout)?;
                stream.set_nodelay(true)?;
                stream.into()
            }
        };
        Ok(Self::new(socket))
    }

    pub(super) fn new(socket: OwnedFd) -> Self {
        // A file reads and writes either kind of socket.
        Self(BufReader::with_capacity(1 << 16, socket.into()))
    }

    pub(super) fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(commands).map_err(map_timeout_error)
    }

    /// Returns the next line with its line end. A line that is too long comes without a line end.
    pub(super) fn read_line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        self.0.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(map_timeout_error)?;
        if !line.ends_with(b"\n") && (line.len() as u64) < LINE_BYTES_MAX {
            return Err(closed_error());
        }
        Ok(line)
    }

    /// Reads a value of this length and the line end after it, keeping only the first `bytes_max` bytes.
    pub(super) fn read_value(&mut self, len: u64, bytes_max: u64) -> io::Result<StringHead> {
        let mut head = Vec::new();
        self.0.by_ref().take(len.min(bytes_max)).read_to_end(&mut head).map_err(map_timeout_error)?;
        let rest = (len - head.len() as u64).saturating_add(2);
        let passed = io::copy(&mut self.0.by_ref().take(rest), &mut io::sink());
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
        return io::Error::other(format!("it did not respond for {} s", REPLY_TIMEOUT.as_secs()));
    }
    error
}
