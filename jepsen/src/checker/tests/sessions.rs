//! Locks and ephemeral keys: the shortest wrong histories, and right ones that are close to them.

use super::histories::new_history;

/// Checks operations that follow each other, as `function:argument>result`. The result `!` is a refusal, and `?` unknown.
#[track_caller]
fn assert_verdict(checker: &str, ttl_ms: u64, operations: &str, why: &str) {
    let mut script = new_history();
    for (process, operation) in operations.split(' ').enumerate() {
        let (call, result) = operation.split_once('>').unwrap();
        let (function, argument) = call.split_once(':').unwrap_or((call, "null"));
        let (kind, result) = match result {
            "!" => ("fail", "null"),
            "?" => ("info", "null"),
            "" => ("ok", "null"),
            _ => ("ok", result),
        };
        for (kind, value) in [("invoke", argument), (kind, result)] {
            let head = format!(r#""process":{process},"type":"{kind}","f":"{function}","key":"k""#);
            script = script.event(&format!(r#"{head},"ttl_ms":{ttl_ms},"value":{value}"#));
        }
    }
    script.assert_verdict(checker, if why.is_empty() { "valid" } else { "invalid" }, why);
}

#[test]
fn lock_checker_catches_each_anomaly_and_allows_for_expiry() {
    for (operations, why) in [
        ("acquire>[5,1] observe>[5,1] release:5> observe> acquire>[6,2]", ""),
        ("acquire>[5,1] observe> acquire>[6,2] release:5>!", ""),
        ("acquire>[5,1] acquire>[6,2] release:5>?", ""),
        ("acquire>[5,1] acquire>[6,2] release:5>", "token 6 was granted while 5 still held"),
        ("acquire>[5,1] acquire>[5,2]", "both have token 5"),
        ("acquire>[6,1] release:6> acquire>[5,2]", "token 5 was seen after 6"),
        ("acquire>[5,1] acquire>[6,2] observe>[5,1]", "token 5 was seen after 6"),
        ("acquire>[5,1] observe> release:5>", "vacant while token 5 held"),
    ] {
        assert_verdict("lock", 0, operations, why);
    }
}

#[test]
fn ephemeral_checker_catches_each_anomaly_and_allows_for_expiry() {
    for (ttl_ms, operations, why) in [
        (60_000, "look-up>0 register:3> look-up>3 close>? look-up>3 look-up>0", ""),
        (60_000, "register:3>? look-up>0 look-up>3", ""),
        (0, "register:3> look-up>0", ""),
        (60_000, "register:3> look-up>0", "before their session's TTL"),
        (60_000, "register:3> look-up>2", "neither all nor none"),
        (60_000, "register:3>! look-up>3", "not registered"),
        (60_000, "register:3> close> look-up>3", "after their session had ended"),
        (0, "register:3> look-up>0 look-up>3", "after their session had ended"),
    ] {
        assert_verdict("ephemeral", ttl_ms, operations, why);
    }
}

#[test]
fn ephemeral_checker_allows_for_log_time_that_runs_fast() {
    for (at_ms, verdict) in [(1_800, "invalid"), (1_900, "valid")] {
        new_history()
            .ok_op(r#""f":"register","key":"k","ttl_ms":2000,"value":3"#, "")
            .at_ms(at_ms)
            .ok_op(r#""f":"look-up","key":"k""#, r#""value":0"#)
            .assert_verdict("ephemeral", verdict, "");
    }
}
