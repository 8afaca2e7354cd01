//! A node finds its damaged files while it runs, and replaces them before a restart needs them.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::eventually;
use crate::harness::{ProcessCluster, STEADY};

const MARKER: &[u8] = b"a value that is easy to find";

fn files_below(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    entries.flat_map(|entry| files_below(&entry.expect("it is listed").path())).collect()
}

fn damage_marker_below(directory: &Path) {
    let damage = |path: PathBuf| {
        // It was written early.
        let mut start = vec![0; 1 << 20];
        let file = fs::File::options().read(true).write(true).open(path).ok()?;
        file.read_at(&mut start, 0).ok()?;
        let offset = start.windows(MARKER.len()).position(|bytes| bytes == MARKER)?;
        file.write_all_at(b"A", offset as u64).ok()
    };
    assert_ne!(files_below(directory).into_iter().filter_map(damage).count(), 0, "{}", directory.display());
}

#[test]
#[ignore = "slow"]
fn damaged_snapshot_and_log_are_found_and_replaced_before_a_restart() {
    let mut cluster = ProcessCluster::bootstrap(&format!("{STEADY}scrub_interval_ms = 600\n"));
    cluster.put(0, "marked", MARKER);
    cluster.assert_replicas_equal();
    let (node, data) = (&cluster.nodes[1], &cluster.nodes[1].data);
    let wait_for =
        |name: &str| eventually(name, || (0 < node.metric(&format!("steadfast_scrub_{name}_total"))).then_some(()));
    wait_for("agreements");
    assert_eq!(
        cluster.client(1).send("POST", "/v1/shards/1/snapshot?timeout=20s", &[], b"").expect("it answers").status,
        200
    );
    damage_marker_below(&data.join("snapshots"));
    wait_for("damaged_snapshots");

    damage_marker_below(&data.join("log"));
    wait_for("damaged_logs");
    eventually("the damaged segment is no longer needed", || {
        node.log_output().contains("snapshots have replaced the retired part of the log").then_some(())
    });
    assert_eq!(node.metric("steadfast_scrub_divergences_total"), 0);
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.wait_ready();
    cluster.assert_replicas_equal();
}
