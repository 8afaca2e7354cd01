//! Divides a request into one request for each of its shards, for a [direct commit](crate::entry::direct), and puts
//! their results together.
//!
//! That works only if no shard needs more from the others than their agreement. A share agrees if its conditions hold
//! and none of its commands fails. What a failure undoes differs from request to request, and is left to the coordinator.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_codec::types::{Key, LogTime, Revision, ShardId};
use steadfast_codec::{CollectMap, Encode, limits};

use super::split::ReplyMerge;
use crate::commands::KeySplit;
use crate::commands::request::begins_with_checkpoint;
use crate::commands::string::set::is_msetex_xx;
use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::reply::{KeyCommandResult, WriteResult};
use crate::entry::request::{Atomicity, KeyCommand, WriteRequest};

/// A request that is divided among several shards.
#[derive(Debug)]
pub struct Shares<'a> {
    request: &'a WriteRequest,
    /// The shard of the request's first key.
    pub home: ShardId,
    pub by_shard: BTreeMap<ShardId, WriteRequest>,
    /// For each of the request's commands, the shards that run it and, for a call that is split, how their replies merge.
    commands: Vec<(Vec<ShardId>, Option<ReplyMerge>)>,
}

/// The result of a share, with its shard's revision and time after it.
pub type ShareResult = (WriteResult, Revision, LogTime);

/// How a request ends if the condition of one of its shares has failed. It changes no key.
#[derive(Debug)]
pub struct Refusal {
    pub result: WriteResult,
    /// The keys that the request would have updated, and that may be missing. Their miss leases are still to be revoked.
    pub keys_to_revoke: BTreeSet<Key>,
    /// Whether the share has missed a key to update, and so might have agreed after a lease's holder had stored it.
    pub has_missed_key: bool,
}

impl<'a> Shares<'a> {
    /// `None`: the request needs the coordinator, only reads, or has one shard.
    pub fn of(request: &'a WriteRequest, owner_of: impl Fn(&[u8]) -> ShardId) -> Option<Self> {
        let is_small =
            request.encoded_len() <= limits::DIRECT_BYTES_MAX && request.keys().nth(limits::DIRECT_KEYS_MAX).is_none();
        let is_plain = request.modifiers.is_none() && !begins_with_checkpoint(&request.commands);
        if !is_small || !is_plain || !request.commands.iter().any(KeyCommand::is_write) {
            return None;
        }
        let home = owner_of(request.keys().next()?);
        let mut shares = Self { request, home, by_shard: BTreeMap::new(), commands: Vec::new() };
        for condition in &request.conditions {
            shares.share_of(owner_of(condition.key.as_bytes())).conditions.push(condition.clone());
        }
        for command in &request.commands {
            let (parts, merge) = match command {
                KeyCommand::Session(_) => return None,
                KeyCommand::Call(call) => divide_call(call, &owner_of)?,
                KeyCommand::Get(_) | KeyCommand::Put { .. } | KeyCommand::Delete(_) | KeyCommand::Increment(_) => {
                    (vec![(owner_of(command.key()?.as_bytes()), command.clone())], None)
                }
            };
            shares.commands.push((parts.iter().map(|(shard, _)| *shard).collect(), merge));
            parts.into_iter().for_each(|(shard, part)| shares.share_of(shard).commands.push(part));
        }
        // These keys are missing if their shares agree, so deleting them only revokes their miss leases.
        for key in request.keys_left_alone(true) {
            shares.share_of(owner_of(key.as_bytes())).commands.push(KeyCommand::Delete(key.clone()));
        }
        let count = u32::try_from(shares.by_shard.len()).ok().filter(|count| 1 < *count)?;
        let keys_to_update = shares.keys_to_update();
        for (shard, share) in &mut shares.by_shard {
            match &mut share.mode {
                Atomicity::Single => return None,
                Atomicity::Transaction { otherwise, read_bytes_max } => {
                    // A share that disagrees is undone, so these only tell whether the keys exist, whatever their types.
                    let own_keys = keys_to_update.iter().filter(|key| owner_of(key.as_bytes()) == *shard);
                    *otherwise = own_keys.cloned().map(KeyCommand::Delete).collect();
                    *read_bytes_max /= count;
                }
                Atomicity::Batch(options) => options.output_bytes_max /= count,
            }
        }
        Some(shares)
    }

    fn share_of(&mut self, shard: ShardId) -> &mut WriteRequest {
        self.by_shard.entry(shard).or_insert_with(|| WriteRequest {
            conditions: Vec::new(),
            commands: smallvec::SmallVec::new(),
            mode: self.request.mode.clone(),
            upload: None,
            modifiers: None,
        })
    }

    /// Returns how the request ends, given the result of a share that disagrees. `None`: the coordinator must run it.
    pub fn refusal_by(&self, shard: ShardId, result: WriteResult) -> Option<Refusal> {
        match (&result, &self.by_shard[&shard].mode) {
            (WriteResult::ConditionFailed { .. }, _) => {
                Some(Refusal { result, keys_to_revoke: BTreeSet::new(), has_missed_key: false })
            }
            (WriteResult::Executed { succeeded: false, results, .. }, Atomicity::Transaction { otherwise, .. }) => {
                let (mut keys_to_revoke, mut has_missed_key) = (self.keys_to_update(), false);
                for (key, result) in otherwise.iter().filter_map(KeyCommand::key).zip(results) {
                    if *result == (KeyCommandResult::Deleted { existed: true }) {
                        keys_to_revoke.remove(key);
                    } else {
                        has_missed_key = true;
                    }
                }
                let result = WriteResult::Executed { succeeded: false, changed: false, results: Default::default() };
                let has_one_branch = self.request.all_commands().count() == self.request.commands.len();
                has_one_branch.then_some(Refusal { result, keys_to_revoke, has_missed_key })
            }
            _ if self.only_call().is_some() && result.call_replies().eq([&RedisReply::Integer(0)]) => {
                let keys_to_revoke = self.keys_to_update();
                Some(Refusal { result, has_missed_key: !keys_to_revoke.is_empty(), keys_to_revoke })
            }
            _ => None,
        }
    }

    fn only_call(&self) -> Option<&RedisCall> {
        self.request.calls().next().filter(|_| (self.request.commands.len(), self.request.conditions.len()) == (1, 0))
    }

    /// Returns the keys that the request updates only if they exist.
    fn keys_to_update(&self) -> BTreeSet<Key> {
        let mut keys: BTreeSet<_> = self.request.keys_left_alone(false).cloned().collect();
        keys.extend(self.only_call().into_iter().filter(|call| is_msetex_xx(call)).flat_map(RedisCall::stored_keys));
        keys
    }

    /// Returns the request's result.
    ///
    /// # Panics
    ///
    /// Unless `results` has one for each share, by which it agrees.
    pub fn merge(&self, results: BTreeMap<ShardId, ShareResult>) -> WriteResult {
        let changed =
            results.values().any(|(result, ..)| matches!(result, WriteResult::Executed { changed: true, .. }));
        let listed = results.into_iter().map(|(shard, (result, revision, log_time))| {
            let WriteResult::Executed { results, .. } = result else { unreachable!("the share has agreed") };
            (shard, (results.into_iter(), revision, log_time))
        });
        let mut listed: BTreeMap<_, _> = listed.collect_map();
        let mut next = |shard: &ShardId| {
            let (results, revision, log_time) = listed.get_mut(shard).expect("each share has a result");
            let result = results.next().expect("each command has a result");
            if let KeyCommandResult::Output(_) = result {
                return result;
            }
            KeyCommandResult::OfShard { result: result.into(), revision: *revision, log_time: *log_time }
        };
        let results = self.commands.iter().map(|(shards, merge)| {
            let Some(merge) = merge else { return next(&shards[0]) };
            let replies = WriteResult::executed(shards.iter().map(&mut next)).into_call_replies();
            KeyCommandResult::Output(merge.merge(replies.expect("they ran")))
        });
        WriteResult::Executed { succeeded: true, changed, results: results.collect() }
    }
}

/// The commands that shards run in place of a call, and how their replies merge if there are several.
type DividedCall = (Vec<(ShardId, KeyCommand)>, Option<ReplyMerge>);

fn divide_call(call: &RedisCall, owner_of: impl Fn(&[u8]) -> ShardId) -> Option<DividedCall> {
    // The memory that a part will add is reserved only until it is prepared, so it must be small.
    if call.as_script().is_some() || call.copies_stored_data() || 0 < call.padded_bytes_max() {
        return None;
    }
    if let Some(shard) = call.only_shard(&owner_of) {
        return Some((vec![(shard, KeyCommand::Call(call.clone()))], None));
    }
    let (parts, merge) = call.keys().next().and_then(|_| call.split(&owner_of))?;
    let parts = parts.into_iter().map(|(shard, part)| (shard, KeyCommand::Call(part)));
    match merge {
        ReplyMerge::Values(_) | ReplyMerge::Sum | ReplyMerge::AllOrNothing => Some((parts.collect(), Some(merge))),
        ReplyMerge::Streams | ReplyMerge::FirstFound => None,
    }
}

impl WriteRequest {
    /// Whether this share of a direct commit, which has had `result`, lets the commit go on.
    pub fn agrees_by(&self, result: &WriteResult) -> bool {
        let agrees = |(call, reply): (&RedisCall, &RedisReply)| {
            reply.failure().is_none()
                && !(call.key_split() == Some(KeySplit::AllOrNothing) && *reply == RedisReply::Integer(0))
        };
        matches!(result, WriteResult::Executed { succeeded: true, results, .. } if results.len() == self.commands.len())
            && self.calls().zip(result.call_replies()).all(agrees)
    }
}
