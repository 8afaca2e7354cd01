//! Requests that go through a shard's log.

use bytes::Bytes;
use steadfast_codec::types::{LeaderTerm, LogTime, Revision, ShardId, SlotMapEpoch};
use steadfast_codec::{ByteSink, ByteSource, DecodeError, Encode};
use steadfast_io::wal::{WalFullError, WalReservation};
use steadfast_state::entry::call::ScriptTimeLimit;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::reply::{LogCommandReply, LogCommandResult, WriteResult};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::two_phase::TwoPhaseStep;
use steadfast_state::entry::{LogCommand, codec};
use steadfast_state::failure::FailureKind;
use steadfast_state::limit::NEEDS_WAITERS_SERVED;
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::RequestRouter;
use super::forward::{request_tag, response_tag};
use super::request::{
    Attempt, AttemptResult, ServeAttemptError, ShardCodec, ShardDestination, ShardRequest, expect_tag,
};
use crate::node::api::{
    FreshnessGuarantee, InflightLimitKind, RequestRefusal, ResponseHeader, ShardResponse, UnknownOutcomeCause,
    WriteTimings,
};
use crate::node::context::RoutingTable;
use crate::node::elapsed_ms;
use crate::replica::Shard;
use crate::replica::write::error::ProposalError;
use crate::replica::write::propose::AppliedProposal;
use crate::replica::write::script_runner::{TrialVerdict, yield_to_blocked_clients};
use crate::replica::write::scripts::TrialError;
use crate::replica::write::tags::TermTag;

/// A write for one shard, which does not follow its keys to another: it names none, or is a share of a direct commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardWriteRequest {
    pub shard: ShardId,
    pub request: WriteRequest,
}

/// Changes which slots a shard owns, or its cluster map. Nodes ask this of one another; no client can.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardAdminCommandRequest {
    pub shard: ShardId,
    /// The command to log, which is never a `LogCommand::Write`.
    pub command: LogCommand,
}

impl ShardCodec for WriteRequest {
    type Response = ShardResponse<WriteResult>;

    fn encode_request(&self, out: &mut impl ByteSink) {
        (request_tag::REQUEST_WRITE, self).put(out);
    }

    fn encode_response(&self, response: &Self::Response, out: &mut impl ByteSink) {
        let ShardResponse { header, body, .. } = response;
        (response_tag::WRITTEN, header).put(out);
        codec::encode_write_result(body, &self.mode, (header.applied, header.log_time), out);
    }

    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        expect_tag(tag, response_tag::WRITTEN)?;
        let header: ResponseHeader = input.read()?;
        let result = codec::decode_write_result(input, header.log_time)?;
        Ok(ShardResponse::new(header, FreshnessGuarantee::Linearizable, result))
    }
}

impl ShardRequest for WriteRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::OwnerOf(self.slot().expect("a client's write concerns a key"))
    }

    fn spans_shards(&self, table: &RoutingTable) -> bool {
        table.spans_shards(self.keys(), self.calls())
    }

    fn is_safe_to_resend(&self) -> bool {
        self.is_read_only()
    }

    fn may_harm_leader(&self) -> bool {
        self.upload.is_some() || self.calls().any(|call| call.may_take_much_memory())
    }

    async fn attempt(&self, router: &RequestRouter, attempt: Attempt<'_>) -> AttemptResult<Self::Response> {
        if attempt.can_tag() && !self.is_read_only() {
            router.attempt_tagged(self, attempt).await
        } else {
            router.attempt(self, attempt).await
        }
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<Self::Response> {
        router.serve_write(shard, self, None, deadline).await
    }
}

impl ShardCodec for ShardWriteRequest {
    type Response = ShardResponse<WriteResult>;

    fn encode_request(&self, out: &mut impl ByteSink) {
        (request_tag::REQUEST_CHANGE, self.shard, &self.request).put(out);
    }

    fn encode_response(&self, response: &Self::Response, out: &mut impl ByteSink) {
        self.request.encode_response(response, out);
    }

    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        self.request.decode_response(tag, input)
    }
}

impl ShardRequest for ShardWriteRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.shard)
    }

    fn is_safe_to_resend(&self) -> bool {
        false
    }

    async fn attempt(&self, router: &RequestRouter, attempt: Attempt<'_>) -> AttemptResult<Self::Response> {
        if attempt.can_tag() {
            router.attempt_tagged(&self.request, attempt).await
        } else {
            router.attempt(self, attempt).await
        }
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<Self::Response> {
        router.serve_write(shard, &self.request, None, deadline).await
    }
}

impl ShardCodec for ShardAdminCommandRequest {
    /// The version of the cluster map or of the shard's slots, and whether the cluster map changed.
    type Response = (SlotMapEpoch, bool);

    fn encode_request(&self, out: &mut impl ByteSink) {
        (request_tag::REQUEST_CHANGE, self.shard, &self.command).put(out);
    }

    fn encode_response(&self, (version, changed): &Self::Response, out: &mut impl ByteSink) {
        if let LogCommand::OwnSlots { .. } = self.command {
            (response_tag::RESPONSE_OWNED, version).put(out);
        } else {
            (response_tag::RESPONSE_MAP, version, changed).put(out);
        }
    }

    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        if let LogCommand::OwnSlots { .. } = self.command {
            expect_tag(tag, response_tag::RESPONSE_OWNED)?;
            return Ok((input.read()?, false));
        }
        expect_tag(tag, response_tag::RESPONSE_MAP)?;
        input.read()
    }
}

impl ShardRequest for ShardAdminCommandRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.shard)
    }

    fn is_safe_to_resend(&self) -> bool {
        false
    }

    fn precedes_release(&self) -> bool {
        use MetaCommand::{Bootstrap, BootstrapWithAutoShards, Release};
        matches!(self.command, LogCommand::Meta(Bootstrap(_) | BootstrapWithAutoShards(_) | Release(_)))
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<Self::Response> {
        match router.propose(shard, self.command.clone(), None, deadline).await?.reply.result {
            LogCommandResult::Owned { epoch } => Ok((epoch, false)),
            LogCommandResult::Meta { version, changed } => Ok((version, changed)),
            LogCommandResult::Locked => Err(ServeAttemptError::Retry(None)),
            LogCommandResult::Restore(refusal) => Err(RequestRefusal::Restore(refusal).into()),
            LogCommandResult::Write(_)
            | LogCommandResult::TwoPhase { .. }
            | LogCommandResult::WrongShard { .. }
            | LogCommandResult::OverLimit(_)
            | LogCommandResult::NoUpload => {
                unreachable!("only a write has these results")
            }
        }
    }
}

impl RequestRouter {
    /// Serves a write with the local replica.
    pub(super) async fn serve_write(
        &self,
        shard: &Shard,
        request: &WriteRequest,
        tag: Option<TermTag>,
        deadline: Instant,
    ) -> AttemptResult<ShardResponse<WriteResult>> {
        if request.has_scripts() {
            return Box::pin(self.propose_write_with_scripts(shard, request, tag, deadline)).await;
        }
        self.propose_write(shard, request.clone(), tag, deadline).await
    }

    /// Gives scripts a brief run, and the full time only once they are known to end. A script that meets a slot locked
    /// by a commit across shards waits, as does one that would take the item of a blocked client.
    async fn propose_write_with_scripts(
        &self,
        shard: &Shard,
        request: &WriteRequest,
        tag: Option<TermTag>,
        deadline: Instant,
    ) -> AttemptResult<ShardResponse<WriteResult>> {
        let (mut script_time, mut has_met_lock) = (ScriptTimeLimit::Brief, false);
        let (started, mut yielded_ms) = (Instant::now(), 0);
        loop {
            let mut attempt = request.clone().with_script_time(script_time.clone());
            let options = attempt.batch_options_mut().expect("scripts go in batches");
            (options.has_met_lock, options.yielded_ms) = (has_met_lock, yielded_ms);
            let response = self.propose_write(shard, attempt, tag, deadline).await?;
            if response.body.was_undone_by(FailureKind::Slow) {
                match shard.try_slow_scripts(request, deadline).await {
                    Ok(TrialVerdict::Run(time)) => script_time = time,
                    Ok(TrialVerdict::Answer(body)) => return Ok(ShardResponse { body, ..response }),
                    Err(TrialError::NoTurn) => return Err(overloaded_error(InflightLimitKind::Proposals)),
                    Err(TrialError::Deposed) => return Err(ServeAttemptError::Retry(None)),
                }
            } else if response.body == WriteResult::Undone(NEEDS_WAITERS_SERVED) {
                yielded_ms = yield_to_blocked_clients(started).await;
            } else if response.body.was_undone_by(FailureKind::Locked) {
                has_met_lock = true;
            } else {
                self.replicas.messages.wait_for_messages_of(&response.body, deadline).await;
                return Ok(response);
            }
        }
    }

    /// Logs a write, and turns what the state machine has made of it into a response.
    async fn propose_write(
        &self,
        shard: &Shard,
        request: WriteRequest,
        tag: Option<TermTag>,
        deadline: Instant,
    ) -> AttemptResult<ShardResponse<WriteResult>> {
        let started = Instant::now();

        // A shard that is about to be split or merged must run out of locks, so it takes no new commit across shards.
        let is_share = request.modifiers().direct.is_some();
        if is_share && self.ctx.routing_table().is_draining(shard.group().shard) {
            return Err(overloaded_error(InflightLimitKind::Commits));
        }

        let AppliedProposal { reply: LogCommandReply { result, applied, log_time }, term, proposed_at } =
            self.propose(shard, LogCommand::Write(request), tag, deadline).await?;

        // The entry is committed and applied. With any result but the first, the state has refused the write.
        let body = match result {
            LogCommandResult::Write(result) => result,
            LogCommandResult::Locked if is_share => return Err(overloaded_error(InflightLimitKind::Locks)),
            LogCommandResult::WrongShard { .. } | LogCommandResult::Locked => {
                return Err(ServeAttemptError::Retry(None));
            }
            LogCommandResult::OverLimit(violation) => return Err(RequestRefusal::OverLimit(violation).into()),
            LogCommandResult::Restore(refusal) => return Err(RequestRefusal::Restore(refusal).into()),
            LogCommandResult::NoUpload => return Err(overloaded_error(InflightLimitKind::Uploads)),
            LogCommandResult::Owned { .. } | LogCommandResult::Meta { .. } | LogCommandResult::TwoPhase { .. } => {
                unreachable!("no write has these results")
            }
        };

        let header = self.leader_header(shard, term, applied, log_time);
        let stages = Some(WriteTimings { queue: proposed_at - started, commit: proposed_at.elapsed() });
        Ok(ShardResponse { header, guarantee: FreshnessGuarantee::Linearizable, stages, body })
    }

    pub(super) fn leader_header(
        &self,
        shard: &Shard,
        term: LeaderTerm,
        applied: Revision,
        log_time: LogTime,
    ) -> ResponseHeader {
        let (node, map_epoch) = (self.ctx.node_id(), shard.read_applied_state().state.epoch());
        ResponseHeader {
            shard: shard.group().shard,
            node,
            leader: Some(node),
            term,
            applied,
            log_time,
            map_epoch,
            hits: Default::default(),
        }
    }

    /// Admits a command, and waits until it is committed and applied.
    pub(super) async fn propose(
        &self,
        shard: &Shard,
        command: LogCommand,
        tag: Option<TermTag>,
        deadline: Instant,
    ) -> AttemptResult<AppliedProposal> {
        let (id, started) = (shard.group().shard, Instant::now());
        if shard.is_sealed() {
            return Err(ServeAttemptError::Retry(None));
        }

        // Reserve memory and log space now: every replica must apply a committed entry, whether it has room or not.
        let _growth = self.replicas.reserve_growth(shard, &command, deadline).await?;
        let unblocks_keys = matches!(
            command,
            LogCommand::TwoPhase(TwoPhaseStep::Finish { .. } | TwoPhaseStep::Direct(_))
                | LogCommand::Meta(MetaCommand::Seal(_) | MetaCommand::AlignedSeal { .. })
        );
        let room = self.reserve_log(codec::command_encoded_len(&command), unblocks_keys)?;

        // The error tells the client whether it may repeat the command. Only the last three leave that unknown.
        shard.write(command, tag, room, deadline).await.map_err(|error| match error {
            ProposalError::Locked => overloaded_error(InflightLimitKind::Locks),
            ProposalError::Paused => overloaded_error(InflightLimitKind::Commits),
            ProposalError::ExpiredInQueue if shard.read_applied_state().state.has_locks() => {
                overloaded_error(InflightLimitKind::Locks)
            }
            // A majority is there: what held it up were the writes before it.
            ProposalError::ExpiredInQueue if self.replicas.is_confirmed_leader(shard) => {
                overloaded_error(InflightLimitKind::Proposals)
            }
            ProposalError::NotLeader | ProposalError::ExpiredInQueue => ServeAttemptError::Retry(None),
            ProposalError::TooManyCommands => overloaded_error(InflightLimitKind::Proposals),
            ProposalError::TooManyBytes => overloaded_error(InflightLimitKind::ProposalBytes),
            ProposalError::Unconfirmed if Mutant::TimeoutAsFailure.is_enabled() => {
                overloaded_error(InflightLimitKind::Proposals)
            }
            ProposalError::Unconfirmed => {
                UnknownOutcomeCause::Deadline { shard: id, waited_ms: elapsed_ms(started) }.into()
            }
            ProposalError::LeaderChanged => UnknownOutcomeCause::LeaderChanged { shard: id }.into(),
            ProposalError::Halted => {
                let why = shard.halt_reason().unwrap_or_else(|| "it was stopped".into());
                UnknownOutcomeCause::Halted { shard: id, why }.into()
            }
        })
    }

    /// Reserves `bytes` of the log. An entry that ends a commit across shards or a shard (`unblocks_keys`) may use what is
    /// kept free for followers, so that a full log leaves no key unreadable.
    pub(super) fn reserve_log(&self, bytes: usize, unblocks_keys: bool) -> Result<WalReservation, RequestRefusal> {
        let node = self.ctx.node_id();
        let wal = self.ctx.directory.wal();
        let bytes = bytes as u64;
        let room = if unblocks_keys { wal.reserve_for_follower_append(bytes) } else { wal.reserve_for_proposal(bytes) };
        room.map_err(|full| match full {
            WalFullError::Log => {
                self.leaders.notify_log_full();
                RequestRefusal::LogFull { node }
            }
            WalFullError::Disk => {
                self.leaders.notify_disk_full();
                RequestRefusal::DiskFull { node }
            }
        })
    }
}

pub(super) fn overloaded_error(bound: InflightLimitKind) -> ServeAttemptError {
    RequestRefusal::Overloaded { bound }.into()
}
