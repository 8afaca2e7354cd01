//! `steadfast cluster wait`

use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use indicatif::{ProgressBar, ProgressStyle};
use steadfast_client::api::health::{ClusterReport, ClusterWaitGoal, EndpointStatusResult};
use steadfast_client::{Client, ClientError};
use tokio::time::{Instant, sleep, timeout_at};

use super::survey::{StatusPollTimeouts, survey_with_timeouts};
use crate::command::args::parse_wait_duration;
use crate::output::CliCommandResult;
use crate::output::escape::escape_line;

pub(super) const HELP: &str = "\
Waits until the cluster is healthy, or every shard has a leader.

Examples:
  steadfast cluster wait
  steadfast cluster wait --for leader --timeout 2m && ./load-test

leader: every shard has a leader just confirmed by a quorum, so all keys are available.
healthy: in addition, every node is up and ready, and its replicas have caught up.

A node that is unreachable from here counts as its peers see it.

On timeout, prints what is missing and exits with 8.";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long one poll of all nodes' status waits for any response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a poll waits for the other nodes at most, once one has responded.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, clap::Args)]
pub struct ClusterWaitCliArgs {
    /// Condition to wait for
    #[arg(long = "for", value_name = "GOAL", default_value = "healthy", value_parser = goal_parser())]
    goal: ClusterWaitGoal,

    /// How long to wait, such as 30s or 10m
    // It takes the place of the client's option of this name, which bounds one request.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_wait_duration)]
    timeout: Duration,
}

fn goal_parser() -> impl TypedValueParser<Value = ClusterWaitGoal> {
    let goals = PossibleValuesParser::new([
        PossibleValue::new("healthy").help("Every node is up and ready, and every shard has a leader"),
        PossibleValue::new("leader").help("Every shard has a leader"),
    ]);
    goals.map(|goal| if goal == "leader" { ClusterWaitGoal::Leader } else { ClusterWaitGoal::Healthy })
}

impl ClusterWaitCliArgs {
    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<CliCommandResult, ClientError> {
        let started = Instant::now();
        let deadline = started + self.timeout;
        let mut report = all_unresponsive_report(client);
        // The client's timeout is that of the whole wait, which one silent address would use up.
        let others = STRAGGLER_TIMEOUT.min(self.timeout / 5);
        let timeout = Some(StatusPollTimeouts { first: RESPONSE_TIMEOUT, others });
        let style = ProgressStyle::with_template("  {elapsed}  {wide_msg}").expect("it is well-formed");
        let bar = if quiet { ProgressBar::hidden() } else { ProgressBar::new(0) }.with_style(style);
        let bar = bar.with_finish(indicatif::ProgressFinish::AndClear);
        loop {
            let Ok(seen) = timeout_at(deadline, survey_with_timeouts(client, timeout)).await else {
                break;
            };
            report = seen?;
            if report.meets_goal(self.goal) || deadline <= Instant::now() + POLL_INTERVAL {
                break;
            }
            bar.set_message(escape_line(report.unmet_conditions(self.goal).join("; ").as_bytes()).to_string());
            sleep(POLL_INTERVAL).await;
        }
        Ok(CliCommandResult::Waited { goal: self.goal, waited: started.elapsed(), report })
    }
}

fn all_unresponsive_report(client: &Client) -> ClusterReport {
    let silent = |endpoint: &String| EndpointStatusResult {
        endpoint: endpoint.clone(),
        view: Err("no response in time".to_owned()),
    };
    ClusterReport::from_endpoint_reports(client.endpoints().iter().map(silent).collect())
}
