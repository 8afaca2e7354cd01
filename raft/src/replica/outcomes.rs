//! The results of tagged writes, which every replica keeps until their senders have them (decision 3).
//!
//! They are no part of the state: a replica that starts from a snapshot lacks those before it, and says so.
//!
//! # Invariant
//!
//! [`WriteOutcomes::find`] says `NotApplied` only if no entry that this replica's state reflects has that tag.

use std::collections::{BTreeMap, VecDeque};

use steadfast_codec::limits;
use steadfast_codec::types::{BootNumber, LogPosition, LogTime, NodeId, Revision};
use steadfast_state::entry::reply::{LogCommandReply, LogCommandResult, WriteResult};
use steadfast_state::entry::tag::{TaggedCommand, TaggedResult, WriteId, WriteTag};
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

/// What became of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome<T> {
    Applied(T),
    NotApplied,
    /// The write may have been applied, but this replica does not have its result.
    Forgotten,
}

impl<T> WriteOutcome<T> {
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> WriteOutcome<U> {
        match self {
            Self::Applied(result) => WriteOutcome::Applied(convert(result)),
            Self::NotApplied => WriteOutcome::NotApplied,
            Self::Forgotten => WriteOutcome::Forgotten,
        }
    }
}

/// A write's result, with the shard's revision and time after the write.
pub(crate) type AppliedResult = (WriteResult, Revision, LogTime);

#[derive(Debug, Default)]
pub(crate) struct WriteOutcomes {
    /// The last entry of the snapshot that the state comes from.
    snapshot: Option<LogPosition>,
    senders: BTreeMap<NodeId, SenderOutcomes>,
    /// For each node, the newest write attempt that it has given up: neither that attempt nor an older one may be
    /// proposed.
    revoked: BTreeMap<NodeId, (BootNumber, u64)>,
}

/// The results of the writes of one process of one node, by the writes' sequence numbers. `None`: the result was too
/// large for the log.
#[derive(Debug)]
struct SenderOutcomes {
    boot: BootNumber,
    /// The results by ascending sequence. They mostly come in that order.
    results: VecDeque<(u64, Option<AppliedResult>)>,
    bytes: usize,
    /// Results below this sequence may have been dropped.
    kept_from: u64,
    last_applied_at: Instant,
}

impl WriteOutcomes {
    /// Notes that this replica did not apply the entries up to `position` itself.
    pub(super) fn skip_to(&mut self, position: Option<LogPosition>) {
        self.snapshot = position;
    }

    /// Keeps the results of an entry that was just applied.
    pub(super) fn record(&mut self, tags: &[TaggedCommand], replies: &[LogCommandReply]) {
        let now = Instant::now();
        for TaggedCommand { position, tag, result } in tags {
            let reply = &replies[usize::from(*position)];
            let result = match (result, &reply.result) {
                (TaggedResult::Precomputed(result), found) if found.is_accepted() => Some(WriteResult::clone(result)),
                (TaggedResult::TooLarge, found) if found.is_accepted() => None,
                (TaggedResult::Publishing { result, .. }, found) if found.is_accepted() => result.as_deref().cloned(),
                (TaggedResult::OfCommand, LogCommandResult::Write(result)) => Some(result.clone()),
                (TaggedResult::Precomputed(result), LogCommandResult::Locked)
                    if Mutant::ScriptIgnoresLocks.is_enabled() =>
                {
                    Some(WriteResult::clone(result))
                }
                // It was refused, and may be sent again.
                _ => continue,
            };
            self.insert(*tag, result.map(|result| (result, reply.applied, reply.log_time)), now);
        }
        self.shrink_to_limit();
    }

    fn insert(&mut self, WriteTag { id, older_pending }: WriteTag, result: Option<AppliedResult>, now: Instant) {
        let sender = self.senders.entry(id.node).or_insert_with(|| SenderOutcomes::new(id.boot, now));
        if id.boot < sender.boot {
            return;
        }
        if sender.boot < id.boot {
            *sender = SenderOutcomes::new(id.boot, now);
        }
        sender.drop_below(id.sequence.saturating_sub(older_pending.into()));
        sender.bytes += approx_bytes(result.as_ref());
        let earlier = sender.results.iter().rposition(|(sequence, _)| *sequence < id.sequence);
        sender.results.insert(earlier.map_or(0, |at| at + 1), (id.sequence, result));
        sender.last_applied_at = now;
    }

    /// Drops the oldest write results of the sending process that has the most bytes, until all fit the memory limit.
    /// One result may exceed it.
    fn shrink_to_limit(&mut self) {
        while limits::OUTCOMES_BYTES_MAX < self.senders.values().map(|it| it.bytes).sum() {
            let newest = self.senders.values().map(|it| it.last_applied_at).max();
            let has_spare =
                |it: &&mut SenderOutcomes| usize::from(Some(it.last_applied_at) == newest) < it.results.len();
            let Some(sender) = self.senders.values_mut().filter(has_spare).max_by_key(|it| it.bytes) else { return };
            let &(oldest, _) = sender.results.front().expect("it has one to spare");
            sender.drop_below(oldest + 1);
        }
    }

    /// Drops the write results of sending processes that have been idle for longer than any request waits.
    pub(super) fn expire(&mut self) {
        for sender in self.senders.values_mut() {
            if let Some(&(newest, _)) = sender.results.back()
                && limits::TIMEOUT_MAX < sender.last_applied_at.elapsed()
            {
                sender.drop_below(newest + 1);
                sender.results.shrink_to_fit();
            }
        }
    }

    /// Looks up a write that can only be in the log after `sent_after`, in the same term.
    pub(crate) fn find(&self, id: WriteId, sent_after: LogPosition) -> WriteOutcome<AppliedResult> {
        let sender = self.senders.get(&id.node).filter(|it| id.boot <= it.boot);
        let is_dropped = sender.is_some_and(|it| id.boot < it.boot || id.sequence < it.kept_from);
        match sender.filter(|it| it.boot == id.boot).and_then(|it| it.get(id.sequence)) {
            Some(result) => result.clone().map_or(WriteOutcome::Forgotten, WriteOutcome::Applied),
            // Positions are ordered by term first, so this holds whenever the snapshot could contain the write.
            None if is_dropped || Some(sent_after) < self.snapshot => WriteOutcome::Forgotten,
            None => WriteOutcome::NotApplied,
        }
    }

    /// Keeps the write attempt `id`, and its sender's older attempts, from being proposed by this replica.
    pub(crate) fn revoke(&mut self, id: WriteId) {
        let newest = self.revoked.entry(id.node).or_insert((id.boot, id.sequence));
        *newest = (id.boot, id.sequence).max(*newest);
    }

    pub(super) fn is_revoked(&self, id: WriteId) -> bool {
        self.revoked.get(&id.node).is_some_and(|newest| (id.boot, id.sequence) <= *newest)
    }
}

impl SenderOutcomes {
    fn new(boot: BootNumber, now: Instant) -> Self {
        Self { boot, results: VecDeque::new(), bytes: 0, kept_from: 0, last_applied_at: now }
    }

    fn drop_below(&mut self, sequence: u64) {
        self.kept_from = self.kept_from.max(sequence);
        while let Some((_, oldest)) = self.results.pop_front_if(|(oldest, _)| *oldest < sequence) {
            self.bytes -= approx_bytes(oldest.as_ref());
        }
    }

    fn get(&self, sequence: u64) -> Option<&Option<AppliedResult>> {
        let at = self.results.binary_search_by_key(&sequence, |(sequence, _)| *sequence).ok()?;
        Some(&self.results[at].1)
    }
}

fn approx_bytes(result: Option<&AppliedResult>) -> usize {
    size_of::<AppliedResult>() + result.map_or(0, |(result, ..)| result.weighed_bytes(limits::REPLY_ITEM_BYTES))
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::LeaderTerm;
    use steadfast_state::entry::call::RedisReply;
    use steadfast_state::entry::reply::KeyCommandResult;

    use super::*;

    fn id(boot: u64, sequence: u64) -> WriteId {
        WriteId { node: NodeId(1), boot: BootNumber(boot), sequence }
    }

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term: LeaderTerm { number: term, ..LeaderTerm::default() }, index }
    }

    fn apply(outcomes: &mut WriteOutcomes, id: WriteId, older_pending: u32, bytes: usize) {
        let result = WriteResult::executed([KeyCommandResult::Output(RedisReply::Bytes(vec![0; bytes].into()))]);
        let (applied, log_time) = (Revision(id.sequence), LogTime(0));
        let reply = LogCommandReply { result: LogCommandResult::Write(result), applied, log_time };
        let tagged =
            TaggedCommand { position: 0, tag: WriteTag { id, older_pending }, result: TaggedResult::OfCommand };
        outcomes.record(&[tagged], &[reply]);
    }

    /// Returns `A`, `N` or `F` for each of the first attempts of a boot.
    fn summary(outcomes: &WriteOutcomes, boot: u64) -> String {
        let letter = |sequence| match outcomes.find(id(boot, sequence), at(2, 10)) {
            WriteOutcome::Applied((_, revision, _)) => {
                assert_eq!(revision, Revision(sequence));
                'A'
            }
            WriteOutcome::NotApplied => 'N',
            WriteOutcome::Forgotten => 'F',
        };
        (0..5).map(letter).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn dropped_result_is_never_reported_as_not_applied() {
        let mut outcomes = WriteOutcomes::default();
        apply(&mut outcomes, id(1, 0), 0, 1);
        apply(&mut outcomes, id(1, 2), 2, 1);
        assert_eq!(summary(&outcomes, 1), "ANANN");
        apply(&mut outcomes, id(1, 3), 2, 1);
        assert_eq!(summary(&outcomes, 1), "FNAAN", "acknowledged");
        apply(&mut outcomes, id(1, 4), 3, limits::OUTCOMES_BYTES_MAX);
        assert_eq!(summary(&outcomes, 1), "FFFFA", "displaced");
        tokio::time::advance(2 * limits::TIMEOUT_MAX).await;
        outcomes.expire();
        assert_eq!(summary(&outcomes, 1), "FFFFF", "expired");
        assert_eq!(outcomes.senders[&NodeId(1)].bytes, 0);
        assert_eq!(summary(&outcomes, 2), "NNNNN");
        apply(&mut outcomes, id(2, 0), 0, 1);
        apply(&mut outcomes, id(1, 1), 0, 1);
        assert_eq!([summary(&outcomes, 1), summary(&outcomes, 2)], ["FFFFF", "ANNNN"], "restarted");
    }

    #[test]
    fn result_that_was_made_for_a_refused_entry_is_not_kept() {
        let result = TaggedResult::Precomputed(WriteResult::executed([]).into());
        let tagged = [TaggedCommand { position: 0, tag: WriteTag { id: id(1, 0), older_pending: 0 }, result }];
        for (result, expected) in [
            (LogCommandResult::Locked, "NNNNN"),
            (LogCommandResult::TwoPhase { is_accepted: false }, "NNNNN"),
            (LogCommandResult::TwoPhase { is_accepted: true }, "ANNNN"),
        ] {
            let mut outcomes = WriteOutcomes::default();
            outcomes.record(&tagged, &[LogCommandReply { result, applied: Revision(0), log_time: LogTime(0) }]);
            assert_eq!(summary(&outcomes, 1), expected);
        }
    }

    #[test]
    fn write_that_a_snapshot_may_hold_is_forgotten() {
        let mut outcomes = WriteOutcomes::default();
        for (snapshot, expected) in
            [(at(1, 99), "NNNNN"), (at(2, 10), "NNNNN"), (at(2, 11), "FFFFF"), (at(3, 11), "FFFFF")]
        {
            outcomes.skip_to(Some(snapshot));
            assert_eq!(summary(&outcomes, 1), expected, "{snapshot}");
        }
    }
}
