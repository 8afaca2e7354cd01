//! Background tasks and fatal errors.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use steadfast_sys::runtime::{self, Task, watch};

/// The background tasks of a node, and whether it is stopping or has failed.
#[derive(Default)]
pub struct BackgroundTasks {
    running: Mutex<Vec<Task<()>>>,
    stopping: AtomicBool,
    removed: AtomicBool,
    failure: watch::LatestValueSender<Option<String>>,
}

impl BackgroundTasks {
    /// Keeps `task` until the node stops.
    pub fn add(&self, task: Task<()>) {
        self.reap_finished();
        self.running.lock().push(task);
    }

    /// Drops finished tasks, and fails the node if one has panicked.
    pub fn reap_finished(&self) {
        let mut running = self.running.lock();
        if let Some(why) = runtime::reap_tasks_returning_panic(&mut running) {
            self.signal_fatal_node_error(format!("a background task has exited: {why}"));
        }
    }

    pub fn abort_all(&self) {
        self.running.lock().drain(..).for_each(|task| task.abort());
    }

    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Records a fatal error. The first one is kept.
    pub fn signal_fatal_node_error(&self, why: String) {
        tracing::error!(why, "this node must stop");
        self.set_exit_reason(why);
    }

    /// Ends the node without an error, because it was removed from the cluster.
    pub fn signal_removed_from_cluster(&self, why: String) {
        self.removed.store(true, Ordering::SeqCst);
        self.set_exit_reason(why);
    }

    pub fn is_node_removed_from_cluster(&self) -> bool {
        self.removed.load(Ordering::SeqCst)
    }

    fn set_exit_reason(&self, why: String) {
        self.failure.send_if_modified(|failure| {
            let first = failure.is_none();
            failure.get_or_insert(why);
            first
        });
    }

    pub fn watch_failure(&self) -> watch::LatestValueReceiver<Option<String>> {
        self.failure.subscribe()
    }
}

impl fmt::Debug for BackgroundTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackgroundTasks").finish_non_exhaustive()
    }
}
