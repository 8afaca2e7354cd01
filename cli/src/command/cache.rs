//! `steadfast cache`, `steadfast keys` and `steadfast namespace`

use futures_util::future::join_all;

use super::CommandError;
use super::cluster::survey::survey;
use crate::api::cache::Rank;
use crate::api::cluster::POLICIES;
use crate::api::namespace::NamespaceRequest;
use crate::client::{Client, ClientError};
use crate::output::Output;
use crate::output::cache::{CacheReport, TopReport};

/// The long help text.
pub(super) const HELP: &str = "\
Shows how well the cluster does as a cache.

Examples:
  steadfast cache status
  steadfast cluster eviction allkeys-lfu        make room when nodes are full
  steadfast keys --big                          what takes the room";

const STATUS_HELP: &str = "\
Shows how many reads found something, how many keys there are, and how many went to make room.

Examples:
  steadfast cache status
  steadfast cache status -o json

Counts are since the nodes started; a namespace's evictions, since it was created.
Each node that answers tells of the shards that it leads.";

/// The long help text.
pub(super) const KEYS_HELP: &str = "\
Shows which keys are largest, or used most.

Examples:
  steadfast keys --big
  steadfast keys --hot --limit 5
  steadfast list PREFIX             all of them, by name

Leaders look at all their keys, a few at a time, while they serve as ever. Uses are counted once a node is half full, if keys
are evicted by use (lfu, lru, s3-fifo): see `steadfast cluster eviction`.";

/// The commands about the cluster as a cache.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Cache {
    /// Show hit ratio, keys, bytes and evictions
    #[command(long_about = STATUS_HELP)]
    Status,
}

/// Shows keys that stand out.
#[derive(Clone, Debug, clap::Args)]
pub struct Keys {
    /// The largest
    #[arg(long, required_unless_present = "hot", conflicts_with = "hot")]
    big: bool,

    /// Those that are used most
    #[arg(long)]
    hot: bool,

    /// How many
    #[arg(long, value_name = "COUNT", default_value = "10", value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
}

impl Cache {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let Self::Status = self;
        let (views, silent) =
            ask(client, &async |endpoint: &str| client.cache(endpoint).await).await?;
        Ok(Output::Cache(CacheReport::of(&views, silent)))
    }
}

impl Keys {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let rank = if self.hot { Rank::Uses } else { Rank::Bytes };
        let count = usize::from(self.limit);
        let top = async |endpoint: &str| client.top_keys(endpoint, rank, count).await;
        let (tops, silent) = ask(client, &top).await?;
        Ok(Output::TopKeys(TopReport::of(tops, rank, count, silent)))
    }
}

/// Queries all nodes. Returns their responses and the failures, or an error if none responds.
async fn ask<T>(
    client: &Client,
    question: &impl AsyncFn(&str) -> Result<T, ClientError>,
) -> Result<(Vec<T>, Vec<String>), CommandError> {
    let report = survey(client).await?;
    let endpoints: Vec<_> = report.nodes.iter().filter_map(|node| node.http.clone()).collect();
    if endpoints.is_empty() {
        return Err(CommandError::Unseen { headline: report.headline() });
    }
    let asked = join_all(endpoints.iter().map(|endpoint| question(endpoint))).await;
    let (mut told, mut silent, mut last) = (Vec::new(), Vec::new(), None);
    for (endpoint, answer) in endpoints.iter().zip(asked) {
        match answer {
            Ok(answer) => told.push(answer),
            Err(error) => {
                silent.push(format!("{endpoint} ({error})"));
                last = Some(error);
            }
        }
    }
    match last {
        Some(error) if told.is_empty() => Err(error.into()),
        _ => Ok((told, silent)),
    }
}

/// The long help text.
pub(super) const NAMESPACE_HELP: &str = "\
Gives a key prefix its own quota, eviction policy, default time to live and largest value.

Examples:
  steadfast namespace set pages --prefix page: --quota 1GiB --policy lru --default-ttl 1h
  steadfast namespace set locks --prefix lock: --policy noeviction
  steadfast namespace list
  steadfast namespace delete pages
  steadfast cache status                        what each holds";

/// The commands about namespaces.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Namespace {
    /// List namespaces
    #[command(long_about = NAMESPACE_HELP)]
    List,
    /// Create a namespace, or replace all its settings
    #[command(long_about = NAMESPACE_HELP)]
    Set {
        /// The namespace
        name: String,
        /// What its keys start with
        #[arg(long)]
        prefix: String,
        /// Most memory for its keys, such as 512MiB; each shard gets an equal share
        #[arg(long, value_name = "SIZE")]
        quota: Option<String>,
        /// Which of its keys may be evicted [default: none at the quota; on a full node, as the cluster's policy says]
        #[arg(long, value_parser = POLICIES)]
        policy: Option<String>,
        /// Time to live of keys that are written without one, such as 30m
        #[arg(long, value_name = "DURATION")]
        default_ttl: Option<String>,
        /// Largest string or whole collection, such as 64KiB
        #[arg(long, value_name = "SIZE")]
        max_value: Option<String>,
    },
    /// Delete a namespace; its keys stay
    #[command(long_about = NAMESPACE_HELP)]
    Delete {
        /// The namespace
        name: String,
    },
}

impl Namespace {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        Ok(Output::Namespaces(match self {
            Self::List => client.namespaces().await?,
            Self::Set { name, prefix, quota, policy, default_ttl, max_value } => {
                let settings = NamespaceRequest { prefix, quota, policy, default_ttl, max_value };
                client.set_namespace(&name, &settings).await?
            }
            Self::Delete { name } => client.delete_namespace(&name).await?,
        }))
    }
}
