//! Free ports.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// The ports for servers: below the ephemeral range, so that no connection takes a server's port while it is down.
const PORTS: Range<u16> = 18_000..26_000;
/// Most ports that a process keeps reserved. Each takes a file descriptor, so the oldest are given up beyond this many.
const CLAIMS_MAX: usize = 256;

/// Returns whether a server could listen at `address`.
pub fn is_port_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

/// Takes a free port for this process, and returns whether it could.
///
/// A port looks free before its server has started, and while the server is down. So the claim is the UDP port of the
/// same number, which keeps away other callers of this function, and which the kernel frees however this process ends.
pub fn claim_port(address: SocketAddr) -> bool {
    static CLAIMS: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    let Some(claim) = UdpSocket::bind(address).ok().filter(|_| is_port_free(address)) else { return false };
    let mut claims = CLAIMS.lock();
    if claims.len() == CLAIMS_MAX {
        claims.pop_front();
    }
    claims.push_back(claim);
    true
}

/// Claims `count` consecutive free ports, and returns the first.
///
/// A process hands out ports in turn, from a random one on, so none repeats soon.
pub fn find_free_port_range(ip: IpAddr, count: u16) -> io::Result<u16> {
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| RandomState::new().hash_one(()).into());
    let candidates = PORTS.map(|_| {
        let offset = NEXT.fetch_add(count.into(), Ordering::Relaxed) % PORTS.len() as u64;
        PORTS.start + u16::try_from(offset).expect("it is less than a port")
    });
    let mut fitting = candidates.filter(|first| first + count <= PORTS.end);
    let free = fitting.find(|&first| (first..first + count).all(|it| claim_port((ip, it).into())));
    free.ok_or_else(|| io::Error::other(format!("no port of {ip} is free")))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_claimed_port_can_be_listened_on_but_not_claimed_again() {
        let ip = Ipv4Addr::LOCALHOST.into();
        let address = SocketAddr::new(ip, find_free_port_range(ip, 1).unwrap());
        assert!(!claim_port(address));
        TcpListener::bind(address).unwrap();
    }
}
