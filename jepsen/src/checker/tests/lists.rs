//! Lists and queues: the shortest wrong histories, and random right ones.

use std::collections::VecDeque;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::histories::{HistoryBuilder, new_history};

fn add_event(script: HistoryBuilder, process: usize, kind: &str, function: &str, value: &str) -> HistoryBuilder {
    script.event(&format!(r#""process":{process},"type":"{kind}","f":"{function}","key":"k","value":{value}"#))
}

/// Checks operations that follow each other. `7>1` pushes 7 and is told 1, `>7` reads or pops 7; the result `?` is
/// unknown, and `!` a refusal.
#[track_caller]
fn assert_list_verdict(checker: &str, operations: &str, verdict: &str, why: &str) {
    let mut script = new_history();
    for (process, operation) in operations.split(' ').enumerate() {
        let (item, result) = operation.split_once('>').unwrap();
        let function = function_name(checker, !item.is_empty());
        let item = if item.is_empty() { "null" } else { item };
        script = add_event(script, process, "invoke", function, item);
        script = match result {
            "?" => add_event(script, process, "info", function, "null"),
            "!" => add_event(script, process, "fail", function, "null"),
            _ => add_event(script, process, "ok", function, result),
        };
    }
    script.assert_verdict(checker, verdict, why);
}

fn function_name(checker: &str, pushes: bool) -> &'static str {
    let names = if checker == "queue" { ["dequeue", "enqueue"] } else { ["range", "append"] };
    names[usize::from(pushes)]
}

#[test]
fn append_checker_catches_each_anomaly() {
    for (operations, why) in [
        ("7>1 8>2 >[7]", "the list's length"),
        ("7>1 8>1 >[8]", "the list's length"),
        ("7>2 8>1 >[8,7]", "the list's length"),
        ("7>? >[7] >[]", "the list's length"),
        ("7>? 8>? >[7] >[8]", "the list's length"),
        ("7>1 8>2 >[8,7]", "item 8 is at positions 2 and 1"),
        ("7>? >[7,7]", "item 7 is at positions 1 and 2"),
        ("7>! >[7]", "refused"),
        (">[7] 7>1", "not pushed yet"),
    ] {
        assert_list_verdict("append", operations, "invalid", why);
    }
    assert_list_verdict("append", "6>? 7>? 8>1 >[8] >[8,7]", "valid", "");
    assert_list_verdict("append", "7>1 >[7] 8>2", "unknown", "never read");
}

#[test]
fn queue_checker_catches_each_anomaly() {
    for (operations, why) in [
        ("7>1 >7 >7", "item 7 was delivered twice"),
        ("7>1 >null", "item 7 was lost"),
        ("7>1 8>2 >8", "item 7 was lost"),
        ("7>1 >! >null", "item 7 was lost"),
        ("7>1 >null >?", "item 7 was lost"),
        ("7>1 8>2 >? >null", "item 8 was lost"),
        ("7>1 8>2 >8 >7", "skipped item 7"),
        ("7>1 >? >null >7", "skipped item 7"),
        ("7>! >7", "refused"),
        (">7 7>1", "not pushed yet"),
    ] {
        assert_list_verdict("queue", operations, "invalid", why);
    }
    assert_list_verdict("queue", ">? 6>? 7>1 8>? >null >8 >null", "valid", "");
    assert_list_verdict("queue", "7>1 8>2 >7", "unknown", "never read");
}

/// Four clients use a real list: each operation begins, takes effect and ends at random moments.
fn simulate_concurrent_clients(checker: &str, random: &mut StdRng) -> HistoryBuilder {
    let (mut script, mut list) = (new_history(), VecDeque::new());
    let mut clients: [Option<(usize, bool, Option<String>)>; 4] = Default::default();
    for step in 0..120 {
        let client = &mut clients[random.random_range(0..4)];
        match client.take() {
            None => {
                let pushes = random.random();
                let item = if pushes { step.to_string() } else { "null".to_owned() };
                script = add_event(script, step, "invoke", function_name(checker, pushes), &item);
                *client = Some((step, pushes, None));
            }
            Some((id, pushes, _)) if random.random_bool(0.1) => {
                script = add_event(script, id, "info", function_name(checker, pushes), "null");
            }
            Some((id, pushes, None)) => {
                list.extend(pushes.then_some(id));
                let result = match checker {
                    _ if pushes => serde_json::json!(list.len()),
                    "queue" => serde_json::json!(list.pop_front()),
                    _ => serde_json::json!(list),
                };
                *client = Some((id, pushes, Some(result.to_string())));
            }
            Some((id, pushes, Some(result))) => {
                script = add_event(script, id, "ok", function_name(checker, pushes), &result);
            }
        }
    }
    script
}

#[test]
fn list_checkers_accept_valid_concurrent_histories() {
    for seed in 0..100 {
        for checker in ["append", "queue"] {
            let found =
                simulate_concurrent_clients(checker, &mut StdRng::seed_from_u64(seed)).finding_of(checker).unwrap();
            assert_ne!(found.verdict.as_str(), "invalid", "seed {seed}: {found:?}");
        }
    }
}
