//! The checkpoint file for `--resume`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::error::unusable;
use super::redis::server::Place;
use super::source::Source;
use crate::command::error::CommandError;

/// The checkpoint of an unfinished import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// All lines up to this one are imported.
    pub(super) lines: u64,
    /// The file's length, to detect a different file.
    pub(super) file_bytes: u64,
    /// The destination cluster.
    pub(super) cluster: Option<String>,
    /// The scan position in a live server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) place: Option<Place>,
}

/// Stores the checkpoint, if the source is resumable.
pub(super) struct ProgressFile {
    path: Option<PathBuf>,
    now: Progress,
}

impl ProgressFile {
    /// Returns one that keeps nothing, for what can be read only once.
    pub(super) fn none() -> Self {
        Self { path: None, now: Progress::default() }
    }

    /// Returns the checkpoint file for `name`, whose current state is `now`.
    pub(super) fn new(name: &Path, now: Progress) -> Self {
        let mut path = name.as_os_str().to_owned();
        path.push(".import");
        Self { path: Some(path.into()), now }
    }

    /// Returns the starting point: the beginning or, with `resume`, the checkpoint.
    pub(super) fn begin(&self, name: &str, resume: bool) -> Result<Progress, CommandError> {
        let Some(path) = &self.path else { return Ok(self.now.clone()) };
        let kept = fs::read(path).ok();
        let kept = kept.and_then(|text| serde_json::from_slice::<Progress>(&text).ok());
        let shown = path.display();
        match kept {
            None if resume => {
                let why = "it has no interrupted import to resume";
                Err(unusable(name, why, "omit --resume to start from the first key"))
            }
            None => Ok(self.now.clone()),
            Some(kept) if !resume => {
                let why = format!("an import of it was interrupted after line {}", kept.lines);
                let advice =
                    format!("--resume continues from there; to start over, remove {shown}");
                Err(unusable(name, &why, &advice))
            }
            Some(kept) => match self.differs(&kept) {
                Some(why) => Err(unusable(name, why, &format!("to start over, remove {shown}"))),
                None => Ok(kept),
            },
        }
    }

    /// Returns why the import cannot resume, if something changed.
    fn differs(&self, kept: &Progress) -> Option<&'static str> {
        let is_of = |(now, kept): (&Place, &Place)| now.is_of(kept);
        if kept.cluster != self.now.cluster {
            Some("the interrupted import went to another cluster")
        } else if kept.file_bytes != self.now.file_bytes {
            Some("its size has changed since the import was interrupted")
        } else if !self.now.place.as_ref().zip(kept.place.as_ref()).is_none_or(is_of) {
            Some("it has restarted since the import was interrupted, so its key order has changed")
        } else {
            None
        }
    }

    /// Records that everything up to a line is imported.
    pub(super) fn keep(&self, source: &mut Source, lines: u64) -> Result<(), CommandError> {
        let Some(path) = &self.path else { return Ok(()) };
        let (lines, place) = source.place(lines);
        let kept = Progress { lines, place, ..self.now.clone() };
        write(path, &kept).map_err(|error| {
            let advice = "free disk space, then use --resume, which needs this file";
            unusable(&path.display().to_string(), &error.to_string(), advice)
        })
    }

    /// Checks that the checkpoint is writable.
    pub(super) fn check(&self) -> Result<(), CommandError> {
        let Some(path) = self.path.as_ref().filter(|path| !path.exists()) else { return Ok(()) };
        let written = write(path, &self.now).and_then(|()| fs::remove_file(path));
        written.map_err(|error| {
            let advice = "change to a writable directory: the import's progress is saved there";
            unusable(&path.display().to_string(), &error.to_string(), advice)
        })
    }

    /// Removes the checkpoint of a finished import.
    pub(super) fn end(&self) {
        if let Some(path) = &self.path {
            // A leftover would wrongly suggest an unfinished import.
            fs::remove_file(path).ok();
        }
    }
}

/// Replaces the checkpoint atomically.
fn write(path: &Path, kept: &Progress) -> io::Result<()> {
    let new = path.with_extension("import-new");
    fs::write(&new, serde_json::to_vec(kept).expect("numbers and strings"))?;
    fs::rename(&new, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_resumes_only_if_nothing_changed() {
        let folder = std::env::temp_dir().join(format!("steadfast-import-{}", std::process::id()));
        fs::create_dir_all(&folder).expect("a temporary directory");
        let path = folder.join("f.ndjson");
        let kept_path = folder.join("f.ndjson.import");
        let of = |cluster: &str, lines, file_bytes| Progress {
            lines,
            file_bytes,
            cluster: Some(cluster.into()),
            place: None,
        };
        let begin = |now: Progress, resume| {
            let kept = ProgressFile::new(&path, now).begin("f", resume);
            kept.map(|kept| kept.lines).map_err(|error| error.to_string())
        };
        assert_eq!(begin(of("a", 0, 10), false), Ok(0));
        let none = begin(of("a", 0, 10), true);
        assert!(none.is_err_and(|why| why.contains("no interrupted import")));
        // As releases before this one wrote it.
        fs::write(&kept_path, r#"{"lines":7,"file_bytes":10,"cluster":"a"}"#).expect("a file");
        assert_eq!(begin(of("a", 0, 10), true), Ok(7));
        assert!(begin(of("a", 0, 11), true).is_err_and(|why| why.contains("size has changed")));
        assert!(begin(of("b", 0, 10), true).is_err_and(|why| why.contains("another cluster")));
        assert!(begin(of("a", 0, 10), false).is_err_and(|why| why.contains("after line 7")));
        fs::remove_dir_all(&folder).expect("it is ours");
    }
}
