//! How a restore keeps retention from the files that it is reading: a whole backup, and the increments that continue it.
//!
//! In a directory, it locks the backup, which takes no right to write, and ends with the process. Where there are no
//! locks, as in S3, it stores a [`ReadNotice`] again and again, and the last one lapses if the process is killed.

use std::fs::{File, TryLockError};
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::name::{ArchivedName, ReadNotice};
use super::{Archive, is_in_s3, run};
use crate::environment::{random_number, say, wall_ms};

/// A notice outlasts some renewals that fail, and the 15 minutes by which S3 lets each client's clock be wrong.
const NOTICE_MS: u64 = 3_600_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(300);

struct ReadLock(File);

impl Drop for ReadLock {
    fn drop(&mut self) {
        // A program that is being started shares the file for a moment, so closing it might not be enough.
        drop(self.0.unlock());
    }
}

impl Archive {
    /// Runs `read`, while retention spares the chain that begins with `first`.
    pub(crate) fn sparing<T>(&self, first: ArchivedName, read: impl FnOnce() -> T) -> T {
        let _lock = match self.local_path_of(first).map(File::open) {
            Some(Ok(file)) if file.lock_shared().is_ok() => ReadLock(file),
            // If it needs that file, it will report the error.
            Some(Err(_)) => return read(),
            Some(Ok(_)) | None => return self.giving_notice(first, RENEWAL_INTERVAL, read),
        };
        read()
    }

    fn giving_notice<T>(&self, backup: ArchivedName, interval: Duration, read: impl FnOnce() -> T) -> T {
        let reader = random_number();
        let give = move || {
            let notice = ReadNotice { backup, until_ms: wall_ms().saturating_add(NOTICE_MS), reader };
            self.store_notice(notice).map(|()| notice)
        };
        // A login may have no right to write, which matters only to a long download.
        let mut notices = Vec::from_iter(give().ok());
        thread::scope(move |scope| {
            let (reading, end) = mpsc::sync_channel::<()>(0);
            scope.spawn(move || {
                let mut has_warned = false;
                while end.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    match give() {
                        Ok(notice) => notices.push(notice),
                        Err(_) if has_warned => {}
                        Err(error) => {
                            has_warned = true;
                            say(&format!(
                                "warning: no notice of this download can be stored in {}, so --keep may remove its files an hour after their time is up; stop that job, or use a login that may write there: {error}",
                                self.place.display()
                            ));
                        }
                    }
                }
                // Retention removes those that stay.
                drop(self.remove(&notices));
            });
            let result = read();
            drop(reading);
            result
        })
    }

    fn store_notice(&self, notice: ReadNotice) -> io::Result<()> {
        let path = self.place.join(notice.to_string());
        if is_in_s3(&self.place) {
            run(&["put".as_ref(), path.as_os_str()], Stdio::null(), None).map(drop)
        } else {
            File::create(path).map(drop)
        }
    }

    pub(super) fn is_locked(&self, first: ArchivedName) -> bool {
        // NFS grants this lock only for a file that is open for writing.
        let open =
            |path: PathBuf| File::options().read(true).write(true).open(&path).or_else(|_| File::open(&path)).ok();
        self.local_path_of(first)
            .and_then(open)
            .is_some_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
    }

    fn local_path_of(&self, name: ArchivedName) -> Option<PathBuf> {
        (!is_in_s3(&self.place)).then(|| self.place.join(name.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use steadfast_backup::format::FileMark;

    use super::*;
    use crate::archive::ALL_TIMES;

    /// Fills a place with a chain of two files, and a backup that makes them unneeded.
    fn fill(archive: &Archive) -> [ArchivedName; 3] {
        [(1, None), (2, Some(1)), (3, None)].map(|(id, base)| {
            let name =
                ArchivedName { at_ms: id, mark: Some(FileMark { id, base }), cluster: None, is_encrypted: false };
            File::create(archive.place.join(name.to_string())).unwrap();
            name
        })
    }

    fn left_by_retention(archive: &Archive, last: ArchivedName) -> Vec<ArchivedName> {
        archive.trim(last, 0, 0, &[]).unwrap();
        archive.names(ALL_TIMES).unwrap()
    }

    fn notices(archive: &Archive) -> Vec<ReadNotice> {
        archive.list_with_notices(ALL_TIMES).unwrap().notices
    }

    #[test]
    fn a_notice_is_renewed_and_spares_a_chain_until_the_reading_ends() {
        let place = tempfile::tempdir().unwrap();
        let archive = Archive::new(place.path(), None);
        let files = fill(&archive);
        archive.giving_notice(files[0], Duration::from_millis(1), || {
            assert_eq!(left_by_retention(&archive, files[2]), files);
            assert!((0..1_000_000).any(|_| 1 < notices(&archive).len()), "it is renewed");
        });
        assert_eq!(notices(&archive), []);
        assert_eq!(left_by_retention(&archive, files[2]), [files[2]]);
    }

    #[test]
    fn the_notice_of_a_killed_restore_lapses_and_is_removed() {
        let place = tempfile::tempdir().unwrap();
        let archive = Archive::new(place.path(), None);
        let files = fill(&archive);
        archive.store_notice(ReadNotice { backup: files[0], until_ms: wall_ms() - 1_000, reader: 7 }).unwrap();
        assert_eq!(left_by_retention(&archive, files[2]), [files[2]]);
        assert_eq!(notices(&archive), []);
    }
}
