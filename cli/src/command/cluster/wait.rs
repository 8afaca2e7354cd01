//! `steadfast cluster wait`

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::survey::{Patience, survey_within};
use crate::client::{Client, ClientError};
use crate::command::args::wait_time;
use crate::output::Output;
use crate::output::report::{EndpointReport, Goal, Report};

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
/// How long one poll waits for any response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it then waits for the other nodes at most.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);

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
    pub(super) async fn run(self, client: &Client) -> Result<Output, ClientError> {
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
