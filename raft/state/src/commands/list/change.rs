//! Changing lists elsewhere than at their ends.

use crate::commands::args::{SYNTAX_ERROR, resolve_index_range};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;
use crate::values::list::List;

pub(crate) const LSET: CommandSpec = CommandSpec {
    name: "LSET",
    synopsis: "key index item",
    summary: "Sets a list element by index; -1 is the last.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, at, item) = (args.next_key()?, args.next_integer()?, args.next_value()?);
        args.write(|edit| {
            if edit.get_typed::<List>(&key)?.is_none() {
                return Err("no such key".into());
            }
            edit.update_collection(&key, |list: &mut List| {
                let at = list.resolve_index(at).ok_or("index out of range")?;
                list.replace(at, item.as_bytes());
                Ok(RedisReply::Done)
            })
        })
    }),
};

pub(crate) const LINSERT: CommandSpec = CommandSpec {
    name: "LINSERT",
    synopsis: "key BEFORE|AFTER pivot item",
    summary: "Inserts an element before or after a pivot. Returns the list's length, or -1 if the pivot is missing.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        let behind = match args.next_word_uppercased().as_deref() {
            Some("BEFORE") => 0,
            Some("AFTER") => 1,
            Some(_) => return Err(SYNTAX_ERROR),
            None => return Err(args.arity_error()),
        };
        let (pivot, item) = (args.next_value()?, args.next_value()?);
        args.write(|edit| {
            let mut visits = edit.visit_budget();
            let Some(list) = edit.get_typed::<List>(&key)? else { return Ok(RedisReply::Integer(0)) };
            let mut found = None;
            for (at, other) in list.iter().enumerate() {
                visits.charge(1)?;
                if other.bytes() == pivot.as_bytes() {
                    found = Some(at + behind);
                    break;
                }
            }
            let Some(at) = found else { return Ok(RedisReply::Integer(-1)) };
            edit.update_collection(&key, |list: &mut List| {
                list.insert(at, item.as_bytes());
                Ok(RedisReply::from_count(list.len()))
            })
        })
    }),
};

pub(crate) const LREM: CommandSpec = CommandSpec {
    name: "LREM",
    synopsis: "key count item",
    summary: "Removes up to count matching elements from a list: from the tail if negative, all if 0. Returns the number removed.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, count, item) = (args.next_key()?, args.next_integer()?, args.next_value()?);
        args.write(|edit| {
            let mut visits = edit.visit_budget();
            let Some(list) = edit.get_typed::<List>(&key)? else { return Ok(RedisReply::Integer(0)) };
            let most = if count == 0 { u64::MAX } else { count.unsigned_abs() };
            let mut found = Vec::new();
            for (at, other) in list.iter_indexed(count < 0) {
                if found.len() as u64 == most {
                    break;
                }
                visits.charge(1)?;
                if other.bytes() == item.as_bytes() {
                    found.push(at);
                }
            }
            // Back to front, so that the other indexes stay valid.
            found.sort_unstable();
            edit.update_collection(&key, |list: &mut List| {
                found.iter().rev().for_each(|at| list.remove(*at..at + 1));
                Ok(RedisReply::from_count(found.len()))
            })
        })
    }),
};

pub(crate) const LTRIM: CommandSpec = CommandSpec {
    name: "LTRIM",
    synopsis: "key start stop",
    summary: "Trims a list to an inclusive index range; -1 is the last.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, first, last) = (args.next_key()?, args.next_integer()?, args.next_integer()?);
        args.write(|edit| {
            edit.update_collection(&key, |list: &mut List| {
                let kept = resolve_index_range(first, last, list.len());
                let len = list.len();
                list.remove(kept.end..len);
                list.remove(0..kept.start);
                Ok(RedisReply::Done)
            })
        })
    }),
};
