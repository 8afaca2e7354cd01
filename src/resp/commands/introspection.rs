//! `COMMAND`, from which clients learn where keys are, and the `HELP` of commands with subcommands.

use bytes::Bytes;
use steadfast_state::commands::args::{CommandArity, SYNTAX_ERROR, unknown_subcommand};
use steadfast_state::commands::{CommandSpec, KeySpec, OPERATIONS};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::permissions::AclCategory;

use crate::resp::command::ConnectionCommandHandler::{Immediate, Subscription};
use crate::resp::command::{
    ConnectionCommandContext, ConnectionCommandSpec, ConnectionCommandTable, RedisSubcommandSpec, RespHandlerResult,
    UNLIMITED_ARGS, is_keyword,
};
use crate::resp::reply::{count_reply, map_reply, text_reply};

pub(super) const SUBCOMMANDS: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec(
        "COUNT",
        0..=0,
        &[],
        Immediate(|it| Ok(count_reply(DataOrConnectionCommand::all(it.table).count()))),
    ),
    RedisSubcommandSpec("DOCS", 0..=UNLIMITED_ARGS, &[], Immediate(command_docs)),
    RedisSubcommandSpec("GETKEYS", 1..=UNLIMITED_ARGS, &[], Immediate(command_getkeys)),
    RedisSubcommandSpec("INFO", 0..=UNLIMITED_ARGS, &[], Immediate(command_info)),
    RedisSubcommandSpec("LIST", 0..=UNLIMITED_ARGS, &[], Immediate(command_list)),
];

#[derive(Clone, Copy, Debug)]
enum DataOrConnectionCommand {
    Operation(&'static CommandSpec),
    Connection(&'static ConnectionCommandSpec),
}

impl DataOrConnectionCommand {
    fn all(table: ConnectionCommandTable) -> impl Iterator<Item = Self> {
        // Keyless operations are internal parts of connection commands.
        let operations = OPERATIONS.iter().filter(|it| it.keys != KeySpec::NONE);
        operations.map(|it| Self::Operation(it)).chain(table.0.iter().map(Self::Connection))
    }

    /// Finds the commands with these names; all, if there are none.
    fn find_by_names(table: ConnectionCommandTable, names: &[Bytes]) -> Vec<Option<Self>> {
        if names.is_empty() {
            return Self::all(table).map(Some).collect();
        }
        names.iter().map(|name| Self::all(table).find(|it| is_keyword(name, it.name()))).collect()
    }

    fn name(self) -> &'static str {
        match self {
            Self::Operation(operation) => operation.name,
            Self::Connection(own) => own.name,
        }
    }

    fn lowercase_name(self) -> RedisReply {
        text_reply(&self.name().to_ascii_lowercase())
    }

    /// Returns its `COMMAND` entry: name, arity, flags and key positions.
    fn info_reply(self) -> RedisReply {
        let (args, keys, flag) = match self {
            Self::Operation(it) if it.is_write() => (it.synopsis, it.keys, Some("write")),
            Self::Operation(it) => (it.synopsis, it.keys, Some("readonly")),
            Self::Connection(own) => {
                let is_pubsub = own.access.0 == AclCategory::PubSub || matches!(own.handler, Subscription(_));
                (own.synopsis, own.keys, is_pubsub.then_some("pubsub"))
            }
        };
        let KeySpec { first, last, step, numkeys_at, has_sort_options, after_streams } = keys;
        // If an argument gives the key count, clients use COMMAND GETKEYS.
        let waits = args.contains("timeout") && keys != KeySpec::NONE;
        let flags = flag.into_iter().chain(waits.then_some("blocking"));
        let is_open_ended = 0 < numkeys_at || has_sort_options || after_streams;
        let flags = flags.chain(is_open_ended.then_some("movablekeys"));
        let CommandArity { required, is_variadic } = CommandArity::from_synopsis(args);
        let arity = i64::try_from(required + 1).expect("a few words");
        RedisReply::List(vec![
            self.lowercase_name(),
            RedisReply::Integer(if is_variadic { -arity } else { arity }),
            RedisReply::List(flags.map(|flag| RedisReply::Status(flag.into())).collect()),
            RedisReply::Integer(first.into()),
            RedisReply::Integer(last.into()),
            RedisReply::Integer(step.into()),
        ])
    }

    fn docs_entry(self) -> (RedisReply, RedisReply) {
        let (summary, group) = match self {
            Self::Operation(it) => (it.summary, if it.is_write() { "write" } else { "read" }),
            Self::Connection(own) => (own.summary, "connection"),
        };
        (self.lowercase_name(), map_reply([("summary", text_reply(summary)), ("group", text_reply(group))]))
    }
}

/// Handles a command's `HELP` subcommand, and rejects unknown subcommands.
pub(super) fn help_or_unknown_subcommand(
    ConnectionCommandContext { command, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    if !is_keyword(&args[0], "HELP") {
        return Err(unknown_subcommand(command.name, &args[0]));
    }
    let first = format!("{} <subcommand> [<arg> ...]. Subcommands are:", command.name);
    let lines = [first.into()].into_iter().chain(command.subcommand_names().map(Into::into));
    Ok(RedisReply::List(lines.map(RedisReply::Status).collect()))
}

pub(super) fn bare_command_info_or_help(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    if it.args.is_empty() { command_info(it) } else { help_or_unknown_subcommand(it) }
}

fn command_info(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let commands = DataOrConnectionCommand::find_by_names(it.table, it.args).into_iter();
    Ok(RedisReply::List(commands.map(|it| it.map_or(RedisReply::Nil, DataOrConnectionCommand::info_reply)).collect()))
}

fn command_docs(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let commands = DataOrConnectionCommand::find_by_names(it.table, it.args).into_iter();
    Ok(RedisReply::Map(commands.flatten().map(DataOrConnectionCommand::docs_entry).collect()))
}

fn command_list(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let names = DataOrConnectionCommand::all(it.table).map(DataOrConnectionCommand::lowercase_name);
    if it.args.is_empty() { Ok(RedisReply::List(names.collect())) } else { Err(SYNTAX_ERROR) }
}

fn command_getkeys(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (_, operation) = CommandSpec::by_name(&it.args[0]).ok_or("Invalid command specified")?;
    let args = &it.args[1..];
    if operation.keys != KeySpec::NONE && !CommandArity::from_synopsis(operation.synopsis).accepts(args.len()) {
        return Err("Invalid number of arguments specified for command".into());
    }
    let keys: Vec<_> = operation.key_args(args).cloned().map(RedisReply::Bytes).collect();
    if keys.is_empty() {
        return Err("The command has no key arguments".into());
    }
    Ok(RedisReply::List(keys))
}
