//! Load balancers in front of three nodes, with the settings that the manual shows, while nodes are restarted.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use steadfast_cli::launch::ServerProcess;

use crate::harness::{Cluster, SMALL};
use crate::http::Client;
use crate::load::{Load, Plan};
use crate::process::free;
use crate::stops::STOP_MAX;
use crate::{eventually, rounds, seed};

const MANUAL: &str = include_str!("../../docs/clients.md");

/// A balancer. It is killed when dropped.
struct Balancer {
    address: SocketAddr,
    _server: ServerProcess,
}

impl Balancer {
    /// Starts a program with these settings.
    fn start(program: &str, flags: &[&str], address: SocketAddr, file: &Path) -> Self {
        let mut server = ServerProcess::new(file.with_extension("log"));
        let started = server.start(Command::new(program).args(flags));
        started.unwrap_or_else(|error| panic!("{program}: {error}"));
        eventually(&format!("{program} passes requests on"), || {
            let answer = Client::new(address).send("GET", "/readyz", &[], b"").ok()?;
            (answer.status == 200).then_some(())
        });
        Self { address, _server: server }
    }
}

/// Returns the block of the manual with this beginning, with the addresses of a cluster.
fn settings(cluster: &Cluster, begin: &str) -> String {
    let at = MANUAL.find(begin).expect("the manual has it");
    let block = MANUAL[at..].split("```").next().expect("it ends").to_owned();
    cluster.nodes.iter().enumerate().fold(block, |block, (n, node)| {
        let name = format!("db{}.example:7301", n + 1);
        assert!(block.contains(&name), "{name} is not in {block}");
        block.replace(&name, &node.http.to_string())
    })
}

fn haproxy(cluster: &Cluster) -> Balancer {
    let (file, address) = (cluster.root.path().join("haproxy.cfg"), free());
    let settings = format!(
        "defaults\n    mode http\n    timeout client 65s\n\
         frontend test\n    bind {address}\n    default_backend steadfast\n{}",
        settings(cluster, "backend steadfast")
    );
    fs::write(&file, settings).expect("a new file");
    Balancer::start("haproxy", &["-db", "-f", file.to_str().expect("text")], address, &file)
}

fn nginx(cluster: &Cluster) -> Balancer {
    let (root, address) = (cluster.root.path(), free());
    let file = root.join("nginx.conf");
    let at = root.display();
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {at}/nginx-{name};\n"))
        .concat();
    let settings = settings(cluster, "upstream steadfast");
    // One process, which ends when it is killed.
    let settings = format!(
        "daemon off;\nmaster_process off;\npid {at}/nginx.pid;\nerror_log stderr;\nevents {{}}\n\
         http {{\naccess_log off;\n{temporary}{}}}\n",
        settings.replace("listen 7300", &format!("listen {address}"))
    );
    fs::write(&file, settings).expect("a new file");
    let flags = ["-e", "stderr", "-c", file.to_str().expect("text")];
    Balancer::start("nginx", &flags, address, &file)
}

#[test]
#[ignore = "needs HAProxy and nginx: apt-get install haproxy nginx-light"]
fn behind_balancers_a_rolling_restart_fails_no_request() {
    let mut cluster = Cluster::found_with(SMALL, 3);
    let balancers = [haproxy(&cluster), nginx(&cluster)];
    let addresses = balancers.iter().map(|it| it.address).collect();
    let load = Load::start_at(addresses, seed(), Plan::default());
    for round in 0..rounds() {
        load.wait_for(200);
        let node = round % 3;
        cluster.nodes[node].signal(rustix::process::Signal::TERM);
        let ended = cluster.nodes[node].wait_exit(STOP_MAX);
        assert!(ended.success(), "{ended}");
        load.wait_for(200);
        cluster.nodes[node].start();
        cluster.wait_ready();
    }
    let outcome = load.finish(&cluster);
    assert!(outcome.failures.is_empty(), "{:#?}", outcome.failures);
}
