//! Changing a part of a value.

use super::{read_string_zero_padded, replace_keep_ttl};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::limit;
use crate::permissions::AclCategory;

pub(crate) const APPEND: CommandSpec = CommandSpec {
    name: "APPEND",
    synopsis: "key value",
    summary: "Appends to a string and returns its length.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, more) = (args.next_key()?, args.next_value()?);
        args.write(|edit| {
            let mut bytes = read_string_zero_padded(edit, &key, 0)?;
            bytes.extend_from_slice(more.as_bytes());
            let len = i64::try_from(bytes.len()).expect("twice a value's bound");
            replace_keep_ttl(edit, &key, bytes)?;
            Ok(RedisReply::Integer(len))
        })
    }),
};

pub(crate) const SETRANGE: CommandSpec = CommandSpec {
    name: "SETRANGE",
    synopsis: "key offset value",
    summary: "Overwrites a string from an offset and returns its length.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::LONGEST_STRING.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, offset, part) = (args.next_key()?, args.next_integer()?, args.next_value()?);
        let start = usize::try_from(offset).map_err(|_negative| "offset is out of range")?;
        let end = start.checked_add(part.as_bytes().len()).ok_or(limit::STRING_TOO_LONG)?;
        args.write(|edit| {
            // An empty write does not extend the value.
            let len = if part.as_bytes().is_empty() { 0 } else { end };
            let mut bytes = read_string_zero_padded(edit, &key, len)?;
            let total = i64::try_from(bytes.len()).expect("a value is bounded");
            if 0 < len {
                bytes[start..end].copy_from_slice(part.as_bytes());
                replace_keep_ttl(edit, &key, bytes)?;
            }
            Ok(RedisReply::Integer(total))
        })
    }),
};
