//! What Linux and other systems do in different ways.

use std::io;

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
