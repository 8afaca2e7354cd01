//! The fault-injection harness, as `steadfast jepsen` runs it.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::{Cluster, alone, turn};
use crate::process::PROGRAM;
use crate::within;

fn jepsen(arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").arg("jepsen").args(arguments);
    command.stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> Output {
    jepsen(arguments).output().expect("the program starts")
}

fn read(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).expect("the run wrote it")).expect("it is JSON")
}

/// Returns the processes whose command line names this folder.
fn processes_of(folder: &Path) -> Vec<String> {
    let folder = folder.to_str().expect("a temporary directory has a plain name");
    let entries = std::fs::read_dir("/proc").expect("it is there").flatten();
    let lines = entries.filter_map(|entry| {
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        Some(String::from_utf8_lossy(&line).replace('\0', " "))
    });
    lines.filter(|line| line.contains(folder) && line.contains(" start ")).collect()
}

/// Asserts that a run was checked, and passed every checker except coverage: how much is done between two faults
/// depends on what else this machine has to do.
fn assert_right(ended: &Output, folder: &Path) {
    let said = String::from_utf8_lossy(&ended.stderr);
    println!("{said}");
    let results = read(&folder.join("results.json"));
    let checkers = results["checkers"].as_array().expect("a list");
    let others = checkers.iter().filter(|it| it["checker"] != "coverage");
    let wrong: Vec<_> = others.filter(|it| it["verdict"] != "valid").collect();
    assert!(wrong.is_empty(), "{wrong:?}");
    let expected = if results["verdict"] == "valid" { 0 } else { 13 };
    assert_eq!(ended.status.code(), Some(expected), "{results}: {said}");
    let report = std::fs::read_to_string(folder.join("report.html")).expect("a report");
    let verdict = results["verdict"].as_str().expect("a word");
    assert!(report.contains(&format!("<h1>{verdict}</h1>")));
}

#[test]
fn a_run_breaks_heals_and_reads_back() {
    let _turn = turn();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    let common = ["run", "--env", "local", "--dir", dir, "--seed", "5", "--concurrency", "6"];
    let faults = ["--nemesis", "kill,pause,partition,transfer", "--time", "15s", "--shards", "2"];
    let ended = run(&[&common[..], &faults].concat());
    assert_right(&ended, &folder);
    let outcome = read(&folder.join("run.json"))["outcome"].take();
    assert!(0 < outcome["ok"].as_u64().expect("a count"), "{outcome}");
    assert!(outcome["served_after_ms"].is_u64(), "{outcome}");
    assert_eq!(outcome["ended"], serde_json::json!([]), "{outcome}");
    assert_eq!(outcome["panics"], serde_json::json!([]), "{outcome}");
    for nemesis in ["kill", "pause", "partition"] {
        assert!(0 < outcome["faults"][nemesis]["bit"].as_u64().expect("it was tried"), "{outcome}");
    }
    let history = std::fs::read_to_string(folder.join("history.jsonl")).expect("a history");
    let count = |word: &str| history.lines().filter(|line| line.contains(word)).count();
    assert_eq!(count("\"f\":\"fault\""), count("\"f\":\"heal\""));
    // Clients that go to leaders by a table of their own are refused where it is wrong.
    assert!(0 < count("421 not-led-here"), "{outcome}");
    assert!(0 < count("\"f\":\"compare\""), "{outcome}");
    let schedule = read(&folder.join("schedule.json"));
    assert_eq!(schedule["steps"].as_array().map(Vec::len), Some(count("\"f\":\"fault\"")));
    assert_eq!(processes_of(&folder), [""; 0]);

    let results = read(&folder.join("results.json"));
    std::fs::remove_file(folder.join("results.json")).expect("it is there");
    let again = run(&["check", dir, "-o", "json"]);
    assert_eq!(again.status.code(), ended.status.code());
    assert_eq!(read(&folder.join("results.json"))["verdict"], results["verdict"]);
    let printed: Value = serde_json::from_slice(&again.stdout).expect("it is JSON");
    assert_eq!(printed["operations"], results["operations"]);
    assert!(run(&["export", dir]).status.success());
    let edn = std::fs::read_to_string(folder.join("history.edn")).expect("an export");
    // The end marker of a history is not a Knossos event.
    assert_eq!(edn.lines().count() + 1, history.lines().count());
}

/// The second node's log is damaged where it was durable: it must stop, and that does not count as a failure.
#[test]
fn a_node_that_must_not_go_on_is_no_fault_of_the_cluster() {
    let _turn = turn();
    let root = tempfile::tempdir().expect("a temporary directory");
    let (folder, schedule) = (root.path().join("run"), root.path().join("schedule.json"));
    let dir = folder.to_str().expect("a plain name");
    let steps = r#"{"seed":1,"steps":[{"at_ms":500,"lasts_ms":200,"name":"bit-flip",
        "whom":{"node":2},"part":"header"}]}"#;
    std::fs::write(&schedule, steps).expect("there is room for a file");
    let schedule = schedule.to_str().expect("a plain name");
    let common = ["run", "--env", "local", "--dir", dir, "--shards", "2", "--concurrency", "6"];
    let ended = run(&[&common[..], &["--schedule", schedule, "--time", "4s"]].concat());
    assert_right(&ended, &folder);
    let outcome = read(&folder.join("run.json"))["outcome"].take();
    let refused = outcome["refused"][0].as_str().expect("it refused");
    assert!(refused.starts_with("n2 ") && refused.contains("is damaged"), "{outcome}");
    assert_eq!(outcome["ended"], serde_json::json!([]), "{outcome}");
    assert!(outcome["served_after_ms"].is_u64(), "{outcome}");
    let history = std::fs::read_to_string(folder.join("history.jsonl")).expect("a history");
    assert!(history.contains("\"then\":\"refused as it must\""), "{history}");
    assert_eq!(processes_of(&folder), [""; 0]);
}

#[test]
fn a_run_that_is_interrupted_leaves_no_process() {
    let _turn = turn();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    for signal in [Signal::INT, Signal::KILL] {
        drop(std::fs::remove_dir_all(&folder));
        let flags = ["run", "--env", "local", "--dir", dir, "--shards", "1", "--nemesis", "none"];
        let mut child = jepsen(&flags).stderr(Stdio::null()).spawn().expect("the program starts");
        let patience = Duration::from_secs(30);
        within(patience, "it runs", || folder.join("history.jsonl").exists().then_some(()));
        assert_eq!(processes_of(&folder).len(), 3);
        kill_process(Pid::from_child(&child), signal).expect("it is a child of ours");
        let ended = child.wait().expect("it is a child of ours");
        assert!(!ended.success(), "{ended}");
        within(patience, "its nodes are gone", || processes_of(&folder).is_empty().then_some(()));
    }
}

#[test]
#[ignore = "needs root, loop devices and iproute2"]
fn power_cuts_lose_nothing_and_nothing_of_the_run_stays() {
    let _turn = turn();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    let common = ["run", "--env", "netns", "--dir", dir, "--seed", "2", "--commit", "300"];
    let faults = ["--workload", "set", "--nemesis", "power-cut,power-cut-all", "--time", "12s"];
    let ended = run(&[&common[..], &faults].concat());
    assert_right(&ended, &folder);
    let results = read(&folder.join("results.json"));
    let mut checkers = results["checkers"].as_array().expect("a list").iter();
    let set = checkers.find(|it| it["checker"] == "set").expect("it is judged as a set");
    assert_eq!(set["verdict"], "valid", "{results}");
    let faults = read(&folder.join("run.json"))["outcome"]["faults"].take();
    for nemesis in ["power-cut", "power-cut-all"] {
        assert!(0 < faults[nemesis]["bit"].as_u64().expect("it was tried"), "{faults}");
    }
    let mounts = std::fs::read_to_string("/proc/self/mounts").expect("it is there");
    assert!(!mounts.contains(dir), "{mounts}");
    assert_eq!(processes_of(&folder), [""; 0]);
}

#[test]
fn the_doctor_names_every_fault_and_leaves_nothing() {
    let _turn = turn();
    let mut doctor = jepsen(&["doctor"]);
    let doctor = doctor.stdout(Stdio::piped()).spawn().expect("the program starts");
    let name = format!("sj{:x}", doctor.id());
    let folder = std::env::temp_dir().join(format!("steadfast-doctor-{}", doctor.id()));
    let ended = doctor.wait_with_output().expect("it is a child of ours");
    let said = String::from_utf8_lossy(&ended.stdout);
    println!("{said}");
    assert!(ended.status.success(), "{}", ended.status);
    for name in ["kill", "partition", "power-cut", "disk-freeze", "clock-jump", "netns", "local"] {
        assert!(said.lines().any(|line| line.starts_with(name)), "{name} is missing in: {said}");
    }
    assert_eq!(made_by(&name), [""; 0]);
    assert!(!folder.exists());
}

/// Returns the namespaces, links and ledgers of a run, by the name that it gives them.
fn made_by(name: &str) -> Vec<String> {
    let folders = ["/run/netns", "/sys/class/net", "/run/steadfast-jepsen"];
    let entries = folders.iter().filter_map(|folder| std::fs::read_dir(folder).ok()).flatten();
    let names = entries.flatten().map(|entry| entry.path().display().to_string());
    names
        .filter(|path| path.rsplit('/').next().is_some_and(|last| last.starts_with(name)))
        .collect()
}

#[test]
#[ignore = "needs root, loop devices and iproute2"]
fn what_a_killed_run_left_is_healed_by_the_next_start() {
    // Another run would heal it first.
    let _turn = alone();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    let mounts = || std::fs::read_to_string("/proc/self/mounts").expect("it is there");
    for signal in [Signal::KILL, Signal::INT] {
        drop(std::fs::remove_dir_all(&folder));
        let flags = ["run", "--env", "netns", "--dir", dir, "--shards", "1", "--nemesis", "none"];
        let mut child = jepsen(&flags).stderr(Stdio::null()).spawn().expect("the program starts");
        let name = format!("sj{:x}", child.id());
        let patience = Duration::from_secs(60);
        within(patience, "it runs", || folder.join("history.jsonl").exists().then_some(()));
        assert!(!made_by(&name).is_empty() && mounts().contains(dir));
        kill_process(Pid::from_child(&child), signal).expect("it is a child of ours");
        let ended = child.wait().expect("it is a child of ours");
        assert!(!ended.success(), "{ended}");
        within(patience, "its nodes are gone", || processes_of(&folder).is_empty().then_some(()));
        if signal == Signal::KILL {
            assert!(!made_by(&name).is_empty(), "nobody was there to remove it");
            assert!(run(&["doctor"]).status.success());
        }
        assert_eq!(made_by(&name), [""; 0]);
        assert!(!mounts().contains(dir), "{}", mounts());
    }
}

#[test]
fn a_fault_that_was_asked_for_and_skipped_is_never_green() {
    let _turn = turn();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    let flags = ["run", "-q", "--env", "local", "--dir", dir, "--shards", "1", "--time", "1s"];
    let ended = run(&[&flags[..], &["--nemesis", "power-cut"]].concat());
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(13), "{said}");
    assert!(said.contains("power-cut: needs root, and --env netns"), "{said}");
    assert!(!said.contains("operations ok"), "it was to be quiet: {said}");
    // Checking it again gives the same verdict.
    let again = run(&["check", dir]);
    assert_eq!(again.status.code(), Some(13));
    let found = String::from_utf8_lossy(&again.stdout);
    assert!(found.contains("power-cut with evidence: 0 where 1 are the least"), "{found}");
}

#[test]
fn a_cluster_that_is_there_is_driven_and_left_as_it_was() {
    let cluster = Cluster::found_with("", 2);
    cluster.put(0, "mine", b"stays");
    // Node 0 counts it then, whoever leads.
    cluster.check_equal();
    let keys = || {
        let view = cluster.view(0).expect("it answers");
        let shards = view["shards"].as_array().expect("a list").clone();
        shards.iter().map(|shard| shard["keys"].as_u64().expect("a count")).sum::<u64>()
    };
    let before = keys();
    let root = tempfile::tempdir().expect("a temporary directory");
    let endpoint = format!("http://{}", cluster.nodes[0].http);
    for (name, faults) in [("none", &[][..]), ("transfer", &["--nemesis", "transfer"])] {
        let folder = root.path().join(name);
        let dir = folder.to_str().expect("a plain name");
        let common = ["run", "--endpoint", &endpoint, "--dir", dir, "--time", "4s"];
        let ended = run(&[&common[..], &["--concurrency", "6"], faults].concat());
        assert_right(&ended, &folder);
        let results = read(&folder.join("results.json"));
        let checkers = results["checkers"].as_array().expect("a list");
        // The others are known from the one that was named.
        let replicas = checkers.iter().find(|it| it["checker"] == "replicas");
        assert!(replicas.is_some_and(|it| it["verdict"] == "valid"), "{results}");
        let faults = read(&folder.join("run.json"))["outcome"]["faults"].take();
        assert_eq!(0 < faults["transfer"]["bit"].as_u64().unwrap_or(0), name == "transfer");
        within(Duration::from_secs(10), "its keys are gone", || (keys() == before).then_some(()));
    }
    assert_eq!(cluster.get(1, "mine").as_deref(), Some(&b"stays"[..]));
    let dir = root.path().join("kill");
    let dir = dir.to_str().expect("a plain name");
    let refused = run(&["run", "--endpoint", &endpoint, "--dir", dir, "--nemesis", "kill"]);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(2), "{said}");
    assert!(said.contains("nothing of theirs is broken"), "{said}");
}

#[test]
#[cfg(not(feature = "mutants"))]
fn a_build_that_cannot_be_broken_says_so() {
    let ended = run(&["mutants", "--id", "no-fsync"]);
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(2), "{said}");
    assert!(said.contains("cargo build --features mutants"), "{said}");
    let mut start = Command::new(PROGRAM);
    start.env_clear().env("STEADFAST_MUTANT", "no-fsync");
    let ended = start.args(["start", "--data", "/nonexistent/n1"]).output().expect("it starts");
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(2), "{said}");
    assert!(said.contains("this build has none") && !said.contains("data directory"), "{said}");
}
