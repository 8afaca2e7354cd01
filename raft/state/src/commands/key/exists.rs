//! Existence and types of keys.

use steadfast_codec::types::{Key, ValueMetadata};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::commands::cost::CommandCost;
use crate::commands::hash::HashReadView;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, KeySplit};
use crate::entry::call::RedisReply;
use crate::keyspace::KeyspaceReadView;
use crate::permissions::AclCategory;
use crate::rules::Rule;

pub(crate) const EXISTS: CommandSpec = CommandSpec {
    name: "EXISTS",
    synopsis: "key [key ...]",
    summary: "Returns how many of the keys exist. A repeated key counts each time.",
    category: AclCategory::Keyspace,
    keys: KeySpec::ALL.split(KeySplit::Sum),
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        let keys = args.remaining_keys()?;
        args.read(|view| {
            let there = keys.iter().filter(|key| view.get(key).is_some()).count();
            Ok(RedisReply::Integer(i64::try_from(there).expect("a bounded count")))
        })
    }),
};

/// Returns a number that changes whenever one of its keys does. Reads across shards compare it before and after.
pub const KEYVERSION: CommandSpec = CommandSpec {
    name: "KEYVERSION",
    summary: "Returns a number that changes whenever one of the keys does, even if it comes and goes.",
    keys: KeySpec::ALL,
    handler: CommandHandler::Read(|args| {
        let keys = args.remaining_keys()?;
        args.read(|view| {
            let version = keys.iter().fold(0, |hash, key| {
                let state = view.stored_keyspace().last_revision(key).0 << 1 | u64::from(view.get(key).is_some());
                xxh3_64_with_seed(&state.to_le_bytes(), hash ^ unrevised_state(view, key))
            });
            Ok(RedisReply::Integer(version.cast_signed()))
        })
    }),
    ..EXISTS
};

/// Hashes what reads can see of a key, and what can change without a new revision: fields that have expired and are
/// still stored, the deadline and marks that memcached's commands set, and whether a client's lease to fill the missing
/// key has run out.
fn unrevised_state(view: &KeyspaceReadView<'_>, key: &Key) -> u64 {
    let stored = view.get(key).or_else(|| view.stored_keyspace().unexpired_miss_lease(key));
    let Some(stored) = stored.filter(|_| view.follows(Rule::UnrevisedChangesAreSeen)) else { return 0 };
    let hash = HashReadView::find(view, key).ok().flatten();
    let expired_fields = hash.map_or(0, |hash| (hash.stored_fields().len() - hash.live_count()) as u64);
    let ValueMetadata { flags, is_stale, is_claimed, .. } =
        stored.as_string().map(|it| it.metadata()).unwrap_or_default();
    let deadline = stored.deadline().map_or(u64::MAX, |it| it.0);
    let parts = [expired_fields, deadline, flags.into(), is_stale.into(), is_claimed.into()];
    xxh3_64(parts.map(u64::to_le_bytes).as_flattened())
}

/// Counts the keys of a database.
pub const DBSIZE: CommandSpec = CommandSpec {
    name: "DBSIZE",
    synopsis: "",
    summary: "Returns the number of keys.",
    category: AclCategory::Keyspace,
    keys: KeySpec::NONE,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let db = args.db();
        args.read(|view| {
            let is_old = !view.follows(Rule::OnlyListedKeysCount);
            Ok(RedisReply::from_count(if is_old { view.len(db) } else { view.stored_keyspace().count_keys(db).0 }))
        })
    }),
};

/// An alias of `EXISTS`.
pub(crate) const TOUCH: CommandSpec = CommandSpec { name: "TOUCH", cost: CommandCost::KEYS, ..EXISTS };

/// Returns a random key. The caller supplies the random number, because replicas must agree.
pub const RANDOMKEY: CommandSpec = CommandSpec {
    name: "RANDOMKEY",
    synopsis: "number",
    summary: "Returns a random key.",
    category: AclCategory::Keyspace,
    keys: KeySpec::NONE,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (db, number) = (args.db(), args.next_integer()?.cast_unsigned());
        args.read(|view| {
            let key = view.random_key(db, number).map(|stored| stored.to_key().into_bytes());
            Ok(key.map_or(RedisReply::Nil, RedisReply::Bytes))
        })
    }),
};

pub(crate) const TYPE: CommandSpec = CommandSpec {
    name: "TYPE",
    synopsis: "key",
    summary: "Returns a key's type: string, hash, list, set, zset, stream, MBbloom-- (Bloom filter) or none.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS,
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| {
            let of = view.get(&key).map_or("none", |stored| stored.kind().name());
            Ok(RedisReply::Status(of.into()))
        })
    }),
};
