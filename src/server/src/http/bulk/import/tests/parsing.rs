//! Tests of how an import reads its lines and joins them into keys.

use steadfast_backup::lines::import::{AlreadyExpired, ImportExpiry};
use steadfast_codec::types::{TtlMs, Value};

use super::*;
use crate::listener::MemoryReservation;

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
    let most = "v".repeat(1 << 20);
    for (content, setting) in [
        (format!(r#""value": "{most}v""#), "value_bytes_max"),
        (format!(r#""type": "hash", "items": ["{most}", "{most}"]"#), "request_bytes_max"),
    ] {
        let line = parse_line(format!(r#"{{"key": "a", {content}}}"#).as_bytes()).unwrap();
        let problem = lines::check_size(&line, limits::RequestLimits::LOWEST).unwrap_err();
        assert!(problem.status == 413 && problem.detail.contains(setting), "{problem:?}");
        assert!(lines::check_size(&line, limits::RequestLimits::DEFAULT).is_ok());
    }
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
        keeps_expiry: false,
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
        first.release_memory_if_buffer_small(0);
    });
    assert_eq!(waited, (Ok(Some("line".into())), 9));
}

#[tokio::test(start_paused = true)]
async fn a_slow_keyed_import_holds_memory_only_for_what_it_has_sent() {
    let budget = ClientMemoryBudget::new(0);
    let mut lines = ImportLineReader::new("line\n".repeat(10_000).into(), &budget).reserving_by_need();
    assert!(lines.next_line(Instant::now() + Duration::from_secs(1)).await.expect("it is free").is_some());
    assert!((50_000..500_000).contains(&budget.held_bytes()), "{}", budget.held_bytes());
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
