//! `steadfast cluster` and its subcommands

use std::path::PathBuf;

use steadfast_client::api::cluster::{InitRequest, POLICIES, REPLICAS_DEFAULT, ShardCount, Warning};
use steadfast_client::api::health::{ClusterReport, survey_until_settled};
use steadfast_client::api::membership::State;
use steadfast_client::membership::Change;
use steadfast_client::{Client, ClientError};

use self::survey::survey_cluster;
use super::change::{AwaitedChangeFlags, wait_for_operation};
use super::error::CliError;
use super::stderr::print_stderr;
use crate::output::CliCommandResult;
use crate::output::membership::MembershipCliOutput;

pub mod survey;
mod wait;

pub(super) const HELP: &str = "\
Bootstraps or inspects a cluster.

Examples:
  steadfast cluster init --node 127.0.0.1:7401 --node 127.0.0.1:7402 --node 127.0.0.1:7403
  steadfast cluster status                      health summary, nodes and shards
  steadfast cluster topology                    the leader of each shard
  steadfast cluster wait --for healthy
  steadfast cluster eviction allkeys-lfu        evict keys when nodes are full
  steadfast cluster history                     operations and their progress

Inspection works with nodes down and without a quorum: each node reports its local view.";

/// The commands about the whole cluster.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum ClusterSubcommand {
    /// Bootstrap a cluster from running, uninitialised nodes
    #[command(long_about = INIT_HELP)]
    Init {
        /// A node's peer address, HOST:PORT, as in its --advertise-peer; repeat for each node
        #[arg(long = "node", value_name = "PEER_HOST:PORT", required = true, num_args = 1..)]
        nodes: Vec<String>,
        /// A fixed number of data shards. By default the cluster begins with one, which is fastest, and splits it as data
        /// and nodes are added
        #[arg(long, value_name = "COUNT", default_value_t, hide_default_value = true)]
        shards: ShardCount,
        /// Replicas per shard: odd, and at most the number of nodes unless there is only one
        #[arg(long, value_name = "COUNT", default_value_t = REPLICAS_DEFAULT)]
        replicas: u32,
        /// Eviction policy; see `steadfast cluster eviction`
        #[arg(long, value_name = "POLICY", value_parser = POLICIES, hide_possible_values = true)]
        eviction: Option<String>,
    },
    /// Show cluster health, running operations, nodes and shards
    #[command(long_about = STATUS_HELP)]
    Status,
    /// Show the leader and followers of each shard
    #[command(long_about = TOPOLOGY_HELP)]
    Topology,
    /// Show administrative operations and their progress, or wait for them
    #[command(long_about = HISTORY_HELP)]
    History {
        /// The operation to show
        #[arg(value_name = "ID")]
        operation: Option<u64>,
        /// Wait for the operation, or for all, and show progress; Ctrl-C only stops waiting
        #[arg(long)]
        wait: bool,
    },
    /// Show or set the eviction policy
    #[command(long_about = EVICTION_HELP)]
    Eviction {
        /// The policy to set
        #[arg(value_parser = POLICIES)]
        policy: Option<String>,
    },
    /// Change how many replicas each shard has
    #[command(long_about = REPLICAS_HELP)]
    Replicas {
        /// Odd, at least 3, and at most the number of nodes
        count: u16,
        #[command(flatten)]
        flags: AwaitedChangeFlags,
    },
    /// Let shards split and merge by themselves, or keep them as they are
    #[command(long_about = SHARDS_HELP)]
    Shards {
        /// Whether the cluster chooses its shards
        #[arg(value_parser = ["auto", "fixed"])]
        mode: String,
        #[command(flatten)]
        flags: AwaitedChangeFlags,
    },
    /// End an upgrade that was held open; nodes can then no longer go back
    #[command(long_about = FINISH_UPGRADE_HELP)]
    FinishUpgrade,
    /// Make a working cluster from the survivors of a lost majority
    #[command(long_about = RECOVER_HELP)]
    Recover(RecoverCliArgs),
    /// Open a standby to writes, at the last mark that it has whole
    #[command(long_about = PROMOTE_HELP)]
    Promote {
        /// Open it even if it has no whole copy, or follows a Redis, whose last writes may be missing
        #[arg(long)]
        force: bool,
    },
    /// Wait until the cluster is healthy, or every shard has a leader
    #[command(long_about = wait::HELP)]
    Wait(wait::ClusterWaitCliArgs),
}

impl ClusterSubcommand {
    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<CliCommandResult, CliError> {
        match self {
            Self::Init { nodes, shards, replicas, eviction: policy } => {
                let count = nodes.len();
                let answer = client.init(&InitRequest { nodes, shards, replicas }).await?;
                if policy.is_some() {
                    get_or_set_eviction(client, policy, quiet).await?;
                }
                Ok(CliCommandResult::Bootstrapped { answer, count })
            }
            Self::Status => Ok(CliCommandResult::Status(survey_settled_cluster(client).await?)),
            Self::Topology => Ok(CliCommandResult::Topology(survey_cluster(client).await?)),
            Self::History { operation, wait } => show_membership_history(client, operation, wait, quiet).await,
            Self::Eviction { policy } => get_or_set_eviction(client, policy, quiet).await,
            Self::Replicas { count, flags } => flags.plan_and_execute(Change::Replicas { count }, client, quiet).await,
            Self::Shards { mode, flags } => {
                flags.plan_and_execute(Change::Sharding { auto: mode == "auto" }, client, quiet).await
            }
            Self::FinishUpgrade => Ok(CliCommandResult::UpgradeFinished(client.finish_upgrade().await?)),
            Self::Recover(_) | Self::Promote { .. } => {
                unreachable!("the program runs it itself, with the state machine")
            }
            Self::Wait(command) => Ok(command.run(client, quiet).await?),
        }
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct RecoverCliArgs {
    /// The data directory of a stopped survivor; repeat for others. Only the first is changed
    #[arg(long, value_name = "DIR", required = true)]
    pub data: Vec<PathBuf>,

    #[command(flatten)]
    pub stop_before: super::stop_before::StopBeforeFlag,

    /// Show what would be kept and what may be lost, and change nothing
    #[arg(long, conflicts_with = "confirm")]
    pub plan: bool,

    /// The cluster's id, or its first 8 digits, instead of typing it at the prompt
    #[arg(long, value_name = "CLUSTER")]
    pub confirm: Option<String>,

    /// Go on although something that cannot be identified answers at a node's address
    #[arg(long)]
    pub assume_lost: bool,

    /// Take the node's memory limit from this settings file or the environment, as `start` does [default: its last limit]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Go on although the node would get more data than its memory_max
    #[arg(long)]
    pub allow_eviction: bool,
}

const PROMOTE_HELP: &str = "\
Ends the stream to a standby, and opens the standby to writes.

Examples:
  steadfast cluster promote --endpoint standby1:7301

The standby then has the other cluster's data as of one instant, its last mark, which the output names.
Later writes are lost, and so are sessions, locks and ephemeral keys. Nothing stops the other cluster from
taking writes: see to that first. It also opens a cluster that follows a Redis which is gone.";

const RECOVER_HELP: &str = "\
Makes a working cluster from the survivors of a majority that is lost for good. Writes that reached
only the lost nodes are gone. If any lost disk is still readable, start its node instead.

Examples:
  steadfast cluster recover --data /var/lib/steadfast/data --plan
  steadfast cluster recover --data /var/lib/steadfast/data
  steadfast cluster recover --data ./n1 --data ./copy-of-n4          from two survivors of five

Stop all survivors first, and run it as the user that owns the directory. The first directory becomes
the only node of a new cluster, with the most advanced copy of each shard. Start it as before, and add
new nodes with `steadfast node add`. Revisions are raised, sessions end, and old nodes are refused.

It refuses while any node of the cluster answers at its address. Of a damaged log it keeps what precedes
the damage, and the plan says what is lost.";

const REPLICAS_HELP: &str = "\
Changes how many replicas each shard has, while the cluster serves. Three survive the loss of one node,
and five that of two, but each write then costs more.

Examples:
  steadfast cluster replicas 5 --dry-run
  steadfast cluster replicas 5 --wait";

const SHARDS_HELP: &str = "\
Chooses whether shards split and merge by themselves. With `auto`, the cluster keeps as few shards as
fit on its nodes, which is fastest. With `fixed`, they change only by `steadfast shard split` and
`steadfast shard merge`.

Examples:
  steadfast cluster shards auto --wait          returns once the shards that fit into one are merged
  steadfast cluster shards fixed

The cluster serves throughout.";

const FINISH_UPGRADE_HELP: &str = "\
Ends an upgrade that nodes hold open with STEADFAST_HOLD_UPGRADE=true. It enables the features of the
new release, after which no node can go back. All nodes must run that release.

Examples:
  steadfast cluster finish-upgrade";

const EVICTION_HELP: &str = "\
Shows or sets the cluster-wide eviction policy, which applies when data reaches memory_max. Changes
take effect immediately.

Examples:
  steadfast cluster eviction                    show the current policy
  steadfast cluster eviction s3-fifo            evict unread new keys first; best for most caches
  steadfast cluster eviction noeviction         refuse writes that grow the data

lfu evicts the least frequently used keys, lru the least recently used, random any, and ttl those
closest to expiry. The volatile policies evict only keys with a TTL.

Nothing is evicted unless the nodes have a limit: see --memory-limit in `steadfast start --help`.";

async fn get_or_set_eviction(
    client: &Client,
    policy: Option<String>,
    quiet: bool,
) -> Result<CliCommandResult, CliError> {
    let eviction = match policy {
        Some(policy) => client.set_eviction(&policy).await?,
        None => client.eviction().await?,
    };
    if !quiet {
        // The command has succeeded, whether or not a node answers this.
        let warnings = client.warnings().await.unwrap_or_default();
        let codes = [Warning::NO_MEMORY_LIMIT, Warning::UNEVEN_MEMORY];
        let of_limits = warnings.iter().filter(|warning| codes.contains(&&*warning.code));
        of_limits.for_each(|warning| print_stderr(&warning.to_string()));
    }
    Ok(CliCommandResult::Eviction(eviction))
}

const HISTORY_HELP: &str = "\
Shows administrative operations, oldest first, with their origin, time, reason and progress.

Examples:
  steadfast cluster history
  steadfast cluster history 41                   one operation, by ID
  steadfast cluster history 41 --wait            wait for it, like `steadfast node ... --wait`
  steadfast cluster history --wait               wait for all operations
  steadfast cluster history -o json

Running operations and the last 100 finished ones are kept. Any node can respond, even without a
quorum.";

async fn show_membership_history(
    client: &Client,
    id: Option<u64>,
    wait: bool,
    quiet: bool,
) -> Result<CliCommandResult, CliError> {
    let Some(id) = id else {
        let mut operations = client.operations().await?;
        while let Some(at) = operations.iter().position(|it| it.state == State::Running)
            && wait
        {
            let operation = wait_for_operation(client, operations.swap_remove(at), quiet).await;
            if operation.state == State::Running {
                return Ok(CliCommandResult::Membership(MembershipCliOutput::Started { operation, waited: true }));
            }
            operations = client.operations().await?;
        }
        return Ok(CliCommandResult::Membership(MembershipCliOutput::History(operations)));
    };
    let operation = client.operation(id).await?;
    Ok(CliCommandResult::Membership(if wait {
        let operation = wait_for_operation(client, operation, quiet).await;
        MembershipCliOutput::Started { operation, waited: true }
    } else {
        MembershipCliOutput::History(vec![operation])
    }))
}

const INIT_HELP: &str = "\
Bootstraps a cluster from running, uninitialised nodes.

Examples:
  steadfast cluster init --node 127.0.0.1:7401 --node 127.0.0.1:7402 --node 127.0.0.1:7403
  steadfast cluster init --node a:7401 --node b:7401 --node c:7401 --endpoint http://a:7301
  steadfast cluster init --node 127.0.0.1:7401        a single node, without redundancy

List the peer address of every node; the first becomes node 1, and so on. The request goes to one
node, which contacts the others. The command is idempotent: it reports that the cluster exists, or
resumes an interrupted bootstrap. Check the addresses first: a node claimed with a wrong list
rejects any other.

A single node suits tests and small installations. It holds the only copy of the data until
`steadfast node add` grows the cluster to three.";

const STATUS_HELP: &str = "\
Shows a one-line health summary; then warnings, running operations, drains and pauses; then nodes and
shards.

Examples:
  steadfast cluster status
  steadfast cluster status -o json
  steadfast cluster status -q > /dev/null || page-someone

Queries every endpoint, and every node they list, for its local view, so it works with nodes down
and without a quorum. A node counts only once its replicas have caught up. Exits with 10 unless the
cluster is healthy; neither warnings nor a change of leader within half a second affect that.";

/// Asks all nodes for their status until leaders have settled, and adds the running membership operations.
pub(super) async fn survey_settled_cluster(client: &Client) -> Result<ClusterReport, ClientError> {
    let mut report = survey_until_settled(|| survey_cluster(client)).await?;
    if let Some(endpoint) = &report.newest {
        // Optional: they only add reasons to the report.
        let operations = client.operations_at(endpoint).await.unwrap_or_default();
        report.add_operation_notices(&operations);
    }
    Ok(report)
}

const TOPOLOGY_HELP: &str = "\
Shows each replica's role, with a row per node and a column per shard.

Examples:
  steadfast cluster topology
  steadfast cluster topology -o json     same as `cluster status -o json`

A leader is shown only if a quorum has just confirmed it. Works with nodes down and without a
quorum; an unreachable node shows only the time since its last contact with a peer. Exits with 0 if
any cluster member responded.";
