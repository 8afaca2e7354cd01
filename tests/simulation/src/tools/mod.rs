//! The commands that move data, run as they are between simulated clusters. A seed draws a [drill](drills), the shapes of
//! its clusters, their faults, what happens to each request, and when a command is killed.

use std::fs;
use std::time::Duration;

use futures_util::future::join;
use tokio::time::{sleep, timeout};

use self::drills::Drill;
use self::process::ToolHost;
use self::site::Site;
use crate::seeds::{run_seeds, simulate_or_explain};
use crate::value::Value;

mod drills;
pub(crate) mod process;
pub(crate) mod site;
mod workload;

const KINDS: [DrillKind; 7] = [
    DrillKind::Standby,
    DrillKind::WholeRestore,
    DrillKind::PartialRestore,
    DrillKind::RestoreIfAbsent,
    DrillKind::Archive,
    DrillKind::Redis,
    DrillKind::Switch,
];
const FIXED_SEEDS: u64 = 14;

#[derive(Clone, Copy, Debug)]
enum DrillKind {
    WholeRestore,
    PartialRestore,
    RestoreIfAbsent,
    Archive,
    Standby,
    Promotion,
    Redis,
    Switch,
}

/// With `killed_at`, that kill is the only fault. Returns whether the command was killed, or else the first violation.
fn run_drill(kind: DrillKind, seed: u64, killed_at: Option<usize>) -> Result<bool, String> {
    let run = async move || {
        let mut drill = Drill::new(seed, killed_at.is_none());
        drill.killed_at = killed_at.or(drill.killed_at);
        match kind {
            DrillKind::WholeRestore => Box::pin(drill.whole_restore()).await,
            DrillKind::PartialRestore => Box::pin(drill.partial_restore(false)).await,
            DrillKind::RestoreIfAbsent => Box::pin(drill.partial_restore(true)).await,
            DrillKind::Archive => Box::pin(drill.archive()).await,
            DrillKind::Standby => Box::pin(drill.standby()).await,
            DrillKind::Promotion => Box::pin(drill.promotion()).await,
            DrillKind::Redis => Box::pin(drill.redis()).await,
            DrillKind::Switch => Box::pin(drill.switch()).await,
        }
        drill.was_killed
    };
    simulate_or_explain(seed, run)
}

#[test]
#[ignore = "slow"]
fn seeds_lose_no_data() {
    run_seeds("tools", FIXED_SEEDS, |seed| {
        let kind = KINDS[usize::try_from(seed % KINDS.len() as u64).expect("there are few")];
        run_drill(kind, seed, None).map(drop).map_err(|violation| format!("{violation}\nin the drill {kind:?}"))
    });
}

#[test]
#[ignore = "slow"]
fn a_kill_at_any_request_and_a_repeat_end_with_equal_data() {
    for kind in [
        DrillKind::WholeRestore,
        DrillKind::PartialRestore,
        DrillKind::RestoreIfAbsent,
        DrillKind::Promotion,
        DrillKind::Switch,
    ] {
        let is_killed_at = |request: &usize| {
            run_drill(kind, 1, Some(*request))
                .unwrap_or_else(|why| panic!("{kind:?}, killed at request {request}: {why}"))
        };
        let requests = (0..).take_while(is_killed_at).count();
        eprintln!("{kind:?} was killed at each of its {requests} requests");
        assert!(7 < requests, "{kind:?} has had too little to do");
    }
}

#[test]
fn a_stream_removes_no_file_while_the_cluster_is_empty() {
    let run = async || {
        let folder = tempfile::tempdir().expect("there is room");
        let place = folder.path().display().to_string();
        let site = Site::start("shards=2 segment_bytes=16777216").await;
        let host = ToolHost::new(1, 0.0, &[("first", &site)]);
        site.commands(&["SET a 1"]).await;
        let stream = ["stream", "--to", &place, "--every", "1s", "--keep", "1s"];
        timeout(Duration::from_millis(500), host.run("first", &stream, None)).await.expect_err("a stream runs on");
        let backup = fs::read_dir(&place).unwrap().next().unwrap().unwrap().path();
        for (command, is_kept) in [("DEL a", true), ("SET a 2", false)] {
            site.commands(&[command]).await;
            timeout(Duration::from_secs(6), host.run("first", &stream, None)).await.expect_err("a stream runs on");
            assert_eq!(backup.exists(), is_kept, "after {command}");
        }
    };
    assert_eq!(simulate_or_explain(1, run), Ok(()));
}

#[test]
fn a_switch_leaves_the_source_open_until_changes_have_followed_a_slow_copy() {
    let run = async || {
        let first = Site::start("seed=1 segment_bytes=16777216").await;
        let second = Site::start("seed=2 segment_bytes=16777216").await;
        // Each key takes a batch, and each batch a sync.
        for number in 0..20 {
            first.commands(&[format!("SETRANGE key{number} 400000 x")]).await;
        }
        second.clients.cluster.machines[0].hardware.disk.set_sync_latency(Duration::from_millis(150));
        let sites = [("first", &first), ("second", &second)];
        let (service, operator) = (ToolHost::new(1, 0.0, &sites), ToolHost::new(2, 0.0, &sites));
        let stream = ["stream", "--to", "http://second", "--every", "30s"];
        let cut_over = ["stream", "--to", "http://second", "--cut-over"];
        let switch = async {
            while second.reads_of_copy(&["DBSIZE"]).await == [Value::Int(0)] {
                sleep(Duration::from_millis(50)).await;
            }
            let write = async {
                sleep(Duration::from_secs(15)).await;
                first.try_commands(&["SET late 1"]).await
            };
            let (ended, written) = join(Box::pin(operator.run("first", &cut_over, None)), Box::pin(write)).await;
            assert!(written.is_some(), "the source was closed right after the copy");
            assert_eq!(ended, Some(Ok(())));
        };
        let (ended, ()) = join(Box::pin(service.run("first", &stream, None)), Box::pin(switch)).await;
        assert_eq!(ended, Some(Ok(())));
        assert!(second.commands(&["EXISTS late"]).await == [Value::Int(1)], "the standby lacks a write");
    };
    assert_eq!(simulate_or_explain(1, run), Ok(()));
}
