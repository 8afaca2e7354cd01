//! The status that the console shows.

use schemars::JsonSchema;
use serde::Serialize;

use super::facts::HealthFacts;
use super::report::ClusterReport;
use super::rule::Scope;

/// The response to `GET /v1/cluster/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ClusterStatus {
    /// The node that has asked the others. Null if it is uninitialised.
    pub node: Option<u32>,
    /// The verdict in one sentence.
    pub headline: String,
    /// What to fix, the most urgent first.
    pub problems: Vec<ClusterProblem>,
    /// The merged views.
    #[serde(flatten)]
    pub report: ClusterReport,
}

/// Something that an operator should fix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ClusterProblem {
    /// What is wrong.
    pub what: String,
    /// A command, or advice.
    pub next: String,
}

impl ClusterReport {
    /// Adds a one-sentence verdict and a list of problems to the report. `node` is the node that has asked the others.
    pub fn into_status(self, node: Option<u32>) -> ClusterStatus {
        let facts = HealthFacts { status: self, ..HealthFacts::default() };
        let (findings, report) = (facts.findings(&[Scope::Problem]), facts.status);
        let problems = findings.into_iter().map(|it| ClusterProblem { what: it.what, next: it.fix });
        let warnings = report.warnings.iter().map(|it| ClusterProblem { what: it.what.clone(), next: it.next.clone() });
        ClusterStatus { node, headline: report.headline(), problems: problems.chain(warnings).collect(), report }
    }
}
