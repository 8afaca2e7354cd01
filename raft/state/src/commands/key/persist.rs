//! `PERSIST`: removing a TTL.

use super::expire::set_deadline;
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;

pub(crate) const PERSIST: CommandSpec = CommandSpec {
    name: "PERSIST",
    synopsis: "key",
    summary: "Removes a key's TTL.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::STRINGS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        args.write(|edit| {
            let expires = edit.get(&key).is_some_and(|stored| stored.deadline().is_some());
            if expires {
                set_deadline(edit, &key, None);
            }
            Ok(RedisReply::Integer(expires.into()))
        })
    }),
};
