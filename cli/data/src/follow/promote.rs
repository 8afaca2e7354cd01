//! `steadfast cluster promote`: opens a cluster that follows another store, without asking that store.

use std::time::Duration;
use steadfast_cli::command::redis_source::as_argument;
use steadfast_client::Client;
use steadfast_state::keyspace::checkpoints::PROMOTION_CHECKPOINT;

use steadfast_backup::checkpoint::{Checkpoint, Position, ReplicatorNote};
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_client::exit::Exit;

use super::handover::successor_in;
use super::replayer::{Ending, Replayer, TAKING_OVER};
use super::standby::apply_staged;
use crate::environment::{build_client, say, wall_ms};
use crate::load::cluster::TargetCluster;

/// How long a mark may take to arrive. It is also the usual time between two.
const MARK_TIME: Duration = Duration::from_secs(3);
/// A source that has given no mark for so long is not waited for.
const SILENT_SOURCE_MS: u64 = 60_000;

pub(crate) async fn promote(globals: &GlobalCliOptions, is_forced: bool) -> Result<CliCommandResult, CliError> {
    let client = build_client(globals)?;
    let cluster = TargetCluster::new(client.clone());
    cluster.check_release().await?;
    let warnings = client.warnings().await?;
    if warnings.iter().any(|it| it.code == "restore-unfinished") {
        let what = "the cluster follows nothing, but has a part of a backup, and waits for the rest".to_owned();
        return Err(CliError::Refused {
            what,
            advice: "repeat that restore, or run `steadfast restore --abandon`".to_owned(),
        });
    }
    let seen = cluster.checkpoint().await?;
    if seen.is_none() && !warnings.iter().any(|it| it.code == "following") {
        return Err(CliError::Refused {
            what: "the cluster follows nothing, and takes writes already".to_owned(),
            advice: "if an interrupted promotion has opened it, nothing is left to do; otherwise name a node of the standby with --endpoint".to_owned(),
        });
    }
    let ending_holder = seen.as_ref().filter(|it| it.is_ending).map(|it| it.holder);
    let settled = if is_forced { None } else { wait_for_source(&client, &cluster, seen, globals.quiet).await? };
    // A refusal must leave the replicator running.
    let check = |checkpoint: Option<&Checkpoint>| {
        if !is_forced && checkpoint.is_some_and(|it| it.is_ending && Some(it.holder) != ending_holder) {
            return Err(CliError::Refused {
                what: "another command has just begun to open the cluster".to_owned(),
                advice:
                    "if `steadfast cluster status` still shows it following once that has ended, repeat the command"
                        .to_owned(),
            });
        }
        let is_settled = checkpoint.zip(settled.as_ref()).is_some_and(|(now, settled)| now.position == *settled);
        if is_forced || is_settled { Ok(()) } else { check_nothing_is_lost(checkpoint) }
    };
    let (ended, last) = match cluster.take_to_end(Ending::Promotion, check).await? {
        Some(mut replayer) => {
            let as_of_ms = finish_mark(&mut replayer, is_forced).await?;
            (replayer.end().await, Some((replayer.checkpoint.source, as_of_ms)))
        }
        None => (cluster.end(0).await, None),
    };
    ended.map_err(|error| CliError::Failed {
        what: format!("the promotion was interrupted: {error}"),
        state: "the cluster keeps its copy and gets no more changes; it may take writes already".to_owned(),
        advice: "repeat the command".to_owned(),
        exit: error.exit(),
    })?;
    let (source, as_of_ms) = last.unwrap_or_else(|| ("another store".to_owned(), None));
    Ok(CliCommandResult::Backup(BackupOutput::Opened { source, as_of_ms, paused_ms: None }))
}

/// Gets from the source what can still be had. Returns the position at which a followed Redis is known to have ended.
async fn wait_for_source(
    client: &Client,
    cluster: &TargetCluster,
    seen: Option<Checkpoint>,
    quiet: bool,
) -> Result<Option<Position>, CliError> {
    let marker = cluster.read_checkpoint(PROMOTION_CHECKPOINT).await?.stored;
    if let Some(successor) = successor_in(&marker).filter(|_| seen.as_ref().is_none_or(|it| it.is_ending))
        && client.cluster_id().await?.as_deref() != Some(successor)
    {
        return Err(CliError::Refused {
            what: format!("the cluster has begun to hand over to cluster {successor}, which may take writes already"),
            advice: "repeat the cut-over; if that cluster is gone, add --force".to_owned(),
        });
    }
    if marker == TAKING_OVER {
        return Err(CliError::Refused {
            what: "a cut-over has closed the source, and has yet to bring its last writes".to_owned(),
            advice: "let it end, or repeat it; if the source is gone, add --force".to_owned(),
        });
    }
    let Some(seen) = seen.filter(|it| it.as_of_ms.is_some()) else { return Ok(None) };
    if seen.is_ending {
        // An earlier promotion has passed its checks.
        return Ok((!marker.is_empty()).then_some(seen.position));
    }
    if !cluster.has_live_replicator(&seen).await? {
        return Ok(None);
    }
    let note = cluster.note_of(&seen).await?;
    if let Position::Standby(_) = seen.position {
        wait_for_last_writes(cluster, seen, note, quiet).await?;
        return Ok(None);
    }
    Ok(note.is_source_gone.then_some(seen.position))
}

/// Waits for the marks that are on their way. Only the second from now was certainly set after this command began, and
/// so shows that the source still serves.
async fn wait_for_last_writes(
    cluster: &TargetCluster,
    mut seen: Checkpoint,
    note: ReplicatorNote,
    quiet: bool,
) -> Result<(), CliError> {
    if seen.as_of_ms.is_some_and(|at_ms| at_ms.saturating_add(SILENT_SOURCE_MS) < wall_ms()) {
        return Ok(());
    }
    if !quiet {
        say("waiting for the stream to bring the source's last writes; --force does not wait");
    }
    let time = note.mark_interval_ms.map_or(MARK_TIME, Duration::from_millis) + MARK_TIME;
    for _ in 0..2 {
        let Some(next) = cluster.wait_for_mark(&seen, time).await? else { return Ok(()) };
        seen = next;
    }
    Err(CliError::Refused {
        what: format!("{} still runs and sends its changes, so both clusters would take writes", seen.source),
        advice: "`steadfast stream --to STANDBY --cut-over` closes it first, and loses nothing; --force leaves it open"
            .to_owned(),
    })
}

/// Refuses to lose more than a standby always does, which is the writes after its last mark.
fn check_nothing_is_lost(checkpoint: Option<&Checkpoint>) -> Result<(), CliError> {
    let (what, advice) = match checkpoint {
        Some(Checkpoint { as_of_ms: Some(_), position: Position::Standby(_), .. }) => return Ok(()),
        Some(Checkpoint { as_of_ms: Some(_), position: Position::Redis(_), source, .. }) => (
            format!("{source} may have writes that the cluster lacks, and may take more; the cluster takes none"),
            format!(
                "`steadfast follow {} --cut-over` loses none; if that Redis is gone or its writers have stopped, add --force",
                as_argument(source)
            ),
        ),
        Some(_) | None => (
            "the cluster has no whole copy of its source, and takes no writes".to_owned(),
            "let the copy finish, if the source still runs; --force opens the cluster with the keys that it has"
                .to_owned(),
        ),
    };
    Err(CliError::Refused { what, advice })
}

/// Applies the rest of a staged mark, and returns the instant of the cluster's data, if it is of one.
async fn finish_mark(replayer: &mut Replayer, is_forced: bool) -> Result<Option<u64>, CliError> {
    let Err(error) = apply_staged(replayer).await else { return Ok(replayer.checkpoint.as_of_ms) };
    let what = format!("the standby cannot apply the rest of its last mark: {error}");
    if is_forced && error.is_lasting() {
        say(&format!("warning: {what}"));
        return Ok(None);
    }
    let advice = if error.is_lasting() {
        "give its nodes the other cluster's memory and limits, and repeat the command; --force opens it with a part of that mark"
    } else {
        "repeat the command"
    };
    let state = "its stream has ended, and it takes no writes yet".to_owned();
    Err(CliError::Failed { what, state, advice: advice.to_owned(), exit: Exit::Unexpected })
}
