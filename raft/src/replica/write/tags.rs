//! Which tagged writes may be proposed, and how their tags get into the entry (decision 3).

use steadfast_codec::types::LeaderTerm;
use steadfast_codec::{Encode, Formatted, layout};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::codec::AnyWriteResult;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::tag::{TaggedCommand, TaggedResult, WriteTag};
use steadfast_state::machine::effects::ScriptOutcome;

use crate::replica::outcomes::WriteOutcomes;

/// A tag, which identifies one attempt of a write, and the only term in which that write may enter the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermTag {
    pub term: LeaderTerm,
    pub tag: WriteTag,
}

layout!(struct TermTag { term, tag });

impl TermTag {
    /// Whether a leader of `term` may propose the tagged write. If not, the write's sender may already have been told
    /// that it was not applied.
    pub(crate) fn is_valid(self, term: LeaderTerm, outcomes: &WriteOutcomes) -> bool {
        self.term == term && !outcomes.is_revoked(self.tag.id)
    }
}

/// Returns the tags by which senders can look up the outcomes of an entry's commands. Scripts' results take up to
/// `room_bytes`, which is reduced by their size.
pub(super) fn tag_commands(
    commands: &[LogCommand],
    tags: impl Iterator<Item = Option<TermTag>>,
    script_replies: &[Option<ScriptOutcome>],
    room_bytes: &mut usize,
) -> Vec<TaggedCommand> {
    let mut tagged = Vec::with_capacity(commands.len());
    for (position, (command, tag)) in (0..).zip(commands.iter().zip(tags)) {
        let Some(TermTag { tag, .. }) = tag else { continue };
        let result = match script_replies.get(usize::from(position)).and_then(Option::as_ref) {
            None => TaggedResult::OfCommand,
            // A script that wrote nothing can simply run again.
            Some(_) if command.as_write_request().is_some_and(|it| it.commands.is_empty() && it.upload.is_none()) => {
                continue;
            }
            Some(reply) => {
                let Some(result) = reply.write_result() else { continue };
                precomputed_result(result, room_bytes)
            }
        };
        tagged.push(TaggedCommand { position, tag, result });
    }
    tagged
}

/// Returns a result as its entry holds it, and reduces `room_bytes` by its size.
pub(crate) fn precomputed_result(result: &WriteResult, room_bytes: &mut usize) -> TaggedResult {
    let Some(left) = room_bytes.checked_sub(Formatted(AnyWriteResult, result).encoded_len()) else {
        return TaggedResult::TooLarge;
    };
    *room_bytes = left;
    TaggedResult::Precomputed(Box::new(result.clone()))
}
