//! The backups that a place has: the files of an archive, and those of the packages' hourly job.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};

use steadfast_backup::reader::{BackupReader, CheckedBackup};

use super::compose::compose;
use crate::archive::name::{ArchivedName, short_id};
use crate::archive::{ALL_TIMES, Archive, chain, is_in_s3};
use crate::environment::say;

/// A backup's header is within so many bytes.
const HEAD_BYTES: u64 = 256;

pub(super) struct Catalogue {
    archive: Archive,
    /// They ascend by time.
    pub(super) files: Vec<ArchivedName>,
    /// The real names of the hourly job's files, by the names that they would have in an archive.
    real_names: BTreeMap<String, String>,
}

impl Catalogue {
    pub(super) fn read(archive: Archive) -> io::Result<Self> {
        let (mut files, mut real_names) = (archive.names(ALL_TIMES)?, BTreeMap::new());
        let is_of_hourly_job = |name: &String| name.ends_with("Z.backup") && ArchivedName::parse(name).is_none();
        let clusters = BTreeSet::from_iter(files.iter().map(|it| it.cluster));
        if !is_in_s3(archive.place()) {
            for entry in archive.place().read_dir()? {
                let Some(name) = entry?.file_name().into_string().ok().filter(is_of_hourly_job) else {
                    continue;
                };
                let (mut head, mut reader) = (Vec::new(), BackupReader::for_storing());
                let read = File::open(archive.place().join(&name))
                    .and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
                if let Err(error) = read.and_then(|_| reader.feed(&head)) {
                    say(&format!("warning: {name:?} is passed over: {error}"));
                } else if 0 < reader.seen().header.taken_at.0 {
                    let file = ArchivedName::of(reader.seen(), false);
                    // Such a file of another cluster is no reason to doubt an archive.
                    if (clusters.is_empty() || clusters.contains(&file.cluster)) && !files.contains(&file) {
                        files.push(file);
                        real_names.insert(file.to_string(), name);
                    }
                }
            }
            files.sort_by_key(|it| it.at_ms);
        }
        Ok(Self { archive, files, real_names })
    }

    /// Returns the backup that a whole one and its increments make.
    pub(super) fn open(&self, chain: &[ArchivedName]) -> io::Result<File> {
        let real_name = |name: String| self.real_names.get(&name).cloned().unwrap_or(name);
        let names = Vec::from_iter(chain.iter().map(ToString::to_string).map(real_name));
        let first = *chain.first().ok_or_else(|| io::Error::other("there is no file"))?;
        self.archive.sparing(first, || {
            let fetched = self.archive.fetch(&names)?;
            let paths = Vec::from_iter(names.iter().map(|name| fetched.path_of(name)));
            if let [only] = &paths[..] { File::open(only) } else { compose(&paths) }
        })
    }

    /// Runs `work`, while retention spares the files of an instant, or of the latest.
    pub(super) fn sparing<T>(&self, at_ms: Option<u64>, work: impl FnOnce() -> T) -> T {
        let last = self.files.iter().rfind(|it| at_ms.is_none_or(|at_ms| it.at_ms <= at_ms));
        match last.and_then(|last| chain::chain_to(&self.files, *last)) {
            Some(files) => self.archive.sparing(files[0], work),
            None => work(),
        }
    }

    /// Whether a cluster has begun with all that an older one has stored here, or was recovered from that one. If a file
    /// cannot be read, that stays in doubt.
    pub(super) fn is_heir(&self, younger: u32, older: u32) -> bool {
        let of = |cluster| self.files.iter().filter(move |it| it.cluster == Some(cluster));
        let Some((first, last)) = of(younger).next().zip(of(older).next_back()) else { return false };
        let Some(heir) = (last.at_ms < first.at_ms).then(|| self.check(*first)).flatten() else { return false };
        let restored = heir.meta.cluster_map().restore().filter(|it| it.is_complete);
        heir.annex.recovered_from.map(short_id) == Some(older)
            || restored.is_some_and(|record| self.check(*last).is_some_and(|it| it.summary.checksum == record.backup))
    }

    fn check(&self, last: ArchivedName) -> Option<CheckedBackup> {
        let (mut file, mut reader) = (self.open(&chain::chain_to(&self.files, last)?).ok()?, BackupReader::new(false));
        while reader.read_content(&mut file).ok()?.is_some() {}
        reader.finish().ok()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use steadfast_backup::format::FileMark;

    use super::*;

    #[test]
    fn retention_spares_the_files_that_a_restore_is_reading() {
        let released = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/released/0.4.0-stream");
        let chain = Archive::new(released.as_ref(), None).names(ALL_TIMES).unwrap();
        let place = tempfile::tempdir().unwrap();
        let path_of = |name: ArchivedName| place.path().join(name.to_string());
        let bytes = fs::copy(format!("{released}/{}", chain[0]), path_of(chain[0])).unwrap();
        // The restore waits at this pipe.
        assert!(Command::new("mkfifo").arg(path_of(chain[1])).status().unwrap().success());
        let later =
            ArchivedName { at_ms: chain[1].at_ms + 1_000, mark: Some(FileMark { id: 1, base: None }), ..chain[0] };
        fs::copy(path_of(chain[0]), path_of(later)).unwrap();
        let archive = Archive::new(place.path(), None);
        let left_by_retention = || archive.trim(later, bytes, 0, &[]).and_then(|_| archive.names(ALL_TIMES)).unwrap();
        let catalogue = Catalogue::read(archive.clone()).unwrap();
        let left_meanwhile = std::thread::scope(|scope| {
            scope.spawn(|| catalogue.open(&chain).unwrap_err());
            let _pipe = File::options().write(true).open(path_of(chain[1])).unwrap();
            left_by_retention()
        });
        assert_eq!(left_meanwhile, [chain[0], chain[1], later]);
        assert_eq!(left_by_retention(), [later]);
    }
}
