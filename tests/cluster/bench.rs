//! The load generator, as `steadfast bench` runs it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::dev::DevProcess;
use crate::eventually;
use crate::harness::acquire_shared_permit;
use crate::process::PROGRAM;

fn bench_command(arguments: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.env("STEADFAST_SEGMENT_BYTES", "16MiB").stdin(Stdio::null());
    command.arg("bench").args(arguments.split(' '));
    command
}

#[test]
#[ignore = "slow"]
fn bench_succeeds_over_each_protocol_and_route() {
    let mut dev = DevProcess::start_steady();
    dev.wait_until_up();
    for (how, ports) in [
        ("http --route any", 0),
        ("http --route leader", 0),
        ("redis --route any --depth 8", 200),
        ("redis --route leader --zipf 0.99", 300),
        ("memcached --depth 8", 400),
    ] {
        let node = |n| format!("127.0.0.1:{}", dev.base_port + ports + n);
        let nodes = [1, 2, 3].map(node).join(",");
        let load = "--requests 500 --warm-up 0s --keys 100 --connections 4 --reads 0.5 -o json";
        let ended = bench_command(&format!("--endpoint {nodes} --protocol {how} {load}")).output();
        let ended = ended.expect("the program starts");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success(), "{how}: {said}");
        let report: serde_json::Value = serde_json::from_slice(&ended.stdout).expect("JSON");
        assert_eq!(report["all"]["count"], 500, "{how}: {report}");
        assert_eq!(report["failures"], serde_json::json!([]), "{how}");
    }
    let near = format!("near-cache --endpoint 127.0.0.1:{} --keys 100 --time 200ms -o json", dev.base_port + 1);
    let ended = bench_command(&near).output().expect("the program starts");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    let report: serde_json::Value = serde_json::from_slice(&ended.stdout).expect("JSON");
    assert!(report["hit_ratio"].is_number(), "{report}");
    dev.send_signal(Signal::INT);
    assert!(dev.wait_for_exit().success());
}

#[test]
#[ignore = "slow"]
fn bench_compare_succeeds_over_tls() {
    let _turn = acquire_shared_permit();
    let loads = "--only http-get-1,redis-zadd,redis-eval --rounds 1 --time 1s --keys 20";
    let dir = env!("CARGO_TARGET_TMPDIR");
    let with = "--with steadfast:tls=true,nodes=1,shards=1,threads=1";
    let mut compare = bench_command(&format!("compare {with} {loads} -o json --dir {dir}"));
    // A node would refuse this value, if it overrode the named one.
    let ended = compare.env("STEADFAST_THREADS", "0").output();
    let ended = ended.expect("the program starts");
    assert!(ended.status.success(), "{ended:?}");
    let report: serde_json::Value = serde_json::from_slice(&ended.stdout).expect("JSON");
    for row in 0..3 {
        assert!(Some(0) < report["rows"][row]["rounds"][0]["answers"].as_u64(), "{report}");
    }
}

#[test]
#[ignore = "slow"]
fn bench_compare_refuses_a_mistyped_setting() {
    let dir = env!("CARGO_TARGET_TMPDIR");
    let ended =
        bench_command(&format!("compare --with steadfast:nodes=1,thread=1 --only redis-get --dir {dir}")).output();
    let ended = ended.expect("the program starts");
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && said.contains("did you mean `threads`?"), "{said}");
}

#[test]
#[ignore = "slow"]
fn killed_bench_compare_leaves_no_processes_or_files() {
    let _turn = acquire_shared_permit();
    // On a real disk, which the temporary directory may not be.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let path = folder.path().to_str().expect("a plain name");
    let mut compare = bench_command(&format!("compare --only http-put --time 1h --dir {path}"));
    let mut compare = compare.stderr(Stdio::piped()).spawn().expect("the program starts");
    let mut said = BufReader::new(compare.stderr.take().expect("it is piped")).lines();
    assert!(said.any(|line| line.is_ok_and(|line| line.starts_with("filling"))), "it starts nodes");
    assert!(count_processes_in(path) >= 4, "three nodes, and who holds the directory");
    compare.kill().expect("it runs");
    compare.wait().expect("it was killed");
    eventually("the nodes and their directory are gone", || {
        let is_empty = fs::read_dir(path).expect("it is ours").next().is_none();
        (is_empty && count_processes_in(path) == 0).then_some(())
    });
}

/// Returns how many processes name this folder on their command lines.
fn count_processes_in(folder: &str) -> usize {
    let processes = fs::read_dir("/proc").expect("it is there").flatten();
    let lines = processes.filter_map(|it| fs::read(it.path().join("cmdline")).ok());
    lines.filter(|line| String::from_utf8_lossy(line).contains(folder)).count()
}
