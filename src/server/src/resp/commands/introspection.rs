//! `COMMAND`, from which clients learn where keys are, and the `HELP` of commands with subcommands.

use bytes::Bytes;
use steadfast_state::commands::args::{
    CommandArity, SYNTAX_ERROR, parse_integer, subcommand_arity_error, unknown_subcommand,
};
use steadfast_state::commands::glob::glob_matches;
use steadfast_state::commands::key::sort::destination_arg;
use steadfast_state::commands::{CommandSpec, KeySpec, OPERATIONS};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::Failure;
use steadfast_state::permissions::{
    AclCategory, CommandPermission, RequiredAccess, subcommand_names, subcommand_names_with_help,
};

use super::key_flags::{CHANGES, KeyFlags, OVERWRITES, READS, special_key_flags};
use crate::resp::command::ConnectionCommandHandler::{Stateless, Subscription};
use crate::resp::command::{
    ConnectionCommandContext, ConnectionCommandSpec, ConnectionCommandTable, RedisSubcommandSpec, RespHandlerResult,
    UNLIMITED_ARGS, is_keyword,
};
use crate::resp::reply::{count_reply, map_reply, text_reply};

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec("COUNT", 0..=0, &[], Stateless(|table, _| Ok(count_reply(KnownCommand::all(table).count())))),
    RedisSubcommandSpec("DOCS", 0..=UNLIMITED_ARGS, &[], Stateless(command_docs)),
    RedisSubcommandSpec("GETKEYS", 1..=UNLIMITED_ARGS, &[], Stateless(|table, args| Ok(RedisReply::List(find_keys(table, args)?.1)))),
    RedisSubcommandSpec("GETKEYSANDFLAGS", 1..=UNLIMITED_ARGS, &[], Stateless(command_getkeysandflags)),
    RedisSubcommandSpec("INFO", 0..=UNLIMITED_ARGS, &[], Stateless(command_info)),
    RedisSubcommandSpec("LIST", 0..=UNLIMITED_ARGS, &[], Stateless(command_list)),
];

/// Most names of one `COMMAND INFO`, whose entries are far larger than the names.
const INFO_NAMES_MAX: usize = 1_000;

/// Hints for cluster clients and client-side caches, and the commands that have them.
const TIPS: &[(&str, &[&str])] = &[
    (
        "nondeterministic_output",
        &[
            "DUMP",
            "HPTTL",
            "HRANDFIELD",
            "HSCAN",
            "HTTL",
            "INFO",
            "LASTSAVE",
            "PTTL",
            "RANDOMKEY",
            "SCAN",
            "SPOP",
            "SRANDMEMBER",
            "SSCAN",
            "TIME",
            "TTL",
            "XPENDING",
            "ZRANDMEMBER",
            "ZSCAN",
        ],
    ),
    ("request_policy:all_shards", &["DBSIZE", "FLUSHALL", "FLUSHDB", "KEYS", "PING"]),
    ("request_policy:multi_shard", &["DEL", "EXISTS", "MGET", "MSET", "TOUCH", "UNLINK"]),
    ("response_policy:agg_sum", &["DBSIZE", "DEL", "EXISTS", "TOUCH", "UNLINK"]),
    ("response_policy:all_succeeded", &["FLUSHALL", "FLUSHDB", "MSET", "PING"]),
];

/// A command that the Redis port has: one on data, or one on the connection.
#[derive(Clone, Copy, Debug)]
enum KnownCommand {
    Operation(&'static CommandSpec),
    Connection(&'static ConnectionCommandSpec),
}

impl KnownCommand {
    fn all(table: ConnectionCommandTable) -> impl Iterator<Item = Self> {
        // Keyless operations are internal parts of connection commands.
        let operations = OPERATIONS.iter().filter(|it| it.keys != KeySpec::NONE);
        operations.map(|it| Self::Operation(it)).chain(table.0.iter().map(Self::Connection))
    }

    fn find(table: ConnectionCommandTable, name: &[u8]) -> Option<Self> {
        Self::all(table).find(|it| is_keyword(name, it.name()))
    }

    /// Finds the commands with these names; all, if there are none.
    fn find_by_names(table: ConnectionCommandTable, names: &[Bytes]) -> Vec<Option<Self>> {
        if names.is_empty() {
            return Self::all(table).map(Some).collect();
        }
        names.iter().map(|name| Self::find(table, name)).collect()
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

    fn synopsis_and_keys(self) -> (&'static str, KeySpec) {
        match self {
            Self::Operation(it) => (it.synopsis, it.keys),
            Self::Connection(own) => (own.synopsis, own.keys),
        }
    }

    /// Returns the permission that the command needs with `subcommand`; if `subcommand` is empty, the least permission.
    fn permission(self, subcommand: &str) -> CommandPermission {
        match self {
            Self::Operation(it) => {
                let (number, _) = CommandSpec::by_name(it.name.as_bytes()).expect("it is listed");
                CommandPermission::for_command(number)
            }
            Self::Connection(own) => own.permission(subcommand.as_bytes()),
        }
    }

    /// Returns the names of the command's subcommands, each with its arity.
    fn subcommands(self) -> Vec<(&'static str, i64)> {
        match self {
            // A subcommand precedes the key.
            Self::Operation(it) if (it.keys.first, it.keys.last) == (2, 2) => {
                let names = it.synopsis.split(' ').next().unwrap_or_default().split('|');
                names.map(|name| (name, self.arity())).collect()
            }
            Self::Operation(_) => Vec::new(),
            Self::Connection(own) => {
                let with_arity =
                    |it: &RedisSubcommandSpec| (it.0, redis_arity(it.1.start() + 2, it.1.start() < it.1.end()));
                own.subcommands.iter().map(with_arity).collect()
            }
        }
    }

    fn arity(self) -> i64 {
        let CommandArity { required, is_variadic } = CommandArity::from_synopsis(self.synopsis_and_keys().0);
        redis_arity(required + 1, is_variadic)
    }

    fn is_pubsub(self) -> bool {
        matches!(self, Self::Connection(own) if own.access.0 == AclCategory::PubSub || matches!(own.handler, Subscription(_)))
    }

    /// Whether the command is a read that runs as `GEOSEARCHSTORE` if an option names a destination.
    fn may_store(self) -> bool {
        matches!(self.name(), "GEORADIUS" | "GEORADIUSBYMEMBER")
    }

    fn is_write(self) -> bool {
        self.may_store()
            || matches!(self, Self::Operation(it) if it.is_write())
            || self.permission("").access == RequiredAccess::Write
    }

    fn flags(self, permission: CommandPermission) -> RedisReply {
        let (synopsis, keys) = self.synopsis_and_keys();
        let reads = matches!(self, Self::Operation(_)) || permission.matches_rule("@read");
        let flags = [
            ("write", self.is_write()),
            ("readonly", reads && !self.is_write()),
            ("admin", permission.access == RequiredAccess::Admin),
            ("pubsub", self.is_pubsub()),
            ("no_auth", permission.access == RequiredAccess::Nothing),
            ("blocking", synopsis.contains("timeout") && keys != KeySpec::NONE || synopsis.contains("BLOCK ")),
            // Clients then use the key specifications, or COMMAND GETKEYS.
            ("movablekeys", 0 < keys.numkeys_at || keys.has_sort_options || keys.after_streams || self.may_store()),
        ];
        status_set(flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)))
    }

    /// Returns what the command may do to its first key, and to each of the others.
    fn key_flags(self) -> [KeyFlags; 2] {
        let usual: KeyFlags = match self {
            _ if self.is_pubsub() => &["not_key"],
            _ if self.is_write() => CHANGES,
            Self::Operation(_) | Self::Connection(_) => READS,
        };
        special_key_flags(self.name()).unwrap_or([usual; 2])
    }

    /// Returns the permissions of the command and of each of its subcommands.
    fn permissions(self) -> impl Iterator<Item = CommandPermission> {
        let has_subcommands = match self {
            Self::Operation(it) => it.has_subcommands(),
            Self::Connection(own) => own.has_subcommands(),
        };
        let subcommands = subcommand_names_with_help(self.synopsis_and_keys().0).filter(move |_| has_subcommands);
        std::iter::once("")
            .chain(subcommands)
            .map(move |subcommand| CommandPermission { subcommand, ..self.permission(subcommand) })
    }

    /// Returns the command's entry in `COMMAND`, or the entry of a subcommand with this name and arity.
    fn info_reply(self, subcommand: Option<(&str, i64)>) -> RedisReply {
        let (_, keys) = self.synopsis_and_keys();
        let permission = self.permission(subcommand.map_or("", |it| it.0));
        let groups = ["@read", "@write", "@dangerous"].into_iter().filter(|it| permission.matches_rule(it));
        let categories = groups.map(str::to_owned).chain([format!("@{}", permission.category.name())]);
        let tips = TIPS.iter().filter(|(_, names)| names.contains(&self.name())).map(|(tip, _)| text_reply(tip));
        let (name, arity, subcommands) = match subcommand {
            Some((name, arity)) => (format!("{}|{name}", self.name()), arity, Vec::new()),
            None => (self.name().to_owned(), self.arity(), self.subcommands()),
        };
        RedisReply::List(vec![
            text_reply(&name.to_ascii_lowercase()),
            RedisReply::Integer(arity),
            self.flags(permission),
            RedisReply::Integer(keys.first.into()),
            RedisReply::Integer(keys.last.into()),
            RedisReply::Integer(if keys.first == 0 { 0 } else { keys.step.into() }),
            RedisReply::Set(categories.map(|it| RedisReply::Status(it.into())).collect()),
            RedisReply::Set(tips.collect()),
            RedisReply::List(key_specs(keys, self.may_store(), self.key_flags())),
            RedisReply::List(subcommands.into_iter().map(|it| self.info_reply(Some(it))).collect()),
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
    Ok(help_reply(command.name, command.synopsis))
}

pub(super) fn help_reply(name: &str, synopsis: &'static str) -> RedisReply {
    let first = format!("{name} <subcommand> [<arg> ...]. Subcommands are:");
    let lines = [first.into()].into_iter().chain(subcommand_names(synopsis).map(Into::into));
    RedisReply::List(lines.map(RedisReply::Status).collect())
}

pub(super) fn bare_command_info_or_help(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    if it.args.is_empty() { command_info(it.table, it.args) } else { help_or_unknown_subcommand(it) }
}

pub(super) fn describe_for_script(table: ConnectionCommandTable, args: &[Bytes]) -> RespHandlerResult {
    let Some((name, args)) = args.split_first() else { return command_info(table, args) };
    match SUBCOMMANDS.iter().find(|it| is_keyword(name, it.0)) {
        Some(RedisSubcommandSpec(_, arity, _, Stateless(handler))) if arity.contains(&args.len()) => {
            handler(table, args)
        }
        Some(_) => Err(subcommand_arity_error("COMMAND", name)),
        None => Err(unknown_subcommand("COMMAND", name)),
    }
}

fn command_info(table: ConnectionCommandTable, args: &[Bytes]) -> RespHandlerResult {
    if args.is_empty() {
        return Ok(RedisReply::List(KnownCommand::all(table).map(|it| it.info_reply(None)).collect()));
    }
    let entry = |name: &Bytes| {
        let mut parts = name.splitn(2, |byte| *byte == b'|');
        let command = KnownCommand::find(table, parts.next()?)?;
        let Some(asked) = parts.next() else { return Some(command.info_reply(None)) };
        let subcommand = command.subcommands().into_iter().find(|(name, _)| is_keyword(asked, name))?;
        Some(command.info_reply(Some(subcommand)))
    };
    if INFO_NAMES_MAX < args.len() {
        return Err(format!("COMMAND INFO takes at most {INFO_NAMES_MAX} names; give none to get all commands").into());
    }
    Ok(RedisReply::List(args.iter().map(|name| entry(name).unwrap_or(RedisReply::Nil)).collect()))
}

fn command_docs(table: ConnectionCommandTable, args: &[Bytes]) -> RespHandlerResult {
    let commands = KnownCommand::find_by_names(table, args).into_iter();
    Ok(RedisReply::Map(commands.flatten().map(KnownCommand::docs_entry).collect()))
}

fn command_list(table: ConnectionCommandTable, args: &[Bytes]) -> RespHandlerResult {
    let name = |it: &CommandPermission| {
        [it.name, it.subcommand].join(if it.subcommand.is_empty() { "" } else { "|" }).to_ascii_lowercase()
    };
    let mut commands: Vec<_> = KnownCommand::all(table).flat_map(KnownCommand::permissions).collect();
    match args {
        [] => {}
        [filter, by, value] if is_keyword(filter, "FILTERBY") => {
            let value = value.to_ascii_lowercase();
            let category = format!("@{}", String::from_utf8_lossy(&value));
            match by.to_ascii_uppercase().as_slice() {
                b"ACLCAT" => commands.retain(|it| it.matches_rule(&category)),
                b"MODULE" => commands.clear(),
                b"PATTERN" => commands.retain(|it| glob_matches(&value, name(it).as_bytes())),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        _ => return Err(SYNTAX_ERROR),
    }
    Ok(RedisReply::List(commands.iter().map(|it| text_reply(&name(it))).collect()))
}

/// Returns the command that these words call, and its keys.
fn find_keys(table: ConnectionCommandTable, words: &[Bytes]) -> Result<(KnownCommand, Vec<RedisReply>), Failure> {
    const NO_KEYS: &str = "The command has no key arguments";
    let command = KnownCommand::find(table, &words[0]).ok_or("Invalid command specified")?;
    let (synopsis, spec) = command.synopsis_and_keys();
    let args = &words[1..];
    if spec == KeySpec::NONE || command.is_pubsub() {
        return Err(NO_KEYS.into());
    }
    if !CommandArity::from_synopsis(synopsis).accepts(args.len()) {
        return Err("Invalid number of arguments specified for command".into());
    }
    let Some((number, operation)) = CommandSpec::by_name(&words[0]) else {
        // Only `WATCH` is left, whose arguments are all keys.
        return Ok((command, args.iter().cloned().map(RedisReply::Bytes).collect()));
    };
    let count = usize::from(spec.numkeys_at).checked_sub(1).and_then(|at| args.get(at..)?.split_first());
    if let Some((count, rest)) = count.filter(|_| operation.category != AclCategory::Scripting)
        && parse_integer(count).and_then(|it| usize::try_from(it).ok()).is_none_or(|it| rest.len() < it)
    {
        return Err("Invalid arguments specified for command".into());
    }
    let keys: Vec<_> = if spec.has_sort_options {
        // Patterns are no keys, and only the last destination counts.
        let destination = destination_arg(args).filter(|_| operation.is_write());
        args.first().into_iter().chain(destination).cloned().map(RedisReply::Bytes).collect()
    } else {
        let destination =
            RedisCall::new(number, args.to_vec()).geosearchstore_args().and_then(|it| it.into_iter().next());
        operation.key_args(args).cloned().chain(destination).map(RedisReply::Bytes).collect()
    };
    if keys.is_empty() && operation.category != AclCategory::Scripting {
        return Err(NO_KEYS.into());
    }
    Ok((command, keys))
}

fn command_getkeysandflags(table: ConnectionCommandTable, args: &[Bytes]) -> RespHandlerResult {
    let (command, keys) = find_keys(table, args)?;
    // A `SET` reads its key only to return it or to compare it.
    let reads = |option: &Bytes| ["GET", "IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|it| is_keyword(option, it));
    let is_blind_set = command.name() == "SET" && !args.iter().skip(3).any(reads);
    let [first, others] = if is_blind_set { [OVERWRITES; 2] } else { command.key_flags() };
    let flags = flags_in_turn(first, others);
    Ok(RedisReply::List(keys.into_iter().zip(flags).map(|(key, flags)| RedisReply::List(vec![key, flags])).collect()))
}

/// Returns an arity as Redis gives it: the words, name included, and negative if there may be more.
fn redis_arity(words: usize, is_variadic: bool) -> i64 {
    let words = i64::try_from(words).expect("a few words");
    if is_variadic { -words } else { words }
}

fn status_set(words: impl Iterator<Item = &'static str>) -> RedisReply {
    RedisReply::Set(words.map(|word| RedisReply::Status(word.into())).collect())
}

/// Returns the flags of one key after the other, without end.
fn flags_in_turn(first: KeyFlags, others: KeyFlags) -> impl Iterator<Item = RedisReply> {
    std::iter::once(first).chain(std::iter::repeat(others)).map(|flags| status_set(flags.iter().copied()))
}

/// Returns Redis's key specifications: for each run of keys, where it begins and how it goes on.
fn key_specs(keys: KeySpec, may_store: bool, [first, others]: [KeyFlags; 2]) -> Vec<RedisReply> {
    let number = |number: i16| RedisReply::Integer(number.into());
    let step = |kind: &str, spec: RedisReply| map_reply([("type", text_reply(kind)), ("spec", spec)]);
    let index = |at: u8| step("index", map_reply([("index", number(at.into()))]));
    let range = |last: i16, by: u8, limit: i16| {
        step("range", map_reply([("lastkey", number(last)), ("keystep", number(by.into())), ("limit", number(limit))]))
    };
    let mut runs = Vec::new();
    let mut start = keys.first;
    if first != others {
        runs.push((index(start), range(0, 1, 0)));
        start += 1;
    }
    if 0 < start && (keys.last < 0 || i16::from(start) <= i16::from(keys.last)) {
        // Unless it counts from the end, the last is relative to the first.
        let last = i16::from(keys.last) - if keys.last < 0 { 0 } else { i16::from(start) };
        runs.push((index(start), range(last, keys.step, 0)));
    }
    if 0 < keys.numkeys_at {
        let counted = map_reply([
            ("keynumidx", number(0)),
            ("firstkey", number(1)),
            ("keystep", number(keys.step.max(1).into())),
        ]);
        runs.push((index(keys.numkeys_at), step("keynum", counted)));
    }
    if keys.after_streams {
        let keyword = map_reply([("keyword", text_reply("STREAMS")), ("startfrom", number(1))]);
        runs.push((step("keyword", keyword), range(-1, 1, 2)));
    }
    if keys.has_sort_options || may_store {
        runs.push((step("unknown", map_reply([])), step("unknown", map_reply([]))));
    }
    let flags = flags_in_turn(first, others);
    let spec = |((begin, find), flags)| map_reply([("flags", flags), ("begin_search", begin), ("find_keys", find)]);
    runs.into_iter().zip(flags).map(spec).collect()
}
