//! The membership nemesis: concurrently with other faults, it adds a spare machine, removes a node,
//! or replaces a live or dead one.
//!
//! ```text
//!   machine  1  2  3  4  5          replace n2 by 4          1  2  3  4  5
//!   node     1  2  3  -  -   ----------------------------->  1  -  3  4  -      and 2 is a spare again
//! ```
//!
//! It also drains a node, and undrains it once it leads nothing. The nemesis `reshard` splits and merges shards the same
//! way.
//!
//! It uses the operators' API, so the fault ends when the cluster reports the operation done. The
//! evidence is the completed changes of shard membership. A request that is rejected until the
//! retries run out, or is abandoned, is recorded with the reason and proves nothing.
//!
//! A removed node must exit by itself; its machine is then wiped and becomes a spare. A node
//! replaced while dead is restarted with its old data and must discover that it was removed.

use std::time::Duration;

use serde_json::{Value, json};
use steadfast_client::Client;
use steadfast_client::api::membership::{Kind, Operation, State};
use steadfast_client::membership::Begun;
use steadfast_client::membership::Change;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::env::TestEnvironmentError;
use crate::nemesis::MembershipFaultKind;
use crate::nemesis::testbed::NemesisTestbed;
use crate::workload::JepsenNodeEndpoints;

const NODES_MIN: usize = 3;
/// So many shards are merged, whatever the schedule says.
const SHARDS_MAX: usize = 8;
/// How long to repeat a request that is refused: longer than most other faults last.
const REQUEST_RETRY_TIMEOUT: Duration = Duration::from_secs(15);
pub(super) const REQUEST_RETRY_INTERVAL: Duration = Duration::from_millis(300);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the cluster may take to settle after all other faults are healed.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct NemesisMembershipTask {
    task: JoinSet<Value>,
    result: Option<Value>,
    /// The machine whose node was killed before the change began.
    killed_machine: Option<u32>,
}

impl NemesisMembershipTask {
    pub(super) fn is_finished(&mut self) -> bool {
        if let Some(joined) = self.task.try_join_next() {
            self.result = Some(joined.expect("nobody cancels it"));
        }
        self.result.is_some()
    }
}

impl NemesisTestbed {
    /// Starts a membership change. `hit`: the machine of the leaving node, if any. `None`: there is
    /// no candidate.
    pub(super) fn spawn_membership_change(
        &mut self,
        hit: u32,
        change: Option<MembershipFaultKind>,
    ) -> Option<(NemesisMembershipTask, Value)> {
        let (members, spares) = (self.member_machines(), self.spare_machines());
        let spare = spares.into_iter().find(|id| self.env.nodes[*id as usize - 1].server.is_running());
        let node = self.machines[hit as usize - 1].node_id()?;
        use MembershipFaultKind::{Drain, Grow, Merge, Replace, ReplaceDead, Shrink, Split};
        let change = change.unwrap_or(Replace);
        let peer = spare.map(|id| self.node(id).config.advertise_peer.to_string());
        let (change, wish) = match (change, peer) {
            (Drain, _) => (change, Change::Drain { node }),
            (Shrink, _) | (_, None) if NODES_MIN < members.len() => (Shrink, Change::Remove { node }),
            (_, None) | (Split | Merge, _) => return None,
            (Grow | Shrink, Some(peer)) => (Grow, Change::Add { peer }),
            (Replace | ReplaceDead, Some(peer)) => (change, Change::Replace { node, peer }),
        };
        let killed_machine = (change == ReplaceDead).then_some(hit);
        self.kill_at_once(killed_machine.as_slice());
        let goes = (change != Grow).then_some(hit);
        let comes = spare.filter(|_| !matches!(change, Shrink | Drain));
        let machines: Vec<_> = goes.into_iter().chain(comes).collect();
        let evidence = json!({ "nodes": machines, "did": change, "id": goes.and(Some(node)) });
        Some((self.spawn_request(wish, killed_machine), evidence))
    }

    /// Starts a split or merge. `None`: no node says which shards there are.
    pub(super) async fn spawn_reshard(
        &self,
        change: Option<MembershipFaultKind>,
    ) -> Option<(NemesisMembershipTask, Value)> {
        let (shards, turn) = (self.observer.data_shards().await, usize::try_from(self.fault_count).ok()?);
        let merges = change == Some(MembershipFaultKind::Merge) || SHARDS_MAX <= shards.len();
        let wish = match shards.windows(2).cycle().nth(turn).filter(|_| merges) {
            Some(pair) => Change::Merge { shards: [pair[0], pair[1]] },
            None => Change::Split { shard: *shards.iter().cycle().nth(turn)? },
        };
        Some((self.spawn_request(wish, None), json!({})))
    }

    fn spawn_request(&self, change: Change, killed_machine: Option<u32>) -> NemesisMembershipTask {
        let reason = format!("jepsen {}", self.fault_count);
        let mut task = JoinSet::new();
        task.spawn(MembershipChangeRequester { machines: self.machines.clone(), change, reason }.execute());
        NemesisMembershipTask { task, result: None, killed_machine }
    }

    /// Returns the result of a finished membership change, and restarts the node that was killed for it.
    pub(super) fn restart_killed_and_take_result(
        &mut self,
        mut change: NemesisMembershipTask,
    ) -> Result<Value, TestEnvironmentError> {
        if let Some(dead) = change.killed_machine {
            self.start_node(dead)?;
        }
        let is_over = change.is_finished();
        let came = change.result.take().filter(|_| is_over);
        Ok(came.unwrap_or_else(|| skipped_change_record(&format!("it was not over within {SETTLE_TIMEOUT:?}"))))
    }

    /// Returns the version of the cluster's map, or what is still to be done.
    pub(super) async fn map_version_if_no_op_running(&self) -> Result<u64, String> {
        let client = self.client(None).ok_or("there is nobody to ask")?;
        let operations = client.operations().await.map_err(|error| error.to_string())?;
        if let Some(running) = operations.iter().find(|it| it.state == State::Running) {
            let (id, left) = (running.id, running.changes_left);
            let waits_for = running.waits_for.as_deref().unwrap_or("nothing that it says");
            return Err(format!("operation {id} goes on, {left} changes are left; it waits for {waits_for}"));
        }
        // Nothing is begun, and a plan has the version of the newest map.
        let plan = client.plan(&Change::Pause).await.map_err(|error| error.to_string())?;
        Ok(plan.version)
    }
}

/// Requests a change and waits for it to finish.
struct MembershipChangeRequester {
    machines: Vec<JepsenNodeEndpoints>,
    change: Change,
    /// A unique reason, which identifies the operation in the cluster's history.
    reason: String,
}

impl MembershipChangeRequester {
    async fn execute(mut self) -> Value {
        let came = self.start_and_wait(REQUEST_RETRY_TIMEOUT).await;
        if let Change::Drain { node } = self.change
            && came["operation"].is_u64()
        {
            (self.change, self.reason) = (Change::Undrain { node }, format!("{}, back", self.reason));
            self.start_and_wait(SETTLE_TIMEOUT).await;
        }
        came
    }

    /// Retries until the change starts or time runs out, then waits for it to finish.
    async fn start_and_wait(&self, ask_max: Duration) -> Value {
        let began = Instant::now();
        let mut turns = (0..self.machines.len()).cycle();
        let mut refused = "no node could be asked".to_owned();
        let mut begun: Option<(Operation, Duration)> = None;
        loop {
            let place = turns.next().expect("there are machines");
            if let Some(client) = self.member_client(place) {
                match &begun {
                    None => match self.start_or_find_change(&client).await {
                        Ok(operation) => begun = Some((operation, began.elapsed())),
                        Err(why) => refused = why,
                    },
                    Some((operation, after)) => {
                        let seen = client.operation(operation.id).await.ok();
                        if let Some(ended) = seen.filter(|seen| seen.state != State::Running) {
                            return completed_change_record(&ended, *after);
                        }
                    }
                }
            }
            if begun.is_none() && ask_max < began.elapsed() {
                return skipped_change_record(&refused);
            }
            tokio::time::sleep(REQUEST_RETRY_INTERVAL).await;
        }
    }

    /// Returns a client of the node on the machine at index `place`, if that node belongs to the cluster.
    fn member_client(&self, place: usize) -> Option<Client> {
        let machine = &self.machines[place];
        machine.node_id()?;
        Client::new(std::slice::from_ref(&machine.endpoint), Some(RESPONSE_TIMEOUT)).ok()
    }

    /// Starts the change. An earlier unanswered request may have started it, so it is also looked
    /// up by its reason.
    async fn start_or_find_change(&self, client: &Client) -> Result<Operation, String> {
        let refused = match client.begin(&self.change, None, Some(&self.reason)).await {
            Ok(Begun::Now(operation)) => return Ok(operation),
            Ok(Begun::Already(already)) => already.why,
            Err(error) => error.to_string(),
        };
        let known = client.operations().await.unwrap_or_default();
        let is_ours = |it: &Operation| it.reason.as_ref() == Some(&self.reason);
        known.into_iter().find(is_ours).ok_or(refused)
    }
}

/// Returns the record of a finished operation that started `after` the first request.
fn completed_change_record(operation: &Operation, after: Duration) -> Value {
    let Operation { id, kind, node, changes_made, state, failed, parents, children, .. } = operation;
    let mut came = match (changes_made, failed) {
        (_, None) if !parents.is_empty() => json!({ "bit": true, "ended": parents, "begun": children }),
        (0, Some(why)) => skipped_change_record(why),
        (0, None) if *kind != Kind::Drain => skipped_change_record("there was nothing to move"),
        _ => json!({ "bit": true }),
    };
    let lasted_ms = operation.ended_ms.map(|ended_ms| ended_ms.saturating_sub(operation.begun_ms));
    came["kind"] = json!(kind);
    came["begun_after_ms"] = json!(u64::try_from(after.as_millis()).unwrap_or(u64::MAX));
    came["lasted_ms"] = json!(lasted_ms);
    came["operation"] = json!(id);
    came["about"] = json!(node);
    came["state"] = json!(state);
    came["changes_made"] = json!(changes_made);
    came
}

/// Returns the history's record of a membership change that was not made, and why. It does not count as a fault.
fn skipped_change_record(why: &str) -> Value {
    json!({ "void": why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nemesis_counts_only_completed_membership_changes_as_effective() {
        let operation = |kind: &str, changes_made: u32, failed: Option<&str>| -> Operation {
            let state = if failed.is_some() { "failed" } else { "done" };
            let json = json!({
                "id": 7, "kind": kind, "node": 4, "by": "::1", "begun_ms": 1, "state": state,
                "failed": failed, "changes_made": changes_made, "changes_left": 0,
                "bytes": 0, "bytes_left": 0, "warnings": [],
            });
            serde_json::from_value(json).expect("an operation")
        };
        let record = |operation: &Operation| completed_change_record(operation, Duration::ZERO);
        let came = record(&operation("add", 3, None));
        assert_eq!((&came["bit"], &came["changes_made"]), (&json!(true), &json!(3)));
        assert_eq!(record(&operation("add", 1, Some("x")))["bit"], true, "taken back half way");
        assert_eq!(record(&operation("drain", 0, None))["bit"], true, "it moves leaders alone");
        for (made, failed, why) in [(0, Some("x"), "x"), (0, None, "there was nothing to move")] {
            let came = record(&operation("remove", made, failed));
            assert_eq!((&came["bit"], &came["void"]), (&Value::Null, &json!(why)));
        }
    }
}
