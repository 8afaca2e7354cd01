//! `steadfast dev`: a cluster in one command, which leaves nothing behind.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::OFlags;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use tempfile::TempDir;

use crate::harness::{ClusterRunPermit, acquire_exclusive_permit, acquire_shared_permit};
use crate::http::TestHttpClient;
use crate::process::{PROGRAM, free_base_port};
use crate::{eventually, eventually_within};

/// How long dev may take until its cluster answers, unoptimised and beside other tests.
const UP_MAX: Duration = Duration::from_secs(15);
/// How long it may take to end, and all that belongs to it.
const END_MAX: Duration = Duration::from_secs(10);
/// The port of dev's console by default. The nodes' ports follow it.
const USUAL_BASE_PORT: u16 = 7300;

/// Replaces each number in a text that is a port of a cluster at `from` with the same port of a cluster at `to`.
fn move_ports(text: &str, from: u16, to: u16) -> String {
    let moved = |number: &str| {
        let offset = number.parse::<u16>().ok()?.checked_sub(from)?;
        (offset < 500 && offset % 100 < 10).then(|| (to + offset).to_string())
    };
    let words = text.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
    words
        .map(|piece| {
            let (word, end) = piece.split_at(piece.trim_end_matches(|c: char| !c.is_ascii_alphanumeric()).len());
            moved(word).unwrap_or_else(|| word.to_owned()) + end
        })
        .collect()
}

/// For tests whose requests should cross shards, or in which every node should lead one.
pub(crate) const SIX_SHARDS: &[&str] = &["--shards", "6"];

/// A dev process, with its temporary directory and its output.
pub(crate) struct DevProcess {
    child: Child,
    started: Instant,
    pub(crate) base_port: u16,
    root: TempDir,
    _turn: ClusterRunPermit,
}

impl DevProcess {
    /// Starts it without a terminal.
    pub(crate) fn start(flags: &[&str]) -> Self {
        Self::start_with(acquire_shared_permit(), flags, Stdio::null(), &[])
    }

    /// The same with six shards, for tests that count on their leaders: a machine that stalls causes no election.
    pub(crate) fn start_steady() -> Self {
        Self::start_steady_with_env(&[])
    }

    /// The same with further settings.
    pub(crate) fn start_steady_with_env(env: &[(&str, &str)]) -> Self {
        Self::start_steady_with(acquire_shared_permit(), SIX_SHARDS, env)
    }

    /// The same with these flags in place of the six shards.
    pub(crate) fn start_steady_with_flags(flags: &[&str]) -> Self {
        Self::start_steady_with(acquire_shared_permit(), flags, &[])
    }

    /// Starts six steady shards for tests that measure latency, which other clusters' syncs would add to.
    pub(crate) fn start_alone() -> Self {
        Self::start_steady_with(acquire_exclusive_permit(), SIX_SHARDS, &[])
    }

    fn start_steady_with(permit: ClusterRunPermit, flags: &[&str], env: &[(&str, &str)]) -> Self {
        let timers = [("STEADFAST_ELECTION_MS_MIN", "2000"), ("STEADFAST_ELECTION_MS_MAX", "2500")];
        Self::start_with(permit, flags, Stdio::null(), &[&timers, env].concat())
    }

    fn start_with(turn: ClusterRunPermit, flags: &[&str], stdin: Stdio, env: &[(&str, &str)]) -> Self {
        let base_port = free_base_port();
        Self::start_at_port(turn, base_port, flags, stdin, env)
    }

    fn start_at_port(
        turn: ClusterRunPermit,
        base_port: u16,
        flags: &[&str],
        stdin: Stdio,
        env: &[(&str, &str)],
    ) -> Self {
        let root = tempfile::tempdir().expect("a temporary directory");
        fs::create_dir(root.path().join("tmp")).expect("a directory");
        let started = Instant::now();
        let child = dev_command(root.path(), base_port, flags, stdin, env).spawn();
        let child = child.expect("the program starts");
        Self { child, started, base_port, root, _turn: turn }
    }

    fn restart(&mut self, flags: &[&str]) {
        let child = dev_command(self.root.path(), self.base_port, flags, Stdio::null(), &[]).spawn();
        self.child = child.expect("the program starts");
    }

    fn output(&self) -> (String, String) {
        let read = |name| fs::read_to_string(self.root.path().join(name)).expect("text");
        (read("stdout"), read("stderr"))
    }

    /// Waits until it has printed this, and returns all its output since `from`.
    #[track_caller]
    fn wait_for_output(&mut self, words: &str, from: usize) -> String {
        let waiting = format!("dev says {words:?}");
        eventually(&waiting, || {
            let (stdout, stderr) = self.output();
            let ended = self.child.try_wait().expect("it is a child of ours");
            assert!(ended.is_none() || stdout[from..].contains(words), "{stdout}\n{stderr}");
            stdout[from..].contains(words).then(|| stdout[from..].to_owned())
        })
    }

    /// Waits until the cluster is up, and returns the processes of its nodes.
    #[track_caller]
    pub(crate) fn wait_until_up(&mut self) -> Vec<u32> {
        let said = self.wait_for_output("/v1/kv/greeting", 0);
        assert!(said.starts_with("healthy: 3/3 nodes"), "{said}");
        let pids = said.split("  pid ").skip(1).filter_map(|rest| rest.split_whitespace().next());
        let pids: Vec<_> = pids.map(|pid| pid.parse().expect("a number")).collect();
        assert_eq!(pids.len(), 3, "{said}");
        pids
    }

    /// Prepares a script that was written for a cluster at the usual ports.
    pub(crate) fn script_command(&self, script: &str) -> Command {
        let tens = self.base_port / 10;
        let endpoints: Vec<_> = (1..=3).map(|n| format!("http://127.0.0.1:{tens}{n}")).collect();
        let script = move_ports(script, USUAL_BASE_PORT, self.base_port);
        let mut command = Command::new("sh");
        command.args(["-e", "-c", &script]).current_dir(self.root.path());
        command.env("STEADFAST_ENDPOINTS", endpoints.join(","));
        // For the commands that `steadfast lock` runs.
        let folder = Path::new(PROGRAM).parent().expect("it is a file").display();
        command.env("PATH", format!("{folder}:{}", std::env::var("PATH").unwrap_or_default()));
        command
    }

    /// Returns output as a cluster at the usual ports would give it.
    pub(crate) fn with_usual_ports(&self, printed: &str) -> String {
        move_ports(printed, self.base_port, USUAL_BASE_PORT)
    }

    pub(crate) fn client(&self, node: u16) -> TestHttpClient {
        TestHttpClient::new(SocketAddr::from((Ipv4Addr::LOCALHOST, self.base_port + node)))
    }

    /// Returns whether the shards are automatic, and how many hold keys.
    fn shards(&self) -> (bool, usize) {
        let view = self.client(1).send("GET", "/v1/cluster", &[], b"").expect("an answer").json();
        (view["auto_shards"] == true, view["slots"].as_array().expect("a list").len())
    }

    pub(crate) fn send_signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("it is a child of ours");
    }

    #[track_caller]
    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        eventually_within(END_MAX, "dev ends", || self.child.try_wait().expect("it is a child of ours"))
    }

    /// Checks that no process, no port and no temporary directory is left.
    #[track_caller]
    fn assert_cleaned_up(&self, pids: &[u32]) {
        let tmp = self.root.path().join("tmp");
        let ports = (1..=3).flat_map(|n| [self.base_port + n, self.base_port + 100 + n]).chain([self.base_port]);
        let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        eventually_within(END_MAX, "the nodes, their ports and the temporary directory are gone", || {
            let empty = fs::read_dir(&tmp).expect("it is ours").next().is_none();
            let ended = pids.iter().all(|pid| !is_process_running(*pid));
            (empty && ended && ports.clone().all(is_free)).then_some(())
        });
    }
}

impl Drop for DevProcess {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("dev said: {:?}", self.output());
        }
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn dev_command(root: &Path, base_port: u16, flags: &[&str], stdin: Stdio, env: &[(&str, &str)]) -> Command {
    let create = |name| File::create(root.join(name)).expect("a file");
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("TMPDIR", root.join("tmp")).envs(env.iter().copied());
    command.args(["dev", "--base-port", &base_port.to_string()]).args(flags);
    command.stdin(stdin).stdout(create("stdout")).stderr(create("stderr"));
    command
}

/// Returns whether a process runs. One that has ended and was not waited for does not.
fn is_process_running(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(')').next().is_some_and(|rest| !rest.is_empty() && !rest.starts_with(" Z"))
}

fn check_clean_exit_on(signal: Signal) {
    let mut dev = DevProcess::start(&[]);
    let pids = dev.wait_until_up();
    let took = dev.started.elapsed();
    println!("up after {took:?}");
    assert!(took < UP_MAX, "{took:?}");
    assert_eq!(dev.shards(), (true, 1));
    let put = dev.client(1).send("PUT", "/v1/kv/k", &[], b"v").expect("an answer");
    assert_eq!(put.status, 201, "{}", put.text());
    let get = dev.client(3).send("GET", "/v1/kv/k", &[], b"").expect("an answer");
    assert_eq!(get.body, b"v");
    dev.send_signal(signal);
    assert!(dev.wait_for_exit().success());
    dev.assert_cleaned_up(&pids);
    let (_, stderr) = dev.output();
    assert!(stderr.lines().all(|line| line.contains("unoptimised build")), "{stderr}");
}

#[test]
fn a_debug_build_prints_a_warning() {
    let version = Command::new(PROGRAM).arg("--version").output().expect("the program starts");
    let mut dev = DevProcess::start(&["--nodes", "1", "--shards", "1"]);
    dev.wait_for_output("/v1/kv/greeting", 0);
    for said in [String::from_utf8_lossy(&version.stdout).into_owned(), dev.output().1] {
        assert_eq!(said.contains("unoptimised build"), steadfast_server::IS_UNOPTIMISED, "{said}");
    }
}

#[test]
fn dev_starts_quickly_and_ctrl_c_leaves_nothing_behind() {
    check_clean_exit_on(Signal::INT);
}

#[test]
#[ignore = "slow"]
fn dev_leaves_nothing_behind_on_sigterm() {
    check_clean_exit_on(Signal::TERM);
}

#[test]
#[ignore = "slow"]
fn dev_accepts_one_node_but_refuses_two() {
    let (turn, base_port) = (acquire_shared_permit(), free_base_port());
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, base_port)).expect("a free port");
    let mut dev = DevProcess::start_at_port(turn, base_port, &["--nodes", "1"], Stdio::null(), &[]);
    let said = dev.wait_for_output("/v1/kv/greeting", 0);
    drop(taken);
    let console = said.split("console http://").nth(1).and_then(|rest| rest.split('/').next()).expect("an address");
    let mut console = TestHttpClient::new(console.parse().expect("an address"));
    assert_eq!(press_button(&mut console, "1/kill"), (409, "dev-refused".to_owned()));
    assert!(said.starts_with("healthy: 1/1 nodes") && said.contains("can lose no node"), "{said}");
    let put = dev.client(1).send("PUT", "/v1/kv/k", &[], b"v").expect("an answer");
    assert_eq!(put.status, 201, "{}", put.text());
    dev.send_signal(Signal::INT);
    assert!(dev.wait_for_exit().success());
    dev.assert_cleaned_up(&[]);
    dev.restart(&["--nodes", "2"]);
    assert_eq!(dev.wait_for_exit().code(), Some(2));
    assert!(dev.output().1.contains("1, or 3 to 9"), "{}", dev.output().1);
}

#[test]
#[ignore = "slow"]
fn killing_dev_kills_its_nodes_including_frozen_ones() {
    let mut dev = DevProcess::start(&[]);
    let pids = dev.wait_until_up();
    let stopped = i32::try_from(pids[1]).ok().and_then(Pid::from_raw).expect("a process");
    kill_process(stopped, Signal::STOP).expect("it runs");
    dev.send_signal(Signal::KILL);
    dev.wait_for_exit();
    dev.assert_cleaned_up(&pids);
}

#[test]
#[ignore = "slow"]
fn a_node_whose_dev_parent_has_exited_does_not_start() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let (data, mut start) = (root.path().join("n1"), Command::new(PROGRAM));
    start.env_clear().args(["start", "--parent", "1", "--data"]).arg(&data);
    let ended = start.output().expect("the program starts");
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && said.contains("the parent process 1 has exited"), "{said}");
    assert!(!data.exists(), "nothing was made");
}

#[test]
#[ignore = "slow"]
fn dev_names_the_port_that_is_in_use_and_starts_nothing() {
    let (turn, base_port) = (acquire_shared_permit(), free_base_port());
    let taken = base_port + 102;
    let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, taken)).expect("a free port");
    let mut dev = DevProcess::start_at_port(turn, base_port, &[], Stdio::null(), &[]);
    assert_eq!(dev.wait_for_exit().code(), Some(1));
    let (stdout, stderr) = dev.output();
    let names = format!("port {taken} (node 2, for its peers) is in use");
    assert!(stderr.contains(&names) && stderr.contains("--base-port"), "{stderr}");
    assert_eq!(stdout, "");
    let tmp = fs::read_dir(dev.root.path().join("tmp")).expect("it is ours");
    assert_eq!(tmp.count(), 0, "no temporary directory is left");
}

#[test]
fn dev_opens_the_sentinel_ports_only_if_all_are_free() {
    let (turn, base_port) = (acquire_shared_permit(), free_base_port());
    let is_open = |node| TcpStream::connect((Ipv4Addr::LOCALHOST, base_port + 500 + node)).is_ok();
    let other_program = TcpListener::bind((Ipv4Addr::LOCALHOST, base_port + 502)).expect("a free port");
    let mut dev = DevProcess::start_at_port(turn, base_port, &[], Stdio::null(), &[]);
    dev.wait_until_up();
    let (_, stderr) = dev.output();
    assert!(stderr.contains(&format!("port {} is in use", base_port + 502)), "{stderr}");
    assert_eq!([1, 3].map(is_open), [false; 2]);

    drop(other_program);
    dev.send_signal(Signal::TERM);
    assert!(dev.wait_for_exit().success());
    dev.restart(&[]);
    dev.wait_until_up();
    assert_eq!([1, 2, 3].map(is_open), [true; 3]);
}

#[test]
#[ignore = "slow"]
fn dev_shows_the_log_of_a_node_that_died_at_startup() {
    let env = [("STEADFAST_HEARTBEAT_MS", "1")];
    let mut dev = DevProcess::start_with(acquire_shared_permit(), &[], Stdio::null(), &env);
    assert_eq!(dev.wait_for_exit().code(), Some(1));
    let (_, stderr) = dev.output();
    assert!(stderr.contains("exited unexpectedly: exit status: 2"), "{stderr}");
    assert!(stderr.contains("heartbeat_ms = 1: it must be at least 10"), "{stderr}");
    dev.assert_cleaned_up(&[]);
}

#[test]
#[ignore = "slow"]
fn dev_resumes_from_a_given_data_directory() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let data = home.path().join("kept");
    let data_flag = ["--data", data.to_str().expect("text")];
    let mut dev = DevProcess::start(&[&data_flag, SIX_SHARDS].concat());
    let pids = dev.wait_until_up();
    let put = dev.client(2).send("PUT", "/v1/kv/k", &[], b"kept").expect("an answer");
    assert_eq!(put.status, 201, "{}", put.text());
    let asked = Instant::now();
    dev.send_signal(Signal::INT);
    assert!(dev.wait_for_exit().success());
    println!("ended in order after {:?}", asked.elapsed());
    dev.assert_cleaned_up(&pids);
    for n in 1..=3 {
        let log = fs::read_to_string(data.join(format!("n{n}.log"))).expect("a log");
        assert!(log.contains("stopped"), "it ended in order: {log}");
    }

    dev.restart(&data_flag);
    let pids = dev.wait_until_up();
    assert!(dev.output().0.contains("resumed in"), "{}", dev.output().0);
    let get = dev.client(1).send("GET", "/v1/kv/k", &[], b"").expect("an answer");
    assert_eq!(get.body, b"kept");
    assert_eq!(dev.shards(), (false, 6), "the default is only for a new cluster");
    dev.send_signal(Signal::TERM);
    assert!(dev.wait_for_exit().success());
    dev.assert_cleaned_up(&pids);

    dev.restart(&[data_flag.as_slice(), &["--nodes", "5"]].concat());
    assert_eq!(dev.wait_for_exit().code(), Some(2));
    let (_, stderr) = dev.output();
    assert!(stderr.contains("holds a cluster with --nodes 3"), "{stderr}");
    dev.restart(&["--data", home.path().to_str().expect("text")]);
    assert_eq!(dev.wait_for_exit().code(), Some(2));
    assert!(dev.output().1.contains("neither empty nor"), "{}", dev.output().1);
    assert!(data.join("n1").is_dir(), "nothing was changed");
}

#[test]
#[ignore = "slow"]
fn commands_printed_by_dev_work_also_with_a_token() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let file = home.path().join("my token");
    fs::write(&file, "not-easily-guessed-0123").expect("a new file");
    let mut dev = DevProcess::start(&["--token-file", file.to_str().expect("text")]);
    dev.wait_until_up();
    let said = dev.output().0;
    let (_, commands) = said.split_once("In another terminal:\n").expect("it shows commands");
    let commands = commands.split("\nno terminal").next().unwrap_or_default();
    let mut shell = Command::new("sh");
    shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    let pasted = shell.args(["-e", "-c", commands]).output().expect("a shell");
    let printed = String::from_utf8_lossy(&pasted.stdout);
    assert!(pasted.status.success(), "{commands}: {pasted:?}");
    assert!(printed.contains("healthy") && printed.ends_with("\r\n\r\nhello"), "{printed}");
    dev.send_signal(Signal::INT);
    assert!(dev.wait_for_exit().success());
}

/// A terminal: what a person types into, and what dev reads from.
struct PseudoTerminal {
    person: File,
    program: File,
}

impl PseudoTerminal {
    fn new() -> Self {
        let person = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
        grantpt(&person).expect("ours");
        unlockpt(&person).expect("ours");
        let name = ptsname(&person, Vec::new()).expect("it has a name");
        let path = PathBuf::from(name.to_str().expect("text"));
        let flags = i32::try_from(OFlags::NOCTTY.bits()).expect("a small number");
        let program = File::options().read(true).write(true).custom_flags(flags).open(path);
        Self { person: person.into(), program: program.expect("the other end") }
    }

    fn stdin(&self) -> Stdio {
        self.program.try_clone().expect("a second handle").into()
    }

    /// Returns whether keys are delivered without Enter.
    fn is_raw_mode(&self) -> bool {
        !tcgetattr(&self.program).expect("a terminal").local_modes.contains(LocalModes::ICANON)
    }

    fn type_keys(&mut self, keys: &str) {
        self.person.write_all(keys.as_bytes()).expect("it takes keys");
    }
}

/// Presses a button of the console. Returns the status, and the nodes' states or the problem's code.
fn press_button(console: &mut TestHttpClient, node_and_action: &str) -> (u16, String) {
    let response = console.send("POST", &format!("/v1/dev/nodes/{node_and_action}"), &[], b"").expect("an answer");
    let Some(nodes) = response.json()["nodes"].as_array().cloned() else {
        return (response.status, response.problem_code());
    };
    (response.status, nodes.iter().filter_map(|node| node["state"].as_str()).collect::<Vec<_>>().join(" "))
}

#[test]
#[ignore = "slow"]
fn console_buttons_fail_any_node_but_the_last_and_always_get_an_answer() {
    const TOKEN: &str = "not-easily-guessed-0123";
    let home = tempfile::tempdir().expect("a temporary directory");
    let file = home.path().join("token");
    fs::write(&file, TOKEN).expect("a new file");
    let mut dev = DevProcess::start(&["--shards", "1", "--token-file", file.to_str().expect("text")]);
    let pids = dev.wait_until_up();
    dev.wait_for_output(&format!("console http://127.0.0.1:{}/ui/", dev.base_port), 0);
    let mut console = dev.client(0);
    assert_eq!(press_button(&mut console, "1/kill").0, 401);
    console.token = Some(TOKEN);
    let mut idle = TcpStream::connect((Ipv4Addr::LOCALHOST, dev.base_port)).expect("dev listens");
    // The proxy begins with node 1, so the first two end the node that passes them on.
    for (button, status, answer, printed) in [
        ("1/pause", 200, "paused running running", "node 1 is paused; it led"),
        ("2/kill", 200, "paused down running", "node 2 is killed; it led"),
        ("3/kill", 409, "dev-refused", ""),
        ("2/resume", 409, "dev-refused", ""),
        ("4/kill", 404, "no-such-node", ""),
        ("2/restart", 200, "paused running running", "node 2 is restarting"),
    ] {
        assert_eq!(press_button(&mut console, button), (status, answer.to_owned()), "{button}");
        dev.wait_for_output(printed, 0);
    }
    assert!(!is_process_running(pids[1]));
    idle.set_read_timeout(Some(END_MAX)).expect("it is not zero");
    assert_eq!(idle.read(&mut [0]).expect("it was closed when node 1 was paused"), 0);
    assert_eq!(press_button(&mut console, "1/resume"), (200, "running running running".to_owned()));
    let listed = console.send("GET", "/v1/dev/nodes", &[], b"").expect("an answer").json();
    assert_eq!(listed["nodes"][1], serde_json::json!({ "id": 2, "state": "running" }));
    dev.send_signal(Signal::INT);
    assert!(dev.wait_for_exit().success());
    dev.assert_cleaned_up(&pids);
}

#[test]
#[ignore = "slow"]
fn dev_handles_key_presses_and_restores_the_terminal() {
    let mut terminal = PseudoTerminal::new();
    let before = tcgetattr(&terminal.program).expect("a terminal").local_modes;
    let mut dev = DevProcess::start_with(acquire_shared_permit(), SIX_SHARDS, terminal.stdin(), &[]);
    let pids = dev.wait_until_up();
    dev.wait_for_output("?  help", 0);
    assert!(terminal.is_raw_mode());
    let mut press = |dev: &mut DevProcess, key: &str, words: &[&str]| {
        let from = dev.output().0.len();
        terminal.type_keys(key);
        words.iter().map(|words| dev.wait_for_output(words, from)).last().unwrap_or_default()
    };
    press(&mut dev, "s", &["healthy: 3/3 nodes"]);
    let killed = press(&mut dev, "k", &["is killed; it led shard", "a leader again, after"]);
    press(&mut dev, "s", &["degraded: 2/3 nodes", "killed, r restarts it"]);
    press(&mut dev, "r", &["is restarting", "healthy again, after"]);
    press(&mut dev, "p", &["is paused; it led shard", "a leader again, after"]);
    press(&mut dev, "p", &["resumed", "healthy again, after"]);
    press(&mut dev, "9k", &["there is no node 9"]);
    press(&mut dev, "2k", &["node 2 is killed"]);
    press(&mut dev, "2r", &["node 2 is restarting", "healthy again"]);
    println!("{killed}");

    // A node that nobody here killed.
    let from = dev.output().0.len();
    let survivor = pids.iter().find(|pid| is_process_running(**pid)).expect("not all were killed");
    let survivor = i32::try_from(*survivor).ok().and_then(Pid::from_raw).expect("a process");
    kill_process(survivor, Signal::KILL).expect("it runs");
    dev.wait_for_output("exited unexpectedly: signal: 9", from);
    let from = dev.output().0.len();
    terminal.type_keys("r");
    dev.wait_for_output("healthy again", from);

    terminal.type_keys("q");
    assert!(dev.wait_for_exit().success());
    let after = tcgetattr(&terminal.program).expect("a terminal").local_modes;
    assert_eq!(after, before);
    dev.assert_cleaned_up(&pids);
    let mut echoed = [0; 1];
    // Nothing was echoed: what there is to read comes from what is written now.
    terminal.program.write_all(b"!").expect("a terminal");
    terminal.person.read_exact(&mut echoed).expect("a terminal");
    assert_eq!(&echoed, b"!");
}
