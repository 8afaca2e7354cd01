//! The HTTP API (decision 21): it only parses requests and renders responses.
//!
//! ```text
//!   connection  one client of the listener
//!   router      one request: finds its route, logs in, measures, renders its problem
//!   routes      the route table: handlers, permissions and OpenAPI descriptions
//!   openapi     the API description, generated from that table
//!   kv/         request -> operation -> node -> result -> response; also counters and transactions
//!   many        the same for each item of a multi-key request
//!   list        keys in order, a page at a time
//!   prefix      deletion by prefix
//!   bulk/       export and import
//!   events/     streaming responses
//!   control/    bootstrap, status, administration, probes
//!   console/    the web console's files
//!   activity    the last hour, and slow requests
//!   peers       another node's response, over the peer connection
//!   head host auth query body upload         reading requests
//!   metrics     request and process metrics
//!   app route capacity response problem/     what handlers take and return
//! ```
//!
//! Parsing (request to operation or [`Problem`]) and rendering (result to response) are pure and
//! tested without a node. A handler is the few lines in between.
//!
//! [`Problem`]: steadfast_client::api::problem::Problem

use std::sync::Arc;

use anyhow::Context;
use steadfast_service::Node;
use steadfast_service::status::inspect::InspectionTopic;
use steadfast_sys::runtime::{Task, spawn};

use self::activity::NodeActivity;
pub(crate) use self::app::HttpSharedState;
use self::capacity::HttpResourceBudgets;
pub(crate) use self::capacity::OTHER_FILES;
pub(crate) use self::departed::answer_as_departed;
pub(crate) use self::host::AllowedHosts;
use self::metrics::HttpMetrics;
use crate::access::Authenticator;
use crate::dev_link::DevLink;
use crate::memory::ClientMemoryPools;
use crate::resp::RedisPorts;
use crate::tls::TlsContext;

mod activity;
mod app;
mod auth;
mod body;
mod bulk;
mod capacity;
mod connection;
mod console;
mod control;
mod cordon;
mod cursor;
mod departed;
mod events;
#[cfg(test)]
mod fixture;
mod head;
mod host;
#[cfg(any(test, feature = "simulation"))]
pub(crate) mod in_memory;
mod kv;
mod list;
mod metrics;
mod modifiers;
mod multi_key;
#[cfg(test)]
mod openapi;
mod peers;
mod prefix;
mod problem;
mod query;
mod response;
mod route;
mod router;
mod routes;
mod sessions;
#[cfg(test)]
mod tests;
mod timer;
mod upload;

impl HttpSharedState {
    /// `files` limits the descriptors of the port and of the node itself.
    pub(crate) fn new(
        node: Node,
        authenticator: Arc<Authenticator>,
        tls: Option<TlsContext>,
        (files, memory): (Option<u64>, ClientMemoryPools),
        redis_ports: RedisPorts,
    ) -> Self {
        let metrics = Arc::new(HttpMetrics::new());
        let capacity = HttpResourceBudgets::new(files, memory);
        let activity = Arc::new(NodeActivity::new(redis_ports));
        Self {
            node,
            login: None,
            authenticator,
            metrics,
            activity,
            capacity,
            tls,
            dev: None,
            hosts: Arc::default(),
            diagnostics: Arc::default(),
        }
    }

    /// Starts to sample the node's activity, to log its warnings, and to answer other nodes' questions about this node.
    pub(crate) fn start_monitoring(self: &Arc<Self>) -> Task<()> {
        let app = Arc::downgrade(self);
        self.node.status().set_inspection_handler(
            InspectionTopic::Http,
            Box::new(move |target| Box::pin(router::answer_peer(app.upgrade(), target))),
        );
        let (activity, node) = (Arc::clone(&self.activity), self.node.clone());
        let log = control::health::log_findings(Arc::downgrade(self));
        spawn(async move {
            tokio::join!(activity.run_sampler(node), log);
        })
    }

    /// Enables the routes under `/v1/dev`.
    pub(crate) fn linked_to_dev(self) -> anyhow::Result<Self> {
        let link = DevLink::from_stdin().context("standard input is not a socket; only `dev` passes --dev-link")?;
        Ok(Self { dev: Some(link), ..self })
    }
}
