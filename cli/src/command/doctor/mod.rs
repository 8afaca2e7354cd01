//! `steadfast doctor`: collects [`facts`] from every node, and has the [rules](steadfast_client::api::health) judge them.

use std::path::PathBuf;

use steadfast_client::Client;

use super::error::CliError;
use crate::output::CliCommandResult;
use crate::output::doctor::DoctorReport;

mod bundle;
mod facts;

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
        let mut facts = facts::collect(client).await?;
        facts.is_production = self.production || !facts.is_on_loopback();
        if let Some(path) = &self.bundle {
            bundle::write_bundle(path, client, &facts).await?;
        }
        facts.may_name_users = true;
        Ok(CliCommandResult::Doctor(DoctorReport { examination: facts.examine(), bundle: self.bundle }))
    }
}
