//! `steadfast import`
//!
//! The input is sent in sequential parts. After each is acknowledged, its last line number is saved
//! in `FILE.import`, so an interrupted import can resume there, even after `kill -9`. An
//! unacknowledged part may or may not be applied; resuming [sends it again](sender).

use std::ffi::OsString;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use flate2::Crc;
use indicatif::ProgressBar;
use steadfast_client::api::bulk::{ImportAnswer, ImportPart, Line};
use steadfast_client::{Client, ClientError};
use steadfast_codec::Feature;
use steadfast_codec::types::ReleaseVersion;

use self::checkpoint::{ImportCheckpoint, ImportCheckpointFile};
use self::error::unusable_source_error;
use self::memcached::server::MemcachedServer;
use self::redis::server::RedisServerScanner;
use self::sender::{InDoubtChoice, PartSender};
use self::source::{GZIP_MAGIC, ImportSource, decompress_if_gzip};
use super::error::CliError;
use super::stderr::{print_stderr, progress_bar};
use super::text;
use crate::output::CliCommandResult;
use crate::output::data::KeyCommandOutput;

mod checkpoint;
mod csv_keys;
mod error;
mod evictions;
mod json_keys;
mod limits;
mod lists;
mod memcached;
mod merge;
pub(super) mod redis;
mod sender;
mod socket;
pub(super) mod source;
#[cfg(test)]
mod tests;

pub(super) const HELP: &str = "\
Imports the output of `steadfast export`, JSON objects such as {\"key\": \"a\", \"value\": \"1\"},
or CSV with an optional key,value header. Also imports all databases and function libraries of Redis
or Valkey, from an RDB file or a running server, and the items of a running memcached.

Examples:
  steadfast import all.ndjson
  steadfast import keys.csv
  steadfast import all.ndjson --resume         resume an interrupted import
  steadfast import all.ndjson --if-absent      do not overwrite existing keys
  steadfast import dump.rdb.gz                 a Redis dump; any file may be gzipped
  steadfast import --from redis://10.0.0.5     from a running Redis server, read-only
  steadfast import --from memcached://cache1   from a running memcached, with flags and expiry
  zstdcat all.ndjson.zst | steadfast import -

Existing keys are overwritten unless --if-absent is given. Keys keep their original expiry time, and
expired keys are skipped. The import stops before the cluster would evict keys to make room, unless
--allow-eviction is given. Any node of a Redis Cluster stands for all its masters.

If the server takes writes during the import, each key that exists throughout is imported as
of some moment, and concurrent changes may be missed. Either stop the writers and import again, or
switch them over first and import the rest with --if-absent. Unsupported data, such as
module types and databases above 15, is skipped and reported. `-o json` lists up to 1000 keys per
reason. Line N of a memcached is line N of the .keys file that the import writes here.

Exits with 10 if keys were skipped, 6 if the import stopped and nothing after the reported line was
imported (a Redis key is one or more lines), and 7 if some of it may have been. --resume resends
that part, and keeps those of its keys that have been written or deleted since it was first sent.
Where the cluster cannot tell, --resume names ten keys and exits with 9, until --in-doubt decides.";

const REQUEST_LINES_MAX: u64 = 8_192;
/// Bytes past which a request gets no more lines.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// How many bytes at the end of an export file are searched for the line that marks it complete.
const END_MARKER_BYTES_MAX: u64 = 4 << 10;
const FILE_BAR_TEMPLATE: &str =
    "  {prefix}[{bar:30}] {binary_bytes}/{binary_total_bytes}  {binary_bytes_per_sec}  {eta}";
const SERVER_BAR_TEMPLATE: &str = "  [{bar:30}] {human_pos}/{human_len} keys  {per_sec}  {eta}";

#[derive(Clone, Debug, Default, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct ImportCliArgs {
    /// The file to import, or - for standard input
    #[arg(value_name = "FILE|-", required_unless_present = "from")]
    file: Option<OsString>,

    /// Import from this server: redis://HOST:PORT or rediss://, optionally with USER:PASSWORD@ and
    /// /DATABASE (only that one, into database 0), unix:///PATH, or memcached://HOST:PORT, optionally
    /// with USER:PASSWORD@
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "ignored_columns"])]
    from: Option<String>,

    /// Resume an interrupted import of this file or server
    #[arg(long)]
    resume: bool,

    /// With --resume: what to do with the keys in flight of which the cluster cannot tell whether they arrived
    #[arg(long, value_enum, value_name = "CHOICE", requires = "resume")]
    in_doubt: Option<InDoubtChoice>,

    /// Do not overwrite existing keys
    #[arg(long)]
    if_absent: bool,

    /// Import what can be had of a truncated or damaged file, a replica without its master, or an old memcached
    #[arg(long)]
    partial: bool,

    /// Leave out this column of a CSV file; repeatable
    #[arg(long = "ignore-column", value_name = "NAME")]
    ignored_columns: Vec<String>,

    /// Go on although the cluster evicts keys to make room, which may be imported ones
    #[arg(long)]
    allow_eviction: bool,

    #[arg(skip)]
    db: Option<u8>,
}

impl ImportCliArgs {
    pub(super) fn into_database(self, db: Option<u8>) -> Self {
        Self { db, ..self }
    }

    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<CliCommandResult, CliError> {
        if let Some(url) = &self.from {
            if is_memcached_url(url) {
                return self.import_from_memcached_server(client, url, quiet).await;
            }
            return self.import_from_redis_server(client, url, quiet).await;
        }
        let file = self.file.clone().unwrap_or_default();
        let path = PathBuf::from(&file);
        if file == "-" {
            return self.import_from_pipe(client, io::stdin(), "standard input", quiet).await;
        }
        if fs::metadata(&path).is_ok_and(|it| !it.is_file() && !it.is_dir()) {
            let pipe = File::open(&path).map_err(|error| unreadable_file_error(&path, &error))?;
            return self.import_from_pipe(client, pipe, &path.display().to_string(), quiet).await;
        }
        let bar = progress_bar(FILE_BAR_TEMPLATE, quiet);
        let (mut source, file_bytes, checksum) = self.validate_and_open_source_file(&path, &bar)?;
        print_source_caveat(&source, quiet);
        let now =
            ImportCheckpoint { file_bytes, file_checksum: Some(checksum), ..self.first_checkpoint(client).await? };
        let mut keeper = ImportCheckpointFile::new(&path, now);
        let ImportCheckpoint { mut lines, passed_over_at, unfinished, .. } =
            keeper.load_checkpoint_or_start_new(&source.name, self.resume)?;
        Box::pin(keeper.check_absent(client, unfinished.filter(|_| self.if_absent))).await?;
        if keeper.check_writable().is_err() {
            keeper = ImportCheckpointFile::disabled();
            if !quiet {
                print_stderr(&format!(
                    "warning: nothing can be written beside {}, so --resume will not work",
                    source.name
                ));
            }
        }
        // Repeating a line of a list would duplicate items.
        if self.resume && source.is_export() {
            let again = File::open(&path).map_err(|error| unreadable_file_error(&path, &error))?;
            let (whole, next) = ImportSource::new(again, &source.name)?.lines_of_whole_keys(lines)?;
            let is_passed_over = passed_over_at.is_some_and(|at| whole < at);
            if !self.if_absent {
                lines = whole;
            } else if let Some(list) =
                next.filter(|it| it.more && it.kind.as_deref() == Some("list") && !is_passed_over)
            {
                source.skip_lines(whole, passed_over_at)?;
                Box::pin(lists::skip_stored_lines(client, &mut source, list)).await?;
                lines = source.lines_read;
            }
        }
        source.skip_lines(lines, passed_over_at)?;
        self.send_remaining_lines(client, &mut source, &bar, &keeper).await
    }

    /// Returns a checkpoint that says where and how this import writes.
    async fn first_checkpoint(&self, client: &Client) -> Result<ImportCheckpoint, CliError> {
        let cluster = client.cluster_id().await.map_err(|error| CliError::Import { error, lines: 0 })?;
        let db = Some(self.db.unwrap_or(0));
        Ok(ImportCheckpoint { cluster, db, if_absent: self.if_absent, ..ImportCheckpoint::default() })
    }

    async fn import_from_redis_server(
        &self,
        client: &Client,
        url: &str,
        quiet: bool,
    ) -> Result<CliCommandResult, CliError> {
        let mut server = RedisServerScanner::connect(url)?;
        if server.is_cut_off && !self.partial {
            return Err(CliError::Refused {
                what: format!("{} is a replica that has lost its master, so its keys may be old", server.name),
                advice: "import from the master; if that is gone, add --partial".to_owned(),
            });
        }
        server.check_merges_no_keys(self.db)?;
        let now = ImportCheckpoint { place: Some(server.start_position()), ..self.first_checkpoint(client).await? };
        let keeper = ImportCheckpointFile::new(&checkpoint_name_for_server(&server.name), now);
        let ImportCheckpoint { lines, place, unfinished, .. } =
            keeper.load_checkpoint_or_start_new(&server.name, self.resume)?;
        Box::pin(keeper.check_absent(client, unfinished.filter(|_| self.if_absent))).await?;
        keeper.check_writable()?;
        let bar = progress_bar(SERVER_BAR_TEMPLATE, quiet);
        bar.set_length(server.estimated_keys);
        server.resume_from(place.unwrap_or_default(), bar.clone())?;
        let mut source = ImportSource::from_redis_server(server, lines);
        self.send_remaining_lines(client, &mut source, &bar, &keeper).await
    }

    async fn import_from_memcached_server(
        &self,
        client: &Client,
        url: &str,
        quiet: bool,
    ) -> Result<CliCommandResult, CliError> {
        let server = MemcachedServer::connect(url)?;
        let name = checkpoint_name_for_server(server.name());
        let now = self.first_checkpoint(client).await?;
        let keeper = ImportCheckpointFile::new(&name, now);
        let ImportCheckpoint { lines, skipped, .. } =
            keeper.load_checkpoint_or_start_new(server.name(), self.resume)?;
        let key_list = name.with_added_extension("keys");
        let mut server = server.into_reader(&key_list, self.resume)?;
        if server.list.may_be_incomplete && !self.partial {
            // The next import overwrites a leftover.
            fs::remove_file(key_list).ok();
            return Err(CliError::Refused {
                what: format!(
                    "{} is too old to list its hash table, so keys that are in use may be missed",
                    server.name()
                ),
                advice: "stop its clients, and add --partial".to_owned(),
            });
        }
        let bar = progress_bar(SERVER_BAR_TEMPLATE, quiet);
        server.resume_from(lines, skipped.unwrap_or_default(), bar.clone())?;
        let mut source = ImportSource::from_memcached_server(server, lines);
        // Also an import that stops at its first key can be resumed.
        keeper.save(&mut source, lines)?;
        let imported = self.send_remaining_lines(client, &mut source, &bar, &keeper).await;
        if source.lines_read == 0 {
            keeper.remove();
        }
        if !keeper.exists() {
            // The next import overwrites a leftover.
            fs::remove_file(key_list).ok();
        }
        imported
    }

    /// Imports what can be read only once, such as a pipe.
    async fn import_from_pipe(
        &self,
        client: &Client,
        bytes: impl Read + 'static,
        name: &str,
        quiet: bool,
    ) -> Result<CliCommandResult, CliError> {
        if self.resume {
            let what = format!("{name} cannot be resumed: it can be read only once");
            let advice = "steadfast import FILE --resume".to_owned();
            return Err(CliError::usage(what, advice));
        }
        let mut source = ImportSource::new(bytes, name)?;
        source.check_columns(&self.ignored_columns)?;
        source.refuse_merged_keys(self.db);
        print_source_caveat(&source, quiet);
        self.send_remaining_lines(client, &mut source, &ProgressBar::hidden(), &ImportCheckpointFile::disabled()).await
    }

    /// Opens a file that can be imported whole, and returns its length and checksum.
    fn validate_and_open_source_file(
        &self,
        path: &Path,
        bar: &ProgressBar,
    ) -> Result<(ImportSource, u64, u32), CliError> {
        let unreadable = |error: io::Error| unreadable_file_error(path, &error);
        let name = path.display().to_string();
        let mut file = File::open(path).map_err(unreadable)?;
        let file_bytes = file.metadata().map_err(unreadable)?.len();
        bar.set_length(file_bytes);
        bar.set_prefix("checking  ");
        let mut source = ImportSource::new(bar.wrap_read(file.try_clone().map_err(unreadable)?), &name)?;
        source.check_columns(&self.ignored_columns)?;
        source.refuse_merged_keys(self.db);
        let checksum = validate_and_sum_lines(&mut source)?;
        if !source.is_export() {
            if let Some(why) = source.truncation_reason().filter(|_| !self.partial) {
                let advice = "get a new copy, or import from the server with --from; --partial \
                              imports what can be read";
                return Err(unusable_source_error(&name, &why, advice));
            }
        } else if !self.partial && !has_end_marker(&mut file, file_bytes).map_err(unreadable)? {
            let advice = "export again, with --resume if it was interrupted; --partial imports \
                 what is there";
            return Err(unusable_source_error(&name, "it has no end marker, so it may be truncated", advice));
        }
        bar.reset();
        bar.set_prefix("importing ");
        let file = File::open(path).map_err(unreadable)?;
        Ok((ImportSource::new(bar.wrap_read(file), &name)?, file_bytes, checksum))
    }

    /// Imports what is left of a source.
    async fn send_remaining_lines(
        &self,
        client: &Client,
        source: &mut ImportSource,
        bar: &ProgressBar,
        keeper: &ImportCheckpointFile,
    ) -> Result<CliCommandResult, CliError> {
        let evicted_before = evictions::fetch_import_evicted_warning(client).await;
        let mut all = ImportAnswer { lines: source.lines_read, ..ImportAnswer::default() };
        let [low, high, ..] = RandomState::new().hash_one(()).to_le_bytes();
        let mut place = ImportPart { import_id: u16::from_le_bytes([low, high]), ..ImportPart::default() };
        // A node of 0.6 knows no marks of items, and keeps no expiry. If none answers, the first part fails with the cause.
        let release = client.version().await.ok().and_then(|it| ReleaseVersion::parse(&it.version));
        let is_current = release.is_none_or(|it| it.has(Feature::MemcachedItems));
        is_current.then(|| source.mark_items());
        let mut sender = PartSender::new(client.clone(), keeper, self.if_absent, self.in_doubt);
        loop {
            let (first_line, mut part) = (source.lines_read + 1, Vec::new());
            while source.lines_read + 1 - first_line < REQUEST_LINES_MAX && part.len() < REQUEST_BYTES_MAX {
                let is_read =
                    source.append_next_line(&mut part).map_err(|error| self.add_progress_to_error(error, all.lines))?;
                if !is_read || sender.ends_part(source.lines_read) {
                    break;
                }
            }
            if part.is_empty() {
                break;
            }
            source.check_goes_to(self.db)?;
            sender.client = sender.client.with_imported_expiry(is_current && source.is_of_store());
            if !self.allow_eviction {
                evictions::check_room(client, &part, all.lines).await?;
            }
            let is_continued = source.may_continue_collection(self.partial);
            place = ImportPart { continues: place.is_continued, is_continued, ..place };
            let sent = Box::pin(sender.send(part.into(), first_line..=source.lines_read, place)).await;
            let sent = sent.map_err(|error| self.add_progress_to_error(error, all.lines))?;
            // A collection that began in an earlier part is imported only once it is whole.
            let imported_lines = |lines: u64| if lines < first_line { all.lines } else { lines };
            let mut done = sent.map_err(|error| {
                let lines = imported_lines(error.import_lines().unwrap_or(0));
                checkpoint_and_wrap_error(error, lines, source, keeper)
            })?;
            done.lines = imported_lines(done.lines);
            // A part of blank lines says nothing of the key that they stand for.
            if done.passed_over {
                source.pass_over_key();
            }
            keeper.save(source, done.lines).map_err(|error| self.add_progress_to_error(error, done.lines))?;
            all = ImportAnswer {
                stored: all.stored + done.stored,
                kept: all.kept + done.kept,
                expired: all.expired + done.expired,
                ..done
            };
        }
        bar.finish_and_clear();
        if let Some(why) = source.truncation_reason().filter(|_| !self.partial) {
            return Err(CliError::TruncatedExport {
                what: format!("{}: {why}", source.name),
                state: "the keys read so far are imported, except a last collection that may be incomplete".to_owned(),
                advice: "get a complete copy, and import that".to_owned(),
            });
        }
        for remark in source.remarks_on_table() {
            print_stderr(&format!("warning: {} {remark}", source.name));
        }
        let libraries = source.take_libraries().map_err(|error| self.add_progress_to_error(error, all.lines))?;
        let mut skipped = source.skipped_keys();
        for name in &sender.left_out {
            skipped.add("in doubt", name.as_bytes());
        }
        if source.lines_read == 0 && libraries.is_empty() && skipped.is_empty() && source.truncation_reason().is_none()
        {
            return Err(unusable_source_error(&source.name, "it has no keys", "use a source that has keys"));
        }
        let loaded = libraries.load(client, self.if_absent, &mut skipped).await;
        let libraries = loaded.map_err(|error| CliError::Import { error, lines: all.lines })?;
        keeper.remove();
        if let Some(evicted) = evictions::wait_for_new_eviction_warning(client, evicted_before.as_ref()).await {
            if self.allow_eviction {
                print_stderr(&evicted.to_string());
            } else {
                skipped.add_other("the keys that the cluster has evicted to make room", evicted.what.as_bytes());
            }
        }
        Ok(CliCommandResult::Keys(KeyCommandOutput::Imported(all, libraries, skipped)))
    }

    fn add_progress_to_error(&self, error: CliError, lines: u64) -> CliError {
        if lines == 0 {
            return error;
        }
        let CliError::Usage { what, advice } = error else { return error };
        let state = format!("everything up to line {lines} is imported, and nothing after it");
        let resumes = if self.from.is_some() { "; then repeat the command with --resume" } else { "" };
        CliError::TruncatedExport { what, state, advice: advice + resumes }
    }
}

/// Whether `typed` is a memcached URL. Includes misspellings, for which the memcached source has the better advice.
fn is_memcached_url(typed: &str) -> bool {
    typed.split_once("://").is_some_and(|(scheme, _)| scheme.to_ascii_lowercase().starts_with("memcache"))
}

/// Names the checkpoint of an import from a server, which has no input file to keep a checkpoint beside.
fn checkpoint_name_for_server(name: &str) -> PathBuf {
    name.replace("://", "-").replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-").into()
}

/// Prints what the user should know of how the source is read, such as that a CSV file has no header.
fn print_source_caveat(source: &ImportSource, quiet: bool) {
    if let Some(remark) = source.source_caveat().filter(|_| !quiet) {
        print_stderr(&format!("{} {remark}", source.name));
    }
}

/// Explains why an import stopped, and up to where all is imported.
fn checkpoint_and_wrap_error(
    error: ClientError,
    lines: u64,
    source: &mut ImportSource,
    keeper: &ImportCheckpointFile,
) -> CliError {
    // Where nothing is imported there is nothing to resume.
    match if lines == 0 { Ok(()) } else { keeper.save(source, lines) } {
        Ok(()) => CliError::Import { error, lines },
        Err(unkept) => unkept,
    }
}

/// Reads a whole file before anything is sent. Of an export it sums only the manifest, which has its time, so that a
/// line that the cluster refuses can be repaired.
fn validate_and_sum_lines(source: &mut ImportSource) -> Result<u32, CliError> {
    let (mut line, mut checksum) = (Vec::new(), Crc::new());
    while source.append_next_line(&mut line)? {
        if !source.is_export() || source.lines_read == 1 {
            checksum.update(&line);
        }
        line.clear();
        if source.is_export() && !source.may_merge_keys() {
            break;
        }
    }
    Ok(checksum.sum())
}

fn has_end_marker(file: &mut File, file_bytes: u64) -> io::Result<bool> {
    let mut mark = [0; 2];
    file.read_at(&mut mark, 0)?;
    // In UTF-16 or gzip the tail cannot be decoded on its own.
    let is_read_whole = mark.contains(&0) || [[0xff, 0xfe], [0xfe, 0xff], GZIP_MAGIC].contains(&mark);
    let tail = if is_read_whole { 0 } else { file_bytes.saturating_sub(END_MARKER_BYTES_MAX) };
    file.seek(SeekFrom::Start(tail))?;
    match last_line(file.try_clone()?) {
        Ok(last) => Ok(matches!(serde_json::from_slice(&last), Ok(Line { end: Some(_), .. }))),
        // The gzip stream is truncated.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}

fn last_line(file: File) -> io::Result<Vec<u8>> {
    let mut last = Vec::new();
    for line in BufReader::new(text::utf8_reader(decompress_if_gzip(file)?)?).split(b'\n') {
        last = Some(line?).filter(|line| !line.trim_ascii().is_empty()).unwrap_or(last);
    }
    Ok(last)
}

fn unreadable_file_error(path: &Path, error: &io::Error) -> CliError {
    // What was typed may hold a password.
    if path.to_str().is_some_and(|path| path.starts_with("redis") && path.contains("://")) {
        return CliError::usage("that is a server address, not a file", "steadfast import --from redis://HOST:PORT");
    }
    if path.to_str().is_some_and(is_memcached_url) {
        return CliError::usage(
            "that is a server address, not a file",
            "steadfast import --from memcached://HOST:PORT",
        );
    }
    unusable_source_error(&path.display().to_string(), &error.to_string(), "name a file")
}
