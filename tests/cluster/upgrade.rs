//! Rolling upgrades from released builds to this one, and rollbacks.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use rustix::process::Signal;

use crate::bulk::state_of;
use crate::harness::{Cluster, SMALL};
use crate::http::Answer;
use crate::load::{Load, Plan};
use crate::process::PROGRAM;
use crate::stops::{STOP_MAX, only_turned_away};
use crate::{eventually, seed};

/// Shards besides the meta shard: each node leads some.
const SHARDS: u32 = 6;
/// Writes in each state of the cluster.
const WRITES: usize = 200;

/// Returns the released builds, packed, where they lie beside the repository.
fn released() -> Vec<PathBuf> {
    let beside = || OsString::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../shared/released"));
    let folder = std::env::var_os("STEADFAST_TEST_RELEASED").unwrap_or_else(beside);
    let files = fs::read_dir(&folder).into_iter().flatten();
    let files = files.map(|file| file.expect("the folder can be read").path());
    let builds: Vec<_> =
        files.filter(|it| it.to_string_lossy().ends_with("-steadfast.xz")).collect();
    if builds.is_empty() {
        println!("SKIPPED, NOT PASSED: no released build in {}", folder.display());
    }
    builds
}

fn unpack(packed: &Path, to: &Path) {
    let file = File::create(to).expect("a temporary directory");
    let unpacked = Command::new("xz").arg("-dc").arg(packed).stdout(file).status();
    assert!(unpacked.expect("xz is installed").success(), "{}", packed.display());
    fs::set_permissions(to, Permissions::from_mode(0o755)).expect("it is there");
}

/// Restarts a node as another build, under load.
fn exchange(cluster: &mut Cluster, load: &Load, node: usize, program: &Path) {
    load.wait_for(WRITES);
    let asked = Instant::now();
    cluster.nodes[node].signal(Signal::TERM);
    let gap = load.first_after(asked);
    let ended = cluster.nodes[node].wait_exit(STOP_MAX);
    assert!(ended.success(), "{ended}");
    program.clone_into(&mut cluster.nodes[node].program);
    cluster.nodes[node].start();
    cluster.wait_ready();
    println!("node {} runs {}; first write after {gap:?}", node + 1, program.display());
    load.wait_for(WRITES);
}

/// Sets a key by a command, which only today's build knows.
fn command(cluster: &Cluster, node: usize) -> Answer {
    let json = [("Content-Type", "application/json")];
    let mut client = cluster.client(node);
    let words = br#"["SET", "by-command", "v"]"#;
    client.send("POST", "/v1/command?timeout=1s", &json, words).expect("an answer")
}

#[test]
fn released_builds_are_replaced_under_load_one_by_one() {
    for packed in released() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let old = folder.path().join("steadfast");
        unpack(&packed, &old);
        let new = Path::new(PROGRAM);
        let mut cluster = Cluster::start_as(&old, SMALL).founded(SHARDS);
        let load = Load::start(&cluster, seed(), Plan::default());
        // The first node is rolled back once, to show that an operator can.
        for (node, program) in [(0, new), (0, &old), (0, new), (1, new)] {
            exchange(&mut cluster, &load, node, program);
        }
        let answer = command(&cluster, 0);
        assert_eq!((answer.status, &*answer.code()), (503, "old-release"), "{}", answer.text());
        exchange(&mut cluster, &load, 2, new);
        eventually("every node knows commands", || {
            (command(&cluster, 0).status == 200).then_some(())
        });
        // Clients have noticed no more than at a restart.
        only_turned_away(&load.finish(&cluster));
        cluster.check_equal();
        assert_eq!(cluster.get(1, "by-command").as_deref(), Some(&b"v"[..]));

        cluster.nodes[0].stop();
        let node = &mut cluster.nodes[0];
        let before = state_of(&node.data);
        old.clone_into(&mut node.program);
        node.refuses(&["written by a later build", "nothing was changed"]);
        assert!(state_of(&node.data) == before, "what it refuses it leaves alone");
        new.clone_into(&mut node.program);
        node.start();
        cluster.wait_ready();
        cluster.check_equal();
    }
}
