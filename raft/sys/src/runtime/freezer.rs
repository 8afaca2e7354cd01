//! Simulates a process pause: SIGSTOP, VM migration or swapping. In a simulation, a process is the
//! tasks of one node.
//!
//! A frozen task is not polled. Time still passes, and connections and the disk are unchanged, so
//! the process resumes late: if it was a leader, it may have been replaced.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinHandle};

tokio::task_local! {
    static FREEZER: SimProcessFreezer;
}

/// Pauses a process: all tasks that were spawned under [`SimProcessFreezer::run`], and those that they spawn.
/// Clones control the same process.
#[derive(Clone, Debug, Default)]
pub struct SimProcessFreezer(Arc<Mutex<SimProcessFreezerState>>);

#[derive(Debug, Default)]
struct SimProcessFreezerState {
    frozen: bool,
    /// The tasks woken while the process was frozen, in order.
    held: Vec<Waker>,
    /// The tasks of the process, some of which may have ended.
    tasks: Vec<AbortHandle>,
}

impl SimProcessFreezer {
    /// Returns the current task's freezer, if it has one.
    pub(super) fn current() -> Option<Self> {
        FREEZER.try_with(Self::clone).ok()
    }

    /// Runs `future` as part of the simulated process that this freezer pauses.
    pub async fn run<F: Future>(self, future: F) -> F::Output {
        let freezer = self.clone();
        let mut future = pin!(future);
        let running =
            std::future::poll_fn(
                move |cx| {
                    if freezer.park_if_frozen(cx) { Poll::Pending } else { future.as_mut().poll(cx) }
                },
            );
        FREEZER.scope(self, running).await
    }

    /// Counts a task as one of the process, which [`SimProcessFreezer::kill`] ends.
    pub(super) fn adopt<T>(&self, task: JoinHandle<T>) -> JoinHandle<T> {
        let tasks = &mut self.0.lock().tasks;
        if tasks.len() == tasks.capacity() {
            tasks.retain(|task| !task.is_finished());
        }
        tasks.push(task.abort_handle());
        task
    }

    /// Ends the tasks that the simulated process has spawned.
    pub fn kill(&self) {
        let tasks = std::mem::take(&mut self.0.lock().tasks);
        tasks.iter().for_each(AbortHandle::abort);
    }

    /// Stops the simulated process, between two polls of its tasks.
    pub fn freeze(&self) {
        self.0.lock().frozen = true;
    }

    pub fn thaw(&self) {
        let held = {
            let mut state = self.0.lock();
            state.frozen = false;
            std::mem::take(&mut state.held)
        };
        held.into_iter().for_each(Waker::wake);
    }

    pub fn is_frozen(&self) -> bool {
        self.0.lock().frozen
    }

    /// Parks the current task if the process is frozen, and returns whether it did. Thawing wakes the task.
    fn park_if_frozen(&self, cx: &Context<'_>) -> bool {
        let mut state = self.0.lock();
        if state.frozen && !state.held.iter().any(|held| held.will_wake(cx.waker())) {
            state.held.push(cx.waker().clone());
        }
        state.frozen
    }
}
