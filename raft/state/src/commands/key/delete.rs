//! Deleting keys, by name or by prefix.

use steadfast_codec::limits;
use steadfast_codec::types::Release;

use crate::commands::args::SYNTAX_ERROR;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run, fit};
use crate::entry::call::Output;
use crate::permissions::Category;

/// Deletes a shard's keys by prefix. With `ALL`, more keys than `count` go in one step, without events. Without it, as
/// during an upgrade from 0.2, the call is repeated until none is left.
pub const DELPREFIX: Operation = Operation {
    name: "DELPREFIX",
    words: "prefix count [ALL]",
    summary: "Deletes a shard's keys by prefix. Returns the count and whether more may remain.",
    category: Category::Keyspace,
    keys: Keys::NONE,
    cost: Cost::UNBOUNDED,
    run: Run::Write(|args| {
        let prefix = args.bytes()?.clone();
        let count = usize::try_from(args.integer()?).unwrap_or(0).clamp(1, limits::SCAN_VISITS_MAX);
        let takes_all = match args.option().as_deref() {
            None => false,
            Some("ALL") => {
                args.since(Release::V0_3);
                true
            }
            Some(_) => return Err(SYNTAX_ERROR),
        };
        Ok(Box::new(move |edit| {
            // It declares no keys, so it could not be undone for the size of its reply.
            fit(Output::List(vec![Output::Integer(0); 2]), edit.room().bytes())?;
            let (keys, more) = edit.keys(&prefix, count, limits::SCAN_VISITS_MAX);
            let (deleted, more) = if more && takes_all {
                (edit.remove_prefix(&prefix), false)
            } else {
                (keys.iter().filter(|key| edit.remove(key)).count(), more)
            };
            Ok(Output::List(vec![Output::count(deleted), Output::Integer(more.into())]))
        }))
    }),
};

pub(crate) const DEL: Operation = Operation {
    name: "DEL",
    words: "key [key ...]",
    summary: "Deletes keys and returns the number deleted.",
    category: Category::Keyspace,
    keys: Keys::ALL,
    cost: Cost::ARGUMENTS.short_reply(),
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
