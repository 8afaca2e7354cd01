//! The socket of a client port: a TCP port, or a Unix socket in the file system.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, UnixListener};

use crate::tls::MaybeTlsStream;

#[derive(Debug)]
pub(crate) enum ListeningSocket {
    Tcp(TcpListener),
    Unix(UnixSocketFile),
}

/// A Unix socket, whose file is removed with it.
#[derive(Debug)]
pub(crate) struct UnixSocketFile {
    listener: UnixListener,
    path: PathBuf,
    /// The number of the TCP port that this socket is another way to.
    port: u16,
}

#[derive(Debug)]
pub(super) struct NewConnection {
    pub(super) stream: MaybeTlsStream,
    pub(super) remote: SocketAddr,
    pub(super) local: SocketAddr,
}

impl From<TcpListener> for ListeningSocket {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl ListeningSocket {
    /// Listens at `path`, for this user and its group. A socket that a killed process has left there is replaced.
    pub(crate) fn bind_unix(path: &Path, beside: SocketAddr) -> io::Result<Self> {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
        let is_unserved =
            || std::os::unix::net::UnixStream::connect(path).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused);
        if is_socket && is_unserved() {
            fs::remove_file(path)?;
        }
        let socket = UnixSocketFile { listener: UnixListener::bind(path)?, path: path.to_owned(), port: beside.port() };
        fs::set_permissions(path, Permissions::from_mode(0o660))?;
        Ok(Self::Unix(socket))
    }

    pub(super) async fn accept(&self) -> io::Result<NewConnection> {
        match self {
            Self::Tcp(listener) => listener.accept().await.and_then(NewConnection::of_tcp),
            Self::Unix(socket) => {
                let stream = MaybeTlsStream::Unix(socket.listener.accept().await?.0.into());
                let [remote, local] = [0, socket.port].map(|port| (Ipv4Addr::LOCALHOST, port).into());
                Ok(NewConnection { stream, remote, local })
            }
        }
    }

    /// Closes the socket, and returns the backlog of a TCP port, which the kernel would otherwise reset.
    pub(super) fn take_backlog(self) -> Vec<NewConnection> {
        let mut connections = Vec::new();
        let Self::Tcp(socket) = self else { return connections };
        let Ok(socket) = socket.into_std() else { return connections };
        // It does not block: there are none left when it fails.
        while let Ok((stream, remote)) = socket.accept() {
            let stream = stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream));
            connections.extend(stream.and_then(|stream| NewConnection::of_tcp((stream, remote))));
        }
        connections
    }
}

impl Drop for UnixSocketFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::debug!(%error, path = %self.path.display(), "the socket is left behind");
        }
    }
}

impl NewConnection {
    fn of_tcp((stream, remote): (TcpStream, SocketAddr)) -> io::Result<Self> {
        let local = stream.local_addr().map_err(|error| io::Error::new(ErrorKind::ConnectionAborted, error))?;
        Ok(Self { stream: MaybeTlsStream::Plain(stream.into()), remote, local })
    }

    /// Sends a reply without waiting, and closes. It fits in a new socket's buffer, so an error means that the client
    /// is gone.
    pub(super) fn reject(mut self, reply: &[u8]) -> io::Result<usize> {
        match &mut self.stream {
            MaybeTlsStream::Plain(socket) => SockRef::from(&*socket.on_this_thread()?).send(reply),
            MaybeTlsStream::Unix(socket) => SockRef::from(&*socket.on_this_thread()?).send(reply),
            MaybeTlsStream::Encrypted(_) | MaybeTlsStream::Simulated(_) => Ok(0),
        }
    }
}
