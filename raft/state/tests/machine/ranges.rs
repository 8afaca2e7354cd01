//! Removing many keys or members at once.

use steadfast_codec::limits::QUICK_STEPS_MAX;
use steadfast_codec::types::Release;
use steadfast_state::entry::call::Output;
use steadfast_state::machine::State;

use super::operations::{filled_by, rebuilt};
use super::transactions::{apply, batch, entry, with_options};

fn run(state: &mut State, commands: &str) -> Output {
    let batch = with_options(batch(commands), |it| it.output_bytes_max = 1 << 22);
    apply(state, batch).0.expect("nothing is watched").pop().expect("a reply")
}

#[test]
fn a_prefix_goes_in_one_step_and_leaves_the_indexes_whole() {
    let mut before = filled_by(&[]);
    for (prefix, number) in
        ["a", "b", "b\u{ff}", "c"].iter().flat_map(|it| (0..150).map(move |n| (it, n)))
    {
        let key = format!("{prefix}{number}");
        run(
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
        let (outputs, applied) = apply(&mut state, batch(&format!("DELPREFIX {prefix} 20 ALL")));
        assert_eq!(
            outputs,
            Some(vec![Output::List(vec![Output::Integer(count), Output::Integer(0)])])
        );
        assert!(applied.changes.is_incomplete && before.applied() < state.applied());
        let kept = before.keyspace().iter().filter(|it| !it.key().starts_with(prefix.as_bytes()));
        assert!(state.keyspace().iter().eq(kept));
        // A snapshot has only the keys: the rest is derived anew.
        assert_eq!(rebuilt(&state), state);
    }
    let (_, few) = apply(&mut before, batch("DELPREFIX c14 20 ALL"));
    assert_eq!((few.changes.events.len(), few.changes.is_incomplete), (11, false));
}

#[test]
fn a_range_of_members_goes_as_if_one_by_one() {
    let members = |range: std::ops::Range<usize>| {
        range.map(|n| format!(" {} m{n:04}", n / 7)).collect::<String>()
    };
    let mut before = filled_by(&[]);
    run(&mut before, &format!("ZADD z{}", members(0..3_000)));
    for (first, last) in [(5, 40), (10, 2_980), (0, 2_998), (1_003, 2_004), (0, 1_500)] {
        let (mut state, mut expected) = (before.clone(), filled_by(&[]));
        let removed = run(&mut state, &format!("ZREMRANGEBYRANK z {first} {last}"));
        assert_eq!(removed, Output::count(last + 1 - first));
        run(&mut expected, &format!("ZADD z{}{}", members(0..first), members(last + 1..3_000)));
        let content = |state: &State| state.keyspace().iter().next().map(|it| it.content());
        assert!(content(&state) == content(&expected), "{first} to {last}");
        assert_eq!(state.bytes(), expected.bytes());
    }
}

#[test]
fn ranges_of_members_are_limited_only_by_the_rules_of_0_2() {
    let mut state = filled_by(&[]);
    let members: String = (0..20).map(|n| format!(" {n} {n}")).collect();
    let old = |commands: &str| with_options(batch(commands), |it| it.release = Release::V0_2);
    apply(&mut state, old(&format!("ZADD z{members}")));
    let (outputs, _) = apply(&mut state, old("ZREMRANGEBYRANK z 0 -1"));
    assert!(matches!(outputs.as_deref(), Some([Output::Failed(_)])));
    assert_eq!(run(&mut state, "ZREMRANGEBYRANK z 0 -1"), Output::Integer(20));
}

#[test]
fn writes_that_may_visit_a_large_key_count_as_slow() {
    let mut state = filled_by(&[]);
    let members: String = (0..12_000).map(|n| format!(" {n} {n}")).collect();
    run(&mut state, &format!("ZADD large{members} | ZADD small 1 a"));
    let is_slow = |commands: &str| QUICK_STEPS_MAX < state.steps(&entry(&state, batch(commands)));
    for slow in ["ZREMRANGEBYSCORE large 0 9", "ZPOPMIN large 9000", "RENAME large a", "LCS a b"] {
        assert!(is_slow(slow), "{slow}");
    }
    assert!(is_slow(&["SETBIT a 8000000 1"; 100].join(" | ")));
    assert!(!is_slow(
        "ZADD large 1 a | EXPIRE large 9 | ZPOPMIN large | ZREMRANGEBYRANK small 0 9"
    ));
    assert!(!is_slow(&["SET a 1 EX 9"; 1_000].join(" | ")));
}
