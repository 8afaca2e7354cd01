//! Bitmaps. The first bit is the highest of the first byte.

use std::ops::Range;

use steadfast_codec::limits;
use steadfast_codec::types::Key;

use super::{extended, range, replace};
use crate::commands::args::{Args, SYNTAX_ERROR};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::View;
use crate::keyspace::stored::Plain;
use crate::permissions::Category;

pub(crate) const GETBIT: Operation = Operation {
    name: "GETBIT",
    words: "key offset",
    summary: "Returns the bit at an offset.",
    category: Category::Bitmap,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, at) = (args.key()?, offset(args)?);
        Ok(Box::new(move |view| {
            let bit = value(view, &key)?.is_some_and(|value| is_set(value, at));
            Ok(Output::Integer(bit.into()))
        }))
    }),
};

pub(crate) const SETBIT: Operation = Operation {
    name: "SETBIT",
    words: "key offset bit",
    summary: "Sets the bit at an offset and returns its old value.",
    category: Category::Bitmap,
    keys: Keys::FIRST,
    cost: Cost::LONGEST_STRING.short_reply(),
    run: Run::Write(|args| {
        let (key, at) = (args.key()?, offset(args)?);
        let bit = bit(args)?;
        Ok(Box::new(move |edit| {
            let mut bytes = extended(edit, &key, at / 8 + 1)?;
            let before = is_set(&bytes, at);
            let mask = 0x80 >> (at % 8);
            if bit {
                bytes[at / 8] |= mask;
            } else {
                bytes[at / 8] &= !mask;
            }
            replace(edit, &key, bytes)?;
            Ok(Output::Integer(before.into()))
        }))
    }),
};

pub(crate) const BITCOUNT: Operation = Operation {
    name: "BITCOUNT",
    words: "key [start end [BYTE|BIT]]",
    summary: "Counts the set bits in a string.",
    category: Category::Bitmap,
    keys: Keys::FIRST,
    cost: Cost::BIT_SCAN.searching(),
    run: Run::Read(|args| {
        let key = args.key()?;
        if args.left() == 1 {
            return Err(SYNTAX_ERROR);
        }
        args.expect_at_most(3)?;
        let part = if 0 < args.left() {
            let (start, end) = (args.integer()?, args.integer()?);
            Some((start, end, unit(args)?))
        } else {
            None
        };
        Ok(Box::new(move |view| {
            let value = value(view, &key)?.unwrap_or_default();
            let bits = match part {
                None => 0..8 * value.len(),
                Some((start, end, _)) if end < start && start < 0 => 0..0,
                Some((start, end, unit)) => bits(start, end, unit, value.len()),
            };
            Ok(Output::Integer(count(value, bits)))
        }))
    }),
};

pub(crate) const BITPOS: Operation = Operation {
    name: "BITPOS",
    words: "key bit [start [end [BYTE|BIT]]]",
    summary: "Finds the first set or clear bit in a string.",
    category: Category::Bitmap,
    keys: Keys::FIRST,
    cost: Cost::BIT_SCAN.searching(),
    run: Run::Read(|args| {
        let key = args.key()?;
        let wanted = match args.integer()? {
            0 => false,
            1 => true,
            _ => return Err("The bit argument must be 1 or 0.".into()),
        };
        args.expect_at_most(3)?;
        let start = if 0 < args.left() { args.integer()? } else { 0 };
        let end = if 0 < args.left() { Some(args.integer()?) } else { None };
        let unit = unit(args)?;
        Ok(Box::new(move |view| {
            let Some(value) = value(view, &key)? else {
                return Ok(Output::Integer(if wanted { -1 } else { 0 }));
            };
            let mut bits = bits(start, end.unwrap_or(-1), unit, value.len());
            // Without an end in the range, the value counts as padded with zeros.
            let behind = !wanted && end.is_none() && !bits.is_empty();
            let behind = behind.then_some(8 * value.len());
            let found = bits.find(|at| is_set(value, *at) == wanted);
            let found = found.or(behind).map(|at| i64::try_from(at).expect("a value is bounded"));
            Ok(Output::Integer(found.unwrap_or(-1)))
        }))
    }),
};

pub(crate) const BITOP: Operation = Operation {
    name: "BITOP",
    words: "AND|OR|XOR|NOT destination key [key ...]",
    summary: "Stores the result of a bitwise operation and returns its length.",
    category: Category::Bitmap,
    keys: Keys::ALL_FROM_SECOND,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let combine: fn(u8, u8) -> u8 = match args.option().as_deref() {
            Some("AND") => |a, b| a & b,
            Some("OR") => |a, b| a | b,
            Some("XOR") => |a, b| a ^ b,
            Some("NOT") => |a, _| !a,
            Some(_) => return Err(SYNTAX_ERROR),
            None => return Err(args.wrong_number()),
        };
        let is_not = combine(0, 0) != 0;
        let (destination, keys) = (args.key()?, args.keys()?);
        if is_not && 1 < keys.len() {
            return Err("BITOP NOT must be called with a single source key.".into());
        }
        Ok(Box::new(move |edit| {
            let value = |key| Ok(edit.string(key)?.map_or(&[][..], Plain::value_bytes));
            let values: Vec<&[u8]> = keys.iter().map(value).collect::<Result<_, Failure>>()?;
            let len = values.iter().map(|value| value.len()).max().unwrap_or(0);
            let byte = |at: usize| {
                let mut bytes = values.iter().map(|value| value.get(at).copied().unwrap_or(0));
                let first = bytes.next().unwrap_or(0);
                if is_not { !first } else { bytes.fold(first, combine) }
            };
            let result: Vec<u8> = (0..len).map(byte).collect();
            edit.remove(&destination);
            if 0 < len {
                replace(edit, &destination, result)?;
            }
            Ok(Output::Integer(i64::try_from(len).expect("a value is bounded")))
        }))
    }),
};

fn offset(args: &mut Args<'_>) -> Result<usize, Failure> {
    check_offset(args.integer().ok().and_then(|offset| usize::try_from(offset).ok()))
}

/// Checks the offset of a bit. `None`: it is no number.
pub(super) fn check_offset(offset: Option<usize>) -> Result<usize, Failure> {
    let in_redis = offset.filter(|offset| u32::try_from(*offset).is_ok());
    let offset = in_redis.ok_or("bit offset is not an integer or out of range")?;
    if offset / 8 < limits::VALUE_BYTES_MAX {
        Ok(offset)
    } else {
        Err(Failure::limit(
            "bit offset is not an integer or out of range: a string has at most 1 MiB",
        ))
    }
}

fn bit(args: &mut Args<'_>) -> Result<bool, Failure> {
    match &args.bytes()?[..] {
        b"0" => Ok(false),
        b"1" => Ok(true),
        _ => Err("bit is not an integer or out of range".into()),
    }
}

/// Parses the unit of a range, and returns its size in bits.
fn unit(args: &mut Args<'_>) -> Result<usize, Failure> {
    match args.option().as_deref() {
        None | Some("BYTE") => Ok(8),
        Some("BIT") => Ok(1),
        Some(_) => Err(SYNTAX_ERROR),
    }
}

fn value<'a>(view: &'a View<'_>, key: &Key) -> Result<Option<&'a [u8]>, Failure> {
    Ok(view.string(key)?.map(Plain::value_bytes))
}

fn bits(start: i64, end: i64, unit: usize, len: usize) -> Range<usize> {
    let Range { start, end } = range(start, end, len * 8 / unit);
    start * unit..end * unit
}

fn is_set(value: &[u8], at: usize) -> bool {
    value.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
}

fn count(value: &[u8], mut bits: Range<usize>) -> i64 {
    let mut count = 0;
    // Single bits up to a whole byte, whole bytes, and single bits again.
    while !bits.is_empty() {
        if bits.start.is_multiple_of(8) && 8 <= bits.len() {
            count += i64::from(value[bits.start / 8].count_ones());
            bits.start += 8;
        } else {
            count += i64::from(is_set(value, bits.start));
            bits.start += 1;
        }
    }
    count
}
