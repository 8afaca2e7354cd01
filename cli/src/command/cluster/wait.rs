//! `steadfast cluster wait`

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep, timeout_at};

use super::report::{EndpointReport, Replica, Report, Verdict};
use super::survey::{Patience, survey_within};
use crate::api::cluster::Role;
use crate::api::duration;
use crate::client::{Client, ClientError};
use crate::output::Output;

/// The long help text.
pub(super) const HELP: &str = "\
Waits until the cluster is healthy, or every shard has a leader.

Examples:
  steadfast cluster wait
  steadfast cluster wait --for leader --timeout 2m && ./load-test

leader: every shard has a leader just confirmed by a quorum, so all keys are available.
healthy: in addition, every node is up and ready, and its replicas have caught up.

A node that is unreachable from here counts as its peers see it.

On timeout, prints what is missing and exits with 8.";

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long one poll waits for any response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it then waits for the other nodes at most.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum wait. Anything longer should be reported as no progress.
const WAIT_MS_MAX: u64 = 24 * 3_600_000;

/// Waits until the cluster is as it should be.
#[derive(Clone, Debug, clap::Args)]
pub struct Wait {
    /// Condition to wait for
    #[arg(long = "for", value_name = "GOAL", default_value = "healthy")]
    goal: Goal,

    /// How long to wait, such as 30s or 10m
    // It takes the place of the client's option of this name, which bounds one request.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = wait_time)]
    timeout: Duration,
}

impl Wait {
    /// Runs the command.
    pub(in crate::command) async fn run(self, client: &Client) -> Result<Output, ClientError> {
        let started = Instant::now();
        let deadline = started + self.timeout;
        let mut report = nothing_seen(client);
        // The client's timeout is that of the whole wait, which one silent address would use up.
        let others = STRAGGLER_TIMEOUT.min(self.timeout / 5);
        let patience = Some(Patience { first: RESPONSE_TIMEOUT, others });
        loop {
            let Ok(seen) = timeout_at(deadline, survey_within(client, patience)).await else {
                break;
            };
            report = seen?;
            if report.meets(self.goal) || deadline <= Instant::now() + POLL_INTERVAL {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(Output::Waited { goal: self.goal, waited: started.elapsed(), report })
    }
}

/// Returns what is known before anyone answered.
fn nothing_seen(client: &Client) -> Report {
    let silent = |endpoint: &String| EndpointReport {
        endpoint: endpoint.clone(),
        view: Err("no response in time".to_owned()),
    };
    Report::of(client.endpoints().iter().map(silent).collect())
}

fn wait_time(text: &str) -> Result<Duration, String> {
    match duration::parse_ms(text).map_err(|error| error.to_string())? {
        0 => Err("a wait must be at least 1ms".to_owned()),
        ms if WAIT_MS_MAX < ms => Err("a wait must be at most 24h".to_owned()),
        ms => Ok(Duration::from_millis(ms)),
    }
}

/// What a cluster can be waited to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// Every node is up and ready, and every shard has a leader
    Healthy,
    /// Every shard has a leader
    Leader,
}

impl Report {
    /// Returns whether the cluster meets the goal.
    pub fn meets(&self, goal: Goal) -> bool {
        match goal {
            Goal::Healthy => self.verdict == Verdict::Healthy,
            Goal::Leader => matches!(self.verdict, Verdict::Healthy | Verdict::Degraded),
        }
    }

    /// Returns what is still missing for the goal.
    pub fn missing(&self, goal: Goal) -> Vec<String> {
        if !matches!(self.verdict, Verdict::Healthy | Verdict::Degraded | Verdict::Unavailable) {
            return vec![self.headline()];
        }
        let unled = self.shards.iter().filter(|shard| shard.leader.is_none());
        let mut missing: Vec<_> =
            unled.map(|shard| format!("shard s{} has no leader", shard.id)).collect();
        if self.shards.is_empty() {
            missing.push("no responding node has a replica of any shard".to_owned());
        }
        if goal == Goal::Healthy {
            let unwell = self.nodes.iter().filter(|node| !node.well);
            missing.extend(unwell.map(|node| format!("node n{} is {}", node.id, node.state)));
            let halted = self.shards.iter().flat_map(|shard| {
                let halted = |(_, replica): &(&u32, &Replica)| replica.role == Role::Halted;
                let named =
                    |(node, _)| format!("the replica of shard s{} on n{node} halted", shard.id);
                shard.replicas.iter().filter(halted).map(named)
            });
            missing.extend(halted);
        }
        missing
    }
}
