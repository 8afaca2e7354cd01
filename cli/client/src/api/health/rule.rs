//! What a rule is, and how its evidence becomes findings.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Serialize;

use super::facts::{HealthFacts, NodeFacts};
use crate::api::diagnostics::Diagnostics;

/// The health rules about one subject, such as disks.
#[derive(Clone, Copy, Debug)]
pub struct Check {
    /// The subject, such as `disk`.
    pub name: &'static str,
    /// The rules, the most urgent first.
    pub rules: &'static [Rule],
    /// Says what the check saw, or `None` if it had no facts.
    pub(super) measure: fn(&HealthFacts) -> Option<String>,
}

/// A fault, and what to do about it. A fault whose advice depends on the case has a rule for each, under one code.
///
/// In `what` and `fix`, `{nodes}` stands for the nodes concerned, and any other `{name}` for a value of the evidence.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// The fault's kind, for scripts.
    pub code: &'static str,
    /// Where the findings appear.
    pub scope: Scope,
    /// The severity, unless the evidence has another.
    pub severity: Severity,
    /// When the rule applies, for the manual.
    pub when: &'static str,
    /// What is wrong, and its effect.
    pub what: &'static str,
    /// What to do. Each command in it runs as printed.
    pub fix: &'static str,
    pub(super) examine: fn(&HealthFacts) -> Vec<Evidence>,
}

/// Where the problems that a health rule finds are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// In the console, as what makes the verdict other than `healthy`. Doctor sums these up as `cluster-unhealthy`.
    Problem,
    /// Everywhere: each node judges the rule, logs the finding, and puts it into its view.
    Warning,
    /// In doctor, and in the log of the node concerned.
    Log,
    /// In doctor.
    Doctor,
    /// In doctor, unless the cluster is on a developer's machine.
    Production,
}

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Worth knowing, and possibly intended.
    Note,
    /// The fault costs speed or safety, or will become serious.
    Warning,
    /// Data or availability is lost, or about to be.
    Serious,
}

/// A problem that a health rule has found in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Finding {
    /// The rule's code.
    pub code: String,
    /// The name of the rule's check.
    pub check: &'static str,
    /// The severity of the worst evidence.
    pub severity: Severity,
    /// The nodes concerned, ascending; none if the finding concerns the cluster.
    pub nodes: Vec<u32>,
    /// What is wrong, and its effect.
    pub what: String,
    /// What was seen.
    pub evidence: Vec<String>,
    /// What to do.
    pub fix: String,
}

/// One observation of a fault. A health rule reports its observations with equal `values` as one problem.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    /// Empty where the rule's own text says all.
    text: String,
    nodes: Vec<u32>,
    values: Vec<(&'static str, String)>,
    severity: Option<Severity>,
    is_production_only: bool,
}

impl Evidence {
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    /// Returns evidence against these nodes, unless there are none.
    pub(super) fn against(nodes: impl IntoIterator<Item = u32>) -> Option<Self> {
        Some(Self::default().about(nodes)).filter(|evidence| !evidence.nodes.is_empty())
    }

    pub(super) fn about(self, nodes: impl IntoIterator<Item = u32>) -> Self {
        Self { nodes: nodes.into_iter().collect(), ..self }
    }

    /// Puts a node's name before the text of the evidence.
    pub(super) fn at(self, node: &NodeFacts) -> Self {
        Self { text: format!("{}: {}", node.name(), self.text), ..self }.about(node.view.node)
    }

    /// Sets the value of `{name}` in the rule's texts.
    pub(super) fn with(mut self, name: &'static str, value: impl std::fmt::Display) -> Self {
        self.values.push((name, value.to_string()));
        self
    }

    pub(super) fn serious_if(self, is_serious: bool) -> Self {
        Self { severity: is_serious.then_some(Severity::Serious).or(self.severity), ..self }
    }

    pub(super) fn note_if(self, is_note: bool) -> Self {
        Self { severity: is_note.then_some(Severity::Note).or(self.severity), ..self }
    }

    /// Marks evidence that would be noise on a developer's machine.
    pub(super) fn production_only_if(self, is_production_only: bool) -> Self {
        Self { is_production_only, ..self }
    }
}

impl Rule {
    /// Applies the rule to `facts`. `None`: the rule sees a fault, but only one that matters in production alone.
    pub(super) fn judge(&self, check: &Check, facts: &HealthFacts) -> Option<Vec<Finding>> {
        let matters = |it: &Evidence| facts.is_production || !it.is_production_only && self.scope != Scope::Production;
        let (mut rest, left_out): (Vec<_>, Vec<_>) = (self.examine)(facts).into_iter().partition(matters);
        let mut findings = Vec::new();
        while let Some(values) = rest.first().map(|first| first.values.clone()) {
            findings.push(self.finding(check, &Vec::from_iter(rest.extract_if(.., |it| it.values == values))));
        }
        Some(findings).filter(|findings| !findings.is_empty() || left_out.is_empty())
    }

    fn finding(&self, check: &Check, evidence: &[Evidence]) -> Finding {
        let nodes: BTreeSet<u32> = evidence.iter().flat_map(|it| &it.nodes).copied().collect();
        let [what, fix] = [self.what, self.fix].map(|text| {
            let text = text.replace("{nodes}", &format_nodes(nodes.iter().copied()));
            evidence[0].values.iter().fold(text, |text, (name, value)| text.replace(&format!("{{{name}}}"), value))
        });
        Finding {
            code: self.code.to_owned(),
            check: check.name,
            severity: evidence.iter().map(|it| it.severity.unwrap_or(self.severity)).fold(Severity::Note, Ord::max),
            nodes: nodes.into_iter().collect(),
            what,
            evidence: evidence.iter().map(|it| it.text.clone()).filter(|text| !text.is_empty()).collect(),
            fix,
        }
    }
}

/// Returns the evidence that `examine` finds in each node's diagnostics.
pub(super) fn per_node(facts: &HealthFacts, examine: impl Fn(&Diagnostics) -> Option<Evidence>) -> Vec<Evidence> {
    facts.diagnosed().filter_map(|(node, diagnostics)| Some(examine(diagnostics)?.at(node))).collect()
}

/// Returns evidence against the nodes that the warnings with this code name. Only a node can tell these faults.
pub(super) fn per_warning(facts: &HealthFacts, code: &str) -> Vec<Evidence> {
    let warnings = facts.status.warnings.iter().filter(|it| it.code == code);
    let nodes = warnings.flat_map(|it| &it.nodes).map(|id| {
        let state = facts.status.nodes.iter().find(|node| node.id == *id && !node.well).map(|node| &node.state);
        Evidence::new(state.map(|state| format!("n{id} is {state}")).unwrap_or_default()).about([*id])
    });
    nodes.collect()
}

/// Returns `n1, n2`.
pub(super) fn format_nodes(nodes: impl IntoIterator<Item = u32>) -> String {
    nodes.into_iter().map(|id| format!("n{id}")).collect::<Vec<_>>().join(", ")
}

pub(super) fn is_nearly_used_up(used: u64, limit: u64) -> bool {
    limit - limit / 10 <= used
}
