//! The request that bootstraps a cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use steadfast_client::api::cluster::{InitRequest, ShardCount};
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_raft::node::api::BootstrapRequest;
use steadfast_sys::net::PeerAddress;
use tokio::time::Instant;

use super::view;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::problem::{ErrorCode, init_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::{HttpHandlerResult, json_response};
use crate::http::{auth, body};

/// Longest body: a hundred long addresses.
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;
/// Default bootstrap timeout: it dials every node.
const TIMEOUT_DEFAULT: Duration = limits::TIMEOUT_MAX;

const NAME_EACH: &str = "list each node's peer address once: --node a:7401 --node b:7401 --node \
                         c:7401, or {\"nodes\": [\"a:7401\", \"b:7401\", \"c:7401\"]}";
const EXAMPLE: &str = "send {\"nodes\": [\"a:7401\", \"b:7401\", \"c:7401\"]} as application/json";

pub(in crate::http) async fn bootstrap_cluster(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    auth::check_origin(&head.headers)?;
    body::require_json_type(&head.headers, EXAMPLE)?;
    let query = QueryParams::parse(&head.uri, &[QueryParam::Timeout])?;
    let deadline = started + query.timeout(TIMEOUT_DEFAULT)?;
    body::check_length_and_encoding(&head.headers, BODY_BYTES_MAX)?;
    let asked = parse_init_request(&body::read_body(body, BODY_BYTES_MAX, deadline).await?)?;
    let response =
        app.node.admin().init_cluster(asked, deadline).await.map_err(|error| init_error_to_problem(&error))?;
    let status = if response.created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(json_response(status, &view::init_result_to_wire(&response)))
}

fn parse_init_request(bytes: &[u8]) -> Result<BootstrapRequest, Box<Problem>> {
    let wire: InitRequest = body::parse_json_object(bytes, EXAMPLE)?;
    let refuse = |detail: String| ErrorCode::BadInit.with_hint(detail, NAME_EACH);
    if wire.nodes.is_empty() || limits::NODES_MAX < wire.nodes.len() {
        let detail =
            format!("{} nodes are listed; a new cluster needs 1, or 3 to {}", wire.nodes.len(), limits::NODES_MAX);
        return Err(refuse(detail));
    }
    if let Some(bad) = wire.nodes.iter().find(|node| !is_host_port(node)) {
        return Err(refuse(format!("{bad:?} is not HOST:PORT")));
    }
    let mut seen = BTreeSet::new();
    if let Some(twice) = wire.nodes.iter().find(|node| !seen.insert(node.as_str())) {
        return Err(refuse(format!("{twice} is listed twice")));
    }
    let InitRequest { nodes, shards, replicas } = wire;
    let shards = match shards {
        ShardCount::Auto => None,
        ShardCount::Fixed(count) => Some(count),
    };
    Ok(BootstrapRequest { nodes: nodes.into_iter().map(PeerAddress).collect(), shards, replicas })
}

/// Returns whether `text` is a host and a port that can be dialled.
pub(super) fn is_host_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let ip = bare.unwrap_or(host).parse::<std::net::IpAddr>().ok();
    let well = match bare {
        Some(_) => ip.is_some(),
        None => !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || "/:@".contains(c)),
    };
    let digits = port.bytes().all(|byte| byte.is_ascii_digit());
    well && digits && matches!(port.parse::<u16>(), Ok(1..)) && !ip.is_some_and(|ip| ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;
    use axum::http::header::CONTENT_TYPE;

    use super::*;

    fn parse_nodes(body: &str) -> Result<Vec<String>, (u16, String)> {
        match parse_init_request(body.as_bytes()) {
            Ok(request) => Ok(request.nodes.into_iter().map(|node| node.0).collect()),
            Err(problem) => Err((problem.status, problem.code)),
        }
    }

    #[test]
    fn init_body_nodes_parse_only_as_host_and_port() {
        let body = r#"{"nodes": ["127.0.0.1:7401", "db2.example:7401", "[::1]:7403"]}"#;
        let nodes = ["127.0.0.1:7401", "db2.example:7401", "[::1]:7403"].map(str::to_owned);
        assert_eq!(parse_nodes(body), Ok(nodes.to_vec()));
        for bad in ["a", "a:", ":1", "a:0", "a:65536", "a:+1", "0.0.0.0:1", "[::]:1", "::1:7401", "http://a:1", "a b:1"]
        {
            let body = format!(r#"{{"nodes": ["{bad}"]}}"#);
            assert_eq!(parse_nodes(&body), Err((400, "bad-init".to_owned())), "{bad}");
        }
    }

    #[test]
    fn init_body_with_an_invalid_node_list_is_refused() {
        let refused = Err((400, "bad-init".to_owned()));
        assert_eq!(parse_nodes(r#"{"nodes": []}"#), refused);
        assert_eq!(parse_nodes(r#"{"nodes": ["a:1", "a:1"]}"#), refused);
        let many: Vec<_> = (0..=limits::NODES_MAX).map(|n| format!("\"n{n}:1\"")).collect();
        assert_eq!(parse_nodes(&format!(r#"{{"nodes": [{}]}}"#, many.join(","))), refused);
    }

    #[test]
    fn malformed_init_bodies_are_refused() {
        for bad in ["", "[]", "{}", r#"{"nodes": "a:1"}"#, r#"{"nodes": ["a:1"], "slots": 6}"#, "{"] {
            assert_eq!(parse_nodes(bad), Err((400, "bad-json".to_owned())), "{bad}");
        }
    }

    #[test]
    fn init_body_defaults_the_shard_and_replica_counts() {
        let numbers = |body: &str| {
            let request = parse_init_request(body.as_bytes()).expect("it is well-formed");
            (request.shards, request.replicas)
        };
        let nodes = r#""nodes": ["a:1", "b:1", "c:1"]"#;
        let defaults = (None, limits::REPLICAS_DEFAULT);
        assert_eq!(numbers(&format!("{{{nodes}}}")), defaults);
        assert_eq!(numbers(&format!(r#"{{{nodes}, "shards": 12, "replicas": 5}}"#)), (Some(12), 5));
        assert_eq!(numbers(&format!(r#"{{{nodes}, "shards": "auto"}}"#)), defaults);
        let refused = Err((400, "bad-json".to_owned()));
        for bad in ["-1", "1.5", "\"6\"", "4294967296"] {
            assert_eq!(parse_nodes(&format!(r#"{{{nodes}, "shards": {bad}}}"#)), refused, "{bad}");
        }
    }

    #[test]
    fn init_request_needs_a_json_content_type() {
        let check = |media: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            media.map(|media| headers.insert(CONTENT_TYPE, media.parse().expect("a media type")));
            body::require_json_type(&headers, EXAMPLE).map_err(|problem| problem.status)
        };
        assert_eq!(check(Some("application/json")), Ok(()));
        assert_eq!(check(Some("Application/JSON; charset=utf-8")), Ok(()));
        for bad in [None, Some("text/plain"), Some("application/jsonp"), Some("")] {
            assert_eq!(check(bad), Err(415), "{bad:?}");
        }
    }
}
