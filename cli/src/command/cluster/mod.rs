//! `steadfast cluster` and its subcommands, and `steadfast version`

use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::report::Verdict;
use self::survey::survey;
use super::CommandError;
use super::node::follow;
use crate::api::cluster::{InitRequest, POLICIES, REPLICAS_DEFAULT, SHARDS_DEFAULT};
use crate::api::membership::State;
use crate::client::{Client, ClientError};
use crate::output::Output;
use crate::output::membership::Membership;

pub mod report;
pub mod survey;
pub mod wait;

#[cfg(test)]
mod tests;

/// The long help text.
pub(super) const HELP: &str = "\
Founds a cluster, or looks at it.

Examples:
  steadfast cluster init --node 127.0.0.1:7401 --node 127.0.0.1:7402 --node 127.0.0.1:7403
  steadfast cluster status                      one line of verdict, then nodes and shards
  steadfast cluster topology                    who leads what
  steadfast cluster wait --for healthy
  steadfast cluster eviction allkeys-lfu        make room when nodes are full
  steadfast cluster history                     what operators asked for, and how far it is

All of these work while nodes are down and without a majority: each node speaks for itself.";

/// The commands about the whole cluster.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Cluster {
    /// Found a cluster of nodes that run and belong to none yet
    #[command(long_about = INIT_HELP)]
    Init(Init),
    /// Show in one line how the cluster is, then what goes on, its nodes and shards
    #[command(long_about = STATUS_HELP)]
    Status(Status),
    /// Draw which node leads and which follows in each shard
    #[command(long_about = TOPOLOGY_HELP)]
    Topology(Topology),
    /// Show what operators asked of the cluster, and how far it is; wait for the end of it
    #[command(long_about = HISTORY_HELP)]
    History(History),
    /// Show or change which keys go when a node is full
    #[command(long_about = EVICTION_HELP)]
    Eviction(Eviction),
    /// Wait until the cluster is healthy, or has all its leaders
    #[command(long_about = wait::HELP)]
    Wait(wait::Wait),
}

impl Cluster {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<Output, CommandError> {
        match self {
            Self::Init(command) => command.run(client).await,
            Self::Status(command) => Ok(command.run(client).await?),
            Self::Topology(command) => Ok(command.run(client).await?),
            Self::History(command) => command.run(client, quiet).await,
            Self::Eviction(command) => command.run(client).await,
            Self::Wait(command) => Ok(command.run(client).await?),
        }
    }
}

/// The long help text.
const EVICTION_HELP: &str = "\
Shows which keys go when the data reaches memory_max, or changes that, for the whole cluster and at once.

Examples:
  steadfast cluster eviction                    what is in force
  steadfast cluster eviction s3-fifo            new keys that nobody reads: best for most caches
  steadfast cluster eviction noeviction         none: writes that grow the data are refused

Of lfu those go that are used least, of lru those that were not used for longest, of random any, and of ttl the next
to expire; with volatile, only keys that have a time to live.

A node without memory_max has no bound, and removes nothing.";

/// Shows or changes which keys go.
#[derive(Clone, Debug, clap::Args)]
pub struct Eviction {
    /// What to go by from now on
    #[arg(value_parser = POLICIES)]
    policy: Option<String>,
}

impl Eviction {
    /// Runs the command.
    pub(in crate::command) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let eviction = match self.policy {
            Some(policy) => client.set_eviction(&policy).await?,
            None => client.eviction().await?,
        };
        Ok(Output::Eviction(eviction))
    }
}

/// The long help text.
const HISTORY_HELP: &str = "\
Shows what operators asked of the cluster, the latest last: who, when and why, and how far it is.

Examples:
  steadfast cluster history
  steadfast cluster history 41                   one of them, by its ID
  steadfast cluster history 41 --wait            until it ends, as `steadfast node ... --wait` does
  steadfast cluster history --wait               until nothing goes on
  steadfast cluster history -o json

The last hundred operations that have ended are remembered, and all that go on. Any node answers for itself,
also without a majority.";

/// Shows what operators asked of the cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct History {
    /// The operation to show
    #[arg(value_name = "ID")]
    operation: Option<u64>,

    /// Return once it has ended, or all have, and show how far it is; Ctrl-C leaves it to itself
    #[arg(long)]
    wait: bool,
}

impl History {
    /// Runs the command.
    pub(in crate::command) async fn run(
        self,
        client: &Client,
        quiet: bool,
    ) -> Result<Output, CommandError> {
        let Some(id) = self.operation else {
            let mut operations = client.operations().await?;
            while let Some(at) = operations.iter().position(|it| it.state == State::Running)
                && self.wait
            {
                let operation = follow(client, operations.swap_remove(at), quiet).await;
                if operation.state == State::Running {
                    return Ok(Output::Membership(Membership::Asked { operation, waited: true }));
                }
                operations = client.operations().await?;
            }
            return Ok(Output::Membership(Membership::History(operations)));
        };
        let operation = client.operation(id).await?;
        Ok(Output::Membership(if self.wait {
            let operation = follow(client, operation, quiet).await;
            Membership::Asked { operation, waited: true }
        } else {
            Membership::History(vec![operation])
        }))
    }
}

/// The long help text.
const INIT_HELP: &str = "\
Founds a cluster of nodes that run and belong to none yet.

Examples:
  steadfast cluster init --node 127.0.0.1:7401 --node 127.0.0.1:7402 --node 127.0.0.1:7403
  steadfast cluster init --node a:7401 --node b:7401 --node c:7401 --endpoint http://a:7301
  steadfast cluster init --node a:7401 --node b:7401 --node c:7401 --shards 12
  steadfast cluster init --node 127.0.0.1:7401        one node, which must not be lost

Name the peer addresses of all nodes, which must be running; the first becomes node 1, and so on.
The request goes to one of them, which dials the others. The same command again is harmless: it
says that the cluster exists, or goes on where an earlier call was cut off. Check the addresses
first: a node that was claimed under a wrong list takes no other.

One node is a cluster, too, for tests and small installations. It keeps the only copy of everything until
`steadfast node add` has made it three.";

/// Founds a cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct Init {
    /// The peer address of a node, HOST:PORT, as in its --advertise-peer; once for each node
    #[arg(long = "node", value_name = "PEER_HOST:PORT", required = true, num_args = 1..)]
    nodes: Vec<String>,
    /// How many shards hold the keys; fixed from then on
    #[arg(long, value_name = "COUNT", default_value_t = SHARDS_DEFAULT)]
    shards: u32,
    /// How many replicas each shard has; an odd number, at most that of the nodes unless there is one
    #[arg(long, value_name = "COUNT", default_value_t = REPLICAS_DEFAULT)]
    replicas: u32,
    /// Which keys go when a node is full, as `steadfast cluster eviction` says
    #[arg(long, value_name = "POLICY", value_parser = POLICIES, hide_possible_values = true)]
    eviction: Option<String>,
}

impl Init {
    /// Runs the command.
    pub(in crate::command) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let Self { nodes, shards, replicas, eviction } = self;
        let count = nodes.len();
        let answer = client.init(&InitRequest { nodes, shards, replicas }).await?;
        if let Some(policy) = eviction {
            client.set_eviction(&policy).await?;
        }
        Ok(Output::Founded { answer, count })
    }
}

/// The long help text.
const STATUS_HELP: &str = "\
Shows in one line how the cluster is; then what goes on, is drained or paused; then its nodes and shards.

Examples:
  steadfast cluster status
  steadfast cluster status -o json
  steadfast cluster status -q > /dev/null || page-someone

Asks every endpoint, and every node that those name, for what it knows by itself: it works while
nodes are down and without a majority. Exits with 10 unless the cluster is healthy.";

/// How long a shard may be leaderless before that is reported: a leadership transfer takes a moment.
const HANDOVER_MAX: Duration = Duration::from_millis(500);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Shows how the cluster is.
#[derive(Clone, Debug, clap::Args)]
pub struct Status {}

impl Status {
    /// Runs the command.
    pub(in crate::command) async fn run(self, client: &Client) -> Result<Output, ClientError> {
        let started = Instant::now();
        let mut report = survey(client).await?;
        while report.verdict == Verdict::Unavailable && started.elapsed() < HANDOVER_MAX {
            sleep(POLL_INTERVAL).await;
            report = survey(client).await?;
        }
        if let Some(endpoint) = &report.newest {
            // Optional: they only add reasons to the report, and older nodes have none.
            let operations = client.operations_at(endpoint).await.unwrap_or_default();
            report.add_operations(&operations);
        }
        Ok(Output::Status(report))
    }
}

/// The long help text.
const TOPOLOGY_HELP: &str = "\
Draws which node is what in which shard: a row for each node, a column for each shard.

Examples:
  steadfast cluster topology
  steadfast cluster topology -o json     the same facts as `cluster status -o json`

A leader counts as one only if a majority confirmed it just now. Each node speaks for itself, so it
works while nodes are down and without a majority; of a node that does not answer only its age is
known: how long ago its peers heard of it. Exits with 0 if any node of a cluster answered.";

/// Draws who leads and who follows.
#[derive(Clone, Debug, clap::Args)]
pub struct Topology {}

impl Topology {
    /// Runs the command.
    pub(in crate::command) async fn run(self, client: &Client) -> Result<Output, ClientError> {
        Ok(Output::Topology(survey(client).await?))
    }
}

/// The long help text.
pub(super) const VERSION_HELP: &str = "\
Prints the version of this program, and that of a node if one can be reached.

Examples:
  steadfast version
  steadfast version -o json";

/// Prints versions.
#[derive(Clone, Debug, clap::Args)]
pub struct Version {}

impl Version {
    /// Carries it out. That no node answers is no failure: this program has a version anyway.
    pub(super) async fn run(self, client: &Client) -> Output {
        let node = client.version().await.map(|node| node.version).ok();
        Output::Version { program: env!("CARGO_PKG_VERSION").to_owned(), node }
    }
}
