//! The state that a leader's next entry will meet, for scripts and holds, while earlier entries are in flight.
//!
//! The leader applies those entries, from its log, to a copy of its state.
//!
//! # Why it is correct
//!
//! Applying is deterministic, and a leader never changes its own log. So if its next entry is committed, it follows
//! exactly these entries. Whatever was computed from the copy reaches a client only once that next entry is applied, or,
//! for a batch across shards that only reads, once the entries in flight are applied and the leader is confirmed.

use steadfast_codec::limits;
use steadfast_sys::mutant::Mutant;

use super::propose::ProposeLoop;
use super::window::LOOK_AHEAD_STEPS_MAX;
use crate::replica::content::{AppliedReplicaState, CommittedEntry};
use crate::replica::log::to_raft_entry;
use crate::replica::types::{self, OpenraftLeaderId};

impl ProposeLoop {
    /// Returns a copy of the state that the next entry of `leader` is applied to. `None`: the leader has not caught up.
    pub(super) async fn state_before_next_entry(&mut self, leader: &OpenraftLeaderId) -> Option<AppliedReplicaState> {
        self.wait_until_current(leader).await?;
        if let Some(steps) = self.window.steps().filter(|_| !Mutant::WindowIgnored.is_enabled()) {
            if steps <= LOOK_AHEAD_STEPS_MAX
                && let Some(ahead) = Box::pin(self.look_ahead(leader)).await
            {
                tracing::debug!("a script or hold runs ahead of the entries in flight");
                return Some(ahead);
            }
            self.window.drain().await;
        }
        Some(self.replica.read_content().clone())
    }

    async fn look_ahead(&self, leader: &OpenraftLeaderId) -> Option<AppliedReplicaState> {
        // openraft takes messages in order, so it has then accepted or refused each entry that it was handed.
        let last = self.raft.with_raft_state(|it| it.log_ids.last().map(types::to_log_position)).await.ok()??;
        let mut content = self.replica.read_content().clone();
        if last.term != types::term_from_leader_id(leader) || self.log.state().last != Some(last) {
            return None;
        }
        let (unapplied, mut steps) = (content.position?.index + 1..last.index + 1, 0);
        for entry in self.log.entries(unapplied, limits::APPEND_BYTES_MAX as u64).await.ok()? {
            let entry = to_raft_entry(entry).ok()?;
            let entry = CommittedEntry::decode(entry.log_id, entry.payload, None).ok()?;
            steps += entry.command_batch().map_or(0, |commands| content.state.estimate_steps(commands));
            if LOOK_AHEAD_STEPS_MAX < steps || entry.position().index != content.position?.index + 1 {
                return None;
            }
            content.apply_committed_entry(&entry, None);
        }
        (content.position == Some(last)).then_some(content)
    }
}
