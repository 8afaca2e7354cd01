//! Commands do no more work, and build no more, than their results need.

use bytes::Bytes;
use steadfast_codec::types::{Key, LogTime, ReleaseVersion, Value};
use steadfast_state::commands::following::patch::calls_that_store;
use steadfast_state::commands::string::memcached::{Item, ItemOutcome};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::reply::{LogCommandResult, WriteResult};
use steadfast_state::entry::request::{BatchExecutionContext, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::values::collection::KeyContent;

use crate::operations::{call_for_key, state_filled_by};

fn batch(release: ReleaseVersion, command: &str) -> LogCommand {
    let options = BatchExecutionContext {
        release,
        output_bytes_max: 4 << 20,
        visits_max: 100,
        value_bytes_max: 8 << 20,
        ..Default::default()
    };
    LogCommand::Write(WriteRequest::batch(Vec::new(), [call_for_key(command, "")], options))
}

fn run(state: &mut ShardStateMachine, release: ReleaseVersion, command: &str) -> RedisReply {
    let commands = vec![batch(release, command)];
    let mut applied =
        state.apply(&TimestampedLogCommands { stamp: LogTime(2_000), expired_max: 0, eviction: None, commands });
    let LogCommandResult::Write(result) = applied.replies.remove(0).result else { panic!("{command} was refused") };
    if let WriteResult::Undone(why) = result { why.into() } else { result.into_call_replies().unwrap().remove(0) }
}

fn list_of(items: &[&'static str]) -> RedisReply {
    RedisReply::List(items.iter().map(|item| RedisReply::Bytes((*item).into())).collect())
}

#[test]
fn limit_ends_the_work_early_and_older_entries_keep_their_results() {
    let pairs: String = (0..200).map(|number| format!(" {number} {number}")).collect();
    for release in [ReleaseVersion::V0_4, ReleaseVersion::V0_5] {
        let mut state = state_filled_by(&[]);
        for fill in ["SADD s", "ZADD z", "RPUSH l", "HSET h"] {
            run(&mut state, release, &format!("{fill}{pairs}"));
        }
        let is_new = release == ReleaseVersion::V0_5;
        for (command, expected) in [
            ("SINTERCARD 2 s s LIMIT 3", RedisReply::Integer(3)),
            ("ZINTERCARD 2 z s LIMIT 3", RedisReply::Integer(3)),
            ("SORT_RO z BY nosort LIMIT 150 2", list_of(&["150", "151"])),
            ("SORT_RO l BY nosort DESC LIMIT 1 2", list_of(&["199", "198"])),
        ] {
            let reply = run(&mut state, release, command);
            assert!(if is_new { reply == expected } else { reply.failure().is_some() }, "{command}: {reply:?}");
        }
        let encoding = if is_new { "listpack" } else { "hashtable" };
        assert_eq!(run(&mut state, release, "OBJECT ENCODING h"), RedisReply::Bytes(encoding.into()));
    }
}

#[test]
fn small_lists_and_sets_are_called_packed_as_in_redis_8() {
    for (release, small) in
        [(ReleaseVersion::V0_6, ["quicklist", "hashtable"]), (ReleaseVersion::V0_7, ["listpack"; 2])]
    {
        let mut state = state_filled_by(&[]);
        let mut encodings_after = |list_item: &str, member: &str| {
            run(&mut state, release, &format!("RPUSH l {list_item}"));
            run(&mut state, release, &format!("SADD s {member}"));
            ["l", "s"].map(|key| run(&mut state, release, &format!("OBJECT ENCODING {key}")))
        };
        let replies = |names: [&'static str; 2]| names.map(|name| RedisReply::Bytes(name.into()));
        assert_eq!(encodings_after(&"x".repeat(8_000), &"x".repeat(64)), replies(small));
        assert_eq!(encodings_after(&"x".repeat(200), &"x".repeat(65)), replies(["quicklist", "hashtable"]));
    }
}

#[test]
fn a_claim_that_gets_nothing_creates_its_consumer_unless_it_fails() {
    for (release, is_created) in [(ReleaseVersion::V0_6, false), (ReleaseVersion::V0_7, true)] {
        for claim in ["XCLAIM s g c 0 1", "XAUTOCLAIM s g c 0 0"] {
            let mut state = state_filled_by(&[]);
            assert!(run(&mut state, release, claim).failure().is_some());
            assert_eq!(run(&mut state, release, "EXISTS s"), RedisReply::Integer(0));
            run(&mut state, release, "XGROUP CREATE s g $ MKSTREAM");
            assert!(run(&mut state, release, claim).failure().is_none());
            let created_now = run(&mut state, release, "XGROUP CREATECONSUMER s g c");
            assert_eq!(created_now, RedisReply::Integer((!is_created).into()), "{claim} in {release:?}");
        }
    }
}

#[test]
fn large_results_are_refused_before_they_are_built() {
    let (mut state, release) = (state_filled_by(&[]), ReleaseVersion::LATEST);
    run(&mut state, release, "SETRANGE {t}1 5000000 x");
    run(&mut state, release, "RPUSH {t}ids 1 1 1 1");
    let sort = batch(release, "SORT {t}ids GET {t}* STORE {t}sorted");
    assert_eq!(state.measure_growth_by_dry_run(&sort, 1 << 20).bytes, u64::MAX);
    assert!(run(&mut state, release, "MC.GAT {t}1 EX 10").is_too_large());
}

#[test]
fn an_entry_keeps_only_the_last_of_the_temporary_keys_that_it_has_deleted() {
    let (mut state, release) = (state_filled_by(&[]), ReleaseVersion::LATEST);
    run(&mut state, release, &format!("RPUSH {{t}}ids{}", " 1".repeat(2_000)));
    let options = BatchExecutionContext { release, output_bytes_max: 1 << 20, visits_max: 9_000, ..Default::default() };
    let calls =
        ["SORT {t}ids BY nosort STORE {t}copy", "DEL {t}copy"].repeat(5).into_iter().map(|it| call_for_key(it, ""));
    let commands = std::iter::once(LogCommand::Write(WriteRequest::batch(Vec::new(), calls, options)));
    let entry =
        TimestampedLogCommands { stamp: state.now(), expired_max: 0, eviction: None, commands: commands.collect() };
    assert_eq!(state.apply(&entry).changes.to_free.len(), 1);
}

#[test]
fn touching_and_returning_a_large_item_copies_nothing() {
    let (mut state, release) = (state_filled_by(&[]), ReleaseVersion::LATEST);
    run(&mut state, release, "SETRANGE k 2000000 x");
    let mut address_after = |command| {
        let outcome = run(&mut state, release, command).try_into();
        let Ok(ItemOutcome::Found(Item { value: Some(value), .. })) = outcome else { panic!("{command}: {outcome:?}") };
        assert_eq!((value.len(), value.last()), (2_000_001, Some(&b'x')), "{command}");
        let is_stored =
            matches!(run(&mut state, release, "GET k"), RedisReply::Bytes(it) if it.as_ptr() == value.as_ptr());
        is_stored.then(|| value.as_ptr())
    };
    let address = address_after("MC.GAT k PAIR EX 10").expect("the reply shares the stored value");
    assert_eq!(address_after("MC.GAT k PAIR EX 20"), Some(address));
    assert_eq!(address_after("MC.GAT k EX 30"), None);
    assert_eq!(address_after("MC.GAT k PAIR EXAT 1"), None);
}

#[test]
fn a_bit_of_a_large_string_is_little_work_unless_a_view_shares_it() {
    let (mut state, release) = (state_filled_by(&[]), ReleaseVersion::LATEST);
    let set_bit = batch(release, "SETBIT k 40000000 1");
    assert!(1_000 < state.estimate_command_steps(&set_bit));
    run(&mut state, release, "SETBIT k 40000000 1");
    assert!(state.estimate_command_steps(&set_bit) < 10);
    assert_eq!(state.present_padding_bytes(&set_bit), 5_000_000);
    let _view = state.clone();
    assert!(1_000 < state.estimate_command_steps(&set_bit));
}

#[test]
fn copies_of_many_strings_call_for_a_trial_and_changes_of_one_do_not() {
    let (mut state, release) = (state_filled_by(&[]), ReleaseVersion::LATEST);
    let keys = ["a", "b", "c", "d"];
    for key in keys {
        run(&mut state, release, &format!("SETRANGE {key} 1000000 x"));
    }
    for command in ["SETBIT _ 1 1", "APPEND _ x", "EXPIRE _ 9", "MOVE _ 1"] {
        for (keys, fits) in [(keys, false), (["a"; 4], true)] {
            let options = BatchExecutionContext { release, output_bytes_max: 4 << 20, ..Default::default() };
            let request = WriteRequest::batch(Vec::new(), keys.map(|key| call_for_key(command, key)), options);
            assert_eq!(state.rewritten_string_bytes(&request) == 0, fits, "{command}");
        }
    }
}

/// A leader gathers commands by the first estimate. If it were the lower, they would add up to a slow entry.
#[test]
fn batch_of_a_restore_is_estimated_by_its_arguments_in_full() {
    let mut calls = Vec::new();
    for number in 0..2_000 {
        let key = Key::try_from(Bytes::from(format!("key:{number}"))).expect("it is short");
        let content = KeyContent::Value(Value::try_from(Bytes::from(vec![0; 64])).expect("it is short"));
        calls_that_store(&key, &content, None, &mut |patch| patch.join_to(&mut calls));
    }
    let batch = LogCommand::Write(WriteRequest::batch(Vec::new(), calls, BatchExecutionContext::default()));
    let steps = state_filled_by(&[]).estimate_command_steps(&batch);
    assert_eq!(ShardStateMachine::estimate_steps_by_arguments(&batch), steps);
}
