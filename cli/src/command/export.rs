//! `steadfast export`

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, SeekFrom, Write};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use steadfast_client::Client;
use steadfast_client::api::bulk::{Line, Manifest};
use steadfast_client::api::key::to_key64;

use super::error::CliError;
use super::read::ConsistencyFlags;
use super::stderr::progress_bar;
use crate::output::CliCommandResult;
use crate::output::data::KeyCommandOutput;
use crate::output::escape::JsonLinesWriter;

pub(super) const HELP: &str = "\
Exports keys with their values and TTLs as JSON lines, for `steadfast import`.

Examples:
  steadfast export -f all.ndjson               all keys of all databases
  steadfast export cart/ -f carts.ndjson       keys with the prefix cart/
  steadfast export -f all.ndjson --resume      resume an interrupted export
  steadfast export -f all.ndjson.gz            compressed
  steadfast export > all.ndjson
  steadfast export --format rdb -f dump.rdb    one instant, for Redis or Valkey
  steadfast export --data ./n1 --data ./n2 -f all.ndjson     from stopped nodes
  steadfast export -f all.ndjson --consistency stale         works without a quorum

Each page of 1000 keys is read separately, so an export is not a point-in-time snapshot, and it has
no users, functions or settings: for that, see `steadfast backup`. It leaves out ephemeral keys.
A complete file ends with the line {\"end\": ..}.

With --data, reads the directories of a cluster's stopped nodes without modifying them.
For each shard it exports the most up-to-date replica, and reports its age. Exits with 10 if the
directories lack any shard.

An RDB file takes an administrator. Redis 7 and later load it, and so does Valkey. What has no form
there, such as Bloom filters and users, is named, and the exit code is then 10.";

const KEY_PROGRESS_TEMPLATE: &str = "  {human_pos} keys  {per_sec}  {elapsed}";

/// The arguments of `steadfast export`.
#[derive(Clone, Debug, clap::Args)]
pub struct ExportCliArgs {
    /// Key prefix [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    pub prefix: OsString,

    /// Write to this file, which must not exist [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,

    /// Resume after the last cursor in the file, if it exists
    #[arg(long, requires = "file")]
    resume: bool,

    /// Read the data directory of a stopped node; repeat for other nodes of the cluster
    #[arg(long, value_name = "DIR", conflicts_with = "resume")]
    pub data: Vec<PathBuf>,

    #[command(flatten)]
    pub stop_before: super::stop_before::StopBeforeFlag,

    /// Export the keys that this user may read, even if the prefix may have others
    #[arg(long, conflicts_with = "data")]
    partial: bool,

    #[command(flatten)]
    reading: ConsistencyFlags,

    /// What to write: JSON lines, or an RDB file of one instant
    #[arg(long, value_name = "FORMAT", default_value = "ndjson", requires_if("rdb", "file"), conflicts_with_all = ["resume", "data"])]
    pub format: ExportFormat,

    /// The server that is to load the RDB file, if hashes have expiring fields
    #[arg(long = "for", value_name = "SERVER", requires = "format", conflicts_with = "data")]
    pub server: Option<RdbServer>,

    /// Put only these slots into the RDB file, such as 0-5460, for a master of Redis Cluster
    #[arg(long, value_name = "FIRST-LAST", requires = "format", conflicts_with = "data", value_parser = parse_slots)]
    pub slots: Option<RangeInclusive<u16>>,
}

/// What an export is written as.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ExportFormat {
    /// For `steadfast import`
    Ndjson,
    /// For Redis and Valkey
    Rdb,
}

/// The servers whose RDB formats differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum RdbServer {
    /// 7.4 or later
    Redis,
    /// 9 or later
    Valkey,
}

fn parse_slots(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let ends = text.split_once('-').and_then(|(first, last)| Some(first.parse().ok()?..=last.parse().ok()?));
    ends.filter(|it| !it.is_empty() && *it.end() < steadfast_client::api::slot::COUNT)
        .ok_or("name two slots from 0 to 16383, such as 0-5460")
}

/// Writes the chunks of an export as they arrive, and tracks the last complete line.
struct ExportSink {
    out: Box<dyn Write>,
    /// How many of the first lines are not written: a resumed export skips its second manifest.
    skip_lines: u64,
    lines: u64,
    keys: u64,
    partial_line: Vec<u8>,
    /// The last complete line that is not a key.
    last_marker: Vec<u8>,
    has_cursor: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum ExportResumePoint {
    /// The export is complete, with this many keys.
    Complete(u64),
    /// The export resumes after these bytes, with this cursor.
    At { bytes: u64, cursor: String, keys: u64 },
}

impl ExportCliArgs {
    /// Returns the file to write to. `None`: standard output.
    pub fn output_file(&self) -> Option<&Path> {
        self.file.as_deref().filter(|path| *path != Path::new("-"))
    }

    /// Writes a piece of the file: as a gzip member of its own, if the file's name asks for compression.
    pub fn write_piece(&self, out: &mut impl Write, piece: &[u8]) -> io::Result<()> {
        if !self.file.as_deref().is_some_and(is_gzip) {
            return out.write_all(piece);
        }
        let mut member = GzEncoder::new(out, Compression::fast());
        member.write_all(piece)?;
        member.try_finish()
    }

    /// Calls `write` on the output. An incomplete file is removed again.
    pub fn write_output(&self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<(), CliError> {
        let written = match self.output_file() {
            Some(path) => {
                let mut file = create_output_file(path)?;
                write(&mut file).and_then(|()| file.flush())
            }
            None => write(&mut JsonLinesWriter::stdout()),
        };
        match written {
            Err(error) if !is_broken_pipe(&error) => {
                Err(clean_up_interrupted_export(&error.to_string(), self.output_file(), false))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    pub(super) async fn run(self, client: &Client, db: Option<u8>, quiet: bool) -> Result<CliCommandResult, CliError> {
        if self.server.is_some() || self.slots.is_some() {
            return Err(CliError::usage("--for and --slots concern only an RDB file", "add --format rdb"));
        }
        let consistency = self.reading.to_consistency(None)?;
        let output = self.output_file().map(Path::to_owned);
        let prefix = self.prefix.into_vec();
        let begun = match &output {
            Some(path) if self.resume && is_gzip(path) => {
                return Err(CliError::usage("a compressed export cannot be resumed", "leave out --resume, or .gz"));
            }
            Some(path) if self.resume && path.exists() => Some(reopen_for_resume(path, db, &prefix)?),
            Some(path) => check_file_absent(path).map(|()| None)?,
            None if self.resume => {
                return Err(CliError::usage("standard output cannot be resumed", "leave out --resume, or name a file"));
            }
            None => None,
        };
        let (out, cursor, keys) = match begun {
            Some((_, ExportResumePoint::Complete(keys))) => {
                let what = format!("that file is an earlier export of {keys} keys, and complete: nothing was exported");
                return Err(CliError::usage(what, "choose another file, or remove this one"));
            }
            Some((file, ExportResumePoint::At { cursor, keys, .. })) => (Some(file), Some(cursor), keys),
            None => (None, None, 0),
        };
        let mut export = client.export_as(&prefix, cursor.as_deref(), consistency).await?;
        let age_ms = export.staleness_ms();
        if export.is_partial() && !self.partial {
            return Err(CliError::Refused {
                what: "this user may not read all keys, so the export could lack some".to_owned(),
                advice: "name a prefix that the user may read, or add --partial to export what it may".to_owned(),
            });
        }
        let mut sink = match (out, &output) {
            (Some(file), _) => ExportSink { skip_lines: 1, keys, has_cursor: true, ..ExportSink::new(Box::new(file)) },
            // Created late, so an export that never started leaves no file.
            (None, Some(path)) => ExportSink::new(create_output_file(path)?),
            (None, None) => ExportSink::new(Box::new(JsonLinesWriter::stdout())),
        };
        let bar = progress_bar(KEY_PROGRESS_TEMPLATE, quiet);
        let (mut unwritten, mut broken) = (None, None);
        while unwritten.is_none() && broken.is_none() {
            match export.next().await {
                Ok(Some(piece)) => unwritten = sink.write_chunk(&piece).err(),
                Ok(None) => break,
                Err(error) => broken = Some(error.to_string()),
            }
            bar.set_position(sink.keys);
        }
        bar.finish_and_clear();
        let unwritten = unwritten.or_else(|| sink.out.flush().err());
        if unwritten.as_ref().is_some_and(is_broken_pipe) {
            return Ok(export_summary(sink.keys, output, age_ms));
        }
        let why = match (unwritten, sink.key_count_if_complete()) {
            (None, Some(keys)) => return Ok(export_summary(keys, output, age_ms)),
            (None, None) => broken.unwrap_or_else(|| "it ended without its end marker".to_owned()),
            (Some(error), _) => format!("its lines cannot be written: {error}"),
        };
        Err(clean_up_interrupted_export(
            &why,
            output.as_deref(),
            sink.has_cursor && !output.as_deref().is_some_and(is_gzip),
        ))
    }
}

impl ExportSink {
    fn new(out: Box<dyn Write>) -> Self {
        let (partial_line, last_marker) = (Vec::new(), Vec::new());
        Self { out, skip_lines: 0, lines: 0, keys: 0, partial_line, last_marker, has_cursor: false }
    }

    fn write_chunk(&mut self, piece: &[u8]) -> io::Result<()> {
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            if self.skip_lines <= self.lines {
                self.out.write_all(part)?;
            }
            self.partial_line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.partial_line);
                self.lines += 1;
                if is_first_line_of_key(&line) || is_continuation_line(&line) {
                    self.keys += u64::from(is_first_line_of_key(&line));
                    self.last_marker.clear();
                } else {
                    self.has_cursor |= line.starts_with(b"{\"cursor");
                    self.last_marker = line;
                }
            }
        }
        Ok(())
    }

    fn key_count_if_complete(&self) -> Option<u64> {
        serde_json::from_slice::<Line>(&self.last_marker).ok()?.end.map(|end| end.keys)
    }
}

pub(super) fn is_first_line_of_key(line: &[u8]) -> bool {
    line.starts_with(b"{\"key") && !is_continuation_line(line)
}

/// Whether a line of an export continues the collection of the line before. No line of a string key ends this way.
pub(super) fn is_continuation_line(line: &[u8]) -> bool {
    line.trim_ascii_end().ends_with(b",\"more\":true}")
}

/// Opens a file to resume an export, truncating it to the last cursor.
fn reopen_for_resume(path: &Path, db: Option<u8>, prefix: &[u8]) -> Result<(File, ExportResumePoint), CliError> {
    let unusable = |error: &io::Error| unusable_output_file_error(path, error);
    let mut file = File::options().read(true).write(true).open(path).map_err(|error| unusable(&error))?;
    let (manifest, begun) = find_resume_point(BufReader::new(&file)).map_err(|error| unusable(&error))?;
    let name = path.display();
    let Some((manifest, begun)) = manifest.zip(begun) else {
        return Err(CliError::usage(
            format!("{name} has no cursor to resume from"),
            format!("remove it, and export again with -f {name}"),
        ));
    };
    if manifest.prefix64.unwrap_or_default() != to_key64(prefix) {
        return Err(CliError::usage(format!("{name} was started with another prefix"), "use the same prefix"));
    }
    if manifest.db != db {
        return Err(CliError::usage(format!("{name} was started with another --db"), "use the same --db"));
    }
    if let ExportResumePoint::At { bytes, .. } = &begun {
        file.set_len(*bytes).map_err(|error| unusable(&error))?;
        file.seek(SeekFrom::End(0)).map_err(|error| unusable(&error))?;
    }
    Ok((file, begun))
}

fn find_resume_point(mut file: impl BufRead) -> io::Result<(Option<Manifest>, Option<ExportResumePoint>)> {
    let (mut manifest, mut begun, mut bytes) = (None, None, 0);
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = file.read_until(b'\n', &mut line)?;
        if read == 0 || !line.ends_with(b"\n") {
            return Ok((manifest, begun));
        }
        bytes += read as u64;
        if is_first_line_of_key(&line) {
            continue;
        }
        let Ok(mark) = serde_json::from_slice::<Line>(&line) else { continue };
        manifest = manifest.or(mark.export);
        if let Some(cursor) = mark.cursor {
            let keys = cursor.split('.').next().and_then(|keys| keys.parse().ok());
            begun = Some(ExportResumePoint::At { bytes, cursor, keys: keys.unwrap_or_default() });
        }
        if let Some(end) = mark.end {
            begun = Some(ExportResumePoint::Complete(end.keys));
        }
    }
}

fn export_summary(keys: u64, file: Option<PathBuf>, staleness_ms: Option<u64>) -> CliCommandResult {
    CliCommandResult::Keys(KeyCommandOutput::Exported { keys, file, staleness_ms })
}

fn check_file_absent(path: &Path) -> Result<(), CliError> {
    match path.symlink_metadata() {
        Ok(_there) => Err(unusable_output_file_error(path, &io::ErrorKind::AlreadyExists.into())),
        Err(_not_there) => Ok(()),
    }
}

fn create_output_file(path: &Path) -> Result<Box<dyn Write>, CliError> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let file = file.map_err(|error| unusable_output_file_error(path, &error))?;
    Ok(if is_gzip(path) {
        Box::new(GzipFile(BufWriter::new(GzEncoder::new(file, Compression::fast()))))
    } else {
        Box::new(file)
    })
}

fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "gz")
}

/// A compressed file. Flushing ends it, so that no error is left for its drop to swallow.
struct GzipFile(BufWriter<GzEncoder<File>>);

impl Write for GzipFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()?;
        self.0.get_mut().try_finish()
    }
}

fn unusable_output_file_error(path: &Path, error: &io::Error) -> CliError {
    let name = path.display();
    let (what, advice) = if error.kind() == io::ErrorKind::AlreadyExists {
        let advice = "choose another file, or remove this one; --resume continues an interrupted export";
        (format!("{name} exists already"), advice)
    } else {
        (format!("{name} cannot be used: {error}"), "choose a writable file")
    };
    CliError::usage(what, advice)
}

/// Whether the pipe was closed, as by `head`.
fn is_broken_pipe(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::BrokenPipe
}

/// Reports a truncated export, and removes a file that cannot be resumed.
fn clean_up_interrupted_export(why: &str, file: Option<&Path>, is_begun: bool) -> CliError {
    let what = format!("the export was interrupted: {why}");
    match file {
        Some(file) if !is_begun => {
            let name = file.display();
            let (state, advice) = match fs::remove_file(file) {
                Ok(()) => (format!("{name} was removed"), "repeat the command".to_owned()),
                Err(error) => (format!("{name} is unusable: {error}"), format!("remove {name}")),
            };
            CliError::TruncatedExport { what, state, advice }
        }
        Some(file) => {
            let state = format!("the partial export is kept in {}", file.display());
            CliError::TruncatedExport { what, state, advice: "repeat the command with --resume".to_owned() }
        }
        None => {
            let advice = "export again; with -f FILE it can be resumed".to_owned();
            CliError::TruncatedExport { what, state: "the partial export is kept".to_owned(), advice }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    const MANIFEST: &str = "{\"export\":{\"format\":1,\"cluster\":\"c\",\"prefix64\":\"YQ\"}}\n";

    fn resume_point_of(text: &str) -> (Option<Manifest>, Option<ExportResumePoint>) {
        find_resume_point(text.as_bytes()).expect("memory can be read")
    }

    #[test]
    fn export_resumes_after_its_last_complete_cursor() {
        let page = "{\"key\":\"a\",\"value\":\"1\"}\n{\"cursor\":\"1.AQ\"}\n";
        let bytes = (MANIFEST.len() + page.len()) as u64;
        let at = ExportResumePoint::At { bytes, cursor: "1.AQ".to_owned(), keys: 1 };
        for torn in ["", "{\"key\":\"b\",\"va", "{\"key\":\"b\",\"value\":\"\"}\n{\"cursor\":\"2.A"] {
            let (manifest, begun) = resume_point_of(&format!("{MANIFEST}{page}{torn}"));
            assert_eq!(begun.as_ref(), Some(&at), "{torn}");
            assert_eq!(manifest.and_then(|it| it.prefix64).as_deref(), Some("YQ"));
        }
        let whole = format!("{MANIFEST}{page}{{\"end\":{{\"keys\":1}}}}\n");
        assert_eq!(resume_point_of(&whole).1, Some(ExportResumePoint::Complete(1)));
        assert_eq!(resume_point_of(MANIFEST).1, None);
        assert_eq!(resume_point_of("nothing of ours\n").0, None);
    }

    #[derive(Clone, Default)]
    struct SharedBufferWriter(Arc<Mutex<Vec<u8>>>);

    impl Write for SharedBufferWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("no panic").write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn export_sink_writes_chunks_and_skips_a_repeated_manifest() {
        let memory = SharedBufferWriter::default();
        let mut sink = ExportSink { skip_lines: 1, keys: 5, ..ExportSink::new(Box::new(memory.clone())) };
        let text = format!("{MANIFEST}{{\"key\":\"b\",\"value\":\"2\"}}\n{{\"end\":{{\"keys\":6}}}}\n");
        for piece in text.as_bytes().chunks(7) {
            assert_eq!(sink.key_count_if_complete(), None, "not before the end mark");
            sink.write_chunk(piece).expect("memory can be written");
        }
        assert_eq!((sink.keys, sink.key_count_if_complete()), (6, Some(6)));
        let written = memory.0.lock().expect("no panic").clone();
        assert_eq!(written, &text.as_bytes()[MANIFEST.len()..]);
    }

    #[test]
    fn export_of_directories_takes_no_server_and_no_slots() {
        let is_taken = |flag: &str| {
            let command = <ExportCliArgs as clap::Args>::augment_args(clap::Command::new("export"));
            command.try_get_matches_from(["export", "--data=n1", flag]).is_ok()
        };
        assert!(is_taken("--") && !is_taken("--for=redis"));
        assert!(!is_taken("--slots=0-99"));
    }

    #[test]
    fn progress_bar_template_is_valid() {
        progress_bar(KEY_PROGRESS_TEMPLATE, false).finish_and_clear();
        assert!(progress_bar(KEY_PROGRESS_TEMPLATE, true).is_hidden());
    }
}
