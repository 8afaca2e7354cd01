//! Processes as `/proc` shows them.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

/// Pids are reused, so a process is identified by its pid and start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) pid: u32,
    /// When it started, in ticks since the machine did.
    pub(crate) started: u64,
}

impl Process {
    /// Returns the process that has this id now.
    pub(crate) fn find(pid: u32) -> Option<Self> {
        Some(Self { pid, started: stat(pid)?.started })
    }

    pub(crate) fn own() -> Self {
        Self::find(std::process::id()).expect("a process finds itself in /proc")
    }

    /// Returns whether it is there and not only waiting to be reaped.
    pub(crate) fn is_alive(self) -> bool {
        self.state().is_some_and(|state| state != 'Z')
    }

    /// Returns its state: R, S, D, T, Z...
    pub(crate) fn state(self) -> Option<char> {
        stat(self.pid).filter(|stat| stat.started == self.started).map(|stat| stat.state)
    }

    /// Returns whether it is stopped: state T, or t under a tracer.
    pub(crate) fn is_stopped(self) -> bool {
        self.state().is_some_and(|state| matches!(state, 'T' | 't'))
    }

    /// Sends it a signal, if it is still there.
    pub(crate) fn signal(self, signal: Signal) -> bool {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        self.is_alive() && pid.is_some_and(|pid| kill_process(pid, signal).is_ok())
    }
}

/// What the system says of a process.
struct Stat {
    state: char,
    started: u64,
}

fn stat(pid: u32) -> Option<Stat> {
    parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// The name, in parentheses, may hold anything; the fields are counted behind it.
fn parse(text: &str) -> Option<Stat> {
    let mut fields = text.rsplit_once(')')?.1.split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    Some(Stat { state, started: fields.nth(18)?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_known_by_its_start() {
        let own = Process::own();
        assert!(own.is_alive());
        assert!(!Process { started: own.started + 1, ..own }.is_alive());
        assert!(!Process { started: own.started + 1, ..own }.signal(Signal::TERM));
    }

    #[test]
    fn names_with_parentheses_are_skipped() {
        let text = "7 (a) R (b) T 1 1 1 0 -1 4 0 0 0 0 0 0 0 0 20 0 1 0 4711 0 0";
        let stat = parse(text).expect("it is well formed");
        assert_eq!((stat.state, stat.started), ('T', 4711));
    }
}
