//! A *wave* is those of a pipeline's commands that run together. This module plans which, and where (decision 23).
//!
//! ```text
//!   shards of the commands   1 1 2 3 1 4
//!   in the order sent        one wave: one commit across shards, or one read of them all at one instant
//!   in order per shard       one wave: 1 1 1 | 2 | 3 | 4, side by side
//! ```

use steadfast_codec::limits;
use steadfast_config::PipelineOrder;
use steadfast_service::commands::placement::CallPlacement;

use super::batch::{PipelinedCall, can_be_outer_reads};

/// Writes that change shards at most this often go to one shard after another: a commit across shards takes three
/// entries in a row too, and pauses its shards.
const SHARD_CHANGES_MAX: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(super) struct WavePlanner<F> {
    pub(super) place: F,
    pub(super) order: PipelineOrder,
    /// Whether any script may use any shard.
    pub(super) scripts_cross: bool,
    /// Whether commands for different shards may share a batch.
    pub(super) may_gather: bool,
    pub(super) takes_outer_reads: bool,
}

impl<F: Fn(&PipelinedCall) -> CallPlacement> WavePlanner<F> {
    /// Returns where each of the first commands goes: those that run together next.
    pub(super) fn destinations(&self, commands: &[PipelinedCall]) -> Vec<CallPlacement> {
        let Some(first) = commands.first() else { return Vec::new() };
        let is_unordered = |it: &&PipelinedCall| match self.order {
            PipelineOrder::Connection => first.split_from.is_some() && it.split_from == first.split_from,
            PipelineOrder::Shard => !self.scripts_cross || it.call.as_script().is_none(),
        };
        let placements = commands.iter().take_while(is_unordered).map(&self.place);
        let side_by_side: Vec<_> = placements.take_while(|it| *it != CallPlacement::SeveralShards).collect();
        if side_by_side.is_empty() { self.one_batch(commands) } else { side_by_side }
    }

    /// Puts the commands that run together next into a single batch, which keeps them in order.
    fn one_batch(&self, commands: &[PipelinedCall]) -> Vec<CallPlacement> {
        let whole = commands.iter().take(limits::BATCH_CALLS_MAX).take_while(|it| it.split_from.is_none());
        let commands = &commands[..whole.count().max(1)];
        self.with_outer_reads(commands).unwrap_or_else(|| self.first_reads_or_writes(commands))
    }

    /// Returns the destinations of one batch that has all writes, and the reads before them. It has those after them too,
    /// if that adds no shard.
    fn with_outer_reads(&self, commands: &[PipelinedCall]) -> Option<Vec<CallPlacement>> {
        let first = commands.iter().position(|it| it.summary.is_write).filter(|_| self.takes_outer_reads)?;
        let end = commands.iter().rposition(|it| it.summary.is_write)? + 1;
        let placement = *self.first_reads_or_writes(&commands[first..]).get(end - first - 1)?;
        let fit = |reads: &[PipelinedCall]| {
            can_be_outer_reads(reads)
                && (placement == CallPlacement::SeveralShards && self.may_gather
                    || reads.iter().all(|it| (self.place)(it) == placement))
        };
        let count = if fit(&commands[end..]) { commands.len() } else { end };
        fit(&commands[..first]).then(|| vec![placement; count])
    }

    fn first_reads_or_writes(&self, commands: &[PipelinedCall]) -> Vec<CallPlacement> {
        let count = if commands[0].summary.is_write {
            commands.iter().rposition(|it| it.summary.is_write).map_or(1, |last| last + 1)
        } else {
            commands.iter().take_while(|it| !it.summary.is_write).count()
        };
        let placements: Vec<_> = commands[..count].iter().map(&self.place).collect();
        let first = placements[0];
        if first == CallPlacement::SeveralShards {
            return vec![CallPlacement::SeveralShards; if self.may_gather { count } else { 1 }];
        }
        let on_first = placements.iter().take_while(|it| **it == first).count();
        let is_cheaper_in_turns = || {
            commands[0].summary.is_write
                && !placements.contains(&CallPlacement::SeveralShards)
                && placements.windows(2).filter(|pair| pair[0] != pair[1]).count() <= SHARD_CHANGES_MAX
        };
        if on_first == count || !self.may_gather || is_cheaper_in_turns() {
            vec![first; on_first]
        } else {
            vec![CallPlacement::SeveralShards; count]
        }
    }
}
