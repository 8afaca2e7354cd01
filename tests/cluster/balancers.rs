//! Load balancers in front of three nodes with TLS and a token, with the settings that the manual shows, while nodes
//! are restarted.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use steadfast_cli::launch::ServerProcess;

use crate::harness::{ProcessCluster, SMALL};
use crate::http::TestHttpClient;
use crate::load::{BackgroundLoad, LoadPlan};
use crate::process::{NodeProcess, PROGRAM, free_address};
use crate::redis::RedisTextClient;
use crate::stops::STOP_MAX;
use crate::{eventually, kill_rounds, test_seed};

const MANUAL: &str = include_str!("../../docs/operate/load-balancers.md");
const TOKEN: &str = "the-token-of-this-cluster";

/// A cluster like that of the manual's production set-up.
struct TlsCluster {
    cluster: ProcessCluster,
    redis: [SocketAddr; 3],
}

impl TlsCluster {
    fn bootstrap() -> Self {
        let redis = [(); 3].map(|()| free_address());
        let cluster = ProcessCluster::start_with_nodes(|root| {
            fs::write(root.join("token"), TOKEN).expect("a new file");
            for names in MANUAL.lines().filter_map(|line| line.strip_prefix("steadfast certs ")) {
                // Nodes reach each other by address here.
                let names = names.split(' ').map(|names| format!("{names},127.0.0.1"));
                run(Command::new(PROGRAM).arg("certs").args(names).current_dir(root));
            }
            let at = root.display();
            let node = |(n, redis)| {
                let settings = format!(
                    "{SMALL}redis = '{redis}'\ntoken_file = '{at}/token'\n\
                     tls_cert = '{at}/certs/db{n}.example.pem'\ntls_ca = '{at}/certs/ca.pem'\n"
                );
                NodeProcess::new(root, &format!("n{n}"), &settings)
            };
            (1..).zip(redis).map(node).collect()
        });
        let mut init = Command::new(PROGRAM);
        init.args(["cluster", "init", "--shards", "3", "--ca", "certs/ca.pem", "--token-file", "token"])
            .arg(format!("--endpoint=https://{}", cluster.nodes[0].http))
            .args(cluster.nodes.iter().map(|node| format!("--node={}", node.peer)))
            .current_dir(cluster.root.path());
        // A machine that stalls may interrupt it. A retry resumes it.
        eventually("the cluster is founded", || {
            let output = init.output().expect("it starts");
            println!("{}", String::from_utf8_lossy(&output.stderr));
            output.status.success().then_some(())
        });
        cluster.wait_ready();
        Self { cluster, redis }
    }

    fn root(&self) -> &Path {
        self.cluster.root.path()
    }

    /// Returns the block of the manual with this beginning, with this cluster's addresses and files.
    fn config_from_manual(&self, begin: &str) -> String {
        let (_, rest) = MANUAL.split_once(&format!("```text\n{begin}")).expect("the manual has it");
        let mut block = format!("{begin}{}", rest.split("```").next().expect("it ends"));
        for (n, (node, redis)) in (1..).zip(self.cluster.nodes.iter().zip(self.redis)) {
            block = block.replace(&format!("db{n}.example:7301"), &node.http.to_string());
            block = block.replace(&format!("db{n}.example:7501"), &redis.to_string());
        }
        block.replace("/etc/steadfast", &format!("{}/certs", self.root().display()))
    }
}

#[track_caller]
fn run(command: &mut Command) {
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
}

/// Starts a program with a file of these settings as its last argument. It is killed when dropped.
fn start_proxy(program: &str, flags: &[&str], file: &Path, settings: &str) -> ServerProcess {
    fs::write(file, settings).expect("a new file");
    let mut server = ServerProcess::new(file.with_extension("log"));
    let started = server.start(Command::new(program).args(flags).arg(file));
    started.unwrap_or_else(|error| panic!("{program}: {error}"));
    server
}

fn start_haproxy(cluster: &TlsCluster, http: SocketAddr, redis: SocketAddr) -> ServerProcess {
    let settings = ["defaults", "listen steadfast-redis"].map(|begin| cluster.config_from_manual(begin)).concat();
    let settings = settings.replace("bind :7301", &format!("bind {http}"));
    let settings = settings.replace("bind :7501", &format!("bind {redis}"));
    start_proxy("haproxy", &["-db", "-f"], &cluster.root().join("haproxy.cfg"), &settings)
}

fn start_nginx(cluster: &TlsCluster, http: SocketAddr) -> ServerProcess {
    let at = cluster.root().display();
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {at}/nginx-{name};\n"))
        .concat();
    // One process, which ends when it is killed.
    let settings = format!(
        "daemon off;\nmaster_process off;\npid {at}/nginx.pid;\nerror_log stderr;\nevents {{}}\n\
         http {{\naccess_log off;\n{temporary}{}}}\n",
        cluster.config_from_manual("upstream steadfast").replace("listen 7301", &format!("listen {http}"))
    );
    start_proxy("nginx", &["-e", "stderr", "-c"], &cluster.root().join("nginx.conf"), &settings)
}

/// Lets the tests' plaintext clients reach a balancer: adds TLS, and the token to HTTP. It retries nothing, so it hides
/// no failure.
struct TlsTunnel {
    address: SocketAddr,
    _server: ServerProcess,
}

impl TlsTunnel {
    /// `mode` is HAProxy's: `http` or `tcp`.
    fn start(root: &Path, mode: &str, balancer: SocketAddr) -> Self {
        let (address, at) = (free_address(), root.display());
        let login = format!("http-request set-header Authorization 'Bearer {TOKEN}'");
        let login = if mode == "http" { login.as_str() } else { "" };
        let settings = format!(
            "listen tunnel\nmode {mode}\nbind {address}\nretries 0\n{login}\n\
             timeout connect 65s\ntimeout client 65s\ntimeout server 65s\n\
             server balancer {balancer} ssl verify required ca-file {at}/certs/ca.pem verifyhost lb.example\n"
        );
        let file = root.join(format!("tunnel-{}.cfg", address.port()));
        Self { address, _server: start_proxy("haproxy", &["-db", "-f"], &file, &settings) }
    }
}

/// Counts up on as many new connections as there are nodes, so that each node has its turn.
#[track_caller]
fn increment_over_redis(tunnel: &TlsTunnel, count: &mut u64) {
    for _ in 0..3 {
        let mut client = RedisTextClient::connect(tunnel.address.port());
        let refused = client.run_command("GET count");
        assert!(refused.contains("NOAUTH"), "{refused}");
        let login = client.run_command(&format!("AUTH {TOKEN}"));
        assert!(login.contains("OK"), "{login}");
        *count += 1;
        assert_eq!(client.run_command("INCR count").trim_start_matches(':'), count.to_string());
    }
}

#[test]
#[ignore = "needs HAProxy and nginx: apt-get install haproxy nginx-light"]
fn behind_balancers_a_rolling_restart_fails_no_request() {
    let tls = TlsCluster::bootstrap();
    let [haproxy, haproxy_redis, nginx] = [(); 3].map(|()| free_address());
    let balancers = [start_haproxy(&tls, haproxy, haproxy_redis), start_nginx(&tls, nginx)];
    let redis = TlsTunnel::start(tls.root(), "tcp", haproxy_redis);
    let http = [haproxy, nginx].map(|balancer| TlsTunnel::start(tls.root(), "http", balancer));
    for (tunnel, balancer) in http.iter().zip(&balancers) {
        eventually(&format!("the balancer passes requests on: see {}", balancer.log().display()), || {
            let response = TestHttpClient::new(tunnel.address).send("GET", "/v1/cluster", &[], b"").ok()?;
            (response.status == 200).then_some(())
        });
    }
    eventually("the tunnel for Redis listens", || std::net::TcpStream::connect(redis.address).ok());

    let (mut cluster, mut count) = (tls.cluster, 0);
    let addresses = http.iter().map(|tunnel| tunnel.address).collect();
    let load = BackgroundLoad::start_at_addresses(addresses, test_seed(), LoadPlan::default());
    for round in 0..kill_rounds() {
        load.wait_for_writes(200);
        increment_over_redis(&redis, &mut count);
        let node = round % 3;
        cluster.nodes[node].send_signal(rustix::process::Signal::TERM);
        let ended = cluster.nodes[node].wait_exit(STOP_MAX);
        assert!(ended.success(), "{ended}");
        increment_over_redis(&redis, &mut count);
        load.wait_for_writes(200);
        cluster.nodes[node].start();
        cluster.wait_ready();
    }
    // The load's last reads are in plaintext too, so they cannot go to the nodes themselves.
    cluster.nodes.iter_mut().for_each(|node| node.http = http[0].address);
    let outcome = load.finish(&cluster);
    assert!(outcome.failures.is_empty(), "{:#?}", outcome.failures);
}
