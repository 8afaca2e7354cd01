//! `steadfast export`

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use super::error::CommandError;
use super::read::Reading;
use super::stderr::progress_bar;
use crate::api::bulk::{Line, Manifest};
use crate::api::key::to_key64;
use crate::client::Client;
use crate::output::Output;
use crate::output::data::Data;
use crate::output::visible::JsonLines;

pub(super) const HELP: &str = "\
Exports keys with their values and TTLs as JSON lines, for `steadfast import`.

Examples:
  steadfast export -f all.ndjson               all keys
  steadfast export cart/ -f carts.ndjson       keys with the prefix cart/
  steadfast export -f all.ndjson --resume      resume an interrupted export
  steadfast export > all.ndjson
  steadfast export --data ./n1 --data ./n2 -f all.ndjson     from stopped nodes
  steadfast export -f all.ndjson --consistency stale         works without a quorum

Each page of 1000 keys is read separately, so an export is not a point-in-time snapshot. A complete
file ends with the line {\"end\": ..}.

With --data, reads the directories of a cluster's stopped nodes without modifying them, to recover
from permanent quorum loss. For each shard it exports the most up-to-date replica, up to the last
entry that replica knew was committed, and reports its age. Exits with 10 if the directories lack
any shard.";

const BAR_OF_KEYS: &str = "  {human_pos} keys  {per_sec}  {elapsed}";

/// The arguments of `steadfast export`.
#[derive(Clone, Debug, clap::Args)]
pub struct Export {
    /// Key prefix [default: all keys]
    #[arg(default_value = "")]
    pub prefix: OsString,

    /// Write to this file, which must not exist [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,

    /// Resume after the last cursor in the file, if it exists
    #[arg(long, requires = "file")]
    resume: bool,

    /// Read the data directory of a stopped node; repeat for other nodes of the cluster
    #[arg(long, value_name = "DIR", conflicts_with = "resume")]
    pub data: Vec<PathBuf>,

    /// Include entries not known to be committed, which may hold acknowledged writes
    #[arg(long, requires = "data")]
    pub uncommitted: bool,

    #[command(flatten)]
    reading: Reading,
}

/// Writes chunks and tracks the last complete line.
struct Sink {
    out: Box<dyn Write>,
    /// Lines before this one are not written: those of a second manifest.
    skip: u64,
    lines: u64,
    keys: u64,
    /// The line that is not whole yet.
    part: Vec<u8>,
    /// The last complete line that is not a key.
    mark: Vec<u8>,
    /// Whether there is a cursor to go on from.
    is_begun: bool,
}

/// Where an export to a file resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Begun {
    /// It is whole, with this many keys.
    Whole(u64),
    /// After these bytes, with this cursor.
    At { bytes: u64, cursor: String, keys: u64 },
}

impl Export {
    /// Has `write` write all lines to where they go. A file that lacks some of them is removed again.
    pub fn write(
        &self,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), CommandError> {
        let written = match &self.file {
            Some(path) => write(&mut create(path)?),
            None => write(&mut JsonLines::stdout()),
        };
        match written {
            Err(error) if !is_broken_pipe(&error) => {
                Err(cut(&error.to_string(), self.file.as_deref(), false))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<Output, CommandError> {
        let consistency = self.reading.level(None)?;
        let prefix = self.prefix.into_vec();
        let begun = match &self.file {
            Some(path) if self.resume && path.exists() => Some(reopen(path, &prefix)?),
            Some(path) => check_absent(path).map(|()| None)?,
            None => None,
        };
        let (out, cursor, keys) = match begun {
            Some((_, Begun::Whole(keys))) => return Ok(exported(keys, self.file, None)),
            Some((file, Begun::At { cursor, keys, .. })) => (Some(file), Some(cursor), keys),
            None => (None, None, 0),
        };
        let mut export = client.export_as(&prefix, cursor.as_deref(), consistency).await?;
        let age_ms = export.staleness_ms();
        let mut sink = match (out, &self.file) {
            (Some(file), _) => Sink { skip: 1, keys, is_begun: true, ..Sink::new(Box::new(file)) },
            // Created late, so an export that never started leaves no file.
            (None, Some(path)) => Sink::new(Box::new(create(path)?)),
            (None, None) => Sink::new(Box::new(JsonLines::stdout())),
        };
        let bar = progress_bar(BAR_OF_KEYS, quiet);
        let (mut unwritten, mut broken) = (None, None);
        while unwritten.is_none() && broken.is_none() {
            match export.next().await {
                Ok(Some(piece)) => unwritten = sink.take(&piece).err(),
                Ok(None) => break,
                Err(error) => broken = Some(error.to_string()),
            }
            bar.set_position(sink.keys);
        }
        bar.finish_and_clear();
        let unwritten = unwritten.or_else(|| sink.out.flush().err());
        if unwritten.as_ref().is_some_and(is_broken_pipe) {
            return Ok(exported(sink.keys, self.file, age_ms));
        }
        let why = match (unwritten, sink.end()) {
            (None, Some(keys)) => return Ok(exported(keys, self.file, age_ms)),
            (None, None) => broken.unwrap_or_else(|| "it ended without its end marker".to_owned()),
            (Some(error), _) => format!("its lines cannot be written: {error}"),
        };
        Err(cut(&why, self.file.as_deref(), sink.is_begun))
    }
}

impl Sink {
    fn new(out: Box<dyn Write>) -> Self {
        let (part, mark) = (Vec::new(), Vec::new());
        Self { out, skip: 0, lines: 0, keys: 0, part, mark, is_begun: false }
    }

    fn take(&mut self, piece: &[u8]) -> io::Result<()> {
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            if self.skip <= self.lines {
                self.out.write_all(part)?;
            }
            self.part.extend_from_slice(part);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.part);
                self.lines += 1;
                if is_key(&line) || is_more(&line) {
                    self.keys += u64::from(is_key(&line));
                    self.mark.clear();
                } else {
                    self.is_begun |= line.starts_with(b"{\"cursor");
                    self.mark = line;
                }
            }
        }
        Ok(())
    }

    /// Returns how many keys there are, if the last line says that there are no more.
    fn end(&self) -> Option<u64> {
        serde_json::from_slice::<Line>(&self.mark).ok()?.end.map(|end| end.keys)
    }
}

/// Whether a line of an export is a key's, and the first of it.
pub(super) fn is_key(line: &[u8]) -> bool {
    line.starts_with(b"{\"key") && !is_more(line)
}

/// Whether it continues the previous key. No string value can end this way.
pub(super) fn is_more(line: &[u8]) -> bool {
    line.trim_ascii_end().ends_with(b",\"more\":true}")
}

/// Opens a file to resume an export, truncating it to the last cursor.
fn reopen(path: &Path, prefix: &[u8]) -> Result<(File, Begun), CommandError> {
    let unusable = |error: &io::Error| unwritable(path, error);
    let mut file =
        File::options().read(true).write(true).open(path).map_err(|error| unusable(&error))?;
    let (manifest, begun) = begun(BufReader::new(&file)).map_err(|error| unusable(&error))?;
    let name = path.display();
    let Some((manifest, begun)) = manifest.zip(begun) else {
        return Err(CommandError::usage(
            format!("{name} has no cursor to resume from"),
            format!("remove it, and export again with -f {name}"),
        ));
    };
    if manifest.prefix64.unwrap_or_default() != to_key64(prefix) {
        return Err(CommandError::usage(
            format!("{name} was started with another prefix"),
            "use the same prefix",
        ));
    }
    if let Begun::At { bytes, .. } = &begun {
        file.set_len(*bytes).map_err(|error| unusable(&error))?;
        file.seek(SeekFrom::End(0)).map_err(|error| unusable(&error))?;
    }
    Ok((file, begun))
}

/// Returns how far an export has come.
fn begun(mut file: impl BufRead) -> io::Result<(Option<Manifest>, Option<Begun>)> {
    let (mut manifest, mut begun, mut bytes) = (None, None, 0);
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = file.read_until(b'\n', &mut line)?;
        if read == 0 || !line.ends_with(b"\n") {
            return Ok((manifest, begun));
        }
        bytes += read as u64;
        if is_key(&line) {
            continue;
        }
        let Ok(mark) = serde_json::from_slice::<Line>(&line) else { continue };
        manifest = manifest.or(mark.export);
        if let Some(cursor) = mark.cursor {
            let keys = cursor.split('.').next().and_then(|keys| keys.parse().ok());
            begun = Some(Begun::At { bytes, cursor, keys: keys.unwrap_or_default() });
        }
        if let Some(end) = mark.end {
            begun = Some(Begun::Whole(end.keys));
        }
    }
}

fn exported(keys: u64, file: Option<PathBuf>, staleness_ms: Option<u64>) -> Output {
    Output::Data(Data::Exported { keys, file, staleness_ms })
}

fn check_absent(path: &Path) -> Result<(), CommandError> {
    match path.symlink_metadata() {
        Ok(_there) => Err(unwritable(path, &io::ErrorKind::AlreadyExists.into())),
        Err(_not_there) => Ok(()),
    }
}

fn create(path: &Path) -> Result<File, CommandError> {
    File::create_new(path).map_err(|error| unwritable(path, &error))
}

fn unwritable(path: &Path, error: &io::Error) -> CommandError {
    let name = path.display();
    let (what, advice) = if error.kind() == io::ErrorKind::AlreadyExists {
        let advice =
            "choose another file, or remove this one; --resume continues an interrupted export";
        (format!("{name} exists already"), advice)
    } else {
        (format!("{name} cannot be used: {error}"), "choose a writable file")
    };
    CommandError::usage(what, advice)
}

/// Whether the pipe was closed, as by `head`.
fn is_broken_pipe(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::BrokenPipe
}

/// Reports a truncated export, and removes a file that cannot be resumed.
fn cut(why: &str, file: Option<&Path>, is_begun: bool) -> CommandError {
    let what = format!("the export was interrupted: {why}");
    match file {
        Some(file) if !is_begun => {
            let name = file.display();
            let (state, advice) = match fs::remove_file(file) {
                Ok(()) => (format!("{name} was removed"), "repeat the command".to_owned()),
                Err(error) => (format!("{name} is unusable: {error}"), format!("remove {name}")),
            };
            CommandError::Cut { what, state, advice }
        }
        Some(file) => {
            let state = format!("the partial export is kept in {}", file.display());
            CommandError::Cut { what, state, advice: "repeat the command with --resume".to_owned() }
        }
        None => {
            let advice = "export again; with -f FILE it can be resumed".to_owned();
            CommandError::Cut { what, state: "the partial export is kept".to_owned(), advice }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    const MANIFEST: &str = "{\"export\":{\"format\":1,\"cluster\":\"c\",\"prefix64\":\"YQ\"}}\n";

    fn begun_of(text: &str) -> (Option<Manifest>, Option<Begun>) {
        begun(text.as_bytes()).expect("memory can be read")
    }

    #[test]
    fn export_resumes_after_its_last_complete_cursor() {
        let page = "{\"key\":\"a\",\"value\":\"1\"}\n{\"cursor\":\"1.AQ\"}\n";
        let bytes = (MANIFEST.len() + page.len()) as u64;
        let at = Begun::At { bytes, cursor: "1.AQ".to_owned(), keys: 1 };
        for torn in ["", "{\"key\":\"b\",\"va", "{\"key\":\"b\",\"value\":\"\"}\n{\"cursor\":\"2.A"]
        {
            let (manifest, begun) = begun_of(&format!("{MANIFEST}{page}{torn}"));
            assert_eq!(begun.as_ref(), Some(&at), "{torn}");
            assert_eq!(manifest.and_then(|it| it.prefix64).as_deref(), Some("YQ"));
        }
        let whole = format!("{MANIFEST}{page}{{\"end\":{{\"keys\":1}}}}\n");
        assert_eq!(begun_of(&whole).1, Some(Begun::Whole(1)));
        assert_eq!(begun_of(MANIFEST).1, None);
        assert_eq!(begun_of("nothing of ours\n").0, None);
    }

    #[derive(Clone, Default)]
    struct Memory(Arc<Mutex<Vec<u8>>>);

    impl Write for Memory {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("no panic").write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn sink_writes_chunks_and_skips_a_second_manifest() {
        let memory = Memory::default();
        let mut sink = Sink { skip: 1, keys: 5, ..Sink::new(Box::new(memory.clone())) };
        let text =
            format!("{MANIFEST}{{\"key\":\"b\",\"value\":\"2\"}}\n{{\"end\":{{\"keys\":6}}}}\n");
        for piece in text.as_bytes().chunks(7) {
            assert_eq!(sink.end(), None, "not before the end mark");
            sink.take(piece).expect("memory can be written");
        }
        assert_eq!((sink.keys, sink.end()), (6, Some(6)));
        let written = memory.0.lock().expect("no panic").clone();
        assert_eq!(written, &text.as_bytes()[MANIFEST.len()..]);
    }

    #[test]
    fn the_bar_can_be_drawn() {
        progress_bar(BAR_OF_KEYS, false).finish_and_clear();
        assert!(progress_bar(BAR_OF_KEYS, true).is_hidden());
    }
}
