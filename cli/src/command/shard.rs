//! `steadfast shard`, and the commands below it.

use indicatif::ProgressBar;
use steadfast_client::Client;
use steadfast_client::api::health::ShardSummary;
use steadfast_client::api::problem::code;
use steadfast_client::membership::Change;

use super::args::{parse_node_id, parse_shard_id};
use super::change::AwaitedChangeFlags;
use super::cluster::survey::survey_cluster;
use super::error::CliError;
use crate::output::CliCommandResult;

pub(super) const HELP: &str = "\
Inspects, splits and merges shards, transfers leadership, and takes snapshots.

Examples:
  steadfast shard list
  steadfast shard show 1                        the state of each replica
  steadfast shard split 1 --wait
  steadfast shard transfer-leader 1 --to 2
  steadfast shard snapshot 1

Keys are hashed to shards. Each shard has replicas on several nodes, one of which is the leader.
Shard 0 holds the cluster map and no keys.";

const LIST_HELP: &str = "\
Lists the shards with their leader, voters, size and slots.

Examples:
  steadfast shard list
  steadfast shard list -o json

Queries each node's local view, so it works with nodes down and without a quorum.";

const SHOW_HELP: &str = "\
Shows the replicas of a shard, as reported by each node.

Examples:
  steadfast shard show 1
  steadfast shard show s1 -o json

Works with nodes down and without a quorum. Exits with 3 if the shard does not exist.";

const SPLIT_HELP: &str = "\
Splits a shard into two of about the same size, on the same nodes, while the cluster serves.

Examples:
  steadfast shard split 1 --dry-run             the slots of the two new shards
  steadfast shard split 1 --wait

The shard ends, and the new ones get new IDs. All its nodes must be up. Its requests wait for a moment,
and none fails. With `steadfast cluster shards auto`, the cluster does this by itself, and merges shards
that fit into one after an hour.";

const MERGE_HELP: &str = "\
Merges two shards into one, while the cluster serves. Their slots must be adjacent.

Examples:
  steadfast shard list                          shows the slots
  steadfast shard merge 1 2 --dry-run
  steadfast shard merge 1 2 --wait

Replicas first move until both shards are on the same nodes. Then both end, and the new shard gets a
new ID. With `steadfast cluster shards auto`, the cluster does this by itself.";

const SNAPSHOT_HELP: &str = "\
Snapshots a shard at one node, and erases deleted and overwritten values from that node's files.

Examples:
  steadfast shard snapshot 1
  steadfast shard snapshot 1 --endpoint http://127.0.0.1:7302     that node's replica

The node's shards share a log, so all of them take snapshots. Returns once that log is erased. Nodes
also do this once a day, and snapshot as their log grows.";

const TRANSFER_LEADER_HELP: &str = "\
Transfers a shard's leadership to a node.

Examples:
  steadfast shard transfer-leader 1 --to 2
  steadfast shard transfer-leader s1 --to n2

The node must be a voter of the shard, up, and caught up; otherwise nothing changes and the exit
code is 9. No acknowledged write is lost. Leadership may later return to the shard's preferred
leader.";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum ShardSubcommand {
    /// List the shards
    #[command(long_about = LIST_HELP)]
    List,
    /// Show the replicas of a shard
    #[command(long_about = SHOW_HELP)]
    Show(ShardIdCliArg),
    /// Split a shard in two
    #[command(long_about = SPLIT_HELP)]
    Split {
        #[command(flatten)]
        shard: ShardIdCliArg,
        #[command(flatten)]
        flags: AwaitedChangeFlags,
    },
    /// Merge two shards whose slots are adjacent
    #[command(long_about = MERGE_HELP)]
    Merge {
        #[command(flatten)]
        shard: ShardIdCliArg,
        /// ID of its neighbour
        #[arg(value_name = "ID", value_parser = parse_shard_id)]
        other: u32,
        #[command(flatten)]
        flags: AwaitedChangeFlags,
    },
    /// Transfer a shard's leadership to a node
    #[command(long_about = TRANSFER_LEADER_HELP)]
    TransferLeader {
        #[command(flatten)]
        shard: ShardIdCliArg,
        /// ID of the new leader
        #[arg(long, value_name = "NODE", value_parser = parse_node_id)]
        to: u32,
    },
    /// Snapshot a shard, and erase deleted values from the node's files
    #[command(long_about = SNAPSHOT_HELP)]
    Snapshot {
        #[command(flatten)]
        shard: ShardIdCliArg,
        /// Take only this shard's snapshot, and erase nothing
        #[arg(long)]
        no_erase: bool,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub struct ShardIdCliArg {
    /// Shard ID
    #[arg(value_name = "ID", value_parser = parse_shard_id)]
    id: u32,
}

impl ShardSubcommand {
    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<CliCommandResult, CliError> {
        Ok(match self {
            Self::List => CliCommandResult::Shards(fetch_shard_report(client).await?),
            Self::Show(ShardIdCliArg { id }) => {
                let shards = fetch_shard_report(client).await?;
                let known = shards.iter().map(|shard| format!("s{}", shard.id)).collect();
                let shard = shards.into_iter().find(|shard| shard.id == id);
                CliCommandResult::Shard(shard.ok_or(CliError::NoSuchShard { shard: id, known })?)
            }
            Self::Split { shard, flags } => {
                flags.plan_and_execute(Change::Split { shard: shard.id }, client, quiet).await?
            }
            Self::Merge { shard, other, flags } => {
                flags.plan_and_execute(Change::Merge { shards: [shard.id, other] }, client, quiet).await?
            }
            Self::TransferLeader { shard, to } => {
                CliCommandResult::LeaderTransferred(client.transfer_leader(shard.id, to).await?)
            }
            Self::Snapshot { shard, no_erase } => {
                let line = if quiet { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
                let show = |progress: &str| line.set_message(progress.to_owned());
                let taken = if no_erase {
                    client.snapshot_with_progress(shard.id, show).await
                } else {
                    client.snapshot_and_erase(shard.id, show).await
                };
                line.finish_and_clear();
                if taken.as_ref().is_err_and(|error| error.has_code(code::UNKNOWN_PARAMETER)) {
                    return Err(CliError::Refused {
                        what: "the node runs an earlier release, which cannot erase deleted values".to_owned(),
                        advice: "upgrade it, or add --no-erase for the snapshot alone".to_owned(),
                    });
                }
                CliCommandResult::Snapshotted(taken?)
            }
        })
    }
}

/// Fails if no shard is reported: every cluster has some.
async fn fetch_shard_report(client: &Client) -> Result<Vec<ShardSummary>, CliError> {
    let report = survey_cluster(client).await?;
    if report.shards.is_empty() {
        return Err(CliError::NoShardsReported { headline: report.headline() });
    }
    Ok(report.shards)
}
