//! A row of the route table: a handler, who may call it, and its description for OpenAPI.

use axum::extract::Request;
use axum::http::Method;
use futures_util::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use steadfast_state::permissions::Need;

use super::app::{App, Caller};
use super::query::Query;
use super::response::Handled;

#[derive(Clone, Copy, Debug)]
pub(super) enum Handler {
    /// Returns node-local state. It takes no parameters.
    View(fn(&App) -> Handled),
    /// Reads the request's head, and never waits.
    Immediate(fn(&App, &Caller, &Request) -> Handled),
    Call(for<'a> fn(&'a App, &'a Caller, Request) -> BoxFuture<'a, Handled>),
}

/// The body of a request or a response.
#[derive(Clone, Copy, Debug)]
pub(super) enum BodyKind {
    None,
    Bytes,
    Lines,
    Text,
    Metrics,
    Events(fn(&mut SchemaGenerator) -> Schema),
    Json(fn(&mut SchemaGenerator) -> Schema),
}

/// A response that is no problem: its status, its description and its body.
pub(super) type ResponseSpec = (u16, &'static str, BodyKind);

/// One method of one path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) method: &'static str,
    /// `{key}` is all that is left of a path, any other parameter one segment.
    pub(super) path: &'static str,
    pub(super) name: &'static str,
    handler: Handler,
    /// Its metric label.
    pub(super) label: &'static str,
    /// The required permission. A route that may read or write has the higher one here.
    pub(super) need: Need,
    pub(super) summary: &'static str,
    pub(super) parameters: &'static [&'static str],
    pub(super) body: BodyKind,
    pub(super) answers: &'static [ResponseSpec],
    /// Statuses of problems that a client should expect beside those that any request can meet.
    pub(super) problems: &'static [u16],
}

pub(super) const fn json<T: JsonSchema>() -> BodyKind {
    BodyKind::Json(SchemaGenerator::subschema_for::<T>)
}

pub(super) const fn events<T: JsonSchema>() -> BodyKind {
    BodyKind::Events(SchemaGenerator::subschema_for::<T>)
}

/// Begins a row. Unless it says otherwise, a route is about the cluster and for administrators.
pub(super) const fn route(
    method: &'static str,
    path: &'static str,
    name: &'static str,
    handler: Handler,
) -> Route {
    Route {
        method,
        path,
        name,
        handler,
        label: "cluster",
        need: Need::Admin,
        summary: "",
        parameters: &[],
        body: BodyKind::None,
        answers: &[],
        problems: &[],
    }
}

impl Route {
    pub(super) const fn access(self, label: &'static str, need: Need) -> Self {
        Self { label, need, ..self }
    }

    pub(super) const fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    pub(super) const fn parameters(self, parameters: &'static [&'static str]) -> Self {
        Self { parameters, ..self }
    }

    pub(super) const fn body(self, body: BodyKind) -> Self {
        Self { body, ..self }
    }

    pub(super) const fn answers(self, answers: &'static [ResponseSpec]) -> Self {
        Self { answers, ..self }
    }

    pub(super) const fn problems(self, problems: &'static [u16]) -> Self {
        Self { problems, ..self }
    }

    /// Whether it needs no login: supervisors probe these routes, which reveal nothing else.
    pub(super) fn is_open(&self) -> bool {
        self.need == Need::Nothing
    }

    /// Whether the route accepts this method. GET implies HEAD, and load balancers probe with
    /// OPTIONS.
    pub(super) fn takes(&self, method: &Method) -> bool {
        self.method == method.as_str()
            || self.method == "GET"
                && (*method == Method::HEAD || self.is_open() && *method == Method::OPTIONS)
    }

    /// Answers a request.
    pub(super) async fn answer(&self, app: &App, caller: &Caller, request: Request) -> Handled {
        match self.handler {
            Handler::View(show) => {
                // Load balancers add arbitrary parameters to probes.
                if !self.is_open() {
                    Query::parse(request.uri(), &[])?;
                }
                show(app)
            }
            Handler::Immediate(handle) => handle(app, caller, &request),
            Handler::Call(call) => call(app, caller, request).await,
        }
    }
}
