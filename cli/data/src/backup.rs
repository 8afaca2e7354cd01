//! `steadfast backup`

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use rustix::fs::fstat;
use steadfast_backup::annex::BackupAnnex;
use steadfast_backup::checkpoint::shows_partial_copy;
use steadfast_backup::format::{BackedUpShard, BackupBlock, BackupEncoder, BackupHeader, FORMAT_RELEASE, compress};
use steadfast_backup::reader::BackupReader;
use steadfast_cli::command::stderr::progress_bar;
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::{BackupDescription, BackupOutput};
use steadfast_cli::output::offline_export::OfflineExportSummary;
use steadfast_cli::output::style::TerminalStyle;
use steadfast_client::api::jobs::{JobKind, JobView};
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};
use steadfast_codec::types::{LogTime, ShardId};
use steadfast_service::admin::backup::BackupError;
use steadfast_state::entry::jobs::JobRecord;
use steadfast_state::machine::ShardStateMachine;

use super::archive::name::ArchivedName;
use super::archive::retention::OtherJob;
use super::archive::{Archive, IncomingFile, check_place, parse_retention};
use super::description::describe;
use super::pending::PendingFile;
use super::stopped::StoppedCluster;
use crate::environment::{build_client, say, wait_for_signal, wall_ms};
use crate::jobs::{JobReporter, name_of_place};

pub(crate) const HELP: &str = "\
Saves keys, users, functions and cluster-wide settings as of one instant, while the cluster serves.

Examples:
  steadfast backup -f today.backup
  steadfast backup > today.backup
  steadfast backup --to s3://backups/cache --key backup.key --keep 30d
  steadfast backup --data ./n1 --data ./n2 -f today.backup     from stopped nodes

You must be an administrator. The file is compressed and checksummed, only its owner can read it, and it
appears only once it is whole. `steadfast restore` reads it.

With --data, each shard is as far as its most advanced replica in those directories, which the output
shows. The directories of a majority have every acknowledged write. They are not modified.";

const PROGRESS_TEMPLATE: &str = "  {bar:20} {pos}/{len} shards  {msg}  {elapsed}";

#[derive(Clone, Debug, clap::Args)]
pub struct BackupFlags {
    /// Write to this file, which must not exist [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,

    /// Write a file that is named by its instant into this directory, or to s3://BUCKET/FOLDER
    #[arg(long, value_name = "PLACE", conflicts_with = "file")]
    to: Option<PathBuf>,

    /// Encrypt it with the key of age in this file, which may be the public one
    #[arg(long, value_name = "FILE", requires = "to", conflicts_with = "file")]
    key: Option<PathBuf>,

    /// Then remove this cluster's backups there that no instant of this past needs, such as 30d
    #[arg(long, value_name = "DURATION", requires = "to", conflicts_with = "file", value_parser = parse_retention)]
    keep: Option<u64>,

    /// Read the data directory of a stopped node; repeat for other nodes of the cluster
    #[arg(long, value_name = "DIR")]
    data: Vec<PathBuf>,

    #[command(flatten)]
    stop_before: steadfast_cli::command::stop_before::StopBeforeFlag,
}

/// Checks a backup on its way out.
struct BackupWriter {
    target: BackupTarget,
    reader: BackupReader,
}

enum BackupTarget {
    Stdout,
    File(PendingFile),
    Archive(Archive, IncomingFile),
}

impl BackupFlags {
    pub(crate) async fn run(self, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        self.to.iter().chain(&self.file).try_for_each(|place| check_place(place))?;
        let writer = BackupWriter::create(&self)?;
        // With `> FILE 2>&1`, a message would become a part of the backup.
        let is_mute = matches!(writer.target, BackupTarget::Stdout) && is_stderr_stdout();
        let warn = |text: &str| {
            if !is_mute {
                say(text);
            }
        };
        let globals = &GlobalCliOptions { show_curl: globals.show_curl && !is_mute, ..globals.clone() };
        let (backup, sources, jobs) = if self.data.is_empty() {
            let client = build_client(globals)?;
            let backup = back_up_cluster(&client, writer, globals.quiet).await?;
            let jobs = self.report(&client, &backup).await.inspect_err(|error| {
                let kept = if self.keep.is_some() { ", and --keep removes nothing this time" } else { "" };
                warn(&format!("warning: the backup is whole, but the cluster may not know of it{kept}: {error}"));
            });
            (backup, None, jobs.ok())
        } else {
            let cluster = StoppedCluster::open(&self.data, &self.stop_before)?;
            let (backup, sources) = back_up_directories(&cluster, writer)?;
            (backup, Some(sources), Some(jobs_of_stopped(&cluster)))
        };
        backup.staleness_warning().inspect(|warning| warn(warning));
        let name = backup.file.as_deref().and_then(|file| ArchivedName::parse(file.file_name()?.to_str()?));
        let is_readable = backup.settings.is_some();
        if !is_readable {
            let kept = if self.keep.is_some() { ", and --keep removes nothing" } else { "" };
            warn(&format!(
                "warning: the backup is whole, but only release {} or later can read it{kept}; upgrade this command",
                backup.release
            ));
        }
        let keep = self.keep.filter(|_| is_readable && backup.may_displace_others());
        if let (Some(place), Some(name), Some(keep_ms), Some(jobs)) = (&self.to, name, keep, jobs) {
            let others = OtherJob::among(jobs, &name_of_place(place), keep_ms);
            let trimmed = Archive::new(place, None).trim(name, backup.file_bytes, keep_ms, &others);
            let keepers = trimmed.map_err(|error| CliError::Failed {
                what: format!("old backups cannot be removed: {error}"),
                state: "the new backup is stored, and whole".to_owned(),
                advice: format!("allow this user to list and delete in {}, or leave out --keep", place.display()),
                exit: Exit::Unexpected,
            })?;
            for id in keepers.iter().filter(|_| !globals.quiet) {
                warn(&format!(
                    "some older backups stay, since job {id} keeps them; `steadfast job retire {id}` ends that"
                ));
            }
        }
        let has_file = backup.file.is_some();
        let output = BackupOutput::Taken { backup, sources };
        if has_file {
            return Ok(CliCommandResult::Backup(output));
        }
        if !globals.quiet {
            warn(&output.to_table(TerminalStyle::for_stdout(true)));
        }
        Ok(CliCommandResult::Streamed)
    }

    /// Tells the cluster of a backup, and returns its jobs.
    async fn report(&self, client: &Client, backup: &BackupDescription) -> Result<Vec<JobView>, ClientError> {
        if backup.has_unfinished_restore {
            // The alert must not count it as a good one.
            return Ok(Vec::new());
        }
        let job = match &self.to {
            Some(place) => JobReporter::of_archive(client, JobKind::Backup, place, self.keep),
            None => JobReporter::of_file(client, backup.file.as_deref()),
        };
        job.report(backup.taken_at_ms).await
    }
}

fn jobs_of_stopped(cluster: &StoppedCluster) -> Vec<JobView> {
    let jobs = cluster.meta.iter().flat_map(|meta| meta.cluster_map().jobs().by_id());
    let backups = jobs.filter(|(_, it)| it.job.kind == steadfast_state::entry::jobs::JobKind::Backup);
    let to_view = |(id, record): (&u64, &JobRecord)| JobView {
        id: *id,
        kind: JobKind::Backup,
        place: record.job.place.clone(),
        keep_ms: record.job.keep_ms,
        archived: record.job.is_archived,
        protects_until_ms: record.protects_until.0,
        lag_ms: 0,
        runs_ms: record.runs.iter().map(|at| at.0).collect(),
        interval_ms: None,
        overdue: false,
    };
    backups.map(to_view).collect()
}

fn is_stderr_stdout() -> bool {
    let [out, err] = [fstat(io::stdout()), fstat(io::stderr())].map(|it| it.ok().map(|it| (it.st_dev, it.st_ino)));
    out.is_some() && out == err
}

async fn back_up_cluster(
    client: &Client,
    mut writer: BackupWriter,
    quiet: bool,
) -> Result<BackupDescription, CliError> {
    let failed = writer.failure();
    let bar = progress_bar(PROGRESS_TEMPLATE, quiet);
    let copy = async {
        let mut stream = client.backup().await?;
        while let Some(chunk) = stream.next().await.map_err(|error| failed(&error, Exit::Unavailable))? {
            writer.write(&chunk).map_err(|error| failed(&error, Exit::Unexpected))?;
            let seen = writer.reader.seen();
            bar.set_length(seen.header.shards.saturating_sub(1).into());
            bar.set_position(seen.shards.len().saturating_sub(2) as u64);
            bar.set_message(format!("{} MiB", seen.file_bytes >> 20));
        }
        Ok(())
    };
    let copied: Result<(), CliError> = tokio::select! {
        biased;
        why = wait_for_signal() => Err(failed(&why, Exit::Unexpected)),
        copied = copy => copied,
    };
    bar.finish_and_clear();
    copied?;
    writer.finish().map_err(|error| failed(&error, Exit::Unexpected))
}

fn back_up_directories(
    cluster: &StoppedCluster,
    mut writer: BackupWriter,
) -> Result<(BackupDescription, OfflineExportSummary), CliError> {
    let (meta, failed) = (cluster.require_meta()?, writer.failure());
    let header = BackupHeader {
        cluster: cluster.first_node().cluster,
        release: FORMAT_RELEASE,
        // Shard 0 is rarely written, so its own time may be far behind.
        taken_at: LogTime(wall_ms()),
        shards: u32::try_from(meta.cluster_map().shards().len()).expect("their number is bounded"),
    };
    let mut encoder = BackupEncoder::default();
    let mut write = |block: BackupBlock| writer.write(&encoder.encode(&block));
    let unwritten = |error: io::Error| failed(&error, Exit::Unexpected);
    write(BackupBlock::Header(header))
        .and_then(|()| shard_blocks(ShardId::META, &BackupAnnex::attach_to(meta.clone())).try_for_each(&mut write))
        .map_err(unwritten)?;
    let mut is_partial_copy = shows_partial_copy(meta);
    let sources = cluster.visit_shards(|shard, state| {
        is_partial_copy |= shows_partial_copy(&state);
        shard_blocks(shard, &state).try_for_each(&mut write).map(|()| state.key_count())
    });
    let sources = sources.map_err(unwritten)?;
    if is_partial_copy {
        return Err(CliError::Refused {
            what: BackupError::PartialCopy.to_string(),
            advice: "start the nodes, and let the copy finish; `steadfast export --data` saves what is here".to_owned(),
        });
    }
    if let Some(missing) = sources.missing.first() {
        let nodes: Vec<_> = missing.nodes.iter().map(|node| format!("n{node}")).collect();
        return Err(CliError::Refused {
            what: format!("shard s{} is not in these directories, so the backup would be partial", missing.shard),
            advice: format!(
                "add the directory of {}; `steadfast export --data` saves what is here",
                nodes.join(" or ")
            ),
        });
    }
    if let Some(log) = sources.damaged_logs.first() {
        return Err(CliError::Refused {
            what: format!("the log in {} is damaged, so the backup might be partial", log.data.display()),
            advice:
                "add the directory of another node; `steadfast cluster recover` and `steadfast export --data` save \
                     what precedes the damage"
                    .to_owned(),
        });
    }
    write(BackupBlock::End).map_err(unwritten)?;
    Ok((writer.finish().map_err(unwritten)?, sources))
}

pub(super) fn shard_blocks(shard: ShardId, state: &ShardStateMachine) -> impl Iterator<Item = BackupBlock> {
    std::iter::once(BackupBlock::Shard(BackedUpShard::of(shard, state)))
        .chain(compress(state).map(BackupBlock::Content))
}

impl BackupWriter {
    fn create(flags: &BackupFlags) -> Result<Self, CliError> {
        let target = if let Some(place) = &flags.to {
            let archive = Archive::new(place, flags.key.as_deref());
            let incoming = archive.prepare().and_then(|()| archive.begin_file()).map_err(|error| {
                CliError::usage(
                    format!("{} cannot take a backup: {error}", place.display()),
                    "fix that, then repeat the command",
                )
            })?;
            BackupTarget::Archive(archive, incoming)
        } else if let Some(path) = flags.file.as_deref().filter(|path| *path != Path::new("-")) {
            BackupTarget::File(PendingFile::for_argument(path)?)
        } else if io::stdout().is_terminal() {
            return Err(CliError::usage("a backup is not text for a terminal", "add -f FILE, or redirect the output"));
        } else {
            BackupTarget::Stdout
        };
        Ok(Self { target, reader: BackupReader::for_storing() })
    }

    fn failure(&self) -> impl Fn(&dyn std::fmt::Display, Exit) -> CliError + use<> {
        let state = if !matches!(self.target, BackupTarget::Stdout) {
            "no file was created"
        } else {
            "the output is truncated, and cannot be restored"
        };
        move |why, exit| CliError::Failed {
            what: format!("the backup failed: {why}"),
            state: format!("{state}; the cluster is unchanged"),
            advice: if exit == Exit::Unavailable {
                "repeat the command"
            } else {
                "fix the cause, then repeat the command"
            }
            .to_owned(),
            exit,
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.reader.feed(bytes)?;
        match &mut self.target {
            BackupTarget::Stdout => io::stdout().write_all(bytes),
            BackupTarget::File(pending) => pending.file().write_all(bytes),
            BackupTarget::Archive(_, incoming) => incoming.file().write_all(bytes),
        }
    }

    fn finish(self) -> io::Result<BackupDescription> {
        let checked = self.reader.finish()?;
        let path = match self.target {
            BackupTarget::Stdout => io::stdout().flush().map(|()| None)?,
            BackupTarget::File(pending) => Some(pending.publish(None)?),
            BackupTarget::Archive(archive, incoming) => {
                Some(archive.place().join(archive.store(incoming, &checked.summary)?.to_string()))
            }
        };
        Ok(describe(&checked, path.as_deref()))
    }
}

#[cfg(test)]
mod tests {
    use clap::Args;

    use super::BackupFlags;

    #[test]
    fn a_key_is_refused_where_nothing_would_be_encrypted() {
        let is_taken = |flag: &str| {
            let command = BackupFlags::augment_args(clap::Command::new("backup"));
            command.try_get_matches_from(["backup", flag, "place", "--key", "public.key"]).is_ok()
        };
        assert!(is_taken("--to"));
        assert!(!is_taken("-f"));
    }
}
