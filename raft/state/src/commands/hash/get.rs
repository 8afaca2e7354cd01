//! Reading hashes.

use steadfast_codec::types::Key;

use super::Seen;
use crate::commands::args::Args;
use crate::commands::cost::Cost;
use crate::commands::scan::Names;
use crate::commands::{Keys, Operation, Read, Run, scan};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::View;
use crate::permissions::Category;
use crate::values::map::Pair;
use crate::values::sequence::Item;

const INSTEAD: &str = "read it in parts with HSCAN";

pub(crate) const HGET: Operation = Operation {
    name: "HGET",
    words: "key field",
    summary: "Returns the value of a hash field.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.value_reply(),
    run: Run::Read(|args| {
        let (key, field) = (args.key()?, args.value()?);
        Ok(Box::new(move |view| {
            let hash = Seen::find(view, &key)?;
            Ok(value(hash.and_then(|hash| hash.get(field.as_bytes()))))
        }))
    }),
};

pub(crate) const HMGET: Operation = Operation {
    name: "HMGET",
    words: "key field [field ...]",
    summary: "Returns the values of multiple hash fields.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS,
    run: Run::Read(|args| {
        let (key, fields) = (args.key()?, args.values()?);
        Ok(Box::new(move |view| {
            let (hash, mut room) = (Seen::find(view, &key)?, view.room());
            let values = fields.iter().map(|field| {
                let found = value(hash.and_then(|hash| hash.get(field.as_bytes())));
                room.take(found, "ask for fewer fields at once")
            });
            Ok(Output::List(values.collect::<Result<_, _>>()?))
        }))
    }),
};

pub(crate) const HGETALL: Operation = Operation {
    name: "HGETALL",
    words: "key",
    summary: "Returns all fields and values of a hash.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            let (hash, mut room) = (Seen::find(view, &key)?, view.room());
            let pairs =
                hash.into_iter().flat_map(|hash| hash.iter()).map(|Pair { name, value }| {
                    let name = room.take(Output::Bytes(name.to_bytes()), INSTEAD)?;
                    Ok((name, room.take(Output::Bytes(value.to_bytes()), INSTEAD)?))
                });
            Ok(Output::Map(pairs.collect::<Result<_, Failure>>()?))
        }))
    }),
};

pub(crate) const HKEYS: Operation = Operation {
    name: "HKEYS",
    words: "key",
    summary: "Returns all field names of a hash.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| all(args, |pair| pair.name)),
};

pub(crate) const HVALS: Operation = Operation {
    name: "HVALS",
    words: "key",
    summary: "Returns all values of a hash.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| all(args, |pair| pair.value)),
};

pub(crate) const HLEN: Operation = Operation {
    name: "HLEN",
    words: "key",
    summary: "Returns the number of fields in a hash.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| Ok(Output::count(Seen::find(view, &key)?.map_or(0, Seen::count)))))
    }),
};

pub(crate) const HEXISTS: Operation = Operation {
    name: "HEXISTS",
    summary: "Returns whether a hash has a field.",
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, field) = (args.key()?, args.value()?);
        Ok(Box::new(move |view| {
            let hash = Seen::find(view, &key)?;
            let exists = hash.is_some_and(|hash| hash.get(field.as_bytes()).is_some());
            Ok(Output::Integer(exists.into()))
        }))
    }),
    ..HGET
};

pub(crate) const HSTRLEN: Operation = Operation {
    name: "HSTRLEN",
    summary: "Returns the length of a hash field's value.",
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, field) = (args.key()?, args.value()?);
        Ok(Box::new(move |view| {
            let hash = Seen::find(view, &key)?;
            let value = hash.and_then(|hash| hash.get(field.as_bytes()));
            Ok(Output::count(value.map_or(0, Item::len)))
        }))
    }),
    ..HGET
};

pub(crate) const HRANDFIELD: Operation = Operation {
    name: "HRANDFIELD",
    words: "key [count [WITHVALUES]]",
    summary: "Returns random fields of a hash. A negative count allows duplicates.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::UNBOUNDED,
    run: Run::Read(|args| {
        scan::random(args, "WITHVALUES", names, |pair| Output::Bytes(pair.value.to_bytes()))
    }),
};

pub(crate) const HSCAN: Operation = Operation {
    name: "HSCAN",
    words: scan::WORDS,
    summary: "Iterates over a hash. The cursor starts and ends at 0.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        scan::scan(args, names, |pair| Some(Output::Bytes(pair.value.to_bytes())))
    }),
};

fn names<'a>(view: &'a View<'_>, key: &Key) -> Result<Option<Names<'a>>, Failure> {
    Ok(Seen::find(view, key)?.map(Names::Fields))
}

fn value(value: Option<Item<'_>>) -> Output {
    value.map_or(Output::Nil, |value| Output::Bytes(value.to_bytes()))
}

fn all(args: &mut Args<'_>, part: for<'a> fn(Pair<'a>) -> Item<'a>) -> Result<Read, Failure> {
    let key = args.key()?;
    Ok(Box::new(move |view| {
        let (hash, mut room) = (Seen::find(view, &key)?, view.room());
        let pairs = hash.into_iter().flat_map(|hash| hash.iter());
        let parts = pairs.map(|pair| room.take(Output::Bytes(part(pair).to_bytes()), INSTEAD));
        Ok(Output::List(parts.collect::<Result<_, _>>()?))
    }))
}
