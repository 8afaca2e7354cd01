//! `COMMAND`, from which clients learn where keys are, and the `HELP` of commands with subcommands.

use bytes::Bytes;
use steadfast_state::commands::args::{Arity, SYNTAX_ERROR, unknown_subcommand};
use steadfast_state::commands::{Keys, OPERATIONS, Operation};
use steadfast_state::entry::call::Output;
use steadfast_state::permissions::Category;

use crate::resp::command::CommandHandler::{Now, Subscription};
use crate::resp::command::{
    CommandTable, ConnectionCommand, HandlerResult, Invocation, MANY, Subcommand, is_word,
};
use crate::resp::reply::{count, map, text};

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("COUNT", 0..=0, &[], Now(|it| Ok(count(AnyCommand::all(it.table).count())))),
    Subcommand("DOCS", 0..=MANY, &[], Now(docs)),
    Subcommand("GETKEYS", 1..=MANY, &[], Now(get_keys)),
    Subcommand("INFO", 0..=MANY, &[], Now(info)),
    Subcommand("LIST", 0..=MANY, &[], Now(list)),
];

#[derive(Clone, Copy, Debug)]
enum AnyCommand {
    Operation(&'static Operation),
    Own(&'static ConnectionCommand),
}

impl AnyCommand {
    fn all(table: CommandTable) -> impl Iterator<Item = Self> {
        // Keyless operations are internal parts of connection commands.
        let operations = OPERATIONS.iter().filter(|it| it.keys != Keys::NONE);
        operations.map(|it| Self::Operation(it)).chain(table.0.iter().map(Self::Own))
    }

    /// Finds the commands with these names; all, if there are none.
    fn named(table: CommandTable, names: &[Bytes]) -> Vec<Option<Self>> {
        if names.is_empty() {
            return Self::all(table).map(Some).collect();
        }
        names.iter().map(|name| Self::all(table).find(|it| is_word(name, it.name()))).collect()
    }

    fn name(self) -> &'static str {
        match self {
            Self::Operation(operation) => operation.name,
            Self::Own(own) => own.name,
        }
    }

    fn lower(self) -> Output {
        text(&self.name().to_ascii_lowercase())
    }

    /// Returns its `COMMAND` entry: name, arity, flags and key positions.
    fn described(self) -> Output {
        let (words, keys, flag) = match self {
            Self::Operation(it) if it.writes() => (it.words, it.keys, Some("write")),
            Self::Operation(it) => (it.words, it.keys, Some("readonly")),
            Self::Own(own) => {
                let is_pubsub =
                    own.access.0 == Category::PubSub || matches!(own.handler, Subscription(_));
                (own.synopsis, own.keys, is_pubsub.then_some("pubsub"))
            }
        };
        let Keys { first, last, step, counted, sorts, after_streams } = keys;
        // If an argument gives the key count, clients use COMMAND GETKEYS.
        let waits = words.contains("timeout") && keys != Keys::NONE;
        let flags = flag.into_iter().chain(waits.then_some("blocking"));
        let is_open_ended = 0 < counted || sorts || after_streams;
        let flags = flags.chain(is_open_ended.then_some("movablekeys"));
        let Arity { required, is_open } = Arity::of(words);
        let arity = i64::try_from(required + 1).expect("a few words");
        Output::List(vec![
            self.lower(),
            Output::Integer(if is_open { -arity } else { arity }),
            Output::List(flags.map(|flag| Output::Status(flag.into())).collect()),
            Output::Integer(first.into()),
            Output::Integer(last.into()),
            Output::Integer(step.into()),
        ])
    }

    fn documented(self) -> (Output, Output) {
        let (summary, group) = match self {
            Self::Operation(it) => (it.summary, if it.writes() { "write" } else { "read" }),
            Self::Own(own) => (own.summary, "connection"),
        };
        (self.lower(), map([("summary", text(summary)), ("group", text(group))]))
    }
}

/// Answers `HELP` of a command with subcommands, and refuses a subcommand that it lacks.
pub(super) fn help(Invocation { command, args, .. }: Invocation<'_>) -> HandlerResult {
    if !is_word(&args[0], "HELP") {
        return Err(unknown_subcommand(command.name, &args[0]));
    }
    let first = format!("{} <subcommand> [<arg> ...]. Subcommands are:", command.name);
    let lines = [first.into()].into_iter().chain(command.subcommand_names().map(Into::into));
    Ok(Output::List(lines.map(Output::Status).collect()))
}

pub(super) fn command(it: Invocation<'_>) -> HandlerResult {
    if it.args.is_empty() { info(it) } else { help(it) }
}

fn info(it: Invocation<'_>) -> HandlerResult {
    let commands = AnyCommand::named(it.table, it.args).into_iter();
    Ok(Output::List(commands.map(|it| it.map_or(Output::Nil, AnyCommand::described)).collect()))
}

fn docs(it: Invocation<'_>) -> HandlerResult {
    let commands = AnyCommand::named(it.table, it.args).into_iter();
    Ok(Output::Map(commands.flatten().map(AnyCommand::documented).collect()))
}

fn list(it: Invocation<'_>) -> HandlerResult {
    let names = AnyCommand::all(it.table).map(AnyCommand::lower);
    if it.args.is_empty() { Ok(Output::List(names.collect())) } else { Err(SYNTAX_ERROR) }
}

fn get_keys(it: Invocation<'_>) -> HandlerResult {
    let (_, operation) = Operation::named(&it.args[0]).ok_or("Invalid command specified")?;
    let args = &it.args[1..];
    if operation.keys != Keys::NONE && !Arity::of(operation.words).allows(args.len()) {
        return Err("Invalid number of arguments specified for command".into());
    }
    let keys: Vec<_> = operation.keys(args).cloned().map(Output::Bytes).collect();
    if keys.is_empty() {
        return Err("The command has no key arguments".into());
    }
    Ok(Output::List(keys))
}
