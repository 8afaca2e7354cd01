//! Reading lists.

use crate::commands::args::{NOT_AN_INTEGER, SYNTAX_ERROR, parse_integer, resolve_index_range};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::values::list::List;
use crate::values::range::ItemForm;

pub(crate) const LLEN: CommandSpec = CommandSpec {
    name: "LLEN",
    synopsis: "key",
    summary: "Returns the length of a list.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| Ok(RedisReply::from_count(view.get_typed::<List>(&key)?.map_or(0, |list| list.len()))))
    }),
};

pub(crate) const LINDEX: CommandSpec = CommandSpec {
    name: "LINDEX",
    synopsis: "key index",
    summary: "Returns a list element by index; -1 is the last.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, at) = (args.next_key()?, args.next_integer()?);
        args.read(|view| {
            let list = view.get_typed::<List>(&key)?;
            let item = list.as_ref().and_then(|list| list.get(list.resolve_index(at)?));
            Ok(item.map_or(RedisReply::Nil, |item| RedisReply::Bytes(item.to_bytes())))
        })
    }),
};

pub(crate) const LRANGE: CommandSpec = CommandSpec {
    name: "LRANGE",
    synopsis: "key start stop",
    summary: "Returns the list elements in an inclusive index range; -1 is the last.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, first, last) = (args.next_key()?, args.next_integer()?, args.next_integer()?);
        args.read(|view| {
            let (list, mut room) = (view.get_typed::<List>(&key)?, view.reply_budget());
            let indexes = list.as_ref().map_or(0..0, |list| resolve_index_range(first, last, list.len()));
            if view.defer_items(&key, indexes.clone(), false, ItemForm::Element) {
                return Ok(RedisReply::List(Vec::new()));
            }
            let items = list.iter().flat_map(|list| list.range(indexes.clone()));
            let items = items.map(|it| room.charge_reply(RedisReply::Bytes(it.to_bytes()), "ask for fewer items"));
            Ok(RedisReply::List(items.collect::<Result<_, Failure>>()?))
        })
    }),
};

pub(crate) const LPOS: CommandSpec = CommandSpec {
    name: "LPOS",
    synopsis: "key item [RANK rank] [COUNT count] [MAXLEN length]",
    summary: "Returns the indexes of matching list elements.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        let (key, wanted) = (args.next_key()?, args.next_value()?);
        let (mut rank, mut count, mut looked_max) = (1, None, 0);
        while let Some(option) = args.next_word_uppercased() {
            if args.remaining() == 0 {
                return Err(SYNTAX_ERROR);
            }
            let number = parse_integer(args.next_bytes()?);
            let positive = |negative: &'static str| -> Result<usize, Failure> {
                let number = number.and_then(|number| usize::try_from(number).ok());
                number.ok_or_else(|| negative.into())
            };
            match option.as_str() {
                "RANK" if number == Some(i64::MIN) => return Err("value is out of range: RANK is too low".into()),
                "RANK" => rank = number.ok_or(NOT_AN_INTEGER)?,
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
        args.read(|view| {
            let (mut visits, mut skipped, mut found) = (view.visit_budget(), skipped, Vec::new());
            let (list, mut room) = (view.get_typed::<List>(&key)?, view.reply_budget());
            let items = list.iter().flat_map(|list| list.iter_indexed(rank < 0));
            for (at, item) in items.take(all(looked_max)) {
                visits.charge(1)?;
                if item.bytes() != wanted.as_bytes() {
                    continue;
                }
                if 0 < skipped {
                    skipped -= 1;
                    continue;
                }
                let index = RedisReply::from_count(at);
                found.push(if room.weighs_items() { room.charge_reply(index, "give a lower COUNT")? } else { index });
                if found.len() == all(count.unwrap_or(1)) {
                    break;
                }
            }
            Ok(match count {
                Some(_) => RedisReply::List(found),
                None => found.pop().unwrap_or(RedisReply::Nil),
            })
        })
    }),
};
