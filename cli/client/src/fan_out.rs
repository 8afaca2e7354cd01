//! Splits multi-key requests by the server's size limits and by each key's leader.
//!
//! ```text
//!   items -- at most 1000 at once --> by the leader of each --> part, part, part --> their answers, in order
//!                                                                 |
//!                                                                 +-- no answer: to any node
//! ```
//!
//! Parts are sent concurrently, chunks sequentially. Items of one slot share a part, so they run in
//! order. These responses do not reveal a stale routing table, so it is refreshed periodically.
//!
//! A failed part does not fail the others: each of its items reports the error. The call fails only
//! if all parts of the first chunk do.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::{ApiRequest, ApiResponse, Client, ClientError, SyncBoxFuture};
use crate::api::many::{ITEMS_MAX, Item, ItemOutcome, ItemProblem, ManyAnswer};
use crate::api::problem::{Outcome, Retry, code};

const ROUTING_TABLE_AGE_MAX: Duration = Duration::from_secs(5);
/// Longest body of a request with several items: half of what servers take.
const BODY_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug)]
pub(super) struct EncodedBatchItem {
    /// The slot of the item's key. `None`: the key cannot be read, and a server will say so.
    pub(super) slot: Option<u16>,
    /// Whether the item changes nothing.
    pub(super) is_read_only: bool,
    pub(super) json: Vec<u8>,
}

/// What the requests that carry the items of one batch have in common.
#[derive(Clone, Debug)]
pub(super) struct BatchRoute {
    pub(super) target: String,
    /// The name of the list of items in each request's body.
    pub(super) list_field: &'static str,
}

impl BatchRoute {
    fn build_request<'a>(&self, pieces: impl Iterator<Item = &'a EncodedBatchItem>) -> ApiRequest {
        let (mut body, mut reads) = (format!("{{\"{}\":[", self.list_field).into_bytes(), true);
        for (place, piece) in pieces.enumerate() {
            if 0 < place {
                body.push(b',');
            }
            body.extend_from_slice(&piece.json);
            reads &= piece.is_read_only;
        }
        body.extend_from_slice(b"]}");
        let call = ApiRequest::post_json_bytes(self.target.clone(), body);
        if reads { call.read_only() } else { call }
    }
}

impl Client {
    /// Sends as many requests as these items need. The answer has an item for each, in order.
    pub(super) fn send_in_batches<'a>(
        &'a self,
        frame: &'a BatchRoute,
        pieces: &'a [EncodedBatchItem],
    ) -> SyncBoxFuture<'a, Result<ManyAnswer, ClientError>> {
        Box::pin(async move {
            let (mut results, mut rest) = (Vec::with_capacity(pieces.len()), pieces);
            loop {
                let (now, later) = rest.split_at(items_fitting_one_request(rest));
                match self.fan_out_to_leaders(frame, now).await {
                    Ok(response) => results.extend(response.results),
                    Err(error) if results.is_empty() => return Err(error),
                    Err(error) => {
                        results
                            .extend(now.iter().map(|piece| batch_item_for_failed_request(&error, piece.is_read_only)));
                        results.extend(later.iter().map(|_| unsent_batch_item_result(&error)));
                        break;
                    }
                }
                rest = later;
                if rest.is_empty() {
                    break;
                }
            }
            Ok(ManyAnswer { results })
        })
    }

    /// Sends items to their leaders concurrently, if this client routes.
    async fn fan_out_to_leaders(
        &self,
        frame: &BatchRoute,
        pieces: &[EncodedBatchItem],
    ) -> Result<ManyAnswer, ClientError> {
        let Some(router) = self.router.as_deref().filter(|_| !pieces.is_empty()) else {
            let call = frame.build_request(pieces.iter());
            let mutates = call.mutates;
            return self.send(call).await?.parse_batch_results(pieces.len(), mutates);
        };
        self.refresh_table_if_stale(router, Some(ROUTING_TABLE_AGE_MAX)).await;
        let mut parts: BTreeMap<Option<String>, Vec<usize>> = BTreeMap::new();
        for (place, piece) in pieces.iter().enumerate() {
            let leader = piece.slot.and_then(|slot| router.leader_for_slot(slot));
            parts.entry(leader).or_default().push(place);
        }
        let sent = parts.iter().map(|(leader, places)| {
            let call = frame.build_request(places.iter().map(|place| &pieces[*place]));
            async move {
                let sent = self.send_preferring(leader.clone(), &call, self.deadline(&call)).await;
                if sent.as_ref().ok().map(|response| &response.endpoint) != leader.as_ref() {
                    router.invalidate();
                }
                sent?.parse_batch_results(places.len(), call.mutates)
            }
        });
        let responses = join_all(sent).await;
        let parts: Vec<_> = parts.into_values().zip(responses).collect();
        if parts.iter().all(|(_, response)| response.is_err()) {
            return Err(prefer_unknown_outcome_error(parts.into_iter().filter_map(|(_, response)| response.err())));
        }
        let mut results = BTreeMap::new();
        for (places, response) in parts {
            match response {
                Ok(response) => results.extend(places.into_iter().zip(response.results)),
                Err(error) => {
                    let failed =
                        |place: usize| (place, batch_item_for_failed_request(&error, pieces[place].is_read_only));
                    results.extend(places.into_iter().map(failed));
                }
            }
        }
        Ok(ManyAnswer { results: results.into_values().collect() })
    }
}

/// Returns how many of these items one request takes.
pub(super) fn items_fitting_one_request(pieces: &[EncodedBatchItem]) -> usize {
    let mut bytes = 0;
    let fits = |piece: &&EncodedBatchItem| {
        bytes += piece.json.len() + 1;
        bytes <= BODY_BYTES_MAX
    };
    let count = pieces.iter().take(ITEMS_MAX).take_while(fits).count();
    count.max(1).min(pieces.len())
}

impl ApiResponse {
    /// Parses the results of a batch, which must have `count` items.
    fn parse_batch_results(self, count: usize, mutates: bool) -> Result<ManyAnswer, ClientError> {
        let many: ManyAnswer = self.parse_json(mutates)?;
        if many.results.len() == count {
            return Ok(many);
        }
        let why = format!("returned {} items of {count}", many.results.len());
        Err(ClientError::Strange { endpoint: self.endpoint, why, mutates })
    }
}

/// Returns the error with the least certain outcome.
fn prefer_unknown_outcome_error(errors: impl Iterator<Item = ClientError>) -> ClientError {
    let known = |error: &ClientError| error.outcome() == Outcome::NotApplied;
    errors.min_by_key(known).expect("a request has a part")
}

/// The result of an item that was not sent because an earlier request failed.
fn unsent_batch_item_result(error: &ClientError) -> Item {
    let detail = format!("it was not sent, because an earlier request failed: {error}");
    failed_item(503, ItemOutcome::NotApplied, code::NO_ANSWER, detail, Retry::Safe)
}

/// The result of an item of a batch, if the request that carried the item failed with `error`.
fn batch_item_for_failed_request(error: &ClientError, reads: bool) -> Item {
    let in_doubt = !reads && error.outcome() == Outcome::Unknown;
    let (status, code, retry) = match (error, in_doubt) {
        (ClientError::Problem { problem, .. }, _) => (problem.status, &*problem.code, problem.retry),
        (_, true) => (504, code::OUTCOME_UNKNOWN, Retry::Never),
        (_, false) => (503, code::NO_ANSWER, Retry::Safe),
    };
    let outcome = if in_doubt { ItemOutcome::Unknown } else { ItemOutcome::NotApplied };
    failed_item(status, outcome, code, error.to_string(), retry)
}

fn failed_item(status: u16, outcome: ItemOutcome, code: &str, detail: String, retry: Retry) -> Item {
    let code = code.to_owned();
    let problem = Some(ItemProblem { code, detail, retry, current: None, expires_in_ms: None });
    Item { status, outcome, applied: None, shard: None, result: None, problem }
}
