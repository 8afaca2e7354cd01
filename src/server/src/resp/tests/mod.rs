//! Client tests against a simulated single-node cluster. Time advances when all tasks wait.

use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::limits::{RequestLimits, ScriptLimits};
use steadfast_config::RedisTimeout;
use steadfast_io::transport::token::ClusterToken;
use steadfast_raft::node::api::BootstrapRequest;
use steadfast_raft::node::{NodeConfig, NodeTuning};
use steadfast_service::Node;
use steadfast_sim::disk::SimDisk;
use steadfast_sim::machine::SimMachine;
use steadfast_sim::net::SimNetwork;
use steadfast_sys::net::PeerAddress;
use steadfast_sys::runtime::spawn;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::Instant;

use super::port::RedisPortState;
use super::{RedisPortSettings, connection};
use crate::access::Authenticator;
use crate::access::audit::AuditLog;
use crate::memory::ClientMemoryPools;

mod access;
mod allocations;
mod budgets;
mod channels;
mod clients;
mod cluster;
mod commands;
mod cross_shard;
mod databases;
mod introspection;
mod keyspace;
mod large_replies;
mod large_requests;
mod many_clients;
mod memory;
mod monitor;
mod nodes;
mod order;
mod pause;
mod pipelined_transactions;
mod pipelines;
mod pops;
mod recent;
mod reruns;
mod rounds;
mod scripts;
mod sentinel;
mod sessions;
mod streams;
mod time;
mod tracking;
mod transactions;
mod turns;
mod values;
mod zones;

/// The buffer size of a client's connection.
const PIPE_BYTES: usize = 64 << 10;

/// Starts a node, bootstraps a cluster of so many shards, and runs a test with it.
pub(crate) fn with_node(shards: u32, test: impl AsyncFnOnce(Node)) {
    with_node_and_token(shards, ClusterToken::default(), test);
}

/// Does the same with a node that has this token.
pub(crate) fn with_node_and_token(shards: u32, token: ClusterToken, test: impl AsyncFnOnce(Node)) {
    let script_limits = ScriptLimits { time_max: Duration::from_millis(500), ..ScriptLimits::DEFAULT };
    with_configured_node(shards, token, NodeTuning { script_limits, ..NodeTuning::default() }, test);
}

/// Does the same with a node that has these limits.
pub(crate) fn with_request_limits(shards: u32, request_limits: RequestLimits, test: impl AsyncFnOnce(Node)) {
    let settings = NodeTuning { request_limits, ..NodeTuning::default() };
    with_configured_node(shards, ClusterToken::default(), settings, async |node| {
        while node.commands().request_limits() != request_limits {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        test(node).await;
    });
}

pub(crate) fn with_configured_node(
    shards: u32,
    token: ClusterToken,
    settings: NodeTuning,
    test: impl AsyncFnOnce(Node),
) {
    steadfast_sim::simulate(7, async {
        let node = start_node_with(token, &SimNetwork::new(7), SimMachine::new("m1", SimDisk::new(7)), settings).await;
        let nodes = vec![PeerAddress("m1:7401".into())];
        let request = BootstrapRequest { nodes, shards: Some(shards), replicas: 3 };
        let deadline = Instant::now() + Duration::from_secs(30);
        node.admin().init_cluster(request, deadline).await.expect("it is free");
        test(node).await;
    });
}

/// Does the same with the port of such a node, once it serves.
fn with_port(shards: u32, test: impl AsyncFnOnce(Arc<RedisPortState>)) {
    with_port_and_memory(shards, &ClientMemoryPools::new(None), test);
}

fn open_port(node: &Node, memory: &ClientMemoryPools) -> RedisPortState {
    // The errors are sent, so that tests can tell them apart.
    let timeout = RedisTimeout { closes_connection: false, ..RedisTimeout::default() };
    let settings = RedisPortSettings { is_for_cluster_clients: false, files: None, memory, timeout };
    RedisPortState::new(node, Authenticator::new(AuditLog::default()).into(), 7501, settings)
}

fn with_port_and_memory(shards: u32, memory: &ClientMemoryPools, test: impl AsyncFnOnce(Arc<RedisPortState>)) {
    with_node(shards, async |node| {
        let port = Arc::new(open_port(&node, memory));
        let mut client = RespTestClient::connect(&port);
        while !client.run_inline("SET ready 1").await.ends_with("+OK") {}
        assert_eq!(client.run_inline("DEL ready").await, ":1");
        drop(client);
        test(port).await;
    });
}

pub(crate) async fn start_node(token: ClusterToken) -> Node {
    start_node_on(token, &SimNetwork::new(7), "m1").await
}

async fn start_node_on(token: ClusterToken, network: &SimNetwork, host: &str) -> Node {
    start_node_with(token, network, SimMachine::new(host, SimDisk::new(7)), NodeTuning::default()).await
}

async fn start_node_with(token: ClusterToken, network: &SimNetwork, machine: SimMachine, settings: NodeTuning) -> Node {
    let io = machine.start_process(network).await.expect("there is room");
    Node::start(NodeConfig { token, settings, ..machine.node_config() }, io).await.expect("it starts")
}

fn encode_command(args: &[impl AsRef<[u8]>]) -> String {
    String::from_utf8(steadfast_testkit::resp::encode_command(args)).expect("the arguments are text")
}

struct RespTestClient {
    stream: DuplexStream,
}

impl RespTestClient {
    fn connect(port: &Arc<RedisPortState>) -> Self {
        Self::connect_at(port, 7501)
    }

    fn connect_at(port: &Arc<RedisPortState>, number: u16) -> Self {
        let (near, far) = duplex(PIPE_BYTES);
        let client = port.clients.register(([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], number).into());
        drop(spawn(connection::serve_connection(far, Arc::clone(port), client)));
        Self { stream: near }
    }

    async fn id(&mut self) -> String {
        self.run_inline("CLIENT ID").await.split_off(1)
    }

    async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.expect("it reads");
    }

    /// Sends inline commands, and returns all replies as text.
    async fn run_inline(&mut self, commands: &str) -> String {
        self.run_until_end(&format!("{commands}\r\nECHO end\r\n")).await
    }

    async fn run_until_end(&mut self, commands: &str) -> String {
        const END: &[u8] = b"$3\r\nend\r\n";
        self.send(commands).await;
        let mut replies = Vec::new();
        while !replies.ends_with(END) {
            let read = self.stream.read_buf(&mut replies).await.expect("it answers");
            assert_ne!(read, 0, "closed behind {}", replies.escape_ascii());
        }
        replies.truncate(replies.len() - END.len());
        let text = String::from_utf8_lossy(&replies).into_owned();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Does the same for encoded commands, and reads while it sends: neither may fit into the connection.
    async fn run_encoded(&mut self, commands: &str) -> String {
        const END: &[u8] = b"$3\r\nend\r\n";
        let (mut reads, mut writes) = tokio::io::split(&mut self.stream);
        let commands = format!("{commands}ECHO end\r\n");
        let read = async {
            let mut replies = Vec::new();
            while !replies.ends_with(END) {
                assert_ne!(reads.read_buf(&mut replies).await.expect("it answers"), 0, "closed");
            }
            replies.truncate(replies.len() - END.len());
            String::from_utf8(replies).expect("text")
        };
        let (sent, replies) = tokio::join!(writes.write_all(commands.as_bytes()), read);
        sent.expect("it reads");
        replies
    }

    async fn expect_bytes(&mut self, expected: &[u8]) {
        let mut taken = vec![0; expected.len()];
        self.stream.read_exact(&mut taken).await.expect("it answers");
        let shown = |bytes: &[u8]| bytes[..bytes.len().min(200)].escape_ascii().to_string();
        assert!(taken == expected, "{}, not {}", shown(&taken), shown(expected));
    }

    async fn read_to_end(&mut self) -> String {
        let mut rest = Vec::new();
        self.stream.read_to_end(&mut rest).await.expect("it closes in order");
        rest.escape_ascii().to_string()
    }
}

#[test]
fn pipelined_commands_on_one_key_run_in_order() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let pipeline = "SET a 1\r\nGET a\r\nINCR a\r\nINCR b\r\nGET a\r\nGET none\r\nINCR a\r\nGET a\r\nGET b";
        let replies = "+OK $1 1 :2 :1 $1 2 $-1 :3 $1 3 $1 1";
        assert_eq!(client.run_inline(pipeline).await, replies);
        assert_eq!(client.run_inline("SADD s x y\r\nSINTERCARD 1 s").await, ":2 :2", "keys are counted");
        // Errors keep their position among the replies.
        let pipeline = "GET\r\nGET a\r\nNOSUCH x\r\nINCR a\r\nPING";
        let replies = "-ERR wrong number of arguments for 'get' command $1 3 \
                       -ERR unknown command 'NOSUCH', with args beginning with: 'x' :4 +PONG";
        assert_eq!(client.run_inline(pipeline).await, replies);
    });
}

#[test]
fn multi_key_commands_take_keys_of_any_shards() {
    for shards in [1, 6] {
        with_port(shards, async |port| {
            let mut client = RespTestClient::connect(&port);
            let pipeline = "MSET a 1 b 2 c 3\r\nMGET a b none c\r\nEXISTS a b b none\r\nDEL a b none\r\nMGET a c";
            assert_eq!(client.run_inline(pipeline).await, "+OK *4 $1 1 $1 2 $-1 $1 3 :3 :2 *2 $-1 $1 3");
            assert_eq!(client.run_inline("MSETNX a 1 b 2\r\nMSETNX b 1 d 2\r\nRENAME a c").await, ":1 :0 +OK");
            assert_eq!(
                client.run_inline("WATCH a b\r\nMULTI\r\nINCR b\r\nGET c\r\nEXEC").await,
                "+OK +OK +QUEUED +QUEUED *2 :3 $1 1"
            );
        });
    }
}

#[test]
fn flush_with_an_unknown_option_deletes_nothing() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        assert_eq!(client.run_inline("SET a 1").await, "+OK");
        for flush in ["FLUSHALL NOPE", "FLUSHDB 1", "FLUSHALL SYNC NOPE"] {
            assert_eq!(client.run_inline(flush).await, "-ERR syntax error");
        }
        assert_eq!(client.run_inline("DBSIZE\r\nFLUSHDB async\r\nDBSIZE").await, ":1 +OK :0");
    });
}

#[test]
fn bad_arguments_get_the_errors_of_redis() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        for (command, error) in [
            ("LRANGE k x", "wrong number of arguments for 'lrange' command"),
            ("INCRBY k x y", "wrong number of arguments for 'incrby' command"),
            ("INCRBY k x", "value is not an integer or out of range"),
            ("SET k v EX", "syntax error"),
            ("CONFIG NOPE", "unknown subcommand 'NOPE'. Try CONFIG HELP."),
            ("CLIENT KILL TYPE NOPE", "Unknown client type 'NOPE'"),
            ("WAIT 0 NOPE", "timeout is not an integer or out of range"),
        ] {
            assert_eq!(client.run_inline(command).await, format!("-ERR {error}"));
        }
        assert!(client.run_inline("CONFIG HELP").await.ends_with("+GET +RESETSTAT +REWRITE +SET"));
    });
}

/// Sends each command, and expects the reply of Redis.
fn check_replies(cases: &[(&str, &str)]) {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        for (command, reply) in cases {
            assert_eq!(client.run_inline(command).await, *reply, "{command}");
        }
    });
}

#[test]
fn missing_arrays_are_null_arrays() {
    check_replies(&[
        ("GEOPOS none a", "*1 *-1"),
        ("ZRANK none a", "$-1"),
        ("ZRANK none a WITHSCORE", "*-1"),
        ("XADD x 1-1 f v", "$3 1-1"),
        ("XRANGE x - + COUNT 0", "*-1"),
        ("XGROUP CREATE x g 0", "+OK"),
        ("XPENDING x g", "*4 :0 $-1 $-1 *-1"),
        ("XREADGROUP GROUP g c STREAMS x >\r\nXDEL x 1-1", "*1 *2 $1 x *1 *2 $3 1-1 *2 $1 f $1 v :1"),
        ("XREADGROUP GROUP g c STREAMS x 0", "*1 *2 $1 x *1 *2 $3 1-1 *-1"),
        ("MULTI\r\nBLPOP q 1\r\nBRPOPLPUSH q q 1\r\nEXEC", "+OK +QUEUED +QUEUED *2 *-1 $-1"),
    ]);
}

#[test]
fn resp3_has_booleans_big_numbers_and_verbatim_text() {
    let cases = [
        ("EVAL \"redis.setresp(3) return {true, false}\" 0", "*2 :1 :0", "*2 #t #f"),
        ("EVAL \"return {true, false}\" 0", "*2 :1 $-1", "*2 :1 _"),
        ("EVAL \"return {big_number='123'}\" 0", "$3 123", "(123"),
        ("EVAL \"return {verbatim_string={format='text', string='hi'}}\" 0", "$2 hi", "=6 tex:hi"),
        ("ZSCAN z 0", "*2 $1 0 *2 $1 a $3 1.5", "*2 $1 0 *2 $1 a $3 1.5"),
        ("ZRANK z a WITHSCORE", "*2 :0 $3 1.5", "*2 :0 ,1.5"),
        ("INFO none", "$0", "=4 txt:"),
    ];
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("ZADD z 1.5 a").await;
        for (command, second, third) in cases {
            for (hello, expected) in [("HELLO 2", second), ("HELLO 3", third)] {
                client.run_inline(hello).await;
                assert_eq!(client.run_inline(command).await, expected, "{hello}: {command}");
            }
        }
    });
}

#[test]
fn edge_numbers_get_the_replies_of_redis() {
    let no_integer = "-ERR value is not an integer or out of range";
    check_replies(&[
        ("ZADD z 1e400 a", "-ERR value is not a valid float"),
        ("ZADD z 0x10 a", ":1"),
        ("ZINCRBY z 1e-400 a", "-ERR value is not a valid float"),
        ("ZCOUNT z ( 1e400", ":1"),
        ("ZUNION 1 z WEIGHTS 1e400", "-ERR weight value is not a float"),
        ("ZRANDMEMBER z 4611686018427387904 WITHSCORES", "-ERR value is out of range"),
        ("ZINTERCARD x z", no_integer),
        ("ZINTERCARD 0 z", "-ERR at least 1 input key is needed for 'zintercard' command"),
        ("GEORADIUS g 0 0 1e400 KM", "-ERR need numeric radius"),
        ("INCRBYFLOAT k 1e-400", "$1 0"),
        ("INCRBYFLOAT k 1e-5000", "-ERR value is not a valid float"),
        ("BLPOP l 1e-400", "*-1"),
        ("BLPOP l 9223372036854775807", "-ERR timeout is out of range"),
        ("BLPOP l 1e5000", "-ERR timeout is not a float or out of range"),
        ("BITPOS k x", no_integer),
        ("BITFIELD k GET u8 +1", "-ERR bit offset is not an integer or out of range"),
        ("MEMORY USAGE k SAMPLES -1", "-ERR syntax error"),
        ("RESTORE r 0 x FREQ 256", "-ERR Invalid FREQ value, must be >= 0 and <= 255"),
        ("RESTORE r 0 x IDLETIME -1", "-ERR Invalid IDLETIME value, must be >= 0"),
        ("XADD x +1 f v", "$3 1-0"),
        ("SSCAN s -1", "*2 $1 0 *0"),
        ("SCAN 0 COUNT 01", no_integer),
        ("ACL GENPASS 1e400", no_integer),
        ("CLIENT KILL ID +1", "-ERR client-id should be greater than 0"),
        (
            "CONFIG SET slowlog-max-len 01",
            "-ERR CONFIG SET failed (possibly related to argument 'slowlog-max-len') - argument couldn't be parsed into an integer",
        ),
    ]);
}

#[test]
fn invalid_options_get_the_errors_of_redis() {
    let syntax = "-ERR syntax error";
    check_replies(&[
        ("BITCOUNT k 0 1 BIT x", syntax),
        ("BITFIELD k GET u8", syntax),
        ("COPY a b DB", syntax),
        ("GETEX k EX 1 x", syntax),
        ("SPOP s 1 x", syntax),
        ("ZADD z XX CH", syntax),
        ("AUTH a b c", syntax),
        ("EXPIRE k 1 Nope", "-ERR Unsupported option Nope"),
        ("XINFO Nope k", "-ERR unknown subcommand 'Nope'. Try XINFO HELP."),
        ("XINFO GROUPS k x", "-ERR wrong number of arguments for 'xinfo|groups' command"),
        ("XGROUP CREATE k g", "-ERR wrong number of arguments for 'xgroup|create' command"),
        ("CLIENT ID x", "-ERR wrong number of arguments for 'client|id' command"),
        ("RANDOMKEY x", "-ERR wrong number of arguments for 'randomkey' command"),
        ("SLOWLOG GET 1 2", "-ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP."),
        ("CONFIG SET nope 1", "-ERR Unknown option or number of arguments for CONFIG SET - 'nope'"),
        ("FUNCTION LIST Nope", "-ERR Unknown argument Nope"),
        ("nope a\\b", "-ERR unknown command 'nope', with args beginning with: 'a\\b'"),
    ]);
}

#[test]
fn a_bad_argument_fails_alone_in_a_transaction() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let replies = client.run_inline("MULTI\r\nSET a 1\r\nINCRBY a x\r\nGET a\r\nEXEC").await;
        let executed = "*3 +OK -ERR value is not an integer or out of range $1 1";
        assert_eq!(replies, format!("+OK +QUEUED +QUEUED +QUEUED {executed}"));
        // Redis would run these: half of the transaction must not be applied instead.
        for over_limit in [&encode_command(&["SET", &"k".repeat(70_000), "2"]), "SETBIT a 1000000000 1\r\n"] {
            let replies = client.run_encoded(&format!("MULTI\r\nDEL a\r\n{over_limit}EXEC\r\nGET a\r\n")).await;
            assert!(replies.ends_with("previous errors.\r\n$1\r\n1\r\n"), "{replies}");
        }
    });
}

#[test]
fn exec_aborts_on_watched_changes_and_queueing_errors() {
    with_port(6, async |port| {
        let [mut client, mut other] = [RespTestClient::connect(&port), RespTestClient::connect(&port)];
        assert_eq!(client.run_inline("WATCH a").await, "+OK");
        assert_eq!(other.run_inline("SET a 1").await, "+OK");
        assert_eq!(client.run_inline("MULTI\r\nEXEC\r\nMULTI\r\nEXEC").await, "+OK *-1 +OK *0");
        let own = "MULTI\r\nPING\r\nSET own 1\r\nECHO a\r\nGET own\r\nEXEC";
        let replies = "+OK +QUEUED +QUEUED +QUEUED +QUEUED *4 +PONG +OK $1 a $1 1";
        assert_eq!(client.run_inline(own).await, replies);
        let wrong = client.run_inline("MULTI\r\nSET a\r\nSET a 2\r\nEXEC\r\nGET a").await;
        assert!(
            wrong.ends_with("+QUEUED -EXECABORT Transaction discarded because of previous errors. $1 1"),
            "{wrong}"
        );
        let failing = client.run_inline("MULTI\r\nSET a x\r\nINCR a\r\nGET a\r\nEXEC").await;
        assert!(failing.ends_with("*3 +OK -ERR value is not an integer or out of range $1 x"), "{failing}");
    });
}

#[test]
fn a_protocol_error_is_reported_and_closes_only_its_connection() {
    with_port(6, async |port| {
        let [mut client, mut other] = [RespTestClient::connect(&port), RespTestClient::connect(&port)];
        client.send("SET a 1\r\n*1\r\n!4\r\nPING\r\n").await;
        client.stream.shutdown().await.expect("it is open");
        assert_eq!(client.read_to_end().await, "+OK\\r\\n-ERR Protocol error: expected \\'$\\', got \\'!\\'\\r\\n");
        assert_eq!(other.run_inline("GET a").await, "$1 1");
        other.send("QUIT\r\nGET a\r\n").await;
        assert_eq!(other.read_to_end().await, "+OK\\r\\n");
    });
}

#[test]
fn hello_switches_the_protocol_within_a_pipeline() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let replies = client
            .run_inline("GET none\r\nHELLO 3 SETNAME me\r\nGET none\r\nCLIENT GETNAME\r\nRESET\r\nGET none")
            .await;
        assert!(replies.starts_with("$-1 %7 $6 server $5 redis "), "{replies}");
        assert!(replies.ends_with("_ $2 me +RESET $-1"), "{replies}");
        assert!(client.run_inline("GET a\r\nCLIENT INFO").await.contains(" cmd=client|info "));
        let refused = client.run_inline("HELLO 4\r\nHELLO x\r\nHELLO 2 NO").await;
        let expected = "-NOPROTO unsupported protocol version \
                        -ERR Protocol version is not an integer or out of range \
                        -ERR Syntax error in HELLO option 'NO'";
        assert_eq!(refused, expected);
    });
}

#[test]
fn info_has_the_fields_that_exporters_read() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("SET a 1 EX 100\r\nSET b 1\r\nGET a\r\nGET none").await;
        let info = client.run_inline("INFO everything").await + " ";
        for line in [
            "redis_version:8.4.0",
            "arch_bits:64",
            "loading:0",
            "used_cpu_sys_children:0.000000",
            "used_cpu_user_children:0.000000",
            "connected_clients:1",
            "keyspace_hits:1",
            "keyspace_misses:1",
            "role:master",
            "used_memory_lua:0",
            "rdb_last_bgsave_status:ok",
            "aof_last_write_status:ok",
            "cluster_enabled:0",
            "db0:keys=2,expires=1,avg_ttl=0,subexpiry=0",
        ] {
            assert!(info.contains(&format!(" {line} ")), "{line} in {info}");
        }
        assert!(info.contains(" cmdstat_get:calls=2,usec="), "{info}");
        assert_eq!(info.matches(" keyspace_hits:").count(), 1, "exporters refuse a field that comes twice");
        port.sample_rates();
        client.run_inline(&"GET a\r\n".repeat(99)).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        port.sample_rates();
        let stats = client.run_inline("INFO stats").await;
        assert!(["49", "50"].iter().any(|it| stats.contains(&format!(" instantaneous_ops_per_sec:{it} "))), "{stats}");
        let one = client.run_inline("INFO keyspace").await;
        assert!(one.ends_with("# Keyspace db0:keys=2,expires=1,avg_ttl=0,subexpiry=0"), "{one}");
    });
}
