//! `INCR` and its family: numbers, stored as their decimal text.

use steadfast_codec::types::Key;

use super::increment::increment;
use super::replace;
use crate::commands::args::NOT_AN_INTEGER;
use crate::commands::cost::Cost;
use crate::commands::number::{long_float, sum};
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::entry::increment::{Increment, IncrementError, TtlPolicy};
use crate::keyspace::stored::Plain;
use crate::permissions::Category;

pub(crate) const INCR: Operation = Operation {
    name: "INCR",
    words: "key",
    summary: "Increments an integer by one.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| Ok(add(args.key()?, 1))),
};

pub(crate) const DECR: Operation = Operation {
    name: "DECR",
    words: "key",
    summary: "Decrements an integer by one.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| Ok(add(args.key()?, -1))),
};

pub(crate) const INCRBY: Operation = Operation {
    name: "INCRBY",
    words: "key increment",
    summary: "Increments an integer.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| Ok(add(args.key()?, args.integer()?))),
};

pub(crate) const DECRBY: Operation = Operation {
    name: "DECRBY",
    words: "key decrement",
    summary: "Decrements an integer.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, by) = (args.key()?, args.integer()?);
        Ok(add(key, by.checked_neg().ok_or("decrement would overflow")?))
    }),
};

pub(crate) const INCRBYFLOAT: Operation = Operation {
    name: "INCRBYFLOAT",
    words: "key increment",
    summary: "Increments a floating-point number.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, by) = (args.key()?, args.bytes()?.clone());
        long_float(&by)?;
        Ok(Box::new(move |edit| {
            let before = edit.string(&key)?.map_or(&b"0"[..], Plain::value_bytes);
            let text = sum(before, &by)?.into_bytes();
            replace(edit, &key, text.clone())?;
            Ok(Output::Bytes(text.into()))
        }))
    }),
};

fn add(key: Key, by: i64) -> Write {
    let asked = Increment { key, by, initial: 0, min: None, max: None, life: TtlPolicy::Kept };
    Box::new(move |edit| match increment(edit, &asked) {
        Ok(sum) => Ok(Output::Integer(sum.value)),
        // Redis tells a key of another type from a string that is no number.
        Err(IncrementError::NotANumber) => edit.string(&asked.key).and(Err(NOT_AN_INTEGER)),
        Err(IncrementError::Overflow { .. } | IncrementError::PastBound { .. }) => {
            Err("increment or decrement would overflow".into())
        }
    })
}
