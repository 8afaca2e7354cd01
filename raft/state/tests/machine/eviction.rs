//! Which keys are evicted, and that replicas agree on it.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{LogTime, ReleaseVersion, Slot, SlotMapEpoch, TtlMs};
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::eviction::{EvictionAlgorithm, EvictionPolicy, EvictionRequest};
use steadfast_state::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::keyspace::access_stats::{EvictionAccessStats, TrackedKeys, key_hash};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::content::SnapshotStateLoader;

use crate::codec::{slot_ranges, test_key, test_value};

const BYTES_MAX: u64 = 200_000;
const KEYS: TrackedKeys = TrackedKeys { count: 3_000, bytes: 3_000_000, release: ReleaseVersion::LATEST };
/// As long as those of the keys below.
const VALUE: &str = "some value";

fn key_name(number: u64) -> String {
    format!("key {number}")
}

fn put_command(number: u64, ttl: Option<u64>) -> LogCommand {
    let (key, value) = (test_key(&key_name(number)), test_value(VALUE));
    LogCommand::Write(KeyCommand::Put { key, value, ttl: ttl.map(TtlMs) }.into())
}

fn evicting_entry(
    stamp: u64,
    policy: EvictionPolicy,
    reads: &[u64],
    commands: Vec<LogCommand>,
) -> TimestampedLogCommands {
    let reads = reads.iter().map(|number| key_hash(key_name(*number).as_bytes())).collect();
    let eviction = EvictionRequest { policy, bytes_max: BYTES_MAX, keys_max: 1_000, reads, namespace_reads: vec![] };
    TimestampedLogCommands { stamp: LogTime(stamp), expired_max: 10, eviction: Some(eviction), commands }
}

pub(super) fn initial_state() -> ShardStateMachine {
    let mut state = ShardStateMachine::default();
    let all = LogCommand::OwnSlots { slots: slot_ranges(&[(0, Slot::COUNT - 1)]), epoch: SlotMapEpoch(1) };
    let commands = vec![all];
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    state
}

fn has_key(state: &ShardStateMachine, number: u64) -> bool {
    state.get(&test_key(&key_name(number))).expect("it owns all").is_some()
}

pub(super) fn snapshot_round_trip(state: &ShardStateMachine) -> ShardStateMachine {
    let mut loader = SnapshotStateLoader::default();
    state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).expect("it is whole"));
    loader.finish().expect("it is whole")
}

/// Few are used often, many seldom.
fn skewed_key_number(random: &mut StdRng) -> u64 {
    let most = random.random_range(0..14_u32);
    random.random_range(0..1 << most)
}

#[test]
fn replicas_evict_the_same_keys_whatever_their_history() {
    for policy in EvictionPolicy::ALL.into_iter().filter(|policy| policy.order().is_some()) {
        let seed = crate::test_seed();
        println!("{policy}, seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let (mut steady, mut restarted) = (initial_state(), initial_state());
        let mut evicted = 0;
        for step in 0..600 {
            let reads: Vec<_> = (0..random.random_range(0..9)).map(|_| skewed_key_number(&mut random)).collect();
            let commands = (0..random.random_range(0..20)).map(|_| {
                let ttl = random.random_bool(0.7).then(|| random.random_range(1..5_000));
                put_command(skewed_key_number(&mut random), ttl)
            });
            let mut entry = evicting_entry(100 + step * 7, policy, &reads, commands.collect());
            entry.eviction.as_mut().expect("it has one").bytes_max = 50_000;
            let applied = steady.apply(&entry);
            assert_eq!(applied, restarted.apply(&entry), "step {step}");
            evicted += applied.changes.evicted;
            if random.random_ratio(1, 30) {
                restarted = snapshot_round_trip(&restarted);
                assert_eq!(restarted, steady);
            }
            if policy.evicts_all_keys() {
                assert!(steady.bytes() <= 50_000);
            }
        }
        assert_eq!(steady.content_hash(), restarted.content_hash());
        assert!(100 < evicted, "{evicted} were evicted");
    }
}

#[test]
fn frequently_used_keys_survive_a_scan() {
    let mut state = initial_state();
    let used: Vec<_> = (0..300).collect();
    state.apply(&evicting_entry(
        2,
        EvictionPolicy::AllKeysLfu,
        &[],
        used.iter().map(|it| put_command(*it, None)).collect(),
    ));
    for _ in 0..4 {
        state.apply(&evicting_entry(3, EvictionPolicy::AllKeysLfu, &used, vec![]));
    }
    for number in 1_000..9_000 {
        state.apply(&evicting_entry(4, EvictionPolicy::AllKeysLfu, &[], vec![put_command(number, None)]));
        assert!(has_key(&state, number), "what was just written is there");
    }
    let left = used.iter().filter(|number| has_key(&state, **number)).count();
    assert!(290 <= left, "{left} of 300 are left");
}

#[test]
fn s3_fifo_keeps_keys_that_are_read_or_come_back() {
    let mut state = initial_state();
    let write = |state: &mut ShardStateMachine, reads: &[u64], numbers: std::ops::Range<u64>| {
        for number in numbers {
            state.apply(&evicting_entry(2, EvictionPolicy::AllKeysS3Fifo, reads, vec![put_command(number, None)]));
        }
    };
    write(&mut state, &[], 1_000..3_002);
    write(&mut state, &[3_000], 3_002..3_200);
    assert!(has_key(&state, 3_000) && !has_key(&state, 3_001));
    write(&mut state, &[], 3_001..3_002);
    write(&mut state, &[], 4_000..9_000);
    assert!(has_key(&state, 3_000) && has_key(&state, 3_001));
    let left = (1_000..2_500).filter(|number| has_key(&state, *number)).count();
    assert!(1_450 <= left, "a scan has left {left} of 1,500 older keys");
    assert!(state.keyspace().access_stats().small_queue.len() as u64 <= state.key_count() / 20);
}

#[test]
fn s3_fifo_keeps_the_hot_keys_of_a_small_cache_in_bursts() {
    let mut state = initial_state();
    for burst in 0..60 {
        let reads: &[u64] = if burst == 1 { &[0, 1, 2, 0, 1, 2] } else { &[] };
        let puts = (8 * burst..8 * burst + 8).map(|number| put_command(number, None));
        let mut entry = evicting_entry(2, EvictionPolicy::AllKeysS3Fifo, reads, puts.collect());
        entry.eviction.as_mut().expect("it has one").bytes_max = 4_000;
        state.apply(&entry);
    }
    assert!((0..3).all(|number| has_key(&state, number)));
}

#[test]
fn s3_fifo_does_not_count_a_first_expire_as_an_access() {
    let mut state = initial_state();
    let mut uses_after = |name: &str, arg: &'static str| {
        let (operation, _) = CommandSpec::by_name(name.as_bytes()).expect("it is listed");
        let calls = vec![RedisCall::new(operation, vec!["k".into(), arg.into()])];
        let options = BatchExecutionContext { output_bytes_max: 100, visits_max: 100, ..Default::default() };
        let batch = WriteRequest::batch(Vec::new(), calls, options);
        state.apply(&evicting_entry(2, EvictionPolicy::AllKeysS3Fifo, &[], vec![LogCommand::Write(batch)]));
        state.keyspace().access_stats().estimate(key_hash(b"k"))
    };
    let steps = [("SADD", "a"), ("EXPIRE", "60"), ("SADD", "b"), ("EXPIRE", "90")];
    assert_eq!(steps.map(|(name, arg)| uses_after(name, arg)), [0, 0, 1, 2]);
}

#[test]
fn least_recently_used_keys_are_evicted_first() {
    let mut state = initial_state();
    let policy = EvictionPolicy::AllKeysLru;
    state.apply(&evicting_entry(2, policy, &[], (0..1_000).map(|it| put_command(it, None)).collect()));
    // Frequent use long ago does not protect a key.
    let (early, late): (Vec<_>, Vec<_>) = ((0..200).collect(), (200..400).collect());
    for _ in 0..9 {
        state.apply(&evicting_entry(3, policy, &early, vec![]));
    }
    for number in 1_000..3_600 {
        let reads = if number % 200 == 0 { &late[..] } else { &[] };
        state.apply(&evicting_entry(4, policy, reads, vec![put_command(number, None)]));
    }
    let left = |numbers: &[u64]| numbers.iter().filter(|number| has_key(&state, **number)).count();
    assert!(190 <= left(&late), "{} of 200 that were read of late are left", left(&late));
    assert!(left(&early) <= 20, "{} of 200 that were not are left", left(&early));
}

/// Returns how many of 250 small keys in use outlast large values that nobody reads. A replica from a snapshot, whose tree
/// has another shape, must evict the same.
fn kept_beside_large_values(release: ReleaseVersion, policy: EvictionPolicy) -> usize {
    const TTL_MS: u64 = 1_000_000;
    let options = BatchExecutionContext { release, ..BatchExecutionContext::default() };
    let mut commands = vec![LogCommand::Write(WriteRequest::batch(Vec::new(), [], options))];
    commands.extend((0..1_000).map(|it| put_command(it, Some(TTL_MS))));
    let (mut state, used) = (initial_state(), Vec::from_iter((0..1_000).step_by(4)));
    state.apply(&evicting_entry(2, policy, &[], commands));
    let mut replica = snapshot_round_trip(&state);
    for number in 0..300 {
        let (key, value) = (test_key(&format!("page {number}")), test_value(&"v".repeat(10_000)));
        let put = LogCommand::Write(KeyCommand::Put { key, value, ttl: Some(TtlMs(TTL_MS)) }.into());
        let entry = evicting_entry(3, policy, &used, vec![put]);
        state.apply(&entry);
        replica.apply(&entry);
    }
    assert!(state.snapshot_chunks().eq(replica.snapshot_chunks()), "{policy:?} in {release:?}");
    used.iter().filter(|number| has_key(&state, **number)).count()
}

#[test]
fn large_values_that_nobody_reads_spare_small_keys_in_use() {
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::VolatileLru] {
        let kept = [ReleaseVersion::V0_6, ReleaseVersion::V0_7].map(|it| kept_beside_large_values(it, policy));
        assert!(kept[0] < 200 && 240 <= kept[1], "{policy:?} keeps {kept:?} of 250 in 0.6 and in 0.7");
    }
}

#[test]
fn volatile_policies_evict_only_keys_with_a_ttl() {
    let volatile = |policy: &EvictionPolicy| policy.order().is_some() && !policy.evicts_all_keys();
    for policy in EvictionPolicy::ALL.into_iter().filter(volatile) {
        let mut state = initial_state();
        let puts = |numbers: std::ops::Range<u64>, ttl: fn(u64) -> Option<u64>| {
            numbers.map(|number| put_command(number, ttl(number))).collect::<Vec<_>>()
        };
        state.apply(&evicting_entry(2, policy, &[], puts(0..900, |_| None)));
        state.apply(&evicting_entry(2, policy, &[], puts(900..1_500, |it| Some(10_000 - it))));
        let changes = state.apply(&evicting_entry(2, policy, &[], puts(2_000..2_500, |_| None))).changes;
        assert!((0..900).all(|number| has_key(&state, number)), "{policy}");
        assert!((2_000..2_500).all(|number| has_key(&state, number)), "{policy}");
        assert!(0 < changes.evicted && changes.evicted == changes.keys.len() as u64 - 500);
        if policy == EvictionPolicy::VolatileTtl {
            let left: Vec<_> = (900..1_500).filter(|number| has_key(&state, *number)).collect();
            assert!(left.iter().copied().eq(900..900 + left.len() as u64), "the next to expire go");
        }
        // Nothing else is evictable, so the state exceeds its budget.
        let (bytes, more) = (state.bytes(), puts(3_000..3_900, |_| None));
        state.apply(&evicting_entry(2, policy, &[], more));
        assert!(BYTES_MAX < state.bytes() && bytes < state.bytes());
        assert_eq!((state.expiring_key_count(), state.evictable_bytes(EvictionPolicy::VolatileLru)), (0, 0));
    }
}

#[test]
fn eviction_respects_keys_max_and_takes_one_revision() {
    let mut state = initial_state();
    state.apply(&evicting_entry(
        2,
        EvictionPolicy::AllKeysLfu,
        &[],
        (0..1_500).map(|it| put_command(it, None)).collect(),
    ));
    let (keys, applied) = (state.key_count(), state.revision().0);
    let mut tick = evicting_entry(2, EvictionPolicy::AllKeysLfu, &[], vec![]);
    let eviction = tick.eviction.as_mut().expect("it has one");
    (eviction.bytes_max, eviction.keys_max) = (0, 100);
    let (before, changes) = (state.clone(), state.apply(&tick).changes);
    super::events::assert_events_explain_diff(&before, &changes, &state);
    assert_eq!((changes.evicted, changes.keys.len()), (100, 100));
    assert_eq!((state.key_count(), state.revision().0), (keys - 100, applied + 1));
}

#[test]
fn approximate_key_access_counts_are_close_to_the_true_ones() {
    let (mut uses, mut exact) = (EvictionAccessStats::default(), BTreeMap::<u32, u8>::new());
    for number in 0..3_000_u64 {
        for _ in 0..number % 5 {
            let hash = key_hash(key_name(number).as_bytes());
            let keys = 1 + usize::try_from(number).expect("a small number");
            uses.record_accesses(
                EvictionAlgorithm::Lfu,
                [hash].into_iter(),
                TrackedKeys { count: keys, ..KEYS },
                1_024,
            );
            *exact.entry(hash).or_default() += 1;
        }
    }
    let right = exact.iter().filter(|(hash, count)| uses.estimate(**hash) == **count).count();
    assert!(exact.iter().all(|(hash, count)| *count <= uses.estimate(*hash)), "never too few");
    assert!(exact.len() * 8 / 10 < right, "{right} of {}", exact.len());
    // In release 0.5, sixteen uses for each key halve all counts.
    uses.record_accesses(
        EvictionAlgorithm::Lfu,
        std::iter::repeat_n(7, 48_000),
        TrackedKeys { release: ReleaseVersion::V0_5, ..KEYS },
        1_024,
    );
    assert!(uses.estimate(7) < 15);
}

#[test]
fn a_hot_key_does_not_age_the_counts_of_the_others() {
    for order in [EvictionAlgorithm::Lru, EvictionAlgorithm::Lfu] {
        let mut uses = EvictionAccessStats::default();
        let hashes = || (0..100).map(|number| key_hash(key_name(number).as_bytes()));
        uses.record_accesses(order, hashes(), KEYS, 1_024);
        for _ in 0..1_000 {
            uses.record_accesses(order, std::iter::repeat_n(7, 1_000), KEYS, 1_024);
        }
        assert!(hashes().all(|hash| 0 < uses.estimate(hash)), "{order:?}");
    }
}
