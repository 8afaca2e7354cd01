//! Cache statistics, top keys and the eviction policy, as this node knows them.

use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use steadfast_client::api::cache::{CacheView, PrefixTotals, PrefixTotalsView, TopKey, TopKeys};
use steadfast_client::api::cluster::Eviction;
use steadfast_client::api::key::from_key64;
use steadfast_client::api::namespace::NamespaceStats;
use steadfast_client::api::ops::text_or_base64;
use steadfast_client::api::problem::Problem;
use steadfast_cluster::status::cache::TopKeysMetric;
use steadfast_codec::{CollectMap, limits};
use steadfast_raft::replica::namespaces::NamespaceCacheStats;
use steadfast_state::entry::eviction::{EvictionPolicy, UnknownPolicyError};

use super::setting;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::auth;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::{HttpHandlerResult, json_response};

const KEYS_DEFAULT: usize = 20;

pub(in crate::http) async fn handle_cache_stats(app: &HttpSharedState, uri: &Uri) -> HttpHandlerResult {
    QueryParams::parse(uri, &[QueryParam::Node])?;
    let node = &app.node;
    let counts = node.status().cache_stats();
    let namespaces = node.status().namespace_counts().into_iter().map(|(name, counts)| {
        let NamespaceCacheStats { hits, misses, keys, bytes, evicted } = counts;
        (name, NamespaceStats { hits, misses, keys, bytes, evicted })
    });
    let view = CacheView {
        policy: node.settings().eviction_policy().name().to_owned(),
        memory_bytes: node.status().cluster().shards.iter().map(|shard| shard.bytes).sum(),
        memory_bytes_max: node.data_bytes_max(),
        keys: counts.keys,
        bytes: counts.bytes,
        hits: counts.hits,
        misses: counts.misses,
        evicted: counts.evicted,
        expired: counts.expired,
        namespaces: namespaces.collect_map(),
        namespace_bytes_by_shard: node.status().namespace_bytes_by_shard(),
    };
    Ok(json_response(StatusCode::OK, &view))
}

pub(in crate::http) async fn handle_top_keys(app: &HttpSharedState, uri: &Uri) -> HttpHandlerResult {
    let (rank, count) = parse_top_keys_query(uri)?;
    let top = app.node.status().top_keys(rank, count).await;
    let key = |it: &steadfast_cluster::status::cache::RankedKey| {
        let (key, key64) = text_or_base64(it.key.as_bytes());
        TopKey { key, key64, db: it.key.db().number(), bytes: it.bytes, uses: it.uses, recent_uses: it.recent_uses }
    };
    Ok(json_response(StatusCode::OK, &TopKeys { keys: top.iter().map(key).collect() }))
}

pub(in crate::http) async fn handle_prefix_totals(app: &HttpSharedState, uri: &Uri) -> HttpHandlerResult {
    let query = QueryParams::parse(uri, &[QueryParam::Db, QueryParam::Node, QueryParam::Prefixes64])?;
    let listed = query.get(QueryParam::Prefixes64).unwrap_or_default().split(',');
    let prefixes: Option<Vec<_>> = listed.map(|it| from_key64(it.as_bytes())).collect();
    let Some(prefixes) = prefixes.filter(|it| it.len() <= limits::PAGE_KEYS_MAX) else {
        let detail = format!("prefixes64 is not a list of up to {} prefixes in base64url", limits::PAGE_KEYS_MAX);
        return Err(ErrorCode::BadParameter.with_hint(detail, "prefixes64=Y2FydC8,dXNlcjo"));
    };
    let (shards, totals) = app.node.status().prefix_totals(query.db()?.unwrap_or_default(), &prefixes).await;
    let view = PrefixTotalsView {
        shards: shards.into_iter().map(|shard| shard.0).collect(),
        prefixes: totals.into_iter().map(|(keys, bytes)| PrefixTotals { keys, bytes }).collect(),
    };
    Ok(json_response(StatusCode::OK, &view))
}

fn parse_top_keys_query(uri: &Uri) -> Result<(TopKeysMetric, usize), Box<Problem>> {
    let query = QueryParams::parse(uri, &[QueryParam::By, QueryParam::Limit, QueryParam::Node])?;
    let refuse = |detail: String| {
        let hint = "GET /v1/cache/keys?by=bytes&limit=20, or by=uses";
        ErrorCode::BadParameter.with_title("Invalid key ranking", detail, hint)
    };
    let rank = match query.get(QueryParam::By) {
        None | Some("bytes") => TopKeysMetric::Bytes,
        Some("uses") => TopKeysMetric::Uses,
        Some(other) => return Err(refuse(format!("by={other:?} is neither bytes nor uses"))),
    };
    let Some(limit) = query.get(QueryParam::Limit) else { return Ok((rank, KEYS_DEFAULT)) };
    let count = limit.parse().ok().filter(|it| (1..=limits::PAGE_KEYS_MAX).contains(it));
    let max = limits::PAGE_KEYS_MAX;
    let count = count.ok_or_else(|| refuse(format!("limit={limit} is not between 1 and {max}")))?;
    Ok((rank, count))
}

const EXAMPLE: &str = "send {\"policy\": \"allkeys-lfu\"} as application/json";

/// Shows the eviction policy, as this node knows it.
pub(in crate::http) fn handle_get_eviction(app: &HttpSharedState) -> HttpHandlerResult {
    Ok(policy_response(app.node.settings().eviction_policy()))
}

pub(in crate::http) async fn handle_set_eviction(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (asked, deadline): (Eviction, _) = setting::read_json_request(app, request, EXAMPLE).await?;
    let policy = parse_policy(&asked.policy)?;
    let set = app.node.settings().set_eviction_policy(policy, deadline).await;
    set.map_err(|error| request_error_to_problem(&error, RequestKind::Write, &app.node.status().cluster()))?;
    Ok(auth::with_audit_detail(policy_response(policy), policy.to_string()))
}

fn parse_policy(name: &str) -> Result<EvictionPolicy, Box<Problem>> {
    name.parse().map_err(|error: UnknownPolicyError| ErrorCode::BadPolicy.with_hint(error.to_string(), EXAMPLE))
}

fn policy_response(policy: EvictionPolicy) -> Response {
    json_response(StatusCode::OK, &Eviction { policy: policy.name().to_owned() })
}

#[cfg(test)]
mod tests {
    use steadfast_client::api::cluster::POLICIES;

    use super::*;

    #[test]
    fn top_keys_query_parses_its_ranking_and_limit() {
        let parsed = |query: &str| {
            let uri: Uri = format!("/v1/cache/keys{query}").parse().expect("a target");
            parse_top_keys_query(&uri).map_err(|problem| problem.code)
        };
        assert_eq!(parsed(""), Ok((TopKeysMetric::Bytes, KEYS_DEFAULT)));
        assert_eq!(parsed("?by=uses&limit=3"), Ok((TopKeysMetric::Uses, 3)));
        for bad in ["?by=name", "?limit=0", "?limit=1001", "?limit=x"] {
            assert_eq!(parsed(bad), Err("bad-parameter".to_owned()), "{bad}");
        }
    }

    #[test]
    fn cli_and_server_know_the_same_eviction_policies() {
        let (names, aliases) = (EvictionPolicy::ALL.map(EvictionPolicy::name), EvictionPolicy::ALIASES.map(|it| it.0));
        assert_eq!(POLICIES[..], [&names[..], &aliases].concat());
    }
}
