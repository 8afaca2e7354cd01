//! Near caches: one read after two writes.

use super::histories::new_history;

#[test]
fn near_cache_checker_catches_each_anomaly_and_allows_for_the_bound() {
    let hit = r#","staleness_ms":200"#;
    for (process, at_ms, value, bound, verdict, why) in [
        (2, 150, "1", hit, "valid", ""),
        (2, 150, "null", hit, "valid", ""),
        (1, 900, "2", hit, "valid", ""),
        (2, 250, "1", hit, "invalid", "a bound of 200 ms misses"),
        (2, 250, "null", hit, "invalid", "a bound of 200 ms misses"),
        (2, 150, "1", "", "invalid", "a bound of 0 ms misses"),
        (1, 150, "1", hit, "invalid", "its own write"),
        (2, 150, "3", hit, "invalid", "nobody had written"),
        (2, 150, "2", "", "unknown", "no read was a local hit"),
    ] {
        let read = format!(r#""process":{process},"f":"near-read","key":"k""#);
        new_history()
            .ok_op(r#""f":"write","key":"k","value":1"#, r#""revision":1"#)
            .ok_op(r#""f":"write","key":"k","value":2"#, r#""revision":2"#)
            .at_ms(at_ms)
            .event(&format!(r#"{read},"type":"invoke""#))
            .event(&format!(r#"{read},"type":"ok","value":{value}{bound}"#))
            .assert_verdict("near-cache", verdict, why);
    }
}
