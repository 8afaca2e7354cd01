//! Subscribers and their messages.

use super::nodes::{PATIENCE, with_nodes};
use super::*;

impl RespTestClient {
    /// Returns the received text, once it ends with `last`.
    pub(super) async fn read_until(&mut self, last: &str) -> String {
        let mut heard = Vec::new();
        while !heard.ends_with(format!("{last}\r\n").as_bytes()) {
            let read = self.stream.read_buf(&mut heard).await.expect("it answers");
            assert_ne!(read, 0, "closed behind {}", heard.escape_ascii());
        }
        String::from_utf8_lossy(&heard).split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn subscription_replies_match_redis() {
    with_port(6, async |port| {
        let (mut client, mut other) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        client.send("SUBSCRIBE a b a\r\nPSUBSCRIBE a*\r\nSSUBSCRIBE a\r\n").await;
        let told = "*3 $9 subscribe $1 a :1 *3 $9 subscribe $1 b :2 *3 $9 subscribe $1 a :2 \
                    *3 $10 psubscribe $2 a* :3 *3 $10 ssubscribe $1 a :1";
        assert_eq!(client.read_until("ssubscribe\r\n$1\r\na\r\n:1").await, told);
        // A RESP2 subscriber may run few other commands.
        client.send("GET a\r\nGET\r\nPING\r\nPING x\r\n").await;
        let refused = "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context \
                       -ERR wrong number of arguments for 'get' command *2 $4 pong $0 *2 $4 pong $1 x";
        assert_eq!(client.read_until("$1\r\nx").await, refused);
        let published = other.run_inline("PUBLISH a 1\r\nSPUBLISH a 2\r\nPUBLISH c 3\r\nPUBLISH b 4").await;
        assert_eq!(published, ":2 :1 :0 :1");
        let heard = "*3 $7 message $1 a $1 1 *4 $8 pmessage $2 a* $1 a $1 1 *3 $8 smessage $1 a $1 2 \
                     *3 $7 message $1 b $1 4";
        assert_eq!(client.read_until("$1\r\n4").await, heard);
        let known =
            "PUBSUB CHANNELS\r\nPUBSUB NUMSUB a c\r\nPUBSUB NUMPAT\r\nPUBSUB SHARDCHANNELS x*\r\nPUBSUB SHARDNUMSUB a";
        let answers = "*2 $1 a $1 b *4 $1 a :1 $1 c :0 :1 *0 *2 $1 a :1";
        assert_eq!(other.run_inline(known).await, answers);
        assert!(other.run_inline("CLIENT LIST TYPE pubsub").await.contains("flags=P db=0 sub=2 psub=1 ssub=1"));
        client
            .send("UNSUBSCRIBE\r\nPUNSUBSCRIBE x\r\nPUNSUBSCRIBE\r\nSUNSUBSCRIBE a\r\nUNSUBSCRIBE\r\nGET a\r\n")
            .await;
        let told = "*3 $11 unsubscribe $1 a :2 *3 $11 unsubscribe $1 b :1 *3 $12 punsubscribe $1 x :1 \
                    *3 $12 punsubscribe $2 a* :0 *3 $12 sunsubscribe $1 a :0 *3 $11 unsubscribe $-1 :0 $-1";
        assert_eq!(client.read_until("$-1\r\n:0\r\n$-1").await, told);
        assert_eq!(other.run_inline("PUBLISH a 5\r\nPUBSUB CHANNELS").await, ":0 *0");
    });
}

#[test]
fn resp3_mixes_replies_and_pushes_on_one_connection() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("HELLO 3").await;
        assert_eq!(client.run_inline("SUBSCRIBE a\r\nSET k 1\r\nGET k").await, ">3 $9 subscribe $1 a :1 +OK $1 1");
        client.send("PUBLISH a hello\r\n").await;
        assert_eq!(client.read_until("hello").await, ":1 >3 $7 message $1 a $5 hello");
        assert_eq!(client.run_inline("RESET\r\nPUBLISH a x").await, "+RESET :0");
    });
}

#[test]
fn a_transaction_publishes_only_when_executed() {
    with_port(6, async |port| {
        let (mut client, mut other) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        client.send("SUBSCRIBE a\r\n").await;
        client.read_until(":1").await;
        let done = "MULTI\r\nPUBLISH a 1\r\nSET k 1\r\nPUBLISH a 2\r\nGET k\r\nEXEC";
        let replies = "+OK +QUEUED +QUEUED +QUEUED +QUEUED *4 :1 +OK :1 $1 1";
        assert_eq!(other.run_inline(done).await, replies);
        assert_eq!(other.run_inline("MULTI\r\nPUBLISH a 3\r\nEXEC").await, "+OK +QUEUED *1 :1");
        let changed = "WATCH k\r\nSET k 2\r\nMULTI\r\nSET k 3\r\nPUBLISH a never\r\nEXEC\r\nPUBLISH a 4";
        assert_eq!(other.run_inline(changed).await, "+OK +OK +OK +QUEUED +QUEUED *-1 :1");
        let heard = client.read_until("$1\r\n4").await;
        assert_eq!(heard, [1, 2, 3, 4].map(|n| format!("*3 $7 message $1 a $1 {n}")).join(" "));
    });
}

#[test]
fn a_script_publishes_unless_it_fails() {
    with_port(6, async |port| {
        let (mut client, mut other) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        client.send("SUBSCRIBE a\r\n").await;
        client.read_until(":1").await;
        let script = "\"redis.call('publish', 'a', ARGV[1]) return redis.call('incr', KEYS[1])\"";
        let asked = format!("EVAL {script} 1 n 1\r\nSET n x\r\nEVAL {script} 1 n 2\r\nPUBLISH a 3");
        let replies = other.run_inline(&asked).await;
        assert!(replies.starts_with(":1 +OK -ERR value is not an integer"), "{replies}");
        let heard = client.read_until("$1\r\n3").await;
        assert_eq!(heard, "*3 $7 message $1 a $1 1 *3 $7 message $1 a $1 3");
    });
}

#[test]
fn subscriber_gets_earlier_messages_before_it_unsubscribes() {
    with_port(6, async |port| {
        let (mut client, mut other) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        client.send("SUBSCRIBE a\r\n").await;
        client.read_until(":1").await;
        // More than the connection takes at once.
        let long = "x".repeat(1_000);
        let messages = format!("PUBLISH a {long}\r\n").repeat(500);
        let sent = async { other.run_inline(&messages).await };
        let read = async {
            client.read_until("x").await;
            client.send("UNSUBSCRIBE a\r\n").await;
            client.read_until("a\r\n:0").await
        };
        let (_, heard) = tokio::join!(sent, read);
        assert!(heard.ends_with("*3 $11 unsubscribe $1 a :0"));
        assert_eq!(other.run_inline("PUBLISH a 1").await, ":0");
    });
}

#[test]
fn keyspace_notification_names_match_redis() {
    with_port(1, async |port| {
        let (mut client, mut other) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        client.send("SUBSCRIBE __keyspace@0__:k\r\n").await;
        client.read_until(":1").await;
        let set = "SET k unseen\r\nCONFIG SET notify-keyspace-events KEA\r\nCONFIG GET notify-*";
        assert_eq!(other.run_inline(set).await, "+OK +OK *2 $22 notify-keyspace-events $3 AKE");
        assert!(other.run_inline("CONFIG SET notify-keyspace-events Km").await.contains("'m' is not"));
        for (commands, expected) in [
            ("SET k 1 EX 90; SET k 2 KEEPTTL; DECR k", "set expire set incrby"),
            ("GETEX k PERSIST; SETNX k 1; PEXPIRE k 5", "persist expire expired"),
            ("RPUSH k a b; LMOVE k l RIGHT LEFT; BLPOP k 0", "rpush rpop lpop del"),
            ("RENAME l k; RENAME k l", "rename_to rename_from"),
            ("XGROUP CREATE k g $ MKSTREAM; EXPIRE k 0", "xgroup-create del"),
            ("MSETEX 1 k 1 EX 9; INCREX k EX 99; DELEX k", "set expire incrby expire del"),
            (
                "XADD k 1 f v; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >; XNACK k g FAIL IDS 1 1",
                "xadd xgroup-create xgroup-createconsumer",
            ),
            ("XACKDEL k g IDS 1 1; DEL k", "xdel del"),
            ("EVAL \"redis.call('HSET', 'k', 'f', 1)\" 0; UNLINK k", "hset del"),
            ("CONFIG SET notify-keyspace-events Kxn; SET k 1 PX 1", "new expired"),
        ] {
            other.run_inline(&commands.replace("; ", "\r\n")).await;
            let heard = client.read_until(expected.rsplit(' ').next().unwrap());
            let heard = tokio::time::timeout(Duration::from_secs(10), heard).await.expect(expected);
            let names: Vec<_> = heard.split(' ').skip(6).step_by(7).collect();
            assert_eq!(names.join(" "), expected);
        }
    });
}

#[test]
fn a_field_that_gets_a_past_deadline_is_announced_as_deleted() {
    with_port(1, async |port| {
        let (mut client, mut subscriber) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        assert_eq!(client.run_inline("CONFIG SET notify-keyspace-events Kh").await, "+OK");
        subscriber.send("SUBSCRIBE __keyspace@0__:h\r\n").await;
        subscriber.read_until(":1").await;
        client.run_inline("HSET h a 1 b 1\r\nHEXPIREAT h 1 FIELDS 1 a\r\nHINCRBY h b 1").await;
        let heard = subscriber.read_until("hincrby").await;
        assert_eq!(Vec::from_iter(heard.split(' ').filter(|it| it.starts_with('h'))), ["hset", "hdel", "hincrby"]);
    });
}

#[test]
fn a_subscriber_is_not_notified_of_the_writes_before_it_subscribed() {
    with_nodes(3, 1, async |nodes| {
        assert_eq!(nodes.ask(0, "CONFIG SET notify-keyspace-events E$").await, "+OK");
        for at in 0..3 {
            let mut earlier = nodes.subscribe(at, "SUBSCRIBE __keyevent@0__:set").await;
            let mut later = RespTestClient::connect(&nodes.ports[at]);
            later.send("HELLO 3\r\nSET before 1\r\nSUBSCRIBE __keyevent@0__:set\r\nSET after 1\r\n").await;
            for (subscriber, is_told) in [(&mut earlier, true), (&mut later, false)] {
                let heard = tokio::time::timeout(PATIENCE, subscriber.read_until("after")).await.unwrap();
                assert_eq!(heard.contains("before"), is_told, "at node {at}: {heard}");
            }
            // Simulated time, in which the other nodes apply these writes.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
}

/// An expiry has the revision of the write before it.
#[test]
fn a_subscriber_is_notified_when_a_key_from_before_expires() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("CONFIG SET notify-keyspace-events Ex\r\nSET brief 1 PX 500").await;
        client.send("SUBSCRIBE __keyevent@0__:expired\r\n").await;
        assert!(tokio::time::timeout(PATIENCE, client.read_until("brief")).await.is_ok());
    });
}
