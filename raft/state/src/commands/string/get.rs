//! Reading values, whole or in part.

use bytes::Bytes;
use steadfast_codec::limits;

use super::range;
use crate::commands::args::Args;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Read, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::stored::Stored;
use crate::permissions::Category;

pub(crate) const GET: Operation = Operation {
    name: "GET",
    words: "key",
    summary: "Returns a value.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.value_reply(),
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            let value = view.string(&key)?.map(|stored| stored.value().into_bytes());
            Ok(value.map_or(Output::Nil, Output::Bytes))
        }))
    }),
};

pub(crate) const STRLEN: Operation = Operation {
    name: "STRLEN",
    words: "key",
    summary: "Returns the length of a string.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::KEYS.short_reply(),
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            let len = view.string(&key)?.map_or(0, |stored| stored.value_bytes().len());
            Ok(Output::Integer(i64::try_from(len).expect("a value is bounded")))
        }))
    }),
};

pub(crate) const GETRANGE: Operation = Operation {
    name: "GETRANGE",
    words: "key start end",
    summary: "Returns a substring by inclusive byte offsets.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(part),
};

/// Its old name.
pub const SUBSTR: Operation = Operation { name: "SUBSTR", ..GETRANGE };

fn part(args: &mut Args<'_>) -> Result<Read, Failure> {
    let (key, start, end) = (args.key()?, args.integer()?, args.integer()?);
    Ok(Box::new(move |view| {
        let value = view.string(&key)?.map(|it| it.value().into_bytes()).unwrap_or_default();
        let part = if end < start && start < 0 { 0..0 } else { range(start, end, value.len()) };
        Ok(Output::Bytes(value.slice(part)))
    }))
}

pub(crate) const MGET: Operation = Operation {
    name: "MGET",
    words: "key [key ...]",
    summary: "Returns the values of multiple keys; nil if missing or not a string.",
    category: Category::String,
    keys: Keys::ALL,
    cost: Cost::ARGUMENTS,
    run: Run::Read(|args| {
        let keys = args.keys()?;
        Ok(Box::new(move |view| {
            let mut room = limits::SCAN_PAGE_BYTES_MAX;
            let values = keys.iter().map(|key| {
                let value = view.get(key).and_then(Stored::plain);
                let value: Option<Bytes> = value.map(|it| it.value().into_bytes());
                let len = value.as_ref().map_or(0, Bytes::len);
                room = room
                    .checked_sub(len)
                    .ok_or_else(|| Failure::limit("the values are too large together"))?;
                Ok(value.map_or(Output::Nil, Output::Bytes))
            });
            Ok(Output::List(values.collect::<Result<_, Failure>>()?))
        }))
    }),
};
