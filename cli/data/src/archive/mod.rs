//! An *archive*: a directory, or a folder in S3, with backups and the files of change streams.
//!
//! The program `steadfast-storage` speaks to S3 and encrypts, so that the server is built without those libraries. It
//! only ever sees whole files, and a file appears in an archive only once it is whole.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use steadfast_backup::format::BackupSummary;
use steadfast_backup::reader::BackupReader;
use steadfast_cli::command::CliError;
use steadfast_cli::command::tool::find_tool_executable;
use steadfast_client::api::units::parse_ms;
use tempfile::TempDir;

use self::name::{ArchivedName, ReadNotice, name_prefix};
use super::pending::{PendingFile, is_pending};

pub(super) mod chain;
pub(super) mod name;
mod reading;
pub(super) mod retention;
pub(super) mod upkeep;

const PROGRAM: &str = "steadfast-storage";
const S3_SCHEME: &str = "s3://";
pub(super) const ALL_TIMES: RangeInclusive<u64> = 0..=u64::MAX;

#[derive(Clone, Debug)]
pub(super) struct Archive {
    /// A path, or an address in S3.
    place: PathBuf,
    /// A file with a key of `age`.
    key: Option<PathBuf>,
}

/// A file on its way into an archive.
#[derive(Debug)]
pub(super) enum IncomingFile {
    InPlace(PendingFile),
    /// A file without a name, which has yet to be encrypted or uploaded.
    Local(File),
}

/// Readable copies of an archive's files, or the files themselves.
#[derive(Debug)]
pub(super) struct FetchedFiles {
    directory: PathBuf,
    _copies: Option<TempDir>,
}

/// What an archive has of some times.
#[derive(Debug)]
struct ArchiveListing {
    /// With their sizes, ascending by time.
    files: Vec<(ArchivedName, u64)>,
    notices: Vec<ReadNotice>,
}

impl IncomingFile {
    pub(super) fn file(&mut self) -> &mut File {
        match self {
            Self::InPlace(pending) => pending.file(),
            Self::Local(file) => file,
        }
    }
}

impl FetchedFiles {
    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }
}

pub(super) fn is_in_s3(place: &Path) -> bool {
    place.to_string_lossy().starts_with(S3_SCHEME)
}

/// Refuses an address with a login, before any message can show it.
pub(super) fn check_place(place: &Path) -> Result<(), CliError> {
    let text = place.to_string_lossy();
    let login = text.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    if login.is_some_and(|(login, _)| login.split('/').next().is_some_and(|user| user.contains(':'))) {
        let advice = "name a directory or s3://BUCKET/FOLDER; the login to S3 goes into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
        return Err(CliError::usage("a place has no user or password in its address", advice));
    }
    Ok(())
}

/// Reads how long an archive is kept, in milliseconds.
pub(super) fn parse_retention(text: &str) -> Result<u64, String> {
    parse_ms(text).map_err(|error| error.to_string())
}

impl Archive {
    pub(super) fn new(place: &Path, key: Option<&Path>) -> Self {
        Self { place: place.to_owned(), key: key.map(Path::to_owned) }
    }

    pub(super) fn place(&self) -> &Path {
        &self.place
    }

    /// Creates a directory that is missing, and checks that the key can encrypt.
    pub(super) fn prepare(&self) -> io::Result<()> {
        if !is_in_s3(&self.place) {
            if self.place.to_string_lossy().split('/').next().is_some_and(|first| first.contains(':')) {
                return Err(io::Error::other(
                    "an address begins with s3://, or with http:// or https:// for a standby",
                ));
            }
            fs::create_dir_all(&self.place)?;
        }
        self.key.iter().try_for_each(|key| run(&["encrypt".as_ref(), key.as_ref()], Stdio::null(), None).map(drop))
    }

    /// Returns the archive's files of these times with their sizes, ascending by time.
    pub(super) fn list(&self, times_ms: RangeInclusive<u64>) -> io::Result<Vec<(ArchivedName, u64)>> {
        self.list_with_notices(times_ms).map(|listing| listing.files)
    }

    fn list_with_notices(&self, times_ms: RangeInclusive<u64>) -> io::Result<ArchiveListing> {
        let (mut files, mut notices) = (Vec::new(), Vec::new());
        let mut parse = |name: &str| {
            notices.extend(ReadNotice::parse(name));
            ArchivedName::parse(name).filter(|it| times_ms.contains(&it.at_ms))
        };
        if is_in_s3(&self.place) {
            let mut command = storage_command(&["list".as_ref(), self.place.as_ref()])?;
            // As variables, these bounds do not disturb the program of an earlier release.
            command.envs((0 < *times_ms.start()).then(|| ("STEADFAST_LIST_AFTER", name_prefix(*times_ms.start()))));
            command.envs(times_ms.end().checked_add(1).map(|end_ms| ("STEADFAST_LIST_BEFORE", name_prefix(end_ms))));
            for line in output_of(command, Stdio::null(), None)?.lines() {
                files.extend(line.split_once(' ').and_then(|(bytes, name)| parse(name).zip(bytes.parse().ok())));
            }
        } else {
            for entry in fs::read_dir(&self.place)? {
                let entry = entry?;
                let name = entry.file_name().to_str().and_then(&mut parse);
                // A running stream may have removed it meanwhile.
                files.extend(name.and_then(|name| Some((name, entry.metadata().ok()?.len()))));
            }
        }
        files.sort_by_key(|(name, _)| name.at_ms);
        Ok(ArchiveListing { files, notices })
    }

    pub(super) fn names(&self, times_ms: RangeInclusive<u64>) -> io::Result<Vec<ArchivedName>> {
        Ok(self.list(times_ms)?.into_iter().map(|(name, _)| name).collect())
    }

    pub(super) fn begin_file(&self) -> io::Result<IncomingFile> {
        if self.key.is_none() && !is_in_s3(&self.place) {
            return self.pending_file().map(IncomingFile::InPlace);
        }
        tempfile::tempfile().map(IncomingFile::Local)
    }

    fn pending_file(&self) -> io::Result<PendingFile> {
        PendingFile::create(&self.place.join("unnamed"))
    }

    /// Puts a whole file into the archive.
    pub(super) fn store(&self, incoming: IncomingFile, summary: &BackupSummary) -> io::Result<ArchivedName> {
        let name = ArchivedName::of(summary, self.key.is_some());
        let mut stored = incoming;
        if let Some(key) = &self.key {
            let mut encrypted = Self { key: None, ..self.clone() }.begin_file()?;
            run(&["encrypt".as_ref(), key.as_ref()], from_start(stored.file())?, Some(encrypted.file()))?;
            stored = encrypted;
        }
        match stored {
            IncomingFile::InPlace(pending) => drop(pending.publish(Some(&name.to_string()))?),
            IncomingFile::Local(mut file) => {
                run(&["put".as_ref(), self.place.join(name.to_string()).as_ref()], from_start(&mut file)?, None)?;
            }
        }
        Ok(name)
    }

    /// Makes files readable. Those that are encrypted or in S3 are copied to a private directory in `TMPDIR`.
    pub(super) fn fetch(&self, names: &[String]) -> io::Result<FetchedFiles> {
        let is_encrypted = names.iter().any(|name| name.ends_with(".age"));
        if is_encrypted && self.key.is_none() {
            return Err(io::Error::other("it is encrypted, and no --key was given"));
        }
        if !is_encrypted && !is_in_s3(&self.place) {
            return Ok(FetchedFiles { directory: self.place.clone(), _copies: None });
        }
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let copies = tempfile::Builder::new().prefix("steadfast-").permissions(private).tempdir()?;
        let mut words = vec!["fetch".as_ref(), self.place.as_os_str(), copies.path().as_os_str()];
        words.extend(self.key.as_deref().map(Path::as_os_str));
        run(&words, lines_as_input(names)?, None)?;
        Ok(FetchedFiles { directory: copies.path().to_owned(), _copies: Some(copies) })
    }

    /// Checks the files that make a mark, given the sizes of all. Of those in S3, it reads only the last.
    pub(super) fn check_chain(&self, chain: &[ArchivedName], sizes: &[(ArchivedName, u64)]) -> io::Result<()> {
        if let Some((name, _)) = sizes.iter().find(|(name, bytes)| *bytes == 0 && chain.contains(name)) {
            return Err(io::Error::other(format!("{name} is empty")));
        }
        let count = if is_in_s3(&self.place) { 1 } else { chain.len() };
        for name in chain.iter().rev().take(count) {
            let check = || {
                let fetched = self.fetch(&[name.to_string()])?;
                let mut reader = BackupReader::for_storing();
                reader.read_content(&mut File::open(fetched.path_of(&name.to_string()))?)?;
                if reader.finish()?.summary.mark == name.mark {
                    Ok(())
                } else {
                    Err(io::Error::other("it has another mark"))
                }
            };
            check().map_err(|error| io::Error::other(format!("{name}: {error}")))?;
        }
        Ok(())
    }

    fn remove(&self, files: &[impl ToString]) -> io::Result<()> {
        let names = Vec::from_iter(files.iter().map(ToString::to_string));
        if is_in_s3(&self.place) && !names.is_empty() {
            return run(&["delete".as_ref(), self.place.as_ref()], lines_as_input(&names)?, None).map(drop);
        }
        // Another job may be removing the same files.
        let remove = |name| fs::remove_file(self.place.join(name));
        names
            .iter()
            .map(remove)
            .filter(|it| !matches!(it, Err(error) if error.kind() == io::ErrorKind::NotFound))
            .collect()
    }

    /// Removes the partial files that killed processes have left in a directory long ago.
    pub(super) fn remove_leftovers(&self) -> io::Result<()> {
        if is_in_s3(&self.place) {
            return Ok(());
        }
        for entry in fs::read_dir(&self.place)? {
            let entry = entry?;
            let age = entry.metadata().and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
            if entry.file_name().to_str().is_some_and(is_pending) && age.is_some_and(|age| 3_600 < age.as_secs()) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

fn from_start(file: &mut File) -> io::Result<Stdio> {
    file.rewind()?;
    Ok(file.try_clone()?.into())
}

fn lines_as_input(lines: &[String]) -> io::Result<Stdio> {
    let mut file = tempfile::tempfile()?;
    file.write_all(lines.join("\n").as_bytes())?;
    from_start(&mut file)
}

/// Runs the program for S3 and encryption. Returns what it prints, unless that goes to `output`.
fn run(words: &[&OsStr], input: Stdio, output: Option<&mut File>) -> io::Result<String> {
    output_of(storage_command(words)?, input, output)
}

fn storage_command(words: &[&OsStr]) -> io::Result<Command> {
    let program = find_tool_executable(PROGRAM).map_err(|_missing| {
        io::Error::other(format!(
            "S3 and encryption take the program {PROGRAM}, which the packages include: `cargo install --locked --path storage`"
        ))
    })?;
    let mut command = Command::new(program);
    command.args(words);
    Ok(command)
}

fn output_of(mut command: Command, input: Stdio, output: Option<&mut File>) -> io::Result<String> {
    let output = output.map_or(Ok(Stdio::piped()), |file| file.try_clone().map(Stdio::from))?;
    let ended = command.stdin(input).stdout(output).stderr(Stdio::piped()).output()?;
    if ended.status.success() {
        return Ok(String::from_utf8_lossy(&ended.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&ended.stderr).trim().replace(char::is_control, " ");
    Err(io::Error::other(if said.is_empty() { format!("{PROGRAM} has failed: {}", ended.status) } else { said }))
}
