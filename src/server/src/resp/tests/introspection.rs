//! What `INFO`, `CLIENT LIST`, `SLOWLOG` and `COMMAND` tell monitors and proxies.

use tokio::time::sleep;

use super::nodes::with_nodes;
use super::pops::send_and_wait_until_blocked;
use super::*;

async fn assert_info_has(client: &mut RespTestClient, fields: &[&str]) {
    let info = client.run_inline("INFO clients stats").await;
    for field in fields {
        assert!(info.split_whitespace().any(|it| it == *field), "no {field} in {info}");
    }
}

#[test]
fn info_counts_each_key_that_clients_are_blocked_on_once() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("XGROUP CREATE s g 0 MKSTREAM").await;
        assert_info_has(&mut client, &["total_blocking_keys:0", "total_blocking_keys_on_nokey:0"]).await;
        let mut blocked = Vec::new();
        for command in
            ["BLPOP a b 0", "BZPOPMIN a 0", "XREAD BLOCK 0 STREAMS s $", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"]
        {
            let mut waiter = RespTestClient::connect(&port);
            send_and_wait_until_blocked(&port, &mut waiter, command).await;
            blocked.push(waiter);
        }
        assert_info_has(&mut client, &["total_blocking_keys:3", "total_blocking_keys_on_nokey:1"]).await;
        drop(blocked);
    });
}

#[test]
fn info_counts_tracked_keys_apart_from_their_readers() {
    with_port(1, async |port| {
        let [mut one, mut other, mut client] = [(); 3].map(|()| RespTestClient::connect(&port));
        one.run_tracked("HELLO 3\r\nCLIENT TRACKING ON\r\nGET a\r\nGET a\r\nGET b").await;
        other.run_tracked("HELLO 3\r\nCLIENT TRACKING ON\r\nGET a").await;
        assert_info_has(&mut client, &["tracking_total_keys:2", "tracking_total_items:3"]).await;
        client.run_inline("SET a 1").await;
        one.pushes().await;
        assert_info_has(&mut client, &["tracking_total_keys:1", "tracking_total_items:1"]).await;
        client.run_inline("FLUSHALL").await;
        one.pushes().await;
        assert_info_has(&mut client, &["tracking_total_keys:0", "tracking_total_items:0"]).await;
    });
}

#[test]
fn info_counts_expired_hash_fields() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("HSET h a 1 b 2 c 3\r\nHPEXPIRE h 100 FIELDS 2 a b").await;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(client.run_inline("HLEN h").await, ":1");
        assert_info_has(&mut client, &["expired_subkeys:2", "expired_keys:0"]).await;
    });
}

#[test]
fn client_list_names_the_subcommand() {
    with_port(1, async |port| {
        let (mut client, mut other) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        for (command, shown) in [
            ("CONFIG GET maxmemory", "config|get"),
            ("GET get", "get"),
            ("object Encoding k", "object|encoding"),
            ("ECHO help", "echo"),
            ("CONFIG secret", "config"),
        ] {
            other.run_tracked(command).await;
            let listed = client.run_inline("CLIENT LIST").await;
            assert!(listed.contains(&format!(" cmd={shown} ")) && listed.contains(" cmd=client|list "), "{listed}");
        }
    });
}

#[test]
fn the_slow_log_keeps_the_case_of_names_and_says_what_it_leaves_out() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("CONFIG SET slowlog-log-slower-than 0").await;
        let (members, long) = (" m".repeat(30), "v".repeat(128));
        for (command, logged) in [
            ("incr n".to_owned(), "*2 $4 incr $1 n".to_owned()),
            ("INCR n".to_owned(), "*2 $4 INCR $1 n".to_owned()),
            (format!("SADD s{members}"), format!("*32 $4 SADD $1 s{}", " $1 m".repeat(30))),
            (
                format!("SADD s{members} m"),
                format!("*32 $4 SADD $1 s{} $22 ... (2 more arguments)", " $1 m".repeat(29)),
            ),
            (format!("SET k {long}"), format!("*3 $3 SET $1 k $128 {long}")),
            (format!("SET k {long}v"), format!("*3 $3 SET $1 k $146 {long}... (1 more bytes)")),
        ] {
            client.run_tracked(&command).await;
            let log = client.run_inline("SLOWLOG GET 1").await;
            assert!(log.contains(&logged), "{log}");
        }
    });
}

#[test]
fn command_tells_what_happens_to_each_key() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        for (command, keys) in [
            ("SET a get", "*1 *2 $1 a *2 +OW +update"),
            ("SET a 1 GET", "*1 *2 $1 a *3 +RW +access +update"),
            ("DEL a b", "*2 *2 $1 a *2 +RM +delete *2 $1 b *2 +RM +delete"),
            ("EXISTS a", "*1 *2 $1 a *1 +RO"),
            ("LMOVE a b LEFT RIGHT", "*2 *2 $1 a *3 +RW +access +delete *2 $1 b *2 +RW +insert"),
            ("ZUNIONSTORE a 1 b", "*2 *2 $1 a *2 +OW +update *2 $1 b *2 +RO +access"),
            ("SORT a STORE x STORE b", "*2 *2 $1 a *2 +RO +access *2 $1 b *2 +OW +update"),
            ("SORT a STORE b BY *", "*2 *2 $1 a *2 +RO +access *2 $1 b *2 +OW +update"),
            ("ZUNIONSTORE a 2 b", "-ERR Invalid arguments specified for command"),
        ] {
            assert_eq!(client.run_inline(&format!("COMMAND GETKEYSANDFLAGS {command}")).await, keys, "{command}");
        }
        let entry = client.run_inline("COMMAND INFO COPY").await;
        assert!(entry.contains(" flags *2 +RO +access ") && entry.contains(" flags *2 +OW +update "), "{entry}");
    });
}

#[test]
fn command_list_has_all_subcommands() {
    with_nodes(3, 1, async |nodes| {
        for name in ["client|help", "script|help", "cluster|slots", "cluster|help", "xinfo|groups"] {
            let listed = nodes.ask(0, &format!("COMMAND LIST FILTERBY PATTERN {name}")).await;
            assert_eq!(listed, format!("*1 ${} {name}", name.len()));
        }
        let help = nodes.ask_cluster_port(0, "CLUSTER HELP").await;
        assert!(help.contains(" +SLOTS"), "{help}");
    });
}
