//! A replica answers nothing as a leader until it has applied its log, so one with a *backlog* should not lead.
//!
//! Raft goes only by what replicas have stored. So a replica with a backlog gives the others a head start in elections,
//! and hands over if it has to win, because its log is the longest. Before a transfer that can wait, the leader has its
//! successor apply the log. All this goes by time, since one entry can take longer than a million others.
//!
//! ```text
//!   request   1 | to u64 | index to apply u64          answer   1 | index applied u64
//! ```

use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use steadfast_codec::layout;
use steadfast_codec::types::ReplicaId;
use steadfast_io::transport::frame::{PeerRequestKind, PeerRequestRefusal};
use tokio::time::timeout;

use crate::replica::Shard;
use crate::replica::rpc::RaftWireFormat;
use crate::replica::rpc::messages::{RaftCall, raft_call};

pub const AWAIT_APPLIED: RaftCall<AppliedIndex, AppliedIndex> =
    raft_call::<AppliedIndex, AppliedIndex>(PeerRequestKind::AwaitApplied);

/// The last entry that a replica is to apply, or has applied.
#[derive(Clone, Copy, Debug, Default)]
pub struct AppliedIndex {
    index: u64,
}

layout!(struct AppliedIndex as RaftWireFormat { index });

impl Shard {
    pub(crate) fn applied_index(&self) -> u64 {
        self.inner.replica.applied_position().map_or(0, |position| position.index)
    }

    /// Tells the election gate how far this replica has come. Called at intervals.
    pub(crate) fn check_backlog(&self) {
        let committed_index = self.inner.log.state().committed.map_or(0, |position| position.index);
        self.inner.network.gate.note_progress(self.applied_index(), committed_index);
    }

    pub(crate) fn is_follower_with_backlog(&self) -> bool {
        self.inner.network.gate.has_backlog() && !self.is_leader()
    }

    /// Returns the commit index, if this replica leads and answers nothing only because it still applies the entries
    /// of its predecessors.
    pub(crate) fn inherited_backlog_end(&self) -> Option<u64> {
        let (committed, term) = (self.inner.log.state().committed?, self.leadership().term);
        let has_backlog = self.inner.replica.applied_position().is_none_or(|applied| applied.term < term);
        (self.is_leader() && committed.term == term && has_backlog).then_some(committed.index)
    }

    /// Waits briefly until `follower` has applied the committed entry at `index`, and returns the index that it has
    /// reached. A release that cannot tell counts as done. `None`: it has not answered.
    pub(crate) async fn wait_for_follower_to_apply(&self, follower: ReplicaId, index: u64) -> Option<u64> {
        self.inner.network.announce_commit_to(follower.node(), index);
        let link = self.inner.network.link_to(follower);
        let call = AWAIT_APPLIED.timeout(2 * self.backlog_time_max());
        link.call(call, AppliedIndex { index }).await.ok().map(|applied| applied.index)
    }

    pub fn handle_await_applied(
        self,
        wanted: AppliedIndex,
    ) -> BoxFuture<'static, Result<AppliedIndex, PeerRequestRefusal>> {
        Box::pin(async move {
            let applied = self.wait_for_progress(|it| it.position.is_some_and(|last| wanted.index <= last.index));
            // A replica that has just opened would refuse the leadership, after its leader has already given that up.
            let ready = join(applied, self.inner.restart_guard.wait_for_expiry());
            // The answer shows how the wait has ended.
            drop(timeout(self.backlog_time_max(), ready).await);
            self.check_restart_guard()?;
            Ok(AppliedIndex { index: self.applied_index() })
        })
    }

    /// Returns how long a backlog may take: about as long as a shard waits for a leader that has failed.
    fn backlog_time_max(&self) -> Duration {
        self.inner.timers.election_max + self.commit_time()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::rpc::messages::{RaftRequest, RaftResponse};

    #[test]
    fn call_has_stable_bytes() {
        let request = RaftRequest { to: ReplicaId(2), message: AppliedIndex { index: 7 } };
        assert_eq!(AWAIT_APPLIED.encode_request(&request)[..], [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 7]);
        let response = AWAIT_APPLIED.encode_response(&RaftResponse(AppliedIndex { index: 6 }));
        assert_eq!(response[..], [1, 0, 0, 0, 0, 0, 0, 0, 6]);
    }
}
