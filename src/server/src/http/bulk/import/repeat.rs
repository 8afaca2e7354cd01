//! What keeps the repeat of an import from overwriting newer writes.
//!
//! With an idempotency key, each stored key gets a record. That is exact, but the records take memory and expire. So
//! `steadfast import`, which may be large and be resumed days later, notes the shards' revisions before each request
//! instead. A key with a higher revision was written by that request or after it began. Revisions cannot serve an
//! idempotency key too: programs send one key with all requests of a job, whose later imports must replace keys.
//!
//! Neither guard makes an import fail. Where one falls short, the response says so. That response may be lost, so before
//! the first key is stored without a record, one record notes this for all later imports with the idempotency key. They
//! only warn, and still replace keys, since nothing tells a repeat from the job's next import.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};
use futures_util::future::join_all;
use parking_lot::Mutex;
use steadfast_client::api::bulk::ImportDoubts;
use steadfast_client::api::header;
use steadfast_client::api::problem::Problem;
use steadfast_codec::Feature;
use steadfast_codec::types::{Database, Key, Slot};
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::Node;
use steadfast_service::modifiers::IdempotencyKey;
use steadfast_state::entry::call::RedisCall;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::http::modifiers::parse_idempotency_key;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};

/// How long a guard waits for a shard: longer than a failover. An import may not need one that is down.
const SHARD_WAIT_MAX: Duration = Duration::from_secs(5);
/// Most names in each list of doubts: more than a request of `steadfast import` has keys.
const DOUBTED_KEYS_MAX: usize = 10_000;
const DOUBTED_KEY_BYTES_MAX: usize = 1 << 10;

#[derive(Clone, Debug)]
pub(super) enum RepeatGuard {
    None,
    /// The request has an idempotency key that cannot be heeded, for this reason.
    Unrecorded(&'static str),
    Records(LineRecords),
    Since(ShardRevisions),
}

/// Names the idempotency records of an import by the numbers and the text of its lines, which all attempts share.
#[derive(Clone, Debug)]
pub(super) struct LineRecords {
    request_key: IdempotencyKey,
    /// A hash of the lines of each key that is being stored.
    hashes: BTreeMap<Key, u64>,
    /// Set before the first key is stored without a record, for lack of room.
    gap: Arc<OnceCell<()>>,
    /// Whether an earlier import with this idempotency key has stored such keys.
    has_earlier_gap: bool,
}

#[derive(Clone, Debug)]
pub(super) struct ShardRevisions {
    /// The revision of each range of slots, by its first slot. `None`: its shard did not answer.
    by_slot: BTreeMap<u16, Option<u64>>,
    doubts: Arc<Mutex<ImportDoubts>>,
}

/// What a shard knows of a key. 0 stands for none.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyRevisions {
    pub(super) present: u64,
    /// That of its last known write, even if the key is gone. A miss lease counts as a write.
    pub(super) known: u64,
    /// The highest that it may have had: a shard remembers only some thousand removed keys by name.
    pub(super) bound: u64,
}

impl RepeatGuard {
    pub(super) fn of_request(node: &Node, headers: &HeaderMap, if_absent: bool) -> Result<Self, Box<Problem>> {
        // Both guards rely on one write that replaces a key.
        let can_guard = node.cluster_has(Feature::StagedImports);
        // Release 0.5 takes an import with any such header.
        let Ok(key) = parse_idempotency_key(headers, None) else { return Ok(Self::Unrecorded("bad-key")) };
        if let Some(key) = key {
            if !can_guard {
                return Ok(Self::Unrecorded("upgrade"));
            }
            let key = node
                .callers_idempotency_key(&key)
                .map_err(|error| request_error_to_problem(&error, RequestKind::Write, &node.status().cluster()))?;
            let request_key = key.for_part(&[u8::from(if_absent)]);
            return Ok(Self::Records(LineRecords {
                request_key,
                hashes: BTreeMap::new(),
                gap: Arc::default(),
                has_earlier_gap: false,
            }));
        }
        let is_resent = can_guard && !if_absent && !asks_for_revisions(headers);
        let Some(since) = headers.get(header::IMPORT_SINCE).filter(|_| is_resent) else { return Ok(Self::None) };
        let by_slot = serde_json::from_slice(since.as_bytes()).map_err(|error| {
            ErrorCode::BadParameter.with_detail(format!("the header {} is malformed: {error}", header::IMPORT_SINCE))
        })?;
        Ok(Self::Since(ShardRevisions { by_slot, doubts: Arc::default() }))
    }

    /// Asks whether earlier imports have stored keys without a record. This must precede the import's own writes.
    pub(super) async fn find_earlier_gap(&mut self, node: &Node, timeout: Duration) {
        let Self::Records(records) = self else { return };
        match node.has_unrecorded_parts(&records.request_key, deadline_for_shard(timeout)).await {
            Ok(has_gap) => records.has_earlier_gap = has_gap,
            Err(error) => tracing::debug!(%error, "an import cannot tell whether an earlier one lacked records"),
        }
    }

    pub(super) fn is_active(&self) -> bool {
        matches!(self, Self::Records(_) | Self::Since(_))
    }

    /// Returns the value of [`header::IMPORT_UNRECORDED`], if the response needs it.
    pub(super) fn why_unrecorded(&self) -> Option<&'static str> {
        match self {
            Self::Unrecorded(why) => Some(*why),
            Self::Records(records) if records.has_earlier_gap => Some("earlier"),
            Self::Records(records) => records.gap.initialized().then_some("no-room"),
            Self::None | Self::Since(_) => None,
        }
    }

    pub(super) fn doubts(&self) -> Option<ImportDoubts> {
        if let Self::Since(revisions) = self { Some(revisions.doubts.lock().clone()) } else { None }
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

    /// Notes that keys are about to be stored without a record. All their writes wait for the one note.
    pub(super) async fn note_gap(&self, node: &Node, deadline: Instant) {
        let note = async {
            let deadline = deadline_for_shard(deadline.saturating_duration_since(Instant::now()));
            if let Err(error) = node.note_unrecorded_parts(&self.request_key, deadline).await {
                tracing::debug!(%error, "a repeat of an import will not learn that it lacked records");
            }
        };
        self.gap.get_or_init(|| note).await;
    }
}

impl ShardRevisions {
    /// Returns whether a resent line may replace `key`, and notes a doubt about that.
    ///
    /// In doubt, a present key stays and a missing one is stored: the user can correct either with one command.
    pub(super) fn may_replace(&self, key: &Key, KeyRevisions { present, known, bound }: KeyRevisions) -> bool {
        let since = self.by_slot.range(..=Slot::for_key(key).number()).next_back().and_then(|(_, it)| *it);
        let (may_replace, is_in_doubt) = match since {
            Some(since) if 0 < present => (present <= since, false),
            // What has come and gone may have been a miss lease.
            Some(since) => (known <= since, since < bound),
            None if 0 < present => (false, true),
            None => (true, 0 < bound),
        };
        if is_in_doubt {
            let mut doubts = self.doubts.lock();
            let names = if may_replace { &mut doubts.stored } else { &mut doubts.kept };
            if names.len() < DOUBTED_KEYS_MAX {
                names.push(describe_key(key));
            }
        }
        may_replace
    }
}

fn describe_key(key: &Key) -> String {
    let bytes = key.as_bytes();
    let name = String::from_utf8_lossy(&bytes[..bytes.len().min(DOUBTED_KEY_BYTES_MAX)]);
    if key.db() == Database::ZERO { name.into_owned() } else { format!("{name} (db {})", key.db()) }
}

pub(super) fn asks_for_revisions(headers: &HeaderMap) -> bool {
    headers.get(header::IMPORT_SINCE).is_some_and(|value| value.as_bytes() == b"now")
}

/// Returns the present [`ShardRevisions`] as the value of a header.
pub(super) async fn read_revisions(node: &Node, timeout: Duration) -> HeaderValue {
    let (node, deadline) = (node.with_full_rights(), deadline_for_shard(timeout));
    let mut reads = Vec::new();
    for slot in first_slots_of_ranges(&node) {
        reads.push(read_revision(&node, slot, deadline));
    }
    let revisions = BTreeMap::from_iter(join_all(reads).await);
    let text = serde_json::to_string(&revisions).expect("numbers become JSON");
    HeaderValue::try_from(text).expect("it is printable")
}

/// Leaves at least half of `timeout` to the import itself.
fn deadline_for_shard(timeout: Duration) -> Instant {
    Instant::now() + SHARD_WAIT_MAX.min(timeout / 2)
}

fn first_slots_of_ranges(node: &Node) -> Vec<Slot> {
    let shard_of = node.commands().slot_to_shard_fn();
    let mut slots = Vec::from_iter((0..Slot::COUNT).filter_map(Slot::new));
    slots.dedup_by_key(|slot| shard_of(*slot));
    slots
}

async fn read_revision(node: &Node, slot: Slot, deadline: Instant) -> (u16, Option<u64>) {
    let mut calls = vec![RedisCall::bytes_of_prefix(slot, Database::ZERO, b"")];
    let read = node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await;
    (slot.number(), read.ok().map(|response| response.header.applied.0))
}
