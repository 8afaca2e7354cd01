//! Where a backup is read from: a file or a pipe, gzipped or not.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;

use steadfast_cli::command::decompress_if_gzip;

#[derive(Debug)]
pub(super) struct BackupInput(pub(super) File);

/// A backup file that can be read again. It stays open, so that its name may be removed or reused between the reads.
#[derive(Debug)]
pub(super) struct RepeatableInput {
    file: File,
    start: u64,
}

impl BackupInput {
    /// Opens the backup at `path`. `-` is standard input.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file =
            if path == Path::new("-") { io::stdin().as_fd().try_clone_to_owned()?.into() } else { File::open(path)? };
        if file.is_terminal() {
            return Err(io::Error::other("it is a terminal"));
        }
        Ok(Self(file))
    }

    pub(super) fn read_once(self) -> io::Result<Box<dyn Read>> {
        decompress_if_gzip(self.0)
    }

    /// Copies a pipe to a file without a name, which only this process can read.
    pub(super) fn make_repeatable(self) -> io::Result<RepeatableInput> {
        let Self(mut file) = self;
        if file.metadata().is_ok_and(|it| it.is_file() || it.is_dir()) {
            return Ok(RepeatableInput { start: file.stream_position()?, file });
        }
        let copied = tempfile::tempfile().and_then(|mut copy| io::copy(&mut file, &mut copy).map(|_bytes| copy));
        let file = copied.map_err(|error| {
            let directory = std::env::temp_dir();
            io::Error::other(format!("it cannot be copied to {}, which TMPDIR sets: {error}", directory.display()))
        })?;
        Ok(RepeatableInput { file, start: 0 })
    }
}

impl RepeatableInput {
    pub(super) fn read_from_start(&self) -> io::Result<Box<dyn Read>> {
        let mut file = self.file.try_clone()?;
        file.seek(SeekFrom::Start(self.start))?;
        decompress_if_gzip(file)
    }
}
