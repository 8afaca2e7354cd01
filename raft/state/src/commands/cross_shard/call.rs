//! Runs one call across shards, in the first way that fits it:
//!
//! | Its keys | It runs | The shards log |
//! |---|---|---|
//! | are on one shard | there | the call |
//! | are independent | [split](super::split) | its parts |
//! | are those of `LMOVE` or `SMOVE` | as a removal and an insertion | those |
//! | are any others | on copies of them | the values that it stored |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use steadfast_codec::types::{LogTime, Revision, ShardId};

use super::keyspace::{CrossShardKeyspace, Interruption, too_large_to_copy};
use super::split::ReplyMerge;
use super::workspace::{ExpiringValue, PartWrite, PartWriteResult, reply_of};
use crate::commands::key::sort;
use crate::commands::list::pop::{LPOP, RPOP};
use crate::commands::list::push::{LPUSH, RPUSH};
use crate::commands::set::change::{SADD, SREM};
use crate::commands::set::get::{SCARD, SISMEMBER};
use crate::commands::string::set::is_msetex_xx;
use crate::commands::{CommandSpec, KeySplit, run_call};
use crate::context::CommandContext;
use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::request::{BatchExecutionContext, WriteRequest};
use crate::failure::Failure;
use crate::keyspace::AppliedKeyChanges;
use crate::keyspace::access_stats::key_hash;
use crate::keyspace::event::{KeyEffect, KeyEvent};
use crate::keyspace::stored::StoredKeyValue;

impl CrossShardKeyspace {
    /// Runs a call that is no script. A call that fails has changed nothing.
    pub(crate) fn run_call(&mut self, call: &RedisCall, context: CommandContext) -> RedisReply {
        if let Some(shard) = call.only_shard(|key| self.owner_of(key)) {
            return self.run_on(shard, call, context).unwrap_or_else(RedisReply::from);
        }
        let savepoint = self.savepoint();
        let output = self.run_across(call, context).and_then(|it| context.reply_budget().check(it));
        let is_refused = output == Ok(RedisReply::Integer(0)) && call.key_split() == Some(KeySplit::AllOrNothing);
        if output.is_err() || is_refused {
            self.roll_back_to(savepoint);
        }
        if is_refused && is_msetex_xx(call) {
            return self.revoke_leases(call, context).and(output).unwrap_or_else(RedisReply::from);
        }
        output.unwrap_or_else(RedisReply::from)
    }

    /// Keeps only those parts of a refused update that miss a key. They store nothing, and revoke miss leases.
    fn revoke_leases(&mut self, update: &RedisCall, context: CommandContext) -> Result<(), Failure> {
        for (shard, part) in update.split(|key| self.owner_of(key)).into_iter().flat_map(|(parts, _)| parts) {
            let (savepoint, write) = (self.savepoint(), self.call_as_write(&part, context));
            let reply = self.run_writes(shard, vec![write], usize::MAX).map(|mut it| it.pop().and_then(reply_of));
            // A part that has found all its keys has stored them, or was refused for a limit.
            if reply != Ok(Some(RedisReply::Integer(0))) {
                self.roll_back_to(savepoint);
            }
            reply?;
        }
        Ok(())
    }

    /// Runs calls that have one shard each, with one message per shard. `None` stands for a call that did not run,
    /// because the earlier replies were too large.
    pub(super) fn run_side_by_side(
        &mut self,
        calls: &[(ShardId, &RedisCall)],
        mut context: CommandContext,
    ) -> Result<Vec<Option<RedisReply>>, Failure> {
        let mut by_shard = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
        for (position, (shard, call)) in calls.iter().enumerate() {
            let (positions, writes) = by_shard.entry(*shard).or_default();
            positions.push(position);
            writes.push(self.call_as_write(call, context));
            context = context.for_next_call(context.reply_bytes_max);
        }
        let (mut replies, mut bytes) = (vec![None; calls.len()], 0);
        for (shard, (positions, writes)) in by_shard {
            let Some(left) = context.reply_bytes_max.checked_sub(bytes) else { break };
            for (position, outcome) in positions.into_iter().zip(self.run_writes(shard, writes, left)?) {
                replies[position] = reply_of(outcome);
                bytes += replies[position].as_ref().map_or(0, |it| it.weighed_bytes(context.item_bytes_min));
            }
        }
        Ok(replies)
    }

    /// Runs a call on `shard`, and returns the call's failure as an error.
    pub(crate) fn run_on(
        &mut self,
        shard: ShardId,
        call: &RedisCall,
        context: CommandContext,
    ) -> Result<RedisReply, Failure> {
        let write = self.call_as_write(call, context);
        let reply = match self.predict(shard, call, &write)? {
            None => self.run_writes(shard, vec![write], usize::MAX)?.pop().and_then(reply_of),
            predicted => predicted,
        };
        let reply = reply.ok_or_else(|| self.interrupt(Interruption::WorkspaceLost))?;
        if let RedisReply::Failed(why) = reply { Err(why) } else { Ok(reply) }
    }

    fn call_as_write(&self, call: &RedisCall, context: CommandContext) -> PartWrite {
        let narrow = |limit: usize| u32::try_from(limit).unwrap_or(u32::MAX);
        let options = BatchExecutionContext {
            release: self.release(),
            output_bytes_max: narrow(context.reply_bytes_max),
            item_bytes_min: context.item_bytes_min,
            visits_max: narrow(context.visits_max),
            value_bytes_max: narrow(context.value_bytes_max),
            seed: context.seed,
            ..BatchExecutionContext::default()
        };
        PartWrite::Request(WriteRequest::batch(Vec::new(), [call.clone()], options))
    }

    fn run_across(&mut self, call: &RedisCall, context: CommandContext) -> Result<RedisReply, Failure> {
        if call.slot().is_none() {
            let owners: Option<BTreeSet<_>> =
                call.deleted_slots().map(|slots| slots.slots().map(|slot| self.owner_of_slot(slot)).collect());
            let is_concerned = |shard: &&ShardId| owners.as_ref().is_none_or(|owners| owners.contains(*shard));
            let shards = self.cursors().shards().iter().filter(is_concerned);
            let parts = shards.map(|shard| (*shard, call.clone())).collect();
            return self.run_parts(parts, &ReplyMerge::Sum, context);
        }
        if let Some((parts, merge)) = call.split(|key| self.owner_of(key)) {
            return self.run_parts(parts, &merge, context);
        }
        let is_left = |end: &Bytes| end.eq_ignore_ascii_case(b"LEFT");
        match (call.name(), &call.args[..]) {
            ("LMOVE" | "BLMOVE", [_, _, from, to, ..]) => {
                let (pop, push) =
                    (if is_left(from) { &LPOP } else { &RPOP }, if is_left(to) { &LPUSH } else { &RPUSH });
                self.move_item(call, pop, push, context)
            }
            ("RPOPLPUSH" | "BRPOPLPUSH", _) => self.move_item(call, &RPOP, &LPUSH, context),
            ("SMOVE", _) => self.move_member(call, context),
            _ => self.run_on_copies(call, context),
        }
    }

    fn run_parts(
        &mut self,
        parts: Vec<(ShardId, RedisCall)>,
        merge: &ReplyMerge,
        mut context: CommandContext,
    ) -> Result<RedisReply, Failure> {
        let mut replies = Vec::with_capacity(parts.len());
        for (shard, part) in parts {
            let reply = self.run_on(shard, &part, context)?;
            if merge.ends_at(&reply) {
                return Ok(reply);
            }
            context.reply_bytes_max = context.bytes_left_after(&reply);
            replies.push(reply);
        }
        Ok(merge.merge(replies))
    }

    /// Runs an operation whose first argument is its key, in the database of `call`.
    fn run_step(
        &mut self,
        call: &RedisCall,
        operation: &CommandSpec,
        args: &[&Bytes],
        context: CommandContext,
    ) -> Result<RedisReply, Failure> {
        let step = RedisCall::of(operation, call.db, args.iter().copied().cloned().collect());
        self.run_on(self.owner_of(args[0]), &step, context)
    }

    fn move_item(
        &mut self,
        call: &RedisCall,
        pop: &CommandSpec,
        push: &CommandSpec,
        context: CommandContext,
    ) -> Result<RedisReply, Failure> {
        let popped = self.run_step(call, pop, &[&call.args[0]], context)?;
        if let RedisReply::Bytes(item) = &popped {
            self.run_step(call, push, &[&call.args[1], item], context)?;
        }
        Ok(popped)
    }

    fn move_member(&mut self, call: &RedisCall, context: CommandContext) -> Result<RedisReply, Failure> {
        const NO: RedisReply = RedisReply::Integer(0);
        let [from, to, member] = &call.args[..] else { unreachable!("the call was validated") };
        if self.run_step(call, &SCARD, &[from], context)? == NO {
            return Ok(NO);
        }
        // The destination's type is checked even if nothing moves. A needless `SADD` would hand it to the session.
        let is_new = self.run_step(call, &SISMEMBER, &[to, member], context)? == NO;
        let removed = self.run_step(call, &SREM, &[from, member], context)?;
        if removed != NO && is_new {
            self.run_step(call, &SADD, &[to, member], context)?;
        }
        Ok(removed)
    }

    fn run_on_copies(&mut self, call: &RedisCall, context: CommandContext) -> Result<RedisReply, Failure> {
        let mut copies = self.gather(call.stored_keys())?;
        let named = sort::pattern_keys(call, &copies.read_view(copies.now(), context))?;
        for stored in self.gather(named)?.iter() {
            copies.store(stored.clone());
        }
        // Miss leases are not copied, and removing one has no event. Stand-ins show which the call would revoke.
        let missing: Vec<_> = call.stored_keys().filter(|key| call.is_write() && copies.get(key).is_none()).collect();
        for key in &missing {
            copies.store(StoredKeyValue::new_miss_lease(key, Revision(0), LogTime(copies.now().0 + 1)));
        }
        copies.limit_trial_growth(self.budget.copied_bytes);
        let mut changes = AppliedKeyChanges::default();
        let output = run_call(call, &mut copies, &mut changes, context);
        if copies.has_ended_trial() {
            return Err(too_large_to_copy());
        }
        let owners: BTreeMap<_, _> = call.keys().map(|key| (key_hash(key), self.owner_of(key))).collect();
        for lookup in changes.lookups {
            // The patterns of a `SORT` name further keys.
            let shard = owners.get(&lookup.hash).or(owners.values().next()).expect("the call has keys");
            self.copied_lookups.entry(*shard).or_default().extend([lookup]);
        }
        for KeyEvent { key, effect, .. } in changes.events {
            let value = ExpiringValue::of(&copies, &key).filter(|_| effect != KeyEffect::Deleted);
            // Only a call's first key passes times on: the source of `RENAME` or `COPY`, or the destination itself.
            let (source, shard) =
                (self.owner_of(call.keys().next().unwrap_or_default()), self.owner_of(key.as_bytes()));
            let value = value.map(|it| it.shifted_by(self.clock_offset_ms(source, shard)));
            let left_bytes = self.budget.copied_bytes.checked_sub(value.as_ref().map_or(0, |it| it.accounted_bytes()));
            self.budget.copied_bytes = left_bytes.ok_or_else(too_large_to_copy)?;
            let store = PartWrite::Store { key, value, operation: call.operation };
            if let Some(PartWriteResult::OverLimit(violation)) = self.run_writes(shard, vec![store], usize::MAX)?.pop()
            {
                return Err(Failure::from(&violation));
            }
        }
        for key in missing.into_iter().filter(|key| copies.key_or_miss_lease_revision(key).is_none()) {
            let shard = self.owner_of(key.as_bytes());
            let revoke = PartWrite::Store { key, value: None, operation: call.operation };
            self.run_writes(shard, vec![revoke], usize::MAX)?;
        }
        Ok(output)
    }
}
