//! Saves a script the round trip for each of its calls, where a shard's workspace is on another node.
//!
//! The coordinator fetches the script's small keys into a *mirror*, and answers its calls from that. The calls still go to
//! the workspace, many in one message, and only what they do there counts. So a mirror only predicts. It lacks revisions
//! and namespaces, for example, and if one reply turns out different, the script runs again without mirrors.

use std::collections::BTreeSet;

use steadfast_codec::Encode;
use steadfast_codec::types::{Key, ShardId};

use super::keyspace::CrossShardKeyspace;
use super::mirror::{MIRROR_BYTES_MAX, Mirror, Mirrors, Prediction};
use super::workspace::{PartWrite, Workspace, WorkspaceReply, WorkspaceRequest};
use crate::commands::CommandSpec;
use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::request::WriteRequest;
use crate::failure::{Failure, FailureKind};
use crate::keyspace::Keyspace;

/// So few calls for a shard are cheaper than a fetch.
const DIRECT_CALLS: usize = 4;
const FETCH_BYTES_MAX: u64 = 256 << 10;
/// Predicted calls are sent once they and their replies take this many bytes.
const UNSENT_BYTES_MAX: usize = 256 << 10;

/// Ends a script that has seen a wrong reply. Its kind is `Limit`, so that the script cannot catch it.
const MISPREDICTED: Failure = Failure::from_static(FailureKind::Limit, "a reply was mispredicted");

impl CrossShardKeyspace {
    /// Runs a request's scripts with mirrors, and again without them if that gave a wrong reply.
    pub(super) fn run_with_mirrors<T>(&mut self, request: &WriteRequest, mut run: impl FnMut(&mut Self) -> T) -> T {
        // The keys of a session are noted as they are sent.
        if self.writing_for.is_some() {
            return run(self);
        }
        let (savepoint, copied_bytes) = (self.savepoint(), self.budget.copied_bytes);
        let declared = request.calls().flat_map(RedisCall::stored_keys).collect();
        self.mirrors = Some(Mirrors { declared, ..Mirrors::default() });
        let outcome = run(self);
        self.send_predicted_calls();
        if self.mirrors.take().is_some_and(|mirrors| !mirrors.has_mispredicted) || self.interruption.is_some() {
            return outcome;
        }
        self.roll_back_to(savepoint);
        self.budget.copied_bytes = copied_bytes;
        run(self)
    }

    /// Answers `call`, which is `write`, from the mirror of `shard`. `None`: it must be sent at once.
    pub(super) fn predict(
        &mut self,
        shard: ShardId,
        call: &RedisCall,
        write: &PartWrite,
    ) -> Result<Option<RedisReply>, Failure> {
        let reads_other_keys = CommandSpec::by_number(call.operation).is_some_and(|it| it.keys.has_sort_options);
        if self.mirrors.is_none() || call.slot().is_none() || reads_other_keys || !self.is_remote(shard)? {
            return Ok(None);
        }
        let keys: Vec<_> = call.stored_keys().collect();
        self.fetch_if_worthwhile(shard, &keys)?;
        let mirror = self.mirror(shard)?;
        let is_mirrored = mirror.has_all(&keys) && mirror.grown_bytes < MIRROR_BYTES_MAX;
        let Some((outcome, write)) = is_mirrored.then(|| mirror.run(vec![write.clone()])).flatten() else {
            return Ok(None);
        };
        let (prediction, bytes) = (Prediction::from(outcome), write.encoded_len());
        let reply = prediction.reply.clone();
        mirror.written_bytes += if prediction.has_effect { bytes } else { 0 };
        mirror.unsent_bytes += bytes + reply.as_ref().map_or(0, RedisReply::approx_bytes);
        mirror.unsent.push(write);
        mirror.predictions.push(prediction);
        if UNSENT_BYTES_MAX < mirror.unsent_bytes {
            self.send_predicted_calls_to(shard);
        }
        reply.ok_or(MISPREDICTED).map(Some)
    }

    fn mirror(&mut self, shard: ShardId) -> Result<&mut Mirror, Failure> {
        let mirrors = self.mirrors.as_mut().filter(|mirrors| !mirrors.has_mispredicted).ok_or(MISPREDICTED)?;
        Ok(mirrors.by_shard.entry(shard).or_default())
    }

    /// Notes a call for `keys`, and fetches those and the declared ones if more calls are likely to follow.
    fn fetch_if_worthwhile(&mut self, shard: ShardId, keys: &[Key]) -> Result<(), Failure> {
        let mirror = self.mirror(shard)?;
        mirror.calls += 1;
        let is_used_again = |key: &&Key| !mirror.used.insert(Key::clone(key));
        let again: Vec<_> = keys.iter().filter(is_used_again).cloned().collect();
        if mirror.calls <= DIRECT_CALLS {
            return Ok(());
        }
        if mirror.calls == DIRECT_CALLS + 1 {
            let declared = self.mirrors.iter().flat_map(|mirrors| &mirrors.declared);
            let declared = declared.filter(|key| self.owner_of(key.as_bytes()) == shard).cloned().collect();
            if !self.fetch(shard, declared)? {
                // Together they are too large. Each may still be fetched.
                self.mirror(shard)?.asked.clear();
            }
        }
        self.fetch(shard, again).map(drop)
    }

    /// Copies those of `keys` into the mirror that were never asked for. Returns false if they are too large.
    fn fetch(&mut self, shard: ShardId, mut keys: Vec<Key>) -> Result<bool, Failure> {
        let mirror = self.mirror(shard)?;
        keys.retain(|key| mirror.grown_bytes < MIRROR_BYTES_MAX && mirror.asked.insert(key.clone()));
        if keys.is_empty() {
            return Ok(true);
        }
        let request = WorkspaceRequest::Fetch { bytes_max: FETCH_BYTES_MAX, keys: keys.clone() };
        let WorkspaceReply::Fetched(values) = self.ask(shard, &request)? else { return Ok(false) };
        let ((revision, time), release) = (self.revision_and_time(shard), self.release());
        let mirror = self.mirror(shard)?;
        let empty = || (BTreeSet::new(), Workspace::new(Keyspace::new(time, revision), time, release));
        mirror.copies.get_or_insert_with(empty).0.extend(keys.iter().cloned());
        mirror.run(
            keys.into_iter().zip(values).map(|(key, value)| PartWrite::Store { key, value, operation: 0 }).collect(),
        );
        Ok(true)
    }

    /// Brings all workspaces up to date with their mirrors.
    pub(super) fn send_predicted_calls(&mut self) {
        let shards: Vec<_> = self.mirrors.iter().flat_map(|mirrors| mirrors.by_shard.keys().copied()).collect();
        shards.into_iter().for_each(|shard| self.send_predicted_calls_to(shard));
    }

    /// Runs a mirror's calls in the workspace, and compares the replies. A failure to reach it interrupts the request.
    pub(super) fn send_predicted_calls_to(&mut self, shard: ShardId) {
        let has_unsent = |mirrors: &mut Mirrors| mirrors.by_shard.get(&shard).is_some_and(|it| !it.unsent.is_empty());
        // Without the mirrors, these calls do not outdate them.
        let Some(mut mirrors) = self.mirrors.take_if(has_unsent) else { return };
        let mirror = mirrors.by_shard.entry(shard).or_default();
        let (writes, predictions) = (std::mem::take(&mut mirror.unsent), std::mem::take(&mut mirror.predictions));
        (mirror.unsent_bytes, mirror.written_bytes) = (0, 0);
        let outcomes = self.run_writes(shard, writes, 2 * UNSENT_BYTES_MAX);
        mirrors.has_mispredicted |= !outcomes.is_ok_and(|all| all.into_iter().map(Prediction::from).eq(predictions));
        self.mirrors = Some(mirrors);
    }
}
