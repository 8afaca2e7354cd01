//! One node's process: start, pause and kill.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::env::clock::Clock;
use crate::workload::RedisPorts;

/// Segments of the log. Small, so that it rotates within a run.
const SEGMENT_ENV: (&str, &str) = ("STEADFAST_SEGMENT_BYTES", "16MiB");
/// How long a node may take to end when it is asked to.
const STOP_MAX: Duration = Duration::from_secs(10);
/// The marker written to a node's log at each start.
const START: &str = "--- start";
/// Two fragments of the log line of a node that exits because it was removed.
const LEFT: [&str; 2] = ["stopped", "was removed from the cluster"];
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A node's configuration.
#[derive(Clone, Debug)]
pub struct Place {
    /// The number of its machine, from 1. It equals the node id right after bootstrap.
    pub id: u32,
    /// Where it listens for clients.
    pub http: SocketAddr,
    /// Where it listens for its peers.
    pub peer: SocketAddr,
    /// Where its peers are told to reach it.
    pub advertise_peer: SocketAddr,
    /// Where it listens for clients that speak the Redis protocol, if it does.
    pub redis: Option<RedisPorts>,
    /// Its data directory.
    pub data: PathBuf,
    /// Where its standard error goes.
    pub log: PathBuf,
    /// The command prefix that starts the program in its namespace.
    pub prefix: Vec<OsString>,
    /// The program.
    pub program: PathBuf,
    /// Variables that it finds in its environment.
    pub environment: Vec<(String, String)>,
}

/// A node. It is killed when dropped.
#[derive(Debug)]
pub struct Node {
    /// What it is made of.
    pub place: Place,
    /// How it ended, each time that it did so by itself.
    pub ended: Vec<String>,
    /// Its message if it refused to start; it is not restarted then.
    pub refused: Option<String>,
    /// It was removed from the cluster and exited, so its data is useless.
    pub left: bool,
    /// Its wall clock, if that is not the machine's.
    pub clock: Option<Clock>,
    state: State,
}

#[derive(Debug)]
enum State {
    Down,
    Up {
        child: Child,
        /// It holds its connections and answers nothing.
        paused: bool,
    },
}

impl Node {
    /// Makes a node that does not run yet.
    pub fn new(place: Place) -> Self {
        Self {
            place,
            ended: Vec::new(),
            refused: None,
            left: false,
            clock: None,
            state: State::Down,
        }
    }

    /// Returns where clients reach it.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.place.http)
    }

    /// Returns whether it has no process.
    pub fn is_down(&self) -> bool {
        matches!(self.state, State::Down)
    }

    /// Returns whether it runs and is not paused.
    pub fn runs(&self) -> bool {
        matches!(self.state, State::Up { paused: false, .. })
    }

    /// Returns its process, if it has one.
    pub fn process(&self) -> Option<Process> {
        match &self.state {
            State::Up { child, .. } => Process::find(child.id()),
            State::Down => None,
        }
    }

    /// Records that it exited by refusing its data, which is correct behaviour.
    pub fn refuse(&mut self, why: String) {
        self.ended.pop();
        self.refused = Some(why);
    }

    /// Removes what it has, so that it starts as a new one.
    pub fn wipe(&mut self) -> io::Result<()> {
        self.left = false;
        fs::remove_dir_all(&self.place.data)
    }

    /// Starts it, if it is down and may go on.
    ///
    /// It dies with the *thread* that calls this, which must therefore be the main one.
    pub fn start(&mut self) -> io::Result<()> {
        if !self.is_down() || self.refused.is_some() {
            return Ok(());
        }
        let place = &self.place;
        let mut log = File::options().create(true).append(true).open(&place.log)?;
        writeln!(log, "{START}")?;
        let mut line = place.prefix.clone();
        line.extend([place.program.clone().into(), "start".into(), "--data".into()]);
        line.push(place.data.clone().into());
        let (http, peer) = (place.http.to_string(), place.peer.to_string());
        let advertised = place.advertise_peer.to_string();
        let parent = getpid().as_raw_nonzero().to_string();
        let flags = [
            ["--http", &http],
            ["--peer", &peer],
            ["--advertise-peer", &advertised],
            ["--parent", &parent],
        ];
        line.extend(flags.concat().into_iter().map(OsString::from));
        if let Some(RedisPorts { any, cluster }) = place.redis {
            let flags = [format!("--redis={any}"), format!("--redis-cluster={cluster}")];
            line.extend(flags.map(OsString::from));
        }
        // Addresses of a run are reached from this machine alone, loopback or not.
        line.push("--insecure".into());
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]).env_clear().env(SEGMENT_ENV.0, SEGMENT_ENV.1);
        command.envs(place.environment.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
        command.envs(self.clock.iter().flat_map(Clock::environment));
        let child = command.spawn()?;
        if let Some(clock) = &mut self.clock {
            clock.adopt(child.id());
        }
        self.state = State::Up { child, paused: false };
        Ok(())
    }

    /// Sends SIGKILL. Returns the child to wait for, if any.
    pub fn kill_at_once(&mut self) -> Option<Child> {
        self.reap();
        match std::mem::replace(&mut self.state, State::Down) {
            State::Up { child, .. } => {
                signal(&child, Signal::KILL);
                Some(child)
            }
            State::Down => None,
        }
    }

    /// Kills it, as `kill -9` does. Returns its process, if it had one.
    pub fn kill(&mut self) -> Option<Process> {
        self.reap();
        let process = self.process();
        if let Some(mut child) = self.kill_at_once() {
            // It fails only if the child was waited for.
            drop(child.wait());
        }
        process
    }

    /// Sends SIGSTOP. Returns its process once stopped; `None` if it exited meanwhile.
    pub async fn pause(&mut self) -> Option<Process> {
        let State::Up { child, paused } = &mut self.state else { return None };
        if std::mem::replace(paused, true) {
            return None;
        }
        signal(child, Signal::STOP);
        let process = self.process()?;
        let deadline = Instant::now() + STOP_MAX;
        while !process.is_stopped() && Instant::now() < deadline {
            // One that was removed from the cluster ends at any time.
            if self.reap() {
                return None;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Some(process)
    }

    /// Resumes it, if it is paused.
    pub fn resume(&mut self) -> bool {
        let State::Up { child, paused } = &mut self.state else { return false };
        let was_paused = std::mem::replace(paused, false);
        if was_paused {
            signal(child, Signal::CONT);
        }
        was_paused
    }

    /// Notices whether it has ended by itself.
    pub fn reap(&mut self) -> bool {
        let State::Up { child, .. } = &mut self.state else { return false };
        let Some(ended) = child.try_wait().ok().flatten() else { return false };
        self.state = State::Down;
        let log = fs::read(&self.place.log).unwrap_or_default();
        if logged_removal(&String::from_utf8_lossy(&log)) {
            self.left = true;
        } else {
            self.ended.push(ended.to_string());
        }
        true
    }

    /// Asks it to end.
    pub fn terminate(&mut self) {
        self.resume();
        if let State::Up { child, .. } = &self.state {
            signal(child, Signal::TERM);
        }
    }

    /// Waits until it has ended as it was asked to, and kills it if it does not. Returns whether it
    /// ended as it should.
    pub async fn end(&mut self) -> bool {
        let State::Up { child, .. } = &mut self.state else { return false };
        let deadline = Instant::now() + STOP_MAX;
        loop {
            if let Some(ended) = child.try_wait().ok().flatten() {
                self.state = State::Down;
                return ended.success();
            }
            if deadline < Instant::now() {
                self.kill();
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns whether a node said, since it was last started, that it was removed from the cluster.
fn logged_removal(log: &str) -> bool {
    let last = log.rsplit(START).next().unwrap_or_default();
    last.lines().any(|line| LEFT.iter().all(|words| line.contains(words)))
}

/// Signals a child that is not reaped yet, so its pid cannot have been reused.
fn signal(child: &Child, signal: Signal) {
    // It fails if the child has ended, which `reap` notices.
    let _ended = kill_process(Pid::from_child(child), signal);
}

/// Pids are reused, so a process is identified by its pid and start time.
///
/// A process identity that is safe against pid reuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// Its id.
    pub pid: u32,
    /// When it started, in ticks since the machine did.
    pub started: u64,
}

impl Process {
    /// Returns the process that has this id now.
    pub fn find(pid: u32) -> Option<Self> {
        Some(Self { pid, started: stat(pid)?.started })
    }

    /// Returns this process.
    pub fn own() -> Self {
        Self::find(std::process::id()).expect("a process finds itself in /proc")
    }

    /// Returns whether it is there and not only waiting to be reaped.
    pub fn is_alive(self) -> bool {
        self.state().is_some_and(|state| state != 'Z')
    }

    /// Returns its state: R, S, D, T, Z...
    pub fn state(self) -> Option<char> {
        stat(self.pid).filter(|stat| stat.started == self.started).map(|stat| stat.state)
    }

    /// Returns whether it is stopped: state T, or t under a tracer.
    pub fn is_stopped(self) -> bool {
        self.state().is_some_and(|state| matches!(state, 'T' | 't'))
    }

    /// Sends it a signal, if it is still there.
    pub fn signal(self, signal: Signal) -> bool {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        self.is_alive() && pid.is_some_and(|pid| kill_process(pid, signal).is_ok())
    }
}

/// What the system says of a process.
struct Stat {
    state: char,
    started: u64,
}

fn stat(pid: u32) -> Option<Stat> {
    parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// The name, in parentheses, may hold anything; the fields are counted behind it.
fn parse(text: &str) -> Option<Stat> {
    let mut fields = text.rsplit_once(')')?.1.split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    Some(Stat { state, started: fields.nth(18)?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_ends_just_then_is_not_paused() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut node = Node::new(Place {
            id: 1,
            http: address,
            peer: address,
            advertise_peer: address,
            redis: None,
            data: root.path().join("data"),
            log: root.path().join("log"),
            prefix: Vec::new(),
            program: "/bin/true".into(),
            environment: Vec::new(),
        });
        node.start().expect("it starts");
        let process = node.process().expect("nobody has waited for it");
        let ended = tokio::time::timeout(STOP_MAX, async {
            while process.state() != Some('Z') {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        ended.await.expect("it has nothing to do");
        assert_eq!(node.pause().await, None);
        assert!(node.is_down() && node.ended.len() == 1, "{node:?}");
    }

    #[test]
    fn removed_node_is_distinguished_from_a_failed_one() {
        let left = "INFO stopped: n4 was removed from the cluster; x";
        assert!(logged_removal(&format!("--- start\nINFO it starts\n{left}\n")));
        // Of another node, or of the one that was here before.
        let other = "INFO a peer is refused: n4 was removed from the cluster; x";
        assert!(!logged_removal(&format!("--- start\n{other}\nERROR panicked\n")));
        assert!(!logged_removal(&format!("--- start\n{left}\n--- start\nERROR panicked\n")));
    }

    #[test]
    fn a_process_is_known_by_its_start() {
        let own = Process::own();
        assert!(own.is_alive());
        assert!(!Process { started: own.started + 1, ..own }.is_alive());
        assert!(!Process { started: own.started + 1, ..own }.signal(Signal::TERM));
    }

    #[test]
    fn names_with_parentheses_are_skipped() {
        let text = "7 (a) R (b) T 1 1 1 0 -1 4 0 0 0 0 0 0 0 0 20 0 1 0 4711 0 0";
        let stat = parse(text).expect("it is well formed");
        assert_eq!((stat.state, stat.started), ('T', 4711));
    }
}
