//! Applying committed entries without holding up the other shards of a thread.
//!
//! ```text
//!   quick entries   applied in place, several under one lock, up to a budget of steps; then other tasks run
//!   a slow entry    applied to a copy, on a thread of its own; the copy then replaces the content
//! ```
//!
//! Readers see the content before a slow entry until it is done, which is right: it has not been acknowledged.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder};
use steadfast_codec::limits;
use steadfast_codec::types::LogTime;
use steadfast_state::entry::reply::Reply;
use steadfast_state::machine::Applied;
use tokio::time::Instant;

use super::content::{Committed, Content};
use super::machine::{Machine, Progress};
use super::types::Types;
use crate::mutant::Mutant;

/// Most entries taken from openraft at once. Kept small, because space for this many is allocated each time.
const BATCH_ENTRIES_MAX: usize = 32;

/// An entry, and on the leader who waits for its replies.
type Pending = (Committed, Option<ApplyResponder<Types>>);

impl Machine {
    pub(super) async fn apply_all(
        &self,
        entries: impl Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    ) -> io::Result<()> {
        let mut batches = entries.ready_chunks(BATCH_ENTRIES_MAX);
        let mut steps = 0;
        while let Some(batch) = batches.next().await {
            let mut batch = batch.into_iter();
            while 0 < batch.len() {
                if limits::QUICK_STEPS_MAX <= steps {
                    steps = 0;
                    tokio::task::yield_now().await;
                }
                if let Some(slow) = self.apply_quick(&mut batch, &mut steps)? {
                    Box::pin(self.apply_slow(slow)).await?;
                }
            }
        }
        Ok(())
    }

    /// Applies entries in place until `steps` has used up the budget. Returns the next entry if it is slow.
    fn apply_quick(
        &self,
        batch: &mut impl ExactSizeIterator<Item = io::Result<EntryResponder<Types>>>,
        steps: &mut u64,
    ) -> io::Result<Option<Pending>> {
        let (mut answers, mut slow) = (Vec::with_capacity(batch.len()), None);
        let (mut content, began) = (self.replica.write(), Instant::now());
        while *steps < limits::QUICK_STEPS_MAX
            && let Some(item) = batch.next()
        {
            let (committed, responder) = self.decode(item?)?;
            if Mutant::SnapshotMissesLast.is_on() {
                self.snapshots.remember_before(content.state.clone());
            }
            let entry_steps = committed.entry().map_or(1, |entry| content.state.steps(entry));
            if limits::QUICK_STEPS_MAX < entry_steps {
                slow = Some((committed, responder));
                break;
            }
            *steps += entry_steps;
            let Applied { replies, changes } = content.apply(&committed);
            self.replica.announce(&committed, &content, changes);
            answers.extend(responder.map(|responder| (responder, replies)));
        }
        let progress = Progress::of(&content);
        // Unlock first: waiters lock the content while they hold the progress value.
        drop(content);
        self.finish(progress, began, answers);
        Ok(slow)
    }

    async fn apply_slow(&self, (committed, responder): Pending) -> io::Result<()> {
        let (replica, began) = (Arc::clone(&self.replica), Instant::now());
        // Only this task changes the content, so the copy stays current.
        let mut content: Content = replica.read().clone();
        let apply = move || {
            let Applied { replies, changes } = content.apply(&committed);
            let before = std::mem::replace(&mut *replica.write(), content.clone());
            replica.announce(&committed, &content, changes);
            Ok::<_, io::Error>((Progress::of(&content), replies, before))
        };
        let (progress, replies, before) = self.replica.thread().run(apply).await?;
        self.replica.thread().discard(before);
        self.finish(progress, began, responder.map(|responder| (responder, replies)));
        Ok(())
    }

    /// Halts the replica at an entry that this build does not know.
    fn decode(&self, (entry, responder): EntryResponder<Types>) -> io::Result<Pending> {
        let stamp = Mutant::WallClockInApply.is_on().then(|| LogTime(self.time.clock().wall_ms()));
        let committed = Committed::decode(entry.log_id, entry.payload, stamp);
        Ok((committed.map_err(|error| self.replica.halt(error.to_string()))?, responder))
    }

    fn finish(
        &self,
        progress: Progress,
        began: Instant,
        answers: impl IntoIterator<Item = (ApplyResponder<Types>, Vec<Reply>)>,
    ) {
        self.replica.apply_seconds.observe(began.elapsed().as_secs_f64());
        self.time.observe_applied(progress.now);
        self.replica.publish(progress);
        answers.into_iter().for_each(|(responder, replies)| responder.send(replies));
    }
}
