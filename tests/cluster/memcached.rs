//! The memcached port on real nodes.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use crate::PATIENCE;
use crate::harness::{ProcessCluster, STEADY};
use crate::process::{PROGRAM, free_address};

/// Kills all nodes, and starts them with memcached ports.
fn restart(cluster: &mut ProcessCluster, ports: &[SocketAddr; 3]) {
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    for (node, port) in cluster.nodes.iter_mut().zip(ports) {
        node.start_with_flags(&["--memcached", &port.to_string()]);
    }
    cluster.wait_ready();
}

/// Takes and returns lines that end in `|`.
pub(crate) fn exchange(port: SocketAddr, lines: &str) -> String {
    let (mut stream, mut responses) = (TcpStream::connect(port).expect("it listens"), String::new());
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    stream.write_all(format!("{lines}quit|").replace('|', "\r\n").as_bytes()).expect("it reads");
    stream.read_to_string(&mut responses).expect("it responds");
    responses.replace("\r\n", "|")
}

#[test]
fn flags_survive_snapshots_restarts_exports_and_backups() {
    let mut cluster = ProcessCluster::bootstrap(STEADY);
    let ports = [(); 3].map(|()| free_address());
    restart(&mut cluster, &ports);
    let (endpoint, folder) = (format!("http://{}", cluster.nodes[0].http), cluster.root.path().to_owned());
    let run = |words: &str| {
        let mut command = Command::new(PROGRAM);
        command.env_clear().env("STEADFAST_ENDPOINTS", &endpoint).current_dir(&folder);
        let output = command.args(words.split(' ')).args(["--timeout", "30s"]).output().expect("it starts");
        assert!(output.status.success(), "{words}: {output:?}");
    };
    // Too large for a page of an export, or for one reply.
    let large = 5 << 20;
    let stores = format!("ms small 1 F7|v|md small I|ms large {large} F4294967295|{}|", "v".repeat(large));
    assert_eq!(exchange(ports[0], &stores), "HD|HD|HD|");
    run("shard snapshot 1");
    run("export -f export");
    run("backup -f backup");
    restart(&mut cluster, &ports);
    for reload in [None, Some("import export"), Some("restore backup")] {
        if let Some(reload) = reload {
            assert_eq!(exchange(ports[1], "flush_all|mg small|"), "OK|EN|");
            run(reload);
        }
        for (port, claim) in ports.into_iter().zip(["X W", "Z X", "Z X"]) {
            let expected = format!("HD f7 {claim}|HD f4294967295 s{large}|");
            assert_eq!(exchange(port, "mg small f|mg large f s|"), expected, "{reload:?}");
        }
    }
    assert!(0 < cluster.nodes[2].metric("steadfast_memcached_commands_total{command=\"mc.get\"}"));
}
