//! One node's process: start, pause and kill.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use rustix::process::Signal;
use steadfast_cli::launch::{RedisAddresses, ServerProcess, node_start_args, wait_until_ready};

use crate::env::clock::LibfaketimeClockControl;
use crate::env::process::ProcessIdentity;

/// Sets the size of the log's segments: small, so that the log rotates within a run.
const SEGMENT_ENV: (&str, &str) = ("STEADFAST_SEGMENT_BYTES", "16MiB");
/// Under the light load of a run, a node would use one thread, and no race between threads could show.
const THREADS_ENV: (&str, &str) = ("STEADFAST_THREADS", "2");
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Two fragments of the log line of a node that exits because it was removed.
const REMOVAL_LOG_FRAGMENTS: [&str; 2] = ["stopped", "was removed from the cluster"];

#[derive(Clone, Debug)]
pub(crate) struct TestNodeConfig {
    /// The number of the node's machine, from 1. It equals the node id right after bootstrap.
    pub(crate) id: u32,
    pub(crate) http: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// The address advertised to peers.
    pub(crate) advertise_peer: SocketAddr,
    /// Where the node listens for clients that speak the Redis protocol, if it does.
    pub(crate) redis: Option<RedisAddresses>,
    pub(crate) memcached: Option<SocketAddr>,
    pub(crate) data: PathBuf,
    /// The command prefix that starts a program in the node's namespace.
    pub(crate) command_prefix: Vec<OsString>,
    pub(crate) program: PathBuf,
    pub(crate) environment: Vec<(String, String)>,
}

#[derive(Debug)]
pub(crate) struct TestNodeProcess {
    pub(crate) config: TestNodeConfig,
    /// How the node ended, each time that it did so by itself.
    pub(crate) unexpected_exits: Vec<String>,
    /// The node's message if it refused to start; it is not restarted then.
    pub(crate) start_refusal: Option<String>,
    /// Whether the node was removed from the cluster and exited, so that its data is useless.
    pub(crate) was_removed: bool,
    /// The node's wall clock, if it has one other than the machine's.
    pub(crate) clock: Option<LibfaketimeClockControl>,
    pub(crate) server: ServerProcess,
}

impl TestNodeProcess {
    pub(crate) fn new(config: TestNodeConfig, log: PathBuf) -> Self {
        let server = ServerProcess::new(log);
        Self { config, unexpected_exits: Vec::new(), start_refusal: None, was_removed: false, clock: None, server }
    }

    pub(crate) fn http_endpoint(&self) -> String {
        format!("http://{}", self.config.http)
    }

    pub(crate) fn process(&self) -> Option<ProcessIdentity> {
        ProcessIdentity::from_pid(self.server.pid()?)
    }

    /// Records that the node exited by refusing its data, which is correct behaviour.
    pub(crate) fn mark_refused_to_start(&mut self, why: String) {
        self.unexpected_exits.pop();
        self.start_refusal = Some(why);
    }

    /// Deletes the node's data, so that it starts as a new node.
    pub(crate) fn wipe_data(&mut self) -> io::Result<()> {
        self.was_removed = false;
        fs::remove_dir_all(&self.config.data)
    }

    /// Starts the node, if it is down and may restart.
    pub(crate) fn start(&mut self) -> io::Result<()> {
        if !self.server.is_down() || self.start_refusal.is_some() {
            return Ok(());
        }
        let place = &self.config;
        let line = [&place.command_prefix[..], &[place.program.clone().into()]].concat();
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]).args(node_start_args(&place.data, place.http, place.peer, place.redis));
        command.args(place.memcached.map(|address| format!("--memcached={address}")));
        // Addresses of a run are reached from this machine alone, loopback or not.
        command.arg(format!("--advertise-peer={}", place.advertise_peer)).arg("--insecure");
        command.env_clear().envs([SEGMENT_ENV, THREADS_ENV]).envs(place.environment.clone());
        command.envs(self.clock.iter().flat_map(LibfaketimeClockControl::env_vars));
        self.server.annotate_log("--- start")?;
        self.server.start(&mut command)?;
        if let Some((clock, pid)) = self.clock.as_mut().zip(self.server.pid()) {
            clock.track_pid_for_shm_cleanup(pid);
        }
        Ok(())
    }

    /// Sends SIGKILL without waiting, so that several nodes can die at once.
    pub(crate) fn send_kill(&mut self) {
        self.reap_if_exited();
        self.server.signal(Signal::KILL);
    }

    pub(crate) fn kill_and_wait(&mut self) {
        self.send_kill();
        self.server.wait();
    }

    /// Sends SIGSTOP. Returns the node's process once stopped; `None` if it exited meanwhile.
    pub(crate) async fn pause(&mut self) -> Option<ProcessIdentity> {
        let process = self.process().filter(|_| self.server.is_running())?;
        self.server.pause();
        let has_stopped = async || process.is_stopped().then_some(()).ok_or(());
        let stopped = wait_until_ready(&[&self.server], SHUTDOWN_TIMEOUT, has_stopped).await;
        // One that was removed from the cluster ends at any time.
        (stopped.is_ok() || !self.reap_if_exited()).then_some(process)
    }

    pub(crate) fn reap_if_exited(&mut self) -> bool {
        let Some(status) = self.server.reap() else { return false };
        if log_shows_removal(&self.server.output_since_start()) {
            self.was_removed = true;
        } else {
            self.unexpected_exits.push(status.to_string());
        }
        true
    }

    /// Waits for a requested shutdown, and kills the node on timeout. Returns whether the node exited cleanly.
    pub(crate) async fn wait_for_clean_exit_or_kill(&mut self) -> bool {
        let has_exited = async || self.server.has_exited().then_some(()).ok_or(());
        let in_time = wait_until_ready(&[], SHUTDOWN_TIMEOUT, has_exited).await.is_ok();
        let status = self.server.reap().filter(|_| in_time);
        self.server.kill();
        status.is_some_and(|status| status.success())
    }
}

fn log_shows_removal(output: &str) -> bool {
    output.lines().any(|line| REMOVAL_LOG_FRAGMENTS.iter().all(|words| line.contains(words)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pausing_a_node_that_just_exited_returns_none() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let place = TestNodeConfig {
            id: 1,
            http: address,
            peer: address,
            advertise_peer: address,
            redis: None,
            memcached: None,
            data: root.path().join("data"),
            command_prefix: Vec::new(),
            program: "/bin/true".into(),
            environment: Vec::new(),
        };
        let mut node = TestNodeProcess::new(place, root.path().join("log"));
        node.start().expect("it starts");
        let process = node.process().expect("nobody has waited for it");
        let ended = tokio::time::timeout(SHUTDOWN_TIMEOUT, async {
            while process.state() != Some('Z') {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        ended.await.expect("it has nothing to do");
        assert_eq!(node.pause().await, None);
        assert!(node.server.is_down() && node.unexpected_exits.len() == 1, "{node:?}");
    }

    #[test]
    fn jepsen_tells_a_removed_nodes_exit_from_a_crash() {
        let left = "INFO stopped: n4 was removed from the cluster; x";
        assert!(log_shows_removal(&format!("INFO it starts\n{left}\n")));
        // Of another node.
        let other = "INFO a peer is refused: n4 was removed from the cluster; x";
        assert!(!log_shows_removal(&format!("{other}\nERROR panicked\n")));
    }
}
