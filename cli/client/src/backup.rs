//! Backups and restores. Only the program `steadfast` can read their files.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use reqwest::Method;

use super::bulk::Export;
use super::endpoint::parse_endpoint;
use super::{ApiRequest, Client, ClientError};
use crate::api::backup::{
    ABANDON_RESTORE_PATH, AbandonedRestore, BACKUP_PATH, CHANGES_PATH, CHECK_RESTORE_PATH, CheckRestoreRequest,
    FINISH_RESTORE_PATH, FOLLOW_PATH, FinishRestoreRequest, KEY_SIZES_PATH, KeySizes, KeySizesRequest, NextMarkRequest,
    RestoreTarget, START_RESTORE_PATH, STORED_PATH, StartRestoreRequest, StartedRestore, StoredBackup,
};
use crate::api::health::{StopRequest, StopView};
use crate::api::jobs::{self, JobReportRequest, JobsView};
use crate::api::moves::{self, CheckMoveRequest, MoveTarget};
use crate::api::routing::{Node, Routing};

/// The timeout of a request that starts or ends a restore, which changes several shards, or settings.
const RESTORE_STEP_TIMEOUT: Duration = Duration::from_secs(30);
const RESTORE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// A larger step goes to one node at a time: each copy of it would cost the cluster as much again.
const HEDGED_BYTES_MAX: usize = 16 << 10;

impl Client {
    /// Starts a backup of the whole cluster at one instant. Its chunks make a file for `steadfast restore`.
    pub async fn backup(&self) -> Result<Export, ClientError> {
        let call = &ApiRequest::new(Method::GET, BACKUP_PATH.to_owned());
        let begin = |endpoint: String| async move { self.open_response_stream(&endpoint, call).await };
        self.with_failover(None, self.deadline(call), begin).await
    }

    /// Starts the next file of a change stream.
    #[doc(hidden)]
    pub async fn backup_changes(&self, request: NextMarkRequest) -> Result<Export, ClientError> {
        let call = &ApiRequest::post_json(CHANGES_PATH.to_owned(), &request).read_only();
        let begin = |endpoint: String| async move { self.open_response_stream(&endpoint, call).await };
        self.with_failover(None, self.deadline(call), begin).await
    }

    /// Sends an encoded step of a replicator, which may be repeated, and returns the encoded reply.
    #[doc(hidden)]
    pub async fn follow(&self, step: Bytes, timeout: Duration) -> Result<Bytes, ClientError> {
        let call = ApiRequest {
            body: step,
            shown_body: Some("STEP".into()),
            ..ApiRequest::new(Method::POST, FOLLOW_PATH.to_owned())
        };
        let call = &call.read_only();
        // Only a client's own timeout is passed on to the node.
        let client = &Self { timeout: self.timeout.max(Some(timeout)), ..self.clone() };
        let deadline = client.deadline(call);
        if call.body.len() <= HEDGED_BYTES_MAX {
            return Ok(client.send_preferring(None, call, deadline).await?.body);
        }
        let send = |endpoint: String| async move { client.send_following_redirects(&endpoint, call, deadline).await };
        Ok(client.with_failover(None, deadline, send).await?.body)
    }

    /// Tells the cluster that a backup is safely stored, for its metrics.
    pub async fn record_backup(&self, stored: StoredBackup) -> Result<(), ClientError> {
        self.send(ApiRequest::post_json(STORED_PATH.to_owned(), &stored)).await.map(drop)
    }

    /// Returns the cluster's backups, streams and standbys.
    pub async fn jobs(&self) -> Result<JobsView, ClientError> {
        self.send(ApiRequest::get_node_local(jobs::PATH)).await?.parse_json(false)
    }

    /// Tells the cluster that a job has stored a backup or a mark, and returns all jobs. Idempotent.
    pub async fn report_job(&self, report: &JobReportRequest) -> Result<JobsView, ClientError> {
        self.send(ApiRequest::post_json(jobs::PATH.to_owned(), report)).await?.parse_json(true)
    }

    /// Makes the cluster forget a job, until that reports again. Returns the others.
    pub async fn retire_job(&self, id: u64) -> Result<JobsView, ClientError> {
        self.send(ApiRequest::new(Method::DELETE, format!("{}/{id}", jobs::PATH))).await?.parse_json(true)
    }

    /// Reserves a node's stop, unless a node has a reservation that the request does not name. Idempotent.
    pub async fn reserve_stop(&self, request: &StopRequest) -> Result<StopView, ClientError> {
        self.send(ApiRequest::post_json("/v1/cluster/stops".to_owned(), request)).await?.parse_json(true)
    }

    /// Asks how the clients of a Redis would find the cluster.
    #[doc(hidden)]
    pub async fn check_move(&self, request: &CheckMoveRequest) -> Result<MoveTarget, ClientError> {
        let call = ApiRequest::post_json(moves::CHECK_PATH.to_owned(), request).read_only();
        let call = ApiRequest { shown_body: Some("LOGINS".into()), ..call.with_default_timeout(RESTORE_STEP_TIMEOUT) };
        self.send(call).await?.parse_json(false)
    }

    /// Checks whether a restore could start.
    #[doc(hidden)]
    pub async fn check_restore(&self, request: &CheckRestoreRequest) -> Result<RestoreTarget, ClientError> {
        let call = ApiRequest::post_json(CHECK_RESTORE_PATH.to_owned(), request).read_only();
        self.send(call.with_default_timeout(RESTORE_CHECK_TIMEOUT)).await?.parse_json(false)
    }

    /// Returns the sizes of keys that the caller may replace or delete.
    #[doc(hidden)]
    pub async fn key_sizes(&self, request: &KeySizesRequest) -> Result<KeySizes, ClientError> {
        let call = ApiRequest::post_json(KEY_SIZES_PATH.to_owned(), request).read_only();
        self.send(call.with_default_timeout(RESTORE_CHECK_TIMEOUT)).await?.parse_json(false)
    }

    /// Starts a new, numbered attempt to restore a backup, and closes the empty cluster to all but that attempt.
    #[doc(hidden)]
    pub async fn start_restore(&self, request: &StartRestoreRequest) -> Result<StartedRestore, ClientError> {
        let call = ApiRequest::post_json(START_RESTORE_PATH.to_owned(), request);
        self.send(call.with_default_timeout(RESTORE_STEP_TIMEOUT)).await?.parse_json(true)
    }

    /// Opens a cluster whose restore has not ended, with the keys that it has. Idempotent.
    #[doc(hidden)]
    pub async fn abandon_restore(&self) -> Result<AbandonedRestore, ClientError> {
        let call = ApiRequest::new(Method::POST, ABANDON_RESTORE_PATH.to_owned());
        self.send(call.with_default_timeout(RESTORE_STEP_TIMEOUT)).await?.parse_json(true)
    }

    /// Returns a client that first asks those nodes of a cluster that answer at their own addresses. A load balancer
    /// passes nothing on to nodes that are not ready.
    #[doc(hidden)]
    pub async fn bypassing_balancers(mut self, routing: &Routing) -> Self {
        let scheme = if self.encrypted { "https" } else { "http" };
        let reach = async |node: &Node| {
            let is_member = self.view(&node.http).await.ok()?.cluster == routing.cluster;
            parse_endpoint(&node.http, scheme).ok().filter(|_| is_member)
        };
        let mut endpoints = Vec::from_iter(join_all(routing.nodes.iter().map(reach)).await.into_iter().flatten());
        // Those that were asked for keep their order.
        endpoints.sort_by_key(|own| self.endpoints.iter().position(|given| given == own).unwrap_or(usize::MAX));
        self.endpoints.retain(|given| !endpoints.contains(given));
        self.endpoints.splice(..0, endpoints);
        self
    }

    /// Finishes a restore: applies the backup's settings, and opens the cluster. Idempotent.
    #[doc(hidden)]
    pub async fn finish_restore(&self, request: &FinishRestoreRequest) -> Result<(), ClientError> {
        let call = ApiRequest::post_json(FINISH_RESTORE_PATH.to_owned(), request);
        let shown_body = Some("SETTINGS".into());
        self.send(ApiRequest { shown_body, ..call.with_default_timeout(RESTORE_STEP_TIMEOUT) }).await.map(drop)
    }
}
