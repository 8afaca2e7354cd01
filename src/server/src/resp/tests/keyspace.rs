//! Commands about all keys, in scripts and transactions.

use super::*;

/// Returns the replies of a transaction's `EXEC`.
async fn exec(client: &mut RespTestClient, commands: &[&str]) -> String {
    let replies = client.run_inline(&format!("MULTI\r\n{}\r\nEXEC", commands.join("\r\n"))).await;
    replies.strip_prefix(&format!("+OK {}", "+QUEUED ".repeat(commands.len()))).unwrap_or(&replies).to_owned()
}

async fn eval(client: &mut RespTestClient, script: &str) -> String {
    client.run_inline(&format!("EVAL \"{script}\" 0")).await
}

#[test]
fn keyspace_commands_run_in_their_place_in_a_transaction() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let commands = ["SET a 1", "DBSIZE", "RANDOMKEY", "PING", "SADD b x", "KEYS *", "SCAN 0 TYPE set", "SCAN x"];
        let replies = "*8 +OK :1 $1 a +PONG :1 *2 $1 a $1 b *2 $1 0 *1 $1 b -ERR invalid cursor";
        assert_eq!(exec(&mut client, &commands).await, replies);
        let commands = ["SELECT 1", "SET c 1", "FLUSHDB", "SET d 1", "INFO", "FLUSHALL", "SET e 1"];
        let replies = exec(&mut client, &commands).await;
        let keyspace =
            "# Keyspace db0:keys=2,expires=0,avg_ttl=0,subexpiry=0 db1:keys=1,expires=0,avg_ttl=0,subexpiry=0 +OK +OK";
        assert!(replies.contains(" connected_clients:1 ") && replies.ends_with(keyspace), "{replies}");
        assert_eq!(client.run_inline("KEYS *\r\nSELECT 0\r\nDBSIZE").await, "*1 $1 e +OK :0");
        client.run_inline("WATCH a\r\nSET a 1").await;
        assert_eq!(exec(&mut client, &["FLUSHALL"]).await, "*-1");
        assert_eq!(client.run_inline("DBSIZE").await, ":1");
    });
}

#[test]
fn a_flush_is_undone_with_its_script_or_transaction() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("MSET a 1 b 1 c 1").await;
        let writes = "redis.call('incr', 'a') redis.call('flushall') redis.call('mset', 'b', 7, 'd', 7)";
        let failing = format!("EVAL \"{writes} error('no')\" 0");
        let replies = exec(&mut client, &["INCR c", &failing, "MGET a b c d"]).await;
        assert!(replies.ends_with("*4 $1 1 $1 1 $1 2 $-1"), "{replies}");
        let over_limit = "EVAL \"return ('x'):rep(2e9)\" 0";
        let replies = exec(&mut client, &["INCR c", "FLUSHDB", "SET b 9", "FLUSHDB", over_limit]).await;
        assert!(replies.starts_with("-EXECABORT"), "{replies}");
        let read_only = client.run_inline("EVAL_RO \"redis.call('flushdb')\" 0").await;
        assert!(read_only.starts_with("-ERR Write commands are not allowed"), "{read_only}");
        assert_eq!(client.run_inline("MGET a b c d").await, "*4 $1 1 $1 1 $1 2 $-1");
        assert_eq!(eval(&mut client, &format!("{writes} return redis.call('dbsize')")).await, ":2");
        assert_eq!(client.run_inline("MGET a b c d").await, "*4 $-1 $1 7 $-1 $1 7");
    });
}

#[test]
fn scan_cursors_pass_between_scripts_and_clients() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("MSET k1 1 k2 1 k3 1 k4 1 k5 1 other 1").await;
        let cursor = |page: &str| page.split(' ').nth(2).expect("a cursor").to_owned();
        let in_script = |cursor: &str| format!("return redis.call('scan', '{cursor}', 'match', 'k*', 'count', 1)");
        let first = eval(&mut client, &in_script("0")).await;
        assert_eq!(first, client.run_inline("SCAN 0 MATCH k* COUNT 1").await);
        // Each cursor's key is gone before it is used.
        let second = client.run_inline(&format!("DEL k2\r\nSCAN {} MATCH k* COUNT 1", cursor(&first))).await;
        assert!(second.ends_with("*1 $2 k3"), "{second}");
        client.run_inline("DEL k4").await;
        assert_eq!(eval(&mut client, &in_script(&cursor(&second[3..]))).await, "*2 $1 0 *1 $2 k5");
        assert!(eval(&mut client, &in_script("12345")).await.starts_with("-ERR invalid cursor"));
        let clear = "local at = '0' repeat local page = redis.call('scan', at, 'match', 'k*', 'count', 2) \
            at = page[1] redis.call('del', unpack(page[2])) until at == '0' return redis.call('keys', '*')";
        assert_eq!(eval(&mut client, clear).await, "*1 $5 other");
    });
}

#[test]
fn a_scan_in_a_script_begins_again_if_its_position_is_lost() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("MSET a 1 b 1").await;
        assert_eq!(eval(&mut client, "return redis.call('scan', '2000000000000')").await, "*2 $1 0 *2 $1 a $1 b");
    });
}

#[test]
fn a_transaction_does_not_count_a_key_that_it_has_expired() {
    for shards in [1, 2] {
        with_port(shards, async |port| {
            let replies = RespTestClient::connect(&port).run_inline("MULTI\r\nSET a 1 PXAT 1\r\nDBSIZE\r\nEXEC").await;
            assert_eq!(replies, "+OK +QUEUED +QUEUED *2 +OK :0");
        });
    }
}

#[test]
fn a_miss_lease_is_no_key_in_any_count() {
    for shards in [1, 2] {
        with_port(shards, async |port| {
            let mut client = RespTestClient::connect(&port);
            client.run_inline("SET a 1\r\nMISSLEASE b 60000").await;
            assert_eq!(client.run_inline("DBSIZE").await, ":1");
            assert_eq!(eval(&mut client, "return redis.call('dbsize')").await, ":1");
            assert_eq!(
                client.run_inline("INFO keyspace").await.split(' ').next_back(),
                Some("db0:keys=1,expires=0,avg_ttl=0,subexpiry=0")
            );
        });
    }
}

#[test]
fn info_counts_the_hashes_with_expiring_fields_of_each_database() {
    for shards in [1, 3] {
        with_port(shards, async |port| {
            let mut client = RespTestClient::connect(&port);
            for (commands, expected) in [
                ("HSET a f 1 g 1\r\nHSET b f 1 g 1\r\nHSET plain f 1", "0"),
                ("HEXPIRE a 100 FIELDS 2 f g\r\nHEXPIRE b 100 FIELDS 1 f\r\nHEXPIRE a 50 FIELDS 1 g", "2"),
                ("COPY a c DB 2\r\nCOPY a d\r\nCOPY a d REPLACE", "3 1"),
                ("EVAL \"redis.call('del', 'a') error('undone')\" 0", "3 1"),
                ("HDEL b f\r\nSET d string", "1 1"),
                ("FLUSHDB\r\nSET a 1", "0 1"),
                ("SELECT 2\r\nHPERSIST c FIELDS 2 f g", "0 0"),
            ] {
                client.run_inline(commands).await;
                for info in [client.run_inline("INFO keyspace").await, exec(&mut client, &["INFO keyspace"]).await] {
                    let counts = info.split(' ').filter_map(|line| Some(line.split_once(",subexpiry=")?.1));
                    assert_eq!(counts.collect::<Vec<_>>().join(" "), expected, "{commands}: {info}");
                }
            }
        });
    }
}
