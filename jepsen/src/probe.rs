//! Finds out which faults this machine can inject.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::time::Instant;

use crate::env::system::{FSFREEZE, STRACE, inject_sync_failures, is_traced, kill_and_wait};
use crate::env::{
    DirectedLink, JepsenEnvironmentKind, JepsenEnvironmentSpec, NETNS_REQUIRED_TOOLS, TestEnvironment,
    TestEnvironmentError, clean_up_earlier_runs, clock, env_error,
};
use crate::nemesis::FaultKind;

/// The environment, its unsupported faults, and the server binary.
#[derive(Clone, Debug)]
pub(crate) struct HarnessSetup {
    pub(crate) environment: JepsenEnvironmentKind,
    pub(crate) support: UnsupportedFaultReasons,
    pub(crate) program: PathBuf,
}

impl HarnessSetup {
    pub(crate) fn why_unsupported(&self, nemesis: FaultKind) -> Option<String> {
        self.support.why_unsupported(nemesis, self.environment)
    }
}

const STRACE_ATTACH_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The faults that this machine cannot inject, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnsupportedFaultReasons {
    /// Why nodes cannot have namespaces and disks of their own.
    pub(crate) netns: Option<String>,
    /// Why a fault is unsupported even where nodes have namespaces and disks of their own.
    pub(crate) faults: BTreeMap<FaultKind, String>,
    /// Why strace cannot attach to a node, as it must to stall one that has no disk of its own.
    pub(crate) strace: Option<String>,
}

impl UnsupportedFaultReasons {
    pub(crate) fn why_unsupported(&self, nemesis: FaultKind, kind: JepsenEnvironmentKind) -> Option<String> {
        if nemesis.needs_fake_clock() {
            return clock::find_libfaketime().err().map(|missing| missing.to_string());
        }
        match (kind, &self.netns) {
            (JepsenEnvironmentKind::Local, _) if nemesis.needs_private_disk() => {
                Some("needs root, and --env netns".to_owned())
            }
            (JepsenEnvironmentKind::Local, _) if nemesis == FaultKind::DiskStall => self.strace.clone(),
            (JepsenEnvironmentKind::Local, _) => None,
            (JepsenEnvironmentKind::Netns, Some(why)) => Some(why.clone()),
            (JepsenEnvironmentKind::Netns, None) => self.faults.get(&nemesis).cloned(),
        }
    }
}

/// Probes this machine by injecting each fault into two namespaces, two disks and a dummy process.
/// Inside a container, installed tools prove little.
pub(crate) fn probe_fault_support() -> UnsupportedFaultReasons {
    let mut found = probe_local_fault_support();
    if let Err(error) = block_on(probe_privileged_faults(&mut found)) {
        found.netns = Some(error.to_string());
    }
    found
}

/// Probes only what nodes on loopback need.
pub(crate) fn probe_local_fault_support() -> UnsupportedFaultReasons {
    let strace = block_on(try_strace_attach()).err().map(|error| error.to_string());
    UnsupportedFaultReasons { strace, ..UnsupportedFaultReasons::default() }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("this machine can make an event queue and a timer").block_on(work)
}

async fn probe_privileged_faults(found: &mut UnsupportedFaultReasons) -> Result<(), TestEnvironmentError> {
    if !rustix::process::geteuid().is_root() {
        return Err(TestEnvironmentError::new("needs root"));
    }
    for tool in NETNS_REQUIRED_TOOLS {
        tool.find_path()?;
    }
    clean_up_earlier_runs()?;
    let folder = std::env::temp_dir().join(format!("steadfast-doctor-{}", std::process::id()));
    let shown = folder.display();
    fs::create_dir(&folder).map_err(|error| env_error(&format!("{shown} cannot be made"), error))?;
    let plan = JepsenEnvironmentSpec {
        kind: JepsenEnvironmentKind::Netns,
        nodes: 2,
        folder: folder.clone(),
        program: "true".into(),
        environment: Vec::new(),
        journal_commit_s: None,
        protocols: Vec::new(),
    };
    let tried = match TestEnvironment::create(&plan).await {
        Ok(mut env) => {
            try_each_fault(&mut env, found).await;
            env.tear_down(false)
        }
        Err(error) => Err(error),
    };
    let removed = fs::remove_dir_all(&folder);
    tried?;
    removed.map_err(|error| env_error(&format!("{shown} stays"), error))
}

async fn try_each_fault(env: &mut TestEnvironment, found: &mut UnsupportedFaultReasons) {
    let strace = found.strace.as_deref().map_or(Ok(()), |why| Err(TestEnvironmentError::new(why)));
    let mut note = |nemeses: &[FaultKind], tried: Result<(), TestEnvironmentError>| {
        if let Err(error) = tried {
            let why = error.to_string();
            found.faults.extend(nemeses.iter().map(|nemesis| (*nemesis, why.clone())));
        }
    };
    let link = [DirectedLink { from: 1, to: 2 }];
    let slow = async {
        env.delay_links(&link, Duration::ZERO).await?;
        env.end_delay_count_delayed(&link).await.map(drop)
    };
    note(&[FaultKind::SlowLink], slow.await);
    let disk = &env.disks[0];
    let cut = async {
        env.cut_links(&link).await?;
        env.restore_links_count_dropped(&link).await.map(drop)
    };
    note(&[FaultKind::Partition], cut.await);
    let power = async {
        disk.write_unsynced_canary_file().map_err(|error| env_error("a disk cannot be written", error))?;
        match disk.cut_power().await?.canary_bytes {
            0 => Err(TestEnvironmentError::new("a disk that lost its power kept what was not synced")),
            _ => Ok(()),
        }
    };
    note(&[FaultKind::PowerCut, FaultKind::PowerCutAll], power.await);
    let full = async {
        disk.fill_up().await?;
        disk.remove_ballast().map_err(|error| env_error("a disk stays full", error))
    };
    note(&[FaultKind::DiskFull], full.await);
    let freeze = async {
        FSFREEZE.find_path()?;
        disk.freeze().await?;
        disk.thaw()
    };
    note(&[FaultKind::DiskFreeze, FaultKind::DiskStall], freeze.await);
    note(&[FaultKind::SyncError, FaultKind::SlowSync], strace);
}

/// Attaches strace to an idle process.
async fn try_strace_attach() -> Result<(), TestEnvironmentError> {
    STRACE.find_path()?;
    let idle = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
    let idle = idle.map_err(|error| env_error("a process cannot be started", error))?;
    let tracer = inject_sync_failures(idle.id());
    let deadline = Instant::now() + STRACE_ATTACH_TIMEOUT;
    while !is_traced(idle.id()) && Instant::now() < deadline && tracer.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let traced = is_traced(idle.id());
    tracer.into_iter().chain([idle]).for_each(kill_and_wait);
    let refused = "strace cannot take hold of a process here: ptrace is not allowed";
    traced.then_some(()).ok_or_else(|| TestEnvironmentError::new(refused))
}
