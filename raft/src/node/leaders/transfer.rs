//! Leadership transfers that an operator asks for.
//!
//! Any node takes the request and forwards it to the leader's node, once. The leader refuses what would
//! leave the shard without a leader for a while; a refusal changes nothing.
//!
//! ```text
//!   request   version u8 = 1 | to u32 | time left ms u32                (the group is the frame's)
//!   verdict   version u8 = 1 | 0 done | 1 not here | 2 joint | 3 no voter: count u32, node u32 ..
//!                            | 4 unreachable | 5 lags: entries u64 | 6 not ready: standing u8
//!                            | 7 just started | 8 timed out: leader u32, 0 for none
//! ```

use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::types::{GroupId, NodeId, ShardId};
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, LIST32, MILLIS32, NODE_OR_ZERO, layout, limits,
};
use steadfast_io::transport::call::{PeerCall, PeerCallError};
use steadfast_io::transport::exchange::{LeaderEligibility, LeaderTransferCause};
use steadfast_io::transport::frame::PeerRequestKind;
use tokio::time::Instant;

use super::LeaderBalancer;
use crate::node::{elapsed_ms, format_node_ids};
use crate::replica::election::leadership::{LocalLeaderTransferError, describe_lag};

pub const OPERATOR_TRANSFER: PeerCall<LeaderTransferRequest, LeaderTransferResponse> =
    PeerCall::new(PeerRequestKind::OperatorTransfer).version(1);

/// Longest pause before a leader is looked for again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How much longer than the deadline the leader's response is waited for.
const RESPONSE_GRACE: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaderTransferError {
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    #[error("there is no shard {shard}")]
    NoShard { shard: ShardId },
    #[error("there is no node {node}")]
    NoNode { node: NodeId },
    /// The leader refused. Nothing was changed.
    #[error("shard {shard} was not transferred: {why}")]
    Refused { shard: ShardId, why: LeaderTransferRefusal },
    /// Nobody led the shard before the deadline. Nothing was changed.
    #[error("shard {shard} had no leader to transfer from in {waited_ms} ms")]
    NoLeader { shard: ShardId, waited_ms: u64 },
    /// The transfer started, but its target node was not seen to lead.
    #[error("the transfer of shard {shard} to {node} was not confirmed in time")]
    TimedOut {
        shard: ShardId,
        node: NodeId,
        /// The shard's current leader, if known.
        leader: Option<NodeId>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaderTransferRefusal {
    #[error("its voters are being changed")]
    JointConsensus,
    #[error("the node is not a voter; the voters are {}", format_node_ids(.voters))]
    NotVoter {
        /// The voters.
        voters: Vec<NodeId>,
    },
    /// The transfer's target node has not responded to the leader recently.
    #[error("the leader has not heard from the node recently")]
    Unreachable,
    /// The node lacks so many entries. 0: it has them, but has yet to apply them.
    #[error("the node is {}", describe_lag(*.entries))]
    Lagging { entries: u64 },
    #[error("the node cannot reach all other nodes in time")]
    BrokenLink,
    #[error("the node is about to stop")]
    Draining,
    #[error("the node's disk is full")]
    DiskFull,
    #[error("the node's disk or link has lately been far slower than those of the others")]
    Unfit,
    #[error("the node has only just connected")]
    JustStarted,
}

/// Asks a shard's leader to hand over to the node `to`.
#[derive(Clone, Copy, Debug)]
pub struct LeaderTransferRequest {
    pub to: NodeId,
    pub time_left: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderTransferResponse {
    /// The transfer's target node leads.
    Done,
    /// This node is not the shard's confirmed leader.
    NotHere,
    Refused(LeaderTransferRefusal),
    /// The transfer started, but its target node was not seen to lead.
    TimedOut(Option<NodeId>),
}

impl LeaderBalancer {
    pub fn transfer_leader(
        &self,
        shard: ShardId,
        to: NodeId,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), LeaderTransferError>> {
        Box::pin(async move {
            let started = Instant::now();
            self.ctx.directory.member().ok_or(LeaderTransferError::NoCluster)?;
            let (group, nodes) = self.preferred_leaders_of(shard).ok_or(LeaderTransferError::NoShard { shard })?;
            if to != self.ctx.node_id() && self.ctx.transport().peer(to).is_none() {
                return Err(LeaderTransferError::NoNode { node: to });
            }
            // Where there is no replica here, those who have one are asked in turn.
            let mut others = nodes.into_iter().cycle();
            loop {
                let leader = match self.replicas.get_by_group(group) {
                    Some(shard) => shard.leadership().leader.map(|leader| leader.node()),
                    None => others.next(),
                };
                let verdict = match leader {
                    Some(leader) if leader == self.ctx.node_id() => self.transfer_locally(group, to, deadline).await,
                    Some(leader) => self.forward_transfer(leader, group, to, deadline).await,
                    None => LeaderTransferResponse::NotHere,
                };
                match verdict {
                    LeaderTransferResponse::Done => return Ok(()),
                    LeaderTransferResponse::Refused(why) => return Err(LeaderTransferError::Refused { shard, why }),
                    LeaderTransferResponse::TimedOut(leader) => {
                        return Err(LeaderTransferError::TimedOut { shard, node: to, leader });
                    }
                    LeaderTransferResponse::NotHere => {}
                }
                let now = Instant::now();
                if deadline <= now {
                    let waited_ms = elapsed_ms(started);
                    return Err(LeaderTransferError::NoLeader { shard, waited_ms });
                }
                tokio::time::sleep_until(deadline.min(now + RETRY_INTERVAL)).await;
            }
        })
    }

    /// Serves a forwarded transfer request, without forwarding it again.
    pub fn handle_transfer(
        &self,
        group: GroupId,
        request: LeaderTransferRequest,
    ) -> BoxFuture<'_, LeaderTransferResponse> {
        Box::pin(async move {
            self.transfer_locally(group, request.to, Instant::now() + request.time_left.min(limits::TIMEOUT_MAX)).await
        })
    }

    async fn transfer_locally(&self, group: GroupId, to: NodeId, deadline: Instant) -> LeaderTransferResponse {
        let Some(shard) = self.replicas.get_by_group(group).filter(crate::replica::Shard::is_leader) else {
            return LeaderTransferResponse::NotHere;
        };
        if let Some(refusal) = self.why_ineligible(to) {
            return LeaderTransferResponse::Refused(refusal);
        }
        match self.transfer_and_gossip(&shard, to, LeaderTransferCause::Operator, deadline).await {
            Ok(()) => LeaderTransferResponse::Done,
            Err(LocalLeaderTransferError::NotLeader | LocalLeaderTransferError::Halted) => {
                LeaderTransferResponse::NotHere
            }
            Err(LocalLeaderTransferError::JointConsensus) => {
                LeaderTransferResponse::Refused(LeaderTransferRefusal::JointConsensus)
            }
            Err(LocalLeaderTransferError::NotVoter { voters, .. }) => {
                LeaderTransferResponse::Refused(LeaderTransferRefusal::NotVoter { voters })
            }
            Err(LocalLeaderTransferError::Unreachable { .. }) => {
                LeaderTransferResponse::Refused(LeaderTransferRefusal::Unreachable)
            }
            Err(LocalLeaderTransferError::Lagging { entries, .. }) => {
                LeaderTransferResponse::Refused(LeaderTransferRefusal::Lagging { entries })
            }
            Err(LocalLeaderTransferError::TimedOut { leader, .. }) => LeaderTransferResponse::TimedOut(leader),
        }
    }

    async fn forward_transfer(
        &self,
        leader: NodeId,
        group: GroupId,
        to: NodeId,
        deadline: Instant,
    ) -> LeaderTransferResponse {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let Some(peer) = self.ctx.transport().peer(leader) else { return LeaderTransferResponse::NotHere };
        let call = OPERATOR_TRANSFER.timeout(time_left + RESPONSE_GRACE);
        match peer.call(call, group, &LeaderTransferRequest { to, time_left }).await {
            Ok(verdict) => verdict,
            Err(PeerCallError::TimedOut { .. }) => LeaderTransferResponse::TimedOut(None),
            // Retrying is safe: a transfer is idempotent.
            Err(_) => LeaderTransferResponse::NotHere,
        }
    }

    /// Returns why `node` cannot be asked to lead, as far as this node can see.
    fn why_ineligible(&self, node: NodeId) -> Option<LeaderTransferRefusal> {
        if node == self.ctx.node_id() {
            return None;
        }
        let view = self.balancing_view();
        let Some(seen) = view.nodes.get(&node) else { return Some(LeaderTransferRefusal::Unreachable) };
        match seen.eligibility {
            LeaderEligibility::Draining => Some(LeaderTransferRefusal::Draining),
            LeaderEligibility::DiskFull => Some(LeaderTransferRefusal::DiskFull),
            LeaderEligibility::BrokenLink => Some(LeaderTransferRefusal::BrokenLink),
            LeaderEligibility::Unfit => Some(LeaderTransferRefusal::Unfit),
            // For so long after its start it must not campaign.
            LeaderEligibility::Ready => (seen.connected_for <= self.ctx.config.settings.election_max)
                .then_some(LeaderTransferRefusal::JustStarted),
        }
    }
}

layout!(struct LeaderTransferRequest { to, time_left: MILLIS32 });

impl Encode for LeaderTransferResponse {
    fn put(&self, out: &mut impl ByteSink) {
        match self {
            Self::Done => 0_u8.put(out),
            Self::NotHere => 1_u8.put(out),
            Self::Refused(LeaderTransferRefusal::JointConsensus) => 2_u8.put(out),
            Self::Refused(LeaderTransferRefusal::NotVoter { voters }) => {
                3_u8.put(out);
                LIST32.put(voters, out);
            }
            Self::Refused(LeaderTransferRefusal::Unreachable) => 4_u8.put(out),
            Self::Refused(LeaderTransferRefusal::Lagging { entries }) => (5_u8, entries).put(out),
            Self::Refused(LeaderTransferRefusal::Draining) => (6_u8, LeaderEligibility::Draining).put(out),
            Self::Refused(LeaderTransferRefusal::DiskFull) => (6_u8, LeaderEligibility::DiskFull).put(out),
            Self::Refused(LeaderTransferRefusal::BrokenLink) => (6_u8, LeaderEligibility::BrokenLink).put(out),
            Self::Refused(LeaderTransferRefusal::Unfit) => (6_u8, LeaderEligibility::Unfit).put(out),
            Self::Refused(LeaderTransferRefusal::JustStarted) => 7_u8.put(out),
            Self::TimedOut(leader) => (8_u8, leader.unwrap_or_default()).put(out),
        }
    }
}

impl Decode for LeaderTransferResponse {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        Ok(match input.read::<u8>()? {
            0 => Self::Done,
            1 => Self::NotHere,
            2 => Self::Refused(LeaderTransferRefusal::JointConsensus),
            3 => Self::Refused(LeaderTransferRefusal::NotVoter { voters: LIST32.get(input)? }),
            4 => Self::Refused(LeaderTransferRefusal::Unreachable),
            5 => Self::Refused(LeaderTransferRefusal::Lagging { entries: input.read()? }),
            6 => match input.read::<u8>()? {
                1 => Self::Refused(LeaderTransferRefusal::Draining),
                2 => Self::Refused(LeaderTransferRefusal::DiskFull),
                3 => Self::Refused(LeaderTransferRefusal::BrokenLink),
                4 => Self::Refused(LeaderTransferRefusal::Unfit),
                other => return Err(DecodeError::Invalid(format!("a standing of {other}"))),
            },
            7 => Self::Refused(LeaderTransferRefusal::JustStarted),
            8 => Self::TimedOut(NODE_OR_ZERO.get(input)?),
            other => return Err(DecodeError::Invalid(format!("a verdict of kind {other}"))),
        })
    }
}
