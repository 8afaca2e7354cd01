//! Serves a request with the local replica. A read never guarantees less than was asked for (D6).

use std::time::Duration;

use steadfast_codec::types::{LogTime, NodeId, ReplicaId, TtlMs};
use steadfast_codec::{MILLIS64, Optional, layout};
use steadfast_state::commands::FailureKind;
use steadfast_state::entry::call::{Batch, Output, ScriptTime};
use steadfast_state::entry::increment::Counted;
use steadfast_state::entry::{Command, CommandResult, codec};
use tokio::time::Instant;

use super::Router;
use crate::mutant::Mutant;
use crate::node::api::{
    Answer, Bound, Consistency, Facts, Found, Guarantee, Operation, OutputsAnswer, Query,
    ReadAnswer, Refusal, RequestError, Scanned, Stages, UnknownOutcome, WriteAnswer, WriteResult,
};
use crate::node::elapsed_ms;
use crate::replica::Shard;
use crate::replica::lookup::{self, Lookup, ReadFailure, WriteFailure};
use crate::replica::read::scan::{Scan, ScanPage};
use crate::replica::write::propose::{Done, Overload};
use crate::wal::Full;

/// Why an attempt gave no answer.
#[derive(Debug)]
pub(super) enum AttemptError {
    /// Not applied, and worth retrying: at this leader, if one was named.
    Retry(Option<NodeId>),
    /// It ends here.
    Failed(RequestError),
}

impl From<Refusal> for AttemptError {
    fn from(refusal: Refusal) -> Self {
        Self::Failed(RequestError::NotApplied(refusal))
    }
}

impl From<UnknownOutcome> for AttemptError {
    fn from(unknown: UnknownOutcome) -> Self {
        Self::Failed(RequestError::Unknown(unknown))
    }
}

impl Router {
    pub(super) async fn here(
        &self,
        shard: &Shard,
        operation: &Operation,
        deadline: Instant,
    ) -> Result<Answer, AttemptError> {
        match operation {
            Operation::Read { query, consistency } => {
                let read = look_up(shard, query, *consistency, deadline).await;
                self.looked_up(shard, query, read)
            }
            Operation::Write(command @ Command::Run(batch)) if command.has_scripts() => {
                Box::pin(self.write_scripts(shard, batch, deadline)).await
            }
            Operation::Write(command) | Operation::Change { command, .. } => {
                let answer = self.write(shard, command.clone(), deadline).await?;
                if let (Command::Run(batch), Some(outputs)) = (command, written_outputs(&answer)) {
                    shard.count_logged_reads(&batch.calls, outputs);
                }
                Ok(answer)
            }
            Operation::Scan { scan, consistency, .. } => {
                let scanned = Box::pin(scan_shard(shard, scan, *consistency, deadline)).await;
                let (stretch, guarantee) =
                    scanned.map_err(|failure| self.unread(shard, failure))?;
                let facts = Facts {
                    applied: stretch.applied,
                    log_time: stretch.log_time,
                    map_epoch: stretch.epoch,
                    ..self.facts(shard)
                };
                Ok(Answer::Scanned(Box::new(Scanned { facts, guarantee, stretch })))
            }
            Operation::MapVersion => {
                shard.confirm(deadline).await.map_err(|failure| self.unread(shard, failure))?;
                let version = shard.content().state.meta().version();
                Ok(Answer::Map { version, changed: false })
            }
        }
    }

    /// Reads at a replica that does not lead.
    pub(super) async fn read_by_index(
        &self,
        shard: &Shard,
        query: &Query,
        deadline: Instant,
    ) -> Result<Answer, AttemptError> {
        let read = shard.read_by_index(query, deadline).await;
        self.looked_up(shard, query, read.map(|lookup| (lookup, Guarantee::Linearizable)))
    }

    fn looked_up(
        &self,
        shard: &Shard,
        query: &Query,
        read: Result<(Lookup, Guarantee), ReadFailure>,
    ) -> Result<Answer, AttemptError> {
        let (lookup, guarantee) = read.map_err(|failure| self.unread(shard, failure))?;
        shard.count_found(&lookup);
        shard.count_by_namespace(query, &lookup);
        let facts = Facts {
            applied: lookup.applied,
            log_time: lookup.log_time,
            map_epoch: lookup.epoch,
            ..self.facts(shard)
        };
        Ok(match lookup.found {
            lookup::Found::Value(found) => {
                let found =
                    found.map(|(held, revision, expires_in)| Found { held, revision, expires_in });
                Answer::Read(ReadAnswer { facts, guarantee, found })
            }
            lookup::Found::Outputs(outputs) => {
                Answer::Outputs(OutputsAnswer { facts, guarantee, outputs: Some(outputs) })
            }
        })
    }

    fn unread(&self, shard: &Shard, failure: ReadFailure) -> AttemptError {
        match failure {
            ReadFailure::NotLeader | ReadFailure::Deadline | ReadFailure::NotOwner(_) => {
                AttemptError::Retry(None)
            }
            ReadFailure::Overloaded => overloaded(Bound::Reads),
            ReadFailure::TooStale(staleness) => self.too_stale(shard, staleness).into(),
            ReadFailure::Behind { applied, wanted } => {
                let (shard, node) = (shard.group().shard, self.ctx.me());
                Refusal::Behind { shard, node, applied, wanted }.into()
            }
            // One that went elsewhere has not halted: another will do.
            ReadFailure::Halted if !self.ctx.table().lists(shard.group(), shard.me()) => {
                AttemptError::Retry(None)
            }
            ReadFailure::Halted => self.halted(shard).into(),
        }
    }

    /// Gives scripts a brief run, and the full time only once they are known to end.
    async fn write_scripts(
        &self,
        shard: &Shard,
        batch: &Batch,
        deadline: Instant,
    ) -> Result<Answer, AttemptError> {
        let brief = Batch { script_time: ScriptTime::Brief, ..batch.clone() };
        let answer = self.write(shard, Command::Run(brief.into()), deadline).await?;
        let Some(outputs) = written_outputs(&answer) else { return Ok(answer) };
        if !outputs.first().is_some_and(|it| it.failed_with(FailureKind::Slow)) {
            shard.count_logged_reads(&batch.calls, outputs);
            return Ok(answer);
        }
        let tried = shard.try_scripts(batch.clone().into(), deadline).await;
        self.write(shard, tried.ok_or_else(|| overloaded(Bound::Proposals))?, deadline).await
    }

    async fn write(
        &self,
        shard: &Shard,
        command: Command,
        deadline: Instant,
    ) -> Result<Answer, AttemptError> {
        let started = Instant::now();
        let id = shard.group().shard;
        let room = self.admit(shard, &command).await?;
        let done = shard.write(command, room, deadline).await.map_err(|failure| match failure {
            // A majority is there: what held it up were the writes before it.
            WriteFailure::Withdrawn if self.replicas.is_confirmed(shard) => {
                overloaded(Bound::Proposals)
            }
            WriteFailure::NotLeader | WriteFailure::Withdrawn => AttemptError::Retry(None),
            WriteFailure::Overloaded(Overload::Count) => overloaded(Bound::Proposals),
            WriteFailure::Overloaded(Overload::Bytes) => overloaded(Bound::ProposalBytes),
            WriteFailure::Unconfirmed if Mutant::TimeoutAsFailure.is_on() => {
                overloaded(Bound::Proposals)
            }
            WriteFailure::Unconfirmed => {
                UnknownOutcome::Deadline { shard: id, waited_ms: elapsed_ms(started) }.into()
            }
            WriteFailure::LeaderChanged => UnknownOutcome::LeaderChanged { shard: id }.into(),
            WriteFailure::Halted => {
                let why = shard.halted().unwrap_or_else(|| "it was stopped".into());
                UnknownOutcome::Halted { shard: id, why }.into()
            }
        })?;
        self.written(shard, done, started)
    }

    /// Turns the state's reply into an answer. A command for a foreign slot was not applied.
    fn written(&self, shard: &Shard, done: Done, started: Instant) -> Result<Answer, AttemptError> {
        let Done { reply, term, proposed } = done;
        let expires_in =
            |deadline: LogTime| TtlMs(deadline.0.saturating_sub(reply.log_time.0).max(1));
        let result = match reply.result {
            CommandResult::Stored { created, deadline } => WriteResult::Stored {
                created,
                revision: reply.applied,
                expires_in: deadline.map(expires_in),
            },
            CommandResult::Deleted { existed } => {
                WriteResult::Deleted { existed, revision: reply.applied }
            }
            CommandResult::ConditionFailed { current } => WriteResult::ConditionFailed { current },
            CommandResult::Counted(Counted { value, created, deadline }) => WriteResult::Counted {
                value,
                created,
                revision: reply.applied,
                expires_in: deadline.map(expires_in),
            },
            CommandResult::Uncounted(uncounted) => WriteResult::Uncounted(uncounted),
            CommandResult::Transacted(transacted) => WriteResult::Transacted(transacted),
            CommandResult::Aborted(aborted) => WriteResult::Aborted(aborted),
            CommandResult::Outputs(outputs) => WriteResult::Outputs(outputs),
            CommandResult::Owned { epoch } => return Ok(Answer::Owned { epoch }),
            CommandResult::Meta { version, changed } => {
                return Ok(Answer::Map { version, changed });
            }
            CommandResult::WrongShard { .. } => return Err(AttemptError::Retry(None)),
            CommandResult::OverLimit(violation) => return Err(Refusal::OverLimit(violation).into()),
        };
        let map_epoch = shard.content().state.epoch();
        let facts = Facts {
            term,
            leader: Some(self.ctx.me()),
            applied: reply.applied,
            log_time: reply.log_time,
            map_epoch,
            ..self.facts(shard)
        };
        let stages = Some(Stages { queue: proposed - started, commit: proposed.elapsed() });
        Ok(Answer::Write(WriteAnswer { facts, result, stages }))
    }

    /// Decides whether a command may be proposed at all.
    async fn admit(&self, shard: &Shard, command: &Command) -> Result<crate::wal::Room, Refusal> {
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

    fn facts(&self, shard: &Shard) -> Facts {
        let leadership = shard.leadership();
        let content = shard.content();
        Facts {
            shard: shard.group().shard,
            node: self.ctx.me(),
            leader: leadership.leader.map(ReplicaId::node),
            term: leadership.term,
            applied: content.state.applied(),
            log_time: content.state.now(),
            map_epoch: content.state.epoch(),
        }
    }

    pub(super) fn halted(&self, shard: &Shard) -> Refusal {
        let why = shard.halted().unwrap_or_else(|| "it was stopped".into());
        Refusal::Halted { shard: shard.group().shard, node: self.ctx.me(), why }
    }

    fn too_stale(&self, shard: &Shard, staleness: Option<Duration>) -> Refusal {
        Refusal::TooStale {
            shard: shard.group().shard,
            node: self.ctx.me(),
            staleness_ms: staleness.map(millis),
        }
    }
}

/// Returns the replies of a batch that has run.
fn written_outputs(answer: &Answer) -> Option<&[Output]> {
    let Answer::Write(WriteAnswer { result: WriteResult::Outputs(outputs), .. }) = answer else {
        return None;
    };
    outputs.as_deref()
}

fn overloaded(bound: Bound) -> AttemptError {
    Refusal::Overloaded { bound }.into()
}

/// Whether any replica may carry it out, not the leader's alone.
pub(super) fn takes_any_replica(operation: &Operation) -> bool {
    match operation {
        Operation::Read { consistency: Consistency::Stale { .. }, .. }
        | Operation::Scan { consistency: Consistency::Stale { .. }, .. } => true,
        Operation::Read { .. } => Mutant::FollowerRead.is_on(),
        Operation::Write(_)
        | Operation::Change { .. }
        | Operation::MapVersion
        | Operation::Scan { .. } => false,
    }
}

/// Looks a key up and says what the answer promises.
pub(super) async fn look_up(
    shard: &Shard,
    query: &Query,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(Lookup, Guarantee), ReadFailure> {
    match consistency {
        Consistency::Linearizable => {}
        Consistency::Lease => {
            if let Some(lookup) = shard.read_by_lease(query, deadline).await? {
                return Ok((lookup, Guarantee::Lease));
            }
        }
        Consistency::Stale { max_staleness, min_applied } => {
            if let Some(wanted) = min_applied {
                shard.applied_at_least(wanted, deadline).await?;
            }
            let (lookup, staleness) = shard.read_stale(query, max_staleness, deadline).await?;
            return Ok((lookup, Guarantee::Stale { staleness }));
        }
    }
    Ok((shard.read(query, deadline).await?, Guarantee::Linearizable))
}

/// Lists keys and says what the list promises.
pub(super) async fn scan_shard(
    shard: &Shard,
    scan: &Scan,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(ScanPage, Guarantee), ReadFailure> {
    let Consistency::Stale { max_staleness, min_applied } = consistency else {
        return Ok((shard.scan(scan, deadline).await?, Guarantee::Linearizable));
    };
    if let Some(wanted) = min_applied {
        shard.applied_at_least(wanted, deadline).await?;
    }
    let (stretch, staleness) = shard.scan_stale(scan, max_staleness, deadline).await?;
    Ok((stretch, Guarantee::Stale { staleness }))
}

/// Adds the time in transit to a remote answer's staleness, and refuses it if that is too much.
pub(super) fn arrived(
    mut answer: Answer,
    operation: &Operation,
    since_asked: Duration,
) -> Result<Answer, AttemptError> {
    let told = match &mut answer {
        Answer::Read(read) => Some((&read.facts, &mut read.guarantee)),
        Answer::Outputs(answer) => Some((&answer.facts, &mut answer.guarantee)),
        Answer::Scanned(scanned) => Some((&scanned.facts, &mut scanned.guarantee)),
        Answer::Write(_) | Answer::Owned { .. } | Answer::Map { .. } => None,
    };
    if let Some((facts, Guarantee::Stale { staleness })) = told {
        *staleness += Duration::from_millis(millis(since_asked) + 1);
        if let Operation::Read { consistency, .. } | Operation::Scan { consistency, .. } = operation
            && let Consistency::Stale { max_staleness: Some(max), .. } = consistency
            && *max < *staleness
        {
            let staleness_ms = Some(millis(*staleness));
            let (shard, node) = (facts.shard, facts.node);
            return Err(Refusal::TooStale { shard, node, staleness_ms }.into());
        }
    }
    Ok(answer)
}

layout!(enum Consistency, "consistency" {
    0 => Linearizable,
    1 => Lease,
    2 => Stale { max_staleness: Optional(MILLIS64), min_applied },
});
layout!(enum Guarantee, "guarantee" {
    0 => Linearizable,
    1 => Lease,
    2 => Stale { staleness: MILLIS64 },
});

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
