//! Requests whose keys are on several shards (decision 37). Writes are [committed](steadfast_raft::routing::cross_shard) in two phases.
//!
//! Reads such as `MGET` are not: each shard returns its values with a [version](KEYVERSION) of their keys, and then its
//! leader returns that version again.
//!
//! ```text
//!   shard 1   version, values ......... | version, at the leader
//!   shard 2   ......... version, values | version, at the leader
//! ```
//!
//! If no version has changed, all values were current at the bar. So the first pass needs no leader, and a replica
//! here serves it, unless a reply needs the leader's clock. Of several calls, those before the first whose shard has changed are answered. A single call that
//! keeps meeting writes goes to the coordinator after all.
//!
//! A node that leads all the shards needs no versions: it reads them [together].

use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use steadfast_codec::types::{Revision, ShardId};
use steadfast_codec::{Encode, limits};
use steadfast_raft::node::api::{
    ForwardingMode, FreshnessGuarantee, ReadConsistency, RequestError, RequestRefusal, ShardResponse,
};
use steadfast_raft::replica::read::together;
use steadfast_state::commands::KeySplit;
use steadfast_state::commands::cross_shard::split::ReplyMerge;
use steadfast_state::commands::key::exists::KEYVERSION;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::limit::REPLIES_TOO_LARGE;
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::KeysHandle;
use crate::commands::placement::owners;

/// How often a read across shards is tried with the leaders' values, after one attempt with the local replicas' values.
pub(super) const READ_ATTEMPTS_MAX: usize = 2;
/// How long a read waits for a local replica's values: a replica that lags may have locks that are long gone.
const LOCAL_READ_TIMEOUT: Duration = Duration::from_millis(20);
/// For how many bytes of a request across shards its deadline is extended by its original timeout.
const BYTES_PER_TIMEOUT: usize = 4 << 20;

/// Read-only calls with keys of several shards, split into the calls that each shard answers.
struct SplitReads {
    /// Each shard's calls.
    shards: Vec<(ShardId, Vec<RedisCall>)>,
    /// For each original call, the shards of its parts as indexes into `shards`, and how the parts' replies are merged.
    merges: Vec<(Vec<usize>, ReplyMerge)>,
}

impl<'a> KeysHandle<'a> {
    pub(super) async fn write_across_shards(
        self,
        request: &WriteRequest,
        deadline: Instant,
    ) -> Result<ShardResponse<WriteResult>, RequestError> {
        if request.modifiers().restore_attempt.is_some()
            && self.inner.ctx.with_cluster_map(|map| map.restore_cordon().is_restoring())
            && let Some(shard) = request.slot().and_then(self.node.commands().slot_to_shard_fn())
        {
            // No shard would prepare it. A restore groups its keys by shard, so theirs has been split since.
            return Err(RequestError::NotApplied(RequestRefusal::Misplaced { shard }));
        }
        if let Some(outcome) = self.inner.router.commit_directly(request, deadline).await {
            return outcome;
        }
        let bytes = request.encoded_len();
        let _permit = self.admit_large_request(request, bytes, deadline).await?;
        let more = u32::try_from(bytes / BYTES_PER_TIMEOUT).expect("a request is bounded");
        let extra = deadline.saturating_duration_since(Instant::now()) * more;
        self.inner.router.write_across_shards(request, deadline + extra.min(limits::TIMEOUT_MAX)).await
    }

    /// Runs some of the read-only `calls` at one instant: the first, and as many more as possible. `None`: the
    /// coordinator must run the first call.
    pub(super) fn read_across_shards(
        self,
        calls: &'a [RedisCall],
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<ShardResponse<Vec<RedisReply>>>, RequestError>> {
        Box::pin(async move {
            let owner_of = owners(self.inner.ctx.routing_table());
            let first_shard = calls[0].only_shard(&owner_of);
            let on_first_shard =
                calls.iter().take_while(|it| first_shard.is_some() && it.only_shard(&owner_of) == first_shard);
            let on_first_shard = &calls[..on_first_shard.count()];
            let Some(split) = SplitReads::new(calls, &owner_of) else { return Ok(None) };
            let attempts = if on_first_shard.is_empty() { READ_ATTEMPTS_MAX } else { 1 };
            let lists_values = calls[0].key_split() == Some(KeySplit::Values);
            match self.read_split(split, attempts, consistency, deadline).await? {
                // Of the replies of several shards, only the values of an `MGET` can be streamed.
                Some(read) if first_shard.is_none() && read.body[0].needs_paged_read() && !lists_values => Ok(None),
                None if first_shard.is_some() => {
                    self.read_shard(on_first_shard.to_vec(), consistency, deadline).await.map(Some)
                }
                read => Ok(read),
            }
        })
    }

    /// Reads the local replicas' values, and then the leaders' values up to `attempts` times, until no write came between.
    /// `None`: the first call has met a write every time.
    async fn read_split(
        self,
        mut split: SplitReads,
        attempts: usize,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<Option<ShardResponse<Vec<RedisReply>>>, RequestError> {
        let stats = &self.inner.router.coordinator.stats;
        stats.reads.inc();
        let is_stale = matches!(consistency, ReadConsistency::Stale { .. });
        if consistency == ReadConsistency::Linearizable
            && let Some(found) = self.read_together(&mut split, deadline).await
        {
            return Ok(Some(split.merge(found)));
        }
        let at_hand = (ReadConsistency::Stale { max_staleness: None, min_applied: None }, LOCAL_READ_TIMEOUT);
        let reports_time = split.shards.iter().flat_map(|(_, calls)| calls).any(RedisCall::reports_time);
        let at_hand = (!is_stale && !reports_time).then(|| (at_hand.0, deadline.min(Instant::now() + at_hand.1)));
        for (first_pass, until) in at_hand.into_iter().chain(std::iter::repeat_n((consistency, deadline), attempts)) {
            let versions = split.version_calls();
            let read = versions.iter().zip(&split.shards).map(|(version, (_, calls))| {
                self.read_shard(std::iter::once(version).chain(calls).cloned().collect(), first_pass, until)
            });
            let mut found = match try_join_all(read).await {
                Err(_) if first_pass != consistency => continue,
                found => found?,
            };
            let seen: Vec<_> = found.iter_mut().map(|response| response.body.remove(0)).collect();
            let answered = split.leading_calls(|shard, position| position < found[shard].body.len());
            split.truncate(answered.max(1));
            found.truncate(split.shards.len());
            if answered == 0 {
                let rests =
                    found.iter_mut().zip(&split.shards).map(|(it, (_, calls))| self.read_rest(it, calls, deadline));
                try_join_all(rests).await?;
            }
            if !is_stale && !Mutant::UnverifiedMultiRead.is_enabled() {
                let versions = self.read_versions(&versions[..found.len()], consistency, deadline).await?;
                let current = split.leading_calls(|shard, _| versions[shard].body[0] == seen[shard]);
                // A replica that lags is no reason to answer few calls at a time.
                if current == 0 || current < split.merges.len() && first_pass != consistency {
                    stats.read_retries.inc();
                    continue;
                }
                split.truncate(current);
                found.iter_mut().zip(versions).for_each(|(response, now)| response.guarantee = now.guarantee);
            }
            return Ok(Some(split.merge(found)));
        }
        Ok(None)
    }

    /// Answers the first calls at once, if this node leads all their shards and nothing is in the way.
    async fn read_together(
        self,
        split: &mut SplitReads,
        deadline: Instant,
    ) -> Option<Vec<ShardResponse<Vec<RedisReply>>>> {
        let replicas: Vec<_> =
            split.shards.iter().map(|(id, _)| self.inner.replicas.get(*id)).collect::<Option<_>>()?;
        let reads: Vec<_> = replicas.iter().zip(split.shards.iter().map(|(_, calls)| calls)).collect();
        let mut found = together::read(&reads, deadline).await?;
        let answered = split.leading_calls(|shard, position| position < found[shard].body.len());
        if answered == 0 {
            return None;
        }
        split.truncate(answered);
        found.truncate(split.shards.len());
        for ((replica, (_, calls)), response) in replicas.iter().zip(&split.shards).zip(&mut found) {
            response.body.truncate(calls.len());
            replica.count_read_together();
        }
        Some(found)
    }

    /// Runs each call of `versions`, which asks one shard for the version of its keys.
    pub(super) async fn read_versions(
        self,
        versions: &[RedisCall],
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<Vec<ShardResponse<Vec<RedisReply>>>, RequestError> {
        try_join_all(versions.iter().map(|call| self.read_shard(vec![call.clone()], consistency, deadline))).await
    }

    async fn read_shard(
        self,
        query: Vec<RedisCall>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ShardResponse<Vec<RedisReply>>, RequestError> {
        let read = self.inner.router.read_request(query, consistency);
        self.inner.router.send(&read, ForwardingMode::Proxy, deadline).await
    }

    /// Adds the replies that did not fit into a response, until the replies are too large together. The leader's
    /// state, which gives them, is no older than the state that gave the response's version.
    async fn read_rest(
        self,
        response: &mut ShardResponse<Vec<RedisReply>>,
        calls: &[RedisCall],
        deadline: Instant,
    ) -> Result<(), RequestError> {
        while let Some(rest @ [_, ..]) = calls.get(response.body.len()..) {
            if limits::REPLY_BYTES_MAX < response.body.iter().map(RedisReply::approx_bytes).sum() {
                response.body.resize(calls.len(), REPLIES_TOO_LARGE.into());
            } else {
                response
                    .body
                    .extend(self.read_shard(rest.to_vec(), ReadConsistency::Linearizable, deadline).await?.body);
            }
        }
        Ok(())
    }
}

impl SplitReads {
    /// Splits the first calls, up to one that needs the keys of several shards together or is of another database.
    fn new(calls: &[RedisCall], owner_of: &impl Fn(&[u8]) -> ShardId) -> Option<Self> {
        let mut split = Self { shards: Vec::new(), merges: Vec::new() };
        let mut parts_left = limits::SCRIPT_WRITES_MAX - 1;
        for call in calls.iter().take_while(|call| call.db == calls[0].db) {
            let whole = call.only_shard(owner_of).map(|shard| (vec![(shard, call.clone())], ReplyMerge::Sum));
            let parts = whole.or_else(|| call.split(owner_of));
            let Some((parts, merge)) = parts.filter(|(parts, _)| parts.len() <= parts_left) else { break };
            parts_left -= parts.len();
            let indexes = parts.into_iter().map(|(shard, part)| split.add_part(shard, part)).collect();
            split.merges.push((indexes, merge));
        }
        (!split.merges.is_empty()).then_some(split)
    }

    fn add_part(&mut self, shard: ShardId, part: RedisCall) -> usize {
        let index = self.shards.iter().position(|(it, _)| *it == shard).unwrap_or_else(|| {
            self.shards.push((shard, Vec::new()));
            self.shards.len() - 1
        });
        self.shards[index].1.push(part);
        index
    }

    /// Returns for each shard the call that asks for the version of all the keys that its calls read.
    fn version_calls(&self) -> Vec<RedisCall> {
        let keys = |calls: &[RedisCall]| calls.iter().flat_map(RedisCall::key_args).cloned().collect();
        self.shards.iter().map(|(_, calls)| RedisCall::of(&KEYVERSION, calls[0].db, keys(calls))).collect()
    }

    /// Counts the leading calls all of whose parts pass `test`. The test gets the index of a part's shard, and the part's
    /// position among that shard's calls.
    fn leading_calls(&self, test: impl Fn(usize, usize) -> bool) -> usize {
        let mut positions = vec![0; self.shards.len()];
        let mut passes = |shard: &usize| {
            positions[*shard] += 1;
            test(*shard, positions[*shard] - 1)
        };
        self.merges.iter().take_while(|(shards, _)| shards.iter().all(&mut passes)).count()
    }

    /// Keeps the first `count` calls and their shards.
    fn truncate(&mut self, count: usize) {
        self.merges.truncate(count);
        let mut parts = vec![0; self.shards.len()];
        self.merges.iter().flat_map(|(shards, _)| shards).for_each(|shard| parts[*shard] += 1);
        self.shards.iter_mut().zip(&parts).for_each(|((_, calls), parts)| calls.truncate(*parts));
        // Shards are listed in the order of their first use, so no index changes.
        self.shards.retain(|(_, calls)| !calls.is_empty());
    }

    /// Returns the replies of the split calls, merged from the shards' replies. The header names shard 0, and no
    /// leader.
    fn merge(self, found: Vec<ShardResponse<Vec<RedisReply>>>) -> ShardResponse<Vec<RedisReply>> {
        let weakest = found.iter().map(|response| response.guarantee).max_by_key(|guarantee| match guarantee {
            FreshnessGuarantee::Linearizable => (0, Duration::ZERO),
            FreshnessGuarantee::Lease => (1, Duration::ZERO),
            FreshnessGuarantee::Stale { staleness } => (2, *staleness),
        });
        let mut header = found[0].header.clone();
        (header.shard, header.leader, header.applied) = (ShardId::META, None, Revision(0));
        header.hits = found.iter().map(|response| response.header.hits).sum();
        let mut replies: Vec<_> = found.into_iter().map(|response| response.body.into_iter()).collect();
        let merged = self.merges.iter().map(|(indexes, merge)| {
            let mut next = |index: &usize| replies[*index].next().expect("each part has a reply");
            let reply = match &indexes[..] {
                [only] if *merge == ReplyMerge::Sum => next(only),
                parts => merge.merge(parts.iter().map(next).collect()),
            };
            let is_too_large = 1 < indexes.len() && limits::REPLY_BYTES_MAX < reply.approx_bytes();
            if is_too_large { REPLIES_TOO_LARGE.into() } else { reply }
        });
        ShardResponse::new(header, weakest.expect("there is a shard"), merged.collect())
    }
}
