//! Applying committed entries without holding up the other shards of a thread.
//!
//! ```text
//!   quick entries   applied in place, several under one lock, up to a budget of steps; then other tasks run
//!   a slow entry    applied to a copy, on a thread of its own; the copy then replaces the content
//! ```
//!
//! Readers see the content before a slow entry until it is done. A linearizable read that must see the entry waits for
//! it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder};
use steadfast_codec::limits;
use steadfast_codec::types::LogTime;
use steadfast_state::entry::reply::LogCommandReply;
use steadfast_state::machine::ApplyOutcome;
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime::TaskFamily;
use tokio::time::{Instant, timeout};

use super::content::{AppliedReplicaState, CommittedEntry};
use super::machine::{ApplyProgress, StateMachineAdapter};
use super::types::OpenraftTypeConfig;
use super::write::headroom::{self, retained_indirectly};

/// Most entries taken from openraft at once. Kept small, because space for this many is allocated each time.
const BATCH_ENTRIES_MAX: usize = 32;

/// An entry and, on the leader, the responder that waits for its replies.
type EntryToApply = (CommittedEntry, Option<ApplyResponder<OpenraftTypeConfig>>);

/// Why a run of committed entries that are applied directly on the async runtime has ended.
enum Interruption {
    /// The next entry has too many steps to be applied in place, or must wait for memory.
    SlowEntry(Box<EntryToApply>),
    /// Memory is [short](super::write::headroom).
    Pause(Duration),
}

impl StateMachineAdapter {
    /// Applies entries in order. openraft passes only committed ones, which a majority of the replicas has on disk. On
    /// the leader that has proposed it, an entry comes with a responder, which takes its replies to the clients.
    pub(super) async fn apply_all(
        &self,
        entries: impl Stream<Item = io::Result<EntryResponder<OpenraftTypeConfig>>> + Unpin,
    ) -> io::Result<()> {
        let mut batches = entries.ready_chunks(BATCH_ENTRIES_MAX);
        let mut steps = 0;
        while let Some(batch) = batches.next().await {
            let mut batch = batch.into_iter();
            while 0 < batch.len() {
                // A long backlog must not keep this thread from its other shards and connections.
                if limits::QUICK_STEPS_MAX <= steps {
                    steps = 0;
                    tokio::task::yield_now().await;
                }

                match self.apply_quick_entries(&mut batch, &mut steps)? {
                    Some(Interruption::SlowEntry(slow)) => {
                        self.do_long_work(Box::pin(self.apply_slow_entry(*slow))).await?
                    }
                    Some(Interruption::Pause(pause)) => Box::pin(tokio::time::sleep(pause)).await,
                    None => {}
                }
            }
        }
        Ok(())
    }

    /// Applies entries directly on the async runtime, until `steps`, their estimated work, reaches
    /// `limits::QUICK_STEPS_MAX`.
    fn apply_quick_entries(
        &self,
        batch: &mut impl ExactSizeIterator<Item = io::Result<EntryResponder<OpenraftTypeConfig>>>,
        steps: &mut u64,
    ) -> io::Result<Option<Interruption>> {
        let mut responses = Vec::new();
        let mut interruption = None;
        let mut bytes = 0;
        // Readers take the same lock, so they see each entry whole or not at all.
        let mut content = self.replica.write_content();
        let began = Instant::now();
        while *steps < limits::QUICK_STEPS_MAX
            && let Some(item) = batch.next()
        {
            let (committed, responder) = self.decode_entry(item?)?;
            if Mutant::SnapshotMissesLast.is_enabled() {
                self.snapshots.mutant_save_previous_state(content.state.clone());
            }

            // Nothing may take long under the lock: neither much work, nor a follower's wait for memory.
            let entry = committed.command_batch().inspect(|entry| content.state.prefetch(entry));
            let entry_steps = entry.map_or(1, |entry| content.state.estimate_steps(entry));
            let lacks_room = |entry| self.replica.headroom.lacks_room_for(&content.state, entry, entry_steps);
            if limits::QUICK_STEPS_MAX < entry_steps || responder.is_none() && entry.is_some_and(lacks_room) {
                interruption = Some(Interruption::SlowEntry(Box::new((committed, responder))));
                break;
            }

            *steps += entry_steps;
            bytes += committed.bytes;
            let indirect_bytes = entry.map_or(0, |entry| retained_indirectly(&content.state, entry));
            let ApplyOutcome { replies, mut changes } = self.replica.apply_entry(&committed, &mut content);

            if responder.is_some() {
                self.replica.note_changes_as_leader(&mut changes, &content.state);
            }
            self.replica.hashes.keep_if_asked(&committed, &content);
            // Followers record the outcomes too, since the next leader may be asked for them.
            self.replica.record_outcomes(&committed, &replies);
            self.replica.record_messages((&committed, &replies), &content.state, responder.is_some(), &self.time);
            self.replica.wake_watchers_and_update_usage(&committed, &content, changes);

            // While memory is short, a leader pauses before its next proposal, and a follower here.
            if let Some(responder) = responder {
                responses.push((responder, replies));
            } else if self.replica.may_pause(&content.state)
                && let Some(pause) = entry.and_then(|it| self.replica.headroom.pause_after(it, indirect_bytes))
            {
                interruption = Some(Interruption::Pause(pause));
                break;
            }
        }

        // Clients get their replies last, so that any read which follows a reply finds the write.
        let progress = ApplyProgress::from_content(&content);
        // Unlock first: waiters lock the content while they hold the progress value.
        drop(content);
        self.publish_progress_and_reply(progress, began, bytes, responses);
        Ok(interruption)
    }

    async fn apply_slow_entry(&self, (committed, responder): EntryToApply) -> io::Result<()> {
        // A leader has waited before it proposed the entry.
        if let Some(entry) =
            committed.command_batch().filter(|_| responder.is_none() && self.replica.headroom.is_limited())
        {
            let steps = self.replica.read_content().state.estimate_steps(entry);
            let lacks_room = || self.replica.headroom.lacks_room_for(&self.replica.read_content().state, entry, steps);
            drop(timeout(headroom::APPLY_WAIT_MAX, headroom::wait_while(lacks_room)).await);
        }
        let (replica, began, bytes) = (Arc::clone(&self.replica), Instant::now(), committed.bytes);

        // Only this task changes the content, so the copy stays current.
        let mut content: AppliedReplicaState = replica.read_content().clone();
        let (has_clients, time) = (responder.is_some(), Arc::clone(&self.time));
        let apply = move || {
            let ApplyOutcome { replies, mut changes } =
                replica.capacity.work_budgets().apply(|| replica.apply_entry(&committed, &mut content));
            if has_clients {
                replica.note_changes_as_leader(&mut changes, &content.state);
            }
            let before = std::mem::replace(&mut *replica.write_content(), content.clone());
            replica.hashes.keep_if_asked(&committed, &content);
            replica.record_outcomes(&committed, &replies);
            replica.record_messages((&committed, &replies), &content.state, has_clients, &time);
            replica.wake_watchers_and_update_usage(&committed, &content, changes);
            Ok::<_, io::Error>((ApplyProgress::from_content(&content), replies, before))
        };
        let (progress, replies, before) = self.replica.blocking_thread().run(apply).await?;

        TaskFamily::current().add_busy_time(began.elapsed());
        self.replica.blocking_thread().drop_in_background(before);
        self.publish_progress_and_reply(progress, began, bytes, responder.map(|responder| (responder, replies)));
        Ok(())
    }

    /// Decodes a committed entry. Halts the replica if the entry is corrupt or unknown to this build.
    fn decode_entry(&self, (entry, responder): EntryResponder<OpenraftTypeConfig>) -> io::Result<EntryToApply> {
        let stamp = Mutant::WallClockInApply.is_enabled().then(|| LogTime(self.time.system_clock().wall_ms()));
        let committed = CommittedEntry::decode(entry.log_id, entry.payload, stamp);
        Ok((committed.map_err(|error| self.replica.halt(error.to_string()))?, responder))
    }

    fn publish_progress_and_reply(
        &self,
        progress: ApplyProgress,
        began: Instant,
        bytes: u64,
        responses: impl IntoIterator<Item = (ApplyResponder<OpenraftTypeConfig>, Vec<LogCommandReply>)>,
    ) {
        let took = began.elapsed();
        self.replica.apply_seconds.observe(took.as_secs_f64());
        self.log.log.record_apply_time(bytes, took);
        self.time.observe_applied(progress.now);
        self.replica.publish_progress(progress);
        responses.into_iter().for_each(|(responder, replies)| responder.send(replies));
    }
}
