//! `GETDEL`: read and delete.

use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::permissions::Category;

pub(crate) const GETDEL: Operation = Operation {
    name: "GETDEL",
    words: "key",
    summary: "Returns a value and deletes its key.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.value_reply(),
    run: Run::Write(|args| {
        let key = args.key()?;
        Ok(Box::new(move |edit| {
            let value = edit.string(&key)?.map(|stored| stored.value().into_bytes());
            edit.remove(&key);
            Ok(value.map_or(Output::Nil, Output::Bytes))
        }))
    }),
};
