//! The threads of a node: each has a single-threaded runtime, and a task stays where it was spawned (decision 8).
//!
//! ```text
//!   main      listeners, peers, rounds of reads, shard 0, some shards     connections 0, 2, 4, ...
//!   node-1    the other shards                                            connections 1, 3, 5, ...
//! ```
//!
//! A write reaches its shard through a queue. A read is looked up on the thread of its connection, so one hot key can
//! be read by all cores. Reads that peers forward have connections of their own, which are spread likewise; forwarded
//! writes go to the thread of their shard.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::{AbortOnDrop, Task, spawn};

/// A thread's stack is as large as the one that Linux gives the main thread: a request must not depend on which thread
/// serves it.
const STACK_BYTES: usize = 8 << 20;

thread_local!(static THREAD_NUMBER: Cell<usize> = const { Cell::new(0) });

/// Returns the number of the caller's thread. The main thread is 0, and so is any that is not a pool's.
pub(crate) fn current_thread() -> usize {
    THREAD_NUMBER.get()
}

/// Where tasks run. Cheap to clone. The default is the caller's runtime alone, as simulations need.
#[derive(Clone, Debug, Default)]
pub struct RuntimeHandlePool {
    /// The runtime of each thread. Empty if the pool is single-threaded.
    runtimes: Arc<[Handle]>,
    connections: Arc<AtomicUsize>,
}

/// On drop, stops all of a pool's threads but the main one, and their tasks with them.
#[derive(Debug, Default)]
pub struct RuntimeThreadsGuard {
    stops: Vec<oneshot::Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl Drop for RuntimeThreadsGuard {
    fn drop(&mut self) {
        self.stops.clear();
        // A panic was printed where it happened.
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl RuntimeHandlePool {
    /// Starts threads until there are `count`, including `main`. At shutdown, blocking work gets `grace` to finish.
    pub fn start(main: &Handle, count: NonZeroUsize, grace: Duration) -> io::Result<(Self, RuntimeThreadsGuard)> {
        let (mut runtimes, mut others) = (vec![main.clone()], RuntimeThreadsGuard::default());
        if count == NonZeroUsize::MIN {
            return Ok((Self::default(), others));
        }
        for number in 1..count.get() {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            runtimes.push(runtime.handle().clone());
            let (stop, stopped) = oneshot::channel();
            others.stops.push(stop);
            let thread = std::thread::Builder::new().name(format!("node-{number}"));
            others.threads.push(thread.stack_size(STACK_BYTES).spawn(move || {
                THREAD_NUMBER.set(number);
                // Closed, never sent.
                drop(runtime.block_on(stopped));
                runtime.shutdown_timeout(grace);
            })?);
        }
        Ok((Self { runtimes: runtimes.into(), ..Self::default() }, others))
    }

    /// Returns a pool of `count` simulated threads, which all use the caller's runtime.
    #[cfg(test)]
    pub(crate) fn simulated(count: usize) -> Self {
        Self { runtimes: vec![Handle::current(); count].into(), ..Self::default() }
    }

    /// Spawns a task on thread `number`, modulo the thread count; the main thread is 0.
    pub(crate) fn spawn_on<T: Send + 'static>(
        &self,
        number: usize,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let _entered = self.runtime_handle(number).map(Handle::enter);
        spawn(future)
    }

    pub fn count(&self) -> usize {
        self.runtimes.len().max(1)
    }

    pub(crate) fn is_current(&self, number: usize) -> bool {
        number % self.count() == current_thread()
    }

    /// Runs `future` on the thread of this `number`, for as long as it is awaited.
    pub(crate) async fn run_on<T: Send + 'static>(
        &self,
        number: usize,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let mut task = AbortOnDrop(self.spawn_on(number, future));
        match (&mut task.0).await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(output) => output,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // Its thread has stopped with the node.
            Err(Err(_cancelled)) => std::future::pending().await,
        }
    }

    /// Awaits `future` on the caller's thread, while the tasks that it spawns go to the thread of this `number`.
    pub(crate) async fn poll_in_runtime_context<F: Future>(&self, number: usize, future: F) -> F::Output {
        let (runtime, mut future) = (self.runtime_handle(number), pin!(future));
        poll_fn(|context| {
            let _entered = runtime.map(Handle::enter);
            future.as_mut().poll(context)
        })
        .await
    }

    /// Serves a connection on the next thread, round-robin. If it cannot be moved there, it is closed.
    pub fn spawn_connection<F>(&self, stream: TcpStream, serve: impl FnOnce(TcpStream) -> F) -> io::Result<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let runtime = self.runtime_handle(self.connections.fetch_add(1, Ordering::Relaxed));
        let _entered = runtime.map(Handle::enter);
        // Otherwise the accepting thread would get each request's event and have to wake the other.
        let stream = match runtime {
            Some(_) => TcpStream::from_std(stream.into_std()?)?,
            None => stream,
        };
        drop(spawn(serve(stream)));
        Ok(())
    }

    fn runtime_handle(&self, number: usize) -> Option<&Handle> {
        self.runtimes.get(number.checked_rem(self.runtimes.len())?)
    }
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::sys::runtime::with_seed;

    fn start_threads(count: usize) -> (RuntimeHandlePool, RuntimeThreadsGuard) {
        RuntimeHandlePool::start(&Handle::current(), NonZeroUsize::new(count).unwrap(), Duration::ZERO).unwrap()
    }

    async fn thread_id_of(threads: &RuntimeHandlePool, number: usize) -> ThreadId {
        let spawning = async { spawn(async { thread::current().id() }).await.unwrap() };
        with_seed(1, threads.poll_in_runtime_context(number, spawning)).await
    }

    #[tokio::test]
    async fn spawn_on_runs_tasks_on_the_numbered_thread() {
        let ((one, _), (two, _stop), main) = (start_threads(1), start_threads(2), thread::current().id());
        assert_eq!([thread_id_of(&one, 0).await, thread_id_of(&one, 1).await], [main; 2]);
        assert_eq!([thread_id_of(&two, 0).await, thread_id_of(&two, 2).await], [main; 2]);
        assert_ne!(thread_id_of(&two, 1).await, main);
        assert_eq!(thread_id_of(&two, 1).await, thread_id_of(&two, 3).await);
    }

    #[tokio::test]
    async fn connections_are_spread_over_threads_round_robin() {
        let ((threads, _stop), listener) = (start_threads(3), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let mut names = Vec::new();
        for _ in 0..4 {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (stream, _) = listener.accept().await.unwrap();
            let tell_name = async |mut stream: TcpStream| {
                let name = thread::current().name().unwrap().to_owned();
                stream.write_all(name.as_bytes()).await.unwrap();
            };
            with_seed(1, async { threads.spawn_connection(stream, tell_name).unwrap() }).await;
            let mut name = String::new();
            client.read_to_string(&mut name).await.unwrap();
            names.push(name);
        }
        let main = thread::current().name().unwrap().to_owned();
        assert_eq!(names, [&main, "node-1", "node-2", &main]);
    }
}
