//! `steadfast doctor`: collects [`facts`] from every node, and judges them.
//!
//! A check is a pure function of the facts: those of [`node_checks`] look at each node alone, and those of
//! [`cluster_checks`] compare nodes. What `cluster status` warns of is passed on, not computed again.

use std::cmp::Reverse;
use std::path::PathBuf;

use self::facts::ClusterFacts;
use self::findings::CheckFindings;
use super::error::CliError;
use crate::client::Client;
use crate::output::CliCommandResult;
use crate::output::doctor::{DoctorCheck, DoctorReport};

mod bundle;
mod cluster_checks;
mod facts;
mod findings;
mod node_checks;
#[cfg(test)]
mod tests;

pub(super) const HELP: &str = "\
Checks the cluster and its machines, and gives each finding with its evidence and a fix.

Examples:
  steadfast doctor
  steadfast doctor -o json
  steadfast doctor --bundle                     also write steadfast-bundle.json, for a bug report
  steadfast doctor --production                 judge a cluster on loopback as one in production

It changes nothing, needs an administrator, and works with nodes down and without a quorum. Exits
with 10 if a finding is serious.

A bundle has the findings, and each node's status, settings, metrics and history. It has addresses,
paths and names, but no secrets, keys or values. Attach the nodes' logs yourself.";

/// Records its findings, and returns what it measured, or `None` if it had no facts.
type CheckFunction = fn(&ClusterFacts, &mut CheckFindings) -> Option<String>;

const CHECKS: [(&str, CheckFunction); 15] = [
    ("health", cluster_checks::check_health),
    ("reachability", cluster_checks::check_reachability),
    ("round-trips", node_checks::check_round_trips),
    ("clocks", cluster_checks::check_clocks),
    ("sync", node_checks::check_sync),
    ("file-system", node_checks::check_file_system),
    ("disk", node_checks::check_disk),
    ("open-files", node_checks::check_open_files),
    ("memory", node_checks::check_memory),
    ("security", node_checks::check_security),
    ("versions", cluster_checks::check_versions),
    ("settings", cluster_checks::check_settings),
    ("zones", cluster_checks::check_zones),
    ("backup", cluster_checks::check_backup),
    ("skew", cluster_checks::check_skew),
];

#[derive(Clone, Debug, clap::Args)]
pub struct DoctorCliArgs {
    /// Also write what a bug report needs to a new, private file [default: steadfast-bundle.json]
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "steadfast-bundle.json")]
    bundle: Option<PathBuf>,

    /// Include findings that matter only in production, even if all nodes are on loopback
    #[arg(long)]
    production: bool,
}

impl DoctorCliArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let facts = ClusterFacts::collect(client).await?;
        let mut report = run_checks(&facts, self.production || !facts.is_on_loopback());
        if let Some(path) = self.bundle {
            bundle::write_bundle(&path, client, &facts, &report).await?;
            report.bundle = Some(path);
        }
        Ok(CliCommandResult::Doctor(report))
    }
}

fn run_checks(facts: &ClusterFacts, is_production: bool) -> DoctorReport {
    let (mut checks, mut findings, mut production_only) = (Vec::new(), Vec::new(), Vec::new());
    for (name, check) in CHECKS {
        let mut found = CheckFindings::new(name, is_production);
        let measured = check(facts, &mut found);
        checks.push(DoctorCheck { name, severity: found.shown.iter().map(|it| it.severity).max(), measured });
        findings.extend(found.shown);
        production_only.extend(found.left_out);
    }
    findings.sort_by_key(|finding| Reverse(finding.severity));
    DoctorReport { checks, findings, production_only, bundle: None }
}
