//! Has the kernel enforce a memory limit, as a container does.

use std::fs;
use std::path::{Path, PathBuf};

/// A memory cgroup below that of the test. It is removed when dropped, so its process must have ended by then.
pub(super) struct MemoryCgroup(PathBuf);

impl MemoryCgroup {
    /// Makes an empty group. `None`: this machine or user cannot.
    pub(super) fn create(name: &str, limit_bytes: u64) -> Option<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = |start| groups.lines().find_map(|line| line.split_once(start)).map(|it| it.1);
        let (parent, file) = match own(":memory:/") {
            Some(group) => (Path::new("/sys/fs/cgroup/memory").join(group), "memory.limit_in_bytes"),
            None => (Path::new("/sys/fs/cgroup").join(own("0::/")?), "memory.max"),
        };
        let path = parent.join(format!("steadfast-test-{}-{name}", std::process::id()));
        fs::create_dir(&path).ok()?;
        let group = Self(path);
        let limit = group.0.join(file);
        (limit.exists() && fs::write(limit, limit_bytes.to_string()).is_ok()).then_some(group)
    }

    /// Moves a process into the group. What it has allocated before stays charged to its former group.
    pub(super) fn add(&self, pid: u32) {
        fs::write(self.0.join("cgroup.procs"), pid.to_string()).expect("the group is ours");
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            println!("{} is left behind: {error}", self.0.display());
        }
    }
}
