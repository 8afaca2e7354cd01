//! Clients against a simulated node. `tests/protocols/compare-memcached` covers the responses that are memcached's own.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_client::api::activity::ClientProtocol;
use steadfast_codec::limits::RequestLimits;
use steadfast_codec::types::{Database, ReleaseVersion, TtlMs};
use steadfast_config::RedisTimeout;
use steadfast_io::transport::token::ClusterToken;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::Node;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::namespace::NamespaceConfig;
use steadfast_sys::runtime::spawn;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep};

use super::connection::serve_connection;
use super::parser::MemcachedParser;
use super::quiet_writes::QuietWrites;
use super::request::MemcachedRequest;
use crate::access::Authenticator;
use crate::access::audit::AuditLog;
use crate::access::tests::{TOKEN, run_with_users};
use crate::memory::ClientMemoryPools;
use crate::resp::tests::{with_node, with_request_limits};
use crate::resp::{RedisPortSettings, RedisPortState, RequestParser};

const MIB: usize = 1 << 20;

fn open_port(node: &Node, gate: Option<Arc<Authenticator>>) -> Arc<RedisPortState> {
    let memory = &ClientMemoryPools::new(Some(256 << 20));
    let settings =
        RedisPortSettings { is_for_cluster_clients: false, files: None, memory, timeout: RedisTimeout::default() };
    let gate = gate.unwrap_or_else(|| Authenticator::new(AuditLog::default()).into());
    RedisPortState::for_protocol(ClientProtocol::Memcached, node, gate, 7701, settings).into()
}

struct MemcachedTestClient(DuplexStream);

impl MemcachedTestClient {
    fn connect(port: &Arc<RedisPortState>) -> Self {
        Self::connect_sharing(port, Arc::default())
    }

    fn connect_sharing(port: &Arc<RedisPortState>, quiet_writes: Arc<QuietWrites>) -> Self {
        let (near, far) = duplex(64 << 10);
        let client = port.clients.register(([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], 7701).into());
        drop(spawn(serve_connection(far, Arc::clone(port), client, quiet_writes)));
        Self(near)
    }

    /// Sends requests, and returns the responses up to `end`, or to the end of the connection.
    async fn exchange(&mut self, requests: &[u8], end: &[u8]) -> Vec<u8> {
        let (mut reads, mut writes) = tokio::io::split(&mut self.0);
        let mut responses = Vec::new();
        let read = async { while !responses.ends_with(end) && reads.read_buf(&mut responses).await.unwrap() != 0 {} };
        // The node may close before it has read all.
        let (_sent, ()) = tokio::join!(writes.write_all(requests), read);
        responses
    }

    /// Takes and returns lines that end in `|`. A connection that stays open ends them with `MN`.
    async fn run(&mut self, lines: &str) -> String {
        let responses = self.exchange(format!("{lines}mn|").replace('|', "\r\n").as_bytes(), b"MN\r\n").await;
        String::from_utf8(responses).unwrap().replace("\r\n", "|")
    }

    async fn check(&mut self, lines: &str, expected: &str) {
        assert_eq!(self.run(lines).await, format!("{expected}MN|"), "{lines:.200}");
    }

    /// Returns the status and the body of the response to a binary request.
    async fn run_binary(&mut self, opcode: u8, key: &str, value: &str) -> (u8, String) {
        self.run_packet(packet(opcode, b"", key.as_bytes(), value.as_bytes())).await
    }

    async fn run_packet(&mut self, request: Vec<u8>) -> (u8, String) {
        let noop = packet(0x0a, b"", b"", b"");
        let requests = [request, noop.clone()].concat();
        let response = self.exchange(&requests, &[&[0x81], &noop[1..]].concat()).await;
        (response[7], String::from_utf8_lossy(&response[24..response.len() - 24]).into_owned())
    }
}

fn packet(opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut packet = vec![0x80, opcode];
    packet.put_u16(key.len().try_into().unwrap());
    packet.extend([extras.len().try_into().unwrap(), 0, 0, 0]);
    packet.put_u32((extras.len() + key.len() + value.len()).try_into().unwrap());
    packet.extend([0; 12]);
    [&packet, extras, key, value].concat()
}

async fn run_redis(node: &Node, command: &str) {
    let mut words = command.split(' ').map(|word| bytes::Bytes::from(word.to_owned()));
    let call = node.commands().parse_call(Database::ZERO, &words.next().unwrap(), words.collect()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(10);
    let replies = node.keys().run_calls(&mut vec![call], ReadConsistency::Linearizable, deadline).await.unwrap().body;
    assert_eq!(replies[0].failure(), None, "{command}");
}

#[test]
fn expiry_is_seconds_up_to_thirty_days_and_a_unix_time_beyond() {
    with_node(1, async |node| {
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        let soon = node.wall_ms() / 1_000 + 100;
        let sets = format!("ms a 0 T2592000||ms b 0 T2592001||ms c 0 T{soon}||ms d 0 T-1||ms e 0 T0||");
        client.check(&sets, &"HD|".repeat(5)).await;
        client.check("mg a t|mg b|mg c|mg d|mg e t|", "HD t2592000|EN|HD|EN|HD t-1|").await;
        sleep(Duration::from_secs(101)).await;
        client.check("mg a|mg c|", "HD|EN|").await;
    });
}

#[test]
fn expiry_after_2038_holds_in_every_command() {
    with_node(1, async |node| {
        let port = open_port(&node, None);
        let [mut text, mut binary] = [(); 2].map(|()| MemcachedTestClient::connect(&port));
        let assert_expires_at = async |client: &mut MemcachedTestClient, at_s: u32, after: &str| {
            let found = client.run("mg k t|ms k 1|1|").await;
            let left_s = found.strip_prefix("HD t").and_then(|it| it.split(['|', ' ']).next()?.parse::<u64>().ok());
            let off_s = left_s.map(|left_s| (node.wall_ms() / 1_000 + left_s).abs_diff(at_s.into()));
            assert!(off_s.is_some_and(|off_s| off_s <= 1), "{after}: {found}");
        };
        for at_s in [1 << 31, u32::MAX - 1] {
            let stores = "set k 0 @ 1|1|,ms k 1 T@|1|,touch k @|,gat @ k|,mg k T@|,md k I T@|,ma k T@|,md k|ma k N@|";
            for lines in stores.replace('@', &at_s.to_string()).split(',') {
                text.run(lines).await;
                assert_expires_at(&mut text, at_s, lines).await;
            }
            // Set, replace, touch and both forms of gat; then add, incr and decr of a missing key.
            for (opcode, bytes_before) in [(1, 4), (3, 4), (0x1c, 0), (0x1d, 0), (0x23, 0), (2, 4), (5, 16), (6, 16)] {
                if [2, 5, 6].contains(&opcode) {
                    text.check("md k|", "HD|").await;
                }
                let extras = [&vec![0; bytes_before][..], &at_s.to_be_bytes()].concat();
                let value: &[u8] = if bytes_before == 4 { b"1" } else { b"" };
                assert_eq!(binary.run_packet(packet(opcode, &extras, b"k", value)).await.0, 0);
                assert_expires_at(&mut text, at_s, &format!("opcode {opcode}")).await;
            }
        }
        text.check("set far 0 9000000000000000000 1 noreply|v|mg far v|", "VA 1|v|").await;
    });
}

/// Runs a test once the cluster's release allows delayed flushes.
fn with_delayed_flushes(shards: u32, test: impl AsyncFnOnce(Arc<RedisPortState>)) {
    with_node(shards, async |node| {
        while node.cluster_release() < ReleaseVersion::V0_4 {
            sleep(Duration::from_millis(10)).await;
        }
        test(open_port(&node, None)).await;
    });
}

#[test]
fn delayed_flush_deletes_all_that_was_stored_before_its_time() {
    for shards in [1, 6] {
        with_delayed_flushes(shards, async |port| {
            let [mut client, mut binary] = [(); 2].map(|()| MemcachedTestClient::connect(&port));
            for form in 0..4 {
                client.check("ms a 0||", "HD|").await;
                match form {
                    0 => client.check("flush_all 10|", "OK|").await,
                    1 => client.check("flush_all 10 noreply|", "").await,
                    2 => client.check(&format!("flush_all {}|", port.node.wall_ms() / 1_000 + 10), "OK|").await,
                    _ => assert_eq!(binary.run_packet(packet(0x08, &10_u32.to_be_bytes(), b"", b"")).await.0, 0),
                }
                sleep(Duration::from_millis(8_900)).await;
                client.check("ms b 0||mg a|", "HD|HD|").await;
                sleep(Duration::from_millis(1_100)).await;
                client.check("ms c 0||mg a|mg b|", "HD|EN|EN|").await;
                sleep(Duration::from_secs(20)).await;
                client.check("md c|", "HD|").await;
            }
            // This one finds nothing to delete.
            client.check("flush_all 1|", "OK|").await;
            sleep(Duration::from_secs(2)).await;
            client.check("ms a 0||mg a|", "HD|HD|").await;
        });
    }
}

#[test]
fn later_flush_replaces_a_delayed_one() {
    with_delayed_flushes(3, async |port| {
        let mut client = MemcachedTestClient::connect(&port);
        for (second, after_10_s, after_30_s) in [("20", "HD|", "EN|"), ("0", "HD|", "HD|"), ("1", "EN|", "EN|")] {
            client.check(&format!("flush_all 5|flush_all {second}|ms a 0||"), "OK|OK|HD|").await;
            sleep(Duration::from_secs(10)).await;
            client.check("mg a|", after_10_s).await;
            sleep(Duration::from_secs(20)).await;
            client.check("mg a|", after_30_s).await;
        }
    });
}

#[test]
fn touch_keeps_the_cas_value_and_padded_counters_count() {
    with_node(1, async |node| {
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        client
            .check("ms a 1 c|v|touch a 9|gats 20 a|cas a 0 0 1 1|w|", "HD c1|TOUCHED|VALUE a 0 1 1|v|END|STORED|")
            .await;
        client.check("ms n 3|9  |incr n 1|", "HD|10|").await;
        client.check("ms new 1 MP|x|ms new 1 MP N5 F3|x|mg new t f v|", "NS|HD|VA 1 t5 f3|x|").await;
    });
}

#[test]
fn flags_follow_a_value_through_redis_commands_until_it_is_replaced() {
    with_node(6, async |node| {
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        client.check("set a 7 100 1|1|", "STORED|").await;
        // These keys are in different shards.
        for command in ["INCR a", "APPEND a 0", "PERSIST a", "RENAME a b", "COPY b c", "SET b 20"] {
            run_redis(&node, command).await;
        }
        client.check("get a b c|", "VALUE b 0 2|20|VALUE c 7 2|20|END|").await;
    });
}

#[test]
fn key_of_another_type_is_an_error_that_ends_its_get() {
    with_node(1, async |node| {
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        client.check("set a 0 0 1|v|", "STORED|").await;
        run_redis(&node, "SADD s x").await;
        let error = "CLIENT_ERROR WRONGTYPE Operation against a key holding the wrong kind of value|";
        client.check("get a s a|get a|", &format!("VALUE a 0 1|v|{error}VALUE a 0 1|v|END|")).await;
        client.check("incr s 1|append s 0 0 1|v|touch s 1|mg s v|", &error.repeat(4)).await;
        client.check("add s 0 0 1|v|delete s|", "NOT_STORED|DELETED|").await;
    });
}

#[test]
fn one_client_wins_a_miss_and_a_delete_voids_its_lease() {
    with_node(1, async |node| {
        let port = open_port(&node, None);
        let [mut winner, mut other] = [(); 2].map(|()| MemcachedTestClient::connect(&port));
        winner.check("mg k v c t N30|", "VA 0 c1 t30 W||").await;
        other.check("mg k v c N30|mg k|get k|", "VA 0 c1 Z||HD Z|END|").await;
        other.check("md k|", "HD|").await;
        winner.check("ms k 3 C1|old|mg k c N30|", "NF|HD c3 W|").await;
        winner.check("ms k 3 C3 T100|new|mg k v N30 R50|", "HD|VA 3|new|").await;
        sleep(Duration::from_secs(60)).await;
        other.check("mg k c R50|mg k c R50|", "HD c4 W|HD c4 Z|").await;
        // A write comes after the read before it has won.
        winner.check("ms z 1 q|v|mg piped N30|md piped|mg piped|", "HD W|HD|EN|").await;
        winner.check("mg twice N30|mg twice|", "HD W|HD Z|").await;
        // A winner that never stores is replaced.
        winner.check("mg gone N5|", "HD W|").await;
        sleep(Duration::from_secs(6)).await;
        other.check("mg gone N5|", "HD W|").await;
    });
}

#[test]
fn value_over_the_limit_deletes_the_old_one_and_is_not_taken_for_commands() {
    with_request_limits(1, RequestLimits::LOWEST, async |node| {
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        let value = "flush_all|".repeat(MIB / 10);
        let store = |command| format!("{command} 0 0 {}|{value}|", value.len() + MIB / 10);
        let error = "SERVER_ERROR object too large for cache|";
        client.check("set a 0 0 1|v|set b 0 0 1|v|", "STORED|STORED|").await;
        client.check(&(store("set a") + &store("append b")), &error.repeat(2)).await;
        let revision = client.run("mg b c|").await.replace("HD c", "").replace("MN|", "");
        client.check(&store("cas b").replacen('|', &format!(" {revision}"), 1), error).await;
        for add_or_replace in [0x02, 0x03] {
            let mut request = packet(add_or_replace, &[0; 8], b"b", &vec![b'v'; MIB + 1]);
            request[16..24].copy_from_slice(&revision.trim_end_matches('|').parse::<u64>().unwrap().to_be_bytes());
            assert_eq!(MemcachedTestClient::connect(&open_port(&node, None)).run_packet(request).await.0, 0x03);
        }
        let long_key = format!("set {} 0 0 9|flush_all|", "k".repeat(251));
        client.check(&long_key, "CLIENT_ERROR bad command line format|").await;
        client.check("get a b|", "VALUE b 0 1|v|END|").await;
        // Only a `set` leaves no old value behind, and so may fail unseen.
        let quietly = |command| store(command).replacen('|', " noreply|", 1);
        client.check(&quietly("set a"), "").await;
        assert_eq!(client.run(&quietly("replace b")).await, error);
    });
}

#[test]
fn a_set_that_is_refused_for_memory_leaves_no_old_value() {
    with_node(1, async |node| {
        let (name, prefix) = ("n".into(), "n:".into());
        let namespace = NamespaceConfig { name, prefix, quota_bytes: Some(1_000), ..NamespaceConfig::default() };
        let deadline = Instant::now() + Duration::from_secs(10);
        node.settings().edit_namespaces(&|table| table.set(namespace.clone()), deadline).await.unwrap().unwrap();
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        let store = |command| format!("{command} n:a 0 0 2000|{}|", "v".repeat(2_000));
        let refusal = "SERVER_ERROR out of memory storing object|";
        client.check("set n:a 0 0 3|old|", "STORED|").await;
        client.check(&store("replace"), refusal).await;
        client.check("get n:a|", "VALUE n:a 0 3|old|END|").await;
        client.check(&store("set"), refusal).await;
        client.check("get n:a|set n:a 0 0 3|old|", "END|STORED|").await;
        let quietly = |key| store("set").replacen("n:a 0 0 2000", &format!("{key} 0 0 2000 noreply"), 1);
        client.check("set n:b 0 0 3|old|", "STORED|").await;
        client.check(&(quietly("n:a") + &quietly("n:b") + "mn|"), "MN|").await;
        client.check("get n:a n:b|set n:a 0 0 3|old|", "END|STORED|").await;
        assert!(!client.run(&(store("set") + "get n:a|")).await.contains("old"));
    });
}

#[test]
fn namespace_limits_hold_for_values_and_touches() {
    with_node(1, async |node| {
        let namespace = NamespaceConfig {
            name: "n".into(),
            prefix: "n:".into(),
            quota_bytes: Some(1_000),
            policy: Some(EvictionPolicy::VolatileLru),
            default_ttl: Some(TtlMs(100_000)),
            value_bytes_max: Some(600),
            covers_all_databases: false,
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        node.settings().edit_namespaces(&|table| table.set(namespace.clone()), deadline).await.unwrap().unwrap();
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        client.check("ma n:count N0 t|md n:count q|ms n:a 1|v|mg n:a t|", "HD t100|HD|HD t100|").await;
        let store = |key, bytes| format!("ms {key} {bytes}|{}|", "v".repeat(bytes));
        client.check(&(store("n:a", 601) + "mg n:a|"), "SERVER_ERROR object too large for cache|EN|").await;
        // Both are there until their entry ends, but only one fits without a TTL.
        let persist = store("n:a", 600) + &store("n:b", 600) + "touch n:a 0|touch n:b 0|";
        client.check(&persist, "HD|HD|TOUCHED|SERVER_ERROR out of memory storing object|").await;
    });
}

#[test]
fn nothing_that_a_browser_sends_is_executed() {
    with_node(1, async |node| {
        let port = open_port(&node, None);
        for opening in ["gets / HTTP/1.1|Host: a||", "delete /k HTTP/1.1|Host: a||", "\x16\x03\x01|"] {
            let responses = MemcachedTestClient::connect(&port).run(&format!("{opening}set k 0 0 1|v|")).await;
            assert_eq!(responses, "ERROR|");
            MemcachedTestClient::connect(&port).check("mg k v|", "EN|").await;
        }
    });
}

#[test]
fn request_of_unknown_length_closes_its_connection_and_changes_nothing() {
    with_node(1, async |node| {
        let port = open_port(&node, None);
        let long = "x".repeat(9_000);
        for (lines, error) in [
            ("set two words 0 0 9|", "CLIENT_ERROR bad command line format|"),
            ("set three more words 0 0 9|", "ERROR|"),
            ("set k 0 0 -1 noreply|", "CLIENT_ERROR bad command line format|"),
            ("ms k|", "CLIENT_ERROR bad command line format|"),
            ("set k 0 0 1|too long|", "CLIENT_ERROR bad data chunk|"),
            ("POST / HTTP/1.1||", "ERROR|"),
            (&format!("delete {long}|"), "CLIENT_ERROR line too long|"),
        ] {
            let responses = MemcachedTestClient::connect(&port).run(&format!("set k 0 0 1|v|{lines}flush_all|")).await;
            assert_eq!(responses, format!("STORED|{error}"));
            MemcachedTestClient::connect(&port).check("mg k v|", "VA 1|v|").await;
        }
    });
}

#[test]
fn get_takes_any_number_of_keys_and_values_beyond_a_reply() {
    let limits = RequestLimits { value_bytes_max: 16 * MIB, request_bytes_max: 32 * MIB, ..RequestLimits::LOWEST };
    with_request_limits(3, limits, async |node| {
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        let (bytes, large) = (5 * MIB, "v".repeat(5 * MIB));
        client.check(&format!("set large 3 0 {bytes}|{large}|set key7 0 0 1|v|"), "STORED|STORED|").await;
        let keys: Vec<_> = (0..5_000).map(|number| format!("key{number}")).collect();
        let (small, large) = ("VALUE key7 0 1|v|", format!("VALUE large 3 {bytes}|{large}|"));
        let responses = client.run(&format!("get {} large key7|mg large s|gat 9 large|", keys.join(" "))).await;
        assert!(responses == format!("{small}{large}{small}END|HD s{bytes}|{large}END|MN|"), "{responses:.200}");
    });
}

#[test]
fn clients_that_never_read_hold_bounded_memory_and_are_dropped() {
    with_node(1, async |node| {
        let port = open_port(&node, None);
        let mut reader = MemcachedTestClient::connect(&port);
        let value = "v".repeat(MIB / 2);
        reader.check(&format!("ms k {}|{value}|", value.len()), "HD|").await;
        let mut stalled: Vec<_> = (0..50).map(|_| MemcachedTestClient::connect(&port)).collect();
        for client in &mut stalled {
            client.0.write_all(&b"get k\r\n".repeat(1_000)).await.unwrap();
        }
        assert_eq!(reader.run("mg k v|").await.len(), "VA 524288||MN|".len() + value.len());
        sleep(Duration::from_secs(600)).await;
        assert_eq!((port.clients.connected_count(), port.held_bytes()), (1, 0));
    });
}

#[test]
fn text_and_sasl_logins_get_the_rights_of_their_users() {
    run_with_users(1, async |node, gate| {
        let port = open_port(&node, Some(gate));
        let log_in = |words: &str| format!("set auth 0 0 {}|{words}|", words.len());
        let mut client = MemcachedTestClient::connect(&port);
        client.check("get a b|ms k 1|v|flush_all|stats|", &"CLIENT_ERROR unauthenticated|".repeat(4)).await;
        let before_login = MemcachedTestClient::connect(&port).run("set app:k 0 0 1 noreply|v|").await;
        assert_eq!(before_login, "CLIENT_ERROR authentication failure|");
        client.check(&log_in("writer wrong"), "CLIENT_ERROR authentication failure|").await;
        client.check(&(log_in("writer writer") + "set app:k 0 0 1|v|"), "STORED|STORED|").await;
        let denied = "CLIENT_ERROR NOPERM this user has no permissions to access one of the keys used as arguments|";
        client.check("get k|md app:k I|flush_all|", &format!("{denied}HD|{denied}")).await;
        // It is told that its write has failed, although it has not asked.
        assert_eq!(client.run("set k 0 0 1 noreply|v|").await, denied);
        let mut reader = MemcachedTestClient::connect(&port);
        reader.check(&(log_in("reader reader") + "mg app:k v|"), "STORED|VA 1 X|v|").await;

        let mut client = MemcachedTestClient::connect(&port);
        let refused = (0x20, "Auth failure.".to_owned());
        assert_eq!(client.run_binary(0x00, "app:k", "").await, refused);
        assert_eq!(client.run_binary(0x20, "", "").await, (0, "PLAIN".to_owned()));
        assert_eq!(client.run_binary(0x21, "PLAIN", "\0default\0wrong").await, refused);
        assert_eq!(client.run_binary(0x21, "PLAIN", &format!("\0default\0{TOKEN}")).await.0, 0);
        assert_eq!(client.run_binary(0x00, "app:k", "").await, (0, "\0\0\0\0v".to_owned()));
        node.token().replace(&ClusterToken::new(b"the-next-token-of-the-nodes").unwrap());
        assert_eq!(client.run_binary(0x00, "app:k", "").await, refused, "its token was removed");
    });
}

/// Returns random requests, of which some are damaged.
fn random_stream(random: &mut StdRng) -> Vec<u8> {
    const WORDS: &str = "get gets gat set cas append delete incr touch flush_all stats verbosity mg ms md ma me mn \
        k k 0 0 1 2 -1 70 4294967296 18446744073709551616 noreply v k b q c t s N1 R9 T-1 MA MD I C1 F1 J5 D2 Oo YQ==";
    let (words, is_binary): (Vec<_>, bool) = (WORDS.split(' ').collect(), random.random());
    let mut stream = Vec::new();
    for _ in 0..random.random_range(1..8) {
        if is_binary {
            let extras: Vec<u8> = (0..*[0, 0, 4, 8, 20].choose(random).unwrap()).map(|_| random.random()).collect();
            let [key, value] = [1, 70].map(|len| vec![b'1'; *[0, 1, 1, len].choose(random).unwrap()]);
            stream.extend(packet(random.random_range(0..0x26), &extras, &key, &value));
        } else {
            let count = if random.random_bool(0.01) { 4_000 } else { random.random_range(0..6) };
            let args = (0..count).map(|_| *words[18..].choose(random).unwrap()).collect::<Vec<_>>().join(" ");
            let name = words[..18].choose(random).unwrap();
            stream.extend(format!("{name} {args}{}", ["\r\n", "\n", "\r\n1\r\n"].choose(random).unwrap()).bytes());
        }
    }
    if random.random_bool(0.3) {
        let at = random.random_range(0..stream.len());
        stream[at] = random.random();
    }
    stream
}

fn parse_in_pieces(stream: &[u8], piece_bytes: usize) -> Vec<Result<Box<MemcachedRequest>, Box<MemcachedRequest>>> {
    let (mut parser, mut input, mut parsed) = (MemcachedParser::new(64), BytesMut::new(), Vec::new());
    for piece in stream.chunks(piece_bytes) {
        input.extend_from_slice(piece);
        while let Some(request) = parser.parse_next(&mut input, false, usize::MAX).transpose() {
            parsed.push(request);
            if parsed.last().is_some_and(Result::is_err) {
                return parsed;
            }
        }
        assert!(input.len() < 8 << 10, "it keeps at most a line");
    }
    parsed
}

#[test]
fn fuzzed_input_parses_alike_however_it_is_split() {
    let mut random = StdRng::seed_from_u64(39);
    let mut valid = 0;
    for _ in 0..20_000 {
        let stream = random_stream(&mut random);
        let whole = parse_in_pieces(&stream, stream.len());
        assert_eq!(parse_in_pieces(&stream, random.random_range(1..=stream.len().min(99))), whole);
        valid += usize::from(whole.iter().flatten().any(|request| request.error.is_none()));
    }
    assert!(5_000 < valid, "{valid}");
}

#[test]
fn fuzzed_input_never_ends_a_connection_with_a_panic() {
    with_node(1, async |node| {
        let (port, mut random) = (open_port(&node, None), StdRng::seed_from_u64(39));
        for _ in 0..1_500 {
            let (mut near, far) = duplex(MIB);
            near.write_all(&random_stream(&mut random)).await.unwrap();
            near.shutdown().await.unwrap();
            let client = port.clients.register(([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], 7701).into());
            Box::pin(serve_connection(far, Arc::clone(&port), client, Arc::default())).await;
        }
        assert_eq!(port.held_bytes(), 0);
        assert!(0 < port.node.hits().get().hits, "some requests reach items");
    });
}

#[test]
fn meta_flags_act_in_their_order() {
    with_node(2, async |node| {
        while node.cluster_release() < ReleaseVersion::V0_4 {
            sleep(Duration::from_millis(10)).await;
        }
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        for (flags, response) in [
            ("R30 T100", "HD W"),
            ("T100 R30", "HD"),
            ("t T100", "HD t20"),
            ("T100 t", "HD t100"),
            ("R30 T0 t", "HD t-1 W"),
            ("t T100 R30", "HD t20"),
        ] {
            client.check(&format!("ms k 1 T20|a|mg k {flags}|"), &format!("HD|{response}|")).await;
        }
        client.check("mg k t|", "HD t100|").await;
    });
}

#[test]
fn stats_count_the_outcomes_that_exporters_read() {
    with_node(2, async |node| {
        let mut client = MemcachedTestClient::connect(&open_port(&node, None));
        let cas = client.run("ms n 1 c|1|").await.replace("HD c", "").replace("|MN|", "");
        client.run(&format!("cas n 0 0 1 {cas}|2|cas n 0 0 1 {cas}|3|cas none 0 0 1 {cas}|4|")).await;
        client.run("incr n 1|incr none 1|decr n 1|decr none 1|touch n 9|gat 9 none|delete n|delete n|flush_all|").await;
        let stats = client.run("stats|").await;
        let outcomes =
            ["cas", "incr", "decr", "touch", "delete"].map(|it| [format!("{it}_hits 1"), format!("{it}_misses 1")]);
        let others = ["cas_badval 1", "cmd_flush 1", "total_items 2"].map(str::to_owned);
        for line in outcomes.as_flattened().iter().chain(&others) {
            assert!(stats.contains(&format!("|STAT {line}|")), "{line} in {stats}");
        }
        assert!(client.run("stats reset|stats|").await.contains("|STAT cas_hits 0|"));
    });
}

#[test]
fn a_read_waits_for_the_unanswered_write_of_another_connection() {
    with_node(1, async |node| {
        let (port, quiet_writes) = (open_port(&node, None), Arc::default());
        let [mut writer, mut reader] =
            [(); 2].map(|()| MemcachedTestClient::connect_sharing(&port, Arc::clone(&quiet_writes)));
        writer.check("set price 0 0 1|0|", "STORED|").await;
        for price in 1..10 {
            writer.0.write_all(format!("set price 0 0 1 noreply\r\n{price}\r\n").as_bytes()).await.unwrap();
            tokio::task::yield_now().await;
            reader.check("get price|", &format!("VALUE price 0 1|{price}|END|")).await;
        }
    });
}
