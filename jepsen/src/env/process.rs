//! Processes as `/proc` shows them.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

/// A thread that sleeps in the kernel for so long is not waiting for a working disk.
const BLOCKED_AFTER: Duration = Duration::from_millis(300);

/// Pids are reused, so a process is identified by its pid and start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessIdentity {
    pub(crate) pid: u32,
    /// When the process started, in ticks since the machine booted.
    pub(crate) started: u64,
}

impl ProcessIdentity {
    pub(crate) fn from_pid(pid: u32) -> Option<Self> {
        Some(Self { pid, started: read_proc_stat(pid)?.start_time })
    }

    pub(crate) fn current() -> Self {
        Self::from_pid(std::process::id()).expect("a process finds itself in /proc")
    }

    /// Returns whether the process exists and is not only waiting to be reaped.
    pub(crate) fn is_alive(self) -> bool {
        self.state().is_some_and(|state| state != 'Z')
    }

    /// Returns the process's state: R, S, D, T, Z...
    pub(crate) fn state(self) -> Option<char> {
        read_proc_stat(self.pid).filter(|stat| stat.start_time == self.started).map(|stat| stat.state)
    }

    /// Returns whether the process is stopped: state T, or t under a tracer.
    pub(crate) fn is_stopped(self) -> bool {
        self.state().is_some_and(|state| matches!(state, 'T' | 't'))
    }

    /// Counts the threads that a disk or a tracer holds, and that do not run for a while.
    pub(crate) async fn count_blocked_threads(self) -> usize {
        let before = self.held_threads();
        tokio::time::sleep(BLOCKED_AFTER).await;
        before.intersection(&self.held_threads()).count()
    }

    /// Returns the id of each thread in state D or t, with the number of times that it has gone to sleep.
    fn held_threads(self) -> BTreeSet<(String, String)> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid)).into_iter().flatten().flatten();
        let held = threads.filter_map(|thread| {
            let status = fs::read_to_string(thread.path().join("status")).ok()?;
            let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(|it| it.trim().to_owned());
            field("State:").filter(|state| state.starts_with(['D', 't']))?;
            field("Pid:").zip(field("voluntary_ctxt_switches:"))
        });
        held.collect()
    }

    pub(crate) fn send_signal(self, signal: Signal) -> bool {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        self.is_alive() && pid.is_some_and(|pid| kill_process(pid, signal).is_ok())
    }
}

struct ProcStat {
    state: char,
    start_time: u64,
}

fn read_proc_stat(pid: u32) -> Option<ProcStat> {
    parse_proc_stat(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// Parses `/proc/PID/stat`. The process's name, in parentheses, may hold anything, so fields are counted behind it.
fn parse_proc_stat(text: &str) -> Option<ProcStat> {
    let mut fields = text.rsplit_once(')')?.1.split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    Some(ProcStat { state, start_time: fields.nth(18)?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_identity_includes_its_start_time() {
        let own = ProcessIdentity::current();
        assert!(own.is_alive());
        assert!(!ProcessIdentity { started: own.started + 1, ..own }.is_alive());
        assert!(!ProcessIdentity { started: own.started + 1, ..own }.send_signal(Signal::TERM));
    }

    #[tokio::test]
    async fn idle_process_has_no_blocked_threads() {
        let idle = std::process::Command::new("sleep").arg("60").spawn().expect("sleep runs");
        let blocked = ProcessIdentity::from_pid(idle.id()).expect("it was just started").count_blocked_threads().await;
        crate::env::system::kill_and_wait(idle);
        assert_eq!(blocked, 0);
    }

    #[test]
    fn proc_stat_parses_names_with_parentheses() {
        let text = "7 (a) R (b) T 1 1 1 0 -1 4 0 0 0 0 0 0 0 0 20 0 1 0 4711 0 0";
        let stat = parse_proc_stat(text).expect("it is well formed");
        assert_eq!((stat.state, stat.start_time), ('T', 4711));
    }
}
