//! A *cut* is the state of all shards at one instant, for a backup. Between two batches the coordinator holds every
//! shard, and each leader keeps its state and confirms that it still leads. For a change stream, each logs a mark
//! instead, from which all its replicas note what they write.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, try_join_all};
use steadfast_codec::types::ShardId;
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode};
use steadfast_state::entry::meta::Mark;
use tokio::time::Instant;

use super::participant::{ParticipantReply, ParticipantStep};
use crate::node::api::{ForwardingMode, InflightLimitKind, RequestError};
use crate::replica::Shard;
use crate::replica::workspaces::{HoldGrant, HoldOptions};
use crate::routing::RequestRouter;
use crate::routing::forward::request_tag;
use crate::routing::request::{AttemptResult, ServeAttemptError, ShardCall, ShardDestination, ShardRequest};
use crate::routing::write::overloaded_error;

/// How long a shard that is slow to pause for a backup may pause the writes of the others. There is one time for each
/// attempt.
const HOLD_TIMES: [Duration; 4] =
    [Duration::from_millis(40), Duration::from_millis(80), Duration::from_millis(160), Duration::from_millis(320)];
/// Each of those times grows by so many measured commits: a shard pauses only once its entries in flight are applied, and
/// stays paused for a round trip.
const COMMITS_PER_HOLD: u32 = 3;
/// The longest pause, which is below the clients' usual timeouts.
const HOLD_TIME_MAX: Duration = Duration::from_secs(2);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of all shards at one instant, in the order of a backup. A grant names the leader that keeps a shard's state.
pub(crate) type Cut = Vec<(ShardId, HoldGrant)>;

/// Asks the leader of shard 0 to have every shard's leader keep its state of one and the same instant, for a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupCutRequest {
    Backup,
    /// The cut is a mark, whose id is the token of shard 0's grant. Since 0.4.
    Mark {
        previous: Option<u64>,
        /// Whether only the changes since `previous` are wanted. Since 0.5.
        is_incremental: bool,
    },
}

impl Encode for BackupCutRequest {
    fn put(&self, out: &mut impl ByteSink) {
        if let Self::Mark { previous, is_incremental } = self {
            previous.put(out);
            if *is_incremental {
                true.put(out);
            }
        }
    }
}

impl Decode for BackupCutRequest {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        if input.remaining_bytes().is_empty() {
            return Ok(Self::Backup);
        }
        Ok(Self::Mark { previous: input.read()?, is_incremental: !input.remaining_bytes().is_empty() && input.read()? })
    }
}

impl RequestRouter {
    /// Has every shard's leader keep its state of one and the same instant.
    /// If the shards have leaders but do not pause together in time, the refusal is [`InflightLimitKind::Commits`].
    pub fn cut_all_shards(
        &self,
        request: BackupCutRequest,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Cut, RequestError>> {
        Box::pin(async move { self.route_and_serve_with_retries(&request, ForwardingMode::Proxy, deadline).await })
    }

    async fn try_cut(&self, meta: &Shard, options: HoldOptions, request: BackupCutRequest) -> Option<Cut> {
        let _turn = self.coordinator.turn.lock().await;
        let shards_now = || meta.read_applied_state().state.cluster_map().shards_in_backup_order();
        let shards = shards_now();
        let deadline = Instant::now() + options.hold_time;
        let hold =
            async |shard: ShardId| match self.ask_participant(shard, ParticipantStep::Hold(options), deadline).await {
                Ok(ParticipantReply::Held(grant)) => Some((shard, grant)),
                Ok(_) | Err(_) => None,
            };
        let cut: Cut = join_all(shards.iter().copied().map(hold)).await.into_iter().flatten().collect();
        // The map in the backup must list the shards that are in it.
        let is_whole = cut.len() == shards.len() && shards == shards_now();
        let deadline = Instant::now() + self.ctx.allow_for_commit(CONFIRM_TIMEOUT);
        let end = |(shard, HoldGrant { token, .. }): (ShardId, HoldGrant)| {
            let step = match request {
                _ if !is_whole => ParticipantStep::Release { token, validates: false },
                BackupCutRequest::Backup => ParticipantStep::KeepForBackup { token },
                BackupCutRequest::Mark { previous, is_incremental } => {
                    let mark = Mark { id: cut[0].1.token, previous };
                    if is_incremental {
                        ParticipantStep::IncrementalMark { token, mark }
                    } else {
                        ParticipantStep::Mark { token, mark }
                    }
                }
            };
            self.ask_participant(shard, step, deadline)
        };
        let replies = join_all(cut.iter().copied().map(end)).await;
        (is_whole && replies.iter().all(|reply| *reply == Ok(ParticipantReply::Accepted))).then_some(cut)
    }
}

impl ShardCall for BackupCutRequest {
    const TAG: u8 = request_tag::CUT;
    type Response = Cut;
}

impl ShardRequest for BackupCutRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(ShardId::META)
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    async fn serve(&self, router: &RequestRouter, meta: &Shard, deadline: Instant) -> AttemptResult<Cut> {
        let table = router.ctx.routing_table();
        let shards = table.cluster_map().shards_in_backup_order();
        let release = table.cluster_map().release();
        for least_time in HOLD_TIMES {
            let Some(position) = meta.leader_position().filter(|_| router.replicas.is_confirmed_leader(meta)) else {
                break;
            };
            // So that no shard is held while another has no leader.
            let probes = shards.iter().map(|shard| router.ask_participant(*shard, ParticipantStep::Probe, deadline));
            match try_join_all(probes).await {
                Err(_) if router.ctx.has_resharded_since(table.slot_map_epoch()) => break,
                probed => probed.map_err(ServeAttemptError::Failed)?,
            };
            let hold_time = HOLD_TIME_MAX.min(least_time + COMMITS_PER_HOLD * meta.commit_time());
            let options = HoldOptions { coordinator: position.term, release, hold_time, may_look_ahead: false };
            if let Some(cut) = Box::pin(router.try_cut(meta, options, *self)).await {
                return Ok(cut);
            }
            // This stops short of the deadline, so that the client learns the true cause.
            if deadline <= Instant::now() + 2 * hold_time {
                return Err(overloaded_error(InflightLimitKind::Commits));
            }
        }
        Err(ServeAttemptError::Retry(None))
    }
}
