//! HyperLogLog: estimates the number of distinct elements, in a string of at most 12 KiB.

use steadfast_codec::types::Key;

use self::sketch::HyperLogLog;
use super::replace_keep_ttl;
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::permissions::AclCategory;

mod sketch;

/// Returns all registers of a string that is a HyperLogLog, however it encodes them.
pub(crate) fn registers_of(value: &[u8]) -> Option<Vec<u8>> {
    HyperLogLog::decode(value).ok().map(HyperLogLog::into_dense)
}

/// Most HyperLogLogs in a union: the shard does nothing else meanwhile.
const UNION_KEYS_MAX: usize = 4_096;

pub(crate) const PFADD: CommandSpec = CommandSpec {
    name: "PFADD",
    synopsis: "key [element ...]",
    summary: "Adds elements to a HyperLogLog and returns whether it changed.",
    category: AclCategory::HyperLogLog,
    keys: KeySpec::FIRST,
    cost: CommandCost::SKETCH.short_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        let elements = if args.remaining() == 0 { Vec::new() } else { args.remaining_values()? };
        args.write(|edit| {
            let stored = find_sketch(&edit.read_view().without_notes(), &key)?;
            let mut changed = stored.is_none();
            let mut sketch = stored.unwrap_or_default();
            for element in &elements {
                changed |= sketch.add(element.as_bytes());
            }
            if changed {
                replace_keep_ttl(edit, &key, sketch.encode())?;
            }
            Ok(RedisReply::Integer(changed.into()))
        })
    }),
};

/// Estimates a cardinality. Unlike Redis it does not cache the result in the value, so it is a plain read.
pub(crate) const PFCOUNT: CommandSpec = CommandSpec {
    name: "PFCOUNT",
    synopsis: "key [key ...]",
    summary: "Estimates the number of distinct elements in the union of HyperLogLogs.",
    category: AclCategory::HyperLogLog,
    keys: KeySpec::ALL,
    cost: CommandCost::SKETCHES.with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        let keys = args.remaining_keys()?;
        args.read(|view| Ok(RedisReply::Integer(union_sketches(view, &keys)?.estimate())))
    }),
};

pub(crate) const PFMERGE: CommandSpec = CommandSpec {
    name: "PFMERGE",
    synopsis: "destkey [sourcekey ...]",
    summary: "Merges HyperLogLogs into the first one.",
    category: AclCategory::HyperLogLog,
    keys: KeySpec::ALL,
    cost: CommandCost::SKETCHES,
    handler: CommandHandler::Write(|args| {
        let keys = args.remaining_keys()?;
        args.write(|edit| {
            let merged = union_sketches(&edit.read_view(), &keys)?;
            replace_keep_ttl(edit, &keys[0], merged.encode())?;
            Ok(RedisReply::Done)
        })
    }),
};

fn find_sketch(view: &KeyspaceReadView<'_>, key: &Key) -> Result<Option<HyperLogLog>, Failure> {
    view.get_string(key)?.map(|stored| HyperLogLog::decode(stored.value_bytes())).transpose()
}

/// Returns the union of the sketches under `keys`. A missing key counts as empty.
fn union_sketches(view: &KeyspaceReadView<'_>, keys: &[Key]) -> Result<HyperLogLog, Failure> {
    if UNION_KEYS_MAX < keys.len() {
        return Err(Failure::limit_exceeded(format!("a union takes at most {UNION_KEYS_MAX} keys")));
    }
    let mut union = find_sketch(view, &keys[0])?.unwrap_or_default();
    for key in &keys[1..] {
        union.merge(&find_sketch(view, key)?.unwrap_or_default());
    }
    Ok(union)
}
