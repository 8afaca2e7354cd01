//! What Linux and other systems do in different ways.

use std::io;
use std::process::Command;

use rustix::process::{self, Signal};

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
