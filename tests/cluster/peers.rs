//! Strangers on the peer port are rejected and forgotten, and disturb nothing.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::{eventually, eventually_within, test_seed};

/// Connections of each kind.
const STRANGERS: usize = 20;
/// Within this time a node closes a silent connection.
const SILENCE_MAX: Duration = Duration::from_secs(10);

fn connect_to_peer_port(cluster: &ProcessCluster) -> TcpStream {
    let stream = TcpStream::connect(cluster.nodes[0].peer).expect("it listens");
    stream.set_read_timeout(Some(SILENCE_MAX)).expect("a socket");
    stream
}

/// The fixed head of a hello: magic, version, what, purpose, cluster, from, to, length.
fn hello_header(version: u16, length: u32) -> Vec<u8> {
    let mut head = b"steadfst".to_vec();
    head.extend(version.to_be_bytes());
    head.extend([1, 1]);
    head.extend([7; 16]);
    head.extend(2_u32.to_be_bytes());
    head.extend(1_u32.to_be_bytes());
    head.extend(length.to_be_bytes());
    head
}

fn read_to_end(mut stream: TcpStream) -> String {
    let mut said = Vec::new();
    // A reset closes as well.
    stream.read_to_end(&mut said).ok();
    String::from_utf8_lossy(&said).into_owned()
}

#[test]
#[ignore = "slow"]
fn garbage_sent_to_the_peer_port_does_not_disturb_the_cluster() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let node = &cluster.nodes[0];
    let before = node.open_file_count();
    let mut random = StdRng::seed_from_u64(test_seed());
    for _ in 0..STRANGERS {
        let mut bytes = vec![0; random.random_range(1..10_000)];
        random.fill_bytes(&mut bytes);
        let mut stream = connect_to_peer_port(&cluster);
        // It may be rejected before it has sent everything.
        stream.write_all(&bytes).ok();
        let began = Instant::now();
        read_to_end(stream);
        assert!(began.elapsed() < SILENCE_MAX, "it holds a stranger");
    }
    for request in ["GET / HTTP/1.1\r\n\r\n", "steadfst"] {
        let mut stream = connect_to_peer_port(&cluster);
        stream.write_all(request.as_bytes()).expect("a socket");
        read_to_end(stream);
    }
    cluster.put(0, "k", b"v");
    eventually_within(SILENCE_MAX, "sockets are closed", || (node.open_file_count() <= before).then_some(()));
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn peers_of_another_version_or_cluster_are_refused_with_a_reason() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let mut stream = connect_to_peer_port(&cluster);
    stream.write_all(&hello_header(99, 0)).expect("a socket");
    let said = read_to_end(stream);
    assert!(said.contains("upgrade the one that speaks version 5"), "{said:?}");
    let mut stream = connect_to_peer_port(&cluster);
    stream.write_all(&[hello_header(5, u32::MAX), vec![0; 1_000]].concat()).expect("a socket");
    read_to_end(stream);
    cluster.put(0, "k", b"v");
}

#[test]
#[ignore = "slow"]
fn silent_peer_connections_are_closed() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let node = &cluster.nodes[0];
    let before = node.open_file_count();
    let silent: Vec<_> = (0..STRANGERS).map(|_| connect_to_peer_port(&cluster)).collect();
    let half: Vec<_> = (0..STRANGERS)
        .map(|_| {
            let mut stream = connect_to_peer_port(&cluster);
            stream.write_all(&hello_header(5, 500)).expect("a socket");
            stream
        })
        .collect();
    cluster.put(1, "k", b"v");
    eventually_within(SILENCE_MAX, "sockets are closed", || (node.open_file_count() <= before).then_some(()));
    drop((silent, half));
    assert!(node.responds_ok("/readyz"));
}

#[test]
#[ignore = "slow"]
fn peers_connect_despite_many_unauthenticated_connections() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    // More than the node's limit of concurrent handshakes.
    let crowd: Vec<_> = (0..200).map(|_| connect_to_peer_port(&cluster)).collect();
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    let node = &cluster.nodes[1];
    eventually("the node is ready", || node.responds_ok("/readyz").then_some(()));
    cluster.put(1, "k", b"v");
    cluster.assert_replicas_equal();
    drop(crowd);
}
