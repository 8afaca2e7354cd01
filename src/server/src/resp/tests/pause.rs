//! `CLIENT PAUSE`.

use tokio::time::{sleep, timeout};

use super::nodes::with_nodes;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_pause_of_writes_reaches_all_nodes_and_lets_reads_through() {
    with_nodes(3, 2, async |nodes| {
        assert_eq!(nodes.ask(0, "SET k 1\r\nCLIENT PAUSE 60000 WRITE").await, "+OK +OK");
        let reads = nodes.ask(1, "GET k\r\nMULTI\r\nGET k\r\nEXEC\r\nEVAL_RO return(2) 0");
        assert_eq!(timeout(SECOND, reads).await.unwrap(), "$1 1 +OK +QUEUED *1 $1 1 :2");
        // Each of these clients gives up, so its write never runs.
        for write in
            ["INCR k", "MULTI\r\nINCR k\r\nEXEC", "EVAL return(2) 0", "PUBLISH news 1", "FLUSHALL", "BLPOP l 0.1"]
        {
            assert!(timeout(SECOND, nodes.ask(1, write)).await.is_err(), "{write}");
        }
        let unpause = async {
            sleep(SECOND).await;
            nodes.ask(2, "GET k\r\nCLIENT UNPAUSE").await
        };
        let replies = timeout(2 * SECOND, async { tokio::join!(nodes.ask(1, "INCR k"), unpause) }).await.unwrap();
        assert_eq!(replies, (":2".to_owned(), "$1 1 +OK".to_owned()));
    });
}

#[test]
fn a_pause_ends_by_itself_and_is_never_weakened() {
    with_port(1, async |port| {
        let (mut client, started) = (RespTestClient::connect(&port), Instant::now());
        assert_eq!(client.run_inline("CLIENT PAUSE 3000\r\nCLIENT PAUSE 10 WRITE\r\nGET k").await, "+OK +OK $-1");
        assert!((3 * SECOND..4 * SECOND).contains(&started.elapsed()), "{:?}", started.elapsed());
        let refusals = client.run_inline("CLIENT PAUSE -1\r\nCLIENT PAUSE 1 READ").await;
        assert_eq!(refusals, "-ERR timeout is negative -ERR CLIENT PAUSE mode must be WRITE or ALL");
    });
}

#[test]
fn a_pause_of_writes_goes_by_what_a_command_does() {
    with_nodes(3, 1, async |nodes| {
        nodes.ask(0, "GEOADD shops 13 52 a\r\nCLIENT PAUSE 60000 WRITE").await;
        for (command, is_held) in [
            ("GEORADIUS shops 13 52 5 km", false),
            ("GEORADIUS shops 13 52 5 km STORE near", true),
            ("SORT list", false),
            ("SORT list STORE sorted", true),
            ("SESSION LIST", false),
            ("SESSION OPEN 4000", true),
            ("FUNCTION FLUSH", true),
            ("SYNC", false),
        ] {
            assert_eq!(timeout(SECOND, nodes.ask(1, command)).await.is_err(), is_held, "{command}");
        }
    });
}

#[test]
fn a_session_outlasts_a_pause_that_holds_its_connection() {
    with_nodes(3, 1, async |nodes| {
        let mut holder = RespTestClient::connect(&nodes.ports[0]);
        let keep_alive = holder.run_inline("SESSION OPEN 2000").await.replace(':', "SESSION KEEPALIVE ");
        nodes.ask(1, "CLIENT PAUSE 9000 WRITE").await;
        assert_eq!(timeout(SECOND, holder.run_inline(&keep_alive)).await.unwrap(), "+OK");
        assert_eq!(holder.run_inline(&format!("SET k v\r\n{keep_alive}")).await, "+OK +OK");
    });
}

#[test]
fn paused_writers_leave_memory_to_readers() {
    with_port_and_memory(1, &ClientMemoryPools::new(Some(256 << 20)), async |port| {
        let mut reader = RespTestClient::connect(&port);
        reader.run_inline("CLIENT PAUSE 600000 WRITE").await;
        let write = encode_command(&["SET", "k", &"v".repeat(1_000_000)]);
        let mut writers: Vec<_> = (0..60).map(|_| RespTestClient::connect(&port)).collect();
        for writer in &mut writers {
            timeout(5 * SECOND, writer.send(&write)).await.unwrap();
        }
        reader.send(encode_command(&[&["EXISTS"][..], &["key"; 3_000]].concat())).await;
        timeout(5 * SECOND, reader.expect_bytes(b":0\r\n")).await.unwrap();
    });
}

#[test]
fn a_pause_of_writes_lets_scripts_pass_that_declare_none() {
    with_port(1, async |port| {
        let (mut client, script) = (RespTestClient::connect(&port), r##""#!lua flags=no-writes\nreturn 7""##);
        let hash = client.run_inline(&format!("SCRIPT LOAD {script}")).await.split_off(4);
        let began = Instant::now();
        let replies =
            client.run_inline(&format!("CLIENT PAUSE 9000 WRITE\r\nEVAL {script} 0\r\nEVALSHA {hash} 0")).await;
        assert_eq!((replies.as_str(), began.elapsed().as_secs()), ("+OK :7 :7", 0));
        let replies = client.run_inline(&format!("MULTI\r\nEVAL {script} 0\r\nEVALSHA {hash} 0\r\nEXEC")).await;
        assert_eq!((replies.as_str(), began.elapsed().as_secs()), ("+OK +QUEUED +QUEUED *2 :7 :7", 0));
    });
}
