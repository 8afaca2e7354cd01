//! The notes of a node's memory limits, for a recovery and for its next start.

use std::fs;
use std::path::Path;

/// The `memory_max` of the last start, in bytes, as a line of text. A recovery does not have the node's settings.
pub const MEMORY_MAX_FILE: &str = "memory-max";
/// The same for the limit of its container or service, which a recovery may run outside of. Every release takes a
/// name that differs only in its suffix for one of a node's files.
const CONTAINER_LIMIT_FILE: &str = "memory-max.container";

/// Small keys take about three times as much in memory as in a snapshot, and the log holds further ones.
const MEMORY_PER_SNAPSHOT_BYTE: u64 = 4;

/// Notes the node's `memory_max` and its container's limit. The node must hold the directory's lock.
pub fn note_memory_limits(data: &Path, bytes_max: Option<u64>, container_bytes: Option<u64>) {
    note(&data.join(MEMORY_MAX_FILE), bytes_max);
    note(&data.join(CONTAINER_LIMIT_FILE), container_bytes);
}

/// Returns the `memory_max` that a node last ran with. `None`: it had none, or that is not known.
pub fn read_memory_max(data: &Path) -> Option<u64> {
    read(&data.join(MEMORY_MAX_FILE))
}

/// Returns the limit of the container or service that a node last ran in. `None`: it had none, or that is not known.
pub fn read_container_limit(data: &Path) -> Option<u64> {
    read(&data.join(CONTAINER_LIMIT_FILE))
}

/// Whether a node last ran without a limit, and its snapshots suggest that its data may take over `bytes_max`.
pub fn may_have_outgrown(data: &Path, bytes_max: u64) -> bool {
    read_memory_max(data).is_none() && bytes_max / MEMORY_PER_SNAPSHOT_BYTE < bytes_below(&data.join("snapshots"))
}

/// What cannot be read counts as empty, since the node will report it as it starts.
fn bytes_below(folder: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| {
        entry.metadata().map_or(0, |it| if it.is_dir() { bytes_below(&entry.path()) } else { it.len() })
    };
    fs::read_dir(folder).into_iter().flatten().flatten().map(bytes).sum()
}

fn note(path: &Path, bytes: Option<u64>) {
    if bytes == read(path) {
        return;
    }
    let noted = bytes.map_or_else(|| fs::remove_file(path), |bytes| fs::write(path, format!("{bytes}\n")));
    if let Err(error) = noted {
        tracing::warn!(path = %path.display(), "a recovery of this node will not know its memory_max: {error}");
    }
}

fn read(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.strip_suffix('\n')?.parse().ok()
}
