//! Moving and copying what is under a key. Both keys are in one slot.

use steadfast_codec::types::Key;

use crate::commands::args::{SYNTAX_ERROR, database};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::Edit;
use crate::permissions::Category;

pub(crate) const RENAME: Operation = Operation {
    name: "RENAME",
    words: "key newkey",
    summary: "Renames a key, overwriting the destination.",
    category: Category::Keyspace,
    keys: Keys::TWO,
    cost: Cost::KEYS.short_reply(),
    run: Run::Write(|args| {
        let (from, to) = (args.key()?, args.key()?);
        Ok(Box::new(move |edit| rename(edit, &from, &to, true).map(|_moved| Output::Done)))
    }),
};

pub(crate) const RENAMENX: Operation = Operation {
    name: "RENAMENX",
    summary: "Renames a key only if the destination does not exist.",
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (from, to) = (args.key()?, args.key()?);
        Ok(Box::new(move |edit| Ok(Output::Integer(rename(edit, &from, &to, false)?.into()))))
    }),
    ..RENAME
};

pub(crate) const COPY: Operation = Operation {
    name: "COPY",
    words: "source destination [DB 0] [REPLACE]",
    summary: "Copies a key. Overwrites the destination only with REPLACE.",
    category: Category::Keyspace,
    keys: Keys::TWO,
    cost: Cost::KEYS,
    run: Run::Copy(|args| {
        let (from, to) = (args.key()?, args.key()?);
        let mut replace = false;
        while let Some(option) = args.option() {
            match &*option {
                "REPLACE" => replace = true,
                "DB" if 0 < args.left() => database(args.bytes()?)?,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if from == to {
            return Err(Failure::invalid("source and destination objects are the same"));
        }
        Ok(Box::new(move |edit| {
            let copied = (replace || edit.get(&to).is_none()) && copy(edit, &from, &to);
            Ok(Output::Integer(copied.into()))
        }))
    }),
};

fn rename(edit: &mut Edit<'_>, from: &Key, to: &Key, replace: bool) -> Result<bool, Failure> {
    if edit.get(from).is_none() {
        return Err("no such key".into());
    }
    if !replace && edit.get(to).is_some() {
        return Ok(false);
    }
    if from != to {
        copy(edit, from, to);
        edit.remove(from);
    }
    Ok(true)
}

/// Copies a value with its deadline. Returns whether there was one.
fn copy(edit: &mut Edit<'_>, from: &Key, to: &Key) -> bool {
    let Some(stored) = edit.get(from) else { return false };
    let (content, deadline) = (stored.content(), stored.deadline());
    edit.put_content(to, content, deadline);
    true
}
