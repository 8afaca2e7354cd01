//! Reading Bloom filters.

use steadfast_codec::types::Value;

use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;
use crate::values::bloom::Bloom;

pub(super) const NOT_FOUND: &str = "not found";

/// The fields of `BF.INFO`: the option that selects each, and its label.
const FIELDS: [(&str, &str); 5] = [
    ("CAPACITY", "Capacity"),
    ("SIZE", "Size"),
    ("FILTERS", "Number of filters"),
    ("ITEMS", "Number of items inserted"),
    ("EXPANSION", "Expansion rate"),
];

pub(crate) const BF_EXISTS: CommandSpec = CommandSpec {
    name: "BF.EXISTS",
    synopsis: "key item",
    summary: "Returns 1 if an item was probably added to a Bloom filter, and 0 if it certainly was not.",
    category: AclCategory::Bloom,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, item) = (args.next_key()?, args.next_value()?);
        args.read(|view| Ok(exists_reply(view.get_typed::<Bloom>(&key)?, &item)))
    }),
};

pub(crate) const BF_MEXISTS: CommandSpec = CommandSpec {
    name: "BF.MEXISTS",
    synopsis: "key item [item ...]",
    summary: "Like BF.EXISTS, for multiple items.",
    handler: CommandHandler::Read(|args| {
        let (key, items) = (args.next_key()?, args.remaining_values()?);
        args.read(|view| {
            let filter = view.get_typed::<Bloom>(&key)?;
            Ok(RedisReply::List(items.iter().map(|item| exists_reply(filter, item)).collect()))
        })
    }),
    ..BF_EXISTS
};

pub(crate) const BF_CARD: CommandSpec = CommandSpec {
    name: "BF.CARD",
    synopsis: "key",
    summary: "Returns the number of unique items added to a Bloom filter.",
    category: AclCategory::Bloom,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| Ok(integer_reply(view.get_typed::<Bloom>(&key)?.map_or(0, |filter| filter.header().items))))
    }),
};

pub(crate) const BF_INFO: CommandSpec = CommandSpec {
    name: "BF.INFO",
    synopsis: "key [CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION]",
    summary: "Returns a Bloom filter's capacity, allocated bytes, sub-filters, items and expansion rate, or one of them.",
    category: AclCategory::Bloom,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        let field = args.next_word_uppercased().map(|option| FIELDS.iter().position(|it| it.0 == option));
        let field = field.map(|at| at.ok_or("Invalid information value")).transpose()?;
        args.read(|view| {
            let filter = view.get_typed::<Bloom>(&key)?.ok_or(NOT_FOUND)?;
            let header = filter.header();
            let values = [
                integer_reply(header.total_capacity()),
                integer_reply(filter.records().bytes()),
                integer_reply(header.layers().count() as u64),
                integer_reply(header.items),
                if header.expansion == 0 { RedisReply::Nil } else { integer_reply(header.expansion.into()) },
            ];
            let labels = FIELDS.iter().map(|(_, label)| RedisReply::Status((*label).into()));
            Ok(match field {
                Some(at) => RedisReply::List(vec![values[at].clone()]),
                None => RedisReply::Map(labels.zip(values).collect()),
            })
        })
    }),
};

fn exists_reply(filter: Option<&Bloom>, item: &Value) -> RedisReply {
    RedisReply::Integer(filter.is_some_and(|filter| filter.contains(item.as_bytes())).into())
}

fn integer_reply(number: u64) -> RedisReply {
    RedisReply::Integer(number.cast_signed())
}
