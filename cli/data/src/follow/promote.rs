//! `steadfast cluster promote`: opens a cluster that follows another store, without asking that store.

use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::exit::Exit;
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_sys::clock::{Clock, SystemClock};

use super::checkpoint::{Checkpoint, Position};
use super::replayer::{FollowingCluster, Replayer};
use super::standby::apply_staged;

/// A Redis is taken for lost once the cluster is this far behind.
const LIVE_LAG_MS_MAX: u64 = 10_000;

pub(crate) async fn promote(globals: &GlobalCliOptions, is_forced: bool) -> Result<CliCommandResult, CliError> {
    let client = globals.build_client()?;
    let cluster = FollowingCluster::new(client.clone());
    let check_whole = |checkpoint: Option<&Checkpoint>| {
        if is_forced || checkpoint.is_some_and(|it| it.as_of_ms.is_some()) {
            return Ok(());
        }
        let what = "the cluster has no whole copy of its source".to_owned();
        let advice =
            "let the copy finish, if the source still runs; --force opens the cluster with the keys that it has"
                .to_owned();
        Err(CliError::Refused { what, advice })
    };
    let seen = cluster.checkpoint().await?;
    if seen.is_none() && !client.warnings().await?.iter().any(|it| it.code == "following") {
        let advice = "name a node of the standby with --endpoint".to_owned();
        return Err(CliError::Refused {
            what: "the cluster follows nothing, and takes writes already".to_owned(),
            advice,
        });
    }
    // A refusal must leave the replicator running.
    check_whole(seen.as_ref())?;
    if !is_forced && seen.as_ref().is_some_and(follows_live_redis) {
        let what = "the Redis that the cluster follows still runs, and its next writes would be lost".to_owned();
        let advice =
            "`steadfast follow URL --cut-over` loses none; if its writers have stopped, add --force".to_owned();
        return Err(CliError::Refused { what, advice });
    }
    let last = match cluster.take_to_end().await? {
        Some(replayer) => Some(finish_mark(replayer, is_forced).await?),
        None => None,
    };
    check_whole(last.as_ref())?;
    let revision = if let Some(Position::Standby(it)) = last.as_ref().map(|it| &it.position) { it.revision } else { 0 };
    cluster.end(revision).await?;
    let (source, as_of_ms) = last.map_or_else(|| ("another store".to_owned(), None), |it| (it.source, it.as_of_ms));
    Ok(CliCommandResult::Backup(BackupOutput::Opened { source, as_of_ms, paused_ms: None }))
}

fn follows_live_redis(checkpoint: &Checkpoint) -> bool {
    let is_current = checkpoint.as_of_ms.is_some_and(|at_ms| SystemClock.wall_ms() <= at_ms + LIVE_LAG_MS_MAX);
    matches!(checkpoint.position, Position::Redis(_)) && is_current && !checkpoint.is_ending
}

/// Applies the rest of a staged mark, and returns the last checkpoint.
async fn finish_mark(mut replayer: Replayer, is_forced: bool) -> Result<Checkpoint, CliError> {
    match apply_staged(&mut replayer).await {
        Ok(()) => Ok(replayer.checkpoint),
        Err(_) if is_forced => Ok(Checkpoint { as_of_ms: None, ..replayer.checkpoint }),
        Err(error) => Err(CliError::Failed {
            what: format!("the standby cannot apply the rest of its last mark: {error}"),
            state: "its stream has ended, and it takes no writes yet".to_owned(),
            advice: "give its nodes the other cluster's memory and limits, and repeat the command; --force opens it \
                     with a part of that mark"
                .to_owned(),
            exit: Exit::Unexpected,
        }),
    }
}
