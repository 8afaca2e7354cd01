//! The entries of a shard that are in flight (decision 56).
//!
//! ```text
//!   near peers   | sync, round trip | sync, round trip |          an entry waits for the outcome of the last
//!   far peers    | sync | round trip |                            an entry waits for the leader's sync of the last
//!                       | sync | round trip |
//! ```
//!
//! # Invariants
//!
//! 1. Only an entry of [plain writes](is_plain) is followed by other commands before it is applied. So the leader can
//!    park and refuse commands by its applied state.
//! 2. Scripts and holds get the state after all entries in flight: they [look ahead](super::ahead), or wait.

use std::collections::VecDeque;
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_state::entry::LogCommand;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;

const ENTRIES_MAX: usize = 4;
/// No entry follows while this many bytes are in flight.
const BYTES_MAX: usize = limits::ENTRY_BYTES_MAX / 2;
/// No entry follows one of this age. The leader may be cut off, and writes that stay queued are certainly not applied.
const AGE_MAX: Duration = Duration::from_millis(100);
/// Applying more than this twice, to look ahead, would take longer than waiting for it.
pub(super) const LOOK_AHEAD_STEPS_MAX: u64 = limits::QUICK_STEPS_MAX / 64;

#[derive(Debug, Default)]
pub(super) struct EntryWindow(VecDeque<InflightEntry>);

#[derive(Debug)]
pub(super) struct InflightEntry {
    /// Closes once the entry's outcome is known.
    pub(super) outcome: oneshot::Receiver<()>,
    pub(super) bytes: usize,
    /// The work of applying it, as far as its arguments show.
    pub(super) steps: u64,
    pub(super) proposed_at: Instant,
    pub(super) may_be_followed: bool,
}

/// Whether a command changes nothing by which the leader treats later ones, such as locks or settings.
pub(super) fn is_plain(command: &LogCommand) -> bool {
    command.as_write_request().is_some_and(|it| it.upload.is_none()) && command.direct_role().is_none()
}

impl EntryWindow {
    pub(super) fn push(&mut self, entry: InflightEntry) {
        self.forget_ended();
        debug_assert!(self.0.len() < ENTRIES_MAX, "an entry waits for room");
        debug_assert!(self.0.iter().all(|it| it.may_be_followed), "only plain writes are followed (invariant 1)");
        if !self.0.is_empty() {
            tracing::debug!("an entry is in flight beside another");
        }
        self.0.push_back(entry);
    }

    /// Returns the work of applying the entries in flight. `None`: there are none.
    pub(super) fn steps(&mut self) -> Option<u64> {
        self.forget_ended();
        self.0.iter().map(|it| it.steps).reduce(u64::saturating_add)
    }

    pub(super) fn has_overdue_entry(&mut self) -> bool {
        self.forget_ended();
        self.0.front().is_some_and(|first| AGE_MAX < first.proposed_at.elapsed())
    }

    /// Waits until the outcomes of all entries are known.
    pub(super) async fn drain(&mut self) {
        while !self.0.is_empty() {
            self.wait_for_first().await;
        }
    }

    /// Waits until a further entry may follow: the last is `synced` or has ended, and the window has room.
    pub(super) async fn wait_for_room(&mut self, synced: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.drain() => {}
            () = synced => {}
        }
        while ENTRIES_MAX <= self.0.len() || BYTES_MAX <= self.0.iter().map(|it| it.bytes).sum() {
            self.wait_for_first().await;
        }
    }

    async fn wait_for_first(&mut self) {
        if let Some(first) = self.0.front_mut() {
            drop((&mut first.outcome).await);
            self.0.pop_front();
        }
    }

    fn forget_ended(&mut self) {
        while self.0.pop_front_if(|first| first.outcome.try_recv() != Err(TryRecvError::Empty)).is_some() {}
    }
}
