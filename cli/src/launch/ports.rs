//! Free ports.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Below the ephemeral range, so that no connection takes a server's port while it is down.
const PORTS: Range<u16> = 18_000..26_000;

/// Returns whether a server could listen there.
pub fn is_port_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

/// Returns the first of `count` consecutive free ports.
///
/// A process hands out ports in turn, from a random one on, so none repeats soon.
pub fn find_free_port_range(ip: IpAddr, count: u16) -> io::Result<u16> {
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| RandomState::new().hash_one(()).into());
    let candidates = PORTS.map(|_| {
        let offset = NEXT.fetch_add(count.into(), Ordering::Relaxed) % PORTS.len() as u64;
        PORTS.start + u16::try_from(offset).expect("it is less than a port")
    });
    let mut fitting = candidates.filter(|first| first + count <= PORTS.end);
    let free = fitting.find(|&first| (first..first + count).all(|it| is_port_free((ip, it).into())));
    free.ok_or_else(|| io::Error::other(format!("no port of {ip} is free")))
}
