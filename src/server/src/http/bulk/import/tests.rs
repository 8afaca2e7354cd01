//! Tests of how an import reads its lines and joins them into keys.

use axum::body::Body;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde_json::json;
use steadfast_backup::lines::import::{AlreadyExpired, ImportExpiry};
use steadfast_codec::types::{TtlMs, Value};
use steadfast_raft::node::NodeTuning;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::modifiers::{IdempotencyKey, WriteModifiers};
use steadfast_state::commands::following::staging::staging_key;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use tokio::time::{sleep, timeout};

use super::*;
use crate::listener::MemoryReservation;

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

async fn try_import(
    node: &Node,
    query: &str,
    (name, value): (&str, &str),
    body: Body,
) -> Result<Response, ImportFailure> {
    let phase = tokio::sync::watch::Sender::default();
    let request = Request::post(format!("/v1/import?{query}")).header("content-type", NDJSON);
    let request = request.header(name, value).body(body).unwrap();
    let draining = DrainSignal::new(phase.subscribe(), None);
    Box::pin(run_import(node, draining, ClientMemoryBudget::new(0), request)).await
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
fn an_import_with_an_idempotency_key_stores_each_line_once() {
    crate::resp::tests::with_node(2, async |node| {
        let key = ("idempotency-key", "job");
        send_import(&node, 2, key, &LINES_OF_EACH_KIND).await;
        assert_newer_writes_outlast(&node, send_import(&node, 2, key, &LINES_OF_EACH_KIND)).await;
        run_command(&node, "DEL set").await;
        send_import(&node, 4, key, &LINES_OF_EACH_KIND[2..]).await;
        assert_eq!(run_command(&node, "EXISTS set").await, RedisReply::Integer(0));

        // The first attempt gets only as far as the first of a key's two lines.
        let twice = [r#"{"key": "plain", "value": "1"}"#, r#"{"key": "plain", "value": "22"}"#];
        for (lines, length) in [(&twice[..1], 1), (&twice[..], 2), (&twice[..1], 2)] {
            send_import(&node, 2, key, lines).await;
            assert_eq!(run_command(&node, "STRLEN plain").await, RedisReply::Integer(length));
        }

        let more = r#"{"key": "list", "type": "list", "items": ["c"], "more": true}"#;
        for count in [1, 2, 2] {
            send_import(&node, 7, key, &[more; 2][..count]).await;
        }
        assert_eq!(run_command(&node, "LLEN list").await, RedisReply::Integer(5));
    });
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

#[test]
fn an_idempotency_key_makes_no_import_fail_and_leaves_room_for_other_records() {
    let settings = NodeTuning { memory_bytes_max: Some(1 << 20), ..NodeTuning::default() };
    crate::resp::tests::with_configured_node(1, Default::default(), settings, async |node| {
        let line_of = |number| format!(r#"{{"key": "k{number}", "value": "v"}}"#);
        let lines = Vec::from_iter((0..2_000).map(line_of));
        let lines = Vec::from_iter(lines.iter().map(String::as_str));
        for (key, count, why) in [("few", 3, None), ("", 3, Some("bad-key")), ("many", 2_000, None)] {
            let response = send_import(&node, 2, ("idempotency-key", key), &lines[..count]).await;
            assert_eq!(response.headers().get("steadfast-import-unrecorded").map(|it| it.to_str().unwrap()), why);
        }
        assert_eq!(node.keys().count_keys(Database::ZERO, Instant::now() + limits::TIMEOUT_MAX).await, Ok(2_000));
        let idempotency_key = IdempotencyKey::new(b"other", 0).ok();
        let other = node.with_modifiers(WriteModifiers { idempotency_key, ..WriteModifiers::default() });
        assert_eq!(run_command(&other, "INCR counter").await, RedisReply::Integer(1));
    });
}

const JOB: (&str, &str) = ("idempotency-key", "job");

/// Runs `test` once another import has taken all room for the records of single keys. They expire after a minute.
fn without_room_for_records(test: impl AsyncFnOnce(Node)) {
    let idempotency_ttl = Duration::from_secs(60);
    let settings = NodeTuning { memory_bytes_max: Some(2 << 20), idempotency_ttl, ..NodeTuning::default() };
    crate::resp::tests::with_configured_node(1, Default::default(), settings, async |node| {
        let lines = Vec::from_iter((0..600).map(|number| format!(r#"{{"key": "k{number}", "value": "v"}}"#)));
        send_import(&node, 2, ("idempotency-key", "other"), &Vec::from_iter(lines.iter().map(String::as_str))).await;
        test(node).await;
    });
}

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

/// Has an import of [`JOB`] store `lines`, and then end as if its node had died.
async fn interrupt_import(node: &Node, first_line: u64, lines: &[&str]) {
    let chunks = stream::iter([Ok::<_, std::io::Error>(Bytes::from(text_of(lines)))]).chain(stream::pending());
    let query = format!("first_line={first_line}&timeout=5s");
    let import = try_import(node, &query, JOB, Body::from_stream(chunks));
    assert!(timeout(Duration::from_secs(3), import).await.is_err(), "it waits for more lines");
}

/// Returns the code of the error with which an import of [`JOB`] ends, if it has one.
async fn error_of_import(node: &Node, first_line: u64, lines: &[&str]) -> Option<String> {
    let sent = try_import(node, &format!("first_line={first_line}"), JOB, text_of(lines).into()).await;
    sent.err().map(|failure| failure.problem.code)
}

#[test]
fn a_repeated_import_stores_no_key_again_that_got_no_record() {
    // In the second case the repeat finds room.
    for seconds in [0, 40] {
        without_room_for_records(async |node| {
            sleep(Duration::from_secs(seconds)).await;
            send_import(&node, 2, JOB, &LINES_OF_EACH_KIND).await;
            sleep(Duration::from_secs(seconds)).await;
            assert_newer_writes_outlast(&node, send_import(&node, 2, JOB, &LINES_OF_EACH_KIND)).await;
            run_command(&node, "DEL plain timed set list").await;
            forget_removals(&node).await;
            send_import(&node, 2, JOB, &LINES_OF_EACH_KIND).await;
            let count = node.keys().count_keys(Database::ZERO, Instant::now() + limits::TIMEOUT_MAX).await;
            assert_eq!(count, Ok(600), "a deleted key stays deleted");
        });
    }
}

#[test]
fn the_repeat_of_an_interrupted_import_without_records_stores_only_the_rest() {
    without_room_for_records(async |node| {
        interrupt_import(&node, 2, &LINES_OF_EACH_KIND[..4]).await;
        run_command(&node, "SET plain newer").await;
        run_command(&node, "DEL timed").await;
        send_import(&node, 2, JOB, &LINES_OF_EACH_KIND).await;
        for (command, length) in [("STRLEN plain", 5), ("EXISTS timed", 0), ("SCARD set", 1), ("LLEN list", 2)] {
            assert_eq!(run_command(&node, command).await, RedisReply::Integer(length), "{command}");
        }
    });
}

#[test]
fn a_repeated_import_fails_over_a_key_that_may_have_been_deleted() {
    without_room_for_records(async |node| {
        interrupt_import(&node, 2, &LINES_OF_EACH_KIND[..2]).await;
        run_command(&node, "DEL timed").await;
        forget_removals(&node).await;
        for _ in 0..2 {
            assert_eq!(error_of_import(&node, 2, &LINES_OF_EACH_KIND).await.as_deref(), Some("outcome-unknown"));
            assert_eq!(run_command(&node, "EXISTS timed").await, RedisReply::Integer(0));
        }
    });
}

#[test]
fn imports_without_records_may_share_an_idempotency_key_unless_they_cannot_be_told_apart() {
    without_room_for_records(async |node| {
        let [plain, timed, set, ..] = LINES_OF_EACH_KIND;
        let (other, reused) = (r#"{"key": "plain", "value": "22"}"#, Some("idempotency-key-reused"));
        for (first_line, lines, error, length) in [
            (1, &[plain, timed, set][..], None, 8),
            // The job's next import, its second part, and a repeat of the first import.
            (1, &[other, timed][..], None, 2),
            (3, &[r#"{"key": "plain", "value": "333"}"#][..], None, 3),
            (1, &[plain, timed, set][..], None, 3),
            // One that begins as the first did, and one that may be the rest of either.
            (1, &[plain, set, other][..], reused, 3),
            (3, &[other][..], reused, 3),
        ] {
            assert_eq!(error_of_import(&node, first_line, lines).await.as_deref(), error, "{lines:?}");
            assert_eq!(run_command(&node, "STRLEN plain").await, RedisReply::Integer(length), "{lines:?}");
        }
    });
}

#[test]
fn an_import_without_records_goes_on_from_the_line_that_its_error_names() {
    without_room_for_records(async |node| {
        let [plain, timed, set, ..] = LINES_OF_EACH_KIND;
        assert_eq!(error_of_import(&node, 1, &[plain, timed, "[]"]).await.as_deref(), Some("bad-line"));
        send_import(&node, 3, JOB, &[set]).await;
        run_command(&node, "SADD set newer").await;
        assert_eq!(error_of_import(&node, 3, &[set]).await, None);
        assert_eq!(error_of_import(&node, 1, &[plain, timed, set]).await.as_deref(), Some("idempotency-key-reused"));
        assert_eq!(run_command(&node, "SCARD set").await, RedisReply::Integer(2));
    });
}

/// Sends lines again, and returns the keys of which the response says that they are in doubt.
async fn doubts_of_resent(node: &Node, revisions: &str, lines: &[&str]) -> serde_json::Value {
    let response = send_import(node, 2, ("steadfast-import-since", revisions), lines).await;
    let body = response.into_body().collect().await.unwrap().to_bytes();
    serde_json::from_slice::<serde_json::Value>(&body).unwrap()["doubts"].take()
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

fn parse_line(text: &[u8]) -> Result<ImportLine, Box<Problem>> {
    lines::parse_line(text, Database::ZERO)
}

fn parse_record(text: &str) -> ImportRecord {
    let typed = parse_line(text.as_bytes()).expect("a good line");
    let ImportLine::Put(put) = typed else { panic!("{typed:?} is no key") };
    put
}

fn record_value(put: &ImportRecord) -> &[u8] {
    let ImportContent::Value(value) = &put.content else { panic!("{put:?} is no value") };
    value.as_bytes()
}

#[track_caller]
fn assert_line_refused(text: &str, code: &str, words: &str) {
    let problem = parse_line(text.as_bytes()).expect_err("a broken line");
    assert_eq!(problem.code, code, "{text}: {}", problem.detail);
    assert!(problem.detail.contains(words), "{text}: {}", problem.detail);
}

#[test]
fn import_line_parses_as_one_key_or_one_control_record() {
    let text = parse_record(r#"{"key": "a", "value": "1"}"#);
    assert_eq!((text.key.as_bytes(), record_value(&text)), (&b"a"[..], &b"1"[..]));
    assert_eq!(text.expiry, ImportExpiry::Never);
    let bytes = parse_record(r#"{"key64": "_w", "value64": "AAE", "ttl_ms": 5, "expires_at_ms": 900}"#);
    assert_eq!((bytes.key.as_bytes(), record_value(&bytes)), (&b"\xff"[..], &b"\0\x01"[..]));
    assert_eq!(bytes.expiry, ImportExpiry::At(900), "the deadline counts");
    let left = parse_record(r#"{"key": "a", "value": "", "ttl_ms": 5}"#);
    assert_eq!(left.expiry, ImportExpiry::After(TtlMs(5)));
    assert!(matches!(parse_line(br#"{"cursor": "1.A"}"#), Ok(ImportLine::Cursor)));
    assert!(matches!(parse_line(br#"{"end": {"keys": 3}}"#), Ok(ImportLine::End(End { keys: 3 }))));
    assert!(matches!(parse_line(b" \r"), Ok(ImportLine::Blank)));
    let marked = parse_record("\u{feff}{\"key\": \"a\", \"value\": \"1\"}\r");
    assert_eq!(marked, text, "it was saved with a byte order mark");
    let manifest = br#"{"export": {"format": 1, "of": "a later version"}}"#;
    assert!(matches!(parse_line(manifest), Ok(ImportLine::Manifest(_))));

    let hash = parse_record(r#"{"key": "a", "type": "hash", "items": ["f", 1]}"#);
    assert!(matches!(hash.content, ImportContent::Items(items) if items.len() == 1));
    let more = parse_line(br#"{"key": "a", "type": "zset", "items": ["f", "1.5"], "more": true}"#);
    assert!(matches!(more, Ok(ImportLine::MoreItems(..))));

    assert_line_refused(r#"{"key": "a", "type": "heap", "items": ["a"]}"#, "bad-line", "must be hash");
    assert_line_refused(r#"{"key": "a", "type": "hash", "items": ["a"]}"#, "bad-line", "incomplete");
    assert_line_refused(r#"{"key": "a", "type": "list", "items": []}"#, "bad-line", "empty");
    assert_line_refused(r#"{"key": "a", "type": "zset", "items": ["a", "b"]}"#, "bad-line", "not a valid score");
    assert_line_refused(r#"{"key": "a", "type": "set", "value": "a"}"#, "bad-line", "either a value");
    assert_line_refused(r#"{"key": "a", "type": "stream", "items": ["a"]}"#, "bad-line", "not part");
    assert_line_refused("[]", "bad-line", "not a JSON object");
    assert_line_refused(r#"{"key": "a", "valu"#, "bad-line", "EOF");
    assert_line_refused(r#"{"key": "a", "value": "1", "ttl": "5s"}"#, "bad-line", "ttl");
    assert_line_refused(r#"{"key": "a", "value": "1", "ttl_ms": 0}"#, "bad-line", "ttl_ms");
    assert_line_refused(r#"{"key": "a", "value": "1", "end": {"keys": 1}}"#, "bad-line", "conflicting fields");
    assert_line_refused(r#"{"key": "a"}"#, "bad-value", "value is missing");
    assert_line_refused(r#"{"value": "a"}"#, "bad-key", "key is missing");
    assert_line_refused(r#"{"key": "a", "db": 16, "value": "a"}"#, "bad-line", "db must be");
    assert_line_refused(r#"{"key64": "+", "value": "a"}"#, "bad-key", "base64url");
    let long = format!(r#"{{"key": "{}", "value": ""}}"#, "k".repeat(300_000));
    assert_line_refused(&long, "bad-key", "300000 bytes");
}

#[test]
fn import_refuses_large_values_and_items_by_their_setting() {
    crate::resp::tests::with_node(1, async |node| {
        let most = "v".repeat(1 << 20);
        for (content, setting) in [
            (format!(r#""value": "{most}v""#), "value_bytes_max"),
            (format!(r#""type": "hash", "items": ["{most}", "{most}"]"#), "request_bytes_max"),
        ] {
            let line = parse_line(format!(r#"{{"key": "a", {content}}}"#).as_bytes()).unwrap();
            let problem = lines::check_size(&line, &node, limits::RequestLimits::V0_2).unwrap_err();
            assert!(problem.status == 413 && problem.detail.contains(setting), "{problem:?}");
            assert!(lines::check_size(&line, &node, limits::RequestLimits::DEFAULT).is_ok());
        }
    });
}

#[test]
fn import_converts_expiry_to_a_ttl_and_flags_a_past_one() {
    assert_eq!(ImportExpiry::At(900).remaining_ttl(899), Ok(Some(TtlMs(1))));
    assert_eq!(ImportExpiry::At(900).remaining_ttl(900), Err(AlreadyExpired));
    assert_eq!(ImportExpiry::After(TtlMs(7)).remaining_ttl(900), Ok(Some(TtlMs(7))));
    assert_eq!(ImportExpiry::Never.remaining_ttl(900), Ok(None));
    assert_eq!(ImportExpiry::At(u64::MAX).remaining_ttl(0), Ok(Some(TtlMs(limits::TTL_MS_MAX))));
}

#[test]
fn import_parameters_are_parsed_or_refused() {
    let read = |target: &str, media: &'static str| {
        let mut headers = HeaderMap::new();
        headers.insert("content-type", media.parse().expect("a header"));
        parse_import_request(&target.parse().expect("a target"), &headers)
    };
    let code = |read: Result<ImportParams, Box<Problem>>| read.expect_err("bad input").code;
    let good = read("/v1/import?first_line=7&if_absent=true&timeout=5s", NDJSON);
    let expected = ImportParams {
        db: Database::ZERO,
        first_line: 7,
        if_absent: true,
        restore_attempt: None,
        part: None,
        timeout: Duration::from_secs(5),
    };
    assert_eq!(good, Ok(expected));
    assert!(read("/v1/import", "Application/X-NDJSON; charset=utf-8").is_ok());
    assert_eq!(code(read("/v1/import", "application/json")), "not-ndjson");
    for bad in ["first_line=0", "first_line=x", "if_absent=yes", "first_line=140737488355329"] {
        let target = format!("/v1/import?{bad}");
        assert_eq!(code(read(&target, NDJSON)), "bad-parameter", "{bad}");
    }
    assert_eq!(code(read("/v1/import?ttl=5s", NDJSON)), "unknown-parameter");
}

#[tokio::test(start_paused = true)]
async fn import_lines_are_reassembled_from_any_chunks() {
    let chunks = ["a", "b\n\nc", "d\ne"].map(|chunk| Ok::<_, std::io::Error>(Bytes::from(chunk)));
    let mut lines = ImportLineReader::new(Body::from_stream(stream::iter(chunks)), &ClientMemoryBudget::new(0));
    let deadline = Instant::now() + Duration::from_secs(1);
    for expected in ["ab", "", "cd", "e"] {
        let line = lines.next_line(deadline).await.expect("no error").expect("a line");
        assert_eq!(line, expected);
    }
    assert_eq!(lines.next_line(deadline).await.expect("no error"), None);

    let broken = [Ok(Bytes::from("a\nb")), Err(std::io::Error::other("gone"))];
    let mut lines = ImportLineReader::new(Body::from_stream(stream::iter(broken)), &ClientMemoryBudget::new(0));
    assert_eq!(lines.next_line(deadline).await.expect("it came whole"), Some(Bytes::from("a")));
    assert_eq!(lines.next_line(deadline).await.expect_err("its end is missing").code, "body-incomplete");

    let silent = stream::pending::<Result<Bytes, std::io::Error>>();
    let late = ImportLineReader::new(Body::from_stream(silent), &ClientMemoryBudget::new(0)).next_line(deadline).await;
    assert_eq!(late.expect_err("nothing comes").status, 408);

    let endless = stream::repeat_with(|| Ok::<_, std::io::Error>(Bytes::from(vec![b'x'; 1 << 20])));
    let mut lines = ImportLineReader::new(Body::from_stream(endless), &ClientMemoryBudget::new(0));
    assert_eq!(lines.next_line(deadline).await.expect_err("it never ends").code, "too-large");
}

#[tokio::test(start_paused = true)]
async fn imports_take_turns_without_timing_out() {
    let budget = ClientMemoryBudget::new(0);
    let mut others = MemoryReservation::empty(&budget);
    assert!(others.try_resize(budget.bytes / 2), "that leaves room for one window");
    let [mut first, mut second] = [(); 2].map(|()| ImportLineReader::new("line\n".repeat(1_000).into(), &budget));
    let (began, second_s) = (Instant::now(), Duration::from_secs(1));
    assert!(first.next_line(began + second_s).await.expect("it is free").is_some());
    let waiting = async { (second.next_line(began + second_s).await, began.elapsed().as_secs()) };
    let (waited, ()) = tokio::join!(waiting, async {
        sleep(9 * second_s).await;
        first.release_memory_if_buffer_small();
    });
    assert_eq!(waited, (Ok(Some("line".into())), 9));
}

#[test]
fn import_writes_one_line_per_key_and_counts_all() {
    let put = |value: &str, expiry: ImportExpiry| {
        let value = Value::try_from(Bytes::from(value.to_owned())).expect("short");
        let (key, content) = (Key::try_from(Bytes::from("a")), ImportContent::Value(value));
        ImportRecord { key: key.expect("short"), content, expiry }
    };
    let gone = ImportExpiry::At(900);
    let take = |if_absent, puts: Vec<ImportRecord>| {
        let mut window = ImportLineBatch::default();
        for (put, line) in puts.into_iter().zip(5..) {
            window.add_record(put, line, if_absent, 1_000);
        }
        let latest = window.puts.into_values().next().expect("one key");
        let value = String::from_utf8(record_value(&latest.put).to_vec()).expect("text");
        (value, latest.first_line, latest.last_line, latest.others)
    };
    let one = || vec![put("1", ImportExpiry::Never), put("2", ImportExpiry::Never), put("3", gone)];
    let last = take(false, one());
    assert_eq!(
        last,
        ("2".into(), 5, 7, vec![ImportLineOutcome::Stored, ImportLineOutcome::Expired]),
        "the last that lives"
    );
    let first = take(true, one());
    assert_eq!(
        first,
        ("1".into(), 5, 7, vec![ImportLineOutcome::Kept, ImportLineOutcome::Expired]),
        "the first that lives"
    );
    let late = take(true, vec![put("1", gone), put("2", ImportExpiry::Never)]);
    assert_eq!(late, ("2".into(), 5, 6, vec![ImportLineOutcome::Expired]));
}

fn open_collection(key: Key, expiry: ImportExpiry, result: Option<ImportLineOutcome>) -> OpenImportCollection {
    OpenImportCollection { key, expiry, result, first_line: 1, is_staged: false, may_be_empty: false }
}

#[test]
fn later_key_replaces_a_continued_collection_of_its_name() {
    let line = br#"{"key": "a", "type": "list", "items": ["1"], "more": true}"#;
    let Ok(ImportLine::MoreItems(key, items, expiry)) = parse_line(line) else { panic!("it is more") };
    let later = parse_record(r#"{"key": "a", "type": "list", "items": ["2"]}"#);
    let mut window = ImportLineBatch::default();
    window.add_more_items(open_collection(key, expiry, Some(ImportLineOutcome::Stored)), items, 5);
    window.add_record(later.clone(), 6, false, 1_000);
    let latest = window.puts.into_values().next().expect("one key");
    assert_eq!((latest.put, latest.more, latest.others.len()), (later, false, 0));
}

#[test]
fn a_partial_import_is_not_marked_retryable() {
    let done = |stored| ImportAnswer { lines: 9, stored, ..ImportAnswer::default() };
    let busy = || *ErrorCode::NoLeader.with_detail("shard 2 has none");
    let stopped = |stored| add_import_progress(busy(), &done(stored), 10);
    let (none, some) = (stopped(0), stopped(1));
    assert_eq!((none.status, &*none.code, none.retry), (503, "no-leader", Retry::Safe));
    assert_eq!((some.status, &*some.code, some.retry), (409, "import-stopped", Retry::Never));
    assert!(some.detail.starts_with("line 10: shard 2 has none; all lines before"), "{some:?}");
    let late = *ErrorCode::BodyTimeout.with_detail("it did not come");
    assert_eq!(add_import_progress(late, &done(1), 10).status, 409, "programs try again after a 408, too");
    let broken = add_import_progress(*bad_line_error("it is no JSON".to_owned()), &done(1), 10);
    assert_eq!((broken.status, &*broken.code), (400, "bad-line"));
}

/// A collection of several lines is one key, also where a window ends among them.
#[test]
fn import_joins_items_of_several_lines_into_one_collection() {
    let ImportLine::Put(first) = parse_line(br#"{"key": "a", "type": "set", "items": ["1"]}"#).expect("it is read")
    else {
        panic!("it is a key")
    };
    let more = || {
        let line = br#"{"key": "a", "type": "set", "items": ["2"], "more": true}"#;
        let Ok(ImportLine::MoreItems(key, items, _)) = parse_line(line) else { panic!("it is more") };
        (key, items)
    };
    let last = |result| open_collection(more().0, ImportExpiry::Never, result);
    let items = |window: &ImportLineBatch| {
        let latest = window.puts.values().next()?;
        let ImportContent::Items(items) = &latest.put.content else { panic!("these are items") };
        Some((items.len(), latest.more, latest.last_line))
    };
    let mut window = ImportLineBatch::default();
    window.add_record(first.clone(), 5, false, 1_000);
    window.add_more_items(last(None), more().1, 6);
    assert_eq!(items(&window), Some((2, false, 6)));
    // Of a key that was there, and is to stay, nothing is added to the first.
    window.add_record(first, 7, true, 1_000);
    window.add_more_items(last(None), more().1, 8);
    assert_eq!(items(&window), Some((2, false, 8)));

    let mut next = ImportLineBatch::default();
    next.add_more_items(last(Some(ImportLineOutcome::Kept)), more().1, 6);
    assert_eq!(items(&next), None, "it stays as it was");
    next.add_more_items(last(Some(ImportLineOutcome::Stored)), more().1, 7);
    next.add_more_items(last(Some(ImportLineOutcome::Stored)), more().1, 8);
    assert_eq!(items(&next), Some((2, true, 8)));
}
