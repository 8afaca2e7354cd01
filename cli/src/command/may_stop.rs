//! `steadfast node may-stop`

use std::time::Duration;

use steadfast_client::api::health::{
    ClusterReport, ClusterWaitGoal, NodeSummary, StopRequest, StopView, survey_until_settled,
};
use steadfast_client::api::problem::code;
use steadfast_client::{Client, ClientError};
use steadfast_codec::types::ReleaseVersion;
use tokio::time::{Instant, sleep};

use super::args::{parse_node_id, parse_wait_duration};
use super::cluster::survey::survey_cluster;
use super::error::CliError;
use crate::output::CliCommandResult;

pub(super) const HELP: &str = "\
Says whether a node may stop now: without it, each shard keeps a majority of nodes that are ready.

Examples:
  steadfast node may-stop 2 && ssh db2 systemctl restart steadfast
  steadfast node may-stop db2.example:7401 --wait 10m
  steadfast node may-stop 3 2 1                  before a rolling restart in this order

Exits with 0 for yes, and with 9 for no. A yes for one node reserves its stop for 30 s, or until it
has started again: meanwhile it counts as stopped. That needs an administrator. Several nodes are
judged in turn, each as if those before it had come back, and nothing is reserved.";

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For how long a cluster must not serve to count as broken, as far as `--wait` lasts. An election, a quick restart or a
/// new pod's network may take some seconds, and the yes would come just when the cluster can spare no node.
const BROKEN_TIME_MIN: Duration = Duration::from_secs(20);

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
        let reserve = |request| async move { client.reserve_stop(&request).await };
        self.answer(|| survey_until_settled(move || survey_cluster(client)), reserve).await
    }

    async fn answer<F, R>(
        &self,
        mut survey: impl FnMut() -> F,
        reserve: impl Fn(StopRequest) -> R,
    ) -> Result<CliCommandResult, CliError>
    where
        F: Future<Output = Result<ClusterReport, ClientError>>,
        R: Future<Output = Result<StopView, ClientError>>,
    {
        let (wait, began) = (self.wait.unwrap_or_default(), Instant::now());
        let mut served_at = began;
        loop {
            let (why, is_broken) = match survey().await {
                Ok(report) if report.meets_goal(ClusterWaitGoal::Leader) && report.nodes.iter().any(|it| it.well) => {
                    match self.judge_and_reserve(report, &reserve).await {
                        Err(CliError::MayNotStop { why }) => (why, false),
                        answer => return answer,
                    }
                }
                Ok(report) => (format!("the cluster does not serve: {}", report.headline()), true),
                Err(error) if self.unless_broken => (format!("the cluster cannot be asked: {error}"), true),
                Err(error) => return Err(error.into()),
            };
            let now = Instant::now();
            if !is_broken {
                served_at = now;
            } else if self.unless_broken && served_at + wait.min(BROKEN_TIME_MIN) <= now {
                return Ok(yes(why));
            }
            if began + wait <= now {
                return Err(CliError::MayNotStop { why });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Judges a cluster that serves, again and again until it has counted all nodes whose stops are reserved.
    async fn judge_and_reserve<R: Future<Output = Result<StopView, ClientError>>>(
        &self,
        mut report: ClusterReport,
        reserve: impl Fn(StopRequest) -> R,
    ) -> Result<CliCommandResult, CliError> {
        let mut beside = Vec::new();
        loop {
            let answer = self.judge(&report)?;
            let (&[node], [_]) = (&self.members(&report)?[..], &self.nodes[..]) else { return Ok(answer) };
            match reserve(StopRequest { node, beside: beside.clone() }).await {
                Ok(view) if view.reserved => return Ok(answer),
                Ok(view) => beside.extend(view.stopping),
                Err(error) if error.has_code(code::OLD_RELEASE) || error.has_code(code::NO_SUCH_ROUTE) => {
                    return Ok(yes(
                        "each shard keeps its majority; until the upgrade is finished, nothing is reserved".into(),
                    ));
                }
                Err(error) if error.has_code(code::FORBIDDEN) => return Err(error.into()),
                Err(error) => {
                    return Err(CliError::MayNotStop { why: format!("the stop of n{node} is not reserved: {error}") });
                }
            }
            for other in report.nodes.iter_mut().filter(|it| it.well && beside.contains(&it.id)) {
                (other.well, other.state) = (false, "about to stop".to_owned());
            }
        }
    }

    fn judge(&self, report: &ClusterReport) -> Result<CliCommandResult, CliError> {
        let (members, mut back) = (self.members(report)?, Vec::new());
        check_releases(report, &members)?;
        for node in members {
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

/// Refuses the first step of a rolling upgrade that skips a release. A node that already runs this build may stop, so
/// that it can go back.
fn check_releases(report: &ClusterReport, stopping: &[u32]) -> Result<(), CliError> {
    let release_of = |node: &NodeSummary| node.version.as_deref().and_then(ReleaseVersion::parse);
    let is_upgrade = (report.nodes.iter().filter(|node| stopping.contains(&node.id)))
        .any(|node| release_of(node).is_some_and(|release| release < ReleaseVersion::LATEST));
    let mut releases = report.nodes.iter().filter_map(release_of);
    let is_earlier_upgrade_held = report.warnings.iter().any(|it| it.code == "upgrade-held")
        && releases.clone().all(|release| release < ReleaseVersion::LATEST);
    let unfinished = is_earlier_upgrade_held.then(|| {
        let (previous, latest) = (ReleaseVersion::PREVIOUS, ReleaseVersion::LATEST);
        format!("the upgrade to {previous} is held open; run `steadfast cluster finish-upgrade` before any node gets {latest}")
    });
    match releases.find_map(ReleaseVersion::conflict_with_latest).or(unfinished) {
        Some(what) if is_upgrade => Err(CliError::Refused {
            what,
            advice: format!(
                "to restart a node with an earlier release, ask the command of {}",
                ReleaseVersion::PREVIOUS
            ),
        }),
        Some(_) | None => Ok(()),
    }
}

fn yes(why: String) -> CliCommandResult {
    CliCommandResult::MayStop { why }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use steadfast_client::api::cluster::{NodeState, Warning};

    use super::*;

    #[test]
    fn no_node_may_be_upgraded_while_the_upgrade_before_is_held_open() {
        let is_refused = |releases: [ReleaseVersion; 2]| {
            let node = |(id, release)| NodeSummary {
                id,
                up: true,
                well: true,
                state: "up".into(),
                phase: NodeState::Active,
                leads: 0,
                age_ms: None,
                peer: format!("n{id}:7401"),
                http: None,
                version: Some(format!("{release}.0")),
                certificate_days: None,
            };
            let held = Warning { code: "upgrade-held".into(), nodes: vec![2], what: "".into(), next: "".into() };
            let nodes = (1..).zip(releases).map(node).collect();
            check_releases(&ClusterReport { nodes, warnings: vec![held], ..ClusterReport::default() }, &[1]).is_err()
        };
        assert!(is_refused([ReleaseVersion::PREVIOUS; 2]));
        assert!(!is_refused([ReleaseVersion::PREVIOUS, ReleaseVersion::LATEST]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_counts_as_broken_only_once_that_has_lasted() {
        let short = Duration::from_secs(5);
        for (wait, waited) in [(None, Duration::ZERO), (Some(short), short), (Some(9 * short), BROKEN_TIME_MIN)] {
            let (args, began) =
                (MayStopArgs { nodes: vec!["1".to_owned()], wait, unless_broken: true }, Instant::now());
            assert!(
                args.answer(|| ready(Ok(ClusterReport::default())), |_| ready(Ok(StopView::default()))).await.is_ok()
            );
            assert!((waited..waited + POLL_INTERVAL).contains(&began.elapsed()), "{wait:?}");
        }
    }
}
