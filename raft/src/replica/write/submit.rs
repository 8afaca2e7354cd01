//! Where a command enters a shard.

use std::io;
use std::sync::Arc;

use steadfast_codec::limits;
use steadfast_state::entry::Command;
use steadfast_state::machine::Growth;
use tokio::time::Instant;

use super::propose::{Done, ProposalError};
use crate::mutant::Mutant;
use crate::replica::Shard;
use crate::wal::Room;

impl Shard {
    /// Proposes a command that the log has room for, and waits for its reply.
    pub async fn write(
        &self,
        mut command: Command,
        room: Room,
        deadline: Instant,
    ) -> Result<Done, ProposalError> {
        if Mutant::CasBeforeReplication.is_on()
            && let Command::Write(request) = &mut command
            && request.batch_options().is_none()
            && self.content().state.conditions_hold(request)
        {
            request.conditions.clear();
        }
        let submitted = self.inner.proposer.submit(command, room)?;
        match tokio::time::timeout_at(deadline, submitted.reply).await {
            Ok(reply) => reply.unwrap_or(Err(ProposalError::Halted)),
            Err(_elapsed) if submitted.ticket.take() => Err(ProposalError::Withdrawn),
            Err(_elapsed) => Err(ProposalError::Unconfirmed),
        }
    }

    /// Returns what a command would add if it were applied now. It is tried on a copy, off the runtime if it is slow.
    pub async fn growth(&self, command: &Command) -> Growth {
        let state = self.content().state.clone();
        if state.command_steps(command) <= limits::QUICK_STEPS_MAX {
            return state.growth(command);
        }
        let (permit, command) =
            (Arc::clone(&self.inner.long_reads).acquire_owned().await, command.clone());
        let trial = self.inner.replica.thread().run(move || {
            // Held here because the work continues if the client disconnects.
            let _permit = permit;
            Ok::<_, io::Error>(state.growth(&command))
        });
        trial.await.expect("a panic in a trial is one of its request")
    }

    /// Waits until the outcome of every command proposed here is known.
    pub async fn settled(&self) {
        self.inner.proposer.settled().await;
    }
}
