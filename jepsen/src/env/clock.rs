//! A wall clock of a node's own, by libfaketime.
//!
//! The library is preloaded into the node, and adds the offset in a file to each reading of the wall clock. Monotonic
//! clocks stay true: the node reads some of them without the C library, so they could only be made to disagree.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::system::HostProgramError;
use super::{TestEnvironmentError, env_error};

/// Where distributions put libfaketime, below `/usr`.
const LIBRARY_DIRS: [&str; 5] = ["lib/x86_64-linux-gnu", "lib/aarch64-linux-gnu", "lib64", "lib", "local/lib"];
/// The variant of libfaketime for programs with threads.
const LIBRARY: &str = "libfaketimeMT.so.1";

pub(crate) fn find_libfaketime() -> Result<PathBuf, HostProgramError> {
    let files = LIBRARY_DIRS.map(|folder| Path::new("/usr").join(folder).join("faketime").join(LIBRARY));
    let missing = HostProgramError::Missing { name: "libfaketime", package: "faketime" };
    files.into_iter().find(|file| file.is_file()).ok_or(missing)
}

#[derive(Debug)]
pub struct LibfaketimeClockControl {
    library: PathBuf,
    file: PathBuf,
    /// The processes that have used this clock.
    pids: Vec<u32>,
}

impl LibfaketimeClockControl {
    /// Returns a clock with no offset. The offset is kept in `file`.
    pub fn new(file: PathBuf) -> Result<Self, TestEnvironmentError> {
        let clock = Self { library: find_libfaketime()?, file, pids: Vec::new() };
        clock.set_offset(0)?;
        Ok(clock)
    }

    /// Returns the environment variables that make a process use this clock.
    pub fn env_vars(&self) -> [(&'static str, PathBuf); 5] {
        [
            ("LD_PRELOAD", self.library.clone()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.clone()),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("NO_FAKE_STAT", "1".into()),
        ]
    }

    /// Notes a process that uses this clock. If the process is killed, libfaketime leaves shared memory behind.
    pub fn track_pid_for_shm_cleanup(&mut self, pid: u32) {
        self.pids.push(pid);
    }

    pub fn set_offset(&self, offset_ms: i64) -> Result<(), TestEnvironmentError> {
        // Renamed into place, so that no reading finds half a file.
        let next = self.file.with_extension("next");
        let written = fs::write(&next, format_offset(offset_ms)).and_then(|()| fs::rename(next, &self.file));
        written.map_err(|error| env_error(&format!("{} cannot be written", self.file.display()), error))
    }

    /// Returns whether process `pid` has libfaketime loaded, and a program finds this clock `offset_ms` ahead.
    pub(crate) fn is_offset_in_effect(&self, pid: u32, offset_ms: i64) -> bool {
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        let readings =
            (wall_clock_ms_with_env(&[]), wall_clock_ms_with_env(&self.env_vars()), wall_clock_ms_with_env(&[]));
        let (Some(before), Some(read), Some(after)) = readings else { return false };
        maps.contains(LIBRARY) && (before - 1..=after + 1).contains(&(read - offset_ms))
    }
}

impl Drop for LibfaketimeClockControl {
    fn drop(&mut self) {
        // A file that stays in the run's folder does no harm.
        drop(fs::remove_file(&self.file));
        for pid in &self.pids {
            // They are gone if the process ended in order.
            drop(fs::remove_file(format!("/dev/shm/faketime_shm_{pid}")));
            drop(fs::remove_file(format!("/dev/shm/sem.faketime_sem_{pid}")));
        }
    }
}

/// Returns an offset as libfaketime reads it: in seconds, with a sign.
fn format_offset(ms: i64) -> String {
    let sign = if ms < 0 { '-' } else { '+' };
    format!("{sign}{}.{:03}\n", ms.unsigned_abs() / 1_000, ms.unsigned_abs() % 1_000)
}

/// Returns the wall clock in Unix milliseconds, as a program with these environment variables reads it.
fn wall_clock_ms_with_env(environment: &[(&str, PathBuf)]) -> Option<i64> {
    let date = Command::new("date").arg("+%s%3N").envs(environment.iter().cloned()).output().ok()?;
    String::from_utf8_lossy(&date.stdout).trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_fault_offsets_below_a_second_keep_their_sign() {
        assert_eq!([0, -128, 61_005].map(format_offset), ["+0.000\n", "-0.128\n", "+61.005\n"]);
    }
}
