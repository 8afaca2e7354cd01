//! `DELIFEQ`, as in Valkey 9: releases a lock only if the caller still holds it.

use crate::commands::cost::CommandCost;
use crate::commands::key::lease::revoke_lease_for_missed_update;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;

/// Deletes a key if it has the given value.
pub(crate) const DELIFEQ: CommandSpec = CommandSpec {
    name: "DELIFEQ",
    synopsis: "key value",
    summary: "Deletes a key if it has this value. Returns 1 if it was deleted, otherwise 0.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, value) = (args.next_key()?, args.next_bytes()?.clone());
        args.write(|edit| {
            let is_equal = edit.get_string(&key)?.is_some_and(|stored| value == stored.value_bytes());
            if !is_equal {
                revoke_lease_for_missed_update(edit, &key);
            }
            Ok(RedisReply::Integer((is_equal && edit.remove(&key)).into()))
        })
    }),
};

#[cfg(test)]
mod tests {
    use crate::commands::{CommandSpec, run_call};
    use crate::context::CommandContext;
    use crate::entry::call::{RedisCall, RedisReply};
    use crate::failure::WRONG_TYPE;
    use crate::keyspace::{AppliedKeyChanges, Keyspace};

    #[test]
    fn delifeq_deletes_only_an_equal_string() {
        let mut keyspace = Keyspace::default();
        for (command, expected) in [
            ("SET lock ann", RedisReply::Done),
            ("DELIFEQ lock an", RedisReply::Integer(0)),
            ("DELIFEQ lock ann", RedisReply::Integer(1)),
            ("EXISTS lock", RedisReply::Integer(0)),
            ("DELIFEQ lock ann", RedisReply::Integer(0)),
            ("SADD set ann", RedisReply::Integer(1)),
            ("DELIFEQ set ann", RedisReply::Failed(WRONG_TYPE)),
            ("EXISTS set", RedisReply::Integer(1)),
        ] {
            let mut words = command.split(' ');
            let (operation, _) = CommandSpec::by_name(words.next().unwrap().as_bytes()).unwrap();
            let call = RedisCall::new(operation, words.map(Into::into).collect());
            let context = CommandContext::with_default_limits(0);
            let output = run_call(&call, &mut keyspace, &mut AppliedKeyChanges::default(), context);
            assert_eq!(output, expected, "{command}");
        }
    }
}
