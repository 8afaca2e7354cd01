//! Cluster administration calls.

use std::time::Duration;

use reqwest::Method;
use tokio::time::{Instant, sleep};

use super::{ApiRequest, Client, ClientError};
use crate::api::cache::{CacheView, PrefixTotalsView, Rank, TopKeys};
use crate::api::cluster::{
    ClusterView, Eviction, InitAnswer, InitRequest, NodesView, ShardCount, ShardHash, ShardsView, SnapshotAnswer,
    TransferAnswer, TransferRequest, Version, Warning,
};
use crate::api::key::to_key64;
use crate::api::problem::code;
use crate::api::routing::Routing;
use crate::exit::Exit;
use crate::membership::Change;

/// The bootstrap timeout: the longest that the server allows.
const INIT_TIMEOUT: Duration = Duration::from_secs(30);
const INIT_RETRY_PAUSE: Duration = Duration::from_millis(200);
const VIEW_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a node's background scan of its keys.
const TOP_KEYS_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the request for a snapshot waits: the server's longest timeout.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// Bootstraps a cluster, or resumes an earlier attempt.
    pub async fn init(&self, request: &InitRequest) -> Result<InitAnswer, ClientError> {
        match self.send_init(request).await {
            Err(ClientError::Problem { problem, .. })
                if problem.code == code::BAD_JSON && request.shards == ShardCount::Auto =>
            {
                self.init_auto_shards_in_two_steps(request).await
            }
            answer => answer,
        }
    }

    /// A node of 0.6 takes only a number of shards. Without one, it would make six fixed shards.
    async fn init_auto_shards_in_two_steps(&self, request: &InitRequest) -> Result<InitAnswer, ClientError> {
        let init =
            async |count| self.send_init(&InitRequest { shards: ShardCount::Fixed(count), ..request.clone() }).await;
        let answer = match init(1).await {
            // The cluster may exist with that default, and then stays as it is.
            Err(refusal) if refusal.exit() == Exit::Refused => return init(6).await.or(Err(refusal)),
            answer => answer?,
        };
        // A cluster that existed may have its one fixed shard on purpose.
        if answer.founded {
            self.begin(&Change::Sharding { auto: true }, None, None).await?;
        }
        Ok(answer)
    }

    async fn send_init(&self, request: &InitRequest) -> Result<InitAnswer, ClientError> {
        let call = || ApiRequest::post_json("/v1/cluster/init".to_owned(), request).with_default_timeout(INIT_TIMEOUT);
        let deadline = self.deadline(&call());
        loop {
            match self.send(call()).await {
                // A node was slow to answer another.
                Err(ClientError::Problem { problem, .. })
                    if problem.code == code::INIT_UNFINISHED && Instant::now() < deadline =>
                {
                    sleep(INIT_RETRY_PAUSE).await;
                }
                response => return response?.parse_json(true),
            }
        }
    }

    /// Returns the eviction policy.
    pub async fn eviction(&self) -> Result<Eviction, ClientError> {
        self.send(ApiRequest::get_node_local("/v1/eviction")).await?.parse_json(false)
    }

    /// Sets the eviction policy, by its Redis name.
    pub async fn set_eviction(&self, policy: &str) -> Result<Eviction, ClientError> {
        let wanted = Eviction { policy: policy.to_owned() };
        let call = ApiRequest { method: Method::PUT, ..ApiRequest::post_json("/v1/eviction".to_owned(), &wanted) };
        self.send(call).await?.parse_json(true)
    }

    /// Returns the cache statistics of the node at `endpoint`.
    pub async fn cache(&self, endpoint: &str) -> Result<CacheView, ClientError> {
        self.fetch_json_from_node(endpoint, ApiRequest::get_node_local("/v1/cache").with_default_timeout(VIEW_TIMEOUT))
            .await
    }

    /// Counts the keys with a prefix, in the shards that the node at `endpoint` leads.
    pub async fn prefix_totals(&self, endpoint: &str, db: u8, prefix: &[u8]) -> Result<PrefixTotalsView, ClientError> {
        let target = format!("/v1/cache/prefixes?prefixes64={}&db={db}", to_key64(prefix));
        self.fetch_json_from_node(endpoint, ApiRequest::get_node_local(target).with_default_timeout(VIEW_TIMEOUT)).await
    }

    /// Returns the cache statistics of the first node that answers.
    #[doc(hidden)]
    pub async fn cache_stats_from_any_node(&self) -> Result<CacheView, ClientError> {
        self.send(ApiRequest::get_node_local("/v1/cache")).await?.parse_json(false)
    }

    /// Returns the cache statistics of a node, which any other node passes on.
    #[doc(hidden)]
    pub async fn cache_stats_of_node(&self, node: u32) -> Result<CacheView, ClientError> {
        self.send(ApiRequest::get_node_local(format!("/v1/cache?node={node}"))).await?.parse_json(false)
    }

    /// Returns the largest or most used keys of the shards that the node at `endpoint` leads.
    pub async fn top_keys(&self, endpoint: &str, rank: Rank, count: usize) -> Result<TopKeys, ClientError> {
        let target = format!("/v1/cache/keys?by={}&limit={count}", rank.name());
        self.fetch_json_from_node(endpoint, ApiRequest::get_node_local(target).with_default_timeout(TOP_KEYS_TIMEOUT))
            .await
    }

    /// Transfers leadership of `shard` to node `to`. Any node forwards the request to the leader.
    pub async fn transfer_leader(&self, shard: u32, to: u32) -> Result<TransferAnswer, ClientError> {
        let target = format!("/v1/shards/{shard}/transfer-leader");
        let call = ApiRequest::post_json(target, &TransferRequest { to });
        self.send(call).await?.parse_json(true)
    }

    /// Makes a replica of `shard` snapshot its state. Unless the client has a timeout, this waits for as long as the
    /// snapshot advances.
    pub async fn snapshot(&self, shard: u32) -> Result<SnapshotAnswer, ClientError> {
        self.snapshot_with_progress(shard, |_| {}).await
    }

    /// Like [`Self::snapshot`], and passes `show` what the node says of a snapshot that takes over 30 s.
    pub async fn snapshot_with_progress(&self, shard: u32, show: impl Fn(&str)) -> Result<SnapshotAnswer, ClientError> {
        self.snapshot_with_query(shard, "", show).await
    }

    /// Does the same, and has that node remove deleted values from its files. The node must run 0.7 or later.
    pub async fn snapshot_and_erase(&self, shard: u32, show: impl Fn(&str)) -> Result<SnapshotAnswer, ClientError> {
        self.snapshot_with_query(shard, "?erase=true", show).await
    }

    async fn snapshot_with_query(
        &self,
        shard: u32,
        query: &str,
        show: impl Fn(&str),
    ) -> Result<SnapshotAnswer, ClientError> {
        let target = format!("/v1/shards/{shard}/snapshot");
        let call = ApiRequest::new(Method::POST, format!("{target}{query}")).with_default_timeout(SNAPSHOT_TIMEOUT);
        let mut outcome = self.send(call).await.and_then(|response| response.parse_json(true));
        while let Err(ClientError::Problem { endpoint, problem, .. }) = &outcome
            && code::SNAPSHOT_PENDING.contains(&problem.code.as_str())
            && self.timeout.is_none()
        {
            show(&problem.detail);
            outcome = self.fetch_json_from_node(endpoint, ApiRequest::get_node_local(&target)).await;
        }
        outcome
    }

    /// Returns the cluster as the node at `endpoint` sees it. That node need not be one of the client's endpoints.
    pub async fn view(&self, endpoint: &str) -> Result<ClusterView, ClientError> {
        self.fetch_json_from_node(
            endpoint,
            ApiRequest::get_node_local("/v1/cluster").with_default_timeout(VIEW_TIMEOUT),
        )
        .await
    }

    /// Returns what the first node that answers knows of all nodes.
    pub async fn nodes(&self) -> Result<NodesView, ClientError> {
        self.send(ApiRequest::get_node_local("/v1/cluster/nodes").with_default_timeout(VIEW_TIMEOUT))
            .await?
            .parse_json(false)
    }

    /// Returns what the node at `endpoint` knows of all shards. Nodes of older versions do not say.
    pub async fn shards(&self, endpoint: &str) -> Result<ShardsView, ClientError> {
        self.fetch_json_from_node(
            endpoint,
            ApiRequest::get_node_local("/v1/cluster/shards").with_default_timeout(VIEW_TIMEOUT),
        )
        .await
    }

    /// Returns the cluster that the endpoints belong to, in hexadecimal, if they belong to one.
    pub async fn cluster_id(&self) -> Result<Option<String>, ClientError> {
        Ok(self.cluster_view_from_any_node().await?.cluster)
    }

    /// Returns what an operator should fix, as the first node that answers knows it.
    pub async fn warnings(&self) -> Result<Vec<Warning>, ClientError> {
        Ok(self.cluster_view_from_any_node().await?.warnings)
    }

    /// Returns where the slots and replicas are, as the first node that answers knows it.
    pub async fn routing_table(&self) -> Result<Routing, ClientError> {
        self.send(ApiRequest::get_node_local("/v1/routing")).await?.parse_json(false)
    }

    /// Returns whether the cluster splits and merges its shards by itself.
    pub async fn has_auto_shards(&self) -> Result<bool, ClientError> {
        Ok(self.cluster_view_from_any_node().await?.auto_shards)
    }

    async fn cluster_view_from_any_node(&self) -> Result<ClusterView, ClientError> {
        self.send(ApiRequest::get_node_local("/v1/cluster")).await?.parse_json(false)
    }

    /// Returns the hash of the state of the replica that the node at `endpoint` keeps.
    pub async fn shard_hash(&self, endpoint: &str, shard: u32) -> Result<ShardHash, ClientError> {
        let target = format!("/v1/shards/{shard}/hash");
        self.fetch_json_from_node(endpoint, ApiRequest::get_node_local(target).with_default_timeout(VIEW_TIMEOUT)).await
    }

    /// Returns the version of a node.
    pub async fn version(&self) -> Result<Version, ClientError> {
        self.send(ApiRequest::get_node_local("/v1/version")).await?.parse_json(false)
    }
}
