//! The progress of work that grows with the data, such as the load of a snapshot (decision 55).
//!
//! Blocking code reports to the work that its thread [runs](Work::run), so the layers between them need not pass it on.
//! Outside such work, [`begin_step`] and [`advance`] do nothing.

use std::cell::RefCell;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::layout;
use tokio::time::Instant;

thread_local! {
    static CURRENT: RefCell<Option<Work>> = const { RefCell::new(None) };
}

/// What a node does with a replica's data. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum WorkStep {
    /// It waits for other work of the node.
    Queued = 1,
    /// It copies a snapshot's files in order to read them.
    Opening = 2,
    Sending = 3,
    Receiving = 4,
    /// It reads a new snapshot back, and seals it.
    Storing = 5,
    Loading = 6,
    /// It applies the log after a snapshot, and counts entries. The steps of a snapshot count bytes.
    Replaying = 7,
    Writing = 8,
    Checking = 9,
    /// It walks through the parents of a split or merge for the first time, and counts keys.
    Drafting = 10,
}

layout!(enum WorkStep as u8, "step of work", [
    Self::Queued, Self::Opening, Self::Sending, Self::Receiving, Self::Storing, Self::Loading, Self::Replaying,
    Self::Writing, Self::Checking, Self::Drafting,
]);

/// How far a piece of work has come.
#[derive(Clone, Copy, Debug)]
pub struct WorkProgress {
    pub began_at: Instant,
    pub step: WorkStep,
    pub step_began_at: Instant,
    pub advanced_at: Instant,
    pub done: u64,
    /// An estimate of what the step has to do.
    pub total: u64,
    /// Whether a thread runs the work now.
    pub is_running: bool,
}

/// A piece of work, which lasts until its last clone is dropped.
#[derive(Clone, Debug)]
pub struct Work(Arc<Mutex<WorkProgress>>);

/// Watches a [`Work`] without keeping it alive.
#[derive(Debug)]
pub struct WorkObserver(Weak<Mutex<WorkProgress>>);

impl Work {
    /// Begins work that is [queued](WorkStep::Queued).
    pub fn begin() -> Self {
        let now = Instant::now();
        let (began_at, step_began_at, advanced_at, step) = (now, now, now, WorkStep::Queued);
        let progress =
            WorkProgress { began_at, step, step_began_at, advanced_at, done: 0, total: 0, is_running: false };
        Self(Arc::new(Mutex::new(progress)))
    }

    pub fn observer(&self) -> WorkObserver {
        WorkObserver(Arc::downgrade(&self.0))
    }

    pub fn begin_step(&self, step: WorkStep, total: u64) {
        let (progress, now) = (&mut *self.0.lock(), Instant::now());
        *progress = WorkProgress { step, step_began_at: now, advanced_at: now, done: 0, total, ..*progress };
    }

    /// Notes that so much more of the step is done. Even 0 is a sign of life.
    pub fn advance(&self, amount: u64) {
        let progress = &mut *self.0.lock();
        (progress.done, progress.advanced_at) = (progress.done + amount, Instant::now());
    }

    /// Runs blocking code, whose calls of [`begin_step`] and [`advance`] count for this work.
    pub fn run<T>(&self, code: impl FnOnce() -> T) -> T {
        self.0.lock().is_running = true;
        let _scope = Scope { work: self, outer: CURRENT.replace(Some(self.clone())) };
        code()
    }
}

/// Gives a thread back its earlier work, also after a panic.
struct Scope<'a> {
    work: &'a Work,
    outer: Option<Work>,
}

impl Drop for Scope<'_> {
    fn drop(&mut self) {
        CURRENT.set(self.outer.take());
        self.work.0.lock().is_running = false;
    }
}

impl WorkObserver {
    /// `None`: the work has ended.
    pub fn progress(&self) -> Option<WorkProgress> {
        Some(*self.0.upgrade()?.lock())
    }
}

impl WorkProgress {
    /// Never 100, since the total is an estimate.
    pub fn percent(&self) -> u8 {
        let percent = (100 * self.done).checked_div(self.total).unwrap_or(0);
        u8::try_from(percent).unwrap_or(u8::MAX).min(99)
    }

    /// Returns how much longer the step takes at its pace so far, once it has one.
    pub fn time_left(&self) -> Option<Duration> {
        let left = self.total.saturating_sub(self.done);
        (0 < self.percent()).then(|| self.step_began_at.elapsed().mul_f64(left as f64 / self.done as f64))
    }
}

/// Begins the next step of the work that this thread runs.
pub fn begin_step(step: WorkStep, total: u64) {
    CURRENT.with_borrow(|work| work.iter().for_each(|work| work.begin_step(step, total)));
}

/// Advances the work that this thread runs.
pub fn advance(amount: u64) {
    CURRENT.with_borrow(|work| work.iter().for_each(|work| work.advance(amount)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocking_code_advances_only_the_work_that_runs_it() {
        let work = Work::begin();
        let observer = work.observer();
        work.run(|| begin_step(WorkStep::Loading, 1_000));
        assert_eq!(observer.progress().unwrap().time_left(), None);
        tokio::time::advance(Duration::from_secs(10)).await;
        work.run(|| advance(250));
        advance(500);
        let progress = observer.progress().unwrap();
        assert_eq!((progress.percent(), progress.time_left()), (25, Some(Duration::from_secs(30))));
        work.advance(9_000);
        assert_eq!(observer.progress().unwrap().percent(), 99);
        drop(work);
        assert!(observer.progress().is_none());
    }
}
