//! Where a command enters a shard.

use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::raft::ClientWriteResult;
use steadfast_codec::budget::OverBudget;
use steadfast_io::wal::WalReservation;
use steadfast_state::entry::reply::LogCommandResult;
use steadfast_state::entry::tag::{TaggedCommand, encode_tagged_entry};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::MemoryGrowth;
use steadfast_sys::mutant::Mutant;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::Instant;

use super::error::{ProposalError, classify_write_error};
use super::hold::{Hold, HoldRequest};
use super::pacer::ProposalPacer;
use super::propose::AppliedProposal;
use super::tags::TermTag;
use crate::replica::Shard;
use crate::replica::content::AppliedReplicaState;
use crate::replica::types::{EncodedEntry, OpenraftTypeConfig, ProposalCallback};

/// How often a write that waits looks whether its replica is [blocked](Shard::is_blocked), and so will not answer it.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The entry that ends a pause of the leader's proposals: a step of a commit across shards, then the commands that must
/// take effect with it.
#[derive(Debug)]
pub(crate) struct HeldEntry {
    pub commands: Vec<LogCommand>,
    pub tags: Vec<TaggedCommand>,
}

impl Shard {
    /// Proposes a command that has space reserved in the log, and waits for its reply.
    pub(crate) async fn write(
        &self,
        mut command: LogCommand,
        tag: Option<TermTag>,
        room: WalReservation,
        deadline: Instant,
    ) -> Result<AppliedProposal, ProposalError> {
        if Mutant::CasBeforeReplication.is_enabled()
            && let LogCommand::Write(request) = &mut command
            && request.batch_options().is_none()
            && self.read_applied_state().state.conditions_hold(request)
        {
            request.conditions.clear();
        }

        let has_client = !matches!(command, LogCommand::TwoPhase(_));
        if has_client {
            ProposalPacer::note_write(&self.inner.network.gate.condition());
        }
        let mut submitted = self.inner.proposer.submit(command, tag, room)?;

        // Wait for the reply, until the deadline, or until this replica's disk has stalled and another will lead.
        let (if_queued, if_proposed) = loop {
            let until = deadline.min(Instant::now() + BLOCKED_POLL_INTERVAL);
            match tokio::time::timeout_at(until, &mut submitted.reply).await {
                Ok(Ok(Ok(applied))) if has_client => {
                    self.note_reply();
                    return Ok(applied);
                }
                Ok(reply) => return reply.unwrap_or(Err(ProposalError::Halted)),
                Err(_elapsed) if until == deadline => {
                    break (ProposalError::ExpiredInQueue, ProposalError::Unconfirmed);
                }
                Err(_elapsed) if self.is_blocked() => break (ProposalError::NotLeader, ProposalError::LeaderChanged),
                Err(_elapsed) => {}
            }
        };

        // If the command can still be withdrawn from the queue, it was not applied. Otherwise it may yet commit.
        Err(if submitted.claim.try_claim() { if_queued } else { if_proposed })
    }

    /// Waits until no entry is in flight and no commit across shards is prepared in the shard, and [holds](super::hold)
    /// the shard. `None`: this replica does not lead.
    pub fn hold(&self, duration: Duration, deadline: Instant) -> BoxFuture<'_, Option<(Hold, AppliedReplicaState)>> {
        Box::pin(self.request_hold(duration, false, deadline))
    }

    /// Does the same. With `may_look_ahead`, the hold's state and position may be those of entries in flight.
    pub(in crate::replica) async fn request_hold(
        &self,
        duration: Duration,
        may_look_ahead: bool,
        deadline: Instant,
    ) -> Option<(Hold, AppliedReplicaState)> {
        let (granted, hold) = oneshot::channel();
        let asked = async {
            self.inner.proposer.holds.send(HoldRequest { duration, may_look_ahead, granted }).await.ok()?;
            hold.await.ok()
        };
        tokio::time::timeout_at(deadline, asked).await.ok()?
    }

    /// Proposes the next entry after a pause of proposals, without expiring or evicting any key. Returns whether the
    /// state accepted the entry's first command: a step of a commit across shards, or a mark.
    pub(crate) async fn propose_held(
        &self,
        hold: Hold,
        HeldEntry { commands, tags }: HeldEntry,
        room: WalReservation,
        deadline: Instant,
    ) -> Result<bool, ProposalError> {
        let entry = TimestampedLogCommands { stamp: hold.time, expired_max: 0, eviction: None, commands };
        let (leader, (sender, result)) = (hold.leader, oneshot::channel());
        let done = hold.extend_for_entry().ok_or(ProposalError::NotLeader)?;
        self.inner.counts.record_proposal(1);
        let responder = ProposalCallback(Box::new(move |result: ClientWriteResult<OpenraftTypeConfig>| {
            drop((done, room));
            drop(sender.send(result));
        }));
        let write = self.raft().write(EncodedEntry(encode_tagged_entry(&tags, &entry)));
        write.responder(responder).with_leader(leader).await.or(Err(ProposalError::Halted))?;
        let result = tokio::time::timeout_at(deadline, result).await.or(Err(ProposalError::Unconfirmed))?;
        let applied = result.or(Err(ProposalError::Halted))?.map_err(|error| classify_write_error(&error))?;
        Ok(matches!(
            applied.data[0].result,
            LogCommandResult::TwoPhase { is_accepted: true } | LogCommandResult::Meta { .. }
        ))
    }

    /// Returns the pause that a piece of a commit across shards is owed now, if memory is short.
    pub(crate) fn pause_for_piece(&self) -> Option<Duration> {
        let replica = &self.inner.replica;
        let pause = replica.headroom.pause_after_piece(0)?;
        replica.may_pause(&replica.read_content().state).then_some(pause)
    }

    /// Returns the memory that a command would add if applied now. It is tried on a copy, off the runtime, and keeps
    /// `turn` until it ends, even if the client disconnects.
    pub(crate) async fn measure_growth_in_background(
        &self,
        command: &LogCommand,
        growth_max: u64,
        turn: OwnedMutexGuard<()>,
    ) -> (Result<MemoryGrowth, OverBudget>, OwnedMutexGuard<()>) {
        let budgets = self.inner.replica.capacity.work_budgets().clone();
        let (state, command) = (self.read_applied_state().state.clone(), command.clone());
        let trial = move || {
            Ok::<_, io::Error>((budgets.try_work(|| state.measure_growth_by_dry_run(&command, growth_max)), turn))
        };
        self.inner.replica.blocking_thread().run(trial).await.expect("a panic in a trial is one of its request")
    }

    /// Returns the bytes of the commands that are queued here, or have yet to be committed.
    pub(crate) fn proposed_bytes(&self) -> u64 {
        self.inner.proposer.bytes_in_flight() as u64
    }

    /// Waits until the outcome of every command submitted to this replica is known.
    pub(crate) async fn wait_for_proposals(&self) {
        self.inner.proposer.wait_for_proposals().await;
    }
}
