//! How checks record their findings.

use super::facts::{ClusterFacts, NodeFacts};
use crate::api::diagnostics::Diagnostics;
use crate::output::doctor::{DoctorFinding, Severity};

/// A finding without its evidence.
#[derive(Clone, Copy, Debug)]
pub(super) struct FindingKind<'a> {
    pub(super) code: &'a str,
    pub(super) what: &'a str,
    pub(super) fix: &'a str,
}

/// One line of evidence.
#[derive(Clone, Debug)]
pub(super) struct Evidence {
    severity: Severity,
    is_production_only: bool,
    nodes: Vec<u32>,
    text: String,
}

impl Evidence {
    pub(super) fn new(severity: Severity, text: String) -> Self {
        Self { severity, is_production_only: false, nodes: Vec::new(), text }
    }

    /// Returns a warning that would be noise on a developer's machine.
    pub(super) fn in_production(text: String) -> Self {
        Self { is_production_only: true, ..Self::new(Severity::Warning, text) }
    }

    pub(super) fn about(self, nodes: impl IntoIterator<Item = u32>) -> Self {
        Self { nodes: nodes.into_iter().collect(), ..self }
    }

    /// Puts a node's name before it.
    pub(super) fn at(self, node: &NodeFacts) -> Self {
        Self { text: format!("{}: {}", node.name(), self.text), ..self }.about(node.view.node)
    }
}

/// The findings of one check.
#[derive(Debug)]
pub(super) struct CheckFindings {
    check: &'static str,
    pub(super) is_production: bool,
    pub(super) shown: Vec<DoctorFinding>,
    /// The codes of those that matter only in production.
    pub(super) left_out: Vec<String>,
}

impl CheckFindings {
    pub(super) fn new(check: &'static str, is_production: bool) -> Self {
        Self { check, is_production, shown: Vec::new(), left_out: Vec::new() }
    }

    /// Records a finding if there is evidence. The worst evidence sets its severity.
    pub(super) fn add(&mut self, kind: FindingKind<'_>, evidence: impl IntoIterator<Item = Evidence>) {
        let (evidence, left_out): (Vec<_>, Vec<_>) =
            evidence.into_iter().partition(|it| self.is_production || !it.is_production_only);
        let Some(severity) = evidence.iter().map(|it| it.severity).max() else {
            return self.left_out.extend(left_out.first().map(|_| kind.code.to_owned()));
        };
        let mut nodes: Vec<u32> = evidence.iter().flat_map(|it| &it.nodes).copied().collect();
        nodes.sort_unstable();
        nodes.dedup();
        let [code, what, fix] = [kind.code, kind.what, kind.fix].map(str::to_owned);
        let evidence = evidence.into_iter().map(|it| it.text).collect();
        self.shown.push(DoctorFinding { code, check: self.check, severity, nodes, what, evidence, fix });
    }

    /// Records one finding for all nodes in whose diagnostics `examine` finds evidence.
    pub(super) fn add_per_node(
        &mut self,
        kind: FindingKind<'_>,
        facts: &ClusterFacts,
        examine: impl Fn(&Diagnostics) -> Option<Evidence>,
    ) {
        self.add(kind, facts.diagnosed().filter_map(|(node, diagnostics)| Some(examine(diagnostics)?.at(node))));
    }
}

/// Returns the severity of a value that is worse the higher it is, if it has reached a threshold.
pub(super) fn severity_of(value: u64, warning_from: u64, serious_from: u64) -> Option<Severity> {
    (warning_from <= value).then_some(if serious_from <= value { Severity::Serious } else { Severity::Warning })
}
