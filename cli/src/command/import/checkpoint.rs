//! The checkpoint file for `--resume`.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use steadfast_client::Client;
use steadfast_client::api::command::Word;

use super::error::unusable_source_error;
use super::memcached::server::SkippedMemcachedKeys;
use super::redis::server::RedisScanPosition;
use super::source::{ImportSource, ImportedCollection};
use crate::command::error::CliError;
use crate::output::escape::escape_line;

/// The checkpoint of an unfinished import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportCheckpoint {
    /// The number of the line up to which all lines are imported.
    pub(super) lines: u64,
    /// The length of the imported file, to detect a different file.
    pub(super) file_bytes: u64,
    /// The CRC-32 of the file's lines, or of an export's manifest. The checkpoints of earlier releases have none.
    pub(super) file_checksum: Option<u32>,
    /// The destination cluster.
    pub(super) cluster: Option<String>,
    /// Where the keys of database 0 go. The checkpoints of earlier releases do not say.
    pub(super) db: Option<u8>,
    /// Whether existing keys are left unchanged.
    #[serde(default)]
    pub(super) if_absent: bool,
    /// The scan position in a live server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) place: Option<RedisScanPosition>,
    /// What was left out of a memcached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) skipped: Option<SkippedMemcachedKeys>,
    /// The last line at which a request ended with a collection that was not stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) passed_over_at: Option<u64>,
    /// The Redis key that has arrived in part. `lines` ends before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) unfinished: Option<ImportedCollection>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) in_flight: Option<LinesInFlight>,
}

/// The lines after the imported ones that have been sent, and of which any may have been stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LinesInFlight {
    pub(super) last_line: u64,
    /// The shards' revisions before those lines were first sent.
    pub(super) revisions: String,
    /// The hashes of their keys, if they are from a running Redis: a second scan may return those at other lines.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) keys: BTreeSet<u64>,
}

/// Stores the checkpoint, if the source is resumable.
pub(super) struct ImportCheckpointFile {
    path: Option<PathBuf>,
    current: ImportCheckpoint,
}

impl ImportCheckpointFile {
    /// Returns a checkpoint file that stores nothing, for a source that can be read only once.
    pub(super) fn disabled() -> Self {
        Self { path: None, current: ImportCheckpoint::default() }
    }

    pub(super) fn new(name: &Path, current: ImportCheckpoint) -> Self {
        let mut path = name.as_os_str().to_owned();
        path.push(".import");
        Self { path: Some(path.into()), current }
    }

    /// Returns the starting point: the beginning or, with `resume`, the checkpoint.
    pub(super) fn load_checkpoint_or_start_new(&self, name: &str, resume: bool) -> Result<ImportCheckpoint, CliError> {
        let Some(path) = &self.path else { return Ok(self.current.clone()) };
        let shown = path.display();
        match self.read() {
            None if resume => {
                let why = "it has no interrupted import to resume";
                Err(unusable_source_error(name, why, "omit --resume to start from the first key"))
            }
            None => Ok(self.current.clone()),
            // To start over loses no progress.
            Some(kept) if !resume && kept.lines == 0 && kept.unfinished.is_none() => {
                self.remove();
                Ok(self.current.clone())
            }
            Some(kept) if !resume => {
                let why = format!("an import of it was interrupted after line {}", kept.lines);
                let advice = format!("--resume continues from there; to start over, remove {shown}");
                Err(unusable_source_error(name, &why, &advice))
            }
            Some(kept) => match self.why_cannot_resume(&kept) {
                Some(why) => Err(unusable_source_error(name, why, &format!("to start over, remove {shown}"))),
                None => match self.missing_flag(&kept) {
                    Some(flag) => {
                        let why = format!("the interrupted import ran with {flag}");
                        let advice = format!("repeat the command with {flag}; to start over, remove {shown}");
                        Err(unusable_source_error(name, &why, &advice))
                    }
                    None => Ok(kept),
                },
            },
        }
    }

    fn read(&self) -> Option<ImportCheckpoint> {
        serde_json::from_slice(&fs::read(self.path.as_ref()?).ok()?).ok()
    }

    /// Returns a flag of the interrupted import without which this one would overwrite other keys.
    fn missing_flag(&self, kept: &ImportCheckpoint) -> Option<String> {
        if let Some(db) = kept.db.filter(|db| Some(*db) != self.current.db) {
            return Some(format!("--db {db}"));
        }
        (kept.if_absent && !self.current.if_absent).then(|| "--if-absent".to_owned())
    }

    fn why_cannot_resume(&self, kept: &ImportCheckpoint) -> Option<&'static str> {
        let is_of = |(now, kept): (&RedisScanPosition, &RedisScanPosition)| now.has_same_server_run_id(kept);
        if kept.cluster != self.current.cluster {
            Some("the interrupted import went to another cluster")
        } else if kept.file_bytes != self.current.file_bytes {
            Some("its size has changed since the import was interrupted")
        } else if kept.file_checksum.is_some() && kept.file_checksum != self.current.file_checksum {
            Some("its content has changed since the import was interrupted")
        } else if !self.current.place.as_ref().zip(kept.place.as_ref()).is_none_or(is_of) {
            Some("it has restarted since the import was interrupted, so its key order has changed")
        } else {
            None
        }
    }

    /// Records that everything up to a line is imported.
    pub(super) fn save(&self, source: &mut ImportSource, lines: u64) -> Result<(), CliError> {
        if !self.is_enabled() {
            return Ok(());
        }
        let unfinished = source.unfinished_collection(lines);
        let (lines, place) = source.resume_position(lines);
        let kept = ImportCheckpoint {
            lines,
            place,
            skipped: source.skipped_memcached_keys(),
            passed_over_at: source.passed_over_at,
            unfinished,
            in_flight: self.in_flight().filter(|it| lines < it.last_line || !it.keys.is_empty()),
            ..self.current.clone()
        };
        self.write(&kept)
    }

    pub(super) fn imported_lines(&self) -> u64 {
        self.read().map_or(0, |kept| kept.lines)
    }

    pub(super) fn in_flight(&self) -> Option<LinesInFlight> {
        self.read()?.in_flight
    }

    /// Records which lines are in flight, and leaves the progress as it is.
    pub(super) fn set_in_flight(&self, in_flight: Option<LinesInFlight>) -> Result<(), CliError> {
        self.write(&ImportCheckpoint { in_flight, ..self.read().unwrap_or_else(|| self.current.clone()) })
    }

    fn write(&self, kept: &ImportCheckpoint) -> Result<(), CliError> {
        let Some(path) = &self.path else { return Ok(()) };
        write_checkpoint(path, kept).map_err(|error| {
            let advice = "free disk space, then use --resume, which needs this file";
            unusable_source_error(&path.display().to_string(), &error.to_string(), advice)
        })
    }

    /// Refuses to resume while `--if-absent` would keep a part of a collection. Only the user may delete it, since a
    /// client may have written to it.
    pub(super) async fn check_absent(
        &self,
        client: &Client,
        unfinished: Option<ImportedCollection>,
    ) -> Result<(), CliError> {
        let (Some(path), Some(ImportedCollection { db, key })) = (&self.path, unfinished) else { return Ok(()) };
        let client = if db == 0 { client.clone() } else { client.clone().with_db(db) };
        if client.command(&[b"TYPE", &key[..]]).await?.result == Word::of(b"none") {
            return Ok(());
        }
        let database = if db == 0 { String::new() } else { format!(" of database {db}") };
        Err(CliError::Refused {
            what: format!(
                "the import was interrupted within the key {}{database}, which --if-absent may leave incomplete",
                escape_line(&key[..])
            ),
            advice: format!(
                "delete the key, then repeat the command; to keep it as it is, remove {} and omit --resume",
                path.display()
            ),
        })
    }

    pub(super) fn check_writable(&self) -> Result<(), CliError> {
        let Some(path) = self.path.as_ref().filter(|path| !path.exists()) else { return Ok(()) };
        let trial = path.with_extension("import-new");
        let written = fs::write(&trial, "{}").and_then(|()| fs::remove_file(&trial));
        written.map_err(|error| {
            let advice = "change to a writable directory: the import's progress is saved there";
            unusable_source_error(&path.display().to_string(), &error.to_string(), advice)
        })
    }

    /// Whether the source is a running Redis.
    pub(super) fn is_of_scan(&self) -> bool {
        self.current.place.is_some()
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.path.is_some()
    }

    /// Whether there is an import to resume.
    pub(super) fn exists(&self) -> bool {
        self.path.as_ref().is_some_and(|path| path.exists())
    }

    pub(super) fn remove(&self) {
        if let Some(path) = &self.path {
            // A leftover would wrongly suggest an unfinished import.
            fs::remove_file(path).ok();
        }
    }
}

/// Replaces the checkpoint atomically.
fn write_checkpoint(path: &Path, kept: &ImportCheckpoint) -> io::Result<()> {
    let new = path.with_extension("import-new");
    fs::write(&new, serde_json::to_vec(kept).expect("numbers and strings"))?;
    fs::rename(&new, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_resumes_into_its_database_and_overwrites_no_more_than_before() {
        let path = std::env::temp_dir().join(format!("steadfast-import-flags-{}", std::process::id()));
        let text =
            |db: u8, if_absent: bool| format!(r#"{{"lines":7,"file_bytes":9,"db":{db},"if_absent":{if_absent}}}"#);
        let of_content = |sum: u32| format!(r#"{{"lines":7,"file_bytes":9,"db":0,"file_checksum":{sum}}}"#);
        for (kept, now, refusal) in [
            (text(3, true), text(3, true), None),
            (text(0, false), text(0, true), None),
            (r#"{"lines":7,"file_bytes":9}"#.to_owned(), text(3, false), None),
            (text(3, false), text(0, false), Some("--db 3")),
            (text(0, true), text(0, false), Some("--if-absent")),
            (of_content(1), of_content(1), None),
            (text(0, false), of_content(1), None),
            (of_content(1), of_content(2), Some("content has changed")),
        ] {
            fs::write(path.with_added_extension("import"), &kept).unwrap();
            let keeper = ImportCheckpointFile::new(&path, serde_json::from_str(&now).unwrap());
            let begun = keeper.load_checkpoint_or_start_new("f", true);
            keeper.remove();
            match refusal {
                Some(flag) => assert!(begun.is_err_and(|error| error.to_text().contains(flag)), "{kept} {now}"),
                None => assert!(begun.is_ok(), "{kept} {now}"),
            }
        }
    }

    #[test]
    fn import_resumes_only_if_nothing_changed() {
        let folder = std::env::temp_dir().join(format!("steadfast-import-{}", std::process::id()));
        fs::create_dir_all(&folder).expect("a temporary directory");
        let path = folder.join("f.ndjson");
        let kept_path = folder.join("f.ndjson.import");
        let of = |cluster: &str, lines, file_bytes| ImportCheckpoint {
            lines,
            file_bytes,
            cluster: Some(cluster.into()),
            ..ImportCheckpoint::default()
        };
        let begin = |now: ImportCheckpoint, resume| {
            let kept = ImportCheckpointFile::new(&path, now).load_checkpoint_or_start_new("f", resume);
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
