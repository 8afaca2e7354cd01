//! `steadfast stream --to URL`: replays the files of a change stream into a standby cluster.
//!
//! A file is applied only once it has arrived whole, so the loss of the source leaves no half mark. Nor does the loss of
//! this process: a small file is one batch, and a larger one is first *staged* in the standby, where a promotion finds
//! it. Only the first copy, and a file beyond [`STAGED_BYTES_MAX`], leave the standby without a whole mark for a while.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use steadfast_backup::checkpoint::{Checkpoint, Position, ReplicatorNote, StagedFile, StandbyPosition};
use steadfast_backup::format::BackupSummary;
use steadfast_backup::reader::{BackupReader, CheckedBackup};
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_client::api::backup::NextMarkRequest;
use steadfast_client::api::problem::code;
use steadfast_client::api::units::{duration_to_ms, format_size, format_utc};
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};
use steadfast_state::entry::call::RedisCall;
use tokio::time::Instant;

use super::file_batches::{FileBatch, FileBatches};
use super::replayer::Replayer;
use crate::environment::{build_client, say, wall_ms};
use crate::jobs::{JobReporter, REPORT_INTERVAL};
use crate::load::BATCH_CALLS;
use crate::load::cluster::{LoadError, TargetCluster, old_release_error, settings_of};
use crate::outage::{Outage, is_hopeless};
use crate::stop::StopRequest;
use crate::stream::{DownloadError, StreamFlags, download};

/// A switch can afford a mark that takes less than this, while neither cluster takes writes.
pub(super) const QUICK_MARK: Duration = Duration::from_secs(1);
const PIECE_BYTES: u64 = 512 << 10;
const PIECES_MAX: u16 = 128;
/// A staged file takes memory that no limit of the standby counts.
const STAGED_BYTES_MAX: u64 = PIECE_BYTES * PIECES_MAX as u64;

#[derive(Debug, thiserror::Error)]
pub(super) enum StandbyError {
    #[error(transparent)]
    Replay(#[from] LoadError),
    #[error(transparent)]
    Source(ClientError),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Command(#[from] CliError),
}

impl From<StandbyError> for CliError {
    fn from(error: StandbyError) -> Self {
        let (what, advice) = match error {
            StandbyError::Replay(LoadError::Refused(why)) => (
                format!("the standby refuses a change: {why}"),
                "give its nodes the limits and the release of the other cluster",
            ),
            StandbyError::File(error) => (format!("a mark's file in TMPDIR has failed: {error}"), "make room there"),
            StandbyError::Replay(error) => return error.into(),
            StandbyError::Source(error) => return error.into(),
            StandbyError::Command(error) => return error,
        };
        let state = "`steadfast cluster status` of the standby says how old its last whole mark is".to_owned();
        Self::Failed { what, state, advice: format!("{advice}, then repeat the command"), exit: Exit::Unexpected }
    }
}

impl StandbyError {
    /// Whether the same step would fail again.
    pub(super) fn is_lasting(&self) -> bool {
        let is_outage = matches!(self, Self::Replay(LoadError::Cluster(error)) if error.is_transient());
        !is_outage && !matches!(self, Self::Replay(LoadError::Superseded | LoadError::Ended))
    }
}

/// The two clusters of a stream to a standby.
#[derive(Debug)]
pub(super) struct ClusterPair {
    pub(super) source: Client,
    pub(super) source_id: String,
    pub(super) standby: Client,
    pub(super) standby_id: String,
}

impl ClusterPair {
    pub(super) async fn connect(flags: &StreamFlags, globals: &GlobalCliOptions) -> Result<Self, CliError> {
        if flags.key.is_some() || flags.keep.is_some() {
            return Err(CliError::usage("a standby has no files", "leave out --key and --keep"));
        }
        let own_or = |own: &Option<PathBuf>, usual: &Option<PathBuf>| own.clone().or_else(|| usual.clone());
        let source = build_client(globals)?;
        let standby = build_client(&GlobalCliOptions {
            endpoints: vec![flags.to.to_string_lossy().into_owned()],
            token_file: own_or(&flags.standby_token_file, &globals.token_file),
            ca: own_or(&flags.standby_ca, &globals.ca),
            cert: own_or(&flags.standby_cert, &globals.cert),
            ..globals.clone()
        })?;
        let source_id = source.cluster_id().await?.unwrap_or_default();
        let standby_id = standby.cluster_id().await.map_err(|error| name_standby(&error.into()))?;
        if standby_id.as_ref() == Some(&source_id) {
            return Err(CliError::usage(
                "--to names the cluster itself",
                "name the standby with --to, and the cluster with --endpoint",
            ));
        }
        Ok(Self { source, source_id, standby, standby_id: standby_id.unwrap_or_default() })
    }
}

pub(crate) async fn stream_to_standby(
    flags: &StreamFlags,
    globals: &GlobalCliOptions,
) -> Result<CliCommandResult, CliError> {
    let stop = StopRequest::default();
    stop.run(attach_and_replay(flags, globals, &stop), globals.quiet).await?
}

async fn attach_and_replay(
    flags: &StreamFlags,
    globals: &GlobalCliOptions,
    stop: &StopRequest,
) -> Result<CliCommandResult, CliError> {
    let pair = ClusterPair::connect(flags, globals).await?;
    let standby = TargetCluster::new(pair.standby.clone());
    standby.check_release().await.map_err(|error| name_standby(&error))?;
    let seen = standby.checkpoint().await.map_err(|error| name_standby(&error))?;
    let first = seen.clone().unwrap_or_else(|| Checkpoint::of_standby(&pair.source_id, None));
    if !first.is_standby_of(&pair.source_id) {
        let advice = "check --to and --endpoint; another cluster needs a new standby".to_owned();
        return Err(CliError::Refused { what: format!("the standby follows {}", first.source), advice });
    }
    if seen.is_none() {
        check_direction(&pair).await?;
    }
    if flags.from_start && seen.is_none() {
        standby.forget_promotion().await?;
    }
    let replayer = Replayer::attach(standby, seen.as_ref(), &first.source, first.position, flags.from_start).await?;
    match Box::pin(replay_marks(&pair, replayer, flags.every, stop, globals.quiet)).await {
        Ok(()) => Ok(CliCommandResult::Streamed),
        Err(StandbyError::Replay(LoadError::Ended)) => Ok(CliCommandResult::Backup(BackupOutput::Relieved)),
        Err(error) => Err(error.into()),
    }
}

/// Two clusters that followed each other would both refuse writes.
async fn check_direction(pair: &ClusterPair) -> Result<(), CliError> {
    // The stream's own requests report a source that cannot be asked.
    let of_source = TargetCluster::new(pair.source.clone()).checkpoint().await.unwrap_or(None);
    if of_source.is_some_and(|it| it.is_standby_of(&pair.standby_id)) {
        return Err(CliError::Refused {
            what: "the cluster of --endpoint is the standby of the one of --to".to_owned(),
            advice: "exchange the two; after a cut-over, disable this command's service".to_owned(),
        });
    }
    Ok(())
}

/// The usual advice names the flags of the first cluster.
pub(super) fn name_standby(error: &LoadError) -> CliError {
    if let LoadError::OldRelease = error {
        return old_release_error();
    }
    let exit = error.exit();
    let (what, advice) = if exit == Exit::NotAuthorised {
        ("refuses the login", "give its cluster token with --standby-token-file")
    } else if matches!(error, LoadError::Cluster(error) if error.is_of_certificates()) {
        (
            "cannot be asked",
            "give its CA with --standby-ca, and if it wants a client certificate, that with --standby-cert",
        )
    } else {
        ("cannot be asked", "check that --to names its nodes, and that they run; then repeat the command")
    };
    let state = "nothing was started, and both clusters are unchanged".to_owned();
    CliError::Failed { what: format!("the standby {what}: {error}"), state, advice: advice.to_owned(), exit }
}

async fn replay_marks(
    pair: &ClusterPair,
    mut replayer: Replayer,
    every: Duration,
    stop: &StopRequest,
    quiet: bool,
) -> Result<(), StandbyError> {
    apply_staged(&mut replayer).await?;
    let mark_interval_ms = Some(duration_to_ms(every));
    replayer.leave_note(ReplicatorNote { mark_interval_ms, ..ReplicatorNote::default() }).await?;
    let mut job = JobReporter::of_standby(&pair.source, &pair.standby_id);
    let (mut outage, mut is_first) = (Outage::default(), true);
    loop {
        let (started, is_last) = (Instant::now(), stop.is_made());
        let is_first_try = !outage.has_begun();
        let is_advancing = async || is_first_try && has_recent_checkpoint(&pair.standby).await;
        let applied = job.during(Box::pin(apply_next_mark(&pair.source, &mut replayer)), is_advancing).await;
        let summary = match applied {
            Err(StandbyError::Source(error)) if error.is_transient() => {
                if is_hopeless(&error, outage.pause(&format!("the source has failed: {error}")).await) {
                    return Err(StandbyError::Source(error));
                }
                replayer.commit(Vec::new(), |_| {}).await?;
                continue;
            }
            applied => applied?,
        };
        outage.end();
        let taken_at_ms = summary.header.taken_at.0;
        replayer.beat_during(job.after_mark(taken_at_ms, is_last)).await?;
        if (std::mem::take(&mut is_first) || is_last) && !quiet {
            let (time, size) = (format_utc(taken_at_ms), format_size(summary.file_bytes));
            let next = if is_last { "" } else { ", and follows from there" };
            say(&format!("the standby has the mark of {time} UTC ({size}){next}"));
        }
        if is_last {
            return Ok(());
        }
        replayer.beat_during(stop.wait_until(started + every)).await?;
    }
}

/// Whether a standby takes batches. Its replicator waits through an outage without failing.
async fn has_recent_checkpoint(standby: &Client) -> bool {
    let checkpoint = TargetCluster::new(standby.clone()).checkpoint().await.unwrap_or(None);
    checkpoint.is_some_and(|it| Duration::from_millis(wall_ms().abs_diff(it.written_at_ms)) < REPORT_INTERVAL)
}

/// Sets a mark at the source, and brings the standby there.
pub(super) async fn apply_next_mark(source: &Client, replayer: &mut Replayer) -> Result<BackupSummary, StandbyError> {
    let mut file = tempfile::tempfile()?;
    let request = NextMarkRequest { previous: position_of(&replayer.checkpoint).mark, is_whole: false };
    let checked = match replayer.beat_during(download(source, request, BackupReader::new(false), &mut file)).await? {
        Ok(checked) => checked,
        Err(DownloadError::Cluster(error)) => return Err(StandbyError::Source(error)),
        Err(DownloadError::File(error)) => return Err(error.into()),
    };
    let cluster = checked.summary.header.cluster;
    // An empty cluster at the same address must not empty the standby, nor a recovered one that has lost shards.
    if !replayer.checkpoint.is_standby_of(&cluster.to_string()) {
        return Err(CliError::Failed {
            what: format!("another cluster, {cluster}, now answers at the source's address"),
            state: "the standby keeps its last mark, which the new cluster may lack, and takes no writes".to_owned(),
            advice:
                "`steadfast cluster promote` opens the standby; the new cluster, even a recovered one, needs another"
                    .to_owned(),
            exit: Exit::Refused,
        }
        .into());
    }
    apply_file(replayer, file, &checked).await?;
    replayer.report().await?;
    Ok(checked.summary)
}

pub(super) fn position_of(checkpoint: &Checkpoint) -> StandbyPosition {
    if let Position::Standby(position) = &checkpoint.position { position.clone() } else { StandbyPosition::default() }
}

fn set_staged(checkpoint: &mut Checkpoint, staged: StagedFile) {
    checkpoint.position = Position::Standby(StandbyPosition { staged: Some(staged), ..position_of(checkpoint) });
}

async fn apply_file(replayer: &mut Replayer, mut file: File, checked: &CheckedBackup) -> Result<(), StandbyError> {
    let has_mark_to_keep = checked.summary.is_increment() && checked.summary.file_bytes <= STAGED_BYTES_MAX;
    if has_mark_to_keep && !batches_of(replayer, file.try_clone()?, checked).await?.next_batch()?.is_last {
        file.rewind()?;
        let pieces = u16::try_from(checked.summary.file_bytes.div_ceil(PIECE_BYTES)).expect("the file is bounded");
        for number in 1..=pieces {
            let mut piece = Vec::new();
            Read::by_ref(&mut file).take(PIECE_BYTES).read_to_end(&mut piece)?;
            let staged = (number == pieces).then_some(StagedFile { pieces, applied_calls: 0, is_clearing: false });
            let note = |it: &mut Checkpoint| staged.into_iter().for_each(|staged| set_staged(it, staged));
            replayer.commit(vec![RedisCall::set_checkpoint(number, piece.into(), None)], note).await?;
        }
    }
    replay_file(replayer, file, checked).await
}

/// Applies the rest of the file that is staged in the standby, if there is one.
pub(super) async fn apply_staged(replayer: &mut Replayer) -> Result<(), StandbyError> {
    let Some(staged) = position_of(&replayer.checkpoint).staged else { return Ok(()) };
    let (mut file, mut reader) = (tempfile::tempfile()?, BackupReader::new(false));
    for number in 1..=staged.pieces {
        let piece = replayer.cluster.read_checkpoint(number).await?.stored;
        reader.feed(&piece).and_then(|()| file.write_all(&piece))?;
    }
    replay_file(replayer, file, &reader.finish()?).await
}

async fn batches_of<'a>(
    replayer: &Replayer,
    file: File,
    checked: &'a CheckedBackup,
) -> Result<FileBatches<'a>, StandbyError> {
    let cluster = &replayer.cluster;
    let is_empty = !checked.summary.is_increment() && cluster.count_keys().await?.iter().all(|count| *count == 0);
    Ok(FileBatches::new(file, checked, is_empty)?)
}

async fn replay_file(replayer: &mut Replayer, mut file: File, checked: &CheckedBackup) -> Result<(), StandbyError> {
    if checked.has_settings {
        let release = replayer.cluster.check_release().await?;
        replayer.replace_settings(settings_of(checked, release)?).await?;
    }
    let mut batches = batches_of(replayer, file.try_clone()?, checked).await?;
    let staged = position_of(&replayer.checkpoint).staged;
    let mut calls_before = staged.map_or(0, |it| it.applied_calls);
    batches.skip(calls_before)?;
    let (started, mut is_copy) = (Instant::now(), !checked.summary.is_increment());
    loop {
        let FileBatch { mut calls, making_room, applied_calls, is_clearing, is_last } = batches.next_batch()?;
        is_copy |= is_clearing;
        // The note precedes the mark, so that a switch never sees the mark without it.
        let note = ReplicatorNote { is_slow_copy: is_copy && QUICK_MARK <= started.elapsed(), ..replayer.note };
        if is_last && note != replayer.note {
            replayer.leave_note(note).await?;
        }
        if is_last && staged.is_some() {
            calls.extend((1..=PIECES_MAX).map(|number| RedisCall::set_checkpoint(number, Bytes::new(), None)));
        }
        let advance = |checkpoint: &mut Checkpoint| match staged {
            Some(staged) if !is_last => set_staged(checkpoint, StagedFile { applied_calls, is_clearing, ..staged }),
            Some(_) | None => set_mark(checkpoint, checked, is_last),
        };
        let forget = |checkpoint: &mut Checkpoint| match staged {
            Some(_) => checkpoint.as_of_ms = None,
            None => set_mark(checkpoint, checked, false),
        };
        let mut committed = replayer.commit(calls.clone(), advance).await;
        if lacks_room(&committed) && !is_last {
            // The source had room because it has deleted keys that come later in the file. Both readers share a position.
            let position = file.stream_position()?;
            let mut rest = batches_of(replayer, file.try_clone()?, checked).await?;
            rest.skip(calls_before)?;
            for deletions in rest.into_deletions()?.chunks(BATCH_CALLS) {
                replayer.commit(deletions.to_vec(), forget).await?;
            }
            file.seek(SeekFrom::Start(position))?;
            committed = replayer.commit(calls.clone(), advance).await;
        }
        if lacks_room(&committed) && !making_room.is_empty() {
            say(
                "warning: the standby has no room for both versions of its keys, so readers miss some until they have arrived",
            );
            replayer.commit(making_room, forget).await?;
            committed = replayer.commit(calls, advance).await;
        }
        committed?;
        if is_last {
            return Ok(());
        }
        calls_before = applied_calls;
    }
}

fn lacks_room(committed: &Result<(), LoadError>) -> bool {
    matches!(committed, Err(LoadError::Cluster(error)) if error.has_code(code::MEMORY_FULL))
}

/// Records that the standby is at the mark of a file, or else on its way there.
fn set_mark(checkpoint: &mut Checkpoint, checked: &CheckedBackup, is_reached: bool) {
    let mark = checked.summary.mark.filter(|_| is_reached).map(|it| it.id);
    let revision = checked.highest_revision().0;
    checkpoint.position =
        Position::Standby(StandbyPosition { mark, revision, staged: None, ..position_of(checkpoint) });
    checkpoint.as_of_ms = is_reached.then_some(checked.summary.header.taken_at.0);
}
