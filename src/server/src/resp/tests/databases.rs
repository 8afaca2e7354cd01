//! Numbered databases, long keys and the empty key.

use super::pops::send_and_wait_until_blocked;
use super::*;

async fn connect_to_db(port: &Arc<RedisPortState>, db: u8) -> RespTestClient {
    let mut client = RespTestClient::connect(port);
    assert_eq!(client.run_inline(&format!("SELECT {db}")).await, "+OK");
    client
}

#[test]
fn clearing_the_cache_in_database_1_leaves_the_queue_in_database_0() {
    with_port(6, async |port| {
        let (mut queue, mut cache) = (connect_to_db(&port, 0).await, connect_to_db(&port, 1).await);
        assert_eq!(queue.run_inline("RPUSH jobs 1 2 3").await, ":3");
        assert_eq!(cache.run_inline("MSET a 1 b 2\r\nSET jobs x EX 99\r\nDEL a b").await, "+OK +OK :2");
        cache.run_inline("SET page html").await;
        let listed = queue.run_inline("KEYS *\r\nDBSIZE\r\nRANDOMKEY\r\nSCAN 0").await;
        assert_eq!(listed, "*1 $4 jobs :1 $4 jobs *2 $1 0 *1 $4 jobs");
        let listed = cache.run_inline("KEYS *\r\nDBSIZE\r\nSCAN 0 MATCH p*").await;
        assert_eq!(listed, "*2 $4 jobs $4 page :2 *2 $1 0 *1 $4 page");
        let info = cache.run_inline("INFO keyspace\r\nCLIENT INFO\r\nCONFIG GET databases").await;
        for part in ["db0:keys=1,expires=0,avg_ttl=0,subexpiry=0 db1:keys=2,expires=1,", " db=1 ", "databases $2 16"] {
            assert!(info.contains(part), "{info}");
        }
        assert_eq!(cache.run_inline("FLUSHDB\r\nDBSIZE\r\nRANDOMKEY\r\nSET a 1").await, "+OK :0 $-1 +OK");
        assert_eq!(queue.run_inline("LLEN jobs\r\nFLUSHDB\r\nDBSIZE").await, ":3 +OK :0");
        assert_eq!(cache.run_inline("SELECT 16\r\nGET a").await, "-ERR DB index is out of range $1 1");
        assert_eq!(queue.run_inline("SET a 0\r\nFLUSHALL\r\nSET b 0").await, "+OK +OK +OK");
        assert_eq!(cache.run_inline("DBSIZE\r\nRESET\r\nKEYS *").await, ":0 +RESET *1 $1 b");
    });
}

#[test]
fn move_and_copy_cross_databases_and_notify_each() {
    with_port(6, async |port| {
        let (mut client, mut listener) = (connect_to_db(&port, 0).await, connect_to_db(&port, 0).await);
        client.run_inline("SET k v EX 99\r\nCONFIG SET notify-keyspace-events Kg").await;
        listener.run_inline("HELLO 3\r\nSUBSCRIBE __keyspace@0__:k __keyspace@12__:k").await;
        let same = "-ERR source and destination objects are the same";
        assert_eq!(client.run_inline("MOVE k 0\r\nMOVE k 12\r\nMOVE k 12").await, format!("{same} :1 :0"));
        listener.expect_bytes(b">3\r\n$7\r\nmessage\r\n$16\r\n__keyspace@0__:k\r\n$9\r\nmove_from\r\n").await;
        listener.expect_bytes(b">3\r\n$7\r\nmessage\r\n$17\r\n__keyspace@12__:k\r\n$7\r\nmove_to\r\n").await;
        let copied = "SELECT 12\r\nCOPY k k DB 12\r\nCOPY k k DB 3\r\nMOVE k 3\r\nSELECT 3\r\nPERSIST k\r\nGET k";
        assert_eq!(client.run_inline(copied).await, format!("+OK {same} :1 :0 +OK :1 $1 v"));
    });
}

#[test]
fn select_lasts_beyond_a_transaction_that_ran_and_not_beyond_a_script() {
    with_port(1, async |port| {
        let mut client = connect_to_db(&port, 1).await;
        let replies =
            client.run_inline("MULTI\r\nSET k 1\r\nSELECT 2\r\nSELECT 99\r\nINCRBY k 2\r\nEXEC\r\nGET k").await;
        assert!(replies.ends_with("*4 +OK +OK -ERR DB index is out of range :2 $1 2"), "{replies}");
        assert!(client.run_inline("MULTI\r\nSELECT 1\r\nDISCARD\r\nGET k").await.ends_with("+OK $1 2"));
        let script = "local own = redis.call('GET', 'k') redis.call('SELECT', 1) return own .. redis.call('INCR', 'k')";
        let twice = format!("EVAL \"{script}\" 0\r\nEVAL \"{script}\" 0\r\nGET k\r\nSELECT 1\r\nGET k");
        assert_eq!(client.run_inline(&twice).await, "$2 22 $2 23 $1 2 +OK $1 3");
        let failed =
            client.run_inline("EVAL \"redis.call('MOVE', 'k', 5) error('no')\" 0\r\nGET k\r\nSELECT 5\r\nDBSIZE");
        assert!(failed.await.ends_with("$1 3 +OK :0"));
    });
}

#[test]
fn watches_and_blocked_clients_see_only_their_database() {
    with_port(6, async |port| {
        let (mut client, mut other) = (connect_to_db(&port, 1).await, connect_to_db(&port, 0).await);
        for (change, reply) in [("SET w 1", "*1 $-1"), ("MOVE w 1", "*-1")] {
            client.run_inline("WATCH w").await;
            other.run_inline(change).await;
            assert_eq!(client.run_inline("MULTI\r\nGET w\r\nEXEC").await, format!("+OK +QUEUED {reply}"));
        }
        send_and_wait_until_blocked(&port, &mut client, "BLPOP q 0").await;
        assert_eq!(other.run_inline("RPUSH q zero\r\nBLPOP q 0\r\nRPUSH q one").await, ":1 *2 $1 q $4 zero :1");
        assert_eq!(other.run_inline("MOVE q 1").await, ":1");
        client.expect_bytes(b"*2\r\n$1\r\nq\r\n$3\r\none\r\n").await;
    });
}

#[test]
fn keys_may_be_empty_or_have_64_kib() {
    with_port(2, async |port| {
        let mut client = connect_to_db(&port, 0).await;
        assert_eq!(client.run_inline("EVAL \"return 1\" 1 \"\"").await, ":1");
        for key in [String::new(), "k".repeat(64 << 10)] {
            let commands = [&["WATCH", &key][..], &["RPUSH", &key, "v"], &["KEYS", "*"], &["LPOP", &key]];
            let replies = client.run_encoded(&commands.map(encode_command).concat()).await;
            assert!(replies == format!("+OK\r\n:1\r\n{}$1\r\nv\r\n", encode_command(&[&key])));
        }
        let refused = client.run_encoded(&encode_command(&["GET", &"k".repeat((64 << 10) + 1)])).await;
        assert!(refused.contains("key_bytes_max"), "{refused}");
    });
}

#[test]
fn swapdb_swaps_the_keys_of_all_shards_with_their_deadlines_and_wakes_readers() {
    with_port(6, async |port| {
        let (mut client, mut reader) = (connect_to_db(&port, 1).await, connect_to_db(&port, 2).await);
        reader.run_inline("MSET a 2 c 2").await;
        client.run_inline("MSET a 1 b 1\r\nPEXPIREAT b 4000000000000\r\nRPUSH jobs 1").await;
        assert_eq!(client.run_inline("SWAPDB 1 16").await, "-ERR DB index is out of range");
        assert_eq!(client.run_inline("SWAPDB 1 2\r\nMGET a b c").await, "+OK *3 $1 2 $-1 $1 2");
        assert_eq!(reader.run_inline("MGET a c\r\nPEXPIRETIME b").await, "*2 $1 1 $-1 :4000000000000");
        send_and_wait_until_blocked(&port, &mut client, "BLPOP jobs 0").await;
        assert_eq!(reader.run_inline("SWAPDB 2 1").await, "+OK");
        client.expect_bytes(b"*2\r\n$4\r\njobs\r\n$1\r\n1\r\n").await;
    });
}

#[test]
fn a_flush_that_fails_in_a_transaction_is_not_audited_as_applied() {
    with_port(2, async |port| {
        let (queue, lines) = std::sync::mpsc::sync_channel(9);
        let mut port = nodes::open_port(&port.node, false);
        port.authenticator = Authenticator::new(AuditLog::to_queue(queue)).into();
        let mut client = RespTestClient::connect(&Arc::new(port));
        client.run_inline("MULTI\r\nPING\r\nSET k v\r\nFLUSHDB oops\r\nFLUSHDB\r\nEXEC").await;
        let outcome = |line: String| serde_json::from_str::<serde_json::Value>(&line).unwrap()["outcome"].take();
        assert_eq!(lines.try_iter().map(outcome).collect::<Vec<_>>(), ["not_applied", "applied"]);
    });
}
