//! One node's process: start, pause and kill.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use rustix::process::Signal;
use steadfast_cli::launch::{RedisPorts, ServerProcess, node_args, wait_until_ready};

use crate::env::clock::Clock;
use crate::env::process::Process;

/// Segments of the log. Small, so that it rotates within a run.
const SEGMENT_ENV: (&str, &str) = ("STEADFAST_SEGMENT_BYTES", "16MiB");
/// How long a node may take to end when it is asked to.
const STOP_MAX: Duration = Duration::from_secs(10);
/// Two fragments of the log line of a node that exits because it was removed.
const LEFT: [&str; 2] = ["stopped", "was removed from the cluster"];

/// A node's configuration.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    /// The number of its machine, from 1. It equals the node id right after bootstrap.
    pub(crate) id: u32,
    pub(crate) http: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// Where its peers are told to reach it.
    pub(crate) advertise_peer: SocketAddr,
    /// Where it listens for clients that speak the Redis protocol, if it does.
    pub(crate) redis: Option<RedisPorts>,
    pub(crate) data: PathBuf,
    /// The command prefix that starts the program in its namespace.
    pub(crate) prefix: Vec<OsString>,
    pub(crate) program: PathBuf,
    pub(crate) environment: Vec<(String, String)>,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) place: Place,
    /// How it ended, each time that it did so by itself.
    pub(crate) ended: Vec<String>,
    /// Its message if it refused to start; it is not restarted then.
    pub(crate) refused: Option<String>,
    /// It was removed from the cluster and exited, so its data is useless.
    pub(crate) left: bool,
    /// Its wall clock, if that is not the machine's.
    pub(crate) clock: Option<Clock>,
    pub(crate) server: ServerProcess,
}

impl Node {
    pub(crate) fn new(place: Place, log: PathBuf) -> Self {
        let server = ServerProcess::new(log);
        Self { place, ended: Vec::new(), refused: None, left: false, clock: None, server }
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("http://{}", self.place.http)
    }

    pub(crate) fn process(&self) -> Option<Process> {
        Process::find(self.server.pid()?)
    }

    /// Records that it exited by refusing its data, which is correct behaviour.
    pub(crate) fn refuse(&mut self, why: String) {
        self.ended.pop();
        self.refused = Some(why);
    }

    /// Removes what it has, so that it starts as a new one.
    pub(crate) fn wipe(&mut self) -> io::Result<()> {
        self.left = false;
        fs::remove_dir_all(&self.place.data)
    }

    /// Starts it, if it is down and may go on.
    pub(crate) fn start(&mut self) -> io::Result<()> {
        if !self.server.is_down() || self.refused.is_some() {
            return Ok(());
        }
        let place = &self.place;
        let line = [&place.prefix[..], &[place.program.clone().into()]].concat();
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]).args(node_args(&place.data, place.http, place.peer, place.redis));
        // Addresses of a run are reached from this machine alone, loopback or not.
        command.arg(format!("--advertise-peer={}", place.advertise_peer)).arg("--insecure");
        command.env_clear().env(SEGMENT_ENV.0, SEGMENT_ENV.1).envs(place.environment.clone());
        command.envs(self.clock.iter().flat_map(Clock::environment));
        self.server.annotate_log("--- start")?;
        self.server.start(&mut command)?;
        if let Some((clock, pid)) = self.clock.as_mut().zip(self.server.pid()) {
            clock.adopt(pid);
        }
        Ok(())
    }

    /// Sends SIGKILL without waiting, so that several nodes can die at once.
    pub(crate) fn send_kill(&mut self) {
        self.reap();
        self.server.signal(Signal::KILL);
    }

    pub(crate) fn kill(&mut self) {
        self.send_kill();
        self.server.wait();
    }

    /// Sends SIGSTOP. Returns its process once stopped; `None` if it exited meanwhile.
    pub(crate) async fn pause(&mut self) -> Option<Process> {
        let process = self.process().filter(|_| self.server.is_running())?;
        self.server.pause();
        let has_stopped = async || process.is_stopped().then_some(()).ok_or(());
        let stopped = wait_until_ready(&[&self.server], STOP_MAX, has_stopped).await;
        // One that was removed from the cluster ends at any time.
        (stopped.is_ok() || !self.reap()).then_some(process)
    }

    /// Notices whether it has ended by itself.
    pub(crate) fn reap(&mut self) -> bool {
        let Some(status) = self.server.reap() else { return false };
        if logged_removal(&self.server.output()) {
            self.left = true;
        } else {
            self.ended.push(status.to_string());
        }
        true
    }

    /// Waits until it has ended as it was asked to, and kills it if it does not. Returns whether it
    /// ended as it should.
    pub(crate) async fn end(&mut self) -> bool {
        let has_exited = async || self.server.has_exited().then_some(()).ok_or(());
        let in_time = wait_until_ready(&[], STOP_MAX, has_exited).await.is_ok();
        let status = self.server.reap().filter(|_| in_time);
        self.server.kill();
        status.is_some_and(|status| status.success())
    }
}

fn logged_removal(output: &str) -> bool {
    output.lines().any(|line| LEFT.iter().all(|words| line.contains(words)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_ends_just_then_is_not_paused() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let place = Place {
            id: 1,
            http: address,
            peer: address,
            advertise_peer: address,
            redis: None,
            data: root.path().join("data"),
            prefix: Vec::new(),
            program: "/bin/true".into(),
            environment: Vec::new(),
        };
        let mut node = Node::new(place, root.path().join("log"));
        node.start().expect("it starts");
        let process = node.process().expect("nobody has waited for it");
        let ended = tokio::time::timeout(STOP_MAX, async {
            while process.state() != Some('Z') {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        ended.await.expect("it has nothing to do");
        assert_eq!(node.pause().await, None);
        assert!(node.server.is_down() && node.ended.len() == 1, "{node:?}");
    }

    #[test]
    fn removed_node_is_distinguished_from_a_failed_one() {
        let left = "INFO stopped: n4 was removed from the cluster; x";
        assert!(logged_removal(&format!("INFO it starts\n{left}\n")));
        // Of another node.
        let other = "INFO a peer is refused: n4 was removed from the cluster; x";
        assert!(!logged_removal(&format!("{other}\nERROR panicked\n")));
    }
}
