//! Deleting keys, by name or by prefix.

use crate::command::call::Output;
use crate::command::{CommandResult, Condition};
use crate::data::keyspace::Edit;
use crate::data::{Keys, Operation, Run};
use crate::limits;
use crate::types::Key;

/// Removes a key.
pub fn delete(edit: &mut Edit<'_>, key: &Key, condition: Condition) -> CommandResult {
    match edit.check(key, condition) {
        Ok(()) => CommandResult::Deleted { existed: edit.remove(key) },
        Err(current) => CommandResult::ConditionFailed { current },
    }
}

/// Sent to each shard repeatedly until no key is left, because no entry may stall a shard. The number of keys per entry
/// is an argument, so that replicas of different releases agree.
pub const DELPREFIX: Operation = Operation {
    name: "DELPREFIX",
    words: "prefix count",
    summary: "Deletes a limited number of a shard's keys by prefix. Returns the count and whether more may remain.",
    keys: Keys::NONE,
    run: Run::Write(|args| {
        let prefix = args.bytes()?.clone();
        let count = usize::try_from(args.integer()?).unwrap_or(0).clamp(1, limits::SCAN_VISITS_MAX);
        Ok(Box::new(move |edit| {
            let (keys, more) = edit.keys(&prefix, count, limits::SCAN_VISITS_MAX);
            let deleted = keys.iter().filter(|key| edit.remove(key)).count();
            let deleted = i64::try_from(deleted).expect("a bounded count");
            Ok(Output::List(vec![Output::Integer(deleted), Output::Integer(more.into())]))
        }))
    }),
};

/// Deletes several keys.
pub const DEL: Operation = Operation {
    name: "DEL",
    words: "key [key ...]",
    summary: "Deletes keys and returns the number deleted.",
    keys: Keys::ALL,
    run: Run::Write(|args| {
        let keys = args.keys()?;
        Ok(Box::new(move |edit| {
            let deleted = keys.iter().filter(|key| edit.remove(key)).count();
            Ok(Output::Integer(i64::try_from(deleted).expect("a bounded count")))
        }))
    }),
};

/// An alias: deletion never blocks other commands here.
pub const UNLINK: Operation = Operation { name: "UNLINK", ..DEL };
