//! Tells the clients that write again as soon as they have a reply from those that do not. Only the former are worth
//! the [pacer's](super::pacer) wait.
//!
//! A connection is one task, from its socket to the shard's queue. So what it did last is kept with the task, and no
//! protocol passes it along. A forwarded write has a task of its own, and never counts as returning.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

/// A client returns at once if its write comes within this time of the reply to its last.
const RETURN_TIME_MAX: Duration = Duration::from_millis(1);

tokio::task_local! {
    static LAST_WRITE: Cell<LastWrite>;
}

#[derive(Clone, Copy, Debug)]
enum LastWrite {
    None,
    Pending { came_at_once: bool },
    Answered(Instant),
}

/// Runs the future that serves one client's connection.
pub fn as_one_client<F: Future>(connection: F) -> impl Future<Output = F::Output> {
    LAST_WRITE.scope(Cell::new(LastWrite::None), connection)
}

/// Notes that a write of this task's client has arrived, unless that is known already.
pub(crate) fn note_write() {
    let note = |last: &Cell<LastWrite>| match last.get() {
        LastWrite::None => last.set(LastWrite::Pending { came_at_once: false }),
        LastWrite::Pending { .. } => {}
        LastWrite::Answered(at) => last.set(LastWrite::Pending { came_at_once: at.elapsed() <= RETURN_TIME_MAX }),
    };
    LAST_WRITE.try_with(note).unwrap_or_default();
}

/// Notes that the write of this task's client is answered. Returns whether the client will probably return at once.
pub(crate) fn note_reply() -> bool {
    let last = LAST_WRITE.try_with(|last| last.replace(LastWrite::Answered(Instant::now())));
    matches!(last, Ok(LastWrite::Pending { came_at_once: true }))
}
