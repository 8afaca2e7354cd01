//! An accepted connection that may be handed to another thread after its handshake.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::sys::runtime::current_thread;

/// A stream that registers its socket with the runtime of the thread that polls it. Otherwise the accepting thread
/// would still get each event, and have to wake the other.
#[derive(Debug)]
pub struct MovableStream<S> {
    stream: S,
    socket_of: fn(&mut S) -> Option<&mut TcpStream>,
    thread: usize,
}

impl<S: Unpin> MovableStream<S> {
    /// Wraps `stream`, whose socket `socket_of` finds. `socket_of` may return `None` until the handshake has ended.
    pub fn new(stream: S, socket_of: fn(&mut S) -> Option<&mut TcpStream>) -> Self {
        Self { stream, socket_of, thread: current_thread() }
    }

    fn on_this_thread(&mut self) -> io::Result<Pin<&mut S>> {
        if self.thread != current_thread()
            && let Some(socket) = (self.socket_of)(&mut self.stream)
        {
            *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
            self.thread = current_thread();
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MovableStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().on_this_thread()?.poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MovableStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().on_this_thread()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().on_this_thread()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().on_this_thread()?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().on_this_thread()?.poll_shutdown(context)
    }
}
