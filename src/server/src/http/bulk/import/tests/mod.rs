//! Tests of imports that go on in a later request, or are repeated.

use std::pin::{Pin, pin};

use axum::body::Body;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use serde_json::json;
use steadfast_raft::node::NodeTuning;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::modifiers::{IdempotencyKey, WriteModifiers};
use steadfast_state::commands::following::staging::staging_key;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::modifiers::IdempotencyError;
use tokio::time::sleep;

use super::sections::SECTION_LINES_MAX;
use super::*;
use crate::listener::ShutdownPhase;

mod parsing;
mod repeats;

#[test]
fn import_stops_at_items_that_do_not_fit_the_existing_key() {
    crate::resp::tests::with_node(1, async |node| {
        let phase = tokio::sync::watch::Sender::default();
        let send = async |target: &str, line: &'static str| {
            let request = Request::post(target).header("content-type", NDJSON).body(line.into());
            let draining = DrainSignal::new(phase.subscribe(), None);
            Box::pin(run_import(&node, draining, ClientMemoryBudget::new(0), request.unwrap())).await
        };
        send("/v1/import", r#"{"key": "a", "value": "text"}"#).await.unwrap();
        let more = r#"{"key": "a", "type": "set", "items": ["2"], "more": true}"#;
        let ImportFailure { problem, lines } = send("/v1/import?first_line=2", more).await.unwrap_err();
        assert!(lines == 1 && problem.detail.contains("WRONGTYPE"), "{problem:?}");
        let more = r#"{"key": "gone", "type": "set", "items": ["2"], "more": true}"#;
        send("/v1/import?first_line=2", more).await.unwrap();
        let keys = node.keys().count_keys(Database::ZERO, Instant::now() + limits::TIMEOUT_MAX).await.unwrap();
        assert_eq!(keys, 1, "nothing is left of a collection whose first items are gone");
    });
}

#[test]
fn a_collection_of_several_requests_replaces_its_key_only_once_it_is_whole() {
    crate::resp::tests::with_node(2, async |node| {
        let (phase, deadline) = (tokio::sync::watch::Sender::default(), || Instant::now() + limits::TIMEOUT_MAX);
        let send = async |first_line: u64, part: &str, rest: &str| {
            let request = Request::post(format!("/v1/import?first_line={first_line}")).header("content-type", NDJSON);
            let line = format!(r#"{{"key": "jobs", "type": "list", {rest}}}"#);
            let request = request.header("steadfast-import-part", part).body(line.into()).unwrap();
            let draining = DrainSignal::new(phase.subscribe(), None);
            Box::pin(run_import(&node, draining, ClientMemoryBudget::new(0), request)).await.unwrap();
            let mut calls = vec![node.commands().parse_call(Database::ZERO, b"LLEN", vec!["jobs".into()]).unwrap()];
            let length = node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline()).await.unwrap();
            (length.body[0].clone(), node.keys().count_keys(Database::ZERO, deadline()).await.unwrap())
        };
        assert_eq!(send(1, "1", r#""items": ["old"]"#).await, (RedisReply::Integer(1), 1));
        assert_eq!(send(1, "2; continued", r#""items": ["a", "b"]"#).await.0, RedisReply::Integer(1));
        assert_eq!(send(2, "2; continues", r#""items": ["c"], "more": true"#).await, (RedisReply::Integer(3), 1));
    });
}

#[test]
fn continued_hash_expires_although_its_first_lines_have_left_no_key() {
    crate::resp::tests::with_node(1, async |node| {
        let (phase, now_ms) = (tokio::sync::watch::Sender::default(), node.wall_ms());
        for (expires_at_ms, keys) in [(now_ms - 1, [0, 0]), (now_ms + 9_000, [1, 0])] {
            let line = format!(
                r#"{{"key": "a", "type": "hash", "items": ["f", "v"], "expires_at_ms": {expires_at_ms}, "more": true}}"#
            );
            let request = Request::post("/v1/import?first_line=9").header("content-type", NDJSON).body(line.into());
            let draining = DrainSignal::new(phase.subscribe(), None);
            Box::pin(run_import(&node, draining, ClientMemoryBudget::new(0), request.unwrap())).await.unwrap();
            for keys in keys {
                assert_eq!(
                    node.keys().count_keys(Database::ZERO, Instant::now() + limits::TIMEOUT_MAX).await,
                    Ok(keys)
                );
                sleep(keys.try_into().map(|it: u32| it * Duration::from_secs(10)).unwrap()).await;
            }
        }
    });
}

fn import_request(query: &str, (name, value): (&str, &str), body: Body) -> Request {
    let request = Request::post(format!("/v1/import?{query}")).header("content-type", NDJSON);
    request.header(name, value).body(body).unwrap()
}

async fn try_request(node: &Node, request: Request) -> Result<Response, ImportFailure> {
    let phase = tokio::sync::watch::Sender::default();
    let draining = DrainSignal::new(phase.subscribe(), None);
    Box::pin(run_import(node, draining, ClientMemoryBudget::new(0), request)).await
}

async fn try_import(node: &Node, query: &str, header: (&str, &str), body: Body) -> Result<Response, ImportFailure> {
    try_request(node, import_request(query, header, body)).await
}

fn text_of(lines: &[&str]) -> String {
    lines.join("\n") + "\n"
}

async fn send_import(node: &Node, first_line: u64, header: (&str, &str), lines: &[&str]) -> Response {
    try_import(node, &format!("first_line={first_line}"), header, text_of(lines).into()).await.unwrap()
}

async fn run_command(node: &Node, command: &'static str) -> RedisReply {
    let (name, args) = command.split_once(' ').unwrap();
    let args = args.split(' ').map(Bytes::from).collect();
    let mut calls = vec![node.commands().parse_call(Database::ZERO, name.as_bytes(), args).unwrap()];
    let deadline = Instant::now() + limits::TIMEOUT_MAX;
    node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await.unwrap().body.remove(0)
}

#[test]
fn a_collection_does_not_appear_if_its_next_line_is_cut_short() {
    crate::resp::tests::with_node(1, async |node| {
        run_command(&node, "RPUSH list x y z").await;
        let (body, header) = (LINES_OF_EACH_KIND[3..].join("\n"), ("accept", "*/*"));
        let sent = try_import(&node, "first_line=2", header, body[..body.len() - 20].to_owned().into()).await;
        assert_eq!(run_command(&node, "LLEN list").await, RedisReply::Integer(3));
        assert_eq!(sent.unwrap_err().lines, 1);
    });
}

#[test]
fn a_hash_does_not_appear_if_its_first_fields_are_lost_between_two_requests() {
    crate::resp::tests::with_node(1, async |node| {
        let (begun, ended) = (("steadfast-import-part", "7; continued"), ("steadfast-import-part", "7; continues"));
        let more = r#"{"key": "hash", "type": "hash", "items": ["b", "2"], "more": true}"#;
        for (deadline_ms, is_lost, fields) in
            [(0_u64, true, 0), (9_000_000_000_000, true, 0), (1, false, 1), (0, false, 2)]
        {
            let first = format!(
                r#"{{"key": "hash", "type": "hash", "items": ["a", "1"], "fields_expire_at_ms": [{deadline_ms}]}}"#
            );
            send_import(&node, 2, begun, &[first.as_str()]).await;
            if is_lost {
                let key = Key::new(Database::ZERO, Bytes::from("hash")).unwrap();
                let mut calls = vec![RedisCall::delete(&staging_key(&key, 7))];
                let deadline = Instant::now() + limits::TIMEOUT_MAX;
                node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await.unwrap();
            }
            let sent = try_import(&node, "first_line=3", ended, text_of(&[more]).into()).await;
            assert_eq!(run_command(&node, "HLEN hash").await, RedisReply::Integer(fields), "{deadline_ms}");
            assert_eq!(sent.is_err(), is_lost);
        }
    });
}

/// Returns the revisions that `steadfast import` keeps while it has lines in flight.
async fn present_revisions(node: &Node) -> String {
    let response = send_import(node, 3, ("steadfast-import-since", "now"), &[""]).await;
    response.headers().get("steadfast-import-since").map_or("", |it| it.to_str().unwrap()).to_owned()
}

const LINES_OF_EACH_KIND: [&str; 5] = [
    r#"{"key": "plain", "value": "imported"}"#,
    r#"{"key": "timed", "value": "imported", "expires_at_ms": 9000000000000}"#,
    r#"{"key": "set", "type": "set", "items": ["imported"]}"#,
    r#"{"key": "list", "type": "list", "items": ["a"]}"#,
    r#"{"key": "list", "type": "list", "items": ["b"], "more": true}"#,
];

/// Writes to the keys of [`LINES_OF_EACH_KIND`], runs `repeat`, and checks that those writes have lasted.
async fn assert_newer_writes_outlast(node: &Node, repeat: impl Future<Output = Response>) {
    for command in ["SET plain newer", "SET timed newer", "SADD set newer", "RPUSH list newer"] {
        run_command(node, command).await;
    }
    repeat.await;
    for (command, length) in [("STRLEN plain", 5), ("STRLEN timed", 5), ("SCARD set", 2), ("LLEN list", 3)] {
        assert_eq!(run_command(node, command).await, RedisReply::Integer(length), "{command}");
    }
}

#[test]
fn a_resent_part_replaces_only_keys_that_are_older_than_its_first_attempt() {
    crate::resp::tests::with_node(2, async |node| {
        run_command(&node, "SET late old").await;
        run_command(&node, "SADD later old older").await;
        let revisions = present_revisions(&node).await;
        send_import(&node, 2, ("accept", "*/*"), &LINES_OF_EACH_KIND).await;
        let unsent = [
            r#"{"key": "late", "value": "imported"}"#,
            r#"{"key": "later", "type": "set", "items": ["imported"]}"#,
            r#"{"key": "missing", "value": "imported"}"#,
        ];
        let lines = [&LINES_OF_EACH_KIND[..], &unsent[..]].concat();
        assert_newer_writes_outlast(&node, send_import(&node, 2, ("steadfast-import-since", &revisions[..]), &lines))
            .await;
        for (command, length) in [("STRLEN late", 8), ("SCARD later", 1), ("STRLEN missing", 8)] {
            assert_eq!(run_command(&node, command).await, RedisReply::Integer(length), "{command}");
        }
    });
}

const JOB: (&str, &str) = ("idempotency-key", "job");

/// Makes the only shard forget which keys it has removed so far.
async fn forget_removals(node: &Node) {
    for round in 0..40 {
        for (name, copies) in [("MSET", 2), ("DEL", 1)] {
            let words = (0..1_000).flat_map(|number| vec![Bytes::from(format!("{round}/{number}")); copies]);
            let call = node.commands().parse_call(Database::ZERO, name.as_bytes(), words.collect());
            let (mut calls, deadline) = (vec![call.unwrap()], Instant::now() + limits::TIMEOUT_MAX);
            node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await.unwrap();
        }
    }
}

/// Runs an import a step at a time until `command` returns `reply`. It has not yet heard of the write that did so.
async fn run_until(node: &Node, mut import: Pin<&mut impl Future>, command: &'static str, reply: i64) {
    while run_command(node, command).await != RedisReply::Integer(reply) {
        assert!(import.as_mut().now_or_never().is_none(), "it has ended");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Has an import of [`JOB`] end as if its node had died, once `command` returns `reply`.
async fn interrupt_import(node: &Node, lines: &[&str], command: &'static str, reply: i64) {
    run_until(node, pin!(send_import(node, 2, JOB, lines)), command, reply).await;
}

/// Returns the code of the error with which an import of [`JOB`] ends, and the last line that it has imported.
async fn error_of_import(node: &Node, lines: &[&str]) -> (String, u64) {
    let failure = try_import(node, "first_line=2", JOB, text_of(lines).into()).await.unwrap_err();
    (failure.problem.code, failure.lines)
}

async fn assert_replies(node: &Node, expected: &[(&'static str, i64)]) {
    for &(command, reply) in expected {
        assert_eq!(run_command(node, command).await, RedisReply::Integer(reply), "{command}");
    }
}

async fn json_of(response: Response) -> serde_json::Value {
    serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap()
}

/// Returns `first` and `last` with so many blank lines between them.
fn spread<'a>(first: &[&'a str], blanks: usize, last: &[&'a str]) -> Vec<&'a str> {
    first.iter().copied().chain(std::iter::repeat_n("", blanks)).chain(last.iter().copied()).collect()
}

#[test]
fn an_import_with_an_idempotency_key_stores_each_line_once() {
    crate::resp::tests::with_node(1, async |node| {
        send_import(&node, 2, JOB, &LINES_OF_EACH_KIND).await;
        assert_newer_writes_outlast(&node, send_import(&node, 2, JOB, &LINES_OF_EACH_KIND)).await;

        // Two attempts at once add items to the list in place.
        let append = || send_import(&node, 7, JOB, &LINES_OF_EACH_KIND[4..]);
        drop(tokio::join!(append(), append()));
        assert_replies(&node, &[("LLEN list", 4)]).await;

        run_command(&node, "DEL plain timed set list").await;
        forget_removals(&node).await;
        send_import(&node, 2, JOB, &LINES_OF_EACH_KIND).await;
        assert_replies(&node, &[("EXISTS plain timed set list", 0)]).await;
    });
}

#[test]
fn a_repeated_import_gets_the_first_answer() {
    crate::resp::tests::with_node(2, async |node| {
        run_command(&node, "RPUSH list old").await;
        let body = text_of(&spread(&[r#"{"key": "gone", "value": "", "expires_at_ms": 1}"#], 1, &LINES_OF_EACH_KIND));
        for _ in 0..2 {
            let response = try_import(&node, "if_absent=true", JOB, body.clone().into()).await.unwrap();
            let answer = json_of(response).await;
            let counts = ["lines", "stored", "kept", "expired", "passed_over"].map(|name| answer[name].clone());
            assert_eq!(json!(counts), json!([7, 3, 1, 1, true]));
        }
    });
}

#[test]
fn different_imports_may_share_an_idempotency_key() {
    crate::resp::tests::with_node(2, async |node| {
        let [_, timed, set, ..] = LINES_OF_EACH_KIND;
        // The same first line, two files in chunks, shuffled chunks, and the same `first_line` throughout.
        for (length, first_line) in (1..).zip([1, 1, 3, 5, 1, 3, 9, 7, 5, 4, 4]) {
            let plain = format!(r#"{{"key": "plain", "value": "{}"}}"#, "v".repeat(length));
            send_import(&node, first_line, JOB, &[timed, plain.as_str(), set]).await;
            assert_replies(&node, &[("STRLEN plain", i64::try_from(length).unwrap())]).await;
        }
        // The same lines are new under other numbers, or with other options.
        for query in ["first_line=2", "first_line=3", "first_line=3&if_absent=true"] {
            run_command(&node, "DEL set").await;
            try_import(&node, query, JOB, text_of(&[set]).into()).await.unwrap();
            assert_replies(&node, &[("SCARD set", 1)]).await;
        }
    });
}

#[test]
fn an_import_ignores_a_bad_idempotency_key_and_says_so() {
    crate::resp::tests::with_node(1, async |node| {
        for (key, why) in [("", Some("bad-key")), ("good", None)] {
            let response = send_import(&node, 2, ("idempotency-key", key), &LINES_OF_EACH_KIND).await;
            assert_eq!(response.headers().get("steadfast-import-unrecorded").map(|it| it.to_str().unwrap()), why);
        }
    });
}

#[test]
fn small_imports_have_as_much_room_as_other_writes_and_leave_the_reserve() {
    let settings = NodeTuning { memory_bytes_max: Some(1 << 20), ..NodeTuning::default() };
    crate::resp::tests::with_configured_node(1, Default::default(), settings, async |node| {
        let mut count = 0;
        let failure = loop {
            count += 1;
            let body = text_of(&LINES_OF_EACH_KIND[..1]).into();
            if let Err(failure) = try_import(&node, &format!("first_line={count}"), JOB, body).await {
                break failure;
            }
        };
        assert!(300 < count && failure.problem.code == "idempotency-full", "{count}: {failure:?}");
        let no_room = RequestError::NotApplied(RequestRefusal::Idempotency(IdempotencyError::TableFull));
        for (sequence, error) in [(0, Some(no_room)), (1, None)] {
            let idempotency_key = IdempotencyKey::new(b"other", sequence).ok();
            let other = node.with_modifiers(WriteModifiers { idempotency_key, ..WriteModifiers::default() });
            let mut calls = vec![node.commands().parse_call(Database::ZERO, b"INCR", vec!["n".into()]).unwrap()];
            let deadline = Instant::now() + limits::TIMEOUT_MAX;
            assert_eq!(other.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await.err(), error);
        }
    });
}

#[test]
fn an_idempotency_key_costs_an_import_one_commit_for_each_window_and_section() {
    crate::resp::tests::with_node(2, async |node| {
        let count_entries = || -> u64 {
            let metrics = node.status().render_metrics();
            let indexes = metrics.lines().filter(|line| line.starts_with("steadfast_shard_last_index"));
            indexes.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
        };
        send_import(&node, 2, ("accept", "*/*"), &LINES_OF_EACH_KIND).await;
        // The notes take 11 and 2 commits. The rest is for writes that share entries differently.
        for (lines, keys, extra_max) in [(20_000, 20_000, 20), (1_000, 2, 4)] {
            let line_of = |number: u32| format!(r#"{{"key": "k{}", "value": "{number}"}}"#, number % keys);
            let (body, mut commits) = (Vec::from_iter((0..lines).map(line_of)).join("\n"), Vec::new());
            for header in [("accept", "*/*"), JOB] {
                let before = count_entries();
                try_import(&node, "first_line=2", header, body.clone().into()).await.unwrap();
                commits.push(count_entries() - before);
            }
            assert!(0 < commits[0] && commits[1] <= commits[0] + extra_max, "{lines} lines: {commits:?}");
        }
    });
}

#[test]
fn the_repeat_of_an_interrupted_import_stores_only_the_rest() {
    crate::resp::tests::with_node(1, async |node| {
        interrupt_import(&node, &LINES_OF_EACH_KIND, "EXISTS plain timed", 2).await;
        run_command(&node, "SET plain newer").await;
        run_command(&node, "DEL timed").await;
        let answer = json_of(send_import(&node, 2, JOB, &LINES_OF_EACH_KIND).await).await;
        assert_replies(&node, &[("STRLEN plain", 5), ("EXISTS timed", 0), ("SCARD set", 1), ("LLEN list", 2)]).await;
        assert_eq!(answer["stored"], 4);
    });
}

#[test]
fn the_repeat_of_an_interrupted_import_stores_the_last_line_of_a_key() {
    crate::resp::tests::with_node(1, async |node| {
        let [one, two, three] = ["1", "22", "333"].map(|value| format!(r#"{{"key": "plain", "value": "{value}"}}"#));
        let lines = spread(&[one.as_str(), two.as_str()], limits::IMPORT_WINDOW_KEYS_MAX, &[three.as_str()]);
        interrupt_import(&node, &lines, "STRLEN plain", 2).await;
        send_import(&node, 2, JOB, &lines).await;
        assert_replies(&node, &[("STRLEN plain", 3)]).await;
    });
}

#[test]
fn a_repeated_import_fails_over_a_key_that_may_have_been_deleted() {
    crate::resp::tests::with_node(1, async |node| {
        // The second window is in flight, but the error names the start of the section.
        let lines = spread(&LINES_OF_EACH_KIND[..1], limits::IMPORT_WINDOW_KEYS_MAX, &LINES_OF_EACH_KIND[1..2]);
        interrupt_import(&node, &lines, "EXISTS timed", 1).await;
        run_command(&node, "DEL timed").await;
        forget_removals(&node).await;
        for _ in 0..2 {
            assert_eq!(error_of_import(&node, &lines).await, ("outcome-unknown".to_owned(), 1));
            assert_replies(&node, &[("EXISTS timed", 0)]).await;
        }
    });
}

#[test]
fn a_repeated_import_adds_no_items_in_place_that_were_in_flight() {
    crate::resp::tests::with_node(1, async |node| {
        run_command(&node, "RPUSH list a").await;
        interrupt_import(&node, &LINES_OF_EACH_KIND[4..], "LLEN list", 2).await;
        assert_eq!(error_of_import(&node, &LINES_OF_EACH_KIND[4..]).await, ("outcome-unknown".to_owned(), 1));
        assert_replies(&node, &[("LLEN list", 2)]).await;
    });
}

#[test]
fn the_repeat_of_an_import_with_a_bad_line_stores_nothing_again() {
    crate::resp::tests::with_node(1, async |node| {
        let [plain, timed, set, ..] = LINES_OF_EACH_KIND;
        for exists in [1, 0] {
            assert_eq!(error_of_import(&node, &[plain, timed, "[]", set]).await, ("bad-line".to_owned(), 3));
            assert_replies(&node, &[("DEL plain", exists), ("EXISTS set", 0)]).await;
        }
        send_import(&node, 4, JOB, &["", set]).await;
        assert_replies(&node, &[("EXISTS set", 1)]).await;
    });
}

#[test]
fn an_import_that_has_stopped_may_be_both_resumed_and_repeated() {
    crate::resp::tests::with_node(1, async |node| {
        let lines = spread(&LINES_OF_EACH_KIND[..2], limits::IMPORT_WINDOW_KEYS_MAX, &LINES_OF_EACH_KIND[2..]);
        let (phase, body) = (tokio::sync::watch::Sender::default(), text_of(&lines).into());
        let (draining, request) =
            (DrainSignal::new(phase.subscribe(), None), import_request("first_line=1", JOB, body));
        let mut import = Box::pin(run_import(&node, draining, ClientMemoryBudget::new(0), request));
        run_until(&node, import.as_mut(), "EXISTS plain timed", 2).await;
        phase.send_replace(ShutdownPhase::Draining);
        let done_line = import.await.unwrap_err().lines;
        assert_eq!(usize::try_from(done_line), Ok(limits::IMPORT_WINDOW_KEYS_MAX));

        send_import(&node, done_line + 1, JOB, &lines[limits::IMPORT_WINDOW_KEYS_MAX..]).await;
        assert_newer_writes_outlast(&node, send_import(&node, 1, JOB, &lines)).await;
    });
}

#[test]
fn a_keyed_import_whose_body_stalls_has_stored_only_whole_sections() {
    crate::resp::tests::with_node(1, async |node| {
        let lines = spread(&LINES_OF_EACH_KIND[..1], SECTION_LINES_MAX - 2, &LINES_OF_EACH_KIND[1..3]);
        let chunks = stream::iter([Ok::<_, std::io::Error>(Bytes::from(text_of(&lines)))]).chain(stream::pending());
        let failure = try_import(&node, "timeout=5s", JOB, Body::from_stream(chunks)).await.unwrap_err();
        assert_eq!(usize::try_from(failure.lines), Ok(SECTION_LINES_MAX));
        assert_replies(&node, &[("DEL plain timed", 2), ("EXISTS set", 0)]).await;
        send_import(&node, 1, JOB, &lines).await;
        assert_replies(&node, &[("EXISTS plain timed", 0), ("EXISTS set", 1)]).await;
    });
}

#[test]
fn a_collection_that_is_larger_than_a_section_is_stored_once_and_whole() {
    crate::resp::tests::with_node(1, async |node| {
        let mut lines = spread(&LINES_OF_EACH_KIND[..4], SECTION_LINES_MAX, &LINES_OF_EACH_KIND[4..]);
        send_import(&node, 2, JOB, &lines).await;
        assert_newer_writes_outlast(&node, send_import(&node, 2, JOB, &lines)).await;
        // Another collection begins with the same lines.
        lines.extend([LINES_OF_EACH_KIND[4]; 3]);
        send_import(&node, 2, JOB, &lines).await;
        assert_replies(&node, &[("LLEN list", 5)]).await;
    });
}

/// Sends lines again, and returns the keys of which the response says that they are in doubt.
async fn doubts_of_resent(node: &Node, revisions: &str, lines: &[&str]) -> serde_json::Value {
    let response = send_import(node, 2, ("steadfast-import-since", revisions), lines).await;
    json_of(response).await["doubts"].take()
}

#[test]
fn a_resent_part_brings_back_no_deleted_key() {
    crate::resp::tests::with_node(1, async |node| {
        let revisions = present_revisions(&node).await;
        send_import(&node, 2, ("accept", "*/*"), &LINES_OF_EACH_KIND).await;
        run_command(&node, "DEL plain timed set list").await;
        doubts_of_resent(&node, &revisions, &LINES_OF_EACH_KIND).await;
        let count = run_command(&node, "EXISTS plain timed set list").await;
        assert_eq!(count, RedisReply::Integer(0), "a deleted key stays deleted");
    });
}

#[test]
fn a_resent_part_keeps_and_names_the_keys_of_a_shard_whose_revision_is_unknown() {
    crate::resp::tests::with_node(1, async |node| {
        run_command(&node, "SET plain newer").await;
        let doubts = doubts_of_resent(&node, "{}", &LINES_OF_EACH_KIND[..1]).await;
        assert_eq!(run_command(&node, "STRLEN plain").await, RedisReply::Integer(5));
        assert_eq!(doubts, json!({ "removed": [], "undecided": ["plain"] }));
    });
}

#[test]
fn a_resent_part_leaves_out_and_names_a_key_whose_deletion_the_shard_may_have_forgotten() {
    crate::resp::tests::with_node(1, async |node| {
        let revisions = present_revisions(&node).await;
        let none = doubts_of_resent(&node, &revisions, &LINES_OF_EACH_KIND[1..2]).await;
        run_command(&node, "DEL timed").await;
        forget_removals(&node).await;
        let doubts = doubts_of_resent(&node, &revisions, &LINES_OF_EACH_KIND[1..2]).await;
        assert_eq!(run_command(&node, "EXISTS timed").await, RedisReply::Integer(0));
        assert_eq!(none, json!({ "removed": [], "undecided": [] }));
        assert_eq!(doubts, json!({ "removed": [], "undecided": ["timed"] }));
    });
}

#[test]
fn the_staging_keys_of_an_import_leave_no_key_in_doubt() {
    crate::resp::tests::with_node(1, async |node| {
        let revisions = present_revisions(&node).await;
        let lines_of =
            |number| [3, 4].map(|index| LINES_OF_EACH_KIND[index].replacen("list", &format!("l{number}"), 1));
        let lines = Vec::from_iter((0..6_200).flat_map(lines_of));
        let lines = Vec::from_iter(lines.iter().map(String::as_str));
        let (arrived, missed) = lines.split_at(12_000);
        send_import(&node, 2, ("accept", "*/*"), arrived).await;
        assert_eq!(doubts_of_resent(&node, &revisions, missed).await, json!({ "removed": [], "undecided": [] }));
    });
}
