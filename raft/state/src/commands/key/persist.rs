//! `PERSIST`: removing a TTL.

use super::expire::set_deadline;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::permissions::Category;

pub(crate) const PERSIST: Operation = Operation {
    name: "PERSIST",
    words: "key",
    summary: "Removes a key's TTL.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::STRINGS.short_reply(),
    run: Run::Write(|args| {
        let key = args.key()?;
        Ok(Box::new(move |edit| {
            let expires = edit.get(&key).is_some_and(|stored| stored.deadline().is_some());
            if expires {
                set_deadline(edit, &key, None);
            }
            Ok(Output::Integer(expires.into()))
        }))
    }),
};
