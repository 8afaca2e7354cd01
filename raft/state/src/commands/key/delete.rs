//! Deleting keys, by name or by prefix.

use steadfast_codec::{Decode, SlotSet, limits};

use crate::commands::args::SYNTAX_ERROR;
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, KeySplit};
use crate::entry::call::{RedisCall, RedisReply};
use crate::permissions::AclCategory;

/// Deletes a shard's keys by prefix. With `ALL`, more keys than `count` go in one step, without events. Without it, as
/// in the entries of 0.2, the call is repeated until none is left. `SLOTS` is `ALL` for the keys of an encoded
/// [`SlotSet`], and visits every key with the prefix. So does `ITEMS`, which spares all but memcached's items.
pub const DELPREFIX: CommandSpec = CommandSpec {
    name: "DELPREFIX",
    synopsis: "prefix count [ALL|SLOTS slots] [ITEMS]",
    summary: "Deletes a shard's keys by prefix. Returns the count and whether more may remain.",
    category: AclCategory::Keyspace,
    keys: KeySpec::NONE,
    cost: CommandCost::UNBOUNDED,
    handler: CommandHandler::Write(|args| {
        let (db, prefix) = (args.db(), args.next_bytes()?.clone());
        let count = usize::try_from(args.next_integer()?).unwrap_or(0).clamp(1, limits::SCAN_VISITS_MAX);
        let mut slots = None;
        let takes_all = match args.next_word_uppercased().as_deref() {
            None => false,
            Some("ALL") => true,
            Some("SLOTS") => {
                slots = Some(SlotSet::from_bytes(args.next_bytes()?.clone()).or(Err(SYNTAX_ERROR))?);
                true
            }
            Some(_) => return Err(SYNTAX_ERROR),
        };
        let only_items = match args.next_word_uppercased().as_deref() {
            None => false,
            Some("ITEMS") => true,
            Some(_) => return Err(SYNTAX_ERROR),
        };
        args.write(|edit| {
            // It declares no keys, so it could not be undone for the size of its reply.
            edit.reply_budget().check(RedisReply::List(vec![RedisReply::Integer(0); 2]))?;
            if let Some(slots) = slots.or_else(|| only_items.then(SlotSet::all)) {
                let deleted = edit.remove_prefix_in_slots((db, &prefix), &slots, only_items, count);
                return Ok(RedisReply::List(vec![RedisReply::from_count(deleted), RedisReply::Integer(0)]));
            }
            let (keys, more) = edit.keys_with_prefix(db, &prefix, count, limits::SCAN_VISITS_MAX);
            let (deleted, more) = if more && takes_all {
                (edit.remove_prefix(db, &prefix), false)
            } else {
                (keys.iter().filter(|key| edit.remove(key)).count(), more)
            };
            Ok(RedisReply::List(vec![RedisReply::from_count(deleted), RedisReply::Integer(more.into())]))
        })
    }),
};

impl RedisCall {
    /// Returns the slots to which a deletion by prefix is limited, if the call is one and names any.
    pub fn deleted_slots(&self) -> Option<SlotSet> {
        let [_, _, option, slots, ..] = &self.args[..] else { return None };
        let is_limited = self.name() == DELPREFIX.name && option.eq_ignore_ascii_case(b"SLOTS");
        is_limited.then(|| SlotSet::from_bytes(slots.clone()).ok()).flatten().filter(|slots| !slots.is_empty())
    }
}

pub(crate) const DEL: CommandSpec = CommandSpec {
    name: "DEL",
    synopsis: "key [key ...]",
    summary: "Deletes keys and returns the number deleted.",
    category: AclCategory::Keyspace,
    keys: KeySpec::ALL.split(KeySplit::Sum),
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let keys = args.remaining_keys()?;
        args.write(|edit| {
            let deleted = keys.iter().filter(|key| edit.remove(key)).count();
            Ok(RedisReply::Integer(i64::try_from(deleted).expect("a bounded count")))
        })
    }),
};

/// An alias of `DEL`: in steadfast, deletion never blocks other commands.
pub(crate) const UNLINK: CommandSpec = CommandSpec { name: "UNLINK", ..DEL };
