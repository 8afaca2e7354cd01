//! Commands about all keys: `SCAN`, `KEYS`, `DBSIZE`, `FLUSHALL`, and those about the keys of a slot.

use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::{Database, Slot};
use steadfast_codec::{SlotSet, limits};
use steadfast_service::Node;
use steadfast_service::keys::all_keys::{DeletePrefixError, PrefixDeletion};
use steadfast_service::keys::cursors::ScanCursorError;
use steadfast_service::keys::sequences::ListedSequentialKeys;
use steadfast_state::commands::glob::{glob_matches, literal_prefix};
use steadfast_state::commands::key::keyspace::{KeyScanArgs, check_flush_args};
use steadfast_state::commands::key::rename::parse_swapped;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};
use tokio::time::{Instant, timeout};

use crate::resp::command::{ConnectionCommandContext, RespHandlerResult};
use crate::resp::port::RedisPortState;
use crate::resp::question::ClientQuestion;
use crate::resp::reply::{count_reply, read_error_reply, request_error_reply, text_reply};

/// Most keys that `KEYS` collects and sorts, and their bytes. More are [streamed](crate::resp::stream).
const KEYS_MAX: usize = 100_000;
const KEYS_BYTES_MAX: usize = limits::REPLY_BYTES_MAX;
/// How long a flush that has deleted nothing waits for the other nodes to hear of it. No cache is stale if they do not.
const EMPTY_FLUSH_WAIT_MAX: Duration = Duration::from_millis(100);

pub(super) async fn count_keys(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let port = &it.session.port;
    port.sync_groups().await?;
    let keys = port.node.keys().count_keys(it.session.db, port.deadline()).await;
    keys.map(count_reply).map_err(|error| read_error_reply(&error))
}

pub(super) async fn random_key(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let key = it.session.login.node.keys().random_key(it.session.db, it.session.port.deadline()).await;
    Ok(key.map_err(|error| read_error_reply(&error))?.map_or(RedisReply::Nil, RedisReply::Bytes))
}

pub(super) async fn flush(db: Option<Database>, it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    check_flush_args(it.args)?;
    let port = &it.session.port;
    port.sync_groups().await?;
    if flush_keys(port, PrefixDeletion::new(db, Bytes::new())).await? == 0 {
        let db = db.map(Database::number);
        port.tracking.report_empty_flush(db);
        let question = ClientQuestion::EmptyFlush { db };
        let _answers = timeout(EMPTY_FLUSH_WAIT_MAX, port.ask_peers::<()>(&question)).await;
    }
    Ok(RedisReply::Done)
}

pub(super) async fn swap_databases(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let port = &it.session.port;
    let dbs = parse_swapped([&it.args[0], &it.args[1]])?;
    if !port.node.commands().allows_cross_slot() {
        return Err("SWAPDB is not allowed in cluster mode".into());
    }
    let deadline = begin_long_write(port).await?;
    let swapped = it.session.login.node.keys().swap_databases(dbs, deadline).await;
    let reply = swapped.map_err(|error| request_error_reply(&error))?;
    reply.failure().cloned().map_or(Ok(RedisReply::Done), Err)
}

/// Returns the deadline of a write of all keys, once its shards can serve. The work may take long, but a shard without a
/// majority gets only the usual time: a write that waited on could delete what its client stores after giving up.
async fn begin_long_write(port: &RedisPortState) -> Result<Instant, Failure> {
    port.node.keys().wait_for_covered_shards(port.deadline()).await.map_err(|error| request_error_reply(&error))?;
    Ok(Instant::now() + limits::TIMEOUT_MAX)
}

/// Empties one database, or else all, and returns how many keys it has deleted. It does not check permissions.
pub(crate) async fn flush_keys(port: &RedisPortState, deletion: PrefixDeletion) -> Result<u64, Failure> {
    let deadline = begin_long_write(port).await?;
    port.node.keys().delete_prefix(deletion, deadline).await.map_err(|error| match error {
        DeletePrefixError::NotApplied(error) => request_error_reply(&error),
        DeletePrefixError::Interrupted(error) => {
            Failure::new(FailureKind::OutcomeUnknown, format!("{error}; the same command deletes the rest"))
        }
    })
}

pub(super) async fn scan(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (node, scan) = (&it.session.login.node, KeyScanArgs::parse(it.args)?);
    // The pattern's literal prefix bounds the search.
    let (keys, next) =
        match node.keys().scan(it.session.db, scan.cursor, literal_prefix(scan.pattern), scan.count).await {
            Ok(page) => page,
            Err(ScanCursorError::ReadFailed(error)) => return Err(request_error_reply(&error)),
            Err(error @ ScanCursorError::BadCursor) => {
                return Err(format!("invalid cursor: {error}; begin with 0").into());
            }
        };
    let keys = keys.into_iter().filter(|it| scan.selects(&it.key, it.kind)).map(|listed| RedisReply::Bytes(listed.key));
    Ok(RedisReply::List(vec![text_reply(&next.to_string()), RedisReply::List(keys.collect())]))
}

pub(super) async fn list_matching_keys(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.port.sync_groups().await?;
    let (node, pattern) = (&it.session.login.node, &it.args[0]);
    let (mut keys, mut bytes) = (Vec::new(), 0);
    let walked = for_each_key(node, it.session.db, literal_prefix(pattern), node.counted_slots(), |key| {
        if glob_matches(pattern, key) {
            bytes += key.len();
            keys.push(Bytes::copy_from_slice(key));
        }
        keys.len() <= KEYS_MAX && bytes <= KEYS_BYTES_MAX
    });
    if !walked.await? {
        return Err(Failure::reply_too_large("use SCAN"));
    }
    let mut skipped = Vec::new();
    if let Some(sequences) =
        ListedSequentialKeys::among(keys.iter().map(|key| &key[..])).filter(|_| !node.commands().has_one_shard())
    {
        let second_look = for_each_key(node, it.session.db, literal_prefix(pattern), node.counted_slots(), |key| {
            if sequences.has_skipped(key) && glob_matches(pattern, key) {
                skipped.push(Bytes::copy_from_slice(key));
            }
            true
        });
        second_look.await?;
    }
    keys.append(&mut skipped);
    Ok(sorted_keys_reply(keys))
}

pub(super) async fn count_in_slot(node: &Node, db: Database, slot: Slot) -> RespHandlerResult {
    let mut found = 0_u64;
    let walked = for_each_key(node, db, b"", node.counted_slots().within(&[slot..=slot]), |_| {
        found += 1;
        true
    });
    walked.await.map(|_| count_reply(found))
}

pub(super) async fn keys_in_slot(node: &Node, db: Database, slot: Slot, keys_max: usize) -> RespHandlerResult {
    let mut keys = Vec::new();
    let walked = for_each_key(node, db, b"", node.counted_slots().within(&[slot..=slot]), |key| {
        if keys.len() < keys_max {
            keys.push(Bytes::copy_from_slice(key));
        }
        keys.len() < keys_max
    });
    walked.await.map(|_| sorted_keys_reply(keys))
}

/// Calls `see` with each key in `slots` that has `prefix`, while it returns true. Returns whether it saw all.
async fn for_each_key(
    node: &Node,
    db: Database,
    prefix: &[u8],
    slots: SlotSet,
    mut see: impl FnMut(&[u8]) -> bool,
) -> Result<bool, Failure> {
    let mut walk = node.keys().iterate_keys(db, prefix, slots).map_err(|error| request_error_reply(&error))?;
    while walk.position().is_some() {
        let page = walk.next_keys(limits::PAGE_KEYS_MAX).await.map_err(|error| request_error_reply(&error))?;
        if !page.iter().all(|listed| see(&listed.key)) {
            return Ok(false);
        }
        // A page from a replica here may be read without a pause.
        tokio::task::yield_now().await;
    }
    Ok(true)
}

fn sorted_keys_reply(mut keys: Vec<Bytes>) -> RedisReply {
    // A stable sort merges the shards' ascending runs.
    keys.sort();
    RedisReply::List(keys.into_iter().map(RedisReply::Bytes).collect())
}
