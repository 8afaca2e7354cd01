//! What a coordinator asks of a shard's leader.

use bytes::Bytes;
use steadfast_codec::types::{LeaderTerm, ShardId};
use steadfast_codec::{Encode, layout};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::reply::LogCommandResult;
use steadfast_state::entry::two_phase::TwoPhaseStep;
use steadfast_state::machine::MemoryGrowth;
use tokio::time::Instant;

use crate::mutant::Mutant;
use crate::node::api::{ForwardingMode, RequestError};
use crate::replica::Shard;
use crate::replica::stages::{StageTerms, StageTicket};
use crate::replica::write::submit::HeldEntry;
use crate::routing::RequestRouter;
use crate::routing::forward::request_tag;
use crate::routing::request::{Attempt, AttemptResult, ServeAttemptError, ShardCall, ShardDestination, ShardRequest};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::routing) struct ParticipantRequest {
    pub(in crate::routing) shard: ShardId,
    step: ParticipantStep,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ParticipantStep {
    /// Holds the shard, and keeps a stage of it.
    Hold(StageTerms),
    /// Has a stage answer.
    Ask {
        token: u64,
        request: Bytes,
    },
    /// Ends a hold by logging this step, if the node has room for what it will store.
    Prepare {
        token: u64,
        growth_bytes: u64,
        grown_key_bytes: u64,
        step: TwoPhaseStep,
    },
    /// Ends a hold without an entry.
    Release {
        token: u64,
        /// Whether to refuse unless the stage was the shard's true state all along, and what had expired in it stays so.
        confirms: bool,
    },
    Log(TwoPhaseStep),
    /// Succeeds once the shard could take part.
    Probe,
    /// Ends a hold as a release that confirms does, and keeps the state for a backup.
    Keep {
        token: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::routing) enum ParticipantReply {
    Held(StageTicket),
    Answered(Bytes),
    Accepted,
    /// The hold or the stage is gone, or the step was not accepted. A part may be prepared all the same.
    Refused,
}

layout!(struct ParticipantRequest { shard, step });
layout!(enum ParticipantStep, "step of a participant" {
    1 => Hold(terms),
    2 => Ask { token, request },
    3 => Prepare { token, growth_bytes, grown_key_bytes, step },
    4 => Release { token, confirms },
    5 => Log(step),
    6 => Probe,
    7 => Keep { token },
});
layout!(enum ParticipantReply, "reply of a participant" {
    1 => Held(ticket),
    2 => Answered(reply),
    3 => Accepted,
    4 => Refused,
});

impl RequestRouter {
    /// Waits until a shard could take part in a commit, or fails as a read of it does.
    pub(crate) async fn probe_shard(&self, shard: ShardId, deadline: Instant) -> Result<(), RequestError> {
        self.ask_participant(shard, ParticipantStep::Probe, deadline).await.map(drop)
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

impl ShardCall for ParticipantRequest {
    const TAG: u8 = request_tag::PARTICIPANT;
    type Response = ParticipantReply;
}

impl ShardRequest for ParticipantRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.shard)
    }

    /// The others are idempotent, or refused the second time.
    fn is_safe_to_resend(&self) -> bool {
        !matches!(self.step, ParticipantStep::Ask { .. })
    }

    fn can_be_abandoned(&self) -> bool {
        true
    }

    async fn attempt(&self, router: &RequestRouter, attempt: Attempt<'_>) -> AttemptResult<ParticipantReply> {
        let leader_hint = router.leader_for(attempt).await.map(|position| position.term.leader.node());
        router.attempt(self, Attempt { leader_hint, ..attempt }).await
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<ParticipantReply> {
        const ELSEWHERE: ServeAttemptError = ServeAttemptError::Retry(None);
        let is_accepted = match &self.step {
            ParticipantStep::Hold(terms) if router.replicas.is_confirmed_leader(shard) => {
                return shard.open_stage(*terms, deadline).await.map(ParticipantReply::Held).ok_or(ELSEWHERE);
            }
            ParticipantStep::Hold(_) => return Err(ELSEWHERE),
            ParticipantStep::Ask { token, request } => {
                let reply = shard.ask_stage(*token, request.clone()).await;
                return Ok(reply.map_or(ParticipantReply::Refused, ParticipantReply::Answered));
            }
            ParticipantStep::Prepare { token, growth_bytes, grown_key_bytes, step } => {
                let Some(hold) = shard.close_stage(*token) else { return Ok(ParticipantReply::Refused) };
                let growth = MemoryGrowth { bytes: *growth_bytes, key_bytes: *grown_key_bytes };
                router.replicas.check_growth_fits(shard, growth)?;
                let room = router.reserve_log(step.encoded_len(), false)?;
                let entry = HeldEntry { commands: vec![LogCommand::TwoPhase(step.clone())], tags: Vec::new() };
                shard.propose_held(hold, entry, room, deadline).await == Ok(true)
            }
            ParticipantStep::Release { token, confirms } => {
                let (term, time) = shard.close_stage(*token).map(|hold| (hold.position.term, hold.time)).unzip();
                !confirms
                    || Mutant::UnconfirmedRelease.is_enabled()
                    || still_leads_in(shard, term, deadline).await
                        && shard.log_expiry_until(time.unwrap_or_default(), deadline).await.is_ok()
            }
            ParticipantStep::Keep { token } => {
                let term = shard.keep_state_and_close_stage(*token).map(|hold| hold.position.term);
                still_leads_in(shard, term, deadline).await
            }
            ParticipantStep::Log(step) => {
                let applied = router.propose(shard, LogCommand::TwoPhase(step.clone()), None, deadline).await?;
                applied.reply.result == LogCommandResult::TwoPhase { is_accepted: true }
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

async fn still_leads_in(shard: &Shard, term: Option<LeaderTerm>, deadline: Instant) -> bool {
    term.is_some()
        && shard.linearizable_barrier(deadline).await.is_ok()
        && shard.leader_position().map(|position| position.term) == term
}
