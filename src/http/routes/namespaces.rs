//! The namespace rows of the route table.

use schemars::SchemaGenerator;
use steadfast_cli::api::namespace::{NamespaceRequest, NamespacesView};
use steadfast_state::permissions::Need;

use super::{Answer, Body, Handler, Route};
use crate::http::control::namespaces;

pub(super) const LIST: Route = Route {
    method: "GET",
    path: "/v1/namespaces",
    handler: Handler::View(namespaces::show),
    label: "cluster",
    need: Need::Admin,
    name: "namespaces",
    summary: "Lists namespaces: key prefixes with their own settings.",
    parameters: &[],
    body: Body::None,
    answers: &[(
        200,
        "The namespaces.",
        Answer::Json(SchemaGenerator::subschema_for::<NamespacesView>),
    )],
    problems: &[],
};

pub(super) const SET: Route = Route {
    method: "PUT",
    path: "/v1/namespaces/{name}",
    handler: Handler::Call(namespaces::set),
    name: "setNamespace",
    summary: "Creates a namespace, or replaces all its settings.",
    parameters: &["name", "timeout"],
    body: Body::Json(SchemaGenerator::subschema_for::<NamespaceRequest>),
    problems: &[400, 404, 408, 413, 415, 503, 504, 507],
    ..LIST
};

pub(super) const DELETE: Route = Route {
    method: "DELETE",
    handler: Handler::Call(namespaces::delete),
    name: "deleteNamespace",
    summary: "Deletes a namespace, but keeps its keys.",
    body: Body::None,
    ..SET
};
