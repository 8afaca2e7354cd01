//! The note of a node's `memory_max`, for a recovery.

use std::fs;
use std::path::Path;

/// The `memory_max` of the last start, in bytes, as a line of text. A recovery does not have the node's settings.
pub const MEMORY_MAX_FILE: &str = "memory-max";

/// Notes the node's `memory_max` for [`read_memory_max`]. The node must hold the directory's lock.
pub fn note_memory_max(data: &Path, bytes: Option<u64>) {
    if bytes == read_memory_max(data) {
        return;
    }
    let path = data.join(MEMORY_MAX_FILE);
    let noted = bytes.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, format!("{bytes}\n")));
    if let Err(error) = noted {
        tracing::warn!(path = %path.display(), "a recovery of this node will not know its memory_max: {error}");
    }
}

/// Returns the `memory_max` that a node last ran with. `None`: it had none, or that is not known.
pub fn read_memory_max(data: &Path) -> Option<u64> {
    fs::read_to_string(data.join(MEMORY_MAX_FILE)).ok()?.strip_suffix('\n')?.parse().ok()
}
