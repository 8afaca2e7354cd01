//! Requests that go through a shard's log.

use bytes::Bytes;
use steadfast_codec::types::{Epoch, ShardId};
use steadfast_codec::{DecodeError, Encode, Sink, Source};
use steadfast_state::entry::call::ScriptTime;
use steadfast_state::entry::reply::{CommandResult, Reply, WriteResult};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::{Command, codec};
use steadfast_state::failure::FailureKind;
use tokio::time::Instant;

use super::Router;
use super::forward::{expect_tag, request_tag, response_tag};
use super::request::{Attempt, AttemptError, Destination, ShardRequest};
use crate::mutant::Mutant;
use crate::node::api::{
    Bound, Guarantee, Refusal, ResponseHeader, ShardResponse, Stages, UnknownOutcome,
};
use crate::node::elapsed_ms;
use crate::replica::Shard;
use crate::replica::write::propose::{Done, ProposalError};
use crate::wal::{Full, Room};

/// A write that names no key, for a shard as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeylessRequest {
    pub(crate) shard: ShardId,
    pub(crate) request: WriteRequest,
}

/// Changes what a shard owns, or its map. Nodes ask this of one another; no client can.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangeRequest {
    pub(crate) shard: ShardId,
    /// Not a write.
    pub(crate) command: Command,
}

impl ShardRequest for WriteRequest {
    type Response = ShardResponse<WriteResult>;

    fn destination(&self) -> Destination {
        Destination::OwnerOf(self.slot().expect("a client's write concerns a key"))
    }

    fn only_reads(&self) -> bool {
        Self::only_reads(self)
    }

    async fn serve(
        &self,
        router: &Router,
        shard: &Shard,
        deadline: Instant,
    ) -> Attempt<Self::Response> {
        if self.has_scripts() {
            return Box::pin(router.write_scripts(shard, self, deadline)).await;
        }
        let response = router.write(shard, self.clone(), deadline).await?;
        shard.count_logged_reads(self, &response.body);
        Ok(response)
    }

    fn put_request(&self, out: &mut impl Sink) {
        (request_tag::WRITE, self).put(out);
    }

    fn put_response(&self, response: &Self::Response, out: &mut impl Sink) {
        let ShardResponse { header, body, .. } = response;
        (response_tag::WRITTEN, header).put(out);
        codec::put_result(body, &self.mode, (header.applied, header.log_time), out);
    }

    fn get_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        expect_tag(tag, response_tag::WRITTEN)?;
        let header: ResponseHeader = input.read()?;
        let result = codec::get_result(input, header.log_time)?;
        Ok(ShardResponse::new(header, Guarantee::Linearizable, result))
    }
}

impl ShardRequest for KeylessRequest {
    type Response = ShardResponse<WriteResult>;

    fn destination(&self) -> Destination {
        Destination::Shard(self.shard)
    }

    fn only_reads(&self) -> bool {
        false
    }

    async fn serve(
        &self,
        router: &Router,
        shard: &Shard,
        deadline: Instant,
    ) -> Attempt<Self::Response> {
        router.write(shard, self.request.clone(), deadline).await
    }

    fn put_request(&self, out: &mut impl Sink) {
        (request_tag::CHANGE, self.shard, &self.request).put(out);
    }

    fn put_response(&self, response: &Self::Response, out: &mut impl Sink) {
        self.request.put_response(response, out);
    }

    fn get_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        self.request.get_response(tag, input)
    }
}

impl ShardRequest for ChangeRequest {
    /// The version of the map or of the shard's slots, and whether the map changed.
    type Response = (Epoch, bool);

    fn destination(&self) -> Destination {
        Destination::Shard(self.shard)
    }

    fn only_reads(&self) -> bool {
        false
    }

    async fn serve(
        &self,
        router: &Router,
        shard: &Shard,
        deadline: Instant,
    ) -> Attempt<Self::Response> {
        match router.propose(shard, self.command.clone(), deadline).await?.reply.result {
            CommandResult::Owned { epoch } => Ok((epoch, false)),
            CommandResult::Meta { version, changed } => Ok((version, changed)),
            CommandResult::Write(_)
            | CommandResult::WrongShard { .. }
            | CommandResult::OverLimit(_) => unreachable!("only a write has these results"),
        }
    }

    fn put_request(&self, out: &mut impl Sink) {
        (request_tag::CHANGE, self.shard, &self.command).put(out);
    }

    fn put_response(&self, (version, changed): &Self::Response, out: &mut impl Sink) {
        if let Command::Own { .. } = self.command {
            (response_tag::OWNED, version).put(out);
        } else {
            (response_tag::MAP, version, changed).put(out);
        }
    }

    fn get_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        if let Command::Own { .. } = self.command {
            expect_tag(tag, response_tag::OWNED)?;
            return Ok((input.read()?, false));
        }
        expect_tag(tag, response_tag::MAP)?;
        input.read()
    }
}

impl Router {
    /// Gives scripts a brief run, and the full time only once they are known to end.
    async fn write_scripts(
        &self,
        shard: &Shard,
        request: &WriteRequest,
        deadline: Instant,
    ) -> Attempt<ShardResponse<WriteResult>> {
        let brief = request.clone().with_script_time(ScriptTime::Brief);
        let response = self.write(shard, brief, deadline).await?;
        if !response.body.outputs().next().is_some_and(|it| it.failed_with(FailureKind::Slow)) {
            shard.count_logged_reads(request, &response.body);
            return Ok(response);
        }
        let tried = shard.try_scripts(request, deadline).await;
        let script_time = tried.ok_or_else(|| overloaded(Bound::Proposals))?;
        self.write(shard, request.clone().with_script_time(script_time), deadline).await
    }

    async fn write(
        &self,
        shard: &Shard,
        request: WriteRequest,
        deadline: Instant,
    ) -> Attempt<ShardResponse<WriteResult>> {
        let started = Instant::now();
        let Done { reply: Reply { result, applied, log_time }, term, proposed } =
            self.propose(shard, Command::Write(request), deadline).await?;
        let body = match result {
            CommandResult::Write(result) => result,
            CommandResult::WrongShard { .. } => return Err(AttemptError::Retry(None)),
            CommandResult::OverLimit(violation) => return Err(Refusal::OverLimit(violation).into()),
            CommandResult::Owned { .. } | CommandResult::Meta { .. } => {
                unreachable!("no write has these results")
            }
        };
        let (node, map_epoch) = (self.ctx.me(), shard.content().state.epoch());
        let (shard, leader) = (shard.group().shard, Some(node));
        let header = ResponseHeader { shard, node, leader, term, applied, log_time, map_epoch };
        let stages = Some(Stages { queue: proposed - started, commit: proposed.elapsed() });
        Ok(ShardResponse { header, guarantee: Guarantee::Linearizable, stages, body })
    }

    async fn propose(&self, shard: &Shard, command: Command, deadline: Instant) -> Attempt<Done> {
        let (id, started) = (shard.group().shard, Instant::now());
        let room = self.admit(shard, &command).await?;
        shard.write(command, room, deadline).await.map_err(|error| match error {
            // A majority is there: what held it up were the writes before it.
            ProposalError::Withdrawn if self.replicas.is_confirmed(shard) => {
                overloaded(Bound::Proposals)
            }
            ProposalError::NotLeader | ProposalError::Withdrawn => AttemptError::Retry(None),
            ProposalError::TooManyCommands => overloaded(Bound::Proposals),
            ProposalError::TooManyBytes => overloaded(Bound::ProposalBytes),
            ProposalError::Unconfirmed if Mutant::TimeoutAsFailure.is_on() => {
                overloaded(Bound::Proposals)
            }
            ProposalError::Unconfirmed => {
                UnknownOutcome::Deadline { shard: id, waited_ms: elapsed_ms(started) }.into()
            }
            ProposalError::LeaderChanged => UnknownOutcome::LeaderChanged { shard: id }.into(),
            ProposalError::Halted => {
                let why = shard.halted().unwrap_or_else(|| "it was stopped".into());
                UnknownOutcome::Halted { shard: id, why }.into()
            }
        })
    }

    /// Decides whether a command may be proposed at all.
    async fn admit(&self, shard: &Shard, command: &Command) -> Result<Room, Refusal> {
        let node = self.ctx.me();
        self.replicas.admit_growth(shard, command).await?;
        let bytes = codec::command_bytes(command) as u64;
        self.ctx.directory.wal().admit(bytes).map_err(|full| match full {
            Full::Log => Refusal::LogFull { node },
            Full::Disk => {
                self.leaders.notify_disk_full();
                Refusal::DiskFull { node }
            }
        })
    }
}

fn overloaded(bound: Bound) -> AttemptError {
    Refusal::Overloaded { bound }.into()
}
