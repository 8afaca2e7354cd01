//! A mark that the node has acknowledged published messages which a peer lacks. They are only in memory, so the next
//! start must tell the peers that they are lost (decision 27).

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::DataDirectory;

/// It is empty, so that it fits on a full disk.
pub(super) const UNDELIVERED_FILE: &str = "undelivered";

impl DataDirectory {
    pub fn mark_undelivered_messages(self: &Arc<Self>, has_some: bool) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.run_disk_write(move |directory| {
            let (disk, path) = directory.disk_and_path();
            let file = path.join(UNDELIVERED_FILE);
            match (disk.list(path)?.contains(&file), has_some) {
                (false, true) => disk.create(&file)?.sync_all()?,
                (true, false) => disk.remove_file(&file)?,
                (false, false) | (true, true) => {}
            }
            disk.sync_dir(path)
        }))
    }
}
