//! Existence and types of keys.

use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::permissions::Category;

pub(crate) const EXISTS: Operation = Operation {
    name: "EXISTS",
    words: "key [key ...]",
    summary: "Returns how many of the keys exist. A repeated key counts each time.",
    category: Category::Keyspace,
    keys: Keys::ALL,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Read(|args| {
        let keys = args.keys()?;
        Ok(Box::new(move |view| {
            let there = keys.iter().filter(|key| view.get(key).is_some()).count();
            Ok(Output::Integer(i64::try_from(there).expect("a bounded count")))
        }))
    }),
};

/// Counts all keys.
pub const DBSIZE: Operation = Operation {
    name: "DBSIZE",
    words: "",
    summary: "Returns the number of keys.",
    category: Category::Keyspace,
    keys: Keys::NONE,
    cost: Cost::KEYS,
    run: Run::Read(|_args| {
        Ok(Box::new(|view| Ok(Output::Integer(i64::try_from(view.len()).unwrap_or(i64::MAX)))))
    }),
};

/// An alias.
pub const TOUCH: Operation = Operation { name: "TOUCH", cost: Cost::KEYS, ..EXISTS };

/// Returns a random key. The caller supplies the random number, because replicas must agree.
pub const RANDOMKEY: Operation = Operation {
    name: "RANDOMKEY",
    words: "number",
    summary: "Returns a random key.",
    category: Category::Keyspace,
    keys: Keys::NONE,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let number = args.integer()?.cast_unsigned();
        Ok(Box::new(move |view| {
            let key = view.any(number).map(|stored| stored.to_key().into_bytes());
            Ok(key.map_or(Output::Nil, Output::Bytes))
        }))
    }),
};

pub(crate) const TYPE: Operation = Operation {
    name: "TYPE",
    words: "key",
    summary: "Returns a key's type: string, hash, list, set, zset, stream, MBbloom-- (Bloom filter) or none.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS,
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            let of = view.get(&key).map_or("none", |stored| stored.kind().name());
            Ok(Output::Status(of.into()))
        }))
    }),
};
