//! External tools with their Debian packages, and the ledger of what they create outside a run's
//! folder.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::env::process::ProcessIdentity;
use crate::env::{TestEnvironmentError, env_error};
use crate::history::Stopwatch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequiredHostProgram {
    pub(crate) name: &'static str,
    pub(crate) package: &'static str,
}

/// Links, addresses and namespaces.
pub(crate) const IP: RequiredHostProgram = RequiredHostProgram { name: "ip", package: "iproute2" };
/// Rules for packets.
pub(crate) const TC: RequiredHostProgram = RequiredHostProgram { name: "tc", package: "iproute2" };
/// Starts a program in a namespace.
pub(crate) const NSENTER: RequiredHostProgram = RequiredHostProgram { name: "nsenter", package: "util-linux" };
/// Makes a file system.
pub(crate) const MKFS: RequiredHostProgram = RequiredHostProgram { name: "mkfs.ext4", package: "e2fsprogs" };
/// Mounts a file system, through a loop device that goes with the mount.
pub(crate) const MOUNT: RequiredHostProgram = RequiredHostProgram { name: "mount", package: "mount" };
pub(crate) const UMOUNT: RequiredHostProgram = RequiredHostProgram { name: "umount", package: "mount" };
/// Lists and frees loop devices.
pub(crate) const LOSETUP: RequiredHostProgram = RequiredHostProgram { name: "losetup", package: "mount" };
/// Keeps a file system from writing.
pub(crate) const FSFREEZE: RequiredHostProgram = RequiredHostProgram { name: "fsfreeze", package: "util-linux" };
/// Lets system calls fail.
pub(crate) const STRACE: RequiredHostProgram = RequiredHostProgram { name: "strace", package: "strace" };

/// Where tools for administrators are, also where `PATH` does not say so.
const SBIN_DIRS: [&str; 4] = ["/usr/sbin", "/sbin", "/usr/bin", "/bin"];

#[derive(Debug, thiserror::Error)]
pub enum HostProgramError {
    #[error("{name} is not installed: apt-get install {package}")]
    Missing { name: &'static str, package: &'static str },
    #[error("`{line}` failed: {why}")]
    Failed { line: String, why: String },
}

impl RequiredHostProgram {
    pub(crate) fn find_path(&self) -> Result<PathBuf, HostProgramError> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders = std::env::split_paths(&path).chain(SBIN_DIRS.map(PathBuf::from));
        let mut files = folders.map(|folder| folder.join(self.name));
        let missing = HostProgramError::Missing { name: self.name, package: self.package };
        files.find(|file| file.is_file()).ok_or(missing)
    }

    /// Runs the program to its end, and returns its standard output.
    pub(crate) fn run_sync(&self, arguments: &[&str]) -> Result<String, HostProgramError> {
        let line = format!("{} {}", self.name, arguments.join(" "));
        let failed = |why: String| HostProgramError::Failed { line: line.clone(), why };
        let ended = Command::new(self.find_path()?).args(arguments).stdin(Stdio::null()).output();
        let ended = ended.map_err(|error| failed(error.to_string()))?;
        if ended.status.success() {
            return Ok(String::from_utf8_lossy(&ended.stdout).into_owned());
        }
        let said = String::from_utf8_lossy(&ended.stderr);
        Err(failed(format!("{} ({})", said.trim(), ended.status)))
    }

    /// Runs the program to its end while other tasks go on.
    pub(crate) async fn run(self, arguments: &[&str]) -> Result<String, HostProgramError> {
        let arguments: Vec<_> = arguments.iter().map(|&one| one.to_owned()).collect();
        run_blocking(move || self.run_sync(&arguments.iter().map(String::as_str).collect::<Vec<_>>())).await
    }
}

pub(crate) async fn run_blocking<T: Send + 'static>(what: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(what).await {
        Ok(done) => done,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Returns a path as an argument. The harness makes all of its paths, in UTF-8.
pub(crate) fn path_to_str(path: &Path) -> &str {
    path.to_str().expect("the run's folder was checked to be UTF-8")
}

/// Makes every sync of a process fail with EIO, from when strace attaches until the returned strace is killed.
pub(crate) fn inject_sync_failures(pid: u32) -> Result<Child, TestEnvironmentError> {
    spawn_strace(pid, "inject=fdatasync,fsync:error=EIO")
}

/// Delays every `fdatasync` of a process by six seconds, until the returned strace is killed.
pub(crate) fn inject_sync_delays(pid: u32) -> Result<Child, TestEnvironmentError> {
    spawn_strace(pid, "inject=fdatasync:delay_enter=6000000")
}

/// Holds every sync of a process for a minute, or until the returned strace is killed.
pub(super) fn inject_sync_stalls(pid: u32) -> Result<Child, TestEnvironmentError> {
    spawn_strace(pid, "inject=fdatasync,fsync:delay_enter=60000000")
}

fn spawn_strace(pid: u32, inject: &str) -> Result<Child, TestEnvironmentError> {
    Command::new(STRACE.find_path()?)
        .args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync,fsync"])
        .args(["-e", inject, "-p", &pid.to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| env_error("strace does not start", error))
}

pub(crate) fn kill_and_wait(mut child: Child) {
    // Both fail only if it has ended already.
    drop(child.kill());
    drop(child.wait());
}

pub(crate) fn is_traced(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
    tracer.is_some_and(|tracer| tracer.trim() != "0")
}

pub(crate) const LEDGER_DIR: &str = "/run/steadfast-jepsen";

/// How long cleanup may take: the kernel frees a loop device only after its last user.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The lock file in the ledger folder, held during cleanup and address allocation.
const LOCK_FILE: &str = "lock";

/// Something outside of the run's folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HostResourceToCleanUp {
    /// The process that owns the ledger, which is the ledger's first line.
    Owner(ProcessIdentity),
    Process(ProcessIdentity),
    Namespace(String),
    Link(String),
    /// A file system, mounted through a loop device.
    Mount {
        at: PathBuf,
        /// The file that holds the file system.
        image: PathBuf,
    },
}

/// A write-ahead record of what a run creates outside its folder.
///
/// Namespaces, links and mounts outlive their process. So each is first recorded in a synced file
/// and undone from there: at the end of the run or, if it was killed, at the start of the next.
/// Ledgers live under `/run`, which a reboot clears along with what they list. A ledger is deleted
/// once everything in it is gone.
///
/// Runs may be concurrent: each cleans up only after dead processes, and cleanup and network
/// allocation happen under a lock ([`lock_host`]).
#[derive(Debug)]
pub(crate) struct CleanupLedger {
    path: PathBuf,
    file: File,
}

impl CleanupLedger {
    pub(crate) fn create(folder: &Path, run: &str) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let path = folder.join(format!("{run}.jsonl"));
        let file = File::options().create_new(true).append(true).open(&path)?;
        let mut ledger = Self { path, file };
        ledger.record(&HostResourceToCleanUp::Owner(ProcessIdentity::current()))?;
        Ok(ledger)
    }

    /// Records a resource durably. Call this method before making the resource.
    pub(crate) fn record(&mut self, made: &HostResourceToCleanUp) -> io::Result<()> {
        let mut line = serde_json::to_vec(made).expect("it becomes JSON");
        line.push(b'\n');
        self.file.write_all(&line)?;
        self.file.sync_data()
    }

    /// Undoes all that the ledger lists. Returns what could not be undone; if that is nothing, the ledger
    /// is gone.
    pub(crate) fn undo_all_and_list_leftovers(&self) -> Vec<String> {
        undo_ledger_and_list_leftovers(&self.path)
    }
}

/// Takes the machine-wide lock, which is held until the result is dropped or this process exits.
pub(crate) fn lock_host(folder: &Path) -> io::Result<File> {
    fs::create_dir_all(folder)?;
    let lock = File::options().create(true).append(true).open(folder.join(LOCK_FILE))?;
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive)?;
    Ok(lock)
}

/// Undoes what runs left behind whose process is gone. Returns what was done, and what could not be.
pub(crate) fn undo_dead_runs(folder: &Path) -> (Vec<String>, Vec<String>) {
    if !folder.exists() {
        return (Vec::new(), Vec::new());
    }
    let _turn = match lock_host(folder) {
        Ok(turn) => turn,
        Err(error) => return (Vec::new(), vec![format!("{}: {error}", folder.display())]),
    };
    let (mut healed, mut left) = (Vec::new(), Vec::new());
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let abandoned = match read_ledger(&path).first() {
            Some(HostResourceToCleanUp::Owner(owner)) => !owner.is_alive(),
            // Empty: its owner may be about to write the first line.
            _ => false,
        };
        if abandoned {
            healed.push(entry.file_name().to_string_lossy().into_owned());
            left.extend(undo_ledger_and_list_leftovers(&path));
        }
    }
    (healed, left)
}

/// Reads a ledger. Its last line may be torn: then what it names was not made yet.
fn read_ledger(path: &Path) -> Vec<HostResourceToCleanUp> {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().map_while(|line| serde_json::from_str(line).ok()).collect()
}

#[expect(clippy::disallowed_methods, reason = "a run that is over has nothing else to do")]
fn sleep_poll_interval() {
    std::thread::sleep(POLL_INTERVAL);
}

fn undo_ledger_and_list_leftovers(path: &Path) -> Vec<String> {
    let made = read_ledger(path);
    made.iter().rev().for_each(HostResourceToCleanUp::undo);
    let left = || made.iter().rev().filter_map(HostResourceToCleanUp::describe_if_still_present).collect::<Vec<_>>();
    let (watch, mut left_now) = (Stopwatch::start(), left());
    while !left_now.is_empty() && watch.elapsed() < CLEANUP_TIMEOUT {
        sleep_poll_interval();
        left_now = left();
    }
    let mut left = left_now;
    if left.is_empty()
        && let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        left.push(format!("{}: {error}", path.display()));
    }
    left
}

impl HostResourceToCleanUp {
    /// Removes the resource. A failure to do so is seen by [`Self::describe_if_still_present`].
    fn undo(&self) {
        match self {
            Self::Owner(_) => {}
            Self::Process(process) => {
                process.send_signal(Signal::KILL);
                process.send_signal(Signal::CONT);
            }
            Self::Namespace(name) => drop(IP.run_sync(&["netns", "delete", name])),
            Self::Link(name) => drop(IP.run_sync(&["link", "delete", name])),
            Self::Mount { at, image } => {
                if is_mounted(at) {
                    drop(FSFREEZE.run_sync(&["--unfreeze", path_to_str(at)]));
                    drop(UMOUNT.run_sync(&[path_to_str(at)]));
                }
                if is_mounted(at) {
                    drop(UMOUNT.run_sync(&["--lazy", path_to_str(at)]));
                }
                drop(remove_mount_point(at));
                for device in loop_devices_of(image) {
                    drop(LOSETUP.run_sync(&["--detach", &device]));
                }
            }
        }
    }

    /// Describes what is still there of the resource.
    fn describe_if_still_present(&self) -> Option<String> {
        match self {
            Self::Owner(_) => None,
            Self::Process(process) => process.is_alive().then(|| format!("process {} lives", process.pid)),
            Self::Namespace(name) => {
                let there = Path::new("/run/netns").join(name).exists();
                there.then(|| format!("the network namespace {name}: ip netns delete {name}"))
            }
            Self::Link(name) => {
                let there = Path::new("/sys/class/net").join(name).exists();
                there.then(|| format!("the link {name}: ip link delete {name}"))
            }
            Self::Mount { at, image } => {
                let shown = at.display();
                if is_mounted(at) {
                    return Some(format!("the mount {shown}: umount {shown}"));
                }
                let device = loop_devices_of(image).into_iter().next()?;
                Some(format!("the loop device {device}: losetup --detach {device}"))
            }
        }
    }
}

pub(crate) fn is_mounted(at: &Path) -> bool {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    mounts.lines().any(|line| line.split(' ').nth(1) == Some(path_to_str(at)))
}

/// Ends the copies of a mount that was just undone. Every mount namespace made meanwhile, as by a container or by
/// `ip netns exec`, has one, which keeps the file system and its loop device in use until the directory is removed.
pub(crate) fn remove_mount_point(at: &Path) -> io::Result<()> {
    fs::remove_dir(at)
}

fn loop_devices_of(image: &Path) -> Vec<String> {
    if !image.exists() {
        return Vec::new();
    }
    let listed = LOSETUP.run_sync(&["--associated", path_to_str(image), "--output", "NAME", "--noheadings"]);
    listed.unwrap_or_default().lines().map(|line| line.trim().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    fn temp_folder(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("steadfast-{name}-{}", std::process::id()));
        drop(fs::remove_dir_all(&path));
        path
    }

    /// A process that runs until it is killed.
    fn spawn_idle_process() -> (Child, ProcessIdentity) {
        let child = Command::new("cat").stdin(Stdio::piped()).spawn().expect("cat runs");
        let process = ProcessIdentity::from_pid(child.id()).expect("it was just started");
        (child, process)
    }

    #[test]
    fn cleanup_ledger_undoes_host_changes_and_deletes_its_file() {
        let folder = temp_folder("ledger-undo");
        let mut ledger = CleanupLedger::create(&folder, "r").expect("a ledger");
        let (mut child, process) = spawn_idle_process();
        ledger.record(&HostResourceToCleanUp::Process(process)).expect("a line");
        // `wait` closes the child's input first, which would make this one exit by itself.
        let input = child.stdin.take();
        let waiter = std::thread::spawn(move || child.wait().expect("it is a child of ours"));
        ledger.undo_all_and_list_leftovers();
        assert!(!waiter.join().expect("it waits").success());
        drop(input);
        assert_eq!(ledger.undo_all_and_list_leftovers(), [""; 0]);
        assert!(!ledger.path.exists());
        fs::remove_dir_all(folder).expect("it is empty");
    }

    #[test]
    fn jepsen_cleanup_skips_live_runs_and_undoes_dead_ones() {
        let folder = temp_folder("ledger-heal");
        let alive = CleanupLedger::create(&folder, "alive").expect("a ledger");
        let (mut child, process) = spawn_idle_process();
        let died = ProcessIdentity { started: process.started + 1, ..process };
        let lines = [HostResourceToCleanUp::Owner(died), HostResourceToCleanUp::Process(died)]
            .map(|made| serde_json::to_string(&made).expect("JSON") + "\n")
            .concat();
        fs::write(folder.join("died.jsonl"), lines + "{\"name").expect("a file");
        let (healed, left) = undo_dead_runs(&folder);
        assert_eq!((healed, left), (vec!["died.jsonl".to_owned()], vec![]));
        assert!(alive.path.exists() && !folder.join("died.jsonl").exists());
        assert!(process.is_alive(), "another process that has the id now is none of ours");
        child.kill().expect("it is a child of ours");
        child.wait().expect("it is a child of ours");
        fs::remove_dir_all(folder).expect("it can be removed");
    }

    #[test]
    fn jepsen_reports_leftover_processes_and_network_links() {
        let (mut child, process) = spawn_idle_process();
        let made = HostResourceToCleanUp::Process(process);
        assert!(made.describe_if_still_present().is_some());
        made.undo();
        child.wait().expect("it is a child of ours");
        assert_eq!(made.describe_if_still_present(), None);
        assert!(
            HostResourceToCleanUp::Link("lo".to_owned())
                .describe_if_still_present()
                .is_some_and(|text| text.contains("lo"))
        );
    }

    #[test]
    fn cleanup_and_address_allocation_are_serialized() {
        let folder = temp_folder("ledger-turn");
        let held = lock_host(&folder).expect("nobody holds it");
        let again = File::options().append(true).open(folder.join(LOCK_FILE)).expect("it is there");
        let asked = rustix::fs::flock(&again, rustix::fs::FlockOperation::NonBlockingLockShared);
        assert_eq!(asked, Err(rustix::io::Errno::WOULDBLOCK));
        drop(held);
        drop(lock_host(&folder).expect("it is free again"));
        fs::remove_dir_all(folder).expect("it can be removed");
    }
}
