//! What a coordinator asks of a shard's leader.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{LeaderTerm, ShardId};
use steadfast_codec::{Encode, MILLIS32, layout};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::{Mark, MetaCommand};
use steadfast_state::entry::reply::LogCommandResult;
use steadfast_state::entry::two_phase::TwoPhaseStep;
use steadfast_state::machine::MemoryGrowth;
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, sleep};

use crate::node::api::{ForwardingMode, RequestError, RequestRefusal};
use crate::node::elapsed_ms;
use crate::replica::Shard;
use crate::replica::workspaces::{HoldGrant, HoldOptions};
use crate::replica::write::hold::Hold;
use crate::replica::write::submit::HeldEntry;
use crate::routing::RequestRouter;
use crate::routing::forward::request_tag;
use crate::routing::request::{Attempt, AttemptResult, ServeAttemptError, ShardCall, ShardDestination, ShardRequest};

/// How often a leader that keeps its coordinator waiting checks that it still has a majority.
const MAJORITY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// One step of a commit across shards, on its way from the coordinator to the leader of `shard`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::routing) struct ParticipantRequest {
    pub(in crate::routing) shard: ShardId,
    step: ParticipantStep,
}

/// What the coordinator of a commit across shards asks of a shard's leader. A `token` is that of the [`HoldGrant`] that
/// the leader gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ParticipantStep {
    /// Pauses the shard's writes, and opens a workspace.
    Hold(HoldOptions),
    /// Passes an encoded request to the hold's workspace.
    Execute { token: u64, request: Bytes },
    /// Ends a hold by logging the shard's part, if the node has room for what the part will store.
    Prepare { token: u64, growth_bytes: u64, grown_key_bytes: u64, step: TwoPhaseStep },
    /// Ends a hold without an entry.
    Release {
        token: u64,
        /// Whether the leader must confirm that the workspace was the shard's true state throughout the hold, and make sure
        /// that keys which had expired in the workspace stay expired.
        validates: bool,
    },
    /// Logs a step that needs no hold: a further piece of a prepared part, the announcement of one, or the part's finish.
    Log(TwoPhaseStep),
    /// Succeeds once the shard could take part in a commit.
    Probe,
    /// Validates and ends a hold, and keeps the shard's state for a backup to fetch.
    KeepForBackup { token: u64 },
    /// Validates and ends a hold, and keeps its workspace for a read-only request. Since 0.4.
    KeepForReads { token: u64 },
    /// Ends a hold by logging the mark of a change stream. Since 0.4.
    Mark { token: u64, mark: Mark },
    /// Like `Mark`, for a reader that wants only the changes since its previous one. Since 0.5.
    IncrementalMark { token: u64, mark: Mark },
    /// Logs a piece that was not announced, after the pause that it is owed, unless that exceeds `pause_max`. Since 0.6.
    OfferPiece { pause_max: Duration, step: TwoPhaseStep },
}

/// A shard leader's answer to the coordinator's [`ParticipantStep`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::routing) enum ParticipantReply {
    Held(HoldGrant),
    /// The workspace's encoded reply.
    Executed(Bytes),
    Accepted,
    /// The hold or the workspace is gone, or the step was not accepted. A part may be prepared all the same.
    Refused,
    /// The offered piece was not logged, because its pause would keep the part's slots locked for too long.
    Slowed,
}

layout!(struct ParticipantRequest { shard, step });
layout!(enum ParticipantStep, "step of a participant" {
    1 => Hold(options),
    2 => Execute { token, request },
    3 => Prepare { token, growth_bytes, grown_key_bytes, step },
    4 => Release { token, validates },
    5 => Log(step),
    6 => Probe,
    7 => KeepForBackup { token },
    8 => KeepForReads { token },
    9 => Mark { token, mark },
    10 => IncrementalMark { token, mark },
    11 => OfferPiece { pause_max: MILLIS32, step },
});
layout!(enum ParticipantReply, "reply of a participant" {
    1 => Held(grant),
    2 => Executed(reply),
    3 => Accepted,
    4 => Refused,
    5 => Slowed,
});

impl RequestRouter {
    /// Waits until a shard could take part in a commit across shards, or fails as a read of that shard does.
    pub fn probe_shard(&self, shard: ShardId, deadline: Instant) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move { self.ask_participant(shard, ParticipantStep::Probe, deadline).await.map(drop) })
    }

    /// Asks for a step of a batch. If the shard cannot answer, later batches go on without it until it can.
    pub(super) async fn ask_or_leave_out(
        &self,
        shard: ShardId,
        step: ParticipantStep,
        deadline: Instant,
    ) -> Result<ParticipantReply, RequestError> {
        let reply = self.ask_participant(shard, step, deadline).await;
        if reply.as_ref().is_err_and(|error| !matches!(error, RequestError::NotApplied(why) if is_out_of_room(why))) {
            self.coordinator.unavailable_shards().insert(shard);
        }
        reply
    }

    pub(super) async fn ask_participant(
        &self,
        shard: ShardId,
        step: ParticipantStep,
        deadline: Instant,
    ) -> Result<ParticipantReply, RequestError> {
        let request = ParticipantRequest { shard, step };
        Box::pin(self.route_and_serve_with_retries(&request, ForwardingMode::Proxy, deadline)).await
    }
}

pub(super) fn is_out_of_room(refusal: &RequestRefusal) -> bool {
    use RequestRefusal::{DiskFull, KeyFull, LogFull, MemoryFull, OverBudget};
    matches!(refusal, DiskFull { .. } | KeyFull { .. } | LogFull { .. } | MemoryFull { .. } | OverBudget)
}

impl ShardCall for ParticipantRequest {
    const TAG: u8 = request_tag::PARTICIPANT;
    type Response = ParticipantReply;
}

impl ShardRequest for ParticipantRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.shard)
    }

    /// `Execute` is not safe to resend: the shard's copy would run a write twice. Every other step is idempotent, or is
    /// refused the second time.
    fn is_safe_to_resend(&self) -> bool {
        !matches!(self.step, ParticipantStep::Execute { .. })
    }

    fn can_be_abandoned(&self) -> bool {
        true
    }

    async fn attempt(&self, router: &RequestRouter, attempt: Attempt<'_>) -> AttemptResult<ParticipantReply> {
        let leader_hint = router.leader_for(attempt).await.map(|position| position.term.leader.node());
        router.attempt(self, Attempt { leader_hint, ..attempt }).await
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<ParticipantReply> {
        if matches!(self.step, ParticipantStep::Execute { .. } | ParticipantStep::Probe) {
            return self.take_step(router, shard, deadline).await;
        }
        tokio::select! {
            biased;
            reply = self.take_step(router, shard, deadline) => reply,
            refusal = wait_for_loss_of_majority(router, shard) => Err(refusal.into()),
        }
    }
}

impl ParticipantRequest {
    async fn take_step(
        &self,
        router: &RequestRouter,
        shard: &Shard,
        deadline: Instant,
    ) -> AttemptResult<ParticipantReply> {
        const ELSEWHERE: ServeAttemptError = ServeAttemptError::Retry(None);
        let is_accepted = match &self.step {
            ParticipantStep::Hold(options) if router.replicas.is_confirmed_leader(shard) => {
                return shard
                    .hold_with_workspace(*options, deadline)
                    .await
                    .map(ParticipantReply::Held)
                    .ok_or(ELSEWHERE);
            }
            ParticipantStep::Hold(_) => return Err(ELSEWHERE),
            ParticipantStep::Execute { token, request } => {
                let reply = shard.execute_in_workspace(*token, request.clone()).await;
                return Ok(reply.map_or(ParticipantReply::Refused, ParticipantReply::Executed));
            }
            ParticipantStep::Prepare { token, growth_bytes, grown_key_bytes, step } => {
                let Some(hold) = shard.close_workspace(*token) else { return Ok(ParticipantReply::Refused) };
                let growth = MemoryGrowth { bytes: *growth_bytes, key_bytes: *grown_key_bytes, deadline_bytes: 0 };
                router.replicas.check_growth_fits(shard, growth)?;
                let room = router.reserve_log(step.encoded_len(), false)?;
                let entry = HeldEntry { commands: vec![LogCommand::TwoPhase(step.clone())], tags: Vec::new() };
                shard.propose_held(hold, entry, room, deadline).await == Ok(true)
            }
            ParticipantStep::Release { token, validates } => {
                let hold = shard.close_workspace(*token);
                !validates || end_and_validate(shard, hold, deadline).await
            }
            ParticipantStep::KeepForReads { token } => {
                end_and_validate(shard, shard.take_hold_of_workspace(*token), deadline).await
            }
            ParticipantStep::KeepForBackup { token } => {
                let term = shard.keep_state_and_close_workspace(*token).map(|hold| hold.position.term);
                still_leads_in(shard, term, deadline).await
            }
            step @ (ParticipantStep::Mark { token, mark } | ParticipantStep::IncrementalMark { token, mark }) => {
                let Some(hold) = shard.close_workspace(*token) else { return Ok(ParticipantReply::Refused) };
                let kind = if matches!(step, ParticipantStep::Mark { .. }) {
                    MetaCommand::Mark
                } else {
                    MetaCommand::IncrementalMark
                };
                let command = LogCommand::Meta(kind(*mark));
                let room = router.reserve_log(command.encoded_len(), false)?;
                shard.propose_held(hold, HeldEntry { commands: vec![command], tags: Vec::new() }, room, deadline).await
                    == Ok(true)
            }
            ParticipantStep::Log(step) => log_step(router, shard, step, deadline).await?,
            ParticipantStep::OfferPiece { pause_max, step } => {
                match shard.pause_for_piece() {
                    Some(pause) if *pause_max < pause => return Ok(ParticipantReply::Slowed),
                    Some(pause) => sleep(pause).await,
                    None => {}
                }
                log_step(router, shard, step, deadline).await?
            }
            ParticipantStep::Probe => {
                shard.linearizable_barrier(deadline).await.map_err(|why| router.map_read_error(shard, why))?;
                shard.wait_for_finish(deadline).await.map_err(|why| router.map_read_error(shard, why))?;
                true
            }
        };
        Ok(if is_accepted { ParticipantReply::Accepted } else { ParticipantReply::Refused })
    }
}

/// Returns whether the shard has accepted the step.
async fn log_step(
    router: &RequestRouter,
    shard: &Shard,
    step: &TwoPhaseStep,
    deadline: Instant,
) -> AttemptResult<bool> {
    let applied = router.propose(shard, LogCommand::TwoPhase(step.clone()), None, deadline).await?;
    Ok(applied.reply.result == LogCommandResult::TwoPhase { is_accepted: true })
}

/// Ends a hold. Returns whether its copy was the shard's true state throughout, and what had expired in it stays expired.
async fn end_and_validate(shard: &Shard, hold: Option<Hold>, deadline: Instant) -> bool {
    let (term, time) = hold.map(|hold| (hold.position.term, hold.time)).unzip();
    Mutant::UnconfirmedRelease.is_enabled()
        || still_leads_in(shard, term, deadline).await
            && shard.log_expiry_until(time.unwrap_or_default(), deadline).await.is_ok()
}

/// Waits until no majority has answered a leader for an election timeout. The other shards of a commit stay paused or
/// locked for as long as its coordinator waits for this one. The answers need no disk, so a slow one does not count.
async fn wait_for_loss_of_majority(router: &RequestRouter, shard: &Shard) -> RequestRefusal {
    let started = Instant::now();
    let patience = router.ctx.allow_for_round_trips(router.ctx.config.settings.election_min);
    loop {
        sleep(MAJORITY_CHECK_INTERVAL).await;
        let confirmed = shard.confirm_majority(Instant::now() + patience).await;
        if !confirmed && shard.is_leader() {
            return RequestRefusal::NoLeader { shard: shard.group().shard, waited_ms: elapsed_ms(started) };
        }
    }
}

async fn still_leads_in(shard: &Shard, term: Option<LeaderTerm>, deadline: Instant) -> bool {
    term.is_some()
        && shard.linearizable_barrier(deadline).await.is_ok()
        && shard.leader_position().map(|position| position.term) == term
}

#[cfg(test)]
mod tests {
    use steadfast_codec::Decode;
    use steadfast_codec::types::ReplicaId;
    use steadfast_state::entry::two_phase::CommitId;

    use super::*;

    #[test]
    fn an_offered_piece_has_stable_bytes() {
        let id = CommitId { term: LeaderTerm { number: 4, leader: ReplicaId(5) }, sequence: 6 };
        let step = TwoPhaseStep::Append { id, offset: 7, writes: Bytes::from_static(b"w") };
        let offer = ParticipantStep::OfferPiece { pause_max: Duration::from_millis(3), step };
        let golden = b"\x0b\0\0\0\x03\x02\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\x07\0\0\0\x01w";
        assert_eq!(offer.to_bytes(), golden[..]);
        assert_eq!(ParticipantStep::from_bytes(&golden[..]), Ok(offer));
    }
}
