//! A socket whose task may move to another thread.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use crate::runtime::current_thread;

/// A socket that registers with the runtime of the thread that reads it. Otherwise the thread that opened it would still
/// get each event, and have to wake the other.
#[derive(Debug)]
pub struct MovableSocket<S = TcpStream> {
    /// `None`: a move has failed, which closed the socket.
    socket: Option<S>,
    thread: usize,
    /// Who waits for room to write. A move would lose its registration.
    writer: Option<Waker>,
}

/// A socket that is registered with the runtime of one thread.
pub trait RegisteredSocket: AsyncRead + AsyncWrite + Unpin + Sized {
    fn register_here(self) -> io::Result<Self>;
}

impl RegisteredSocket for TcpStream {
    fn register_here(self) -> io::Result<Self> {
        Self::from_std(self.into_std()?)
    }
}

impl RegisteredSocket for UnixStream {
    fn register_here(self) -> io::Result<Self> {
        Self::from_std(self.into_std()?)
    }
}

impl<S> From<S> for MovableSocket<S> {
    /// Wraps a socket that was opened on this thread.
    fn from(socket: S) -> Self {
        Self { socket: Some(socket), thread: current_thread(), writer: None }
    }
}

impl<S: RegisteredSocket> MovableSocket<S> {
    /// Returns the socket, registered with this thread.
    pub fn on_this_thread(&mut self) -> io::Result<&mut S> {
        if self.thread != current_thread() {
            self.thread = current_thread();
            self.writer.take().inspect(|writer| writer.wake_by_ref());
            self.socket = self.socket.take().map(S::register_here).transpose()?;
        }
        self.socket.as_mut().ok_or_else(|| ErrorKind::NotConnected.into())
    }

    fn poll_writer<T>(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let polled = write(Pin::new(self.socket.as_mut().ok_or(ErrorKind::NotConnected)?), context);
        self.writer = polled.is_pending().then(|| context.waker().clone());
        polled
    }
}

impl<S: RegisteredSocket> AsyncRead for MovableSocket<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.get_mut().on_this_thread()?).poll_read(context, buffer)
    }
}

impl<S: RegisteredSocket> AsyncWrite for MovableSocket<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().poll_writer(context, |socket, context| socket.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll_writer(context, |socket, context| socket.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_writer(context, |socket, context| socket.poll_shutdown(context))
    }
}
