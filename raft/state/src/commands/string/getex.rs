//! `GETEX`: reads a value and renews its TTL, as a sliding session needs.

use crate::commands::args::SYNTAX_ERROR;
use crate::commands::cost::CommandCost;
use crate::commands::key::expire::set_deadline;
use crate::commands::key::lease::revoke_lease_if_past;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;

pub(crate) const GETEX: CommandSpec = CommandSpec {
    name: "GETEX",
    synopsis: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]",
    summary: "Returns a value and sets its key's expiry.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.value_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        let moment = match args.next_word_uppercased().as_deref() {
            None => None,
            Some("PERSIST") => Some(None),
            Some(option @ ("EX" | "PX" | "EXAT" | "PXAT")) => Some(Some(args.next_option_expiry(option)?)),
            Some(_) => return Err(SYNTAX_ERROR),
        };
        args.expect_at_most(0)?;
        args.write(|edit| {
            let Some(stored) = edit.read_string(&key)? else {
                let deadline = moment.flatten().map(|moment| moment.to_deadline(edit.now()));
                revoke_lease_if_past(edit, &key, deadline);
                return Ok(RedisReply::Nil);
            };
            let (value, before) = (stored.value().into_bytes(), stored.deadline());
            if let Some(moment) = moment {
                let deadline = moment.map(|moment| moment.to_deadline(edit.now()));
                if deadline != before {
                    set_deadline(edit, &key, deadline);
                }
            }
            Ok(RedisReply::Bytes(value))
        })
    }),
};
