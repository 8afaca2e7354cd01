//! How long it takes to check a million operations: `cargo bench -p steadfast-jepsen`.
//!
//! Simulates a correct cluster with concurrent clients and indeterminate writes. The history is
//! checked with revisions (witness) and without (zones). So is one of transactions on lists. An
//! argument overrides the number of operations.

use std::collections::BTreeMap;
use std::time::Instant;

use steadfast_jepsen::checker::{CheckerFinding, CheckerSettings, CheckerVerdict, check_history};
use steadfast_jepsen::history::{
    HistoryEvent, HistoryEventPayload, HistoryEventType, HistoryProcess, HistoryValue, InvokeCompletionPairer,
    JepsenOpFunction, ListStep, ObservedTerm, OperationHistory,
};

const OPERATIONS: u64 = 1_000_000;
const CLIENTS: u64 = 50;
const KEYS: u64 = 100;

type RegisterState = Option<(u64, u64)>;

fn make_event(
    index: u64,
    process: u64,
    kind: HistoryEventType,
    (function, key): (JepsenOpFunction, u64),
    answer: HistoryEventPayload,
) -> HistoryEvent {
    let (time_ns, process, key) = (index * 1_000, HistoryProcess::Client(process), Some(format!("k{key}")));
    let (error, fault, replicas) = (None, None, None);
    HistoryEvent { index, time_ns, process, kind, function, key, answer, error, fault, replicas }
}

/// Simulates `count` operations: clients invoke in turn, and the oldest pending operation completes.
fn simulate_history(count: u64, claims: bool) -> OperationHistory {
    let mut pairing = InvokeCompletionPairer::default();
    let mut state: Vec<RegisterState> = vec![None; usize::try_from(KEYS).expect("a few")];
    let mut processes: Vec<u64> = (0..CLIENTS).collect();
    let (mut index, mut applied, mut fresh, mut random) = (0, 0, CLIENTS, 1_u64);
    for round in 0..count / CLIENTS {
        let mut ends = Vec::new();
        for process in &mut processes {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let (key, writes) = ((random >> 33) % KEYS, (random >> 20).is_multiple_of(2));
            let function = if writes { JepsenOpFunction::Write } else { JepsenOpFunction::Read };
            let value = if writes { HistoryValue::One(index) } else { HistoryValue::Null };
            let asked = HistoryEventPayload { value, ..HistoryEventPayload::default() };
            let begun = make_event(index, *process, HistoryEventType::Invoke, (function, key), asked);
            pairing.add_event(begun).expect("it is idle");
            let stored = &mut state[usize::try_from(key).expect("a few")];
            if writes {
                applied += 1;
                *stored = Some((index, applied));
            }
            index += 1;
            let response = HistoryEventPayload {
                value: stored.map_or(HistoryValue::Null, |(value, _)| HistoryValue::One(value)),
                shard: Some(1),
                revision: stored.map(|(_, revision)| revision).filter(|_| claims),
                applied: claims.then_some(applied),
                term: Some(ObservedTerm { number: 1, node: 1 }),
                log_time_ms: Some(applied),
                ..HistoryEventPayload::default()
            };
            let is_open = writes && random.is_multiple_of(1_000);
            ends.push((*process, function, key, response, is_open));
            if is_open {
                *process = fresh;
                fresh += 1;
            }
        }
        let turn = usize::try_from(round % CLIENTS).expect("a few");
        ends.rotate_left(turn);
        for (process, function, key, response, is_open) in ends {
            let kind = if is_open { HistoryEventType::Info } else { HistoryEventType::Ok };
            let ended = make_event(index, process, kind, (function, key), response);
            index += 1;
            pairing.add_event(ended).expect("it waits");
        }
    }
    pairing.finish()
}

/// Simulates `count` transactions, each of which appends to one list and reads it and another. Those of a round overlap.
fn simulate_transactions(count: u64) -> OperationHistory {
    let (mut pairing, mut index) = (InvokeCompletionPairer::default(), 0);
    let mut lists = BTreeMap::<u64, Vec<u64>>::new();
    let mut add = |process, kind, steps| {
        let answer = HistoryEventPayload { steps, ..HistoryEventPayload::default() };
        let event = make_event(index, process, kind, (JepsenOpFunction::Txn, 0), answer);
        pairing.add_event(HistoryEvent { key: None, ..event }).expect("events alternate");
        index += 1;
    };
    for round in 0..count / CLIENTS {
        let mut ends = Vec::new();
        for process in 0..CLIENTS {
            let (item, [list, other]) = (round * CLIENTS + process, [7, 3].map(|it| round / 8 * 8 + process / it % 8));
            let append = ListStep::Append { list, item, length: None };
            let asked = [list, other].map(|list| ListStep::Read { list, items: None });
            add(process, HistoryEventType::Invoke, [append.clone()].into_iter().chain(asked).collect());
            lists.entry(list).or_default().push(item);
            let read = |list| ListStep::Read { list, items: Some(lists.get(&list).cloned().unwrap_or_default()) };
            ends.push((process, vec![append, read(list), read(other)]));
        }
        ends.into_iter().for_each(|(process, steps)| add(process, HistoryEventType::Ok, steps));
    }
    pairing.finish()
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
#[expect(clippy::print_stdout, reason = "a benchmark tells its results")]
fn main() {
    // Cargo adds `--bench`.
    let count = std::env::args().find_map(|arg| arg.parse().ok()).unwrap_or(OPERATIONS);
    for (how, claims) in [("by witness", Some(true)), ("by zones", Some(false)), ("by dependencies", None)] {
        let history = claims.map_or_else(|| simulate_transactions(count), |claims| simulate_history(count, claims));
        let began = Instant::now();
        let results = check_history(&history, &CheckerSettings::default());
        let took = began.elapsed();
        println!("{} operations {how}: {took:?}", history.operations.len());
        for CheckerFinding { checker, verdict, evidence } in results.findings {
            println!("  {checker:12} {:8} {evidence}", verdict.as_str());
            assert!(!matches!(verdict, CheckerVerdict::Invalid(_)), "a correct cluster was played");
        }
    }
}
