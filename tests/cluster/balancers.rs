//! Load balancers in front of three nodes, with the settings that the manual shows, while nodes are restarted.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use steadfast_cli::launch::ServerProcess;

use crate::harness::{ProcessCluster, SMALL};
use crate::http::TestHttpClient;
use crate::load::{BackgroundLoad, LoadPlan};
use crate::process::free_address;
use crate::stops::STOP_MAX;
use crate::{eventually, kill_rounds, test_seed};

const MANUAL: &str = include_str!("../../docs/operate/load-balancers.md");

/// A balancer. It is killed when dropped.
struct LoadBalancerProcess {
    address: SocketAddr,
    _server: ServerProcess,
}

impl LoadBalancerProcess {
    /// Starts a program with these settings.
    fn start(program: &str, flags: &[&str], address: SocketAddr, file: &Path) -> Self {
        let mut server = ServerProcess::new(file.with_extension("log"));
        let started = server.start(Command::new(program).args(flags));
        started.unwrap_or_else(|error| panic!("{program}: {error}"));
        eventually(&format!("{program} passes requests on"), || {
            let response = TestHttpClient::new(address).send("GET", "/readyz", &[], b"").ok()?;
            (response.status == 200).then_some(())
        });
        Self { address, _server: server }
    }
}

/// Returns the block of the manual with this beginning, with the addresses of a cluster.
fn config_from_manual(cluster: &ProcessCluster, begin: &str) -> String {
    let at = MANUAL.find(begin).expect("the manual has it");
    let block = MANUAL[at..].split("```").next().expect("it ends").to_owned();
    cluster.nodes.iter().enumerate().fold(block, |block, (n, node)| {
        let name = format!("db{}.example:7301", n + 1);
        assert!(block.contains(&name), "{name} is not in {block}");
        block.replace(&name, &node.http.to_string())
    })
}

fn start_haproxy(cluster: &ProcessCluster) -> LoadBalancerProcess {
    let (file, address) = (cluster.root.path().join("haproxy.cfg"), free_address());
    let settings = format!(
        "defaults\n    mode http\n    timeout client 65s\n\
         frontend test\n    bind {address}\n    default_backend steadfast\n{}",
        config_from_manual(cluster, "backend steadfast")
    );
    fs::write(&file, settings).expect("a new file");
    LoadBalancerProcess::start("haproxy", &["-db", "-f", file.to_str().expect("text")], address, &file)
}

fn start_nginx(cluster: &ProcessCluster) -> LoadBalancerProcess {
    let (root, address) = (cluster.root.path(), free_address());
    let file = root.join("nginx.conf");
    let at = root.display();
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {at}/nginx-{name};\n"))
        .concat();
    let settings = config_from_manual(cluster, "upstream steadfast");
    // One process, which ends when it is killed.
    let settings = format!(
        "daemon off;\nmaster_process off;\npid {at}/nginx.pid;\nerror_log stderr;\nevents {{}}\n\
         http {{\naccess_log off;\n{temporary}{}}}\n",
        settings.replace("listen 7300", &format!("listen {address}"))
    );
    fs::write(&file, settings).expect("a new file");
    let flags = ["-e", "stderr", "-c", file.to_str().expect("text")];
    LoadBalancerProcess::start("nginx", &flags, address, &file)
}

#[test]
#[ignore = "needs HAProxy and nginx: apt-get install haproxy nginx-light"]
fn behind_balancers_a_rolling_restart_fails_no_request() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, 3);
    let balancers = [start_haproxy(&cluster), start_nginx(&cluster)];
    let addresses = balancers.iter().map(|it| it.address).collect();
    let load = BackgroundLoad::start_at_addresses(addresses, test_seed(), LoadPlan::default());
    for round in 0..kill_rounds() {
        load.wait_for_writes(200);
        let node = round % 3;
        cluster.nodes[node].send_signal(rustix::process::Signal::TERM);
        let ended = cluster.nodes[node].wait_exit(STOP_MAX);
        assert!(ended.success(), "{ended}");
        load.wait_for_writes(200);
        cluster.nodes[node].start();
        cluster.wait_ready();
    }
    let outcome = load.finish(&cluster);
    assert!(outcome.failures.is_empty(), "{:#?}", outcome.failures);
}
