//! Every kind of entry that a release can log. Extend it with what a new release stores before recording its data.
//!
//! All is written in two rounds, and the second also changes and deletes some of the first.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::across_shards;
use super::coordination::CoordinationWriter;
use super::session::{CompatClient, as_list, as_text, join_args, key_url_path};
use crate::eventually;

/// In an archive, the first is in the snapshots and the second only in the log.
pub(super) const ROUNDS: [&str; 2] = ["old", "new"];
/// A deadline in the year 2125.
const FAR_MS: u64 = 4_900_000_000_000;
const POLICIES: [&str; 5] = ["lru", "lfu", "s3-fifo", "ttl", "allkeys-random"];

/// `Authorization` headers, by what they are for.
pub(super) type AuthHeadersByLogin = BTreeMap<String, String>;

/// Remembers what one round leaves to the next.
#[derive(Default)]
pub(super) struct CompatDataWriter {
    pub(super) logins: AuthHeadersByLogin,
    /// Miss leases: the key, and the lease.
    leases: Vec<(String, String)>,
    coordination: CoordinationWriter,
}

impl CompatDataWriter {
    /// Writes one of [`ROUNDS`]. When it returns, nothing is about to expire.
    pub(super) fn write_round(&mut self, session: &mut CompatClient, round: &str) {
        if session.has_redis() {
            self.write_users(session, round);
            write_namespaces_functions(session, round);
            cause_evictions(session, round);
            for target in ROUNDS.into_iter().filter(|it| round == "new" || *it == round) {
                write_collections(session, round, target);
            }
            self.write_leases(session, round);
        }
        if session.has_sessions() {
            across_shards::write_round(session, round);
            self.coordination.write_round(session, round);
        }
        write_strings(session);
    }

    fn write_users(&mut self, session: &mut CompatClient, r: &str) {
        session.run_cli(&format!("role set {r} --write kinds/{r}/ --read text/ --watch text/ --channel {r}"));
        session.run_cli(&format!("role set {r}-few --read * --commands @hash,@list"));
        session.run_cli(&format!("role set {r}-admin --admin"));
        let mut password_of = |user: &str| {
            let login = BASE64_STANDARD.encode(format!("{user}:password-of-{user}"));
            self.logins.insert(user.to_owned(), format!("Basic {login}"));
            format!("password-of-{user}")
        };
        for user in [r.to_owned(), format!("{r}-few"), format!("{r}-admin")] {
            let file = tempfile::NamedTempFile::new().expect("a temporary file");
            std::fs::write(&file, password_of(&user)).expect("a temporary file");
            let file = file.path().display();
            session.run_cli(&format!("user set {user} --role {user} --password-file {file}"));
        }
        for (user, state) in [("acl", "on"), ("off", "off"), ("deleted", "on")] {
            let password = password_of(&format!("{r}-{user}"));
            let rules = "%R~kinds/* ~text/* &news* +@all -@dangerous";
            session.redis(&format!("ACL SETUSER {r}-{user} {state} >{password} {rules}"));
        }
        for (name, body) in [
            ("lasting", "{}"),
            ("expiring", r#"{"ttl": "30000d"}"#),
            ("expired", r#"{"ttl": "1s"}"#),
            ("revoked", "{}"),
        ] {
            let target = format!("/v1/users/{r}/tokens/{name}");
            let made = session.http_request("POST", &target, body.as_bytes()).json();
            self.logins.insert(format!("{r} {name}"), format!("Bearer {}", as_text(&made["token"])));
        }
        if r == "new" {
            session.run_cli("token revoke old revoked");
            session.run_cli("user delete old-deleted");
        }
    }

    /// A miss lease has ended when an archive is opened. But a write in the log that names a lease in the snapshot is
    /// replayed at its own time, and succeeds only if that lease was loaded.
    fn write_leases(&mut self, session: &mut CompatClient, round: &str) {
        for n in 0..6 {
            let key = format!("kinds/lease/{round}{n}");
            let lease = session.redis(&format!("MISSLEASE {key} 3600000")).to_string();
            self.leases.push((key, format!("\"{}\"", lease.trim_matches('"'))));
        }
        if round == "old" {
            return;
        }
        session.redis("DEL kinds/lease/old0 kinds/lease/new0");
        for (key, lease) in self.leases.iter().filter(|(key, _)| !key.ends_with(['4', '5'])) {
            let (target, lease) = (format!("/v1/kv/{key}"), [("If-Match", lease.as_str())]);
            let answer = session.http.send("PUT", &target, &lease, b"fetched").expect("an answer");
            assert_eq!(answer.status, if key.ends_with('0') { 412 } else { 201 }, "{key}");
        }
    }
}

/// What the first release has: values, deadlines, counters, conditions and transactions.
fn write_strings(session: &mut CompatClient) {
    for n in 0..100 {
        let ttl = if n % 2 == 1 { "800000h" } else { "1s" };
        session.http_request("PUT", &format!("/v1/kv/deadline/{n}?ttl={ttl}"), &vec![b'x'; n]);
        session.http_request("POST", &format!("/v1/incr/count/{}", n % 10), b"");
    }
    for n in 0..300 {
        let value = format!("value {n} \u{e9}\n").repeat(n % 7 + 1);
        session.http_request("PUT", &format!("/v1/kv/text/{n}"), value.as_bytes());
    }
    for n in 0..=u8::MAX {
        session.http_request("PUT", &key_url_path(&[n, u8::MAX - n]), &Vec::from_iter(0..n));
    }
    let large: Vec<u8> = (0..251).cycle().take(700_000).collect();
    session.http_request("PUT", "/v1/kv/large", &large);
    session.http_request("PUT", "/v1/kv/empty", b"");
    for n in (0..300).step_by(5) {
        session.http_request("DELETE", &format!("/v1/kv/text/{n}"), b"");
    }
    let transaction = json!({
        "if": [{"key": "{a}1", "exists": false}],
        "then": [{"put": {"key": "{a}1", "value": "one"}}, {"incr": {"key": "{a}2", "by": 5}}],
    });
    session.http_request("POST", "/v1/txn", transaction.to_string().as_bytes());
    let response = session.http.send("PUT", "/v1/kv/text/1", &[("If-Match", "*")], b"conditional");
    assert_eq!(response.expect("an answer").status, 200);
    eventually("the short deadlines have passed", || {
        let page = session.http_request("GET", "/v1/kv?prefix=deadline/&limit=500", b"").json();
        (as_list(&page["items"]).len() == 50).then_some(())
    });
}

fn write_namespaces_functions(session: &mut CompatClient, r: &str) {
    session.run_cli(if r == "old" { "cluster eviction lfu" } else { "cluster eviction s3-fifo" });
    session.run_cli("namespace set kinds --prefix kinds/ --policy noeviction --max-value 512KiB");
    for policy in POLICIES {
        let rules = format!("--quota 24KiB --policy {policy} --default-ttl 30000d");
        session.run_cli(&format!("namespace set {r}-{policy} --prefix {r}-{policy}/ {rules}"));
    }
    for name in [r.to_owned(), format!("{r}_deleted")] {
        let library = format!(
            "#!lua name={name}
            redis.register_function('push_{name}', function(keys, args)
                return redis.call('RPUSH', keys[1], args[1]) end)
            redis.register_function{{function_name='size_{name}', flags={{'no-writes'}},
                description='a length', callback=function(keys) return redis.call('LLEN', keys[1]) end}}"
        );
        session.redis_args(&["FUNCTION", "LOAD", &library]);
    }
    if r == "new" {
        session.run_cli("namespace delete old-allkeys-random");
        session.redis("FUNCTION DELETE old_deleted");
    }
}

/// Writes more than the nodes and the namespaces hold, and reads some of it again. Then it makes room, so that nothing
/// more is evicted.
fn cause_evictions(session: &mut CompatClient, round: &str) {
    let bytes = if session.has_sessions() { 150_000 } else { 50_000 };
    for n in 0..120 {
        session.redis(&format!("SETRANGE filler/{n} {bytes} f"));
        session.redis(&format!("GET filler/{}", n / 8));
    }
    let kept = session.redis(&format!("EXISTS {}", join_args(0..120, |n| format!("filler/{n}"))));
    assert!(kept.as_u64() < Some(120), "more was kept than fits");
    session.redis_pipeline((0..120).filter(|n| n % 10 != 0).map(|n| format!("DEL filler/{n}")));
    for policy in POLICIES {
        for namespace in ROUNDS.into_iter().filter(|it| round == "new" || *it == round) {
            let key = |n| format!("{namespace}-{policy}/{round}{n}");
            for n in 0..100 {
                session.redis(&format!("SET {} {}", key(n), "v".repeat(300)));
                session.redis(&format!("GET {}", key(n / 2)));
            }
            session.redis_pipeline((0..100).step_by(3).map(|n| format!("DEL {}", key(n))));
        }
    }
}

/// Every type, small and large, under `kinds/{target}`.
fn write_collections(session: &mut CompatClient, r: &str, target: &str) {
    let k = format!("kinds/{{{target}}}");
    let items = |count| join_args(0..count, |n| format!("{r}{n}"));
    let (few, many, most) = (items(30), items(1_000), items(8_000));
    for (name, count) in [("hash", 6), ("large-hash", 1_000)] {
        let fields = join_args(0..count, |n| format!("{r}{n} {n}{r}"));
        let even = join_args(0..count / 2, |n| format!("{r}{}", 2 * n));
        session.redis(&format!("HSET {k}{name} \u{ff}\0  {fields}"));
        session.redis(&format!("HPEXPIREAT {k}{name} {FAR_MS} FIELDS {} {even}", count / 2));
        session.redis(&format!("HPEXPIRE {k}{name} 1 FIELDS 1 {r}1"));
        session.redis(&format!("HPERSIST {k}{name} FIELDS 1 {r}2"));
        session.redis(&format!("HINCRBY {k}{name} count 7"));
    }
    let scores = join_args(0..1_000, |n| format!("{}.{} {r}{n}", n % 13, n % 7));
    let long = "x".repeat(20_000);
    let commands = format!(
        "SET kinds/{target}/string {r} PXAT {FAR_MS}
        APPEND {k}text {r}
        SETRANGE {k}text 40 \0\u{ff}
        INCRBYFLOAT {k}float 0.1
        BITFIELD {k}bits INCRBY u13 77 4000 SET i64 900 -5
        HSETEX {k}hash EX 2592000000 FIELDS 1 {r}-relative x
        RPUSH {k}list {many}  {long}
        LINSERT {k}list BEFORE {r}500 inserted
        LREM {k}list 0 {r}7
        LMOVE {k}list {k}small-list LEFT RIGHT
        BLPOP {k}list 1
        PEXPIREAT {k}small-list {FAR_MS}
        SADD {k}set {many}
        SADD {k}small-set 1 2 -3 {r}5
        SPOP {k}set 20
        SINTERSTORE {k}common {k}set {k}small-set
        ZADD {k}zset -inf least inf most {scores}
        ZINCRBY {k}zset 1e-3 {r}3
        ZPOPMAX {k}zset 3
        ZRANGESTORE {k}small-zset {k}zset 0 9
        SORT {k}small-set ALPHA STORE {k}sorted
        GEOADD {k}geo 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 6 -85 {r}
        GEOSEARCHSTORE {k}near {k}geo FROMLONLAT 15 37 BYRADIUS 400 km STOREDIST
        PFADD {k}sparse {few}
        PFADD {k}dense {most}
        PFMERGE {k}merged {k}sparse {k}dense
        BF.MADD {k}scaled-bloom {many}
        BF.INSERT {k}bloom CAPACITY 100000 ERROR 0.001 NONSCALING ITEMS {few}
        FCALL push_{r} 1 {k}small-list by-a-function
        WATCH {k}text
        MULTI
        INCR {k}count
        LPUSH {k}small-list by-a-transaction
        EXEC"
    );
    commands.lines().for_each(|command| drop(session.redis(command.trim_start())));
    let script = "return redis.call('SADD', KEYS[2], redis.call('SPOP', KEYS[1]), math.random(99))";
    session.redis_args(&["EVAL", script, "2", &format!("{k}set"), &format!("{k}small-set")]);
    let dump = session.redis(&format!("DUMP {k}small-zset"));
    session.redis_args(&["RESTORE", &format!("{k}restored"), "0", as_text(&dump), "REPLACE"]);
    session.redis(&format!("RENAME {k}restored {k}renamed"));
    write_streams(session, &k, r, target);
}

fn write_streams(session: &mut CompatClient, k: &str, r: &str, target: &str) {
    session.redis_pipeline((0..100).map(|n| format!("XADD {k}stream MAXLEN 150 * empty  item {r}{n}")));
    session.redis(&format!("XGROUP CREATE {k}stream {r} 0"));
    session.redis(&format!("XGROUP CREATE {k}stream {r}-idle $"));
    session.redis(&format!("XGROUP CREATECONSUMER {k}stream {r} idle"));
    session.redis(&format!("XREADGROUP GROUP {r} bob COUNT 30 STREAMS {k}stream >"));
    let read = session.redis(&format!("XREADGROUP GROUP {r} ann COUNT 30 STREAMS {k}stream >"));
    let id = |n: usize| as_text(&read[0][1][n][0]);
    session.redis(&format!("XACK {k}stream {r} {} {}", id(0), id(4)));
    session.redis(&format!("XCLAIM {k}stream {r} cy 0 {} {} RETRYCOUNT 5", id(1), id(2)));
    session.redis(&format!("XDEL {k}stream {}", id(3)));
    session.redis(&format!("XAUTOCLAIM {k}stream {target} dee 0 0 COUNT 4"));
    session.redis(&format!("XGROUP CREATE {k}empty-stream {r} $ MKSTREAM"));
    session.redis(&format!("COPY {k}stream {k}copied-stream REPLACE"));
}
