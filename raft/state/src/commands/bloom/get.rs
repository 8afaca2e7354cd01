//! Reading Bloom filters.

use steadfast_codec::types::Value;

use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::permissions::Category;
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

pub(crate) const BF_EXISTS: Operation = Operation {
    name: "BF.EXISTS",
    words: "key item",
    summary: "Returns 1 if an item was probably added to a Bloom filter, and 0 if it certainly was not.",
    category: Category::Bloom,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, item) = (args.key()?, args.value()?);
        Ok(Box::new(move |view| Ok(exists(view.find(&key)?, &item))))
    }),
};

pub(crate) const BF_MEXISTS: Operation = Operation {
    name: "BF.MEXISTS",
    words: "key item [item ...]",
    summary: "Like BF.EXISTS, for multiple items.",
    run: Run::Read(|args| {
        let (key, items) = (args.key()?, args.values()?);
        Ok(Box::new(move |view| {
            let filter = view.find(&key)?;
            Ok(Output::List(items.iter().map(|item| exists(filter, item)).collect()))
        }))
    }),
    ..BF_EXISTS
};

pub(crate) const BF_CARD: Operation = Operation {
    name: "BF.CARD",
    words: "key",
    summary: "Returns the number of unique items added to a Bloom filter.",
    category: Category::Bloom,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            Ok(number(view.find::<Bloom>(&key)?.map_or(0, |filter| filter.header().items)))
        }))
    }),
};

pub(crate) const BF_INFO: Operation = Operation {
    name: "BF.INFO",
    words: "key [CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION]",
    summary: "Returns a Bloom filter's capacity, allocated bytes, sub-filters, items and expansion rate, or one of them.",
    category: Category::Bloom,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let key = args.key()?;
        let field = args.option().map(|option| FIELDS.iter().position(|it| it.0 == option));
        let field = field.map(|at| at.ok_or("Invalid information value")).transpose()?;
        Ok(Box::new(move |view| {
            let filter = view.find::<Bloom>(&key)?.ok_or(NOT_FOUND)?;
            let header = filter.header();
            let values = [
                number(header.total_capacity()),
                number(filter.records().bytes()),
                number(header.layers().count() as u64),
                number(header.items),
                if header.expansion == 0 { Output::Nil } else { number(header.expansion.into()) },
            ];
            let labels = FIELDS.iter().map(|(_, label)| Output::Status((*label).into()));
            Ok(match field {
                Some(at) => Output::List(vec![values[at].clone()]),
                None => Output::Map(labels.zip(values).collect()),
            })
        }))
    }),
};

fn exists(filter: Option<&Bloom>, item: &Value) -> Output {
    Output::Integer(filter.is_some_and(|filter| filter.contains(item.as_bytes())).into())
}

fn number(number: u64) -> Output {
    Output::Integer(number.cast_signed())
}
