//! Gives the [rules of health](steadfast_client::api::health) what this node knows, and logs what they find: once when a
//! fault begins or spreads, and once when it has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use steadfast_client::api::cluster::Warning;
use steadfast_client::api::health::{
    ClusterReport, Finding, FollowedSource, HealthFacts, NodeFacts, NodeHealth, PortFacts, Scope, TableUsage,
    TokenLifetimes,
};
use steadfast_client::api::units::duration_to_ms;
use steadfast_cluster::status::health::{ClusterConditions, TableSizes};
use steadfast_codec::CollectMap;
use steadfast_codec::limits::USER_SESSIONS_BYTES_MAX;
use steadfast_codec::types::NodeId;
use steadfast_io::transport::exchange::{NodeHazards, NodeHealthReport};
use steadfast_raft::node::fitness::Impairment;
use steadfast_service::Node;
use steadfast_state::entry::eviction::EvictionPolicy;
use tokio::time::sleep;

use super::jobs::jobs_to_wire;
use super::local_view;
use crate::http::app::HttpSharedState;
use crate::tls::TlsContext;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Health checks in a row that must miss a logged problem until it counts as resolved: memory may be full on and off.
const RESOLVED_CHECKS_MIN: u32 = 30;

pub(super) fn local_facts(node: &Node, tls: Option<&TlsContext>, conditions: &ClusterConditions) -> HealthFacts {
    let tables = |bytes: fn(&TableSizes) -> u64, bytes_max| {
        conditions.tables.iter().map(|it| TableUsage { shard: it.shard.0, bytes: bytes(it), bytes_max }).collect()
    };
    let policy = Some(node.settings().eviction_policy()).filter(|policy| *policy != EvictionPolicy::NoEviction);
    let impairments = conditions.impaired.iter().map(|(node, part)| impairment_warning(*node, *part));
    let refusal =
        tls.filter(|it| it.has_refused_files()).map(|_| bare_warning(Warning::CERTIFICATE_REFUSED, node.id()));
    let warnings = impairments.chain(refusal).chain(jobs_to_wire(node).warning()).collect();
    HealthFacts {
        status: ClusterReport { warnings, ..ClusterReport::default() },
        reports: conditions
            .reports
            .iter()
            .map(|(id, (report, hazards))| (id.0, node_health(report, hazards)))
            .collect_map(),
        hosts: conditions.hosts.iter().map(|hosts| hosts.iter().map(|id| id.0).collect()).collect(),
        eviction_policy: policy.map(|policy| policy.to_string()),
        is_restoring: conditions.is_restoring,
        following: conditions.following.as_ref().map(|it| FollowedSource {
            name: it.source.clone().unwrap_or_else(|| "another store".to_owned()),
            lag_ms: it.lag.map(duration_to_ms),
        }),
        probe_violations: conditions.probe_violation.iter().map(|it| (node.id().0, it.clone())).collect_map(),
        session_tables: tables(|it| it.session_bytes, USER_SESSIONS_BYTES_MAX),
        idempotency_tables: tables(|it| it.idempotency_bytes, conditions.idempotency_bytes_max),
        tokens: token_lifetimes(node),
        ..HealthFacts::default()
    }
}

fn impairment_warning(node: NodeId, part: Impairment) -> Warning {
    let code = match part {
        Impairment::Disk => Warning::DISK_STALLED,
        Impairment::Link => Warning::LINK_SLOW,
        Impairment::Replica => Warning::REPLICA_STUCK,
    };
    bare_warning(code, node)
}

/// Returns a warning without its texts, which the health rules add.
fn bare_warning(code: &str, node: NodeId) -> Warning {
    Warning { code: code.to_owned(), nodes: vec![node.0], what: String::new(), next: String::new() }
}

fn node_health(report: &NodeHealthReport, hazards: &NodeHazards) -> NodeHealth {
    NodeHealth {
        memory_bytes: report.memory_bytes,
        memory_bytes_max: report.memory_bytes_max,
        is_memory_full: report.is_memory_full,
        import_evicted_keys: report.import_evicted_keys,
        ports: report.ports.map(|ports| PortFacts { http: ports.http, redis_cluster: ports.redis_cluster }),
        holds_upgrade: hazards.holds_upgrade,
        lacks_snapshot_space: hazards.lacks_snapshot_space,
        token_fingerprints: hazards.token_fingerprints.clone(),
    }
}

pub(super) fn token_lifetimes(node: &Node) -> TokenLifetimes {
    // A node without the cluster map knows no tokens.
    let Ok(directory) = node.settings().users() else { return TokenLifetimes::default() };
    if directory.users.values().all(|user| !user.is_enabled) {
        return TokenLifetimes::without_users();
    }
    let (mut lifetimes, now_ms) = (TokenLifetimes::default(), node.wall_ms());
    for (name, user) in directory.users.iter().filter(|(_, user)| user.is_enabled) {
        for token in &user.tokens {
            lifetimes.add(name, &token.name, token.expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms)));
        }
    }
    lifetimes
}

/// Logs the health findings that have begun or ended, once a second, until the node stops.
pub(in crate::http) async fn log_findings(app: Weak<HttpSharedState>) {
    let mut logged = LoggedFindings::default();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(findings) = app.upgrade().and_then(|app| findings_for_log(&app)) else { return };
        for change in logged.update(findings) {
            match change {
                FindingChange::Begun(Finding { code, what, fix, evidence, .. }) => {
                    tracing::warn!(code, seen = evidence.first(), "{what}; {fix}");
                }
                FindingChange::Ended(code) => tracing::info!(code, "a warning no longer applies"),
            }
        }
    }
}

/// Returns the health problems that this node should log. `None`: the node is stopping.
fn findings_for_log(app: &HttpSharedState) -> Option<Vec<Finding>> {
    let view = Some(local_view(app)).filter(|view| !view.stopping)?;
    let diagnostics = Ok(app.diagnostics.measured_by(&app.node));
    let nodes = vec![NodeFacts { endpoint: "this node".to_owned(), view, diagnostics, asked_ms: 0..=0 }];
    Some(
        HealthFacts { nodes, ..local_facts(&app.node, app.tls.as_ref(), &app.node.status().conditions()) }
            .findings(&[Scope::Warning, Scope::Log]),
    )
}

/// The health problems that were logged and have not ended, by code.
#[derive(Debug, Default)]
struct LoggedFindings(BTreeMap<String, LoggedFinding>);

#[derive(Debug, Default)]
struct LoggedFinding {
    nodes: BTreeSet<u32>,
    checks_without: u32,
}

#[derive(Debug, PartialEq, Eq)]
enum FindingChange {
    Begun(Finding),
    Ended(String),
}

impl LoggedFindings {
    /// Returns the health problems that are new or name another node, and those that have ended.
    fn update(&mut self, findings: Vec<Finding>) -> Vec<FindingChange> {
        let mut changes = Vec::new();
        self.0.values_mut().for_each(|logged| logged.checks_without += 1);
        for finding in findings {
            let names_no_other = |logged: &LoggedFinding| finding.nodes.iter().all(|node| logged.nodes.contains(node));
            let is_known = self.0.get(&finding.code).is_some_and(names_no_other);
            let logged = self.0.entry(finding.code.clone()).or_default();
            logged.nodes.extend(&finding.nodes);
            logged.checks_without = 0;
            changes.extend((!is_known).then_some(FindingChange::Begun(finding)));
        }
        let ended = self.0.extract_if(.., |_, logged| RESOLVED_CHECKS_MIN <= logged.checks_without);
        changes.extend(ended.map(|(code, _)| FindingChange::Ended(code)));
        changes
    }
}

#[cfg(test)]
mod tests {
    use steadfast_client::api::health::{CHECKS, Rule, Severity};
    use steadfast_testkit::reference::assert_doc_table_matches;

    use super::FindingChange::{Begun, Ended};
    use super::*;
    use crate::http::fixture::run_test_on_in_memory_http;

    fn finding(nodes: &[u32]) -> Finding {
        let ([code, what, fix], nodes) = (["memory-full", "", ""].map(str::to_owned), nodes.to_vec());
        Finding { code, check: "health", severity: Severity::Serious, nodes, what, evidence: Vec::new(), fix }
    }

    #[test]
    fn flapping_warning_is_logged_once() {
        let mut logged = LoggedFindings::default();
        let mut checks = |findings: &[Finding], count: u32| {
            (0..count).flat_map(|_| logged.update(findings.to_vec())).collect::<Vec<_>>()
        };
        assert_eq!(checks(&[finding(&[1])], 100), [Begun(finding(&[1]))]);
        assert_eq!(checks(&[], RESOLVED_CHECKS_MIN - 1), []);
        assert_eq!(checks(&[finding(&[1])], 1), []);
        assert_eq!(checks(&[finding(&[1, 2])], 1), [Begun(finding(&[1, 2]))]);
        assert_eq!(checks(&[finding(&[2])], 1), []);
        assert_eq!(checks(&[], 100), [Ended("memory-full".to_owned())]);
        assert_eq!(checks(&[finding(&[])], 100), [Begun(finding(&[]))], "also one that names no node");
    }

    #[test]
    fn view_warns_of_a_token_near_its_end_without_naming_its_user_until_it_is_rotated() {
        run_test_on_in_memory_http(1, async |connection| {
            let create = "POST /v1/users/writer/tokens/prod";
            connection.request_text("admin", create, r#"{"ttl": "1h"}"#).await;
            let view = connection.request_text("reader", "GET /v1/cluster", "").await;
            assert!(view.contains("token-expiring") && !view.contains("writer"), "{view}");
            let metrics = connection.request_text("reader", "GET /metrics", "").await;
            assert!(["3599", "3600"].iter().any(|s| metrics.contains(&format!("token_left_seconds {s}"))), "{metrics}");
            connection.request_text("admin", create, r#"{"ttl": "90d", "overlap": "7d"}"#).await;
            assert_eq!(local_view(&connection.app).warnings, []);
        });
    }

    #[test]
    fn node_gives_the_rules_its_tables_and_its_token() {
        run_test_on_in_memory_http(1, async |connection| {
            connection.request_text("admin", "PUT /v1/kv/a order-7", "1").await;
            connection.request_text("admin", "POST /v1/sessions", r#"{"ttl": "1m"}"#).await;
            let node = &connection.app.node;
            let facts = local_facts(node, None, &node.status().conditions());
            for tables in [facts.session_tables, facts.idempotency_tables] {
                assert!(tables.iter().any(|it| it.shard == 1 && (1..it.bytes_max).contains(&it.bytes)), "{tables:?}");
            }
            assert_eq!(facts.reports[&1].token_fingerprints.len(), 1);
        });
    }

    #[test]
    fn the_reference_lists_every_rule_of_health() {
        let rules = CHECKS.iter().flat_map(|check| check.rules.iter().map(move |rule| (check.name, rule)));
        let mut listed = BTreeSet::new();
        let rules: Vec<_> =
            rules.filter(|(_, rule)| rule.scope != Scope::Problem && listed.insert(rule.code)).collect();
        let row = |(check, rule): (&str, &Rule)| {
            let also = match rule.scope {
                Scope::Warning => "status, log",
                Scope::Log => "log",

                Scope::Doctor | Scope::Production | Scope::Problem => "",
            };
            let severity = if rule.scope == Scope::Production {
                "production".to_owned()
            } else {
                format!("{:?}", rule.severity).to_lowercase()
            };
            [check.to_owned(), format!("`{}`", rule.code), rule.when.to_owned(), severity, also.to_owned()]
        };
        assert_doc_table_matches("doctor.md", "Findings", rules.into_iter().map(row));
    }
}
