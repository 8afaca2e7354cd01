//! Changing a part of a value.

use super::{extended, replace};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::limit;
use crate::permissions::Category;

pub(crate) const APPEND: Operation = Operation {
    name: "APPEND",
    words: "key value",
    summary: "Appends to a string and returns its length.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::KEYS.short_reply(),
    run: Run::Write(|args| {
        let (key, more) = (args.key()?, args.value()?);
        Ok(Box::new(move |edit| {
            let mut bytes = extended(edit, &key, 0)?;
            bytes.extend_from_slice(more.as_bytes());
            let len = i64::try_from(bytes.len()).expect("twice a value's bound");
            replace(edit, &key, bytes)?;
            Ok(Output::Integer(len))
        }))
    }),
};

pub(crate) const SETRANGE: Operation = Operation {
    name: "SETRANGE",
    words: "key offset value",
    summary: "Overwrites a string from an offset and returns its length.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::LONGEST_STRING.short_reply(),
    run: Run::Write(|args| {
        let (key, offset, part) = (args.key()?, args.integer()?, args.value()?);
        let start = usize::try_from(offset).map_err(|_negative| "offset is out of range")?;
        let end = start.checked_add(part.as_bytes().len()).ok_or(limit::STRING)?;
        Ok(Box::new(move |edit| {
            // An empty write does not extend the value.
            let len = if part.as_bytes().is_empty() { 0 } else { end };
            let mut bytes = extended(edit, &key, len)?;
            let total = i64::try_from(bytes.len()).expect("a value is bounded");
            if 0 < len {
                bytes[start..end].copy_from_slice(part.as_bytes());
                replace(edit, &key, bytes)?;
            }
            Ok(Output::Integer(total))
        }))
    }),
};
