//! Quotas, policies and defaults of namespaces, and that replicas agree on them.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Database, LogTime, ReleaseVersion, TtlMs};
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::eviction::{EvictableKeyClass, EvictionPolicy, EvictionRequest};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::namespace::{NamespaceConfig, NamespaceTable};
use steadfast_state::entry::reply::{KeyCommandResult, LogCommandResult, WriteResult};
use steadfast_state::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::keyspace::access_stats::key_hash;
use steadfast_state::keyspace::usage::{KeyTotals, StoredTotals};
use steadfast_state::machine::ShardStateMachine;

use super::eviction::{initial_state, snapshot_round_trip};
use crate::codec::{test_key, test_value};

fn test_namespace(prefix: &str, quota_bytes: u64, policy: EvictionPolicy) -> NamespaceConfig {
    let (quota_bytes, policy) = (Some(quota_bytes), Some(policy));
    NamespaceConfig { name: prefix.into(), prefix: prefix.into(), quota_bytes, policy, ..NamespaceConfig::default() }
}

fn set_namespaces_command(version: u64, list: impl IntoIterator<Item = NamespaceConfig>) -> LogCommand {
    let mut all = NamespaceTable::default();
    all.version = version;
    list.into_iter().for_each(|it| all.set(it).unwrap());
    LogCommand::Meta(MetaCommand::Namespaces(all.into()))
}

fn redis_command(line: &str) -> LogCommand {
    let mut words = line.split(' ').map(|arg| Bytes::from(arg.to_owned()));
    let (operation, _) = CommandSpec::by_name(&words.next().unwrap()).unwrap();
    let calls = vec![RedisCall::new(operation, words.collect())];
    let options = BatchExecutionContext { output_bytes_max: u32::MAX, visits_max: u32::MAX, ..Default::default() };
    LogCommand::Write(WriteRequest::batch(Vec::new(), calls, options))
}

fn put_command(name: &str, text: &str) -> LogCommand {
    LogCommand::Write(KeyCommand::Put { key: test_key(name), value: test_value(text), ttl: None }.into())
}

fn entry_on_full_node(policy: EvictionPolicy, bytes_max: u64, commands: Vec<LogCommand>) -> TimestampedLogCommands {
    let eviction = Some(EvictionRequest { policy, bytes_max, keys_max: 100, reads: vec![], namespace_reads: vec![] });
    TimestampedLogCommands { stamp: LogTime(1), expired_max: 10, eviction, commands }
}

fn log_entry(commands: Vec<LogCommand>) -> TimestampedLogCommands {
    entry_on_full_node(EvictionPolicy::NoEviction, u64::MAX, commands)
}

fn apply_command(state: &mut ShardStateMachine, command: LogCommand) -> LogCommandResult {
    state.apply(&log_entry(vec![command])).replies.remove(0).result
}

fn fill_prefix(state: &mut ShardStateMachine, prefix: &str, keys: usize) {
    state.apply(&log_entry((0..keys).map(|it| put_command(&format!("{prefix}{it}"), "v")).collect()));
}

fn totals_by_scanning(state: &ShardStateMachine, prefix: &str) -> KeyTotals {
    let keys = state.keyspace().iter().filter(|it| it.key().starts_with(prefix.as_bytes()));
    keys.map(|it| StoredTotals::for_key(it).under(state.keyspace().release())).sum()
}

fn random_policy(random: &mut StdRng) -> EvictionPolicy {
    EvictionPolicy::ALL[random.random_range(0..EvictionPolicy::ALL.len())]
}

fn random_write(random: &mut StdRng) -> LogCommand {
    let mut any_key = || format!("{}{}", random.random_range('a'..='e'), random.random_range(0..90));
    let (key, other) = (any_key(), any_key());
    redis_command(&match random.random_range(0..9) {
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
    let (mut steady, mut restarted, mut evicted) = (initial_state(), initial_state(), 0);
    for step in 0..600 {
        let mut commands: Vec<_> = (0..10).map(|_| random_write(&mut random)).collect();
        if step % 20 == 10 {
            let list = ["b", "c", "d1"]
                .map(|it| test_namespace(it, random.random_range(500..9_000), random_policy(&mut random)));
            commands.push(set_namespaces_command(step, list.into_iter().skip(random.random_range(0..2))));
        }
        let policy = random_policy(&mut random);
        let entry = TimestampedLogCommands { stamp: LogTime(step), ..entry_on_full_node(policy, 25_000, commands) };
        let mut unevicted = steady.clone();
        let written = unevicted.apply(&TimestampedLogCommands { eviction: None, ..entry.clone() }).changes.keys.len();
        let applied = steady.apply(&entry);
        assert_eq!(applied, restarted.apply(&entry), "step {step}");
        let all = steady.namespaces().settings();
        for key in &applied.changes.keys[written..] {
            let scope = all.binary_search_by_key_prefix(key.as_bytes()).map_or(policy.scope(), |index| {
                let NamespaceConfig { prefix, quota_bytes, policy: own, .. } = &all.list()[index];
                let is_over = quota_bytes.unwrap() < totals_by_scanning(&unevicted, prefix).bytes;
                own.unwrap().scope().min(if is_over { EvictableKeyClass::All } else { policy.scope() })
            });
            assert!(unevicted.keyspace().get(key).unwrap().is_in_scope(scope), "step {step}: {key:?}");
            evicted += 1;
        }
        for (index, it) in all.list().iter().enumerate() {
            assert_eq!(steady.namespaces().usage(index), totals_by_scanning(&steady, &it.prefix));
        }
        if step % 13 == 0 {
            restarted = snapshot_round_trip(&restarted);
            assert_eq!(restarted, steady);
        }
    }
    assert_eq!(steady.content_hash(), restarted.content_hash());
    assert!(500 < evicted, "{evicted}");
}

#[test]
fn a_namespace_counts_and_evicts_its_keys_in_all_databases_and_no_others() {
    let set_in = |db, name: String| {
        let (operation, _) = CommandSpec::by_name(b"SET").unwrap();
        let call = RedisCall::new(operation, vec![name.into(), "v".into()]);
        let calls = vec![RedisCall { db: Database::new(db).unwrap(), ..call }];
        let options = BatchExecutionContext { output_bytes_max: u32::MAX, visits_max: u32::MAX, ..Default::default() };
        LogCommand::Write(WriteRequest::batch(Vec::new(), calls, options))
    };
    let fill = |state: &mut ShardStateMachine, db| {
        let names = ["a", "b", "c", "d", "e"].into_iter().flat_map(|it| (0..100).map(move |at| format!("{it}{at}")));
        state.apply(&log_entry(names.map(|name| set_in(db, name)).collect()));
        while 0 < state.apply(&log_entry(vec![])).changes.evicted {}
    };
    let keys = |state: &ShardStateMachine| ["a", "b", "c", "d", "e"].map(|it| totals_by_scanning(state, it).keys);
    let everywhere = |namespace| NamespaceConfig { covers_all_databases: true, ..namespace };
    let list = [
        everywhere(test_namespace("b", 5_000, EvictionPolicy::AllKeysLru)),
        test_namespace("c", u64::MAX, EvictionPolicy::NoEviction),
        everywhere(test_namespace("d", u64::MAX, EvictionPolicy::NoEviction)),
    ];
    let mut state = initial_state();
    fill(&mut state, 15);
    apply_command(&mut state, set_namespaces_command(1, list));
    [0, 2].into_iter().for_each(|db| fill(&mut state, db));
    assert_eq!(snapshot_round_trip(&state), state);
    assert_eq!(
        [0, 2].map(|index| state.namespaces().usage(index)),
        ["b", "d"].map(|it| totals_by_scanning(&state, it))
    );
    assert!((4_000..=5_000).contains(&totals_by_scanning(&state, "b").bytes));
    assert!(matches!(keys(&state), [300, 1..100, 300, 300, 300]), "{:?}", keys(&state));

    while 0 < state.apply(&entry_on_full_node(EvictionPolicy::AllKeysRandom, 0, vec![])).changes.evicted {}
    assert_eq!(keys(&state), [0, 0, 100, 300, 0]);
}

#[test]
fn quota_over_existing_keys_is_reached_in_bounded_steps() {
    let mut state = initial_state();
    ["a", "b", "c", "d"].into_iter().for_each(|prefix| fill_prefix(&mut state, prefix, 1_000));
    apply_command(
        &mut state,
        set_namespaces_command(1, ["b", "c"].map(|it| test_namespace(it, 50_000, EvictionPolicy::AllKeysLru))),
    );
    assert_eq!(["b", "c"].map(|it| totals_by_scanning(&state, it).keys), [950; 2]);
    while 0 < state.apply(&log_entry(vec![])).changes.evicted {}
    assert!((49_800..=50_000).contains(&totals_by_scanning(&state, "b").bytes));
    assert_eq!(["a", "d"].map(|it| totals_by_scanning(&state, it).keys), [1_000; 2]);
    assert_eq!(state.namespaces().eviction_states()[0].evicted, 1_000 - totals_by_scanning(&state, "b").keys as u64);
}

#[test]
fn eviction_finds_the_few_keys_outside_protected_namespaces() {
    for policy in EvictionPolicy::ALL.into_iter().filter(|it| it.order().is_some()) {
        let mut state = initial_state();
        let default_ttl = Some(TtlMs(5));
        apply_command(
            &mut state,
            set_namespaces_command(
                1,
                [NamespaceConfig { default_ttl, ..test_namespace("b", u64::MAX, EvictionPolicy::NoEviction) }],
            ),
        );
        fill_prefix(&mut state, "b", 1_000);
        state.apply(&log_entry(vec![redis_command("SET a v EX 9"), redis_command("SET c v EX 9")]));
        assert_eq!(state.evictable_bytes(policy), 2 * totals_by_scanning(&state, "a").bytes);
        state.apply(&entry_on_full_node(policy, 0, vec![]));
        assert_eq!((state.key_count(), totals_by_scanning(&state, "b").keys), (1_000, 1_000), "{policy}");
    }
}

#[test]
fn each_namespace_keeps_what_its_own_policy_prefers() {
    let mut state = initial_state();
    let policies =
        [("f", EvictionPolicy::AllKeysLfu), ("r", EvictionPolicy::AllKeysLru), ("t", EvictionPolicy::VolatileTtl)];
    apply_command(
        &mut state,
        set_namespaces_command(1, policies.map(|(it, policy)| test_namespace(it, 10_000, policy))),
    );
    for number in 0..400 {
        let writes = policies.map(|(it, _)| redis_command(&format!("SET {it}{number} v EX {}", 900 - number)));
        let mut entry = log_entry(writes.into());
        entry.eviction.as_mut().unwrap().namespace_reads = vec![(0, key_hash(b"f5")), (1, key_hash(b"r5"))];
        state.apply(&entry);
    }
    let has = |name| state.keyspace().get(&test_key(name)).is_some();
    assert_eq!(["f5", "r5", "t5"].map(has), [true; 3]);
    assert_eq!(["f6", "r6", "t200"].map(has), [false; 3]);
}

#[test]
fn write_over_a_namespace_limit_changes_nothing() {
    let (mut state, long) = (initial_state(), "x".repeat(400));
    state.apply(&log_entry(vec![redis_command("RPUSH qlist a b"), put_command("q", "vv"), put_command("vold", &long)]));
    let small_values =
        NamespaceConfig { value_bytes_max: Some(300), ..test_namespace("v", u64::MAX, EvictionPolicy::NoEviction) };
    apply_command(
        &mut state,
        set_namespaces_command(
            1,
            [
                small_values,
                test_namespace("q", 100, EvictionPolicy::NoEviction),
                test_namespace("e", 300, EvictionPolicy::AllKeysLru),
                test_namespace("t", 150, EvictionPolicy::VolatileTtl),
            ],
        ),
    );
    state.apply(&log_entry(vec![put_command("t1", "v"), put_command("e1", "v")]));
    let then = vec![
        KeyCommand::Delete(test_key("e1")),
        KeyCommand::Put { key: test_key("q{e1}"), value: test_value("v"), ttl: None },
    ];
    let transaction = WriteRequest::transaction(vec![], then, vec![], 0);
    for (command, error) in [
        (put_command("q2", "v"), "Quota"),
        (put_command("e2", &long), "Quota"),
        (put_command("v", &long), "ValueSize"),
        (LogCommand::Write(transaction), "Quota"),
        (redis_command("SET t2 v EX 9"), "OutOfMemory"),
        (redis_command("RPUSH qlist c"), "OutOfMemory"),
        (redis_command("MSET other 1 q2 2"), "OutOfMemory"),
        (redis_command("RENAME vold q"), "OutOfMemory"),
        (redis_command("SORT qlist ALPHA STORE q2"), "OutOfMemory"),
        (redis_command("APPEND vold x"), "at most 300 bytes"),
        (redis_command(&format!("HSET vhash field {long}")), "at most 300 bytes"),
    ] {
        let before = state.clone();
        let applied = state.apply(&log_entry(vec![command]));
        assert!(format!("{:?}", applied.replies).contains(error), "{applied:?}");
        assert_eq!(state, before);
        assert_eq!(applied.changes, Default::default());
    }
    for line in ["LPOP qlist", "SET q v", "EXPIRE vold 9", "RENAME q other"] {
        assert!(!state.apply(&log_entry(vec![redis_command(line)])).changes.keys.is_empty(), "{line}");
    }
}

#[test]
fn default_ttl_applies_to_created_or_set_keys() {
    let (mut state, default_ttl) = (initial_state(), Some(TtlMs(50)));
    apply_command(
        &mut state,
        set_namespaces_command(
            2,
            [NamespaceConfig { default_ttl, ..test_namespace("k", u64::MAX, EvictionPolicy::NoEviction) }],
        ),
    );
    // An outdated copy is void.
    apply_command(&mut state, set_namespaces_command(1, []));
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
        apply_command(&mut state, redis_command(line));
        assert_eq!(redis_reply(&mut state, "PTTL k"), RedisReply::Integer(ttl), "{line}");
    }
    assert_eq!(
        apply_command(&mut state, put_command("k", "v")),
        LogCommandResult::Write(WriteResult::executed([KeyCommandResult::Stored {
            created: false,
            deadline: Some(LogTime(51))
        }]))
    );
    assert_eq!(
        apply_command(&mut state, put_command("l", "v")),
        LogCommandResult::Write(WriteResult::executed([KeyCommandResult::Stored { created: true, deadline: None }]))
    );
}

#[test]
fn default_ttl_applies_to_a_persistent_key_that_is_overwritten() {
    for (release, ttl) in [(ReleaseVersion::V0_4, -1), (ReleaseVersion::V0_5, 50)] {
        let (mut state, default_ttl) = (initial_state(), Some(TtlMs(50)));
        let namespace = NamespaceConfig { default_ttl, ..test_namespace("k", u64::MAX, EvictionPolicy::NoEviction) };
        apply_command(&mut state, set_namespaces_command(1, [namespace]));
        let LogCommand::Write(mut request) = redis_command("SET k v") else { unreachable!() };
        request.batch_options_mut().unwrap().release = release;
        apply_command(&mut state, LogCommand::Write(request));
        for line in ["RENAME s k", "COPY s k REPLACE", "SUNIONSTORE k s", "ZUNIONSTORE k 1 s", "SORT s STORE k"] {
            state.apply(&log_entry(["SADD s 1", "PERSIST k", line].map(redis_command).into()));
            assert_eq!(redis_reply(&mut state, "PTTL k"), RedisReply::Integer(ttl), "{line}");
        }
    }
}

fn redis_reply(state: &mut ShardStateMachine, line: &str) -> RedisReply {
    let LogCommandResult::Write(result) = apply_command(state, redis_command(line)) else { panic!("{line}") };
    result.into_call_replies().expect("nothing is watched").remove(0)
}

#[test]
fn miss_leases_stay_within_a_quota_and_are_no_values() {
    for (release, is_refused) in [(ReleaseVersion::V0_5, false), (ReleaseVersion::V0_6, true)] {
        let mut state = initial_state();
        let namespace =
            NamespaceConfig { value_bytes_max: Some(1), ..test_namespace("k", 400, EvictionPolicy::NoEviction) };
        apply_command(&mut state, set_namespaces_command(1, [namespace]));
        let LogCommand::Write(mut request) = redis_command("SET other v") else { unreachable!() };
        request.batch_options_mut().unwrap().release = release;
        apply_command(&mut state, LogCommand::Write(request));
        assert!(matches!(redis_reply(&mut state, "MISSLEASE k1 900"), RedisReply::Integer(1..)));
        assert_eq!(redis_reply(&mut state, "MISSLEASE k2 900").failure().is_some(), is_refused);
        assert_eq!(redis_reply(&mut state, "SET k1 v"), RedisReply::Done);
    }
}

#[test]
fn persist_cannot_pin_more_than_a_volatile_quota() {
    let mut state = initial_state();
    apply_command(&mut state, set_namespaces_command(1, [test_namespace("v", 150, EvictionPolicy::VolatileTtl)]));
    let lines = ["SET v1 x EX 9", "SET v2 x EX 9", "PERSIST v1", "PERSIST v2"];
    state.apply(&log_entry(lines.map(redis_command).into()));
    assert_eq!(totals_by_scanning(&state, "v").in_scope(EvictableKeyClass::Expiring).keys, 1);
}

#[test]
fn consumer_group_can_drain_a_stream_that_is_over_its_quota() {
    let mut state = initial_state();
    state.apply(&log_entry(["XADD q 1 f v", "XGROUP CREATE q g 0"].map(redis_command).into()));
    apply_command(&mut state, set_namespaces_command(1, [test_namespace("q", 1, EvictionPolicy::NoEviction)]));
    assert!(matches!(redis_reply(&mut state, "XADD q 2 f v"), RedisReply::Failed(_)));
    redis_reply(&mut state, "XREADGROUP GROUP g c STREAMS q >");
    assert_eq!(redis_reply(&mut state, "XACK q g 1"), RedisReply::Integer(1));
}

#[test]
fn rotating_a_single_item_list_keeps_its_ttl() {
    let (mut state, default_ttl) = (initial_state(), Some(TtlMs(60_000)));
    apply_command(
        &mut state,
        set_namespaces_command(
            1,
            [NamespaceConfig { default_ttl, ..test_namespace("t", 9_000, EvictionPolicy::NoEviction) }],
        ),
    );
    redis_reply(&mut state, "RPUSH t a");
    for (change, ttl) in [("EXPIRE t 9", 9), ("PERSIST t", -1)] {
        state.apply(&log_entry([change, "RPOPLPUSH t t"].map(redis_command).into()));
        assert_eq!(redis_reply(&mut state, "TTL t"), RedisReply::Integer(ttl));
    }
}

#[test]
fn a_refused_store_ends_its_script_and_deletes_nothing() {
    let mut state = initial_state();
    apply_command(&mut state, set_namespaces_command(1, [test_namespace("m", 100, EvictionPolicy::NoEviction)]));
    let place = format!("GEOADD geo 1 1 {}", "far".repeat(40));
    state.apply(&log_entry(["SET m old", &place].map(redis_command).into()));
    let script =
        "EVAL redis.pcall('GEOSEARCHSTORE','m','geo','FROMLONLAT',1,1,'BYRADIUS',5,'km');redis.call('SET','ran',1) 0";
    state.expand_scripts_into_writes(log_entry(vec![redis_command(script)]), &mut steadfast_lua::run_script);
    let expected = [RedisReply::Bytes("old".into()), RedisReply::Nil];
    assert_eq!(redis_reply(&mut state, "MGET m ran"), RedisReply::List(expected.into()));
}

/// Idempotency records hold the text, so replicas of different releases must agree on it.
#[test]
fn a_refusal_names_the_quota_once_all_nodes_do() {
    let mut state = initial_state();
    apply_command(&mut state, set_namespaces_command(1, [test_namespace("a", 9, EvictionPolicy::NoEviction)]));
    for (release, text) in [
        (ReleaseVersion::V0_4, "a would exceed 9 bytes, this shard's share of its quota; the command changed nothing"),
        (ReleaseVersion::V0_5, "a would exceed its quota"),
    ] {
        let LogCommand::Write(mut request) = redis_command("SET a 1") else { unreachable!() };
        request.batch_options_mut().unwrap().release = release;
        let result = format!("{:?}", apply_command(&mut state, LogCommand::Write(request)));
        assert!(result.contains(text), "{result}");
    }
}
