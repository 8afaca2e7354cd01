//! Creating Bloom filters, and adding to them.
//!
//! Commands that add are [`CommandHandler::Copy`]: a short item may allocate a whole block.

use steadfast_codec::types::Key;

use super::get::NOT_FOUND;
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::number::parse_float;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::values::bloom::{
    Bloom, BloomHeader, CAPACITY_MAX, EXPANSION_MAX, HASHES_MAX, is_valid_record, record_address,
};

pub(crate) const BF_RESERVE: CommandSpec = CommandSpec {
    name: "BF.RESERVE",
    synopsis: "key error_rate capacity [EXPANSION expansion] [NONSCALING]",
    summary: "Creates an empty Bloom filter.",
    category: AclCategory::Bloom,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, hashes, capacity) = (args.next_key()?, parse_error_rate_as_hash_count(args)?, parse_capacity(args)?);
        let (mut factor, mut scales) = (None, true);
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "EXPANSION" => factor = Some(parse_expansion(args)?),
                "NONSCALING" => scales = false,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let expansion = match (scales, factor) {
            (true, _) => factor.unwrap_or(BloomHeader::DEFAULT.expansion),
            (false, None | Some(0)) => 0,
            (false, Some(_)) => return Err("Nonscaling filters cannot expand".into()),
        };
        let header = BloomHeader { capacity, expansion, hashes, items: 0 };
        args.write(|edit| {
            let is_new = edit.update_collection(&key, |filter: &mut Bloom| Ok(filter.init_if_new(header)))?;
            if is_new { Ok(RedisReply::Done) } else { Err("item exists".into()) }
        })
    }),
};

pub(crate) const BF_ADD: CommandSpec = CommandSpec {
    name: "BF.ADD",
    synopsis: "key item",
    summary: "Adds an item to a Bloom filter and returns whether it is new.",
    category: AclCategory::Bloom,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.short_reply(),
    handler: CommandHandler::Copy(|args| {
        let (key, item) = (args.next_key()?, args.next_value()?);
        args.write(|edit| {
            edit.update_collection(&key, |filter: &mut Bloom| {
                filter.init_if_new(BloomHeader::DEFAULT);
                Ok(RedisReply::Integer(filter.add(item.as_bytes())?.into()))
            })
        })
    }),
};

pub(crate) const BF_MADD: CommandSpec = CommandSpec {
    name: "BF.MADD",
    synopsis: "key item [item ...]",
    summary: "Adds items to a Bloom filter and returns whether each is new.",
    category: AclCategory::Bloom,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Copy(|args| {
        let key = args.next_key()?;
        add_items(args, &key, Some(BloomHeader::DEFAULT))
    }),
};

pub(crate) const BF_INSERT: CommandSpec = CommandSpec {
    name: "BF.INSERT",
    synopsis: "key [CAPACITY capacity] [ERROR error_rate] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item [item ...]",
    summary: "Like BF.MADD, but creates a missing filter with these parameters.",
    handler: CommandHandler::Copy(|args| {
        let key = args.next_key()?;
        let (mut header, mut creates, mut scales) = (BloomHeader::DEFAULT, true, true);
        loop {
            match args.next_word_uppercased().ok_or_else(|| args.arity_error())?.as_str() {
                "CAPACITY" => header.capacity = parse_capacity(args)?,
                "ERROR" => header.hashes = parse_error_rate_as_hash_count(args)?,
                "EXPANSION" => header.expansion = parse_expansion(args)?,
                "NOCREATE" => creates = false,
                "NONSCALING" => scales = false,
                "ITEMS" => break,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if !scales {
            header.expansion = 0;
        }
        add_items(args, &key, creates.then_some(header))
    }),
    ..BF_MADD
};

pub(crate) const BF_LOAD: CommandSpec = CommandSpec {
    name: "BF.LOAD",
    summary: "Restores a Bloom filter from the output of ITEMS, in order.",
    handler: CommandHandler::Write(|args| {
        let (key, records) = (args.next_key()?, args.remaining_values()?);
        if !records.iter().all(|record| is_valid_record(record.as_bytes())) {
            return Err("an item is not part of a Bloom filter, as ITEMS returns them".into());
        }
        args.write(|edit| {
            edit.update_collection(&key, |filter: &mut Bloom| {
                if filter.records().is_empty() && record_address(records[0].as_bytes()) != 0 {
                    return Err(NOT_FOUND.into());
                }
                records.iter().for_each(|record| filter.put_record(record.as_bytes()));
                Ok(RedisReply::Done)
            })
        })
    }),
    ..BF_MADD
};

/// Adds items until the filter is full; the reply then ends with the error. A missing filter is created with the header
/// `new`, if there is one.
fn add_items(args: &mut RedisArgParser<'_>, key: &Key, new: Option<BloomHeader>) -> WriteCommandResult {
    let items = args.remaining_values()?;
    args.write(|edit| {
        edit.update_collection(key, |filter: &mut Bloom| {
            if filter.records().is_empty() {
                filter.init_if_new(new.ok_or(NOT_FOUND)?);
            }
            let mut replies = Vec::new();
            let added = items.iter().try_for_each(|item| {
                filter.add(item.as_bytes()).map(|new| replies.push(RedisReply::Integer(new.into())))
            });
            // Not `Failed`: the items before it stay.
            replies.extend(added.err().map(|full| RedisReply::Error(full.to_string())));
            Ok(RedisReply::List(replies))
        })
    })
}

/// Takes an error rate, and returns how often 1 must be halved to reach it. Halving is exact; a logarithm is not.
fn parse_error_rate_as_hash_count(args: &mut RedisArgParser<'_>) -> Result<u8, Failure> {
    let rate = parse_float(args.next_bytes()?).or(Err("bad error rate"))?;
    if rate <= 0.0 || 1.0 <= rate {
        return Err("error rate must be in the range (0.000000, 1.000000)".into());
    }
    let is_enough = |hashes: &u8| 1.0 <= rate * (1_u64 << hashes) as f64;
    // As in Redis, no rate is above a quarter.
    Ok((2..HASHES_MAX).find(is_enough).unwrap_or(HASHES_MAX))
}

fn parse_capacity(args: &mut RedisArgParser<'_>) -> Result<u64, Failure> {
    match u64::try_from(parse_integer(args.next_bytes()?).ok_or("bad capacity")?) {
        Ok(capacity @ 1..=CAPACITY_MAX) => Ok(capacity),
        _ => Err(format!("capacity must be in the range [1, {CAPACITY_MAX}]").into()),
    }
}

fn parse_expansion(args: &mut RedisArgParser<'_>) -> Result<u16, Failure> {
    let arg = args.next_bytes().or(Err("no expansion"))?;
    match u16::try_from(parse_integer(arg).ok_or("bad expansion")?) {
        Ok(expansion @ ..=EXPANSION_MAX) => Ok(expansion),
        _ => Err(format!("expansion must be in the range [0, {EXPANSION_MAX}]").into()),
    }
}
