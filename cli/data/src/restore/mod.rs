//! `steadfast restore`: reads a backup twice. The first pass checks it and measures its keys, and the second sends
//! them. `--check` is the same without the second.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use steadfast_backup::checkpoint::RestoreIntent;
use steadfast_backup::format::BackupFileError;
use steadfast_backup::reader::{BackupReader, CheckedBackup};
use steadfast_cli::command::stderr::progress_bar;
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_client::Client;
use steadfast_client::api::backup::{CheckRestoreRequest, RestoreTarget};
use steadfast_client::api::problem::code;
use steadfast_codec::types::{LogTime, ReleaseVersion};
use steadfast_service::admin::restore::ClusterSettings;

use self::archived::{ArchiveChoice, TimeArgument};
use self::input::BackupInput;
use self::intent::RequestedRestore;
use self::partial::{KeySelection, PartialRestore, PartialRestoreError};
use self::room::Footprint;
use self::transfer::Transfer;
use super::description::describe;
use crate::archive::is_in_s3;
use crate::environment::{build_client, say, wall_ms};
use crate::load::cluster::TargetCluster;

mod archived;
mod catalogue;
pub(crate) mod compose;
mod input;
mod intent;
pub(super) mod lines;
pub(super) mod loader;
mod needs;
mod partial;
pub(super) mod room;
mod shards;
pub(super) mod transfer;

pub(crate) const HELP: &str = "\
Fills an empty cluster, of any number of nodes and shards, from a backup or a stream. With --database or
--prefix, it restores that part into a cluster that serves, after showing what it would replace.

Examples:
  steadfast restore today.backup
  steadfast restore /backups/cache --at 2026-12-31T14:05:00Z
  steadfast restore /backups/cache --at -10m --database 3           undoes a FLUSHDB
  steadfast restore s3://backups/cache --key backup.key             the latest instant there
  steadfast restore -                          reads a pipe; like a file, it may be gzipped
  steadfast restore --check today.backup       runs all checks, with or without a cluster
  steadfast restore --abandon                  opens a cluster whose restore was interrupted

Before the first write it checks every key, and that the cluster is empty and has room. From then on the
cluster is not ready, and refuses clients' writes, until the restore has ended or is abandoned. If it is
interrupted, repeat it: the earlier one can then write nothing more.

Users log in as before; revisions and fencing tokens are above any of the old cluster. Sessions, their
locks and their ephemeral keys are not restored. A pipe, a stream, and what is encrypted or in S3 are copied
to TMPDIR.";

const PROGRESS_TEMPLATE: &str = "  {bar:20} {human_pos}/{human_len} keys  {per_sec}  {eta} left";

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("part").multiple(true))]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct RestoreFlags {
    /// A backup's file, a directory or s3://BUCKET/FOLDER with backups or a stream, or - for standard input
    #[arg(required_unless_present = "abandon")]
    file: Option<PathBuf>,

    /// Restore the last mark or backup at or before this time, such as 2026-12-31T14:05:00Z or '10m ago'
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = archived::parse_time)]
    at: Option<TimeArgument>,

    /// Restore this cluster, if the place has the files of several
    #[arg(long, value_name = "ID", value_parser = archived::parse_cluster)]
    cluster: Option<u32>,

    /// Decrypt with the secret key of age in this file
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,

    /// Restore only this database, into a cluster that serves
    #[arg(long, value_name = "N", group = "part", value_parser = clap::value_parser!(u8).range(..16))]
    database: Option<u8>,

    /// Restore only the keys that begin with this, into a cluster that serves
    #[arg(long, value_name = "PREFIX", group = "part")]
    prefix: Option<OsString>,

    /// Only add the part's keys that are missing: replace and delete none
    #[arg(long, requires = "part")]
    if_absent: bool,

    /// Restore the part without asking
    #[arg(short, long, requires = "part")]
    yes: bool,

    /// Only check and describe it
    #[arg(long)]
    check: bool,

    /// Go on although a restored part will evict other keys
    #[arg(long)]
    allow_eviction: bool,

    /// Give up an unfinished restore: the cluster serves, with the keys that have arrived
    #[arg(long, conflicts_with_all = ["file", "check", "allow_eviction", "at", "cluster", "key", "part"])]
    abandon: bool,
}

/// What the first pass over a backup has found.
#[derive(Debug)]
pub(super) struct AnalysedBackup {
    pub(super) checked: CheckedBackup,
    pub(super) request: CheckRestoreRequest,
    pub(super) footprint: Footprint,
}

impl RestoreFlags {
    pub(crate) async fn run(self, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        if globals.fence.is_some() {
            let advice = "run it without --fence, or with `env -u STEADFAST_FENCE`";
            return Err(CliError::usage("a restore cannot be fenced", advice));
        }
        let output = match &self.file {
            Some(file) if self.database.is_some() || self.prefix.is_some() => {
                self.restore_partially(file, globals).await?
            }
            Some(file) if self.check => self.check(file, globals).await?,
            Some(file) => self.restore(file, globals).await?,
            None => BackupOutput::Abandoned { had_restore: build_client(globals)?.abandon_restore().await?.abandoned },
        };
        Ok(CliCommandResult::Backup(output))
    }

    fn requested(&self, place: &Path, part: Option<(Option<u8>, Vec<u8>)>) -> RequestedRestore {
        let is_archive = place.is_dir() || is_in_s3(place);
        RequestedRestore {
            part,
            ago_ms: self.at.map_or(Some(0), |it| it.ago_ms).filter(|_| is_archive),
            at_ms: self.at.map(|it| it.at_ms),
            earlier: None,
        }
    }

    fn open(&self, place: &Path, repeated: Option<&RestoreIntent>) -> Result<BackupInput, CliError> {
        let choice =
            ArchiveChoice { at_ms: self.at.map(|it| it.at_ms), cluster: self.cluster, is_check: self.check, repeated };
        let archived = archived::open(place, choice, self.key.as_deref())?.map(BackupInput);
        archived.map_or_else(|| BackupInput::open(place), Ok).map_err(|error| unreadable(place, &error))
    }

    async fn restore_partially(&self, file: &Path, globals: &GlobalCliOptions) -> Result<BackupOutput, CliError> {
        let prefix = self.prefix.clone().unwrap_or_default().into_encoded_bytes();
        let client = build_client(globals)?;
        if !self.check {
            partial::check_takes_writes(&client).await?;
        }
        let mut requested = self.requested(file, Some((self.database, prefix.clone())));
        requested.earlier = requested.find_earlier(&TargetCluster::new(client.clone())).await?;
        let mut selection =
            KeySelection { db: self.database, prefix, if_absent: self.if_absent, ephemeral: BTreeSet::new() };
        let input =
            self.open(file, requested.earlier.as_ref())?.make_repeatable().map_err(|error| unreadable(file, &error))?;
        let partial = PartialRestore::plan(&client, &mut selection, &input).await.map_err(|error| match error {
            PartialRestoreError::File(error) => unreadable(file, &error),
            PartialRestoreError::Load(error) => intent::unasked(error),
        })?;
        if partial.is_empty() {
            let advice = "check --database and --at; --prefix takes the beginning of names, without *";
            return Err(CliError::usage("neither the backup nor the cluster has a key in this part", advice));
        }
        if !(self.yes && globals.quiet) {
            say(&partial.describe());
        }
        partial.namespace_warnings().await?.iter().for_each(|warning| say(warning));
        partial.check(self.allow_eviction)?.iter().for_each(|warning| say(warning));
        if self.check {
            return Ok(partial.plan_as_output());
        }
        if !self.yes {
            partial::ask_to_go_on()?;
        }
        partial.run(&requested).await
    }

    /// Checks a backup file without restoring it. The cluster at hand may be the one that was backed up, or none, so
    /// neither is an error.
    async fn check(&self, file: &Path, globals: &GlobalCliOptions) -> Result<BackupOutput, CliError> {
        let analysed = self.open(file, None)?.read_once().and_then(|mut bytes| analyse(&mut bytes, wall_time()));
        let mut analysed = analysed.map_err(|error| unreadable(file, &error))?;
        let ask = async {
            let client = build_client(globals)?;
            let target = ask_target(&client, &mut analysed).await?;
            Ok::<_, CliError>((shards::need_splits(&client, &analysed, &target).await?, target))
        };
        let asked = ask.await;
        let (fits_cluster, nodes, notes) = match asked {
            Ok((true, target)) => (target.routing.cluster, Vec::new(), vec![shards::NOTE.to_owned()]),
            Ok((false, target)) => {
                let mut notes = analysed.footprint.check_room(&analysed.checked, &target)?;
                let nodes = analysed.footprint.shares(&target);
                notes.extend(target.obstacle.map(|why| format!("a restore would be refused now, since {why}")));
                (target.routing.cluster, nodes, notes)
            }
            Err(CliError::Client(error)) if error.has_code(code::RESTORE_REFUSED) => return Err(error.into()),
            Err(error) => (None, Vec::new(), vec![format!("no cluster's limits and memory were checked: {error}")]),
        };
        Ok(BackupOutput::Checked { backup: describe(&analysed.checked, Some(file)), fits_cluster, nodes, notes })
    }

    async fn restore(&self, file: &Path, globals: &GlobalCliOptions) -> Result<BackupOutput, CliError> {
        let client = build_client(globals)?;
        let mut requested = self.requested(file, None);
        // A cluster that cannot be asked is reported below, after a file that cannot be read.
        let is_repeat = requested.ago_ms.is_some()
            && client.warnings().await.is_ok_and(|all| all.iter().any(|it| it.code == "restore-unfinished"));
        requested.earlier =
            if is_repeat { requested.find_earlier(&TargetCluster::new(client.clone())).await? } else { None };
        let input =
            self.open(file, requested.earlier.as_ref())?.make_repeatable().map_err(|it| unreadable(file, &it))?;
        let analysed = input.read_from_start().and_then(|mut bytes| analyse(&mut bytes, wall_time()));
        let mut analysed = analysed.map_err(|error| unreadable(file, &error))?;
        let mut target = ask_target(&client, &mut analysed).await?;
        let splits = shards::need_splits(&client, &analysed, &target).await?;
        if splits {
            say(&format!("{}; {}", shards::NOTE, shards::ADVICE));
            target = shards::split_and_spread(&client, &analysed, target).await?;
        }
        let notes = analysed.footprint.check_room(&analysed.checked, &target)?;
        let client = client.bypassing_balancers(&target.routing).await;
        let mut transfer = Transfer::start(&client, &analysed.checked).await?;
        transfer.record(&requested).await?;
        notes.iter().for_each(|note| say(&format!("warning: {note}")));
        let backup = describe(&analysed.checked, Some(file));
        let bar = progress_bar(PROGRESS_TEMPLATE, globals.quiet);
        bar.set_length(backup.keys);
        let sent = transfer.send_keys(input.read_from_start(), |stored| bar.inc(stored)).await;
        bar.finish_and_clear();
        let stored = sent?;
        transfer.finish().await?;
        if splits {
            shards::make_automatic_again(&client).await?;
        }
        let nodes = analysed.footprint.shares(&target);
        Ok(BackupOutput::Restored { left_out: backup.keys.saturating_sub(stored), stored, backup, nodes, notes })
    }
}

/// Has the cluster check a backup, and notes how its nodes charge keys and what they may borrow.
async fn ask_target(client: &Client, analysed: &mut AnalysedBackup) -> Result<RestoreTarget, CliError> {
    let (cluster, footprint) = (TargetCluster::new(client.clone()), &mut analysed.footprint);
    let target = client.check_restore(&analysed.request).await;
    // An old cluster's own error would not say what to do.
    if target.as_ref().err().is_none_or(|error| error.has_code(code::OLD_RELEASE) || !error.is_transient()) {
        footprint.release = cluster.check_release().await.map_err(intent::unasked)?;
    }
    let target = target?;
    footprint.nodes = cluster.memory_parts().await.map_err(intent::unasked)?;
    Ok(target)
}

/// Makes the first pass over a backup. Keys that have expired by `now` need no room.
pub(super) fn analyse(input: &mut impl Read, now: LogTime) -> io::Result<AnalysedBackup> {
    let mut reader = BackupReader::new(true);
    let mut footprint = Footprint::default();
    footprint.release = ReleaseVersion::PREVIOUS;
    let mut needs = Default::default();
    while let Some(next) = reader.read_keys(input)? {
        for stored in &next.keys {
            needs::raise_needs(&mut needs, stored)?;
            if stored.deadline().is_none_or(|deadline| now < deadline) {
                footprint.add(stored, reader.meta().cluster_map());
            }
        }
    }
    let checked = reader.finish()?;
    if !ClusterSettings::of(checked.meta.cluster_map()).fits_into_entries() {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "its users, functions or namespaces are too large"));
    }
    Ok(AnalysedBackup { request: CheckRestoreRequest { backup: checked.summary.checksum, needs }, checked, footprint })
}

fn wall_time() -> LogTime {
    LogTime(wall_ms())
}

fn unreadable(file: &Path, error: &io::Error) -> CliError {
    let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(BackupFileError::NotABackup) => {
            "an encrypted backup needs a name that ends with .age, and --key; for an export, or a file of Redis, use `steadfast import`; unpack anything but gzip, as in \
             `zstd -dc FILE | steadfast restore -`"
        }
        Some(BackupFileError::Increment) => "name the stream's directory, and the time with --at",
        Some(BackupFileError::TooNew(_)) => "restore it with that release",
        None if error.kind() == io::ErrorKind::Unsupported => "keep the file, and report this",
        // These are the errors of gzip.
        None if ![io::ErrorKind::InvalidInput, io::ErrorKind::UnexpectedEof].contains(&error.kind()) => {
            "check the path"
        }
        Some(BackupFileError::Damaged { .. } | BackupFileError::Truncated { .. }) | None => {
            "copy it again, or use an earlier backup"
        }
    };
    let name = if file == Path::new("-") { "standard input".into() } else { file.to_string_lossy() };
    CliError::usage(format!("{name} cannot be restored: {error}"), advice)
}

#[cfg(test)]
mod tests {
    use std::{fs, io};

    use clap::{Args, FromArgMatches};

    use super::RestoreFlags;

    #[test]
    fn only_a_check_takes_the_latest_of_several_clusters() {
        let place = tempfile::tempdir().unwrap();
        for (hour, cluster) in [(10, "c"), (11, "a"), (12, "b")] {
            fs::write(place.path().join(format!("20270101T{hour}0000.000Z_0000000{cluster}.backup")), cluster).unwrap();
        }
        for (words, expected) in [
            ("restore place", None),
            ("restore place --check", Some("b")),
            ("restore place --check --at 2027-01-01T11:30:00Z", Some("a")),
            ("restore place --check --cluster 0000000c", Some("c")),
        ] {
            let command = RestoreFlags::augment_args(clap::Command::new("restore"));
            let matches = command.try_get_matches_from(words.split(' ')).unwrap();
            let input = RestoreFlags::from_arg_matches(&matches).unwrap().open(place.path(), None);
            assert_eq!(input.ok().map(|it| io::read_to_string(it.0).unwrap()).as_deref(), expected, "{words}");
        }
    }
}
