//! `steadfast cluster promote`: opens a cluster that follows another store, without asking that store.

use steadfast_backup::checkpoint::{Checkpoint, Position};
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::exit::Exit;
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;

use super::replayer::Replayer;
use super::standby::apply_staged;
use crate::environment::{build_client, say};
use crate::load::cluster::TargetCluster;

pub(crate) async fn promote(globals: &GlobalCliOptions, is_forced: bool) -> Result<CliCommandResult, CliError> {
    let client = build_client(globals)?;
    let cluster = TargetCluster::new(client.clone());
    let warnings = client.warnings().await?;
    if warnings.iter().any(|it| it.code == "restore-unfinished") {
        let what = "the cluster follows nothing, but has a part of a backup, and waits for the rest".to_owned();
        return Err(CliError::Refused {
            what,
            advice: "repeat that restore, or run `steadfast restore --abandon`".to_owned(),
        });
    }
    if cluster.checkpoint().await?.is_none() && !warnings.iter().any(|it| it.code == "following") {
        return Err(CliError::Refused {
            what: "the cluster follows nothing, and takes writes already".to_owned(),
            advice: "if an interrupted promotion has opened it, nothing is left to do; otherwise name a node of the standby with --endpoint".to_owned(),
        });
    }
    // A refusal must leave the replicator running.
    let check = |checkpoint: Option<&Checkpoint>| if is_forced { Ok(()) } else { check_nothing_is_lost(checkpoint) };
    let last = match cluster.take_to_end(true, check).await? {
        Some(replayer) => Some(finish_mark(replayer, is_forced).await?),
        None => None,
    };
    let revision = if let Some(Position::Standby(it)) = last.as_ref().map(|it| &it.position) { it.revision } else { 0 };
    cluster.end(revision).await.map_err(|error| CliError::Failed {
        what: format!("the promotion was interrupted: {error}"),
        state: "the cluster keeps its copy and gets no more changes; it may take writes already".to_owned(),
        advice: "repeat the command".to_owned(),
        exit: error.exit(),
    })?;
    let (source, as_of_ms) = last.map_or_else(|| ("another store".to_owned(), None), |it| (it.source, it.as_of_ms));
    Ok(CliCommandResult::Backup(BackupOutput::Opened { source, as_of_ms, paused_ms: None }))
}

/// Refuses to lose more than a standby always does, which is the writes after its last mark.
fn check_nothing_is_lost(checkpoint: Option<&Checkpoint>) -> Result<(), CliError> {
    let (what, advice) = match checkpoint {
        Some(Checkpoint { as_of_ms: Some(_), position: Position::Standby(_), .. }) => return Ok(()),
        Some(Checkpoint { as_of_ms: Some(_), position: Position::Redis(_), source, .. }) => (
            format!("{source} may have writes that the cluster lacks, and may take more; the cluster takes none"),
            format!(
                "`steadfast follow {source} --cut-over` loses none; if that Redis is gone or its writers have stopped, add --force"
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

/// Applies the rest of a staged mark, and returns the last checkpoint.
async fn finish_mark(mut replayer: Replayer, is_forced: bool) -> Result<Checkpoint, CliError> {
    let Err(error) = apply_staged(&mut replayer).await else { return Ok(replayer.checkpoint) };
    let what = format!("the standby cannot apply the rest of its last mark: {error}");
    if is_forced && error.is_lasting() {
        say(&format!("warning: {what}"));
        return Ok(Checkpoint { as_of_ms: None, ..replayer.checkpoint });
    }
    let advice = if error.is_lasting() {
        "give its nodes the other cluster's memory and limits, and repeat the command; --force opens it with a part of that mark"
    } else {
        "repeat the command"
    };
    let state = "its stream has ended, and it takes no writes yet".to_owned();
    Err(CliError::Failed { what, state, advice: advice.to_owned(), exit: Exit::Unexpected })
}
