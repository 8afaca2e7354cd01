//! Requests that only read. A read never guarantees less than was asked for (decision 13).

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{Key, ShardId, SlotMapEpoch};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, LIST32};
use steadfast_io::transport::offload::wait_for_second_poll;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::keyspace::lookups::HitCounts;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::RequestRouter;
use super::forward::{request_tag, response_tag};
use super::request::{AttemptResult, ServeAttemptError, ShardCodec, ShardDestination, ShardRequest, expect_tag};
use crate::node::api::{
    FoundKey, FreshnessGuarantee, InflightLimitKind, ReadConsistency, RequestRefusal, ResponseHeader, ScanRequest,
    ShardResponse, ShardScanPage,
};
use crate::node::context::RoutingTable;
use crate::replica::Shard;
use crate::replica::lookup::{ReadQuery, ShardReadError};
use crate::replica::read::confirm::StoredVote;
use crate::replica::read::keys::KeysOfSlot;
use crate::replica::read::stale::StalenessBounds;

/// Reads a key, or runs read-only calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRequest<Q> {
    pub query: Q,
    pub consistency: ReadConsistency,
    /// Whether the node that has taken the read knew the cluster to be closed, and so has judged who may read.
    pub knows_cordon: bool,
}

/// Since 0.7, this byte precedes the consistency of a read that [knows the cordon](ReadRequest::knows_cordon).
const KNOWS_CORDON: u8 = 3;

impl RequestRouter {
    pub fn read_request<Q>(&self, query: Q, consistency: ReadConsistency) -> ReadRequest<Q> {
        ReadRequest { query, consistency, knows_cordon: self.ctx.with_cluster_map(|it| it.admit_read(false).is_err()) }
    }
}

/// Lists keys of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardKeyScanRequest {
    pub shard: ShardId,
    pub scan: ScanRequest,
    pub consistency: ReadConsistency,
}

/// Asks for the version of the cluster map, linearizably. Nodes ask this of one another; no client can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterMapVersionRequest;

/// How a read's query, and what the query finds, are encoded between nodes.
pub(crate) trait ReadQueryWireCodec: ReadQuery + Encode {
    const REQUEST_TAG: u8;
    const RESPONSE_TAG: u8;

    fn encode_body(body: &Self::Body, hits: HitCounts, out: &mut impl ByteSink);
    fn decode_body(input: &mut Bytes) -> Result<(Self::Body, HitCounts), DecodeError>;

    fn calls(&self) -> &[RedisCall] {
        &[]
    }
}

/// The response's body is a zero byte, or a [`FoundKey`], whose first byte is never zero.
impl ReadQueryWireCodec for Key {
    const REQUEST_TAG: u8 = request_tag::GET;
    const RESPONSE_TAG: u8 = response_tag::FOUND;

    fn encode_body(found: &Option<FoundKey>, _hits: HitCounts, out: &mut impl ByteSink) {
        match found {
            Some(found) => found.put(out),
            None => 0_u8.put(out),
        }
    }

    fn decode_body(input: &mut Bytes) -> Result<(Option<FoundKey>, HitCounts), DecodeError> {
        let found = if input.starts_with(&[0]) { input.skip(1).map(|()| None) } else { input.read().map(Some) }?;
        let hits = HitCounts::of_one(found.is_some());
        Ok((found, hits))
    }
}

impl ReadQueryWireCodec for KeysOfSlot {
    const REQUEST_TAG: u8 = request_tag::KEYS_OF_SLOT;
    const RESPONSE_TAG: u8 = response_tag::KEYS_OF_SLOT;

    fn encode_body(found: &Vec<Option<FoundKey>>, hits: HitCounts, out: &mut impl ByteSink) {
        hits.put(out);
        LIST32.put(found, out);
    }

    fn decode_body(input: &mut Bytes) -> Result<(Vec<Option<FoundKey>>, HitCounts), DecodeError> {
        let hits = input.read()?;
        Ok((LIST32.get(input)?, hits))
    }
}

/// The response's body is the byte 1 and the list of the calls' replies; or the byte 2, the hits and misses, and that list.
impl ReadQueryWireCodec for Vec<RedisCall> {
    const REQUEST_TAG: u8 = request_tag::CALLS;
    const RESPONSE_TAG: u8 = response_tag::RESPONSE_OUTPUTS;

    fn encode_body(outputs: &Vec<RedisReply>, hits: HitCounts, out: &mut impl ByteSink) {
        if hits == HitCounts::default() {
            1_u8.put(out)
        } else {
            (2_u8, hits).put(out)
        }
        LIST32.put(outputs, out);
    }

    fn decode_body(input: &mut Bytes) -> Result<(Vec<RedisReply>, HitCounts), DecodeError> {
        let hits = match input.read()? {
            2 => input.read()?,
            tag => expect_tag(tag, 1).map(|()| HitCounts::default())?,
        };
        Ok((LIST32.get(input)?, hits))
    }

    fn calls(&self) -> &[RedisCall] {
        self
    }
}

impl<Q: ReadQueryWireCodec> ShardCodec for ReadRequest<Q> {
    type Response = ShardResponse<Q::Body>;

    fn encode_request(&self, out: &mut impl ByteSink) {
        Q::REQUEST_TAG.put(out);
        if self.knows_cordon {
            KNOWS_CORDON.put(out);
        }
        (self.consistency, &self.query).put(out);
    }

    fn encode_response(&self, response: &Self::Response, out: &mut impl ByteSink) {
        (Q::RESPONSE_TAG, &response.header, response.guarantee).put(out);
        Q::encode_body(&response.body, response.header.hits, out);
    }

    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        expect_tag(tag, Q::RESPONSE_TAG)?;
        let (header, guarantee, (body, hits)) = (input.read()?, input.read()?, Q::decode_body(input)?);
        Ok(ShardResponse::new(ResponseHeader { hits, ..header }, guarantee, body))
    }
}

impl<Q> ReadRequest<Q> {
    /// Decodes what follows the request's tag.
    pub(super) fn decode(
        input: &mut Bytes,
        decode_query: impl FnOnce(&mut Bytes) -> Result<Q, DecodeError>,
    ) -> Result<Self, DecodeError> {
        let knows_cordon = input.starts_with(&[KNOWS_CORDON]);
        input.skip(knows_cordon.into())?;
        Ok(Self { consistency: input.read()?, query: decode_query(input)?, knows_cordon })
    }

    /// Returns what a shard has read, but refuses a client's fresh read if the shard is closed by then. The node that has
    /// taken the read may not know that yet.
    fn unless_closed<T>(
        &self,
        read: Result<T, ShardReadError>,
        router: &RequestRouter,
        shard: &Shard,
    ) -> AttemptResult<T>
    where
        Q: ReadQueryWireCodec,
    {
        let response = read.map_err(|it| router.map_read_error(shard, it))?;
        if self.knows_cordon || self.allows_any_replica() {
            return Ok(response);
        }
        let cordon = shard.read_applied_state().state.cluster_map().restore_cordon();
        let Err(refusal) = cordon.admit(None) else { return Ok(response) };
        // Only the map tells a cordon that serves reads, and it may have lifted this one.
        let is_open = |map: &ClusterMap| cordon.number <= map.restore_cordon().number && map.admit_read(false).is_ok();
        let is_served = self.query.calls().iter().any(RedisCall::is_unnamed) || router.ctx.with_cluster_map(is_open);
        if is_served { Ok(response) } else { Err(RequestRefusal::Restore(refusal).into()) }
    }
}

impl<Q: ReadQueryWireCodec> ShardRequest for ReadRequest<Q> {
    fn destination(&self) -> ShardDestination {
        ShardDestination::OwnerOf(self.query.slot().expect("a client's read concerns a key"))
    }

    fn spans_shards(&self, table: &RoutingTable) -> bool {
        let calls = self.query.calls();
        table.spans_shards(calls.iter().flat_map(RedisCall::keys), calls.iter())
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    fn sends_vote(&self) -> bool {
        true
    }

    fn may_harm_leader(&self) -> bool {
        self.query.calls().iter().any(RedisCall::may_take_much_memory)
    }

    fn allows_any_replica(&self) -> bool {
        matches!(self.consistency, ReadConsistency::Stale { .. }) || Mutant::FollowerRead.is_enabled()
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<Self::Response> {
        self.unless_closed(read_shard(shard, &self.query, self.consistency, deadline).await, router, shard)
    }

    async fn serve_with_vote(
        &self,
        router: &RequestRouter,
        shard: &Shard,
        sender: Option<StoredVote>,
        deadline: Instant,
    ) -> AttemptResult<Self::Response> {
        let wants_quorum = self.consistency == ReadConsistency::Linearizable;
        if wants_quorum && sender.is_some_and(|sender| shard.has_majority_with(sender)) {
            // This only holds the read back while its connection has no room for responses.
            wait_for_second_poll().await;
            self.unless_closed(shard.read_confirmed(&self.query, deadline).await, router, shard)
        } else {
            self.serve(router, shard, deadline).await
        }
    }

    /// Only a leader has a lease, so a follower reads by a read index, and its response reports that guarantee.
    fn serve_at_follower<'a>(
        &'a self,
        router: &'a RequestRouter,
        shard: &'a Shard,
        deadline: Instant,
    ) -> Option<BoxFuture<'a, AttemptResult<Self::Response>>> {
        Some(Box::pin(
            async move { self.unless_closed(shard.read_by_index(&self.query, deadline).await, router, shard) },
        ))
    }

    fn add_transit_time(&self, response: &mut Self::Response, time: Duration) -> Result<(), RequestRefusal> {
        add_transit_to_staleness(response, time, self.consistency)
    }
}

impl ShardCodec for ShardKeyScanRequest {
    type Response = ShardResponse<ShardScanPage>;

    fn encode_request(&self, out: &mut impl ByteSink) {
        let Self { shard, scan, consistency } = self;
        if let ReadConsistency::Stale { .. } = consistency {
            (request_tag::REQUEST_STALE_SCAN, shard, consistency, scan).put(out);
        } else {
            (request_tag::REQUEST_SCAN, shard, scan).put(out);
        }
    }

    fn encode_response(&self, response: &Self::Response, out: &mut impl ByteSink) {
        let ShardResponse { header, guarantee, body, .. } = response;
        if let FreshnessGuarantee::Stale { .. } = guarantee {
            (response_tag::STALE_PAGE, header, guarantee, body).put(out);
        } else {
            (response_tag::PAGE, header, body).put(out);
        }
    }

    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        if tag == response_tag::STALE_PAGE {
            return Ok(ShardResponse::new(input.read()?, input.read()?, input.read()?));
        }
        expect_tag(tag, response_tag::PAGE)?;
        Ok(ShardResponse::new(input.read()?, FreshnessGuarantee::Linearizable, input.read()?))
    }
}

impl ShardRequest for ShardKeyScanRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.shard)
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    fn sends_vote(&self) -> bool {
        true
    }

    fn allows_any_replica(&self) -> bool {
        matches!(self.consistency, ReadConsistency::Stale { .. })
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<Self::Response> {
        let scanned = scan_shard(shard, &self.scan, self.consistency, deadline).await;
        let (page, guarantee) = scanned.map_err(|failure| router.map_read_error(shard, failure))?;
        let (applied, log_time, map_epoch) = (page.applied, page.log_time, page.epoch);
        let header = ResponseHeader { applied, log_time, map_epoch, ..shard.response_header_and_state().0 };
        Ok(ShardResponse::new(header, guarantee, page))
    }

    fn add_transit_time(&self, response: &mut Self::Response, time: Duration) -> Result<(), RequestRefusal> {
        add_transit_to_staleness(response, time, self.consistency)
    }
}

impl ShardCodec for ClusterMapVersionRequest {
    type Response = SlotMapEpoch;

    fn encode_request(&self, out: &mut impl ByteSink) {
        request_tag::REQUEST_MAP_VERSION.put(out);
    }

    fn encode_response(&self, version: &SlotMapEpoch, out: &mut impl ByteSink) {
        (response_tag::RESPONSE_MAP, version, false).put(out);
    }

    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<SlotMapEpoch, DecodeError> {
        expect_tag(tag, response_tag::RESPONSE_MAP)?;
        input.read().map(|(version, _changed): (SlotMapEpoch, bool)| version)
    }
}

impl ShardRequest for ClusterMapVersionRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(ShardId::META)
    }

    fn precedes_release(&self) -> bool {
        true
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<SlotMapEpoch> {
        shard.linearizable_barrier(deadline).await.map_err(|failure| router.map_read_error(shard, failure))?;
        Ok(shard.read_applied_state().state.cluster_map().version())
    }

    fn sends_vote(&self) -> bool {
        true
    }

    async fn serve_with_vote(
        &self,
        router: &RequestRouter,
        shard: &Shard,
        sender: Option<StoredVote>,
        deadline: Instant,
    ) -> AttemptResult<SlotMapEpoch> {
        if !sender.is_some_and(|sender| shard.has_majority_with(sender)) {
            return self.serve(router, shard, deadline).await;
        }
        shard.confirmed_barrier(deadline).await.map_err(|failure| router.map_read_error(shard, failure))?;
        Ok(shard.read_applied_state().state.cluster_map().version())
    }
}

impl RequestRouter {
    pub fn map_read_error(&self, replica: &Shard, failure: ShardReadError) -> ServeAttemptError {
        let (shard, node) = (replica.group().shard, self.ctx.node_id());
        match failure {
            ShardReadError::NotLeader | ShardReadError::Deadline | ShardReadError::NotOwner(_) => {
                ServeAttemptError::Retry(None)
            }
            ShardReadError::Locked => RequestRefusal::Overloaded { bound: InflightLimitKind::Locks }.into(),
            ShardReadError::Overloaded => RequestRefusal::Overloaded { bound: InflightLimitKind::Reads }.into(),
            // Its first leader is about to be elected, or its children are about to serve.
            ShardReadError::TooStale(_) if replica.is_new_child() || replica.is_sealed() => {
                ServeAttemptError::Retry(None)
            }
            ShardReadError::TooStale(staleness) => {
                RequestRefusal::TooStale { shard, node, staleness_ms: staleness.map(to_millis) }.into()
            }
            ShardReadError::Behind { applied, wanted } => {
                RequestRefusal::Behind { shard, node, applied, wanted }.into()
            }
            // One that went elsewhere has not halted: another will do.
            ShardReadError::Halted
                if !self.ctx.routing_table().lists_replica(replica.group(), replica.replica_id()) =>
            {
                ServeAttemptError::Retry(None)
            }
            ShardReadError::Halted => self.halted_refusal(replica).into(),
        }
    }
}

pub async fn read_shard<Q: ReadQuery>(
    shard: &Shard,
    query: &Q,
    consistency: ReadConsistency,
    deadline: Instant,
) -> Result<ShardResponse<Q::Body>, ShardReadError> {
    match consistency {
        ReadConsistency::Linearizable => {}
        ReadConsistency::Lease => {
            if let Some(response) = shard.read_by_lease(query, deadline).await? {
                return Ok(response);
            }
        }
        ReadConsistency::Stale { max_staleness, min_applied } => {
            return shard.read_stale(query, StalenessBounds { max_staleness, min_applied }, deadline).await;
        }
    }
    shard.read_linearizable(query, deadline).await
}

async fn scan_shard(
    shard: &Shard,
    scan: &ScanRequest,
    consistency: ReadConsistency,
    deadline: Instant,
) -> Result<(ShardScanPage, FreshnessGuarantee), ShardReadError> {
    let ReadConsistency::Stale { max_staleness, min_applied } = consistency else {
        return Ok((shard.scan_linearizable(scan, deadline).await?, FreshnessGuarantee::Linearizable));
    };
    let (page, staleness) = shard.scan_stale(scan, StalenessBounds { max_staleness, min_applied }, deadline).await?;
    Ok((page, FreshnessGuarantee::Stale { staleness }))
}

/// Adds the time in transit to a stale response's staleness, and refuses the response if it is then too stale.
pub fn add_transit_to_staleness<T>(
    response: &mut ShardResponse<T>,
    transit: Duration,
    consistency: ReadConsistency,
) -> Result<(), RequestRefusal> {
    let FreshnessGuarantee::Stale { staleness } = &mut response.guarantee else { return Ok(()) };
    *staleness += Duration::from_millis(to_millis(transit) + 1);
    if let ReadConsistency::Stale { max_staleness: Some(max), .. } = consistency
        && max < *staleness
    {
        let ResponseHeader { shard, node, .. } = response.header;
        return Err(RequestRefusal::TooStale { shard, node, staleness_ms: Some(to_millis(*staleness)) });
    }
    Ok(())
}

fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
