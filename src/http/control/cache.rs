//! Cache statistics, top keys and the eviction policy, as this node knows them.

use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use steadfast_cli::api::cache::{CacheView, TopKey, TopKeys};
use steadfast_cli::api::cluster::Eviction;
use steadfast_cli::api::namespace::NamespaceStats;
use steadfast_cli::api::ops::text_or_base64;
use steadfast_cli::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_raft::cluster::status::cache::Rank;
use steadfast_raft::replica::namespaces::NamespaceCounts;
use steadfast_state::entry::eviction::{NoPolicy, Policy};

use super::setting;
use crate::http::app::{App, Caller};
use crate::http::auth;
use crate::http::problem::{ErrorCode, RequestKind, request_error};
use crate::http::query::{Name, Query};
use crate::http::response::{Handled, json};

/// Default number of top keys.
const KEYS_DEFAULT: usize = 20;

/// Returns cache statistics.
pub(in crate::http) fn show(app: &App) -> Handled {
    let node = &app.node;
    let counts = node.cache_counts();
    let namespaces = node.namespace_counts().into_iter().map(|(name, counts)| {
        let NamespaceCounts { hits, misses, keys, bytes, evicted } = counts;
        (name, NamespaceStats { hits, misses, keys, bytes, evicted })
    });
    let view = CacheView {
        policy: node.eviction().name().to_owned(),
        memory_bytes: node.status().shards.iter().map(|shard| shard.bytes).sum(),
        memory_bytes_max: node.memory_bytes_max(),
        keys: counts.keys,
        bytes: counts.bytes,
        hits: counts.hits,
        misses: counts.misses,
        evicted: counts.evicted,
        expired: counts.expired,
        namespaces: namespaces.collect(),
    };
    Ok(json(StatusCode::OK, &view))
}

/// Returns the largest or most used keys.
pub(in crate::http) async fn keys(app: &App, _: &Caller, request: Request) -> Handled {
    let (rank, count) = parse(request.uri())?;
    let top = app.node.top_keys(rank, count).await;
    let key = |it: &steadfast_raft::cluster::status::cache::TopKey| {
        let (key, key64) = text_or_base64(it.key.as_bytes());
        TopKey { key, key64, bytes: it.bytes, uses: it.uses }
    };
    Ok(json(StatusCode::OK, &TopKeys { keys: top.iter().map(key).collect() }))
}

fn parse(uri: &Uri) -> Result<(Rank, usize), Box<Problem>> {
    let query = Query::parse(uri, &[Name::By, Name::Limit])?;
    let refuse = |detail: String| {
        let hint = "GET /v1/cache/keys?by=bytes&limit=20, or by=uses";
        ErrorCode::BadParameter.with_title("Invalid key ranking", detail, hint)
    };
    let rank = match query.get(Name::By) {
        None | Some("bytes") => Rank::Bytes,
        Some("uses") => Rank::Uses,
        Some(other) => return Err(refuse(format!("by={other:?} is neither bytes nor uses"))),
    };
    let Some(limit) = query.get(Name::Limit) else { return Ok((rank, KEYS_DEFAULT)) };
    let count = limit.parse().ok().filter(|it| (1..=limits::PAGE_KEYS_MAX).contains(it));
    let max = limits::PAGE_KEYS_MAX;
    let count = count.ok_or_else(|| refuse(format!("limit={limit} is not between 1 and {max}")))?;
    Ok((rank, count))
}

const EXAMPLE: &str = "send {\"policy\": \"allkeys-lfu\"} as application/json";

/// Shows the policy, as this node knows it.
pub(in crate::http) fn show_eviction(app: &App) -> Handled {
    Ok(policy_response(app.node.eviction()))
}

/// Changes the policy.
pub(in crate::http) async fn set_eviction(app: &App, _: &Caller, request: Request) -> Handled {
    let (asked, deadline): (Eviction, _) = setting::read(app, request, EXAMPLE).await?;
    let policy = parse_policy(&asked.policy)?;
    let set = app.node.set_eviction(policy, deadline).await;
    set.map_err(|error| request_error(&error, RequestKind::Write, &app.node.status()))?;
    Ok(auth::audited(policy_response(policy), policy.to_string()))
}

fn parse_policy(name: &str) -> Result<Policy, Box<Problem>> {
    name.parse()
        .map_err(|error: NoPolicy| ErrorCode::BadPolicy.with_hint(error.to_string(), EXAMPLE))
}

fn policy_response(policy: Policy) -> Response {
    json(StatusCode::OK, &Eviction { policy: policy.name().to_owned() })
}

#[cfg(test)]
mod tests {
    use steadfast_cli::api::cluster::POLICIES;

    use super::*;

    #[test]
    fn keys_are_ranked_by_bytes_or_uses() {
        let parsed = |query: &str| {
            let uri: Uri = format!("/v1/cache/keys{query}").parse().expect("a target");
            parse(&uri).map_err(|problem| problem.code)
        };
        assert_eq!(parsed(""), Ok((Rank::Bytes, KEYS_DEFAULT)));
        assert_eq!(parsed("?by=uses&limit=3"), Ok((Rank::Uses, 3)));
        for bad in ["?by=name", "?limit=0", "?limit=1001", "?limit=x"] {
            assert_eq!(parsed(bad), Err("bad-parameter".to_owned()), "{bad}");
        }
    }

    #[test]
    fn the_command_line_knows_the_same_policies() {
        let (names, aliases) = (Policy::ALL.map(Policy::name), Policy::ALIASES.map(|it| it.0));
        assert_eq!(POLICIES[..], [&names[..], &aliases].concat());
    }
}
