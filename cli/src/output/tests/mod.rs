use bytes::Bytes;
use steadfast_client::api::command::Word;
use steadfast_client::api::incr::IncrAnswer;
use steadfast_client::api::list::{ListAnswer, ListItem};
use steadfast_client::api::many::{Item, ItemOutcome, ManyAnswer};
use steadfast_client::api::number::Exact;
use steadfast_client::api::ops::{DeleteResult, GetResult, OpResult};
use steadfast_client::api::txn::TxnAnswer;
use steadfast_client::command::Commanded;
use steadfast_client::incr::Counted;
use steadfast_client::kv::{Facts, Found};
use steadfast_client::txn::Transacted;

use super::*;

mod cluster;
mod membership;
mod report;

const PIPE: TerminalStyle = TerminalStyle { is_terminal: false, colour: false, unicode: false, width: None };
const TERMINAL: TerminalStyle = TerminalStyle { is_terminal: true, ..PIPE };

fn sample_metadata() -> Facts {
    Facts {
        shard: 1,
        node: 3,
        leader: Some(2),
        term: "5.2".to_owned(),
        applied: 41,
        log_time_ms: 1_700_000_000_000,
        consistency: "linearizable".to_owned(),
        staleness_ms: None,
        map_epoch: 1,
    }
}

fn read_output(value: &'static [u8], meta: bool) -> CliCommandResult {
    let found = Found { value: Bytes::from_static(value), etag: "\"7\"".to_owned(), revision: 7, expires_in_ms: None };
    CliCommandResult::Read { key: b"k".to_vec(), read: Read { found: Some(found), facts: sample_metadata() }, meta }
}

fn render_to_bytes(output: &CliCommandResult, format: OutputFormat, style: TerminalStyle) -> Vec<u8> {
    let mut out = Vec::new();
    output.write(format, style, &mut out).expect("a vector takes all");
    out
}

#[test]
fn a_value_is_printed_byte_for_byte() {
    let value = b"\x00\xff\r\n\x1b[31m";
    for format in [OutputFormat::Table, OutputFormat::Raw] {
        assert_eq!(render_to_bytes(&read_output(value, false), format, PIPE), value);
    }
}

#[test]
fn terminal_output_escapes_control_characters() {
    let value = "gr\u{fc}n\u{1b}[31m\r\n\u{9b}2J".as_bytes();
    let shown = "gr\u{fc}n\\x1b[31m\r\n\\u{9b}2J\n".as_bytes();
    let output = read_output(value, false);
    assert_eq!(render_to_bytes(&output, OutputFormat::Table, TERMINAL), shown);
    assert_eq!(render_to_bytes(&output, OutputFormat::Table, PIPE), value);
    assert_eq!(render_to_bytes(&output, OutputFormat::Raw, TERMINAL), shown.trim_ascii_end());
    assert!(render_to_bytes(&output, OutputFormat::Json, TERMINAL).windows(6).any(|it| it == b"\\u009b"));
    let key = Some("\u{e9}\u{7}".to_owned());
    let items = vec![ListItem { key, value: Some("a\nb".into()), ..ListItem::default() }];
    let answer = ListAnswer { items, ..ListAnswer::default() };
    let listed = |values| CliCommandResult::Keys(KeyCommandOutput::Listed { answer: answer.clone(), values });
    let shown = render_to_bytes(&listed(false), OutputFormat::Table, TERMINAL);
    assert_eq!(shown, "\u{e9}\\x07\n".as_bytes());
    let table = String::from_utf8(render_to_bytes(&listed(true), OutputFormat::Table, TERMINAL)).expect("text");
    assert!(table.contains("\u{e9}\\x07") && table.contains("a\\nb"), "{table}");
}

#[test]
fn cli_raw_output_of_many_keys_is_their_value_bytes() {
    let item = |value: Option<&str>, value64: Option<&str>, status| {
        let (value, value64) = (value.map(str::to_owned), value64.map(str::to_owned));
        let found = value.is_some() || value64.is_some();
        let result = GetResult { found, value, value64, ..GetResult::default() };
        let result = Some(OpResult::Get(result));
        let outcome = ItemOutcome::Applied;
        Item { status, outcome, applied: None, shard: None, result, problem: None }
    };
    let (text, absent) = (item(Some("a\n"), None, 200), item(None, None, 404));
    let bytes = item(None, Some("AP8"), 200);
    let raw = |results: &[&Item]| {
        let answer = ManyAnswer { results: results.iter().copied().cloned().collect() };
        let keys = vec![b"k".to_vec(); results.len()];
        let output = CliCommandResult::Keys(KeyCommandOutput::MultiGet { keys, answer });
        (render_to_bytes(&output, OutputFormat::Raw, PIPE), output.exit_code())
    };
    assert_eq!(raw(&[&bytes]), (b"\0\xff".to_vec(), Exit::Done));
    assert_eq!(raw(&[&absent]), (Vec::new(), Exit::NotFound));
    assert_eq!(raw(&[&text, &absent, &text]), (b"a\n\0\0a\n".to_vec(), Exit::NotFound));
}

#[test]
fn command_reply_is_printed_part_by_part() {
    let text = |text: &str| Word::Text(text.to_owned());
    let check = |result: Word, pipe: &[u8], terminal: &[u8], raw: &[u8], exit| {
        let output =
            CliCommandResult::Keys(KeyCommandOutput::CommandReply(Commanded { result, facts: sample_metadata() }));
        assert_eq!(render_to_bytes(&output, OutputFormat::Table, PIPE), pipe);
        assert_eq!(render_to_bytes(&output, OutputFormat::Table, TERMINAL), terminal);
        assert_eq!(render_to_bytes(&output, OutputFormat::Raw, PIPE), raw);
        assert!(!render_to_bytes(&output, OutputFormat::Raw, TERMINAL).contains(&0x1b));
        assert_eq!((output.exit_code(), output.stderr_message().is_some()), (exit, exit != Exit::Done));
    };
    check(Word::Nil, b"", b"", b"", Exit::NotFound);
    check(Word::Integer(-1), b"-1\n", b"-1\n", b"-1", Exit::Done);
    check(text("\x1b[2J"), b"\x1b[2J\n", b"\\x1b[2J\n", b"\x1b[2J", Exit::Done);
    let list = Word::List(vec![text("a"), Word::Nil, Word::List(vec![Word::of(b"\xff")])]);
    let shown = b"a\n(not there)\n";
    let terminal = [&shown[..], b"\\xff\n"].concat();
    check(list, &[&shown[..], b"\xff\n"].concat(), &terminal, b"a\0\0\xff", Exit::Done);
}

#[test]
fn trailing_newline_is_added_only_on_a_terminal() {
    assert_eq!(render_to_bytes(&read_output(b"v", false), OutputFormat::Table, TERMINAL), b"v\n");
    assert_eq!(render_to_bytes(&read_output(b"v\n", false), OutputFormat::Table, TERMINAL), b"v\n");
    assert_eq!(render_to_bytes(&read_output(b"v", false), OutputFormat::Table, PIPE), b"v");
    assert_eq!(render_to_bytes(&read_output(b"v", false), OutputFormat::Raw, TERMINAL), b"v");
}

#[test]
fn cli_json_output_keeps_bytes_and_large_numbers() {
    let json = |output: &CliCommandResult| -> Value {
        serde_json::from_slice(&render_to_bytes(output, OutputFormat::Json, PIPE)).expect("JSON")
    };
    let text = json(&read_output(b"v", false));
    assert_eq!((&text["key"], &text["value"]), (&json!("k"), &json!("v")));
    assert_eq!(text["revision"], json!("7"));
    let bytes = json(&read_output(b"\xff", false));
    assert_eq!((bytes.get("value"), &bytes["value64"]), (None, &json!("_w")));
    assert_eq!(json(&read_output(b"v", true)).get("value"), None);
}

#[test]
fn missing_key_prints_nothing_and_exits_with_3() {
    let read = Read { found: None, facts: sample_metadata() };
    let output = CliCommandResult::Read { key: b"a\xff".to_vec(), read, meta: false };
    assert!(render_to_bytes(&output, OutputFormat::Table, TERMINAL).is_empty());
    assert!(render_to_bytes(&output, OutputFormat::Raw, TERMINAL).is_empty());
    assert_eq!(output.stderr_message().as_deref(), Some("there is no key a\\xff"));
    assert_eq!(output.exit_code(), Exit::NotFound);
}

#[test]
fn writes_print_the_new_version() {
    let stored =
        Stored { created: true, etag: "\"7\"".to_owned(), revision: 7, expires_in_ms: None, facts: sample_metadata() };
    let output = CliCommandResult::Stored { key: b"k".to_vec(), stored };
    assert_eq!(render_to_bytes(&output, OutputFormat::Table, PIPE), b"created, now version \"7\"\n");
    assert_eq!(render_to_bytes(&output, OutputFormat::Raw, PIPE), b"\"7\"");
    let deleted = Deleted { existed: false, revision: 7, facts: sample_metadata() };
    let output = CliCommandResult::Deleted { key: b"k".to_vec(), deleted };
    assert_eq!(render_to_bytes(&output, OutputFormat::Table, PIPE), b"was not there\n");
    assert_eq!(output.exit_code(), Exit::Done);
}

#[test]
fn cli_get_with_meta_prints_etag_node_leader_and_term() {
    let text = String::from_utf8(render_to_bytes(&read_output(b"v", true), OutputFormat::Table, PIPE)).expect("text");
    for (name, value) in [("etag", "\"7\""), ("answered by", "n3"), ("leader", "n2"), ("term", "5.2")] {
        let line = text.lines().find(|line| line.trim_start().starts_with(name)).expect(name);
        assert!(line.trim_end().ends_with(value), "{line}");
    }
}

#[test]
fn incr_prints_the_value_and_json_adds_its_version() {
    let answer = IncrAnswer { value: Exact(i64::MIN), created: true, revision: Exact(7), expires_in_ms: Some(9) };
    let counted = Counted { answer, facts: sample_metadata() };
    let output = CliCommandResult::Keys(KeyCommandOutput::Incremented { key: b"k".to_vec(), counted });
    assert_eq!(render_to_bytes(&output, OutputFormat::Table, PIPE), b"-9223372036854775808\n");
    assert_eq!(render_to_bytes(&output, OutputFormat::Raw, PIPE), b"-9223372036854775808");
    let json: Value = serde_json::from_slice(&render_to_bytes(&output, OutputFormat::Json, PIPE)).expect("JSON");
    assert_eq!(json["value"], json!("-9223372036854775808"), "a string keeps its digits");
    assert_eq!((&json["revision"], &json["key"]), (&json!("7"), &json!("k")));
}

#[test]
fn a_transaction_without_a_common_version_says_whether_it_wrote() {
    for (existed, summary) in [(true, "applied across shards"), (false, "nothing changed")] {
        let results = vec![OpResult::Delete(DeleteResult { existed })];
        let answer = TxnAnswer { succeeded: true, revision: None, results };
        let output =
            CliCommandResult::Keys(KeyCommandOutput::Transaction(Transacted { answer, facts: sample_metadata() }));
        let table = String::from_utf8(render_to_bytes(&output, OutputFormat::Table, PIPE)).unwrap();
        assert!(table.contains(summary), "{table}");
    }
}
