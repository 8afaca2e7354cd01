//! Transactions on lists: the shortest history of each anomaly, and random right ones.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::histories::{HistoryBuilder, new_history};
use crate::history::ListStep;

fn add_event(script: HistoryBuilder, process: usize, kind: &str, steps: &[ListStep]) -> HistoryBuilder {
    script.event(&format!(r#""process":{process},"type":"{kind}","f":"txn","steps":{}"#, json!(steps)))
}

fn without_results(steps: &[ListStep]) -> Vec<ListStep> {
    let asked = |step: &ListStep| match *step {
        ListStep::Append { list, item, .. } => ListStep::Append { list, item, length: None },
        ListStep::Read { list, .. } => ListStep::Read { list, items: None },
    };
    steps.iter().map(asked).collect()
}

/// `1+7` appends 7 to list 1, `1+7@2` is also told the length 2, and `1=7,8` reads that list.
fn parse_step(step: &str) -> ListStep {
    let (list, rest) = step.split_once(['+', '=']).unwrap();
    let list = list.parse().unwrap();
    if step.contains('=') {
        return ListStep::Read {
            list,
            items: Some(rest.split_terminator(',').map(|it| it.parse().unwrap()).collect()),
        };
    }
    let (item, length) = rest.split_once('@').unwrap_or((rest, ""));
    ListStep::Append { list, item: item.parse().unwrap(), length: length.parse().ok() }
}

/// Transactions joined by `|` overlap, and those after `;` begin later. `?` marks an unknown outcome, `!` a refusal.
fn parse_history(text: &str) -> HistoryBuilder {
    let (mut script, mut processes) = (new_history(), 0..);
    for round in text.split(';') {
        let mut ends = Vec::new();
        for (transaction, process) in round.split('|').map(str::trim).zip(&mut processes) {
            let steps: Vec<_> = transaction.trim_end_matches(['?', '!']).split_whitespace().map(parse_step).collect();
            script = add_event(script, process, "invoke", &without_results(&steps));
            ends.push(match transaction.chars().last() {
                Some('?') => (process, "info", Vec::new()),
                Some('!') => (process, "fail", Vec::new()),
                _ => (process, "ok", steps),
            });
        }
        script = ends.iter().fold(script, |script, (process, kind, steps)| add_event(script, *process, kind, steps));
    }
    script
}

/// The commands of `pipeline`, marked as in [`parse_history`], overlap the transaction `other`. `last` follows both.
fn pipeline_history(pipeline: &str, other: &str, last: &str) -> HistoryBuilder {
    let parse = |text: &str| text.split_whitespace().map(parse_step).collect::<Vec<_>>();
    let (other, last) = (parse(other), parse(last));
    let mut script = add_event(new_history(), 100, "invoke", &without_results(&other));
    let mut ends = vec![(100, "ok", other)];
    for (process, command) in pipeline.split_whitespace().enumerate() {
        let steps = parse(command.trim_end_matches(['?', '!']));
        let (follows, asked) = (json!(process.checked_sub(1)), json!(without_results(&steps)));
        script = script
            .event(&format!(r#""process":{process},"type":"invoke","f":"txn","follows":{follows},"steps":{asked}"#));
        ends.push(match command.chars().last() {
            Some('?') => (process, "info", Vec::new()),
            Some('!') => (process, "fail", Vec::new()),
            _ => (process, "ok", steps),
        });
    }
    script = ends.iter().fold(script, |script, (process, kind, steps)| add_event(script, *process, kind, steps));
    add_event(add_event(script, 100, "invoke", &without_results(&last)), 100, "ok", &last)
}

#[test]
fn txn_checker_demands_that_a_pipeline_takes_effect_in_order() {
    for (pipeline, other, last, verdict) in [
        ("1+7 2+8", "1=7 2=", "1=7 2=8", "valid"),
        ("1+7 2+8", "1= 2=8", "1=7 2=8", "invalid"),
        ("1= 2=8", "1+7 2+8", "1=7 2=8", "valid"),
        ("1=7 2=", "1+7 2+8", "1=7 2=8", "invalid"),
        ("1+7 1=", "2=", "1=7", "invalid"),
        // A command that took no effect excuses only itself.
        ("1+7! 2+8", "1= 2=8", "1= 2=8", "valid"),
        ("1+7? 2+8?", "1= 2=8", "1= 2=8", "valid"),
        ("1+7 3+9! 2+8", "1= 2=8", "1=7 2=8", "invalid"),
        ("1+7? 2+8?", "1= 2=8", "1=7 2=8", "invalid"),
    ] {
        let why = if verdict == "valid" { "" } else { "-pipeline->" };
        pipeline_history(pipeline, other, last).assert_verdict("txn", verdict, why);
    }
}

#[test]
fn txn_checker_names_the_cycle_of_each_anomaly() {
    for (history, cycle) in [
        // Dirty write, circular information flow, read skew, write skew, lost update, intermediate read, long fork.
        ("1+7 2+8 | 1+5 2+6; 1=7,5 2=6,8", "T1 -ww(list 1)-> T2 -ww(list 2)-> T1"),
        ("1+7 2=8 | 2+8 1=7", "T1 -wr(list 1)-> T2 -wr(list 2)-> T1"),
        ("1+7 2+8 | 1=7 2=; 2=8", "T1 -wr(list 1)-> T2 -rw(list 2)-> T1"),
        ("1= 2+8 | 2= 1+7; 1=7 2=8", "T1 -rw(list 1)-> T2 -rw(list 2)-> T1"),
        ("1= 1+7 | 1= 1+8; 1=7,8", "T1 -ww(list 1)-> T2 -rw(list 1)-> T1"),
        ("1+7 1+8 | 1=7; 1=7,8", "T1 -wr(list 1)-> T2 -rw(list 1)-> T1"),
        ("1+7 | 1=7 2= | 2+8 | 1= 2=8", "T1 -wr(list 1)-> T2 -rw(list 2)-> T3 -wr(list 2)-> T4 -rw(list 1)-> T1"),
        // Serializable, but not strictly: a stale read, a lost write, writes out of order, a read of the future.
        ("1+7; 2+8; 2=8; 1=; 1=7", "T1 -real time-> T2 -rw(list 1)-> T1"),
        ("1+7; 1=", "T1 -real time-> T2 -rw(list 1)-> T1"),
        ("1+7; 1+8; 1=8,7", "T1 -real time-> T2 -ww(list 1)-> T1"),
        ("1=7; 1+7", "T1 -real time-> T2 -wr(list 1)-> T1"),
        // Half of a transaction of unknown outcome.
        ("1+7 2+8 ?; 1=7; 2=", "T1 -wr(list 1)-> T2 -real time-> T3 -rw(list 2)-> T1"),
    ] {
        parse_history(history).assert_verdict("txn", "invalid", cycle);
    }
}

#[test]
fn txn_checker_rejects_reads_that_no_order_explains() {
    for (history, why) in [
        ("1+7 !; 1=7", "an aborted read: 7 in list 1"),
        ("1+7 ?; 1=7,7", "a duplicate: 7 is twice in list 1"),
        ("1+7 | 1+8 | 1=7,8 | 1=8", "incompatible orders of list 1"),
        ("1=9", "nobody appended 9 to list 1"),
        ("2+9; 1=9", "nobody appended 9 to list 1"),
        ("1+7@1 | 1+8@1; 1=7,8", "8 is at positions 1 and 2"),
        ("1+7 1=; 1=7", "its own steps on list 1"),
        ("1+7 1=", "its own steps on list 1"),
        ("1=7 1+7", "its own steps on list 1"),
        ("1+7 1+8 ?; 1=8,7", "its own steps on list 1"),
    ] {
        parse_history(history).assert_verdict("txn", "invalid", why);
    }
}

#[test]
fn txn_checker_passes_only_histories_whose_items_were_all_read() {
    for history in [
        "1= 1+7@1 1=7 1+8@2 2+9; 1=7,8 2=9",
        "1+7 2+8 | 1= 2= | 1=7 2=8",
        "1+7 2+8 ?; 1= 2=; 1+9; 1=9,7 2=8",
        "1+7 2+8 ?; 1+5 !; 1= 2=",
    ] {
        parse_history(history).assert_verdict("txn", "valid", "");
    }
    parse_history("1+7; 1=7; 1+8").assert_verdict("txn", "unknown", "1 items were never read");
}

fn execute(step: &mut ListStep, lists: &mut BTreeMap<u64, Vec<u64>>) {
    match step {
        ListStep::Append { list, item, length } => {
            lists.entry(*list).or_default().push(*item);
            *length = Some(lists[list].len());
        }
        ListStep::Read { list, items } => *items = Some(lists.entry(*list).or_default().clone()),
    }
}

/// Four clients use three real lists. Unless `is_atomic`, others run between the steps of a transaction.
fn simulate_clients(random: &mut StdRng, is_atomic: bool) -> HistoryBuilder {
    let (mut script, mut lists, mut items) = (new_history(), BTreeMap::new(), 1..);
    let mut clients: [Option<(usize, Vec<ListStep>, usize)>; 4] = Default::default();
    for tick in 1..300 {
        let client = &mut clients[random.random_range(0..4)];
        match client.take() {
            None => {
                let step = |item| match (random.random_range(0..3), random.random()) {
                    (list, true) => ListStep::Append { list, item, length: None },
                    (list, false) => ListStep::Read { list, items: None },
                };
                let steps: Vec<_> = items.by_ref().take(1 + tick % 4).map(step).collect();
                script = add_event(script, tick, "invoke", &steps);
                *client = Some((tick, steps, 0));
            }
            Some((process, ..)) if random.random_bool(0.1) => script = add_event(script, process, "info", &[]),
            Some((process, steps, done)) if done == steps.len() => script = add_event(script, process, "ok", &steps),
            Some((process, mut steps, done)) => {
                let until = if is_atomic { steps.len() } else { done + 1 };
                steps[done..until].iter_mut().for_each(|step| execute(step, &mut lists));
                *client = Some((process, steps, until));
            }
        }
    }
    let last: Vec<_> = lists.into_iter().map(|(list, items)| ListStep::Read { list, items: Some(items) }).collect();
    add_event(add_event(script, 0, "invoke", &without_results(&last)), 0, "ok", &last)
}

#[test]
fn txn_checker_tells_atomic_transactions_from_interleaved_ones() {
    for seed in 0..50 {
        simulate_clients(&mut StdRng::seed_from_u64(seed), true).assert_verdict("txn", "valid", "");
        simulate_clients(&mut StdRng::seed_from_u64(seed), false).assert_verdict("txn", "invalid", "");
    }
}
