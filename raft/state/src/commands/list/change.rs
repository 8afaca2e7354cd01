//! Changing lists elsewhere than at their ends.

use crate::commands::args::{SYNTAX_ERROR, positions};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::permissions::Category;
use crate::values::list::List;

pub(crate) const LSET: Operation = Operation {
    name: "LSET",
    words: "key index item",
    summary: "Sets a list element by index; -1 is the last.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, at, item) = (args.key()?, args.integer()?, args.value()?);
        Ok(Box::new(move |edit| {
            if edit.find::<List>(&key)?.is_none() {
                return Err("no such key".into());
            }
            edit.update(&key, |list: &mut List| {
                let at = list.place(at).ok_or("index out of range")?;
                list.replace(at, item.as_bytes());
                Ok(Output::Done)
            })
        }))
    }),
};

pub(crate) const LINSERT: Operation = Operation {
    name: "LINSERT",
    words: "key BEFORE|AFTER pivot item",
    summary: "Inserts an element before or after a pivot. Returns the list's length, or -1 if the pivot is missing.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let key = args.key()?;
        let behind = match args.option().as_deref() {
            Some("BEFORE") => 0,
            Some("AFTER") => 1,
            Some(_) => return Err(SYNTAX_ERROR),
            None => return Err(args.wrong_number()),
        };
        let (pivot, item) = (args.value()?, args.value()?);
        Ok(Box::new(move |edit| {
            let mut visits = edit.visits();
            let Some(list) = edit.find::<List>(&key)? else { return Ok(Output::Integer(0)) };
            let mut found = None;
            for (at, other) in list.iter().enumerate() {
                visits.take(1)?;
                if other.bytes() == pivot.as_bytes() {
                    found = Some(at + behind);
                    break;
                }
            }
            let Some(at) = found else { return Ok(Output::Integer(-1)) };
            edit.update(&key, |list: &mut List| {
                list.insert(at, item.as_bytes());
                Ok(Output::count(list.len()))
            })
        }))
    }),
};

pub(crate) const LREM: Operation = Operation {
    name: "LREM",
    words: "key count item",
    summary: "Removes up to count matching elements from a list: from the tail if negative, all if 0. Returns the number removed.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, count, item) = (args.key()?, args.integer()?, args.value()?);
        Ok(Box::new(move |edit| {
            let mut visits = edit.visits();
            let Some(list) = edit.find::<List>(&key)? else { return Ok(Output::Integer(0)) };
            let most = if count == 0 { u64::MAX } else { count.unsigned_abs() };
            let mut found = Vec::new();
            for (at, other) in list.from(count < 0) {
                if found.len() as u64 == most {
                    break;
                }
                visits.take(1)?;
                if other.bytes() == item.as_bytes() {
                    found.push(at);
                }
            }
            // Back to front, so that the other indexes stay valid.
            found.sort_unstable();
            edit.update(&key, |list: &mut List| {
                found.iter().rev().for_each(|at| list.remove(*at..at + 1));
                Ok(Output::count(found.len()))
            })
        }))
    }),
};

pub(crate) const LTRIM: Operation = Operation {
    name: "LTRIM",
    words: "key start stop",
    summary: "Trims a list to an inclusive index range; -1 is the last.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, first, last) = (args.key()?, args.integer()?, args.integer()?);
        Ok(Box::new(move |edit| {
            edit.update(&key, |list: &mut List| {
                let kept = positions(first, last, list.len());
                let len = list.len();
                list.remove(kept.end..len);
                list.remove(0..kept.start);
                Ok(Output::Done)
            })
        }))
    }),
};
