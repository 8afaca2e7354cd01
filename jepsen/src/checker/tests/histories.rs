//! Minimal valid and invalid histories for each checker.

use std::collections::BTreeSet;

use crate::checker::coverage::{JepsenCoverageMinimums, check_coverage};
use crate::checker::{CheckerFinding, CheckerSettings, CheckerVerdict, check_history};
use crate::history::{HistoryEvent, InvokeCompletionPairer, OperationHistory, ReadMode};

#[derive(Default)]
pub(super) struct HistoryBuilder {
    pub(super) pairing: InvokeCompletionPairer,
    index: u64,
    ms: u64,
}

impl HistoryBuilder {
    pub(super) fn at_ms(mut self, ms: u64) -> Self {
        self.ms = ms;
        self
    }

    /// Adds an event; the time goes on by 1 ms.
    pub(super) fn event(mut self, members: &str) -> Self {
        let (index, time) = (self.index, self.ms * 1_000_000);
        let line = format!("{{\"index\":{index},\"time\":{time},{members}}}");
        let event: HistoryEvent = serde_json::from_str(&line).expect(&line);
        self.pairing.add_event(event).expect(&line);
        (self.index, self.ms) = (self.index + 1, self.ms + 1);
        self
    }

    /// Adds an operation that completes at once. `both`: the fields of both events; `end`: those of the completion.
    pub(super) fn ok_op(self, both: &str, end: &str) -> Self {
        let invoked = self.event(&format!("\"process\":1,\"type\":\"invoke\",{both}"));
        // The value that was read replaces the one that was asked with.
        let comma = if end.is_empty() { "" } else { "," };
        invoked.event(&format!("\"process\":1,\"type\":\"ok\",{both}{comma}{end}"))
    }

    pub(super) fn fault(self, function: &str, fault: &str) -> Self {
        self.event(&format!("\"process\":\"nemesis\",\"type\":\"info\",\"f\":\"{function}\",\"fault\":{fault}"))
    }

    pub(super) fn build(self) -> OperationHistory {
        self.pairing.finish()
    }

    pub(super) fn finding_of(self, checker: &str) -> Option<CheckerFinding> {
        let results = check_history(&self.build(), &CheckerSettings::default());
        results.findings.into_iter().find(|finding| finding.checker == checker)
    }

    #[track_caller]
    pub(super) fn assert_verdict(self, checker: &str, word: &str, why: &str) {
        let found = self.finding_of(checker).expect("it has something to say");
        assert_eq!(found.verdict.as_str(), word, "{found:?}");
        let said = match &found.verdict {
            CheckerVerdict::Valid => "",
            CheckerVerdict::Invalid(found) => &found.why,
            CheckerVerdict::Outage(why) | CheckerVerdict::Unknown(why) => why,
        };
        assert!(said.contains(why), "{said}");
    }
}

pub(super) fn new_history() -> HistoryBuilder {
    HistoryBuilder::default()
}

pub(super) const WRITE_1: &str = r#""f":"write","key":"k","value":1"#;
const WRITE_2: &str = r#""f":"write","key":"k","value":2"#;
pub(super) const READ: &str = r#""f":"read","key":"k""#;
pub(super) const LEASE: &str = r#""f":"read","key":"k","mode":"lease""#;
const STALE: &str = r#""f":"read","key":"k","mode":"stale""#;

/// The metadata of a response from shard 1.
pub(super) fn metadata_json(revision: u64, applied: u64, log_time: u64) -> String {
    let revision = if revision == 0 { String::new() } else { format!("\"revision\":{revision},") };
    format!("\"shard\":1,{revision}\"applied\":{applied},\"log_time_ms\":{log_time}")
}

pub(super) fn read_result_json(value: u64, revision: u64, applied: u64, log_time: u64) -> String {
    let value = if value == 0 { "null".to_owned() } else { value.to_string() };
    format!("\"value\":{value},{}", metadata_json(revision, applied, log_time))
}

#[test]
fn stale_lease_read_fails_the_lease_checker_not_the_linearizable_one() {
    let written = || new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10)).ok_op(WRITE_2, &metadata_json(2, 2, 20));
    let right = || written().ok_op(LEASE, &read_result_json(2, 2, 2, 21));
    right().assert_verdict("lease", "valid", "");
    let wrong = || written().ok_op(LEASE, &read_result_json(1, 1, 1, 11));
    wrong().assert_verdict("lease", "invalid", "a read missed a write");
    wrong().assert_verdict("linearizable", "valid", "");
    wrong().assert_verdict("monotonic", "invalid", "the count of shard 1 goes back from 2 to 1");
    // An answer that promises more is held to that.
    let invoke = format!("\"process\":2,\"type\":\"invoke\",{LEASE}");
    let facts = read_result_json(1, 1, 1, 11);
    let ok = format!("\"process\":2,\"type\":\"ok\",{READ},\"mode\":\"linearizable\",{facts}");
    written().event(&invoke).event(&ok).assert_verdict("linearizable", "invalid", "a read missed a write");
}

#[test]
fn checker_rejects_a_read_served_weaker_than_requested() {
    let invoke = r#""process":1,"type":"invoke","f":"read","key":"k","mode":"linearizable""#;
    let ok = r#""process":1,"type":"ok","f":"read","key":"k","value":null,"mode":"stale""#;
    new_history().event(invoke).event(ok).assert_verdict("linearizable", "invalid", "promises less");
}

#[test]
fn checker_finds_downgraded_lease_reads() {
    let answered = |mode: &str| {
        let invoke = format!("\"process\":2,\"type\":\"invoke\",{LEASE}");
        let (written, facts) = (metadata_json(1, 1, 10), read_result_json(1, 1, 1, 10));
        let ok = format!("\"process\":2,\"type\":\"ok\",{READ},\"mode\":\"{mode}\",\"staleness_ms\":5,{facts}");
        new_history().ok_op(WRITE_1, &written).event(&invoke).event(&ok)
    };
    answered("stale").assert_verdict("lease", "invalid", "promises less than was asked for");
    answered("linearizable").assert_verdict("lease", "valid", "");
}

#[test]
fn checker_finds_wrong_versions_even_if_values_are_right() {
    let written = || new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10)).ok_op(WRITE_2, &metadata_json(2, 2, 20));
    written().assert_verdict("certificate", "valid", "");
    let lied = || written().ok_op(READ, &read_result_json(2, 1, 2, 21));
    lied().assert_verdict("linearizable", "valid", "");
    lied().assert_verdict("certificate", "invalid", "different versions of one value");
    let twice = new_history()
        .ok_op(WRITE_1, &metadata_json(1, 1, 10))
        .ok_op(r#""f":"write","key":"other","value":9"#, &metadata_json(1, 1, 11));
    twice.assert_verdict("certificate", "invalid", "two mutations of shard 1 have the revision 1");
    let deleted = |end: &str| {
        let other = r#""f":"write","key":"other","value":9"#;
        let deleted = new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10)).ok_op(r#""f":"delete","key":"k""#, end);
        deleted.ok_op(other, &metadata_json(2, 2, 12))
    };
    deleted(&metadata_json(2, 2, 11)).assert_verdict(
        "certificate",
        "invalid",
        "mutations of shard 1 have the revision 2",
    );
    // One that found nothing is no mutation.
    deleted(&metadata_json(0, 2, 11)).assert_verdict("certificate", "valid", "");
    new_history().ok_op(WRITE_1, &metadata_json(2, 1, 10)).assert_verdict(
        "certificate",
        "invalid",
        "its revision is 2",
    );
    new_history().ok_op(WRITE_1, "").assert_verdict("certificate", "unknown", "no answer names a revision");
}

#[test]
fn checker_rejects_a_stale_read_older_than_it_declares() {
    let aged = |at: u64, age: u64, read: String| {
        let written =
            new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10)).ok_op(WRITE_2, &metadata_json(2, 2, 20)).at_ms(at);
        written.ok_op(STALE, &format!("{read},\"staleness_ms\":{age}"))
    };
    aged(1_000, 980, read_result_json(1, 1, 1, 10)).assert_verdict("stale", "valid", "");
    aged(1_000, 900, read_result_json(1, 1, 1, 10)).assert_verdict("stale", "invalid", "admits 900 ms misses");
    aged(1_000, 900, read_result_json(0, 0, 1, 10)).assert_verdict("stale", "invalid", "admits 900 ms misses");
    // Without counts it is the values that tell.
    aged(1_000, 900, "\"value\":1".to_owned()).assert_verdict("stale", "invalid", "admits 900 ms misses");
    aged(1_000, 980, "\"value\":1".to_owned()).assert_verdict("stale", "valid", "");
    aged(1_000, 0, read_result_json(2, 2, 2, 20)).assert_verdict("stale", "valid", "");
    aged(1_000, 0, read_result_json(7, 2, 2, 20)).assert_verdict("stale", "invalid", "nobody wrote");
    let early = new_history().ok_op(STALE, r#""value":1,"staleness_ms":5"#).ok_op(WRITE_1, &metadata_json(1, 1, 10));
    early.assert_verdict("stale", "invalid", "before its write had begun");
    new_history().ok_op(STALE, &read_result_json(0, 0, 0, 1)).assert_verdict("stale", "unknown", "do not say how old");
    // It is no matter of the others.
    let finding = aged(1_000, 980, read_result_json(1, 1, 1, 10)).finding_of("linearizable").expect("writes are");
    assert_eq!(finding.verdict, CheckerVerdict::Valid);
}

#[test]
fn checker_rejects_a_stale_miss_without_a_possible_removal() {
    // Every count is as it should be: it is the values that tell.
    let gone = |before: HistoryBuilder| {
        let written = before.at_ms(20).ok_op(WRITE_2, &metadata_json(2, 2, 20)).at_ms(1_000);
        written.ok_op(STALE, &format!("{},\"staleness_ms\":900", read_result_json(0, 0, 9, 20)))
    };
    let delete = r#""f":"delete","key":"k""#;
    let for_a_while = &format!("{WRITE_1},\"ttl_ms\":100");
    let open = |what: &str| new_history().event(&format!("\"process\":2,\"type\":\"invoke\",{what}"));
    gone(new_history()).assert_verdict("stale", "invalid", "admits 900 ms misses");
    gone(open(WRITE_1)).assert_verdict("stale", "invalid", "admits 900 ms misses");
    // What had ended before the write began was overwritten.
    gone(new_history().ok_op(delete, &metadata_json(1, 1, 10))).assert_verdict(
        "stale",
        "invalid",
        "admits 900 ms misses",
    );
    gone(new_history().ok_op(for_a_while, &metadata_json(1, 1, 10))).assert_verdict(
        "stale",
        "invalid",
        "admits 900 ms misses",
    );
    for what in [delete, for_a_while] {
        gone(open(what)).assert_verdict("stale", "valid", "");
        let grounds = gone(open(what)).finding_of("stale").expect("it says something").evidence;
        assert!(grounds.contains("1 absences that a deletion or a ttl may explain"), "{grounds}");
    }
    // What began later explains nothing.
    let late = gone(new_history()).ok_op(delete, &metadata_json(10, 10, 30));
    late.assert_verdict("stale", "invalid", "admits 900 ms misses");
    let written =
        new_history().ok_op(WRITE_2, &metadata_json(1, 1, 10)).ok_op(delete, &metadata_json(2, 2, 20)).at_ms(1_000);
    let deleted = written.ok_op(STALE, &format!("{},\"staleness_ms\":900", read_result_json(0, 0, 2, 20)));
    deleted.assert_verdict("stale", "valid", "");
}

#[test]
fn checker_demands_an_evicted_key_stay_absent_until_rewritten() {
    let said = |script: HistoryBuilder, evicts: bool, checker: &str| {
        let minima = JepsenCoverageMinimums { ok: 1, evictions: 1, ..JepsenCoverageMinimums::default() };
        let found = check_history(&script.build(), &CheckerSettings { evicts, minima, ..CheckerSettings::default() });
        let finding = found.findings.into_iter().find(|finding| finding.checker == checker);
        finding.expect("it has something to say").verdict.as_str()
    };
    let written = || new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10)).at_ms(1_000);
    let gone = || written().ok_op(READ, &read_result_json(0, 0, 2, 20));
    assert_eq!(said(gone(), false, "linearizable"), "invalid");
    for checker in ["linearizable", "certificate", "coverage"] {
        assert_eq!(said(gone(), true, checker), "valid", "{checker}");
    }
    let again = || gone().ok_op(WRITE_2, &metadata_json(3, 3, 30)).ok_op(READ, &read_result_json(2, 3, 3, 31));
    assert_eq!(said(again(), true, "linearizable"), "valid");
    let back = || gone().ok_op(READ, &read_result_json(1, 1, 2, 21));
    assert_eq!(said(back(), true, "linearizable"), "invalid");
    let stale = || written().ok_op(STALE, &format!("{},\"staleness_ms\":5", read_result_json(0, 0, 2, 20)));
    assert_eq!([true, false].map(|evicts| said(stale(), evicts, "stale")), ["valid", "invalid"]);
    // A deletion explains it, too: it shows no eviction.
    let deleted = || written().ok_op(r#""f":"delete","key":"k""#, &metadata_json(2, 2, 11));
    let deleted = deleted().ok_op(READ, &read_result_json(0, 0, 2, 20));
    assert_eq!(said(deleted, true, "coverage"), "unknown");
}

#[test]
fn checker_rejects_a_shard_clock_that_goes_back() {
    let back = new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10)).ok_op(READ, &read_result_json(1, 1, 1, 9));
    back.assert_verdict("monotonic", "invalid", "the clock of shard 1 goes back from 10 to 9");
    // Those that overlap have no order.
    let invoke = r#""process":2,"type":"invoke","f":"read","key":"k""#;
    let ok = format!("\"process\":2,\"type\":\"ok\",\"f\":\"read\",\"key\":\"k\",{}", read_result_json(0, 0, 0, 9));
    let overlap = new_history().event(invoke).ok_op(WRITE_1, &metadata_json(1, 1, 10)).event(&ok);
    overlap.assert_verdict("monotonic", "valid", "");
}

#[test]
fn checker_judges_key_expiry_by_log_time() {
    let with_ttl = format!("{WRITE_1},\"ttl_ms\":100");
    let written = || new_history().ok_op(&with_ttl, &metadata_json(1, 1, 1_000));
    let gone = || written().ok_op(READ, &read_result_json(0, 0, 1, 1_100));
    gone().assert_verdict("ttl", "valid", "");
    gone().assert_verdict("linearizable", "valid", "");
    let seen = |log_time| written().ok_op(READ, &read_result_json(1, 1, 1, log_time));
    seen(1_099).assert_verdict("ttl", "unknown", "no key was read after it had expired");
    seen(1_100).assert_verdict("ttl", "invalid", "0 ms past its deadline");
    let early = written().ok_op(READ, &read_result_json(0, 0, 1, 1_050));
    early.assert_verdict("ttl", "invalid", "gone 50 ms before its deadline");
    let deleted = written().ok_op(r#""f":"delete","key":"k""#, &metadata_json(2, 2, 1_010));
    let deleted = deleted.ok_op(READ, &read_result_json(0, 0, 2, 1_050));
    deleted.assert_verdict("ttl", "unknown", "no key was read");
    // Of an open write nobody knows the deadline; that it comes back is wrong all the same.
    let open = format!("\"process\":2,\"type\":\"invoke\",{with_ttl}");
    let risen = new_history().event(&open).ok_op(READ, &read_result_json(1, 1, 1, 1_000));
    let risen = risen.ok_op(READ, &read_result_json(0, 0, 1, 1_200)).ok_op(READ, &read_result_json(1, 1, 1, 1_300));
    risen.assert_verdict("ttl", "invalid", "it was absent, and then it was there again");
}

#[test]
fn checker_accepts_absence_by_open_writes_only_if_they_expire() {
    let with_ttl = format!("{WRITE_1},\"ttl_ms\":100");
    let written = || new_history().ok_op(&with_ttl, &metadata_json(1, 1, 1_000));
    let open = |what: &str| written().event(&format!("\"process\":2,\"type\":\"invoke\",{what}"));
    let early = |what: &str| open(what).ok_op(READ, &read_result_json(0, 0, 1, 1_050));
    early(WRITE_2).assert_verdict("ttl", "invalid", "gone 50 ms before its deadline");
    early(r#""f":"delete","key":"k""#).assert_verdict("ttl", "unknown", "no key was read");
    early(&format!("{WRITE_2},\"ttl_ms\":9")).assert_verdict("ttl", "unknown", "no key was read");
    // A write without a ttl drops the deadline.
    let dropped = || written().ok_op(WRITE_2, &metadata_json(2, 2, 1_010));
    let kept = dropped().ok_op(READ, &read_result_json(2, 2, 2, 9_000));
    kept.assert_verdict("ttl", "unknown", "no key was read after it had expired");
    let gone = dropped().ok_op(READ, &read_result_json(0, 0, 2, 9_000));
    gone.assert_verdict("ttl", "invalid", "it was gone, although it had no deadline");
}

#[test]
fn checker_accepts_absence_only_after_an_open_write_can_expire() {
    let with_ttl = |value: u64, ms: u64| format!(r#""f":"write","key":"k","value":{value},"ttl_ms":{ms}"#);
    let open = |script: HistoryBuilder, what: &str| script.event(&format!("\"process\":2,\"type\":\"invoke\",{what}"));
    // One key expires as it should, so that there is something to check by.
    let begun = || {
        let written = new_history().ok_op(&with_ttl(7, 10), &metadata_json(1, 1, 900));
        written.ok_op(READ, &read_result_json(0, 0, 1, 910))
    };
    let gone = |what: &str, at: u64| {
        let written = open(begun(), what).ok_op(WRITE_2, &metadata_json(2, 2, 1_000));
        written.ok_op(READ, &read_result_json(0, 0, 2, at))
    };
    let for_3475_ms = with_ttl(9, 3_475);
    gone(&for_3475_ms, 1_283).assert_verdict("ttl", "invalid", "it was gone, although it had no deadline");
    gone(&for_3475_ms, 4_474).assert_verdict("ttl", "invalid", "it was gone, although it had no deadline");
    gone(&for_3475_ms, 4_475).assert_verdict("ttl", "valid", "");
    gone(r#""f":"delete","key":"k""#, 1_283).assert_verdict("ttl", "valid", "");
    // What began after the absence does not count.
    let delete = r#""process":3,"type":"invoke","f":"delete","key":"k""#;
    let late = gone(WRITE_1, 1_283).event(delete);
    late.assert_verdict("ttl", "invalid", "it was gone");
    // Where most of it may be explained by what nobody knows it is not proven.
    let often = || gone(&for_3475_ms, 4_475).ok_op(READ, &read_result_json(0, 0, 2, 4_476));
    often().assert_verdict("ttl", "unknown", "of 3 absences operations of unknown outcome may explain 2");
    let grounds = often().finding_of("ttl").expect("it says something").evidence;
    assert!(grounds.contains("of 3 absences 2 not checked"), "{grounds}");
}

#[test]
fn checker_rejects_a_reported_ttl_that_outlasts_the_deadline() {
    let with_ttl = format!("{WRITE_1},\"ttl_ms\":100");
    let written = || new_history().ok_op(&with_ttl, &metadata_json(1, 1, 1_000));
    let left = |ms: u64| format!("{},\"ttl_ms\":{ms}", read_result_json(1, 1, 1, 1_040));
    let gone = |script: HistoryBuilder| script.ok_op(READ, &read_result_json(0, 0, 1, 1_100));
    gone(written().ok_op(READ, &left(60))).assert_verdict("ttl", "valid", "");
    gone(written().ok_op(READ, &left(1))).assert_verdict("ttl", "valid", "");
    gone(written().ok_op(READ, &left(61))).assert_verdict("ttl", "invalid", "61 ms are said to be left, where");
    gone(written().ok_op(READ, &left(0))).assert_verdict("ttl", "invalid", "0 ms are said to be left");
    let without_ttl = written().ok_op(WRITE_2, &metadata_json(2, 2, 1_010));
    let said = without_ttl.ok_op(READ, &format!("{},\"ttl_ms\":5", read_result_json(2, 2, 2, 1_020)));
    said.assert_verdict("ttl", "invalid", "5 ms are said to be left of what has no deadline");
}

#[test]
fn checker_treats_a_failed_cas_as_a_read() {
    let cas = |counts_on: u64, old: &str| {
        let cas = format!("\"f\":\"cas\",\"key\":\"k\",\"value\":[{old},9]");
        let revision = if counts_on == 0 { String::new() } else { format!(",\"revision\":{counts_on}") };
        (format!("\"process\":2,\"type\":\"invoke\",{cas}{revision}"), cas)
    };
    let refused = |script: HistoryBuilder, (invoke, cas): (String, String), facts: &str| {
        let shown = if facts.is_empty() { String::new() } else { format!(",{facts}") };
        script.event(&invoke).event(&format!("\"process\":2,\"type\":\"fail\",{cas}{shown}"))
    };
    let written = || new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10)).ok_op(WRITE_2, &metadata_json(2, 2, 20));
    let right = || refused(written(), cas(1, "1"), &metadata_json(2, 2, 21));
    for checker in ["linearizable", "certificate", "monotonic"] {
        right().assert_verdict(checker, "valid", "");
    }
    // It is a read: of what was replaced, of what is gone again, of what nobody wrote.
    let old = || refused(written(), cas(2, "2"), &metadata_json(1, 1, 11));
    old().assert_verdict("linearizable", "invalid", "a read missed a write");
    old().assert_verdict("monotonic", "invalid", "the count of shard 1 goes back from 2 to 1");
    let absent = || refused(written(), cas(2, "2"), &metadata_json(0, 2, 21));
    absent().assert_verdict("linearizable", "invalid", "a read missed a write");
    // Refused with the version that it expected, or as absent although that was asked for.
    let why = "it was refused, although the key had the very version";
    refused(written(), cas(2, "2"), &metadata_json(2, 2, 21)).assert_verdict("certificate", "invalid", why);
    refused(new_history(), cas(0, "null"), &metadata_json(0, 0, 21)).assert_verdict("certificate", "invalid", why);
    refused(written(), cas(2, "2"), &metadata_json(3, 2, 21)).assert_verdict("certificate", "invalid", "its revision");
    // Of a version whose write nobody saw acknowledged, and of nothing, it says nothing.
    let open = written().event(&format!("\"process\":3,\"type\":\"invoke\",{}", r#""f":"write","key":"k","value":3"#));
    refused(open, cas(2, "2"), &metadata_json(3, 3, 21)).assert_verdict("linearizable", "valid", "");
    refused(written(), cas(2, "2"), "").assert_verdict("certificate", "valid", "");
}

#[test]
fn set_checker_rejects_lost_elements() {
    let add = |value: u64| format!("\"f\":\"add\",\"key\":\"e{value}\",\"value\":{value}");
    let all = |seen: &str| format!("\"value\":{seen}");
    let added = || new_history().ok_op(&add(1), "").ok_op(&add(2), "");
    let reading = r#""f":"read-all""#;
    added().ok_op(reading, &all("[2,1]")).assert_verdict("set", "valid", "");
    added().ok_op(reading, &all("[2]")).assert_verdict("set", "invalid", "the element 1 is lost");
    let stale = added().ok_op(reading, &all("[2]")).ok_op(reading, &all("[1,2]"));
    stale.assert_verdict("set", "invalid", "the element 1 is missing, and there again later");
    added().ok_op(reading, &all("[1,2,3]")).assert_verdict("set", "invalid", "nobody added 3");
    added().ok_op(reading, &all("[1,2,2]")).assert_verdict("set", "invalid", "the element 2 is doubled");
    let unread = new_history().ok_op(&add(1), "").ok_op(reading, &all("[1]")).ok_op(&add(2), "");
    unread.assert_verdict("set", "unknown", "1 elements were known to nobody");
    let open = format!("\"process\":2,\"type\":\"invoke\",{}", add(3));
    let refused = format!("\"process\":2,\"type\":\"fail\",{}", add(3));
    added().event(&open).ok_op(reading, &all("[1,2]")).assert_verdict("set", "valid", "");
    added().event(&open).ok_op(reading, &all("[1,2,3]")).assert_verdict("set", "valid", "");
    let seen = added().event(&open).ok_op(reading, &all("[1,2,3]")).ok_op(reading, &all("[1,2]"));
    seen.assert_verdict("set", "invalid", "the element 3 is lost");
    let back = added().event(&open).event(&refused).ok_op(reading, &all("[1,2,3]"));
    back.assert_verdict("set", "invalid", "although its addition was refused");
    added().ok_op(reading, &all("[1,2,3]")).event(&open).assert_verdict("set", "invalid", "before it was added");
}

#[test]
fn checker_demands_that_shards_serve_after_faults_are_healed() {
    let broken = || {
        let written = new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10));
        written.fault("fault", r#"{"name":"kill","nodes":[2],"bit":true}"#)
    };
    broken().assert_verdict("liveness", "unknown", "nothing was healed");
    let healed = || broken().at_ms(2_000).fault("heal", r#"{"name":"kill"}"#);
    healed().ok_op(READ, &read_result_json(1, 1, 1, 11)).assert_verdict("liveness", "valid", "");
    healed().assert_verdict("liveness", "unknown", "the history ends before");
    let idle = || healed().at_ms(40_000);
    idle().ok_op(READ, &read_result_json(1, 1, 1, 11)).assert_verdict("liveness", "unknown", "no request failed");
    let late = || {
        let asked = idle().event(&format!(r#""process":1,"type":"invoke",{READ}"#));
        asked.event(&format!(r#""process":1,"type":"fail",{READ},"error":"timeout""#))
    };
    late().ok_op(READ, &read_result_json(1, 1, 1, 11)).assert_verdict(
        "liveness",
        "invalid",
        "shard 1 did not answer within",
    );
    // A stale answer needs no majority.
    let stale = || healed().ok_op(STALE, &format!("{},\"staleness_ms\":1", read_result_json(1, 1, 1, 11)));
    stale().assert_verdict("liveness", "unknown", "shard 1 answered nothing");
    assert!(new_history().ok_op(WRITE_1, "").finding_of("liveness").is_none());
    let without_shards = new_history().ok_op(WRITE_1, "").fault("fault", r#"{"name":"kill"}"#);
    assert!(without_shards.fault("heal", r#"{"name":"kill"}"#).finding_of("liveness").is_none());
}

#[test]
fn checker_rejects_replicas_with_different_hashes_at_one_entry() {
    let look = |script: HistoryBuilder, seen: &str| {
        let event = "\"process\":\"observer\",\"type\":\"info\",\"f\":\"compare\",\"shard\":1";
        script.event(&format!("{event},\"replicas\":[{seen}]"))
    };
    let n = |node: u32, index: u64, term: u64, hash: &str| {
        format!(r#"{{"node":{node},"as_of":[{index},"{term}.1"],"hash":"{hash}"}}"#)
    };
    let both = |one: String, other: String| look(new_history(), &format!("{one},{other}"));
    both(n(1, 7, 2, "aa"), n(2, 7, 2, "aa")).assert_verdict("replicas", "valid", "");
    both(n(1, 7, 2, "aa"), n(2, 7, 2, "ab")).assert_verdict("replicas", "invalid", "differ as of entry 7");
    both(n(1, 7, 2, "aa"), n(2, 7, 3, "aa")).assert_verdict("replicas", "invalid", "of term 3.1");
    // Other entries have other states, and who was compared with nobody is not proven right.
    let apart = || both(n(1, 7, 2, "aa"), n(2, 8, 2, "ab"));
    apart().assert_verdict("replicas", "unknown", "2 of 2 replicas were compared with no other");
    look(apart(), &n(1, 8, 2, "ab")).assert_verdict("replicas", "valid", "");
    look(apart(), &n(1, 8, 2, "aa")).assert_verdict("replicas", "invalid", "differ as of entry 8");
    // What a restart left of a state is held against what it was before.
    look(apart(), &n(1, 7, 2, "ac")).assert_verdict("replicas", "invalid", "n1 has aa of term 2.1, n1 ac");
    let silent = format!("{},{},{{\"node\":3}}", n(1, 7, 2, "aa"), n(2, 7, 2, "aa"));
    look(new_history(), &silent).assert_verdict("replicas", "unknown", "shard 1 on n3");
    // What was equal before the heal says nothing of later.
    let healed = || {
        let equal = both(n(1, 7, 2, "aa"), n(2, 7, 2, "aa"));
        equal.fault("heal", r#"{"name":"kill"}"#)
    };
    healed().assert_verdict("replicas", "unknown", "no replica was looked at in the end");
    look(healed(), &n(1, 9, 2, "aa")).assert_verdict("replicas", "unknown", "1 of 1 replicas");
    assert!(new_history().ok_op(WRITE_1, "").finding_of("replicas").is_none());
}

#[test]
fn valid_verdict_needs_enough_operations_and_effective_faults() {
    let worked = |fault: &str| {
        let begun = new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10)).fault("fault", fault);
        let worked = (0..100).fold(begun, |script, _| script.ok_op(READ, &read_result_json(1, 1, 1, 10)));
        let healed = worked.fault("heal", r#"{"name":"kill"}"#);
        healed.ok_op(READ, &read_result_json(1, 1, 1, 10))
    };
    worked(r#"{"name":"kill","bit":true}"#).assert_verdict("coverage", "valid", "");
    let toothless = "nothing shows that the kill at 2 ms did anything";
    worked(r#"{"name":"kill","bit":false}"#).assert_verdict("coverage", "unknown", toothless);
    worked(r#"{"name":"kill"}"#).assert_verdict("coverage", "unknown", toothless);
    // A change that the cluster rejected counts neither way.
    let refused = worked(r#"{"name":"kill","void":"409 change-conflict"}"#).build();
    assert_eq!(check_history(&refused, &CheckerSettings::default()).verdict, CheckerVerdict::Valid);
    let mut asked = CheckerSettings::default();
    asked.minima.faults.insert("kill".to_owned(), 1);
    assert!(matches!(check_history(&refused, &asked).verdict, CheckerVerdict::Unknown(_)), "it was asked for");
    new_history().ok_op(WRITE_1, "").assert_verdict("coverage", "unknown", "acknowledged operations: 1 where 100");
    let whole = check_history(&worked(r#"{"name":"kill","bit":true}"#).build(), &CheckerSettings::default());
    assert_eq!(whole.verdict, CheckerVerdict::Valid);
    let mut settings = CheckerSettings::default();
    settings.minima.faults.insert("kill".to_owned(), 1);
    let whole = check_history(&worked(r#"{"name":"kill","bit":true}"#).build(), &settings);
    assert_eq!(whole.verdict, CheckerVerdict::Valid);
    // One that was asked for and never done is missed.
    settings.minima.faults.insert("power-cut".to_owned(), 1);
    let whole = check_history(&worked(r#"{"name":"kill","bit":true}"#).build(), &settings);
    let missed = "power-cut with evidence: 0 where 1 are the least";
    assert_eq!(whole.verdict, CheckerVerdict::Unknown(missed.to_owned()));
    settings.minima.faults.clear();
    settings.minima.leader_changes = 1;
    let whole = check_history(&worked(r#"{"name":"kill","bit":true}"#).build(), &settings);
    assert!(matches!(whole.verdict, CheckerVerdict::Unknown(_)), "{whole:?}");
}

#[test]
fn coverage_demands_operations_of_each_part_under_faults() {
    let of = |operation: &str, part: &str| format!(r#"{operation},"part":"{part}""#);
    let coverage = |under_faults: fn(HistoryBuilder, &str) -> HistoryBuilder| {
        let broken = new_history().ok_op(&of(READ, "b"), "").fault("fault", r#"{"name":"kill","bit":true}"#);
        let script = under_faults(broken.ok_op(&of(WRITE_1, "a"), ""), &of(READ, "b"));
        let parts = ["a", "b"].map(str::to_owned).into();
        let minima = JepsenCoverageMinimums { ok: 1, parts, ..JepsenCoverageMinimums::default() };
        check_coverage(&script.fault("heal", r#"{"name":"kill"}"#).build(), &minima).verdict
    };
    let unknown = |what: &str| CheckerVerdict::Unknown(format!("acknowledged {what}: 0 where 1 are the least"));
    assert_eq!(coverage(|script, read| script.ok_op(read, "")), CheckerVerdict::Valid);
    assert_eq!(coverage(|script, _| script), unknown("under faults in part b"));
    let open_write = |script: HistoryBuilder, read: &str| {
        script.ok_op(read, "").event(&format!(r#""process":2,"type":"invoke",{WRITE_2},"part":"b""#))
    };
    assert_eq!(coverage(open_write), unknown("write in part b"));
}

#[test]
fn coverage_demands_member_changes_and_faults_during_them() {
    let demanding = |changes: u64, changes_hit: u64| {
        let minima = JepsenCoverageMinimums { changes, changes_hit, ..JepsenCoverageMinimums::default() };
        CheckerSettings { minima, ..CheckerSettings::default() }
    };
    // A change that was asked for at 1 ms, begun at 11 ms and over at 31 ms, and a kill.
    let run = |state: &str, kind: &str, killed_at_ms: u64| {
        let came = format!(
            r#"{{"name":"membership","step":0,"bit":true,"kind":"{kind}","state":"{state}","begun_after_ms":10,"lasted_ms":20}}"#
        );
        let asked = new_history().fault("fault", r#"{"name":"membership","step":0}"#).at_ms(killed_at_ms);
        let killed = asked.fault("fault", r#"{"name":"kill","step":1,"bit":true}"#);
        let over = killed.fault("heal", r#"{"name":"kill","step":1}"#).at_ms(50).fault("heal", &came);
        (0..100).fold(over, |script, _| script.ok_op(READ, &read_result_json(0, 0, 0, 10))).build()
    };
    let coverage = |history: &OperationHistory, settings: &CheckerSettings| {
        let found = check_history(history, settings).findings;
        found.into_iter().find(|it| it.checker == "coverage").expect("it always says something")
    };
    let hit = coverage(&run("done", "replace", 20), &demanding(1, 1));
    assert_eq!(hit.verdict, CheckerVerdict::Valid);
    assert!(hit.evidence.ends_with("1 changes of members (1 replace), 1 hit midway"), "{hit:?}");
    for (history, missed) in [
        (run("done", "replace", 5), "changes of members hit midway: 0 where 1 are the least"),
        (run("done", "replace", 40), "changes of members hit midway: 0 where 1 are the least"),
        (run("done", "drain", 20), "changes of members: 0 where 1 are the least"),
        (run("failed", "add", 20), "changes of members: 0 where 1 are the least"),
    ] {
        let CheckerVerdict::Unknown(why) = coverage(&history, &demanding(1, 1)).verdict else { panic!("{missed}") };
        assert!(why.starts_with(missed), "{why}");
        assert_eq!(coverage(&history, &demanding(0, 0)).verdict, CheckerVerdict::Valid);
    }
}

#[test]
fn coverage_detects_an_ineffective_fault_overlapping_another() {
    let fault = |step: u32, bit: bool| format!(r#"{{"name":"kill","step":{step},"bit":{bit}}}"#);
    let healed = |step: u32| format!(r#"{{"name":"kill","step":{step}}}"#);
    let both = |second: bool| {
        let broken = new_history().fault("fault", &fault(0, true)).fault("fault", &fault(1, second));
        let healed = broken.fault("heal", &healed(0)).fault("heal", &healed(1));
        (0..100).fold(healed, |script, _| script.ok_op(READ, &read_result_json(0, 0, 0, 10)))
    };
    both(true).assert_verdict("coverage", "valid", "");
    both(false).assert_verdict("coverage", "unknown", "nothing shows that the kill at 1 ms did anything");
}

#[test]
fn coverage_notices_gaps_in_a_history() {
    let mark = r#""process":"observer","type":"info","f":"end""#;
    let compared = |node: u32| {
        let told = r#""as_of":[7,"1.1"],"hash":"aa""#;
        let event = r#""process":"observer","type":"info","f":"compare","shard":1"#;
        format!("{event},\"replicas\":[{{\"node\":{node},{told}}},{{\"node\":3,{told}}}]")
    };
    let said = |script: HistoryBuilder, minima: JepsenCoverageMinimums| {
        let settings = CheckerSettings { minima, ..CheckerSettings::default() };
        let found = check_history(&script.build(), &settings).findings;
        let coverage = found.into_iter().find(|finding| finding.checker == "coverage");
        match coverage.expect("it always says something").verdict {
            CheckerVerdict::Unknown(why) => why,
            CheckerVerdict::Valid | CheckerVerdict::Invalid(_) | CheckerVerdict::Outage(_) => "decided".to_owned(),
        }
    };
    let work = || new_history().ok_op(WRITE_1, &metadata_json(1, 1, 10)).ok_op(LEASE, &read_result_json(1, 1, 1, 10));
    let few = || JepsenCoverageMinimums { ok: 1, ..JepsenCoverageMinimums::default() };
    let whole = || work().event(&compared(1)).event(mark);
    let nodes = BTreeSet::from([1, 3]);
    let all = || JepsenCoverageMinimums { shards: 1, modes: BTreeSet::from([ReadMode::Lease]), ended: true, ..few() };
    assert_eq!(said(whole(), JepsenCoverageMinimums { nodes: nodes.clone(), ..all() }), "decided");
    let shards = said(whole(), JepsenCoverageMinimums { shards: 2, ..all() });
    assert_eq!(shards, "acknowledged by shard 2: 0 where 1 are the least");
    let modes = said(whole(), JepsenCoverageMinimums { modes: BTreeSet::from([ReadMode::Stale]), ..all() });
    assert_eq!(modes, "answered stale reads: 0 where 1 are the least");
    let silent = work().event(&compared(2)).event(mark);
    let silent = said(silent, JepsenCoverageMinimums { nodes: nodes.clone(), ..all() });
    assert_eq!(silent, "hashes of states told by n1 in the end: 0 where 1 are the least");
    // What was told before the heal is not of the end.
    let early = work().event(&compared(1)).at_ms(1_000);
    let early = early.fault("heal", r#"{"name":"kill"}"#).event(mark);
    assert!(said(early, JepsenCoverageMinimums { nodes, ..all() }).contains("told by n1 in the end"));
    assert_eq!(said(work(), all()), "the history was cut: it lacks the mark of its end");
    let after = said(whole().ok_op(READ, &read_result_json(1, 1, 1, 10)), all());
    assert_eq!(after, "the history was cut: it lacks the mark of its end");
    assert_eq!(said(work(), few()), "decided");
    let mut torn = work();
    torn.pairing.mark_truncated(9);
    assert!(said(torn, few()).contains("its last line is unfinished"));
}

fn add_element_json(value: u64) -> String {
    // In the order of their keys, which is not that of their values: 1, 10, 2, 3.
    format!("\"f\":\"add\",\"key\":\"e{value}\",\"value\":{value}")
}

/// Adds a read of the page after this element.
fn read_page(script: HistoryBuilder, after: &str, seen: &str, more: bool) -> HistoryBuilder {
    let invoke = format!(r#""process":1,"type":"invoke","f":"list","value":{after},"mode":"linearizable""#);
    let ok = format!(r#""process":1,"type":"ok","f":"list","value":{seen},"page":{{"more":{more},"shards":[]}}"#);
    script.event(&invoke).event(&ok)
}

fn history_with_adds() -> HistoryBuilder {
    [1, 10, 2, 3].iter().fold(new_history(), |script, value| script.ok_op(&add_element_json(*value), ""))
}

#[test]
fn set_checker_demands_every_added_element_across_pages() {
    read_page(history_with_adds(), "null", "[1,10,2,3]", false).assert_verdict("set", "valid", "");
    let two = |first: &str, second: &str| {
        let first_page = read_page(history_with_adds(), "null", first, true);
        let last = first.trim_end_matches(']').rsplit(['[', ',']).next().expect("there is one");
        read_page(first_page, last, second, false)
    };
    two("[1,10]", "[2,3]").assert_verdict("set", "valid", "");
    two("[1,10]", "[3]").assert_verdict("set", "invalid", "the element 2 is lost");
    two("[1,2]", "[3]").assert_verdict("set", "invalid", "the element 10 is lost");
    two("[1,10]", "[2]").assert_verdict("set", "invalid", "the element 3 is lost");
    two("[1,10,2]", "[2,3]").assert_verdict("set", "invalid", "the element 2 is doubled");
    two("[1,10,2]", "[10,3]").assert_verdict("set", "invalid", "e10 is listed after e2");
    two("[1,2,10]", "[3]").assert_verdict("set", "invalid", "e10 is listed after e2");
    read_page(history_with_adds(), "null", "[1,10,10,2,3]", false).assert_verdict("set", "invalid", "10 is doubled");
    read_page(history_with_adds(), "null", "[1,10,2,3,4]", false).assert_verdict("set", "invalid", "nobody added 4");
    // A list that was not finished says what it says, and no more.
    let begun = read_page(history_with_adds(), "null", "[1,10]", true);
    begun.assert_verdict("set", "unknown", "2 elements were known to nobody");
    read_page(history_with_adds(), "null", "[10]", true).assert_verdict("set", "invalid", "the element 1 is lost");
}

#[test]
fn set_checker_demands_acknowledged_elements_in_later_pages() {
    let whole = |script: HistoryBuilder| read_page(script, "null", "[1,10,2,25,3,4]", false);
    let first = || read_page(history_with_adds(), "null", "[1,10]", true);
    // Between two pages: before where the second begins, and after it.
    let behind = first().ok_op(r#""f":"add","key":"e0","value":4"#, "");
    let behind = read_page(read_page(behind, "10", "[2,3]", false), "null", "[4,1,10,2,3]", false);
    behind.assert_verdict("set", "valid", "");
    let ahead = || first().ok_op(&add_element_json(25), "");
    let missed = || read_page(ahead(), "10", "[2,3]", false);
    missed().assert_verdict("set", "invalid", "the element 25 is lost");
    let again = whole(missed().ok_op(&add_element_json(4), ""));
    again.assert_verdict("set", "invalid", "25 is missing, and there again later");
    whole(read_page(ahead(), "10", "[2,25,3]", false).ok_op(&add_element_json(4), ""))
        .assert_verdict("set", "valid", "");
    // While the page is on its way it may be or not.
    let invoke = r#""process":1,"type":"invoke","f":"list","value":10"#;
    let ok = r#""process":1,"type":"ok","f":"list","value":[2,3],"page":{"more":false,"shards":[]}"#;
    let begun = first().event(invoke);
    let during = begun.event(&format!("\"process\":2,\"type\":\"invoke\",{}", add_element_json(25)));
    let during = during.event(&format!("\"process\":2,\"type\":\"ok\",{}", add_element_json(25))).event(ok);
    read_page(during, "null", "[1,10,2,25,3]", false).assert_verdict("set", "valid", "");
}

#[test]
fn set_checker_assumes_no_start_key_after_an_empty_page() {
    let empty = || read_page(read_page(history_with_adds(), "null", "[1,10]", true), "10", "[]", true);
    let between = || read_page(empty().ok_op(&add_element_json(25), ""), "10", "[3]", false);
    // What was known when the empty page was asked for must be in one of the two.
    between().assert_verdict("set", "invalid", "the element 2 is lost");
    let right = read_page(empty().ok_op(&add_element_json(25), ""), "10", "[2,3]", false);
    read_page(right, "null", "[1,10,2,25,3]", false).assert_verdict("set", "valid", "");
}

#[test]
fn set_checker_ignores_refused_page_reads() {
    let invoke = r#""process":1,"type":"invoke","f":"list","value":null"#;
    let fail = r#""process":1,"type":"fail","f":"list","value":null,"error":"503 no-leader""#;
    let refused = || history_with_adds().event(invoke).event(fail);
    refused().assert_verdict("set", "unknown", "4 elements were known to nobody");
    read_page(refused(), "null", "[1,10,2,3]", false).assert_verdict("set", "valid", "");
    // It does not make the one after it begin anywhere else.
    let begun =
        read_page(refused(), "null", "[1,10]", true).event(r#""process":1,"type":"invoke","f":"list","value":10"#);
    let begun = begun.event(r#""process":1,"type":"fail","f":"list","value":10,"error":"503""#);
    read_page(begun, "10", "[3]", false).assert_verdict("set", "invalid", "the element 2 is lost");
}

#[test]
fn monotonic_checker_rejects_a_page_that_goes_back_in_any_shard() {
    let listed = |applied: u64| {
        let facts = r#""shard":2,"revision":7,"applied":7"#;
        let script = new_history().ok_op(&add_element_json(1), facts);
        let invoke = r#""process":1,"type":"invoke","f":"list","value":null"#;
        let ok = format!(
            r#""process":1,"type":"ok","f":"list","value":[1],"page":{{"more":false,"shards":[[1,9],[2,{applied}]]}}"#
        );
        script.event(invoke).event(&ok)
    };
    listed(7).assert_verdict("monotonic", "valid", "");
    listed(6).assert_verdict("monotonic", "invalid", "the count of shard 2 goes back from 7 to 6");
    // And what comes after it does not go back behind it.
    let later = listed(8).ok_op(&add_element_json(2), r#""shard":1,"revision":9,"applied":9"#);
    later.assert_verdict("monotonic", "valid", "");
    let back = listed(8).ok_op(&add_element_json(2), r#""shard":1,"revision":8,"applied":8"#);
    back.assert_verdict("monotonic", "invalid", "the count of shard 1 goes back from 9 to 8");
}

#[test]
fn counter_checker_demands_each_increment_be_counted_once() {
    let increment =
        |script: HistoryBuilder, sum: u64| script.ok_op(r#""f":"increment","key":"c""#, &format!("\"value\":{sum}"));
    let count =
        |script: HistoryBuilder, sum: u64| script.ok_op(r#""f":"count","key":"c""#, &format!("\"value\":{sum}"));
    let open = |script: HistoryBuilder| script.event(r#""process":2,"type":"invoke","f":"increment","key":"c""#);
    let info = |script: HistoryBuilder| {
        script.event(r#""process":2,"type":"info","f":"increment","key":"c","error":"timeout""#)
    };
    let refused = |script: HistoryBuilder| {
        open(script).event(r#""process":2,"type":"fail","f":"increment","key":"c","error":"x""#)
    };
    let two = || increment(increment(new_history(), 1), 2);
    count(two(), 2).assert_verdict("counter", "valid", "");
    increment(two(), 2).assert_verdict("counter", "invalid", "two increments were told 2");
    count(two(), 1).assert_verdict("counter", "invalid", "it was told 2, and one that began after it had");
    // Counted twice, or although it was refused.
    increment(two(), 4).assert_verdict("counter", "invalid", "it was told 4, where 2 increments can have");
    count(refused(two()), 3).assert_verdict("counter", "invalid", "it was told 3, where 2 increments can have");
    // An indeterminate increment may count once, at any time.
    let unknown = || info(open(two()));
    count(unknown(), 2).assert_verdict("counter", "valid", "");
    count(unknown(), 3).assert_verdict("counter", "valid", "");
    increment(count(unknown(), 2), 4).assert_verdict("counter", "valid", "");
    count(unknown(), 4).assert_verdict("counter", "invalid", "it was told 4, where 3 increments can have");
    count(count(unknown(), 3), 2).assert_verdict("counter", "invalid", "it was told 3, and one that began");
    // But not before it began.
    open(count(two(), 3)).assert_verdict("counter", "invalid", "it was told 3, and one that began after");
    assert!(two().finding_of("linearizable").is_none(), "it has no registers");
}

#[test]
fn failover_checker_excuses_unknown_outcomes_only_at_the_node_that_failed() {
    let verdict = |node: u32, completion: &str| {
        let write = |kind: &str| format!(r#""process":2,"type":"{kind}",{WRITE_1},"node":{node}"#);
        let script = new_history().event(&write("invoke")).fault("fault", r#"{"name":"kill","nodes":[1]}"#);
        let script = script.event(&write(completion)).ok_op(&format!(r#"{READ},"node":3"#), "");
        let results = check_history(&script.build(), &CheckerSettings { failover: true, ..CheckerSettings::default() });
        results.findings.iter().find(|it| it.checker == "failover").unwrap().verdict.as_str()
    };
    assert_eq!([verdict(1, "info"), verdict(2, "ok"), verdict(2, "info")], ["valid", "valid", "invalid"]);
}
