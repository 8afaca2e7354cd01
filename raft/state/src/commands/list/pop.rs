//! Taking items from the ends of lists.

use steadfast_codec::types::Key;

use crate::commands::args::{Args, SYNTAX_ERROR, integer, wait_timeout};
use crate::commands::cost::Cost;
use crate::commands::key::expire::set_deadline;
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::Edit;
use crate::keyspace::stored::Stored;
use crate::permissions::Category;
use crate::values::list::{End, List};

pub(crate) const LPOP: Operation = Operation {
    name: "LPOP",
    words: "key [count]",
    summary: "Removes and returns the first elements of a list.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::POP.value_reply(),
    run: Run::Write(|args| pop(args, End::Left)),
};

pub(crate) const RPOP: Operation = Operation {
    name: "RPOP",
    summary: "Removes and returns the last elements of a list.",
    run: Run::Write(|args| pop(args, End::Right)),
    ..LPOP
};

pub(crate) const LMPOP: Operation = Operation {
    name: "LMPOP",
    words: "numkeys key [key ...] LEFT|RIGHT [COUNT count]",
    summary: "Pops elements from the first non-empty list, and returns its key and the elements.",
    category: Category::List,
    keys: Keys::COUNTED,
    cost: Cost::KEYS,
    run: Run::Write(pop_several),
};

pub(crate) const BLPOP: Operation = Operation {
    name: "BLPOP",
    words: "key [key ...] timeout",
    summary: "Pops the head of the first non-empty list, and returns its key and the element. Blocks for up to timeout seconds; 0 means forever.",
    category: Category::List,
    keys: Keys::ALL_BUT_LAST,
    cost: Cost::ARGUMENTS,
    run: Run::Write(|args| pop_one(args, End::Left)),
};

pub(crate) const BRPOP: Operation = Operation {
    name: "BRPOP",
    summary: "Like BLPOP, from the tail.",
    run: Run::Write(|args| pop_one(args, End::Right)),
    ..BLPOP
};

pub(crate) const BLMPOP: Operation = Operation {
    name: "BLMPOP",
    words: "timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]",
    summary: "Blocking variant of LMPOP.",
    category: Category::List,
    keys: Keys::COUNTED_BY_SECOND,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let timeout = args.bytes()?;
        let pop = pop_several(args)?;
        wait_timeout(timeout)?;
        Ok(pop)
    }),
};

pub(crate) const LMOVE: Operation = Operation {
    name: "LMOVE",
    words: "source destination LEFT|RIGHT LEFT|RIGHT",
    summary: "Pops an element from one list, pushes it to another, and returns it.",
    category: Category::List,
    keys: Keys::TWO,
    cost: Cost::ARGUMENTS.value_reply(),
    run: Run::Write(move_between),
};

pub(crate) const BLMOVE: Operation = Operation {
    name: "BLMOVE",
    words: "source destination LEFT|RIGHT LEFT|RIGHT timeout",
    summary: "Blocking variant of LMOVE.",
    cost: Cost::ARGUMENTS,
    run: Run::Write(|args| {
        let moves = move_between(args)?;
        wait_timeout(args.bytes()?)?;
        Ok(moves)
    }),
    ..LMOVE
};

pub(crate) const RPOPLPUSH: Operation = Operation {
    name: "RPOPLPUSH",
    words: "source destination",
    summary: "Moves the tail of one list to the head of another, and returns it.",
    category: Category::List,
    keys: Keys::TWO,
    cost: Cost::ARGUMENTS.value_reply(),
    run: Run::Write(move_to_front),
};

pub(crate) const BRPOPLPUSH: Operation = Operation {
    name: "BRPOPLPUSH",
    words: "source destination timeout",
    summary: "Blocking variant of RPOPLPUSH.",
    cost: Cost::ARGUMENTS,
    run: Run::Write(|args| {
        let moves = move_to_front(args)?;
        wait_timeout(args.bytes()?)?;
        Ok(moves)
    }),
    ..RPOPLPUSH
};

/// Parses an optional `COUNT` and its number.
pub fn count(args: &mut Args<'_>) -> Result<usize, Failure> {
    match args.option().as_deref() {
        None => Ok(1),
        Some("COUNT") if 0 < args.left() => {
            let count = integer(args.bytes()?).and_then(|count| usize::try_from(count).ok());
            let count = count.filter(|count| 0 < *count);
            let count = count.ok_or("count should be greater than 0")?;
            if args.left() == 0 { Ok(count) } else { Err(SYNTAX_ERROR) }
        }
        Some(_) => Err(SYNTAX_ERROR),
    }
}

fn pop(args: &mut Args<'_>, end: End) -> Result<Write, Failure> {
    let (key, count) = (args.key()?, args.count()?);
    Ok(Box::new(move |edit| {
        if edit.find::<List>(&key)?.is_none() {
            return Ok(Output::Nil);
        }
        let items = take(edit, &key, end, count.unwrap_or(1))?;
        Ok(match count {
            Some(_) => Output::List(items),
            None => items.into_iter().next().unwrap_or(Output::Nil),
        })
    }))
}

fn pop_several(args: &mut Args<'_>) -> Result<Write, Failure> {
    let none = "numkeys should be greater than 0";
    let keys = args.counted_keys(none.into(), none.into(), SYNTAX_ERROR)?;
    args.expect_behind(&keys)?;
    let end = End::parse(args)?;
    let count = count(args)?;
    Ok(Box::new(move |edit| {
        let Some(key) = edit.first::<List>(&keys)? else { return Ok(Output::Nil) };
        let items = take(edit, key, end, count)?;
        Ok(Output::List(vec![key.into(), Output::List(items)]))
    }))
}

fn pop_one(args: &mut Args<'_>, end: End) -> Result<Write, Failure> {
    let keys = args.awaited_keys()?;
    Ok(Box::new(move |edit| {
        let Some(key) = edit.first::<List>(&keys)? else { return Ok(Output::Nil) };
        let item = take(edit, key, end, 1)?;
        Ok(Output::List([key.into()].into_iter().chain(item).collect()))
    }))
}

/// Pops up to this many items from an end of an existing list, outermost first.
fn take(edit: &mut Edit<'_>, key: &Key, end: End, count: usize) -> Result<Vec<Output>, Failure> {
    let mut room = edit.room();
    edit.by(if end == End::Left { "LPOP" } else { "RPOP" }).update(key, |list: &mut List| {
        let taken = list.at_end(end, count);
        let items = list.range(taken.clone());
        let items = items.map(|it| room.take(Output::Bytes(it.to_bytes()), "take fewer at once"));
        let mut items = items.collect::<Result<Vec<_>, _>>()?;
        if end == End::Right {
            items.reverse();
        }
        list.remove(taken);
        Ok(items)
    })
}

fn move_between(args: &mut Args<'_>) -> Result<Write, Failure> {
    let (from, to) = (args.key()?, args.key()?);
    let (first, second) = (End::parse(args)?, End::parse(args)?);
    Ok(Box::new(move |edit| move_item(edit, (&from, first), (&to, second))))
}

fn move_to_front(args: &mut Args<'_>) -> Result<Write, Failure> {
    let (from, to) = (args.key()?, args.key()?);
    Ok(Box::new(move |edit| move_item(edit, (&from, End::Right), (&to, End::Left))))
}

fn move_item(
    edit: &mut Edit<'_>,
    (from, first): (&Key, End),
    (to, second): (&Key, End),
) -> Result<Output, Failure> {
    if edit.find::<List>(from)?.is_none() {
        return Ok(Output::Nil);
    }
    let is_only_item = edit.find::<List>(to)?.is_some_and(|list| from == to && list.len() == 1);
    let deadline = edit.get(to).and_then(Stored::deadline);
    let Some(Output::Bytes(item)) = take(edit, from, first, 1)?.pop() else {
        return Ok(Output::Nil);
    };
    edit.by(if second == End::Left { "LPUSH" } else { "RPUSH" }).update(
        to,
        |list: &mut List| {
            list.put(second, &item);
            Ok(())
        },
    )?;
    // The key was gone for a moment, and its time to live with it.
    if is_only_item && edit.get(to).and_then(Stored::deadline) != deadline {
        set_deadline(edit, to, deadline);
    }
    Ok(Output::Bytes(item))
}
