//! `steadfast jepsen doctor`: which faults this machine can inject, and what the others need.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::ValueEnum;
use steadfast_cli::command::tool::find;
use steadfast_cli::exit::Exit;
use tokio::time::Instant;

use crate::command::{CommandError, print};
use crate::env::system::{FSFREEZE, STRACE, fail_syncs, is_traced};
use crate::env::{Env, EnvError, Kind, Link, NEEDED, Plan, cannot, clock, heal};
use crate::nemesis::Nemesis;
use crate::workload::Protocol;

/// The long help text.
pub const HELP: &str = "\
Shows which faults can be injected on this machine, and what to install for the others.

Examples:
  steadfast jepsen doctor
  sudo steadfast jepsen doctor

As root, it tests them: it creates two network namespaces and two small file systems, cuts a link,
simulates a power cut, fills and freezes a disk, attaches to a process, and cleans up.
`steadfast jepsen run` reports and skips unavailable faults, and then exits with 13 at best.";

/// Says what can be broken here.
#[derive(Clone, Debug, clap::Args)]
pub struct Doctor {}

impl Doctor {
    /// Prints a line for each fault.
    pub(crate) fn run(&self) -> Result<Exit, CommandError> {
        let found = probe();
        let kind = best(&found);
        let mut lines = vec![match &found.netns {
            None => {
                "netns          available: a network and a disk of its own for each node".to_owned()
            }
            Some(why) => format!("netns          missing: {why}; runs use --env local"),
        }];
        lines.push("local          available: loopback and folders".to_owned());
        for nemesis in Nemesis::value_variants() {
            let name = nemesis.name();
            lines.push(match found.missing(*nemesis, kind) {
                None => format!("{name:<14} available"),
                Some(why) => format!("{name:<14} missing: {why}"),
            });
        }
        print(&lines.join("\n"));
        Ok(Exit::Done)
    }
}

/// The environment, its unsupported faults, and the server binary.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Where.
    pub kind: Kind,
    /// What cannot be broken there.
    pub probe: Probe,
    /// The program.
    pub program: PathBuf,
}

impl Setup {
    /// Finds the program of the nodes, and what can be done here.
    pub(crate) fn find(asked: Option<Kind>) -> Result<Self, CommandError> {
        let program = find("steadfast")?;
        if asked == Some(Kind::Local) {
            return Ok(Self { kind: Kind::Local, probe: Probe::default(), program });
        }
        let probe = probe();
        if let (Some(why), Some(Kind::Netns)) = (&probe.netns, asked) {
            let why = format!("--env netns: {why}; `steadfast jepsen doctor` says more");
            return Err(CommandError::Asked(why));
        }
        Ok(Self { kind: best(&probe), probe, program })
    }

    /// Returns why a fault cannot be done there, if it cannot.
    pub fn missing(&self, nemesis: Nemesis) -> Option<String> {
        self.probe.missing(nemesis, self.kind)
    }
}

/// Returns the default environment.
fn best(found: &Probe) -> Kind {
    if found.netns.is_none() { Kind::Netns } else { Kind::Local }
}

/// How long strace may take to attach.
const ATTACH_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What cannot be done here, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probe {
    /// Why nodes cannot have namespaces and disks of their own.
    pub netns: Option<String>,
    /// Why a fault cannot be done where they have.
    pub faults: BTreeMap<Nemesis, String>,
}

impl Probe {
    /// Returns why a fault cannot be done there, if it cannot.
    pub fn missing(&self, nemesis: Nemesis, kind: Kind) -> Option<String> {
        if nemesis.needs_clock() {
            return clock::library().err().map(|missing| missing.to_string());
        }
        match (kind, &self.netns) {
            (Kind::Local, _) if nemesis.needs_disk() => {
                Some("needs root, and --env netns".to_owned())
            }
            (Kind::Local, _) => None,
            (Kind::Netns, Some(why)) => Some(why.clone()),
            (Kind::Netns, None) => self.faults.get(&nemesis).cloned(),
        }
    }
}

/// Probes this machine by injecting each fault into two namespaces, two disks and a dummy process.
/// Inside a container, installed tools prove little.
///
/// Tries everything that needs privileges.
pub fn probe() -> Probe {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("this machine can make an event queue and a timer");
    let mut found = Probe::default();
    if let Err(error) = runtime.block_on(try_all(&mut found)) {
        found.netns = Some(error.to_string());
    }
    found
}

async fn try_all(found: &mut Probe) -> Result<(), EnvError> {
    if !rustix::process::geteuid().is_root() {
        return Err(EnvError::new("needs root"));
    }
    for tool in NEEDED {
        tool.path()?;
    }
    heal()?;
    let folder = std::env::temp_dir().join(format!("steadfast-doctor-{}", std::process::id()));
    let shown = folder.display();
    fs::create_dir(&folder).map_err(|error| cannot(&format!("{shown} cannot be made"), error))?;
    let plan = Plan {
        kind: Kind::Netns,
        nodes: 2,
        folder: folder.clone(),
        program: "true".into(),
        environment: Vec::new(),
        commit_s: None,
        protocol: Protocol::Http,
    };
    let tried = match Env::make(&plan).await {
        Ok(env) => {
            try_faults(&env, found).await;
            env.remove(false)
        }
        Err(error) => Err(error),
    };
    let removed = fs::remove_dir_all(&folder);
    tried?;
    removed.map_err(|error| cannot(&format!("{shown} stays"), error))
}

/// Breaks each thing once.
async fn try_faults(env: &Env, found: &mut Probe) {
    let mut note = |nemeses: &[Nemesis], tried: Result<(), EnvError>| {
        if let Err(error) = tried {
            let why = error.to_string();
            found.faults.extend(nemeses.iter().map(|nemesis| (*nemesis, why.clone())));
        }
    };
    let (link, disk) = ([Link { from: 1, to: 2 }], &env.disks[0]);
    let cut = async {
        env.cut(&link).await?;
        env.heal(&link).await.map(drop)
    };
    note(&[Nemesis::Partition], cut.await);
    let power = async {
        disk.write_canary().map_err(|error| cannot("a disk cannot be written", error))?;
        match disk.cut().await?.canary_bytes {
            0 => Err(EnvError::new("a disk that lost its power kept what was not synced")),
            _ => Ok(()),
        }
    };
    note(&[Nemesis::PowerCut, Nemesis::PowerCutAll], power.await);
    let full = async {
        disk.fill().await?;
        disk.clear().map_err(|error| cannot("a disk stays full", error))
    };
    note(&[Nemesis::DiskFull], full.await);
    let freeze = async {
        FSFREEZE.path()?;
        disk.freeze().await?;
        disk.thaw().await
    };
    note(&[Nemesis::DiskFreeze], freeze.await);
    note(&[Nemesis::SyncError, Nemesis::SlowSync], try_tracing().await);
}

/// Attaches strace to an idle process.
async fn try_tracing() -> Result<(), EnvError> {
    STRACE.path()?;
    let idle = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
    let idle = idle.map_err(|error| cannot("a process cannot be started", error))?;
    let tracer = fail_syncs(idle.id());
    let deadline = Instant::now() + ATTACH_MAX;
    while !is_traced(idle.id()) && Instant::now() < deadline && tracer.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let traced = is_traced(idle.id());
    // Both fail only if the child has ended, which is what is wanted.
    for mut child in tracer.into_iter().chain([idle]) {
        drop(child.kill());
        drop(child.wait());
    }
    let refused = "strace cannot take hold of a process here: ptrace is not allowed";
    traced.then_some(()).ok_or_else(|| EnvError::new(refused))
}
