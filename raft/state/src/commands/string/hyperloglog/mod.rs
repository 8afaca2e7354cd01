//! HyperLogLog: estimates the number of distinct elements, in a string of at most 12 KiB.

use steadfast_codec::types::Key;

use self::sketch::Sketch;
use super::replace;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::View;
use crate::permissions::Category;

mod sketch;

/// Most sketches in a union: the shard does nothing else meanwhile.
const UNION_KEYS_MAX: usize = 4_096;

pub(crate) const PFADD: Operation = Operation {
    name: "PFADD",
    words: "key [element ...]",
    summary: "Adds elements to a HyperLogLog and returns whether it changed.",
    category: Category::HyperLogLog,
    keys: Keys::FIRST,
    cost: Cost::SKETCH.short_reply(),
    run: Run::Write(|args| {
        let key = args.key()?;
        let elements = if args.left() == 0 { Vec::new() } else { args.values()? };
        Ok(Box::new(move |edit| {
            let stored = find(&edit.view(), &key)?;
            let mut changed = stored.is_none();
            let mut sketch = stored.unwrap_or_default();
            for element in &elements {
                changed |= sketch.add(element.as_bytes());
            }
            if changed {
                replace(edit, &key, sketch.encode())?;
            }
            Ok(Output::Integer(changed.into()))
        }))
    }),
};

/// Estimates a cardinality. Unlike Redis it does not cache the result in the value, so it is a plain read.
pub(crate) const PFCOUNT: Operation = Operation {
    name: "PFCOUNT",
    words: "key [key ...]",
    summary: "Estimates the number of distinct elements in the union of HyperLogLogs.",
    category: Category::HyperLogLog,
    keys: Keys::ALL,
    cost: Cost::SKETCHES.searching(),
    run: Run::Read(|args| {
        let keys = args.keys()?;
        Ok(Box::new(move |view| Ok(Output::Integer(union(view, &keys)?.estimate()))))
    }),
};

pub(crate) const PFMERGE: Operation = Operation {
    name: "PFMERGE",
    words: "destkey [sourcekey ...]",
    summary: "Merges HyperLogLogs into the first one.",
    category: Category::HyperLogLog,
    keys: Keys::ALL,
    cost: Cost::SKETCHES,
    run: Run::Write(|args| {
        let keys = args.keys()?;
        Ok(Box::new(move |edit| {
            let merged = union(&edit.view(), &keys)?;
            replace(edit, &keys[0], merged.encode())?;
            Ok(Output::Done)
        }))
    }),
};

fn find(view: &View<'_>, key: &Key) -> Result<Option<Sketch>, Failure> {
    view.string(key)?.map(|stored| Sketch::decode(stored.value_bytes())).transpose()
}

/// Returns the union of the sketches under `keys`. A missing key counts as empty.
fn union(view: &View<'_>, keys: &[Key]) -> Result<Sketch, Failure> {
    if UNION_KEYS_MAX < keys.len() {
        return Err(Failure::limit(format!("a union takes at most {UNION_KEYS_MAX} keys")));
    }
    let mut union = find(view, &keys[0])?.unwrap_or_default();
    for key in &keys[1..] {
        union.merge(&find(view, key)?.unwrap_or_default());
    }
    Ok(union)
}
