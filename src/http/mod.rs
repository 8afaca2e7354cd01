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
//!   head auth query body upload              reading requests
//!   metrics     request and process metrics
//!   app route capacity response problem/     what handlers take and return
//! ```
//!
//! Parsing (request to operation or [`Problem`]) and rendering (result to response) are pure and
//! tested without a node. A handler is the few lines in between.
//!
//! [`Problem`]: steadfast_cli::api::problem::Problem

use std::sync::Arc;

use steadfast_raft::service::Node;

pub(crate) use self::app::HttpSharedState;
pub(crate) use self::capacity::FILES_WANTED;
use self::capacity::HttpResourceBudgets;
use self::metrics::HttpMetrics;
use crate::access::Authenticator;
use crate::memory::ClientMemoryPools;
use crate::tls::TlsContext;

mod app;
mod auth;
mod body;
mod bulk;
mod capacity;
mod connection;
mod control;
mod cursor;
mod events;
#[cfg(test)]
mod fixture;
mod head;
mod kv;
mod list;
mod metrics;
mod modifiers;
mod multi_key;
mod openapi;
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
mod upload;

impl HttpSharedState {
    /// `files` limits the descriptors of the port and of the node itself.
    pub(crate) fn new(
        node: Node,
        authenticator: Arc<Authenticator>,
        tls: Option<TlsContext>,
        files: Option<u64>,
        memory: ClientMemoryPools,
    ) -> Self {
        let (metrics, capacity) = (Arc::new(HttpMetrics::new()), HttpResourceBudgets::new(files, memory));
        Self { node, login: None, authenticator, metrics, capacity, tls, openapi: openapi::openapi_document }
    }
}
