//! `CLIENT` and `REDIRECT` for connections that have reached different nodes.

use tokio::time::{sleep, timeout};

use super::nodes::{RedisTestNodes, with_nodes};
use super::*;

const MESSAGE: &str = "*3 $7 message $20 __redis__:invalidate";

impl RedisTestNodes {
    /// Returns a RESP2 receiver at node 0 with its id, and a reader at node 1 that has read `k` and redirects there.
    async fn redirect(&self, protocol: u8) -> (RespTestClient, String, RespTestClient) {
        let [mut receiver, mut reader] = [0, 1].map(|at| RespTestClient::connect(&self.ports[at]));
        let id = receiver.id().await;
        receiver.run_tracked("SUBSCRIBE __redis__:invalidate").await;
        let replies =
            reader.run_inline(&format!("HELLO {protocol}\r\nCLIENT TRACKING ON REDIRECT {id}\r\nEXISTS k")).await;
        assert!(replies.contains(" +OK :"), "{replies}");
        (receiver, id, reader)
    }
}

#[test]
fn client_list_kill_and_unblock_reach_all_nodes() {
    with_nodes(3, 1, async |nodes| {
        let [mut admin, mut blocked, mut named] = [0, 1, 2].map(|at| RespTestClient::connect(&nodes.ports[at]));
        let ids = [admin.id().await, blocked.id().await, named.id().await];
        named.run_inline("CLIENT SETNAME worker").await;
        let mut subscriber = nodes.subscribe(2, "SUBSCRIBE news").await;
        let listed = admin.run_inline("CLIENT LIST").await;
        assert!(ids.iter().all(|id| listed.matches(&format!(" id={id} ")).count() == 1), "{listed}");
        let listed = admin.run_inline(&format!("CLIENT LIST ID {}", ids[2])).await;
        assert!(listed.matches(" id=").count() == 1 && listed.contains(" name=worker "), "{listed}");
        assert_eq!(nodes.ask_cluster_port(0, "CLIENT LIST").await.matches(" id=").count(), 1);

        pops::send_and_wait_until_blocked(&nodes.ports[1], &mut blocked, "BLPOP l 0").await;
        assert_eq!(admin.run_inline(&format!("CLIENT UNBLOCK {0} ERROR\r\nCLIENT UNBLOCK {0}", ids[1])).await, ":1 :0");
        blocked.expect_bytes(b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n").await;
        assert_eq!(admin.run_inline("CLIENT KILL TYPE pubsub").await, ":1");
        assert_eq!(subscriber.read_to_end().await, "");
        assert_eq!(admin.run_inline(&format!("CLIENT KILL ID {}", ids[1])).await, ":1");
        assert_eq!(blocked.read_to_end().await, "");
        assert_eq!(
            admin.run_inline("CLIENT KILL USER default\r\nCLIENT KILL 1.2.3.4:5").await,
            ":1 -ERR No such client"
        );
        assert_eq!(named.read_to_end().await, "");

        nodes.cut_off(2);
        assert_eq!(admin.run_inline("CLIENT LIST").await.matches(" id=").count(), 1);
    });
}

#[test]
fn invalidations_are_redirected_to_another_node() {
    with_nodes(3, 2, async |nodes| {
        let (mut receiver, id, mut reader) = nodes.redirect(2).await;
        sleep(Duration::from_secs(10)).await;
        nodes.ask(2, "SET k 1").await;
        assert_eq!(receiver.pushes().await, format!("{MESSAGE} *1 $1 k"));
        assert_eq!(reader.run_inline("GET k\r\nCLIENT GETREDIR").await, format!("$1 1 :{id}"));
        nodes.ask(2, "FLUSHALL").await;
        assert_eq!(receiver.pushes().await, format!("{MESSAGE} $-1"));

        // A reader that leaves by itself costs the receiver nothing. One that is killed may not know yet.
        drop(reader);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(receiver.pushes().await, "");
        let mut reader = RespTestClient::connect(&nodes.ports[2]);
        reader.run_inline(&format!("CLIENT TRACKING ON REDIRECT {id}\r\nGET k")).await;
        assert_eq!(nodes.ask(0, &format!("CLIENT KILL ID {}", reader.id().await)).await, ":1");
        assert_eq!(receiver.pushes().await, format!("{MESSAGE} $-1"));

        let unknown = id.parse::<u64>().unwrap() + 99;
        for id in [unknown, 1] {
            let refused = nodes.ask(1, &format!("CLIENT TRACKING ON REDIRECT {id}\r\nCLIENT GETREDIR")).await;
            assert_eq!(refused, "-ERR The client ID you want redirect to does not exist :-1");
        }
        assert!(nodes.ask_cluster_port(1, &format!("CLIENT TRACKING ON REDIRECT {id}")).await.ends_with("not exist"));
    });
}

#[test]
fn a_reader_learns_that_its_receiver_has_gone() {
    with_nodes(3, 1, async |nodes| {
        let ((first, id, mut resp3), (second, _, mut resp2)) = (nodes.redirect(3).await, nodes.redirect(2).await);
        drop((first, second));
        nodes.ask(2, "SET k 1").await;
        assert_eq!(resp3.pushes().await, format!(">2 $21 tracking-redir-broken :{id}"));
        assert!(resp3.run_inline("CLIENT TRACKINGINFO").await.contains(" broken_redirect "));
        assert_eq!(timeout(Duration::from_secs(1), resp2.read_to_end()).await.unwrap(), "");
    });
}

#[test]
fn both_ends_learn_that_the_link_between_their_nodes_has_failed() {
    with_nodes(3, 1, async |nodes| {
        nodes.transfer_all(2).await;
        let (mut receiver, id, mut reader) = nodes.redirect(3).await;
        nodes.network.partition("m0", "m1");
        nodes.ask(2, "SET k 1").await;
        let last = timeout(Duration::from_secs(3), receiver.read_to_end()).await.unwrap();
        assert!(last.ends_with("__redis__:invalidate\\r\\n$-1\\r\\n"), "{last}");
        assert_eq!(reader.pushes().await, format!(">2 $21 tracking-redir-broken :{id}"));
        let refused = reader.run_inline(&format!("CLIENT TRACKING ON REDIRECT {id}")).await;
        assert!(refused.starts_with("-ERR tracking is unchanged"), "{refused}");
    });
}

#[test]
fn a_user_redirects_only_to_its_own_connections_at_other_nodes_too() {
    with_nodes(3, 1, async |nodes| {
        assert_eq!(nodes.ask(0, "ACL SETUSER ada on >pw ~* +@all").await, "+OK");
        let [mut receiver, mut reader] = [0, 1].map(|at| RespTestClient::connect(&nodes.ports[at]));
        let redirect = format!("CLIENT TRACKING ON REDIRECT {}", receiver.id().await);
        assert!(reader.run_inline(&format!("AUTH ada pw\r\n{redirect}")).await.starts_with("+OK -NOPERM"));
        sleep(Duration::from_secs(10)).await;
        assert_eq!(receiver.run_inline("AUTH ada pw").await, "+OK");
        assert_eq!(reader.run_inline(&redirect).await, "+OK");
    });
}
