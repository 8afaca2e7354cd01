//! `steadfast node` and `steadfast placement`

use steadfast_client::Client;
use steadfast_client::membership::Change;

use super::args::parse_node_id;
use super::change::{AwaitedChangeFlags, ChangeFlags};
use super::error::CliError;
use super::globals::GlobalCliOptions;
use super::may_stop::{self, MayStopArgs};
use super::removal;
use crate::output::CliCommandResult;

pub(super) const HELP: &str = "\
Lists, adds, removes, replaces and drains nodes while the cluster stays online.

Examples:
  steadfast node list                            zone, replicas, lag, disk, version, last contact
  steadfast node add d:7401 --wait               start it first, on an empty data directory
  steadfast node replace 2 --with d:7401 --wait   node 2 may be dead
  steadfast node remove 4 --dry-run              show the plan and its safety check
  steadfast node remove 4 --yes --wait
  steadfast node leave --yes                     on the node that is to go
  steadfast node drain 2 --yes --wait            before maintenance; undo with undrain
  steadfast node may-stop 2 --wait 10m           before a script stops node 2

Each change is planned first, and refused with exit code 9 if a shard could lose quorum. A terminal
shows the plan and asks for confirmation; scripts need --yes. Once started, a change continues even
if this command exits. Repeating the command starts nothing new; with --wait it waits for the
original change, as does `steadfast cluster history --wait`.";

const LIST_HELP: &str = "\
Lists the nodes as seen by one node: zone, replicas, lag, disk, version, last contact.

Examples:
  steadfast node list
  steadfast node list -o json
  steadfast node list --endpoint http://127.0.0.1:7302      as node 2 sees them

Shows the local view of the first endpoint to respond, so it works without a quorum. Nodes exchange
status every second. LEADS is the number of shards a node leads, and LAG the largest lag of its
replicas, in entries; - means unknown. `steadfast cluster status` queries all nodes and assesses
health.";

const ADD_HELP: &str = "\
Adds a node, and rebalances replicas and leaders onto it.

Examples:
  steadfast node add d:7401                      show the plan and confirm
  steadfast node add d:7401 --yes --wait
  steadfast node add d:7401 --dry-run -o json

First run `steadfast start` on the node with an empty data directory. Pass its --advertise-peer
address. It gets the next free ID.";

const REMOVE_HELP: &str = "\
Moves a node's replicas to other nodes, then removes it from the cluster.

Examples:
  steadfast node remove 4 --dry-run
  steadfast node remove 4 --yes --wait --reason shrinking

The node may be dead. Shards are split where that makes room. Removal is refused if the remaining
nodes cannot hold all replicas, so in a three-node cluster use replace. A removed node exits and its
ID is never reused; you can then delete its data directory.";

const LEAVE_HELP: &str = "\
Takes the local node out of the cluster, and returns once its replicas are on other nodes.

Examples:
  steadfast node leave --yes
  steadfast node leave --endpoint http://db4.example:7301 --dry-run

The local node is the one at --endpoint, which must name only one. Stop it afterwards. If it has the
setting cluster_size, it joins as a new node at its next start; otherwise it exits by itself.";

const SHRINK_HELP: &str = "\
Removes all nodes but the listed ones, by one plan, and returns once they have left.

Examples:
  steadfast node shrink --keep a:7401,b:7401,c:7401 --yes

The nodes that go may be dead. At least three must stay. With nothing to remove, the command succeeds
even without a quorum, and if some listed nodes have yet to join, so it can run before every change.
Listing a node that is already leaving does not keep it.";

const REPLACE_HELP: &str = "\
Moves a node's replicas to a new node, then removes the old one.

Examples:
  steadfast node replace 2 --with d:7401 --wait
  steadfast node replace 2 --with b:7401 --yes   after disk loss, at the same address

Start the new node first, with an empty data directory. The old node may be dead or running. The new
node gets a new ID: IDs are never reused. To wait for the replacement of a cluster's only node, name
the old node and then the new one in --endpoint.";

const DRAIN_HELP: &str = "\
Moves leadership off a node and gives it no new replicas, so it can stop without disruption.

Examples:
  steadfast node drain 2 --yes --wait            returns once other nodes lead its shards
  steadfast node undrain 2                       after maintenance

The node keeps its replicas, votes, and serves requests. Drain a node that will return; remove one
that will not. If a warning says another node is unreachable, start that node before stopping this
one. While fewer than five nodes are undrained, shard 0 has three voters instead of five.";

const UNDRAIN_HELP: &str = "\
Returns a drained node to service: it can lead and receive replicas again.

Examples:
  steadfast node undrain 2

Needs no confirmation. Leadership moves back within seconds, one shard at a time.";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum NodeSubcommand {
    /// List the nodes: zone, replicas, lag, disk, version, last contact
    #[command(long_about = LIST_HELP)]
    List,
    /// Add a node
    #[command(long_about = ADD_HELP)]
    Add {
        /// The new node's peer address, as in its --advertise-peer
        #[arg(value_name = "PEER_HOST:PORT")]
        peer: String,
        #[command(flatten)]
        options: AwaitedChangeFlags,
    },
    /// Move a node's replicas away and remove it
    #[command(long_about = REMOVE_HELP)]
    Remove(NodeChangeArgs),
    /// Take the local node out, for a scale-down
    #[command(long_about = LEAVE_HELP)]
    Leave(AwaitedChangeFlags),
    /// Remove all nodes but the listed ones
    #[command(long_about = SHRINK_HELP)]
    Shrink {
        /// The peer addresses of the nodes that stay
        #[arg(long, value_name = "PEER_HOST:PORT,...", value_delimiter = ',', required = true)]
        keep: Vec<String>,
        #[command(flatten)]
        options: AwaitedChangeFlags,
    },
    /// Replace a live or dead node with a new one
    #[command(long_about = REPLACE_HELP)]
    Replace {
        /// ID of the node to replace
        #[arg(value_name = "ID", value_parser = parse_node_id)]
        node: u32,
        /// The new node's peer address, as in its --advertise-peer
        #[arg(long = "with", value_name = "PEER_HOST:PORT")]
        peer: String,
        #[command(flatten)]
        options: AwaitedChangeFlags,
    },
    /// Move leadership off a node and give it no new replicas, for maintenance
    #[command(long_about = DRAIN_HELP)]
    Drain(NodeChangeArgs),
    /// Return a drained node to service
    #[command(long_about = UNDRAIN_HELP)]
    Undrain(NodeChangeArgs),
    /// Say whether a node may stop now without costing a majority
    #[command(long_about = may_stop::HELP)]
    MayStop(MayStopArgs),
}

#[derive(Clone, Debug, clap::Args)]
pub struct NodeChangeArgs {
    /// Node ID
    #[arg(value_name = "ID", value_parser = parse_node_id)]
    node: u32,
    #[command(flatten)]
    options: AwaitedChangeFlags,
}

impl NodeSubcommand {
    pub(super) async fn run(self, client: &Client, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        let (change, options) = match self {
            Self::Leave(options) => return removal::leave(globals, AwaitedChangeFlags { wait: true, ..options }).await,
            Self::Shrink { keep, options } => {
                return removal::shrink(client, &keep, AwaitedChangeFlags { wait: true, ..options }, globals).await;
            }
            Self::MayStop(args) => return args.run(client).await,
            Self::List => return list_nodes(client).await,
            Self::Add { peer, options } => (Change::Add { peer }, options),
            Self::Remove(NodeChangeArgs { node, options }) => (Change::Remove { node }, options),
            Self::Replace { node, peer, options } => (Change::Replace { node, peer }, options),
            Self::Drain(NodeChangeArgs { node, options }) => (Change::Drain { node }, options),
            Self::Undrain(NodeChangeArgs { node, options }) => (Change::Undrain { node }, options),
        };
        // Of a single node's replacement only the new node sees the end, and that is no member yet.
        if let Change::Remove { node } | Change::Replace { node, .. } = change
            && options.wait
            && let Ok(view) = client.nodes().await
            && view.node == Some(node)
            && 1 < view.nodes.len()
        {
            let client = removal::client_of_staying_nodes(globals, client, &view, &[node]).await?;
            return options.plan_and_execute(change, &client, globals.quiet).await;
        }
        options.plan_and_execute(change, client, globals.quiet).await
    }
}

async fn list_nodes(client: &Client) -> Result<CliCommandResult, CliError> {
    let view = client.nodes().await?;
    if view.cluster.is_none() {
        let headline = "the responding node belongs to no cluster yet".to_owned();
        return Err(CliError::NoShardsReported { headline });
    }
    Ok(CliCommandResult::Nodes(view))
}

pub(super) const PLACEMENT_HELP: &str = "\
Pauses and resumes replica moves between nodes.

Examples:
  steadfast placement pause --reason backups
  steadfast placement resume

While paused, added nodes get no replicas and removed nodes do not leave. Leader changes and
requests are unaffected.";

const PAUSE_HELP: &str = "\
Pauses replica moves. Moves in progress still finish.

Examples:
  steadfast placement pause
  steadfast placement pause --reason backups";

const RESUME_HELP: &str = "\
Resumes replica moves.

Examples:
  steadfast placement resume";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum PlacementSubcommand {
    /// Pause replica moves
    #[command(long_about = PAUSE_HELP)]
    Pause(ChangeFlags),
    /// Resume replica moves
    #[command(long_about = RESUME_HELP)]
    Resume(ChangeFlags),
}

impl PlacementSubcommand {
    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<CliCommandResult, CliError> {
        let (change, ask) = match self {
            Self::Pause(ask) => (Change::Pause, ask),
            Self::Resume(ask) => (Change::Resume, ask),
        };
        AwaitedChangeFlags { ask, wait: false, allow_eviction: false }.plan_and_execute(change, client, quiet).await
    }
}
