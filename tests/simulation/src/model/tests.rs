//! The oracle on histories that are written by hand: it must accept what the manual allows, and nothing else.

use super::*;
use crate::clients::{ClientProfile, SentRequest};
use crate::script::split_words;

/// When a pipeline was sent and answered, its text, and its replies as JSON. `-` begins an error.
type Step = (u64, u64, &'static str, &'static str);

fn judge_steps(script: &str, steps: &[Step]) -> Judgement {
    let exchange = |(sent_at, end, text, replies): &Step| {
        let request = |text: &str| SentRequest {
            text: text.into(),
            words: split_words(text).into_iter().map(Into::into).collect(),
        };
        let error = |it: Value| it.as_str().strip_prefix('-').map_or(it.clone(), Value::error);
        let replies =
            Value::text(replies).parse_json().map(&error).items().iter().map(|it| (*end, it.clone())).collect();
        let (client, requests) = (ClientProfile::new("c", &["redis".into()]), text.split(" ; ").map(request).collect());
        Exchange { client, connection: 1, is_late: false, sent_ms: 0, sent_at: *sent_at, requests, replies }
    };
    judge(&Script::parse(script), &steps.iter().map(exchange).collect::<Vec<_>>(), &BTreeMap::new())
}

#[track_caller]
fn assert_valid_only_with(script: &str, steps: &[Step], right: Step, wrong: Step) {
    assert_eq!(judge_steps(script, &[steps, &[right]].concat()).verdict, Verdict::Valid);
    let verdict = judge_steps(script, &[steps, &[wrong]].concat()).verdict;
    assert!(matches!(verdict, Verdict::Invalid(_)), "{verdict:?}");
}

#[test]
fn a_read_may_miss_a_write_only_until_that_is_acknowledged() {
    let write = [(1, 4, "SET k1 a", r#"["OK"]"#)];
    assert_valid_only_with("", &write, (2, 5, "GET k1", "[null]"), (5, 6, "GET k1", "[null]"));
}

#[test]
fn a_pipeline_takes_effect_in_its_order_unless_a_setting_says_otherwise() {
    let (writes, reversed) =
        ([(1, 9, "SET k1 a ; SET k2 b", r#"["OK", "OK"]"#)], (2, 3, "MGET k1 k2", r#"[[null, "b"]]"#));
    assert_valid_only_with("", &writes, (2, 3, "MGET k1 k2", r#"[["a", null]]"#), reversed);
    assert_eq!(judge_steps("0 settings order_per_shard=true", &[writes[0], reversed]).verdict, Verdict::Valid);
}

#[test]
fn an_unknown_write_counts_at_most_once_and_a_refused_one_never() {
    let writes =
        [(1, 2, "INCR k1", r#"["-UNKNOWN"]"#), (3, 4, "INCR k1", r#"["-TRYAGAIN"]"#), (5, 6, "GET k1", "[null]")];
    assert_valid_only_with("0 fault heal", &writes, (7, 8, "GET k1", r#"["1"]"#), (7, 8, "GET k1", r#"["2"]"#));
    assert_eq!(judge_steps("", &writes).violations.len(), 2, "without a fault, neither has a cause");
}

#[test]
fn only_a_key_with_a_short_ttl_vanishes_and_it_never_returns() {
    let steps = [(1, 2, "SET k1 a PX 50 ; SET k2 b EX 100000", r#"["OK", "OK"]"#), (3, 4, "GET k1", "[null]")];
    let right = (5, 6, "MGET k1 k2", r#"[[null, "b"]]"#);
    assert_valid_only_with("", &steps, right, (5, 6, "MGET k1 k2", r#"[["a", "b"]]"#));
    assert_valid_only_with("", &steps, right, (5, 6, "MGET k1 k2", "[[null, null]]"));
    assert_valid_only_with("", &steps, (5, 6, "TTL k2", "[99990]"), (5, 6, "TTL k2", "[96400]"));
}

#[test]
fn a_lock_has_one_holder_and_its_tokens_grow() {
    let held = [(1, 2, "SESSION OPEN 600000 ; SESSION OPEN 600000 ; LOCK kjob 7", "[7, 8, 20]")];
    assert_valid_only_with("", &held, (3, 4, "LOCK kjob 8", "[null]"), (3, 4, "LOCK kjob 8", "[21]"));
    let next = "UNLOCK kjob 7 ; LOCK kjob 8";
    assert_valid_only_with("", &held, (3, 4, next, r#"["OK", 21]"#), (3, 4, next, r#"["OK", 19]"#));
}

#[test]
fn an_ephemeral_key_ends_with_its_session_and_a_keyed_write_counts_once() {
    let (write, replies) =
        ("MULTI ; EPHEMERAL 7 ; IDEMPOTENT i ; INCR k1 ; EXEC", r#"["OK", "", "", "", ["OK", "OK", 1]]"#);
    let steps = [(1, 2, "SESSION OPEN 600000", "[7]"), (3, 4, write, replies)];
    assert_valid_only_with("", &steps, (5, 6, write, replies), (5, 6, write, r#"["OK", "", "", "", ["OK", "OK", 2]]"#));
    let close = "SESSION CLOSE 7 ; GET k1";
    assert_valid_only_with("", &steps, (5, 6, close, r#"["OK", null]"#), (5, 6, close, r#"["OK", "1"]"#));
}
