//! Who leads a shard, and in which term. A node without a replica asks those that have one, and remembers the answer.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, LogPosition, NodeId, ShardId};
use steadfast_codec::{layout, limits};
use steadfast_io::transport::frame::PeerRequestKind;
use tokio::time::{Instant, timeout_at};

use super::RequestRouter;
use super::forward::{self, request_tag};
use super::request::{AttemptResult, RequestRoute, ShardCall, ShardDestination, ShardRequest};
use crate::replica::Shard;

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks any replica for its [`Shard::leader_position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderQuery(pub(super) ShardId);

layout!(struct LeaderQuery { 0 });

impl ShardCall for LeaderQuery {
    const TAG: u8 = request_tag::LEADER;
    type Response = Option<LogPosition>;
}

impl ShardRequest for LeaderQuery {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.0)
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    async fn serve(&self, _: &RequestRouter, shard: &Shard, _: Instant) -> AttemptResult<Self::Response> {
        Ok(shard.leader_position())
    }
}

/// For each shard without a replica on this node: the newest answer to a `LeaderQuery`, and when one was last sent.
#[derive(Debug, Default)]
pub(super) struct RemoteLeaders(Mutex<BTreeMap<GroupId, (LogPosition, Instant)>>);

impl RemoteLeaders {
    /// Returns the leader of `group`, if it was asked for lately, so that a hung node is avoided until its connection
    /// fails.
    pub(super) fn recent_leader(&self, group: GroupId) -> Option<NodeId> {
        let (position, asked_at) = *self.0.lock().get(&group)?;
        (asked_at.elapsed() < limits::PEER_SILENCE_MAX).then(|| position.term.leader.node())
    }

    /// Takes in an answer and the time of its question, and returns the newest answer. The first answer about a group
    /// drops those about shards that were split or merged.
    fn record(
        &self,
        group: GroupId,
        answer: (LogPosition, Instant),
        is_retired: impl Fn(ShardId) -> bool,
    ) -> LogPosition {
        let mut known = self.0.lock();
        if !known.contains_key(&group) {
            known.retain(|other, _| !is_retired(other.shard));
        }
        let (position, _) = known.entry(group).or_insert(answer);
        *position = answer.0.max(*position);
        *position
    }
}

impl RequestRouter {
    /// Returns the [`Shard::leader_position`] of a shard. Another node's answer is reused for `age_max`.
    pub(super) async fn find_leader(
        &self,
        target: &RequestRoute,
        age_max: Duration,
        deadline: Instant,
    ) -> Option<LogPosition> {
        // The replica may have become blocked since the route was chosen, by the very election that matters.
        if let Some(shard) = target.local_replica.as_ref().filter(|it| !it.is_blocked()) {
            return shard.leader_position();
        }
        let group = target.group()?;
        let now = Instant::now();
        if let Some((position, asked_at)) = self.remote_leaders.0.lock().get_mut(&group) {
            if now < *asked_at + age_max {
                return Some(*position);
            }
            // Other requests go on with the old answer meanwhile.
            *asked_at = now;
        }
        let nodes = self.ctx.other_nodes(&target.table.cluster_map().current_and_pending_replicas(group.shard));
        let deadline = deadline.min(now + self.ctx.allow_for_round_trips(QUERY_TIMEOUT));
        let answer = Box::pin(self.ask_majority_for_leader(group, &nodes, deadline)).await?;
        let is_retired = |shard| target.table.cluster_map().is_retired_shard(shard);
        Some(self.remote_leaders.record(group, (answer, now), is_retired))
    }

    /// Asks `nodes` who leads `group`, and returns the newest answer. A majority has a node that took part in the last
    /// election.
    async fn ask_majority_for_leader(
        &self,
        group: GroupId,
        nodes: &[NodeId],
        deadline: Instant,
    ) -> Option<LogPosition> {
        let query = LeaderQuery(group.shard);
        let ask = async |node| {
            let body = forward::encode_request(&query, QUERY_TIMEOUT);
            let asked = self.ctx.transport().peer(node)?.request(PeerRequestKind::Forward, group, body).ok()?;
            forward::decode_response(&query, asked.await.ok()?).ok()?.ok()
        };
        let mut answers = FuturesUnordered::new();
        for node in nodes {
            answers.push(ask(*node));
        }
        let (mut newest, mut count) = (None, 0);
        while count <= nodes.len() / 2
            && let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await
        {
            count += usize::from(answer.is_some());
            newest = newest.max(answer.flatten());
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::LeaderTerm;

    use super::*;

    #[test]
    fn leaders_of_retired_shards_are_forgotten() {
        let (leaders, position) = (RemoteLeaders::default(), LogPosition { term: LeaderTerm::default(), index: 1 });
        for id in 1..=3 {
            leaders.record(GroupId::first_attempt(ShardId(id)), (position, Instant::now()), |shard| shard.0 == 1);
        }
        let kept: Vec<u32> = leaders.0.lock().keys().map(|group| group.shard.0).collect();
        assert_eq!(kept, [2, 3]);
    }
}
