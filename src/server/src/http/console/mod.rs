//! Serves the web console's files, which `build.rs` embeds. They hold no data, so they need no login.

use axum::extract::Request;
use axum::http::header::{ACCEPT, LOCATION};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};

/// The names and contents of the web console's files.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/console_files.rs"));

/// Only these files run, they reach only this node, and no string can become markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

pub(super) fn is_console_path(path: &str) -> bool {
    path == "/ui" || path.starts_with("/ui/")
}

/// Serves a file of the web console. `None`: the request is not for the console.
pub(super) fn respond(request: &Request) -> Option<Response> {
    let (path, accept) = (request.uri().path(), request.headers().get(ACCEPT));
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return None;
    }
    if path == "/ui" || path == "/" && accept.is_some_and(|it| it.as_bytes().starts_with(b"text/html")) {
        // Relative, for a proxy that adds a prefix.
        return Some((StatusCode::FOUND, [(LOCATION, "ui/")]).into_response());
    }
    let wanted = path.strip_prefix("/ui/").map(|name| if name.is_empty() { "index.html" } else { name })?;
    let (name, content) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let headers = [
        ("content-type", content_type(name)),
        ("content-security-policy", CONTENT_SECURITY_POLICY),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "same-origin"),
        // An upgrade changes them.
        ("cache-control", "no-cache"),
    ];
    Some((headers, *content).into_response())
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}
