//! Bitmaps. The first bit is the highest of the first byte.

use std::ops::Range;

use steadfast_codec::limits;
use steadfast_codec::types::Key;

use super::{pad_and_update, replace_keep_ttl, resolve_range};
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::keyspace::stored::StoredString;
use crate::permissions::AclCategory;
use crate::rules::Rule;

pub(crate) const GETBIT: CommandSpec = CommandSpec {
    name: "GETBIT",
    synopsis: "key offset",
    summary: "Returns the bit at an offset.",
    category: AclCategory::Bitmap,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        let (key, at) = (args.next_key()?, parse_bit_offset(args)?);
        args.read(|view| {
            let bit = string_bytes(view, &key)?.is_some_and(|value| is_bit_set(value, at));
            Ok(RedisReply::Integer(bit.into()))
        })
    }),
};

pub(crate) const SETBIT: CommandSpec = CommandSpec {
    name: "SETBIT",
    synopsis: "key offset bit",
    summary: "Sets the bit at an offset and returns its old value.",
    category: AclCategory::Bitmap,
    keys: KeySpec::FIRST,
    cost: CommandCost::LONGEST_STRING.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, at) = (args.next_key()?, parse_bit_offset(args)?);
        let bit = parse_bit(args)?;
        args.write(|edit| {
            let mut before = false;
            pad_and_update(edit, &key, at / 8 + 1, |bytes| {
                before = is_bit_set(bytes, at);
                set_bit(&mut bytes[at / 8], at, bit);
            })?;
            Ok(RedisReply::Integer(before.into()))
        })
    }),
};

pub(crate) const BITCOUNT: CommandSpec = CommandSpec {
    name: "BITCOUNT",
    synopsis: "key [start end [BYTE|BIT]]",
    summary: "Counts the set bits in a string.",
    category: AclCategory::Bitmap,
    keys: KeySpec::FIRST,
    cost: CommandCost::BIT_SCAN.with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        if args.remaining() == 1 {
            return Err(SYNTAX_ERROR);
        }
        args.expect_at_most(3)?;
        let part = if 0 < args.remaining() {
            let (start, end) = (args.next_integer()?, args.next_integer()?);
            Some((start, end, parse_range_unit(args)?))
        } else {
            None
        };
        args.read(|view| {
            let value = string_bytes(view, &key)?.unwrap_or_default();
            let bits = match part {
                None => 0..8 * value.len(),
                Some((start, end, _)) if end < start && start < 0 => 0..0,
                Some((start, end, unit)) => bit_range(start, end, unit, value.len()),
            };
            charge_scan(view, value, &bits)?;
            Ok(RedisReply::Integer(count_set_bits(value, bits)))
        })
    }),
};

pub(crate) const BITPOS: CommandSpec = CommandSpec {
    name: "BITPOS",
    synopsis: "key bit [start [end [BYTE|BIT]]]",
    summary: "Finds the first set or clear bit in a string.",
    category: AclCategory::Bitmap,
    keys: KeySpec::FIRST,
    cost: CommandCost::BIT_SCAN.with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        let wanted = match args.next_integer()? {
            0 => false,
            1 => true,
            _ => return Err("The bit argument must be 1 or 0.".into()),
        };
        args.expect_at_most(3)?;
        let start = if 0 < args.remaining() { args.next_integer()? } else { 0 };
        let end = (0 < args.remaining()).then(|| args.next_integer());
        // Redis reports a bad unit before a bad end.
        let (unit, end) = (parse_range_unit(args)?, end.transpose()?);
        args.read(|view| {
            let Some(value) = string_bytes(view, &key)? else {
                return Ok(RedisReply::Integer(if wanted { -1 } else { 0 }));
            };
            let bits = bit_range(start, end.unwrap_or(-1), unit, value.len());
            charge_scan(view, value, &bits)?;
            // Without an end in the range, the value counts as padded with zeros.
            let behind = !wanted && end.is_none() && !bits.is_empty();
            let behind = behind.then_some(8 * value.len());
            let found = find_bit(value, bits, wanted);
            let found = found.or(behind).map(|at| i64::try_from(at).expect("a value is bounded"));
            Ok(RedisReply::Integer(found.unwrap_or(-1)))
        })
    }),
};

pub(crate) const BITOP: CommandSpec = CommandSpec {
    name: "BITOP",
    synopsis: "AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destination key [key ...]",
    summary: "Stores the result of a bitwise operation and returns its length.",
    category: AclCategory::Bitmap,
    keys: KeySpec::ALL_FROM_SECOND,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let name = args.next_word_uppercased().ok_or_else(|| args.arity_error())?;
        let combine = bitwise_operator(&name).ok_or(SYNTAX_ERROR)?;
        let (destination, keys) = (args.next_key()?, args.remaining_keys()?);
        match (name.as_str(), keys.len()) {
            ("NOT", 2..) => return Err("BITOP NOT must be called with a single source key.".into()),
            ("DIFF" | "DIFF1" | "ANDOR", 1) => {
                return Err(format!("BITOP {name} must be called with at least two source keys.").into());
            }
            _ => {}
        }
        args.write(|edit| {
            let value = |key| Ok(edit.read_string(key)?.map_or(&[][..], StoredString::value_bytes));
            let values: Vec<&[u8]> = keys.iter().map(value).collect::<Result<_, Failure>>()?;
            let len = values.iter().map(|value| value.len()).max().unwrap_or(0);
            let byte = |at: usize| {
                let mut bytes = values.iter().map(|value| value.get(at).copied().unwrap_or(0));
                let first = bytes.next().unwrap_or(0);
                combine(first, &mut bytes)
            };
            let result: Vec<u8> = (0..len).map(byte).collect();
            edit.remove(&destination);
            if 0 < len {
                replace_keep_ttl(edit, &destination, result)?;
            }
            Ok(RedisReply::Integer(i64::try_from(len).expect("a value is bounded")))
        })
    }),
};

/// Combines a byte of the first source with those of the others.
type BitwiseOperator = fn(u8, &mut dyn Iterator<Item = u8>) -> u8;

fn bitwise_operator(name: &str) -> Option<BitwiseOperator> {
    Some(match name {
        "AND" => |first, others| others.fold(first, |a, b| a & b),
        "OR" => |first, others| others.fold(first, |a, b| a | b),
        "XOR" => |first, others| others.fold(first, |a, b| a ^ b),
        "NOT" => |first, _| !first,
        "DIFF" => |first, others| first & !others.fold(0, |a, b| a | b),
        "DIFF1" => |first, others| !first & others.fold(0, |a, b| a | b),
        "ANDOR" => |first, others| first & others.fold(0, |a, b| a | b),
        "ONE" => |first, others| {
            let (any, several) = others.fold((first, 0), |(any, several), byte| (any | byte, several | (any & byte)));
            any & !several
        },
        _ => return None,
    })
}

fn parse_bit_offset(args: &mut RedisArgParser<'_>) -> Result<usize, Failure> {
    check_offset(args.next_integer().ok().and_then(|offset| usize::try_from(offset).ok()), args.value_bytes_max())
}

/// Checks the offset of a bit. `None`: the client's offset is no number, or is negative.
pub(super) fn check_offset(offset: Option<usize>, value_bytes_max: usize) -> Result<usize, Failure> {
    let in_redis = offset.filter(|offset| u32::try_from(*offset).is_ok());
    let offset = in_redis.ok_or("bit offset is not an integer or out of range")?;
    if offset / 8 < value_bytes_max {
        Ok(offset)
    } else {
        Err(Failure::limit_exceeded(format!(
            "bit offset is not an integer or out of range: value_bytes_max is {value_bytes_max}"
        )))
    }
}

fn parse_bit(args: &mut RedisArgParser<'_>) -> Result<bool, Failure> {
    match &args.next_bytes()?[..] {
        b"0" => Ok(false),
        b"1" => Ok(true),
        _ => Err("bit is not an integer or out of range".into()),
    }
}

/// Parses the unit of a range, and returns its size in bits.
fn parse_range_unit(args: &mut RedisArgParser<'_>) -> Result<usize, Failure> {
    match args.next_word_uppercased().as_deref() {
        None | Some("BYTE") => Ok(8),
        Some("BIT") => Ok(1),
        Some(_) => Err(SYNTAX_ERROR),
    }
}

fn string_bytes<'a>(view: &'a KeyspaceReadView<'_>, key: &Key) -> Result<Option<&'a [u8]>, Failure> {
    Ok(view.get_string(key)?.map(StoredString::value_bytes))
}

/// Charges the scan of a string beyond what [`CommandCost::BIT_SCAN`] covers, so that a long one runs in the background.
fn charge_scan(view: &KeyspaceReadView<'_>, value: &[u8], bits: &Range<usize>) -> Result<(), Failure> {
    const BYTES_PER_VISIT: usize = 256;
    let bytes = if !view.follows(Rule::BitScanChargedByRange) { value.len() } else { bits.len() / 8 };
    view.visit_budget().charge(bytes.saturating_sub(limits::VALUE_BYTES_MAX) / BYTES_PER_VISIT)
}

fn bit_range(start: i64, end: i64, unit: usize, len: usize) -> Range<usize> {
    let Range { start, end } = resolve_range(start, end, len * 8 / unit);
    start * unit..end * unit
}

fn is_bit_set(value: &[u8], at: usize) -> bool {
    value.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
}

/// Sets the bit at the offset `at`, which lies in `byte`.
pub(super) fn set_bit(byte: &mut u8, at: usize, is_set: bool) {
    let mask = 0x80 >> (at % 8);
    *byte = if is_set { *byte | mask } else { *byte & !mask };
}

/// Splits a range of bits into those before its whole words, the words, and the bits after them.
fn split_into_words(value: &[u8], bits: Range<usize>) -> (Range<usize>, &[[u8; 8]], Range<usize>) {
    let start = bits.start.next_multiple_of(8).min(bits.end);
    let (words, _) = value[start / 8..bits.end / 8].as_chunks();
    (bits.start..start, words, start + 64 * words.len()..bits.end)
}

fn find_bit(value: &[u8], bits: Range<usize>, wanted: bool) -> Option<usize> {
    let (before, words, after) = split_into_words(value, bits);
    let unwanted = [if wanted { 0 } else { 0xff }; 8];
    let rest = before.end + 64 * words.iter().take_while(|word| **word == unwanted).count()..after.end;
    before.chain(rest).find(|at| is_bit_set(value, *at) == wanted)
}

fn count_set_bits(value: &[u8], bits: Range<usize>) -> i64 {
    let (before, words, after) = split_into_words(value, bits);
    let in_words: i64 = words.iter().map(|word| i64::from(u64::from_ne_bytes(*word).count_ones())).sum();
    in_words + before.chain(after).map(|at| i64::from(is_bit_set(value, at))).sum::<i64>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_by_words_agree_with_single_bits_in_every_range() {
        let value = [&[0x10][..], &[0; 10], &[0xff; 10], &[0xf7]].concat();
        for bits in (0..=8 * value.len()).flat_map(|end| (0..=end).map(move |start| start..end)) {
            let count = bits.clone().filter(|at| is_bit_set(&value, *at)).count();
            assert_eq!(count_set_bits(&value, bits.clone()), i64::try_from(count).unwrap());
            for wanted in [false, true] {
                let first = bits.clone().find(|at| is_bit_set(&value, *at) == wanted);
                assert_eq!(find_bit(&value, bits.clone(), wanted), first, "{bits:?}");
            }
        }
    }
}
