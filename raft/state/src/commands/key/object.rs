//! A key's encoding and memory usage.

use crate::commands::args::{SYNTAX_ERROR, integer};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::keyspace::counted_bytes;
use crate::keyspace::stored::Stored;
use crate::permissions::Category;
use crate::values::collection::Collection;
use crate::values::map::{Map, Pair};

/// Longest value that Redis embeds in its object header.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Most items of a collection that it packs, and most bytes of each.
const PACKED_MAX: usize = 128;
const PACKED_BYTES_MAX: usize = 64;
/// Most members of an intset.
const NUMBERS_MAX: usize = 512;

pub(crate) const OBJECT: Operation = Operation {
    name: "OBJECT",
    words: "ENCODING|REFCOUNT key",
    summary: "Returns the encoding Redis would use, such as int, embstr, raw, listpack or hashtable.",
    category: Category::Keyspace,
    keys: Keys::SECOND,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let what =
            args.subcommand(&["ENCODING", "REFCOUNT", "IDLETIME", "FREQ"].map(|it| (it, "key")))?;
        let key = args.key()?;
        match what {
            "ENCODING" => {}
            "REFCOUNT" => {
                return Ok(Box::new(move |view| {
                    Ok(view.get(&key).map_or(Output::Nil, |_| Output::Integer(1)))
                }));
            }
            _idletime_or_freq => return Err("reads are not kept count of".into()),
        }
        Ok(Box::new(move |view| {
            let Some(stored) = view.get(&key) else { return Ok(Output::Nil) };
            Ok(Output::Bytes(encoding(stored).into()))
        }))
    }),
};

pub(crate) const MEMORY: Operation = Operation {
    name: "MEMORY",
    words: "USAGE key [SAMPLES count]",
    summary: "Returns the memory usage of a key in bytes.",
    category: Category::Keyspace,
    keys: Keys::SECOND,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        args.subcommand(&[("USAGE", "key [SAMPLES count]")])?;
        let key = args.key()?;
        while let Some(option) = args.option() {
            if option != "SAMPLES" || args.option_integer()? < 0 {
                return Err(SYNTAX_ERROR);
            }
        }
        Ok(Box::new(move |view| {
            let bytes = view.get(&key).map(|it| i64::try_from(counted_bytes(it)).expect("bounded"));
            Ok(bytes.map_or(Output::Nil, Output::Integer))
        }))
    }),
};

fn encoding(stored: &Stored) -> &'static str {
    let collection = match stored {
        Stored::Plain(plain) => {
            let value = plain.value_bytes();
            return match value.len() {
                _ if integer(value).is_some() => "int",
                ..=EMBEDDED_BYTES_MAX => "embstr",
                _ => "raw",
            };
        }
        Stored::Collected(collected) => &collected.collection,
    };
    let is_small = |pair: Pair<'_>| {
        pair.name.len() <= PACKED_BYTES_MAX && pair.value.len() <= PACKED_BYTES_MAX
    };
    let is_packed = |map: &Map| map.len() <= PACKED_MAX && map.iter().all(is_small);
    match collection {
        Collection::List(_) => "quicklist",
        Collection::Hash(hash) if is_packed(hash.fields()) => {
            if hash.ends().is_some() {
                "listpackex"
            } else {
                "listpack"
            }
        }
        Collection::Hash(_) => "hashtable",
        Collection::Set(set) => {
            let are_numbers = || set.iter().all(|it| integer(it.name.bytes()).is_some());
            if set.len() <= NUMBERS_MAX && are_numbers() { "intset" } else { "hashtable" }
        }
        Collection::SortedSet(set) if is_packed(set.by_name()) => "listpack",
        Collection::SortedSet(_) => "skiplist",
        Collection::Stream(_) => "stream",
        Collection::Bloom(_) => "raw",
    }
}
