//! What happened in a run, in order: every connection, every segment of bytes that is sent and received, every change
//! to a disk, every request and reply, every fault.
//!
//! Two runs of a script have the same trace. It has the lengths of what nodes send, since users' secrets are not seeded.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use steadfast_sys::disk::{Disk, DiskFile, DiskLatencies, DiskSpace};
use steadfast_sys::net::{Nonce, PeerAddress, PeerListener, PeerNetwork, PeerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// The trace of one run, if it is kept. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct SimTrace(Option<Arc<(Instant, Mutex<Vec<String>>)>>);

impl SimTrace {
    /// Returns an empty trace that begins now.
    pub(crate) fn new(is_kept: bool) -> Self {
        Self(is_kept.then(|| Arc::new((Instant::now(), Mutex::default()))))
    }

    pub(crate) fn record(&self, event: fmt::Arguments<'_>) {
        if let Some((origin, lines)) = self.0.as_deref() {
            lines.lock().push(format!("{:>10} {event}", origin.elapsed().as_micros()));
        }
    }

    pub(crate) fn take_lines(&self) -> Vec<String> {
        self.0.iter().flat_map(|trace| std::mem::take(&mut *trace.1.lock())).collect()
    }
}

/// A seam of one machine that is traced.
#[derive(Clone, Debug)]
pub(crate) struct TracedIo<T> {
    pub(crate) inner: T,
    pub(crate) machine: usize,
    pub(crate) trace: SimTrace,
}

impl<T> TracedIo<T> {
    fn wrap<U>(&self, inner: U) -> TracedIo<U> {
        TracedIo { inner, machine: self.machine, trace: self.trace.clone() }
    }

    /// Adds what happened to the seam, and whether it succeeded.
    fn record_result<R>(&self, event: fmt::Arguments<'_>, result: &io::Result<R>) {
        let failure = result.as_ref().err().map(io::Error::kind);
        match failure {
            None => self.trace.record(format_args!("m{} {event}", self.machine + 1)),
            Some(why) => self.trace.record(format_args!("m{} {event}: {why:?}", self.machine + 1)),
        }
    }
}

/// A traced open file. Only the lengths of writes are traced: the log's secrets deliberately come from the system, and
/// its checksums depend on them.
#[derive(Debug)]
struct TracedFile {
    path: PathBuf,
    file: Box<dyn DiskFile>,
}

impl<D: Disk> TracedIo<D> {
    fn trace_open(
        &self,
        what: &str,
        path: &Path,
        file: io::Result<Box<dyn DiskFile>>,
    ) -> io::Result<Box<dyn DiskFile>> {
        self.record_result(format_args!("{what} {}", path.display()), &file);
        let path = path.to_owned();
        Ok(Box::new(self.wrap(TracedFile { path, file: file? })))
    }

    fn trace_path_op(&self, what: &str, path: &Path, done: io::Result<()>) -> io::Result<()> {
        self.record_result(format_args!("{what} {}", path.display()), &done);
        done
    }
}

impl<D: Disk> Disk for TracedIo<D> {
    fn simulated_latencies(&self) -> Option<DiskLatencies> {
        self.inner.simulated_latencies()
    }

    fn simulated_snapshot_time(&self) -> std::time::Duration {
        self.inner.simulated_snapshot_time()
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.trace_open("create", path, self.inner.create(path))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.trace_open("open", path, self.inner.open(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.trace_open("lock", path, self.inner.lock(path))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(directory)
    }

    fn create_dir_all(&self, directory: &Path) -> io::Result<()> {
        self.trace_path_op("create", directory, self.inner.create_dir_all(directory))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let done = self.inner.rename(from, to);
        self.record_result(format_args!("rename {} to {}", from.display(), to.display()), &done);
        done
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.trace_path_op("remove", path, self.inner.remove_file(path))
    }

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()> {
        self.trace_path_op("remove", directory, self.inner.remove_dir_all(directory))
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.trace_path_op("sync", directory, self.inner.sync_dir(directory))
    }

    fn disk_space(&self, directory: &Path) -> io::Result<DiskSpace> {
        self.inner.disk_space(directory)
    }

    fn sector_bytes(&self, directory: &Path) -> io::Result<usize> {
        self.inner.sector_bytes(directory)
    }
}

impl DiskFile for TracedIo<TracedFile> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let done = self.inner.file.write_at(bytes, offset);
        let (path, count) = (self.inner.path.display(), bytes.len());
        self.record_result(format_args!("write {path} {count} at {offset}"), &done);
        done
    }

    fn sync_data(&self) -> io::Result<()> {
        let done = self.inner.file.sync_data();
        self.record_result(format_args!("sync {}", self.inner.path.display()), &done);
        done
    }

    fn sync_all(&self) -> io::Result<()> {
        let done = self.inner.file.sync_all();
        self.record_result(format_args!("sync all {}", self.inner.path.display()), &done);
        done
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.inner.file.len_bytes()
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let done = self.inner.file.allocate(bytes);
        self.record_result(format_args!("allocate {} {bytes}", self.inner.path.display()), &done);
        done
    }
}

struct TracedStreamHalf<T> {
    end: T,
    peer: String,
}

impl<N: PeerNetwork> TracedIo<N> {
    fn trace_stream(&self, stream: PeerStream, peer: &str) -> PeerStream {
        wrap_stream(&self.wrap(()), stream, peer)
    }
}

fn wrap_stream(seen: &TracedIo<()>, stream: PeerStream, peer: &str) -> PeerStream {
    let peer = || peer.to_owned();
    PeerStream {
        reader: Box::new(seen.wrap(TracedStreamHalf { end: stream.reader, peer: peer() })),
        writer: Box::new(seen.wrap(TracedStreamHalf { end: stream.writer, peer: peer() })),
    }
}

impl<N: PeerNetwork> PeerNetwork for TracedIo<N> {
    fn nonce(&self) -> io::Result<Nonce> {
        self.inner.nonce()
    }

    fn resolve<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Vec<PeerAddress>>> {
        self.inner.resolve(address)
    }

    fn connect<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<PeerStream>> {
        async move {
            let stream = self.inner.connect(address).await;
            self.record_result(format_args!("connect to {address}"), &stream);
            Ok(self.trace_stream(stream?, &address.0))
        }
        .boxed()
    }

    fn listen<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        async move {
            let listener = self.inner.listen(address).await;
            self.record_result(format_args!("listen at {address}"), &listener);
            let listener: Box<dyn PeerListener> = Box::new(self.wrap(listener?));
            Ok(listener)
        }
        .boxed()
    }
}

impl PeerListener for TracedIo<Box<dyn PeerListener>> {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(PeerStream, String)>> {
        async {
            let (stream, peer) = self.inner.accept().await?;
            self.record_result(format_args!("accept {peer}"), &Ok(()));
            Ok((wrap_stream(&self.wrap(()), stream, &peer), peer))
        }
        .boxed()
    }

    fn address(&self) -> PeerAddress {
        self.inner.address()
    }
}

impl AsyncRead for TracedIo<TracedStreamHalf<Box<dyn AsyncRead + Send + Unpin>>> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let done = ready!(Pin::new(&mut self.inner.end).poll_read(cx, buffer));
        let (peer, count) = (&self.inner.peer, buffer.filled().len() - before);
        self.record_result(format_args!("receive from {peer} {count}"), &done);
        Poll::Ready(done)
    }
}

impl AsyncWrite for TracedIo<TracedStreamHalf<Box<dyn AsyncWrite + Send + Unpin>>> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let done = ready!(Pin::new(&mut self.inner.end).poll_write(cx, bytes));
        let (peer, count) = (&self.inner.peer, done.as_ref().map_or(0, |&count| count));
        self.record_result(format_args!("send to {peer} {count}"), &done);
        Poll::Ready(done)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner.end).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner.end).poll_shutdown(cx)
    }
}
