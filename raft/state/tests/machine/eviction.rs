//! Which keys are evicted, and that replicas agree on it.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Epoch, LogTime, Slot, TtlMs};
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::Call;
use steadfast_state::entry::eviction::{Eviction, Order, Policy};
use steadfast_state::entry::request::{BatchOptions, KeyCommand, WriteRequest};
use steadfast_state::entry::{Command, Entry};
use steadfast_state::keyspace::uses::{Uses, hash};
use steadfast_state::machine::State;
use steadfast_state::machine::content::Loader;

use crate::codec::{key, slots, value};

const BYTES_MAX: u64 = 200_000;
/// As long as those of the keys below.
const VALUE: &str = "some value";

fn name(number: u64) -> String {
    format!("key {number}")
}

fn put(number: u64, ttl: Option<u64>) -> Command {
    let (key, value) = (key(&name(number)), value(VALUE));
    Command::Write(KeyCommand::Put { key, value, ttl: ttl.map(TtlMs) }.into())
}

fn entry(stamp: u64, policy: Policy, reads: &[u64], commands: Vec<Command>) -> Entry {
    let reads = reads.iter().map(|number| hash(name(*number).as_bytes())).collect();
    let eviction =
        Eviction { policy, bytes_max: BYTES_MAX, keys_max: 1_000, reads, namespace_reads: vec![] };
    Entry { stamp: LogTime(stamp), expired_max: 10, eviction: Some(eviction), commands }
}

pub(super) fn state() -> State {
    let mut state = State::default();
    let all = Command::Own { slots: slots(&[(0, Slot::COUNT - 1)]), epoch: Epoch(1) };
    let commands = vec![all];
    state.apply(&Entry { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    state
}

fn has(state: &State, number: u64) -> bool {
    state.get(&key(&name(number))).expect("it owns all").is_some()
}

/// Returns the state as restored from a snapshot.
pub(super) fn from_snapshot(state: &State) -> State {
    let mut loader = Loader::default();
    state.chunks().for_each(|chunk| loader.feed(&chunk).expect("it is whole"));
    loader.finish().expect("it is whole")
}

/// Few are used often, many seldom.
fn skewed(random: &mut StdRng) -> u64 {
    let most = random.random_range(0..14_u32);
    random.random_range(0..1 << most)
}

#[test]
fn replicas_evict_alike_whatever_their_history() {
    for policy in Policy::ALL.into_iter().filter(|policy| policy.order().is_some()) {
        let seed = crate::seed();
        println!("{policy}, seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let (mut steady, mut restarted) = (state(), state());
        let mut evicted = 0;
        for step in 0..600 {
            let reads: Vec<_> =
                (0..random.random_range(0..9)).map(|_| skewed(&mut random)).collect();
            let commands = (0..random.random_range(0..20)).map(|_| {
                let ttl = random.random_bool(0.7).then(|| random.random_range(1..5_000));
                put(skewed(&mut random), ttl)
            });
            let mut entry = entry(100 + step * 7, policy, &reads, commands.collect());
            entry.eviction.as_mut().expect("it has one").bytes_max = 50_000;
            let applied = steady.apply(&entry);
            assert_eq!(applied, restarted.apply(&entry), "step {step}");
            evicted += applied.changes.evicted;
            if random.random_ratio(1, 30) {
                restarted = from_snapshot(&restarted);
                assert_eq!(restarted, steady);
            }
            if policy.takes_all() {
                assert!(steady.bytes() <= 50_000);
            }
        }
        assert_eq!(steady.hash(), restarted.hash());
        assert!(100 < evicted, "{evicted} were evicted");
    }
}

#[test]
fn what_is_used_outlives_a_scan() {
    let mut state = state();
    let used: Vec<_> = (0..300).collect();
    state.apply(&entry(2, Policy::AllKeysLfu, &[], used.iter().map(|it| put(*it, None)).collect()));
    for _ in 0..4 {
        state.apply(&entry(3, Policy::AllKeysLfu, &used, vec![]));
    }
    for number in 1_000..9_000 {
        state.apply(&entry(4, Policy::AllKeysLfu, &[], vec![put(number, None)]));
        assert!(has(&state, number), "what was just written is there");
    }
    let left = used.iter().filter(|number| has(&state, **number)).count();
    assert!(290 <= left, "{left} of 300 are left");
}

#[test]
fn s3_fifo_keeps_keys_that_are_read_or_come_back() {
    let mut state = state();
    let write = |state: &mut State, reads: &[u64], numbers: std::ops::Range<u64>| {
        for number in numbers {
            state.apply(&entry(2, Policy::AllKeysS3Fifo, reads, vec![put(number, None)]));
        }
    };
    write(&mut state, &[], 1_000..3_002);
    write(&mut state, &[3_000], 3_002..3_200);
    assert!(has(&state, 3_000) && !has(&state, 3_001));
    write(&mut state, &[], 3_001..3_002);
    write(&mut state, &[], 4_000..9_000);
    assert!(has(&state, 3_000) && has(&state, 3_001));
    let left = (1_000..2_500).filter(|number| has(&state, *number)).count();
    assert!(1_450 <= left, "a scan has left {left} of 1,500 older keys");
    assert!(state.keyspace().uses().small.len() as u64 <= state.keys() / 20);
}

#[test]
fn s3_fifo_keeps_the_hot_keys_of_a_small_cache_in_bursts() {
    let mut state = state();
    for burst in 0..60 {
        let reads: &[u64] = if burst == 1 { &[0, 1, 2, 0, 1, 2] } else { &[] };
        let puts = (8 * burst..8 * burst + 8).map(|number| put(number, None));
        let mut entry = entry(2, Policy::AllKeysS3Fifo, reads, puts.collect());
        entry.eviction.as_mut().expect("it has one").bytes_max = 4_000;
        state.apply(&entry);
    }
    assert!((0..3).all(|number| has(&state, number)));
}

#[test]
fn s3_fifo_takes_a_first_expire_for_no_use() {
    let mut state = state();
    let mut uses_after = |name: &str, word: &'static str| {
        let (operation, _) = Operation::named(name.as_bytes()).expect("it is listed");
        let calls = vec![Call { operation, words: vec!["k".into(), word.into()] }];
        let options = BatchOptions { output_bytes_max: 100, visits_max: 100, ..Default::default() };
        let batch = WriteRequest::batch(Vec::new(), calls, options);
        state.apply(&entry(2, Policy::AllKeysS3Fifo, &[], vec![Command::Write(batch)]));
        state.keyspace().uses().of(hash(b"k"))
    };
    let steps = [("SADD", "a"), ("EXPIRE", "60"), ("SADD", "b"), ("EXPIRE", "90")];
    assert_eq!(steps.map(|(name, word)| uses_after(name, word)), [0, 0, 1, 2]);
}

#[test]
fn what_was_not_used_for_longest_goes_first() {
    let mut state = state();
    let policy = Policy::AllKeysLru;
    state.apply(&entry(2, policy, &[], (0..1_000).map(|it| put(it, None)).collect()));
    // Frequent use long ago does not protect a key.
    let (early, late): (Vec<_>, Vec<_>) = ((0..200).collect(), (200..400).collect());
    for _ in 0..9 {
        state.apply(&entry(3, policy, &early, vec![]));
    }
    for number in 1_000..3_600 {
        let reads = if number % 200 == 0 { &late[..] } else { &[] };
        state.apply(&entry(4, policy, reads, vec![put(number, None)]));
    }
    let left = |numbers: &[u64]| numbers.iter().filter(|number| has(&state, **number)).count();
    assert!(190 <= left(&late), "{} of 200 that were read of late are left", left(&late));
    assert!(left(&early) <= 20, "{} of 200 that were not are left", left(&early));
}

#[test]
fn only_keys_with_a_time_to_live_go_where_the_policy_says_so() {
    let volatile = |policy: &Policy| policy.order().is_some() && !policy.takes_all();
    for policy in Policy::ALL.into_iter().filter(volatile) {
        let mut state = state();
        let puts = |numbers: std::ops::Range<u64>, ttl: fn(u64) -> Option<u64>| {
            numbers.map(|number| put(number, ttl(number))).collect::<Vec<_>>()
        };
        state.apply(&entry(2, policy, &[], puts(0..900, |_| None)));
        state.apply(&entry(2, policy, &[], puts(900..1_500, |it| Some(10_000 - it))));
        let changes = state.apply(&entry(2, policy, &[], puts(2_000..2_500, |_| None))).changes;
        assert!((0..900).all(|number| has(&state, number)), "{policy}");
        assert!((2_000..2_500).all(|number| has(&state, number)), "{policy}");
        assert!(0 < changes.evicted && changes.evicted == changes.keys.len() as u64 - 500);
        if policy == Policy::VolatileTtl {
            let left: Vec<_> = (900..1_500).filter(|number| has(&state, *number)).collect();
            assert!(left.iter().copied().eq(900..900 + left.len() as u64), "the next to expire go");
        }
        // Nothing else is evictable, so the state exceeds its budget.
        let (bytes, more) = (state.bytes(), puts(3_000..3_900, |_| None));
        state.apply(&entry(2, policy, &[], more));
        assert!(BYTES_MAX < state.bytes() && bytes < state.bytes());
        assert_eq!((state.expiring_keys(), state.expiring_bytes()), (0, 0));
    }
}

#[test]
fn an_entry_removes_no_more_keys_than_it_says_and_is_one_mutation() {
    let mut state = state();
    state.apply(&entry(2, Policy::AllKeysLfu, &[], (0..1_500).map(|it| put(it, None)).collect()));
    let (keys, applied) = (state.keys(), state.applied().0);
    let mut tick = entry(2, Policy::AllKeysLfu, &[], vec![]);
    let eviction = tick.eviction.as_mut().expect("it has one");
    (eviction.bytes_max, eviction.keys_max) = (0, 100);
    let (before, changes) = (state.clone(), state.apply(&tick).changes);
    super::events::check(&before, &changes.events, &state);
    assert_eq!((changes.evicted, changes.keys.len()), (100, 100));
    assert_eq!((state.keys(), state.applied().0), (keys - 100, applied + 1));
}

#[test]
fn uses_are_counted_about_right() {
    let (mut uses, mut exact) = (Uses::default(), BTreeMap::<u32, u8>::new());
    for number in 0..3_000_u64 {
        for _ in 0..number % 5 {
            let hash = hash(name(number).as_bytes());
            let keys = 1 + usize::try_from(number).expect("a small number");
            uses.add(Order::Lfu, [hash].into_iter(), keys, 1_024);
            *exact.entry(hash).or_default() += 1;
        }
    }
    let right = exact.iter().filter(|(hash, count)| uses.of(**hash) == **count).count();
    assert!(exact.iter().all(|(hash, count)| *count <= uses.of(*hash)), "never too few");
    assert!(exact.len() * 8 / 10 < right, "{right} of {}", exact.len());
    // Sixteen uses for each key: all are halved.
    uses.add(Order::Lfu, std::iter::repeat_n(7, 48_000), 3_000, 1_024);
    assert!(uses.of(7) < 15);
}
