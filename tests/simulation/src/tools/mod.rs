//! The commands that move data, run as they are between simulated clusters. A seed draws a [drill](drills), the shapes of
//! its clusters, their faults, what happens to each request, and when a command is killed.

use std::fs;
use std::time::Duration;

use tokio::time::timeout;

use self::drills::Drill;
use self::process::ToolHost;
use self::site::Site;
use crate::seeds::{run_seeds, simulate_or_explain};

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
