//! `GETDEL`: read and delete.

use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;

pub(crate) const GETDEL: CommandSpec = CommandSpec {
    name: "GETDEL",
    synopsis: "key",
    summary: "Returns a value and deletes its key.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.value_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        args.write(|edit| {
            let value = edit.read_string(&key)?.map(|stored| stored.value().into_bytes());
            edit.remove(&key);
            Ok(value.map_or(RedisReply::Nil, RedisReply::Bytes))
        })
    }),
};
