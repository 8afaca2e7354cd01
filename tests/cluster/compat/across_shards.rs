//! Requests across shards, and what else came with 0.3: databases, long keys, large requests and memcached's items.

use serde_json::{Value, json};

use super::session::{CompatClient, as_list, join_args};

/// Above the limit of an entry, so that it is logged in pieces.
const UPLOAD_BYTES: usize = 2_200_000;

/// Writes a round of what 0.3 stores in keys.
pub(super) fn write_round(session: &mut CompatClient, round: &str) {
    write_databases(session, round);
    write_uploads(session, round);
    write_items(session, round);
    write_commits(session, round);
}

fn write_databases(session: &mut CompatClient, r: &str) {
    for db in [15, 7, 3, 0] {
        session.redis(&format!("SELECT {db}"));
        session.redis(&format!("SET kinds/same-name {r}-in-{db}"));
        session.redis_args(&["APPEND", "", r]);
        for bytes in [1_024, 1_025, if db == 15 { 65_536 } else { 2_000 }] {
            let start = format!("kinds/{}", "k".repeat(bytes - 7));
            session.redis(&format!("SET {start}a {r} EX 2592000000"));
            session.redis(&format!("HSET {start}b {r} {db}"));
        }
    }
    session.redis(&format!("COPY kinds/{{{r}}}stream kinds/copy-{r} DB 2"));
    session.redis_transaction([format!("SET kinds/moved-{r} {r}"), format!("MOVE kinds/moved-{r} 2")]);
    if r == "new" {
        session.redis_pipeline(["SELECT 3", "FLUSHDB", "SET kinds/after-the-flush 1", "SELECT 0"].map(Into::into));
    }
}

fn write_uploads(session: &mut CompatClient, r: &str) {
    session.run_cli("namespace set uploads --prefix uploads/ --policy noeviction");
    // It compresses well, but no two pieces of it are alike.
    let value: String = (0..UPLOAD_BYTES / 4_000).map(|n| format!("{:.<4000}", format!("{r}{n}"))).collect();
    session.redis("DEL uploads/value");
    session.redis(&format!("SET uploads/value {value}"));
    session.redis_transaction((0..UPLOAD_BYTES / 4_000).map(|n| format!("SET uploads/{} {n:.<4000}", n % 5)));
    let script = "for n = 1, 5 do redis.call('SET', KEYS[1], string.rep(n, 500000)) end redis.call('DEL', KEYS[1])";
    session.redis_args(&["EVAL", script, "1", "uploads/by-a-script"]);
}

fn write_items(session: &mut CompatClient, r: &str) {
    let k = format!("kinds/item/{r}-");
    for (name, flags) in [("plain", 0), ("most", u32::MAX), ("changed", 1), ("stale", 2), ("claimed", 3)] {
        assert_eq!(session.memcached(&format!("set {k}{name} {flags} 0 2|41|")), "STORED|");
    }
    let changes = format!("append kinds/item/old-changed 0 0 1|0|incr {k}changed 1 noreply|touch {k}most 4000000000|");
    assert_eq!(session.memcached(&changes), "STORED|TOUCHED|");
    assert_eq!(session.memcached(&format!("md {k}stale I|md {k}claimed I|mg {k}claimed f|")), "HD|HD|HD f3 X W|");
    session.redis(&format!("COPY {k}most {k}copied"));
}

fn write_commits(session: &mut CompatClient, r: &str) {
    let [a, b, c] = ["a", "b", "c"].map(|tag| format!("kinds/across/{{{tag}}}{r}"));
    session.redis(&format!("MSET {}", join_args(0..12, |n| format!("kinds/across/{n} {r}"))));
    session.redis(&format!("SADD {a} {}", join_args(0..300, |n| n.to_string())));
    session.redis(&format!("SADD {b} {}", join_args(0..300, |n| (2 * n).to_string())));
    session.redis(&format!("SINTERSTORE {c} {a} {b}"));
    session.redis(&format!("EXPIRE {c} 2592000000"));
    session.redis(&format!("RENAME {c} {a}-renamed"));
    session.redis_transaction([format!("SMOVE {a} {b} 7"), format!("RPUSH {c} by-a-transaction")]);
    let script = "return redis.call('RPUSH', KEYS[1], redis.call('SPOP', ARGV[1]), redis.call('SCARD', ARGV[2]))";
    session.redis_args(&["EVAL", script, "1", &c, &a, &b]);
    let counts = ["a", "b", "c"].map(|tag| json!({"incr": {"key": format!("kinds/account/{{{tag}}}")}}));
    let transaction = json!({"if": [{"key": a, "exists": true}], "then": counts});
    session.http_request("POST", "/v1/txn", transaction.to_string().as_bytes());
}

/// Runs what takes the two builds of a mixed cluster through each other's code, and checks the replies. It needs an
/// empty cluster, and leaves one.
pub(super) fn check_requests(session: &mut CompatClient) {
    check_scripts(session);
    check_pipelines(session);
    check_large_replies(session);
    session.redis_pipeline(["SELECT 5", "MSET {a} 1 {b} 2 {c} 3", "FLUSHALL"].map(Into::into));
    assert_eq!(session.redis("DBSIZE"), 0);
    session.redis("SELECT 0");
    assert_eq!(session.redis("DBSIZE"), 0);
}

fn check_scripts(session: &mut CompatClient) {
    let counts = "for _, key in ipairs(ARGV) do redis.call('INCR', key) end return redis.call('INCR', KEYS[1])";
    // The first run finds out that the script leaves its shard; the second is known to.
    for expected in 1..=2 {
        assert_eq!(session.redis_args(&["EVAL", counts, "1", "count", "{a}", "{b}", "{c}"]), expected);
    }
    let fails = "redis.call('INCR', '{a}') redis.call('INCR', '{b}') return redis.error_reply('MINE on purpose')";
    session.send_redis(&["EVAL", fails, "0"]);
    assert_eq!(session.read_reply(), Err("MINE on purpose".to_owned()));
    assert_eq!(session.redis("MGET {a} {b} {c}"), json!(["3", "3", "2"]));

    let owner = session.redis("SESSION OPEN 60000");
    session.redis_transaction([format!("EPHEMERAL {owner}"), "MSET {a}own 1 {b}own 2".to_owned()]);
    assert_eq!(session.redis_args(&["EVAL", counts, "1", "count", "{a}", "{b}"]), 3);
    session.redis(&format!("SESSION CLOSE {owner}"));
    assert_eq!(session.redis("EXISTS {a}own {b}own"), 0);
    session.redis("PEXPIRE {a} 3600000");
    session.redis("RENAME {a} {b}");
    assert!(session.redis("TTL {b}").as_i64().is_some_and(|ttl_s| (3_500..=3_601).contains(&ttl_s)));
}

fn check_pipelines(session: &mut CompatClient) {
    session.redis("RPUSH list item");
    let commands = |n: usize| [format!("SET p{n} {n}"), format!("INCR p{n}"), "INCR list".into(), format!("GET p{n}")];
    for command in (0..16).flat_map(commands) {
        session.send_redis(&command.split(' ').collect::<Vec<_>>());
    }
    for n in 1..=16 {
        let [set, counted, failed, read] = [(); 4].map(|()| session.read_reply());
        assert_eq!([set, counted, read], [Ok(json!("OK")), Ok(json!(n)), Ok(json!(n.to_string()))]);
        assert!(failed.is_err_and(|error| error.starts_with("WRONGTYPE")));
    }
    let requests: String = (0..16).map(|n| format!("set m{n} 0 0 1 noreply|1|incr m{n} {n}|")).collect();
    let sums: String = (1..=16).map(|sum| format!("{sum}|")).collect();
    assert_eq!(session.memcached(&format!("{requests}flush_all|get m0 m1|")), sums + "OK|END|");
    session.redis("FLUSHDB");
}

fn check_large_replies(session: &mut CompatClient) {
    session.redis_pipeline(["a", "b", "c"].map(|tag| format!("SETRANGE {{{tag}}}large 499999 x")));
    let bytes = |reply: &Value| as_list(reply).iter().filter_map(Value::as_str).map(str::len).sum::<usize>();
    for tags in ["aaa", "abc"] {
        let keys: Vec<_> = tags.chars().cycle().take(9).map(|tag| format!("{{{tag}}}large")).collect();
        assert_eq!(bytes(&session.redis(&format!("MGET {}", keys.join(" ")))), 4_500_000);
        let before = session.redis("INCRBY {a}runs 0").as_u64().expect("a count");
        let reads = keys.iter().map(|key| format!("GET {key}"));
        assert_eq!(bytes(&session.redis_transaction(reads.chain(["INCR {a}runs".to_owned()]))), 4_500_000);
        let script = "redis.call('INCR', '{a}runs') return redis.call('MGET', unpack(KEYS))";
        let words: Vec<_> = ["EVAL", script, "9"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        assert_eq!(bytes(&session.redis_args(&words)), 4_500_000);
        assert_eq!(session.redis("INCRBY {a}runs 0"), before + 2, "each ran once");
    }
}
