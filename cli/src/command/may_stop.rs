//! `steadfast node may-stop`

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::args::{parse_node_id, parse_wait_duration};
use super::cluster::survey::survey_cluster;
use super::error::CliError;
use crate::api::health::{ClusterReport, ClusterWaitGoal, NodeSummary, survey_until_settled};
use crate::client::Client;
use crate::output::CliCommandResult;

pub(super) const HELP: &str = "\
Says whether a node may stop now: without it, each shard keeps a majority of nodes that are ready.

Examples:
  steadfast node may-stop 2 && ssh db2 systemctl restart steadfast
  steadfast node may-stop db2.example:7401 --wait 10m
  steadfast node may-stop 3 2 1                  before a rolling restart in this order

Exits with 0 for yes, and with 9 for no. Several nodes are judged in turn, each as if those before
it had come back. The answer reserves nothing, so let only one script stop nodes at a time.";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, clap::Args)]
pub struct MayStopArgs {
    /// The node's ID, or its peer address
    #[arg(value_name = "NODE", required = true, value_delimiter = ',')]
    nodes: Vec<String>,

    /// Wait this long for a yes, such as 30s or 10m
    #[arg(long, value_name = "DURATION", value_parser = parse_wait_duration)]
    wait: Option<Duration>,

    /// Also say yes if the cluster does not serve or answer, since the restart may be what mends it
    #[arg(long)]
    unless_broken: bool,
}

impl MayStopArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let deadline = Instant::now() + self.wait.unwrap_or_default();
        loop {
            let report = match survey_until_settled(|| survey_cluster(client)).await {
                Ok(report) => report,
                Err(error) if self.unless_broken => return Ok(yes(format!("the cluster cannot be asked: {error}"))),
                Err(error) => return Err(error.into()),
            };
            match self.judge(&report) {
                Err(CliError::MayNotStop { .. }) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                answer => return answer,
            }
        }
    }

    fn judge(&self, report: &ClusterReport) -> Result<CliCommandResult, CliError> {
        let serves = report.meets_goal(ClusterWaitGoal::Leader) && report.nodes.iter().any(|it| it.well);
        if !serves && self.unless_broken {
            return Ok(yes(format!("the cluster does not serve: {}", report.headline())));
        }
        if !serves {
            return Err(CliError::MayNotStop { why: format!("the cluster does not serve: {}", report.headline()) });
        }
        let mut back = Vec::new();
        for node in self.members(report)? {
            if let Some(why) = report.why_may_not_stop(node, &back) {
                let unwell = report.nodes.iter().filter(|it| !it.well && it.id != node && !back.contains(&it.id));
                let states: String = unwell.map(|it| format!("; n{} is {}", it.id, it.state)).collect();
                return Err(CliError::MayNotStop { why: format!("n{node} may not stop: {why}{states}") });
            }
            back.push(node);
        }
        Ok(yes("each shard keeps its majority".to_owned()))
    }

    /// Returns the members among the named nodes. A slip in a name must not get a yes for the node that was meant.
    fn members(&self, report: &ClusterReport) -> Result<Vec<u32>, CliError> {
        let is_named = |node: &NodeSummary, name: &String| node.peer == *name || parse_node_id(name) == Ok(node.id);
        let id_of = |name| report.nodes.iter().find(|node| is_named(node, name)).map(|node| node.id);
        let members: Vec<_> = self.nodes.iter().filter_map(id_of).collect();
        // In a rolling restart, a name may be that of a machine that has yet to join.
        let is_slip_harmless = 1 < self.nodes.len()
            && report.nodes.iter().all(|it| members.contains(&it.id) || report.why_may_not_stop(it.id, &[]).is_none());
        match self.nodes.iter().find(|name| id_of(name).is_none()) {
            Some(name) if !is_slip_harmless => Err(CliError::usage(
                format!("{} is no node of the cluster", name.escape_debug()),
                "give an ID or a peer address from `steadfast node list`",
            )),
            Some(_) | None => Ok(members),
        }
    }
}

fn yes(why: String) -> CliCommandResult {
    CliCommandResult::MayStop { why }
}
