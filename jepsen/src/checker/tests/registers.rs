//! The register solvers agree on small random histories, half of them corrupted, and on known ones.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use todc_utils::linearizability::history::Action;
use todc_utils::{History, Specification, WGLChecker};

use crate::checker::linearizable::{Linearizability, check_key, drop_unseen_indefinite_writes, minimise_violation};
use crate::checker::op::{RegisterOp, RegisterOpEffect};
use crate::checker::solvers::{
    LinearizationSearchBudget, LinearizationSearchResult, WitnessOrderError, ZoneLinearizabilityResult, check_by_zones,
    search_linearization, verify_claimed_order,
};

/// On a busy machine little may take long.
const AMPLE: LinearizationSearchBudget =
    LinearizationSearchBudget { time: Duration::from_secs(600), memory_bytes: 1 << 30 };

/// How many random histories a test checks: quick by default.
fn test_rounds(default: u64) -> u64 {
    let set = std::env::var("STEADFAST_JEPSEN_HISTORIES").ok();
    set.map_or(default, |set| set.parse().expect("STEADFAST_JEPSEN_HISTORIES is a number"))
}

/// The seed of a test, printed: set it to try other histories.
fn test_seed() -> u64 {
    let set = std::env::var("STEADFAST_JEPSEN_SEED").ok();
    let seed = set.map_or(1, |set| set.parse().expect("a seed is a number"));
    println!("STEADFAST_JEPSEN_SEED={seed}");
    seed
}

/// An operation of a register alone: `end` 0 for one that is open.
fn register_op(op_index: usize, call: u64, end: u64, step: RegisterOpEffect) -> RegisterOp {
    let end = if end == 0 { u64::MAX } else { end };
    RegisterOp { op_index, call, end, step, revision: None, applied: None, log_time_ms: None }
}

fn is_linearizable_brute_force(ops: &[RegisterOp]) -> bool {
    let wanted: u32 = ops.iter().enumerate().filter(|(_, op)| !op.has_unknown_outcome()).map(|(i, _)| 1 << i).sum();
    can_extend_order(ops, 0, wanted, None)
}

fn can_extend_order(ops: &[RegisterOp], ordered: u32, wanted: u32, state: Option<u64>) -> bool {
    if ordered & wanted == wanted {
        return true;
    }
    (0..ops.len()).filter(|i| ordered & (1 << i) == 0).any(|i| {
        let left = (0..ops.len()).filter(|j| ordered & (1 << j) == 0);
        let is_next = left.into_iter().all(|j| !ops[j].ends_before(&ops[i]));
        let next = ops[i].step.apply(state).filter(|_| is_next);
        next.is_some_and(|next| can_extend_order(ops, ordered | (1 << i), wanted, next))
    })
}

struct TodcRegisterSpec;

/// A step, and whether it is indeterminate.
#[derive(Clone, Copy, Debug)]
struct TodcRegisterStep(RegisterOpEffect, bool);

impl Specification for TodcRegisterSpec {
    type State = Option<u64>;
    type Operation = TodcRegisterStep;

    fn init() -> Option<u64> {
        None
    }

    fn apply(&TodcRegisterStep(step, open): &TodcRegisterStep, &state: &Option<u64>) -> (bool, Option<u64>) {
        match step.apply(state) {
            Some(next) => (true, next),
            None => (open, state),
        }
    }
}

/// What todc-utils says. It has no open operations: they end at the end, where nothing sees them.
fn is_linearizable_by_todc(ops: &[RegisterOp]) -> bool {
    let mut events: Vec<(u64, usize, bool)> = Vec::new();
    for (i, op) in ops.iter().enumerate() {
        events.push((op.call, i, true));
        events.push((if op.has_unknown_outcome() { u64::MAX - i as u64 } else { op.end }, i, false));
    }
    events.sort_unstable();
    let actions = events.into_iter().map(|(_, i, is_call)| {
        let told = TodcRegisterStep(ops[i].step, ops[i].has_unknown_outcome());
        (i, if is_call { Action::Call(told) } else { Action::Response(told) })
    });
    let actions: Vec<_> = actions.collect();
    // It takes no empty history.
    actions.is_empty() || WGLChecker::<TodcRegisterSpec>::is_linearizable(History::from_actions(actions))
}

#[derive(Clone, Copy, Debug)]
struct RegisterSimulationPlan {
    ops: usize,
    processes: usize,
    /// Swaps and deletions too.
    mixed: bool,
    /// One operation in so many is left open.
    open_one_in: u32,
}

#[derive(Clone, Copy)]
enum SimulatedClientPhase {
    Idle,
    Called(RegisterOp),
    /// It took effect.
    Done(RegisterOp),
}

struct SimulatedRegister {
    state: Option<(u64, u64)>,
    count: u64,
    log_time_ms: u64,
}

impl SimulatedRegister {
    /// Takes a step at this moment, and returns it with its claims, unless it is refused.
    fn apply_op(&mut self, op: RegisterOp) -> Option<RegisterOp> {
        self.log_time_ms += 1;
        let value = self.state.map(|(value, _)| value);
        let step = if let RegisterOpEffect::Read(_) = op.step { RegisterOpEffect::Read(value) } else { op.step };
        let next = step.apply(value)?;
        let nothing = matches!(step, RegisterOpEffect::Read(_)) || (step == RegisterOpEffect::Delete && next == value);
        let mutates = !nothing;
        self.count += u64::from(mutates);
        if mutates {
            self.state = next.map(|value| (value, self.count));
        }
        let revision = if step == RegisterOpEffect::Delete {
            mutates.then_some(self.count)
        } else {
            self.state.map(|(_, revision)| revision)
        };
        let (applied, log_time_ms) = (Some(self.count), Some(self.log_time_ms));
        Some(RegisterOp { step, revision, applied, log_time_ms, ..op })
    }
}

/// Returns what clients of the object see, in the order of their invocations.
fn simulate_clients(plan: RegisterSimulationPlan, random: &mut StdRng) -> Vec<RegisterOp> {
    let mut object = SimulatedRegister { state: None, count: 0, log_time_ms: 0 };
    let mut phases = vec![SimulatedClientPhase::Idle; plan.processes];
    let (mut begun, mut value) = (0, 0);
    // Two apart, so that whoever damages a history finds a place in between.
    let mut places = (0..).step_by(2);
    let mut ops = Vec::new();
    while begun < plan.ops || phases.iter().any(|phase| !matches!(phase, SimulatedClientPhase::Idle)) {
        let at = places.next().expect("there is always another");
        let process = random.random_range(0..plan.processes);
        phases[process] = match phases[process] {
            SimulatedClientPhase::Idle if begun == plan.ops => SimulatedClientPhase::Idle,
            SimulatedClientPhase::Idle => {
                begun += 1;
                let now = object.state.map(|(value, _)| value);
                SimulatedClientPhase::Called(register_op(begun, at, 0, random_step(plan, now, &mut value, random)))
            }
            SimulatedClientPhase::Called(op) if random.random_ratio(1, plan.open_one_in) => {
                // It has no answer; at times it takes effect all the same.
                ops.push(op);
                if random.random_bool(0.5) {
                    object.apply_op(op);
                }
                SimulatedClientPhase::Idle
            }
            SimulatedClientPhase::Called(op) => {
                object.apply_op(op).map_or(SimulatedClientPhase::Idle, SimulatedClientPhase::Done)
            }
            SimulatedClientPhase::Done(op) => {
                ops.push(RegisterOp { end: at, ..op });
                SimulatedClientPhase::Idle
            }
        };
    }
    ops.retain(|op| !(op.has_unknown_outcome() && matches!(op.step, RegisterOpEffect::Read(_))));
    ops.sort_unstable_by_key(|op| op.call);
    ops
}

fn random_step(
    plan: RegisterSimulationPlan,
    now: Option<u64>,
    value: &mut u64,
    random: &mut StdRng,
) -> RegisterOpEffect {
    *value += 1;
    match random.random_range(0..if plan.mixed { 10 } else { 6 }) {
        0..3 => RegisterOpEffect::Read(None),
        3..6 => RegisterOpEffect::Write(*value),
        6..9 => RegisterOpEffect::Cas(now, *value),
        _ => RegisterOpEffect::Delete,
    }
}

#[test]
fn linearizable_histories_are_never_reported_invalid() {
    let mut random = StdRng::seed_from_u64(test_seed());
    for _ in 0..test_rounds(300) {
        let plan = RegisterSimulationPlan {
            ops: random.random_range(1..200),
            processes: random.random_range(1..12),
            mixed: random.random_bool(0.5),
            open_one_in: random.random_range(10..100),
        };
        let mut ops = simulate_clients(plan, &mut random);
        drop_unseen_indefinite_writes(&mut ops);
        assert_eq!(verify_claimed_order(&ops), Ok(()), "{plan:?} {ops:#?}");
        assert!(!matches!(check_by_zones(&ops), ZoneLinearizabilityResult::Illegal(_)), "{plan:?} {ops:#?}");
        let brief = LinearizationSearchBudget { time: Duration::from_millis(200), ..AMPLE };
        assert_ne!(search_linearization(&ops, brief), LinearizationSearchResult::Illegal, "{plan:?} {ops:#?}");
        for op in &mut ops {
            (op.revision, op.applied) = (None, None);
        }
        assert!(!matches!(check_key(&ops, brief).result, Linearizability::No(_)), "{plan:?} {ops:#?}");
    }
}

#[track_caller]
fn assert_linearizability(expected: bool, steps: &[(u64, u64, RegisterOpEffect)]) {
    let mut ops: Vec<RegisterOp> = Vec::new();
    for (i, &(call, end, step)) in steps.iter().enumerate() {
        ops.push(register_op(i, call, end, step));
    }
    assert_eq!(is_linearizable_brute_force(&ops), expected, "brute force");
    assert_eq!(is_linearizable_by_todc(&ops), expected, "todc-utils");
    let found = if expected { LinearizationSearchResult::Linearizable } else { LinearizationSearchResult::Illegal };
    assert_eq!(search_linearization(&ops, AMPLE), found, "search");
    drop_unseen_indefinite_writes(&mut ops);
    match check_by_zones(&ops) {
        ZoneLinearizabilityResult::NotApplicable => {}
        said @ (ZoneLinearizabilityResult::Linearizable | ZoneLinearizabilityResult::Illegal(_)) => {
            assert_eq!(said == ZoneLinearizabilityResult::Linearizable, expected, "zones: {said:?}");
        }
    }
    let response = check_key(&ops, AMPLE).result;
    assert_eq!(response == Linearizability::Yes, expected, "all together: {response:?}");
}

#[test]
fn solvers_decide_read_write_histories() {
    use RegisterOpEffect::{Read, Write};
    assert_linearizability(true, &[(1, 2, Write(1)), (3, 4, Read(Some(1)))]);
    assert_linearizability(true, &[(1, 4, Write(1)), (2, 3, Read(None))]);
    assert_linearizability(true, &[(1, 4, Write(1)), (2, 3, Read(Some(1)))]);
    assert_linearizability(false, &[(1, 2, Write(1)), (3, 4, Read(None))]);
    assert_linearizability(false, &[(1, 2, Read(Some(1))), (3, 4, Write(1))]);
    assert_linearizability(false, &[(1, 2, Write(1)), (3, 4, Read(Some(2)))]);
    assert_linearizability(false, &[(0, 1, Write(1)), (2, 3, Read(None))]);
    // Back to what it had been before.
    let (one, two) = (Write(1), Write(2));
    assert_linearizability(false, &[(1, 2, one), (3, 10, two), (4, 5, Read(Some(2))), (6, 7, Read(Some(1)))]);
    assert_linearizability(true, &[(1, 2, one), (3, 10, two), (4, 5, Read(Some(1))), (6, 7, Read(Some(2)))]);
    // A write that fits nowhere.
    assert_linearizability(false, &[(1, 2, one), (3, 4, two), (5, 6, Read(Some(1)))]);
}

#[test]
fn checker_lets_open_operations_take_effect_late_or_never() {
    use RegisterOpEffect::{Cas, Delete, Read, Write};
    assert_linearizability(true, &[(1, 0, Write(1)), (2, 3, Read(None)), (4, 5, Read(Some(1)))]);
    assert_linearizability(true, &[(1, 0, Write(1)), (2, 3, Read(None))]);
    assert_linearizability(false, &[(1, 0, Write(1)), (2, 3, Read(Some(1))), (4, 5, Read(None))]);
    assert_linearizability(true, &[(1, 2, Write(1)), (3, 0, Delete), (4, 5, Read(Some(1))), (6, 7, Read(None))]);
    assert_linearizability(false, &[(1, 2, Write(1)), (3, 4, Read(None)), (5, 0, Delete)]);
    assert_linearizability(true, &[(1, 2, Write(1)), (3, 0, Cas(Some(1), 2)), (4, 5, Read(Some(2)))]);
    assert_linearizability(false, &[(1, 2, Write(1)), (3, 0, Cas(Some(3), 2)), (4, 5, Read(Some(2)))]);
}

#[test]
fn solvers_decide_cas_and_delete_histories() {
    use RegisterOpEffect::{Cas, Delete, Read, Refused, Write};
    assert_linearizability(true, &[(1, 2, Cas(None, 1)), (3, 4, Cas(Some(1), 2)), (5, 6, Read(Some(2)))]);
    assert_linearizability(false, &[(1, 2, Cas(None, 1)), (3, 4, Cas(None, 2))]);
    assert_linearizability(false, &[(1, 2, Write(1)), (3, 6, Cas(Some(1), 2)), (4, 5, Cas(Some(1), 3))]);
    assert_linearizability(true, &[(1, 2, Write(1)), (3, 4, Delete), (5, 6, Cas(None, 2))]);
    assert_linearizability(false, &[(1, 2, Write(1)), (3, 4, Delete), (5, 6, Read(Some(1)))]);
    assert_linearizability(true, &[(1, 2, Delete), (3, 4, Read(None))]);
    assert_linearizability(false, &[(1, 2, Write(1)), (3, 4, Refused(Some(1)))]);
    assert_linearizability(true, &[(1, 2, Write(1)), (3, 4, Refused(Some(2)))]);
}

/// An acknowledged operation with the versions that its response reports.
fn op_with_versions(place: usize, call: u64, step: RegisterOpEffect, revision: u64, applied: u64) -> RegisterOp {
    let (revision, applied) = ((revision != 0).then_some(revision), Some(applied));
    RegisterOp {
        revision,
        applied,
        log_time_ms: Some(applied.unwrap_or(0)),
        ..register_op(place, call, call + 1, step)
    }
}

#[test]
fn claimed_linearization_is_verified_or_rejected_with_a_reason() {
    use RegisterOpEffect::{Cas, Delete, Read, Write};
    let good = [
        op_with_versions(0, 1, Write(1), 5, 5),
        op_with_versions(1, 3, Read(Some(1)), 5, 7),
        op_with_versions(2, 5, Cas(Some(1), 2), 8, 8),
        op_with_versions(3, 7, Delete, 9, 9),
        op_with_versions(4, 9, Read(None), 0, 9),
        op_with_versions(5, 11, Delete, 0, 11),
    ];
    assert_eq!(verify_claimed_order(&good), Ok(()));
    let with = |i: usize, changed: RegisterOp| {
        let mut ops = good;
        ops[i] = changed;
        verify_claimed_order(&ops)
    };
    // The read came later than the swap by its count.
    assert_eq!(with(1, op_with_versions(1, 3, Read(Some(1)), 5, 8)), Err(WitnessOrderError::RealTimeOrder(1, 2)));
    // The version is another one's.
    assert_eq!(with(1, op_with_versions(1, 3, Read(Some(1)), 6, 7)), Err(WitnessOrderError::VersionMismatch(0, 1)));
    // The swap saw what was not there.
    assert_eq!(with(2, op_with_versions(2, 5, Cas(Some(3), 2), 8, 8)), Err(WitnessOrderError::Illegal(2, Some(0))));
    // It began after the deletion had ended, and claims to be before it.
    assert_eq!(with(4, op_with_versions(4, 9, Read(None), 0, 7)), Err(WitnessOrderError::Illegal(4, Some(0))));
    assert_eq!(with(4, register_op(4, 9, 10, Read(None))), Err(WitnessOrderError::NoVersions(4)));
}

#[test]
fn claimed_linearization_uses_indeterminate_deletes_where_needed() {
    use RegisterOpEffect::{Delete, Read, Write};
    let absent = op_with_versions(2, 7, Read(None), 0, 6);
    let early = register_op(3, 2, 0, Delete);
    let late = register_op(4, 9, 0, Delete);
    let write = op_with_versions(0, 3, Write(1), 5, 5);
    assert_eq!(verify_claimed_order(&[write, absent, late, early]), Ok(()));
    assert_eq!(verify_claimed_order(&[write, absent, late]), Err(WitnessOrderError::Illegal(1, Some(0))));
    assert_eq!(verify_claimed_order(&[write, absent]), Err(WitnessOrderError::Illegal(1, Some(0))));
    // One that was taken cannot be taken again.
    let again = op_with_versions(5, 11, Write(2), 8, 8);
    let absent_again = op_with_versions(6, 13, Read(None), 0, 8);
    assert_eq!(verify_claimed_order(&[write, absent, again, absent_again, early, late]), Ok(()));
    let lacking = verify_claimed_order(&[write, absent, again, absent_again, early]);
    assert_eq!(lacking, Err(WitnessOrderError::Illegal(3, Some(2))));
    // It explains the absence before its own beginning: the read after it had ended by then.
    let seen = op_with_versions(7, 5, Read(Some(1)), 5, 7);
    assert!(verify_claimed_order(&[write, absent, seen, early]).is_err());
}

/// Does to a history what faulty systems do: a stale or a future read, a lost or swapped write, an
/// answer of another time.
fn corrupt_history(ops: &mut Vec<RegisterOp>, random: &mut StdRng) {
    let i = random.random_range(0..ops.len());
    let values: Vec<u64> = ops.iter().filter_map(RegisterOp::written_value).collect();
    match random.random_range(0..5) {
        0 => {
            let any = random.random_range(0..=values.len());
            let seen = values.get(any).copied();
            match &mut ops[i].step {
                RegisterOpEffect::Read(old) | RegisterOpEffect::Cas(old, _) => *old = seen,
                RegisterOpEffect::Write(_) | RegisterOpEffect::Delete | RegisterOpEffect::Refused(_) => {}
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
struct SolverAgreementCounts {
    linearizable: u64,
    illegal: u64,
    by_zones: u64,
    by_witness: u64,
    refused_by_witness_alone: u64,
}

fn assert_solvers_agree(ops: &[RegisterOp], tally: &mut SolverAgreementCounts) {
    let truth = is_linearizable_brute_force(ops);
    assert_eq!(is_linearizable_by_todc(ops), truth, "todc-utils: {ops:#?}");
    let found = if truth { LinearizationSearchResult::Linearizable } else { LinearizationSearchResult::Illegal };
    assert_eq!(search_linearization(ops, AMPLE), found, "search: {ops:#?}");
    let mut seen = ops.to_vec();
    drop_unseen_indefinite_writes(&mut seen);
    assert_eq!(is_linearizable_brute_force(&seen), truth, "without unseen writes: {ops:#?}");
    match check_by_zones(&seen) {
        ZoneLinearizabilityResult::NotApplicable => {}
        said @ (ZoneLinearizabilityResult::Linearizable | ZoneLinearizabilityResult::Illegal(_)) => {
            tally.by_zones += 1;
            assert_eq!(said == ZoneLinearizabilityResult::Linearizable, truth, "zones: {ops:#?}");
        }
    }
    if verify_claimed_order(&seen).is_ok() {
        tally.by_witness += 1;
        assert!(truth, "a witness proves what is wrong: {ops:#?}");
    } else if truth {
        tally.refused_by_witness_alone += 1;
    }
    let decision = check_key(&seen, AMPLE);
    assert_eq!(decision.result == Linearizability::Yes, truth, "{decision:?}: {ops:#?}");
    *(if truth { &mut tally.linearizable } else { &mut tally.illegal }) += 1;
    if !truth {
        assert_minimal_violation(&seen);
    }
}

/// What the minimiser returns has no legal order, and none of it can be left out.
fn assert_minimal_violation(ops: &[RegisterOp]) {
    let part = minimise_violation(ops, &[], AMPLE).expect("there is something wrong");
    assert!(part.minimal && !is_linearizable_brute_force(&part.ops), "{ops:#?} {part:#?}");
    // A write may be there only because without it a deletion would have to be: of a part alone
    // that cannot be told.
    if ops.iter().all(|op| op.step != RegisterOpEffect::Delete) {
        let again = minimise_violation(&part.ops, &[], AMPLE).expect("it is wrong still");
        assert_eq!(again.ops, part.ops);
    }
}

#[test]
fn all_checkers_agree_on_small_histories() {
    let mut random = StdRng::seed_from_u64(test_seed());
    let mut tally = SolverAgreementCounts::default();
    for _ in 0..test_rounds(20_000) {
        let plan = RegisterSimulationPlan {
            ops: random.random_range(1..8),
            processes: random.random_range(1..5),
            mixed: random.random_bool(0.6),
            open_one_in: random.random_range(2..10),
        };
        let mut ops = simulate_clients(plan, &mut random);
        for _ in 0..random.random_range(0..3) {
            if !ops.is_empty() {
                corrupt_history(&mut ops, &mut random);
            }
        }
        assert_solvers_agree(&ops, &mut tally);
    }
    println!("{tally:?}");
    let SolverAgreementCounts { linearizable, illegal, by_zones, by_witness, refused_by_witness_alone } = tally;
    let least = (linearizable + illegal) / 50;
    let seen = [linearizable, illegal, by_zones, by_witness, refused_by_witness_alone];
    assert!(seen.iter().all(|&count| least < count), "each check has had something to say");
}

#[test]
fn minimiser_subsets_of_a_valid_history_stay_valid() {
    let mut random = StdRng::seed_from_u64(test_seed());
    for _ in 0..test_rounds(20_000) {
        let plan = RegisterSimulationPlan { ops: 8, processes: 4, mixed: true, open_one_in: 5 };
        let mut ops = simulate_clients(plan, &mut random);
        drop_unseen_indefinite_writes(&mut ops);
        // It finds a part that is wrong only if the whole is.
        let hint = if ops.is_empty() { 0 } else { random.random_range(0..ops.len()) };
        assert!(minimise_violation(&ops, &[hint], AMPLE).is_none(), "{ops:#?}");
    }
}

/// Reads the histories of etcd in the tests of Porcupine. A line is `history NAME linearizable|illegal`, or an event:
/// process, type, function and values, as in `2 ok cas 3 0`.
fn load_etcd_histories() -> String {
    let folder = std::env::var("STEADFAST_TEST_HISTORIES").expect("STEADFAST_TEST_HISTORIES is set");
    std::fs::read_to_string(format!("{folder}/etcd.txt")).expect("the folder has etcd.txt")
}

struct JudgedHistory<'a> {
    name: &'a str,
    is_linearizable: bool,
    ops: Vec<RegisterOp>,
}

fn parse_known_histories(text: &str) -> Vec<JudgedHistory<'_>> {
    let mut histories: Vec<JudgedHistory<'_>> = Vec::new();
    let mut waiting: BTreeMap<&str, usize> = BTreeMap::new();
    for (at, line) in text.lines().enumerate().filter(|(_, line)| !line.starts_with('#')) {
        let at = at as u64;
        let words: Vec<&str> = line.split(' ').collect();
        let number = |i: usize| words.get(i).map(|word: &&str| word.parse().expect("a value"));
        if let ["history", name, verdict] = words[..] {
            let is_linearizable = verdict == "linearizable";
            histories.push(JudgedHistory { name, is_linearizable, ops: Vec::new() });
            waiting.clear();
            continue;
        }
        let ops = &mut histories.last_mut().expect("a history begins with its name").ops;
        match words[1] {
            "invoke" => {
                let step = match words[2] {
                    "read" => RegisterOpEffect::Read(None),
                    "write" => RegisterOpEffect::Write(number(3).expect("what is written")),
                    _ => RegisterOpEffect::Cas(number(3), number(4).expect("what is written")),
                };
                waiting.insert(words[0], ops.len());
                ops.push(register_op(ops.len(), at, 0, step));
            }
            kind => {
                let op = &mut ops[waiting.remove(words[0]).expect("it was invoked")];
                match (kind, op.step) {
                    ("ok", RegisterOpEffect::Read(_)) => op.step = RegisterOpEffect::Read(number(3)),
                    ("fail", RegisterOpEffect::Cas(old, _)) => op.step = RegisterOpEffect::Refused(old),
                    _ => {}
                }
                // A read that failed stays open, and is dropped below.
                let failed_read = kind == "fail" && matches!(op.step, RegisterOpEffect::Read(_));
                op.end = if kind == "info" || failed_read { u64::MAX } else { at };
            }
        }
    }
    for history in &mut histories {
        history.ops.retain(|op| !(op.has_unknown_outcome() && matches!(op.step, RegisterOpEffect::Read(_))));
    }
    histories
}

#[test]
#[ignore = "needs etcd.txt, in the folder that STEADFAST_TEST_HISTORIES names"]
fn search_matches_known_verdicts_on_etcd_histories() {
    let text = load_etcd_histories();
    let histories = parse_known_histories(&text);
    assert_eq!(histories.len(), 102);
    assert_eq!(histories.iter().filter(|history| history.is_linearizable).count(), 23);
    for JudgedHistory { name, is_linearizable, ops } in histories {
        let expected =
            if is_linearizable { LinearizationSearchResult::Linearizable } else { LinearizationSearchResult::Illegal };
        assert_eq!(search_linearization(&ops, AMPLE), expected, "{name}: {} operations", ops.len());
    }
}

#[test]
#[ignore = "needs etcd.txt, in the folder that STEADFAST_TEST_HISTORIES names"]
fn todc_matches_known_verdicts_on_etcd_histories() {
    let text = load_etcd_histories();
    // It takes long where many operations are open.
    let quick = |known: &JudgedHistory<'_>| known.ops.iter().filter(|op| op.has_unknown_outcome()).count() < 11;
    let histories: Vec<JudgedHistory<'_>> = parse_known_histories(&text).into_iter().filter(quick).collect();
    assert!(10 < histories.len());
    for JudgedHistory { name, is_linearizable, ops } in histories {
        assert_eq!(is_linearizable_by_todc(&ops), is_linearizable, "{name}");
    }
}

#[test]
fn linearizability_search_gives_up_when_its_budget_is_exhausted() {
    // Many open compare-and-swaps that may be next at any time, and a read that none explains.
    let mut ops: Vec<RegisterOp> = Vec::new();
    for i in 0..40 {
        ops.push(register_op(i, i as u64, 0, RegisterOpEffect::Write(i as u64)));
        ops.push(register_op(i, 1_000 + i as u64, 0, RegisterOpEffect::Cas(Some(i as u64), 100 + i as u64)));
    }
    ops.push(register_op(80, 2_000, 2_001, RegisterOpEffect::Read(Some(7_777))));
    let poor = LinearizationSearchBudget { memory_bytes: 1 << 10, ..AMPLE };
    assert!(matches!(search_linearization(&ops, poor), LinearizationSearchResult::GaveUp(_)));
    let brief = LinearizationSearchBudget { time: Duration::from_millis(50), ..AMPLE };
    assert!(matches!(search_linearization(&ops, brief), LinearizationSearchResult::GaveUp(_)));
}
