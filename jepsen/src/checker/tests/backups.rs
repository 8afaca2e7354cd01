//! Backups: one that overlaps a few writes of different workloads, each of which ends before the next begins.

use super::histories::{HistoryBuilder, new_history};

const OPENED: &str = r#"[{"account":0,"balance":5,"by":1,"revision":0,"replaces":0}]"#;
const REWRITTEN: &str = r#"[{"account":0,"balance":5,"by":2,"revision":0,"replaces":1}]"#;

/// Each write with its result, the read of it, and that read's result without and with the write.
fn writes() -> [[String; 5]; 4] {
    let list = |items: &str| format!(r#""steps":[{{"read":{{"list":1,"items":[{items}]}}}}]"#);
    let append = r#""f":"txn","steps":[{"append":{"list":1,"item":7}}]"#;
    let transfer = format!(r#""f":"transfer","key":"b","value":2,"accounts":{REWRITTEN}"#);
    let accounts = |accounts: &str| format!(r#""accounts":{accounts}"#);
    [
        [r#""f":"increment","key":"c""#, r#""value":1"#, r#""f":"count","key":"c""#, r#""value":null"#, r#""value":1"#]
            .map(str::to_owned),
        [r#""f":"add","key":"e","value":3"#, "", r#""f":"read-all""#, r#""value":[]"#, r#""value":[3]"#]
            .map(str::to_owned),
        [append, "", r#""f":"txn""#, &list(""), &list("7")].map(str::to_owned),
        [&transfer, "", r#""f":"balances","key":"b""#, &accounts(OPENED), &accounts(REWRITTEN)].map(str::to_owned),
    ]
}

/// The first `before` writes end before the backup begins. It holds those that `held` marks.
fn backed_up(before: usize, held: [bool; 4]) -> HistoryBuilder {
    let writes = writes();
    let run = |script, writes: &[[String; 5]]| {
        writes.iter().fold(script, |script: HistoryBuilder, [write, result, ..]| script.ok_op(write, result))
    };
    let opened = new_history().ok_op(&format!(r#""f":"transfer","key":"b","value":1,"accounts":{OPENED}"#), "");
    let mut script = run(opened, &writes[..before]);
    for (process, [_, _, read, ..]) in (10..).zip(&writes) {
        script = script.event(&format!(r#""process":{process},"type":"invoke","backup":1,{read}"#));
    }
    script = script.event(r#""process":2,"type":"invoke","f":"backup","backup":1"#);
    script = run(script, &writes[before..]).event(r#""process":2,"type":"ok","f":"backup""#);
    for ((process, [_, _, read, without, with]), is_held) in (10..).zip(&writes).zip(held) {
        let result = if is_held { with } else { without };
        script = script.event(&format!(r#""process":{process},"type":"ok",{read},{result}"#));
    }
    script
}

fn restored(script: HistoryBuilder, kind: &str) -> HistoryBuilder {
    let restore = r#""process":2,"f":"restore","backup":1"#;
    script.event(&format!(r#"{restore},"type":"invoke""#)).event(&format!(r#"{restore},"type":"{kind}","error":"x""#))
}

#[test]
fn backup_checker_accepts_only_the_writes_up_to_one_instant() {
    for bits in 0..16 {
        let held = [1, 2, 4, 8].map(|bit| bits & bit != 0);
        let is_prefix = held.is_sorted_by(|earlier, later| earlier >= later);
        let (verdict, why) =
            if is_prefix { ("valid", "") } else { ("invalid", "lacks a write, and holds a later one") };
        restored(backed_up(0, held), "ok").assert_verdict("backup", verdict, why);
    }
}

#[test]
fn backup_checker_demands_that_each_backup_is_restored() {
    let taken = || backed_up(0, [true; 4]);
    restored(taken(), "fail").assert_verdict("backup", "invalid", "backup 1 is not whole: x");
    restored(taken(), "info").assert_verdict("backup", "unknown", "backup 1 was not restored: x");
    taken().assert_verdict("backup", "unknown", "backup 1 was not restored");
    let empty = new_history().ok_op(r#""f":"backup","backup":1"#, "");
    restored(empty, "ok").assert_verdict("backup", "unknown", "no backup was seen to hold a write");
}

#[test]
fn backup_without_an_earlier_write_fails_the_checker_of_that_write() {
    for checker in ["counter", "set", "txn", "bank"] {
        backed_up(4, [true; 4]).assert_verdict(checker, "valid", "");
        backed_up(4, [false; 4]).assert_verdict(checker, "invalid", "");
    }
}
