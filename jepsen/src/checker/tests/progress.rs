//! Progress while node 1 is half alive. The bound is 8 s.

use serde_json::json;

use super::histories::{HistoryBuilder, new_history};
use crate::checker::{CheckerSettings, check_history};
use crate::report::render_html_report;

const STALL: &str = r#"{"name":"disk-stall","nodes":[1]}"#;

/// Ends the stall. One writer never waits long, and the other got its answers at these times.
fn heal(history: HistoryBuilder, watched_ms: u64, acknowledged_ms: &[u64]) -> HistoryBuilder {
    let steady: Vec<_> = (0..watched_ms).step_by(500).collect();
    let writers = json!([
        { "node": 2, "shard": 1, "acknowledged_ms": steady },
        { "node": 3, "shard": 2, "acknowledged_ms": acknowledged_ms, "last_error": "no leader" },
    ]);
    let progress = json!({ "watched_ms": watched_ms, "writers": writers });
    history.at_ms(20_000).fault("heal", &json!({ "name": "disk-stall", "bit": true, "progress": progress }).to_string())
}

#[test]
fn progress_checker_finds_a_long_wait_at_the_start_in_the_middle_and_at_the_end() {
    for (acknowledged_ms, verdict, why) in [
        (&[8_000][..], "valid", ""),
        (&[4_000], "valid", ""),
        (&[8_001], "outage", "n3 took no write for shard 2 for 8001 ms during the disk-stall of n1 at 0 ms"),
        (&[1_000, 9_500, 11_000], "outage", "for 8500 ms"),
        (&[1_000, 3_000], "outage", "for 9000 ms"),
        (&[], "outage", "its last error: no leader"),
    ] {
        heal(new_history().fault("fault", STALL), 12_000, acknowledged_ms).assert_verdict("progress", verdict, why);
    }
}

#[test]
fn progress_is_unknown_after_a_fault_that_was_too_short_or_had_no_writers() {
    heal(new_history().fault("fault", STALL), 8_000, &[]).assert_verdict("progress", "unknown", "more than 8000 ms");
    let unwatched = r#"{"name":"disk-stall","progress":{"watched_ms":12000,"writers":[]}}"#;
    new_history().fault("fault", STALL).fault("heal", unwatched).assert_verdict("progress", "unknown", "were well");
}

#[test]
fn only_a_second_fault_at_the_same_time_excuses_an_outage() {
    let (kill, reshard) = (r#"{"name":"kill","nodes":[2]}"#, r#"{"name":"reshard"}"#);
    for (history, verdict) in [
        (new_history().fault("fault", STALL).fault("fault", kill).fault("heal", kill), "unknown"),
        (new_history().fault("fault", kill).fault("fault", STALL), "unknown"),
        (new_history().fault("fault", kill).fault("heal", kill).fault("fault", STALL), "outage"),
        (new_history().fault("fault", STALL).fault("fault", reshard), "outage"),
    ] {
        heal(history, 12_000, &[]).assert_verdict("progress", verdict, "");
    }
    assert_eq!(new_history().fault("fault", kill).fault("heal", kill).finding_of("progress"), None);
}

#[test]
fn outage_outranks_too_little_coverage_and_heads_the_report() {
    let history = heal(new_history().fault("fault", STALL), 12_000, &[]).build();
    let results = check_history(&history, &CheckerSettings::default());
    assert!(results.findings.iter().any(|it| it.verdict.as_str() == "unknown"), "{results:?}");
    let page = render_html_report(&history, &results, &serde_json::Value::Null);
    assert!(page.contains("<h1>outage</h1>") && page.contains("n3 took no write for shard 2"), "{page}");
}

#[test]
fn violation_outranks_an_outage() {
    let lost = new_history()
        .ok_op(r#""f":"write","key":"k","value":1"#, r#""revision":1"#)
        .ok_op(r#""f":"read","key":"k""#, r#""value":null"#);
    let history = heal(lost.fault("fault", STALL), 12_000, &[]).build();
    assert_eq!(check_history(&history, &CheckerSettings::default()).verdict.as_str(), "invalid");
}
