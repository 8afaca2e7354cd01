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

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{GroupId, NodeId, ShardId};
use steadfast_codec::{Decode, DecodeError, Encode, Format, LIST32, NODE_OR_ZERO, Source, limits};
use tokio::time::{Instant, timeout_at};

use super::Leaders;
use crate::node::{elapsed_ms, join_ids};
use crate::replica::election::leadership::TransferFailure;
use crate::transport::exchange::{Eligibility, TransferCause};
use crate::transport::frame::{Kind, Reason, Refused};

const VERSION: u8 = 1;
/// Longest pause before a leader is looked for again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How much longer than the deadline the leader's verdict is waited for.
const GRACE: Duration = Duration::from_millis(200);

/// Why leadership did not go where an operator wanted it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node belongs to no cluster.
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    /// There is no such shard.
    #[error("there is no shard {shard}")]
    NoShard {
        /// The number that was given.
        shard: ShardId,
    },
    /// There is no such node.
    #[error("there is no node {node}")]
    NoNode {
        /// The number that was given.
        node: NodeId,
    },
    /// The leader refused. Nothing was changed.
    #[error("shard {shard} was not transferred: {why}")]
    Refused {
        /// The shard.
        shard: ShardId,
        /// Why.
        why: Refusal,
    },
    /// Nobody led the shard before the deadline. Nothing was changed.
    #[error("shard {shard} had no leader to transfer from in {waited_ms} ms")]
    NoLeader {
        /// The shard.
        shard: ShardId,
        /// How long was waited.
        waited_ms: u64,
    },
    /// The node was asked to lead, and was not seen to.
    #[error("the transfer of shard {shard} to {node} was not confirmed in time")]
    TimedOut {
        /// The shard.
        shard: ShardId,
        /// The node that was to lead.
        node: NodeId,
        /// Who leads now, if that is known.
        leader: Option<NodeId>,
    },
}

/// Why a leader keeps its shard.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The voters are being changed.
    #[error("its voters are being changed")]
    Joint,
    /// The node has no vote in the shard.
    #[error("the node is not a voter; the voters are {}", join_ids(.voters))]
    NotVoter {
        /// Those that have.
        voters: Vec<NodeId>,
    },
    /// The leader has not heard from the node lately.
    #[error("the leader has not heard from the node recently")]
    Unreachable,
    /// The node's replica lacks too much.
    #[error(
        "the node is {entries} entries behind; the limit is {}",
        limits::TRANSFER_LAG_ENTRIES_MAX
    )]
    Lags {
        /// How many entries.
        entries: u64,
    },
    /// The node is about to stop.
    #[error("the node is about to stop")]
    Draining,
    /// The node's disk is full.
    #[error("the node's disk is full")]
    DiskFull,
    /// The node has only just started.
    #[error("the node has only just connected")]
    JustStarted,
}

/// A node's answer to a forwarded transfer request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The node leads.
    Done,
    /// The shard is not led here, or not surely.
    NotHere,
    /// It stays where it is.
    Refused(Refusal),
    /// The node was asked to lead, and was not seen to.
    TimedOut(Option<NodeId>),
}

impl Leaders {
    pub(crate) async fn transfer_leader(
        &self,
        shard: ShardId,
        to: NodeId,
        deadline: Instant,
    ) -> Result<(), TransferError> {
        let started = Instant::now();
        self.ctx.directory.member().ok_or(TransferError::NoCluster)?;
        let (group, nodes) = self.preference(shard).ok_or(TransferError::NoShard { shard })?;
        if to != self.ctx.me() && self.ctx.transport().peer(to).is_none() {
            return Err(TransferError::NoNode { node: to });
        }
        // Where there is no replica here, those who have one are asked in turn.
        let mut others = nodes.into_iter().cycle();
        loop {
            let leader = match self.replicas.of_group(group) {
                Some(shard) => shard.leadership().leader.map(|leader| leader.node()),
                None => others.next(),
            };
            let verdict = match leader {
                Some(leader) if leader == self.ctx.me() => {
                    self.transfer_here(group, to, deadline).await
                }
                Some(leader) => self.forward_transfer(leader, group, to, deadline).await,
                None => Verdict::NotHere,
            };
            match verdict {
                Verdict::Done => return Ok(()),
                Verdict::Refused(why) => return Err(TransferError::Refused { shard, why }),
                Verdict::TimedOut(leader) => {
                    return Err(TransferError::TimedOut { shard, node: to, leader });
                }
                Verdict::NotHere => {}
            }
            let now = Instant::now();
            if deadline <= now {
                let waited_ms = elapsed_ms(started);
                return Err(TransferError::NoLeader { shard, waited_ms });
            }
            tokio::time::sleep_until(deadline.min(now + RETRY_INTERVAL)).await;
        }
    }

    /// Serves a forwarded transfer request, without forwarding it again.
    pub(crate) async fn handle_transfer(
        &self,
        group: GroupId,
        body: Bytes,
    ) -> Result<Bytes, Refused> {
        let (to, left) = decode_request(body)
            .map_err(|error| Refused::new(Reason::Malformed, error.to_string()))?;
        let deadline = Instant::now() + left.min(limits::TIMEOUT_MAX);
        Ok(self.transfer_here(group, to, deadline).await.encode())
    }

    async fn transfer_here(&self, group: GroupId, to: NodeId, deadline: Instant) -> Verdict {
        let Some(shard) = self.replicas.of_group(group).filter(crate::replica::Shard::leads) else {
            return Verdict::NotHere;
        };
        if let Some(refusal) = self.why_ineligible(to) {
            return Verdict::Refused(refusal);
        }
        match self.transfer(&shard, to, TransferCause::Operator, deadline).await {
            Ok(()) => Verdict::Done,
            Err(TransferFailure::NotLeader | TransferFailure::Halted) => Verdict::NotHere,
            Err(TransferFailure::Joint) => Verdict::Refused(Refusal::Joint),
            Err(TransferFailure::NotVoter { voters, .. }) => {
                Verdict::Refused(Refusal::NotVoter { voters })
            }
            Err(TransferFailure::Unreachable { .. }) => Verdict::Refused(Refusal::Unreachable),
            Err(TransferFailure::Lags { entries, .. }) => {
                Verdict::Refused(Refusal::Lags { entries })
            }
            Err(TransferFailure::TimedOut { leader, .. }) => Verdict::TimedOut(leader),
        }
    }

    async fn forward_transfer(
        &self,
        leader: NodeId,
        group: GroupId,
        to: NodeId,
        deadline: Instant,
    ) -> Verdict {
        let left = deadline.saturating_duration_since(Instant::now());
        let Some(peer) = self.ctx.transport().peer(leader) else { return Verdict::NotHere };
        let asked = peer.request(Kind::Transfer, group, encode_request(to, left));
        let Ok(waiting) = asked else { return Verdict::NotHere };
        match timeout_at(deadline + GRACE, waiting).await {
            // Retrying is safe: a transfer is idempotent.
            Ok(answer) => match answer.map(Verdict::decode) {
                Ok(Ok(verdict)) => verdict,
                Ok(Err(error)) => {
                    tracing::error!(%leader, %error, "a verdict cannot be read");
                    Verdict::NotHere
                }
                Err(_no_answer) => Verdict::NotHere,
            },
            Err(_elapsed) => Verdict::TimedOut(None),
        }
    }

    /// Returns why a node cannot be asked to lead, as far as it can be seen from here.
    fn why_ineligible(&self, node: NodeId) -> Option<Refusal> {
        if node == self.ctx.me() {
            return None;
        }
        let view = self.view();
        let Some(seen) = view.nodes.get(&node) else { return Some(Refusal::Unreachable) };
        match seen.standing {
            Eligibility::Draining => Some(Refusal::Draining),
            Eligibility::DiskFull => Some(Refusal::DiskFull),
            // For so long after its start it must not campaign.
            Eligibility::Ready => (seen.connected_for <= self.ctx.config.settings.election_max)
                .then_some(Refusal::JustStarted),
        }
    }
}

fn encode_request(to: NodeId, left: Duration) -> Bytes {
    (VERSION, to, u32::try_from(left.as_millis()).unwrap_or(u32::MAX)).to_bytes()
}

fn decode_request(input: Bytes) -> Result<(NodeId, Duration), DecodeError> {
    let (to, left_ms): (_, u32) = Decode::from_versioned(input, VERSION, "a transfer")?;
    Ok((to, Duration::from_millis(left_ms.into())))
}

impl Verdict {
    pub(super) fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        let out = &mut body;
        VERSION.put(out);
        match self {
            Self::Done => 0_u8.put(out),
            Self::NotHere => 1_u8.put(out),
            Self::Refused(Refusal::Joint) => 2_u8.put(out),
            Self::Refused(Refusal::NotVoter { voters }) => {
                3_u8.put(out);
                LIST32.put(voters, out);
            }
            Self::Refused(Refusal::Unreachable) => 4_u8.put(out),
            Self::Refused(Refusal::Lags { entries }) => (5_u8, entries).put(out),
            Self::Refused(Refusal::Draining) => (6_u8, Eligibility::Draining).put(out),
            Self::Refused(Refusal::DiskFull) => (6_u8, Eligibility::DiskFull).put(out),
            Self::Refused(Refusal::JustStarted) => 7_u8.put(out),
            Self::TimedOut(leader) => (8_u8, leader.unwrap_or_default()).put(out),
        }
        body.freeze()
    }

    pub(super) fn decode(mut input: Bytes) -> Result<Self, DecodeError> {
        input.version(VERSION, "a transfer")?;
        let verdict = match input.read::<u8>()? {
            0 => Self::Done,
            1 => Self::NotHere,
            2 => Self::Refused(Refusal::Joint),
            3 => Self::Refused(Refusal::NotVoter { voters: LIST32.get(&mut input)? }),
            4 => Self::Refused(Refusal::Unreachable),
            5 => Self::Refused(Refusal::Lags { entries: input.read()? }),
            6 => match input.read::<u8>()? {
                1 => Self::Refused(Refusal::Draining),
                2 => Self::Refused(Refusal::DiskFull),
                other => return Err(DecodeError::Invalid(format!("a standing of {other}"))),
            },
            7 => Self::Refused(Refusal::JustStarted),
            8 => Self::TimedOut(NODE_OR_ZERO.get(&mut input)?),
            other => return Err(DecodeError::Invalid(format!("a verdict of kind {other}"))),
        };
        input.end()?;
        Ok(verdict)
    }
}
