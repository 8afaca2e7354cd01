//! One dev node: its addresses, its files and its process.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use steadfast_cli::launch::{RedisAddresses, ServerProcess, is_port_free, node_start_args};
use steadfast_client::api::dev::DevNodeState;
use steadfast_server::dev_link::{DevReply, DevRequest, DevSocket};
use steadfast_server::memory::host_memory;

use crate::certs::DevClusterCertificates;

/// Settings that the user's environment overrides.
const DEFAULT_ENV: [(&str, &str); 2] = [
    // Log segments are zero-filled on creation, which dominates the first start.
    ("STEADFAST_SEGMENT_BYTES", "16MiB"),
    // The nodes share the cores of one machine, with each other and with their clients.
    ("STEADFAST_THREADS", "1"),
];

const MEMORY_LIMIT: &str = "STEADFAST_MEMORY_LIMIT";
/// The least that a node accepts.
const MEMORY_LIMIT_MIB_MIN: u64 = 256;

/// Credentials for clients and for peers.
#[derive(Debug)]
pub(super) struct DevCredentials {
    pub(super) token_file: Option<PathBuf>,
    pub(super) certificates: Option<DevClusterCertificates>,
}

#[derive(Debug)]
pub(super) struct DevNode {
    pub(super) id: u16,
    pub(super) endpoint: String,
    pub(super) http: SocketAddr,
    pub(super) peer: SocketAddr,
    pub(super) redis: RedisAddresses,
    pub(super) memcached: SocketAddr,
    pub(super) sentinel: SocketAddr,
    pub(super) process: ServerProcess,
    command: Command,
    /// The link to the node's process, until the process closes it.
    link: Option<DevSocket>,
    /// How the node's process last ended, unless it was killed.
    exit: Option<ExitStatus>,
}

impl DevNode {
    pub(super) fn new(id: u16, place: &Path, base_port: u16, program: &Path, access: &DevCredentials) -> Self {
        let at = |offset: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, base_port + offset + id));
        let http = at(0);
        let peer = at(100);
        let redis = RedisAddresses { any: at(200), cluster: at(300) };
        let mut command = Command::new(program);
        command.args(node_start_args(&place.join(format!("n{id}")), http, peer, Some(redis)));
        command.args([format!("--advertise-http={http}"), format!("--advertise-peer={peer}")]);
        let (memcached, sentinel) = (at(400), at(500));
        command.arg(format!("--memcached={memcached}"));
        if let Some(file) = &access.token_file {
            command.arg("--token-file").arg(file);
        }
        if let Some(DevClusterCertificates { ca, node }) = &access.certificates {
            command.arg("--tls-cert").arg(node).arg("--tls-ca").arg(ca);
        }
        command.envs(DEFAULT_ENV.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()));
        let scheme = if access.certificates.is_some() { "https" } else { "http" };
        let endpoint = format!("{scheme}://{http}");
        let process = ServerProcess::new(place.join(format!("n{id}.log")));
        Self { id, endpoint, http, peer, redis, memcached, sentinel, process, command, link: None, exit: None }
    }

    /// Gives the node its share of the memory, unless the user's environment or settings file may set a limit.
    pub(super) fn share_memory_among(mut self, nodes: u16) -> Self {
        let is_chosen = [MEMORY_LIMIT, "STEADFAST_MEMORY_MAX", "STEADFAST_CONFIG"]
            .iter()
            .any(|name| std::env::var_os(name).is_some());
        if let Some(bytes) = host_memory().default_limit_bytes().filter(|_| !is_chosen) {
            let mebibytes = (bytes >> 20) / u64::from(nodes);
            self.command.env(MEMORY_LIMIT, format!("{}MiB", mebibytes.max(MEMORY_LIMIT_MIB_MIN)));
        }
        self
    }

    /// Links the node to `steadfast dev`, and tells it the port of the proxy through which the web console reaches it.
    pub(super) fn link_to_console(&mut self, port: u16) {
        self.command.arg(format!("--dev-link={port}"));
    }

    pub(super) fn open_sentinel_port(&mut self) {
        self.command.arg(format!("--sentinel={}", self.sentinel));
    }

    /// Names the ports that the node needs and that are already in use.
    pub(super) fn describe_port_conflicts(&self) -> impl Iterator<Item = String> {
        let ports = [
            (self.http, "clients"),
            (self.peer, "its peers"),
            (self.redis.any, "Redis clients"),
            (self.redis.cluster, "Redis cluster clients"),
            (self.memcached, "memcached clients"),
        ];
        let taken = ports.into_iter().filter(|(address, _)| !is_port_free(*address));
        taken.map(|(address, what)| format!("port {} (node {}, for {what})", address.port(), self.id))
    }

    pub(super) fn start(&mut self) -> io::Result<()> {
        let (ours, theirs) = UnixStream::pair()?;
        self.link = Some(DevSocket::new(ours)?);
        self.process.start_with_stdin(&mut self.command, OwnedFd::from(theirs).into())?;
        self.exit = None;
        Ok(())
    }

    pub(super) fn state(&self) -> DevNodeState {
        match &self.process {
            process if process.is_down() => DevNodeState::Down,
            process if process.is_paused() => DevNodeState::Paused,
            _ => DevNodeState::Running,
        }
    }

    /// Waits for a console request that the node passes on; forever once its process has ended.
    pub(super) async fn next_request(&mut self) -> DevRequest {
        if let Some(link) = &mut self.link {
            match link.receive().await {
                Ok(request) => return request,
                Err(error) => tracing::debug!(%error, node = self.id, "the link to a node has ended"),
            }
            self.link = None;
        }
        std::future::pending().await
    }

    pub(super) async fn reply(&mut self, reply: &DevReply) {
        if let Some(link) = &mut self.link
            && let Err(error) = link.send(reply).await
        {
            tracing::debug!(%error, node = self.id, "a node has ended before its reply");
        }
    }

    /// Returns a message if the node's process exited on its own.
    pub(super) fn reap_and_describe_exit(&mut self) -> Option<String> {
        let exit = self.process.reap()?;
        self.exit = Some(exit);
        let id = self.id;
        let log = self.process.log().display();
        let tail = self.process.log_tail();
        Some(format!("node {id} exited unexpectedly: {exit}. The end of {log}:\n{tail}"))
    }

    /// Says why a node does not answer.
    pub(super) fn describe_outage(&self) -> String {
        match self.exit {
            Some(exit) => format!("exited ({exit}), r restarts it"),
            None if self.process.is_paused() => "paused, p resumes it".to_owned(),
            None => "killed, r restarts it".to_owned(),
        }
    }
}
