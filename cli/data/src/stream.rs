//! `steadfast stream`: takes a backup, and from then on what has changed at each mark (decision 50).
//!
//! The reader keeps nothing but its last file. The next one names that file's mark, so a stream resumes wherever it is
//! started, and a shard whose nodes have forgotten the mark comes whole.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use steadfast_backup::reader::{BackupReader, CheckedBackup};
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupDescription;
use steadfast_client::api::backup::NextMarkRequest;
use steadfast_client::api::jobs::JobKind;
use steadfast_client::api::units::{format_size, parse_ms};
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};
use steadfast_sys::runtime::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::archive::name::{ArchivedName, format_instant};
use super::archive::upkeep::{Generation, Upkeep};
use super::archive::{Archive, IncomingFile, chain, check_place, parse_retention};
use crate::description::describe;
use crate::environment::{build_client, say, wall_ms};
use crate::jobs::JobReporter;
use crate::outage::{Outage, is_hopeless};
use crate::stop::StopRequest;

pub(crate) const HELP: &str = "\
Copies the cluster, and then every few seconds what has changed, until it is stopped. Each step ends at a
mark: one instant of all shards, without half of any transaction.

Examples:
  steadfast stream --to /backups/stream --keep 7d        for `steadfast restore /backups/stream --at TIME`
  steadfast stream --to s3://backups/cache --key backup.key
  steadfast stream --to http://standby1:7301,http://standby2:7301      for `steadfast cluster promote`
  steadfast stream --to http://standby1:7301 --cut-over                a planned switch, which loses nothing

You must be an administrator. Told to end, it takes a last mark. Started again, it goes on from there. The
cluster never waits for it: after ten minutes of silence, or when memory is short, the nodes forget that
mark, and all keys are copied anew.

A standby must be empty at first. It serves reads meanwhile, and gets the users, functions and settings too.
A cut-over closes the cluster to writes, takes a last mark, and opens the standby, whose standby the cluster
then is. If it is interrupted, repeat it.";

/// A stream begins with a new backup once its increments are as large as the last one, and at least this large.
const INCREMENT_BYTES_MIN: u64 = 64 << 20;
const BACKUP_AGE_MS_MAX: u64 = 24 * 3_600_000;
/// How long an archive may fail without a pause before the stream ends.
const FAILURE_TIME_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, clap::Args)]
pub struct StreamFlags {
    /// A directory, s3://BUCKET/FOLDER, or the URLs of a standby's nodes
    #[arg(long, value_name = "PLACE")]
    pub(crate) to: PathBuf,

    /// The time between two marks, from 100ms to 30s
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_interval)]
    pub(crate) every: Duration,

    /// Encrypt the files with the key of age in this file, which may be the public one
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,

    /// Remove the files that no instant of this past needs, such as 7d [default: keep all]
    #[arg(long, value_name = "DURATION", value_parser = parse_retention)]
    pub(crate) keep: Option<u64>,

    /// Authenticate at the standby with the token in this file [default: as at the cluster]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key", "keep"])]
    pub(crate) standby_token_file: Option<PathBuf>,

    /// Trust the CAs in this file at the standby [default: as at the cluster]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key", "keep"])]
    pub(crate) standby_ca: Option<PathBuf>,
    /// Show the standby the client certificate in this file [default: as at the cluster]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key", "keep"])]
    pub(crate) standby_cert: Option<PathBuf>,
    /// Let the cluster and its standby change roles, without losing a write
    #[arg(long, conflicts_with_all = ["key", "keep", "from_start"])]
    pub(crate) cut_over: bool,
    /// Make a standby of a cluster that was promoted, and has been emptied; leave it out of a service
    #[arg(long, conflicts_with_all = ["key", "keep"])]
    pub(crate) from_start: bool,
}

/// Why the next file of a stream has not arrived.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DownloadError {
    #[error(transparent)]
    Cluster(#[from] ClientError),
    #[error(transparent)]
    File(#[from] io::Error),
}

fn parse_interval(text: &str) -> Result<Duration, &'static str> {
    parse_ms(text).ok().filter(|ms| (100..=30_000).contains(ms)).map(Duration::from_millis).ok_or("choose 100ms to 30s")
}

/// Sets the next mark, and writes its file to `out` as `reader` checks it.
pub(crate) async fn download(
    client: &Client,
    request: NextMarkRequest,
    mut reader: BackupReader,
    out: &mut File,
) -> Result<CheckedBackup, DownloadError> {
    let mut stream = client.backup_changes(request).await?;
    while let Some(chunk) = stream.next().await? {
        reader.feed(&chunk)?;
        out.write_all(&chunk)?;
    }
    Ok(reader.finish()?)
}

impl StreamFlags {
    pub(crate) fn is_to_standby(&self) -> bool {
        ["http://", "https://"].iter().any(|scheme| self.to.to_string_lossy().starts_with(scheme))
    }

    pub(crate) async fn run(self, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        let has_login = [&self.standby_token_file, &self.standby_ca, &self.standby_cert].iter().any(|it| it.is_some());
        if has_login || self.from_start || self.cut_over {
            return Err(CliError::usage("--to names no standby", "begin its address with http:// or https://"));
        }
        check_place(&self.to)?;
        let (client, stop) = (build_client(globals)?, StopRequest::default());
        stop.run(self.store_marks(&client, &stop, globals.quiet), globals.quiet)
            .await?
            .map(|()| CliCommandResult::Streamed)
    }

    async fn store_marks(&self, client: &Client, stop: &StopRequest, quiet: bool) -> Result<(), CliError> {
        let archive = Archive::new(&self.to, self.key.as_deref());
        let mut generation = self.find_generation(&archive).await?;
        let mut job = JobReporter::of_archive(client, JobKind::Stream, &self.to, self.keep);
        let mut outage = Outage::default();
        let mut store_outage = Outage::default();
        let mut upkeep = Upkeep::default();
        let mut has_stored = false;
        loop {
            let (started, is_last) = (Instant::now(), stop.is_made());
            if upkeep.has_found_a_gap() {
                say("warning: files of the stream have been removed; taking a new backup");
                generation = None;
            }
            // A download or an upload that stalls fails by itself.
            let is_first_try = !outage.has_begun() && !store_outage.has_begun();
            let next = Box::pin(self.store_next(client, &archive, generation));
            let (name, file) = match job.during(next, async || is_first_try).await {
                Ok(Some(stored)) => stored,
                Ok(None) => {
                    generation = None;
                    continue;
                }
                Err(DownloadError::Cluster(error)) if has_stored && error.is_transient() => {
                    if is_hopeless(&error, outage.pause(&error).await) {
                        return Err(error.into());
                    }
                    continue;
                }
                Err(DownloadError::Cluster(error)) => return Err(error.into()),
                Err(DownloadError::File(error)) => {
                    if !has_stored || FAILURE_TIME_MAX < store_outage.pause(&error).await {
                        return Err(self.failure(&error, generation));
                    }
                    sleep_until(started + self.every).await;
                    continue;
                }
            };
            outage.end();
            store_outage.end();
            let bytes = file.file_bytes;
            if !quiet && (name.base().is_none() || !has_stored || is_last) {
                let what = if name.base().is_none() { "a backup" } else { "the changes since the last mark" };
                say(&format!("stored {what}, as of {} ({})", format_instant(name.at_ms), format_size(bytes)));
            }
            let stored = Generation::after(generation, name, bytes);
            (generation, has_stored) = (Some(stored), true);
            job.after_mark(name.at_ms, is_last).await;
            if is_last {
                return Ok(());
            }
            upkeep.after_file(&archive, stored, self.keep.filter(|_| file.may_displace_others()));
            stop.wait_until(started + self.every).await;
        }
    }

    /// Returns the files that the stream goes on from, unless another stream is adding to them.
    async fn find_generation(&self, archive: &Archive) -> Result<Option<Generation>, CliError> {
        let list = |from_ms| {
            let mut files = archive.list(from_ms..=u64::MAX).map_err(|error| self.failure(&error, None))?;
            files.retain(|(name, _)| name.mark.is_some());
            Ok::<_, CliError>(files)
        };
        archive.prepare().and_then(|()| archive.remove_leftovers()).map_err(|error| self.failure(&error, None))?;
        let files = list(0)?;
        let Some((last, _)) = files.last().copied() else { return Ok(None) };
        // A stream that runs has stored its next file by then.
        let age = Duration::from_millis(wall_ms().saturating_sub(last.at_ms));
        let its_interval = files.iter().nth_back(1).map(|(before, _)| Duration::from_millis(last.at_ms - before.at_ms));
        let interval = its_interval.filter(|it| it.as_secs() <= 30).unwrap_or_default().max(self.every);
        if let Some(rest) = (interval + Duration::from_secs(1)).checked_sub(age) {
            sleep(rest).await;
            if list(last.at_ms)?.last().is_some_and(|(name, _)| *name != last) {
                let what = format!("another stream is writing to {}", self.to.display());
                return Err(CliError::Refused { what, advice: "stop that one, or choose another place".to_owned() });
            }
        }
        let names: Vec<_> = files.iter().map(|(name, _)| *name).collect();
        // Encrypted files may have another key, which nothing shows.
        let chain =
            chain::chain_to(&names, last).filter(|_| !last.is_encrypted && self.key.is_none()).unwrap_or_default();
        if let Err(error) = archive.check_chain(&chain, &files) {
            say(&format!("warning: the stream cannot go on from its last mark: {error}; taking a new backup"));
            return Ok(None);
        }
        let since = files.into_iter().filter(|(name, _)| chain.first().is_some_and(|first| first.at_ms <= name.at_ms));
        Ok(since.fold(None, |generation, (name, bytes)| Some(Generation::after(generation, name, bytes))))
    }

    /// `None`: another cluster has answered, whose files do not continue those before.
    async fn store_next(
        &self,
        client: &Client,
        archive: &Archive,
        after: Option<Generation>,
    ) -> Result<Option<(ArchivedName, BackupDescription)>, DownloadError> {
        let age_ms_max = self.keep.unwrap_or(u64::MAX).min(BACKUP_AGE_MS_MAX);
        let is_whole = after.is_none_or(|it| {
            it.backup_bytes.max(INCREMENT_BYTES_MIN) <= it.increment_bytes
                || it.began_at_ms + age_ms_max <= it.last.at_ms
        });
        let request = NextMarkRequest { previous: after.and_then(|it| it.last.mark).map(|mark| mark.id), is_whole };
        let mut incoming = archive.begin_file()?;
        let checked = download(client, request, BackupReader::for_storing(), incoming.file()).await?;
        let cluster = ArchivedName::of(&checked.summary, false).cluster;
        if let Some(former) = after.and_then(|it| it.last.cluster).filter(|former| Some(*former) != cluster) {
            say(&format!(
                "warning: the files so far are of cluster {former:08x}, and another now answers; they stay, and \
                 `steadfast restore {} --cluster {former:08x}` brings them back",
                self.to.display()
            ));
            return Ok(None);
        }
        let is_quick = matches!(incoming, IncomingFile::InPlace(_));
        let (archive, description) = (archive.clone(), describe(&checked, None));
        let store = move || archive.store(incoming, &checked.summary);
        // An upload may hang for minutes, during which signals must be heard.
        let name = if is_quick { store() } else { spawn_blocking(store).await.expect("it has not panicked") };
        Ok(Some((name?, description)))
    }

    fn failure(&self, error: &io::Error, generation: Option<Generation>) -> CliError {
        let state =
            |it: Generation| format!("all files there are whole, the last as of {}", format_instant(it.last.at_ms));
        CliError::Failed {
            what: format!("{} cannot take the stream: {error}", self.to.display()),
            state: generation.map_or_else(|| "nothing was stored".to_owned(), state) + "; the cluster is unchanged",
            advice: "fix the cause, then repeat the command".to_owned(),
            exit: Exit::Unexpected,
        }
    }
}
