//! Removing many keys or members at once.

use steadfast_codec::limits::QUICK_STEPS_MAX;
use steadfast_codec::types::{Database, LogTime, ReleaseVersion};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::meta::{CordonHolder, MetaCommand, RestoreCordon};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::ShardStateMachine;

use super::operations::{snapshot_round_trip, state_filled_by};
use super::transactions::{apply_batch, batch_entry, parse_batch, with_batch_options};

fn run_commands(state: &mut ShardStateMachine, commands: &str) -> RedisReply {
    let batch = with_batch_options(parse_batch(commands), |it| it.output_bytes_max = 1 << 22);
    apply_batch(state, batch).0.expect("nothing is watched").pop().expect("a reply")
}

#[test]
fn prefix_delete_is_one_step_and_keeps_indexes_consistent() {
    let mut before = state_filled_by(&[]);
    for (prefix, number) in ["a", "b", "b\u{ff}", "c"].iter().flat_map(|it| (0..150).map(move |n| (it, n))) {
        let key = format!("{prefix}{number}");
        run_commands(
            &mut before,
            &match number % 3 {
                0 => format!("SET {key} v"),
                1 => format!("SET {key} v PX {number}000"),
                _ => format!("HSET {key} f v g v | HPEXPIRE {key} {number}000 FIELDS 1 f"),
            },
        );
    }
    for (prefix, count) in [("", 600), ("a", 150), ("b", 300), ("b\u{ff}", 150), ("c1", 61)] {
        let mut state = before.clone();
        let (outputs, applied) = apply_batch(&mut state, parse_batch(&format!("DELPREFIX {prefix} 20 ALL")));
        assert_eq!(outputs, Some(vec![RedisReply::List(vec![RedisReply::Integer(count), RedisReply::Integer(0)])]));
        assert!(applied.changes.is_incomplete && before.revision() < state.revision());
        let kept = before.keyspace().iter().filter(|it| !it.key().starts_with(prefix.as_bytes()));
        assert!(state.keyspace().iter().eq(kept));
        // A snapshot has only the keys: the rest is derived anew.
        assert_eq!(snapshot_round_trip(&state), state);
    }
    let (_, few) = apply_batch(&mut before, parse_batch("DELPREFIX c14 20 ALL"));
    assert_eq!((few.changes.events.len(), few.changes.is_incomplete), (11, false));
}

#[test]
fn counts_leave_out_leases_and_expired_keys_since_0_6() {
    for (release, count) in [(ReleaseVersion::V0_5, 7), (ReleaseVersion::V0_6, 3)] {
        let batch = |commands: &str| with_batch_options(parse_batch(commands), |it| it.release = release);
        let mut state = state_filled_by(&[]);
        apply_batch(&mut state, batch("SET a 1 | SET b 1 EX 9 | HSET c f 1 g 1 | HPEXPIRE c 5 FIELDS 1 f"));
        apply_batch(&mut state, batch("MISSLEASE d 9000 | MISSLEASE e 5 | SET f 1 PX 5"));
        apply_batch(&mut state, batch("HSET g f 1 | HPEXPIRE g 5 FIELDS 1 f"));
        // This entry removes nothing that has expired.
        let mut later = batch_entry(&state, batch("GET a"));
        later.stamp.0 += 10;
        state.apply(&later);
        assert_eq!(state.key_count(), 7);
        let (outputs, _) = apply_batch(&mut state, batch("DBSIZE | DELPREFIX  1 ALL"));
        let deleted = RedisReply::List(vec![RedisReply::Integer(count), RedisReply::Integer(0)]);
        assert_eq!(outputs, Some(vec![RedisReply::Integer(count), deleted]));
    }
}

#[test]
fn a_staging_key_is_not_counted_before_or_after_its_deadline() {
    let mut state = state_filled_by(&[]);
    run_commands(&mut state, "SET a 1 | HSET \0steadfast:staging:1 f 1 | PEXPIRE \0steadfast:staging:1 5");
    for stamp in [2, 100].map(LogTime) {
        state.apply(&TimestampedLogCommands { stamp, expired_max: 0, eviction: None, commands: Vec::new() });
        assert_eq!((state.key_count(), state.keyspace().count_keys(Database::ZERO)), (2, (1, 0)));
    }
}

#[test]
fn randomkey_draws_every_key_but_staging_keys_since_0_6() {
    let draw = |state: &mut ShardStateMachine, release: ReleaseVersion, number: u64| {
        let batch = with_batch_options(parse_batch(&format!("RANDOMKEY {number}")), |it| it.release = release);
        apply_batch(state, batch).0.expect("nothing is watched").pop().expect("a reply")
    };
    let named = |name: &'static str| RedisReply::Bytes(name.into());
    let mut state = state_filled_by(&[]);
    run_commands(&mut state, "HSET \0steadfast:staging:1 f 1 | HSET \0steadfast:staging:2 f 1");
    assert_eq!(draw(&mut state, ReleaseVersion::V0_5, 0), named("\0steadfast:staging:1"));
    assert_eq!(draw(&mut state, ReleaseVersion::V0_6, 0), RedisReply::Nil);

    // The staging keys sort between these two.
    run_commands(&mut state, "SET \0a 1 | SET b 1");
    let drawn = [0, 1, 2, 3].map(|number| draw(&mut state, ReleaseVersion::V0_6, number));
    assert_eq!(drawn, ["\0a", "b", "\0a", "b"].map(named));
}

#[test]
fn a_shard_that_follows_counts_an_expired_key_until_its_source_removes_it() {
    let mut state = state_filled_by(&[]);
    run_commands(&mut state, "SET a 1 | SET b 1 PX 5");
    for (number, holder, counts) in [(1, Some(CordonHolder::Replicator), (2, 1)), (2, None, (1, 0))] {
        let commands = vec![LogCommand::Meta(MetaCommand::RestoreCordon(RestoreCordon { number, holder }))];
        state.apply(&TimestampedLogCommands { stamp: LogTime(100), expired_max: 0, eviction: None, commands });
        assert_eq!(state.keyspace().count_keys(Database::ZERO), counts);
    }
}

#[test]
fn range_removal_equals_removing_members_one_by_one() {
    let members = |range: std::ops::Range<usize>| range.map(|n| format!(" {} m{n:04}", n / 7)).collect::<String>();
    let mut before = state_filled_by(&[]);
    run_commands(&mut before, &format!("ZADD z{}", members(0..3_000)));
    for (first, last) in [(5, 40), (10, 2_980), (0, 2_998), (1_003, 2_004), (0, 1_500)] {
        let (mut state, mut expected) = (before.clone(), state_filled_by(&[]));
        let removed = run_commands(&mut state, &format!("ZREMRANGEBYRANK z {first} {last}"));
        assert_eq!(removed, RedisReply::from_count(last + 1 - first));
        run_commands(&mut expected, &format!("ZADD z{}{}", members(0..first), members(last + 1..3_000)));
        let content = |state: &ShardStateMachine| state.keyspace().iter().next().map(|it| it.content());
        assert!(content(&state) == content(&expected), "{first} to {last}");
        assert_eq!(state.bytes(), expected.bytes());
    }
}

#[test]
fn range_removal_is_limited_only_under_0_2_rules() {
    let mut state = state_filled_by(&[]);
    let members: String = (0..20).map(|n| format!(" {n} {n}")).collect();
    let old = |commands: &str| with_batch_options(parse_batch(commands), |it| it.release = ReleaseVersion::V0_2);
    apply_batch(&mut state, old(&format!("ZADD z{members}")));
    let (outputs, _) = apply_batch(&mut state, old("ZREMRANGEBYRANK z 0 -1"));
    assert!(matches!(outputs.as_deref(), Some([RedisReply::Failed(_)])));
    assert_eq!(run_commands(&mut state, "ZREMRANGEBYRANK z 0 -1"), RedisReply::Integer(20));
}

#[test]
fn writes_that_may_visit_a_large_key_count_as_slow() {
    let mut state = state_filled_by(&[]);
    let members: String = (0..12_000).map(|n| format!(" {n} {n}")).collect();
    run_commands(&mut state, &format!("ZADD large{members} | ZADD small 1 a"));
    let is_slow = |commands: &str| QUICK_STEPS_MAX < state.estimate_steps(&batch_entry(&state, parse_batch(commands)));
    for slow in ["ZREMRANGEBYSCORE large 0 9", "ZPOPMIN large 9000", "RENAME large a", "LCS a b"] {
        assert!(is_slow(slow), "{slow}");
    }
    assert!(is_slow(&["SETBIT a 8000000 1"; 100].join(" | ")));
    assert!(!is_slow("ZADD large 1 a | EXPIRE large 9 | ZPOPMIN large | ZREMRANGEBYRANK small 0 9"));
    assert!(!is_slow(&["SET a 1 EX 9"; 1_000].join(" | ")));
}
