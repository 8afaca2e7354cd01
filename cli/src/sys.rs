//! What Linux and other systems do in different ways.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::process::Command;

use rustix::process::{self, Pid, Signal};

/// The kernel does it, and SIGKILL ends even a stopped process.
#[cfg(target_os = "linux")]
pub(crate) fn die_when_orphaned(_is_orphan: impl Fn() -> bool) -> io::Result<()> {
    Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

#[cfg(not(target_os = "linux"))]
#[expect(clippy::disallowed_methods, reason = "the thread has nothing else to do")]
pub(crate) fn die_when_orphaned(is_orphan: impl Fn() -> bool + Send + 'static) -> io::Result<()> {
    let watch = move || {
        while !is_orphan() {
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        process::kill_process(process::getpid(), Signal::KILL)
    };
    std::thread::Builder::new().name("parent".to_owned()).spawn(watch).map(drop)
}

/// Has the child killed when this process dies: nothing would keep the child's session alive then, or stop it in time.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "only the child can ask for that")]
pub(crate) fn kill_when_parent_dies(command: &mut Command) {
    use std::os::unix::process::CommandExt;

    let ask = || Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: it makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(ask) };
}

/// Other systems have no such call.
#[cfg(not(target_os = "linux"))]
pub(crate) fn kill_when_parent_dies(_command: &mut Command) {}

/// Makes this process the parent of its descendants whose own parents end.
#[cfg(target_os = "linux")]
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

/// Other systems have no such call.
#[cfg(not(target_os = "linux"))]
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

/// Signals the descendants that this process has now, outside `spared_group`.
#[cfg(target_os = "linux")]
pub(crate) fn signal_descendants(signal: Signal, spared_group: Option<Pid>) {
    let (mut parents, mut handles) = (vec![process::getpid()], Vec::new());
    while let Some(parent) = parents.pop() {
        let Ok(threads) = std::fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero())) else { continue };
        for thread in threads.flatten() {
            let children = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            for child in children.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)) {
                if spared_group.is_none_or(|group| process::getpgid(Some(child)) != Ok(group)) {
                    // Unlike an id, a handle cannot pass to another process.
                    handles.extend(process::pidfd_open(child, process::PidfdFlags::empty()).ok());
                }
                parents.push(child);
            }
        }
    }
    for handle in &handles {
        if let Err(error) = process::pidfd_send_signal(handle, signal) {
            tracing::debug!(%error, "a descendant has ended, or is another user's");
        }
    }
}

/// Other systems do not list a process's children.
#[cfg(not(target_os = "linux"))]
pub(crate) fn signal_descendants(_signal: Signal, _spared_group: Option<Pid>) {}

/// Renames this process, as `ps` and `killall` see it. Only Linux lets it.
pub(crate) fn set_process_name(name: &str) {
    if let Err(error) = std::fs::write("/proc/self/comm", name) {
        tracing::debug!(%error, "the process keeps its name");
    }
}

/// Takes a descriptor that the parent has left open for this process, and keeps it from this one's children. Call it
/// once for each.
#[expect(unsafe_code, reason = "only its number can be passed")]
pub(crate) fn take_inherited(descriptor: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: the parent has opened it for this purpose, so nothing else in this process owns it.
    let owned = unsafe { OwnedFd::from_raw_fd(descriptor) };
    rustix::io::fcntl_setfd(&owned, rustix::io::FdFlags::CLOEXEC)?;
    Ok(owned)
}

/// Whether this process ignores SIGHUP, as under `nohup`. Listening for the signal would undo that, for its children
/// too. Only Linux tells.
pub fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // SIGHUP has the lowest bit.
    mask.is_some_and(|mask| mask & 1 == 1)
}
