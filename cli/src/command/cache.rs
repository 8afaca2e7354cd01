//! `steadfast cache`, `steadfast keys` and `steadfast namespace`

use futures_util::future::join_all;
use steadfast_client::api::DATABASES;
use steadfast_client::api::cache::Rank;
use steadfast_client::api::cluster::POLICIES;
use steadfast_client::api::namespace::{NamespaceRequest, NamespaceView, NamespacesView};
use steadfast_client::api::units::{format_size, parse_size};
use steadfast_client::{Client, ClientError};

use super::cluster::survey::survey_cluster;
use super::error::CliError;
use crate::output::CliCommandResult;
use crate::output::cache::{CacheStatsReport, TopKeysReport};

pub(super) const HELP: &str = "\
Shows cache statistics.

Examples:
  steadfast cache status
  steadfast cluster eviction allkeys-lfu        evict keys when nodes are full
  steadfast keys --big                          the largest keys";

const STATUS_HELP: &str = "\
Shows the hit ratio, and the number of keys and evictions.

Examples:
  steadfast cache status
  steadfast cache status -o json

Counters start with each node; a namespace's evictions count from its creation. Each reachable node
reports the shards it leads.";

pub(super) const KEYS_HELP: &str = "\
Shows the largest or most used keys.

Examples:
  steadfast keys --big
  steadfast keys --hot --limit 5
  steadfast list PREFIX             all keys, by name

Leaders scan their keys incrementally while serving. USES are the reads and writes of the last one
to two minutes, estimated from a sample. Keys of the same name in several databases share a count.";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum CacheSubcommand {
    /// Show hit ratio, keys, bytes and evictions
    #[command(long_about = STATUS_HELP)]
    Status,
}

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("order").required(true))]
pub struct TopKeysCliArgs {
    /// Show the largest keys
    #[arg(long, group = "order")]
    big: bool,

    /// Show the most used keys
    #[arg(long, group = "order")]
    hot: bool,

    /// Number of keys to show
    #[arg(long, value_name = "COUNT", default_value = "10", value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
}

impl CacheSubcommand {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let Self::Status = self;
        let (views, silent) = query_all_nodes(client, &async |endpoint: &str| client.cache(endpoint).await).await?;
        Ok(CliCommandResult::Cache(CacheStatsReport::from_node_views(&views, silent)))
    }
}

impl TopKeysCliArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let rank = if self.hot { Rank::Uses } else { Rank::Bytes };
        let count = usize::from(self.limit);
        let top = async |endpoint: &str| client.top_keys(endpoint, rank, count).await;
        let (tops, silent) = query_all_nodes(client, &top).await?;
        Ok(CliCommandResult::TopKeys(TopKeysReport::merge(tops, rank, count, silent)))
    }
}

/// Queries all nodes. Returns their responses and the failures, or an error if none responds.
async fn query_all_nodes<T>(
    client: &Client,
    question: &impl AsyncFn(&str) -> Result<T, ClientError>,
) -> Result<(Vec<T>, Vec<String>), CliError> {
    let report = survey_cluster(client).await?;
    let endpoints: Vec<_> = report.nodes.iter().filter_map(|node| node.http.clone()).collect();
    if endpoints.is_empty() {
        return Err(CliError::NoShardsReported { headline: report.headline() });
    }
    let asked = join_all(endpoints.iter().map(|endpoint| question(endpoint))).await;
    let (mut told, mut silent, mut last) = (Vec::new(), Vec::new(), None);
    for (endpoint, response) in endpoints.iter().zip(asked) {
        match response {
            Ok(response) => told.push(response),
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

pub(super) const NAMESPACE_HELP: &str = "\
Sets a quota, eviction policy, default TTL and maximum value size for a key prefix.

Examples:
  steadfast namespace set pages --prefix page: --quota 1GiB --policy lru --default-ttl 1h
  steadfast namespace set locks --prefix lock: --policy noeviction
  steadfast namespace set locks --quota 64MiB   keeps its other settings
  steadfast namespace list
  steadfast namespace delete pages
  steadfast cache status                        usage per namespace";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum NamespaceSubcommand {
    /// List namespaces
    #[command(long_about = NAMESPACE_HELP)]
    List,
    /// Create a namespace, or change those of its settings that are named
    #[command(long_about = NAMESPACE_HELP)]
    Set(NamespaceChange),
    /// Delete a namespace, but keep its keys
    #[command(long_about = NAMESPACE_HELP)]
    Delete {
        /// Namespace name
        name: String,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub struct NamespaceChange {
    /// Namespace name
    name: String,
    /// Key prefix, which a new namespace needs
    #[arg(long)]
    prefix: Option<String>,
    /// Memory quota, such as 512MiB, for all shards together
    #[arg(long, value_name = "SIZE")]
    quota: Option<String>,
    /// Eviction policy [default: no eviction at the quota; the cluster's policy on a full node]
    #[arg(long, value_parser = POLICIES)]
    policy: Option<String>,
    /// TTL of keys written without one, such as 30m
    #[arg(long, value_name = "DURATION")]
    default_ttl: Option<String>,
    /// Maximum size of a string or collection, such as 64KiB
    #[arg(long, value_name = "SIZE")]
    max_value: Option<String>,
    /// Drop the settings that are not named
    #[arg(long, requires = "prefix")]
    replace: bool,
    /// Go on although the keys exceed the quota, so that some will be evicted
    #[arg(long)]
    allow_eviction: bool,
}

impl NamespaceChange {
    async fn run(self, client: &Client) -> Result<NamespacesView, CliError> {
        let before = client.namespaces().await?.namespaces.remove(&self.name);
        let kept = before.as_ref().filter(|_| !self.replace);
        let Some(prefix) = self.prefix.or_else(|| Some(kept?.prefix.clone())) else {
            let what = format!("there is no namespace {:?}", self.name);
            return Err(CliError::usage(what, "--prefix creates one; `steadfast namespace list` shows the others"));
        };
        let settings = NamespaceRequest {
            prefix,
            quota: self.quota.or_else(|| Some(kept?.quota_bytes?.to_string())),
            policy: self.policy.or_else(|| kept?.policy.clone()),
            default_ttl: self.default_ttl.or_else(|| Some(format!("{}ms", kept?.default_ttl_ms?))),
            max_value: self.max_value.or_else(|| Some(kept?.max_value_bytes?.to_string())),
        };
        if !self.allow_eviction {
            check_evicts_nothing(client, &settings, before.as_ref()).await?;
        }
        Ok(client.set_namespace(&self.name, &settings).await?)
    }
}

/// Refuses a new or lower quota at which keys would be evicted at once. What is malformed is for the cluster to refuse.
async fn check_evicts_nothing(
    client: &Client,
    settings: &NamespaceRequest,
    before: Option<&NamespaceView>,
) -> Result<(), CliError> {
    let evicts = |policy: &Option<String>| policy.as_ref().is_some_and(|it| it != "noeviction");
    let quota_bytes = settings.quota.as_deref().and_then(|it| parse_size(it).ok());
    let Some(quota_bytes) = quota_bytes.filter(|bytes| 0 < *bytes && evicts(&settings.policy)) else { return Ok(()) };
    let prefix = settings.prefix.trim_end_matches('*');
    let has_evicted_as_much = |it: &NamespaceView| {
        it.prefix.trim_end_matches('*') == prefix
            && evicts(&it.policy)
            && it.quota_bytes.is_some_and(|bytes| bytes <= quota_bytes)
    };
    if before.is_some_and(has_evicted_as_much) {
        return Ok(());
    }
    let mut bytes = 0;
    for db in 0..if prefix.is_empty() || before.is_none_or(|it| it.all_databases) { DATABASES } else { 1 } {
        let totals = async |endpoint: &str| client.prefix_totals(endpoint, db, prefix.as_bytes()).await;
        let (views, _silent) = query_all_nodes(client, &totals).await?;
        bytes += views.iter().flat_map(|it| &it.prefixes).map(|it| it.bytes).sum::<u64>();
    }
    if bytes <= quota_bytes {
        return Ok(());
    }
    let [held, quota] = [bytes, quota_bytes].map(format_size);
    Err(CliError::Refused {
        what: format!("the keys with this prefix take {held}, so a quota of {quota} would evict some at once"),
        advice: "check the quota and its unit, as in 512MiB; --allow-eviction lets the keys go".to_owned(),
    })
}

impl NamespaceSubcommand {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        Ok(CliCommandResult::Namespaces(match self {
            Self::List => client.namespaces().await?,
            Self::Set(change) => change.run(client).await?,
            Self::Delete { name } => client.delete_namespace(&name).await?,
        }))
    }
}
