//! Leases on cache misses, so that only one of many clients fetches the value.
//!
//! ```text
//!   MISSLEASE k 10000 -> 41      no such key: the holder stores it if its version is still 41
//!   MISSLEASE k 10000 -> -9800   another client holds the lease, for this many ms
//!   DEL k                        ends it, and what was fetched before is refused
//! ```

use steadfast_codec::limits;
use steadfast_codec::types::{Key, LogTime, TtlMs};

use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::keyspace::KeyspaceWriteView;
use crate::keyspace::stored::StoredKeyValue;
use crate::permissions::AclCategory;
use crate::rules::Rule;

pub const MISSLEASE: CommandSpec = CommandSpec {
    name: "MISSLEASE",
    synopsis: "key milliseconds",
    summary: "Grants one client a lease to fill a missing key. Returns the version to write with, minus the time left on another client's lease, or nil if the key exists.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        let ms = u64::try_from(args.next_integer()?).unwrap_or(0);
        if !(1..=limits::LEASE_MS_MAX).contains(&ms) {
            return Err("a lease lasts between 1 ms and an hour".into());
        }
        args.write(|edit| {
            if edit.get(&key).is_some() {
                return Ok(RedisReply::Nil);
            }
            if let Some(deadline) = edit.miss_lease(&key).and_then(StoredKeyValue::deadline) {
                return Ok(RedisReply::Integer(-(deadline.0 - edit.now().0).cast_signed()));
            }
            let deadline = edit.deadline_after(TtlMs(ms));
            Ok(RedisReply::Integer(edit.grant_miss_lease(&key, deadline).0.cast_signed()))
        })
    }),
};

/// Revokes the lease on a missing key that is given a deadline in the past, since that is a way to delete a key.
pub(crate) fn revoke_lease_if_past(edit: &mut KeyspaceWriteView<'_>, key: &Key, deadline: Option<LogTime>) {
    let is_past = deadline.is_some_and(|deadline| deadline <= edit.now());
    if is_past && edit.follows(Rule::PastDeadlineRevokesLease) && edit.miss_lease(key).is_some() {
        edit.remove(key);
    }
}

/// Revokes the lease on a key that an update, such as `SET XX`, has not found. The update's sender has newer data than
/// the lease's holder may have fetched.
pub(crate) fn revoke_lease_for_missed_update(edit: &mut KeyspaceWriteView<'_>, key: &Key) {
    if edit.follows(Rule::MissedUpdateRevokesLease) && edit.miss_lease(key).is_some() {
        edit.remove(key);
    }
}
