//! Where a command enters a shard.

use std::io;
use std::sync::Arc;

use steadfast_codec::limits;
use steadfast_state::entry::LogCommand;
use steadfast_state::machine::MemoryGrowth;
use tokio::time::Instant;

use super::propose::{AppliedProposal, ProposalError};
use super::tags::TermTag;
use crate::mutant::Mutant;
use crate::replica::Shard;
use crate::wal::WalReservation;

impl Shard {
    /// Proposes a command that has a log reservation, and waits for its reply.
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
        let submitted = self.inner.proposer.submit(command, tag, room)?;
        match tokio::time::timeout_at(deadline, submitted.reply).await {
            Ok(reply) => reply.unwrap_or(Err(ProposalError::Halted)),
            Err(_elapsed) if submitted.claim.try_claim() => Err(ProposalError::ExpiredInQueue),
            Err(_elapsed) => Err(ProposalError::Unconfirmed),
        }
    }

    /// Returns what a command would add if it were applied now. It is tried on a copy, off the runtime if it is slow.
    pub(crate) async fn estimate_growth(&self, command: &LogCommand) -> MemoryGrowth {
        let state = self.read_applied_state().state.clone();
        if state.estimate_command_steps(command) <= limits::QUICK_STEPS_MAX {
            return state.measure_growth_by_dry_run(command);
        }
        let (permit, command) = (Arc::clone(&self.inner.long_reads).acquire_owned().await, command.clone());
        let trial = self.inner.replica.blocking_thread().run(move || {
            // Held here because the work continues if the client disconnects.
            let _permit = permit;
            Ok::<_, io::Error>(state.measure_growth_by_dry_run(&command))
        });
        trial.await.expect("a panic in a trial is one of its request")
    }

    /// Waits until the outcome of every command proposed here is known.
    pub(crate) async fn wait_for_proposals(&self) {
        self.inner.proposer.wait_for_proposals().await;
    }
}
