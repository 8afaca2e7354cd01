//! Minimal valid and invalid histories for each checker.

use std::collections::BTreeSet;

use crate::checker::coverage::Minima;
use crate::checker::{Finding, Settings, Verdict, check};
use crate::history::{Event, History, Mode, Pairing};

/// A history, written down operation by operation.
#[derive(Default)]
pub(super) struct Script {
    pub(super) pairing: Pairing,
    index: u64,
    ms: u64,
}

impl Script {
    /// Goes on at this time.
    pub(super) fn at(mut self, ms: u64) -> Self {
        self.ms = ms;
        self
    }

    /// Adds an event; the time goes on by 1 ms.
    pub(super) fn event(mut self, members: &str) -> Self {
        let (index, time) = (self.index, self.ms * 1_000_000);
        let line = format!("{{\"index\":{index},\"time\":{time},{members}}}");
        let event: Event = serde_json::from_str(&line).expect(&line);
        self.pairing.take(event).expect(&line);
        (self.index, self.ms) = (self.index + 1, self.ms + 1);
        self
    }

    /// Adds an operation that is done at once: what both its events say, and the end alone.
    pub(super) fn ok(self, both: &str, end: &str) -> Self {
        let invoked = self.event(&format!("\"process\":1,\"type\":\"invoke\",{both}"));
        // The value that was read replaces the one that was asked with.
        let comma = if end.is_empty() { "" } else { "," };
        invoked.event(&format!("\"process\":1,\"type\":\"ok\",{both}{comma}{end}"))
    }

    pub(super) fn fault(self, function: &str, fault: &str) -> Self {
        self.event(&format!(
            "\"process\":\"nemesis\",\"type\":\"info\",\"f\":\"{function}\",\"fault\":{fault}"
        ))
    }

    pub(super) fn history(self) -> History {
        self.pairing.finish()
    }

    /// What one checker says.
    pub(super) fn says(self, checker: &str) -> Option<Finding> {
        let results = check(&self.history(), &Settings::default());
        results.findings.into_iter().find(|finding| finding.checker == checker)
    }

    #[track_caller]
    pub(super) fn is(self, checker: &str, word: &str, why: &str) {
        let found = self.says(checker).expect("it has something to say");
        assert_eq!(found.verdict.word(), word, "{found:?}");
        let said = match &found.verdict {
            Verdict::Valid => "",
            Verdict::Invalid(found) => &found.why,
            Verdict::Unknown(why) => why,
        };
        assert!(said.contains(why), "{said}");
    }
}

pub(super) fn begin() -> Script {
    Script::default()
}

pub(super) const WRITE_1: &str = r#""f":"write","key":"k","value":1"#;
const WRITE_2: &str = r#""f":"write","key":"k","value":2"#;
pub(super) const READ: &str = r#""f":"read","key":"k""#;
pub(super) const LEASE: &str = r#""f":"read","key":"k","mode":"lease""#;
const STALE: &str = r#""f":"read","key":"k","mode":"stale""#;

/// The facts of an answer of shard 1.
pub(super) fn facts(revision: u64, applied: u64, log_time: u64) -> String {
    let revision = if revision == 0 { String::new() } else { format!("\"revision\":{revision},") };
    format!("\"shard\":1,{revision}\"applied\":{applied},\"log_time_ms\":{log_time}")
}

pub(super) fn read(value: u64, revision: u64, applied: u64, log_time: u64) -> String {
    let value = if value == 0 { "null".to_owned() } else { value.to_string() };
    format!("\"value\":{value},{}", facts(revision, applied, log_time))
}

#[test]
fn lease_reads_are_checked_apart() {
    let written = || begin().ok(WRITE_1, &facts(1, 1, 10)).ok(WRITE_2, &facts(2, 2, 20));
    let right = || written().ok(LEASE, &read(2, 2, 2, 21));
    right().is("lease", "valid", "");
    let wrong = || written().ok(LEASE, &read(1, 1, 1, 11));
    wrong().is("lease", "invalid", "a read missed a write");
    wrong().is("linearizable", "valid", "");
    wrong().is("monotonic", "invalid", "the count of shard 1 goes back from 2 to 1");
    // An answer that promises more is held to that.
    let invoke = format!("\"process\":2,\"type\":\"invoke\",{LEASE}");
    let facts = read(1, 1, 1, 11);
    let ok = format!("\"process\":2,\"type\":\"ok\",{READ},\"mode\":\"linearizable\",{facts}");
    written().event(&invoke).event(&ok).is("linearizable", "invalid", "a read missed a write");
}

#[test]
fn an_answer_promises_no_less_than_was_asked_for() {
    let invoke = r#""process":1,"type":"invoke","f":"read","key":"k","mode":"linearizable""#;
    let ok = r#""process":1,"type":"ok","f":"read","key":"k","value":null,"mode":"stale""#;
    begin().event(invoke).event(ok).is("linearizable", "invalid", "promises less");
}

#[test]
fn checker_finds_lease_reads_answered_with_less() {
    let answered = |mode: &str| {
        let invoke = format!("\"process\":2,\"type\":\"invoke\",{LEASE}");
        let (written, facts) = (facts(1, 1, 10), read(1, 1, 1, 10));
        let ok = format!(
            "\"process\":2,\"type\":\"ok\",{READ},\"mode\":\"{mode}\",\"staleness_ms\":5,{facts}"
        );
        begin().ok(WRITE_1, &written).event(&invoke).event(&ok)
    };
    answered("stale").is("lease", "invalid", "promises less than was asked for");
    answered("linearizable").is("lease", "valid", "");
}

#[test]
fn versions_that_lie_are_found_where_the_values_are_right() {
    let written = || begin().ok(WRITE_1, &facts(1, 1, 10)).ok(WRITE_2, &facts(2, 2, 20));
    written().is("certificate", "valid", "");
    let lied = || written().ok(READ, &read(2, 1, 2, 21));
    lied().is("linearizable", "valid", "");
    lied().is("certificate", "invalid", "different versions of one value");
    let twice = begin()
        .ok(WRITE_1, &facts(1, 1, 10))
        .ok(r#""f":"write","key":"other","value":9"#, &facts(1, 1, 11));
    twice.is("certificate", "invalid", "two mutations of shard 1 have the revision 1");
    let deleted = |end: &str| {
        let other = r#""f":"write","key":"other","value":9"#;
        let deleted = begin().ok(WRITE_1, &facts(1, 1, 10)).ok(r#""f":"delete","key":"k""#, end);
        deleted.ok(other, &facts(2, 2, 12))
    };
    deleted(&facts(2, 2, 11)).is(
        "certificate",
        "invalid",
        "mutations of shard 1 have the revision 2",
    );
    // One that found nothing is no mutation.
    deleted(&facts(0, 2, 11)).is("certificate", "valid", "");
    begin().ok(WRITE_1, &facts(2, 1, 10)).is("certificate", "invalid", "its revision is 2");
    begin().ok(WRITE_1, "").is("certificate", "unknown", "no answer names a revision");
}

#[test]
fn a_stale_answer_is_as_old_as_it_admits() {
    let aged = |at: u64, age: u64, read: String| {
        let written = begin().ok(WRITE_1, &facts(1, 1, 10)).ok(WRITE_2, &facts(2, 2, 20)).at(at);
        written.ok(STALE, &format!("{read},\"staleness_ms\":{age}"))
    };
    aged(1_000, 980, read(1, 1, 1, 10)).is("stale", "valid", "");
    aged(1_000, 900, read(1, 1, 1, 10)).is("stale", "invalid", "admits 900 ms misses");
    aged(1_000, 900, read(0, 0, 1, 10)).is("stale", "invalid", "admits 900 ms misses");
    // Without counts it is the values that tell.
    aged(1_000, 900, "\"value\":1".to_owned()).is("stale", "invalid", "admits 900 ms misses");
    aged(1_000, 980, "\"value\":1".to_owned()).is("stale", "valid", "");
    aged(1_000, 0, read(2, 2, 2, 20)).is("stale", "valid", "");
    aged(1_000, 0, read(7, 2, 2, 20)).is("stale", "invalid", "nobody wrote");
    let early = begin().ok(STALE, r#""value":1,"staleness_ms":5"#).ok(WRITE_1, &facts(1, 1, 10));
    early.is("stale", "invalid", "before its write had begun");
    begin().ok(STALE, &read(0, 0, 0, 1)).is("stale", "unknown", "do not say how old");
    // It is no matter of the others.
    let finding = aged(1_000, 980, read(1, 1, 1, 10)).says("linearizable").expect("writes are");
    assert_eq!(finding.verdict, Verdict::Valid);
}

#[test]
fn stale_absence_is_invalid_without_a_possible_removal() {
    // Every count is as it should be: it is the values that tell.
    let gone = |before: Script| {
        let written = before.at(20).ok(WRITE_2, &facts(2, 2, 20)).at(1_000);
        written.ok(STALE, &format!("{},\"staleness_ms\":900", read(0, 0, 9, 20)))
    };
    let delete = r#""f":"delete","key":"k""#;
    let for_a_while = &format!("{WRITE_1},\"ttl_ms\":100");
    let open = |what: &str| begin().event(&format!("\"process\":2,\"type\":\"invoke\",{what}"));
    gone(begin()).is("stale", "invalid", "admits 900 ms misses");
    gone(open(WRITE_1)).is("stale", "invalid", "admits 900 ms misses");
    // What had ended before the write began was overwritten.
    gone(begin().ok(delete, &facts(1, 1, 10))).is("stale", "invalid", "admits 900 ms misses");
    gone(begin().ok(for_a_while, &facts(1, 1, 10))).is("stale", "invalid", "admits 900 ms misses");
    for what in [delete, for_a_while] {
        gone(open(what)).is("stale", "valid", "");
        let grounds = gone(open(what)).says("stale").expect("it says something").grounds;
        assert!(grounds.contains("1 absences that a deletion or a ttl may explain"), "{grounds}");
    }
    // What began later explains nothing.
    let late = gone(begin()).ok(delete, &facts(10, 10, 30));
    late.is("stale", "invalid", "admits 900 ms misses");
    let written = begin().ok(WRITE_2, &facts(1, 1, 10)).ok(delete, &facts(2, 2, 20)).at(1_000);
    let deleted = written.ok(STALE, &format!("{},\"staleness_ms\":900", read(0, 0, 2, 20)));
    deleted.is("stale", "valid", "");
}

#[test]
fn evicted_key_stays_absent_until_rewritten() {
    let said = |script: Script, evicts: bool, checker: &str| {
        let minima = Minima { ok: 1, evictions: 1, ..Minima::default() };
        let found = check(&script.history(), &Settings { evicts, minima, ..Settings::default() });
        let finding = found.findings.into_iter().find(|finding| finding.checker == checker);
        finding.expect("it has something to say").verdict.word()
    };
    let written = || begin().ok(WRITE_1, &facts(1, 1, 10)).at(1_000);
    let gone = || written().ok(READ, &read(0, 0, 2, 20));
    assert_eq!(said(gone(), false, "linearizable"), "invalid");
    for checker in ["linearizable", "certificate", "coverage"] {
        assert_eq!(said(gone(), true, checker), "valid", "{checker}");
    }
    let again = || gone().ok(WRITE_2, &facts(3, 3, 30)).ok(READ, &read(2, 3, 3, 31));
    assert_eq!(said(again(), true, "linearizable"), "valid");
    let back = || gone().ok(READ, &read(1, 1, 2, 21));
    assert_eq!(said(back(), true, "linearizable"), "invalid");
    let stale = || written().ok(STALE, &format!("{},\"staleness_ms\":5", read(0, 0, 2, 20)));
    assert_eq!([true, false].map(|evicts| said(stale(), evicts, "stale")), ["valid", "invalid"]);
    // A deletion explains it, too: it shows no eviction.
    let deleted = || written().ok(r#""f":"delete","key":"k""#, &facts(2, 2, 11));
    let deleted = deleted().ok(READ, &read(0, 0, 2, 20));
    assert_eq!(said(deleted, true, "coverage"), "unknown");
}

#[test]
fn a_shards_clock_never_goes_back() {
    let back = begin().ok(WRITE_1, &facts(1, 1, 10)).ok(READ, &read(1, 1, 1, 9));
    back.is("monotonic", "invalid", "the clock of shard 1 goes back from 10 to 9");
    // Those that overlap have no order.
    let invoke = r#""process":2,"type":"invoke","f":"read","key":"k""#;
    let ok =
        format!("\"process\":2,\"type\":\"ok\",\"f\":\"read\",\"key\":\"k\",{}", read(0, 0, 0, 9));
    let overlap = begin().event(invoke).ok(WRITE_1, &facts(1, 1, 10)).event(&ok);
    overlap.is("monotonic", "valid", "");
}

#[test]
fn keys_expire_by_log_time() {
    let with_ttl = format!("{WRITE_1},\"ttl_ms\":100");
    let written = || begin().ok(&with_ttl, &facts(1, 1, 1_000));
    let gone = || written().ok(READ, &read(0, 0, 1, 1_100));
    gone().is("ttl", "valid", "");
    gone().is("linearizable", "valid", "");
    let seen = |log_time| written().ok(READ, &read(1, 1, 1, log_time));
    seen(1_099).is("ttl", "unknown", "no key was read after it had expired");
    seen(1_100).is("ttl", "invalid", "0 ms past its deadline");
    let early = written().ok(READ, &read(0, 0, 1, 1_050));
    early.is("ttl", "invalid", "gone 50 ms before its deadline");
    let deleted = written().ok(r#""f":"delete","key":"k""#, &facts(2, 2, 1_010));
    let deleted = deleted.ok(READ, &read(0, 0, 2, 1_050));
    deleted.is("ttl", "unknown", "no key was read");
    // Of an open write nobody knows the deadline; that it comes back is wrong all the same.
    let open = format!("\"process\":2,\"type\":\"invoke\",{with_ttl}");
    let risen = begin().event(&open).ok(READ, &read(1, 1, 1, 1_000));
    let risen = risen.ok(READ, &read(0, 0, 1, 1_200)).ok(READ, &read(1, 1, 1, 1_300));
    risen.is("ttl", "invalid", "it was absent, and then it was there again");
}

#[test]
fn checker_accepts_absence_by_open_writes_only_if_they_expire() {
    let with_ttl = format!("{WRITE_1},\"ttl_ms\":100");
    let written = || begin().ok(&with_ttl, &facts(1, 1, 1_000));
    let open = |what: &str| written().event(&format!("\"process\":2,\"type\":\"invoke\",{what}"));
    let early = |what: &str| open(what).ok(READ, &read(0, 0, 1, 1_050));
    early(WRITE_2).is("ttl", "invalid", "gone 50 ms before its deadline");
    early(r#""f":"delete","key":"k""#).is("ttl", "unknown", "no key was read");
    early(&format!("{WRITE_2},\"ttl_ms\":9")).is("ttl", "unknown", "no key was read");
    // A write without a ttl drops the deadline.
    let dropped = || written().ok(WRITE_2, &facts(2, 2, 1_010));
    let kept = dropped().ok(READ, &read(2, 2, 2, 9_000));
    kept.is("ttl", "unknown", "no key was read after it had expired");
    let gone = dropped().ok(READ, &read(0, 0, 2, 9_000));
    gone.is("ttl", "invalid", "it was gone, although it had no deadline");
}

#[test]
fn checker_accepts_absence_only_after_an_open_write_can_expire() {
    let with_ttl =
        |value: u64, ms: u64| format!(r#""f":"write","key":"k","value":{value},"ttl_ms":{ms}"#);
    let open = |script: Script, what: &str| {
        script.event(&format!("\"process\":2,\"type\":\"invoke\",{what}"))
    };
    // One key expires as it should, so that there is something to check by.
    let begun = || {
        let written = begin().ok(&with_ttl(7, 10), &facts(1, 1, 900));
        written.ok(READ, &read(0, 0, 1, 910))
    };
    let gone = |what: &str, at: u64| {
        let written = open(begun(), what).ok(WRITE_2, &facts(2, 2, 1_000));
        written.ok(READ, &read(0, 0, 2, at))
    };
    let for_3475_ms = with_ttl(9, 3_475);
    gone(&for_3475_ms, 1_283).is("ttl", "invalid", "it was gone, although it had no deadline");
    gone(&for_3475_ms, 4_474).is("ttl", "invalid", "it was gone, although it had no deadline");
    gone(&for_3475_ms, 4_475).is("ttl", "valid", "");
    gone(r#""f":"delete","key":"k""#, 1_283).is("ttl", "valid", "");
    // What began after the absence does not count.
    let delete = r#""process":3,"type":"invoke","f":"delete","key":"k""#;
    let late = gone(WRITE_1, 1_283).event(delete);
    late.is("ttl", "invalid", "it was gone");
    // Where most of it may be explained by what nobody knows it is not proven.
    let often = || gone(&for_3475_ms, 4_475).ok(READ, &read(0, 0, 2, 4_476));
    often().is("ttl", "unknown", "of 3 absences operations of unknown outcome may explain 2");
    let grounds = often().says("ttl").expect("it says something").grounds;
    assert!(grounds.contains("of 3 absences 2 not checked"), "{grounds}");
}

#[test]
fn reported_ttl_ends_by_the_deadline() {
    let with_ttl = format!("{WRITE_1},\"ttl_ms\":100");
    let written = || begin().ok(&with_ttl, &facts(1, 1, 1_000));
    let left = |ms: u64| format!("{},\"ttl_ms\":{ms}", read(1, 1, 1, 1_040));
    let gone = |script: Script| script.ok(READ, &read(0, 0, 1, 1_100));
    gone(written().ok(READ, &left(60))).is("ttl", "valid", "");
    gone(written().ok(READ, &left(1))).is("ttl", "valid", "");
    gone(written().ok(READ, &left(61))).is("ttl", "invalid", "61 ms are said to be left, where");
    gone(written().ok(READ, &left(0))).is("ttl", "invalid", "0 ms are said to be left");
    let without_ttl = written().ok(WRITE_2, &facts(2, 2, 1_010));
    let said = without_ttl.ok(READ, &format!("{},\"ttl_ms\":5", read(2, 2, 2, 1_020)));
    said.is("ttl", "invalid", "5 ms are said to be left of what has no deadline");
}

#[test]
fn failed_cas_counts_as_a_read() {
    let cas = |counts_on: u64, old: &str| {
        let cas = format!("\"f\":\"cas\",\"key\":\"k\",\"value\":[{old},9]");
        let revision =
            if counts_on == 0 { String::new() } else { format!(",\"revision\":{counts_on}") };
        (format!("\"process\":2,\"type\":\"invoke\",{cas}{revision}"), cas)
    };
    let refused = |script: Script, (invoke, cas): (String, String), facts: &str| {
        let shown = if facts.is_empty() { String::new() } else { format!(",{facts}") };
        script.event(&invoke).event(&format!("\"process\":2,\"type\":\"fail\",{cas}{shown}"))
    };
    let written = || begin().ok(WRITE_1, &facts(1, 1, 10)).ok(WRITE_2, &facts(2, 2, 20));
    let right = || refused(written(), cas(1, "1"), &facts(2, 2, 21));
    for checker in ["linearizable", "certificate", "monotonic"] {
        right().is(checker, "valid", "");
    }
    // It is a read: of what was replaced, of what is gone again, of what nobody wrote.
    let old = || refused(written(), cas(2, "2"), &facts(1, 1, 11));
    old().is("linearizable", "invalid", "a read missed a write");
    old().is("monotonic", "invalid", "the count of shard 1 goes back from 2 to 1");
    let absent = || refused(written(), cas(2, "2"), &facts(0, 2, 21));
    absent().is("linearizable", "invalid", "a read missed a write");
    // Refused with the version that it expected, or as absent although that was asked for.
    let why = "it was refused, although the key had the very version";
    refused(written(), cas(2, "2"), &facts(2, 2, 21)).is("certificate", "invalid", why);
    refused(begin(), cas(0, "null"), &facts(0, 0, 21)).is("certificate", "invalid", why);
    refused(written(), cas(2, "2"), &facts(3, 2, 21)).is("certificate", "invalid", "its revision");
    // Of a version whose write nobody saw acknowledged, and of nothing, it says nothing.
    let open = written().event(&format!(
        "\"process\":3,\"type\":\"invoke\",{}",
        r#""f":"write","key":"k","value":3"#
    ));
    refused(open, cas(2, "2"), &facts(3, 3, 21)).is("linearizable", "valid", "");
    refused(written(), cas(2, "2"), "").is("certificate", "valid", "");
}

#[test]
fn set_keeps_added_elements() {
    let add = |value: u64| format!("\"f\":\"add\",\"key\":\"e{value}\",\"value\":{value}");
    let all = |seen: &str| format!("\"value\":{seen}");
    let added = || begin().ok(&add(1), "").ok(&add(2), "");
    let reading = r#""f":"read-all""#;
    added().ok(reading, &all("[2,1]")).is("set", "valid", "");
    added().ok(reading, &all("[2]")).is("set", "invalid", "the element 1 is lost");
    let stale = added().ok(reading, &all("[2]")).ok(reading, &all("[1,2]"));
    stale.is("set", "invalid", "the element 1 is missing, and there again later");
    added().ok(reading, &all("[1,2,3]")).is("set", "invalid", "nobody added 3");
    added().ok(reading, &all("[1,2,2]")).is("set", "invalid", "the element 2 is doubled");
    let unread = begin().ok(&add(1), "").ok(reading, &all("[1]")).ok(&add(2), "");
    unread.is("set", "unknown", "1 elements were known to nobody");
    let open = format!("\"process\":2,\"type\":\"invoke\",{}", add(3));
    let refused = format!("\"process\":2,\"type\":\"fail\",{}", add(3));
    added().event(&open).ok(reading, &all("[1,2]")).is("set", "valid", "");
    added().event(&open).ok(reading, &all("[1,2,3]")).is("set", "valid", "");
    let seen = added().event(&open).ok(reading, &all("[1,2,3]")).ok(reading, &all("[1,2]"));
    seen.is("set", "invalid", "the element 3 is lost");
    let back = added().event(&open).event(&refused).ok(reading, &all("[1,2,3]"));
    back.is("set", "invalid", "although its addition was refused");
    added().ok(reading, &all("[1,2,3]")).event(&open).is("set", "invalid", "before it was added");
}

#[test]
fn shards_must_serve_after_the_heal() {
    let broken = || {
        let written = begin().ok(WRITE_1, &facts(1, 1, 10));
        written.fault("fault", r#"{"name":"kill","nodes":[2],"bit":true}"#)
    };
    broken().is("liveness", "unknown", "nothing was healed");
    let healed = || broken().at(2_000).fault("heal", r#"{"name":"kill"}"#);
    healed().ok(READ, &read(1, 1, 1, 11)).is("liveness", "valid", "");
    healed().is("liveness", "unknown", "the history ends before");
    let late = || healed().at(40_000);
    late().ok(READ, &read(1, 1, 1, 11)).is("liveness", "invalid", "shard 1 did not answer within");
    // A stale answer needs no majority.
    let stale = || healed().ok(STALE, &format!("{},\"staleness_ms\":1", read(1, 1, 1, 11)));
    stale().is("liveness", "unknown", "shard 1 answered nothing");
    assert!(begin().ok(WRITE_1, "").says("liveness").is_none());
}

#[test]
fn replicas_of_one_entry_have_one_state() {
    let look = |script: Script, seen: &str| {
        let event = "\"process\":\"observer\",\"type\":\"info\",\"f\":\"compare\",\"shard\":1";
        script.event(&format!("{event},\"replicas\":[{seen}]"))
    };
    let n = |node: u32, index: u64, term: u64, hash: &str| {
        format!(r#"{{"node":{node},"as_of":[{index},"{term}.1"],"hash":"{hash}"}}"#)
    };
    let both = |one: String, other: String| look(begin(), &format!("{one},{other}"));
    both(n(1, 7, 2, "aa"), n(2, 7, 2, "aa")).is("replicas", "valid", "");
    both(n(1, 7, 2, "aa"), n(2, 7, 2, "ab")).is("replicas", "invalid", "differ as of entry 7");
    both(n(1, 7, 2, "aa"), n(2, 7, 3, "aa")).is("replicas", "invalid", "of term 3.1");
    // Other entries have other states, and who was compared with nobody is not proven right.
    let apart = || both(n(1, 7, 2, "aa"), n(2, 8, 2, "ab"));
    apart().is("replicas", "unknown", "2 of 2 replicas were compared with no other");
    look(apart(), &n(1, 8, 2, "ab")).is("replicas", "valid", "");
    look(apart(), &n(1, 8, 2, "aa")).is("replicas", "invalid", "differ as of entry 8");
    // What a restart left of a state is held against what it was before.
    look(apart(), &n(1, 7, 2, "ac")).is("replicas", "invalid", "n1 has aa of term 2.1, n1 ac");
    let silent = format!("{},{},{{\"node\":3}}", n(1, 7, 2, "aa"), n(2, 7, 2, "aa"));
    look(begin(), &silent).is("replicas", "unknown", "shard 1 on n3");
    // What was equal before the heal says nothing of later.
    let healed = || {
        let equal = both(n(1, 7, 2, "aa"), n(2, 7, 2, "aa"));
        equal.fault("heal", r#"{"name":"kill"}"#)
    };
    healed().is("replicas", "unknown", "no replica was looked at in the end");
    look(healed(), &n(1, 9, 2, "aa")).is("replicas", "unknown", "1 of 1 replicas");
    assert!(begin().ok(WRITE_1, "").says("replicas").is_none());
}

#[test]
fn green_needs_work_and_evidence() {
    let worked = |fault: &str| {
        let begun = begin().ok(WRITE_1, &facts(1, 1, 10)).fault("fault", fault);
        let worked = (0..100).fold(begun, |script, _| script.ok(READ, &read(1, 1, 1, 10)));
        let healed = worked.fault("heal", r#"{"name":"kill"}"#);
        healed.ok(READ, &read(1, 1, 1, 10))
    };
    worked(r#"{"name":"kill","bit":true}"#).is("coverage", "valid", "");
    let toothless = "nothing shows that the kill at 2 ms did anything";
    worked(r#"{"name":"kill","bit":false}"#).is("coverage", "unknown", toothless);
    worked(r#"{"name":"kill"}"#).is("coverage", "unknown", toothless);
    // A change that the cluster rejected counts neither way.
    let refused = worked(r#"{"name":"kill","void":"409 change-conflict"}"#).history();
    assert_eq!(check(&refused, &Settings::default()).verdict, Verdict::Valid);
    let mut asked = Settings::default();
    asked.minima.faults.insert("kill".to_owned(), 1);
    assert!(matches!(check(&refused, &asked).verdict, Verdict::Unknown(_)), "it was asked for");
    begin().ok(WRITE_1, "").is("coverage", "unknown", "acknowledged operations: 1 where 100");
    let whole = check(&worked(r#"{"name":"kill","bit":true}"#).history(), &Settings::default());
    assert_eq!(whole.verdict, Verdict::Valid);
    let mut settings = Settings::default();
    settings.minima.faults.insert("kill".to_owned(), 1);
    let whole = check(&worked(r#"{"name":"kill","bit":true}"#).history(), &settings);
    assert_eq!(whole.verdict, Verdict::Valid);
    // One that was asked for and never done is missed.
    settings.minima.faults.insert("power-cut".to_owned(), 1);
    let whole = check(&worked(r#"{"name":"kill","bit":true}"#).history(), &settings);
    let missed = "power-cut with evidence: 0 where 1 are the least";
    assert_eq!(whole.verdict, Verdict::Unknown(missed.to_owned()));
    settings.minima.faults.clear();
    settings.minima.leader_changes = 1;
    let whole = check(&worked(r#"{"name":"kill","bit":true}"#).history(), &settings);
    assert!(matches!(whole.verdict, Verdict::Unknown(_)), "{whole:?}");
}

#[test]
fn coverage_demands_member_changes_and_faults_during_them() {
    let demanding = |changes: u64, changes_hit: u64| {
        let minima = Minima { changes, changes_hit, ..Minima::default() };
        Settings { minima, ..Settings::default() }
    };
    // A change that was asked for at 1 ms, begun at 11 ms and over at 31 ms, and a kill.
    let run = |state: &str, kind: &str, killed_at_ms: u64| {
        let came = format!(
            r#"{{"name":"membership","step":0,"bit":true,"kind":"{kind}","state":"{state}","begun_after_ms":10,"lasted_ms":20}}"#
        );
        let asked = begin().fault("fault", r#"{"name":"membership","step":0}"#).at(killed_at_ms);
        let killed = asked.fault("fault", r#"{"name":"kill","step":1,"bit":true}"#);
        let over = killed.fault("heal", r#"{"name":"kill","step":1}"#).at(50).fault("heal", &came);
        (0..100).fold(over, |script, _| script.ok(READ, &read(0, 0, 0, 10))).history()
    };
    let coverage = |history: &History, settings: &Settings| {
        let found = check(history, settings).findings;
        found.into_iter().find(|it| it.checker == "coverage").expect("it always says something")
    };
    let hit = coverage(&run("done", "replace", 20), &demanding(1, 1));
    assert_eq!(hit.verdict, Verdict::Valid);
    assert!(hit.grounds.ends_with("1 changes of members (1 replace), 1 hit midway"), "{hit:?}");
    for (history, missed) in [
        (run("done", "replace", 5), "changes of members hit midway: 0 where 1 are the least"),
        (run("done", "replace", 40), "changes of members hit midway: 0 where 1 are the least"),
        (run("done", "drain", 20), "changes of members: 0 where 1 are the least"),
        (run("failed", "add", 20), "changes of members: 0 where 1 are the least"),
    ] {
        let Verdict::Unknown(why) = coverage(&history, &demanding(1, 1)).verdict else {
            panic!("{missed}")
        };
        assert!(why.starts_with(missed), "{why}");
        assert_eq!(coverage(&history, &demanding(0, 0)).verdict, Verdict::Valid);
    }
}

#[test]
fn coverage_sees_a_fault_without_effect_beside_a_lasting_one() {
    let fault = |step: u32, bit: bool| format!(r#"{{"name":"kill","step":{step},"bit":{bit}}}"#);
    let healed = |step: u32| format!(r#"{{"name":"kill","step":{step}}}"#);
    let both = |second: bool| {
        let broken = begin().fault("fault", &fault(0, true)).fault("fault", &fault(1, second));
        let healed = broken.fault("heal", &healed(0)).fault("heal", &healed(1));
        (0..100).fold(healed, |script, _| script.ok(READ, &read(0, 0, 0, 10)))
    };
    both(true).is("coverage", "valid", "");
    both(false).is("coverage", "unknown", "nothing shows that the kill at 1 ms did anything");
}

#[test]
fn coverage_notices_gaps_in_a_history() {
    let mark = r#""process":"observer","type":"info","f":"end""#;
    let compared = |node: u32| {
        let told = r#""as_of":[7,"1.1"],"hash":"aa""#;
        let event = r#""process":"observer","type":"info","f":"compare","shard":1"#;
        format!("{event},\"replicas\":[{{\"node\":{node},{told}}},{{\"node\":3,{told}}}]")
    };
    let said = |script: Script, minima: Minima| {
        let settings = Settings { minima, ..Settings::default() };
        let found = check(&script.history(), &settings).findings;
        let coverage = found.into_iter().find(|finding| finding.checker == "coverage");
        match coverage.expect("it always says something").verdict {
            Verdict::Unknown(why) => why,
            Verdict::Valid | Verdict::Invalid(_) => "decided".to_owned(),
        }
    };
    let work = || begin().ok(WRITE_1, &facts(1, 1, 10)).ok(LEASE, &read(1, 1, 1, 10));
    let few = || Minima { ok: 1, ..Minima::default() };
    let whole = || work().event(&compared(1)).event(mark);
    let nodes = BTreeSet::from([1, 3]);
    let all = || Minima { shards: 1, modes: BTreeSet::from([Mode::Lease]), ended: true, ..few() };
    assert_eq!(said(whole(), Minima { nodes: nodes.clone(), ..all() }), "decided");
    let shards = said(whole(), Minima { shards: 2, ..all() });
    assert_eq!(shards, "acknowledged by shard 2: 0 where 1 are the least");
    let modes = said(whole(), Minima { modes: BTreeSet::from([Mode::Stale]), ..all() });
    assert_eq!(modes, "answered stale reads: 0 where 1 are the least");
    let silent = work().event(&compared(2)).event(mark);
    let silent = said(silent, Minima { nodes: nodes.clone(), ..all() });
    assert_eq!(silent, "hashes of states told by n1 in the end: 0 where 1 are the least");
    // What was told before the heal is not of the end.
    let early = work().event(&compared(1)).at(1_000);
    let early = early.fault("heal", r#"{"name":"kill"}"#).event(mark);
    assert!(said(early, Minima { nodes, ..all() }).contains("told by n1 in the end"));
    assert_eq!(said(work(), all()), "the history was cut: it lacks the mark of its end");
    let after = said(whole().ok(READ, &read(1, 1, 1, 10)), all());
    assert_eq!(after, "the history was cut: it lacks the mark of its end");
    assert_eq!(said(work(), few()), "decided");
    let mut torn = work();
    torn.pairing.cut(9);
    assert!(said(torn, few()).contains("its last line is unfinished"));
}

fn add(value: u64) -> String {
    // In the order of their keys, which is not that of their values: 1, 10, 2, 3.
    format!("\"f\":\"add\",\"key\":\"e{value}\",\"value\":{value}")
}

/// A page, asked for after this element.
fn page(script: Script, after: &str, seen: &str, more: bool) -> Script {
    let invoke =
        format!(r#""process":1,"type":"invoke","f":"list","value":{after},"mode":"linearizable""#);
    let ok = format!(
        r#""process":1,"type":"ok","f":"list","value":{seen},"page":{{"more":{more},"shards":[]}}"#
    );
    script.event(&invoke).event(&ok)
}

fn added() -> Script {
    [1, 10, 2, 3].iter().fold(begin(), |script, value| script.ok(&add(*value), ""))
}

#[test]
fn pages_together_hold_all_added_elements() {
    page(added(), "null", "[1,10,2,3]", false).is("set", "valid", "");
    let two = |first: &str, second: &str| {
        let first_page = page(added(), "null", first, true);
        let last = first.trim_end_matches(']').rsplit(['[', ',']).next().expect("there is one");
        page(first_page, last, second, false)
    };
    two("[1,10]", "[2,3]").is("set", "valid", "");
    two("[1,10]", "[3]").is("set", "invalid", "the element 2 is lost");
    two("[1,2]", "[3]").is("set", "invalid", "the element 10 is lost");
    two("[1,10]", "[2]").is("set", "invalid", "the element 3 is lost");
    two("[1,10,2]", "[2,3]").is("set", "invalid", "the element 2 is doubled");
    two("[1,10,2]", "[10,3]").is("set", "invalid", "e10 is listed after e2");
    two("[1,2,10]", "[3]").is("set", "invalid", "e10 is listed after e2");
    page(added(), "null", "[1,10,10,2,3]", false).is("set", "invalid", "10 is doubled");
    page(added(), "null", "[1,10,2,3,4]", false).is("set", "invalid", "nobody added 4");
    // A list that was not finished says what it says, and no more.
    let begun = page(added(), "null", "[1,10]", true);
    begun.is("set", "unknown", "2 elements were known to nobody");
    page(added(), "null", "[10]", true).is("set", "invalid", "the element 1 is lost");
}

#[test]
fn set_checker_demands_acknowledged_elements_in_later_pages() {
    let whole = |script: Script| page(script, "null", "[1,10,2,25,3,4]", false);
    let first = || page(added(), "null", "[1,10]", true);
    // Between two pages: before where the second begins, and after it.
    let behind = first().ok(r#""f":"add","key":"e0","value":4"#, "");
    let behind = page(page(behind, "10", "[2,3]", false), "null", "[4,1,10,2,3]", false);
    behind.is("set", "valid", "");
    let ahead = || first().ok(&add(25), "");
    let missed = || page(ahead(), "10", "[2,3]", false);
    missed().is("set", "invalid", "the element 25 is lost");
    let again = whole(missed().ok(&add(4), ""));
    again.is("set", "invalid", "25 is missing, and there again later");
    whole(page(ahead(), "10", "[2,25,3]", false).ok(&add(4), "")).is("set", "valid", "");
    // While the page is on its way it may be or not.
    let invoke = r#""process":1,"type":"invoke","f":"list","value":10"#;
    let ok =
        r#""process":1,"type":"ok","f":"list","value":[2,3],"page":{"more":false,"shards":[]}"#;
    let begun = first().event(invoke);
    let during = begun.event(&format!("\"process\":2,\"type\":\"invoke\",{}", add(25)));
    let during = during.event(&format!("\"process\":2,\"type\":\"ok\",{}", add(25))).event(ok);
    page(during, "null", "[1,10,2,25,3]", false).is("set", "valid", "");
}

#[test]
fn set_checker_knows_no_start_after_an_empty_page() {
    let empty = || page(page(added(), "null", "[1,10]", true), "10", "[]", true);
    let between = || page(empty().ok(&add(25), ""), "10", "[3]", false);
    // What was known when the empty page was asked for must be in one of the two.
    between().is("set", "invalid", "the element 2 is lost");
    let right = page(empty().ok(&add(25), ""), "10", "[2,3]", false);
    page(right, "null", "[1,10,2,25,3]", false).is("set", "valid", "");
}

#[test]
fn a_page_that_was_refused_is_no_page() {
    let invoke = r#""process":1,"type":"invoke","f":"list","value":null"#;
    let fail = r#""process":1,"type":"fail","f":"list","value":null,"error":"503 no-leader""#;
    let refused = || added().event(invoke).event(fail);
    refused().is("set", "unknown", "4 elements were known to nobody");
    page(refused(), "null", "[1,10,2,3]", false).is("set", "valid", "");
    // It does not make the one after it begin anywhere else.
    let begun = page(refused(), "null", "[1,10]", true)
        .event(r#""process":1,"type":"invoke","f":"list","value":10"#);
    let begun = begun.event(r#""process":1,"type":"fail","f":"list","value":10,"error":"503""#);
    page(begun, "10", "[3]", false).is("set", "invalid", "the element 2 is lost");
}

#[test]
fn a_page_goes_back_in_none_of_its_shards() {
    let listed = |applied: u64| {
        let facts = r#""shard":2,"revision":7,"applied":7"#;
        let script = begin().ok(&add(1), facts);
        let invoke = r#""process":1,"type":"invoke","f":"list","value":null"#;
        let ok = format!(
            r#""process":1,"type":"ok","f":"list","value":[1],"page":{{"more":false,"shards":[[1,9],[2,{applied}]]}}"#
        );
        script.event(invoke).event(&ok)
    };
    listed(7).is("monotonic", "valid", "");
    listed(6).is("monotonic", "invalid", "the count of shard 2 goes back from 7 to 6");
    // And what comes after it does not go back behind it.
    let later = listed(8).ok(&add(2), r#""shard":1,"revision":9,"applied":9"#);
    later.is("monotonic", "valid", "");
    let back = listed(8).ok(&add(2), r#""shard":1,"revision":8,"applied":8"#);
    back.is("monotonic", "invalid", "the count of shard 1 goes back from 9 to 8");
}

#[test]
fn each_increment_is_counted_once() {
    let increment = |script: Script, sum: u64| {
        script.ok(r#""f":"increment","key":"c""#, &format!("\"value\":{sum}"))
    };
    let count = |script: Script, sum: u64| {
        script.ok(r#""f":"count","key":"c""#, &format!("\"value\":{sum}"))
    };
    let open =
        |script: Script| script.event(r#""process":2,"type":"invoke","f":"increment","key":"c""#);
    let info = |script: Script| {
        script.event(r#""process":2,"type":"info","f":"increment","key":"c","error":"timeout""#)
    };
    let refused = |script: Script| {
        open(script).event(r#""process":2,"type":"fail","f":"increment","key":"c","error":"x""#)
    };
    let two = || increment(increment(begin(), 1), 2);
    count(two(), 2).is("counter", "valid", "");
    increment(two(), 2).is("counter", "invalid", "two increments were told 2");
    count(two(), 1).is("counter", "invalid", "it was told 2, and one that began after it had");
    // Counted twice, or although it was refused.
    increment(two(), 4).is("counter", "invalid", "it was told 4, where 2 increments can have");
    count(refused(two()), 3).is("counter", "invalid", "it was told 3, where 2 increments can have");
    // An indeterminate increment may count once, at any time.
    let unknown = || info(open(two()));
    count(unknown(), 2).is("counter", "valid", "");
    count(unknown(), 3).is("counter", "valid", "");
    increment(count(unknown(), 2), 4).is("counter", "valid", "");
    count(unknown(), 4).is("counter", "invalid", "it was told 4, where 3 increments can have");
    count(count(unknown(), 3), 2).is("counter", "invalid", "it was told 3, and one that began");
    // But not before it began.
    open(count(two(), 3)).is("counter", "invalid", "it was told 3, and one that began after");
    assert!(two().says("linearizable").is_none(), "it has no registers");
}
