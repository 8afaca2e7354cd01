//! Requests whose keys are on several shards (decision 37). Writes go to the [coordinator](crate::routing::cross_shard).
//!
//! Reads such as `MGET` do not: each shard returns its values with a [version](KEYVERSION) of their keys, and then its
//! leader returns that version again.
//!
//! ```text
//!   shard 1   version, values ......... | version, at the leader
//!   shard 2   ......... version, values | version, at the leader
//! ```
//!
//! If no version has changed, all values were current at the bar. So the first round needs no leader, and a replica
//! here serves it. A read that keeps meeting writes goes to the coordinator after all.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::try_join_all;
use steadfast_codec::types::{ReleaseVersion, Revision, ShardId, Slot};
use steadfast_codec::{Encode, limits};
use steadfast_state::commands::cross_shard::split::ReplyMerge;
use steadfast_state::commands::key::exists::KEYVERSION;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::limit::{NEEDS_OTHER_SHARDS, REPLIES_TOO_LARGE};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::Node;
use crate::mutant::Mutant;
use crate::node::api::{ForwardingMode, FreshnessGuarantee, ReadConsistency, RequestError, ShardResponse};
use crate::node::context::RoutingTable;
use crate::routing::read::ReadRequest;

/// How often a read is tried with the leaders' values, after once with those at hand.
pub(super) const READ_ATTEMPTS_MAX: usize = 2;
/// How long a read waits for the values at hand: a replica that lags may have locks that are long gone.
const LOCAL_READ_TIMEOUT: Duration = Duration::from_millis(20);
/// Each so many bytes of a request give it its timeout once more.
const BYTES_PER_TIMEOUT: usize = 4 << 20;
/// Most scripts of which a node remembers whether they cross shards.
const KNOWN_SCRIPTS_MAX: usize = 10_000;

/// Which shards a call needs, as far as that is known before it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallPlacement {
    /// `None`: the slot map is not known yet.
    Shard(Option<ShardId>),
    /// Its keys span shards, or it is a script that has needed other shards than that of its keys.
    SeveralShards,
    /// It is a script that has not run here yet.
    Unknown,
}

/// For the scripts that have run, by a hash of their source: whether they have ever needed other shards.
#[derive(Debug, Default)]
pub(crate) struct KnownScripts(Mutex<BTreeMap<u64, bool>>);

/// Read-only calls, split by shard.
struct SplitReads {
    /// Each shard's calls. The first is for the version of all their keys.
    shards: Vec<(ShardId, Vec<RedisCall>)>,
    /// For each call, the shards of its parts as indexes into `shards`.
    merges: Vec<(Vec<usize>, ReplyMerge)>,
}

impl KnownScripts {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, batch: &WriteRequest, has_crossed: bool) {
        for hash in batch.calls().filter_map(script_hash) {
            let mut known = self.lock();
            if known.len() == KNOWN_SCRIPTS_MAX {
                known.clear();
            }
            *known.entry(hash).or_default() |= has_crossed;
        }
    }
}

fn script_hash(call: &RedisCall) -> Option<u64> {
    call.as_script().map(|script| xxh3_64(script.text))
}

/// Returns which shard owns a key: shard 0 while the map is not known.
fn owners(table: Arc<RoutingTable>) -> impl Fn(&[u8]) -> ShardId {
    move |key| table.shard_for_slot(Slot::for_key_bytes(key)).unwrap_or(ShardId::META)
}

impl Node {
    /// Whether a request may have keys of any slots: on one shard, or once all nodes run 0.3. False for clients that
    /// route by slot themselves.
    pub fn allows_cross_slot(&self) -> bool {
        // A new cluster has yet to record its release. The request waits for that, and is checked again.
        self.forwarding == ForwardingMode::Proxy
            && (self.cluster_release() != ReleaseVersion::V0_2 || self.has_one_shard())
    }

    /// Returns what to add to the refusal of keys in several slots.
    pub fn cross_slot_hint(&self) -> &'static str {
        match self.forwarding {
            ForwardingMode::Proxy => "; keys of any slots work together once all nodes run 0.3",
            ForwardingMode::Redirect | ForwardingMode::Local => "",
        }
    }

    pub fn has_one_shard(&self) -> bool {
        // Shard 0 has no keys.
        self.inner.ctx.with_cluster_map(|map| map.shards().len() == 2)
    }

    /// Returns what places calls, as of now.
    pub fn call_placement_fn(&self) -> impl Fn(&RedisCall, Slot) -> CallPlacement {
        let (table, may_cross) = (self.inner.ctx.routing_table(), self.allows_cross_slot() && !self.has_one_shard());
        let owner_of = owners(Arc::clone(&table));
        move |call, slot| {
            if may_cross && call.keys().nth(1).is_some() && call.only_shard(&owner_of).is_none() {
                return CallPlacement::SeveralShards;
            }
            match script_hash(call)
                .filter(|_| may_cross)
                .map(|hash| self.inner.known_scripts.lock().get(&hash).copied())
            {
                None | Some(Some(false)) => CallPlacement::Shard(table.shard_for_slot(slot)),
                Some(Some(true)) => CallPlacement::SeveralShards,
                Some(None) => CallPlacement::Unknown,
            }
        }
    }

    /// Whether these keys are on several shards, or the patterns of these calls may name keys that are.
    pub fn spans_shards<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a [u8]>,
        mut calls: impl Iterator<Item = &'a RedisCall>,
    ) -> bool {
        let (Some(first), Some(second)) = (keys.next(), keys.next()) else { return false };
        let owner_of = owners(self.inner.ctx.routing_table());
        let shard = owner_of(first);
        std::iter::once(second).chain(keys).any(|key| owner_of(key) != shard)
            || calls.any(RedisCall::has_patterns_across_slots) && !self.has_one_shard()
    }

    /// Runs a batch again across shards, if its response from one says that a script needs that.
    pub(super) async fn reroute_scripts(
        &self,
        batch: &WriteRequest,
        response: ShardResponse<WriteResult>,
        deadline: Instant,
    ) -> Result<ShardResponse<WriteResult>, RequestError> {
        let has_crossed = response.body.call_replies().eq(&[NEEDS_OTHER_SHARDS.into()]);
        self.inner.known_scripts.record(batch, has_crossed);
        if !has_crossed {
            return Ok(response);
        }
        self.inner.router.coordinator.stats.rerouted_scripts.inc();
        Box::pin(self.write_across_shards(batch, deadline)).await
    }

    pub(super) async fn write_across_shards(
        &self,
        request: &WriteRequest,
        deadline: Instant,
    ) -> Result<ShardResponse<WriteResult>, RequestError> {
        self.check_release_0_3(deadline).await?;
        let bytes = request.encoded_len();
        let _permit = self.admit_large_request(request, bytes, deadline).await?;
        let more = u32::try_from(bytes / BYTES_PER_TIMEOUT).expect("a request is bounded");
        let extra = deadline.saturating_duration_since(Instant::now()) * more;
        self.inner.router.write_across_shards(request, deadline + extra.min(limits::TIMEOUT_MAX)).await
    }

    /// Runs as many read-only calls as fit into one response, at least one. `None`: the coordinator must run the first.
    pub(super) async fn read_across_shards(
        &self,
        mut calls: &[RedisCall],
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<Option<ShardResponse<Vec<RedisReply>>>, RequestError> {
        self.check_release_0_3(deadline).await?;
        let (stats, owner_of) = (&self.inner.router.coordinator.stats, owners(self.inner.ctx.routing_table()));
        let Some(mut split) = SplitReads::new(calls, &owner_of) else { return Ok(None) };
        stats.reads.inc();
        let is_stale = matches!(consistency, ReadConsistency::Stale { .. });
        let at_hand = (ReadConsistency::Stale { max_staleness: None, min_applied: None }, LOCAL_READ_TIMEOUT);
        let at_hand = (!is_stale).then(|| (at_hand.0, deadline.min(Instant::now() + at_hand.1)));
        for (first_round, until) in at_hand.into_iter().chain([(consistency, deadline); READ_ATTEMPTS_MAX]) {
            let read = split.shards.iter().map(|(_, calls)| self.read_shard(calls.clone(), first_round, until));
            let mut found = match try_join_all(read).await {
                Err(_) if first_round != consistency => continue,
                found => found?,
            };
            if found.iter().zip(&split.shards).any(|(response, (_, calls))| response.body.len() < calls.len()) {
                if 1 < split.merges.len() {
                    calls = &calls[..1];
                    split = SplitReads::new(calls, &owner_of).expect("it was split before");
                    continue;
                }
                try_join_all(
                    found.iter_mut().zip(&split.shards).map(|(it, (_, calls))| self.read_rest(it, calls, deadline)),
                )
                .await?;
            }
            if !is_stale && !Mutant::UnverifiedMultiRead.is_enabled() {
                let versions: Vec<_> = split.shards.iter().map(|(_, calls)| calls[0].clone()).collect();
                let versions = self.read_versions(&versions, consistency, deadline).await?;
                if !versions.iter().zip(&found).all(|(now, before)| now.body[0] == before.body[0]) {
                    stats.read_retries.inc();
                    continue;
                }
                found.iter_mut().zip(versions).for_each(|(response, now)| response.guarantee = now.guarantee);
            }
            let response = split.merge(found);
            // Only the values of an `MGET` can be streamed.
            let needs_log = response.body[0].needs_paged_read() && calls[0].name() != "MGET";
            return Ok(Some(response).filter(|_| !needs_log));
        }
        Ok(None)
    }

    /// Asks each shard for the version of its keys.
    pub(super) async fn read_versions(
        &self,
        versions: &[RedisCall],
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<Vec<ShardResponse<Vec<RedisReply>>>, RequestError> {
        try_join_all(versions.iter().map(|call| self.read_shard(vec![call.clone()], consistency, deadline))).await
    }

    async fn read_shard(
        &self,
        query: Vec<RedisCall>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ShardResponse<Vec<RedisReply>>, RequestError> {
        let read = ReadRequest { query, consistency };
        self.inner.router.route_and_serve_with_retries(&read, ForwardingMode::Proxy, deadline).await
    }

    /// Adds the replies that did not fit into a response, until they are too large together. The leader's state is no
    /// older than the one that the version is from.
    async fn read_rest(
        &self,
        response: &mut ShardResponse<Vec<RedisReply>>,
        calls: &[RedisCall],
        deadline: Instant,
    ) -> Result<(), RequestError> {
        while let rest @ [_, ..] = &calls[response.body.len()..] {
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
            self.shards.push((shard, vec![RedisCall::of(&KEYVERSION, part.db, Vec::new())]));
            self.shards.len() - 1
        });
        let calls = &mut self.shards[index].1;
        calls[0].args.extend(part.key_args().cloned());
        calls.push(part);
        index
    }

    /// Returns the replies of the calls, from those of the shards. Its header names shard 0, as that of a write does.
    fn merge(self, found: Vec<ShardResponse<Vec<RedisReply>>>) -> ShardResponse<Vec<RedisReply>> {
        let weakest = found.iter().map(|response| response.guarantee).max_by_key(|guarantee| match guarantee {
            FreshnessGuarantee::Linearizable => (0, Duration::ZERO),
            FreshnessGuarantee::Lease => (1, Duration::ZERO),
            FreshnessGuarantee::Stale { staleness } => (2, *staleness),
        });
        let mut header = found[0].header.clone();
        (header.shard, header.leader, header.applied) = (ShardId::META, None, Revision(0));
        let mut replies: Vec<_> = found.into_iter().map(|response| response.body.into_iter().skip(1)).collect();
        let merged = self.merges.iter().map(|(indexes, merge)| {
            let reply = merge.merge(indexes.iter().map(|index| replies[*index].next().expect("each part has a reply")));
            let is_too_large = 1 < indexes.len() && limits::REPLY_BYTES_MAX < reply.approx_bytes();
            if is_too_large { REPLIES_TOO_LARGE.into() } else { reply }
        });
        ShardResponse::new(header, weakest.expect("there is a shard"), merged.collect())
    }
}
