//! `steadfast namespace`: key prefixes with settings of their own.

use super::CommandError;
use crate::api::cluster::POLICIES;
use crate::api::namespace::NamespaceRequest;
use crate::client::Client;
use crate::output::Output;

/// What `--help` says first.
pub(super) const HELP: &str = "\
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
    #[command(long_about = HELP)]
    List,
    /// Create a namespace, or replace all its settings
    #[command(long_about = HELP)]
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
    #[command(long_about = HELP)]
    Delete {
        /// The namespace
        name: String,
    },
}

impl Namespace {
    /// Carries it out.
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
