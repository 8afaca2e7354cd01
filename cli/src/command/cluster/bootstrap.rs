//! Bootstraps a cluster with a number of shards, or with automatic ones.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::api::cluster::{InitAnswer, InitRequest, SHARDS_DEFAULT};
use crate::api::membership::Kind;
use crate::client::membership::Change;
use crate::client::{Client, ClientError};
use crate::exit::Exit;

/// What `init` and `dev` say if `--shards` is not given.
pub const DEFAULT_SHARDS_HINT: &str = "hint: the cluster has 6 fixed shards; `steadfast cluster shards auto` makes it \
                                       faster, with as few as its data needs";

/// The value of `--shards`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardCount {
    /// One to begin with. The cluster then splits and merges them.
    Auto,
    #[serde(untagged)]
    Fixed(u32),
}

impl Default for ShardCount {
    fn default() -> Self {
        Self::Fixed(SHARDS_DEFAULT)
    }
}

impl FromStr for ShardCount {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "auto" { Ok(Self::Auto) } else { text.parse().map(Self::Fixed).or(Err("give `auto`, or a number")) }
    }
}

impl fmt::Display for ShardCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Fixed(count) => count.fmt(f),
        }
    }
}

/// Bootstraps a cluster of the nodes at these peer addresses. Idempotent.
pub async fn bootstrap(
    client: &Client,
    nodes: &[String],
    shards: ShardCount,
    replicas: u32,
) -> Result<InitAnswer, ClientError> {
    let init = async |shards| client.init(&InitRequest { nodes: nodes.to_vec(), shards, replicas }).await;
    let answer = match shards {
        ShardCount::Fixed(count) => return init(count).await,
        ShardCount::Auto => match init(1).await {
            // A deployment that now says `auto` meets the cluster that it once made by default, and leaves it as it is.
            Err(refusal) if refusal.exit() == Exit::Refused => return init(SHARDS_DEFAULT).await.or(Err(refusal)),
            answer => answer?,
        },
    };
    // A repeated command must not undo an operator's later choice.
    if answer.founded || client.operations().await?.iter().all(|it| it.kind != Kind::FixedShards) {
        client.begin(&Change::Sharding { auto: true }, None, None).await?;
    }
    Ok(answer)
}
