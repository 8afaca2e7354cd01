//! What happened in a run, in order: every connection, every segment of bytes that is sent and received, every change
//! to a disk, every request and reply, every fault.
//!
//! Two runs of a seed have the same trace. Its hash is always kept, and its lines if they are
//! asked for.
//!
//! Two runs of a seed have the same trace.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, fs, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use steadfast_raft::sys::disk::{Disk, DiskFile, DiskSpace};
use steadfast_raft::sys::net::{Nonce, PeerAddress, PeerListener, PeerNetwork, PeerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::run_seed;

/// The trace of one run. Clones share it.
#[derive(Clone)]
pub(crate) struct SimTrace(Arc<Mutex<SimTraceInner>>);

struct SimTraceInner {
    origin: Instant,
    hash: Xxh3Default,
    events: u64,
    line: String,
    lines: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FinishedTrace {
    pub(crate) events: u64,
    pub(crate) hash: u64,
    /// The events, if they were to be kept.
    pub(crate) lines: Option<Vec<String>>,
}

impl fmt::Debug for SimTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Trace")
    }
}

impl SimTrace {
    /// Returns an empty trace that begins now, and `keeps` its lines.
    pub(crate) fn new(keeps: bool) -> Self {
        let inner = SimTraceInner {
            origin: Instant::now(),
            hash: Xxh3Default::new(),
            events: 0,
            line: String::new(),
            lines: keeps.then(Vec::new),
        };
        Self(Arc::new(Mutex::new(inner)))
    }

    pub(crate) fn record(&self, event: fmt::Arguments<'_>) {
        let inner = &mut *self.0.lock();
        let elapsed_us = inner.origin.elapsed().as_micros();
        inner.line.clear();
        let written = fmt::write(&mut inner.line, format_args!("{elapsed_us:>10} {event}\n"));
        written.expect("events can be shown");
        inner.events += 1;
        inner.hash.update(inner.line.as_bytes());
        if let Some(lines) = &mut inner.lines {
            lines.push(inner.line.clone());
        }
    }

    pub(crate) fn finish(&self) -> FinishedTrace {
        let mut inner = self.0.lock();
        FinishedTrace { events: inner.events, hash: inner.hash.digest(), lines: inner.lines.take() }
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
    fn simulated_sync_latency(&self) -> Option<Duration> {
        self.inner.simulated_sync_latency()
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
        let bytes = &buffer.filled()[before..];
        let (peer, count, hash) = (&self.inner.peer, bytes.len(), xxh3_64(bytes));
        self.record_result(format_args!("receive from {peer} {count} {hash:016x}"), &done);
        Poll::Ready(done)
    }
}

impl AsyncWrite for TracedIo<TracedStreamHalf<Box<dyn AsyncWrite + Send + Unpin>>> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let done = ready!(Pin::new(&mut self.inner.end).poll_write(cx, bytes));
        let sent = &bytes[..done.as_ref().map_or(0, |&count| count)];
        let (peer, count, hash) = (&self.inner.peer, sent.len(), xxh3_64(sent));
        self.record_result(format_args!("send to {peer} {count} {hash:016x}"), &done);
        Poll::Ready(done)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner.end).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner.end).poll_shutdown(cx)
    }
}

/// The seed that is run again and again.
const SEED: u64 = 7;
/// The faults that it must contain, so that all of them are shown to be deterministic.
const FAULTS: [&str; 5] = ["which leads", "trap: Freeze", " ms more", "an operator asks", "PowerCut"];
/// How many lines are shown before the first that differs.
const SHOWN_BEFORE: usize = 5;

fn trace_path(directory: &Path, seed: u64) -> PathBuf {
    directory.join(format!("seed-{seed}"))
}

pub(crate) fn save_trace(directory: &Path, seed: u64, traced: &FinishedTrace) {
    let text = traced.lines.as_deref().unwrap_or_default().concat();
    fs::write(trace_path(directory, seed), text).expect("SIM_TRACE names a directory");
}

/// Runs the seed in a process of its own: hash maps, addresses and thread numbers differ.
fn trace_in_subprocess(seed: u64) -> Vec<String> {
    let directory = tempfile::tempdir().expect("there is room for a trace");
    let program = std::env::current_exe().expect("this program has a name");
    let ended = Command::new(program)
        .args(["--exact", "no_acknowledged_write_is_lost"])
        .env_remove("RUST_LOG")
        .env("SIM_FIRST", seed.to_string())
        .env("SIM_SEEDS", "1")
        .env("SIM_TRACE", directory.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .expect("this program starts");
    assert!(ended.success(), "seed {seed} fails in another process");
    let text = fs::read_to_string(trace_path(directory.path(), seed)).expect("it left its trace");
    text.split_inclusive('\n').map(str::to_owned).collect()
}

fn first_divergence(one: &[String], other: &[String]) -> Option<String> {
    let at = (0..one.len().max(other.len())).find(|&at| one.get(at) != other.get(at))?;
    let before = one[at.saturating_sub(SHOWN_BEFORE)..at].concat();
    let end = || "(it ends)\n".to_owned();
    let (this, that) = (one.get(at).cloned(), other.get(at).cloned());
    let (this, that) = (this.unwrap_or_else(end), that.unwrap_or_else(end));
    Some(format!("after {at} events\n{before}there came\n{this}or\n{that}"))
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let (here, redirect) = std::thread::scope(|scope| {
        let redirect = scope.spawn(|| trace_in_subprocess(SEED));
        (run_seed(SEED, true), redirect.join().expect("the seed is run in another process"))
    });
    assert!(here.problems.is_empty(), "seed {SEED}: {:?}", here.problems);
    for fault in FAULTS {
        assert!(here.notes.iter().any(|note| note.contains(fault)), "seed {SEED} has no {fault:?}");
    }
    let lines = here.traced.lines.as_deref().expect("they were kept");
    assert_eq!(first_divergence(lines, &redirect), None, "two processes differ");
}

#[test]
fn first_divergence_of_two_simulation_traces_is_located() {
    let lines = |text: &str| text.split_inclusive('\n').map(str::to_owned).collect::<Vec<_>>();
    let (one, other) = (lines("a\nb\nc\n"), lines("a\nb\n"));
    assert_eq!(first_divergence(&one, &one), None);
    let parted = first_divergence(&one, &other).expect("they differ");
    assert!(parted.starts_with("after 2 events\na\nb\nthere came\nc\n"), "{parted}");
    assert_eq!(first_divergence(&other, &one).map(|it| it.contains("(it ends)")), Some(true));
}
