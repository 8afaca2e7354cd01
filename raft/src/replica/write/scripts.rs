//! Scripts run before their entry is proposed; the log stores their effects.
//!
//! The effects are only valid for the state that the entry is applied to. The leader [knows](super::ahead) that state
//! once it has applied an entry of its own term: the first, appended on election, follows all earlier ones. If the
//! leader has changed by the time the entry is submitted, openraft rejects it.
//!
//! Writes to the shard wait meanwhile, so a script first gets only a brief run. One that needs more is tried on a copy
//! of the state while writes go on ([`Shard::try_slow_scripts`]), and is proposed again only if it ends there. So an
//! endless script delays others by the brief run alone.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::types::LogTime;
use steadfast_io::wal::WalReservation;
use steadfast_state::commands::script::{ScriptInvocation, ScriptScratchKeyspace};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::two_phase::TwoPhaseStep;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::effects::{ResolvedEntry, ScriptOutcome};
use steadfast_sys::mutant::Mutant;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::growth::GrowthReservation;
use super::propose::ProposeLoop;
use super::script_runner::{ScriptTrial, TrialControl, TrialVerdict};
use crate::replica::Shard;
use crate::replica::machine::SharedReplicaState;
use crate::replica::types::{self, EncodedEntry, OpenraftLeaderId, ProposalCallback};

/// The error for scripts that would grow the data on a full node.
const MEMORY_FULL_ERROR: Failure =
    Failure::from_static(FailureKind::OutOfMemory, "the memory of the leader is full; the script has changed nothing");
/// The error for scripts that would grow one key past its share of memory.
const KEY_FULL_ERROR: Failure = Failure::from_static(
    FailureKind::OutOfMemory,
    "a key may not grow past a quarter of memory_max where keys are evicted; the script has changed nothing",
);
/// How long a new leader may take to apply what its predecessors left.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

impl ProposeLoop {
    /// Waits until the replica has applied all that earlier leaders than `leader` have left.
    pub(super) async fn wait_until_current(&self, leader: &OpenraftLeaderId) -> Option<()> {
        let term = types::term_from_leader_id(leader);
        let mut progress = self.replica.watch_progress();
        let is_current = progress.wait_for(|it| it.position.is_some_and(|it| it.term == term));
        timeout(CATCH_UP_TIMEOUT, is_current).await.ok()?.ok().map(drop)
    }

    /// Runs the scripts of an entry, and reserves the memory that they add. `None`: this replica is not the confirmed
    /// leader.
    pub(crate) async fn run_scripts(
        &mut self,
        entry: TimestampedLogCommands,
        leader: &OpenraftLeaderId,
    ) -> Option<(ResolvedEntry, Vec<GrowthReservation>)> {
        let mut state = self.state_before_next_entry(leader).await?.state;
        if Mutant::ScriptIgnoresLocks.is_enabled() {
            mutant_unlock_copy(&mut state, &entry);
        }
        let replica = Arc::clone(&self.replica);
        let run = move || {
            let (mut resolved, reservations) = replica.expand_scripts(state, entry, None)?;
            replica.count_lookups(std::mem::take(&mut resolved.lookups), &replica.read_content().state);
            Ok::<_, io::Error>((resolved, reservations))
        };
        let started = Instant::now();
        *self.replica.scripts_began_at.lock() = Some(started);
        let effects = self.replica.blocking_thread().run(run).await;
        *self.replica.scripts_began_at.lock() = None;
        *self.replica.script_time.lock() += started.elapsed();
        effects.inspect_err(|error| tracing::error!(%error, "a script could not be run")).ok()
    }

    /// Logs a script's writes that exceed one entry, in pieces. Other writes wait, since they would change the state
    /// that the script ran on. `None`: this replica no longer leads, or its log is full.
    pub(crate) async fn propose_pieces(
        &self,
        pieces: Vec<WriteRequest>,
        stamp: LogTime,
        leader: &OpenraftLeaderId,
        reservation: &WalReservation,
    ) -> Option<()> {
        for piece in pieces {
            let commands = vec![LogCommand::Write(piece)];
            let entry =
                codec::encode_entry(&TimestampedLogCommands { stamp, expired_max: 0, eviction: None, commands });
            let _room = reservation.reserve_another(entry.len() as u64).ok()?;
            let (sender, result) = oneshot::channel();
            let responder = ProposalCallback(Box::new(move |result| drop(sender.send(result))));
            self.raft.write(EncodedEntry(entry)).responder(responder).with_leader(*leader).await.ok()?;
            result.await.ok()?.ok()?;
        }
        Some(())
    }
}

/// Why a trial has no verdict.
#[derive(Debug)]
pub(crate) enum TrialError {
    /// Other trials took until the deadline.
    NoTurn,
    Deposed,
}

impl Shard {
    /// Returns for how long scripts have held up the writes of this replica, in all.
    pub fn script_time(&self) -> Duration {
        *self.inner.replica.script_time.lock()
    }

    /// Returns for how long scripts have held up the writes of this replica beyond any time that their limits explain.
    pub(crate) fn scripts_overdue_for(&self) -> Duration {
        let replica = &self.inner.replica;
        let running_for = replica.scripts_began_at.lock().map_or(Duration::ZERO, |at| at.elapsed());
        running_for.saturating_sub(replica.script_runner.entry_time_max())
    }

    /// Tries a batch whose brief run was too short on a copy of the state, while writes go on. That run was logged, so
    /// the copy has all that was acknowledged before the batch came.
    pub(crate) async fn try_slow_scripts(
        &self,
        batch: &WriteRequest,
        deadline: Instant,
    ) -> Result<TrialVerdict, TrialError> {
        let turn = timeout_at(deadline, Arc::clone(&self.inner.script_trial).lock_owned()).await;
        let turn = turn.map_err(|_elapsed| TrialError::NoTurn)?;
        let (replica, state) = (Arc::clone(&self.inner.replica), self.read_applied_state().state.clone());
        let ScriptTrial { batch: tried, control } = replica.script_runner.trial_of(batch, deadline);
        let commands = vec![LogCommand::Write(tried)];
        let entry = TimestampedLogCommands { stamp: state.now(), expired_max: 0, eviction: None, commands };
        let (of_scripts, is_answer) = (Some(control.clone()), batch.can_run_on_views());
        let trial = self.inner.replica.blocking_thread().run(move || {
            // Held here, because the work goes on if its client disconnects.
            let _turn = turn;
            let Ok((mut resolved, _)) = replica.expand_scripts(state, entry, of_scripts) else { return Ok(None) };
            if is_answer {
                replica.count_lookups(resolved.lookups, &replica.read_content().state);
            }
            let outcome = resolved.script_replies.pop().flatten();
            Ok::<_, io::Error>(outcome.as_ref().and_then(ScriptOutcome::write_result).cloned())
        });
        let result = control.supervise(trial, self.wait_until_deposed()).await.ok_or(TrialError::Deposed)?;
        Ok(TrialVerdict::of(batch, result.expect("a panic in a trial is one of its request")))
    }
}

impl SharedReplicaState {
    /// Runs the scripts of an entry on `state`, a copy. A script fails if the node lacks the memory that it adds.
    fn expand_scripts(
        &self,
        mut state: ShardStateMachine,
        entry: TimestampedLogCommands,
        trial: Option<TrialControl>,
    ) -> io::Result<(ResolvedEntry, Vec<GrowthReservation>)> {
        let capacity = self.capacity.clone();
        let cursors = Arc::clone(&self.cursors);
        let (bytes, deadline_bytes) = (state.bytes(), state.deadline_bytes());
        let evictable_bytes = capacity.evictable_bytes(&state);
        let bytes_max = bytes.saturating_add(capacity.trial_growth_max());
        let mut within_budget = self.script_runner.for_batch(trial);
        let mut reservations = Vec::new();
        let mut own_bytes = 0;
        let mut run = |script: &ScriptInvocation<'_>, mut stage: ScriptScratchKeyspace| {
            stage.limit_data_bytes(bytes_max);
            let (result, stage) = within_budget(script, stage.with_cursors(&cursors));
            // It may have been about to delete what it has written.
            if result.as_ref().is_err_and(|it| matches!(it.kind(), FailureKind::Slow | FailureKind::Busy)) {
                return (result, stage);
            }
            let for_deadlines = stage.deadline_bytes().saturating_sub(deadline_bytes);
            let growth = capacity.counted_growth(stage.data_bytes().saturating_sub(bytes), for_deadlines);
            let fits = |reserved: u64| {
                // What is reserved for others is an upper bound, by which a small script should not fail.
                let others = if growth <= capacity.in_flight_bytes_max() { 0 } else { reserved - own_bytes };
                !capacity.would_exceed_despite_eviction(growth + others, evictable_bytes)
            };
            let Some(reservation) = capacity.in_flight().try_reserve(growth.saturating_sub(own_bytes), fits) else {
                return (Err(MEMORY_FULL_ERROR), stage);
            };
            if capacity.max_stored_bytes_per_key().is_some_and(|max| max < stage.largest_grown_key_size()) {
                return (Err(KEY_FULL_ERROR), stage);
            }
            own_bytes = own_bytes.max(growth);
            reservations.push(reservation);
            (result, stage)
        };
        let resolved = self.capacity.work_budgets().try_work(move || state.expand_scripts_into_writes(entry, &mut run));
        Ok((resolved.or(Err(io::ErrorKind::OutOfMemory))?, reservations))
    }
}

/// For a bug that fault tests plant: unlocks the copy of the state on which the scripts of `entry` run, unless that
/// would change more than what those scripts may touch. A script gets beyond the slot of its declared keys
/// unchecked only in a cluster of one shard.
fn mutant_unlock_copy(state: &mut ShardStateMachine, entry: &TimestampedLogCommands) {
    let Some(id) = state.prepared_part().map(|part| part.id) else { return };
    let heeds_lock = |command: &LogCommand| {
        let options = command.as_write_request().and_then(WriteRequest::batch_options);
        matches!(command, LogCommand::TwoPhase(_))
            || state.is_blocked(command)
            || options.is_some_and(|it| it.may_cross_shards) && !state.owns_all_slots()
    };
    let stamp = entry.stamp.max(state.now());
    if entry.commands.iter().any(heeds_lock) || state.next_deadline().is_some_and(|due| due <= stamp) {
        return;
    }
    let commands = vec![LogCommand::TwoPhase(TwoPhaseStep::Finish { id, is_committed: false })];
    state.apply(&TimestampedLogCommands { stamp, expired_max: 0, eviction: None, commands });
}
