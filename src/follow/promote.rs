//! `steadfast cluster promote`: opens a cluster that follows another store, without asking that store.

use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;

use super::checkpoint::{Checkpoint, Position};
use super::replayer::FollowingCluster;
use super::standby::apply_staged;

pub(crate) async fn promote(globals: &GlobalCliOptions, is_forced: bool) -> Result<CliCommandResult, CliError> {
    let client = globals.build_client()?;
    let cluster = FollowingCluster::new(client.clone());
    let check_whole = |checkpoint: Option<&Checkpoint>| {
        let what = "the cluster has no whole copy of its source".to_owned();
        let advice =
            "let the copy finish, if the source still runs; --force opens the cluster with the keys that it has"
                .to_owned();
        (is_forced || checkpoint.is_some_and(|it| it.as_of_ms.is_some()))
            .then_some(())
            .ok_or(CliError::Refused { what, advice })
    };
    let seen = cluster.checkpoint().await?;
    if seen.is_none() && !client.warnings().await?.iter().any(|it| it.code == "following") {
        let advice = "name a node of the standby with --endpoint".to_owned();
        return Err(CliError::Refused {
            what: "the cluster follows nothing, and takes writes already".to_owned(),
            advice,
        });
    }
    // A refusal must leave the follower running.
    check_whole(seen.as_ref())?;
    let mut taken = cluster.take_to_end().await?;
    if let Some(replayer) = &mut taken {
        apply_staged(replayer).await?;
    }
    let last = taken.map(|it| it.checkpoint);
    check_whole(last.as_ref())?;
    let revision = if let Some(Position::Standby(it)) = last.as_ref().map(|it| &it.position) { it.revision } else { 0 };
    cluster.end(revision).await?;
    let (source, as_of_ms) = last.map_or_else(|| ("another store".to_owned(), None), |it| (it.source, it.as_of_ms));
    Ok(CliCommandResult::Backup(BackupOutput::Opened { source, as_of_ms, paused_ms: None }))
}
