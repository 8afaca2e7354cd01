//! Lists and queues: the shortest wrong histories, and random right ones.

use std::collections::VecDeque;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::histories::{Script, begin};

fn event(script: Script, process: usize, kind: &str, function: &str, value: &str) -> Script {
    script.event(&format!(
        r#""process":{process},"type":"{kind}","f":"{function}","key":"k","value":{value}"#
    ))
}

/// Checks operations that follow each other. `7>1` pushes 7 and is told 1, `>7` reads or pops 7; the result `?` is
/// unknown, and `!` a refusal.
#[track_caller]
fn judge(checker: &str, operations: &str, verdict: &str, why: &str) {
    let mut script = begin();
    for (process, operation) in operations.split(' ').enumerate() {
        let (item, result) = operation.split_once('>').unwrap();
        let function = function(checker, !item.is_empty());
        let item = if item.is_empty() { "null" } else { item };
        script = event(script, process, "invoke", function, item);
        script = match result {
            "?" => event(script, process, "info", function, "null"),
            "!" => event(script, process, "fail", function, "null"),
            _ => event(script, process, "ok", function, result),
        };
    }
    script.is(checker, verdict, why);
}

fn function(checker: &str, pushes: bool) -> &'static str {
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
        judge("append", operations, "invalid", why);
    }
    judge("append", "6>? 7>? 8>1 >[8] >[8,7]", "valid", "");
    judge("append", "7>1 >[7] 8>2", "unknown", "never read");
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
        judge("queue", operations, "invalid", why);
    }
    judge("queue", ">? 6>? 7>1 8>? >null >8 >null", "valid", "");
    judge("queue", "7>1 8>2 >7", "unknown", "never read");
}

/// Four clients use a real list: each operation begins, takes effect and ends at random moments.
fn concurrent(checker: &str, random: &mut StdRng) -> Script {
    let (mut script, mut list) = (begin(), VecDeque::new());
    let mut clients: [Option<(usize, bool, Option<String>)>; 4] = Default::default();
    for step in 0..120 {
        let client = &mut clients[random.random_range(0..4)];
        match client.take() {
            None => {
                let pushes = random.random();
                let item = if pushes { step.to_string() } else { "null".to_owned() };
                script = event(script, step, "invoke", function(checker, pushes), &item);
                *client = Some((step, pushes, None));
            }
            Some((id, pushes, _)) if random.random_bool(0.1) => {
                script = event(script, id, "info", function(checker, pushes), "null");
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
                script = event(script, id, "ok", function(checker, pushes), &result);
            }
        }
    }
    script
}

#[test]
fn list_checkers_raise_no_false_alarm() {
    for seed in 0..100 {
        for checker in ["append", "queue"] {
            let found =
                concurrent(checker, &mut StdRng::seed_from_u64(seed)).says(checker).unwrap();
            assert_ne!(found.verdict.word(), "invalid", "seed {seed}: {found:?}");
        }
    }
}
