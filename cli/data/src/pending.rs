//! A file that gets its name only once it is whole and durable.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use steadfast_cli::command::CliError;
use tempfile::NamedTempFile;

const PREFIX: &str = ".steadfast-";
const SUFFIX: &str = ".partial";

/// Only its owner can read it. Dropping it removes it.
#[derive(Debug)]
pub(super) struct PendingFile {
    file: NamedTempFile,
    path: PathBuf,
}

impl PendingFile {
    /// Begins the file for a path that the user has typed.
    pub(super) fn for_argument(path: &Path) -> Result<Self, CliError> {
        if path.to_string_lossy().starts_with("s3:") {
            return Err(CliError::usage("-f takes a file", "steadfast backup --to s3://BUCKET/FOLDER"));
        }
        if path.symlink_metadata().is_ok() {
            return Err(CliError::usage(
                format!("{} exists already", path.display()),
                "choose another file, or remove this one",
            ));
        }
        Self::create(path).map_err(|error| {
            CliError::usage(
                format!("{} cannot be created: {}", path.display(), error.kind()),
                "choose a writable directory",
            )
        })
    }

    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let file = tempfile::Builder::new().prefix(PREFIX).suffix(SUFFIX).tempfile_in(directory_of(path))?;
        Ok(Self { file, path: path.to_owned() })
    }

    pub(super) fn file(&mut self) -> &mut File {
        self.file.as_file_mut()
    }

    /// Gives the file its name, or `name` in the same directory, and returns its path.
    pub(super) fn publish(self, name: Option<&str>) -> io::Result<PathBuf> {
        let path = name.map_or_else(|| self.path.clone(), |name| self.path.with_file_name(name));
        self.file.as_file().sync_all()?;
        self.file.persist_noclobber(&path).map_err(|refused| refused.error)?;
        File::open(directory_of(&path))?.sync_all()?;
        Ok(path)
    }
}

/// Whether a file is what a killed process may have left of a [`PendingFile`].
pub(super) fn is_pending(name: &str) -> bool {
    name.starts_with(PREFIX) && name.ends_with(SUFFIX)
}

pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}
