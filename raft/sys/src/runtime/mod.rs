//! The async runtime: tokio, with seeded randomness.
//!
//! A runtime has three sources of randomness, and a seed controls all of them:
//!
//! 1. *Random numbers.* openraft's election timeouts and all our own come from the task's generator
//!    ([`task_rng`]). Each task that is spawned gets a seed of its own, derived from its parent's, so
//!    whatever spawns tasks must itself run under [`with_seed`] or have been spawned by [`spawn`].
//! 2. *Wake-up order.* tokio's watch channels spread their waiters at random. [`watch`] wakes
//!    them in the order in which they began to wait, for us and for openraft alike.
//! 3. *Polling order.* `select!` starts with a random branch unless it says `biased;`, and in `raft/`
//!    it always does: a test enforces that.
//!
//! So a simulation (one thread, paused time, simulated I/O) is reproducible to the byte, while a server,
//! seeded by the OS, is not.

use std::any::Any;
use std::future::Future;
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use tokio::task::JoinError;

mod background;
mod current;
mod family;
pub mod freezer;
mod mailbox;
mod scaling;
mod threads;
pub mod watch;

pub use self::background::BackgroundPace;
pub use self::current::current_thread;
pub use self::family::TaskFamily;
use self::freezer::SimProcessFreezer;
pub use self::threads::{Lane, RuntimeHandlePool, RuntimeThreadsGuard};

/// tokio, with numbers drawn from the seeds of tasks.
type SeededTokio = DeterministicRng<TokioRuntime>;

/// The runtime that shards run on: tokio's, with seeded randomness.
pub struct SeededRuntime(SeededTokio);

/// A task spawned by [`spawn`]. Dropping it detaches the task; `abort` ends it.
pub type Task<T> = tokio::task::JoinHandle<T>;

/// A task that ends when this handle is dropped.
#[derive(Debug)]
pub struct AbortOnDrop<T>(pub Task<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Boxes a large future. It is built in its box, whereas `Box::pin` builds it on the stack and copies all its bytes.
#[inline]
pub fn box_in_place<'a, F: Future + Send + 'a>(build: impl FnOnce() -> F) -> BoxFuture<'a, F::Output> {
    Box::<F>::into_pin(Box::write(Box::new_uninit(), build()))
}

/// Runs `future` with the randomness of `seed`.
pub fn with_seed<F: Future>(seed: u64, future: F) -> impl Future<Output = F::Output> {
    SeededTokio::scope(seed, future)
}

/// Spawns a task that has a seed of its own, derived from its parent's.
///
/// # Panics
///
/// Outside of a task that has a seed.
pub fn spawn<F>(future: F) -> Task<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_boxed(future.boxed())
}

/// tokio compiles its tasks anew for each type of future, so it gets to see only one for each type of output.
fn spawn_boxed<T: Send + 'static>(future: BoxFuture<'static, T>) -> Task<T> {
    match SimProcessFreezer::current() {
        Some(freezer) => freezer.adopt(SeededTokio::spawn(freezer.clone().run(future))),
        None => SeededTokio::spawn(future),
    }
}

/// Starts `work` on a thread that may block. The result is an error if it has panicked, or if the runtime has stopped.
pub fn spawn_blocking<T, F>(work: F) -> impl Future<Output = Result<T, JoinError>>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    let task = spawn_blocking_boxed(Box::new(|| Box::new(work())));
    async { Ok(*task.await?.downcast().expect("it is what the work has returned")) }
}

/// All blocking work is one type of task, which tokio compiles once.
fn spawn_blocking_boxed(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> Task<Box<dyn Any + Send>> {
    tokio::task::spawn_blocking(work)
}

/// Removes finished tasks from the list. Returns the message if one panicked, since its work is no longer
/// being done.
pub fn reap_tasks_returning_panic(tasks: &mut Vec<Task<()>>) -> Option<String> {
    let mut panicked = None;
    tasks.retain_mut(|task| match task.now_or_never() {
        None => true,
        Some(ended) => {
            let panic = ended.err().filter(JoinError::is_panic);
            panicked = panicked.take().or(panic.map(|panic| panic.to_string()));
            false
        }
    });
    panicked
}

/// Returns the current task's random number generator.  # Panics  Outside of a task that has a seed.
pub fn task_rng() -> impl rand::Rng {
    SeededTokio::thread_rng()
}

impl fmt::Debug for SeededRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Runtime").field(&self.0).finish()
    }
}

/// Like [`SeededTokio`], except for the watch channels, [`TaskFamily`] and [`SimProcessFreezer`] support.
impl AsyncRuntime for SeededRuntime {
    type JoinError = <SeededTokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = Task<T>;
    type Sleep = <SeededTokio as AsyncRuntime>::Sleep;
    type Instant = <SeededTokio as AsyncRuntime>::Instant;
    type TimeoutError = <SeededTokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, F: Future<Output = R> + OptionalSend> = <SeededTokio as AsyncRuntime>::Timeout<R, F>;
    type ThreadLocalRng = <SeededTokio as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <SeededTokio as AsyncRuntime>::Mpsc;
    type Watch = watch::LatestValueChannel;
    type Oneshot = <SeededTokio as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <SeededTokio as AsyncRuntime>::Mutex<T>;

    fn spawn<F>(future: F) -> Task<F::Output>
    where
        F: Future + OptionalSend + 'static,
        F::Output: OptionalSend + 'static,
    {
        TaskFamily::current().spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        SeededTokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        SeededTokio::sleep_until(deadline)
    }

    fn timeout<R, F>(duration: Duration, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        SeededTokio::timeout(duration, future)
    }

    fn timeout_at<R, F>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        SeededTokio::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        SeededTokio::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SeededTokio::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(SeededTokio::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        SeededTokio::spawn_blocking(work)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use futures_util::FutureExt;
    use openraft_rt::testing::Suite;
    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn runtime_passes_the_openraft_runtime_suite() {
        Suite::test_all_on(&mut SeededRuntime::new(1));
    }

    /// Has eight receivers wait, does something to their channel, and returns who woke, in order.
    async fn wake_order_after(act: impl FnOnce(watch::LatestValueSender<u32>)) -> Vec<u64> {
        let (sender, receiver) = watch::channel(0);
        let order = Arc::new(Mutex::new(Vec::new()));
        let waiting: Vec<_> = (0..8)
            .map(|number| {
                let (mut receiver, order) = (receiver.clone(), Arc::clone(&order));
                spawn(async move {
                    receiver.changed().await.unwrap_or_default();
                    order.lock().push(number);
                })
            })
            .collect();
        tokio::task::yield_now().await;
        act(sender);
        for task in waiting {
            task.await.unwrap();
        }
        Arc::into_inner(order).unwrap().into_inner()
    }

    /// tokio's own channel passes about once in thousands.
    #[tokio::test(start_paused = true)]
    async fn watch_channel_waiters_wake_in_fifo_order() {
        let in_order: Vec<u64> = (0..8).collect();
        let changed = with_seed(1, wake_order_after(|sender| sender.send_modify(|value| *value = 1))).await;
        assert_eq!(changed, in_order);
        let closed = with_seed(1, wake_order_after(drop)).await;
        assert_eq!(closed, in_order);
    }

    #[tokio::test(start_paused = true)]
    async fn watch_channel_closes_after_its_last_value_is_seen() {
        let (sender, mut receiver) = watch::channel(0);
        sender.send_modify(|value| *value = 1);
        drop(sender);
        assert!(receiver.changed().await.is_ok());
        assert_eq!(*receiver.borrow(), 1);
        assert!(receiver.changed().await.is_err());
        assert_eq!(receiver.wait_for(|&value| value == 1).await.ok(), Some(1));
        assert!(receiver.wait_for(|&value| value == 2).await.is_err());
    }

    #[test]
    fn each_watch_receiver_tracks_its_own_seen_version() {
        let (sender, mut early) = watch::channel(0);
        let changed = |receiver: &mut watch::LatestValueReceiver<u32>| receiver.changed().now_or_never().is_some();
        sender.send_modify(|value| *value = 1);
        let (mut clone, mut late) = (early.clone(), sender.subscribe());
        assert!(changed(&mut early) && !changed(&mut early), "a change is told once");
        assert!(changed(&mut clone), "a clone has seen no more than its origin had");
        assert!(!changed(&mut late), "who subscribes has seen the present value");
        assert!(!sender.send_if_modified(|_| false) && !changed(&mut early), "nothing has changed");
        assert_eq!(sender.send_replace(2), 1);
        assert_eq!(*early.borrow_and_update(), 2);
        assert!(!changed(&mut early), "it was seen");
        assert!(changed(&mut late));
    }

    #[tokio::test(start_paused = true)]
    async fn cloned_sender_keeps_a_watch_channel_open() {
        let (sender, mut receiver) = watch::channel(0);
        let clone = sender.clone();
        drop(sender);
        clone.send_modify(|value| *value += 1);
        assert!(receiver.changed().await.is_ok());
        assert!(!clone.send_if_modified(|_| false));
        assert!(receiver.changed().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn frozen_sim_process_makes_no_progress_until_thawed() {
        with_seed(1, run_frozen_counter()).await;
    }

    async fn run_frozen_counter() {
        let freezer = SimProcessFreezer::default();
        let count = Arc::new(Mutex::new(0));
        let counting = Arc::clone(&count);
        let process = async move {
            // What it spawns is part of it, and what openraft spawns too.
            let counter = <SeededRuntime as AsyncRuntime>::spawn(async move {
                loop {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    *counting.lock() += 1;
                }
            });
            drop(counter.await);
        };
        let task = spawn(freezer.clone().run(process));
        let counted_after = async |ms| {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            *count.lock()
        };
        assert_eq!(counted_after(2_500).await, 2);
        freezer.freeze();
        assert_eq!(counted_after(10_000).await, 2);
        freezer.thaw();
        assert_eq!(counted_after(1_500).await, 4, "the second that had begun is over at once");
        task.abort();
    }
}
