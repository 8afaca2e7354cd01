//! Draws the lines of a Redis client. Each command on data, with each of its options, comes from its declaration.

use bytes::Bytes;
use steadfast_codec::types::{Database, ReleaseVersion};
use steadfast_sim::machine::WALL_MS;
use steadfast_state::commands::{self, CommandHandler, CommandSpec, KeySpec, OPERATIONS};
use steadfast_state::entry::call::RedisCall;
use steadfast_state::failure::{FailureKind, WRONG_TYPE};
use steadfast_state::limit;
use steadfast_state::permissions::AclCategory;
use steadfast_testkit::synopsis::{draw_words, is_keyword, parse_synopsis, tokens};

use super::{Draw, join_chosen};
use crate::model::replies::is_repeatable;
use crate::names::{self, LOADED_KEY, LONG_TTL_MS, RATE_KEY, SCRIPT_ERROR_MARK, SEQUENCE_PREFIX};
use crate::script::join_words;

/// How often the words of a command are drawn until its parser takes them.
const TRIES_MAX: usize = 1_000;
/// The connection commands that the model follows, and that this file draws. Bystanders draw the others.
pub(super) const MODELLED: [&str; 23] = [
    "DBSIZE",
    "DISCARD",
    "EPHEMERAL",
    "EXEC",
    "FENCE",
    "FLUSHALL",
    "FLUSHDB",
    "IDEMPOTENT",
    "KEYS",
    "LOCK",
    "LOCKINFO",
    "LOCKLIST",
    "LOCKVALUE",
    "MULTI",
    "RANDOMKEY",
    "SCAN",
    "SELECT",
    "SESSION",
    "SETSEQ",
    "SWAPDB",
    "UNLOCK",
    "UNWATCH",
    "WATCH",
];

/// Returns the operations that clients can send, but for scripts.
pub(super) fn data_commands() -> impl Iterator<Item = &'static CommandSpec> {
    OPERATIONS.iter().copied().filter(|it| it.keys != KeySpec::NONE && !matches!(it.handler, CommandHandler::Script(_)))
}

/// Returns the commands that give the key `_` content of a type, so that others find something.
fn fill(category: AclCategory) -> &'static str {
    match category {
        AclCategory::Hash => "HSET _ 1 1 2 2 a a",
        AclCategory::List => "RPUSH _ 1 2 a",
        AclCategory::Set => "SADD _ 1 2 a",
        AclCategory::SortedSet => "ZADD _ 1 1 2 2 3 a",
        AclCategory::Geo => "GEOADD _ 1 1 1 2 2 2 0 0 a",
        AclCategory::Stream => {
            "XGROUP CREATE _ g 0 MKSTREAM ; XADD _ 1-* a a ; XREADGROUP GROUP g c COUNT 1 STREAMS _ >"
        }
        AclCategory::Bloom => "BF.MADD _ 1 a",
        AclCategory::HyperLogLog => "PFADD _ 1 a",
        _ => "SET _ 1",
    }
}

fn is_valid(words: &[String]) -> bool {
    let stand_in = |word: &String| match word.split_once('(').map(|it| it.0) {
        Some("$revision") => Bytes::from("1"),
        Some("$digest") => Bytes::from("0123456789abcdef"),
        _ => Bytes::from(word.clone()),
    };
    let (operation, _) = CommandSpec::by_name(words[0].as_bytes()).expect("it is declared");
    let call = RedisCall::in_db(operation, Database::ZERO, words[1..].iter().map(stand_in).collect());
    // A wrong count of keys makes a key of an option.
    let are_keys_known = || call.stored_keys().all(|key| names::all_keys().any(|it| it.as_bytes() == key.as_bytes()));
    words.iter().any(|it| it == "$item()" || it == "$dump()")
        || commands::validate_call(&call, ReleaseVersion::LATEST).is_ok() && are_keys_known()
}

/// Whether a command has the same effect in a transaction as the model's, also when its variables are not what it takes.
fn can_be_queued(words: &[String]) -> bool {
    words[0] != "SPOP" && !words.iter().any(|word| word == "$item()" || word == "$dump()")
}

impl Draw {
    pub(super) fn redis_lines(&mut self, is_first: bool) -> Vec<String> {
        if is_first && self.has_sessions() {
            return vec![format!("SESSION OPEN {}", self.session_ttl_ms())];
        }
        if self.has("transactions", 60) && self.uses("WATCH", 8) {
            let (one, other) = (self.key(AclCategory::Keyspace), self.key(AclCategory::Keyspace));
            let watch = format!("WATCH {one} {}", if self.chance(30) { other } else { "" });
            return vec![watch, if self.chance(8) { "UNWATCH".to_owned() } else { self.transaction() }];
        }
        let percent = if self.has("mostly pipelines", 40) { 85 } else { 30 };
        let count = if self.has("pipelines", 60) && self.chance(percent) { self.number(2..=4) } else { 1 };
        let line = (0..count).map(|_| self.redis_request()).collect::<Vec<_>>().join(" ; ");
        vec![self.in_either_database(&line)]
    }

    fn in_either_database(&mut self, commands: &str) -> String {
        let db: u8 = self.client.number("db", 0);
        if self.uses("databases", 6) {
            format!("SELECT {} ; {commands} ; SELECT {db}", 1 - db)
        } else {
            commands.to_owned()
        }
    }

    fn redis_request(&mut self) -> String {
        if self.has("transactions", 60) && self.chance(22) {
            self.transaction()
        } else if self.has_sessions() && self.chance(22) {
            self.session_command()
        } else if self.has("scripts", 55) && self.chance(25) {
            let script = self.script();
            if script[0].contains("EVAL") && self.chance(20) {
                let (name, hash) =
                    (script[0].replace("EVAL", "EVALSHA"), steadfast_lua::sha1_hex(script[1].as_bytes()));
                return format!("SCRIPT LOAD `{}` ; {name} {hash} {}", script[1], join_words(&script[2..]));
            }
            join_words(&script)
        } else if self.chance(14) {
            let (key, category) = self.pick(&self.keys.clone());
            let ttl = if self.uses("TTLs", 40) { format!(" ; PEXPIRE {key} {}", self.ttl(1)) } else { String::new() };
            format!("{}{}{ttl}", if self.chance(30) { "DEL _ ; " } else { "" }, fill(category)).replace('_', key)
        } else if self.uses("all keys", 6) {
            self.keyspace_command()
        } else {
            join_words(&self.data_command(|_| true))
        }
    }

    fn keyspace_command(&mut self) -> String {
        let reads = ["DBSIZE", "DBSIZE", "KEYS *", "SCAN 0 MATCH * COUNT 1000", "SCAN 0 TYPE string", "RANDOMKEY"];
        let flushes = ["FLUSHDB", "FLUSHDB ASYNC", "FLUSHDB SYNC", "FLUSHALL", "FLUSHALL ASYNC", "FLUSHALL SYNC"];
        // A swap is refused beside ephemeral keys, a namespace or a full shard, which the model cannot tell.
        // See exceptions.toml: swaps-that-may-be-refused.
        let may_swap = !(self.has_sessions() || self.has_namespace() || self.has_memory_max());
        if may_swap && self.uses("swaps", 30) {
            return "SWAPDB 0 1".to_owned();
        }
        let choices = if self.uses("flushes", 40) { flushes } else { reads };
        self.pick(&choices).to_owned()
    }

    fn transaction(&mut self) -> String {
        let mut queued = Vec::new();
        for _ in 0..self.number(1..=3) {
            queued.push(if self.has("scripts", 55) && self.chance(30) {
                join_words(&self.script())
            } else if self.uses("all keys", 5) {
                self.keyspace_command()
            } else {
                join_words(&self.data_command(can_be_queued))
            });
        }
        let lock = self.lock();
        let commands = [
            (true, "MULTI ;".to_owned()),
            (
                self.has_sessions() && self.has("ephemeral keys", 70) && self.chance(45),
                format!("EPHEMERAL {} ;", self.session()),
            ),
            (self.has_sessions() && self.uses("fences", 25), format!("FENCE {lock} $fence({lock}) ;")),
            (self.uses("idempotency keys", 30), format!("IDEMPOTENT i{} ;", self.unique())),
            (self.chance(5), "PUBLISH knews a ;".to_owned()),
            (true, self.in_either_database(&queued.join(" ; "))),
            (true, if self.chance(3) { "; DISCARD" } else { "; EXEC" }.to_owned()),
        ];
        join_chosen(commands)
    }

    fn session_command(&mut self) -> String {
        let (lock, session) = (self.lock(), self.session());
        let keyed = (self.uses("idempotency keys", 50), format!("IDEMPOTENT i{}", self.unique()));
        match self.number(0..=19) {
            0..6 => join_chosen([
                (true, format!("LOCK {lock} {session}")),
                (self.uses("shared locks", 50), self.pick(&["SHARED", "PERMITS 2"]).to_owned()),
                (self.chance(10), "VALUE a".to_owned()),
                (self.uses("lock waits", 60), format!("WAIT {}", self.pick(&[30, 400]))),
                (self.uses("lock waits", 25), "KEEPPLACE".to_owned()),
                keyed,
            ]),
            6..10 => join_chosen([
                (true, format!("UNLOCK {lock} $holder({lock})")),
                (self.chance(40), format!("FENCE $fence({lock})")),
                keyed,
            ]),
            10 => join_chosen([(true, format!("UNLOCK {lock} {session}")), keyed]),
            11 if self.uses("lock values", 50) => {
                let value = self.pick(&["a", "b"]);
                join_chosen([(true, format!("LOCKVALUE {lock} $holder({lock}) $fence({lock}) {value}")), keyed])
            }
            12 if self.uses("lock lists", 40) => {
                format!("LOCKLIST {}", self.pick(&["PREFIX k", "PREFIX kj", "AFTER kgate"]))
            }
            11 | 12 => join_chosen([
                (true, format!("LOCKINFO {lock}")),
                (self.chance(30), format!("AFTER $fence({lock}) WAIT 100")),
                (self.uses("lock values", 30), "VALUE a".to_owned()),
            ]),
            13 | 14 => format!("SESSION OPEN {}", self.session_ttl_ms()),
            15 | 16 => format!("SESSION {} {session}", self.pick(&["CLOSE", "CLOSE", "KEEPALIVE", "INFO"])),
            17 if self.has("sequential keys", 50) => join_chosen([
                (true, format!("SETSEQ {SEQUENCE_PREFIX} a")),
                (self.chance(50), format!("EPHEMERAL {session}")),
                keyed,
            ]),
            _ => self.pick(&["SESSION LIST".to_owned(), format!("SESSION KEEPALIVE {session}")]),
        }
    }

    /// Returns a call of a script or a function. It declares some of its keys, and may end in an error.
    pub(super) fn script(&mut self) -> Vec<String> {
        let is_plain = |words: &[String]| {
            let has_variable = words.iter().any(|word| word.starts_with('$') && word != "$");
            !has_variable && is_repeatable(&words[0], &words.join(" "))
        };
        let commands: Vec<_> = (0..self.number(1..=3)).map(|_| self.data_command(is_plain)).collect();
        let is_read =
            |words: &Vec<String>| CommandSpec::by_name(words[0].as_bytes()).is_some_and(|it| !it.1.is_write());
        let (mut declared, declares) = (Vec::new(), self.pick(&[0, 50, 100]));
        if self.has("functions", 30) && self.chance(25) {
            let name = if is_read(&commands[0]) { ["FCALL_RO", "read"] } else { ["FCALL", "run"] };
            declared.extend(commands[0].iter().find(|word| names::named_keys(word) != 0 && 0 < declares).cloned());
            return [name.map(str::to_owned).to_vec(), vec![declared.len().to_string()], declared, commands[0].clone()]
                .concat();
        }
        let mut calls = Vec::new();
        for words in &commands {
            let mut literal = |word: &String| match word.split_once("$bytes(") {
                Some((start, count)) => format!("'{start}' .. string.rep('x', {count}"),
                None if names::named_keys(word) != 0 && self.chance(declares) => {
                    declared.push(word.clone());
                    format!("KEYS[{}]", declared.len())
                }
                None => format!("'{word}'"),
            };
            let args: Vec<_> = words.iter().map(&mut literal).collect();
            calls.push(format!("redis.{}({})", self.pick(&["call", "call", "pcall"]), args.join(", ")));
        }
        let other = format!("redis.call('SELECT', {})", self.number(0..=1));
        let extras = [
            ("databases", &*other),
            ("all keys", "redis.call('DBSIZE')"),
            // The model does not know which bystanders listen.
            ("publishing", "math.min(redis.call('PUBLISH', 'knews', 'a'), 0)"),
        ];
        for (_, call) in extras.iter().filter(|(feature, _)| self.uses(feature, 5)).collect::<Vec<_>>() {
            calls.insert(calls.len() - 1, (*call).to_owned());
        }
        let ending = if self.uses("errors of scripts", 40) { self.script_error() } else { "return all".to_owned() };
        let is_read_only =
            commands.iter().all(is_read) && self.chance(60) && calls.iter().all(|it| !it.contains("PUBLISH"));
        let (name, source) =
            (if is_read_only { "EVAL_RO" } else { "EVAL" }, format!("local all = {{{}}} {ending}", calls.join(", ")));
        [vec![name.to_owned(), source, declared.len().to_string()], declared].concat()
    }

    /// A script may raise or return any text, so it takes those that mean something to the server.
    fn script_error(&mut self) -> String {
        use FailureKind::{Busy, Discarded, Loading, Locked, OtherShards, OutOfMemory, OutcomeUnknown, TryAgain};
        let codes = [Busy, Discarded, Loading, Locked, OtherShards, OutOfMemory, OutcomeUnknown, TryAgain]
            .map(|it| it.prefix().to_owned());
        let whole = [
            limit::REPLIES_TOO_LARGE,
            limit::SCRIPT_REPLY_TOO_LARGE,
            limit::NEEDS_FULL_RUN,
            limit::NO_SCRIPT,
            WRONG_TYPE,
        ];
        let text = if self.chance(50) { self.pick(&codes) } else { self.pick(&whole).to_string() };
        self.pick(&["error('_')", "error({err = '_'})", "return redis.error_reply('_')"])
            .replace("'_'", &format!("'{text} {SCRIPT_ERROR_MARK}'"))
    }

    /// Returns one of the seed's commands that `is_wanted`, with arguments that its parser takes.
    pub(super) fn data_command(&mut self, is_wanted: impl Fn(&[String]) -> bool) -> Vec<String> {
        for _ in 0..if self.commands.is_empty() { 0 } else { 10 } {
            // Writes are fewer, and each type is to get its share however many commands it has.
            let (category, wants_write) = (self.pick(&self.keys.clone()).1, self.chance(50));
            let category = if self.chance(22) { AclCategory::Keyspace } else { category };
            let fits = |it: &&CommandSpec| it.category == category && (it.is_write() || !wants_write);
            let fitting: Vec<_> = self.commands.iter().copied().filter(fits).collect();
            let choices = if fitting.is_empty() { self.commands.clone() } else { fitting };
            let spec = self.pick(&choices);
            if let Some(words) = self.call_of(spec).filter(|words| is_wanted(words)) {
                return words;
            }
        }
        vec!["INCR".to_owned(), self.key(AclCategory::String).to_owned()]
    }

    fn call_of(&mut self, spec: &CommandSpec) -> Option<Vec<String>> {
        let syntax = parse_synopsis(&mut tokens(spec.synopsis));
        // Chance favours the short forms, so half of the calls are made to have one option.
        let options: Vec<_> = tokens(spec.synopsis).filter(|it| is_keyword(it)).collect();
        let option = (!options.is_empty() && self.chance(50)).then(|| self.pick(&options));
        (0..TRIES_MAX).find_map(|_| {
            let (placeholders, mut words) = (draw_words(&syntax, &mut self.random), vec![spec.name.to_owned()]);
            if option.is_some_and(|option| !placeholders.contains(&option)) {
                return None;
            }
            for placeholder in &placeholders {
                let word = if is_keyword(placeholder) {
                    (*placeholder).to_owned()
                } else {
                    self.argument(spec, placeholder, &words, &placeholders)
                };
                words.push(word);
            }
            Some(words).filter(|words| is_valid(words))
        })
    }

    /// Returns a value for a placeholder of a synopsis, which follows `before`.
    fn argument(&mut self, spec: &CommandSpec, placeholder: &str, before: &[String], all: &[&str]) -> String {
        let (name, previous) = (spec.name, before[before.len() - 1].as_str());
        let unit_ms = if placeholder.ends_with("milliseconds") { 1 } else { 1_000 };
        let compares = all.contains(&"GT") || all.contains(&"LT");
        let choices: &[&str] = match (placeholder, name) {
            ("key", "RATELIMIT") => &[RATE_KEY],
            ("key", "XLOAD" | "BF.LOAD") => &[LOADED_KEY],
            ("item", "XLOAD" | "BF.LOAD") => &["$item()"],
            ("key" | "key1" | "key2" | "source" | "sourcekey" | "destination" | "destkey" | "newkey", _) => {
                &[self.key(spec.category)]
            }
            ("tokens", _) | ("unix-time-milliseconds", "XCLAIM") => &["1"],
            ("milliseconds", "RATELIMIT") => return LONG_TTL_MS.to_string(),
            ("milliseconds", "MISSLEASE") => &["300", "3000000"],
            ("seconds", "XCFGSET") => &["80000"],
            // The model's clock stands still, so a deadline that is compared must differ from each other by far.
            ("seconds" | "milliseconds", _) if compares => {
                return ((25 + self.unique()) * LONG_TTL_MS / unit_ms).to_string();
            }
            ("unix-time-seconds" | "unix-time-milliseconds", _) if compares => {
                return ((WALL_MS + (25 + self.unique()) * LONG_TTL_MS + LONG_TTL_MS / 2) / unit_ms).to_string();
            }
            // The model lets only whole keys expire.
            ("seconds" | "milliseconds", _) if spec.category == AclCategory::Hash => {
                return (self.number(1..=25) * LONG_TTL_MS / unit_ms).to_string();
            }
            ("seconds" | "milliseconds", _) => return self.ttl(unit_ms).to_string(),
            ("unix-time-seconds" | "unix-time-milliseconds", _) => return self.expiry_time(unit_ms).to_string(),
            ("ttl", _) => return (self.ttl(1) * self.number(0..=1)).to_string(),
            ("value", _) if !name.starts_with("BIT") => return self.value(),
            ("item", _) if spec.category == AclCategory::List => return self.value(),
            ("cas", _) => return format!("$revision({})", before[1]),
            ("digest", _) => &["$digest()", "0123456789abcdef"],
            ("serialized-value", _) => &["$dump()"],
            ("member" | "member1" | "member2" | "field" | "item" | "element" | "pivot" | "producer" | "message", _) => {
                &["1", "2", "3", "a", "b"]
            }
            ("group", _) => &["g", "g", "g", "h"],
            ("consumer", _) => &["c", "d"],
            ("id", "XREADGROUP") => &[">", ">", "0"],
            ("id", "XREAD") => &["0", "1-0", "$"],
            ("id", "XADD") => &["1-*", "1-*", "2-*", "9-9"],
            ("id" | "last-id" | "lastid" | "max-deleted-id", _) => &["1-0", "1-1", "1-2", "2-0", "0"],
            ("start", "XAUTOCLAIM") | ("cursor" | "place", _) => &["0"],
            ("start", _) if spec.category == AclCategory::Stream => &["-", "-", "1-1"],
            ("end", _) if spec.category == AclCategory::Stream => &["+", "+", "1-1"],
            // See exceptions.toml: claims-by-idle-time.
            // The model cannot tell which entries have been idle longest, so a count must not choose among them.
            ("min-idle-time", "XREADGROUP") if all.contains(&"COUNT") => &["1000000000"],
            ("min-idle-time", _) => &["0", "0", "1000000000"],
            ("ms", _) => &["0", "2000000000"],
            ("timeout", "XREAD" | "XREADGROUP") => &["50", "400"],
            ("timeout", _) => &["0.05", "0.4"],
            ("pattern", _) if previous == "MATCH" => &["*", "a*"],
            ("pattern", _) => &["k*", "#", "nosort"],
            ("count", "SPOP") => &["1", "100"],
            ("db", _) => &["0", "1"],
            ("encoding", _) => &["u8", "i16"],
            ("error_rate", _) => &["0.1"],
            ("radius" | "width" | "height", _) => &["100", "900"],
            ("min" | "max" | "start" | "stop", _) if spec.category == AclCategory::SortedSet => {
                &["0", "1", "-1", "(1", "-inf", "+inf", "-", "+", "[a"]
            }
            _ if placeholder.starts_with("num") => &["1", "1", "2", "2"],
            _ => &["0", "1", "1", "2", "2", "5", "-1", "-2", "1.5"],
        };
        self.pick(choices).to_owned()
    }
}
