//! Watching tasks whose handles we never see: where they run, whether one has panicked, and how long they run.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::{Lane, Task};

tokio::task_local! {
    static CURRENT: TaskFamily;
}

/// The tasks that this has watched, and all that openraft spawns from them. Cheap to clone; clones share state.
#[derive(Clone, Debug, Default)]
pub struct TaskFamily(Arc<FamilyRecord>);

#[derive(Debug, Default)]
struct FamilyRecord {
    lane: Lane,
    first_panic: OnceLock<String>,
    busy_ns: AtomicU64,
}

impl TaskFamily {
    pub fn new(lane: Lane) -> Self {
        Self(Arc::new(FamilyRecord { lane, ..FamilyRecord::default() }))
    }

    /// Spawns a task that is [watched](Self::watch), in the family's lane.
    pub fn spawn<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> Task<T> {
        self.0.lane.spawn(self.clone().watch(future.boxed()).boxed())
    }

    /// Returns the family of the running task, or else a new one.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs `future`. If it panics, that is recorded before the panic goes on.
    pub fn watch<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        let mut future = Box::pin(CURRENT.scope(self.clone(), AssertUnwindSafe(future).catch_unwind()));
        poll_fn(move |context| {
            let began = Instant::now();
            let polled = future.as_mut().poll(context);
            self.add_busy_time(began.elapsed());
            polled.map(|ended| {
                ended.unwrap_or_else(|panic| {
                    let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
                    self.0.first_panic.get_or_init(|| message.unwrap_or("it says nothing").to_owned());
                    resume_unwind(panic)
                })
            })
        })
    }

    pub fn first_panic(&self) -> Option<&str> {
        self.0.first_panic.get().map(String::as_str)
    }

    /// Counts work for which a task has waited while another thread did it.
    pub fn add_busy_time(&self, time: Duration) {
        self.0.busy_ns.fetch_add(time.as_nanos().try_into().unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns for how long the tasks have kept a thread from other work. In a simulation, they take no time.
    pub fn busy_time(&self) -> Duration {
        Duration::from_nanos(self.0.busy_ns.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime;

    use super::*;
    use crate::runtime::{SeededRuntime, with_seed};

    #[tokio::test(start_paused = true)]
    async fn family_counts_the_time_in_which_its_offspring_runs_and_not_that_in_which_it_waits() {
        let offspring = async {
            // This moves the clock within a poll.
            tokio::time::advance(Duration::from_secs(2)).await;
            tokio::time::sleep(Duration::from_secs(5)).await;
        };
        let family = TaskFamily::default();
        with_seed(1, family.clone().watch(async { SeededRuntime::spawn(offspring).await.unwrap() })).await;
        assert_eq!(family.busy_time(), Duration::from_secs(2));
    }
}
