//! Minimal histories for the bank checker. A bank has three accounts of 10 each, opened by transfer
//! 1 at version 1.

use std::fmt::Write;

use crate::checker::tests::histories::{HistoryBuilder, new_history};

/// An account, its balance, the transfer that left it so, and a version.
type AccountTuple = (u32, i64, u64, u64);

fn accounts_json(accounts: &[AccountTuple]) -> String {
    let mut text = String::new();
    for (account, balance, by, revision) in accounts {
        let comma = if text.is_empty() { "" } else { "," };
        let line = format!(r#"{comma}{{"account":{account},"balance":{balance},"by":{by},"revision":{revision}}}"#);
        text.write_str(&line).expect("text takes text");
    }
    format!("\"accounts\":[{text}]")
}

fn transfer_json(by: u64) -> String {
    format!(r#""f":"transfer","key":"b","value":{by}"#)
}

fn invoke_transfer(script: HistoryBuilder, process: u64, by: u64, asked: &[AccountTuple]) -> HistoryBuilder {
    let (transfer, asked) = (transfer_json(by), accounts_json(asked));
    script.event(&format!("\"process\":{process},\"type\":\"invoke\",{transfer},{asked}"))
}

fn complete_transfer(script: HistoryBuilder, process: u64, by: u64, version: u64) -> HistoryBuilder {
    let facts = format!("\"shard\":1,\"revision\":{version},\"applied\":{version}");
    script.event(&format!("\"process\":{process},\"type\":\"ok\",{},{facts}", transfer_json(by)))
}

fn acknowledged_transfer(script: HistoryBuilder, by: u64, version: u64, asked: &[AccountTuple]) -> HistoryBuilder {
    complete_transfer(invoke_transfer(script, 1, by, asked), 1, by, version)
}

/// A refused transfer, whose response shows the accounts.
fn refused_transfer(
    script: HistoryBuilder,
    by: u64,
    asked: &[AccountTuple],
    applied: u64,
    seen: &[AccountTuple],
) -> HistoryBuilder {
    let (transfer, seen) = (transfer_json(by), accounts_json(seen));
    let facts = format!("\"shard\":1,\"applied\":{applied},{seen}");
    invoke_transfer(script, 1, by, asked)
        .event(&format!("\"process\":1,\"type\":\"fail\",{transfer},\"error\":\"old\",{facts}"))
}

/// `applied` 0: the response does not report it.
fn read_balances(script: HistoryBuilder, applied: u64, seen: &[AccountTuple]) -> HistoryBuilder {
    let applied = if applied == 0 { String::new() } else { format!("\"shard\":1,\"applied\":{applied},") };
    script.ok_op(r#""f":"balances","key":"b""#, &format!("{applied}{}", accounts_json(seen)))
}

const OPEN: [AccountTuple; 3] = [(0, 10, 1, 0), (1, 10, 1, 0), (2, 10, 1, 0)];
const OPENED: [AccountTuple; 3] = [(0, 10, 1, 1), (1, 10, 1, 1), (2, 10, 1, 1)];
/// Transfer 2 moves 4 from #0 to #1.
const ASKED: [AccountTuple; 2] = [(0, 6, 2, 1), (1, 14, 2, 1)];
const MOVED: [AccountTuple; 3] = [(0, 6, 2, 2), (1, 14, 2, 2), (2, 10, 1, 1)];

fn opened_bank() -> HistoryBuilder {
    acknowledged_transfer(new_history(), 1, 1, &OPEN)
}

#[test]
fn bank_checker_rejects_a_changed_total() {
    let read_after = |seen: &[AccountTuple]| read_balances(acknowledged_transfer(opened_bank(), 2, 2, &ASKED), 2, seen);
    read_after(&MOVED).assert_verdict("bank", "valid", "");
    read_after(&MOVED).assert_verdict("certificate", "valid", "");
    assert!(read_after(&MOVED).finding_of("linearizable").is_none(), "it has no registers");
    // Half of a transfer, of one and of the other account.
    let half = [(0, 6, 2, 2), OPENED[1], OPENED[2]];
    read_after(&half).assert_verdict("bank", "invalid", "the accounts have 26 together, of 30");
    let half = [OPENED[0], (1, 14, 2, 2), OPENED[2]];
    read_after(&half).assert_verdict("bank", "invalid", "the accounts have 34 together, of 30");
    read_after(&MOVED[..2]).assert_verdict("bank", "invalid", "the accounts have 20 together, of 30");
    let less = [(0, -4, 2, 2), (1, 24, 2, 2), (2, 10, 1, 1)];
    read_after(&less).assert_verdict("bank", "invalid", "#0 has -4, which is less than nothing");
    read_after(&[(0, 5, 2, 2), (1, 15, 2, 2), OPENED[2]]).assert_verdict("bank", "invalid", "not to leave it so");
    read_after(&[(0, 10, 9, 9), OPENED[1], OPENED[2]]).assert_verdict("bank", "invalid", "nobody transferred 9");
    read_after(&[(0, 6, 2, 3), MOVED[1], MOVED[2]]).assert_verdict("bank", "invalid", "as of version 3, which is");
    // A transfer of nothing opens nothing.
    read_balances(acknowledged_transfer(opened_bank(), 2, 2, &[]), 2, &OPENED).assert_verdict("bank", "valid", "");
    // Before it is opened there is nothing; afterwards there is.
    let early = acknowledged_transfer(read_balances(new_history(), 0, &[]), 1, 1, &OPEN);
    read_balances(early, 1, &OPENED).assert_verdict("bank", "valid", "");
    read_balances(opened_bank(), 1, &[]).assert_verdict("bank", "invalid", "it is of version 1, and #0 of one before");
    assert!(new_history().ok_op(r#""f":"add","key":"e1","value":1"#, "").finding_of("bank").is_none());
}

#[test]
fn bank_checker_rejects_reads_that_violate_real_time_order() {
    let moved = || acknowledged_transfer(opened_bank(), 2, 2, &ASKED);
    // Its balances are right, and of the past. It says so, or says nothing, or lies.
    let behind = "it has version 1 of #0, where 2 was before it began";
    read_balances(moved(), 1, &OPENED).assert_verdict("bank", "invalid", behind);
    read_balances(moved(), 0, &OPENED).assert_verdict("bank", "invalid", behind);
    read_balances(moved(), 2, &OPENED).assert_verdict("bank", "invalid", "it is of version 2, and #0 of one before");
    let again = read_balances(read_balances(moved(), 2, &MOVED), 0, &OPENED);
    again.assert_verdict("bank", "invalid", behind);
    // What was on its way at the same time may be seen or not.
    let during = |seen: &[AccountTuple]| {
        let begun = opened_bank().event(r#""process":2,"type":"invoke","f":"balances","key":"b""#);
        let moved = acknowledged_transfer(begun, 2, 2, &ASKED);
        let seen = accounts_json(seen);
        let ok = format!(r#""process":2,"type":"ok","f":"balances","key":"b",{seen}"#);
        read_balances(moved.event(&ok), 0, &MOVED)
    };
    during(&OPENED).assert_verdict("bank", "valid", "");
    during(&MOVED).assert_verdict("bank", "valid", "");
}

#[test]
fn bank_checker_rejects_reads_that_are_not_a_snapshot() {
    // 2 moves 4 from #0 to #1, 3 moves 4 from #2 to #1... and back: the sums are right throughout.
    let third = [(1, 10, 3, 2), (2, 14, 3, 1)];
    let both = || acknowledged_transfer(acknowledged_transfer(opened_bank(), 2, 2, &ASKED), 3, 3, &third);
    let last = [(0, 6, 2, 2), (1, 10, 3, 3), (2, 14, 3, 3)];
    read_balances(both(), 3, &last).assert_verdict("bank", "valid", "");
    // While both are on their way: the second without the first adds up, and never was.
    let torn = |seen: &[AccountTuple]| {
        let begun = opened_bank().event(r#""process":2,"type":"invoke","f":"balances","key":"b""#);
        let moved = acknowledged_transfer(
            acknowledged_transfer(begun, 2, 2, &[(0, 6, 2, 1), (1, 14, 2, 1)]),
            3,
            3,
            &[(2, 10, 3, 1)],
        );
        let ok = format!(r#""process":2,"type":"ok","f":"balances","key":"b",{}"#, accounts_json(seen));
        read_balances(moved.event(&ok), 0, &[(0, 6, 2, 2), (1, 14, 2, 2), (2, 10, 3, 3)])
    };
    torn(&OPENED).assert_verdict("bank", "valid", "");
    torn(&MOVED).assert_verdict("bank", "valid", "");
    torn(&[OPENED[0], OPENED[1], (2, 10, 3, 3)]).assert_verdict(
        "bank",
        "invalid",
        "of version 3, and #0 of one before",
    );
}

#[test]
fn bank_checker_lets_an_unknown_transfer_apply_fully_or_not_at_all() {
    let is_unknown = || {
        let begun = invoke_transfer(opened_bank(), 2, 2, &ASKED);
        begun.event(&format!("\"process\":2,\"type\":\"info\",{},\"error\":\"timeout\"", transfer_json(2)))
    };
    read_balances(is_unknown(), 1, &OPENED).assert_verdict("bank", "valid", "");
    read_balances(is_unknown(), 2, &MOVED).assert_verdict("bank", "valid", "");
    // It may come late, and stays.
    read_balances(read_balances(is_unknown(), 1, &OPENED), 2, &MOVED).assert_verdict("bank", "valid", "");
    let gone = read_balances(read_balances(is_unknown(), 2, &MOVED), 3, &OPENED);
    gone.assert_verdict("bank", "invalid", "it is of version 3, and #0 of one before");
    let gone = read_balances(read_balances(is_unknown(), 0, &MOVED), 0, &OPENED);
    gone.assert_verdict("bank", "invalid", "it has version 1 of #0, where 2 was before it began");
    let halves = read_balances(is_unknown(), 2, &[(0, 6, 2, 2), (1, 14, 2, 3), OPENED[2]]);
    halves.assert_verdict("bank", "invalid", "as of version 3, which is of 2");
    // Nobody saw it, and another one has its version.
    let other = [(0, 9, 3, 1), (1, 11, 3, 1)];
    let seen = [(0, 9, 3, 2), (1, 11, 3, 2), OPENED[2]];
    read_balances(acknowledged_transfer(is_unknown(), 3, 2, &other), 2, &seen).assert_verdict("bank", "valid", "");
    // Both were seen, and both count on the same.
    let both = acknowledged_transfer(read_balances(is_unknown(), 2, &MOVED), 3, 3, &other);
    let both = read_balances(both, 3, &[(0, 9, 3, 3), (1, 11, 3, 3), OPENED[2]]);
    both.assert_verdict("bank", "invalid", "transfer 3 counts on version 1 of #0, which was no more");
    let two = acknowledged_transfer(read_balances(is_unknown(), 2, &MOVED), 3, 2, &[(2, 10, 3, 1)]);
    read_balances(two, 2, &MOVED).assert_verdict("bank", "invalid", "transfers 2 and 3 have the same version, 2");
}

#[test]
fn bank_checker_rejects_transfers_on_stale_versions() {
    let twice = |version: u64| {
        let lost = acknowledged_transfer(
            acknowledged_transfer(opened_bank(), 2, 2, &ASKED),
            3,
            version,
            &[(0, 9, 3, 1), (1, 11, 3, 1)],
        );
        read_balances(lost, 3, &[(0, 9, 3, 3), (1, 11, 3, 3), OPENED[2]])
    };
    twice(3).assert_verdict("bank", "invalid", "transfer 3 counts on version 1 of #0, which was no more");
    // An order of versions that is not that of time.
    let back = acknowledged_transfer(acknowledged_transfer(opened_bank(), 2, 5, &ASKED), 3, 4, &[(2, 10, 3, 1)]);
    let back = read_balances(back, 5, &[(0, 6, 2, 5), (1, 14, 2, 5), (2, 10, 3, 4)]);
    back.assert_verdict("bank", "invalid", "it has version 4, where 5 was before it began");
}

#[test]
fn bank_checker_checks_a_refused_transfer_as_a_read() {
    let moved = || acknowledged_transfer(opened_bank(), 2, 2, &ASKED);
    let old = [(0, 9, 3, 1), (1, 11, 3, 1)];
    refused_transfer(moved(), 3, &old, 2, &MOVED).assert_verdict("bank", "valid", "");
    let stale = || refused_transfer(moved(), 3, &old, 1, &OPENED);
    stale().assert_verdict("bank", "invalid", "transfer 3 was refused, although all is as it counts on");
    let half = [OPENED[0], MOVED[1], MOVED[2]];
    refused_transfer(moved(), 3, &old, 2, &half).assert_verdict("bank", "invalid", "the accounts have 34 together");
    // It is never seen itself.
    let seen =
        read_balances(refused_transfer(moved(), 3, &old, 2, &MOVED), 3, &[(0, 9, 3, 3), (1, 11, 3, 3), OPENED[2]]);
    seen.assert_verdict("bank", "invalid", "#0 shows transfer 3, which was refused");
    let before = invoke_later_transfer(read_balances(moved(), 3, &[(0, 9, 3, 3), (1, 11, 3, 3), OPENED[2]]));
    before.assert_verdict("bank", "invalid", "#0 shows transfer 3, before it began");
}

fn invoke_later_transfer(script: HistoryBuilder) -> HistoryBuilder {
    invoke_transfer(script, 1, 3, &[(0, 9, 3, 2), (1, 11, 3, 2)])
}

#[test]
fn bank_checker_verdict_is_unknown_without_a_final_read() {
    let last = || acknowledged_transfer(read_balances(opened_bank(), 1, &OPENED), 2, 2, &ASKED);
    last().assert_verdict("bank", "unknown", "1 banks were not read after the last of their transfers");
    read_balances(last(), 2, &MOVED).assert_verdict("bank", "valid", "");
    let less = last().event(r#""process":2,"type":"invoke","f":"balances","key":"b","mode":"linearizable""#);
    let seen = accounts_json(&MOVED);
    let less = less.event(&format!(r#""process":2,"type":"ok","f":"balances","key":"b","mode":"stale",{seen}"#));
    less.assert_verdict("bank", "invalid", "promises less than was asked for");
}

#[test]
fn bank_checker_rejects_an_ok_transfer_without_a_version() {
    let bare = invoke_transfer(opened_bank(), 1, 2, &ASKED);
    let bare = bare.event(&format!("\"process\":1,\"type\":\"ok\",{},\"shard\":1", transfer_json(2)));
    read_balances(bare, 1, &OPENED).assert_verdict("bank", "invalid", "nothing tells its version");
}

/// A transfer across shards. The last number of each account is the transfer that it replaces.
fn spread_transfer(script: HistoryBuilder, by: u64, asked: &[AccountTuple], end: &str) -> HistoryBuilder {
    let asked = accounts_json(asked).replace(r#""revision""#, r#""revision":0,"replaces""#);
    let both = format!(r#""process":{},{}"#, 10 + by, transfer_json(by));
    script.event(&format!(r#"{both},"type":"invoke",{asked}"#)).event(&format!("{both},{end}"))
}

const DONE: &str = r#""type":"ok""#;
const UNKNOWN: &str = r#""type":"info""#;

fn spread_bank(end_of_second: &str) -> HistoryBuilder {
    spread_transfer(spread_transfer(new_history(), 1, &OPEN, DONE), 2, &ASKED, end_of_second)
}

#[test]
fn bank_checker_orders_transfers_across_shards_without_their_versions() {
    let read = |script, seen: &[AccountTuple]| read_balances(script, 0, seen);
    read(spread_bank(DONE), &[(0, 6, 2, 70), (1, 14, 2, 3), (2, 10, 1, 0)]).assert_verdict("bank", "valid", "");
    read(read(spread_bank(UNKNOWN), &OPENED), &MOVED).assert_verdict("bank", "valid", "");
    spread_bank(DONE).assert_verdict("bank", "unknown", "not read after the last");
    read(spread_bank(DONE), &[MOVED[0], OPENED[1], OPENED[2]]).assert_verdict("bank", "invalid", "26 together");
    read(spread_bank(DONE), &OPENED).assert_verdict("bank", "invalid", "T1 -real time-> T2 -rw(account ");
    read(spread_bank(DONE), &[]).assert_verdict("bank", "invalid", "a cycle");
    read(read(spread_bank(UNKNOWN), &MOVED), &OPENED).assert_verdict("bank", "invalid", "a cycle");
    let again = [(0, 9, 3, 1), (1, 11, 3, 1)];
    let lost = spread_transfer(spread_bank(DONE), 3, &again, DONE);
    read(lost, &[again[0], again[1], OPENED[2]]).assert_verdict("bank", "invalid", "a lost update");
    let refused = |seen: &[AccountTuple]| {
        spread_transfer(spread_bank(UNKNOWN), 3, &again, &format!(r#""type":"fail",{}"#, accounts_json(seen)))
    };
    refused(&MOVED).assert_verdict("bank", "valid", "");
    refused(&OPENED).assert_verdict("bank", "invalid", "although all is as it counts on");
}

#[test]
fn bank_checker_rejects_a_torn_read_across_shards_that_adds_up() {
    // Transfer 3 undoes transfer 2.
    let back = [(0, 10, 3, 2), (1, 10, 3, 2)];
    let script = spread_transfer(spread_bank(UNKNOWN), 3, &back, UNKNOWN);
    let script = script.event(r#""process":2,"type":"invoke","f":"balances","key":"b""#);
    let torn = accounts_json(&[OPENED[0], back[1], OPENED[2]]);
    let script = read_balances(script, 0, &MOVED).event(&format!(r#""process":2,"type":"ok","f":"balances",{torn}"#));
    script.assert_verdict("bank", "invalid", "-wr(account 1)-> T3 -rw(account 0)-> T1");
}
