//! Creating Bloom filters, and adding to them.
//!
//! Commands that add are [`Run::Copy`]: a short item may allocate a whole block.

use steadfast_codec::types::{Key, Value};

use super::get::NOT_FOUND;
use crate::commands::args::{Args, SYNTAX_ERROR, integer};
use crate::commands::cost::Cost;
use crate::commands::number::float;
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::bloom::{
    Bloom, CAPACITY_MAX, EXPANSION_MAX, HASHES_MAX, Header, address, is_record,
};

pub(crate) const BF_RESERVE: Operation = Operation {
    name: "BF.RESERVE",
    words: "key error_rate capacity [EXPANSION expansion] [NONSCALING]",
    summary: "Creates an empty Bloom filter.",
    category: Category::Bloom,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, hashes, capacity) = (args.key()?, hashes(args)?, capacity(args)?);
        let (mut factor, mut scales) = (None, true);
        while let Some(option) = args.option() {
            match option.as_str() {
                "EXPANSION" => factor = Some(expansion(args)?),
                "NONSCALING" => scales = false,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let expansion = match (scales, factor) {
            (true, _) => factor.unwrap_or(Header::DEFAULT.expansion),
            (false, None | Some(0)) => 0,
            (false, Some(_)) => return Err("Nonscaling filters cannot expand".into()),
        };
        let header = Header { capacity, expansion, hashes, items: 0 };
        Ok(Box::new(move |edit| {
            let is_new = edit.update(&key, |filter: &mut Bloom| Ok(filter.create(header)))?;
            if is_new { Ok(Output::Done) } else { Err("item exists".into()) }
        }))
    }),
};

pub(crate) const BF_ADD: Operation = Operation {
    name: "BF.ADD",
    words: "key item",
    summary: "Adds an item to a Bloom filter and returns whether it is new.",
    category: Category::Bloom,
    keys: Keys::FIRST,
    cost: Cost::KEYS.short_reply(),
    run: Run::Copy(|args| {
        let (key, item) = (args.key()?, args.value()?);
        Ok(Box::new(move |edit| {
            edit.update(&key, |filter: &mut Bloom| {
                filter.create(Header::DEFAULT);
                Ok(Output::Integer(filter.add(item.as_bytes())?.into()))
            })
        }))
    }),
};

pub(crate) const BF_MADD: Operation = Operation {
    name: "BF.MADD",
    words: "key item [item ...]",
    summary: "Adds items to a Bloom filter and returns whether each is new.",
    category: Category::Bloom,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Copy(|args| Ok(add_all(args.key()?, Some(Header::DEFAULT), args.values()?))),
};

pub(crate) const BF_INSERT: Operation = Operation {
    name: "BF.INSERT",
    words: "key [CAPACITY capacity] [ERROR error_rate] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item [item ...]",
    summary: "Like BF.MADD, but creates a missing filter with these parameters.",
    run: Run::Copy(|args| {
        let key = args.key()?;
        let (mut header, mut creates, mut scales) = (Header::DEFAULT, true, true);
        loop {
            match args.option().ok_or_else(|| args.wrong_number())?.as_str() {
                "CAPACITY" => header.capacity = capacity(args)?,
                "ERROR" => header.hashes = hashes(args)?,
                "EXPANSION" => header.expansion = expansion(args)?,
                "NOCREATE" => creates = false,
                "NONSCALING" => scales = false,
                "ITEMS" => break,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if !scales {
            header.expansion = 0;
        }
        Ok(add_all(key, creates.then_some(header), args.values()?))
    }),
    ..BF_MADD
};

pub(crate) const BF_LOAD: Operation = Operation {
    name: "BF.LOAD",
    summary: "Restores a Bloom filter from the output of ITEMS, in order.",
    run: Run::Write(|args| {
        let (key, records) = (args.key()?, args.values()?);
        if !records.iter().all(|record| is_record(record.as_bytes())) {
            return Err("an item is not part of a Bloom filter, as ITEMS returns them".into());
        }
        Ok(Box::new(move |edit| {
            edit.update(&key, |filter: &mut Bloom| {
                if filter.records().is_empty() && address(records[0].as_bytes()) != 0 {
                    return Err(NOT_FOUND.into());
                }
                records.iter().for_each(|record| filter.put(record.as_bytes()));
                Ok(Output::Done)
            })
        }))
    }),
    ..BF_MADD
};

/// Adds items until the filter is full; the reply then ends with the error. `new` is for a missing filter.
fn add_all(key: Key, new: Option<Header>, items: Vec<Value>) -> Write {
    Box::new(move |edit| {
        edit.update(&key, |filter: &mut Bloom| {
            if filter.records().is_empty() {
                filter.create(new.ok_or(NOT_FOUND)?);
            }
            let mut replies = Vec::new();
            let added = items.iter().try_for_each(|item| {
                filter.add(item.as_bytes()).map(|new| replies.push(Output::Integer(new.into())))
            });
            // Not `Failed`: the items before it stay.
            replies.extend(added.err().map(|full| Output::Error(full.to_string())));
            Ok(Output::List(replies))
        })
    })
}

/// Takes an error rate, and returns how often 1 must be halved to reach it. Halving is exact; a logarithm is not.
fn hashes(args: &mut Args<'_>) -> Result<u8, Failure> {
    let rate = float(args.bytes()?).or(Err("bad error rate"))?;
    if rate <= 0.0 || 1.0 <= rate {
        return Err("error rate must be in the range (0.000000, 1.000000)".into());
    }
    let is_enough = |hashes: &u8| 1.0 <= rate * (1_u64 << hashes) as f64;
    // As in Redis, no rate is above a quarter.
    Ok((2..HASHES_MAX).find(is_enough).unwrap_or(HASHES_MAX))
}

fn capacity(args: &mut Args<'_>) -> Result<u64, Failure> {
    match u64::try_from(integer(args.bytes()?).ok_or("bad capacity")?) {
        Ok(capacity @ 1..=CAPACITY_MAX) => Ok(capacity),
        _ => Err(format!("capacity must be in the range [1, {CAPACITY_MAX}]").into()),
    }
}

fn expansion(args: &mut Args<'_>) -> Result<u16, Failure> {
    let word = args.bytes().or(Err("no expansion"))?;
    match u16::try_from(integer(word).ok_or("bad expansion")?) {
        Ok(expansion @ ..=EXPANSION_MAX) => Ok(expansion),
        _ => Err(format!("expansion must be in the range [0, {EXPANSION_MAX}]").into()),
    }
}
