//! One node: a process, its directory, its ports and its output.
//!
//! A node's environment: unwritable standard error, signals, other users, too few descriptors.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit};
use steadfast_cli::launch::{ServerProcess, claim_port, find_free_port_range, is_port_free, node_start_args};
use steadfast_codec::limits::START_RESERVE_INTERVAL;

use super::eventually;
use super::harness::{ProcessCluster, SMALL, acquire_shared_permit};
use crate::eventually_within;
use crate::http::TestHttpClient;

/// The program under test. The variable names another, such as an optimised one, by its absolute path.
pub(crate) const PROGRAM: &str = match option_env!("STEADFAST_TEST_PROGRAM") {
    Some(program) => program,
    None => env!("CARGO_BIN_EXE_steadfast"),
};

/// The ports that the data of releases names. They lie below those of [`free_address`].
pub(crate) const PORTS_RECORDED: std::ops::Range<u16> = 17_801..17_815;
/// Where base ports lie: above those of [`free_address`], in blocks of six hundred, ten in each.
const BASES: std::ops::Range<u16> = 26_000..32_000;

/// A node. It is killed when dropped.
#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub(crate) data: PathBuf,
    pub(crate) http: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// The build that [`NodeProcess::start`] runs.
    pub(crate) program: PathBuf,
    /// All variables that it gets.
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    /// The token that its clients send.
    pub(crate) token: Option<&'static str>,
    /// Off by default: without a quorum, a write would queue behind the probe's entry, and so have another outcome.
    pub(crate) runs_probe: bool,
    /// Its settings file.
    config: PathBuf,
    pub(crate) server: ServerProcess,
}

impl NodeProcess {
    /// Makes a node in `root`, with ports of its own. It does not run yet.
    pub(crate) fn new(root: &Path, name: &str, settings: &str) -> Self {
        let config = root.join(format!("{name}.toml"));
        fs::write(&config, settings).expect("the temporary directory can be written");
        let server = ServerProcess::new(root.join(format!("{name}.stderr")));
        let (data, program) = (root.join(name), PROGRAM.into());
        let (http, peer, environment) = (free_address(), free_address(), Vec::new());
        Self { data, http, peer, program, environment, token: None, runs_probe: false, config, server }
    }

    /// Starts it. Its output is appended to that of its earlier processes.
    pub(crate) fn start(&mut self) {
        self.start_with_flags(&[]);
    }

    pub(crate) fn start_with_flags(&mut self, flags: &[&str]) {
        let environment = self.environment.clone();
        self.spawn_logged(Command::new(&self.program).env_clear().envs(environment), flags);
    }

    pub(crate) fn start_with_file_limit(&mut self, files: u32) {
        let limited = format!("ulimit -n {files} && exec \"$0\" \"$@\"");
        self.spawn_logged(Command::new("sh").args(["-c", &limited, PROGRAM]), &[]);
    }

    pub(crate) fn start_with_broken_stderr(&mut self) {
        let unheard = "exec \"$0\" \"$@\" 2>/dev/full";
        self.spawn_logged(Command::new("/bin/sh").env_clear().args(["-c", unheard, PROGRAM]), &[]);
    }

    fn spawn_logged(&mut self, command: &mut Command, flags: &[&str]) {
        command.args(node_start_args(&self.data, self.http, self.peer, None));
        command.arg("--config").arg(&self.config).args(flags);
        if !self.runs_probe && self.program == Path::new(PROGRAM) {
            command.env("STEADFAST_CORRECTNESS_PROBE", "false");
        }
        self.server.annotate_log("--- start").expect("a file to append");
        self.server.start(command).expect("the program starts");
    }

    pub(crate) fn pid(&self) -> u32 {
        self.server.pid().expect("it runs")
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.server.is_down()
    }

    pub(crate) fn send_signal(&self, signal: Signal) {
        assert!(self.is_running(), "it is down");
        self.server.signal(signal);
    }

    /// Freezes it, and returns once it has stopped.
    pub(crate) fn freeze(&self) {
        self.send_signal(Signal::STOP);
        let stat = format!("/proc/{}/stat", self.pid());
        eventually_within(Duration::from_secs(5), "the process stands", || {
            let stat = fs::read_to_string(&stat).expect("it is there");
            stat.rsplit(')').next()?.trim_start().starts_with('T').then_some(())
        });
    }

    pub(crate) fn thaw(&self) {
        self.send_signal(Signal::CONT);
    }

    /// Kills it, as a power cut would, except that its writes stay in the system's memory.
    pub(crate) fn kill(&mut self) {
        self.server.kill();
    }

    /// Waits until it has ended by itself.
    #[track_caller]
    pub(crate) fn wait_exit(&mut self, timeout: Duration) -> ExitStatus {
        eventually_within(timeout, "the process ends", || self.server.reap())
    }

    /// Asks it to end, and checks that it does.
    #[track_caller]
    pub(crate) fn stop(&mut self) {
        self.send_signal(Signal::TERM);
        let ended = self.wait_exit(Duration::from_secs(8));
        assert!(ended.success(), "{ended}");
    }

    /// Returns its output since it was last started.
    pub(crate) fn log_output(&self) -> String {
        self.server.output_since_start()
    }

    /// Starts it, and checks that it ends with an error that has these words.
    #[track_caller]
    pub(crate) fn assert_start_fails(&mut self, words: &[&str]) {
        self.start();
        self.assert_exits_with_error(words);
    }

    /// Checks that it ends with an error that has these words.
    #[track_caller]
    pub(crate) fn assert_exits_with_error(&mut self, words: &[&str]) {
        let ended = self.wait_exit(Duration::from_secs(20));
        let said = self.log_output();
        assert!(!ended.success(), "{ended}: {said}");
        for word in words {
            assert!(said.contains(word), "{word:?} is missing in: {said}");
        }
        assert!(!said.contains("panicked"), "{said}");
        println!("refused: {}", said.lines().last().unwrap_or_default());
    }

    pub(crate) fn client(&self) -> TestHttpClient {
        let mut client = TestHttpClient::new(self.http);
        client.token = self.token;
        client
    }

    /// Returns whether it answers requests with success at `target`.
    pub(crate) fn responds_ok(&self, target: &str) -> bool {
        self.client().send("GET", target, &[], b"").is_ok_and(|response| response.status == 200)
    }

    /// Returns the value of a metric, labels included in the name where it has some.
    #[track_caller]
    pub(crate) fn metric(&self, name: &str) -> u64 {
        let metrics = self.client().send("GET", "/metrics", &[], b"").expect("metrics").text();
        let mut values = metrics.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let value = values.next().unwrap_or_else(|| panic!("no {name} in {metrics}"));
        value.parse().expect("a whole number")
    }

    /// Returns a number of bytes from the system's account of the process, such as `VmRSS`.
    pub(crate) fn memory_bytes(&self, name: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("it runs");
        let mut lines = status.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let kib = lines.next().and_then(|rest| rest.trim().strip_suffix(" kB")).expect("it is there");
        kib.parse::<u64>().expect("a whole number") << 10
    }

    /// Returns the ticks of processor time that its thread of this name has had.
    pub(crate) fn thread_cpu_ticks(&self, thread: &str) -> u64 {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid())).expect("it runs");
        let stats = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("stat")).ok());
        let user_ticks = |stat: String| {
            let (_, fields) = stat.split_once(&format!("({thread}) "))?;
            fields.split(' ').nth(11)?.parse::<u64>().ok()
        };
        stats.filter_map(user_ticks).sum()
    }

    /// Bounds the files and sockets that it may open from now on. `None`: the original limit.
    pub(crate) fn set_file_limit(&self, most: Option<u64>) {
        let pid = Pid::from_raw(self.pid().cast_signed());
        // It has raised its limit to the inherited maximum.
        let inherited = getrlimit(Resource::Nofile);
        let limit = Rlimit { current: most.or(inherited.maximum), ..inherited };
        prlimit(pid, Resource::Nofile, limit).expect("it is a child of ours");
    }

    pub(crate) fn open_file_count(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.pid())).expect("it runs").count()
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            println!("==> {}\n{}", self.server.log().display(), self.server.whole_log());
        }
    }
}

/// Returns a base port for up to five nodes of `steadfast dev`, at whose ports nobody listens. It is a
/// multiple of ten, so that documents can be made to fit it.
pub(crate) fn free_base_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let is_free = |port| is_port_free((Ipv4Addr::LOCALHOST, port).into());
    let bases = (BASES.end - BASES.start) / 600 * 10;
    let start = u16::try_from(std::process::id() % u32::from(bases)).expect("less than a port");
    loop {
        let number = NEXT.fetch_add(1, Ordering::Relaxed).wrapping_add(start) % bases;
        let base = BASES.start + number / 10 * 600 + number % 10 * 10;
        let mut ports = (0..=5).flat_map(|n| [0, 100, 200, 300, 400, 500].map(|kind| base + kind + n));
        if claim_port((Ipv4Addr::LOCALHOST, base).into()) && ports.all(is_free) {
            return base;
        }
    }
}

/// Returns an address of this machine that nobody listens at.
pub(crate) fn free_address() -> SocketAddr {
    let ip = Ipv4Addr::LOCALHOST.into();
    SocketAddr::new(ip, find_free_port_range(ip, 1).expect("a free port"))
}

/// Longer than a node goes without writing a file.
const FILES_MISSED: Duration = Duration::from_millis(2_500);

#[test]
#[ignore = "slow"]
fn a_node_survives_broken_stderr_and_sighup() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    cluster.put(0, "k", b"v");
    cluster.nodes.iter().for_each(|node| assert_owner_only(&node.data));

    cluster.nodes[0].stop();
    cluster.nodes[0].start_with_broken_stderr();
    cluster.wait_ready();
    cluster.nodes[0].send_signal(Signal::HUP);
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.wait_ready();
    eventually("it has connected to the node that came back", || {
        let view = cluster.cluster_view(0)?;
        let peer = &view["nodes"][1];
        let is_heard = peer["heard_ms_ago"].as_u64().is_some_and(|ms| ms < 2_000);
        (is_heard && peer["unreachable"].is_null()).then_some(())
    });

    // It has a connection, and can open nothing more.
    let mut client = cluster.client(0);
    assert_eq!(client.send("GET", "/livez", &[], b"").expect("an answer").status, 200);
    cluster.nodes[0].set_file_limit(Some(3));
    let began = Instant::now();
    while began.elapsed() < FILES_MISSED {
        let response = client.send("PUT", "/v1/kv/k", &[], b"w").expect("an answer");
        assert!(matches!(response.status, 200 | 503), "{}: {}", response.status, response.text());
    }
    cluster.nodes[0].set_file_limit(None);
    cluster.put(0, "k", b"x");
    cluster.assert_replicas_equal();
    cluster.nodes[0].stop();
}

#[test]
#[ignore = "slow"]
fn a_node_survives_running_out_of_file_descriptors() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let mut node = NodeProcess::new(root.path(), "n1", SMALL);
    node.start();
    eventually("the node lives", || node.responds_ok("/livez").then_some(()));
    let mut client = node.client();
    let mut lives = || assert_eq!(client.send("GET", "/livez", &[], b"").expect("an answer").status, 200);
    lives();
    node.set_file_limit(Some(3));
    // Meanwhile it lists its snapshots, to keep room for its next start.
    let until = Instant::now() + START_RESERVE_INTERVAL + FILES_MISSED;
    eventually("that time is over", || {
        lives();
        (until < Instant::now()).then_some(())
    });
    node.set_file_limit(None);
    node.stop();
}

/// Checks that nobody but its owner can read a directory, and what is in it.
#[track_caller]
fn assert_owner_only(path: &Path) {
    let metadata = match fs::symlink_metadata(path) {
        // A node that runs renames files.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return,
        found => found.expect("it is ours"),
    };
    let mode = metadata.permissions().mode() & 0o777;
    assert_eq!(mode, if metadata.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    if metadata.is_dir() {
        let below = fs::read_dir(path).expect("it is ours").filter_map(Result::ok);
        below.for_each(|entry| assert_owner_only(&entry.path()));
    }
}
