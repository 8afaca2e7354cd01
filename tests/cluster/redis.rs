//! Clients that speak the Redis protocol.
//!
//! Imports from Redis: from a saved file, and from a running server. Here that server is a node, which replies as Redis
//! does.
//!
//! A queue of jobs: workers wait for them by `BLPOP`, and the leader dies.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use rustix::process::{Pid, Signal, kill_process};
use steadfast_testkit::resp::{RespReader, RespValue};

use super::dev::{DevProcess, SIX_SHARDS};
use super::eventually;
use super::harness::ProcessCluster;
use super::http::TestHttpClient;
use super::process::{PROGRAM, free_address};

/// A connection. Replies are texts: `OK`, `1`, `[a, nil]`, `error ...`.
pub(crate) struct RedisTextClient {
    stream: TcpStream,
    received: BytesMut,
    reader: RespReader,
}

impl RedisTextClient {
    pub(crate) fn connect(port: u16) -> Self {
        let stream = TcpStream::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let stream = stream.expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a time");
        Self { stream, received: BytesMut::new(), reader: RespReader::default() }
    }

    pub(crate) fn set_reply_timeout(&self, timeout: Duration) {
        self.stream.set_read_timeout(Some(timeout)).expect("a time");
    }

    pub(crate) fn send(&mut self, commands: &(impl AsRef<[u8]> + ?Sized)) {
        self.stream.write_all(commands.as_ref()).expect("it reads");
    }

    pub(crate) fn run_command(&mut self, command: &str) -> String {
        self.send(&format!("{command}\r\n"));
        self.read_reply()
    }

    pub(crate) fn read_reply(&mut self) -> String {
        frame_to_text(self.read_frame())
    }

    /// Reads a reply without keeping it, in time that is linear in its size. `None`: the connection has ended first.
    pub(crate) fn skip_reply(&mut self) -> Option<()> {
        while self.reader.skip(&mut self.received).is_none() {
            self.receive_unless_closed()?;
        }
        Some(())
    }

    pub(crate) fn read_frame(&mut self) -> RespValue {
        loop {
            if let Some(frame) = self.reader.read(&mut self.received) {
                return frame;
            }
            self.receive();
        }
    }

    fn receive(&mut self) {
        self.receive_unless_closed().expect("the connection is open");
    }

    fn receive_unless_closed(&mut self) -> Option<()> {
        let mut buffer = vec![0; 64 << 10];
        let length = match self.stream.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => 0,
            read => read.expect("it answers"),
        };
        (0 < length).then(|| self.received.extend_from_slice(&buffer[..length]))
    }
}

fn frame_to_text(frame: RespValue) -> String {
    match frame {
        RespValue::Text(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        RespValue::Error(text) => format!("error {text}"),
        RespValue::Integer(number) => number.to_string(),
        RespValue::List(items) | RespValue::Push(items) => {
            format!("[{}]", items.into_iter().map(frame_to_text).collect::<Vec<_>>().join(", "))
        }
        RespValue::Nil => "nil".to_owned(),
    }
}

/// Restarts the nodes with a Redis port each, and returns these.
pub(crate) fn open_redis_ports(cluster: &mut ProcessCluster) -> [u16; 3] {
    let ports = [(); 3].map(|()| free_address().port());
    for (node, port) in cluster.nodes.iter_mut().zip(ports) {
        node.kill();
        node.start_with_flags(&["--redis", &format!("127.0.0.1:{port}")]);
    }
    cluster.wait_ready();
    ports
}

#[test]
#[ignore = "slow"]
fn readonly_reads_are_fresh_under_watch_and_after_a_write() {
    let mut cluster = ProcessCluster::bootstrap("");
    let ports = open_redis_ports(&mut cluster);
    let mut client = RedisTextClient::connect(ports[cluster.followers()[0]]);
    assert_eq!(client.run_command("READONLY"), "OK");
    let mut committed = 0;
    for _ in 0..50 {
        assert_eq!(client.run_command("WATCH count"), "OK");
        let seen = client.run_command("GET count").parse().unwrap_or(0);
        client.send(&format!("MULTI\r\nSET count {}\r\nEXEC\r\n", seen + 1));
        let [.., executed] = [(); 3].map(|()| client.read_reply());
        committed += i32::from(executed == "[OK]");
    }
    for _ in 0..50 {
        committed += 1;
        client.send("INCR count\r\nGET count\r\n");
        assert_eq!([client.read_reply(), client.read_reply()], [committed; 2].map(|it| it.to_string()));
    }
}

#[test]
#[ignore = "slow"]
fn open_and_unread_transactions_stay_within_memory_limit() {
    let mut cluster = ProcessCluster::bootstrap_exclusive("memory_limit = \"256MiB\"\n", 1);
    let ports = open_redis_ports(&mut cluster);
    let leader = cluster.wait_for_leader();
    let mut writer = RedisTextClient::connect(ports[leader]);
    let value = "v".repeat(5_000);
    // Replies are built from these items, 3 MB each.
    for _ in 0..60 {
        writer.run_command(&format!("RPUSH list{}", format!(" {value}").repeat(10)));
    }
    assert_eq!(writer.run_command("LLEN list"), "600");
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$900000\r\n{}\r\n", "v".repeat(900_000));
    let open = format!("MULTI\r\n{set}{set}");
    let unread = "MULTI\r\nLRANGE list 0 -1\r\nEXEC\r\n".repeat(3);
    let mut clients: Vec<_> = (0..150).map(|_| RedisTextClient::connect(ports[leader])).collect();
    for client in &mut clients {
        client.send(&open);
        assert_eq!([(); 3].map(|()| client.read_reply()), ["OK", "QUEUED", "QUEUED"]);
    }
    for client in &mut clients {
        client.send(&format!("DISCARD\r\n{unread}"));
    }
    // It is in the log behind those that were let in.
    assert_eq!(writer.run_command("SET small 1"), "OK");
    let peak_mib = cluster.nodes[leader].memory_bytes("VmHWM") >> 20;
    assert!(peak_mib < 256, "{peak_mib} MiB");
}

#[test]
fn redis_clients_are_served_at_any_node() {
    let mut dev = DevProcess::start(SIX_SHARDS);
    let pids = dev.wait_until_up();
    let [mut first, mut second] = [1, 2].map(|node| RedisTextClient::connect(dev.base_port + 200 + node));
    assert_eq!(first.run_command("SET session data EX 100"), "OK");
    assert_eq!(second.run_command("GETEX session EX 200"), "data");
    let left: u32 = first.run_command("TTL session").parse().expect("seconds");
    assert!((150..=200).contains(&left), "{left}");
    let read = dev.client(3).send("GET", "/v1/kv/session", &[], b"").expect("an answer");
    assert_eq!((read.status, &*read.text()), (200, "data"));

    // A pipeline is answered in order, and commands on one key run in order.
    let count = 3_000;
    let commands = |n| format!("INCR hits\r\nSET key{n} {n}\r\nGET key{n}\r\n");
    first.send(&(1..=count).map(commands).collect::<String>());
    for n in 1..=count {
        let replies = [first.read_reply(), first.read_reply(), first.read_reply()];
        assert_eq!(replies, [n.to_string(), "OK".to_owned(), n.to_string()]);
    }
    assert_eq!(second.run_command("MGET key1 key2 none key3"), "[1, 2, nil, 3]");

    // A transaction runs atomically, unless a watched key has changed.
    assert_eq!(first.run_command("WATCH {a}1"), "OK");
    assert_eq!(
        [first.run_command("MULTI"), first.run_command("SET {a}1 x"), first.run_command("GET {a}1")],
        ["OK", "QUEUED", "QUEUED"]
    );
    assert_eq!(first.run_command("EXEC"), "[OK, x]");
    assert_eq!(first.run_command("WATCH {a}1"), "OK");
    assert_eq!(second.run_command("SET {a}1 y"), "OK");
    assert_eq!(
        [first.run_command("MULTI"), first.run_command("SET {a}1 z"), first.run_command("EXEC")],
        ["OK", "QUEUED", "nil"]
    );
    assert_eq!(second.run_command("GET {a}1"), "y");

    // An error affects only its own command or connection.
    assert_eq!(first.run_command("INCR session"), "error ERR value is not an integer or out of range");
    assert_eq!(first.run_command("GET"), "error ERR wrong number of arguments for 'get' command");
    assert_eq!(first.run_command("*1\r\n!"), "error ERR Protocol error: expected '$', got '!'");
    let ended = first.stream.read(&mut [0; 1]);
    assert_eq!(ended.expect("it is closed in order"), 0);

    check_cluster_port(dev.base_port + 301);
    check_counts_survive_kill(&mut second, pids[2]);
}

/// Three nodes are one group, so each serves a client of Redis Cluster.
fn check_cluster_port(port: u16) {
    let mut asked = RedisTextClient::connect(port);
    assert!(asked.run_command("CLUSTER SLOTS").starts_with("[[0, 16383, [127.0.0.1, "));
    let mut client = RedisTextClient::connect(port);
    for n in 1..=50 {
        assert_eq!(client.run_command(&format!("GET key{n}")), n.to_string());
    }
}

/// A client of a surviving node sees no error, and each increment counts once.
fn check_counts_survive_kill(client: &mut RedisTextClient, pid: u32) {
    let pid = Pid::from_raw(i32::try_from(pid).expect("a process")).expect("a process");
    for n in 0..600 {
        if n == 200 {
            kill_process(pid, Signal::KILL).expect("it runs");
        }
        // In all shards.
        assert_eq!(client.run_command(&format!("INCR count{}", n % 12)), (n / 12 + 1).to_string());
    }
}

/// Every type and form that Redis 7 saves: see `fixtures/make`.
const SAVED: &str = "cli/src/command/import/redis/fixtures/small.rdb";

#[test]
#[ignore = "slow"]
fn import_from_redis_keeps_ttls() {
    let mut dev = DevProcess::start_steady();
    dev.wait_until_up();
    let run = |args: &str| {
        let output = dev.script_command(&args.replace("steadfast ", &format!("{PROGRAM} "))).output().expect("a shell");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    let saved = format!("{}/{SAVED}", env!("CARGO_MANIFEST_DIR"));
    let (code, said, left) = run(&format!("gzip -c {saved} > dump.rdb.gz; steadfast import dump.rdb.gz"));
    assert_eq!((code, &*said), (Some(0), "imported 20 keys and 1 function library, 1 had expired\n"), "{left}");
    assert_eq!(run("steadfast get elsewhere --db 3 -o raw").1, "x");
    for (args, code) in [("tee cut.rdb | steadfast import -", 1), ("cksum; steadfast import cut.rdb", 2)] {
        let cut = run(&format!("head -c 9999 {saved} | {args}"));
        assert!(cut.0 == Some(code) && cut.2.contains("it is truncated after 9999 bytes"), "{cut:?}");
    }

    let from = format!("redis://127.0.0.1:{}", dev.base_port + 201);
    let (code, said, left) = run(&format!("steadfast import --from {from}"));
    assert_eq!((code, &*said, &*left), (Some(0), "imported 20 keys and 1 function library\n", ""));
    for (command, expected) in [
        ("LRANGE list 0 9", "a b 3"),
        ("ZSCORE zset b", "2.5"),
        ("XPENDING stream group", "1 1-1 1-1 reader 1"),
        ("XREADGROUP GROUP group other STREAMS stream '>'", "stream 2-1 f w"),
        ("XREADGROUP GROUP group reader STREAMS stream 0", "stream 1-1 f v"),
    ] {
        let (_, said, _) = run(&format!("steadfast do {command}"));
        assert_eq!(said.split_whitespace().collect::<Vec<_>>().join(" "), expected);
    }
    let (_, until, _) = run("steadfast do PEXPIRETIME until");
    let until: u64 = until.trim().parse().expect("a time");
    assert!(until.abs_diff(4_102_444_800_000) < 60_000, "{until}");
    assert_eq!(run("steadfast get i64 -o raw; steadfast get packed -o raw | wc -c").1, "90071992547409931800\n");
}

/// Jobs of each producer.
const JOBS: usize = 300;

#[test]
fn redis_job_queue_delivers_each_job_once_though_the_leader_dies() {
    let mut dev = DevProcess::start(SIX_SHARDS);
    let pids = dev.wait_until_up();
    let leader = leader_of_key(dev.base_port, "jobs");
    let ports: Vec<u16> = (1..=3).filter(|it| *it != leader).map(|it| dev.base_port + 200 + it).collect();
    let pid = i32::try_from(pids[usize::from(leader) - 1]).expect("a process");
    let pid = Pid::from_raw(pid).expect("a process");

    // A client that blocks before the leader dies is served by the next one.
    let mut patient = RedisTextClient::connect(ports[0]);
    patient.send("BLPOP {jobs}later 0\r\n");
    let mut client = RedisTextClient::connect(ports[0]);
    eventually("it waits", || client.run_command("INFO clients").contains("blocked_clients:1").then_some(()));

    let is_over = AtomicBool::new(false);
    let mut done = thread::scope(|scope| {
        let workers: Vec<_> = (0..8)
            .map(|n| (ports[n % 2], &is_over))
            .map(|(port, is_over)| scope.spawn(move || consume_jobs(port, is_over)))
            .collect();
        let producers: Vec<_> = (0..2)
            .map(|n| (n, ports[n]))
            .map(|(n, port)| scope.spawn(move || produce_jobs(port, n, (n == 0).then_some(pid))))
            .collect();
        let pushed: Vec<_> = producers.into_iter().map(|it| it.join()).collect();
        is_over.store(true, Ordering::Relaxed);
        assert!(pushed.iter().all(Result::is_ok));
        workers.into_iter().flat_map(|it| it.join().expect("no panic")).collect::<Vec<_>>()
    });

    assert_eq!(client.run_command("RPUSH {jobs}later x"), "1");
    assert_eq!(patient.read_reply(), "[{jobs}later, x]");
    assert_eq!(client.run_command("LLEN {jobs}"), "0", "workers left when there was nothing");

    let mut pushed: Vec<_> = (0..2 * JOBS).map(|n| format!("{}-{}", n / JOBS, n % JOBS)).collect();
    pushed.sort();
    done.sort();
    assert_eq!(done, pushed);
}

/// Returns the number of the node that leads a key.
fn leader_of_key(base_port: u16, key: &str) -> u16 {
    let mut client = TestHttpClient::new(SocketAddr::from((Ipv4Addr::LOCALHOST, base_port + 1)));
    let response = client.send("GET", &format!("/v1/kv/{key}"), &[], b"").expect("it answers");
    response.header("steadfast-leader").expect("it names the leader").parse().expect("a number")
}

/// Pushes jobs, and kills a process half way.
fn produce_jobs(port: u16, number: usize, kills: Option<Pid>) {
    let mut client = RedisTextClient::connect(port);
    for n in 0..JOBS {
        if let Some(pid) = kills.filter(|_| n == JOBS / 2) {
            kill_process(pid, Signal::KILL).expect("it runs");
        }
        let reply = client.run_command(&format!("RPUSH {{jobs}} {number}-{n}"));
        assert!(!reply.starts_with("error "), "{reply}");
    }
}

/// Takes jobs until there are no more.
fn consume_jobs(port: u16, is_over: &AtomicBool) -> Vec<String> {
    let (mut client, mut jobs) = (RedisTextClient::connect(port), Vec::new());
    loop {
        let was_over = is_over.load(Ordering::Relaxed);
        let reply = client.run_command("BLPOP {jobs} 0.5");
        if let Some(job) = reply.strip_prefix("[{jobs}, ") {
            jobs.push(job.trim_end_matches(']').to_owned());
            continue;
        }
        assert_eq!(reply, "nil");
        if was_over {
            return jobs;
        }
    }
}
