//! What keeps the repeat of an import from overwriting newer writes.
//!
//! With an idempotency key, the cluster notes the progress of each [section](super::sections), with the shards'
//! [revisions](super::revisions) before the lines in flight. Notes expire, so `steadfast import`, which may be resumed
//! days later, keeps its progress and those revisions itself.

use axum::http::HeaderMap;
use steadfast_client::api::header;
use steadfast_client::api::problem::Problem;
use steadfast_service::modifiers::IdempotencyKey;

use super::revisions::ShardRevisions;
use crate::http::modifiers::parse_idempotency_key;
use crate::http::problem::ErrorCode;

#[derive(Debug)]
pub(super) enum RepeatGuard {
    None,
    /// The request has a malformed idempotency key, which is ignored.
    BadKey,
    Keyed(IdempotencyKey),
    Since(ShardRevisions),
}

impl RepeatGuard {
    pub(super) fn of_request(headers: &HeaderMap) -> Result<Self, Box<Problem>> {
        let Ok(key) = parse_idempotency_key(headers, None) else { return Ok(Self::BadKey) };
        if let Some(key) = key {
            // No note tells how many of a request's items are staged, so its repeat would add them again.
            if headers.contains_key(header::IMPORT_PART) {
                let detail = format!("an import with the header {} takes no idempotency key", header::IMPORT_PART);
                let hint = "send all lines of a collection in one request, without that header";
                return Err(ErrorCode::BadParameter.with_hint(detail, hint));
            }
            return Ok(Self::Keyed(key));
        }
        let Some(since) = headers.get(header::IMPORT_SINCE).filter(|_| is_resent(headers)) else {
            return Ok(Self::None);
        };
        let by_slot = serde_json::from_slice(since.as_bytes()).map_err(|error| {
            ErrorCode::BadParameter.with_detail(format!("the header {} is malformed: {error}", header::IMPORT_SINCE))
        })?;
        let stores_undecided = headers.get(header::IMPORT_IN_DOUBT).is_some_and(|value| value.as_bytes() == b"store");
        Ok(Self::Since(ShardRevisions::new(by_slot, stores_undecided)))
    }

    /// Returns the revisions from before the request was first sent, if its client has kept them.
    pub(super) fn since(&self) -> Option<&ShardRevisions> {
        if let Self::Since(revisions) = self { Some(revisions) } else { None }
    }
}

pub(super) fn asks_for_revisions(headers: &HeaderMap) -> bool {
    headers.get(header::IMPORT_SINCE).is_some_and(|value| value.as_bytes() == b"now")
}

fn is_resent(headers: &HeaderMap) -> bool {
    headers.contains_key(header::IMPORT_SINCE) && !asks_for_revisions(headers)
}
