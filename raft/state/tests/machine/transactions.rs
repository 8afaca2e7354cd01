//! Transactions and scripts stop at limits, and `WATCH` sees every change.

use steadfast_codec::types::{Key, LogTime, ReleaseVersion, Revision};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::LogCommandResult;
use steadfast_state::entry::request::{BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::limit;
use steadfast_state::machine::{ApplyOutcome, ShardStateMachine, StoredKeyValue};

use super::operations::{call_for_key, snapshot_round_trip, state_filled_by};

/// Returns a batch of 0.3 with small limits. Commands are separated by `|`.
pub(super) fn parse_batch(commands: &str) -> WriteRequest {
    let calls = commands.split(" | ").map(|command| call_for_key(command, "_"));
    let (release, output_bytes_max, visits_max) = (ReleaseVersion::V0_3, 200, 10);
    let options = BatchExecutionContext { release, output_bytes_max, visits_max, ..Default::default() };
    WriteRequest::batch(Vec::new(), calls, options)
}

pub(super) fn with_batch_options(
    mut batch: WriteRequest,
    change: impl FnOnce(&mut BatchExecutionContext),
) -> WriteRequest {
    change(batch.batch_options_mut().expect("it is a batch"));
    batch
}

fn mark_as_transaction(batch: WriteRequest) -> WriteRequest {
    with_batch_options(batch, |options| options.is_transaction = true)
}

pub(super) fn batch_entry(state: &ShardStateMachine, batch: WriteRequest) -> TimestampedLogCommands {
    let commands = vec![LogCommand::Write(batch)];
    TimestampedLogCommands { stamp: state.now(), expired_max: 0, eviction: None, commands }
}

/// Applies a batch as a leader does, and returns its replies and changes.
pub(super) fn apply_batch(
    state: &mut ShardStateMachine,
    batch: WriteRequest,
) -> (Option<Vec<RedisReply>>, ApplyOutcome) {
    let effects = state.clone().expand_scripts_into_writes(batch_entry(state, batch), &mut steadfast_lua::run_script);
    for piece in effects.pieces {
        state.apply(&batch_entry(state, piece));
    }
    let applied = state.apply(&effects.entry);
    let mut reply = applied.replies[0].clone();
    if let Some(of_script) = effects.script_replies[0].clone() {
        reply = of_script.substitute_result_in(&reply);
    }
    let LogCommandResult::Write(result) = reply.result else { panic!("{reply:?}") };
    (result.into_call_replies(), applied)
}

/// Whether a batch of several calls has one failure for all.
fn is_undone(outputs: &[RedisReply]) -> bool {
    matches!(outputs, [RedisReply::Failed(_)])
}

fn eval_call(text: &str) -> KeyCommand {
    let RedisCall { operation, .. } = call_for_key("EVAL", "");
    KeyCommand::Call(RedisCall::new(operation, vec![text.to_owned().into(), "0".into()]))
}

/// Returns a state in which each command of [`OVER_LIMITS`] exceeds one.
fn state_at_limits() -> ShardStateMachine {
    let mut state = state_filled_by(&[]);
    let items = "item ".repeat(40);
    let fill = format!("RPUSH list {items}last | SETRANGE long 1048575 x | SET kept 1");
    // A script would raise an earlier release, even if it is undone.
    apply_batch(&mut state, with_batch_options(parse_batch(&fill), |it| it.release = ReleaseVersion::PREVIOUS));
    state
}

const OVER_LIMITS: [&str; 6] =
    ["APPEND long x", "LPOS list last", "LREM list 0 last", "LCS long long", "LPOP list 41", "GET long"];

#[test]
fn exceeding_a_limit_rolls_back_the_transaction() {
    let before = state_at_limits();
    for command in OVER_LIMITS.into_iter().chain(["LRANGE list 0 -1", "MGET long long long long long"]) {
        for has_script in [false, true] {
            let mut batch = parse_batch(&format!("DEL kept | SET new 1 | {command} | DEL list"));
            batch.commands.extend(has_script.then(|| eval_call("return 1")));
            let mut state = before.clone();
            let (outputs, applied) = apply_batch(&mut state, mark_as_transaction(batch));
            assert!(is_undone(&outputs.unwrap()), "{command}");
            assert!(state == before && applied.changes.events.is_empty(), "{command}");
        }
    }
}

#[test]
fn short_items_count_as_the_least_that_their_batch_names() {
    let before = state_at_limits();
    let scripts = ["return {1, 2, 3, 4}", "redis.call('DEL', 'kept') return redis.call('LRANGE', 'list', 0, 3)"];
    let scripts = scripts.map(|text| WriteRequest { commands: vec![eval_call(text)].into(), ..parse_batch("GET a") });
    let calls = ["LPOP list 4", "DEL kept | LRANGE list 0 3", "LPOP list 2 | LRANGE list 0 1"].map(parse_batch);
    for batch in scripts.into_iter().chain(calls).map(mark_as_transaction) {
        for (item_bytes_min, fits) in [(0, true), (40, true), (64, false)] {
            let mut state = before.clone();
            let batch = with_batch_options(batch.clone(), |it| it.item_bytes_min = item_bytes_min);
            let outputs = apply_batch(&mut state, batch).0.unwrap();
            assert_eq!(is_undone(&outputs), !fits, "{item_bytes_min}: {outputs:?}");
            assert!(fits || state == before);
        }
    }
}

#[test]
fn a_page_of_short_items_ends_where_a_large_reply_is_full_and_fails_a_small_one() {
    let weighed = |commands: &str, output_bytes_max| {
        with_batch_options(parse_batch(commands), |it| {
            (it.release, it.output_bytes_max) = (ReleaseVersion::V0_6, output_bytes_max);
            (it.item_bytes_min, it.visits_max) = (u8::MAX, u32::MAX);
        })
    };
    let (mut before, numbers) =
        (state_filled_by(&[]), (0..10_000).map(|it| format!("{it} {it}")).collect::<Vec<_>>().join(" "));
    let entries = "XADD stream * a 1 b 2 | ".repeat(5_000);
    let fill =
        format!("HSET hash {numbers} | {entries}XGROUP CREATE stream g 0 | XREADGROUP GROUP g c STREAMS stream >");
    apply_batch(&mut before, weighed(&fill, u32::MAX));
    for command in ["HSCAN hash 0 COUNT 100000", "XAUTOCLAIM stream g d 0 0 COUNT 100000"] {
        let run = |bytes_max| apply_batch(&mut before.clone(), weighed(command, bytes_max)).0.unwrap().remove(0);
        assert!(run(4 << 20).is_too_large(), "{command}");
        let RedisReply::List(parts) = run((4 << 20) + 1) else { panic!("{command} fails") };
        assert!(matches!(&parts[..], [RedisReply::Bytes(next), RedisReply::List(items), ..]
            if !next.starts_with(b"0") && 1_000 < items.len()));
    }
}

#[test]
fn a_search_of_a_list_ends_once_its_reply_is_too_large() {
    let batch = with_batch_options(parse_batch("LPOS list item COUNT 0"), |it| it.item_bytes_min = 64);
    let outputs = apply_batch(&mut state_at_limits(), batch).0.unwrap();
    assert!(outputs[0].is_too_large(), "it has gone on to its limit of visits: {outputs:?}");
}

#[test]
fn a_write_whose_reply_does_not_fit_is_undone() {
    let before = state_at_limits();
    for command in ["GETDEL kept", "LPOP list", "INCR new", "DELPREFIX k 9", "DELPREFIX l 1 ALL"] {
        let mut state = before.clone();
        let (outputs, applied) =
            apply_batch(&mut state, with_batch_options(parse_batch(command), |it| it.output_bytes_max = 5));
        assert!(limit::as_limit_failure(&outputs.unwrap()[0]).is_some(), "{command}");
        assert!(state == before && applied.changes.events.is_empty(), "{command}");
    }
}

#[test]
fn ordinary_redis_errors_do_not_abort_a_transaction() {
    let mut state = state_at_limits();
    let batch = mark_as_transaction(parse_batch("DEL kept | SETBIT b x 1 | DEL list"));
    let outputs = apply_batch(&mut state, batch).0.unwrap();
    assert!(matches!(outputs[..], [RedisReply::Integer(1), RedisReply::Failed(_), RedisReply::Integer(1)]));
}

#[test]
fn a_script_that_exceeds_a_limit_undoes_its_transaction() {
    let before = state_at_limits();
    for text in ["return ('x'):rep(2e9)", "return ('x'):rep(300)", "redis.call('lpos', 'list', 'last')"] {
        let mut batch = parse_batch("DEL kept | DEL list");
        batch.commands.insert(1, eval_call(text));
        let mut state = before.clone();
        let (outputs, _) = apply_batch(&mut state, mark_as_transaction(batch));
        assert!(is_undone(&outputs.unwrap()) && state == before, "{text}");
    }
}

#[test]
fn scripts_cannot_catch_limit_errors() {
    let before = state_at_limits();
    let commands = OVER_LIMITS[..4].iter().chain(&["SETBIT b 9999999 1", "BITFIELD b GET u8 9999999"]);
    let calls = commands.map(|it| format!("redis.pcall('{}')", it.replace(' ', "', '")));
    let others = [
        "redis.pcall('set', ('k'):rep(300000), 1)",
        "redis.pcall('set', 'k', ('v'):rep(2e6))",
        "pcall(redis.call, 'append', 'long', 'x')",
        "xpcall(function() redis.call('append', 'long', 'x') end, tostring)",
        "coroutine.resume(coroutine.create(function() redis.call('append', 'long', 'x') end))",
        "pcall(string.rep, 'x', 2e9)",
    ];
    for caught in calls.chain(others.map(String::from)) {
        let text = format!("redis.call('del', 'kept') {caught} return redis.call('del', 'list')");
        let mut state = before.clone();
        let commands = vec![eval_call(&text)].into();
        let (outputs, _) = apply_batch(&mut state, WriteRequest { commands, ..parse_batch("GET a") });
        let output = &outputs.unwrap()[0];
        assert!(limit::as_limit_failure(output).is_some() && state == before, "{caught}: {output:?}");
    }
}

/// Watches `k` after `before`, and returns whether a transaction still runs after `between` and 100 ms.
fn exec_runs_after_watch(before: &str, between: &str, expired_max: u32) -> bool {
    let mut state = state_filled_by(&[]);
    apply_batch(&mut state, parse_batch(before));
    let key = Key::try_from(bytes::Bytes::from("k")).unwrap();
    let revision = state.get(&key).unwrap().map_or(Revision(0), StoredKeyValue::revision);
    let predicate = Predicate::Unchanged { revision, since: Some(state.revision()) };
    let conditions = vec![Condition { key, predicate }];
    apply_batch(&mut state, parse_batch(between));
    let stamp = LogTime(state.now().0 + 100);
    state.apply(&TimestampedLogCommands { stamp, expired_max, eviction: None, commands: Vec::new() });
    let mut restored = snapshot_round_trip(&state);
    assert_eq!(restored, state);
    apply_batch(&mut restored, WriteRequest { conditions, ..parse_batch("SET k 2") }).0.is_some()
}

#[test]
fn redis_watch_aborts_exec_on_every_change_of_its_key() {
    let fields = "HSET k a 1 b 2 | HPEXPIRE k 50 FIELDS 1 a";
    for (before, between) in [
        ("SET a 1", "SET k 1 | DEL k"),
        ("SET a 1", "SET k 1 PX 50"),
        ("SET a 1", "RPUSH k 1 | LPOP k"),
        ("SET a 1", "RENAME a k | RENAME k a"),
        ("SET a 1", "SET k 1 | DELPREFIX  1 ALL"),
        ("SET a 1", "HSET k a 1 | HPEXPIRE k 50 FIELDS 1 a"),
        ("SET k 1 PX 50", "GET a"),
        (fields, "GET a"),
    ] {
        // Whether or not what has expired is removed yet.
        assert_eq!([0, 10].map(|it| exec_runs_after_watch(before, between, it)), [false; 2], "{before}; {between}");
    }
}

#[test]
fn redis_watch_ignores_other_keys_and_earlier_changes() {
    for (before, between) in [
        ("SET k 1 | DEL k", "SET a 1 | DEL a | DEL k"),
        ("SET k 1", "SET a 1 PX 50"),
        ("HSET k a 1 | HPEXPIRE k 5000 FIELDS 1 a", "SET a 1"),
        ("MSET a 1 b 2", "DELPREFIX  1 ALL"),
    ] {
        assert_eq!([0, 10].map(|it| exec_runs_after_watch(before, between, it)), [true; 2], "{before}; {between}");
    }
}
