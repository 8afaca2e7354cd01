//! Requests that only read. A read never guarantees less than was asked for (D6).

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{Epoch, Key, ShardId};
use steadfast_codec::{DecodeError, Encode, Format, LIST32, Sink, Source};
use steadfast_state::entry::call::{Call, Output};
use tokio::time::Instant;

use super::Router;
use super::forward::{expect_tag, request_tag, response_tag};
use super::request::{Attempt, AttemptError, Destination, ShardRequest};
use crate::mutant::Mutant;
use crate::node::api::{
    Bound, Consistency, Found, Guarantee, Refusal, ResponseHeader, Scan, ScanPage, ShardResponse,
};
use crate::replica::Shard;
use crate::replica::lookup::{Query, ReadFailure};

/// Reads a key, or runs read-only calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadRequest<Q> {
    pub(crate) query: Q,
    pub(crate) consistency: Consistency,
}

/// Lists keys of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScanRequest {
    pub(crate) shard: ShardId,
    pub(crate) scan: Scan,
    pub(crate) consistency: Consistency,
}

/// Counts the changes of the cluster's map, linearizably. Nodes ask this of one another; no client can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MapVersionRequest;

/// The bytes of a query and of what it finds.
pub(crate) trait ForwardedQuery: Query + Encode {
    const REQUEST_TAG: u8;
    const RESPONSE_TAG: u8;

    fn put_body(body: &Self::Body, out: &mut impl Sink);
    fn get_body(input: &mut Bytes) -> Result<Self::Body, DecodeError>;
}

/// A zero byte, or a [`Found`], whose first byte is never zero.
impl ForwardedQuery for Key {
    const REQUEST_TAG: u8 = request_tag::GET;
    const RESPONSE_TAG: u8 = response_tag::FOUND;

    fn put_body(found: &Option<Found>, out: &mut impl Sink) {
        match found {
            Some(found) => found.put(out),
            None => 0_u8.put(out),
        }
    }

    fn get_body(input: &mut Bytes) -> Result<Option<Found>, DecodeError> {
        if input.starts_with(&[0]) { input.skip(1).map(|()| None) } else { input.read().map(Some) }
    }
}

/// As the outputs of a batch that ran.
impl ForwardedQuery for Vec<Call> {
    const REQUEST_TAG: u8 = request_tag::CALLS;
    const RESPONSE_TAG: u8 = response_tag::OUTPUTS;

    fn put_body(outputs: &Vec<Output>, out: &mut impl Sink) {
        true.put(out);
        LIST32.put(outputs, out);
    }

    fn get_body(input: &mut Bytes) -> Result<Vec<Output>, DecodeError> {
        expect_tag(input.read()?, 1)?;
        LIST32.get(input)
    }
}

impl<Q: ForwardedQuery> ShardRequest for ReadRequest<Q> {
    type Response = ShardResponse<Q::Body>;

    fn destination(&self) -> Destination {
        Destination::OwnerOf(self.query.slot().expect("a client's read concerns a key"))
    }

    fn only_reads(&self) -> bool {
        true
    }

    fn takes_any_replica(&self) -> bool {
        matches!(self.consistency, Consistency::Stale { .. }) || Mutant::FollowerRead.is_on()
    }

    async fn serve(
        &self,
        router: &Router,
        shard: &Shard,
        deadline: Instant,
    ) -> Attempt<Self::Response> {
        let response = read(shard, &self.query, self.consistency, deadline).await;
        router.finish_read(shard, &self.query, response)
    }

    /// A lease is the leader's. This promises as much, and says what it is.
    fn serve_at_follower<'a>(
        &'a self,
        router: &'a Router,
        shard: &'a Shard,
        deadline: Instant,
    ) -> Option<BoxFuture<'a, Attempt<Self::Response>>> {
        Some(Box::pin(async move {
            router.finish_read(shard, &self.query, shard.read_by_index(&self.query, deadline).await)
        }))
    }

    fn put_request(&self, out: &mut impl Sink) {
        (Q::REQUEST_TAG, self.consistency, &self.query).put(out);
    }

    fn put_response(&self, response: &Self::Response, out: &mut impl Sink) {
        (Q::RESPONSE_TAG, &response.header, response.guarantee).put(out);
        Q::put_body(&response.body, out);
    }

    fn get_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        expect_tag(tag, Q::RESPONSE_TAG)?;
        Ok(ShardResponse::new(input.read()?, input.read()?, Q::get_body(input)?))
    }

    fn add_transit(&self, response: &mut Self::Response, time: Duration) -> Result<(), Refusal> {
        add_staleness(response, time, self.consistency)
    }
}

impl ShardRequest for ScanRequest {
    type Response = ShardResponse<ScanPage>;

    fn destination(&self) -> Destination {
        Destination::Shard(self.shard)
    }

    fn only_reads(&self) -> bool {
        true
    }

    fn takes_any_replica(&self) -> bool {
        matches!(self.consistency, Consistency::Stale { .. })
    }

    async fn serve(
        &self,
        router: &Router,
        shard: &Shard,
        deadline: Instant,
    ) -> Attempt<Self::Response> {
        let scanned = scan(shard, &self.scan, self.consistency, deadline).await;
        let (page, guarantee) = scanned.map_err(|failure| router.map_read_error(shard, failure))?;
        let (applied, log_time, map_epoch) = (page.applied, page.log_time, page.epoch);
        let header =
            ResponseHeader { applied, log_time, map_epoch, ..shard.header_and_content().0 };
        Ok(ShardResponse::new(header, guarantee, page))
    }

    fn put_request(&self, out: &mut impl Sink) {
        let Self { shard, scan, consistency } = self;
        if let Consistency::Stale { .. } = consistency {
            (request_tag::STALE_SCAN, shard, consistency, scan).put(out);
        } else {
            (request_tag::SCAN, shard, scan).put(out);
        }
    }

    fn put_response(&self, response: &Self::Response, out: &mut impl Sink) {
        let ShardResponse { header, guarantee, body, .. } = response;
        if let Guarantee::Stale { .. } = guarantee {
            (response_tag::STALE_PAGE, header, guarantee, body).put(out);
        } else {
            (response_tag::PAGE, header, body).put(out);
        }
    }

    fn get_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        if tag == response_tag::STALE_PAGE {
            return Ok(ShardResponse::new(input.read()?, input.read()?, input.read()?));
        }
        expect_tag(tag, response_tag::PAGE)?;
        Ok(ShardResponse::new(input.read()?, Guarantee::Linearizable, input.read()?))
    }

    fn add_transit(&self, response: &mut Self::Response, time: Duration) -> Result<(), Refusal> {
        add_staleness(response, time, self.consistency)
    }
}

impl ShardRequest for MapVersionRequest {
    type Response = Epoch;

    fn destination(&self) -> Destination {
        Destination::Shard(ShardId::META)
    }

    fn only_reads(&self) -> bool {
        true
    }

    async fn serve(&self, router: &Router, shard: &Shard, deadline: Instant) -> Attempt<Epoch> {
        shard.confirm(deadline).await.map_err(|failure| router.map_read_error(shard, failure))?;
        Ok(shard.content().state.meta().version())
    }

    fn put_request(&self, out: &mut impl Sink) {
        request_tag::MAP_VERSION.put(out);
    }

    fn put_response(&self, version: &Epoch, out: &mut impl Sink) {
        (response_tag::MAP, version, false).put(out);
    }

    fn get_response(&self, tag: u8, input: &mut Bytes) -> Result<Epoch, DecodeError> {
        expect_tag(tag, response_tag::MAP)?;
        input.read().map(|(version, _changed): (Epoch, bool)| version)
    }
}

impl Router {
    fn finish_read<Q: Query>(
        &self,
        shard: &Shard,
        query: &Q,
        response: Result<ShardResponse<Q::Body>, ReadFailure>,
    ) -> Attempt<ShardResponse<Q::Body>> {
        let response = response.map_err(|failure| self.map_read_error(shard, failure))?;
        shard.count_hits(query, &response.body);
        Ok(response)
    }

    fn map_read_error(&self, replica: &Shard, failure: ReadFailure) -> AttemptError {
        let (shard, node) = (replica.group().shard, self.ctx.me());
        match failure {
            ReadFailure::NotLeader | ReadFailure::Deadline | ReadFailure::NotOwner(_) => {
                AttemptError::Retry(None)
            }
            ReadFailure::Overloaded => Refusal::Overloaded { bound: Bound::Reads }.into(),
            ReadFailure::TooStale(staleness) => {
                Refusal::TooStale { shard, node, staleness_ms: staleness.map(millis) }.into()
            }
            ReadFailure::Behind { applied, wanted } => {
                Refusal::Behind { shard, node, applied, wanted }.into()
            }
            // One that went elsewhere has not halted: another will do.
            ReadFailure::Halted if !self.ctx.table().lists(replica.group(), replica.me()) => {
                AttemptError::Retry(None)
            }
            ReadFailure::Halted => self.halted(replica).into(),
        }
    }
}

async fn read<Q: Query>(
    shard: &Shard,
    query: &Q,
    consistency: Consistency,
    deadline: Instant,
) -> Result<ShardResponse<Q::Body>, ReadFailure> {
    match consistency {
        Consistency::Linearizable => {}
        Consistency::Lease => {
            if let Some(response) = shard.read_by_lease(query, deadline).await? {
                return Ok(response);
            }
        }
        Consistency::Stale { max_staleness, min_applied } => {
            if let Some(wanted) = min_applied {
                shard.applied_at_least(wanted, deadline).await?;
            }
            return shard.read_stale(query, max_staleness, deadline).await;
        }
    }
    shard.read(query, deadline).await
}

async fn scan(
    shard: &Shard,
    scan: &Scan,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(ScanPage, Guarantee), ReadFailure> {
    let Consistency::Stale { max_staleness, min_applied } = consistency else {
        return Ok((shard.scan(scan, deadline).await?, Guarantee::Linearizable));
    };
    if let Some(wanted) = min_applied {
        shard.applied_at_least(wanted, deadline).await?;
    }
    let (page, staleness) = shard.scan_stale(scan, max_staleness, deadline).await?;
    Ok((page, Guarantee::Stale { staleness }))
}

/// Adds the time in transit to a stale response's age, and refuses it if that is too much.
fn add_staleness<T>(
    response: &mut ShardResponse<T>,
    transit: Duration,
    consistency: Consistency,
) -> Result<(), Refusal> {
    let Guarantee::Stale { staleness } = &mut response.guarantee else { return Ok(()) };
    *staleness += Duration::from_millis(millis(transit) + 1);
    if let Consistency::Stale { max_staleness: Some(max), .. } = consistency
        && max < *staleness
    {
        let ResponseHeader { shard, node, .. } = response.header;
        return Err(Refusal::TooStale { shard, node, staleness_ms: Some(millis(*staleness)) });
    }
    Ok(())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
