//! `TTL` and its family: reading a key's deadline.

use steadfast_codec::types::LogTime;

use crate::commands::args::Args;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Read, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;

/// There is no such key.
const ABSENT: i64 = -2;
/// The key lives for ever.
const FOR_EVER: i64 = -1;

pub(crate) const TTL: Operation = Operation {
    name: "TTL",
    words: "key",
    summary: "Returns a key's TTL in seconds: -1 if none, -2 if the key is missing.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Read(|args| ttl(args, |deadline, now| rounded(deadline - now))),
};

pub(crate) const PTTL: Operation = Operation {
    name: "PTTL",
    summary: "Like TTL, in milliseconds.",
    run: Run::Read(|args| ttl(args, |deadline, now| deadline - now)),
    ..TTL
};

pub(crate) const EXPIRETIME: Operation = Operation {
    name: "EXPIRETIME",
    words: "key",
    summary: "Returns a key's expiry as a Unix time in seconds: -1 if none, -2 if missing.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| ttl(args, |deadline, _now| rounded(deadline))),
};

pub(crate) const PEXPIRETIME: Operation = Operation {
    name: "PEXPIRETIME",
    summary: "Like EXPIRETIME, in milliseconds.",
    run: Run::Read(|args| ttl(args, |deadline, _now| deadline)),
    ..EXPIRETIME
};

fn ttl(args: &mut Args<'_>, show: fn(i64, i64) -> i64) -> Result<Read, Failure> {
    let key = args.key()?;
    Ok(Box::new(move |view| {
        let ms = |time: LogTime| i64::try_from(time.0).unwrap_or(i64::MAX);
        Ok(Output::Integer(match view.get(&key).map(|stored| stored.deadline()) {
            None => ABSENT,
            Some(None) => FOR_EVER,
            Some(Some(deadline)) => show(ms(deadline), ms(view.now())),
        }))
    }))
}

/// Turns milliseconds into seconds, as Redis does.
fn rounded(ms: i64) -> i64 {
    ms.saturating_add(500) / 1_000
}
