//! Quotas, policies and defaults of namespaces, and that replicas agree on them.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{LogTime, TtlMs};
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::eviction::{Eviction, Policy, Scope};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::namespace::{Namespace, Namespaces};
use steadfast_state::entry::reply::{CommandResult, KeyResult, WriteResult};
use steadfast_state::entry::request::{BatchOptions, KeyCommand, WriteRequest};
use steadfast_state::entry::{Command, Entry};
use steadfast_state::keyspace::usage::Usage;
use steadfast_state::keyspace::uses::hash;
use steadfast_state::machine::State;

use super::eviction::{from_snapshot, state};
use crate::codec::{key, value};

fn namespace(prefix: &str, quota_bytes: u64, policy: Policy) -> Namespace {
    let (quota_bytes, policy) = (Some(quota_bytes), Some(policy));
    Namespace {
        name: prefix.into(),
        prefix: prefix.into(),
        quota_bytes,
        policy,
        ..Namespace::default()
    }
}

fn settings(version: u64, list: impl IntoIterator<Item = Namespace>) -> Command {
    let mut all = Namespaces::default();
    all.version = version;
    list.into_iter().for_each(|it| all.set(it).unwrap());
    Command::Meta(MetaCommand::Namespaces(all.into()))
}

fn redis(line: &str) -> Command {
    let mut words = line.split(' ').map(|word| Bytes::from(word.to_owned()));
    let (operation, _) = Operation::named(&words.next().unwrap()).unwrap();
    let calls = vec![Call { operation, words: words.collect() }];
    let options =
        BatchOptions { output_bytes_max: u32::MAX, visits_max: u32::MAX, ..Default::default() };
    Command::Write(WriteRequest::batch(Vec::new(), calls, options))
}

fn put(name: &str, text: &str) -> Command {
    Command::Write(KeyCommand::Put { key: key(name), value: value(text), ttl: None }.into())
}

fn entry_on_full_node(policy: Policy, bytes_max: u64, commands: Vec<Command>) -> Entry {
    let eviction =
        Some(Eviction { policy, bytes_max, keys_max: 100, reads: vec![], namespace_reads: vec![] });
    Entry { stamp: LogTime(1), expired_max: 10, eviction, commands }
}

fn entry(commands: Vec<Command>) -> Entry {
    entry_on_full_node(Policy::NoEviction, u64::MAX, commands)
}

fn apply(state: &mut State, command: Command) -> CommandResult {
    state.apply(&entry(vec![command])).replies.remove(0).result
}

fn fill(state: &mut State, prefix: &str, keys: usize) {
    state.apply(&entry((0..keys).map(|it| put(&format!("{prefix}{it}"), "v")).collect()));
}

fn scanned(state: &State, prefix: &str) -> Usage {
    state
        .keyspace()
        .iter()
        .filter(|it| it.key().starts_with(prefix.as_bytes()))
        .map(Usage::of)
        .sum()
}

fn any_policy(random: &mut StdRng) -> Policy {
    Policy::ALL[random.random_range(0..Policy::ALL.len())]
}

fn any_write(random: &mut StdRng) -> Command {
    let mut any_key =
        || format!("{}{}", random.random_range('a'..='e'), random.random_range(0..90));
    let (key, other) = (any_key(), any_key());
    redis(&match random.random_range(0..9) {
        0 | 1 => format!("RPUSH {key} {other}"),
        2 => format!("LPOP {key}"),
        3 => format!("RENAME {key} {other}"),
        4 => format!("PEXPIRE {key} 50"),
        5 => format!("MSET {key} 1 {other} 2"),
        _ => format!("SET {key} value PX 90"),
    })
}

#[test]
fn replicas_agree_and_evict_only_what_policies_allow() {
    let mut random = StdRng::seed_from_u64(44);
    let (mut steady, mut restarted, mut evicted) = (state(), state(), 0);
    for step in 0..600 {
        let mut commands: Vec<_> = (0..10).map(|_| any_write(&mut random)).collect();
        if step % 20 == 10 {
            let list = ["b", "c", "d1"]
                .map(|it| namespace(it, random.random_range(500..9_000), any_policy(&mut random)));
            commands.push(settings(step, list.into_iter().skip(random.random_range(0..2))));
        }
        let policy = any_policy(&mut random);
        let entry = Entry { stamp: LogTime(step), ..entry_on_full_node(policy, 25_000, commands) };
        let mut unevicted = steady.clone();
        let written =
            unevicted.apply(&Entry { eviction: None, ..entry.clone() }).changes.keys.len();
        let applied = steady.apply(&entry);
        assert_eq!(applied, restarted.apply(&entry), "step {step}");
        let all = steady.namespaces().settings();
        for key in &applied.changes.keys[written..] {
            let scope = all.search(key.as_bytes()).map_or(policy.scope(), |index| {
                let Namespace { prefix, quota_bytes, policy: own, .. } = &all.list()[index];
                let is_over = quota_bytes.unwrap() < scanned(&unevicted, prefix).bytes;
                own.unwrap().scope().min(if is_over { Scope::All } else { policy.scope() })
            });
            assert!(unevicted.keyspace().get(key).unwrap().is_in(scope), "step {step}: {key:?}");
            evicted += 1;
        }
        for (index, it) in all.list().iter().enumerate() {
            assert_eq!(steady.namespaces().usage(index), scanned(&steady, &it.prefix));
        }
        if step % 13 == 0 {
            restarted = from_snapshot(&restarted);
            assert_eq!(restarted, steady);
        }
    }
    assert_eq!(steady.hash(), restarted.hash());
    assert!(500 < evicted, "{evicted}");
}

#[test]
fn quota_over_existing_keys_is_reached_in_bounded_steps() {
    let mut state = state();
    ["a", "b", "c", "d"].into_iter().for_each(|prefix| fill(&mut state, prefix, 1_000));
    apply(&mut state, settings(1, ["b", "c"].map(|it| namespace(it, 50_000, Policy::AllKeysLru))));
    assert_eq!(["b", "c"].map(|it| scanned(&state, it).keys), [950; 2]);
    while 0 < state.apply(&entry(vec![])).changes.evicted {}
    assert!((49_800..=50_000).contains(&scanned(&state, "b").bytes));
    assert_eq!(["a", "d"].map(|it| scanned(&state, it).keys), [1_000; 2]);
    assert_eq!(state.namespaces().activity()[0].evicted, 1_000 - scanned(&state, "b").keys as u64);
}

#[test]
fn full_node_finds_the_few_keys_that_are_not_protected() {
    for policy in Policy::ALL.into_iter().filter(|it| it.order().is_some()) {
        let mut state = state();
        let default_ttl = Some(TtlMs(5));
        apply(
            &mut state,
            settings(
                1,
                [Namespace { default_ttl, ..namespace("b", u64::MAX, Policy::NoEviction) }],
            ),
        );
        fill(&mut state, "b", 1_000);
        state.apply(&entry(vec![redis("SET a v EX 9"), redis("SET c v EX 9")]));
        assert_eq!(state.evictable_bytes(policy), 2 * scanned(&state, "a").bytes);
        state.apply(&entry_on_full_node(policy, 0, vec![]));
        assert_eq!((state.keys(), scanned(&state, "b").keys), (1_000, 1_000), "{policy}");
    }
}

#[test]
fn each_namespace_keeps_what_its_own_policy_prefers() {
    let mut state = state();
    let policies =
        [("f", Policy::AllKeysLfu), ("r", Policy::AllKeysLru), ("t", Policy::VolatileTtl)];
    apply(&mut state, settings(1, policies.map(|(it, policy)| namespace(it, 10_000, policy))));
    for number in 0..400 {
        let writes =
            policies.map(|(it, _)| redis(&format!("SET {it}{number} v EX {}", 900 - number)));
        let mut entry = entry(writes.into());
        entry.eviction.as_mut().unwrap().namespace_reads = vec![(0, hash(b"f5")), (1, hash(b"r5"))];
        state.apply(&entry);
    }
    let has = |name| state.keyspace().get(&key(name)).is_some();
    assert_eq!(["f5", "r5", "t5"].map(has), [true; 3]);
    assert_eq!(["f6", "r6", "t200"].map(has), [false; 3]);
}

#[test]
fn write_over_a_limit_changes_nothing() {
    let (mut state, long) = (state(), "x".repeat(400));
    state.apply(&entry(vec![redis("RPUSH qlist a b"), put("q", "vv"), put("vold", &long)]));
    let small_values =
        Namespace { value_bytes_max: Some(300), ..namespace("v", u64::MAX, Policy::NoEviction) };
    apply(
        &mut state,
        settings(
            1,
            [
                small_values,
                namespace("q", 100, Policy::NoEviction),
                namespace("e", 300, Policy::AllKeysLru),
                namespace("t", 150, Policy::VolatileTtl),
            ],
        ),
    );
    state.apply(&entry(vec![put("t1", "v"), put("e1", "v")]));
    let then = vec![
        KeyCommand::Delete(key("e1")),
        KeyCommand::Put { key: key("q{e1}"), value: value("v"), ttl: None },
    ];
    let transaction = WriteRequest::transaction(vec![], then, vec![], 0);
    for (command, error) in [
        (put("q2", "v"), "Quota"),
        (put("e2", &long), "Quota"),
        (put("v", &long), "ValueSize"),
        (Command::Write(transaction), "Quota"),
        (redis("SET t2 v EX 9"), "OutOfMemory"),
        (redis("RPUSH qlist c"), "OutOfMemory"),
        (redis("MSET other 1 q2 2"), "OutOfMemory"),
        (redis("RENAME vold q"), "OutOfMemory"),
        (redis("SORT qlist ALPHA STORE q2"), "OutOfMemory"),
        (redis("APPEND vold x"), "at most 300 bytes"),
        (redis(&format!("HSET vhash field {long}")), "at most 300 bytes"),
    ] {
        let before = state.clone();
        let applied = state.apply(&entry(vec![command]));
        assert!(format!("{:?}", applied.replies).contains(error), "{applied:?}");
        assert_eq!(state, before);
        assert_eq!(applied.changes, Default::default());
    }
    for line in ["LPOP qlist", "SET q v", "EXPIRE vold 9", "RENAME q other"] {
        assert!(!state.apply(&entry(vec![redis(line)])).changes.keys.is_empty(), "{line}");
    }
}

#[test]
fn default_ttl_goes_to_keys_that_are_created_or_set() {
    let (mut state, default_ttl) = (state(), Some(TtlMs(50)));
    apply(
        &mut state,
        settings(2, [Namespace { default_ttl, ..namespace("k", u64::MAX, Policy::NoEviction) }]),
    );
    // An outdated copy is void.
    apply(&mut state, settings(1, []));
    for (line, ttl) in [
        ("INCR k", 50),
        ("PERSIST k", -1),
        ("INCR k", -1),
        ("SET k 1 KEEPTTL", -1),
        ("SET k 1", 50),
        ("GETEX k PERSIST", -1),
        ("MSET k 1", 50),
        ("SET k 1 PX 70", 70),
        ("APPEND k 1", 70),
        ("DEL k", -2),
        ("SADD k a", 50),
        ("PERSIST k", -1),
        ("SADD k b", -1),
    ] {
        apply(&mut state, redis(line));
        assert_eq!(output(&mut state, "PTTL k"), Output::Integer(ttl), "{line}");
    }
    assert_eq!(
        apply(&mut state, put("k", "v")),
        CommandResult::Write(WriteResult::executed([KeyResult::Stored {
            created: false,
            deadline: Some(LogTime(51))
        }]))
    );
    assert_eq!(
        apply(&mut state, put("l", "v")),
        CommandResult::Write(WriteResult::executed([KeyResult::Stored {
            created: true,
            deadline: None
        }]))
    );
}

fn output(state: &mut State, line: &str) -> Output {
    let CommandResult::Write(result) = apply(state, redis(line)) else { panic!("{line}") };
    result.into_outputs().expect("nothing is watched").remove(0)
}

#[test]
fn persist_cannot_pin_more_than_a_volatile_quota() {
    let mut state = state();
    apply(&mut state, settings(1, [namespace("v", 150, Policy::VolatileTtl)]));
    let lines = ["SET v1 x EX 9", "SET v2 x EX 9", "PERSIST v1", "PERSIST v2"];
    state.apply(&entry(lines.map(redis).into()));
    assert_eq!(scanned(&state, "v").within(Scope::Expiring).keys, 1);
}

#[test]
fn a_group_drains_a_stream_that_is_over_its_quota() {
    let mut state = state();
    state.apply(&entry(["XADD q 1 f v", "XGROUP CREATE q g 0"].map(redis).into()));
    apply(&mut state, settings(1, [namespace("q", 1, Policy::NoEviction)]));
    assert!(matches!(output(&mut state, "XADD q 2 f v"), Output::Failed(_)));
    output(&mut state, "XREADGROUP GROUP g c STREAMS q >");
    assert_eq!(output(&mut state, "XACK q g 1"), Output::Integer(1));
}

#[test]
fn rotating_one_item_keeps_the_time_to_live_or_none() {
    let (mut state, default_ttl) = (state(), Some(TtlMs(60_000)));
    apply(
        &mut state,
        settings(1, [Namespace { default_ttl, ..namespace("t", 9_000, Policy::NoEviction) }]),
    );
    output(&mut state, "RPUSH t a");
    for (change, ttl) in [("EXPIRE t 9", 9), ("PERSIST t", -1)] {
        state.apply(&entry([change, "RPOPLPUSH t t"].map(redis).into()));
        assert_eq!(output(&mut state, "TTL t"), Output::Integer(ttl));
    }
}

#[test]
fn a_refused_store_ends_its_script_and_deletes_nothing() {
    let mut state = state();
    apply(&mut state, settings(1, [namespace("m", 100, Policy::NoEviction)]));
    state.apply(&entry(["SET m old", "GEOADD geo 1 1 somewhere"].map(redis).into()));
    let script = "EVAL redis.pcall('GEOSEARCHSTORE','m','geo','FROMLONLAT',1,1,'BYRADIUS',5,'km');redis.call('SET','ran',1) 0";
    state.run_scripts(entry(vec![redis(script)]), &mut steadfast_lua::run);
    let expected = [Output::Bytes("old".into()), Output::Nil];
    assert_eq!(output(&mut state, "MGET m ran"), Output::List(expected.into()));
}
