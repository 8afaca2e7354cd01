//! Calls every write, with every option, as its declaration describes it. A new operation or option joins by itself.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Database, Key};
use steadfast_service::Node;
use steadfast_state::commands::{CommandSpec, KeySpec, OPERATIONS};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::request::{BatchExecutionContext, Predicate, WriteRequest};
use steadfast_state::permissions::AclCategory;
use steadfast_testkit::synopsis::{draw_words, is_keyword, parse_synopsis, tokens};
use tokio::time::sleep;

use super::deadline;

/// An episode fills fresh keys, runs a few related calls on them, and ends with the operation, whose effect so stays.
const EPISODES_MIN: usize = 4;
const EPISODES_MAX: usize = 300;
const DRAWS_MAX: usize = 5_000;

const SCRIPT: &str = "return redis.call('APPEND', KEYS[1], 'x')";
const LIBRARY: &str = "#!lua name=library\nredis.register_function('function', function(keys) return redis.call('APPEND', keys[1], 'x') end)";

/// Commands that give the key `_` each kind of content.
const FILLS: [(AclCategory, &[&str]); 12] = [
    (AclCategory::String, &["SET _ 1"]),
    (AclCategory::String, &["MC.SET _ 1 FLAGS 7 EX 1000"]),
    (AclCategory::Bitmap, &["SET _ b EX 1000"]),
    (AclCategory::HyperLogLog, &["PFADD _ 1 b"]),
    (AclCategory::Hash, &["HSET _ 0 0 1 1 2 2 b b", "HEXPIRE _ 1000 FIELDS 1 2"]),
    (AclCategory::List, &["RPUSH _ 0 1 2 b", "EXPIRE _ 1000"]),
    (AclCategory::Set, &["SADD _ 0 1 2 b"]),
    (AclCategory::SortedSet, &["ZADD _ 0 0 1 1 2 2 3 b"]),
    (AclCategory::Geo, &["GEOADD _ 1 1 1 2 2 2 0 0 b"]),
    (AclCategory::Stream, &["XGROUP CREATE _ g 0 MKSTREAM"]),
    (
        AclCategory::Stream,
        &["XADD _ 1-1 b b", "XADD _ 2-1 b b", "XGROUP CREATE _ g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS _ >"],
    ),
    (AclCategory::Bloom, &["BF.RESERVE _ 0.1 2", "BF.MADD _ 0 1 2 b"]),
];

/// What takes several pages, lines or entries. `i` counts up to the number.
const LARGE: [(usize, &str); 11] = [
    (1, "'SETRANGE', k, 1200000, 'x'"),
    (1, "'MC.SET', k, string.rep('x', 1200000), 'FLAGS', 1"),
    (2, "'RPUSH', k, string.rep('\\0', 1200000)"),
    (1, "'XADD', k, '*', 'f', string.rep('\\255', 1200000)"),
    (1, "'HSET', k, string.rep('f', 600000), string.rep('v', 600000)"),
    (5_000, "'RPUSH', k, i"),
    (5_000, "'SADD', k, i"),
    (2_500, "'ZADD', k, 1 / i, i"),
    (2_500, "'HSETEX', k, 'EX', 1000 + i, 'FIELDS', 1, i, i"),
    (1_500, "'XADD', k, 'IDMP', i % 50, i, '*', 'f', i"),
    (600, "'BF.INSERT', k, 'CAPACITY', 1000000, 'ITEMS', i"),
];

/// Candidates for an argument of which nothing is known: one of them will be valid.
const WORDS: [&[u8]; 18] = [
    b"1",
    b"1",
    b"1",
    b"0",
    b"2",
    b"-1",
    b"1.5",
    b"b",
    b"",
    b"\xff\0\n",
    b"-0",
    b"inf",
    b"-inf",
    b"5e-324",
    b"1e308",
    b"9223372036854775807",
    b"-",
    b"+",
];

/// What a call is drawn from.
struct Drawing<'a> {
    node: &'a Node,
    random: StdRng,
    /// What operations have returned for others to take.
    replies: Vec<Bytes>,
    script_hash: Bytes,
    db: Database,
    keys: [Bytes; 3],
    first_keys_revision: u64,
    first_keys_digest: Bytes,
}

pub(super) async fn run(node: &Node, seed: u64) {
    let (name, library) = node.settings().parse_library(LIBRARY.into()).await.unwrap();
    let load = |all: &mut steadfast_state::entry::library::FunctionLibraries| {
        all.by_name.insert(name.clone(), library.clone());
        Ok(())
    };
    node.settings().edit_libraries(&load, deadline()).await.unwrap().unwrap();
    let mut drawing = Drawing {
        node,
        random: StdRng::seed_from_u64(seed),
        replies: Vec::new(),
        script_hash: node.commands().load_script(&SCRIPT.into()).await.unwrap(),
        db: Database::ZERO,
        keys: Default::default(),
        first_keys_revision: 0,
        first_keys_digest: Bytes::new(),
    };
    drawing.learn_replies().await;
    // Those without keys only read or delete.
    let writes = Vec::from_iter(OPERATIONS.iter().copied().filter(|it| it.is_write() && it.keys != KeySpec::NONE));
    let mut missing = Vec::new();
    for operation in writes.iter().filter(|it| !it.name.ends_with("_RO")) {
        let related = Vec::from_iter(writes.iter().copied().filter(|it| it.category == operation.category));
        missing.extend(
            drawing.cover(operation, &related).await.iter().map(|option| format!("{} {option}", operation.name)),
        );
    }
    assert!(missing.is_empty(), "these were never drawn with success; extend `draw_argument`: {missing:?}");
    for (number, (count, call)) in LARGE.iter().enumerate() {
        let key = format!("large{number}");
        // Short scripts, because their time limit runs on the real clock, also on a busy machine.
        for first in (1..=*count).step_by(100) {
            let last = (first + 99).min(*count);
            let script = format!("local k = KEYS[1] for i = {first}, {last} do redis.call({call}) end return 1");
            let replies = drawing.write(vec![drawing.call(&["EVAL", &script, "1", &key])]).await;
            assert_eq!(replies, [RedisReply::Integer(1)], "{call}");
        }
        if number % 3 != 0 {
            let replies = drawing.write(vec![drawing.call(&["PEXPIREAT", &key, "9000000000001"])]).await;
            assert_eq!(replies, [RedisReply::Integer(1)], "{call}");
        }
    }
}

impl Drawing<'_> {
    /// Returns the options that have never succeeded. The empty one stands for the operation.
    async fn cover(&mut self, operation: &CommandSpec, related: &[&CommandSpec]) -> BTreeSet<&'static str> {
        let mut missing = BTreeSet::from_iter(tokens(operation.synopsis).filter(|it| is_keyword(it)).chain([""]));
        for episode in 0..EPISODES_MAX {
            if missing.is_empty() && EPISODES_MIN <= episode {
                break;
            }
            self.fill_fresh_keys(operation.category).await;
            let mut calls = Vec::new();
            for _ in 0..self.random.random_range(0..4) {
                let other = related.choose(&mut self.random).expect("the operation is one");
                calls.extend(self.draw_call(other, 20, |_| true).map(|(call, _)| call));
            }
            let is_new = |options: &[&str]| missing.is_empty() || options.iter().any(|it| missing.contains(it));
            let Some((call, options)) = self.draw_call(operation, DRAWS_MAX, is_new) else { continue };
            calls.push(call);
            let reply = self.write(calls).await.pop().expect("each call has one");
            if !matches!(reply, RedisReply::Failed(_) | RedisReply::Error(_) | RedisReply::Nil | RedisReply::NilList) {
                missing.retain(|option| !options.contains(option));
            }
            sleep(Duration::from_millis(3)).await;
        }
        missing
    }

    async fn fill_fresh_keys(&mut self, category: AclCategory) {
        let random = &mut self.random;
        self.db = Database::new(*[0, 0, 1, 15].choose(random).unwrap()).unwrap();
        self.keys = std::array::from_fn(|_| {
            let name = format!("{:08x}", random.random::<u32>()).into_bytes();
            match random.random_range(0..1_000) {
                0..30 => Vec::new(),
                30..80 => [b"\xfe\n\0\"", &name[..]].concat(),
                80..90 => name.repeat(200),
                90 => name.repeat(8 << 10),
                _ => name,
            }
            .into()
        });
        let fitting = Vec::from_iter(FILLS.iter().filter(|(its, _)| *its == category));
        let any = FILLS.choose(random).unwrap();
        let (_, fill) = fitting.choose(random).copied().filter(|_| random.random_bool(0.8)).unwrap_or(any);
        // The last key is missing, and the second often.
        let filled = &self.keys[..random.random_range(1..3)];
        let calls = filled.iter().flat_map(|key| fill.iter().map(|command| self.call_for_key(command, key)));
        let calls = calls.chain([self.call_for_key("DIGEST _", &self.keys[0])]).collect();
        if let Some(RedisReply::Bytes(digest)) = self.write(calls).await.pop() {
            self.first_keys_digest = digest;
        }
        let watched = self
            .node
            .keys()
            .read_unchanged_condition(Key::new(self.db, self.keys[0].clone()).unwrap(), deadline())
            .await;
        let Predicate::Unchanged { revision, .. } = watched.unwrap().predicate else {
            unreachable!("it was asked for")
        };
        self.first_keys_revision = revision.0;
    }

    /// Collects the dumps and items of all kinds of content.
    async fn learn_replies(&mut self) {
        for (number, (_, fill)) in FILLS.iter().enumerate() {
            let (key, reads) = (Bytes::from(format!("sample{number}")), ["DUMP _", "ITEMS _ 0 100"]);
            let commands = fill.iter().chain(&["XADD _ IDMP p m * b b"]).chain(&reads);
            let mut replies = self.write(commands.map(|it| self.call_for_key(it, &key)).collect()).await;
            replies.drain(..replies.len() - reads.len());
            while let Some(reply) = replies.pop() {
                if let RedisReply::List(items) = reply {
                    replies.extend(items);
                } else if let RedisReply::Bytes(bytes) = reply {
                    self.replies.push(bytes);
                }
            }
        }
    }

    /// Returns a valid call whose options are wanted, and those.
    fn draw_call(
        &mut self,
        operation: &CommandSpec,
        draws: usize,
        is_wanted: impl Fn(&[&str]) -> bool,
    ) -> Option<(RedisCall, Vec<&'static str>)> {
        let syntax = parse_synopsis(&mut tokens(operation.synopsis));
        (0..draws).find_map(|_| {
            let words = draw_words(&syntax, &mut self.random);
            let options = Vec::from_iter(words.iter().copied().filter(|it| is_keyword(it)).chain([""]));
            is_wanted(&options).then_some(())?;
            let args = words.iter().map(|word| self.draw_argument(word)).collect();
            Some((self.node.commands().parse_call(self.db, operation.name.as_bytes(), args).ok()?, options))
        })
    }

    fn draw_argument(&mut self, word: &'static str) -> Bytes {
        let random = &mut self.random;
        let choices: &[&'static str] = match word {
            _ if is_keyword(word) => &[word],
            "key" | "source" | "sourcekey" => return self.keys[[0, 0, 0, 0, 1, 2][random.random_range(0..6)]].clone(),
            "destination" | "destkey" | "newkey" => return self.keys.choose(random).unwrap().clone(),
            "sha1" => return self.script_hash.clone(),
            "cas" if random.random() => return self.first_keys_revision.to_string().into(),
            "digest" if random.random() => return self.first_keys_digest.clone(),
            "script" => &[SCRIPT],
            "function" => &["function"],
            "group" => &["g", "g", "g", ""],
            "consumer" => &["c", "d", ""],
            "id" | "last-id" | "lastid" | "max-deleted-id" => &["1-1", "1-1", "2-1", "3-*", "9-9", "0", ">"],
            "encoding" => &["u8", "i64"],
            "error_rate" => &["0.1", "1e-9"],
            "seconds" => &["1", "1000", "4000000000"],
            "milliseconds" | "ttl" => &["1", "1000000", "4000000000000"],
            "unix-time-seconds" => &["1", "1900000000", "70000000000"],
            "unix-time-milliseconds" => &["1", "1900000000001", "70000000000001"],
            _ if word.starts_with("num") => &["1", "1", "2"],
            _ if random.random_bool(0.15) => return self.replies.choose(random).unwrap().clone(),
            _ => return Bytes::from_static(WORDS.choose(random).unwrap()),
        };
        Bytes::from_static(choices.choose(random).unwrap().as_bytes())
    }

    fn call(&self, words: &[&str]) -> RedisCall {
        let args = words[1..].iter().map(|word| Bytes::from(word.to_string())).collect();
        self.node.commands().parse_call(self.db, words[0].as_bytes(), args).unwrap()
    }

    fn call_for_key(&self, command: &'static str, key: &Bytes) -> RedisCall {
        let (name, args) = command.split_once(' ').unwrap();
        let args = args.split(' ').map(|arg| if arg == "_" { key.clone() } else { arg.into() });
        self.node.commands().parse_call(self.db, name.as_bytes(), args.collect()).unwrap()
    }

    async fn write(&self, calls: Vec<RedisCall>) -> Vec<RedisReply> {
        let batch = WriteRequest::batch(Vec::new(), calls, BatchExecutionContext::default());
        self.node.keys().write(batch, deadline()).await.unwrap().body.into_call_replies().unwrap()
    }
}
