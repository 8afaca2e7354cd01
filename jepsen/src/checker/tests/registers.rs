//! The register solvers agree on small random histories, half of them corrupted, and on known ones.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use todc_utils::linearizability::history::Action;
use todc_utils::{History, Specification, WGLChecker};

use crate::checker::linearizable::{Order, decide, minimise, without_unseen};
use crate::checker::op::{Op, Step};
use crate::checker::solvers::{Budget, Search, WitnessError, Zones, search, witness, zones};

/// On a busy machine little may take long.
const AMPLE: Budget = Budget { time: Duration::from_secs(600), memory_bytes: 1 << 30 };

/// How many random histories a test checks: quick by default.
fn rounds(default: u64) -> u64 {
    let set = std::env::var("STEADFAST_JEPSEN_HISTORIES").ok();
    set.map_or(default, |set| set.parse().expect("STEADFAST_JEPSEN_HISTORIES is a number"))
}

/// The seed of a test, printed: set it to try other histories.
fn seed() -> u64 {
    let set = std::env::var("STEADFAST_JEPSEN_SEED").ok();
    let seed = set.map_or(1, |set| set.parse().expect("a seed is a number"));
    println!("STEADFAST_JEPSEN_SEED={seed}");
    seed
}

/// An operation of a register alone: `end` 0 for one that is open.
fn op(place: usize, call: u64, end: u64, step: Step) -> Op {
    let end = if end == 0 { u64::MAX } else { end };
    Op { place, call, end, step, revision: None, applied: None, log_time_ms: None }
}

/// Tries every order.
fn brute_force(ops: &[Op]) -> bool {
    let wanted: u32 =
        ops.iter().enumerate().filter(|(_, op)| !op.is_open()).map(|(i, _)| 1 << i).sum();
    extend(ops, 0, wanted, None)
}

fn extend(ops: &[Op], ordered: u32, wanted: u32, state: Option<u64>) -> bool {
    if ordered & wanted == wanted {
        return true;
    }
    (0..ops.len()).filter(|i| ordered & (1 << i) == 0).any(|i| {
        let left = (0..ops.len()).filter(|j| ordered & (1 << j) == 0);
        let is_next = left.into_iter().all(|j| !ops[j].is_before(&ops[i]));
        let next = ops[i].step.apply(state).filter(|_| is_next);
        next.is_some_and(|next| extend(ops, ordered | (1 << i), wanted, next))
    })
}

/// A register, as todc-utils wants to be told of it.
struct Register;

/// A step, and whether it is indeterminate.
#[derive(Clone, Copy, Debug)]
struct RecordedStep(Step, bool);

impl Specification for Register {
    type State = Option<u64>;
    type Operation = RecordedStep;

    fn init() -> Option<u64> {
        None
    }

    fn apply(
        &RecordedStep(step, open): &RecordedStep,
        &state: &Option<u64>,
    ) -> (bool, Option<u64>) {
        match step.apply(state) {
            Some(next) => (true, next),
            None => (open, state),
        }
    }
}

/// What todc-utils says. It has no open operations: they end at the end, where nothing sees them.
fn todc(ops: &[Op]) -> bool {
    let mut events: Vec<(u64, usize, bool)> = Vec::new();
    for (i, op) in ops.iter().enumerate() {
        events.push((op.call, i, true));
        events.push((if op.is_open() { u64::MAX - i as u64 } else { op.end }, i, false));
    }
    events.sort_unstable();
    let actions = events.into_iter().map(|(_, i, is_call)| {
        let told = RecordedStep(ops[i].step, ops[i].is_open());
        (i, if is_call { Action::Call(told) } else { Action::Response(told) })
    });
    let actions: Vec<_> = actions.collect();
    // It takes no empty history.
    actions.is_empty() || WGLChecker::<Register>::is_linearizable(History::from_actions(actions))
}

/// What to simulate.
#[derive(Clone, Copy, Debug)]
struct Plan {
    ops: usize,
    processes: usize,
    /// Swaps and deletions too.
    mixed: bool,
    /// One operation in so many is left open.
    open_one_in: u32,
}

/// What a process is at.
#[derive(Clone, Copy)]
enum Phase {
    Idle,
    Called(Op),
    /// It took effect.
    Done(Op),
}

struct Object {
    state: Option<(u64, u64)>,
    count: u64,
    log_time_ms: u64,
}

impl Object {
    /// Takes a step at this moment, and returns it with its claims, unless it is refused.
    fn take(&mut self, op: Op) -> Option<Op> {
        self.log_time_ms += 1;
        let value = self.state.map(|(value, _)| value);
        let step = if let Step::Read(_) = op.step { Step::Read(value) } else { op.step };
        let next = step.apply(value)?;
        let nothing = matches!(step, Step::Read(_)) || (step == Step::Delete && next == value);
        let mutates = !nothing;
        self.count += u64::from(mutates);
        if mutates {
            self.state = next.map(|value| (value, self.count));
        }
        let revision = if step == Step::Delete {
            mutates.then_some(self.count)
        } else {
            self.state.map(|(_, revision)| revision)
        };
        let (applied, log_time_ms) = (Some(self.count), Some(self.log_time_ms));
        Some(Op { step, revision, applied, log_time_ms, ..op })
    }
}

/// Returns what clients of the object see, in the order of their invocations.
fn simulate(plan: Plan, random: &mut StdRng) -> Vec<Op> {
    let mut object = Object { state: None, count: 0, log_time_ms: 0 };
    let mut phases = vec![Phase::Idle; plan.processes];
    let (mut begun, mut value) = (0, 0);
    // Two apart, so that whoever damages a history finds a place in between.
    let mut places = (0..).step_by(2);
    let mut ops = Vec::new();
    while begun < plan.ops || phases.iter().any(|phase| !matches!(phase, Phase::Idle)) {
        let at = places.next().expect("there is always another");
        let process = random.random_range(0..plan.processes);
        phases[process] = match phases[process] {
            Phase::Idle if begun == plan.ops => Phase::Idle,
            Phase::Idle => {
                begun += 1;
                let now = object.state.map(|(value, _)| value);
                Phase::Called(op(begun, at, 0, step(plan, now, &mut value, random)))
            }
            Phase::Called(op) if random.random_ratio(1, plan.open_one_in) => {
                // It has no answer; at times it takes effect all the same.
                ops.push(op);
                if random.random_bool(0.5) {
                    object.take(op);
                }
                Phase::Idle
            }
            Phase::Called(op) => object.take(op).map_or(Phase::Idle, Phase::Done),
            Phase::Done(op) => {
                ops.push(Op { end: at, ..op });
                Phase::Idle
            }
        };
    }
    ops.retain(|op| !(op.is_open() && matches!(op.step, Step::Read(_))));
    ops.sort_unstable_by_key(|op| op.call);
    ops
}

fn step(plan: Plan, now: Option<u64>, value: &mut u64, random: &mut StdRng) -> Step {
    *value += 1;
    match random.random_range(0..if plan.mixed { 10 } else { 6 }) {
        0..3 => Step::Read(None),
        3..6 => Step::Write(*value),
        6..9 => Step::Cas(now, *value),
        _ => Step::Delete,
    }
}

#[test]
fn a_linearizable_object_is_never_called_invalid() {
    let mut random = StdRng::seed_from_u64(seed());
    for _ in 0..rounds(300) {
        let plan = Plan {
            ops: random.random_range(1..200),
            processes: random.random_range(1..12),
            mixed: random.random_bool(0.5),
            open_one_in: random.random_range(10..100),
        };
        let mut ops = simulate(plan, &mut random);
        without_unseen(&mut ops);
        assert_eq!(witness(&ops), Ok(()), "{plan:?} {ops:#?}");
        assert!(!matches!(zones(&ops), Zones::Illegal(_)), "{plan:?} {ops:#?}");
        let brief = Budget { time: Duration::from_millis(200), ..AMPLE };
        assert_ne!(search(&ops, brief), Search::Illegal, "{plan:?} {ops:#?}");
        for op in &mut ops {
            (op.revision, op.applied) = (None, None);
        }
        assert!(!matches!(decide(&ops, brief).answer, Order::No(_)), "{plan:?} {ops:#?}");
    }
}

#[track_caller]
fn is(expected: bool, steps: &[(u64, u64, Step)]) {
    let mut ops: Vec<Op> = Vec::new();
    for (i, &(call, end, step)) in steps.iter().enumerate() {
        ops.push(op(i, call, end, step));
    }
    assert_eq!(brute_force(&ops), expected, "brute force");
    assert_eq!(todc(&ops), expected, "todc-utils");
    let found = if expected { Search::Linearizable } else { Search::Illegal };
    assert_eq!(search(&ops, AMPLE), found, "search");
    without_unseen(&mut ops);
    match zones(&ops) {
        Zones::Beyond => {}
        said @ (Zones::Linearizable | Zones::Illegal(_)) => {
            assert_eq!(said == Zones::Linearizable, expected, "zones: {said:?}");
        }
    }
    let answer = decide(&ops, AMPLE).answer;
    assert_eq!(answer == Order::Yes, expected, "all together: {answer:?}");
}

#[test]
fn reads_and_writes() {
    use Step::{Read, Write};
    is(true, &[(1, 2, Write(1)), (3, 4, Read(Some(1)))]);
    is(true, &[(1, 4, Write(1)), (2, 3, Read(None))]);
    is(true, &[(1, 4, Write(1)), (2, 3, Read(Some(1)))]);
    is(false, &[(1, 2, Write(1)), (3, 4, Read(None))]);
    is(false, &[(1, 2, Read(Some(1))), (3, 4, Write(1))]);
    is(false, &[(1, 2, Write(1)), (3, 4, Read(Some(2)))]);
    is(false, &[(0, 1, Write(1)), (2, 3, Read(None))]);
    // Back to what it had been before.
    let (one, two) = (Write(1), Write(2));
    is(false, &[(1, 2, one), (3, 10, two), (4, 5, Read(Some(2))), (6, 7, Read(Some(1)))]);
    is(true, &[(1, 2, one), (3, 10, two), (4, 5, Read(Some(1))), (6, 7, Read(Some(2)))]);
    // A write that fits nowhere.
    is(false, &[(1, 2, one), (3, 4, two), (5, 6, Read(Some(1)))]);
}

#[test]
fn open_operations_happen_late_or_never() {
    use Step::{Cas, Delete, Read, Write};
    is(true, &[(1, 0, Write(1)), (2, 3, Read(None)), (4, 5, Read(Some(1)))]);
    is(true, &[(1, 0, Write(1)), (2, 3, Read(None))]);
    is(false, &[(1, 0, Write(1)), (2, 3, Read(Some(1))), (4, 5, Read(None))]);
    is(true, &[(1, 2, Write(1)), (3, 0, Delete), (4, 5, Read(Some(1))), (6, 7, Read(None))]);
    is(false, &[(1, 2, Write(1)), (3, 4, Read(None)), (5, 0, Delete)]);
    is(true, &[(1, 2, Write(1)), (3, 0, Cas(Some(1), 2)), (4, 5, Read(Some(2)))]);
    is(false, &[(1, 2, Write(1)), (3, 0, Cas(Some(3), 2)), (4, 5, Read(Some(2)))]);
}

#[test]
fn swaps_and_deletions() {
    use Step::{Cas, Delete, Read, Refused, Write};
    is(true, &[(1, 2, Cas(None, 1)), (3, 4, Cas(Some(1), 2)), (5, 6, Read(Some(2)))]);
    is(false, &[(1, 2, Cas(None, 1)), (3, 4, Cas(None, 2))]);
    is(false, &[(1, 2, Write(1)), (3, 6, Cas(Some(1), 2)), (4, 5, Cas(Some(1), 3))]);
    is(true, &[(1, 2, Write(1)), (3, 4, Delete), (5, 6, Cas(None, 2))]);
    is(false, &[(1, 2, Write(1)), (3, 4, Delete), (5, 6, Read(Some(1)))]);
    is(true, &[(1, 2, Delete), (3, 4, Read(None))]);
    is(false, &[(1, 2, Write(1)), (3, 4, Refused(Some(1)))]);
    is(true, &[(1, 2, Write(1)), (3, 4, Refused(Some(2)))]);
}

/// An acknowledged operation with what its answer claims.
fn claimed(place: usize, call: u64, step: Step, revision: u64, applied: u64) -> Op {
    let (revision, applied) = ((revision != 0).then_some(revision), Some(applied));
    Op {
        revision,
        applied,
        log_time_ms: Some(applied.unwrap_or(0)),
        ..op(place, call, call + 1, step)
    }
}

#[test]
fn a_witness_proves_or_says_why_not() {
    use Step::{Cas, Delete, Read, Write};
    let good = [
        claimed(0, 1, Write(1), 5, 5),
        claimed(1, 3, Read(Some(1)), 5, 7),
        claimed(2, 5, Cas(Some(1), 2), 8, 8),
        claimed(3, 7, Delete, 9, 9),
        claimed(4, 9, Read(None), 0, 9),
        claimed(5, 11, Delete, 0, 11),
    ];
    assert_eq!(witness(&good), Ok(()));
    let with = |i: usize, changed: Op| {
        let mut ops = good;
        ops[i] = changed;
        witness(&ops)
    };
    // The read came later than the swap by its count.
    assert_eq!(with(1, claimed(1, 3, Read(Some(1)), 5, 8)), Err(WitnessError::Order(1, 2)));
    // The version is another one's.
    assert_eq!(with(1, claimed(1, 3, Read(Some(1)), 6, 7)), Err(WitnessError::Versions(0, 1)));
    // The swap saw what was not there.
    assert_eq!(
        with(2, claimed(2, 5, Cas(Some(3), 2), 8, 8)),
        Err(WitnessError::Illegal(2, Some(0)))
    );
    // It began after the deletion had ended, and claims to be before it.
    assert_eq!(with(4, claimed(4, 9, Read(None), 0, 7)), Err(WitnessError::Illegal(4, Some(0))));
    assert_eq!(with(4, op(4, 9, 10, Read(None))), Err(WitnessError::Silent(4)));
}

#[test]
fn a_witness_takes_open_deletions_where_they_are_needed() {
    use Step::{Delete, Read, Write};
    let absent = claimed(2, 7, Read(None), 0, 6);
    let early = op(3, 2, 0, Delete);
    let late = op(4, 9, 0, Delete);
    let write = claimed(0, 3, Write(1), 5, 5);
    assert_eq!(witness(&[write, absent, late, early]), Ok(()));
    assert_eq!(witness(&[write, absent, late]), Err(WitnessError::Illegal(1, Some(0))));
    assert_eq!(witness(&[write, absent]), Err(WitnessError::Illegal(1, Some(0))));
    // One that was taken cannot be taken again.
    let again = claimed(5, 11, Write(2), 8, 8);
    let absent_again = claimed(6, 13, Read(None), 0, 8);
    assert_eq!(witness(&[write, absent, again, absent_again, early, late]), Ok(()));
    let lacking = witness(&[write, absent, again, absent_again, early]);
    assert_eq!(lacking, Err(WitnessError::Illegal(3, Some(2))));
    // It explains the absence before its own beginning: the read after it had ended by then.
    let seen = claimed(7, 5, Read(Some(1)), 5, 7);
    assert!(witness(&[write, absent, seen, early]).is_err());
}

/// Does to a history what faulty systems do: a stale or a future read, a lost or swapped write, an
/// answer of another time.
fn damage(ops: &mut Vec<Op>, random: &mut StdRng) {
    let i = random.random_range(0..ops.len());
    let values: Vec<u64> = ops.iter().filter_map(Op::made).collect();
    match random.random_range(0..5) {
        0 => {
            let any = random.random_range(0..=values.len());
            let seen = values.get(any).copied();
            match &mut ops[i].step {
                Step::Read(old) | Step::Cas(old, _) => *old = seen,
                Step::Write(_) | Step::Delete | Step::Refused(_) => {}
            }
        }
        // Its order with whoever overlapped it is swapped, or it ends early.
        1 => ops[i].end = ops[i].end.min(ops[i].call + 1),
        2 if 1 < ops.len() => {
            ops.remove(i);
        }
        3 => ops[i].applied = Some(random.random_range(0..6)),
        _ => ops[i].revision = Some(random.random_range(0..6)),
    }
}

#[derive(Default, Debug)]
struct Tally {
    linearizable: u64,
    illegal: u64,
    by_zones: u64,
    by_witness: u64,
    refused_by_witness_alone: u64,
}

fn agree_on(ops: &[Op], tally: &mut Tally) {
    let truth = brute_force(ops);
    assert_eq!(todc(ops), truth, "todc-utils: {ops:#?}");
    let found = if truth { Search::Linearizable } else { Search::Illegal };
    assert_eq!(search(ops, AMPLE), found, "search: {ops:#?}");
    let mut seen = ops.to_vec();
    without_unseen(&mut seen);
    assert_eq!(brute_force(&seen), truth, "without unseen writes: {ops:#?}");
    match zones(&seen) {
        Zones::Beyond => {}
        said @ (Zones::Linearizable | Zones::Illegal(_)) => {
            tally.by_zones += 1;
            assert_eq!(said == Zones::Linearizable, truth, "zones: {ops:#?}");
        }
    }
    if witness(&seen).is_ok() {
        tally.by_witness += 1;
        assert!(truth, "a witness proves what is wrong: {ops:#?}");
    } else if truth {
        tally.refused_by_witness_alone += 1;
    }
    let decision = decide(&seen, AMPLE);
    assert_eq!(decision.answer == Order::Yes, truth, "{decision:?}: {ops:#?}");
    *(if truth { &mut tally.linearizable } else { &mut tally.illegal }) += 1;
    if !truth {
        minimal(&seen);
    }
}

/// What the minimiser returns has no legal order, and none of it can be left out.
fn minimal(ops: &[Op]) {
    let part = minimise(ops, &[], AMPLE).expect("there is something wrong");
    assert!(part.minimal && !brute_force(&part.ops), "{ops:#?} {part:#?}");
    // A write may be there only because without it a deletion would have to be: of a part alone
    // that cannot be told.
    if ops.iter().all(|op| op.step != Step::Delete) {
        let again = minimise(&part.ops, &[], AMPLE).expect("it is wrong still");
        assert_eq!(again.ops, part.ops);
    }
}

#[test]
fn all_checkers_agree_on_small_histories() {
    let mut random = StdRng::seed_from_u64(seed());
    let mut tally = Tally::default();
    for _ in 0..rounds(20_000) {
        let plan = Plan {
            ops: random.random_range(1..8),
            processes: random.random_range(1..5),
            mixed: random.random_bool(0.6),
            open_one_in: random.random_range(2..10),
        };
        let mut ops = simulate(plan, &mut random);
        for _ in 0..random.random_range(0..3) {
            if !ops.is_empty() {
                damage(&mut ops, &mut random);
            }
        }
        agree_on(&ops, &mut tally);
    }
    println!("{tally:?}");
    let Tally { linearizable, illegal, by_zones, by_witness, refused_by_witness_alone } = tally;
    let least = (linearizable + illegal) / 50;
    let seen = [linearizable, illegal, by_zones, by_witness, refused_by_witness_alone];
    assert!(seen.iter().all(|&count| least < count), "each check has had something to say");
}

#[test]
fn leaving_out_never_makes_a_right_history_wrong() {
    let mut random = StdRng::seed_from_u64(seed());
    for _ in 0..rounds(20_000) {
        let plan = Plan { ops: 8, processes: 4, mixed: true, open_one_in: 5 };
        let mut ops = simulate(plan, &mut random);
        without_unseen(&mut ops);
        // It finds a part that is wrong only if the whole is.
        let hint = if ops.is_empty() { 0 } else { random.random_range(0..ops.len()) };
        assert!(minimise(&ops, &[hint], AMPLE).is_none(), "{ops:#?}");
    }
}

/// Reads the histories of etcd in the tests of Porcupine. A line is `history NAME linearizable|illegal`, or an event:
/// process, type, function and values, as in `2 ok cas 3 0`.
fn etcd() -> String {
    let folder =
        std::env::var("STEADFAST_TEST_HISTORIES").expect("STEADFAST_TEST_HISTORIES is set");
    std::fs::read_to_string(format!("{folder}/etcd.txt")).expect("the folder has etcd.txt")
}

struct Known<'a> {
    name: &'a str,
    is_linearizable: bool,
    ops: Vec<Op>,
}

fn known(text: &str) -> Vec<Known<'_>> {
    let mut histories: Vec<Known<'_>> = Vec::new();
    let mut waiting: BTreeMap<&str, usize> = BTreeMap::new();
    for (at, line) in text.lines().enumerate().filter(|(_, line)| !line.starts_with('#')) {
        let at = at as u64;
        let words: Vec<&str> = line.split(' ').collect();
        let number = |i: usize| words.get(i).map(|word: &&str| word.parse().expect("a value"));
        if let ["history", name, verdict] = words[..] {
            let is_linearizable = verdict == "linearizable";
            histories.push(Known { name, is_linearizable, ops: Vec::new() });
            waiting.clear();
            continue;
        }
        let ops = &mut histories.last_mut().expect("a history begins with its name").ops;
        match words[1] {
            "invoke" => {
                let step = match words[2] {
                    "read" => Step::Read(None),
                    "write" => Step::Write(number(3).expect("what is written")),
                    _ => Step::Cas(number(3), number(4).expect("what is written")),
                };
                waiting.insert(words[0], ops.len());
                ops.push(op(ops.len(), at, 0, step));
            }
            kind => {
                let op = &mut ops[waiting.remove(words[0]).expect("it was invoked")];
                match (kind, op.step) {
                    ("ok", Step::Read(_)) => op.step = Step::Read(number(3)),
                    ("fail", Step::Cas(old, _)) => op.step = Step::Refused(old),
                    _ => {}
                }
                // A read that failed stays open, and is dropped below.
                let failed_read = kind == "fail" && matches!(op.step, Step::Read(_));
                op.end = if kind == "info" || failed_read { u64::MAX } else { at };
            }
        }
    }
    for history in &mut histories {
        history.ops.retain(|op| !(op.is_open() && matches!(op.step, Step::Read(_))));
    }
    histories
}

#[test]
#[ignore = "needs etcd.txt, in the folder that STEADFAST_TEST_HISTORIES names"]
fn the_search_agrees_with_known_verdicts_of_etcd() {
    let text = etcd();
    let histories = known(&text);
    assert_eq!(histories.len(), 102);
    assert_eq!(histories.iter().filter(|history| history.is_linearizable).count(), 23);
    for Known { name, is_linearizable, ops } in histories {
        let expected = if is_linearizable { Search::Linearizable } else { Search::Illegal };
        assert_eq!(search(&ops, AMPLE), expected, "{name}: {} operations", ops.len());
    }
}

#[test]
#[ignore = "needs etcd.txt, in the folder that STEADFAST_TEST_HISTORIES names"]
fn another_checker_agrees_with_known_verdicts_of_etcd() {
    let text = etcd();
    // It takes long where many operations are open.
    let quick = |known: &Known<'_>| known.ops.iter().filter(|op| op.is_open()).count() < 11;
    let histories: Vec<Known<'_>> = known(&text).into_iter().filter(quick).collect();
    assert!(10 < histories.len());
    for Known { name, is_linearizable, ops } in histories {
        assert_eq!(todc(&ops), is_linearizable, "{name}");
    }
}

#[test]
fn a_search_without_time_or_memory_gives_up() {
    // Many open compare-and-swaps that may be next at any time, and a read that none explains.
    let mut ops: Vec<Op> = Vec::new();
    for i in 0..40 {
        ops.push(op(i, i as u64, 0, Step::Write(i as u64)));
        ops.push(op(i, 1_000 + i as u64, 0, Step::Cas(Some(i as u64), 100 + i as u64)));
    }
    ops.push(op(80, 2_000, 2_001, Step::Read(Some(7_777))));
    let poor = Budget { memory_bytes: 1 << 10, ..AMPLE };
    assert!(matches!(search(&ops, poor), Search::GaveUp(_)));
    let brief = Budget { time: Duration::from_millis(50), ..AMPLE };
    assert!(matches!(search(&ops, brief), Search::GaveUp(_)));
}
