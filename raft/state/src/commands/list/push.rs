//! Pushing items onto lists.

use crate::commands::args::Args;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::list::{End, List};

pub(crate) const LPUSH: Operation = Operation {
    name: "LPUSH",
    words: "key item [item ...]",
    summary: "Prepends elements to a list and returns its length.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| push(args, End::Left, true)),
};

pub(crate) const RPUSH: Operation = Operation {
    name: "RPUSH",
    summary: "Appends elements to a list and returns its length.",
    run: Run::Write(|args| push(args, End::Right, true)),
    ..LPUSH
};

pub(crate) const LPUSHX: Operation = Operation {
    name: "LPUSHX",
    summary: "Like LPUSH, but only if the list exists.",
    cost: Cost::KEYS,
    run: Run::Write(|args| push(args, End::Left, false)),
    ..LPUSH
};

pub(crate) const RPUSHX: Operation = Operation {
    name: "RPUSHX",
    summary: "Like RPUSH, but only if the list exists.",
    cost: Cost::KEYS,
    run: Run::Write(|args| push(args, End::Right, false)),
    ..RPUSH
};

fn push(args: &mut Args<'_>, end: End, creates: bool) -> Result<Write, Failure> {
    let (key, items) = (args.key()?, args.values()?);
    Ok(Box::new(move |edit| {
        if !creates && edit.find::<List>(&key)?.is_none() {
            return Ok(Output::Integer(0));
        }
        let len = edit.update(&key, |list: &mut List| {
            items.iter().for_each(|item| list.put(end, item.as_bytes()));
            Ok(list.len())
        });
        Ok(Output::count(len?))
    }))
}
