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
