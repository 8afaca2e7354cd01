//! Judges a cluster's health, for `cluster status`, the nodes' logs, the console and `steadfast doctor` alike.
//!
//! ```text
//!   nodes' views --> ClusterReport --+
//!   nodes' diagnostics --------------+--> HealthFacts --> CHECKS --> findings, filtered by Scope
//!   what one node knows -------------+
//! ```
//!
//! Each caller fills in the [`HealthFacts`] that it has, and a [`Rule`] without its facts finds nothing. The warnings
//! of a node travel in its view, so a client shows those of any release, also those that its own table lacks.

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::Serialize;

pub use self::facts::{FollowedSource, HealthFacts, NodeFacts, NodeHealth, PortFacts, TableUsage, TokenLifetimes};
pub use self::report::{
    ClusterHealthVerdict, ClusterReport, EndpointStatusResult, NodeSummary, OngoingOperationNotice, ReplicaSummary,
    ShardSummary, UnresponsiveEndpoint,
};
pub use self::rule::{Check, Finding, Rule, Scope, Severity};
pub use self::rules::CHECKS;
pub use self::status::{ClusterProblem, ClusterStatus};
pub use self::stops::{StopRequest, StopView, why_node_may_not_stop};
pub use self::verdict::{ClusterWaitGoal, survey_until_settled};
use super::cluster::Warning;

mod facts;
mod report;
mod rule;
mod rules;
mod status;
mod stops;
mod verdict;

/// What `steadfast doctor` concludes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Examination {
    /// Each check, in a fixed order.
    pub checks: Vec<CheckResult>,
    /// The worst first.
    pub findings: Vec<Finding>,
    /// The codes of findings that were left out, because they matter only in production.
    pub production_only: Vec<&'static str>,
}

/// The summary of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct CheckResult {
    /// The check's name.
    pub name: &'static str,
    /// The severity of the check's worst finding.
    pub severity: Option<Severity>,
    /// What the check saw. Null if it had no facts.
    pub measured: Option<String>,
}

impl HealthFacts {
    /// Returns the findings of the rules with these scopes, in the order of [`CHECKS`].
    pub fn findings(&self, scopes: &[Scope]) -> Vec<Finding> {
        let rules = CHECKS.iter().flat_map(|check| check.rules.iter().map(move |rule| (check, rule)));
        let chosen = rules.filter(|(_, rule)| scopes.contains(&rule.scope));
        chosen.flat_map(|(check, rule)| rule.judge(check, self).unwrap_or_default()).collect()
    }

    /// Returns the warnings that a node reports in its `ClusterView`.
    pub fn warnings(&self) -> Vec<Warning> {
        let warning = |it: Finding| Warning { code: it.code, nodes: it.nodes, what: it.what, next: it.fix };
        self.findings(&[Scope::Warning]).into_iter().map(warning).collect()
    }

    /// Runs all checks, and adds the nodes' warnings that the checks have not found themselves.
    pub fn examine(&self) -> Examination {
        let mut all = Examination::default();
        for check in CHECKS {
            let mut found = Vec::new();
            for rule in check.rules.iter().filter(|rule| rule.scope != Scope::Problem) {
                match rule.judge(check, self) {
                    Some(findings) => found.extend(findings),
                    None => all.production_only.push(rule.code),
                }
            }
            let is_new = |it: &Finding| it.check == check.name && found.iter().all(|own| own.code != it.code);
            let relayed: Vec<_> = self.status.warnings.iter().map(relay).filter(is_new).collect();
            found.extend(relayed);
            let severity = found.iter().map(|it| it.severity).max();
            all.checks.push(CheckResult { name: check.name, severity, measured: (check.measure)(self) });
            all.findings.extend(found);
        }
        all.findings.sort_by_key(|finding| Reverse(finding.severity));
        all
    }
}

/// Turns a node's warning into a finding. A warning of a later release matches no health rule of this release, and goes
/// under the first of `CHECKS`.
fn relay(warning: &Warning) -> Finding {
    let Warning { code, nodes, what, next } = warning.clone();
    let known = |check: &Check| Some((check.name, check.rules.iter().find(|rule| rule.code == code)?.severity));
    let (check, severity) = CHECKS.iter().find_map(known).unwrap_or((CHECKS[0].name, Severity::Warning));
    let evidence = vec!["a warning of `steadfast cluster status`".to_owned()];
    Finding { code, check, severity, nodes, what, evidence, fix: next }
}
