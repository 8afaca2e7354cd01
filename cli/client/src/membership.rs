//! Membership changes.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, StatusCode};
use serde::Deserialize;

use super::{ApiRequest, Client, ClientError, append_query_parameter};
use crate::api::membership::{
    Already, FinishedUpgrade, JoinRequest, MergeRequest, OPERATIONS_PATH, Operation, Plan, ReplicasRequest,
    ShardingRequest,
};

/// Timeout for planning or starting a change, which first contacts any new node. It equals the
/// server's default.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of asking for a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Begun {
    /// The change has begun.
    Now(Operation),
    /// Nothing to start: the change is already done or in progress.
    Already(Already),
}

/// The [`Operations`](crate::api::membership::Operations) of a node. One of 0.6 lists those of shards apart, and without
/// them a running split would seem to have ended.
#[derive(Deserialize)]
struct ListedOperations {
    operations: Vec<Operation>,
    #[serde(default)]
    shard_operations: Vec<Operation>,
}

impl ListedOperations {
    fn into_all(mut self) -> Vec<Operation> {
        self.operations.append(&mut self.shard_operations);
        self.operations.sort_by_key(|operation| operation.id);
        self.operations
    }
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Add the node with this peer address.
    Add {
        /// `host:port`.
        peer: String,
    },
    /// Replace a node with a new one.
    Replace {
        /// The node to replace.
        node: u32,
        /// The new node's peer address.
        peer: String,
    },
    /// Remove a node after moving its replicas.
    Remove {
        /// The node to remove.
        node: u32,
    },
    /// Move leadership off a node and place no replicas on it.
    Drain {
        /// The node to drain.
        node: u32,
    },
    /// Undo a drain.
    Undrain {
        /// The node to undrain.
        node: u32,
    },
    /// Pause rebalancing.
    Pause,
    /// Resume rebalancing.
    Resume,
    /// Change the replica count.
    Replicas {
        /// How many replicas each shard is to have.
        count: u16,
    },
    /// Split a shard in two.
    Split {
        /// The shard to split.
        shard: u32,
    },
    /// Merge two shards whose slots are adjacent.
    Merge {
        /// The shards to merge, in any order.
        shards: [u32; 2],
    },
    /// Choose whether the cluster splits and merges its shards by itself.
    Sharding {
        /// Whether it does.
        auto: bool,
    },
}

/// How a change is planned or started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeOptions<'a> {
    /// Start only if the plan still has this version.
    pub planned: Option<u64>,
    /// Recorded in the cluster's history.
    pub reason: Option<&'a str>,
    /// Go on although a node would get more data than its `memory_max`.
    pub allows_eviction: bool,
}

impl ChangeOptions<'_> {
    fn to_removals(self, node: u32, others: &[u32]) -> ApiRequest {
        let mut call = self.to_request(&Change::Remove { node });
        if !others.is_empty() {
            append_query_parameter(
                &mut call.target,
                "with",
                &Vec::from_iter(others.iter().map(u32::to_string)).join(","),
            );
        }
        call
    }

    fn to_request(self, change: &Change) -> ApiRequest {
        let mut call = change.to_request();
        if let Some(version) = self.planned {
            append_query_parameter(&mut call.target, "plan", &version.to_string());
        }
        if let Some(reason) = self.reason {
            let escaped = utf8_percent_encode(reason, NON_ALPHANUMERIC).to_string();
            append_query_parameter(&mut call.target, "reason", &escaped);
        }
        if self.allows_eviction {
            append_query_parameter(&mut call.target, "allow_eviction", "true");
        }
        call
    }
}

impl Client {
    /// Returns the plan for a change without starting it.
    pub async fn plan(&self, change: &Change) -> Result<Plan, ClientError> {
        self.plan_with(change, ChangeOptions::default()).await
    }

    /// Like [`Client::plan`], with options.
    pub async fn plan_with(&self, change: &Change, options: ChangeOptions<'_>) -> Result<Plan, ClientError> {
        self.fetch_plan(options.to_request(change)).await
    }

    /// Returns one plan for removing `node` and `others`.
    pub async fn plan_removals(
        &self,
        node: u32,
        others: &[u32],
        options: ChangeOptions<'_>,
    ) -> Result<Plan, ClientError> {
        self.fetch_plan(options.to_removals(node, others)).await
    }

    async fn fetch_plan(&self, mut call: ApiRequest) -> Result<Plan, ClientError> {
        append_query_parameter(&mut call.target, "dry_run", "true");
        self.send(ApiRequest { mutates: false, ..call }).await?.parse_json(false)
    }

    /// Starts a change, which continues asynchronously.
    ///
    /// `planned`: start only if the plan still has this version. `reason`: recorded in the
    /// cluster's history. The call is idempotent.
    pub async fn begin(
        &self,
        change: &Change,
        planned: Option<u64>,
        reason: Option<&str>,
    ) -> Result<Begun, ClientError> {
        self.begin_with(change, ChangeOptions { planned, reason, allows_eviction: false }).await
    }

    /// Like [`Client::begin`], with all options.
    pub async fn begin_with(&self, change: &Change, options: ChangeOptions<'_>) -> Result<Begun, ClientError> {
        self.send_change(options.to_request(change)).await
    }

    /// Starts all that [`Client::plan_removals`] plans, or nothing. Each node gets an operation, and this returns the last.
    pub async fn begin_removals(
        &self,
        node: u32,
        others: &[u32],
        options: ChangeOptions<'_>,
    ) -> Result<Begun, ClientError> {
        self.send_change(options.to_removals(node, others)).await
    }

    async fn send_change(&self, call: ApiRequest) -> Result<Begun, ClientError> {
        let response = self.send(call).await?;
        if response.status == StatusCode::ACCEPTED {
            return Ok(Begun::Now(response.parse_json(true)?));
        }
        let already = response.parse_json::<Plan>(true)?.already;
        already.map(Begun::Already).ok_or_else(|| ClientError::Strange {
            endpoint: response.endpoint,
            why: "returned neither an operation nor a reason for starting none".to_owned(),
            mutates: true,
        })
    }

    /// Ends a rolling upgrade that nodes keep reversible. No node can be downgraded afterwards. Idempotent.
    pub async fn finish_upgrade(&self) -> Result<FinishedUpgrade, ClientError> {
        let call = ApiRequest::new(Method::POST, "/v1/cluster/finish-upgrade".to_owned());
        self.send(call.with_default_timeout(CHANGE_TIMEOUT)).await?.parse_json(true)
    }

    /// Returns the recent membership operations, oldest first.
    pub async fn operations(&self) -> Result<Vec<Operation>, ClientError> {
        let response =
            self.send(ApiRequest::get_node_local(OPERATIONS_PATH).with_default_timeout(VIEW_TIMEOUT)).await?;
        Ok(response.parse_json::<ListedOperations>(false)?.into_all())
    }

    /// Returns the recent operations as known to the node at `endpoint`, which need not be one of the client's own.
    pub async fn operations_at(&self, endpoint: &str) -> Result<Vec<Operation>, ClientError> {
        let call = ApiRequest::get_node_local(OPERATIONS_PATH).with_default_timeout(VIEW_TIMEOUT);
        Ok(self.fetch_json_from_node::<ListedOperations>(endpoint, call).await?.into_all())
    }

    /// Returns how far a membership operation has come.
    pub async fn operation(&self, id: u64) -> Result<Operation, ClientError> {
        let call = ApiRequest::get_node_local(format!("{OPERATIONS_PATH}/{id}")).with_default_timeout(VIEW_TIMEOUT);
        self.send(call).await?.parse_json(false)
    }
}

impl Change {
    fn to_request(&self) -> ApiRequest {
        let join = |peer: &String, replaces: Option<u32>| {
            let request = JoinRequest { peer: peer.clone(), replaces };
            ApiRequest::post_json("/v1/cluster/nodes".to_owned(), &request)
        };
        let post = |target: String| ApiRequest::new(Method::POST, target);
        let call = match self {
            Self::Add { peer } => join(peer, None),
            Self::Replace { node, peer } => join(peer, Some(*node)),
            Self::Remove { node } => ApiRequest::new(Method::DELETE, format!("/v1/cluster/nodes/{node}")),
            Self::Drain { node } => post(format!("/v1/cluster/nodes/{node}/drain")),
            Self::Undrain { node } => post(format!("/v1/cluster/nodes/{node}/undrain")),
            Self::Pause => post("/v1/placement/pause".to_owned()),
            Self::Resume => post("/v1/placement/resume".to_owned()),
            Self::Replicas { count } => {
                ApiRequest::post_json("/v1/cluster/replicas".to_owned(), &ReplicasRequest { replicas: *count })
            }
            Self::Split { shard } => post(format!("/v1/shards/{shard}/split")),
            Self::Merge { shards: [shard, with] } => {
                ApiRequest::post_json(format!("/v1/shards/{shard}/merge"), &MergeRequest { with: *with })
            }
            Self::Sharding { auto } => {
                ApiRequest::post_json("/v1/cluster/shards".to_owned(), &ShardingRequest { auto: *auto })
            }
        };
        call.with_default_timeout(CHANGE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_read_from_one_list_and_from_the_two_of_0_6() {
        let [split, drain] = [(1, "split"), (2, "drain")].map(|(id, kind)| {
            serde_json::json!({
                "id": id, "kind": kind, "by": "", "begun_ms": 0, "state": "running",
                "changes_made": 0, "changes_left": 0, "bytes_left": 0, "warnings": [],
            })
        });
        for body in [
            serde_json::json!({ "operations": [split, drain] }),
            serde_json::json!({ "operations": [drain], "shard_operations": [split] }),
        ] {
            let all = ListedOperations::deserialize(&body).expect("it is well-formed").into_all();
            assert_eq!(Vec::from_iter(all.iter().map(|it| it.id)), [1, 2], "{body}");
        }
    }

    #[test]
    fn client_maps_each_membership_change_to_its_http_request() {
        let peer = "d:7401".to_owned();
        for (change, method, target, body) in [
            (Change::Add { peer: peer.clone() }, "POST", "/nodes", r#"{"peer":"d:7401"}"#),
            (Change::Replace { node: 2, peer }, "POST", "/nodes", r#"{"peer":"d:7401","replaces":2}"#),
            (Change::Remove { node: 2 }, "DELETE", "/nodes/2", ""),
            (Change::Drain { node: 2 }, "POST", "/nodes/2/drain", ""),
            (Change::Undrain { node: 2 }, "POST", "/nodes/2/undrain", ""),
            (Change::Pause, "POST", "/placement/pause", ""),
            (Change::Resume, "POST", "/placement/resume", ""),
            (Change::Split { shard: 4 }, "POST", "/shards/4/split", ""),
            (Change::Merge { shards: [4, 2] }, "POST", "/shards/4/merge", r#"{"with":2}"#),
            (Change::Sharding { auto: true }, "POST", "/cluster/shards", r#"{"auto":true}"#),
        ] {
            let call = change.to_request();
            assert_eq!((call.method.as_str(), &call.body[..]), (method, body.as_bytes()));
            assert!(call.target.ends_with(target) && call.mutates, "{}", call.target);
        }
    }
}
