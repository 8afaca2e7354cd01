//! Every way to remove keys and items. Releases differ most here, in what they count, notice and refuse.

use serde_json::json;

use super::session::{CompatClient, join_args};
use crate::eventually;
use crate::harness::ProcessCluster;
use crate::process::NodeProcess;

/// Removes keys and items in every way, and compares the replicas after each.
pub(super) fn check_all_removals(cluster: &ProcessCluster, asked: &NodeProcess) {
    let mut session = CompatClient::open(asked);
    session.redis("SET flushed v");
    session.redis("FLUSHDB");
    assert_eq!(session.redis("DBSIZE"), 0);
    for step in [remove_ranges, run_transactions, remove_by_expiry, remove_by_prefix] {
        step(&mut session, asked);
        cluster.assert_replicas_equal();
    }
}

fn remove_ranges(session: &mut CompatClient, _: &NodeProcess) {
    session.redis(&format!("ZADD zset {}", join_args(0..5_000, |n| format!("{n} m{n}"))));
    assert_eq!(session.redis("ZREMRANGEBYSCORE zset 100 2099"), 2_000);
    assert_eq!(session.redis("ZREMRANGEBYRANK zset 10 2009"), 2_000);
    session.redis(&format!("RPUSH list {}", join_args(0..5_000, |n| n.to_string())));
    session.redis("LTRIM list 2000 2999");
    session.redis_pipeline((1..=500).map(|n| format!("XADD stream {n}-0 n {n}")));
    assert_eq!(session.redis("XTRIM stream MAXLEN 10"), 490);
    session.redis(&format!("MSET {}", join_args(0..2_000, |n| format!("{{m}}{n} {n}"))));
    assert_eq!(session.redis(&format!("UNLINK {}", join_args(0..1_500, |n| format!("{{m}}{n}")))), 1_500);
}

/// Releases differ in which of these they refuse; the replicas of one cluster must not.
fn run_transactions(session: &mut CompatClient, asked: &NodeProcess) {
    let mut other = CompatClient::open(asked);
    session.redis("HSET {t}hash stays 1 goes 2");
    session.redis(&format!("RPUSH {{t}}list {}", join_args(0..50, |_| "x".repeat(10_000))));
    let replies_of_6_mb = ["LRANGE {t}list 0 -1"; 12].join("\n");
    for (watched, meanwhile, queued) in [
        ("{t}absent", "SET {t}absent 1\nDEL {t}absent", "INCR {t}came-and-went"),
        ("{t}hash", "HPEXPIRE {t}hash 1 FIELDS 1 goes", "INCR {t}field-expired"),
        ("{t}count", "INCR {t}count", "INCR {t}changed"),
        ("{t}count", "PING", "INCR {t}count\nINCR {t}list\nINCR {t}after-an-error"),
        ("{t}count", "PING", &format!("INCR {{t}}count\n{replies_of_6_mb}\nLPOP {{t}}list")),
    ] {
        session.redis(&format!("WATCH {watched}"));
        meanwhile.lines().for_each(|command| drop(other.redis(command)));
        session.redis("MULTI");
        queued.lines().for_each(|command| assert_eq!(session.redis(command), "QUEUED"));
        println!("{watched}: {:.100}", format!("{:?}", session.try_redis("EXEC")));
    }
    assert_eq!(session.redis("MGET {t}changed {t}after-an-error"), json!([null, "1"]));
    let script = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])";
    session.send_redis(&["EVAL", script, "2", "{t}script", "{t}list"]);
    let failed = session.read_reply().expect_err("a list is no counter");
    assert!(failed.contains("WRONGTYPE"), "{failed}");
}

fn remove_by_expiry(session: &mut CompatClient, _: &NodeProcess) {
    let before = session.redis("DBSIZE");
    session.redis_pipeline((0..2_000).map(|n| format!("SET brief{n} v PX {}", 1 + n % 200)));
    session.redis("HSET brief a 1 b 2");
    session.redis("HPEXPIRE brief 50 FIELDS 2 a b");
    eventually("the keys expire", || (session.redis("DBSIZE") == before).then_some(()));
}

fn remove_by_prefix(session: &mut CompatClient, _: &NodeProcess) {
    session.redis_pipeline((0..1_500).map(|n| format!("SET gone/{n} v")));
    session.run_cli("del --prefix gone/");
    assert_eq!(session.redis("EXISTS gone/0 gone/999 list"), 1);
}
