//! Pipelined heartbeats, so that a leader serves over links whose round trips outlast its lease (decision 54).
//!
//! openraft sends a follower one heartbeat at a time, and takes proposals only while a majority has answered one that
//! is younger than the lease. So a heartbeat whose reply is late stays in flight here, and that reply answers a later
//! one:
//!
//! ```text
//!   openraft   sends 1 | timeout | sends 2 | timeout | sends 3 | acknowledged
//!   wire       1 ----------------------------------------------> reply to 1
//! ```
//!
//! openraft's lease then means that a majority has lately been heard, which is enough to propose. No read relies on
//! that: in [`FollowerAckTimes`](super::FollowerAckTimes), a reply counts for the message that it answers.

use std::collections::VecDeque;

use futures_util::{Stream, StreamExt};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendError};
use steadfast_io::transport::link::PendingPeerResponse;
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, timeout_at};

use super::{AppendEntriesStreamResult, ReplicaLink, SentAppend, no_response_error, unreachable_error};
use crate::replica::rpc::messages::APPEND;
use crate::replica::types::OpenraftTypeConfig;

/// Most heartbeats in flight to one follower: those of about five seconds. A follower that has stalled gets no more.
const INFLIGHT_MAX: usize = 32;

/// The heartbeats to one follower that await their replies, oldest first.
pub(super) type InflightHeartbeats = VecDeque<(SentAppend, PendingPeerResponse)>;

impl ReplicaLink {
    /// Sends the one heartbeat of `input`, and returns its reply, or else that to an earlier one.
    pub(super) async fn send_heartbeat(
        &mut self,
        mut input: impl Stream<Item = AppendEntriesRequest<OpenraftTypeConfig>> + Unpin,
        option: RPCOption,
    ) -> AppendEntriesStreamResult {
        let heartbeat = input.next().await.expect("openraft passes a heartbeat");
        let mut inflight = self.heartbeats.replace(InflightHeartbeats::new()).unwrap_or_default();
        let result = self.exchange_heartbeat(&mut inflight, heartbeat, &option).await;
        self.heartbeats = Some(inflight);
        result
    }

    async fn exchange_heartbeat(
        &self,
        inflight: &mut InflightHeartbeats,
        heartbeat: AppendEntriesRequest<OpenraftTypeConfig>,
        option: &RPCOption,
    ) -> AppendEntriesStreamResult {
        let (gate, previous) = (&self.network.gate, heartbeat.prev_log_id);
        if Mutant::LateHeartbeatsIgnored.is_enabled() {
            inflight.clear();
        }
        if inflight.len() < INFLIGHT_MAX {
            let (sent, body) = self.encode_append(heartbeat);
            let waiting = self.peer().and_then(|peer| peer.request(APPEND.kind, self.network.group, body));
            inflight.push_back((sent, waiting.map_err(|error| unreachable_error(&error))?));
        }

        let deadline = Instant::now() + option.soft_ttl();
        let mut result = Err(self.timeout_error(RPCTypes::AppendEntries, option.soft_ttl()));
        while let Some((_, waiting)) = inflight.front_mut()
            && let Ok(response) = timeout_at(deadline, waiting).await
        {
            let (sent, _) = inflight.pop_front().expect("its reply has just come");
            let age = sent.created_at.at.elapsed();
            match response.map_err(no_response_error).and_then(|body| self.take_append_response(&sent, body)) {
                // The reply may have lain in its socket while this process was paused.
                Ok(Ok(_)) if option.hard_ttl() < age && gate.ack_age_max() < age => {}
                // openraft would take it for a conflict at the position of the present heartbeat.
                Ok(Err(AppendError::Conflict { .. })) if sent.range.previous != previous => {}
                refused @ Ok(Err(_)) => return refused,
                latest => result = latest,
            }
        }
        result
    }
}
