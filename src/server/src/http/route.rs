//! A row of the route table: a handler, who may call it, and its description for OpenAPI.

use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::{Method, StatusCode, Uri};
use futures_util::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use steadfast_codec::types::NodeId;
use steadfast_state::permissions::RequiredAccess;

use super::app::{HttpConnectionContext, HttpSharedState};
use super::problem::ErrorCode;
use super::query::{QueryParam, QueryParams};
use super::response::{HttpHandlerResult, encoded_json_response};
use super::{body, peers};

type PerNodeHandler = for<'a> fn(&'a HttpSharedState, &'a Uri) -> BoxFuture<'a, HttpHandlerResult>;

#[derive(Clone, Copy, Debug)]
pub(super) enum RouteHandler {
    /// Returns node-local state. It takes no parameters.
    View(fn(&HttpSharedState) -> HttpHandlerResult),
    /// Returns the state of this node, or of the one that the parameter `node` names. It must not depend on the user.
    PerNode(PerNodeHandler),
    /// Reads the request's head, and never waits.
    Immediate(fn(&HttpSharedState, &HttpConnectionContext, &Request) -> HttpHandlerResult),
    Call(for<'a> fn(&'a HttpSharedState, &'a HttpConnectionContext, Request) -> BoxFuture<'a, HttpHandlerResult>),
}

/// The body of a request or a response.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(test), expect(dead_code, reason = "tests generate the OpenAPI document from it"))]
pub(super) enum BodyKind {
    None,
    Bytes,
    Lines,
    Text,
    Metrics,
    Events(fn(&mut SchemaGenerator) -> Schema),
    Json(fn(&mut SchemaGenerator) -> Schema),
}

/// A response that is no error: its status, its description and its body.
pub(super) type ResponseSpec = (u16, &'static str, BodyKind);

#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(test), expect(dead_code, reason = "tests generate the OpenAPI document from it"))]
pub(super) struct HttpRoute {
    pub(super) method: &'static str,
    /// `{key}` is all that is left of a path, any other parameter one segment.
    pub(super) path: &'static str,
    pub(super) name: &'static str,
    pub(super) handler: RouteHandler,
    pub(super) label: &'static str,
    /// The required permission. A route that may read or write has the higher one here.
    pub(super) access: RequiredAccess,
    pub(super) summary: &'static str,
    pub(super) parameters: &'static [&'static str],
    /// Whether the route heeds a fence, a session and an idempotency key.
    pub(super) takes_modifiers: bool,
    pub(super) body: BodyKind,
    pub(super) responses: &'static [ResponseSpec],
    /// Statuses of problems that a client should expect beside those that any request can meet.
    pub(super) error_statuses: &'static [u16],
}

/// Only tests generate the OpenAPI document, so the server is built without the schemas.
const fn schema_of<T: JsonSchema>() -> fn(&mut SchemaGenerator) -> Schema {
    if cfg!(test) { SchemaGenerator::subschema_for::<T> } else { |_| Schema::default() }
}

pub(super) const fn json_body<T: JsonSchema>() -> BodyKind {
    BodyKind::Json(schema_of::<T>())
}

pub(super) const fn event_stream_body<T: JsonSchema>() -> BodyKind {
    BodyKind::Events(schema_of::<T>())
}

/// Begins a row of the table of routes. Unless the row says otherwise, a route is about the cluster and for
/// administrators.
pub(super) const fn declare_route(
    method: &'static str,
    path: &'static str,
    name: &'static str,
    handler: RouteHandler,
) -> HttpRoute {
    HttpRoute {
        method,
        path,
        name,
        handler,
        label: "cluster",
        access: RequiredAccess::Admin,
        summary: "",
        parameters: &[],
        takes_modifiers: false,
        body: BodyKind::None,
        responses: &[],
        error_statuses: &[],
    }
}

impl HttpRoute {
    pub(super) const fn with_metric_label_and_access(self, label: &'static str, access: RequiredAccess) -> Self {
        Self { label, access, ..self }
    }

    pub(super) const fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    pub(super) const fn parameters(self, parameters: &'static [&'static str]) -> Self {
        Self { parameters, ..self }
    }

    pub(super) const fn with_modifiers(self) -> Self {
        Self { takes_modifiers: true, ..self }
    }

    pub(super) const fn body(self, body: BodyKind) -> Self {
        Self { body, ..self }
    }

    pub(super) const fn responses(self, responses: &'static [ResponseSpec]) -> Self {
        Self { responses, ..self }
    }

    pub(super) const fn error_statuses(self, error_statuses: &'static [u16]) -> Self {
        Self { error_statuses, ..self }
    }

    /// Whether the route needs no login: supervisors probe these routes, which reveal nothing else.
    pub(super) fn is_public(&self) -> bool {
        self.access == RequiredAccess::Nothing
    }

    /// Whether the route accepts this method. GET implies HEAD, and load balancers probe with
    /// OPTIONS.
    pub(super) fn accepts_method(&self, method: &Method) -> bool {
        self.method == method.as_str()
            || self.method == "GET" && (*method == Method::HEAD || self.is_public() && *method == Method::OPTIONS)
    }

    pub(super) async fn call_handler(
        &self,
        app: &HttpSharedState,
        caller: &HttpConnectionContext,
        mut request: Request,
    ) -> HttpHandlerResult {
        // Load balancers may send a body with a probe.
        if matches!(self.body, BodyKind::None) && !request.body().is_end_stream() && !self.is_public() {
            let sent = std::mem::take(request.body_mut());
            Box::pin(body::read_empty_body(request.headers(), sent)).await?;
        }
        match self.handler {
            RouteHandler::View(show) => {
                // Load balancers add arbitrary parameters to probes.
                if !self.is_public() {
                    QueryParams::parse(request.uri(), &[])?;
                }
                show(app)
            }
            RouteHandler::PerNode(show) => Box::pin(show_here_or_at_peer(app, show, request.into_parts().0.uri)).await,
            RouteHandler::Immediate(handle) => handle(app, caller, &request),
            RouteHandler::Call(call) => call(app, caller, request).await,
        }
    }
}

async fn show_here_or_at_peer(app: &HttpSharedState, show: PerNodeHandler, uri: Uri) -> HttpHandlerResult {
    match QueryParams::pick(&uri, &[QueryParam::Node])?.number(QueryParam::Node)?.map(NodeId) {
        Some(node) if node != app.node.id() => {
            if !app.node.status().cluster().nodes.iter().any(|it| it.node == node) {
                return Err(ErrorCode::NoSuchNode.with_detail(format!("this cluster has no node {node}")));
            }
            Ok(encoded_json_response(StatusCode::OK, peers::fetch(app, node, &uri.to_string()).await?))
        }
        _ => show(app, &uri).await,
    }
}
