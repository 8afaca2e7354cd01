//! What keeps the repeat of an import from overwriting newer writes.
//!
//! With an idempotency key, each stored key gets a record. That is exact, but the records take memory and expire. So
//! `steadfast import`, which may be large and be resumed days later, notes the shards' revisions before each request
//! instead. A key with a higher revision was written by that request or after it began.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};
use futures_util::future::join_all;
use steadfast_client::api::header;
use steadfast_client::api::problem::Problem;
use steadfast_codec::Feature;
use steadfast_codec::types::{Database, Key, Revision, Slot};
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::Node;
use steadfast_service::modifiers::IdempotencyKey;
use steadfast_state::entry::call::RedisCall;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::http::modifiers::parse_idempotency_key;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};

/// How long a shard may take to tell its revision: longer than a failover. An import may not need one that is down.
const REVISION_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) enum RepeatGuard {
    None,
    Records(LineRecords),
    Since(ShardRevisions),
}

/// Names the idempotency records of an import by the numbers and the text of its lines, which all attempts share.
#[derive(Clone, Debug)]
pub(super) struct LineRecords {
    request_key: IdempotencyKey,
    /// A hash of the lines of each key that is being stored.
    hashes: BTreeMap<Key, u64>,
}

/// The revision of each range of slots, by its first slot.
#[derive(Clone, Debug)]
pub(super) struct ShardRevisions(BTreeMap<u16, u64>);

impl RepeatGuard {
    pub(super) fn of_request(node: &Node, headers: &HeaderMap, if_absent: bool) -> Result<Self, Box<Problem>> {
        // Both rely on one write that replaces a key.
        if !node.cluster_has(Feature::StagedImports) {
            return Ok(Self::None);
        }
        if let Some(key) = parse_idempotency_key(headers, None)? {
            let key = node
                .callers_idempotency_key(&key)
                .map_err(|error| request_error_to_problem(&error, RequestKind::Write, &node.status().cluster()))?;
            let request_key = key.for_part(&[u8::from(if_absent)]);
            return Ok(Self::Records(LineRecords { request_key, hashes: BTreeMap::new() }));
        }
        let Some(since) = headers.get(header::IMPORT_SINCE).filter(|_| !if_absent && !asks_for_revisions(headers))
        else {
            return Ok(Self::None);
        };
        serde_json::from_slice(since.as_bytes()).map(|it| Self::Since(ShardRevisions(it))).map_err(|error| {
            ErrorCode::BadParameter.with_detail(format!("the header {} is malformed: {error}", header::IMPORT_SINCE))
        })
    }

    pub(super) fn has_records(&self) -> bool {
        matches!(self, Self::Records(_))
    }

    /// Notes the first line of a key.
    pub(super) fn begin_key(&mut self, key: &Key, number: u64, text: &[u8]) {
        if let Self::Records(records) = self {
            records.hashes.insert(key.clone(), xxh3_64_with_seed(text, number));
        }
    }

    /// Notes a line with further items.
    pub(super) fn continue_key(&mut self, key: &Key, number: u64, text: &[u8]) {
        if let Self::Records(records) = self {
            let hash = records.hashes.entry(key.clone()).or_insert(number);
            *hash = xxh3_64_with_seed(text, *hash);
        }
    }

    /// Forgets the lines of a window, except those of a collection that has yet to get its name.
    pub(super) fn end_window(&mut self, staged: Option<&Key>) {
        if let Self::Records(records) = self {
            records.hashes.retain(|key, _| Some(key) == staged);
        }
    }
}

impl LineRecords {
    /// Returns the idempotency key for the writes that store the present lines of `key`.
    pub(super) fn key_for(&self, key: &Key) -> IdempotencyKey {
        let hash = self.hashes.get(key).expect("each line is added before it is stored");
        self.request_key.for_part(&[&hash.to_be_bytes()[..], key.sort_key()].concat())
    }
}

impl ShardRevisions {
    pub(super) fn of_key(&self, key: &Key) -> Revision {
        let range = self.0.range(..=Slot::for_key(key).number()).next_back();
        Revision(range.map_or(u64::MAX, |(_, revision)| *revision))
    }
}

pub(super) fn asks_for_revisions(headers: &HeaderMap) -> bool {
    headers.get(header::IMPORT_SINCE).is_some_and(|value| value.as_bytes() == b"now")
}

/// Returns the present [`ShardRevisions`] as the value of a header. A shard that does not answer protects no key.
pub(super) async fn read_revisions(node: &Node, timeout: Duration) -> HeaderValue {
    let (node, deadline) = (node.with_full_rights(), Instant::now() + REVISION_WAIT_MAX.min(timeout / 2));
    let mut reads = Vec::new();
    for slot in first_slots_of_ranges(&node) {
        reads.push(read_revision(&node, slot, deadline));
    }
    let revisions = BTreeMap::from_iter(join_all(reads).await);
    let text = serde_json::to_string(&revisions).expect("numbers become JSON");
    HeaderValue::try_from(text).expect("it is printable")
}

fn first_slots_of_ranges(node: &Node) -> Vec<Slot> {
    let shard_of = node.commands().slot_to_shard_fn();
    let mut slots = Vec::from_iter((0..Slot::COUNT).filter_map(Slot::new));
    slots.dedup_by_key(|slot| shard_of(*slot));
    slots
}

async fn read_revision(node: &Node, slot: Slot, deadline: Instant) -> (u16, u64) {
    let mut calls = vec![RedisCall::bytes_of_prefix(slot, Database::ZERO, b"")];
    let read = node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await;
    (slot.number(), read.map_or(u64::MAX, |response| response.header.applied.0))
}
