//! Makes a removed node's data directory new again, whichever step a crash interrupts.
//!
//! ```text
//!   identity -- rename --> erasing -- the next start erases the data, and renames --> former
//! ```

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use steadfast_sys::disk::Disk;

use super::{DataDirectory, directory_io_error, lock_directory};
use crate::node::NodeStartError;

const ERASING_FILE: &str = "erasing";
pub(super) const FORMER_FILE: &str = "former";
/// A node that is stopping may have written its identity once more.
const ERASED_FILES: [&str; 4] = ["identity", "memory", "holdings", "undelivered"];
const ERASED_DIRECTORIES: [&str; 2] = ["log", "snapshots"];

impl DataDirectory {
    pub fn mark_for_erasure(self: &Arc<Self>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let marking = |directory: &Self| {
                let (disk, path) = directory.disk_and_path();
                disk.rename(&path.join("identity"), &path.join(ERASING_FILE))?;
                disk.sync_dir(path)
            };
            self.run_disk_write(marking).await
        })
    }
}

/// Erases the data of a node that has forgotten its cluster. Call it before anything in the directory is opened.
pub fn erase_if_marked(disk: &dyn Disk, path: &Path) -> Result<(), NodeStartError> {
    let _lock = lock_directory(disk, path)?;
    let erase = || {
        let found = disk.list(path)?;
        if !found.contains(&path.join(ERASING_FILE)) {
            return Ok(());
        }
        // The mark must outlast whatever is erased.
        disk.sync_dir(path)?;
        let present = |names: &[&str]| -> Vec<_> {
            names.iter().map(|name| path.join(name)).filter(|it| found.contains(it)).collect()
        };
        present(&ERASED_FILES).iter().try_for_each(|file| disk.remove_file(file))?;
        present(&ERASED_DIRECTORIES).iter().try_for_each(|directory| disk.remove_dir_all(directory))?;
        disk.sync_dir(path)?;
        disk.rename(&path.join(ERASING_FILE), &path.join(FORMER_FILE))?;
        tracing::info!("this node was removed from its cluster; its data, which other nodes hold, has been erased");
        disk.sync_dir(path)
    };
    erase().map_err(|error| directory_io_error(path, "erasing a removed node's data", &error))
}
