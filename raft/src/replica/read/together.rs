//! A linearizable read of several shards that one node leads: it locks them all, reads, and then has its leadership
//! confirmed.
//!
//! # Why it is correct
//!
//! The states are those of one instant. Each quorum check begins after that instant, and finds the vote with which the
//! replica led before it. So no later leader existed then ([`super::confirm`]), and each state had every write that was
//! acknowledged by then. It also had all that any follower could have shown ([`super::read_index`]), or the read gives
//! up. A commit across shards that is decided but not finished has locked its slots, and the read gives up too.
//!
//! Checking first would not do: a shard could lose its leader before the instant, and miss a write that precedes one
//! which the read finds in another shard.

use futures_util::future::{BoxFuture, try_join_all};
use rand::RngExt as _;
use steadfast_codec::types::Vote;
use steadfast_state::context::CommandContext;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::FailureKind;
use steadfast_sys::runtime;
use tokio::time::Instant;

use crate::replica::Shard;
use crate::replica::response::{FreshnessGuarantee, ShardResponse};

type ShardReplies = ShardResponse<Vec<RedisReply>>;

/// Returns the replies to as many of each shard's calls as are quick to answer. `None`: a replica does not lead, or
/// something would have to be waited for. The shards must differ.
pub fn read<'a>(
    reads: &'a [(&'a Shard, &'a Vec<RedisCall>)],
    deadline: Instant,
) -> BoxFuture<'a, Option<Vec<ShardReplies>>> {
    Box::pin(async move {
        let votes = leading_votes(reads)?;
        let found = read_at_one_instant(reads)?;
        try_join_all(reads.iter().map(|(shard, _)| shard.linearizable_barrier(deadline))).await.ok()?;
        (leading_votes(reads)? == votes).then_some(found)
    })
}

fn leading_votes(reads: &[(&Shard, &Vec<RedisCall>)]) -> Option<Vec<Vote>> {
    reads.iter().map(|(shard, _)| Some(shard.new_quorum_check_if_leader()?.vote)).collect()
}

fn read_at_one_instant(reads: &[(&Shard, &Vec<RedisCall>)]) -> Option<Vec<ShardReplies>> {
    let context = CommandContext::with_default_limits(runtime::task_rng().random()).with_quick_limits();
    // All readers lock in one order, because a writer that waits for a lock keeps further readers out.
    let mut order: Vec<_> = (0..reads.len()).collect();
    order.sort_unstable_by_key(|at| reads[*at].0.group().shard);
    let mut locked: Vec<_> = order.into_iter().map(|at| (at, reads[at].0.response_header_and_state())).collect();
    locked.sort_unstable_by_key(|(at, _)| *at);
    let mut found = Vec::with_capacity(reads.len());
    for ((shard, calls), (_, (header, content))) in reads.iter().zip(locked) {
        content.position.filter(|applied| shard.inner.network.highest_commit_index_sent() <= applied.index)?;
        let (header, mut replies) =
            shard.inner.replica.run_reads(header, &content.state, calls, (shard.next_stamp(), context)).ok()?.ok()?;
        replies.pop_if(|last| last.failed_with(FailureKind::TooManyVisits));
        found.push(ShardResponse::new(header, FreshnessGuarantee::Linearizable, replies));
    }
    Some(found)
}

impl Shard {
    /// Counts the arrival of a [`read`] whose replies went to the client.
    pub fn count_read_together(&self) {
        self.arrivals().count(false);
    }
}
