//! The subcommands that name no key, of operations that otherwise do: `MEMORY STATS`, and each `HELP`.

use bytes::Bytes;
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::RedisReply;

use super::info::memory_stats;
use super::introspection::help_reply;
use crate::resp::RedisPortState;
use crate::resp::command::is_keyword;

pub(in crate::resp) fn is_keyless_subcommand(args: &[Bytes]) -> bool {
    matches!(args, [name, subcommand] if is_keyword(name, "MEMORY") && is_keyword(subcommand, "STATS"))
        || operation_asked_for_help(args).is_some()
}

pub(in crate::resp) fn answer_keyless_subcommand(port: &RedisPortState, args: &[Bytes]) -> RedisReply {
    operation_asked_for_help(args).map_or_else(|| memory_stats(port), |it| help_reply(it.name, it.synopsis))
}

fn operation_asked_for_help(args: &[Bytes]) -> Option<&'static CommandSpec> {
    let [name, subcommand] = args else { return None };
    let (_, operation) = CommandSpec::by_name(name).filter(|_| is_keyword(subcommand, "HELP"))?;
    operation.has_subcommands().then_some(operation)
}
