//! Noticing the panics of tasks whose handles we never see.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;

tokio::task_local! {
    static CURRENT: PanicRecord;
}

/// The first panic in a family of tasks: those that it watches, and all that openraft spawns from them. Cheap to clone;
/// clones share state.
#[derive(Clone, Debug, Default)]
pub(crate) struct PanicRecord(Arc<OnceLock<String>>);

impl PanicRecord {
    /// Returns the record that watches the running task, or else a new one.
    pub(super) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs `future`. If it panics, that is recorded before the panic goes on.
    pub(crate) fn watch<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self.clone(), AssertUnwindSafe(future).catch_unwind()).map(move |ended| {
            ended.unwrap_or_else(|panic| {
                let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
                self.0.get_or_init(|| message.unwrap_or("it says nothing").to_owned());
                resume_unwind(panic)
            })
        })
    }

    pub(crate) fn message(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}
