//! `COMMAND` and `CONFIG`: a node's commands and settings, in Redis's format.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_raft::service::pubsub::notifications::NotifyFlags;
use steadfast_state::commands::args::{
    Arity, ECHOED_BYTES_MAX, SYNTAX_ERROR, echoed, integer, unknown_subcommand, wrong_number_for,
};
use steadfast_state::commands::pattern::matches;
use steadfast_state::commands::{Failure, FailureKind, Keys, OPERATIONS, Operation};
use steadfast_state::entry::call::Output;
use steadfast_state::entry::eviction::Policy;
use tokio::time::Instant;

use super::connection_commands::{CONNECTION_COMMANDS, ConnectionCommand};
use super::port::Port;
use super::reply::{count, map, text};

/// The Redis version that we report: clients use it to choose their commands.
pub(super) const REDIS_VERSION: &str = "7.0.15";

/// Subcommands whose handlers give a vague error only if the arity is wrong.
const COUNTED: [(&str, &str); 7] = [
    ("ACL", "DELUSER DRYRUN GETUSER LIST SAVE SETUSER USERS WHOAMI"),
    ("CLIENT", "GETNAME GETREDIR ID INFO SETINFO SETNAME"),
    ("COMMAND", "COUNT GETKEYS"),
    ("CONFIG", "GET RESETSTAT"),
    ("FUNCTION", "DELETE KILL LOAD STATS"),
    ("LATENCY", "DOCTOR GRAPH HISTORY LATEST"),
    ("SLOWLOG", "LEN RESET"),
];
/// Those with one optional argument, for which Redis words the error differently.
const OPTIONAL: [(&str, &str); 4] = [
    ("ACL", "CAT GENPASS LOG"),
    ("FUNCTION", "FLUSH"),
    ("PUBSUB", "CHANNELS SHARDCHANNELS"),
    ("SLOWLOG", "GET"),
];

/// A data operation or a connection command.
#[derive(Clone, Copy, Debug)]
enum Command {
    Operation(&'static Operation),
    Own(&'static ConnectionCommand),
}

impl Command {
    fn all() -> impl Iterator<Item = Self> {
        // Keyless operations are internal parts of connection commands.
        let operations = OPERATIONS.iter().filter(|it| it.keys != Keys::NONE);
        operations.map(|it| Self::Operation(it)).chain(CONNECTION_COMMANDS.iter().map(Self::Own))
    }

    fn named(name: &[u8]) -> Option<Self> {
        Self::all().find(|it| it.name().as_bytes().eq_ignore_ascii_case(name))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Operation(operation) => operation.name,
            Self::Own(own) => own.name,
        }
    }

    /// Returns its minimum number of arguments.
    fn wants(self) -> usize {
        let words = match self {
            Self::Operation(operation) => operation.words,
            Self::Own(own) => own.words,
        };
        Arity::of(words).required
    }

    fn lower(self) -> Output {
        text(&self.name().to_ascii_lowercase())
    }

    /// Returns its `COMMAND` entry: name, arity, flags and key positions.
    fn described(self) -> Output {
        let (words, keys, flag) = match self {
            Self::Operation(it) if it.writes() => (it.words, it.keys, Some("write")),
            Self::Operation(it) => (it.words, it.keys, Some("readonly")),
            Self::Own(own) => (own.words, own.keys(), own.is_about_channels().then_some("pubsub")),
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

/// Handles `COMMAND`, which clients use to find key positions.
pub(super) fn command(words: &[Bytes]) -> Result<Output, Failure> {
    let all = || Command::all().map(Some).collect::<Vec<_>>();
    let named = |names: &[Bytes]| {
        if names.is_empty() {
            return all();
        }
        names.iter().map(|name| Command::named(name)).collect()
    };
    let described = |found: Vec<Option<Command>>| {
        let shown = found.into_iter().map(|it| it.map_or(Output::Nil, Command::described));
        Output::List(shown.collect())
    };
    let (what, rest) = match words {
        [] => return Ok(described(all())),
        [what, rest @ ..] => (what.to_ascii_uppercase(), rest),
    };
    Ok(match (what.as_slice(), rest) {
        (b"COUNT", []) => count(Command::all().count()),
        (b"LIST", []) => Output::List(Command::all().map(Command::lower).collect()),
        (b"INFO", names) => described(named(names)),
        (b"DOCS", names) => {
            Output::Map(named(names).into_iter().flatten().map(Command::documented).collect())
        }
        (b"GETKEYS", [name, words @ ..]) => {
            let (_, operation) = Operation::named(name).ok_or("Invalid command specified")?;
            if operation.keys != Keys::NONE && !Arity::of(operation.words).allows(words.len()) {
                return Err("Invalid number of arguments specified for command".into());
            }
            let keys: Vec<_> = operation.keys(words).cloned().map(Output::Bytes).collect();
            if keys.is_empty() {
                return Err("The command has no key arguments".into());
            }
            Output::List(keys)
        }
        _ => return Err(SYNTAX_ERROR),
    })
}

/// Rejects a command from a RESP2 client in subscriber mode.
pub(super) fn is_subscribe_only(port: &Port, words: &[Bytes]) -> Failure {
    match Command::named(&words[0]) {
        // Missing arguments are reported as an arity error instead.
        Some(command) if command.wants() < words.len() => {
            let name = command.name().to_ascii_lowercase();
            let why = format!(
                "Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            );
            Failure::from(why)
        }
        Some(_) | None => unanswered(port, words),
    }
}

/// Returns the error for a command that has no handler.
pub(super) fn unanswered(port: &Port, words: &[Bytes]) -> Failure {
    let name = echoed(&words[0]);
    if name.eq_ignore_ascii_case("AUTH") && 1 < words.len() {
        return SYNTAX_ERROR;
    }
    if ConnectionCommand::named(&words[0]).is_some() {
        let name = name.to_ascii_lowercase();
        return Failure::new(
            FailureKind::WrongArity,
            format!("wrong number of arguments for '{name}' command"),
        );
    }
    if Operation::named(&words[0]).is_some() {
        let parsed = port.node.parse(&words[0], words[1..].to_vec());
        return parsed.err().unwrap_or_else(|| SYNTAX_ERROR);
    }
    let mut args = String::new();
    for word in &words[1..] {
        let room = ECHOED_BYTES_MAX.saturating_sub(args.len());
        if room == 0 {
            break;
        }
        args.extend(["'", &*echoed(&word[..word.len().min(room)]), "' "]);
    }
    Failure::from(format!("unknown command '{name}', with args beginning with: {args}"))
}

/// Answers `HELP` of a command with subcommands, and refuses a subcommand that it lacks.
pub(super) fn subcommand(name: &str, word: &[u8]) -> Option<Result<Output, Failure>> {
    let has_subcommands = matches!(
        name,
        "ACL" | "CLIENT" | "COMMAND" | "CONFIG" | "FUNCTION" | "LATENCY" | "PUBSUB" | "SLOWLOG"
    );
    let own = ConnectionCommand::named(name.as_bytes()).filter(|_| has_subcommands)?;
    if word.eq_ignore_ascii_case(b"HELP") {
        let first = format!("{name} <subcommand> [<arg> ...]. Subcommands are:");
        let lines = [first].into_iter().chain(own.subcommands().map(str::to_owned));
        return Some(Ok(Output::List(lines.map(|it| Output::Status(it.into())).collect())));
    }
    let is_known = own.subcommands().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    let is_in = |table: &[(&str, &str)]| {
        let mut listed = table.iter().filter(|it| it.0 == name).flat_map(|it| it.1.split(' '));
        listed.any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
    };
    if !is_known {
        Some(Err(unknown_subcommand(name, word)))
    } else if is_in(&COUNTED) {
        Some(Err(wrong_number_for(name, word)))
    } else {
        is_in(&OPTIONAL).then(|| Err(too_many_for(name, word)))
    }
}

/// Returns the error for a subcommand with more than its optional arguments.
pub(super) fn too_many_for(name: &str, word: &[u8]) -> Failure {
    let word = echoed(word);
    let why = Failure::new(
        FailureKind::UnknownSubcommand,
        format!("unknown subcommand or wrong number of arguments for '{word}'. Try {name} HELP."),
    );
    why
}

/// Answers `CONFIG`.
pub(super) async fn config(port: &Port, what: &[u8], words: &[Bytes]) -> Result<Output, Failure> {
    match (what.to_ascii_uppercase().as_slice(), words) {
        (b"GET", patterns @ [_, ..]) => Ok(settings(port, patterns)),
        (b"SET", [_, _, ..]) if words.len().is_multiple_of(2) => configure(port, words).await,
        (b"SET", [] | [_]) => Err(wrong_number_for("CONFIG", what)),
        (b"SET", _) => Err(SYNTAX_ERROR),
        (b"RESETSTAT", []) => {
            port.stats().reset();
            Ok(Output::Done)
        }
        _ => Err(Failure::new(
            FailureKind::UnknownSubcommand,
            "unknown subcommand or wrong number of arguments for 'CONFIG'",
        )),
    }
}

/// Changes all of these settings, or none.
async fn configure(port: &Port, words: &[Bytes]) -> Result<Output, Failure> {
    let (pairs, _) = words.as_chunks();
    let (mut policy, mut notify, mut own) = (None, None, Vec::new());
    let mut tried = *port.stats().settings();
    for [name, value] in pairs {
        if name.eq_ignore_ascii_case(b"maxmemory-policy") {
            let parsed = String::from_utf8_lossy(value).parse::<Policy>();
            policy = Some(parsed.map_err(|error| refused(name, &error.to_string()))?);
            continue;
        }
        if name.eq_ignore_ascii_case(b"notify-keyspace-events") {
            let parsed = NotifyFlags::parse(value);
            notify = Some(parsed.map_err(|error| refused(name, &error.to_string()))?);
            continue;
        }
        let set = integer(value).and_then(|_| tried.set(name, value));
        set.ok_or_else(|| not_set(port, name, value))?;
        own.push((name, value));
    }
    if let Some(policy) = policy {
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        if let Err(error) = port.node.set_eviction(policy, deadline).await {
            return Err(port.failure(&error, None, true));
        }
    }
    if let Some(flags) = notify {
        port.node.set_notify_flags(flags).await;
    }
    let mut stats = port.stats();
    for (name, value) in own {
        stats.settings().set(name, value).expect("it has just fitted");
    }
    Ok(Output::Done)
}

fn refused(name: &[u8], why: &str) -> Failure {
    let name = echoed(name);
    Failure::from(format!("CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}

/// Says why a setting of the node cannot take this value.
fn not_set(port: &Port, name: &Bytes, value: &[u8]) -> Failure {
    let least = match name.to_ascii_lowercase().as_slice() {
        b"slowlog-log-slower-than" => -1,
        b"slowlog-max-len" | b"latency-monitor-threshold" => 0,
        _ if settings(port, std::slice::from_ref(name)) != Output::Map(Vec::new()) => {
            return refused(name, "can't set immutable config");
        }
        _ => {
            let why = format!(
                "Unknown option or number of arguments for CONFIG SET - '{}'",
                echoed(name)
            );
            return Failure::from(why);
        }
    };
    match integer(value) {
        None => refused(name, "argument couldn't be parsed into an integer"),
        Some(value) if value < least => {
            refused(name, &format!("argument must be between {least} and {} inclusive", i64::MAX))
        }
        Some(_) => refused(name, "argument is too large"),
    }
}

/// Returns the settings that clients rely on.
fn settings(port: &Port, patterns: &[Bytes]) -> Output {
    let set = *port.stats().settings();
    let settings = [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("bind", String::new()),
        ("cluster-enabled", if port.cluster.is_some() { "yes" } else { "no" }.to_owned()),
        ("databases", "1".to_owned()),
        ("latency-monitor-threshold", set.late_ms.to_string()),
        ("maxclients", port.clients_max.to_string()),
        ("maxmemory", port.node.memory_bytes_max().unwrap_or(0).to_string()),
        ("maxmemory-policy", port.node.eviction().to_string()),
        ("notify-keyspace-events", port.node.notify_flags().to_string()),
        ("port", port.number.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", set.slow_us.to_string()),
        ("slowlog-max-len", set.slow_max.to_string()),
        ("timeout", "0".to_owned()),
    ];
    let asked = |name: &str| {
        let matches = |pattern: &Bytes| matches(&pattern.to_ascii_lowercase(), name.as_bytes());
        patterns.iter().any(matches)
    };
    let found = settings.into_iter().filter(|(name, _)| asked(name));
    Output::Map(found.map(|(name, value)| (text(name), text(&value))).collect())
}

/// Returns how many replicas beside the leader have a write on disk once it is acknowledged.
pub(super) fn durable_replicas(port: &Port) -> Output {
    let shards = port.node.routing().shards;
    let fewest = shards.iter().map(|shard| shard.replicas.len()).min().unwrap_or(0);
    count(fewest / 2)
}

#[cfg(test)]
mod tests {
    use super::super::reply::{Answers, Protocol};
    use super::*;

    fn asked(what: &'static str) -> String {
        let words: Vec<_> = what.split_whitespace().map(Bytes::from).collect();
        let mut answers = Answers::default();
        answers.put(&command(&words).unwrap_or_else(Output::from), Protocol::Resp2);
        answers.text()
    }

    #[test]
    fn commands_say_where_their_keys_are() {
        let get = "*6 $3 get :2 *1 +readonly :1 :1 :1";
        let mset = "*6 $4 mset :-3 *1 +write :1 :-1 :2";
        let ping = "*6 $4 ping :-1 *0 :0 :0 :0";
        assert_eq!(asked("INFO get MSET nosuch Ping"), format!("*4 {get} {mset} $-1 {ping}"));
        let blpop = "*6 $5 blpop :-3 *2 +write +blocking :1 :-2 :1";
        let blmpop = "*6 $6 blmpop :-5 *3 +write +blocking +movablekeys :0 :0 :0";
        assert_eq!(asked("INFO blpop blmpop"), format!("*2 {blpop} {blmpop}"));
        assert_eq!(asked("GETKEYS BLPOP a b 0"), "*2 $1 a $1 b");
        assert_eq!(asked("INFO publish"), "*1 *6 $7 publish :3 *1 +pubsub :0 :0 :0");
        assert_eq!(asked("GETKEYS MSET a 1 b 2"), "*2 $1 a $1 b");
        assert!(asked("GETKEYS PING").starts_with("-ERR ") && asked("NOSUCH").starts_with("-ERR "));
        let count = Command::all().count();
        assert_eq!(asked("COUNT"), format!(":{count}"));
        assert!(asked("").starts_with(&format!("*{count} ")));
        assert!(asked("DOCS ping").contains("$10 connection"));
    }
}
