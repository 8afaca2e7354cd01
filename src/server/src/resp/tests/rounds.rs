//! Clients whose commands share a round get what they would have got alone.

use futures_util::future::join_all;
use tokio::time::sleep;

use super::nodes::{open_port, with_nodes};
use super::*;

/// Sends a command with nothing behind it, so that it runs directly. Returns the start of its reply.
async fn ask(port: &Arc<RedisPortState>, command: &str) -> String {
    let (mut client, mut reply) = (RespTestClient::connect(port), [0; 60]);
    client.send(format!("{command}\r\n")).await;
    let bytes = client.stream.read(&mut reply).await.expect("it answers");
    String::from_utf8_lossy(&reply[..bytes]).split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn ask_all(port: &Arc<RedisPortState>, commands: &[&str]) -> Vec<String> {
    join_all(commands.iter().map(|command| ask(port, command))).await
}

#[test]
fn each_member_gets_its_own_reply_beside_failures_and_large_replies() {
    with_nodes(3, 1, async |nodes| {
        let port = &nodes.ports[nodes.leader(0)];
        ask_all(port, &["SETRANGE large 3000000 x", "SET text a", "SADD set a", "SET brief a PX 1"]).await;
        let replies = ask_all(port, &["INCRBY a 1", "INCR text", "INCRBY b 2\r\nINCR b", "SET text b NX"]).await;
        assert_eq!(replies, [":1", "-ERR value is not an integer or out of range", ":2 :3", "$-1"]);
        let reads = ["GET a", "GET set", "GET large", "GET large", "GET b\r\nGET brief", "ZRANK none a WITHSCORE"];
        let starts = ["$1 1", "-WRONGTYPE", "$3000001", "$3000001", "$1 3 $-1", "*-1"];
        for (reply, start) in ask_all(port, &reads).await.iter().zip(starts) {
            assert!(reply.starts_with(start), "{reply:?} does not start with {start}");
        }
    });
}

#[test]
fn a_read_does_not_join_a_quorum_check_that_has_begun() {
    const ONE_WAY: Duration = Duration::from_millis(4);
    with_nodes(3, 1, async |nodes| {
        let port = &nodes.ports[nodes.leader(0)];
        nodes.network.set_latency(ONE_WAY, ONE_WAY);
        let time_of_read = async |delay| {
            sleep(delay).await;
            let sent = Instant::now();
            assert_eq!(ask(port, "GET k").await, "$-1");
            sent.elapsed()
        };
        let (_, late) = tokio::join!(time_of_read(Duration::ZERO), time_of_read(ONE_WAY * 3 / 2));
        assert!(2 * ONE_WAY <= late, "{late:?}");
    });
}

#[test]
fn the_writes_of_a_round_count_once_if_its_leader_never_hears_of_their_commit() {
    for heals_in_time in [true, false] {
        with_nodes(3, 1, async |nodes| {
            let (leader, increments) = (nodes.leader(0), ["INCR k"; 8]);
            // The leader now expects as many again.
            ask_all(&nodes.ports[leader], &increments).await;
            for other in (0..3).filter(|other| *other != leader) {
                nodes.network.cut_link(&format!("m{other}"), &format!("m{leader}"));
            }
            let fault = async {
                sleep(Duration::from_millis(50)).await;
                nodes.cut_off(leader);
                sleep(Duration::from_millis(if heals_in_time { 1_500 } else { 20_000 })).await;
                nodes.network.heal_all();
            };
            let (replies, ()) = tokio::join!(ask_all(&nodes.ports[leader], &increments), fault);
            let start = if heals_in_time { ":" } else { "-UNKNOWN" };
            assert!(replies.iter().all(|reply| reply.starts_with(start)), "{replies:?}");
            assert_eq!(nodes.ask((leader + 1) % 3, "GET k").await, "$2 16");
        });
    }
}

#[test]
fn a_full_node_refuses_only_the_members_that_add_data() {
    let settings = NodeTuning { memory_bytes_max: Some(1 << 20), ..NodeTuning::default() };
    with_configured_node(1, ClusterToken::default(), settings, async |node| {
        let port = Arc::new(open_port(&node, false));
        let set = |key: &str| format!("SET {key} {}", "v".repeat(10_000));
        while ask(&port, "SET small 1").await != "+OK" {}
        let mut keys = 0..;
        while ask(&port, &set(&format!("k{}", keys.next().unwrap()))).await == "+OK" {}
        ask_all(&port, &["DEL none"; 3]).await;
        let replies = ask_all(&port, &[&set("one"), "DEL small", &set("other")]).await;
        assert_eq!(replies.iter().map(|reply| &reply[..2]).collect::<Vec<_>>(), ["-O", ":1", "-O"], "{replies:?}");
    });
}
