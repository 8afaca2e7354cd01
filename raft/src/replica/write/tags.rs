//! Which tagged writes may be proposed, and how their tags get into the entry (decision 3).

use steadfast_codec::types::{LeaderTerm, ReleaseVersion};
use steadfast_codec::{Encode, Feature, Formatted, layout};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::call::ScriptPublishedMessage;
use steadfast_state::entry::codec::AnyWriteResult;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::tag::{TaggedCommand, TaggedResult, WriteTag};
use steadfast_state::machine::effects::ScriptOutcome;

use crate::replica::Shard;
use crate::replica::machine::SharedReplicaState;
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

impl SharedReplicaState {
    /// Returns the tags by which senders can look up the outcomes of an entry's commands. Scripts' results take up to
    /// `room_bytes`, which is reduced by their size.
    pub(super) fn tag_commands(
        &self,
        commands: &[LogCommand],
        tags: impl Iterator<Item = Option<TermTag>>,
        script_replies: &mut [Option<ScriptOutcome>],
        room_bytes: &mut usize,
    ) -> Vec<TaggedCommand> {
        let mut tagged = Vec::with_capacity(commands.len());
        for (position, (command, tag)) in (0..).zip(commands.iter().zip(tags)) {
            let Some(TermTag { tag, .. }) = tag else { continue };
            let Some(reply) = script_replies.get_mut(usize::from(position)).and_then(Option::as_mut) else {
                tagged.push(TaggedCommand { position, tag, result: TaggedResult::OfCommand });
                continue;
            };
            let (Some(result), Some(writes)) = (reply.write_result_mut(), command.as_write_request()) else { continue };
            // The commit of an upload names no release.
            let release = writes.release().unwrap_or_else(|| self.read_content().state.keyspace().release());
            let has_written = !writes.commands.is_empty() || writes.upload.is_some();
            // A script without an effect can simply run again.
            if has_written || result.has_published() && release.has(Feature::LoggedMessages) {
                let result = self.precomputed_result((tag, result), release, room_bytes);
                tagged.push(TaggedCommand { position, tag, result });
            }
        }
        tagged
    }

    /// Returns a result as its entry holds it, and reduces `room_bytes` by its size. Its messages move to the entry, if
    /// all nodes take them from there.
    fn precomputed_result(
        &self,
        (tag, result): (WriteTag, &mut WriteResult),
        release: ReleaseVersion,
        room_bytes: &mut usize,
    ) -> TaggedResult {
        let mut fits = |bytes| room_bytes.checked_sub(bytes).map(|left| *room_bytes = left).is_some();
        let mut messages = if release.has(Feature::LoggedMessages) { result.take_messages() } else { Vec::new() };
        let count = u32::try_from(messages.len()).expect("a script's messages are bounded");
        if 0 < count && !fits(messages.iter().map(ScriptPublishedMessage::encoded_size).sum()) {
            self.messages.lock().expect_oversized(tag.id, std::mem::take(&mut messages));
        }
        let result = fits(Formatted(AnyWriteResult, &*result).encoded_len()).then(|| Box::new(result.clone()));
        match result {
            result if 0 < count => TaggedResult::Publishing { count, messages, result },
            Some(result) => TaggedResult::Precomputed(result),
            None => TaggedResult::TooLarge,
        }
    }
}

impl Shard {
    /// Returns the tag of a request across shards, for the entry that commits it. See [`TaggedResult::Precomputed`].
    pub(crate) fn tag_result(
        &self,
        (tag, result): (WriteTag, &mut WriteResult),
        release: ReleaseVersion,
        room_bytes: &mut usize,
    ) -> TaggedCommand {
        let result = self.inner.replica.precomputed_result((tag, result), release, room_bytes);
        TaggedCommand { position: 0, tag, result }
    }
}
