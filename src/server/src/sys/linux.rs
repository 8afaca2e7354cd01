//! `/proc` and systemd.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use procfs::process::{MountInfo, Process, StatM};
use procfs::{Current, FromRead, Meminfo};
use sd_notify::NotifyState;
use steadfast_client::api::diagnostics::MountFacts;

use super::ProcessUsage;

/// The mount options that are reported. Others may name users, hosts and paths.
const DURABILITY_OPTIONS: [&str; 9] =
    ["ro", "sync", "data", "barrier", "nobarrier", "volatile", "fsync", "fsync_mode", "nostrictsync"];

/// Where the system says how large this process is. Each script asks, so the file stays open.
static STATM: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/statm").ok());

/// Opens the file that [`resident_bytes`] reads, before clients can use up the process's descriptors.
pub(crate) fn prepare_measuring() {
    LazyLock::force(&STATM);
}

/// Returns the resident size of this process; 0 where the system does not say, so that nothing is slowed.
pub(crate) fn resident_bytes() -> u64 {
    let mut text = [0; 160];
    let length = STATM.as_ref().and_then(|file| file.read_at(&mut text, 0).ok()).unwrap_or(0);
    StatM::from_read(&text[..length]).map_or(0, |pages| pages.resident * procfs::page_size())
}

pub(crate) fn process_usage() -> Option<ProcessUsage> {
    let process = Process::myself().ok()?;
    let (stat, status) = (process.stat().ok()?, process.status().ok()?);
    let time = |ticks: u64| Duration::from_micros(ticks * 1_000_000 / procfs::ticks_per_second());
    Some(ProcessUsage {
        user_cpu: time(stat.utime),
        system_cpu: time(stat.stime),
        started: Duration::from_secs(procfs::boot_time_secs().ok()?) + time(stat.starttime),
        resident_bytes: stat.rss * procfs::page_size(),
        peak_resident_bytes: status.vmhwm.map(|kib| kib << 10),
        swapped_bytes: status.vmswap.unwrap_or_default() << 10,
    })
}

pub(crate) fn open_files() -> Option<u64> {
    Process::myself().and_then(|it| it.fd_count()).ok().map(|count| count as u64)
}

/// Returns the bytes that all interfaces of the process's network namespace have received and sent.
pub(crate) fn network_bytes() -> Option<(u64, u64)> {
    let devices = Process::myself().ok()?.dev_status().ok()?;
    Some((devices.values().map(|it| it.recv_bytes).sum(), devices.values().map(|it| it.sent_bytes).sum()))
}

pub(crate) fn machine_memory_bytes() -> Option<u64> {
    Meminfo::current().ok().map(|it| it.mem_total)
}

pub(crate) fn boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

/// Finds the mount by its id, because paths mislead where there are links, bind mounts or mounts on top of others.
pub(crate) fn find_mount(directory: &Path) -> Option<MountFacts> {
    let opened = File::open(directory).ok()?;
    let about = fs::read_to_string(format!("/proc/self/fdinfo/{}", opened.as_raw_fd())).ok()?;
    let id: i32 = about.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()?;
    Process::myself().ok()?.mountinfo().ok()?.iter().find(|mount| mount.mnt_id == id).map(mount_to_wire)
}

fn mount_to_wire(mount: &MountInfo) -> MountFacts {
    let option = |name: &&str| {
        let value = mount.mount_options.get(*name).or(mount.super_options.get(*name))?;
        Some(value.as_ref().map_or_else(|| (*name).to_owned(), |value| format!("{name}={value}")))
    };
    MountFacts {
        path: mount.mount_point.display().to_string(),
        file_system: mount.fs_type.clone(),
        options: DURABILITY_OPTIONS.iter().filter_map(option).collect(),
    }
}

pub(crate) fn notify_ready() {
    notify_systemd(&NotifyState::Ready);
}

pub(crate) fn notify_stopping() {
    notify_systemd(&NotifyState::Stopping);
}

fn notify_systemd(state: &NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(std::slice::from_ref(state)) {
        tracing::warn!(%error, %state, "cannot notify the service manager");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_of_a_directory_is_found_with_only_the_options_about_durability() {
        assert_eq!(find_mount(Path::new("/proc/self")).map(|it| it.file_system).as_deref(), Some("proc"));
        let line = "40 2 0:50 / /data rw,relatime - cifs //nas/a rw,username=ada,nostrictsync,barrier=0";
        assert_eq!(mount_to_wire(&MountInfo::from_line(line).unwrap()).options, ["barrier=0", "nostrictsync"]);
    }
}
