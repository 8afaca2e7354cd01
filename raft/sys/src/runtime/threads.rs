//! The threads of a node, each with a single-threaded runtime (decision 8).
//!
//! ```text
//!   main      listeners, peers, quorum checks, shard 0, some shards       connections 0, 2, 4, ...
//!   node-1    the other shards                                            connections 1, 3, 5, ...
//! ```
//!
//! A write reaches its shard through a queue. A read is looked up on the thread of its connection, so one hot key can
//! be read by all cores. Forwarded writes go to the thread of their shard.
//!
//! Each client connection and each replica has a [`Lane`], and the lanes are dealt out to the *active* threads. When
//! their number [changes](super::scaling), a lane's tasks move at their next wake-up. Any other task stays where it was
//! spawned.

use std::future::poll_fn;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::current::{current_thread, is_pool_thread, set_current_thread};
use super::mailbox::Mailbox;
use super::scaling::{SAMPLE_INTERVAL, ScalingPolicy, ThreadStatistics, ThreadTimes};
use super::{AbortOnDrop, Task, spawn};

/// A thread's stack is as large as the one that Linux gives the main thread: a request must not depend on which thread
/// serves it.
const STACK_BYTES: usize = 8 << 20;

/// Where tasks run. Cheap to clone. The default is the caller's runtime alone, as simulations need.
#[derive(Clone, Debug, Default)]
pub struct RuntimeHandlePool(Arc<PoolState>);

#[derive(Debug, Default)]
struct PoolState {
    /// The runtime of each thread. Empty in the default pool.
    runtimes: Vec<Handle>,
    /// The mailbox of each thread. Empty unless the threads are real.
    mailboxes: Vec<Arc<Mailbox>>,
    /// How many of the last threads have no lanes.
    inactive: AtomicUsize,
    connections: AtomicUsize,
}

/// Tasks that share a thread, and move together. No two of them ever run at once. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Lane {
    pool: RuntimeHandlePool,
    number: usize,
    /// Held while one of the tasks runs. It is contended only while they move.
    turn: Arc<Mutex<()>>,
}

/// A lane's task, which one thread after another polls. `None` once it is cancelled.
type SharedFuture<T> = Arc<Mutex<Option<BoxFuture<'static, T>>>>;

/// Ends a lane's task at once when it is dropped, on whichever thread that task is.
struct CancelOnDrop<T>(SharedFuture<T>);

impl<T> Drop for CancelOnDrop<T> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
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
    pub fn build_runtime() -> io::Result<tokio::runtime::Runtime> {
        /// Blocking threads take jobs in turn, so with a longer time a few jobs a second keep all that a burst has started.
        const IDLE_TIME_MAX: Duration = Duration::from_millis(500);
        Builder::new_current_thread()
            .enable_all()
            .thread_keep_alive(IDLE_TIME_MAX)
            .thread_stack_size(STACK_BYTES)
            .build()
    }

    /// Starts threads until there are `count`, including the caller's, which runs `main`. All are active. At shutdown,
    /// blocking work gets `grace` to finish.
    pub fn start(main: &Handle, count: NonZeroUsize, grace: Duration) -> io::Result<(Self, RuntimeThreadsGuard)> {
        set_current_thread(0);
        let (mut runtimes, mut others) = (vec![main.clone()], RuntimeThreadsGuard::default());
        for number in 1..count.get() {
            let runtime = Self::build_runtime()?;
            runtimes.push(runtime.handle().clone());
            let (stop, stopped) = oneshot::channel();
            others.stops.push(stop);
            let thread = std::thread::Builder::new().name(format!("node-{number}"));
            others.threads.push(thread.stack_size(STACK_BYTES).spawn(move || {
                set_current_thread(number);
                // Closed, never sent.
                drop(runtime.block_on(stopped));
                runtime.shutdown_timeout(grace);
            })?);
        }
        let mailboxes: Vec<_> = (0..count.get()).map(Mailbox::new).collect();
        for (runtime, mailbox) in runtimes.iter().zip(&mailboxes) {
            runtime.spawn(Arc::clone(mailbox).deliver());
        }
        Ok((Self(Arc::new(PoolState { runtimes, mailboxes, ..PoolState::default() })), others))
    }

    /// Returns a pool of `count` simulated threads, which all use the caller's runtime.
    pub fn simulated(count: usize) -> Self {
        Self(Arc::new(PoolState { runtimes: vec![Handle::current(); count], ..PoolState::default() }))
    }

    /// Keeps as many threads active as the load needs. If the system does not tell how busy they are, all stay active.
    pub fn scale_with_load(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if 1 < self.count()
                && let Err(error) = self.follow_load().await
            {
                tracing::info!(%error, "the threads' load is unknown, so all are used");
                self.activate(self.count());
            }
        })
    }

    async fn follow_load(&self) -> io::Result<()> {
        let opening = self.0.runtimes.iter().map(|it| it.spawn(async { ThreadStatistics::of_this_thread() }));
        let threads = try_join_all(opening).await?.into_iter().collect::<io::Result<Vec<_>>>()?;
        let read = |active: usize| -> io::Result<Vec<ThreadTimes>> {
            threads[..active].iter().map(ThreadStatistics::read).collect()
        };
        let (mut policy, mut active) = (ScalingPolicy::default(), 1);
        loop {
            self.activate(active);
            let (began, before) = (Instant::now(), read(active)?);
            sleep(SAMPLE_INTERVAL).await;
            let times = read(active)?.into_iter().zip(before);
            let shares: Vec<_> = times.map(|(now, before)| now.shares_since(before, began.elapsed())).collect();
            active = policy.next_count(&shares, threads.len());
        }
    }

    fn activate(&self, count: usize) {
        self.0.inactive.store(self.count() - count, Ordering::Relaxed);
    }

    /// Returns how many threads have connections and replicas.
    pub fn active_count(&self) -> usize {
        self.count() - self.0.inactive.load(Ordering::Relaxed)
    }

    /// Returns a lane that is on thread `number`, modulo the count of active threads.
    pub fn lane(&self, number: usize) -> Lane {
        Lane { pool: self.clone(), number, turn: Arc::default() }
    }

    /// Spawns a task on thread `number`, modulo the thread count; the main thread is 0.
    pub fn spawn_on<T: Send + 'static>(
        &self,
        number: usize,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let _entered = self.runtime_handle(number).map(Handle::enter);
        spawn(future)
    }

    pub fn count(&self) -> usize {
        self.0.runtimes.len().max(1)
    }

    pub fn is_current(&self, number: usize) -> bool {
        number % self.count() == current_thread()
    }

    /// Runs `future` on the thread of this `number`, for as long as it is awaited.
    pub async fn run_on<T: Send + 'static>(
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

    /// Serves a connection in a lane of its own. Its socket should be a [`MovableSocket`](crate::net::MovableSocket).
    pub fn spawn_connection(&self, serve: impl Future<Output = ()> + Send + 'static) {
        self.clone().spawn_sole_task(self.0.connections.fetch_add(1, Ordering::Relaxed), serve.boxed());
    }

    /// Spawns the only task of a lane. Nobody cancels it or runs beside it, so it moves without a lock.
    fn spawn_sole_task(self, lane: usize, mut task: BoxFuture<'static, ()>) {
        let active = self.active_count();
        let Some(mailbox) = self.0.mailboxes.get(lane % active).cloned() else { return drop(super::spawn_boxed(task)) };
        drop(self.clone().spawn_on(lane % active, async move {
            let waker = poll_fn(|context| Poll::Ready(mailbox.wrap(context.waker()))).await;
            let must_move = poll_fn(|_| {
                if self.active_count() != active {
                    return Poll::Ready(true);
                }
                task.poll_unpin(&mut Context::from_waker(&waker)).map(|()| false)
            });
            if must_move.await {
                self.spawn_sole_task(lane, task);
            }
        }));
    }

    fn runtime_handle(&self, number: usize) -> Option<&Handle> {
        self.0.runtimes.get(number.checked_rem(self.0.runtimes.len())?)
    }
}

impl Lane {
    /// Returns the thread on which the lane's tasks run next.
    pub(crate) fn thread(&self) -> usize {
        self.number % self.pool.active_count()
    }

    pub(crate) fn spawn<T: Send + 'static>(&self, future: BoxFuture<'static, T>) -> Task<T> {
        if self.pool.0.mailboxes.is_empty() {
            return super::spawn_boxed(future);
        }
        let (lane, task) = (self.clone(), CancelOnDrop(Arc::new(Mutex::new(Some(future)))));
        // A task of tokio's cannot move, so this one lends its future to others.
        self.pool.spawn_on(self.thread(), async move {
            loop {
                let (thread, stay) = (lane.thread(), lane.clone().poll_until_moved(Arc::clone(&task.0)));
                let output = if is_pool_thread(thread) { stay.await } else { lane.pool.run_on(thread, stay).await };
                if let Some(output) = output {
                    return output;
                }
            }
        })
    }

    /// Polls `task` on the caller's thread. Returns `None` once the lane is on another, or the task is cancelled.
    async fn poll_until_moved<T>(self, task: SharedFuture<T>) -> Option<T> {
        let thread = current_thread();
        let waker = poll_fn(|context| Poll::Ready(self.pool.0.mailboxes[thread].wrap(context.waker()))).await;
        poll_fn(|_| {
            let (_turn, mut task) = (self.turn.lock(), task.lock());
            match task.as_mut().filter(|_| self.thread() == thread) {
                Some(task) => task.poll_unpin(&mut Context::from_waker(&waker)).map(Some),
                None => Poll::Ready(None),
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::yield_now;

    use super::*;
    use crate::net::MovableSocket;
    use crate::runtime::with_seed;

    fn start_threads(count: usize) -> (RuntimeHandlePool, RuntimeThreadsGuard) {
        RuntimeHandlePool::start(&Handle::current(), NonZeroUsize::new(count).unwrap(), Duration::ZERO).unwrap()
    }

    /// Opens a connection whose server answers each byte with the number of its thread.
    async fn connect(threads: &RuntimeHandlePool) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut socket = MovableSocket::from(listener.accept().await.unwrap().0);
        threads.spawn_connection(async move {
            while socket.read_u8().await.is_ok() {
                // A task moves between two polls, and the byte may have arrived during one.
                yield_now().await;
                socket.write_u8(current_thread().try_into().unwrap()).await.unwrap();
            }
        });
        client
    }

    #[tokio::test]
    async fn connections_are_spread_over_the_active_threads() {
        with_seed(1, async {
            let ((threads, _stop), mut clients) = (start_threads(3), Vec::new());
            for _ in 0..4 {
                clients.push(connect(&threads).await);
            }
            for (active, expected) in [(3, [0, 1, 2, 0]), (1, [0; 4]), (2, [0, 1, 0, 1]), (3, [0, 1, 2, 0])] {
                threads.activate(active);
                for (client, thread) in clients.iter_mut().zip(expected) {
                    client.write_u8(0).await.unwrap();
                    assert_eq!(client.read_u8().await.unwrap(), thread);
                }
            }
        })
        .await;
    }

    #[tokio::test]
    async fn tasks_of_a_lane_never_run_at_once_while_they_move() {
        with_seed(1, async {
            let ((threads, _stop), is_running) = (start_threads(4), Arc::new(AtomicBool::new(false)));
            let step = |_| {
                let (threads, is_running) = (threads.clone(), Arc::clone(&is_running));
                async move {
                    for step in 0..500 {
                        assert!(!is_running.swap(true, Ordering::SeqCst));
                        threads.activate(1 + step % 4);
                        std::thread::yield_now();
                        is_running.store(false, Ordering::SeqCst);
                        yield_now().await;
                    }
                }
            };
            let lane = threads.lane(3);
            try_join_all((0..4).map(step).map(|task| lane.spawn(task.boxed()))).await.unwrap();
        })
        .await;
    }

    #[tokio::test]
    async fn a_task_that_has_moved_is_gone_once_its_abort_is_awaited() {
        with_seed(1, async {
            let ((threads, _stop), held) = (start_threads(2), Arc::new(()));
            let (moved, has_moved) = oneshot::channel();
            threads.activate(1);
            let (pool, kept) = (threads.clone(), Arc::clone(&held));
            let task = threads.lane(1).spawn(Box::pin(async move {
                pool.activate(2);
                yield_now().await;
                moved.send(current_thread()).unwrap();
                std::future::pending::<()>().await;
                drop(kept);
            }));
            assert_eq!(has_moved.await, Ok(1));
            task.abort();
            assert!(task.await.unwrap_err().is_cancelled());
            assert_eq!(Arc::strong_count(&held), 1);
        })
        .await;
    }
}
