//! The fault-injection harness, as `steadfast jepsen` runs it.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::eventually_within;
use crate::harness::{ProcessCluster, acquire_exclusive_permit, acquire_shared_permit};
use crate::process::PROGRAM;

fn jepsen_command(arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").arg("jepsen").args(arguments);
    command.stdin(Stdio::null());
    command
}

fn run_jepsen(arguments: &[&str]) -> Output {
    jepsen_command(arguments).output().expect("the program starts")
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).expect("the run wrote it")).expect("it is JSON")
}

/// Returns the processes whose command line names this folder.
fn processes_in(folder: &Path) -> Vec<String> {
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
fn assert_run_passed(ended: &Output, folder: &Path) {
    let said = String::from_utf8_lossy(&ended.stderr);
    println!("{said}");
    let results = read_json(&folder.join("results.json"));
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
#[ignore = "slow"]
fn a_jepsen_run_injects_faults_heals_and_verifies() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    let common = ["run", "--env", "local", "--dir", dir, "--seed", "5", "--concurrency", "6"];
    let faults = ["--nemesis", "kill,pause,partition,transfer", "--time", "15s", "--shards", "2"];
    let ended = run_jepsen(&[&common[..], &faults].concat());
    assert_run_passed(&ended, &folder);
    let outcome = read_json(&folder.join("run.json"))["outcome"].take();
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
    let schedule = read_json(&folder.join("schedule.json"));
    assert_eq!(schedule["steps"].as_array().map(Vec::len), Some(count("\"f\":\"fault\"")));
    assert_eq!(processes_in(&folder), [""; 0]);

    let results = read_json(&folder.join("results.json"));
    std::fs::remove_file(folder.join("results.json")).expect("it is there");
    let again = run_jepsen(&["check", dir, "-o", "json"]);
    assert_eq!(again.status.code(), ended.status.code());
    assert_eq!(read_json(&folder.join("results.json"))["verdict"], results["verdict"]);
    let printed: Value = serde_json::from_slice(&again.stdout).expect("it is JSON");
    assert_eq!(printed["operations"], results["operations"]);
    assert!(run_jepsen(&["export", dir]).status.success());
    let edn = std::fs::read_to_string(folder.join("history.edn")).expect("an export");
    // The end marker of a history is not a Knossos event.
    assert_eq!(edn.lines().count() + 1, history.lines().count());
}

/// The second node's log is damaged where it was durable: it must stop, and that does not count as a failure.
#[test]
#[ignore = "slow"]
fn node_stopping_on_a_corrupt_log_does_not_fail_the_jepsen_run() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let (folder, schedule) = (root.path().join("run"), root.path().join("schedule.json"));
    let dir = folder.to_str().expect("a plain name");
    let steps = r#"{"seed":1,"steps":[{"at_ms":500,"lasts_ms":200,"name":"bit-flip",
        "whom":{"node":2},"part":"header"}]}"#;
    std::fs::write(&schedule, steps).expect("there is room for a file");
    let schedule = schedule.to_str().expect("a plain name");
    let common = ["run", "--env", "local", "--dir", dir, "--shards", "2", "--concurrency", "6"];
    let ended = run_jepsen(&[&common[..], &["--schedule", schedule, "--time", "4s"]].concat());
    assert_run_passed(&ended, &folder);
    let outcome = read_json(&folder.join("run.json"))["outcome"].take();
    let refused = outcome["refused"][0].as_str().expect("it refused");
    assert!(refused.starts_with("n2 ") && refused.contains("is damaged"), "{outcome}");
    assert_eq!(outcome["ended"], serde_json::json!([]), "{outcome}");
    assert!(outcome["served_after_ms"].is_u64(), "{outcome}");
    let history = std::fs::read_to_string(folder.join("history.jsonl")).expect("a history");
    assert!(history.contains("\"then\":\"refused as it must\""), "{history}");
    assert_eq!(processes_in(&folder), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn interrupted_jepsen_run_leaves_no_process() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    for signal in [Signal::INT, Signal::KILL] {
        drop(std::fs::remove_dir_all(&folder));
        let flags = ["run", "--env", "local", "--dir", dir, "--shards", "1", "--nemesis", "none"];
        let mut child = jepsen_command(&flags).stderr(Stdio::null()).spawn().expect("the program starts");
        let timeout = Duration::from_secs(30);
        eventually_within(timeout, "it runs", || folder.join("history.jsonl").exists().then_some(()));
        assert_eq!(processes_in(&folder).len(), 3);
        kill_process(Pid::from_child(&child), signal).expect("it is a child of ours");
        let ended = child.wait().expect("it is a child of ours");
        assert!(!ended.success(), "{ended}");
        eventually_within(timeout, "its nodes are gone", || processes_in(&folder).is_empty().then_some(()));
    }
}

#[test]
#[ignore = "needs root, loop devices and iproute2"]
fn power_cuts_lose_nothing_and_the_run_cleans_up() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    let common = ["run", "--env", "netns", "--dir", dir, "--seed", "2", "--commit", "300"];
    let faults = ["--workload", "set", "--nemesis", "power-cut,power-cut-all", "--time", "12s"];
    let ended = run_jepsen(&[&common[..], &faults].concat());
    assert_run_passed(&ended, &folder);
    let results = read_json(&folder.join("results.json"));
    let mut checkers = results["checkers"].as_array().expect("a list").iter();
    let set = checkers.find(|it| it["checker"] == "set").expect("it is judged as a set");
    assert_eq!(set["verdict"], "valid", "{results}");
    let faults = read_json(&folder.join("run.json"))["outcome"]["faults"].take();
    for nemesis in ["power-cut", "power-cut-all"] {
        assert!(0 < faults[nemesis]["bit"].as_u64().expect("it was tried"), "{faults}");
    }
    let mounts = std::fs::read_to_string("/proc/self/mounts").expect("it is there");
    assert!(!mounts.contains(dir), "{mounts}");
    assert_eq!(processes_in(&folder), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn jepsen_doctor_lists_every_fault_and_cleans_up() {
    let _turn = acquire_shared_permit();
    let mut doctor = jepsen_command(&["doctor"]);
    let doctor = doctor.stdout(Stdio::piped()).spawn().expect("the program starts");
    let name = format!("sj{:x}", doctor.id());
    let folder = std::env::temp_dir().join(format!("steadfast-doctor-{}", doctor.id()));
    let ended = doctor.wait_with_output().expect("it is a child of ours");
    let said = String::from_utf8_lossy(&ended.stdout);
    println!("{said}");
    assert!(ended.status.success(), "{}", ended.status);
    for name in
        ["kill", "partition", "power-cut", "disk-freeze", "disk-stall", "slow-link", "clock-jump", "netns", "local"]
    {
        assert!(said.lines().any(|line| line.starts_with(name)), "{name} is missing in: {said}");
    }
    assert_eq!(resources_of_run(&name), [""; 0]);
    assert!(!folder.exists());
}

/// Returns the namespaces, links and ledgers of a run, by the name that it gives them.
fn resources_of_run(name: &str) -> Vec<String> {
    let folders = ["/run/netns", "/sys/class/net", "/run/steadfast-jepsen"];
    let entries = folders.iter().filter_map(|folder| std::fs::read_dir(folder).ok()).flatten();
    let names = entries.flatten().map(|entry| entry.path().display().to_string());
    names.filter(|path| path.rsplit('/').next().is_some_and(|last| last.starts_with(name))).collect()
}

#[test]
#[ignore = "needs root, loop devices and iproute2"]
fn leftovers_of_a_killed_jepsen_run_are_cleaned_by_the_next() {
    // Another run would heal it first.
    let _turn = acquire_exclusive_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    let mounts = || std::fs::read_to_string("/proc/self/mounts").expect("it is there");
    for signal in [Signal::KILL, Signal::INT] {
        drop(std::fs::remove_dir_all(&folder));
        let flags = ["run", "--env", "netns", "--dir", dir, "--shards", "1", "--nemesis", "none"];
        let mut child = jepsen_command(&flags).stderr(Stdio::null()).spawn().expect("the program starts");
        let name = format!("sj{:x}", child.id());
        let timeout = Duration::from_secs(60);
        eventually_within(timeout, "it runs", || folder.join("history.jsonl").exists().then_some(()));
        assert!(!resources_of_run(&name).is_empty() && mounts().contains(dir));
        kill_process(Pid::from_child(&child), signal).expect("it is a child of ours");
        let ended = child.wait().expect("it is a child of ours");
        assert!(!ended.success(), "{ended}");
        eventually_within(timeout, "its nodes are gone", || processes_in(&folder).is_empty().then_some(()));
        if signal == Signal::KILL {
            assert!(!resources_of_run(&name).is_empty(), "nobody was there to remove it");
            assert!(run_jepsen(&["doctor"]).status.success());
        }
        assert_eq!(resources_of_run(&name), [""; 0]);
        assert!(!mounts().contains(dir), "{}", mounts());
    }
}

#[test]
#[ignore = "slow"]
fn skipped_requested_fault_fails_the_jepsen_run() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let folder = root.path().join("run");
    let dir = folder.to_str().expect("a plain name");
    let flags = ["run", "-q", "--env", "local", "--dir", dir, "--shards", "1", "--time", "1s"];
    let ended = run_jepsen(&[&flags[..], &["--nemesis", "power-cut"]].concat());
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(13), "{said}");
    assert!(said.contains("power-cut: needs root, and --env netns"), "{said}");
    assert!(!said.contains("operations ok"), "it was to be quiet: {said}");
    // Checking it again gives the same verdict.
    let again = run_jepsen(&["check", dir]);
    assert_eq!(again.status.code(), Some(13));
    let found = String::from_utf8_lossy(&again.stdout);
    assert!(found.contains("power-cut with evidence: 0 where 1 are the least"), "{found}");
}

#[test]
#[ignore = "slow"]
fn jepsen_tests_an_existing_cluster_and_leaves_its_keys_unchanged() {
    let cluster = ProcessCluster::bootstrap_shards("", 2);
    cluster.put(0, "mine", b"stays");
    // Node 0 counts it then, whoever leads.
    cluster.assert_replicas_equal();
    let keys = || {
        let view = cluster.cluster_view(0).expect("it answers");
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
        let ended = run_jepsen(&[&common[..], &["--concurrency", "6"], faults].concat());
        assert_run_passed(&ended, &folder);
        let results = read_json(&folder.join("results.json"));
        let checkers = results["checkers"].as_array().expect("a list");
        // The others are known from the one that was named.
        let replicas = checkers.iter().find(|it| it["checker"] == "replicas");
        assert!(replicas.is_some_and(|it| it["verdict"] == "valid"), "{results}");
        let faults = read_json(&folder.join("run.json"))["outcome"]["faults"].take();
        assert_eq!(0 < faults["transfer"]["bit"].as_u64().unwrap_or(0), name == "transfer");
        eventually_within(Duration::from_secs(10), "its keys are gone", || (keys() == before).then_some(()));
    }
    assert_eq!(cluster.get(1, "mine").as_deref(), Some(&b"stays"[..]));
    let dir = root.path().join("kill");
    let dir = dir.to_str().expect("a plain name");
    let refused = run_jepsen(&["run", "--endpoint", &endpoint, "--dir", dir, "--nemesis", "kill"]);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(2), "{said}");
    assert!(said.contains("nothing of theirs is broken"), "{said}");
}

#[test]
#[cfg(not(feature = "mutants"))]
fn a_build_without_mutants_refuses_to_run_them() {
    let ended = run_jepsen(&["mutants", "--id", "no-fsync"]);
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
