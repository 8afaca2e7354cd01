//! The temporary directory in which servers are started, and its disk.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use steadfast_cli::launch::{ScratchDir, ServerStartupWaitError, block_until_ready};

use super::process::{BenchServerProcess, self_subcommand};
use super::zones::{PROBE_TIME, ZoneDelays};
use crate::clock;
use crate::error::BenchError;
use crate::numbers::sanitize_for_terminal;
use crate::tally::new_latency_histogram;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// tmpfs and ramfs.
const IN_MEMORY_FS_TYPES: [i64; 2] = [0x0102_1994, 0x8584_58f6];

#[derive(Debug)]
pub(crate) struct BenchScratchSpace<'a> {
    scratch: ScratchDir,
    pub(crate) delays: ZoneDelays,
    /// Set to interrupt everything.
    pub(crate) stop: &'a AtomicBool,
}

/// How long the disk takes for a sync.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct DiskSyncProbePercentiles {
    pub(crate) sync_p50_us: f64,
    pub(crate) sync_p99_us: f64,
}

impl<'a> BenchScratchSpace<'a> {
    /// Makes a directory in `parent`, which must be on a disk.
    pub(crate) fn new(parent: &Path, stop: &'a AtomicBool) -> Result<Self, BenchError> {
        let scratch =
            ScratchDir::create_via_cleanup_process(self_subcommand("scratch").arg(parent)).map_err(|error| {
                let what = format!("cannot create a directory in {}: {error}", parent.display());
                BenchError::usage(what, "choose a writable one with --dir DIR")
            })?;
        let kind = rustix::fs::statfs(scratch.path()).map(|it| it.f_type);
        if kind.is_ok_and(|kind| IN_MEMORY_FS_TYPES.contains(&kind)) {
            let what = format!("{} is in memory, so no write would wait for a disk", parent.display());
            return Err(BenchError::usage(what, "choose a directory on a disk with --dir DIR"));
        }
        Ok(Self { scratch, delays: ZoneDelays::default(), stop })
    }

    /// Measures how long a sync takes a server.
    pub(crate) fn measure_disk_sync(&self) -> Result<DiskSyncProbePercentiles, BenchError> {
        if self.delays.sync_time.is_none() {
            return probe_syncs(self.scratch.path());
        }
        let mut probe = self_subcommand("probe-syncs");
        probe.arg(self.scratch.path());
        let failed = |why: &str| {
            let what = format!("strace cannot delay syncs: {}", sanitize_for_terminal(why.trim()));
            BenchError::usage(what, "install strace and allow ptrace, or leave out --sync-time")
        };
        let ended = self.delays.with_slow_syncs(probe).output().map_err(|error| failed(&error.to_string()))?;
        serde_json::from_slice(&ended.stdout).map_err(|_no_result| failed(&String::from_utf8_lossy(&ended.stderr)))
    }

    /// Returns the addresses at which servers reach each other, given those at which they listen.
    pub(super) fn relays_to(&self, addresses: &[SocketAddr]) -> Result<Vec<SocketAddr>, BenchError> {
        let relays: io::Result<_> = addresses.iter().map(|address| self.delays.relay_to(*address)).collect();
        relays.map_err(|error| BenchError::unexpected(format!("a relay cannot start: {error}"), "try again"))
    }

    /// Starts a server whose files are in `folder`.
    pub(super) fn start(
        &self,
        name: String,
        command: Command,
        folder: &Path,
    ) -> Result<BenchServerProcess, BenchError> {
        BenchServerProcess::start(name, self.delays.with_slow_syncs(command), folder)
    }

    pub(super) fn server_dir(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name.replace([' ', '/', ':', ','], "-"))
    }

    /// Polls until `probe` succeeds. Fails if a server exits, on timeout, or if interrupted.
    pub(super) fn wait_until(
        &self,
        servers: &mut [BenchServerProcess],
        what: &str,
        mut probe: impl FnMut() -> Result<(), String>,
    ) -> Result<(), BenchError> {
        let processes: Vec<_> = servers.iter().map(|server| &server.process).collect();
        let probe = || if self.stop.load(Ordering::Relaxed) { Ok(()) } else { probe() };
        match block_until_ready(&processes, STARTUP_TIMEOUT, probe) {
            Ok(()) => self.check_interrupted(),
            Err(ServerStartupWaitError::Exited) => {
                Err(servers.iter_mut().find_map(BenchServerProcess::error_if_exited).expect("one has exited"))
            }
            Err(ServerStartupWaitError::TimedOut(missing)) => Err(BenchError::unavailable(
                format!("{what}, but not within {} s: {missing}", STARTUP_TIMEOUT.as_secs()),
                "check whether the machine is busy, then try again",
            )),
        }
    }

    pub(crate) fn check_interrupted(&self) -> Result<(), BenchError> {
        if self.stop.load(Ordering::Relaxed) {
            let next = "run it again; all servers that it started were stopped";
            return Err(BenchError::unexpected("interrupted", next));
        }
        Ok(())
    }
}

/// Measures how long the disk under `dir` takes for a sync of 4 KiB in a file that is there already, as a log does it.
pub(crate) fn probe_syncs(dir: &Path) -> Result<DiskSyncProbePercentiles, BenchError> {
    const BLOCK_BYTES: usize = 4096;
    const BLOCKS: u64 = 1_000;
    let path = dir.join("probe");
    let probe = || {
        let file = File::create(&path)?;
        for block in 0..BLOCKS {
            file.write_all_at(&[0; BLOCK_BYTES], block * BLOCK_BYTES as u64)?;
        }
        file.sync_all()?;
        let (mut times, end) = (new_latency_histogram(), clock::now() + PROBE_TIME);
        for block in (0..BLOCKS).take_while(|_| clock::now() < end) {
            file.write_all_at(&[1; BLOCK_BYTES], block * BLOCK_BYTES as u64)?;
            let before = clock::now();
            file.sync_data()?;
            times.saturating_record(clock::now() - before);
        }
        std::fs::remove_file(&path)?;
        Ok(times)
    };
    let times = probe().map_err(|error: io::Error| {
        let what = format!("I/O error under {}: {error}", dir.display());
        BenchError::unexpected(what, "choose a directory on another disk with --dir DIR")
    })?;
    let us = |quantile| times.value_at_quantile(quantile) as f64 / 1e3;
    Ok(DiskSyncProbePercentiles { sync_p50_us: us(0.5), sync_p99_us: us(0.99) })
}
