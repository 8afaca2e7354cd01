//! Reading lists.

use crate::commands::args::{NOT_AN_INTEGER, SYNTAX_ERROR, integer, positions};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::list::List;

pub(crate) const LLEN: Operation = Operation {
    name: "LLEN",
    words: "key",
    summary: "Returns the length of a list.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            Ok(Output::count(view.find::<List>(&key)?.map_or(0, |list| list.len())))
        }))
    }),
};

pub(crate) const LINDEX: Operation = Operation {
    name: "LINDEX",
    words: "key index",
    summary: "Returns a list element by index; -1 is the last.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, at) = (args.key()?, args.integer()?);
        Ok(Box::new(move |view| {
            let list = view.find::<List>(&key)?;
            let item = list.and_then(|list| list.get(list.place(at)?));
            Ok(item.map_or(Output::Nil, |item| Output::Bytes(item.to_bytes())))
        }))
    }),
};

pub(crate) const LRANGE: Operation = Operation {
    name: "LRANGE",
    words: "key start stop",
    summary: "Returns the list elements in an inclusive index range; -1 is the last.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, first, last) = (args.key()?, args.integer()?, args.integer()?);
        Ok(Box::new(move |view| {
            let (list, mut room) = (view.find::<List>(&key)?, view.room());
            let items =
                list.into_iter().flat_map(|list| list.range(positions(first, last, list.len())));
            let items =
                items.map(|it| room.take(Output::Bytes(it.to_bytes()), "ask for fewer items"));
            Ok(Output::List(items.collect::<Result<_, Failure>>()?))
        }))
    }),
};

pub(crate) const LPOS: Operation = Operation {
    name: "LPOS",
    words: "key item [RANK rank] [COUNT count] [MAXLEN length]",
    summary: "Returns the indexes of matching list elements.",
    category: Category::List,
    keys: Keys::FIRST,
    cost: Cost::KEYS.searching(),
    run: Run::Read(|args| {
        let (key, wanted) = (args.key()?, args.value()?);
        let (mut rank, mut count, mut looked_max) = (1, None, 0);
        while let Some(option) = args.option() {
            if args.left() == 0 {
                return Err(SYNTAX_ERROR);
            }
            let number = integer(args.bytes()?);
            let positive = |negative: &'static str| -> Result<usize, Failure> {
                let number = number.and_then(|number| usize::try_from(number).ok());
                number.ok_or_else(|| negative.into())
            };
            match option.as_str() {
                "RANK" => rank = number.filter(|it| *it != i64::MIN).ok_or(NOT_AN_INTEGER)?,
                "COUNT" => count = Some(positive("COUNT can't be negative")?),
                "MAXLEN" => looked_max = positive("MAXLEN can't be negative")?,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if rank == 0 {
            return Err("RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list".into());
        }
        let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
        let all = |max: usize| if max == 0 { usize::MAX } else { max };
        Ok(Box::new(move |view| {
            let (mut visits, mut skipped, mut found) = (view.visits(), skipped, Vec::new());
            let list = view.find::<List>(&key)?;
            let items = list.into_iter().flat_map(|list| list.from(rank < 0));
            for (at, item) in items.take(all(looked_max)) {
                visits.take(1)?;
                if item.bytes() != wanted.as_bytes() {
                    continue;
                }
                if 0 < skipped {
                    skipped -= 1;
                    continue;
                }
                found.push(Output::count(at));
                if found.len() == all(count.unwrap_or(1)) {
                    break;
                }
            }
            Ok(match count {
                Some(_) => Output::List(found),
                None => found.pop().unwrap_or(Output::Nil),
            })
        }))
    }),
};
