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

use super::{Answer, Call, Client, ClientError};
use crate::api::many::{ITEMS_MAX, Item, ItemOutcome, ItemProblem, ManyAnswer};
use crate::api::problem::{Outcome, Retry, code};

const TABLE_AGE_MAX: Duration = Duration::from_secs(5);
/// Longest body of a request with several items: half of what servers take.
const BODY_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug)]
pub(super) struct BatchItem {
    /// `None`: its key cannot be read, and a server will say so.
    pub(super) slot: Option<u16>,
    /// Whether it changes nothing.
    pub(super) reads: bool,
    pub(super) json: Vec<u8>,
}

/// What requests with such items have in common.
#[derive(Clone, Debug)]
pub(super) struct BatchTemplate {
    pub(super) target: String,
    /// The name of the list in their bodies.
    pub(super) list: &'static str,
}

impl BatchTemplate {
    fn call<'a>(&self, pieces: impl Iterator<Item = &'a BatchItem>) -> Call {
        let (mut body, mut reads) = (format!("{{\"{}\":[", self.list).into_bytes(), true);
        for (place, piece) in pieces.enumerate() {
            if 0 < place {
                body.push(b',');
            }
            body.extend_from_slice(&piece.json);
            reads &= piece.reads;
        }
        body.extend_from_slice(b"]}");
        let call = Call::of_json(self.target.clone(), body);
        if reads { call.reading() } else { call }
    }
}

impl Client {
    /// Sends as many requests as these items need. The answer has an item for each, in order.
    pub(super) async fn send_many(
        &self,
        frame: &BatchTemplate,
        pieces: &[BatchItem],
    ) -> Result<ManyAnswer, ClientError> {
        let (mut results, mut rest) = (Vec::with_capacity(pieces.len()), pieces);
        loop {
            let (now, later) = rest.split_at(fitting(rest));
            match self.send_at_once(frame, now).await {
                Ok(answer) => results.extend(answer.results),
                Err(error) if results.is_empty() => return Err(error),
                Err(error) => {
                    results.extend(now.iter().map(|piece| unanswered(&error, piece.reads)));
                    results.extend(later.iter().map(|_| unsent(&error)));
                    break;
                }
            }
            rest = later;
            if rest.is_empty() {
                break;
            }
        }
        Ok(ManyAnswer { results })
    }

    /// Sends items to their leaders concurrently, if this client routes.
    async fn send_at_once(
        &self,
        frame: &BatchTemplate,
        pieces: &[BatchItem],
    ) -> Result<ManyAnswer, ClientError> {
        let Some(router) = self.router.as_deref().filter(|_| !pieces.is_empty()) else {
            let call = frame.call(pieces.iter());
            let mutates = call.mutates;
            return self.send(call).await?.items(pieces.len(), mutates);
        };
        self.refresh_table(router, Some(TABLE_AGE_MAX)).await;
        let mut parts: BTreeMap<Option<String>, Vec<usize>> = BTreeMap::new();
        for (place, piece) in pieces.iter().enumerate() {
            let leader = piece.slot.and_then(|slot| router.leader_of(slot));
            parts.entry(leader).or_default().push(place);
        }
        let sent = parts.iter().map(|(leader, places)| {
            let call = frame.call(places.iter().map(|place| &pieces[*place]));
            async move {
                let sent = self.send_via(leader.clone(), &call, self.deadline(&call)).await;
                if sent.as_ref().ok().map(|answer| &answer.endpoint) != leader.as_ref() {
                    router.invalidate();
                }
                sent?.items(places.len(), call.mutates)
            }
        });
        let answers = join_all(sent).await;
        let parts: Vec<_> = parts.into_values().zip(answers).collect();
        if parts.iter().all(|(_, answer)| answer.is_err()) {
            return Err(worst(parts.into_iter().filter_map(|(_, answer)| answer.err())));
        }
        let mut results = BTreeMap::new();
        for (places, answer) in parts {
            match answer {
                Ok(answer) => results.extend(places.into_iter().zip(answer.results)),
                Err(error) => {
                    let failed = |place: usize| (place, unanswered(&error, pieces[place].reads));
                    results.extend(places.into_iter().map(failed));
                }
            }
        }
        Ok(ManyAnswer { results: results.into_values().collect() })
    }
}

/// Returns how many of these items one request takes.
pub(super) fn fitting(pieces: &[BatchItem]) -> usize {
    let mut bytes = 0;
    let fits = |piece: &&BatchItem| {
        bytes += piece.json.len() + 1;
        bytes <= BODY_BYTES_MAX
    };
    let count = pieces.iter().take(ITEMS_MAX).take_while(fits).count();
    count.max(1).min(pieces.len())
}

impl Answer {
    /// Reads the result of so many items.
    fn items(self, count: usize, mutates: bool) -> Result<ManyAnswer, ClientError> {
        let many: ManyAnswer = self.json(mutates)?;
        if many.results.len() == count {
            return Ok(many);
        }
        let why = format!("returned {} items of {count}", many.results.len());
        Err(ClientError::Strange { endpoint: self.endpoint, why, mutates })
    }
}

/// Returns the error with the least certain outcome.
fn worst(errors: impl Iterator<Item = ClientError>) -> ClientError {
    let known = |error: &ClientError| error.outcome() == Outcome::NotApplied;
    errors.min_by_key(known).expect("a request has a part")
}

/// The result of an item that was not sent because an earlier request failed.
fn unsent(error: &ClientError) -> Item {
    let detail = format!("it was not sent, because an earlier request failed: {error}");
    failed(503, ItemOutcome::NotApplied, code::NO_ANSWER, detail, Retry::Safe)
}

/// The result of an item whose part got no response.
fn unanswered(error: &ClientError, reads: bool) -> Item {
    let in_doubt = !reads && error.outcome() == Outcome::Unknown;
    let (status, code, retry) = match (error, in_doubt) {
        (ClientError::Problem { problem, .. }, _) => {
            (problem.status, &*problem.code, problem.retry)
        }
        (_, true) => (504, code::OUTCOME_UNKNOWN, Retry::Never),
        (_, false) => (503, code::NO_ANSWER, Retry::Safe),
    };
    let outcome = if in_doubt { ItemOutcome::Unknown } else { ItemOutcome::NotApplied };
    failed(status, outcome, code, error.to_string(), retry)
}

fn failed(status: u16, outcome: ItemOutcome, code: &str, detail: String, retry: Retry) -> Item {
    let code = code.to_owned();
    let problem = Some(ItemProblem { code, detail, retry, current: None, expires_in_ms: None });
    Item { status, outcome, applied: None, shard: None, result: None, problem }
}
