//! The command line of a node that dies with its parent.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use rustix::process::{Pid, getppid};

/// Where a node listens for plain Redis clients, and for cluster clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedisAddresses {
    /// The address for clients that ask any node.
    pub any: SocketAddr,
    /// The address for clients of Redis Cluster, which ask the leader.
    pub cluster: SocketAddr,
}

/// Returns the arguments of `steadfast start`.
///
/// The node dies with the *thread* that starts it, which must therefore outlive it.
pub fn node_start_args(
    data: &Path,
    http: SocketAddr,
    peer: SocketAddr,
    redis: Option<RedisAddresses>,
) -> Vec<OsString> {
    let mut addresses = vec![("--http", http), ("--peer", peer)];
    if let Some(RedisAddresses { any, cluster }) = redis {
        addresses.extend([("--redis", any), ("--redis-cluster", cluster)]);
    }
    let mut args = vec!["start".into(), "--data".into(), data.into()];
    args.extend(["--parent".into(), std::process::id().to_string().into()]);
    for (flag, address) in addresses {
        args.extend([flag.into(), address.to_string().into()]);
    }
    args
}

/// Ends this process when its parent dies.
pub fn die_with_parent(parent: i32) -> io::Result<()> {
    let is_orphan = move || getppid().map(Pid::as_raw_nonzero).map(i32::from) != Some(parent);
    crate::sys::die_when_orphaned(is_orphan)?;
    if is_orphan() {
        return Err(io::Error::other(format!("the parent process {parent} has exited")));
    }
    Ok(())
}
