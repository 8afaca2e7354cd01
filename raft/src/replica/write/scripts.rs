//! Scripts run before their entry is proposed; the log stores their effects.
//!
//! The effects are only valid for the state that the entry is applied to. A shard has one entry in flight
//! ([`super::propose`]), and nothing else in the log changes the state. So the leader's copy is that state once it has
//! applied an entry of its own term: the first, appended on election, follows all earlier ones. If the leader has
//! changed by the time the entry is submitted, openraft rejects it.
//!
//! Writes to the shard wait meanwhile, so a script first gets only a brief run. One that needs more is tried on a copy
//! of the state while writes go on ([`Shard::dry_run_to_find_slow_scripts`]), and is proposed again only if it ends there. So an
//! endless script delays others by the brief run alone.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::LogTime;
use steadfast_state::commands::script::{ScriptInvocation, ScriptRunnerFn, ScriptScratchKeyspace};
use steadfast_state::entry::call::{RedisReply, ScriptTimeLimit};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::two_phase::TwoPhaseStep;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::effects::{ResolvedEntry, ScriptOutcome};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::propose::ProposeLoop;
use crate::mutant::Mutant;
use crate::replica::Shard;
use crate::replica::types::{self, EncodedEntry, OpenraftLeaderId, ProposalCallback};
use crate::wal::WalReservation;

const BUSY: Failure = Failure::from_static(
    FailureKind::Busy,
    "scripts before this one took too long; it was not run, and can be sent again",
);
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
    /// Waits until the replica's state is the one that the next entry of `leader` is applied to.
    pub(super) async fn wait_until_current(&self, leader: &OpenraftLeaderId) -> Option<()> {
        let (term, mut progress) = (types::term_from_leader_id(leader), self.replica.watch_progress());
        let is_current = progress.wait_for(|it| it.position.is_some_and(|it| it.term == term));
        timeout(CATCH_UP_TIMEOUT, is_current).await.ok()?.ok().map(drop)
    }

    /// Runs the scripts of an entry. `None`: this replica is not the confirmed leader.
    pub(crate) async fn run_scripts(
        &self,
        entry: TimestampedLogCommands,
        leader: Option<&OpenraftLeaderId>,
    ) -> Option<ResolvedEntry> {
        self.wait_until_current(leader?).await?;
        let mut state = self.replica.read_content().state.clone();
        if Mutant::ScriptIgnoresLocks.is_enabled() {
            mutant_unlock_copy(&mut state, &entry);
        }
        let (capacity, bytes) = (self.replica.capacity.clone(), state.bytes());
        let evictable_bytes = capacity.evictable_bytes(&state);
        let cursors = Arc::clone(&self.replica.cursors);
        let run = move || {
            let mut within_budget = script_runner();
            let mut run = |script: &ScriptInvocation<'_>, stage: ScriptScratchKeyspace| {
                let (result, stage) = within_budget(script, stage.with_cursors(&cursors));
                let is_full =
                    capacity.would_exceed_despite_eviction(stage.data_bytes().saturating_sub(bytes), evictable_bytes);
                let key_bytes_max = capacity.max_stored_bytes_per_key();
                let result = match () {
                    // It may have been about to delete what it has written.
                    () if result
                        .as_ref()
                        .is_err_and(|it| matches!(it.kind(), FailureKind::Slow | FailureKind::Busy)) =>
                    {
                        result
                    }
                    () if is_full => Err(MEMORY_FULL_ERROR),
                    () if key_bytes_max.is_some_and(|max| max < stage.largest_grown_key_size()) => Err(KEY_FULL_ERROR),
                    () => result,
                };
                (result, stage)
            };
            Ok::<_, io::Error>(state.expand_scripts_into_writes(entry, &mut run))
        };
        let effects = self.replica.blocking_thread().run(run).await;
        effects.inspect_err(|error| tracing::error!(%error, "a script could not be run")).ok()
    }

    /// Logs a script's writes that exceed one entry, in pieces. Other writes wait, since they would change the state
    /// that the script ran on. `None`: this replica no longer leads, or its log is full.
    pub(crate) async fn propose_pieces(
        &self,
        pieces: Vec<WriteRequest>,
        stamp: LogTime,
        leader: Option<&OpenraftLeaderId>,
        reservation: &WalReservation,
    ) -> Option<()> {
        for piece in pieces {
            let commands = vec![LogCommand::Write(piece)];
            let entry =
                codec::encode_entry(&TimestampedLogCommands { stamp, expired_max: 0, eviction: None, commands });
            let _room = reservation.reserve_another(entry.len() as u64).ok()?;
            let (sender, result) = oneshot::channel();
            let responder = ProposalCallback(Box::new(move |result| drop(sender.send(result))));
            self.raft.write(EncodedEntry(entry)).responder(responder).with_leader(*leader?).await.ok()?;
            result.await.ok()?.ok()?;
        }
        Some(())
    }
}

impl Shard {
    /// Runs a batch on a copy of the state, to learn which of its scripts run out of time. Returns the time limit to
    /// propose the batch with. `None`: other such dry runs took until the deadline.
    pub(crate) async fn dry_run_to_find_slow_scripts(
        &self,
        batch: &WriteRequest,
        deadline: Instant,
    ) -> Option<ScriptTimeLimit> {
        let turn = timeout_at(deadline, Arc::clone(&self.inner.script_trial).lock_owned());
        let turn = turn.await.ok()?;
        let mut state = self.read_applied_state().state.clone();
        let commands = vec![LogCommand::Write(trial_of(batch))];
        let entry = TimestampedLogCommands { stamp: state.now(), expired_max: 0, eviction: None, commands };
        let cursors = Arc::clone(&self.inner.replica.cursors);
        let trial = self.inner.replica.blocking_thread().run(move || {
            // Held here, because the work goes on if its client disconnects.
            let (_turn, mut within_budget) = (turn, script_runner());
            let mut run = |script: &ScriptInvocation<'_>, stage: ScriptScratchKeyspace| {
                within_budget(script, stage.with_cursors(&cursors))
            };
            Ok::<_, io::Error>(state.expand_scripts_into_writes(entry, &mut run).script_replies)
        });
        let replies = trial.await.expect("a panic in a trial is one of its request");
        Some(time_after_trial(replies.iter().flatten().flat_map(ScriptOutcome::call_replies)))
    }
}

/// For a bug that fault tests plant: unlocks the copy of the state on which the scripts of `entry` run, unless that
/// would change more than what those scripts may touch. A script that may not cross shards gets beyond the slot of its
/// declared keys only in a cluster of one shard.
fn mutant_unlock_copy(state: &mut ShardStateMachine, entry: &TimestampedLogCommands) {
    let Some(id) = state.prepared_part().map(|part| part.id) else { return };
    let heeds_lock = |command: &LogCommand| {
        let options = command.as_write_request().and_then(WriteRequest::batch_options);
        matches!(command, LogCommand::TwoPhase(_))
            || state.is_blocked(command)
            || options.is_some_and(|it| it.may_cross_shards)
    };
    let stamp = entry.stamp.max(state.now());
    if entry.commands.iter().any(heeds_lock) || state.next_deadline().is_some_and(|due| due <= stamp) {
        return;
    }
    let commands = vec![LogCommand::TwoPhase(TwoPhaseStep::Finish { id, is_committed: false })];
    state.apply(&TimestampedLogCommands { stamp, expired_max: 0, eviction: None, commands });
}

/// Returns what runs the scripts of one entry or commit, on the calling thread. They share a budget of time.
pub(crate) fn script_runner() -> Box<ScriptRunnerFn<'static>> {
    let mut budget = steadfast_lua::CpuTimeBudget::start_immediately(limits::SCRIPTS_TIME_MAX);
    Box::new(
        move |script, stage| {
            if budget.is_exhausted() { (Err(BUSY), stage) } else { steadfast_lua::run_script(script, stage) }
        },
    )
}

/// Returns a copy of `batch` for a trial run. The copy is no transaction, whose one reply would not say which script
/// failed.
pub(crate) fn trial_of(batch: &WriteRequest) -> WriteRequest {
    let mut batch = batch.clone().with_script_time(ScriptTimeLimit::Full);
    if let Some(options) = batch.batch_options_mut() {
        options.is_transaction = false;
    }
    batch
}

/// Returns the time limit for the scripts of a batch whose trial run had these replies.
pub(crate) fn time_after_trial<'a>(outputs: impl Iterator<Item = &'a RedisReply>) -> ScriptTimeLimit {
    let failed = outputs.enumerate().filter_map(|(at, output)| {
        let why = output.failure()?;
        matches!(why.kind(), FailureKind::ScriptTimeout | FailureKind::Busy).then(|| (at, why.clone()))
    });
    ScriptTimeLimit::AfterTrial(failed.collect())
}
