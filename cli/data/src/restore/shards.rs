//! Splits the shards of an empty cluster before a restore, if their nodes alone cannot hold the backup.
//!
//! Automatic shards are placed by their bytes, so empty ones would stay together. They are therefore fixed until the
//! keys are in, which spreads them by their number.

use std::time::Duration;

use steadfast_cli::command::CliError;
use steadfast_cli::command::change::run_change_to_its_end;
use steadfast_client::Client;
use steadfast_client::api::backup::RestoreTarget;
use steadfast_client::api::membership::Kind;
use steadfast_client::membership::Change;
use steadfast_codec::limits;
use tokio::time::{Instant, sleep};

use super::AnalysedBackup;

pub(super) const NOTE: &str = "the shards are split first, so that all nodes get a part of the backup";
pub(super) const ADVICE: &str = "they stay fixed until this restore, or a repeat of it, has ended";
const REASON: &str = "a restore spreads its keys over the nodes";
/// With so many shards for each node, the nodes' parts differ by a sixth at most.
const SHARDS_PER_NODE: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// When no empty replica has moved for so long, none will.
const SETTLED_TIME: Duration = Duration::from_secs(5);

/// Whether the shards are automatic, and the backup fits into all nodes together but not into those that have shards.
/// So it is, too, if an interrupted restore has left them fixed.
pub(super) async fn need_splits(
    client: &Client,
    backup: &AnalysedBackup,
    target: &RestoreTarget,
) -> Result<bool, CliError> {
    if target.obstacle.is_some() {
        return Ok(false);
    }
    if !client.has_auto_shards().await? {
        let last_fixing = client.operations().await?.into_iter().rfind(|it| it.kind == Kind::FixedShards);
        return Ok(last_fixing.is_some_and(|it| it.reason.as_deref() == Some(REASON)));
    }
    let shares = backup.footprint.shares(target);
    let bytes_max = shares.iter().map(|share| share.bytes_max).fold(0, u64::saturating_add);
    Ok(shares.iter().any(|it| it.bytes_max < it.bytes) && shares.iter().map(|it| it.bytes).sum::<u64>() < bytes_max)
}

/// Splits and spreads the shards. Returns the cluster as it is then.
pub(super) async fn split_and_spread(
    client: &Client,
    backup: &AnalysedBackup,
    mut target: RestoreTarget,
) -> Result<RestoreTarget, CliError> {
    let wanted = (SHARDS_PER_NODE * target.memory_limits.len()).min(limits::SHARDS_MAX as usize / 2);
    while target.routing.shards.len() < wanted {
        for shard in &target.routing.shards {
            run_change_to_its_end(client, &Change::Split { shard: shard.id }, REASON).await?;
        }
        target.routing = client.routing_table().await?;
    }
    run_change_to_its_end(client, &Change::Sharding { auto: false }, REASON).await?;
    let mut changed_at = Instant::now();
    while changed_at.elapsed() < SETTLED_TIME {
        sleep(POLL_INTERVAL).await;
        let later = RestoreTarget { routing: client.routing_table().await?, ..target.clone() };
        if backup.footprint.shares(&later) != backup.footprint.shares(&target) {
            changed_at = Instant::now();
        }
        target = later;
    }
    Ok(target)
}

pub(super) async fn make_automatic_again(client: &Client) -> Result<(), CliError> {
    client.begin(&Change::Sharding { auto: true }, None, Some("the restore has ended")).await?;
    Ok(())
}
