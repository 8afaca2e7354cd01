//! `steadfast shard`, and the commands below it.

use super::CommandError;
use super::cluster::report::Report;
use super::cluster::survey::survey;
use crate::client::Client;
use crate::output::Output;

/// The long help text.
pub(super) const HELP: &str = "\
Looks at single shards, moves their leaders, snapshots them.

Examples:
  steadfast shard list
  steadfast shard show 1                        each replica by its own word
  steadfast shard transfer-leader 1 --to 2
  steadfast shard snapshot 1

Keys are spread over shards by their names. Each shard has replicas on several nodes, one of which
leads; shard 0 keeps the map of the cluster, and no keys.";

/// The commands about single shards.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Shard {
    /// List the shards
    #[command(long_about = LIST_HELP)]
    List(List),
    /// Show the replicas of a shard
    #[command(long_about = SHOW_HELP)]
    Show(Show),
    /// Make a node lead a shard
    #[command(long_about = TRANSFER_LEADER_HELP)]
    TransferLeader(TransferLeader),
    /// Snapshot a shard now, so that its log can be freed
    #[command(long_about = SNAPSHOT_HELP)]
    Snapshot(Snapshot),
}

impl Shard {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        match self {
            Self::List(command) => command.run(client).await,
            Self::Show(command) => command.run(client).await,
            Self::TransferLeader(command) => command.run(client).await,
            Self::Snapshot(command) => command.run(client).await,
        }
    }
}

/// Asks the nodes about their shards. No shards is no answer: every cluster has some.
async fn shards(client: &Client) -> Result<Report, CommandError> {
    let report = survey(client).await?;
    if report.shards.is_empty() {
        return Err(CommandError::Unseen { headline: report.headline() });
    }
    Ok(report)
}

/// Reads a shard's number, with or without the `s` that tables print before it.
fn shard_id(text: &str) -> Result<u32, String> {
    numbered(text, 's').ok_or_else(|| "a shard is a number, such as 1 or s1".to_owned())
}

/// Reads a node's number, with or without the `n` that tables print before it.
pub(in crate::command) fn node_id(text: &str) -> Result<u32, String> {
    numbered(text, 'n').ok_or_else(|| "a node is a number, such as 2 or n2".to_owned())
}

fn numbered(text: &str, prefix: char) -> Option<u32> {
    let digits = text.strip_prefix(prefix).unwrap_or(text);
    digits.parse().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The long help text.
const LIST_HELP: &str = "\
Lists the shards: who leads each, who votes, and what it holds.

Examples:
  steadfast shard list
  steadfast shard list -o json

Asks every node for what it knows by itself: it works while nodes are down and without a majority.";

/// Lists the shards.
#[derive(Clone, Debug, clap::Args)]
pub struct List {}

impl List {
    /// Runs the command.
    async fn run(self, client: &Client) -> Result<Output, CommandError> {
        Ok(Output::Shards(shards(client).await?.shards))
    }
}

/// The long help text.
const SHOW_HELP: &str = "\
Shows the replicas of a shard, each by its own word.

Examples:
  steadfast shard show 1
  steadfast shard show s1 -o json

It works while nodes are down and without a majority. Exits with 3 if there is no such shard.";

/// Shows the replicas of a shard.
#[derive(Clone, Debug, clap::Args)]
pub struct Show {
    /// The shard's number
    #[arg(value_name = "ID", value_parser = shard_id)]
    shard: u32,
}

impl Show {
    /// Runs the command.
    async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let mut report = shards(client).await?;
        let known = report.shards.iter().map(|shard| format!("s{}", shard.id)).collect();
        report.shards.retain(|shard| shard.id == self.shard);
        match report.shards.pop() {
            Some(shard) => Ok(Output::Shard(shard)),
            None => Err(CommandError::NoSuchShard { shard: self.shard, known }),
        }
    }
}

/// The long help text.
const SNAPSHOT_HELP: &str = "\
Snapshots a shard now, so that its log can be freed.

Examples:
  steadfast shard snapshot 1
  steadfast shard snapshot 1 --endpoint http://127.0.0.1:7302     that node's replica

Nodes snapshot by themselves as their log grows; this is for those who cannot wait. It returns once
the snapshot is durable.";

/// Snapshots a shard.
#[derive(Clone, Debug, clap::Args)]
pub struct Snapshot {
    /// The shard's number
    #[arg(value_name = "ID", value_parser = shard_id)]
    shard: u32,
}

impl Snapshot {
    /// Runs the command.
    async fn run(self, client: &Client) -> Result<Output, CommandError> {
        Ok(Output::Snapshotted(client.snapshot(self.shard).await?))
    }
}

/// The long help text.
const TRANSFER_LEADER_HELP: &str = "\
Makes a node lead a shard.

Examples:
  steadfast shard transfer-leader 1 --to 2
  steadfast shard transfer-leader s1 --to n2

The node must be a voter of the shard, up, and caught up; else nothing changes, and the command exits
with 9. Its present leader hands over and nothing that was acknowledged is lost. A shard's preferred
leader may take it back after a while.";

/// Makes a node lead a shard.
#[derive(Clone, Debug, clap::Args)]
pub struct TransferLeader {
    /// The shard's number
    #[arg(value_name = "ID", value_parser = shard_id)]
    shard: u32,

    /// The number of the node that shall lead it
    #[arg(long, value_name = "NODE", value_parser = node_id)]
    to: u32,
}

impl TransferLeader {
    /// Runs the command.
    async fn run(self, client: &Client) -> Result<Output, CommandError> {
        Ok(Output::Transferred(client.transfer_leader(self.shard, self.to).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_may_have_the_letter_that_tables_print() {
        assert_eq!((shard_id("1"), shard_id("s1")), (Ok(1), Ok(1)));
        assert_eq!((node_id("2"), node_id("n2")), (Ok(2), Ok(2)));
        for bad in ["", "s", "n1", "ss1", "-1", "+1", "1.0", "0x1", "4294967296", "\u{661}"] {
            assert!(shard_id(bad).is_err(), "{bad}");
        }
        assert!(node_id("s2").is_err());
    }
}
