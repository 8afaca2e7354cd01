//! The steps of a [linearizable read](super::linearizable) at the leader, for a caller that takes them once for many
//! clients.

use futures_util::future::BoxFuture;
use rand::RngExt as _;
use steadfast_codec::types::LogTime;
use steadfast_state::context::CommandContext;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::FailureKind;
use steadfast_sys::runtime;
use tokio::time::{Instant, timeout_at};

use super::coalesce::CoalescedRequest;
use super::linearizable::ReadConfirmResult;
use crate::replica::Shard;
use crate::replica::lookup::ShardReadError;

/// A read's place in a quorum check that had not begun when the ticket was taken.
#[derive(Debug)]
pub struct ReadTicket(CoalescedRequest<ReadConfirmResult>);

/// Proof that a replica's state is current for all reads with a ticket for one quorum check.
#[derive(Clone, Copy, Debug)]
pub struct Confirmation {
    /// The leader's time at the check, by which keys expire. `None`: it was not known, so each read asks for it anew.
    stamp: Option<LogTime>,
}

impl ReadTicket {
    #[inline]
    pub fn shares_check_with(&self, other: &Self) -> bool {
        self.0.shares_response_with(&other.0)
    }
}

impl Shard {
    /// Returns `None` if too many reads wait, or if the replica has stopped.
    pub fn take_read_ticket(&self) -> Option<ReadTicket> {
        self.inner.reads.queue.join().ok().map(ReadTicket)
    }

    /// Returns a ticket for a check of the [lease](super::lease) instead of a quorum check.
    pub fn take_lease_ticket(&self) -> Option<ReadTicket> {
        self.inner.leases.join().ok().map(ReadTicket)
    }

    /// Waits for a ticket's quorum check. `None`: this replica was not confirmed as the leader in time.
    pub fn confirm<'a>(&'a self, ticket: &'a ReadTicket, deadline: Instant) -> BoxFuture<'a, Option<Confirmation>> {
        Box::pin(async move {
            let confirmed = async {
                // After the reads arrived, a majority knew no later leader. For a lease's ticket, the lease still held.
                let stamp = ticket.0.response().await.ok()?.ok()?;

                // A follower may have shown a reader entries that are not applied here yet (see `read_index`). Their
                // index is taken after the check, because reads have joined until it began.
                self.wait_until_applied(self.inner.network.highest_commit_index_sent()).await.ok()?;
                Some(Confirmation { stamp })
            };
            timeout_at(deadline, confirmed).await.ok()?
        })
    }

    /// Returns the replies to as many of the first calls as are quick to answer. There are none if any call must wait:
    /// for a locked slot, or for an entry that records a key's expiry.
    pub fn read_at_once(&self, calls: &[RedisCall], Confirmation { stamp }: Confirmation) -> Vec<RedisReply> {
        let context = CommandContext::with_default_limits(runtime::task_rng().random()).with_quick_limits();
        let (header, content) = self.response_header_and_state();
        let read = self.inner.replica.run_reads(header, &content.state, calls, (stamp, context));
        let Ok(Ok((header, mut replies))) = read else {
            return Vec::new();
        };
        drop(content);

        // A call that needs more than a moment is left to its client, which runs it off this thread.
        replies.pop_if(|last| last.failed_with(FailureKind::TooManyVisits));
        self.inner.replica.node_hits.add(header.hits);
        replies
    }

    /// Returns the replies to the first calls, at least one, after any wait.
    pub fn read_after<'a>(
        &'a self,
        calls: &'a Vec<RedisCall>,
        Confirmation { stamp }: Confirmation,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<RedisReply>, ShardReadError>> {
        Box::pin(async move {
            let (header, replies) = self.read_as_leader(calls, stamp, deadline).await?;
            self.inner.replica.node_hits.add(header.hits);
            Ok(replies)
        })
    }
}
