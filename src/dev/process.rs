//! One dev node: its child process, ports, files and log.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, getpid, kill_process};

use super::Access;
use crate::certs::LocalCertificates;

/// Log segments are zero-filled on creation, which dominates the first start. Small ones take a
/// quarter of the time.
const SEGMENT_ENV: (&str, &str) = ("STEADFAST_SEGMENT_BYTES", "16MiB");
/// The nodes share the cores of one machine, with each other and with their clients.
const THREADS_ENV: (&str, &str) = ("STEADFAST_THREADS", "1");
/// Limits on the log tail that is shown, in lines and bytes.
const LAST_LINES: usize = 8;
const LAST_BYTES: u64 = 4_096;

/// A node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: u16,
    pub(super) http: SocketAddr,
    pub(super) peer: SocketAddr,
    pub(super) redis: SocketAddr,
    redis_cluster: SocketAddr,
    /// Where its standard error goes.
    pub(super) log: PathBuf,
    data: PathBuf,
    program: PathBuf,
    access: Access,
    state: State,
}

#[derive(Debug)]
enum State {
    Runs(Child),
    /// Paused by SIGSTOP: it keeps its connections but does not respond.
    Frozen(Child),
    /// It does not run, for this reason.
    Down(String),
}

impl Node {
    /// Makes node `id`, which does not run yet.
    pub(super) fn new(
        id: u16,
        place: &Path,
        base_port: u16,
        program: PathBuf,
        access: &Access,
    ) -> Self {
        let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            id,
            http: at(base_port + id),
            peer: at(base_port + 100 + id),
            redis: at(base_port + 200 + id),
            redis_cluster: at(base_port + 300 + id),
            log: place.join(format!("n{id}.log")),
            data: place.join(format!("n{id}")),
            program,
            access: access.clone(),
            state: State::Down("not started yet".to_owned()),
        }
    }

    /// Returns where clients reach it.
    pub(super) fn endpoint(&self) -> String {
        let scheme = if self.access.certificates.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.http)
    }

    /// Returns its ports that are already in use, each with its purpose.
    pub(super) fn ports_taken(&self) -> Vec<(u16, &'static str)> {
        let ports = [
            (self.http, "clients"),
            (self.peer, "its peers"),
            (self.redis, "Redis clients"),
            (self.redis_cluster, "Redis cluster clients"),
        ];
        let taken = ports.into_iter().filter(|(address, _)| TcpListener::bind(address).is_err());
        taken.map(|(address, what)| (address.port(), what)).collect()
    }

    /// Starts it.
    ///
    /// It dies with the *thread* that calls this, which must therefore be the main one.
    pub(super) fn start(&mut self) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = Command::new(&self.program);
        let (http, peer) = (self.http.to_string(), self.peer.to_string());
        command.arg("start").arg("--data").arg(&self.data);
        command.args(["--http", &http, "--advertise-http", &http]);
        command.args(["--peer", &peer, "--advertise-peer", &peer]);
        command.args(["--redis", &self.redis.to_string()]);
        command.args(["--redis-cluster", &self.redis_cluster.to_string()]);
        command.args(["--parent", &getpid().as_raw_nonzero().to_string()]);
        if let Some(file) = &self.access.token_file {
            command.arg("--token-file").arg(file);
        }
        if let Some(LocalCertificates { ca, node }) = &self.access.certificates {
            command.arg("--tls-cert").arg(node).arg("--tls-ca").arg(ca);
        }
        let is_unset = |(name, _): &(&str, &str)| std::env::var_os(name).is_none();
        command.envs([SEGMENT_ENV, THREADS_ENV].into_iter().filter(is_unset));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
        self.state = State::Runs(command.spawn()?);
        Ok(())
    }

    /// Returns whether it runs and is not frozen.
    pub(super) fn answers(&self) -> bool {
        matches!(self.state, State::Runs(_))
    }

    pub(super) fn is_frozen(&self) -> bool {
        matches!(self.state, State::Frozen(_))
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.state, State::Down(_))
    }

    /// Returns the id of its process, if it has one.
    pub(super) fn pid(&self) -> Option<u32> {
        match &self.state {
            State::Runs(child) | State::Frozen(child) => Some(child.id()),
            State::Down(_) => None,
        }
    }

    /// Returns a short description of its state.
    pub(super) fn state(&self) -> &str {
        match &self.state {
            State::Runs(_) => "runs",
            State::Frozen(_) => "paused, p resumes it",
            State::Down(why) => why,
        }
    }

    /// Kills it, as `kill -9` does.
    pub(super) fn kill(&mut self) {
        let down = State::Down("killed, r restarts it".to_owned());
        match std::mem::replace(&mut self.state, down) {
            State::Runs(mut child) | State::Frozen(mut child) => {
                // Both fail only if the child was waited for, which only this module does.
                drop(child.kill());
                drop(child.wait());
            }
            down @ State::Down(_) => self.state = down,
        }
    }

    /// Pauses or resumes it.
    pub(super) fn toggle_frozen(&mut self) {
        let down = State::Down(String::new());
        self.state = match std::mem::replace(&mut self.state, down) {
            State::Runs(child) => {
                signal(&child, Signal::STOP);
                State::Frozen(child)
            }
            State::Frozen(child) => {
                signal(&child, Signal::CONT);
                State::Runs(child)
            }
            down @ State::Down(_) => down,
        };
    }

    /// Asks it to shut down gracefully.
    pub(super) fn terminate(&mut self) {
        if self.is_frozen() {
            self.toggle_frozen();
        }
        if let State::Runs(child) = &self.state {
            signal(child, Signal::TERM);
        }
    }

    /// Returns its exit status if it has exited by itself.
    pub(super) fn reap(&mut self) -> Option<String> {
        let (State::Runs(child) | State::Frozen(child)) = &mut self.state else { return None };
        let ended = child.try_wait().ok().flatten()?.to_string();
        self.state = State::Down(format!("exited ({ended}), r restarts it"));
        Some(ended)
    }

    /// Returns the last lines that it wrote.
    pub(super) fn log_tail(&self) -> String {
        let read = || -> io::Result<Vec<u8>> {
            let mut file = File::open(&self.log)?;
            let length = fs::metadata(&self.log)?.len();
            file.seek(SeekFrom::Start(length.saturating_sub(LAST_BYTES)))?;
            let mut bytes = Vec::new();
            file.take(LAST_BYTES).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        let bytes = read().unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<_> = text.lines().collect();
        let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
        last.iter().map(|line| format!("    {line}\n")).collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Signals a child that is not reaped yet, so its pid cannot have been reused.
fn signal(child: &Child, signal: Signal) {
    if let Err(error) = kill_process(Pid::from_child(child), signal) {
        tracing::warn!(%error, pid = child.id(), "cannot send a signal to a node");
    }
}
