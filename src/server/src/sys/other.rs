//! A system without `/proc` and systemd.

use std::path::Path;

use steadfast_client::api::diagnostics::MountFacts;

use super::ProcessUsage;

pub(crate) fn prepare_measuring() {}

pub(crate) fn resident_bytes() -> u64 {
    0
}

pub(crate) fn process_usage() -> Option<ProcessUsage> {
    None
}

pub(crate) fn open_files() -> Option<u64> {
    None
}

pub(crate) fn network_bytes() -> Option<(u64, u64)> {
    None
}

pub(crate) fn machine_memory_bytes() -> Option<u64> {
    None
}

pub(crate) fn boot_id() -> Option<String> {
    None
}

pub(crate) fn find_mount(_directory: &Path) -> Option<MountFacts> {
    None
}

pub(crate) fn notify_ready() {}

pub(crate) fn notify_stopping() {}
