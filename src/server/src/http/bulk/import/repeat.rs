//! What keeps the repeat of an import from overwriting newer writes.
//!
//! With an idempotency key, each stored key gets a record while there is room. Beyond that, the cluster notes the
//! import's [progress](super::progress), with the shards' [revisions](super::revisions) before each window. Records
//! expire, so `steadfast import`, which may be resumed days later, keeps its progress and those revisions itself.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::HeaderMap;
use steadfast_client::api::bulk::ImportDoubts;
use steadfast_client::api::header;
use steadfast_client::api::problem::Problem;
use steadfast_codec::Feature;
use steadfast_codec::types::{Database, Key};
use steadfast_service::Node;
use steadfast_service::modifiers::IdempotencyKey;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::progress::ImportProgress;
use super::revisions::ShardRevisions;
use crate::http::modifiers::parse_idempotency_key;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};

#[derive(Clone, Debug)]
pub(super) enum RepeatGuard {
    None,
    /// The request has an idempotency key that cannot be heeded, for this reason.
    Unrecorded(&'static str),
    Records(Box<LineRecords>),
    Since(ShardRevisions),
}

/// Names the idempotency records of an import by the numbers and the text of its lines, which all attempts share.
#[derive(Clone, Debug)]
pub(super) struct LineRecords {
    request_key: IdempotencyKey,
    /// For each key that is being stored, a hash of its lines and the number of the last.
    lines: BTreeMap<Key, (u64, u64)>,
    pub(super) progress: ImportProgress,
}

/// A line with a key, or with further items of one.
#[derive(Clone, Copy, Debug)]
pub(super) struct NumberedKeyLine<'a> {
    pub(super) key: &'a Key,
    pub(super) number: u64,
    pub(super) text: &'a [u8],
    pub(super) is_more: bool,
}

impl RepeatGuard {
    pub(super) fn of_request(
        node: &Node,
        headers: &HeaderMap,
        db: Database,
        if_absent: bool,
        first_line: u64,
    ) -> Result<Self, Box<Problem>> {
        // Release 0.5 takes an import with any such header.
        let Ok(key) = parse_idempotency_key(headers, None) else { return Ok(Self::Unrecorded("bad-key")) };
        if let Some(key) = key {
            // A guard relies on one write that replaces a key.
            if !node.cluster_has(Feature::StagedImports) {
                return Ok(Self::Unrecorded("upgrade"));
            }
            let key = node
                .callers_idempotency_key(&key)
                .map_err(|error| request_error_to_problem(&error, RequestKind::Write, &node.status().cluster()))?;
            let request_key = key.for_part(&[u8::from(if_absent)]);
            let progress = ImportProgress::new(request_key.for_part(db.to_string().as_bytes()), first_line);
            return Ok(Self::Records(Box::new(LineRecords { request_key, lines: BTreeMap::new(), progress })));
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

    pub(super) fn is_active(&self) -> bool {
        matches!(self, Self::Records(_) | Self::Since(_))
    }

    /// Returns the value of [`header::IMPORT_UNRECORDED`], if the response needs it.
    pub(super) fn why_unrecorded(&self) -> Option<&'static str> {
        if let Self::Unrecorded(why) = self { Some(*why) } else { None }
    }

    pub(super) fn doubts(&self) -> Option<ImportDoubts> {
        if let Self::Since(revisions) = self { Some(revisions.doubts()) } else { None }
    }

    pub(super) fn has_records(&self) -> bool {
        matches!(self, Self::Records(_))
    }

    pub(super) fn progress(&self) -> Option<&ImportProgress> {
        if let Self::Records(records) = self { Some(&records.progress) } else { None }
    }

    /// Whether an earlier attempt has imported the present lines of `key`.
    pub(super) fn is_done(&self, key: &Key) -> bool {
        matches!(self, Self::Records(records) if records.progress.is_done(records.lines_of(key).1))
    }

    /// Returns the revisions before the present lines of `key` were first sent, if they have been.
    pub(super) fn revisions_for(&self, key: &Key) -> Option<&ShardRevisions> {
        match self {
            Self::None | Self::Unrecorded(_) => None,
            Self::Records(records) => records.progress.revisions_for(records.lines_of(key).1),
            Self::Since(revisions) => Some(revisions),
        }
    }

    /// Takes the next line of a key, unless the cluster cannot tell whether it has been stored.
    pub(super) async fn add_line(
        &mut self,
        node: &Node,
        line: NumberedKeyLine<'_>,
        timeout: Duration,
    ) -> Result<(), Box<Problem>> {
        let Self::Records(records) = self else { return Ok(()) };
        let NumberedKeyLine { key, number, text, is_more } = line;
        let line_hash = xxh3_64_with_seed(text, number);
        if !records.progress.has_begun() {
            Box::pin(records.progress.begin(node, key, line_hash, Instant::now() + timeout)).await?;
        }
        records.progress.add_line(number, line_hash)?;
        let before = records.lines.get(key).filter(|_| is_more);
        let hash = before.map_or(line_hash, |(hash, _)| xxh3_64_with_seed(text, *hash));
        records.lines.insert(key.clone(), (hash, number));
        Ok(())
    }

    /// Forgets the lines of a window, except those of a collection that has yet to get its name.
    pub(super) fn end_window(&mut self, done_line: u64, staged: Option<&Key>) {
        if let Self::Records(records) = self {
            records.lines.retain(|key, _| Some(key) == staged);
            records.progress.end_window(done_line);
        }
    }
}

impl LineRecords {
    fn lines_of(&self, key: &Key) -> (u64, u64) {
        *self.lines.get(key).expect("each line is added before it is stored")
    }

    /// Returns the idempotency key for the writes that store the present lines of `key`.
    pub(super) fn key_for(&self, key: &Key) -> IdempotencyKey {
        let (hash, _) = self.lines_of(key);
        self.request_key.for_part(&[&hash.to_be_bytes()[..], key.sort_key()].concat())
    }
}

pub(super) fn asks_for_revisions(headers: &HeaderMap) -> bool {
    headers.get(header::IMPORT_SINCE).is_some_and(|value| value.as_bytes() == b"now")
}

pub(super) fn is_resent(headers: &HeaderMap) -> bool {
    headers.contains_key(header::IMPORT_SINCE) && !asks_for_revisions(headers)
}
