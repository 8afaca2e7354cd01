//! `steadfast node` and `steadfast placement`

use futures_util::future::join_all;

use super::args::parse_node_id;
use super::change::{AwaitedChangeFlags, ChangeFlags};
use super::error::CliError;
use super::globals::GlobalCliOptions;
use super::stderr::print_stderr;
use crate::api::cluster::{NodesView, REPLICAS_DEFAULT};
use crate::api::membership::Already;
use crate::api::problem::code;
use crate::client::membership::Change;
use crate::client::{Client, ENDPOINTS_DEFAULT};
use crate::exit::Exit;
use crate::output::CliCommandResult;
use crate::output::membership::MembershipCliOutput;

const NODES_PATH: &str = "/v1/cluster/nodes";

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

The node may be dead. Removal is refused if the remaining nodes cannot hold all replicas, so in a
three-node cluster use replace. A removed node exits and its ID is never reused; you can then delete
its data directory.";

const LEAVE_HELP: &str = "\
Takes the local node out of the cluster, and returns once its replicas are on other nodes.

Examples:
  steadfast node leave --yes
  steadfast node leave --endpoint http://db4.example:7301 --dry-run

The local node is the one at the first endpoint. Stop it afterwards. If it has the setting
cluster_size, it joins as a new node at its next start; otherwise it exits by itself.";

const SHRINK_HELP: &str = "\
Removes all nodes but the listed ones, one at a time, and returns once they have left.

Examples:
  steadfast node shrink --keep a:7401,b:7401,c:7401 --yes

The nodes that go may be dead. At least three must stay. With nothing to remove, the command succeeds
even without a quorum, and if some listed nodes have yet to join, so it can run before every change.";

const REPLACE_HELP: &str = "\
Moves a node's replicas to a new node, then removes the old one.

Examples:
  steadfast node replace 2 --with d:7401 --wait
  steadfast node replace 2 --with b:7401 --yes   after disk loss, at the same address

Start the new node first, with an empty data directory. The old node may be dead or running. The new
node gets a new ID: IDs are never reused.";

const DRAIN_HELP: &str = "\
Moves leadership off a node and gives it no new replicas, so it can stop without disruption.

Examples:
  steadfast node drain 2 --yes --wait            returns once other nodes lead its shards
  steadfast node undrain 2                       after maintenance

The node keeps its replicas, votes, and serves requests. Drain a node that will return; remove one
that will not. If a warning says another node is unreachable, start that node before stopping this
one.";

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
            Self::Leave(options) => return leave(globals, AwaitedChangeFlags { wait: true, ..options }).await,
            Self::Shrink { keep, options } => {
                return shrink(client, &keep, AwaitedChangeFlags { wait: true, ..options }, globals).await;
            }
            Self::List => return list_nodes(client).await,
            Self::Add { peer, options } => (Change::Add { peer }, options),
            Self::Remove(NodeChangeArgs { node, options }) => (Change::Remove { node }, options),
            Self::Replace { node, peer, options } => (Change::Replace { node, peer }, options),
            Self::Drain(NodeChangeArgs { node, options }) => (Change::Drain { node }, options),
            Self::Undrain(NodeChangeArgs { node, options }) => (Change::Undrain { node }, options),
        };
        options.plan_and_execute(change, client, globals.quiet).await
    }
}

async fn leave(globals: &GlobalCliOptions, options: AwaitedChangeFlags) -> Result<CliCommandResult, CliError> {
    // Another node must never answer in place of the local one.
    let mut first = globals.endpoints[0].split(',').next().unwrap_or_default();
    if globals.endpoints == ENDPOINTS_DEFAULT {
        // Without its scheme, it uses TLS if the options ask for that.
        first = first.trim_start_matches("http://");
    }
    let view = match client_for(globals, vec![first.to_owned()])?.nodes().await {
        Err(error) if error.has_code(code::NO_CLUSTER) => {
            let already = Already { why: "the local node has left its cluster".to_owned(), operation: None };
            return Ok(CliCommandResult::Membership(MembershipCliOutput::AlreadyDone(already)));
        }
        view => view?,
    };
    let Some(node) = view.node else {
        return Err(CliError::Refused {
            what: "the local node is in no cluster, but may have been a member before it lost its disk".to_owned(),
            advice: "stop it; if `steadfast node list` at a member shows its address: steadfast node remove ID"
                .to_owned(),
        });
    };
    // Only the others can tell how it ends.
    let others = view.nodes.iter().filter(|it| it.view.id != node).filter_map(|it| it.view.http.clone());
    let client = client_within_cluster(globals, others.chain([first.to_owned()]).collect(), &view).await?;
    options.plan_and_execute(Change::Remove { node }, &client, globals.quiet).await
}

fn client_for(globals: &GlobalCliOptions, endpoints: Vec<String>) -> Result<Client, CliError> {
    GlobalCliOptions { endpoints, ..globals.clone() }.build_client()
}

/// Returns a client of those endpoints that are in the cluster of `view`: in another, its ids mean other nodes.
async fn client_within_cluster(
    globals: &GlobalCliOptions,
    mut endpoints: Vec<String>,
    view: &NodesView,
) -> Result<Client, CliError> {
    let all = client_for(globals, endpoints.clone())?;
    let mut answers =
        join_all(endpoints.iter().map(|it| all.get_json_at::<NodesView>(it, NODES_PATH))).await.into_iter();
    endpoints.retain(|_| matches!(answers.next(), Some(Ok(it)) if it.cluster == view.cluster));
    if endpoints.is_empty() {
        let what = "no node of the cluster answers any more".to_owned();
        return Err(CliError::Refused { what, advice: "steadfast cluster status".to_owned() });
    }
    client_for(globals, endpoints)
}

async fn shrink(
    client: &Client,
    keep: &[String],
    options: AwaitedChangeFlags,
    globals: &GlobalCliOptions,
) -> Result<CliCommandResult, CliError> {
    let view = nodes_as_a_member_sees_them(client).await?;
    let (kept, surplus): (Vec<_>, Vec<_>) =
        view.nodes.iter().map(|it| &it.view).partition(|it| keep.contains(&it.peer));
    let Some(first) = surplus.first() else { return Ok(CliCommandResult::Nodes(view)) };
    // A mistyped address must not cost the node that was meant.
    if let Some(unknown) = keep.iter().find(|peer| kept.iter().all(|it| it.peer != **peer)) {
        return Err(CliError::Refused {
            what: format!("{unknown} is to stay, but is no node of the cluster"),
            advice: format!(
                "let it join first, or list peer addresses as the nodes advertise them, such as {}",
                first.peer
            ),
        });
    }
    if keep.len() < REPLICAS_DEFAULT as usize {
        let what = "a cluster does not shrink below three nodes".to_owned();
        return Err(CliError::Refused {
            what,
            advice: "keep three, or restore a backup into a single node".to_owned(),
        });
    }
    let (client, quiet) = (&client_within_cluster(globals, client.endpoints().to_vec(), &view).await?, globals.quiet);
    for node in surplus {
        let ended = options.clone().plan_and_execute(Change::Remove { node: node.id }, client, quiet).await?;
        if options.ask.dry_run || ended.exit_code() != Exit::Done {
            return Ok(ended);
        }
        if !quiet {
            print_stderr(&format!("n{} at {} has left", node.id, node.peer.escape_debug()));
        }
    }
    nodes_as_a_member_sees_them(client).await.map(CliCommandResult::Nodes)
}

/// A node that has lost its disk would answer that there is nothing to remove.
async fn nodes_as_a_member_sees_them(client: &Client) -> Result<NodesView, CliError> {
    let first = client.nodes().await;
    if first.as_ref().is_ok_and(|view| view.cluster.is_some()) {
        return Ok(first?);
    }
    for endpoint in client.endpoints() {
        if let Ok(view @ NodesView { cluster: Some(_), .. }) = client.get_json_at(endpoint, NODES_PATH).await {
            return Ok(view);
        }
    }
    first?;
    let what = "no node that answers is in a cluster, so it is not known which nodes would go".to_owned();
    Err(CliError::Refused { what, advice: "give a member's address with --endpoint".to_owned() })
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
